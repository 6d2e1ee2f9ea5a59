//! Metrics that are read only when somebody requests them: the counters of the store and the replica, and the values of
//! the process.

use std::sync::Arc;

use tidemill_replica::{GroupStats, ReplicaStats};
use tidemill_store::{Space, StoreStats};
use tidemill_types::Timestamp;

use super::{Family, Gauge, Histogram, Registry, SECONDS};
use crate::{build_id::commit, telemetry::lines_dropped};

/// Metrics that mirror counters of other modules.
pub struct Sources {
    build: Arc<Family<Gauge>>,
    cpu: Arc<Family<Gauge>>,
    memory: Arc<Gauge>,
    lines_dropped: Arc<Gauge>,
    start: Arc<Gauge>,
    disk_free: Arc<Gauge>,
    disk_size: Arc<Gauge>,
    disk_low: Arc<Gauge>,
    store: Vec<(Arc<Gauge>, ReadStore)>,
    syncs: Arc<Histogram>,
    term: Arc<Family<Gauge>>,
    leader: Arc<Family<Gauge>>,
    leader_known: Arc<Family<Gauge>>,
    last_log: Arc<Family<Gauge>>,
    committed: Arc<Family<Gauge>>,
    applied: Arc<Family<Gauge>>,
    stalled: Arc<Family<Gauge>>,
    snapshot: Arc<Family<Gauge>>,
    installed: Arc<Family<Gauge>>,
    fenced: Arc<Family<Gauge>>,
    fault: Arc<Family<Gauge>>,
    appends: Arc<Family<Gauge>>,
    heartbeats: Arc<Family<Gauge>>,
    failures: Arc<Family<Gauge>>,
    silence: Arc<Family<Gauge>>,
    lag: Arc<Family<Gauge>>,
}

type ReadStore = fn(&StoreStats) -> u64;
/// Name and help text of a metric, and the counter that it mirrors.
type StoreReading = (&'static str, &'static str, ReadStore);

/// Counters of the store. Some of them only grow, but all are gauges here, because each request sets them anew.
const STORE: &[StoreReading] = &[
    (
        "tidemill_store_fsyncs",
        "Syncs of the log since the start.",
        |s| s.syncs,
    ),
    (
        "tidemill_store_fsync_micros_max",
        "The longest write with a sync since the start, in microseconds.",
        |s| s.sync_micros_max,
    ),
    (
        "tidemill_store_appended_entries",
        "Log entries appended since the start.",
        |s| s.appended_entries,
    ),
    (
        "tidemill_store_appended_bytes",
        "Bytes of log entries appended since the start.",
        |s| s.appended_bytes,
    ),
    (
        "tidemill_store_state_writes",
        "Batches written to the state since the start.",
        |s| s.state_writes,
    ),
    (
        "tidemill_store_state_written_bytes",
        "Bytes of rows written to the state since the start.",
        |s| s.state_written_bytes,
    ),
    (
        "tidemill_store_checkpoints",
        "Checkpoints made since the start.",
        |s| s.checkpoints,
    ),
    (
        "tidemill_store_log_file_bytes",
        "Bytes of the log's table files.",
        |s| s.log_file_bytes,
    ),
    (
        "tidemill_store_log_memory_bytes",
        "Bytes of the log not yet in table files.",
        |s| s.log_memory_bytes,
    ),
    (
        "tidemill_store_state_file_bytes",
        "Bytes of the table files of all partitions' state.",
        |s| s.state_file_bytes,
    ),
    (
        "tidemill_store_state_memory_bytes",
        "Bytes of all partitions' state not yet in table files.",
        |s| s.state_memory_bytes,
    ),
    (
        "tidemill_store_block_cache_bytes",
        "Bytes in the cache of file blocks.",
        |s| s.block_cache_bytes,
    ),
];

impl Sources {
    pub(super) fn declare(r: &mut Registry) -> Self {
        const PARTITION: &[&str] = &["partition"];
        const PEER: &[&str] = &["peer"];
        Self {
            build: r.gauges(
                "tidemill_build_info",
                "Always 1. The labels have the version of the server, and the commit if it is known.",
                &["version", "commit"],
            ),
            cpu: r.gauges(
                "process_cpu_seconds",
                "CPU time used since the start, by mode.",
                &["mode"],
            ),
            memory: r.gauge("process_resident_memory_bytes", "Resident memory of the process."),
            lines_dropped: r.gauge(
                "tidemill_log_lines_dropped",
                "Log lines dropped since the start because standard error was not read fast enough, or one message came too often.",
            ),
            start: r.gauge(
                "process_start_time_seconds",
                "Start time of the process, in seconds since 1970.",
            ),
            disk_free: r.gauge(
                "tidemill_store_disk_free_bytes",
                "Free space for the data directory.",
            ),
            disk_size: r.gauge(
                "tidemill_store_disk_size_bytes",
                "Size of the file system with the data directory.",
            ),
            disk_low: r.gauge(
                "tidemill_store_disk_low_state",
                "1 if new work is rejected because the disk is nearly full.",
            ),
            store: STORE
                .iter()
                .map(|(name, help, read)| (r.gauge(name, help), *read))
                .collect(),
            syncs: r.histogram(
                "tidemill_store_fsync_duration_seconds",
                "Duration of the writes with a sync of the log. Every commit waits for one on most nodes.",
                SECONDS,
            ),
            term: r.gauges("tidemill_raft_term_count", "Raft term of the partition.", PARTITION),
            leader: r.gauges(
                "tidemill_raft_leader_state",
                "1 if this node leads the partition.",
                PARTITION,
            ),
            leader_known: r.gauges(
                "tidemill_raft_leader_known_state",
                "1 if this node knows a leader of the partition.",
                PARTITION,
            ),
            last_log: r.gauges(
                "tidemill_raft_last_log_index",
                "Index of the last entry in the log.",
                PARTITION,
            ),
            committed: r.gauges(
                "tidemill_raft_committed_index",
                "Index of the last committed entry, as reported by the partition's leader.",
                PARTITION,
            ),
            stalled: r.gauges(
                "tidemill_raft_stalled_seconds",
                "On the partition's leader: seconds since its last commit, if it has work but commits nothing. Otherwise 0.",
                PARTITION,
            ),
            applied: r.gauges(
                "tidemill_raft_applied_index",
                "Index of the last entry applied.",
                PARTITION,
            ),
            snapshot: r.gauges(
                "tidemill_raft_snapshot_index",
                "Index of the last entry in a durable snapshot.",
                PARTITION,
            ),
            installed: r.gauges(
                "tidemill_raft_snapshots_installed",
                "Snapshots received from another node and installed since the start.",
                PARTITION,
            ),
            fenced: r.gauges(
                "tidemill_raft_fenced_batches",
                "Batches of former leaders that the fence has rejected since the start.",
                PARTITION,
            ),
            fault: r.gauges(
                "tidemill_raft_fault_state",
                "1 if the partition has stopped on this node.",
                PARTITION,
            ),
            appends: r.gauges(
                "tidemill_peer_appends_sent",
                "Append messages sent since the start.",
                PEER,
            ),
            heartbeats: r.gauges(
                "tidemill_peer_heartbeats_sent",
                "Heartbeat messages sent since the start.",
                PEER,
            ),
            failures: r.gauges(
                "tidemill_peer_failures",
                "Calls to the peer that failed since the start.",
                PEER,
            ),
            silence: r.gauges(
                "tidemill_peer_silent_seconds",
                "For how long the peer has not answered. 0 while it does.",
                PEER,
            ),
            lag: r.gauges(
                "tidemill_peer_lag_entries",
                "Log entries that the peer has not confirmed yet, in that partition led by this node where it lacks most.",
                PEER,
            ),
        }
    }

    pub fn set_build(&self, started: Timestamp) {
        let version = env!("CARGO_PKG_VERSION");
        self.build.with(&[version, commit()]).set(1.0);
        // Microseconds since 1970 fit an f64 until the year 2255.
        #[allow(clippy::cast_precision_loss)]
        let seconds = started.0 as f64 / 1e6;
        self.start.set(seconds);
    }

    /// Copies the current values of all counters. Without `store`, those of the store keep their last values.
    #[allow(clippy::cast_precision_loss)] // values above 2^53 may be off by one
    pub fn read(&self, store: Option<&StoreStats>, space: Option<Space>, replica: &ReplicaStats) {
        if let Some(store) = store {
            for (gauge, read) in &self.store {
                gauge.set(read(store) as f64);
            }
            let sync_seconds = store.sync_micros as f64 / 1e6;
            self.syncs.mirror(&store.sync_buckets, sync_seconds);
        }
        if let Some(space) = space {
            self.disk_free.set(space.free as f64);
            self.disk_size.set(space.size as f64);
            self.disk_low.set(f64::from(u8::from(space.low)));
        }
        for group in &replica.groups {
            let id = group.id.to_string();
            let label = &[id.as_str()];
            self.leader
                .with(label)
                .set(f64::from(u8::from(group.is_leader)));
            self.leader_known
                .with(label)
                .set(f64::from(u8::from(group.leader.is_some())));
            let stalled = group.stall.as_ref();
            let seconds = stalled.map_or(0.0, |stall| stall.lasts.as_secs_f64());
            self.stalled.with(label).set(seconds);
            self.fault
                .with(label)
                .set(f64::from(u8::from(group.fault.is_some())));
        }
        // Without a replica, these series end. An index of 0 would look like a replica that is far behind.
        let of_replicas = |family: &Family<Gauge>, read: fn(&GroupStats) -> u64| {
            let own = replica.groups.iter().filter(|group| !group.is_absent);
            family.replace(own.map(|group| (vec![group.id.to_string()], read(group) as f64)));
        };
        of_replicas(&self.term, |group| group.term);
        of_replicas(&self.last_log, |group| group.last_log);
        of_replicas(&self.committed, |group| group.committed_index.unwrap_or(0));
        of_replicas(&self.applied, |group| group.applied);
        of_replicas(&self.snapshot, |group| group.snapshot);
        of_replicas(&self.installed, |group| group.snapshots_installed);
        of_replicas(&self.fenced, |group| group.fenced);
        for peer in &replica.peers {
            let id = peer.id.to_string();
            let label = &[id.as_str()];
            self.appends.with(label).set(peer.appends_sent as f64);
            self.heartbeats.with(label).set(peer.heartbeats_sent as f64);
            self.failures.with(label).set(peer.failures as f64);
            self.silence.with(label).set(peer.silence.as_secs_f64());
            self.lag.with(label).set(peer.lag as f64);
        }
        if let Some(process) = process() {
            self.cpu.with(&["user"]).set(process.user_seconds);
            self.cpu.with(&["system"]).set(process.system_seconds);
            self.memory.set(process.resident_bytes as f64);
        }
        self.lines_dropped.set(lines_dropped() as f64);
    }
}

struct Process {
    user_seconds: f64,
    system_seconds: f64,
    resident_bytes: u64,
}

/// Reads the values of this process from `/proc`. Returns `None` on systems without `/proc`. A clock tick is 10 ms on
/// every Linux that we support (x86-64 and arm64 with their usual kernels), so no system call is necessary.
fn process() -> Option<Process> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The process name is in parentheses and may contain spaces, so counting starts after it, with field 3.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = resident.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(Process {
        user_seconds: field(14)? / TICKS_PER_SECOND,
        system_seconds: field(15)? / TICKS_PER_SECOND,
        resident_bytes: kib * 1024,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_of_syncs_have_the_bounds_of_the_store() {
        let bounds = SECONDS.iter().map(|seconds| (seconds * 1e6).round() as u64);
        assert!(bounds.eq(tidemill_store::SYNC_BOUNDS_MICROS));
    }

    #[test]
    fn process_values_are_read_from_proc() {
        let process = process().expect("Linux has /proc");
        assert!(process.resident_bytes > 1024 * 1024);
    }
}
