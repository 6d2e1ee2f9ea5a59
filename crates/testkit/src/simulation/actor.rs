//! A partition's actor on one node. It runs the server's [`Proposer`] in simulated time. If a batch fails, or its outcome
//! is unknown, the actor drops everything in memory and begins a new epoch.

use tidemill_core::{
    Catalog, CommandQueue, Decider, Partition,
    catalog::CatalogConfig,
    command::{CatalogEffect, CatalogReply, PartitionEffect, PartitionReply},
    memory::MemoryRows,
    partition::PartitionConfig,
    proposer::{Failure, Proposer, guarded},
};
use tidemill_rows::{Epoch, Mutation};

use super::{
    env::{Command, Envelope, Origin, Reply},
    leader_io::Proposal,
    options::Options,
};
use crate::invariant::children::REQUEST_KEPT_MS;

/// The functions that the simulator needs for each [`Decider`]: conversions and settings.
pub trait Simulated: Decider<Reply: Clone> {
    fn config(options: &Options) -> Self::Config;
    /// Returns the command if it is for this decider.
    fn unwrap(command: Command) -> Option<Self::Command>;
    fn wrap(reply: Self::Reply) -> Reply;
    fn effect(effect: Self::Effect) -> Effect;
}

/// An effect of any decider.
#[derive(Clone, Debug)]
pub enum Effect {
    Catalog(CatalogEffect),
    Partition(PartitionEffect),
}

impl Simulated for Catalog {
    fn config(options: &Options) -> CatalogConfig {
        CatalogConfig {
            start_deadline_ms: 10_000,
            request_retention_ms: 300_000,
            batch: options.batch(),
            ..CatalogConfig::default()
        }
    }

    fn unwrap(command: Command) -> Option<Self::Command> {
        match command {
            Command::Catalog(command) => Some(command),
            Command::Partition(_) => None,
        }
    }

    fn wrap(reply: CatalogReply) -> Reply {
        Reply::Catalog(reply)
    }

    fn effect(effect: CatalogEffect) -> Effect {
        Effect::Catalog(effect)
    }
}

impl Simulated for Partition {
    fn config(options: &Options) -> PartitionConfig {
        PartitionConfig {
            message_bytes_max: options.message_bytes_max(),
            retention_ms: 90_000,
            batch: options.batch(),
            deleted_flow_kept_ms: 30_000,
            start_request_kept_ms: REQUEST_KEPT_MS,
            // So few that some executions are whole, and others only outlines.
            steps_kept_max: 4,
            ..PartitionConfig::default()
        }
    }

    fn unwrap(command: Command) -> Option<Self::Command> {
        match command {
            Command::Partition(command) => Some(command),
            Command::Catalog(_) => None,
        }
    }

    fn wrap(reply: PartitionReply) -> Reply {
        Reply::Partition(reply)
    }

    fn effect(effect: PartitionEffect) -> Effect {
        Effect::Partition(effect)
    }
}

/// The state of an actor during one epoch.
pub struct Run<D: Simulated> {
    pub epoch: Epoch,
    /// The log's term at the beginning of the epoch.
    pub term: u64,
    pub proposer: Proposer<D, Origin, Proposal>,
}

/// The state of an actor.
pub enum State<D: Simulated> {
    /// The node does not lead, as far as its actor knows.
    Idle,
    /// The actor waits until its `EpochStart` is applied.
    Beginning {
        /// Number of the proposal.
        ticket: u64,
        /// The log's term at the time of the proposal.
        term: u64,
        /// The decider, recovered too early. Only for the planted bug `RecoverTooEarly`.
        early: Option<Box<D>>,
    },
    /// The actor decides commands.
    Leading(Box<Run<D>>),
}

pub struct Actor<D: Simulated> {
    pub state: State<D>,
    /// The queue of commands.
    pub mailbox: CommandQueue<Envelope>,
    /// Time of the next turn.
    pub wake_ms: Option<u64>,
    /// Until this time each batch has a single item, because the log rejected a batch as too large.
    pub one_item_until_ms: u64,
    /// Until this time no due work is done, because a single item was too large for the log.
    pub ticks_after_ms: u64,
    /// Number of successive batches without a command, while commands were waiting.
    pub without_commands: u32,
    /// Changes for the next batch that belong to an earlier one. Only for planted bugs.
    pub late: Vec<Mutation>,
}

impl<D: Simulated> Default for Actor<D> {
    fn default() -> Self {
        Self {
            state: State::Idle,
            mailbox: CommandQueue::default(),
            wake_ms: None,
            one_item_until_ms: 0,
            ticks_after_ms: 0,
            without_commands: 0,
            late: Vec::new(),
        }
    }
}

impl<D: Simulated> Actor<D> {
    /// Recovers a decider from rows, as a new leader does.
    pub fn recover(
        options: &Options,
        partition: tidemill_types::PartitionId,
        time: tidemill_types::Timestamp,
        rows: &MemoryRows,
    ) -> Result<D, Failure> {
        guarded("recover", || {
            D::recover(D::config(options), partition, time, rows)
        })
    }
}
