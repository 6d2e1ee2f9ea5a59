//! Checks of requests that need no stored state. They run before a command is sent to a leader.
//!
//! Each error names the field and the allowed values. A rejected request changes nothing.

use std::{fmt::Display, str::FromStr};

use bytes::Bytes;
use serde::de::IgnoredAny;
use tidemill_core::{Partition, Rejection};
use tidemill_node::clock;
use tidemill_proto::v1;
use tidemill_rows::table::Message;
use tidemill_types::{
    ExecutionId, FlowId, IdError, environment,
    limits::{
        FLOW_NAME_CHARS_MAX, REASON_CHARS_MAX, REQUEST_ID_CHARS_MAX, RESOURCE_ITEMS_MAX,
        TRACE_BYTES_MAX,
    },
};

use crate::{
    Node,
    actor::{AskError, PartitionHandle, weight::items_of_resource},
};

/// The result of a check or of a read. Errors are sent to the caller.
pub type CheckResult<T> = Result<T, AskError>;

/// Default for the data of a message: an empty object, as in the Open Integration Hub.
const NO_DATA: &[u8] = b"{}";

/// Maximum length of a list that has only a few useful items, such as states or owners.
const SHORT_LIST_ITEMS_MAX: usize = 100;

/// Returns the error for an invalid field.
pub fn invalid(field: impl Into<String>, reason: impl Into<String>) -> AskError {
    AskError::Rejected(Rejection::invalid(field, reason))
}

/// The id or the name of a flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowRef {
    Id(FlowId),
    Name(String),
}

impl Display for FlowRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// Namespace for the checks of single fields. The type has no values.
pub enum Checks {}

impl Checks {
    /// Checks a request id. Generates one if the text is empty.
    pub fn request_id(text: String) -> CheckResult<String> {
        if text.is_empty() {
            // The id begins with the time, as in a ULID: ascending ids need less work in the store.
            let ms = clock::now().as_millis().unsigned_abs();
            let entropy = rand::random::<u128>() >> 48;
            return Ok(format!("srv-{ms:012x}{entropy:020x}"));
        }
        Self::text("request_id", &text, REQUEST_ID_CHARS_MAX)?;
        Ok(text)
    }

    /// Checks that a text has at most `chars_max` characters and no control characters.
    pub fn text(field: &str, text: &str, chars_max: usize) -> CheckResult<()> {
        // Check the bytes first, to avoid counting the characters of a huge text.
        if text.len() > chars_max * 4 || text.chars().count() > chars_max {
            let reason = format!("is too long: at most {chars_max} characters are allowed");
            return Err(invalid(field, reason));
        }
        if text.chars().any(char::is_control) {
            return Err(invalid(field, "must be printable: no control characters"));
        }
        Ok(())
    }

    /// Checks the length of a list that has only a few useful items. Repeated and empty items are cheap to send, but not
    /// to keep, to copy or to search.
    pub fn short_list<T>(field: &str, items: &[T]) -> CheckResult<()> {
        if items.len() <= SHORT_LIST_ITEMS_MAX {
            return Ok(());
        }
        let count = items.len();
        let reason = format!(
            "has {count} items, at most {SHORT_LIST_ITEMS_MAX} are allowed: name each one only once"
        );
        Err(invalid(field, reason))
    }

    /// Checks the number of items in a resource, before the catalog copies and checks each of them.
    pub fn resource_items(resource: &v1::Resource) -> CheckResult<()> {
        let count = items_of_resource(resource);
        if count <= RESOURCE_ITEMS_MAX {
            return Ok(());
        }
        let reason = format!(
            "has {count} items in its lists and maps, at most {RESOURCE_ITEMS_MAX} are allowed: remove some"
        );
        Err(invalid("resource", reason))
    }

    /// Checks the reason that a client gives for a cancellation or a pause.
    pub fn reason(text: &str) -> CheckResult<()> {
        Self::text("reason", text, REASON_CHARS_MAX)
    }

    /// Parses an id. Returns `None` if the text is empty.
    pub fn optional_id<T: FromStr<Err = IdError>>(
        field: &str,
        text: &str,
    ) -> CheckResult<Option<T>> {
        let id = (!text.is_empty()).then(|| text.parse::<T>()).transpose();
        id.map_err(|error: IdError| invalid(field, error.to_string()))
    }

    /// Parses the id of an execution. Also returns the partition that stores the execution.
    pub fn execution<'a>(
        text: &str,
        node: &'a Node,
    ) -> CheckResult<(&'a PartitionHandle<Partition>, ExecutionId)> {
        let id: ExecutionId = text
            .parse()
            .map_err(|error| invalid("execution_id", format!("{error}")))?;
        Self::home(id, node)
    }

    /// Returns the partition that stores this execution. Rejects ids of partitions that do not exist.
    pub fn home(
        id: ExecutionId,
        node: &Node,
    ) -> CheckResult<(&PartitionHandle<Partition>, ExecutionId)> {
        let home = node.partition(id.partition());
        home.map(|home| (home, id))
            .ok_or(AskError::Rejected(Rejection::ExecutionNotFound(id)))
    }

    /// Parses the id or name of a flow.
    pub fn flow(field: &str, text: &str) -> CheckResult<FlowRef> {
        if text.is_empty() {
            return Err(invalid(field, "must be a flow's id or name"));
        }
        if text.starts_with(FlowId::PREFIX) {
            // If this is not a valid id, the text can still be a name.
            if let Ok(id) = text.parse() {
                return Ok(FlowRef::Id(id));
            }
        }
        let name = environment::split(text).map_or(text, |(name, _)| name);
        Self::text(field, name, FLOW_NAME_CHARS_MAX)?;
        Ok(FlowRef::Name(text.to_owned()))
    }

    /// Checks that the bytes are valid JSON.
    pub fn json(field: impl Display, bytes: &[u8]) -> CheckResult<()> {
        serde_json::from_slice::<IgnoredAny>(bytes)
            .map(|_| ())
            .map_err(|error| invalid(field.to_string(), format!("is not JSON: {error}")))
    }

    /// Checks a message from a client or a worker. `bytes_max` is the limit for its payload.
    pub fn message(
        field: impl Display,
        message: Message,
        bytes_max: usize,
    ) -> CheckResult<Message> {
        let message = Self::message_size(&field, message, bytes_max)?;
        Self::message_json(field, &message)?;
        Ok(message)
    }

    /// Checks only the size of a message, and gives it the default data if it has none.
    pub fn message_size(
        field: impl Display,
        mut message: Message,
        bytes_max: usize,
    ) -> CheckResult<Message> {
        if let Some(excess) = message.excess(bytes_max) {
            return Err(invalid(field.to_string(), format!("has {excess}")));
        }
        if message.data.is_empty() {
            message.data = Bytes::from_static(NO_DATA);
        }
        Ok(message)
    }

    /// Checks the JSON of a message that has passed [`message_size`](Self::message_size).
    pub fn message_json(field: impl Display, message: &Message) -> CheckResult<()> {
        Self::json(format_args!("{field}.data"), &message.data)?;
        if !message.metadata.is_empty() {
            let field = format!("{field}.metadata");
            Self::json(&field, &message.metadata)?;
            if message.metadata.trim_ascii_start().first() != Some(&b'{') {
                return Err(invalid(field, "must be a JSON object"));
            }
        }
        Ok(())
    }

    /// Checks a W3C trace context. Returns empty texts instead of invalid ones, as the standard requires.
    pub fn trace(context: v1::TraceContext) -> (String, String) {
        let v1::TraceContext {
            traceparent,
            tracestate,
        } = context;
        let is_parent = traceparent.len() >= 55
            && traceparent.len() <= TRACE_BYTES_MAX
            && traceparent
                .bytes()
                .all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        if !is_parent {
            return (String::new(), String::new());
        }
        let is_state = tracestate.len() <= TRACE_BYTES_MAX
            && tracestate
                .bytes()
                .all(|byte| (0x20..0x7f).contains(&byte) || byte == b'\t');
        (
            traceparent,
            if is_state { tracestate } else { String::new() },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason<T: std::fmt::Debug>(result: CheckResult<T>) -> String {
        result.expect_err("must be rejected").to_string()
    }

    #[test]
    fn request_id_is_generated_when_empty_and_rejected_when_invalid() {
        let first = Checks::request_id(String::new()).expect("an id");
        assert_ne!(first, Checks::request_id(String::new()).expect("an id"));
        assert_eq!(Checks::request_id("a-1".into()), Ok("a-1".into()));
        assert!(Checks::request_id("é".repeat(REQUEST_ID_CHARS_MAX)).is_ok());
        for bad in [
            "x".repeat(REQUEST_ID_CHARS_MAX + 1),
            "a\nb".into(),
            "\u{7f}".into(),
        ] {
            assert!(reason(Checks::request_id(bad)).starts_with("request_id: "));
        }
    }

    #[test]
    fn flow_reference_is_parsed_as_id_or_name() {
        let id = FlowId::default();
        assert_eq!(Checks::flow("flow", &id.to_string()), Ok(FlowRef::Id(id)));
        assert_eq!(
            Checks::flow("flow", "flw_x"),
            Ok(FlowRef::Name("flw_x".into()))
        );
        for bad in ["", "a\0b", &"n".repeat(FLOW_NAME_CHARS_MAX + 1)] {
            assert!(reason(Checks::flow("flow", bad)).starts_with("flow: "));
        }
    }

    #[test]
    fn message_is_rejected_when_too_large_or_not_json() {
        let message = |data: &'static [u8], metadata: &'static [u8]| Message {
            data: Bytes::from_static(data),
            metadata: Bytes::from_static(metadata),
            ..Message::default()
        };
        let check = |m| Checks::message("message", m, 10);
        assert_eq!(check(message(b"", b"")).expect("valid").data, NO_DATA);
        assert!(check(message(b"[1, null]", b"")).is_ok());
        assert!(check(message(b"1", b" {}")).is_ok());
        assert!(reason(check(message(b"{", b""))).starts_with("message.data: is not JSON"));
        assert!(reason(check(message(b"1 2", b""))).starts_with("message.data: "));
        assert!(reason(check(message(b"1", b"[]"))).starts_with("message.metadata: "));
        assert!(
            check(message(b"\"12345678\"", b"{}")).is_ok(),
            "metadata has its own limit"
        );
        assert!(reason(check(message(b"\"123456789\"", b"{}"))).contains("at most 10"));
    }

    #[test]
    fn deeply_nested_json_is_rejected() {
        let deep = "[".repeat(100_000);
        assert!(reason(Checks::json("data", deep.as_bytes())).starts_with("data: "));
    }

    #[test]
    fn invalid_trace_context_is_dropped() {
        let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let trace = |traceparent: &str, tracestate: &str| {
            Checks::trace(v1::TraceContext {
                traceparent: traceparent.into(),
                tracestate: tracestate.into(),
            })
        };
        assert_eq!(trace(parent, "a=b"), (parent.into(), "a=b".into()));
        assert_eq!(trace(parent, "a\n"), (parent.into(), String::new()));
        assert_eq!(trace("00-x", "a=b"), Default::default());
        assert_eq!(trace(&"0".repeat(100_000), ""), Default::default());
    }

    #[test]
    fn resource_with_too_many_items_is_rejected() {
        let check = |items: usize| {
            let role = v1::Role {
                permissions: vec![String::new(); items],
                ..v1::Role::default()
            };
            Checks::resource_items(&v1::Resource {
                spec: Some(role.into()),
                ..v1::Resource::default()
            })
        };
        assert!(check(RESOURCE_ITEMS_MAX).is_ok());
        assert!(reason(check(RESOURCE_ITEMS_MAX + 1)).starts_with("resource: "));
    }

    #[test]
    fn short_list_is_rejected_when_too_long() {
        assert!(Checks::short_list("states", &[1; SHORT_LIST_ITEMS_MAX]).is_ok());
        let long = Checks::short_list("states", &[1; SHORT_LIST_ITEMS_MAX + 1]);
        assert!(reason(long).starts_with("states: "));
    }
}
