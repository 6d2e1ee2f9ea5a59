//! The fields of an `http` node. [`HttpPlan::call`] describes the request of a step, and [`HttpPlan::answer`] turns the
//! answer into messages.
//!
//! All of this is pure: the same step gives the same request, byte for byte. So a server can recognise a repeated
//! request by its idempotency key. The worker inside a node sends the request and judges the answer.

mod answer;
mod body;
pub(crate) mod field;
mod mapping;
mod path;
mod read;
mod request;
pub(crate) mod scope;
#[cfg(test)]
mod tests;
mod xml;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Map, Value};
use tidemill_expression::{Expression, Template};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::Timestamp;

use self::field::Field;
pub use self::mapping::{Mapping, Response};
use self::scope::Invalid;
use super::problem::Problem;

/// Code of the error if a field has no usable value for a message. Nothing has been sent.
const FIELD_INVALID: &str = "HTTP_FIELD_INVALID";
/// Code of the error if the answer cannot be turned into messages. The request has succeeded.
pub const ANSWER_INVALID: &str = "HTTP_ANSWER_INVALID";
/// Codes of all errors after which the request must not be sent again, because it has succeeded. A gateway reports the
/// last one if the result of a step is not allowed.
pub const SUCCEEDED: [&str; 5] = [
    crate::connector::FAIL_WHEN,
    ANSWER_INVALID,
    crate::connector::RESULT_INVALID,
    "HTTP_ANSWER_TOO_LARGE",
    "INVALID_COMPLETION",
];
/// Code of the error if there are more pages than the node allows.
const PAGES_LIMIT: &str = "HTTP_PAGES_LIMIT";

/// The compiled fields of an `http` node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpPlan {
    fields: Arc<Fields>,
}

#[derive(Debug)]
struct Fields {
    method: &'static str,
    address: Address,
    /// The path or URL as written in the flow.
    shown_address: String,
    query: Option<Field>,
    headers: Option<Field>,
    content: Option<Content>,
    fail_when: Option<Expression>,
    output: Option<Field>,
    pages: Option<Pages>,
    retry_on: Vec<u16>,
    fail_on: Vec<u16>,
    is_idempotent: bool,
    /// `wait` is false: no step gets the answer.
    is_detached: bool,
}

/// Where the requests go.
#[derive(Debug)]
enum Address {
    /// Below the base URL of the connection. An empty path means the base URL itself.
    Path(Template),
    /// A URL whose values are only in its path.
    Url { origin: String, path: Template },
    /// The whole URL is a value.
    Value(Expression),
}

/// The field with the body of the requests.
#[derive(Debug)]
enum Content {
    /// `body`: a text, or any other value as JSON.
    Body(Field),
    Form(Field),
    Multipart(Field),
    Xml(Field),
    /// The name of an attachment of the message.
    Attachment(Template),
}

#[derive(Debug)]
struct Pages {
    next: Expression,
    items: Option<Expression>,
    max: u32,
}

/// A step of an `http` node.
#[derive(Clone, Copy, Debug)]
pub struct HttpInput<'a> {
    /// The message that the step has received.
    pub message: &'a Message,
    /// When the step was created. This is the current time in its expressions, so that all attempts send the same.
    pub created_at: Timestamp,
    /// [`HttpResult::next`] of the previous page. `None` for the first page.
    pub place: Option<&'a Value>,
    /// The address at which the step takes its answer, if its node has `waitFor`. Otherwise empty.
    pub callback_url: &'a str,
}

/// The request of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCall {
    /// The HTTP method, in capital letters.
    pub method: &'static str,
    /// Where the request goes.
    pub address: HttpAddress,
    /// The path or URL as written in the flow, without values. For messages and logs.
    pub shown_address: String,
    /// Names and values of the query, not encoded. A name can appear several times. They are added to the query of the
    /// address.
    pub query: Vec<(String, String)>,
    /// Headers with lower-case names. The type of a body is in [`HttpBody::content_type`].
    pub headers: Vec<(String, String)>,
    /// The body. `None` sends none.
    pub body: Option<HttpBody>,
}

/// Where a request goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpAddress {
    /// An encoded path below the base URL of the connection. Empty, or starts with `/`.
    Path(String),
    /// The URL of a node without connection, or of the next page. The latter may be relative to the URL of the previous
    /// page. With a connection, the caller must check that it is below the base URL.
    Url(String),
}

/// The body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpBody {
    /// The value of the `content-type` header.
    pub content_type: String,
    /// The encoded content.
    pub bytes: Bytes,
}

/// The parts of an answer that are not in its message. Expressions must not conclude that the API has left them out.
#[derive(Debug, Default)]
pub struct HttpOmitted {
    /// The names of the headers that flows must not see, in lower case.
    pub headers: Vec<String>,
    /// Whether the body is only an attachment because of its size.
    pub data: bool,
    /// Whether the body is only a text or an attachment because its JSON is broken.
    pub is_broken_json: bool,
}

/// The result of a step for an answer.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpResult {
    /// Whether `failWhen` is true: the answer is an error although its status is not. The other fields are then empty.
    pub is_failure: bool,
    /// The messages for the next steps.
    pub messages: Vec<Message>,
    /// Where the next page continues, for [`HttpInput::place`]. `None` after the last page.
    pub next: Option<Value>,
}

impl HttpPlan {
    /// Compiles the `fields` of a node, as JSON.
    ///
    /// # Errors
    /// The first problem of the fields. `flow validate` finds all of them.
    pub fn compile(fields: &[u8]) -> Result<Self, ErrorRow> {
        let fields: Map<String, Value> = serde_json::from_slice(fields).map_err(|error| {
            Invalid::new(format!("not a JSON object: {error}")).into_error(FIELD_INVALID)
        })?;
        // Validation has checked that only nodes with `waitFor` use the address.
        Self::read(&fields, true).map_err(|problems| {
            let first = problems.into_iter().next();
            let message = first.map_or_else(String::new, |problem| {
                format!("{}: {}", problem.pointer, problem.message)
            });
            ErrorRow {
                code: FIELD_INVALID.to_owned(),
                message,
                details: Bytes::new(),
                fatal: true,
            }
        })
    }

    /// Compiles the `fields` of a node, or returns all of their problems. The pointers start with `/fields`.
    pub(super) fn read(
        fields: &Map<String, Value>,
        has_callback: bool,
    ) -> Result<Self, Vec<Problem>> {
        let fields = Arc::new(read::read(fields, has_callback)?);
        Ok(Self { fields })
    }

    /// Returns whether the node needs a connection, because it has no `url`.
    pub(super) fn needs_connection(&self) -> bool {
        matches!(self.fields.address, Address::Path(_))
    }

    /// Returns whether an expression gives this header its value.
    #[must_use]
    pub fn computes_header(&self, name: &str) -> bool {
        match &self.fields.headers {
            None | Some(Field::Fixed(_)) => false,
            Some(Field::Object(members)) => members
                .iter()
                .any(|(own, value)| own.eq_ignore_ascii_case(name) && !value.is_fixed()),
            Some(Field::Text(_) | Field::List(_)) => true,
        }
    }

    /// Returns the statuses after which a step is retried, whatever the method (`retryOn`).
    #[must_use]
    pub fn retry_on(&self) -> &[u16] {
        &self.fields.retry_on
    }

    /// Returns the statuses after which a step fails for good (`failOn`).
    #[must_use]
    pub fn fail_on(&self) -> &[u16] {
        &self.fields.fail_on
    }

    /// Returns whether the author says that a request can be repeated (`idempotent: true`), whatever its method.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.fields.is_idempotent
    }

    /// Returns whether a second request has no further effect, by `idempotent: true` or by its method (RFC 9110, 9.2.2).
    #[must_use]
    pub fn is_harmless(&self) -> bool {
        self.is_idempotent() || !["POST", "PATCH"].contains(&self.fields.method)
    }

    /// Returns whether the status of an answer is not enough. It is with `wait: false`, unless there is a `failWhen`.
    #[must_use]
    pub fn needs_answer(&self) -> bool {
        !self.fields.is_detached || self.fields.fail_when.is_some()
    }

    /// Returns whether the message that a step returns contains the whole answer.
    #[must_use]
    pub fn returns_answer(&self) -> bool {
        let fields = &self.fields;
        let has_items = fields
            .pages
            .as_ref()
            .is_some_and(|pages| pages.items.is_some());
        fields.output.is_none() && !has_items && !fields.is_detached
    }

    /// Returns the request of a step.
    ///
    /// # Errors
    /// A field has no usable value for this message, there are more pages than the node allows, or `pages.next` cannot
    /// have returned the place. The error is fatal and names the field.
    pub fn call(&self, input: &HttpInput<'_>) -> Result<HttpCall, ErrorRow> {
        request::call(&self.fields, input)
    }

    /// Turns the answer to a request into messages. `response` contains the answer: its body as data or as the
    /// attachment `payload`, its headers, and its status as `metadata.status`.
    ///
    /// # Errors
    /// An expression for the answer fails, or returns something unusable. The error is fatal, names the field, and says
    /// that the request was answered.
    pub fn answer(
        &self,
        input: &HttpInput<'_>,
        response: &Message,
        omitted: &HttpOmitted,
    ) -> Result<HttpResult, ErrorRow> {
        answer::answer(&self.fields, input, response, omitted)
    }
}
