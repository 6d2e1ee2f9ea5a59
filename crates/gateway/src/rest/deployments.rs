//! `/v1/deployments`: what runs in which environment. Bodies are the messages of `FlowService` in JSON.

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::HeaderMap,
    response::IntoResponse as _,
};
use tidemill_proto::{
    json::{from_json, to_json},
    v1::{DeployFlowRequest, ListFlowsRequest},
};

use super::{
    Answer, body, check,
    query::Query,
    request_id,
    resources::{PAGE_PARAMETERS, list_body, page, reject_empty, wrong},
};
use crate::{Caller, answer, json::Json};

/// `GET /v1/deployments`: lists the flows by name, each with all its deployments. `size` and `token` select the page.
pub(super) async fn list(caller: Caller, RawQuery(query): RawQuery) -> Answer {
    let query = Query::parse_strictly(query.as_deref(), &PAGE_PARAMETERS)?;
    let request = ListFlowsRequest {
        page: Some(page(&query)?),
        ..ListFlowsRequest::default()
    };
    let found = answer(&caller, request).await?;
    Ok(list_body("flows", &found.flows, &found.next_token))
}

/// `POST /v1/deployments/{flow}`: starts, promotes or takes back a version.
pub(super) async fn deploy(
    caller: Caller,
    Path(flow): Path<String>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    check::<DeployFlowRequest>(&caller)?;
    Query::reject(query.as_deref())?;
    let content = body(&headers, content).await?;
    // Otherwise, the newest version would start.
    reject_empty(&content, |key| key != "reason")?;
    let request: Result<DeployFlowRequest, _> = from_json(&content);
    let mut request = request.map_err(|error| wrong(&error.pointer, &error.reason))?;
    if !request.flow.is_empty() && request.flow != flow {
        return Err(wrong("/flow", "must be the flow in the path"));
    }
    request.flow = flow;
    if request.request_id.is_empty() {
        request.request_id = request_id(&headers);
    }
    Ok(Json(to_json(&answer(&caller, request).await?)).into_response())
}
