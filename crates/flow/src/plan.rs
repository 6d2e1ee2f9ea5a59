//! The compiled form of a flow, which a partition runs.
//!
//! Compiling resolves everything in advance, when a version is published or loaded: ids become indices, expressions are
//! parsed, and defaults are filled in. Only [`compile()`](super::compile()) creates plans. So all indices are valid,
//! and both nodes of an edge have it in their lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use tidemill_expression::Expression;
pub use tidemill_types::flow::{
    Join, On, Reply, SignatureScheme, WebhookRateLimit, WebhookSignature, WebhookTrigger,
};

use super::builtin::Builtin;
use super::respond::Respond;
use crate::schedule::Schedule;

/// Index of a flow node in [`Plan::nodes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub u32);

impl NodeIndex {
    /// Returns the index as a `usize`.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Index of an edge in [`Plan::edges`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EdgeIndex(pub u32);

impl EdgeIndex {
    /// Returns the index as a `usize`.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A compiled flow.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Name of the flow. Empty if the document has none.
    pub name: Arc<str>,
    /// The labels of the document, by which alerts choose flows.
    pub labels: BTreeMap<String, String>,
    /// The rule for the label of each execution.
    pub label: Option<crate::Label>,
    /// The flow nodes, in the document's order.
    pub nodes: Vec<PlanNode>,
    /// The edges, in the document's order.
    pub edges: Vec<PlanEdge>,
    /// The nodes that receive the first message of an execution. There is exactly one, or with `multiRoot` at least
    /// one.
    pub roots: Vec<NodeIndex>,
    /// Maximum duration of an execution, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// How long Tidemill keeps a finished execution, in milliseconds. `None` means the server's default.
    pub retention_ms: Option<u64>,
    /// The form that the data of a start must fit.
    pub input: Option<crate::Form>,
    /// How many executions may run at once. `None` means no limit.
    pub concurrency: Option<crate::ConcurrencyPlan>,
    /// The schedule that starts executions, if the flow has one.
    pub schedule: Option<Schedule>,
    /// How the flow handles webhook requests. `None` if it accepts none.
    pub webhook: Option<WebhookTrigger>,
    /// Whether the flow has a `respond` node.
    pub responds: bool,
    /// The part of the document that needs the highest level of the cluster.
    pub newest_part: Option<crate::NewPart>,
    /// Approximate memory of the parsed expressions. It can be a thousand times the size of the document.
    pub expression_bytes: usize,
    pub(super) node_by_id: BTreeMap<Arc<str>, NodeIndex>,
}

impl Plan {
    /// Returns the index of the node with this id.
    pub fn node(&self, id: &str) -> Option<NodeIndex> {
        self.node_by_id.get(id).copied()
    }
}

/// A compiled flow node.
#[derive(Clone, Debug)]
pub struct PlanNode {
    /// Id of the node in the document.
    pub id: Arc<str>,
    /// The id under which its node state is stored. The partition replaces it for a node that was renamed.
    pub state_id: Arc<str>,
    /// Name or id of the component.
    pub component: Arc<str>,
    /// Name of the component's function.
    pub function: Arc<str>,
    /// The built-in component that the server runs. `None` if workers serve the component.
    pub builtin: Option<Builtin>,
    /// `fields` of the node. Always an object. Nodes with Python code have only a hash of the code here.
    pub fields: Arc<Value>,
    /// `fields` of the node as JSON, for tasks.
    pub fields_json: Bytes,
    /// `nodeSettings` of the node as JSON. Always an object.
    pub node_settings_json: Bytes,
    /// Name of the node's connection: `connection` or `credentials_id` in the document.
    pub credentials_id: Option<Arc<str>>,
    /// How failed attempts are retried.
    pub retry: RetryPolicy,
    /// Maximum duration of an attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// Whether the node runs once for each message, or once for all of them together.
    pub join: Join,
    /// Maximum number of steps of this node that run at the same time in an execution.
    pub concurrency: Option<u32>,
    /// Maximum number of runs of this node in an execution. Only set for nodes with `loop`.
    pub max_iterations: Option<u32>,
    /// The edges from this node, in the document's order.
    pub outgoing: Vec<EdgeIndex>,
    /// The edges to this node, in the document's order.
    pub incoming: Vec<EdgeIndex>,
    /// All nodes from which this one can be reached, sorted. Only set for `join: all`: the node waits until none of
    /// them has steps left.
    pub upstream: Vec<NodeIndex>,
    /// The later nodes that must have no steps left before this one reads its next page, sorted. Empty if order does not matter.
    /// For a node that removes a file, the nodes that must have finished with its pages.
    pub page_waits_for: Vec<NodeIndex>,
    /// The expression of a `transform` or `respond` node (`fields.expression`), or the one that computes the end of a
    /// `wait` (`fields.until`).
    pub expression: Option<Expression>,
    /// How long a `wait` node waits.
    pub wait: Option<Wait>,
    /// The answer of a `respond` node. Its expression may override parts of it.
    pub respond: Option<Respond>,
    /// The fields of a `subflow` or `signal` node.
    pub subflow: Option<Box<crate::Subflow>>,
    /// The answer for which the node's steps wait after their attempt.
    pub wait_for: Option<Arc<crate::WaitFor>>,
    /// Whether the message continues before the step has run: an `http` node with `wait: false`.
    pub is_detached: bool,
    /// Whether each item of the result becomes a message: a `transform` node with `items: true`.
    pub returns_items: bool,
    /// For such a node, the number of nodes with `items` from which it can be reached.
    pub items_depth: usize,
    /// Whether the node returns each item once, over all executions: a connector with `new`. Its node state is its place.
    pub keeps_place: bool,
    /// Whether a step of the node may be followed by another one for the next page.
    pub has_pages: bool,
    /// Whether the node reads a file in pages, and a later node removes a file.
    pub loses_its_file: bool,
    /// Whether the further pages of such a node follow no error edge, because not all of them move the file away.
    pub ignores_error_edges: bool,
    /// Whether the node removes a file, and an error edge of such a node leads to it.
    pub takes_bad_files: bool,
}

impl PlanNode {
    /// Returns whether the node removes a file, and its steps wait until an earlier node has read all pages.
    pub fn is_held_removal(&self) -> bool {
        !self.has_pages && !self.page_waits_for.is_empty()
    }

    /// Returns whether the node's steps wait for a time or an answer, which may take days.
    pub fn waits(&self) -> bool {
        self.wait.is_some() || self.wait_for.is_some()
    }

    /// Returns whether the partition's leader runs the steps of this node itself, without a worker.
    pub fn runs_on_leader(&self) -> bool {
        self.builtin.is_some_and(Builtin::runs_on_leader)
    }
}

/// A compiled edge.
#[derive(Clone, Debug)]
pub struct PlanEdge {
    /// The node that sends messages along this edge.
    pub source: NodeIndex,
    /// The node that receives the messages.
    pub target: NodeIndex,
    /// Whether messages follow the edge after a success or after an error.
    pub on: On,
    /// Messages follow the edge only if this expression returns true. `None` means always.
    pub condition: Option<Expression>,
}

/// How long a `wait` node waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// For this number of milliseconds from the start of the step (`fields.duration`).
    DurationMs(u64),
    /// Until this instant, in milliseconds since the Unix epoch (`fields.until` in RFC 3339). A past instant means no
    /// wait.
    UntilMs(i64),
    /// Until the instant that the node's expression returns (`fields.until` as JSONata). The result is text in RFC
    /// 3339, or milliseconds since the Unix epoch.
    UntilExpression,
}

/// How failed attempts are retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Maximum number of attempts, including the first one. At least 1.
    pub max_attempts: u32,
    /// Delay before the second attempt, in milliseconds.
    pub initial_delay_ms: u64,
    /// Factor between one delay and the next, in thousandths. At least 1,000.
    pub multiplier_milli: u32,
    /// Maximum delay, in milliseconds.
    pub max_delay_ms: u64,
    /// Random part of each delay, in thousandths. At most 1,000.
    pub jitter_milli: u32,
}

impl RetryPolicy {
    /// The policy of a node without `retry`, and the default for each option that `retry` omits. It allows 3 attempts,
    /// with delays of 1 s and 2 s. No delay is longer than 1 min, and a fifth of each delay is random.
    ///
    /// OIH does not retry: it loses the message. For the same behaviour, an author sets `maxAttempts: 1`.
    pub const DEFAULT: RetryPolicy = RetryPolicy {
        max_attempts: 3,
        initial_delay_ms: 1_000,
        multiplier_milli: 2_000,
        max_delay_ms: 60_000,
        jitter_milli: 200,
    };
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self::DEFAULT
    }
}
