//! Finds the members whose certificates this node does not accept.
//!
//! Open connections outlive a change of certificates. So a node that was missed would look healthy until the next restart.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::sync::watch;

use crate::{Member, directory::Directory, members::ask_address};

/// Time between two new connections to each member.
const INTERVAL: Duration = Duration::from_secs(15);
/// How rustls begins its error. tonic passes on only the text.
const INVALID: &str = "invalid peer certificate: ";

/// Keeps a sentence for each such member in `found`. Runs until it is dropped.
pub(crate) async fn watch(directory: Arc<Directory>, found: watch::Sender<Vec<String>>) {
    let tls = directory.config().tls.as_ref();
    if !tls.is_some_and(|tls| tls.has_authority) {
        return;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut others = directory.members();
        others.retain(|member| member.id != directory.node());
        let sentences = join_all(others.iter().map(|member| sentence(&directory, member))).await;
        found.send_replace(sentences.into_iter().flatten().collect());
    }
}

async fn sentence(directory: &Directory, Member { id, peer, .. }: &Member) -> Option<String> {
    let error = ask_address(directory, peer, Some(*id)).await.err()?;
    let (_, why) = error.message().split_once(INVALID)?;
    // The rest may contain the present time, and the log would then report a new problem each time.
    let why = why.split(':').next()?;
    Some(format!(
        "it does not accept the certificate of node {id} ({why}), so new connections between them fail"
    ))
}
