//! Passwords of users, and the temporary tokens that users get for them.

use bytes::Bytes;
use tidemill_api::{
    Kind as _,
    v1::{Resource, SetPasswordRequest, Token, User, resource::Spec},
};
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::ResourceId,
};
use tidemill_types::{
    Scope, TenantId, Timestamp, account_name, level::Feature, limits::TEMPORARY_TOKENS_MAX,
};

use super::{check_revision, check_rules, timestamp};
use crate::{
    DecideError, Rejection,
    catalog::{Catalog, SYSTEM, fingerprint},
    command::CatalogReply,
    resource::{self, Resources, TokenOrigin, id, token_origin, user::keep_administrator},
    write_buffer::{Damage, Rows},
};

impl Catalog {
    /// Sets the password of a user, and ends the user's logins.
    pub(in crate::catalog) fn set_password(
        &mut self,
        scope: &Scope,
        request: SetPasswordRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let SetPasswordRequest {
            user,
            password: _,
            request_id,
            hash,
            expected_revision,
            login,
        } = request;
        // The salt follows from the request id, so a repeated request has the same hash.
        let parts: [&[u8]; 3] = [user.as_bytes(), &expected_revision.to_be_bytes(), &hash];
        let fingerprint = fingerprint("set password", &parts);
        if let Some(reply) = self.repeated(scope, &request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let id = id::<User>(&user);
        let Some(before) = resources.stored(&id)? else {
            return Err(Rejection::ResourceNotFound {
                kind: User::INFO.name,
                name: id.name,
            }
            .into());
        };
        check_revision(expected_revision, before.revision)?;
        // The user may get more permissions later. Somebody who could not give them must not get them with the password.
        let account = account_name(User::INFO.name, &id.name).unwrap_or_default();
        let limit = resource::limit_of_login(scope, &account, &login, resources)?;
        if !limit.is_empty() && self.level < Feature::LimitedPasswords.level() {
            let reason = "cannot be set yet, because a node has an older release: upgrade all nodes, or let somebody \
                          with all permissions of the tenant set it";
            return Err(Rejection::invalid("password", reason).into());
        }
        // The person at the provider may only have taken the name of the one who gets this password. A limited password
        // could not connect again.
        let is_invited = resources
            .get::<Token>(&login)?
            .is_some_and(|it| it.invitation);
        let is_handed_over = limit.is_empty() && (is_invited || *scope.actor != *account);
        let is_replaced =
            matches!(&before.spec, Some(Spec::User(user)) if !user.password_hash.is_empty());
        let mut after = before.clone();
        replace_password(&mut after, hash, limit, scope, resources);
        // The password gives all permissions of the user, so the caller must have them.
        let change = [Some(&before), Some(&after)];
        check_rules(scope, resources, change, &[])?;
        // Whoever had the old password, or a login, may have connected their own account at the provider.
        // The identity stays. Otherwise, its next login would create a second user, even if this one is disabled.
        if (is_replaced || is_handed_over)
            && let Some(Spec::User(user)) = &mut after.spec
            && let Some(identity) = &mut user.identity
        {
            (identity.disconnected, identity.grants) = (true, Vec::new());
            let stored = before.spec.as_ref().and_then(User::of);
            keep_administrator(&id.name, [stored, Some(&*user)], resources)?;
        }
        for login in temporary_tokens(resources, &id)? {
            self.write_resource(scope, &request_id, Some(&login), None, rows)?;
        }
        self.write_resource(scope, &request_id, Some(&before), Some(after), rows)?;
        let reply = CatalogReply::changed(true);
        self.remember(scope, &request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Deletes the temporary tokens that a new one replaces: those of the same account that have ended, earlier invitations,
    /// and those of an [origin](TokenOrigin) that would have more than [`TEMPORARY_TOKENS_MAX`].
    pub(super) fn end_old_tokens(
        &mut self,
        scope: &Scope,
        created: &Resource,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if !is_temporary(created) {
            return Ok(());
        }
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let mut old = Vec::new();
        for account in resource::references(created) {
            old.extend(temporary_tokens(resources, &account.to)?);
        }
        let end = |token: &Resource| resource::token_end(token).unwrap_or(Timestamp::MAX);
        let is_over = |token: &Resource| {
            end(token) <= resources.now() || (is_invitation(created) && is_invitation(token))
        };
        let (mut replaced, mut valid): (Vec<_>, Vec<_>) = old.into_iter().partition(is_over);
        valid.sort_by_key(end);
        // A change can give a token another origin, so each origin may have too many.
        for origin in TokenOrigin::ALL {
            let of_origin = valid.iter().filter(|token| token_origin(token) == origin);
            let count = of_origin.clone().count() + usize::from(token_origin(created) == origin);
            replaced.extend(
                of_origin
                    .take(count.saturating_sub(TEMPORARY_TOKENS_MAX))
                    .cloned(),
            );
        }
        for token in &replaced {
            self.write_resource(scope, request_id, Some(token), None, rows)?;
        }
        Ok(())
    }

    /// Records failed attempts to log in as a user.
    pub(in crate::catalog) fn logins_failed(&mut self, tenant: TenantId, user: &str, count: u64) {
        self.writes.record(&NewRecord {
            tenant,
            detail: user,
            number: count,
            ..NewRecord::of(kind::LOGIN_FAILED, SYSTEM)
        });
    }
}

/// Replaces the hash of a user's password, and the permissions to which it is limited. Without a hash, the user cannot
/// log in.
pub(super) fn replace_password(
    user: &mut Resource,
    hash: Bytes,
    limit: Vec<String>,
    scope: &Scope,
    resources: Resources<'_>,
) {
    if let Some(Spec::User(user)) = &mut user.spec {
        user.password_hash = hash;
        user.password_permissions = limit;
        user.password_limit_known = true;
    }
    user.revision += 1;
    user.updated_at = Some(timestamp(resources.now()));
    user.updated_by = scope.actor.to_string();
}

fn temporary_tokens(
    resources: Resources<'_>,
    account: &ResourceId,
) -> Result<Vec<Resource>, Damage> {
    let mut tokens = Vec::new();
    for part in resources.users_of(account, usize::MAX)? {
        tokens.extend(resources.stored(&part)?.filter(is_temporary));
    }
    Ok(tokens)
}

fn is_temporary(resource: &Resource) -> bool {
    matches!(&resource.spec, Some(Spec::Token(token)) if token.temporary)
}

fn is_invitation(resource: &Resource) -> bool {
    matches!(&resource.spec, Some(Spec::Token(token)) if token.invitation)
}
