//! Divides the disk between the accounts whose code needs packages.
//!
//! Some of the disk always stays free for others. When less is left, packages are deleted that no code uses at the moment: of
//! the account with the most bytes, those with the oldest last use. So an account that always installs new packages loses
//! its own ones.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use tidemill_types::sharing::HELD_PER_FREE;

use super::{
    folder::{ID_CHARS, UNFINISHED, delete, delete_cache, last_use, ready_file},
    walk::walk,
};
use crate::own_file;

/// Each file counts with at least this size, so an account with many empty files loses its packages first.
const FILE_BYTES_MIN: u64 = 4_096;

/// An environment on the disk.
struct Installed {
    path: PathBuf,
    /// The account whose code needed it first.
    owner: String,
    bytes: u64,
    used: SystemTime,
    /// Whether it cannot be deleted now.
    is_kept: bool,
}

/// Deletes unused environments until this account may install `wanted` bytes, or nothing is left that it may push out.
/// Returns how many bytes it may install. `free` returns those that are available now.
pub(super) fn make(
    folder: &Path,
    owner: &str,
    wanted: u64,
    free: impl Fn() -> u64,
) -> io::Result<u64> {
    let room = |installed: &[Installed]| {
        let held = held(installed).remove(owner).unwrap_or_default();
        // So a quarter is left for others.
        let per_free = HELD_PER_FREE as u64;
        free().saturating_mul(per_free).saturating_sub(held) / (per_free + 1)
    };
    let mut installed = list(folder)?;
    if room(&installed) < wanted {
        // Earlier releases have left packages there.
        delete_cache(folder)?;
    }
    loop {
        let found = room(&installed);
        let next = (found < wanted).then(|| next(&installed, owner)).flatten();
        let Some(next) = next else {
            return Ok(found);
        };
        let path = &installed[next].path;
        if delete(folder, path)? {
            tracing::info!(
                environment = %path.display(),
                owner = installed[next].owner,
                "deleted unused packages of Python code, because the disk is nearly full"
            );
            installed.swap_remove(next);
        } else {
            installed[next].is_kept = true;
        }
    }
}

/// Returns the environment that this account may push out first.
fn next(installed: &[Installed], owner: &str) -> Option<usize> {
    let held = held(installed);
    let own = held.get(owner).copied().unwrap_or_default();
    let may_go = |(_, one): &(usize, &Installed)| !one.is_kept && held[&*one.owner] >= own;
    let candidates = installed.iter().enumerate().filter(may_go);
    let order = |(_, one): &(usize, &Installed)| (held[&*one.owner], std::cmp::Reverse(one.used));
    candidates.max_by_key(order).map(|(index, _)| index)
}

/// Returns the bytes of each account.
fn held(installed: &[Installed]) -> HashMap<&str, u64> {
    let mut held: HashMap<&str, u64> = HashMap::new();
    for one in installed {
        let bytes = held.entry(&*one.owner).or_default();
        *bytes = one.bytes.saturating_add(*bytes);
    }
    held
}

fn list(folder: &Path) -> io::Result<Vec<Installed>> {
    let mut installed = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().len() != ID_CHARS {
            continue;
        }
        let path = entry.path();
        let ready = ready_file(&path);
        let is_ready = ready.is_some();
        let mark = ready.unwrap_or_else(|| path.with_extension(UNFINISHED));
        let text = own_file::read(&mark).unwrap_or_default();
        let (bytes, owner) = if is_ready {
            // An earlier release wrote neither.
            text.split_once(' ').unwrap_or_default()
        } else {
            ("", text.as_str())
        };
        installed.push(Installed {
            owner: owner.to_owned(),
            bytes: bytes.parse().unwrap_or_else(|_| size(&path)),
            used: last_use(&path).unwrap_or(SystemTime::UNIX_EPOCH),
            path,
            is_kept: false,
        });
    }
    Ok(installed)
}

/// Returns the size of all files in a folder.
pub(super) fn size(folder: &Path) -> u64 {
    let mut bytes = 0;
    // After an error, the files that were counted until then are the best estimate.
    let _ = walk(folder, |_, file| {
        // A file with holes can have any length.
        bytes = file.len().max(FILE_BYTES_MIN).saturating_add(bytes);
        Ok(())
    });
    bytes
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        super::folder::{READY, hold, set_unfinished},
        *,
    };

    const DISK: u64 = 1_000;

    /// Creates an environment that was used at this time.
    fn install(folder: &Path, number: u64, owner: &str, bytes: u64) -> PathBuf {
        let path = folder.join(format!("{number:032}"));
        fs::create_dir(&path).expect("created");
        fs::write(path.join(READY), format!("{bytes} {owner}")).expect("written");
        let ready = fs::File::options().write(true).open(path.join(READY));
        let used = SystemTime::UNIX_EPOCH + Duration::from_secs(number);
        ready
            .and_then(|ready| ready.set_modified(used))
            .expect("old");
        path
    }

    fn make_room(folder: &Path, owner: &str, wanted: u64) -> u64 {
        let free = || {
            let installed = list(folder).expect("read");
            DISK - installed.iter().map(|one| one.bytes).sum::<u64>()
        };
        make(folder, owner, wanted, free).expect("read")
    }

    #[test]
    fn account_that_always_installs_packages_pushes_out_only_its_own() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let others = [
            install(folder, 0, "user:ada", 100),
            install(folder, 1, "user:ben", 50),
        ];
        let mut own = Vec::new();
        for number in 2..50 {
            assert!(make_room(folder, "user:eve", 100) >= 100);
            own.push(install(folder, number, "user:eve", 100));
        }
        assert!(others.iter().all(|path| path.exists()));
        let left = own.iter().filter(|path| path.exists()).count();
        assert!((3..7).contains(&left), "{left}");
        assert!(own[48 - left..].iter().all(|path| path.exists()));
        // There is still room for somebody else.
        assert!(make_room(folder, "user:new", 50) >= 50);
        assert!(own[47].exists());
    }

    #[test]
    fn running_installation_counts_for_its_account() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let running = install(folder, 1, "user:ada", 1);
        set_unfinished(&running, "user:eve").expect("marked");
        let room = |owner: &str| make(folder, owner, 0, || 1_000_000).expect("read");
        assert!(room("user:eve") < room("user:ben"));
        assert_eq!(room("user:ada"), room("user:ben"));
    }

    #[test]
    fn packages_in_use_stay() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let paths = [1, 2, 3].map(|number| install(folder, number, "user:ada", 300));
        let used = hold(&paths[0]).expect("an environment");
        assert!(make_room(folder, "user:ben", 200) >= 200);
        assert_eq!(
            paths.each_ref().map(|path| path.exists()),
            [true, false, true]
        );
        drop(used);
        assert!(make_room(folder, "user:ben", 500) >= 500);
        assert_eq!(
            paths.each_ref().map(|path| path.exists()),
            [false, false, true]
        );
    }
}
