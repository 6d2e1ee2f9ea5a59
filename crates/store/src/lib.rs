//! Durable storage of a node: the Raft log of all partitions, the state of each partition, and checkpoints.
//!
//! This is the only crate that uses RocksDB. No type of RocksDB appears in its public API. The crate stores bytes;
//! `replica`, `rows` and `core` define what log entries and rows mean. Damaged data always causes an error, never an
//! empty result. See `docs/adr/0004-store.md`.
//!
//! This crate has no async functions. The documentation of each method says whether it may wait for the disk.

mod error;
mod file;
mod identity;
mod local_replica;
mod log;
mod memory;
mod node;
mod options;
mod pinned;
mod reads;
mod space;
mod state;
mod stats;
mod stop;
mod stopped;
mod unfinished;
mod vendor;

pub use error::{OpenError, StoreError};
pub use file::sync_dir;
pub use identity::{FORMAT, StoreIdentity};
pub use local_replica::LocalReplica;
pub use log::{Done, LOG_QUEUE_COMMANDS_MAX, LogBacklog, LogEntry, LogStore};
pub use node::NodeStore;
pub use options::{OnFailStop, StoreOptions};
pub use reads::{ReadId, reads_in_progress};
pub use space::{CRITICAL_DIVISOR, Space};
pub use state::{
    CHECKPOINT_LIST, CheckpointFile, CheckpointFiles, LinkedCheckpoint, StateStore, StateView,
    Verified, first_in_checkpoint, verify_checkpoint,
};
pub use stats::{SYNC_BOUNDS_MICROS, StoreStats};
pub use stopped::copy_stopped;
pub use unfinished::UnfinishedDirectory;
