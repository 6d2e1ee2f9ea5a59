//! Detects that this node no longer belongs to its cluster. The other members then reject its calls and return the
//! reason.

use std::sync::Arc;

use tidemill_types::PartitionId;
use tonic::Code;

use crate::{directory::Directory, handover::ask, space::INTERVAL};

/// Asks the other members while this node knows no leader of the catalog. Runs until it is dropped.
pub(crate) async fn watch(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    loop {
        tick.tick().await;
        let catalog = directory.get(PartitionId::CATALOG);
        if catalog.is_none_or(|catalog| catalog.leadership().borrow().leader.is_some()) {
            continue;
        }
        let others = directory.other_members();
        let answers = others.map(|id| ask(&directory, id));
        for answer in futures::future::join_all(answers).await {
            if let Err(status) = answer
                && status.code() == Code::FailedPrecondition
            {
                directory.set_excluded(Some(status.message().to_owned()));
            }
        }
    }
}
