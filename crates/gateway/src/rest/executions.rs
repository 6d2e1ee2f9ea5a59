//! `/executions`: lists executions and returns single ones, in the format of the Open Integration Hub (OIH).

use std::collections::BTreeMap;

use axum::{
    extract::{Path, RawQuery},
    response::IntoResponse as _,
};
use prost::Message as _;
use serde_json::{Value, json};
use tidemill_proto::v1::{
    Execution, ExecutionState, GetExecutionRequest, ListExecutionsRequest, ListStepsRequest,
    PageRequest, StepState,
};
use tidemill_types::{ExecutionId, limits::PAGE_SIZE_MAX, limits::REST_EXECUTIONS_LISTED_MAX};

use super::{
    Answer, HttpError, check, ids, keep,
    query::Query,
    shape::{self, StepCounter},
};
use crate::{Caller, answer, json::Json};

/// `GET /executions`: lists the executions of all flows, or of one with `filter[flowId]`, newest first.
pub(super) async fn list(caller: Caller, RawQuery(query): RawQuery) -> Answer {
    check::<ListExecutionsRequest>(&caller)?;
    let query = Query::parse(&query.unwrap_or_default())?;
    let page = query.page()?;
    let flow = match query.get("filter[flowId]") {
        None => String::new(),
        Some(flow) => match ids::in_path(flow, tidemill_types::FlowId)? {
            Some(flow) => flow,
            None => return Ok(empty(page)),
        },
    };
    let state = query.get("filter[status]").map(state_of).transpose()?;
    let end = page.offset().saturating_add(page.size);
    if end > REST_EXECUTIONS_LISTED_MAX {
        return Err(HttpError::bad(format!(
            "page[number]: only the newest {REST_EXECUTIONS_LISTED_MAX} executions are listed here; list them by gRPC"
        )));
    }
    let (shown, total, has_more) = match part(&caller, &flow, state, page.offset(), page.size).await
    {
        Ok(part) => part,
        // Like OIH, return an empty list if the flow does not exist.
        Err(http_error) if http_error.status() == 404 => return Ok(empty(page)),
        Err(http_error) => return Err(http_error),
    };
    let data: Vec<Value> = shown
        .iter()
        .map(|execution| shape::execution(execution, None))
        .collect();
    let mut meta = page.meta(total);
    if has_more {
        // `total` then counts only the newest executions, up to the limit.
        meta["hasMore"] = true.into();
    }
    Ok(Json(json!({ "data": data, "meta": meta })).into_response())
}

fn empty(page: super::query::Page) -> axum::response::Response {
    Json(json!({ "data": [], "meta": page.meta(0) })).into_response()
}

fn state_of(name: &str) -> Result<ExecutionState, HttpError> {
    Ok(match name {
        "running" => ExecutionState::Running,
        "succeeded" => ExecutionState::Succeeded,
        "failed" => ExecutionState::Failed,
        "cancelled" => ExecutionState::Cancelled,
        "timed_out" => ExecutionState::TimedOut,
        _ => {
            return Err(HttpError::bad(
                "Invalid filter[status] parameter: running, succeeded, failed, cancelled and timed_out are allowed",
            ));
        }
    })
}

/// Maximum number of pages that one request reads. With a filter, most of them may be empty.
const PAGES_READ_MAX: usize = 100;

/// Returns `size` executions from `offset` on, the number of listed executions, and whether there are more.
async fn part(
    caller: &Caller,
    flow: &str,
    state: Option<ExecutionState>,
    offset: usize,
    size: usize,
) -> Result<(Vec<Execution>, usize, bool), HttpError> {
    let (mut shown, mut total, mut token) = (Vec::new(), 0, String::new());
    for pages in 1.. {
        let request = ListExecutionsRequest {
            flow: flow.to_owned(),
            states: state.map(i32::from).into_iter().collect(),
            page: Some(PageRequest {
                size: PAGE_SIZE_MAX,
                token,
            }),
            ..ListExecutionsRequest::default()
        };
        let answer = answer(caller, request).await?;
        for execution in answer.executions {
            if total >= offset && shown.len() < size {
                keep(size_of::<Execution>() + execution.encoded_len())?;
                shown.push(execution);
            }
            total += 1;
        }
        token = answer.next_token;
        let is_enough = total >= REST_EXECUTIONS_LISTED_MAX || pages >= PAGES_READ_MAX;
        if token.is_empty() || is_enough {
            return Ok((shown, total, !token.is_empty()));
        }
    }
    unreachable!("the number of pages is limited")
}

/// `GET /executions/{id}`: returns an execution with counts for each flow node.
pub(super) async fn get(caller: Caller, Path(id): Path<String>) -> Answer {
    check::<GetExecutionRequest>(&caller)?;
    let not_found = || HttpError::not_found("No execution found");
    let execution_id = ids::in_path(&id, ExecutionId)?.ok_or_else(not_found)?;
    let request = GetExecutionRequest {
        execution_id,
        ..GetExecutionRequest::default()
    };
    let answer = answer(&caller, request)
        .await
        .map_err(|error| match error.code() {
            tonic::Code::NotFound => not_found(),
            _ => error.into(),
        })?;
    let execution = answer.execution.unwrap_or_default();
    let counters = counters(&caller, &execution.id).await?;
    let data = shape::execution(&execution, Some(&counters));
    Ok(Json(json!({ "data": data, "meta": {} })).into_response())
}

/// Counts the steps of each flow node. Of a very large execution, counts only the first steps.
async fn counters(
    caller: &Caller,
    execution_id: &str,
) -> Result<BTreeMap<String, StepCounter>, HttpError> {
    let mut counters: BTreeMap<String, StepCounter> = BTreeMap::new();
    let (mut seen, mut token) = (0, String::new());
    loop {
        let request = ListStepsRequest {
            execution_id: execution_id.to_owned(),
            page: Some(PageRequest {
                size: PAGE_SIZE_MAX,
                token,
            }),
            ..ListStepsRequest::default()
        };
        let answer = answer(caller, request).await?;
        for step in answer.steps {
            let is_error = matches!(step.state(), StepState::Failed | StepState::Dead);
            let counter = counters.entry(step.node).or_default();
            counter.steps += 1;
            counter.messages += step.outputs;
            counter.errors += u32::from(is_error);
            seen += 1;
        }
        token = answer.next_token;
        if token.is_empty() || seen >= REST_EXECUTIONS_LISTED_MAX {
            return Ok(counters);
        }
    }
}
