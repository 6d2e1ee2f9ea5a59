//! Decides which redirects to follow.

#[cfg(test)]
mod tests;

use http::{
    HeaderMap, Method,
    header::{ACCEPT, ACCEPT_LANGUAGE, CONTENT_TYPE, LOCATION},
};
use url::Url;

use crate::{Answer, Credentials, Failure, Request, Stage};

/// Where a request goes next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The same request goes to this URL.
    Same(Url),
    /// The server has accepted a `POST`, and this URL has its answer.
    Get(Url),
}

/// Returns where the answer redirects the request, or `None` if the answer is no redirect or must not be followed.
///
/// Credentials and the body never go to another origin, so a request with a body ends there. A request that changes
/// something is only repeated if the status demands the same method. After a `POST`, 302 and 303 lead to its answer.
pub(crate) fn next(
    request: &Request,
    from: &Url,
    status: u16,
    headers: &HeaderMap,
) -> Option<Next> {
    let only_reads = matches!(request.method, Method::GET | Method::HEAD);
    let leads_to_answer = request.method == Method::POST && matches!(status, 302 | 303);
    let is_followed = match status {
        301..=303 => only_reads || leads_to_answer,
        307 | 308 => true,
        _ => false,
    };
    if !is_followed || has_rule(request, status) {
        return None;
    }
    let mut next = target(from, headers)?;
    next.set_fragment(None);
    let is_plain = next.username().is_empty() && next.password().is_none();
    if !is_plain || !matches!(next.scheme(), "http" | "https") {
        return None;
    }
    let is_downgrade = from.scheme() == "https" && next.scheme() == "http";
    if leads_to_answer {
        // The server may have done nothing yet, and then a `GET` would look like a success.
        let may_be_moved = status == 302 && is_same_page(from, &next);
        return (!is_downgrade && !may_be_moved).then_some(Next::Get(next));
    }
    let may_leave = only_reads && request.body.is_none() && !is_downgrade;
    (is_home(from, &next) || may_leave).then_some(Next::Same(next))
}

/// Returns true if a redirect leads to another host whose name contains a secret or its beginning. Name servers and errors
/// would get that name.
///
/// This searches the header as it was sent. A parsed host is in lower case or Punycode, and ends at a slash of the secret.
pub(crate) fn has_secret_host(from: &Url, headers: &HeaderMap, credentials: &Credentials) -> bool {
    let Some(next) = target(from, headers).filter(|next| next.host() != from.host()) else {
        return false;
    };
    let hidden = headers
        .get(LOCATION)
        .and_then(|location| credentials.hide(location.as_bytes()));
    hidden.is_some_and(|hidden| {
        let without = from.join(&String::from_utf8_lossy(&hidden));
        !without.is_ok_and(|without| without.host() == next.host())
    })
}

/// Checks an answer that is not followed. Servers send 302 and 303 after they have done the work, so such a request must not
/// look as if it had been rejected, unless its node says what the status means.
///
/// # Errors
/// [`Failure`] if the request may have taken effect.
pub fn check_unfollowed(
    request: &Request,
    from: &Url,
    status: u16,
    headers: &HeaderMap,
) -> Result<(), Failure> {
    let may_have_effect = match status {
        302 => !target(from, headers).is_some_and(|next| is_moved(from, &next)),
        303 => true,
        _ => false,
    };
    if !may_have_effect || has_rule(request, status) || request.is_harmless() {
        return Ok(());
    }
    let reason = "this redirect is not followed";
    Err(Failure::new(Stage::Body { status }, reason))
}

/// Returns true if the request's node says what this status means.
fn has_rule(request: &Request, status: u16) -> bool {
    let rules = &request.rules;
    rules.fail_on.contains(&status) || rules.retry_on.contains(&status)
}

/// Returns true if the server only corrects the URL: a slash at its end, `www.` or https. It has done nothing yet.
fn is_moved(from: &Url, next: &Url) -> bool {
    let is_upgrade = from.scheme() == "http" && next.scheme() == "https";
    let is_corrected = is_upgrade || from.host() != next.host() || from.path() != next.path();
    is_corrected && is_same_page(from, next) && from.query() == next.query()
}

fn target(from: &Url, headers: &HeaderMap) -> Option<Url> {
    let location = std::str::from_utf8(headers.get(LOCATION)?.as_bytes()).ok()?;
    from.join(location).ok()
}

/// Returns the status that an answer counts as: 401 if it redirects to the login page. That page is never a result.
///
/// Some servers also go there after an effect, such as a registration. So the outcome of a request that must not be repeated
/// is unknown, unless its connection says that the status means an expired session.
pub(crate) fn meant_status(
    request: &Request,
    from: &Url,
    status: u16,
    headers: &HeaderMap,
) -> Result<u16, Failure> {
    let rules = &request.rules;
    let is_login = |url: &Url| {
        rules
            .login
            .as_ref()
            .is_some_and(|login| is_login_page(login, url))
    };
    let leads_to_login = matches!(status, 302 | 303 | 307)
        && !is_login(from)
        && target(from, headers).is_some_and(|to| is_login(&to));
    if !leads_to_login {
        return Ok(status);
    }
    // 307 itself asks for the same request again.
    if request.is_repeatable() || status == 307 || rules.expired_on.contains(&status) {
        return Ok(401);
    }
    let reason = format!(
        "it leads to the login page. If that always means an expired session, add {status} to the connection's `expiredStatus`"
    );
    Err(Failure::new(Stage::Body { status }, reason))
}

/// Returns whether a URL is the login page. `/` and `index.php` never are, because they also show other pages.
fn is_login_page(login: &Url, url: &Url) -> bool {
    // ASP.NET ignores the case, and Java adds `;jsessionid=`.
    let [login, url] = [login, url].map(|url| {
        let mut plain = url.clone();
        plain.set_path(
            &url.path()
                .split(';')
                .next()
                .unwrap_or_default()
                .to_lowercase(),
        );
        plain
    });
    let name = login.path().trim_end_matches('/').rsplit('/').next();
    name.is_some_and(|name| !name.is_empty() && !name.starts_with("index."))
        && is_same_page(&login, &url)
}

/// Returns true if two URLs differ only in their scheme, their port, their query, `www.` or a slash at the end.
fn is_same_page(from: &Url, next: &Url) -> bool {
    let page = |url: &Url| {
        let host = url.host_str().unwrap_or_default();
        let host = host.strip_prefix("www.").unwrap_or(host).to_owned();
        (host, url.path().trim_end_matches('/').to_owned())
    };
    page(from) == page(next)
}

/// Returns the request for the answer to a `POST`.
pub(crate) fn get(post: &Request) -> Request {
    Request {
        method: Method::GET,
        body: None,
        idempotency: None,
        ..post.clone()
    }
}

/// Returns the headers without those that belong to the body and to the idempotency key of a `POST`.
pub(crate) fn without_body(mut headers: HeaderMap, post: &Request) -> HeaderMap {
    headers.remove(CONTENT_TYPE);
    if let Some((name, _)) = &post.idempotency {
        headers.remove(name);
    }
    headers
}

/// Judges the answer to a `POST` that the server has redirected to another URL with this status. The `POST` has taken
/// effect. So an error there must not look like an error of the `POST`, which could be repeated.
pub(crate) fn after_effect(
    status: u16,
    answer: Result<Answer, Failure>,
) -> Result<Answer, Failure> {
    let reason = match answer {
        Ok(answer) if answer.is_success() => return Ok(answer),
        Ok(answer) => format!("the server answered {} there", answer.status),
        Err(failure) if matches!(failure.stage, Stage::TooLarge { .. }) => return Err(failure),
        Err(failure) => failure.reason,
    };
    let reason = format!("it leads to another URL, which has no usable answer: {reason}");
    Err(Failure::new(Stage::Body { status }, reason))
}

/// Returns true if the answer is HTML from another host or path than the request's.
#[must_use]
pub fn is_other_page(request: &Request, answer: &Answer) -> bool {
    let (asked, found) = (&request.url, &answer.url);
    let is_moved = asked.host() != found.host()
        || asked.path().trim_end_matches('/') != found.path().trim_end_matches('/');
    let mut kinds = answer.headers.get_all(CONTENT_TYPE).iter();
    is_moved
        && kinds.any(|kind| {
            let kind = kind.to_str().unwrap_or_default();
            kind.to_ascii_lowercase().contains("html")
        })
}

/// Rejects a web page at the end of redirects, unless the request may expect one. Login proxies and web frameworks answer an
/// expired token like this, and have done nothing.
pub(crate) fn unless_stray_page(
    request: &Request,
    credentials: &Credentials,
    answer: Answer,
) -> Result<Answer, Failure> {
    if !answer.is_success() || !is_other_page(request, &answer) {
        return Ok(answer);
    }
    let mut headers = request.headers.iter();
    let asks_for_page =
        headers.any(|(name, value)| name.eq_ignore_ascii_case("accept") && value.contains("html"));
    let is_form = request
        .body
        .as_ref()
        .is_some_and(|body| body.content_type.contains("form-"));
    let only_reads = matches!(request.method, Method::GET | Method::HEAD);
    let is_usual = match is_home(&request.url, &answer.url) {
        true => only_reads || is_form,
        false => only_reads && matches!(credentials, Credentials::None),
    };
    if asks_for_page || is_usual {
        return Ok(answer);
    }
    // The new URL is left out, because it may contain a session.
    let reason = "the server redirects to a web page, probably to a login: check `auth` of the connection. If the page is \
                  the right answer, add the header `accept: text/html`";
    Err(Failure::new(Stage::Sent, reason))
}

/// Returns true if both URLs have the same scheme, host and port.
pub(crate) fn is_home(from: &Url, next: &Url) -> bool {
    from.origin() == next.origin()
}

/// Returns the headers that another origin may see.
pub(crate) fn harmless(headers: &HeaderMap) -> HeaderMap {
    [ACCEPT, ACCEPT_LANGUAGE]
        .into_iter()
        .filter_map(|name| headers.get(&name).cloned().map(|value| (name, value)))
        .collect()
}
