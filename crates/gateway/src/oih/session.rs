//! `/login`, `/logout` and `/api/v1/users/me`: a user logs in and out, and sees the own account.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{ConnectInfo, State},
    http::{HeaderMap, header},
    response::IntoResponse as _,
};
use serde_json::{Value, json};
use tidemill_access::{self as access, Lifetime};
use tidemill_proto::v1::LogOutRequest;

use super::{accounts, permissions, reply};
use crate::{
    Caller, answer,
    late::starting,
    parts,
    rest::{Answer, HttpError, Query, Rest, body, login_body, tenant},
};

/// Begins the name of a user in the journal.
const USER: &str = "user:";

/// `POST /login`: returns a token for a user name and a password.
pub(super) async fn log_in(
    State(rest): State<Arc<Rest>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    query: Query,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    let gateway = rest.callers.gateway.get().ok_or_else(starting)?;
    let body = login_body(&headers, content).await?;
    let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
    let (user, password) = (text("username"), text("password"));
    let (node, address) = (&gateway.node, address.ip());
    let login = access::log_in(node, user, password, address, Lifetime::PROGRAM);
    let (id, token) = login.await?;
    let answer = reply(&query, json!({ "token": token.expose(), "id": id }));
    Ok(([(header::CACHE_CONTROL, "no-store")], answer).into_response())
}

/// `POST /logout`: ends the login that the request belongs to.
pub(super) async fn log_out(caller: Caller, query: Query) -> Answer {
    if !answer(&caller, LogOutRequest {}).await?.changed {
        let message = "this token does not come from a login, so it stays valid";
        return Err(HttpError::bad(message));
    }
    Ok(reply(&query, json!({ "loggedOut": true })))
}

/// `GET /api/v1/users/me`: returns the account of the caller.
pub(super) async fn me(caller: Caller, query: Query) -> Answer {
    Ok(reply(&query, account(&caller).await?))
}

/// Returns the document of a caller's account. Service accounts have one too, without roles.
pub(super) async fn account(caller: &Caller) -> Result<Value, HttpError> {
    let actor = &*caller.scope.actor;
    let names = permissions::names(caller.scope.permissions);
    let is_admin = names.contains(&"all");
    let mut shown = match actor.strip_prefix(USER) {
        Some(name) => accounts::find(caller, "user", name).await?,
        None => json!({
            "_id": actor,
            "id": actor,
            "username": actor,
            "tenant": tenant(caller),
            "status": "ACTIVE",
            "confirmed": true,
            "roles": [],
            "permissions": names,
        }),
    };
    shown["isAdmin"] = is_admin.into();
    Ok(shown)
}

/// `PATCH /api/v1/users/me`: changes the caller's own name. Like OIH, ignores the other keys of a user, unless the caller
/// would believe that somebody is locked out.
pub(super) async fn change_me(
    caller: Caller,
    query: Query,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    let body = body(&headers, content).await?;
    let Some(user) = caller.scope.actor.strip_prefix(USER) else {
        return Err(HttpError::bad("only users can change their names"));
    };
    if !body["password"].is_null() || !accounts::stays_active(&body) {
        return Err(HttpError::bad(
            "only firstname and lastname can be changed here: administrators change password and status at /api/v1/users/NAME",
        ));
    }
    let names = json!({ "firstname": body["firstname"], "lastname": body["lastname"] });
    let mut named = parts::resource(&caller, "user", user).await?;
    accounts::check_keys(&named, &body)?;
    accounts::update(&mut named, &names, &tenant(&caller))?;
    parts::rename_self(&caller, named).await?;
    Ok(reply(&query, "OK".into()))
}
