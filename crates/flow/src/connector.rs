//! The fields of connectors: the built-in components that reach databases, files and mail servers.
//!
//! `functions.rs` declares them. This file checks what a document can show, and evaluates the expressions. The connector checks
//! the values when its step runs.

mod functions;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use tidemill_expression::{Part, lost_integer};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::{
    Timestamp,
    flow::FlowNode,
    limits::{COMPLETION_BYTES_MAX, FLOW_NAME_CHARS_MAX, STEP_FAN_OUT_MAX},
};

pub use self::functions::component_of;
pub(crate) use self::functions::functions;
use self::functions::{Effect, Function, Kind, Spec};
pub use self::unread::{UNREAD_FILE, unread_file};
use crate::{
    Builtin,
    http::{
        field::Field,
        scope::{Invalid, Scope},
    },
    problem::{Problem, code},
    read::fields::{Object, Reader},
};

/// Code of the error if a field has no usable value for a message. Nothing has happened.
pub const FIELD_INVALID: &str = "FIELD_INVALID";
/// Code of the error if the result cannot be turned into messages. The connector has done its work.
pub const RESULT_INVALID: &str = "RESULT_INVALID";
/// Code of the error if `failWhen` is true. The connector has done its work.
pub const FAIL_WHEN: &str = "FAIL_WHEN";

/// The compiled fields of a connector's node.
#[derive(Debug)]
pub struct ConnectorPlan {
    function: &'static Function,
    given: Vec<(&'static Spec, Field)>,
    output: Option<Field>,
    fail_when: Option<Field>,
    has_items: bool,
    /// The node has `idempotent: true`, or that is the default of its function.
    pub is_idempotent: bool,
}

/// Returns the problems of a connector's node. Their pointers are relative to the node.
pub(crate) fn problems(component: Builtin, node: &FlowNode) -> Vec<Problem> {
    let mut reader = Reader::default();
    let plan = ConnectorPlan::read(&mut reader, component, &node.function, &node.fields);
    let Some(plan) = plan else {
        return reader.problems;
    };
    let needs_connection = component != Builtin::Table || plan.has("path");
    if needs_connection != node.connection_name().is_some() {
        let message = match needs_connection {
            true => "is missing: name the connection with the address",
            false => {
                "is only needed to read a file: write its `path` into `fields`, or remove the connection"
            }
        };
        reader.error("/connection".to_owned(), code::MISSING, message);
    }
    reader.problems
}

/// Returns the name of the connection that the fields of a node name besides its own: the target of a copy.
#[must_use]
pub fn second_connection<'a>(component: &str, to: Option<&'a Value>) -> Option<&'a str> {
    let to = to.filter(|_| component == Builtin::File.component())?;
    to.get("connection")?.as_str()
}

fn present(value: Option<Value>) -> Result<Value, Invalid> {
    let nothing = "the expression returned nothing: add `?? null` if the value is optional";
    value.ok_or_else(|| Invalid::new(nothing))
}

/// Returns the value of a path, or of an object with paths. Data inside a text must not lead to other files than its author
/// has meant: it cannot add a folder, or widen a pattern.
fn paths(field: &Field, is_pattern: bool, scope: &mut Scope<'_>) -> Result<Option<Value>, Invalid> {
    match field {
        Field::Text(template) if template.only_expression().is_none() => {
            let mut path = String::new();
            for part in template.parts() {
                match part {
                    Part::Text(text) => path.push_str(text),
                    Part::Expression(expression) => {
                        let value = scope.text(expression)?;
                        let widens = is_pattern && (value.is_empty() || value.contains(['*', '?']));
                        if widens || value.contains('/') {
                            let what = if widens {
                                "be empty, or contain `*` or `?`"
                            } else {
                                "contain `/`"
                            };
                            return Err(Invalid::new(format!(
                                "a value inside this path must not {what}: if you trust the data, write the whole path as one expression"
                            )));
                        }
                        path.push_str(&value);
                    }
                }
            }
            Ok(Some(Value::String(path)))
        }
        Field::Object(members) => {
            let mut values = Map::new();
            for (name, member) in members {
                let value = paths(member, is_pattern, scope).map_err(|error| error.below(name))?;
                values.extend(value.map(|value| (name.clone(), value)));
            }
            Ok(Some(Value::Object(values)))
        }
        _ => field.value(scope),
    }
}

impl ConnectorPlan {
    /// Compiles the `fields` of a node, as JSON.
    ///
    /// # Errors
    /// The first problem of the fields. `flow validate` finds all of them.
    pub fn compile(component: Builtin, function: &str, fields: &[u8]) -> Result<Self, ErrorRow> {
        let fields: Map<String, Value> = serde_json::from_slice(fields).unwrap_or_default();
        let mut reader = Reader::default();
        let plan = Self::read(&mut reader, component, function, &fields);
        let first = reader.problems.into_iter().next();
        plan.filter(|_| first.is_none()).ok_or_else(|| ErrorRow {
            code: FIELD_INVALID.to_owned(),
            message: first.map_or_else(String::new, |problem| {
                format!("{}: {}", problem.pointer, problem.message)
            }),
            details: Bytes::new(),
            fatal: true,
        })
    }

    fn read(
        reader: &mut Reader,
        component: Builtin,
        name: &str,
        fields: &Map<String, Value>,
    ) -> Option<Self> {
        let Some(function) = functions(component).iter().find(|one| one.name == name) else {
            let names: Vec<&str> = component.functions().collect();
            let (component, names) = (component.component(), names.join(", "));
            let message =
                format!("the built-in component `{component}` has only these functions: {names}");
            reader.error("/function".to_owned(), code::UNKNOWN_FUNCTION, message);
            return None;
        };
        let fields = Object {
            map: fields,
            pointer: "/fields".to_owned(),
        };
        let mut common = vec!["output", "failWhen"];
        common.extend(matches!(function.effect, Effect::Lists { .. }).then_some("items"));
        common.extend(
            matches!(function.effect, Effect::Sets | Effect::Changes { .. })
                .then_some("idempotent"),
        );
        check(reader, &fields, function.fields, &common);
        let mut field = |key: &str, variables: &[&str]| {
            Some(Field::read(
                reader,
                fields.get(key)?,
                &fields.at(key),
                variables,
            ))
        };
        let given = function.fields.iter();
        let given = given.filter_map(|spec| Some((spec, field(spec.name, &[])?)));
        let plan = Self {
            function,
            given: given.collect(),
            output: field("output", &["response"]),
            fail_when: field("failWhen", &["response"]),
            has_items: reader.boolean(&fields, "items").unwrap_or_default(),
            is_idempotent: reader
                .boolean(&fields, "idempotent")
                .unwrap_or(function.effect == Effect::Sets),
        };
        if plan
            .fail_when
            .as_ref()
            .is_some_and(|field| !matches!(field, Field::Text(_)))
        {
            let message = "must be an expression, such as \"{% $count($response.body) = 0 %}\"";
            reader.error(fields.at("failWhen"), code::WRONG_TYPE, message);
        }
        Some(plan)
    }

    fn has(&self, name: &str) -> bool {
        self.given.iter().any(|(spec, _)| spec.name == name)
    }

    /// Returns whether the node returns each item once, over all executions.
    #[must_use]
    pub fn keeps_place(&self) -> bool {
        self.has("new")
    }

    /// Returns whether a step may be followed by another one for the next page.
    #[must_use]
    pub fn has_pages(&self) -> bool {
        self.keeps_place() || self.function.has_pages()
    }

    /// Returns whether a step can be repeated without harm, whatever its connection is.
    #[must_use]
    pub fn is_harmless(&self) -> bool {
        match self.function.effect {
            Effect::Lists { .. } | Effect::Repeats => true,
            Effect::Sets => self.is_idempotent,
            Effect::Changes { unless } => {
                self.is_idempotent || unless.is_some_and(|key| self.has(key))
            }
        }
    }

    /// Returns the fields with their values for a message. `at` is the time that the expressions see.
    ///
    /// # Errors
    /// A field has no value. The error is fatal and names the field.
    pub fn fields(&self, message: &Message, at: Timestamp) -> Result<Value, ErrorRow> {
        let mut scope = Scope::at(message, at);
        let mut values = Map::new();
        for (spec, field) in &self.given {
            let value = match spec.kind {
                Kind::List => field.items(&mut scope).map(Value::Array),
                Kind::Members => field
                    .all_members(&mut scope)
                    .map(|all| Value::Object(all.into_iter().collect())),
                Kind::Object(_) if spec.name == "to" => {
                    paths(field, false, &mut scope).and_then(present)
                }
                _ if spec.name == "path" => {
                    paths(field, self.function.name == "list", &mut scope).and_then(present)
                }
                _ => field.value(&mut scope).and_then(present),
            };
            let value =
                value.map_err(|invalid| invalid.below(spec.name).into_error(FIELD_INVALID))?;
            // The connector would take this for a node without the field, and use another file.
            if value.is_null() && ["path", "ifUnchanged"].contains(&spec.name) {
                return Err(Invalid::new("is null")
                    .below(spec.name)
                    .into_error(FIELD_INVALID));
            }
            values.insert(spec.name.to_owned(), value);
        }
        Ok(Value::Object(values))
    }

    /// Turns the result of a connector into the messages of its step.
    ///
    /// # Errors
    /// `failWhen` is true, or an expression fails. Both errors are fatal.
    pub fn messages(
        &self,
        (message, at): (&Message, Timestamp),
        body: Value,
        attachments: BTreeMap<String, Bytes>,
    ) -> Result<Vec<Message>, ErrorRow> {
        let invalid = |invalid: Invalid| ErrorRow {
            message: format!("the step has done its work, but {invalid}"),
            ..invalid.into_error(RESULT_INVALID)
        };
        let mut scope = Scope::at(message, at);
        if self.output.is_some() || self.fail_when.is_some() {
            let is_rounded = lost_integer(body.to_string().as_bytes()).is_some();
            scope.set_response(json!({ "body": body }), is_rounded);
        }
        if let Some(condition) = &self.fail_when {
            let is_true = condition.value(&mut scope).and_then(|value| {
                let flag = value.as_ref().and_then(Value::as_bool);
                flag.ok_or_else(|| Invalid::new("must return true or false"))
            });
            if is_true.map_err(|error| invalid(error.below("failWhen")))? {
                let reason = Invalid::new("is true for its result").below("failWhen");
                return Err(ErrorRow {
                    code: FAIL_WHEN.to_owned(),
                    ..invalid(reason)
                });
            }
        }
        let items = match body {
            Value::Array(items) if self.has_items || (items.is_empty() && self.keeps_place()) => {
                items
            }
            body => vec![body],
        };
        if items.len() > STEP_FAN_OUT_MAX {
            let reason = format!("there are more than {STEP_FAN_OUT_MAX}, which is the limit");
            return Err(invalid(Invalid::new(reason).below("items")));
        }
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for mut item in items {
            if let Some(output) = &self.output {
                scope.set_response_body(item);
                item = output
                    .required(&mut scope)
                    .map_err(|error| invalid(error.below("output")))?;
            }
            let data = Bytes::from(item.to_string());
            // Each message may contain the same large value.
            bytes += data.len();
            if bytes > COMPLETION_BYTES_MAX {
                let reason = format!(
                    "the messages have more than {COMPLETION_BYTES_MAX} bytes, which is the limit"
                );
                return Err(invalid(Invalid::new(reason).below("output")));
            }
            messages.push(Message {
                data,
                attachments: attachments.clone(),
                ..Message::default()
            });
        }
        Ok(messages)
    }
}

/// Reports the problems of an object with these fields. It may also have the keys in `others`.
fn check(reader: &mut Reader, object: &Object<'_>, specs: &[Spec], others: &[&str]) {
    let keys: Vec<&str> = specs
        .iter()
        .map(|spec| spec.name)
        .chain(others.iter().copied())
        .collect();
    reader.reject_unknown_keys(object, &keys, &[]);
    for spec in specs {
        let (key, pointer) = (spec.name, object.at(spec.name));
        let Some(value) = object.get(key) else {
            if let Some(meaning) = spec.needed_as {
                reader.error(pointer, code::MISSING, format!("is missing: {meaning}"));
            }
            continue;
        };
        match spec.kind {
            Kind::Value | Kind::List | Kind::Members => {
                // The place would pass the items that another message asks for.
                if object.get("new").is_some() && value.to_string().contains("{%") {
                    let message = "cannot contain an expression with `new`, because all executions share one place: use a node for each value";
                    reader.error(pointer, code::EXPRESSION, message);
                }
            }
            Kind::Columns => {
                let is_name = |name: &Value| name.as_str().is_some_and(|name| !name.contains("{%"));
                if !value
                    .as_array()
                    .is_some_and(|names| !names.is_empty() && names.iter().all(is_name))
                {
                    reader.error(
                        pointer,
                        code::WRONG_TYPE,
                        "must be a list with the names of columns, such as [id]",
                    );
                }
            }
            Kind::Version => {
                let key = object.get("key").and_then(Value::as_array);
                if value.as_str().is_none_or(|name| name.contains("{%")) {
                    let message = "must be the name of a column, such as changed_at";
                    reader.error(pointer, code::WRONG_TYPE, message);
                } else if key.is_none_or(|key| key.contains(value)) {
                    let message =
                        "needs `key` with other columns, which finds the row to compare with";
                    reader.error(pointer, code::INVALID_VALUE, message);
                }
            }
            Kind::Fixed { instead } => {
                if value.to_string().contains("{%") {
                    let message = format!("cannot contain an expression: {instead}");
                    reader.error(pointer, code::EXPRESSION, message);
                }
            }
            Kind::Flag => {
                reader.boolean(object, key);
            }
            Kind::Duration => {
                reader.duration(object, key);
            }
            Kind::OneOf(words) => {
                if !value.as_str().is_some_and(|word| words.contains(&word)) {
                    let message = format!("must be one of {}", words.join(", "));
                    reader.error(pointer, code::INVALID_VALUE, message);
                }
            }
            Kind::Connection => {
                let is_name = |name: &str| {
                    (1..=FLOW_NAME_CHARS_MAX).contains(&name.chars().count())
                        && !name.contains("{%")
                        && !name.chars().any(char::is_control)
                };
                if !value.as_str().is_some_and(is_name) {
                    let message = "must be the name of a connection, without an expression";
                    reader.error(pointer, code::INVALID_VALUE, message);
                }
            }
            Kind::Object(specs) => {
                if let Some(inner) = reader.object(value, pointer) {
                    check(reader, &inner, specs, &[]);
                }
            }
        }
    }
}
