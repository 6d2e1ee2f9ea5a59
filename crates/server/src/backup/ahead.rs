//! Handles what restored partitions know from a part of the catalog that the backup lacks. Only a rescued backup can have such
//! partitions. The catalog would use the same numbers again, for other things.

use anyhow::Context as _;
use bytes::Bytes;
use tidemill_core::{rescued::renumbered, resource};
use tidemill_leader::rows::prefix_range;
use tidemill_proto::v1::{CodeSettings, resource::Spec};
use tidemill_rows::{
    Fence, Mutation, Stored as _,
    journal::{JournalEntry, JournalRecord},
    key::{self, Table},
    table::{
        AlertsRevisionRow, ArmedFlowRow, DeploymentRow, FlowRow, NodeStateRow, ResourceId,
        alerts_revision_key, deployment_key, flow_key, flow_of_key, last_tenant_key, resource_key,
    },
};
use tidemill_store::StateStore;
use tidemill_types::{FlowId, PartitionId, Timestamp, environment::qualified};

use super::quiet::rows;

/// The clocks of two leaders differ by less than this.
const CLOCKS_DIFFER_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Number of journal records that are read at once.
const PAGE: usize = 1_000;

/// Makes sure that no new tenant gets the rows of a lost one, and that the partition accepts the catalog's next alerts,
/// owners and settings.
pub(super) fn follow_catalog(catalog: &StateStore, state: &StateStore) -> anyhow::Result<()> {
    let partition = state.group();
    let fence = catalog.get(&key::start(PartitionId::CATALOG, Table::Fence).freeze())?;
    let ended_at = fence
        .and_then(|row| Fence::decode(&row))
        .unwrap_or_default()
        .time;
    let (mut tenant, mut changes) = (last_tenant_in_journal(state, ended_at), Vec::new());
    for (key, value) in rows(state, partition, Table::ArmedFlow)? {
        // A damaged row stops only its own flow.
        let (Some(flow), Ok(mut armed)) = (flow_of_key(&key), ArmedFlowRow::from_bytes(value))
        else {
            continue;
        };
        tenant = tenant.max(armed.tenant.0);
        if let Some((known, name)) = flow_in(catalog, flow)
            && known.owners.revision < armed.owners.revision
        {
            // Executions since the lost change must not become visible to more people.
            if armed.owners.is_private {
                armed.owners.revision = known.owners.revision;
            } else {
                armed.owners = known.owners;
            }
            armed.name = name;
            let value = armed.to_bytes();
            changes.push(Mutation::Put { key, value });
        }
    }
    for (key, value) in rows(state, partition, Table::NodeState)? {
        let row = NodeStateRow::from_bytes(value).ok();
        // In an earlier row, an unknown number belongs to settings that somebody has deleted.
        if let Some(row) = row.filter(|row| row.updated_at >= ended_at)
            && let Some(code) = flow_of_key(&key).and_then(|flow| settings_in(catalog, flow))
            && let Some(state) = renumbered(&row.state, code)
        {
            let value = NodeStateRow { state, ..row }.to_bytes();
            changes.push(Mutation::Put { key, value });
        }
    }
    let key = alerts_revision_key(partition);
    if state.get(&key)?.is_some() {
        let value = AlertsRevisionRow { revision: 0 }.to_bytes();
        changes.push(Mutation::Put { key, value });
    }
    state.write(&changes)?;

    let key = last_tenant_key();
    let last = catalog.get(&key)?.map(|row| row[..].try_into()).transpose();
    let last = last.context("the number of the last tenant is damaged")?;
    if u64::from(tenant) > last.map_or(0, u64::from_be_bytes) {
        let value = Bytes::copy_from_slice(&u64::from(tenant).to_be_bytes());
        catalog.write(&[Mutation::Put { key, value }])?;
        catalog.flush()?;
    }
    Ok(())
}

/// Returns the catalog's row of a flow, and its name with the environment.
fn flow_in(catalog: &StateStore, flow: FlowId) -> Option<(FlowRow, String)> {
    let deployment = DeploymentRow::from_bytes(catalog.get(&deployment_key(flow)).ok()??).ok()?;
    let row = FlowRow::from_bytes(catalog.get(&flow_key(deployment.flow)).ok()??).ok()?;
    let name = qualified(&row.name, &deployment.environment);
    Some((row, name))
}

/// Returns the settings of a flow's code, or `None` if the catalog lacks the flow or cannot read them.
fn settings_in(catalog: &StateStore, flow: FlowId) -> Option<CodeSettings> {
    let (row, name) = flow_in(catalog, flow)?;
    let kind = Spec::from(CodeSettings::default()).kind().number;
    let key = resource_key(row.tenant, &ResourceId { kind, name });
    let stored = catalog.get(&key).ok()?.map(resource::from_row);
    match stored.transpose().ok()?.and_then(|found| found.spec) {
        Some(Spec::Code(code)) => Some(code),
        _ => Some(CodeSettings::default()),
    }
}

/// Returns the highest tenant in the records since the end of the catalog. The flows of a lost tenant may have been deleted.
fn last_tenant_in_journal(state: &StateStore, ended_at: Timestamp) -> u32 {
    let (from, mut to) = prefix_range(&key::prefix(state.group(), Table::Journal));
    let mut tenant = 0;
    // The installation of the copy has verified its checksums.
    while let Ok(page) = state.scan(&from, &to, PAGE, true)
        && let Some((oldest, _)) = page.last()
    {
        to = oldest.to_vec();
        for (_, row) in page {
            let record = JournalEntry::from_bytes(row);
            match record.and_then(|entry| JournalRecord::from_bytes(entry.record)) {
                Ok(record) if record.at.plus_millis(CLOCKS_DIFFER_MS_MAX) < ended_at => {
                    return tenant;
                }
                Ok(record) => tenant = tenant.max(record.tenant.0),
                Err(_) => {}
            }
        }
    }
    tenant
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tidemill_rows::{
        Key,
        journal::journal_key,
        table::{armed_flow_key, node_state_key},
    };
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tidemill_types::{NodeId, TenantId};

    use super::*;

    fn open(folder: &TempDir) -> NodeStore {
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let identity = StoreIdentity::new("test", NodeId(1));
        NodeStore::open(folder.path(), &identity, options).expect("a store")
    }

    #[test]
    fn partition_keeps_its_cursor_and_its_private_executions() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = open(&folder);
        let [catalog, state] = [0, 1].map(|id| store.state(PartitionId(id)).expect("a state"));
        let put = |store: &StateStore, key, value| {
            store
                .write(&[Mutation::Put { key, value }])
                .expect("written");
        };
        let flow = FlowId::new(0, PartitionId(1), 0);
        let deployment = DeploymentRow {
            flow,
            ..DeploymentRow::default()
        };
        put(&catalog, deployment_key(flow), deployment.to_bytes());
        let known = FlowRow {
            name: "orders".into(),
            ..FlowRow::default()
        };
        put(&catalog, flow_key(flow), known.to_bytes());
        let mut armed = ArmedFlowRow::default();
        (armed.owners.is_private, armed.owners.revision) = (true, 1);
        put(&state, armed_flow_key(flow), armed.to_bytes());
        let cursor = |change: u64| {
            let text = format!(r#"{{"settings":{{"cursor":{{"change":{change},"value":101}}}}}}"#);
            NodeStateRow {
                state: text.into(),
                ..NodeStateRow::default()
            }
            .to_bytes()
        };
        put(&state, node_state_key(flow, "code"), cursor(2));

        follow_catalog(&catalog, &state).expect("followed");
        let read = |key: Key| state.get(&key).expect("read").expect("a row");
        assert_eq!(read(node_state_key(flow, "code")), cursor(0));
        let armed = ArmedFlowRow::from_bytes(read(armed_flow_key(flow))).expect("a flow");
        assert_eq!((armed.owners.is_private, armed.owners.revision), (true, 0));
    }

    #[test]
    fn number_of_a_lost_tenant_is_not_used_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = open(&folder);
        let [catalog, state] = [0, 1].map(|id| store.state(PartitionId(id)).expect("a state"));
        let last_after = |key, value| {
            state
                .write(&[Mutation::Put { key, value }])
                .expect("written");
            follow_catalog(&catalog, &state).expect("followed");
            let row = catalog.get(&last_tenant_key()).expect("read");
            row.map(|row| row[7])
        };
        let armed = ArmedFlowRow {
            tenant: TenantId(2),
            ..ArmedFlowRow::default()
        };
        let flow = FlowId::new(0, PartitionId(1), 0);
        assert_eq!(last_after(armed_flow_key(flow), armed.to_bytes()), Some(2));
        for (seq, tenant) in [(1, 5), (2, 3)] {
            let record = JournalRecord {
                tenant: TenantId(tenant),
                ..JournalRecord::default()
            };
            let entry = JournalEntry {
                record: record.to_bytes(),
                ..JournalEntry::default()
            };
            let key = journal_key(PartitionId(1), seq);
            assert_eq!(last_after(key, entry.to_bytes()), Some(5));
        }
    }
}
