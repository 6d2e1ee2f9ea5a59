//! The place of the backups: a folder, or a bucket with a prefix. Files have names with slashes in both.

mod answers;
mod bucket;
mod folder;
mod used_keys;

use bytes::Bytes;
use futures::stream::BoxStream;

use self::{bucket::Bucket, folder::Folder};
use crate::BackupError;

/// The content of a file, in parts.
pub type Parts = BoxStream<'static, Result<Bytes, BackupError>>;

/// A file in the storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub name: String,
    pub len: u64,
    /// When it was written, in seconds since 1970.
    pub modified: i64,
}

pub enum Storage {
    Folder(Folder),
    Bucket(Bucket),
}

/// A file that is being written. Others see it only when it is finished.
pub enum NewFile {
    Folder(folder::NewFile),
    Bucket(bucket::NewFile),
}

impl Storage {
    /// Finds the storage that a user has named: `s3://BUCKET/PREFIX` or a folder.
    pub fn open(location: &str) -> Result<Self, BackupError> {
        let wrong = |reason: &str| BackupError::Location {
            location: location.to_owned(),
            reason: reason.to_owned(),
        };
        if let Some(place) = location.strip_prefix("s3://") {
            let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
            if bucket.is_empty() {
                return Err(wrong("it has no bucket: use s3://BUCKET/FOLDER"));
            }
            return Bucket::open(bucket, prefix)
                .map(Self::Bucket)
                .map_err(|reason| wrong(&reason));
        }
        if location.is_empty() || location.contains("://") {
            return Err(wrong("use a folder, or s3://BUCKET/FOLDER"));
        }
        // A mistyped address must not leave the only backups on the local disk.
        let first = location.split('/').next().unwrap_or_default();
        if first.ends_with(':') || first.to_ascii_lowercase().starts_with("s3:") {
            return Err(wrong(
                "use s3://BUCKET/FOLDER for a bucket, or begin the name of this folder with ./",
            ));
        }
        Ok(Self::Folder(Folder::new(location)))
    }

    #[cfg(test)]
    pub fn in_memory() -> Self {
        Self::Bucket(Bucket::in_memory())
    }

    /// Returns all files whose names begin with `folder` and a slash.
    pub async fn list(&self, folder: &str) -> Result<Vec<StoredFile>, BackupError> {
        match self {
            Self::Folder(storage) => storage.list(folder).await,
            Self::Bucket(storage) => storage.list(folder).await,
        }
    }

    /// Returns whether a file exists, without reading its content.
    pub async fn has(&self, name: &str) -> Result<bool, BackupError> {
        match self {
            // This only opens the file.
            Self::Folder(storage) => Ok(storage.read(name).await?.is_some()),
            Self::Bucket(storage) => storage.has(name).await,
        }
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub async fn read(&self, name: &str) -> Result<Option<Parts>, BackupError> {
        match self {
            Self::Folder(storage) => storage.read(name).await,
            Self::Bucket(storage) => storage.read(name).await,
        }
    }

    /// Begins to write a file. Replaces it if it exists.
    pub async fn create(&self, name: &str) -> Result<NewFile, BackupError> {
        match self {
            Self::Folder(storage) => storage.create(name).await.map(NewFile::Folder),
            Self::Bucket(storage) => storage.create(name).map(NewFile::Bucket),
        }
    }

    /// Deletes a file.
    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        match self {
            Self::Folder(storage) => storage.delete(name).await,
            Self::Bucket(storage) => storage.delete(name).await,
        }
    }
}

impl NewFile {
    pub async fn write(&mut self, part: Bytes) -> Result<(), BackupError> {
        match self {
            Self::Folder(file) => file.write(part).await,
            Self::Bucket(file) => file.write(part).await,
        }
    }

    /// Makes the file durable and visible.
    pub async fn finish(self) -> Result<(), BackupError> {
        match self {
            Self::Folder(file) => file.finish().await,
            Self::Bucket(file) => file.finish().await,
        }
    }

    /// Removes what was written.
    pub async fn abort(self) {
        match self {
            Self::Folder(file) => drop(file),
            Self::Bucket(file) => file.abort().await,
        }
    }
}
