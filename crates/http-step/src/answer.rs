//! Converts the answers of APIs.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_flow::{
    HttpOmitted,
    webhook::{self, Headers},
};
use tidemill_http::Answer;
use tidemill_rows::table::Message;
use tidemill_types::{credential::is_credential_header, limits::ERROR_DETAILS_BYTES_MAX};

/// Turns an answer into a message, like the request of a webhook. The message also contains the status. If the content
/// exceeds the limit in any other form, it becomes only an attachment.
pub(super) fn response(answer: &Answer, bytes_max: usize) -> (Message, HttpOmitted) {
    let headers: Headers = answer.shown_headers().collect();
    let content = webhook::read_answer(&headers, &answer.body);
    let attachment = || BTreeMap::from([(webhook::ATTACHMENT.to_owned(), answer.body.clone())]);
    let mut message = Message {
        data: content.data,
        headers: headers.shown(None),
        attachments: BTreeMap::new(),
        metadata: Bytes::from(json!({ "status": answer.status }).to_string()),
    };
    if content.is_attached {
        message.attachments = attachment();
    }
    let names = answer.headers.keys();
    let removed = names.filter(|name| is_credential_header(name.as_str()));
    let omitted = HttpOmitted {
        headers: removed.map(ToString::to_string).collect(),
        data: !message.is_within(bytes_max),
        is_broken_json: content.is_broken_json,
    };
    if omitted.data {
        message.data = Bytes::from_static(b"{}");
        message.attachments = attachment();
    }
    (message, omitted)
}

/// Returns the details of an error, with the body of the answer if it fits.
pub(super) fn details(status: u16, body: &[u8]) -> Bytes {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let all = json!({ "status": status, "body": body }).to_string();
    Bytes::from(if all.len() <= ERROR_DETAILS_BYTES_MAX {
        all
    } else {
        json!({ "status": status }).to_string()
    })
}
