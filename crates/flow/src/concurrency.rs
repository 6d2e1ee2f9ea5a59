//! Reads, validates and compiles `concurrency` of a flow, and computes the key of an execution.

use serde_json::Value;
use sha2::{Digest, Sha256};
use tidemill_rows::{Hash, table::Message};
use tidemill_types::{
    Timestamp,
    flow::{Concurrency, FlowDocument, Overlap},
    limits::FLOW_CONCURRENCY_MAX,
    schedule::OverlapPolicy,
};

use crate::{
    Builtin, Mapping,
    canonical::canonical_value,
    problem::{Problem, code},
    read::fields::{Object, Reader},
};

const KEYS: &[&str] = &["key", "max", "overlap"];
const OVERLAPS: &[(&str, Overlap)] = &[
    ("queue", Overlap::Queue),
    ("queueOne", Overlap::QueueOne),
    ("cancelPrevious", Overlap::CancelPrevious),
];
const KEY: &str = "/concurrency/key";

/// The compiled `concurrency` of a flow.
#[derive(Clone, Debug)]
pub struct ConcurrencyPlan {
    key: Option<Mapping>,
    /// Maximum number of executions with the same key that run at once.
    pub max: u32,
    /// The rule for a new execution that cannot run at once.
    pub overlap: Overlap,
}

impl ConcurrencyPlan {
    pub(crate) fn new(concurrency: &Concurrency) -> Self {
        let key = concurrency.key.as_deref();
        Self {
            key: key.map(|text| mapping(&mut Reader::default(), text)),
            max: concurrency.max,
            overlap: concurrency.overlap,
        }
    }

    /// Returns the hash of the key for a first message; the default value if the flow has no key. Adds the work to `fuel`.
    ///
    /// # Errors
    /// The reason, if the message has no key. It may repeat data of the message.
    pub fn key(&self, message: &Message, at: Timestamp, fuel: &mut u64) -> Result<Hash, String> {
        let Some(key) = &self.key else {
            return Ok(Hash::default());
        };
        let text = match key.value(KEY, (message, None), at, fuel)? {
            None | Some(Value::Null) => {
                return Err(format!(
                    "{KEY} returned nothing or null: send the value, or give the expression a default with `?:`"
                ));
            }
            // One system sends 7, and another one "7".
            Some(Value::String(text)) => text,
            Some(other) => canonical_value(&other),
        };
        Ok(Hash(Sha256::digest(text).into()))
    }
}

fn mapping(reader: &mut Reader, text: &str) -> Mapping {
    Mapping::read(reader, &Value::from(text), KEY, &[])
}

/// Reads the short form `concurrency: 1`, or the full form.
pub(crate) fn read(reader: &mut Reader, document: &Object<'_>) -> Option<Concurrency> {
    if !document.get("concurrency")?.is_object() {
        return Some(Concurrency {
            key: None,
            max: reader.integer(document, "concurrency")?,
            overlap: Overlap::default(),
        });
    }
    let object = reader.child_object(document, "concurrency")?;
    reader.reject_unknown_keys(&object, KEYS, &[]);
    Some(Concurrency {
        key: reader.string(&object, "key"),
        max: reader.integer(&object, "max").unwrap_or(1),
        overlap: reader
            .choice(&object, "overlap", OVERLAPS)
            .unwrap_or_default(),
    })
}

/// Rejects `cancelPrevious` in a flow with `new`.
pub(crate) fn check_cancelling(doc: &FlowDocument) -> Option<Problem> {
    let pointer = match (&doc.concurrency, &doc.trigger.schedule) {
        (Some(own), _) if own.overlap == Overlap::CancelPrevious => "/concurrency/overlap",
        (_, Some(own)) if own.overlap == OverlapPolicy::CancelPrevious => {
            "/trigger/schedule/overlap"
        }
        _ => return None,
    };
    let id = &doc
        .graph
        .nodes
        .iter()
        .find(|node| crate::pages::keeps_place(node))?
        .id;
    let message = format!(
        "cancelPrevious would lose items: the node {id:?} has `new`, so the items of a cancelled execution do not come again; choose another value"
    );
    Some(Problem::error(pointer, code::CONFLICT, message))
}

/// Returns the problems of a document's `concurrency`.
pub(crate) fn check(doc: &FlowDocument) -> Vec<Problem> {
    let Some(Concurrency { key, max, .. }) = &doc.concurrency else {
        return Vec::new();
    };
    let mut reader = Reader::default();
    if let Some(text) = key {
        mapping(&mut reader, text);
        if !text.contains("{%") {
            let message = "has no expression, so all executions would have the same key: write it like \"{% customer.id %}\", or leave it out";
            reader.error(KEY.to_owned(), code::INVALID_VALUE, message);
        }
    }
    let mut problems = reader.problems;
    if !(1..=FLOW_CONCURRENCY_MAX).contains(max) {
        let message = format!("{max} is out of range: 1 to {FLOW_CONCURRENCY_MAX} is allowed");
        problems.push(Problem::error(
            "/concurrency/max",
            code::OUT_OF_RANGE,
            message,
        ));
    }
    let schedule = doc.trigger.schedule.as_ref();
    if schedule.is_some_and(|schedule| schedule.overlap != OverlapPolicy::Allow) {
        let message = "`concurrency` and the schedule's `overlap` both decide whether executions overlap: keep one of them";
        problems.push(Problem::error(
            "/trigger/schedule/overlap",
            code::CONFLICT,
            message,
        ));
    }
    for (at, node) in doc.graph.nodes.iter().enumerate() {
        let called = node.fields.get("flow").and_then(Value::as_str);
        let is_own = called.is_some() && called == doc.name.as_deref();
        if is_own && node.component_id == Builtin::Subflow.component() {
            let message = "the flow calls itself and has `concurrency`: a child with the key of its parent may wait for it for ever, or cancel it; give the child another key, and set a `timeout`";
            let pointer = format!("/graph/nodes/{at}/fields/flow");
            problems.push(Problem::warning(pointer, code::CONFLICT, message));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{canonical_json, compile, newest_part, parse, validate};

    fn document(concurrency: &str) -> FlowDocument {
        let graph = "graph: {nodes: [{id: a, componentId: w, function: f}]}";
        let text = format!("concurrency: {concurrency}\n{graph}");
        parse(&text).expect("readable").remove(0)
    }

    fn key(expression: &str, data: &'static str) -> Result<Hash, String> {
        let plan = compile(&document(&format!("{{key: \"{expression}\"}}"))).expect("valid");
        let message = Message {
            data: data.into(),
            ..Message::default()
        };
        let concurrency = plan.concurrency.expect("a limit");
        concurrency.key(&message, Timestamp::default(), &mut 0)
    }

    #[test]
    fn max_is_limited() {
        let is_valid = |max: u32| validate(&document(&max.to_string())).is_empty();
        let maxima = [0, 1, FLOW_CONCURRENCY_MAX, FLOW_CONCURRENCY_MAX + 1];
        assert_eq!(maxima.map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn short_form_is_the_same_as_the_full_form_and_needs_a_level() {
        let short = document("1");
        assert_eq!(short, document("{max: 1, overlap: queue}"));
        assert_eq!(newest_part(&short).expect("new").pointer, "/concurrency");
        let full = document("{key: '{% id %}', max: 3, overlap: cancelPrevious}");
        assert_eq!(parse(&canonical_json(&full)), Ok(vec![full]));
    }

    #[test]
    fn equal_values_are_the_same_key() {
        let of = |data| key("{% id %}", data).expect("a key");
        assert_eq!(of(r#"{"id": 7}"#), of(r#"{"id": "7"}"#));
        assert_eq!(of(r#"{"id": 7}"#), of(r#"{"id": 7.0}"#));
        assert_eq!(
            of(r#"{"id": {"a":1,"b":2}}"#),
            of(r#"{"id": {"b":2,"a":1}}"#)
        );
        assert_ne!(
            of(r#"{"id": 9007199254740993}"#),
            of(r#"{"id": 9007199254740992}"#)
        );
    }

    #[test]
    fn message_without_the_value_has_no_key_unless_the_expression_has_a_default() {
        for data in ["{}", r#"{"id": null}"#] {
            assert!(key("{% id %}", data).is_err());
            assert!(key("{% id ?: 'none' %}", data).is_ok());
        }
    }
}
