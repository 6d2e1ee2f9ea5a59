//! A connection, as connectors see it.

use std::{path::PathBuf, sync::Arc};

use secrecy::SecretString;
use serde_json::Value;
use tidemill_http::{AwsKeys, Client, Credentials, Url};

use crate::Fault;

/// A connection with its secrets.
#[derive(Clone)]
pub struct Endpoint {
    /// Names the connection among those of all tenants. Open sockets are never shared between two ids.
    pub id: String,
    /// Changes whenever the connection changes. Sockets of another revision must not be used again.
    pub revision: u64,
    /// `baseUrl`. Its scheme chooses the protocol.
    pub url: Url,
    pub login: Login,
    /// Opens all sockets, because it knows which addresses the connection may reach.
    pub client: Arc<Client>,
    /// `tls.disabled`: passwords and data travel in clear.
    pub is_plain: bool,
    /// The share of `maxConnections` for this node or machine: 1 or more.
    pub sockets_max: u32,
    /// `idempotencyTable`, or empty.
    pub idempotency_table: String,
    /// `endpoint`: the address of a store that only imitates the one that the scheme names.
    pub store_url: Option<Url>,
    /// `hostKey`: the fingerprint of an SSH server, or empty.
    pub host_key: String,
    /// `from`: the sender of mails that name none, or empty.
    pub from: String,
    /// The folders below which `file:///` may point on this machine.
    pub folders: Arc<[PathBuf]>,
    /// The data directory of this node, and the bytes that files in these folders must leave free on its disk.
    pub keep_free: Option<(PathBuf, u64)>,
}

impl Endpoint {
    /// Returns an endpoint without a login and without options.
    #[must_use]
    pub fn new(id: String, url: Url, client: Arc<Client>) -> Self {
        Self {
            id,
            revision: 0,
            url,
            login: Login::None,
            client,
            is_plain: false,
            sockets_max: 1,
            idempotency_table: String::new(),
            store_url: None,
            host_key: String::new(),
            from: String::new(),
            folders: Arc::default(),
            keep_free: None,
        }
    }
}

/// `auth` of a connection.
#[derive(Clone, Default)]
pub enum Login {
    #[default]
    None,
    /// `basic`.
    Password {
        user: String,
        password: SecretString,
    },
    /// `token` and `oauth2`. Only mail servers need the user.
    Token { user: String, token: SecretString },
    /// `key`: the private key of an SSH user, or the key of an Azure storage account, which needs no user.
    Key { user: String, key: SecretString },
    /// `awsSigV4`.
    Aws(AwsKeys),
}

impl Login {
    /// Replaces the secret with `***` in the fault of a login. Some servers repeat what they reject. Also removes the
    /// beginning of the secret before each `…`, which marks the end of a cut text.
    ///
    /// Never use it for a fault that can contain texts of a flow. The stars would show which of many guesses is the secret.
    #[must_use]
    pub fn hide(&self, mut fault: Fault) -> Fault {
        let credentials = match self.clone() {
            Self::None => return fault,
            Self::Password { user, password }
            | Self::Token {
                user,
                token: password,
            }
            | Self::Key {
                user,
                key: password,
            } => Credentials::Basic { user, password },
            Self::Aws(keys) => Credentials::Aws(keys),
        };
        if let Some(hidden) = credentials.hide(fault.message.as_bytes()) {
            fault.message = String::from_utf8_lossy(&hidden).into_owned();
        }
        if let Some(hidden) = credentials.hide(fault.details.to_string().as_bytes()) {
            fault.details = serde_json::from_slice(&hidden).unwrap_or(Value::Null);
        }
        for secret in credentials.secrets() {
            fault.message = without_beginning(&fault.message, &secret);
        }
        fault
    }
}

/// Removes the beginning of a secret before each `…`.
fn without_beginning(text: &str, secret: &str) -> String {
    let mut parts: Vec<&str> = text.split('…').collect();
    for part in parts.iter_mut().rev().skip(1) {
        let whole = *part;
        let mut starts = whole.char_indices().map(|(at, _)| at);
        if let Some(at) = starts.find(|at| secret.starts_with(&whole[*at..])) {
            *part = &whole[..at];
        }
    }
    parts.join("…")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fault_loses_the_secret_that_a_server_has_repeated() {
        let login = Login::Password {
            user: "ada".to_owned(),
            password: "correct horse".into(),
        };
        let of = |text: &str| Fault::unknown(text).with_details(json!({ "hint": text }));
        assert_eq!(login.hide(of("bad correct horse")), of("bad ***"));
    }
}
