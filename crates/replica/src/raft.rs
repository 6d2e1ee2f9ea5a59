//! openraft's types, with the type parameters of this crate.

use std::fmt;

use bytes::Bytes;
use openraft::alias;
use tidemill_rows::FenceRefusal;
use tidemill_types::DirectoryId;

use crate::machine::Machine;

/// Content of a log entry that is not one of openraft's own entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// A leader starts a new epoch. The log id of this entry is the epoch's id.
    EpochStart,
    /// An encoded `tidemill_rows::Batch`. It is never copied: it shares memory with the received message or with the
    /// log.
    Batch(Bytes),
    /// An encoded `peer::Plan`.
    Plan(Bytes),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EpochStart => f.write_str("epoch start"),
            Self::Plan(_) => f.write_str("plan"),
            Self::Batch(bytes) => write!(f, "batch of {} bytes", bytes.len()),
        }
    }
}

/// Result of applying a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Applied {
    Done,
    Refused(FenceRefusal),
}

/// Data about a node that every member has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    pub peer: String,
    pub grpc: String,
    pub http: String,
    /// The data directory that the node joined with. If it returns with another one, it has forgotten its votes.
    pub directory: DirectoryId,
    /// Number of partitions in the cluster. It is stored with each node because a new node receives the list of members
    /// first.
    pub partitions: u16,
    /// Ids of voters that were removed from the cluster, oldest first. Every node stores the same list. These ids are
    /// never used again.
    pub removed: Vec<u64>,
    /// Level of the cluster. Every node stores the same one. Only the list of the catalog is kept current.
    pub level: u32,
    /// The data directory with which the cluster began. It identifies the cluster, and is stored like the level. 0 below the
    /// level `Feature::Origin`.
    pub origin: DirectoryId,
    /// Version of the placement that the partition follows. Every member stores the same one. 0 without a plan.
    pub placement: u32,
}

openraft::declare_raft_types!(
    /// openraft's type parameters. With `leader_id_std`, each term has only one leader. So term and index identify
    /// exactly one log entry, and therefore one epoch.
    pub(crate) Types:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = Peer,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::platform::Runtime,
);

pub(crate) type Raft = openraft::Raft<Types, Machine>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type Payload = alias::PayloadOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<Types>;
pub(crate) type WriteReceiver = alias::OneshotReceiverOf<Types, WriteResult>;
pub(crate) type WriteResponder = alias::WriteResponderOf<Types>;

/// Creates a log id from its parts.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}
