//! Logins of command lines: `tidemill login`. A command line shows a code, and a person confirms the login in any
//! browser, as in RFC 8628.
//!
//! Everybody can begin a login, so a node limits how many. All nodes know the pending logins, because the command line
//! and the browser may use different ones.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use tidemill_core::command::{AnswerLogin, CatalogCommand};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
    peer::PeerCall,
    rows::{damaged, prefix_range, scan, stored},
};
use tidemill_node::clock;
use tidemill_proto::{
    peer::v1::{AnswerLoginRequest, AnswerLoginResponse},
    v1::{LoginState, Token, token::Owner},
};
use tidemill_rows::{
    Hash, Key, Stored as _,
    key::{self, Table},
    table::{PendingLoginRow, pending_login_key, pending_login_of_key},
};
use tidemill_types::{PartitionId, Permissions, Scope, TenantId, address::network};
use tokio::time::Instant;
use tonic::Status;

use super::{
    log_in::{Lifetime, later, new_name, refused},
    peers::enforce_everywhere,
    rows::applied,
    sign_in::Access,
    table::TokenHash,
};
use crate::Node;

/// The letters of a code. Without vowels, they form no words.
const LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
/// Number of letters in a code. If 1,000 logins are pending, one of 25 million codes is right.
const CODE_LEN: usize = 8;

/// Returns the scope of a caller who needs no token. Its name is its address.
pub fn stranger(address: Option<IpAddr>) -> Scope {
    let address = address.map(|address| address.to_canonical().to_string());
    Scope {
        actor: address.unwrap_or_default().into(),
        permissions: Permissions::default(),
        ..Scope::open()
    }
}

/// Returns a new code.
pub fn new_code() -> String {
    let mut random: u64 = rand::random();
    let mut letter = || {
        let letter = LETTERS[(random % LETTERS.len() as u64) as usize];
        random /= LETTERS.len() as u64;
        char::from(letter)
    };
    (0..CODE_LEN).map(|_| letter()).collect()
}

/// Returns a code as people see it, such as `WDJB-MJHT`.
pub fn shown(code: &str) -> String {
    match code.split_at_checked(CODE_LEN / 2) {
        Some((first, second)) => format!("{first}-{second}"),
        None => code.to_owned(),
    }
}

/// Returns the code that a person has typed.
fn typed(text: &str) -> String {
    let letters = text.chars().filter(char::is_ascii_alphabetic);
    letters.map(|letter| letter.to_ascii_uppercase()).collect()
}

impl Access {
    /// Counts a login that a stranger begins. Fails if there were too many.
    pub fn admit_login(&self, stranger: &Scope) -> Result<(), Status> {
        let address = stranger.actor.parse().ok();
        let admitted = self.begun_logins.admit(address, Instant::now());
        admitted.map_err(|wait| later(wait, "too many logins have begun"))
    }
}

/// Returns the login of the command line that has the token with this hash, as this node knows it.
fn pending_login(node: &Node, token_hash: &Hash) -> CheckResult<Option<PendingLoginRow>> {
    stored(&applied(&node.catalog), &pending_login_key(token_hash))
}

/// Returns all logins that this node knows, with the hashes of their tokens.
fn pending_logins(node: &Node) -> CheckResult<Vec<(Hash, PendingLoginRow)>> {
    let prefix = key::prefix(PartitionId::CATALOG, Table::PendingLogin);
    let (from, to) = prefix_range(&prefix);
    let found = scan(&applied(&node.catalog), &from, &to, usize::MAX, false)?.into_iter();
    let read = |(key, value): (Key, Bytes)| {
        let token_hash = pending_login_of_key(&key);
        let token_hash = token_hash.ok_or_else(|| damaged("a pending login has no valid key"))?;
        let login = PendingLoginRow::from_bytes(value).map_err(damaged)?;
        Ok((token_hash, login))
    };
    found.map(read).collect()
}

/// Returns whether a person has answered the login of the command line that has this token.
pub async fn login_state(node: &Node, token: &str) -> CheckResult<LoginState> {
    let token_hash = TokenHash::of(token).to_row();
    let mut login = pending_login(node, &token_hash)?;
    if login.is_none() {
        // This node may lack the newest changes.
        if !node.access.rounds.join().await {
            let reason = "this node does not reach the leader of the catalog";
            return Err(AskError::Unavailable(reason.to_owned()));
        }
        login = pending_login(node, &token_hash)?;
    }
    Ok(match login {
        Some(login) if login.confirmed => LoginState::Confirmed,
        Some(login) if !login.answered_by.is_empty() => LoginState::Rejected,
        Some(login) if login.expires_at > clock::corrected() => LoginState::Pending,
        _ => LoginState::Expired,
    })
}

/// Finds the login that shows this code, also if a person has answered already. `person` has typed the code, at this
/// address. Slows down people who try many codes.
pub fn find_login(
    node: &Node,
    person: &Scope,
    address: IpAddr,
    code: &str,
) -> Result<Option<(Hash, PendingLoginRow)>, Status> {
    let guesses = &node.access.guesses;
    let Scope { tenant, actor, .. } = person;
    // Codes and passwords count separately.
    let (user, address) = (format!("code {tenant} {actor}"), network(address));
    let guesser = guesses.guesser(&user, &format!("code {address}"));
    if let Some(wait) = guesses.wait(guesser, Instant::now()) {
        return Err(refused(wait));
    }
    let (code, now) = (typed(code), clock::corrected());
    let mut pending = pending_logins(node)?.into_iter();
    let found = pending.find(|(_, login)| login.code == code && login.expires_at > now);
    // A right code must not clear the failures, because everybody can get one.
    if found.is_none() {
        guesses.note(guesser, false, Instant::now());
    }
    Ok(found)
}

/// Confirms or rejects a login. Works on every node. `login` is the name of the token with which the person has logged
/// in.
pub async fn answer_login(
    node: &Arc<Node>,
    person: &Scope,
    login: &str,
    token_hash: Hash,
    confirmed: bool,
) -> Result<(), Status> {
    let Some(user) = person.actor.strip_prefix("user:") else {
        return Err(invalid("user", "only people can confirm a login").into());
    };
    let request = AnswerLoginRequest {
        token_hash: token_hash.0.to_vec().into(),
        tenant: person.tenant.0,
        user: user.to_owned(),
        permissions: person.for_own_account().permissions.bits(),
        confirmed,
        token_name: new_name(),
        token: Some(Lifetime::COMMAND_LINE.token()),
        login: login.to_owned(),
    };
    request.ask_catalog(node).await?;
    Ok(())
}

impl PeerCall<Node> for AnswerLoginRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<AnswerLoginResponse> {
        let token_hash = self.token_hash.as_ref().try_into().map(Hash);
        let token_hash = token_hash.map_err(|_| invalid("token_hash", "must have 32 bytes"))?;
        let command = CatalogCommand::AnswerLogin(AnswerLogin {
            scope: Scope {
                tenant: TenantId(self.tenant),
                actor: format!("user:{}", self.user).into(),
                permissions: Permissions::from_bits(self.permissions),
                ..Scope::open()
            },
            token_hash,
            confirmed: self.confirmed,
            token_name: self.token_name,
            token: Token {
                owner: Some(Owner::User(self.user)),
                ..self.token.unwrap_or_default()
            },
            login: self.login,
        });
        node.catalog.ask(command).await?;
        enforce_everywhere(node).await;
        Ok(AnswerLoginResponse {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_found_however_a_person_types_it() {
        let code = new_code();
        assert_eq!(code.len(), CODE_LEN);
        assert!(code.bytes().all(|letter| LETTERS.contains(&letter)));
        let shown = shown(&code);
        assert_eq!(shown.len(), CODE_LEN + 1);
        for text in [&shown, &shown.to_lowercase(), &format!(" {code} ")] {
            assert_eq!(typed(text), code);
        }
    }

    #[test]
    fn stranger_has_an_address_and_no_permissions() {
        let mapped: IpAddr = "::ffff:10.0.0.1".parse().expect("an address");
        let scope = stranger(Some(mapped));
        assert_eq!(&*scope.actor, "10.0.0.1");
        assert_eq!(scope.permissions, Permissions::default());
    }
}
