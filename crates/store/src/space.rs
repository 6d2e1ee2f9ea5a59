//! Watches the free disk space, so that the node rejects new work before the disk is full. RocksDB cannot continue
//! after a failed write to its log, and the node would have to restart.
//!
//! There are three thresholds. Below `reserve_bytes`, the node accepts no new work, but running executions can finish and
//! elections still work. Below a half, their steps wait too, and people can still cancel and delete. Below a quarter, followers
//! should reject log entries. Data that RocksDB still has to flush counts as used for all three.
//!
//! The ballast is a file with the size of that quarter. If another process fills the disk anyway, the node stops and
//! deletes the ballast at its next start. It needs this space, because RocksDB writes new files when it replays a log.
//! A running node never deletes the ballast, because that would only delay the stop.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::StoreError;

const BALLAST_FILE: &str = "BALLAST";
/// Below this part of the reserve, the space is [critical](Space::critical).
pub const CRITICAL_DIVISOR: u64 = 4;
/// Inodes are scarce below this part of all. Flows and installations leave twice as many, so they cannot be the cause.
const SCARCE_INODES_DIVISOR: u64 = 20;
/// With this many free inodes, they are not scarce on a disk of any size.
const ENOUGH_INODES: u64 = 50_000;

/// Free space on the file system of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes that this process can still use, not counting the ballast.
    pub free: u64,
    /// Bytes that are left after all data in memory is flushed. The same as `free` unless space is scarce.
    pub usable: u64,
    /// Size of the file system in bytes.
    pub size: u64,
    /// The configured reserve in bytes.
    pub reserve: u64,
    /// Free space is below five times the reserve. Save space that counts for no flow.
    pub scarce: bool,
    /// Usable space is below 1.25 times the reserve. Keep that last quarter for small messages.
    pub near_reserve: bool,
    /// Usable space is below the reserve. Reject new work as unavailable.
    pub low: bool,
    /// Usable space is below half of the reserve. Start no steps, so that there is space to end or delete something.
    pub tight: bool,
    /// Usable space is below a quarter of the reserve. Reject replicated entries and snapshots too, because a failed
    /// write to the log would stop the node.
    pub critical: bool,
    /// The number of free inodes, if few are left. Only report this: some network file systems invent the number.
    pub scarce_inodes: Option<u64>,
}

pub struct SpaceMonitor {
    dir: PathBuf,
    ballast: PathBuf,
    reserve: u64,
    state: Mutex<Ballast>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ballast {
    Held,
    /// The file is missing or may be too small, after a crash or with another reserve.
    Wanted,
    /// The file system cannot allocate space for a file. The node does not try again.
    Unsupported,
}

impl SpaceMonitor {
    /// Starts to watch the space. Deletes the ballast if there is too little space to open the databases.
    pub fn open(dir: &Path, reserve: u64) -> Result<Self, StoreError> {
        let monitor = Self {
            dir: dir.to_owned(),
            state: Mutex::new(Ballast::Wanted),
            ballast: dir.join(BALLAST_FILE),
            reserve,
        };
        if monitor.read(0)?.critical {
            monitor.release()?;
        } else {
            monitor.restore()?;
        }
        Ok(monitor)
    }

    fn critical(&self) -> u64 {
        self.reserve / CRITICAL_DIVISOR
    }

    /// Returns the space. `unflushed` bytes in memory count as used.
    pub fn read(&self, unflushed: u64) -> Result<Space, StoreError> {
        let stat = statvfs(&self.dir)
            .map_err(|errno| StoreError::path("read free space of", &self.dir, &errno.into()))?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        let usable = free.saturating_sub(unflushed);
        Ok(Space {
            free,
            usable,
            size: stat.f_blocks.saturating_mul(stat.f_frsize),
            reserve: self.reserve,
            scarce: free < self.reserve.saturating_mul(5),
            near_reserve: usable < self.reserve.saturating_add(self.reserve / 4),
            low: usable < self.reserve,
            tight: usable < self.reserve / 2,
            critical: usable < self.critical(),
            scarce_inodes: scarce_inodes(stat.f_ffree, stat.f_files),
        })
    }

    /// Deletes the ballast. [`restore`](Self::restore) creates it again when there is enough space.
    pub fn release(&self) -> Result<(), StoreError> {
        *self.state.lock().expect("no holder of this lock panics") = Ballast::Wanted;
        match fs::remove_file(&self.ballast) {
            Ok(()) => tracing::warn!("disk nearly full, ballast released"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(StoreError::path("remove", &self.ballast, &error)),
        }
        Ok(())
    }

    /// Gives the ballast its size. It grows only once there is enough free space.
    pub fn restore(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock().expect("no holder of this lock panics");
        if *state != Ballast::Wanted {
            return Ok(());
        }
        let size = self.critical().max(1);
        let found = fs::metadata(&self.ballast).map_or(0, |file| file.len());
        let enough = self.reserve.saturating_add(2 * self.critical());
        if found > size || self.read(0)?.free >= enough {
            *state = self.take_ballast(size);
        }
        Ok(())
    }

    /// Creates or resizes the ballast. If the file system cannot allocate space for a file, the node runs without ballast.
    fn take_ballast(&self, size: u64) -> Ballast {
        let take = || -> io::Result<()> {
            // The file is not emptied first, because another process could take its space.
            let mut options = File::options();
            let file = options.append(true).create(true).open(&self.ballast)?;
            fallocate(&file, FallocateFlags::empty(), 0, size)?;
            file.set_len(size)
        };
        match take() {
            Ok(()) => Ballast::Held,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ballast::Wanted,
            Err(error) => {
                tracing::debug!(%error, "no ballast on this file system");
                let _ = fs::remove_file(&self.ballast);
                Ballast::Unsupported
            }
        }
    }
}

/// Returns `free` if these are few of `all` inodes. Both numbers are 0 if the disk does not count them, as with Btrfs.
fn scarce_inodes(free: u64, all: u64) -> Option<u64> {
    (free < (all / SCARCE_INODES_DIVISOR).min(ENOUGH_INODES)).then_some(free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inodes_are_scarce_only_on_a_disk_that_counts_them() {
        assert_eq!(scarce_inodes(99, 2_000), Some(99));
        assert_eq!(scarce_inodes(100, 2_000), None);
        assert_eq!(scarce_inodes(50_000, 50_000_000), None);
        assert_eq!(scarce_inodes(0, 0), None);
    }
}
