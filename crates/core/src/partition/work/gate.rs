//! Limits how many steps of one flow node run at the same time in one execution.

use std::collections::VecDeque;

use tidemill_rows::table::QueueRow;
use tidemill_types::{ExecutionId, StepId};

use super::Work;

/// The steps of one flow node in one execution.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// Number of steps that are leased or in their queue. Restored leases can raise it above the limit.
    pub running: u32,
    pub held_back: VecDeque<(StepId, QueueRow)>,
}

impl Work {
    /// Notes that a step no longer counts for the concurrency limit of its flow node.
    /// If the gate holds back another step, that step can now run.
    pub(super) fn leave_gate(&mut self, execution: ExecutionId, node: u32) {
        let key = (execution, node);
        let Some(gate) = self.gates.get_mut(&key) else {
            return;
        };
        let running = gate.running;
        let has_room = |(_, row): &(StepId, QueueRow)| running <= row.concurrency;
        while gate.held_back.front().is_some_and(has_room)
            && let Some((next, row)) = gate.held_back.pop_front()
        {
            if let Some((_, is_held_back @ true)) = self.gated.get_mut(&next) {
                *is_held_back = false;
                self.push(next, row);
                return;
            }
        }
        gate.running -= 1;
        if gate.running == 0 {
            self.gates.remove(&key);
        }
    }
}
