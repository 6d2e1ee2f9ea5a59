//! The REST gateway: flows and executions over HTTP, in the format of the Open Integration Hub (OIH), and resources.
//! `gateway/oih.rs` has the routes for OIH's other services.
//!
//! Converts paths, queries, bodies and statuses, and calls the same methods as gRPC.
//! It must never decide anything itself, or store anything that gRPC would not.

mod answer;
mod bulk;
mod deployments;
mod executions;
mod flows;
mod ids;
mod listed;
mod owners;
mod query;
mod resources;
mod shape;
mod signals;
mod switch;
#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{FromRequestParts, Request, State},
    http::{HeaderMap, StatusCode, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{get, patch, post},
};
use serde_json::Value;
use tidemill_access as access;
use tidemill_api::Method;
use tidemill_leader::turns::{Party, places};
use tidemill_rows::journal::hashed_request_id;
use tidemill_shares::{Share, Shares};
use tidemill_types::limits::{
    LOGIN_BYTES_MAX, REQUEST_ID_CHARS_MAX, REST_BODY_BYTES_MAX, REST_BODY_VALUES_MAX,
    REST_REQUESTS_MAX,
};
use tokio::time::timeout;

pub(super) use self::{
    answer::HttpError,
    owners::{require_own, tenant},
    query::Query,
    shape::{flow_id, time},
};
use super::{
    Caller, HttpCallers, oih, pages,
    strangers::{Strangers, party_of},
};

/// Maximum time to receive a whole body. Without it, a caller could send one byte now and then forever.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The REST gateway of a node.
pub struct Rest {
    pub(super) callers: HttpCallers,
    pub(super) places: Shares<Party>,
    strangers: Strangers,
}

pub(super) type Answer = Result<Response, HttpError>;

/// Returns the REST routes for the HTTP port.
pub fn router(callers: HttpCallers) -> Router {
    guarded(Rest::new(callers), routes())
}

fn routes() -> Router<Arc<Rest>> {
    Router::new()
        .route("/flows", get(flows::list).post(flows::create))
        .route(
            "/flows/{id}",
            get(flows::get).patch(flows::change).delete(flows::delete),
        )
        .route("/flows/{id}/start", post(switch::start))
        .route("/flows/{id}/stop", post(switch::stop))
        .route("/flows/bulk", patch(bulk::change))
        .route("/flows/multiple/start", post(switch::start_multiple))
        .route("/flows/multiple/stop", post(switch::stop_multiple))
        .route("/executions", get(executions::list))
        .route("/executions/{id}", get(executions::get))
        .route("/v1/deployments", get(deployments::list))
        .route("/v1/deployments/{flow}", post(deployments::deploy))
        .route("/v1/signals/{flow}/{name}", post(signals::send))
        .route("/v1/{kind}", get(resources::list))
        .route(
            "/v1/{kind}/{name}",
            get(resources::get)
                .put(resources::apply)
                .delete(resources::delete),
        )
        .merge(oih::routes())
        .merge(pages::routes())
        .method_not_allowed_fallback(|| async { HttpError::method_not_allowed() })
}

fn guarded(rest: Arc<Rest>, routes: Router<Arc<Rest>>) -> Router {
    routes
        .layer(middleware::from_fn_with_state(Arc::clone(&rest), guard))
        .with_state(rest)
}

/// Rejects a request with 429 if the node is already processing too many others. Tenants share [`REST_REQUESTS_MAX`] places,
/// and then their accounts. Callers without a valid token have places of their own: otherwise, strangers who send slowly could
/// keep everybody out.
async fn guard(State(rest): State<Arc<Rest>>, request: Request, next: Next) -> Response {
    let access = &rest.callers.access;
    let account = access.account(request.headers());
    if account.is_none() && access.needs_token() {
        return match rest.strangers.admit(request).await {
            Ok((request, _place)) => next.run(request).await,
            Err(error) => error.into_response(),
        };
    }
    let party = party_of(account.as_ref(), &request);
    let Some(places) = Places::take(&rest.places, party) else {
        return HttpError::overloaded().into_response();
    };
    PLACES.scope(places, next.run(request)).await
}

tokio::task_local! {
    /// The places of the request that this task serves. Only its handler learns how many it needs.
    static PLACES: Places;
}

struct Places {
    all: Shares<Party>,
    party: Party,
    held: RefCell<Share<Party>>,
    /// Number of bytes that the request keeps for its answer.
    kept_bytes: Cell<usize>,
    /// Number of places that the request has for these bytes.
    kept_places: Cell<usize>,
}

impl Places {
    /// Number of JSON values in a body that count as one more request. An object with one member needs about 700 bytes.
    const VALUES: usize = 5_000;
    /// Number of kept bytes that count as one more request.
    const BYTES: usize = 2 * 1024 * 1024;
    /// Maximum number of places for kept bytes. With more, a valid list might never fit into the share of its account.
    const KEPT_MAX: usize = REST_REQUESTS_MAX / 4;

    fn take(all: &Shares<Party>, party: Party) -> Option<Self> {
        Some(Self {
            held: RefCell::new(all.try_take(party.clone())?),
            all: all.clone(),
            party,
            kept_bytes: Cell::new(0),
            kept_places: Cell::new(0),
        })
    }

    /// Takes more places for a body with this number of values. Returns false if that exceeds the share of the account.
    fn add_values(&self, values: usize) -> bool {
        self.add(values / Self::VALUES)
    }

    /// Does the same for further kept bytes. They count even if this fails.
    fn add_bytes(&self, bytes: usize) -> bool {
        self.kept_bytes.set(self.kept_bytes.get() + bytes);
        let needed = (self.kept_bytes.get() / Self::BYTES).min(Self::KEPT_MAX);
        let fits = self.add(needed - self.kept_places.get());
        if fits {
            self.kept_places.set(needed);
        }
        fits
    }

    fn add(&self, count: usize) -> bool {
        count == 0 || {
            let more = self.all.try_take_many(self.party.clone(), count);
            more.map(|more| self.held.borrow_mut().merge(more))
                .is_some()
        }
    }
}

/// Counts further memory that this request keeps while it reads more, or rejects the request. Each handler that collects
/// its answer from several calls must do this.
pub(super) fn keep(bytes: usize) -> Result<(), HttpError> {
    match PLACES.try_with(|places| places.add_bytes(bytes)) {
        Ok(false) => Err(HttpError::overloaded()),
        _ => Ok(()),
    }
}

impl Rest {
    fn new(callers: HttpCallers) -> Arc<Self> {
        Arc::new(Self {
            callers,
            places: places(REST_REQUESTS_MAX),
            strangers: Strangers::default(),
        })
    }
}

impl FromRequestParts<Arc<Rest>> for Caller {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, rest: &Arc<Rest>) -> Result<Self, HttpError> {
        Ok(rest.callers.caller(&mut parts.headers).await?)
    }
}

/// Checks the permission for a method. Clients of the Open Integration Hub expect this error before all others, so call
/// it before you look at ids and bodies.
pub(super) fn check<M: Method>(caller: &Caller) -> Result<(), HttpError> {
    Ok(access::check_somewhere(
        &caller.scope,
        M::PATH,
        M::PERMISSION,
    )?)
}

/// Reads the body of a request as JSON.
pub(super) async fn body(headers: &HeaderMap, body: Body) -> Result<Value, HttpError> {
    json(headers, body, REST_BODY_BYTES_MAX, BODY_TIMEOUT).await
}

/// Does the same for a login. It needs no token, so it gets little memory and time.
pub(super) async fn login_body(headers: &HeaderMap, body: Body) -> Result<Value, HttpError> {
    json(headers, body, LOGIN_BYTES_MAX, pages::FORM_TIMEOUT).await
}

async fn json(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    time_max: Duration,
) -> Result<Value, HttpError> {
    let bytes = json_bytes(headers, body, bytes_max, time_max).await?;
    let values = crate::json::count_values(&bytes);
    if values > REST_BODY_VALUES_MAX {
        let text =
            format!("the body has more than {REST_BODY_VALUES_MAX} JSON values: send less at once");
        return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    // Strangers have no such places, and send only small bodies.
    if PLACES.try_with(|places| places.add_values(values)) == Ok(false) {
        return Err(HttpError::overloaded());
    }
    serde_json::from_slice(&bytes)
        .map_err(|error| HttpError::bad(format!("the body is not JSON: {error}")))
}

/// Reads a body that claims to be JSON, without parsing it.
async fn json_bytes(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    time_max: Duration,
) -> Result<bytes::Bytes, HttpError> {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    // Accept only JSON: browsers let pages of other sites send some other types without asking the server first.
    if !kind.eq_ignore_ascii_case("application/json") {
        return Err(HttpError::not_json_type());
    }
    timeout(time_max, crate::received::whole(body, bytes_max))
        .await
        .map_err(|_| HttpError::too_slow())?
        .ok_or_else(|| HttpError::too_large(bytes_max))
}

/// Returns the request id from the headers, or an empty text. With a request id, a write is safe to repeat.
pub(super) fn request_id(headers: &HeaderMap) -> String {
    let names = ["idempotency-key", "x-request-id"].into_iter();
    let mut ids = names.filter_map(|name| Some(headers.get(name)?.as_bytes()));
    let id = ids.find(|id| !id.is_empty()).unwrap_or_default();
    // Some clients send Latin-1.
    str::from_utf8(id).map_or_else(|_| hashed_request_id(id), str::to_owned)
}

/// Returns the request id for a part of a request. Without a request id, the parts have none either.
pub(super) fn part_id(request_id: &str, part: impl Display) -> String {
    match format!("{request_id}/{part}") {
        _ if request_id.is_empty() => String::new(),
        id if id.chars().count() > REQUEST_ID_CHARS_MAX => hashed_request_id(&id),
        id => id,
    }
}
