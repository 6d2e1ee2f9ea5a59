//! Errors of the store. The variants differ in what the caller does next.

use std::{io, path::Path};

use thiserror::Error;
use tidemill_types::{ErrorClass, NodeId, PartitionId};

/// Why an operation on an open store failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StoreError {
    /// An earlier write or fsync failed. The store writes nothing more, and the process must end. Only a restart shows
    /// whether the writes that were in progress are on disk.
    #[error("the store is stopped after a failed write: the node must restart")]
    Stopped,
    /// The disk or its quota is full. Nothing was written.
    #[error("no space left for {what}")]
    NoSpace {
        /// The operation that failed.
        what: String,
    },
    /// The operating system or RocksDB returned an error.
    #[error("{what}: {error}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The text of the error.
        error: String,
    },
    /// Stored data is damaged, or data that must exist is missing.
    #[error("stored data is damaged: {what}")]
    Corrupt {
        /// The damaged data and the problem.
        what: String,
    },
    /// The requested entry was purged from the log. A snapshot contains its effects.
    #[error("log entry {index} of partition {group} was purged; entries start after {purged}")]
    Purged {
        /// The partition that the log belongs to.
        group: PartitionId,
        /// The first requested index.
        index: u64,
        /// The last purged index.
        purged: u64,
    },
}

impl StoreError {
    /// Returns the class of the error. It says what the caller should do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Stopped | Self::Io { .. } => ErrorClass::Unknown,
            Self::NoSpace { .. } => ErrorClass::Unavailable,
            Self::Corrupt { .. } => ErrorClass::Corrupt,
            Self::Purged { .. } => ErrorClass::NotFound,
        }
    }

    /// Returns whether the process lacked space, open files or memory. Such an error says nothing about the stored data.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        // RocksDB returns only a text. These are the texts of glibc and musl.
        const TEXTS: [&str; 6] = [
            "Too many open files",
            "No file descriptors available",
            "Disk quota exceeded",
            "Quota exceeded",
            "Cannot allocate memory",
            "Out of memory",
        ];
        match self {
            Self::NoSpace { .. } => true,
            Self::Io { error, .. } => TEXTS.iter().any(|text| error.contains(text)),
            Self::Stopped | Self::Corrupt { .. } | Self::Purged { .. } => false,
        }
    }

    pub(crate) fn corrupt(what: impl Into<String>) -> Self {
        Self::Corrupt { what: what.into() }
    }

    pub(crate) fn io(what: impl Into<String>, error: &io::Error) -> Self {
        let what = what.into();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { what },
            _ => Self::Io {
                what,
                error: error.to_string(),
            },
        }
    }

    pub(crate) fn path(doing: &str, path: &Path, error: &io::Error) -> Self {
        Self::io(format!("{doing} {}", path.display()), error)
    }
}

/// Why a data directory could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The directory belongs to another node or cluster.
    #[error(
        "data directory {dir} belongs to node {found_node} of cluster {found_cluster:?}, not to node \
         {node} of cluster {cluster:?}"
    )]
    OtherIdentity {
        /// Path of the data directory.
        dir: String,
        /// The cluster named in the directory.
        found_cluster: String,
        /// The node named in the directory.
        found_node: NodeId,
        /// The configured cluster.
        cluster: String,
        /// The configured node.
        node: NodeId,
    },
    /// Another release wrote the directory, in another format.
    #[error(
        "data directory {dir} has format {found}, this version reads format {known}: use the version \
         that wrote it, or see CHANGELOG.md"
    )]
    OtherFormat {
        /// Path of the data directory.
        dir: String,
        /// The format of the directory.
        found: u32,
        /// The format that this release reads.
        known: u32,
    },
    /// The directory contains files but no `IDENTITY`, so Tidemill did not create it.
    #[error(
        "data directory {dir} has no IDENTITY, but other files: choose an empty directory, or repeat `tidemill backup restore` \
         if it was interrupted; if a member of a cluster has lost the file, replace that node under a new node_id \
         (docs/operations.md, \"Replace a node\")"
    )]
    NotOurs {
        /// Path of the data directory.
        dir: String,
    },
    /// A new data directory must be empty.
    #[error("data directory {dir} is not empty: choose another one, or move its contents away")]
    NotEmpty {
        /// Path of the data directory.
        dir: String,
    },
    /// Another process has the directory open.
    #[error("data directory {dir} is in use by another process")]
    Locked {
        /// Path of the data directory.
        dir: String,
    },
    /// The directory is damaged, or could not be read or written.
    #[error("cannot open data directory {dir}: {error}")]
    Store {
        /// Path of the data directory.
        dir: String,
        /// The cause.
        error: StoreError,
    },
}
