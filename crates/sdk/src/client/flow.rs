//! Defines flows.

use tidemill_proto::v1::{
    ApplyFlowRequest, ApplyFlowResponse, Flow, PublishFlowRequest, StartFlowRequest,
};
use tidemill_types::environment;

use super::Client;
use crate::error::ClientError;

impl Client {
    /// Creates a flow, or replaces the draft of the flow with the document's name.
    ///
    /// # Errors
    /// [`ClientError`]; [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) lists every problem in the document.
    pub async fn apply(&self, document: &str) -> Result<ApplyFlowResponse, ClientError> {
        self.send(ApplyFlowRequest {
            document: document.to_owned(),
            ..ApplyFlowRequest::default()
        })
        .await
    }

    /// Applies a document, publishes it and starts the new version in the client's environment, even if no worker serves
    /// the flow yet. If another version is active, the new one replaces it without a gap. Returns the flow.
    ///
    /// # Errors
    /// See [`Client::apply`]. TM0112 if somebody has changed the draft before it was published.
    pub async fn apply_and_start(&self, document: &str) -> Result<Flow, ClientError> {
        let applied = self.apply(document).await?.flow.unwrap_or_default();
        let flow = applied.id;
        let request = PublishFlowRequest {
            flow: flow.clone(),
            expected_revision: applied.draft_revision,
            ..PublishFlowRequest::default()
        };
        let published = self.send(request).await?.version.unwrap_or_default();
        let request = StartFlowRequest {
            // The id alone means the flow in `default`.
            flow: environment::qualified(&flow, &self.shared.options.environment),
            version: published.version,
            without_workers: true,
            ..StartFlowRequest::default()
        };
        Ok(self.send(request).await?.flow.unwrap_or_default())
    }
}
