//! `tidemill agent upgrade`

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidemill_sdk::{
    Client,
    api::{ListAgentsRequest, UpgradeMachineRequest, UpgradeMachineResponse, UpgradeState},
    new_request_id,
};
use tidemill_types::limits::MACHINE_UPGRADE_TRIAL_MS;
use tokio::time::{Instant, sleep};

use crate::{context::Context, failure::Failure};

/// Time between two questions to a machine.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a machine may be absent during its upgrade. By then, its former program has returned.
const ABSENT_MAX: Duration = Duration::from_millis(MACHINE_UPGRADE_TRIAL_MS + 60_000);

/// Send the program of the cluster to the machines of an agent, one after the other. No step is lost.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill agent upgrade warehouse
  tidemill agent upgrade warehouse server-1

The owner of a machine must allow this: `upgrades = true` in agent.toml. If the new program does not connect within
2 minutes, the former one returns, and the other machines stay as they are.")]
pub struct Upgrade {
    /// Name of the agent.
    agent: String,
    /// Only this machine.
    machine: Option<String>,
}

impl Upgrade {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let machines = match self.machine {
            Some(machine) => vec![machine],
            None => machines(&client, &self.agent).await?,
        };
        let (mut ends, mut text) = (Vec::new(), Vec::new());
        let mut upgraded = 0;
        for machine in &machines {
            let end = upgrade(context, &client, &self.agent, machine).await?;
            let state = match end.state() {
                UpgradeState::Done => "done",
                UpgradeState::Absent => "absent",
                _ => "failed",
            };
            upgraded += usize::from(state == "done");
            text.push(format!("{machine}: {state}: {}", end.detail));
            ends.push(json!({ "machine": machine, "state": state, "detail": end.detail }));
            if state == "failed" {
                break;
            }
        }
        context.output.answer(ends.into(), text.join("\n"))?;
        if upgraded == machines.len() {
            return Ok(());
        }
        let message = format!(
            "{upgraded} of {} machines run the program of the cluster",
            machines.len()
        );
        Err(Failure::failed("AGENT", message)
            .hint("when the cause is gone, run the command again; name a machine to upgrade only that one"))
    }
}

/// Returns the names of an agent's machines. Fails if it has none.
async fn machines(client: &Client, agent: &str) -> Result<Vec<String>, Failure> {
    let request = ListAgentsRequest {
        name: agent.to_owned(),
        page: None,
    };
    let agents = client.send(request).await?.agents.into_iter();
    let machines = agents
        .flat_map(|agent| agent.machines)
        .filter_map(|state| state.machine);
    let names: Vec<String> = machines.map(|machine| machine.name).collect();
    if names.is_empty() {
        return Err(Failure::failed(
            "AGENT",
            format!("no machine has joined the agent {agent}"),
        ));
    }
    Ok(names)
}

/// Upgrades one machine, shows its progress, and returns how it has ended.
async fn upgrade(
    context: &Context,
    client: &Client,
    agent: &str,
    machine: &str,
) -> Result<UpgradeMachineResponse, Failure> {
    let request = UpgradeMachineRequest {
        agent: agent.to_owned(),
        machine: machine.to_owned(),
        request_id: new_request_id(),
    };
    let (mut shown, mut seen_at) = (String::new(), None);
    loop {
        let mut answer = client.send(request.clone()).await?;
        match (answer.state(), seen_at) {
            (UpgradeState::Running, _) => seen_at = Some(Instant::now()),
            (UpgradeState::Absent, Some(at)) if at.elapsed() < ABSENT_MAX => {
                // A machine also reconnects in earlier stages, for example with a new token. So its stage is unknown.
                "is not connected at the moment".clone_into(&mut answer.detail)
            }
            (UpgradeState::Absent, Some(_)) => {
                answer.set_state(UpgradeState::Failed);
                "it has not returned, so the outcome is unknown and it may still upgrade: see `tidemill agent list`, and its log"
                    .clone_into(&mut answer.detail);
                return Ok(answer);
            }
            _ => return Ok(answer),
        }
        if answer.detail != shown {
            context.output.note(format!("{machine}: {}", answer.detail));
            shown = answer.detail;
        }
        sleep(ASK_EVERY).await;
    }
}
