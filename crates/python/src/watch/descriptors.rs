//! Inspects the files, sockets and pipes that processes have open.

use std::{
    collections::{HashMap, HashSet},
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::Path,
};

use rustix::fs::getxattr;

use super::{Place, machine::read_text};

/// Returns the links to the open files of a process, each with the id of the process.
fn descriptors(id: u32) -> impl Iterator<Item = (u32, fs::DirEntry)> {
    let links = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten();
    links.flatten().map(move |link| (id, link))
}

/// The numbers of sockets and of ends of pipes that a process has open.
#[derive(Clone, Copy, Default)]
pub(super) struct Ends {
    /// TCP and UDP sockets, each of which can occupy a port.
    pub(super) network: u64,
    pub(super) unix: u64,
    /// Pipes count with or without a name.
    pub(super) pipes: u64,
}

impl Ends {
    /// Counts all kinds in one pass, with one system call for each socket. All code together can have over 100,000.
    pub(super) fn of(id: u32) -> Self {
        let mut ends = Self::default();
        for (_, link) in descriptors(id) {
            let (path, mut name) = (link.path(), [0_u8; 32]);
            if getxattr(&path, "system.sockprotoname", &mut name[..]).is_ok() {
                ends.network += u64::from(name.starts_with(b"TCP") || name.starts_with(b"UDP"));
                ends.unix += u64::from(name.starts_with(b"UNIX"));
            } else if fs::metadata(&path).is_ok_and(|file| file.file_type().is_fifo()) {
                ends.pipes += 1;
            }
        }
        ends
    }
}

/// Returns whether these processes wait for more events with epoll than this. The kernel has one limit for all processes of a
/// user, and without a free watch the node could accept no connection.
pub(super) fn has_more_watches(ids: impl Iterator<Item = u32>, most: u64) -> bool {
    let mut sum = 0;
    ids.flat_map(watches).any(|count| {
        sum += count;
        sum > most
    })
}

/// Returns the number of watches of each epoll that a process has open.
pub(super) fn watches(id: u32) -> impl Iterator<Item = u64> {
    let is_epoll = |link: &fs::DirEntry| {
        fs::read_link(link.path()).is_ok_and(|to| to == Path::new("anon_inode:[eventpoll]"))
    };
    descriptors(id)
        .filter(move |(_, link)| is_epoll(link))
        .map(|(id, link)| description(id, &link).matches("tfd:").count() as u64)
}

/// Returns the size on the disk of the deleted files that these processes keep open. `written` may lack it: the kernel forgets
/// the count of a child whose parent ignores `SIGCHLD`.
pub(super) fn deleted_bytes(ids: impl Iterator<Item = u32>) -> u64 {
    deleted_blocks(ids).iter().sum::<u64>() * 512
}

/// Returns the number of blocks of each deleted file or folder that these processes keep open. A block has 512 bytes.
pub(super) fn deleted_blocks(ids: impl Iterator<Item = u32>) -> Vec<u64> {
    let files = ids
        .flat_map(descriptors)
        .filter_map(|(_, file)| fs::metadata(file.path()).ok());
    let deleted = files.filter(|file| file.nlink() == 0);
    let blocks: HashMap<_, _> = deleted
        .map(|file| ((file.dev(), file.ino()), file.blocks()))
        .collect();
    blocks.into_values().collect()
}

/// Returns whether a process keeps files whose size nobody can measure: they wait in a socket, or they are deleted from this
/// folder and only mapped.
pub(super) fn has_hidden_files(id: u32, place: &Place) -> bool {
    let mut open = HashSet::new();
    for (_, link) in descriptors(id) {
        let Ok(file) = fs::metadata(link.path()) else {
            continue;
        };
        if !file.file_type().is_socket() {
            open.insert(file.ino());
        } else if description(id, &link)
            .lines()
            .any(|line| line.starts_with("scm_fds:") && line != "scm_fds: 0")
        {
            return true;
        }
    }
    let maps = read_text(format!("/proc/{id}/maps")).unwrap_or_default();
    maps.lines()
        .filter(|line| line.ends_with(" (deleted)") && place.is_named_in(line))
        .filter_map(|line| line.split_whitespace().nth(4)?.parse().ok())
        .any(|inode| !open.contains(&inode))
}

/// Returns what the kernel says about an open file.
fn description(id: u32, link: &fs::DirEntry) -> String {
    let path = Path::new(&format!("/proc/{id}/fdinfo")).join(link.file_name());
    read_text(path).unwrap_or_default()
}
