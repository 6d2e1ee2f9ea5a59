//! Receives the catalog's effects: flows to arm or disarm, status changes that calls wait for, and tokens whose renewal
//! a former leader has begun.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use tidemill_core::command::CatalogEffect;
use tidemill_leader::actor::EffectSink;
use tidemill_types::{FlowId, TenantId};
use tokio::sync::Notify;

use super::{
    hold::Hold,
    watchers::{Watch, Watchers},
};

#[derive(Default)]
struct DueFlows {
    /// Number of the current epoch, or `None` while this node does not lead the catalog.
    epoch: Option<u64>,
    epochs: u64,
    /// Flows to arm or disarm. Bounded by the number of flows.
    due: BTreeSet<FlowId>,
}

/// The effect sink of the catalog's actor.
#[derive(Default)]
pub struct CatalogSink {
    watchers: Watchers<FlowId>,
    due_flows: Mutex<DueFlows>,
    news: Notify,
    /// Connections by tenant and name. Bounded by their number.
    renewals: Mutex<BTreeSet<(TenantId, String)>>,
    has_renewals: Notify,
    /// Lets a backup delay the arming and disarming of flows.
    pub hold: Hold,
}

impl CatalogSink {
    /// Creates a sink without effects.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub fn watch(&self, flow: FlowId) -> Option<Watch<FlowId>> {
        self.watchers.watch(flow)
    }

    /// Waits for news. Returns the epoch and the flows to arm or disarm in it. Each flow is returned once.
    pub async fn next(&self) -> (Option<u64>, BTreeSet<FlowId>) {
        self.news.notified().await;
        let mut due_flows = self.lock();
        // Without an epoch the flows stay here, because they may already belong to the next epoch.
        let due = match due_flows.epoch {
            Some(_) => std::mem::take(&mut due_flows.due),
            None => BTreeSet::new(),
        };
        (due_flows.epoch, due)
    }

    /// Waits for connections whose tokens a former leader has begun to renew. Each one is returned once.
    pub async fn next_renewals(&self) -> BTreeSet<(TenantId, String)> {
        self.has_renewals.notified().await;
        std::mem::take(&mut *self.lock_renewals())
    }

    fn lock_renewals(&self) -> std::sync::MutexGuard<'_, BTreeSet<(TenantId, String)>> {
        self.renewals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, DueFlows> {
        self.due_flows
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl EffectSink<CatalogEffect> for CatalogSink {
    fn deliver(&self, effects: Vec<CatalogEffect>) {
        let mut has_due = false;
        for effect in effects {
            match effect {
                CatalogEffect::HandOver(flow) => {
                    self.lock().due.insert(flow);
                    has_due = true;
                }
                CatalogEffect::StatusChanged(flow) => self.watchers.notify(flow),
                CatalogEffect::RenewTokens { tenant, connection } => {
                    self.lock_renewals().insert((tenant, connection));
                    self.has_renewals.notify_one();
                }
            }
        }
        if has_due {
            self.news.notify_one();
        }
    }

    fn epoch_ended(&self) {
        let mut due_flows = self.lock();
        due_flows.epoch = None;
        due_flows.due.clear();
        drop(due_flows);
        self.news.notify_one();
        // The waiting calls then look again and find the new leader.
        self.watchers.notify_all();
    }

    fn epoch_began(&self) {
        let mut due_flows = self.lock();
        due_flows.epochs += 1;
        due_flows.epoch = Some(due_flows.epochs);
        drop(due_flows);
        self.news.notify_one();
        self.watchers.notify_all();
    }
}
