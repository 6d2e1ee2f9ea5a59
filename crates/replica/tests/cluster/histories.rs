//! A node that returns with a higher term, after the others have continued from old copies.

use std::time::Duration;

use bytes::Bytes;
use tidemill_replica::{OldCopies, SnapshotPolicy};
use tidemill_rows::{Key, journal::JournalHead};
use tidemill_types::{NodeId, PartitionId};
use tokio::time::timeout;

use crate::{
    identity::{record, record_row, remembers, start_and_record, write},
    node::{GROUP, Node, PATIENCE, cluster, replicas_are_equal, row_key, stop},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_another_history_with_a_shorter_log_is_not_elected() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    let old = nodes[1].back_up().await;
    // The first node is away, so its acknowledgements do not show that it lacks something.
    for _ in 0..3 {
        for node in &mut nodes[1..] {
            node.start().await;
        }
        write(&nodes, 100).await;
        replicas_are_equal(&nodes, GROUP).await;
        stop(&mut nodes).await;
    }
    nodes[1].restore(old);
    for node in &mut nodes[..2] {
        node.start().await;
    }
    for name in 0..20 {
        write(&nodes, name).await;
    }
    replicas_are_equal(&nodes, GROUP).await;

    only_the_returning_node_stops(&mut nodes).await;
    write(&nodes[..2], 20).await;
    let row = |name: u64| {
        (
            row_key(GROUP, name),
            Bytes::copy_from_slice(&name.to_be_bytes()),
        )
    };
    both_histories_keep_their_rows(&nodes, row(0), row(100)).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_another_history_with_a_longer_log_is_not_elected() {
    let mut nodes = two_histories().await;
    only_the_returning_node_stops(&mut nodes).await;
    // The first records of the two journals have the same key.
    let (key, kept, journal) = record_row(JournalHead::default(), "kept");
    let (_, lost, _) = record_row(JournalHead::default(), "lost");
    record(&nodes[..2], journal, "later").await;
    both_histories_keep_their_rows(&nodes, (key.clone(), kept), (key, lost)).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_two_histories_elect_no_leader_until_one_is_chosen() {
    let mut nodes = two_histories().await;
    stop(&mut nodes).await;
    for node in &mut nodes {
        node.accept_old_copies = Some(OldCopies::OfAll);
        node.start().await;
    }
    // Nothing differs in the catalog itself.
    for node in &nodes {
        let catalog = node.group(PartitionId::CATALOG);
        let names_partition = |why: String| why.contains(&format!("differ in partition {GROUP}"));
        let refused = async {
            while !catalog.stats().outdated.is_some_and(names_partition) {
                tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
            }
        };
        timeout(PATIENCE, refused).await.expect("it says why");
        assert_eq!(catalog.leadership().borrow().leader, None);
    }

    stop(&mut nodes).await;
    for node in &mut nodes[..2] {
        node.accept_old_copies = Some(OldCopies::Of(vec![NodeId(1), NodeId(2)]));
        node.start().await;
    }
    for id in [PartitionId::CATALOG, GROUP] {
        replicas_are_equal(&nodes, id).await;
    }
    stop(&mut nodes).await;
}

/// No server runs here, so the regular calls for the status never begin, as if it took long to start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_old_copies_elect_no_leader_while_the_newer_one_answers() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    let old = [nodes[0].back_up().await, nodes[1].back_up().await];
    for node in &mut nodes {
        node.start().await;
    }
    write(&nodes, 0).await;
    replicas_are_equal(&nodes, GROUP).await;
    for member in &nodes[..2] {
        remembers(&nodes[2], member).await;
    }
    stop(&mut nodes).await;
    nodes[2].start().await;
    for (node, copy) in nodes.iter_mut().zip(old) {
        node.restore(copy);
        node.start().await;
    }
    let groups = [&nodes[0], &nodes[1]].map(|node| node.group(GROUP));
    let leaderless = async {
        while !groups.iter().all(|group| group.stats().is_leaderless) {
            for group in &groups {
                assert_eq!(group.leadership().borrow().leader, None);
            }
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, leaderless).await.expect("they wait");
    drop(groups);
    assert_eq!(nodes[2].group(GROUP).fault(), None);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_majority_elects_a_leader_while_a_member_never_answers() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    // Calls to this port time out instead of failing at once.
    let silent = tokio::net::TcpListener::bind(nodes[2].member().peer).await;
    let _silent = silent.expect("the port of the stopped node");
    for node in &mut nodes[..2] {
        node.start().await;
    }
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
}

/// Returns two running nodes, and a stopped one with later terms, a longer log and another journal.
///
/// Both histories can have the same term at an index, so only the journals are sure to differ.
async fn two_histories() -> Vec<Node> {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    let old = nodes[1].back_up().await;
    let mut journal = JournalHead::default();
    for _ in 0..4 {
        journal = start_and_record(&mut nodes[1..], journal, "lost").await;
        stop(&mut nodes).await;
    }
    nodes[1].restore(old);
    start_and_record(&mut nodes[..2], JournalHead::default(), "kept").await;
    nodes
}

/// Starts the third node, and waits until it has stopped its replica.
async fn only_the_returning_node_stops(nodes: &mut [Node]) {
    nodes[2].start().await;
    let found = async {
        while nodes.iter().all(|node| node.group(GROUP).fault().is_none()) {
            tokio::time::sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, found).await.expect("it is noticed");
    for node in &nodes[..2] {
        assert_eq!(node.group(GROUP).fault(), None, "node {}", node.id);
    }
}

/// Checks that the first two nodes are equal and have the row `kept`, and that the third node still has the row `lost`.
async fn both_histories_keep_their_rows(nodes: &[Node], kept: (Key, Bytes), lost: (Key, Bytes)) {
    replicas_are_equal(&nodes[..2], GROUP).await;
    for (node, (key, value)) in [(&nodes[0], kept), (&nodes[2], lost)] {
        let row = node.group(GROUP).state().get(&key).expect("read");
        assert_eq!(row, Some(value), "node {}", node.id);
    }
}
