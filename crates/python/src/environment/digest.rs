//! Detects damage in installed packages.
//!
//! The digest of an environment has a hash for each file and link that was installed. One hash of the whole folder would also
//! change with each added file, and without a sandbox, Python adds files to `__pycache__`. The digest is beside the
//! environment, where packages cannot write.

use std::{
    collections::HashSet,
    fs::{self, Metadata},
    io::{self, Read as _, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use rustix::fs::OFlags;
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;
use tidemill_types::limits::PYTHON_BUILD_WRITTEN_BYTES_MAX;

use super::{
    folder::READY,
    walk::{unless_damaged, walk},
};
use crate::own_file;

const HASH_BYTES: usize = 32;

/// Returns the path of an environment's digest.
pub(super) fn file_of(environment: &Path) -> PathBuf {
    environment.with_extension("digest")
}

/// Stores the digest of the files that an environment has now.
pub(super) fn write(environment: &Path) -> io::Result<()> {
    let digest: Vec<u8> = hashes(environment)?.into_iter().flatten().collect();
    let mut file = NamedTempFile::new_in(environment.parent().unwrap_or(environment))?;
    file.write_all(&digest)?;
    file.as_file().sync_all()?;
    file.persist(file_of(environment))?;
    Ok(())
}

/// Returns whether all installed files of a complete environment are unchanged.
pub(super) fn is_intact(environment: &Path) -> io::Result<bool> {
    let file = file_of(environment);
    if !file.try_exists()? {
        // An earlier release has installed it. A new installation could fail, because the registry may be out of reach.
        if let Err(error) = write(environment) {
            tracing::warn!(environment = %environment.display(), %error, "cannot store the digest of installed packages");
        }
        return Ok(true);
    }
    let Some(digest) = unless_damaged(fs::read(file))? else {
        return Ok(false);
    };
    let found = hashes(environment)?;
    Ok(digest.chunks(HASH_BYTES).all(|hash| found.contains(hash)))
}

/// Returns the hashes of all readable files and links. Follows no link.
fn hashes(environment: &Path) -> io::Result<HashSet<[u8; HASH_BYTES]>> {
    let mut hashes = HashSet::new();
    let mut bytes_left = PYTHON_BUILD_WRITTEN_BYTES_MAX;
    walk(environment, |name, file| {
        // A package may have installed a folder with the name of the mark, which the mark then replaces.
        if file.is_dir() || name.starts_with(READY) {
            return Ok(());
        }
        // A file with holes can have any length.
        if let Some(left) = bytes_left.checked_sub(file.len()) {
            bytes_left = left;
            hashes.extend(unless_damaged(hash(environment, name, file))?);
        }
        Ok(())
    })?;
    Ok(hashes)
}

/// Hashes the name of a file with its content, or the name of a link with its target.
fn hash(environment: &Path, name: &Path, file: &Metadata) -> io::Result<[u8; HASH_BYTES]> {
    let path = environment.join(name);
    let mut hash = Sha256::new();
    hash.update(name.as_os_str().as_bytes());
    hash.update([0, u8::from(file.is_symlink())]);
    if file.is_symlink() {
        hash.update(fs::read_link(path)?.as_os_str().as_bytes());
    } else if file.is_file() {
        let mut content = own_file::open(&path, OFlags::RDONLY)?.take(file.len());
        let mut writer = IoWrapper(hash);
        io::copy(&mut content, &mut writer)?;
        hash = writer.0;
    }
    Ok(hash.finalize().into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_changes_of_installed_files_and_links_are_damage() {
        let root = tempfile::tempdir().expect("a folder");
        let environment = root.path().join("environment");
        let (file, link) = (environment.join("lib/a.py"), environment.join("link"));
        let check = || is_intact(&environment).expect("read");
        fs::create_dir_all(environment.join("lib")).expect("created");
        fs::write(&file, "1000").expect("written");
        symlink("../outside", &link).expect("a link");
        // The first check stores the missing digest.
        assert!(check());
        for other in ["lib/a.pyc", READY, "../outside"] {
            fs::write(environment.join(other), "new").expect("written");
        }
        assert!(check());
        for (content, expected) in [("1001", false), ("10", false), ("1000", true)] {
            fs::write(&file, content).expect("written");
            assert_eq!(check(), expected, "{content}");
        }
        fs::remove_file(&link).expect("removed");
        assert!(!check());
        symlink("../other", &link).expect("a link");
        assert!(!check());
    }
}
