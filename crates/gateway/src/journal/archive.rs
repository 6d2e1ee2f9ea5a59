//! Asks other nodes whether they see a file of the journal's archive. A node without the archive's mount writes to its own
//! disk, and cannot notice that itself.

use std::sync::Arc;

use tidemill_backup::Archive;
use tidemill_leader::{
    actor::AskError,
    checks::CheckResult,
    peer::{PeerCall, send},
};
use tidemill_node::config::JournalArchive;
use tidemill_proto::peer::v1::{FindFileRequest, FindFileResponse};
use tidemill_steps::Node;
use tidemill_types::{PartitionId, Scope};
use tonic::{Code, Request, Status};

use super::replicas;
use crate::GatewayState;

impl PeerCall<GatewayState> for FindFileRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<FindFileResponse> {
        let JournalArchive::At(place) = &gateway.node.config.journal.archive else {
            return Err(AskError::Unavailable("it has no archive".into()));
        };
        match async { Archive::open(place)?.has(&self.name).await }.await {
            Ok(true) => Ok(FindFileResponse {}),
            Ok(false) => Err(AskError::Unavailable("it does not find the file".into())),
            Err(error) => Err(AskError::Unavailable(error.to_string())),
        }
    }
}

/// Checks that another node with a replica of this partition finds a file in its archive, if there is such a node.
///
/// # Errors
/// Fails if no other node finds the file. The text contains the answer of each node.
pub async fn find_elsewhere(node: &Node, partition: PartitionId, name: &str) -> Result<(), String> {
    let own = node.replica.node();
    if node.replica.nodes_of(partition).iter().all(|id| *id == own) {
        return Ok(());
    }
    let ask = |channel| async move {
        let request = Request::new(FindFileRequest { name: name.into() });
        match send(channel, request).await {
            // An upgrade must not stop the archiving, so a node with an older release counts as before.
            Err(status) if status.code() == Code::Unimplemented => Ok(()),
            answer => answer.map(drop),
        }
    };
    let found = replicas::first_answer(node, partition, ask).await;
    let found = found.map_err(|status: Status| status.message().to_owned())?;
    found.map_err(|reasons| reasons.join("; "))
}
