//! Finds the places from which a machine takes the programs that run the code of flows.

use std::{
    env,
    ffi::OsStr,
    path::{self, PathBuf},
};

use crate::resolved;

/// The programs that workers look for on `PATH`, besides those such as `python3.12`.
const NAMES: [&str; 4] = ["node", "npm", "python3", "uv"];

/// Returns the paths at which a new or changed file would run as a part of uv, Python, Node.js or npm. The paths need not
/// exist. `configured` has further programs, as paths or as names on `PATH`. This blocks.
#[must_use]
pub fn program_places(configured: Vec<PathBuf>) -> Vec<PathBuf> {
    places_with(configured, &env::var_os("PATH").unwrap_or_default())
}

fn places_with(mut programs: Vec<PathBuf>, search: &OsStr) -> Vec<PathBuf> {
    programs.extend(NAMES.map(PathBuf::from));
    programs.extend((9..20).map(|minor| PathBuf::from(format!("python3.{minor}"))));
    let mut files = Vec::new();
    for program in programs {
        if program.components().count() > 1 {
            files.push(program);
        } else {
            // Each folder counts, because a planted program hides those in later folders.
            files.extend(env::split_paths(search).map(|folder| folder.join(&program)));
        }
    }
    let mut places = Vec::new();
    for file in files.iter().filter_map(|file| path::absolute(file).ok()) {
        // The file may be a link, which can be replaced like its target.
        if let (Some(folder), Some(name)) = (file.parent(), file.file_name()) {
            places.push(resolved(folder).join(name));
        }
        if let Ok(target) = file.canonicalize() {
            let bin = target.parent().filter(|folder| folder.ends_with("bin"));
            places.extend(bin.map(|bin| resolved(&bin.with_file_name("lib"))));
            places.push(target);
        }
    }
    places
}

#[cfg(all(test, unix))]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn places_include_links_targets_libraries_and_missing_programs() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().canonicalize().expect("a path");
        let at = |name: &str| root.join(name);
        fs::create_dir_all(at("python/bin")).expect("created");
        fs::create_dir(at("links")).expect("created");
        fs::write(at("python/bin/real"), "").expect("written");
        symlink(at("python/bin/real"), at("links/python3.12")).expect("a link");
        let search = env::join_paths([at("missing"), at("links")]).expect("joined");
        let places = places_with(vec![at("own/uv")], &search);
        for name in [
            "own/uv",
            "missing/node",
            "links/python3.12",
            "python/bin/real",
            "python/lib",
        ] {
            assert!(places.contains(&at(name)), "{name}");
        }
    }
}
