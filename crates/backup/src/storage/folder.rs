//! A folder with backups. Only its owner can read new files, because they have the data of all tenants.

mod entry;

use std::{
    fs::{self, DirBuilder, Metadata},
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use bytes::BytesMut;
use futures::{StreamExt as _, stream};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    runtime::{Handle, RuntimeFlavor},
    task::{block_in_place, spawn_blocking},
};

use self::entry::{Entry, is_missing};
use super::{Parts, StoredFile};
use crate::BackupError;

/// Size of the parts in which files are read.
const PART_BYTES: usize = 256 * 1024;
/// The ending of files that are not complete yet. Their names are those of no complete file.
const PARTIAL: &str = ".partial";
/// Number of attempts to create a file. Another command may remove its folder while that is still empty.
const CREATE_ATTEMPTS: u32 = 5;

pub struct Folder(PathBuf);

pub struct NewFile {
    file: File,
    partial: Partial,
    path: PathBuf,
}

/// A file that is not complete yet. Dropping it deletes the file: on a full disk, it would be in the way of the next backup.
struct Partial {
    entry: Entry,
    is_renamed: bool,
}

impl Partial {
    /// Creates the file with its folders.
    fn create(root: &Path, name: &str) -> io::Result<(Self, fs::File)> {
        DirBuilder::new().recursive(true).mode(0o700).create(root)?;
        let mut partial = Self {
            entry: Entry::new(root, name),
            is_renamed: false,
        };
        let mut attempts = 1;
        loop {
            match partial.entry.create() {
                Err(error) if is_missing(&error) && attempts < CREATE_ATTEMPTS => attempts += 1,
                created => return Ok((partial, created?)),
            }
        }
    }

    fn rename(mut self, to: &Path) -> io::Result<()> {
        self.entry.rename(to)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if self.is_renamed {
            return;
        }
        // The journal's archive drops the file when its disk hangs. The other tasks of this thread must not wait for that disk.
        let _ = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => block_in_place(|| self.entry.delete()),
            _ => self.entry.delete(),
        };
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(error.into()))
}

fn failed(doing: &str, path: &Path) -> impl Fn(io::Error) -> BackupError + use<> {
    let what = format!("cannot {doing} {}", path.display());
    move |error| BackupError::io(&what, &error)
}

impl Folder {
    pub fn new(path: &str) -> Self {
        Self(path.into())
    }

    pub async fn list(&self, folder: &str) -> Result<Vec<StoredFile>, BackupError> {
        let (root, below) = (self.0.clone(), self.0.join(folder));
        let failed = failed("list", &below);
        let listed = blocking(move || {
            let mut found = Vec::new();
            collect(&root, &below, &mut found)?;
            Ok(found)
        });
        listed.await.map_err(failed)
    }

    pub async fn read(&self, name: &str) -> Result<Option<Parts>, BackupError> {
        let path = self.0.join(name);
        let file = match File::open(&path).await {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("read", &path)(error)),
        };
        let parts = stream::try_unfold((file, path), |(mut file, path)| async move {
            let mut part = BytesMut::with_capacity(PART_BYTES);
            let read = file.read_buf(&mut part).await;
            let read = read.map_err(failed("read", &path))?;
            Ok::<_, BackupError>((read > 0).then(|| (part.freeze(), (file, path))))
        });
        Ok(Some(parts.boxed()))
    }

    pub async fn create(&self, name: &str) -> Result<NewFile, BackupError> {
        let path = self.0.join(name);
        // Backups that overlap may write the same table file.
        let random = RandomState::new().hash_one(name);
        let partial = format!("{name}.{random:x}{PARTIAL}");
        let root = self.0.clone();
        let mounted = blocking(move || tidemill_mounts::check(&root)).await;
        mounted.map_err(failed("write to", &self.0))?;
        let root = self.0.clone();
        let created = blocking(move || Partial::create(&root, &partial)).await;
        let (partial, file) = created.map_err(failed("create", &path))?;
        Ok(NewFile {
            file: File::from_std(file),
            partial,
            path,
        })
    }

    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let mut entry = Entry::new(&self.0, name);
        let deleted = blocking(move || entry.delete()).await;
        deleted.map_err(failed("delete", &self.0.join(name)))
    }
}

/// Adds all files below `folder`, with names relative to `root`. A missing folder has none.
fn collect(root: &Path, folder: &Path, found: &mut Vec<StoredFile>) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            // Another backup has completed or deleted the file in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if metadata.is_dir() {
            collect(root, &path, found)?;
        } else if let Some(name) = path.strip_prefix(root).ok().and_then(Path::to_str) {
            found.push(StoredFile {
                name: name.to_owned(),
                len: metadata.len(),
                modified: modified(&metadata),
            });
        }
    }
    Ok(())
}

fn modified(metadata: &Metadata) -> i64 {
    let modified = metadata.modified().ok();
    let since = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since.map_or(0, |since| {
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
    })
}

impl NewFile {
    pub async fn write(&mut self, part: &[u8]) -> Result<(), BackupError> {
        let written = self.file.write_all(part).await;
        written.map_err(failed("write", &self.path))
    }

    pub async fn finish(self) -> Result<(), BackupError> {
        let Self {
            mut file,
            partial,
            path,
        } = self;
        let written = file.flush().await;
        written.map_err(failed("write", &path))?;
        let synced = file.sync_all().await;
        synced.map_err(failed("sync", &path))?;
        let failed = failed("rename to", &path);
        blocking(move || partial.rename(&path))
            .await
            .map_err(failed)
    }
}
