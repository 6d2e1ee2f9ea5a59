//! Reads and changes the plan for operators. Any node can do this, because the catalog accepts a plan only if it follows the
//! present one.

use futures::future::join_all;
use tidemill_proto::peer::v1::change_member_request::Change;
use tidemill_types::{NodeId, PartitionId, level::Feature};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    ChangeError, Group, Replica, Whereabouts,
    directory::Directory,
    handover::status_of,
    limits::{CHANGE_TIMEOUT, REPLICAS_MIN, RETRY_PAUSE},
    members::Changer,
    plan::{Nodes, Placement, Plan},
    replica::not_a_member,
    replica_id::{PLACED_NODE_ID_MAX, node_of},
    words::numbered,
};

const SILENT: &str = "it does not answer";

impl Replica {
    /// Returns whether the cluster has a plan. Without one, each node has each partition.
    #[must_use]
    pub fn has_plan(&self) -> bool {
        self.directory.plan().is_some()
    }

    /// Returns the version of the plan, and the number of replicas that each partition should have. Both are 0 without a plan.
    #[must_use]
    pub fn plan_summary(&self) -> (u64, u32) {
        let plan = self.directory.plan();
        plan.map_or((0, 0), |plan| (plan.version, plan.replicas))
    }

    /// Returns the nodes that have a complete replica of a partition: the oldest replica first, and those that leave last.
    #[must_use]
    pub fn nodes_of(&self, id: PartitionId) -> Vec<NodeId> {
        self.directory.nodes_of(id)
    }

    /// Returns this node's replica of a partition, unless it is still joining or has left.
    #[must_use]
    pub fn settled_group(&self, id: PartitionId) -> Option<Group> {
        let group = self.group(id)?;
        let (own, plan) = (group.replica(), self.directory.plan());
        let placement = plan.as_ref().and_then(|plan| plan.partitions.get(&id));
        let has = |placed: &Placement| placed.all().any(|id| id == own) && !placed.is_joining(own);
        placement.is_none_or(has).then_some(group)
    }

    /// Returns where the replicas of a partition are, and where they move.
    #[must_use]
    pub fn whereabouts(&self, id: PartitionId) -> Whereabouts {
        let Some(placement) = self.directory.placement(id) else {
            return Whereabouts {
                nodes: self.nodes_of(id),
                ..Whereabouts::default()
            };
        };
        let is_moving = placement.is_moving();
        Whereabouts {
            nodes: placement.nodes().into_iter().collect(),
            joining: placement.joining().into_iter().collect(),
            leaving: placement.leaving.into_iter().map(node_of).collect(),
            is_moving,
            waits_for: self.directory.waits.of(id).filter(|_| is_moving),
        }
    }

    /// Plans this number of replicas for each partition, spread evenly over the nodes. Returns the version of the plan as soon
    /// as it is stored; the replicas move afterwards.
    ///
    /// # Errors
    /// [`ChangeError`] if the number is not allowed, an upgrade is not complete, or a node cannot take replicas.
    pub async fn set_replicas(&self, replicas: u32) -> Result<u64, ChangeError> {
        let directory = &*self.directory;
        catch_up(directory).await?;
        if !self.has(Feature::Placement) {
            return conflict("replicas can move only when all nodes have this release: complete the upgrade first".to_owned());
        }
        let unfit = unfit(directory).await;
        let spread = |plan: &mut Plan| {
            let members = self.members().into_iter().map(|member| member.id);
            let nodes = &members.collect::<Nodes>() - &plan.retiring;
            if replicas < REPLICAS_MIN || replicas as usize > nodes.len() {
                return Err(ChangeError::Invalid(format!(
                    "replicas: {replicas} is not allowed: at least {REPLICAS_MIN}, and at most the number of nodes, which is {}",
                    nodes.len()
                )));
            }
            if let Some((node, why)) = unfit.iter().find(|(node, _)| nodes.contains(node)) {
                return conflict(format!(
                    "node {node} cannot take replicas, because {why}: repair or remove it first"
                ));
            }
            plan.spread(replicas, &nodes);
            // The first plan is stored even if nothing moves.
            plan.version = plan.version.max(1);
            Ok(())
        };
        edit(directory, spread).await
    }

    /// Moves all replicas away from a node, and lets it get no new ones. Returns false if there is no plan, and so nothing moves.
    ///
    /// # Errors
    /// [`ChangeError`] if no node can take them now, or if they are still moving after a minute.
    pub async fn vacate(&self, node: NodeId) -> Result<bool, ChangeError> {
        let directory = &*self.directory;
        catch_up(directory).await?;
        if !self.has_plan() {
            return Ok(false);
        }
        refill(directory, node, true).await?;
        until_none(directory, |placed| placed.replica_on(node).is_some()).await?;
        Ok(true)
    }

    /// Plans the move of one replica. Returns the version of the plan as soon as it is stored.
    ///
    /// # Errors
    /// [`ChangeError`] if the cluster has no plan, or the nodes do not fit.
    pub async fn move_replica(
        &self,
        id: PartitionId,
        from: NodeId,
        to: NodeId,
    ) -> Result<u64, ChangeError> {
        let invalid = |why: String| Err(ChangeError::Invalid(why));
        let unfit = unfit(&self.directory).await;
        let change = |plan: &mut Plan| {
            let Some(placement) = plan.partitions.get_mut(&id) else {
                let last = self.partitions();
                return invalid(format!("partition: 1 to {last} is allowed"));
            };
            for (field, node) in [("from", from), ("to", to)] {
                if self.member(node).is_none() {
                    return invalid(format!("{field}: node {node} is not a member"));
                }
            }
            if plan.version == 0 {
                return conflict(
                    "each node has each partition: run `tidemill cluster replicas 3` first"
                        .to_owned(),
                );
            }
            let mut nodes = placement.nodes();
            let on = numbered("node", &Vec::from_iter(&nodes));
            match (nodes.contains(&from), nodes.contains(&to)) {
                (true, false) => {}
                // The request was repeated.
                (false, true) => return Ok(()),
                _ => {
                    return conflict(format!(
                        "partition {id} is on {on}: move it from one of them to another node"
                    ));
                }
            }
            if plan.retiring.contains(&to) {
                return conflict(format!(
                    "node {to} is being removed: to keep it, run `tidemill cluster add` for it again"
                ));
            }
            // A move can always be cancelled.
            if placement.replica_on(to).is_none()
                && let Some((_, why)) = unfit.iter().find(|(node, _)| *node == to)
            {
                return conflict(format!("node {to} cannot take a replica, because {why}"));
            }
            nodes.remove(&from);
            nodes.insert(to);
            placement.set_nodes(&nodes);
            Ok(())
        };
        edit(&self.directory, change).await
    }
}

fn conflict<T>(why: String) -> Result<T, ChangeError> {
    Err(ChangeError::Conflict(why))
}

/// Completes the partitions that have too few replicas, after a node was added. Does nothing without a plan.
pub(crate) async fn welcome(directory: &Directory, node: NodeId) -> Result<(), ChangeError> {
    if directory.plan().is_none() {
        return Ok(());
    }
    // This node may not know yet that the other one votes.
    catch_up(directory).await?;
    refill(directory, node, false).await?;
    until_none(directory, |placed| placed.joining().contains(&node)).await
}

async fn refill(directory: &Directory, node: NodeId, retires: bool) -> Result<(), ChangeError> {
    let unfit = unfit(directory).await;
    let is_lost = unfit.contains(&(node, SILENT));
    let change = |plan: &mut Plan| {
        let voters = Nodes::from_iter(directory.voters());
        plan.retiring
            .retain(|id| *id != node && voters.contains(id));
        plan.retiring.extend(retires.then_some(node));
        let before = plan.clone();
        plan.refill(&(&voters - &unfit.iter().map(|(id, _)| *id).collect()));
        // A replica that works is given up only if no other node could ever take it.
        for (id, placed) in plan.partitions.iter().filter(|_| retires && !is_lost) {
            let is_free = |other| !plan.retiring.contains(other) && !placed.nodes().contains(other);
            if placed.replicas.len() < before.partitions[id].replicas.len()
                && let Some((other, why)) = unfit.iter().find(|(other, _)| is_free(other))
            {
                return conflict(format!(
                    "node {other} cannot take the replica of partition {id}, because {why}: repair or remove it first"
                ));
            }
        }
        Ok(())
    };
    edit(directory, change).await.map(drop)
}

/// Waits until no partition is pending.
async fn until_none(
    directory: &Directory,
    is_pending: impl Fn(&Placement) -> bool,
) -> Result<(), ChangeError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while let Some(plan) = directory.plan() {
        let pending = plan.partitions.iter().filter(|(_, p)| is_pending(p));
        let pending: Vec<_> = pending.map(|(id, _)| *id).collect();
        if pending.is_empty() {
            break;
        }
        if Instant::now() >= deadline {
            return Err(ChangeError::Unavailable(format!(
                "replicas of {} are still moving: see `tidemill cluster status`, and repeat the command",
                numbered("partition", &pending)
            )));
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Returns the members that cannot take a new replica, each with the reason.
async fn unfit(directory: &Directory) -> Vec<(NodeId, &'static str)> {
    let answers = directory.members().into_iter().map(|member| async move {
        let mut status = status_of(directory, member.id).await;
        // A busy node may answer too late.
        for _ in 0..3 {
            if status.is_err() {
                status = status_of(directory, member.id).await;
            }
        }
        let why = match status {
            _ if member.id.0 > PLACED_NODE_ID_MAX => "its id is higher than 4,294,967,295",
            _ if !member.voter => "`tidemill cluster add` has not ended for it",
            Err(_) => SILENT,
            Ok(status) if status.disk_low => "its disk is nearly full",
            Ok(status) if status.disk_hangs => "its disk hangs",
            Ok(_) => return None,
        };
        Some((member.id, why))
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Changes the newest plan until `change` has no further effect, and returns its version. In a cluster without a plan, `change`
/// gets one with the version 0.
pub(crate) async fn edit(
    directory: &Directory,
    change: impl Fn(&mut Plan) -> Result<(), ChangeError>,
) -> Result<u64, ChangeError> {
    catch_up(directory).await?;
    let partitions = directory.partitions().ok_or_else(not_a_member)?;
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while Instant::now() < deadline {
        let first = || Plan::first(&Nodes::from_iter(directory.voters()), partitions).into();
        let before = directory.plan().unwrap_or_else(first);
        let mut after = Plan::clone(&before);
        change(&mut after)?;
        if after == *before {
            return Ok(before.version);
        }
        after.version = before.version + 1;
        if let Err(error) = apply(directory, Change::Plan(after.to_wire())).await {
            let why = format!("repeat the command ({error})");
            return Err(ChangeError::Unknown(why));
        }
    }
    let why = "others change the plan at the same time";
    Err(ChangeError::Unknown(why.to_owned()))
}

/// Waits until this node knows the newest plan, or that there is none.
pub(crate) async fn catch_up(directory: &Directory) -> Result<(), ChangeError> {
    // An older release would not understand the request.
    if directory.level() < Feature::Placement.level() {
        return Ok(());
    }
    apply(directory, Change::Barrier(true)).await
}

/// Sends a change to the leader of the catalog, and waits until this node has applied it.
async fn apply(directory: &Directory, change: Change) -> Result<(), ChangeError> {
    let id = PartitionId::CATALOG;
    let catalog = directory.get(id).ok_or_else(not_a_member)?;
    let behind = || ChangeError::Unavailable("the catalog does not advance on this node".into());
    let applied = async {
        let index = Changer::new(directory).change_at(id, &change).await?;
        let mut applied = catalog.applied_changes();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map(drop).map_err(|_| behind())
    };
    let applied = timeout(CHANGE_TIMEOUT, applied).await;
    applied.unwrap_or_else(|_| Err(behind()))
}
