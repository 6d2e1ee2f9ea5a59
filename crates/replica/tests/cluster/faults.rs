//! Leaders change and nodes restart while batches are proposed.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use tidemill_replica::{ChangeError, Group, ProposeError, SnapshotPolicy, Stopping};
use tidemill_rows::Epoch;
use tidemill_types::PartitionId;
use tokio::time::timeout;

use crate::node::{
    GROUP, Node, PATIENCE, batch, cluster, leader, leadership, replicas_are_equal, row_key, rows,
    stop,
};

/// Number of batches in flight.
const WINDOW: usize = 16;

/// Writes the rows 0, 1, 2 and so on. Like a partition's actor, it bases each batch on the earlier ones before it knows
/// whether they are committed.
#[derive(Default)]
struct Writer {
    /// Each value is used only once, so that a row shows which attempt wrote it.
    next_value: u64,
    acknowledged: BTreeMap<u64, u64>,
    epochs: u64,
}

impl Writer {
    /// Writes in one epoch until `count` rows are acknowledged or the epoch ends.
    async fn lead(&mut self, group: &Group, count: usize) {
        let Ok(epoch) = timeout(PATIENCE, group.start_epoch())
            .await
            .expect("in time")
        else {
            return;
        };
        self.epochs += 1;
        let mut name = next_row(group);
        let mut seq = 0;
        let mut in_flight = VecDeque::new();
        while self.acknowledged.len() < count {
            while in_flight.len() < WINDOW {
                seq += 1;
                let value = self.next_value;
                self.next_value += 1;
                let proposal = group.propose(batch(GROUP, epoch, seq, name, value));
                in_flight.push_back((name, value, proposal));
                name += 1;
            }
            let (name, value, proposal) = in_flight.pop_front().expect("not empty");
            match timeout(PATIENCE, proposal).await.expect("outcome in time") {
                Ok(_) => {
                    let before = self.acknowledged.insert(name, value);
                    assert_eq!(before, None, "row {name} was acknowledged twice");
                }
                Err(error) => {
                    assert!(!matches!(error, ProposeError::Stopped { .. }), "{error}");
                    return;
                }
            }
        }
    }

    /// Writes on the current leader until `count` rows are acknowledged. If the leader changes, continues on the next
    /// one.
    async fn write(&mut self, nodes: &[Node], count: usize) {
        while self.acknowledged.len() < count {
            let at = leader(nodes, GROUP).await;
            self.lead(&nodes[at].group(GROUP), count).await;
        }
    }

    /// Checks that all acknowledged rows exist and that there is no gap. A gap would mean that a batch was applied to
    /// another state than the one on which it was decided.
    fn check(&self, rows: &[(Vec<u8>, Vec<u8>)]) {
        let prefix = row_key(GROUP, 0)[..3].to_vec();
        let mut found = Vec::new();
        for (key, value) in rows.iter().filter(|(key, _)| key.starts_with(&prefix)) {
            let name = u64::from_be_bytes(key[3..].try_into().expect("8 bytes"));
            assert_eq!(name, found.len() as u64, "a row is missing");
            found.push(u64::from_be_bytes(value[..].try_into().expect("8 bytes")));
        }
        for (name, value) in &self.acknowledged {
            let row = usize::try_from(*name).expect("small");
            assert_eq!(found.get(row), Some(value), "row {name}");
        }
    }
}

fn next_row(group: &Group) -> u64 {
    let prefix = row_key(GROUP, 0)[..3].to_vec();
    let state = rows(&group.state());
    let rows = state.iter().filter(|(key, _)| key.starts_with(&prefix));
    rows.count() as u64
}

async fn transfer(nodes: &[Node]) {
    let from = leader(nodes, GROUP).await;
    let to = (0..nodes.len())
        .find(|at| *at != from && nodes[*at].is_running())
        .expect("another node");
    let started = Instant::now();
    let asked = nodes[from]
        .replica()
        .transfer_leadership(GROUP, nodes[to].id)
        .await;
    println!(
        "transfer {}: {asked:?} in {:?}",
        nodes[to].id,
        started.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_batches_survive_changes_of_the_leader() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let mut writer = Writer::default();
    writer.write(&nodes, 150).await;
    transfer(&nodes).await;
    writer.write(&nodes, 300).await;

    // Stop the leader without a transfer, and start it again.
    let gone = leader(&nodes, GROUP).await;
    let before = nodes[gone].group(GROUP).stats().term;
    let started = Instant::now();
    nodes[gone].stop().await;
    println!("failover: stopped after {:?}", started.elapsed());
    let at = leader(&nodes, GROUP).await;
    println!("failover: another leader after {:?}", started.elapsed());
    let group = nodes[at].group(GROUP);
    timeout(PATIENCE, group.start_epoch())
        .await
        .expect("epoch in time")
        .expect("epoch");
    println!("failover: it writes after {:?}", started.elapsed());
    assert!(group.stats().term > before);
    drop(group);
    writer.write(&nodes, 500).await;
    nodes[gone].start().await;
    leadership(&nodes[gone].group(GROUP), |l| l.leader.is_some()).await;

    // Transfer the leadership while batches are in flight.
    let group = nodes[leader(&nodes, GROUP).await].group(GROUP);
    tokio::join!(transfer(&nodes), writer.lead(&group, 700));
    drop(group);
    writer.write(&nodes, 700).await;

    // Stop a follower and start it again.
    let at = leader(&nodes, GROUP).await;
    nodes[(at + 1) % 3].stop().await;
    writer.write(&nodes, 850).await;
    nodes[(at + 1) % 3].start().await;
    writer.write(&nodes, 1_000).await;

    let rows = replicas_are_equal(&nodes, GROUP).await;
    writer.check(&rows);
    replicas_are_equal(&nodes, PartitionId::CATALOG).await;

    // Restart all nodes together.
    for node in &mut nodes {
        node.stop().await;
    }
    for node in &mut nodes {
        node.start().await;
        assert_eq!(node.replica().partitions(), 1);
    }
    writer.write(&nodes, 1_050).await;
    let rows = replicas_are_equal(&nodes, GROUP).await;
    writer.check(&rows);
    println!("{} epochs", writer.epochs);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_node_transfers_all_leaderships() {
    let mut nodes = cluster(3, SnapshotPolicy::default()).await;
    let groups: Vec<_> = (0..=3).map(PartitionId).collect();
    for id in &groups {
        leader(&nodes, *id).await;
    }
    let at = leader(&nodes, GROUP).await;
    let started = Instant::now();
    nodes[at].replica().drain().await;
    println!("drained in {:?}", started.elapsed());
    nodes[at].stop().await;
    for id in &groups {
        leader(&nodes, *id).await;
    }
    println!("all led by others after {:?}", started.elapsed());
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_node_passes_over_a_node_that_stops_too() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    replicas_are_equal(&nodes, GROUP).await;
    // With equal logs, the node with the lower id would come first.
    let others: Vec<usize> = (0..3).filter(|other| *other != at).collect();
    nodes[others[0]].replica().set_stopping(Stopping::Steps);
    nodes[at].replica().drain().await;
    nodes[at].stop().await;
    assert_eq!(leader(&nodes, GROUP).await, others[1]);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_the_key_for_secrets_transfers_the_catalog() {
    let mut nodes = cluster(3, SnapshotPolicy::default()).await;
    let at = leader(&nodes, PartitionId::CATALOG).await;
    nodes[at].replica().set_lacks_key(true);
    let group = nodes[at].group(PartitionId::CATALOG);
    leadership(&group, |l| l.leader.is_some() && !l.is_self).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_wrong_clock_transfers_its_leaderships() {
    let mut nodes = cluster(3, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let others = nodes[at].replica().clocks_of_others().await;
    assert_eq!(others.len(), 2);
    nodes[at].replica().set_clock_wrong(true);
    let group = nodes[at].group(GROUP);
    leadership(&group, |l| l.leader.is_some() && !l.is_self).await;
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_is_rejected_if_the_node_would_not_stay_the_leader() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let unfit = &nodes[(at + 1) % 3];
    unfit.replica().set_clock_wrong(true);
    let transferred = unfit.replica().transfer_leadership(GROUP, unfit.id).await;
    assert!(
        matches!(&transferred, Err(ChangeError::Conflict(why)) if why.contains("too few nodes confirm its time")),
        "{transferred:?}"
    );
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_a_quorum_does_not_report_itself_as_leader() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    for (other, node) in nodes.iter_mut().enumerate() {
        if other != at {
            node.stop().await;
        }
    }
    let group = nodes[at].group(GROUP);
    let before = leadership(&group, |l| !l.is_self).await;
    assert_eq!(before.leader, None);
    assert!(group.read_barrier().await.is_err());
    assert!(matches!(
        group.start_epoch().await,
        Err(ProposeError::NotLeader { .. })
    ));
    // After a restart, the node must not report the leader that it remembers.
    drop(group);
    nodes[at].stop().await;
    nodes[at].start().await;
    assert_eq!(nodes[at].group(GROUP).leadership().borrow().leader, None);
    let other = (at + 1) % 3;
    nodes[other].start().await;
    leader(&nodes, GROUP).await;
    let epoch: Epoch = nodes[leader(&nodes, GROUP).await]
        .group(GROUP)
        .start_epoch()
        .await
        .expect("epoch");
    assert!(epoch.term > before.term);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_long_elections_stops_reading_when_the_others_could_elect_another() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let usual = nodes[0].election_max;
    nodes[0].stop().await;
    nodes[0].election_max = usual * 10;
    nodes[0].start().await;
    let group = nodes[0].group(GROUP);
    while leader(&nodes, GROUP).await != 0 {
        // This fails until the node has caught up.
        let _ = nodes[1]
            .replica()
            .transfer_leadership(GROUP, nodes[0].id)
            .await;
    }
    group.read_barrier().await.expect("it leads");
    stop(&mut nodes[1..]).await;
    // The promise of the others not to vote ends with time alone.
    tokio::time::sleep(usual).await;
    assert!(group.read_barrier().await.is_err());
    drop(group);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_that_nobody_polls_does_not_keep_the_replica_open() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let at = leader(&nodes, GROUP).await;
    let mut frozen = Box::pin(nodes[at].group(GROUP).read_barrier());
    let _ = futures::poll!(&mut frozen);
    nodes[at].stop().await;
    // This fails while a handle of the replica locks the data directory.
    nodes[at].start().await;
    drop(frozen);
    stop(&mut nodes).await;
}
