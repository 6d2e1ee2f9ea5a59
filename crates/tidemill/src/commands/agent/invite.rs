//! `tidemill agent invite`

use clap::Args;
use serde_json::json;
use tidemill_sdk::{
    Client,
    api::{Agent, ApplyResourceRequest, InviteMachineRequest, InviteMachineResponse, Resource},
};

use crate::{context::Context, failure::Failure, views::time};

/// Print the command with which a machine joins an agent. It works once, within an hour.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill agent invite warehouse                 creates the agent if it does not exist
  tidemill agent invite warehouse --address https://tidemill.example.com:443

The machine gets the secrets of all connections with `agent: warehouse`, and the messages of their steps.")]
pub struct Invite {
    /// Name of the agent.
    agent: String,
    /// Addresses at which the machine reaches the nodes, separated by commas [default: those of --endpoint].
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    address: Vec<String>,
}

/// Creates an invitation, and the agent if it does not exist. Also returns whether it has created the agent.
pub async fn invitation(
    client: &Client,
    agent: &str,
) -> Result<(InviteMachineResponse, bool), Failure> {
    let request = InviteMachineRequest {
        agent: agent.to_owned(),
        request_id: String::new(),
    };
    match client.send(request.clone()).await {
        Err(error) if error.kind == tidemill_sdk::ErrorKind::NotFound => {}
        invited => return Ok((invited?, false)),
    }
    let resource = Resource {
        name: agent.to_owned(),
        spec: Some(Agent::default().into()),
        ..Resource::default()
    };
    client
        .send(ApplyResourceRequest {
            resource: Some(resource),
            create_only: true,
            ..ApplyResourceRequest::default()
        })
        .await?;
    Ok((client.send(request).await?, true))
}

impl Invite {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { agent, address } = self;
        let (invited, created) = invitation(&context.client().await?, &agent).await?;
        let has_own_authority = context.ca()?.is_some();
        let scheme = if has_own_authority || !address.is_empty() {
            "https"
        } else {
            "http"
        };
        let addresses = if address.is_empty() {
            &context.endpoints
        } else {
            &address
        };
        let addresses = addresses.iter().map(|text| {
            if text.contains("://") {
                text.clone()
            } else {
                format!("{scheme}://{text}")
            }
        });
        let addresses = addresses.collect::<Vec<_>>().join(",");
        let mut command = format!("tidemill agent join {addresses} {}", invited.invitation);
        // If this command trusts the authorities of its system, the machine can do so too, also behind a load balancer.
        if has_own_authority && !invited.authority_hash.is_empty() {
            command.push_str(&format!(" --ca-hash {}", invited.authority_hash));
        }
        if created {
            context.output.note(format!("agent {agent}: created"));
        }
        let json = json!({ "agent": agent, "created": created, "command": command, "invitation": invited.invitation, "expires_at": time(invited.expires_at.as_ref()) });
        context.output.answer(json, command)?;
        context
            .output
            .note("Run this line on a machine at the site. It works once, within an hour.");
        Ok(())
    }
}
