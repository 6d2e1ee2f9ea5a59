//! Parses, validates, hashes and compiles flow documents.
//!
//! [`parse`] reads documents from a text. [`validate()`] returns the problems of a document. [`canonical_json`] and
//! [`content_hash`] identify its content. [`compile()`] creates the [`Plan`] that a partition runs. [`HttpPlan`] creates
//! the requests of `http` nodes.
//!
//! These functions only look at the document. Whether a worker component or a connection exists depends on the state,
//! so other code checks that.

mod builtin;
mod canonical;
mod compile;
mod concurrency;
pub mod connector;
mod form;
mod graph;
mod http;
mod label;
mod level;
mod message;
mod only_node;
mod pages;
mod plan;
mod problem;
pub mod python;
mod read;
mod renames;
mod respond;
pub mod schedule;
mod signal;
mod source;
mod subflow;
mod validate;
mod wait_for;
pub mod webhook;

use serde_json::Value;
use tidemill_types::flow::FlowDocument;
use tidemill_types::limits::FLOW_PROBLEMS_MAX;

pub use self::http::SUCCEEDED as HTTP_SUCCEEDED;
pub use self::http::{
    ANSWER_INVALID as HTTP_ANSWER_INVALID, HttpAddress, HttpBody, HttpCall, HttpInput, HttpOmitted,
    HttpPlan, HttpResult, Mapping, Response,
};
pub use builtin::Builtin;
pub use canonical::{canonical_json, content_hash, parsed_json_bytes, size_of_value};
pub use compile::compile;
pub use concurrency::ConcurrencyPlan;
pub use form::{FieldType, Form, FormError, FormField, OtherMembers};
pub use label::Label;
pub use level::{NewPart, newest_part};
pub use message::{MESSAGE_VARIABLES, joined_attachments, joined_message};
pub use message::{MessageVariables, mapping_limits};
pub use only_node::only_node;
pub use pages::keeps_place;
pub use plan::{
    EdgeIndex, Join, NodeIndex, On, Plan, PlanEdge, PlanNode, Reply, RetryPolicy, SignatureScheme,
    Wait, WebhookRateLimit, WebhookSignature, WebhookTrigger,
};
use problem::at_most;
pub use problem::child;
pub use problem::{Problem, Severity, code};
pub use read::SERVER_KEYS;
pub use read::fields::{Object, Reader};
pub use renames::renamed_nodes;
pub use respond::{Respond, RespondError};
pub use signal::Signal;
pub use source::to_yaml;
pub use subflow::{Each, Subflow};
pub use tidemill_expression::{Budget, lost_integer, with_budget};
pub use validate::DOCUMENT_BUDGET;
pub use validate::validate;
pub use wait_for::{WAIT_MESSAGE, WaitFor};

/// Reads the documents of a text in YAML or JSON: a single document, an array of documents or a YAML stream.
///
/// Fails if any document is malformed. Then the problems include those that [`validate()`] finds in the readable parts
/// of all documents, so that the author sees everything at once.
pub fn parse(text: &str) -> Result<Vec<FlowDocument>, Vec<Problem>> {
    let mut documents = Vec::new();
    let (values, mut problems) = source::read(text)?;
    for (pointer, value) in values {
        match read_value(&value, &pointer) {
            Ok(document) => documents.push(document),
            Err(more) => problems.extend(more),
        }
        if problems.len() > FLOW_PROBLEMS_MAX {
            break;
        }
    }
    if problems.is_empty() {
        Ok(documents)
    } else {
        Err(at_most(problems))
    }
}

/// Reads the documents of a text as JSON values, each with its JSON pointer. Does not check what they contain.
///
/// # Errors
/// All problems of the text, such as repeated keys.
pub fn read_values(text: &str) -> Result<Vec<(String, Value)>, Vec<Problem>> {
    let (values, problems) = source::read(text)?;
    if problems.is_empty() {
        Ok(values)
    } else {
        Err(at_most(problems))
    }
}

/// Reads one document from a JSON value. Fails in the same cases as [`parse`].
pub fn parse_value(value: &Value) -> Result<FlowDocument, Vec<Problem>> {
    source::check_size(value).map_err(|problem| vec![problem])?;
    read_value(value, "").map_err(at_most)
}

fn read_value(value: &Value, pointer: &str) -> Result<FlowDocument, Vec<Problem>> {
    let reading = read::read(value, pointer);
    if reading.problems.is_empty() {
        return Ok(reading.document);
    }
    let mut problems = reading.problems;
    if reading.is_whole {
        let mut more = validate(&reading.document);
        for problem in &mut more {
            problem.pointer.insert_str(0, pointer);
        }
        read::add_unless_known(&mut problems, more);
    }
    Err(problems)
}
