//! `/flows`: lists, creates, reads, changes and deletes flows, in the format of the Open Integration Hub (OIH).
//! `switch.rs` starts and stops them.

use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::{HeaderMap, StatusCode},
    response::IntoResponse as _,
};
use futures::{StreamExt as _, stream};
use serde_json::{Map, Value, json};
use tidemill_flow::SERVER_KEYS;
use tidemill_leader::status::code_of;
use tidemill_proto::v1::{
    ApplyFlowRequest, DeleteFlowRequest, Flow, FlowStatus, GetFlowRequest, PatchFlowRequest,
};
use tidemill_types::{FlowId, level::Feature, limits::PAGE_BYTES_MAX};
use tonic::{Code, Status};

use super::{
    Answer, HttpError, body, bulk, check, ids, keep,
    listed::FlowQuery,
    owners, part_id,
    query::Query,
    request_id,
    shape::{self, TEMPLATE},
};
use crate::{
    Caller, answer,
    json::{Json, JsonList},
    parts,
};

/// Number of flows that one list reads at the same time.
const READ_AT_ONCE: usize = 16;

const NOT_FOUND: &str = "Flow not found";
/// OIH uses this text when it reads flows, and the one above when it changes them.
const NONE_FOUND: &str = "No flow found";
/// Error code of `Rejection::WrongStatus`.
const WRONG_STATUS: &str = "TM0115";

/// `GET /flows`: lists flows with their documents.
pub(super) async fn list(caller: Caller, RawQuery(query): RawQuery) -> Answer {
    check::<GetFlowRequest>(&caller)?;
    let caller = &caller;
    let query = Query::parse(&query.unwrap_or_default())?;
    let page = query.page()?;
    let found = FlowQuery::read(&query)?.find(caller).await?;
    let shown: Vec<String> = found
        .iter()
        .skip(page.offset())
        .take(page.size)
        .map(|flow| flow.id.clone())
        .collect();
    let reads = shown.into_iter().map(|id| async move {
        let flow = get_flow(caller, &id, NONE_FOUND).await?;
        keep(flow.document.len() + flow.source.len())?;
        Ok::<_, HttpError>(flow)
    });
    let mut documents = stream::iter(reads).buffered(READ_AT_ONCE);
    let tenant = owners::tenant(caller);
    let (mut data, mut bytes) = (JsonList::new(), 0);
    while let Some(flow) = documents.next().await {
        match flow {
            Ok(flow) => {
                bytes += flow.document.len();
                data.push(&shape::flow(&flow, &tenant));
            }
            // The flow was deleted after the list was read.
            Err(http_error) if http_error.status() == StatusCode::NOT_FOUND => {}
            Err(http_error) => return Err(http_error),
        }
        if bytes > PAGE_BYTES_MAX {
            return Err(HttpError::bad(format!(
                "these flows have more than {PAGE_BYTES_MAX} bytes: use a smaller page[size]"
            )));
        }
    }
    Ok(data.finish(&page.meta(found.len())))
}

/// `POST /flows`: creates one flow or a list of flows.
pub(super) async fn create(caller: Caller, headers: HeaderMap, content: Body) -> Answer {
    check::<ApplyFlowRequest>(&caller)?;
    let request_id = request_id(&headers);
    match body(&headers, content).await? {
        Value::Array(items) => bulk::create(&caller, items, &request_id).await,
        item => {
            let created = create_one(&caller, item, request_id).await?;
            let created = with_meta(&created, &owners::tenant(&caller));
            Ok((StatusCode::CREATED, Json(created)).into_response())
        }
    }
}

pub(super) async fn create_one(
    caller: &Caller,
    item: Value,
    request_id: String,
) -> Result<Flow, HttpError> {
    let Value::Object(mut document) = item else {
        return Err(HttpError::bad("a flow must be a JSON object"));
    };
    // A flow with an id is an export. It names the tenant that it comes from, and must be accepted unmodified.
    let has = |key: &str| document.get(key).is_some_and(Value::is_string);
    if !has("id") && !has("_id") {
        owners::require_own("tenant", document.get("tenant"), &owners::tenant(caller))?;
    }
    let has_name = document
        .get("name")
        .is_some_and(|name| !matches!(name, Value::Null) && name != "");
    if !has_name {
        // OIH allows flows without a name, but Tidemill needs a unique one. A repeated request gets the same name.
        let unique = if request_id.is_empty() {
            format!("{:024x}", rand::random::<u128>() >> 32)
        } else {
            request_id.clone()
        };
        document.insert("name".into(), format!("flow-{unique}").into());
    }
    keep_template(&mut document);
    let owners = owners::of_new_flow(caller, document.get("owners"));
    let request = ApplyFlowRequest {
        document: Value::Object(document).to_string(),
        request_id,
        create_only: true,
        owners,
        ..ApplyFlowRequest::default()
    };
    let applied = answer(caller, request).await?;
    Ok(applied.flow.unwrap_or_default())
}

/// Moves the template of a flow to its labels, because Tidemill's documents have no key for it.
fn keep_template(document: &mut Map<String, Value>) {
    let Some(Value::String(template)) = document.remove(TEMPLATE) else {
        return;
    };
    let labels = document.entry("labels").or_insert_with(|| json!({}));
    if let (Value::Object(labels), false) = (labels, template.is_empty()) {
        labels.entry(TEMPLATE).or_insert(template.into());
    }
}

/// `GET /flows/{id}`: returns a flow.
pub(super) async fn get(caller: Caller, Path(id): Path<String>) -> Answer {
    check::<GetFlowRequest>(&caller)?;
    let flow = find(&caller, &id, NONE_FOUND).await?;
    Ok(Json(with_meta(&flow, &owners::tenant(&caller))).into_response())
}

/// `PATCH /flows/{id}`: replaces the top-level keys that the body contains.
pub(super) async fn change(
    caller: Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    check::<PatchFlowRequest>(&caller)?;
    let Value::Object(changes) = body(&headers, content).await? else {
        return Err(HttpError::bad("a change must be a JSON object"));
    };
    let changed = change_one(&caller, &id, changes, request_id(&headers)).await?;
    Ok(Json(with_meta(&changed, &owners::tenant(&caller))).into_response())
}

/// Replaces top-level keys of a flow, and its owners if `changes` contains them.
pub(super) async fn change_one(
    caller: &Caller,
    id: &str,
    mut changes: Map<String, Value>,
    request_id: String,
) -> Result<Flow, HttpError> {
    owners::require_own("tenant", changes.get("tenant"), &owners::tenant(caller))?;
    let new_owners = match changes.get("owners") {
        None | Some(Value::Null) => None,
        Some(Value::Array(new)) => Some(owners::of_change(caller, new)?),
        Some(_) => return Err(HttpError::bad("owners must be a list")),
    };
    remove_server_keys(&mut changes)?;
    let flow = in_path(id)?;
    // An older release changes owners only with a request of their own.
    let are_known = caller.gateway.node.replica.has(Feature::RequestsOfAccounts);
    let (together, alone) = if are_known {
        (new_owners.unwrap_or_default(), None)
    } else {
        (Vec::new(), new_owners)
    };
    let request = PatchFlowRequest {
        flow: flow.clone(),
        changes: Value::Object(changes).to_string(),
        request_id: request_id.clone(),
        owners: together,
    };
    // Do not read the flow before the change: a repeated request would find the result of its first attempt.
    let patched = match answer(caller, request).await {
        Ok(patched) => patched.flow.unwrap_or_default(),
        Err(error) => return Err(write_error(caller, &flow, error).await),
    };
    match alone {
        Some(new) => owners::change(caller, patched, new, part_id(&request_id, "owners")).await,
        None => Ok(patched),
    }
}

fn remove_server_keys(changes: &mut Map<String, Value>) -> Result<(), HttpError> {
    if changes.get("status").is_some_and(|it| it != "inactive") {
        return Err(HttpError::bad(
            "Flow status cannot be set manually. Use the flow start/stop end points instead.",
        ));
    }
    changes.retain(|key, _| !SERVER_KEYS.contains(&key.as_str()));
    Ok(())
}

/// `DELETE /flows/{id}`: deletes an inactive flow.
pub(super) async fn delete(caller: Caller, Path(id): Path<String>, headers: HeaderMap) -> Answer {
    check::<DeleteFlowRequest>(&caller)?;
    let flow = in_path(&id)?;
    let request = DeleteFlowRequest {
        flow: flow.clone(),
        request_id: request_id(&headers),
    };
    if let Err(error) = answer(&caller, request).await {
        return Err(write_error(&caller, &flow, error).await);
    }
    let answer = json!({ "msg": "Flow was successfully deleted" });
    Ok(Json(answer).into_response())
}

/// Returns the flow id from a path. Does not check whether the flow exists.
fn in_path(id: &str) -> Result<String, HttpError> {
    ids::in_path(id, FlowId)?.ok_or_else(|| HttpError::not_found(NOT_FOUND))
}

/// Converts the error of a write to a response, with the text of the Open Integration Hub if it has one.
async fn write_error(caller: &Caller, flow: &str, error: Status) -> HttpError {
    if error.code() == Code::NotFound {
        return HttpError::not_found(NOT_FOUND);
    }
    if code_of(&error).as_deref() == Some(WRONG_STATUS)
        && let Ok(flow) = get_flow(caller, flow, NOT_FOUND).await
        && flow.status() != FlowStatus::Inactive
    {
        let status = shape::status(flow.status());
        return HttpError::conflict(format!("Flow is not inactive. Current status: {status}"));
    }
    error.into()
}

fn with_meta(flow: &Flow, tenant: &str) -> Value {
    json!({ "data": shape::flow(flow, tenant), "meta": shape::flow_meta(flow) })
}

/// Finds the flow with the id from a path, which the caller starts or stops.
pub(super) async fn find_to_switch(caller: &Caller, id: &str) -> Result<Flow, HttpError> {
    let not_found = "No flow with this ID found";
    let id = ids::in_path(id, FlowId)?.ok_or_else(|| HttpError::not_found(not_found))?;
    let found = parts::flow(caller, id).await;
    found.map_err(|error| read_error(error, not_found))
}

/// Reads the flow with the id from a path.
pub(super) async fn find(
    caller: &Caller,
    id: &str,
    not_found: &'static str,
) -> Result<Flow, HttpError> {
    match ids::in_path(id, FlowId)? {
        None => Err(HttpError::not_found(not_found)),
        Some(id) => get_flow(caller, &id, not_found).await,
    }
}

async fn get_flow(caller: &Caller, id: &str, not_found: &'static str) -> Result<Flow, HttpError> {
    let request = GetFlowRequest { flow: id.into() };
    let found = answer(caller, request).await;
    let found = found.map_err(|error| read_error(error, not_found))?;
    Ok(found.flow.unwrap_or_default())
}

/// Converts the error of a read to a response. `not_found` is the text for a flow that does not exist.
fn read_error(error: Status, not_found: &str) -> HttpError {
    match error.code() {
        Code::NotFound => HttpError::not_found(not_found),
        _ => error.into(),
    }
}
