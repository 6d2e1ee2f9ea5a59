//! Finds steps that share a name and could change places in a replay, where each would get the other's result.
//!
//! The branches of a `join!` share one Rust task, so nothing tells them apart. Correct code, such as a `buffered` stream, can make
//! the same calls as a race. So the handler gets a warning and no error.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The steps of one attempt. A round is the time between the ends of two steps. The calls of one round count as ordered.
#[derive(Debug, Default)]
pub(super) struct Order(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    /// For each step that has ended, the round in which it began. The length is the number of the present round.
    ended: Vec<usize>,
    names: HashMap<String, Uses>,
}

#[derive(Debug, Default)]
struct Uses {
    /// The round of the last call.
    round: usize,
    running: usize,
    is_reported: bool,
}

/// A step that runs. Dropping it ends the round.
pub(super) struct Call<'a> {
    order: &'a Order,
    name: &'a str,
    round: usize,
    /// A replay could make this call before the previous one with its name. True only once for each name.
    pub is_racing: bool,
}

impl Order {
    /// Records the call of a step.
    pub(super) fn begin<'a>(&'a self, name: &'a str) -> Call<'a> {
        let mut calls = self.lock();
        let Calls { ended, names } = &mut *calls;
        let round = ended.len();
        let first = Uses {
            round,
            ..Uses::default()
        };
        let uses = names.entry(name.to_owned()).or_insert(first);
        let since = &ended[uses.round..];
        // A step that spans the previous call belongs to another branch, and that branch may make this call.
        let is_spanned = since.iter().any(|begun| *begun < uses.round);
        let overlaps = uses.running > 0 && !since.is_empty();
        let is_racing = (is_spanned || overlaps) && !uses.is_reported;
        uses.is_reported |= is_racing;
        uses.round = round;
        uses.running += 1;
        Call {
            order: self,
            name,
            round,
            is_racing,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut calls = self.order.lock();
        calls.ended.push(self.round);
        if let Some(uses) = calls.names.get_mut(self.name) {
            uses.running -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_parallel_branches_is_reported_once() {
        for ends_first in [false, true] {
            let order = Order::default();
            let [one, two, three] = ["a1", "a2", "a3"].map(|name| order.begin(name));
            drop(one);
            let first = order.begin("b");
            assert!(!first.is_racing);
            let _running = (!ends_first).then_some(first);
            drop(two);
            assert!(order.begin("b").is_racing);
            drop(three);
            assert!(!order.begin("b").is_racing);
        }
    }

    #[test]
    fn loops_and_lists_may_share_a_name() {
        let order = Order::default();
        for _ in 0..3 {
            assert!(!order.begin("a").is_racing);
            let list = ["a", "b", "b"].map(|name| order.begin(name));
            assert!(list.iter().all(|call| !call.is_racing));
        }
    }
}
