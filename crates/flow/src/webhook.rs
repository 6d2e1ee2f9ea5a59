//! Verifies webhook requests and converts them to messages.
//!
//! All functions are pure: they get the time and the secret as parameters, and read no clock and no environment.
//! Messages must not contain the caller's credentials, because Tidemill stores and shows them.

mod answer;
mod body;
mod charset;
mod compression;
mod form;
mod headers;
mod multipart;
mod signature;
mod signed_type;
#[cfg(test)]
mod tests;
mod xml;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};
use thiserror::Error;
use tidemill_rows::table::{Excess, Message};
use tidemill_types::flow::WebhookTrigger;

pub use answer::{AnswerContent, read_answer};
pub use body::Content;
pub use headers::Headers;
pub use signature::{Secret, SecretError, SignatureError, verify};

/// Name of the attachment with the body, if its type cannot be parsed. The same name as in OIH.
pub const ATTACHMENT: &str = "payload";

/// Returns the body of an answer with this data, and its content type if the answer names none. A string becomes plain
/// text, `null` an empty body, and anything else JSON. An attachment with the name [`ATTACHMENT`] is sent unchanged.
pub fn answer_body(
    data: Bytes,
    attachment: Option<Bytes>,
    content_type: Option<&str>,
) -> (Bytes, &'static str) {
    if let Some(bytes) = attachment {
        return (bytes, "application/octet-stream");
    }
    if !content_type.is_some_and(|kind| kind.to_ascii_lowercase().contains("json")) {
        match serde_json::from_slice(&data) {
            Ok(Value::String(text)) => return (text.into(), "text/plain; charset=utf-8"),
            Ok(Value::Null) => return (Bytes::new(), ""),
            _ => {}
        }
    }
    (data, "application/json")
}

/// The data of a message without content.
const NO_DATA: &[u8] = b"{}";

/// HTTP methods that start an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// The query becomes the data of the message.
    Get,
    /// The body becomes the data of the message.
    Post,
}

impl Method {
    const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }
}

/// A request to `/hook/{flow}[/suffix]`, as received.
#[derive(Clone, Debug)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The part of the path after the flow, decoded. Empty if there is none.
    pub suffix: String,
    /// The text after `?`, not decoded.
    pub query: String,
    /// All headers, including credentials.
    pub headers: Headers,
    /// The body, not decoded.
    pub body: Bytes,
}

/// Why a request cannot be converted to a message.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WebhookError {
    /// The body or the query is malformed.
    #[error("{0}")]
    Bad(String),
    /// A part of the message would exceed its maximum size.
    #[error("the message has {0}")]
    TooLarge(Excess),
    /// The body would exceed the maximum size of a message after decompression.
    #[error("the decompressed body is too large: at most {bytes_max} bytes are allowed")]
    TooLargeDecompressed {
        /// Maximum size of a message.
        bytes_max: usize,
    },
    /// The type or the encoding of the body is not supported.
    #[error("{0}")]
    UnsupportedType(String),
}

impl WebhookError {
    /// Returns the HTTP status for this error.
    #[must_use]
    pub const fn status(&self) -> u16 {
        match self {
            Self::Bad(_) => 400,
            Self::TooLarge(_) | Self::TooLargeDecompressed { .. } => 413,
            Self::UnsupportedType(_) => 415,
        }
    }
}

impl Request {
    /// Returns the id that makes the request safe to repeat, if the request has one.
    ///
    /// If the flow names a header, only this header counts: a proxy may have added the others, with a new id for each
    /// attempt. Otherwise, a signed id comes first, because an attacker who repeats the request cannot change it. The
    /// next choice is `idempotency-key`, which the caller sets. `x-request-id` comes last, because a proxy may have set
    /// it.
    #[must_use]
    pub fn request_id(&self, trigger: &WebhookTrigger) -> Option<&str> {
        if let Some(header) = &trigger.request_id_header {
            return self.headers.get(header).filter(|id| !id.is_empty());
        }
        let signed = signature::signed_id_header(trigger.signature.as_ref());
        signed
            .into_iter()
            .chain(["idempotency-key", "x-request-id"])
            .filter_map(|name| self.headers.get(name))
            .find(|id| !id.is_empty())
    }
}

/// Converts a request to the first message of an execution.
///
/// # Errors
/// [`WebhookError`] if the request is invalid or the message too large.
pub fn message(
    request: &Request,
    trigger: &WebhookTrigger,
    bytes_max: usize,
) -> Result<Message, WebhookError> {
    if let Some(header) = &trigger.request_id_header
        && request.request_id(trigger).is_none()
    {
        // Without the id, a repeated request would start a second execution, and nobody would notice.
        let reason = format!(
            "the header {header} is missing: the flow needs it to recognise repeated requests"
        );
        return Err(WebhookError::Bad(reason));
    }
    let mut metadata = json!({
        "source": { "name": "webhooks", "type": "webhook" },
        "method": request.method.name(),
    });
    if !request.suffix.is_empty() {
        metadata["pathSuffix"] = Value::from(request.suffix.as_str());
    }
    let query = form::parse(&request.query, "query")?;
    let decompressed = compression::decompressed(&request.headers, &request.body, bytes_max)?;
    let (headers, body) = match &decompressed {
        Some((headers, body)) => (headers, body),
        None => (&request.headers, &request.body),
    };
    if trigger.signature.is_some() {
        signed_type::check(headers, body)?;
    }
    let (data, attachments) = match request.method {
        Method::Get if !body.is_empty() => {
            let reason = "a GET request has no body: its query is the data";
            return Err(WebhookError::Bad(reason.into()));
        }
        Method::Get => (to_json(&query), BTreeMap::new()),
        Method::Post => match multipart::read(headers, body)? {
            Some(form) => {
                if !form.files.is_empty() {
                    metadata["attachments"] = Value::Object(form.files);
                }
                (to_json(&form.data), form.attachments)
            }
            None => match body::read(headers, body)? {
                Content::Data(data) => (data, BTreeMap::new()),
                Content::Attachment => {
                    let attachments = BTreeMap::from([(ATTACHMENT.to_owned(), body.clone())]);
                    (Bytes::from_static(NO_DATA), attachments)
                }
            },
        },
    };
    if !request.query.is_empty() {
        metadata["query"] = query;
    }
    let signature = signature::header_of(trigger.signature.as_ref());
    let message = Message {
        data,
        headers: headers.shown(signature),
        attachments,
        metadata: to_json(&metadata),
    };
    match message.excess(bytes_max) {
        None => Ok(message),
        Some(excess) => Err(WebhookError::TooLarge(excess)),
    }
}

/// Reads the body of an API's answer like the body of a webhook request. Answers often have a type but no body, so this is
/// no error here. [`read_answer`] also reads bodies that are not what their type says.
///
/// # Errors
/// [`WebhookError`] if the body is not what its type says.
fn content(headers: &Headers, body: &Bytes) -> Result<Content, WebhookError> {
    if body.is_empty() {
        return Ok(Content::Data(Bytes::from_static(NO_DATA)));
    }
    body::read(headers, body)
}

/// Returns the answer to a request with which a sender checks the webhook before it sends events: the value of the query
/// parameter that the flow names. Returns `None` for all other requests.
///
/// Senders do not sign such a request. It needs no signature here, because it starts no execution.
#[must_use]
pub fn challenge(trigger: &WebhookTrigger, query: &str) -> Option<String> {
    let name = trigger.challenge.as_deref()?;
    form::value_of(query, name).filter(|value| !value.is_empty())
}

fn to_json(value: &Value) -> Bytes {
    Bytes::from(value.to_string())
}
