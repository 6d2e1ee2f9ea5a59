//! Divides the bytes of the workers that serve everybody: those inside the nodes, and those for pushed code and OIH
//! components.
//!
//! A few slow steps with large messages would otherwise use up the bytes of a worker, although it has free places. So
//! an owner with large tasks gets another step only if enough bytes are still free. The size of a task is known only after
//! it is leased, so one task may take all that was left. These workers therefore have [`SPARE_BYTES`] beyond their limit,
//! which only owners without a large task can use.

use std::collections::{BTreeMap, btree_map::Entry};

use tidemill_types::limits::JOIN_BYTES_MAX;

/// Smaller tasks do not count. The places of a worker run out before they have used up its bytes.
const LARGE_BYTES: u64 = 8 * 1024;
/// More than the largest task has.
pub(super) const SPARE_BYTES: u64 = JOIN_BYTES_MAX as u64 * 5 / 4;

/// The total size of the large tasks of each holder. Contains no zeros.
#[derive(Debug)]
pub(super) struct LargeTasks<K>(BTreeMap<K, u64>);

impl<K> Default for LargeTasks<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> LargeTasks<K> {
    /// Returns whether a holder has at most `per_free` times the bytes that are free.
    pub fn admit(&self, holder: &K, per_free: usize, free: impl FnOnce() -> u64) -> bool {
        let is_modest = |held: &u64| *held <= free().saturating_mul(per_free as u64);
        self.0.get(holder).is_none_or(is_modest)
    }

    pub fn take(&mut self, holder: &K, bytes: u64) {
        if bytes >= LARGE_BYTES {
            *self.0.entry(holder.clone()).or_default() += bytes;
        }
    }

    pub fn give_back(&mut self, holder: &K, bytes: u64) {
        if bytes >= LARGE_BYTES
            && let Entry::Occupied(mut held) = self.0.entry(holder.clone())
        {
            *held.get_mut() = held.get().saturating_sub(bytes);
            if *held.get() == 0 {
                held.remove();
            }
        }
    }
}
