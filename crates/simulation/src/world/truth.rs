//! The expected state of a partition. Whenever a node has applied a new entry, separate code applies the same entry
//! here. Every replica must apply the same entries, and must have the same rows after each of them.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use rows::{Stored, table::DeploymentRow};
use tidemill_core::{Rows as _, memory::MemoryRows};
use tidemill_testkit::{
    invariant::{Checked, Checks, liveness},
    simulation::random::hash,
};
use tidemill_types::{FlowId, PartitionId};

use super::{node::Node, placement::count_moves};
use crate::{
    Batch, Epoch, Key, LogEntry, Mutation, Table, Violation, codec, key,
    plan::Plan,
    raft::{Command, LogId, Membership},
    run,
    store::digest_after,
};

/// The expected state of one partition.
pub(super) struct Truth {
    group: PartitionId,
    rows: MemoryRows,
    fence: rows::Fence,
    digest: u64,
    /// For each log index: the hash of the entry, and the digest of the rows after it.
    applied: Vec<(u64, u64)>,
    /// For each node: the source of its rows, and the next index to check.
    seen: BTreeMap<u64, (Source, u64)>,
    /// All committed lists of members, with their indexes.
    pub members: Vec<(u64, Membership)>,
    /// All plans that have taken effect. Only the catalog has them.
    pub plans: Vec<Plan>,
}

/// The process of a node, the generation of its replica, and the number of snapshots that it has installed.
type Source = (u64, u32, u64);

/// Returns the key of the replica's row for the last applied entry.
fn applied_row(group: PartitionId) -> Key {
    let mut key = key::start(group, Table::Replica);
    key.put_u8(1);
    key.freeze()
}

pub(super) fn applied_of(group: PartitionId, rows: &MemoryRows) -> Option<LogId> {
    let value = rows
        .get(&applied_row(group))
        .expect("reads from memory never fail")?;
    codec::decode_log_id(&value).ok()
}

fn is_replicas_own(key: &[u8]) -> bool {
    key.get(2) == Some(&(Table::Replica as u8))
}

impl Truth {
    pub fn new(group: PartitionId) -> Self {
        Self {
            group,
            rows: MemoryRows::default(),
            fence: rows::Fence::default(),
            digest: 0,
            applied: Vec::new(),
            seen: BTreeMap::new(),
            members: Vec::new(),
            plans: Vec::new(),
        }
    }

    /// Returns how many entries any replica has applied.
    fn len(&self) -> u64 {
        self.applied.len() as u64
    }

    /// Checks the entries that a node has applied since the last check.
    pub fn check_node(&mut self, node: &Node, checks: &mut Checks) {
        let (group, id) = (self.group, node.id);
        let local = node.disk.replica(group);
        if local.is_deleted {
            return;
        }
        let (applied, digest) = node
            .disk
            .read_rows(group, |rows, digest| (applied_of(group, rows), digest));
        let Some(applied) = applied else {
            return;
        };
        let to = applied.index() + 1;
        // After a restart or a snapshot, the node's log need not match its rows: it can still contain entries of a
        // former leader. So only entries that no node has applied before are read from it. The digest covers the rows
        // in any case.
        let source = (
            node.process,
            local.generation,
            node.snapshots_installed(group),
        );
        let from = match self.seen.insert(id, (source, to)) {
            Some((before, from)) if before == source => from,
            _ => self.len(),
        };
        if from == to {
            return;
        }
        let result = self
            .follow(node, from, to, checks)
            .and_then(|()| self.compare(id, applied, digest));
        if let Err(violation) = result {
            run::violate(violation);
        }
    }

    fn follow(&mut self, node: &Node, from: u64, to: u64, checks: &mut Checks) -> Checked {
        let entries = node
            .log(self.group, from.min(self.len()), to)
            .map_err(|error| Violation::new("entries can be read", error))?;
        for entry in entries {
            let own = hash(&entry.bytes);
            match self.applied.get(entry.index as usize) {
                Some((known, _)) if *known != own => {
                    return Err(Violation::new(
                        "I1 what is committed stays",
                        format!(
                            "partition {}: node {} has applied another entry {} than others",
                            self.group, node.id, entry.index
                        ),
                    ));
                }
                Some(_) => {}
                None if entry.index == self.len() => self.apply(entry, own, checks)?,
                None => break,
            }
        }
        if self.len() < to {
            return Err(Violation::new(
                "I1 what is committed stays",
                format!(
                    "partition {}: node {} has applied entries up to {to}, but its log has none from {}",
                    self.group,
                    node.id,
                    self.len()
                ),
            ));
        }
        Ok(())
    }

    fn apply(&mut self, entry: LogEntry, own: u64, checks: &mut Checks) -> Checked {
        let index = entry.index;
        let malformed = |what: String| Violation::new("entries can be read", what);
        let decoded =
            codec::decode_entry(entry.bytes).map_err(|error| malformed(error.to_string()))?;
        let term = decoded.log_id.committed_leader_id().term;
        run::note("applied", &[u64::from(self.group.0), term, index, own]);
        match decoded.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                run::trace_text(|| {
                    let (voters, learners) = (
                        members.get_joint_config(),
                        Vec::from_iter(members.non_write_voter_ids()),
                    );
                    format!(
                        "partition {}: voters {voters:x?}, learners {learners:x?}",
                        self.group
                    )
                });
                self.members.push((index, members));
            }
            EntryPayload::Normal(Command::Plan(bytes)) => {
                let plan =
                    codec::decode_plan(&bytes).map_err(|error| malformed(error.to_string()))?;
                self.apply_plan(plan);
            }
            EntryPayload::Normal(Command::EpochStart) => {
                let epoch = Epoch { term, index };
                if epoch <= self.fence.epoch {
                    return Err(malformed(format!("{epoch:?} after {:?}", self.fence.epoch)));
                }
                self.fence = self.fence.begin(epoch);
                self.put_fence();
            }
            EntryPayload::Normal(Command::Batch(bytes)) => {
                let batch = Batch::decode(bytes).map_err(|error| malformed(error.to_string()))?;
                match self.fence.admit(batch.epoch, batch.seq, batch.time) {
                    Ok(fence) => {
                        run::count("batches");
                        self.fence = fence;
                        for mutation in &batch.mutations {
                            self.write(mutation);
                        }
                        self.put_fence();
                        // Clocks do not jump in this simulation, so the time of the batch is the true time.
                        let now_ms = batch.time.as_millis().unsigned_abs();
                        checks.on_batch(now_ms, self.group, &batch, &self.rows)?;
                    }
                    Err(_) => run::count("batches rejected by the fence"),
                }
            }
        }
        self.applied.push((own, self.digest));
        Ok(())
    }

    fn apply_plan(&mut self, plan: Plan) {
        if plan.version != self.plans.len() as u64 + 1 {
            return run::count("outdated plans");
        }
        run::trace_text(|| format!("{plan:x?}"));
        if let Some(before) = self.plans.last() {
            count_moves(before, &plan);
        }
        self.plans.push(plan);
    }

    fn write(&mut self, mutation: &Mutation) {
        self.digest = digest_after(self.digest, &self.rows, mutation);
        self.rows.apply(std::slice::from_ref(mutation));
    }

    fn put_fence(&mut self) {
        let key = key::start(self.group, Table::Fence).freeze();
        let value = self.fence.encode();
        self.write(&Mutation::Put { key, value });
    }

    fn compare(&self, node: u64, applied: LogId, digest: u64) -> Checked {
        match self.applied.get(applied.index() as usize) {
            Some((_, truth)) if *truth == digest => Ok(()),
            _ => Err(Violation::new(
                "I7 replicas are identical",
                format!(
                    "partition {}: the rows on node {node} at index {} do not match the log",
                    self.group,
                    applied.index()
                ),
            )),
        }
    }

    /// Returns a row from the committed state.
    pub fn row<T: Stored>(&self, key: &[u8]) -> Option<T> {
        T::from_bytes(self.rows.get(key).expect("reads from memory never fail")?).ok()
    }

    /// Returns all deployments. Only the catalog has them.
    pub fn deployments(&self) -> Vec<(FlowId, DeploymentRow)> {
        let prefix = key::prefix(self.group, Table::Deployment);
        let to = key::after_prefix(&prefix);
        let found = self.rows.scan(&prefix, &to, usize::MAX, false);
        let found = found.expect("reads from memory never fail").into_iter();
        found
            .filter_map(|(key, value)| {
                let id = key[key::PREFIX_LEN..].try_into().ok()?;
                Some((FlowId(id), DeploymentRow::from_bytes(value).ok()?))
            })
            .collect()
    }

    /// Returns what is not finished yet, if anything.
    pub fn unfinished(&self, nodes: &[&Node]) -> Option<String> {
        let behind = nodes.iter().find_map(|node| {
            let applied = node
                .disk
                .read_rows(self.group, |rows, _| applied_of(self.group, rows));
            let next = applied.map_or(0, |applied| applied.index() + 1);
            (next < self.len()).then(|| {
                format!(
                    "partition {}: node {} has applied {next} of {} entries",
                    self.group,
                    node.id,
                    self.len()
                )
            })
        });
        behind
            .or_else(|| liveness::work_left(self.group, &self.rows))
            .or_else(|| liveness::flow_in_transition(&self.rows))
    }

    /// Checks all rows after all work has ended.
    pub fn at_rest(&self, nodes: &[&Node], checks: &mut Checks) -> Checked {
        checks.at_rest(self.group, &self.rows)?;
        for node in nodes {
            let is_same = node.disk.read_rows(self.group, |rows, _| {
                rows.iter()
                    .filter(|(key, _)| !is_replicas_own(key))
                    .eq(self.rows.iter())
            });
            if !is_same {
                return Err(Violation::new(
                    "I7 replicas are identical",
                    format!(
                        "partition {}: the rows on node {} differ at the end",
                        self.group, node.id
                    ),
                ));
            }
        }
        Ok(())
    }
}
