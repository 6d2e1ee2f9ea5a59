//! Replaces `crates/replica/src/directory.rs`: the replicas of one process. The production code of `hosting.rs` and
//! `placer.rs` uses it, so its names are those of production.

pub(crate) mod members;
pub(crate) mod planning;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use tidemill_types::{NodeId, PartitionId};
use tokio::sync::watch;

use crate::{
    NodeStore, Planted, ReplicaConfig, StartError, StoreError, Violation,
    group::{Group, Leadership},
    network::{Identity, Links, Network},
    placer::Waits,
    plan::{Duty, Nodes, Plan},
    platform::run_blocking,
    raft::{Peer, StoredMembership},
    run,
    shared::Shared,
    space::SpaceWatch,
    tasks::Tasks,
    world::{Actors, lock},
};

/// The replicas of one process.
pub(crate) struct Directory {
    pub identity: Identity,
    /// Number of partitions besides the catalog.
    pub partitions: u16,
    pub config: ReplicaConfig,
    pub store: Arc<NodeStore>,
    pub links: Arc<Links>,
    pub space: Arc<SpaceWatch>,
    pub tasks: Tasks,
    pub actors: Actors,
    pub seats: Seats,
    pub waits: Waits,
}

/// The open replicas, and the leaders of all partitions.
pub(crate) struct Seats {
    groups: Mutex<BTreeMap<PartitionId, Group>>,
    links: Arc<Links>,
}

impl Seats {
    pub fn new(links: Arc<Links>) -> Self {
        let groups = Mutex::default();
        Self { groups, links }
    }

    /// Only for the catalog, which is always open.
    pub fn watch(&self, id: PartitionId) -> watch::Receiver<Leadership> {
        lock(&self.groups)[&id].leadership()
    }

    pub fn leader(&self, id: PartitionId) -> Option<NodeId> {
        let own = lock(&self.groups).get(&id).map(Group::leadership);
        let own = own.and_then(|own| own.borrow().leader);
        own.or_else(|| self.links.announced(id).map(NodeId))
    }
}

pub(crate) struct Peers<'a> {
    pub reach: Reach<'a>,
}

pub(crate) struct Reach<'a>(&'a Links);

impl Reach<'_> {
    /// Unlike production, this knows at once that a process has ended.
    pub fn silence_of(&self, node: NodeId) -> Duration {
        if self.0.is_up(node.0) {
            Duration::ZERO
        } else {
            Duration::MAX
        }
    }
}

impl Directory {
    pub fn node(&self) -> NodeId {
        NodeId(self.identity.id)
    }

    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    pub fn peers(&self) -> Peers<'_> {
        let reach = Reach(&self.links);
        Peers { reach }
    }

    /// Knows only the disk of this node. So the placer also tries moves to other nodes whose disks are full.
    pub fn is_disk_low(&self, node: NodeId) -> bool {
        node == self.node() && self.space.is_low()
    }

    /// No operator reads a status here.
    #[allow(clippy::unused_self)] // same signature as in production
    pub fn set_hosting_fault(&self, _: PartitionId, _: Option<String>) {}

    /// Simulated snapshots always fit.
    #[allow(clippy::unused_self)] // same signature as in production
    pub fn shortage(&self, _: NodeId, _: PartitionId) -> Option<String> {
        None
    }

    /// A stopped replica is a violation, which ends the run.
    #[allow(clippy::unused_self)] // same signature as in production
    pub fn has_stopped(&self, _: NodeId, _: PartitionId) -> bool {
        false
    }

    pub fn get(&self, id: PartitionId) -> Option<Group> {
        lock(&self.seats.groups).get(&id).cloned()
    }

    pub fn catalog(&self) -> Group {
        self.get(PartitionId::CATALOG)
            .expect("the catalog is opened first, and never leaves")
    }

    /// Returns a partition that has stopped here, and the reason.
    pub fn first_fault(&self) -> Option<(PartitionId, String)> {
        let groups = lock(&self.seats.groups);
        groups
            .iter()
            .find_map(|(id, group)| Some((*id, group.fault()?)))
    }

    /// Returns the last plan that this process has applied.
    pub fn plan(&self) -> Option<Arc<Plan>> {
        self.get(PartitionId::CATALOG)?.shared().plan()
    }

    fn membership(&self) -> Arc<StoredMembership> {
        let metrics = self.catalog().raft().metrics();
        Arc::clone(&metrics.borrow_watched().membership_config)
    }

    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.membership().membership().get_node(&node.0).cloned()
    }

    /// Returns the nodes that vote in the catalog.
    pub fn voters(&self) -> Nodes {
        self.membership().voter_ids().map(NodeId).collect()
    }

    /// Runs a call that waits for the disk. The process can crash before and after it.
    pub async fn on_store<T: Send + 'static>(
        &self,
        group: PartitionId,
        call: impl FnOnce(&NodeStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StartError> {
        let store = Arc::clone(&self.store);
        let result = run_blocking(move || call(&store)).await;
        let result = result.expect("simulated calls have no thread that could fail");
        result.map_err(|error| Group::not_opened(group, &error))
    }

    /// Opens a partition if this node has a replica of it.
    pub async fn open_or_stop(&self, id: PartitionId) -> Result<(), StartError> {
        if self.get(id).is_some() {
            return Ok(());
        }
        let (node, local, plan) = (self.node(), self.store.disk().replica(id), self.plan());
        let placement = plan.as_ref().and_then(|plan| plan.partitions.get(&id));
        if placement.map_or(0, |placed| placed.version) < local.generation {
            run::count("replicas that are newer than their node's plan");
        }
        match placement.map_or(Duty::Keep, |placed| placed.duty(node, local.generation)) {
            Duty::Keep if !local.is_deleted => return self.open(id, local.generation).await,
            Duty::Keep | Duty::Delete | Duty::Create(_) => {}
            // No simulated disk is an old copy.
            Duty::Lost => run::violate(Violation::new(
                "no Raft group stops",
                format!(
                    "partition {id}: node {node} has {local:?}, so it has lost its part of {placement:?}"
                ),
            )),
        }
        Ok(())
    }

    pub async fn open(&self, id: PartitionId, generation: u32) -> Result<(), StartError> {
        let mut own = self.identity;
        if !run::planted(Planted::ReplicaIdReused) {
            own.generation = generation;
        }
        run::on_open(id, own, self.store.disk().erasures(id));
        let shared = Arc::new(Shared::new(id, self.config.snapshot.bytes));
        let network = Network::new(id, own, Arc::clone(&self.links), shared);
        let (config, store, space) = (&self.config, &self.store, Arc::clone(&self.space));
        let opened = Group::open(
            id,
            own.replica(),
            config,
            store,
            network,
            space,
            &self.tasks,
        );
        let group = opened.await?;
        self.actors.start(&group);
        lock(&self.seats.groups).insert(id, group);
        Ok(())
    }

    /// Stops a replica that leaves this node. Returns whether it was open.
    pub async fn remove(&self, id: PartitionId) -> bool {
        let Some(group) = lock(&self.seats.groups).remove(&id) else {
            return false;
        };
        self.actors.stop(id);
        group.close().await;
        true
    }
}
