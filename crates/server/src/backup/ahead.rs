//! Handles what restored partitions know from a part of the catalog that the backup lacks. Only a rescued backup can have such
//! partitions. The catalog would use the same numbers again, for other things.

use anyhow::Context as _;
use bytes::Bytes;
use tidemill_leader::rows::prefix_range;
use tidemill_rows::{
    Fence, Mutation, Stored as _,
    journal::{JournalEntry, JournalRecord},
    key::{self, Table},
    table::{
        AlertsRevisionRow, ArmedFlowRow, DeploymentRow, FlowRow, alerts_revision_key,
        deployment_key, flow_key, flow_of_key, last_tenant_key,
    },
};
use tidemill_store::StateStore;
use tidemill_types::{FlowId, PartitionId};

use super::quiet::rows;

/// The clocks of two leaders differ by less than this.
const CLOCKS_DIFFER_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Number of journal records that are read at once.
const PAGE: usize = 1_000;

/// Makes sure that no new tenant gets the rows of a lost one, and that the partition accepts the catalog's alerts and owners.
pub(super) fn follow_catalog(catalog: &StateStore, state: &StateStore) -> anyhow::Result<()> {
    let partition = state.group();
    let (mut tenant, mut changes) = (last_tenant_in_journal(catalog, state), Vec::new());
    for (key, value) in rows(state, partition, Table::ArmedFlow)? {
        // A damaged row stops only its own flow.
        let (Some(flow), Ok(mut armed)) = (flow_of_key(&key), ArmedFlowRow::from_bytes(value))
        else {
            continue;
        };
        tenant = tenant.max(armed.tenant.0);
        if owners_revision(catalog, flow).is_some_and(|known| known < armed.owners.revision) {
            armed.owners.revision = 0;
            let value = armed.to_bytes();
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

fn owners_revision(catalog: &StateStore, flow: FlowId) -> Option<u64> {
    let deployment = DeploymentRow::from_bytes(catalog.get(&deployment_key(flow)).ok()??).ok()?;
    let row = FlowRow::from_bytes(catalog.get(&flow_key(deployment.flow)).ok()??).ok()?;
    Some(row.owners.revision)
}

/// Returns the highest tenant in the records since the end of the catalog. The flows of a lost tenant may have been deleted.
fn last_tenant_in_journal(catalog: &StateStore, state: &StateStore) -> u32 {
    let fence = catalog.get(&key::start(PartitionId::CATALOG, Table::Fence).freeze());
    let fence = fence.ok().flatten().and_then(|row| Fence::decode(&row));
    let ended_at = fence.unwrap_or_default().time;
    let (from, mut to) = prefix_range(&key::prefix(state.group(), Table::Journal));
    let mut tenant = 0;
    // The installation of the copy has verified its checksums.
    while let Ok(page) = state.scan(&from, &to, PAGE, true)
        && let Some((oldest, _)) = page.last()
    {
        to = oldest.to_vec().into();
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
    use tidemill_rows::{journal::journal_key, table::armed_flow_key};
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tidemill_types::{NodeId, TenantId};

    use super::*;

    #[test]
    fn number_of_a_lost_tenant_is_not_used_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let identity = StoreIdentity::new("test", NodeId(1));
        let store = NodeStore::open(folder.path(), &identity, options).expect("a store");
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
