//! A node's disk: an ext4 file system in a file. Tests can fill it and cut its power.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};

use super::tools::Tools;

/// Size of the file. The file is sparse, so it uses only as much space as the data in it.
const BYTES: u64 = 2 << 30;
/// The file that [`Disk::fill`] creates.
const FILLER: &str = "filler";
/// The file that shows whether the disk accepts writes.
const PROBE: &str = "probe";
const REMOUNTS_MAX: u32 = 50;
const REMOUNT_PAUSE: Duration = Duration::from_millis(200);

/// A mounted file system. Dropping it unmounts it. Needs root, loop devices and mkfs.ext4.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mounted_at: PathBuf,
    is_mounted: bool,
}

fn run(command: &mut Command) -> Result<()> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}", said.trim());
    Ok(())
}

impl Disk {
    /// Unmounts the disks of campaigns that were killed, and deletes their folders.
    pub fn sweep(prefix: &str) {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        for entry in fs::read_dir(std::env::temp_dir())
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            let owner = name
                .strip_prefix(prefix)
                .and_then(|rest| rest.split('-').next());
            if !owner.is_some_and(super::network::is_gone) {
                continue;
            }
            let folder = entry.path().display().to_string();
            let places = mounts.lines().filter_map(|line| line.split(' ').nth(1));
            let mut was_running = false;
            for place in places.filter(|place| place.starts_with(&folder)) {
                was_running = true;
                let _ = Command::new("umount").args(["-l", place]).status();
            }
            // A folder without mounts belongs to a campaign that ended normally and found a problem. Keep it.
            if was_running {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }

    /// Creates a disk in this folder and mounts it.
    ///
    /// # Errors
    /// If this machine does not support it, or if it is not permitted.
    pub fn create(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let mut disk = Self {
            image: folder.join("disk.img"),
            mounted_at: folder.join("disk"),
            is_mounted: false,
        };
        fs::create_dir_all(&disk.mounted_at)?;
        File::create(&disk.image)?.set_len(BYTES)?;
        run(Command::new("mkfs.ext4")
            .args(["-q", "-m0", "-E", "lazy_itable_init=1,nodiscard"])
            .arg(&disk.image))?;
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the folder where the disk is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mounted_at
    }

    fn mount(&mut self) -> Result<()> {
        run(Command::new("mount")
            .args(["-o", "loop"])
            .args([&self.image, &self.mounted_at]))?;
        self.is_mounted = true;
        Ok(())
    }

    /// Cuts the power: the disk accepts no more writes, and loses everything that was not synced.
    ///
    /// # Errors
    /// If the command that cuts the power fails.
    pub fn cut_power(&self, tools: &Tools) -> Result<()> {
        run(Command::new(&tools.cut_power).arg(&self.mounted_at))
    }

    /// Restores the power: mounts the disk again with the remaining data. No process may use the disk during this call.
    ///
    /// # Errors
    /// If unmounting or mounting fails, or if the disk still accepts no writes.
    pub fn restore_power(&mut self) -> Result<()> {
        // A disk once accepted no writes after its remount. Probably another mount namespace still held the old mount.
        for _ in 0..REMOUNTS_MAX {
            run(Command::new("umount").arg(&self.mounted_at))?;
            self.is_mounted = false;
            self.mount()?;
            if File::create(self.mounted_at.join(PROBE)).is_ok() {
                return Ok(());
            }
            #[expect(clippy::disallowed_methods, reason = "mounting blocks this thread too")]
            std::thread::sleep(REMOUNT_PAUSE);
        }
        bail!(
            "{} still accepts no writes: another mount namespace may hold it",
            self.mounted_at.display()
        )
    }

    /// Fills the disk completely.
    ///
    /// # Errors
    /// If reserving space fails for any other reason than a full disk.
    pub fn fill(&self) -> Result<()> {
        let file = File::create(self.mounted_at.join(FILLER))?;
        // Reserve the space without writing to it. If a size does not fit, try half of it.
        let mut size = BYTES;
        let mut taken = 0;
        while size >= 4_096 {
            match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), taken, size) {
                Ok(()) => taken += size,
                Err(rustix::io::Errno::NOSPC) => size /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Frees the space that [`Self::fill`] used.
    ///
    /// # Errors
    /// If the file cannot be deleted.
    pub fn free(&self) -> Result<()> {
        match fs::remove_file(self.mounted_at.join(FILLER)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            // Otherwise, a power cut would bring the file back.
            _ => Ok(File::open(&self.mounted_at)?.sync_all()?),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.is_mounted {
            // Unmount lazily, because a process that is still ending may have open files.
            let _ = Command::new("umount")
                .arg("-l")
                .arg(&self.mounted_at)
                .status();
        }
    }
}
