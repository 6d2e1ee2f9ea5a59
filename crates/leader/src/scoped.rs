//! The rows of a partition as the caller of a request sees them. Handlers of requests have no other access to rows.
//!
//! Everything that belongs to another tenant looks as if it did not exist, and so do private flows of others, with their
//! executions and schedules.

mod environments;
mod executions;
mod resource;

use std::collections::BTreeSet;

use bytes::Bytes;
use tidemill_core::{Owned as _, Rejection, Rows, RowsError, catalog::FlowIn};
use tidemill_rows::{
    Key, Stored,
    key::{PREFIX_LEN, TENANT_PREFIX_LEN},
    table::{
        ArmedFlowRow, ExecutionRow, FlowRow, armed_flow_key, execution_key, execution_of_key,
        flow_by_name_key, flow_key, flow_of_key, flows_by_name_prefix, owners_change_key,
        private_flows_prefix,
    },
};
use tidemill_types::{ExecutionId, FlowId, SHORT_ID_BYTES, Scope, short_id};

pub use self::executions::{Listed, Part, Slot, Span, first_of};
use crate::{
    actor::{AskError, PartitionReader},
    checks::{CheckResult, FlowRef, invalid},
    rows::{after, damaged, get, prefix_range, scan, stored},
};

/// The rows of a partition, limited to what the caller sees.
pub struct Scoped<R = PartitionReader> {
    rows: R,
    scope: Scope,
    /// If set, lists of executions leave out the other environments.
    only_in: Option<String>,
}

/// The rows of one flow or execution that the caller sees.
pub struct OwnRows<'a> {
    rows: &'a (dyn Rows + Sync),
    /// The keys of the rows contain one of these ids.
    ids: [[u8; 16]; 2],
}

/// A flow in the catalog, with access to its draft and its versions.
pub type FoundFlow<'a> = (FlowId, FlowRow, OwnRows<'a>);

impl<R: Rows + Sync> Scoped<R> {
    pub fn new(rows: R, scope: &Scope) -> Self {
        let scope = scope.clone();
        Self {
            rows,
            scope,
            only_in: None,
        }
    }

    /// Returns who reads the rows.
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Finds a flow in the catalog, whatever environment the caller names.
    pub fn flow(&self, flow: &FlowRef) -> CheckResult<FoundFlow<'_>> {
        let FlowIn { flow: id, row, .. } = self.flow_in(flow)?;
        Ok((id, row, self.own([id.0, id.0])))
    }

    /// Returns the flow with exactly this name or short id.
    fn plain_flow(&self, name: &str) -> CheckResult<Option<(FlowId, FlowRow)>> {
        if let Some(short) = short_id(name) {
            let first = flow_key(FlowId(padded(short)));
            let is_seen = |row: &FlowRow| Ok(row.is_seen_by(&self.scope));
            if let Some((key, row)) = self.only("flow", &first, is_seen)? {
                return Ok(flow_of_key(&key).map(|id| (id, row)));
            }
        }
        // Older releases allowed a flow to have the short id of another one as its name.
        let Some(id) = get(&self.rows, &flow_by_name_key(self.scope.tenant, name))? else {
            return Ok(None);
        };
        let id = id_of_name(name, &id)?;
        Ok(self.flow_row(id)?.map(|row| (id, row)))
    }

    fn flow_row(&self, id: FlowId) -> CheckResult<Option<FlowRow>> {
        let row: Option<FlowRow> = stored(&self.rows, &flow_key(id))?;
        Ok(row.filter(|row| row.is_seen_by(&self.scope)))
    }

    /// Returns the next names of flows after the name `last`, at most `limit`, each with its flow. There is no flow if
    /// `is_wanted` rejects the name, or if the caller does not see the flow. Then the caller must not get the name.
    ///
    /// With `hidden`, returns instead the flows that the caller does not see, because they are private. Only for callers
    /// who may take them over.
    pub fn flows(
        &self,
        hidden: bool,
        last: Option<&str>,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> CheckResult<Vec<(String, Option<FoundFlow<'_>>)>> {
        let prefix = flows_by_name_prefix(self.scope.tenant);
        let (mut from, to) = prefix_range(&prefix);
        if let Some(last) = last {
            from = after(&flow_by_name_key(self.scope.tenant, last));
        }
        let mut flows = Vec::new();
        for (key, id) in scan(&self.rows, &from, &to, limit, false)? {
            let name = str::from_utf8(&key[prefix.len()..]).map_err(damaged)?;
            let mut flow = None;
            if is_wanted(name) {
                let id = id_of_name(name, &id)?;
                let row: Option<FlowRow> = stored(&self.rows, &flow_key(id))?;
                let row = row.ok_or_else(|| damaged(format!("flow {id} is missing")))?;
                let is_listed = row.is_seen_by(&self.scope) != hidden;
                flow = is_listed.then(|| (id, row, self.own([id.0, id.0])));
            }
            flows.push((name.to_owned(), flow));
        }
        Ok(flows)
    }

    /// Returns whether an account owns a private flow that another account does not own.
    pub fn hides_flows(&self, [owner, other]: [&str; 2]) -> CheckResult<bool> {
        let flows_of = |account| -> CheckResult<BTreeSet<Vec<u8>>> {
            let (from, to) = prefix_range(&private_flows_prefix(self.scope.tenant, account));
            let rows = scan(&self.rows, &from, &to, usize::MAX, false)?;
            Ok(rows
                .iter()
                .map(|(key, _)| key[from.len()..].to_vec())
                .collect())
        };
        Ok(!flows_of(owner)?.is_subset(&flows_of(other)?))
    }

    /// Returns the row of a flow that the caller has just changed. The caller may not see the flow any more.
    /// Also returns whether the home partitions of all its deployments know its owners.
    pub fn changed_flow(&self, id: FlowId) -> CheckResult<Option<(FlowRow, bool)>> {
        let row: Option<FlowRow> = stored(&self.rows, &flow_key(id))?;
        let Some(row) = row.filter(|row| row.tenant == self.scope.tenant) else {
            return Ok(None);
        };
        let mut are_known = true;
        for id in row.deployment_ids(id) {
            are_known &= get(&self.rows, &owners_change_key(id))?.is_none();
        }
        Ok(Some((row, are_known)))
    }

    /// Finds a flow in its home partition. Also returns access to its versions, schedule and list of executions there.
    /// Returns `None` if the flow was never armed. Rejects callers with the permission only for other environments.
    pub fn armed_flow(&self, id: FlowId) -> CheckResult<Option<(ArmedFlowRow, OwnRows<'_>)>> {
        let row: Option<ArmedFlowRow> = stored(&self.rows, &armed_flow_key(id))?;
        Ok(match row {
            Some(row) if row.is_open_to(&self.scope).map_err(AskError::Rejected)? => {
                Some((row, self.own([id.0, id.0])))
            }
            _ => None,
        })
    }

    /// Finds an execution. Also returns access to its steps and messages, and to the versions of its flow.
    pub fn execution(&self, id: ExecutionId) -> CheckResult<(ExecutionRow, OwnRows<'_>)> {
        let (row, _, own) = self.execution_and_flow(id)?;
        Ok((row, own))
    }

    /// Like [`execution`](Self::execution), but also returns the flow in its home partition.
    pub fn execution_and_flow(
        &self,
        id: ExecutionId,
    ) -> CheckResult<(ExecutionRow, ArmedFlowRow, OwnRows<'_>)> {
        let row: Option<ExecutionRow> = stored(&self.rows, &execution_key(id))?;
        let found = match row {
            Some(row) => self.flow_of(&row)?.map(|flow| (row, flow)),
            None => None,
        };
        let not_found = AskError::Rejected(Rejection::ExecutionNotFound(id));
        let (row, flow) = found.ok_or(not_found)?;
        let own = self.own([id.0, row.flow.0]);
        Ok((row, flow, own))
    }

    /// Returns the flow of an execution, or `None` if the caller does not see the execution.
    fn flow_of(&self, row: &ExecutionRow) -> CheckResult<Option<ArmedFlowRow>> {
        if row.tenant != self.scope.tenant {
            return Ok(None);
        }
        // The row of the flow stays as long as the executions.
        Ok(self.armed_flow(row.flow)?.map(|(flow, _)| flow))
    }

    /// Returns the full id for a short one, which [`padded`] has extended.
    pub fn execution_id(&self, short: ExecutionId) -> CheckResult<ExecutionId> {
        let first = execution_key(short);
        let is_seen = |row: &ExecutionRow| self.flow_of(row).map(|flow| flow.is_some());
        let found = self.only("execution_id", &first, is_seen)?;
        found
            .and_then(|(key, _)| execution_of_key(&key))
            .ok_or(AskError::Rejected(Rejection::ExecutionNotFound(short)))
    }

    /// Returns the only row that the caller sees and whose id has the same short form as the one in `first`.
    fn only<T: Stored>(
        &self,
        field: &str,
        first: &Key,
        is_seen: impl Fn(&T) -> CheckResult<bool>,
    ) -> CheckResult<Option<(Key, T)>> {
        let (from, to) = prefix_range(&first[..PREFIX_LEN + SHORT_ID_BYTES]);
        let mut found = None;
        // Rows that the caller does not see may have the same short id. They must not make it ambiguous.
        for (key, value) in scan(&self.rows, &from, &to, usize::MAX, false)? {
            let row = T::from_bytes(value).map_err(damaged)?;
            if is_seen(&row)? && found.replace((key, row)).is_some() {
                let what = field.trim_end_matches("_id");
                let reason = format!("two {what}s have this short id: use the full id");
                return Err(invalid(field, reason));
            }
        }
        Ok(found)
    }

    fn own(&self, ids: [[u8; 16]; 2]) -> OwnRows<'_> {
        let rows = &self.rows;
        OwnRows { rows, ids }
    }
}

fn id_of_name(name: &str, id: &[u8]) -> CheckResult<FlowId> {
    let id = id.try_into().map(FlowId);
    id.map_err(|_| damaged(format!("the id of flow {name:?} cannot be read")))
}

/// Returns the smallest id with this short form. It has the partition of all of them.
pub fn padded(short: [u8; SHORT_ID_BYTES]) -> [u8; 16] {
    let mut id = [0; 16];
    id[..SHORT_ID_BYTES].copy_from_slice(&short);
    id
}

impl OwnRows<'_> {
    /// Returns whether the key contains one of the ids, either first or after the tenant.
    fn has(&self, key: &[u8]) -> bool {
        [PREFIX_LEN, TENANT_PREFIX_LEN].iter().any(|at| {
            let rest = key.get(*at..).unwrap_or_default();
            self.ids.iter().any(|id| rest.starts_with(id))
        })
    }
}

impl Rows for OwnRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        assert!(self.has(key), "the row belongs to something else");
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError> {
        let found = self.rows.scan(from, to, limit, reverse)?;
        let is_own = found.iter().all(|(key, _)| self.has(key));
        assert!(is_own, "the rows belong to something else");
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{
        Mutation,
        table::{FlowOwners, flow_draft_key, schedule_key},
    };
    use tidemill_types::{PartitionId, TenantId};

    use super::*;

    const OTHER: TenantId = TenantId(7);

    /// Returns the rows of two tenants. Their flows and executions have the same names and the same short ids.
    fn rows() -> MemoryRows {
        rows_of(&FlowOwners::default())
    }

    fn rows_of(owners: &FlowOwners) -> MemoryRows {
        let mut rows = MemoryRows::default();
        let mut put = |key, value| rows.apply(&[Mutation::Put { key, value }]);
        for tenant in [TenantId::DEFAULT, OTHER] {
            let (flow, execution) = (flow_of(tenant), ExecutionId(flow_of(tenant).0));
            put(
                flow_by_name_key(tenant, "same"),
                Bytes::copy_from_slice(&flow.0),
            );
            let row = FlowRow {
                tenant,
                owners: owners.clone(),
                ..FlowRow::default()
            };
            put(flow_key(flow), row.to_bytes());
            let row = ArmedFlowRow {
                tenant,
                owners: owners.clone(),
                ..ArmedFlowRow::default()
            };
            put(armed_flow_key(flow), row.to_bytes());
            let row = ExecutionRow {
                tenant,
                flow,
                ..ExecutionRow::default()
            };
            put(execution_key(execution), row.to_bytes());
        }
        rows
    }

    fn flow_of(tenant: TenantId) -> FlowId {
        FlowId::new(1, PartitionId(1), tenant.0.into())
    }

    fn scope(tenant: TenantId, actor: &str) -> Scope {
        Scope {
            tenant,
            actor: actor.into(),
            ..Scope::open()
        }
    }

    /// Returns the short id that all flows and executions have.
    fn short() -> String {
        let bytes = flow_of(OTHER).0;
        let digits = bytes[..SHORT_ID_BYTES].iter();
        digits.map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the names and ids of all flows that a list contains after the name `last`.
    fn listed(rows: &Scoped<MemoryRows>, last: Option<&str>) -> Vec<(String, FlowId)> {
        let flows = rows.flows(false, last, 9, |_| true).expect("readable");
        flows
            .into_iter()
            .filter_map(|(name, flow)| Some((name, flow?.0)))
            .collect()
    }

    /// Checks that this flow, and the execution with the same id, get the answers of unknown ones.
    fn assert_unknown(rows: &Scoped<MemoryRows>, id: FlowId) {
        let flow = FlowRef::Id(id);
        let error = rows.flow(&flow).err();
        let not_found = Rejection::FlowNotFound(flow.to_string());
        assert_eq!(error, Some(AskError::Rejected(not_found)));
        assert!(rows.armed_flow(id).expect("readable").is_none());
        let execution = ExecutionId(id.0);
        let error = rows.execution(execution).err();
        let not_found = Rejection::ExecutionNotFound(execution);
        assert_eq!(error, Some(AskError::Rejected(not_found)));
    }

    #[test]
    fn private_flow_of_others_seems_not_to_exist() {
        let owners = FlowOwners {
            accounts: vec!["user:ada".to_owned()],
            is_private: true,
            revision: 1,
        };
        let own = flow_of(OTHER);
        for (actor, is_seen) in [("user:ada", true), ("webhook", true), ("user:bob", false)] {
            let rows = Scoped::new(rows_of(&owners), &scope(OTHER, actor));
            for name in ["same", &short()] {
                let found = rows.named_flow(name).expect("readable");
                assert_eq!(
                    found.map(|found| found.flow),
                    is_seen.then_some(own),
                    "{actor}"
                );
            }
            assert_eq!(listed(&rows, None).len(), usize::from(is_seen));
            let hidden = rows.flows(true, None, 9, |_| true).expect("readable");
            assert_eq!(hidden.len(), 1);
            assert_eq!(hidden[0].1.is_none(), is_seen, "{actor}");
            let first = ExecutionId(padded(short_id(&short()).expect("24 digits")));
            assert_eq!(rows.execution_id(first).is_ok(), is_seen);
            if is_seen {
                assert!(rows.execution(ExecutionId(own.0)).is_ok());
            } else {
                assert_unknown(&rows, own);
            }
        }
    }

    #[test]
    fn rows_of_other_tenants_seem_not_to_exist() {
        let short = short();
        for (tenant, other) in [(TenantId::DEFAULT, OTHER), (OTHER, TenantId::DEFAULT)] {
            let rows = Scoped::new(rows(), &scope(tenant, "client"));
            let (own, other, unknown) = (flow_of(tenant), flow_of(other), flow_of(TenantId(8)));
            for name in ["same", short.as_str()] {
                let found = rows.named_flow(name).expect("readable");
                assert_eq!(found.map(|found| found.flow), Some(own), "{name}");
            }
            assert_eq!(listed(&rows, None), [("same".to_owned(), own)]);
            assert!(listed(&rows, Some("same")).is_empty());
            assert!(rows.flow(&FlowRef::Id(own)).is_ok());
            assert!(rows.armed_flow(own).expect("readable").is_some());
            assert!(rows.execution(ExecutionId(own.0)).is_ok());
            let first = ExecutionId(padded(short_id(&short).expect("24 digits")));
            assert_eq!(rows.execution_id(first), Ok(ExecutionId(own.0)));
            for id in [other, unknown] {
                assert_unknown(&rows, id);
            }
        }
    }

    #[test]
    #[should_panic(expected = "belongs to something else")]
    fn rows_of_one_flow_give_no_access_to_another() {
        let rows = Scoped::new(rows(), &scope(OTHER, "client"));
        let (_, _, own) = rows.flow(&FlowRef::Id(flow_of(OTHER))).expect("a flow");
        assert_eq!(own.get(&flow_draft_key(flow_of(OTHER))), Ok(None));
        assert_eq!(own.get(&schedule_key(flow_of(OTHER))), Ok(None));
        let _ = own.get(&flow_draft_key(flow_of(TenantId::DEFAULT)));
    }
}
