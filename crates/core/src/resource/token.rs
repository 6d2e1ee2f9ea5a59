//! Tokens, with which users and programs sign in. A token belongs to an account, and is deleted with it.

use tidemill_api::{
    Kind as _,
    v1::{self, Grant, ServiceAccount, Token, User, token::Owner},
};
use tidemill_flow::code;
use tidemill_types::{Permissions, Scope, Timestamp, account_name, limits::ACCOUNT_TOKENS_MAX};

use super::{
    Change, Problems, Reference, Resource, Resources, grant, role,
    service_account::require_all_components, user,
};
use crate::{DecideError, Rejection, write_buffer::Damage};

/// Length of a SHA-256.
const HASH_BYTES: usize = 32;
/// The end of the year 9999, which is the latest time that the JSON of a message can express.
const SECONDS_MAX: i64 = 253_402_300_799;

impl Resource for Token {
    const IS_PART: bool = true;

    fn copy_server_fields(&mut self, from: &Self) {
        self.hash = from.hash.clone();
        self.last_four.clone_from(&from.last_four);
        self.idle_ms = from.idle_ms;
        self.last_used_at = from.last_used_at;
        self.invitation = from.invitation;
        self.temporary |= from.temporary;
        // Otherwise a document that omits the end would make the token endless.
        if self.expires_at.is_none() {
            self.expires_at = from.expires_at;
        }
    }

    fn hide_secrets(&mut self) {
        self.hash.clear();
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/token/description", &self.description);
        role::validate_permissions("/token/permissions", &self.permissions, problems);
        if self.owner.is_none() {
            let message = "a token needs an owner: `user` or `serviceAccount`";
            problems.error("/token", code::MISSING, message);
        }
        if self.invitation && !matches!(self.owner, Some(Owner::User(_))) {
            let message = "only users can have invitations";
            problems.error("/token/invitation", code::CONFLICT, message);
        }
        let is_valid = |at: &prost_types::Timestamp| {
            (0..=SECONDS_MAX).contains(&at.seconds) && (0..1_000_000_000).contains(&at.nanos)
        };
        if !self.expires_at.as_ref().is_none_or(is_valid) {
            let message = "must be a time before the year 10000";
            problems.error("/token/expiresAt", code::OUT_OF_RANGE, message);
        }
    }

    fn references(&self) -> Vec<Reference> {
        match &self.owner {
            Some(Owner::User(name)) => vec![Reference::to::<User>(name, "/token/user")],
            Some(Owner::ServiceAccount(name)) => {
                vec![Reference::to::<ServiceAccount>(
                    name,
                    "/token/serviceAccount",
                )]
            }
            None => Vec::new(),
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if let Some(token) = change.before {
            require_control(token, change)?;
        }
        let Some(token) = change.after else {
            return Ok(());
        };
        if let Some(before) = change.before {
            check_no_gain(before, token)?;
        }
        if !belongs_to(token, &change.scope.actor) {
            require_all_components(change.scope, change.resources)?;
        } else if let (None, Some(Owner::User(name))) = (change.before, &token.owner) {
            // A login has no token yet with which the takeover could reject it.
            user::check_login(name, change.resources)?;
        }
        // Clients cannot set the hash, so it is missing unless `CreateToken` sent the command.
        if token.hash.len() != HASH_BYTES {
            let reason = "does not exist yet: create it with `tidemill token create`";
            return Err(Rejection::invalid("/token", reason).into());
        }
        let expires_at = token.expires_at.as_ref();
        let is_new = change
            .before
            .is_none_or(|before| before.expires_at.as_ref() != expires_at);
        // A token that has expired can still get another description.
        if is_new && expires_at.is_some_and(|at| micros(at) <= change.resources.now()) {
            let reason = "is in the past; to revoke a token, delete it";
            return Err(Rejection::invalid("/token/expiresAt", reason).into());
        }
        let before = change.before.and_then(|before| before.expires_at.as_ref());
        if token.invitation && before.is_some() && expires_at.map(micros) > before.map(micros) {
            let reason = "cannot be later for an invitation: invite the user again";
            return Err(Rejection::invalid("/token/expiresAt", reason).into());
        }
        check_number(token, change)?;
        // Otherwise a token with few permissions could create one with many.
        let of_owner = owner_permissions(token, change.resources)?;
        let scope = &creator(change.scope, token);
        role::require(scope, permissions(token, of_owner))?;
        // The owner may get more permissions later. The token must not have them if its creator could not give them.
        let before = change.before;
        let was_unlimited = before.is_some_and(|before| before.permissions.is_empty());
        if token.permissions.is_empty() && !was_unlimited && !limit_of_creator(scope).is_empty() {
            let reason =
                "must stay limited, because you have fewer permissions than the owner can get";
            return Err(Rejection::invalid("/token/permissions", reason).into());
        }
        let known = before.map_or(&[][..], |before| &before.permissions);
        let mut new = token.permissions.iter();
        let not_held = new.find(|name| !known.contains(name) && !scope.has(name));
        if let Some(permission) = not_held.and_then(|name| Permissions::named(name)) {
            role::require(scope, permission)?;
        }
        // The user chooses a password with it, and then has all permissions. So the invitation needs all of them too.
        if token.invitation && !permissions(token, of_owner).contains(of_owner) {
            let message = "an invitation cannot have fewer permissions than its user";
            return Err(Rejection::invalid("/token/permissions", message).into());
        }
        // Even a limited token acts as its account: it sees the account's private flows, and records name the account.
        require_control(token, change)?;
        Ok(())
    }
}

/// Checks that a token keeps its account and gains no permissions. A document names a token only by its name. Somebody
/// with few permissions may have taken this name first, and then knows the text of the token.
fn check_no_gain(before: &Token, after: &Token) -> Result<(), Rejection> {
    if before.owner != after.owner {
        let reason = "cannot move to another account, because somebody else may know its text: create another token";
        return Err(Rejection::invalid("/token", reason));
    }
    if !permissions(before, Permissions::ALL).contains(permissions(after, Permissions::ALL)) {
        let reason = "cannot grow or be left out, because somebody else may know the text of the token: keep the list, or \
                      create another token";
        return Err(Rejection::invalid("/token/permissions", reason));
    }
    Ok(())
}

/// Returns the scope that counts when the caller creates, changes or deletes this token.
#[must_use]
pub fn creator(caller: &Scope, token: &Token) -> Scope {
    if belongs_to(token, &caller.actor) {
        caller.for_own_account()
    } else {
        caller.clone()
    }
}

/// Returns what a new token is limited to if its creator does not choose it. A creator who has all permissions of the
/// tenant gives all of them, also those that the owner gets later. Others give only what they have now.
#[must_use]
pub fn limit_of_creator(creator: &Scope) -> Vec<String> {
    let possible = Permissions::of_tenant(creator.tenant);
    if possible.names().all(|name| creator.has(name)) {
        return Vec::new();
    }
    let given = creator.permissions.limited_to(possible);
    given.names().map(str::to_owned).collect()
}

/// Returns what a new password or login of an account is limited to. Empty means no limit.
///
/// `login` is the name of the caller's token, if that comes from a login or an invitation. Callers who give it to
/// themselves pass on the limit of this token, also for permissions that they get later. For others, the result is
/// [`limit_of_creator`].
pub(crate) fn limit_of_login(
    creator: &Scope,
    account: &str,
    login: &str,
    resources: Resources<'_>,
) -> Result<Vec<String>, DecideError> {
    if *creator.actor != *account {
        return Ok(limit_of_creator(creator));
    }
    if login.is_empty() {
        return Ok(limit_of_creator(&creator.for_own_account()));
    }
    match resources.get::<Token>(login)? {
        Some(token) if belongs_to(&token, account) => Ok(token.permissions),
        _ => Err(Rejection::invalid("login", "has ended in the meantime: log in again").into()),
    }
}

/// Checks that the caller may create, change or delete a token. This needs as many permissions as the token's account
/// has, as a change of the account does. For the caller's own tokens, those of the token are enough: everybody can log
/// out.
fn require_control(token: &Token, change: &Change<'_, Token>) -> Result<(), DecideError> {
    let of_owner = owner_permissions(token, change.resources)?;
    let needed = if belongs_to(token, &change.scope.actor) {
        permissions(token, of_owner)
    } else {
        of_owner
    };
    let what = "create, change or delete a token of an account with more permissions";
    Ok(role::require_as_much(
        &creator(change.scope, token),
        needed,
        what,
    )?)
}

/// Returns whether a token belongs to this account, which has its name from the journal, such as `user:ada`.
fn belongs_to(token: &Token, account: &str) -> bool {
    let owner = match &token.owner {
        Some(Owner::User(name)) => account_name(User::INFO.name, name),
        Some(Owner::ServiceAccount(name)) => account_name(ServiceAccount::INFO.name, name),
        None => None,
    };
    owner.as_deref() == Some(account)
}

/// Returns whether a token is a login that this account has made itself, with all of its permissions.
#[must_use]
pub fn is_full_login(resource: &v1::Resource, account: &str) -> bool {
    origin(resource) == Origin::Login && resource.updated_by == account
}

/// Where a temporary token comes from. Tokens of different origins never replace each other. Otherwise, somebody else
/// could end the logins of a user by creating many tokens.
#[derive(PartialEq, Eq)]
pub(crate) enum Origin {
    /// A login of the account itself.
    Login,
    /// The same, but limited: somebody else may know the password.
    LimitedLogin,
    /// Another account has created the token.
    Other,
}

impl Origin {
    pub(crate) const ALL: [Self; 3] = [Self::Login, Self::LimitedLogin, Self::Other];
}

pub(crate) fn origin(resource: &v1::Resource) -> Origin {
    match &resource.spec {
        Some(v1::resource::Spec::Token(token)) if belongs_to(token, &resource.updated_by) => {
            if token.permissions.is_empty() {
                Origin::Login
            } else {
                Origin::LimitedLogin
            }
        }
        _ => Origin::Other,
    }
}

/// Checks that the account can get one more token. It always gets new temporary ones, because they replace older ones.
fn check_number(token: &Token, change: &Change<'_, Token>) -> Result<(), DecideError> {
    let is_counted = change.before.map_or(!token.temporary, |before| {
        before.temporary != token.temporary
    });
    if !is_counted {
        return Ok(());
    }
    for account in token.references() {
        let tokens = change.resources.users_of(&account.to, ACCOUNT_TOKENS_MAX)?;
        if tokens.len() >= ACCOUNT_TOKENS_MAX {
            return Err(Rejection::LimitReached {
                what: "the number of the account's tokens",
                limit: ACCOUNT_TOKENS_MAX as u64,
            }
            .into());
        }
    }
    Ok(())
}

/// Returns the permissions of a token, whose owner has the permissions `of_owner`.
#[must_use]
pub fn permissions(token: &Token, of_owner: Permissions) -> Permissions {
    if token.permissions.is_empty() {
        of_owner
    } else {
        of_owner.limited_to(role::permissions(&token.permissions))
    }
}

/// Returns when a token stops to work if nobody uses it any more. Returns `None` if it works for ever, or if the resource
/// is no token.
#[must_use]
pub fn end(resource: &v1::Resource) -> Option<Timestamp> {
    let token = Token::of(resource.spec.as_ref()?)?;
    let used_at = token.last_used_at.or(resource.created_at);
    let used_at = used_at.filter(|_| token.idle_ms > 0);
    let idle_until = used_at.map(|at| micros(&at).plus_millis(token.idle_ms));
    let expires_at = token.expires_at.as_ref().map(micros);
    idle_until.into_iter().chain(expires_at).min()
}

/// Returns the permissions of a token's account.
fn owner_permissions(token: &Token, resources: Resources<'_>) -> Result<Permissions, Damage> {
    grant::permissions(&owner_grants(token, resources)?, resources)
}

fn owner_grants(token: &Token, resources: Resources<'_>) -> Result<Vec<Grant>, Damage> {
    let grants = match &token.owner {
        Some(Owner::User(name)) => resources
            .get::<User>(name)?
            .map(|user| user::grants(&user).cloned().collect()),
        Some(Owner::ServiceAccount(name)) => resources
            .get::<ServiceAccount>(name)?
            .map(|account| account.grants),
        None => None,
    };
    Ok(grants.unwrap_or_default())
}

/// Converts a time of the API.
pub fn micros(at: &prost_types::Timestamp) -> Timestamp {
    let micros = at.seconds.saturating_mul(1_000_000);
    Timestamp(micros.saturating_add(i64::from(at.nanos) / 1_000))
}
