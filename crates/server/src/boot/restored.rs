//! Records a restore in the journal. Otherwise, an intact chain would hide from auditors that records are missing.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use serde_json::Value;
use tidemill_core::{Catalog, command::CatalogCommand, resource};
use tidemill_leader::{
    actor::{AskError, OWN_SERVICE, PartitionHandle, digest_of},
    rows::{damaged, visit},
};
use tidemill_proto::v1::{RecordEventRequest, Tenant, resource::Spec};
use tidemill_replica::read_restore_file;
use tidemill_rows::table::resources_prefix;
use tidemill_types::{Scope, TenantId};

/// The restore writes the payload of the event to this file in the data directory. It stays until the event is recorded.
const FILE: &str = "RECORD_RESTORE";
/// Pause after a failure. The node is the only member, so it leads soon.
const PAUSE: Duration = Duration::from_millis(100);

/// Lets the node record the event when it starts. Each restore needs another payload.
pub(crate) fn record_at_start(data_dir: &Path, payload: &Value) -> io::Result<()> {
    let mut file = File::create(data_dir.join(FILE))?;
    file.write_all(payload.to_string().as_bytes())?;
    file.sync_all()
}

/// Returns the payload of the event, if the restore is not recorded yet.
pub(super) fn read_unrecorded(data_dir: &Path) -> io::Result<Option<String>> {
    read_restore_file(&data_dir.join(FILE))
}

/// Returns the work that records the restore.
pub(super) fn record_restore(
    data_dir: &Path,
    catalog: &PartitionHandle<Catalog>,
    payload: String,
) -> impl Future<Output = ()> + use<> {
    let (file, catalog) = (data_dir.join(FILE), catalog.clone());
    async move {
        while record(&catalog, &payload).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        if let Err(error) = tokio::fs::remove_file(&file).await {
            tracing::warn!(%error, ?file, "a later start may record the restore again: remove the file");
        }
    }
}

/// Records the event for each tenant, because auditors read only their own. The request id makes a repetition harmless.
async fn record(catalog: &PartitionHandle<Catalog>, payload: &str) -> Result<(), AskError> {
    let mut tenants = BTreeSet::from([TenantId::DEFAULT]);
    let kind = Spec::from(Tenant::default()).kind().number;
    let prefix = resources_prefix(TenantId::DEFAULT, kind);
    visit::<AskError>(&catalog.system().read().await?, &prefix, |_, row| {
        if let Some(Spec::Tenant(tenant)) = resource::from_row(row).map_err(damaged)?.spec {
            tenants.insert(TenantId(tenant.number));
        }
        Ok(true)
    })?;
    for tenant in tenants {
        let scope = Scope {
            tenant,
            actor: "system".into(),
            ..Scope::open()
        };
        let request = RecordEventRequest {
            name: "backup.restored".into(),
            service: OWN_SERVICE.into(),
            request_id: format!("restore-{}", digest_of(payload)),
            payload: payload.to_owned(),
        };
        catalog
            .ask(CatalogCommand::RecordEvent { scope, request })
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_event_of_a_restore_stops_the_start() {
        let dir = tempfile::tempdir().expect("a folder");
        assert_eq!(read_unrecorded(dir.path()).expect("no restore"), None);
        // Even root cannot read a folder as a file.
        std::fs::create_dir(dir.path().join(FILE)).expect("created");
        let error = read_unrecorded(dir.path()).expect_err("unreadable");
        assert!(error.to_string().contains(FILE), "{error}");
    }
}
