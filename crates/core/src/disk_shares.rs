//! Decides who must wait when disk space becomes scarce: tenants and flows that store more than their equal share.
//!
//! Without shares, a single flow could fill the disk, and then nobody could start anything. Partitions share the disk of
//! their node, so the sizes of all partitions count together.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemill_rows::{
    Key, Stored as _,
    key::{self, Table, after_prefix},
    table::{
        ArmedFlowRow, DiskUseRow, disk_use_of_key, disk_use_prefix, flow_of_key,
        node_states_prefix, occurrences_prefix, plan_versions_prefix,
    },
};
use tidemill_types::{FlowId, PartitionId, TenantId, sharing::Tier};

use crate::{Damage, Owner, Rows, write_buffer};

/// While a disk is near its reserve, new work, a result or a checkpoint may have at most this size. A burst of larger ones
/// would take the rest before their flow is over its share.
pub const NEAR_RESERVE_BYTES_MAX: usize = 64 * 1024;

/// The rows that a flow has besides its executions.
const LASTING: [fn(FlowId) -> Key; 3] =
    [node_states_prefix, plan_versions_prefix, occurrences_prefix];
/// Number of flows whose lasting rows are measured together first. Most flows have nearly none.
const FLOWS_AT_ONCE: usize = 256;
/// If these flows have less, they do not count.
const BYTES_IGNORED: u64 = 1 << 20;

/// How many bytes each tenant and each flow store.
#[derive(Debug, Default)]
pub struct DiskUse {
    tenants: BTreeMap<TenantId, TenantUse>,
    /// The flows outside of `default`, including those that store nothing yet.
    tests: BTreeMap<TenantId, BTreeSet<FlowId>>,
}

/// How many bytes a tenant stores.
#[derive(Debug, Default)]
struct TenantUse {
    bytes: u64,
    flows: BTreeMap<FlowId, u64>,
}

impl DiskUse {
    /// Adds the executions of one partition.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn add_partition(&mut self, partition: PartitionId, rows: &dyn Rows) -> Result<(), Damage> {
        visit_sizes(partition, rows, |owner, bytes| self.add(owner, bytes))
    }

    /// Adds what the flows of one partition store besides their executions: the states of their nodes, their plans, also those
    /// of trials, and the ledgers of their schedules. `size_of` estimates the size of a range of keys. Also notes which
    /// flows are tests.
    ///
    /// # Errors
    /// [`Damage`] if the rows cannot be read.
    pub fn add_lasting(
        &mut self,
        partition: PartitionId,
        rows: &dyn Rows,
        size_of: impl Fn(&[u8], &[u8]) -> u64,
    ) -> Result<(), Damage> {
        let mut owners = Vec::new();
        let armed = key::prefix(partition, Table::ArmedFlow);
        write_buffer::visit(rows, &armed, |key, value| {
            if let (
                Some(flow),
                Ok(ArmedFlowRow {
                    tenant,
                    environment,
                    ..
                }),
            ) = (flow_of_key(key), ArmedFlowRow::from_bytes(value))
            {
                owners.push(Owner { tenant, flow });
                if Tier::of(tenant, &environment).is_test {
                    self.tests.entry(tenant).or_default().insert(flow);
                }
            }
            Ok::<_, Damage>(true)
        })?;
        // An estimate counts a block of a file only if the range reaches the next block, and one large row is a whole block. So each
        // range ends where the next flow begins.
        let size = |first: usize, end: usize| -> u64 {
            let sizes = LASTING.map(|prefix| {
                let to = match owners.get(end) {
                    Some(next) => prefix(next.flow).to_vec(),
                    None => after_prefix(&prefix(owners[owners.len() - 1].flow)),
                };
                size_of(&prefix(owners[first].flow), &to)
            });
            sizes.iter().sum()
        };
        for first in (0..owners.len()).step_by(FLOWS_AT_ONCE) {
            let end = owners.len().min(first + FLOWS_AT_ONCE);
            if size(first, end) >= BYTES_IGNORED {
                (first..end).for_each(|at| self.add(owners[at], size(at, at + 1)));
            }
        }
        Ok(())
    }

    /// Adds bytes that a flow stores elsewhere.
    pub fn add(&mut self, owner: Owner, bytes: u64) {
        let tenant = self.tenants.entry(owner.tenant).or_default();
        tenant.bytes += bytes;
        *tenant.flows.entry(owner.flow).or_default() += bytes;
    }

    /// Returns how many bytes all flows store.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.tenants.values().map(|tenant| tenant.bytes).sum()
    }

    /// Returns the flows that store the most, with their sizes, largest first.
    #[must_use]
    pub fn largest(&self, count: usize) -> Vec<(Owner, u64)> {
        let of_tenant = |(tenant, stored): (&TenantId, &TenantUse)| {
            let tenant = *tenant;
            let flows = stored.flows.clone().into_iter();
            flows.map(move |(flow, bytes)| (Owner { tenant, flow }, bytes))
        };
        let mut flows: Vec<_> = self.tenants.iter().flat_map(of_tenant).collect();
        flows.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
        flows.truncate(count);
        flows
    }

    /// Returns the flows that store more than an equal share of what their tenant stores. Tenants that store less than an
    /// equal share of everything are left out. With `of_tenants`, the result also contains the tenants that store more.
    ///
    /// A flow or tenant with at most `share_min` bytes is never over its share, because so little data does not fill a disk.
    /// All test flows of a tenant count as one flow, whose share is only `share_min`. So tests wait before production does.
    #[must_use]
    pub fn over_share(&self, share_min: u64, of_tenants: bool) -> OverShare {
        let equal = equal_share(self.bytes(), self.tenants.len());
        let mut over = OverShare::default();
        for (tenant, stored) in &self.tenants {
            if stored.bytes < equal {
                continue;
            }
            if of_tenants && stored.bytes > equal.max(share_min) {
                over.tenants.insert(*tenant);
            }
            let mut production = stored.flows.clone();
            let tests = self.tests.get(tenant).into_iter().flatten();
            let of_tests: u64 = tests
                .clone()
                .filter_map(|flow| production.remove(flow))
                .sum();
            if of_tests > share_min {
                over.tests.extend(tests);
            }
            let parties = production.len() + usize::from(of_tests > 0);
            let share = equal_share(stored.bytes, parties).max(share_min);
            let flows = production.iter().filter(|(_, bytes)| **bytes > share);
            over.flows.extend(flows.map(|(flow, _)| *flow));
        }
        over
    }

    /// Returns the tenants that store over `growth_max` bytes more than they did `before`.
    ///
    /// Shares and rations can be larger than the space that is left. This limit holds however a tenant stores its bytes, and in
    /// however many partitions.
    #[must_use]
    pub fn grown_since(&self, before: &Self, growth_max: u64) -> BTreeSet<TenantId> {
        let grown = self.tenants.iter().filter(|(tenant, stored)| {
            let had = before.tenants.get(tenant).map_or(0, |it| it.bytes);
            stored.bytes.saturating_sub(had) > growth_max
        });
        grown.map(|(tenant, _)| *tenant).collect()
    }
}

impl FromIterator<(Owner, u64)> for DiskUse {
    fn from_iter<T: IntoIterator<Item = (Owner, u64)>>(sizes: T) -> Self {
        let mut stored = Self::default();
        for (owner, bytes) in sizes {
            stored.add(owner, bytes);
        }
        stored
    }
}

/// Calls `visit` with the size of each flow that has executions in a partition.
pub(crate) fn visit_sizes(
    partition: PartitionId,
    rows: &dyn Rows,
    mut visit: impl FnMut(Owner, u64),
) -> Result<(), Damage> {
    write_buffer::visit(rows, &disk_use_prefix(partition), |key, value| {
        let (tenant, flow) =
            disk_use_of_key(key).ok_or_else(|| Damage::Missing("the flow of a size".into()))?;
        visit(Owner { tenant, flow }, DiskUseRow::from_bytes(value)?.bytes);
        Ok(true)
    })
}

fn equal_share(bytes: u64, parties: usize) -> u64 {
    // Whoever stores everything must leave space for somebody who stores nothing yet.
    let count = parties.max(2) as u64;
    // Rounded up, so that nobody has more than the share if all have the same.
    bytes.div_ceil(count)
}

/// The tenants and flows that store more than their equal share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverShare {
    tenants: BTreeSet<TenantId>,
    flows: BTreeSet<FlowId>,
    /// The flows of the test tiers that store too much.
    tests: BTreeSet<FlowId>,
    /// The tenants that have grown too much. Their held steps have no ration for their results.
    grown: BTreeSet<TenantId>,
}

impl OverShare {
    /// Adds tenants that have [grown too much](DiskUse::grown_since). With `of_tenants`, all their flows are over the share.
    pub fn add_grown(&mut self, tenants: BTreeSet<TenantId>, of_tenants: bool) {
        if of_tenants {
            self.tenants.extend(&tenants);
        }
        self.grown.extend(tenants);
    }

    /// Returns true if nobody is over their share.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tenants.is_empty()
            && self.flows.is_empty()
            && self.tests.is_empty()
            && self.grown.is_empty()
    }

    /// Returns whether the flow, its tier or its tenant is over its share, as a text. Returns `None` if none is.
    #[must_use]
    pub fn culprit(&self, owner: Owner) -> Option<&'static str> {
        if self.flows.contains(&owner.flow) {
            Some("this flow")
        } else if self.tests.contains(&owner.flow) {
            Some("this tenant, in its environments other than default,")
        } else {
            self.tenants
                .contains(&owner.tenant)
                .then_some("this tenant")
        }
    }
}

/// The steps that may not begin, because they need disk space.
#[derive(Clone, Debug, Default)]
pub enum HeldSteps {
    /// All steps may begin.
    #[default]
    None,
    /// Those of these tenants and flows.
    Of(Arc<OverShare>),
    /// All steps. The value only names the tenants that have grown too much.
    All(Arc<OverShare>),
}

impl HeldSteps {
    /// Holds all steps, while no tenant has grown too much.
    #[cfg(test)]
    pub(crate) fn all() -> Self {
        Self::All(Arc::default())
    }

    /// Returns true if the steps of this flow may not begin.
    #[must_use]
    pub fn contains(&self, owner: Owner) -> bool {
        match self {
            Self::None => false,
            Self::Of(over) => over.culprit(owner).is_some(),
            Self::All(_) => true,
        }
    }

    /// Returns true if the tenant has grown too much on this node.
    pub(crate) fn has_grown(&self, tenant: TenantId) -> bool {
        matches!(self, Self::Of(over) | Self::All(over) if over.grown.contains(&tenant))
    }

    /// Returns these steps and those of further flows.
    pub(crate) fn with(&self, flows: &BTreeSet<FlowId>) -> Self {
        let mut over = match self {
            Self::None if !flows.is_empty() => OverShare::default(),
            Self::Of(over) if !flows.is_empty() => OverShare::clone(over),
            _ => return self.clone(),
        };
        over.flows.extend(flows);
        Self::Of(Arc::new(over))
    }

    /// Returns true if both certainly hold the same steps.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::None, Self::None) => true,
            (Self::Of(one), Self::Of(other)) | (Self::All(one), Self::All(other)) => {
                Arc::ptr_eq(one, other)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(tenant: u32, flow: u64) -> Owner {
        Owner {
            tenant: TenantId(tenant),
            flow: FlowId::new(0, PartitionId(1), flow),
        }
    }

    /// Each size is a tenant, a flow and its bytes.
    fn stored(sizes: &[(u32, u64, u64)]) -> DiskUse {
        let sizes = sizes.iter();
        sizes
            .map(|(tenant, flow, bytes)| (owner(*tenant, *flow), *bytes))
            .collect()
    }

    /// Returns who is over the share with these sizes.
    fn over(sizes: &[(u32, u64, u64)], of_tenants: bool) -> OverShare {
        stored(sizes).over_share(5, of_tenants)
    }

    #[test]
    fn only_the_flow_that_stores_most_waits_first() {
        let sizes = [(1, 1, 900), (1, 2, 10), (2, 3, 20), (2, 4, 1)];
        let flows = over(&sizes, false);
        assert_eq!(flows.culprit(owner(1, 1)), Some("this flow"));
        for other in [owner(1, 2), owner(2, 3), owner(2, 4), owner(3, 5)] {
            assert_eq!(flows.culprit(other), None, "{other:?}");
        }
    }

    #[test]
    fn tenant_over_its_share_cannot_continue_with_other_flows() {
        let sizes = [(1, 1, 500), (1, 2, 500), (2, 3, 20), (2, 4, 1)];
        assert!(over(&sizes, false).is_empty(), "both flows store the same");
        let tenants = over(&sizes, true);
        assert_eq!(tenants.culprit(owner(1, 9)), Some("this tenant"));
        assert_eq!(tenants.culprit(owner(2, 3)), None);
    }

    #[test]
    fn tenant_that_grows_too_much_waits_although_others_store_more() {
        let before = stored(&[(1, 1, 900), (2, 2, 50)]);
        let now = stored(&[(1, 1, 910), (2, 2, 20), (2, 3, 40), (3, 4, 6), (3, 5, 5)]);
        for (of_tenants, culprit) in [(true, Some("this tenant")), (false, None)] {
            let mut over = OverShare::default();
            over.add_grown(now.grown_since(&before, 10), of_tenants);
            assert_eq!(over.grown, [TenantId(3)].into());
            assert_eq!(over.culprit(owner(3, 9)), culprit);
        }
    }

    #[test]
    fn flow_that_stores_everything_leaves_space_for_the_next_one() {
        let alone = over(&[(0, 1, 900)], false);
        assert_eq!(alone.culprit(owner(0, 1)), Some("this flow"));
        assert_eq!(alone.culprit(owner(0, 2)), None);
        assert!(over(&[], true).is_empty());
        assert!(over(&[(0, 1, 9), (0, 2, 9), (0, 3, 9)], false).is_empty());
    }

    #[test]
    fn nobody_waits_who_stores_hardly_anything() {
        let full_of_other_files = [(1, 1, 4), (1, 2, 1), (2, 3, 1)];
        assert!(over(&full_of_other_files, true).is_empty());
    }
}
