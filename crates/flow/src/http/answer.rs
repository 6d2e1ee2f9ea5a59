//! Turns the answer to a request into the messages of the step.

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_expression::lost_integer;
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::limits::{COMPLETION_BYTES_MAX, STEP_FAN_OUT_MAX};

use super::field::Field;
use super::request::{Place, request};
use super::scope::{Invalid, Scope, parse};
use super::{ANSWER_INVALID, Fields, HttpInput, HttpOmitted, HttpResult, Pages};

pub(super) fn answer(
    fields: &Fields,
    input: &HttpInput<'_>,
    response: &Message,
    omitted: &HttpOmitted,
) -> Result<HttpResult, ErrorRow> {
    if fields.fail_when.is_none() && fields.output.is_none() && fields.pages.is_none() {
        return Ok(HttpResult {
            is_failure: false,
            messages: vec![response.clone()],
            next: None,
        });
    }
    let metadata: Value = serde_json::from_slice(&response.metadata).unwrap_or_default();
    let status = &metadata["status"];
    read(fields, input, response, omitted, status).map_err(|error| {
        // The request may have changed something, so nobody should take this for a request that was not sent.
        let error = error.into_error(ANSWER_INVALID);
        ErrorRow {
            message: format!(
                "the request was answered with status {status}, but {}",
                error.message
            ),
            details: Bytes::from(json!({ "status": status }).to_string()),
            ..error
        }
    })
}

fn read(
    fields: &Fields,
    input: &HttpInput<'_>,
    response: &Message,
    omitted: &HttpOmitted,
    status: &Value,
) -> Result<HttpResult, Invalid> {
    let mut scope = Scope::new(input);
    let body = parse(&response.data, "answer")?;
    scope.is_body_unread =
        omitted.data || omitted.is_broken_json || is_unread(fields, response, &body);
    scope.removed_headers = omitted.headers.iter().map(String::as_str).collect();
    let is_rounded = lost_integer(&response.data).is_some();
    // `json!` would copy the body.
    let mut answer = json!({ "status": status, "headers": response.headers });
    answer["body"] = body;
    scope.set_response(answer, is_rounded);
    if let Some(condition) = &fields.fail_when {
        let value = scope.evaluate(condition);
        let is_failure = match value.map_err(|error| error.below("failWhen"))? {
            Some(Value::Bool(flag)) => flag,
            _ => return Err(Invalid::new("must return true or false").below("failWhen")),
        };
        if is_failure {
            return Ok(HttpResult {
                is_failure,
                messages: Vec::new(),
                next: None,
            });
        }
    }
    let items = match fields.pages.as_ref().and_then(|pages| pages.items.as_ref()) {
        None => None,
        Some(items) => {
            let items = scope.evaluate(items).and_then(list);
            Some(items.map_err(|error| error.below("items").below("pages"))?)
        }
    };
    let has_items = items.as_ref().is_some_and(|items| !items.is_empty());
    let next = match &fields.pages {
        None => None,
        Some(pages) => next_page(fields, pages, input, has_items, &mut scope)
            .map_err(|error| error.below("next").below("pages"))?,
    };
    let mut messages = Vec::new();
    match (items, &fields.output) {
        (None, None) => messages.push(response.clone()),
        (None, Some(output)) => messages.push(Message {
            data: data(output, &mut scope)?,
            ..response.clone()
        }),
        (Some(items), output) => {
            let mut bytes = 0;
            for item in items {
                let data = match output {
                    None => Bytes::from(item.to_string()),
                    Some(output) => {
                        scope.set_response_body(item);
                        data(output, &mut scope)?
                    }
                };
                // Each message may contain the same large value.
                bytes += data.len();
                if bytes > COMPLETION_BYTES_MAX {
                    return Err(Invalid::new(format!(
                        "the messages of the page have more than {COMPLETION_BYTES_MAX} bytes, which is the limit"
                    ))
                    .below("output"));
                }
                messages.push(Message {
                    data,
                    metadata: response.metadata.clone(),
                    ..Message::default()
                });
            }
        }
    }
    Ok(HttpResult {
        is_failure: false,
        messages,
        next,
    })
}

/// Returns whether a body that should have members has become a text or a file. A page would then look like an empty last one,
/// and a failure like a success.
fn is_unread(fields: &Fields, response: &Message, body: &Value) -> bool {
    let is_file = !response.attachments.is_empty() && *body == json!({});
    if !is_file && !body.is_string() {
        return false;
    }
    let kind = response.headers.get("content-type").map_or("", |kind| kind);
    let kind = kind
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    let has_members = kind.ends_with("json") || kind.ends_with("xml");
    let Some(pages) = &fields.pages else {
        // Many APIs answer a plain `OK` with the type of JSON.
        let begins_well = |text: &str| text.trim_start().starts_with(['{', '[', '<']);
        return has_members && body.as_str().is_none_or(begins_well);
    };
    let reads_member = |source: &str| {
        let mut uses = source.split("$response.body").skip(1);
        uses.any(|rest| rest.trim_start().starts_with(['.', '[']))
    };
    let mut expressions = pages.items.iter().chain([&pages.next]);
    let items = pages.items.as_ref().map(|items| items.source().trim());
    has_members
        || items == Some("$response.body")
        || expressions.any(|one| reads_member(one.source()))
}

/// Returns the value of `output` as JSON.
fn data(output: &Field, scope: &mut Scope<'_>) -> Result<Bytes, Invalid> {
    let value = output.required(scope);
    let value = value.map_err(|error| error.below("output"))?;
    Ok(Bytes::from(value.to_string()))
}

/// Returns the items of a page. If JSONata computes a list and finds only one item, it returns that item, and without
/// any item it returns nothing.
fn list(value: Option<Value>) -> Result<Vec<Value>, Invalid> {
    let items = match value {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(items)) => items,
        Some(item) => vec![item],
    };
    if items.len() > STEP_FAN_OUT_MAX {
        let message = format!(
            "the page has {} items, at most {STEP_FAN_OUT_MAX} are allowed",
            items.len()
        );
        return Err(Invalid::new(message));
    }
    Ok(items)
}

/// Returns the place of the next page, or `None` after the last page.
fn next_page(
    fields: &Fields,
    pages: &Pages,
    input: &HttpInput<'_>,
    has_items: bool,
    scope: &mut Scope<'_>,
) -> Result<Option<Value>, Invalid> {
    let place = Place::of(input);
    scope.page = Some(place.page.into());
    let next = match scope.evaluate(&pages.next)? {
        None | Some(Value::Null | Value::Bool(false)) => return Ok(None),
        Some(Value::String(url)) if url.trim().is_empty() => return Ok(None),
        Some(next @ (Value::String(_) | Value::Object(_))) => next,
        Some(_) => {
            return Err(Invalid::new(
                "must return a URL, an object with changed fields, or nothing after the last page",
            ));
        }
    };
    // A scroll API keeps its cursor while it has more, and a wrong count of pages stays at 2. Both would lose the rest.
    if has_items && next.is_object() && next == *place.next {
        return Err(Invalid::new(
            "returns the same fields again, although the page has items. After the last page, return nothing. To count pages, \
             use `$page + 1`. If the API keeps its cursor, add `'headers': {'x-page': $page}`",
        ));
    }
    // Some servers refer to the last page again and again, and a missing cursor leads back to the first one. The same request
    // would get the same answer.
    let is_repeated = request(fields, input, &next).is_ok_and(|next| {
        let repeats = |page: &Value| request(fields, input, page).is_ok_and(|one| one == next);
        repeats(place.next) || (!place.next.is_null() && repeats(&Value::Null))
    });
    Ok((!is_repeated).then(|| place.after(next)))
}
