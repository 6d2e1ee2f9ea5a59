//! Adds up the files of users' code, and deletes what ended processes have left behind.
//!
//! Each process has a folder of its own, inside that of its parent. The sandbox lets it write nowhere else. What is in no
//! folder of a child counts for the parent.
//!
//! When a process has ended, its folder is moved to a place where the sandbox lets nobody write. So no process can add
//! files faster than this one deletes them.

mod hidden;
mod share;

use std::{
    collections::HashSet,
    ffi::{CStr, CString, OsStr},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, openat2, renameat, statat, statvfs},
    io::Errno,
};
use tidemill_types::limits::{
    PYTHON_FOLDER_FILES_MAX, PYTHON_FREE_BYTES_MIN, PYTHON_WORKFLOW_WRITTEN_BYTES_MAX,
};

use self::share::{Free, Space};
use super::{CHANGED, machine::written, present, wait};
use crate::remove::{each, open, remove_at};

/// Begins the name of the folder of each process.
const PREFIX: &str = "run-";
/// Time between two looks while code runs. It is longer if there are very many files.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How much longer than a look the pause after it is.
const PAUSE_PER_LOOK: u32 = 10;
/// Additional time while all code waits for its next run.
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// How often a pause is interrupted to read the free space, which is much cheaper than a look.
const GLANCE_EVERY: Duration = Duration::from_millis(100);
const IDLE_GLANCE_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of folders inside each other.
const DEPTH_MAX: usize = 100;

/// The thread that deletes folders.
static CLEANER: OnceLock<Thread> = OnceLock::new();

/// The folder of a process, which creates it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    path: PathBuf,
    /// Where folders are moved that nobody needs any more. `None` if the process starts no runs.
    waste: Option<Arc<Path>>,
    /// Free space on the disk that others need.
    keep_free: u64,
}

impl Place {
    /// `path` is the real path of a folder, without links.
    pub(crate) fn new(path: PathBuf, waste: Arc<Path>, keep_free: u64) -> Self {
        Self {
            path,
            waste: Some(waste),
            keep_free,
        }
    }

    /// Like [`Self::new`], for a process that starts no runs. Its caller deletes the folder.
    pub(crate) const fn without_runs(path: PathBuf, keep_free: u64) -> Self {
        Self {
            path,
            waste: None,
            keep_free,
        }
    }

    /// Returns how many bytes can still be written here.
    pub(super) fn room(&self) -> u64 {
        free(self.on_disk(), self.keep_free)
    }

    /// Returns whether others need all bytes or all files that are left here.
    pub(super) fn is_full(&self) -> bool {
        Space::of(self.on_disk(), self.keep_free).is_full()
    }

    /// Returns a folder on the same disk. The folder of a fork may not exist yet.
    fn on_disk(&self) -> &Path {
        self.waste.as_deref().unwrap_or(&self.path)
    }

    /// Returns the folder for a child of the process.
    pub(crate) fn next(&self) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Relaxed);
        Self {
            path: self.path.join(format!("{PREFIX}{number:012}")),
            waste: self.waste.clone(),
            keep_free: self.keep_free,
        }
    }

    /// Returns whether this text names the folder, or the place to which folders are moved. A loaded file can have a folder of
    /// its own moved there by naming it like that of a run.
    pub(super) fn is_named_in(&self, text: &str) -> bool {
        let names = [self.name(), self.on_disk().as_os_str()];
        names
            .iter()
            .any(|name| text.contains(&*name.to_string_lossy()))
    }

    pub(crate) fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }
}

/// Returns how many bytes Python code can still write to the disk with this folder. It leaves `keep_free` to others, and some
/// space for what it writes before somebody notices it.
pub(crate) fn free(folder: &Path, keep_free: u64) -> u64 {
    available(folder).saturating_sub(keep_free.saturating_add(PYTHON_FREE_BYTES_MIN))
}

/// Returns all free bytes of the disk with this folder.
pub(super) fn available(folder: &Path) -> u64 {
    // There is no reason why this could fail for a folder that exists.
    statvfs(folder).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The files in the folder of a process. Those in the folders of other processes do not count.
#[derive(Default)]
pub(super) struct Used {
    bytes: AtomicU64,
    files: AtomicU64,
    /// Whether the process was killed to make room. Its folder must not wait until the host has noticed that.
    is_given_up: AtomicBool,
}

impl Used {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the number of files and folders. It is above the limit if too many folders are inside each other.
    pub(super) fn files(&self) -> u64 {
        self.files.load(Relaxed)
    }
}

/// Counts files until this process ends.
pub(super) fn watch() {
    let mut pause = Some(PAUSE);
    let mut free = Free::default();
    loop {
        if let Some(pause) = pause {
            rest(pause, &free);
        }
        let begun = Instant::now();
        free = Free::now();
        for entry in present() {
            let Some(place) = &entry.place else {
                continue;
            };
            let mut sum = Sum::default();
            match look(place, entry.allowance.starts_runs, &mut sum) {
                // The folder may not exist yet, or not any more.
                Ok(()) | Err(Errno::NOENT | Errno::OVERFLOW) => {}
                Err(error) => {
                    let folder = place.path.display();
                    tracing::warn!(%folder, %error, "cannot count the files of Python code");
                }
            }
            entry.used.bytes.store(sum.bytes, Relaxed);
            entry.used.files.store(sum.files, Relaxed);
            if let Some(process) = entry.process.get()
                && written(*process) > PYTHON_WORKFLOW_WRITTEN_BYTES_MAX
            {
                entry.is_worn.store(true, Relaxed);
            }
        }
        // The next look moves the folders of killed code away, so it follows at once.
        let has_killed = share::end_largest();
        pause = (!has_killed).then(|| (begun.elapsed() * PAUSE_PER_LOOK).clamp(PAUSE, PAUSE_MAX));
    }
}

/// Waits until the next look is due. Code can fill a small disk within one pause, so the pause ends early then.
fn rest(pause: Duration, free: &Free) {
    let begun = Instant::now();
    while begun.elapsed() < IDLE_PAUSE && !free.has_shrunk() {
        let glanced = Instant::now();
        wait(IDLE_GLANCE_EVERY);
        if glanced.elapsed() < IDLE_GLANCE_EVERY {
            // Code runs, or has just run.
            break;
        }
    }
    let begun = Instant::now();
    thread::sleep(GLANCE_EVERY);
    while begun.elapsed() < pause && !free.has_shrunk() {
        thread::sleep(GLANCE_EVERY);
    }
}

/// Deletes what is not needed any more until this process ends.
pub(super) fn clean() {
    CLEANER.get_or_init(thread::current);
    loop {
        wait(IDLE_PAUSE);
        thread::park_timeout(PAUSE);
        let places = present()
            .into_iter()
            .filter_map(|entry| entry.place.clone());
        let wastes: HashSet<Arc<Path>> = places.filter_map(|place| place.waste).collect();
        for waste in wastes {
            // An error means that its host has just ended.
            let Ok(folder) = open(CWD, &*waste) else {
                continue;
            };
            let _ = each(folder.as_fd(), |name| {
                if let Err(error) = remove_at(folder.as_fd(), name) {
                    let folder = waste.display();
                    tracing::warn!(%folder, %error, "cannot delete files of Python code");
                }
                Ok(())
            });
        }
    }
}

/// Counts what is in the folder of a process, and moves the folders of its ended children away. Only a process that starts
/// runs has such folders. A run may give its own files any name.
fn look(place: &Place, starts_runs: bool, sum: &mut Sum) -> Result<(), Errno> {
    // Code can replace folders above this one by links.
    let (flags, resolve) = (
        OFlags::DIRECTORY | OFlags::CLOEXEC,
        ResolveFlags::NO_SYMLINKS,
    );
    let root = openat2(CWD, &place.path, flags, Mode::empty(), resolve)?;
    let mut of_children: Vec<CString> = Vec::new();
    let counted = each(root.as_fd(), |name| {
        if starts_runs && name.to_bytes().starts_with(PREFIX.as_bytes()) {
            of_children.push(name.to_owned());
            return sum.count();
        }
        sum.add(root.as_fd(), name, 0)
    });
    if let Some(waste) = &place.waste
        && !of_children.is_empty()
    {
        // These are known before they are created. So what was there and is unknown now is left over.
        let mut entries = present();
        entries.retain(|entry| !entry.used.is_given_up.load(Relaxed));
        let places = entries.iter().filter_map(|entry| entry.place.as_ref());
        let known: HashSet<&Path> = places.map(|place| &*place.path).collect();
        let names = of_children
            .iter()
            .map(|name| OsStr::from_bytes(name.to_bytes()));
        for name in names.filter(|name| !known.contains(&*place.path.join(name))) {
            // The number is new, so the name is free.
            renameat(&root, name, CWD, waste.join(place.next().name()))?;
            // The thread that deletes it may wait.
            CHANGED.notify_all();
            if let Some(cleaner) = CLEANER.get() {
                cleaner.unpark();
            }
        }
    }
    counted
}

#[derive(Default)]
struct Sum {
    bytes: u64,
    files: u64,
}

impl Sum {
    fn count(&mut self) -> Result<(), Errno> {
        self.files += 1;
        if self.files > PYTHON_FOLDER_FILES_MAX {
            return Err(Errno::OVERFLOW);
        }
        Ok(())
    }

    /// Adds a file, or a folder with everything in it. Stops with `OVERFLOW` when there are too many.
    fn add(&mut self, parent: BorrowedFd<'_>, name: &CStr, depth: usize) -> Result<(), Errno> {
        self.count()?;
        let file = match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(file) => file,
            // Code has deleted it in the meantime.
            Err(Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error),
        };
        self.bytes += u64::try_from(file.st_blocks).unwrap_or_default() * 512;
        if FileType::from_raw_mode(file.st_mode) != FileType::Directory {
            return Ok(());
        }
        if depth == DEPTH_MAX {
            self.files = PYTHON_FOLDER_FILES_MAX + 1;
            return Err(Errno::OVERFLOW);
        }
        match open(parent, name) {
            Ok(folder) => each(folder.as_fd(), |name| {
                self.add(folder.as_fd(), name, depth + 1)
            }),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::watch::{Allowance, request};

    fn place(parent: &tempfile::TempDir) -> Place {
        let path = parent.path().canonicalize().expect("a path");
        let [folder, waste] = ["folder", "waste"].map(|name| path.join(name));
        for folder in [&folder, &waste] {
            fs::create_dir(folder).expect("a folder");
        }
        Place::new(folder, waste.into(), 0)
    }

    #[test]
    fn files_count_for_their_process_and_those_of_ended_ones_are_moved_away() {
        let parent = tempfile::tempdir().expect("a folder");
        let place = place(&parent);
        let [living, ended] = [place.next(), place.next()];
        for folder in [&living.path, &ended.path, &place.path.join("own")] {
            fs::create_dir(folder).expect("a folder");
            fs::write(folder.join("file"), vec![1; 100_000]).expect("a file");
        }
        let _watched = request(1, Allowance::run(512), Some(living.clone()));
        let mut sum = Sum::default();
        look(&place, true, &mut sum).expect("counted");
        // Its own folder and file, and the folders of two others
        assert_eq!(sum.files, 4);
        assert!((100_000..200_000).contains(&sum.bytes), "{}", sum.bytes);
        assert!(living.path.join("file").exists() && !ended.path.exists());
    }

    #[test]
    fn run_keeps_a_file_that_is_named_like_the_folder_of_a_process() {
        let parent = tempfile::tempdir().expect("a folder");
        let place = place(&parent);
        let file = place.path.join(format!("{PREFIX}1.csv"));
        fs::write(&file, vec![1; 100_000]).expect("a file");
        let mut sum = Sum::default();
        look(&place, false, &mut sum).expect("counted");
        assert!(file.exists());
        assert!(sum.bytes >= 100_000, "{}", sum.bytes);
    }

    #[test]
    fn folders_inside_each_other_are_limited() {
        let parent = tempfile::tempdir().expect("a folder");
        let place = place(&parent);
        let inner = vec!["a"; DEPTH_MAX + 2].join("/");
        fs::create_dir_all(place.path.join(inner)).expect("folders");
        let mut sum = Sum::default();
        assert_eq!(look(&place, false, &mut sum), Err(Errno::OVERFLOW));
        assert!(sum.files > PYTHON_FOLDER_FILES_MAX);
    }
}
