//! Limits the files that an installation creates. Empty files need no bytes, but a disk has room for only a number of them.
//!
//! The numbers are those of the whole disk. One system call returns them, whereas a folder with packages takes seconds to walk.

use std::path::{Path, PathBuf};

use rustix::fs::statvfs;
use tidemill_types::limits::{PYTHON_BUILD_FILES_MAX, PYTHON_FREE_BYTES_MIN};

use super::disk::{available, free};

/// Code and installations leave one in this number of files to others, but at most as many as one installation may create.
const ALL_PER_RESERVED: u64 = 10;
/// Code cannot create files if the disk has only half of the reserved ones left, or this number if it is smaller.
const LAST_FILES: u64 = 10_000;

/// How many files a disk has left for code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Supply {
    UsedUp,
    /// The disk has less than twice the reserved files.
    Scarce,
    Plenty,
}

impl Supply {
    pub(crate) fn of(folder: &Path) -> Self {
        Disk::of(folder).supply()
    }
}

/// The files of a disk. Both numbers are 0 if it does not count them, as with Btrfs.
#[derive(Default)]
pub(super) struct Disk {
    used: u64,
    free: u64,
}

impl Disk {
    pub(super) fn of(folder: &Path) -> Self {
        statvfs(folder).map_or_else(
            |_| Self::default(),
            |disk| Self {
                used: disk.f_files.saturating_sub(disk.f_ffree),
                free: disk.f_ffree,
            },
        )
    }

    /// Returns the number of free files. `None` if the disk does not count them.
    pub(super) fn free(&self) -> Option<u64> {
        (self.used > 0 || self.free > 0).then_some(self.free)
    }

    /// Returns the number of files that must stay free for others.
    pub(super) fn reserved(&self) -> u64 {
        (self.used.saturating_add(self.free) / ALL_PER_RESERVED).min(PYTHON_BUILD_FILES_MAX)
    }

    fn supply(&self) -> Supply {
        let reserved = self.reserved();
        if self.free >= 2 * reserved {
            Supply::Plenty
        } else if self.free > (reserved / 2).min(LAST_FILES) {
            Supply::Scarce
        } else {
            Supply::UsedUp
        }
    }

    /// Returns how many files an installation may create. `None` if others need all that are left.
    fn room(&self) -> Option<u64> {
        let room = self.free.checked_sub(self.reserved())?;
        Some(room.min(PYTHON_BUILD_FILES_MAX))
    }
}

/// Returns whether the disk with this folder has no room for more files of packages.
pub(crate) fn lacks_files(folder: &Path) -> bool {
    Disk::of(folder).room().is_none()
}

/// The number of files that may be added to a disk from now on.
pub(super) struct Quota {
    folder: PathBuf,
    used: u64,
    room: u64,
    /// The bytes that others need on the disk, if that is known.
    keep_free: Option<u64>,
    /// With fewer free bytes, the installation ends, whatever it has written: the kernel counts neither folders nor a tmpfs.
    free_bytes_min: u64,
}

impl Quota {
    pub(super) fn new(folder: PathBuf, keep_free: Option<u64>) -> Self {
        let disk = Disk::of(&folder);
        let has_room = |keep_free: &u64| free(&folder, *keep_free) > 0;
        let free_bytes_min = keep_free
            .filter(has_room)
            .map_or(0, |keep_free| keep_free + PYTHON_FREE_BYTES_MIN / 2);
        Self {
            free_bytes_min,
            folder,
            used: disk.used,
            room: disk.room().unwrap_or_default(),
            keep_free,
        }
    }

    /// Returns whether others need all bytes that are left.
    pub(super) fn is_full(&self) -> bool {
        self.keep_free
            .is_some_and(|keep_free| free(&self.folder, keep_free) == 0)
    }

    /// Returns the reason to end the installation, if there is one.
    pub(super) fn excess(&self) -> Option<String> {
        if available(&self.folder) < self.free_bytes_min {
            return Some("was still writing when the disk was nearly full".to_owned());
        }
        let added = Disk::of(&self.folder).used.saturating_sub(self.used);
        (added > self.room).then(|| format!("created more than {} files and folders", self.room))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_ends_when_the_free_space_is_used_up_whatever_it_has_written() {
        let quota = |keep_free| Quota::new(PathBuf::from("/dev/null/none"), keep_free);
        // A disk of unknown size counts as empty.
        assert!(quota(Some(7)).free_bytes_min > 7);
        assert_eq!(quota(Some(u64::MAX)).free_bytes_min, 0);
        assert_eq!(quota(None).free_bytes_min, 0);
        let used_up = Quota {
            folder: std::env::temp_dir(),
            free_bytes_min: u64::MAX,
            ..quota(None)
        };
        assert!(
            used_up
                .excess()
                .is_some_and(|why| why.contains("nearly full"))
        );
    }

    #[test]
    fn last_files_of_a_disk_are_not_for_code() {
        let supply = |used, free| Disk { used, free }.supply();
        assert_eq!(supply(800, 200), Supply::Plenty);
        assert_eq!(supply(801, 199), Supply::Scarce);
        assert_eq!(supply(949, 51), Supply::Scarce);
        assert_eq!(supply(950, 50), Supply::UsedUp);
        assert_eq!(supply(100_000_000, LAST_FILES + 1), Supply::Scarce);
        assert_eq!(supply(100_000_000, LAST_FILES), Supply::UsedUp);
        assert_eq!(supply(0, 0), Supply::Plenty);
    }

    #[test]
    fn installation_leaves_files_of_the_disk_to_others() {
        let room = |used, free| Disk { used, free }.room();
        assert_eq!(room(0, u64::MAX), Some(PYTHON_BUILD_FILES_MAX));
        assert_eq!(room(100_000_000, PYTHON_BUILD_FILES_MAX + 7), Some(7));
        assert_eq!(room(500, 500), Some(400));
        assert_eq!(room(901, 99), None);
        assert_eq!(room(0, 0), Some(0));
    }
}
