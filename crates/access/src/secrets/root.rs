//! The root keys of a node, from its configuration.

use std::{
    io::ErrorKind, os::unix::fs::PermissionsExt as _, path::Path, process::Stdio, time::Duration,
};

use anyhow::{Context as _, ensure};
use aws_lc_rs::hmac;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use secrecy::zeroize::Zeroizing;
use sha2::{Digest as _, Sha256};
use tidemill_node::{
    config::{KeySource, SecretText},
    engine::Turns,
};
use tidemill_rows::table::Seal;
use tidemill_types::TenantId;
use tokio::{
    fs,
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    time::timeout,
};

use super::{
    OpenSeal, Unreadable,
    cipher::{Cipher, KEY_BYTES},
};

/// Name of the file with the key that a development server creates for itself.
const OWN_FILE: &str = "secrets.key";
/// Maximum size of a text with keys. A longer one is probably the wrong file.
const TEXT_BYTES_MAX: u64 = 64 * 1024;
/// Maximum time for the command that prints the keys.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to read the permissions of the key file. `/ready` waits for it, and Kubernetes gives a probe 1 s by default.
const PERMISSIONS_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns why other users of the machine can read the keys, or `None` if they cannot or if that is unknown. If the folder
/// hangs, all calls with the same `turns` block one thread together.
pub async fn exposed(source: Option<&KeySource>, turns: &Turns) -> Option<String> {
    /// The permission of all users to read a file.
    const READ_BY_OTHERS: u32 = 0o004;
    let Some(KeySource::File(file)) = source else {
        return None;
    };
    let path = file.clone();
    let file = file.display();
    let read = turns.run(move || std::fs::metadata(path));
    let Ok(read) = timeout(PERMISSIONS_TIMEOUT, read).await else {
        // A busy machine can cause this too, so it raises no alert.
        tracing::warn!(%file, "the folder of the key file does not answer in time");
        return None;
    };
    let mode = read.flatten().ok()?.permissions().mode();
    let why = format!("every user of the machine may read {file}: run `chmod o-rwx {file}`");
    (mode & READ_BY_OTHERS != 0).then_some(why)
}

/// The root keys of a node. Empty if the configuration has none.
#[derive(Default)]
pub struct RootKeys(Vec<RootKey>);

/// A key that encrypts seals.
pub struct RootKey {
    /// Identifies the key without revealing it.
    pub id: String,
    cipher: Cipher,
    /// A key for another purpose, which follows from this one.
    peers: hmac::Key,
}

impl RootKeys {
    /// Reads the keys. `data_dir` must exist.
    pub async fn load(source: Option<&KeySource>, data_dir: &Path) -> anyhow::Result<Self> {
        let text = match source {
            None => return Ok(Self::default()),
            Some(KeySource::Text(text)) => Zeroizing::new(text.expose().to_owned()),
            Some(KeySource::File(file)) => read(file)
                .await
                .with_context(|| format!("secrets.key_file: {}", file.display()))?,
            Some(KeySource::Command(command)) => timeout(COMMAND_TIMEOUT, run(command))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
                .context("secrets.key_command")?,
            Some(KeySource::Own) => own(&data_dir.join(OWN_FILE)).await?,
        };
        Self::parse(&text).context("[secrets]")
    }

    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let lines = text
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default());
        let words = lines.flat_map(|line| line.split([',', ' ', '\t']));
        let mut keys = Vec::new();
        for (position, word) in words.filter(|word| !word.is_empty()).enumerate() {
            // The message must not contain the key.
            let key = parse_key(word).with_context(|| {
                let number = position + 1;
                format!("key {number} is not valid: it must have 64 hex digits, as `openssl rand -hex 32` prints them")
            })?;
            keys.push(RootKey::new(&key));
        }
        ensure!(!keys.is_empty(), "there is no key");
        Ok(Self(keys))
    }

    /// Returns the key that encrypts new seals.
    pub fn first(&self) -> Option<&RootKey> {
        self.0.first()
    }

    /// Returns the keys with which nodes prove to each other that they belong to the cluster.
    pub fn peer_keys(&self) -> Vec<hmac::Key> {
        self.0.iter().map(|key| key.peers.clone()).collect()
    }

    /// Returns the keys with which a restored cluster proves to the old one that it has the same secrets.
    pub fn notice_keys(&self) -> Vec<[u8; 32]> {
        let derive = |key: &RootKey| {
            let derived = hmac::sign(&key.peers, b"tidemill notices of restored clusters");
            Sha256::digest(derived.as_ref()).into()
        };
        self.0.iter().map(derive).collect()
    }

    /// Returns the keys that sign the addresses of steps, in the order of [`Self::ids`].
    pub(super) fn address_keys(&self) -> impl Iterator<Item = hmac::Key> {
        self.0.iter().map(|key| {
            let derived = hmac::sign(&key.peers, b"tidemill addresses of steps");
            hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref())
        })
    }

    /// Returns the ids of all keys.
    pub fn ids(&self) -> Vec<String> {
        self.0.iter().map(|key| key.id.clone()).collect()
    }

    /// Decrypts a seal.
    pub(super) fn open(&self, tenant: TenantId, seal: &Seal) -> Result<OpenSeal, Unreadable> {
        let root = self.0.iter().find(|root| root.id == seal.root);
        let root = root.ok_or_else(|| Unreadable::NoKey(seal.root.clone()))?;
        let wrapped = str::from_utf8(&seal.wrapped).map_err(|_| Unreadable::Damaged)?;
        let key = root.cipher.decrypt(&place(tenant, seal.number), wrapped);
        let key = key.ok_or(Unreadable::Damaged)?;
        let key: &[u8; KEY_BYTES] = key.as_slice().try_into().map_err(|_| Unreadable::Damaged)?;
        Ok(OpenSeal {
            number: seal.number,
            cipher: Cipher::new(key),
        })
    }
}

impl RootKey {
    fn new(key: &[u8; KEY_BYTES]) -> Self {
        let digest = Sha256::new()
            .chain_update("tidemill root key")
            .chain_update(key)
            .finalize();
        Self {
            id: HEXLOWER.encode(&digest[..8]),
            cipher: Cipher::new(key),
            peers: peer_key(key),
        }
    }

    /// Creates a seal with a random key.
    pub fn new_seal(&self, tenant: TenantId, number: u32) -> Seal {
        let key = random_key();
        let wrapped = self.cipher.encrypt(&place(tenant, number), &key[..]);
        Seal {
            number,
            root: self.id.clone(),
            wrapped: wrapped.into(),
        }
    }
}

fn peer_key(key: &[u8; KEY_BYTES]) -> hmac::Key {
    let root = hmac::Key::new(hmac::HMAC_SHA256, key);
    let derived = hmac::sign(&root, b"tidemill connections between nodes");
    hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref())
}

/// Returns a key that no other node has, for a node that is alone.
pub fn lonely_peer_key() -> hmac::Key {
    peer_key(&random_key())
}

/// Returns a new root key as text.
#[must_use]
pub fn new_key() -> SecretText {
    SecretText::new(HEXLOWER.encode(&random_key()[..]))
}

fn random_key() -> Zeroizing<[u8; KEY_BYTES]> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    aws_lc_rs::rand::fill(&mut key[..]).expect("the operating system has random numbers");
    key
}

/// Returns the place of a seal, with which its key is encrypted.
fn place(tenant: TenantId, number: u32) -> String {
    format!("seal\0{tenant}\0{number}")
}

fn parse_key(text: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    if text.len() != 2 * KEY_BYTES {
        return None;
    }
    HEXLOWER_PERMISSIVE
        .decode_mut(text.as_bytes(), &mut key[..])
        .ok()?;
    Some(key)
}

async fn read(file: &Path) -> anyhow::Result<Zeroizing<String>> {
    text(fs::File::open(file).await?).await
}

/// Runs a shell command and returns what it prints. Its error output goes to the server log.
async fn run(command: &str) -> anyhow::Result<Zeroizing<String>> {
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = child.stdout.take().context("the command has no output")?;
    let text = text(output).await?;
    let status = child.wait().await?;
    ensure!(status.success(), "the command has ended with {status}");
    Ok(text)
}

async fn text(source: impl AsyncRead + Unpin) -> anyhow::Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::new());
    source
        .take(TEXT_BYTES_MAX)
        .read_to_string(&mut text)
        .await?;
    Ok(text)
}

/// Reads the key of a development server. Creates it if there is none.
async fn own(file: &Path) -> anyhow::Result<Zeroizing<String>> {
    let context = || file.display().to_string();
    match read(file).await {
        Err(error) if is_missing(&error) => {}
        found => return found.with_context(context),
    }
    let key = Zeroizing::new(format!("{}\n", new_key().expose()));
    // A crash must not leave an empty file, with which the server would never start again.
    let temporary = file.with_extension("tmp");
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut created = options.open(&temporary).await.with_context(context)?;
    created.write_all(key.as_bytes()).await?;
    created.flush().await?;
    created.sync_all().await?;
    fs::rename(&temporary, file).await.with_context(context)?;
    // Otherwise, a power cut could remove the key and keep the secrets.
    let folder = fs::File::open(file.with_file_name(".")).await?;
    folder.sync_all().await?;
    Ok(key)
}

fn is_missing(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<std::io::Error>();
    error.is_some_and(|error| error.kind() == ErrorKind::NotFound)
}
