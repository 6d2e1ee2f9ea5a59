//! Passwords of users: the rules for new ones, and their hashes.
//!
//! The catalog stores Argon2id hashes with 19 MiB, 2 passes and 1 lane, the minimum that OWASP recommends. One hash
//! takes about 20 ms of a core. Stronger parameters would let strangers use up the memory and the processor of a node
//! with invented logins.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use argon2::{Algorithm, Argon2, Params, Version};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
};
use tidemill_shares::Queue;
use tidemill_types::{
    TenantId,
    address::site,
    limits::{
        PASSWORD_CHARS_MAX, PASSWORD_CHARS_MIN, PASSWORDS_HASHED_MAX, PASSWORDS_WAITING_MAX,
        TURN_WAIT_MS_MAX,
    },
};
use tokio::{task::spawn_blocking, time::timeout};

/// The first byte of a stored hash. It stands for Argon2id, version 19, with the parameters below.
const FORMAT: u8 = 1;
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// Words, sequences and years that common passwords consist of, in lower case. We wrote this list ourselves, from
/// what is generally known about leaked passwords.
const COMMON: &str = include_str!("common_passwords.txt");

/// Checks a new password. There are no rules for its characters.
pub fn check_password(password: &str) -> CheckResult<()> {
    let chars = password.chars().count();
    let reason = if !(PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&chars) {
        format!("must have {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters")
    } else if is_common(&password.to_lowercase()) {
        "is easy to guess: it consists of words and numbers that many passwords have".to_owned()
    } else {
        return Ok(());
    };
    Err(invalid("password", reason))
}

/// Returns whether a text consists only of entries of [`COMMON`].
fn is_common(text: &str) -> bool {
    // The positions up to which the text consists of entries.
    let mut ends = BTreeSet::from([0]);
    while let Some(end) = ends.pop_first() {
        let rest = &text[end..];
        if rest.is_empty() {
            return true;
        }
        let entries = COMMON.split_whitespace();
        let next = entries.filter(|entry| rest.starts_with(*entry));
        ends.extend(next.map(|entry| end + entry.len()));
    }
    false
}

/// When the caller should try again if it got no turn.
const RETRY_AFTER_MS: u64 = 2_000;

/// Limits how many passwords a node hashes at the same time.
///
/// Strangers have turns of their own, which their sites share. So they cannot delay anybody whom the node knows.
/// Tenants share the other turns, because each can create any number of accounts.
pub struct Hashing {
    accounts: Queue<(TenantId, String)>,
    sites: Queue<Option<IpAddr>>,
}

impl Default for Hashing {
    fn default() -> Self {
        Self {
            accounts: Queue::grouped(
                PASSWORDS_HASHED_MAX,
                PASSWORDS_WAITING_MAX,
                |(tenant, _)| (*tenant, String::new()),
            ),
            sites: Queue::new(PASSWORDS_HASHED_MAX, PASSWORDS_WAITING_MAX),
        }
    }
}

/// The right to hash one password.
pub struct Turn {
    _share: Box<dyn Send>,
}

impl Hashing {
    /// Waits for a turn of an account that has proved who it is, now or with an earlier login.
    ///
    /// # Errors
    /// [`AskError::Overloaded`] if too many wait, or for too long.
    pub async fn turn_of(&self, tenant: TenantId, account: String) -> CheckResult<Turn> {
        turn(&self.accounts, (tenant, account)).await
    }

    /// Waits for a turn of a stranger at this address.
    ///
    /// # Errors
    /// [`AskError::Overloaded`] if too many wait, or for too long.
    pub async fn turn_at(&self, address: &str) -> CheckResult<Turn> {
        turn(&self.sites, address.parse().ok().map(site)).await
    }
}

async fn turn<K: Ord + Clone + Send + 'static>(queue: &Queue<K>, party: K) -> CheckResult<Turn> {
    let share = timeout(Duration::from_millis(TURN_WAIT_MS_MAX), queue.take(party)).await;
    match share {
        Ok(Some(share)) => Ok(Turn {
            _share: Box::new(share),
        }),
        Ok(None) | Err(_) => Err(AskError::Overloaded {
            retry_after_ms: RETRY_AFTER_MS,
        }),
    }
}

impl Turn {
    /// Returns what the catalog stores of a password. `request` identifies the request that sets it. A repetition gets the same
    /// hash, unless it has another password.
    pub async fn hash(self, password: String, request: String) -> CheckResult<Bytes> {
        self.run(move || stored(&password, salt(&request))).await
    }

    /// Returns whether a stored hash belongs to this password. Takes the same time if there is no hash.
    pub async fn matches(self, password: String, hash: Bytes) -> CheckResult<bool> {
        self.run(move || matches(&password, &hash)).await
    }

    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> CheckResult<T> {
        let done = spawn_blocking(move || {
            // The work continues if the caller disconnects, so the turn must end with the work.
            let _turn = self;
            work()
        });
        done.await
            .map_err(|error| AskError::Unavailable(error.to_string()))
    }
}

/// Returns the salt for the password in a request. Salts must be unique, not secret, and so are request ids.
fn salt(request: &str) -> [u8; SALT_BYTES] {
    let hash = Sha256::digest(request);
    *hash.first_chunk().expect("SHA-256 has 32 bytes")
}

/// Returns the format, the salt and the hash of a password.
fn stored(password: &str, salt: [u8; SALT_BYTES]) -> Bytes {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(HASH_BYTES));
    let params = params.expect("the parameters are valid");
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let mut hash = [0; HASH_BYTES];
    argon2
        .hash_password_into(password.as_bytes(), &salt, &mut hash)
        .expect("the lengths are valid");
    [&[FORMAT][..], &salt, &hash].concat().into()
}

fn matches(password: &str, hash: &[u8]) -> bool {
    let salt = match hash {
        [FORMAT, rest @ ..] => rest.first_chunk::<SALT_BYTES>().copied(),
        _ => None,
    };
    let expected = stored(password, salt.unwrap_or_default());
    salt.is_some() && expected == hash
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::BoxFuture};

    use super::*;

    #[test]
    fn only_the_right_password_matches_its_hash() {
        let hash = stored("correct horse battery", [7; SALT_BYTES]);
        assert_eq!(hash.len(), 1 + SALT_BYTES + HASH_BYTES);
        assert_ne!(hash, stored("correct horse battery", [8; SALT_BYTES]));
        assert!(matches("correct horse battery", &hash));
        assert!(!matches("Correct horse battery", &hash));
        let mut of_later_release = hash.to_vec();
        of_later_release[0] += 1;
        for other in [&[][..], &[FORMAT], &hash[..20], &of_later_release] {
            assert!(!matches("correct horse battery", other));
        }
    }

    #[tokio::test]
    async fn repeated_request_has_the_same_hash_only_with_the_same_password() {
        let hashing = Hashing::default();
        let hash = async |password: &str, request: &str| {
            let turn = hashing
                .turn_of(TenantId::DEFAULT, "ada".to_owned())
                .await
                .expect("a turn");
            let hash = turn.hash(password.to_owned(), request.to_owned()).await;
            hash.expect("a hash")
        };
        let first = hash("correct horse", "0 ada r1").await;
        assert_eq!(hash("correct horse", "0 ada r1").await, first);
        assert_ne!(hash("other password", "0 ada r1").await, first);
        assert_ne!(hash("correct horse", "0 ada r2").await[1..17], first[1..17]);
    }

    #[test]
    fn password_needs_a_minimum_length_and_must_not_be_common() {
        let longest = "é".repeat(PASSWORD_CHARS_MAX);
        for good in ["correct horse", "xkT9 vv2 Lq§", "928374655091", &longest] {
            assert_eq!(check_password(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "kT9vv2Lq-rz",
            &format!("{longest}é"),
            "Password2026!",
            "123456789012",
            "qwertyqwerty",
            "iloveyou1999",
            "aaaaaaaaaaaa",
        ] {
            assert!(check_password(bad).is_err(), "{bad}");
        }
    }

    /// Lets strangers wait until the queue is full. `address` gets the number of the request.
    fn flood(
        hashing: &Hashing,
        address: impl Fn(usize) -> String,
    ) -> Vec<BoxFuture<'_, CheckResult<Turn>>> {
        let ask = |number: usize| {
            let address = address(number);
            let mut asked = async move { hashing.turn_at(&address).await }.boxed();
            assert!((&mut asked).now_or_never().is_none(), "it waits");
            asked
        };
        (0..PASSWORDS_WAITING_MAX).map(ask).collect()
    }

    fn at_many_sites(number: usize) -> String {
        format!("10.{}.{}.1", number / 256, number % 256)
    }

    #[tokio::test]
    async fn number_of_passwords_that_are_hashed_or_wait_is_limited() {
        let hashing = Hashing::default();
        let mut turns = Vec::new();
        for number in 0..PASSWORDS_HASHED_MAX {
            let turn = hashing.turn_at(&format!("192.0.{number}.1")).await;
            turns.push(turn.expect("a turn"));
        }
        let mut waiting = flood(&hashing, at_many_sites);
        let refused = hashing.turn_at("198.51.100.1").await.err();
        assert!(matches!(
            refused,
            Some(AskError::Overloaded {
                retry_after_ms: 1..
            })
        ));
        turns.pop();
        assert!(waiting.remove(0).await.is_ok());
    }

    #[tokio::test]
    async fn strangers_leave_turns_for_people_who_have_logged_in_before() {
        let hashing = Hashing::default();
        let mut turns = Vec::new();
        for number in 0..PASSWORDS_HASHED_MAX {
            turns.push(hashing.turn_at(&format!("192.0.{number}.1")).await);
        }
        let _waiting = flood(&hashing, at_many_sites);
        assert!(
            hashing
                .turn_of(TenantId::DEFAULT, "ada".to_owned())
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn tenant_with_many_accounts_leaves_turns_for_others() {
        let hashing = Hashing::default();
        let ask = |tenant: u32, account: usize| {
            hashing
                .turn_of(TenantId(tenant), account.to_string())
                .boxed()
        };
        let _held = ask(1, 0).await.expect("a turn");
        let mut flood: Vec<_> = (1..=PASSWORDS_WAITING_MAX)
            .map(|account| ask(1, account))
            .collect();
        for asked in &mut flood {
            assert!(asked.now_or_never().is_none(), "it waits");
        }
        let first = ask(2, 0).await.expect("a turn");
        // The queue is full, so the flood loses a request.
        let mut second = ask(2, 1);
        assert!((&mut second).now_or_never().is_none(), "it waits");
        drop(first);
        assert!(second.await.is_ok());
    }

    #[tokio::test]
    async fn site_with_many_logins_leaves_turns_for_others() {
        let hashing = Hashing::default();
        let first = hashing.turn_at("10.0.0.1").await.expect("a turn");
        let _waiting = flood(&hashing, |number| format!("10.0.0.{}", number % 256));
        assert!(hashing.turn_at("10.0.1.1").await.is_ok());
        drop(first);
    }
}
