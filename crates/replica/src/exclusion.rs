//! Detects that this node no longer belongs to its cluster. The other members then reject its calls and return the
//! reason.

use std::sync::Arc;

use tidemill_types::PartitionId;
use tonic::Code;

use crate::{ChangeError, Replica, directory::Directory, handover::ask, space::INTERVAL};

impl Replica {
    /// Checks that the other members accept this node. Call this before a change of the cluster. Otherwise, a rejection of this
    /// node would look like one of the change, and the client would not try another node.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if a member rejects this node.
    pub async fn check_accepted(&self) -> Result<(), ChangeError> {
        let why = match self.exclusion() {
            // A node that has just started does not know it yet.
            None => rejection(&self.directory).await,
            known => known,
        };
        why.map_or(Ok(()), |why| {
            Err(ChangeError::Unavailable(format!(
                "the members reject the node that got this request, so send it to another one: {why}"
            )))
        })
    }
}

/// Asks the other members while this node knows no leader of the catalog. Runs until it is dropped.
pub(crate) async fn watch(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    loop {
        tick.tick().await;
        if let Some(why) = rejection(&directory).await {
            directory.set_excluded(Some(why));
        }
    }
}

/// Asks all other members at once. Returns the reason if one of them rejects this node.
///
/// A node with a leader of the catalog asks nobody. Otherwise a stranger at a member's address could prevent its own removal.
async fn rejection(directory: &Directory) -> Option<String> {
    let catalog = directory.get(PartitionId::CATALOG)?;
    if catalog.leadership().borrow().leader.is_some() {
        return None;
    }
    let others = directory.other_members();
    let answers = futures::future::join_all(others.map(|id| ask(directory, id))).await;
    let mut errors = answers.into_iter().filter_map(Result::err);
    let rejection = errors.rfind(|status| status.code() == Code::FailedPrecondition)?;
    Some(rejection.message().to_owned())
}
