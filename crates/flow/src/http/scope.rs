//! Evaluates the expressions of one step, with a limit on their total work.

use std::{collections::BTreeSet, fmt};

use bytes::Bytes;
use serde_json::Value;
use tidemill_expression::{
    EvaluateError, Expression, Limits, Selection, lost_integer, text_of_number,
};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::{Timestamp, limits::HTTP_FUEL_MAX};

use super::HttpInput;
use crate::message::{MessageVariables, mapping_limits};
use crate::problem::child;
use crate::read::quoted;

/// The variable with the address at which a step takes its answer.
pub(crate) const CALLBACK_URL: &str = "callbackUrl";
/// The variable with the number of the page that was just read, from 1.
pub(crate) const PAGE: &str = "page";

/// Why a field has no usable value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Invalid {
    /// The keys that lead to the value, as a JSON pointer.
    pub pointer: String,
    pub message: String,
}

impl Invalid {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            pointer: String::new(),
            message: message.into(),
        }
    }

    /// Adds the key of the surrounding value to the pointer.
    pub fn below(mut self, key: impl fmt::Display) -> Self {
        self.pointer.insert_str(0, &child("", key));
        self
    }

    /// Creates the error of the step. It is fatal, because the next attempt would fail in the same way.
    pub fn into_error(self, code: &str) -> ErrorRow {
        ErrorRow {
            code: code.to_owned(),
            message: self.to_string(),
            details: Bytes::new(),
            fatal: true,
        }
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/fields{}: {}", self.pointer, self.message)
    }
}

type Evaluate<T> =
    fn(&Expression, &Value, &[(&str, &Value)], &Limits, &mut u64) -> Result<T, EvaluateError>;

/// The data that the expressions of a step can read, and the work that they have done so far.
pub(crate) struct Scope<'m> {
    pub message: &'m Message,
    /// The parsed data of the message. `None` before the first evaluation.
    data: Option<Value>,
    variables: MessageVariables,
    /// The variable `$response`.
    response: Option<Value>,
    /// `$response.body` is not what the expressions expect, so they would take all its members for missing.
    pub is_body_unread: bool,
    /// The headers of the answer that `$response.headers` lacks. An expression would conclude that the API has not sent them.
    /// The names are in lower case.
    pub removed_headers: BTreeSet<&'m str>,
    /// The addresses of the sources that have passed [`Self::check`].
    checked: BTreeSet<usize>,
    callback_url: Option<Value>,
    /// The variable [`PAGE`].
    pub page: Option<Value>,
    limits: Limits,
    fuel_spent: u64,
    /// The size of the headers and metadata that expressions have needed.
    pub variable_bytes: usize,
}

impl<'m> Scope<'m> {
    pub fn new(input: &HttpInput<'m>) -> Self {
        Self {
            callback_url: (!input.callback_url.is_empty()).then(|| input.callback_url.into()),
            ..Self::at(input.message, input.created_at)
        }
    }

    /// Creates a scope whose expressions see this time.
    pub fn at(message: &'m Message, time: Timestamp) -> Self {
        Self {
            message,
            data: None,
            variables: MessageVariables::default(),
            response: None,
            is_body_unread: false,
            removed_headers: BTreeSet::new(),
            checked: BTreeSet::new(),
            callback_url: None,
            page: None,
            limits: mapping_limits(time),
            fuel_spent: 0,
            variable_bytes: 0,
        }
    }

    pub const fn fuel_spent(&self) -> u64 {
        self.fuel_spent
    }

    /// Sets the variable `$response`. Set `is_rounded` if an integer in it has lost digits.
    pub fn set_response(&mut self, response: Value, is_rounded: bool) {
        self.response = Some(response);
        self.limits.headers_at = Some(["response", "headers"]);
        self.limits.input_is_rounded |= is_rounded;
    }

    /// Replaces `$response.body`.
    pub fn set_response_body(&mut self, body: Value) {
        if let Some(response) = &mut self.response {
            response["body"] = body;
        }
    }

    /// Returns the value of an expression, or `None` if it returns nothing.
    pub fn evaluate(&mut self, expression: &Expression) -> Result<Option<Value>, Invalid> {
        self.run(expression, Expression::evaluate_counted)
    }

    /// Like [`evaluate`](Self::evaluate), but tells a filter without matches from a misspelt name.
    pub fn select(&mut self, expression: &Expression) -> Result<Selection, Invalid> {
        self.run(expression, Expression::select)
    }

    /// Fails if an expression reads something that is left out.
    fn check(&self, expression: &Expression) -> Result<(), Invalid> {
        if self.is_body_unread
            && expression.mentions("response")
            && expression.source().contains("body")
        {
            return Err(Invalid::new(
                "the body of the answer is no valid JSON or XML, or it is incomplete or too large",
            ));
        }
        let is_removed = |name: &String| self.removed_headers.contains(name.as_str());
        if !self.removed_headers.is_empty()
            && let Some(name) = headers_read(expression).find(is_removed)
        {
            return Err(Invalid::new(format!(
                "flows cannot read the header `{name}`, because its name is that of a credential"
            )));
        }
        if self.callback_url.is_none()
            && expression
                .free_variables()
                .any(|(name, _)| name == CALLBACK_URL)
        {
            return Err(Invalid::new(
                "`$callbackUrl` needs a key for its signature: set `key_file` under [secrets] in the configuration of all nodes",
            ));
        }
        Ok(())
    }

    fn run<T>(&mut self, expression: &Expression, evaluate: Evaluate<T>) -> Result<T, Invalid> {
        // The check reads the whole source and costs no fuel, so it must not run again for each item of a page.
        let address = expression.source().as_ptr().addr();
        if !self.checked.contains(&address) {
            self.check(expression)?;
            self.checked.insert(address);
        }
        if self.data.is_none() {
            self.data = Some(parse(&self.message.data, "data")?);
            self.limits.input_is_rounded |= lost_integer(&self.message.data).is_some();
        }
        self.variable_bytes += self
            .variables
            .provide(expression, self.message)
            .map_err(|error| Invalid::new(format!("the metadata is not JSON: {error}")))?;
        self.limits.input_is_rounded |= self.variables.is_rounded();
        self.limits.steps = HTTP_FUEL_MAX.saturating_sub(self.fuel_spent);
        let mut bindings = self.variables.bindings();
        bindings.extend(self.response.iter().map(|response| ("response", response)));
        bindings.extend(self.callback_url.iter().map(|url| (CALLBACK_URL, url)));
        bindings.extend(self.page.iter().map(|page| (PAGE, page)));
        let data = self.data.as_ref().unwrap_or(&Value::Null);
        evaluate(
            expression,
            data,
            &bindings,
            &self.limits,
            &mut self.fuel_spent,
        )
        .map_err(|error| match error {
            EvaluateError::StepLimit { .. } => Invalid::new(format!(
                "the expressions of the node need more than {HTTP_FUEL_MAX} units of fuel together"
            )),
            other => Invalid::new(format!("{}: {other}", quoted(expression.source()))),
        })
    }

    /// Returns the value of an expression as text.
    pub fn text(&mut self, expression: &Expression) -> Result<String, Invalid> {
        let value = self.evaluate(expression)?;
        text_of(value.as_ref()).map_err(|what| {
            let source = quoted(expression.source());
            Invalid::new(format!("{source} returned {what}, which is not text"))
        })
    }
}

/// Returns the headers of the answer that an expression names in a path or in `$lookup`, in lower case.
fn headers_read(expression: &Expression) -> impl Iterator<Item = String> {
    let uses = expression.source().split("$response.headers").skip(1);
    uses.filter_map(|rest| {
        let rest = rest.trim_start_matches(['.', ',', ' ', '`', '"', '\'']);
        let after = rest.trim_start_matches(|c: char| c.is_alphanumeric() || "-_".contains(c));
        // In `{'all': $response.headers, 'token': 1}`, the name is the next key.
        let is_key = after.starts_with("':") || after.starts_with("\":");
        (!is_key).then(|| rest[..rest.len() - after.len()].to_ascii_lowercase())
    })
}

/// Parses a part of a message. An empty part is null.
pub(crate) fn parse(json: &[u8], part: &str) -> Result<Value, Invalid> {
    if json.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(json)
        .map_err(|error| Invalid::new(format!("the message's {part} is not JSON: {error}")))
}

/// Returns a text, number or boolean as text. Fails with a description of any other value.
pub(crate) fn text_of(value: Option<&Value>) -> Result<String, &'static str> {
    match value {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(Value::Number(number)) => Ok(text_of_number(number)),
        Some(Value::Bool(flag)) => Ok(flag.to_string()),
        Some(Value::Null) => Err("null"),
        Some(Value::Array(_)) => Err("a list"),
        Some(Value::Object(_)) => Err("an object"),
        None => Err("nothing"),
    }
}
