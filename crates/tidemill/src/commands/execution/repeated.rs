//! Finds the work that `execution start --like` would do a second time. The new execution has other idempotency keys, so
//! other systems cannot notice that.

use std::collections::BTreeMap;

use tidemill_flow::Builtin;
use tidemill_sdk::{
    Client, ErrorKind, Pages,
    api::{Execution, ExecutionState, GetExecutionRequest, ListStepsRequest, Step},
};

use crate::{failure::Failure, views::step_state};

/// Maximum number of steps that the error names.
const NAMED_MAX: usize = 10;

/// Fails if an execution may have acted on other systems, or may still do so.
pub(super) async fn check(client: &Client, execution: &Execution) -> Result<(), Failure> {
    let id = &execution.id;
    let acting = acting_nodes(client, id).await?;
    if !acting.is_empty() && !acting.values().any(|acts| *acts) {
        return Ok(());
    }
    let mut steps = Pages::new(NAMED_MAX + 1);
    while let Some(mut page) = steps.next_page() {
        // Many steps may come before the first one that counts.
        page.size = tidemill_sdk::limits::PAGE_SIZE;
        let request = ListStepsRequest {
            execution_id: id.clone(),
            page: Some(page),
            ..ListStepsRequest::default()
        };
        let mut answer = client.send(request).await?;
        // A failed attempt counts too, because it may have done a part of its work.
        answer.steps.retain(|step| {
            (step.attempt > 0 || step.calls.is_some()) && acting.get(&step.node) != Some(&false)
        });
        steps.add(answer.steps, answer.next_token);
    }
    let message = if !steps.entries.is_empty() {
        let named = named(&steps.entries);
        format!("these steps of {id} may have taken effect, and would run again: {named}")
    } else if execution.state() == ExecutionState::Running {
        format!("{id} is still running, so its steps would run twice")
    } else {
        return Ok(());
    };
    Err(Failure::failed("NOT_CONFIRMED", message).hint(format!(
        "nothing was started; read `tidemill execution steps {id}` and look into the other systems; add --repeat-steps if the work may happen twice"
    )))
}

/// Returns for each node whether it reaches other systems or flows. Empty if the caller cannot read the document.
async fn acting_nodes(client: &Client, id: &str) -> Result<BTreeMap<String, bool>, Failure> {
    let request = GetExecutionRequest {
        execution_id: id.to_owned(),
        with_document: true,
        ..GetExecutionRequest::default()
    };
    let documents = match client.send(request).await {
        Err(error) if error.kind == ErrorKind::NotAllowed => Vec::new(),
        answer => tidemill_flow::parse(&answer?.document).unwrap_or_default(),
    };
    let nodes = documents.into_iter().flat_map(|flow| flow.graph.nodes);
    let nodes = nodes.map(|node| {
        let builtin = Builtin::from_component(&node.component_id);
        let acts = builtin.is_none_or(|own| own.calls_others(node.connection_name().is_some()));
        (node.id, acts)
    });
    Ok(nodes.collect())
}

fn named(steps: &[Step]) -> String {
    let mut names = Vec::new();
    for step in steps.iter().take(NAMED_MAX) {
        let (state, _) = step_state(step.state());
        names.push(format!("{} (step {}, {state})", step.node, step.number));
    }
    if steps.len() > NAMED_MAX {
        names.push("and more".to_owned());
    }
    names.join(", ")
}
