//! Read access to a partition's state at one point in time.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use rocksdb::{DB, ReadOptions, SnapshotWithThreadMode};
use self_cell::self_cell;
use tidemill_rows::Key;

use super::database::StateDatabase;
use crate::{StoreError, reads::watched};

type Snapshot<'a> = SnapshotWithThreadMode<'a, DB>;

// A RocksDB snapshot borrows its database. The view stores both together, so that it can outlive the handle that
// created it.
self_cell!(
    struct Cell {
        owner: Arc<StateDatabase>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// A partition's state at one point in time. Later writes and installs do not change it. Every method may wait for the
/// disk.
///
/// Journal records that are removed later may vanish from a view with their files, so readers must check their numbers.
pub struct StateView {
    cell: Cell,
}

impl StateView {
    pub(super) fn of(database: Arc<StateDatabase>) -> Self {
        Self {
            cell: Cell::new(database, |database| database.db().snapshot()),
        }
    }

    /// Returns a row.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the row is damaged.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let snapshot = self.cell.borrow_dependent();
        let database = self.cell.borrow_owner();
        let family = database.family(database.families().of(key));
        let row = watched(|| snapshot.get_pinned_cf(family, key))
            .map_err(database.failed("read a row"))?;
        Ok(row.map(|row| Bytes::copy_from_slice(&row)))
    }

    /// Returns up to `limit` rows from `from` up to but excluding `to`. With `reverse`, starts at the end of the range.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a row is damaged.
    pub fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        if limit == 0 {
            return Ok(rows);
        }
        self.each(from, to, reverse, |key, value| {
            rows.push((Key::from(key), Bytes::copy_from_slice(value)));
            if rows.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(rows)
    }

    /// Calls `each` for all rows from `from` up to but excluding `to`, until it returns `Break`. Does not keep the rows
    /// in memory.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a row is damaged.
    pub fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        each: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.each(from, to, false, each)
    }

    fn each(
        &self,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        mut each: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let database = self.cell.borrow_owner();
        let mut parts = database.families().parts(from, to);
        if reverse {
            parts.reverse();
        }
        for (family, from, to) in parts {
            let mut options = ReadOptions::default();
            options.set_iterate_lower_bound(&*from);
            options.set_iterate_upper_bound(&*to);
            let family = database.family(family);
            let snapshot = self.cell.borrow_dependent();
            let mut rows = snapshot.raw_iterator_cf_opt(family, options);
            if reverse {
                watched(|| rows.seek_to_last());
            } else {
                watched(|| rows.seek_to_first());
            }
            while let Some((key, value)) = rows.item() {
                if each(key, value).is_break() {
                    return Ok(());
                }
                if reverse {
                    watched(|| rows.prev());
                } else {
                    watched(|| rows.next());
                }
            }
            rows.status().map_err(database.failed("scan"))?;
        }
        Ok(())
    }
}
