//! The actors of one process. Each replica has its own, which ends when the replica leaves the node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    },
};

use tidemill_core::{
    Catalog, Partition, catalog::CatalogConfig, command::PartitionEffect,
    partition::PartitionConfig,
};
use tidemill_leader::actor::{self, ActorOptions, EffectSink, PartitionHandle, Supervised};
use tidemill_node::metrics::Metrics;
use tidemill_types::{PartitionId, Timestamp};
use tokio_util::sync::CancellationToken;

use super::{Outbox, Report, group_log::Log, lock};
use crate::group::Group;

/// An actor, and the token that stops it.
type Running<D> = (PartitionHandle<D>, CancellationToken);

/// The actors of one process.
pub(crate) struct Actors {
    pub(super) node: u64,
    pub(super) process: u64,
    pub(super) clock: Arc<AtomicI64>,
    pub(super) faults_are_over: Arc<AtomicBool>,
    pub(super) outbox: Outbox,
    pub(super) metrics: Arc<Metrics>,
    pub(super) catalog: OnceLock<PartitionHandle<Catalog>>,
    pub(super) partitions: Mutex<BTreeMap<PartitionId, Running<Partition>>>,
}

impl Actors {
    pub fn start(&self, group: &Group) {
        if group.id().is_catalog() {
            self.catalog
                .get_or_init(|| self.spawn(group, CatalogConfig::default()).0);
        } else {
            let running = self.spawn(group, PartitionConfig::default());
            lock(&self.partitions).insert(group.id(), running);
        }
    }

    pub fn stop(&self, id: PartitionId) {
        if let Some((_, stop)) = lock(&self.partitions).remove(&id) {
            stop.cancel();
        }
    }

    pub fn get(&self, id: PartitionId) -> Option<PartitionHandle<Partition>> {
        lock(&self.partitions)
            .get(&id)
            .map(|(handle, _)| handle.clone())
    }

    fn spawn<D: Supervised>(&self, group: &Group, config: D::Config) -> Running<D>
    where
        ReportSink: EffectSink<D::Effect>,
    {
        let (clock, stop) = (Arc::clone(&self.clock), CancellationToken::new());
        let options = ActorOptions::<D> {
            config,
            sink: Arc::new(ReportSink {
                node: self.node,
                process: self.process,
                group: group.id(),
                outbox: Arc::clone(&self.outbox),
            }),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::new(move || Timestamp::from_millis(clock.load(SeqCst))),
            disk: Arc::default(),
            stop: stop.clone(),
        };
        let log = Arc::new(Log::new(group.clone(), Arc::clone(&self.faults_are_over)));
        let (handle, _) = actor::spawn(log, options, &tokio::runtime::Handle::current());
        (handle, stop)
    }
}

/// Sends the effects of a leader to the world.
pub(super) struct ReportSink {
    node: u64,
    process: u64,
    group: PartitionId,
    outbox: Outbox,
}

impl ReportSink {
    pub(super) fn report(&self, report: Report) {
        lock(&self.outbox).push((self.node, self.process, self.group, report));
    }
}

impl EffectSink<PartitionEffect> for ReportSink {
    fn deliver(&self, effects: Vec<PartitionEffect>) {
        self.report(Report::Effects(effects));
    }

    fn epoch_ended(&self) {}

    fn epoch_began(&self) {
        self.report(Report::EpochBegan);
    }
}
