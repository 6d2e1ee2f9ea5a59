//! Stores the state that a flow node keeps between executions.
//!
//! Each task contains the state of its flow node, but most flow nodes never have one.
//! So the leader remembers which flow nodes have no state, and need not look for their rows each time.
//! This is safe because only this leader writes the rows.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tidemill_flow::{PlanNode, RetryPolicy};
use tidemill_rows::{
    Hash, Stored,
    journal::{NewRecord, kind},
    table::{ArmedFlowRow, NodeStateRow, armed_flow_key, node_state_key, node_state_request_key},
};
use tidemill_types::{
    ExecutionId, FlowId, StepId,
    limits::{NODES_WITHOUT_STATE_MAX, REBOUND_DELAY_MS_MAX},
};

use super::{Partition, budget::fuel_of_bytes, failure::backoff_ms};
use crate::{
    DecideError, Rejection,
    command::{CompletionStatus, PartitionReply, SetPlace},
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// How long steps wait that have changed the same state at the same time. The pauses grow and are random, so that fewer of
/// them meet again.
const CONFLICT: RetryPolicy = RetryPolicy {
    initial_delay_ms: 10,
    max_delay_ms: 5_000,
    jitter_milli: 1_000,
    ..RetryPolicy::DEFAULT
};
/// The longest pause, in durations of the attempt. With pauses shorter than the attempts, all steps would meet again each
/// time, until they exceed the rebound limit.
const CONFLICT_ATTEMPTS_MAX: u64 = 16;

/// Flow nodes that are known to have no state.
#[derive(Debug, Default)]
pub(super) struct FlowNodesWithoutState {
    nodes: BTreeSet<(FlowId, Arc<str>)>,
}

impl FlowNodesWithoutState {
    /// Returns the state of a flow node, or no bytes if it has none.
    pub fn read(
        &mut self,
        flow: FlowId,
        node: &Arc<str>,
        writes: &WriteBuffer,
        rows: &dyn Rows,
    ) -> Result<Bytes, Damage> {
        let name = (flow, node.clone());
        if self.nodes.contains(&name) {
            return Ok(Bytes::new());
        }
        let row = writes.read::<NodeStateRow>(rows, &node_state_key(flow, node))?;
        if row.is_none() {
            if self.nodes.len() >= NODES_WITHOUT_STATE_MAX {
                self.nodes.clear();
            }
            self.nodes.insert(name);
        }
        Ok(row.unwrap_or_default().state)
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }
}

impl Partition {
    /// Returns true if the result of a step depends on a state that its flow node no longer has. `revision` is the hash of
    /// the state that the step has received, or `None` if the result does not depend on it.
    pub(super) fn has_new_state(
        &mut self,
        id: StepId,
        revision: Option<Hash>,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Some(revision) = revision else {
            return Ok(false);
        };
        let (execution, step) = self.executions.step(id);
        if execution.leaves_states() {
            // A trial changes no state, so it cannot undo a change.
            return Ok(false);
        }
        let (flow, node) = (execution.row.flow, &execution.node(step.node).state_id);
        let state = self.stateless.read(flow, node, &self.writes, rows)?;
        self.spend(fuel_of_bytes(state.len()));
        Ok(Hash(Sha256::digest(&state).into()) != revision)
    }

    /// Returns true if somebody has set the place of the step's node for another version, after its execution has started.
    /// The step may read another table, so it must neither use this place nor move it.
    pub(super) fn has_lost_place(&self, id: StepId, rows: &dyn Rows) -> Result<bool, Damage> {
        let (execution, step) = self.executions.step(id);
        let (own, node) = (&execution.row, execution.node(step.node));
        if !node.keeps_place || execution.leaves_states() {
            return Ok(false);
        }
        let set = self
            .writes
            .read::<NodeStateRow>(rows, &node_state_request_key(own.flow, &node.state_id))?;
        let Some(set) = set.filter(|set| own.started_at <= set.updated_at) else {
            return Ok(false);
        };
        // The place may have been set just before the version for which it is meant was started.
        let present = self
            .writes
            .read::<ArmedFlowRow>(rows, &armed_flow_key(own.flow))?;
        Ok(set.version != own.version || present.is_some_and(|flow| flow.version != own.version))
    }

    /// Returns true if a step would move the place of `new` for a caller that may never get the items.
    pub(super) fn could_lose_items(&self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        execution.row.is_output_at_risk()
            && execution.node(step.node).keeps_place
            && !execution.leaves_states()
    }

    /// Runs a step again with the new state of its flow node.
    pub(super) fn run_with_new_state(&mut self, id: StepId, actor: &str) -> CompletionStatus {
        let (execution, step) = self.executions.step(id);
        // The worker has done its work. For built-in components, the flag would mean a lost attempt.
        if execution.node(step.node).builtin.is_none() {
            self.note_effect(id);
            self.change_step(id, |step| step.may_have_run = true);
        }
        let (_, step) = self.executions.step(id);
        let conflicts = step.rebounds + 1;
        let took_ms = step
            .started_at
            .map_or(0, |started| self.writes.now().millis_since(started));
        let longest_ms = took_ms.saturating_mul(CONFLICT_ATTEMPTS_MAX);
        let pauses = RetryPolicy {
            initial_delay_ms: CONFLICT.initial_delay_ms.max(took_ms),
            max_delay_ms: CONFLICT
                .max_delay_ms
                .max(longest_ms)
                .min(REBOUND_DELAY_MS_MAX),
            ..CONFLICT
        };
        let reason = "the node state has changed since the task was sent";
        self.rebound(id, backoff_ms(&pauses, conflicts, id), reason, actor)
    }

    /// Handles `SetPlace`. A step that runs at this moment runs again with the new place.
    pub(super) fn set_place(
        &mut self,
        command: SetPlace,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let SetPlace {
            scope,
            flow,
            node,
            place,
            request_id,
        } = command;
        let known = self.flow_seen_by(&scope, flow, rows)?;
        let known = known.filter(|known| known.row.version > 0 && known.row.deleted_at.is_none());
        let version = known.ok_or(Rejection::FlowNotActive(flow))?.row.version;
        let plan = self.plan(flow, version, rows)?;
        let with_place = plan.nodes.iter().filter(|one| one.keeps_place);
        let Some(PlanNode { state_id, .. }) = with_place.clone().find(|one| *one.id == node) else {
            let with_place: Vec<&str> = with_place.map(|one| &*one.id).collect();
            let reason = format!(
                "must be a node with `new`; version {version} has these: {}",
                with_place.join(", ")
            );
            return Err(Rejection::invalid("node", reason).into());
        };
        // Steps may have moved the place since the first request. To set it again would repeat their items.
        let request = [Sha256::digest(&request_id), Sha256::digest(&place)].concat();
        let request_key = node_state_request_key(flow, state_id);
        match self.writes.read::<NodeStateRow>(rows, &request_key)? {
            Some(last) if last.state == request => {
                return Ok(PartitionReply::Done { changed: false });
            }
            Some(last) if last.state.starts_with(&Sha256::digest(&request_id)) => {
                return Err(Rejection::RequestIdReused(request_id).into());
            }
            _ => {}
        }
        // The record has no hash of the place: without the secret of an execution, its readers could guess the place.
        self.writes.record(&NewRecord {
            tenant: scope.tenant,
            flow: Some(flow),
            version,
            node: &node,
            request_id: &request_id,
            ..NewRecord::of(kind::FLOW_PLACE_SET, &scope.actor)
        });
        for (key, state) in [
            (request_key, request.into()),
            (node_state_key(flow, state_id), place),
        ] {
            let row = NodeStateRow {
                state,
                updated_at: self.writes.now(),
                by: ExecutionId::default(),
                version,
            };
            self.writes.put(key, row.to_bytes());
        }
        self.stateless.nodes.remove(&(flow, state_id.clone()));
        Ok(PartitionReply::Done { changed: true })
    }

    /// Stores a new state of a flow node. Later steps of the same flow node receive it.
    pub(super) fn put_node_state(&mut self, by: ExecutionId, node: u32, state: Bytes) {
        let execution = &mut self.executions[by];
        if execution.leaves_states() {
            return;
        }
        // The place of `new` has an exact check.
        if !execution.node(node).keeps_place {
            execution.row.cursor_node.get_or_insert(node);
        }
        let (flow, node) = (execution.row.flow, execution.node(node).state_id.clone());
        let row = NodeStateRow {
            state,
            updated_at: self.writes.now(),
            by,
            version: 0,
        };
        let key = node_state_key(flow, &node);
        self.writes.put(key, row.to_bytes());
        self.stateless.nodes.remove(&(flow, node));
    }
}
