//! Changes restored rows before the node starts, so that the new cluster does not act by itself.

use std::collections::BTreeSet;

use anyhow::Context as _;
use bytes::Bytes;
use tidemill_core::{rescued::has_schedule, resource};
use tidemill_gateway::health::PAUSED_BY_RESTORE;
use tidemill_leader::rows::prefix_range;
use tidemill_node::clock;
use tidemill_proto::v1::{Alert, resource::Spec};
use tidemill_rows::{
    Key, Mutation, Stored as _,
    key::{self, Table},
    table::{
        BackfillRow, BackfillState, CallId, CallMessage, ConnectionTokenRow, DeploymentRow,
        FlowVersionRow, ScheduleControlRow, ScheduleRow, flow_of_key, flow_version_key,
        reference_of_key, resource_of_key, schedule_control_key, tracked_revisions_key,
    },
};
use tidemill_store::StateStore;
use tidemill_types::{FlowId, PartitionId};

/// Why the schedules of a copy are paused. Unlike after a restore, that is no problem.
const COPIED: &str = "this cluster is a copy";
/// Why a connection has no tokens, as people see it in the errors of its steps.
const FORGOTTEN: &str = "this cluster is a copy, and its tokens belong to the old cluster";

/// Pauses the schedules of a partition, like the leader would do it. `tidemill schedule resume` continues them.
pub(super) fn pause_schedules(
    catalog: &StateStore,
    state: &StateStore,
    is_copy: bool,
) -> anyhow::Result<()> {
    let (now, partition) = (clock::now(), state.group());
    let (mut changes, mut flows) = (Vec::new(), scheduled_in(catalog, partition)?);
    for (key, value) in rows(state, partition, Table::Schedule)? {
        let flow = key.get(key.len().saturating_sub(16)..);
        let flow = flow.and_then(|id| id.try_into().ok()).map(FlowId);
        flows.insert(flow.context("the key of a schedule is damaged")?);
        let mut row = ScheduleRow::from_bytes(value)?;
        row.paused_at.get_or_insert(now);
        let value = row.to_bytes();
        changes.push(Mutation::Put { key, value });
    }
    for key in flows.into_iter().map(schedule_control_key) {
        let known = state.get(&key)?.map(ScheduleControlRow::from_bytes);
        let mut known = known.transpose()?.unwrap_or_default();
        if known.paused_at.is_none() {
            known.paused_at = Some(now);
            known.reason = if is_copy { COPIED } else { PAUSED_BY_RESTORE }.into();
            let value = known.to_bytes();
            changes.push(Mutation::Put { key, value });
        }
    }
    Ok(state.write(&changes)?)
}

/// Returns the flows of a partition that have a running schedule according to the catalog. A rescued partition may get it later.
fn scheduled_in(catalog: &StateStore, partition: PartitionId) -> anyhow::Result<BTreeSet<FlowId>> {
    let scheduled = |(key, value): (Key, Bytes)| {
        let flow = flow_of_key(&key).filter(|flow| flow.partition() == partition)?;
        // A flow with a damaged row does not start.
        let row = DeploymentRow::from_bytes(value).ok()?;
        if !row.status.is_running() {
            return None;
        }
        let version = catalog
            .get(&flow_version_key(row.flow, row.version))
            .ok()??;
        let document = FlowVersionRow::from_bytes(version).ok()?.document;
        has_schedule(&document, &row.environment).then_some(flow)
    };
    let deployments = rows(catalog, PartitionId::CATALOG, Table::Deployment)?;
    Ok(deployments.into_iter().filter_map(scheduled).collect())
}

/// Stops the running backfills of a partition. A pause of their schedule would not hold them.
pub(super) fn stop_backfills(state: &StateStore, partition: PartitionId) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for (key, value) in rows(state, partition, Table::Backfill)? {
        let mut backfill = BackfillRow::from_bytes(value)?;
        if backfill.state == BackfillState::Running {
            backfill.state = BackfillState::Stopped;
            let value = backfill.to_bytes();
            changes.push(Mutation::Put { key, value });
        }
    }
    Ok(state.write(&changes)?)
}

/// Deletes all alerts and the notices that wait. In a copy all flows fall silent, and that must wake nobody.
pub(super) fn delete_alerts(state: &StateStore, partition: PartitionId) -> anyhow::Result<()> {
    let kind = Spec::from(Alert::default()).kind().number;
    let keys = |table| {
        anyhow::Ok(
            rows(state, partition, table)?
                .into_iter()
                .map(|(key, _)| key),
        )
    };
    let is_alert = |key: &Key| resource_of_key(key).is_some_and(|(_, id)| id.kind == kind);
    let is_of_alert =
        |key: &Key| reference_of_key(key).is_some_and(|found| found.user.kind == kind);
    let mut deleted: Vec<Key> = keys(Table::Alert)?.collect();
    deleted.extend(keys(Table::Resource)?.filter(is_alert));
    deleted.extend(keys(Table::Reference)?.filter(is_of_alert));
    for (key, value) in rows(state, partition, Table::Return)? {
        if CallMessage::from_bytes(value)?.parent.call.item == CallId::NOTICE {
            deleted.push(key);
        }
    }
    if partition.is_catalog() {
        // The catalog then measures the resources of each tenant again.
        deleted.push(tracked_revisions_key());
    }
    let changes: Vec<_> = deleted
        .into_iter()
        .map(|key| Mutation::Delete { key })
        .collect();
    Ok(state.write(&changes)?)
}

/// Removes the tokens that connections have got from their providers or documents. Many accept a refresh token only once, so a renewal
/// would take the connection away from the old cluster.
pub(super) fn forget_tokens(state: &StateStore, partition: PartitionId) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for (key, value) in rows(state, partition, Table::Resource)? {
        let mut found = resource::from_row(value)?;
        if let Some(Spec::Connection(connection)) = &mut found.spec
            && let Some(auth) = &mut connection.auth
            && auth.refresh_token.take().is_some()
        {
            let value = resource::to_row(&found);
            changes.push(Mutation::Put { key, value });
        }
    }
    for (key, value) in rows(state, partition, Table::ConnectionToken)? {
        let row = ConnectionTokenRow {
            generation: ConnectionTokenRow::from_bytes(value)?.generation,
            needs_authorization: true,
            problem: FORGOTTEN.to_owned(),
            ..ConnectionTokenRow::default()
        };
        let value = row.to_bytes();
        changes.push(Mutation::Put { key, value });
    }
    Ok(state.write(&changes)?)
}

pub(super) fn rows(
    state: &StateStore,
    partition: PartitionId,
    table: Table,
) -> anyhow::Result<Vec<(Key, Bytes)>> {
    let (from, to) = prefix_range(&key::prefix(partition, table));
    Ok(state.scan(&from, &to, usize::MAX, false)?)
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{Connection, ConnectionAuth, Resource};
    use tidemill_rows::table::{connection_token_key, deployment_key, schedule_key};
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tidemill_types::{NodeId, TenantId, Timestamp};

    use super::*;

    fn store(folder: &tempfile::TempDir) -> NodeStore {
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let identity = StoreIdentity::new("c", NodeId(1));
        NodeStore::open(folder.path(), &identity, options).expect("a new store")
    }

    #[test]
    fn schedules_of_a_copy_can_be_paused() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = store(&folder);
        let partition = PartitionId(1);
        let state = store.state(partition).expect("an empty state");
        let flow = |number| FlowId::new(1, partition, number);
        let earlier = Some(Timestamp(5));
        let put = |key, value| Mutation::Put { key, value };
        let row = |paused_at| {
            let row = ScheduleRow {
                fired: 7,
                paused_at,
                ..ScheduleRow::default()
            };
            row.to_bytes()
        };
        let paused = ScheduleControlRow {
            paused_at: earlier,
            reason: "holidays".to_owned(),
            ..ScheduleControlRow::default()
        };
        let rows = [
            put(schedule_key(flow(1)), row(None)),
            put(schedule_key(flow(2)), row(earlier)),
            put(schedule_control_key(flow(2)), paused.to_bytes()),
        ];
        state.write(&rows).expect("written");
        // The partition lacks the start of this flow.
        let catalog = store.state(PartitionId::CATALOG).expect("an empty state");
        let started = DeploymentRow {
            flow: flow(3),
            version: 1,
            status: tidemill_rows::table::FlowStatus::Active,
            ..DeploymentRow::default()
        };
        let document =
            r#"{"trigger": {"schedule": {"every": "1m"}}, "graph": {"nodes": []}}"#.into();
        let version = FlowVersionRow {
            document,
            ..FlowVersionRow::default()
        };
        let rows = [
            put(deployment_key(flow(3)), started.to_bytes()),
            put(flow_version_key(flow(3), 1), version.to_bytes()),
        ];
        catalog.write(&rows).expect("written");
        pause_schedules(&catalog, &state, false).expect("paused");

        let read = |key: Key| state.get(&key).expect("read").expect("a row");
        let later = ScheduleControlRow::from_bytes(read(schedule_control_key(flow(3))));
        assert!(later.expect("a row").paused_at.is_some());
        for (number, reason) in [(1, PAUSED_BY_RESTORE), (2, "holidays")] {
            let row = ScheduleRow::from_bytes(read(schedule_key(flow(number)))).expect("a row");
            let control = read(schedule_control_key(flow(number)));
            let control = ScheduleControlRow::from_bytes(control).expect("a row");
            assert_eq!((row.fired, control.reason.as_str()), (7, reason));
            assert!(row.paused_at.is_some() && row.paused_at == control.paused_at);
        }
    }

    #[test]
    fn copy_has_no_token_that_it_could_renew() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = store(&folder);
        let state = store.state(PartitionId::CATALOG).expect("an empty state");
        let key = connection_token_key(TenantId(3), "crm");
        let row = ConnectionTokenRow {
            tokens: "sealed".to_owned(),
            ..ConnectionTokenRow::default()
        };
        let put = Mutation::Put {
            key: key.clone(),
            value: row.to_bytes(),
        };
        let document = |refresh_token| {
            let auth = ConnectionAuth {
                refresh_token,
                ..ConnectionAuth::default()
            };
            let connection = Connection {
                auth: Some(auth),
                ..Connection::default()
            };
            let found = Resource {
                spec: Some(connection.into()),
                ..Resource::default()
            };
            resource::to_row(&found)
        };
        let of_document = Key::from(
            [
                &key::prefix(PartitionId::CATALOG, Table::Resource)[..],
                b"crm",
            ]
            .concat(),
        );
        let put_document = Mutation::Put {
            key: of_document.clone(),
            value: document(Some("sealed".to_owned())),
        };
        state.write(&[put, put_document]).expect("written");
        forget_tokens(&state, PartitionId::CATALOG).expect("forgotten");
        assert_eq!(state.get(&of_document).expect("read"), Some(document(None)));
        let row = state.get(&key).expect("read").expect("a row");
        let row = ConnectionTokenRow::from_bytes(row).expect("a row");
        assert!(row.tokens.is_empty() && row.needs_authorization, "{row:?}");
    }
}
