//! The changes of members and leaders that operators ask for.

use std::sync::Arc;

use tidemill_proto::peer::v1::change_member_request::Change;
use tidemill_types::{NodeId, PartitionId};
use tokio::{sync::oneshot, time::timeout};
use tonic::{Code, Status};

use super::not_a_member;
use crate::{
    ChangeError, Member, Replica, adding,
    handover::{status_of, why_unfit},
    members::{Changer, check_rest},
    restored::{CANCEL_RUNNING_FILE, read_restore_file},
    words::numbered,
};

impl Replica {
    /// Adds a running node. It follows every partition, and votes once it has caught up in all of them. This continues
    /// even if the caller stops waiting. Call this again to turn a learner into a voter or to change an address.
    ///
    /// # Errors
    /// [`ChangeError`]. The node is then not a member, unless it is still catching up.
    pub async fn add_member(&self, member: &Member) -> Result<(), ChangeError> {
        member.check().map_err(ChangeError::Invalid)?;
        member.check_specified().map_err(ChangeError::Invalid)?;
        let members = self.members();
        let checked = member.check_reaches(&members);
        let checked = checked.and_then(|()| member.check_is_reached(&members));
        checked.map_err(ChangeError::Invalid)?;
        if member.id != self.node() {
            self.check_restore_is_complete().await?;
        }
        let partitions = self.directory.partitions().ok_or_else(not_a_member)?;
        let (directory, member) = (Arc::clone(&self.directory), member.clone());
        self.detached(async move { adding::add(&directory, &member, partitions).await })
            .await
    }

    /// Fails while this node waits for the old cluster, or still has to cancel the executions of its backup. Only this node
    /// knows of these two duties. Another leader would begin to work.
    async fn check_restore_is_complete(&self) -> Result<(), ChangeError> {
        let refuse = |reason: &str| Err(ChangeError::Unavailable(reason.to_owned()));
        if self.is_held() {
            return refuse(
                "this node was restored from a backup, and waits for the end of the old cluster",
            );
        }
        let Some(dir) = self.directory.dir() else {
            return Ok(());
        };
        let read = move || read_restore_file(&dir.join(CANCEL_RUNNING_FILE));
        match self.tasks.probe(read).await.flatten() {
            Ok(None) => Ok(()),
            Ok(Some(_)) => {
                refuse("this node still cancels the executions that ran when its backup was taken")
            }
            Err(error) => refuse(&error.to_string()),
        }
    }

    /// Runs a change in its own task, so that a caller who stops waiting does not leave it half made.
    ///
    /// # Errors
    /// The error of the change, or an unknown outcome if this node stops.
    pub async fn detached(
        &self,
        change: impl Future<Output = Result<(), ChangeError>> + Send + 'static,
    ) -> Result<(), ChangeError> {
        let (sender, outcome) = oneshot::channel();
        self.tasks.spawn(async move {
            // The caller may have stopped waiting.
            let _ = sender.send(change.await);
        });
        let stopping = || ChangeError::Unknown("this node is stopping".to_owned());
        outcome.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Checks that a node can be removed: each partition must work on a majority of the other voters.
    ///
    /// # Errors
    /// [`ChangeError`] with the reason.
    pub async fn check_removal(&self, node: NodeId) -> Result<(), ChangeError> {
        let voters = self.members().into_iter().filter(|member| member.voter);
        let others: Vec<_> = voters.map(|m| m.id.0).filter(|id| *id != node.0).collect();
        if others.is_empty() {
            return Err(ChangeError::Invalid(
                "the last voter cannot be removed".to_owned(),
            ));
        }
        let partitions = self.directory.ids();
        // With a plan, each move makes this check for its partition.
        let partitions: Vec<_> = partitions
            .filter(|id| id.is_catalog() || !self.has_plan())
            .collect();
        let leaving = self.directory.voters().contains(&node).then_some(node);
        let checked = check_rest(&self.directory, partitions, others, leaving).await;
        checked.map_err(|status| ChangeError::Conflict(status.message().to_owned()))
    }

    /// Removes a node from every partition. This is final: its id can never be used again. If the node leads
    /// partitions, other nodes take over. Once the first partition changes, this continues even if the caller stops waiting.
    ///
    /// # Errors
    /// [`ChangeError`] if a partition could not be changed. Call this again to continue.
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ChangeError> {
        let partitions = self.directory.partitions().ok_or_else(not_a_member)?;
        self.check_removal(node).await?;
        let has_plan = self.vacate(node).await?;
        let partitions = if has_plan { 0 } else { partitions };
        let directory = Arc::clone(&self.directory);
        self.detached(async move {
            let changer = Changer::new(&directory);
            // Change the catalog last. The members reject nodes that were removed from it, and after a failure the operator
            // must be able to repeat the request.
            for id in (0..=partitions).rev() {
                changer
                    .change(PartitionId(id), &Change::Remove(node.0))
                    .await?;
            }
            Ok(())
        })
        .await
    }

    /// Removes a node from one partition only. This is for tests: it creates the state after two requests have crossed.
    #[doc(hidden)]
    pub async fn remove_from(
        &self,
        partition: PartitionId,
        node: NodeId,
    ) -> Result<(), ChangeError> {
        let changer = Changer::new(&self.directory);
        changer.change(partition, &Change::Remove(node.0)).await
    }

    /// Transfers the leadership of a partition to another voter. The current leader can be on any node. Returns when
    /// the new node leads.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` does not become the leader, or would give the leadership away again.
    pub async fn transfer_leadership(
        &self,
        group: PartitionId,
        to: NodeId,
    ) -> Result<(), ChangeError> {
        if group.0 > self.partitions() {
            return Err(ChangeError::Invalid(format!(
                "there is no partition {group}"
            )));
        }
        if !self.members().iter().any(|m| m.voter && m.id == to) {
            return Err(ChangeError::Invalid(format!("node {to} is not a voter")));
        }
        let nodes = self.nodes_of(group);
        if !nodes.contains(&to) {
            let nodes = numbered("node", &nodes);
            return Err(ChangeError::Conflict(format!(
                "node {to} has no replica of partition {group}: choose one of the {nodes}"
            )));
        }
        let status = status_of(&self.directory, to).await;
        if let Ok(status) = &status
            && let Some(why) = why_unfit(&self.directory, status, group).await
        {
            return Err(ChangeError::Conflict(format!(
                "node {to} cannot lead partition {group}, because {why}: choose another node; \
                 `tidemill cluster status` says how to repair this one"
            )));
        }
        let mut leadership = self.leadership(group);
        if leadership.borrow().leader == Some(to) {
            return Ok(());
        }
        // A busy node may answer too late, and can lead all the same.
        let is_silent = |status: Status| status.code() == Code::Unavailable;
        if to != self.node() && status.is_err_and(is_silent) {
            return Err(ChangeError::Conflict(format!(
                "node {to} does not answer, so it cannot lead: start it, or choose another node"
            )));
        }
        Changer::new(&self.directory)
            .change(group, &Change::TransferTo(to.0))
            .await?;
        let wait = self.directory.config().election_max * 2;
        match timeout(wait, leadership.wait_for(|l| l.leader == Some(to))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ChangeError::Unknown(format!(
                "node {to} does not lead partition {group} yet"
            ))),
        }
    }

    /// Returns whether the partition with which a removal begins still has a node. True if this node does not know, and
    /// with a plan, where nodes reach all partitions.
    #[must_use]
    pub fn is_in_last_partition(&self, node: NodeId) -> bool {
        let last = self.directory.get(PartitionId(self.partitions()));
        self.has_plan() || last.is_none_or(|group| group.member(node).is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, future::poll_fn, task::Poll, time::Duration};

    use futures::future::{join_all, select_all};
    use openraft::ChangeMembers;
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tokio::runtime::Handle;

    use super::*;
    use crate::{ReplicaConfig, change::GroupView};

    // The public changes take a single step, except for moves, which are repeated until they are done.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn leader_completes_an_abandoned_change_of_voters() {
        let folders = [1, 2, 3].map(|id| (NodeId(id), tempfile::tempdir().expect("a folder")));
        let (mut replicas, mut members) = (Vec::new(), Vec::new());
        for (id, folder) in &folders {
            let config = ReplicaConfig::new(*id, "test", tidemill_test_servers::free_address());
            let identity = StoreIdentity::new("test", *id);
            let store = NodeStore::open(folder.path(), &identity, StoreOptions::default());
            members.push(Member {
                id: *id,
                peer: config.peer_listen.to_string(),
                grpc: format!("127.0.0.1:{}", 7000 + id.0),
                http: String::new(),
                voter: true,
            });
            let started = Replica::start(
                config,
                store.expect("a store"),
                Default::default(),
                Handle::current(),
            );
            replicas.push(started.await.expect("started"));
        }
        for made in join_all(replicas.iter().map(|one| one.bootstrap(&members, 1))).await {
            made.expect("created");
        }
        let leading = replicas.iter().map(|replica| {
            let group = replica.group(PartitionId(1)).expect("a partition");
            Box::pin(async move {
                group
                    .leadership()
                    .wait_for(|now| now.is_self)
                    .await
                    .expect("it runs");
                group
            })
        });
        let (group, ..) = select_all(leading).await;
        let joint = group.start_epoch().await.expect("an epoch").index + 1;
        // A majority of three voters need not include this one, so the change has two steps.
        let alone = ChangeMembers::ReplaceAllVoters(BTreeSet::from([group.replica()]));
        let view = GroupView::of(group.raft());
        let mut change = Box::pin(view.write(alone, true));
        // The commit of the first step wakes the change. One more poll would take the second step.
        poll_fn(|context| {
            if group.stats().last_log >= joint {
                return Poll::Ready(());
            }
            assert!(change.as_mut().poll(context).is_pending());
            Poll::Pending
        })
        .await;
        drop(change);
        let wait = group.raft().wait(Some(Duration::from_secs(20)));
        let done = wait.voter_ids([group.replica()], "the second step").await;
        let entry = *done.expect("completed").membership_config.log_id();
        assert_eq!(entry.map(|id| id.index()), Some(joint + 1));
        drop(group);
        join_all(replicas.iter().map(|replica| replica.stop())).await;
    }
}
