//! Divides the places of the workers for Python code and OIH components fairly between accounts, and between their flows.
//!
//! The code of a flow may run for minutes. Without shares, one flow with many runs would take all places, and the code of
//! all others would wait. So a flow that holds places at a worker gets another one only if enough are still free, by the
//! rule in `tidemill_types::sharing`. Somebody could start many flows, so the same rule holds for all flows of an account
//! together. It leaves them more, so that a new flow need not wait for the other flows of its account.
//!
//! Tenants and their tests have shares too: see [`TenantPlaces`].
//!
//! Each leader applies the rule to its part of a worker's places. If the parts are large enough, this leads to the same
//! shares of the whole worker.
//!
//! Components can have any name, so their worker asks for these shares. The workers of users have none unless they ask too:
//! they know best how many tasks of one flow they want.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use tidemill_flow::python::COMPONENT;
use tidemill_rows::table::{LeaseRow, QueueRow};
use tidemill_types::{
    FlowId, StepId, TenantId,
    sharing::{HELD_PER_FREE, may_have},
};

use super::{Function, Session, Work, large::LargeTasks, owner, tenant_places::TenantPlaces, tier};
use crate::{HeldSteps, command::SessionKey};

/// How many times the number of free places all flows of an account may hold: seven eighths of all places, while nobody
/// else needs any.
const HELD_BY_ACCOUNT_PER_FREE: usize = 7;

/// The number of shared places that each flow, account and tenant hold at a worker. Contains no zeros.
#[derive(Debug, Default)]
pub(super) struct SharedPlaces {
    by_flow: BTreeMap<FlowId, usize>,
    by_account: BTreeMap<Arc<str>, usize>,
    by_tenant: TenantPlaces,
    bytes_by_flow: LargeTasks<FlowId>,
    bytes_by_account: LargeTasks<Arc<str>>,
}

impl SharedPlaces {
    /// Returns true if the flow of this step may get one of the free places.
    fn admit(&self, row: &QueueRow, free: usize) -> bool {
        let by_flow = self.by_flow.get(&row.flow).copied().unwrap_or_default();
        // Empty names have no entry: if no account has started a flow, only its own share counts.
        let by_account = self.by_account.get(&row.account);
        let by_account = by_account.copied().unwrap_or_default();
        may_have(by_flow, 1, free, HELD_PER_FREE)
            && may_have(by_account, 1, free, HELD_BY_ACCOUNT_PER_FREE)
            && self.by_tenant.admit(tier(row), free)
    }

    /// Returns true if the flow of this step may get some of the free bytes.
    fn admit_bytes(&self, row: &QueueRow, free: u64) -> bool {
        self.bytes_by_flow.admit(&row.flow, HELD_PER_FREE, || free)
            && self
                .bytes_by_account
                .admit(&row.account, HELD_BY_ACCOUNT_PER_FREE, || free)
            && self.by_tenant.admit_bytes(tier(row), || free)
    }

    fn take(&mut self, row: &QueueRow, bytes: u64) {
        self.bytes_by_flow.take(&row.flow, bytes);
        self.by_tenant.take(tier(row), bytes);
        *self.by_flow.entry(row.flow).or_default() += 1;
        if !row.account.is_empty() {
            *self.by_account.entry(row.account.clone()).or_default() += 1;
            self.bytes_by_account.take(&row.account, bytes);
        }
    }

    fn give_back(&mut self, row: &QueueRow, bytes: u64) {
        self.bytes_by_flow.give_back(&row.flow, bytes);
        self.bytes_by_account.give_back(&row.account, bytes);
        self.by_tenant.give_back(tier(row), bytes);
        give_back(self.by_flow.entry(row.flow));
        give_back(self.by_account.entry(row.account.clone()));
    }
}

/// Counts one place less. Removes the entry when none is left.
pub(super) fn give_back<K: Ord>(held: Entry<'_, K, usize>) {
    if let Entry::Occupied(mut held) = held {
        *held.get_mut() -= 1;
        if *held.get() == 0 {
            held.remove();
        }
    }
}

/// Returns true if flows share the places of all workers for the function.
pub(super) fn is_shared(function: &Function) -> bool {
    *function.component == *COMPONENT
}

/// Counts the served functions of each component at the workers that have asked for shares. Contains no zeros.
#[derive(Debug, Default)]
pub(super) struct SharedComponents(BTreeMap<(TenantId, Arc<str>), usize>);

impl SharedComponents {
    /// Returns true if a step of this queue may have to wait for its share of a worker that has free places.
    pub fn contains(&self, queue: &Function) -> bool {
        is_shared(queue) || (!self.0.is_empty() && self.0.contains_key(&component_of(queue)))
    }

    pub fn add(&mut self, session: &Session) {
        if session.shares_credits {
            for served in &session.serves {
                *self.0.entry(component_of(served)).or_default() += 1;
            }
        }
    }

    pub fn remove(&mut self, session: &Session) {
        if session.shares_credits {
            for served in &session.serves {
                give_back(self.0.entry(component_of(served)));
            }
        }
    }
}

fn component_of(function: &Function) -> (TenantId, Arc<str>) {
    (function.tenant, Arc::clone(&function.component))
}

impl Session {
    /// Returns true if the step counts for the shares at this worker.
    fn shares(&self, row: &QueueRow) -> bool {
        self.shares_credits || *row.component == *COMPONENT
    }

    /// Returns true if the step may run at this worker, which can accept one.
    fn has_place_for(&self, row: &QueueRow) -> bool {
        if !self.shares(row) {
            return true;
        }
        let free = self.limit.saturating_sub(self.held);
        self.shared.admit(row, free as usize) && self.shared.admit_bytes(row, self.free_bytes())
    }
}

impl Work {
    /// Removes and returns the next step of a shared function that has a place at a worker, and this worker. Closes the
    /// queue if there is none.
    pub(super) fn pop_shared(
        &mut self,
        function: &Function,
        held: &HeldSteps,
    ) -> Option<((StepId, QueueRow), SessionKey)> {
        let servers = self.servers_of(function);
        let queue = self.queues.get_mut(function)?;
        for served in servers {
            let Some(turns) = self.served_by.get_mut(&served) else {
                continue;
            };
            let next = turns.offer(|key| {
                let session = self.free.get(&key).and_then(|key| self.sessions.get(key))?;
                let may_run =
                    |row: &QueueRow| session.has_place_for(row) && !held.contains(owner(row));
                let (_, next) = queue.pop_if(|(_, row)| may_run(row))?;
                Some((next, key))
            });
            if next.is_some() {
                return next;
            }
        }
        self.open.close(function);
        None
    }

    /// Counts a task of a shared function for its flow and its account.
    pub(super) fn take_share(&mut self, key: SessionKey, lease: &LeaseRow, bytes: u64) {
        if let Some(row) = &lease.queue
            && let Some(session) = self.sessions.get_mut(&key)
            && session.shares(row)
        {
            session.shared.take(row, bytes);
        }
    }

    /// Stops counting such a task. The place may be free for a flow that had to wait.
    pub(super) fn return_share(&mut self, key: SessionKey, lease: &LeaseRow, bytes: u64) {
        if let Some(row) = &lease.queue
            && let Some(session) = self.sessions.get_mut(&key)
            && session.shares(row)
        {
            session.shared.give_back(row, bytes);
            // Steps in several queues may wait for a share of this worker.
            self.open_queues_of(key);
            self.open_again(Function::of(row));
        }
    }
}
