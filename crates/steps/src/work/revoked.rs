//! Frees the leases of workers whose token has ended, on the nodes that lead partitions.
//!
//! A worker that has got a new token keeps its tasks, like one that has lost its connection: it has some time to come back.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tidemill_access::{Access, catch_up};
use tidemill_core::command::{LimitedToken, PartitionCommand, PartitionReply};
use tidemill_types::limits::LEASE_MS_DEFAULT;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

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
        let Some((still_ended, limited)) = check(Arc::clone(&node.access), used).await else {
            continue;
        };
        let now = Instant::now();
        ended = still_ended
            .into_iter()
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
        if !due.is_empty() || !limited.is_empty() {
            end(node, due.into_keys().collect(), limited).await;
        }
    }
}

/// Returns the ended and the limited tokens among these, or `None` if the search was aborted.
async fn check(access: Arc<Access>, used: Vec<u64>) -> Option<(Vec<u64>, Vec<LimitedToken>)> {
    // The search reads the tokens of all tenants, which would block the other tasks of this thread.
    let search = spawn_blocking(move || {
        let ended = access.ended(&used);
        let mut still_valid: HashSet<u64> = used.into_iter().collect();
        for token in &ended {
            still_valid.remove(token);
        }
        // An account may have lost an environment or a component. Its tokens have no successor that could keep these tasks.
        let limited = access.table().limited(&still_valid);
        (ended, limited)
    });
    search.await.ok()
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

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use tokio::{runtime::Builder, sync::oneshot};

    use super::*;

    #[test]
    fn tokens_are_searched_on_a_blocking_thread() {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .build();
        runtime.expect("a runtime").block_on(async {
            let (release, released) = oneshot::channel::<()>();
            let occupied = spawn_blocking(move || released.blocking_recv());
            let mut search = pin!(check(Arc::new(Access::new(true)), vec![7]));
            assert!(search.as_mut().now_or_never().is_none());
            drop(release);
            assert!(occupied.await.is_ok());
            let (ended, limited) = search.await.expect("a result");
            assert_eq!(ended, [7]);
            assert!(limited.is_empty());
        });
    }
}
