//! `GET /oauth/callback`: the browser returns here from the provider of a connection. Every node accepts it.
//!
//! The request needs no token, because the provider creates it: the parameter `state` proves that somebody who may
//! change the connection has begun the authorization, and a cookie that it was in this browser.

mod browser;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    Router,
    extract::{ConnectInfo, Query, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use serde::Deserialize;
use tidemill_shares::Shares;
use tidemill_steps::oauth::{
    CALLBACK_PATH, START_PATH, finish_authorization, is_known_issuer, is_of_one_browser, read_state,
};
use tidemill_types::{address::network, text::url_encoded};

use self::browser::Refused;
use super::{
    HttpCallers,
    pages::{demand_proof, message},
};

/// Maximum number of requests at the same time. Anybody can send them, and each one asks the leader of the catalog.
const REQUESTS_MAX: usize = 16;

struct Callback {
    callers: HttpCallers,
    permits: Shares<IpAddr>,
}

/// The parameters that the provider adds to the URL.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Returned {
    state: String,
    code: String,
    /// The provider that has issued the code. Many providers leave it out.
    iss: String,
    error: String,
    error_description: String,
}

/// Returns the route for the HTTP port.
pub fn router(callers: HttpCallers) -> Router {
    let callback = Arc::new(Callback {
        callers,
        permits: Shares::new(REQUESTS_MAX),
    });
    Router::new()
        .route(CALLBACK_PATH, get(handle))
        .route(START_PATH, get(start).post(start))
        .with_state(callback)
}

async fn start(
    State(callback): State<Arc<Callback>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    method: Method,
    Query(Returned { state, .. }): Query<Returned>,
    headers: HeaderMap,
) -> Response {
    let Some(_permit) = callback.permits.try_take(network(address.ip())) else {
        return busy();
    };
    match browser::begin(&callback.callers, method == Method::POST, &headers, &state).await {
        Ok(response) => response,
        Err(Refused::NoLogin) => browser::log_in_first(&state),
        Err(Refused::Unknown) => page(
            StatusCode::BAD_REQUEST,
            "This link was used already, is older than ten minutes, or a newer one has replaced it.",
        ),
        Err(Refused::OtherPerson) => page(
            StatusCode::FORBIDDEN,
            "Somebody else has asked to authorize this connection. With this link, your own account would get into it. \
             If that is right, authorize the connection yourself.",
        ),
        Err(Refused::Cluster(status)) => page(StatusCode::SERVICE_UNAVAILABLE, status.message()),
    }
}

async fn handle(
    State(callback): State<Arc<Callback>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    method: Method,
    Query(returned): Query<Returned>,
    headers: HeaderMap,
) -> Response {
    // Programs that only look at a link must not use up the code.
    if method != Method::GET {
        return page(
            StatusCode::METHOD_NOT_ALLOWED,
            "Open this address in a browser.",
        );
    }
    let Some(_permit) = callback.permits.try_take(network(address.ip())) else {
        return busy();
    };
    let Some(gateway) = callback.callers.gateway.get() else {
        return page(
            StatusCode::SERVICE_UNAVAILABLE,
            "The server is starting. Reload this page.",
        );
    };
    let Some((id, state)) = read_state(&returned.state) else {
        return page(StatusCode::BAD_REQUEST, "The address is not complete.");
    };
    let cookies = callback.callers.cookies;
    let is_bound = is_of_one_browser(&returned.state);
    if is_bound && let Some(demand) = demand_proof(cookies, &headers, &returned.state) {
        return demand;
    }
    if is_bound && !browser::has_begun(cookies, &headers, state) {
        return page(
            StatusCode::FORBIDDEN,
            "The connection is not authorized: somebody has begun this in another browser, or has begun another one since. \
             Close this page, and authorize the connection again if you want to.",
        );
    }
    if returned.code.is_empty() {
        let Returned {
            error,
            error_description,
            ..
        } = returned;
        let text =
            format!("The provider has not authorized the connection: {error} {error_description}");
        return page(StatusCode::BAD_REQUEST, &text);
    }
    if !returned.iss.is_empty() && !is_known_issuer(&gateway.node, &id, state, &returned.iss) {
        return ask_about_issuer(&id.name, &returned);
    }
    match finish_authorization(&gateway.node, &id, state, &returned.code).await {
        Ok(problem) if problem.is_empty() => {
            let text = format!(
                "The connection {:?} is authorized. You can close this page.",
                id.name
            );
            page(StatusCode::OK, &text)
        }
        Ok(problem) => {
            let text = format!("The connection is not authorized: {problem}.");
            page(StatusCode::BAD_REQUEST, &text)
        }
        Err(status) => {
            let text = format!(
                "Nobody knows whether the connection is authorized: {}. See `tidemill connection list`.",
                status.message()
            );
            page(StatusCode::SERVICE_UNAVAILABLE, &text)
        }
    }
}

/// Lets the person decide. A hostile provider can send the browser on to another one, and would then get that one's code.
/// A rejection would break honest providers whose `iss` has another host than their pages.
fn ask_about_issuer(connection: &str, returned: &Returned) -> Response {
    let text = format!(
        "You have signed in at {:?}, which is not known as the provider of the connection {connection:?}. \
         If you continue, the provider of the connection may get access to that account. \
         Continue only if both are the same provider. Otherwise, close this page.",
        returned.iss
    );
    let path = format!(
        "{CALLBACK_PATH}?state={}&code={}",
        url_encoded(&returned.state, ""),
        url_encoded(&returned.code, "")
    );
    let link = Some((path.as_str(), "Continue"));
    message(StatusCode::CONFLICT, "Check the provider", &text, link)
}

fn busy() -> Response {
    page(
        StatusCode::TOO_MANY_REQUESTS,
        "The server is busy. Reload this page.",
    )
}

/// Returns a page for people. It is plain text, so nothing in it can become a part of the page. The address contains
/// the code, so no other site may see it.
fn page(status: StatusCode, text: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (status, headers, format!("{text}\n")).into_response()
}
