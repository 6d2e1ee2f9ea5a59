//! Backups and archives in a folder or in an S3-compatible bucket.
//!
//! A backup consists of the files of all partitions and a manifest that lists them with their checksums. Table files
//! never change, so backups of the same node share them, and only new ones are uploaded. The manifest is written last:
//! a backup without it does not exist.
//!
//! ```text
//! backups/<backup>.json                          manifest
//! files/<backup>/<partition>/<file>              small files that belong to one backup
//! tables/<directory>/<partition>/<number>-…      table files, shared by the backups of a node
//! journal/…                                      archived records of the journals, in no backup
//! ```
//!
//! This crate does not know what the files contain. It is the only one that uses `object_store`.

mod archive;
mod backups;
mod error;
mod manifest;
mod storage;
#[cfg(test)]
mod tests;
mod upload;

pub use archive::Archive;
pub use backups::{Backups, Found, NewBackup, Pruned};
pub use error::BackupError;
pub use manifest::{Backup, FileCopy, PartitionCopy};
pub use upload::Upload;
