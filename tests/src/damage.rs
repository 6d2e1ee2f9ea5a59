//! Damages the files of a node.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

/// Distance in bytes between two flipped bits. It is small enough to damage every block of a table file.
const FLIP_EVERY: usize = 512;

/// Returns the files in a folder whose names start with `begin` and end with `end`, largest first. Skips empty files.
///
/// # Errors
/// If there is no such file.
pub fn files(folder: &Path, begin: &str, end: &str) -> Result<Vec<PathBuf>> {
    let mut found: Vec<(u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("no folder {}", folder.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // A running node may have deleted the file since it was listed.
        let size = entry.metadata().map_or(0, |file| file.len());
        if name.starts_with(begin) && name.ends_with(end) && size > 0 {
            found.push((size, entry.path()));
        }
    }
    ensure!(
        !found.is_empty(),
        "no file {begin}*{end} in {}",
        folder.display()
    );
    found.sort();
    Ok(found.into_iter().rev().map(|(_, path)| path).collect())
}

/// Returns the table files in the folder `state` that contain rows of this column family.
///
/// # Errors
/// If there is no such file.
pub fn tables_of(state: &Path, family: &str) -> Result<Vec<PathBuf>> {
    // A table file stores its column family as an uncompressed property: a key that ends in `name`, followed by the
    // value.
    let name = format!("name{family}").into_bytes();
    let mut tables = files(state, "", ".sst")?;
    tables.retain(|path| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes.windows(name.len()).any(|window| window == name)
    });
    ensure!(!tables.is_empty(), "no table file of {family}");
    Ok(tables)
}

/// Flips one bit in the middle of a file.
///
/// # Errors
/// If the file cannot be read or written.
pub fn flip_middle(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    Ok(fs::write(path, bytes)?)
}

/// Flips a bit in every 512th byte of a file.
///
/// # Errors
/// If the file cannot be read or written.
pub fn flip_all_over(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    for byte in bytes.iter_mut().step_by(FLIP_EVERY) {
        *byte ^= 0x10;
    }
    Ok(fs::write(path, bytes)?)
}

/// Copies a folder with all its files and folders. Leaves out sockets, which a killed node leaves behind.
///
/// # Errors
/// If a file cannot be read or written.
pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let path = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_folder(&entry.path(), &path)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), path)?;
        }
    }
    Ok(())
}
