//! `tidemill connection authorize`

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidemill_sdk::{
    Client,
    api::{AuthorizeConnectionRequest, ConnectionStatus, GetResourceRequest, resource::Spec},
};
use tokio::time::{Instant, sleep};

use super::KIND;
use crate::{
    browser,
    context::Context,
    failure::Failure,
    table::printable,
    views::{short_time, time},
};

/// Time between two looks at the connection.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The address works for ten minutes.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Sign in at the provider of a connection, so that flows can use it. Opens a browser.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill connection authorize ledger

The provider must know the address to which it sends you back: `public_url` of the nodes, then /oauth/callback.
For connections that need no browser, this command requests new tokens if there are no valid ones.")]
pub struct Authorize {
    /// Name of the connection.
    name: String,
    /// Only print the address.
    #[arg(long)]
    no_browser: bool,
}

impl Authorize {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { name, no_browser } = self;
        let name = context.resource_name(KIND, name);
        let client = context.client().await?;
        let before = status(&client, &name).await?;
        let request = AuthorizeConnectionRequest {
            name: name.clone(),
            ..AuthorizeConnectionRequest::default()
        };
        let answer = client.send(request).await?;
        let output = &context.output;
        if output.is_json() {
            let expires_at = time(answer.expires_at.as_ref());
            return output
                .document(&json!({ "name": name, "url": answer.url, "expires_at": expires_at }));
        }
        if answer.url.is_empty() {
            return output.line(format!("{}: has valid tokens", printable(&name)));
        }
        output.note("Open this address and sign in:");
        output.line(printable(&answer.url))?;
        if !output.terminal || no_browser {
            return Ok(());
        }
        browser::open(answer.url);
        output.note("Waiting until you have signed in. You can also end this command.");
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            sleep(LOOK_EVERY).await;
            let now = status(&client, &name).await?;
            if has_signed_in(&before, &now) {
                let until = short_time(now.expires_at.as_ref());
                let until = match until.as_str() {
                    "" => String::new(),
                    until => format!("; the first token is valid until {until}"),
                };
                return output.line(format!("{}: authorized{until}", printable(&name)));
            }
        }
        let message = "nobody has signed in within ten minutes: run this command again";
        Err(Failure::failed("CONNECTION_AUTHORIZE", message))
    }
}

/// Returns true if a sign-in has brought new tokens. A renewal of the old ones leaves the authorization open.
fn has_signed_in(before: &ConnectionStatus, now: &ConnectionStatus) -> bool {
    now.authorization_expires_at.is_none()
        && now.renewed_at.is_some()
        && now.renewed_at != before.renewed_at
}

/// Returns the state of the connection's tokens.
async fn status(client: &Client, name: &str) -> Result<ConnectionStatus, Failure> {
    let request = GetResourceRequest {
        kind: KIND.to_owned(),
        name: name.to_owned(),
    };
    let found = client.send(request).await?.resource.unwrap_or_default();
    Ok(match found.spec {
        Some(Spec::Connection(connection)) => connection.status.unwrap_or_default(),
        _ => ConnectionStatus::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewed_or_deleted_tokens_are_no_sign_in() {
        let issued_at = |seconds: i64| {
            let mut status = ConnectionStatus::default();
            status.renewed_at.get_or_insert_default().seconds = seconds;
            status
        };
        let before = issued_at(1);
        let renewed = ConnectionStatus {
            authorization_expires_at: issued_at(600).renewed_at,
            ..issued_at(2)
        };
        assert!(!has_signed_in(&before, &before));
        assert!(!has_signed_in(&before, &renewed));
        assert!(!has_signed_in(&before, &ConnectionStatus::default()));
        assert!(has_signed_in(&before, &issued_at(2)));
    }
}
