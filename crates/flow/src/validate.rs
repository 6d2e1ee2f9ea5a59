//! Validates flow documents and reports all problems at once.
//!
//! Only the document itself counts here. Whether a worker component or a connection exists depends on the state, so
//! other code checks that.

mod builtins;
mod input;
mod removals;
mod topology;
mod wait_for;
mod webhook;

use std::fmt::Display;
use std::ops::RangeInclusive;

use serde_json::Value;
use tidemill_expression::{Budget, Expression, with_budget};
use tidemill_types::flow::{Edge, FlowDocument, FlowDuration, FlowNode, On, Retry};
use tidemill_types::limits::{
    DOCUMENT_REGEX_BYTES_MAX, DOCUMENT_TOKENS_MAX, FLOW_DESCRIPTION_CHARS_MAX,
    FLOW_DOCUMENT_BYTES_MAX, FLOW_DURATION_MS_MAX, FLOW_EDGES_MAX, FLOW_EXPRESSION_BYTES_MAX,
    FLOW_LABEL_KEY_CHARS_MAX, FLOW_LABEL_VALUE_CHARS_MAX, FLOW_LABELS_MAX, FLOW_NAME_CHARS_MAX,
    FLOW_NODE_CONCURRENCY_MAX, FLOW_NODE_ID_CHARS_MAX, FLOW_NODE_ITERATIONS_MAX, FLOW_NODES_MAX,
    FLOW_REFERENCE_CHARS_MAX, RETRY_ATTEMPTS_MAX, RETRY_DELAY_MS_MAX, RETRY_MULTIPLIER_MAX,
};
use tidemill_types::{FlowId, short_id};

use super::canonical::canonical_json;
use super::compile::{schedule_of, schedule_warnings};
use super::message::{MESSAGE_VARIABLES, unknown_variable};
use super::plan::RetryPolicy;
use super::problem::{Problem, at_most, child, code};
use super::python;

/// The limits for all expressions of a flow or a connection together.
pub const DOCUMENT_BUDGET: Budget = Budget {
    regex_bytes: DOCUMENT_REGEX_BYTES_MAX,
    tokens: DOCUMENT_TOKENS_MAX,
};

/// Returns all problems of a document. It can be compiled if none of them is an error.
pub fn validate(doc: &FlowDocument) -> Vec<Problem> {
    with_budget(DOCUMENT_BUDGET, || problems_of(doc)).0
}

/// Does the same without the limit for all regular expressions. Flows that were stored before it existed must still run.
pub(crate) fn problems_of(doc: &FlowDocument) -> Vec<Problem> {
    let mut checker = Checker::default();
    checker.check_document(doc);
    at_most(checker.problems)
}

/// Checks the length of the canonical form. It can exceed the limit although the original text did not.
fn check_length(doc: &FlowDocument) -> Option<Problem> {
    let length = canonical_json(doc).len();
    (length > FLOW_DOCUMENT_BYTES_MAX).then(|| {
        let message = format!(
            "{length} bytes long as canonical JSON; at most {FLOW_DOCUMENT_BYTES_MAX} are allowed"
        );
        Problem::error("", code::LIMIT, message)
    })
}

/// Returns whether a value has a text that begins with a variable or a function of JSONata. A price, such as `$5`, does not.
fn has_bare_expression(value: &Value) -> bool {
    match value {
        Value::String(text) if !text.contains("{%") => {
            let rest = text
                .strip_prefix('$')
                .map(|rest| rest.trim_start_matches(char::is_alphabetic));
            rest.is_some_and(|rest| text == "$" || rest.starts_with(['.', '(', '[']))
        }
        Value::Array(items) => items.iter().any(has_bare_expression),
        Value::Object(members) => members.values().any(has_bare_expression),
        _ => false,
    }
}

#[derive(Default)]
struct Checker {
    problems: Vec<Problem>,
}

impl Checker {
    fn error(&mut self, pointer: &str, code: &'static str, message: impl Into<String>) {
        self.problems.push(Problem::error(pointer, code, message));
    }

    fn warning(&mut self, pointer: &str, code: &'static str, message: impl Into<String>) {
        self.problems.push(Problem::warning(pointer, code, message));
    }

    fn check_document(&mut self, doc: &FlowDocument) {
        self.problems.extend(check_length(doc));
        self.check_name(doc.name.as_deref().unwrap_or_default());
        self.check_description("/description", doc.description.as_deref());
        self.check_optional("/type", doc.flow_type.as_deref(), FLOW_REFERENCE_CHARS_MAX);
        self.check_labels(doc);
        self.problems.extend(crate::label::check(doc));
        self.check_trigger(doc);
        self.check_input(doc);
        self.check_duration("/timeout", doc.timeout);
        self.check_duration("/retention", doc.retention);
        self.problems.extend(crate::concurrency::check(doc));
        self.problems
            .extend(crate::concurrency::check_cancelling(doc));
        let (nodes, edges) = (&doc.graph.nodes, &doc.graph.edges);
        if nodes.is_empty() {
            self.error(
                "/graph/nodes",
                code::EMPTY,
                "a flow needs at least one node",
            );
        }
        self.check_count("/graph/nodes", nodes.len(), FLOW_NODES_MAX);
        self.check_count("/graph/edges", edges.len(), FLOW_EDGES_MAX);
        if nodes.len() > FLOW_NODES_MAX || edges.len() > FLOW_EDGES_MAX {
            return;
        }
        for (position, node) in nodes.iter().enumerate() {
            self.check_node(&child("/graph/nodes", position), node);
        }
        for (position, edge) in edges.iter().enumerate() {
            self.check_edge(&child("/graph/edges", position), edge);
        }
        self.problems.extend(topology::check(doc));
    }

    fn check_labels(&mut self, doc: &FlowDocument) {
        self.check_count("/labels", doc.labels.len(), FLOW_LABELS_MAX);
        for (key, value) in &doc.labels {
            let pointer = child("/labels", key);
            self.check_text(&pointer, key, FLOW_LABEL_KEY_CHARS_MAX);
            self.check_chars(&pointer, value, FLOW_LABEL_VALUE_CHARS_MAX);
        }
    }

    fn check_trigger(&mut self, doc: &FlowDocument) {
        let has_schedule = doc.trigger.schedule.is_some();
        if has_schedule && doc.cron.is_some() {
            let message = "`cron` and `trigger.schedule` are two schedules: keep one of them";
            self.error("/cron", code::CONFLICT, message);
        }
        if doc.trigger.webhook.is_some() && (has_schedule || doc.cron.is_some()) {
            let message = "a flow with a schedule takes no webhook requests: keep one of them";
            self.error("/trigger/webhook", code::CONFLICT, message);
        }
        if let Some(webhook) = &doc.trigger.webhook {
            self.check_webhook("/trigger/webhook", webhook);
        }
        if doc.trigger.tool {
            self.check_tool(doc);
        }
        if let Err(problems) = schedule_of(doc) {
            self.problems.extend(problems);
        }
        self.problems.extend(schedule_warnings(doc));
    }

    fn check_tool(&mut self, doc: &FlowDocument) {
        // The APIs of most models allow no other names.
        const NAME_CHARS_MAX: usize = 64;
        let name = doc.name.as_deref().unwrap_or_default();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let has_length = (1..=NAME_CHARS_MAX).contains(&name.len());
        if !has_length || !name.bytes().all(is_allowed) || name == tidemill_types::flow::OWN_TOOL {
            let message = format!(
                "a tool needs a name of its own, with at most {NAME_CHARS_MAX} letters, digits, `-` and `_`"
            );
            self.error("/name", code::INVALID_VALUE, message);
        }
        if doc.description.as_deref().is_none_or(str::is_empty) {
            let message = "a tool needs a description: the assistant chooses it by this text";
            self.error("/description", code::MISSING, message);
        }
    }

    fn check_node(&mut self, pointer: &str, node: &FlowNode) {
        self.check_text(&child(pointer, "id"), &node.id, FLOW_NODE_ID_CHARS_MAX);
        let component_pointer = child(pointer, "componentId");
        self.check_text(
            &component_pointer,
            &node.component_id,
            FLOW_REFERENCE_CHARS_MAX,
        );
        self.check_text(
            &child(pointer, "function"),
            &node.function,
            FLOW_REFERENCE_CHARS_MAX,
        );
        self.check_optional(
            &child(pointer, "name"),
            node.name.as_deref(),
            FLOW_NAME_CHARS_MAX,
        );
        self.check_description(&child(pointer, "description"), node.description.as_deref());
        for (key, name) in [
            ("connection", &node.connection),
            ("credentials_id", &node.credentials_id),
        ] {
            let pointer = child(pointer, key);
            self.check_optional(&pointer, name.as_deref(), FLOW_REFERENCE_CHARS_MAX);
        }
        if node.connection.is_some() && node.credentials_id.is_some() {
            let message = "`connection` and `credentials_id` are the same: keep one of them";
            self.error(&child(pointer, "credentials_id"), code::CONFLICT, message);
        }
        if let Some(retry) = &node.retry {
            self.check_retry(&child(pointer, "retry"), retry);
        }
        self.check_duration(&child(pointer, "timeout"), node.timeout);
        let is_wait = node.component_id == crate::Builtin::Wait.component();
        if is_wait && node.timeout.is_some() {
            let message =
                "has no effect on a wait: use `waitFor.within`, or the `timeout` of the flow";
            self.warning(&child(pointer, "timeout"), code::CONFLICT, message);
        }
        let sends =
            (node.component_id == crate::Builtin::Signal.component()).then_some(&node.fields);
        for (name, fields) in [("waitFor", node.wait_for.as_ref()), ("fields", sends)] {
            let key = fields.and_then(|fields| fields.get("key")?.as_str());
            if key.is_some_and(|key| !key.contains("{%")) {
                let message = "has no expression, so all executions use this text: write \"{% order.id %}\", or leave `key` out";
                self.warning(
                    &child(&child(pointer, name), "key"),
                    code::EXPRESSION,
                    message,
                );
            }
        }
        let built_in = crate::Builtin::from_component(&node.component_id).map(|_| &node.fields);
        for (part, fields) in [("waitFor", node.wait_for.as_ref()), ("fields", built_in)] {
            for name in ["output", "json", "body", "text", "data", "parameters"] {
                if fields
                    .and_then(|fields| fields.get(name))
                    .is_some_and(has_bare_expression)
                {
                    let message = "is a fixed text: put an expression between `{%` and `%}`, as in \"{% $response.body %}\"";
                    self.warning(
                        &child(&child(pointer, part), name),
                        code::EXPRESSION,
                        message,
                    );
                }
            }
        }
        if let Some(concurrency) = node.concurrency {
            self.check_range(
                &child(pointer, "concurrency"),
                concurrency,
                1..=FLOW_NODE_CONCURRENCY_MAX,
            );
            if is_wait {
                let message = "has no effect, because all waits run at once: limit the next node, or give its connection a `rateLimit`";
                self.warning(&child(pointer, "concurrency"), code::CONFLICT, message);
            }
        }
        if let Some(limit) = &node.loop_limit {
            let pointer = child(&child(pointer, "loop"), "maxIterations");
            self.check_range(&pointer, limit.max_iterations, 1..=FLOW_NODE_ITERATIONS_MAX);
        }
        for key in ["applyPolicy", "flowPolicy"] {
            let value = node.node_settings.get(key);
            if value.is_some_and(|value| !value.is_null() && *value != false) {
                let message = "has no effect, so the data passes unchecked: filter or anonymize it in a `transform` node";
                let pointer = child(&child(pointer, "nodeSettings"), key);
                self.warning(&pointer, code::INVALID_VALUE, message);
            }
        }
        self.check_builtin(pointer, node);
        self.check_wait_for(pointer, node);
        if python::runs_code(node) {
            for problem in python::check(&node.fields) {
                let pointer = pointer.to_owned() + &problem.pointer;
                self.error(&pointer, problem.code, problem.message);
            }
        }
    }

    fn check_edge(&mut self, pointer: &str, edge: &Edge) {
        // OIH allows empty ids.
        if let Some(id) = edge.id.as_deref() {
            self.check_chars(&child(pointer, "id"), id, FLOW_NODE_ID_CHARS_MAX);
        }
        if let Some(condition) = edge.config.condition.as_deref() {
            let pointer = child(&child(pointer, "config"), "condition");
            let expression = self.check_expression(&pointer, condition, &[]);
            if edge.on == On::Error
                && let Some(expression) = expression
                && let Some(name) = MESSAGE_VARIABLES
                    .into_iter()
                    .find(|name| expression.mentions(name))
            {
                let message = format!("`${name}` is always empty on an error edge");
                self.warning(&pointer, code::CONFLICT, message);
            }
        }
    }

    fn check_retry(&mut self, pointer: &str, retry: &Retry) {
        if let Some(attempts) = retry.max_attempts {
            self.check_range(
                &child(pointer, "maxAttempts"),
                attempts,
                1..=RETRY_ATTEMPTS_MAX,
            );
        }
        let longest = FlowDuration::from_ms(RETRY_DELAY_MS_MAX);
        for (key, delay) in [
            ("initialDelay", retry.initial_delay),
            ("maxDelay", retry.max_delay),
        ] {
            if let Some(delay) = delay {
                self.check_range(
                    &child(pointer, key),
                    delay,
                    FlowDuration::from_ms(1)..=longest,
                );
            }
        }
        let initial = retry
            .initial_delay
            .map_or(RetryPolicy::DEFAULT.initial_delay_ms, |delay| delay.ms);
        if let Some(max) = retry.max_delay
            && max.ms < initial
        {
            let initial = FlowDuration::from_ms(initial);
            let message = format!("{max} is shorter than the initial delay, {initial}");
            self.error(&child(pointer, "maxDelay"), code::OUT_OF_RANGE, message);
        }
        if let Some(multiplier) = retry.multiplier {
            let allowed = 1.0..=f64::from(RETRY_MULTIPLIER_MAX);
            self.check_range(&child(pointer, "multiplier"), multiplier, allowed);
        }
        if let Some(jitter) = retry.jitter {
            self.check_range(&child(pointer, "jitter"), jitter, 0.0..=1.0);
        }
    }

    /// Checks an expression. It can read the variables of the message, and those in `variables`. Returns it if it can be
    /// parsed.
    fn check_expression(
        &mut self,
        pointer: &str,
        text: &str,
        variables: &[&str],
    ) -> Option<Expression> {
        if text.trim().is_empty() {
            self.error(pointer, code::EMPTY, "an expression may not be empty");
        } else if text.len() > FLOW_EXPRESSION_BYTES_MAX {
            let message = format!(
                "{} bytes long; at most {FLOW_EXPRESSION_BYTES_MAX} are allowed in an expression",
                text.len()
            );
            self.error(pointer, code::LIMIT, message);
        } else {
            match Expression::parse(text) {
                Err(error) => self.error(pointer, code::EXPRESSION, error.to_string()),
                Ok(expression) => {
                    if let Some(message) = unknown_variable(&expression, variables) {
                        self.error(pointer, code::UNKNOWN_VARIABLE, message);
                    }
                    return Some(expression);
                }
            }
        }
        None
    }

    /// Checks that a text is not empty, has no control characters and is not too long.
    fn check_text(&mut self, pointer: &str, text: &str, chars_max: usize) {
        if text.trim().is_empty() {
            self.error(pointer, code::EMPTY, "may not be empty");
        } else if text.chars().any(char::is_control) {
            self.error(
                pointer,
                code::INVALID_VALUE,
                "may not have control characters",
            );
        } else {
            self.check_chars(pointer, text, chars_max);
        }
    }

    /// Checks an optional text. An empty text counts as missing, as in OIH.
    fn check_optional(&mut self, pointer: &str, text: Option<&str>, chars_max: usize) {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            self.check_text(pointer, text, chars_max);
        }
    }

    /// A flow with the id of another one as its name would get the requests to that flow.
    fn check_name(&mut self, name: &str) {
        self.check_optional("/name", Some(name), FLOW_NAME_CHARS_MAX);
        if name.parse::<FlowId>().is_ok() || short_id(name).is_some() {
            let message = "has the form of a flow's id: choose another name";
            self.error("/name", code::INVALID_VALUE, message);
        }
    }

    fn check_description(&mut self, pointer: &str, text: Option<&str>) {
        self.check_chars(
            pointer,
            text.unwrap_or_default(),
            FLOW_DESCRIPTION_CHARS_MAX,
        );
    }

    fn check_chars(&mut self, pointer: &str, text: &str, chars_max: usize) {
        let chars = text.chars().count();
        if chars > chars_max {
            let message = format!("{chars} characters long; at most {chars_max} are allowed");
            self.error(pointer, code::LIMIT, message);
        }
    }

    fn check_count(&mut self, pointer: &str, count: usize, max: usize) {
        if count > max {
            let message = format!("{count} of them; at most {max} are allowed");
            self.error(pointer, code::LIMIT, message);
        }
    }

    fn check_duration(&mut self, pointer: &str, duration: Option<FlowDuration>) {
        if let Some(duration) = duration {
            let longest = FlowDuration::from_ms(FLOW_DURATION_MS_MAX);
            self.check_range(pointer, duration, FlowDuration::from_ms(1)..=longest);
        }
    }

    fn check_range<T: PartialOrd + Display>(
        &mut self,
        pointer: &str,
        value: T,
        allowed: RangeInclusive<T>,
    ) {
        if !allowed.contains(&value) {
            let (least, most) = allowed.into_inner();
            let message = format!("{value} is out of range: {least} to {most} is allowed");
            self.error(pointer, code::OUT_OF_RANGE, message);
        }
    }
}
