//! Everything that is shared within a run: random numbers, the trace, counts, the planted bug and the first violation.
//!
//! A run has one thread, so this is a thread-local variable. The shared files can reach it through their clock, their
//! disk and openraft's random numbers, without an extra parameter.

use std::{cell::RefCell, collections::BTreeMap};

use tidemill_proto::peer::v1::change_member_request::Change;
pub use tidemill_testkit::Violation;
use tidemill_testkit::simulation::random::{Random, hash, mix};
use tidemill_types::{DirectoryId, PartitionId};

use crate::{LocalReplica, network::Identity, options::Planted, raft::Membership};

/// A step of a move that the running node has just taken. The world checks it, or aims a fault at it.
pub(crate) enum Notice {
    /// The node has sent a request to a leader.
    Asked(PartitionId, Change),
    /// The node leads, and has appended these members to its log.
    Proposed(PartitionId, Membership),
    /// The node has recorded a new replica or a deletion on its disk.
    Recorded(PartitionId, LocalReplica),
}

struct Run {
    random: Random,
    planted: Option<Planted>,
    now_ms: u64,
    violation: Option<Violation>,
    counts: BTreeMap<&'static str, u64>,
    trace: u64,
    lines: Option<Vec<String>>,
    /// Hash of the entry with each log id (partition, term and index), on whatever node it was appended.
    log_ids: BTreeMap<(PartitionId, u64, u64), u64>,
    /// The candidate for which each replica voted, by partition, replica and term.
    votes: BTreeMap<(PartitionId, u64, u64), u64>,
    /// For each replica: how often its disk had erased the partition when the replica began.
    replicas: BTreeMap<(PartitionId, u64, DirectoryId), u64>,
    notices: Vec<Notice>,
}

thread_local!(static RUN: RefCell<Option<Run>> = const { RefCell::new(None) });

fn with<T>(what: impl FnOnce(&mut Run) -> T) -> T {
    RUN.with_borrow_mut(|run| what(run.as_mut().expect("a run has started on this thread")))
}

/// The results of a run.
pub(crate) struct Ended {
    pub violation: Option<Violation>,
    pub counts: BTreeMap<&'static str, u64>,
    pub trace_hash: u64,
    pub trace: Vec<String>,
}

/// Starts a run on this thread.
pub(crate) fn begin(seed: u64, planted: Option<Planted>, verbose: bool) {
    RUN.set(Some(Run {
        random: Random::new(seed),
        planted,
        now_ms: 0,
        violation: None,
        counts: BTreeMap::new(),
        trace: mix(seed),
        lines: verbose.then(Vec::new),
        log_ids: BTreeMap::new(),
        votes: BTreeMap::new(),
        replicas: BTreeMap::new(),
        notices: Vec::new(),
    }));
}

/// Ends the run and returns its results.
pub(crate) fn end() -> Ended {
    let run = RUN.take().expect("a run has started on this thread");
    Ended {
        violation: run.violation,
        counts: run.counts,
        trace_hash: run.trace,
        trace: run.lines.unwrap_or_default(),
    }
}

pub(crate) fn set_now(now_ms: u64) {
    with(|run| run.now_ms = now_ms);
}

pub(crate) fn now_ms() -> u64 {
    with(|run| run.now_ms)
}

pub(crate) fn planted(bug: Planted) -> bool {
    with(|run| run.planted == Some(bug))
}

pub(crate) fn draw() -> u64 {
    with(|run| run.random.draw())
}

/// Returns a random number from `low` to `high`, inclusive.
pub(crate) fn between(low: u64, high: u64) -> u64 {
    with(|run| run.random.between(low, high))
}

/// Returns true with a probability of `per_mille` in 1,000.
pub(crate) fn chance(per_mille: u64) -> bool {
    with(|run| run.random.chance(per_mille))
}

pub(crate) fn count(what: &'static str) {
    count_more(what, 1);
}

/// Adds to the count of an event.
pub(crate) fn count_more(what: &'static str, times: u64) {
    with(|run| *run.counts.entry(what).or_default() += times);
}

/// Adds an event to the trace. Runs with the same seed must have the same events.
pub(crate) fn note(what: &'static str, numbers: &[u64]) {
    with(|run| {
        run.trace = mix(run.trace ^ run.now_ms ^ hash(what.as_bytes()));
        for number in numbers {
            run.trace = mix(run.trace ^ *number).wrapping_add(1);
        }
        if let Some(lines) = &mut run.lines {
            let now = run.now_ms as f64 / 1_000.0;
            lines.push(format!("{now:>9.3} {what} {numbers:?}"));
        }
    });
}

/// Adds a text to the trace, for people. `text` is called only if the run keeps the trace as text.
pub(crate) fn trace_text(text: impl FnOnce() -> String) {
    with(|run| {
        let now = run.now_ms as f64 / 1_000.0;
        if let Some(lines) = &mut run.lines {
            lines.push(format!("{now:>9.3}   {}", text()));
        }
    });
}

/// Records a violation. Only the first one is kept.
pub(crate) fn violate(violation: Violation) {
    with(|run| {
        run.violation.get_or_insert(violation);
    });
}

pub(crate) fn is_violated() -> bool {
    with(|run| run.violation.is_some())
}

/// Checks that an appended entry does not reuse the log id of another entry. Returns whether the entry is new.
pub(crate) fn on_append(group: PartitionId, term: u64, index: u64, bytes: &[u8]) -> bool {
    let own = hash(bytes);
    let known = with(|run| run.log_ids.insert((group, term, index), own));
    if known.is_some_and(|known| known != own) {
        violate(Violation::new(
            "no log id is used twice",
            format!("partition {group}: two entries have term {term} and index {index}"),
        ));
    }
    known.is_none()
}

/// Checks that a node votes for at most one candidate in a term.
pub(crate) fn on_vote(group: PartitionId, node: u64, term: u64, candidate: u64) {
    let known = with(|run| *run.votes.entry((group, node, term)).or_insert(candidate));
    if known != candidate {
        violate(Violation::new(
            "a vote is never taken back",
            format!(
                "partition {group}, term {term}: node {node} voted for {known} and {candidate}"
            ),
        ));
    }
}

/// Checks that the data of a replica was not erased since it began. A node with a new disk does not count, because the
/// others reject it.
pub(crate) fn on_open(group: PartitionId, own: Identity, erasures: u64) {
    let key = (group, own.replica(), own.directory);
    if with(|run| *run.replicas.entry(key).or_insert(erasures)) != erasures {
        violate(Violation::new(
            "no Raft id begins empty twice",
            format!(
                "partition {group}: node {} has opened generation {} again",
                own.id, own.generation
            ),
        ));
    }
}

pub(crate) fn notify(notice: Notice) {
    with(|run| run.notices.push(notice));
}

pub(crate) fn take_notices() -> Vec<Notice> {
    with(|run| std::mem::take(&mut run.notices))
}
