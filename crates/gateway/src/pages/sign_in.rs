//! `/login`: a person logs in with a password, and out again.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{ConnectInfo, State},
    http::{HeaderMap, StatusCode, header::SET_COOKIE},
    response::Response,
};
use tidemill_access::{self as access, Lifetime};
use tidemill_proto::v1::LogOutRequest;
use tidemill_types::Scope;
use tonic::Code;

use super::{
    Answer, Html, console, encoded, enter, form, gateway, message, own_path, page, see_other,
    sentence,
};
use crate::{
    GatewayState, answer,
    rest::{HttpError, Query, Rest},
};

/// `GET /login`: asks for name and password. `next` is the path of the page that the person wants to see.
pub(super) async fn show(
    State(rest): State<Arc<Rest>>,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let gateway = gateway(&rest)?;
    if !rest.callers.access.needs_token() {
        let text = "This server answers everybody who can reach it.";
        let title = "You need no login";
        return Ok(message(StatusCode::OK, title, text, console()));
    }
    let next = own_path(query.get("next").unwrap_or_default());
    match rest.callers.person(&headers).await {
        Ok(_) if next != "/" => Ok(see_other(next)),
        Ok(person) => Ok(logged_in(gateway, &login_name(gateway, &person.scope))),
        Err(error) if error.code() != Code::Unauthenticated => Err(error.into()),
        Err(_) => Ok(ask(gateway, StatusCode::OK, "", next, None)),
    }
}

/// Returns the name with which the caller logs in.
pub(super) fn login_name(gateway: &GatewayState, person: &Scope) -> String {
    let user = person.actor.strip_prefix("user:");
    let table = gateway.node.access.table();
    table.login_name(person.tenant, user.unwrap_or(&person.actor))
}

fn logged_in(gateway: &GatewayState, name: &str) -> Response {
    let mut content = Html::default()
        .raw("<p>You are <strong>")
        .text(name)
        .raw("</strong>.</p>");
    if let Some((path, label)) = console() {
        content = content.link(path, label);
    }
    content = content
        .raw("<form method=\"post\" action=\"/login/end\">")
        .raw("<button class=\"second\">Log out</button></form>");
    if let Some(single_sign_on) = &gateway.node.config.single_sign_on {
        content = content
            .raw("<a class=\"button second\" href=\"")
            .text(&access::public_url(&gateway.node))
            .raw("/login/oidc/connect\">Connect with ")
            .text(&single_sign_on.name)
            .raw("</a>");
    }
    page(StatusCode::OK, "You are logged in", content)
}

/// Returns the form. `user` is what the person has typed before, and `error` what was wrong.
fn ask(
    gateway: &GatewayState,
    status: StatusCode,
    user: &str,
    next: &str,
    error: Option<&str>,
) -> Response {
    let mut content = Html::default()
        .error(error)
        .raw("<form method=\"post\" action=\"/login/password\">")
        .hidden("next", next)
        .raw("<label for=\"user\">User name</label><input id=\"user\" name=\"user\" ")
        .raw("autocomplete=\"username\" autocapitalize=\"none\" spellcheck=\"false\" required")
        .raw(if user.is_empty() { " autofocus" } else { "" })
        .raw(" value=\"")
        .text(user)
        .raw("\"><label for=\"password\">Password</label><input id=\"password\" name=\"password\" ")
        .raw("type=\"password\" autocomplete=\"current-password\" required")
        .raw(if user.is_empty() { "" } else { " autofocus" })
        .raw("><button>Log in</button></form>");
    if let Some(single_sign_on) = &gateway.node.config.single_sign_on {
        // The provider sends the browser to this address, where it must find the cookie of the login.
        content = content
            .raw("<a class=\"button second\" href=\"")
            .text(&access::public_url(&gateway.node))
            .raw("/login/oidc/start?next=")
            .text(&encoded(next))
            .raw("\">Log in with ")
            .text(&single_sign_on.name)
            .raw("</a>");
    }
    page(status, "Log in", content)
}

/// `POST /login/password`: checks name and password.
pub(super) async fn log_in(
    State(rest): State<Arc<Rest>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    content: Body,
) -> Answer {
    // Otherwise, another site could log the person in as somebody else.
    rest.callers.cookies.require_own_page(&headers)?;
    let gateway = gateway(&rest)?;
    let form = form(content).await?;
    let [user, password, next] =
        ["user", "password", "next"].map(|name| form.get(name).unwrap_or_default());
    let (node, next) = (&gateway.node, own_path(next));
    let (name, password) = (user.to_owned(), password.to_owned());
    let login = access::log_in(node, name, password, address.ip(), Lifetime::BROWSER);
    match login.await {
        Ok((_, token)) => Ok(enter(rest.callers.cookies, &token, next)),
        Err(error) => {
            let text = sentence(error.message());
            let error = HttpError::from(error);
            let mut page = ask(gateway, error.status(), user, next, Some(&text));
            error.add_retry_after(page.headers_mut());
            Ok(page)
        }
    }
}

/// `POST /login/end`: ends the login of this browser.
pub(super) async fn log_out(State(rest): State<Arc<Rest>>, headers: HeaderMap) -> Answer {
    rest.callers.cookies.require_own_page(&headers)?;
    match rest.callers.person(&headers).await {
        Ok(person) => {
            answer(&person, LogOutRequest {}).await?;
        }
        // The login has ended already.
        Err(error) if error.code() == Code::Unauthenticated => {}
        Err(error) => return Err(error.into()),
    }
    let mut response = see_other("/login");
    let cookie = rest.callers.cookies.clear();
    response.headers_mut().append(SET_COOKIE, cookie);
    Ok(response)
}
