//! Remembers which installations of packages match their digests, and repeats the comparison while the process runs.
//!
//! A result belongs to one installation, which the time of its digest identifies. So a result stops counting when this process
//! or another one installs the packages again, and a comparison needs no lock.

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use tidemill_types::limits::PYTHON_WORKFLOWS_MAX;
use tokio::{task::spawn_blocking, time::Instant};

use super::digest;
use crate::remove::remove;

/// An installation is compared with its digest again after this time.
const CHECK_EVERY: Duration = Duration::from_secs(60 * 60);
/// Identifies an installation whose digest cannot be stored.
const NO_DIGEST: SystemTime = SystemTime::UNIX_EPOCH;

/// The last result for each folder with packages that this process has used.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<HashMap<PathBuf, Checked>>>);

#[derive(Clone, Copy)]
struct Checked {
    at: Instant,
    installed_at: SystemTime,
    is_intact: bool,
}

impl Checks {
    /// Deletes an installation with its digest. Blocks.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn delete(folder: &Path) -> io::Result<()> {
        // The digest goes last, because the remains would count as intact without it.
        remove(folder)?;
        remove(&digest::file_of(folder))
    }

    /// Stores the digest of a new installation, and returns the time that identifies it. Blocks.
    ///
    /// # Errors
    /// The digest cannot be computed or written.
    pub fn record(&self, folder: &Path) -> io::Result<SystemTime> {
        digest::write(folder)?;
        let installed_at = digest_time(folder);
        self.note(folder, installed_at, true);
        Ok(installed_at)
    }

    /// Returns the time that identifies a complete installation. If it is damaged, logs that and returns `None`, and the
    /// caller must install it again.
    ///
    /// # Errors
    /// The files cannot be compared now, which says nothing about damage.
    pub async fn verify(&self, folder: &Path) -> io::Result<Option<SystemTime>> {
        let installed_at = self.verify_quietly(folder).await?;
        if installed_at.is_none() {
            tracing::error!(
                folder = %folder.display(),
                "installed packages are damaged, so they are installed again; earlier runs may have had wrong results"
            );
        }
        Ok(installed_at)
    }

    /// Works like [`Self::verify`], but logs no damage. Reads the installed files only if there is no result yet.
    pub(super) async fn verify_quietly(&self, folder: &Path) -> io::Result<Option<SystemTime>> {
        let (checks, folder) = (self.clone(), folder.to_owned());
        let checked = spawn_blocking(move || {
            let installed_at = digest_time(&folder);
            match checks.last(&folder, installed_at) {
                Some(is_intact) => Ok(is_intact.then_some(installed_at)),
                None => checks.compare(&folder),
            }
        });
        checked.await.map_err(io::Error::other)?
    }

    /// Repeats the oldest comparison if it is due. The next use of a damaged installation reports and repairs it.
    pub async fn repeat_oldest(&self) {
        self.repeat_after(CHECK_EVERY).await;
    }

    pub(super) async fn repeat_after(&self, age: Duration) {
        let checks = self.clone();
        let repeated = spawn_blocking(move || checks.repeat(age)).await;
        if let Err(error) = repeated.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "cannot check installed packages for damage");
        }
    }

    /// Returns whether this installation was intact at its last comparison, or `None` if there was none.
    pub(super) fn last(&self, folder: &Path, installed_at: SystemTime) -> Option<bool> {
        let last = self.all().get(folder).copied()?;
        (last.installed_at == installed_at).then_some(last.is_intact)
    }

    fn repeat(&self, age: Duration) -> io::Result<()> {
        let folder = {
            let mut all = self.all();
            let due = all
                .iter_mut()
                .filter(|(_, last)| last.is_intact && last.at.elapsed() >= age);
            let Some((folder, last)) = due.min_by_key(|(_, last)| last.at) else {
                return Ok(());
            };
            // A comparison that always fails must not keep the others waiting.
            last.at = Instant::now();
            folder.clone()
        };
        if digest::file_of(&folder).exists() {
            self.compare(&folder)?;
        } else {
            // The packages were deleted with their digest.
            self.all().remove(&folder);
        }
        Ok(())
    }

    fn compare(&self, folder: &Path) -> io::Result<Option<SystemTime>> {
        let mut installed_at = digest_time(folder);
        let is_intact = digest::is_intact(folder)?;
        if installed_at == NO_DIGEST {
            // The comparison stores a missing digest.
            installed_at = digest_time(folder);
        }
        self.note(folder, installed_at, is_intact);
        Ok(is_intact.then_some(installed_at))
    }

    fn note(&self, folder: &Path, installed_at: SystemTime, is_intact: bool) {
        let mut all = self.all();
        if all.len() >= 2 * PYTHON_WORKFLOWS_MAX {
            all.clear();
        }
        let checked = Checked {
            at: Instant::now(),
            installed_at,
            is_intact,
        };
        all.insert(folder.to_owned(), checked);
    }

    fn all(&self) -> MutexGuard<'_, HashMap<PathBuf, Checked>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the time that identifies the present installation in a folder. Blocks.
fn digest_time(folder: &Path) -> SystemTime {
    let file = digest::file_of(folder).metadata();
    file.and_then(|file| file.modified()).unwrap_or(NO_DIGEST)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn result_counts_until_it_is_due_or_the_packages_are_installed_again() {
        let root = tempfile::tempdir().expect("a folder");
        let (folder, checks) = (root.path().join("packages"), Checks::default());
        let write = |text: &str| fs::write(folder.join("a.js"), text).expect("written");
        fs::create_dir(&folder).expect("created");
        write("1000");
        checks.record(&folder).expect("stored");
        write("1001");
        checks.repeat_oldest().await;
        assert!(checks.verify(&folder).await.expect("known").is_some());
        checks.repeat_after(Duration::ZERO).await;
        // A second look at the files would find them intact.
        write("1000");
        assert!(checks.verify(&folder).await.expect("known").is_none());
        // The digest of another installation has another time.
        let file = fs::File::open(digest::file_of(&folder)).expect("a digest");
        file.set_modified(SystemTime::UNIX_EPOCH).expect("changed");
        assert!(checks.verify(&folder).await.expect("read").is_some());

        Checks::delete(&folder).expect("deleted");
        checks.repeat_after(Duration::ZERO).await;
        assert!(checks.all().is_empty() && !digest::file_of(&folder).exists());
    }
}
