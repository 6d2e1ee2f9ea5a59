//! `ListExecutions`: lists the executions of one flow or of all flows, newest first.
//!
//! For all flows, each partition's leader lists its own executions. The node that the client has called merges them.
//! Ids of executions begin with the time, so they sort in the same way in all partitions.

use std::sync::Arc;

use tidemill_core::{Partition, Rows};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    route::Origin,
    rows::damaged,
    scoped::{Listed, Part, Scoped, Span, first_of},
};
use tidemill_proto::{
    convert::{self, timestamp, timestamp_from},
    v1::{Execution, ListExecutionsRequest, ListExecutionsResponse, PageRequest},
};
use tidemill_rows::table::{ExecutionRow, ExecutionState};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, Scope, Timestamp,
    error::UNCONFIRMED,
    level::Feature,
    limits::{
        ERROR_CODE_BYTES_MAX, EXECUTION_LABEL_CHARS_MAX, FLOW_NODE_ID_CHARS_MAX,
        REQUEST_ID_CHARS_MAX,
    },
};
use tonic::Status;

use super::read;
use crate::{
    Caller, GatewayState, Handle, Leader,
    data_permission::DATA,
    flow::{check_filter, find_home, resolve},
    gather::{OfPartition, ask_all, ask_leader},
    page::{self, Page},
};

/// If a cluster has many partitions, a page gets only a part of its executions from each of them. Without this limit,
/// the answers for one page could have a million executions together.
const GATHERED_MAX: usize = 16_384;
/// Minimum number of executions that a page asks of each partition.
const OF_PARTITION_MIN: usize = 64;

impl Handle for ListExecutionsRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(mut self, caller: &Caller) -> Result<ListExecutionsResponse, Status> {
        let flow = if self.flow.is_empty() {
            None
        } else {
            // An id is not looked up here, so that the executions of a deleted flow can still be listed by its id.
            Some(find_home(caller, &mut self.flow, false).await?.1)
        };
        check_filter(caller, flow.is_some(), &mut self.environment)?;
        let filter = Filter::check(&self, PartitionId::CATALOG)?;
        if !self.label_contains.is_empty() && !caller.gateway.node.replica.has(Feature::Labels) {
            // No execution has a label yet, and an older leader would ignore the filter.
            return Ok(ListExecutionsResponse::default());
        }
        if let Some(flow) = flow {
            let partition = u32::from(flow.id.partition().0);
            self.partition = Some(partition);
            let answer = ask_leader(caller, partition, &self).await?;
            let is_first = filter.page.after.is_none() && caller.origin == Origin::Client;
            if answer.executions.is_empty() && is_first {
                // The list may be empty because the flow does not exist. Then this lookup returns the error.
                resolve(caller, &flow.given, true).await?;
            }
            return Ok(answer);
        }
        if let Some(partition) = self.partition {
            return ask_leader(caller, partition, &self).await;
        }
        let size = filter.page.size;
        let count = usize::from(caller.gateway.node.partition_count());
        let each = size.min((GATHERED_MAX / count.max(1)).max(OF_PARTITION_MIN));
        self.page = Some(PageRequest {
            size: u32::try_from(each).expect("a page has at most 1,000 executions"),
            token: self.page.unwrap_or_default().token,
        });
        let of = |request: &Self, partition| Self {
            partition: Some(partition),
            ..request.clone()
        };
        let answers = ask_all(caller, of, &self).await;
        let answers: Result<Vec<_>, Status> = answers.into_iter().collect();
        Ok(merge(answers?, size)?)
    }
}

impl OfPartition for ListExecutionsRequest {
    async fn serve(&self, leader: Leader<'_, Partition>) -> CheckResult<ListExecutionsResponse> {
        let filter = Filter::check(self, leader.partition_id())?;
        let rows = leader.read().await?.only_in(&self.environment);
        let mut answer = leader.list(|| list(&rows, &filter)).await?;
        if self.waiting {
            answer.executions.retain(|found| found.steps_waiting > 0);
        }
        Ok(answer)
    }
}

/// Merges the lists of several partitions. Leaves out the executions that are older than the end of a list that has
/// more: that partition may have newer ones.
fn merge(answers: Vec<ListExecutionsResponse>, size: usize) -> CheckResult<ListExecutionsResponse> {
    let mut rest: Option<ExecutionId> = None;
    let mut found: Vec<(ExecutionId, Execution)> = Vec::new();
    for answer in answers {
        if !answer.next_token.is_empty() {
            let page = Page::check(Some(PageRequest {
                size: 0,
                token: answer.next_token,
            }))?;
            rest = rest.max(page.after_key()?.map(ExecutionId));
        }
        for execution in answer.executions {
            let id = execution.id.parse().map_err(damaged)?;
            found.push((id, execution));
        }
    }
    found.retain(|(id, _)| rest.is_none_or(|rest| *id >= rest));
    found.sort_unstable_by_key(|(id, _)| std::cmp::Reverse(*id));
    if found.len() > size {
        found.truncate(size);
        rest = found.last().map(|(id, _)| *id);
    }
    let executions = found.into_iter().map(|(_, execution)| execution).collect();
    Ok(answer(executions, rest))
}

/// Creates the response. `rest` is the end of the examined executions, as in [`Part::rest`].
fn answer(executions: Vec<Execution>, rest: Option<ExecutionId>) -> ListExecutionsResponse {
    let examined_to = rest.map(|rest| {
        let ms = rest.created_ms();
        // Other executions of the same millisecond may follow on the next page.
        let is_whole = rest == first_of(ms);
        timestamp(Timestamp::from_millis(ms + i64::from(!is_whole)))
    });
    ListExecutionsResponse {
        executions,
        next_token: rest.map_or_else(String::new, |rest| page::token(&rest.0)),
        examined_to,
    }
}

/// A valid request.
struct Filter {
    flow: Option<FlowId>,
    states: Vec<ExecutionState>,
    error_code: String,
    /// Whether the request has named [`UNCONFIRMED`], with which no execution fails. `error_code` is then empty.
    is_unconfirmed: bool,
    failed_node: String,
    request_id: String,
    /// A part of the label, in lower case.
    label: String,
    page: Page,
    span: Span,
}

impl Filter {
    fn check(request: &ListExecutionsRequest, partition: PartitionId) -> CheckResult<Self> {
        let page = Page::check(request.page.clone())?;
        Checks::short_list("states", &request.states)?;
        let mut states = Vec::new();
        for number in &request.states {
            let state = convert::execution_state_filter(*number)
                .map_err(|number| invalid("states", format!("{number} is not a state")))?;
            // No state means any state.
            states.extend(state);
        }
        let is_unconfirmed = request.error_code == UNCONFIRMED;
        let wants_running = states.is_empty() || states.contains(&ExecutionState::Running);
        if is_unconfirmed && !(wants_running && request.failed_node.is_empty()) {
            let reason = format!(
                "executions with {UNCONFIRMED} still run, and have no failed node: leave out the state and the node"
            );
            return Err(invalid("error_code", reason));
        }
        if (request.waiting || is_unconfirmed) && states.is_empty() {
            // The index has the states, so the rows of all other executions stay unread.
            states.push(ExecutionState::Running);
        }
        for (field, text, chars_max) in [
            ("error_code", &request.error_code, ERROR_CODE_BYTES_MAX),
            ("failed_node", &request.failed_node, FLOW_NODE_ID_CHARS_MAX),
            ("request_id", &request.request_id, REQUEST_ID_CHARS_MAX),
            (
                "label_contains",
                &request.label_contains,
                EXECUTION_LABEL_CHARS_MAX,
            ),
        ] {
            Checks::text(field, text, chars_max)?;
        }
        let flow = Checks::optional_id("flow", &request.flow)?;
        let first = |at: &_| first_of(timestamp_from(at).as_millis());
        let end = request.to.as_ref().map(first);
        let after = page.after_key()?.map(ExecutionId);
        let ends = end.into_iter().chain(after);
        let span = Span {
            partition,
            from: request.from.as_ref().map_or(first_of(0), first),
            before: ends.min().unwrap_or(ExecutionId([u8::MAX; 16])),
        };
        Ok(Self {
            flow,
            states,
            error_code: match is_unconfirmed {
                true => String::new(),
                false => request.error_code.clone(),
            },
            is_unconfirmed,
            failed_node: request.failed_node.clone(),
            request_id: request.request_id.clone(),
            label: request.label_contains.to_lowercase(),
            page,
            span,
        })
    }

    fn has_flow(&self, flow: FlowId) -> bool {
        self.flow.is_none_or(|wanted| wanted == flow)
    }

    fn has_state(&self, state: ExecutionState) -> bool {
        self.states.is_empty() || self.states.contains(&state)
    }

    fn has_cause(&self, failed_node: &str, error_code: &str) -> bool {
        let is_same = |wanted: &str, found| wanted.is_empty() || wanted == found;
        is_same(&self.failed_node, failed_node) && is_same(&self.error_code, error_code)
    }

    /// Labels are data. Callers who may not see them must not learn them by searching either.
    fn has_label(&self, scope: &Scope, row: &ExecutionRow) -> bool {
        self.label.is_empty()
            || (row.label.to_lowercase().contains(&self.label)
                && scope.has_in(DATA, &row.environment))
    }

    /// Returns whether only executions match that did not succeed. A small table has these.
    fn is_unsuccessful(&self) -> bool {
        let has_cause = !(self.failed_node.is_empty() && self.error_code.is_empty());
        let states = &self.states;
        let are_all = !states.is_empty() && states.iter().all(|state| state.is_unsuccessful());
        (has_cause || are_all) && !self.is_unconfirmed
    }
}

fn list(rows: &Scoped<impl Rows + Sync>, filter: &Filter) -> CheckResult<ListExecutionsResponse> {
    let limit = filter.page.size;
    let execution = |listed| execution(rows.scope(), listed);
    let is_wanted = |row: &ExecutionRow| {
        filter.has_cause(&row.failed_node, &row.error_code)
            && filter.has_label(rows.scope(), row)
            && (!filter.is_unconfirmed || row.unconfirmed.min(row.awaiting_answer) > 0)
    };
    if !filter.request_id.is_empty() {
        let found = rows.started_by(filter.span.partition, &filter.request_id)?;
        let found = found.into_iter().filter(|Listed { id, row, .. }| {
            (filter.span.from..filter.span.before).contains(id)
                && filter.has_flow(row.flow)
                && filter.has_state(row.state)
                && is_wanted(row)
        });
        return Ok(answer(found.take(limit).map(execution).collect(), None));
    }
    // The table of unsuccessful executions has no labels.
    if !filter.is_unsuccessful() || !filter.label.is_empty() {
        let part = rows.newest(filter.span, filter.flow, &filter.states, limit, &is_wanted)?;
        let found = part.found.into_iter().map(execution).collect();
        return Ok(answer(found, part.rest));
    }
    let Part { found, rest } = rows.unsuccessful(filter.span, limit, |row| {
        filter.has_flow(row.flow)
            && filter.has_state(row.state)
            && filter.has_cause(&row.failed_node, &row.error_code)
    })?;
    let mut executions = Vec::with_capacity(found.len());
    for listed in found {
        executions.push(execution(rows.whole(listed)?));
    }
    Ok(answer(executions, rest))
}

/// Converts an execution to the API.
fn execution(scope: &Scope, listed: Listed<ExecutionRow>) -> Execution {
    let Listed { id, row, flow_name } = listed;
    Execution {
        flow_name: flow_name.to_string(),
        ..read::execution(scope, id, row)
    }
}

#[cfg(test)]
pub(super) mod tests;
