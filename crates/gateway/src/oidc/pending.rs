//! Logins that the provider has not answered yet.
//!
//! Nothing of them is stored. The browser keeps them in a cookie that only the nodes of this cluster can read and
//! write, so the provider's answer can arrive at any node. The nodes share the key without further configuration,
//! because they derive it from the client's secret. The provider knows this secret too, but it can log in everybody
//! anyway.

use aws_lc_rs::{
    aead::{AES_256_GCM_SIV, Aad, NONCE_LEN, Nonce, RandomizedNonceKey},
    hkdf::{HKDF_SHA256, Salt},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use tidemill_node::config::SingleSignOn;
use tidemill_types::Timestamp;

use super::connecting::Connecting;

/// How long a person has for the login at the provider, in milliseconds.
pub(super) const PENDING_MS: u64 = 10 * 60 * 1_000;
/// Separates this key from others that may be derived from the same secret. Another content of the cookie gets another
/// number.
const PURPOSE: &[u8] = b"tidemill single sign-on cookie 2";
const KEY_BYTES: usize = 32;

/// A login that the provider has not answered yet. It has no debug output, so that it cannot get into a log.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) struct Pending {
    /// Comes back with the answer, which must belong to this browser.
    pub state: String,
    /// Comes back in the provider's token, which must belong to this login.
    pub nonce: String,
    /// Proves that the code was requested here (PKCE).
    pub verifier: String,
    /// Path of the page that the person wants to see.
    pub next: String,
    /// The user who connects a person. `None` for a login.
    pub connect: Option<Connecting>,
    /// In microseconds since 1970.
    pub expires_at: i64,
}

impl Pending {
    pub fn new(next: String, connect: Option<Connecting>, now: Timestamp) -> Self {
        let random = || URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        Self {
            state: random(),
            nonce: random(),
            verifier: random(),
            next,
            connect,
            expires_at: now.plus_millis(PENDING_MS).0,
        }
    }

    /// Returns whether this time is between the beginning of the login and its expiry.
    pub fn is_open_at(&self, at: Timestamp) -> bool {
        at.0 < self.expires_at && self.expires_at <= at.plus_millis(PENDING_MS).0
    }

    /// Returns the hash of the verifier, which the provider compares with the verifier later.
    pub fn challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(Sha256::digest(&self.verifier))
    }
}

/// Seals the cookies of single sign-on, so that nobody else can read or change them.
pub(super) struct Seal(RandomizedNonceKey);

impl Seal {
    pub fn new(cluster: &str, options: &SingleSignOn) -> Self {
        let SingleSignOn {
            issuer,
            client_id,
            client_secret,
            ..
        } = options;
        // Neither the name of a cluster nor an issuer contains a space.
        let context = format!("{cluster} {issuer} {client_id}");
        let secret = Salt::new(HKDF_SHA256, PURPOSE).extract(client_secret.expose().as_bytes());
        let mut key = [0; KEY_BYTES];
        secret
            .expand(&[context.as_bytes()], &AES_256_GCM_SIV)
            .and_then(|derived| derived.fill(&mut key))
            .expect("the key has the length that the cipher needs");
        // This cipher tolerates a repeated nonce. Strangers can make a node seal as often as they like.
        let key = RandomizedNonceKey::new(&AES_256_GCM_SIV, &key);
        Self(key.expect("the key has the length that the cipher needs"))
    }

    /// Returns the value of the cookie with a pending login.
    pub fn close(&self, pending: &Pending) -> String {
        self.close_for("", pending)
    }

    /// Reads the cookie with a pending login. Returns `None` if this cluster has not sealed it, or if the login has
    /// expired.
    pub fn open(&self, cookie: &str, now: Timestamp) -> Option<Pending> {
        let pending: Pending = self.open_for("", cookie)?;
        (now.0 < pending.expires_at).then_some(pending)
    }

    /// Returns the value of a cookie. It can be opened only for the same purpose.
    pub fn close_for(&self, purpose: &'static str, content: &impl Serialize) -> String {
        let mut bytes = serde_json::to_vec(content).expect("texts and numbers are valid JSON");
        let purpose = Aad::from(purpose.as_bytes());
        let nonce = self.0.seal_in_place_append_tag(purpose, &mut bytes);
        let nonce = nonce.expect("a cookie is not too long to be sealed");
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat())
    }

    /// Reads the value of a cookie. Returns `None` if this cluster has not sealed it for this purpose.
    pub fn open_for<T: DeserializeOwned>(&self, purpose: &'static str, cookie: &str) -> Option<T> {
        let mut bytes = URL_SAFE_NO_PAD.decode(cookie).ok()?;
        let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let purpose = Aad::from(purpose.as_bytes());
        let opened = self.0.open_in_place(nonce, purpose, sealed).ok()?;
        serde_json::from_slice(opened).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oidc::tests::options;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

    #[test]
    fn every_node_of_the_cluster_can_read_a_pending_login() {
        let connecting = Connecting {
            tenant: 0,
            user: "ada".into(),
            login: "login-1".into(),
            mark: Some(u64::MAX),
        };
        let pending = Pending::new("/flows".into(), Some(connecting), NOW);
        let cookie = Seal::new("orders", &options()).close(&pending);
        let opened = Seal::new("orders", &options()).open(&cookie, NOW);
        assert_eq!(opened, Some(pending.clone()));
        assert_eq!(pending.state.len(), 43);
        assert_ne!(pending.state, pending.nonce);
        // With this length, browsers accept the cookie even if the path is long.
        assert!(cookie.len() < 1_000, "{}", cookie.len());
    }

    #[test]
    fn cookie_of_somebody_else_is_not_accepted() {
        let seal = Seal::new("orders", &options());
        let cookie = seal.close(&Pending::new("/".into(), None, NOW));
        let mut other = options();
        other.client_secret =
            tidemill_node::config::SecretText::new("another-secret-of-the-client");
        for other in [Seal::new("orders", &other), Seal::new("test", &options())] {
            assert_eq!(other.open(&cookie, NOW), None);
        }
        let mut changed = cookie.clone().into_bytes();
        changed[30] ^= 1;
        let changed = String::from_utf8_lossy(&changed).into_owned();
        for wrong in ["", "AAAA", "not base64!", &cookie[..40], &changed] {
            assert_eq!(seal.open(wrong, NOW), None, "{wrong}");
        }
    }

    #[test]
    fn pending_login_expires() {
        let seal = Seal::new("orders", &options());
        let cookie = seal.close(&Pending::new("/".into(), None, NOW));
        let end = NOW.plus_millis(PENDING_MS);
        assert!(seal.open(&cookie, Timestamp(end.0 - 1)).is_some());
        assert_eq!(seal.open(&cookie, end), None);
    }

    #[test]
    fn challenge_is_the_one_of_the_specification() {
        let pending = Pending {
            verifier: "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".into(),
            ..Pending::new("/".into(), None, NOW)
        };
        let expected = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";
        assert_eq!(pending.challenge(), expected);
    }
}
