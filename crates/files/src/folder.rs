//! Folders of this machine: `file:///`.
//!
//! Other people may write to such a folder. So links to folders must stay below the base, links to files are never
//! followed, and nothing but a regular file is read.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use bytes::Bytes;
use tidemill_connector::{Endpoint, Fault, Verdict};
use tidemill_types::{Timestamp, limits::FILE_PART_BYTES_MAX};
use tokio::runtime::Handle;

use crate::{
    blocking, faults,
    path::FilePath,
    pool::Permit,
    store::{Content, Listing, State, Target},
};

#[derive(Clone)]
pub struct Folder {
    base: PathBuf,
    allowed: Arc<[PathBuf]>,
    /// See [`Endpoint::keep_free`].
    keep_free: Option<(PathBuf, u64)>,
    /// A thread that hangs on a network drive keeps the permit, so one drive cannot use up all threads.
    _permit: Arc<Permit>,
}

impl Folder {
    pub fn new(endpoint: &Endpoint, permit: Arc<Permit>) -> Result<Self, Fault> {
        let invalid = |()| {
            Fault::connection(
                "`baseUrl` must name a folder of this machine, such as `file:///srv/in`",
            )
        };
        Ok(Self {
            base: endpoint.url.to_file_path().map_err(invalid)?,
            allowed: Arc::clone(&endpoint.folders),
            keep_free: endpoint.keep_free.clone(),
            _permit: permit,
        })
    }

    pub async fn test(&self) -> Result<String, Fault> {
        self.run(|this| {
            this.open("", false)?;
            Ok(format!("the folder {} exists", this.base.display()))
        })
        .await
    }

    pub async fn list(&self, folder: &str, mut listing: Listing) -> Result<Listing, Fault> {
        let folder = folder.to_owned();
        self.run(move |this| {
            let opened = this
                .open(&folder, false)?
                .ok_or_else(|| faults::no_folder(&folder))?;
            let failed = |error| fault(&folder, &error);
            for entry in fs::read_dir(&opened.path).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let name = entry.file_name().to_string_lossy().into_owned();
                listing.count(1)?;
                if listing.wants(&name)
                    && let Some(metadata) =
                        found(fs::symlink_metadata(entry.path())).map_err(failed)?
                    && metadata.is_file()
                {
                    let is_exact = entry.file_name().to_str().is_some();
                    listing.add_known(name, state(&metadata), is_exact)?;
                }
            }
            Ok(listing)
        })
        .await
    }

    pub async fn state(&self, path: &FilePath) -> Result<Option<State>, Fault> {
        let path = path.clone();
        self.run(move |this| match this.open(path.folder(), false)? {
            Some(folder) => folder.state(&path),
            None => Ok(None),
        })
        .await
    }

    pub async fn read(
        &self,
        path: &FilePath,
        offset: u64,
        length: usize,
    ) -> Result<(Bytes, State), Fault> {
        let path = path.clone();
        self.run(move |this| {
            let failed = |error| fault(&path, &error);
            let folder = this
                .open(path.folder(), false)?
                .ok_or_else(|| faults::not_found(&path))?;
            let before = folder
                .state(&path)?
                .ok_or_else(|| faults::not_found(&path))?;
            let mut options = OpenOptions::new();
            // Somebody may have put a link or a pipe in the place of the file meanwhile.
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::custom_flags(
                &mut options,
                libc::O_NOFOLLOW | libc::O_NONBLOCK,
            );
            let mut file = options
                .read(true)
                .open(folder.entry(path.name())?)
                .map_err(failed)?;
            let length = before.available(offset, length);
            let mut bytes = Vec::with_capacity(length);
            file.seek(SeekFrom::Start(offset.min(before.size)))
                .map_err(failed)?;
            // One more byte shows whether the file really ends there.
            let is_at_end = offset + length as u64 >= before.size;
            (&file)
                .take(length as u64 + u64::from(is_at_end))
                .read_to_end(&mut bytes)
                .map_err(failed)?;
            if bytes.len() > length {
                return Err(faults::longer(&path));
            }
            let after = file.metadata().map_err(failed)?;
            if !after.is_file() || state(&after) != before || bytes.len() != length {
                return Err(faults::changed(&path));
            }
            Ok((bytes.into(), before))
        })
        .await
    }

    pub async fn put(&self, target: &Target<'_>, content: &Content<'_>) -> Result<bool, Fault> {
        let (path, temporary, overwrite) = (
            target.path.clone(),
            target.path.temporary(target.key),
            target.overwrite,
        );
        let creating = self.run(move |this| {
            let folder = this.create(&path)?;
            let temporary = folder.entry(temporary.name())?;
            let file = File::create_new(&temporary).map_err(|error| fault(&path, &error))?;
            let unfinished = Unfinished(Some((Arc::clone(&folder), temporary.clone())));
            Ok((file, folder, temporary, unfinished))
        });
        let (mut file, folder, temporary, unfinished) = creating.await?;
        for offset in content.offsets(FILE_PART_BYTES_MAX) {
            let (part, path) = (
                content.part(offset, FILE_PART_BYTES_MAX).await?,
                target.path.clone(),
            );
            let writing = self.run(move |this| {
                check_space(&file, part.len(), this.keep_free.as_ref())
                    .and_then(|()| file.write_all(&part))
                    .map(|()| file)
                    .map_err(|error| fault(&path, &error))
            });
            file = writing.await?;
        }
        let path = target.path.clone();
        self.run(move |_| {
            let failed = |error| fault(&path, &error);
            file.sync_all().map_err(failed)?;
            drop(file);
            let is_renamed =
                rename(&temporary, &folder.entry(path.name())?, overwrite).map_err(failed)?;
            folder.sync().map_err(failed)?;
            drop(unfinished);
            Ok(is_renamed)
        })
        .await
    }

    pub async fn rename(&self, from: &FilePath, target: &Target<'_>) -> Result<bool, Fault> {
        let (from, to, overwrite) = (from.clone(), target.path.clone(), target.overwrite);
        self.run(move |this| {
            let old = this
                .open(from.folder(), false)?
                .ok_or_else(|| faults::changed(&from))?;
            let new = this.create(&to)?;
            match rename(&old.entry(from.name())?, &new.entry(to.name())?, overwrite) {
                Err(error) if error.kind() == ErrorKind::CrossesDevices => Ok(false),
                Ok(true) => new.sync().and_then(|()| old.sync()).map(|()| true),
                other => other,
            }
            .map_err(|error| fault(&from, &error))
        })
        .await
    }

    pub async fn delete(&self, path: &FilePath) -> Result<(), Fault> {
        let path = path.clone();
        self.run(move |this| {
            let Some(folder) = this.open(path.folder(), false)? else {
                return Ok(());
            };
            let removed = found(fs::remove_file(folder.entry(path.name())?));
            removed
                .and_then(|_| folder.sync())
                .map_err(|error| fault(&path, &error))
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let this = self.clone();
        blocking(move || work(&this)).await
    }

    /// Opens the folder of a file, and creates it if it is missing.
    fn create(&self, path: &FilePath) -> Result<Arc<Opened>, Fault> {
        let opened = self.open(path.folder(), true)?;
        opened
            .map(Arc::new)
            .ok_or_else(|| faults::no_folder(path.folder()))
    }

    /// Opens a folder below the base, or returns `None` if it is missing. The base itself is never created: it is
    /// probably a drive that is not mounted.
    fn open(&self, folder: &str, creates: bool) -> Result<Option<Opened>, Fault> {
        let failed = |error| fault(folder, &error);
        let mut opened = self.open_base()?;
        let base = opened.real.clone();
        tidemill_mounts::check(&self.base.join(folder)).map_err(failed)?;
        for part in folder.split_terminator('/') {
            let path = opened.entry(part)?;
            if creates
                && found(fs::symlink_metadata(&path))
                    .map_err(failed)?
                    .is_none()
            {
                // Folders need space too, and they stay if their file cannot be written.
                if let Some(parent) = &opened.handle {
                    check_space(parent, 0, self.keep_free.as_ref()).map_err(failed)?;
                }
                match fs::create_dir(&path) {
                    Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                        return Err(failed(error));
                    }
                    _ => opened.sync().map_err(failed)?,
                }
            }
            opened = match found(Opened::new(&path)).map_err(failed)? {
                Some(next) if next.real.starts_with(&base) => next,
                Some(_) => {
                    return Err(not_allowed(format!(
                        "{folder:?} is a link that leads out of `baseUrl`"
                    )));
                }
                None => return Ok(None),
            };
        }
        Ok(Some(opened))
    }

    fn open_base(&self) -> Result<Opened, Fault> {
        let mut real = self
            .allowed
            .iter()
            .filter_map(|folder| folder.canonicalize().ok());
        match Opened::new(&self.base) {
            Ok(base) if real.any(|folder| base.real.starts_with(folder)) => Ok(base),
            // Errors must not tell which folders exist elsewhere. An encoded slash can hide `..` in a URL.
            Err(error)
                if self
                    .allowed
                    .iter()
                    .any(|folder| self.base.starts_with(folder))
                    && self.base.iter().all(|part| part != "..") =>
            {
                Err(if is_missing(&error) {
                    faults::no_folder("")
                } else {
                    fault("", &error)
                })
            }
            _ => Err(not_allowed(format!(
                "this machine does not allow the folder {}; add it to the allowed folders of the node or the agent",
                self.base.display()
            ))),
        }
    }
}

/// A folder whose real location is known.
struct Opened {
    /// Leads to the folder. On Linux it names the handle, so a link that replaces the folder later has no effect.
    path: PathBuf,
    /// The location without links.
    real: PathBuf,
    handle: Option<File>,
}

impl Opened {
    fn new(path: &Path) -> io::Result<Self> {
        let mut handle = None;
        #[cfg(unix)]
        {
            use std::os::{fd::AsRawFd, unix::fs::OpenOptionsExt};
            let file = OpenOptions::new()
                .read(true)
                .custom_flags(libc::O_DIRECTORY)
                .open(path)?;
            let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
            handle.replace(file);
            if let Ok(real) = fs::read_link(&path) {
                return Ok(Self { path, real, handle });
            }
        }
        let real = path.canonicalize()?;
        Ok(Self {
            path: real.clone(),
            real,
            handle: handle.take(),
        })
    }

    fn entry(&self, name: &str) -> Result<PathBuf, Fault> {
        // On Windows, a colon names another drive or a hidden stream.
        if cfg!(windows) && name.contains(':') {
            return Err(Fault::field("path", "must contain no `:` on Windows"));
        }
        Ok(self.path.join(name))
    }

    fn state(&self, path: &FilePath) -> Result<Option<State>, Fault> {
        match found(fs::symlink_metadata(self.entry(path.name())?))
            .map_err(|error| fault(path, &error))?
        {
            Some(metadata) if !metadata.is_file() => Err(faults::not_regular(path)),
            metadata => Ok(metadata.as_ref().map(state)),
        }
    }

    /// Makes changed names durable.
    fn sync(&self) -> io::Result<()> {
        match self.handle.as_ref().map(File::sync_all) {
            // Some network drives cannot do this for folders.
            Some(Err(error))
                if !matches!(
                    error.kind(),
                    ErrorKind::InvalidInput | ErrorKind::Unsupported
                ) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

/// Deletes a temporary file, if it still exists, however its upload ends.
struct Unfinished(Option<(Arc<Opened>, PathBuf)>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let (Some((folder, path)), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || {
                let _ = fs::remove_file(path);
                // The path is valid only while the folder is open.
                drop(folder);
            });
        }
    }
}

/// Returns false if the target exists and must stay.
fn rename(from: &Path, to: &Path, overwrite: bool) -> io::Result<bool> {
    if !overwrite {
        // This takes one step, so it cannot remove a newer upload. Not every file system offers it.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{CWD, RenameFlags, renameat_with};
            if renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).is_ok() {
                return Ok(true);
            }
        }
        // Unlike a plain rename, a link never replaces a file.
        if fs::hard_link(from, to).is_ok() {
            let removed = found(fs::remove_file(from));
            // Only after a refusal is it certain that the old name still exists.
            if matches!(&removed, Err(error) if error.kind() == ErrorKind::PermissionDenied) {
                let _ = fs::remove_file(to);
            }
            return removed.map(|_| true);
        }
        // The target exists, or the file system has no links.
        if found(fs::symlink_metadata(to))?.is_some() {
            return Ok(false);
        }
    }
    fs::rename(from, to).map(|()| true)
}

fn state(metadata: &Metadata) -> State {
    let age = metadata
        .modified()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    State {
        size: metadata.len(),
        changed_at: Timestamp(
            i64::try_from(age.unwrap_or_default().as_micros()).unwrap_or_default(),
        ),
        ..State::default()
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_missing(&error) => Ok(None),
        other => other.map(Some),
    }
}

fn not_allowed(message: String) -> Fault {
    faults::failed("FOLDER_NOT_ALLOWED", message)
}

/// Fails if a file is on the disk of the node's data, and `bytes` more would leave too little of it.
#[cfg(unix)]
fn check_space(file: &File, bytes: usize, keep_free: Option<&(PathBuf, u64)>) -> io::Result<()> {
    let Some((data_dir, kept)) = keep_free else {
        return Ok(());
    };
    let device = |metadata: Metadata| std::os::unix::fs::MetadataExt::dev(&metadata);
    if device(file.metadata()?) != device(fs::metadata(data_dir)?) {
        return Ok(());
    }
    let disk = rustix::fs::fstatvfs(file)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < kept.saturating_add(bytes as u64) || lacks_inodes(disk.f_ffree, disk.f_files) {
        let reason = "the node needs the rest of this disk: delete files, or ask the operator for more space";
        return Err(io::Error::new(ErrorKind::StorageFull, reason));
    }
    Ok(())
}

/// Returns whether the node needs all inodes that are left. With many small files, they run out long before the bytes.
/// Both numbers are 0 if the disk does not count them.
#[cfg(unix)]
fn lacks_inodes(free: u64, all: u64) -> bool {
    const KEPT_MAX: u64 = 100_000;
    free < (all / 10).min(KEPT_MAX)
}

/// Only agents run on other systems.
#[cfg(not(unix))]
#[allow(clippy::unnecessary_wraps)] // it can fail on Unix
const fn check_space(_: &File, _: usize, _: Option<&(PathBuf, u64)>) -> io::Result<()> {
    Ok(())
}

fn fault(path: &str, error: &io::Error) -> Fault {
    let message = format!(
        "cannot use {:?}: {error}",
        if path.is_empty() { "." } else { path }
    );
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            faults::failed(faults::DENIED, message)
        }
        ErrorKind::InvalidFilename | ErrorKind::IsADirectory => {
            faults::store(Verdict::Failed, message)
        }
        _ => faults::store(Verdict::Retry, message),
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn last_inodes_are_kept_for_the_node() {
        assert!(lacks_inodes(199, 2_000) && !lacks_inodes(200, 2_000));
        assert!(lacks_inodes(99_999, 50_000_000) && !lacks_inodes(100_000, 50_000_000));
        assert!(!lacks_inodes(0, 0));
    }
}
