//! A small file system in memory, for tests with a full disk.

use std::{
    fs,
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

/// The file that [`Tmpfs::fill`] writes.
const FILLER: &str = "filler";

/// A mounted tmpfs. Dropping it unmounts it. Mounting needs root.
#[derive(Debug)]
pub struct Tmpfs {
    dir: TempDir,
}

impl Tmpfs {
    /// Mounts a file system of this size.
    ///
    /// # Errors
    /// If it cannot be mounted. The test then fails, because a skipped test would look like a passed one. `make test`
    /// checks first whether mounting works on this machine. If not, it skips these tests and lists them.
    pub fn mount(bytes: u64) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("tidemill-tmpfs-")
            .tempdir()?;
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
            .arg(dir.path())
            .output()
            .context("there is no `mount` command; `make test` skips this test")?;
        ensure!(
            output.status.success(),
            "a tmpfs cannot be mounted on this machine (`make test` skips this test): {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(Self { dir })
    }

    /// Returns the folder where the file system is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    fn filler(&self) -> PathBuf {
        self.path().join(FILLER)
    }

    /// Writes until no byte is left, like another program that fills the disk.
    ///
    /// # Errors
    /// If writing fails before the disk is full.
    pub fn fill(&self) -> Result<()> {
        let mut file = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.filler())?;
        let block = vec![0x5a; 1 << 16];
        let mut size = block.len();
        while size > 0 {
            match file.write(&block[..size]) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => size /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Takes all space except this number of bytes.
    ///
    /// # Errors
    /// If the space cannot be allocated.
    pub fn leave_free(&self, bytes: u64) -> Result<()> {
        let stat = statvfs(self.path())?;
        let taken = (stat.f_bavail * stat.f_frsize).saturating_sub(bytes);
        let file = fs::File::create(self.filler())?;
        Ok(fallocate(file, FallocateFlags::empty(), 0, taken)?)
    }

    /// Frees the space that [`Self::fill`] used.
    ///
    /// # Errors
    /// If [`Self::fill`] was not called before.
    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is still ending may have open files.
        let unmounted = Command::new("umount").arg("-l").arg(self.path()).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.path().display());
        }
    }
}
