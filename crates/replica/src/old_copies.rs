//! Starts a cluster from copies of the data directories that are of different moments.
//!
//! Such copies cannot tell how much they lack, and a majority of old ones could elect a leader without the work that only
//! the newest has. So all nodes compare their logs before the first election, and vote only for one with the newest.

use std::sync::Arc;

use futures::future::join_all;
use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::NodeId;

use crate::{
    OldCopies, codec::log_id_from_wire, directory::Directory, group::Group, handover::ask,
    space::INTERVAL, words::numbered,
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

/// Looks in the status of another node whether this one has an old copy, although nobody has said so.
pub(crate) fn check_own(directory: &Directory, status: &StatusResponse) {
    for group in directory.all() {
        let (id, replica) = (u32::from(group.id().0), group.replica());
        let log = status.leaders.iter().find(|log| log.group == id);
        if let Some(acknowledged) = log.and_then(|log| log.acknowledged.get(&replica))
            && !status.stopped.contains(&id)
            && group.shared().check_own_copy(replica, *acknowledged)
        {
            // All replicas have one directory, and the newer ones of the other partitions may be down.
            let why = format!(
                "in partition {id}, {}",
                group.shared().outdated().unwrap_or_default()
            );
            for other in directory.all() {
                other.shared().suspect_copy(&why);
            }
        }
    }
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
        let placement = directory.placement(group.id());
        let has_replica = |node| placement.is_none() || group.member(node).is_some();
        for (node, answer) in answers.iter().filter(|(node, _)| has_replica(*node)) {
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
            shared.set_newest_copy(newest);
            continue;
        }
        let nodes = numbered("node", &silent);
        shared.prevent_election(format!(
            "no answer from {nodes}, which may have the newest copy; if its copy is lost too, set accept_old_copies to the \
             ids of the nodes that have one (docs/operations.md)"
        ));
    }
}
