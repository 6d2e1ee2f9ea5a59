//! Reads the answer of a token URL. Many providers deviate from the standard: errors come with the status 200, and
//! numbers as texts.

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, time::Duration};

use secrecy::SecretString;
use serde_json::Value;
use tidemill_http::{Answer, Outcome, Request, hidden, location::encoded};
use tidemill_types::limits::CONNECTION_PROBLEM_CHARS_MAX;

use super::Asked;
use crate::oauth::held::Held;

/// The errors of OAuth that pass by themselves.
const TEMPORARY: [&str; 2] = ["temporarily_unavailable", "server_error"];
/// The `error` of gateways and web frameworks, which only repeats the status.
const OF_GATEWAYS: [&str; 4] = [
    "Bad Request",
    "Forbidden",
    "Method Not Allowed",
    "Not Acceptable",
];

/// Reads an answer. `secrets` are those of the request.
pub(super) fn read(request: &Request, answer: Answer, secrets: &[&str]) -> Asked {
    let mut body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let kind = answer
        .headers
        .get("content-type")
        .map_or_default(|kind| kind.as_bytes().to_ascii_lowercase());
    let is_page = body.is_null()
        && (kind.starts_with(b"text/html") || answer.body.trim_ascii_start().starts_with(b"<"));
    hide(&mut body, secrets);
    match meaning(answer.status, &body, is_page) {
        Asked::Later(problem, _) => Asked::Later(problem, pause(request, answer)),
        asked => asked,
    }
}

/// Removes the secrets from the reason for an error. Some providers repeat the request there, and everybody who may see
/// the connection can read the reason.
fn hide(body: &mut Value, secrets: &[&str]) {
    let mut secrets: Vec<String> = secrets.iter().map(|secret| (*secret).to_owned()).collect();
    // The person who authorizes chooses the `code`. A short one must not cut the other secrets into parts that nobody finds.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    for pointer in ["/error", "/error/code", "/error_description"] {
        let Some(Value::String(reason)) = body.pointer_mut(pointer) else {
            continue;
        };
        if let Some(hidden) = hidden(reason.as_bytes(), &secrets) {
            *reason = String::from_utf8_lossy(&hidden).into_owned();
        }
        // `hidden` ignores short secrets, so this replaces them. The stars come last: each secret `*` would triple them.
        let mut parts = vec![reason.as_str()];
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            let in_url = encoded(secret);
            for form in [secret.as_str(), in_url.as_str()] {
                parts = parts
                    .into_iter()
                    .flat_map(|part| part.split(form))
                    .collect();
            }
        }
        *reason = parts.join("***");
    }
}

/// Returns what an answer means, without the pause that it may ask for.
fn meaning(status: u16, body: &Value, is_page: bool) -> Asked {
    let text = |name: &str| body[name].as_str().unwrap_or_default();
    let access = text("access_token");
    let is_success = (200..=299).contains(&status);
    if is_success && !access.is_empty() {
        return Asked::Issued {
            tokens: Held {
                access: access.into(),
                refresh: text("refresh_token").into(),
                cookies: SecretString::default(),
            },
            life_ms: life_ms(&body["expires_in"]),
        };
    }
    // Some providers put an object there.
    let code = match &body["error"] {
        Value::String(code) => code.as_str(),
        error => error["code"].as_str().unwrap_or_default(),
    };
    let description = match text("error_description") {
        "" if is_success && code.is_empty() => "without an `access_token`",
        description => description,
    };
    let problem = problem(status, code, description);
    let is_temporary = TEMPORARY.contains(&code) || matches!(status, 408 | 425 | 429 | 500..=599);
    // A gateway in front of the provider may answer with any status for a while, and with a page or JSON of its own. Only the
    // provider names an error. A refusal needs a person, so doubtful answers count as temporary.
    let is_named = !code.is_empty() && !OF_GATEWAYS.contains(&code) && status != 404;
    let is_refused = is_named || (status == 401 && !is_page);
    if is_refused && !is_temporary {
        Asked::Refused(problem)
    } else {
        Asked::Later(problem, None)
    }
}

/// Returns the pause that a server has asked for.
pub(super) fn pause(request: &Request, answer: Answer) -> Option<Duration> {
    match Outcome::of(request, Ok(answer)) {
        Outcome::Retry { after, .. } => after,
        _ => None,
    }
}

/// Returns what a provider has said, for people.
fn problem(status: u16, code: &str, description: &str) -> String {
    let words = [code, description]
        .into_iter()
        .filter(|text| !text.is_empty());
    let words = words.collect::<Vec<_>>().join(": ");
    let all = if words.is_empty() {
        format!("the provider answered {status}")
    } else {
        format!("the provider answered {status}, {words}")
    };
    let shown = all.chars().filter(|letter| !letter.is_control());
    shown.take(CONNECTION_PROBLEM_CHARS_MAX).collect()
}

/// Converts `expires_in`, which is a number of seconds or its text.
fn life_ms(expires_in: &Value) -> u64 {
    let seconds = match expires_in {
        Value::String(text) => text.trim().parse().unwrap_or_default(),
        number => number.as_f64().unwrap_or_default(),
    };
    // Negative numbers become 0.
    (seconds * 1_000.0) as u64
}
