//! Nodes that were removed, have lost their data or a part of it, or have a wrong identity.

use std::time::Duration;

use bytes::Bytes;
use tidemill_proto::peer::v1::peer_service_client::PeerServiceClient;
use tidemill_replica::{ChangeError, Member, OldCopies, SnapshotPolicy};
use tidemill_rows::{
    Batch, Key, Mutation,
    journal::{JournalHead, NewRecord, journal_key},
};
use tidemill_types::{NodeId, PartitionId, Timestamp};
use tokio::time::timeout;

use crate::node::{
    GROUP, Node, PATIENCE, cluster, leader, leadership, propose, replicas_are_equal, row_key, stop,
};

const RECORD_TIME: Timestamp = Timestamp(1);

/// Writes a row. If the leader changes in the meantime, writes it again on the new leader.
pub async fn write(nodes: &[Node], name: u64) {
    loop {
        let group = nodes[leader(nodes, GROUP).await].group(GROUP);
        if let Ok(epoch) = group.start_epoch().await
            && propose(&group, epoch, 1, name, name).await.is_ok()
        {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_has_lost_its_directory_cannot_vote() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    write(&nodes, 1).await;
    nodes[2].stop().await;
    write(&nodes, 2).await;

    // Only the first node has row 2 now. With the vote of the second node, the third would become leader without this
    // row.
    nodes[0].stop().await;
    nodes[1].lose_directory().await;
    nodes[1].start().await;
    nodes[2].start().await;
    let asked = async {
        let rejected = nodes[1].replica().excluded().await;
        assert!(rejected.contains("tidemill cluster remove 2"), "{rejected}");
        let rejections = || {
            let peers = nodes[2].replica().stats().peers;
            let second = peers.into_iter().find(|peer| peer.id == NodeId(2));
            second.map_or(0, |peer| peer.failures)
        };
        while rejections() < 3 {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, asked)
        .await
        .expect("its requests for votes are rejected");
    let bootstrap = nodes[1].replica().bootstrap(&members, 1).await;
    assert!(
        matches!(bootstrap, Err(ChangeError::Excluded(_))),
        "{bootstrap:?}"
    );
    assert_eq!(nodes[2].group(GROUP).leadership().borrow().leader, None);

    nodes[1].stop().await;
    nodes[0].start().await;
    write(&nodes, 3).await;
    let state = nodes[0].group(GROUP).state();
    let row = state.get(&row_key(GROUP, 2)).expect("read");
    assert!(row.is_some(), "an acknowledged row is lost");
    drop(state);
    stop(&mut nodes).await;
}

/// Checks that all running nodes have the rows from 1 to `last`.
async fn all_have_rows(nodes: &[Node], last: u64) {
    let rows = replicas_are_equal(nodes, GROUP).await;
    for name in 1..=last {
        let key = row_key(GROUP, name);
        let is_there = rows.iter().any(|(found, _)| **found == *key);
        assert!(is_there, "row {name} is lost");
    }
}

/// Waits until `witness` has stored that `member` has acknowledged all entries that it has applied. This takes some heartbeats.
pub async fn remembers(witness: &Node, member: &Node) {
    let (last, group) = (member.group(GROUP).applied(), witness.group(GROUP));
    let remembered = async {
        let stored = || group.stats().acknowledged.get(&member.id).copied();
        while stored().is_none_or(|index| index < last) {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, remembered).await.expect("stored in time");
}

/// Returns three stopped nodes. The second one has an old copy of its directory, which lacks row 2.
async fn cluster_with_an_old_copy() -> Vec<Node> {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    write(&nodes, 1).await;
    nodes[1].stop().await;
    let copy = nodes[1].back_up().await;
    nodes[1].start().await;
    write(&nodes, 2).await;
    replicas_are_equal(&nodes, GROUP).await;
    remembers(&nodes[2], &nodes[1]).await;
    stop(&mut nodes).await;
    nodes[1].restore(copy);
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_old_copy_of_its_directory_cannot_vote_and_is_replaced() {
    let mut nodes = cluster_with_an_old_copy().await;
    // With the vote of the second node, a node without row 2 could become the leader.
    nodes[1].start().await;
    nodes[2].start().await;
    let asked = async {
        let third = nodes[2].group(GROUP);
        let second = nodes[1].group(GROUP);
        while second.stats().outdated.is_none() {
            assert_eq!(third.leadership().borrow().leader, None);
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
        second.stats().outdated.expect("checked above")
    };
    let reason = timeout(PATIENCE, asked).await.expect("a vote is rejected");
    assert!(reason.contains("tidemill cluster remove 2"), "{reason}");

    // The other nodes are a majority. Their leader stops the partition on the second node.
    nodes[0].start().await;
    let second = nodes[1].group(GROUP);
    let fault = async {
        while second.fault().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
        second.fault().expect("checked above")
    };
    let fault = timeout(PATIENCE, fault).await.expect("it is found");
    assert!(fault.contains("tidemill cluster remove 2"), "{fault}");
    drop(second);
    nodes[1].stop().await;
    write(&nodes, 3).await;
    all_have_rows(&nodes, 3).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copies_are_accepted_if_all_nodes_are_told_to() {
    let mut nodes = cluster_with_an_old_copy().await;
    // The first node is lost, so these two are all that is left.
    for node in &mut nodes[1..] {
        node.accept_old_copies = Some(OldCopies::Of(vec![NodeId(2), NodeId(3)]));
        node.start().await;
    }
    write(&nodes, 3).await;
    all_have_rows(&nodes, 3).await;
    // Then the protection works again.
    stop(&mut nodes).await;
    for node in &mut nodes[1..] {
        node.accept_old_copies = None;
        node.start().await;
    }
    write(&nodes, 4).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newest_of_all_copies_wins_although_most_are_older() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    write(&nodes, 1).await;
    replicas_are_equal(&nodes, GROUP).await;
    // The copies of the first two nodes lack row 2.
    stop(&mut nodes).await;
    let old = [nodes[0].back_up().await, nodes[1].back_up().await];
    for node in &mut nodes {
        node.start().await;
    }
    write(&nodes, 2).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    for (node, copy) in nodes.iter_mut().zip(old) {
        node.restore(copy);
    }
    for node in &mut nodes {
        node.accept_old_copies = Some(OldCopies::OfAll);
    }
    // The two older copies are a majority, but they wait for the third one.
    nodes[0].start().await;
    nodes[1].start().await;
    let asked = async {
        let group = nodes[0].group(GROUP);
        let names_third = |why: String| why.contains("no answer from node 3,");
        while !group.stats().outdated.is_some_and(names_third) {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
        assert_eq!(group.leadership().borrow().leader, None);
    };
    timeout(PATIENCE, asked).await.expect("they say why");
    nodes[2].start().await;
    write(&nodes, 3).await;
    all_have_rows(&nodes, 3).await;
    stop(&mut nodes).await;
}

/// Starts the nodes, and adds a record to the journal that ends with `journal`. Returns its new end.
pub async fn start_and_record(nodes: &mut [Node], journal: JournalHead, kind: &str) -> JournalHead {
    for node in &mut *nodes {
        node.start().await;
    }
    record(nodes, journal, kind).await
}

/// Returns the row that [`record`] writes, and the new end of the journal.
pub fn record_row(journal: JournalHead, kind: &str) -> (Key, Bytes, JournalHead) {
    journal.append(&NewRecord::of(kind, "test"), RECORD_TIME, GROUP)
}

/// Adds a record to the journal that ends with `journal`, and waits until all running nodes have it. Returns the new end.
pub async fn record(nodes: &[Node], journal: JournalHead, kind: &str) -> JournalHead {
    let (key, value, end) = record_row(journal, kind);
    loop {
        let group = nodes[leader(nodes, GROUP).await].group(GROUP);
        let Ok(epoch) = group.start_epoch().await else {
            continue;
        };
        if group.state().get(&key).expect("read").is_some() {
            replicas_are_equal(nodes, GROUP).await;
            return end;
        }
        let (key, value) = (key.clone(), value.clone());
        let mutations = vec![Mutation::Put { key, value }];
        let batch = Batch {
            epoch,
            seq: 1,
            time: RECORD_TIME,
            journal,
            mutations,
        };
        // The next round finds out what has happened.
        let _ = group.propose(batch.encoded()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newest_copy_still_starts_after_it_has_met_another_history() {
    tokio::join!(meet_another_history(false), meet_another_history(true));
}

async fn meet_another_history(has_crashed: bool) {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    let old = [nodes[0].back_up().await, nodes[1].back_up().await];
    let third = nodes[2].back_up().await;
    let real = start_and_record(&mut nodes, JournalHead::default(), "real").await;
    stop(&mut nodes).await;
    let new = nodes[0].back_up().await;
    if has_crashed {
        nodes[2].forget_since(&third).await;
    }
    for (node, copy) in nodes.iter_mut().zip(old) {
        node.restore(copy);
    }
    // Unless an election is repeated, this entry has the same term and index as the real one.
    let other = start_and_record(&mut nodes[..2], JournalHead::default(), "other").await;
    stop(&mut nodes).await;
    start_and_record(&mut nodes[..2], other, "later").await;

    let last = nodes[0].group(GROUP).applied();
    nodes[2].start().await;
    // In another term, Raft replaces an entry that is not known to be committed.
    let follows = || has_crashed && nodes[2].group(GROUP).applied() >= last;
    let found = async {
        while nodes.iter().all(|node| node.group(GROUP).fault().is_none()) && !follows() {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, found).await.expect("it is noticed");
    let follows = follows();
    stop(&mut nodes).await;
    if follows {
        return;
    }

    nodes[0].restore(new);
    for index in [0, 2] {
        // The catalog had no newer work, so it has followed the others.
        nodes[index].accept_old_copies = Some(OldCopies::Of(vec![NodeId(1), NodeId(3)]));
        nodes[index].start().await;
    }
    replicas_are_equal(&nodes, GROUP).await;
    let key = journal_key(GROUP, 1);
    let row = nodes[2].group(GROUP).state().get(&key).expect("read");
    assert_eq!(
        row.and_then(|row| JournalHead::of_row(&key, row)),
        Some(real)
    );
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_the_only_member_waits_for_later_members() {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(Node::new(id, SnapshotPolicy::default()).await);
    }
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    let created = nodes[0].replica().bootstrap(&members[..1], 1).await;
    created.expect("created");
    write(&nodes[..1], 1).await;
    nodes[0].stop().await;
    let copy = nodes[0].back_up().await;
    nodes[0].start().await;
    for id in [PartitionId::CATALOG, GROUP] {
        leader(&nodes[..1], id).await;
    }
    for member in &members[1..] {
        nodes[0].replica().add_member(member).await.expect("added");
    }
    write(&nodes, 2).await;
    stop(&mut nodes).await;
    nodes[0].restore(copy);
    for node in &mut nodes {
        node.accept_old_copies = Some(OldCopies::OfAll);
    }

    nodes[0].start().await;
    let asked = async {
        let group = nodes[0].group(GROUP);
        while group.stats().outdated.is_none() {
            assert_eq!(group.leadership().borrow().leader, None);
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, asked).await.expect("it says why");
    for node in &mut nodes[1..] {
        node.start().await;
    }
    write(&nodes, 3).await;
    all_have_rows(&nodes, 3).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_the_leaders_have_found_waits_for_nothing() {
    let mut nodes = Vec::new();
    for id in 1..=2 {
        nodes.push(Node::new(id, SnapshotPolicy::default()).await);
    }
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    let found = nodes[1].replica().find_cluster(&members, 1).await;
    found.expect_err("there is no cluster");
    assert!(nodes[1].replica().waits_for().is_some());
    // The second node does not ask again.
    let joined = async {
        let created = nodes[0].replica().bootstrap(&members, 1).await;
        created.expect("created");
        while nodes[1].replica().waits_for().is_some() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, joined).await.expect("in time");
    assert_eq!(nodes[1].replica().groups().len(), 2);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_data_create_a_cluster_only_on_request() {
    let mut nodes = Vec::new();
    for id in 1..=2 {
        nodes.push(Node::new(id, SnapshotPolicy::default()).await);
    }
    let members: Vec<_> = nodes.iter().map(Node::member).collect();
    for node in &nodes {
        let found = node.replica().find_cluster(&members, 1).await;
        let why = found.expect_err("there is no cluster").to_string();
        assert!(why.contains("`tidemill cluster create` on node 1"), "{why}");
        assert_eq!(node.replica().waits_for().as_ref(), Some(&why));
        assert!(node.replica().members().is_empty());
    }
    // The first node alone decides.
    let created = async {
        let first = nodes[0].replica().bootstrap(&members, 1);
        let second = async { while nodes[1].replica().find_cluster(&members, 1).await.is_err() {} };
        tokio::join!(first, second).0
    };
    let created = timeout(PATIENCE, created).await.expect("in time");
    created.expect("created");
    write(&nodes, 1).await;
    assert_eq!(nodes[1].replica().waits_for(), None);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_that_answer_are_added() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    leader(&nodes, GROUP).await;
    let new = Node::new(4, SnapshotPolicy::default()).await;
    let replica = nodes[0].replica();
    for (member, says) in [
        (
            Member {
                peer: "127.0.0.1:1".into(),
                ..new.member()
            },
            "no node answers",
        ),
        (
            Member {
                id: NodeId(5),
                ..new.member()
            },
            "node 4 answers",
        ),
        (
            Member {
                grpc: new.member().peer,
                ..new.member()
            },
            "serves no clients",
        ),
        (
            // A member would become unreachable, and here it is the node that gets the request.
            Member {
                peer: "127.0.0.1:1".into(),
                ..nodes[0].member()
            },
            "no node answers",
        ),
    ] {
        let rejected = replica.add_member(&member).await.expect_err("rejected");
        assert!(rejected.to_string().contains(says), "{rejected}");
        assert_eq!(replica.members().len(), 3);
    }
    replica.add_member(&new.member()).await.expect("added");
    assert!(replica.members().contains(&new.member()));
    nodes.push(new);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_is_notified_and_can_never_return() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    leader(&nodes, GROUP).await;
    let removed = nodes[2].member();
    let replica = nodes[0].replica().clone();
    // These nodes offer no such service, but one check covers all that the server adds.
    let channel = nodes[2]
        .replica()
        .peer_channel(NodeId(1))
        .expect("a member");
    let mut silent = tonic::Request::new(futures::stream::pending());
    silent.metadata_mut().insert("tidemill-group", 1.into());
    let opened = PeerServiceClient::new(channel.clone()).append(silent).await;
    let mut stream = opened.expect("a member").into_inner();
    let mut client = tonic::client::Grpc::new(channel);
    let mut call = async || {
        client.ready().await.expect("connected");
        let path = "/any.Service/Method".parse().expect("a path");
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let answer = client.unary(tonic::Request::new(()), path, codec).await;
        answer.expect_err("no such method")
    };
    assert_eq!(call().await.code(), tonic::Code::Unimplemented);
    replica.remove_member(removed.id).await.expect("removed");
    let rejected = async {
        while !call().await.message().contains("node 3 was removed") {
            tokio::time::sleep(Duration::from_millis(50)).await; // between two checks
        }
    };
    timeout(PATIENCE, rejected).await.expect("in time");
    let ended = timeout(PATIENCE, stream.message()).await;
    ended.expect("its open stream ends").expect_err("cut");
    let reason = timeout(PATIENCE, nodes[2].replica().excluded()).await;
    let reason = reason.expect("in time");
    assert!(reason.contains("node 3 was removed"), "{reason}");
    // It must not tell an operator that the others have no majority.
    let asked = nodes[2].replica().check_removal(nodes[1].member().id).await;
    let error = asked.expect_err("it is no member").to_string();
    assert!(error.contains("node 3 was removed"), "{error}");

    // The node is rejected even after a restart without its data.
    nodes[2].lose_directory().await;
    nodes[2].start().await;
    let rejected = replica.add_member(&removed).await.expect_err("rejected");
    assert!(
        rejected.to_string().contains("node 3 was removed"),
        "{rejected}"
    );
    for id in [PartitionId::CATALOG, GROUP] {
        leadership(&nodes[1].group(id), |l| l.leader.is_some()).await;
    }
    assert_eq!(replica.members().len(), 2);
    drop(replica);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_removed_while_it_is_added_stays_in_no_partition() {
    const PARTITIONS: u16 = 6;
    let mut nodes = cluster(PARTITIONS, SnapshotPolicy::default()).await;
    let new = Node::new(4, SnapshotPolicy::default()).await;
    let (member, replica) = (new.member(), nodes[0].replica().clone());
    let is_in = async |partition: u16| {
        let partition = PartitionId(partition);
        let stats = nodes[leader(&nodes, partition).await]
            .group(partition)
            .stats();
        stats.lags.iter().any(|(id, _)| *id == member.id)
    };
    let pause = || tokio::time::sleep(Duration::from_millis(5));
    // The removal begins with the last partition, so the two requests cross.
    let remove = async {
        while !is_in(1).await {
            pause().await;
        }
        replica.remove_member(member.id).await.expect("removed");
    };
    let crossed = async {
        // Either outcome is right.
        let _ = tokio::join!(replica.add_member(&member), remove);
        for partition in 0..=PARTITIONS {
            while is_in(partition).await {
                pause().await;
            }
        }
    };
    timeout(PATIENCE, crossed)
        .await
        .expect("all partitions have the members of the catalog");
    let rejected = replica.add_member(&member).await.expect_err("rejected");
    assert!(rejected.to_string().contains("was removed"), "{rejected}");
    drop(replica);
    nodes.push(new);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_of_a_partition_that_the_catalog_does_not_have_is_removed() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let stray = Node::new(4, SnapshotPolicy::default()).await;
    let (id, replica) = (stray.member().id, nodes[0].replica().clone());
    replica.add_member(&stray.member()).await.expect("added");
    let removed = async {
        // A busy machine may need another attempt.
        while replica.transfer_leadership(GROUP, id).await.is_err() {}
        replica
            .remove_from(PartitionId::CATALOG, id)
            .await
            .expect("removed");
        loop {
            let lags = nodes[leader(&nodes, GROUP).await].group(GROUP).stats().lags;
            if lags.len() == 2 && lags.iter().all(|(other, _)| *other != id) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, removed)
        .await
        .expect("the partition has the members of the catalog");
    drop(replica);
    nodes.push(stray);
    stop(&mut nodes).await;
}
