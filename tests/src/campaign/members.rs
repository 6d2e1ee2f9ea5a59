//! Adds nodes to the cluster and removes them, while other faults may strike.

use std::time::Duration;

use anyhow::Result;
use tidemill_sdk::{
    Client,
    api::{AddMemberRequest, GetStatusRequest, Member, RemoveMemberRequest},
};
use tokio::time::sleep;

use super::security::Credentials;
use crate::{Node, load::may_be_repeated};

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause before another attempt to change the members.
pub const MEMBER_PAUSE: Duration = Duration::from_millis(300);

/// Returns a client that waits long for an answer, and uses only these nodes.
pub fn patient(credentials: &Credentials, endpoints: &[String]) -> Result<Client> {
    let client = credentials
        .client(endpoints)?
        .discover(false)
        .attempt_timeout(CALL_TIMEOUT)
        .timeout(CALL_TIMEOUT);
    Ok(client.lazy()?)
}

/// Returns the addresses of a node as the cluster stores them.
pub fn api_member(node: &Node) -> Member {
    Member {
        id: node.id,
        peer: node.peer.clone(),
        grpc: node.grpc.clone(),
        http: node.http.clone(),
        ..Member::default()
    }
}

/// Tries once to add a node, and returns true if it succeeds.
pub async fn add(client: &Client, member: &Member) -> bool {
    let member = Some(member.clone());
    client.send(AddMemberRequest { member }).await.is_ok()
}

/// Removes a node. Repeats this until it is no longer a member.
pub async fn remove_until_gone(client: Client, id: u64) {
    loop {
        let gone = async {
            // The status alone is not enough: it may come from a node that has not heard of the new member yet.
            let removed = client.send(RemoveMemberRequest { id }).await;
            if removed.is_err_and(|error| may_be_repeated(&error)) {
                return None;
            }
            let status = client.send(GetStatusRequest {}).await.ok()?;
            let is_there = status.members.iter().any(|member| member.id == id);
            // A node that is not yet a member does not know the members.
            (!is_there && !status.members.is_empty()).then_some(())
        };
        if gone.await.is_some() {
            return;
        }
        sleep(MEMBER_PAUSE).await;
    }
}
