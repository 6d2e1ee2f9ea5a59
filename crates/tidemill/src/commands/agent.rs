//! `tidemill agent …`: the commands for the cluster, and those for the agent's machine.

use clap::{Args, Subcommand};
use serde_json::json;
use tidemill_sdk::api::RemoveMachineRequest;

use super::resource::delete_one;
use crate::{context::Context, failure::Failure};

pub mod invite;
mod list;
mod upgrade;

#[derive(Debug, Subcommand)]
pub enum Agent {
    Invite(invite::Invite),
    #[command(flatten)]
    OnMachine(tidemill_agent::commands::Command),
    List(list::List),
    Remove(Remove),
    Upgrade(upgrade::Upgrade),
}

/// End the token of a machine, or delete an agent that no connection uses.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill agent remove warehouse server-1     its steps go to other machines, or end with an unknown outcome
  tidemill agent remove warehouse              the agent with all of its machines")]
pub struct Remove {
    /// Name of the agent.
    agent: String,
    /// Name of the machine.
    machine: Option<String>,
}

impl Agent {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Invite(command) => command.run(context).await,
            Self::OnMachine(command) => command.run().await.map_err(failure),
            Self::List(command) => command.run(context).await,
            Self::Remove(command) => command.run(context).await,
            Self::Upgrade(command) => command.run(context).await,
        }
    }
}

pub fn failure(error: tidemill_agent::AgentError) -> Failure {
    Failure::failed("AGENT", error.to_string())
}

impl Remove {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { agent, machine } = self;
        let Some(machine) = machine else {
            return delete_one(context, "agent", agent).await;
        };
        let request = RemoveMachineRequest {
            agent: agent.clone(),
            machine: machine.clone(),
            request_id: String::new(),
        };
        let changed = context.send(request).await?.changed;
        let outcome = if changed { "removed" } else { "does not exist" };
        context.output.answer(
            json!({ "agent": agent, "machine": machine, "changed": changed }),
            format!("machine {agent}/{machine}: {outcome}"),
        )
    }
}
