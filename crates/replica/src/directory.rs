//! The list of this node's partitions.

mod opening;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Instant,
};

use openraft::async_runtime::WatchReceiver;
use tidemill_proto::peer::v1 as peer;
use tidemill_store::{NodeStore, Space};
use tidemill_types::{DirectoryId, NodeId, PartitionId};
use tokio::sync::{Notify, watch};
use tonic::Status;

use crate::{
    Member, ReplicaConfig, StartError,
    balance::Wishes,
    callers::Callers,
    clock,
    clones::Clones,
    codec::{log_id_to_wire, node_to_wire},
    group::{Group, StoppedGroup},
    handover::Preparation,
    limits::MEMBER_CALL_TIMEOUT,
    network::Peers,
    others::Others,
    placer::Waits,
    plan::{Placement, Plan},
    raft::{Membership, Peer, StoredMembership},
    replica_id::node_of,
    reports::Reports,
    restored::Former,
    room::Shortages,
    seats::Seats,
    space::{self, SpaceWatch},
    standing,
    tasks::Tasks,
    unreachable::Inbound,
};

/// The partitions of this node, each opened when it is first needed. [`Self::close`] empties the list. So if something
/// still refers to it, such as a lingering connection, it keeps no database open.
pub(crate) struct Directory {
    config: ReplicaConfig,
    /// Id of the node's data directory.
    id: DirectoryId,
    peers: Arc<Peers>,
    space: Arc<SpaceWatch>,
    tasks: Tasks,
    groups: RwLock<BTreeMap<PartitionId, Group>>,
    /// Partitions that could not be opened.
    stopped: RwLock<BTreeMap<PartitionId, StoppedGroup>>,
    /// Why replicas cannot be created or deleted.
    hosting_faults: RwLock<BTreeMap<PartitionId, String>>,
    store: RwLock<Option<Arc<NodeStore>>>,
    clock_wrong: AtomicBool,
    /// See [`Replica::set_lacks_key`](crate::Replica::set_lacks_key).
    lacks_key: AtomicBool,
    /// See [`Replica::set_awaits_clocks`](crate::Replica::set_awaits_clocks).
    pub awaits_clocks: AtomicBool,
    /// See [`Replica::set_clock_may_be_behind`](crate::Replica::set_clock_may_be_behind).
    pub clock_may_be_behind: AtomicBool,
    /// See [`Replica::set_time`](crate::Replica::set_time).
    pub time_us: AtomicI64,
    /// See [`crate::hanging`].
    pub disk_hangs: watch::Sender<bool>,
    far_clocks: RwLock<Vec<(NodeId, i64)>>,
    /// Locked while a partition is being opened, because a store must not be opened twice.
    opening: tokio::sync::Mutex<()>,
    is_opened: AtomicBool,
    /// Wakes [`crate::old_copies::check_after_opening`].
    pub replica_opened: Notify,
    excluded: watch::Sender<Option<String>>,
    /// Why this node has not found its cluster yet.
    waits_for: RwLock<Option<String>>,
    others: RwLock<Others>,
    callers: Arc<Callers>,
    former: RwLock<Former>,
    /// Since when no node of the old cluster has answered this node, which was restored from a backup.
    silent_since: RwLock<Option<Instant>>,
    pub wishes: Wishes,
    pub seats: Arc<Seats>,
    pub waits: Waits,
    pub shortages: Shortages,
    pub reports: Reports,
    pub clones: Clones,
    pub inbound: Inbound,
    pub before_transfers: OnceLock<Preparation>,
}

fn write<T>(lock: &RwLock<T>) -> std::sync::RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

fn read<T>(lock: &RwLock<T>) -> std::sync::RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

impl Directory {
    pub fn new(
        config: ReplicaConfig,
        store: Arc<NodeStore>,
        former: Former,
        peers: Arc<Peers>,
        space: Arc<SpaceWatch>,
        tasks: Tasks,
    ) -> Self {
        Self {
            config,
            id: store.id(),
            former: RwLock::new(former),
            silent_since: RwLock::default(),
            peers,
            space,
            tasks,
            groups: RwLock::new(BTreeMap::new()),
            stopped: RwLock::new(BTreeMap::new()),
            hosting_faults: RwLock::default(),
            store: RwLock::new(Some(store)),
            clock_wrong: AtomicBool::new(false),
            lacks_key: AtomicBool::new(false),
            awaits_clocks: AtomicBool::new(false),
            clock_may_be_behind: AtomicBool::new(false),
            time_us: AtomicI64::new(0),
            disk_hangs: watch::Sender::new(false),
            far_clocks: RwLock::default(),
            opening: tokio::sync::Mutex::new(()),
            is_opened: AtomicBool::new(false),
            replica_opened: Notify::new(),
            excluded: watch::Sender::default(),
            waits_for: RwLock::default(),
            others: RwLock::default(),
            callers: Arc::default(),
            wishes: Wishes::default(),
            seats: Arc::default(),
            waits: Waits::default(),
            shortages: Shortages::default(),
            reports: Reports::default(),
            clones: Clones::default(),
            inbound: Inbound::default(),
            before_transfers: OnceLock::new(),
        }
    }

    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Returns the id of this node's data directory.
    pub fn id(&self) -> DirectoryId {
        self.id
    }

    /// Returns a channel with the reason why the other members reject this node, or `None` if they do not. The channel
    /// reports changes.
    pub fn excluded(&self) -> watch::Receiver<Option<String>> {
        self.excluded.subscribe()
    }

    /// Records why the other members reject this node, or `None` if they accept it.
    pub fn set_excluded(&self, why: Option<String>) {
        self.excluded.send_if_modified(|known| {
            let is_changed = *known != why;
            if let Some(why) = why.as_ref().filter(|_| is_changed) {
                tracing::error!(why, "this node does not belong to its cluster");
            }
            *known = why;
            is_changed
        });
    }

    /// Records that the partitions of the data directory are open, so that this node knows whether it has data.
    pub fn set_opened(&self) {
        self.is_opened.store(true, Relaxed);
    }

    /// Records that a member has called this node but expects another data directory. Returns the answer for the caller.
    pub fn note_lost(&self) -> Status {
        if !self.is_opened.load(Relaxed) {
            return Status::unavailable("the node is starting");
        }
        Status::permission_denied(self.why_lost())
    }

    fn why_lost(&self) -> String {
        let node = self.node().0;
        // If this node has data, its own information counts. The caller may belong to another cluster with the same
        // name.
        if !self.members().is_empty() {
            return standing::of_another_cluster(&node.to_string(), &self.config.cluster);
        }
        let lost = standing::lost(node, self.dir().as_deref());
        if self.excluded.borrow().is_none() {
            self.set_excluded(Some(lost.clone()));
        }
        lost
    }

    pub fn waits_for(&self) -> Option<String> {
        read(&self.waits_for).clone()
    }

    pub fn set_waits_for(&self, why: Option<String>) {
        *write(&self.waits_for) = why;
    }

    /// Returns the members of the cluster whose backup this node was restored from.
    pub fn former(&self) -> Former {
        read(&self.former).clone()
    }

    /// Records that this node begins its work after a restore.
    pub fn begin(&self) {
        let mut former = write(&self.former);
        if let Some(dir) = self.dir() {
            former.begin(&dir);
        }
        former.is_new = false;
    }

    /// Records whether a node of the old cluster answers. Returns whether all have been silent for long enough.
    pub fn has_old_cluster_ended(&self, answers: bool) -> bool {
        let mut silent_since = write(&self.silent_since);
        if answers {
            *silent_since = None;
            return false;
        }
        let silent_since = silent_since.get_or_insert_with(Instant::now);
        silent_since.elapsed() >= self.former().silence()
    }

    pub fn callers(&self) -> &Arc<Callers> {
        &self.callers
    }

    pub fn others(&self) -> Others {
        read(&self.others).clone()
    }

    /// Records what this node has found out about the others. Logs only news.
    pub fn set_others(&self, found: Others) {
        let mut known = write(&self.others);
        let news = |found: &'_ [String], known: &[String]| -> Vec<String> {
            let news = found.iter().filter(|text| !known.contains(text));
            news.cloned().collect()
        };
        let strangers = news(&found.strangers, &known.strangers).into_iter();
        for stranger in strangers.chain(news(&found.callers, &known.callers)) {
            tracing::error!("{stranger}; {}", standing::KEEP_ONE_CLUSTER);
        }
        for difference in news(&found.differences, &known.differences) {
            tracing::warn!("{difference}: this setting must be the same on all nodes");
        }
        *known = found;
    }

    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub fn space(&self) -> &Arc<SpaceWatch> {
        &self.space
    }

    /// Reads the disk space now. Returns `None` if that fails, or if the store is closed.
    pub async fn read_space(&self) -> Option<Space> {
        space::read(self.store()?, &self.tasks).await.ok()
    }

    /// Returns whether most nodes disagree with this node's wall clock.
    pub fn is_clock_wrong(&self) -> bool {
        self.clock_wrong.load(Relaxed)
    }

    pub fn set_clock_wrong(&self, is_wrong: bool) {
        self.clock_wrong.store(is_wrong, Relaxed);
    }

    pub fn lacks_key(&self) -> bool {
        self.lacks_key.load(Relaxed)
    }

    pub fn set_lacks_key(&self, lacks_key: bool) {
        self.lacks_key.store(lacks_key, Relaxed);
    }

    pub fn far_clocks(&self) -> Vec<(NodeId, i64)> {
        read(&self.far_clocks).clone()
    }

    pub fn set_far_clocks(&self, far: Vec<(NodeId, i64)>) {
        *write(&self.far_clocks) = far;
    }

    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Returns the store. `None` after [`Self::close`].
    pub fn store(&self) -> Option<Arc<NodeStore>> {
        read(&self.store).clone()
    }

    /// Returns the node's data directory. `None` after [`Self::close`].
    pub fn dir(&self) -> Option<Arc<Path>> {
        self.store().map(|store| Arc::from(store.dir()))
    }

    pub fn get(&self, id: PartitionId) -> Option<Group> {
        read(&self.groups).get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Group> {
        read(&self.groups).values().cloned().collect()
    }

    /// Returns the partitions that could not be opened here.
    pub fn stopped(&self) -> Vec<StoppedGroup> {
        read(&self.stopped).values().cloned().collect()
    }

    /// Returns the partitions that have stopped on this node, or could not be opened.
    pub fn stopped_ids(&self) -> Vec<u32> {
        let (open, unopened) = (self.all(), self.stopped());
        let faulty = open.iter().filter(|group| group.fault().is_some());
        let ids = faulty.map(Group::id);
        let ids = ids.chain(unopened.iter().map(StoppedGroup::id));
        ids.map(|id| id.0.into()).collect()
    }

    /// Returns the numbers of all partitions, with the catalog.
    pub fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..=self.partitions().unwrap_or(0)).map(PartitionId)
    }

    /// Returns why a partition has stopped on this node, or could not be opened.
    pub fn fault(&self, id: PartitionId) -> Option<String> {
        match self.get(id) {
            Some(group) => group.fault(),
            None => Some(read(&self.stopped).get(&id)?.reason().to_owned()),
        }
    }

    /// Returns the last plan that this node has applied.
    pub fn plan(&self) -> Option<Arc<Plan>> {
        self.get(PartitionId::CATALOG)?.shared().plan()
    }

    /// Returns `None` if each node has the partition.
    pub fn placement(&self, id: PartitionId) -> Option<Placement> {
        self.plan()?.partitions.get(&id).cloned()
    }

    /// See [`crate::Replica::nodes_of`].
    pub fn nodes_of(&self, id: PartitionId) -> Vec<NodeId> {
        let Some(placement) = self.placement(id) else {
            return self.voters();
        };
        let complete = placement.all().filter(|id| !placement.is_joining(*id));
        complete.map(node_of).collect()
    }

    /// Returns the nodes that vote in the catalog.
    pub fn voters(&self) -> Vec<NodeId> {
        let members = self.membership().unwrap_or_default();
        members.voter_ids().map(NodeId).collect()
    }

    /// Returns all members except this node.
    pub fn other_members(&self) -> impl Iterator<Item = NodeId> + use<> {
        let own = self.node();
        let members = self.members().into_iter().map(|member| member.id);
        members.filter(move |id| *id != own)
    }

    /// Returns the members as the catalog on this node shows them. `None` if there are none yet.
    pub fn membership(&self) -> Option<Membership> {
        let catalog = self.get(PartitionId::CATALOG)?;
        let metrics = catalog.raft().metrics();
        let membership = metrics
            .borrow_watched()
            .membership_config
            .membership()
            .clone();
        let known = membership.nodes().next().is_some();
        known.then_some(membership)
    }

    /// Returns the members from the log of the catalog. [`Self::membership`] shows a change slightly later.
    pub async fn stored_membership(&self) -> Result<Arc<StoredMembership>, StartError> {
        let catalog = self.open(PartitionId::CATALOG).await?;
        let stored = catalog
            .raft()
            .with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        stored.await.map_err(|error| StartError::Store {
            group: PartitionId::CATALOG,
            reason: error.to_string(),
        })
    }

    /// Returns why this node must reject calls from another node, or `None` if it accepts them. Only committed changes
    /// of the members count.
    pub fn refusal(&self, node: u64, directory: DirectoryId) -> Option<String> {
        let refusal = |members: &Membership| standing::refusal(members, node, directory);
        self.with_committed_members(refusal).flatten()
    }

    /// Returns the nodes that committed changes have removed.
    pub fn removed(&self) -> Vec<NodeId> {
        let ids = |members: &Membership| {
            standing::removed(members)
                .iter()
                .copied()
                .map(NodeId)
                .collect()
        };
        self.with_committed_members(ids).unwrap_or_default()
    }

    /// Returns whether a committed change has made this node a member.
    pub fn has_member(&self, node: u64) -> bool {
        self.with_committed_members(|members| members.get_node(&node).is_some()) == Some(true)
    }

    /// Returns the level of the cluster. Only committed changes of the members count, because a new leader could still
    /// withdraw the others.
    pub fn level(&self) -> u32 {
        let level = self.with_committed_members(standing::level).flatten();
        level.unwrap_or_default()
    }

    /// Returns the origin of the cluster, or 0 if it is not known. Only committed changes of the members count, like for the
    /// level.
    pub fn origin(&self) -> DirectoryId {
        let origin = self.with_committed_members(standing::origin);
        origin.unwrap_or_default()
    }

    /// Returns `None` while the catalog is not open.
    fn with_committed_members<T>(&self, read: impl FnOnce(&Membership) -> T) -> Option<T> {
        let catalog = self.get(PartitionId::CATALOG)?;
        let metrics = catalog.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        Some(read(metrics.committed_membership_config.membership()))
    }

    /// Returns the addresses and the data directory of another member.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        let catalog = self.get(PartitionId::CATALOG)?;
        let metrics = catalog.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        members.get_node(&node.0).cloned()
    }

    /// Waits until the catalog has members.
    pub async fn known(&self) -> Result<(), StartError> {
        let catalog = self.open(PartitionId::CATALOG).await?;
        let wait = catalog.raft().wait(Some(MEMBER_CALL_TIMEOUT));
        let known = wait.metrics(
            |metrics| metrics.membership_config.nodes().next().is_some(),
            "the catalog has members",
        );
        known.await.map(drop).map_err(|error| StartError::Store {
            group: PartitionId::CATALOG,
            reason: error.to_string(),
        })
    }

    pub fn members(&self) -> Vec<Member> {
        let Some(membership) = self.membership() else {
            return Vec::new();
        };
        let voters: Vec<_> = membership.voter_ids().collect();
        membership
            .nodes()
            .map(|(id, node)| Member {
                id: NodeId(*id),
                peer: node.peer.clone(),
                grpc: node.grpc.clone(),
                http: node.http.clone(),
                voter: voters.contains(id),
            })
            .collect()
    }

    /// Returns the number of partitions without the catalog. `None` if this node does not belong to a cluster yet.
    pub fn partitions(&self) -> Option<u16> {
        // Each heartbeat needs this, so it does not copy the members.
        let metrics = self.get(PartitionId::CATALOG)?.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .nodes()
            .map(|(_, node)| node.partitions)
            .max()
    }

    /// Returns the settings of this node that must be the same on all nodes.
    pub fn settings(&self) -> Vec<peer::Setting> {
        let settings = self.config.settings.iter().cloned();
        settings
            .map(|(key, value)| peer::Setting { key, value })
            .collect()
    }

    /// Returns the members from the log of the catalog. While the disk hangs, returns those of [`Self::membership`], because
    /// openraft's core may wait for the disk, and the other nodes would take this one for unreachable.
    async fn membership_for_status(&self) -> Result<Membership, StartError> {
        let mut hangs = self.disk_hangs.subscribe();
        let shown = async {
            hangs.wait_for(|hangs| *hangs).await.ok()?;
            self.membership()
        };
        tokio::select! {
            biased;
            Some(members) = shown => Ok(members),
            stored = Box::pin(self.stored_membership()) => Ok(stored?.membership().clone()),
        }
    }

    pub async fn status(&self) -> Result<peer::StatusResponse, StartError> {
        let members = self.membership_for_status().await?;
        let nodes = || members.nodes();
        Ok(peer::StatusResponse {
            offers_to_lead: self.wishes.offers_to_lead.load(Relaxed) && !self.space.lacks_room(),
            leaders_chosen: self.wishes.are_leaders_chosen(),
            stopping: self.wishes.stopping.load(Relaxed),
            node: self.config.node.0,
            directory: self.id.0,
            partitions: nodes()
                .map(|(_, node)| node.partitions)
                .max()
                .unwrap_or(0)
                .into(),
            nodes: nodes().map(|(id, node)| node_to_wire(*id, node)).collect(),
            voters: members.voter_ids().collect(),
            leaders: self
                .all()
                .iter()
                .map(|group| peer::GroupLeader {
                    group: group.id().0.into(),
                    leader: group.leadership().borrow().leader.map_or(0, |node| node.0),
                    started_with: group.shared().started_with().map(log_id_to_wire),
                    acknowledged: group.shared().acknowledged.known().into_iter().collect(),
                })
                .collect(),
            led: self
                .ids()
                .filter(|id| self.seats.leader(*id).is_some())
                .map(|id| id.0.into())
                .collect(),
            silent: self.peers.reach.silent_ids(),
            disk_low: self.space.is_low(),
            disk_tight: self.space.is_tight(),
            disk_used_percent: self.space.used_percent(),
            disk_hangs: *self.disk_hangs.borrow(),
            missing_bytes: self.shortages.missing_bytes(),
            stopped: self.stopped_ids(),
            wall_clock_us: clock::wall().0,
            time_us: self.time_us.load(Relaxed),
            clock_wrong: self.is_clock_wrong(),
            lacks_key: self.lacks_key(),
            level_min: self.config.levels.min,
            level_max: self.config.levels.max,
            settings: self.settings(),
            grpc_port: self.config.grpc_port.into(),
            http_port: self.config.http_port.into(),
        })
    }
}
