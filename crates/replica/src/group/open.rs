//! Opens a partition: its store, its state machine, openraft and the background tasks.

use std::{sync::Arc, time::Duration};

use openraft::Config;
use tidemill_store::{NodeStore, StoreError};
use tidemill_types::PartitionId;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{Group, Inner, Leadership, barrier::Barriers, keeper::Keeper, proposal};
use crate::{
    ReplicaConfig, StartError,
    acknowledged::Indexes,
    codec::decode_log_id,
    history::Led,
    limits::{
        APPEND_ENTRIES_MAX, ENGINE_MESSAGES_MAX, SNAPSHOT_TIMEOUT, STATE_MACHINE_COMMANDS_MAX,
    },
    log::Log,
    machine::Machine,
    network::Network,
    raft::Raft,
    space::SpaceWatch,
    tasks::Tasks,
};

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the settings of openraft. Settings that are not listed have the defaults of the pinned version.
fn engine_config(config: &ReplicaConfig) -> Config {
    Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: millis(config.heartbeat),
        election_timeout_min: millis(config.election_min),
        election_timeout_max: millis(config.election_max),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // As long as the log contains all entries that a follower lacks, send them and no snapshot.
        replication_lag_threshold: config
            .snapshot
            .entries
            .saturating_add(config.snapshot.keep_entries)
            .saturating_mul(4),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(config.snapshot.entries),
        max_in_snapshot_log_to_keep: config.snapshot.keep_entries,
        purge_batch_size: (config.snapshot.keep_entries / 10).max(1),
        api_channel_size: Some(ENGINE_MESSAGES_MAX),
        notification_channel_size: Some(ENGINE_MESSAGES_MAX),
        state_machine_channel_size: Some(STATE_MACHINE_COMMANDS_MAX),
        // The keeper starts the heartbeats.
        enable_tick: false,
        enable_pre_vote: Some(true),
        // A former leader would become a candidate at once, before its data is compared with that of the others.
        enable_leader_restore: Some(false),
        // Pauses between two attempts to reach a member. They are short, because a member that returns gets no entries
        // before the next attempt. Heartbeats do not depend on them.
        backoff: Some("20ms 50ms 100ms 200ms ..300ms".to_owned()),
        ..Config::default()
    }
}

impl Group {
    /// Returns the error for a state that cannot be opened.
    pub(crate) fn not_opened(group: PartitionId, error: &StoreError) -> StartError {
        let reason = error.to_string();
        if error.is_shortage() {
            let reason = format!("{reason}; this is no damage: free space or raise the limit");
            return StartError::Store { group, reason };
        }
        StartError::Damaged { group, reason }
    }

    pub(crate) async fn open(
        id: PartitionId,
        replica: u64,
        config: &ReplicaConfig,
        store: &NodeStore,
        network: Network,
        space: Arc<SpaceWatch>,
        tasks: &Tasks,
    ) -> Result<Self, StartError> {
        let failed = |reason: String| StartError::Store { group: id, reason };
        let engine = engine_config(config)
            .validate()
            .map_err(|error| failed(error.to_string()))?;
        let damaged = |reason: String| StartError::Damaged { group: id, reason };
        let state = store
            .state(id)
            .map_err(|error| Self::not_opened(id, &error))?;
        let shared = Arc::clone(network.shared());
        shared.set_process(config.process);
        state.on_damage({
            let shared = Arc::clone(&shared);
            move |what| shared.set_fault(format!("its stored state is damaged: {what}"))
        });
        let machine = Machine::open(
            id,
            state.clone(),
            Arc::clone(&shared),
            Arc::from(store.dir()),
        )
        .map_err(|error| match error.downcast::<StoreError>() {
            Ok(error) => Self::not_opened(id, &error),
            Err(error) => damaged(error.to_string()),
        })?;
        let log = store.log(id);
        // A node that has never voted cannot have forgotten a promise.
        let restarted = log
            .read_vote()
            .map_err(|error| failed(error.to_string()))?
            .is_some();
        // The log is purged only up to a flushed state. RocksDB returns to an earlier flush if its manifest is cut.
        let purged = log.read_purged().ok().flatten();
        let purged = purged.and_then(|marker| decode_log_id(&marker).ok());
        if purged.is_some_and(|purged| purged.index() > shared.applied_index()) {
            let folder = store.dir().join(format!("state/{id}"));
            return Err(damaged(format!(
                "{} has lost rows or is an old copy, and the log no longer has them",
                folder.display()
            )));
        }
        let log = Log::new(log, Arc::clone(&shared));
        let raft = Raft::build(replica, Arc::new(engine), network, log.clone(), machine)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let has_copies = config.accept_old_copies.is_some();
        if has_copies {
            // openraft has read the stored value before.
            shared.acknowledged.recover(Indexes::new());
            shared.recover_led(Led::default());
            shared.await_copies();
        }
        let may_vote = !restarted && !has_copies;
        shared.set_settled(may_vote);
        raft.runtime_config().elect(may_vote);
        raft.run();
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        tasks.spawn(
            Keeper {
                replica,
                raft: raft.clone(),
                shared: Arc::clone(&shared),
                log: log.clone(),
                space: Arc::clone(&space),
                leadership: leadership_sender,
                lease: config.election_max,
                settles_at: Instant::now() + config.election_max,
            }
            .run(tasks.interval(config.heartbeat)),
        );
        let (proposals, queue) = mpsc::channel(config.proposals_waiting_max);
        tasks.spawn(proposal::submit(
            raft.clone(),
            log.clone(),
            leadership.clone(),
            queue,
        ));
        Ok(Self {
            inner: Arc::new(Inner {
                id,
                raft,
                log,
                state,
                shared,
                leadership,
                replica,
                closed: CancellationToken::new(),
                proposals,
                space,
                barriers: Barriers::default(),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_files_or_quota_is_no_damage() {
        for (text, is_damage) in [
            ("Too many open files", false),
            ("Too many open files in system", false),
            ("Disk quota exceeded", false),
            ("No such file or directory", true),
            ("Input/output error", true),
        ] {
            let error = StoreError::Io {
                what: "state: open".to_owned(),
                error: format!("IO error: While opening MANIFEST-000005: {text}"),
            };
            let error = Group::not_opened(PartitionId(1), &error);
            let found = matches!(error, StartError::Damaged { .. });
            assert_eq!(found, is_damage, "{error}");
        }
    }
}
