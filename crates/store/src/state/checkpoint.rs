//! Checkpoints: copies of a state in a directory, with a list of their files. With this list, a node can verify the
//! files without opening a database.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DB, Options, ReadOptions, checkpoint::Checkpoint,
};
use serde::{Deserialize, Serialize};

use super::database::{self, StateDatabase, Verified};
use crate::{
    StoreError, file,
    stats::{Counters, add},
};

/// Name of the file that lists the other files of a checkpoint.
pub const CHECKPOINT_LIST: &str = "CHECKPOINT";

const FORMAT: u32 = 1;
/// Maximum number of open files while a checkpoint is verified. Each open file keeps its index in memory.
const OPEN_FILES_MAX: i32 = 64;

/// One file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointFile {
    /// Name in the checkpoint's directory; never a path.
    pub name: String,
    /// Length in bytes.
    pub len: u64,
    /// CRC32C of the content.
    pub crc32c: u32,
}

/// All files of a checkpoint, ordered by name. The list file itself comes last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointFiles {
    /// The files to send. A checkpoint can be installed from exactly these files.
    pub files: Vec<CheckpointFile>,
}

/// The content of the list file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    format: u32,
    files: Vec<CheckpointFile>,
    /// CRC32C of all names, lengths and checksums.
    crc32c: u32,
}

impl List {
    fn new(files: Vec<CheckpointFile>) -> Self {
        Self {
            format: FORMAT,
            crc32c: Self::checksum(&files),
            files,
        }
    }

    fn checksum(files: &[CheckpointFile]) -> u32 {
        files.iter().fold(0, |crc, file| {
            let crc = crc32c::crc32c_append(crc, file.name.as_bytes());
            let crc = crc32c::crc32c_append(crc, &file.len.to_be_bytes());
            crc32c::crc32c_append(crc, &file.crc32c.to_be_bytes())
        })
    }
}

impl CheckpointFiles {
    /// Returns the total size of all files, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.len).sum()
    }

    /// Reads the list of the checkpoint in `dir`, and adds the list file itself. Does not read the other files.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the list is missing, damaged or in an unknown format.
    pub fn read(dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join(CHECKPOINT_LIST);
        let wrong = |why: String| StoreError::corrupt(format!("{}: {why}", path.display()));
        let bytes =
            file::read(&path)?.ok_or_else(|| wrong("a checkpoint without a list".to_owned()))?;
        let list: List =
            serde_json::from_slice(&bytes).map_err(|error| wrong(error.to_string()))?;
        if list.format != FORMAT {
            return Err(wrong(format!("format {} is not known", list.format)));
        }
        if List::checksum(&list.files) != list.crc32c {
            return Err(wrong("checksum does not match".to_owned()));
        }
        let mut files = list.files;
        if let Some(path) = files.iter().find(|file| !is_plain_name(&file.name)) {
            return Err(wrong(format!("{:?} is not a file name", path.name)));
        }
        files.push(CheckpointFile {
            name: CHECKPOINT_LIST.to_owned(),
            len: bytes.len() as u64,
            crc32c: crc32c::crc32c(&bytes),
        });
        Ok(Self { files })
    }

    /// Reads all files in `dir` and compares them with the list. Does not detect rows that were already damaged when
    /// the list was written; [`verify_checkpoint`](crate::verify_checkpoint) does.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a file is damaged or missing.
    pub fn verify(&self, dir: &Path) -> Result<(), StoreError> {
        for expected in &self.files {
            let path = dir.join(&expected.name);
            if !file::metadata(&path)?.is_some_and(|found| found.is_file()) {
                return Err(StoreError::corrupt(format!(
                    "{} of the checkpoint is missing",
                    path.display()
                )));
            }
            let (len, crc32c) = file::checksum(&path)?;
            if (len, crc32c) != (expected.len, expected.crc32c) {
                return Err(StoreError::corrupt(format!(
                    "{} of the checkpoint has {len} bytes with checksum {crc32c:08x}, expected {} with \
                     {:08x}",
                    path.display(),
                    expected.len,
                    expected.crc32c
                )));
            }
        }
        Ok(())
    }
}

/// A checkpoint whose files are linked, but neither verified nor listed yet.
pub struct LinkedCheckpoint {
    dir: PathBuf,
    database: Arc<StateDatabase>,
    counters: Arc<Counters>,
}

impl LinkedCheckpoint {
    /// Creates the checkpoint's files in the new directory `dir`. Table files are linked, not copied.
    pub(super) fn create(
        database: Arc<StateDatabase>,
        dir: &Path,
        counters: &Arc<Counters>,
    ) -> Result<Self, StoreError> {
        if let Some(parent) = dir.parent() {
            file::create_dir(parent)?;
        }
        let kept = database.keep_journal_files();
        Checkpoint::new(database.db())
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            // A failed link has the same error whether its source or the folder of its target is missing.
            .map_err(|error| match database.check_files() {
                Err(damage @ StoreError::Corrupt { .. }) => database.noted(damage),
                _ => database.failed("checkpoint")(error),
            })?;
        drop(kept);
        Ok(Self {
            dir: dir.to_owned(),
            database,
            counters: Arc::clone(counters),
        })
    }

    /// Verifies the checksums of all rows, and writes a list of all files with their checksums. Waits for the disk, and
    /// reads the whole checkpoint twice.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]: the state is damaged, and the checkpoint must not be used.
    pub fn complete(self) -> Result<CheckpointFiles, StoreError> {
        // The files' own checksums would not show damage that existed before they were computed.
        verify(&self.dir).map_err(|error| self.database.noted(error))?;
        let files = list(&self.dir)?;
        add(&self.counters.checkpoints, 1);
        Ok(files)
    }
}

/// Returns whether `name` is a plain file name. The list may come from another node, so a name must not point outside
/// the directory.
fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\\', '\0'])
}

/// Reads all rows of the checkpoint in `dir` from its files, without any cache, and verifies their checksums. Waits for
/// the disk.
///
/// # Errors
/// [`StoreError::Corrupt`] if anything is damaged.
pub fn verify(dir: &Path) -> Result<Verified, StoreError> {
    let failed = |error| StoreError::rocksdb(format!("verify {}", dir.display()), &error);
    let (db, names) = open(dir).map_err(failed)?;
    let mut verified = Verified::default();
    for name in &names {
        let family = db.cf_handle(name).expect("opened with the database");
        let mut options = ReadOptions::default();
        #[expect(
            deprecated,
            reason = "blocks that a range deletion covers would not be read"
        )]
        options.set_ignore_range_deletions(true);
        verified += database::read_all(&db, family, options).map_err(failed)?;
    }
    Ok(verified)
}

/// Returns the first row in `from..to` of the checkpoint in `dir`. Both keys must be of the same table. Waits for the disk.
///
/// # Errors
/// [`StoreError::Corrupt`] if anything is damaged.
pub fn first_in_checkpoint(
    dir: &Path,
    from: &[u8],
    to: &[u8],
) -> Result<Option<(Bytes, Bytes)>, StoreError> {
    let failed = |error| StoreError::rocksdb(format!("read {}", dir.display()), &error);
    let (db, names) = open(dir).map_err(failed)?;
    for name in &names {
        let mut rows = db.raw_iterator_cf(db.cf_handle(name).expect("opened with the database"));
        rows.seek(from);
        rows.status().map_err(failed)?;
        if let Some((key, value)) = rows.item().filter(|(key, _)| *key < to) {
            return Ok(Some((
                Bytes::copy_from_slice(key),
                Bytes::copy_from_slice(value),
            )));
        }
    }
    Ok(None)
}

/// Opens a checkpoint for reading, without any cache. Also returns the names of its column families.
fn open(dir: &Path) -> Result<(DB, Vec<String>), rocksdb::Error> {
    let mut options = Options::default();
    options.set_max_open_files(OPEN_FILES_MAX);
    let names = DB::list_cf(&options, dir)?;
    let mut blocks = BlockBasedOptions::default();
    blocks.disable_cache();
    let descriptors = names.iter().map(|name| {
        let mut options = Options::default();
        options.set_block_based_table_factory(&blocks);
        ColumnFamilyDescriptor::new(name, options)
    });
    let db = DB::open_cf_descriptors_read_only(&options, dir, descriptors, false)?;
    Ok((db, names))
}

/// Writes the list of all files in `dir`, and returns it.
fn list(dir: &Path) -> Result<CheckpointFiles, StoreError> {
    let mut files = Vec::new();
    let entries = fs::read_dir(dir).map_err(|error| StoreError::path("list", dir, &error))?;
    for entry in entries {
        let entry = entry.map_err(|error| StoreError::path("list", dir, &error))?;
        let name = entry.file_name().into_string().map_err(|name| {
            StoreError::corrupt(format!("checkpoint holds a file named {}", name.display()))
        })?;
        let (len, crc32c) = file::checksum(&entry.path())?;
        files.push(CheckpointFile { name, len, crc32c });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    let text = serde_json::to_vec(&List::new(files)).map_err(|error| {
        StoreError::corrupt(format!("checkpoint list cannot be written: {error}"))
    })?;
    file::replace(&dir.join(CHECKPOINT_LIST), &text)?;
    CheckpointFiles::read(dir)
}
