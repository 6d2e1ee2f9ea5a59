//! Small files that survive a power cut completely or not at all.

use std::{
    ffi::OsStr,
    fs::{self, File, Metadata, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use crate::StoreError;

/// The folder in a data directory where the node keeps pushed code and its packages.
const CODE: &str = "python";

/// Returns whether a new data directory may have this entry, because it comes from a mount. The directory can be the root of
/// a file system, and pushed code can have a file system of its own in it.
pub fn is_of_mount(dir: &Path, name: &OsStr) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
    name == "lost+found"
        || (name == CODE
            && matches!((device(dir), device(&dir.join(CODE))), (Ok(own), Ok(other)) if own != other))
}

/// Syncs a directory, so that the names in it are durable. Waits for the disk.
///
/// # Errors
/// [`StoreError`] if the directory cannot be opened or synced.
pub fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir)
        .and_then(|file| file.sync_all())
        .map_err(|error| StoreError::path("sync directory", dir, &error))
}

/// Syncs a file, so that its content is durable.
pub fn sync_file(path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| StoreError::path("sync", path, &error))
}

/// Creates a directory and its parents, and syncs their names. Otherwise, a power cut could remove the directory with
/// all synced files in it. Other users of the machine cannot read it: it contains the data of all tenants.
pub fn create_dir(dir: &Path) -> Result<(), StoreError> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    create_dir(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(StoreError::path("create", dir, &error));
        }
        _ => {}
    }
    sync_dir(parent)
}

/// Removes a directory with its content, if it exists. A power cut does not bring it back.
pub fn remove_dir(dir: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::path("remove", dir, &error))
        }
        // An earlier process may have removed it without a sync.
        _ => match dir.parent() {
            Some(parent) if exists(parent)? => sync_dir(parent),
            _ => Ok(()),
        },
    }
}

/// Lets only this user use a data directory, and lets this user use all directories in it, whatever somebody has changed.
/// Otherwise, a node would not start again after a wrong `chmod`.
///
/// Changes nothing in a directory of another user, such as a volume that is shared with a group. Follows no links in the
/// directory.
pub fn repair_modes(dir: &Path) {
    repair_mode(dir, 0o777);
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        // Opening the database reports what is wrong.
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            // It contains many packages, and nothing that the node needs for its start.
            if is_dir && entry.file_name() != CODE {
                repair_mode(&entry.path(), 0o700);
                dirs.push(entry.path());
            }
        }
    }
}

/// Sets those bits of a directory's mode that `mask` names, so that only its owner can use it.
fn repair_mode(dir: &Path, mask: u32) {
    let Ok(found) = fs::metadata(dir) else {
        return;
    };
    let mode = found.permissions().mode();
    let wanted = mode & !mask | 0o700;
    if mode != wanted && fs::set_permissions(dir, Permissions::from_mode(wanted)).is_ok() {
        let (dir, mode) = (dir.display(), format!("{:o}", mode & 0o7777));
        tracing::warn!(%dir, mode, "the mode of a data directory was wrong, so it was changed");
    }
}

/// Replaces a file atomically: writes and syncs a temporary file, then renames it. Readers see either the old or the
/// new content.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let parent = path
        .parent()
        .ok_or_else(|| StoreError::corrupt(format!("{} has no directory", path.display())))?;
    let temporary = path.with_extension("tmp");
    let write = || {
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|error| StoreError::path("write", &temporary, &error))?;
    fs::rename(&temporary, path).map_err(|error| StoreError::path("rename to", path, &error))?;
    sync_dir(parent)
}

/// Reads a file. Returns `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::path("read", path, &error)),
    }
}

/// Returns the metadata of a file or directory. Returns `None` if it does not exist.
pub fn metadata(path: &Path) -> Result<Option<Metadata>, StoreError> {
    match fs::metadata(path) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::path("look at", path, &error)),
    }
}

/// Returns whether a file or directory exists. Unlike [`Path::exists`], this does not take a read error for absence.
pub fn exists(path: &Path) -> Result<bool, StoreError> {
    Ok(metadata(path)?.is_some())
}

/// Returns the length and the CRC32C of a file.
pub fn checksum(path: &Path) -> Result<(u64, u32), StoreError> {
    const CHUNK: usize = 1 << 20;
    let failed = |error: io::Error| StoreError::path("read", path, &error);
    let mut file = File::open(path).map_err(failed)?;
    let mut chunk = vec![0; CHUNK];
    let (mut len, mut crc) = (0, 0);
    loop {
        let read = file.read(&mut chunk).map_err(failed)?;
        if read == 0 {
            return Ok((len, crc));
        }
        len += read as u64;
        crc = crc32c::crc32c_append(crc, &chunk[..read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_can_use_its_directories_again_and_others_cannot() {
        let root = tempfile::tempdir().expect("a directory");
        let (data, outside) = (root.path().join("data"), root.path().join("outside"));
        fs::create_dir_all(data.join("state/0")).expect("created");
        fs::create_dir(&outside).expect("created");
        std::os::unix::fs::symlink(&outside, data.join("link")).expect("a link");
        let dirs = [
            (data.join("state/0"), 0o000, 0o700),
            (data.join("state"), 0o055, 0o755),
            (outside, 0o500, 0o500),
            (data.clone(), 0o055, 0o700),
        ];
        for (dir, mode, _) in &dirs {
            fs::set_permissions(dir, Permissions::from_mode(*mode)).expect("changed");
        }
        repair_modes(&data);
        for (dir, _, expected) in dirs {
            let mode = fs::metadata(&dir).expect("found").permissions().mode();
            assert_eq!(mode & 0o7777, expected, "{}", dir.display());
        }
    }
}
