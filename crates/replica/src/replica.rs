//! The replica of a node, with all its partitions.

mod changes;

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
};

use futures::TryStreamExt as _;
use tidemill_proto::peer::v1::peer_service_server::PeerServiceServer;
use tidemill_store::{NodeStore, Space, StoreStats};
use tidemill_types::{
    DirectoryId, NodeId, PartitionId,
    level::{Feature, Levels},
};
use tokio::{net::TcpListener, runtime::Handle, sync::watch, task::AbortHandle, time::timeout};
use tonic::{
    service::{InterceptorLayer, Routes, interceptor::InterceptedService},
    transport::{Server, server::Connected as _},
};

use crate::{
    ChangeError, Group, GroupStats, Leadership, Member, ReplicaConfig, ReplicaStats, StartError,
    StoppedGroup, adding,
    bootstrap::bootstrap,
    clock::{self, OthersClock},
    directory::Directory,
    elsewhere, exclusion, handover, hosting, leaders, level,
    limits::{
        KEEP_ALIVE, PEER_CONNECTIONS_MAX, PEER_MESSAGE_BYTES_MAX, PEER_STREAMS_MAX,
        PEER_WINDOW_BYTES, STOP_TIMEOUT,
    },
    network::{
        CallerCertificate, Notice, PeerChannel, PeerConnection, PeerIdentity, PeerServer, Peers,
        accept_nodes, members_only, recent_members_only,
    },
    old_copies,
    others::{self, Others},
    placer,
    restored::Former,
    snapshot::SnapshotDir,
    space::SpaceWatch,
    tasks::Tasks,
};

/// All partitions of a node, its peer port, and its connections to the other nodes.
///
/// After [`Self::stop`] or [`Self::drain`], the data directory is free as soon as all handles of partitions and of
/// their states are dropped.
pub struct Replica {
    pub(crate) directory: Arc<Directory>,
    address: SocketAddr,
    tasks: Tasks,
    untrusted: watch::Receiver<Vec<String>>,
    server: Mutex<Option<AbortHandle>>,
}

impl Replica {
    /// Opens the stored partitions and serves the peer port. A new node has only an empty catalog. The peer port also
    /// serves `services`, but only to nodes of the same cluster. Raft runs on the current runtime. Connections for
    /// calls to such services ([`Self::peer_channel`]) run on `calls`.
    ///
    /// # Errors
    /// [`StartError`] if a setting is invalid, the port is in use, the catalog or a file of a restore cannot be read, or
    /// this release cannot work at the level of the cluster.
    pub async fn start(
        config: ReplicaConfig,
        store: NodeStore,
        services: Routes,
        calls: Handle,
    ) -> Result<Arc<Self>, StartError> {
        config.check()?;
        let former = Former::read(store.dir()).map_err(StartError::Restore)?;
        let listen_error = |source| StartError::Listen {
            address: config.peer_listen,
            source,
        };
        let listener = TcpListener::bind(config.peer_listen)
            .await
            .map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        SnapshotDir::clear(store.dir()).map_err(|error| StartError::Store {
            group: PartitionId::CATALOG,
            reason: format!("snapshot files: {error}"),
        })?;
        let tasks = Tasks::default();
        let space = Arc::new(SpaceWatch::default());
        let store = Arc::new(store);
        let stored = store.groups();
        let identity = PeerIdentity::new(&config.cluster, config.node, store.id())
            .expect("checked when the replica started")
            .in_process(config.process);
        let peers = Peers::new(
            config.node,
            identity.clone(),
            config.tls.clone(),
            config.heartbeat,
            tasks.clone(),
            calls,
        );
        let peers = Arc::new(peers.at(config.moved.clone()));
        tasks.spawn(Arc::clone(&space).run(Arc::clone(&store), tasks.clone()));
        let directory = Directory::new(config, store, former, peers, space, tasks.clone());
        let directory = Arc::new(directory);
        tasks.spawn(handover::while_unfit(Arc::clone(&directory)));
        tasks.spawn(crate::hanging::watch(Arc::clone(&directory)));
        tasks.spawn(crate::unreachable::watch(Arc::clone(&directory)));
        tasks.spawn(elsewhere::follow(Arc::clone(&directory)));
        tasks.spawn(exclusion::watch(Arc::clone(&directory)));
        tasks.spawn(crate::strays::remove(Arc::clone(&directory)));
        tasks.spawn(leaders::log_changes(Arc::clone(&directory)));
        tasks.spawn(others::watch(Arc::clone(&directory)));
        tasks.spawn(old_copies::check_after_opening(Arc::clone(&directory)));
        let groups = Arc::clone(&directory);
        tasks.spawn(crate::change::complete_abandoned(move || groups.all()));
        let (found, untrusted) = watch::channel(Vec::new());
        tasks.spawn(crate::untrusted::watch(Arc::clone(&directory), found));
        let replica = Self {
            untrusted,
            directory: Arc::clone(&directory),
            address,
            tasks,
            server: Mutex::new(None),
        };
        // Serve the port first, because other nodes may already be waiting for these partitions.
        replica.serve(listener, services, identity);
        let opened = async {
            directory.open(PartitionId::CATALOG).await?;
            level::check(&directory).await?;
            for group in stored {
                directory.open_or_stop(group).await?;
            }
            directory
                .open_all(directory.partitions().unwrap_or(0))
                .await
        }
        .await;
        if let Err(error) = opened {
            replica.stop().await;
            return Err(error);
        }
        directory.set_opened();
        if let Some(copies) = directory.config().accept_old_copies.clone() {
            let compare = old_copies::compare(Arc::clone(&directory), copies);
            replica.tasks.spawn(compare);
        }
        replica.tasks.spawn(hosting::run(Arc::clone(&directory)));
        replica.tasks.spawn(placer::run(Arc::clone(&directory)));
        replica
            .tasks
            .spawn(elsewhere::announce(Arc::clone(&directory)));
        replica.tasks.spawn(level::follow(directory));
        Ok(Arc::new(replica))
    }

    fn serve(&self, listener: TcpListener, services: Routes, identity: PeerIdentity) {
        let own = PeerServiceServer::new(PeerServer::new(Arc::clone(&self.directory)))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let own = InterceptedService::new(own, members_only(Arc::clone(&self.directory)));
        let is_member = InterceptorLayer::new(recent_members_only(Arc::clone(&self.directory)));
        let services = Routes::from(services.into_axum_router().layer(is_member));
        let config = self.directory.config();
        let (cluster, tls) = (config.cluster.clone(), config.tls.as_ref());
        let directory = Arc::clone(&self.directory);
        let on_notice = move |notice: Notice, from: IpAddr| others::hear(&directory, &notice, from);
        let incoming = accept_nodes(
            listener,
            PEER_CONNECTIONS_MAX,
            tls.map(|tls| tls.port.clone()),
            tls.and_then(|tls| tls.handshakes.clone()),
            self.directory.peers().plain(),
            Arc::new(on_notice),
            move |from, certificate| {
                PeerConnection::new(from.ip(), CallerCertificate::new(&cluster, certificate))
            },
        );
        let directory = Arc::clone(&self.directory);
        let incoming = incoming.map_ok(move |connection| {
            let revoked = connection.connect_info().revoked(Arc::clone(&directory));
            connection.until(Box::pin(revoked))
        });
        let directory = Arc::clone(&self.directory);
        let callers = Arc::clone(directory.callers());
        let guard = identity.guard(callers, move || directory.note_lost());
        let serve = Server::builder()
            .layer(InterceptorLayer::new(guard))
            .max_concurrent_streams(PEER_STREAMS_MAX)
            .initial_connection_window_size(PEER_WINDOW_BYTES)
            // On a busy machine, many calls time out at once. The default of 20 closes the connection then.
            .http2_max_pending_accept_reset_streams(Some(PEER_STREAMS_MAX as usize))
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .http2_keepalive_timeout(Some(KEEP_ALIVE))
            .add_routes(services.add_service(own))
            .serve_with_incoming_shutdown(incoming, self.tasks.stopped());
        let task = self.tasks.spawn_stopping(async move {
            if let Err(error) = serve.await {
                tracing::error!(%error, "peer port ended");
            }
        });
        *self.server.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
    }

    /// Returns the address of the peer port.
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.directory.node()
    }

    /// Returns the random id that the node's data directory got when it was created.
    #[must_use]
    pub fn directory_id(&self) -> DirectoryId {
        self.directory.id()
    }

    /// Creates the cluster: the catalog and the partitions 1 to `partitions`, all with the same members. Every member
    /// must call this with the same list, at any time and as often as it likes. The call succeeds once all members run.
    /// If the cluster already exists, it changes nothing.
    ///
    /// # Errors
    /// [`ChangeError`]. It is `Excluded` if this node has lost its data.
    pub async fn bootstrap(&self, members: &[Member], partitions: u16) -> Result<(), ChangeError> {
        let made = bootstrap(&self.directory, members, partitions, true).await;
        self.note_exclusion(made)
    }

    /// Does the same, but only finds the cluster, and never creates one.
    ///
    /// # Errors
    /// [`ChangeError`]. It is `Unavailable` with the next steps if no member has any data.
    pub async fn find_cluster(
        &self,
        members: &[Member],
        partitions: u16,
    ) -> Result<(), ChangeError> {
        let found = bootstrap(&self.directory, members, partitions, false).await;
        self.note_exclusion(found)
    }

    /// Checks whether the cluster of the node at `via` (its peer address) has added this node. If so, opens its
    /// partitions. Does not change the cluster: only an operator can add members, so a removed node cannot return by
    /// itself.
    ///
    /// # Errors
    /// [`ChangeError`]. It is `Unavailable` until the node is added, and `Excluded` if it cannot be added.
    pub async fn await_adding(&self, via: &str) -> Result<(), ChangeError> {
        let added = adding::await_adding(&self.directory, via).await;
        self.note_exclusion(added)
    }

    fn note_exclusion(&self, result: Result<(), ChangeError>) -> Result<(), ChangeError> {
        match &result {
            Ok(()) => {
                // With a plan, a removed node still finds its old cluster.
                if !self.has_plan() || self.member(self.node()).is_some() {
                    self.directory.set_excluded(None);
                }
                self.directory.set_waits_for(None);
            }
            Err(ChangeError::Excluded(why)) => self.directory.set_excluded(Some(why.clone())),
            Err(error) => self.directory.set_waits_for(Some(error.to_string())),
        }
        result
    }

    /// Returns why this node has not found its cluster yet. `None` if it belongs to one.
    #[must_use]
    pub fn waits_for(&self) -> Option<String> {
        // The leaders may open the partitions here after the last attempt to find the cluster has failed.
        self.directory
            .waits_for()
            .filter(|_| !self.has_its_partitions())
    }

    /// Returns whether this node belongs to a cluster, and has opened its partitions or knows the plan for them.
    #[must_use]
    pub fn has_its_partitions(&self) -> bool {
        if self.has_plan() {
            return self.member(self.node()).is_some() || self.exclusion().is_some();
        }
        let opened = self.groups().len() + self.stopped_groups().len();
        let partitions = usize::from(self.partitions());
        partitions > 0 && opened > partitions
    }

    /// Returns true if this node was restored from a backup, to replace the old cluster.
    #[must_use]
    pub fn was_restored(&self) -> bool {
        self.directory.former().restored_at.is_some()
    }

    /// Returns what this node has found out about the others. It asks them every few seconds.
    #[must_use]
    pub fn others(&self) -> Others {
        self.directory.others()
    }

    /// Returns a sentence for each member whose certificate this node does not accept.
    #[must_use]
    pub fn untrusted(&self) -> Vec<String> {
        self.untrusted.borrow().clone()
    }

    /// Returns whether this node was restored from a backup and must wait, because another cluster with the same name could
    /// do the same work.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.directory.former().is_new
    }

    /// Asks the other nodes now. If the old cluster has been silent for long enough, this node begins its work after a
    /// restore.
    pub async fn ask_others(&self) {
        others::ask_all(&self.directory).await;
        let is_alone = !self.hears_old_cluster() && !self.members().is_empty();
        if self.is_held() && self.directory.has_old_cluster_ended(!is_alone) {
            self.directory.begin();
        }
    }

    /// Returns whether the last search found a program that keeps a restored node waiting.
    #[must_use]
    pub fn hears_old_cluster(&self) -> bool {
        // The backup does not name the nodes that have joined after it, but they call this one.
        let Others {
            strangers, callers, ..
        } = self.others();
        // A thief of an old node has its keys, and can call under any id and from any address.
        let is_called = !callers.is_empty() && self.directory.former().foreign.is_empty();
        !strangers.is_empty() || is_called
    }

    /// Returns why the other members reject this node. `None` if no member has rejected it.
    #[must_use]
    pub fn exclusion(&self) -> Option<String> {
        self.directory.excluded().borrow().clone()
    }

    /// Waits until the other members reject this node, because it was removed, has lost its data or is a clone. Returns the reason.
    pub async fn excluded(&self) -> String {
        let mut excluded = self.directory.excluded();
        loop {
            let why = excluded.borrow_and_update().clone();
            if let Some(why) = why {
                return why;
            }
            if excluded.changed().await.is_err() {
                // This cannot happen while the replica exists.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the members of the cluster, ordered by id. Empty if this node does not belong to a cluster yet.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.directory.members()
    }

    /// Returns the number of partitions, without the catalog, that is stored in the data directory. 0 if the directory
    /// is new.
    ///
    /// # Errors
    /// [`StartError`] if the catalog cannot be read.
    pub async fn stored_partitions(&self) -> Result<u16, StartError> {
        let stored = self.directory.stored_membership().await?;
        let nodes = stored.membership().nodes();
        Ok(nodes.map(|(_, node)| node.partitions).max().unwrap_or(0))
    }

    /// Returns the number of partitions without the catalog. 0 if this node does not belong to a cluster yet.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.directory.partitions().unwrap_or(0)
    }

    /// Returns whether all members of the cluster know a feature. Until then, do not write anything that needs it. The
    /// answer never changes back.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.level() >= feature.level()
    }

    /// Returns the level of the cluster; see `tidemill_types::level`. 0 if this node does not belong to a cluster yet.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.directory.level()
    }

    /// Returns the origin of the cluster, by which it differs from others with the same name. 0 if it is not known.
    #[must_use]
    pub fn origin(&self) -> DirectoryId {
        self.directory.origin()
    }

    /// Returns the levels of a cluster in which this node can work.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.directory.config().levels
    }

    /// Returns a channel that contains the leader of a partition and reports changes, also if this node has no working replica.
    #[must_use]
    pub fn leadership(&self, id: PartitionId) -> watch::Receiver<Leadership> {
        self.directory.seats.watch(id)
    }

    /// Returns a partition if it is open on this node.
    #[must_use]
    pub fn group(&self, id: PartitionId) -> Option<Group> {
        self.directory.get(id)
    }

    /// Returns all open partitions of this node, ordered by number.
    #[must_use]
    pub fn groups(&self) -> Vec<Group> {
        self.directory.all()
    }

    /// Returns the partitions that could not be opened on this node because their stored data is damaged, ordered by
    /// number.
    #[must_use]
    pub fn stopped_groups(&self) -> Vec<StoppedGroup> {
        self.directory.stopped()
    }

    /// Returns a member of the cluster.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.members().into_iter().find(|member| member.id == node)
    }

    /// Returns a connection to another member's peer port, for calls to the `services` that it passed to
    /// [`Self::start`]. The connection is made at the first call, and again after a failure. Give each call a deadline.
    #[must_use]
    pub fn peer_channel(&self, node: NodeId) -> Option<PeerChannel> {
        let peer = self.directory.peer(node)?;
        let link = self.directory.peers().link(node.0, &peer);
        Some(link.calls.clone())
    }

    /// Returns another such connection, on which a stream that nobody reads delays no other one.
    #[must_use]
    pub fn watch_channel(&self, node: NodeId) -> Option<PeerChannel> {
        let peer = self.directory.peer(node)?;
        Some(self.directory.peers().link(node.0, &peer).watches.clone())
    }

    /// Returns the statistics of all partitions and connections.
    #[must_use]
    pub fn stats(&self) -> ReplicaStats {
        let stats = |id| {
            let (own, fault) = (self.group(id), self.directory.fault(id));
            GroupStats {
                id,
                leader: self.directory.seats.leader(id),
                is_absent: own.is_none() && fault.is_none(),
                fault,
                ..own.map(|own| own.stats()).unwrap_or_default()
            }
        };
        let groups: Vec<_> = self.directory.ids().map(stats).collect();
        let mut peers = self.directory.peers().stats();
        for peer in &mut peers {
            let lags = groups.iter().flat_map(|group| &group.lags);
            let lags = lags.filter(|(node, _)| *node == peer.id);
            peer.lag = lags.map(|(_, lag)| *lag).max().unwrap_or(0);
        }
        ReplicaStats { groups, peers }
    }

    /// Returns the statistics of the store, such as its syncs. `None` after the replica has stopped.
    #[must_use]
    pub fn store_stats(&self) -> Option<StoreStats> {
        Some(self.directory.store()?.stats())
    }

    /// Returns the free disk space as it was last read, which happens twice a second. If it is low, reject new work.
    /// `None` after the replica has stopped, or if the operating system returns an error.
    #[must_use]
    pub fn space(&self) -> Option<Space> {
        self.directory.store().and(self.directory.space().last())
    }

    /// Completes when [`space`](Self::space) has been read again. Waits for as long as the disk hangs, and for ever after
    /// the replica has stopped.
    pub async fn next_space_check(&self) {
        self.directory.space().next_check().await;
    }

    /// Asks the other members for their wall clock time. Returns the times of those that answer.
    pub async fn clocks_of_others(&self) -> Vec<OthersClock> {
        clock::of_others(&self.directory).await
    }

    /// Sets which other nodes have a clock that is far from those of most nodes, and by how many microseconds it is ahead.
    pub fn set_far_clocks(&self, far: Vec<(NodeId, i64)>) {
        self.directory.set_far_clocks(far);
    }

    /// Returns the last value that was passed to [`set_far_clocks`](Self::set_far_clocks).
    #[must_use]
    pub fn far_clocks(&self) -> Vec<(NodeId, i64)> {
        self.directory.far_clocks()
    }

    /// Sets whether most nodes disagree with this node's wall clock. While this is true, the node transfers its
    /// leaderships.
    pub fn set_clock_wrong(&self, is_wrong: bool) {
        self.directory.set_clock_wrong(is_wrong);
    }

    /// Sets whether this node lacks the key for secrets. While it does, it transfers the leadership of the catalog.
    pub fn set_lacks_key(&self, lacks_key: bool) {
        self.directory.set_lacks_key(lacks_key);
    }

    /// Returns the last value that was passed to [`set_clock_wrong`](Self::set_clock_wrong).
    #[must_use]
    pub fn is_clock_wrong(&self) -> bool {
        self.directory.is_clock_wrong()
    }

    /// Transfers all leaderships of this node to voters that are up to date, then stops.
    pub async fn drain(&self) {
        self.transfer_all().await;
        self.stop().await;
    }

    /// Transfers the leaderships of this node to others. Returns when they lead, or when that takes too long.
    pub async fn transfer_all(&self) {
        let groups = self.groups();
        let all = groups
            .iter()
            .map(|group| handover::at_drain(&self.directory, group));
        futures::future::join_all(all).await;
    }

    /// Stops immediately, without transferring leaderships. Further calls do nothing.
    pub async fn stop(&self) {
        // Stop openraft first. This ends the append streams, which would otherwise keep connections to the port open.
        self.directory.close().await;
        self.tasks.stop();
        if timeout(STOP_TIMEOUT, self.tasks.ended()).await.is_err() {
            tracing::debug!("calls to the peer port were still open");
            let server = self
                .server
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            if let Some(server) = server {
                server.abort();
            }
            // The remaining tasks only wait until their connections have closed.
            if timeout(STOP_TIMEOUT, self.tasks.ended()).await.is_err() {
                tracing::warn!("some tasks have not ended");
            }
        }
    }
}

impl Drop for Replica {
    /// Ends the background tasks. openraft's tasks end when the last handle of their partition is dropped.
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

pub(crate) fn not_a_member() -> ChangeError {
    ChangeError::Unavailable("this node is not part of a cluster".to_owned())
}
