//! Keeps secrets out of the log. Some providers repeat a request when they reject it.

use anyhow::anyhow;
use tidemill_http::{Credentials, hidden};
use tidemill_node::config::SingleSignOn;
use url::form_urlencoded;

use super::pending::Pending;

/// The secrets that the provider knows. The type has no debug output, so that it cannot get into a log.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    /// Returns the client's secret, also in the form that HTTP Basic sends.
    pub fn of_client(options: &SingleSignOn) -> Self {
        let (user, password) = basic_login(options);
        let password = password.into();
        let mut secrets = Credentials::Basic { user, password }.secrets();
        secrets.push(options.client_secret.expose().to_owned());
        Self(secrets)
    }

    /// Returns the client's secret, and the code and the verifier of one login.
    pub fn of_login(options: &SingleSignOn, code: &str, pending: &Pending) -> Self {
        let Self(mut secrets) = Self::of_client(options);
        secrets.extend([code.to_owned(), pending.verifier.clone()]);
        Self(secrets)
    }

    /// Replaces the secrets with `***`. Call this before shortening a text, because a part of a secret is not found.
    pub fn hide(&self, text: &str) -> String {
        match hidden(text.as_bytes(), &self.0) {
            Some(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            None => text.to_owned(),
        }
    }

    /// Replaces the secrets in an error and in its causes.
    pub fn hide_in_error(&self, error: &anyhow::Error) -> anyhow::Error {
        anyhow!(self.hide(&format!("{error:#}")))
    }
}

/// Returns the client's user and password for HTTP Basic. OAuth encodes both like the fields of a form.
pub(super) fn basic_login(options: &SingleSignOn) -> (String, String) {
    let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    (
        encoded(&options.client_id),
        encoded(options.client_secret.expose()),
    )
}
