//! The parts of a message that the expressions of a flow can read. The data is their context, and variables contain
//! the rest.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use tidemill_expression::{Expression, Limits, function_names, lost_integer};
use tidemill_rows::table::Message;
use tidemill_types::Timestamp;

use super::read::nearest;
use crate::webhook::ATTACHMENT;

/// The variables that every expression in a flow can read, without their `$`.
pub const MESSAGE_VARIABLES: [&str; 4] = ["attachments", "headers", "metadata", "query"];

/// The variables of one message. Most expressions use none of them, so each one is created for the first expression
/// that mentions it.
#[derive(Debug, Default)]
pub struct MessageVariables {
    values: Vec<(&'static str, Value)>,
    is_rounded: bool,
}

impl MessageVariables {
    /// Creates the variables that an expression mentions. Returns the number of bytes that this has read.
    ///
    /// # Errors
    /// The metadata is not JSON.
    pub fn provide(
        &mut self,
        expression: &Expression,
        message: &Message,
    ) -> serde_json::Result<usize> {
        let mut bytes = 0;
        for name in MESSAGE_VARIABLES {
            if !expression.mentions(name) || self.values.iter().any(|(known, _)| *known == name) {
                continue;
            }
            let value = match name {
                "attachments" => {
                    let metadata = metadata_of(message)?;
                    bytes += message.metadata.len() + message.attachments.len() * NAME_BYTES;
                    attachments_of(message, &metadata)
                }
                "headers" => {
                    let headers = message.headers.iter();
                    bytes += headers.map(|(n, v)| n.len() + v.len()).sum::<usize>();
                    json!(message.headers)
                }
                name => {
                    bytes += message.metadata.len();
                    self.is_rounded |= lost_integer(&message.metadata).is_some();
                    let mut metadata = metadata_of(message)?;
                    if name == "query" {
                        let query = metadata.get_mut("query").map(Value::take);
                        query.unwrap_or_else(|| json!({}))
                    } else {
                        metadata
                    }
                }
            };
            self.values.push((name, value));
        }
        Ok(bytes)
    }

    /// Returns the variables created so far, for an evaluation.
    pub fn bindings(&self) -> Vec<(&str, &Value)> {
        let values = self.values.iter();
        values.map(|(name, value)| (*name, value)).collect()
    }

    /// Returns whether an integer in a variable has lost digits. See [`tidemill_expression::Limits::input_is_rounded`].
    pub fn is_rounded(&self) -> bool {
        self.is_rounded
    }
}

/// Returns the limits of expressions that map whole messages. They are lower than those of [`Limits::transform`],
/// because many steps run on the same leader or node.
pub fn mapping_limits(now: Timestamp) -> Limits {
    const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
    // A build without optimisation needs about 6 KiB of stack for each level, and a thread has 2 MiB.
    const DEPTH_MAX: u32 = 150;
    let mut limits = Limits::transform().at(now.as_millis());
    limits.memory_bytes = MEMORY_BYTES_MAX;
    limits.depth = DEPTH_MAX;
    limits
}

/// Returns an error message if an expression reads a variable that has no value. Besides the variables of every
/// expression, this one can read those in `more`.
pub(super) fn unknown_variable(expression: &Expression, more: &[&str]) -> Option<String> {
    let mut known = MESSAGE_VARIABLES.to_vec();
    known.extend_from_slice(more);
    let (name, position) = expression
        .free_variables()
        .filter(|(name, _)| !known.contains(name))
        .min_by_key(|(_, position)| *position)?;
    let mut similar = known.clone();
    for function in function_names() {
        similar.push(function);
    }
    let hint = match nearest(name, &similar) {
        Some(nearest) => format!(": did you mean `${nearest}`? Known here: "),
        None => "; known here: ".to_owned(),
    };
    known.sort_unstable();
    Some(format!(
        "unknown variable `${name}` at character {position}{hint}${}",
        known.join(", $")
    ))
}

/// Assumed length of an attachment's name, in bytes.
const NAME_BYTES: usize = 64;

/// Returns the metadata of a message. Empty metadata is an empty object.
pub(super) fn metadata_of(message: &Message) -> serde_json::Result<Value> {
    if message.metadata.is_empty() {
        return Ok(json!({}));
    }
    serde_json::from_slice(&message.metadata)
}

/// Returns the size of each attachment, and what the metadata says about it, such as the type of an uploaded file.
fn attachments_of(message: &Message, metadata: &Value) -> Value {
    let describe = |(name, bytes): (&String, &Bytes)| {
        let mut about = match &metadata["attachments"][name.as_str()] {
            Value::Object(about) => about.clone(),
            _ => Map::new(),
        };
        if let Some(kind) = type_of(message, metadata, name) {
            about.insert("type".to_owned(), Value::from(kind));
        }
        about.insert("size".to_owned(), Value::from(bytes.len()));
        (name.clone(), Value::Object(about))
    };
    Value::Object(message.attachments.iter().map(describe).collect())
}

/// Returns the type of an attachment, such as `image/png`. `None` if the message does not say it.
pub(super) fn attachment_type(message: &Message, metadata: &Value, name: &str) -> Option<String> {
    let kind = type_of(message, metadata, name)?;
    // The type becomes a header. Line breaks could begin another one.
    let is_printable = kind.bytes().all(|byte| (0x20..0x7f).contains(&byte));
    is_printable.then(|| kind.to_owned())
}

fn type_of<'m>(message: &'m Message, metadata: &'m Value, name: &str) -> Option<&'m str> {
    let known = metadata["attachments"][name]["type"].as_str();
    // The body of a request is the attachment `payload`, so its type is that of the request.
    let header = message.headers.get("content-type");
    let of_request = header.filter(|_| name == ATTACHMENT);
    known.or(of_request.map(String::as_str))
}

/// Combines the messages of a step with `join: all` into one. Its data is the list of their data. If several messages
/// have the same header, the last one counts. For attachments, see [`joined_attachments`].
pub fn joined_message(messages: impl IntoIterator<Item = Message>) -> Message {
    let mut all = Message::default();
    let mut data = vec![b'['];
    let mut attachments = Vec::new();
    for message in messages {
        if data.len() > 1 {
            data.push(b',');
        }
        data.extend_from_slice(if message.data.is_empty() {
            b"null"
        } else {
            &message.data
        });
        all.headers.extend(message.headers);
        attachments.push(message.attachments);
    }
    data.push(b']');
    all.data = data.into();
    all.attachments = joined_attachments(attachments);
    all
}

/// Combines the attachments of several messages. Different files with the same name all get the number of their message,
/// such as `payload-1`. So a step that expects a single file fails, and does not take one of them by chance.
pub fn joined_attachments(
    of_messages: impl IntoIterator<Item = BTreeMap<String, Bytes>>,
) -> BTreeMap<String, Bytes> {
    let mut by_name: BTreeMap<String, Vec<(usize, Bytes)>> = BTreeMap::new();
    for (at, attachments) in of_messages.into_iter().enumerate() {
        for (name, file) in attachments {
            by_name.entry(name).or_default().push((at + 1, file));
        }
    }
    let (mut all, mut numbered) = (BTreeMap::new(), Vec::new());
    for (name, files) in by_name {
        if files.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            all.insert(name, files[0].1.clone());
        } else {
            // The ending of a name tells the type of its file.
            let (stem, ending) = name.split_at(name.find('.').unwrap_or(name.len()));
            let renamed = |(number, file)| (format!("{stem}-{number}{ending}"), file);
            numbered.extend(files.into_iter().map(renamed));
        }
    }
    for (mut name, file) in numbered {
        while all.contains_key(&name) {
            name.push('-');
        }
        all.insert(name, file);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message() -> Message {
        Message {
            data: Bytes::from_static(b"{}"),
            headers: [
                ("content-type", "image/png"),
                ("x-shop-topic", "orders/paid"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
            attachments: [("payload", "12345"), ("b.txt", "12")]
                .map(|(name, bytes)| (name.to_owned(), Bytes::from(bytes)))
                .into(),
            metadata: Bytes::from_static(
                br#"{"method": "POST", "query": {"page": "2"}, "attachments": {"b.txt": {"type": "text/plain"}}}"#,
            ),
        }
    }

    fn evaluate(source: &str, message: &Message) -> Option<Value> {
        let expression = Expression::parse(source).expect(source);
        let mut variables = MessageVariables::default();
        variables.provide(&expression, message).expect("JSON");
        let limits = tidemill_expression::Limits::default();
        let found = expression.evaluate(&json!({}), &variables.bindings(), &limits);
        found.expect(source)
    }

    #[test]
    fn join_loses_no_file() {
        let mut other = message();
        other
            .attachments
            .insert("payload".to_owned(), "other".into());
        other
            .attachments
            .insert("payload-1".to_owned(), "third".into());
        let all = joined_message([message(), other.clone()]).attachments;
        let expected = [
            ("b.txt", "12"),
            ("payload-1", "third"),
            ("payload-1-", "12345"),
            ("payload-2", "other"),
        ];
        assert_eq!(
            all,
            expected
                .map(|(name, file)| (name.to_owned(), Bytes::from(file)))
                .into()
        );
        other.attachments.insert("b.txt".to_owned(), "other".into());
        let all = joined_message([message(), other]).attachments;
        assert_eq!(all["b-2.txt"], "other");
    }

    #[test]
    fn expressions_read_every_part_of_a_message() {
        for (source, expected) in [
            ("$headers.`x-shop-topic`", json!("orders/paid")),
            ("$headers.`X-Shop-Topic`", json!("orders/paid")),
            ("$merge([$headers]).`X-Shop-Topic`", json!("orders/paid")),
            ("$query.page", json!("2")),
            ("$metadata.method", json!("POST")),
            (
                "$attachments.payload",
                json!({"type": "image/png", "size": 5}),
            ),
            (
                "$attachments.`b.txt`",
                json!({"type": "text/plain", "size": 2}),
            ),
            ("$keys($attachments)", json!(["b.txt", "payload"])),
            (
                "[$headers, $metadata, $query, $attachments] ~> $count()",
                json!(4),
            ),
        ] {
            assert_eq!(evaluate(source, &message()), Some(expected), "{source}");
        }
        let empty = Message::default();
        for variable in MESSAGE_VARIABLES {
            let found = evaluate(&format!("${variable}"), &empty);
            assert_eq!(found, Some(json!({})), "{variable}");
        }
    }

    #[test]
    fn only_mentioned_variables_are_created() {
        let mut variables = MessageVariables::default();
        let mut provide = |source: &str| {
            let expression = Expression::parse(source).expect(source);
            let bytes = variables.provide(&expression, &message()).expect("JSON");
            (bytes > 0, variables.bindings().len())
        };
        assert_eq!(provide("amount > 5 and headers.a = $string(1)"), (false, 0));
        assert_eq!(provide("$query.a = 1"), (true, 1));
        assert_eq!(provide("$query.b = 1"), (false, 1));
        assert_eq!(provide("$query.b = $headers.b"), (true, 2));
    }

    #[test]
    fn joined_message_has_the_data_of_all_messages_in_a_list() {
        let other = Message {
            data: Bytes::from_static(b"7"),
            headers: [("x-shop-topic".to_owned(), "other".to_owned())].into(),
            ..Message::default()
        };
        let joined = joined_message([message(), Message::default(), other]);
        assert_eq!(joined.data, "[{},null,7]");
        assert_eq!(joined.headers["x-shop-topic"], "other");
        assert_eq!(joined.attachments.len(), 2);
        assert_eq!(joined_message([]).data, "[]");
    }
}
