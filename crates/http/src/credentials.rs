//! Adds credentials to a request.

pub(crate) mod aws;
mod repeated;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method,
    header::{AUTHORIZATION, COOKIE},
};
use secrecy::{ExposeSecret as _, SecretString};
use url::Url;

pub use self::{aws::AwsKeys, repeated::hidden};
use crate::{location::encoded_query, request::set_header};

/// Only the longest cookies of a login are searched one by one. Browsers need not keep more for a domain (RFC 6265, 6.1).
const COOKIES_HIDDEN_MAX: usize = 50;

/// How a request identifies its sender. Certificates belong to [`Tls`](crate::Tls).
#[derive(Clone, Default)]
pub enum Credentials {
    /// Not at all.
    #[default]
    None,
    /// With a header, such as `x-api-key`.
    Header {
        /// Name of the header.
        name: String,
        /// The whole value.
        value: SecretString,
    },
    /// With a parameter in the query of the URL.
    Query {
        /// Name of the parameter.
        name: String,
        /// Its value, not encoded.
        value: SecretString,
    },
    /// With a user and a password (HTTP Basic).
    Basic {
        /// The user. It cannot contain a colon.
        user: String,
        /// The password.
        password: SecretString,
    },
    /// With a signature of AWS (version 4).
    Aws(AwsKeys),
}

impl Credentials {
    /// Returns the header `Authorization: {prefix} {token}`. The prefix is usually `Bearer`. Without one, the token is
    /// the whole value.
    #[must_use]
    pub fn token(prefix: &str, token: &SecretString) -> Self {
        let value = match prefix {
            "" => token.clone(),
            prefix => format!("{prefix} {}", token.expose_secret()).into(),
        };
        Self::Header {
            name: AUTHORIZATION.as_str().to_owned(),
            value,
        }
    }

    /// Adds the credentials. The error says what is wrong, but contains no secret.
    pub(crate) fn apply(
        &self,
        method: &Method,
        url: &mut Url,
        headers: &mut HeaderMap,
        body: &[u8],
    ) -> Result<(), String> {
        match self {
            Self::None => Ok(()),
            Self::Header { name, value } => set_header(headers, name, value.expose_secret()),
            Self::Query { name, value } => {
                set_parameter(url, name, value.expose_secret());
                Ok(())
            }
            Self::Basic { user, password } => {
                let value = format!("Basic {}", basic(user, password));
                set_header(headers, AUTHORIZATION.as_str(), &value)
            }
            Self::Aws(keys) => aws::sign(keys, method, url, headers, body),
        }
    }

    /// Removes a secret of the query from a URL that the server has chosen. Many servers repeat the query of a request
    /// when they redirect it.
    pub(crate) fn remove_from(&self, url: &mut Url) {
        let Self::Query { name, value } = self else {
            return;
        };
        let is_other = |pair: &&str| {
            let known = url::form_urlencoded::parse(pair.as_bytes()).next();
            known
                .is_none_or(|(known, text)| known != name.as_str() || text != value.expose_secret())
        };
        let others: Vec<&str> = url
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(is_other)
            .collect();
        let others = others.join("&");
        url.set_query((!others.is_empty()).then_some(&*others));
    }

    /// Replaces the secrets in a text for people, also if they are encoded for a URL, JSON or HTML. Returns `None` if there
    /// are none. Secrets of less than 8 bytes stay.
    #[must_use]
    pub fn hide(&self, text: &[u8]) -> Option<Vec<u8>> {
        repeated::hidden(text, &self.secrets())
    }

    /// Returns the secrets as a server receives them.
    #[must_use]
    pub fn secrets(&self) -> Vec<String> {
        match self {
            Self::None => Vec::new(),
            Self::Header { name, value } => {
                let value = value.expose_secret();
                let mut secrets = vec![value.to_owned()];
                if name.eq_ignore_ascii_case(COOKIE.as_str()) {
                    let cookies = value
                        .split("; ")
                        .filter_map(|cookie| cookie.split_once('='));
                    let mut values: Vec<_> = cookies.map(|(_, value)| value).collect();
                    values.sort_by_key(|value| Reverse(value.len()));
                    values.truncate(COOKIES_HIDDEN_MAX);
                    secrets.extend(values.into_iter().map(str::to_owned));
                } else if let Some((_, token)) = value.split_once(' ') {
                    // Without a prefix such as `Bearer`.
                    secrets.push(token.to_owned());
                }
                secrets
            }
            Self::Query { value, .. } => vec![value.expose_secret().to_owned()],
            Self::Basic { user, password } => {
                vec![password.expose_secret().to_owned(), basic(user, password)]
            }
            // The other keys are not sent.
            Self::Aws(keys) => {
                let token = keys.session_token.iter();
                token
                    .map(|token| token.expose_secret().to_owned())
                    .collect()
            }
        }
    }

    /// Replaces the secrets in a body.
    pub(crate) fn hide_in_body(&self, body: &mut Bytes) {
        if let Some(hidden) = self.hide(body) {
            *body = hidden.into();
        }
    }

    /// Replaces the secrets in the headers of an answer that is no success. The error of the step shows them.
    /// Removes the headers that have a secret in their name.
    pub(crate) fn hide_in_error_headers(&self, headers: &mut HeaderMap) {
        // The HTTP library has changed the names to lower case. Other texts keep their case: ignoring it there would make a
        // password easier to guess.
        let mut lower = self.secrets();
        for secret in &mut lower {
            secret.make_ascii_lowercase();
        }
        let names = headers
            .keys()
            .filter(|name| hidden(name.as_str().as_bytes(), &lower).is_some());
        let names: Vec<_> = names.cloned().collect();
        for name in names {
            headers.remove(name);
        }
        for header in headers.values_mut() {
            if let Some(hidden) = self.hide(header.as_bytes()) {
                *header = HeaderValue::from_bytes(&hidden)
                    .unwrap_or_else(|_| HeaderValue::from_static("***"));
            }
        }
    }

    /// Replaces the secrets in a body that was not read to its end, and drops the end, where a secret may be incomplete.
    /// The dropped length does not depend on the text, so it confirms no guess.
    pub(crate) fn hide_in_cut(&self, body: &mut Bytes) {
        let Some(longest) = self.secrets().iter().map(String::len).max() else {
            return;
        };
        self.hide_in_body(body);
        // An encoded byte can take 6 bytes. Rounding conceals the length of the secret.
        let dropped = (6 * longest).next_power_of_two();
        body.truncate(body.len().saturating_sub(dropped));
    }

    /// Replaces a secret of the query in the headers of an answer, such as `Location` and `Link`. Flows can read them.
    pub(crate) fn hide_in(&self, headers: &mut HeaderMap) {
        let Self::Query { name, value } = self else {
            return;
        };
        let clear = value.expose_secret();
        let repeated = [
            encoded_query([(name.as_str(), clear)].into_iter()),
            format!("{name}={clear}"),
        ];
        let hidden = format!("{name}=***");
        for header in headers.values_mut() {
            // This finds all encodings, but no short keys.
            let without_key = self.hide(header.as_bytes());
            // Flows can also read a header with bytes beyond ASCII.
            let text = String::from_utf8_lossy(without_key.as_deref().unwrap_or(header.as_bytes()));
            if without_key.is_none() && !repeated.iter().any(|pair| text.contains(pair.as_str())) {
                continue;
            }
            let text = text
                .replace(&repeated[0], &hidden)
                .replace(&repeated[1], &hidden);
            *header = HeaderValue::from_bytes(text.as_bytes())
                .unwrap_or_else(|_| HeaderValue::from_static("***"));
        }
    }
}

/// Returns the user and the password in the form that HTTP Basic sends.
fn basic(user: &str, password: &SecretString) -> String {
    STANDARD.encode(format!("{user}:{}", password.expose_secret()))
}

/// Adds a parameter to the query. It replaces those of the same name, because the flow may have set one.
fn set_parameter(url: &mut Url, name: &str, value: &str) {
    let is_other = |pair: &&str| {
        let known = url::form_urlencoded::parse(pair.as_bytes()).next();
        known.is_some_and(|(known, _)| known != name)
    };
    let own = encoded_query([(name, value)].into_iter());
    let others = url.query().unwrap_or_default().split('&').filter(is_other);
    let all: Vec<&str> = others.chain([own.as_str()]).collect();
    let all = all.join("&");
    url.set_query(Some(&all));
}
