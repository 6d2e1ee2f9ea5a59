//! `/api/v1/users`, `tenants`, `roles` and `tokens`: resources in the form of OIH's documents. The id of a document
//! is the name of the resource.

mod environments;

use std::collections::{BTreeSet, HashSet};

use axum::{
    body::Body,
    extract::Path,
    http::{HeaderMap, StatusCode},
};
use serde_json::{Value, json};
use tidemill_access::{self as access, check_password};
use tidemill_api::Method as _;
use tidemill_core::resource::{declared, role, token_end, user::would_gain, user_grants};
use tidemill_proto::v1::{
    ApplyResourceRequest, DeleteResourceRequest, GetResourceRequest, Grant, ListResourcesRequest,
    PageRequest, Resource, SetPasswordRequest, User, resource::Spec,
};
use tidemill_types::limits::{GRANTS_MAX, PAGE_SIZE_MAX, REST_ACCOUNTS_LISTED_MAX};
use tonic::{Code, Status};

use super::{missing, patch::replace, permissions, reply, reply_with_json, tokens, unknown_key};
use crate::{
    Caller, answer,
    json::JsonList,
    parts,
    rest::{Answer, HttpError, Query, body, keep, part_id, request_id, require_own, tenant, time},
};

/// What OIH knows about a person. Tidemill keeps it as labels of the user.
const PROFILE: [&str; 4] = ["firstname", "lastname", "phone", "avatar"];
/// Further keys that the document of a user may have, here or in OIH. Most of them have no effect.
const OTHER_USER_KEYS: [&str; 7] = [
    environments::KEY,
    "password",
    "disabled",
    "canLogin",
    "isAdmin",
    "accountType",
    "safeguard",
];
/// The parameters that filter a list, each with the key of the documents that it selects.
const FILTERS: [(&str, &str); 3] = [
    ("username", "username"),
    ("userId", "_id"),
    ("accountId", "accountId"),
];

/// Returns an empty spec of the kind in a path, such as `users`.
fn kind(path: &str) -> Result<Spec, HttpError> {
    let name = match path {
        "users" => "user",
        "tenants" => "tenant",
        "roles" => "role",
        "tokens" => "token",
        _ => return Err(missing()),
    };
    Spec::named(name).ok_or_else(missing)
}

/// Does the same, and checks that the caller may change resources of this kind.
fn writable(caller: &Caller, path: &str) -> Result<Spec, HttpError> {
    let kind = kind(path)?;
    let permission = declared(&kind).write;
    access::check(&caller.scope, ApplyResourceRequest::PATH, permission)?;
    Ok(kind)
}

/// Returns the key of a document that contains the name.
fn name_key(kind: &Spec) -> &'static str {
    match kind {
        Spec::User(_) => "username",
        _ => "name",
    }
}

/// `GET /api/v1/{kind}`: returns all documents.
pub(super) async fn list(caller: Caller, Path(path): Path<String>, query: Query) -> Answer {
    let tenant = tenant(&caller);
    let mut data = JsonList::after("");
    let mut total = 0_usize;
    let add = |resource: &Resource| {
        let shown = show(resource, &tenant);
        let matches = FILTERS.iter().all(|(parameter, key)| {
            let wanted: Vec<&str> = query.all(parameter).collect();
            wanted.is_empty() || wanted.iter().any(|wanted| shown[*key] == *wanted)
        });
        if !matches {
            return Ok(());
        }
        total += 1;
        keep(data.push(&shown))
    };
    each(&caller, kind(&path)?.kind().name, add).await?;
    if query.get("token").is_some() {
        let message = "to find a token by its text, use POST /api/v1/tokens/introspect";
        return Err(HttpError::bad(message));
    }
    Ok(reply_with_json(&query, data.into_text(), total))
}

/// Calls `visit` for all resources of a kind. Has only one page of them in memory.
pub(super) async fn each(
    caller: &Caller,
    kind: &str,
    mut visit: impl FnMut(&Resource) -> Result<(), HttpError>,
) -> Result<(), HttpError> {
    let (mut count, mut token) = (0, String::new());
    loop {
        let request = ListResourcesRequest {
            kind: kind.to_owned(),
            page: Some(PageRequest {
                size: PAGE_SIZE_MAX,
                token,
            }),
        };
        let part = answer(caller, request).await?;
        count += part.resources.len();
        part.resources.iter().try_for_each(&mut visit)?;
        token = part.next_token;
        if token.is_empty() {
            return Ok(());
        }
        if count >= REST_ACCOUNTS_LISTED_MAX {
            return Err(HttpError::bad(format!(
                "there are more than {REST_ACCOUNTS_LISTED_MAX} of the kind {kind}: list them by gRPC"
            )));
        }
    }
}

/// `GET /api/v1/{kind}/{id}`: returns a document.
pub(super) async fn get(
    caller: Caller,
    Path((path, id)): Path<(String, String)>,
    query: Query,
) -> Answer {
    let kind = kind(&path)?;
    let permission = declared(&kind).read;
    let allowed = access::check(&caller.scope, GetResourceRequest::PATH, permission);
    let shown = if path == "tenants" && allowed.is_err() {
        // Everybody may see the name of their own tenant. Like OIH, ignore the id.
        let own = Resource {
            name: tenant(&caller),
            spec: Some(kind),
            ..Resource::default()
        };
        show(&own, &own.name)
    } else {
        allowed?;
        find(&caller, kind.kind().name, &id).await?
    };
    Ok(reply(&query, shown))
}

/// `GET /api/v1/tenants/{id}/users` and `profile`: returns the users or the document of a tenant.
pub(super) async fn part(
    caller: Caller,
    Path((path, id, part)): Path<(String, String, String)>,
    query: Query,
) -> Answer {
    match (path.as_str(), part.as_str()) {
        ("tenants", "profile") => get(caller, Path((path, id)), query).await,
        ("tenants", "users") => {
            let permission = declared(&kind(&path)?).read;
            let allowed = access::check(&caller.scope, GetResourceRequest::PATH, permission);
            // Like OIH, ignore the id if the caller may not know other tenants.
            if allowed.is_ok() && id != tenant(&caller) {
                let message = "nobody sees the users of another tenant";
                return Err(HttpError::new(StatusCode::FORBIDDEN, message));
            }
            list(caller, Path("users".to_owned()), query).await
        }
        _ => Err(missing()),
    }
}

/// `POST /api/v1/{kind}`: creates a resource.
pub(super) async fn create(
    caller: Caller,
    Path(path): Path<String>,
    query: Query,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    if path == "tokens" {
        return tokens::create(&caller, &query, &headers, content).await;
    }
    let kind = writable(&caller, &path)?;
    let body = body(&headers, content).await?;
    let key = name_key(&kind);
    let Some(name) = body[key].as_str() else {
        return Err(HttpError::bad(format!("{key} is missing")));
    };
    // OIH stores the names of users in lower case, and logins find these names too.
    let name = match kind {
        Spec::User(_) => name.to_lowercase(),
        _ => name.to_owned(),
    };
    let mut resource = Resource {
        name,
        spec: Some(kind),
        ..Resource::default()
    };
    let tenant = tenant(&caller);
    update(&mut resource, &body, &tenant)?;
    check_keys(&resource, &body)?;
    let password = password(&path, &body)?;
    let request_id = request_id(&headers);
    let password_id = part_id(&request_id, "password");
    let request = ApplyResourceRequest {
        resource: Some(resource),
        request_id,
        expected_revision: 0,
        create_only: true,
    };
    let created = answer(&caller, request).await?.resource.unwrap_or_default();
    set_password(&caller, &created.name, password, password_id).await?;
    Ok(reply(&query, show(&created, &tenant)))
}

/// `PATCH` and `PUT /api/v1/{kind}/{id}`: changes what the body contains.
pub(super) async fn change(
    caller: Caller,
    Path((path, id)): Path<(String, String)>,
    query: Query,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    let kind = writable(&caller, &path)?.kind().name;
    let body = body(&headers, content).await?;
    let mut password = password(&path, &body)?;
    let read_and_update = async || {
        // The permission to change a resource is enough.
        let before = parts::resource(&caller, kind, &id).await?;
        let mut after = before.clone();
        update(&mut after, &body, &tenant(&caller))?;
        check_keys(&before, &body)?;
        Ok::<_, HttpError>((before, after))
    };
    let (before, mut resource) = read_and_update().await?;
    let request_id = request_id(&headers);
    let password_id = part_id(&request_id, "password");
    let revisions_max = 1 + u64::from(password.is_some());
    // A thief with the old password must never get the new access. A lock-out does not wait for the password.
    if password.is_some() && gives_more(&before, &resource) {
        set_password(&caller, &id, password.take(), password_id.clone()).await?;
        (_, resource) = read_and_update().await?;
    }
    let is_lock_out = is_locked_out(&resource);
    let mut changed = replace(&caller, resource, request_id.clone(), revisions_max).await;
    let is_rejected = |error: &Status| error.code() == Code::FailedPrecondition;
    // Users can outdate any revision by renaming themselves, so the second attempt of a lock-out expects none. It also runs
    // if the request id was used before, because the first request may have succeeded in this way.
    if is_lock_out && changed.as_ref().is_err_and(is_rejected) {
        let (_, mut resource) = read_and_update().await?;
        if is_locked_out(&resource) {
            resource.revision = 0;
        }
        changed = replace(&caller, resource, request_id, revisions_max).await;
    }
    let changed = changed?;
    set_password(&caller, &id, password, password_id).await?;
    let shown = match path.as_str() {
        "roles" => show(&changed, &tenant(&caller)),
        _ => "OK".into(),
    };
    Ok(reply(&query, shown))
}

/// Returns whether this is a user who is disabled or has no role.
fn is_locked_out(resource: &Resource) -> bool {
    matches!(&resource.spec, Some(Spec::User(user)) if user.disabled || user_grants(user).next().is_none())
}

/// Returns whether a change enables a user, or gives an enabled one a further role.
fn gives_more(before: &Resource, after: &Resource) -> bool {
    let (Some(Spec::User(before)), Some(Spec::User(after))) = (&before.spec, &after.spec) else {
        return false;
    };
    let has_new_role = after
        .grants
        .iter()
        .any(|grant| !before.grants.contains(grant));
    !after.disabled && (before.disabled || has_new_role)
}

/// `DELETE /api/v1/{kind}/{id}`: deletes a resource, an account with its tokens.
pub(super) async fn delete(
    caller: Caller,
    Path((path, id)): Path<(String, String)>,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let kind = writable(&caller, &path)?.kind().name;
    let request = DeleteResourceRequest {
        kind: kind.to_owned(),
        name: id.clone(),
        request_id: request_id(&headers),
        expected_revision: 0,
    };
    if !answer(&caller, request).await?.changed {
        return Err(HttpError::not_found(&format!("there is no {kind} {id:?}")));
    }
    Ok(reply(&query, "OK".into()))
}

/// Returns a document. A user has whole roles, not only their ids. The caller must be allowed to read the user.
pub(super) async fn find(caller: &Caller, kind: &str, id: &str) -> Result<Value, HttpError> {
    let tenant = tenant(caller);
    let mut shown = show(&parts::resource(caller, kind, id).await?, &tenant);
    if let Some(Value::Array(roles)) = shown.get_mut("roles") {
        for role in roles {
            let name = role.as_str().unwrap_or_default().to_owned();
            *role = show(&parts::resource(caller, "role", &name).await?, &tenant);
        }
    }
    Ok(shown)
}

/// Returns a resource.
pub(super) async fn read(caller: &Caller, kind: &str, name: &str) -> Result<Resource, HttpError> {
    let request = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    Ok(answer(caller, request).await?.resource.unwrap_or_default())
}

/// Returns the password in the document of a user, if there is one.
fn password(path: &str, body: &Value) -> Result<Option<String>, HttpError> {
    let password = body["password"].as_str().filter(|_| path == "users");
    if let Some(password) = password {
        check_password(password).map_err(Status::from)?;
    }
    Ok(password.map(str::to_owned))
}

async fn set_password(
    caller: &Caller,
    user: &str,
    password: Option<String>,
    request_id: String,
) -> Result<(), HttpError> {
    let Some(password) = password else {
        return Ok(());
    };
    let request = SetPasswordRequest {
        user: user.to_owned(),
        password,
        request_id,
        ..SetPasswordRequest::default()
    };
    answer(caller, request).await?;
    Ok(())
}

/// Converts a resource to a document. The roles of a user are their ids.
fn show(resource: &Resource, tenant: &str) -> Value {
    let Resource { name, labels, .. } = resource;
    let mut shown = match &resource.spec {
        Some(Spec::User(user)) => {
            let roles = user_grants(user).map(|grant| grant.role.as_str());
            // A group may give a role that the user also has for some environments.
            let mut seen = HashSet::new();
            let roles = roles.filter(|role| seen.insert(*role));
            let mut shown = json!({
                "username": name,
                "firstname": user.display_name,
                "status": if user.disabled { "DISABLED" } else { "ACTIVE" },
                "confirmed": true,
                "roles": roles.collect::<Vec<_>>(),
                "permissions": [],
            });
            for key in PROFILE {
                if let Some(text) = labels.get(key) {
                    shown[key] = text.as_str().into();
                }
            }
            let limits = environments::of(user);
            if !limits.is_empty() {
                shown[environments::KEY] = json!(limits);
            }
            shown
        }
        Some(Spec::Role(role)) => json!({
            "name": name,
            "type": "TENANT",
            "isGlobal": resource.revision == 0,
            "description": role.description,
            "permissions": permissions::names(role::permissions(&role.permissions)),
        }),
        Some(Spec::Tenant(tenant)) => json!({
            "name": name,
            "description": tenant.description,
            "status": "ACTIVE",
            "confirmed": true,
        }),
        Some(Spec::Token(token)) => tokens::show(token, token_end(resource)),
        _ => json!({}),
    };
    for (key, value) in [
        ("_id", name.as_str().into()),
        ("id", name.as_str().into()),
        ("tenant", tenant.into()),
        ("createdAt", time(resource.created_at.as_ref())),
        ("updatedAt", time(resource.updated_at.as_ref())),
    ] {
        shown[key] = value;
    }
    shown
}

/// Returns true if a document does not ask for a lock-out.
fn stays_active(body: &Value) -> bool {
    let is_active = body["status"].is_null() || body["status"] == "ACTIVE";
    is_active && body["disabled"] != true && body["canLogin"] != false
}

/// Rejects keys that take access away, if they have the wrong type. They would have no effect.
fn check_types(body: &Value) -> Result<(), HttpError> {
    if !body.is_object() || body["data"].is_object() {
        return Err(HttpError::bad(
            "the body must be the document itself: an object, without `data` around it",
        ));
    }
    let texts = ["status", "password"].map(|key| (key, body[key].is_string(), "a text"));
    let lists = ["roles", "permissions"].map(|key| (key, body[key].is_array(), "a list"));
    for (key, fits, expected) in texts.into_iter().chain(lists) {
        if !fits && !body[key].is_null() {
            return Err(HttpError::bad(format!("{key} must be {expected}")));
        }
    }
    Ok(())
}

/// Rejects a key that documents of this kind do not have. Ignoring it could leave more access than the caller means.
pub(super) fn check_keys(resource: &Resource, body: &Value) -> Result<(), HttpError> {
    let is_user = matches!(resource.spec, Some(Spec::User(_)));
    // Nothing may prevent a request that locks the user out.
    if is_user && body["status"] == "DISABLED" {
        return Ok(());
    }
    let shown = show(resource, "");
    let shown = shown.as_object().into_iter().flatten();
    let mut known: BTreeSet<&str> = shown.map(|(key, _)| key.as_str()).collect();
    // OIH's database adds this key to each document.
    known.insert("__v");
    if is_user {
        known.extend(PROFILE);
        known.extend(OTHER_USER_KEYS);
    }
    for (key, _) in body.as_object().into_iter().flatten() {
        if !known.contains(key.as_str()) {
            return Err(unknown_key(key, &Vec::from_iter(known)));
        }
    }
    Ok(())
}

/// Checks the roles in the document of a user, before each of them gets a copy of its environments.
fn check_roles(user: &User, roles: &[Value]) -> Result<(), HttpError> {
    let of_groups = user.identity.as_ref().map_or(0, |it| it.grants.len());
    if roles.len() > GRANTS_MAX + of_groups {
        return Err(HttpError::bad(format!(
            "roles may have at most {GRANTS_MAX} items besides those from single sign-on: send fewer"
        )));
    }
    if roles.iter().any(|role| !role["environments"].is_null()) {
        return Err(HttpError::bad(
            "roles cannot have environments here: use roleEnvironments, or set the grants of the user with `tidemill apply`",
        ));
    }
    Ok(())
}

/// Rejects a list that leaves out a role from single sign-on, because the user would keep that role.
fn require_roles_of_groups(user: &User, grants: &[Grant]) -> Result<(), HttpError> {
    for Grant { role, .. } in user.identity.iter().flat_map(|identity| &identity.grants) {
        if !grants.iter().any(|grant| grant.role == *role) {
            return Err(HttpError::bad(format!(
                "roles must contain {role:?}, which comes from single sign-on: \
                 change the user's groups at the provider, or set status to DISABLED"
            )));
        }
    }
    Ok(())
}

/// Changes a resource as a document says. Ignores the keys that only describe it, because OIH's clients send back what
/// they have received.
pub(super) fn update(resource: &mut Resource, body: &Value, tenant: &str) -> Result<(), HttpError> {
    let Resource {
        name, labels, spec, ..
    } = resource;
    check_types(body)?;
    let key = spec.as_ref().map_or("name", name_key);
    for (key, own) in [(key, name.as_str()), ("tenant", tenant)] {
        require_own(key, body.get(key), own)?;
    }
    match spec {
        Some(Spec::User(user)) => {
            for key in PROFILE {
                if let Some(text) = body[key].as_str() {
                    labels.insert(key.to_owned(), text.to_owned());
                }
            }
            let [first, last] =
                ["firstname", "lastname"].map(|key| labels.get(key).map_or("", String::as_str));
            let full = format!("{first} {last}").trim().to_owned();
            if !full.is_empty() {
                user.display_name = full;
            }
            if body["disabled"] == true || body["canLogin"] == false {
                return Err(HttpError::bad("to lock a user out, set status to DISABLED"));
            }
            match body["status"].as_str() {
                None => {}
                Some("ACTIVE") => user.disabled = false,
                Some("DISABLED") => user.disabled = true,
                Some(_) => return Err(HttpError::bad("status must be ACTIVE or DISABLED")),
            }
            let (asked, before) = (environments::parse(body)?, environments::of(user));
            if let Some(roles) = body["roles"].as_array() {
                check_roles(user, roles)?;
                let mut unused = asked.clone();
                let grant = |role: &Value| {
                    let id = role["_id"].as_str().or(role.as_str());
                    let role = id.unwrap_or_default().to_owned();
                    // OIH knows no environments. A role that was limited to some must not count in all afterwards.
                    let known = user.grants.iter().find(|known| known.role == role);
                    let environments = known.map(|known| known.environments.clone());
                    let environments = environments.or_else(|| unused.remove(&role));
                    Grant {
                        role,
                        environments: environments.unwrap_or_default(),
                    }
                };
                // The roles in a document include those of the user's groups. They must not become permanent.
                let is_of_group = |grant: &Grant| {
                    !user.grants.contains(grant)
                        && user_grants(user).any(|known| known.role == grant.role)
                };
                let mut grants: Vec<Grant> = roles.iter().map(grant).collect();
                // Nothing may prevent a request that locks the user out.
                if body["status"] != "DISABLED" {
                    require_roles_of_groups(user, &grants)?;
                }
                grants.retain(|grant| !is_of_group(grant));
                // The document does not show who has taken this name at the provider.
                if user.identity.is_some() && would_gain(user, &grants) {
                    return Err(HttpError::bad(
                        "roles: this user logs in by single sign-on; give a new role with `tidemill apply`, and name \
                         the identity there",
                    ));
                }
                user.grants = grants;
            }
            if body["status"] != "DISABLED" {
                environments::check(&asked, &before, &environments::of(user))?;
            }
            let own = body["permissions"].as_array();
            if own.is_some_and(|own| !own.is_empty()) {
                let message = "a user has permissions only through roles: create a role with these";
                return Err(HttpError::bad(message));
            }
        }
        Some(Spec::Role(role)) => {
            if let Some(text) = body["description"].as_str() {
                text.clone_into(&mut role.description);
            }
            if let Some(names) = body["permissions"].as_array() {
                role.permissions = permissions::replace(&role.permissions, names)?;
            }
        }
        Some(Spec::Tenant(tenant)) => {
            if !stays_active(body) {
                return Err(HttpError::bad(
                    "status must be ACTIVE: a tenant cannot be disabled, but its accounts can",
                ));
            }
            if let Some(text) = body["description"].as_str() {
                text.clone_into(&mut tenant.description);
            }
        }
        _ => return Err(missing()),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
