//! Brings a restored copy of a cluster up, to show that it works.
//!
//! The copy has the partitions, their logs and their elections, but no actors and no port for clients. So nothing in it
//! can fire a schedule, run a step or call an API, whatever the copied flows would do.

use std::{net::SocketAddr, ops::ControlFlow, path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use bytes::Bytes;
use tidemill_core::{Catalog, Decider, Partition};
use tidemill_leader::{actor::snapshot_of, rows::prefix_range};
use tidemill_node::config::{ClusterStart, Config};
use tidemill_replica::{Group, Replica};
use tidemill_rows::{
    Fence, Stored as _,
    journal::JournalEntry,
    key::{self, Table},
    table::{JournalCutRow, journal_cut_key},
};
use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
use tidemill_types::PartitionId;
use tokio::{
    runtime::Handle,
    task::{block_in_place, spawn_blocking},
    time::timeout,
};
use tonic::service::Routes;

/// Maximum time until a partition has a leader. The copy has only one node, so the election needs less than a second.
const LEADER_MAX: Duration = Duration::from_secs(30);

/// A running copy. Call [`Self::stop`] before its folder is deleted.
pub struct Drill {
    replica: Arc<Replica>,
    config: Config,
}

impl Drill {
    /// Returns the configuration of a copy in this folder. It uses only loopback, and a name of its own, so that it
    /// cannot reach any other node.
    #[must_use]
    pub fn config(dir: &Path) -> Config {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        Config {
            cluster_name: "backup-drill".into(),
            cluster: ClusterStart::Alone,
            peer: any,
            grpc: any,
            http: any,
            // The folder is temporary, so its disk may be small.
            reserve_bytes: 0,
            ..Config::dev(dir)
        }
    }

    /// Starts the copy that was restored with [`Self::config`]. Returns when each partition has a leader, has committed
    /// a log entry, and its rows have passed the checks with which a real leader begins.
    ///
    /// # Errors
    /// A partition does not work.
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        let identity = StoreIdentity::new(config.cluster_name.clone(), config.node_id);
        let options = StoreOptions {
            reserve_bytes: config.reserve_bytes,
            ..StoreOptions::default()
        };
        let dir = config.data_dir.clone();
        let store = spawn_blocking(move || NodeStore::open(&dir, &identity, options)).await??;
        let services = Routes::default();
        let replica = Replica::start(config.replica(), store, services, Handle::current()).await?;
        let drill = Self { replica, config };
        if let Err(error) = drill.check_partitions().await {
            drill.stop().await;
            return Err(error);
        }
        Ok(drill)
    }

    async fn check_partitions(&self) -> anyhow::Result<()> {
        if let Some(stopped) = self.replica.stopped_groups().first() {
            anyhow::bail!("partition {}: {}", stopped.id(), stopped.reason());
        }
        for group in self.replica.groups() {
            let partition = group.id();
            let checked = self.check_partition(group).await;
            checked.with_context(|| format!("partition {partition}"))?;
        }
        Ok(())
    }

    async fn check_partition(&self, group: Group) -> anyhow::Result<()> {
        let mut leadership = group.leadership();
        let leads = timeout(LEADER_MAX, leadership.wait_for(|now| now.is_self)).await;
        leads.context("has no leader")?.map(drop)?;
        group.start_epoch().await?;
        block_in_place(|| {
            if group.id().is_catalog() {
                recover::<Catalog>(group, self.config.catalog())
            } else {
                recover::<Partition>(group, self.config.partition())
            }
        })
    }

    /// Returns the numbers of the partitions. 0 is the catalog.
    #[must_use]
    pub fn partitions(&self) -> Vec<u32> {
        let groups = self.replica.groups().into_iter();
        groups.map(|group| group.id().0.into()).collect()
    }

    /// Returns the number and the hash of the last record that the nodes had removed from a journal. Its chain continues
    /// there.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn journal_start(&self, partition: u32) -> anyhow::Result<(u64, [u8; 32])> {
        let id = PartitionId(u16::try_from(partition)?);
        let group = self.replica.group(id);
        let state = group.context("there is no such partition")?.state();
        let row = state.get(&journal_cut_key(id))?;
        let cut = row.map(JournalCutRow::from_bytes).transpose()?;
        let start = cut.unwrap_or_default().before();
        Ok((start.seq, start.hash.0))
    }

    /// Passes the bytes and the hash of each journal record of a partition to `each`, in order, until it returns false.
    /// Needs a runtime with several threads.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub fn read_journal(
        &self,
        partition: u32,
        mut each: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> anyhow::Result<()> {
        let mut malformed = None;
        self.visit(partition, Table::Journal, |value| {
            let goes_on = match JournalEntry::from_bytes(Bytes::copy_from_slice(value)) {
                Ok(entry) => each(&entry.record, &entry.hash.0),
                Err(error) => {
                    malformed = Some(error);
                    false
                }
            };
            if goes_on {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        malformed.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Returns the number of flows.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn flows(&self) -> anyhow::Result<u64> {
        self.count(0, Table::Flow)
    }

    /// Returns the number of executions, including finished ones.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn executions(&self) -> anyhow::Result<u64> {
        let partitions = self.partitions().into_iter();
        partitions
            .map(|partition| self.count(partition, Table::Execution))
            .sum()
    }

    fn count(&self, partition: u32, table: Table) -> anyhow::Result<u64> {
        let mut rows = 0;
        self.visit(partition, table, |_| {
            rows += 1;
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }

    fn visit(
        &self,
        partition: u32,
        table: Table,
        mut each: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> anyhow::Result<()> {
        let id = PartitionId(u16::try_from(partition)?);
        let group = self.replica.group(id);
        let state = group.context("there is no such partition")?.state();
        let (from, to) = prefix_range(&key::prefix(id, table));
        block_in_place(|| state.visit(&from, &to, |_, value| each(value)))?;
        Ok(())
    }

    /// Stops the copy. Then its folder can be deleted.
    pub async fn stop(self) {
        self.replica.stop().await;
    }
}

/// Rebuilds the memory of a partition's leader from the rows. Nobody asks it for a decision.
fn recover<D: Decider>(group: Group, config: D::Config) -> anyhow::Result<()> {
    let id = group.id();
    let rows = snapshot_of(&group);
    let fence = rows.get(&key::prefix(id, Table::Fence))?;
    let fence = fence.and_then(|fence| Fence::decode(&fence));
    let time = fence
        .context("the time of the last change is missing")?
        .time;
    D::recover(config, id, time, &*rows)?;
    Ok(())
}
