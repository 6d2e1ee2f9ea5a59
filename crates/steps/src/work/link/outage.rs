//! Keeps a partition without a leader from blocking its workers.
//!
//! One stream carries a worker's messages for all partitions. If it waited for room here, its leases in the others would
//! expire. So completions without room are dropped, and get the answer `RETRY` when there is a leader again. An earlier
//! answer would only make the worker send them again and again.

use std::time::Duration;

use tidemill_leader::turns::Party;
use tidemill_proto::v1::{CompletionResult, CompletionStatus};
use tidemill_replica::Leadership;
use tidemill_shares::Share;
use tidemill_types::limits::WORKER_HOLDS_MAX;
use tokio::{sync::watch, time::timeout};

use super::{Link, ROOM_UNIT_BYTES};

/// A partition is down after this time without a leader. A usual failover is shorter.
const DOWN_AFTER: Duration = Duration::from_secs(3);

impl Link {
    /// Returns true if the partition has had no leader for some seconds.
    pub fn is_down(&self) -> bool {
        *self.down.borrow()
    }

    /// Waits until the partition has a leader. Returns `None` if the node stops.
    pub(super) async fn await_leader(
        &self,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Option<Leadership> {
        loop {
            let led = leadership.wait_for(|now| now.leader.is_some() || now.is_self);
            let Ok(led) = timeout(DOWN_AFTER, led).await else {
                self.down.send_replace(true);
                continue;
            };
            let led = *led.ok()?;
            self.down.send_replace(false);
            self.answer_dropped();
            return Some(led);
        }
    }

    /// Waits for room in the queue. Returns `None` if there is none, and the partition is down.
    pub(super) async fn room_for(&self, party: Party, bytes: usize) -> Option<Share<Party>> {
        let units = bytes.div_ceil(ROOM_UNIT_BYTES).max(1);
        if let Some(room) = self.room.try_take_many(party.clone(), units) {
            return Some(room);
        }
        // Boxed, because each completion would copy this large future several times.
        Box::pin(async {
            let mut down = self.down.subscribe();
            tokio::select! {
                biased;
                room = self.room.take_many(party, units) => Some(room),
                _ = down.wait_for(|down| *down) => None,
            }
        })
        .await
    }

    /// Remembers that a completion had no room.
    pub(super) fn drop_completion(&self, session: u64, task_id: String) {
        let mut state = self.lock();
        if state.sessions.contains_key(&session) {
            let dropped = state.dropped.entry(session).or_default();
            if dropped.len() < WORKER_HOLDS_MAX {
                dropped.insert(task_id);
            }
        }
        drop(state);
        // A leader may have come a moment ago.
        if !self.is_down() {
            self.answer_dropped();
        }
    }

    fn answer_dropped(&self) {
        let dropped = std::mem::take(&mut self.lock().dropped);
        for (session, tasks) in dropped {
            let Some(session) = self.session(session) else {
                continue;
            };
            for task_id in tasks {
                session.result(CompletionResult {
                    task_id,
                    status: CompletionStatus::Retry.into(),
                    message: "the partition had no leader".into(),
                });
            }
        }
    }
}
