//! Changes files below a folder without following links. Other users may be able to write there, and root often makes the backups.
//!
//! All calls use open folders. After a mere check of the path, somebody could still replace a folder with a link.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, fsync, mkdirat, openat, renameat, unlinkat},
    io::Errno,
};

/// The place of a file.
pub struct Entry {
    /// The names of its folders, and then its own. The first one begins with the root, which may contain links.
    names: Vec<PathBuf>,
    /// The folders that are open so far, from the top.
    folders: Vec<OwnedFd>,
}

impl Entry {
    pub fn new(root: &Path, name: &str) -> Self {
        let mut parts = name.split('/').filter(|part| !part.is_empty());
        let mut names = vec![root.join(parts.next().unwrap_or_default())];
        names.extend(parts.map(PathBuf::from));
        Self {
            names,
            folders: Vec::new(),
        }
    }

    /// Creates the file, and its folders below the root.
    pub fn create(&mut self) -> io::Result<File> {
        self.open_folders(true)?;
        let (folder, name) = self.at(self.folders.len());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(folder, name, flags, Mode::RUSR | Mode::WUSR)?;
        Ok(File::from(file))
    }

    /// Gives the created file another name in its folder, so that the name survives a power cut.
    pub fn rename(&self, to: &Path) -> io::Result<()> {
        let (folder, name) = self.at(self.folders.len());
        let to = name.with_file_name(to.file_name().unwrap_or_default());
        renameat(folder, name, folder, to.as_path())?;
        if let Some(folder) = self.folders.last() {
            fsync(folder)?;
        }
        Ok(())
    }

    /// Deletes the file if it exists, and those of its folders that are empty.
    pub fn delete(&mut self) -> io::Result<()> {
        let deleted = self.open_folders(false).and_then(|()| {
            let (folder, name) = self.at(self.folders.len());
            unlinkat(folder, name, AtFlags::empty()).map_err(io::Error::from)
        });
        for depth in (0..self.folders.len()).rev() {
            let (folder, name) = self.at(depth);
            // This fails unless the folder is empty.
            let _ = unlinkat(folder, name, AtFlags::REMOVEDIR);
        }
        match deleted {
            Err(error) if is_missing(&error) => Ok(()),
            deleted => deleted,
        }
    }

    fn open_folders(&mut self, creates: bool) -> io::Result<()> {
        self.folders.clear();
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        for depth in 0..self.names.len() - 1 {
            let (above, name) = self.at(depth);
            let mut opened = openat(above, name, flags, Mode::empty());
            if creates && matches!(opened, Err(Errno::NOENT)) {
                opened = match mkdirat(above, name, Mode::RWXU) {
                    Ok(()) | Err(Errno::EXIST) => openat(above, name, flags, Mode::empty()),
                    Err(error) => Err(error),
                };
            }
            if matches!(opened, Err(Errno::NOTDIR | Errno::LOOP)) {
                let path: PathBuf = self.names[..=depth].iter().collect();
                return Err(io::Error::other(format!(
                    "{} is a link or a file, but must be a folder: remove it, or mount the other folder there",
                    path.display()
                )));
            }
            self.folders.push(opened?);
        }
        Ok(())
    }

    /// Returns the name at this depth, with the open folder that contains it.
    fn at(&self, depth: usize) -> (BorrowedFd<'_>, &Path) {
        let folder = match self.folders[..depth].last() {
            Some(folder) => folder.as_fd(),
            None => CWD,
        };
        (folder, self.names[depth].as_path())
    }
}

/// Returns whether a file or its folder does not exist. NFS has its own error for a folder that was removed while it was open.
pub fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle
    )
}
