//! Encrypts the secrets of resources before they are stored, and decrypts them when a flow calls an API.
//!
//! The configuration of each node has the *root keys*, which are stored nowhere else. They encrypt the *seals*: random
//! keys, one or more for each tenant, which the catalog stores. A seal encrypts the secrets of its tenant. The catalog
//! never sees a secret, and no answer contains one. docs/adr/0014-secrets.md gives the reasons.

mod address;
mod cipher;
mod credentials;
mod needed;
mod peers;
mod root;
mod rotate;
mod rows;
mod settings;
#[cfg(test)]
mod tests;
mod text;

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use secrecy::SecretString;
use tidemill_api::{
    Kind as _,
    v1::{Resource, resource::Spec},
    with_message,
};
use tidemill_core::{Rejection, resource};
use tidemill_leader::{Faults, actor::AskError};
use tidemill_node::engine::spawn_until;
use tidemill_rows::table::SealsRow;
use tidemill_types::TenantId;
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

pub use self::root::new_key;
use self::{cipher::Cipher, credentials::Kept, settings::Settings};
pub use self::{
    credentials::{Credentials, CredentialsError, UNREADABLE},
    needed::NeededKeys,
    root::{RootKeys, exposed, lonely_peer_key},
    rotate::{reseal_early, rotate},
    settings::FLOW_UNKNOWN,
};
use crate::{Node, catch_up};

/// Delay before the node tries again to compare its keys with those of the cluster.
const RETRY: Duration = Duration::from_secs(1);
/// How long a node that lacked a key leaves the steps that need secrets to others. Then it tries again.
pub const KEYLESS_FOR: Duration = Duration::from_secs(30);
/// Interval between two comparisons while the node has the wrong key.
const KEYS_COMPARED_EVERY: Duration = Duration::from_secs(30);

/// The keys of this node, and the decrypted secrets that it has used last.
#[derive(Default)]
pub struct Secrets {
    roots: RootKeys,
    connections: Kept<Credentials>,
    settings: Kept<Settings>,
    /// When a secret was needed for which this node has no key.
    keyless_since: Mutex<Option<Instant>>,
}

impl Secrets {
    pub fn new(roots: RootKeys) -> Self {
        Self {
            roots,
            connections: Kept::default(),
            settings: Kept::default(),
            keyless_since: Mutex::default(),
        }
    }

    /// Returns true if this node has lately needed a key that it lacks. Other nodes may have it.
    pub fn lacks_key(&self) -> bool {
        let since = self.keyless_since.lock();
        let since = since.unwrap_or_else(PoisonError::into_inner);
        since.is_some_and(|since| since.elapsed() < KEYLESS_FOR)
    }

    /// Decrypts a secret with the seals of its tenant.
    fn open(
        &self,
        seals: &SealsRow,
        place: Place<'_>,
        sealed: &str,
    ) -> Result<SecretString, Unreadable> {
        let number = resource::seal_of(sealed).ok_or(Unreadable::Damaged)?;
        let seal = seals.seals.iter().find(|seal| seal.number == number);
        let seal = seal.ok_or(Unreadable::Damaged)?;
        let opened = self.roots.open(place.tenant, seal).inspect_err(|error| {
            if matches!(error, Unreadable::NoKey(_)) {
                let since = self.keyless_since.lock();
                *since.unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            }
        })?;
        opened.decrypt(place, sealed).ok_or(Unreadable::Damaged)
    }
}

/// The place of a secret. A secret can only be decrypted with the place for which it was encrypted, so nobody can copy
/// it to another connection.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    pub tenant: TenantId,
    /// Name of the kind, such as `connection`.
    pub kind: &'a str,
    /// Name of the resource.
    pub name: &'a str,
    /// The sealed field, such as `auth.token`.
    pub field: &'a str,
}

/// Why a secret cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The configuration of this node lacks the root key.
    #[error(
        "the configuration of this node lacks the key for secrets with the id {0}: copy the file that [secrets] names from another node, and restart this one"
    )]
    NoKey(String),
    /// The text is not what the key has encrypted for this place.
    #[error("a stored secret is damaged: set it again")]
    Damaged,
}

impl From<Unreadable> for AskError {
    fn from(error: Unreadable) -> Self {
        Self::Rejected(Rejection::NoSecretsKey(error.to_string()))
    }
}

/// A seal that this node can use.
struct OpenSeal {
    number: u32,
    cipher: Cipher,
}

impl OpenSeal {
    fn encrypt(&self, place: Place<'_>, clear: &str) -> String {
        let text = self.cipher.encrypt(&place.to_string(), clear.as_bytes());
        format!("{}{}:{text}", resource::SEALED, self.number)
    }

    fn decrypt(&self, place: Place<'_>, sealed: &str) -> Option<SecretString> {
        let (_, text) = sealed.rsplit_once(':')?;
        let clear = self.cipher.decrypt(&place.to_string(), text)?;
        str::from_utf8(&clear).ok().map(SecretString::from)
    }
}

impl std::fmt::Display for Place<'_> {
    /// Writes the place as the cipher authenticates it. Names have no control characters, so two places never look the
    /// same.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            tenant,
            kind,
            name,
            field,
        } = self;
        write!(f, "{tenant}\0{kind}\0{name}\0{field}")
    }
}

impl Node {
    /// Encrypts all secrets in a request to apply a resource. The same secret for the same place gives the same text,
    /// so that a repeated request is recognised.
    pub async fn seal_secrets(
        self: &Arc<Self>,
        tenant: TenantId,
        resource: &mut Resource,
    ) -> Result<(), Status> {
        let is_new = |secret: &Option<String>| secret.as_ref().is_some_and(|text| !text.is_empty());
        let has_secrets = |spec: &mut Spec| {
            let secrets = with_message!(spec, message => message.secrets());
            secrets.iter().any(|(_, secret)| is_new(secret))
        };
        if !resource.spec.as_mut().is_some_and(has_secrets) {
            return Ok(());
        }
        // The catalog sees only the encrypted texts, so it cannot check the secrets themselves.
        let problems = resource::validate(resource);
        if !problems.is_empty() {
            return Err(AskError::Rejected(Rejection::InvalidDocument(problems)).into());
        }
        let seal = self.newest_seal(tenant).await?;
        let Resource { name, spec, .. } = resource;
        if let Some(spec) = spec {
            let (kind, name) = (spec.kind().name, name.as_str());
            for (field, secret) in with_message!(spec, message => message.secrets()) {
                if let Some(clear) = secret.as_mut().filter(|text| !text.is_empty()) {
                    let place = Place {
                        tenant,
                        kind,
                        name,
                        field: &field,
                    };
                    *clear = seal.encrypt(place, clear);
                }
            }
        }
        Ok(())
    }

    /// Returns the newest seal of a tenant. Creates the first one if there is none.
    async fn newest_seal(self: &Arc<Self>, tenant: TenantId) -> Result<OpenSeal, Status> {
        let root = self.secrets.roots.first().ok_or_else(no_key)?;
        let candidate = root.new_seal(tenant, 1);
        let seal = peers::newest_seal(self, tenant, candidate).await?;
        let opened = self.secrets.roots.open(tenant, &seal);
        Ok(opened.map_err(AskError::from)?)
    }
}

/// Returns the error for a node without root keys.
fn no_key() -> AskError {
    let reason = "secrets cannot be stored, because this node has no key for them: \
                  set `key_file` under [secrets] in the configuration of all nodes (docs/connections.md)";
    AskError::Rejected(Rejection::NoSecretsKey(reason.to_owned()))
}

/// Returns the id of the newest root key of the cluster, according to the rows that this node has applied.
fn needed_key(node: &Node) -> Option<String> {
    let seals = rows::seals(&rows::applied(&node.catalog), TenantId::DEFAULT);
    seals.ok()?.seals.pop().map(|seal| seal.root)
}

/// Compares the keys of this node with those of the cluster. If they do not fit, writes the reason into the log and into
/// `fault`, and sets a metric. Otherwise, nobody would notice before a flow needs a secret.
pub fn check_keys(
    node: &Arc<Node>,
    faults: &Arc<Faults>,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let (node, faults) = (Arc::clone(node), Arc::clone(faults));
    let check = async move {
        let fault = &faults.secrets;
        let report = |why: &str| {
            let has_fault = !why.is_empty();
            node.metrics.secrets_fault.set(u8::from(has_fault).into());
            node.replica.set_lacks_key(has_fault);
            fault.send_replace(why.to_owned());
        };
        while !catch_up(&node).await {
            sleep(RETRY).await;
        }
        if node.secrets.roots.first().is_none() {
            let seals = rows::all_seals(&rows::applied(&node.catalog));
            if seals.is_ok_and(|seals| !seals.is_empty()) {
                let why = "the cluster has secrets, but [secrets] in the configuration of this node has no key";
                report(why);
                tracing::warn!("this node cannot read secrets: {why}");
            }
            return;
        }
        // The first node creates the seal of the tenant `default`, so that all others have something to compare.
        while let Err(error) = node.newest_seal(TenantId::DEFAULT).await {
            if error.code() != Code::FailedPrecondition {
                sleep(RETRY).await;
                continue;
            }
            let error = error.message();
            if *fault.borrow() != error {
                report(error);
                tracing::error!(error, "this node has the wrong key for secrets");
            }
            // `tidemill secrets rotate` can help without a restart.
            sleep(KEYS_COMPARED_EVERY).await;
        }
        let (own, mut needed) = (node.secrets.roots.ids(), NeededKeys::default());
        loop {
            let Some(ids) = needed.read(&node).await else {
                sleep(KEYS_COMPARED_EVERY).await;
                continue;
            };
            let Some(id) = ids.iter().find(|id| !own.contains(*id)) else {
                break;
            };
            let why = format!(
                "some still need the key with the id {id}: add it to [secrets] again, restart the node, and repeat \
                 `tidemill secrets rotate`, which also names the secrets to set again if the key is lost"
            );
            if *fault.borrow() != why {
                report(&why);
                tracing::error!(%why, "this node cannot read all secrets");
            }
            sleep(KEYS_COMPARED_EVERY).await;
        }
        report("");
        tracing::debug!("this node can read secrets");
    };
    spawn_until(stop, check)
}
