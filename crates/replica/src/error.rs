//! Errors of this crate, with one type for each kind of operation.

use std::net::SocketAddr;

use thiserror::Error;
use tidemill_types::{ErrorClass, NodeId, PartitionId};

use crate::ConfigError;

/// Why a replica did not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node cannot listen on its peer port.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// Stored data of one partition is damaged or unreadable. The other partitions can still run.
    #[error("{} is damaged: {reason}", named(*group))]
    Damaged {
        /// The damaged partition.
        group: PartitionId,
        /// What is damaged.
        reason: String,
    },
    /// A partition could not be opened for another reason.
    #[error("partition {group}: {reason}")]
    Store {
        /// The partition that could not be opened.
        group: PartitionId,
        /// Why it could not be opened.
        reason: String,
    },
    /// This node has no replica of the partition.
    #[error("this node has no replica of partition {0}")]
    Absent(PartitionId),
    /// A file that a restore has left is unreadable.
    #[error(transparent)]
    Restore(std::io::Error),
    /// This release is too old or too new for the cluster.
    #[error("{0}")]
    Level(String),
}

/// Returns the name that people use for a partition.
fn named(group: PartitionId) -> String {
    if group.is_catalog() {
        "the catalog".to_owned()
    } else {
        format!("partition {group}")
    }
}

/// Why a batch or the start of an epoch was not committed, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Not appended: another node leads the partition, or there is no leader.
    #[error("this node does not lead the partition")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Committed to the log, but dropped by the fence on every replica: the batch was decided on another state.
    #[error("the batch was dropped by the fence: {0}")]
    Fenced(tidemill_rows::FenceRefusal),
    /// Passed to the log. It is unknown whether it is committed.
    #[error("the outcome of the proposal is unknown")]
    Unknown,
    /// Not appended: the batch is larger than a log entry may be.
    #[error("the batch has {got} bytes, at most {max} are allowed")]
    TooLarge {
        /// Size of the batch, in bytes.
        got: usize,
        /// Maximum size, in bytes.
        max: usize,
    },
    /// Not appended: too many proposals are waiting.
    #[error("too many proposals are waiting")]
    Overloaded,
    /// Not appended: the disk is nearly full.
    #[error("the disk is nearly full")]
    NoSpace,
    /// Not appended: the partition has stopped on this node.
    #[error("the partition has stopped on this node: {reason}")]
    Stopped {
        /// Why it has stopped.
        reason: String,
    },
}

impl ProposeError {
    /// Returns the class of the error. It says what the caller should do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotLeader { .. } | Self::NoSpace => ErrorClass::Unavailable,
            // No replica will ever apply the batch, so the caller can treat it as not proposed.
            Self::Fenced(_) => ErrorClass::Unavailable,
            Self::Unknown => ErrorClass::Unknown,
            Self::TooLarge { .. } => ErrorClass::Invalid,
            Self::Overloaded => ErrorClass::Overloaded,
            Self::Stopped { .. } => ErrorClass::Corrupt,
        }
    }
}

/// Why a read barrier failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// Another node leads the partition, or there is no leader.
    #[error("this node does not lead the partition")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is the leader, but too few other nodes answer to confirm that.
    #[error("too few nodes of the partition can be reached")]
    NoQuorum,
    /// The partition has stopped on this node.
    #[error("the partition has stopped on this node: {reason}")]
    Stopped {
        /// Why it has stopped.
        reason: String,
    },
}

impl ReadError {
    /// Returns the class of the error. It says what the caller should do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotLeader { .. } | Self::NoQuorum => ErrorClass::Unavailable,
            Self::Stopped { .. } => ErrorClass::Corrupt,
        }
    }
}

/// Why a change of the cluster's members or leaders failed. Every change can be requested again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request conflicts with the existing cluster, or with the data on this or the other node.
    #[error("{0}")]
    Conflict(String),
    /// The members reject this node, because it was removed or has lost its data. An operator must replace it.
    #[error("{0}")]
    Excluded(String),
    /// The change is not possible at present, for example because a node does not answer.
    #[error("not possible now: {0}")]
    Unavailable(String),
    /// The change was started, but its outcome is unknown.
    #[error("the outcome is not known: {0}")]
    Unknown(String),
}

impl ChangeError {
    /// Returns the class of the error. It says what the caller should do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Invalid(_) => ErrorClass::Invalid,
            Self::Conflict(_) | Self::Excluded(_) => ErrorClass::Rejected,
            Self::Unavailable(_) => ErrorClass::Unavailable,
            Self::Unknown(_) => ErrorClass::Unknown,
        }
    }
}
