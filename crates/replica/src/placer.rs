//! Carries out the plan, on the leader of the catalog. It asks the leaders of moving partitions for their next steps, and records
//! in the plan when they are done. Any later leader continues.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemill_proto::peer::v1::{
    Target, change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::{NodeId, PartitionId};
use tokio::time::{sleep, timeout};

use crate::{
    codec::node_to_wire,
    directory::Directory,
    limits::{COPIES_MAX, MEMBER_CALL_TIMEOUT},
    members::Changer,
    plan::{Nodes, Placement, Plan},
    planning,
    replica_id::node_of,
    space::INTERVAL,
};

/// Pause between two steps of a move.
const STEP_PAUSE: Duration = Duration::from_millis(200);
/// A move to a node that has been silent for this time does not delay other moves.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// The reason why each move waits. Empty unless this node leads the catalog.
#[derive(Default)]
pub(crate) struct Waits(Mutex<BTreeMap<PartitionId, String>>);

impl Waits {
    pub fn of(&self, id: PartitionId) -> Option<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&id).cloned()
    }

    fn set(&self, all: BTreeMap<PartitionId, String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = all;
    }
}

/// Runs until it is dropped.
pub(crate) async fn run(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    let catalog = directory.seats.watch(PartitionId::CATALOG);
    let mut copying = Vec::new();
    loop {
        let plan = directory.plan().filter(|_| catalog.borrow().is_self);
        let waits = match plan {
            Some(plan) => round(&directory, &plan, &mut copying).await,
            None => BTreeMap::new(),
        };
        let is_idle = waits.is_empty();
        directory.waits.set(waits);
        if is_idle {
            tick.tick().await;
        } else {
            sleep(STEP_PAUSE).await;
        }
    }
}

/// Takes one step of each move that has its turn. `copying` has the partitions whose copy has begun; they keep their turn.
async fn round(
    directory: &Directory,
    plan: &Plan,
    copying: &mut Vec<PartitionId>,
) -> BTreeMap<PartitionId, String> {
    let moving = plan.partitions.iter().filter(|(_, p)| p.is_moving());
    let mut moving: Vec<_> = moving.collect();
    moving.sort_by_key(|(id, _)| !copying.contains(id));
    copying.clear();
    let (mut waits, mut receiving, mut done) = (BTreeMap::new(), Nodes::new(), Vec::new());
    for (&id, placement) in moving {
        let joining = placement.joining();
        if let Some(why) = joining
            .iter()
            .find_map(|node| obstacle(directory, *node, id))
        {
            waits.insert(id, why);
            continue;
        }
        let copies = !joining.is_empty();
        if copies && (copying.len() >= COPIES_MAX || !receiving.is_disjoint(&joining)) {
            waits.insert(id, "other moves come first".to_owned());
            continue;
        }
        let why = match step(directory, id, placement).await {
            Ok(Changed::Done(_)) => {
                done.push((id, placement.version));
                continue;
            }
            Ok(Changed::Refused(why)) => {
                if copies {
                    copying.push(id);
                    receiving.extend(joining);
                }
                why
            }
            Ok(Changed::NotLeader(_)) => "the partition has no leader".to_owned(),
            Err(why) => why,
        };
        waits.insert(id, why);
    }
    if !done.is_empty() {
        settle(directory, &done).await;
    }
    waits
}

/// Returns why a node cannot receive a partition now. Such a move does not begin, and leaves its turn to others.
fn obstacle(directory: &Directory, node: NodeId, id: PartitionId) -> Option<String> {
    let why = if directory.peers().reach.silence_of(node) >= SILENT_AFTER {
        "does not answer"
    } else if directory.is_disk_low(node) {
        "has too little disk space"
    } else if directory.has_stopped(node, id) {
        "cannot store the replica"
    } else {
        return directory.shortage(node, id);
    };
    Some(format!("node {node} {why}: repair it, or cancel the move"))
}

async fn step(
    directory: &Directory,
    id: PartitionId,
    placement: &Placement,
) -> Result<Changed, String> {
    let voters = placement.replicas.iter().map(|replica| {
        let node = node_of(*replica);
        let gone = || format!("node {node} is no member: run `tidemill cluster replicas` again");
        let peer = directory.peer(node).ok_or_else(gone)?;
        Ok(node_to_wire(*replica, &peer))
    });
    let target = Target {
        version: placement.version,
        voters: voters.collect::<Result<_, String>>()?,
    };
    let Some(leader) = directory.seats.leader(id) else {
        return Ok(Changed::NotLeader(0));
    };
    let changer = Changer::new(directory);
    let asked = changer.ask(leader, id, Change::Place(target));
    match timeout(MEMBER_CALL_TIMEOUT, asked).await {
        Ok(answer) => answer.map_err(|status| format!("node {leader}: {}", status.message())),
        Err(_) => Err(format!("the leader, node {leader}, does not answer")),
    }
}

async fn settle(directory: &Directory, done: &[(PartitionId, u32)]) {
    let settled = planning::edit(directory, |plan| {
        for (id, version) in done {
            let placement = plan.partitions.entry(*id);
            placement.and_modify(|placement| placement.settle(*version));
        }
        Ok(())
    });
    if let Err(error) = settled.await {
        // The next round finds the same partitions.
        return tracing::warn!(%error, "the end of a move could not be recorded");
    }
    for (partition, _) in done {
        tracing::info!(%partition, "the partition has its planned replicas");
    }
}
