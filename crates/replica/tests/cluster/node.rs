//! Test nodes in this process, which communicate over loopback and have real stores in temporary folders.

use std::{
    net::SocketAddr,
    ops::ControlFlow,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tempfile::TempDir;
use tidemill_replica::{
    Committed, Group, Leadership, Member, OldCopies, ProposeError, Replica, ReplicaConfig,
    SnapshotPolicy, StartError,
};
use tidemill_rows::{Batch, EncodedBatch, Epoch, Key, Mutation, Table, journal::JournalHead, key};
use tidemill_store::{LogStore, NodeStore, StateStore, StoreIdentity, StoreOptions};
use tidemill_types::{NodeId, PartitionId, Timestamp};
use tokio::{runtime::Handle, time::timeout};
use tonic::service::Routes;

pub const CLUSTER: &str = "test";
/// Timeout of all waits. A condition that occurs at all needs less than a tenth of it.
pub const PATIENCE: Duration = Duration::from_secs(20);
pub const GROUP: PartitionId = PartitionId(1);

pub struct Node {
    pub id: NodeId,
    dir: TempDir,
    address: SocketAddr,
    pub snapshot: SnapshotPolicy,
    pub accept_old_copies: Option<OldCopies>,
    pub election_max: Duration,
    running: Option<Arc<Replica>>,
}

async fn open(config: &ReplicaConfig, dir: &Path) -> NodeStore {
    let identity = StoreIdentity::new(&config.cluster, config.node);
    loop {
        match NodeStore::open(dir, &identity, StoreOptions::default()) {
            Ok(store) => return store,
            // The folder of a dropped node stays locked until the node's last task has ended.
            Err(tidemill_store::OpenError::Locked { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}

pub async fn start(config: ReplicaConfig, dir: &Path) -> Result<Arc<Replica>, StartError> {
    let store = open(&config, dir).await;
    Replica::start(config, store, Routes::default(), Handle::current()).await
}

impl Node {
    /// Starts a new node on a free port.
    pub async fn new(id: u64, snapshot: SnapshotPolicy) -> Self {
        let mut node = Self {
            id: NodeId(id),
            dir: tempfile::tempdir().expect("temporary folder"),
            address: tidemill_test_servers::free_address(),
            snapshot,
            accept_old_copies: None,
            election_max: Duration::from_millis(800),
            running: None,
        };
        node.start().await;
        node
    }

    fn config(&self) -> ReplicaConfig {
        static PROCESS: AtomicU64 = AtomicU64::new(1);
        ReplicaConfig {
            process: PROCESS.fetch_add(1, Relaxed),
            snapshot: self.snapshot,
            election_max: self.election_max,
            accept_old_copies: self.accept_old_copies.clone(),
            ..ReplicaConfig::new(self.id, CLUSTER, self.address)
        }
    }

    pub async fn start(&mut self) {
        let started = start(self.config(), self.dir.path()).await;
        self.running = Some(started.expect("start"));
    }

    /// Starts the node, and returns its log of [`GROUP`]. The store stays open until the log is dropped.
    pub async fn start_with_log(&mut self) -> LogStore {
        let config = self.config();
        let store = open(&config, self.dir.path()).await;
        let log = store.log(GROUP);
        let started = Replica::start(config, store, Routes::default(), Handle::current()).await;
        self.running = Some(started.expect("start"));
        log
    }

    pub async fn stop(&mut self) {
        if let Some(replica) = self.running.take() {
            replica.stop().await;
        }
    }

    /// Stops the node and gives it an empty folder, as if its disk had been replaced.
    pub async fn lose_directory(&mut self) {
        self.stop().await;
        self.dir = tempfile::tempdir().expect("temporary folder");
    }

    /// Returns a copy of the node's folder. The node must not run.
    pub async fn back_up(&self) -> TempDir {
        assert!(!self.is_running());
        // When the folder can be opened and closed, nothing writes to it any more.
        drop(open(&self.config(), self.dir.path()).await);
        let copy = tempfile::tempdir().expect("temporary folder");
        copy_folder(self.dir.path(), copy.path());
        copy
    }

    /// Replaces the node's folder by a copy. The node must not run.
    pub fn restore(&mut self, copy: TempDir) {
        assert!(!self.is_running());
        self.dir = copy;
    }

    /// Keeps the log of [`GROUP`], but forgets what was committed and applied since this copy, as after a crash.
    pub async fn forget_since(&self, copy: &TempDir) {
        let committed = open(&self.config(), copy.path())
            .await
            .log(GROUP)
            .read_committed();
        let store = open(&self.config(), self.dir.path()).await;
        store
            .log(GROUP)
            .save_committed(committed.expect("read").expect("a position"));
        drop(store);
        let state = format!("state/{GROUP}");
        std::fs::remove_dir_all(self.dir.path().join(&state)).expect("removed");
        copy_folder(&copy.path().join(&state), &self.dir.path().join(&state));
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn replica(&self) -> &Arc<Replica> {
        self.running.as_ref().expect("running")
    }

    pub fn group(&self, id: PartitionId) -> Group {
        self.replica().group(id).expect("group")
    }

    pub fn member(&self) -> Member {
        Member {
            id: self.id,
            peer: self.address.to_string(),
            grpc: format!("127.0.0.1:{}", 7000 + self.id.0),
            http: String::new(),
            voter: true,
        }
    }
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a new folder");
    for entry in std::fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &copy);
        } else {
            std::fs::copy(entry.path(), copy).expect("a copy");
        }
    }
}

/// Starts three nodes, which create a cluster together. Returns when any two of them can elect a leader.
pub async fn cluster(partitions: u16, snapshot: SnapshotPolicy) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(Node::new(id, snapshot).await);
    }
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    let made = nodes
        .iter()
        .map(|node| node.replica().bootstrap(&members, partitions));
    for made in futures::future::join_all(made).await {
        made.expect("bootstrap");
    }
    // At first, only one node knows the members of a partition. If a test stopped that one, the others could elect no leader.
    for id in (0..=partitions).map(PartitionId) {
        for node in &nodes {
            applied(&node.group(id), 1).await;
        }
    }
    nodes
}

/// Stops all nodes, so that their folders are deleted only after the stores are closed.
pub async fn stop(nodes: &mut [Node]) {
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

/// Waits until the leadership, as one node sees it, meets a condition.
pub async fn leadership(group: &Group, holds: impl Fn(&Leadership) -> bool) -> Leadership {
    let mut leadership = group.leadership();
    *timeout(PATIENCE, leadership.wait_for(|l| holds(l)))
        .await
        .expect("leadership in time")
        .expect("group runs")
}

/// Waits until a running node leads. Returns its position in `nodes`.
pub async fn leader(nodes: &[Node], id: PartitionId) -> usize {
    let waits = nodes
        .iter()
        .enumerate()
        .filter(|(_, node)| node.is_running())
        .map(|(i, node)| {
            let group = node.group(id);
            Box::pin(async move {
                leadership(&group, |l| l.is_self).await;
                i
            })
        });
    futures::future::select_all(waits).await.0
}

pub fn row_key(id: PartitionId, name: u64) -> Key {
    let mut key = key::start(id, Table::Execution);
    key.put_u64(name);
    key.freeze()
}

pub fn batch(id: PartitionId, epoch: Epoch, seq: u64, name: u64, value: u64) -> EncodedBatch {
    Batch {
        epoch,
        seq,
        time: Timestamp(i64::try_from(seq).expect("small")),
        journal: JournalHead::default(),
        mutations: vec![Mutation::Put {
            key: row_key(id, name),
            value: Bytes::copy_from_slice(&value.to_be_bytes()),
        }],
    }
    .encoded()
}

pub async fn propose(
    group: &Group,
    epoch: Epoch,
    seq: u64,
    name: u64,
    value: u64,
) -> Result<Committed, ProposeError> {
    let proposal = group.propose(batch(group.id(), epoch, seq, name, value));
    timeout(PATIENCE, proposal).await.expect("outcome in time")
}

/// Returns all rows of a state.
pub fn rows(state: &StateStore) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    state
        .visit(&[], &[0xff; 8], |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .expect("scan");
    rows
}

/// Waits until all running nodes have applied the same entries, then compares all their rows. Returns the rows.
pub async fn replicas_are_equal(nodes: &[Node], id: PartitionId) -> Vec<(Vec<u8>, Vec<u8>)> {
    let leader = leader(nodes, id).await;
    // The start of an epoch is a log entry. A state that has applied it also contains everything before it.
    let group = nodes[leader].group(id);
    let epoch = timeout(PATIENCE, group.start_epoch())
        .await
        .expect("epoch in time")
        .expect("epoch");
    let expected = rows(&group.state());
    for node in nodes.iter().filter(|node| node.is_running()) {
        let group = node.group(id);
        applied(&group, epoch.index).await;
        assert!(rows(&group.state()) == expected, "node {} differs", node.id);
    }
    expected
}

pub async fn applied(group: &Group, index: u64) {
    let mut applied = group.applied_changes();
    timeout(PATIENCE, applied.wait_for(|applied| *applied >= index))
        .await
        .expect("applied in time")
        .expect("group runs");
}
