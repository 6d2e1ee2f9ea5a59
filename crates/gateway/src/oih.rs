//! Logins, accounts, secrets and the audit log for clients of the Open Integration Hub (OIH). In OIH, these belong to
//! other services than the flows.
//!
//! Converts OIH's documents to resources and back, and calls the same methods as gRPC. Whatever Tidemill lacks is
//! answered with an error that says so.

mod accounts;
mod logs;
mod patch;
mod permissions;
mod secrets;
mod session;
mod tokens;

use std::sync::Arc;

use axum::{
    Router,
    extract::FromRequestParts,
    http::{StatusCode, header::CONTENT_TYPE, request::Parts},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use serde_json::Value;

use super::rest::{HttpError, Query, Rest};

/// The routes of OIH's services for accounts (IAM), for secrets, and for the audit log.
pub(super) fn routes() -> Router<Arc<Rest>> {
    let secrets = || get(secrets::list).post(secrets::create);
    let secret = || {
        get(secrets::get)
            .patch(secrets::change)
            .delete(secrets::delete)
    };
    Router::new()
        .route("/api/v1/secrets", secrets())
        .route("/api/v1/secrets/{id}", secret())
        .route("/api/v1/auth-clients", secrets())
        .route("/api/v1/auth-clients/{id}", secret())
        .route("/login", post(session::log_in))
        .route("/logout", get(session::log_out).post(session::log_out))
        .route("/logs", get(logs::list).post(logs::add))
        .route(
            "/api/v1/users/me",
            get(session::me).patch(session::change_me),
        )
        .route("/api/v1/permissions", get(permissions::list))
        .route("/api/v1/tokens/introspect", post(tokens::introspect))
        .route("/api/v1/tokens/refresh", get(tokens::refresh))
        .route("/api/v1/{kind}", get(accounts::list).post(accounts::create))
        .route(
            "/api/v1/{kind}/{id}",
            get(accounts::get)
                .patch(accounts::change)
                .put(accounts::change)
                .delete(accounts::delete),
        )
        .route(
            "/api/v1/{kind}/{id}/{*part}",
            get(accounts::part).fallback(|| async { missing() }),
        )
}

/// Returns the error for something that OIH has and Tidemill lacks.
fn missing() -> HttpError {
    let message = "Tidemill does not have this part of the Open Integration Hub's API";
    HttpError::new(StatusCode::NOT_IMPLEMENTED, message)
}

/// Rejects an object with another key than these, unless its value is null. A misspelt key must not look like a success.
fn require_known_keys(object: &Value, known: &[&str]) -> Result<(), HttpError> {
    for (key, value) in object.as_object().into_iter().flatten() {
        if !value.is_null() && !known.contains(&key.as_str()) {
            return Err(unknown_key(key, known));
        }
    }
    Ok(())
}

fn unknown_key(key: &str, known: &[&str]) -> HttpError {
    let known = known.join(", ");
    HttpError::bad(format!(
        "the key {key:?} is unknown: correct it or leave it out; known here: {known}"
    ))
}

impl<S: Send + Sync> FromRequestParts<S> for Query {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        Self::parse(parts.uri.query().unwrap_or_default())
    }
}

/// Returns a response with this value. OIH's web interface adds `?meta=true` to its requests, and then expects `data`
/// and `meta`.
fn reply(query: &Query, value: Value) -> Response {
    match value {
        Value::String(text) if !wants_meta(query) => text.into_response(),
        value => {
            let total = value.as_array().map_or(1, Vec::len);
            reply_with_json(query, value.to_string(), total)
        }
    }
}

/// Like [`reply`], for a JSON text with `total` items.
fn reply_with_json(query: &Query, mut json: String, total: usize) -> Response {
    if wants_meta(query) {
        json.insert_str(0, r#"{"data":"#);
        json += &format!(r#","meta":{{"total":{total}}}}}"#);
    }
    ([(CONTENT_TYPE, "application/json")], json).into_response()
}

fn wants_meta(query: &Query) -> bool {
    query.get("meta") == Some("true")
}
