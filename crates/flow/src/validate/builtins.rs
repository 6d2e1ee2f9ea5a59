//! Validates the functions and fields of built-in components.

use serde_json::Value;
use tidemill_types::{
    credential::is_credential_header,
    flow::{FlowDuration, FlowNode},
};

use super::Checker;
use crate::builtin::Builtin;
use crate::compile::{WaitError, wait_of};
use crate::http::HttpPlan;
use crate::problem::{child, code};
use crate::read::quoted;
use crate::respond::Respond;

const LOG_LEVELS: [&str; 5] = ["trace", "debug", "info", "warn", "error"];
/// The variable with the fields of the node, which only the expressions of some components can read.
const FIELDS: &[&str] = &["fields"];

impl Checker {
    pub(super) fn check_builtin(&mut self, pointer: &str, node: &FlowNode) {
        let Some(builtin) = Builtin::from_component(&node.component_id) else {
            return;
        };
        if builtin.is_connector() {
            for problem in crate::connector::problems(builtin, node) {
                let pointer = pointer.to_owned() + &problem.pointer;
                self.error(&pointer, code::CONNECTOR, problem.message);
            }
            return;
        }
        let component = builtin.component();
        if builtin.functions().all(|known| node.function != known) {
            let message = format!(
                "the built-in component `{component}` has only the function `{}`",
                builtin
                    .functions()
                    .collect::<Vec<_>>()
                    .join("` and the function `")
            );
            self.error(&child(pointer, "function"), code::UNKNOWN_FUNCTION, message);
        }
        let fields = child(pointer, "fields");
        match builtin {
            Builtin::Transform => {
                self.check_transform(&child(&fields, "expression"), node);
                self.check_items(&child(&fields, "items"), node);
            }
            // `check_wait_for` checks this function.
            Builtin::Wait if node.function == crate::WAIT_MESSAGE => {}
            Builtin::Wait => self.check_wait(&fields, node),
            Builtin::Log => self.check_log(&fields, node),
            Builtin::Respond => self.check_respond(&fields, node),
            Builtin::Http => self.check_http(pointer, node),
            Builtin::Sql | Builtin::File | Builtin::Table | Builtin::Mail => {}
            Builtin::Subflow | Builtin::Signal => {
                for problem in crate::Subflow::read(node).1 {
                    let pointer = pointer.to_owned() + &problem.pointer;
                    self.error(&pointer, problem.code, problem.message);
                }
            }
        }
    }

    fn check_transform(&mut self, pointer: &str, node: &FlowNode) {
        match node.fields.get("expression") {
            None => self.error(
                pointer,
                code::MISSING,
                "`transform` needs `fields.expression`",
            ),
            Some(Value::String(text)) => {
                self.check_expression(pointer, text, FIELDS);
            }
            Some(_) => self.error(
                pointer,
                code::WRONG_TYPE,
                "must be a string that holds JSONata",
            ),
        }
    }

    /// Warns about `items` that have no effect. It is no error, because a `transform` may have any fields.
    fn check_items(&mut self, pointer: &str, node: &FlowNode) {
        let expression = node.fields.get("expression").and_then(Value::as_str);
        let is_read = expression.is_some_and(|text| text.contains("$fields"));
        let items = node.fields.get("items");
        if !is_read && !matches!(items, None | Some(Value::Null | Value::Bool(_))) {
            let message =
                "has no effect: write `items: true`, and let `expression` return the list";
            self.warning(pointer, code::WRONG_TYPE, message);
        }
    }

    fn check_wait(&mut self, fields: &str, node: &FlowNode) {
        match wait_of(node) {
            Ok((wait, expression)) => {
                if let Some(text) = expression {
                    let pointer = child(fields, "until");
                    if text.trim().parse::<chrono::NaiveDate>().is_ok() {
                        let message =
                            "a date needs a time and an offset, such as 2027-12-24T00:00:00Z";
                        self.error(&pointer, code::BARE_DATE, message);
                    } else {
                        self.check_expression(&pointer, text, &[]);
                    }
                }
                if let crate::plan::Wait::DurationMs(ms) = wait {
                    let duration = Some(FlowDuration::from_ms(ms));
                    self.check_duration(&child(fields, "duration"), duration);
                }
            }
            Err(WaitError::Missing) => {
                let message = "`wait` needs `fields.duration` or `fields.until`";
                self.error(fields, code::MISSING, message);
            }
            Err(WaitError::Both) => {
                let message = "`wait` takes `fields.duration` or `fields.until`, not both";
                self.error(fields, code::CONFLICT, message);
            }
            Err(WaitError::Duration(message)) => {
                self.error(&child(fields, "duration"), code::INVALID_VALUE, message);
            }
            Err(WaitError::Until) => {
                let message = "must be a string: an RFC 3339 instant or JSONata that gives one";
                self.error(&child(fields, "until"), code::WRONG_TYPE, message);
            }
        }
    }

    fn check_respond(&mut self, fields: &str, node: &FlowNode) {
        self.check_no_template(fields, node, "use `expression`");
        let (_, errors) = Respond::of_fields(&node.fields);
        for error in errors {
            let pointer = error
                .path
                .iter()
                .fold(fields.to_owned(), |pointer, key| child(&pointer, key));
            self.error(&pointer, error.code, error.message);
        }
        match node.fields.get("expression") {
            None | Some(Value::Null) => {}
            Some(Value::String(text)) => {
                self.check_expression(&child(fields, "expression"), text, FIELDS);
            }
            Some(_) => self.error(
                &child(fields, "expression"),
                code::WRONG_TYPE,
                "must be a string that holds JSONata",
            ),
        }
    }

    fn check_http(&mut self, pointer: &str, node: &FlowNode) {
        let has_connection = node.connection_name().is_some();
        match HttpPlan::read(&node.fields, node.wait_for.is_some()) {
            Err(problems) => {
                let name = quoted(&node.id);
                for problem in problems {
                    let message = format!("node {name}: {}", problem.message);
                    self.error(
                        &(pointer.to_owned() + &problem.pointer),
                        problem.code,
                        message,
                    );
                }
                return;
            }
            Ok(plan) if plan.needs_connection() && !has_connection => {
                let message = format!(
                    "node {} has no address: name a `connection`, or write a whole `url` into `fields`",
                    quoted(&node.id)
                );
                self.error(&child(pointer, "connection"), code::MISSING, message);
            }
            Ok(plan) if !plan.needs_connection() && has_connection => {
                let message = format!(
                    "node {}: with a connection, write the `path` below its base URL instead",
                    quoted(&node.id)
                );
                self.error(
                    &(pointer.to_owned() + "/fields/url"),
                    code::CONFLICT,
                    message,
                );
            }
            Ok(_) => {}
        }
        let headers = node.fields.get("headers").and_then(Value::as_object);
        for (name, value) in headers.into_iter().flatten() {
            if name.eq_ignore_ascii_case("content-type") {
                self.check_text_body(pointer, node, value.as_str().unwrap_or_default());
            }
            let is_literal = value.as_str().is_some_and(|text| !text.contains("{%"));
            if is_literal && is_credential_header(name) {
                self.warning(
                    &child(&(pointer.to_owned() + "/fields/headers"), name),
                    code::HEADER_NOT_ALLOWED,
                    "everybody who sees the flow can read this: put keys and tokens into a connection",
                );
            }
        }
    }

    /// Warns about a body with a syntax that is put together as a text. One expression for the whole body is its author's matter.
    fn check_text_body(&mut self, pointer: &str, node: &FlowNode, content_type: &str) {
        let body = node.fields.get("body").and_then(Value::as_str);
        let body = body.unwrap_or_default().trim();
        let is_whole = body.rfind("{%") == Some(0) && body.ends_with("%}");
        let content_type = content_type.to_ascii_lowercase();
        let advice = [
            ("json", "an object in `body`"),
            ("xml", "`xml`"),
            ("urlencoded", "`form`"),
        ];
        let advice = advice.iter().find(|(kind, _)| content_type.contains(kind));
        if let Some((_, advice)) = advice.filter(|_| body.contains("{%") && !is_whole) {
            let message = format!(
                "values in a text are not escaped, so they can add fields to this body: use {advice}"
            );
            self.warning(
                &(pointer.to_owned() + "/fields/body"),
                code::EXPRESSION,
                message,
            );
        }
    }

    /// Warns about expressions that are not evaluated, because only `http` has them in its fields.
    fn check_no_template(&mut self, fields: &str, node: &FlowNode, advice: &str) {
        for (key, value) in &node.fields {
            if key != "expression" && value.to_string().contains("{%") {
                let message = format!("`{{% … %}}` is not evaluated here: {advice}");
                self.warning(&child(fields, key), code::EXPRESSION, message);
            }
        }
    }

    fn check_log(&mut self, fields: &str, node: &FlowNode) {
        let advice = "the server log never contains data of messages";
        self.check_no_template(fields, node, advice);
        if let Some(level) = node.fields.get("level")
            && !level
                .as_str()
                .is_some_and(|level| LOG_LEVELS.contains(&level))
        {
            let message = format!("must be one of {}", LOG_LEVELS.join(", "));
            self.error(&child(fields, "level"), code::INVALID_VALUE, message);
        }
    }
}
