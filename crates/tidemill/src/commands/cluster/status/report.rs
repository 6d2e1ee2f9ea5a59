//! Makes one picture of the cluster from the answers of all nodes. The nodes decide what is wrong (`gateway/health.rs`); this
//! file only puts their lists together.

mod clock;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tidemill_sdk::api::{ClusterProblem, GetStatusResponse, Member, PartitionStatus};
use tidemill_types::Timestamp;

use crate::{
    commands::cluster::plan,
    table::{Cell, Style, Table},
    views::{micros, time},
};

const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// The answers of the nodes.
#[derive(Debug, Default)]
pub struct Answers {
    /// The answers by node id.
    pub nodes: BTreeMap<u64, GetStatusResponse>,
    /// The answers of nodes that belong to another cluster with the same name.
    pub strangers: Vec<GetStatusResponse>,
    /// The addresses without an answer, with the reasons.
    pub silent: BTreeMap<String, String>,
}

impl Answers {
    /// Sorts the answers by cluster. The cluster from which most nodes answer counts, and the first one if there are several.
    pub fn new(answers: Vec<GetStatusResponse>, silent: BTreeMap<String, String>) -> Self {
        let count = |origin| {
            let same = answers.iter().filter(|status| status.origin == origin);
            same.count()
        };
        // A node without data does not know its cluster.
        let origins = answers.iter().map(|status| status.origin);
        let origins = origins.filter(|origin| *origin != 0).rev();
        let origin = origins.max_by_key(|origin| count(*origin)).unwrap_or(0);
        let (own, strangers): (Vec<_>, Vec<_>) = answers
            .into_iter()
            .partition(|status| [0, origin].contains(&status.origin));
        Self {
            nodes: own.into_iter().map(|own| (own.node_id, own)).collect(),
            strangers,
            silent,
        }
    }

    /// Returns the answer with the newest plan, or `None` if each node has each partition. Prefers the catalog's leader,
    /// because only that node knows what moves wait for.
    pub fn plan(&self) -> Option<&GetStatusResponse> {
        let knowing = self.nodes.values().filter(|status| status.plan_version > 0);
        knowing.max_by_key(|status| {
            let led = partition(status, 0).filter(|catalog| catalog.leader == status.node_id);
            (status.plan_version, led.map(|catalog| catalog.term))
        })
    }
}

/// A picture of the cluster.
#[derive(Debug)]
pub struct Report<'a> {
    answers: &'a Answers,
    now: Timestamp,
    /// The nodes of the cluster, and nodes that have answered but do not belong to it.
    members: Vec<(Member, bool)>,
    cluster: &'a str,
}

fn partition(status: &GetStatusResponse, id: u32) -> Option<&PartitionStatus> {
    status
        .partitions
        .iter()
        .find(|partition| partition.id == id)
}

impl<'a> Report<'a> {
    /// Returns `None` if no node has answered.
    pub fn new(answers: &'a Answers, now: Timestamp) -> Option<Self> {
        // The node that has applied most of the catalog knows the latest members.
        let newest = answers.nodes.values().max_by_key(|status| {
            let catalog = partition(status, 0);
            let applied = catalog.map_or(0, |catalog| catalog.applied_index);
            let leads = catalog.is_some_and(|catalog| catalog.leader == status.node_id);
            (status.excluded.is_empty(), applied, leads)
        })?;
        let members = newest.members.iter();
        let mut members: Vec<_> = members.map(|member| (member.clone(), true)).collect();
        for id in answers.nodes.keys() {
            if newest.members.iter().all(|member| member.id != *id) {
                let stranger = Member {
                    id: *id,
                    ..Member::default()
                };
                members.push((stranger, false));
            }
        }
        Some(Self {
            answers,
            now,
            members,
            cluster: &newest.cluster,
        })
    }

    /// Returns whether the command or another node reaches a node.
    fn is_reached(&self, id: u64) -> bool {
        let mut nodes = self.answers.nodes.values();
        nodes.any(|status| {
            let mut members = status.members.iter();
            status.node_id == id || members.any(|member| member.id == id && member.reachable)
        })
    }

    /// Returns all partitions that any node knows.
    fn partition_ids(&self) -> BTreeSet<u32> {
        let partitions = self.answers.nodes.values();
        let partitions = partitions.flat_map(|status| &status.partitions);
        partitions.map(|partition| partition.id).collect()
    }

    /// Returns the partition as each node sees it.
    fn replicas(&self, id: u32) -> impl Iterator<Item = (u64, &'a PartitionStatus)> {
        let nodes = self.answers.nodes.values();
        nodes.filter_map(move |status| Some((status.node_id, partition(status, id)?)))
    }

    /// Returns a partition as the newest plan has it.
    fn planned(&self, id: u32) -> Option<&'a PartitionStatus> {
        partition(self.answers.plan()?, id)
    }

    /// Returns how many replicas the plan gives a node, and how many partitions the node leads. The catalog does not count.
    fn share(&self, node: u64) -> Option<[usize; 2]> {
        let (mut replicas, mut leads) = (0, 0);
        for planned in self
            .answers
            .plan()?
            .partitions
            .iter()
            .filter(|planned| planned.id != 0)
        {
            replicas += usize::from(planned.nodes.contains(&node));
            leads += usize::from(
                self.leader(planned.id)
                    .is_some_and(|(leader, _)| leader == node),
            );
        }
        Some([replicas, leads])
    }

    /// Returns the leader of a partition with its term. A node that names itself knows best.
    fn leader(&self, id: u32) -> Option<(u64, u64)> {
        let named = self.replicas(id).filter(|(_, seen)| seen.leader != 0);
        let best = named.max_by_key(|(node, seen)| (seen.leader == *node, seen.term));
        best.map(|(_, seen)| (seen.leader, seen.term))
    }

    /// Returns the last committed entry of a partition that any node knows of. After an election, the nodes know only what they
    /// have applied, until the new leader has committed something.
    fn committed(&self, id: u32) -> u64 {
        let known = self
            .replicas(id)
            .map(|(_, seen)| seen.committed_index.max(seen.applied_index));
        known.max().unwrap_or(0)
    }

    /// Returns how many committed entries a node has not applied. The nodes have answered at slightly different times, so
    /// a node that hears from its leader is only compared with what it has heard.
    fn lag(&self, node: u64, seen: &PartitionStatus) -> u64 {
        // A joining replica begins empty, and a leaving one stops getting entries.
        if seen.absent || plan::moves_on(seen, node) {
            return 0;
        }
        let committed = match seen.leader {
            0 => self.committed(seen.id),
            _ => seen.committed_index,
        };
        committed.saturating_sub(seen.applied_index)
    }

    fn days_left(&self, status: &GetStatusResponse) -> Option<i64> {
        let ends = status.certificate_ends_at.as_ref()?;
        Some(
            micros(ends)
                .saturating_sub(self.now.0)
                .div_euclid(DAY_MICROS),
        )
    }

    /// Returns the name of the cluster, and how many nodes answer.
    pub fn title(&self) -> String {
        let members = self.members.iter().filter(|(_, is_member)| *is_member);
        let (mut all, mut answering) = (0, 0);
        for (member, _) in members {
            all += 1;
            answering += usize::from(self.answers.nodes.contains_key(&member.id));
        }
        let level = self.answers.nodes.values().map(|status| status.level);
        let level = level.max().unwrap_or(0);
        let replicas = self
            .answers
            .plan()
            .map(|plan| format!(", {} replicas", plan.replicas));
        format!(
            "cluster {}: {answering} of {all} nodes answer, level {level}{}",
            self.cluster,
            replicas.unwrap_or_default()
        )
    }

    /// Returns a table with a row for each node.
    pub fn nodes(&self) -> Table {
        let mut header = vec!["NODE", "ROLE", "STATE"];
        if self.answers.plan().is_some() {
            header.extend(["REPLICAS", "LEADS"]);
        }
        header.extend([
            "VERSION",
            "DISK FREE",
            "LAG",
            "CLOCK",
            "CERTIFICATE",
            "ADDRESS",
        ]);
        let mut table = Table::new(&header, "No nodes.");
        for (member, is_member) in &self.members {
            let role = match (is_member, member.voter) {
                (false, _) => Cell::styled("no member", Style::Yellow),
                (true, true) => "voter".into(),
                (true, false) => "learner".into(),
            };
            let id = Cell::from(member.id.to_string());
            let address = Cell::from(member.grpc.as_str());
            let share = self.share(member.id).into_iter().flatten();
            let share = share.map(|count| Cell::from(count.to_string()));
            let Some(status) = self.answers.nodes.get(&member.id) else {
                let mut strangers = self.answers.strangers.iter();
                let state = if strangers.any(|stranger| stranger.node_id == member.id) {
                    Cell::styled("another cluster", Style::Red)
                } else if self.is_reached(member.id) {
                    Cell::styled("answers other nodes", Style::Yellow)
                } else {
                    Cell::styled("unreachable", Style::Red)
                };
                let mut row = vec![id, role, state];
                row.extend(share);
                row.extend((0..5).map(|_| Cell::from("")));
                row.push(address);
                table.row(row);
                continue;
            };
            let days = self.days_left(status);
            let lag = status
                .partitions
                .iter()
                .map(|seen| self.lag(member.id, seen))
                .max();
            let state = if self.answers.silent.contains_key(&member.grpc) {
                Cell::styled("answers elsewhere", Style::Yellow)
            } else {
                Cell::styled("answers", Style::Green)
            };
            let mut row = vec![id, role, state];
            row.extend(share);
            row.extend([
                version(status).into(),
                disk(status).into(),
                lag.unwrap_or(0).to_string().into(),
                format!("{:+.3} s", status.clock_ahead_ms as f64 / 1e3).into(),
                days.map(|days| format!("{days} days"))
                    .unwrap_or_default()
                    .into(),
                address,
            ]);
            table.row(row);
        }
        table
    }

    /// Returns a table with a row for each partition.
    pub fn partitions(&self) -> Table {
        let has_plan = self.answers.plan().is_some();
        let mut header = vec!["PARTITION", "LEADER", "TERM", "COMMITTED"];
        if has_plan {
            header.insert(1, "NODES");
            header.push("MOVE");
        }
        let mut table = Table::new(&header, "No partitions.");
        for id in self.partition_ids() {
            let name = match id {
                0 => "0 (catalog)".to_owned(),
                id => id.to_string(),
            };
            let (leader, term) = match self.leader(id) {
                Some((leader, term)) => (Cell::from(format!("node {leader}")), term.to_string()),
                None => (Cell::styled("none", Style::Red), String::new()),
            };
            let committed = self.committed(id).to_string();
            let mut row = vec![name.into(), leader, term.into(), committed.into()];
            if has_plan {
                let planned = self.planned(id);
                let nodes = match id {
                    0 => "all".to_owned(),
                    _ => planned.map(plan::nodes).unwrap_or_default(),
                };
                row.insert(1, nodes.into());
                let moving = planned.map(plan::move_text).unwrap_or_default();
                row.push(Cell::styled(moving, Style::Yellow));
            }
            table.row(row);
        }
        table
    }

    /// Returns everything that needs attention, the urgent problems first.
    pub fn problems(&self) -> Vec<ClusterProblem> {
        let mut problems: Vec<ClusterProblem> = Vec::new();
        let nodes = self.answers.nodes.values();
        let all = nodes.flat_map(|status| status.problems.iter().map(move |found| (status, found)));
        for (status, found) in all.filter(|(_, found)| !self.is_explained(found)) {
            if self.is_caused_by_disks(status, found) {
                continue;
            }
            let problem = self.cut_link(status, found).unwrap_or_else(|| {
                let mut problem = self.late(found).unwrap_or_else(|| found.clone());
                if found.node == 0 && self.contradicts(status, found) {
                    problem.node = status.node_id;
                }
                problem
            });
            let problem = self.doubt_clock(status, problem);
            // Several nodes report the same problem of the cluster.
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        problems.extend(self.restored_strangers());
        for (address, why) in &self.answers.silent {
            let mut members = self.members.iter();
            let member = members.find(|(member, _)| member.grpc == *address);
            let who = member.map(|(member, _)| format!("node {} at {address}", member.id));
            let remedy = match member {
                Some((member, _)) if self.answers.nodes.contains_key(&member.id) => {
                    "it answers at another address; if it has moved, store the new one with `tidemill cluster add`"
                }
                _ => "",
            };
            problems.push(ClusterProblem {
                name: "no_answer".to_owned(),
                remedy: remedy.to_owned(),
                text: format!(
                    "{} does not answer this command: {why}",
                    who.unwrap_or_else(|| address.clone())
                ),
                ..ClusterProblem::default()
            });
        }
        problems.sort_by_key(|problem| !problem.urgent);
        problems
    }

    /// Returns the reports of nodes of another cluster that they were restored. Only the restored node itself knows that.
    fn restored_strangers(&self) -> impl Iterator<Item = ClusterProblem> {
        let strangers = self.answers.strangers.iter();
        let all = strangers.flat_map(|status| &status.problems);
        let restored = all.filter(|found| found.name == "other_cluster" && found.node != 0);
        restored.map(|found| ClusterProblem {
            // The cluster that is shown may have a node with the same id.
            node: 0,
            text: format!(
                "node {} of the other cluster, which is not shown here: {}",
                found.node, found.text
            ),
            ..found.clone()
        })
    }

    /// Returns whether a node only guesses why the elections of a partition fail, while another one names an old copy in it.
    fn is_explained(&self, found: &ClusterProblem) -> bool {
        // Both texts begin with "partition 3 has no leader:".
        let subject = found.text.split(':').next();
        let nodes = self.answers.nodes.values();
        let mut all = nodes.flat_map(|status| &status.problems);
        found.name == "elections_fail"
            && all.any(|other| other.name == "old_copy" && other.text.split(':').next() == subject)
    }

    /// Returns whether a node blames the network, although disks that hang explain the silence. They have lines of their own.
    fn is_caused_by_disks(&self, status: &GetStatusResponse, found: &ClusterProblem) -> bool {
        let hangs = |node: &GetStatusResponse| node.problems.iter().any(|p| p.name == "disk_hangs");
        match found.name.as_str() {
            // The nodes with working disks still report a node that is really gone.
            "node_unreachable" => hangs(status),
            "no_leader" => {
                let voters = status.members.iter().filter(|member| member.voter);
                let nodes = voters
                    .clone()
                    .filter_map(|voter| self.answers.nodes.get(&voter.id));
                let hanging = nodes.filter(|node| hangs(node)).count();
                hanging > 0 && 2 * hanging >= voters.count()
            }
            _ => false,
        }
    }

    /// Returns whether a node says something about the cluster that at least two others do not say. Then the fault may be on
    /// its side.
    fn contradicts(&self, status: &GetStatusResponse, found: &ClusterProblem) -> bool {
        let nodes = self.answers.nodes.values();
        let others = nodes.filter(|other| other.node_id != status.node_id);
        let agree = others.map(|other| other.problems.iter().any(|p| p.text == found.text));
        let agree: Vec<bool> = agree.collect();
        agree.len() > 1 && !agree.contains(&true)
    }

    /// Returns one problem for two nodes that have both answered this command, but find each other unreachable.
    fn cut_link(
        &self,
        status: &GetStatusResponse,
        found: &ClusterProblem,
    ) -> Option<ClusterProblem> {
        let own = status.node_id;
        let mut nodes = self.answers.nodes.values();
        let other = nodes
            .find(|other| other.node_id != own && found.text == unreachable_text(other.node_id))?;
        let is_mutual = other
            .problems
            .iter()
            .any(|problem| problem.text == unreachable_text(own));
        let (first, second) = (own.min(other.node_id), own.max(other.node_id));
        is_mutual.then(|| ClusterProblem {
            text: format!("nodes {first} and {second} do not reach each other, so sub-flows between their partitions wait"),
            remedy: "repair the network between them, or move the leaders with `tidemill cluster transfer`".to_owned(),
            ..found.clone()
        })
    }

    /// Returns what to do if a node has answered this command, although others find it unreachable: it needs no replacement.
    fn late(&self, problem: &ClusterProblem) -> Option<ClusterProblem> {
        let mut nodes = self.answers.nodes.keys();
        let id = nodes.find(|id| problem.text == unreachable_text(**id))?;
        Some(ClusterProblem {
            text: format!("node {id} answers the other nodes late, or not at all"),
            remedy: "look at its CPU and disk, and at the network between the nodes".to_owned(),
            ..problem.clone()
        })
    }

    /// Returns everything as JSON.
    pub fn json(&self) -> Value {
        let members = self.members.iter().map(|(member, is_member)| {
            let mut value = json!({
                "id": member.id,
                "peer": member.peer,
                "grpc": member.grpc,
                "http": member.http,
                "member": is_member,
                "voter": member.voter,
                "reachable": self.is_reached(member.id),
                "answers": false,
            });
            if let Some(status) = self.answers.nodes.get(&member.id) {
                let more = json!({
                    "answers": true,
                    "version": status.version,
                    "commit": status.commit,
                    "level_max": status.level_max,
                    "started_at": time(status.started_at.as_ref()),
                    "disk_free_bytes": status.disk_free_bytes,
                    "disk_bytes": status.disk_bytes,
                    "disk_low": status.disk_low,
                    "clock_ahead_ms": status.clock_ahead_ms,
                    "clock_wrong": status.clock_wrong,
                    "certificate_ends_at": time(status.certificate_ends_at.as_ref()),
                    "excluded": status.excluded,
                    "secrets_fault": status.secrets_fault,
                });
                extend(&mut value, more);
            }
            if let Some([replicas, leads]) = self.share(member.id) {
                extend(&mut value, json!({ "replicas": replicas, "leads": leads }));
            }
            value
        });
        let partitions = self.partition_ids().into_iter().map(|id| {
            let (leader, term) = self.leader(id).unwrap_or_default();
            let replicas = self.replicas(id).filter(|(_, seen)| !seen.absent);
            let replicas = replicas.map(|(node, seen)| {
                json!({
                    "node": node,
                    "last_log_index": seen.last_log_index,
                    "applied_index": seen.applied_index,
                    "snapshot_index": seen.snapshot_index,
                    "lag": self.lag(node, seen),
                    "fault": seen.fault,
                    "stall": seen.stall,
                })
            });
            let mut value = json!({
                "id": id,
                // 0 means no leader, as in the API.
                "leader": leader,
                "term": term,
                "committed_index": self.committed(id),
                "replicas": replicas.collect::<Vec<_>>(),
            });
            if let Some(planned) = self.planned(id) {
                extend(&mut value, plan::json(planned));
            }
            value
        });
        let level = self.answers.nodes.values().map(|status| status.level);
        let mut value = json!({
            "cluster": self.cluster,
            "level": level.max(),
            "members": members.collect::<Vec<_>>(),
            "partitions": partitions.collect::<Vec<_>>(),
            "problems": self.problems().iter().map(problem).collect::<Vec<_>>(),
        });
        if let Some(plan) = self.answers.plan() {
            value["replicas"] = json!(plan.replicas);
            value["plan_version"] = json!(plan.plan_version);
        }
        value
    }
}

/// Returns the sentence with which a node reports that it does not reach another one.
fn unreachable_text(id: u64) -> String {
    format!("node {id} does not answer the other nodes")
}

/// Adds the fields of one JSON object to another.
fn extend(value: &mut Value, more: Value) {
    if let (Value::Object(value), Value::Object(more)) = (value, more) {
        value.extend(more);
    }
}

fn problem(problem: &ClusterProblem) -> Value {
    json!({
        "name": problem.name,
        "urgent": problem.urgent,
        // 0 means the whole cluster, as in the API.
        "node": problem.node,
        "text": problem.text,
        "remedy": problem.remedy,
    })
}

fn version(status: &GetStatusResponse) -> String {
    match status.commit.as_str() {
        "" => status.version.clone(),
        commit => format!("{} ({commit})", status.version),
    }
}

/// Returns the free space and the size of a disk, such as `31.2 of 99.9 GiB`.
fn disk(status: &GetStatusResponse) -> String {
    if status.disk_bytes == 0 {
        return String::new();
    }
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    let (free, all) = (gib(status.disk_free_bytes), gib(status.disk_bytes));
    match status.disk_free_bytes >> 20 {
        mib @ ..1024 => format!("{mib} MiB of {all:.1} GiB"),
        _ => format!("{free:.1} of {all:.1} GiB"),
    }
}

#[cfg(test)]
mod tests;
