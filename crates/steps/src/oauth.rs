//! Gets and renews the tokens of connections with OAuth or with a login.
//!
//! The catalog stores the tokens encrypted, so all nodes use the same ones. Only its leader renews them, once for the
//! whole cluster, and nobody gets new tokens before they are stored. `core/src/renewal.rs` has the order of the steps
//! and the reasons for it. This module must never send a refresh token in any other order.

mod authorize;
mod held;
mod notes;
mod peers;
mod provider;
mod renew;
mod reseal;
mod rows;

use std::{
    collections::HashSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use secrecy::ExposeSecret as _;
use tidemill_access::secrets::{Credentials, CredentialsError};
use tidemill_core::renewal::{Usable, must_renew, usable};
pub use tidemill_http_step::Token;
use tidemill_rows::table::ConnectionTokenRow;
use tidemill_types::{TenantId, Timestamp, text::shell_word};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

pub use self::{
    authorize::{
        CALLBACK_PATH, START_PATH, authorize, begun, is_known_issuer, is_of_one_browser,
        provider_url, read_state,
    },
    peers::finish_authorization,
    renew::{renewals_ended, start},
    reseal::reseal_tokens,
};
use self::{held::Held, notes::Notes, renew::Renewals};
use crate::Node;

/// Maximum time for which a call waits for new tokens. It is long enough for a request that is repeated once.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Pause before this node asks again for the tokens of the same connection in the background.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// Maximum time until this node has applied tokens that the leader has answered.
const APPLIED_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Code of steps whose connection must be authorized by a person.
const NEEDS_AUTHORIZATION: &str = "CONNECTION_NEEDS_AUTHORIZATION";
/// Code of steps whose connection has no valid tokens at present.
pub const MISSING: &str = "CONNECTION_TOKEN_MISSING";
const CHANGED: &str = "the connection has changed";

/// A connection, among those of all tenants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionId {
    pub tenant: TenantId,
    pub name: String,
}

/// The state of this node for the renewal of tokens.
#[derive(Default)]
pub struct Tokens {
    /// The tasks of this node while it leads the catalog.
    renewals: Renewals,
    /// The connections for which this node has asked the leader ahead of time, a short time ago.
    asked: Mutex<HashSet<ConnectionId>>,
    /// Those for which it has to ask, each with the number of the token to replace, or 0.
    to_ask: Mutex<Vec<(ConnectionId, u64)>>,
    has_to_ask: Notify,
    /// Marks the tokens without a stated lifetime that their API has refused.
    refused: Notes<()>,
}

impl Tokens {
    /// Judges a token like [`usable`], but keeps one without a stated lifetime in use until its API refuses it. Such a token
    /// may have been renewed on suspicion, so a refusal by the provider does not prove that it has ended.
    fn judge(
        &self,
        id: &ConnectionId,
        row: &ConnectionTokenRow,
        refused: u64,
        now: Timestamp,
    ) -> Usable {
        if row.life_ms == 0 && !row.tokens.is_empty() {
            if refused == row.generation {
                self.refused.set(id, refused, ());
            } else if row.needs_authorization && self.refused.get(id, row.generation).is_none() {
                return Usable::Yes;
            }
        }
        usable(row, refused, now)
    }
}

/// Returns the token of a connection with OAuth or with a login. Waits for a new one if there is no valid one.
/// `refused` is the number of the token that the API has refused, or 0.
pub async fn token(
    node: &Arc<Node>,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
    refused: u64,
) -> Result<Token, CredentialsError> {
    let id = ConnectionId {
        tenant,
        name: name.to_owned(),
    };
    if let Some(row) = rows::applied(node, &id)? {
        // Many APIs answer 401 for a single object. Giving the token up would let one request stop all flows until somebody signs in.
        if refused != 0
            && refused == row.generation
            && let Ok(Some(held)) = renew::held(node, &id, &row)
            && only_a_person_can_replace(found, &held)
        {
            return Err(CredentialsError {
                code: NEEDS_AUTHORIZATION,
                message: format!(
                    "the API has refused the token of {name:?}, and the provider has issued none to renew it. If other requests fail too, \
                     run `tidemill connection authorize {}`",
                    shell_word(name)
                ),
                is_retryable: false,
            });
        }
        match node.tokens.judge(&id, &row, refused, (node.clock)()) {
            Usable::Yes => return open(node, &id, found, &row),
            Usable::NotForLong => {
                ask_ahead(node, &id, 0);
                return open(node, &id, found, &row);
            }
            Usable::No => {}
        }
    }
    let newest = timeout(ANSWER_MAX, peers::newest(node, &id, refused)).await;
    let problem = match newest {
        Ok(Ok((Some(row), true))) => {
            await_applied(node, &id, &row).await?;
            return open(node, &id, found, &row);
        }
        Ok(Ok((Some(row), false))) if row.needs_authorization => {
            return Err(needs_authorization(name, found.grant(), &row.problem));
        }
        // It was issued a moment ago, so another one would not help.
        Ok(Ok((Some(row), false))) if row.generation == refused && row.problem.is_empty() => {
            return Err(CredentialsError {
                is_retryable: false,
                ..missing(name, "the API refuses the newest one")
            });
        }
        Ok(Ok((Some(row), false))) => row.problem,
        Ok(Ok((None, _))) => CHANGED.to_owned(),
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => "the provider has not issued one in time".to_owned(),
    };
    Err(missing(name, &problem))
}

/// Returns the token of a connection without waiting. If there is no valid one, this node asks the leader for one.
pub fn token_now(
    node: &Node,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
) -> Result<Token, CredentialsError> {
    let id = ConnectionId {
        tenant,
        name: name.to_owned(),
    };
    let row = rows::applied(node, &id)?.unwrap_or_default();
    let usable = node.tokens.judge(&id, &row, 0, (node.clock)());
    if usable != Usable::Yes && !row.needs_authorization {
        ask_ahead(node, &id, 0);
    }
    match usable {
        Usable::Yes | Usable::NotForLong => open(node, &id, found, &row),
        Usable::No if row.needs_authorization => {
            Err(needs_authorization(name, found.grant(), &row.problem))
        }
        Usable::No => Err(missing(name, "the node has asked for one")),
    }
}

/// Asks for a new token if the present one has no stated lifetime. Call it when a worker retries a step: workers do not report
/// refused tokens, so nothing else would replace this one. Returns the reason to wait if a new token is on its way.
pub fn renew_if_in_doubt(
    node: &Node,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
) -> Option<CredentialsError> {
    let id = ConnectionId {
        tenant,
        name: name.to_owned(),
    };
    let row = rows::applied(node, &id).ok()??;
    if row.life_ms != 0 || !must_renew(&row, row.generation, (node.clock)()) {
        return None;
    }
    let held = renew::held(node, &id, &row).ok()??;
    // The token may well be valid.
    if only_a_person_can_replace(found, &held) {
        return None;
    }
    ask_ahead(node, &id, row.generation);
    Some(missing(name, "the node has asked for one"))
}

fn only_a_person_can_replace(found: &Credentials, held: &Held) -> bool {
    found.grant() == "authorizationCode" && held.refresh.expose_secret().is_empty()
}

fn needs_authorization(name: &str, grant: &str, problem: &str) -> CredentialsError {
    let message = if grant == "authorizationCode" {
        format!(
            "the connection {name:?} must be authorized: run `tidemill connection authorize {}`. The reason: {problem}",
            shell_word(name)
        )
    } else {
        // Nobody signs in for these connections, so the document or the account at the provider is wrong.
        format!(
            "the connection {name:?} gets no tokens: {problem}. Correct its document, or run `tidemill connection \
             authorize {}` when the provider accepts it",
            shell_word(name)
        )
    };
    CredentialsError {
        code: NEEDS_AUTHORIZATION,
        message,
        is_retryable: false,
    }
}

fn missing(name: &str, problem: &str) -> CredentialsError {
    CredentialsError {
        code: MISSING,
        message: format!("the connection {name:?} has no valid token: {problem}"),
        is_retryable: true,
    }
}

/// Decrypts tokens for a request to the address in `found`. This node must have applied `row`.
fn open(
    node: &Node,
    id: &ConnectionId,
    found: &Credentials,
    row: &ConnectionTokenRow,
) -> Result<Token, CredentialsError> {
    // A request may have taken minutes. The tokens may be those of another server by now, which this one must not see.
    if !node.is_current(id.tenant, &id.name, found) {
        return Err(missing(&id.name, CHANGED));
    }
    let text = node.open(id.tokens(), &row.tokens)?;
    let held = Held::from_text(&text).ok_or_else(|| CredentialsError {
        code: MISSING,
        message: format!("the tokens of the connection {:?} are damaged", id.name),
        is_retryable: false,
    })?;
    let auth = found.connection.auth.clone().unwrap_or_default();
    Ok(Token {
        authentication: held.authentication(&auth),
        number: row.generation,
    })
}

/// Waits until this node has applied the tokens that the leader has answered. Then it also has the key for them, and
/// knows the connection that they belong to.
async fn await_applied(
    node: &Node,
    id: &ConnectionId,
    row: &ConnectionTokenRow,
) -> Result<(), CredentialsError> {
    let deadline = Instant::now() + APPLIED_MAX;
    while Instant::now() < deadline {
        let own = rows::applied(node, id)?;
        if own.is_some_and(|own| own.generation >= row.generation) {
            return Ok(());
        }
        sleep(LOOK_EVERY).await;
    }
    Err(missing(&id.name, "this node lags behind the catalog"))
}

/// Asks the leader for new tokens in the background, so that no call has to wait.
fn ask_ahead(node: &Node, id: &ConnectionId, refused: u64) {
    let asked = node.tokens.asked.lock();
    let is_new = asked
        .unwrap_or_else(PoisonError::into_inner)
        .insert(id.clone());
    if is_new {
        let to_ask = node.tokens.to_ask.lock();
        to_ask
            .unwrap_or_else(PoisonError::into_inner)
            .push((id.clone(), refused));
        node.tokens.has_to_ask.notify_one();
    }
}

/// Sends the questions of [`ask_ahead`] for ever.
async fn ask_for_others(node: &Arc<Node>) {
    loop {
        node.tokens.has_to_ask.notified().await;
        let to_ask = node.tokens.to_ask.lock();
        let to_ask = std::mem::take(&mut *to_ask.unwrap_or_else(PoisonError::into_inner));
        for (id, refused) in to_ask {
            let node = Arc::clone(node);
            tokio::spawn(async move {
                let newest = timeout(ANSWER_MAX, peers::newest(&node, &id, refused)).await;
                if !matches!(newest, Ok(Ok(_))) {
                    let (tenant, connection) = (id.tenant.0, &id.name);
                    tracing::debug!(tenant, connection, "the leader has sent no new token");
                }
                sleep(ASK_AGAIN).await;
                let asked = node.tokens.asked.lock();
                asked.unwrap_or_else(PoisonError::into_inner).remove(&id);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_outlives_a_refused_renewal_until_its_api_refuses_it() {
        let tokens = Tokens::default();
        let id = ConnectionId {
            tenant: TenantId::DEFAULT,
            name: "shop".into(),
        };
        let judge = |generation, sealed: &str, refused| {
            let row = ConnectionTokenRow {
                generation,
                tokens: sealed.into(),
                needs_authorization: true,
                ..ConnectionTokenRow::default()
            };
            tokens.judge(&id, &row, refused, Timestamp::default())
        };
        assert_eq!(judge(7, "sealed", 0), Usable::Yes);
        assert_eq!(judge(7, "sealed", 7), Usable::No);
        assert_eq!(judge(7, "sealed", 0), Usable::No);
        assert_eq!(judge(8, "sealed", 0), Usable::Yes);
        assert_eq!(judge(8, "", 0), Usable::No);
    }

    #[test]
    fn only_connections_with_a_person_ask_for_a_login() {
        let message = |grant| needs_authorization("shop", grant, "invalid_client").message;
        let with_person = message("authorizationCode");
        assert!(with_person.contains("authorize shop`"), "{with_person}");
        assert!(!with_person.contains("document"), "{with_person}");
        let without = message("clientCredentials");
        assert!(without.contains("Correct its document"), "{without}");
    }
}
