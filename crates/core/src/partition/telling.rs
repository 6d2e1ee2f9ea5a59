//! Notifies callers that wait for the end of an execution.
//!
//! The leader sends the result from memory. Reading it from rows instead took an eighth of a node's processor time, for
//! flows with one step. Like all effects, a notification is only a hint, and the caller may have to read the result
//! from rows after all. The leader reports this with [`PartitionEffect::EndUntold`] if the execution has left memory or
//! has too many steps. After a change of leader, the caller notices that the epoch has ended.

use std::collections::BTreeSet;

use tidemill_rows::table::Message;
use tidemill_types::ExecutionId;

use super::{Partition, execution::Execution};
use crate::command::{EndedExecution, NotifyEnd, PartitionEffect};

/// Maximum number of steps of an execution whose output the leader collects.
/// This work blocks the leader's thread, so callers read the output of larger executions from rows.
const OUTPUT_STEPS_MAX: usize = 64;

impl Partition {
    /// Notifies the caller that an execution has ended, if the caller asked for that.
    pub(super) fn notify_end(&mut self, id: ExecutionId) {
        let execution = &mut self.executions[id];
        let output = match std::mem::take(&mut execution.notify_end) {
            NotifyEnd::No => return,
            NotifyEnd::Row => Some(Vec::new()),
            NotifyEnd::RowAndOutput => output(execution),
        };
        self.effects.push(match output {
            Some(output) => PartitionEffect::Ended(Box::new(EndedExecution {
                execution: id,
                row: execution.row.clone(),
                output,
            })),
            None => PartitionEffect::EndUntold { execution: id },
        });
    }

    /// Reports that no notification will follow, because the execution was removed from memory.
    pub(super) fn skip_notification(&mut self, id: ExecutionId, gone: Option<Box<Execution>>) {
        if gone.is_some_and(|gone| gone.notify_end != NotifyEnd::No) {
            self.effects
                .push(PartitionEffect::EndUntold { execution: id });
        }
    }
}

/// Returns the messages that no step has received, in order.
/// Returns `None` if the execution has too many steps or if a message is not in memory.
fn output(execution: &Execution) -> Option<Vec<Message>> {
    if execution.is_outline || execution.steps.len() > OUTPUT_STEPS_MAX {
        return None;
    }
    let message = |(number, _)| Some(execution.messages.get(&number)?.row().clone());
    outputs(execution).into_iter().map(message).collect()
}

/// Returns the numbers of the messages that no step has received, in order. Each has the number of its step, plus 1.
pub(super) fn outputs(execution: &Execution) -> Vec<(u32, u32)> {
    // A message number alone is not enough: a built-in step may return the message that it received.
    // So compare the number of the step that sent it too.
    let received: BTreeSet<(u32, u32)> = execution
        .steps
        .values()
        .flat_map(|step| {
            step.inputs
                .iter()
                .map(|input| (input.message, input.from_step))
        })
        .collect();
    let mut outputs: Vec<(u32, u32)> = execution
        .steps
        .iter()
        .flat_map(|(number, step)| step.given(*number))
        .filter(|output| !received.contains(output))
        .collect();
    outputs.sort_unstable();
    outputs
}
