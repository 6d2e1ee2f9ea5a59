//! Watches the free disk space. While it is scarce, those who store the most must wait first, and then everybody:
//!
//! | free space | what waits |
//! |---|---|
//! | below 5 times the reserve | changes beyond a ration for each account and tenant |
//! | below 4 times the reserve | starts of flows that store more than their share |
//! | below 3 times the reserve | starts of tenants that store more than their share |
//! | below 2 times the reserve | the steps of these flows and tenants, and their results if the tenant has grown too much since then |
//! | below 1.25 times the reserve | large starts and results, see [`Space::near_reserve`]; tenants that have grown too much since then |
//! | below the reserve | all starts |
//! | below half of the reserve | all steps |

mod journal;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemill_core::{DiskUse, OverShare};
use tidemill_leader::actor::{DiskSpace, snapshot_of};
use tidemill_node::{engine::spawn_until, metrics::Metrics};
use tidemill_replica::Replica;
use tidemill_rows::table::last_tenant_key;
use tidemill_store::Space;
use tidemill_types::{PartitionId, limits::FLOWS_MEASURED_MAX};
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

use self::journal::JournalUse;

/// Time between two looks at who stores how much. Each reads a row for every flow that has executions.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// The same while space is scarce. While the growth of tenants is limited, the node looks with each check.
const SCARCE_LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which the space of deleted rows is freed again while it is scarce. Deleted plans, node states and ledgers count
/// for their flow until then.
const FREE_INTERVAL: Duration = Duration::from_secs(300);
/// Everybody may store this part of the reserve. Whoever stores less is not the cause of a full disk.
const SHARE_MIN_DIVISOR: u64 = 4;
/// Below twice the reserve, each tenant may grow by this part of the reserve. That is a quarter of the space that was left above it.
const GROWTH_DIVISOR: u64 = 4;
/// The same near the reserve. For a while, a stored byte takes about three: in the WAL, in the log's memory and in the state.
const NEAR_GROWTH_DIVISOR: u64 = 32;

/// Who must wait while disk space is scarce. Each value includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Waits {
    Nobody,
    /// Starts of flows that store more than their share.
    Flows,
    /// Starts of tenants that store more than their share.
    Tenants,
    /// The steps of both.
    Steps,
}

impl Waits {
    fn at(space: Space) -> Self {
        match space.free.checked_div(space.reserve) {
            Some(0 | 1) => Self::Steps,
            Some(2) => Self::Tenants,
            Some(3) => Self::Flows,
            _ => Self::Nobody,
        }
    }
}

struct Watch {
    replica: Arc<Replica>,
    disk: Arc<DiskSpace>,
    metrics: Arc<Metrics>,
    waits: Waits,
    /// `None` unless space is scarce.
    journal: Option<JournalUse>,
    /// The limit on the growth of tenants, and the sizes at the first look under it.
    growth: Option<(u64, DiskUse)>,
    /// When the node has last looked who stores how much.
    looked_at: Option<Instant>,
    /// The most that the executions have stored since the space of deleted ones was freed.
    stored_max: u64,
    /// When that was.
    freed_at: Instant,
    /// Frees the space of deleted executions.
    freeing: Option<JoinHandle<()>>,
}

/// Updates `disk` after each of the replica's checks of the space, and logs when it is low.
pub(super) fn watch_space(
    replica: &Arc<Replica>,
    disk: &Arc<DiskSpace>,
    metrics: &Arc<Metrics>,
    close: CancellationToken,
) -> JoinHandle<()> {
    let mut watch = Watch {
        replica: Arc::clone(replica),
        disk: Arc::clone(disk),
        metrics: Arc::clone(metrics),
        waits: Waits::Nobody,
        journal: None,
        growth: None,
        looked_at: None,
        stored_max: 0,
        freed_at: Instant::now(),
        freeing: None,
    };
    let watch = async move {
        loop {
            if let Some(space) = watch.replica.space() {
                watch.check(space).await;
            }
            watch.replica.next_space_check().await;
        }
    };
    spawn_until(close, watch)
}

impl Watch {
    async fn check(&mut self, space: Space) {
        let free = space.free;
        self.disk
            .limit_partitions(self.replica.short_of_space(), self.replica.out_of_space());
        self.disk.is_rationed.store(space.scarce, Relaxed);
        self.disk.is_tight.store(space.tight, Relaxed);
        let was = self.disk.is_low.swap(space.low, Relaxed);
        if space.low && !was {
            tracing::warn!(free, "the disk is nearly full, rejecting new work");
        } else if was && !space.low {
            tracing::info!(free, "the disk has room again, accepting new work");
        }
        let before = std::mem::replace(&mut self.waits, Waits::at(space));
        if self.waits > Waits::Nobody && before == Waits::Nobody {
            tracing::warn!(
                free,
                "disk space is scarce, rejecting new work of those who store the most"
            );
        }
        let interval = match space.scarce {
            _ if self.growth.is_some() || space.near_reserve => Duration::ZERO,
            true => SCARCE_LOOK_INTERVAL,
            false => LOOK_INTERVAL,
        };
        let is_due = self.looked_at.is_none_or(|at| at.elapsed() >= interval);
        if is_due || self.waits != before || space.scarce != self.journal.is_some() {
            self.look(space).await;
            self.looked_at = Some(Instant::now());
        }
    }

    /// Finds out who stores how much, and who must wait because of that.
    async fn look(&mut self, space: Space) {
        let replica = Arc::clone(&self.replica);
        let is_scarce = self.waits > Waits::Nobody;
        let journal = self.journal.take();
        let mut journal = space.scarce.then(|| journal.unwrap_or_default());
        let look = move || {
            let stored = disk_use(&replica, is_scarce, journal.as_mut());
            (stored, has_tenants(&replica), journal)
        };
        let Ok((mut stored, has_tenants, journal)) = tokio::task::spawn_blocking(look).await else {
            return;
        };
        self.journal = journal;
        let in_rows = stored.bytes();
        if let Some(journal) = &mut self.journal {
            for (owner, bytes) in journal.sizes(space.free) {
                stored.add(owner, bytes);
            }
        }
        let share_min = space.reserve / SHARE_MIN_DIVISOR;
        let mut over_share = match self.waits {
            Waits::Nobody => OverShare::default(),
            waits => stored.over_share(share_min, has_tenants && waits >= Waits::Tenants),
        };
        let growth_max = match space.near_reserve {
            true => Some(space.reserve / NEAR_GROWTH_DIVISOR),
            false => (self.waits == Waits::Steps).then_some(space.reserve / GROWTH_DIVISOR),
        };
        let growth = self.growth.take().filter(|it| Some(it.0) == growth_max);
        if let Some((growth_max, before)) = &growth {
            let grown = stored.grown_since(before, *growth_max);
            over_share.add_grown(grown, has_tenants && space.near_reserve);
        }
        self.disk.limit(over_share, self.waits == Waits::Steps);
        let largest = stored.largest(FLOWS_MEASURED_MAX).into_iter();
        #[allow(clippy::cast_precision_loss)] // values above 2^53 may be off by one
        let series = largest.map(|(owner, bytes)| {
            let labels = vec![owner.tenant.to_string(), owner.flow.to_string()];
            (labels, bytes as f64)
        });
        self.metrics.stored.replace(series);
        self.growth = growth.or(growth_max.zip(Some(stored)));
        self.stored_max = self.stored_max.max(in_rows);
        let is_freeing = self
            .freeing
            .as_ref()
            .is_some_and(|task| !task.is_finished());
        let deleted = self.stored_max - in_rows;
        let is_due = deleted > share_min || self.freed_at.elapsed() >= FREE_INTERVAL;
        if is_scarce && is_due && !is_freeing {
            self.freed_at = Instant::now();
            self.stored_max = in_rows;
            let replica = Arc::clone(&self.replica);
            // This may take minutes, and the free space must be watched meanwhile.
            self.freeing = Some(tokio::task::spawn_blocking(move || free_space(&replica)));
        }
    }
}

/// Returns how much the flows of all partitions store. Unless space is scarce, only their executions count: that is cheaper.
fn disk_use(replica: &Replica, is_scarce: bool, mut journal: Option<&mut JournalUse>) -> DiskUse {
    let mut stored = DiskUse::default();
    for group in replica.groups() {
        let (id, rows) = (group.id(), snapshot_of(&group));
        let mut added = stored.add_partition(id, &*rows);
        if is_scarce && added.is_ok() {
            added = stored.add_lasting(id, &*rows, |from, to| group.state().size_of(from, to));
        }
        // Changes of the catalog have rations instead.
        if let Some(journal) = journal.as_mut().filter(|_| !id.is_catalog()) {
            added = added.and(journal.read(id, &*rows));
        }
        if let Err(error) = added {
            tracing::warn!(partition = %id, %error, "cannot read how much the flows store");
        }
    }
    stored
}

/// Returns whether the cluster has ever had another tenant than `default`.
fn has_tenants(replica: &Replica) -> bool {
    let catalog = replica.group(PartitionId::CATALOG);
    catalog.is_some_and(|catalog| {
        let last = snapshot_of(&catalog).get(&last_tenant_key());
        last.is_ok_and(|last| last.is_some())
    })
}

/// Frees the space of deleted executions.
fn free_space(replica: &Replica) {
    // Each may take minutes. A list of all groups would keep the files of replicas that leave meanwhile.
    for group in (0..=replica.partitions()).filter_map(|id| replica.group(PartitionId(id))) {
        if let Err(error) = group.state().free_deleted() {
            tracing::warn!(partition = %group.id(), %error, "cannot free the space of deleted executions");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_space_is_free_the_more_must_wait() {
        let waits = |free| {
            Waits::at(Space {
                free,
                usable: free,
                size: 1_000,
                reserve: 10,
                scarce: false,
                near_reserve: false,
                low: false,
                tight: false,
                critical: false,
                scarce_inodes: None,
            })
        };
        assert_eq!([0, 19].map(waits), [Waits::Steps; 2]);
        assert_eq!([20, 29].map(waits), [Waits::Tenants; 2]);
        assert_eq!([30, 39].map(waits), [Waits::Flows; 2]);
        assert_eq!([40, 1_000].map(waits), [Waits::Nobody; 2]);
    }
}
