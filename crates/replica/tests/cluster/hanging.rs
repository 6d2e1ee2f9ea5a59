//! The disk of one node hangs, while the others still work.

use std::{sync::mpsc::sync_channel, time::Duration};

use tidemill_proto::peer::v1::{StatusRequest, peer_service_client::PeerServiceClient};
use tidemill_replica::{ProposeError, SnapshotPolicy};
use tidemill_rows::{Batch, Mutation, journal::JournalHead};
use tidemill_store::{LogBacklog, LogStore};
use tidemill_types::{PartitionId, Timestamp};
use tokio::time::{sleep, timeout};
use tonic::{Code, Request};

use crate::node::{
    GROUP, Node, PATIENCE, cluster, leader, leadership, replicas_are_equal, row_key, stop,
};

const MIB: usize = 1024 * 1024;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_hanging_disk_queues_few_commands() {
    let backlog = backlog_at_the_transfer(8).await;
    // The node may also have received a vote and 64 messages of the next leader.
    assert!(backlog.commands <= 1_024 + 70, "{backlog:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_hanging_disk_queues_few_bytes() {
    let backlog = backlog_at_the_transfer(MIB).await;
    // The last proposal passes the limit, and the next leader may have sent 4 MiB.
    assert!(backlog.bytes <= 70 * MIB as u64, "{backlog:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_accepts_no_new_stream_while_its_vote_waits_for_the_disk() {
    let (mut nodes, logs) = cluster_with_logs().await;
    let at = leader(&nodes, GROUP).await;
    let (hanging, other) = ((at + 1) % 3, (at + 2) % 3);
    let channel = nodes[other].replica().peer_channel(nodes[hanging].id);
    let mut client = PeerServiceClient::new(channel.expect("a member"));
    let (release, released) = sync_channel::<()>(0);
    logs[hanging].barrier(Box::new(move |_| released.recv().unwrap_or_default()));
    // The next leader needs the vote of the hanging node.
    nodes[at].stop().await;

    let rejected = async {
        loop {
            let mut empty = Request::new(futures::stream::empty());
            empty.metadata_mut().insert("tidemill-group", 1.into());
            let opened = client.append(empty).await;
            if opened.is_err_and(|status| status.code() == Code::DeadlineExceeded) {
                break;
            }
            sleep(Duration::from_millis(50)).await; // between two checks
        }
    };
    timeout(PATIENCE, rejected).await.expect("in time");

    drop(release);
    let at = leader(&nodes, GROUP).await;
    nodes[at].group(GROUP).start_epoch().await.expect("epoch");
    drop(logs);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_that_waits_for_the_disk_ends_with_the_leadership() {
    let (mut nodes, logs) = cluster_with_logs().await;
    let at = leader(&nodes, GROUP).await;
    let hanging = nodes[at].group(GROUP);
    let (release, released) = sync_channel::<()>(0);
    logs[at].barrier(Box::new(move |_| released.recv().unwrap_or_default()));
    for _ in 0..1_024 {
        logs[at].barrier(Box::new(|_| {}));
    }

    let lose_majority = async {
        nodes[(at + 1) % 3].stop().await;
        nodes[(at + 2) % 3].stop().await;
    };
    let (outcome, ()) = tokio::join!(timeout(PATIENCE, hanging.start_epoch()), lose_majority);
    let outcome = outcome.expect("in time");
    assert!(
        matches!(outcome, Err(ProposeError::NotLeader { .. })),
        "{outcome:?}"
    );

    drop(release);
    drop((logs, hanging));
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_its_disk_while_its_vote_in_the_catalog_waits_for_it() {
    let (mut nodes, logs) = cluster_with_logs().await;
    let at = leader(&nodes, PartitionId::CATALOG).await;
    let (hanging, other) = ((at + 1) % 3, (at + 2) % 3);
    let channel = nodes[other].replica().peer_channel(nodes[hanging].id);
    let mut client = PeerServiceClient::new(channel.expect("a member"));
    let (release, released) = sync_channel::<()>(0);
    logs[hanging].barrier(Box::new(move |_| released.recv().unwrap_or_default()));
    // The next leader needs the vote of the hanging node.
    nodes[at].stop().await;
    let reported = nodes[hanging].replica().until_disk_hangs();
    timeout(PATIENCE, reported).await.expect("hang is reported");

    let status = timeout(PATIENCE, client.status(StatusRequest {})).await;
    let status = status.expect("in time").expect("a status").into_inner();
    assert!(status.disk_hangs);
    assert_eq!(status.voters.len(), 3);

    drop(release);
    drop(logs);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_hanging_disk_finds_the_next_leader() {
    let (mut nodes, logs) = cluster_with_logs().await;
    let at = leader(&nodes, GROUP).await;
    let (release, released) = sync_channel::<()>(0);
    logs[at].barrier(Box::new(move |_| released.recv().unwrap_or_default()));
    let reported = nodes[at].replica().until_disk_hangs();
    timeout(PATIENCE, reported).await.expect("hang is reported");

    let mut known = nodes[at].replica().leadership(GROUP);
    let found = known.wait_for(|now| now.leader.is_some() && !now.is_self);
    let is_found = timeout(PATIENCE, found).await.is_ok_and(|now| now.is_ok());
    assert!(is_found, "the node knows no other leader");

    drop(release);
    drop(logs);
    stop(&mut nodes).await;
}

/// Proposes rows of this size until another node leads. Returns the backlog of the former leader.
async fn backlog_at_the_transfer(row_bytes: usize) -> LogBacklog {
    let (mut nodes, logs) = cluster_with_logs().await;
    let at = leader(&nodes, GROUP).await;
    let (hanging, other) = (nodes[at].group(GROUP), nodes[(at + 1) % 3].group(GROUP));
    let epoch = hanging.start_epoch().await.expect("epoch");
    let (release, released) = sync_channel::<()>(0);
    logs[at].barrier(Box::new(move |_| released.recv().unwrap_or_default()));

    let proposing = async {
        for seq in 1.. {
            let batch = Batch {
                epoch,
                seq,
                time: Timestamp(1),
                journal: JournalHead::default(),
                mutations: vec![Mutation::Put {
                    key: row_key(GROUP, 0),
                    value: vec![0; row_bytes].into(),
                }],
            };
            if hanging.propose(batch.encoded()).await.is_err() {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    let led_by_another = leadership(&other, |seen| {
        seen.term > epoch.term && seen.leader.is_some()
    });
    tokio::select! {
        () = proposing => {}
        _ = led_by_another => {}
    }
    let backlog = logs[at].backlog();
    // An election may have come before the check, which needs the thread of Raft.
    let reported = nodes[at].replica().until_disk_hangs();
    timeout(PATIENCE, reported).await.expect("hang is reported");

    drop(release);
    leadership(&hanging, |seen| seen.term > epoch.term).await;
    drop((logs, hanging, other));
    replicas_are_equal(&nodes, GROUP).await;
    stop(&mut nodes).await;
    backlog
}

/// Starts three nodes, and returns a log of each, through which a test can block its writer.
async fn cluster_with_logs() -> (Vec<Node>, Vec<LogStore>) {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    stop(&mut nodes).await;
    let mut logs = Vec::new();
    for node in &mut nodes {
        logs.push(node.start_with_log().await);
    }
    (nodes, logs)
}
