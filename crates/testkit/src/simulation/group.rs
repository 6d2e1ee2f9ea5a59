//! The simulated Raft group of one partition: a replicated log, with a replica and an actor on each node. `truth` is a
//! reference replica that applies every entry at its commit. The invariants are checked on it.
//!
//! The log has Raft's guarantees and no more: committed entries never change, and keep their index. A leader's
//! uncommitted entries may be lost, or its successor may commit them. A proposal may be repeated, or delayed until its
//! node leads again. It may be lost while later ones are committed. It may be applied although its proposer never
//! learns of it.

use tidemill_core::{Rows as _, memory::MemoryRows};
use tidemill_rows::{
    Batch, Stored as _,
    journal::{JournalRecord, kind},
    table::{StepRow, step_key},
};
use tidemill_types::{PartitionId, StepId};

use super::{
    actor::{Actor, Simulated, State},
    env::{Env, Event, Proposed},
    flows::CALLS,
    options::Planted,
    random::hash,
    replica::{Applied, Entry, Payload, Replica},
};

/// Kinds of journal records that are counted, with the names of their counts.
const COUNTED: [(&str, &str); 7] = [
    (kind::CLOCK_JUMPED, "clock jumps recorded"),
    (
        kind::EXECUTION_ENDING,
        "executions ended in several batches",
    ),
    (kind::FLOW_FORGOTTEN, "flows forgotten"),
    (kind::EXECUTION_QUEUED, "executions queued for their key"),
    (kind::EXECUTION_DEQUEUED, "turns passed on"),
    (kind::STEP_INPUT_REPLACED, "steps repaired with other data"),
    (kind::STEP_SKIPPED, "steps skipped"),
];

/// Without a majority of nodes, the next election takes place after this time.
const NO_MAJORITY_MS: u64 = 100;

pub struct Group<D: Simulated> {
    /// Number of the partition. The catalog is 0.
    pub number: usize,
    pub partition: PartitionId,
    /// The highest term so far.
    pub term: u64,
    /// The node that leads. `None` during an election.
    pub leader: Option<usize>,
    /// Committed entries.
    pub log: Vec<Entry>,
    /// Entries that the leader has appended and that are not committed.
    pub tail: Vec<Entry>,
    /// The reference replica.
    pub truth: Replica,
    /// The digest of the reference replica after each entry, by index.
    digests: Vec<u64>,
    /// The replica of each node.
    pub replicas: Vec<Replica>,
    /// The actor of each node.
    pub actors: Vec<Actor<D>>,
    /// Which nodes are up.
    pub up: Vec<bool>,
    /// Older states of the replicas, from which a node may restart.
    checkpoints: Vec<Replica>,
    /// No entry is committed before this time.
    pub stalled_until_ms: u64,
    /// The time until which each node is isolated and receives no entries.
    cut_off_until_ms: Vec<u64>,
    commit_due: bool,
    apply_due: Vec<bool>,
}

impl<D: Simulated> Group<D> {
    /// Creates a Raft group with an empty log and without a leader.
    #[must_use]
    pub fn new(number: usize, nodes: usize) -> Self {
        Self {
            number,
            partition: PartitionId(number as u16),
            term: 0,
            leader: None,
            log: Vec::new(),
            tail: Vec::new(),
            truth: Replica::default(),
            digests: vec![0],
            replicas: vec![Replica::default(); nodes],
            actors: (0..nodes).map(|_| Actor::default()).collect(),
            up: vec![true; nodes],
            checkpoints: vec![Replica::default(); nodes],
            stalled_until_ms: 0,
            cut_off_until_ms: vec![0; nodes],
            commit_due: false,
            apply_due: vec![false; nodes],
        }
    }

    /// Appends a proposal to the log, if its node leads.
    pub fn append(&mut self, env: &mut Env, node: usize, ticket: u64, term: u64, payload: Payload) {
        let group = self.number;
        if !self.up[node] {
            return;
        }
        let numbers = [group as u64, node as u64, ticket];
        if self.leader != Some(node) {
            env.note("append to a former leader", &numbers);
            env.count("proposals of former leaders");
            // The proposer gets an error at once, or waits for its timeout.
            if env.random.chance(500) {
                self.send_outcome(env, node, ticket, Proposed::Unknown);
            }
            return;
        }
        if term != self.term && !env.fault(300) {
            // The server has this check only to fail early. The fence must work without it, so it is sometimes skipped.
            env.note("append of an earlier term", &numbers);
            env.count("proposals of an earlier term");
            self.send_outcome(env, node, ticket, Proposed::Unknown);
            return;
        }
        if env.fault(12) {
            env.note("append lost", &numbers);
            env.count("proposals lost");
            if env.random.chance(500) {
                self.send_outcome(env, node, ticket, Proposed::Unknown);
            }
            return;
        }
        let entry = Entry {
            term: self.term,
            payload,
            proposer: Some((node, ticket)),
        };
        env.note("append", &numbers);
        if matches!(entry.payload, Payload::Batch(_)) && env.fault(10) {
            env.count("proposals repeated");
            self.tail.push(entry.clone());
        }
        self.tail.push(entry);
        self.schedule_commit(env);
    }

    pub fn send_outcome(&self, env: &mut Env, node: usize, ticket: u64, result: Proposed) {
        let ms = env.random.between(0, 3);
        let group = self.number;
        env.after(
            ms,
            Event::ProposalEnded {
                group,
                node,
                ticket,
                result,
            },
        );
    }

    fn schedule_commit(&mut self, env: &mut Env) {
        if !self.commit_due && self.leader.is_some() && !self.tail.is_empty() {
            self.commit_due = true;
            let stall = self.stalled_until_ms.saturating_sub(env.now_ms);
            let ms = env.random.between(1, 12).max(stall);
            env.after(ms, Event::Commit { group: self.number });
        }
    }

    /// Commits some of the leader's entries.
    pub fn commit(&mut self, env: &mut Env) {
        self.commit_due = false;
        if self.leader.is_none() || self.tail.is_empty() {
            return;
        }
        if env.now_ms < self.stalled_until_ms {
            return self.schedule_commit(env);
        }
        // Entries of earlier terms are committed only together with one of the current term.
        let own = self.tail.iter().position(|entry| entry.term == self.term);
        let Some(own) = own else { return };
        let count = env
            .random
            .between(own as u64 + 1, self.tail.len() as u64)
            .min(own as u64 + 6) as usize;
        for entry in self.tail.drain(..count).collect::<Vec<_>>() {
            self.committed(env, entry);
        }
        for node in 0..self.replicas.len() {
            self.schedule_apply(env, node);
        }
        self.schedule_commit(env);
    }

    fn committed(&mut self, env: &mut Env, entry: Entry) {
        let late = entry.term != self.term;
        let applied = self
            .truth
            .apply(&entry, self.partition, env.options.planted);
        let index = self.truth.applied as u64;
        let what = match &applied {
            Applied::Nothing => "commit",
            Applied::Epoch(_) => {
                env.count("epochs");
                "commit epoch start"
            }
            Applied::Admitted(_) => {
                env.count("batches");
                if late {
                    env.count("batches committed by a successor");
                }
                "commit batch"
            }
            Applied::Rejected => {
                env.count("batches rejected by the fence");
                "reject batch"
            }
        };
        let digest = self.truth.digest();
        env.note(what, &[self.number as u64, index, entry.term, digest]);
        if let Applied::Admitted(batch) = applied {
            self.check(env, &batch);
        }
        self.digests.push(digest);
        self.log.push(entry);
    }

    fn check(&mut self, env: &mut Env, batch: &Batch) {
        let rows = &self.truth.rows;
        let result = env.checks.on_batch(env.now_ms, self.partition, batch, rows);
        env.check(result);
        for (kind, what) in COUNTED {
            for _ in 0..env.checks.last_of(kind) {
                env.count(what);
            }
        }
        let records = env.checks.last().iter();
        let events: Vec<_> = records
            .filter_map(|record| event_of(record, rows))
            .collect();
        events.into_iter().for_each(|what| env.count(what));
        super::people::react(env);
        if env.options.verbose {
            for text in env.checks.last_records() {
                env.describe(|| text);
            }
        }
    }

    fn schedule_apply(&mut self, env: &mut Env, node: usize) {
        if !self.apply_due[node] && self.up[node] && self.replicas[node].applied < self.log.len() {
            self.apply_due[node] = true;
            let slow = if self.leader == Some(node) { 3 } else { 30 };
            let cut_off = self.cut_off_until_ms[node].saturating_sub(env.now_ms);
            let ms = env.random.between(0, slow).max(cut_off);
            env.after(
                ms,
                Event::Apply {
                    group: self.number,
                    node,
                },
            );
        }
    }

    /// Applies some of the committed entries to a replica.
    pub fn apply(&mut self, env: &mut Env, node: usize) {
        self.apply_due[node] = false;
        if !self.up[node] {
            return;
        }
        if env.now_ms < self.cut_off_until_ms[node] {
            return self.schedule_apply(env, node);
        }
        let behind = self.log.len() - self.replicas[node].applied.min(self.log.len());
        if behind == 0 {
            return;
        }
        let count = env.random.between(1, 8).min(behind as u64);
        for _ in 0..count {
            self.apply_one(env, node);
        }
        if env.random.chance(20) {
            self.checkpoints[node] = self.replicas[node].clone();
        }
        self.schedule_apply(env, node);
    }

    fn apply_one(&mut self, env: &mut Env, node: usize) {
        let replica = &mut self.replicas[node];
        let entry = &self.log[replica.applied];
        let applied = replica.apply(entry, self.partition, env.options.planted);
        let index = replica.applied;
        let proposer = entry.proposer;
        let (own, truth) = (replica.digest(), self.digests[index]);
        let result = env
            .checks
            .replicas
            .on_applied(self.partition, node, index, own, truth);
        env.check(result);
        let Some((proposer, ticket)) = proposer else {
            return;
        };
        if proposer != node {
            return;
        }
        let result = match applied {
            Applied::Epoch(epoch) => Proposed::Applied(epoch),
            Applied::Rejected => Proposed::Rejected,
            Applied::Nothing | Applied::Admitted(_) => {
                Proposed::Applied(tidemill_rows::Epoch::default())
            }
        };
        // The proposer may never learn the outcome.
        if env.fault(4) {
            env.count("outcomes lost");
        } else {
            self.send_outcome(env, node, ticket, result);
        }
    }

    /// Removes the leader. A new one is elected later.
    pub fn depose(&mut self, env: &mut Env) {
        if let Some(node) = self.leader.take()
            && env.random.chance(500)
        {
            // The leader was replaced because it is isolated. It does not know this, and continues to decide.
            env.count("leaders isolated");
            self.cut_off_until_ms[node] = env.now_ms + env.random.between(200, 5_000);
        }
        let ms = env.random.between(20, 1_200);
        env.note("no leader", &[self.number as u64]);
        env.after(ms, Event::Elect { group: self.number });
    }

    /// Elects a leader. Its log has all committed entries and some of the others.
    pub fn elect(&mut self, env: &mut Env) {
        if self.leader.is_some() {
            return;
        }
        let up: Vec<usize> = (0..self.up.len()).filter(|node| self.up[*node]).collect();
        if up.len() * 2 <= self.up.len() {
            let group = self.number;
            return env.after(NO_MAJORITY_MS, Event::Elect { group });
        }
        let free: Vec<usize> = up
            .iter()
            .copied()
            .filter(|node| self.cut_off_until_ms[*node] <= env.now_ms)
            .collect();
        let node = env.random.pick(&free).or(env.random.pick(&up));
        let node = *node.expect("a majority of the nodes is up");
        self.cut_off_until_ms[node] = 0;
        let kept = env.random.between(0, self.tail.len() as u64) as usize;
        for _ in kept..self.tail.len() {
            env.count("entries lost in a change of leader");
        }
        self.tail.truncate(kept);
        self.term += env.random.between(1, 2);
        self.tail.push(Entry {
            term: self.term,
            payload: Payload::Blank,
            proposer: None,
        });
        self.leader = Some(node);
        let group = self.number;
        env.count("leader changes");
        env.note(
            "elect",
            &[group as u64, node as u64, self.term, kept as u64],
        );
        for other in up {
            let slow = if other == node { 50 } else { 3_000 };
            let cut_off = self.cut_off_until_ms[other].saturating_sub(env.now_ms);
            let ms = env.random.between(0, slow).max(cut_off);
            env.after(ms, Event::CheckLeadership { group, node: other });
        }
        self.schedule_commit(env);
    }

    /// Stops a node. Its actor loses everything in memory.
    pub fn crash(&mut self, env: &mut Env, node: usize) {
        self.up[node] = false;
        self.actors[node] = Actor::default();
        if self.leader == Some(node) {
            self.depose(env);
        }
    }

    /// Restarts a node with its own rows, with older ones, with none, or with those of another node.
    pub fn restart(&mut self, env: &mut Env, node: usize) {
        self.up[node] = true;
        match env.random.below(4) {
            0 => env.count("replicas kept"),
            1 => {
                env.count("replicas rebuilt from the log");
                self.replicas[node] = Replica::default();
            }
            2 => {
                env.count("replicas rebuilt from a checkpoint");
                self.replicas[node] = self.checkpoints[node].clone();
            }
            _ => self.install(env, node),
        }
        self.schedule_apply(env, node);
        let ms = env.random.between(0, 20);
        env.after(
            ms,
            Event::CheckLeadership {
                group: self.number,
                node,
            },
        );
    }

    /// Replaces the rows of a replica with those of the replica that has applied most.
    pub fn install(&mut self, env: &mut Env, node: usize) {
        let from = (0..self.replicas.len())
            .filter(|other| *other != node)
            .max_by_key(|other| self.replicas[*other].applied);
        let Some(from) = from else { return };
        if self.replicas[from].applied < self.replicas[node].applied {
            return;
        }
        env.count("replicas rebuilt from a snapshot");
        env.note("install", &[self.number as u64, node as u64, from as u64]);
        let source = self.replicas[from].clone();
        self.replicas[node].install(&source, self.partition, env.options.planted);
        self.schedule_apply(env, node);
    }

    /// Returns true if the actor on this node decides commands.
    #[must_use]
    pub fn is_leading(&self, node: usize) -> bool {
        matches!(self.actors[node].state, State::Leading(_))
    }

    /// Returns the node to which a caller sends a command for the leader. It may be the wrong one.
    pub fn target(&self, env: &mut Env) -> usize {
        let nodes = self.actors.len();
        if env.fault(150) {
            let deciding: Vec<usize> = (0..nodes).filter(|node| self.is_leading(*node)).collect();
            if let Some(node) = env.random.pick(&deciding) {
                return *node;
            }
        }
        match self.leader {
            Some(leader) if !env.fault(30) => leader,
            _ => env.random.index(nodes),
        }
    }

    /// Returns true if all entries are committed, and applied by all replicas.
    pub fn is_quiet(&self) -> bool {
        self.tail.is_empty()
            && (0..self.replicas.len()).all(|node| self.replicas[node].applied == self.log.len())
    }

    /// Changes a batch before it is proposed, if a planted bug does that.
    pub fn apply_planted_bug(&mut self, env: &Env, node: usize, batch: &mut Batch) {
        let Some(planted) = env.options.planted else {
            return;
        };
        match planted {
            Planted::JournalRecordTwice => super::planted::repeat_record(self.partition, batch),
            Planted::TimerForgotten => super::planted::forget_timers(batch),
            Planted::CounterOff => super::planted::miscount(batch),
            Planted::OccurrenceRowForgotten if batch.seq == 1 => {
                super::planted::take_occurrences(batch);
            }
            Planted::OccurrenceRowLater => {
                let late = &mut self.actors[node].late;
                let held = std::mem::replace(late, super::planted::take_occurrences(batch));
                batch.mutations.splice(0..0, held);
            }
            Planted::BatchReproposed => {
                let late = &mut self.actors[node].late;
                batch.mutations.splice(0..0, late.drain(..));
            }
            Planted::RequestIdExpiredEarly => {
                super::planted::expire_requests(self.partition, batch);
            }
            Planted::ReturnForgotten => super::planted::forget_results(batch),
            Planted::TurnLeaks => super::planted::leak_turns(batch),
            Planted::JournalHashOff => super::planted::unhash_details(batch),
            _ => {}
        }
    }

    /// Adds a proposed batch to the trace.
    pub fn note_proposal(&self, env: &mut Env, node: usize, ticket: u64, bytes: &[u8]) {
        env.note(
            "propose",
            &[self.number as u64, node as u64, ticket, hash(bytes)],
        );
    }
}

/// Returns the name of the count for a record whose kind alone does not tell what has happened.
fn event_of(record: &JournalRecord, rows: &MemoryRows) -> Option<&'static str> {
    match record.kind.as_str() {
        kind::EXECUTION_CANCELLED if record.detail.starts_with("replaced by") => {
            Some("executions replaced for their key")
        }
        kind::STEP_DEAD if record.detail.starts_with("SUBFLOW_ITEMS_") => Some("lists that failed"),
        kind::STEP_SUCCEEDED if record.node.starts_with(CALLS) => {
            let (execution, step) = (record.execution?, record.step - 1);
            let row = rows.get(&step_key(StepId { execution, step })).ok()??;
            let calls = StepRow::from_bytes(row).ok()?.calls?;
            (calls.total > 1).then_some(match calls.failed {
                0 => "lists that succeeded",
                _ => "lists that succeeded with failures",
            })
        }
        _ => None,
    }
}

/// Returns the partition, the reference rows and the rows of each replica.
pub fn replicas<D: Simulated>(group: &Group<D>) -> (PartitionId, &MemoryRows, Vec<&MemoryRows>) {
    let rows = group.replicas.iter().map(|r| &r.rows).collect();
    debug_assert_eq!(group.truth.digest(), group.truth.digest_of_rows());
    (group.partition, &group.truth.rows, rows)
}
