//! Changes of the members whose caller stops waiting.

use std::time::Duration;

use futures::FutureExt as _;
use tidemill_replica::{Group, SnapshotPolicy};
use tokio::time::{sleep, timeout};

use crate::node::{GROUP, PATIENCE, applied, cluster, leader, stop};

const PAUSE: Duration = Duration::from_millis(50);

/// Drops a change as soon as its first entry is in the log of the leader.
async fn interrupt(group: &Group, change: impl Future) {
    let first = group.start_epoch().await.expect("epoch").index + 1;
    let mut change = Box::pin(change);
    while group.stats().last_log < first {
        assert!(change.as_mut().now_or_never().is_none());
        sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_continues_when_its_caller_is_gone() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let (replica, other) = (nodes[at].replica(), nodes[(at + 1) % 3].id);
    interrupt(&nodes[at].group(GROUP), replica.remove_member(other)).await;
    let removed = async {
        while replica.member(other).is_some() {
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, removed).await.expect("removed in time");
    assert_eq!(replica.unfinished_changes(), [""; 0]);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_removal_from_one_partition_is_reported() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let (replica, other) = (nodes[at].replica(), nodes[(at + 1) % 3].member());
    let group = nodes[at].group(GROUP);
    interrupt(&group, replica.remove_from(GROUP, other.id)).await;
    applied(&group, group.stats().last_log).await;
    // The node is still in the catalog, so the operator must learn of it, and can finish the removal.
    let reported = async {
        while replica.unfinished_changes().len() != 1 {
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, reported).await.expect("reported in time");
    replica.remove_member(other.id).await.expect("removed");
    drop(group);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_replica_reports_no_unfinished_change() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let (replica, other) = (nodes[at].replica(), nodes[(at + 1) % 3].id);
    replica.remove_from(GROUP, other).await.expect("removed");
    let reported = async {
        while replica.unfinished_changes().is_empty() {
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, reported).await.expect("reported in time");
    nodes[at].group(GROUP).retire("damaged");
    assert_eq!(replica.unfinished_changes(), [""; 0]);
    stop(&mut nodes).await;
}
