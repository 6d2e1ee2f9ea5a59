//! Lets all workers load new code and install its packages before it starts. Otherwise, its first requests would wait for
//! the packages, and code that cannot run would replace code that can.
//!
//! Workers learn of code only through their tasks. So each worker gets a trial of the code's node, with a header that asks
//! it to load the code instead of running it. The partition sends the tasks of a component to its workers in turn. If other
//! code runs at the same time, it may leave a worker out, which then installs the packages before its first run.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tidemill_access as access;
use tidemill_api::Method as _;
use tidemill_core::{Rejection, catalog::pushed_code, owners::require_in};
use tidemill_flow::{canonical_json, only_node, python};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    turns::{no_place, party},
};
use tidemill_node::clock;
use tidemill_proto::{
    peer::v1::StartTrialRequest,
    v1::{ExecutionState, Message, PushCodeRequest, PushCodeResponse, ServedFunction},
};
use tidemill_steps::agents::{first_led, presence};
use tidemill_types::{
    FlowId, environment::qualified, language::Language, limits::PYTHON_BUILD_MS_MAX,
};
use tokio::time::Instant;
use tonic::Status;

use crate::{Caller, call::stale, components::served_soon, execution::start_at_home, parts};

/// Maximum number of workers that install the packages in advance.
const WORKERS_MAX: u32 = 100;
/// After this time, the code starts even if some workers are not ready.
const WAIT_MAX: Duration = Duration::from_millis(PYTHON_BUILD_MS_MAX);

/// Waits until the workers have loaded the code. Returns a note if some workers are not ready.
///
/// # Errors
/// If there is no worker, or the reason why one cannot load the code.
pub(super) async fn install(
    caller: &Caller,
    request: &PushCodeRequest,
    checked: PushCodeResponse,
) -> Result<Option<String>, Status> {
    let flow = checked.flow.unwrap_or_default();
    // A repeated request has no version.
    if checked.version == 0 || checked.version == flow.active_version {
        return Ok(None);
    }
    let node = &caller.gateway.node;
    let environment = match flow.name.as_str() {
        "" => stale(&node.catalog, &caller.scope).environment_of(&request.flow)?,
        _ => &flow.environment,
    };
    let connection = caller
        .compute(|| connection(request, &flow.document))
        .await?;
    let agent = agent(caller, request, &qualified(&connection, environment))?;
    // Loading runs the code. Names and drafts may have changed since the check, and with them the place where it runs.
    let needed = ["flows.control"]
        .into_iter()
        .chain(agent.as_ref().map(|_| "connections.use"));
    for permission in needed {
        access::check_somewhere(&caller.scope, PushCodeRequest::PATH, permission)?;
        require_in(&caller.scope, permission, environment).map_err(AskError::Rejected)?;
    }
    let workers = match agent {
        None => workers(caller, environment).await?,
        Some(agent) => match machines(caller, &agent).await? {
            0 => {
                let note = format!(
                    "No machine of the agent {agent} is connected, so nobody has tried the code there. Its steps wait."
                );
                return Ok(Some(note));
            }
            machines => machines,
        },
    };
    let place = caller.gateway.waiting.try_take(party(&caller.scope));
    let _place = place.ok_or_else(no_place)?;
    let (id, name) = match (flow.id.as_str(), environment) {
        ("", "") => (request.new_flow_id.clone(), &request.flow),
        // The id of a new flow belongs to `default`, and the catalog has not drawn one for the deployment yet.
        ("", _) => (
            FlowId::anywhere(clock::now(), node.partition_count(), rand::random()).to_string(),
            &request.flow,
        ),
        _ => (flow.id.clone(), &flow.name),
    };
    let document = caller
        .compute(|| only_code(request, name, connection))
        .await?;
    let mut trials = Vec::new();
    for _ in 0..workers.min(WORKERS_MAX) {
        let headers = BTreeMap::from([(python::LOAD_HEADER.to_owned(), "true".to_owned())]);
        let trial = StartTrialRequest {
            flow_id: id.clone(),
            document: document.clone(),
            node: Language::of(&request.file).id().to_owned(),
            message: Some(Message {
                data: Bytes::from_static(b"{}"),
                headers,
                ..Message::default()
            }),
            request_id: Checks::request_id(String::new())?,
            new_flow: name.clone(),
            new_environment: environment.to_owned(),
        };
        trials.push(start_at_home(caller, trial).await?.execution_id);
    }
    let deadline = Instant::now() + WAIT_MAX;
    for trial in trials {
        let state = loop {
            let waited = parts::trial_ended(caller, &trial).await?;
            if waited.ended {
                break waited.execution.unwrap_or_default().state();
            }
            if Instant::now() >= deadline {
                let note = "Some workers are still busy. Requests to them wait for the packages.";
                return Ok(Some(note.to_owned()));
            }
        };
        if state == ExecutionState::Cancelled {
            let reason = "somebody has cancelled the check of this push, for example by deleting the flow: push again";
            return Err(AskError::Rejected(Rejection::invalid("flow", reason)).into());
        }
        if state != ExecutionState::Succeeded {
            return Err(not_loaded(caller, &trial).await?.into());
        }
    }
    Ok(None)
}

/// Returns the connection that the code has after the push; empty if it has none. `draft` is empty for a new flow.
fn connection(request: &PushCodeRequest, draft: &str) -> CheckResult<String> {
    if request.connection.is_some() || draft.is_empty() {
        return Ok(request.connection.clone().unwrap_or_default());
    }
    let draft = crate::documents::parse(draft)?;
    let position = python::code_node(&draft, &request.node).ok();
    let name = position.and_then(|position| draft.graph.nodes[position].connection_name());
    Ok(name.unwrap_or_default().to_owned())
}

/// Returns the agent of the code's connection. Rejects a request that names a connection without one.
fn agent(
    caller: &Caller,
    request: &PushCodeRequest,
    connection: &str,
) -> CheckResult<Option<String>> {
    let table = caller.gateway.node.access.table();
    let agent = table
        .agents
        .routes
        .agent_of(caller.scope.tenant, connection);
    if agent.is_none()
        && request
            .connection
            .as_ref()
            .is_some_and(|name| !name.is_empty())
    {
        return Err(invalid(
            "connection",
            format!("{connection:?} has no `agent`, so it names no place for the code"),
        ));
    }
    Ok(agent.map(str::to_owned))
}

/// Returns the number of an agent's connected machines that run code. Fails if machines are connected, but none of them does.
async fn machines(caller: &Caller, agent: &str) -> Result<u32, Status> {
    let node = &caller.gateway.node;
    let names = [agent.to_owned()];
    let known = presence(node, first_led(node), caller.scope.tenant, &names).await?;
    let known = known.into_iter().next().unwrap_or_default();
    if known.with_code.is_empty() && !known.connected.is_empty() {
        let reason = format!(
            "no machine of the agent {agent:?} runs code: its owner must set `code = true` in agent.toml. If it is set, run `tidemill agent check` there"
        );
        return Err(invalid("connection", reason).into());
    }
    Ok(u32::try_from(known.with_code.len()).unwrap_or(u32::MAX))
}

/// Returns the number of workers for Python code.
async fn workers(caller: &Caller, environment: &str) -> Result<u32, Status> {
    let count = |functions: &[ServedFunction]| {
        // A worker that serves the whole component names no function.
        let runs_code = |served: &&ServedFunction| {
            served.component == python::COMPONENT
                && ["", python::FUNCTION].contains(&served.function.as_str())
        };
        let workers = functions.iter().filter(runs_code).map(|code| code.workers);
        workers.max().unwrap_or_default()
    };
    match count(&served_soon(caller, environment, |functions| count(functions) > 0).await?) {
        0 => {
            let missing = qualified(
                &format!("{}/{}", python::COMPONENT, python::FUNCTION),
                environment,
            );
            Err(AskError::Rejected(Rejection::NotServed(vec![missing])).into())
        }
        workers => Ok(workers),
    }
}

/// Returns a document that runs only the code, and does not wait for a request.
fn only_code(request: &PushCodeRequest, flow: &str, connection: String) -> CheckResult<Bytes> {
    let mut code = pushed_code(request).map_err(AskError::Rejected)?;
    code.connection = Some(connection);
    code.concurrency = None;
    let only = only_node(code.new_flow(flow), Language::of(&request.file).id());
    let only = only.ok_or_else(|| invalid("node", "does not exist"))?;
    Ok(canonical_json(&only).into())
}

/// Returns why a worker cannot load the code.
async fn not_loaded(caller: &Caller, trial: &str) -> Result<AskError, Status> {
    let steps = parts::trial_steps(caller, trial).await?.steps;
    let step = steps.into_iter().next().unwrap_or_default();
    let error = step.error.unwrap_or_default();
    Ok(AskError::Rejected(Rejection::CodeNotLoaded {
        worker: step.worker,
        code: error.code,
        reason: error.message,
    }))
}
