//! The HTTP port: webhooks, REST for flows and executions, the web console, the address to which OAuth providers send
//! people back, and the monitoring paths `/live`, `/ready`, `/metrics` and `/healthcheck`.

mod console;
mod grpc_web;
mod headers;
mod hosts;

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, Version, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::Serialize;
use tidemill_access::{self as access, Access, WITHOUT_DATA};
use tidemill_api::Method as _;
use tidemill_node::{engine::Turns, metrics::Metrics};
use tidemill_proto::v1::{ClusterProblem, GetStatusRequest};
use tidemill_replica::{NO_DATA, Replica};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

pub use self::hosts::Hosts;
use crate::{
    HttpCallers,
    calls::Port,
    health::{Health, sentence},
    json::Json,
    oauth, rest, webhook,
};

/// The sources of the monitoring paths.
pub struct Monitor {
    pub replica: Arc<Replica>,
    pub metrics: Arc<Metrics>,
    pub callers: HttpCallers,
    pub shutdown: CancellationToken,
    pub health: Arc<Health>,
}

/// The paths that are served until the port closes.
const MONITORING: [&str; 4] = ["/live", "/ready", "/metrics", "/healthcheck"];
/// `Retry-After` while the only node stops. A restart usually takes less time.
const RESTART_SECONDS: u64 = 5;
/// Maximum time for which `/metrics` waits for the disk. Prometheus gives a scrape 10 s by default.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
struct Ready {
    ready: bool,
    /// Why the node is not ready. Empty if it is ready, or if the caller may not see the cluster.
    reasons: Vec<String>,
    /// Problems that an operator must repair although the node is ready. Empty if the caller may not see the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Returns the routes of the HTTP port. `single_sign_on` has those of `gateway/oidc.rs`, and `port` the calls of the
/// gRPC port.
pub fn router(monitor: Arc<Monitor>, hosts: Hosts, single_sign_on: Router, port: Port) -> Router {
    let cookies = monitor.callers.cookies;
    let rest = rest::router(monitor.callers.clone());
    let webhooks = webhook::router(monitor.callers.clone(), Arc::clone(&monitor.metrics));
    let oauth = oauth::router(monitor.callers.clone());
    let access = Arc::clone(&monitor.callers.access);
    let stopping = middleware::from_fn_with_state(Arc::clone(&monitor), send_elsewhere);
    let webhooks = match hosts.of_webhooks() {
        Some(own) => {
            webhooks.route_layer(middleware::from_fn_with_state(own, hosts::guard_webhooks))
        }
        None => webhooks,
    };
    let routes = Router::new()
        .route(
            "/live",
            get(|| async { Json(serde_json::json!({ "live": true })) }),
        )
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .route("/healthcheck", get(healthcheck))
        .with_state(monitor)
        .merge(rest)
        .merge(single_sign_on)
        .merge(oauth)
        .merge(console::routes())
        .merge(grpc_web::routes(port, Arc::clone(&access)))
        .layer(middleware::from_fn_with_state(
            cookies,
            access::accept_cookies,
        ))
        // Runs before the other layer, which relies on it.
        .layer(middleware::from_fn_with_state(
            Arc::new(hosts),
            hosts::guard,
        ))
        .layer(middleware::map_response(forget_reports))
        .merge(webhooks)
        .layer(middleware::from_fn(headers::limit))
        .layer(stopping);
    if access.proxies.is_empty() {
        return routes;
    }
    // Runs first: everything else relies on the address.
    routes.layer(middleware::from_fn_with_state(access, find_caller))
}

/// Closes each connection after its next answer while this node stops. So callers do not send a request to a connection
/// that is about to end, and load balancers choose another node. If there is none, rejects new requests at the end, when
/// the node only finishes earlier ones.
async fn send_elsewhere(
    State(monitor): State<Arc<Monitor>>,
    request: Request,
    next: Next,
) -> Response {
    let is_http1 = request.version() < Version::HTTP_2;
    let is_monitoring = MONITORING.contains(&request.uri().path());
    let mut response = if monitor.is_closing_alone() && !is_monitoring {
        let error = "the node is stopping, and there is no other one: repeat the request";
        let retry = [(header::RETRY_AFTER, HeaderValue::from(RESTART_SECONDS))];
        let body = Json(serde_json::json!({ "error": error }));
        (StatusCode::SERVICE_UNAVAILABLE, retry, body).into_response()
    } else {
        next.run(request).await
    };
    if is_http1 && monitor.health.is_stopping() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    response
}

/// Lets browsers forget that they report errors of this host to somebody. Before webhooks had a list of allowed headers, a
/// flow could ask them to, and the reports contain addresses with secrets, such as invitations.
async fn forget_reports(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert("nel", HeaderValue::from_static("{\"max_age\":0}"));
    response
}

/// Replaces the address of a trusted proxy by that of its caller.
async fn find_caller(
    State(access): State<Arc<Access>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(ConnectInfo(address)) = request.extensions().get::<ConnectInfo<SocketAddr>>() {
        let caller = access.proxies.caller(address.ip(), request.headers());
        let address = SocketAddr::new(caller, address.port());
        request.extensions_mut().insert(ConnectInfo(address));
    }
    next.run(request).await
}

impl Monitor {
    /// Returns whether the node only finishes earlier requests, and no other node could serve new ones.
    fn is_closing_alone(&self) -> bool {
        self.shutdown.is_cancelled() && self.replica.members().len() == 1
    }

    /// Checks that the caller may see the state of the whole cluster.
    async fn check(&self, headers: &mut HeaderMap) -> Result<(), Status> {
        let caller = self.callers.access.sign_in_to_monitor(headers).await?;
        let (path, permission) = (GetStatusRequest::PATH, GetStatusRequest::PERMISSION);
        access::check(&caller.scope, path, permission)
    }

    /// Returns whether the node is ready, and the problems that the caller may see.
    async fn ready(&self, headers: &mut HeaderMap) -> Ready {
        let problems = self.health.problems().await;
        let (against, others): (Vec<_>, Vec<_>) =
            problems.iter().partition(|problem| problem.not_ready);
        let ready = against.is_empty();
        let texts = |problems: Vec<&ClusterProblem>| problems.into_iter().map(sentence).collect();
        let (reasons, warnings) = match self.check(headers).await {
            Ok(()) => (texts(against), texts(others)),
            // This node has no data, and so no accounts. Nobody could sign in to read what is wrong.
            Err(_) if self.replica.members().is_empty() => (vec![self.why_empty()], Vec::new()),
            Err(refusal) => (withheld(ready, &refusal), Vec::new()),
        };
        Ready {
            ready,
            reasons,
            warnings,
        }
    }

    /// Returns why this node does not belong to a cluster. The text has no addresses, because everybody may read it.
    fn why_empty(&self) -> String {
        let why = self.replica.exclusion();
        why.unwrap_or_else(|| public_reason(self.replica.waits_for().as_deref()))
    }

    /// Returns whether this node is ready.
    pub async fn is_ready(&self) -> bool {
        let problems = self.health.problems().await;
        !problems.iter().any(|problem| problem.not_ready)
    }
}

/// Returns the `reasons` for a caller that may not see the problems: how to get them.
fn withheld(ready: bool, refusal: &Status) -> Vec<String> {
    if ready {
        return Vec::new();
    }
    vec![format!(
        "run `tidemill cluster status`, or send a token with the permission `cluster.read` to get the reasons here ({})",
        refusal.message()
    )]
}

/// Returns what everybody may read about a node that waits for its cluster: no addresses and no paths.
fn public_reason(waits_for: Option<&str>) -> String {
    if waits_for.is_some_and(|why| why.starts_with(NO_DATA)) {
        return WITHOUT_DATA.into();
    }
    "the node is not part of its cluster yet; its log says what it waits for".into()
}

async fn ready(State(monitor): State<Arc<Monitor>>, mut headers: HeaderMap) -> Response {
    let answer = monitor.ready(&mut headers).await;
    let status = if answer.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(answer)).into_response()
}

/// Reports the same as `/ready`, in the format of the Open Integration Hub.
async fn healthcheck(State(monitor): State<Arc<Monitor>>, mut headers: HeaderMap) -> Response {
    let Ready { ready, reasons, .. } = monitor.ready(&mut headers).await;
    let (code, status) = if ready {
        (StatusCode::OK, "pass")
    } else {
        (StatusCode::INTERNAL_SERVER_ERROR, "fail")
    };
    let body = serde_json::json!({
        "status": status,
        "version": env!("CARGO_PKG_VERSION"),
        "details": { "reasons": reasons },
    });
    (code, Json(body)).into_response()
}

async fn metrics(State(monitor): State<Arc<Monitor>>, mut headers: HeaderMap) -> Response {
    static STORE_TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
    static TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
    if let Err(error) = monitor.check(&mut headers).await {
        let status = match error.code() {
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        return (status, error.message().to_owned()).into_response();
    }
    monitor.health.measure().await;
    // RocksDB looks up file sizes here and may wait for the disk.
    let replica = Arc::clone(&monitor.replica);
    let store = move || replica.store_stats().unwrap_or_default();
    let store = unless_hanging(&STORE_TURNS, store).await;
    let text = TURNS.run(move || {
        let space = monitor.replica.space();
        let stats = monitor.replica.stats();
        monitor.metrics.sources.read(store.as_ref(), space, &stats);
        monitor.metrics.render()
    });
    match text.await {
        Ok(text) => (
            [(
                header::CONTENT_TYPE,
                "text/plain; version=0.0.4; charset=utf-8",
            )],
            text,
        )
            .into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Returns the result of `read`, or `None` if it takes too long. The other metrics must still report a disk that hangs.
async fn unless_hanging<T: Send + 'static>(
    turns: &Turns,
    read: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    timeout(DISK_TIMEOUT, turns.run(read)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn metrics_give_up_on_a_hanging_disk_and_begin_no_second_read() {
        let turns = Turns::default();
        let (_release, released) = tokio::sync::oneshot::channel::<()>();
        let hanging = unless_hanging(&turns, move || released.blocking_recv());
        assert!(hanging.await.is_none());
        assert_eq!(unless_hanging(&turns, || 1).await, None);
    }

    #[test]
    fn caller_without_permission_learns_how_to_get_the_reasons() {
        let refusal = Status::unauthenticated("the token has expired");
        assert!(withheld(true, &refusal).is_empty());
        let reasons = withheld(false, &refusal).concat();
        assert!(reasons.contains("cluster.read") && reasons.contains("has expired"));
    }

    #[test]
    fn everybody_may_read_that_no_node_has_data_but_no_path() {
        let why = public_reason(Some("no node has any data; mount the disk (/srv/data)"));
        assert!(why.starts_with("no node has any data; "), "{why}");
        assert!(why.contains("tidemill cluster create") && !why.contains("/srv"));
        let why = public_reason(Some("waiting for node 2: 10.0.0.2 does not answer"));
        assert!(why.contains("its log says") && !why.contains("10.0"));
    }
}
