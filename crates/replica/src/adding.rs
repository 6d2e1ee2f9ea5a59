//! Adds a node to the cluster. The node first reports its identity, then follows each partition until it has caught up,
//! and only then may vote.

use tidemill_proto::peer::v1::{StatusResponse, change_member_request::Change};
use tidemill_types::{DirectoryId, NodeId, PartitionId};

use crate::{
    ChangeError, Member, StartError,
    codec::node_to_wire,
    directory::Directory,
    level::levels_of,
    members::{Changer, EMPTY_IT, ask_at, not_added},
    planning,
    space::INTERVAL,
    standing,
};

/// Adds a node to every partition, or turns a learner into a voter. Gives up if somebody removes the node meanwhile.
pub(crate) async fn add(
    directory: &Directory,
    member: &Member,
    partitions: u16,
) -> Result<(), ChangeError> {
    let removed = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let members = directory
                .membership()
                .filter(|members| members.get_node(&member.id.0).is_none());
            if let Some(why) = members.and_then(|members| {
                standing::refusal(&members, member.id.0, DirectoryId::default())
            }) {
                return ChangeError::Conflict(why);
            }
        }
    };
    tokio::select! {
        added = add_to_all(directory, member, partitions) => added,
        error = removed => Err(error),
    }
}

async fn add_to_all(
    directory: &Directory,
    member: &Member,
    partitions: u16,
) -> Result<(), ChangeError> {
    let status = identify(directory, member).await?;
    if member.has_swapped_ports(status.grpc_port, status.http_port) {
        return Err(ChangeError::Invalid(format!(
            "the addresses for gRPC and HTTP are swapped: node {} serves gRPC on port {}, and HTTP on port {}",
            member.id, status.grpc_port, status.http_port
        )));
    }
    if member.peer == member.grpc || member.peer == member.http {
        return Err(ChangeError::Invalid(format!(
            "{} is the peer port of node {}, which serves no clients: name its addresses for gRPC and HTTP",
            member.peer, member.id
        )));
    }
    let id = DirectoryId(status.directory);
    let node = node_to_wire(member.id.0, &member.to_peer(id, partitions));
    planning::catch_up(directory).await?;
    check_grpc(&directory.members(), member)?;
    // With a plan, only the partitions that have a replica there need the address.
    let concerns = |id: &PartitionId| {
        let placement = directory.placement(*id);
        placement.is_none_or(|placed| placed.replica_on(member.id).is_some())
    };
    let groups: Vec<_> = (0..=partitions).map(PartitionId).filter(concerns).collect();
    let groups = || groups.iter().copied();
    let changer = Changer::new(directory);
    for group in groups() {
        let added = changer.change(group, &Change::Add(node.clone())).await;
        let Err(error) = added else {
            continue;
        };
        // If the node still answers, it stays a learner and continues to catch up. A repeated request then does not
        // start from the beginning. Otherwise, remove it again.
        if identify(directory, member).await.is_err() {
            let changer = Changer::new(directory);
            for group in groups() {
                let withdraw = Change::Withdraw(member.id.0);
                if let Err(error) = changer.change(group, &withdraw).await {
                    tracing::warn!(partition = %group, node_id = %member.id, %error, "could not remove a learner that does not answer");
                }
            }
        }
        return Err(error);
    }
    if member.voter {
        // Change the catalog last, because all nodes read from it which members vote.
        for group in groups().rev() {
            changer.change(group, &Change::Promote(member.id.0)).await?;
        }
        planning::welcome(directory, member.id).await?;
    }
    Ok(())
}

/// Rejects a new gRPC address that belongs to another member.
fn check_grpc(members: &[Member], new: &Member) -> Result<(), ChangeError> {
    let mut owners = members
        .iter()
        .filter(|known| !new.grpc.is_empty() && known.grpc == new.grpc);
    // A node that answers at the peer address of the owner has taken its place, as when two machines swap addresses.
    let may_use = owners
        .clone()
        .any(|owner| owner.id == new.id || owner.peer == new.peer);
    match owners.next() {
        Some(Member { id, grpc, .. }) if !may_use => Err(ChangeError::Conflict(format!(
            "{grpc} is the gRPC address of node {id}"
        ))),
        _ => Ok(()),
    }
}

/// Asks the new node for its status. This also proves that the address is right, so this node asks
/// even itself.
async fn identify(directory: &Directory, member: &Member) -> Result<StatusResponse, ChangeError> {
    let status = match ask_at(directory, &member.peer, Some(member.id)).await {
        // The other node says that this node does not belong to its cluster, so it belongs to another one.
        Err(ChangeError::Excluded(why)) => Err(ChangeError::Conflict(why)),
        answer => answer,
    }?;
    if status.node != member.id.0 {
        return Err(ChangeError::Conflict(format!(
            "node {} answers at {}, not node {}",
            status.node, member.peer, member.id
        )));
    }
    if is_of_another_cluster(directory, &status) {
        let node = member.id.to_string();
        let why = standing::of_another_cluster(&node, &directory.config().cluster);
        return Err(ChangeError::Conflict(format!("{why}; {EMPTY_IT}")));
    }
    let subject = format!("node {}", member.id);
    if let Some(why) = levels_of(&status).refusal(&subject, directory.level()) {
        return Err(ChangeError::Conflict(why));
    }
    Ok(status)
}

/// Returns whether the node belongs to another cluster. This is the case if it knows members, but none of them is a
/// member here. The node may know only some of the current members.
pub(crate) fn is_of_another_cluster(directory: &Directory, status: &StatusResponse) -> bool {
    !status.nodes.is_empty()
        && !status.nodes.iter().any(|node| {
            let known = directory.peer(NodeId(node.id));
            known.is_some_and(|known| known.directory.0 == node.directory)
        })
}

/// Opens all partitions if the cluster of the node at `via` has added this node. Otherwise, returns an error.
pub(crate) async fn await_adding(directory: &Directory, via: &str) -> Result<(), ChangeError> {
    let unavailable = |error: StartError| ChangeError::Unavailable(error.to_string());
    let stored = directory.stored_membership().await.map_err(unavailable)?;
    let members = stored.membership();
    if members.voter_ids().any(|id| id == directory.node().0) {
        // A voter with stored data is already a member. The leaders send everything that it is missing.
        let partitions = members.nodes().map(|(_, node)| node.partitions).max();
        let opened = directory.open_all(partitions.unwrap_or(0)).await;
        return opened.map_err(unavailable);
    }
    let status = ask_at(directory, via, None).await?;
    if status.nodes.is_empty() {
        let why = format!("the node at {via} is not part of a cluster yet");
        return Err(ChangeError::Unavailable(why));
    }
    let level = status.nodes.iter().map(|node| node.level).max();
    let levels = directory.config().levels;
    if let Some(why) = levels.refusal("this node", level.unwrap_or_default()) {
        return Err(ChangeError::Conflict(why));
    }
    if !status.voters.contains(&directory.node().0) {
        return Err(not_added(directory, None));
    }
    let partitions = u16::try_from(status.partitions)
        .map_err(|_| ChangeError::Conflict("the cluster has too many partitions".into()))?;
    directory.open_all(partitions).await.map_err(unavailable)
}
