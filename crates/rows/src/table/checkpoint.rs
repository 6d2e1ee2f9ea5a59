//! Checkpoints: the results of durable steps in code. They have no table of their own.
//!
//! Each one is a message of the execution that no step receives, so it is removed together with the execution. One more
//! message is the index of a step's checkpoints. It is not a part of the step's row, which stays in memory and is written
//! with each change of the step.

use bytes::{BufMut as _, Bytes};
use tidemill_api::v1::{Checkpoint, Message};

use crate::wire::{Hash, stored};

/// The header with the name of a checkpoint.
const NAME: &str = "checkpoint";
/// The attachment with the entries of an index.
const ENTRIES: &str = "checkpoints";
/// An entry has the beginning of the name's SHA-256, and then the number of the message (big-endian).
const HASH_BYTES: usize = 12;
const ENTRY_BYTES: usize = HASH_BYTES + size_of::<u32>();

stored! {
    /// The checkpoints of a step.
    pub struct CheckpointsRow {
        /// Number of the message with their [`CheckpointIndex`].
        index: u32 = 1,
        /// Their number.
        count: u32 = 2,
        /// Size of all their values.
        bytes: u32 = 3,
    }
}

/// Returns the message that stores a checkpoint.
#[must_use]
pub fn checkpoint_message(checkpoint: Checkpoint) -> Message {
    Message {
        data: checkpoint.value,
        headers: [(NAME.to_owned(), checkpoint.name)].into(),
        ..Message::default()
    }
}

/// Returns the checkpoint in a message from [`checkpoint_message`].
#[must_use]
pub fn checkpoint_of(mut message: Message) -> Checkpoint {
    Checkpoint {
        name: message.headers.remove(NAME).unwrap_or_default(),
        value: message.data,
    }
}

/// Lists the checkpoints of a step, oldest first.
#[derive(Debug, Default)]
pub struct CheckpointIndex(Vec<u8>);

impl CheckpointIndex {
    /// Reads a message from [`into_message`](Self::into_message).
    #[must_use]
    pub fn of(mut message: Message) -> Self {
        Self(
            message
                .attachments
                .remove(ENTRIES)
                .unwrap_or_default()
                .into(),
        )
    }

    /// Returns the message that stores the index.
    #[must_use]
    pub fn into_message(self) -> Message {
        Message {
            data: Bytes::from_static(b"null"),
            attachments: [(ENTRIES.to_owned(), self.0.into())].into(),
            ..Message::default()
        }
    }

    /// Returns whether a checkpoint has this name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        let hash = Hash::of(name.as_bytes()).0;
        let mut entries = self.0.as_chunks::<ENTRY_BYTES>().0.iter();
        entries.any(|entry| entry[..HASH_BYTES] == hash[..HASH_BYTES])
    }

    /// Adds a checkpoint, which is in the message with this number.
    pub fn push(&mut self, name: &str, number: u32) {
        self.0.put_slice(&Hash::of(name.as_bytes()).0[..HASH_BYTES]);
        self.0.put_u32(number);
    }

    /// Returns the numbers of the messages with the checkpoints.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        let entries = self.0.as_chunks::<ENTRY_BYTES>().0.iter();
        entries.filter_map(|entry| Some(u32::from_be_bytes(*entry.last_chunk()?)))
    }
}
