//! Rebuilds the queues and leases when a leader begins.

use tidemill_rows::{
    Stored as _,
    key::{self, Table, after_prefix},
    table::{LeaseRow, QueueRow, step_of_key},
};

use super::{Partition, steps::is_for_leader, work::tier};
use crate::write_buffer::{Damage, Rows};

impl Partition {
    /// Rebuilds the queues and leases from their rows.
    pub(super) fn recover_work(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let partition = self.writes.partition();
        let now = self.writes.now();
        let lease_prefix = key::prefix(partition, Table::Lease);
        for (key, value) in self.writes.scan_prefix(rows, &lease_prefix)? {
            let step = step_of_key(&key).ok_or_else(|| Damage::Missing("a lease's step".into()))?;
            match LeaseRow::from_bytes(value) {
                Ok(mut row) => {
                    // The worker may return only after the next restart, so the mark must be stored.
                    if self.config.may_be_old && !row.was_restored {
                        row.was_restored = true;
                        self.writes.put(key, row.to_bytes());
                    }
                    self.work.recover_lease(step, row, now);
                }
                Err(damage) => self.leave_damaged(step, damage.into(), rows)?,
            }
        }
        let queue_prefix = key::prefix(partition, Table::Queue);
        let mut from = queue_prefix.to_vec();
        let to = after_prefix(&queue_prefix);
        // Read the queue in parts: it may be long, and each row is needed only once.
        const PART: usize = 10_000;
        loop {
            let part = self.writes.scan(rows, &from, &to, PART)?;
            let is_last = part.len() < PART;
            if let Some((last, _)) = part.last() {
                from = key::after(last);
            }
            for (key, value) in part {
                let step =
                    step_of_key(&key).ok_or_else(|| Damage::Missing("a queue's step".into()))?;
                let row = match QueueRow::from_bytes(value) {
                    Ok(row) => row,
                    Err(damage) => {
                        self.leave_damaged(step, damage.into(), rows)?;
                        continue;
                    }
                };
                if is_for_leader(&row) {
                    self.builtins.push(tier(&row), row.flow, step);
                } else {
                    // The row does not say since when the step waits, so count from now.
                    self.work.enqueue(step, row, now);
                }
            }
            if is_last {
                return Ok(());
            }
        }
    }
}
