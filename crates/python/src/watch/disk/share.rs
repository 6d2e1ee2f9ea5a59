//! Limits the bytes and the files that all code together keeps on a disk.
//!
//! The limits of one run do not protect the node, because a worker has hundreds of loaded files, each with a folder. So code
//! is ended as in `watch/total.rs`: the account with the most loses its largest run or loaded file.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tidemill_types::limits::{
    PYTHON_ALL_BYTES_MIN, PYTHON_ALL_FILES_MAX, PYTHON_ALL_FILES_MIN, PYTHON_FREE_BYTES_MIN,
};

use super::{Sum, available, hidden};
use crate::watch::{
    Entry, Excess, MIB,
    descriptors::deleted_blocks,
    end,
    inodes::Disk,
    machine::{Machine, shown_by},
    present,
    total::{largest, reason},
};

/// Code keeps this many quarters of the room that it could use. The rest is for the next run of another account, and for the
/// writes between two looks.
const QUARTERS: u64 = 3;
/// The next look is due when a disk has lost one in this number of its free bytes or files.
const FREE_PER_LOST: u64 = 8;

/// The free bytes and files of the disks with code, at one time.
#[derive(Default)]
pub(super) struct Free(Vec<(PathBuf, Space)>);

impl Free {
    pub(super) fn now() -> Self {
        let entries = present();
        let disks = by_disk(&entries).into_iter();
        let free = disks
            .map(|((_, keep_free), (folder, _))| (folder.to_owned(), Space::of(folder, keep_free)));
        Self(free.collect())
    }

    /// Returns whether a disk has filled up so much since then that the next look must not wait.
    pub(super) fn has_shrunk(&self) -> bool {
        let mut disks = self.0.iter();
        disks.any(|(folder, then)| Space::of(folder, then.keep_free).is_far_below(then))
    }
}

/// Kills code until the rest fits on its disk, and marks its folders for deletion. Returns whether it has killed any.
pub(super) fn end_largest() -> bool {
    let machine = Machine::look();
    let mut ended = Vec::new();
    for ((_, keep_free), (folder, indexes)) in by_disk(&machine.entries) {
        let held = indexes.iter().map(|&index| {
            let group = machine.entries[index].allowance.group;
            (group, held_by(index, &machine))
        });
        let held: Vec<(u64, Sum)> = held.collect();
        let space = Space::of(folder, keep_free);
        let estimates = indexes
            .iter()
            .map(|&index| hidden::estimate(index, &machine));
        let estimates: Vec<u64> = estimates.collect();
        let hides = |position: usize| hidden::is_kept_by(indexes[position], &machine);
        let mut reasons = BTreeMap::new();
        for position in space.hides_too_much(&held, &estimates, &hides) {
            let entry = &machine.entries[indexes[position]];
            // It gets no further runs, and a later look ends it when the present ones have ended.
            entry.is_worn.store(true, Relaxed);
            if !hidden::has_runs(entry) && !entry.used.is_given_up.load(Relaxed) {
                reasons.insert(position, hidden::EXCESS.to_owned());
            }
        }
        // Hidden files may be the reason for the lack of room. So other code ends only if the next look still finds too much.
        if reasons.is_empty() {
            reasons = space.too_much(&held);
        }
        for (position, message) in reasons {
            let entry = &machine.entries[indexes[position]];
            // It counts until its folder is gone, so that no other code ends in its place.
            if entry.used.is_given_up.swap(true, Relaxed) {
                continue;
            }
            entry.is_worn.store(true, Relaxed);
            let is_memory = false;
            ended.push((entry, Excess { is_memory, message }));
        }
    }
    let has_killed = !ended.is_empty();
    end(ended);
    has_killed
}

/// A device, and the bytes that others need on it.
type Key = (u64, u64);

/// Returns a folder on each disk, and the indexes of the entries that write to this disk.
fn by_disk(entries: &[Arc<Entry>]) -> BTreeMap<Key, (&Path, Vec<usize>)> {
    let mut disks = BTreeMap::new();
    for (index, entry) in entries.iter().enumerate() {
        if let Some(place) = &entry.place
            && let Ok(folder) = fs::metadata(place.on_disk())
        {
            let disk = disks.entry((folder.dev(), place.keep_free));
            let (_, indexes) = disk.or_insert_with(|| (place.on_disk(), Vec::new()));
            indexes.push(index);
        }
    }
    disks
}

/// Returns the files in the folder of an entry, together with the deleted ones that it keeps open.
fn held_by(index: usize, machine: &Machine) -> Sum {
    let members = machine.members[index].iter();
    let deleted = deleted_blocks(members.map(|id| shown_by(*id, &machine.seen[id]).0));
    let used = &machine.entries[index].used;
    Sum {
        bytes: used.bytes() + deleted.iter().sum::<u64>() * 512,
        files: used.files() + deleted.len() as u64,
    }
}

/// The free bytes and files of a disk.
pub(super) struct Space {
    bytes: u64,
    keep_free: u64,
    files: u64,
    /// The files that others need.
    reserved: u64,
}

impl Space {
    pub(super) fn of(folder: &Path, keep_free: u64) -> Self {
        let disk = Disk::of(folder);
        Self {
            bytes: available(folder),
            keep_free,
            files: disk.free().unwrap_or(u64::MAX),
            reserved: disk.reserved(),
        }
    }

    /// Returns whether others need all bytes or all files that are left. Code may keep no files of unknown size then.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes <= self.bytes_of_others() || self.files <= self.reserved
    }

    fn is_far_below(&self, earlier: &Self) -> bool {
        let is_below = |now: u64, then: u64| now < then - then / FREE_PER_LOST;
        is_below(self.bytes, earlier.bytes) || is_below(self.files, earlier.files)
    }

    /// Gets the group and the files of each entry. Returns the positions of those that must end, each with its reason.
    fn too_much(&self, held: &[(u64, Sum)]) -> BTreeMap<usize, String> {
        let mut ended = BTreeMap::new();

        let files = held.iter().map(|(group, sum)| (*group, sum.files));
        let all: u64 = files.clone().map(|(_, files)| files).sum();
        let most = share(all, self.files, self.reserved);
        let most = most.clamp(PYTHON_ALL_FILES_MIN, PYTHON_ALL_FILES_MAX);
        for position in largest(files, most) {
            let amount = format!("had more than {most}");
            ended.insert(position, reason("files and folders", &amount));
        }

        let bytes = held.iter().map(|(group, sum)| (*group, sum.bytes));
        let all: u64 = bytes.clone().map(|(_, bytes)| bytes).sum();
        let most = self.bytes_max(all);
        for position in largest(bytes, most) {
            let amount = format!("had more than {} MiB", most / MIB);
            ended.insert(position, reason("data on the disk", &amount));
        }
        ended
    }

    /// Returns the positions of the entries that must end for their hidden files. `hides` is expensive, so it is called only if
    /// the estimates of all entries together are too large.
    fn hides_too_much(
        &self,
        held: &[(u64, Sum)],
        estimates: &[u64],
        hides: &dyn Fn(usize) -> bool,
    ) -> Vec<usize> {
        let hiding = || -> Vec<usize> {
            (0..held.len())
                .filter(|&position| hides(position))
                .collect()
        };
        if self.is_full() {
            // The estimates may be too small: the kernel forgets the writes of a child whose parent ignores `SIGCHLD`, and
            // empty files need none.
            return hiding();
        }
        let groups_with_too_much = |is_estimated: &dyn Fn(usize) -> bool| -> HashSet<u64> {
            let mut sizes = Vec::new();
            for (position, (group, sum)) in held.iter().enumerate() {
                let estimate = if is_estimated(position) {
                    estimates[position]
                } else {
                    0
                };
                sizes.push((*group, sum.bytes.max(estimate)));
            }
            let most = self.bytes_max(sizes.iter().map(|(_, bytes)| *bytes).sum());
            let positions = largest(sizes.into_iter(), most).into_iter();
            positions.map(|position| held[position].0).collect()
        };
        if groups_with_too_much(&|_| true).is_empty() {
            return Vec::new();
        }
        let mut positions = hiding();
        let groups = groups_with_too_much(&|position| positions.contains(&position));
        // All of them end. Otherwise, an account could protect them with a larger folder, which no estimate may end.
        positions.retain(|&position| groups.contains(&held[position].0));
        positions
    }

    /// Returns how many bytes all code may keep, if it keeps `held` now.
    fn bytes_max(&self, held: u64) -> u64 {
        share(held, self.bytes, self.bytes_of_others()).max(PYTHON_ALL_BYTES_MIN)
    }

    const fn bytes_of_others(&self) -> u64 {
        self.keep_free.saturating_add(PYTHON_FREE_BYTES_MIN)
    }
}

/// Returns how many bytes or files all code may keep on a disk.
const fn share(held: u64, free: u64, of_others: u64) -> u64 {
    held.saturating_add(free).saturating_sub(of_others) / 4 * QUARTERS
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: Space = Space {
        bytes: u64::MAX,
        keep_free: 256 * MIB,
        files: u64::MAX,
        reserved: 26_000,
    };

    fn ended(space: &Space, held: &[(u64, u64, u64)]) -> Vec<usize> {
        let held = held.iter().map(|&(group, mib, files)| {
            let bytes = mib * MIB;
            (group, Sum { bytes, files })
        });
        let held: Vec<(u64, Sum)> = held.collect();
        space.too_much(&held).into_keys().collect()
    }

    #[test]
    fn account_with_the_most_bytes_leaves_a_quarter_of_the_room() {
        // The first account has the largest folder, and the second has the most.
        let held = [(1, 50, 1), (2, 30, 1), (2, 40, 1), (2, 30, 1)];
        let with_room = |mib: u64| Space {
            bytes: EMPTY.keep_free + PYTHON_FREE_BYTES_MIN + mib * MIB,
            ..EMPTY
        };
        assert_eq!(ended(&with_room(50), &held), [0; 0]);
        assert_eq!(ended(&with_room(49), &held), [2]);
        let full = Space { bytes: 0, ..EMPTY };
        assert_eq!(ended(&full, &[(1, 1, 1), (2, 63, 1)]), [0; 0]);
        assert_eq!(ended(&full, &[(1, 1, 1), (2, 64, 1)]), [1]);
    }

    #[test]
    fn account_with_the_most_files_leaves_a_quarter_of_the_room() {
        let held = [(1, 0, 50_000), (2, 0, 30_000), (2, 0, 40_000)];
        let with_free = |files: u64| Space { files, ..EMPTY };
        assert_eq!(ended(&with_free(66_000), &held), [0; 0]);
        assert_eq!(ended(&with_free(65_999), &held), [2]);
        for (space, most) in [
            (with_free(0), PYTHON_ALL_FILES_MIN),
            (EMPTY, PYTHON_ALL_FILES_MAX),
        ] {
            assert_eq!(ended(&space, &[(1, 0, 1), (2, 0, most - 1)]), [0; 0]);
            assert_eq!(ended(&space, &[(1, 0, 1), (2, 0, most)]), [1]);
        }
    }

    #[test]
    fn account_with_the_most_loses_its_idle_files_that_hide_data() {
        // Both accounts have a file that hides data. The second has another, and a larger folder. The last file has written
        // much, but keeps nothing.
        let held = [(1, 0), (2, 0), (2, 0), (2, 50), (1, 0)].map(|(group, mib): (u64, u64)| {
            let bytes = mib * MIB;
            (group, Sum { bytes, files: 1 })
        });
        let estimates = [30 * MIB, 30 * MIB, 40 * MIB, 0, 9_000 * MIB];
        let with_room = |mib: u64| {
            let bytes = EMPTY.bytes_of_others() + mib * MIB;
            let space = Space { bytes, ..EMPTY };
            space.hides_too_much(&held, &estimates, &|position| position < 3)
        };
        assert_eq!(with_room(50), [0; 0]);
        assert_eq!(with_room(49), [1, 2]);
        assert_eq!(with_room(0), [0, 1, 2]);
        let with_free = |files: u64| {
            Space { files, ..EMPTY }.hides_too_much(&held, &[0; 5], &|position| position < 3)
        };
        assert_eq!(with_free(EMPTY.reserved + 1), [0; 0]);
        assert_eq!(with_free(EMPTY.reserved), [0, 1, 2]);
    }

    #[test]
    fn disk_that_fills_up_fast_is_noticed() {
        let space = |bytes: u64, files: u64| Space {
            bytes,
            files,
            ..EMPTY
        };
        assert!(!space(700, 70).is_far_below(&space(800, 80)));
        assert!(space(699, 80).is_far_below(&space(800, 80)));
        assert!(space(800, 69).is_far_below(&space(800, 80)));
    }
}
