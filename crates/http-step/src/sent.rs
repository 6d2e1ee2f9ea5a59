//! The requests of `http` steps, as their execution shows them: everything that comes from the flow, and no
//! secret. An API may have given the secret to the flow, such as in the URL of the next page.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tidemill_flow::webhook::Headers;
use tidemill_http::{Credentials as Authentication, Outcome, Request, Url, location};
use tidemill_proto::{
    peer::v1::SentRequest,
    v1::{Connection, Message, Task},
};
use tidemill_rows::table::REQUEST_SUCCEEDED;
use tidemill_types::limits::{HTTP_KEPT_BYTES, HTTP_SHOWN_HEADERS_BYTES};

/// Stands for a secret.
const HIDDEN: &str = "***";
/// Parameters of a query that usually contain a secret. A flow without a connection may send some.
const SECRET_PARAMETERS: [&str; 10] = [
    "access_token",
    "api-key",
    "api_key",
    "apikey",
    "auth_token",
    "client_secret",
    "password",
    "secret",
    "sig",
    "signature",
];

/// The request of an attempt, and what is known about its answer.
pub struct Sent {
    headers: BTreeMap<String, String>,
    body: Bytes,
    facts: Map<String, Value>,
    /// See [`protection`].
    protection: u64,
    /// The request may have taken effect, and only its idempotency key makes it harmless to repeat.
    needs_key: bool,
}

impl Sent {
    /// Describes a request before it is sent.
    pub(crate) fn new(
        request: &Request,
        connection: Option<&Connection>,
        authentication: &Authentication,
        attempt: u32,
    ) -> Self {
        let mut facts = Map::new();
        facts.insert("method".into(), request.method.as_str().into());
        let url = shown_url(request, connection, authentication);
        facts.insert("url".into(), url.into());
        facts.insert("attempt".into(), attempt.into());
        let body = request.body.as_ref().map(|body| &body.bytes);
        let (shown, is_whole) = body.map_or_else(
            || (Bytes::new(), true),
            |body| beginning(body, authentication),
        );
        if let Some(body) = body.filter(|_| !is_whole) {
            facts.insert("bodyBytes".into(), body.len().into());
        }
        Self {
            headers: shown_headers(request, connection, authentication),
            body: shown,
            facts,
            protection: 0,
            needs_key: false,
        }
    }

    /// Sets what makes it harmless to repeat the request.
    pub(crate) fn protected_by(self, protection: u64) -> Self {
        Self { protection, ..self }
    }

    /// Describes the attempt of a connector: its function, its address, and the beginning of its evaluated fields.
    pub(crate) fn of_connector(
        task: &Task,
        connection: Option<&Connection>,
        fields: &Value,
    ) -> Self {
        let mut facts = Map::new();
        facts.insert(
            "method".into(),
            format!("{}.{}", task.component, task.function).into(),
        );
        let url = connection.map_or("", |connection| &connection.base_url);
        facts.insert("url".into(), url.into());
        facts.insert("attempt".into(), task.attempt.into());
        let fields = Bytes::from(fields.to_string());
        let (body, is_whole) = beginning(&fields, &Authentication::None);
        if !is_whole {
            facts.insert("bodyBytes".into(), fields.len().into());
        }
        Self {
            headers: BTreeMap::new(),
            body,
            facts,
            protection: connection.map_or(0, protection),
            needs_key: false,
        }
    }

    /// Adds how long the attempt has taken.
    pub(crate) fn took(&mut self, took: Duration) {
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.facts.insert("durationMs".into(), took.into());
    }

    /// Adds what has become of the request.
    pub(crate) fn ended(&mut self, outcome: &Outcome, took: Duration) {
        let status = match outcome {
            Outcome::Answered(answer) => Value::from(answer.status),
            Outcome::Expired(problem)
            | Outcome::Retry { problem, .. }
            | Outcome::Failed(problem)
            | Outcome::Unknown(problem) => problem.details["status"].clone(),
        };
        if !status.is_null() {
            self.facts.insert("status".into(), status);
        }
        self.took(took);
        self.needs_key = matches!(
            outcome,
            Outcome::Retry {
                needs_key: true,
                ..
            }
        );
    }

    /// Notes that nobody has waited for the answer, and that the request will be repeated with the same key.
    pub(crate) fn abandoned(&mut self) {
        self.needs_key = true;
    }

    /// Adds the beginning of the answer's body, because the messages of the step do not contain it.
    pub(crate) fn add_answer(&mut self, body: &Bytes, authentication: &Authentication) {
        let (json, _) = beginning(body, authentication);
        let answer = serde_json::from_slice(&json).unwrap_or_default();
        self.facts.insert("answer".into(), answer);
    }

    /// Shows what a connector says about its attempt.
    pub(crate) fn add_remark(&mut self, remark: &str) {
        self.facts.insert("remark".into(), remark.into());
    }

    /// Converts the request for the partition's leader.
    #[must_use]
    pub fn into_peer(self) -> SentRequest {
        SentRequest {
            shown: Some(Message {
                data: self.body,
                headers: self.headers,
                metadata: Value::Object(self.facts).to_string().into(),
                ..Message::default()
            }),
            protection: if self.needs_key { self.protection } else { 0 },
        }
    }
}

/// Identifies what makes it harmless to repeat the requests of a connection: an API recognises an idempotency key only
/// if it gets the key again, in the same header. Returns 0 if the connection has no such header.
pub(super) fn protection(connection: &Connection) -> u64 {
    // A connection has at most one of them.
    let means = connection.idempotency_header.to_ascii_lowercase() + &connection.idempotency_table;
    if means.is_empty() {
        return 0;
    }
    // For another user of a database, the same name may be another table.
    let auth = connection
        .auth
        .as_ref()
        .filter(|_| !connection.idempotency_table.is_empty());
    let digest = Sha256::new()
        .chain_update(auth.map_or("", |auth| &auth.username))
        .chain_update(means)
        // Names of headers do not contain this character.
        .chain_update([0])
        .chain_update(&connection.base_url)
        .finalize();
    let first = digest.first_chunk::<8>().expect("SHA-256 has 32 bytes");
    u64::from_be_bytes(*first).clamp(1, REQUEST_SUCCEEDED - 1)
}

fn shown_url(
    request: &Request,
    connection: Option<&Connection>,
    authentication: &Authentication,
) -> String {
    let key = match authentication {
        Authentication::Query { name, .. } => Some(name.as_str()),
        _ => None,
    };
    let is_secret = |name: &str| {
        let lower = name.to_ascii_lowercase();
        key == Some(name) || SECRET_PARAMETERS.contains(&lower.as_str())
    };
    let base = connection.and_then(|connection| Url::parse(&connection.base_url).ok());
    let mut shown = location::shown(&request.url, base.as_ref(), is_secret);
    // An API may have put the key into the URL of the next page already.
    let is_there = |key: &str| request.url.query_pairs().any(|(name, _)| name == key);
    if let Some(key) = key.filter(|key| !is_there(key)) {
        let mark = request.url.query().map_or('?', |_| '&');
        shown.push_str(&format!("{mark}{}={HIDDEN}", location::encoded(key)));
    }
    if let Some(hidden) = hidden(&shown, authentication) {
        shown = hidden;
    }
    let end = shown.char_indices().nth(HTTP_KEPT_BYTES);
    if let Some((end, _)) = end {
        shown.truncate(end);
        shown.push('…');
        shown.shrink_to_fit();
    }
    shown
}

/// Returns the headers that come from the flow. For those with credentials, and for those that come from the connection,
/// it returns only the names.
fn shown_headers(
    request: &Request,
    connection: Option<&Connection>,
    authentication: &Authentication,
) -> BTreeMap<String, String> {
    // Those of the connection are the first ones. Later ones replace them.
    let own = connection.map_or(0, |connection| connection.headers.len());
    let of_flow = request.headers.iter().skip(own);
    let of_flow = of_flow.map(|(name, value)| (name.as_str(), value.as_str()));
    let mut shown = of_flow.collect::<Headers>().shown(None);
    for (name, _) in &request.headers {
        let hidden = || HIDDEN.to_owned();
        shown
            .entry(name.to_ascii_lowercase())
            .or_insert_with(hidden);
    }
    if let Some((name, key)) = &request.idempotency {
        shown.insert(name.to_ascii_lowercase(), key.clone());
    }
    if let Some(body) = &request.body {
        shown.insert("content-type".to_owned(), body.content_type.clone());
    }
    for value in shown.values_mut() {
        if let Some(hidden) = hidden(value, authentication) {
            *value = hidden;
        }
    }
    let secret = match authentication {
        Authentication::None | Authentication::Query { .. } => None,
        Authentication::Header { name, .. } => Some(name.to_ascii_lowercase()),
        Authentication::Basic { .. } | Authentication::Aws(_) => Some("authorization".to_owned()),
    };
    shown.extend(secret.map(|name| (name, HIDDEN.to_owned())));
    let mut room = HTTP_SHOWN_HEADERS_BYTES;
    shown.retain(|name, value| {
        let rest = room.checked_sub(name.len() + value.len());
        room = rest.unwrap_or(room);
        rest.is_some()
    });
    shown
}

/// Replaces the secrets in a text. Returns `None` if it contains none.
fn hidden(text: &str, authentication: &Authentication) -> Option<String> {
    let hidden = authentication.hide(text.as_bytes())?;
    Some(String::from_utf8_lossy(&hidden).into_owned())
}

/// Returns a body as JSON without secrets, and whether that is all of it. Short JSON stays as it is. Of any other text,
/// the result is a string with the beginning.
fn beginning(body: &Bytes, authentication: &Authentication) -> (Bytes, bool) {
    // More than is shown, because only a complete secret is recognised. An encoded byte can take 6 bytes.
    let longest = authentication.secrets().iter().map(String::len).max();
    let searched = 2 * HTTP_KEPT_BYTES + 6 * longest.unwrap_or(0);
    let mut known = body.slice(..body.len().min(searched));
    let mut is_known = known.len() == body.len();
    // Hiding shortens the text, so a secret that the end of `known` divides could move into view.
    let hidden = match authentication.hide(&known) {
        Some(_) if !is_known => authentication.hide(body),
        hidden => hidden,
    };
    if let Some(hidden) = hidden {
        (known, is_known) = (hidden.into(), true);
    }
    let is_short = is_known && known.len() <= HTTP_KEPT_BYTES;
    if is_short && serde_json::from_slice::<Value>(&known).is_ok() {
        return (known, true);
    }
    let start = &known[..known.len().min(HTTP_KEPT_BYTES)];
    let text = match std::str::from_utf8(start) {
        Ok(text) => text,
        // The limit divides the last character.
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&start[..error.valid_up_to()]).unwrap_or_default()
        }
        // It is no text.
        Err(_) => "",
    };
    let json = Value::from(text).to_string();
    (json.into(), is_known && text.len() == known.len())
}
