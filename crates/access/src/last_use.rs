//! Tells the catalog when tokens were last used. Each node sends one report in a while for all tokens together: a write
//! for each request would cost more than the request.

use std::{sync::Arc, time::Duration};

use tidemill_core::command::{CatalogCommand, TokenUse};
use tidemill_leader::{checks::CheckResult, peer::PeerCall};
use tidemill_proto::{
    convert,
    peer::v1::{ReportTokensRequest, ReportTokensResponse, UsedToken},
};
use tidemill_types::{Scope, TenantId};
use tokio::time::sleep;

use crate::Node;

/// Time between two reports.
const REPORTED_EVERY: Duration = Duration::from_secs(5 * 60);
/// The catalog writes the whole row of each token in one batch, and a row can have over 40 KB.
const TOKENS_PER_REQUEST: usize = 100;

/// Reports the last use of tokens on this node, again and again.
pub(super) async fn report(node: &Arc<Node>) {
    loop {
        sleep(REPORTED_EVERY).await;
        let tokens = node.access.table().unreported();
        for request in requests(tokens) {
            if let Err(error) = request.ask_catalog(node).await {
                // The next report contains these tokens too.
                tracing::debug!(%error, "the last use of tokens is not stored yet");
            }
        }
    }
}

/// Divides a report into requests that each fit into an entry of the log.
fn requests(tokens: impl IntoIterator<Item = TokenUse>) -> Vec<ReportTokensRequest> {
    let used = |TokenUse { tenant, name, at }| UsedToken {
        tenant: tenant.0,
        name,
        at: Some(convert::timestamp(at)),
    };
    let tokens: Vec<_> = tokens.into_iter().map(used).collect();
    let request = |part: &[UsedToken]| ReportTokensRequest {
        tokens: part.to_vec(),
    };
    tokens.chunks(TOKENS_PER_REQUEST).map(request).collect()
}

impl PeerCall<Node> for ReportTokensRequest {
    /// Stores a report.
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<ReportTokensResponse> {
        let used = |token: UsedToken| TokenUse {
            tenant: TenantId(token.tenant),
            name: token.name,
            at: token
                .at
                .as_ref()
                .map(convert::timestamp_from)
                .unwrap_or_default(),
        };
        let uses = self.tokens.into_iter().map(used).collect();
        node.catalog.ask(CatalogCommand::TokensUsed(uses)).await?;
        Ok(ReportTokensResponse {})
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::Timestamp;

    use super::*;

    #[test]
    fn report_of_many_tokens_is_sent_in_parts() {
        let sizes = |count: usize| -> Vec<usize> {
            let token = TokenUse {
                tenant: TenantId::DEFAULT,
                name: "token".into(),
                at: Timestamp::default(),
            };
            let parts = requests(vec![token; count]);
            parts.iter().map(|part| part.tokens.len()).collect()
        };
        assert!(sizes(0).is_empty());
        assert_eq!(sizes(TOKENS_PER_REQUEST + 1), [TOKENS_PER_REQUEST, 1]);
    }
}
