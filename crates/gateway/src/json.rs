//! Answers with a JSON body.
//!
//! `axum::Json` does the same. But axum's feature `json` changes how the whole program reads JSON: an object with the only
//! key `$serde_json::private::RawValue` then becomes the value that its text contains. So strangers could send values that
//! are nested more deeply than any check has seen. A test in `tests/tests/dependencies.rs` finds crates that do that.

use axum::{
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::Value;

/// The body of an answer.
pub(crate) struct Json<T>(pub T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

/// Returns about how many values a JSON text has, without the memory that they need. An empty list or object counts twice.
pub(crate) fn count_values(json: &[u8]) -> usize {
    let (mut count, mut in_text, mut is_escaped) = (1, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_text = !in_text,
            b',' | b'[' | b'{' if !in_text => count += 1,
            _ => {}
        }
    }
    count
}

/// The body of an answer with a list: `{"data": [...], "meta": ...}`. Keeps its items as text, which needs up to 36 times less
/// memory than their values.
pub(crate) struct JsonList(String);

impl JsonList {
    pub fn new() -> Self {
        Self::after(r#"{"data":"#)
    }

    /// Begins a body of another form, which has this text before the list. End it with [`close`](Self::close).
    pub fn after(head: &str) -> Self {
        Self(format!("{head}["))
    }

    /// Adds an item, and returns the size of its text.
    pub fn push(&mut self, item: &Value) -> usize {
        if !self.0.ends_with('[') {
            self.0.push(',');
        }
        let text = item.to_string();
        self.0 += &text;
        text.len()
    }

    pub fn finish(self, meta: &Value) -> Response {
        self.close(&format!(r#","meta":{meta}}}"#))
    }

    /// Ends the list, and returns the text so far.
    pub fn into_text(self) -> String {
        self.0 + "]"
    }

    /// Ends the body with this text after the list.
    pub fn close(self, tail: &str) -> Response {
        (
            [(CONTENT_TYPE, "application/json")],
            self.into_text() + tail,
        )
            .into_response()
    }
}
