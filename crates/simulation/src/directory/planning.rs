//! Replaces `crates/replica/src/planning.rs`: changes the plan in the catalog.

use std::time::Duration;

use tidemill_proto::peer::v1::{
    change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_replica::ChangeError;
use tidemill_types::PartitionId;
use tokio::time::{sleep, timeout};

use super::{Directory, members::Changer};
use crate::{
    limits::{CHANGE_TIMEOUT, RETRY_PAUSE},
    plan::Plan,
};

/// Pause between two looks at the applied index. Tokio's watch channel would wake several tasks in a random order.
const APPLIED_PAUSE: Duration = Duration::from_millis(10);

/// Changes the newest plan until `change` has no further effect, and returns its version.
pub(crate) async fn edit(
    directory: &Directory,
    change: impl Fn(&mut Plan) -> Result<(), ChangeError>,
) -> Result<u64, ChangeError> {
    apply(directory, Change::Barrier(true)).await?;
    loop {
        let first = || Plan::first(&directory.voters(), directory.partitions).into();
        let before = directory.plan().unwrap_or_else(first);
        let mut after = Plan::clone(&before);
        change(&mut after)?;
        if after == *before {
            return Ok(before.version);
        }
        after.version = before.version + 1;
        apply(directory, Change::Plan(after.to_wire())).await?;
    }
}

/// Sends a change to the leader of the catalog, and waits until this node has applied it.
async fn apply(directory: &Directory, change: Change) -> Result<(), ChangeError> {
    let (id, changer) = (PartitionId::CATALOG, Changer::new(directory));
    let applied = async {
        let index = loop {
            if let Some(leader) = directory.seats.leader(id)
                && let Ok(Changed::Done(index)) = changer.ask(leader, id, change.clone()).await
            {
                break index;
            }
            sleep(RETRY_PAUSE).await;
        };
        while directory.catalog().applied() < index {
            sleep(APPLIED_PAUSE).await;
        }
    };
    let applied = timeout(CHANGE_TIMEOUT, applied).await;
    applied.map_err(|_| ChangeError::Unknown("the catalog does not advance".to_owned()))
}
