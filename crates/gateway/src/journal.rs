//! `JournalService`: reads this node's own replica, whether or not the node is the leader. If it has none, it asks
//! a node that has one.

mod archive;
mod heads;
mod read;
pub(super) mod record;
mod replicas;

use std::pin::Pin;

use tidemill_core::Rows;
use tidemill_proto::{
    stream::Inbound,
    v1::{ReadJournalRequest, ReadJournalResponse},
};
use tidemill_steps::Node;
use tidemill_types::PartitionId;
use tokio_stream::Stream;
use tonic::Status;

pub use self::{
    archive::find_elsewhere,
    heads::{archived_file, cut, head},
};
pub(super) use self::{heads::head_of, read::read, replicas::ASKED_MAX};
use super::Caller;

type Reading = Pin<Box<dyn Stream<Item = Result<ReadJournalResponse, Status>> + Send>>;

/// `ReadJournal`.
pub(super) async fn serve(
    caller: Caller,
    request: Inbound<ReadJournalRequest>,
) -> Result<Reading, Status> {
    read(caller, request.only().await?)
}

/// Returns this node's rows of a partition or of the catalog. They contain the journal records of all tenants.
pub fn rows_of_all_tenants(
    node: &Node,
    partition: PartitionId,
) -> Option<Box<dyn Rows + Send + Sync>> {
    if partition.is_catalog() {
        return Some(Box::new(node.catalog.system().stale()));
    }
    let handle = node.partition(partition)?;
    Some(Box::new(handle.system().stale()))
}
