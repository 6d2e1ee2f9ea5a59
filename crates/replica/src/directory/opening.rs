//! Opens and closes the replicas of this node.

use std::sync::Arc;

use tidemill_store::{NodeStore, StoreError};
use tidemill_types::PartitionId;

use super::{Directory, read, write};
use crate::{
    Group, StartError, StoppedGroup,
    network::Network,
    plan::Duty,
    platform::run_blocking,
    replica_id::replica_id,
    shared::{Shared, WHAT_TO_DO},
};

/// Why a partition stops on a node that lacks its replica.
const LOST: &str = "the data directory lacks the replica that has moved here, so it is an old copy or has lost files; \
                    move the replica to another node with `tidemill cluster move`";

impl Directory {
    /// Opens a partition if this node has a replica of it. If it is damaged, only records that, so that the other partitions
    /// can run. A damaged catalog is an error, because without it, this node does not know its cluster.
    pub async fn open_or_stop(&self, id: PartitionId) -> Result<(), StartError> {
        match self.open(id).await {
            Err(StartError::Damaged { .. } | StartError::Absent(_)) if !id.is_catalog() => Ok(()),
            opened => opened.map(drop),
        }
    }

    /// Returns a partition, and opens it if necessary.
    pub async fn open(&self, id: PartitionId) -> Result<Group, StartError> {
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        let _guard = self.opening.lock().await;
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        if let Some(stopped) = read(&self.stopped).get(&id) {
            return Err(stopped.error());
        }
        let group = self.open_replica(id).await.inspect_err(|error| {
            if let StartError::Damaged { reason, .. } = error {
                tracing::error!(partition = %id, reason, help = WHAT_TO_DO, "partition stopped on this node");
                write(&self.stopped).insert(id, StoppedGroup::new(id, reason.clone()));
            }
        })?;
        write(&self.groups).insert(id, group.clone());
        self.replica_opened.notify_one();
        self.tasks.spawn(self.seats.follow(&group));
        Ok(group)
    }

    async fn open_replica(&self, id: PartitionId) -> Result<Group, StartError> {
        let local = self.on_store(id, move |store| store.replica(id)).await?;
        let placement = self.placement(id);
        match placement.map_or(Duty::Keep, |placed| {
            placed.duty(self.node(), local.generation)
        }) {
            Duty::Keep if !local.is_deleted => {}
            Duty::Keep | Duty::Delete | Duty::Create(_) => return Err(StartError::Absent(id)),
            Duty::Lost => {
                let reason = LOST.to_owned();
                return Err(StartError::Damaged { group: id, reason });
            }
        }
        // Opening the state can take seconds.
        self.on_store(id, move |store| store.state(id)).await?;
        let store = self.open_store(id)?;
        let shared = Arc::new(Shared::new(id, self.config.snapshot.bytes));
        shared.set_awaits_check(true);
        let network = Network::new(id, Arc::clone(&self.peers), shared, Arc::from(store.dir()));
        let replica = replica_id(self.node(), local.generation);
        let (config, space) = (&self.config, Arc::clone(&self.space));
        Group::open(id, replica, config, &store, network, space, &self.tasks).await
    }

    fn open_store(&self, group: PartitionId) -> Result<Arc<NodeStore>, StartError> {
        self.store().ok_or_else(|| StartError::Store {
            group,
            reason: "the replica is shutting down".to_owned(),
        })
    }

    /// Runs a call that waits for the disk on another thread, because this one serves all partitions.
    pub async fn on_store<T: Send + 'static>(
        &self,
        group: PartitionId,
        call: impl FnOnce(&NodeStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StartError> {
        let store = self.open_store(group)?;
        match run_blocking(move || call(&store)).await {
            Ok(result) => result.map_err(|error| Group::not_opened(group, &error)),
            Err(panic) => Err(StartError::Store {
                group,
                reason: panic.to_string(),
            }),
        }
    }

    /// Opens the catalog, and those of the partitions 1 to `partitions` that this node has.
    pub async fn open_all(&self, partitions: u16) -> Result<(), StartError> {
        for id in 0..=partitions {
            self.open_or_stop(PartitionId(id)).await?;
        }
        Ok(())
    }

    /// Records why this node cannot create or delete its replica of a partition. `None` forgets the reason.
    pub fn set_hosting_fault(&self, id: PartitionId, why: Option<String>) {
        let mut faults = write(&self.hosting_faults);
        match why {
            Some(why) => faults.insert(id, why),
            None => faults.remove(&id),
        };
    }

    /// Returns these reasons, except for partitions that have stopped: they have a report of their own.
    pub fn hosting_faults(&self) -> Vec<(PartitionId, String)> {
        let mut faults = read(&self.hosting_faults).clone();
        faults.retain(|id, _| self.fault(*id).is_none());
        faults.into_iter().collect()
    }

    /// Stops a replica that leaves this node. Returns whether it was open.
    pub async fn remove(&self, id: PartitionId) -> bool {
        let guard = self.opening.lock().await;
        self.seats.leave(id);
        write(&self.stopped).remove(&id);
        let Some(group) = write(&self.groups).remove(&id) else {
            return false;
        };
        drop(guard);
        group.close().await;
        true
    }

    /// Stops all partitions and closes the store and the connections.
    pub async fn close(&self) {
        // From here on, no partition can be opened.
        {
            let _guard = self.opening.lock().await;
            write(&self.store).take();
        }
        let groups = std::mem::take(&mut *write(&self.groups));
        for group in groups.values() {
            self.seats.leave(group.id());
            group.shut_down().await;
        }
        self.peers.clear();
    }
}
