//! Lets users log in with a password: each login creates a temporary token.
//!
//! The leader of the catalog checks all passwords, so that it sees every failed login. `guesses.rs` has the rules for
//! further attempts.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemill_core::{
    command::{AdmitPerson, CatalogCommand},
    resource::password_limit,
};
use tidemill_leader::{
    actor::AskError,
    checks::CheckResult,
    peer::PeerCall,
    status::{DOMAIN, grpc_code},
};
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    peer::v1::{LogInRequest, LogInResponse},
    v1::{ApplyResourceRequest, ExternalIdentity, Resource, Token, User, token::Owner},
};
use tidemill_types::{
    ErrorClass, Scope, TenantId,
    address::network,
    token::{TokenKind, TokenText},
};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{rows::committed_user, table::TokenHash};
use crate::Node;

/// How long the login of a program lasts if it sends no request, in milliseconds.
pub const LOGIN_MS: u64 = HOUR_MS * 12;
const HOUR_MS: u64 = 60 * 60 * 1_000;
const DAY_MS: u64 = HOUR_MS * 24;
/// The journal gets one record about the failed logins of a user in this time, so that strangers cannot fill it.
const RECORDED_EVERY: Duration = Duration::from_secs(60);

/// How long a temporary token works.
#[derive(Clone, Copy, Debug)]
pub struct Lifetime {
    ms: u64,
    /// Maximum time without a request. 0 means no limit.
    idle_ms: u64,
}

impl Lifetime {
    /// The login of a client of the Open Integration Hub. Such clients expect that each request prolongs it.
    pub const PROGRAM: Self = Self {
        ms: DAY_MS * 7,
        idle_ms: LOGIN_MS,
    };
    /// The login of a person with a browser.
    pub const BROWSER: Self = Self {
        ms: DAY_MS * 7,
        idle_ms: HOUR_MS * 12,
    };
    /// The login of a command line.
    pub const COMMAND_LINE: Self = Self {
        ms: DAY_MS * 90,
        idle_ms: DAY_MS * 30,
    };
    /// The link with which a user chooses a password.
    pub const INVITATION: Self = Self {
        ms: HOUR_MS,
        idle_ms: 0,
    };

    /// Returns a temporary token that begins now. It has no owner and no hash yet.
    pub fn token(self) -> Token {
        Token {
            expires_at: Some(convert::timestamp(clock::corrected().plus_millis(self.ms))),
            idle_ms: self.idle_ms,
            temporary: true,
            ..Token::default()
        }
    }

    pub const fn seconds(self) -> u64 {
        self.ms / 1_000
    }
}

/// Returns a new name for the token of a login.
pub fn new_name() -> String {
    format!("login-{:024x}", rand::random::<u128>() >> 32)
}

/// Checks a password and creates a token. Returns the name and the text of the token. Works on every node.
pub async fn log_in(
    node: &Arc<Node>,
    user: String,
    password: String,
    address: IpAddr,
    lifetime: Lifetime,
) -> Result<(String, TokenText), Status> {
    let text = TokenText::new(TokenKind::Login, rand::random());
    let token_name = new_name();
    let token = Token {
        hash: TokenHash::of(text.expose()).to_bytes(),
        last_four: text.last_four().to_owned(),
        ..lifetime.token()
    };
    let request = LogInRequest {
        user,
        password,
        address: network(address).to_string(),
        token_name: token_name.clone(),
        token: Some(token),
    };
    let answer = request.ask_catalog(node).await?;
    let wait = Duration::from_millis(answer.retry_after_ms);
    if answer.accepted {
        Ok((token_name, text))
    } else if answer.busy {
        Err(later(wait, "too many people are logging in"))
    } else {
        Err(refused(wait))
    }
}

/// Returns the error for a login that has failed, or for one that came too early.
pub(super) fn refused(wait: Duration) -> Status {
    let mut details = ErrorDetails::new();
    if wait.is_zero() {
        details.set_error_info("TM0120", DOMAIN, HashMap::new());
        let message = "the user name or the password is wrong, or the user is disabled";
        return Status::with_error_details(grpc_code(ErrorClass::NotSignedIn), message, details);
    }
    later(wait, "too many logins have failed")
}

/// Returns the error for somebody who must wait, with the reason.
pub(super) fn later(wait: Duration, reason: &str) -> Status {
    let mut details = ErrorDetails::with_error_info("TM0121", DOMAIN, HashMap::new());
    details.set_retry_info(Some(wait));
    let seconds = wait.as_millis().div_ceil(1_000);
    let message = format!("{reason}: try again in {seconds} s");
    Status::with_error_details(grpc_code(ErrorClass::Overloaded), message, details)
}

impl PeerCall<Node> for LogInRequest {
    /// Checks a password and creates the token.
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<LogInResponse> {
        let LogInRequest {
            user,
            password,
            address,
            token_name,
            token,
        } = self;
        let (tenant, user, account) = {
            let table = node.access.table();
            let (tenant, user) = table.tenant_and_user(&user);
            // All spellings of a name share their limits, unless they are the names of different users.
            let account = match table.has_account(tenant, &format!("user:{user}")) {
                true => format!("{tenant} {user}"),
                false => format!("{tenant} {}", user.to_lowercase()),
            };
            (tenant, user.to_owned(), account)
        };
        let guesses = &node.access.guesses;
        let guesser = guesses.guesser(&account, &address);
        let too_early = || {
            let wait = guesses.wait(guesser, Instant::now())?;
            let wait = wait.as_millis().try_into().unwrap_or(u64::MAX);
            Some(LogInResponse {
                retry_after_ms: wait.max(1),
                ..LogInResponse::default()
            })
        };
        // An attempt that comes too early must not take the turn of another one.
        if let Some(refused) = too_early() {
            return Ok(refused);
        }
        // Strangers cannot take the turns of people who have logged in before.
        let hashing = &node.access.hashing;
        let turn = if guesses.knows(guesser) {
            hashing.turn_of(tenant, account).await
        } else {
            hashing.turn_at(&address).await
        };
        let turn = match turn {
            Err(AskError::Overloaded { retry_after_ms }) => {
                return Ok(LogInResponse {
                    retry_after_ms,
                    busy: true,
                    ..LogInResponse::default()
                });
            }
            turn => turn?,
        };
        // Many attempts at once would all have been in time.
        if let Some(refused) = too_early() {
            return Ok(refused);
        }
        let found = committed_user(&node.catalog, tenant, &user).await?;
        let is_known = found.is_some();
        let (user, account) = found.unwrap_or_default();
        let hash = account.password_hash.clone();
        let is_right = turn.matches(password, hash.clone()).await? && !account.disabled;
        // The table may not know a new user yet, whose success must not clear the failures of another.
        let own = || guesses.guesser(&format!("{tenant} {user}"), &address);
        guesses.note(
            if is_right { own() } else { guesser },
            is_right,
            Instant::now(),
        );
        if !is_right {
            if is_known {
                record(node, (tenant, user));
            }
            return Ok(LogInResponse::default());
        }
        // Before the token exists, so that no node knows the token together with these roles.
        end_roles_of_groups(node, tenant, &account, &token_name).await?;
        let scope = Scope {
            tenant,
            actor: format!("user:{user}").into(),
            ..Scope::open()
        };
        let token = Token {
            owner: Some(Owner::User(user.clone())),
            permissions: password_limit(&account, tenant),
            ..token.unwrap_or_default()
        };
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: token_name.clone(),
                spec: Some(token.into()),
                ..Resource::default()
            }),
            request_id: token_name,
            create_only: true,
            expected_revision: 0,
        };
        let command = CatalogCommand::ApplyResource { scope, request };
        node.catalog.ask(command).await?;
        // If the password has just changed, the old one must not give a token any more. Nobody gets the text of this one.
        let now = committed_user(&node.catalog, tenant, &user).await?;
        Ok(LogInResponse {
            accepted: now.is_some_and(|(_, account)| account.password_hash == hash),
            ..LogInResponse::default()
        })
    }
}

/// Removes the roles that a user has from groups at the provider of single sign-on, until the next login there.
///
/// Only the provider knows whether the person is still in these groups. A limit on the new token would not do: it lists
/// permissions and no environments, and the user's next password would inherit it.
async fn end_roles_of_groups(
    node: &Arc<Node>,
    tenant: TenantId,
    user: &User,
    request_id: &str,
) -> Result<(), AskError> {
    let Some(identity) = user.identity.as_ref().filter(|it| !it.grants.is_empty()) else {
        return Ok(());
    };
    let tenant = node.access.table().tenant_name(tenant);
    // Without roles, this command creates no user. The last administrator stays one.
    let command = CatalogCommand::AdmitPerson(AdmitPerson {
        tenant,
        identity: ExternalIdentity {
            grants: Vec::new(),
            ..identity.clone()
        },
        connect: None,
        login: None,
        limit: user.password_permissions.clone(),
        name: String::new(),
        display_name: String::new(),
        request_id: request_id.to_owned(),
    });
    node.catalog.ask(command).await?;
    Ok(())
}

/// Counts a failed login for the journal.
fn record(node: &Arc<Node>, account: (TenantId, String)) {
    if !node.access.failed_logins.count(&account) {
        return;
    }
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let wait = sleep(RECORDED_EVERY);
        node.shutdown.run_until_cancelled(wait).await;
        let count = node.access.failed_logins.take(&account);
        let (tenant, user) = account;
        let command = CatalogCommand::LoginsFailed {
            tenant,
            user,
            count,
        };
        if let Err(error) = node.catalog.ask(command).await {
            tracing::warn!(%error, count, "failed logins are missing in the journal");
        }
    });
}

/// The failed logins that are not in the journal yet, by user.
#[derive(Default)]
pub(super) struct FailedLogins(Mutex<HashMap<(TenantId, String), u64>>);

impl FailedLogins {
    /// Counts a failure of a user. Returns true if it is the first one since the last record.
    fn count(&self, account: &(TenantId, String)) -> bool {
        let unrecorded = self.0.lock();
        let mut unrecorded = unrecorded.unwrap_or_else(PoisonError::into_inner);
        let count = unrecorded.entry(account.clone()).or_default();
        *count += 1;
        *count == 1
    }

    fn take(&self, account: &(TenantId, String)) -> u64 {
        let unrecorded = self.0.lock();
        let mut unrecorded = unrecorded.unwrap_or_else(PoisonError::into_inner);
        unrecorded.remove(account).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn failures_of_a_user_share_one_record() {
        let failed = FailedLogins::default();
        let account = (TenantId(7), "ada".to_owned());
        assert!(failed.count(&account));
        assert!(!failed.count(&account));
        assert_eq!(failed.take(&account), 2);
        assert!(failed.count(&account));
    }

    #[test]
    fn rejected_login_says_when_to_try_again() {
        assert_eq!(refused(Duration::ZERO).code(), Code::Unauthenticated);
        let status = refused(Duration::from_secs(4));
        assert_eq!(status.code(), Code::ResourceExhausted);
        let retry = status.get_details_retry_info().expect("a time");
        assert_eq!(retry.retry_delay, Some(Duration::from_secs(4)));
    }
}
