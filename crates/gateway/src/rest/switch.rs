//! Starts and stops flows, one or several in a request, in the format of the Open Integration Hub (OIH).

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::{HeaderMap, StatusCode},
    response::IntoResponse as _,
};
use serde_json::{Value, json};
use tidemill_leader::status::is_request_id_reused;
use tidemill_proto::v1::{
    Flow, FlowStatus, GetFlowVersionRequest, PublishFlowRequest, StartFlowRequest, StopFlowRequest,
};
use tidemill_types::limits::REST_FLOWS_SWITCHED_MAX;
use tonic::{Code, Status};

use super::{
    Answer, HttpError, body, check, flows::find_to_switch, part_id, query::Query, request_id, shape,
};
use crate::{Caller, answer, flow::check_start, json::Json};

/// Whether to start or to stop a flow.
#[derive(Clone, Copy, Debug)]
enum Switch {
    On { without_workers: bool },
    Off,
}

impl Switch {
    fn on(query: Option<String>) -> Result<Self, HttpError> {
        let query = Query::parse(&query.unwrap_or_default())?;
        Ok(Self::On {
            without_workers: query.get("requireWorkers") == Some("false"),
        })
    }
}

/// Checks that the caller may start and stop flows.
fn allowed(caller: &Caller) -> Result<(), HttpError> {
    check::<StartFlowRequest>(caller)
}

/// `POST /flows/{id}/start`: publishes the draft, if that is necessary, and starts the flow.
/// If the flow is already active or starting, its version stays.
pub(super) async fn start(
    caller: Caller,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Answer {
    allowed(&caller)?;
    let target = Switch::on(query)?;
    let switched = switch(&caller, &id, target, request_id(&headers)).await?;
    Ok(Json(switched).into_response())
}

/// `POST /flows/{id}/stop`: stops a flow.
pub(super) async fn stop(caller: Caller, Path(id): Path<String>, headers: HeaderMap) -> Answer {
    allowed(&caller)?;
    let switched = switch(&caller, &id, Switch::Off, request_id(&headers)).await?;
    Ok(Json(switched).into_response())
}

/// `POST /flows/multiple/start`: starts the flows in a list of ids. Each id gets its own result.
pub(super) async fn start_multiple(
    caller: Caller,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    allowed(&caller)?;
    let target = Switch::on(query)?;
    multiple(&caller, &headers, content, target).await
}

/// `POST /flows/multiple/stop`: stops the flows in a list of ids. Each id gets its own result.
pub(super) async fn stop_multiple(caller: Caller, headers: HeaderMap, content: Body) -> Answer {
    allowed(&caller)?;
    multiple(&caller, &headers, content, Switch::Off).await
}

async fn multiple(caller: &Caller, headers: &HeaderMap, content: Body, target: Switch) -> Answer {
    // OIH returns 500 if the body is not a list. Here the status is 400.
    let Value::Array(ids) = body(headers, content).await? else {
        return Err(HttpError::bad("a list of ids is expected"));
    };
    if ids.len() > REST_FLOWS_SWITCHED_MAX {
        return Err(HttpError::bad(format!(
            "{} flows; at most {REST_FLOWS_SWITCHED_MAX} are allowed",
            ids.len()
        )));
    }
    let request_id = request_id(headers);
    let mut results = Vec::with_capacity(ids.len());
    for (at, id) in ids.into_iter().enumerate() {
        let text = id.as_str().unwrap_or_default();
        let result = switch(caller, text, target, part_id(&request_id, at)).await;
        results.push(result.unwrap_or_else(|http_error| {
            let mut item = http_error.item();
            if let Some(errors) = item["errors"].as_array_mut() {
                for error in errors {
                    error["flowId"] = id.clone();
                }
            }
            item
        }));
    }
    Ok((StatusCode::OK, Json(Value::Array(results))).into_response())
}

async fn switch(
    caller: &Caller,
    id: &str,
    target: Switch,
    request_id: String,
) -> Result<Value, HttpError> {
    let flow = find_to_switch(caller, id).await?;
    let switched = match target {
        Switch::On { without_workers } => {
            switch_on(caller, &flow, without_workers, request_id).await?
        }
        Switch::Off => {
            let request = StopFlowRequest {
                flow: flow.id,
                request_id,
                cancel_running: false,
                no_wait: true,
            };
            answer(caller, request).await?.flow
        }
    };
    Ok(shown(&switched.unwrap_or_default()))
}

/// Publishes the draft and starts it, unless the flow runs or the request is a repeat.
async fn switch_on(
    caller: &Caller,
    flow: &Flow,
    without_workers: bool,
    request_id: String,
) -> Result<Option<Flow>, Status> {
    // The start checks this too, but then the draft is published already.
    check_start(caller, flow)?;
    let publish_id = part_id(&request_id, "publish");
    let start = |version: u32, request_id: String| StartFlowRequest {
        flow: flow.id.clone(),
        version,
        request_id,
        without_workers,
        no_wait: true,
    };
    if !matches!(flow.status(), FlowStatus::Active | FlowStatus::Starting) {
        let request = match publish(caller, flow, publish_id.clone()).await {
            Ok(0) => match answer(caller, start(0, request_id.clone())).await {
                // The first request may have named the running version. The id is used up, as below.
                Err(error) if is_request_id_reused(&error) => {
                    start(flow.latest_version, request_id)
                }
                started => return Ok(started?.flow),
            },
            Ok(version) => start(version, request_id),
            // The first request may have found the flow running. The id is used up, so the catalog only answers or rejects this.
            Err(error) if is_request_id_reused(&error) => start(flow.latest_version, publish_id),
            Err(error) => return Err(error),
        };
        return Ok(answer(caller, request).await?.flow);
    }
    // A start of the running version keeps that version. But the catalog learns both ids, so a late repeat neither publishes nor starts.
    if !publish_id.is_empty()
        && let Err(error) = answer(caller, start(flow.active_version, publish_id)).await
        && !is_request_id_reused(&error)
    {
        return Err(error);
    }
    match answer(caller, start(flow.active_version, request_id)).await {
        // The first request has named another version.
        Err(error) if is_request_id_reused(&error) => Ok(Some(flow.clone())),
        started => Ok(started?.flow),
    }
}

/// Returns the version that has the content of the draft, which may be an old one. If there is none, the caller needs the
/// permission to publish the draft, and to use its connections. Returns 0 if the caller lacks them, and the newest version
/// equals the draft: the caller has not named that version, so the catalog must check its authors.
async fn publish(caller: &Caller, flow: &Flow, request_id: String) -> Result<u32, Status> {
    let request = PublishFlowRequest {
        flow: flow.id.clone(),
        request_id,
        ..PublishFlowRequest::default()
    };
    match answer(caller, request).await {
        Ok(published) => Ok(published.version.unwrap_or_default().version),
        Err(error) if error.code() == Code::PermissionDenied => {
            let request = GetFlowVersionRequest {
                flow: flow.id.clone(),
                version: 0,
            };
            // If the caller may not read versions either, the first error says more.
            let newest = answer(caller, request).await.unwrap_or_default().version;
            let same = newest.filter(|newest| newest.document == flow.document);
            same.map(|_| 0).ok_or(error)
        }
        Err(error) => Err(error),
    }
}

/// Returns the response for a flow after its start or stop.
fn shown(flow: &Flow) -> Value {
    json!({
        "data": { "id": shape::flow_id(&flow.id), "status": shape::status(flow.status()) },
        "meta": shape::flow_meta(flow),
    })
}
