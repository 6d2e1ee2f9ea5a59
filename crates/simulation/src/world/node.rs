//! A simulated node: its disk, and the process that runs on it.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use tidemill_core::{
    Rows as _,
    command::{CatalogCommand, CatalogReply, PartitionCommand, PartitionReply},
};
use tidemill_leader::actor::{AskError, PartitionHandle, Supervised};
use tidemill_node::metrics::Metrics;
use tidemill_replica::SnapshotPolicy;
use tidemill_types::{NodeId, PartitionId};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::Instant,
};

use super::{Actors, BEGIN_MS, Outbox, Report, lock};
use crate::{
    LogEntry, NodeStore, Options, ReplicaConfig,
    directory::{Directory, Seats},
    group::Group,
    hosting,
    network::{Body, Identity, Links, Server},
    placer,
    raft::Peer,
    replica_id::node_of,
    run,
    store::{Crash, Disk},
    tasks::Tasks,
};

/// Maximum number of turns of a process's tasks between two messages that arrived during a pause.
const TURNS_BETWEEN_MAX: u64 = 40;
/// Number of log entries between two snapshots. It is small, so that a node that was away needs a snapshot.
const SNAPSHOT_ENTRIES: u64 = 60;
const KEEP_ENTRIES: u64 = 12;
const SNAPSHOT_BYTES: u64 = 48 * 1024;

/// A simulated node.
pub(super) struct Node {
    pub id: u64,
    pub disk: Arc<Disk>,
    /// Number of processes started so far.
    pub process: u64,
    running: Option<Process>,
    is_paused: bool,
    /// Whether the machine has stopped for good.
    pub is_gone: bool,
    /// Whether the process must end because of a panic.
    pub must_end: bool,
    /// Error of the wall clock, in milliseconds.
    pub skew_ms: i64,
    clock: Arc<AtomicI64>,
    pub faults_are_over: Arc<AtomicBool>,
}

pub(super) struct Process {
    /// Dropped first, which ends all tasks.
    pub(super) runtime: Runtime,
    /// The process's own clock when the simulated time was `begun_ms`.
    begun: Instant,
    begun_ms: u64,
    /// The simulated time until which the process has run.
    ran_ms: u64,
    store: Arc<NodeStore>,
    /// The task that opens the partitions. It first applies the entries that are known to be committed. This can take a
    /// while, and waits while the disk is full.
    opening: Option<JoinHandle<Result<Arc<Server>, String>>>,
    opened: Option<Arc<Server>>,
    waiting: Vec<(u64, Body)>,
}

impl Node {
    pub fn new(id: u64) -> Self {
        Self {
            id,
            disk: Arc::new(Disk::new()),
            process: 0,
            running: None,
            is_paused: false,
            is_gone: false,
            must_end: false,
            skew_ms: 0,
            clock: Arc::default(),
            faults_are_over: Arc::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn must_end(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|process| self.must_end || process.store.has_stopped())
    }

    /// Reads entries of a partition's log, including those that are not written yet: a leader can apply an entry as
    /// soon as its followers have synced it, even if its own disk has not.
    pub fn log(&self, group: PartitionId, from: u64, to: u64) -> Result<Vec<LogEntry>, String> {
        let Some(process) = &self.running else {
            return Ok(Vec::new());
        };
        let log = process.store.log(group);
        let Some(first) = log.first_index() else {
            return Ok(Vec::new());
        };
        log.read(from.max(first), to, usize::MAX)
            .map_err(|error| error.to_string())
    }

    pub fn snapshots_installed(&self, group: PartitionId) -> u64 {
        self.group(group)
            .map_or(0, |own| own.shared().snapshots_installed.load(SeqCst))
    }

    /// Returns the node's replica of a partition, if it is open.
    pub fn group(&self, group: PartitionId) -> Option<Group> {
        self.serving()?.1.directory.get(group)
    }

    /// Returns why a Raft group has stopped. Ignores this if the process must end anyway.
    pub fn fault(&self) -> Option<String> {
        let process = self.running.as_ref().filter(|_| !self.must_end())?;
        let (group, fault) = process.opened.as_ref()?.directory.first_fault()?;
        Some(format!("node {}, group {group}: {fault}", self.id))
    }

    pub fn start(
        &mut self,
        now_ms: u64,
        options: &Options,
        links: Arc<Links>,
        outbox: Outbox,
        metrics: Arc<Metrics>,
    ) -> Result<(), String> {
        self.process += 1;
        self.must_end = false;
        self.is_paused = false;
        self.set_clock(now_ms);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .map_err(|error| error.to_string())?;
        let in_runtime = runtime.enter();
        let store = NodeStore::of(&self.disk).map_err(|error| error.to_string())?;
        let store = Arc::new(store);
        let directory = Directory {
            identity: Identity::of(self.id, &self.peer()),
            partitions: options.groups,
            config: config(self.id),
            store: Arc::clone(&store),
            seats: Seats::new(Arc::clone(&links)),
            links,
            space: Arc::default(),
            tasks: Tasks::default(),
            waits: placer::Waits::default(),
            actors: Actors {
                node: self.id,
                process: self.process,
                clock: Arc::clone(&self.clock),
                faults_are_over: Arc::clone(&self.faults_are_over),
                outbox,
                metrics,
                catalog: OnceLock::new(),
                partitions: Mutex::default(),
            },
        };
        let opening = tokio::spawn(open(Arc::new(directory), options.moves));
        drop(in_runtime);
        let begun = runtime.block_on(async { Instant::now() });
        self.running = Some(Process {
            runtime,
            begun,
            begun_ms: now_ms,
            ran_ms: now_ms,
            store,
            opening: Some(opening),
            opened: None,
            waiting: Vec::new(),
        });
        Ok(())
    }

    /// Creates the Raft groups, all with these members.
    pub fn bootstrap(&mut self, members: &BTreeMap<u64, Peer>) {
        let Some((process, opened)) = self.serving() else {
            return;
        };
        let _in_runtime = process.runtime.enter();
        for group in (0..=opened.directory.partitions).filter_map(|id| self.group(PartitionId(id)))
        {
            let (raft, members) = (group.raft().clone(), members.clone());
            tokio::spawn(async move {
                if let Err(error) = raft.initialize(members).await {
                    run::trace_text(|| format!("not initialized: {error}"));
                }
            });
        }
    }

    fn set_clock(&self, now_ms: u64) {
        let now = BEGIN_MS + i64::try_from(now_ms).unwrap_or(i64::MAX) + self.skew_ms;
        self.clock.store(now, SeqCst);
    }

    /// Queues a message. A paused process reads it after the pause.
    pub fn receive(&mut self, from: u64, body: Body) {
        if let Some(process) = &mut self.running {
            process.waiting.push((from, body));
        }
    }

    /// Runs the process until the simulated time `now_ms`.
    pub fn run(&mut self, now_ms: u64) {
        self.set_clock(now_ms);
        let Some(process) = self.running.as_mut().filter(|_| !self.is_paused) else {
            return;
        };
        let slept = now_ms.saturating_sub(process.ran_ms + 1);
        process.ran_ms = now_ms;
        let until = process.begun + Duration::from_millis(now_ms - process.begun_ms);
        let waiting = std::mem::take(&mut process.waiting);
        let server = process.opened.as_ref();
        let take = |(from, body)| {
            if let Some(server) = server {
                server.take(from, body);
            }
        };
        process.runtime.block_on(async {
            let mut waiting = waiting.into_iter();
            if slept > 0 {
                // After a pause, the process reads some waiting messages before its overdue timers fire, all at once.
                let before = run::between(0, waiting.len() as u64) as usize;
                waiting.by_ref().take(before).for_each(&take);
                tokio::time::advance(Duration::from_millis(slept)).await;
            }
            for message in waiting {
                take(message);
                if slept > 0 {
                    // The process reads its connections one by one, and its tasks run in between.
                    for _ in 0..run::between(0, TURNS_BETWEEN_MAX) {
                        tokio::task::yield_now().await;
                    }
                }
            }
            tokio::time::sleep_until(until).await;
        });
    }

    /// Returns true once, when the partitions are open.
    pub fn has_opened(&mut self) -> Result<bool, String> {
        let Some(process) = &mut self.running else {
            return Ok(false);
        };
        let is_finished = |opening: &JoinHandle<_>| opening.is_finished();
        if !process.opening.as_ref().is_some_and(is_finished) {
            return Ok(false);
        }
        let opening = process.opening.take().expect("checked above");
        match process.runtime.block_on(opening) {
            Ok(Ok(opened)) => {
                process.opened = Some(opened);
                Ok(true)
            }
            // If the disk has failed, the process must end anyway. A panic is reported by `check_node`.
            Ok(Err(_)) if process.store.has_stopped() => Ok(false),
            Err(_) => Ok(false),
            Ok(Err(error)) => Err(error),
        }
    }

    pub(super) fn serving(&self) -> Option<(&Process, &Arc<Server>)> {
        let process = self.running.as_ref()?;
        Some((process, process.opened.as_ref()?))
    }

    /// Returns whether all partitions are open.
    pub fn is_serving(&self) -> bool {
        self.serving().is_some()
    }

    pub fn pause(&mut self) -> bool {
        let pauses = self.is_running() && !self.is_paused;
        self.is_paused |= pauses;
        pauses
    }

    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Ends the process. The disk keeps what is written or synced, depending on `crash`.
    pub fn end(&mut self, crash: Crash) {
        self.drop_process();
        self.disk.crash(crash);
    }

    /// Replaces the disk by an empty one.
    pub fn lose_disk(&mut self) {
        self.end(Crash::PowerCut);
        self.disk = Arc::new(Disk::new());
    }

    /// Returns the node's entry in the list of members.
    pub fn peer(&self) -> Peer {
        Peer {
            directory: self.disk.id,
            ..Peer::default()
        }
    }

    pub fn drop_process(&mut self) {
        self.is_paused = false;
        if let Some(process) = self.running.take() {
            // Drop the tasks first, and then the handles that they use.
            drop(process.runtime);
        }
    }

    pub fn ask(
        &mut self,
        group: PartitionId,
        command: PartitionCommand,
        outbox: &Outbox,
        report: impl FnOnce(Result<PartitionReply, AskError>) -> Report + Send + 'static,
    ) {
        let Some((process, opened)) = self.serving() else {
            return;
        };
        let Some(handle) = opened.directory.actors.get(group) else {
            let leader = opened.directory.seats.leader(group);
            let report = report(Err(AskError::NotLeader { leader }));
            return lock(outbox).push((self.id, self.process, group, report));
        };
        self.ask_group(&process.runtime, handle, command, outbox, report);
    }

    pub fn ask_catalog(
        &mut self,
        command: CatalogCommand,
        outbox: &Outbox,
        report: impl FnOnce(Result<CatalogReply, AskError>) -> Report + Send + 'static,
    ) {
        let Some((process, opened)) = self.serving() else {
            return;
        };
        let handle = opened.directory.actors.catalog.get();
        let handle = handle.expect("the catalog is open").clone();
        self.ask_group(&process.runtime, handle, command, outbox, report);
    }

    fn ask_group<D: Supervised>(
        &self,
        runtime: &Runtime,
        handle: PartitionHandle<D>,
        command: D::Command,
        outbox: &Outbox,
        report: impl FnOnce(Result<D::Reply, AskError>) -> Report + Send + 'static,
    ) {
        let (outbox, group) = (Arc::clone(outbox), handle.partition());
        let (node, number) = (self.id, self.process);
        let _in_runtime = runtime.enter();
        tokio::spawn(async move {
            let answer = handle.ask(command).await;
            lock(&outbox).push((node, number, group, report(answer)));
        });
    }

    /// Reads a row like a client. Reports nothing if this node cannot serve the read.
    pub fn read(&mut self, group: PartitionId, key: Bytes, outbox: &Outbox, request: usize) {
        let Some((process, opened)) = self.serving() else {
            return;
        };
        let Some(handle) = opened.directory.actors.get(group) else {
            return;
        };
        let outbox = Arc::clone(outbox);
        let (node, number) = (self.id, self.process);
        let _in_runtime = process.runtime.enter();
        tokio::spawn(async move {
            if let Ok(reader) = handle.system().read().await {
                let is_there = matches!(reader.get(&key), Ok(Some(_)));
                let report = Report::Found { request, is_there };
                lock(&outbox).push((node, number, group, report));
            }
        });
    }

    /// Transfers the leadership of a partition to another node, if this node leads it.
    pub fn transfer_leadership(&mut self, group: PartitionId, to: u64) {
        let (Some((process, _)), Some(own)) = (self.serving(), self.group(group)) else {
            return;
        };
        let raft = own.raft().clone();
        let metrics = raft.metrics().borrow_watched().clone();
        if metrics.current_leader != Some(own.replica()) {
            return;
        }
        let mut replicas = metrics.membership_config.nodes().map(|(id, _)| *id);
        let to = replicas.find(|id| node_of(*id).0 == to).unwrap_or(to);
        run::count("leaderships transferred");
        let _in_runtime = process.runtime.enter();
        tokio::spawn(async move {
            // The node may no longer be the leader.
            let _ = raft.trigger().transfer_leader(to).await;
        });
    }
}

fn config(node: u64) -> ReplicaConfig {
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut config = ReplicaConfig::new(NodeId(node), "simulated", address);
    config.snapshot = SnapshotPolicy {
        entries: SNAPSHOT_ENTRIES,
        bytes: SNAPSHOT_BYTES,
        keep_entries: KEEP_ENTRIES,
    };
    config
}

/// Opens the replicas that the disk has, and starts the background tasks.
async fn open(directory: Arc<Directory>, moves: bool) -> Result<Arc<Server>, String> {
    let tasks = directory.tasks();
    tasks.spawn(Arc::clone(&directory.space).run(Arc::clone(&directory.store), tasks.clone()));
    for id in (0..=directory.partitions).map(PartitionId) {
        let opened = directory.open_or_stop(id).await;
        opened.map_err(|error| error.to_string())?;
    }
    let own = Arc::clone(&directory);
    tasks.spawn(crate::change::complete_abandoned(move || {
        let ids = (0..=own.partitions).map(PartitionId);
        ids.filter_map(|id| own.get(id)).collect()
    }));
    if moves {
        tasks.spawn(hosting::run(Arc::clone(&directory)));
        tasks.spawn(placer::run(Arc::clone(&directory)));
    }
    Ok(Arc::new(Server {
        node: directory.identity,
        links: Arc::clone(&directory.links),
        directory,
        streams: Mutex::default(),
    }))
}
