//! The folder with all environments. Several processes may use it at once.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use rustix::fs::OFlags;
use tidemill_types::limits::PYTHON_BUILD_MS_MAX;
use tokio::time::sleep;

use super::{Checks, digest, room, uv::base};
use crate::{own_file, remove::remove};

/// Marks an environment that is complete, and contains its size in bytes and its owner. Its time is that of the last use.
/// Runners have locked it.
pub(super) const READY: &str = "ready";
/// The extension of a file beside an environment that is incomplete. Packages can install a file [`READY`] themselves, but
/// cannot write beside their environment. It contains the account for which the environment is installed.
pub(super) const UNFINISHED: &str = "unfinished";
/// Contains the files of uv, unless it has a place of its own.
const UV: &str = "uv";
/// Contains what is about to be deleted.
const UNUSED: &str = "unused";
const LOCKS: &str = "locks";
/// Length of an environment's id, which names its folder.
pub(super) const ID_CHARS: usize = 32;
/// Environments are deleted after this time without use.
const UNUSED_AFTER: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How often to look for such environments.
const SWEEP_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
/// Pause before the next attempt to get a lock.
const LOCK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    /// When this process last looked for unused environments.
    swept: Mutex<Instant>,
}

impl Folder {
    /// Opens the folder, and deletes environments that nobody has used for 30 days.
    pub(super) fn open(path: PathBuf) -> Self {
        delete_unused(&path);
        Self {
            path,
            swept: Mutex::new(Instant::now()),
        }
    }

    /// Deletes environments that nobody has used for 30 days, if this process has not looked for them since yesterday.
    /// Workers run for months.
    pub(super) fn sweep(&self) {
        let mut swept = self.swept.lock().unwrap_or_else(PoisonError::into_inner);
        if swept.elapsed() >= SWEEP_EVERY {
            *swept = Instant::now();
            let path = self.path.clone();
            std::thread::spawn(move || delete_unused(&path));
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the place for the files of uv. Servers often run as a user without a home. Where this folder is in the
    /// user's cache, uv may already have downloaded Python to its usual place.
    pub(super) fn uv(&self) -> Option<PathBuf> {
        let cache = base("XDG_CACHE_HOME", ".cache");
        let is_in_cache = cache.is_some_and(|cache| self.path.starts_with(cache));
        (!is_in_cache).then(|| self.path.join(UV))
    }

    /// Returns the folder of an environment, and the text that names it.
    pub(super) fn of(&self, hash: &str) -> (String, PathBuf) {
        let id: String = hash.chars().take(ID_CHARS).collect();
        let folder = self.path.join(&id);
        (id, folder)
    }

    /// Waits until no other process or task works on this environment. Dropping the file releases it.
    pub(super) async fn lock(&self, id: &str) -> io::Result<File> {
        let file = open_lock(&self.path, id)?;
        // Creating an environment takes two programs, each with this time limit.
        let deadline = Instant::now() + Duration::from_millis(2 * PYTHON_BUILD_MS_MAX);
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    sleep(LOCK_PAUSE).await;
                }
                Err(TryLockError::WouldBlock) => {
                    let reason = "another process has been creating it for too long";
                    return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
                }
            }
        }
    }
}

fn delete_unused(folder: &Path) {
    // There may be no folder yet. Other errors are reported when an environment is created.
    let _ = take_unused(folder);
    if folder.join(UNUSED).exists() {
        // Deleting many small files can take seconds.
        let folder = folder.to_owned();
        std::thread::spawn(move || empty_after(&folder, || ()));
    }
}

/// Opens the lock of an environment. Environments share 256 of them, so that no lock ever has to be deleted.
fn open_lock(folder: &Path, id: &str) -> io::Result<File> {
    let locks = folder.join(LOCKS);
    fs::create_dir_all(&locks)?;
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(locks.join(lock_name(id)))
}

fn lock_name(id: &str) -> String {
    id.chars().take(2).collect()
}

/// Marks an environment as incomplete until [`set_ready`]. The caller has locked it.
pub(super) fn set_unfinished(environment: &Path, owner: &str) -> io::Result<()> {
    fs::write(environment.with_extension(UNFINISHED), owner)
}

/// Deletes the environments of installations that were cancelled or killed. `locked` is an id that the caller has locked.
pub(super) fn delete_abandoned(folder: &Path, locked: Option<&str>) {
    let delete = |mark: &Path| -> io::Result<()> {
        let id = mark.file_stem().unwrap_or_default().to_string_lossy();
        let lock = open_lock(folder, &id)?;
        // Environments share locks, so the caller's installation would protect these files for as long as it runs.
        let is_own = locked.is_some_and(|locked| lock_name(locked) == lock_name(&id));
        // The installation may have succeeded since the mark was listed.
        if (is_own || lock.try_lock().is_ok()) && mark.is_file() {
            let environment = mark.with_extension("");
            Checks::delete(&environment)?;
            forget_unfinished(&environment)?;
        }
        Ok(())
    };
    // There may be no folder yet.
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|end| end == UNFINISHED)
            && let Err(error) = delete(&path)
        {
            tracing::warn!(mark = %path.display(), %error, "cannot delete an unfinished installation of packages");
        }
    }
}

/// Removes the mark of [`set_unfinished`] after the environment was deleted. The caller has locked it.
pub(super) fn forget_unfinished(environment: &Path) -> io::Result<()> {
    remove(&environment.with_extension(UNFINISHED))
}

/// Returns the path of [`READY`], unless a package may have written that file.
pub(super) fn ready_file(environment: &Path) -> Option<PathBuf> {
    let is_unfinished = environment.with_extension(UNFINISHED).exists();
    (!is_unfinished).then(|| environment.join(READY))
}

/// Returns whether an environment is complete. If so, notes that it is used now. The caller has locked it, or holds it.
#[allow(
    clippy::disallowed_methods,
    reason = "the time is that of a file, like the times that the kernel sets"
)]
pub(super) fn is_ready(environment: &Path) -> io::Result<bool> {
    let Some(ready) = ready_file(environment) else {
        return Ok(false);
    };
    if !ready.try_exists()? {
        return Ok(false);
    }
    let ready = own_file::open(&ready, OFlags::WRONLY)?;
    ready.set_modified(SystemTime::now())?;
    Ok(true)
}

/// Returns whether an environment is still there.
pub(super) fn exists(environment: &Path) -> bool {
    ready_file(environment).is_some_and(|ready| ready.exists())
}

/// Keeps an environment from being deleted until the file is dropped. Returns `None` if that is too late.
pub(crate) fn hold(environment: &Path) -> Option<File> {
    let ready = own_file::open(&ready_file(environment)?, OFlags::RDONLY).ok()?;
    ready.try_lock_shared().ok()?;
    Some(ready)
}

/// Marks an environment as complete. The caller has locked it.
pub(super) fn set_ready(environment: &Path, owner: &str) -> io::Result<()> {
    // Packages can install files here too. A link with this name would lead to a file of the server.
    let ready = environment.join(READY);
    match fs::symlink_metadata(&ready) {
        Ok(planted) if planted.is_dir() => remove(&ready)?,
        Ok(_) => fs::remove_file(&ready)?,
        Err(_) => {}
    }
    // After a power failure, the mark must not be there without the packages.
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(File::open(environment)?)?;
    let bytes = room::size(environment);
    own_file::write(&ready, &format!("{bytes} {owner}"))?;
    remove(&environment.with_extension(UNFINISHED))
}

/// Moves unused environments to [`UNUSED`], so that their ids are free at once.
fn take_unused(folder: &Path) -> io::Result<()> {
    let mut is_any_unused = false;
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let is_environment = path.file_name().is_some_and(|name| name.len() == ID_CHARS);
        if is_environment && is_unused(&path) {
            is_any_unused |= take(folder, &path, is_unused)?;
        }
    }
    if is_any_unused {
        // Earlier releases have left packages in uv's cache.
        move_cache(folder)?;
    }
    Ok(())
}

/// Moves an environment to [`UNUSED`], unless somebody uses it or `may_go` has become false in the meantime.
fn take(folder: &Path, environment: &Path, may_go: fn(&Path) -> bool) -> io::Result<bool> {
    let id = environment.file_name().unwrap_or_default();
    let lock = open_lock(folder, &id.to_string_lossy())?;
    if lock.try_lock().is_err() || !may_go(environment) {
        return Ok(false);
    }
    let ready =
        ready_file(environment).and_then(|ready| own_file::open(&ready, OFlags::RDONLY).ok());
    if ready
        .as_ref()
        .is_some_and(|ready| ready.try_lock().is_err())
    {
        return Ok(false);
    }
    let unused = folder.join(UNUSED);
    fs::create_dir_all(&unused)?;
    match fs::rename(environment, unused.join(id)) {
        // A failed installation, or another one that needs room, has deleted it since it was listed.
        Err(_) if !environment.try_exists()? => {}
        moved => moved?,
    }
    remove(&environment.with_extension(UNFINISHED))?;
    remove(&digest::file_of(environment))?;
    Ok(true)
}

/// Returns the place of uv's cache.
pub(super) fn cache_in(folder: &Path) -> PathBuf {
    folder.join(UV).join("cache")
}

/// Keeps uv's cache from being deleted until the file is dropped. Waits at most until a folder is renamed.
pub(super) fn hold_cache(folder: &Path) -> io::Result<File> {
    let lock = open_lock(folder, UV)?;
    lock.lock_shared()?;
    Ok(lock)
}

/// Moves uv's cache to [`UNUSED`], unless uv runs. Environments keep their packages, because they have links to the files.
fn move_cache(folder: &Path) -> io::Result<()> {
    let cache = cache_in(folder);
    let lock = open_lock(folder, UV)?;
    if lock.try_lock().is_ok() && cache.exists() {
        let unused = folder.join(UNUSED);
        fs::create_dir_all(&unused)?;
        fs::rename(cache, unused.join(UV))?;
    }
    Ok(())
}

/// Deletes an environment, unless somebody uses it. Returns whether it is gone.
pub(super) fn delete(folder: &Path, environment: &Path) -> io::Result<bool> {
    empty_after(folder, || take(folder, environment, |_| true))
}

/// Deletes uv's cache, unless uv runs.
pub(super) fn delete_cache(folder: &Path) -> io::Result<()> {
    empty_after(folder, || move_cache(folder))
}

/// Calls `fill`, which moves folders to [`UNUSED`], and then deletes that folder. Waits while another thread or process does
/// the same: it would delete the target of the move, or still occupy its name.
fn empty_after<T>(folder: &Path, fill: impl FnOnce() -> T) -> T {
    // A full disk may have no room for the lock, and then deleting matters most.
    let _lock = open_lock(folder, UNUSED).and_then(|lock| lock.lock().map(|()| lock));
    let filled = fill();
    if let Err(error) = remove(&folder.join(UNUSED)) {
        tracing::warn!(folder = %folder.display(), %error, "cannot delete unused packages of Python code");
    }
    filled
}

/// Returns when an environment was last used, or last changed if it is incomplete.
pub(super) fn last_use(environment: &Path) -> Option<SystemTime> {
    let time = |path: &Path| {
        path.symlink_metadata()
            .and_then(|file| file.modified())
            .ok()
    };
    let used = ready_file(environment).and_then(|ready| time(&ready));
    used.or_else(|| time(environment))
}

fn is_unused(environment: &Path) -> bool {
    let age = last_use(environment).and_then(|used| used.elapsed().ok());
    age.is_some_and(|age| age >= UNUSED_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[tokio::test]
    async fn environment_is_locked_by_one_at_a_time() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = Folder::open(root.path().join("environments"));
        let first = folder.lock(ID).await.expect("a lock");
        let second = open_lock(&folder.path, ID).expect("a file");
        assert!(matches!(second.try_lock(), Err(TryLockError::WouldBlock)));
        drop(first);
        second.try_lock().expect("free again");
    }

    #[test]
    fn links_of_packages_do_not_lead_to_other_files() {
        let root = tempfile::tempdir().expect("a folder");
        let (environment, key) = (root.path().join(ID), root.path().join("secrets.key"));
        fs::create_dir_all(&environment).expect("created");
        fs::write(&key, "secret").expect("written");
        std::os::unix::fs::symlink(&key, environment.join(READY)).expect("a link");
        set_ready(&environment, "").expect("marked");
        assert!(is_ready(&environment).expect("read"));
        assert_eq!(fs::read_to_string(&key).expect("read"), "secret");
        assert_eq!(fs::read_dir(&environment).expect("read").count(), 1);

        fs::remove_file(environment.join(READY)).expect("deleted");
        std::os::unix::fs::symlink(&key, environment.join(READY)).expect("a later link");
        is_ready(&environment).expect_err("a link");
        assert!(hold(&environment).is_none());
    }

    #[tokio::test]
    async fn running_process_deletes_unused_environments_once_a_day() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = Folder::open(root.path().to_owned());
        let (used, old) = (root.path().join(ID), root.path().join(ID.replace('0', "1")));
        fs::create_dir(&used).expect("created");
        fs::create_dir(&old).expect("created");
        File::create(used.join(READY)).expect("marked");
        let mark = File::create(old.join(READY)).expect("marked");
        mark.set_modified(std::time::UNIX_EPOCH).expect("old");
        let swept = || *folder.swept.lock().expect("a lock");
        let opened = swept();
        folder.sweep();
        assert_eq!(swept(), opened);

        *folder.swept.lock().expect("a lock") = opened.checked_sub(SWEEP_EVERY).expect("yesterday");
        folder.sweep();
        assert!(swept() >= opened);
        let deleted = async {
            while old.exists() || root.path().join(UNUSED).exists() {
                tokio::task::yield_now().await;
            }
        };
        let deleted = tokio::time::timeout(Duration::from_secs(60), deleted);
        deleted.await.expect("the old environment is deleted");
        assert!(exists(&used));
    }

    #[test]
    fn only_unused_environments_are_taken_away() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = root.path();
        let old = ID.replace('0', "1");
        let unused = folder.join(UNUSED);
        for id in [ID, old.as_str()] {
            fs::create_dir(folder.join(id)).expect("created");
            set_ready(&folder.join(id), "").expect("marked");
        }
        fs::create_dir_all(folder.join(UV).join("cache")).expect("created");
        take_unused(folder).expect("read");
        assert!(!unused.exists());
        let mark = File::options()
            .write(true)
            .open(folder.join(&old).join(READY));
        let long_ago = std::time::UNIX_EPOCH + Duration::from_secs(1);
        mark.and_then(|mark| mark.set_modified(long_ago))
            .expect("old");
        take_unused(folder).expect("read");
        assert!(unused.join(&old).exists() && unused.join(UV).exists());
        assert!(!folder.join(&old).exists());
        assert!(is_ready(&folder.join(ID)).expect("read"));
        assert!(!is_ready(&folder.join(&old)).expect("read"));
    }

    #[test]
    fn several_threads_can_delete_the_same_environments() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = root.path();
        let paths: Vec<_> = (10..40).map(|id| folder.join(id.to_string())).collect();
        for path in &paths {
            fs::create_dir_all(path.join("a/b/c")).expect("created");
        }
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for path in &paths {
                        delete(folder, path).expect("no error");
                    }
                });
            }
        });
        assert!(paths.iter().all(|path| !path.exists()));
        assert!(!folder.join(UNUSED).exists());
    }
}
