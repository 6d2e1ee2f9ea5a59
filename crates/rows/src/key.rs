//! Keys of rows: the partition (2 bytes, big-endian), the table's tag (1 byte), then the table's own key. A tag never
//! changes its meaning, not even after its table is retired.
//!
//! Names and request ids are chosen by people, so different tenants may choose the same ones. Keys with a name or a
//! request id therefore have the tenant (4 bytes, big-endian) right after the tag.

use std::{borrow::Borrow, cmp::Ordering, fmt, hash, ops::Deref};

use bytes::Bytes;
use tidemill_types::{PartitionId, TenantId};

/// Keys up to this length need no allocation. Only keys that contain a name or a request id are longer.
const SHORT_LEN_MAX: usize = 46;

/// A whole key, as RocksDB stores it. It is compared, hashed and printed as bytes.
#[derive(Clone)]
pub struct Key(Form);

#[derive(Clone)]
enum Form {
    /// The bytes after `len` are zeros.
    Short {
        len: u8,
        bytes: [u8; SHORT_LEN_MAX],
    },
    Long(Bytes),
}

impl Key {
    /// Appends bytes.
    #[inline]
    fn push(&mut self, more: &[u8]) {
        if let Form::Short { len, bytes } = &mut self.0
            && let Some(room) = bytes[usize::from(*len)..].get_mut(..more.len())
        {
            room.copy_from_slice(more);
            *len += more.len() as u8;
        } else {
            self.push_long(more);
        }
    }

    fn push_long(&mut self, more: &[u8]) {
        self.0 = Form::Long([&**self, more].concat().into());
    }
}

impl Default for Key {
    fn default() -> Self {
        Self(Form::Short {
            len: 0,
            bytes: [0; SHORT_LEN_MAX],
        })
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Form::Short { len, bytes } => &bytes[..usize::from(*len)],
            Form::Long(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Borrow<[u8]> for Key {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl From<&[u8]> for Key {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        let mut key = Self::default();
        key.push(bytes);
        key
    }
}

impl<const N: usize> From<&[u8; N]> for Key {
    fn from(bytes: &[u8; N]) -> Self {
        Self::from(bytes.as_slice())
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        if bytes.len() <= SHORT_LEN_MAX {
            Self::from(bytes.as_slice())
        } else {
            Self(Form::Long(bytes.into()))
        }
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Most keys differ in their first bytes, and to compare these as a number needs no call of `memcmp`.
        if let (Form::Short { bytes: ours, .. }, Form::Short { bytes: theirs, .. }) =
            (&self.0, &other.0)
        {
            let start =
                |bytes: &[u8; SHORT_LEN_MAX]| bytes.first_chunk().copied().map(u128::from_be_bytes);
            let order = start(ours).cmp(&start(theirs));
            if order.is_ne() {
                return order;
            }
        }
        (**self).cmp(&**other)
    }
}

impl hash::Hash for Key {
    fn hash<H: hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}

/// Builds a key from its parts.
#[derive(Clone, Debug)]
pub struct KeyWriter(Key);

impl KeyWriter {
    /// Continues a key that already has some bytes.
    #[must_use]
    pub fn after(key: Key) -> Self {
        Self(key)
    }

    /// Appends bytes.
    #[inline]
    pub fn put_slice(&mut self, bytes: &[u8]) {
        self.0.push(bytes);
    }

    /// Appends one byte.
    #[inline]
    pub fn put_u8(&mut self, byte: u8) {
        self.0.push(&[byte]);
    }

    /// Appends a number in big-endian, so that keys sort in the order of the numbers.
    #[inline]
    pub fn put_u32(&mut self, number: u32) {
        self.0.push(&number.to_be_bytes());
    }

    /// Appends a number in big-endian, so that keys sort in the order of the numbers.
    #[inline]
    pub fn put_u64(&mut self, number: u64) {
        self.0.push(&number.to_be_bytes());
    }

    /// Returns the finished key.
    #[must_use]
    pub fn freeze(self) -> Key {
        self.0
    }
}

/// All tables with their tags. A tag is never used again for another table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Data of the Raft replica: last applied log id and membership.
    Replica = 0x01,
    /// The fence: epoch, sequence number and time of the last batch.
    Fence = 0x02,
    /// Catalog: flows without their drafts and their status.
    Flow = 0x10,
    /// Catalog: ids of flows by tenant and name.
    FlowByName = 0x11,
    /// Catalog: published versions.
    FlowVersion = 0x12,
    /// Catalog: numbers of versions by content hash.
    FlowVersionByHash = 0x13,
    /// Catalog: deployments that are starting or stopping.
    FlowTransition = 0x14,
    /// Catalog: deleted deployments whose home partition has not been notified yet.
    FlowDeletion = 0x15,
    /// Catalog: drafts of flows.
    FlowDraft = 0x16,
    /// Catalog: resources by tenant, kind and name.
    Resource = 0x17,
    /// Catalog: references between resources.
    Reference = 0x18,
    /// Catalog: the number of changes that concern access control.
    AccessRevision = 0x19,
    /// Catalog: the number of the newest tenant.
    LastTenant = 0x1a,
    /// Catalog: deployments, which are flows in an environment, with their status.
    Deployment = 0x1b,
    /// Catalog: private flows by the accounts that own them.
    PrivateFlow = 0x1c,
    /// Catalog: deployments whose home partition does not know the newest owners of the flow yet.
    OwnersChange = 0x1d,
    /// Catalog: logins of command lines that a person has not confirmed yet.
    PendingLogin = 0x1e,
    /// Catalog: the keys that encrypt the secrets of each tenant.
    Seal = 0x1f,
    /// Executions.
    Execution = 0x20,
    /// Steps of executions.
    Step = 0x21,
    /// Messages of executions.
    Message = 0x22,
    /// Node state: a small value for each flow node, kept between executions.
    NodeState = 0x23,
    /// Request ids with the results of their requests.
    Request = 0x24,
    /// Request ids by expiry time.
    RequestExpiry = 0x25,
    /// Timers by due time.
    Timer = 0x26,
    /// Steps that wait for a worker.
    Queue = 0x27,
    /// Steps that a worker has leased.
    Lease = 0x28,
    /// Messages that have arrived at a flow node with `join: all`.
    Join = 0x29,
    /// Executions of a flow with their states, oldest first.
    ExecutionByFlow = 0x2a,
    /// Flows armed in this partition.
    ArmedFlow = 0x2b,
    /// The flow versions that executions of this partition use.
    PlanVersion = 0x2c,
    /// Commands that caused repeated panics in the partition's logic, by digest.
    Quarantine = 0x2d,
    /// Schedules of armed flows.
    Schedule = 0x2e,
    /// The ledger: the outcome of every occurrence of a schedule.
    Occurrence = 0x2f,
    /// Pauses of schedules, with the requests that paused and resumed them.
    ScheduleControl = 0x30,
    /// Backfills of schedules, by request id.
    Backfill = 0x31,
    /// Forward jumps of the partition's clock, by the time after the jump.
    ClockJump = 0x32,
    /// Catalog: the tokens that connections have got from their providers.
    ConnectionToken = 0x33,
    /// Number of executions by tenant, minute and flow.
    Activity = 0x34,
    /// Executions that did not succeed, by tenant and start.
    Unsuccessful = 0x35,
    /// The texts of drafts and versions as their authors wrote them.
    FlowSource = 0x36,
    /// Where the journal begins, after records were archived and removed.
    JournalCut = 0x37,
    /// The size of the stored executions by tenant and flow.
    DiskUse = 0x38,
    /// Calls of sub-flows that have not ended.
    Call = 0x39,
    /// Results of called executions that their callers have not confirmed.
    Return = 0x3a,
    /// Executions of flows with `concurrency` that have their turn or wait for it, by flow and key.
    Turn = 0x40,
    /// Signals of flows, and the steps that wait for them.
    Signal = 0x41,
    /// Copies of the alerts of all tenants, and what they have seen of the flows in this partition.
    Alert = 0x42,
    /// The journal, by sequence number. This is the highest tag, so journal records are the last rows in a batch.
    Journal = 0x70,
}

/// Length of a key's prefix: partition and table.
pub const PREFIX_LEN: usize = 3;

/// Length of the prefix of keys with a tenant: partition, table and tenant.
pub const TENANT_PREFIX_LEN: usize = PREFIX_LEN + 4;

/// Returns the first bytes of every key of a table.
#[must_use]
pub fn prefix(partition: PartitionId, table: Table) -> [u8; PREFIX_LEN] {
    let [high, low] = partition.0.to_be_bytes();
    [high, low, table as u8]
}

/// Starts a key of `table`.
#[must_use]
#[inline]
pub fn start(partition: PartitionId, table: Table) -> KeyWriter {
    KeyWriter(Key::from(&prefix(partition, table)))
}

/// Starts a key of `table` that contains a name or a request id of this tenant.
#[must_use]
pub fn start_of_tenant(partition: PartitionId, table: Table, tenant: TenantId) -> KeyWriter {
    let mut key = start(partition, table);
    key.put_u32(tenant.0);
    key
}

/// Returns the smallest key that is greater than this one.
#[must_use]
pub fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the smallest key that is greater than every key with this prefix.
///
/// # Panics
/// If all bytes of the prefix are 0xff. Prefixes of tables never are.
#[must_use]
pub fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
    let last = last.expect("the prefix is not all 0xff");
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_of_any_length_keeps_its_bytes() {
        for len in [
            0,
            1,
            SHORT_LEN_MAX - 1,
            SHORT_LEN_MAX,
            SHORT_LEN_MAX + 1,
            300,
        ] {
            let bytes: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let mut writer = KeyWriter::after(Key::default());
            for part in bytes.chunks(7) {
                writer.put_slice(part);
            }
            let key = writer.freeze();
            assert_eq!(*key, *bytes);
            assert_eq!(key, Key::from(bytes.as_slice()));
            assert_eq!(key, Key::from(bytes.clone()));
            let longer = Key::from([bytes, vec![0]].concat());
            assert!(key < longer && longer < Key::from(&[0xff]));
        }
    }

    #[test]
    fn keys_have_the_order_of_their_bytes() {
        let ends = |len| [0, 1, 0xff].map(|last| [vec![0; len], vec![last]].concat());
        let all: Vec<_> = (0..SHORT_LEN_MAX + 2).flat_map(ends).collect();
        for a in &all {
            for b in &all {
                assert_eq!(Key::from(&a[..]).cmp(&Key::from(&b[..])), a.cmp(b));
            }
        }
    }

    #[test]
    fn key_after_a_prefix_is_the_smallest_greater_one() {
        assert_eq!(after_prefix(&[1, 2]), [1, 3]);
        assert_eq!(after_prefix(&[1, 255]), [2]);
        assert_eq!(after(&[1, 255]), [1, 255, 0]);
    }

    #[test]
    #[should_panic(expected = "not all 0xff")]
    fn no_key_is_after_the_greatest_prefix() {
        let _ = after_prefix(&[255, 255]);
    }
}
