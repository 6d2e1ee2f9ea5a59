//! A batch: the content of one Raft log entry. It lists the rows that a leader has decided to write or delete.
//!
//! We use our own encoding because RocksDB's `WriteBatch` contains column-family ids, which can differ between nodes.
//! Integers are LEB128 varints unless the layout says otherwise:
//!
//! ```text
//! format (1 byte, 2) | epoch term | epoch index | seq | time (8 bytes, big-endian)
//! then the last journal record before the batch: seq | hash (32 bytes)
//! then for each mutation: op (1 byte) | key length | key | [value length | value]   (DeleteRange: the end key)
//! finally the CRC32C of everything before it (4 bytes, big-endian)
//! ```

use bytes::{Buf, Bytes};
use thiserror::Error;
use tidemill_types::Timestamp;

use crate::{
    Epoch, Key,
    journal::JournalHead,
    key::{PREFIX_LEN, Table},
    wire::{Hash, put_varint},
};

/// Writes or deletes one row, or deletes a range of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Writes a row.
    Put {
        /// The whole key, including the prefix.
        key: Key,
        /// The encoded row.
        value: Bytes,
    },
    /// Deletes a row. A missing row is not an error.
    Delete {
        /// The whole key, including the prefix.
        key: Key,
    },
    /// Deletes all rows from `from` (inclusive) to `to` (exclusive).
    DeleteRange {
        /// First key deleted.
        from: Key,
        /// First key kept.
        to: Key,
    },
}

/// A [`Mutation`] that borrows its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Writes a row.
    Put {
        /// The whole key, including the prefix.
        key: &'a [u8],
        /// The encoded row.
        value: &'a [u8],
    },
    /// Deletes a row. A missing row is not an error.
    Delete {
        /// The whole key, including the prefix.
        key: &'a [u8],
    },
    /// Deletes all rows from `from` (inclusive) to `to` (exclusive).
    DeleteRange {
        /// First key deleted.
        from: &'a [u8],
        /// First key kept.
        to: &'a [u8],
    },
}

/// Types that describe a change of rows.
pub trait AsChange {
    /// Returns the change with borrowed bytes.
    fn as_change(&self) -> Change<'_>;
}

impl AsChange for Change<'_> {
    fn as_change(&self) -> Change<'_> {
        *self
    }
}

impl AsChange for Mutation {
    fn as_change(&self) -> Change<'_> {
        match self {
            Self::Put { key, value } => Change::Put { key, value },
            Self::Delete { key } => Change::Delete { key },
            Self::DeleteRange { from, to } => Change::DeleteRange { from, to },
        }
    }
}

impl Mutation {
    /// Returns the key, or the first key of a range.
    #[must_use]
    pub fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. } | Self::Delete { key } | Self::DeleteRange { from: key, .. } => {
                key
            }
        }
    }
}

impl Change<'_> {
    /// Returns the total size of the keys and the value.
    #[must_use]
    pub const fn bytes(self) -> usize {
        match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::DeleteRange { from, to } => from.len() + to.len(),
        }
    }

    /// Copies the borrowed bytes.
    #[must_use]
    pub fn to_mutation(self) -> Mutation {
        match self {
            Self::Put { key, value } => Mutation::Put {
                key: key.into(),
                value: Bytes::copy_from_slice(value),
            },
            Self::Delete { key } => Mutation::Delete { key: key.into() },
            Self::DeleteRange { from, to } => Mutation::DeleteRange {
                from: from.into(),
                to: to.into(),
            },
        }
    }
}

/// The changes that a leader has decided. A replica applies all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The epoch of the leader that decided the batch.
    pub epoch: Epoch,
    /// Number of the batch in its epoch, from 1.
    pub seq: u64,
    /// The leader's time when it decided the batch.
    pub time: Timestamp,
    /// The last journal record before the batch.
    pub journal: JournalHead,
    /// The changes, in the order in which replicas apply them.
    pub mutations: Vec<Mutation>,
}

/// A batch with a correct checksum and structure. Its changes can be read without copying.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedBatch {
    /// The epoch of the leader that decided the batch.
    pub epoch: Epoch,
    /// Number of the batch in its epoch, from 1.
    pub seq: u64,
    /// The leader's time when it decided the batch.
    pub time: Timestamp,
    /// The last journal record before the batch.
    pub journal: JournalHead,
    /// The encoded mutations.
    body: Bytes,
    /// Number of mutations.
    rows: usize,
    /// Key and value of the last journal record in the batch.
    last_record: Option<(Bytes, Bytes)>,
}

/// Why bytes are not a valid batch. The cause is always damage or a newer format, never a mistake of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// This version does not know the format number.
    #[error("batch format {0} is not known to this version")]
    Format(u8),
    /// The checksum does not match the bytes.
    #[error("batch checksum does not match its bytes")]
    Checksum,
    /// The bytes end too early or have no valid structure.
    #[error("batch is cut short or malformed")]
    Malformed,
}

const FORMAT: u8 = 2;
const OP_PUT: u8 = 1;
const OP_DELETE: u8 = 2;
const OP_DELETE_RANGE: u8 = 3;
const CHECKSUM_LEN: usize = 4;
const HASH_LEN: usize = size_of::<Hash>();
const HEADER_LEN_MAX: usize = 1 + 4 * 10 + 8 + HASH_LEN;
/// Usual bytes of a mutation besides key and value: the operation and the two lengths.
const MUTATION_OVERHEAD_LEN: usize = 6;

/// Encodes a batch directly into the bytes of its Raft entry.
#[derive(Debug)]
pub struct BatchWriter {
    epoch: Epoch,
    rows: usize,
    out: Vec<u8>,
}

/// An encoded batch, ready to be proposed. Only [`BatchWriter`] creates it, so the bytes need no further check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedBatch {
    epoch: Epoch,
    rows: usize,
    bytes: Bytes,
}

impl BatchWriter {
    /// Starts a batch. `journal` is the last journal record before it. The buffer has room for `rows` mutations with
    /// `bytes` bytes of keys and values, and grows if there are more.
    #[must_use]
    pub fn new(
        epoch: Epoch,
        seq: u64,
        time: Timestamp,
        journal: JournalHead,
        rows: usize,
        bytes: usize,
    ) -> Self {
        let len = HEADER_LEN_MAX + bytes + rows * MUTATION_OVERHEAD_LEN + CHECKSUM_LEN;
        let mut out = Vec::with_capacity(len);
        out.push(FORMAT);
        put_varint(epoch.term, &mut out);
        put_varint(epoch.index, &mut out);
        put_varint(seq, &mut out);
        out.extend_from_slice(&time.0.to_be_bytes());
        put_varint(journal.seq, &mut out);
        out.extend_from_slice(&journal.hash.0);
        Self {
            epoch,
            rows: 0,
            out,
        }
    }

    /// Adds a mutation.
    pub fn push(&mut self, change: Change<'_>) {
        self.rows += 1;
        match change {
            Change::Put { key, value } => {
                self.out.push(OP_PUT);
                self.slice(key);
                self.slice(value);
            }
            Change::Delete { key } => {
                self.out.push(OP_DELETE);
                self.slice(key);
            }
            Change::DeleteRange { from, to } => {
                self.out.push(OP_DELETE_RANGE);
                self.slice(from);
                self.slice(to);
            }
        }
    }

    fn slice(&mut self, slice: &[u8]) {
        put_varint(slice.len() as u64, &mut self.out);
        self.out.extend_from_slice(slice);
    }

    /// Appends the checksum and returns the batch.
    #[must_use]
    pub fn finish(mut self) -> EncodedBatch {
        let checksum = crc32c::crc32c(&self.out);
        self.out.extend_from_slice(&checksum.to_be_bytes());
        EncodedBatch {
            epoch: self.epoch,
            rows: self.rows,
            bytes: self.out.into(),
        }
    }
}

impl EncodedBatch {
    /// The epoch of the leader that decided the batch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Number of mutations.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The bytes of the Raft entry.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the bytes of the Raft entry without copying them.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl Batch {
    /// Returns the bytes of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encoded().into_bytes()
    }

    /// Encodes the batch for a proposal.
    #[must_use]
    pub fn encoded(&self) -> EncodedBatch {
        let rows = self.mutations.len();
        let mut writer = BatchWriter::new(self.epoch, self.seq, self.time, self.journal, rows, 0);
        for mutation in &self.mutations {
            writer.push(mutation.as_change());
        }
        writer.finish()
    }

    /// Decodes a batch and copies its mutations.
    ///
    /// # Errors
    /// [`BatchError`] if the bytes are damaged or have a newer format.
    pub fn decode(bytes: Bytes) -> Result<Self, BatchError> {
        let checked = CheckedBatch::read(bytes)?;
        Ok(Self {
            epoch: checked.epoch,
            seq: checked.seq,
            time: checked.time,
            journal: checked.journal,
            mutations: checked.changes().map(Change::to_mutation).collect(),
        })
    }
}

impl CheckedBatch {
    /// Checks all bytes of a batch.
    ///
    /// # Errors
    /// [`BatchError`] if the bytes are damaged or have a newer format.
    pub fn read(mut bytes: Bytes) -> Result<Self, BatchError> {
        let Some(body_len) = bytes.len().checked_sub(CHECKSUM_LEN) else {
            return Err(BatchError::Malformed);
        };
        let checksum = bytes.split_off(body_len).get_u32();
        if crc32c::crc32c(&bytes) != checksum {
            return Err(BatchError::Checksum);
        }
        if !bytes.has_remaining() {
            return Err(BatchError::Malformed);
        }
        let format = bytes.get_u8();
        if format != FORMAT {
            return Err(BatchError::Format(format));
        }
        let mut number =
            || prost::encoding::decode_varint(&mut bytes).map_err(|_| BatchError::Malformed);
        let epoch = Epoch {
            term: number()?,
            index: number()?,
        };
        let seq = number()?;
        if bytes.remaining() < 8 {
            return Err(BatchError::Malformed);
        }
        let time = Timestamp(bytes.get_i64());
        let journal_seq =
            prost::encoding::decode_varint(&mut bytes).map_err(|_| BatchError::Malformed)?;
        let mut hash = Hash::default();
        bytes
            .try_copy_to_slice(&mut hash.0)
            .map_err(|_| BatchError::Malformed)?;
        let mut rest = &*bytes;
        let (mut rows, mut last_record) = (0, None);
        while !rest.is_empty() {
            rows += 1;
            if let Change::Put { key, value } = next(&mut rest).ok_or(BatchError::Malformed)?
                && key.get(PREFIX_LEN - 1) == Some(&(Table::Journal as u8))
            {
                last_record = Some((key, value));
            }
        }
        let last_record =
            last_record.map(|(key, value)| (bytes.slice_ref(key), bytes.slice_ref(value)));
        Ok(Self {
            epoch,
            seq,
            time,
            journal: JournalHead {
                seq: journal_seq,
                hash,
            },
            body: bytes,
            rows,
            last_record,
        })
    }

    /// Returns the last journal record after the batch, or `None` if the row in the batch is not a valid journal
    /// record.
    #[must_use]
    pub fn journal_after(&self) -> Option<JournalHead> {
        match &self.last_record {
            None => Some(self.journal),
            Some((key, value)) => JournalHead::of_row(key, value.clone()),
        }
    }

    /// Returns the changes in the order in which replicas apply them.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = Change<'_>> {
        let mut rest = &*self.body;
        (0..self.rows).map(move |_| next(&mut rest).expect("`read` has checked all changes"))
    }
}

/// Removes the next change from `rest` and returns it. Returns `None` at the end and for malformed bytes.
#[inline]
fn next<'a>(rest: &mut &'a [u8]) -> Option<Change<'a>> {
    let (op, after) = rest.split_first()?;
    *rest = after;
    let mut slice = || {
        let len = prost::encoding::decode_varint(rest).ok()?;
        let (slice, after) = rest.split_at_checked(usize::try_from(len).ok()?)?;
        *rest = after;
        Some(slice)
    };
    Some(match *op {
        OP_PUT => Change::Put {
            key: slice()?,
            value: slice()?,
        },
        OP_DELETE => Change::Delete { key: slice()? },
        OP_DELETE_RANGE => Change::DeleteRange {
            from: slice()?,
            to: slice()?,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use tidemill_types::PartitionId;

    use super::*;
    use crate::journal::NewRecord;

    fn mutation() -> impl Strategy<Value = Mutation> {
        let slice = || vec(any::<u8>(), 0..200).prop_map(Bytes::from);
        let key = || vec(any::<u8>(), 0..60).prop_map(Key::from);
        prop_oneof![
            (key(), slice()).prop_map(|(key, value)| Mutation::Put { key, value }),
            key().prop_map(|key| Mutation::Delete { key }),
            (key(), key()).prop_map(|(from, to)| Mutation::DeleteRange { from, to }),
        ]
    }

    proptest! {
        #[test]
        fn batch_is_unchanged_after_encoding_and_decoding(
            (term, index, seq, time) in any::<(u64, u64, u64, i64)>(),
            mutations in vec(mutation(), 0..12),
        ) {
            let epoch = Epoch { term, index };
            let journal = JournalHead { seq: index, hash: Hash([7; 32]) };
            let batch = Batch { epoch, seq, time: Timestamp(time), journal, mutations };
            let encoded = batch.encoded();
            prop_assert_eq!((encoded.epoch(), encoded.rows()), (epoch, batch.mutations.len()));
            prop_assert_eq!(Batch::decode(encoded.into_bytes()), Ok(batch));
        }

        #[test]
        fn batch_with_a_changed_byte_is_rejected(mutations in vec(mutation(), 0..6), at: usize, flip in 1..=255_u8) {
            let mut bytes = Batch { mutations, ..Batch::default() }.encode().to_vec();
            let at = at % bytes.len();
            bytes[at] ^= flip;
            prop_assert!(Batch::decode(bytes.into()).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in vec(any::<u8>(), 0..200)) {
            let _ = Batch::decode(bytes.into());
        }
    }
    #[test]
    fn checked_batch_returns_the_last_journal_record() {
        let before =
            JournalHead::default().append(&NewRecord::default(), Timestamp(1), PartitionId(1));
        let after = before
            .2
            .append(&NewRecord::default(), Timestamp(2), PartitionId(1));
        let put = |(key, value, _): &(Key, Bytes, JournalHead)| Mutation::Put {
            key: key.clone(),
            value: value.clone(),
        };
        for (mutations, expected) in [
            (vec![], JournalHead::default()),
            (vec![put(&before)], before.2),
            (vec![put(&before), put(&after)], after.2),
        ] {
            let batch = Batch {
                mutations,
                ..Batch::default()
            };
            let checked = CheckedBatch::read(batch.encode()).expect("a valid batch");
            assert_eq!(checked.journal_after(), Some(expected));
        }
    }
}
