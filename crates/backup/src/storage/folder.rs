//! A folder with backups. Only its owner can read new files, because they have the data of all tenants.

mod entry;
mod threads;

use std::{
    fs::{self, DirBuilder, File, Metadata},
    hash::{BuildHasher as _, RandomState},
    io::{self, Read as _, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use rustix::fs::{Mode, OFlags, fcntl_setfl};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

use self::{
    entry::{Entry, is_missing},
    threads::{Held, Threads},
};
use super::{Parts, StoredFile};
use crate::BackupError;

/// Size of the parts in which files are read.
const PART_BYTES: usize = 256 * 1024;
/// The ending of files that are not complete yet. Their names are those of no complete file.
const PARTIAL: &str = ".partial";
/// Number of attempts to create a file. Another command may remove its folder while that is still empty.
const CREATE_ATTEMPTS: u32 = 5;

pub struct Folder {
    root: PathBuf,
    threads: Threads,
}

pub struct NewFile {
    /// A running write owns the file, so its thread deletes the file if the caller has gone. `None` after a write that has not
    /// succeeded.
    open: Option<Held<(Partial, File)>>,
    path: PathBuf,
}

/// A file that is not complete yet. Dropping it deletes the file: on a full disk, it would be in the way of the next backup.
struct Partial {
    entry: Entry,
    is_renamed: bool,
}

impl Partial {
    /// Creates the file with its folders.
    fn create(root: &Path, name: &str) -> io::Result<(Self, File)> {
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
        // The other tasks of this thread must not wait for a disk that hangs.
        let _ = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => block_in_place(|| self.entry.delete()),
            _ => self.entry.delete(),
        };
    }
}

fn failed(doing: &str, path: &Path) -> impl Fn(io::Error) -> BackupError + use<> {
    let what = format!("cannot {doing} {}", path.display());
    move |error| BackupError::io(&what, &error)
}

impl Folder {
    pub fn new(path: &str) -> Self {
        Self {
            root: path.into(),
            threads: Threads::of_process(),
        }
    }

    pub async fn list(&self, folder: &str) -> Result<Vec<StoredFile>, BackupError> {
        let (root, below) = (self.root.clone(), self.root.join(folder));
        let failed = failed("list", &below);
        let listed = self.threads.run(move || {
            let mut found = Vec::new();
            collect(&root, &below, &mut found)?;
            Ok(found)
        });
        Ok(listed.await.map_err(failed)?.value)
    }

    pub async fn read(&self, name: &str) -> Result<Option<Parts>, BackupError> {
        let path = self.root.join(name);
        let opened = path.clone();
        let file = match self.threads.run(move || open(&opened)).await {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("read", &path)(error)),
        };
        let parts = stream::try_unfold((file, path), |(file, path)| async move {
            let read = file.run(read_part).await;
            let (file, part) = read.map_err(failed("read", &path))?.split();
            Ok::<_, BackupError>((!part.is_empty()).then_some((part, (file, path))))
        });
        Ok(Some(parts.boxed()))
    }

    pub async fn create(&self, name: &str) -> Result<NewFile, BackupError> {
        let path = self.root.join(name);
        // Backups that overlap may write the same table file.
        let random = RandomState::new().hash_one(name);
        let partial = format!("{name}.{random:x}{PARTIAL}");
        let root = self.root.clone();
        let mounted = self
            .threads
            .run(move || tidemill_mounts::check(&root).map(|()| root));
        let mounted = mounted.await.map_err(failed("write to", &self.root))?;
        let created = mounted.run(move |root| Partial::create(&root, &partial));
        let open = Some(created.await.map_err(failed("create", &path))?);
        Ok(NewFile { open, path })
    }

    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let mut entry = Entry::new(&self.root, name);
        let deleted = self.threads.run(move || entry.delete()).await;
        deleted
            .map(drop)
            .map_err(failed("delete", &self.root.join(name)))
    }
}

/// Opens a file for reading. A plain open of a pipe would wait for a writer for ever. Here, such a pipe is an empty file, which
/// the callers report as damaged.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty())?;
    // Some file systems would otherwise fail a read that has to wait.
    fcntl_setfl(&file, OFlags::empty())?;
    Ok(File::from(file))
}

/// Reads the next part of a file. The part is empty at the end.
fn read_part(file: File) -> io::Result<(File, Bytes)> {
    let mut part = Vec::with_capacity(PART_BYTES);
    (&file).take(PART_BYTES as u64).read_to_end(&mut part)?;
    Ok((file, part.into()))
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
    pub async fn write(&mut self, part: Bytes) -> Result<(), BackupError> {
        let written = self.take()?.run(move |(partial, mut file)| {
            file.write_all(&part)?;
            Ok((partial, file))
        });
        self.open = Some(written.await.map_err(failed("write", &self.path))?);
        Ok(())
    }

    pub async fn finish(mut self) -> Result<(), BackupError> {
        let synced = self
            .take()?
            .run(|(partial, file)| file.sync_all().map(|()| partial));
        let synced = synced.await.map_err(failed("sync", &self.path))?;
        let failed = failed("rename to", &self.path);
        let path = self.path;
        let renamed = synced.run(move |partial| partial.rename(&path));
        renamed.await.map(drop).map_err(failed)
    }

    fn take(&mut self) -> Result<Held<(Partial, File)>, BackupError> {
        let open = self.open.take();
        let open = open.ok_or_else(|| io::Error::other("an earlier write has failed"));
        open.map_err(failed("write", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use rustix::fs::{CWD, mkfifoat};
    use tidemill_types::limits::BACKUP_FOLDER_THREADS_MAX;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn pipe_without_a_writer_is_read_as_an_empty_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(dir.path().to_str().expect("UTF-8"));
        mkfifoat(CWD, dir.path().join("pipe").as_path(), Mode::RUSR).expect("a pipe");
        let mut parts = folder.read("pipe").await.expect("opened").expect("found");
        assert_eq!(parts.next().await, None);
    }

    #[tokio::test]
    async fn hanging_calls_keep_their_permits_when_their_callers_have_gone() {
        static PERMITS: Semaphore = Semaphore::const_new(BACKUP_FOLDER_THREADS_MAX);
        let dir = tempfile::tempdir().expect("a folder");
        let folder = Folder {
            root: dir.path().to_owned(),
            threads: Threads(&PERMITS),
        };
        // Reading a pipe hangs until its writer is closed.
        let pipe = dir.path().join("pipe");
        mkfifoat(CWD, pipe.as_path(), Mode::RUSR | Mode::WUSR).expect("a pipe");
        let writer = File::options().read(true).write(true).open(&pipe);
        let writer = writer.expect("opened");
        for _ in 0..BACKUP_FOLDER_THREADS_MAX {
            let mut parts = folder.read("pipe").await.expect("opened").expect("found");
            assert!(poll!(parts.next()).is_pending());
        }
        let mut next = Box::pin(folder.create("file"));
        let (waits, free) = (poll!(&mut next).is_pending(), PERMITS.available_permits());
        drop(writer);
        assert!(waits && free == 0);
        let file = next.await.expect("created");
        assert_eq!(file.finish().await, Ok(()));
        // Each thread must return its permit.
        let all = PERMITS.acquire_many(BACKUP_FOLDER_THREADS_MAX as u32).await;
        drop(all.expect("never closed"));
    }
}
