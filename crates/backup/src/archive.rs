//! Files that are written once and kept for ever, such as those of the journal.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::TryStreamExt as _;

use crate::{BackupError, storage::Storage};

/// Begins the names of all files, so that an archive can be in the same place as backups.
const FOLDER: &str = "journal";

/// An archive in a folder or a bucket.
pub struct Archive(Storage);

impl Archive {
    /// Uses the archive at this place: a folder, or `s3://BUCKET/FOLDER`. Reads nothing yet.
    ///
    /// # Errors
    /// [`BackupError::Location`] if the text names neither.
    pub fn open(location: &str) -> Result<Self, BackupError> {
        Storage::open(location).map(Self)
    }

    /// Returns the name of the file with the records `first` to `last`. `hash` is that of the last one.
    #[must_use]
    pub fn name(partition: u32, (first, last): (u64, u64), day: &str, hash: &[u8; 32]) -> String {
        let ending = Self::ending(hash);
        format!("{partition}/{first:012}-{last:012}-{day}{ending}")
    }

    /// Returns the end of the name of a file whose last record has this hash.
    #[must_use]
    pub fn ending(hash: &[u8; 32]) -> String {
        format!("-{}.jsonl.gz", HEXLOWER.encode(&hash[..8]))
    }

    /// Returns the names of all files, in order.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the place cannot be read.
    pub async fn names(&self) -> Result<Vec<String>, BackupError> {
        let files = self.0.list(FOLDER).await?.into_iter();
        let names = files.filter_map(|file| {
            let name = file.name.strip_prefix(FOLDER)?.strip_prefix('/')?;
            Some(name.to_owned())
        });
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Returns whether a file exists.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the place cannot be read.
    pub async fn has(&self, name: &str) -> Result<bool, BackupError> {
        self.0.has(&format!("{FOLDER}/{name}")).await
    }

    /// Returns the content of a file, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the file cannot be read, [`BackupError::Damaged`] if it is larger than `bytes_max`.
    pub async fn read(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(mut parts) = self.0.read(&format!("{FOLDER}/{name}")).await? else {
            return Ok(None);
        };
        let mut content = Vec::new();
        while let Some(part) = parts.try_next().await? {
            content.extend_from_slice(&part);
            if content.len() > bytes_max {
                let why = format!("{name} is larger than {bytes_max} bytes");
                return Err(BackupError::Damaged(why));
            }
        }
        Ok(Some(content))
    }

    /// Stores a file, and reads it again to compare it. Replaces a file with this name, so the name must say what is in
    /// it.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the file cannot be stored, [`BackupError::Damaged`] if it comes back changed.
    pub async fn write(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let mut file = self.0.create(&format!("{FOLDER}/{name}")).await?;
        if let Err(error) = file.write(content.clone()).await {
            file.abort().await;
            return Err(error);
        }
        file.finish().await?;
        let stored = self.read(name, content.len()).await?;
        if stored.as_deref() != Some(&*content) {
            let why = format!("{name} has another content after it was written");
            return Err(BackupError::Damaged(why));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_comes_back_from_a_folder_and_from_a_bucket() {
        let dir = tempfile::tempdir().expect("dir");
        let folder = dir.path().join("new").display().to_string();
        let folder = Archive::open(&folder).expect("a folder");
        for archive in [folder, Archive(Storage::in_memory())] {
            assert_eq!(archive.names().await, Ok(vec![]));
            for name in ["2/b", "1/a", "2/b"] {
                let written = archive.write(name, Bytes::from_static(b"content"));
                assert_eq!(written.await, Ok(()));
            }
            assert_eq!(archive.names().await.expect("listed"), ["1/a", "2/b"]);
            let content = archive.read("1/a", 7).await;
            assert_eq!(content, Ok(Some(b"content".to_vec())));
            assert_eq!(archive.read("1/b", 7).await, Ok(None));
            assert_eq!(archive.has("1/a").await, Ok(true));
            assert_eq!(archive.has("1/b").await, Ok(false));
            assert!(archive.read("1/a", 6).await.is_err());
        }
    }
}
