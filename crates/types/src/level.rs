//! The level of a cluster: the number of the newest [`Feature`] that all of its nodes know.
//!
//! Nodes of different releases work in one cluster, so a leader must not write anything that another node would
//! misread. It uses a feature only if the cluster has reached the feature's level. The cluster reaches it as soon as
//! all members know the feature. After that, no member can go back to an older release. See docs/adr/0016-levels.md.

/// The features that an older release would misread, each with the level that it needs. To add one, use the next number
/// and raise [`Levels::KNOWN`]. A number is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Feature {
    /// The list of members contains the level of the cluster. Older releases would drop it.
    StoredLevel = 1,
    /// Resources can be the settings of Python code. Older releases would drop them.
    Code = 2,
    /// Nodes with access control but without certificates prove to each other that they are nodes. Older releases accept
    /// everybody there.
    ProvenPeers = 3,
    /// The idempotency keys of steps follow from the request or occurrence that started their execution. An older leader
    /// would repeat a step with another key.
    RepeatableKeys = 4,
    /// The time of a partition can be set back. An older leader would continue with the former time.
    TimeSetBack = 5,
    /// The nodes remove old records of the journal. Older releases would report them as lost data.
    JournalArchive = 6,
    /// Passwords can give fewer permissions than their user has. Older releases would drop the limit.
    LimitedPasswords = 7,
    /// The list of members names the origin of the cluster, by which it differs from others with the same name. Older
    /// releases would drop it.
    Origin = 8,
    /// The rows of executions contain their size. An older leader would drop it, and remove executions without counting.
    DiskUse = 9,
    /// Each account has its own request ids. An older leader would not find them, and run a repeated request again.
    RequestsOfAccounts = 10,
    /// Partitions remember request ids for longer than the executions. An older leader would not know the timers that
    /// remove them, and stop.
    KeptRequests = 11,
    /// Flows run in several environments, and versions can be taken back. An older leader would send the steps of `staging`
    /// to the workers of production, and an older node would let a grant for one environment count in all.
    Environments = 12,
    /// Leases that have expired can be restored. An older leader would not know that their workers have begun the task.
    LateResults = 13,
    /// Connections can name an agent. Older releases would send their requests and secrets from the nodes.
    Agents = 14,
    /// Code can be pushed with a connection, and agents can be upgraded. An older leader would drop the connection, and let the
    /// nodes run the code.
    CodeAtAgents = 15,
    /// Flows call other flows, wait for answers and take turns by key. An older leader would not know where such steps wait,
    /// and would never continue them.
    Calls = 16,
    /// Steps reach databases, files and mail servers; there are signals, alerts and pauses of connections. An older node would
    /// take these steps for those of workers, and drop the new settings of connections.
    Data = 17,
    /// Steps have checkpoints, and pushed code can be JavaScript. An older leader would drop the checkpoints, and an older
    /// worker would take the code for Python.
    Languages = 18,
    /// Flows give their executions labels. An older node would reject such a flow, and an older leader would drop the labels.
    Labels = 19,
    /// Idempotency keys do not depend on the order in which branches end, and a backfill of missed occurrences has their keys.
    /// The keys of `http` steps follow from their requests. An older node would repeat such steps with other keys.
    StableKeys = 20,
    /// Partitions have replicas on only some nodes, and replicas move. An older node would take the id of a replica for that
    /// of a node, and open an empty replica in place of one that has moved away.
    Placement = 21,
    /// Nodes of `file` can have `idempotent`. An older node would reject such a flow.
    FilesOnce = 22,
    /// Code can be pushed with `concurrency`. An older leader would drop it, and let the runs overlap.
    PushedConcurrency = 23,
    /// Nodes of `file` can have `ifUnchanged`. An older node would reject such a flow.
    FileVersions = 24,
    /// An execution that replaces the cancelled one of a call has its idempotency keys, also in another version of the flow. All
    /// pages of a list have the time of the first one. An older leader would repeat such steps with other keys and requests.
    SameRequests = 25,
    /// Nodes that read or copy a file can have `ifUnchanged`. An older node would reject such a flow.
    ReadVersions = 26,
    /// A `join: all` waits for dead steps, so a failed execution keeps its arrivals. An older leader would lose them in a redrive.
    WholeJoins = 27,
    /// `write` of `sql` can have `version`. An older node would reject such a flow.
    RowVersions = 28,
    /// `pages.next` of `http` can read `$page`. An older node would reject such a flow.
    PageNumbers = 29,
    /// A renamed flow node keeps its node state. An older leader would give it another one.
    RenamedNodes = 30,
}

impl Feature {
    /// Returns the level that a cluster needs for this feature.
    #[must_use]
    pub const fn level(self) -> u32 {
        self as u32
    }
}

/// The levels of a cluster in which a node can work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// The lowest level. A release raises it when it no longer contains the code for older formats.
    pub min: u32,
    /// The highest level: that of the newest feature.
    pub max: u32,
}

impl Levels {
    /// The levels that this release knows. Level 0 is a cluster without any [`Feature`].
    pub const KNOWN: Self = Self {
        min: 0,
        max: Feature::RenamedNodes.level(),
    };

    /// Returns why a node with these levels cannot work in a cluster of this level, and what to do. Returns `None` if
    /// it can. `node` names the node, such as `this node`.
    #[must_use]
    pub fn refusal(self, node: &str, level: u32) -> Option<String> {
        let Self { min, max } = self;
        if level > max {
            return Some(format!(
                "the release on {node} is too old: the cluster has level {level}, and the release knows levels up to \
                 {max}; install the release that the other nodes run"
            ));
        }
        (level < min).then(|| {
            format!(
                "the release on {node} is too new: the cluster has level {level}, and the release needs level {min}; \
                 first install a release in between on all nodes (see the changelog)"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_refused_outside_of_their_levels() {
        let levels = Levels { min: 2, max: 3 };
        let refusal = |level| levels.refusal("node 4", level);
        assert_eq!((refusal(2), refusal(3)), (None, None));
        let new = refusal(1).expect("refused");
        assert!(new.contains("node 4 is too new") && new.contains("a release in between"));
        let old = refusal(4).expect("refused");
        assert!(old.contains("node 4 is too old") && old.contains("that the other nodes run"));
    }
}
