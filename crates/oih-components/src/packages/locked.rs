//! Reads and prepares the lock of an installation.

use std::{collections::HashSet, fs, io, path::Path};

use serde_json::Value;

/// A package with one of these keys brings its dependencies along, so npm does not look for missing ones.
const SELF_CONTAINED: [&str; 3] = ["inBundle", "bundleDependencies", "hasShrinkwrap"];

/// Reads a lock from a folder in which npm has run. Blocks.
pub(super) fn read(file: &Path) -> io::Result<String> {
    if file.is_symlink() {
        return Err(io::Error::other(
            "the installation has replaced its lock by a link",
        ));
    }
    fs::read_to_string(file)
}

/// Removes the versions of Node that packages ask for, which the locks of pushed code lack too. Blocks.
///
/// npm would skip an optional package for another version, and that looks like a failed download.
pub(super) fn drop_engines(file: &Path) -> io::Result<()> {
    // npm reports a damaged lock itself.
    let mut lock: Value = serde_json::from_str(&read(file)?).unwrap_or_default();
    let Some(packages) = lock.get_mut("packages").and_then(Value::as_object_mut) else {
        return Ok(());
    };
    for package in packages.values_mut().filter_map(Value::as_object_mut) {
        package.remove("engines");
    }
    fs::write(file, format!("{lock:#}\n"))
}

/// Returns an optional dependency that the lock lacks. npm leaves one out if the registry does not send its versions.
pub(super) fn unresolved(lock: &str) -> Option<String> {
    let lock: Value = serde_json::from_str(lock).ok()?;
    let packages = lock["packages"].as_object()?;
    let found: HashSet<&str> = packages
        .iter()
        .filter(|(_, package)| package["version"].is_string() || package["link"] == true)
        .filter_map(|(place, _)| Some(place.rsplit_once("node_modules/")?.1))
        .collect();
    packages
        .values()
        .filter(|package| SELF_CONTAINED.iter().all(|key| package[*key].is_null()))
        .filter_map(|package| package["optionalDependencies"].as_object())
        .flat_map(serde_json::Map::keys)
        .find(|name| !found.contains(name.as_str()))
        .cloned()
}
