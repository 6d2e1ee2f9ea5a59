//! Finds the leaders of partitions that have no working replica on this node, so that its clients and workers reach them.
//!
//! In a cluster with a plan, leaders announce themselves to all nodes. In others, only a node on which a partition has stopped,
//! or whose disk hangs, needs this. So it asks.

use std::{collections::HashMap, sync::Arc};

use futures::future::join_all;
use tidemill_proto::peer::v1::AnnounceRequest;
use tidemill_types::{NodeId, PartitionId};
use tokio::time::timeout;

use crate::{directory::Directory, handover::ask, seats::HEARD_LASTS, space::INTERVAL};

/// Forgets silent leaders, and asks for those that Raft cannot report. Runs until it is dropped.
pub(crate) async fn follow(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    loop {
        tick.tick().await;
        directory.seats.forget_silent();
        if directory.stopped_ids().is_empty() && !*directory.disk_hangs.borrow() {
            continue;
        }
        let directory = &directory;
        let asked = directory.other_members().map(|node| async move {
            let known = ask(directory, node).await.unwrap_or_default().leaders;
            // A report about another node may be outdated.
            let led = known.into_iter().filter(|group| group.leader == node.0);
            hear(directory, node, led.map(|group| (group.group, 0)));
        });
        join_all(asked).await;
    }
}

/// Tells all nodes which partitions this one leads: after each change, and again before they forget it. Runs until it is dropped.
pub(crate) async fn announce(directory: Arc<Directory>) {
    let every = HEARD_LASTS / 3;
    let mut tick = directory.tasks().interval(every);
    let mut led = directory.seats.led.subscribe();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            _ = led.changed() => {}
        }
        let term = |(id, term): (&PartitionId, &u64)| (id.0.into(), *term);
        let terms: HashMap<u32, u64> = led.borrow_and_update().iter().map(term).collect();
        if terms.is_empty() || directory.plan().is_none() {
            continue;
        }
        for node in directory.other_members() {
            let Some(peer) = directory.peer(node) else {
                continue;
            };
            let mut client = directory.peers().link(node.0, &peer).client();
            let terms = terms.clone();
            // A silent node must not delay the news for the others. It gets the next announcement.
            directory.tasks().spawn(async move {
                let _ = timeout(every, client.announce(AnnounceRequest { terms })).await;
            });
        }
    }
}

/// Records which partitions another node leads, with its terms.
pub(crate) fn hear(directory: &Directory, node: NodeId, terms: impl Iterator<Item = (u32, u64)>) {
    let last = directory.partitions().unwrap_or(0);
    for (id, term) in terms {
        let Some(id) = u16::try_from(id).ok().filter(|id| *id <= last) else {
            continue;
        };
        if !has_working_voter(directory, PartitionId(id)) {
            directory.seats.hear(PartitionId(id), node, term);
        }
    }
}

/// Returns whether Raft tells this node about the leader. Raft notices a lost one sooner.
fn has_working_voter(directory: &Directory, id: PartitionId) -> bool {
    // A replica follows a new leader only after it has stored its vote. The catalog must stay without a leader then, because
    // the node accepts tokens as long as it knows one.
    if *directory.disk_hangs.borrow() && !id.is_catalog() {
        return false;
    }
    let Some(group) = directory.get(id).filter(|group| group.fault().is_none()) else {
        return false;
    };
    let placement = directory.placement(id);
    placement.is_none_or(|placed| !placed.is_moving() && placed.replicas.contains(&group.replica()))
}
