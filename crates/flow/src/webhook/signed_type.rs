//! Checks that a signed body has the type that its request declares.
//!
//! No scheme signs `Content-Type`. So an attacker could send a recorded body again with another type. If the attacker
//! has chosen one text in it, such as `&role=admin&` in a comment, that text would become fields of a form.

use bytes::Bytes;
use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};

use super::{
    Headers, WebhookError,
    body::{Kind, check_json, json_in_form, kind_of},
    charset, form, multipart,
};

pub(super) fn check(headers: &Headers, body: &Bytes) -> Result<(), WebhookError> {
    let Some(Ok((kind, declared))) = headers.get("content-type").map(kind_of) else {
        return Ok(());
    };
    let fits = match (kind, multipart::boundary(headers)) {
        (_, Some(boundary)) => has_boundary(body, &boundary),
        (Kind::Form, _) => is_form(body.trim_ascii()) || json_in_form(body).is_some(),
        (Kind::Xml | Kind::Text, _) => declared.is_none_or(|label| has_charset(body, label)),
        (Kind::Json | Kind::Other, _) => true,
    };
    // This character set drops its escapes, which joins the letters around them to other words.
    let drops_bytes = declared.and_then(|label| charset::by_label(label).ok()) == Some(ISO_2022_JP);
    if fits && !drops_bytes && keeps_structure(body, kind, declared) {
        return Ok(());
    }
    Err(WebhookError::Bad(
        "the signed body does not have the type or the charset in its Content-Type; send UTF-8, or name the charset in the XML declaration too; forms must encode spaces, quotes and braces".into(),
    ))
}

/// Returns whether the body begins with exactly this boundary. With only its first dashes, the form would be empty.
fn has_boundary(body: &[u8], boundary: &str) -> bool {
    let first = body.strip_prefix(b"\r\n").unwrap_or(body);
    let delimiter = format!("--{boundary}");
    let rest = first.strip_prefix(delimiter.as_bytes());
    rest.is_some_and(|rest| !rest.starts_with(b"--") || rest.trim_ascii_end() == b"--")
}

/// Returns false if the declared character set could change the structure of the body. In Shift JIS, GBK and Big5, the
/// second byte of a letter can be that of a bracket or a backslash.
fn keeps_structure(body: &[u8], kind: Kind, declared: Option<&str>) -> bool {
    // Reading the body reports an unknown name.
    let Ok(encoding) = charset::of(body, declared, kind == Kind::Xml) else {
        return true;
    };
    match kind {
        Kind::Xml => keeps_elements(body, encoding),
        Kind::Text => encoding == UTF_8 || keeps_escapes(body, encoding),
        Kind::Form => encoding == UTF_8 || keeps_brackets(body, encoding),
        Kind::Json | Kind::Other => true,
    }
}

/// Returns whether CDATA sections end where they do in the character set that the body itself names.
fn keeps_elements(body: &[u8], encoding: &'static Encoding) -> bool {
    let (text, _) = encoding.decode_with_bom_removal(body);
    // XML has no NUL, so this is UTF-16 that is read byte by byte.
    if text.contains('\0') {
        return false;
    }
    let own = charset::of(body, None, true).unwrap_or(UTF_8);
    if own == encoding || !encoding.is_ascii_compatible() {
        return true;
    }
    // If the body is not valid in its own character set, each ASCII byte counts as itself.
    let signed = own.decode_without_bom_handling_and_without_replacement(body);
    let signed = signed.unwrap_or_else(|| String::from_utf8_lossy(body));
    let ends = text.split('>').map(|part| part.ends_with("]]"));
    ends.eq(signed.split('>').map(|part| part.ends_with("]]")))
}

/// Returns false for JSON with a byte that is a backslash in one character set, and part of a letter in another.
fn keeps_escapes(body: &[u8], encoding: &'static Encoding) -> bool {
    let is_unclear = |pair: &[u8]| !pair[0].is_ascii() && pair[1] == b'\\';
    !encoding.is_ascii_compatible()
        || !body.windows(2).any(is_unclear)
        || check_json(&encoding.decode_with_bom_removal(body).0).is_err()
}

/// Returns false if a key of the form is UTF-8, and has other brackets in this character set.
fn keeps_brackets(body: &[u8], encoding: &'static Encoding) -> bool {
    let brackets = |key: &str| key.matches(['[', ']']).count();
    String::from_utf8_lossy(body).split('&').all(|field| {
        let key = field.split_once('=').map_or(field, |(key, _)| key);
        match (form::decoded(key, UTF_8), form::decoded(key, encoding)) {
            (Ok(signed), Ok(read)) => brackets(&signed) == brackets(&read),
            _ => true,
        }
    })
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
