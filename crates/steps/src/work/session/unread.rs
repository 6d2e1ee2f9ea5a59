//! Handles tasks and answers that cannot leave a session yet.

use super::{ReceivedTask, Session, State};
use crate::work::hub::ITEMS_OF_SESSION;

impl Session {
    /// Lets a task that has no memory wait again, and all tasks behind it. They count as waiting for a credit, so
    /// [`take_overdue`](Self::take_overdue) returns them before their leases expire.
    pub fn postpone(&self, first: ReceivedTask) {
        let mut state = self.lock();
        let state = &mut *state;
        state.tasks.push_front(first);
        while let Some(received) = state.tasks.pop_back() {
            if let Some(held) = state.held.get_mut(&received.task.id) {
                (held.is_delivered, held.is_sent) = (false, false);
                state.delivered -= 1;
                state.waiting.push_front(received);
            }
        }
    }

    /// Offers the [postponed](Self::postpone) tasks to the worker again.
    pub fn resume(&self) {
        self.deliver(&mut self.lock());
    }

    /// Returns the number of results and lost leases that wait for the worker.
    pub fn answers(&self) -> usize {
        let state = self.lock();
        state.results.len() + state.lost.len()
    }

    /// Releases the places of answers that the worker is about to get.
    pub(super) fn note_reading(&self, state: &State) {
        if state.results.len() + state.lost.len() >= ITEMS_OF_SESSION {
            self.crowded.notify_one();
        }
    }

    pub(super) fn note_answer(&self, state: &State) {
        if (state.results.len() + state.lost.len()).is_multiple_of(ITEMS_OF_SESSION) {
            self.crowded.notify_one();
        }
    }
}
