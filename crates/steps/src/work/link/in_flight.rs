//! Remembers the completions that the present leader has not answered, and lets them keep their room.
//!
//! The stream to another node accepts gigabytes, and the leader reads it in order. If sending freed the room, one worker could
//! put any amount of work before the completions of all other tenants.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    convert::Infallible,
    time::Duration,
};

use tidemill_leader::turns::Party;
use tidemill_proto::peer::v1::Session as PeerSession;
use tidemill_shares::Share;
use tidemill_types::TaskId;

use super::{Link, State};

const TICK: Duration = Duration::from_secs(1);
/// A completion loses its room after this number of ticks. Some get no answer, such as those of an execution that is set aside.
pub(super) const TICKS_MAX: u64 = 5;

/// The completions that were sent on the present stream and have no answer yet.
#[derive(Default)]
pub(super) struct InFlight {
    /// By session and task, because a worker may name the task of another one.
    unanswered: HashMap<(u64, TaskId), Unanswered>,
    ticks: u64,
}

#[derive(Default)]
struct Unanswered {
    /// One for each time that the worker has sent the completion, with the tick of that time. Oldest first.
    rooms: VecDeque<(u64, Share<Party>)>,
    /// Why the completion is invalid. The leader received a failure of the step instead.
    invalid: Option<String>,
    /// The description of an ended session whose arrival this marker confirms.
    given_back: Option<Box<PeerSession>>,
}

impl InFlight {
    #[cfg(test)]
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    pub fn sent(&mut self, key: (u64, TaskId), invalid: Option<String>, room: Share<Party>) {
        let unanswered = self.unanswered.entry(key).or_default();
        unanswered.rooms.push_back((self.ticks, room));
        unanswered.invalid = invalid;
    }

    /// Remembers the marker behind the last description of an ended session. It has no room.
    pub fn sent_marker(&mut self, task: TaskId, last: PeerSession) {
        let unanswered = self.unanswered.entry((last.id, task)).or_default();
        unanswered.given_back = Some(Box::new(last));
    }

    /// Forgets everything. Adds the unconfirmed descriptions to `given_back`, and returns the keys of all other completions.
    pub fn end(&mut self, given_back: &mut VecDeque<PeerSession>) -> Vec<(u64, TaskId)> {
        let mut keys = Vec::new();
        for (key, unanswered) in std::mem::take(&mut self.unanswered) {
            match unanswered.given_back {
                Some(last) => given_back.push_back(*last),
                None => keys.push(key),
            }
        }
        keys
    }
}

impl State {
    /// Frees the room of the completions that have waited too long. Returns true if others still have room.
    pub(super) fn tick(&mut self) -> bool {
        self.in_flight.ticks += 1;
        let (now, sessions) = (self.in_flight.ticks, &self.sessions);
        let mut has_room = false;
        self.in_flight.unanswered.retain(|(session, _), sent| {
            sent.rooms.retain(|(sent_at, _)| now - *sent_at < TICKS_MAX);
            has_room |= !sent.rooms.is_empty();
            // An open session still needs its `RETRY` if the stream ends.
            !sent.rooms.is_empty() || sent.given_back.is_some() || sessions.contains_key(session)
        });
        has_room
    }
}

impl Link {
    /// Frees the room of a completion that the leader has answered. Returns the reason if the completion was invalid.
    pub(super) fn note_answer(&self, session: u64, task_id: &str) -> Option<String> {
        let task: TaskId = task_id.parse().ok()?;
        let mut state = self.lock();
        let Entry::Occupied(mut sent) = state.in_flight.unanswered.entry((session, task)) else {
            return None;
        };
        sent.get_mut().rooms.pop_front();
        if sent.get().rooms.is_empty() {
            return sent.remove().invalid;
        }
        sent.get().invalid.clone()
    }

    /// Frees the room of completions without an answer, until it is dropped. Sets no timer while none has room.
    pub(super) async fn expire_in_flight(&self) -> Infallible {
        loop {
            self.sent.notified().await;
            let mut has_room = true;
            while has_room {
                tokio::time::sleep(TICK).await;
                has_room = self.lock().tick();
            }
        }
    }
}
