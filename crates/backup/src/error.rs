//! Errors of backups.

use std::io;

use thiserror::Error;

/// Why a backup cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BackupError {
    /// The text does not name a place for backups.
    #[error("{location:?} cannot be used for backups or archives: {reason}")]
    Location {
        /// The text.
        location: String,
        /// Description of the damage.
        reason: String,
    },
    /// There is no such backup, or none at all.
    #[error("there is no {0}")]
    NotFound(String),
    /// A file is missing, or its content has changed.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// A newer release has written the manifest.
    #[error("{manifest} is from a newer release: this one does not know its format {format}")]
    Newer {
        /// The place of the manifest.
        manifest: String,
        /// Its format.
        format: u32,
    },
    /// A file of the journal's archive is larger than it can be.
    #[error("the archive is damaged: {0}")]
    DamagedArchive(String),
    /// The folder or the bucket cannot be used at the moment.
    #[error("{what}: {reason}")]
    Storage {
        /// The file, and what was done with it.
        what: String,
        /// The error of the operating system or the bucket.
        reason: String,
    },
    /// The disk of the folder is full, or the user's quota is used up.
    #[error("{0}")]
    NoSpace(String),
}

impl BackupError {
    pub(crate) fn io(what: &str, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace(format!("{what}: {error}"))
            }
            _ => Self::storage(what, error),
        }
    }

    pub(crate) fn storage(what: impl Into<String>, reason: &impl ToString) -> Self {
        Self::Storage {
            what: what.into(),
            reason: reason.to_string(),
        }
    }
}
