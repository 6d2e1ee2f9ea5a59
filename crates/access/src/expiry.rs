//! Warns before tokens of programs expire, while somebody can still replace them.

use std::time::Duration;

use tidemill_node::clock;
use tokio::time::sleep;

use crate::Node;

/// The warnings begin this many days before a token expires.
const DAYS: u64 = 14;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of tokens in a log line.
const SHOWN_MAX: usize = 20;

/// Counts the tokens that expire soon, each hour. The leader of the catalog names them in its log, once a day.
pub(super) async fn warn(node: &Node) {
    for hour in 0..u64::MAX {
        sleep(Duration::from_secs(60 * 60)).await;
        let mut tokens = node
            .access
            .table()
            .expiring(clock::corrected(), DAYS * DAY_MS);
        node.metrics.tokens_expiring.set(tokens.len() as f64);
        let is_leader = node.catalog.leadership().borrow().is_self;
        if hour.is_multiple_of(24) && is_leader && !tokens.is_empty() {
            tokens.sort_unstable();
            tokens.truncate(SHOWN_MAX);
            tracing::warn!(
                ?tokens,
                "tokens expire within 14 days: replace them with `tidemill token rotate`"
            );
        }
    }
}
