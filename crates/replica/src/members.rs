//! Requests for changes of the members, and for their status.

use std::{cmp::Reverse, net::SocketAddr, time::Duration};

use openraft::{ServerState, async_runtime::WatchReceiver};
use tidemill_proto::peer::v1::{
    self as peer, change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::{NodeId, PartitionId};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status};

use crate::{
    ChangeError, Member, change,
    directory::Directory,
    group::Group,
    handover::{can_follow, can_store, status_of},
    limits::{CHANGE_TIMEOUT, MEMBER_CALL_TIMEOUT, RETRY_PAUSE},
    moving::{self, Surroundings},
    network::{member_client, node_of_another_cluster, within},
};

/// What to do with a node of another cluster, so that it can be added to this one.
pub(crate) const EMPTY_IT: &str = "if you want to add the node to this cluster, stop it and start it again with an empty data_dir";

/// Changes the members of one partition if this node leads it.
pub(crate) async fn change_here(
    directory: &Directory,
    group: &Group,
    change: Change,
) -> Result<Changed, Status> {
    let here = Here(directory, group.id());
    let leadership = *group.leadership().borrow();
    match change {
        Change::Place(target) => return moving::place(group, target, &here).await,
        Change::Plan(plan) => return moving::write_plan(group, &plan).await,
        Change::Barrier(_) => {
            return Ok(match group.read_barrier().await {
                // A node whose catalog is behind must still be able to pass changes of members on.
                Ok(()) if directory.plan().is_none() => Changed::Done(0),
                Ok(()) => Changed::Done(group.applied()),
                Err(_) => Changed::NotLeader(leadership.leader.map_or(0, |node| node.0)),
            });
        }
        Change::TransferTo(to) if leadership.is_self && to != directory.node().0 => {
            here.step_aside().await
        }
        _ => {}
    }
    let check = |others| check_rest(directory, [group.id()], others, None);
    change::change(group, change, check).await
}

/// This node, as one of its partitions sees it.
struct Here<'a>(&'a Directory, PartitionId);

impl Surroundings for Here<'_> {
    async fn works(&self, node: NodeId) -> bool {
        let status = status_of(self.0, node).await;
        status.is_ok_and(|status| can_store(&status, self.1))
    }

    async fn step_aside(&self) {
        if let Some(prepare) = self.0.before_transfers.get() {
            prepare(self.1).await;
        }
    }
}

/// Rejects the removal of a voter if one of these partitions does not work on a majority of the remaining voters. Without
/// that majority, neither the removal nor any later entry could be committed.
///
/// Voters with a nearly full disk do not count if `leaving`, the voter that leaves, has a working replica with
/// space. Otherwise, they count: the removal of a dead node lets them shorten their logs.
pub(crate) async fn check_rest(
    directory: &Directory,
    groups: impl IntoIterator<Item = PartitionId>,
    others: Vec<u64>,
    leaving: Option<NodeId>,
) -> Result<(), Status> {
    let answers = others.iter().map(|id| status_of(directory, NodeId(*id)));
    let leaving = async { status_of(directory, leaving?).await.ok() };
    let (answers, leaving) =
        futures::future::join(futures::future::join_all(answers), leaving).await;
    for group in groups {
        let needs_space = leaving
            .as_ref()
            .is_some_and(|status| can_follow(status, group));
        let works = if needs_space { can_follow } else { can_store };
        let statuses = answers.iter().flatten();
        let working = statuses.filter(|status| works(status, group)).count();
        if working * 2 <= others.len() {
            // The others may be healthy, and only refuse to talk to this node.
            let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
            if let Some(refusal) = errors.find(|error| error.code() == Code::FailedPrecondition) {
                return Err(Status::failed_precondition(format!(
                    "send this to another node, because the members reject the one that got it: {}",
                    refusal.message()
                )));
            }
            return Err(Status::failed_precondition(format!(
                "partition {group} would be left with {} voters, and works on {working} of them: no majority; \
                 start or repair the nodes that `tidemill cluster status` names, or first add a node with `tidemill cluster add`",
                others.len()
            )));
        }
    }
    Ok(())
}

/// Sends changes to the leaders of partitions, and retries until they are done.
pub(crate) struct Changer<'a> {
    directory: &'a Directory,
    deadline: Instant,
}

impl<'a> Changer<'a> {
    pub fn new(directory: &'a Directory) -> Self {
        Self {
            directory,
            deadline: Instant::now() + CHANGE_TIMEOUT,
        }
    }

    /// Changes the members of one partition. Its leader can be on any node.
    pub async fn change(&self, group: PartitionId, change: &Change) -> Result<(), ChangeError> {
        self.change_at(group, change).await.map(drop)
    }

    /// Does the same, and returns the index up to which a replica must apply the log to have the change.
    pub async fn change_at(&self, group: PartitionId, change: &Change) -> Result<u64, ChangeError> {
        let mut next = self.directory.seats.leader(group);
        let members = self.directory.members();
        let mut others = members.iter().map(|member| member.id).cycle();
        loop {
            let Some(node) = next.take().or_else(|| others.next()) else {
                return Err(ChangeError::Unavailable(
                    "this node is not part of a cluster".to_owned(),
                ));
            };
            // Without the box, the futures of callers are nested too deeply for the compiler.
            let why = match Box::pin(self.ask(node, group, change.clone())).await {
                Ok(Changed::Done(index)) => return Ok(index),
                Ok(Changed::NotLeader(leader)) => {
                    next = Some(NodeId(leader)).filter(|leader| leader.0 != 0 && *leader != node);
                    format!("partition {group} has no leader")
                }
                Ok(Changed::Refused(why)) => {
                    next = Some(node);
                    format!("partition {group}: {why}")
                }
                Err(status) if status.code() == Code::FailedPrecondition => {
                    return Err(ChangeError::Conflict(status.message().to_owned()));
                }
                Err(status) if status.code() == Code::InvalidArgument => {
                    return Err(ChangeError::Invalid(status.message().to_owned()));
                }
                Err(status) => format!("partition {group}, node {node}: {status}"),
            };
            if Instant::now() + RETRY_PAUSE >= self.deadline {
                return Err(ChangeError::Unavailable(why));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a change to one node, once.
    pub async fn ask(
        &self,
        node: NodeId,
        group: PartitionId,
        change: Change,
    ) -> Result<Changed, Status> {
        if node == self.directory.node() {
            return match self.directory.get(group) {
                Some(group) => change_here(self.directory, &group, change).await,
                None => Ok(Changed::NotLeader(0)),
            };
        }
        // The leader may be a node that the catalog does not have, see `strays.rs`.
        let in_partition = || self.directory.get(group)?.member(node);
        let Some(peer) = self.directory.peer(node).or_else(in_partition) else {
            return Err(Status::not_found("its address is not known"));
        };
        let mut request = Request::new(peer::ChangeMemberRequest {
            group: group.0.into(),
            change: Some(change),
        });
        request.set_timeout(MEMBER_CALL_TIMEOUT);
        let link = self.directory.peers().link(node.0, &peer);
        let response = within(MEMBER_CALL_TIMEOUT, link.client().change_member(request)).await?;
        response
            .into_inner()
            .result
            .ok_or_else(|| Status::internal("the answer is empty"))
    }
}

/// Asks the node at `address` for its identity and for the members that it knows. `node` is the node that should answer
/// there, if the caller knows that. Does not retry.
pub(crate) async fn ask_at(
    directory: &Directory,
    address: &str,
    node: Option<NodeId>,
) -> Result<peer::StatusResponse, ChangeError> {
    let answer = ask_address(directory, address, node).await;
    answer.map_err(|status| {
        let why = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument => ChangeError::Invalid(why),
            _ if node_of_another_cluster(&status).is_some() => {
                ChangeError::Conflict(format!("{address}: {why}; {EMPTY_IT}"))
            }
            Code::PermissionDenied => ChangeError::Conflict(format!("{address}: {why}")),
            Code::FailedPrecondition => ChangeError::Excluded(why),
            _ => ChangeError::Unavailable(format!("no node answers at {address}: {why}")),
        }
    })
}

/// Does the same, but returns the answer as it is.
pub(crate) async fn ask_address(
    directory: &Directory,
    address: &str,
    node: Option<NodeId>,
) -> Result<peer::StatusResponse, Status> {
    let channel = directory
        .peers()
        .channel_to_address(address, node)
        .map_err(|error| Status::invalid_argument(format!("{address:?}: {error}")))?;
    let mut request = Request::new(peer::StatusRequest {});
    request.set_timeout(MEMBER_CALL_TIMEOUT);
    let answer = member_client(channel).status(request).await;
    answer.map(Response::into_inner)
}

/// Returns the error for a node that has found a cluster but was not added to it. `own` has the addresses of this node,
/// if its configuration names them.
pub(crate) fn not_added(directory: &Directory, own: Option<&Member>) -> ChangeError {
    let node = directory.node();
    let addresses = addresses(own, directory.config().peer_listen);
    ChangeError::Unavailable(format!(
        "node {node} has not been added: run `tidemill cluster add {node} {addresses}`"
    ))
}

/// Returns the options of `tidemill cluster add` for this node, as far as it knows its own addresses.
fn addresses(own: Option<&Member>, listen: SocketAddr) -> String {
    if let Some(own) = own {
        let http = match own.http.as_str() {
            "" => String::new(),
            http => format!(" --http {http}"),
        };
        return format!("--peer {} --grpc {}{http}", own.peer, own.grpc);
    }
    let peer = if listen.ip().is_unspecified() {
        // The node listens on all its addresses, and does not know which of them the others can reach.
        format!("HOST:{}", listen.port())
    } else {
        listen.to_string()
    };
    format!("--peer {peer} --grpc HOST:PORT --http HOST:PORT")
}

/// Waits until another node is the leader. Returns false if that takes longer than `wait`.
pub(crate) async fn led_by_another(group: &Group, node: NodeId, wait: Duration) -> bool {
    let mut leadership = group.leadership();
    let other = leadership.wait_for(|l| l.leader.is_some_and(|leader| leader != node));
    matches!(tokio::time::timeout(wait, other).await, Ok(Ok(_)))
}

/// If this node is the leader, returns the other voting replicas. Those with more of the log come first.
pub(crate) fn successors(group: &Group) -> Vec<u64> {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state != ServerState::Leader {
        return Vec::new();
    }
    let Some(replication) = metrics.replication.as_ref() else {
        return Vec::new();
    };
    let matched = |id: &u64| replication.get(id).copied().flatten().map(|id| id.index);
    let mut voters: Vec<u64> = metrics
        .membership_config
        .voter_ids()
        .filter(|id| *id != group.replica())
        .collect();
    voters.sort_by_key(|id| Reverse(matched(id)));
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_that_adds_a_node_is_complete_if_the_node_knows_its_addresses() {
        let listen = SocketAddr::from(([0, 0, 0, 0], 7470));
        let mut own = Member {
            peer: "node2:7470".into(),
            grpc: "node2:7450".into(),
            ..Member::default()
        };
        assert_eq!(
            addresses(Some(&own), listen),
            "--peer node2:7470 --grpc node2:7450"
        );
        own.http = "node2:7480".into();
        assert!(addresses(Some(&own), listen).ends_with(" --http node2:7480"));
        assert!(addresses(None, listen).starts_with("--peer HOST:7470 "));
        let listen = SocketAddr::from(([10, 0, 0, 2], 7470));
        assert!(addresses(None, listen).starts_with("--peer 10.0.0.2:7470 "));
    }
}
