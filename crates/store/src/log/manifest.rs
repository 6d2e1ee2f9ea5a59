//! Records how much of RocksDB's manifest was synced, in a file outside the manifest.
//!
//! The manifest lists the partitions and the table files of the log. RocksDB accepts one that ends too early, because a crash
//! leaves a torn record there. It then deletes the table files that are no longer listed, with their votes and entries. The
//! mark of the WAL does not detect this, because the newest WAL is complete.
//!
//! The mark is written after the manifest is synced. So after a crash it may be old or missing, but it is never ahead.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::{Buf as _, BufMut as _};

use super::format;
use crate::{StoreError, file, pinned::with_names};

const FILE: &str = "SYNCED_MANIFEST";
/// Length of an encoded [`Prefix`], without the checksum of the mark.
const PREFIX_BYTES: usize = 20;

/// The first bytes of a manifest. RocksDB only appends to a manifest, and gives each new one a higher number.
#[derive(Clone, Copy, Default)]
struct Prefix {
    number: u64,
    len: u64,
    crc: u32,
}

impl Prefix {
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(PREFIX_BYTES);
        bytes.put_u64(self.number);
        bytes.put_u64(self.len);
        bytes.put_u32(self.crc);
        format::seal(FILE.as_bytes(), &bytes)
    }

    fn decode(sealed: &[u8]) -> Option<Self> {
        let mut bytes = format::unseal(FILE.as_bytes(), sealed).ok()?;
        (bytes.len() == PREFIX_BYTES).then(|| Self {
            number: bytes.get_u64(),
            len: bytes.get_u64(),
            crc: bytes.get_u32(),
        })
    }
}

/// The mark of an open log. Advances once more when it is dropped.
pub struct ManifestMark {
    folder: PathBuf,
    /// The prefix that this process has recorded last. RocksDB has no manifest with the number 0.
    recorded: Prefix,
    has_failed: bool,
}

impl ManifestMark {
    /// Returns an error if the manifest lacks bytes that were synced. Call this before RocksDB opens the folder.
    pub fn check(folder: &Path) -> Result<(), StoreError> {
        let number = current_number(folder)?;
        let path = manifest_path(folder, number);
        let damaged = |why: &str| StoreError::corrupt(format!("{} {why}", path.display()));
        let manifest = file::read(&path)?.ok_or_else(|| damaged("is missing"))?;
        let mark = folder.join(FILE);
        // Older releases write no mark.
        let Some(sealed) = file::read(&mark)? else {
            return Ok(());
        };
        let Some(synced) = Prefix::decode(&sealed) else {
            tracing::warn!(file = %mark.display(), "the mark is damaged, so it is written again");
            return Ok(());
        };
        if number > synced.number {
            return Ok(());
        }
        if number < synced.number {
            return Err(damaged("is an old copy"));
        }
        let len = usize::try_from(synced.len).unwrap_or(usize::MAX);
        match manifest.get(..len) {
            Some(prefix) if crc32c::crc32c(prefix) == synced.crc => Ok(()),
            Some(_) => Err(damaged("has changed since it was synced")),
            None => Err(damaged(&format!(
                "has {} bytes, but {len} were synced",
                manifest.len()
            ))),
        }
    }

    /// Records the manifest of a folder that RocksDB has just opened.
    pub fn new(folder: PathBuf) -> Self {
        let mut mark = Self {
            folder,
            recorded: Prefix::default(),
            has_failed: false,
        };
        mark.advance();
        mark
    }

    /// Records the present manifest. Waits for the disk only if it has changed. After a failure, the old mark is still true.
    pub fn advance(&mut self) {
        if let Err(error) = self.record()
            && !std::mem::replace(&mut self.has_failed, true)
        {
            let error = with_names(&error.to_string());
            tracing::warn!(%error, "the mark of the log's manifest could not be written");
        }
    }

    fn record(&mut self) -> Result<(), StoreError> {
        let number = current_number(&self.folder)?;
        let is_new = number != self.recorded.number;
        let known = if is_new {
            Prefix::default()
        } else {
            self.recorded
        };
        let path = manifest_path(&self.folder, number);
        let added = sync_after(&path, known.len)
            .map_err(|error| StoreError::path("sync", &path, &error))?;
        if added.is_empty() {
            return Ok(());
        }
        let synced = Prefix {
            number,
            len: known.len + added.len() as u64,
            crc: crc32c::crc32c_append(known.crc, &added),
        };
        let mark = self.folder.join(FILE);
        if is_new {
            // Otherwise, a power cut could bring back the former `CURRENT`.
            file::sync_dir(&self.folder)?;
            file::replace(&mark, &synced.encode())?;
        } else {
            // The mark is not synced, because commits wait for this thread. A power cut cannot tear its one sector.
            let opened = OpenOptions::new().write(true).open(&mark);
            opened
                .and_then(|file| file.write_all_at(&synced.encode(), 0))
                .map_err(|error| StoreError::path("write", &mark, &error))?;
        }
        self.recorded = synced;
        Ok(())
    }
}

impl Drop for ManifestMark {
    fn drop(&mut self) {
        self.advance();
    }
}

/// Returns the bytes of a manifest after the first `len`, and syncs them.
fn sync_after(path: &Path, len: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(len))?;
    let mut added = Vec::new();
    file.read_to_end(&mut added)?;
    if !added.is_empty() {
        file.sync_all()?;
        // RocksDB cuts off a record that it could not write completely.
        if file.metadata()?.len() < len + added.len() as u64 {
            added.clear();
        }
    }
    Ok(added)
}

fn current_number(folder: &Path) -> Result<u64, StoreError> {
    let path = folder.join("CURRENT");
    let bytes = file::read(&path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let number = text.trim_end().strip_prefix("MANIFEST-");
    number
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| StoreError::corrupt(format!("{} names no manifest", path.display())))
}

fn manifest_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("MANIFEST-{number:06}"))
}
