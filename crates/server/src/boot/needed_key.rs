//! Records in the data directory which keys the secrets of the cluster need. `--check-config` cannot read that from the
//! rows, because the running node has locked them.

use std::{sync::Arc, time::Duration};

use tidemill_access::secrets::NeededKeys;
use tidemill_node::engine::spawn_until;
use tidemill_steps::Node;
use tidemill_store::StoreIdentity;
use tidemill_types::PartitionId;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// Minimum time between two looks, because a busy catalog changes all the time.
const PAUSE: Duration = Duration::from_millis(200);

/// Keeps the record up to date until `stop` is cancelled. `tidemill secrets rotate` changes the key.
pub(super) fn record_needed_key(node: &Arc<Node>, stop: CancellationToken) -> JoinHandle<()> {
    let node = Arc::clone(node);
    spawn_until(stop, async move {
        let catalog = node.replica.group(PartitionId::CATALOG);
        let Some(mut applied) = catalog.map(|catalog| catalog.applied_changes()) else {
            return;
        };
        let (mut recorded, mut has_failed) = (None, false);
        let mut keys = NeededKeys::default();
        loop {
            let ids = keys.read(&node).await.filter(|ids| !ids.is_empty());
            let needed = ids.map(|ids| ids.join(" "));
            if let Some(id) = needed.clone().filter(|_| needed != recorded) {
                let dir = node.config.data_dir.clone();
                match spawn_blocking(move || StoreIdentity::note_key(&dir, &id)).await {
                    Ok(Ok(())) => recorded = needed,
                    Ok(Err(error)) if !has_failed => {
                        has_failed = true;
                        tracing::warn!(%error, "the id of the key for secrets cannot be recorded");
                    }
                    _ => {}
                }
            }
            sleep(PAUSE).await;
            if applied.changed().await.is_err() {
                return;
            }
        }
    })
}
