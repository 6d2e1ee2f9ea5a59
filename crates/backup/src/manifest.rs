//! The manifest of a backup: a line of JSON, and a line with its SHA-256. So a part of a manifest, or a changed one, is
//! never taken for a whole one.

use std::collections::HashSet;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tidemill_types::Timestamp;

use crate::{BackupError, backups::manifest};

const FORMAT: u32 = 1;
const SUM: &str = "sha256 ";
/// The ending of table files. They never change, so backups share them.
const TABLE: &str = ".sst";

/// A backup, as its manifest describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Format of the manifest.
    pub tidemill_backup: u32,
    /// Name of the backup. It begins with its time.
    pub name: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Tells clusters with the same name apart, in hex. Backups of older releases have none.
    pub origin: Option<String>,
    /// Tells the histories of one cluster apart, which fork if it starts from old copies of its disks. Contains the time of
    /// the first backup after the fork, and nothing in the first history.
    pub fork: Option<Timestamp>,
    /// When the backup began.
    pub taken_at: Timestamp,
    /// Id of the node that made the copy.
    pub node: u64,
    /// Id of that node's data directory, in hex.
    pub directory: String,
    /// Version of that node.
    pub version: String,
    /// Format of the files.
    pub format: u32,
    /// Level of the cluster. A node that restores the backup must know it.
    pub level: u32,
    /// Number of bytes that no earlier backup had.
    pub uploaded_bytes: u64,
    /// All partitions.
    pub partitions: Vec<PartitionCopy>,
}

/// The only field that manifests of all formats have.
#[derive(Deserialize)]
struct Format {
    tidemill_backup: u32,
}

/// The copy of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCopy {
    /// Number of the partition; 0 is the catalog.
    pub partition: u32,
    /// Number of the last journal record when the backup began. The copy contains at least this record.
    pub seq: u64,
    /// Hash of that record in the chain, in hex.
    pub hash: String,
    /// All files of the partition.
    pub files: Vec<FileCopy>,
}

/// One file of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCopy {
    /// Name of the file; never a path.
    pub name: String,
    /// Length in bytes.
    pub len: u64,
    /// CRC32C of the content.
    pub crc32c: u32,
}

impl Backup {
    /// Returns the number of partitions without the catalog.
    #[must_use]
    pub fn partition_count(&self) -> u32 {
        let numbers = self.partitions.iter().map(|copy| copy.partition);
        numbers.max().unwrap_or(0)
    }

    /// Returns whether two backups are of one cluster. A restored cluster is another one, because the old one may still run.
    #[must_use]
    pub fn has_cluster_of(&self, other: &Self) -> bool {
        // The data directory connects the backups without an origin to the later ones of their node.
        let is_same = match (&self.origin, &other.origin) {
            (Some(_), None) | (None, Some(_)) => self.directory == other.directory,
            (own, others) => own == others,
        };
        is_same && self.cluster == other.cluster
    }

    /// Returns whether this backup may continue the journals of an earlier one. The manifests alone cannot prove that it does.
    #[must_use]
    pub fn may_follow(&self, earlier: &Self) -> bool {
        self.has_cluster_of(earlier)
            && earlier.partitions.iter().all(|old| {
                self.partition(old.partition).is_some_and(|new| {
                    new.seq > old.seq || (new.seq == old.seq && new.hash == old.hash)
                })
            })
    }

    /// Returns the value for [`Self::fork`] of a new backup. `earlier` has the backups that were complete before it began, newest
    /// first. `lacks` returns whether the cluster is known to lack the last journal record of a copy.
    pub async fn find_fork(
        &self,
        earlier: &[Self],
        lacks: impl AsyncFn(&PartitionCopy) -> bool,
    ) -> Option<Timestamp> {
        let mut seen = HashSet::new();
        for old in earlier {
            let is_last_of_history =
                old.has_cluster_of(self) && old.taken_at <= self.taken_at && seen.insert(old.fork);
            // Each backup adds a record to the catalog, so disks from before that backup lack it.
            if is_last_of_history
                && self.may_follow(old)
                && let Some(catalog) = old.partition(0)
                && !lacks(catalog).await
            {
                return old.fork;
            }
        }
        (!seen.is_empty()).then_some(self.taken_at)
    }

    fn partition(&self, number: u32) -> Option<&PartitionCopy> {
        self.partitions.iter().find(|copy| copy.partition == number)
    }

    /// Returns the number of records that all journals have had. It only grows, so a later backup with fewer has another
    /// history: its cluster was created again, was restored from an earlier backup, or only has the same name.
    #[must_use]
    pub fn records(&self) -> u64 {
        let seqs = self.partitions.iter().map(|copy| copy.seq);
        seqs.fold(0, u64::saturating_add)
    }

    /// Returns the total size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files().map(|(_, file)| file.len).sum()
    }

    /// Returns all files with the numbers of their partitions.
    pub fn files(&self) -> impl Iterator<Item = (u32, &FileCopy)> {
        self.partitions
            .iter()
            .flat_map(|copy| copy.files.iter().map(move |file| (copy.partition, file)))
    }

    /// Returns the places of all files in the storage.
    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        self.files()
            .map(|(partition, file)| self.place(partition, file))
    }

    /// Returns the place of a file in the storage.
    pub(crate) fn place(&self, partition: u32, file: &FileCopy) -> String {
        let FileCopy { name, len, crc32c } = file;
        match name.strip_suffix(TABLE) {
            Some(number) => format!(
                "tables/{}/{partition}/{number}-{len}-{crc32c:08x}{TABLE}",
                self.directory
            ),
            None => format!("files/{}/{partition}/{name}", self.name),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec(self).expect("all fields have a form in JSON");
        let sum = HEXLOWER.encode(&Sha256::digest(&text));
        text.extend_from_slice(format!("\n{SUM}{sum}\n").as_bytes());
        text
    }

    /// Reads a manifest and checks it.
    pub(crate) fn decode(name: &str, text: &[u8]) -> Result<Self, BackupError> {
        let damaged = |why: &str| BackupError::Damaged(format!("{} {why}", manifest(name)));
        let text = std::str::from_utf8(text).map_err(|_| damaged("is not text"))?;
        let (json, sum) = text
            .split_once('\n')
            .ok_or_else(|| damaged("is not complete"))?;
        let expected = format!("{SUM}{}\n", HEXLOWER.encode(&Sha256::digest(json)));
        if sum != expected {
            return Err(damaged("does not match its checksum"));
        }
        // A newer format may have other fields, so its number is read on its own.
        if let Ok(Format { tidemill_backup }) = serde_json::from_str(json)
            && tidemill_backup > FORMAT
        {
            return Err(BackupError::Newer {
                manifest: manifest(name),
                format: tidemill_backup,
            });
        }
        let backup: Self = serde_json::from_str(json)
            .map_err(|error| damaged(&format!("cannot be read: {error}")))?;
        if backup.tidemill_backup != FORMAT {
            let format = backup.tidemill_backup;
            return Err(damaged(&format!(
                "has format {format}, which this version does not know"
            )));
        }
        backup.check(name).map_err(damaged)?;
        Ok(backup)
    }

    /// Checks what the checksum cannot prove: somebody may have written the manifest by hand.
    fn check(&self, name: &str) -> Result<(), &'static str> {
        if self.name != name {
            return Err("has another name");
        }
        if !is_plain(&self.directory) || self.files().any(|(_, file)| !is_plain(&file.name)) {
            return Err("names a file outside the backup");
        }
        let numbers: HashSet<u32> = self.partitions.iter().map(|copy| copy.partition).collect();
        let is_whole = (0..=self.partition_count()).all(|number| numbers.contains(&number));
        if !is_whole || numbers.len() != self.partitions.len() {
            return Err("does not have each partition once");
        }
        Ok(())
    }

    /// Returns a manifest without partitions, in the newest format.
    pub(crate) fn new(backup: Self) -> Self {
        Self {
            tidemill_backup: FORMAT,
            uploaded_bytes: 0,
            partitions: Vec::new(),
            ..backup
        }
    }
}

/// Returns whether a name is a plain file name, so that it cannot lead out of its folder.
pub(crate) fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// Returns whether a path has the form of a backup's [place](Backup::place). All other files belong to somebody else.
pub(crate) fn is_place(path: &str) -> bool {
    let [folder, owner, partition, name] = path.split('/').collect::<Vec<_>>()[..] else {
        return false;
    };
    let shape = |radix| owner.replace(|one: char| one.is_digit(radix), "0");
    let is_own = match folder {
        "files" => shape(10) == "0000-00-00T000000.000000Z",
        // An interrupted upload has a further ending.
        "tables" => shape(16) == "0000000000000000" && name.contains(TABLE),
        _ => false,
    };
    is_own && partition.parse::<u32>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_of_a_newer_format_is_not_damaged() {
        let format = FORMAT + 1;
        let json = format!(r#"{{"tidemill_backup":{format},"partitions":"elsewhere"}}"#);
        let sum = HEXLOWER.encode(&Sha256::digest(&json));
        let read = Backup::decode("a", format!("{json}\n{SUM}{sum}\n").as_bytes());
        let manifest = manifest("a");
        assert_eq!(read, Err(BackupError::Newer { manifest, format }));
    }
}
