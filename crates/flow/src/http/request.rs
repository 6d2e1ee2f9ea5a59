//! Creates the request of a step.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidemill_rows::table::ErrorRow;
use tidemill_types::limits::{HTTP_HEADER_CHARS_MAX, HTTP_HEADERS_MAX, HTTP_URL_BYTES_MAX};

use super::body;
use super::field::Field;
use super::path::path;
use super::scope::{Invalid, Scope, text_of};
use super::{Address, FIELD_INVALID, Fields, HttpAddress, HttpCall, HttpInput, PAGES_LIMIT};
use crate::respond::is_token;

/// Headers that control how a request is sent, so only the HTTP client sets them.
const RESERVED: [&str; 12] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-authenticate",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// Headers that only connections may set. `flow validate` warns about others with credentials, but flows that have them must
/// go on.
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
const CONTENT_TYPE: &str = "content-type";

/// The place of a page in [`HttpInput::place`].
pub(super) struct Place<'a> {
    /// Number of the page, from 1.
    pub page: u32,
    /// The result of `pages.next`. Null for the first page.
    pub next: &'a Value,
}

impl<'a> Place<'a> {
    pub fn of(input: &HttpInput<'a>) -> Self {
        match input.place {
            None => Self {
                page: 1,
                next: &Value::Null,
            },
            Some(place) => Self {
                page: place["page"]
                    .as_u64()
                    .and_then(|page| u32::try_from(page).ok())
                    .unwrap_or(u32::MAX),
                next: &place["next"],
            },
        }
    }

    /// Returns whether an answer of the API can have led to this place. The machine of an agent can report any place, and must
    /// not choose more of the next request than the API can.
    fn is_possible(&self, fields: &Fields) -> bool {
        let pages = fields.pages.as_ref();
        self.page > 1
            && !self.next.is_null()
            && pages.is_some_and(|pages| pages.next.can_return(self.next))
    }

    /// Returns the place of the page after this one.
    pub fn after(&self, next: Value) -> Value {
        json!({ "page": self.page.saturating_add(1), "next": next })
    }
}

pub(super) fn call(fields: &Fields, input: &HttpInput<'_>) -> Result<HttpCall, ErrorRow> {
    let place = Place::of(input);
    if input.place.is_some() && !place.is_possible(fields) {
        let message = "this node cannot have asked for this page, so the machine that ran the previous step may be hostile. \
                       Nothing was sent: cancel the execution";
        return Err(Invalid::new(message)
            .below("pages")
            .into_error(FIELD_INVALID));
    }
    if let Some(pages) = &fields.pages
        && place.page > pages.max
    {
        let message = format!(
            "there are more than {} pages, which is the limit of the node",
            pages.max
        );
        let error = Invalid::new(message).below("max").below("pages");
        return Err(error.into_error(PAGES_LIMIT));
    }
    request(fields, input, place.next).map_err(|error| error.into_error(FIELD_INVALID))
}

/// Returns the request for a page. `next` is what `pages.next` has returned for the previous one, or null.
pub(super) fn request(
    fields: &Fields,
    input: &HttpInput<'_>,
    next: &Value,
) -> Result<HttpCall, Invalid> {
    let mut scope = Scope::new(input);
    let (key, address) = match &fields.address {
        Address::Path(template) => {
            let path = path(template, |expression| scope.text(expression));
            ("path", path.map(HttpAddress::Path))
        }
        Address::Url { origin, path: rest } => {
            let path = path(rest, |expression| scope.text(expression));
            (
                "url",
                path.map(|path| HttpAddress::Url(format!("{origin}{path}"))),
            )
        }
        Address::Value(expression) => ("url", scope.text(expression).and_then(whole_url)),
    };
    let mut call = HttpCall {
        method: fields.method,
        address: address.map_err(|error| error.below(key))?,
        shown_address: fields.shown_address.clone(),
        query: Vec::new(),
        headers: Vec::new(),
        body: None,
    };
    if let Some(query) = &fields.query {
        call.query = query
            .members(&mut scope)
            .and_then(|members| {
                query_of(
                    members.iter().map(|(name, value)| (name, value)),
                    fields.method,
                )
            })
            .map_err(|error| error.below("query"))?;
    }
    if let Some(headers) = &fields.headers {
        call.headers = headers_of(headers, &mut scope).map_err(|error| error.below("headers"))?;
    }
    if let Some(content) = &fields.content {
        call.body = Some(body::encode(content, &mut scope)?);
    }
    if !next.is_null() {
        change(&mut call, next, &scope).map_err(|error| error.below("next").below("pages"))?;
    }
    // The author may have set another type than that of the field.
    if let Some(body) = &mut call.body
        && let Some(at) = call
            .headers
            .iter()
            .position(|(name, _)| name == CONTENT_TYPE)
    {
        let (_, given) = call.headers.remove(at);
        // Only the encoder knows the boundary between the parts.
        if !body.content_type.starts_with("multipart/") {
            body.content_type = given;
        }
    }
    check_size(&call)?;
    Ok(call)
}

/// Checks an address that consists of one value.
fn whole_url(text: String) -> Result<HttpAddress, Invalid> {
    let text = text.trim();
    if text.starts_with("https://") || text.starts_with("http://") {
        Ok(HttpAddress::Url(text.to_owned()))
    } else {
        Err(Invalid::new(
            "the value must start with `https://` or `http://`",
        ))
    }
}

fn check_size(call: &HttpCall) -> Result<(), Invalid> {
    let (key, address) = match &call.address {
        HttpAddress::Path(path) => ("path", path),
        HttpAddress::Url(url) => ("url", url),
    };
    let query = call.query.iter();
    let query: usize = query
        .map(|(name, value)| name.len() + value.len() + 2)
        .sum();
    let bytes = address.len() + query;
    if bytes > HTTP_URL_BYTES_MAX {
        let message = format!(
            "the address has {bytes} bytes with its query, at most {HTTP_URL_BYTES_MAX} are allowed"
        );
        return Err(Invalid::new(message).below(key));
    }
    check_header_count(call).map_err(|error| error.below("headers"))
}

fn check_header_count(call: &HttpCall) -> Result<(), Invalid> {
    let count = call.headers.len();
    if count > HTTP_HEADERS_MAX {
        let message = format!("{count} of them; at most {HTTP_HEADERS_MAX} are allowed");
        return Err(Invalid::new(message));
    }
    Ok(())
}

/// Changes the request for the first page into that for a later one. `next` is a URL, or an object with changed fields.
fn change(call: &mut HttpCall, next: &Value, scope: &Scope<'_>) -> Result<(), Invalid> {
    let changes = match next {
        Value::String(url) => {
            // The URL contains the whole query.
            call.address = HttpAddress::Url(url.clone());
            call.query.clear();
            return Ok(());
        }
        Value::Object(changes) => changes,
        _ => return Err(Invalid::new("must return a URL or an object")),
    };
    for (key, value) in changes {
        let changed: Result<(), Invalid> = match (key.as_str(), value) {
            ("query", Value::Object(members)) => {
                call.query.retain(|(known, _)| !members.contains_key(known));
                query_of(members.iter(), call.method).map(|pairs| call.query.extend(pairs))
            }
            ("headers", Value::Object(members)) => members.iter().try_for_each(|(name, value)| {
                let header = header(name, value).map_err(|error| error.below(name))?;
                call.headers
                    .retain(|(known, _)| !known.eq_ignore_ascii_case(name));
                call.headers.extend(header);
                check_header_count(call)
            }),
            ("query" | "headers", _) => Err(Invalid::new("must be an object")),
            // Its format depends on the headers, so it comes last.
            ("body", _) => Ok(()),
            _ => Err(Invalid::new(
                "only `query`, `headers` and `body` can change",
            )),
        };
        changed.map_err(|error| error.below(key))?;
    }
    if let Some(value) = changes.get("body") {
        let first = call.body.as_ref().map(|body| body.content_type.as_str());
        let header = call.headers.iter().find(|(name, _)| name == CONTENT_TYPE);
        let body = body::encode_next(value, first, header.map(|(_, kind)| kind.as_str()), scope);
        call.body = Some(body.map_err(|error| error.below("body"))?);
    }
    Ok(())
}

/// Returns the query of a request. Without its filter, a request that changes something could change everything.
fn query_of<'v>(
    members: impl Iterator<Item = (&'v String, &'v Value)> + Clone,
    method: &str,
) -> Result<Vec<(String, String)>, Invalid> {
    let is_empty = |value: &Value| {
        value
            .as_array()
            .is_some_and(|items| items.iter().all(Value::is_null))
    };
    if !["GET", "HEAD"].contains(&method)
        && let Some((name, _)) = members.clone().find(|(_, value)| is_empty(value))
    {
        let reason = format!(
            "is an empty list, so the {method} would lack this parameter: return null if it is optional, or give the edge a condition"
        );
        return Err(Invalid::new(reason).below(name));
    }
    pairs_of(members)
}

/// Returns the names and values of a query or a form. A list repeats its name.
pub(super) fn pairs(
    field: &Field,
    scope: &mut Scope<'_>,
) -> Result<Vec<(String, String)>, Invalid> {
    pairs_of(
        field
            .members(scope)?
            .iter()
            .map(|(name, value)| (name, value)),
    )
}

pub(super) fn pairs_of<'v>(
    members: impl Iterator<Item = (&'v String, &'v Value)>,
) -> Result<Vec<(String, String)>, Invalid> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    for (name, value) in members {
        for text in texts(value).map_err(|error| error.below(name))? {
            bytes += name.len() + text.len();
            body::check_growth(bytes)?;
            pairs.push((name.clone(), text));
        }
    }
    Ok(pairs)
}

/// Returns the texts of a value in a query or a form: one for each item of a list, and none for null.
pub(super) fn texts(value: &Value) -> Result<Vec<String>, Invalid> {
    let items = match value {
        Value::Array(items) => items.as_slice(),
        other => std::slice::from_ref(other),
    };
    items
        .iter()
        .filter(|item| !item.is_null())
        .map(|item| {
            let text = text_of(Some(item));
            text.map_err(|what| {
                Invalid::new(format!(
                    "must be text, a number or a boolean, but is {what}"
                ))
            })
        })
        .collect()
}

fn headers_of(field: &Field, scope: &mut Scope<'_>) -> Result<Vec<(String, String)>, Invalid> {
    let mut headers: Vec<(String, String)> = Vec::new();
    let mut names = BTreeSet::new();
    for (name, value) in field.members(scope)? {
        let header = header(&name, &value).map_err(|error| error.below(&name))?;
        if header.is_some() && !names.insert(name.to_ascii_lowercase()) {
            return Err(Invalid::new("this header is here twice").below(name));
        }
        headers.extend(header);
    }
    Ok(headers)
}

/// Checks a header. Returns it with its name in lower case, or `None` if the value is null.
pub(super) fn header(name: &str, value: &Value) -> Result<Option<(String, String)>, Invalid> {
    let lower = name.to_ascii_lowercase();
    if name.is_empty() || name.len() > HTTP_HEADER_CHARS_MAX || !name.bytes().all(is_token) {
        return Err(Invalid::new(
            "is no name of a header: letters, digits, `-`, `_` and `.` are allowed",
        ));
    }
    if RESERVED.contains(&lower.as_str()) {
        return Err(Invalid::new("Tidemill sets this header itself"));
    }
    if CREDENTIALS.contains(&lower.as_str()) {
        return Err(Invalid::new("credentials belong into a connection"));
    }
    if value.is_null() {
        return Ok(None);
    }
    let text = text_of(Some(value)).map_err(|what| {
        Invalid::new(format!(
            "must be text, a number or a boolean, but is {what}"
        ))
    })?;
    // Other characters could end the header and begin another one.
    let is_printable = |byte: u8| byte == b'\t' || (0x20..0x7f).contains(&byte);
    if text.len() > HTTP_HEADER_CHARS_MAX || !text.bytes().all(is_printable) {
        return Err(Invalid::new(format!(
            "must be printable ASCII, at most {HTTP_HEADER_CHARS_MAX} characters"
        )));
    }
    Ok(Some((lower, text)))
}
