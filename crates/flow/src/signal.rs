//! The name and the key of a signal, in `waitFor` and in the fields of a `signal` node.

use serde_json::Value;
use tidemill_expression::text_of_number;
use tidemill_rows::table::Message;
use tidemill_types::{Timestamp, limits::SIGNAL_TEXT_CHARS_MAX};

use crate::{
    Mapping,
    problem::code,
    read::fields::{Object, Reader},
};

/// The signal that a node sends or waits for.
#[derive(Clone, Debug)]
pub struct Signal {
    /// Its name, such as `paid`.
    pub name: String,
    /// Tells signals of the same name apart, such as by the number of an order. `None` means the empty key.
    key: Option<Mapping>,
    /// JSON pointer to the key in its node.
    pointer: String,
}

impl Signal {
    /// Reads the name under `name_key`, and `key`. Returns `None` if the object has no name.
    pub(crate) fn read(reader: &mut Reader, object: &Object<'_>, name_key: &str) -> Option<Self> {
        let name = reader.string(object, name_key)?;
        let has_length = (1..=SIGNAL_TEXT_CHARS_MAX).contains(&name.chars().count());
        if !has_length || name.contains("{%") || name.chars().any(char::is_control) {
            let message = format!(
                "must be a name of 1 to {SIGNAL_TEXT_CHARS_MAX} characters; expressions belong into `key`"
            );
            reader.error(object.at(name_key), code::INVALID_VALUE, message);
        }
        let pointer = object.at("key");
        let key = object
            .get("key")
            .map(|key| Mapping::read(reader, key, &pointer, &[]));
        Some(Self { name, key, pointer })
    }

    /// Returns whether the node has a `key`.
    #[must_use]
    pub const fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Returns the key for a message. The number 7 and the text "7" are the same key. Adds the work to `fuel`.
    ///
    /// # Errors
    /// The reason, if the expression fails or returns no key.
    pub fn key(&self, message: &Message, at: Timestamp, fuel: &mut u64) -> Result<String, String> {
        let Some(key) = &self.key else {
            return Ok(String::new());
        };
        match key.value(&self.pointer, (message, None), at, fuel)? {
            Some(Value::String(text))
                if (1..=SIGNAL_TEXT_CHARS_MAX).contains(&text.chars().count()) =>
            {
                Ok(text)
            }
            Some(Value::Number(number)) => Ok(text_of_number(&number)),
            _ => Err(format!(
                "{}: must return a number, or a text of 1 to {SIGNAL_TEXT_CHARS_MAX} characters",
                self.pointer
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn key_without_an_expression_gets_a_warning() {
        for (node, pointer) in [
            (
                "wait, function: message, waitFor: {signal: paid, key: KEY}",
                "/waitFor/key",
            ),
            (
                "signal, function: send, fields: {flow: b, name: paid, key: KEY}",
                "/fields/key",
            ),
        ] {
            for (key, count) in [("order.id", 1), ("'{% order.id %}'", 0)] {
                let node = node.replace("KEY", key);
                let text =
                    format!("{{name: a, graph: {{nodes: [{{id: a, componentId: {node}}}]}}}}");
                let problems = crate::validate(&crate::parse(&text).expect("a flow")[0]);
                assert_eq!(problems.len(), count, "{problems:?}");
                assert!(
                    problems
                        .iter()
                        .all(|problem| problem.pointer.ends_with(pointer))
                );
            }
        }
    }
}
