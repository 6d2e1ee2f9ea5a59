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
    /// [`BackupError::Storage`] if the file cannot be read, [`BackupError::DamagedArchive`] if it is larger than `bytes_max`.
    pub async fn read(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(mut parts) = self.0.read(&format!("{FOLDER}/{name}")).await? else {
            return Ok(None);
        };
        let mut content = Vec::new();
        while let Some(part) = parts.try_next().await? {
            content.extend_from_slice(&part);
            if content.len() > bytes_max {
                let why = format!("{name} is larger than {bytes_max} bytes");
                return Err(BackupError::DamagedArchive(why));
            }
        }
        Ok(Some(content))
    }

    /// Stores a file, and reads it again to compare it. Replaces a file with this name, so the name must say what is in
    /// it.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the file cannot be stored, or is missing or changed afterwards.
    pub async fn write(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let mut file = self.0.create(&format!("{FOLDER}/{name}")).await?;
        if let Err(error) = file.write(content.clone()).await {
            file.abort().await;
            return Err(error);
        }
        file.finish().await?;
        check_written(name, &content, self.read(name, content.len()).await)
    }
}

/// Compares the content of a new file with the result of reading it again.
fn check_written(
    name: &str,
    content: &[u8],
    read: Result<Option<Vec<u8>>, BackupError>,
) -> Result<(), BackupError> {
    let why = match read {
        Ok(Some(stored)) if stored == content => return Ok(()),
        Ok(None) => "the file is missing after it was written",
        Ok(Some(_)) | Err(BackupError::DamagedArchive(_)) => {
            "the file has another content after it was written"
        }
        Err(error) => return Err(error),
    };
    Err(BackupError::storage(format!("cannot archive {name}"), &why))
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
            let error = archive.read("1/a", 6).await.expect_err("too large");
            assert!(error.to_string().starts_with("the archive is"), "{error}");
        }
    }

    #[test]
    fn failed_write_says_whether_the_file_is_missing_or_changed() {
        let longer = BackupError::DamagedArchive(String::new());
        for (read, says) in [
            (Ok(None), "is missing"),
            (Ok(Some(b"b".to_vec())), "has another content"),
            (Err(longer), "has another content"),
        ] {
            let error = check_written("1/a", b"a", read).expect_err(says);
            let expected = format!("cannot archive 1/a: the file {says} after it was written");
            assert_eq!(error.to_string(), expected);
        }
    }
}
