//! Limits and timeouts of this crate.

use std::time::Duration;

pub(crate) use tidemill_types::limits::ENTRY_BYTES_MAX;

/// Maximum size of the entries in one append message, in bytes. A single larger entry is allowed.
pub(crate) const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of entries in one append message.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 512;
/// Maximum size of the entries that are read from the log at once to be applied, in bytes. A single larger entry is
/// allowed.
pub(crate) const APPLY_READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// When the batches in one write of the state reach this size, in bytes, no more entries are added to it.
pub(crate) const APPLY_WRITE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a write of the state on Raft's own thread, in bytes. It goes to memory and takes 1 or 2 ms, so that
/// heartbeats are still in time. With 0, every write would use another thread.
pub(crate) const APPLY_WRITE_SMALL_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of entries that are applied in one write of the state.
pub(crate) const APPLY_WRITE_ENTRIES_MAX: usize = 1_024;
/// Maximum size of a message between nodes, in bytes: the largest entry, and space for the rest of the message.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = ENTRY_BYTES_MAX + 64 * 1024;
/// Maximum number of append messages without an answer, for each follower and partition. openraft's buffer at the
/// receiver has the same size.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Maximum size of these messages together, in bytes. A single larger message is allowed. All partitions of a node write to one log,
/// so the others wait behind this much of a follower that catches up.
pub(crate) const APPENDS_IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A leader proposes nothing while this many requests of its node wait for the disk. Its followers would commit without it.
pub(crate) const BACKLOG_COMMANDS_MAX: u64 = 1_024;
/// A leader proposes nothing while this many bytes of its node wait for the disk.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// No partition appends entries while this many requests of its node wait for the disk. The rest of the store's queue is for
/// votes, truncations and purges, of which each partition has one at a time.
pub(crate) const BACKLOG_APPENDS_MAX: u64 = 2_048;
/// Snapshot files are sent in parts of this size, in bytes.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum number of heartbeats that wait to be sent to one node. Each partition has one at a time.
pub(crate) const HEARTBEATS_WAITING_MAX: usize = 1_024;
/// Maximum number of requests at the same time on one connection to the peer port. Tenants have no shares of them, so it is far
/// above the limits that they do share, such as that of waiting calls.
pub(crate) const PEER_STREAMS_MAX: u32 = 1024 * 1024;
/// The HTTP/2 window of a connection to the peer port, in bytes. A request that waits keeps up to 1 MiB of it, for example while
/// its tenant has no turn. So it must exceed the memory in which the other node keeps all requests of its clients.
pub(crate) const PEER_WINDOW_BYTES: u32 = i32::MAX.unsigned_abs();
/// Maximum time to connect to another node.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for a TLS handshake and the first byte of the first request.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections to the peer port. Each other node has three, and at times a few more.
pub(crate) const PEER_CONNECTIONS_MAX: usize = 1_024;
/// Maximum number of partitions in a cluster. The higher 16-bit numbers are reserved.
pub(crate) const PARTITIONS_MAX: u16 = 1_024;
/// Maximum number of members in a bootstrap list.
pub(crate) const MEMBERS_MAX: usize = 64;
/// Minimum number of replicas in a plan. With fewer, a partition would not survive the loss of a node.
pub(crate) const REPLICAS_MIN: u32 = 3;
/// Maximum number of partitions that are copied to new replicas at the same time. Each node receives one at a time.
pub(crate) const COPIES_MAX: usize = 2;
/// Maximum number of removed voters whose ids the members remember. If there are more, the oldest are forgotten.
pub(crate) const REMOVED_IDS_MAX: usize = 1_024;
/// Maximum length of an address or a cluster name, in characters.
pub(crate) const NAME_CHARS_MAX: usize = 255;
/// Maximum number of messages that wait for openraft's core, for each partition. Reached only if the core stalls.
pub(crate) const ENGINE_MESSAGES_MAX: u64 = 8_192;
/// Maximum number of commands that wait for the state machine of a partition.
pub(crate) const STATE_MACHINE_COMMANDS_MAX: u64 = 1_024;
/// A leader reports a commit to its followers together with new entries. If there are none, it waits this long for
/// some, then reports the commit alone. A client that starts one execution after another has then usually sent its next
/// request.
pub(crate) const COMMIT_WAIT: Duration = Duration::from_millis(2);
/// How long after the last answer of a majority a leader reads without asking again. The others refuse to vote only for their own
/// `election_max`, which may still be this default while the leader has a longer one.
pub(crate) const READ_LEASE_MAX: Duration = Duration::from_millis(800);
/// Maximum time to send and install a snapshot, in the first attempt. See [`patience`].
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum time for a follower's answer to an append message, including the follower's fsync.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for which a replica that returns waits for the comparison of its journal. Less than [`APPEND_TIMEOUT`].
pub(crate) const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long a removed node may still pass on calls through its open connections. It needs some seconds to send its clients away.
pub(crate) const REMOVAL_GRACE: Duration = Duration::from_secs(10);
/// A member has caught up if it lacks at most this number of log entries. With more, a new voter would delay commits.
pub(crate) const CAUGHT_UP_LAG_MAX: u64 = 100;
/// Maximum time for which the log keeps all entries since a member's snapshot, with the transfer of the snapshot.
pub(crate) const CATCH_UP_TIMEOUT: Duration = SNAPSHOT_TIMEOUT.saturating_mul(2);
/// The log keeps these entries only while the member makes progress within this time.
pub(crate) const CATCH_UP_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum time between two parts of a snapshot, in the first attempt.
pub(crate) const SNAPSHOT_PART_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum factor for these two times.
const PATIENCE_MAX: u32 = 8;
/// Maximum number of files in a snapshot.
pub(crate) const SNAPSHOT_FILES_MAX: usize = 100_000;
/// Maximum time for one membership request to another node.
pub(crate) const MEMBER_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for a change of the members, including retries.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before a membership request is retried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A silent connection is checked after this time. If the other node does not answer within the same time again, the
/// connection is closed.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Maximum time that a stopping node waits for open requests on its peer port.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts to write state to a full disk.
pub(crate) const SPACE_PAUSE: Duration = Duration::from_millis(500);
/// A node that was restored from a backup begins its work when no node of the old cluster has answered for this time.
pub(crate) const OLD_CLUSTER_SILENCE: Duration = Duration::from_secs(5 * 60);

/// Returns the factor for the times of a snapshot's transfer after this number of failed attempts. On an overloaded machine,
/// all attempts would fail otherwise.
pub(crate) fn patience(failed: u32) -> u32 {
    2_u32.saturating_pow(failed).min(PATIENCE_MAX)
}

/// Returns how long a node waits for the next part of a snapshot. `asked` comes from the sender.
pub(crate) fn part_timeout(asked: Duration) -> Duration {
    asked.clamp(SNAPSHOT_PART_TIMEOUT, SNAPSHOT_PART_TIMEOUT * PATIENCE_MAX)
}
