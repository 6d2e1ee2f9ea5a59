//! `/api/v1/secrets` and `/api/v1/auth-clients`: connections in the form of OIH's documents. The id of a document is
//! the name of the connection, which flows have as `credentials_id`.
//!
//! OIH returns secrets to some callers. Tidemill returns them to nobody.

use axum::{
    body::Body,
    extract::Path,
    http::{HeaderMap, StatusCode, Uri, header},
    response::IntoResponse as _,
};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tidemill_access as access;
use tidemill_api::Method as _;
use tidemill_core::resource::declared;
use tidemill_proto::v1::{
    ApplyResourceRequest, Connection, ConnectionAuth, DeleteResourceRequest, Resource,
    resource::Spec,
};
use tonic::Code;

use super::{
    accounts::{each, read},
    patch::replace,
    require_known_keys,
};
use crate::{
    Caller, answer,
    json::{Json, JsonList},
    parts,
    rest::{Answer, HttpError, Query, body, keep, request_id, require_own, tenant, time},
};

const KIND: &str = "connection";
/// Stands for a secret.
const MASK: &str = "***";
/// Number of documents on a page, unless the client asks for another one.
const PAGE_SIZE: usize = 30;
/// The keys of all documents, here or in OIH. Most have no effect, but clients send back what they have received.
const KEYS: [&str; 11] = [
    "name",
    "type",
    "_id",
    "id",
    "__v",
    "description",
    "owners",
    "tenant",
    "domain",
    "createdAt",
    "updatedAt",
];
/// The further keys of a secret.
const SECRET_KEYS: [&str; 5] = [
    "value",
    "encryptedFields",
    "currentError",
    "lockedAt",
    "mixedProperties",
];
/// The further keys of an auth client.
const CLIENT_KEYS: [&str; 8] = [
    "clientId",
    "clientSecret",
    "endpoints",
    "predefinedScope",
    "redirectUri",
    "refreshWithScope",
    "preprocessor",
    "mappings",
];

/// The two collections of documents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Collection {
    /// User names and keys.
    Secrets,
    /// Applications that users authorize.
    Clients,
}

impl Collection {
    fn of(uri: &Uri) -> Self {
        if uri.path().starts_with("/api/v1/auth-clients") {
            Self::Clients
        } else {
            Self::Secrets
        }
    }

    fn has(self, resource: &Resource) -> bool {
        let Some(Spec::Connection(connection)) = &resource.spec else {
            return false;
        };
        let types: &[&str] = match self {
            Self::Secrets => &["basic", "apiKey", "token"],
            Self::Clients => &["oauth2"],
        };
        let auth = connection.auth.as_ref();
        auth.is_some_and(|auth| types.contains(&auth.r#type.as_str()))
    }
}

/// `GET`: returns the documents of one collection.
pub(super) async fn list(caller: Caller, uri: Uri, query: Query) -> Answer {
    let mut page = query.page()?;
    if query.get("page[size]").is_none() {
        page.size = PAGE_SIZE;
    }
    let tenant = tenant(&caller);
    let collection = Collection::of(&uri);
    let on_page = page.offset()..page.offset().saturating_add(page.size);
    let (mut data, mut total) = (JsonList::new(), 0_usize);
    let add = |resource: &Resource| -> Result<(), HttpError> {
        if let Some(shown) = show(resource, collection, &tenant) {
            if on_page.contains(&total) {
                keep(data.push(&shown))?;
            }
            total += 1;
        }
        Ok(())
    };
    each(&caller, KIND, add).await?;
    Ok(data.finish(&page.meta(total)))
}

/// `GET /{id}`: returns a document without its secrets.
pub(super) async fn get(caller: Caller, uri: Uri, Path(id): Path<String>) -> Answer {
    let found = read(&caller, KIND, &id).await?;
    reply(&caller, &uri, &found)
}

/// `POST`: creates a connection.
pub(super) async fn create(caller: Caller, uri: Uri, headers: HeaderMap, content: Body) -> Answer {
    check(&caller)?;
    let body = body(&headers, content).await?;
    let request_id = request_id(&headers);
    let mut resource = Resource {
        name: new_id(&caller, &request_id),
        spec: Some(Connection::default().into()),
        ..Resource::default()
    };
    update(&mut resource, &body, Collection::of(&uri), &tenant(&caller))?;
    let request = ApplyResourceRequest {
        resource: Some(resource),
        request_id,
        create_only: true,
        ..ApplyResourceRequest::default()
    };
    let created = answer(&caller, request).await?.resource.unwrap_or_default();
    reply(&caller, &uri, &created)
}

/// Returns an id in OIH's format. The catalog recognizes a repeated request only if it has the same id.
fn new_id(caller: &Caller, request_id: &str) -> String {
    if request_id.is_empty() {
        return HEXLOWER.encode(&rand::random::<[u8; 12]>());
    }
    // Two accounts may use the same request id.
    let digest = Sha256::digest(format!("{}\n{request_id}", caller.scope.actor));
    HEXLOWER.encode(&digest[..12])
}

/// `PATCH /{id}`: changes what the body contains.
pub(super) async fn change(
    caller: Caller,
    uri: Uri,
    Path(id): Path<String>,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    check(&caller)?;
    let body = body(&headers, content).await?;
    // The permission to change a connection is enough.
    let mut resource = parts::resource(&caller, KIND, &id).await?;
    if !Collection::of(&uri).has(&resource) {
        return Err(not_in_collection());
    }
    update(&mut resource, &body, Collection::of(&uri), &tenant(&caller))?;
    let changed = replace(&caller, resource, request_id(&headers), 1).await?;
    reply(&caller, &uri, &changed)
}

/// `DELETE /{id}`: deletes a connection, if this collection has it.
pub(super) async fn delete(
    caller: Caller,
    uri: Uri,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Answer {
    check(&caller)?;
    match parts::resource(&caller, KIND, &id).await {
        Ok(resource) if Collection::of(&uri).has(&resource) => {}
        Ok(_) => return Err(not_in_collection()),
        // A repeated request finds no connection, but the catalog still has its answer.
        Err(error) if error.code() == Code::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    let request = DeleteResourceRequest {
        kind: KIND.to_owned(),
        name: id.clone(),
        request_id: request_id(&headers),
        expected_revision: 0,
    };
    if answer(&caller, request).await?.changed {
        Ok(StatusCode::NO_CONTENT.into_response())
    } else {
        Err(HttpError::not_found(&format!("there is no secret {id:?}")))
    }
}

/// Checks that the caller may change connections. Clients expect this error before all others.
fn check(caller: &Caller) -> Result<(), HttpError> {
    let permission = declared(&Connection::default().into()).write;
    Ok(access::check(
        &caller.scope,
        ApplyResourceRequest::PATH,
        permission,
    )?)
}

fn not_in_collection() -> HttpError {
    let message = "this connection has no form in the Open Integration Hub: use /v1/connection";
    HttpError::not_found(message)
}

fn reply(caller: &Caller, uri: &Uri, resource: &Resource) -> Answer {
    let shown =
        show(resource, Collection::of(uri), &tenant(caller)).ok_or_else(not_in_collection)?;
    let answer = Json(json!({ "data": shown })).into_response();
    Ok(([(header::CACHE_CONTROL, "no-store")], answer).into_response())
}

/// Converts a connection to a document. Returns `None` if the collection has no such documents.
fn show(resource: &Resource, collection: Collection, tenant: &str) -> Option<Value> {
    let Some(Spec::Connection(connection)) = &resource.spec else {
        return None;
    };
    let auth = connection.auth.as_ref()?;
    let mut shown = match auth.r#type.as_str() {
        "basic" => {
            let value = json!({ "username": auth.username, "passphrase": MASK });
            json!({ "type": "SIMPLE", "value": value })
        }
        "apiKey" => json!({ "type": "API_KEY", "value": { "key": MASK, "headerName": auth.name } }),
        "token" => json!({ "type": "API_KEY", "value": { "key": MASK } }),
        "oauth2" => json!({
            "type": "OA2_AUTHORIZATION_CODE",
            "clientId": auth.client_id,
            "clientSecret": MASK,
            "endpoints": { "auth": auth.authorization_url, "token": auth.token_url },
            "predefinedScope": auth.scopes.join(" "),
        }),
        _ => return None,
    };
    let name = match connection.description.as_str() {
        "" => resource.name.as_str(),
        name => name,
    };
    for (key, value) in [
        ("_id", resource.name.as_str().into()),
        ("name", name.into()),
        ("owners", json!([{ "id": tenant, "type": "TENANT" }])),
        ("tenant", tenant.into()),
        ("createdAt", time(resource.created_at.as_ref())),
        ("updatedAt", time(resource.updated_at.as_ref())),
    ] {
        shown[key] = value;
    }
    collection.has(resource).then_some(shown)
}

/// Changes a connection as a document says.
fn update(
    resource: &mut Resource,
    body: &Value,
    collection: Collection,
    tenant: &str,
) -> Result<(), HttpError> {
    // Clients may send the document itself, or within `data`.
    let body = body
        .get("data")
        .filter(|data| data.is_object())
        .unwrap_or(body);
    check_secrets(body)?;
    require_own("tenant", body.get("tenant"), tenant)?;
    let Some(Spec::Connection(connection)) = &mut resource.spec else {
        return Ok(());
    };
    set(&mut connection.description, &body["name"]);
    let auth = connection.auth.get_or_insert_default();
    let has_header = auth.r#type == "apiKey" || body["value"]["headerName"].is_string();
    let kind = match (body["type"].as_str(), collection) {
        (Some("SIMPLE"), Collection::Secrets) => "basic",
        (Some("API_KEY"), Collection::Secrets) if has_header => "apiKey",
        (Some("API_KEY"), Collection::Secrets) => "token",
        (Some("OA2_AUTHORIZATION_CODE"), Collection::Clients) => "oauth2",
        // A change may leave the type out.
        (None, _) if !auth.r#type.is_empty() => "",
        (None, _) => return Err(HttpError::bad("type is missing")),
        (Some(other), _) => {
            let message = format!(
                "Tidemill cannot store this type here: {other}. Use a connection instead: docs/connections.md"
            );
            return Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, message));
        }
    };
    if !kind.is_empty() && auth.r#type != kind {
        kind.clone_into(&mut auth.r#type);
        match kind {
            // OIH's clients expect that the whole header is the key.
            "token" => auth.prefix = Some(String::new()),
            "oauth2" => "authorizationCode".clone_into(&mut auth.grant),
            _ => {}
        }
    }
    check_keys(&auth.r#type, body)?;
    fill(auth, body);
    Ok(())
}

/// Rejects keys that this type of authentication does not have. With a misspelt one, the old secret would stay in use.
fn check_keys(kind: &str, body: &Value) -> Result<(), HttpError> {
    let of_value: &[&str] = match kind {
        "basic" => &["username", "passphrase"],
        "apiKey" => &["key", "headerName"],
        "token" => &["key"],
        _ => return require_known_keys(body, &[&KEYS[..], &CLIENT_KEYS[..]].concat()),
    };
    require_known_keys(body, &[&KEYS[..], &SECRET_KEYS[..]].concat())?;
    require_known_keys(&body["value"], of_value)
}

/// Rejects secrets that would be ignored. The answer shows none, so the caller would take the old one for replaced.
fn check_secrets(body: &Value) -> Result<(), HttpError> {
    let value = &body["value"];
    if !body.is_object() || !(value.is_object() || value.is_null()) {
        return Err(HttpError::bad("the body and its `value` must be objects"));
    }
    for (name, secret) in [
        ("value.passphrase", &value["passphrase"]),
        ("value.key", &value["key"]),
        ("clientSecret", &body["clientSecret"]),
    ] {
        if !secret.is_null() && secret.as_str().is_none_or(str::is_empty) {
            return Err(HttpError::bad(format!(
                "{name} must be a text that is not empty"
            )));
        }
    }
    Ok(())
}

/// Copies the fields that the type of authentication has.
fn fill(auth: &mut ConnectionAuth, body: &Value) {
    let value = &body["value"];
    match auth.r#type.as_str() {
        "basic" => {
            set(&mut auth.username, &value["username"]);
            set_secret(&mut auth.password, &value["passphrase"]);
        }
        "apiKey" => {
            set(&mut auth.name, &value["headerName"]);
            set_secret(&mut auth.key, &value["key"]);
        }
        "token" => set_secret(&mut auth.token, &value["key"]),
        _ => {
            set(&mut auth.client_id, &body["clientId"]);
            set_secret(&mut auth.client_secret, &body["clientSecret"]);
            set(&mut auth.authorization_url, &body["endpoints"]["auth"]);
            set(&mut auth.token_url, &body["endpoints"]["token"]);
            if let Some(scopes) = body["predefinedScope"].as_str() {
                auth.scopes = scopes.split_whitespace().map(str::to_owned).collect();
            }
        }
    }
}

fn set(field: &mut String, value: &Value) {
    if let Some(text) = value.as_str() {
        text.clone_into(field);
    }
}

/// Sets a secret, unless the client sends back the mask that it has received.
fn set_secret(field: &mut Option<String>, value: &Value) {
    let text = value.as_str();
    if let Some(text) = text.filter(|text| text.contains(|letter: char| letter != '*')) {
        *field = Some(text.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_that_would_be_ignored_is_rejected() {
        for value in [
            json!("new"),
            json!({ "key": "" }),
            json!({ "passphrase": 123_456 }),
        ] {
            assert!(
                check_secrets(&json!({ "value": value })).is_err(),
                "{value}"
            );
        }
    }

    fn updated(
        resource: &mut Resource,
        body: &Value,
        collection: Collection,
    ) -> Result<ConnectionAuth, StatusCode> {
        update(resource, body, collection, "acme").map_err(|error| error.status())?;
        match &resource.spec {
            Some(Spec::Connection(connection)) => Ok(connection.auth.clone().unwrap_or_default()),
            other => panic!("{other:?}"),
        }
    }

    fn empty() -> Resource {
        Resource {
            name: "5a".repeat(12),
            spec: Some(Connection::default().into()),
            ..Resource::default()
        }
    }

    #[test]
    fn secret_is_stored_and_shown_without_its_value() {
        let mut resource = empty();
        let value = json!({ "username": "ada", "passphrase": "s3cret" });
        let body = json!({ "name": "CRM", "type": "SIMPLE", "value": value, "__v": 0 });
        let data = json!({ "data": body });
        let auth = updated(&mut resource, &data, Collection::Secrets).expect("valid");
        assert_eq!(auth.password.as_deref(), Some("s3cret"));
        let shown = show(&resource, Collection::Secrets, "acme").expect("a secret");
        assert_eq!(
            shown["value"],
            json!({ "username": "ada", "passphrase": MASK })
        );
        assert_eq!(
            (&shown["name"], &shown["type"]),
            (&"CRM".into(), &"SIMPLE".into())
        );
        assert_eq!(show(&resource, Collection::Clients, "acme"), None);
        // Clients send back what they have received.
        let auth = updated(&mut resource, &shown, Collection::Secrets).expect("valid");
        assert_eq!(auth.password.as_deref(), Some("s3cret"));
    }

    #[test]
    fn key_needs_a_header_or_is_sent_as_authorization() {
        let key = |value| json!({ "type": "API_KEY", "value": value });
        let with_header = key(json!({ "key": "k", "headerName": "x-key" }));
        let auth = updated(&mut empty(), &with_header, Collection::Secrets).expect("valid");
        assert_eq!((&*auth.r#type, &*auth.name), ("apiKey", "x-key"));
        let auth = updated(
            &mut empty(),
            &key(json!({ "key": "k" })),
            Collection::Secrets,
        );
        let auth = auth.expect("valid");
        assert_eq!((&*auth.r#type, auth.token.as_deref()), ("token", Some("k")));
    }

    #[test]
    fn secret_under_a_wrong_key_is_rejected() {
        let (simple, client) = ("SIMPLE", "OA2_AUTHORIZATION_CODE");
        for (body, collection) in [
            (
                json!({ "type": simple, "value": { "password": "new" } }),
                Collection::Secrets,
            ),
            (
                json!({ "type": simple, "value": { "key": "new" } }),
                Collection::Secrets,
            ),
            (
                json!({ "type": simple, "passphrase": "new" }),
                Collection::Secrets,
            ),
            (
                json!({ "type": client, "client_secret": "new" }),
                Collection::Clients,
            ),
        ] {
            let answer = updated(&mut empty(), &body, collection);
            assert_eq!(answer, Err(StatusCode::BAD_REQUEST), "{body}");
        }
        let mut resource = empty();
        let body = json!({ "type": client, "clientId": "a", "clientSecret": "b" });
        updated(&mut resource, &body, Collection::Clients).expect("valid");
        let shown = show(&resource, Collection::Clients, "acme").expect("a client");
        updated(&mut resource, &shown, Collection::Clients).expect("clients may send it back");
    }

    #[test]
    fn document_for_another_tenant_is_rejected() {
        for (kind, collection) in [
            ("SIMPLE", Collection::Secrets),
            ("OA2_AUTHORIZATION_CODE", Collection::Clients),
        ] {
            let body = json!({ "type": kind, "tenant": "other" });
            for body in [json!({ "data": body }), body] {
                let answer = updated(&mut empty(), &body, collection);
                assert_eq!(answer, Err(StatusCode::BAD_REQUEST), "{body}");
            }
        }
    }

    #[test]
    fn unknown_types_are_rejected() {
        for (body, status) in [
            (json!({}), StatusCode::BAD_REQUEST),
            (json!({ "type": "MIXED" }), StatusCode::NOT_IMPLEMENTED),
        ] {
            let answer = updated(&mut empty(), &body, Collection::Secrets);
            assert_eq!(answer, Err(status));
        }
    }
}
