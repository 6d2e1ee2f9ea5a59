//! Keeps nodes away from the peer port that were removed or have lost their data.
//!
//! A check of each call is not enough, because a call can stay open for ever. So their connections are closed too.

use std::{
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tidemill_types::DirectoryId;
use tokio::time::sleep;
use tonic::{Request, Status};

use super::{
    link::{caller, is_to_member},
    tls::CallerCertificate,
};
use crate::{clones::Sender, directory::Directory, limits::REMOVAL_GRACE};

/// Identifies the caller of a connection to the peer port.
pub(crate) struct PeerConnection {
    pub address: IpAddr,
    pub certificate: CallerCertificate,
    /// The node and the data directory of the first accepted call.
    admitted: OnceLock<(u64, DirectoryId)>,
    /// Whether the caller was a member at one of its calls. A node that has just started accepts others too.
    was_member: AtomicBool,
}

impl PeerConnection {
    pub fn new(address: IpAddr, certificate: CallerCertificate) -> Arc<Self> {
        Arc::new(Self {
            address,
            certificate,
            admitted: OnceLock::new(),
            was_member: AtomicBool::new(false),
        })
    }

    pub fn of<T>(request: &Request<T>) -> Option<&Self> {
        request.extensions().get::<Arc<Self>>().map(Arc::as_ref)
    }

    /// Completes when the connection must be closed. One without accepted calls stays, so that its caller learns the reason.
    pub async fn revoked(self: Arc<Self>, directory: Arc<Directory>) {
        let is_refused = |&(node, of): &(u64, DirectoryId)| directory.refusal(node, of).is_some();
        while !self.admitted.get().is_some_and(is_refused) {
            sleep(REMOVAL_GRACE / 5).await;
        }
        sleep(REMOVAL_GRACE).await;
    }
}

/// Returns the id of the caller, or rejects it with `rejection`.
fn admit(
    directory: &Directory,
    request: &Request<()>,
    rejection: fn(String) -> Status,
) -> Result<u64, Status> {
    let (node, of) = caller(request.metadata())?;
    if let Some(why) = directory.refusal(node, of) {
        return Err(rejection(why));
    }
    if let Some(connection) = PeerConnection::of(request) {
        connection.admitted.get_or_init(|| (node, of));
    }
    Ok(node)
}

/// Returns the check for Raft. It also rejects known clones.
pub(crate) fn members_only(
    directory: Arc<Directory>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| {
        directory.clones.check(Sender::of(&request)?)?;
        let node = admit(&directory, &request, Status::failed_precondition)?;
        // Nodes also try the addresses in their configuration, but forward no request there.
        if node != directory.node().0 && is_to_member(request.metadata()) {
            directory.inbound.note_call();
        }
        Ok(request)
    }
}

/// Returns the check for all other services. A former member may use its connections until they are closed.
pub(crate) fn recent_members_only(
    directory: Arc<Directory>,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| {
        let was_member = PeerConnection::of(&request).map(|connection| &connection.was_member);
        if !was_member.is_some_and(|was_member| was_member.load(Relaxed)) {
            let node = admit(&directory, &request, Status::unavailable)?;
            if let Some(was_member) = was_member {
                was_member.fetch_or(directory.has_member(node), Relaxed);
            }
        }
        Ok(request)
    }
}
