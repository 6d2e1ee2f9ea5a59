//! Limits the backlog, and the memory for the messages of pending steps.
//!
//! A flow may start executions faster than its workers can run them. The pending steps then fill the rows and the
//! leader's queues, so their number needs a limit. At the limit, only starts and redrives are rejected. Executions that
//! are already running continue, or the backlog would never shrink. A step that returns many messages can therefore
//! push the backlog above the limit. Only flows with few pending steps can then start in its tier. `fan_outs` limits how far.
//!
//! An execution of a flow with `concurrency` needs as much memory for its turn as a pending step, so it counts as one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tidemill_rows::table::Message;
use tidemill_types::{FlowId, TenantId, Timestamp, sharing::Tier};

use super::Partition;
use crate::{Owner, Rejection};

/// The configuration option that limits the backlog of one flow.
const FLOW_LIMIT: &str = "limits.flow_backlog";
/// The configuration option that limits the backlog of a partition.
const LIMIT: &str = "limits.backlog";
/// The reserve of a tier is divided among at least this many flows.
const RESERVE_PARTS_MIN: usize = 1_000;

/// The pending steps of a partition, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Number of pending steps.
    pub steps: usize,
    /// Since when the oldest of them has waited for a worker, to the second. For steps from before this epoch, this is
    /// the time of the last batch before it, because their rows do not contain the time.
    pub oldest: Option<Timestamp>,
}

impl Partition {
    /// Returns the pending steps. The cost does not depend on their number.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let mut backlog = self.work.backlog();
        backlog.steps += self.builtins.len() + self.fan_outs.len();
        backlog
    }

    /// Rejects a start while too many calls of the flow wait for the flows that it calls.
    pub(super) fn check_calls(&self, owner: Owner) -> Result<(), Rejection> {
        let (waiting, most) = (self.outbox.len_of(owner.flow), self.config.flow_backlog_max);
        if waiting < most {
            return Ok(());
        }
        Err(Rejection::BacklogFull {
            scope: "the flow",
            waiting: waiting as u64,
            limit: FLOW_LIMIT,
            most: most as u64,
        })
    }

    /// Rejects the command if the backlog is too long for a new start or redrive of the flow.
    ///
    /// All flows share the partition's limit. Any flow may use the first half of it. Above that half, a flow may start
    /// only while it has less than an equal share of the half, so that the first flows do not block all others. Tenants
    /// share the half first, and then the flows of each tenant. A single tenant may fill the other half too.
    /// Other environments than `default` stop at half of their tenant's share, so that its production can go on.
    ///
    /// Running executions of one flow can exceed all of that. So each tier has a reserve of half a share for its other flows.
    pub(super) fn check_backlog(&mut self, owner: Owner) -> Result<(), Rejection> {
        self.check_backlog_of(owner, false)
    }

    /// Like [`check_backlog`](Self::check_backlog). Executions in line may be waiting for a call. So if a flow is called, only
    /// its own count, and only half of them.
    pub(super) fn check_backlog_of(
        &mut self,
        owner: Owner,
        is_called: bool,
    ) -> Result<(), Rejection> {
        let none = TierBacklogs::default();
        let (lines_of_flow, lines_of_all, lines) = match is_called {
            true => (self.lines.len_of(owner.flow) / 2, 0, &none),
            false => (
                self.lines.len_of(owner.flow),
                self.lines.len(),
                &self.lines.by_tier,
            ),
        };
        self.has_tenants |= owner.tenant != TenantId::DEFAULT;
        let of_flow = self.pending_of_flow(owner.flow) + lines_of_flow;
        let of_all = self.backlog().steps + lines_of_all;
        let full = |scope, waiting: usize, limit, most: usize| {
            Err(Rejection::BacklogFull {
                scope,
                waiting: waiting as u64,
                limit,
                most: most as u64,
            })
        };
        let flow_max = self.config.flow_backlog_max;
        if of_flow >= flow_max {
            return full("the flow", of_flow, FLOW_LIMIT, flow_max);
        }
        let all_max = self.config.backlog_max;
        let half = all_max / 2;
        if of_all < half / 2 {
            return Ok(());
        }
        let armed = self.flows.get(&owner.flow);
        let tier = Tier::of(
            owner.tenant,
            armed.map_or("", |armed| &armed.row.environment),
        );
        let (work, builtins) = (&self.work.by_tier, &self.builtins.by_tier);
        let tenants = work.tenants().max(builtins.tenants()).max(lines.tenants());
        let share = (half / tenants.max(1)).max(1);
        let in_line = lines.of(Tier::production(owner.tenant));
        let flows = work.of(tier).flows + builtins.of(tier).flows + in_line.flows;
        if of_flow < share / 2 / flows.max(RESERVE_PARTS_MIN) {
            return Ok(());
        }
        let of_all = of_all - self.excess_of_others(tier, half);
        if of_all >= all_max {
            return full("all flows of the partition", of_all, LIMIT, all_max);
        }
        let tests_max = share.div_ceil(2);
        let [of_production, of_tests] =
            [false, true].map(|is_test| self.pending_of(Tier { is_test, ..tier }));
        let of_tenant = of_production + of_tests + in_line.steps;
        // Lines do not know their environments, so all of them count here.
        let with_lines = of_tests + in_line.steps;
        if tier.is_test && with_lines >= tests_max {
            return full(
                "other environments than `default`",
                with_lines,
                LIMIT,
                tests_max,
            );
        }
        if of_all < half {
            return Ok(());
        }
        let of_tenant = of_tenant - of_tests.saturating_sub(tests_max);
        if self.has_tenants && of_tenant >= share {
            return full("the tenant", of_tenant, LIMIT, share);
        }
        // The other tier counts as one flow, however many it has.
        let has_other = 0 < if tier.is_test {
            of_production
        } else {
            of_tests
        };
        let share = (share / (flows + usize::from(has_other)).max(1)).max(1);
        if of_flow >= share {
            return full("the flow", of_flow, LIMIT, share);
        }
        Ok(())
    }

    /// Returns how many steps of other tiers are pending beyond their largest share. Steps with many messages can create
    /// any number of them, which must not stop everybody else.
    fn excess_of_others(&self, own: Tier, half: usize) -> usize {
        let (work, builtins) = (&self.work.by_tier.0, &self.builtins.by_tier.0);
        let all = work
            .keys()
            .chain(builtins.keys())
            .chain(self.fan_outs.tiers());
        let others: BTreeSet<_> = all.filter(|tier| **tier != own).collect();
        let share = |tier: &Tier| if tier.is_test { half / 2 } else { half };
        others
            .into_iter()
            .map(|tier| self.pending_of(*tier).saturating_sub(share(tier)))
            .sum()
    }

    /// Returns the number of pending steps of a tier.
    pub(super) fn pending_of(&self, tier: Tier) -> usize {
        self.queued_of_tier(tier) + self.fan_outs.of_tier(tier, 0)
    }

    /// The same for a flow.
    pub(super) fn pending_of_flow(&self, flow: FlowId) -> usize {
        self.queued_of_flow(flow) + self.fan_outs.of_flow(flow, 0)
    }

    /// Returns the number of pending steps of a flow, without those in `fan_outs`.
    pub(super) fn queued_of_flow(&self, flow: FlowId) -> usize {
        self.work.len_of(flow) + self.builtins.len_of(flow)
    }

    /// The same for a tier.
    pub(super) fn queued_of_tier(&self, tier: Tier) -> usize {
        self.work.by_tier.of(tier).steps + self.builtins.by_tier.of(tier).steps
    }
}

/// The backlogs of all tiers that have pending steps.
#[derive(Debug, Default)]
pub(super) struct TierBacklogs(BTreeMap<Tier, TierBacklog>);

/// The backlog of a tier.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TierBacklog {
    /// Number of pending steps.
    pub steps: usize,
    /// Number of flows with pending steps.
    pub flows: usize,
}

impl TierBacklogs {
    /// Counts a new pending step. `is_first` means that its flow had none.
    pub fn add(&mut self, tier: Tier, is_first: bool) {
        let backlog = self.0.entry(tier).or_default();
        backlog.steps += 1;
        backlog.flows += usize::from(is_first);
    }

    /// Counts that a step is no longer pending. `is_last` means that its flow has no others.
    pub fn remove(&mut self, tier: Tier, is_last: bool) {
        if let Some(backlog) = self.0.get_mut(&tier) {
            backlog.steps -= 1;
            backlog.flows -= usize::from(is_last);
            if backlog.steps == 0 {
                self.0.remove(&tier);
            }
        }
    }

    /// Returns the number of tenants with pending steps.
    pub fn tenants(&self) -> usize {
        let is_second =
            |tier: &Tier| tier.is_test && self.0.contains_key(&Tier::production(tier.tenant));
        self.0.keys().filter(|tier| !is_second(tier)).count()
    }

    /// Returns the backlog of a tier.
    pub fn of(&self, tier: Tier) -> TierBacklog {
        self.0.get(&tier).copied().unwrap_or_default()
    }
}

/// Counts the bytes of all messages in memory.
#[derive(Debug, Default)]
pub(super) struct MessagesKept {
    bytes: Arc<AtomicUsize>,
}

impl MessagesKept {
    /// Keeps a message in memory if there is room for it.
    pub fn keep(&self, row: Message, bytes_max: usize) -> Option<KeptMessage> {
        let bytes = row.payload_len();
        if self.bytes.load(Relaxed) + bytes > bytes_max {
            return None;
        }
        self.bytes.fetch_add(bytes, Relaxed);
        Some(KeptMessage {
            row: Box::new(row),
            bytes,
            of: Arc::clone(&self.bytes),
        })
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}

/// A message in memory. Dropping it frees its room.
#[derive(Debug)]
pub(super) struct KeptMessage {
    /// Boxed, because the map of its execution would take memory for eleven messages at once.
    row: Box<Message>,
    bytes: usize,
    of: Arc<AtomicUsize>,
}

impl KeptMessage {
    pub fn row(&self) -> &Message {
        &self.row
    }
}

impl Drop for KeptMessage {
    fn drop(&mut self) {
        self.of.fetch_sub(self.bytes, Relaxed);
    }
}
