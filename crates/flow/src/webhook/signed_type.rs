//! Checks that a signed body has the type that its request declares.
//!
//! No scheme signs `Content-Type`. So an attacker could send a recorded body again with another type. If the attacker
//! has chosen one text in it, such as `&role=admin&` in a comment, that text would become fields of a form.

use bytes::Bytes;
use encoding_rs::{ISO_2022_JP, UTF_8};

use super::{
    Headers, WebhookError,
    body::{Kind, json_in_form, kind_of},
    charset, multipart,
};

pub(super) fn check(headers: &Headers, body: &Bytes) -> Result<(), WebhookError> {
    let Some(Ok((kind, declared))) = headers.get("content-type").map(kind_of) else {
        return Ok(());
    };
    let fits = match (kind, multipart::boundary(headers)) {
        (_, Some(boundary)) => {
            let first = body.strip_prefix(b"\r\n").unwrap_or(body);
            first.starts_with(format!("--{boundary}").as_bytes())
        }
        (Kind::Form, _) => is_form(body.trim_ascii()) || json_in_form(body).is_some(),
        (Kind::Xml | Kind::Text, _) => declared.is_none_or(|label| has_charset(body, label)),
        (Kind::Json | Kind::Other, _) => true,
    };
    // This character set drops its escapes, which joins the letters around them to other words.
    let drops_bytes = declared.and_then(|label| charset::by_label(label).ok()) == Some(ISO_2022_JP);
    if fits && !drops_bytes {
        return Ok(());
    }
    Err(WebhookError::Bad(
        "the signed body does not have the type or the charset in its Content-Type; forms must encode spaces, quotes and braces".into(),
    ))
}

/// Returns false for JSON, XML, forms with files, and texts with spaces or lines.
fn is_form(body: &[u8]) -> bool {
    let is_encoded = |byte: &u8| *byte > b' ' && !matches!(byte, b'"' | b'<' | b'{');
    body.iter().all(is_encoded)
}

/// Returns false for UTF-8 that this character set would read as another text.
fn has_charset(body: &[u8], label: &str) -> bool {
    // Reading the body reports an unknown name.
    let encoding = charset::by_label(label).unwrap_or(UTF_8);
    let is_utf8 = std::str::from_utf8(body).is_ok() && !body.contains(&0);
    encoding == UTF_8 || !is_utf8 || (body.is_ascii() && encoding.is_ascii_compatible())
}
