//! Connections with their decrypted secrets, for calls to other APIs.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
};

use secrecy::SecretString;
use tidemill_api::{
    Kind as _,
    v1::{Connection, resource::Spec},
};
use tidemill_leader::{actor::AskError, scoped::Scoped};
use tidemill_proto::convert;
use tidemill_types::{Scope, TenantId, Timestamp, limits::CONNECTIONS_KEPT_MAX};

use super::{Place, Unreadable, rows};
use crate::Node;

/// A connection with its secrets. It has no debug output.
pub struct Credentials {
    /// Revision of the connection. Another revision may have other secrets.
    pub revision: u64,
    /// When the connection was changed, by the clock of the catalog's leader.
    pub changed_at: Timestamp,
    /// The environment of the connection; empty for `default`.
    pub environment: String,
    /// Everything but the secrets, which are unset here.
    pub connection: Connection,
    secrets: BTreeMap<String, SecretString>,
}

impl Credentials {
    /// Returns how the connection gets its tokens, such as `clientCredentials`. Empty for connections without OAuth.
    pub fn grant(&self) -> &str {
        let auth = self.connection.auth.as_ref();
        auth.map_or("", |auth| auth.grant.as_str())
    }

    /// Returns the secret in a sealed field, such as `auth.token`.
    pub fn secret(&self, field: &str) -> Option<&SecretString> {
        self.secrets.get(field)
    }
}

/// Why a connection cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CredentialsError {
    /// The error code of a step.
    pub code: &'static str,
    pub message: String,
    /// True if the same call may succeed later, or on another node.
    pub is_retryable: bool,
}

impl From<AskError> for CredentialsError {
    fn from(error: AskError) -> Self {
        unreadable(error.to_string())
    }
}

impl From<Unreadable> for CredentialsError {
    fn from(error: Unreadable) -> Self {
        unreadable(error.to_string())
    }
}

/// Code of the error if this node cannot read a secret now.
pub const UNREADABLE: &str = "SECRETS_UNREADABLE";

fn unreadable(message: String) -> CredentialsError {
    CredentialsError {
        code: UNREADABLE,
        message,
        is_retryable: true,
    }
}

/// The values that this node has decrypted and used last, by tenant and name.
pub(super) struct Kept<T>(Mutex<HashMap<(TenantId, String), Entry<T>>>);

struct Entry<T> {
    /// The catalog's last log entry when the value was read. As long as it stays the same, so does the value.
    applied: u64,
    value: Arc<T>,
}

impl<T> Default for Kept<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Kept<T> {
    /// Returns a value, and reads it again if the catalog has changed. `applied` is the catalog's last log entry, which
    /// the caller must read first: the rows may be newer, but never older. `read` gets the value that is kept.
    pub fn newest(
        &self,
        key: (TenantId, String),
        applied: u64,
        read: impl FnOnce(Option<Arc<T>>) -> Result<Arc<T>, CredentialsError>,
    ) -> Result<Arc<T>, CredentialsError> {
        let kept = self.get(&key);
        if let Some((at, value)) = &kept
            && *at == applied
        {
            return Ok(Arc::clone(value));
        }
        let read = read(kept.map(|(_, value)| value));
        let entry = read.as_ref().ok().map(|value| Entry {
            applied,
            value: Arc::clone(value),
        });
        self.set(key, entry);
        read
    }

    fn get(&self, key: &(TenantId, String)) -> Option<(u64, Arc<T>)> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = kept.get(key)?;
        Some((entry.applied, Arc::clone(&entry.value)))
    }

    /// Keeps a value, or forgets it. If there are too many, forgets any other one.
    fn set(&self, key: (TenantId, String), entry: Option<Entry<T>>) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = entry else {
            kept.remove(&key);
            return;
        };
        if kept.len() >= CONNECTIONS_KEPT_MAX && !kept.contains_key(&key) {
            let any = kept.keys().next().cloned();
            any.and_then(|any| kept.remove(&any));
        }
        kept.insert(key, entry);
    }
}

impl Node {
    /// Returns a connection with its secrets, for one call. The newest revision that this node knows counts: when the
    /// change or deletion of a connection is answered, all nodes that can be reached know it.
    pub fn credentials(
        &self,
        tenant: TenantId,
        name: &str,
    ) -> Result<Arc<Credentials>, CredentialsError> {
        let applied = self.catalog.applied();
        let read = |kept| self.read_credentials(tenant, name, kept);
        let connections = &self.secrets.connections;
        connections.newest((tenant, name.to_owned()), applied, read)
    }

    /// Returns whether a connection is still as it was when it was read.
    pub fn is_current(&self, tenant: TenantId, name: &str, found: &Credentials) -> bool {
        let now = self.credentials(tenant, name);
        now.is_ok_and(|now| (now.revision, now.changed_at) == (found.revision, found.changed_at))
    }

    /// Reads a connection. Returns `kept` if it has not changed since then.
    fn read_credentials(
        &self,
        tenant: TenantId,
        name: &str,
        kept: Option<Arc<Credentials>>,
    ) -> Result<Arc<Credentials>, CredentialsError> {
        let final_error = |code, message| CredentialsError {
            code,
            message,
            is_retryable: false,
        };
        let rows = rows::applied(&self.catalog);
        let kind = Spec::from(Connection::default());
        let scope = Scope {
            tenant,
            ..Scope::open()
        };
        let scoped = Scoped::new(rows.clone(), &scope);
        let stored = scoped.stored_resource(&kind, name)?;
        let stored = stored.unwrap_or_default();
        let Some(Spec::Connection(mut connection)) = stored.spec else {
            let message = format!("there is no connection {name:?}");
            return Err(final_error("CONNECTION_NOT_FOUND", message));
        };
        if connection.disabled {
            let message =
                format!("the connection {name:?} is disabled: apply its document again to use it");
            return Err(final_error("CONNECTION_DISABLED", message));
        }
        let changed_at = stored.updated_at.as_ref().map(convert::timestamp_from);
        let changed_at = changed_at.unwrap_or_default();
        let environment = scoped.environment_of(name)?;
        if let Some(kept) = kept
            && kept.environment == environment
            && (kept.revision, kept.changed_at) == (stored.revision, changed_at)
        {
            return Ok(kept);
        }
        let seals = rows::seals(&rows, tenant)?;
        let mut secrets = BTreeMap::new();
        for (field, secret) in connection.secrets() {
            let Some(sealed) = secret.take() else {
                continue;
            };
            let place = Place {
                tenant,
                kind: Connection::INFO.name,
                name,
                field: &field,
            };
            let secret = self.secrets.open(&seals, place, &sealed)?;
            secrets.insert(field, secret);
        }
        Ok(Arc::new(Credentials {
            revision: stored.revision,
            changed_at,
            environment: environment.to_owned(),
            connection,
            secrets,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_kept_connections_is_limited() {
        let kept = Kept::default();
        let entry = || Entry {
            applied: 1,
            value: Arc::new(Credentials {
                revision: 1,
                changed_at: Timestamp(0),
                environment: String::new(),
                connection: Connection::default(),
                secrets: BTreeMap::new(),
            }),
        };
        for number in 0..=CONNECTIONS_KEPT_MAX {
            kept.set((TenantId(7), number.to_string()), Some(entry()));
        }
        let newest = (TenantId(7), CONNECTIONS_KEPT_MAX.to_string());
        assert!(kept.get(&newest).is_some());
        assert_eq!(kept.0.lock().expect("no panic").len(), CONNECTIONS_KEPT_MAX);
        kept.set(newest.clone(), None);
        assert!(kept.get(&newest).is_none());
    }
}
