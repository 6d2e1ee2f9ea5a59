//! `ListAgents`, and the agents that steps wait for.
//!
//! The catalog knows the machines, and when they were last seen. The leaders of the partitions know which of them are
//! connected, and each knows its own steps.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use prost::Message as _;
use tidemill_access::agents::stored;
use tidemill_api::Kind as _;
use tidemill_core::{
    Partition,
    command::{PartitionCommand, PartitionReply},
};
use tidemill_flow::{Builtin, python};
use tidemill_leader::{checks::CheckResult, rows::stored as stored_row, scoped::Scoped};
use tidemill_proto::{
    peer::v1::AgentPresence,
    v1::{
        AbsentAgent, Agent, AgentState, GetResourceRequest, ListAgentsRequest, ListAgentsResponse,
        ListResourcesRequest, MachineState, Resource, Step, StepState,
    },
};
use tidemill_rows::table::{LeaseRow, QueueRow, lease_key, queue_key};
use tidemill_steps::agents::presence;
use tidemill_types::{ExecutionId, StepId};
use tonic::Status;

use crate::{Caller, GatewayState, Handle, Leader, answer, unread};

impl Handle for ListAgentsRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<ListAgentsResponse, Status> {
        let (node, tenant, kind) = (
            &caller.gateway.node,
            caller.scope.tenant,
            Agent::INFO.name.to_owned(),
        );
        let (resources, next_token) = if self.name.is_empty() {
            let page = answer(
                caller,
                ListResourcesRequest {
                    kind,
                    page: self.page,
                },
            )
            .await?;
            (page.resources, page.next_token)
        } else {
            let found = answer(
                caller,
                GetResourceRequest {
                    kind,
                    name: self.name,
                },
            )
            .await?;
            (Vec::from_iter(found.resource), String::new())
        };
        let mut listed = ListAgentsResponse {
            next_token,
            ..ListAgentsResponse::default()
        };
        if resources.is_empty() {
            return Ok(listed);
        }
        let names: Vec<String> = resources.iter().map(|agent| agent.name.clone()).collect();
        // The page and the answers of all partitions wait for the slowest leader.
        let page_bytes: usize = resources.iter().map(Resource::encoded_len).sum();
        let parts_bytes =
            usize::from(node.partition_count()) * names.len() * size_of::<AgentPresence>();
        let _held = unread::hold(
            &caller.gateway.paused_answers,
            &caller.scope,
            page_bytes + parts_bytes,
        )?;
        let asked = node
            .partitions
            .iter()
            .map(|partition| presence(node, partition, tenant, &names));
        let (mut parts, mut last_error) = (Vec::new(), None);
        for (partition, part) in (1..).zip(join_all(asked).await) {
            match part {
                Ok(part) => parts.push(part),
                Err(error) => {
                    listed.missing_partitions.push(partition);
                    last_error = Some(error);
                }
            }
        }
        // Without any leader, all machines would seem to be absent.
        if let Some(error) = last_error.filter(|_| parts.is_empty()) {
            return Err(error);
        }
        let table = node.access.table();
        for (at, resource) in resources.into_iter().enumerate() {
            let routed = table.agents.routes.get(tenant, &resource.name).into_iter();
            let connections = routed
                .flat_map(|agent| &agent.connections)
                .map(ToString::to_string)
                .collect();
            let parts: Vec<&AgentPresence> = parts.iter().filter_map(|part| part.get(at)).collect();
            listed.agents.push(AgentState {
                connections,
                ..state(resource, &parts)
            });
        }
        Ok(listed)
    }
}

fn state(resource: Resource, parts: &[&AgentPresence]) -> AgentState {
    let agent = resource
        .spec
        .as_ref()
        .and_then(Agent::of)
        .cloned()
        .unwrap_or_default();
    let seen_at = seen_at(&agent);
    let machines = agent.machines.into_iter().map(|machine| MachineState {
        connected: parts
            .iter()
            .any(|part| part.connected.contains(&machine.id)),
        runs_code: parts
            .iter()
            .any(|part| part.with_code.contains(&machine.id)),
        running_steps: parts
            .iter()
            .filter_map(|part| part.running.get(&machine.id))
            .sum(),
        machine: Some(machine),
    });
    let machines: Vec<MachineState> = machines.collect();
    let connected = machines.iter().any(|machine| machine.connected);
    AgentState {
        name: resource.name,
        description: agent.description,
        fail_after: agent.fail_after,
        connected,
        absent_since: seen_at.filter(|_| !connected),
        waiting_steps: parts.iter().map(|part| part.waiting).sum(),
        connections: Vec::new(),
        machines,
    }
}

/// Returns when any machine of an agent was last seen.
fn seen_at(agent: &Agent) -> Option<prost_types::Timestamp> {
    let times = agent.machines.iter().filter_map(|machine| machine.seen_at);
    times.max_by_key(|at| (at.seconds, at.nanos))
}

/// Adds to the steps of an execution whether they wait for an absent agent, a paused connection or the backlog.
pub async fn note_delays(
    leader: &Leader<'_, Partition>,
    rows: &Scoped,
    execution: ExecutionId,
    steps: &mut [Step],
) -> CheckResult<()> {
    let (node, tenant) = (&leader.gateway.node, leader.scope.tenant);
    let routes = Arc::clone(&node.access.table().agents.routes);
    if !routes.has_agents(tenant) && steps.iter().all(|step| step.state() != StepState::Pending) {
        return Ok(());
    }
    // The positions of the steps and whether they have code, by the name of their agent.
    let mut waiting: BTreeMap<String, Vec<(usize, bool)>> = BTreeMap::new();
    {
        let (_, own) = rows.execution(execution)?;
        for (at, step) in steps.iter_mut().enumerate() {
            let id = StepId {
                execution,
                step: step.number,
            };
            let queue = match step.state() {
                StepState::Pending => stored_row::<QueueRow>(&own, &queue_key(id))?,
                StepState::Running => {
                    stored_row::<LeaseRow>(&own, &lease_key(id))?.and_then(|lease| lease.queue)
                }
                _ => None,
            };
            let builtin = queue
                .as_ref()
                .and_then(|row| Builtin::from_component(&row.component));
            step.waits_for_backlog = builtin == Some(Builtin::Transform);
            step.waits_for_earlier_pages = queue.as_ref().is_some_and(|row| row.is_held);
            if let Some(queue) = &queue
                && step.state() == StepState::Pending
                && routes.is_paused(tenant, &queue.connection, (node.clock)())
            {
                step.paused_connection = queue.connection.to_string();
            }
            if let Some(queue) = queue
                && let Some(agent) = routes.agent_of(tenant, &queue.connection)
            {
                let is_code = *queue.component == *python::COMPONENT;
                waiting
                    .entry(agent.to_owned())
                    .or_default()
                    .push((at, is_code));
            }
        }
    }
    if waiting.is_empty() {
        return Ok(());
    }
    let names = waiting.keys().cloned().collect();
    // An overloaded leader still lists its steps. They may wait for it only if their memory counts.
    let bytes = steps.iter().map(Step::encoded_len).sum();
    let Ok(_held) = unread::hold(&leader.gateway.paused_answers, leader.scope, bytes) else {
        return Ok(());
    };
    let Ok(PartitionReply::Agents(known)) = leader
        .ask(PartitionCommand::ListAgents { tenant, names })
        .await
    else {
        return Ok(());
    };
    for ((name, positions), known) in waiting.into_iter().zip(known) {
        let is_absent = known.connected.is_empty();
        let since = match is_absent {
            true => seen_at(&stored(node, tenant, &name)?),
            false => None,
        };
        for (at, is_code) in positions {
            let lacks_code = !is_absent && is_code && known.with_code.is_empty();
            steps[at].absent_agent = (is_absent || lacks_code).then(|| AbsentAgent {
                name: name.clone(),
                since,
                lacks_code,
            });
        }
    }
    Ok(())
}
