//! Options of a run, and the bugs that can be planted in it.

/// A bug in the storage, the network or Raft. A run can have one of them, and the simulation must find each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The log acknowledges writes that are not synced to the disk yet.
    NoSyncBeforeAck,
    /// A vote is acknowledged but not written.
    VoteNotPersisted,
    /// Syncs of the log end in any order, so a power cut can leave gaps in it.
    LogOutOfOrder,
    /// A flush of the state reports success before the data is on the disk, so the log is purged too early.
    FlushNotDurable,
    /// A snapshot has no fence row.
    SnapshotWithoutFence,
    /// Replicas apply every batch, whatever its epoch and number.
    FenceIgnored,
    /// The state keeps the first members of the cluster for ever.
    MembersNotUpdated,
    /// A failed flush of the state counts as successful.
    FlushErrorIgnored,
    /// The activator reports that the home partition has armed or disarmed a flow, without asking the partition.
    HandOverBelieved,
    /// Nodes recognise each other by id alone. So a node that has lost its disk can still vote as the old member.
    DirectoriesIgnored,
    /// A replica that returns to a node has the same Raft id as before.
    ReplicaIdReused,
    /// A node opens a deleted replica again when a message for it arrives.
    RemovedReplicaReopened,
    /// A leader makes a new replica a voter without waiting until it has the data.
    ReplacedTooEarly,
    /// A leader follows a late request with an older placement.
    OutdatedTargetObeyed,
}

impl Planted {
    /// All bugs that can be planted.
    pub const ALL: [Self; 14] = [
        Self::NoSyncBeforeAck,
        Self::VoteNotPersisted,
        Self::LogOutOfOrder,
        Self::FlushNotDurable,
        Self::SnapshotWithoutFence,
        Self::FenceIgnored,
        Self::MembersNotUpdated,
        Self::FlushErrorIgnored,
        Self::HandOverBelieved,
        Self::DirectoriesIgnored,
        Self::ReplicaIdReused,
        Self::RemovedReplicaReopened,
        Self::ReplacedTooEarly,
        Self::OutdatedTargetObeyed,
    ];

    /// Returns the bug with this name, such as `LogOutOfOrder`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of nodes: 3 to 9, and at least 5 with `moves`.
    pub nodes: u64,
    /// Number of partitions besides the catalog.
    pub groups: u16,
    /// Whether each partition has three replicas, which move. Otherwise, each node has each partition.
    pub moves: bool,
    /// Duration of the phase with faults, in simulated milliseconds.
    pub faults_ms: u64,
    /// Maximum time to finish all work after the faults have stopped, in simulated milliseconds.
    pub rest_ms_max: u64,
    /// The bug to plant, if any.
    pub planted: Option<Planted>,
    /// Whether to keep the trace as text.
    pub verbose: bool,
}

impl Options {
    /// Returns the options of a run in which replicas move. It is longer, because a move takes seconds.
    #[must_use]
    pub fn with_moves(nodes: u64) -> Self {
        Self {
            nodes,
            moves: true,
            faults_ms: 15_000,
            ..Self::default()
        }
    }

    /// Returns the command that repeats a run and prints its events.
    #[must_use]
    pub fn replay(&self, seed: u64) -> String {
        let (nodes, groups, faults_ms) = (self.nodes, self.groups, self.faults_ms);
        let moves = if self.moves { " --moves" } else { "" };
        let planted = self
            .planted
            .map(|bug| format!(" --planted {bug:?}"))
            .unwrap_or_default();
        format!(
            "cargo run -p tidemill-simulation -- --nodes {nodes} --partitions {groups} --faults-ms {faults_ms}{moves}{planted} \
             --seed {seed} --trace"
        )
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            groups: 2,
            moves: false,
            faults_ms: 8_000,
            rest_ms_max: 60_000,
            planted: None,
            verbose: false,
        }
    }
}
