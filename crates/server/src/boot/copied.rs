//! Cancels what ran in the old cluster when a copy of it begins. Otherwise, both would do the same work.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tidemill_core::{
    Partition,
    command::{CancelExecution, PartitionCommand},
};
use tidemill_leader::{
    actor::{AskError, DiskSpace, PartitionHandle},
    rows::{damaged, stored, visit},
};
use tidemill_replica::{CANCEL_RUNNING_FILE, read_restore_file};
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::{ArmedFlowRow, ExecutionRow, armed_flow_key, execution_of_key},
};
use tidemill_store::sync_dir;
use tidemill_types::{ExecutionId, FlowId, Scope, TenantId};

/// The reason of the cancellations, as people see it.
const REASON: &str = "was running when the backup was taken";
/// Number of executions that are cancelled at the same time.
const AT_ONCE: usize = 100;
/// Pause after a failure, such as a change of leader.
const PAUSE: Duration = Duration::from_millis(500);

/// Lets the node cancel all running executions when it starts.
pub(crate) fn cancel_at_start(data_dir: &Path) -> io::Result<()> {
    std::fs::File::create(data_dir.join(CANCEL_RUNNING_FILE))?.sync_all()
}

/// What a copied cluster does before its first step.
pub(super) struct Copied {
    file: PathBuf,
    holds: Arc<DiskSpace>,
}

impl Copied {
    /// Returns `None` if the running executions go on. Otherwise, no step begins until they are cancelled.
    pub fn read(data_dir: &Path, holds: &Arc<DiskSpace>) -> io::Result<Option<Self>> {
        let (file, holds) = (data_dir.join(CANCEL_RUNNING_FILE), Arc::clone(holds));
        let is_copy = read_restore_file(&file)?.is_some();
        holds.is_copy.store(is_copy, Relaxed);
        Ok(is_copy.then_some(Self { file, holds }))
    }

    /// Cancels all running executions. Then steps may begin.
    pub async fn cancel_running(self, partitions: Vec<PartitionHandle<Partition>>) {
        let mut count = 0;
        for partition in partitions {
            while let Err(error) = cancel_in(&partition, &mut count).await {
                tracing::warn!(%error, "running executions of the old cluster are not cancelled yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
        let file = self.file.clone();
        let removed = tokio::task::spawn_blocking(move || {
            std::fs::remove_file(&file)?;
            sync_dir(&file.with_file_name(".")).map_err(io::Error::other)
        });
        if let Err(error) = removed.await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, file = ?self.file, "the next start would cancel all executions: remove the file");
        }
        self.holds.is_copy.store(false, Relaxed);
        tracing::info!(
            count,
            "the running executions of the old cluster are cancelled in this copy"
        );
    }
}

async fn cancel_in(
    partition: &PartitionHandle<Partition>,
    count: &mut u64,
) -> Result<(), AskError> {
    let rows = partition.system().read().await?;
    let mut running: Vec<(ExecutionId, FlowId)> = Vec::new();
    let executions = key::prefix(partition.partition(), Table::Execution);
    visit::<AskError>(&rows, &executions, |key, row| {
        let row = ExecutionRow::from_bytes(row).map_err(damaged)?;
        if !row.state.is_ended() {
            running.extend(execution_of_key(key).map(|id| (id, row.flow)));
        }
        Ok(true)
    })?;
    let cancel = |(execution, flow)| {
        let flow = stored::<ArmedFlowRow>(&rows, &armed_flow_key(flow));
        async move {
            let tenant = flow?.map_or(TenantId::DEFAULT, |flow| flow.tenant);
            let command = PartitionCommand::Cancel(CancelExecution {
                scope: Scope {
                    tenant,
                    actor: "system".into(),
                    ..Scope::open()
                },
                execution,
                reason: REASON.to_owned(),
                request_id: REASON.to_owned(),
            });
            partition.ask(command).await
        }
    };
    let cancelled = stream::iter(running).map(cancel).buffer_unordered(AT_ONCE);
    *count += cancelled
        .try_fold(0, async |count, _| Ok(count + 1))
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_order_to_cancel_stops_the_start() {
        let dir = tempfile::tempdir().expect("a folder");
        let read = || Copied::read(dir.path(), &Arc::default()).map(|copied| copied.is_some());
        assert!(!read().expect("no restore"));
        // Even root cannot follow a link to itself.
        let file = dir.path().join(CANCEL_RUNNING_FILE);
        std::os::unix::fs::symlink(&file, &file).expect("a link");
        let error = read().expect_err("unreadable");
        assert!(error.to_string().contains(CANCEL_RUNNING_FILE), "{error}");
    }
}
