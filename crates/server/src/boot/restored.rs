//! Records a restore in the journal. Otherwise, an intact chain would hide from auditors that records are missing.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use serde_json::Value;
use tidemill_core::{Catalog, command::CatalogCommand};
use tidemill_leader::actor::{OWN_SERVICE, PartitionHandle, digest_of};
use tidemill_proto::v1::RecordEventRequest;
use tidemill_types::Scope;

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

/// Returns the work that records the restore, if that is still to do.
pub(super) fn record_restore(
    data_dir: &Path,
    catalog: &PartitionHandle<Catalog>,
) -> Option<impl Future<Output = ()> + use<>> {
    let (file, catalog) = (data_dir.join(FILE), catalog.clone());
    let payload = fs::read_to_string(&file).ok()?;
    let command = CatalogCommand::RecordEvent {
        scope: Scope {
            actor: "system".into(),
            ..Scope::open()
        },
        request: RecordEventRequest {
            name: "backup.restored".into(),
            service: OWN_SERVICE.into(),
            request_id: format!("restore-{}", digest_of(&payload)),
            payload,
        },
    };
    Some(async move {
        while catalog.ask(command.clone()).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        if let Err(error) = fs::remove_file(&file) {
            tracing::warn!(%error, ?file, "a later start may record the restore again: remove the file");
        }
    })
}
