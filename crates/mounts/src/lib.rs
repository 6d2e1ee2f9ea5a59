//! Notices that a folder belongs to a disk or share that is not mounted.
//!
//! Its mount point is then an ordinary folder. Files that are written there reach nobody, and the next mount hides them. Only
//! `/etc/fstab` tells that something should be mounted there. See fstab(5).
//!
//! The crate also finds the [places of programs](program_places), which nodes and agents keep out of the folders of flows.

mod programs;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use programs::program_places;

/// Checks that the file systems which `/etc/fstab` names for a path are mounted. The path need not exist. This blocks.
///
/// # Errors
/// One is not mounted. The error names its mount point. A system without the two tables has no errors.
pub fn check(path: &Path) -> io::Result<()> {
    check_with(path, Path::new("/etc/fstab"), Path::new("/proc/mounts"))
}

fn check_with(path: &Path, planned: &Path, present: &Path) -> io::Result<()> {
    let mut expected = mount_points(planned).unwrap_or_default();
    // In a chroot, the root is no mount point.
    expected.retain(|point| point.is_absolute() && point.parent().is_some());
    if expected.is_empty() {
        return Ok(());
    }
    let Some(mounted) = mount_points(present) else {
        return Ok(());
    };
    // Only the others are resolved, because a look at a mounted share can hang.
    expected.retain(|point| !mounted.contains(point));
    for point in expected {
        let real = resolved(&point);
        if !mounted.contains(&real) && resolved(&std::path::absolute(path)?).starts_with(&real) {
            return Err(io::Error::other(format!(
                "{} is not mounted, although /etc/fstab names it: mount it, or remove it there",
                point.display()
            )));
        }
    }
    Ok(())
}

/// Returns the second field of each line in a table of mounts, or `None` if it cannot be read.
fn mount_points(table: &Path) -> Option<Vec<PathBuf>> {
    let table = fs::read(table).ok()?;
    let table = String::from_utf8_lossy(&table);
    let points = table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        fields.next().filter(|device| !device.starts_with('#'))?;
        Some(fields.next()?.replace("\\040", " ").into())
    });
    Some(points.collect())
}

/// Returns a path without the links in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.join(rest))
    });
    found.unwrap_or_else(|| path.to_owned())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_paths_below_a_planned_mount_need_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().canonicalize().expect("it exists");
        fs::create_dir(root.join("our share")).expect("created");
        std::os::unix::fs::symlink("our share", root.join("link")).expect("linked");
        let [planned, present] = ["fstab", "mounts"].map(|name| root.join(name));
        let is_usable = |path: &str| check_with(&root.join(path), &planned, &present).is_ok();
        assert!(is_usable("our share"));

        let at = root.display();
        let table = format!(
            "UUID=1 / ext4 defaults 0 1\n/swap none swap sw 0 0\n\n #nas:/old {at}/old nfs defaults\n\
             nas:/out\t{at}/our\\040share/ nfs nofail 0 0\n"
        );
        fs::write(&planned, table).expect("written");
        assert!(is_usable("our share"), "nothing is known about mounts");

        fs::write(&present, "proc /proc proc rw 0 0\n").expect("written");
        let below = ["our share", "our share/new/a.csv", "link/new"];
        assert_eq!(below.map(is_usable), [false; 3]);
        assert_eq!(["", "old", "our share 2"].map(is_usable), [true; 3]);

        let mounted = format!("nas:/out {at}/our\\040share nfs rw 0 0\n");
        fs::write(&present, mounted).expect("written");
        assert_eq!(below.map(is_usable), [true; 3]);

        fs::write(&planned, format!("nas:/out {at}/link nfs defaults\n")).expect("written");
        assert_eq!(below.map(is_usable), [true; 3]);
        fs::write(&present, "").expect("written");
        assert_eq!(below.map(is_usable), [false; 3]);
    }
}
