//! Limits the rows of all pages together, in proportion to the size of the file.
//!
//! Compression, shared texts, empty cells and names that each row repeats multiply each other. So the limit compares
//! only the two ends: the file as it has arrived, and the JSON that is passed on.

use std::sync::Arc;

use tidemill_connector::Fault;
use tidemill_types::limits::{
    TABLE_GROWTH_FREE_BYTES, TABLE_GROWTH_MAX, TABLE_ROW_OVERHEAD_BYTES, TABLE_UNPACKED_BYTES_MAX,
};

use super::{
    fields::Fields,
    page::{Page, Position},
};
use crate::{faults, threads::Stop};

#[derive(Clone, Copy)]
pub struct Growth {
    total_bytes_max: u64,
}

impl Growth {
    /// `file_bytes` is the size before unpacking.
    pub fn of_file(file_bytes: u64) -> Self {
        let grown = file_bytes.saturating_mul(TABLE_GROWTH_MAX);
        Self {
            total_bytes_max: grown.max(TABLE_GROWTH_FREE_BYTES),
        }
    }

    /// Fails if this page and the earlier ones are over the limit.
    pub fn check(self, page: &Page) -> Result<(), Fault> {
        if page.total_bytes() <= self.total_bytes_max {
            return Ok(());
        }
        let megabytes = TABLE_GROWTH_FREE_BYTES / 1_000_000;
        Err(faults::too_large(format!(
            "the rows have more than {megabytes} MB and more than {TABLE_GROWTH_MAX} times the size of the file, \
             as JSON with {TABLE_ROW_OVERHEAD_BYTES} bytes added to each: use a plain CSV file, or shorter names of columns"
        )))
    }

    /// Returns whether [`Self::check_rest`] is quick enough for the timeout of one page.
    pub const fn can_check_rest(self) -> bool {
        self.total_bytes_max <= TABLE_UNPACKED_BYTES_MAX as u64
    }

    /// Reads the pages from `position` on without keeping them, so that the step fails before it passes on any row.
    pub fn check_rest(
        self,
        table: &[u8],
        fields: &Arc<Fields>,
        position: Position,
        bytes_max: usize,
        stop: &Stop,
    ) -> Result<(), Fault> {
        let mut next = Some(position);
        while let Some(position) = next {
            let rest = &table[position.offset as usize..];
            let mut page = Page::resume(Arc::clone(fields), position, bytes_max);
            // Any other fault is reported by its own page, as in a large file.
            if page.feed(rest, true, stop).is_err() {
                return stop.check();
            }
            self.check(&page)?;
            next = page.finish().1;
        }
        Ok(())
    }
}
