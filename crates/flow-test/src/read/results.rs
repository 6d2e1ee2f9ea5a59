//! Reads the entries of nodes: what workers return, and what APIs answer.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_TYPE};
use serde_json::Value;
use tidemill_core::command::{Outcome, OutputMessage, Targets};
use tidemill_flow::{Builtin, Object, PlanNode, Reader, child, code};
use tidemill_http::Stage;
use tidemill_rows::table::ErrorRow;

use super::{MESSAGE_KEYS, json_bytes, message, named_texts, texts};
use crate::{
    pattern::Pattern,
    suite::{ApiResult, Content, Entry, Prepared},
};

/// The keys of each result, whatever its node is.
const KEYS: &[&str] = &["when", "times", "after"];
const ANSWER_KEYS: &[&str] = &["status", "headers", "body"];
const ERROR_KEYS: &[&str] = &["code", "message", "details", "fatal"];
const FAILURES: &[(&str, Stage)] = &[("notConnected", Stage::Connect), ("noAnswer", Stage::Sent)];

/// The party that an entry describes.
#[derive(Clone, Copy)]
pub(super) enum Side {
    /// The worker, the API or the called flow.
    Outside,
    /// The person or system that answers a step with `waitFor`.
    Answer,
}

/// Reads one result for all attempts of a node, or a list of results.
pub(super) fn entry(
    reader: &mut Reader,
    value: &Value,
    pointer: String,
    of: (Side, &PlanNode),
) -> Entry {
    let mut results = Vec::new();
    if let Some(message) = refusal(of) {
        reader.error(pointer, code::INVALID_VALUE, message);
    } else if let Value::Array(items) = value {
        for (index, item) in items.iter().enumerate() {
            results.extend(result(reader, item, child(&pointer, index), of, Some(1)));
        }
    } else {
        results.extend(result(reader, value, pointer, of, None));
    }
    Entry {
        results,
        must_be_used: true,
        is_strict: true,
    }
}

/// Returns why a node can have no such entry.
fn refusal((side, node): (Side, &PlanNode)) -> Option<String> {
    let is_inside = node.runs_on_leader() && node.builtin != Some(Builtin::Subflow);
    match (side, &node.wait_for) {
        (Side::Outside, Some(_)) if is_inside => {
            Some("this node only waits: name it in `answers`".to_owned())
        }
        (Side::Outside, None) if is_inside => Some(format!(
            "`{}` is built in and really runs, so it takes no result; to check it, name it in `expect`",
            node.component
        )),
        (Side::Answer, None) => {
            Some("only nodes with `waitFor` take answers: results belong into `nodes`".to_owned())
        }
        (Side::Outside | Side::Answer, _) => None,
    }
}

/// Reads a result. `times` applies if it has no such key.
fn result(
    reader: &mut Reader,
    value: &Value,
    pointer: String,
    (side, node): (Side, &PlanNode),
    times: Option<u32>,
) -> Option<Prepared> {
    let object = reader.object(value, pointer)?;
    let times = match object.get("times") {
        None => times,
        Some(word) if word == "always" => None,
        Some(number) => {
            let number = number.as_u64().and_then(|n| u32::try_from(n).ok());
            if number.is_none_or(|number| number == 0) {
                let message = "must be a whole number from 1, or `always`";
                reader.error(object.at("times"), code::INVALID_VALUE, message);
            }
            number
        }
    };
    let content = match (side, node.builtin) {
        (Side::Answer, _) => answer(reader, &object),
        (_, Some(Builtin::Http)) => Content::Api(api_result(reader, &object)),
        _ => Content::Worker(worker_result(reader, &object)),
    };
    Some(Prepared {
        when: object.map.get("when").map(|when| Pattern::of(when, true)),
        times,
        after_ms: reader.duration(&object, "after").map_or(0, |time| time.ms),
        content,
    })
}

fn answer(reader: &mut Reader, object: &Object<'_>) -> Content {
    reader.reject_unknown_keys(object, &[&["data", "by", "none"], KEYS].concat(), &[]);
    let data = object.map.get("data").map(json_bytes);
    if data.is_some() == reader.boolean(object, "none").unwrap_or_default() {
        let message = "an answer needs either `data`, or `none: true` if nobody answers";
        reader.error(object.pointer.clone(), code::INVALID_VALUE, message);
    }
    let by = reader.string(object, "by");
    Content::Answer { data, by }
}

fn worker_result(reader: &mut Reader, object: &Object<'_>) -> Outcome {
    let success = |messages| Outcome::Success {
        messages,
        node_state: None,
    };
    let has = |key: &str| object.map.contains_key(key);
    match (has("data"), has("messages"), has("error")) {
        (true, false, false) => success(vec![output(reader, object, KEYS)]),
        (false, true, false) => {
            reader.reject_unknown_keys(object, &[&["messages"], KEYS].concat(), &[]);
            let pointer = object.at("messages");
            let items = reader.array(&object.map["messages"], &pointer);
            let mut messages = Vec::new();
            for (index, item) in items.into_iter().flatten().enumerate() {
                if let Some(item) = reader.object(item, child(&pointer, index)) {
                    messages.push(output(reader, &item, &[]));
                }
            }
            success(messages)
        }
        (false, false, true) => {
            reader.reject_unknown_keys(object, &[&["error"], KEYS].concat(), &[]);
            Outcome::Failure(error(reader, object))
        }
        _ => {
            let message = "this result needs exactly one of `data`, `messages` and `error`, such as {data: {id: 7}}";
            reader.error(object.pointer.clone(), code::INVALID_VALUE, message);
            success(Vec::new())
        }
    }
}

/// Reads a message of a worker. The object may also have the keys in `others`.
fn output(reader: &mut Reader, object: &Object<'_>, others: &[&str]) -> OutputMessage {
    let keys = [MESSAGE_KEYS, &["targets"], others].concat();
    reader.reject_unknown_keys(object, &keys, &[]);
    let named = texts(reader, object, "targets");
    OutputMessage {
        message: message(reader, object),
        targets: match object.get("targets") {
            None => Targets::All,
            Some(_) if named.is_empty() => Targets::None,
            Some(_) => Targets::Named(named),
        },
    }
}

/// Reads `error`: a code, or an object.
fn error(reader: &mut Reader, result: &Object<'_>) -> ErrorRow {
    let value = &result.map["error"];
    let mut error = ErrorRow {
        code: value.as_str().unwrap_or_default().to_owned(),
        message: "an error from the test".to_owned(),
        ..ErrorRow::default()
    };
    if !value.is_string()
        && let Some(object) = reader.object(value, result.at("error"))
    {
        reader.reject_unknown_keys(&object, ERROR_KEYS, &[]);
        error.code = reader.required_string(&object, "code");
        error.message = reader.string(&object, "message").unwrap_or(error.message);
        error.details = object.get("details").map(json_bytes).unwrap_or_default();
        error.fatal = reader.boolean(&object, "fatal").unwrap_or_default();
    }
    error
}

fn api_result(reader: &mut Reader, object: &Object<'_>) -> ApiResult {
    reader.reject_unknown_keys(object, &[ANSWER_KEYS, &["failure"], KEYS].concat(), &[]);
    if let Some(stage) = reader.choice(object, "failure", FAILURES) {
        if let Some(key) = ANSWER_KEYS.iter().find(|key| object.get(key).is_some()) {
            let message = format!("a request with a `failure` has no answer: remove `{key}`");
            reader.error(object.at(key), code::CONFLICT, message);
        }
        return ApiResult::Failure(stage);
    }
    let status = reader.integer(object, "status").unwrap_or(200);
    if !(200..=599).contains(&status) {
        let message = format!("{status} is out of range: 200 to 599 is allowed");
        reader.error(object.at("status"), code::OUT_OF_RANGE, message);
    }
    let mut headers = HeaderMap::new();
    for (name, value) in named_texts(reader, object, "headers") {
        let value = HeaderValue::from_bytes(value.as_bytes());
        match (name.parse::<HeaderName>(), value) {
            (Ok(name), Ok(value)) => drop(headers.insert(name, value)),
            _ => {
                let message = "HTTP does not allow this name or this value for a header";
                let pointer = child(&object.at("headers"), name);
                reader.error(pointer, code::INVALID_VALUE, message);
            }
        }
    }
    let (body, content_type) = match object.map.get("body") {
        None => (Bytes::new(), None),
        Some(Value::String(text)) => (text.clone().into(), Some("text/plain; charset=utf-8")),
        Some(other) => (json_bytes(other), Some("application/json")),
    };
    if let Some(content_type) = content_type {
        let value = HeaderValue::from_static(content_type);
        headers.entry(CONTENT_TYPE).or_insert(value);
    }
    ApiResult::Answer {
        status: u16::try_from(status).unwrap_or_default(),
        headers,
        body,
    }
}
