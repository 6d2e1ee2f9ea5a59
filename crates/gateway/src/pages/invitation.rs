//! `/login/invitation`: a user with an invitation chooses a password. The link works once.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{ConnectInfo, State},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use tidemill_access::{Lifetime, Refusal, SignedIn, check_password, log_in};
use tidemill_core::Rejection;
use tidemill_leader::actor::AskError;
use tidemill_proto::v1::{GetResourceRequest, SetPasswordRequest};
use tonic::{Code, Status};

use super::{Answer, Html, enter, form, gateway, message, page, sign_in::login_name};
use crate::{
    GatewayState, answer, parts,
    rest::{Query, Rest},
};

/// `GET /login/invitation?token=`: asks for a new password. Does not use the link up, because mail programs may open
/// it.
pub(super) async fn show(State(rest): State<Arc<Rest>>, query: Query) -> Answer {
    let gateway = gateway(&rest)?;
    let token = query.get("token").unwrap_or_default();
    match gateway.node.access.invited(token).await {
        Ok(invited) => {
            let user = login_name(gateway, &invited.scope);
            Ok(ask(StatusCode::OK, token, &user, None))
        }
        Err(Refusal::Behind) => Err(Status::from(Refusal::Behind).into()),
        Err(_) => Ok(gone()),
    }
}

fn gone() -> Response {
    let text = "It works once, and within an hour. Ask an administrator for a new one.";
    message(StatusCode::GONE, "This link no longer works", text, None)
}

fn ask(status: StatusCode, token: &str, user: &str, error: Option<&str>) -> Response {
    let content = Html::default()
        .error(error)
        .raw("<form method=\"post\" action=\"/login/invitation\">")
        .hidden("token", token)
        .raw("<label for=\"user\">Your user name</label><input id=\"user\" name=\"user\" ")
        .raw("autocomplete=\"username\" readonly value=\"")
        .text(user)
        .raw("\"><label for=\"password\">New password, at least 12 characters</label>")
        .raw("<input id=\"password\" name=\"password\" type=\"password\" ")
        .raw("autocomplete=\"new-password\" required autofocus>")
        .raw("<label for=\"again\">The same again</label><input id=\"again\" name=\"again\" ")
        .raw("type=\"password\" autocomplete=\"new-password\" required>")
        .raw("<button>Set the password</button></form>");
    page(status, "Choose a password", content)
}

/// `POST /login/invitation`: sets the password and logs the user in.
pub(super) async fn accept(
    State(rest): State<Arc<Rest>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    rest.callers.cookies.require_own_page(&headers)?;
    let gateway = gateway(&rest)?;
    let form = form(content).await?;
    let field = |name| form.get(name).unwrap_or_default();
    let (token, password) = (field("token"), field("password"));
    let changed_user = match gateway.node.access.invited(token).await {
        Ok(invited) => {
            let problem = if password == field("again") {
                problem(password)
            } else {
                Some("The two passwords are different.".to_owned())
            };
            if let Some(problem) = problem {
                let user = login_name(gateway, &invited.scope);
                let status = StatusCode::BAD_REQUEST;
                return Ok(ask(status, token, &user, Some(&problem)));
            }
            let is_set = set_password(gateway, &invited, password).await?;
            is_set.then(|| login_name(gateway, &invited.scope))
        }
        Err(Refusal::Behind) => return Err(Status::from(Refusal::Behind).into()),
        Err(_) => None,
    };
    let is_set = changed_user.is_some();
    // A double click sends the form twice. If the first request has set this password, it works now.
    let user = changed_user.unwrap_or_else(|| field("user").to_owned());
    let (node, password) = (&gateway.node, password.to_owned());
    let session = match log_in(node, user, password, address.ip(), Lifetime::BROWSER).await {
        Ok((_, session)) => session,
        Err(error) if is_set => {
            let text = format!("The login with it has failed: {}.", error.message());
            let link = Some(("/login", "Log in"));
            return Ok(message(StatusCode::OK, "Your password is set", &text, link));
        }
        Err(_) => return Ok(gone()),
    };
    Ok(enter(rest.callers.cookies, &session, "/"))
}

/// Returns what is wrong with a new password.
fn problem(password: &str) -> Option<String> {
    match check_password(password) {
        Ok(()) => None,
        Err(AskError::Rejected(Rejection::Invalid { reason, .. })) => {
            Some(format!("The password {reason}."))
        }
        Err(error) => Some(error.to_string()),
    }
}

/// Sets the password of the invited user, which also ends the invitation. Returns false if the invitation has been
/// used in the meantime.
async fn set_password(
    gateway: &Arc<GatewayState>,
    invited: &SignedIn,
    password: &str,
) -> Result<bool, Status> {
    let caller = parts::invited(gateway, invited);
    let user = caller.scope.actor.strip_prefix("user:").unwrap_or_default();
    let get = |kind: &str, name: &str| GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let found = answer(&caller, get("user", user)).await?.resource;
    // The invitation still exists after the user was read. So if somebody uses it from now on, the revision is no
    // longer the same.
    let invitation = invited.login.as_deref().unwrap_or_default();
    match answer(&caller, get("token", invitation)).await {
        Ok(_) => {}
        Err(error) if error.code() == Code::NotFound => return Ok(false),
        Err(error) => return Err(error),
    }
    let request = SetPasswordRequest {
        user: user.to_owned(),
        password: password.to_owned(),
        expected_revision: found.unwrap_or_default().revision,
        ..SetPasswordRequest::default()
    };
    match answer(&caller, request).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Code::FailedPrecondition => Ok(false),
        Err(error) => Err(error),
    }
}
