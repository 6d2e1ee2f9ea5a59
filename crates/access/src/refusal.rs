//! Why a request is rejected without knowing its caller.

use std::collections::HashMap;

use tidemill_leader::{
    actor::AskError,
    status::{DOMAIN, grpc_code, status},
};
use tidemill_node::clock;
use tidemill_types::ErrorClass;
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt as _};

/// The reason that `/ready` gives to every caller while no node has any data. There are no accounts yet, so the text names
/// no addresses and no paths.
pub const WITHOUT_DATA: &str = "no node has any data; if the cluster exists already, stop the nodes, mount the disks with the \
                                       data directories and start the nodes; for a new cluster, run `tidemill cluster \
                                       create` on the node with the lowest id";

/// Why a request is rejected without knowing its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The request has no token.
    NoToken,
    /// The token has a wrong length or checksum.
    Mistyped,
    /// This node does not know the token. The token may be new.
    Unknown,
    /// The token has expired.
    Expired,
    /// The account of the token is disabled.
    Disabled,
    /// The token belongs to an invitation.
    Invitation,
    /// This node cannot check tokens, because it may lack changes that are in force on other nodes.
    Behind,
    /// No node of the cluster has any data, so nobody has an account.
    NoData,
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let reason = match refusal {
            Refusal::NoToken => "this server needs a token in the header `authorization: Bearer …`",
            Refusal::Mistyped => "the token is incomplete or mistyped",
            Refusal::Unknown => "the token does not exist; it may have been deleted",
            // If the clock is wrong, the token is not the problem.
            Refusal::Expired => &*format!(
                "the token has expired: the clock of this node shows {}",
                clock::corrected()
            ),
            Refusal::Disabled => "the account of this token is disabled",
            Refusal::Invitation => "an invitation is no token: open its address in a browser",
            Refusal::Behind => {
                let reason = "this node cannot check tokens until it reaches the leader of the catalog and has stored its \
                              changes; `tidemill cluster status` shows whether the network or a disk is the cause";
                return status(AskError::Unavailable(reason.into()));
            }
            Refusal::NoData => return status(AskError::Unavailable(WITHOUT_DATA.into())),
        };
        let details = ErrorDetails::with_error_info("TM0119", DOMAIN, HashMap::new());
        Self::with_error_details(grpc_code(ErrorClass::NotSignedIn), reason, details)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_is_behind_does_not_blame_only_the_network() {
        let status = Status::from(Refusal::Behind);
        assert!(status.message().contains("or a disk"), "{status}");
    }
}
