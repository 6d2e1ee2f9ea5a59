//! New members, snapshots, and calls from outside the cluster.

use std::{net::SocketAddr, time::Duration};

use tidemill_proto::peer::v1::{StatusRequest, peer_service_client::PeerServiceClient};
use tidemill_replica::{ChangeError, Member, ReplicaConfig, SnapshotPolicy, StartError};
use tidemill_rows::{BatchWriter, Change, journal::JournalHead};
use tidemill_types::{NodeId, PartitionId, Timestamp};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tonic::{Code, Request, transport::Endpoint};

use crate::node::{
    self, CLUSTER, GROUP, Node, PATIENCE, applied, batch, cluster, leader, leadership, propose,
    replicas_are_equal, stop,
};

const SOON: SnapshotPolicy = SnapshotPolicy {
    entries: 40,
    bytes: u64::MAX,
    keep_entries: 10,
};

async fn write(nodes: &[Node], count: u64) {
    let mut left = count;
    // On a busy machine, the leader may change during the writes. Continue with a new epoch then.
    while left > 0 {
        let group = nodes[leader(nodes, GROUP).await].group(GROUP);
        let Ok(epoch) = group.start_epoch().await else {
            continue;
        };
        let batches = left;
        for seq in 1..=batches {
            if propose(&group, epoch, seq, seq, epoch.index).await.is_err() {
                break;
            }
            left -= 1;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_joins_by_snapshot_and_becomes_a_voter() {
    let mut nodes = cluster(2, SOON).await;
    write(&nodes, 200).await;
    // Write until the start of the log is purged, so that a new node needs a snapshot.
    let at = leader(&nodes, GROUP).await;
    let group = nodes[at].group(GROUP);
    let mut progress = group.applied_changes();
    while group.stats().purged == 0 {
        timeout(PATIENCE, progress.changed())
            .await
            .unwrap_or(Ok(()))
            .expect("group runs");
        if group.stats().purged == 0 {
            write(&nodes, 20).await;
        }
    }
    drop(group);

    let new = Node::new(4, SOON).await;
    let learner = Member {
        voter: false,
        ..new.member()
    };
    // Ask a node that may not be the leader, as an operator would.
    let asked = nodes[(at + 1) % 3].replica();
    asked.add_member(&learner).await.expect("added");
    assert_eq!(new.replica().partitions(), 2);
    assert_eq!(new.replica().groups().len(), 3);
    assert_eq!(new.group(GROUP).stats().snapshots_installed, 1);
    nodes.push(new);
    replicas_are_equal(&nodes, GROUP).await;
    assert!(nodes[3].replica().members().contains(&learner));

    nodes[0]
        .replica()
        .add_member(&nodes[3].member())
        .await
        .expect("promote");
    write(&nodes, 20).await;
    for id in 0..=2 {
        replicas_are_equal(&nodes, PartitionId(id)).await;
    }
    assert!(nodes[3].replica().members().contains(&nodes[3].member()));
    let expected = nodes[0].replica().members();
    assert_eq!(nodes[3].replica().members(), expected);

    // Restart the node, which has state from a snapshot and a purged log.
    nodes[3].stop().await;
    nodes[3].start().await;
    write(&nodes, 20).await;
    replicas_are_equal(&nodes, GROUP).await;

    // The new node can become leader, and can be removed.
    nodes[3]
        .replica()
        .transfer_leadership(GROUP, NodeId(4))
        .await
        .expect("transfer");
    write(&nodes, 5).await;
    nodes[0]
        .replica()
        .remove_member(NodeId(4))
        .await
        .expect("remove");
    nodes.pop().expect("node 4").stop().await;
    write(&nodes, 5).await;
    assert_eq!(nodes[1].replica().members().len(), 3);
    stop(&mut nodes).await;
}

/// Writes many batches at once.
async fn flood(nodes: &[Node]) {
    const BATCHES: u64 = 500;
    let group = nodes[leader(nodes, GROUP).await].group(GROUP);
    // On a busy machine, the leader may change. The next flood then uses the new one.
    let Ok(epoch) = group.start_epoch().await else {
        return;
    };
    let batches = (1..=BATCHES).map(|seq| group.propose(batch(GROUP, epoch, seq, seq, seq)));
    for outcome in futures::future::join_all(batches).await {
        if outcome.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_reports_that_it_cannot_make_a_snapshot_until_it_can() {
    let mut nodes = cluster(1, SOON).await;
    let stats = |node: &Node| node.group(GROUP).stats();
    while nodes.iter().any(|node| stats(node).purged == 0) {
        write(&nodes, 50).await;
    }
    let folders: Vec<_> = nodes
        .iter()
        .map(|node| node.dir().join("snapshots"))
        .collect();
    for folder in &folders {
        std::fs::remove_dir_all(folder).expect("removed");
        std::fs::write(folder, "").expect("a file in its place");
    }
    let fault = || {
        nodes
            .iter()
            .find_map(|node| node.group(GROUP).snapshot_faults().pop())
    };
    let new = Node::new(4, SOON).await;
    let member = new.member();
    let repair = async {
        let mut tick = tokio::time::interval(Duration::from_millis(20));
        let (receiver, why) = loop {
            tick.tick().await;
            if let Some(found) = fault() {
                break found;
            }
        };
        assert_eq!(receiver, NodeId(4));
        assert!(why.starts_with("the leader cannot copy"), "{why}");
        for folder in &folders {
            std::fs::remove_file(folder).expect("removed");
        }
        while fault().is_some() {
            tick.tick().await;
        }
    };
    let (added, repaired) = tokio::join!(
        nodes[0].replica().add_member(&member),
        timeout(PATIENCE * 2, repair)
    );
    repaired.expect("reported and forgotten in time");
    added.expect("added");
    nodes.push(new);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_joins_although_the_log_is_short_and_grows_fast() {
    // The log is purged again and again while the new node installs its snapshot.
    let short = SnapshotPolicy {
        entries: 20,
        bytes: u64::MAX,
        keep_entries: 0,
    };
    let mut nodes = cluster(1, short).await;
    loop {
        let at = leader(&nodes, GROUP).await;
        if nodes[at].group(GROUP).stats().purged > 0 {
            break;
        }
        flood(&nodes).await;
    }
    let new = Node::new(4, short).await;
    let (replica, member) = (nodes[0].replica().clone(), new.member());
    {
        let mut adding = Box::pin(replica.add_member(&member));
        loop {
            tokio::select! {
                added = &mut adding => break added.expect("the node catches up"),
                () = flood(&nodes) => {}
            }
        }
    }
    let installed = new.group(GROUP).stats().snapshots_installed;
    assert!((1..=5).contains(&installed), "{installed} snapshots");
    drop(replica);
    nodes.push(new);
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_purged_log_restarts_with_all_rows() {
    let mut node = Node::new(1, SOON).await;
    node.replica()
        .bootstrap(&[node.member()], 1)
        .await
        .expect("bootstrap");
    let nodes = std::slice::from_ref(&node);
    write(nodes, 300).await;
    let before = replicas_are_equal(nodes, GROUP).await;
    let last = node.group(GROUP).stats().applied;
    assert!(node.group(GROUP).stats().snapshot > 0);
    node.stop().await;
    node.start().await;
    let group = node.group(GROUP);
    applied(&group, last).await;
    let after = replicas_are_equal(std::slice::from_ref(&node), GROUP).await;
    assert_eq!(after.len(), before.len());
    let rows = |all: &[(Vec<u8>, Vec<u8>)]| all[all.len() - 300..].to_vec();
    assert_eq!(rows(&after), rows(&before));
    drop(group);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_purged_by_size_even_if_it_has_few_entries() {
    let by_bytes = SnapshotPolicy {
        entries: u64::MAX,
        bytes: 4_000,
        keep_entries: 1_000_000,
    };
    let mut node = Node::new(1, by_bytes).await;
    node.replica()
        .bootstrap(&[node.member()], 1)
        .await
        .expect("bootstrap");
    let nodes = std::slice::from_ref(&node);
    let purged = async {
        while node.group(GROUP).stats().purged == 0 {
            write(nodes, 50).await;
        }
    };
    timeout(PATIENCE, purged).await.expect("purged in time");
    let rows = replicas_are_equal(nodes, GROUP).await;
    node.stop().await;
    node.start().await;
    let after = replicas_are_equal(std::slice::from_ref(&node), GROUP).await;
    assert_eq!(after.len(), rows.len());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_can_be_repeated_but_not_changed() {
    let mut nodes = cluster(2, SnapshotPolicy::default()).await;
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    leader(&nodes, GROUP).await;
    for node in &nodes {
        let replica = node.replica();
        replica.bootstrap(&members, 2).await.expect("again");
        assert!(matches!(
            replica.bootstrap(&members, 3).await,
            Err(ChangeError::Conflict(_))
        ));
        assert_eq!(replica.members(), members);
    }
    let replica = nodes[0].replica();
    let mut named_twice = members.clone();
    named_twice[1].id = NodeId(1);
    let mut learner = members.clone();
    learner[1].voter = false;
    let mut no_port = members.clone();
    no_port[1].peer = "127.0.0.1".to_owned();
    for (wrong, partitions) in [
        (&members[..0], 2),
        (&members[1..], 2),
        (&members[..], 0),
        (&named_twice[..], 2),
        (&learner[..], 2),
        (&no_port[..], 2),
    ] {
        assert!(matches!(
            replica.bootstrap(wrong, partitions).await,
            Err(ChangeError::Invalid(_))
        ));
    }
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_from_outside_the_cluster_are_rejected() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    leader(&nodes, GROUP).await;

    // A node of another cluster.
    let dir = tempfile::tempdir().expect("temporary folder");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let stranger = node::start(ReplicaConfig::new(NodeId(9), "other", any), dir.path())
        .await
        .expect("start");
    let rejected = stranger.await_adding(&nodes[0].member().peer).await;
    assert!(
        matches!(rejected, Err(ChangeError::Conflict(_))),
        "{rejected:?}"
    );
    stranger.stop().await;

    // A call without an identity, a call for another node, and a correct call.
    let address = format!("http://{}", nodes[1].member().peer);
    let channel = Endpoint::from_shared(address)
        .expect("address")
        .connect_lazy();
    let nameless = PeerServiceClient::new(channel.clone())
        .status(StatusRequest {})
        .await;
    assert_eq!(
        nameless.expect_err("rejected").code(),
        Code::Unauthenticated
    );
    let mut mistaken = Request::new(StatusRequest {});
    for (name, value) in [
        ("tidemill-cluster", CLUSTER),
        ("tidemill-node", "1"),
        ("tidemill-directory", "7"),
        ("tidemill-to", "3"),
    ] {
        let value = value.parse().expect("metadata");
        mistaken.metadata_mut().insert(name, value);
    }
    let mistaken = PeerServiceClient::new(channel).status(mistaken).await;
    assert_eq!(
        mistaken.expect_err("rejected").code(),
        Code::PermissionDenied
    );
    let channel = nodes[0].replica().peer_channel(NodeId(2)).expect("member");
    let status = PeerServiceClient::new(channel)
        .status(StatusRequest {})
        .await
        .expect("answer")
        .into_inner();
    assert_eq!((status.node, status.partitions), (2, 1));
    assert!(nodes[0].replica().peer_channel(NodeId(9)).is_none());

    // Random bytes, an HTTP/1 request, and a start of HTTP/2 with invalid data after it.
    for bytes in [
        vec![0xff; 100_000],
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff".to_vec(),
    ] {
        let mut stream = TcpStream::connect(nodes[0].member().peer)
            .await
            .expect("connect");
        // The port may close the connection before all bytes are sent.
        let _ = stream.write_all(&bytes).await;
        let mut answer = Vec::new();
        let _ = timeout(PATIENCE, stream.read_to_end(&mut answer))
            .await
            .expect("the port hangs up");
    }
    write(&nodes, 10).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_error_names_the_port_in_use() {
    let mut node = Node::new(1, SOON).await;
    let address = node.replica().peer_address();
    let dir = tempfile::tempdir().expect("temporary folder");
    let config = ReplicaConfig::new(NodeId(2), CLUSTER, address);
    let error = node::start(config, dir.path())
        .await
        .err()
        .expect("the port is in use");
    assert!(matches!(error, StartError::Listen { .. }));
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_batch_is_not_proposed() {
    let mut node = Node::new(1, SOON).await;
    node.replica()
        .bootstrap(&[node.member()], 1)
        .await
        .expect("bootstrap");
    let group = node.group(GROUP);
    leadership(&group, |l| l.is_self).await;
    let epoch = group.start_epoch().await.expect("epoch");
    let mut large = BatchWriter::new(epoch, 1, Timestamp(1), JournalHead::default(), 1, 0);
    large.push(Change::Put {
        key: b"key",
        value: &vec![0; tidemill_types::limits::ENTRY_BYTES_MAX],
    });
    let error = group.propose(large.finish()).await.expect_err("rejected");
    assert_eq!(error.class(), tidemill_types::ErrorClass::Invalid);
    propose(&group, epoch, 1, 1, 1).await.expect("still works");
    drop(group);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_purged_again_and_again_while_a_member_is_down() {
    let mut nodes = cluster(1, SOON).await;
    let down = (leader(&nodes, GROUP).await + 1) % 3;
    nodes[down].stop().await;
    let purged = async {
        loop {
            write(&nodes, 20).await;
            let stats = nodes[leader(&nodes, GROUP).await].group(GROUP).stats();
            // The member needs a snapshot after the first purge.
            if stats.purged > 25 * SOON.entries {
                break;
            }
        }
    };
    timeout(PATIENCE, purged).await.expect("purged in time");
    nodes[down].start().await;
    replicas_are_equal(&nodes, GROUP).await;
    node::stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_is_added_while_the_order_to_cancel_is_unreadable() {
    let mut nodes = cluster(1, SOON).await;
    let mut new = Node::new(4, SOON).await;
    // Even root cannot follow a link to itself.
    let name = tidemill_replica::CANCEL_RUNNING_FILE;
    std::os::unix::fs::symlink(name, nodes[0].dir().join(name)).expect("a link");
    let added = nodes[0].replica().add_member(&new.member()).await;
    assert!(
        matches!(&added, Err(ChangeError::Unavailable(why)) if why.contains(name)),
        "{added:?}"
    );
    new.stop().await;
    stop(&mut nodes).await;
}
