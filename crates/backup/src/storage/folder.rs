//! A folder with backups. Only its owner can read new files, because they have the data of all tenants.

use std::{
    fs::{self, Metadata},
    hash::{BuildHasher as _, RandomState},
    io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use bytes::BytesMut;
use futures::{StreamExt as _, stream};
use tokio::{
    fs::{DirBuilder, File, OpenOptions},
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::spawn_blocking,
};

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

/// The path of a file that is not complete yet. Dropping it deletes the file: on a full disk, it would be in the way of
/// the next backup.
struct Partial {
    path: PathBuf,
    /// Number of folders between the root and the file.
    depth: usize,
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        remove_empty_folders(&self.path, self.depth);
    }
}

/// Removes those of the `depth` folders above a file that are empty.
fn remove_empty_folders(file: &Path, depth: usize) {
    for folder in file.ancestors().skip(1).take(depth) {
        // This fails unless the folder is empty.
        let _ = fs::remove_dir(folder);
    }
}

/// Creates a file with its folders.
async fn create_file(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(folder).await?;
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path).await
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
        let listed = spawn_blocking(move || {
            let mut found = Vec::new();
            collect(&root, &below, &mut found)?;
            Ok::<_, io::Error>(found)
        });
        let listed = listed.await.unwrap_or_else(|error| Err(error.into()));
        listed.map_err(failed)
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
        let partial = self.0.join(format!("{name}.{random:x}{PARTIAL}"));
        let root = self.0.clone();
        let mounted = spawn_blocking(move || tidemill_mounts::check(&root)).await;
        let mounted = mounted.unwrap_or_else(|error| Err(error.into()));
        mounted.map_err(failed("write to", &self.0))?;
        let partial = Partial {
            path: partial,
            depth: name.matches('/').count(),
        };
        let mut attempts = 1;
        let file = loop {
            match create_file(&partial.path).await {
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && attempts < CREATE_ATTEMPTS =>
                {
                    attempts += 1
                }
                created => break created.map_err(failed("create", &partial.path))?,
            }
        };
        Ok(NewFile {
            file,
            partial,
            path,
        })
    }

    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let path = self.0.join(name);
        match tokio::fs::remove_file(&path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("delete", &path)(error))
            }
            _ => {
                let depth = name.matches('/').count();
                // An empty folder does no harm, so it is no reason to fail.
                let _ = spawn_blocking(move || remove_empty_folders(&path, depth)).await;
                Ok(())
            }
        }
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
        written.map_err(failed("write", &self.partial.path))
    }

    pub async fn finish(self) -> Result<(), BackupError> {
        let Self {
            mut file,
            mut partial,
            path,
        } = self;
        let written = file.flush().await;
        written.map_err(failed("write", &partial.path))?;
        let synced = file.sync_all().await;
        synced.map_err(failed("sync", &partial.path))?;
        let renamed = tokio::fs::rename(&partial.path, &path).await;
        renamed.map_err(failed("rename to", &path))?;
        // Nothing is left to delete.
        partial.path = PathBuf::new();
        // Otherwise, a power cut could remove the name of the synced file.
        let folder = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        let opened = File::open(folder).await;
        let synced = opened.map_err(failed("sync", folder))?.sync_all().await;
        synced.map_err(failed("sync", folder))
    }
}
