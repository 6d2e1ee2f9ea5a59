//! `tidemill agent list`

use clap::Args;
use serde_json::{Value, json};
use tidemill_sdk::{
    Pages,
    api::{AgentState, ListAgentsRequest, MachineState},
};

use crate::{
    context::Context,
    failure::Failure,
    table::{Cell, Style, Table},
    views::{absence, short_time, time},
};

/// List the agents with their machines: which are connected, and how many steps run or wait.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill agent list
  tidemill agent list --output json | jq '.[] | select(.connected | not) | .name'")]
pub struct List {
    /// Only this agent.
    agent: Option<String>,
}

impl List {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let (mut agents, mut is_complete) = (Pages::new(0), true);
        while let Some(page) = agents.next_page() {
            let request = ListAgentsRequest {
                name: self.agent.clone().unwrap_or_default(),
                page: Some(page),
            };
            let answer = client.send(request).await?;
            is_complete &= answer.missing_partitions.is_empty();
            agents.add(answer.agents, answer.next_token);
        }
        let agents = agents.entries;
        context
            .output
            .either(|| agents.iter().map(agent).collect(), || table(&agents))?;
        if !is_complete {
            context
                .output
                .note("Some partitions have no leader, so their steps are missing here.");
        }
        Ok(())
    }
}

fn table(agents: &[AgentState]) -> Table {
    let header = [
        "AGENT",
        "WAITING",
        "MACHINE",
        "STATE",
        "RUNNING",
        "RELEASE",
        "LAST ERROR",
    ];
    let mut table = Table::new(
        &header,
        "No agents. `tidemill agent invite NAME` creates one.",
    );
    for agent in agents {
        let none = [MachineState::default()];
        let machines = if agent.machines.is_empty() {
            &none[..]
        } else {
            &agent.machines
        };
        for (at, state) in machines.iter().enumerate() {
            let machine = state.machine.clone().unwrap_or_default();
            let connected = match (state.connected, &state.machine) {
                (true, _) if state.runs_code => Cell::styled("connected, runs code", Style::Green),
                (true, _) => Cell::styled("connected", Style::Green),
                (false, Some(_)) => Cell::styled(absence(machine.seen_at.as_ref()), Style::Red),
                (false, None) => Cell::styled("no machine has joined", Style::Yellow),
            };
            let waiting = if at == 0 {
                agent.waiting_steps.to_string()
            } else {
                String::new()
            };
            let error = format!(
                "{} {}",
                short_time(machine.last_error_at.as_ref()),
                machine.last_error
            );
            table.row(vec![
                agent.name.as_str().into(),
                waiting.into(),
                machine.name.into(),
                connected,
                state.running_steps.to_string().into(),
                machine.release.into(),
                error.into(),
            ]);
        }
    }
    table
}

fn optional(at: Option<&prost_types::Timestamp>) -> Option<String> {
    at.map(|at| time(Some(at)))
}

fn agent(agent: &AgentState) -> Value {
    json!({
        "name": agent.name,
        "description": agent.description,
        "fail_after": agent.fail_after,
        "connected": agent.connected,
        "absent_since": optional(agent.absent_since.as_ref()),
        "waiting_steps": agent.waiting_steps,
        "connections": agent.connections,
        "machines": agent.machines.iter().map(machine).collect::<Vec<_>>(),
    })
}

fn machine(state: &MachineState) -> Value {
    let machine = state.machine.clone().unwrap_or_default();
    json!({
        "name": machine.name,
        "connected": state.connected,
        "runs_code": state.runs_code,
        "running_steps": state.running_steps,
        "joined_at": optional(machine.joined_at.as_ref()),
        "seen_at": optional(machine.seen_at.as_ref()),
        "host": machine.host,
        "release": machine.release,
        "clock_ahead_ms": machine.clock_ahead_ms,
        "last_error": machine.last_error,
        "last_error_at": optional(machine.last_error_at.as_ref()),
    })
}
