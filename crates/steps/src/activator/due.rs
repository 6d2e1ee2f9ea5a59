//! The order in which flows get the places for updates of their home partitions.
//!
//! One tenant can keep any number of flows due, with changes or with retries. So no order may prefer the same flows again.

use std::collections::{HashSet, VecDeque};

use tidemill_types::{FlowId, limits::HAND_OVERS_MAX};

/// The flows that wait for a place. Changes and retries take turns, so neither waits behind all of the others.
#[derive(Debug, Default)]
pub(super) struct Due {
    pub changes: Line,
    pub retries: Line,
    is_turn_of_retries: bool,
}

impl Due {
    /// Takes a flow for each free place. A flow in `busy` stays: it has changed since its task started, so it needs another
    /// task later.
    pub fn take_next(&mut self, mut busy: HashSet<FlowId>) -> Vec<FlowId> {
        let mut next = Vec::new();
        while busy.len() < HAND_OVERS_MAX {
            let (first, second) = if self.is_turn_of_retries {
                (&mut self.retries, &mut self.changes)
            } else {
                (&mut self.changes, &mut self.retries)
            };
            let Some(flow) = first.pop(&busy).or_else(|| second.pop(&busy)) else {
                break;
            };
            self.is_turn_of_retries = !self.is_turn_of_retries;
            busy.insert(flow);
            next.push(flow);
        }
        next
    }
}

/// Flows in the order of their arrival, each at most once.
#[derive(Debug, Default)]
pub(super) struct Line {
    order: VecDeque<FlowId>,
    members: HashSet<FlowId>,
}

impl Line {
    pub fn add(&mut self, flows: impl IntoIterator<Item = FlowId>) {
        for flow in flows {
            if self.members.insert(flow) {
                self.order.push_back(flow);
            }
        }
    }

    fn pop(&mut self, busy: &HashSet<FlowId>) -> Option<FlowId> {
        let position = self.order.iter().position(|flow| !busy.contains(flow))?;
        let flow = self.order.remove(position)?;
        self.members.remove(&flow);
        Some(flow)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::PartitionId;

    use super::*;

    const PLACES: u64 = HAND_OVERS_MAX as u64;

    fn flow(number: u64) -> FlowId {
        FlowId::new(0, PartitionId(1), number)
    }

    #[test]
    fn flows_that_change_at_once_are_limited_and_have_one_task_each() {
        let mut due = Due::default();
        due.changes.add((0..PLACES + 2).map(flow));
        due.retries.add([flow(0)]);
        let mut busy: HashSet<_> = due.take_next(HashSet::new()).into_iter().collect();
        assert_eq!(busy.len(), HAND_OVERS_MAX);
        assert_eq!(due.take_next(busy.clone()), []);
        // The flow changes twice while its task is running.
        due.changes.add([flow(2), flow(2)]);
        busy.retain(|one| [flow(0), flow(2)].contains(one));
        assert_eq!(due.take_next(busy), [PLACES, PLACES + 1].map(flow));
        assert_eq!(due.take_next(HashSet::from([flow(0)])), [flow(2)]);
        assert_eq!(due.take_next(HashSet::new()), [flow(0)]);
    }

    #[test]
    fn older_flows_that_are_always_due_do_not_keep_a_new_one_out() {
        let new = flow(u64::MAX);
        let mut due = Due::default();
        due.retries.add((0..10 * PLACES).map(flow));
        due.changes.add([new]);
        assert!(due.take_next(HashSet::new()).contains(&new));

        let mut due = Due::default();
        due.changes.add((0..PLACES).map(flow).chain([new]));
        let first = due.take_next(HashSet::new());
        due.changes.add(first);
        assert_eq!(due.take_next(HashSet::new())[0], new);
    }
}
