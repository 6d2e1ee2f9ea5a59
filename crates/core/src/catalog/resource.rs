//! `ApplyResource` and `DeleteResource`: creates, replaces and deletes resources of all kinds.
//!
//! `check_apply` and `check_delete` first make all decisions and write nothing. So a rejected request cannot leave half
//! of a change in the batch. What a kind adds is in `core/src/resource`.

mod admit_person;
mod agent;
mod login;
mod password;
mod recover_admin;
mod seal;
mod tenant;
mod tracking;

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use prost_types::Timestamp;
use tidemill_api::{
    KINDS,
    v1::{self, ApplyResourceRequest, DeleteResourceRequest, resource::Spec},
    with_message,
};
use tidemill_flow::{Problem, code};
use tidemill_rows::{
    Key,
    journal::{NewRecord, payload_hash},
    table::{FLOW_KIND, ReferenceId, ResourceId, reference_key, resource_key},
};
use tidemill_types::{Scope, environment, limits::RESOURCES_DELETED_MAX};

use super::{Catalog, fingerprint, settings::stored_for};
use crate::{
    DecideError, Rejection,
    command::CatalogReply,
    owners::{Owned as _, require_in},
    resource::{self, Change, Resource, Resources, role, user},
    write_buffer::{Damage, Rows},
};

impl Catalog {
    pub(super) fn apply_resource(
        &mut self,
        scope: &Scope,
        request: ApplyResourceRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let ApplyResourceRequest {
            resource,
            request_id,
            expected_revision,
            create_only,
        } = request;
        let resource = resource.unwrap_or_default();
        // Answers always have `updated_by`. So a copy of an answer, perhaps from another cluster, confirms nothing.
        let confirmed = resource.updated_by.is_empty().then_some(resource.revision);
        // The server sets the other fields.
        let mut asked = v1::Resource {
            name: resource.name,
            labels: resource.labels,
            spec: resource.spec,
            ..v1::Resource::default()
        };
        let parts: [&[u8]; 3] = [
            &expected_revision.to_be_bytes(),
            &[u8::from(create_only)],
            &meaning(&asked),
        ];
        let fingerprint = fingerprint("apply resource", &parts);
        if let Some(reply) = self.repeated(scope, &request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let named = asked.spec.as_mut().and_then(user::take_identity);
        if !create_only {
            let resources = Resources::new(scope.tenant, &self.writes, rows);
            user::require_same_person(resources, &asked, named)?;
            if expected_revision != 0 || confirmed.is_none() {
                self.check_edited_alert(scope, &asked, rows)?;
            }
            if expected_revision == 0 {
                role::require_known_holders(scope, resources, &asked, confirmed)?;
            }
        }
        let expected = (expected_revision, create_only);
        let reply = self.apply_asked(scope, asked, expected, &request_id, rows)?;
        self.remember(scope, &request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Checks and writes a resource. `expected` has the revision that it must have, and whether it must be new.
    pub(super) fn apply_asked(
        &mut self,
        scope: &Scope,
        asked: v1::Resource,
        (expected_revision, create_only): (u64, bool),
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let (before, mut after) =
            check_apply(scope, resources, asked, expected_revision, create_only)?;
        if before.as_ref() == Some(&after)
            && self.alert_would_see_more(scope, &after, rows)?
            && check_rules(scope, resources, [Some(&after); 2], &[]).is_ok()
        {
            after.revision += 1;
            after.updated_at = Some(timestamp(resources.now()));
            after.updated_by = scope.actor.to_string();
        }
        let changed = before.as_ref() != Some(&after);
        self.check_room(scope.tenant, before.as_ref(), &after, rows)?;
        if before.is_none() {
            self.number_tenant(&mut after, rows)?;
            self.number_changes(&mut after);
            self.end_old_tokens(scope, &after, request_id, rows)?;
        }
        if changed {
            self.follow_connection(scope.tenant, before.as_ref(), Some(&after), rows)?;
            self.write_resource(scope, request_id, before.as_ref(), Some(after), rows)?;
        }
        Ok(CatalogReply {
            created: before.is_none(),
            changed,
            ..CatalogReply::default()
        })
    }

    pub(super) fn delete_resource(
        &mut self,
        scope: &Scope,
        request: &DeleteResourceRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let request_id = &request.request_id;
        let parts: [&[u8]; 3] = [
            request.kind.as_bytes(),
            request.name.as_bytes(),
            &request.expected_revision.to_be_bytes(),
        ];
        let fingerprint = fingerprint("delete resource", &parts);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let deleted = check_delete(scope, resources, request)?;
        // At most one of them is an account, so its flows do not change before it leaves them.
        let mut owned = Vec::new();
        for resource in &deleted {
            owned.push(self.check_leaving(scope, resource, rows)?);
        }
        for (resource, flows) in deleted.iter().zip(owned) {
            self.delete_accounts(resource, request_id, rows)?;
            self.leave_flows(scope, resource, flows, request_id, rows)?;
            self.follow_connection(scope.tenant, Some(resource), None, rows)?;
            self.write_resource(scope, request_id, Some(resource), None, rows)?;
        }
        let reply = CatalogReply::changed(!deleted.is_empty());
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Writes a checked change of a resource: its row, its references and the journal record.
    pub(super) fn write_resource(
        &mut self,
        scope: &Scope,
        request_id: &str,
        before: Option<&v1::Resource>,
        after: Option<v1::Resource>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let changed = after.as_ref().or(before);
        let (spec, id) = changed
            .and_then(identify)
            .expect("a checked resource has a spec");
        let kind = spec.kind().name;
        self.track_change(scope.tenant, [before, after.as_ref()], rows)?;
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let environment =
            Some(environment_of(resources, spec, &id.name)?).filter(|name| !name.is_empty());
        let [old, new] = [before, after.as_ref()].map(|resource| {
            let references = resource.map(resource::references).unwrap_or_default();
            let used = references.into_iter().map(|reference| reference.to);
            let environment = resource
                .and(environment)
                .map(resource::id::<v1::Environment>);
            used.chain(environment).collect::<BTreeSet<_>>()
        });
        let key_of = |used: &ResourceId| {
            reference_key(&ReferenceId {
                tenant: scope.tenant,
                used: used.clone(),
                user: id.clone(),
            })
        };
        for used in old.difference(&new) {
            self.writes.delete(key_of(used));
        }
        for used in new.difference(&old) {
            self.writes.put(key_of(used), Bytes::new());
        }
        let event = match (before, &after) {
            (None, _) => "created",
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "deleted",
        };
        let number = changed.map_or(0, |resource| resource.revision);
        let value = after.map(|after| resource::to_row(&after));
        self.writes.record(&NewRecord {
            tenant: scope.tenant,
            request_id,
            payload_hash: value.as_deref().map(payload_hash),
            detail: &id.name,
            number,
            ..NewRecord::of(&format!("{kind}.{event}"), &scope.actor)
        });
        let key = resource_key(scope.tenant, &id);
        match value {
            Some(value) => self.writes.put(key, value),
            None => self.writes.delete(key),
        }
        Ok(())
    }

    /// Returns the number in a row. A missing row counts as 0.
    pub(super) fn number(&self, key: &Key, rows: &dyn Rows) -> Result<u64, Damage> {
        let Some(value) = self.writes.get(rows, key)? else {
            return Ok(0);
        };
        let number = value.as_ref().try_into().map(u64::from_be_bytes);
        number.map_err(|_| Damage::Missing(format!("the number in row {key:?}")))
    }

    /// Adds 1 to the number in a row, and returns it.
    fn count(&mut self, key: Key, rows: &dyn Rows) -> Result<u64, Damage> {
        let next = self.number(&key, rows)? + 1;
        self.put_number(key, next);
        Ok(next)
    }

    /// Stores a number for [`number`](Self::number).
    pub(super) fn put_number(&mut self, key: Key, number: u64) {
        match number {
            0 => self.writes.delete(key),
            _ => self
                .writes
                .put(key, Bytes::copy_from_slice(&number.to_be_bytes())),
        }
    }
}

/// Returns the bytes that tell whether two requests mean the same. An honest repeat may have other values in fields
/// that only the server sets, such as the hash of a new token.
fn meaning(asked: &v1::Resource) -> Vec<u8> {
    let mut asked = asked.clone();
    if let Some(spec) = &mut asked.spec {
        resource::set_server_fields(spec, None);
        // The server calculates the end of a temporary token again for each attempt.
        if let Spec::Token(token) = spec
            && token.temporary
        {
            token.expires_at = None;
        }
    }
    asked.encode_to_vec()
}

/// Returns the spec and the id of a resource. Returns `None` if it has no spec.
fn identify(resource: &v1::Resource) -> Option<(&Spec, ResourceId)> {
    let spec = resource.spec.as_ref()?;
    let id = ResourceId {
        kind: spec.kind().number,
        name: resource.name.clone(),
    };
    Some((spec, id))
}

/// Returns the environment of a resource. Empty for `default`, and for kinds that all environments share.
fn environment_of<'a>(
    resources: Resources<'_>,
    spec: &Spec,
    name: &'a str,
) -> Result<&'a str, Damage> {
    if resource::declared(spec).in_environment {
        resources.environment_of(name)
    } else {
        Ok("")
    }
}

/// Checks that the caller may change resources in the environment of this one. Call it first: even the answer that a
/// resource is unchanged would confirm a guess of its secrets.
fn check_environment(
    scope: &Scope,
    resources: Resources<'_>,
    spec: &Spec,
    name: &str,
) -> Result<(), DecideError> {
    let declared = resource::declared(spec);
    if declared.in_environment {
        require_in(scope, declared.write, resources.environment_of(name)?)?;
    }
    Ok(())
}

/// Checks a request to apply a resource. Returns the stored resource and the new one. They are equal if the request
/// changes nothing.
fn check_apply(
    scope: &Scope,
    resources: Resources<'_>,
    mut asked: v1::Resource,
    expected: u64,
    create_only: bool,
) -> Result<(Option<v1::Resource>, v1::Resource), DecideError> {
    let before = match identify(&asked) {
        Some((spec, id)) => {
            check_environment(scope, resources, spec, &id.name)?;
            let stored = stored_for(scope, resources, &id)?;
            // Only after `stored_for`, because a rejection would reveal a private flow.
            if let (Spec::Code(code), Some(_)) = (spec, &stored) {
                resource::check_given_secrets(scope, resources, &id.name, code)?;
            }
            let names_default = matches!(environment::split(&id.name), Some((_, "")));
            if stored.is_none() && names_default && resource::declared(spec).in_environment {
                let reason =
                    "must not end with @default: names without an environment belong to it";
                return Err(Rejection::invalid("/name", reason).into());
            }
            stored
        }
        None => None,
    };
    let mut kept_secrets = Vec::new();
    if let Some(spec) = &mut asked.spec {
        resource::check_seals(resources, spec)?;
        let stored = before.as_ref().and_then(|before| before.spec.as_ref());
        if stored.is_some() {
            resource::set_server_fields(spec, stored);
        }
        kept_secrets = resource::keep_secrets(spec, stored);
    }
    let problems = resource::validate(&asked);
    let (Some(spec), true) = (&asked.spec, problems.is_empty()) else {
        return Err(Rejection::InvalidDocument(problems).into());
    };
    if create_only && before.is_some() {
        let (kind, name) = (spec.kind().name, asked.name);
        return Err(Rejection::ResourceExists { kind, name }.into());
    }
    let current = before.as_ref().map_or(0, |before| before.revision);
    check_revision(expected, current)?;
    if let Some(before) = &before
        && (&before.labels, &before.spec) == (&asked.labels, &asked.spec)
    {
        return Ok((Some(before.clone()), before.clone()));
    }
    for reference in resource::references(&asked) {
        if !reference.is_built_in && resources.stored(&reference.to)?.is_none() {
            let reason = format!("there is no {} {:?}", reference.kind, reference.to.name);
            return Err(Rejection::invalid(reference.pointer, reason).into());
        }
    }
    let change = [before.as_ref(), Some(&asked)];
    check_rules(scope, resources, change, &kept_secrets)?;
    let now = timestamp(resources.now());
    let created_at = before.as_ref().and_then(|before| before.created_at);
    asked.revision = current + 1;
    asked.created_at = created_at.or(Some(now));
    asked.updated_at = Some(now);
    asked.updated_by = scope.actor.to_string();
    Ok((before, asked))
}

/// Checks a request to delete a resource. Returns all resources to delete, which are none if it does not exist.
fn check_delete(
    scope: &Scope,
    resources: Resources<'_>,
    request: &DeleteResourceRequest,
) -> Result<Vec<v1::Resource>, DecideError> {
    let spec = resource::kind(&request.kind)?;
    let (kind, name) = (spec.kind(), &request.name);
    check_environment(scope, resources, &spec, name)?;
    if resource::built_in(&spec)
        .iter()
        .any(|known| known.name == *name)
    {
        let message = format!("the {} {name:?} always exists", kind.name);
        let problem = Problem::error("/name", code::CONFLICT, message);
        return Err(Rejection::InvalidDocument(vec![problem]).into());
    }
    let id = ResourceId {
        kind: kind.number,
        name: name.clone(),
    };
    let Some(stored) = stored_for(scope, resources, &id)? else {
        return Ok(Vec::new());
    };
    check_revision(request.expected_revision, stored.revision)?;
    let deleted = with_parts(scope, resources, stored)?;
    for resource in &deleted {
        check_rules(scope, resources, [Some(resource), None], &[])?;
    }
    Ok(deleted)
}

/// Returns a resource with all of its parts, such as an account with its tokens. Rejects the request if other resources
/// use one of them, or if there are too many for one batch.
fn with_parts(
    scope: &Scope,
    resources: Resources<'_>,
    whole: v1::Resource,
) -> Result<Vec<v1::Resource>, DecideError> {
    let mut all = vec![whole];
    let mut position = 0;
    while let Some(used) = all.get(position) {
        let (spec, id) = identify(used)
            .ok_or_else(|| Damage::Missing(format!("the spec of {:?}", used.name)))?;
        let kind = spec.kind().name;
        let users = resources.users_of(&id, RESOURCES_DELETED_MAX)?;
        let are_too_many = all.len() + users.len() > RESOURCES_DELETED_MAX;
        for user in &users {
            let part = match user.kind {
                FLOW_KIND => None,
                _ => resources
                    .stored(user)?
                    .ok_or_else(|| Damage::Missing(format!("{user:?}, which uses {id:?}")))
                    .map(|user| Some(user).filter(is_part))?,
            };
            let Some(part) = part.filter(|_| !are_too_many) else {
                let by = user_name(scope, resources, user)?;
                let more = match users.len() {
                    1 => String::new(),
                    count => format!(" and {} more", count - 1),
                };
                return Err(Rejection::ResourceInUse {
                    kind,
                    name: id.name,
                    by: by + &more,
                }
                .into());
            };
            all.push(part);
        }
        position += 1;
    }
    Ok(all)
}

/// Describes what uses a resource. Does not name a private flow that the caller does not see.
pub(super) fn user_name(
    scope: &Scope,
    resources: Resources<'_>,
    ResourceId { kind, name }: &ResourceId,
) -> Result<String, Damage> {
    if *kind == FLOW_KIND {
        let flow = resources.flow(name)?;
        return Ok(if flow.is_some_and(|found| found.row.is_seen_by(scope)) {
            format!("flow {name:?}")
        } else {
            "a private flow of somebody else".to_owned()
        });
    }
    let known = KINDS.iter().find(|known| known.number == *kind);
    let kind = known.map_or("resource", |known| known.name);
    Ok(format!("{kind} {name:?}"))
}

/// Returns whether a resource is deleted together with the one that it refers to.
fn is_part(resource: &v1::Resource) -> bool {
    let spec = resource.spec.as_ref();
    spec.is_some_and(|spec| resource::declared(spec).is_part)
}

/// Checks the rules of the kind that depend on the caller, the time or other resources.
fn check_rules(
    scope: &Scope,
    resources: Resources<'_>,
    [before, after]: [Option<&v1::Resource>; 2],
    kept_secrets: &[String],
) -> Result<(), DecideError> {
    fn check<T: Resource>(
        _: &T,
        scope: &Scope,
        resources: Resources<'_>,
        [before, after]: [Option<&v1::Resource>; 2],
        kept_secrets: &[String],
    ) -> Result<(), DecideError> {
        let name = after
            .or(before)
            .map_or("", |resource| resource.name.as_str());
        T::changing(&Change {
            scope,
            name,
            before: before.and_then(|before| T::of(before.spec.as_ref()?)),
            after: after.and_then(|after| T::of(after.spec.as_ref()?)),
            kept_secrets,
            resources,
        })
    }
    let spec: Option<&Spec> = after.or(before).and_then(|resource| resource.spec.as_ref());
    match spec {
        Some(spec) => {
            let change = [before, after];
            with_message!(spec, message => check(message, scope, resources, change, kept_secrets))
        }
        None => Ok(()),
    }
}

pub(super) fn check_revision(expected: u64, current: u64) -> Result<(), Rejection> {
    if expected == 0 || expected == current {
        Ok(())
    } else {
        Err(Rejection::RevisionMismatch { expected, current })
    }
}

fn timestamp(at: tidemill_types::Timestamp) -> Timestamp {
    let nanos = at.0.rem_euclid(1_000_000) * 1_000;
    Timestamp {
        seconds: at.0.div_euclid(1_000_000),
        nanos: i32::try_from(nanos).expect("less than a second of nanoseconds"),
    }
}
