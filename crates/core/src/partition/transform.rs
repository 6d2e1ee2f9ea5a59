//! Evaluates the expressions of `transform` steps.

use bytes::Bytes;
use serde_json::Value;
use tidemill_expression::{Expression, Selection, lost_integer, with_budget};
use tidemill_flow::{DOCUMENT_BUDGET, MessageVariables, mapping_limits};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::{
    Timestamp,
    limits::{COMPLETION_BYTES_MAX, STEP_FAN_OUT_MAX, TRANSFORM_FUEL_MAX},
};

use super::{
    budget::fuel_of_bytes,
    routing::{parse, provide},
    steps::error,
};

/// Why an expression has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpressionProblem {
    /// Description for people.
    pub message: String,
    /// Place of the problem in the expression, in characters. `None` if the expression is valid but has failed.
    pub position: Option<usize>,
}

/// Evaluates an expression on a message exactly as a `transform` step would. `None` means that the expression selected no
/// item, which ends the path after such a step, or returned nothing for another reason, which fails the step.
///
/// # Errors
/// If the expression or the message is invalid, or if the expression fails.
pub fn try_expression(
    text: &str,
    message: &Message,
    fields: &Value,
    now: Timestamp,
) -> Result<Option<Value>, ExpressionProblem> {
    let (parsed, _) = with_budget(DOCUMENT_BUDGET, || Expression::parse(text));
    let expression = parsed.map_err(|problem| ExpressionProblem {
        message: problem.message,
        position: Some(problem.position),
    })?;
    match evaluate(&expression, message, fields, now, &mut 0) {
        Ok(Selection::Value(value)) => Ok(Some(value)),
        Ok(Selection::NoItem | Selection::Nothing) => Ok(None),
        Err(failure) => Err(ExpressionProblem {
            message: failure.message,
            position: None,
        }),
    }
}

/// Evaluates the expression of a `transform` step on its message.
pub(super) fn evaluate(
    expression: &Expression,
    message: &Message,
    fields: &Value,
    now: Timestamp,
    fuel: &mut u64,
) -> Result<Selection, ErrorRow> {
    let data = parse(&message.data, fuel)?;
    let mut variables = MessageVariables::default();
    provide(&mut variables, expression, message, fuel)?;
    let mut limits = mapping_limits(now);
    // All other work of the partition waits while the expression runs. The worst case is about 0.1 s.
    limits.steps = TRANSFORM_FUEL_MAX;
    limits.input_is_rounded = lost_integer(&message.data).is_some() || variables.is_rounded();
    let mut bindings = variables.bindings();
    if expression.mentions("fields") {
        bindings.push(("fields", fields));
    }
    expression
        .select(&data, &bindings, &limits, fuel)
        .map_err(|reason| error("EXPRESSION_FAILED", reason.to_string(), true))
}

/// Returns a message for each item of a result. A single value is one item, because JSONata returns a computed list of one
/// item without its brackets. The messages have the headers and the metadata of `input`, but not its attachments: each
/// message would store them again.
pub(super) fn items(
    result: Value,
    input: &Message,
    fuel: &mut u64,
) -> Result<Vec<Message>, ErrorRow> {
    let items = match result {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        item => vec![item],
    };
    let count = items.len();
    if count > STEP_FAN_OUT_MAX {
        let reason = format!(
            "the expression returned {count} items, at most {STEP_FAN_OUT_MAX} are allowed; return fewer, or lists of several items"
        );
        return Err(error("FAN_OUT_LIMIT", reason, true));
    }
    let mut messages = Vec::with_capacity(count);
    let mut bytes = 0;
    for item in items {
        let message = Message {
            data: Bytes::from(item.to_string()),
            headers: input.headers.clone(),
            metadata: input.metadata.clone(),
            ..Message::default()
        };
        let size = message.stored_len();
        *fuel += fuel_of_bytes(size);
        bytes += size;
        if bytes > COMPLETION_BYTES_MAX {
            let reason = format!(
                "the messages of the {count} items, each with the headers and the metadata, have more than {COMPLETION_BYTES_MAX} bytes in total, which is the limit; return fewer or smaller items"
            );
            return Err(error("MESSAGE_TOO_LARGE", reason, true));
        }
        messages.push(message);
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn expression_is_tried_with_the_whole_message_and_the_fields_of_its_node() {
        let fields = json!({"factor": 3});
        let message = Message {
            data: r#"{"a": 2}"#.into(),
            headers: [("x-topic".to_owned(), "paid".to_owned())].into(),
            ..Message::default()
        };
        let tried = |text| try_expression(text, &message, &fields, Timestamp::default());
        assert_eq!(tried("a * $fields.factor"), Ok(Some(json!(6))));
        assert_eq!(tried("$headers.`x-topic`"), Ok(Some(json!("paid"))));
        assert_eq!(tried("b"), Ok(None));
        let invalid = tried("a *").expect_err("invalid");
        assert!(invalid.position.is_some(), "{invalid:?}");
        let failed = tried("$error('no')").expect_err("failed");
        assert_eq!(failed.position, None, "{failed:?}");
        let broken = Message {
            data: "{".into(),
            ..Message::default()
        };
        let not_json = try_expression("a", &broken, &fields, Timestamp::default());
        assert!(not_json.expect_err("no data").message.contains("not JSON"));
    }
}
