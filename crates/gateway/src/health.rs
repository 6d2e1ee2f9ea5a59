//! Decides what is wrong with the cluster, as this node sees it.
//!
//! `tidemill cluster status`, the console, `/ready` and the alerts all show this list. Nobody else may decide what counts as a
//! problem, how it is called, or what to do about it. The command only merges the lists of the nodes, and knows who has answered it.

mod disk;
mod election;
mod kinds;
mod membership;
mod paused;
mod stored;
mod wall_clock;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tidemill_access::secrets::exposed;
use tidemill_core::Decider;
use tidemill_leader::{Faults, actor::PartitionHandle};
use tidemill_node::{
    clock,
    config::KeySource,
    engine::Turns,
    metrics::Metrics,
    tls::{Summary, WARNING_DAYS},
};
use tidemill_proto::v1::ClusterProblem;
use tidemill_replica::{Group, GroupStats, Replica, ReplicaStats};
use tidemill_types::{NodeId, PartitionId, duration::FlowDuration};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

pub use self::paused::{PAUSED_BY_RESTORE, PausedSchedules};
use self::{
    kinds::Kind,
    wall_clock::{check_clock, check_time},
};
use crate::GatewayState;

/// How long a node may take to apply the entries that were committed when somebody asks. After that, it is behind.
const APPLIED_WAIT: Duration = Duration::from_secs(1);
/// A leader makes no progress if it has work but has committed nothing for this time. Even slow disks commit much faster.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);
/// A member that does not answer for this time is unreachable. A busy node may miss a call.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// A panic is a problem for this time. It is longer than the bar of a flow, so the problem stays while the panics repeat.
const PANIC_SHOWN: Duration = Duration::from_secs(600);

/// What the list of problems is computed from. It exists before the node is a member of its cluster.
pub struct Health {
    pub replica: Arc<Replica>,
    pub metrics: Arc<Metrics>,
    pub faults: Arc<Faults>,
    /// The node's certificate, if it has one.
    pub certificate: Option<watch::Receiver<Summary>>,
    /// Why the node cannot use its present certificate files. Empty if it does.
    pub certificate_fault: Option<watch::Receiver<String>>,
    /// Where the keys for the secrets of the cluster come from.
    pub key_source: Option<KeySource>,
    /// For reading the permissions of the key file, whose folder may hang.
    pub key_file_turns: Turns,
    /// Set when the node has joined its cluster.
    pub gateway: Arc<OnceLock<Arc<GatewayState>>>,
    pub shutdown: CancellationToken,
    pub paused: Arc<PausedSchedules>,
    /// For searching the rows for problems, because the disk may hang.
    pub row_turns: Turns,
}

/// The problems that were found so far.
struct Found {
    node: u64,
    problems: Vec<ClusterProblem>,
}

impl Found {
    /// Adds a problem of this node.
    fn here(&mut self, kind: Kind, text: impl Into<String>) {
        self.problems.push(ClusterProblem {
            node: self.node,
            text: text.into(),
            ..kind.problem()
        });
    }

    /// Adds a problem of the cluster. All nodes that see it use the same text.
    fn everywhere(&mut self, kind: Kind, text: impl Into<String>) {
        self.problems.push(ClusterProblem {
            text: text.into(),
            ..kind.problem()
        });
    }
}

impl Health {
    /// Returns everything that is wrong, the urgent problems first.
    pub async fn problems(&self) -> Vec<ClusterProblem> {
        let mut found = Found {
            node: self.replica.node().0,
            problems: Vec::new(),
        };
        // A removed node will not run again.
        if self.is_stopping() && self.replica.exclusion().is_none() {
            found.here(Kind::Stopping, "the node is shutting down");
        }
        match self.replica.exclusion() {
            Some(why) => found.here(Kind::Excluded, why),
            None => self.add_partitions(&mut found).await,
        }
        self.add_others(&mut found);
        self.add_machine(&mut found).await;
        found.problems.sort_by_key(|problem| !problem.urgent);
        found.problems
    }

    /// Returns whether the node stops. It may still serve requests for a while.
    pub fn is_stopping(&self) -> bool {
        let gateway = self.gateway.get();
        let stopping = gateway.map_or(&self.shutdown, |gateway| &gateway.node.finishing);
        stopping.is_cancelled()
    }

    async fn add_partitions(&self, found: &mut Found) {
        let groups = self.replica.groups();
        let Some(gateway) = self.gateway.get() else {
            let why = self.replica.waits_for();
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            let text = if self.replica.is_held() {
                held_text(self.replica.hears_old_cluster())
            } else {
                format!("the node is not part of its cluster yet{why}")
            };
            found.here(Kind::NoCluster, text);
            // A node whose catalog has stopped can never find its cluster.
            for group in groups {
                add_fault(found, group.id(), group.fault());
            }
            return;
        };
        let node = &gateway.node;
        membership::add(found, node);
        add_actor(found, &node.catalog);
        for partition in &node.partitions {
            add_actor(found, partition);
        }
        self.add_rows(found, gateway).await;
        // A node that has lost its data, or was restored from a backup, answers but cannot vote.
        let others = self.replica.others();
        let mut rejecting = others.displaced;
        rejecting.extend(others.rejections.into_keys());
        let mut missing = self.silent();
        missing.retain(|id| !rejecting.contains(id));
        missing.extend(&rejecting);
        let checks = (0..=node.partition_count()).map(|id| self.check(PartitionId(id), &missing));
        let checks = futures::future::join_all(checks).await;
        let reaches_majority = self.has_majority_without(&missing);
        if !reaches_majority {
            // The others may have leaders, so this says nothing about the partitions.
            let (kind, why) = if rejecting.is_empty() || self.has_majority_without(&rejecting) {
                (
                    Kind::NoLeader,
                    "too few nodes answer this one, so it knows no leader",
                )
            } else {
                (
                    Kind::MajorityLost,
                    "too few nodes run with the data of this cluster",
                )
            };
            let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
            found.here(kind, format!("{why}; missing: {}", missing.join(", ")));
        }
        let mut checks: Vec<_> = checks.into_iter().flatten().collect();
        if self.replica.is_unreachable() {
            // The others may have leaders that this node does not hear. While it leads everything, it stays ready.
            let before = checks.len();
            checks.retain(|(kind, _)| !kind.is_about_election());
            let address = self.replica.peer_address();
            found.problems.push(ClusterProblem {
                node: found.node,
                text: format!("no other node can connect to this one, which listens at {address}"),
                not_ready: checks.len() < before,
                ..Kind::PortUnreachable.problem()
            });
        }
        for (kind, text) in checks {
            match kind {
                // What this node knows about the partitions is out of date. `add_machine` names the cause.
                _ if self.replica.disk_hangs() => {}
                Kind::NoLeader | Kind::NoVote if !reaches_majority => {}
                _ if kind.is_about_election() && !reaches_majority => {}
                Kind::DisksBlockElection if found.problems.iter().any(|p| p.text == text) => {}
                // Any node can be the leader, so this concerns all of them.
                Kind::Electing
                | Kind::ElectionsFail
                | Kind::TooFewReplicas
                | Kind::DisksBlockElection
                | Kind::OldCopy
                | Kind::PartitionDown => found.everywhere(kind, text),
                // Waiting does not help a node that has no room for the entries.
                Kind::Behind if self.replica.is_disk_low(self.replica.node()) => {
                    found.problems.push(ClusterProblem {
                        node: found.node,
                        text,
                        remedy: Kind::DiskLow.problem().remedy,
                        ..kind.problem()
                    });
                }
                _ => found.here(kind, text),
            }
        }
        let (is_wrong, jumped) = (
            self.replica.is_clock_wrong(),
            self.metrics.clock_ahead.get(),
        );
        for group in groups {
            disk::add_snapshots(found, &group);
            let ahead = self.metrics.time_ahead.with(&[&group.id().to_string()]);
            if let Some(text) = check_time(group.id(), is_wrong, jumped, ahead.get()) {
                found.everywhere(Kind::TimeAhead, text);
            }
        }
    }

    /// Returns what is wrong with a partition. Of one that is elsewhere, or on its way, this node needs only the leader.
    async fn check(&self, id: PartitionId, missing: &[NodeId]) -> Option<(Kind, String)> {
        let replica = &self.replica;
        let leads = replica.leadership(id).borrow().is_self;
        let group = match leads {
            true => replica.group(id),
            false => replica.settled_group(id),
        };
        let has_old_copy = |group: &Group| group.stats().outdated.is_some();
        let is_placed = replica.has_plan() && !id.is_catalog();
        if !is_placed
            || !replica.slot(id).is_leaderless()
            || group.as_ref().is_some_and(has_old_copy)
        {
            let group = group?;
            return match check(&group).await? {
                (Kind::ElectionsFail, _) if group.lacks_vote() => Some((
                    Kind::NoVote,
                    format!("the node does not vote in partition {id}, and knows no leader of it"),
                )),
                problem @ (Kind::ElectionsFail, _) => {
                    election::cause(replica, id, missing).or(Some(problem))
                }
                (Kind::Stalled, text) => {
                    Some((Kind::Stalled, text + &disk::of_followers(replica, id)))
                }
                problem => Some(problem),
            };
        }
        let nodes = replica.nodes_of(id);
        let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
        let nodes = format!("its replicas are on the nodes {}", nodes.join(", "));
        Some(match replica.is_down(id) {
            // All nodes say the same, so they stay ready. Otherwise, a load balancer would cut off the other partitions too.
            true => (
                Kind::PartitionDown,
                format!("partition {id} has no leader; {nodes}"),
            ),
            false => (
                Kind::NoLeader,
                format!("this node reaches no leader of partition {id}; {nodes}"),
            ),
        })
    }

    /// Returns whether the voters could elect a leader without these nodes.
    fn has_majority_without(&self, missing: &[NodeId]) -> bool {
        let members = self.replica.members().into_iter();
        let voters: Vec<_> = members.filter(|member| member.voter).collect();
        let answering = voters.iter().filter(|voter| !missing.contains(&voter.id));
        answering.count() > voters.len() / 2
    }

    /// Returns the members that do not answer this node.
    fn silent(&self) -> Vec<NodeId> {
        let ReplicaStats { peers, .. } = self.replica.stats();
        let members = self.replica.members();
        let is_member = |id| members.iter().any(|member| member.id == id);
        let silent = peers.into_iter();
        let silent = silent.filter(|peer| peer.silence >= UNREACHABLE_AFTER && is_member(peer.id));
        silent.map(|peer| peer.id).collect()
    }

    /// Adds what this node knows about the others.
    fn add_others(&self, found: &mut Found) {
        let others = self.replica.others();
        let is_alone = others.strangers.is_empty() && others.callers.is_empty();
        if let Some(time) = others.restored_at.filter(|_| !is_alone) {
            // `cluster status` also shows this problem of a node that belongs to the other cluster.
            let text = format!("it was restored from a backup at {time}");
            found.here(Kind::OtherCluster, text);
        }
        for stranger in others.strangers.into_iter().chain(others.callers) {
            found.everywhere(Kind::OtherCluster, stranger);
        }
        for difference in others.differences {
            found.everywhere(Kind::SettingsDiffer, difference);
        }
        for (_, why) in others.rejections {
            found.everywhere(Kind::NodeRejects, why);
        }
        for text in others.clones {
            found.everywhere(Kind::CloneRejected, text);
        }
        for node in others.older {
            let text = format!(
                "node {node} has an older release than others, so the upgrade is not complete"
            );
            found.everywhere(Kind::OlderRelease, text);
        }
        for text in self.replica.unfinished_changes() {
            found.everywhere(Kind::ChangeUnfinished, text);
        }
        for (node, ahead_us) in self.replica.far_clocks() {
            let side = if ahead_us > 0 { "ahead of" } else { "behind" };
            #[allow(clippy::cast_precision_loss)] // shown in minutes
            let by = duration(ahead_us as f64 / 1e6);
            let text = format!("the clock of node {node} is {by} {side} the others");
            found.everywhere(Kind::ClockDiffers, text);
        }
        // Without a majority, the fault may be on this side.
        let silent = self.silent();
        if self.has_majority_without(&silent) {
            let catalog = self.replica.leadership(PartitionId::CATALOG);
            let leader = catalog.borrow().leader;
            for node in silent {
                add_silent(found, node, leader, self.replica.others_reach(node));
            }
        }
    }

    /// Adds what is wrong with this machine and its files.
    async fn add_machine(&self, found: &mut Found) {
        if self.replica.disk_hangs() {
            let text = "the disk hangs, so the node does not count for a majority";
            found.here(Kind::DiskHangs, text);
        }
        disk::add(found, &self.replica, &self.silent());
        let (jumped, differs) = (&self.metrics.clock_ahead, &self.metrics.clock_difference);
        let is_wrong = self.replica.is_clock_wrong();
        if is_wrong && self.replica.slot(PartitionId::CATALOG).awaits_clocks() {
            let text = "it leads nothing, because it has started with a time that too few nodes confirm: the others have earlier clocks, or do not follow a jump yet";
            // The jump may have been a correction. The usual advice would then make the operator undo it.
            found.problems.push(ClusterProblem {
                node: found.node,
                text: text.to_owned(),
                remedy: "if all clocks show the true time, wait up to 10 minutes, and restart no other node; otherwise correct the wrong ones (docs/operations.md, \"Clocks\")".to_owned(),
                ..Kind::ClockWrong.problem()
            });
        } else if let Some((kind, text)) = check_clock(is_wrong, jumped.get(), differs.get()) {
            found.here(kind, text);
        }
        if let Some(own) = &self.certificate {
            for text in self.replica.untrusted() {
                found.here(Kind::CertificateRejected, text);
            }
            let left = own.borrow().ends.0.saturating_sub(clock::now().0);
            if let Some((kind, text)) = check_certificate(left) {
                found.here(kind, text);
            }
        }
        let texts = |fault: &watch::Receiver<String>| fault.borrow().clone();
        let unused = self.certificate_fault.as_ref().map(texts);
        if let Some(why) = unused.filter(|why| !why.is_empty()) {
            let text =
                format!("it still uses its old certificate, because of the new files: {why}");
            found.here(Kind::CertificateUnused, text);
        }
        if let Some(why) = exposed(self.key_source.as_ref(), &self.key_file_turns).await {
            let text = format!("others can read its keys for secrets: {why}");
            found.here(Kind::KeyExposed, text);
        }
        let secrets = self.faults.secrets.borrow().clone();
        if !secrets.is_empty() {
            let text = format!("the node cannot read secrets: {secrets}");
            found.here(Kind::SecretsUnreadable, text);
        }
        for (kind, fault) in [
            (Kind::JournalArchive, &self.faults.journal),
            (Kind::WorkerDown, &self.faults.python),
            (Kind::WorkerDown, &self.faults.components),
        ] {
            let text = fault.borrow().clone();
            if !text.is_empty() {
                found.here(kind, text);
            }
        }
    }

    /// Writes the number of problems of each kind to the metrics, for the alerts.
    pub async fn measure(&self) {
        let problems = self.problems().await;
        for kind in Kind::ALL {
            let name = kind.problem().name;
            let count = problems.iter().filter(|problem| problem.name == name);
            #[allow(clippy::cast_precision_loss)] // at most a few thousand
            let count = count.count() as f64;
            self.metrics.problems.with(&[&name]).set(count);
        }
    }
}

/// Formats a problem for people, with what to do next.
pub fn sentence(problem: &ClusterProblem) -> String {
    match problem.remedy.as_str() {
        "" => problem.text.clone(),
        remedy => format!("{}: {remedy}", problem.text),
    }
}

const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// Formats a time in whole minutes, or in seconds if it is shorter.
fn duration(seconds: f64) -> String {
    let time = Duration::try_from_secs_f64(seconds.abs()).unwrap_or_default();
    let seconds = time.as_secs();
    let shown = if seconds < 60 {
        seconds
    } else {
        seconds - seconds % 60
    };
    FlowDuration::from_ms(shown * 1_000).to_string()
}

/// Adds a member that does not answer this node.
///
/// Heartbeats of the catalog's leader can still arrive while calls to it fail. This node then cannot check tokens, and its
/// webhooks fail. It is not ready only if another node reaches the leader, so a load balancer always has a better choice.
/// `Access::is_current` is the wrong sign for that: a large tenant can make it false on all nodes at once.
/// A cut to any other node is only a warning: the partitions have different leaders, so cuts could remove all nodes.
fn add_silent(found: &mut Found, node: NodeId, catalog_leader: Option<NodeId>, others_reach: bool) {
    if catalog_leader == Some(node) && others_reach {
        let text = format!(
            "this node cannot call node {node}, the leader of the catalog, but others can; requests to this node fail or wait"
        );
        found.here(Kind::LeaderUnreachable, text);
    } else if others_reach {
        // The other node runs, so the usual advice to start or replace it would be wrong.
        found.problems.push(ClusterProblem {
            node: found.node,
            text: format!(
                "this node cannot call node {node}, but others can; requests and sub-flows from here to partitions that it leads fail or wait"
            ),
            remedy: "repair the firewall or the network in that direction, or move its leaders with `tidemill cluster transfer` at another node".to_owned(),
            ..Kind::NodeUnreachable.problem()
        });
    } else {
        // `cluster status` recognises this sentence, also in older releases.
        let text = format!("node {node} does not answer the other nodes");
        found.everywhere(Kind::NodeUnreachable, text);
    }
}

/// Adds the problems that the catalog and the other partitions have in common.
fn add_actor<D: Decider>(found: &mut Found, actor: &PartitionHandle<D>) {
    let id = actor.partition();
    add_fault(found, id, actor.fault());
    add_panic(found, id, actor.recent_panic(PANIC_SHOWN));
}

fn add_fault(found: &mut Found, id: PartitionId, fault: Option<String>) {
    if let Some(why) = fault {
        let text = format!("partition {id} has stopped on this node: {why}");
        let mut problem = ClusterProblem {
            node: found.node,
            text,
            ..Kind::PartitionStopped.problem()
        };
        // The reasons for old copies have their own advice. A replacement could destroy the only copy of the newest work.
        if why.contains("Start from copies of disks") || why.contains("`tidemill cluster ") {
            problem.remedy.clear();
        } else if why.contains("Permission denied") {
            problem.remedy =
                "give the files to the node's user with `chown -R`, and restart the node".into();
        }
        found.problems.push(problem);
    }
}

fn add_panic(found: &mut Found, id: PartitionId, source: Option<String>) {
    if let Some(source) = source {
        let minutes = PANIC_SHOWN.as_secs() / 60;
        let text = format!(
            "partition {id} has restarted after a bug in the last {minutes} minutes, most recently in {source}"
        );
        found.here(Kind::LogicPanicked, text);
    }
}

/// Returns what is wrong with a partition on this node. The caller has already reported the partitions that have stopped.
async fn check(group: &Group) -> Option<(Kind, String)> {
    if let Some(problem) = check_leader(&group.stats()) {
        return Some(problem);
    }
    Some((Kind::Behind, lag(group).await?))
}

/// Returns a text if this replica does not catch up within a moment with what its leader has committed by now.
pub(crate) async fn lag(group: &Group) -> Option<String> {
    let stats = group.stats();
    let id = stats.id;
    // The index comes from the leader. This node's own log may lack thousands of entries, or have no room for them.
    let Some(committed) = stats.committed_index.filter(|_| stats.fault.is_none()) else {
        let text = format!("partition {id} has not heard from its leader what is committed");
        return stats.fault.is_none().then_some(text);
    };
    let mut applied = group.applied_changes();
    let caught_up = timeout(APPLIED_WAIT, applied.wait_for(|index| *index >= committed)).await;
    if let Ok(Ok(_)) = caught_up {
        return None;
    }
    let applied = group.applied();
    Some(format!(
        "partition {id} is behind its leader: it has applied entry {applied} of {committed}"
    ))
}

/// Returns whether a partition lacks a leader, or one that makes progress.
fn check_leader(stats: &GroupStats) -> Option<(Kind, String)> {
    let id = stats.id;
    if stats.fault.is_some() {
        return None;
    }
    if stats.leader.is_none() {
        let (kind, why) = match &stats.outdated {
            Some(why) => (Kind::OldCopy, why.as_str()),
            None if stats.is_leaderless => (
                Kind::ElectionsFail,
                "the nodes answer each other, but elections fail",
            ),
            None => (Kind::Electing, "the nodes are electing one"),
        };
        // `cluster status` finds the reasons of one partition by the text before the colon.
        return Some((kind, format!("partition {id} has no leader: {why}")));
    }
    let stall = stats.stall.as_ref();
    let stall = stall.filter(|stall| stall.lasts >= STALLED_AFTER)?;
    let (seconds, reason) = (stall.lasts.as_secs(), &stall.reason);
    let text =
        format!("partition {id} has work and has committed nothing for {seconds} s: {reason}");
    Some((Kind::Stalled, text))
}

/// Returns the problem of a certificate that ends in this number of microseconds.
fn check_certificate(left: i64) -> Option<(Kind, String)> {
    match left.div_euclid(DAY_MICROS) {
        ..0 => Some((Kind::CertificateEnded, "its certificate has ended".into())),
        days @ 0..=WARNING_DAYS => {
            let text = format!("its certificate ends in {days} days");
            Some((Kind::CertificateEnds, text))
        }
        _ => None,
    }
}

/// Says why a restored node waits. Another restore only helps while a program answers in place of the old cluster.
fn held_text(is_answered: bool) -> String {
    let advice = if is_answered {
        "; if somebody else has an old address now, stop this node, empty its data directory, and restore again with \
         `--foreign-address HOST:PORT`"
    } else {
        ""
    };
    format!(
        "the node was restored from a backup, and begins its work when the old cluster has ended{advice}"
    )
}

#[cfg(test)]
mod tests;
