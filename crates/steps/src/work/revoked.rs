//! Frees the leases of workers whose token has ended, on the nodes that lead partitions.
//!
//! A worker that has got a new token keeps its tasks, like one that has lost its connection: it has some time to come back.

use std::{collections::HashMap, time::Duration};

use tidemill_access::catch_up;
use tidemill_core::command::{LimitedToken, PartitionCommand, PartitionReply};
use tidemill_types::limits::LEASE_MS_DEFAULT;
use tokio::time::{Instant, sleep};

use crate::Node;

/// How long workers have for their return with another token: as long as the usual lease of a lost worker lasts.
const RETURN_WAIT: Duration = Duration::from_millis(LEASE_MS_DEFAULT as u64);
/// Tokens also expire, and this node may become the leader of other partitions.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// Frees the leases of ended tokens. Runs until it is dropped.
pub(super) async fn free_leases(node: &Node) {
    if !node.access.needs_token() {
        return;
    }
    let mut changes = node.access.changes();
    // The tokens with leases that have ended, and since when this node knows it.
    let mut ended: HashMap<u64, Instant> = HashMap::new();
    loop {
        tokio::select! {
            _ = changes.changed() => {}
            () = sleep(CHECK_EVERY) => {}
        }
        let used = end(node, Vec::new(), Vec::new()).await;
        // A token may be newer than the accounts that this node knows.
        if used.is_empty() || !catch_up(node).await {
            continue;
        }
        let now = Instant::now();
        let still_ended = node.access.ended(&used).into_iter();
        ended = still_ended
            .map(|token| (token, ended.get(&token).copied().unwrap_or(now)))
            .collect();
        let mut due = ended.clone();
        due.retain(|_, since| now.duration_since(*since) >= RETURN_WAIT);
        if !due.is_empty() {
            tracing::info!(
                tokens = due.len(),
                "the tasks of workers whose token has ended go to other workers"
            );
        }
        // An account may have lost an environment or a component. Its tokens have no successor that could keep these tasks.
        let still_valid = used.into_iter().filter(|token| !ended.contains_key(token));
        let limited = node.access.table().limited(&still_valid.collect());
        if !due.is_empty() || !limited.is_empty() {
            end(node, due.into_keys().collect(), limited).await;
        }
    }
}

/// Frees the leases of these tokens in all partitions that this node leads. Returns the tokens of the other leases.
async fn end(node: &Node, ended: Vec<u64>, limited: Vec<LimitedToken>) -> Vec<u64> {
    let mut others = Vec::new();
    for partition in &node.partitions {
        let (ended, limited) = (ended.clone(), limited.clone());
        let reply = partition
            .ask(PartitionCommand::EndTokens { ended, limited })
            .await;
        // Other nodes ask the partitions that they lead. After an error, the next check follows soon.
        if let Ok(PartitionReply::LeaseTokens(tokens)) = reply {
            others.extend(tokens);
        }
    }
    others
}
