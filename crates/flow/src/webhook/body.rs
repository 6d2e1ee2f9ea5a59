//! Reads a body according to its type. JSON, forms, XML and plain text are parsed; any other body becomes an
//! attachment.

use bytes::Bytes;
use encoding_rs::UTF_8;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use tidemill_types::limits::WEBHOOK_DEPTH_MAX;

use super::{Headers, NO_DATA, WebhookError, charset, form, to_json, xml};

/// The content of a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// JSON, possibly converted from another format.
    Data(Bytes),
    /// Bytes of a type that is not parsed.
    Attachment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Json,
    Form,
    Xml,
    Text,
    Other,
}

pub(super) fn read(headers: &Headers, body: &Bytes) -> Result<Content, WebhookError> {
    let content_type = headers.get("content-type").map(str::trim);
    let Some(content_type) = content_type.filter(|text| !text.is_empty()) else {
        return Ok(read_untyped(body));
    };
    let (kind, declared) = kind_of(content_type)?;
    if kind == Kind::Other {
        return Ok(Content::Attachment);
    }
    check_encoding(headers.get("content-encoding"))?;
    if kind == Kind::Form
        && let Some(json) = json_in_form(body)
    {
        return Ok(Content::Data(json));
    }
    let encoding = match kind {
        Kind::Json => UTF_8,
        _ => charset::of(body, declared, kind == Kind::Xml)?,
    };
    if kind == Kind::Form {
        let mut fields = form::parse_body(body, encoding);
        if fields.is_err()
            && declared.is_none()
            && let Some(label) = form::charset_field(body)
        {
            fields = form::parse_body(body, charset::by_label(label)?);
        }
        return Ok(Content::Data(to_json(&fields?)));
    }
    let converted = charset::to_utf8(body, encoding)?;
    let body = converted.as_ref().unwrap_or(body);
    let text = std::str::from_utf8(body)
        .map_err(|error| WebhookError::Bad(format!("the body is not UTF-8: {error}")))?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    Ok(Content::Data(match kind {
        Kind::Json if text.trim().is_empty() => Bytes::from_static(NO_DATA),
        Kind::Json => {
            check_json(text)
                .map_err(|error| WebhookError::Bad(format!("the body is not JSON: {error}")))?;
            // Keep the original text, so that numbers lose no digits.
            part_of(body, text.trim_ascii())
        }
        Kind::Text if check_json(text).is_ok() => part_of(body, text.trim_ascii()),
        Kind::Text => to_json(&Value::from(text)),
        Kind::Xml => to_json(&xml::parse(text)?),
        Kind::Form | Kind::Other => unreachable!("returned above"),
    }))
}

/// Returns the body if it is a whole JSON object or array. `curl -d` sends JSON with the type of a form, unless the caller
/// names another. No form begins like this, because forms encode brackets.
pub(super) fn json_in_form(body: &Bytes) -> Option<Bytes> {
    let text = std::str::from_utf8(body).ok()?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text).trim_ascii();
    let is_json = text.starts_with(['{', '[']) && check_json(text).is_ok();
    is_json.then(|| part_of(body, text))
}

/// Reads a body whose type is unknown: it may be empty, JSON, or anything else.
fn read_untyped(body: &Bytes) -> Content {
    let Ok(text) = std::str::from_utf8(body) else {
        return Content::Attachment;
    };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim().is_empty() {
        Content::Data(Bytes::from_static(NO_DATA))
    } else if check_json(text).is_ok() {
        Content::Data(part_of(body, text.trim_ascii()))
    } else {
        Content::Attachment
    }
}

/// Returns the bytes of `part`, which must be a part of `body`, without copying them.
fn part_of(body: &Bytes, part: &str) -> Bytes {
    body.slice_ref(part.as_bytes())
}

pub(super) fn kind_of(content_type: &str) -> Result<(Kind, Option<&str>), WebhookError> {
    let mut parts = content_type.split(';').map(str::trim);
    let essence = parts.next().unwrap_or_default().to_ascii_lowercase();
    let unsupported = || {
        let reason = "Content-Type is not of the form `type/subtype`, such as `application/json`";
        WebhookError::UnsupportedType(reason.into())
    };
    let (family, subtype) = essence.split_once('/').ok_or_else(unsupported)?;
    if family.is_empty() || subtype.is_empty() {
        return Err(unsupported());
    }
    let charset = parts.find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let is_charset = name.trim().eq_ignore_ascii_case("charset");
        is_charset.then(|| value.trim().trim_matches('"'))
    });
    let kind = match (family, subtype) {
        ("application" | "text", "json") => Kind::Json,
        ("application" | "text", "xml") => Kind::Xml,
        ("application", "x-www-form-urlencoded") => Kind::Form,
        ("text", "plain") => Kind::Text,
        ("application", _) if subtype.ends_with("+json") => Kind::Json,
        ("application", _) if subtype.ends_with("+xml") => Kind::Xml,
        _ => Kind::Other,
    };
    Ok((kind, charset))
}

/// Rejects a compressed body. The caller has decompressed it already if its compression is supported.
pub(super) fn check_encoding(encoding: Option<&str>) -> Result<(), WebhookError> {
    if let Some(encoding) = encoding
        && !encoding.trim().is_empty()
        && !encoding.trim().eq_ignore_ascii_case("identity")
    {
        let reason =
            "Content-Encoding: only `gzip` and `deflate` are supported for a body that is parsed";
        return Err(WebhookError::UnsupportedType(reason.into()));
    }
    Ok(())
}

pub(super) fn check_json(text: &str) -> serde_json::Result<()> {
    let mut reader = serde_json::Deserializer::from_str(text);
    Checked { depth: 0 }.deserialize(&mut reader)?;
    reader.end()
}

/// Checks a JSON value without keeping it. `IgnoredAny` would not be enough: it accepts any depth, and also texts and
/// numbers that later readers of the message could not parse.
struct Checked {
    depth: usize,
}

impl Checked {
    fn deeper<E: serde::de::Error>(&self) -> Result<usize, E> {
        if self.depth < WEBHOOK_DEPTH_MAX {
            Ok(self.depth + 1)
        } else {
            Err(E::custom(format!("deeper than {WEBHOOK_DEPTH_MAX} levels")))
        }
    }
}

impl<'de> DeserializeSeed<'de> for Checked {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Checked {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<(), E> {
        if number.is_finite() {
            Ok(())
        } else {
            Err(E::custom("number out of range"))
        }
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let depth = self.deeper::<A::Error>()?;
        while items.next_element_seed(Checked { depth })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let depth = self.deeper::<A::Error>()?;
        while members.next_key_seed(Checked { depth })?.is_some() {
            members.next_value_seed(Checked { depth })?;
        }
        Ok(())
    }
}
