//! Simulates whole nodes in one process. Three to nine nodes run the real openraft, the production code of the replica
//! and the log cache, and the real actors, over a simulated network, simulated disks and simulated time.
//!
//! This crate compiles the files of `crates/replica`, and some of `crates/store`, a second time. Here these shared
//! files use this crate's platform, network, snapshots and store instead of the production ones. So the simulation
//! tests the production code, and the production build contains nothing for it. `docs/simulator.md` says what is real
//! and what is simulated. No crate that we ship may depend on this one.

// The shared files import the store and the fence from these two crates. Here both names mean this crate, so the shared
// files use the simulated store and fence.
extern crate self as tidemill_rows;
extern crate self as tidemill_store;

mod directory;
mod fence;
mod network;
mod options;
mod platform;
mod run;
mod snapshot;
mod store;
mod world;

/// The shared files of `crates/replica`.
#[allow(dead_code, unused_imports)] // this crate does not use everything in them
#[path = "../../replica/src"]
mod replica {
    pub(crate) mod acknowledged;
    pub(crate) mod catching_up;
    pub(crate) mod change;
    pub(crate) mod codec;
    pub(crate) mod group;
    pub(crate) mod history;
    pub(crate) mod hosting;
    pub(crate) mod limits;
    pub(crate) mod log;
    pub(crate) mod machine;
    pub(crate) mod moving;
    pub(crate) mod placer;
    pub(crate) mod plan;
    pub(crate) mod progress;
    pub(crate) mod raft;
    pub(crate) mod replica_id;
    pub(crate) mod shared;
    pub(crate) mod space;
    pub(crate) mod standing;
    pub(crate) mod tasks;
}
#[path = "../../store/src/log/committed.rs"]
mod committed;
#[allow(dead_code)]
#[path = "../../store/src/error.rs"]
mod store_error;
#[allow(dead_code)]
#[path = "../../store/src/log/tail.rs"]
mod tail;

use directory::{members, planning};
use replica::{
    acknowledged, catching_up, change, codec, group, history, hosting, limits, log, machine,
    moving, placer, plan, progress, raft, replica_id, shared, space, standing, tasks,
};
use tidemill_replica::{GroupStats, ProposeError, ReadError, ReplicaConfig, Stall, StartError};

// Names that the shared files import from `tidemill_rows`.
pub(crate) use fence::Fence;
pub(crate) use rows::{
    AsChange, Batch, Change, CheckedBatch, EncodedBatch, Epoch, FenceRefusal, Key, Mutation, Table,
    journal, key,
};
// Names that the shared files import from `tidemill_store`.
pub(crate) use store::{
    Done, LocalReplica, LogBacklog, LogEntry, LogStore, NodeStore, Space, StateStore,
};
#[cfg(test)]
pub(crate) use store::{StoreIdentity, StoreOptions};
pub(crate) use store_error::StoreError;

pub use options::{Options, Planted};
pub use run::Violation;
pub use world::{Outcome, World};
