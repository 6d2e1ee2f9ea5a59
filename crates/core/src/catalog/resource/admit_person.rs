//! `AdmitPerson`: finds or creates the user of a person who logs in by single sign-on.

use tidemill_api::{
    Kind as _,
    v1::{ExternalIdentity, Grant, Resource, Role, Tenant, User, resource::Spec},
};
use tidemill_types::{Permissions, Scope, TenantId, limits::RESOURCE_NAME_CHARS_MAX};

use super::{check_apply, check_rules, timestamp};
use crate::{
    DecideError, Rejection,
    catalog::Catalog,
    command::{AdmitPerson, CatalogReply},
    resource::{
        Resources, id, identity_id,
        role::ADMIN,
        user::{check_limit, check_login},
        visible,
    },
    write_buffer::{Damage, Rows},
};

/// The `actor` of journal records about users that a login creates or changes.
const SINGLE_SIGN_ON: &str = "single-sign-on";
/// Number of characters that a name leaves free for a hyphen and a number.
const NUMBER_CHARS_MAX: usize = 11;

impl Catalog {
    pub(in crate::catalog) fn admit_person(
        &mut self,
        command: AdmitPerson,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let tenants = Resources::new(TenantId::DEFAULT, &self.writes, rows);
        let Some(Tenant { number, .. }) = tenants.get(&command.tenant)? else {
            let (kind, name) = (Tenant::INFO.name, command.tenant);
            return Err(Rejection::ResourceNotFound { kind, name }.into());
        };
        let scope = Scope {
            tenant: TenantId(number),
            actor: match &command.connect {
                Some(user) => format!("user:{user}").into(),
                None => SINGLE_SIGN_ON.into(),
            },
            ..Scope::open()
        };
        // Otherwise, a thief could connect just after a new password has ended the stolen login.
        let asking = Scope {
            token: command.login,
            permissions: Permissions::default(),
            ..scope.clone()
        };
        self.check_caller(&asking, rows)?;
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let Some((before, after)) = check(&scope, resources, &command)? else {
            return Ok(CatalogReply::default());
        };
        check_login(&after.name, resources)?;
        let reply = CatalogReply {
            created: before.is_none(),
            changed: before.as_ref() != Some(&after),
            ..CatalogReply::default()
        };
        if reply.changed {
            self.check_room(scope.tenant, before.as_ref(), &after, rows)?;
            let request_id = &command.request_id;
            self.write_resource(&scope, request_id, before.as_ref(), Some(after), rows)?;
        }
        Ok(reply)
    }
}

/// Returns the stored user of the person and the new one. They are equal if nothing changes. Returns `None` if the
/// person has no user and gets none.
fn check(
    scope: &Scope,
    resources: Resources<'_>,
    command: &AdmitPerson,
) -> Result<Option<(Option<Resource>, Resource)>, DecideError> {
    let identity = with_existing_roles(resources, &command.identity)?;
    // The keys of references rely on this.
    if identity.subject.chars().any(char::is_control) {
        let reason = "the provider's id of the person has control characters";
        return Err(Rejection::invalid("identity", reason).into());
    }
    let id = identity_id(&identity.issuer, &identity.subject);
    let known = resources.users_of(&id, 1)?.pop().map(|user| user.name);
    let name = match (known, &command.connect) {
        (Some(known), Some(name)) if known != *name => {
            let reason = format!("this person logs in as the user {known:?} already");
            return Err(Rejection::invalid("identity", reason).into());
        }
        (Some(name), Some(_)) => name,
        (Some(name), None) => {
            let user = resources.get::<User>(&name)?.unwrap_or_default();
            check_limit(&user, &command.limit, resources)?;
            if user
                .identity
                .is_some_and(|connected| connected.disconnected)
            {
                let reason = "the user has got a new password: log in with it, and connect again at /login/oidc/connect";
                return Err(Rejection::invalid("identity", reason).into());
            }
            name
        }
        (None, Some(name)) => {
            // Replacing the password is what undoes this.
            let user = resources.get::<User>(name)?;
            if user.is_some_and(|user| user.password_hash.is_empty()) {
                let reason = "only a user with a password can be connected: ask an administrator for an invitation";
                return Err(Rejection::invalid("identity", reason).into());
            }
            name.clone()
        }
        (None, None) if identity.grants.is_empty() => return Ok(None),
        (None, None) => {
            let user = User {
                display_name: command.display_name.clone(),
                identity: Some(identity),
                ..User::default()
            };
            let asked = Resource {
                name: free_name(resources, &command.name)?,
                spec: Some(Spec::User(user)),
                ..Resource::default()
            };
            return check_apply(scope, resources, asked, 0, true).map(Some);
        }
    };
    let (before, after) = renew(scope, resources, name, identity)?;
    Ok(Some((Some(before), after)))
}

/// Gives an existing user this identity, with the roles of its groups.
fn renew(
    scope: &Scope,
    resources: Resources<'_>,
    name: String,
    mut identity: ExternalIdentity,
) -> Result<(Resource, Resource), DecideError> {
    let Some(before) = resources.stored(&id::<User>(&name))? else {
        let kind = User::INFO.name;
        return Err(Rejection::ResourceNotFound { kind, name }.into());
    };
    let mut after = with_identity(&before, identity.clone());
    match check_rules(scope, resources, [Some(&before), Some(&after)], &[]) {
        // A change of groups must not leave the tenant without an administrator.
        Err(DecideError::Rejected(Rejection::LastAdministrator(_))) => {
            identity.grants.push(Grant {
                role: ADMIN.into(),
                environments: Vec::new(),
            });
            after = with_identity(&before, identity);
        }
        checked => checked?,
    }
    if after != before {
        after.revision += 1;
        after.updated_at = Some(timestamp(resources.now()));
        after.updated_by = scope.actor.to_string();
    }
    Ok((before, after))
}

fn with_identity(user: &Resource, identity: ExternalIdentity) -> Resource {
    let mut user = user.clone();
    if let Some(Spec::User(user)) = &mut user.spec {
        user.identity = Some(identity);
    }
    user
}

/// Leaves out roles that do not exist, and those that are there twice.
fn with_existing_roles(
    resources: Resources<'_>,
    identity: &ExternalIdentity,
) -> Result<ExternalIdentity, Damage> {
    let mut grants: Vec<Grant> = Vec::new();
    for grant in &identity.grants {
        if !grants.contains(grant) && resources.get::<Role>(&grant.role)?.is_some() {
            grants.push(grant.clone());
        }
    }
    Ok(ExternalIdentity {
        grants,
        ..identity.clone()
    })
}

/// Returns the name, or a similar one if a user has it already.
fn free_name(resources: Resources<'_>, name: &str) -> Result<String, Damage> {
    let chars = RESOURCE_NAME_CHARS_MAX - NUMBER_CHARS_MAX;
    let name: String = visible(name).chars().take(chars).collect();
    let mut id = id::<User>(&name);
    let mut number = 1_u32;
    while resources.stored(&id)?.is_some() {
        number += 1;
        id.name = format!("{name}-{number}");
    }
    Ok(id.name)
}
