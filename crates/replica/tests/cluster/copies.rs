//! Copies of partitions, and new clusters that begin with them.

use std::{net::SocketAddr, time::Duration};

use futures::FutureExt as _;
use tidemill_replica::{
    ChangeError, Member, NewCluster, Replica, ReplicaConfig, SnapshotPolicy, StartError, StateCopy,
    remember_former_members, restore_partition,
};
use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
use tidemill_test_servers::free_address;
use tidemill_types::{NodeId, PartitionId};
use tokio::{net::TcpListener, time::timeout};

use crate::node::{
    self, GROUP, PATIENCE, applied, cluster, leader, leadership, propose, row_key, stop,
};

const RESTORED: &str = "restored";

fn begun_by(member: &Member) -> NewCluster {
    NewCluster {
        member: member.clone(),
        partitions: 1,
        keeps_removed: true,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_partitions_begin_a_new_cluster_at_another_address() {
    let mut old = cluster(1, SnapshotPolicy::default()).await;
    let folder = tempfile::tempdir().expect("temporary folder");
    let mut copies = Vec::new();
    let mut last_epoch = None;
    for id in [PartitionId::CATALOG, GROUP] {
        let group = old[leader(&old, id).await].group(id);
        let epoch = group.start_epoch().await.expect("epoch");
        propose(&group, epoch, 1, 7, 70).await.expect("written");
        // Nobody waits for the result of this copy any more, but it is still being verified.
        let mut given_up = StateCopy::of(&group, folder.path()).await.expect("a copy");
        let _ = given_up.complete().now_or_never();
        drop(given_up);
        let mut copy = StateCopy::of(&group, folder.path()).await.expect("a copy");
        propose(&group, epoch, 2, 8, 80).await.expect("written");
        let files = copy.complete().await.expect("undamaged");
        assert!(files.bytes() > 0);
        copies.push((id, copy));
        last_epoch = Some(epoch);
    }

    let address = free_address();
    let first = Member {
        id: NodeId(1),
        peer: address.to_string(),
        grpc: "127.0.0.1:7001".into(),
        http: String::new(),
        voter: true,
    };
    let data = folder.path().join("data");
    let identity = StoreIdentity::new(RESTORED, first.id);
    let other = NodeStore::open(
        &folder.path().join("other"),
        &identity,
        StoreOptions::default(),
    )
    .expect("new store");
    let catalog = old[leader(&old, PartitionId::CATALOG).await].group(PartitionId::CATALOG);
    let mut alone = StateCopy::of(&catalog, folder.path())
        .await
        .expect("a copy");
    alone.complete().await.expect("undamaged");
    let too_few = NewCluster {
        partitions: 0,
        ..begun_by(&first)
    };
    let error = restore_partition(&other, PartitionId::CATALOG, alone.path(), &too_few).err();
    assert!(error.is_some_and(|error| error.to_string().contains("has only 0")));
    drop((other, alone, catalog));
    let store = NodeStore::open(&data, &identity, StoreOptions::default()).expect("new store");
    for (id, copy) in &copies {
        restore_partition(&store, *id, copy.path(), &begun_by(&first)).expect("restored");
    }
    drop((store, copies));
    let left = || std::fs::read_dir(folder.path().join("snapshots")).expect("list");
    let deleted = async {
        while left().count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    let deleted = tokio::time::timeout(PATIENCE, deleted).await;
    deleted.expect("dropped copies are deleted");

    // The new cluster has the level of the old one, so an older release cannot work in it.
    let mut config = ReplicaConfig::new(first.id, RESTORED, address);
    config.levels.max -= 1;
    let older = node::start(config, &data).await;
    assert!(matches!(older, Err(StartError::Level(_))));

    let config = ReplicaConfig::new(first.id, RESTORED, address);
    let replica = node::start(config, &data).await.expect("start");
    let made = replica.bootstrap(std::slice::from_ref(&first), 1).await;
    made.expect("it exists already");
    assert_eq!(replica.members(), std::slice::from_ref(&first));
    let group = replica.group(GROUP).expect("open");
    leadership(&group, |l| l.is_self).await;
    let epoch = group.start_epoch().await.expect("epoch");
    assert!(
        Some(epoch) > last_epoch,
        "the fence accepts only later epochs"
    );
    propose(&group, epoch, 1, 9, 90).await.expect("written");
    let read = |name| group.state().get(&row_key(GROUP, name)).expect("read");
    assert!(read(7).is_some() && read(9).is_some());
    assert_eq!(read(8), None, "written after the copy");

    // A new node gets everything from the first one. A node of the old cluster is rejected.
    let foreign = replica.add_member(&old[1].member()).await;
    assert!(
        matches!(foreign, Err(ChangeError::Conflict(_))),
        "{foreign:?}"
    );
    let (empty, any) = (
        folder.path().join("empty"),
        SocketAddr::from(([127, 0, 0, 1], 0)),
    );
    let config = ReplicaConfig::new(NodeId(2), RESTORED, any);
    let second = node::start(config, &empty).await.expect("start");
    let member = Member {
        id: NodeId(2),
        peer: second.peer_address().to_string(),
        grpc: String::new(),
        ..first
    };
    let added = tokio::time::timeout(PATIENCE, replica.add_member(&member)).await;
    added.expect("in time").expect("added");
    let follower = second.group(GROUP).expect("open");
    applied(&follower, epoch.index + 1).await;
    let row = follower.state().get(&row_key(GROUP, 9)).expect("read");
    assert!(row.is_some());

    let faults = old.iter().flat_map(|node| node.replica().groups());
    let faults: Vec<_> = faults.filter_map(|group| group.fault()).collect();
    assert!(
        faults.is_empty(),
        "a copy without a reader is no damage: {faults:?}"
    );
    drop((group, follower));
    second.stop().await;
    replica.stop().await;
    stop(&mut old).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_was_removed_before_the_copy_stays_removed() {
    let mut old = cluster(1, SnapshotPolicy::default()).await;
    let (first, gone) = (old[0].member(), old[2].member());
    old[0]
        .replica()
        .remove_member(gone.id)
        .await
        .expect("removed");
    let folder = tempfile::tempdir().expect("temporary folder");
    let data = folder.path().join("data");
    let identity = StoreIdentity::new(node::CLUSTER, first.id);
    let store = NodeStore::open(&data, &identity, StoreOptions::default()).expect("new store");
    for id in [PartitionId::CATALOG, GROUP] {
        let group = old[leader(&old[..2], id).await].group(id);
        group.start_epoch().await.expect("epoch");
        let mut copy = StateCopy::of(&group, folder.path()).await.expect("a copy");
        copy.complete().await.expect("undamaged");
        let former = restore_partition(&store, id, copy.path(), &begun_by(&first));
        assert_eq!(former.expect("restored").removed, [3]);
    }
    drop(store);
    remember_former_members(&data, std::slice::from_ref(&first.peer), &[], true).expect("written");
    let address = old[0].replica().peer_address();
    stop(&mut old[..2]).await;
    let mut config = ReplicaConfig::new(first.id, node::CLUSTER, address);
    config.neighbours = vec![gone.peer];
    let restored = node::start(config, &data).await.expect("start");
    // The removed node still runs, but the restored one does not wait for its end.
    let begins = async {
        while restored.is_held() {
            tokio::time::sleep(Duration::from_millis(100)).await; // between two checks
            restored.ask_others().await;
        }
    };
    timeout(PATIENCE, begins).await.expect("it begins");
    old[2].stop().await;
    let config = ReplicaConfig::new(gone.id, node::CLUSTER, free_address());
    let third = node::start(config, &folder.path().join("empty")).await;
    let third = third.expect("start");
    let rejected = async {
        loop {
            match third.await_adding(&first.peer).await {
                Err(ChangeError::Excluded(why)) => return why,
                _ => tokio::time::sleep(Duration::from_millis(50)).await, // between two checks
            }
        }
    };
    let why = timeout(PATIENCE, rejected).await.expect("in time");
    assert!(why.contains("node 3 was removed"), "{why}");
    third.stop().await;
    restored.stop().await;
}

/// Looks for other clusters until the result meets a condition. A new cluster may not know its origin yet.
async fn strangers(replica: &Replica, holds: impl Fn(&[String]) -> bool) -> Vec<String> {
    let search = async {
        loop {
            replica.ask_others().await;
            let found = replica.others().strangers;
            if holds(&found) {
                return found;
            }
        }
    };
    let found = timeout(PATIENCE, search).await;
    found.expect("found in time")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_waits_for_the_end_of_its_former_cluster() {
    let mut old = cluster(1, SnapshotPolicy::default()).await;
    let folder = tempfile::tempdir().expect("temporary folder");
    let mut copies = Vec::new();
    for id in [PartitionId::CATALOG, GROUP] {
        let group = old[leader(&old, id).await].group(id);
        group.start_epoch().await.expect("epoch");
        let mut copy = StateCopy::of(&group, folder.path()).await.expect("a copy");
        copy.complete().await.expect("undamaged");
        copies.push((id, copy));
    }
    // The first node is restored under its old name, id and address. The others still run.
    let first = old[0].member();
    let address = old[0].replica().peer_address();
    old[0].stop().await;
    let data = folder.path().join("data");
    let identity = StoreIdentity::new(node::CLUSTER, first.id);
    let store = NodeStore::open(&data, &identity, StoreOptions::default()).expect("new store");
    let mut former = Vec::new();
    for (id, copy) in &copies {
        former = restore_partition(&store, *id, copy.path(), &begun_by(&first))
            .expect("restored")
            .peers;
    }
    assert_eq!(former.len(), 3);
    remember_former_members(&data, &former, &[], true).expect("written");
    drop((store, copies));
    let config = ReplicaConfig::new(first.id, node::CLUSTER, address);
    let restored = node::start(config, &data).await.expect("start");

    let found = strangers(&restored, |found| found.len() == 2).await;
    for (id, found) in (2..).zip(&found) {
        let expected = format!("node {id} at 127.0.0.1:");
        assert!(found.starts_with(&expected), "{found}");
        assert!(found.contains("belongs to another cluster"), "{found}");
    }
    assert!(restored.is_held());
    // The old members recognise the new cluster at the address of their first node, and none of them takes its place.
    let found = strangers(old[1].replica(), |found| !found.is_empty()).await;
    let expected = format!("node 1 at {address} belongs to another cluster");
    assert!(found[0].starts_with(&expected), "{found:?}");
    assert_eq!(old[1].replica().others().callers, [""; 0], "named once");
    assert_eq!(old[1].replica().others().displaced, [first.id]);
    assert_eq!(restored.exclusion(), None);
    assert_eq!(old[1].replica().exclusion(), None);
    let rejected = restored.add_member(&old[2].member()).await;
    let rejected = rejected.expect_err("it is held").to_string();
    assert!(rejected.contains("end of the old cluster"), "{rejected}");
    assert!(!rejected.contains("cluster remove"), "{rejected}");

    let second = old[1].replica().peer_address();
    stop(&mut old).await;
    // This may be an old node whose certificates the new cluster does not accept.
    let unclear = TcpListener::bind(second).await.expect("a free port");
    let found = strangers(&restored, |found| found.len() == 1).await;
    assert!(found[0].contains("still answers at"), "{found:?}");
    assert!(restored.is_held());
    drop(unclear);
    // The last calls of the old nodes count for some seconds.
    let begins = async {
        while restored.is_held() {
            tokio::time::sleep(Duration::from_millis(100)).await; // between two checks of the condition
            restored.ask_others().await;
        }
    };
    timeout(2 * PATIENCE, begins).await.expect("it begins");

    // An empty node at an old address is reported until it is added.
    let config = ReplicaConfig::new(NodeId(2), node::CLUSTER, second);
    let empty = node::start(config, &folder.path().join("empty"))
        .await
        .expect("start");
    strangers(&restored, |_| {
        restored
            .unfinished_changes()
            .concat()
            .contains("node 2 runs")
    })
    .await;
    let member = Member {
        id: NodeId(2),
        peer: second.to_string(),
        voter: true,
        ..Member::default()
    };
    restored.add_member(&member).await.expect("added");
    assert!(
        !restored
            .unfinished_changes()
            .concat()
            .contains("node 2 runs")
    );
    empty.stop().await;
    restored.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_members_learn_of_a_restored_node_at_another_address() {
    let mut old = cluster(1, SnapshotPolicy::default()).await;
    let folder = tempfile::tempdir().expect("temporary folder");
    let (data, address) = (folder.path().join("data"), free_address());
    let first = Member {
        peer: address.to_string(),
        ..old[0].member()
    };
    let identity = StoreIdentity::new(node::CLUSTER, first.id);
    let store = NodeStore::open(&data, &identity, StoreOptions::default()).expect("new store");
    for id in [PartitionId::CATALOG, GROUP] {
        let group = old[leader(&old, id).await].group(id);
        group.start_epoch().await.expect("epoch");
        let mut copy = StateCopy::of(&group, folder.path()).await.expect("a copy");
        copy.complete().await.expect("undamaged");
        let former =
            restore_partition(&store, id, copy.path(), &begun_by(&first)).expect("restored");
        remember_former_members(&data, &former.peers, &[], true).expect("written");
    }
    drop(store);
    let config = ReplicaConfig::new(first.id, node::CLUSTER, address);
    let restored = node::start(config, &data).await.expect("start");
    for node in &old {
        let search = async {
            while node.replica().others().callers.is_empty() {
                restored.ask_others().await;
                node.replica().ask_others().await;
            }
        };
        let found = tokio::time::timeout(PATIENCE, search).await;
        found.expect("found in time");
        let found = node.replica().others().callers;
        let expected = "node 1 at 127.0.0.1 belongs to another cluster";
        assert!(found[0].starts_with(expected), "{found:?}");
    }
    restored.stop().await;
    stop(&mut old).await;
}
