//! Sends what waits in rounds: first the changed sessions, then the completions, then the renewals.
//!
//! A completion must not overtake earlier messages about its session. But it must not wait for later ones either, or workers
//! that keep changing their credits would hold back the completions of all tenants.

use std::collections::BTreeSet;

use prost::Message as _;
use tidemill_proto::peer::v1::{AttachRequest, SessionRenewal};

use super::State;
use crate::work::batch::{self, Batch, Size as _};

/// The unsent part of a round. A round has the messages that were waiting when it began.
#[derive(Default)]
pub(super) struct Round {
    sessions: BTreeSet<u64>,
    /// These are at the front of their queues.
    completions: usize,
    renewals: usize,
}

impl State {
    pub(super) fn begin_round(&mut self) {
        self.round = Round {
            sessions: std::mem::take(&mut self.unsent),
            completions: self.completions.len(),
            renewals: self.renewals_order.len(),
        };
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
        while let Some(&id) = self.round.sessions.first() {
            if let Some(session) = self.sessions.get(&id) {
                let update = session.to_peer(link, !self.known.contains(&id));
                if !batch.admits(update.encoded_len()) {
                    return false;
                }
                self.known.insert(id);
                request.sessions.push(update);
            }
            self.round.sessions.pop_first();
        }
        true
    }

    fn send_completions(&mut self, batch: &mut Batch, request: &mut AttachRequest) -> bool {
        request
            .completions
            .reserve(self.round.completions.min(batch::ITEMS));
        while self.round.completions > 0
            && let Some(next) = self.completions.pop_front()
        {
            if !batch.admits(next.completion.encoded_len()) {
                self.completions.push_front(next);
                return false;
            }
            self.round.completions -= 1;
            let key = (next.completion.session, next.task);
            self.in_flight.sent(key, next.invalid, next.room);
            request.completions.push(next.completion);
        }
        true
    }

    fn send_renewals(&mut self, batch: &mut Batch, request: &mut AttachRequest) -> bool {
        while self.round.renewals > 0
            && let Some(key) = self.renewals_order.front()
        {
            let renewing = self.renewals.get(key);
            if renewing.is_some_and(|next| !batch.admits(next.renewal.size())) {
                return false;
            }
            let (session, renewing) = (key.0, self.renewals.remove(key));
            self.renewals_order.pop_front();
            self.round.renewals -= 1;
            request.renewals.extend(renewing.map(|next| SessionRenewal {
                session,
                renewal: Some(next.renewal),
                tenant: next.tenant.0,
                account: next.account.to_string(),
                token: next.token,
            }));
        }
        true
    }
}
