//! The operations that all kinds of stores offer. The functions of the component are built from them.

use std::collections::BTreeMap;

use bytes::Bytes;
use object_store::Attributes;
use serde_json::{Value, json};
use tidemill_connector::{Fault, Verdict};
use tidemill_types::{
    Timestamp,
    limits::{FILE_PART_BYTES_MAX, FILE_PATH_BYTES_MAX, FILES_LISTED_MAX, FOLDER_ENTRIES_MAX},
};

use crate::{bucket::Bucket, faults, folder::Folder, path::FilePath, sftp::Sftp};

/// The files below the base URL of a connection.
pub enum Store {
    Folder(Folder),
    Bucket(Bucket),
    Sftp(Sftp),
}

/// Calls the method of whichever store it is.
macro_rules! each {
    ($store:expr, $method:ident($($argument:expr),*)) => {
        match $store {
            Store::Folder(store) => store.$method($($argument),*).await,
            Store::Bucket(store) => store.$method($($argument),*).await,
            Store::Sftp(store) => store.$method($($argument),*).await,
        }
    };
}

impl Store {
    /// Checks that the base folder exists, and returns a sentence about the store.
    pub async fn test(&self) -> Result<String, Fault> {
        each!(self, test())
    }

    /// Returns the regular files of a folder whose names are wanted.
    pub async fn list(
        &self,
        folder: &str,
        is_wanted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, State>, Fault> {
        Ok(each!(self, list(folder, Listing::new(is_wanted)))?.into_files())
    }

    /// Returns `None` if the file is missing, and fails if it is not a regular file.
    pub async fn state(&self, path: &FilePath) -> Result<Option<State>, Fault> {
        each!(self, state(path))
    }

    /// Returns `length` bytes from `offset`, or fewer at the end of the file. All belong to the returned state.
    pub async fn read(
        &self,
        path: &FilePath,
        offset: u64,
        length: usize,
    ) -> Result<(Bytes, State), Fault> {
        each!(self, read(path, offset, length))
    }

    /// Stores a file, which appears whole or not at all. Returns false if one exists and must not be replaced.
    pub async fn put(&self, target: &Target<'_>, content: &Content<'_>) -> Result<bool, Fault> {
        each!(self, put(target, content))
    }

    /// Renames a file. Returns false if nothing has changed, because the store cannot do it or the target exists.
    pub async fn rename(&self, from: &FilePath, target: &Target<'_>) -> Result<bool, Fault> {
        match self {
            Self::Folder(folder) => folder.rename(from, target).await,
            Self::Bucket(_) => Ok(false),
            Self::Sftp(sftp) => sftp.rename(from, target).await,
        }
    }

    /// Deletes a file, unless it is missing.
    pub async fn delete(&self, path: &FilePath) -> Result<(), Fault> {
        each!(self, delete(path))
    }
}

/// Tells the versions of a file apart.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub size: u64,
    pub changed_at: Timestamp,
    /// The `ETag` in a bucket, and otherwise empty.
    pub tag: String,
    /// The type, the encoding and the metadata in a bucket. Only [`Store::state`] returns them.
    pub attributes: Attributes,
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        (self.size, self.changed_at, &self.tag) == (other.size, other.changed_at, &other.tag)
    }
}

impl State {
    /// Returns the text that places and the pages of `table` store, so its form must stay.
    pub fn fingerprint(&self) -> String {
        format!("{}-{}-{}", self.size, self.changed_at.0, self.tag)
    }

    /// Returns the value for `ifUnchanged`. It has no time in a bucket, whose listings have finer times than its headers.
    pub fn version(&self) -> String {
        match self.tag.as_str() {
            "" => format!("{}-{}", self.size, self.changed_at.0),
            tag => format!("{}-{tag}", self.size),
        }
    }

    /// Returns how many of `length` bytes from `offset` the file has.
    pub fn available(&self, offset: u64, length: usize) -> usize {
        usize::try_from(self.size.saturating_sub(offset)).map_or(length, |rest| rest.min(length))
    }

    /// Returns the file as flows see it.
    pub fn describe(&self, path: &FilePath) -> Value {
        json!({
            "path": &**path,
            "name": path.name(),
            "size": self.size,
            "changedAt": self.changed_at.to_string(),
            "version": self.version(),
        })
    }
}

/// The place to which a file is written.
pub struct Target<'a> {
    pub path: &'a FilePath,
    pub overwrite: bool,
    /// The key of the step, which is a part of temporary names.
    pub key: &'a str,
}

/// The bytes of a file that is written.
pub enum Content<'a> {
    Bytes(Bytes),
    /// One version of another file.
    File(&'a Store, &'a FilePath, &'a State),
}

impl Content<'_> {
    pub fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(_, _, state) => state.size,
        }
    }

    /// Returns the offsets of parts with this length. An empty file has one part too: reading it shows whether it is empty.
    pub fn offsets(&self, length: usize) -> impl Iterator<Item = u64> + use<> {
        (0..self.size().max(1)).step_by(length)
    }

    /// Returns the part at one of the [`offsets`](Self::offsets). Fails if the file has changed.
    pub async fn part(&self, offset: u64, length: usize) -> Result<Bytes, Fault> {
        match self {
            Self::Bytes(bytes) => {
                let rest = bytes.slice(offset as usize..);
                Ok(rest.slice(..length.min(rest.len())))
            }
            Self::File(store, path, state) => match store.read(path, offset, length).await? {
                (bytes, found) if found == **state => Ok(bytes),
                _ => Err(faults::changed(path)),
            },
        }
    }

    pub async fn equals(&self, other: &Content<'_>) -> Result<bool, Fault> {
        const HALF: usize = FILE_PART_BYTES_MAX / 2;
        if self.size() != other.size() {
            return Ok(false);
        }
        for offset in self.offsets(HALF) {
            if self.part(offset, HALF).await? != other.part(offset, HALF).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Collects the files of a folder, within the limits.
pub struct Listing {
    is_wanted: Box<dyn Fn(&str) -> bool + Send>,
    entries: usize,
    files: BTreeMap<String, State>,
    /// The files whose names may have lost bytes that are not UTF-8. Several of them can have the same name.
    ambiguous: Vec<(String, State)>,
}

impl Listing {
    fn new(is_wanted: impl Fn(&str) -> bool + Send + 'static) -> Self {
        Self {
            is_wanted: Box::new(is_wanted),
            entries: 0,
            files: BTreeMap::new(),
            ambiguous: Vec::new(),
        }
    }

    /// Counts entries of any kind, so that an endless listing ends.
    pub fn count(&mut self, entries: usize) -> Result<(), Fault> {
        self.entries += entries;
        if self.entries > FOLDER_ENTRIES_MAX {
            return Err(crowded(&format!("{FOLDER_ENTRIES_MAX} entries")));
        }
        Ok(())
    }

    /// A match can cost the length of the pattern times that of the name, so async callers yield after each name.
    /// A name that is too long is not matched: [`add`](Self::add) rejects it.
    pub fn wants(&self, name: &str) -> bool {
        name.len() > FILE_PATH_BYTES_MAX || (self.is_wanted)(name)
    }

    /// Adds a file whose name may have lost bytes that are not UTF-8.
    pub fn add(&mut self, name: String, state: State) -> Result<(), Fault> {
        self.add_known(name, state, false)
    }

    /// Adds a file. If its name `is_exact`, it gets no number, because that name leads to this file.
    pub fn add_known(&mut self, name: String, state: State, is_exact: bool) -> Result<(), Fault> {
        if name.len() > FILE_PATH_BYTES_MAX || name.contains('/') {
            let message = format!(
                "the store lists an impossible name: {:?}",
                faults::short(name)
            );
            return Err(faults::store(Verdict::Failed, message));
        }
        if !is_exact && name.contains(char::REPLACEMENT_CHARACTER) {
            self.ambiguous.push((name, state));
        } else {
            self.files.insert(name, state);
        }
        if self.files.len() + self.ambiguous.len() > FILES_LISTED_MAX {
            return Err(crowded(&format!(
                "{FILES_LISTED_MAX} files that match `path`"
            )));
        }
        Ok(())
    }

    /// Returns the files, and numbers those with the same name, because the SFTP library does not keep the original bytes.
    /// A backslash precedes the number. No path may contain one, so a step cannot reach another file by such a name.
    fn into_files(mut self) -> BTreeMap<String, State> {
        // The oldest file comes first, so that a new one does not change the numbers of the others.
        self.ambiguous
            .sort_by_cached_key(|(name, state)| (name.clone(), state.changed_at.0, state.size));
        for namesakes in self.ambiguous.chunk_by(|one, other| one.0 == other.0) {
            let first = usize::from(self.files.contains_key(&namesakes[0].0));
            for (index, (name, state)) in (first..).zip(namesakes) {
                let name = match index {
                    0 => name.clone(),
                    _ => format!("{name}\\{}", index + 1),
                };
                self.files.insert(name, state.clone());
            }
        }
        self.files
    }
}

fn crowded(limit: &str) -> Fault {
    let message =
        format!("the folder has more than {limit}; move finished files to another folder");
    faults::failed("FOLDER_TOO_LARGE", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_listing_ends() {
        let mut listing = Listing::new(|_| false);
        assert_eq!(listing.count(FOLDER_ENTRIES_MAX), Ok(()));
        assert_eq!(listing.count(1).unwrap_err().code, "FOLDER_TOO_LARGE");
    }

    #[test]
    fn exact_name_gets_no_number_beside_an_older_namesake() {
        let name = "M\u{fffd}ller";
        let mut listing = Listing::new(|_| true);
        for (size, is_exact) in [(1, false), (2, true)] {
            let state = State {
                size,
                ..State::default()
            };
            assert_eq!(listing.add_known(name.to_owned(), state, is_exact), Ok(()));
        }
        let files = listing.into_files();
        assert_eq!(files[name].size, 2);
        assert_eq!(files[&format!("{name}\\2")].size, 1);
    }

    #[test]
    fn listed_name_cannot_point_to_another_folder() {
        assert!(
            Listing::new(|_| true)
                .add("../a".into(), State::default())
                .is_err()
        );
    }

    #[test]
    fn long_name_is_rejected_without_a_match() {
        let mut listing = Listing::new(|_| panic!("the name was matched"));
        let name = "a".repeat(FILE_PATH_BYTES_MAX + 1);
        assert!(listing.wants(&name));
        assert!(listing.add(name, State::default()).is_err());
    }
}
