//! Compiles valid documents to a [`Plan`].

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chrono::DateTime;
use serde_json::{Map, Value};
use tidemill_expression::{Budget, Expression, with_budget};
use tidemill_types::flow::{Edge, FlowDocument, FlowDuration, FlowNode, Join, Retry};
use tidemill_types::limits::{CONNECTOR_TIMEOUT_MS_DEFAULT, HTTP_TIMEOUT_MS_DEFAULT};
use tidemill_types::schedule::ScheduleSpec;

use super::builtin::Builtin;
use super::canonical::{canonical_fields, canonical_value};
use super::form::Form;
use super::graph::Digraph;
use super::pages::{has_pages, keeps_place, order_pages};
use super::plan::{EdgeIndex, NodeIndex, Plan, PlanEdge, PlanNode, RetryPolicy, Wait};
use super::problem::{Problem, code};
use super::python;
use super::read::fields::Reader;
use super::respond::Respond;
use super::validate::problems_of;
use super::wait_for::WaitFor;
use crate::schedule::{self, Schedule, ScheduleError};

/// Compiles a document. If an error [prevents](Problem::prevents_compiling) that, returns all of its problems,
/// including warnings.
pub fn compile(doc: &FlowDocument) -> Result<Plan, Vec<Problem>> {
    let problems = problems_of(doc);
    if problems.iter().any(Problem::prevents_compiling) {
        return Err(problems);
    }
    let (plan, expression_bytes) = with_budget(Budget::UNLIMITED, || plan_of(doc));
    Ok(Plan {
        expression_bytes,
        ..plan?
    })
}

fn plan_of(doc: &FlowDocument) -> Result<Plan, Vec<Problem>> {
    let schedule = schedule_of(doc)?;
    let node_by_id: BTreeMap<Arc<str>, NodeIndex> = doc
        .graph
        .nodes
        .iter()
        .zip(0..)
        .map(|(node, at)| (node.id.as_str().into(), NodeIndex(at)))
        .collect();
    let edges: Vec<PlanEdge> = doc
        .graph
        .edges
        .iter()
        .map(|edge| compile_edge(edge, &node_by_id))
        .collect();
    let nodes = doc.graph.nodes.iter().map(|node| compile_node(node, doc));
    let mut nodes: Vec<PlanNode> = nodes.collect();
    connect(&mut nodes, &edges);
    order_pages(&doc.graph.nodes, &mut nodes, &edges);
    let input = doc.input.as_ref();
    Ok(Plan {
        name: doc.name.as_deref().unwrap_or_default().into(),
        labels: doc.labels.clone(),
        label: doc.label.as_deref().map(crate::Label::new),
        roots: roots(&nodes, &edges),
        responds: nodes.iter().any(|node| node.respond.is_some()),
        nodes,
        edges,
        timeout_ms: doc.timeout.map(|timeout| timeout.ms),
        retention_ms: doc.retention.map(|retention| retention.ms),
        concurrency: doc.concurrency.as_ref().map(crate::ConcurrencyPlan::new),
        webhook: doc.webhook(),
        input: input.map(|input| Form::of_input(&mut Reader::default(), input)),
        schedule,
        newest_part: crate::newest_part(doc),
        expression_bytes: 0,
        node_by_id,
    })
}

/// Compiles the document's schedule from `trigger.schedule` or `cron`.
pub(super) fn schedule_of(doc: &FlowDocument) -> Result<Option<Schedule>, Vec<Problem>> {
    let Some(spec) = schedule_spec(doc) else {
        return Ok(None);
    };
    Schedule::compile(&spec).map(Some).map_err(|errors| {
        let problem = |error: ScheduleError| {
            let pointer = schedule_pointer(doc, &error.pointer);
            Problem::error(pointer, code::SCHEDULE, error.message)
        };
        errors.into_iter().map(problem).collect()
    })
}

/// Returns warnings about a cron expression that has a different meaning in other implementations of cron.
pub(super) fn schedule_warnings(doc: &FlowDocument) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(spec) = schedule_spec(doc) {
        for warning in schedule::warnings(&spec) {
            let pointer = schedule_pointer(doc, &warning.pointer);
            problems.push(Problem::warning(pointer, code::SCHEDULE, warning.message));
        }
    }
    problems
}

fn schedule_spec(doc: &FlowDocument) -> Option<Cow<'_, ScheduleSpec>> {
    match (&doc.trigger.schedule, &doc.cron) {
        (Some(spec), _) => Some(Cow::Borrowed(spec)),
        (None, Some(cron)) => Some(Cow::Owned(ScheduleSpec::from_cron(cron.as_str()))),
        (None, None) => None,
    }
}

/// Returns the JSON pointer to a part of the schedule in the document.
fn schedule_pointer(doc: &FlowDocument, part: &str) -> String {
    if doc.trigger.schedule.is_some() {
        format!("/trigger/schedule{part}")
    } else {
        "/cron".to_owned()
    }
}

fn compile_edge(edge: &Edge, node_by_id: &BTreeMap<Arc<str>, NodeIndex>) -> PlanEdge {
    let node = |id: &str| {
        *node_by_id
            .get(id)
            .expect("validation found every edge's nodes")
    };
    PlanEdge {
        source: node(&edge.source),
        target: node(&edge.target),
        on: edge.on,
        condition: edge.config.condition.as_deref().map(parse),
    }
}

fn compile_node(node: &FlowNode, doc: &FlowDocument) -> PlanNode {
    let builtin = Builtin::from_component(&node.component_id);
    let (mut wait, mut expression, mut respond) = (None, None, None);
    match builtin {
        Some(Builtin::Transform) => expression = expression_of(node),
        Some(Builtin::Respond) => {
            expression = expression_of(node);
            respond = Some(Respond::of_fields(&node.fields).0);
        }
        Some(Builtin::Wait) if node.wait_for.is_some() => {}
        Some(Builtin::Wait) => {
            let (how, text) = wait_of(node).expect("validation found how long it waits");
            wait = Some(how);
            expression = text.map(parse);
        }
        _ => {}
    }
    let is_connector = builtin.is_some_and(Builtin::is_connector);
    let fields = if python::runs_code(node) {
        python::task_fields(&node.fields, doc.input.as_ref())
    } else {
        Value::Object(node.fields.clone())
    };
    let id: Arc<str> = node.id.as_str().into();
    PlanNode {
        state_id: id.clone(),
        id,
        component: node.component_id.as_str().into(),
        function: node.function.as_str().into(),
        builtin,
        fields_json: Bytes::from(canonical_fields(&node.component_id, &fields)),
        fields: Arc::new(fields),
        node_settings_json: json_bytes(&Value::Object(node.node_settings.clone())),
        credentials_id: node.connection_name().map(Arc::from),
        retry: compile_retry(node.retry.unwrap_or_default()),
        timeout_ms: node
            .timeout
            .map(|timeout| timeout.ms)
            .or((builtin == Some(Builtin::Http)).then_some(HTTP_TIMEOUT_MS_DEFAULT))
            .or(is_connector.then_some(CONNECTOR_TIMEOUT_MS_DEFAULT)),
        join: node.join,
        concurrency: node.concurrency,
        max_iterations: node.loop_limit.map(|limit| limit.max_iterations),
        outgoing: Vec::new(),
        incoming: Vec::new(),
        upstream: Vec::new(),
        page_waits_for: Vec::new(),
        expression,
        wait,
        respond,
        subflow: matches!(builtin, Some(Builtin::Subflow | Builtin::Signal))
            .then(|| Box::new(crate::Subflow::read(node).0)),
        wait_for: WaitFor::read(&mut Reader::default(), node, "").map(Arc::new),
        is_detached: builtin == Some(Builtin::Http)
            && node.fields.get("wait") == Some(&Value::Bool(false)),
        returns_items: returns_items(node),
        items_depth: 0,
        keeps_place: keeps_place(node),
        has_pages: has_pages(node),
        loses_its_file: false,
        ignores_error_edges: false,
        takes_bad_files: false,
    }
}

/// Returns whether a node is a `transform` with `items: true`. Any other value is a field for its expression.
pub(super) fn returns_items(node: &FlowNode) -> bool {
    node.component_id == Builtin::Transform.component()
        && node.fields.get("items") == Some(&Value::Bool(true))
}

fn expression_of(node: &FlowNode) -> Option<Expression> {
    let text = node.fields.get("expression").and_then(Value::as_str);
    text.map(parse)
}

fn compile_retry(retry: Retry) -> RetryPolicy {
    let default = RetryPolicy::DEFAULT;
    let initial_delay_ms = retry
        .initial_delay
        .map_or(default.initial_delay_ms, |delay| delay.ms);
    RetryPolicy {
        max_attempts: retry.max_attempts.unwrap_or(default.max_attempts),
        initial_delay_ms,
        multiplier_milli: retry.multiplier.map_or(default.multiplier_milli, milli),
        // The default maximum must not shorten an initial delay that the author has chosen.
        max_delay_ms: retry
            .max_delay
            .map_or(default.max_delay_ms.max(initial_delay_ms), |delay| delay.ms),
        jitter_milli: retry.jitter.map_or(default.jitter_milli, milli),
    }
}

/// Converts a factor to thousandths. Validation has checked that the result fits.
fn milli(value: f64) -> u32 {
    (value * 1_000.0).round() as u32
}

/// Sets the edges of each node, and what `join: all` and `items` need to know about the nodes before them.
fn connect(nodes: &mut [PlanNode], edges: &[PlanEdge]) {
    for (edge, at) in edges.iter().zip(0..) {
        nodes[edge.source.index()].outgoing.push(EdgeIndex(at));
        nodes[edge.target.index()].incoming.push(EdgeIndex(at));
    }
    let graph = Digraph::new(
        nodes.len(),
        edges
            .iter()
            .map(|edge| (edge.source.index(), edge.target.index())),
    );
    let has_items: Vec<bool> = nodes.iter().map(|node| node.returns_items).collect();
    for (position, node) in nodes.iter_mut().enumerate() {
        if node.returns_items {
            let upstream = graph.upstream(position).into_iter();
            node.items_depth = upstream.filter(|node| has_items[*node]).count();
        }
        if node.join == Join::All {
            let upstream = graph.upstream(position).into_iter();
            node.upstream = upstream.map(|node| NodeIndex(node as u32)).collect();
        }
    }
}

/// Returns the nodes without an edge from another node. A root may have an edge to itself.
fn roots(nodes: &[PlanNode], edges: &[PlanEdge]) -> Vec<NodeIndex> {
    (0..)
        .map(NodeIndex)
        .take(nodes.len())
        .filter(|node| {
            let incoming = nodes[node.index()].incoming.iter();
            incoming
                .map(|edge| &edges[edge.index()])
                .all(|edge| edge.source == *node)
        })
        .collect()
}

fn parse(text: &str) -> Expression {
    Expression::parse(text).expect("validation parsed this expression")
}

fn json_bytes(value: &Value) -> Bytes {
    Bytes::from(canonical_value(value))
}

/// Why the fields of a `wait` node are invalid.
#[derive(Debug)]
pub(super) enum WaitError {
    Missing,
    Both,
    Duration(String),
    Until,
}

/// Returns how long a `wait` node waits. If an expression decides that, returns the expression too.
pub(super) fn wait_of(node: &FlowNode) -> Result<(Wait, Option<&str>), WaitError> {
    match (
        given(&node.fields, "duration"),
        given(&node.fields, "until"),
    ) {
        (None, None) => Err(WaitError::Missing),
        (Some(_), Some(_)) => Err(WaitError::Both),
        (Some(Value::String(text)), None) => match text.parse::<FlowDuration>() {
            Ok(duration) => Ok((Wait::DurationMs(duration.ms), None)),
            Err(error) => Err(WaitError::Duration(error.to_string())),
        },
        (Some(_), None) => Err(WaitError::Duration(
            "must be a string such as \"30s\"".to_owned(),
        )),
        (None, Some(Value::String(text))) => match DateTime::parse_from_rfc3339(text.trim()) {
            Ok(instant) => Ok((Wait::UntilMs(instant.timestamp_millis()), None)),
            Err(_) => Ok((Wait::UntilExpression, Some(text))),
        },
        (None, Some(_)) => Err(WaitError::Until),
    }
}

fn given<'f>(fields: &'f Map<String, Value>, key: &str) -> Option<&'f Value> {
    fields.get(key).filter(|value| !value.is_null())
}
