//! `RecoverAdmin`: creates an administrator, or resets one who has lost access. For the tenant `default`, only somebody
//! with access to the machine of a node can ask for it.

use bytes::Bytes;
use tidemill_api::{
    Kind as _,
    v1::{Grant, Resource, Tenant, Token, User, resource::Spec, token::Owner},
};
use tidemill_rows::journal::{NewRecord, kind};
use tidemill_types::{Scope, TenantId};

use super::{check_apply, identify, is_part, password::replace_password, timestamp};
use crate::{
    DecideError, Rejection,
    catalog::{Catalog, SYSTEM, fingerprint},
    command::{CatalogReply, RecoverAdmin},
    resource::{Resources, id, role::ADMIN},
    write_buffer::{Damage, Rows},
};

/// Everything that the command writes.
struct Recovery {
    before: Option<Resource>,
    after: Resource,
    /// The tokens that the user has had.
    ended: Vec<Resource>,
    token: Resource,
}

impl Catalog {
    pub(in crate::catalog) fn recover_admin(
        &mut self,
        command: RecoverAdmin,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let RecoverAdmin {
            tenant,
            name,
            token,
            only_new,
            by: asking,
            request_id,
        } = command;
        let parts: [&[u8]; 4] = [
            tenant.as_bytes(),
            name.as_bytes(),
            &token.hash,
            &[u8::from(only_new)],
        ];
        let fingerprint = fingerprint("recover admin", &parts);
        if let Some(reply) = self.repeated(&asking, &request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let tenants = Resources::new(asking.tenant, &self.writes, rows);
        let Some(Tenant { number, .. }) = tenants.get(&tenant)? else {
            let kind = Tenant::INFO.name;
            return Err(Rejection::ResourceNotFound { kind, name: tenant }.into());
        };
        let scope = Scope {
            tenant: TenantId(number),
            actor: SYSTEM.into(),
            ..Scope::open()
        };
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let recovery = check(&scope, resources, &name, token)?;
        let is_new = recovery.before.is_none();
        let changed = is_new || !only_new;
        if changed {
            self.write_recovery(&scope, &request_id, recovery, rows)?;
            let kind = if is_new {
                kind::ADMIN_CREATED
            } else {
                kind::ADMIN_RECOVERED
            };
            self.writes.record(&NewRecord {
                tenant: asking.tenant,
                request_id: &request_id,
                detail: &format!("{name} in {tenant}"),
                ..NewRecord::of(kind, &asking.actor)
            });
        }
        let reply = CatalogReply {
            created: is_new,
            changed,
            ..CatalogReply::default()
        };
        self.remember(&asking, &request_id, fingerprint, &reply);
        Ok(reply)
    }

    fn write_recovery(
        &mut self,
        scope: &Scope,
        request_id: &str,
        recovery: Recovery,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Recovery {
            before,
            after,
            ended,
            token,
        } = recovery;
        for token in &ended {
            self.write_resource(scope, request_id, Some(token), None, rows)?;
        }
        if before.as_ref() != Some(&after) {
            self.write_resource(scope, request_id, before.as_ref(), Some(after), rows)?;
        }
        self.write_resource(scope, request_id, None, Some(token), rows)
    }
}

fn check(
    scope: &Scope,
    resources: Resources<'_>,
    name: &str,
    token: Token,
) -> Result<Recovery, DecideError> {
    let user = User {
        grants: vec![Grant {
            role: ADMIN.into(),
            environments: Vec::new(),
        }],
        disabled: false,
        ..resources.get::<User>(name)?.unwrap_or_default()
    };
    let mut asked = named(name, Spec::User(user));
    let (_, id) = identify(&asked).expect("it has a spec");
    if let Some(before) = resources.stored(&id)? {
        asked.labels = before.labels;
    }
    let (before, mut after) = check_apply(scope, resources, asked, 0, false)?;
    // Somebody else may know the password, or log in by single sign-on.
    let is_open = |user: &User| !user.password_hash.is_empty() || user.identity.is_some();
    if matches!(&after.spec, Some(Spec::User(user)) if is_open(user)) {
        replace_password(&mut after, Bytes::new(), Vec::new(), scope, resources);
        if let Some(Spec::User(user)) = &mut after.spec {
            user.identity = None;
        }
    }
    let mut ended = Vec::new();
    for part in resources.users_of(&id, usize::MAX)? {
        ended.extend(resources.stored(&part)?.filter(is_part));
    }
    let now = Some(timestamp(resources.now()));
    let token = Token {
        owner: Some(Owner::User(name.to_owned())),
        ..token
    };
    let token = Resource {
        revision: 1,
        created_at: now,
        updated_at: now,
        updated_by: scope.actor.to_string(),
        ..named(&free_name(resources, &token)?, Spec::Token(token))
    };
    Ok(Recovery {
        before,
        after,
        ended,
        token,
    })
}

/// Returns a name that no token has yet.
fn free_name(resources: Resources<'_>, token: &Token) -> Result<String, Damage> {
    let mut id = id::<Token>(&format!("admin-{}", token.last_four));
    while resources.stored(&id)?.is_some() {
        id.name.push('+');
    }
    Ok(id.name)
}

fn named(name: &str, spec: Spec) -> Resource {
    Resource {
        name: name.to_owned(),
        spec: Some(spec),
        ..Resource::default()
    }
}
