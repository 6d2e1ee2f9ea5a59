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
/// How rustls continues if the certificate is valid, but has another name.
const OTHER_NAME: &str = "certificate not valid for name";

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
    let why = certificate_fault(error.message())?;
    Some(format!(
        "it does not accept the certificate of node {id} ({why}), so new connections between them fail"
    ))
}

/// Returns why the certificate of the member is invalid, if the error of a connection says so.
fn certificate_fault(error: &str) -> Option<&str> {
    let (_, why) = error.split_once(INVALID)?;
    // No node uses a certificate without its own name. So another node has this address now, and the files are right.
    if why.starts_with(OTHER_NAME) {
        return None;
    }
    // The rest may contain the present time, and the log would then report a new problem each time.
    why.split(':').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_node_at_the_address_is_no_fault_of_a_certificate() {
        for (why, fault) in [
            ("UnknownIssuer", Some("UnknownIssuer")),
            ("certificate expired: time 5", Some("certificate expired")),
            (
                "certificate not valid for name \"a\"; certificate is only valid for IpAddress(0::1)",
                None,
            ),
        ] {
            let error = format!("{INVALID}{why}");
            assert_eq!(certificate_fault(&error), fault);
        }
    }
}
