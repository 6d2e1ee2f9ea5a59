//! Table 0x70: the journal. It has exactly one record for each change, without gaps and chained by hash.
//!
//! Key: sequence number, 8 bytes big-endian, from 1. Value: [`JournalEntry`]. [`JournalRecord`] has the field numbers
//! of `tidemill.v1.JournalRecord`, so the public protobuf definition can read it.

use bytes::Bytes;
use chacha20::{
    ChaCha20Rng,
    rand_core::{Rng as _, SeedableRng as _},
};
use data_encoding::HEXLOWER;
use tidemill_types::{ExecutionId, FlowId, PartitionId, TenantId, Timestamp};

use crate::{
    key::{self, Key, Table},
    wire::{Field as _, Hash, Salt, Stored as _, put_nested, put_slice, stored},
};

stored! {
    /// One change: what happened, what it concerned and who caused it. See `proto/tidemill/v1/journal.proto`.
    pub struct JournalRecord {
        /// Number of the record in its partition, from 1 and without gaps.
        seq: u64 = 1,
        /// The leader's time. Decreases only in a record of the kind [`TIME_SET_BACK`](kind::TIME_SET_BACK).
        at: Timestamp = 2,
        /// Number of the partition.
        partition: u32 = 3,
        /// One of [`kind`].
        kind: String = 4,
        /// The caller, such as `client` or `user:7`, or else `worker:NAME` or `system`.
        actor: String = 5,
        /// The hash of the client's request id, see [`hashed_request_id`]. Empty if no request caused the change.
        /// Older releases have written the id itself.
        request_id: String = 6,
        /// The flow that the change concerns.
        flow: Option<FlowId> = 7,
        /// The execution that the change concerns.
        execution: Option<ExecutionId> = 8,
        /// Step number plus 1; 0 if the record does not concern a step.
        step: u32 = 9,
        /// Attempt number of the step.
        attempt: u32 = 10,
        /// Id of the step's flow node.
        node: String = 11,
        /// Flow version.
        version: u32 = 12,
        /// SHA-256 of a document, or the [keyed hash](crate::table::ExecutionRow::keyed_hash) of a message.
        payload_hash: Option<Hash> = 13,
        /// Error code or reason.
        detail: String = 14,
        /// A number whose meaning depends on the kind.
        number: u64 = 15,
        /// The tenant of the flow or execution. Records about the partition itself belong to the tenant `default`.
        tenant: TenantId = 16,
        /// Nobody can guess a record from its hash, because nobody can guess these bytes. See [`SaltSeed`].
        salt: Salt = 17,
    }
}

stored! {
    /// A record's bytes and its hash in the chain.
    pub struct JournalEntry {
        /// The encoded [`JournalRecord`], exactly as hashed.
        record: Bytes = 1,
        /// The end of the chain after this record, see [`chain`].
        hash: Hash = 2,
    }
}

/// The beginning of a [`hashed_request_id`].
pub const REQUEST_HASH: &str = "sha256:";

/// The kinds of records, each named `subject.event`.
pub mod kind {
    /// An administrator was created with a first token. `detail` names the user and the tenant.
    pub const ADMIN_CREATED: &str = "admin.created";
    /// An administrator who had lost access got a new token. `detail` names the user and the tenant.
    pub const ADMIN_RECOVERED: &str = "admin.recovered";
    /// Attempts to log in as a user have failed. `detail` is the user's name, `number` the number of attempts.
    pub const LOGIN_FAILED: &str = "user.login_failed";
    /// A tenant got a new key for its secrets. `number` is the number of the key, `detail` the id of the root key.
    pub const SEAL_CREATED: &str = "seal.created";
    /// The provider of a connection has issued new tokens. `detail` names the connection, `number` is the life of the
    /// tokens in milliseconds, or 0 if it is not known.
    pub const CONNECTION_RENEWED: &str = "connection.renewed";
    /// The provider of a connection does not accept its credentials any more. `detail` names the connection.
    pub const CONNECTION_REFUSED: &str = "connection.refused";
    /// Somebody has begun to authorize a connection. `detail` names the connection.
    pub const CONNECTION_AUTHORIZING: &str = "connection.authorizing";
    /// Somebody has authorized a connection in a browser. `detail` names the connection, `number` is the life of the
    /// tokens in milliseconds, or 0 if it is not known.
    pub const CONNECTION_AUTHORIZED: &str = "connection.authorized";
    /// A client has reported an event of another program. `detail` is the event as JSON.
    pub const EVENT_RECORDED: &str = "event.recorded";
    /// A flow was created with its first draft.
    pub const FLOW_CREATED: &str = "flow.created";
    /// A flow's draft was replaced.
    pub const FLOW_MODIFIED: &str = "flow.modified";
    /// The owners of a flow were changed. `detail` lists the new ones.
    pub const FLOW_OWNERS_CHANGED: &str = "flow.owners_changed";
    /// A flow has got a deployment in another environment than `default`. `flow` is the id of the deployment. `detail` has
    /// the id of the flow, a space, and its name with the environment.
    pub const FLOW_DEPLOYED: &str = "flow.deployed";
    /// Somebody has taken a version back. `detail` is the reason.
    pub const FLOW_TAKEN_BACK: &str = "flow.taken_back";
    /// A pipeline has put a deployment into the group in `detail`.
    pub const FLOW_GROUPED: &str = "flow.grouped";
    /// A flow was deleted.
    pub const FLOW_DELETED: &str = "flow.deleted";
    /// Ledger rows were removed after their retention. `number` is the number of rows.
    pub const LEDGER_TRIMMED: &str = "schedule.ledger_trimmed";
    /// The home partition removed the last rows of a deleted flow.
    pub const FLOW_FORGOTTEN: &str = "flow.forgotten";
    /// A version was published.
    pub const FLOW_PUBLISHED: &str = "flow.published";
    /// OIH's `flow.starting`.
    pub const FLOW_STARTING: &str = "flow.starting";
    /// OIH's `flow.started`: the flow is active.
    pub const FLOW_STARTED: &str = "flow.started";
    /// OIH's `flow.stopping`.
    pub const FLOW_STOPPING: &str = "flow.stopping";
    /// OIH's `flow.stopped`: the flow is inactive.
    pub const FLOW_STOPPED: &str = "flow.stopped";
    /// OIH's `flow.failed`: the flow could not be started.
    pub const FLOW_FAILED: &str = "flow.failed";
    /// The home partition armed a flow.
    pub const FLOW_ARMED: &str = "flow.armed";
    /// The home partition disarmed a flow.
    pub const FLOW_DISARMED: &str = "flow.disarmed";
    /// OIH's `flow.executed`: an occurrence of a flow's schedule started an execution.
    pub const FLOW_EXECUTED: &str = "flow.executed";
    /// A draft was run as a trial. `version` is its number in the home partition, `payload_hash` the hash of the draft.
    pub const FLOW_TRIED: &str = "flow.tried";
    /// Somebody has set the place of a flow node with `new`.
    pub const FLOW_PLACE_SET: &str = "flow.place_set";
    /// A flow has got a signal. `detail` is its name.
    pub const SIGNAL_SENT: &str = "signal.sent";
    /// No step has waited for a signal in time. `number` is that of its `signal.sent` record.
    pub const SIGNAL_EXPIRED: &str = "signal.expired";
    /// An alert has made a notice about a flow. `detail` is its name and the state in the notice.
    pub const ALERT_NOTICED: &str = "alert.noticed";
    /// The flow of an alert has rejected a notice, or was not active for 24 hours. `detail` is the name of that flow.
    pub const ALERT_DROPPED: &str = "alert.dropped";
    /// An occurrence started no execution; `detail` gives the reason.
    pub const OCCURRENCE_SKIPPED: &str = "occurrence.skipped";
    /// An occurrence waits for the previous execution to end.
    pub const OCCURRENCE_QUEUED: &str = "occurrence.queued";
    /// A schedule was paused. It starts nothing until it is resumed.
    pub const SCHEDULE_PAUSED: &str = "schedule.paused";
    /// A schedule was resumed.
    pub const SCHEDULE_RESUMED: &str = "schedule.resumed";
    /// A backfill began.
    pub const BACKFILL_STARTED: &str = "backfill.started";
    /// A backfill has handled all of its occurrences.
    pub const BACKFILL_DONE: &str = "backfill.done";
    /// A backfill ended early because the flow was stopped.
    pub const BACKFILL_STOPPED: &str = "backfill.stopped";
    /// An execution began. (OIH's `flow.execute`.)
    pub const EXECUTION_STARTED: &str = "execution.started";
    /// An execution waits for its turn, because of its flow's `concurrency`. `number` executions with its key are ahead.
    pub const EXECUTION_QUEUED: &str = "execution.queued";
    /// The turn of an execution that has waited began.
    pub const EXECUTION_DEQUEUED: &str = "execution.dequeued";
    /// An execution ended and all of its steps are done.
    pub const EXECUTION_SUCCEEDED: &str = "execution.succeeded";
    /// An execution ended with dead steps.
    pub const EXECUTION_FAILED: &str = "execution.failed";
    /// An execution with many live steps is being cancelled or timed out in parts. It starts nothing new.
    pub const EXECUTION_ENDING: &str = "execution.ending";
    /// An execution was cancelled.
    pub const EXECUTION_CANCELLED: &str = "execution.cancelled";
    /// An execution exceeded its timeout.
    pub const EXECUTION_TIMED_OUT: &str = "execution.timed_out";
    /// Dead steps of an execution run again.
    pub const EXECUTION_REDRIVEN: &str = "execution.redriven";
    /// Somebody has deleted a finished execution before its retention ended.
    pub const EXECUTION_DELETED: &str = "execution.deleted";
    /// An execution was removed after its retention.
    pub const EXECUTION_RETIRED: &str = "execution.retired";
    /// A step was created and is pending.
    pub const STEP_SCHEDULED: &str = "step.scheduled";
    /// An attempt began: a worker has the task, or a built-in component runs it.
    pub const STEP_STARTED: &str = "step.started";
    /// A step with `waitFor` has finished its attempt and waits for an answer. `number` is the end of the wait, in
    /// milliseconds since 1970.
    pub const STEP_WAITING: &str = "step.waiting";
    /// The actor has answered a step with `waitFor`. The step's next record is its end.
    pub const STEP_ANSWERED: &str = "step.answered";
    /// A step finished and returned its messages.
    pub const STEP_SUCCEEDED: &str = "step.succeeded";
    /// An attempt failed, and another one follows.
    pub const STEP_RETRY_SCHEDULED: &str = "step.retry_scheduled";
    /// The code of a step has stored a checkpoint. `number` is the number of the step's checkpoints.
    pub const STEP_CHECKPOINTED: &str = "step.checkpointed";
    /// A step asked to run again later.
    pub const STEP_REBOUND: &str = "step.rebound";
    /// The worker's lease expired, and the step is pending again.
    pub const STEP_LEASE_EXPIRED: &str = "step.lease_expired";
    /// The worker of an expired lease has returned before another one got the step. The same attempt continues.
    pub const STEP_LEASE_RESTORED: &str = "step.lease_restored";
    /// The worker does not have the task, or has not begun it. The step is pending again at once.
    pub const STEP_LEASE_FREED: &str = "step.lease_freed";
    /// A step failed for good and followed its error edges.
    pub const STEP_FAILED: &str = "step.failed";
    /// A step failed for good and has no error edge.
    pub const STEP_DEAD: &str = "step.dead";
    /// A step was cancelled with its execution.
    pub const STEP_CANCELLED: &str = "step.cancelled";
    /// A dead step runs again.
    pub const STEP_REDRIVEN: &str = "step.redriven";
    /// Somebody has given a dead step other data. `payload_hash` is the keyed hash of its new message.
    pub const STEP_INPUT_REPLACED: &str = "step.input_replaced";
    /// Somebody has skipped a dead step. `payload_hash` is the keyed hash of its result, if it has got one.
    pub const STEP_SKIPPED: &str = "step.skipped";
    /// The delay before a retry or a rebound is over.
    pub const STEP_RESUMED: &str = "step.resumed";
    /// The partition's logic panicked and restarted from the stored rows.
    pub const PARTITION_RESTARTED: &str = "partition.restarted";
    /// A file with the records up to number `number` is in the archive. `payload_hash` is the hash of the chain after
    /// that record, `detail` the name of the file.
    pub const JOURNAL_ARCHIVED: &str = "journal.archived";
    /// The archive is lost, and a new one begins after record `number`. `detail` is the name of the last file that was lost.
    pub const JOURNAL_ARCHIVE_LOST: &str = "journal.archive_lost";
    /// The nodes removed their records up to number `number`. `payload_hash` is the hash of the chain after that record.
    /// `detail` says which of the records no archive has.
    pub const JOURNAL_REMOVED: &str = "journal.removed";
    /// The partition's time jumped forward. `number` is the size of the jump in milliseconds.
    pub const CLOCK_JUMPED: &str = "partition.clock_jumped";
    /// The partition's time was set back, because clocks had been wrong. `number` is the difference in milliseconds. Only
    /// this record may have an earlier time than the one before it.
    pub const TIME_SET_BACK: &str = "partition.time_set_back";
    /// A command that caused repeated panics is now rejected.
    pub const COMMAND_QUARANTINED: &str = "partition.command_quarantined";
    /// The partition's logic failed while it worked on an execution or a flow, and leaves it alone from now on.
    pub const WORK_SET_ASIDE: &str = "partition.work_set_aside";
}

/// The last record of a partition's chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalHead {
    /// Sequence number of the last record; 0 if there is none.
    pub seq: u64,
    /// Hash of the last record; zeros if there is none.
    pub hash: Hash,
}

/// Returns the end of the chain after a record: SHA-256 of the previous hash and the SHA-256 of the record's bytes.
///
/// The chain uses only the record's own hash. So the auditor of a tenant can verify the whole chain without seeing the
/// records of other tenants (`docs/adr/0012-tenants.md`).
#[must_use]
pub fn chain(before: Hash, record: &[u8]) -> Hash {
    Hash::of([before.0, Hash::of(record).0].as_flattened())
}

/// Returns the SHA-256 of a payload for [`JournalRecord::payload_hash`].
#[must_use]
pub fn payload_hash(payload: &[u8]) -> Hash {
    Hash::of(payload)
}

/// Returns the form of a request id in the journal, and for callers who may not see the id: `sha256:` and the hash in hex.
///
/// A caller who knows the id of a request can repeat the request and get its answer. So lists and records show only the
/// hash.
#[must_use]
pub fn hashed_request_id(request_id: &(impl AsRef<[u8]> + ?Sized)) -> String {
    let request_id: &[u8] = request_id.as_ref();
    if request_id.is_empty() {
        return String::new();
    }
    let mut text = String::with_capacity(REQUEST_HASH.len() + 64);
    text.push_str(REQUEST_HASH);
    HEXLOWER.encode_append(&Hash::of(request_id).0, &mut text);
    text
}

/// The secret from which a leader derives the salts of its records. It is random, and never stored.
///
/// Other tenants see the hash of a record. Without a salt, they could compute the hashes of all records that they think
/// possible, and find out what has happened.
#[derive(Clone, Copy, Default)]
pub struct SaltSeed(pub [u8; 32]);

impl std::fmt::Debug for SaltSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SaltSeed(…)")
    }
}

/// The salts of one partition: the key stream of ChaCha20, in pieces of 16 bytes.
pub struct Salts(ChaCha20Rng);

impl Salts {
    /// Derives the salts of a partition.
    #[must_use]
    pub fn new(seed: SaltSeed, partition: PartitionId) -> Self {
        let mut stream = ChaCha20Rng::from_seed(seed.0);
        stream.set_stream(partition.0.into());
        Self(stream)
    }

    /// Derives the secrets of a partition's executions. They come from a stream that no partition has for its records, so
    /// the salts in the journal reveal nothing about them.
    #[must_use]
    pub fn for_executions(seed: SaltSeed, partition: PartitionId) -> Self {
        let mut stream = ChaCha20Rng::from_seed(seed.0);
        stream.set_stream((1 << 32) + u64::from(partition.0));
        Self(stream)
    }

    /// Returns the salt of the record with this number. The salts of other records reveal nothing about it.
    pub fn of(&mut self, seq: u64) -> Salt {
        let word = u128::from(seq) * (size_of::<Salt>() / size_of::<u32>()) as u128;
        // Seeking drops the salts that were computed in advance.
        if self.0.get_word_pos() != word {
            self.0.set_word_pos(word);
        }
        let mut salt = Salt::default();
        self.0.fill_bytes(&mut salt.0);
        salt
    }
}

impl std::fmt::Debug for Salts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Salts").finish_non_exhaustive()
    }
}

/// A [`JournalRecord`] that has no number and time yet. It borrows its texts.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewRecord<'a> {
    /// One of [`kind`].
    pub kind: &'a str,
    /// The caller, such as `client` or `user:7`, or else `worker:NAME` or `system`.
    pub actor: &'a str,
    /// The tenant of the flow or execution.
    pub tenant: TenantId,
    /// The client's request id; empty if no request caused the change.
    pub request_id: &'a str,
    /// The flow that the change concerns.
    pub flow: Option<FlowId>,
    /// The execution that the change concerns.
    pub execution: Option<ExecutionId>,
    /// Step number plus 1; 0 if the record does not concern a step.
    pub step: u32,
    /// Attempt number of the step.
    pub attempt: u32,
    /// Id of the step's flow node.
    pub node: &'a str,
    /// Flow version.
    pub version: u32,
    /// See [`JournalRecord::payload_hash`].
    pub payload_hash: Option<Hash>,
    /// Error code or reason.
    pub detail: &'a str,
    /// A number whose meaning depends on the kind.
    pub number: u64,
    /// Makes the hash of the record impossible to guess.
    pub salt: Salt,
}

impl JournalRecord {
    /// Returns the record without its number, time and partition.
    #[must_use]
    pub fn as_new(&self) -> NewRecord<'_> {
        NewRecord {
            kind: &self.kind,
            actor: &self.actor,
            tenant: self.tenant,
            request_id: &self.request_id,
            flow: self.flow,
            execution: self.execution,
            step: self.step,
            attempt: self.attempt,
            node: &self.node,
            version: self.version,
            payload_hash: self.payload_hash,
            detail: &self.detail,
            number: self.number,
            salt: self.salt,
        }
    }
}

impl<'a> NewRecord<'a> {
    /// Starts a record of a kind, caused by `actor`.
    #[must_use]
    pub fn of(kind: &'a str, actor: &'a str) -> Self {
        Self {
            kind,
            actor,
            ..Self::default()
        }
    }

    /// Writes the record as the fields of a [`JournalRecord`].
    fn put_fields(&self, seq: u64, at: Timestamp, partition: PartitionId, out: &mut Vec<u8>) {
        let text = |tag, text: &str, out: &mut Vec<u8>| {
            if !text.is_empty() {
                put_slice(tag, text.as_bytes(), out);
            }
        };
        seq.put(1, out);
        at.put(2, out);
        u32::from(partition.0).put(3, out);
        text(4, self.kind, out);
        text(5, self.actor, out);
        text(6, self.request_id, out);
        self.flow.put(7, out);
        self.execution.put(8, out);
        self.step.put(9, out);
        self.attempt.put(10, out);
        text(11, self.node, out);
        self.version.put(12, out);
        self.payload_hash.put(13, out);
        text(14, self.detail, out);
        self.number.put(15, out);
        self.tenant.put(16, out);
        self.salt.put(17, out);
    }
}

impl JournalHead {
    /// Reads the last record's number and hash from its row. Returns `None` if the bytes are not a journal row.
    #[must_use]
    pub fn of_row(key: &[u8], value: Bytes) -> Option<Self> {
        Some(Self {
            seq: u64::from_be_bytes(*key.last_chunk()?),
            hash: JournalEntry::from_bytes(value).ok()?.hash,
        })
    }

    /// Adds a record to the chain. Returns its key, its row and the new end of the chain.
    #[must_use]
    pub fn append(
        self,
        record: &NewRecord<'_>,
        at: Timestamp,
        partition: PartitionId,
    ) -> (Key, Bytes, Self) {
        let mut row = Vec::new();
        let head = self.append_to(&mut row, record, at, partition);
        (journal_key(partition, head.seq), row.into(), head)
    }

    /// Adds a record to the chain, and its [`JournalEntry`] to the end of `out`. Returns the new end of the chain.
    #[must_use]
    pub fn append_to(
        self,
        out: &mut Vec<u8>,
        record: &NewRecord<'_>,
        at: Timestamp,
        partition: PartitionId,
    ) -> Self {
        let seq = self.seq + 1;
        let record = put_nested(1, out, |out| record.put_fields(seq, at, partition, out));
        let hash = chain(self.hash, &out[record]);
        hash.put(2, out);
        Self { seq, hash }
    }
}

/// Returns the key of a record.
#[must_use]
pub fn journal_key(partition: PartitionId, seq: u64) -> Key {
    let mut key = key::start(partition, Table::Journal);
    key.put_u64(seq);
    key.freeze()
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn no_two_records_have_the_same_salt() {
        let salts = |partition| Salts::new(SaltSeed([7; 32]), PartitionId(partition));
        let mut seen = std::collections::BTreeSet::new();
        for partition in 0..3 {
            let mut in_order = salts(partition);
            for seq in 1..100 {
                let salt = in_order.of(seq);
                assert!(seen.insert(salt.0));
                // A node that leads again has the same seed, and must not begin the stream again.
                assert_eq!(salt, salts(partition).of(seq));
            }
        }
    }

    #[test]
    fn records_are_numbered_without_gaps_and_chained_by_hash() {
        let partition = PartitionId(2);
        let mut head = JournalHead::default();
        let mut before = Hash::default();
        for seq in 1..=3 {
            let record = NewRecord {
                kind: kind::STEP_DEAD,
                ..NewRecord::default()
            };
            let (key, value, next) = head.append(&record, Timestamp(5), partition);
            assert_eq!(key, journal_key(partition, seq));
            let entry = JournalEntry::from_bytes(value.clone()).expect("entry");
            assert_eq!(JournalHead::of_row(&key, value), Some(next));
            let record = JournalRecord::from_bytes(entry.record.clone()).expect("record");
            assert_eq!((record.seq, record.partition), (seq, 2));
            assert_eq!(entry.hash, chain(before, &entry.record));
            (before, head) = (entry.hash, next);
        }
        assert_eq!(head.seq, 3);
    }

    #[test]
    fn chain_can_be_verified_with_the_hash_of_a_record() {
        let (before, record) = (Hash([1; 32]), b"a record of another tenant");
        let from_hash = Sha256::digest([before.0, payload_hash(record).0].concat());
        assert_eq!(chain(before, record).0[..], from_hash[..]);
    }

    #[test]
    fn salt_depends_on_the_seed_the_partition_and_the_record() {
        let salts = [
            Salts::new(SaltSeed([1; 32]), PartitionId(1)).of(1),
            Salts::new(SaltSeed([2; 32]), PartitionId(1)).of(1),
            Salts::new(SaltSeed([1; 32]), PartitionId(2)).of(1),
            Salts::new(SaltSeed([1; 32]), PartitionId(1)).of(2),
        ];
        for (index, salt) in salts.iter().enumerate() {
            assert!(!salts[..index].contains(salt), "{index}");
        }
    }

    /// Nodes with different releases must derive the same salts. The values are from another implementation of `ChaCha20`.
    #[test]
    fn salts_do_not_change_with_the_library() {
        let (seed, partition) = (SaltSeed([1; 32]), PartitionId(2));
        let hex = |mut salts: Salts| HEXLOWER.encode(&salts.of(1001).0[..8]);
        let secrets = Salts::for_executions(seed, partition);
        assert_eq!(hex(Salts::new(seed, partition)), "a2f3d2b9b433364e");
        assert_eq!(hex(secrets), "56ca30421ee00d3d");
    }

    #[test]
    fn appended_record_has_the_same_bytes_as_the_declared_struct() {
        // Texts whose length takes one byte, and one whose length takes two.
        for detail in ["", "why", &"why".repeat(100)] {
            let hash = Hash([3; 32]);
            let record = NewRecord {
                kind: kind::STEP_FAILED,
                actor: "worker:w",
                tenant: TenantId(200),
                request_id: "r",
                flow: Some(FlowId([1; 16])),
                execution: Some(ExecutionId::default()),
                step: 7,
                attempt: 300,
                node: "n",
                version: 2,
                payload_hash: Some(Hash([9; 32])),
                detail,
                number: u64::MAX,
                salt: Salt([5; 16]),
            };
            let head = JournalHead { seq: 41, hash };
            let (_, value, next) = head.append(&record, Timestamp(-5), PartitionId(3));
            let entry = JournalEntry::from_bytes(value.clone()).expect("entry");
            assert_eq!(entry.to_bytes(), value);
            assert_eq!(entry.hash, next.hash);
            let read = JournalRecord::from_bytes(entry.record.clone()).expect("record");
            assert_eq!(read.to_bytes(), entry.record);
            let declared = JournalRecord {
                seq: 42,
                at: Timestamp(-5),
                partition: 3,
                kind: kind::STEP_FAILED.into(),
                actor: "worker:w".into(),
                request_id: "r".into(),
                flow: record.flow,
                execution: record.execution,
                step: 7,
                attempt: 300,
                node: "n".into(),
                version: 2,
                payload_hash: record.payload_hash,
                detail: detail.into(),
                number: u64::MAX,
                tenant: TenantId(200),
                salt: Salt([5; 16]),
            };
            assert_eq!(read, declared);
            let again = head.append(&read.as_new(), read.at, PartitionId(3));
            assert_eq!(again.1, value);
        }
    }
}
