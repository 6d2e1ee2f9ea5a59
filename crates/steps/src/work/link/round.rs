//! Sends what waits in rounds: first the changed sessions, then the completions, then the renewals.
//!
//! A completion must not overtake earlier messages about its session. But it must not wait for later ones either, or workers
//! that keep changing their credits would hold back the completions of all tenants.
//!
//! The leader reads the stream in order. So each tenant may have only [`REPORTS_IN_FLIGHT_MAX`] completions on it without an
//! answer, and the same number of renewals. Its others wait here, where those of other tenants overtake them. The streams of its
//! workers are read until its room is used up.

use std::collections::VecDeque;

use prost::Message as _;
use tidemill_proto::peer::v1::{AttachRequest, SessionRenewal};
use tidemill_types::{TenantId, limits::REPORTS_IN_FLIGHT_MAX};

use super::{Link, Queued, State};
use crate::work::batch::{self, Batch, Size as _};

/// A leader does not answer renewals. So a marker goes with each such number of them, and its answer counts for them.
pub(super) const RENEWALS_PER_MARKER: usize = REPORTS_IN_FLIGHT_MAX / 4;
/// The session of these markers. No worker has it.
pub(super) const NO_SESSION: u64 = 0;

/// Numbers of completions and renewals.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub completions: usize,
    pub renewals: usize,
}

/// The completions and renewals of one tenant that wait, oldest first.
#[derive(Default)]
pub(super) struct TenantQueue {
    pub completions: VecDeque<Queued>,
    /// Keys of [`State::renewals`].
    pub renewals: VecDeque<(u64, String)>,
    /// The unsent part of the present round. It is at the front of the queues.
    round: Counts,
    in_flight: Counts,
    /// Number of renewals in flight that have no marker yet.
    unmarked: usize,
}

impl TenantQueue {
    /// Lets further reports follow those that are answered or have waited too long.
    pub fn release(&mut self, counts: Counts) {
        self.in_flight.completions -= counts.completions;
        self.in_flight.renewals -= counts.renewals;
    }

    pub fn end_stream(&mut self) {
        (self.round, self.in_flight, self.unmarked) = (Counts::default(), Counts::default(), 0);
    }

    pub fn has_waiting(&self) -> bool {
        !self.completions.is_empty() || !self.renewals.is_empty()
    }

    /// Returns true if nothing waits here, and no answer is expected.
    pub fn is_idle(&self) -> bool {
        !self.has_waiting()
            && self.in_flight.completions == 0
            && self.in_flight.renewals == self.unmarked
    }
}

impl Link {
    /// Adds a marker for each tenant that has sent enough renewals since its last one.
    pub(super) fn mark_renewals(&self, state: &mut State, request: &mut AttachRequest) {
        for (&tenant, queue) in &mut state.tenants {
            if queue.unmarked >= RENEWALS_PER_MARKER {
                let (task, marker) = self.new_marker(&mut state.last_marker, tenant, NO_SESSION);
                let renewals = std::mem::take(&mut queue.unmarked);
                state
                    .in_flight
                    .sent_renewals((NO_SESSION, task), tenant, renewals);
                request.completions.push(marker);
            }
        }
    }
}

impl State {
    pub(super) fn queue_of(&mut self, tenant: TenantId) -> &mut TenantQueue {
        self.tenants.entry(tenant).or_default()
    }

    /// Begins a round with the messages that wait now, as far as their tenants may send them.
    pub(super) fn begin_round(&mut self) {
        self.round = std::mem::take(&mut self.unsent);
        let allowed = |waiting: usize, sent: usize| waiting.min(REPORTS_IN_FLIGHT_MAX - sent);
        for queue in self.tenants.values_mut() {
            queue.round = Counts {
                completions: allowed(queue.completions.len(), queue.in_flight.completions),
                renewals: allowed(queue.renewals.len(), queue.in_flight.renewals),
            };
        }
    }

    /// Adds as much of the round to a request as fits. Returns true if the round is over. `link` is the index of the link.
    pub(super) fn send_round(
        &mut self,
        link: usize,
        batch: &mut Batch,
        request: &mut AttachRequest,
    ) -> bool {
        self.send_sessions(link, batch, request)
            && self.send_completions(batch, request)
            && self.send_renewals(batch, request)
    }

    fn send_sessions(
        &mut self,
        link: usize,
        batch: &mut Batch,
        request: &mut AttachRequest,
    ) -> bool {
        while let Some(&id) = self.round.first() {
            if let Some(session) = self.sessions.get(&id) {
                let update = session.to_peer(link, !self.known.contains(&id));
                if !batch.admits(update.encoded_len()) {
                    return false;
                }
                self.known.insert(id);
                request.sessions.push(update);
            }
            self.round.pop_first();
        }
        true
    }

    fn send_completions(&mut self, batch: &mut Batch, request: &mut AttachRequest) -> bool {
        for (&tenant, queue) in &mut self.tenants {
            request
                .completions
                .reserve(queue.round.completions.min(batch::ITEMS));
            while queue.round.completions > 0
                && let Some(next) = queue.completions.pop_front()
            {
                if !batch.admits(next.completion.encoded_len()) {
                    queue.completions.push_front(next);
                    return false;
                }
                queue.round.completions -= 1;
                queue.in_flight.completions += 1;
                let key = (next.completion.session, next.task);
                self.in_flight.sent(key, tenant, next.invalid, next.room);
                request.completions.push(next.completion);
            }
        }
        true
    }

    fn send_renewals(&mut self, batch: &mut Batch, request: &mut AttachRequest) -> bool {
        for queue in self.tenants.values_mut() {
            while queue.round.renewals > 0
                && let Some(key) = queue.renewals.front()
            {
                let renewing = self.renewals.get(key);
                if renewing.is_some_and(|next| !batch.admits(next.renewal.size())) {
                    return false;
                }
                let (session, renewing) = (key.0, self.renewals.remove(key));
                queue.renewals.pop_front();
                queue.round.renewals -= 1;
                queue.in_flight.renewals += 1;
                queue.unmarked += 1;
                request.renewals.extend(renewing.map(|next| SessionRenewal {
                    session,
                    renewal: Some(next.renewal),
                    tenant: next.tenant.0,
                    account: next.account.to_string(),
                    token: next.token,
                }));
            }
        }
        true
    }
}
