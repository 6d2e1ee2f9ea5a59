//! `/v1/{kind}`: resources of all kinds. Bodies are the messages of `ResourceService` in JSON, so the answer of `GET`
//! can be changed and sent back with `PUT`.

use std::str::FromStr;

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::HeaderMap,
    response::{IntoResponse as _, Response},
};
use prost::Name;
use serde_json::{Value, json};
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
use crate::{
    Caller, answer,
    json::{Json, JsonList},
};

/// The query parameters that [`page`] reads.
pub(super) const PAGE_PARAMETERS: [&str; 2] = ["size", "token"];

/// `GET /v1/{kind}`: lists resources by name. `size` and `token` select the page.
pub(super) async fn list(
    caller: Caller,
    Path(kind): Path<String>,
    RawQuery(query): RawQuery,
) -> Answer {
    let query = Query::parse_strictly(query.as_deref(), &PAGE_PARAMETERS)?;
    let page = Some(page(&query)?);
    let found = answer(&caller, ListResourcesRequest { kind, page }).await?;
    Ok(list_body("resources", &found.resources, &found.next_token))
}

/// Returns the same JSON as [`to_json`] for a page with the list `key`. Converts one item at a time, because the values of
/// a whole page need many times its size.
pub(super) fn list_body<M: Name>(key: &str, items: &[M], next_token: &str) -> Response {
    if items.is_empty() {
        let body = match next_token {
            "" => json!({}),
            token => json!({ "nextToken": token }),
        };
        return Json(body).into_response();
    }
    let mut list = JsonList::after(&format!(r#"{{"{key}":"#));
    for item in items {
        list.push(&to_json(item));
    }
    match next_token {
        "" => list.close("}"),
        token => list.close(&format!(r#","nextToken":{}}}"#, Value::from(token))),
    }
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
    reject_empty(&content, is_guard)?;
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
    let query = Query::parse_strictly(query.as_deref(), &["expectedRevision"])?;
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

/// Returns whether a key of a `PUT` protects the stored resource from being replaced.
fn is_guard(key: &str) -> bool {
    matches!(
        key,
        "expectedRevision" | "expected_revision" | "createOnly" | "create_only"
    )
}

/// Rejects a body in which a key that needs a value is `null` or an empty text. The key would count as missing.
pub(super) fn reject_empty(
    content: &Value,
    needs_value: fn(&str) -> bool,
) -> Result<(), HttpError> {
    for (key, value) in content.as_object().into_iter().flatten() {
        if needs_value(key) && (value.is_null() || value == "") {
            let reason = "is empty: give it a value, or leave it out";
            return Err(wrong(&format!("/{key}"), reason));
        }
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{ListResourcesResponse, Resource};

    use super::*;

    #[tokio::test]
    async fn page_has_the_json_of_its_message() {
        for (count, token) in [(0, ""), (0, "ab"), (1, ""), (2, "ab")] {
            let resource = Resource {
                name: "ada".into(),
                ..Resource::default()
            };
            let page = ListResourcesResponse {
                resources: vec![resource; count],
                next_token: token.into(),
            };
            let body = list_body("resources", &page.resources, token).into_body();
            let text = axum::body::to_bytes(body, usize::MAX)
                .await
                .expect("a body");
            assert_eq!(text, to_json(&page).to_string());
        }
    }

    #[test]
    fn guard_of_a_put_needs_a_value() {
        for key in ["expectedRevision", "expected_revision", "createOnly"] {
            let error = reject_empty(&json!({ key: null }), is_guard).expect_err(key);
            assert_eq!(error.status(), 400, "{key}");
        }
        let valid = json!({ "expectedRevision": 1, "requestId": null });
        assert!(reject_empty(&valid, is_guard).is_ok());
    }
}
