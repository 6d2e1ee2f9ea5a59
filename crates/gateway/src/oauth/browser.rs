//! `GET /oauth/start`: begins the authorization of a connection in the browser of the person who has asked for it.
//!
//! Whoever signs in at the provider puts the own account into the connection. So the link must not work for somebody
//! else: this page needs the login of the person, and gives the browser a cookie. The callback needs the same browser.
//!
//! Without access control, nobody can log in. Then the link leads to the provider at once, and works in every browser.

use axum::{
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use tidemill_access::{Cookie, Cookies};
use tidemill_leader::actor::AskError;
use tidemill_rows::Hash;
use tidemill_steps::oauth::{START_PATH, begun, provider_url, read_state};
use tidemill_types::{Scope, environment, limits::CONNECTION_AUTHORIZATION_MS_MAX};
use tonic::{Code, Status};

use crate::{
    HttpCallers,
    late::starting,
    pages::{Html, go_on, page, see_other},
};

/// The cookie of a browser that has begun an authorization. Its value is the hash of the parameter `state`.
const BEGUN: Cookie = Cookie {
    name: "__Host-tidemill-authorize",
    // The provider sends the browser back.
    same_site: "Lax",
};
/// The data that a browser needs to continue the authorization of a program.
const PERMISSION: &str = "connections.write";

/// Why the browser is not sent to the provider.
pub(super) enum Refused {
    /// The person must log in first.
    NoLogin,
    /// The link is wrong, used or too old.
    Unknown,
    /// Somebody else has asked for the authorization.
    OtherPerson,
    /// The cluster cannot answer.
    Cluster(Status),
}

impl From<AskError> for Refused {
    fn from(error: AskError) -> Self {
        Self::Cluster(error.into())
    }
}

/// Sends the browser to the provider, with a cookie for the way back. If a program has asked, first asks the person, who
/// confirms with a `POST`: a provider that remembers the consent would return at once.
pub(super) async fn begin(
    callers: &HttpCallers,
    is_confirmed: bool,
    headers: &HeaderMap,
    state: &str,
) -> Result<Response, Refused> {
    let gateway = callers.gateway.get().ok_or_else(starting);
    let node = &gateway.map_err(Refused::Cluster)?.node;
    let (id, hash) = read_state(state).ok_or(Refused::Unknown)?;
    let person = match is_confirmed {
        true => callers.sender(headers).await,
        false => callers.person(headers).await,
    };
    let person = person.map_err(|status| match status.code() {
        Code::Unauthenticated => Refused::NoLogin,
        Code::PermissionDenied => Refused::OtherPerson,
        _ => Refused::Cluster(status),
    })?;
    if person.scope.tenant != id.tenant {
        return Err(Refused::OtherPerson);
    }
    let begun = begun(node, &id, hash).await?;
    let begun = begun.ok_or(Refused::Unknown)?;
    if !may_continue(&begun.by, &id.name, &person.scope) {
        return Err(Refused::OtherPerson);
    }
    if !is_confirmed && begun.by != *person.scope.actor {
        let content = Html::default()
            .raw("<p>")
            .text(&begun.by)
            .raw(" asks you to put your account into the connection ")
            .text(&id.name)
            .raw(". Flows can then act in your name.</p><form method=\"post\"><button>Continue</button></form>");
        return Ok(page(StatusCode::OK, "Authorize a connection", content));
    }
    let url = provider_url(node, &id, &begun, state)?;
    let seconds = CONNECTION_AUTHORIZATION_MS_MAX / 1_000;
    let cookie = callers.cookies.header(BEGUN, &hash.to_string(), seconds);
    if is_confirmed || !callers.cookies.has_logins() {
        // A page, because browsers do not let the answer to a form or to our script redirect to another site.
        return Ok(go_on(cookie, &url));
    }
    let location = HeaderValue::try_from(url).expect("a URL is ASCII");
    let headers = [
        (header::LOCATION, location),
        (header::SET_COOKIE, cookie),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        ),
    ];
    Ok((StatusCode::SEE_OTHER, headers).into_response())
}

/// Returns the answer for a person who must log in first. `state` is valid, so it needs no encoding.
pub(super) fn log_in_first(state: &str) -> Response {
    see_other(&format!("/login?next={START_PATH}%3Fstate%3D{state}"))
}

/// Returns whether a request comes from the browser that has begun the authorization.
pub(super) fn has_begun(cookies: Cookies, headers: &HeaderMap, hash: Hash) -> bool {
    let hash = hash.to_string();
    cookies.find_all(BEGUN, headers).any(|value| value == hash)
}

/// Returns whether a person may continue an authorization that `by` has begun. Programs cannot log in with a browser, so
/// everybody who may change connections can continue for them.
fn may_continue(by: &str, connection: &str, person: &Scope) -> bool {
    let environment = environment::split(connection).map_or("", |(_, environment)| environment);
    // The person may have lost the permission since then.
    let is_allowed = person.has_in(PERMISSION, environment);
    is_allowed && (!by.starts_with("user:") || by == &*person.actor)
}

#[cfg(test)]
mod tests {
    use tidemill_types::Permissions;

    use axum::http::header::COOKIE;

    use super::*;

    fn person(actor: &str, permission: &str) -> Scope {
        Scope {
            actor: actor.into(),
            permissions: Permissions::named(permission).expect("a permission"),
            ..Scope::open()
        }
    }

    #[test]
    fn only_the_person_who_has_asked_can_continue() {
        let ada = person("user:ada", "connections.write");
        assert!(may_continue("user:ada", "shop", &ada));
        assert!(!may_continue("user:adam", "shop", &ada));
        assert!(!may_continue(
            "user:ada",
            "shop",
            &person("user:ada", "flows.read")
        ));
        assert!(may_continue("service:deploy", "shop", &ada));
        assert!(!may_continue(
            "service:deploy",
            "shop",
            &person("user:bob", "flows.read")
        ));
    }

    #[test]
    fn callback_recognises_the_browser() {
        let (cookies, hash) = (Cookies::default(), Hash([7; 32]));
        let cookie = cookies.header(BEGUN, &hash.to_string(), 600);
        let cookie = cookie.to_str().expect("ASCII");
        let (cookie, _) = cookie.split_once(';').expect("attributes");
        let cookie = format!("tidemill-authorize=planted; {cookie}");
        let headers = HeaderMap::from_iter([(COOKIE, cookie.parse().expect("ASCII"))]);
        assert!(has_begun(cookies, &headers, hash));
        assert!(!has_begun(cookies, &headers, Hash([8; 32])));
        assert!(!has_begun(cookies, &HeaderMap::new(), hash));
    }
}
