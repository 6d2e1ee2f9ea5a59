//! Starts a cluster from copies of the data directories that are of different moments.
//!
//! Such copies cannot tell how much they lack, and a majority of old ones could elect a leader without the work that only
//! the newest has. So all nodes compare their logs before the first election, and vote only for one with the newest.
//!
//! If copies have different histories, none is the newest. Each partition would choose for itself, and the cluster would
//! mix them. So a difference in one partition keeps the node out of the elections of all.

use std::sync::Arc;

use futures::future::join_all;
use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::NodeId;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use crate::{
    OldCopies, codec::log_id_from_wire, directory::Directory, group::Group, handover::ask,
    limits::APPEND_TIMEOUT, network::journals_differ, space::INTERVAL, words::numbered,
};

/// Compares the logs until there is nothing more to compare. Runs until it is dropped.
pub(crate) async fn compare(directory: Arc<Directory>, copies: OldCopies) {
    let mut tick = tokio::time::interval(INTERVAL);
    loop {
        tick.tick().await;
        let mut waiting = directory.all();
        waiting.retain(|group| group.shared().awaits_copies());
        if !waiting.is_empty() {
            compare_once(&directory, &copies, &waiting).await;
        }
    }
}

/// Asks the other nodes about this node's copy whenever a replica has opened. A restarted replica takes part in no election
/// before one round of these calls has ended. Runs until it is dropped.
pub(crate) async fn check_after_opening(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(directory.config().heartbeat);
    loop {
        directory.replica_opened.notified().await;
        // Another node may still be opening its partitions, so the calls continue while a restarted replica waits anyway.
        let until = Instant::now() + directory.config().election_max;
        loop {
            check_once(&directory).await;
            tick.tick().await;
            if Instant::now() >= until {
                break;
            }
        }
    }
}

/// Asks all other members at once. A failed call counts too, because a majority must elect a leader while a node is down.
async fn check_once(directory: &Directory) {
    // A replica that opens during the calls misses the first answers, so it waits for the next round.
    let groups = directory.all().into_iter();
    let open: Vec<_> = groups.map(|group| Arc::clone(group.shared())).collect();
    // A catalog that has just opened shows its members only when openraft runs. If it has failed, there is nothing to wait for.
    let _ = Box::pin(directory.stored_membership()).await;
    let others = directory.other_members();
    join_all(others.map(|id| ask_and_check(directory, id))).await;
    for shared in open {
        shared.set_awaits_check(false);
    }
}

/// Asks a member for its status, and checks this node's copy against the answer.
pub(crate) async fn ask_and_check(
    directory: &Directory,
    node: NodeId,
) -> Result<StatusResponse, Status> {
    let answer = ask(directory, node).await;
    let why = match &answer {
        Ok(status) => check_own(directory, status),
        // The member rejects this node. If it was removed, its copy is from the time before, and still has it as a voter.
        Err(error) if error.code() == Code::FailedPrecondition => Some(error.message().to_owned()),
        Err(_) => None,
    };
    // All replicas have one directory. The newer ones of the other partitions may be down, or have moved to other nodes.
    if let Some(why) = why {
        for group in directory.all() {
            group.shared().suspect_copy(&why);
        }
    }
    answer
}

/// Looks in the status of another node whether this one has an old copy, although nobody has said so. Also returns an
/// earlier finding, because a replica may have opened since.
fn check_own(directory: &Directory, status: &StatusResponse) -> Option<String> {
    let mut found = None;
    for group in directory.all() {
        let (id, replica) = (u32::from(group.id().0), group.replica());
        let log = status.leaders.iter().find(|log| log.group == id);
        if let Some(acknowledged) = log.and_then(|log| log.acknowledged.get(&replica))
            && !status.stopped.contains(&id)
        {
            group.shared().check_own_copy(replica, *acknowledged);
        }
        found = found.or_else(|| Some(format!("in partition {id}, {}", group.shared().why_old()?)));
    }
    found
}

async fn compare_once(directory: &Directory, copies: &OldCopies, waiting: &[Group]) {
    let members = directory.members().into_iter();
    let voters = members
        .filter(|member| member.voter)
        .map(|member| member.id);
    let has_copy = |id: &NodeId| match copies {
        OldCopies::OfAll => true,
        OldCopies::Of(nodes) => nodes.contains(id),
    };
    let others = voters.filter(|id| *id != directory.node() && has_copy(id));
    let answers = others.map(|id| async move { (id, ask(directory, id).await) });
    let answers: Vec<_> = join_all(answers).await;
    // A new node has no members at all.
    let is_alone = answers.is_empty() && directory.peer(directory.node()).is_some();
    let mut ready = Vec::new();
    for group in waiting {
        let (shared, id) = (group.shared(), u32::from(group.id().0));
        if is_alone && matches!(copies, OldCopies::OfAll) {
            let node = directory.node().0;
            shared.prevent_election(format!(
                "node {node} is the only member in this copy, but later members would have newer copies: start them, or \
                 set accept_old_copies to \"{node}\" if there are none (docs/operations.md)"
            ));
            continue;
        }
        let (mut silent, mut newest) = (Vec::new(), shared.started_with());
        for (node, answer) in answers
            .iter()
            .filter(|(node, _)| has_replica(directory, group, *node))
        {
            let status = answer.as_ref().ok();
            let log = status.and_then(|status| status.leaders.iter().find(|log| log.group == id));
            match log {
                Some(log) => newest = newest.max(log.started_with.map(log_id_from_wire)),
                // The copy of this partition is damaged, so it cannot win.
                None if status.is_some_and(|status| status.stopped.contains(&id)) => {}
                // The node does not run, or has not opened the partition yet.
                None => silent.push(*node),
            }
        }
        if silent.is_empty() {
            ready.push((group, newest));
            continue;
        }
        let nodes = numbered("node", &silent);
        shared.prevent_election(format!(
            "no answer from {nodes}, which may have the newest copy; if its copy is lost too, set accept_old_copies to the \
             ids of the nodes that have one (docs/operations.md)"
        ));
    }
    if ready.is_empty() {
        return;
    }
    let obstacle = compare_histories(directory, &answers).await;
    for (group, newest) in ready {
        match &obstacle {
            None => group.shared().set_newest_copy(newest),
            // The keeper would forget the reason at once, and each round would log it again.
            Some(_) if group.leadership().borrow().leader.is_some() => {}
            Some(why) => group.shared().prevent_election(why.clone()),
        }
    }
}

fn has_replica(directory: &Directory, group: &Group, node: NodeId) -> bool {
    directory.placement(group.id()).is_none() || group.member(node).is_some()
}

/// Compares the journals of all partitions with those of the nodes that have answered. Returns why there must be no election.
async fn compare_histories(
    directory: &Directory,
    answers: &[(NodeId, Result<StatusResponse, Status>)],
) -> Option<String> {
    let groups = directory.all();
    let mut comparisons = Vec::new();
    for (node, answer) in answers {
        let Ok(status) = answer else { continue };
        for group in &groups {
            let id = u32::from(group.id().0);
            if has_replica(directory, group, *node) && !status.stopped.contains(&id) {
                let is_open = status.leaders.iter().any(|log| log.group == id);
                comparisons.push(compare_history(directory, group, *node, is_open));
            }
        }
    }
    join_all(comparisons).await.into_iter().flatten().next()
}

/// Compares one journal. `is_open` says whether the other node had opened the partition when it reported its status.
async fn compare_history(
    directory: &Directory,
    group: &Group,
    node: NodeId,
    is_open: bool,
) -> Option<String> {
    let (id, own) = (group.id(), directory.node());
    // The other node opens the partition for this call, so it can take a while.
    let differs = Box::pin(journals_differ(directory, group, node));
    match timeout(APPEND_TIMEOUT, differs).await {
        Ok(Ok(false)) => None,
        Ok(Ok(true)) => Some(format!(
            "the histories of node {own} and node {node} differ in partition {id}, so no copy has all work; choose the history \
             of a majority, stop the other nodes and keep their data, then set accept_old_copies to the ids of that \
             majority and restart it: see \"Start from copies of disks\" in docs/operations.md"
        )),
        // The node cannot open its replica, so that one cannot win.
        Ok(Err(_)) if !is_open => None,
        Ok(Err(_)) | Err(_) => Some(format!(
            "node {node} has not compared its journal of partition {id} yet"
        )),
    }
}
