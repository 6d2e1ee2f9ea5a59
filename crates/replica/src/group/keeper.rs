//! Watches one partition: reports its leader, starts snapshots, records how far the members are, and detects that
//! openraft has stopped.
//!
//! The keeper also replaces openraft's timer for heartbeats. That one fires at other moments in each partition, so the
//! heartbeats of a node could not share a message.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use openraft::{Instant as _, ServerState, async_runtime::WatchReceiver, errors::Fatal};
use tokio::{
    sync::watch,
    time::{Instant, Interval},
};

use super::Leadership;
use crate::{
    log::Log,
    raft::{Raft, Types},
    replica_id::node_of,
    shared::{ELECTION_MAX, Shared},
    space::SpaceWatch,
};

/// While disk space is scarce, the state is made durable after this many bytes.
const SCARCE_SNAPSHOT_BYTES: u64 = 8 << 20;

/// How far [`Keeper::trim`] is.
#[derive(Default)]
struct Trimmed {
    /// The value of [`Shared::applied_bytes`] at which the next snapshot is due.
    snapshot_at: u64,
    purged_to: u64,
}

pub(super) struct Keeper {
    pub replica: u64,
    pub raft: Raft,
    pub shared: Arc<Shared>,
    pub log: Log,
    pub space: Arc<SpaceWatch>,
    pub leadership: watch::Sender<Leadership>,
    /// If this node is the leader, it reports that only while a majority has answered within this time. It reports
    /// another leader only while that leader has sent a message within twice this time.
    pub lease: Duration,
    /// When a restarted node may vote again; see [`Shared::is_settled`].
    pub settles_at: Instant,
}

impl Keeper {
    /// Runs until openraft or the partition has stopped. `beat` fires once for each heartbeat.
    pub async fn run(self, mut beat: Interval) {
        let mut server = self.raft.server_metrics();
        let mut data = self.raft.data_metrics();
        let mut boundary = 0;
        let mut trimmed = Trimmed::default();
        let mut led_at = Instant::now();
        let elects_for = ELECTION_MAX.max(self.lease * 5);
        loop {
            let unsure = self.is_unsure();
            // The beat comes first, so that other events cannot delay heartbeats.
            tokio::select! {
                biased;
                _ = beat.tick() => {
                    let leads = server.borrow_watched().state == ServerState::Leader;
                    if leads && self.raft.trigger().heartbeat().await.is_err() {
                        break;
                    }
                }
                changed = server.changed() => if changed.is_err() { break },
                // These metrics change often. They are only needed until a majority has answered a new leader.
                changed = data.changed(), if unsure => if changed.is_err() { break },
                () = self.shared.wake.notified() => {}
            }
            if self.shared.take_snapshot_due() && self.snapshot(&mut boundary).await.is_err() {
                break;
            }
            if self.space.is_scarce() && self.trim(&mut trimmed).await.is_err() {
                break;
            }
            let may_settle =
                !self.shared.is_settled() && self.shared.fault().is_none() && self.may_use_copy();
            if may_settle && (Instant::now() >= self.settles_at || self.is_alone()) {
                self.shared.set_settled(true);
                self.raft.runtime_config().elect(true);
            }
            self.follow_members();
            let now = self.leadership();
            if now.leader.is_some() {
                self.shared.forget_outdated();
                led_at = Instant::now();
            }
            let is_leaderless = led_at.elapsed() >= elects_for;
            self.shared.is_leaderless.store(is_leaderless, Relaxed);
            self.leadership.send_if_modified(|reported| {
                let modified = *reported != now;
                *reported = now;
                modified
            });
            if let Err(Fatal::StorageError(_) | Fatal::Panicked) =
                self.raft.metrics().borrow_watched().running_state
            {
                break;
            }
            if self.shared.fault().is_some() {
                // `handover::while_unfit` transfers the leadership. This node must not be elected again.
                self.raft.runtime_config().elect(false);
                break;
            }
        }
        // A leader must send heartbeats until it has handed over.
        self.raft.runtime_config().tick(true);
        if let Err(fatal @ (Fatal::StorageError(_) | Fatal::Panicked)) =
            &self.raft.metrics().borrow_watched().running_state
        {
            self.shared.set_fault(fatal.to_string());
        }
        self.leadership.send_replace(Leadership::default());
    }

    /// Records how much of the log each member has, if this node is the leader. On all nodes, stores what the members
    /// have acknowledged.
    fn follow_members(&self) {
        let (matched, committed, last) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let replication = metrics.replication.iter().flatten();
            let matched: BTreeMap<u64, u64> = replication
                .map(|(member, matched)| (*member, matched.map_or(0, |id| id.index())))
                .collect();
            let committed = metrics.cluster_committed.map_or(0, |id| id.index());
            (matched, committed, metrics.last_log_index.unwrap_or(0))
        };
        if self.space.is_low() {
            self.shared.catching_up.give_up();
        } else {
            self.shared.catching_up.update(&matched, last);
        }
        if !matched.is_empty() {
            // A later leader may replace entries that are not committed.
            let acknowledged = matched
                .into_iter()
                .map(|(member, index)| (member, index.min(committed)))
                .collect();
            self.shared.acknowledged.learn(&acknowledged);
        }
        self.log.save_acknowledged();
    }

    /// Makes the state durable after enough bytes were applied. Then purges the log entries that the previous durable
    /// state already contained. openraft alone would keep a fixed number of entries, whatever their size.
    async fn snapshot(&self, boundary: &mut u64) -> Result<(), Fatal<Types>> {
        let before = std::mem::replace(boundary, *self.shared.applied().borrow());
        self.raft.trigger().snapshot().await?;
        if before > 0 {
            self.raft.trigger().purge_log(before).await?;
        }
        Ok(())
    }

    /// Purges all entries that no member needs. The others stay, because a snapshot would need even more space.
    async fn trim(&self, trimmed: &mut Trimmed) -> Result<(), Fatal<Types>> {
        let bytes = self.shared.applied_bytes.load(Relaxed);
        if bytes > trimmed.snapshot_at && !self.space.is_critical() {
            trimmed.snapshot_at = bytes + SCARCE_SNAPSHOT_BYTES;
            self.raft.trigger().snapshot().await?;
        }
        let to = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let others = metrics
                .membership_config
                .nodes()
                .filter(|(id, _)| **id != self.replica);
            let acknowledged = others.map(|(id, _)| self.shared.acknowledged.by(*id));
            acknowledged.fold(metrics.snapshot.map_or(0, |id| id.index()), u64::min)
        };
        if to > trimmed.purged_to {
            trimmed.purged_to = to;
            self.raft.trigger().purge_log(to).await?;
        }
        Ok(())
    }

    /// Returns whether enough is known about the copies of the other nodes to take part in elections.
    fn may_use_copy(&self) -> bool {
        if self.is_alone() {
            // It would elect itself, so no other voter compares the copies.
            return self.shared.has_newest_copy(self.shared.started_with());
        }
        !self.shared.awaits_others() || self.leadership.borrow().leader.is_some()
    }

    /// Returns whether this node is the only voter, so that no other node can be the leader.
    fn is_alone(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        server.membership_config.voter_ids().eq([self.replica])
    }

    /// Returns whether this node was elected but has not yet reported itself as leader.
    fn is_unsure(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
            && !self.leadership.borrow().is_self
    }

    fn leadership(&self) -> Leadership {
        let (term, state, leader, voters) = {
            let server = self.raft.server_metrics();
            let server = server.borrow_watched();
            (
                server.vote.leader_id.term,
                server.state,
                server.current_leader,
                server.membership_config.voter_ids().count(),
            )
        };
        let none = Leadership {
            leader: None,
            is_self: false,
            term,
        };
        if state == ServerState::Leader && leader == Some(self.replica) {
            // openraft rejects proposals before a majority has answered a new leader, and when the majority has been
            // silent for too long.
            let silent = self
                .raft
                .data_metrics()
                .borrow_watched()
                .last_quorum_acked
                .as_ref()
                .map_or(Duration::MAX, |at| at.elapsed());
            if voters > 1 && silent > self.lease {
                return none;
            }
            return Leadership {
                leader: Some(node_of(self.replica)),
                is_self: true,
                term,
            };
        }
        match (leader, self.shared.heard()) {
            // After a restart, `leader` is still the one from before. It counts only after it has sent a message.
            (Some(leader), Some(heard))
                if (heard.term, heard.node) == (term, leader)
                    && leader != self.replica
                    && heard.at.elapsed() <= self.lease * 2 =>
            {
                Leadership {
                    leader: Some(node_of(leader)),
                    is_self: false,
                    term,
                }
            }
            _ => none,
        }
    }
}
