//! Limits the size and the cost of one batch.
//!
//! The log rejects an entry that is too large, followers apply an entry row by row, and all other
//! commands wait while an expression runs. A limit on the number of items would not protect them: a
//! thousand small timers are cheap, but a thousand large ones once stopped a partition for good.
//! Therefore every loop of a partition calls [`has_room`](Partition::has_room) before each item. An empty
//! batch always has room, so no item can get stuck. The remaining items follow in the next batch. An item
//! that is too large for any batch is rejected where it is created, with an error that names the limit.
//!
//! Some commands cannot continue in the next batch, such as the pause of a schedule. They first check how many items
//! [fit into one batch](Partition::items_at_once_max).

use tidemill_types::limits::{BATCH_BYTES_MAX, BATCH_FUEL_MAX, BATCH_ROWS_MAX};

use super::Partition;
use crate::Decider as _;

/// The limits of a batch. A batch that has reached one of them accepts no further item.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Total size of keys, values and journal records, in bytes.
    pub bytes: usize,
    /// Number of rows and journal records.
    pub rows: usize,
    /// Processor time, in fuel. 10,000 take about 1 ms.
    pub fuel: u64,
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self {
            bytes: BATCH_BYTES_MAX,
            rows: BATCH_ROWS_MAX,
            fuel: BATCH_FUEL_MAX,
        }
    }
}

/// Cost of reading and decoding one row of an execution.
const FUEL_PER_ROW_READ: u64 = 10;
/// Number of bytes that can be parsed, copied or hashed in the time of one unit of fuel.
const BYTES_PER_FUEL: usize = 16;

/// Returns the fuel for parsing or writing a number of bytes.
pub(super) const fn fuel_of_bytes(bytes: usize) -> u64 {
    (bytes / BYTES_PER_FUEL) as u64
}

/// Returns the fuel for reading a number of rows.
pub(super) const fn fuel_of_rows(rows: usize) -> u64 {
    rows as u64 * FUEL_PER_ROW_READ
}

/// Number and size of the rows that have changed in memory and are not in the write buffer yet.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unwritten {
    pub rows: usize,
    /// An estimate, because rows are encoded only when the batch is taken.
    pub bytes: usize,
}

impl Unwritten {
    pub fn add(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
    }
}

impl Partition {
    /// Returns true if the current batch accepts another item.
    pub(super) fn has_room(&self) -> bool {
        // Nobody knows yet how large the message on the step's error edges is.
        if !self.failed.is_empty() {
            return false;
        }
        if self.one_item {
            return self.fuel_spent == 0 && !self.has_batch();
        }
        let limits = self.batch_limits();
        let used = self.batch_used();
        used.rows < limits.rows && used.bytes < limits.bytes && used.fuel < limits.fuel
    }

    /// Returns true if even a command that cannot continue in the next batch must stop.
    pub(super) fn is_overfull(&self) -> bool {
        let (limits, used) = (self.config.batch, self.batch_used());
        used.bytes / 8 >= limits.bytes || used.fuel / 8 >= limits.fuel
    }

    fn batch_limits(&self) -> BatchLimits {
        BatchLimits {
            rows: self.config.batch.rows.min(self.rows_max),
            ..self.config.batch
        }
    }

    /// Returns how much the current batch uses of each limit.
    pub(super) fn batch_used(&self) -> BatchLimits {
        BatchLimits {
            bytes: self.writes.pending_bytes() + self.unwritten.bytes,
            rows: self.writes.pending_len() + self.unwritten.rows,
            fuel: self.fuel_spent,
        }
    }

    /// Returns true if the current batch has used at most one of `parts` equal parts of the room that was left when it used
    /// `before`.
    pub(super) fn has_used_at_most(&self, parts: usize, before: BatchLimits) -> bool {
        let (limits, used) = (self.batch_limits(), self.batch_used());
        let is_part = |used: usize, limit: usize, before: usize| {
            used.saturating_sub(before) <= limit.saturating_sub(before) / parts
        };
        let fuel = used.fuel.saturating_sub(before.fuel);
        is_part(used.rows, limits.rows, before.rows)
            && is_part(used.bytes, limits.bytes, before.bytes)
            && fuel <= limits.fuel.saturating_sub(before.fuel) / parts as u64
    }

    /// Returns how many items a command may decide at once, if each of them writes `rows_each` rows and journal
    /// records. This is at least 1.
    pub(super) fn items_at_once_max(&self, rows_each: usize) -> usize {
        (self.config.batch.rows / rows_each).max(1)
    }

    /// Adds work to the cost of the current batch.
    pub(super) fn spend(&mut self, fuel: u64) {
        self.fuel_spent = self.fuel_spent.saturating_add(fuel);
    }
}
