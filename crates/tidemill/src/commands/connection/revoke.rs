//! `tidemill connection revoke`

use clap::Args;
use serde_json::json;
use tidemill_api::Kind as _;
use tidemill_sdk::api::{ApplyResourceRequest, GetResourceRequest, resource::Spec};

use super::KIND;
use crate::{context::Context, failure::Failure, table::printable};

/// Disable a connection and delete its secrets. No attempt that begins after this command uses them.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill connection revoke shop

Also revoke the token at the API itself. To use the connection again, apply its document with new secrets.")]
pub struct Revoke {
    /// Name of the connection.
    name: String,
}

impl Revoke {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let name = context.resource_name(KIND, self.name);
        let client = context.client().await?;
        let request = GetResourceRequest {
            kind: KIND.to_owned(),
            name: name.clone(),
        };
        let mut resource = client.send(request).await?.resource.unwrap_or_default();
        if let Some(Spec::Connection(connection)) = &mut resource.spec {
            connection.disabled = true;
            for (_, secret) in connection.secrets() {
                // An empty text removes the secret.
                *secret = Some(String::new());
            }
        }
        let request = ApplyResourceRequest {
            expected_revision: resource.revision,
            resource: Some(resource),
            ..ApplyResourceRequest::default()
        };
        client.send(request).await?;
        let text = format!("{}: disabled, without secrets", printable(&name));
        context.output.answer(json!({ "name": name }), text)
    }
}
