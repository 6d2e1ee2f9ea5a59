//! The executions of all flows that the caller sees, newest first.
//!
//! The table of executions is sorted by time, but it contains those of all tenants. So the lists here use the tables
//! that are sorted by tenant and by flow. A list examines a limited number of rows, and returns where it has stopped.

use std::{
    collections::{BTreeMap, BinaryHeap},
    sync::Arc,
};

use tidemill_core::{Rows, partition::replacement_of};
use tidemill_rows::{
    Stored as _,
    key::after_prefix,
    table::{
        ActivityRow, ExecutionRow, ExecutionState, MINUTE_MS, RequestRow, UnsuccessfulRow,
        activity_from, activity_key, activity_of_key, activity_prefix, execution_by_flow_key,
        execution_key, execution_of_by_flow_key, minute_of, start_request_key, unsuccessful_from,
        unsuccessful_of_key,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId,
    limits::{ACTIVITY_ROWS_MAX, LISTED_ROWS_MAX},
};

use super::Scoped;
use crate::{
    checks::CheckResult,
    rows::{damaged, scan, stored},
};

/// Number of rows that are read at once from a table of the tenant.
const ROWS_PER_SCAN: usize = 1_000;
/// Number of rows that are read at once from the executions of one flow. A list may read those of many flows.
const ROWS_PER_FLOW: usize = 64;

/// Up to this number of minutes, the counts of one flow are read one by one: 7 days.
const MINUTES_READ_MAX: u32 = 7 * 24 * 60;

/// A range of executions in one partition, by their ids and therefore by their start.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub partition: PartitionId,
    pub from: ExecutionId,
    /// The end of the range, exclusive.
    pub before: ExecutionId,
}

impl Span {
    /// Returns the minutes in which the first and the last execution of the range can start.
    fn minutes(&self) -> (u32, u32) {
        let end_ms = self.before.created_ms();
        let is_excluded = self.before == first_of(end_ms);
        let last = first_of(end_ms - i64::from(is_excluded));
        (minute_of(self.from), minute_of(last))
    }
}

/// An execution in a list.
#[derive(Debug)]
pub struct Listed<T> {
    pub id: ExecutionId,
    pub row: T,
    /// Name of the flow when it was last started.
    pub flow_name: Arc<str>,
}

/// The first part of a list.
#[derive(Debug)]
pub struct Part<T> {
    pub found: Vec<Listed<T>>,
    /// The rest of the list has the executions before this id. `None` if there is no rest.
    pub rest: Option<ExecutionId>,
}

/// The counts of one flow's executions that started in one minute.
#[derive(Debug)]
pub struct Slot {
    pub minute: u32,
    pub flow: FlowId,
    pub row: ActivityRow,
}

/// Returns the smallest id of an execution that starts in this millisecond, whatever its partition is.
pub fn first_of(ms: i64) -> ExecutionId {
    /// An id has 48 bits of milliseconds.
    const MS_MAX: i64 = (1 << 48) - 1;
    ExecutionId::new(ms.min(MS_MAX), PartitionId::CATALOG, 0)
}

/// Returns the smallest id of an execution that starts in this minute.
fn first_of_minute(minute: u32) -> ExecutionId {
    first_of(i64::from(minute) * MINUTE_MS)
}

/// Counts the rows that a list has examined.
#[derive(Default)]
struct Examined {
    rows: usize,
    last_ms: Option<i64>,
}

impl Examined {
    fn is_enough(&self) -> bool {
        self.rows >= LISTED_ROWS_MAX
    }

    /// Counts an execution. If the list has examined enough rows, returns where it continues instead.
    ///
    /// A list stops between two milliseconds. Otherwise, the token for the next page could contain the id of an
    /// execution that the caller does not see.
    fn add(&mut self, id: ExecutionId) -> Option<ExecutionId> {
        let ms = id.created_ms();
        if self.is_enough()
            && let Some(last) = self.last_ms.filter(|last| *last != ms)
        {
            return Some(first_of(last));
        }
        self.rows += 1;
        self.last_ms = Some(ms);
        None
    }
}

/// The flows that a list has looked up.
struct SeenFlows<'a, R> {
    rows: &'a Scoped<R>,
    /// The names of the flows, or `None` for those that the caller does not see.
    names: BTreeMap<FlowId, Option<Arc<str>>>,
}

impl<'a, R: Rows + Sync> SeenFlows<'a, R> {
    fn new(rows: &'a Scoped<R>) -> Self {
        let names = BTreeMap::new();
        Self { rows, names }
    }

    /// Returns the name of a flow when it was last started, or `None` if the caller does not see the flow.
    fn name(&mut self, flow: FlowId) -> CheckResult<Option<Arc<str>>> {
        if let Some(known) = self.names.get(&flow) {
            return Ok(known.clone());
        }
        let armed = self.rows.listed_flow(flow)?;
        let name = armed.map(|row| Arc::from(row.name));
        self.names.insert(flow, name.clone());
        Ok(name)
    }
}

impl<R: Rows + Sync> Scoped<R> {
    /// Returns the executions that a request id has started in this partition. Each flow has its own request ids.
    pub fn started_by(
        &self,
        partition: PartitionId,
        request_id: &str,
    ) -> CheckResult<Vec<Listed<ExecutionRow>>> {
        let first = start_request_key(partition, self.scope.tenant, request_id);
        // The keys of further flows have a zero byte after the request id.
        let end = [&first[..], &[1]].concat();
        let mut flows = SeenFlows::new(self);
        let mut started = Vec::new();
        for (_, value) in scan(&self.rows, &first, &end, ROWS_PER_SCAN, false)? {
            let id = RequestRow::from_bytes(value).map_err(damaged)?.execution;
            let row: Option<ExecutionRow> = stored(&self.rows, &execution_key(id))?;
            if let Some(row) = row
                && let Some(flow_name) = flows.name(row.flow)?
            {
                started.push(Listed { id, row, flow_name });
            }
        }
        started.sort_by_key(|listed| std::cmp::Reverse(listed.id));
        Ok(started)
    }

    /// Returns the copy that has replaced an execution, if that has failed. A copy has the same flow, so the caller sees both.
    pub fn replaced_by(
        &self,
        id: ExecutionId,
        row: &ExecutionRow,
    ) -> CheckResult<Option<ExecutionId>> {
        if row.state != ExecutionState::Failed {
            return Ok(None);
        }
        replacement_of(id, row, &self.rows).map_err(damaged)
    }

    /// Lists the executions that have failed, have timed out or were cancelled.
    pub fn unsuccessful(
        &self,
        span: Span,
        limit: usize,
        is_wanted: impl Fn(&UnsuccessfulRow) -> bool,
    ) -> CheckResult<Part<UnsuccessfulRow>> {
        let mut part = Part {
            found: Vec::new(),
            rest: None,
        };
        let key = |id| unsuccessful_from(span.partition, self.scope.tenant, id).to_vec();
        let (from, mut to) = (key(span.from), key(span.before));
        let mut flows = SeenFlows::new(self);
        let mut examined = Examined::default();
        while from < to {
            let rows = scan(&self.rows, &from, &to, ROWS_PER_SCAN, true)?;
            let Some((last, _)) = rows.last() else {
                break;
            };
            to = last.to_vec();
            for (key, value) in rows {
                let id = unsuccessful_of_key(&key)
                    .ok_or_else(|| damaged("a key of an unsuccessful execution is damaged"))?;
                part.rest = examined.add(id);
                if part.rest.is_some() {
                    return Ok(part);
                }
                let row = UnsuccessfulRow::from_bytes(value).map_err(damaged)?;
                if !is_wanted(&row) {
                    continue;
                }
                let Some(flow_name) = flows.name(row.flow)? else {
                    continue;
                };
                if part.is_full(limit) {
                    return Ok(part);
                }
                part.found.push(Listed { id, row, flow_name });
            }
        }
        Ok(part)
    }

    /// Returns the execution of a row from [`unsuccessful`](Self::unsuccessful).
    pub fn whole(&self, listed: Listed<UnsuccessfulRow>) -> CheckResult<Listed<ExecutionRow>> {
        let Listed { id, flow_name, .. } = listed;
        let row = existing(&self.rows, id)?;
        Ok(Listed { id, row, flow_name })
    }

    /// Lists executions of one flow or of all flows. With `states`, only those in one of these states. `is_wanted` sees
    /// only these.
    pub fn newest(
        &self,
        span: Span,
        flow: Option<FlowId>,
        states: &[ExecutionState],
        limit: usize,
        is_wanted: &dyn Fn(&ExecutionRow) -> bool,
    ) -> CheckResult<Part<ExecutionRow>> {
        let mut list = List {
            part: Part {
                found: Vec::new(),
                rest: None,
            },
            examined: Examined::default(),
            states,
            is_wanted,
            limit,
        };
        let mut seen = SeenFlows::new(self);
        if let Some(flow) = flow {
            if let Some(name) = seen.name(flow)? {
                list.read(&self.rows, span, vec![(flow, name)])?;
            }
            return Ok(list.part);
        }
        let mut minutes = self.activity(span);
        let mut is_first = true;
        while let Some((minute, slots)) = minutes.next_minute()? {
            let next_minute = first_of_minute(minute.saturating_add(1));
            if list.examined.is_enough() && !is_first {
                list.part.rest = Some(next_minute);
                return Ok(list.part);
            }
            is_first = false;
            list.examined.rows += slots.len();
            let mut flows = Vec::new();
            for Slot { flow, row, .. } in slots {
                let has_state = |state: &ExecutionState| row.number_of(*state) > 0;
                let has_any = states.is_empty() || row.trials > 0 || states.iter().any(has_state);
                if has_any && let Some(name) = seen.name(flow)? {
                    flows.push((flow, name));
                }
            }
            let of_minute = Span {
                from: span.from.max(first_of_minute(minute)),
                before: span.before.min(next_minute),
                ..span
            };
            if list.read(&self.rows, of_minute, flows)? {
                return Ok(list.part);
            }
        }
        Ok(list.part)
    }

    /// Passes the counts of one flow or of all flows to `add`, newest first, each with the flow's name. Returns the
    /// minute from which on the counts are complete.
    pub fn counts(
        &self,
        span: Span,
        flow: Option<FlowId>,
        mut add: impl FnMut(Slot, &Arc<str>),
    ) -> CheckResult<u32> {
        let (first, last) = span.minutes();
        let mut seen = SeenFlows::new(self);
        if let Some(flow) = flow
            && last.saturating_sub(first) < MINUTES_READ_MAX
        {
            // Reading single rows avoids those of all other flows.
            let Some(name) = seen.name(flow)? else {
                return Ok(first);
            };
            for minute in (first..=last).rev() {
                let key = activity_key(self.scope.tenant, minute, flow);
                if let Some(row) = stored(&self.rows, &key)? {
                    add(Slot { minute, flow, row }, &name);
                }
            }
            return Ok(first);
        }
        let mut minutes = self.activity(span);
        let mut rows = 0;
        while let Some((minute, slots)) = minutes.next_minute()? {
            if rows >= ACTIVITY_ROWS_MAX {
                return Ok(minute.saturating_add(1));
            }
            rows += slots.len();
            for slot in slots {
                let is_wanted = flow.is_none_or(|flow| flow == slot.flow);
                if is_wanted && let Some(name) = seen.name(slot.flow)? {
                    add(slot, &name);
                }
            }
        }
        Ok(first)
    }

    /// Returns the counts of the tenant's executions. They include flows that the caller does not see.
    fn activity(&self, span: Span) -> Slots<'_> {
        let (partition, tenant) = (span.partition, self.scope.tenant);
        let (first, last) = span.minutes();
        let to = match last.checked_add(1) {
            Some(next) => activity_from(partition, tenant, next).to_vec(),
            None => after_prefix(&activity_prefix(partition, tenant)),
        };
        Slots {
            rows: &self.rows,
            from: activity_from(partition, tenant, first).to_vec(),
            to,
            read: Vec::new(),
        }
    }
}

impl<T> Part<T> {
    /// Returns true if there is no room for another execution. The list then continues after the last one.
    fn is_full(&mut self, limit: usize) -> bool {
        if self.found.len() < limit {
            return false;
        }
        self.rest = self.found.last().map(|last| last.id);
        true
    }
}

/// Reads the counts of a tenant's executions, newest first.
struct Slots<'a> {
    rows: &'a (dyn Rows + Sync),
    from: Vec<u8>,
    to: Vec<u8>,
    /// The counts that were read ahead, oldest first.
    read: Vec<Slot>,
}

impl Slots<'_> {
    fn next(&mut self) -> CheckResult<Option<Slot>> {
        if self.read.is_empty() && self.from < self.to {
            let rows = scan(self.rows, &self.from, &self.to, ROWS_PER_SCAN, true)?;
            self.to = match rows.last() {
                Some((last, _)) => last.to_vec(),
                None => self.from.clone(),
            };
            for (key, value) in rows.into_iter().rev() {
                let (minute, flow) = activity_of_key(&key)
                    .ok_or_else(|| damaged("a key of the activity is damaged"))?;
                let row = ActivityRow::from_bytes(value).map_err(damaged)?;
                self.read.push(Slot { minute, flow, row });
            }
        }
        Ok(self.read.pop())
    }

    /// Returns the counts of the next minute that has any.
    fn next_minute(&mut self) -> CheckResult<Option<(u32, Vec<Slot>)>> {
        let Some(first) = self.next()? else {
            return Ok(None);
        };
        let minute = first.minute;
        let mut slots = vec![first];
        while let Some(slot) = self.next()? {
            if slot.minute != minute {
                self.read.push(slot);
                break;
            }
            slots.push(slot);
        }
        Ok(Some((minute, slots)))
    }
}

/// Returns an execution from an index. The indexes contain only executions that exist.
fn existing(rows: &(dyn Rows + Sync), id: ExecutionId) -> CheckResult<ExecutionRow> {
    let row: Option<ExecutionRow> = stored(rows, &execution_key(id))?;
    row.ok_or_else(|| damaged(format!("execution {id} is missing")))
}

/// A list of executions that is being filled.
struct List<'a> {
    part: Part<ExecutionRow>,
    examined: Examined,
    states: &'a [ExecutionState],
    is_wanted: &'a dyn Fn(&ExecutionRow) -> bool,
    limit: usize,
}

impl List<'_> {
    /// Adds the executions of these flows. Returns true if the list is complete.
    fn read(
        &mut self,
        rows: &(dyn Rows + Sync),
        span: Span,
        flows: Vec<(FlowId, Arc<str>)>,
    ) -> CheckResult<bool> {
        let mut flows: Vec<Executions> = flows
            .into_iter()
            .map(|(flow, name)| Executions::new(flow, name, span))
            .collect();
        let mut newest = BinaryHeap::new();
        for (at, flow) in flows.iter_mut().enumerate() {
            newest.extend(flow.next(rows)?.map(|(id, state)| (id, state, at)));
        }
        // The last one may be much newer than these, and the rows between them were examined too.
        self.examined.last_ms = None;
        while let Some((id, state, at)) = newest.pop() {
            self.part.rest = self.examined.add(id);
            if self.part.rest.is_some() {
                return Ok(true);
            }
            newest.extend(flows[at].next(rows)?.map(|(id, state)| (id, state, at)));
            let has_state = |wanted: &ExecutionState| *wanted as u32 == u32::from(state);
            if !self.states.is_empty() && !self.states.iter().any(has_state) {
                continue;
            }
            let row = existing(rows, id)?;
            if !(self.is_wanted)(&row) {
                continue;
            }
            if self.part.is_full(self.limit) {
                return Ok(true);
            }
            let flow_name = Arc::clone(&flows[at].name);
            self.part.found.push(Listed { id, row, flow_name });
        }
        Ok(false)
    }
}

/// Reads the executions of one flow, newest first.
struct Executions {
    name: Arc<str>,
    from: Vec<u8>,
    to: Vec<u8>,
    /// The executions that were read ahead, oldest first, with the numbers of their states.
    read: Vec<(ExecutionId, u8)>,
}

impl Executions {
    fn new(flow: FlowId, name: Arc<str>, span: Span) -> Self {
        Self {
            name,
            from: execution_by_flow_key(flow, span.from).to_vec(),
            to: execution_by_flow_key(flow, span.before).to_vec(),
            read: Vec::new(),
        }
    }

    fn next(&mut self, rows: &(dyn Rows + Sync)) -> CheckResult<Option<(ExecutionId, u8)>> {
        if self.read.is_empty() && self.from < self.to {
            let found = scan(rows, &self.from, &self.to, ROWS_PER_FLOW, true)?;
            self.to = match found.last() {
                Some((last, _)) if found.len() == ROWS_PER_FLOW => last.to_vec(),
                _ => self.from.clone(),
            };
            for (key, state) in found.into_iter().rev() {
                let id = execution_of_by_flow_key(&key)
                    .ok_or_else(|| damaged("a key of a flow's executions is damaged"))?;
                self.read
                    .push((id, state.first().copied().unwrap_or_default()));
            }
        }
        Ok(self.read.pop())
    }
}
