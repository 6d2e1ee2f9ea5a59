//! The state that all parts of a simulation share: time, random numbers, future events, the trace and the invariants.

use std::{collections::BTreeMap, time::Duration};

use tidemill_core::command::{CatalogCommand, PartitionCommand, TaskGrant};
use tidemill_core::{
    Catalog, Decider as _, Lane, Partition, Rejection,
    command::{CatalogReply, PartitionReply},
};
use tidemill_rows::table::CallMessage;
use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp};

use super::{
    clients::Op,
    clocks::Clocks,
    options::{Deposed, Options, Planted},
    random::Random,
    replica::Payload,
    tokens::TokenEvent,
    trace::Trace,
};
use crate::invariant::{Checks, Violation};

/// A command for any decider.
#[derive(Clone, Debug)]
pub enum Command {
    Catalog(CatalogCommand),
    Partition(PartitionCommand),
}

impl Command {
    /// Returns where the command waits.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Catalog(command) => Catalog::lane(command),
            Self::Partition(command) => Partition::lane(command),
        }
    }
}

/// A reply of any decider.
#[derive(Clone, Debug)]
pub enum Reply {
    Catalog(CatalogReply),
    Partition(PartitionReply),
}

/// The sender of a command, which receives the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An attempt of a client's request.
    Client { request: usize, attempt: u32 },
    /// A worker that sent a completion.
    Worker { completion: usize },
    /// A worker that sent the checkpoint with this name.
    Checkpoint {
        task: tidemill_types::TaskId,
        name: u64,
    },
    /// The activator, which asks a home partition for a change of this flow.
    Activator { flow: FlowId, change: HandOver },
    /// The renewal or the authorization of a connection. `is_own` means that the sender is on the same node as the
    /// decider.
    Tokens { task: usize, is_own: bool },
    /// A sender that needs no answer.
    Nobody,
}

/// The activator's request to the home partition of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    /// To arm the flow, with the number of the activation.
    Arm(u64),
    /// To disarm the flow, with the number of the activation.
    Disarm(u64),
    /// To store new owners, with their revision.
    Owners(u64),
    /// To forget a deleted flow.
    Forget,
}

/// A command and its sender.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub command: Command,
    pub origin: Origin,
}

/// The answer to a command.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The command was decided and applied.
    Done(Reply),
    /// The decider rejected the command. Nothing happened.
    Rejected(Rejection),
    /// Nothing happened. The sender may retry.
    Unavailable,
    /// The command may or may not have taken effect.
    Unknown,
}

/// The outcome of a proposal, as its proposer learns it.
#[derive(Clone, Copy, Debug)]
pub enum Proposed {
    /// The proposer's node has applied the proposal, or the barrier has succeeded. For an `EpochStart` this is the new
    /// epoch.
    Applied(tidemill_rows::Epoch),
    /// The fence rejected the batch.
    Rejected,
    /// The proposal may or may not have been applied.
    Unknown,
    /// The batch is too large for the log. Nothing was appended.
    TooLarge,
    /// The barrier failed, because the node does not lead.
    NotConfirmed,
}

/// The minimum that a read must show: the length of the committed log, and the highest revision that any client had
/// seen when the read reached its node. `None` before that.
pub type ReadFloor = Option<(usize, u64)>;

/// A future event. `group` is the number of a partition, 0 for the catalog.
#[derive(Clone, Debug)]
pub enum Event {
    Deliver {
        group: usize,
        node: usize,
        envelope: Envelope,
    },
    Turn {
        group: usize,
        node: usize,
    },
    Append {
        group: usize,
        node: usize,
        ticket: u64,
        term: u64,
        payload: Payload,
    },
    Commit {
        group: usize,
    },
    Apply {
        group: usize,
        node: usize,
    },
    ProposalEnded {
        group: usize,
        node: usize,
        ticket: u64,
        result: Proposed,
    },
    Barrier {
        group: usize,
        node: usize,
        ticket: u64,
        floor: usize,
    },
    Depose {
        group: usize,
    },
    Elect {
        group: usize,
    },
    CheckLeadership {
        group: usize,
        node: usize,
    },
    EpochBegan {
        group: usize,
        node: usize,
    },
    Restart {
        node: usize,
    },
    Fault,
    Answer {
        origin: Origin,
        answer: Answer,
    },
    ClientNext {
        client: usize,
    },
    ClientTimeout {
        request: usize,
        attempt: u32,
    },
    /// A person sends a request.
    Request(TenantId, Box<Op>),
    /// A message about a call reaches its partition.
    Call(Box<CallMessage>),
    Grant {
        grant: Box<TaskGrant>,
    },
    Complete {
        completion: usize,
    },
    Renew {
        worker: usize,
        task: tidemill_types::TaskId,
        left: u32,
    },
    Checkpoint {
        tenant: tidemill_types::TenantId,
        task: tidemill_types::TaskId,
    },
    WorkerBack {
        worker: usize,
    },
    /// A gateway opens or closes the session of a worker that has already left it.
    OutdatedGateway {
        group: usize,
        command: Box<PartitionCommand>,
    },
    Activate {
        flow: FlowId,
    },
    Read {
        execution: ExecutionId,
        group: usize,
        node: usize,
        read_floor: ReadFloor,
    },
    /// Something happens to the tokens of a connection.
    Tokens(TokenEvent),
    CheckTables,
    /// The current storm continues, or the next one begins.
    Storm,
}

pub struct Env {
    /// Milliseconds since the start of the run. This is the true time, which no node knows.
    pub now_ms: u64,
    /// The part of `now_ms` that outages have skipped.
    skipped_ms: u64,
    pub random: Random,
    pub trace: Trace,
    pub options: Options,
    /// How often each kind of event happened.
    pub counts: BTreeMap<&'static str, u64>,
    /// The invariants, with what they remember.
    pub checks: Checks,
    /// The first violation. It ends the run.
    pub violation: Option<Violation>,
    /// True while faults are injected.
    pub faults: bool,
    pub clocks: Clocks,
    /// Maximum number of batches in flight.
    pub in_flight_max: usize,
    agenda: BTreeMap<(u64, u64), Event>,
    tie: u64,
    ticket: u64,
}

impl Env {
    /// Creates the state at the start of a run.
    #[must_use]
    pub fn new(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed);
        let clocks = Clocks::new(&mut random, options.nodes);
        Self {
            now_ms: 0,
            skipped_ms: 0,
            in_flight_max: random.between(1, 4) as usize,
            clocks,
            random,
            trace: Trace::new(options.verbose),
            options: options.clone(),
            counts: BTreeMap::new(),
            checks: Checks::default(),
            violation: None,
            faults: true,
            agenda: BTreeMap::new(),
            tie: 0,
            ticket: 0,
        }
    }

    /// Schedules an event to happen after `ms`.
    pub fn after(&mut self, ms: u64, event: Event) {
        self.tie += 1;
        self.agenda.insert((self.now_ms + ms, self.tie), event);
    }

    /// Removes the next event and advances the time to it.
    pub fn next_event(&mut self) -> Option<Event> {
        let ((at, _), event) = self.agenda.pop_first()?;
        self.now_ms = self.now_ms.max(at);
        Some(event)
    }

    /// Advances the time by `ms` at once. Events that were due meanwhile happen afterwards.
    pub fn skip_time(&mut self, ms: u64) {
        self.now_ms += ms;
        self.skipped_ms += ms;
    }

    /// Returns the time since the start of the run, without skipped time.
    #[must_use]
    pub fn active_ms(&self) -> u64 {
        self.now_ms - self.skipped_ms
    }

    /// Returns a number for a new proposal.
    pub fn ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    /// Returns the time that a node derives from the clocks.
    pub fn clock(&mut self, node: usize) -> Timestamp {
        if self.planted(Planted::WallClockBelieved) {
            return self.clocks.wall(node, self.now_ms);
        }
        self.clocks.read(node, self.now_ms)
    }

    /// Returns the steady clock, which is the same on all nodes.
    #[must_use]
    pub fn steady(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Adds an event to the trace.
    pub fn note(&mut self, what: &str, numbers: &[u64]) {
        self.trace.note(self.now_ms, what, numbers);
    }

    /// Adds a line to the text of the trace. It does not change the hash.
    pub fn describe(&mut self, text: impl FnOnce() -> String) {
        self.trace.describe(self.now_ms, text);
    }

    /// Returns true if this bug is planted.
    #[must_use]
    pub fn planted(&self, bug: Planted) -> bool {
        self.options.planted == Some(bug)
    }

    /// Returns true with this probability. Always false after the faults have stopped.
    pub fn fault(&mut self, per_mille: u64) -> bool {
        self.faults && self.options.deposed == Deposed::ByChance && self.random.chance(per_mille)
    }

    /// Keeps the violation, if it is the first one.
    pub fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result
            && self.violation.is_none()
        {
            self.describe(|| format!("VIOLATION {violation}"));
            self.violation = Some(violation);
        }
    }

    /// Sends an answer after a short delay. Some answers are lost.
    pub fn answer(&mut self, origin: Origin, answer: Answer) {
        if origin == Origin::Nobody {
            return;
        }
        let is_own = matches!(origin, Origin::Tokens { is_own: true, .. });
        if !is_own && self.fault(20) {
            self.count("answers lost");
            return;
        }
        let ms = self.random.between(0, 4);
        self.after(ms, Event::Answer { origin, answer });
    }
}
