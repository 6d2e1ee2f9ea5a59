//! Reads the fields of an `http` node and reports all of their problems.

use serde_json::{Map, Value};
use tidemill_expression::{Expression, Part, Template};
use tidemill_types::limits::{HTTP_PAGES_DEFAULT, HTTP_PAGES_MAX};

use super::field::{Field, read_text};
use super::request::{header, texts};
use super::scope::Invalid;
use super::{Address, Content, Fields, Pages, xml};
use crate::problem::{Problem, child, code};
use crate::read::fields::{Object, Reader};

const FIELDS: &[&str] = &[
    "method",
    "url",
    "path",
    "query",
    "headers",
    "body",
    "form",
    "multipart",
    "xml",
    "attachment",
    "failWhen",
    "output",
    "pages",
    "retryOn",
    "failOn",
    "idempotent",
    "wait",
];
/// Keys of the node that authors may put into its fields by mistake.
const NODE_KEYS: &[&str] = &["connection", "credentials_id", "retry", "timeout"];
const PAGES_KEYS: &[&str] = &["next", "items", "max"];
/// The fields that contain a body. A request has at most one of them.
const BODIES: [&str; 5] = ["body", "form", "multipart", "xml", "attachment"];
const METHODS: &[(&str, &str)] = &[
    ("GET", "GET"),
    ("HEAD", "HEAD"),
    ("OPTIONS", "OPTIONS"),
    ("POST", "POST"),
    ("PUT", "PUT"),
    ("PATCH", "PATCH"),
    ("DELETE", "DELETE"),
];
/// The variable that expressions for the answer can read in addition.
const RESPONSE: &[&str] = &["response"];

pub(super) fn read(
    fields: &Map<String, Value>,
    has_callback: bool,
) -> Result<Fields, Vec<Problem>> {
    let mut reader = Reader {
        has_callback,
        ..Reader::default()
    };
    let object = Object {
        map: fields,
        pointer: "/fields".to_owned(),
    };
    reader.reject_unknown_keys(&object, FIELDS, NODE_KEYS);
    for key in NODE_KEYS.iter().filter(|key| fields.contains_key(**key)) {
        let message = format!("`{key}` belongs to the node: write it beside `fields`");
        reader.error(object.at(key), code::UNKNOWN_KEY, message);
    }
    let method = reader.choice(&object, "method", METHODS);
    // After an invalid method, do not also report that GET has no body.
    let default = if object.get("method").is_some() {
        "POST"
    } else {
        "GET"
    };
    let method = method.unwrap_or(default);
    let read = Fields {
        method,
        address: read_address(&mut reader, &object),
        shown_address: shown_address(&object),
        query: read_pairs(&mut reader, &object, "query"),
        headers: read_headers(&mut reader, &object),
        content: read_content(&mut reader, &object, method),
        fail_when: read_expression(&mut reader, &object, "failWhen", RESPONSE),
        output: object
            .get("output")
            .map(|value| Field::read(&mut reader, value, &object.at("output"), RESPONSE)),
        pages: read_pages(&mut reader, &object),
        retry_on: read_statuses(&mut reader, &object, "retryOn"),
        fail_on: read_statuses(&mut reader, &object, "failOn"),
        is_idempotent: reader.boolean(&object, "idempotent").unwrap_or_default(),
        is_detached: reader.boolean(&object, "wait") == Some(false),
    };
    if let Some(status) = read.fail_on.iter().find(|s| read.retry_on.contains(s)) {
        let message = format!("{status} is in `retryOn` too: keep one of them");
        reader.error(object.at("failOn"), code::CONFLICT, message);
    }
    if read.is_detached {
        for key in ["output", "pages"] {
            if object.get(key).is_some() {
                let message = "with `wait: false`, no step gets the answer: remove one of the two";
                reader.error(object.at(key), code::CONFLICT, message);
            }
        }
    }
    if reader.problems.is_empty() {
        Ok(read)
    } else {
        Err(reader.problems)
    }
}

/// Returns the address as the author has written it, for messages.
fn shown_address(object: &Object<'_>) -> String {
    let written = object.get("url").or_else(|| object.get("path"));
    written
        .and_then(Value::as_str)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

fn read_address(reader: &mut Reader, object: &Object<'_>) -> Address {
    let nowhere = || Template::parse("").expect("an empty text is valid");
    let Some(url) = reader.string(object, "url") else {
        let path = reader.string(object, "path").unwrap_or_default();
        let pointer = object.at("path");
        let path = path.trim();
        if !path.is_empty() && !path.starts_with('/') {
            let message = "must start with `/`: it continues the base URL of the connection";
            reader.error(pointer, code::INVALID_VALUE, message);
            return Address::Path(nowhere());
        }
        let path = read_text(reader, path, &pointer, &[]);
        let path = path.and_then(|path| check_path(reader, path, &pointer));
        return Address::Path(path.unwrap_or_else(nowhere));
    };
    if object.get("path").is_some() {
        let message =
            "`url` is a whole address: remove `path`, or use a connection and remove `url`";
        reader.error(object.at("path"), code::CONFLICT, message);
    }
    let pointer = object.at("url");
    let url = url.trim();
    let Some(template) = read_text(reader, url, &pointer, &[]) else {
        return Address::Path(nowhere());
    };
    if let Some(expression) = template.only_expression() {
        return Address::Value(expression.clone());
    }
    // The first part ends at the first expression. The host must be complete before it.
    let first = match template.parts().first() {
        Some(Part::Text(first)) => first.as_str(),
        _ => "",
    };
    let Some(length) = origin_length(first, template.parts().len() == 1) else {
        let message = "must start with `https://` or `http://`, a host and `/`; expressions can follow after that. \
            Credentials belong into a connection";
        reader.error(pointer, code::INVALID_VALUE, message);
        return Address::Path(nowhere());
    };
    // The whole text is valid, so this part of it is valid too.
    let path = Template::parse(&url[length..]).ok();
    let path = path.and_then(|path| check_path(reader, path, &pointer));
    Address::Url {
        origin: url[..length].to_owned(),
        path: path.unwrap_or_else(nowhere),
    }
}

/// Returns the length of the scheme and the host at the start of a URL. `is_whole` means that the text does not
/// continue with an expression, so the host may be at its end.
fn origin_length(text: &str, is_whole: bool) -> Option<usize> {
    let rest = ["https://", "http://"]
        .into_iter()
        .find_map(|scheme| text.strip_prefix(scheme))?;
    let host = match rest.find('/') {
        Some(end) => &rest[..end],
        None if is_whole => rest,
        None => return None,
    };
    let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let is_valid = !host.is_empty() && host.bytes().all(is_host);
    is_valid.then(|| text.len() - rest.len() + host.len())
}

/// Checks a path. Its values are checked for each message, and the rest here.
fn check_path(reader: &mut Reader, template: Template, pointer: &str) -> Option<Template> {
    let has_query = template.parts().iter().any(|part| match part {
        Part::Text(text) => text.contains(['?', '#']),
        Part::Expression(_) => false,
    });
    let problem = if has_query {
        Some("must not contain `?` or `#`: write the query into `query`".to_owned())
    } else {
        let checked = super::path::path(&template, |_| Ok("value".to_owned()));
        checked.err().map(|error| error.message)
    };
    if let Some(message) = problem {
        reader.error(pointer.to_owned(), code::INVALID_VALUE, message);
        return None;
    }
    Some(template)
}

/// Reads an object whose values become text.
fn read_pairs(reader: &mut Reader, object: &Object<'_>, key: &str) -> Option<Field> {
    read_members(reader, object, key, |_, value| match value {
        Some(value) => texts(value).map(drop),
        None => Ok(()),
    })
}

fn read_headers(reader: &mut Reader, object: &Object<'_>) -> Option<Field> {
    read_members(reader, object, "headers", |name, value| {
        // The name can be checked with any value.
        let any = Value::from("");
        header(name, value.unwrap_or(&any)).map(drop)
    })
}

/// Reads an object, or an expression that returns one. `check` gets each name, and the value if it is known.
fn read_members(
    reader: &mut Reader,
    object: &Object<'_>,
    key: &str,
    check: impl Fn(&str, Option<&Value>) -> Result<(), Invalid>,
) -> Option<Field> {
    let value = object.get(key)?;
    let pointer = object.at(key);
    let field = Field::read(reader, value, &pointer, &[]);
    let members: Vec<(&String, Option<&Value>)> = match &field {
        Field::Fixed(Value::Object(members)) => members
            .iter()
            .map(|(name, value)| (name, Some(value)))
            .collect(),
        Field::Object(members) => members
            .iter()
            .map(|(name, member)| match member {
                Field::Fixed(value) => (name, Some(value)),
                _ => (name, None),
            })
            .collect(),
        Field::Text(template) if template.only_expression().is_some() => Vec::new(),
        // An invalid expression has been reported already.
        Field::Fixed(Value::String(text)) if text.contains("{%") => Vec::new(),
        _ => {
            let message = "must be an object, or one expression that returns an object";
            reader.error(pointer, code::WRONG_TYPE, message);
            return None;
        }
    };
    for (name, value) in members {
        let pointer = child(&pointer, name);
        if value.is_some_and(has_fraction) {
            let message = "put the number in quotes: YAML reads 1.10 as 1.1, and 1e3 as 1000";
            reader.error(pointer, code::WRONG_TYPE, message);
        } else if let Err(error) = check(name, value) {
            reader.error(pointer + &error.pointer, code::INVALID_VALUE, error.message);
        }
    }
    Some(field)
}

/// Returns whether a value is a fraction, or a list with one.
fn has_fraction(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.is_f64(),
        Value::Array(items) => items.iter().any(Value::is_f64),
        _ => false,
    }
}

fn read_content(reader: &mut Reader, object: &Object<'_>, method: &str) -> Option<Content> {
    // `body: null` sends `null`. The other fields are missing if they are null.
    let is_there = |key: &&str| match *key {
        "body" => object.map.contains_key("body"),
        key => object.get(key).is_some(),
    };
    let mut keys = BODIES.into_iter().filter(is_there);
    let key = keys.next()?;
    let pointer = object.at(key);
    if let Some(other) = keys.next() {
        let message = format!("`{key}` and `{other}` are two bodies: keep one of them");
        reader.error(object.at(other), code::CONFLICT, message);
    }
    if matches!(method, "GET" | "HEAD") {
        let message = format!("a {method} request has no body: set `method`");
        reader.error(pointer.clone(), code::CONFLICT, message);
    }
    let value = object.map.get(key)?;
    Some(match key {
        "form" => Content::Form(read_pairs(reader, object, key)?),
        "multipart" => Content::Multipart(read_members(reader, object, key, |_, value| {
            value.map_or(Ok(()), super::body::check_part)
        })?),
        "xml" => {
            let field = Field::read(reader, value, &pointer, &[]);
            if let Field::Fixed(value) = &field
                && let Err(error) = xml::write(value)
            {
                reader.error(pointer + &error.pointer, code::INVALID_VALUE, error.message);
            }
            Content::Xml(field)
        }
        "attachment" => {
            let name = reader.string(object, key)?;
            Content::Attachment(read_text(reader, &name, &pointer, &[])?)
        }
        _ => Content::Body(Field::read(reader, value, &pointer, &[])),
    })
}

/// Reads a text that consists of one expression for the answer.
fn read_expression(
    reader: &mut Reader,
    object: &Object<'_>,
    key: &str,
    variables: &[&str],
) -> Option<Expression> {
    let text = reader.string(object, key)?;
    let template = read_text(reader, &text, &object.at(key), variables)?;
    let expression = template.only_expression().cloned();
    if expression.is_none() {
        let message = "must be one expression, such as '{% $response.body.next %}'";
        reader.error(object.at(key), code::EXPRESSION, message);
    }
    expression
}

fn read_pages(reader: &mut Reader, object: &Object<'_>) -> Option<Pages> {
    let pages = reader.child_object(object, "pages")?;
    reader.reject_unknown_keys(&pages, PAGES_KEYS, &[]);
    reader.required(&pages, "next");
    let max = reader.integer(&pages, "max").unwrap_or(HTTP_PAGES_DEFAULT);
    if !(1..=HTTP_PAGES_MAX).contains(&max) {
        let message = format!("{max} is out of range: 1 to {HTTP_PAGES_MAX} is allowed");
        reader.error(pages.at("max"), code::OUT_OF_RANGE, message);
    }
    let items = read_expression(reader, &pages, "items", RESPONSE);
    Some(Pages {
        next: read_expression(reader, &pages, "next", &["response", super::scope::PAGE])?,
        items,
        max,
    })
}

fn read_statuses(reader: &mut Reader, object: &Object<'_>, key: &str) -> Vec<u16> {
    let Some(value) = object.get(key) else {
        return Vec::new();
    };
    let pointer = object.at(key);
    let mut statuses = Vec::new();
    for (at, item) in reader
        .array(value, &pointer)
        .into_iter()
        .flatten()
        .enumerate()
    {
        let status = item.as_u64().and_then(|status| u16::try_from(status).ok());
        match status.filter(|status| (200..=599).contains(status)) {
            Some(status) => statuses.push(status),
            None => {
                let message = "must be a status: a whole number from 200 to 599";
                reader.error(child(&pointer, at), code::INVALID_VALUE, message);
            }
        }
    }
    statuses
}
