//! Users: people with roles.

use tidemill_api::{
    Kind as _,
    v1::{self, ExternalIdentity, Grant, Role, User, resource::Spec},
};
use tidemill_flow::code;
use tidemill_rows::table::ResourceId;
use tidemill_types::{Permissions, TenantId, account};

use super::{
    Change, Problems, Reference, Resource, Resources, account_name, grant, id, role::ADMIN,
    service_account::require_all_components,
};
use crate::{DecideError, Rejection, catalog::SYSTEM, write_buffer::Damage};

/// Stands for the kind of an identity. Real kinds have the numbers of their fields in `Resource.spec`, from 100.
const IDENTITY: u16 = 0;

/// While a tenant other than `default` has a user with this name, all its other accounts count as disabled. Only
/// `RecoverAdmin` creates this user. One row decides, because the accounts of a tenant may not fit into one log entry.
pub const TAKEOVER: &str = "tidemill-takeover";

impl Resource for User {
    fn copy_server_fields(&mut self, from: &Self) {
        self.password_hash = from.password_hash.clone();
        self.password_permissions
            .clone_from(&from.password_permissions);
        self.password_limit_known = from.password_limit_known;
        self.identity.clone_from(&from.identity);
    }

    fn hide_secrets(&mut self) {
        self.password_hash.clear();
        // Says nothing to callers: `whoami` and `access check` show what the password gives.
        self.password_limit_known = false;
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/user/displayName", &self.display_name);
        grant::validate("/user/grants", &self.grants, problems);
    }

    fn references(&self) -> Vec<Reference> {
        let mut references = grant::references("/user/grants", &self.grants);
        if let Some(identity) = &self.identity {
            references.extend(grant::references("/user/identity/grants", &identity.grants));
            // Not a resource, but the index of references then finds the user of an identity.
            references.push(Reference {
                to: identity_id(&identity.issuer, &identity.subject),
                kind: "identity",
                pointer: "/user/identity".to_owned(),
                is_built_in: true,
            });
        }
        references
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if change.before.is_none() {
            account_name::check(change.name)?;
        }
        if change.before.is_none() && account(change.name).is_some() {
            let message =
                "must not begin with `user:` or `service:`: other accounts have such names in REST";
            let mut problems = Problems::default();
            problems.error("/name", code::INVALID_VALUE, message);
            return Err(Rejection::InvalidDocument(problems.0).into());
        }
        if change.before.is_none() && change.name == "me" {
            let reason =
                "must not be `me`, because /api/v1/users/me is the caller: choose another name";
            return Err(Rejection::invalid("/name", reason).into());
        }
        if change.before.is_none() && change.name == TAKEOVER && &*change.scope.actor != SYSTEM {
            let reason = "is reserved for `tidemill tenant admin`: choose another name";
            return Err(Rejection::invalid("/name", reason).into());
        }
        require_all_components(change.scope, change.resources)?;
        let [before, after]: [Vec<Grant>; 2] = [change.before, change.after]
            .map(|user| user.into_iter().flat_map(grants).cloned().collect());
        // People with grants for some environments choose their password and their name too.
        let is_own = account(&change.scope.actor) == Some((User::INFO.name, change.name));
        let own = (is_own && before == after).then(|| change.scope.for_own_account());
        let scope = own.as_ref().unwrap_or(change.scope);
        grant::require(scope, &before, &after, change.resources)?;
        keep_administrator(change.name, [change.before, change.after], change.resources)
    }
}

/// Rejects a change of a user that would leave the tenant without an administrator.
pub(crate) fn keep_administrator(
    name: &str,
    [before, after]: [Option<&User>; 2],
    resources: Resources<'_>,
) -> Result<(), DecideError> {
    let is_demoted = before.is_some_and(is_admin) && !after.is_some_and(is_admin);
    if is_demoted && !has_other_admin(name, resources)? {
        return Err(Rejection::LastAdministrator(name.to_owned()).into());
    }
    Ok(())
}

/// Returns whether a [takeover](TAKEOVER) of the tenant locks this account out.
pub(super) fn is_locked_out(
    account: &ResourceId,
    resources: Resources<'_>,
) -> Result<bool, Damage> {
    let takeover = id::<User>(TAKEOVER);
    Ok(resources.tenant() != TenantId::DEFAULT
        && *account != takeover
        && resources.stored(&takeover)?.is_some())
}

/// Rejects the login of a user whom a [takeover](TAKEOVER) locks out.
pub(crate) fn check_login(name: &str, resources: Resources<'_>) -> Result<(), DecideError> {
    if is_locked_out(&id::<User>(name), resources)? {
        let reason = "is not possible while the operators of the cluster have taken over this tenant: ask them to give it back";
        return Err(Rejection::invalid("login", reason).into());
    }
    Ok(())
}

/// Rejects a login whose limited password would end the roles of groups of a user with more permissions. The caller who has set
/// the password may not change this user.
pub(crate) fn check_limit(
    user: &User,
    limit: &[String],
    resources: Resources<'_>,
) -> Result<(), DecideError> {
    if limit.is_empty() {
        return Ok(());
    }
    let held: Vec<Grant> = grants(user).cloned().collect();
    if super::role::permissions(limit).contains(grant::permissions(&held, resources)?) {
        return Ok(());
    }
    let reason = "was set by somebody with fewer permissions than this user has now: log in by single sign-on, or ask an \
                  administrator for an invitation";
    Err(Rejection::invalid("password", reason).into())
}

/// Removes the identity from the document of a user, and returns it. A client may name a person, but only a login connects one.
pub fn take_identity(spec: &mut Spec) -> Option<ExternalIdentity> {
    match spec {
        Spec::User(user) => user.identity.take(),
        _ => None,
    }
}

/// Returns whether `asked` has a role or an environment that the user's own grants do not cover. The roles of groups do not
/// count, because they can end.
#[must_use]
pub fn would_gain(user: &User, asked: &[Grant]) -> bool {
    let covers = |held: &Grant, new: &Grant| {
        let is_held = |name: &String| held.environments.contains(name);
        let is_within = !new.environments.is_empty() && new.environments.iter().all(is_held);
        (held.role == ADMIN || held.role == new.role) && (held.environments.is_empty() || is_within)
    };
    asked
        .iter()
        .any(|new| !user.grants.iter().any(|held| covers(held, new)))
}

/// Fails if a document would give a role to a person other than `named`. People may choose their name at the provider
/// of single sign-on, so somebody may have taken that of a future administrator. Earlier roles prove nothing: somebody with
/// fewer permissions may have given them.
///
/// `named` must have the subject and no issuer. Answers always have both, so a caller cannot confirm the person by
/// sending back a document, and neither by naming its revision.
pub(crate) fn require_same_person(
    resources: Resources<'_>,
    asked: &v1::Resource,
    named: Option<ExternalIdentity>,
) -> Result<(), DecideError> {
    let Some(Spec::User(after)) = &asked.spec else {
        return Ok(());
    };
    let name = &asked.name;
    let gaining = resources
        .get::<User>(name)?
        .filter(|user| would_gain(user, &after.grants));
    let Some(person) = gaining.and_then(|user| user.identity) else {
        return Ok(());
    };
    if named.is_some_and(|named| named.issuer.is_empty() && named.subject == person.subject) {
        return Ok(());
    }
    let reason = format!(
        "must name the person who already logs in as {name} by single sign-on, because people may choose their name there. \
         Look up the id of the person whom you mean at the provider, and send `identity: {{subject: ID}}`, without `issuer`, \
         with `tidemill apply`"
    );
    Err(Rejection::invalid("/user/identity", reason).into())
}

/// Returns all roles of a user: its own, and those that its groups at the provider of single sign-on give.
pub fn grants(user: &User) -> impl Iterator<Item = &Grant> {
    let of_groups = user.identity.iter().flat_map(|identity| &identity.grants);
    let others = of_groups.filter(move |grant| !user.grants.contains(grant));
    user.grants.iter().chain(others)
}

/// Returns the permissions to which logins with the password of a user are limited. Empty means no limit.
///
/// Passwords from releases before level 7 do not say what the account could give that has set them. It may have been an
/// administrator who could only change accounts of the tenant. So these passwords give nothing that concerns the cluster or
/// other tenants, even if the user has got such permissions since.
#[must_use]
pub fn password_limit(user: &User, tenant: TenantId) -> Vec<String> {
    let is_known = user.password_limit_known || !user.password_permissions.is_empty();
    if is_known || user.password_hash.is_empty() || tenant != TenantId::DEFAULT {
        return user.password_permissions.clone();
    }
    // Accounts of all other tenants have only such permissions.
    let within_tenant = Permissions::of_tenant(TenantId(1));
    within_tenant.names().map(str::to_owned).collect()
}

/// Returns the id under which the references contain a person at a provider. Exactly one user of a tenant can refer to
/// it.
#[must_use]
pub fn identity_id(issuer: &str, subject: &str) -> ResourceId {
    ResourceId {
        kind: IDENTITY,
        // An issuer is a URL, so it contains no space.
        name: format!("{issuer} {subject}"),
    }
}

fn is_admin(user: &User) -> bool {
    !user.disabled && grants(user).any(|grant| grant.role == ADMIN && grant.environments.is_empty())
}

fn has_other_admin(name: &str, resources: Resources<'_>) -> Result<bool, Damage> {
    let with_role = resources.users_of(&id::<Role>(ADMIN), usize::MAX)?;
    // Service accounts do not count, because nobody can sign in as one.
    let others = with_role
        .iter()
        .filter(|other| other.kind == User::INFO.number && other.name != name);
    for other in others {
        if resources
            .get::<User>(&other.name)?
            .is_some_and(|user| is_admin(&user))
        {
            return Ok(true);
        }
    }
    Ok(false)
}
