//! Frees the leases of tasks that have never reached a worker whose session has ended.
//!
//! The gateway describes the session once more, with only the tasks that the worker has got. A marker follows. If the stream
//! breaks before the marker is answered, the next stream repeats the description. That is safe, because it says nothing about
//! later sessions of the worker.

use prost::Message as _;
use tidemill_proto::peer::v1::{AttachRequest, Session as PeerSession};
use tidemill_types::{TaskId, TenantId, limits::WORKER_SESSIONS_MAX};

use super::{Batch, Link, Session, State};

impl Link {
    /// Ends a session, and lets the leader free all of its leases as not begun, except those of the tasks in `holds`.
    pub fn give_back(&self, session: &Session, holds: Vec<String>) {
        let mut state = self.lock();
        state.sessions.remove(&session.id);
        let was_known = state.known_before.remove(&session.id);
        if state.known.remove(&session.id) {
            state.gone.push(session.id);
        } else if !was_known {
            return;
        }
        let mut last = session.to_peer(self.index(), true);
        // The worker has gone, so this description must restore no leases.
        (last.limit, last.first_number, last.holds) = (0, 0, holds);
        // A description names at least one function, but the leader needs no others here.
        last.serves.truncate(1);
        state.given_back.push_back(last);
    }

    /// Adds the descriptions that fit into a request, each with its marker.
    pub(super) fn send_given_back(
        &self,
        state: &mut State,
        batch: &mut Batch,
        request: &mut AttachRequest,
    ) {
        let mut fits = |next: &PeerSession| batch.admits(next.encoded_len());
        while state.given_back.front().is_some_and(&mut fits)
            && let Some(last) = state.given_back.pop_front()
        {
            let (session, tenant) = (last.id, TenantId(last.tenant));
            let (task, marker) = self.new_marker(&mut state.last_marker, tenant, session);
            request.sessions.extend([last.clone(), gone(session)]);
            state.in_flight.sent_marker(task, last);
            request.completions.push(marker);
        }
    }
}

impl State {
    /// Forgets what the leader has learned from a stream that has ended. Returns the session and the task of each completion
    /// without an answer.
    pub(super) fn end_stream(&mut self) -> Vec<(u64, TaskId)> {
        self.known_before.extend(self.known.drain());
        self.gone.clear();
        for queue in self.tenants.values_mut() {
            queue.end_stream();
        }
        let unanswered = self.in_flight.end(&mut self.given_back);
        // Streams may break again and again without an answer. The leases of further sessions expire.
        self.given_back.truncate(WORKER_SESSIONS_MAX);
        unanswered
    }
}

/// Returns the message that a session has ended.
pub(super) fn gone(id: u64) -> PeerSession {
    PeerSession {
        id,
        gone: true,
        ..PeerSession::default()
    }
}
