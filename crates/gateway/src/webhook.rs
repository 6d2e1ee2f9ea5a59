//! The webhook gateway: `/hook/{flow}[/suffix]` on the HTTP port of every node. Any node accepts requests for any flow.
//!
//! Finds the flow, checks the caller, the signature and the rate limits, reads the body, starts the execution, and chooses
//! when to respond.
//! It must never answer 200 before the execution is committed, or read a body without limits on size and time.

mod answer;
mod body;
mod pages;
mod permits;
mod rates;
mod reply;
#[cfg(test)]
mod tests;
mod triggers;

use std::{net::IpAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, Request, State, rejection::PathRejection},
    http::{
        HeaderMap, HeaderValue, Method,
        header::{AUTHORIZATION, CONTENT_ENCODING},
    },
    response::Response,
    routing::any,
};
use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tidemill_access::{self as access, Credential};
use tidemill_flow::webhook::{self, Headers, Secret};
use tidemill_leader::{
    checks::{Checks, FlowRef},
    processor,
};
use tidemill_node::metrics::Metrics;
use tidemill_proto::v1::{StartExecutionRequest, TraceContext};
use tidemill_rows::table::Message;
use tidemill_types::{
    FlowId, Scope,
    address::site,
    environment::qualified,
    flow::{Authentication, Reply, WebhookSignature, WebhookTrigger},
    limits::REQUEST_ID_CHARS_MAX,
    sharing::Tier,
};
use tokio::time::{Instant, timeout};
use tonic::Status;

use self::{
    answer::{ErrorAnswer, accepted, empty, method_not_allowed},
    body::Body,
    pages::Page,
    permits::{Party, Permits, Sender},
    rates::{RateLimits, Rates, rate_of},
    triggers::{Trigger, Triggers, require_seen},
};
use super::{Caller, HttpCallers, answer, call::stale, strangers::caller_of};

/// Larger or compressed bodies wait for a turn on another thread. To convert one may take so long that all ports would stall.
const CONVERTED_AT_ONCE_BYTES: usize = 64 * 1024;
/// Maximum duration of a start. Waiting for a leader takes only about as long as an election.
/// If a start takes longer than this, the partition cannot commit.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of finding the flow, and of checking a token. Both may ask the leader of the catalog.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The permission to call webhooks that need a token.
const PERMISSION: &str = "webhooks.execute";
/// Names the call in the error for a caller without this permission.
const CALL: &str = "CallWebhook";

/// The webhook gateway of a node.
pub struct Webhooks {
    callers: HttpCallers,
    metrics: Arc<Metrics>,
    triggers: Triggers,
    permits: Permits,
    rates: Rates,
}

/// Returns the webhook routes for the HTTP port.
pub fn router(callers: HttpCallers, metrics: Arc<Metrics>) -> Router {
    let webhooks = Arc::new(Webhooks {
        callers,
        triggers: Triggers::default(),
        permits: Permits::new(&metrics),
        rates: Rates::default(),
        metrics,
    });
    Router::new()
        .route("/hook/{flow}", any(handle))
        .route("/hook/{flow}/{suffix}", any(handle))
        .with_state(webhooks)
}

type Parts = Result<Path<Vec<(String, String)>>, PathRejection>;

async fn handle(State(webhooks): State<Arc<Webhooks>>, parts: Parts, request: Request) -> Response {
    let begun = Instant::now();
    let method = known_method(request.method());
    let mut page = None;
    let answer = match parts {
        Ok(Path(parts)) => {
            let mut parts = parts.into_iter().map(|(_, part)| part);
            let flow = parts.next().unwrap_or_default();
            let suffix = parts.next().unwrap_or_default();
            let mut found = None;
            let origin = pages::origin_of(&request);
            if let Some(origin) = origin {
                let flow = webhooks.find(&flow, caller_of(&request)).await;
                let trigger = flow.as_ref().ok().map(|(_, trigger)| trigger);
                page = trigger.and_then(|trigger| Page::allowed(trigger, origin));
                found = Some(flow);
            }
            let preflight = page.as_ref().and_then(|page| page.preflight(&request));
            match preflight {
                Some(response) => Ok((response, "async")),
                None => webhooks.answer(flow, found, suffix, request).await,
            }
        }
        Err(error) => Err(ErrorAnswer::bad(error.body_text())),
    };
    let metrics = &webhooks.metrics;
    let (mut response, kind) = match answer {
        Ok((response, kind)) => (response, kind),
        Err(http_error) => {
            if let Some(reason) = http_error.overload_reason() {
                metrics.webhooks_shed.with(&[reason]).add(1);
            }
            (http_error.into_response(), "refused")
        }
    };
    let status = response.status();
    metrics.webhooks.with(&[method, status.as_str()]).add(1);
    let seconds = begun.elapsed().as_secs_f64();
    metrics.webhook_seconds.with(&[kind]).observe(seconds);
    if let Some(page) = page {
        page.allow(response.headers_mut());
    }
    response
}

/// Returns the method as a metric label. Callers can invent methods, so all unusual ones share one label.
fn known_method(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::HEAD => "HEAD",
        _ => "other",
    }
}

/// A request that has passed all checks that this node can make without the leader.
struct Checked {
    request: webhook::Request,
    message: Message,
    request_id: String,
    /// Names the token and signature checks that this request has passed.
    guard: String,
    /// Reserves memory for the body until the execution is started.
    _body: Body,
}

/// The trigger of a flow, and the caller in the tenant of the flow.
type Found = Result<(Caller, Arc<Trigger>), ErrorAnswer>;

impl Webhooks {
    /// Finds the flow of a request from this network.
    async fn find(&self, flow: &str, from: IpAddr) -> Found {
        let caller = self.callers.webhook();
        let mut caller = caller.map_err(|status| ErrorAnswer::of(&status, flow, ""))?;
        let _permit = self.permits.lookup(from)?;
        let trigger = in_time(self.triggers.find(&mut caller, flow)).await?;
        Ok((caller, trigger))
    }

    /// Returns the response, and its kind for the metric. `found` is the flow if it was looked up before.
    async fn answer(
        &self,
        flow: String,
        found: Option<Found>,
        suffix: String,
        request: Request,
    ) -> Result<(Response, &'static str), ErrorAnswer> {
        let method = match *request.method() {
            Method::GET => Some(webhook::Method::Get),
            Method::POST => Some(webhook::Method::Post),
            Method::HEAD => None,
            _ => return Ok((method_not_allowed(), "refused")),
        };
        let (mut caller, found) = match found {
            Some(found) => found?,
            None => self.find(&flow, caller_of(&request)).await?,
        };
        let trigger = found.webhook.as_ref();
        let trigger =
            trigger.ok_or_else(|| self.hidden(&caller, &flow, ErrorAnswer::no_webhook()))?;
        // A sender that checks the webhook adds no token. It gets only its own text back.
        let query = request.uri().query().unwrap_or_default();
        if method.is_some()
            && let Some(text) = webhook::challenge(trigger, query)
        {
            return Ok((answer::plain(text), "async"));
        }
        let admitted = self
            .permits
            .admit(sender(&caller, &found, &request), &request)?;
        let access = &self.callers.access;
        let mut credential = None;
        if trigger.authentication == Authentication::Token {
            // Other headers do not count. Pages of other websites may call webhooks, and browsers would add cookies.
            let token = request.headers().get(AUTHORIZATION).cloned();
            let signed_in = in_time(self.sign_in(&mut caller, (&flow, &found), token)).await;
            credential = signed_in.map_err(|error| self.hidden(&caller, &flow, error))?;
        }
        caller.has_party = credential.is_none();
        let caller = &caller;
        let Some(method) = method else {
            // A `HEAD` request only asks whether the flow accepts requests.
            if trigger.authentication == Authentication::Open && self.is_hidden(caller, &flow) {
                return Err(ErrorAnswer::not_found(&flow));
            }
            return Ok((empty(), "async"));
        };
        let deadline = Instant::now() + reply::timeout_of(trigger);
        let checked = self
            .check(caller, &found, trigger, method, suffix, request)
            .await
            .map_err(|error| self.hidden(caller, &flow, error))?;
        // The body may have taken long to arrive.
        access
            .check_again(credential, CALL, PERMISSION)
            .map_err(|status| ErrorAnswer::of(&status, &flow, ""))?;
        let held = match trigger.reply {
            Reply::Async => None,
            // Get the permit before the start, so that a rejected request has started nothing.
            // Get it after reading the body, so that slow senders hold no permits.
            Reply::Wait => Some(self.permits.hold(party(caller, &found))?),
        };
        let request_id = checked.request_id.clone();
        let execution_id = self.start(caller, &found, &flow, checked).await?;
        drop(admitted);
        if held.is_none() {
            return Ok((accepted(&request_id, &execution_id), "async"));
        }
        let revoked = access.revoked(credential, CALL, PERMISSION);
        let answered = tokio::select! {
            biased;
            status = revoked => {
                let error = "the token or its permissions may have changed; the execution continues, so repeat only with this request id";
                Err(ErrorAnswer::of(&tonic::Status::new(status.code(), error), &flow, ""))
            }
            answered = reply::wait(caller, &found, &flow, &execution_id, deadline) => answered,
        };
        answered
            .map(|response| (response, "wait"))
            .map_err(|http_error| http_error.started(&request_id, &execution_id))
    }

    /// Returns the error for a request that has started nothing. If the request uses the name of a private flow, the
    /// error is the same as for a name that nobody has.
    fn hidden(&self, caller: &Caller, flow: &str, error: ErrorAnswer) -> ErrorAnswer {
        // Senders would not repeat a request after 404.
        if !error.is_temporary() && self.is_hidden(caller, flow) {
            return ErrorAnswer::not_found(flow);
        }
        error
    }

    /// Returns whether a request uses the name of a private flow. Strangers can guess names, but not ids.
    fn is_hidden(&self, caller: &Caller, flow: &str) -> bool {
        let Ok(FlowRef::Name(name)) = Checks::flow("flow", flow) else {
            return false;
        };
        let rows = stale(&caller.gateway.node.catalog, &caller.scope);
        // Without access control, there are no private flows.
        self.callers.access.needs_token()
            && matches!(rows.named_flow(&name), Ok(Some(found)) if found.row.owners.is_private)
    }

    /// Checks the token of a request to a flow that needs one. The journal then names the account of the token. Returns the
    /// token, to check it again.
    async fn sign_in(
        &self,
        caller: &mut Caller,
        (flow, found): (&str, &Trigger),
        token: Option<HeaderValue>,
    ) -> Result<Option<Credential>, ErrorAnswer> {
        let callers = &self.callers;
        if !callers.access.needs_token() {
            return Ok(None);
        }
        let mut headers = HeaderMap::new();
        headers.extend(token.map(|token| (AUTHORIZATION, token)));
        let signed_in = callers.access.sign_in_new(&mut headers).await;
        let signed_in =
            signed_in.map_err(|refusal| ErrorAnswer::of(&Status::from(refusal), flow, ""))?;
        let scope = signed_in.scope;
        if scope.tenant != caller.scope.tenant {
            return Err(ErrorAnswer::not_found(flow));
        }
        let there = Scope {
            permissions: scope.permissions_in(&found.environment),
            ..scope.clone()
        };
        access::check(&there, CALL, PERMISSION)
            .map_err(|status| ErrorAnswer::of(&status, flow, ""))?;
        caller.scope.actor = scope.actor;
        // The leader checks the owners too, but by then the request has used up a part of the rate limit.
        require_seen(caller, found.flow)
            .await
            .map_err(|status| ErrorAnswer::of(&status, flow, ""))?;
        Ok(signed_in.credential)
    }

    /// Reads a request and makes all checks that need no leader.
    async fn check(
        &self,
        caller: &Caller,
        found: &Trigger,
        trigger: &WebhookTrigger,
        method: webhook::Method,
        suffix: String,
        request: Request,
    ) -> Result<Checked, ErrorAnswer> {
        let node = &caller.gateway.node;
        let config = &node.config;
        let rate_limits = RateLimits {
            flow: trigger
                .rate_limit
                .as_ref()
                .map(rate_of)
                .or(config.webhook_flow_rate),
            tenant: config.webhook_tenant_rate,
        };
        let (tier, flow) = party(caller, found);
        self.rates
            .check((tier, flow), rate_limits, Instant::now())?;
        // All strangers of a tenant have the same scope, so their flows take turns. All tests count as one flow.
        let of_flow = Scope {
            actor: match tier.is_test {
                true => "tests".into(),
                false => flow.to_string().into(),
            },
            ..caller.scope.clone()
        };
        processor::enter(&of_flow).await;
        let sender = sender(caller, found, &request);
        let (parts, body) = request.into_parts();
        let bytes_max = config.message_bytes_max;
        let mut body = Body::read(sender, body, bytes_max, &self.permits).await?;
        let request = webhook::Request {
            method,
            suffix,
            query: parts.uri.query().unwrap_or_default().to_owned(),
            headers: headers(&parts.headers),
            body: body.bytes.clone(),
        };
        if let Some(signature) = &trigger.signature {
            let secret = secret(caller, found, signature)?;
            webhook::verify(signature, &secret, &request, (node.clock)())
                .map_err(|error| ErrorAnswer::forbidden(&error))?;
        }
        let convert = || webhook::message(&request, trigger, bytes_max);
        let message = if request.body.len() <= CONVERTED_AT_ONCE_BYTES
            && !parts.headers.contains_key(CONTENT_ENCODING)
        {
            convert()?
        } else {
            let turn = caller.gateway.computing.run(&of_flow, || Ok(convert()));
            let busy = |_| {
                ErrorAnswer::overloaded(
                    "bodies",
                    "too many large or compressed requests are being read",
                )
            };
            turn.await.map_err(busy)??
        };
        body.reserve(message.payload_len(), &self.permits)?;
        let request_id = request_id(&request, trigger)?;
        // Count the request last. Otherwise, anyone could use up the rate limit with invalid requests.
        self.rates.take((tier, flow), rate_limits, Instant::now())?;
        Ok(Checked {
            request,
            message,
            request_id,
            guard: trigger.guard(),
            _body: body,
        })
    }

    /// Starts the execution and returns its id. For a repeated request, returns the id of the existing execution.
    async fn start(
        &self,
        caller: &Caller,
        found: &Trigger,
        flow: &str,
        checked: Checked,
    ) -> Result<String, ErrorAnswer> {
        let _permit = self.permits.start(party(caller, found))?;
        let id = found.flow;
        let request_id = checked.request_id;
        let header = |name| {
            let headers = &checked.request.headers;
            headers.get(name).unwrap_or_default().to_owned()
        };
        let start = StartExecutionRequest {
            flow: id.to_string(),
            message: Some(checked.message),
            request_id: namespaced(id, &request_id),
            trace: Some(TraceContext {
                traceparent: header("traceparent"),
                tracestate: header("tracestate"),
            }),
            // A repeated request has a new date and a new signature in its headers. For webhooks, the leader compares
            // everything else.
            request_id_only: true,
            by_webhook: true,
            webhook_guard: checked.guard,
            ..StartExecutionRequest::default()
        };
        match timeout(START_TIMEOUT, answer(caller, start)).await {
            Ok(Ok(started)) => Ok(started.execution_id),
            Ok(Err(status)) => Err(ErrorAnswer::of(&status, flow, &request_id)),
            Err(_) => Err(ErrorAnswer::unknown(&request_id)),
        }
    }
}

/// Limits the time of a lookup. It must come before the start, because the error says that nothing has happened.
fn in_time<T>(
    lookup: impl Future<Output = Result<T, ErrorAnswer>>,
) -> impl Future<Output = Result<T, ErrorAnswer>> {
    let late = "the leader of the catalog did not answer this node in time; nothing has happened, so repeat the request";
    // An `async fn` would keep two copies of the large future.
    futures::FutureExt::map(timeout(LOOKUP_TIMEOUT, lookup), move |found| {
        found.unwrap_or_else(|_| Err(ErrorAnswer::unavailable(late)))
    })
}

/// Returns the flow with its tier, which shares the places of this node.
fn party(caller: &Caller, found: &Trigger) -> Party {
    (
        Tier::of(caller.scope.tenant, &found.environment),
        found.flow,
    )
}

fn sender(caller: &Caller, found: &Trigger, request: &Request) -> Sender {
    (party(caller, found), site(caller_of(request)))
}

fn headers(headers: &HeaderMap) -> Headers {
    headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect()
}

/// Returns the secret for a flow's signatures. Reading it for each request is cheap compared to a signature check.
///
/// Each environment has its own secret. Otherwise, a signed test could be sent to production again.
/// The secret of another tenant gets the same answer as a missing one. Only the log shows the difference.
fn secret(
    caller: &Caller,
    Trigger {
        flow, environment, ..
    }: &Trigger,
    signature: &WebhookSignature,
) -> Result<Secret, ErrorAnswer> {
    let node = &caller.gateway.node;
    let config = &node.config;
    let (name, text) = if signature.secret.is_empty() {
        let name = match environment.as_str() {
            "" => signature.secret_env.clone(),
            other => format!(
                "{}_{}",
                signature.secret_env,
                other.to_uppercase().replace('-', "_")
            ),
        };
        let text = if config.allows_secret_env(&name) {
            std::env::var(&name).map_err(|error| error.to_string())
        } else {
            Err("webhook.secret_env does not contain this variable".to_owned())
        };
        (name, text)
    } else {
        let name = qualified(&signature.secret, environment);
        let table = node.access.table();
        let tenant = table.known_tenant_name(caller.scope.tenant);
        let text = match config.webhook_secrets.get(&name) {
            Some(secret) if secret.is_for(tenant) => Ok(secret.expose().to_owned()),
            Some(_) => {
                Err("the tenants of this secret do not include the tenant of the flow".to_owned())
            }
            None => Err("webhook.secrets has none of this name".to_owned()),
        };
        (name, text)
    };
    let secret = text
        .and_then(|text| Secret::new(signature.scheme, &text).map_err(|error| error.to_string()));
    secret.map_err(|reason| {
        tracing::error!(flow_id = %flow, secret = name, reason, "webhook secret not usable");
        ErrorAnswer::unavailable(
            "this server cannot check signatures of this flow: its operator must set the secret",
        )
    })
}

/// Returns the request id of the caller, or a new one.
fn request_id(request: &webhook::Request, trigger: &WebhookTrigger) -> Result<String, ErrorAnswer> {
    let given = request.request_id(trigger).unwrap_or_default();
    if given.chars().count() > REQUEST_ID_CHARS_MAX || given.chars().any(char::is_control) {
        return Err(ErrorAnswer::bad(format!(
            "the request id must be printable, and at most {REQUEST_ID_CHARS_MAX} characters"
        )));
    }
    if given.is_empty() {
        return Ok(format!("{:032x}", rand::random::<u128>()));
    }
    Ok(given.to_owned())
}

/// Returns the request id for the start of the execution. It contains the flow's id,
/// because callers of different flows may use the same request ids, and a partition stores all of them together.
fn namespaced(flow: FlowId, request_id: &str) -> String {
    let readable = format!("hook/{flow}/{request_id}");
    if readable.chars().count() <= REQUEST_ID_CHARS_MAX {
        return readable;
    }
    let digest = Sha256::digest(request_id.as_bytes());
    format!("hook/{flow}/sha256:{}", HEXLOWER.encode(&digest))
}
