//! Lets completions keep their room until the leader has answered them.
//!
//! The stream to another node accepts gigabytes, and the leader reads it in order. If sending freed the room, one worker could
//! put any amount of work before the completions of all other tenants.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    convert::Infallible,
    time::Duration,
};

use tidemill_leader::turns::Party;
use tidemill_shares::Share;

use super::Link;

const TICK: Duration = Duration::from_secs(1);
/// A completion loses its room after this number of ticks. Some get no answer, such as those of an execution that is set aside.
pub(super) const TICKS_MAX: u64 = 5;

/// The room of the completions that were sent on the present stream and have no answer yet.
#[derive(Default)]
pub(super) struct InFlight {
    /// Oldest first, each with the tick at which it was sent. Task ids would not do as keys, because a worker may repeat them.
    by_session: HashMap<u64, VecDeque<(u64, Share<Party>)>>,
    ticks: u64,
}

impl InFlight {
    pub fn sent(&mut self, session: u64, room: Share<Party>) {
        let rooms = self.by_session.entry(session).or_default();
        rooms.push_back((self.ticks, room));
    }

    /// Frees the room of a session's oldest completion.
    pub fn answered(&mut self, session: u64) {
        if let Entry::Occupied(mut rooms) = self.by_session.entry(session) {
            rooms.get_mut().pop_front();
            if rooms.get().is_empty() {
                rooms.remove();
            }
        }
    }

    /// Frees the room of the completions that have waited too long.
    pub fn tick(&mut self) {
        self.ticks += 1;
        let now = self.ticks;
        self.by_session.retain(|_, rooms| {
            rooms.retain(|(sent_at, _)| now - *sent_at < TICKS_MAX);
            !rooms.is_empty()
        });
    }
}

impl Link {
    /// Frees the room of completions without an answer, until it is dropped.
    pub(super) async fn expire_in_flight(&self) -> Infallible {
        loop {
            tokio::time::sleep(TICK).await;
            self.lock().in_flight.tick();
        }
    }
}
