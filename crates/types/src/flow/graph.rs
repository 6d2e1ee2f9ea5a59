//! Nodes and edges of a flow document.

use serde::Serialize;
use serde_json::{Map, Value};

use super::FlowDuration;

/// The nodes and edges of a flow.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Graph {
    /// Nodes in the author's order, which is also their order in a plan.
    pub nodes: Vec<FlowNode>,
    /// Edges in the author's order, which is also their order in a plan.
    pub edges: Vec<Edge>,
}

/// A node runs a function of a component.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FlowNode {
    /// Unique within the flow.
    pub id: String,
    /// Name or id of the component.
    pub component_id: String,
    /// Name of the component's function.
    pub function: String,
    /// Display name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Description for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Name of the connection whose credentials the component gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<String>,
    /// The same as `connection`, with the key of OIH. Only one of the two may be set.
    #[serde(rename = "credentials_id", skip_serializing_if = "Option::is_none")]
    pub credentials_id: Option<String>,
    /// Settings of the function. Only the component `http` evaluates expressions in them; others get them unchanged.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub fields: Map<String, Value>,
    /// Free settings of OIH, passed to the component unchanged.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub node_settings: Map<String, Value>,
    /// Retry policy for failed attempts. `None` uses the default of every option.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// Maximum duration of an attempt. `None` means that only the lease limits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<FlowDuration>,
    /// Whether the node runs once per message or once for all messages.
    #[serde(skip_serializing_if = "Join::is_each")]
    pub join: Join,
    /// Maximum number of steps of this node that run at once in an execution. `None` means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// Allows a cycle to pass through this node, and limits it.
    #[serde(rename = "loop", skip_serializing_if = "Option::is_none")]
    pub loop_limit: Option<LoopLimit>,
    /// The answer for which the node's steps wait, as written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_for: Option<Map<String, Value>>,
}

impl FlowNode {
    /// Returns the name of the node's connection, whichever key the author has used.
    pub fn connection_name(&self) -> Option<&str> {
        let names = [&self.connection, &self.credentials_id];
        let mut names = names.into_iter().flatten().map(String::as_str);
        names.find(|name| !name.is_empty())
    }
}

/// Retry options as written. Missing options get their defaults in the plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Retry {
    /// Total number of attempts, including the first one; 1 means no retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// Delay before the second attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_delay: Option<FlowDuration>,
    /// Factor between two consecutive delays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub multiplier: Option<f64>,
    /// Maximum delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_delay: Option<FlowDuration>,
    /// Random share of each delay, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jitter: Option<f64>,
}

/// When a node runs on its incoming messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Join {
    /// Once for each message, as in OIH.
    #[default]
    Each,
    /// Once for all messages, as soon as no earlier step is running or waiting.
    All,
}

impl Join {
    fn is_each(&self) -> bool {
        *self == Join::Each
    }
}

/// Limits how often a node in a cycle may run in an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LoopLimit {
    /// Maximum number of runs in one execution.
    pub max_iterations: u32,
}

/// An edge carries messages from one node to another.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Edge {
    /// Id of the edge in OIH. Stored, but has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Id of the node that sends the messages.
    pub source: String,
    /// Id of the node that receives the messages.
    pub target: String,
    /// Which outcome of the source uses this edge.
    #[serde(skip_serializing_if = "On::is_success")]
    pub on: On,
    /// Condition and mapper.
    #[serde(skip_serializing_if = "EdgeConfig::is_empty")]
    pub config: EdgeConfig,
}

/// Which outcome of its source an edge carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum On {
    /// The messages of a successful step.
    #[default]
    Success,
    /// The error of a step that failed for good.
    Error,
}

impl On {
    fn is_success(&self) -> bool {
        *self == On::Success
    }
}

/// The `config` of an edge, as in OIH.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct EdgeConfig {
    /// JSONata expression with a boolean result that decides whether a message takes this edge. `None` means always.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Stored, but never evaluated: OIH does not evaluate it either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mapper: Option<Value>,
}

impl EdgeConfig {
    fn is_empty(&self) -> bool {
        self.condition.is_none() && self.mapper.is_none()
    }
}
