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

/// `PATCH /api/v1/users/me`: changes the caller's own name. Rejects a change of any other key, which OIH would ignore.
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
    let names = json!({ "firstname": body["firstname"], "lastname": body["lastname"] });
    let mut named = parts::resource(&caller, "user", user).await?;
    accounts::check_keys(&named, &body)?;
    require_only_names(&body, &account(&caller).await?)?;
    accounts::update(&mut named, &names, &tenant(&caller))?;
    parts::rename_self(&caller, named).await?;
    Ok(reply(&query, "OK".into()))
}

/// Rejects a body that asks for more than new names. Clients may send the rest of their `own` document back.
fn require_only_names(body: &Value, own: &Value) -> Result<(), HttpError> {
    let Some(body) = body.as_object() else {
        return Err(HttpError::bad("the body must be an object"));
    };
    for (key, sent) in body.iter().filter(|(_, sent)| !sent.is_null()) {
        let held = &own[key.as_str()];
        let is_accepted = match key.as_str() {
            "firstname" | "lastname" if !sent.is_string() => {
                return Err(HttpError::bad(format!("{key} must be a text")));
            }
            // The last two count changes, so they are outdated as soon as the client has sent its document once.
            "firstname" | "lastname" | "updatedAt" | "__v" => true,
            "roles" => are_same_roles(sent, held),
            "disabled" => *sent == false,
            "canLogin" => *sent == true,
            "phone" | "avatar" if held.is_null() => sent.as_str().is_some_and(str::is_empty),
            _ => sent == held,
        };
        if !is_accepted {
            return Err(HttpError::bad(format!(
                "only firstname and lastname can be changed here: leave {key:?} out; administrators change users at \
                 /api/v1/users/NAME"
            )));
        }
    }
    Ok(())
}

/// Returns whether a list has exactly the `held` roles, each as a document or as its id.
fn are_same_roles(sent: &Value, held: &Value) -> bool {
    let (Some(sent), Some(held)) = (sent.as_array(), held.as_array()) else {
        return false;
    };
    let is_sent = |role: &Value| sent.contains(role) || sent.contains(&role["_id"]);
    sent.len() == held.len() && held.iter().all(is_sent)
}
