//! `tidemill secrets rotate`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{RotateSecretsRequest, RotateSecretsResponse};

use crate::{context::Context, failure::Failure, table::printable};

/// Encrypt all secrets again after you have put a new key first in the configuration of all nodes.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  (umask 077; (tidemill secrets key && cat secrets.key) > new && mv new secrets.key)
  tidemill secrets rotate          after you have copied the file to all nodes, and restarted them

Repeat the command until it succeeds: it changes only what is left. Then remove the old key from the file.")]
pub struct Rotate {}

impl Rotate {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let mut total = 0;
        // Each call does a part of the work.
        let unreadable = loop {
            let RotateSecretsResponse {
                changed,
                done,
                unreadable,
            } = client.send(RotateSecretsRequest {}).await?;
            total += changed;
            if done {
                break unreadable;
            }
        };
        let text = format!("encrypted the secrets of {total} resources again");
        context
            .output
            .answer(json!({ "changed": total, "unreadable": unreadable }), text)?;
        if !unreadable.is_empty() {
            // A script must not go on, and remove the old key.
            let message = format!(
                "the server cannot read the secrets of {}",
                printable(&unreadable.join(", "))
            );
            let hint = "add the old key to [secrets] of all nodes, or set these secrets again; then repeat this command";
            return Err(Failure::failed("SECRETS_UNREADABLE", message).hint(hint));
        }
        Ok(())
    }
}
