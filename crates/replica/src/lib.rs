//! Replicates the partitions of a node with Raft. This is the only crate that uses openraft.
//!
//! It contains the Raft groups of this node, the peer port, the connections to other nodes, the encoding of log
//! entries, and the fence check when batches are applied. It must not decide what a batch contains, read the rows of
//! flows or executions, or expose a type of openraft in its public API.
//!
//! The public ports of the server accept their connections with the same code as the peer port:
//! [`accept_connections`].
//!
//! A leader uses a [`Group`] as follows. It calls [`Group::start_epoch`], reads rows from [`Group::state`], decides,
//! and calls [`Group::propose`] with this epoch and the numbers 1, 2, 3 and so on. After the first error of a proposal,
//! it drops its state in memory. If it is still the leader, it then starts a new epoch.

mod acknowledged;
mod adding;
mod balance;
mod bootstrap;
mod callers;
mod catching_up;
mod change;
mod clock;
mod clones;
mod codec;
mod config;
mod copy;
mod directory;
mod elsewhere;
mod error;
mod exclusion;
mod group;
mod handover;
mod hanging;
mod history;
mod hosting;
mod leaders;
mod level;
mod limits;
mod log;
mod machine;
mod member;
mod members;
mod moving;
mod network;
mod old_copies;
mod others;
mod placer;
mod plan;
mod planning;
mod platform;
mod progress;
mod raft;
mod reach;
mod replica;
mod replica_id;
mod reports;
mod rescue;
mod restored;
mod room;
mod seats;
mod settings;
mod shared;
mod slot;
mod snapshot;
mod space;
mod standing;
mod stats;
mod stopping;
#[cfg(test)]
mod storage_suite;
mod strays;
mod tasks;
mod unfinished;
mod unreachable;
mod untrusted;
mod words;

pub use clock::OthersClock;
pub use config::{ConfigError, OldCopies, ReplicaConfig, SnapshotPolicy};
pub use copy::{FormerNodes, NewCluster, StateCopy, restore_partition};
pub use error::{ChangeError, ProposeError, ReadError, StartError};
pub use group::{Committed, Group, Leadership, Proposal, StoppedGroup};
pub use member::Member;
#[doc(hidden)]
pub use network::fuzz;
pub use network::{
    Connection, NoticeKey, PeerChannel, PeerIdentity, PeerTls, PortTls, PrefaceTimeout,
    SendsProxyHeader, accept_connections, any_node_name, node_name,
};
pub use others::Others;
pub use replica::Replica;
pub use rescue::{RescuedState, apply_rest_of_log, last_entry};
pub use restored::{CANCEL_RUNNING_FILE, read_restore_file, remember_former_members};
pub use slot::Slot;
pub use space::SPACE_POLL;
pub use standing::{KEEP_ONE_CLUSTER, NO_DATA};
pub use stats::{GroupStats, PeerStats, ReplicaStats, Stall, Whereabouts};
pub use stopping::Stopping;
pub use tasks::Turns;
