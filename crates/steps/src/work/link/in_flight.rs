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
use tidemill_types::{TaskId, TenantId};

use super::{
    Link, State,
    round::{Counts, TenantQueue},
};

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
    /// The oldest copy of the completion that still has room.
    first: Option<Sent>,
    /// Further copies, oldest first. They are rare, so most completions allocate nothing here.
    later: VecDeque<Sent>,
    /// Why the completion is invalid. The leader received a failure of the step instead.
    invalid: Option<String>,
    /// The description of an ended session whose arrival this marker confirms.
    given_back: Option<Box<PeerSession>>,
}

/// One copy of a completion on the stream.
struct Sent {
    tick: u64,
    tenant: TenantId,
    /// The reports of the tenant that the answer confirms.
    counts: Counts,
    _room: Option<Share<Party>>,
}

impl Unanswered {
    fn push(&mut self, sent: Sent) {
        if self.first.is_none() {
            self.first = Some(sent);
        } else {
            self.later.push_back(sent);
        }
    }

    fn pop(&mut self) -> Option<Sent> {
        std::mem::replace(&mut self.first, self.later.pop_front())
    }
}

impl InFlight {
    #[cfg(test)]
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    pub fn sent(
        &mut self,
        key: (u64, TaskId),
        tenant: TenantId,
        invalid: Option<String>,
        room: Share<Party>,
    ) {
        let unanswered = self.unanswered.entry(key).or_default();
        unanswered.push(Sent {
            tick: self.ticks,
            tenant,
            counts: Counts {
                completions: 1,
                renewals: 0,
            },
            _room: Some(room),
        });
        unanswered.invalid = invalid;
    }

    /// Remembers the marker whose answer counts for this number of renewals.
    pub fn sent_renewals(&mut self, key: (u64, TaskId), tenant: TenantId, renewals: usize) {
        self.unanswered.entry(key).or_default().push(Sent {
            tick: self.ticks,
            tenant,
            counts: Counts {
                completions: 0,
                renewals,
            },
            _room: None,
        });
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
        let tenants = &mut self.tenants;
        let is_old = |sent: &Sent| now - sent.tick >= TICKS_MAX;
        let mut has_room = false;
        self.in_flight.unanswered.retain(|(session, _), copies| {
            while copies.first.as_ref().is_some_and(is_old)
                && let Some(sent) = copies.pop()
            {
                tenants.entry(sent.tenant).or_default().release(sent.counts);
            }
            has_room |= copies.first.is_some();
            // An open session still needs its `RETRY` if the stream ends.
            copies.first.is_some() || copies.given_back.is_some() || sessions.contains_key(session)
        });
        tenants.retain(|_, queue| !queue.is_idle());
        has_room
    }
}

impl Link {
    /// Frees the room of a completion that the leader has answered. Returns the reason if the completion was invalid.
    pub(super) fn note_answer(&self, session: u64, task_id: &str) -> Option<String> {
        let task: TaskId = task_id.parse().ok()?;
        let mut state = self.lock();
        let state = &mut *state;
        let Entry::Occupied(mut copies) = state.in_flight.unanswered.entry((session, task)) else {
            return None;
        };
        if let Some(sent) = copies.get_mut().pop() {
            let queue = state.tenants.entry(sent.tenant).or_default();
            queue.release(sent.counts);
            if queue.has_waiting() {
                self.news.notify_one();
            }
        }
        if copies.get().first.is_none() {
            return copies.remove().invalid;
        }
        copies.get().invalid.clone()
    }

    /// Frees the room of completions without an answer, until it is dropped. Sets no timer while none has room.
    pub(super) async fn expire_in_flight(&self) -> Infallible {
        loop {
            self.sent.notified().await;
            let mut has_room = true;
            while has_room {
                tokio::time::sleep(TICK).await;
                let mut state = self.lock();
                has_room = state.tick();
                if state.tenants.values().any(TenantQueue::has_waiting) {
                    self.news.notify_one();
                }
            }
        }
    }
}
