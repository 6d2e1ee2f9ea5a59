//! Validates and compiles `label` of a flow, and computes the label of an execution.

use serde_json::Value;
use tidemill_rows::table::Message;
use tidemill_types::{Timestamp, flow::FlowDocument, limits::EXECUTION_LABEL_CHARS_MAX};

use crate::{
    Mapping,
    canonical::canonical_value,
    problem::{Problem, code},
    read::fields::Reader,
};

const POINTER: &str = "/label";

/// The compiled `label` of a flow.
#[derive(Clone, Debug)]
pub struct Label(Mapping);

impl Label {
    pub(crate) fn new(text: &str) -> Self {
        Self::read(&mut Reader::default(), text)
    }

    fn read(reader: &mut Reader, text: &str) -> Self {
        Self(Mapping::read(reader, &Value::from(text), POINTER, &[]))
    }

    /// Returns the label for a first message, as one line. Adds the work to `fuel`.
    ///
    /// The label is empty if an expression fails, because a message without a label must still run.
    pub fn of(&self, message: &Message, at: Timestamp, fuel: &mut u64) -> String {
        let text = match self.0.value(POINTER, (message, None), at, fuel) {
            Err(_) | Ok(None | Some(Value::Null)) => return String::new(),
            Ok(Some(Value::String(text))) => text,
            Ok(Some(other)) => canonical_value(&other),
        };
        let shown = |found: char| if found.is_control() { ' ' } else { found };
        let start = text.trim().chars().take(EXECUTION_LABEL_CHARS_MAX);
        start.map(shown).collect()
    }
}

/// Returns the problems of a document's `label`.
pub(crate) fn check(doc: &FlowDocument) -> Vec<Problem> {
    let mut reader = Reader::default();
    if let Some(text) = &doc.label {
        Label::read(&mut reader, text);
        if !text.contains("{%") {
            let message = "has no expression, so all executions would have the same label: write it like \"order {% id %}\", or use `labels` for the flow itself";
            reader.error(POINTER.to_owned(), code::INVALID_VALUE, message);
        }
    }
    reader.problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{canonical_json, compile, newest_part, parse, validate};

    fn document(label: &str) -> FlowDocument {
        let graph = "graph: {nodes: [{id: a, componentId: w, function: f}]}";
        let text = format!("label: \"{label}\"\n{graph}");
        parse(&text).expect("readable").remove(0)
    }

    fn label(text: &str, data: &Value) -> String {
        let message = Message {
            data: data.to_string().into(),
            ..Message::default()
        };
        let label = compile(&document(text)).expect("valid").label;
        let label = label.expect("a label");
        label.of(&message, Timestamp::default(), &mut 0)
    }

    #[test]
    fn label_is_one_short_line() {
        assert_eq!(label("order {% id %}", &json!({"id": 7})), "order 7");
        assert_eq!(label("{% id %}", &json!({"id": 7})), "7");
        assert_eq!(label("{% id %}", &json!({"id": " a\n\u{1b}b"})), "a  b");
        let long = label("{% id %}", &json!({"id": "ä".repeat(500)}));
        assert_eq!(long, "ä".repeat(EXECUTION_LABEL_CHARS_MAX));
    }

    #[test]
    fn label_is_empty_if_its_expression_fails_or_finds_nothing() {
        assert_eq!(label("{% id %}", &json!({})), "");
        assert_eq!(label("{% id + 1 %}", &json!({"id": "x"})), "");
    }

    #[test]
    fn label_needs_a_valid_expression_and_a_level() {
        for text in ["sales", "{% id + %}"] {
            assert_eq!(validate(&document(text))[0].pointer, POINTER);
        }
        let valid = document("{% id %}");
        assert_eq!(newest_part(&valid).expect("new").pointer, POINTER);
        assert_eq!(parse(&canonical_json(&valid)), Ok(vec![valid]));
    }
}
