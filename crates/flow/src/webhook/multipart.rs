//! Reads `multipart/form-data`, the type of forms with files.
//!
//! Files become attachments, and all other parts become fields, as in forms without files. A part that should be text but
//! is not becomes an attachment too, so that nothing gets lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use encoding_rs::UTF_8;
use memchr::memmem::{self, Finder};
use serde_json::{Map, Value};
use tidemill_types::limits::{WEBHOOK_PART_HEAD_BYTES_MAX, WEBHOOK_PARTS_MAX};

use super::{
    Headers, WebhookError,
    body::{Kind, check_encoding, kind_of},
    charset,
    form::{Fields, decoded},
    headers::text,
};

const LINE_END: &[u8] = b"\r\n";
/// The end of the headers of a part.
const HEAD_END: &[u8] = b"\r\n\r\n";

/// A form with files.
#[derive(Debug, Default)]
pub(super) struct Form {
    /// The fields, as an object.
    pub data: Value,
    /// The files by the names of their fields.
    pub attachments: BTreeMap<String, Bytes>,
    /// The type and the file name of each attachment, as far as the sender has named them.
    pub files: Map<String, Value>,
}

/// A field or a file.
#[derive(Debug)]
struct Part {
    name: String,
    file_name: Option<String>,
    content_type: Option<String>,
    content: Bytes,
}

/// Returns the boundary of a form with files, which is empty if it is missing. `None` if the body has another type.
pub(super) fn boundary(headers: &Headers) -> Option<String> {
    let (content_type, parameters) = parameters(headers.get("content-type")?);
    let is_form = content_type.eq_ignore_ascii_case("multipart/form-data");
    is_form.then(|| value_of(&parameters, "boundary").unwrap_or_default())
}

/// Returns the form in a body, or `None` if the body has another type.
pub(super) fn read(headers: &Headers, body: &Bytes) -> Result<Option<Form>, WebhookError> {
    let Some(boundary) = boundary(headers) else {
        return Ok(None);
    };
    check_encoding(headers.get("content-encoding"))?;
    let form = form(body, &boundary);
    form.map(Some)
        .map_err(|reason| WebhookError::Bad(format!("the body is not a form with files: {reason}")))
}

fn form(body: &Bytes, boundary: &str) -> Result<Form, String> {
    let parts = split(body, boundary)?;
    let parts: Vec<Part> = parts.iter().map(Part::read).collect::<Result<_, _>>()?;
    let charsets = Charsets::of(&parts);
    let mut fields = Fields::default();
    let mut form = Form::default();
    let mut repeated = BTreeMap::<String, usize>::new();
    for part in parts {
        if let Some(text) = part.text(&charsets) {
            fields.add(&part.name, text)?;
        } else if !part.is_missing_file() {
            let count = repeated.entry(part.name.clone()).or_default();
            *count += 1;
            form.add(part, *count);
        }
    }
    form.data = fields.into_value();
    Ok(form)
}

impl Form {
    /// Adds a file. `count` is the number of files with its name so far, including this one.
    fn add(&mut self, part: Part, count: usize) {
        let mut name = part.name;
        if count > 1 {
            name = format!("{name}-{count}");
        }
        while self.attachments.contains_key(&name) {
            name.push('-');
        }
        let mut about = Map::new();
        let file_name = part.file_name.filter(|file_name| !file_name.is_empty());
        for (key, value) in [("type", part.content_type), ("fileName", file_name)] {
            about.extend(value.map(|value| (key.to_owned(), Value::String(value))));
        }
        self.files.insert(name.clone(), Value::Object(about));
        self.attachments.insert(name, part.content);
    }
}

impl Part {
    fn read(bytes: &Bytes) -> Result<Self, String> {
        let start = &bytes[..bytes.len().min(WEBHOOK_PART_HEAD_BYTES_MAX)];
        let end = memmem::find(start, HEAD_END).ok_or_else(|| {
            format!(
                "a part has no headers, or more than {WEBHOOK_PART_HEAD_BYTES_MAX} bytes of them"
            )
        })?;
        // A long header may continue on the next line, which then begins with white space.
        let head = text(&bytes[..end])
            .replace("\r\n ", " ")
            .replace("\r\n\t", " ");
        let headers: Headers = head
            .lines()
            .filter_map(|line| line.split_once(':'))
            .collect();
        let disposition = headers.get("content-disposition").unwrap_or_default();
        let (_, parameters) = parameters(disposition);
        Ok(Self {
            name: value_of(&parameters, "name").ok_or("a part has no name")?,
            file_name: value_of(&parameters, "filename"),
            content_type: headers
                .get("content-type")
                .map(|text| text.trim().to_owned()),
            content: bytes.slice(end + HEAD_END.len()..),
        })
    }

    /// Returns the text of a field. Returns `None` if this is a file, or not text in its character set.
    fn text(&self, charsets: &Charsets) -> Option<String> {
        let content_type = self.content_type.as_deref().unwrap_or("text/plain");
        let (kind, own) = kind_of(content_type).ok()?;
        if self.file_name.is_some() || kind == Kind::Other && !content_type.starts_with("text/") {
            return None;
        }
        let encoding = match own.or_else(|| charsets.of_field(&self.name)) {
            Some(label) => charset::by_label(label).ok()?,
            None => UTF_8,
        };
        let text = encoding.decode_without_bom_handling_and_without_replacement(&self.content)?;
        Some(text.into_owned())
    }

    /// Returns whether this is the file of a form in which the user has chosen none.
    fn is_missing_file(&self) -> bool {
        self.file_name.as_deref() == Some("") && self.content.is_empty()
    }
}

/// The character sets that fields name for other fields.
#[derive(Debug, Default)]
struct Charsets {
    /// SendGrid forwards each text of a mail in its own character set, and names them in the field `charsets`.
    by_field: BTreeMap<String, String>,
    /// Browsers can name the character set of all fields in `_charset_`.
    all: Option<String>,
}

impl Charsets {
    fn of(parts: &[Part]) -> Self {
        let value = |name: &str| {
            let part = parts.iter().find(|part| part.name == name)?;
            let is_short = part.content.len() <= WEBHOOK_PART_HEAD_BYTES_MAX;
            std::str::from_utf8(&part.content).ok().filter(|_| is_short)
        };
        let by_field = value("charsets").and_then(|text| serde_json::from_str(text).ok());
        Self {
            by_field: by_field.unwrap_or_default(),
            all: value("_charset_").map(|label| label.trim().to_owned()),
        }
    }

    fn of_field(&self, name: &str) -> Option<&str> {
        let own = self.by_field.get(name).or(self.all.as_ref());
        own.map(String::as_str)
    }
}

/// Splits a body at its boundaries, without copying it.
fn split(body: &Bytes, boundary: &str) -> Result<Vec<Bytes>, String> {
    if boundary.is_empty() {
        return Err("its type names no boundary".to_owned());
    }
    if body.is_empty() {
        return Ok(Vec::new());
    }
    let delimiter = format!("\r\n--{boundary}");
    let finder = Finder::new(&delimiter);
    let next = |from: usize| {
        let found = finder.find(&body[from..]).map(|at| from + at);
        found.ok_or_else(|| "a boundary is missing".to_owned())
    };
    // The first boundary may be at the beginning of the body. Then there is no line end before it.
    let mut at = if body.starts_with(&delimiter.as_bytes()[LINE_END.len()..]) {
        delimiter.len() - LINE_END.len()
    } else {
        next(0)? + delimiter.len()
    };
    let mut parts = Vec::new();
    while !body[at..].starts_with(b"--") {
        let is_blank = |byte: &&u8| matches!(byte, b' ' | b'\t');
        at += body[at..].iter().take_while(is_blank).count();
        if !body[at..].starts_with(LINE_END) {
            return Err("there is text after a boundary".to_owned());
        }
        let start = at + LINE_END.len();
        let end = next(start)?;
        if end > start {
            if parts.len() == WEBHOOK_PARTS_MAX {
                return Err(format!("it has more than {WEBHOOK_PARTS_MAX} parts"));
            }
            parts.push(body.slice(start..end));
        }
        at = end + delimiter.len();
    }
    Ok(parts)
}

/// Splits a header such as `form-data; name="a"` into its value and its parameters, whose names become lower-case.
fn parameters(header: &str) -> (&str, Vec<(String, String)>) {
    let (value, mut rest) = header.split_once(';').unwrap_or((header, ""));
    let mut parameters = Vec::new();
    while !rest.is_empty() {
        let end = rest.find(['=', ';']).unwrap_or(rest.len());
        let name = rest[..end].trim().to_ascii_lowercase();
        let Some(after) = rest[end..].strip_prefix('=') else {
            rest = rest.get(end + 1..).unwrap_or_default();
            continue;
        };
        let (text, after) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => unquoted(quoted),
            None => {
                let end = after.find(';').unwrap_or(after.len());
                (after[..end].trim().to_owned(), &after[end..])
            }
        };
        parameters.push((name, text));
        rest = after.split_once(';').map_or("", |(_, rest)| rest);
    }
    (value.trim(), parameters)
}

/// Returns the text up to its closing quote, and the rest. Senders write a quote in a name as `\"`. All other backslashes
/// are part of the name.
fn unquoted(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut rest = text;
    while let Some((part, after)) = rest.split_once('"') {
        rest = after;
        let Some(part) = part.strip_suffix('\\') else {
            value.push_str(part);
            return (value, rest);
        };
        value.push_str(part);
        value.push('"');
    }
    value.push_str(rest);
    (value, "")
}

/// Returns a parameter. Some senders repeat a name that is not ASCII in the form `filename*=utf-8''%C3%BC.pdf`.
fn value_of(parameters: &[(String, String)], name: &str) -> Option<String> {
    let find = |name: &str| {
        let parameter = parameters.iter().find(|(known, _)| known == name);
        parameter.map(|(_, value)| value)
    };
    let encoded = find(&format!("{name}*")).and_then(|value| {
        let (label, rest) = value.split_once('\'')?;
        let (_language, text) = rest.split_once('\'')?;
        // Here, a plus is a plus.
        decoded(&text.replace('+', "%2B"), charset::by_label(label).ok()?).ok()
    });
    encoded.or_else(|| find(name).cloned())
}
