//! `/v1/signals`: signals for the steps of a flow.

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::HeaderMap,
    response::IntoResponse as _,
};
use serde_json::json;
use tidemill_proto::v1::SendSignalRequest;
use tidemill_types::limits::STEP_ANSWER_BYTES_MAX;

use super::{Answer, BODY_TIMEOUT, check, json_bytes, query::Query, request_id};
use crate::{Caller, answer, json::Json};

/// `POST /v1/signals/{flow}/{name}`: the body is the data of the signal. The query may have `key` and `keep`.
pub(super) async fn send(
    caller: Caller,
    Path((flow, name)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    check::<SendSignalRequest>(&caller)?;
    let query = Query::parse_strictly(query.as_deref(), &["key", "keep"])?;
    let request = SendSignalRequest {
        flow,
        name,
        key: query.get("key").unwrap_or_default().to_owned(),
        keep: query.get("keep").unwrap_or_default().to_owned(),
        // As it is, because parsing would round long numbers.
        data: json_bytes(&headers, content, STEP_ANSWER_BYTES_MAX, BODY_TIMEOUT).await?,
        request_id: request_id(&headers),
    };
    let sent = answer(&caller, request).await?;
    Ok(Json(json!({ "delivered": sent.delivered, "changed": sent.changed })).into_response())
}
