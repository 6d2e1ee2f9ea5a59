//! Creates and deletes the replicas of this node, as its copy of the plan says.
//!
//! A replica is marked as deleted before any of its data is, and a new one is recorded only when nothing of the old one is left.
//! So after a crash, no replica runs with a part of its data, or with that of another.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemill_store::LocalReplica;
use tidemill_types::PartitionId;

use crate::{
    StartError,
    directory::Directory,
    plan::{Duty, Placement},
    space::INTERVAL,
};

/// A problem is logged and reported when it has lasted for this many attempts, which take 10 s.
const LOGGED_AFTER_ATTEMPTS: u64 = 20;

/// Runs until it is dropped.
pub(crate) async fn run(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    // The placements that this node has carried out since its start, and the partitions of which it has nothing left.
    let (mut followed, mut erased) = (BTreeMap::new(), BTreeSet::new());
    let mut failures = BTreeMap::<PartitionId, u64>::new();
    loop {
        tick.tick().await;
        let Some(plan) = directory.plan() else {
            continue;
        };
        for (&partition, placement) in &plan.partitions {
            if followed.get(&partition) == Some(placement) {
                continue;
            }
            let Err(error) = follow(&directory, partition, placement, &mut erased).await else {
                followed.insert(partition, placement.clone());
                failures.remove(&partition);
                directory.set_hosting_fault(partition, None);
                continue;
            };
            let failures = failures.entry(partition).or_default();
            *failures += 1;
            if *failures >= LOGGED_AFTER_ATTEMPTS {
                directory.set_hosting_fault(partition, Some(error.to_string()));
            }
            if *failures == LOGGED_AFTER_ATTEMPTS {
                tracing::warn!(%partition, %error, "this node cannot create or delete its replica yet");
            }
        }
    }
}

async fn follow(
    directory: &Directory,
    partition: PartitionId,
    placement: &Placement,
    erased: &mut BTreeSet<PartitionId>,
) -> Result<(), StartError> {
    let read = directory.on_store(partition, move |store| store.replica(partition));
    let mut local = read.await?;
    let duty = placement.duty(directory.node(), local.generation);
    let record = |local| directory.on_store(partition, move |to| to.set_replica(partition, local));
    if matches!(duty, Duty::Delete | Duty::Create(_)) && !local.is_deleted {
        local.is_deleted = true;
        record(local).await?;
    }
    if (local.is_deleted || duty == Duty::Lost) && directory.remove(partition).await {
        tracing::info!(%partition, "the replica has left this node");
    }
    if local.is_deleted && !erased.contains(&partition) {
        let erase = directory.on_store(partition, move |store| store.erase(partition));
        if !erase.await? {
            let (group, reason) = (partition, "its files are still in use".to_owned());
            return Err(StartError::Store { group, reason });
        }
        erased.insert(partition);
    }
    if let Duty::Create(generation) = duty {
        erased.remove(&partition);
        let is_deleted = false;
        record(LocalReplica {
            generation,
            is_deleted,
        })
        .await?;
        tracing::info!(%partition, generation, "this node gets a replica");
    }
    directory.open_or_stop(partition).await
}
