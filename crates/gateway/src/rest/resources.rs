//! `/v1/{kind}`: resources of all kinds. Bodies are the messages of `ResourceService` in JSON, so the answer of `GET`
//! can be changed and sent back with `PUT`.

use std::str::FromStr;

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::HeaderMap,
    response::IntoResponse as _,
};
use tidemill_leader::checks::invalid;
use tidemill_proto::{
    json::{from_json, to_json},
    v1::{
        ApplyResourceRequest, DeleteResourceRequest, GetResourceRequest, ListResourcesRequest,
        PageRequest,
    },
};
use tonic::Status;

use super::{Answer, HttpError, body, query::Query, request_id};
use crate::{Caller, answer, json::Json};

/// `GET /v1/{kind}`: lists resources by name. `size` and `token` select the page.
pub(super) async fn list(
    caller: Caller,
    Path(kind): Path<String>,
    RawQuery(query): RawQuery,
) -> Answer {
    let query = Query::parse(&query.unwrap_or_default())?;
    let page = Some(page(&query)?);
    let found = answer(&caller, ListResourcesRequest { kind, page }).await?;
    Ok(Json(to_json(&found)).into_response())
}

/// `GET /v1/{kind}/{name}`: returns a resource.
pub(super) async fn get(caller: Caller, Path((kind, name)): Path<(String, String)>) -> Answer {
    let found = answer(&caller, GetResourceRequest { kind, name }).await?;
    Ok(Json(to_json(&found)).into_response())
}

/// `PUT /v1/{kind}/{name}`: creates or replaces a resource.
pub(super) async fn apply(
    caller: Caller,
    Path((kind, name)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    Query::reject(query.as_deref())?;
    let content = body(&headers, content).await?;
    let request: Result<ApplyResourceRequest, _> = from_json(&content);
    let mut request = request.map_err(|error| wrong(&error.pointer, &error.reason))?;
    let resource = request.resource.get_or_insert_default();
    if resource.name.is_empty() {
        resource.name = name;
    } else if resource.name != name {
        return Err(wrong("/resource/name", "must be the name in the path"));
    }
    if resource
        .spec
        .as_ref()
        .is_none_or(|spec| spec.kind().name != kind)
    {
        let reason = format!("must have a {kind}, as the path says");
        return Err(wrong("/resource", &reason));
    }
    if request.request_id.is_empty() {
        request.request_id = request_id(&headers);
    }
    let applied = answer(&caller, request).await?;
    Ok(Json(to_json(&applied)).into_response())
}

/// `DELETE /v1/{kind}/{name}`: deletes a resource. With `expectedRevision`, only if it has not changed.
pub(super) async fn delete(
    caller: Caller,
    Path((kind, name)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Answer {
    let query = Query::parse(&query.unwrap_or_default())?;
    let request = DeleteResourceRequest {
        kind,
        name,
        request_id: request_id(&headers),
        expected_revision: number(&query, "expectedRevision")?,
    };
    let deleted = answer(&caller, request).await?;
    Ok(Json(to_json(&deleted)).into_response())
}

/// Returns the page that `size` and `token` select.
pub(super) fn page(query: &Query) -> Result<PageRequest, HttpError> {
    Ok(PageRequest {
        size: number(query, "size")?,
        token: query.get("token").unwrap_or_default().to_owned(),
    })
}

/// Returns the error for a mistake in the body.
pub(super) fn wrong(pointer: &str, reason: &str) -> HttpError {
    let place = if pointer.is_empty() { "body" } else { pointer };
    Status::from(invalid(place, reason)).into()
}

/// Returns the number in a query parameter, or 0 if it is missing.
fn number<N: FromStr + Default>(query: &Query, name: &str) -> Result<N, HttpError> {
    match query.get(name) {
        None => Ok(N::default()),
        Some(text) => text
            .parse()
            .map_err(|_| HttpError::bad(format!("{name} must be a whole number"))),
    }
}
