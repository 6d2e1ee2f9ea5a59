//! The content of a request.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{CONTENT_TYPE, InvalidHeaderName},
};
use url::{Position, Url};

/// Headers that the HTTP client sets itself. Other values could make a server see a second request in the body, or send
/// the credentials to another site on the same machine.
const OWN_HEADERS: [&str; 13] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    // Other encodings than gzip would remain unread.
    "accept-encoding",
];

/// A request to an API. It contains no credentials, so that they cannot reach another host.
#[derive(Clone)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The complete URL. See [`location`](crate::location).
    pub url: Url,
    /// The path or URL for messages, as written in the flow. It contains no values, because these may be personal or
    /// secret.
    pub shown_path: String,
    /// Headers. A later one replaces an earlier one of the same name.
    pub headers: Vec<(String, String)>,
    /// The body, if there is one.
    pub body: Option<Body>,
    /// The header for idempotency keys that the API knows, and the key. All attempts of a step must send the same key
    /// and the same body. The key is sent without quotes: the IETF draft has them, but most APIs that exist do not.
    pub idempotency: Option<(String, String)>,
    /// The author of the flow says that the request may be repeated.
    pub is_idempotent: bool,
    /// Statuses with a special meaning.
    pub rules: Rules,
    /// Maximum duration of the whole attempt, with redirects and the answer's body.
    pub timeout: Duration,
    /// Maximum size of the answer's body after decompression. 0 means that nobody needs the answer: then the status alone
    /// decides, and a large body is cut.
    pub answer_bytes_max: usize,
}

/// The body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The `Content-Type` header.
    pub content_type: String,
    /// The content.
    pub bytes: Bytes,
}

/// Statuses that do not have their usual meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// After these, the request is sent again.
    pub retry_on: Vec<u16>,
    /// After these, the step fails. They take precedence over `retry_on`.
    pub fail_on: Vec<u16>,
    /// These mean that the credentials have expired, like 401. A redirect counts only if it leads to `login`.
    pub expired_on: Vec<u16>,
    /// The page where the connection logs in. Many servers redirect there when a session has expired.
    pub login: Option<Url>,
}

impl Request {
    /// Returns true if the request may be sent twice: because of its method or its idempotency key, or because the flow
    /// says so.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.is_harmless() || self.idempotency.is_some()
    }

    /// Returns true if the request may be sent twice even without an idempotency key.
    #[must_use]
    pub fn is_harmless(&self) -> bool {
        self.is_idempotent || self.method.is_idempotent()
    }

    /// Names the request in messages: the method, the host, and the path as written in the flow.
    #[must_use]
    pub fn name(&self) -> String {
        let host = &self.url[Position::BeforeHost..Position::AfterPort];
        let (method, shown) = (&self.method, self.shown_path.as_str());
        if shown.is_empty() || shown.starts_with('/') {
            format!("{method} {host}{shown}")
        } else if shown.contains(host) {
            format!("{method} {shown}")
        } else {
            format!("{method} {shown} ({host})")
        }
    }

    /// Returns the headers, with the idempotency key and the type of the body.
    ///
    /// # Errors
    /// A text that says which one is invalid.
    pub fn header_map(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        let key = self.idempotency.iter();
        for (name, value) in self.headers.iter().chain(key) {
            if OWN_HEADERS.iter().any(|own| name.eq_ignore_ascii_case(own)) {
                return Err(format!(
                    "the header `{name}` cannot be set, because the client sets it itself"
                ));
            }
            set_header(&mut headers, name, value)?;
        }
        if let Some(body) = &self.body {
            set_header(&mut headers, CONTENT_TYPE.as_str(), &body.content_type)?;
        }
        Ok(headers)
    }
}

/// Sets a header, or returns a text that names it but not its value. All values are marked as sensitive, so that the
/// libraries below do not log them.
pub(crate) fn set_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), String> {
    let invalid_name = |_: InvalidHeaderName| format!("{name:?} is not the name of a header");
    let key = HeaderName::from_bytes(name.as_bytes()).map_err(invalid_name)?;
    let mut value = HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| format!("the value of the header `{name}` contains a control character"))?;
    value.set_sensitive(true);
    headers.insert(key, value);
    Ok(())
}
