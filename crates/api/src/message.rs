//! The size of a message.

use bytes::Bytes;
use thiserror::Error;
use tidemill_types::limits::MESSAGE_HEAD_BYTES_MAX;

use crate::v1::Message;

/// The approximate memory of an item of a list or a map without its content. On the wire, an item may have 2 bytes.
pub const ITEM_BYTES: usize = 128;

/// The part of a message that is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{bytes} bytes of {part}, at most {bytes_max} are allowed")]
pub struct Excess {
    part: &'static str,
    bytes: usize,
    bytes_max: usize,
}

impl Message {
    /// Returns whether a message from a client or a step is small enough. See [`excess`](Self::excess).
    #[must_use]
    pub fn is_within(&self, bytes_max: usize) -> bool {
        self.excess(bytes_max).is_none()
    }

    /// Returns the part of a message from a client or a step that is too large, if there is one. Data and attachments may
    /// have `bytes_max` bytes together. Headers, names and metadata have their own limit, so a file of the maximum size
    /// fits whatever headers come with it.
    #[must_use]
    pub fn excess(&self, bytes_max: usize) -> Option<Excess> {
        let attachments: usize = self.attachments.values().map(Bytes::len).sum();
        // A message without data is stored as `{}`. These two bytes do not count.
        let data = if self.data.len() > 2 {
            self.data.len()
        } else {
            0
        };
        let content = data + attachments;
        let head = self.payload_len() - content;
        let parts = [
            ("data and attachments", content, bytes_max),
            ("headers, names and metadata", head, MESSAGE_HEAD_BYTES_MAX),
        ];
        let excess = parts
            .into_iter()
            .find(|(_, bytes, bytes_max)| bytes > bytes_max);
        excess.map(|(part, bytes, bytes_max)| Excess {
            part,
            bytes,
            bytes_max,
        })
    }

    /// Total size of the message in bytes, including names.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.data.len()
            + self.metadata.len()
            + self
                .headers
                .iter()
                .map(|(k, v)| k.len() + v.len())
                .sum::<usize>()
            + self
                .attachments
                .iter()
                .map(|(k, v)| k.len() + v.len())
                .sum::<usize>()
    }

    /// Size of the message in a row, at most. Each header and attachment needs some bytes besides its name and value.
    #[must_use]
    pub fn stored_len(&self) -> usize {
        self.payload_len() + 12 * (self.headers.len() + self.attachments.len())
    }

    /// Returns the approximate memory of the message in bytes. Even an empty header or attachment needs some.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.payload_len() + ITEM_BYTES * (self.headers.len() + self.attachments.len())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn excess_names_the_part_and_its_own_limit() {
        let row = |data: usize, header: usize| Message {
            data: Bytes::from(vec![b'1'; data]),
            headers: BTreeMap::from([("a".into(), "x".repeat(header))]),
            ..Message::default()
        };
        let excess = |data, header| {
            let excess = row(data, header).excess(1_000);
            excess.map(|excess| excess.to_string())
        };
        assert_eq!(excess(1_000, MESSAGE_HEAD_BYTES_MAX - 1), None);
        assert_eq!(
            excess(1_001, 10).as_deref(),
            Some("1001 bytes of data and attachments, at most 1000 are allowed")
        );
        assert_eq!(
            excess(10, MESSAGE_HEAD_BYTES_MAX).as_deref(),
            Some("131073 bytes of headers, names and metadata, at most 131072 are allowed")
        );
    }
}
