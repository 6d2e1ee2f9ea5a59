//! Plans all faults of a campaign from its seed: which fault affects which node, when, and for how long.

use std::{collections::BTreeMap, fmt};

use super::{fleet::PARTITIONS, moves::REPLICAS};
use crate::random::Random;

/// Time before the first fault, so that there is work that it can disturb.
const FIRST_MS: u64 = 1_500;
/// Minimum and maximum time from the start of one fault to the start of the next.
const GAP_MS: (u64, u64) = (400, 3_600);
/// Minimum and maximum duration of most faults. For comparison, an election takes about two seconds.
const LENGTH_MS: (u64, u64) = (1_000, 7_000);

/// A fault. Nodes are given by their ids, which start at 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills a node with SIGKILL. It restarts at the end. In a campaign with two releases, it then has the other one, like
    /// after [`Self::KillAll`] and [`Self::Restart`].
    Kill(u64),
    /// Kills all nodes at once with SIGKILL. This loses no written data, not even data that was not synced.
    KillAll,
    /// Pauses a node with SIGSTOP, and continues it with SIGCONT.
    Pause(u64),
    /// Stops a node gracefully with SIGTERM. It restarts at the end.
    Restart(u64),
    /// Drops all packets between a node and the other nodes. Clients still reach it.
    Isolate(u64),
    /// Drops all packets to and from a node.
    Unplug(u64),
    /// Drops all packets from the first node to the second. Packets in the other direction arrive.
    OneWay(u64, u64),
    /// Drops all packets from a node to the other nodes. It still receives their packets.
    Mute(u64),
    /// Drops all packets between the listed nodes and the others. Clients still reach all nodes.
    Split(Vec<u64>),
    /// Makes a node's link slow, with long delays.
    Slow(u64),
    /// Drops a percentage of the packets to and from a node.
    Lossy(u64, u64),
    /// Moves a node's clock by a number of milliseconds, and back at the end.
    Skew(u64, i64),
    /// Fills a node's disk completely.
    DiskFull(u64),
    /// Makes each fsync of a node take longer, by a number of milliseconds.
    SlowDisk(u64, u64),
    /// Makes each fsync of a node fail with EIO.
    SyncError(u64),
    /// Makes a node's writes to files fail with EIO. If the flag is set, half of the data is written first.
    WriteError(u64, bool),
    /// Cuts the power of a node. Its disk loses everything that was not synced, and the node restarts with the rest.
    PowerCut(u64),
    /// Cuts the power of all nodes at once.
    Blackout,
    /// Adds a new node, which becomes a voter, and removes it at the end.
    Member,
    /// Deletes a node's data and restarts it under its old id. A new node replaces it at the end.
    Empty(u64),
    /// Renews the certificates of all nodes while they run.
    Renew,
    /// Gives the workers a new token, and revokes the old one.
    Rotate,
    /// Moves a replica to another node. Only campaigns with more than three nodes have this fault.
    Move(Move),
}

/// A move of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// Number of the partition, from 1.
    pub partition: u32,
    /// Selects the two nodes. The seed cannot name them, because it does not determine where the replicas are.
    pub choice: usize,
    /// Time until the opposite move is requested. That cancels the move, or returns the replica to its former node.
    pub back_after_ms: Option<u64>,
}

impl Fault {
    /// Returns the name of the fault for histories and reports. It never changes.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::KillAll => "kill_all",
            Self::Pause(_) => "pause",
            Self::Restart(_) => "restart",
            Self::Isolate(_) => "isolate",
            Self::Unplug(_) => "unplug",
            Self::OneWay(..) => "one_way",
            Self::Mute(_) => "mute",
            Self::Split(_) => "split",
            Self::Slow(_) => "slow",
            Self::Lossy(..) => "lossy",
            Self::Skew(..) => "skew",
            Self::DiskFull(_) => "disk_full",
            Self::SlowDisk(..) => "slow_disk",
            Self::SyncError(_) => "sync_error",
            Self::WriteError(..) => "write_error",
            Self::PowerCut(_) => "power_cut",
            Self::Blackout => "blackout",
            Self::Member => "member",
            Self::Empty(_) => "empty",
            Self::Renew => "renew",
            Self::Rotate => "rotate",
            Self::Move(_) => "move",
        }
    }

    /// Returns what the fault affects, as text for people.
    #[must_use]
    pub fn target(&self) -> String {
        match self {
            Self::Kill(n)
            | Self::Pause(n)
            | Self::Restart(n)
            | Self::Isolate(n)
            | Self::Unplug(n)
            | Self::Mute(n)
            | Self::Slow(n)
            | Self::DiskFull(n)
            | Self::SyncError(n)
            | Self::PowerCut(n)
            | Self::Empty(n) => format!("node {n}"),
            Self::OneWay(from, to) => format!("{from} to {to}"),
            Self::Split(side) => format!("{side:?} from the others"),
            Self::Lossy(n, percent) => format!("node {n}, {percent} %"),
            Self::WriteError(n, torn) => format!("node {n}{}", if *torn { ", torn" } else { "" }),
            Self::SlowDisk(n, ms) => format!("node {n}, {ms} ms"),
            Self::Skew(n, ms) => format!("node {n}, {ms} ms"),
            Self::KillAll | Self::Blackout => "all nodes".to_owned(),
            Self::Member => "a new node".to_owned(),
            Self::Renew => "all certificates".to_owned(),
            Self::Rotate => "the workers' token".to_owned(),
            Self::Move(planned) => match planned.back_after_ms {
                None => format!("partition {}", planned.partition),
                Some(ms) => format!("partition {}, back after {ms} ms", planned.partition),
            },
        }
    }

    /// Returns the resources that the fault uses. Two faults must not use the same resource at the same time.
    fn claims(&self, nodes: u64) -> Vec<(&'static str, u64)> {
        match self {
            Self::Kill(n)
            | Self::Pause(n)
            | Self::Restart(n)
            | Self::DiskFull(n)
            | Self::SyncError(n)
            | Self::WriteError(n, _)
            | Self::PowerCut(n) => vec![("process", *n)],
            Self::KillAll | Self::Blackout => (1..=nodes).map(|n| ("process", n)).collect(),
            Self::Slow(n) => vec![("slow", *n)],
            Self::Lossy(n, _) => vec![("lossy", *n)],
            Self::Skew(n, _) => vec![("clock", *n)],
            Self::SlowDisk(n, _) => vec![("slow_disk", *n)],
            Self::Member => vec![("members", 0)],
            Self::Empty(n) => vec![("process", *n), ("members", 0)],
            // Different cuts may overlap, because the network counts them. The same cut twice would have no further
            // effect.
            Self::Isolate(n) | Self::Unplug(n) | Self::Mute(n) => vec![("cut", *n)],
            Self::OneWay(from, _) => vec![("one_way", *from)],
            Self::Split(_) => vec![("split", 0)],
            Self::Move(_) => vec![("move", 0)],
            // Every campaign has these once.
            Self::Renew | Self::Rotate => Vec::new(),
        }
    }
}

/// A fault with its start and end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// Start of the fault, in milliseconds after the start of the load.
    pub at_ms: u64,
    /// End of the fault, in milliseconds after the start of the load.
    pub end_ms: u64,
    /// The fault and the nodes that it affects.
    pub fault: Fault,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, target) = (self.fault.name(), self.fault.target());
        write!(
            f,
            "{:>7} to {:>7} ms  {name} {target}",
            self.at_ms, self.end_ms
        )
    }
}

/// Returns the faults of a campaign with this duration, sorted by their start.
#[must_use]
pub fn plan(seed: u64, nodes: u64, length_ms: u64) -> Vec<Planned> {
    let mut random = Random::new(seed, 1);
    let mut planned = Vec::new();
    let mut taken: BTreeMap<(&'static str, u64), u64> = BTreeMap::new();
    // Draw the faults from a shuffled deck, so that even a short campaign has many different ones.
    let mut deck: Vec<u64> = Vec::new();
    let mut at_ms = FIRST_MS;
    while at_ms + LENGTH_MS.0 < length_ms {
        if deck.is_empty() {
            deck = (0..KINDS).collect();
            random.shuffle(&mut deck);
        }
        let kind = deck.pop().expect("the deck was just filled");
        let fault = draw(kind, nodes, &mut random);
        let length = random.between(LENGTH_MS.0, LENGTH_MS.1);
        // Adding a node takes longer than most faults.
        let length = if fault == Fault::Member {
            length + 5_000
        } else {
            length
        };
        let end_ms = (at_ms + length).min(length_ms);
        let claims = fault.claims(nodes);
        let is_free = claims
            .iter()
            .all(|claim| taken.get(claim).is_none_or(|until| *until < at_ms));
        if is_free {
            taken.extend(claims.into_iter().map(|claim| (claim, end_ms)));
            planned.push(Planned {
                at_ms,
                end_ms,
                fault,
            });
        }
        at_ms += random.between(GAP_MS.0, GAP_MS.1);
    }
    for (fault, at_ms) in [
        (Fault::Renew, length_ms / 3),
        (Fault::Rotate, length_ms / 2),
    ] {
        planned.push(Planned {
            at_ms,
            end_ms: at_ms + 1,
            fault,
        });
    }
    if nodes > REPLICAS.into() {
        planned.extend(moves(seed, length_ms));
    }
    planned.sort_by_key(|planned| planned.at_ms);
    planned
}

/// Returns one move after the other, so that most other faults meet one.
fn moves(seed: u64, length_ms: u64) -> Vec<Planned> {
    let mut random = Random::new(seed, 2);
    let mut planned = Vec::new();
    let mut at_ms = FIRST_MS;
    while at_ms + LENGTH_MS.0 < length_ms {
        let end_ms = (at_ms + random.between(LENGTH_MS.0, LENGTH_MS.1)).min(length_ms);
        let fault = Fault::Move(Move {
            partition: random.between(1, PARTITIONS.into()) as u32,
            choice: random.draw() as usize,
            back_after_ms: *random.pick(&[None, None, None, Some(0), Some(300), Some(1_500)]),
        });
        planned.push(Planned {
            at_ms,
            end_ms,
            fault,
        });
        at_ms = end_ms + GAP_MS.0;
    }
    planned
}

/// Possible clock jumps. The longest one, eight days, exceeds the retention of finished executions.
const SKEWS_MS: [i64; 8] = [
    -600_000,
    -5_000,
    -1_000,
    200,
    1_000,
    5_000,
    3_600_000,
    691_200_000,
];

/// Number of different values of `kind` in [`draw`].
const KINDS: u64 = 24;

fn draw(kind: u64, nodes: u64, random: &mut Random) -> Fault {
    let n = random.between(1, nodes);
    match kind {
        0 | 1 => Fault::Kill(n),
        2 => Fault::KillAll,
        3 | 4 => Fault::Pause(n),
        5 => Fault::Restart(n),
        6 | 7 => Fault::Isolate(n),
        8 => Fault::Unplug(n),
        9 => {
            let step = random.between(1, nodes - 1);
            Fault::OneWay(n, (n - 1 + step) % nodes + 1)
        }
        10 => Fault::Mute(n),
        11 => {
            let mut all: Vec<u64> = (1..=nodes).collect();
            random.shuffle(&mut all);
            all.truncate(random.between(1, nodes / 2) as usize);
            Fault::Split(all)
        }
        12 => Fault::Slow(n),
        13 => Fault::Lossy(n, *random.pick(&[5, 20, 40])),
        14 | 15 => Fault::Skew(n, *random.pick(&SKEWS_MS)),
        16 => Fault::DiskFull(n),
        17 => Fault::SyncError(n),
        18 => Fault::PowerCut(n),
        19 => Fault::Blackout,
        20 => Fault::SlowDisk(n, *random.pick(&[20, 200, 1_000])),
        21 => Fault::WriteError(n, random.percent(50)),
        22 => Fault::Empty(n),
        _ => Fault::Member,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_determined_by_its_seed() {
        let first = plan(7, 3, 300_000);
        assert_eq!(first, plan(7, 3, 300_000));
        assert_ne!(first, plan(8, 3, 300_000));
        assert!(first.len() > 80, "{}", first.len());
        assert!(
            first
                .iter()
                .all(|p| p.at_ms < p.end_ms && p.end_ms <= 300_000)
        );
    }

    #[test]
    fn long_plan_has_every_fault_and_some_overlap() {
        let all = plan(1, 5, 600_000);
        let names: std::collections::BTreeSet<_> = all.iter().map(|p| p.fault.name()).collect();
        assert_eq!(names.len(), 23, "{names:?}");
        let overlaps = all
            .windows(2)
            .filter(|two| two[1].at_ms < two[0].end_ms)
            .count();
        assert!(overlaps * 2 > all.len(), "{overlaps} of {}", all.len());
    }

    #[test]
    fn conflicting_faults_do_not_overlap() {
        for seed in 0..50 {
            let mut until: BTreeMap<(&str, u64), u64> = BTreeMap::new();
            for planned in plan(seed, 3, 120_000) {
                for claim in planned.fault.claims(3) {
                    let before = until.insert(claim, planned.end_ms).unwrap_or(0);
                    assert!(before == 0 || before < planned.at_ms, "{planned}");
                }
            }
        }
    }
}
