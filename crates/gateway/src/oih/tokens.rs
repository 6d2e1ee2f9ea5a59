//! `/api/v1/tokens`: OIH's services and components look up the tokens that they receive, and issue tokens to others.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, header},
    response::IntoResponse as _,
};
use serde_json::{Value, json};
use tidemill_access::{LOGIN_MS, Refusal};
use tidemill_leader::route::Origin;
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    v1::{CheckAccessRequest, CreateTokenRequest, Token, token::Owner},
};
use tidemill_types::{Timestamp, duration::FlowDuration};
use tonic::Status;

use super::{permissions, reply, require_known_keys, session};
use crate::{
    Caller, answer,
    rest::{Answer, HttpError, Query, Rest, body, check, time},
};

/// Begins the ids of service accounts. Those of users are only their names.
const SERVICE: &str = "service:";
/// How long requests can prolong a token: 7 days after its creation.
const TOTAL_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// The keys of a request for a token. The last three only tell OIH whether it may return an earlier token.
const KEYS: [&str; 8] = [
    "accountId",
    "expiresIn",
    "description",
    "permissions",
    "customPermissions",
    "inquirer",
    "new",
    "forceNew",
];

/// `POST /api/v1/tokens`: issues a token to an account.
pub(super) async fn create(
    caller: &Caller,
    query: &Query,
    headers: &HeaderMap,
    content: Body,
) -> Answer {
    check::<CreateTokenRequest>(caller)?;
    let body = body(headers, content).await?;
    let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
    let lifetime = match &body["expiresIn"] {
        Value::Null => Some(LOGIN_MS),
        value if value == -1 => None,
        value => Some(duration(value)?),
    };
    if !body["expiresAt"].is_null() || !body["expireAt"].is_null() {
        return Err(HttpError::bad(
            "a token cannot end at a given time here: use expiresIn, or `tidemill token create`",
        ));
    }
    let more = body["customPermissions"].as_array();
    if more.is_some_and(|more| !more.is_empty()) {
        let message = "a token cannot have more permissions than its account: leave out \
                       customPermissions, and give the account a role with them";
        return Err(HttpError::bad(message));
    }
    if !body["permissions"].is_null() && body["permissions"] != json!([]) {
        let message = "this token would have all permissions of its account: leave out permissions, or use `tidemill token create`";
        return Err(HttpError::bad(message));
    }
    require_known_keys(&body, &KEYS)?;
    let account = text("accountId");
    let owner = match account.strip_prefix(SERVICE) {
        Some(name) => Owner::ServiceAccount(name.to_owned()),
        None => Owner::User(account),
    };
    let name = format!("issued-{:024x}", rand::random::<u128>() >> 32);
    let end = lifetime.map(|ms| clock::corrected().plus_millis(ms.max(TOTAL_MS)));
    let request = CreateTokenRequest {
        name: name.clone(),
        token: Some(Token {
            owner: Some(owner),
            description: text("description"),
            expires_at: end.map(convert::timestamp),
            temporary: end.is_some(),
            idle_ms: lifetime.unwrap_or_default(),
            ..Token::default()
        }),
        request_id: String::new(),
    };
    let token = answer(caller, request).await?.text;
    Ok(reply(query, json!({ "token": token, "id": name })))
}

/// Returns the milliseconds of a duration such as `1h`.
fn duration(value: &Value) -> Result<u64, HttpError> {
    let duration = value.as_str().and_then(|text| text.parse().ok());
    // The nodes tell each other only every few minutes that a token is in use, so a shorter one would end nevertheless.
    let duration = duration.filter(|duration: &FlowDuration| duration.ms >= 10 * 60_000);
    let FlowDuration { ms } = duration.ok_or_else(|| {
        HttpError::bad("expiresIn must be a duration of at least 10m, such as 1h, or -1 for a token without an end")
    })?;
    Ok(ms)
}

/// `POST /api/v1/tokens/introspect`: returns the account of a token, with everything that the token allows.
pub(super) async fn introspect(
    caller: Caller,
    query: Query,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    check::<CheckAccessRequest>(&caller)?;
    let body = body(&headers, content).await?;
    caller.check_again::<CheckAccessRequest>()?;
    let token = body["token"].as_str().unwrap_or_default();
    let owner = match caller.gateway.node.access.introspect(token).await {
        // Tokens of other tenants seem not to exist.
        Ok(owner) if owner.scope.tenant == caller.scope.tenant => owner,
        Err(Refusal::Behind) => return Err(Status::from(Refusal::Behind).into()),
        _ => {
            return Err(HttpError::not_found(
                "there is no such token, or it has ended",
            ));
        }
    };
    let owner = Caller::new(Arc::clone(&caller.gateway), Origin::Client, owner);
    let mut shown = session::account(&owner).await?;
    shown["sub"] = shown["_id"].clone();
    shown["permissions"] = json!(permissions::names(owner.scope.permissions));
    Ok(reply(&query, shown))
}

/// `GET /api/v1/tokens/refresh`: returns the token of the caller. As every request, this one prolongs it.
pub(super) async fn refresh(
    State(rest): State<Arc<Rest>>,
    _: Caller,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let in_cookie = rest.callers.cookies.token(&headers);
    let sent = headers.get(header::AUTHORIZATION);
    // The scripts of a page must not read the token in the browser's cookie.
    let sent = sent.filter(|sent| in_cookie.as_ref() != Some(*sent));
    let token = sent.and_then(|sent| sent.to_str().ok()?.split_once(' '));
    let Some((_, token)) = token else {
        let message = "send the token in the header `authorization`";
        return Err(HttpError::bad(message));
    };
    let answer = reply(&query, json!({ "token": token.trim() }));
    Ok(([(header::CACHE_CONTROL, "no-store")], answer).into_response())
}

/// Converts a token to the part of its document that only tokens have. `end` is the time when it stops to work.
pub(super) fn show(token: &Token, end: Option<Timestamp>) -> Value {
    let (account, kind) = match &token.owner {
        Some(Owner::ServiceAccount(name)) => {
            (format!("{SERVICE}{name}"), "EPHEMERAL_SERVICE_ACCOUNT")
        }
        Some(Owner::User(name)) => (name.clone(), "SELF"),
        None => (String::new(), "SELF"),
    };
    let kind = match token.expires_at {
        Some(_) => kind,
        None => "PERSISTENT",
    };
    json!({
        "accountId": account,
        "type": kind,
        "token": format!("****{}", token.last_four),
        "description": token.description,
        "permissions": token.permissions,
        "expireAt": time(end.map(convert::timestamp).as_ref()),
    })
}
