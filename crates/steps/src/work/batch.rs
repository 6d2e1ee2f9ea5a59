//! Combines many small items into one message of limited size. The higher the load, the fuller the messages.

use std::collections::VecDeque;

use prost::Message;

/// A message accepts no further item when it has reached this size in bytes. A single item may be larger.
const BYTES: usize = 1024 * 1024;
/// Maximum number of items in one message.
pub(super) const ITEMS: usize = 512;

/// How full a message is.
#[derive(Default)]
pub(super) struct Batch {
    bytes: usize,
    items: usize,
}

impl Batch {
    /// Returns true if there is room for another item of this size, and counts it.
    pub fn admits(&mut self, bytes: usize) -> bool {
        let has_room =
            self.items == 0 || (self.items < ITEMS && self.bytes.saturating_add(bytes) <= BYTES);
        if has_room {
            self.bytes = self.bytes.saturating_add(bytes);
            self.items += 1;
        }
        has_room
    }

    /// Counts an item that is in the message already. Returns true if no further item fits.
    pub fn is_full_with(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.items += 1;
        self.items >= ITEMS || self.bytes >= BYTES
    }

    /// Removes and returns the first items of the queue, as many as fit.
    pub fn take<T: Size>(&mut self, queue: &mut VecDeque<T>) -> Vec<T> {
        let count = queue
            .iter()
            .take_while(|next| self.admits(next.size()))
            .count();
        queue.drain(..count).collect()
    }
}

/// The approximate size of an item in a message, in bytes.
pub(super) trait Size {
    fn size(&self) -> usize;
}

impl Size for String {
    fn size(&self) -> usize {
        self.len()
    }
}

macro_rules! encoded {
    ($($type:ty),*) => {
        $(impl Size for $type {
            fn size(&self) -> usize {
                self.encoded_len()
            }
        })*
    };
}

encoded!(
    tidemill_proto::v1::Task,
    tidemill_proto::v1::CompletionResult,
    tidemill_proto::v1::Renewal
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_that_exceeds_the_limit_fills_the_message() {
        let mut batch = Batch::default();
        assert!(!batch.is_full_with(1));
        assert!(batch.is_full_with(BYTES));
    }

    #[test]
    fn message_is_limited_by_its_items_and_bytes() {
        let mut small: VecDeque<String> = (0..ITEMS + 1).map(|n| n.to_string()).collect();
        assert_eq!(Batch::default().take(&mut small).len(), ITEMS);
        let mut large: VecDeque<String> =
            [BYTES / 2, BYTES / 2, 1].map(|len| "x".repeat(len)).into();
        assert_eq!(Batch::default().take(&mut large).len(), 2);
    }

    #[test]
    fn item_larger_than_a_message_is_sent_alone() {
        let mut huge: VecDeque<String> = [2 * BYTES, 1].map(|len| "x".repeat(len)).into();
        assert_eq!(Batch::default().take(&mut huge).len(), 1);
    }
}
