//! Two small C programs, which are compiled when a campaign starts. They do what Rust code here cannot do, because
//! `unsafe` is forbidden.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

const FAULTS: &str = include_str!("faults.c");
const CUT_POWER: &str = include_str!("cut_power.c");

/// Paths of the compiled programs.
#[derive(Clone, Debug)]
pub struct Tools {
    /// A library that is preloaded into servers. It controls their clock, fsync, writes and reads.
    pub faults: PathBuf,
    /// A program that cuts the power of a file system.
    pub cut_power: PathBuf,
}

impl Tools {
    /// Compiles the programs into this folder.
    ///
    /// # Errors
    /// If there is no C compiler.
    pub fn build(folder: &Path) -> Result<Self> {
        let tools = Self {
            faults: folder.join("faults.so"),
            cut_power: folder.join("cut_power"),
        };
        compile(
            FAULTS,
            &tools.faults,
            &["-shared", "-fPIC", "-ldl", "-lpthread"],
        )?;
        compile(CUT_POWER, &tools.cut_power, &[])?;
        Ok(tools)
    }

    /// Returns the environment variables that let `switches` control a server.
    #[must_use]
    pub fn variables(&self, switches: &Switches) -> [(String, String); 2] {
        [
            ("LD_PRELOAD", &*self.faults),
            ("TM_FAULTS", switches.path()),
        ]
        .map(|(name, path)| (name.to_owned(), path.display().to_string()))
    }
}

fn compile(text: &str, target: &Path, flags: &[&str]) -> Result<()> {
    let source = target.with_extension("c");
    fs::write(&source, text)?;
    let output = Command::new("cc")
        .args(["-O1", "-o"])
        .arg(target)
        .arg(&source)
        .args(flags)
        .output()
        .context("there is no C compiler (cc)")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cc: {said}");
    Ok(())
}

/// A file with the settings for a server's preloaded library.
#[derive(Debug)]
pub struct Switches {
    path: PathBuf,
    words: std::sync::Mutex<[i64; 5]>,
}

impl Switches {
    /// Creates the file with all switches off.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(path: PathBuf) -> Result<Self> {
        let switches = Self {
            path,
            words: std::sync::Mutex::new([0; 5]),
        };
        switches.set(0, 0)?;
        Ok(switches)
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn set(&self, at: usize, value: i64) -> Result<()> {
        let mut words = self
            .words
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        words[at] = value;
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        // Write in place: the server has this file mapped into memory, and must see the change.
        let mut file = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&self.path)?;
        std::io::Write::write_all(&mut file, &bytes)?;
        Ok(())
    }

    /// Sets the clock ahead of the real time by this number of milliseconds, or back if the number is negative.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn skew_ms(&self, ms: i64) -> Result<()> {
        self.set(0, ms * 1_000_000)
    }

    /// Sets the behaviour of fsync.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn sync(&self, sync: Sync) -> Result<()> {
        self.set(1, sync as i64)
    }

    /// Returns whether an fsync has failed since the last call.
    #[must_use]
    pub fn take_failed_sync(&self) -> bool {
        fs::remove_dir(format!("{}.failed", self.path.display())).is_ok()
    }

    /// Makes each fsync take longer by this duration.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn sync_delay(&self, delay: std::time::Duration) -> Result<()> {
        self.set(2, i64::try_from(delay.as_micros())?)
    }

    /// Sets the behaviour of writes to files.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, write: Write) -> Result<()> {
        self.set(3, write as i64)
    }

    /// Sets whether reads of the table files of states hang.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn hang_reads(&self, hang: bool) -> Result<()> {
        self.set(4, i64::from(hang))
    }
}

/// Behaviour of writes to files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Writes work normally.
    Works = 0,
    /// Writes fail with EIO.
    Fails = 1,
    /// Half of the data is written, then writes fail with EIO.
    Tears = 2,
}

/// Behaviour of fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// fsync works normally.
    Works = 0,
    /// fsync fails with EIO.
    Fails = 1,
    /// fsync does nothing and reports success.
    Lies = 2,
}
