//! I10: counters and indexes are correct. A scan of the rows gives the same numbers.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    Key, Stored,
    key::{PREFIX_LEN, Table},
    table::{
        ActivityRow, ArmedFlowRow, CallsRow, CatalogRequestRow, DeploymentRow, DiskUseRow,
        EXECUTION_BYTES, ExecutionRow, FlowRow, FlowStatus, FlowTransitionRow, FlowVersionRow,
        KEPT_REQUEST_BYTES, RequestRow, STEP_BYTES, StepRow, StepState, Timer, TimerKind,
        UnsuccessfulRow, activity_key, catalog_request_expiry_key, catalog_request_expiry_of_key,
        catalog_request_key, deployment_key, disk_use_key, execution_by_flow_key, execution_key,
        execution_of_by_flow_key, execution_of_key, executions_of_flow_prefix, flow_by_name_key,
        flow_draft_key, flow_key, flow_of_key, flow_transition_key, flow_version_by_hash_key,
        messages_prefix, minute_of, owner_of_timer_value, plan_version_key, start_request_key,
        start_request_of_flow_key, step_of_key, steps_prefix, timer_key, timer_of_key,
        unsuccessful_key, version_of_key,
    },
};
use tidemill_types::{ExecutionId, FlowId, PartitionId};

use super::{
    Checked, Violation,
    children::{Children, is_timer_of_replaced},
    view,
};

const NAME: &str = "I10 counters and indexes";

fn violation(what: String) -> Checked {
    Err(Violation::new(NAME, what))
}

/// Checks the counters, the index entry and the timers of one execution.
///
/// # Errors
/// If a counter, an index entry or a timer contradicts the rows.
pub fn of_execution(id: ExecutionId, rows: &MemoryRows) -> Checked {
    let row: Option<ExecutionRow> = view::row(rows, &execution_key(id))?;
    let Some(row) = row else {
        return Ok(());
    };
    let mut counted = (0_u32, 0_u32, 0_u32);
    let mut bytes = EXECUTION_BYTES;
    let mut lists = Vec::new();
    for (key, value) in view::with_prefix(rows, &steps_prefix(id)) {
        let step: StepRow = view::decode(&key, value)?;
        if step_of_key(&key).map(|id| id.step) != Some(counted.0) {
            return violation(format!("{id} has no step {}", counted.0));
        }
        counted.0 += 1;
        counted.1 += u32::from(step.state.is_live());
        counted.2 += u32::from(step.state == StepState::Dead);
        bytes += step.place.len() as u64;
        bytes += STEP_BYTES + step.error.map_or(0, |error| error.details.len() as u64);
        lists.extend(step.calls.filter(|calls| !calls.piece_starts.is_empty()));
    }
    if counted != (row.steps, row.live, row.dead) {
        return violation(format!(
            "{id}: (steps, live, dead) are {counted:?}, but its row says {:?}",
            (row.steps, row.live, row.dead)
        ));
    }
    let messages = view::with_prefix(rows, &messages_prefix(id));
    let mut unused = 0;
    for list in lists {
        unused += unused_numbers(id, &list, &messages)?;
    }
    if messages.len() + unused != row.messages as usize {
        return violation(format!(
            "{id} has {} messages and {unused} unused numbers, but its row says {}",
            messages.len(),
            row.messages
        ));
    }
    bytes += messages
        .iter()
        .map(|(_, value)| value.len() as u64)
        .sum::<u64>();
    // It may be less: a leader does not count before it knows that the cluster has the level for it.
    if row.bytes > bytes {
        return violation(format!(
            "{id} stores {bytes} bytes, but its row says {}",
            row.bytes
        ));
    }
    let by_flow = execution_by_flow_key(row.flow, id);
    let indexed = tidemill_core::Rows::get(rows, &by_flow).expect("rows in memory can be read");
    if indexed.as_deref() != Some(&[row.state as u32 as u8]) {
        return violation(format!(
            "{id} is {}, but the index of its flow says {indexed:?}",
            row.state
        ));
    }
    let timer = |due, kind| view::has(rows, &timer_key(&Timer::of_execution(kind, id, due)));
    let timed = match (row.state.is_ended(), row.retire_at, row.deadline) {
        (true, Some(due), _) => timer(due, TimerKind::Retire),
        (true, None, _) => false,
        (false, Some(_), _) => false,
        (false, None, Some(due)) => timer(due, TimerKind::ExecutionTimeout),
        (false, None, None) => true,
    };
    let ends = row.ending.as_ref().map(|ending| ending.next_at);
    if ends.is_some_and(|due| row.state.is_ended() || !timer(due, TimerKind::Ending)) {
        return violation(format!(
            "{id} is {} and being ended, but has no timer to continue at {ends:?}",
            row.state
        ));
    }
    if !timed {
        return violation(format!(
            "{id} is {}, retires at {:?}, times out at {:?}: a timer is missing",
            row.state, row.retire_at, row.deadline
        ));
    }
    Ok(())
}

/// Checks the results and failures of a list. Each item reserves a message number for both. Returns how many of these
/// numbers have no message.
fn unused_numbers(id: ExecutionId, list: &CallsRow, messages: &Found) -> Result<usize, Violation> {
    let stored_from = |first: u32| {
        let numbers = messages.iter().filter_map(|(key, _)| step_of_key(key));
        let items = numbers.filter_map(|number| number.step.checked_sub(first));
        BTreeSet::from_iter(items.filter(|item| *item < list.total))
    };
    let results = stored_from(list.first_result);
    let failures = stored_from(list.first_result + list.total);
    // Results are stored only if the step needs them.
    let expected = if list.result_bytes > 0 {
        list.succeeded
    } else {
        0
    };
    let counted = (results.len() as u32, failures.len() as u32);
    if counted != (expected, list.failed + list.to_retry) || !results.is_disjoint(&failures) {
        violation(format!(
            "{id} has results for {results:?} and failures for {failures:?}, but its step says {list:?}"
        ))?;
    }
    Ok(2 * list.total as usize - results.len() - failures.len())
}

/// Checks the indexes of a partition.
///
/// # Errors
/// If an index has a wrong entry, or lacks one.
pub fn partition(partition: PartitionId, rows: &MemoryRows, children: &Children) -> Checked {
    let mut executions = BTreeSet::new();
    let mut activity: BTreeMap<Key, ActivityRow> = BTreeMap::new();
    let mut unsuccessful = BTreeMap::new();
    let mut sizes: BTreeMap<Key, DiskUseRow> = BTreeMap::new();
    for (key, value) in view::table(rows, partition, Table::Execution) {
        let Some(id) = execution_of_key(&key) else {
            return violation(format!("key {key:?} names no execution"));
        };
        executions.insert(id);
        let row: ExecutionRow = view::decode(&key, value)?;
        let key = start_request_key(partition, row.tenant, &row.request_id);
        let first: Option<RequestRow> = view::row(rows, &key)?;
        let mut is_kept = first.is_some_and(|request| request.execution == id);
        // The keys for further accounts begin with the one of the flow.
        let key = start_request_of_flow_key(row.flow, row.tenant, &row.request_id);
        for (key, value) in view::with_prefix(rows, &key) {
            let request: RequestRow = view::decode(&key, value)?;
            is_kept |= request.execution == id;
        }
        if is_kept == children.is_replaced(id) {
            return violation(format!("{id}: its request id is kept: {is_kept}"));
        }
        let count = activity_key(row.tenant, minute_of(id), row.flow);
        let count = activity.entry(count).or_default();
        if row.is_trial() {
            count.trials += 1;
        } else {
            *count.number_mut(row.state) += 1;
        }
        if row.bytes > 0 {
            let size = sizes.entry(disk_use_key(row.tenant, row.flow)).or_default();
            size.bytes += row.bytes;
        }
        if row.state.is_unsuccessful() {
            let key = unsuccessful_key(row.tenant, id);
            unsuccessful.insert(key, UnsuccessfulRow::from(&row));
        }
    }
    let mut kept = 0_isize;
    for (key, value) in view::table(rows, partition, Table::Request) {
        let request: RequestRow = view::decode(&key, value)?;
        let (id, is_kept) = (request.execution, request.flow.is_some());
        if executions.contains(&id) == is_kept {
            return violation(format!(
                "the row of a request contradicts whether its execution {id} exists"
            ));
        }
        kept += isize::from(is_kept);
    }
    for (key, value) in view::table(rows, partition, Table::Timer) {
        let timer = timer_of_key(&key).filter(|timer| timer.kind == TimerKind::ForgetRequest);
        if let Some(timer) = timer {
            let (tenant, flow) = owner_of_timer_value(&value).unwrap_or_default();
            let size = sizes.entry(disk_use_key(tenant, flow)).or_default();
            size.bytes += KEPT_REQUEST_BYTES;
            kept -= isize::from(!is_timer_of_replaced(timer.step.execution, &value, rows)?);
        }
    }
    if kept != 0 {
        return violation(format!(
            "{kept} request ids have no timer that removes them"
        ));
    }
    is_equal(partition, rows, Table::Activity, &activity)?;
    is_equal(partition, rows, Table::Unsuccessful, &unsuccessful)?;
    is_equal(partition, rows, Table::DiskUse, &sizes)?;
    let indexed: BTreeSet<ExecutionId> = view::table(rows, partition, Table::ExecutionByFlow)
        .iter()
        .filter_map(|(key, _)| execution_of_by_flow_key(key))
        .collect();
    if indexed != executions {
        return violation(format!(
            "partition {partition} has {} executions, but the index by flow has {}",
            executions.len(),
            indexed.len()
        ));
    }
    for table in [Table::Step, Table::Message] {
        for (key, _) in view::table(rows, partition, table) {
            let id = step_of_key(&key).map(|id| id.execution);
            if id.is_none_or(|id| !executions.contains(&id)) {
                return violation(format!("{table:?} row of {id:?}, which does not exist"));
            }
        }
    }
    flows(partition, &executions, rows)
}

/// Checks that a table has exactly these rows.
fn is_equal<T: Stored + PartialEq + std::fmt::Debug>(
    partition: PartitionId,
    rows: &MemoryRows,
    table: Table,
    expected: &BTreeMap<Key, T>,
) -> Checked {
    let mut found = BTreeMap::new();
    for (key, value) in view::table(rows, partition, table) {
        let row: T = view::decode(&key, value)?;
        found.insert(key, row);
    }
    if found != *expected {
        return violation(format!(
            "{table:?} of partition {partition} has {found:?}, but the executions give {expected:?}"
        ));
    }
    Ok(())
}

/// Checks that plans and node states belong to known flows, and that a deleted flow has a timer to remove its rows once
/// it has no executions.
fn flows(partition: PartitionId, executions: &BTreeSet<ExecutionId>, rows: &MemoryRows) -> Checked {
    let mut known = BTreeSet::new();
    for (key, value) in view::table(rows, partition, Table::ArmedFlow) {
        let Some(id) = flow_of_key(&key) else {
            return violation(format!("key {key:?} names no flow"));
        };
        known.insert(id);
        let row: ArmedFlowRow = view::decode(&key, value)?;
        let is_used = view::with_prefix(rows, &executions_of_flow_prefix(id));
        if row.deleted_at.is_some() && is_used.is_empty() {
            let timer = |due| Timer::of_flow(TimerKind::Forget, id, due);
            let goes = |due| view::has(rows, &timer_key(&timer(due)));
            if !row.forget_at.is_some_and(goes) {
                return violation(format!("{id} is deleted, but no timer removes its rows"));
            }
        }
    }
    for table in [Table::PlanVersion, Table::NodeState] {
        for (key, _) in view::table(rows, partition, table) {
            let id = flow_of_key(&key);
            if id.is_none_or(|id| !known.contains(&id)) {
                return violation(format!(
                    "{table:?} row of flow {id:?}, which does not exist"
                ));
            }
        }
    }
    for id in executions {
        let row: Option<ExecutionRow> = view::row(rows, &execution_key(*id))?;
        let version = row.map(|row| plan_version_key(row.flow, row.version));
        if !version.is_some_and(|key| view::has(rows, &key)) {
            return violation(format!("the plan of {id} is missing"));
        }
    }
    Ok(())
}

/// Checks the indexes of the catalog.
///
/// # Errors
/// If an index has a wrong entry, or lacks one.
pub fn catalog(rows: &MemoryRows) -> Checked {
    let all = |table| view::table(rows, PartitionId::CATALOG, table);
    let mut flows = BTreeSet::new();
    for (key, value) in all(Table::Flow) {
        let Some(id) = flow_of_key(&key) else {
            return violation(format!("key {key:?} names no flow"));
        };
        flows.insert(id);
        let row: FlowRow = view::decode(&key, value)?;
        let by_name = tidemill_core::Rows::get(rows, &flow_by_name_key(row.tenant, &row.name));
        if by_name.expect("rows in memory can be read").as_deref() != Some(&id.0) {
            return violation(format!("flow {id} is not found by its name {:?}", row.name));
        }
        let deployment: Option<DeploymentRow> = view::row(rows, &deployment_key(id))?;
        let Some(deployment) = deployment.filter(|deployment| deployment.flow == id) else {
            return violation(format!("flow {id} is not deployed in any environment"));
        };
        let (status, deadline) = (deployment.status, deployment.deadline);
        let moves = matches!(status, FlowStatus::Starting | FlowStatus::Stopping);
        let transition: Option<FlowTransitionRow> = view::row(rows, &flow_transition_key(id))?;
        if transition.map(|transition| transition.deadline) != moves.then_some(deadline) {
            return violation(format!(
                "flow {id} is {status} until {deadline:?}, but its transition row differs"
            ));
        }
        if !view::has(rows, &flow_draft_key(id)) {
            return violation(format!("flow {id} has no draft"));
        }
        let versions = view::with_prefix(rows, &tidemill_rows::table::flow_versions_prefix(id));
        if versions.len() != row.latest_version as usize {
            return violation(format!(
                "flow {id} has {} versions, but its latest is {}",
                versions.len(),
                row.latest_version
            ));
        }
        for (key, value) in versions {
            let version: FlowVersionRow = view::decode(&key, value)?;
            let by_hash = flow_version_by_hash_key(id, version.content_hash);
            let found =
                tidemill_core::Rows::get(rows, &by_hash).expect("rows in memory can be read");
            let number = version_of_key(&key).unwrap_or_default();
            if found.as_deref() != Some(&number.to_be_bytes()) {
                return violation(format!(
                    "version {number} of flow {id} is not found by hash"
                ));
            }
        }
    }
    for (key, _) in all(Table::FlowDeletion) {
        if flow_of_key(&key).is_none_or(|id| flows.contains(&id)) {
            return violation(format!(
                "{key:?} says that a flow is deleted, but it exists"
            ));
        }
    }
    for table in [
        Table::FlowDraft,
        Table::FlowSource,
        Table::FlowVersion,
        Table::FlowVersionByHash,
        Table::FlowTransition,
        Table::Deployment,
        Table::OwnersChange,
    ] {
        for (key, _) in all(table) {
            let id = flow_of_key(&key);
            if id.is_none_or(|id| !flows.contains(&id)) {
                return violation(format!(
                    "{table:?} row of flow {id:?}, which does not exist"
                ));
            }
        }
    }
    for (key, value) in all(Table::FlowByName) {
        let id = value.as_ref().try_into().ok().map(FlowId);
        if id.is_none_or(|id| !view::has(rows, &flow_key(id))) {
            return violation(format!(
                "name {:?} belongs to {id:?}, which does not exist",
                &key[PREFIX_LEN..]
            ));
        }
    }
    requests(&all(Table::Request), &all(Table::RequestExpiry), rows)
}

type Found = [(tidemill_rows::Key, bytes::Bytes)];

fn requests(kept: &Found, expiries: &Found, rows: &MemoryRows) -> Checked {
    if kept.len() != expiries.len() {
        return violation(format!(
            "{} request ids are kept, but {} have an expiry",
            kept.len(),
            expiries.len()
        ));
    }
    for (key, _) in expiries {
        let Some((at, tenant, request_id)) = catalog_request_expiry_of_key(key) else {
            return violation(format!("key {key:?} names no request id"));
        };
        let request = catalog_request_key(tenant, &request_id);
        let row: Option<CatalogRequestRow> = view::row(rows, &request)?;
        if row.is_none_or(|row| row.expires_at != at)
            || !view::has(rows, &catalog_request_expiry_key(at, tenant, &request_id))
        {
            return violation(format!("request id {request_id} is not kept"));
        }
    }
    Ok(())
}
