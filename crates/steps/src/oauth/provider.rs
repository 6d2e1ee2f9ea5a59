//! Requests for tokens: what they contain, and what the answers mean.

mod answer;
mod login;

use std::{sync::Arc, time::Duration};

use secrecy::{ExposeSecret as _, SecretString};
use serde_json::json;
use tidemill_access::secrets::Credentials;
use tidemill_http::{
    Body, Credentials as Authentication, Failure, Method, Request, Rules, Stage, Url,
    location::{encoded, encoded_query},
    signed_jwt,
};
use tidemill_leader::{actor::AskError, checks::CheckResult};
use tidemill_proto::v1::ConnectionAuth;
use tidemill_shares::Shares;
use tidemill_types::{
    Timestamp,
    limits::{
        CONNECTION_TOKEN_BYTES_MAX, CONNECTION_TOKEN_REQUEST_MS_MAX, HTTP_ERROR_BODY_BYTES_MAX,
    },
    sharing::Tier,
};

use super::{ConnectionId, held::Held};
use crate::{Node, http_client::Sender};

/// Fields of a request for tokens whose values are secrets.
const SECRET_FIELDS: [&str; 6] = [
    "assertion",
    "client_secret",
    "code",
    "code_verifier",
    "password",
    "refresh_token",
];

/// How long a signed JWT is valid, in seconds. Salesforce accepts at most three minutes.
const JWT_LIFE_SECONDS: i64 = 180;

/// The outcome of a request for tokens.
pub(super) enum Asked {
    /// The provider has issued tokens.
    Issued {
        tokens: Held,
        /// How long they are valid, in milliseconds. 0 if the provider has not said it.
        life_ms: u64,
    },
    /// There is no answer, and the provider may have received the request.
    Nothing(String),
    /// The provider cannot answer now. It may have asked for a pause.
    Later(String, Option<Duration>),
    /// The provider does not accept the credentials.
    Refused(String),
}

impl Asked {
    /// Turns tokens that are too large to store into a refusal. Hardly any API accepts a header of that size.
    pub fn limited(self) -> Self {
        match self {
            Self::Issued { tokens, .. } if tokens.to_text().len() > CONNECTION_TOKEN_BYTES_MAX => {
                Self::Refused(format!(
                    "the provider has issued tokens of more than {CONNECTION_TOKEN_BYTES_MAX} bytes: ask for fewer scopes or claims"
                ))
            }
            other => other,
        }
    }
}

/// The provider of a connection's tokens.
pub(super) struct Provider {
    found: Arc<Credentials>,
    client: Sender,
    now: Timestamp,
    tier: Tier,
    threads: Shares<Tier>,
}

impl Provider {
    /// Reads a connection with its secrets.
    pub async fn new(node: &Node, id: &ConnectionId) -> CheckResult<Self> {
        let found = node.credentials(id.tenant, &id.name);
        let found = found.map_err(|error| AskError::Unavailable(error.message))?;
        let client = Sender::new(node, id.tenant, &id.name, &found).await;
        let client = client.map_err(|error| AskError::Unavailable(error.message))?;
        Ok(Self {
            tier: Tier::of(id.tenant, &found.environment),
            threads: node.tokens.renewals.threads.clone(),
            found,
            client,
            now: (node.clock)(),
        })
    }

    /// Returns false if the connection has changed since it was read. Its tokens may then be those of another provider.
    pub fn is_current(&self, node: &Node, id: &ConnectionId) -> bool {
        node.is_current(id.tenant, &id.name, &self.found)
    }

    fn auth(&self) -> ConnectionAuth {
        self.found.connection.auth.clone().unwrap_or_default()
    }

    /// Returns true if two requests do no harm, because they contain no refresh token.
    pub fn is_repeatable(&self) -> bool {
        let auth = self.auth();
        auth.r#type == "session" || ["clientCredentials", "password", "jwt"].contains(&&*auth.grant)
    }

    /// Requests new tokens, once. `held` are the present ones, and `unclear` counts the unclear answers to logins since then.
    pub async fn renew(&self, held: Option<Held>, unclear: &mut u32) -> Asked {
        let auth = self.auth();
        if auth.r#type == "session" {
            return self.log_in(&auth, held.is_some().then_some(unclear)).await;
        }
        if auth.grant == "jwt" {
            return self.present_jwt(&auth).await;
        }
        let is_new = held.is_none();
        let refresh = held.map(|held| held.refresh);
        let refresh = refresh.filter(|token| !token.expose_secret().is_empty());
        let mut form: Vec<(&str, SecretString)> = Vec::new();
        match auth.grant.as_str() {
            "clientCredentials" => form.push(("grant_type", "client_credentials".into())),
            "password" => form.extend([
                ("grant_type", "password".into()),
                ("username", auth.username.clone().into()),
                ("password", self.secret("auth.password")),
            ]),
            _ => {
                // After the first renewal, the provider may no longer accept the token of the document.
                let refresh = refresh.or_else(|| self.found.secret("auth.refreshToken").cloned());
                let Some(refresh) = refresh else {
                    let problem = if auth.grant == "refreshToken" {
                        "`auth.refreshToken` is missing, as in a copy of a cluster: apply the connection with a refresh \
                         token of its own"
                    } else if is_new {
                        "nobody has authorized it yet"
                    } else {
                        "the token has expired, and the provider has issued none to renew it; many need a scope for \
                         that, such as offline_access"
                    };
                    return Asked::Refused(problem.to_owned());
                };
                form.extend([
                    ("grant_type", "refresh_token".into()),
                    ("refresh_token", refresh.clone()),
                ]);
                return keep_refresh(self.ask(&auth, form).await, refresh);
            }
        }
        if !auth.scopes.is_empty() {
            form.push(("scope", auth.scopes.join(" ").into()));
        }
        self.ask(&auth, form).await
    }

    /// Exchanges a signed JWT (RFC 7523, section 2.1).
    async fn present_jwt(&self, auth: &ConnectionAuth) -> Asked {
        let now = self.now.as_millis() / 1_000;
        let mut claims = json!({ "iss": auth.client_id, "aud": auth.token_url });
        let scope = auth.scopes.join(" ");
        let parameters = auth
            .parameters
            .iter()
            .map(|(name, value)| (name.as_str(), value));
        for (name, value) in [("sub", &auth.username), ("scope", &scope)]
            .into_iter()
            .chain(parameters)
        {
            if !value.is_empty() {
                claims[name] = value.as_str().into();
            }
        }
        claims["iat"] = now.into();
        claims["exp"] = (now + JWT_LIFE_SECONDS).into();
        let Some(assertion) = signed_jwt(&claims, &self.secret("auth.key")) else {
            let problem = "`auth.key` must be a private RSA key in PEM format, with at least 2,048 bits and no password";
            return Asked::Refused(problem.to_owned());
        };
        let grant = "urn:ietf:params:oauth:grant-type:jwt-bearer";
        let form = [("grant_type", grant.into()), ("assertion", assertion)];
        self.post(auth, &form, &Authentication::None).await
    }

    /// Exchanges the code that a browser has brought back.
    pub async fn exchange(&self, code: &str, verifier: SecretString, redirect_url: &str) -> Asked {
        let form: Vec<(&str, SecretString)> = vec![
            ("grant_type", "authorization_code".into()),
            ("code", code.into()),
            ("redirect_uri", redirect_url.into()),
            ("code_verifier", verifier),
        ];
        self.ask(&self.auth(), form).await
    }

    fn secret(&self, field: &str) -> SecretString {
        self.found.secret(field).cloned().unwrap_or_default()
    }

    /// Sends a form with the credentials and the parameters of the client, once.
    async fn ask<'a>(
        &self,
        auth: &'a ConnectionAuth,
        mut form: Vec<(&'a str, SecretString)>,
    ) -> Asked {
        let secret = self.secret("auth.clientSecret");
        let authentication = if auth.client_auth == "header" {
            // OAuth wants both parts encoded like values of a form.
            Authentication::Basic {
                user: encoded(&auth.client_id),
                password: encoded(secret.expose_secret()).into(),
            }
        } else {
            form.push(("client_id", auth.client_id.as_str().into()));
            if !secret.expose_secret().is_empty() {
                form.push(("client_secret", secret.clone()));
            }
            Authentication::None
        };
        let parameters = auth.parameters.iter();
        form.extend(parameters.map(|(name, value)| {
            let value = SecretString::from(value.as_str());
            (name.as_str(), value)
        }));
        self.post(auth, &form, &authentication).await
    }

    /// Sends a form to the token URL, once.
    async fn post(
        &self,
        auth: &ConnectionAuth,
        form: &[(&str, SecretString)],
        authentication: &Authentication,
    ) -> Asked {
        let url = match Url::parse(&auth.token_url) {
            Ok(url) => url,
            Err(error) => return Asked::Refused(format!("`tokenUrl` is not a URL: {error}")),
        };
        let body = form_body(form);
        let accept = ("accept".to_owned(), "application/json".to_owned());
        let request = request(url, vec![accept], body);
        match self.client.exchange(&request, authentication).await {
            Ok(answer) => {
                let secret = self.secret("auth.clientSecret");
                let of_form = form.iter().filter(|(name, _)| SECRET_FIELDS.contains(name));
                let secrets = of_form.map(|(_, value)| value).chain([&secret]);
                let of_header = authentication.secrets();
                let mut secrets: Vec<&str> = secrets.map(|secret| secret.expose_secret()).collect();
                secrets.extend(of_header.iter().map(String::as_str));
                answer::read(&request, answer, &secrets)
            }
            Err(failure) => without_answer(&failure),
        }
    }
}

/// Adds the present refresh token, if the provider has issued no other one: it then stays valid.
fn keep_refresh(asked: Asked, refresh: SecretString) -> Asked {
    match asked {
        Asked::Issued {
            mut tokens,
            life_ms,
        } => {
            if tokens.refresh.expose_secret().is_empty() {
                tokens.refresh = refresh;
            }
            Asked::Issued { tokens, life_ms }
        }
        other => other,
    }
}

/// Returns a request that is sent once, on a connection of its own.
fn request(url: Url, headers: Vec<(String, String)>, body: Body) -> Request {
    Request {
        method: Method::POST,
        shown_path: url.path().to_owned(),
        url,
        headers,
        body: Some(body),
        idempotency: None,
        is_idempotent: false,
        rules: Rules::default(),
        timeout: Duration::from_millis(CONNECTION_TOKEN_REQUEST_MS_MAX),
        answer_bytes_max: HTTP_ERROR_BODY_BYTES_MAX,
    }
}

fn without_answer(failure: &Failure) -> Asked {
    let reason = failure.reason.clone();
    match failure.stage {
        Stage::Request
        | Stage::Address
        | Stage::Busy
        | Stage::Name
        | Stage::Connect
        | Stage::Certificate => {
            Asked::Later(format!("the provider cannot be reached: {reason}"), None)
        }
        Stage::Sent | Stage::Body { .. } | Stage::TooLarge { .. } | Stage::Unreadable { .. } => {
            Asked::Nothing(format!("the provider has not answered: {reason}"))
        }
    }
}

fn form_body(form: &[(&str, SecretString)]) -> Body {
    let pairs = form.iter();
    let pairs = pairs.map(|(name, value)| (*name, value.expose_secret()));
    Body {
        content_type: "application/x-www-form-urlencoded".to_owned(),
        bytes: encoded_query(pairs).into(),
    }
}
