//! Single sign-on: people log in at a provider, by OpenID Connect.
//!
//! `/login/oidc/start` remembers the login in a sealed cookie and sends the browser to the provider. The provider sends
//! it back to `/login/oidc/callback` with a code. The node exchanges the code for a token that says who the person is,
//! checks it, and logs the person in.
//!
//! A person is a provider with the provider's id of the person. Names and mail addresses never lead to a user: they can
//! change, and some providers let people choose them.

mod attempts;
mod claims;
mod connecting;
mod outdated;
mod pending;
mod provider;
mod secrets;
#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use axum::{
    Router,
    extract::{ConnectInfo, Query, State},
    http::{
        HeaderMap, HeaderValue, StatusCode,
        header::{CACHE_CONTROL, LOCATION, REFRESH, RETRY_AFTER, SET_COOKIE},
    },
    response::{IntoResponse as _, Response},
    routing::get,
};
use serde::Deserialize;
use tidemill_access::Cookie;
use tidemill_leader::peer::PeerCall as _;
use tidemill_node::{
    clock,
    config::{Config, SingleSignOn},
};
use tidemill_proto::peer::v1::AdmitPersonRequest;
use tidemill_shares::{Share, Shares};
use tidemill_types::{TenantId, limits::PROVIDER_LOGINS_MAX};
use tokio::task::spawn_blocking;
use tonic::{Code, Status};

use self::{
    attempts::{Attempts, Caller, FailureLog, remember},
    claims::Person,
    connecting::{Connecting, is_connected},
    outdated::reject_outdated,
    pending::{PENDING_MS, Pending, Seal},
    provider::{Provider, shortened},
    secrets::Secrets,
};
use crate::{
    HttpCallers,
    late::starting,
    pages::{Html, demand_proof, go_on, hand_over, message, own_path, page},
    parts::start_session,
};

const CALLBACK: &str = "/login/oidc/callback";
const CONNECT: &str = "/login/oidc/connect";
/// The cookie with a login that the provider has not answered yet.
const PENDING: Cookie = Cookie {
    name: "__Host-tidemill-sign-on",
    // The provider sends the browser back.
    same_site: "Lax",
};
/// Maximum length of the path that a login leads to. Browsers reject cookies of more than 4,096 bytes.
const NEXT_BYTES_MAX: usize = 1_000;
/// Maximum number of groups in a log line.
const GROUPS_SHOWN_MAX: usize = 50;

/// Single sign-on on one node.
struct SignOn {
    provider: Provider,
    seal: Seal,
    callers: HttpCallers,
    permits: Shares<Caller>,
    attempts: Attempts,
    failure_log: FailureLog,
}

/// Why nobody has been logged in.
enum Failure {
    /// The login has expired, was answered before, or belongs to another browser.
    Expired,
    /// Too many logins wait for the provider.
    Busy,
    /// Too many logins of this caller have failed. The next one is possible after this time.
    TooMany(Duration),
    /// The provider has not confirmed the login, with this reason.
    Refused(String),
    /// The provider cannot be reached, or its answer is wrong.
    Provider(anyhow::Error),
    /// The person has no role, or no user.
    NoRole,
    /// The user is disabled.
    Disabled,
    /// The cluster cannot answer, or rejects the request.
    Cluster(Status),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Provider(error)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Cluster(status)
    }
}

/// Prepares requests to the provider, if the configuration names one. The provider need not be reachable.
///
/// # Errors
/// If a file that the configuration names cannot be used.
pub async fn prepare(config: &Config) -> anyhow::Result<Option<Provider>> {
    let (Some(options), Some(public_url)) = (&config.single_sign_on, &config.public_url) else {
        return Ok(None);
    };
    let (options, redirect_url) = (options.clone(), format!("{public_url}{CALLBACK}"));
    let provider = spawn_blocking(move || Provider::new(options, redirect_url)).await;
    provider
        .context("preparing single sign-on panicked")?
        .map(Some)
}

/// Returns the routes of single sign-on. Without a provider, there are none.
pub fn router(config: &Config, provider: Option<Provider>, callers: &HttpCallers) -> Router {
    let Some(provider) = provider else {
        return Router::new();
    };
    let sign_on = SignOn {
        seal: Seal::new(&config.cluster_name, &provider.options),
        provider,
        callers: callers.clone(),
        permits: Shares::new(PROVIDER_LOGINS_MAX),
        attempts: Attempts::default(),
        failure_log: FailureLog::default(),
    };
    Router::new()
        .route("/login/oidc/start", get(start))
        .route(CALLBACK, get(callback))
        .route(CONNECT, get(ask_to_connect).post(connect))
        .with_state(Arc::new(sign_on))
}

#[derive(Deserialize)]
struct Start {
    /// Path of the page that the person wants to see.
    #[serde(default)]
    next: String,
}

/// The provider's answer, as the browser delivers it.
#[derive(Default, Deserialize)]
struct Answer {
    code: Option<String>,
    state: Option<String>,
    iss: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

async fn start(
    State(sign_on): State<Arc<SignOn>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Query(Start { next }): Query<Start>,
) -> Response {
    match sign_on.begin(address.ip(), &headers, &next, None).await {
        // The script of this page notes the login, for `demand_proof`.
        Ok((url, cookie)) if !sign_on.callers.cookies.has_logins() => {
            go_on(cookie, url.to_str().unwrap_or("/"))
        }
        Ok((url, cookie)) => {
            let no_store = HeaderValue::from_static("no-store");
            let headers = [
                (LOCATION, url),
                (SET_COOKIE, cookie),
                (CACHE_CONTROL, no_store),
            ];
            (StatusCode::SEE_OTHER, headers).into_response()
        }
        Err(failure) => sign_on.explain(failure),
    }
}

async fn callback(
    State(sign_on): State<Arc<SignOn>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Query(answer): Query<Answer>,
) -> Response {
    let state = answer.state.as_deref().unwrap_or_default();
    if let Some(demand) = demand_proof(sign_on.callers.cookies, &headers, state) {
        return demand;
    }
    let finished = sign_on.finish(address.ip(), &headers, answer).await;
    finished.unwrap_or_else(|failure| sign_on.explain(failure))
}

/// Shows a page on which people who are logged in connect their user with the provider.
async fn ask_to_connect(State(sign_on): State<Arc<SignOn>>, headers: HeaderMap) -> Response {
    let name = &sign_on.options().name;
    let title = "Connect your account";
    let Ok(person) = sign_on.callers.person(&headers).await else {
        let text = "Log in with your password first.";
        let link = ("/login?next=/login/oidc/connect", "Log in");
        return message(StatusCode::UNAUTHORIZED, title, text, Some(link));
    };
    let content = Html::default()
        .raw("<p>You are logged in as ")
        .text(&person.scope.actor)
        .raw(". From now on, log in with ")
        .text(name)
        .raw(" too.</p><form method=\"post\"><button>Continue to ")
        .text(name)
        .raw("</button></form>");
    page(StatusCode::OK, title, content)
}

async fn connect(
    State(sign_on): State<Arc<SignOn>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    match sign_on.begin_connecting(address.ip(), &headers).await {
        // A page, because browsers do not let the answer to a form redirect to another site.
        Ok((url, cookie)) => go_on(cookie, url.to_str().unwrap_or("/")),
        Err(failure) => sign_on.explain(failure),
    }
}

impl SignOn {
    fn options(&self) -> &SingleSignOn {
        &self.provider.options
    }

    /// Returns the address at the provider to which the browser must go, and the cookie that it must keep.
    async fn begin(
        &self,
        address: IpAddr,
        headers: &HeaderMap,
        next: &str,
        connect: Option<Connecting>,
    ) -> Result<(HeaderValue, HeaderValue), Failure> {
        let _permit = self.permit(&self.caller(address, headers))?;
        let documents = self.provider.documents().await;
        let documents =
            documents.map_err(|error| Secrets::of_client(self.options()).hide_in_error(&error))?;
        let next = if next.len() <= NEXT_BYTES_MAX {
            own_path(next)
        } else {
            "/"
        };
        let pending = Pending::new(next.to_owned(), connect, clock::corrected());
        let url = self.provider.login_url(&documents, &pending);
        let url = HeaderValue::from_str(url.as_str()).expect("a URL is ASCII");
        let cookies = self.callers.cookies;
        let cookie = cookies.header(PENDING, &self.seal.close(&pending), PENDING_MS / 1_000);
        Ok((url, cookie))
    }

    /// Does the same for a person who is logged in and wants to connect the own user.
    async fn begin_connecting(
        &self,
        address: IpAddr,
        headers: &HeaderMap,
    ) -> Result<(HeaderValue, HeaderValue), Failure> {
        let person = self.callers.sender(headers).await?;
        let table = person.gateway.node.access.table();
        let has_provider = table.tenant_name(person.scope.tenant) == self.options().tenant;
        let connecting = Connecting::new(&person).filter(|_| has_provider);
        let connecting = connecting.ok_or_else(|| {
            let tenant = &self.options().tenant;
            let reason = format!("only users of the tenant {tenant} can log in with this provider");
            Status::permission_denied(reason)
        })?;
        if !connecting.is_logged_in(&person.gateway).await? {
            let reason = "this login is limited, or somebody else has issued its token: ask an administrator for a new \
                          invitation, and log in with the new password first";
            return Err(Status::permission_denied(reason).into());
        }
        self.begin(address, headers, "/", Some(connecting)).await
    }

    /// Checks the provider's answer and logs the person in.
    async fn finish(
        &self,
        address: IpAddr,
        headers: &HeaderMap,
        answer: Answer,
    ) -> Result<Response, Failure> {
        let caller = self.caller(address, headers);
        let _permit = self.permit(&caller)?;
        let state = answer.state.as_deref();
        let pending = state.and_then(|state| self.pending(headers, state));
        let pending = pending.ok_or(Failure::Expired)?;
        self.attempts.begin(&caller, &pending, clock::corrected())?;
        let finished = self.log_in(answer, pending).await;
        // The cluster is asked only about people whom the provider has confirmed.
        if matches!(finished, Ok(_) | Err(Failure::Cluster(_))) {
            self.attempts.succeed(&caller);
        }
        finished
    }

    /// Asks the provider who the person is, and logs the person in.
    async fn log_in(&self, answer: Answer, pending: Pending) -> Result<Response, Failure> {
        let code = answer.code.as_deref().unwrap_or_default();
        let secrets = Secrets::of_login(self.options(), code, &pending);
        let person = match self.identify(answer, &pending, &secrets).await {
            Err(Failure::Provider(error)) => return Err(secrets.hide_in_error(&error).into()),
            identified => identified?,
        };
        let gateway = self.callers.gateway.get().ok_or_else(starting)?;
        if let Some(connecting) = &pending.connect
            && !connecting.is_logged_in(gateway).await?
        {
            return Err(Failure::Expired);
        }
        let connect = pending.connect.as_ref();
        let Person {
            identity,
            name,
            display_name,
            groups,
        } = person;
        reject_outdated(gateway, &self.options().tenant, &identity, &pending).await?;
        let request = AdmitPersonRequest {
            tenant: self.options().tenant.clone(),
            identity: Some(identity),
            connect: connect.map_or_else(String::new, |connecting| connecting.user.clone()),
            name,
            display_name,
            login: connect.and_then(|connecting| connecting.mark),
            request_id: format!("login-{:032x}", rand::random::<u128>()),
        };
        let admitted = request.ask_catalog(&gateway.node.below).await?;
        if admitted.disabled {
            return Err(Failure::Disabled);
        }
        if connect.is_some() {
            let text = format!(
                "You can now log in with {}. After a new password, connect again.",
                self.options().name
            );
            let link = Some((pending.next.as_str(), "Continue"));
            return Ok(message(
                StatusCode::OK,
                "Your account is connected",
                &text,
                link,
            ));
        }
        let subject = request.identity.unwrap_or_default().subject;
        if !admitted.has_role {
            let subject = secrets.hide(&subject);
            let groups = groups.iter().take(GROUPS_SHOWN_MAX);
            let groups: Vec<_> = groups.map(|group| secrets.hide(group)).collect();
            tracing::warn!(
                subject,
                ?groups,
                "a person without a role has tried to log in by single sign-on"
            );
            return Err(Failure::NoRole);
        }
        let tenant = TenantId(admitted.tenant);
        // Only a login without a limit can connect a person, so this one needs none.
        let token = start_session(gateway, tenant, &admitted.user, |user| {
            is_connected(user, &subject)
        })
        .await?;
        let cookies = self.callers.cookies;
        let mut response = if cookies.has_logins() {
            go_on(cookies.set(&token), &pending.next)
        } else {
            hand_over(cookies, &token, &pending.next)
        };
        let headers = response.headers_mut();
        headers.append(SET_COOKIE, cookies.header(PENDING, "", 0));
        let known = remember(&admitted.user, cookies, &self.seal, clock::corrected());
        headers.append(SET_COOKIE, known);
        Ok(response)
    }

    /// Finds out who the person is.
    async fn identify(
        &self,
        answer: Answer,
        pending: &Pending,
        secrets: &Secrets,
    ) -> Result<Person, Failure> {
        let documents = self.provider.documents().await?;
        let is_from_provider = match &answer.iss {
            Some(issuer) => *issuer == self.options().issuer,
            None => !documents.names_issuer,
        };
        if !is_from_provider {
            let issuer = answer.iss;
            return Err(anyhow::anyhow!("the answer comes from the issuer {issuer:?}").into());
        }
        if let Some(error) = answer.error {
            let description = answer.error_description.unwrap_or_default();
            let reason = format!("{error}: {description}");
            return Err(Failure::Refused(shortened(&reason, secrets)));
        }
        let code = answer.code.context("the answer has no code")?;
        let claims = self.provider.claims(&code, pending, secrets).await?;
        let now = clock::corrected().as_millis() / 1_000;
        claims::check(&claims, self.options(), &pending.nonce, now)?;
        Ok(Person::read(&claims, self.options())?)
    }

    fn caller(&self, address: IpAddr, headers: &HeaderMap) -> Caller {
        let cookies = self.callers.cookies;
        Caller::of(address, headers, cookies, &self.seal, clock::corrected())
    }

    fn permit(&self, caller: &Caller) -> Result<Share<Caller>, Failure> {
        let permit = self.permits.try_take(caller.clone());
        permit.ok_or(Failure::Busy)
    }

    /// Returns the login with this `state`, if this browser has begun it.
    fn pending(&self, headers: &HeaderMap, state: &str) -> Option<Pending> {
        let cookies = self.callers.cookies.find_all(PENDING, headers);
        let mut logins = cookies.filter_map(|cookie| self.seal.open(cookie, clock::corrected()));
        logins.find(|pending| pending.state == state)
    }

    /// Returns a page that says why nobody has been logged in.
    fn explain(&self, failure: Failure) -> Response {
        let name = &self.options().name;
        let mut retry_after = None;
        let (status, text) = match failure {
            Failure::Expired => (
                StatusCode::BAD_REQUEST,
                "This login has expired or was used already, or this browser has begun another one since."
                    .to_owned(),
            ),
            Failure::Busy => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Too many people are logging in. Try again in a moment.".to_owned(),
            ),
            Failure::TooMany(wait) => {
                let seconds = wait.as_secs() + 1;
                retry_after = Some(seconds);
                let text = format!(
                    "Too many logins from your network have failed. This page tries again in {seconds} s. You can also log in with a password."
                );
                (StatusCode::TOO_MANY_REQUESTS, text)
            }
            Failure::Refused(reason) => {
                let error = format!("the provider has not confirmed the login: {reason}");
                self.failure_log.write(error);
                (
                    StatusCode::FORBIDDEN,
                    format!("{name} has not confirmed your login."),
                )
            }
            Failure::Provider(error) => {
                self.failure_log.write(format!("{error:#}"));
                let text = format!(
                    "Something is wrong with {name}. The log of this node has the reason. You can still log in with a password."
                );
                (StatusCode::BAD_GATEWAY, text)
            }
            Failure::NoRole => (
                StatusCode::FORBIDDEN,
                "You have no role in this cluster yet. Ask an administrator.".to_owned(),
            ),
            Failure::Disabled => (
                StatusCode::FORBIDDEN,
                "Your account is disabled. Ask an administrator.".to_owned(),
            ),
            Failure::Cluster(status) => {
                let code = match status.code() {
                    Code::Unavailable
                    | Code::Unknown
                    | Code::ResourceExhausted
                    | Code::DataLoss => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::FORBIDDEN,
                };
                (code, status.message().to_owned())
            }
        };
        let link = Some(("/login", "Back to the login"));
        let mut response = message(status, "You are not logged in", &text, link);
        if let Some(seconds) = retry_after {
            // Browsers then load the page again. The provider's answer is still in its address.
            for name in [RETRY_AFTER, REFRESH] {
                response.headers_mut().insert(name, seconds.into());
            }
        }
        response
    }
}
