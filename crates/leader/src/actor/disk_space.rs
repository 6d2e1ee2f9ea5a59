//! How full the node's disk is, and who must wait because of that.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_core::{HeldSteps, OverShare, Owner};
use tidemill_shares::{Rate, Rates};
use tidemill_types::{PartitionId, TenantId};
use tokio::time::Instant;

use super::need::{Group, Need, Ration};

/// How many changes of one kind a [`Group`] of a tenant may make while space is rationed.
const OF_GROUP: Rate = Rate {
    burst: 500,
    every: Duration::from_secs(10),
};
/// The same for one account, which leaves half to its colleagues.
const OF_ACCOUNT: Rate = Rate {
    burst: 250,
    every: Duration::from_secs(20),
};
/// The rate of [`Group::Connections`]. It suffices for about 3,000 connections whose tokens last an hour.
const OF_CONNECTIONS: Rate = Rate {
    burst: 500,
    every: Duration::from_secs(1),
};
/// How often the changes of a [`Group`] may store [`STORED_UNIT_BYTES`] while space is rationed: 16 MiB at first.
const OF_STORED: Rate = Rate {
    burst: 1_024,
    every: Duration::from_secs(60),
};
/// A change that stores less counts only for the ration of its kind.
const STORED_UNIT_BYTES: usize = 16 * 1024;
/// Maximum number of rations that are remembered. The least used one is forgotten first.
const RATIONS_MAX: usize = 10_000;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Payer {
    Account(Arc<str>),
    Group(Group),
}

pub(super) type RationKey = (TenantId, &'static str, Payer);

/// Returns who pays for a change, each with a rate and a name for people.
fn payers(ration: Ration) -> impl Iterator<Item = (RationKey, Rate, &'static str)> + Clone {
    let (tenant, kind) = (ration.tenant, ration.kind);
    let account = (Payer::Account(ration.account), OF_ACCOUNT, "account");
    let group = ration.group.map(|group| {
        let rate = match group {
            Group::Administrators | Group::Others => OF_GROUP,
            Group::Connections => OF_CONNECTIONS,
        };
        (Payer::Group(group), rate, "tenant")
    });
    let all = [account].into_iter().chain(group);
    all.map(move |(payer, rate, name)| ((tenant, kind, payer), rate, name))
}

/// The recent changes, by tenant and kind.
struct Rations(Mutex<Rates<RationKey>>);

impl Rations {
    fn lock(&self) -> MutexGuard<'_, Rates<RationKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Rations {
    fn default() -> Self {
        Self(Mutex::new(Rates::new(RATIONS_MAX)))
    }
}

/// How full the node's disk is. The actors of all partitions share it.
#[derive(Default)]
pub struct DiskSpace {
    /// The actors reject new work. Existing work continues.
    pub is_low: AtomicBool,
    /// No steps begin either, so that there is space to cancel and delete.
    pub is_tight: AtomicBool,
    /// No steps begin, because the cluster is a copy whose running executions are being cancelled. New ones are rejected,
    /// or they would be cancelled too.
    pub is_copy: AtomicBool,
    /// Changes that only leave a record in the journal are rationed.
    pub is_rationed: AtomicBool,
    rations: Rations,
    /// True while somebody must wait. Usually nobody does, and then this saves the lock.
    has_limited: AtomicBool,
    limited: RwLock<Limited>,
}

/// The tenants and flows that must leave the remaining space to others.
#[derive(Debug, Default)]
struct Limited {
    owners: Arc<OverShare>,
    holds_steps: bool,
    /// The partitions whose replicas on other nodes have too little space.
    partitions: Vec<PartitionId>,
    /// Those of them in which no steps begin.
    held: Vec<PartitionId>,
}

impl DiskSpace {
    /// Sets whose new work the actors reject. With `holds_steps`, no steps of these tenants and flows begin either.
    pub fn limit(&self, owners: OverShare, holds_steps: bool) {
        let mut limited = self.limited.write().unwrap_or_else(PoisonError::into_inner);
        if *limited.owners != owners {
            limited.owners = Arc::new(owners);
        }
        limited.holds_steps = holds_steps;
        self.publish(&limited);
    }

    /// Sets the partitions that reject new work, because the disks of too many of their replicas are nearly full.
    /// In those that are also in `held`, no steps begin.
    pub fn limit_partitions(&self, partitions: Vec<PartitionId>, held: Vec<PartitionId>) {
        let mut limited = self.limited.write().unwrap_or_else(PoisonError::into_inner);
        limited.partitions = partitions;
        limited.held = held;
        self.publish(&limited);
    }

    fn publish(&self, limited: &Limited) {
        let is_free = limited.owners.is_empty() && limited.partitions.is_empty();
        self.has_limited.store(!is_free, Relaxed);
    }

    /// Returns why new work of this owner is rejected, and what to do. Returns `None` if the partition accepts it.
    pub(super) fn rejects(&self, partition: PartitionId, owner: Owner) -> Option<String> {
        if self.is_low.load(Relaxed) {
            return Some("the disk is nearly full".into());
        }
        if self.is_copy.load(Relaxed) && !partition.is_catalog() {
            return Some("the restored cluster is still cancelling its old executions".into());
        }
        // Everybody may still change flows: they take little space, and a change may be the remedy.
        if !self.has_limited.load(Relaxed) || partition.is_catalog() {
            return None;
        }
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        if limited.partitions.contains(&partition) {
            return Some(format!(
                "the disks of partition {partition} are nearly full"
            ));
        }
        let culprit = limited.owners.culprit(owner)?;
        Some(format!(
            "the disk is nearly full, and {culprit} stores more than its share: delete finished \
             executions with `tidemill execution delete --flow FLOW`, and kept signals with \
             `tidemill signal drop FLOW`"
        ))
    }

    /// Counts a change. Returns why it is rejected, if it is.
    pub(super) fn ration(&self, ration: Ration) -> Option<String> {
        if !self.is_rationed.load(Relaxed) {
            return None;
        }
        let payers = payers(ration);
        let now = Instant::now();
        let mut rations = self.rations.lock();
        for (payer, rate, name) in payers.clone() {
            if !rations.wait(&payer, rate, now).is_zero() {
                let seconds = rate.every.as_secs();
                return Some(format!(
                    "the disk is nearly full, so this {name} can make only one such change in {seconds} s: ask the operator for more space"
                ));
            }
        }
        payers.for_each(|(payer, rate, _)| rations.count(payer, rate, now));
        None
    }

    /// Takes back a change that [`ration`](Self::ration) has counted.
    pub(super) fn refund(&self, ration: Ration) {
        if !self.is_rationed.load(Relaxed) {
            return;
        }
        let mut rations = self.rations.lock();
        for (payer, rate, _) in payers(ration) {
            rations.forget(&payer, rate);
        }
    }

    /// Returns who pays for the bytes that a change stores, or `None` if they are not rationed.
    ///
    /// The actor asks right before it decides the change. Only the decision shows the size: a short request can copy a large flow.
    ///
    /// # Errors
    /// The reason for the caller, if that ration is used up.
    pub(super) fn payer_of_bytes(
        &self,
        need: impl FnOnce() -> Need,
    ) -> Result<Option<RationKey>, String> {
        if !self.is_rationed.load(Relaxed) {
            return Ok(None);
        }
        let Need {
            room: Some(_),
            ration:
                Some(Ration {
                    tenant,
                    group: Some(group),
                    ..
                }),
        } = need()
        else {
            return Ok(None);
        };
        let payer = (tenant, "bytes", Payer::Group(group));
        let wait = self.rations.lock().wait(&payer, OF_STORED, Instant::now());
        if wait.is_zero() {
            return Ok(Some(payer));
        }
        let minutes = wait.as_secs() / 60 + 1;
        Err(format!(
            "the disk is nearly full, and the changes of this tenant have stored too much: try again in {minutes} min, or ask the operator for more space"
        ))
    }

    /// Counts the bytes that a change has stored.
    pub(super) fn charge(&self, payer: RationKey, bytes: usize) {
        let units = u32::try_from(bytes / STORED_UNIT_BYTES).unwrap_or(u32::MAX);
        if units > 0 {
            self.rations
                .lock()
                .count_many(payer, OF_STORED, units, Instant::now());
        }
    }

    /// Returns the steps that may not begin.
    pub(super) fn held_steps(&self, partition: PartitionId) -> HeldSteps {
        let holds_all = self.is_tight.load(Relaxed) || self.is_copy.load(Relaxed);
        if !holds_all && !self.has_limited.load(Relaxed) {
            return HeldSteps::None;
        }
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        if holds_all || limited.held.contains(&partition) {
            HeldSteps::All(Arc::clone(&limited.owners))
        } else if limited.holds_steps {
            HeldSteps::Of(Arc::clone(&limited.owners))
        } else {
            HeldSteps::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn accounts_share_a_ration_for_each_kind_of_change() {
        let disk = DiskSpace::default();
        let accepted = |tenant, account: &str, group, kind| {
            let ration = Ration {
                tenant: TenantId(tenant),
                kind,
                account: account.into(),
                group,
                counts_only_unchanged: false,
            };
            (0..1_000)
                .filter(|_| disk.ration(ration.clone()).is_none())
                .count()
        };
        let others = Some(Group::Others);
        assert_eq!(accepted(1, "eve", others, "event"), 1_000);
        disk.is_rationed.store(true, Relaxed);
        let of_colleagues =
            ["eve", "eve-2", "eve-3"].map(|account| accepted(1, account, others, "event"));
        assert_eq!(of_colleagues, [250, 250, 0]);
        assert_eq!(
            accepted(1, "ada", Some(Group::Administrators), "event"),
            250
        );
        assert_eq!(accepted(1, "eve", others, "apply"), 250);
        assert_eq!(accepted(2, "eve", others, "event"), 250);
        let logins = ["eve", "eve-2", "eve-3"].map(|account| accepted(1, account, None, "login"));
        assert_eq!(logins, [250; 3]);
        tokio::time::advance(OF_ACCOUNT.every * 3).await;
        assert_eq!(accepted(1, "eve", others, "event"), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_are_rationed_before_the_provider_is_asked() {
        use tidemill_core::command::{CatalogCommand, ChangeTokens, TokenChange};

        let disk = DiskSpace::default();
        disk.is_rationed.store(true, Relaxed);
        let accepted = |connection: &str, instead_of| {
            let command = CatalogCommand::ChangeTokens(ChangeTokens {
                tenant: TenantId::DEFAULT,
                connection: connection.into(),
                change: TokenChange::Begin {
                    refused: 0,
                    attempt: 2,
                    instead_of,
                    timeout_ms: 1,
                },
            });
            let ration = crate::actor::need::of_catalog(&command, "change_tokens").ration;
            (0..1_000)
                .filter(|_| ration.clone().and_then(|own| disk.ration(own)).is_none())
                .count()
        };
        let in_staging = ["a@staging", "b@staging", "c@staging"].map(|name| accepted(name, 0));
        assert_eq!(in_staging, [250, 250, 0]);
        assert_eq!(accepted("a", 0), 250);
        assert_eq!(
            accepted("a", 1),
            1_000,
            "an attempt that has begun is finished"
        );
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(accepted("c@staging", 0), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn only_cancellations_that_change_nothing_use_up_a_ration() {
        use tidemill_core::{
            Partition,
            command::{CancelExecution, PartitionCommand, PartitionReply},
        };

        use crate::actor::Supervised;

        let disk = DiskSpace::default();
        disk.is_rationed.store(true, Relaxed);
        let command = PartitionCommand::Cancel(CancelExecution {
            scope: tidemill_types::Scope {
                actor: "user:eve".into(),
                ..tidemill_types::Scope::open()
            },
            execution: tidemill_types::ExecutionId::new(1, PartitionId(1), 1),
            reason: String::new(),
            request_id: String::new(),
        });
        let ration = <Partition as Supervised>::need(&command)
            .ration
            .expect("a ration");
        assert!(ration.counts_only_unchanged);
        let accepted = |changed| {
            let reply = PartitionReply::Cancelled { changed };
            let mut count = 0;
            while count < 1_000 && disk.ration(ration.clone()).is_none() {
                count += 1;
                if !<Partition as Supervised>::is_unchanged(&reply) {
                    disk.refund(ration.clone());
                }
            }
            count
        };
        assert_eq!([true, false].map(accepted), [1_000, 250]);
    }

    #[test]
    fn partitions_learn_who_has_grown_while_all_steps_are_held() {
        let disk = DiskSpace::default();
        let mut over = OverShare::default();
        over.add_grown([TenantId(1)].into(), true);
        disk.limit(over.clone(), true);
        disk.is_tight.store(true, Relaxed);
        let held = disk.held_steps(PartitionId(1));
        assert!(matches!(held, HeldSteps::All(found) if *found == over));
    }

    #[test]
    fn new_tokens_of_machines_are_rationed() {
        use tidemill_core::command::{AgentChange, CatalogCommand, ChangeAgent};

        let command = CatalogCommand::ChangeAgent(ChangeAgent {
            scope: tidemill_types::Scope::open(),
            agent: "warehouse".into(),
            request_id: String::new(),
            change: AgentChange::Renew {
                token: vec![1].into(),
                number: 1,
                next: vec![2].into(),
            },
        });
        let need = crate::actor::need::of_catalog(&command, "change_agent");
        assert!(need.ration.is_some());
    }
}
