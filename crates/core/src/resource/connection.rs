//! Connections: the APIs that flows call, with their credentials.
//!
//! Its secrets are bound to the way in which they are sent. If anything of it changes, the secrets must be given again:
//! otherwise, everybody who may change a connection could send a stored secret to a server of their own, or in a header
//! that the API repeats.

mod auth;
mod scheme;
mod tokens;

use std::{collections::BTreeMap, net::IpAddr};

use http::{HeaderName, HeaderValue, Uri};
use prost::Message as _;
use tidemill_api::{
    Kind as _,
    v1::{Agent, Connection, ConnectionTls},
};
use tidemill_flow::code;
use tidemill_types::{
    duration::FlowDuration,
    limits::{CONNECTION_BYTES_MAX, CONNECTION_RATE_PERIOD_MS_MAX},
};

pub use self::scheme::is_for_connector;
pub(crate) use self::tokens::keeps_tokens;
pub use self::tokens::uses_tokens;
use super::{Change, Problems, Reference, Resource, seal_of};
use crate::{DecideError, Rejection, owners::require_in};

/// The permission to allow private networks. Only operators of the cluster have it.
const ALLOW_NETWORKS: &str = "cluster.write";

/// Why nobody can set the headers between two neighbours.
const HOP: &str = "it concerns only one network connection";
/// Headers that `headers` must not contain, each with the reason.
const RESERVED_HEADERS: [(&str, &str); 16] = [
    ("authorization", "use `auth`"),
    (
        "proxy-authorization",
        "proxies with passwords are not supported",
    ),
    ("cookie", "use `auth` with the type session"),
    ("host", "it follows from `baseUrl`"),
    ("content-length", "it follows from the body"),
    ("content-type", "it follows from the body"),
    ("transfer-encoding", "it follows from the body"),
    ("accept-encoding", "answers may be compressed with gzip"),
    ("expect", HOP),
    ("http2-settings", HOP),
    ("proxy-connection", HOP),
    ("connection", HOP),
    ("keep-alive", HOP),
    ("te", HOP),
    ("trailer", HOP),
    ("upgrade", HOP),
];

/// The header of an API key has one of these words in its name, unless it begins with `x-`.
const KEY_WORDS: [&str; 15] = [
    "api",
    "app",
    "auth",
    "client",
    "credential",
    "key",
    "license",
    "login",
    "pass",
    "secret",
    "session",
    "signature",
    "subscription",
    "ticket",
    "token",
];

impl Resource for Connection {
    const READ: &'static str = "connections.use";
    const WRITE: &'static str = "connections.write";
    const IN_ENVIRONMENT: bool = true;

    fn copy_server_fields(&mut self, from: &Self) {
        self.status.clone_from(&from.status);
    }

    fn uses_secret(&self, field: &str) -> bool {
        match field.strip_prefix("auth.") {
            Some(field) => self.auth.as_ref().is_some_and(|own| auth::has(own, field)),
            None => self
                .tls
                .as_ref()
                .is_some_and(|tls| !tls.certificate.is_empty()),
        }
    }

    fn validate(&self, problems: &mut Problems) {
        if self.encoded_len() > CONNECTION_BYTES_MAX {
            let message = format!("is too large: at most {CONNECTION_BYTES_MAX} bytes are allowed");
            problems.error("/connection", code::LIMIT, message);
            return;
        }
        problems.text("/connection/description", &self.description);
        scheme::validate(self, problems);
        for (pointer, url) in [
            ("/connection/endpoint", &self.endpoint),
            ("/connection/proxy", &self.proxy),
        ] {
            if !url.is_empty() {
                check_url(pointer, url, problems);
            }
        }
        if let Some(auth) = &self.auth {
            auth::validate(auth, problems);
        }
        for (name, value) in &self.headers {
            let pointer = format!("/connection/headers/{name}");
            check_header(&pointer, name, problems);
            if HeaderValue::from_bytes(value.as_bytes()).is_err() {
                let message = "must have only visible characters and spaces";
                problems.error(pointer, code::INVALID_VALUE, message);
            }
        }
        if !self.idempotency_header.is_empty() {
            let pointer = "/connection/idempotencyHeader";
            check_header(pointer, &self.idempotency_header, problems);
        }
        if !self.idempotency_time.is_empty() {
            let pointer = "/connection/idempotencyTime";
            if self.idempotency_header.is_empty() {
                let message = "needs `idempotencyHeader`, the header with the key";
                problems.error(pointer, code::MISSING, message);
            }
            let time = self.idempotency_time.parse::<FlowDuration>();
            if !time.is_ok_and(|time| time.ms > 0) {
                let message =
                    "must be a duration such as 24h or 7d: for how long the API remembers a key";
                problems.error(pointer, code::INVALID_VALUE, message);
            }
        }
        if let Some(tls) = &self.tls {
            check_tls(tls, problems);
        }
        for (position, network) in self.networks.iter().enumerate() {
            if !is_network(network) {
                let pointer = format!("/connection/networks/{position}");
                let message = "must be a network such as 10.20.0.0/16 or fd00::/8";
                problems.error(pointer, code::INVALID_VALUE, message);
            }
        }
        if !self.agent.is_empty() && !self.networks.is_empty() {
            let message = "must be empty with `agent`: `allow` in agent.toml on its machines decides which addresses they reach";
            problems.error("/connection/networks", code::CONFLICT, message);
        }
        if let Some(limit) = &self.rate_limit {
            let per = limit.per.parse::<FlowDuration>();
            let is_valid =
                |per: FlowDuration| (1..=CONNECTION_RATE_PERIOD_MS_MAX).contains(&per.ms);
            if limit.requests == 0 || !per.is_ok_and(is_valid) {
                let most = FlowDuration::from_ms(CONNECTION_RATE_PERIOD_MS_MAX);
                let message = format!(
                    "needs `requests`, 1 or more, and `per`, a duration such as 1s, at most {most}"
                );
                problems.error("/connection/rateLimit", code::OUT_OF_RANGE, message);
            }
        }
        let has_login = self.auth.as_ref().is_some_and(|auth| auth.login.is_some());
        for (position, status) in self.expired_status.iter().enumerate() {
            if !matches!((status, has_login), (400..=599, _) | (302 | 303, true)) {
                let pointer = format!("/connection/expiredStatus/{position}");
                let message = "must be 400 to 599, or with a login also 302 or 303";
                problems.error(pointer, code::OUT_OF_RANGE, message);
            }
        }
        if let Some(test) = &self.test {
            if !["", "GET", "HEAD", "OPTIONS", "POST"].contains(&test.method.as_str()) {
                let message = "must be GET, HEAD, OPTIONS or POST";
                problems.error("/connection/test/method", code::INVALID_VALUE, message);
            }
            check_path("/connection/test/path", &test.path, problems);
        }
    }

    fn references(&self) -> Vec<Reference> {
        match self.agent.as_str() {
            "" => Vec::new(),
            agent => vec![Reference::to::<Agent>(agent, "/connection/agent")],
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        let Some(connection) = change.after else {
            return Ok(());
        };
        let is_sent_differently = change
            .before
            .is_some_and(|before| sending(before) != sending(connection));
        let mut problems = Problems::default();
        for field in change.kept_secrets.iter().filter(|_| is_sent_differently) {
            let message = "give this secret again, because something else in `auth` or `tls`, the base URL, the \
                           proxy or the agent changes, and with it how or where the secret is sent";
            problems.error(pointer(field), code::MISSING, message);
        }
        if !connection.disabled {
            for field in missing_secrets(connection) {
                let message = "is missing: this connection cannot work without it";
                problems.error(pointer(&field), code::MISSING, message);
            }
        }
        if !problems.0.is_empty() {
            return Err(Rejection::InvalidDocument(problems.0).into());
        }
        let were_allowed = change.before.is_some_and(|before| {
            targets(before) == targets(connection)
                && (&before.networks, &before.agent) == (&connection.networks, &connection.agent)
        });
        if !were_allowed && !connection.agent.is_empty() {
            // Otherwise, a developer in `staging` could reach all systems behind the agent of production.
            let environment = change.resources.environment_of(&connection.agent)?;
            require_in(change.scope, Self::WRITE, environment)?;
        }
        let can_allow = change.scope.has(ALLOW_NETWORKS);
        let is_folder_of_nodes = scheme::is_folder(connection) && connection.agent.is_empty();
        if (connection.networks.is_empty() && !is_folder_of_nodes) || were_allowed || can_allow {
            Ok(())
        } else {
            Err(Rejection::PermissionMissing {
                actor: change.scope.actor.to_string(),
                what: match is_folder_of_nodes {
                    true => "use folders of the nodes in a connection",
                    false => "use private networks in a connection",
                },
                permission: ALLOW_NETWORKS,
            }
            .into())
        }
    }
}

/// Returns everything that decides how and where the secrets of a connection are sent.
///
/// The fields that are emptied here may change while the secrets stay. All others may not, so a new field is safe until
/// somebody adds it to this list.
fn sending(connection: &Connection) -> Connection {
    let mut sending = Connection {
        // These only tell something to people or to the server.
        description: String::new(),
        disabled: false,
        status: None,
        rate_limit: None,
        expired_status: Vec::new(),
        max_connections: 0,
        // Everybody who uses the connection in a flow can choose these for a request.
        headers: BTreeMap::default(),
        idempotency_header: String::new(),
        idempotency_time: String::new(),
        idempotency_table: String::new(),
        from: String::new(),
        test: None,
        // They need a permission of their own.
        networks: Vec::new(),
        ..connection.clone()
    };
    // A new secret does not change how the others are sent.
    for (_, secret) in sending.secrets() {
        *secret = None;
    }
    sending
}

/// Returns the addresses that requests go to.
fn targets(connection: &Connection) -> [&str; 5] {
    let auth = connection.auth.as_ref();
    [
        connection.base_url.as_str(),
        connection.proxy.as_str(),
        connection.endpoint.as_str(),
        auth.map_or("", |auth| auth.token_url.as_str()),
        auth.map_or("", |auth| auth.authorization_url.as_str()),
    ]
}

/// Returns the sealed fields that must have a secret and have none.
fn missing_secrets(connection: &Connection) -> Vec<String> {
    let mut missing = connection
        .auth
        .as_ref()
        .map_or_else(Vec::new, auth::missing_secrets);
    let lacks_key = |tls: &ConnectionTls| !tls.certificate.is_empty() && tls.key.is_none();
    if connection.tls.as_ref().is_some_and(lacks_key) {
        missing.push("tls.key".to_owned());
    }
    missing
}

/// Returns the JSON pointer to a sealed field, such as `auth.token`.
fn pointer(field: &str) -> String {
    format!("/connection/{}", field.replace('.', "/"))
}

fn check_url(pointer: &str, text: &str, problems: &mut Problems) {
    let message = match text.parse::<Uri>() {
        Ok(uri) => {
            let authority = uri.authority().map_or("", |authority| authority.as_str());
            if !matches!(uri.scheme_str(), Some("https" | "http")) || authority.is_empty() {
                "must begin with https:// or http:// and a host"
            } else if authority.contains('@') && pointer == "/connection/proxy" {
                "must not contain a user name or password: a proxy that asks for one cannot be used. Let the proxy \
                 admit the nodes or agents by their addresses, or, with https://, by `tls.certificate`"
            } else if authority.contains('@') {
                "must not contain a user name or password: use `auth`"
            } else if text.contains(['?', '#']) {
                "must not contain `?` or `#`"
            } else {
                return;
            }
        }
        Err(_) => "is not a URL such as https://api.example.com/v2",
    };
    problems.error(pointer, code::INVALID_VALUE, message);
}

/// Checks the path of a request. It must stay below the base URL.
fn check_path(pointer: &str, path: &str, problems: &mut Problems) {
    let leaves = path.split('/').any(|part| part == "..") || path.starts_with("//");
    let is_path = path.starts_with('/') && !path.contains(['?', '#']);
    if !path.is_empty() && (leaves || !is_path || path.parse::<Uri>().is_err()) {
        let message = "must be a path below `baseUrl` without a query, such as /me";
        problems.error(pointer, code::INVALID_VALUE, message);
    }
}

fn check_header(pointer: &str, name: &str, problems: &mut Problems) {
    let lower = name.to_ascii_lowercase();
    if HeaderName::from_bytes(name.as_bytes()).is_err() {
        let message = format!("{name:?} is not the name of a header: use letters, digits and `-`");
        problems.error(pointer, code::INVALID_VALUE, message);
    } else if let Some((_, reason)) = RESERVED_HEADERS.iter().find(|(known, _)| *known == lower) {
        let message = format!("the header {name} cannot be set here: {reason}");
        problems.error(pointer, code::INVALID_VALUE, message);
    }
}

/// Checks the name of the header that contains an API key. Only names that mean a key are allowed: the others, such as
/// `host` and `content-length`, decide where a request goes and where it ends.
fn check_key_header(pointer: &str, name: &str, problems: &mut Problems) {
    let lower = name.to_ascii_lowercase();
    let is_own = lower.starts_with("x-") || KEY_WORDS.iter().any(|word| lower.contains(word));
    // `proxy-authorization` and `sec-websocket-key` are not for the API.
    let is_for_api = !lower.starts_with("proxy-") && !lower.starts_with("sec-");
    if HeaderName::from_bytes(name.as_bytes()).is_err() || !is_own || !is_for_api {
        let message = format!(
            "{name:?} is no header for a key: use a name that begins with `x-`, or contains one of {}",
            KEY_WORDS.join(", ")
        );
        problems.error(pointer, code::INVALID_VALUE, message);
    }
}

fn check_tls(tls: &ConnectionTls, problems: &mut Problems) {
    let key = tls.key.as_deref().unwrap_or_default();
    // The catalog sees only the encrypted key, but the command line and the gateway see the key itself.
    let key = if seal_of(key).is_some() { "" } else { key };
    for (field, text, label) in [
        ("ca", tls.ca.as_str(), "CERTIFICATE-----"),
        ("certificate", tls.certificate.as_str(), "CERTIFICATE-----"),
        ("key", key, "PRIVATE KEY-----"),
    ] {
        let is_pem = text.contains("-----BEGIN ") && text.contains(label);
        if !text.is_empty() && !is_pem {
            let message = "must be the text of a PEM file; in a document, write {file: PATH}";
            let pointer = format!("/connection/tls/{field}");
            problems.error(pointer, code::INVALID_VALUE, message);
        }
    }
    if tls.certificate.is_empty() && tls.key.as_ref().is_some_and(|key| !key.is_empty()) {
        let message = "is missing: the key belongs to a certificate";
        problems.error("/connection/tls/certificate", code::MISSING, message);
    }
}

fn is_network(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else {
        return false;
    };
    let most = match address.parse() {
        Ok(IpAddr::V4(_)) => 32,
        Ok(IpAddr::V6(_)) => 128,
        Err(_) => return false,
    };
    bits.parse::<u8>().is_ok_and(|bits| bits <= most)
}

#[cfg(test)]
mod tests;
