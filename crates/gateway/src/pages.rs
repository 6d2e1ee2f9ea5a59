//! The pages for people who log in with a browser: log in and out, confirm the login of a command line, and choose a
//! password. Also the page where people answer a step. They are plain HTML. With HTTPS, they work without
//! scripts. Otherwise, `pages/login.js` keeps the login and sends it.
//!
//! `POST /login` belongs to clients of the Open Integration Hub, so the forms have paths of their own.

mod answer;
mod code;
mod invitation;
mod sign_in;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    http::{
        HeaderMap, HeaderName, HeaderValue, StatusCode,
        header::{
            ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION,
            REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
        },
    },
    response::{IntoResponse, Response},
    routing::{get, post},
};
use tidemill_access::Cookies;
use tidemill_leader::{actor::AskError, checks::invalid};
use tidemill_types::{limits::LOGIN_BYTES_MAX, text::url_encoded, token::TokenText};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{
    GatewayState,
    rest::{HttpError, Query, Rest},
};
use crate::late::starting;

const STYLE: &str = include_str!("pages/style.css");
const SCRIPT: &str = include_str!("pages/login.js");
/// The header in which the script sends the parameter `state` of the last visit to a provider that it has begun.
const BEGUN: &str = "x-tidemill-begun";
/// Maximum time to receive a form.
pub(super) const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// The headers of all pages.
const HEADERS: [(HeaderName, &str); 5] = [
    (CONTENT_TYPE, "text/html; charset=utf-8"),
    // Nothing but our own style sheet and script, and nobody may show the page inside another one.
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    (CACHE_CONTROL, "no-store"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // The address may contain an invitation. Without any referrer, browsers would hide the origin of our forms.
    (REFERRER_POLICY, "same-origin"),
];

/// The routes of the pages.
pub(super) fn routes() -> Router<Arc<Rest>> {
    Router::new()
        .route("/", get(home))
        .route(
            "/answer/{execution}/{step}/{key}",
            get(answer::show).post(answer::receive),
        )
        .route("/login", get(sign_in::show))
        .route("/login/password", post(sign_in::log_in))
        .route("/login/end", post(sign_in::log_out))
        .route("/login/code", get(code::show).post(code::answer))
        .route(
            "/login/invitation",
            get(invitation::show).post(invitation::accept),
        )
        .route(
            "/login/style.css",
            get(|| async { ([(CONTENT_TYPE, "text/css")], STYLE) }),
        )
        .route(
            "/login/login.js",
            get(|| async { ([(CONTENT_TYPE, "text/javascript")], SCRIPT) }),
        )
}

/// `GET /`: leads people to the console. A server without it has only the pages for the login.
async fn home(headers: HeaderMap) -> Response {
    let kinds = headers.get(ACCEPT).and_then(|kinds| kinds.to_str().ok());
    let is_browser = kinds.is_some_and(|kinds| kinds.contains("text/html"));
    see_other(match console() {
        Some((path, _)) if is_browser => path,
        _ => "/login",
    })
}

/// Returns the link to the console: its path and its label. `None` if this server has no console.
fn console() -> Option<(&'static str, &'static str)> {
    tidemill_console::index().map(|_| ("/console/", "Open the console"))
}

/// A piece of HTML.
#[derive(Default)]
pub struct Html(String);

impl Html {
    /// Adds HTML. It is a constant, so that nobody else's text can become a part of the page.
    pub fn raw(mut self, html: &'static str) -> Self {
        self.0.push_str(html);
        self
    }

    /// Adds a text, also within the quotes of an attribute.
    pub fn text(mut self, text: &str) -> Self {
        for letter in text.chars() {
            match letter {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                letter => self.0.push(letter),
            }
        }
        self
    }

    fn html(mut self, other: &Self) -> Self {
        self.0.push_str(&other.0);
        self
    }

    /// Adds what was wrong with the last request, if anything was.
    fn error(self, error: Option<&str>) -> Self {
        match error {
            Some(error) => self
                .raw("<p class=\"error\" role=\"alert\">")
                .text(error)
                .raw("</p>"),
            None => self,
        }
    }

    /// Adds a field that people do not see.
    fn hidden(self, name: &str, value: &str) -> Self {
        self.raw("<input type=\"hidden\" name=\"")
            .text(name)
            .raw("\" value=\"")
            .text(value)
            .raw("\">")
    }

    /// Adds a link that looks like a button.
    fn link(self, path: &str, label: &str) -> Self {
        self.raw("<a class=\"button\" href=\"")
            .text(path)
            .raw("\">")
            .text(label)
            .raw("</a>")
    }
}

/// Returns a page with all headers.
pub fn page(status: StatusCode, title: &str, content: Html) -> Response {
    render(status, title, &Html::default(), &content)
}

fn render(status: StatusCode, title: &str, head: &Html, content: &Html) -> Response {
    render_in("en", status, title, head, content)
}

fn render_in(
    language: &'static str,
    status: StatusCode,
    title: &str,
    head: &Html,
    content: &Html,
) -> Response {
    let page = Html::default()
        .raw("<!doctype html>\n<html lang=\"")
        .raw(language)
        .raw("\"><head><meta charset=\"utf-8\">")
        .raw("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"><title>")
        .text(title)
        .raw(" – Tidemill</title><link rel=\"stylesheet\" href=\"/login/style.css\">")
        .raw("<script type=\"module\" src=\"/login/login.js\"></script>")
        .html(head)
        .raw("</head><body><main><p class=\"brand\">Tidemill</p><h1>")
        .text(title)
        .raw("</h1>")
        .html(content)
        .raw("</main></body></html>\n");
    (status, HEADERS, page.0).into_response()
}

/// Returns a page with a text, and perhaps a link: its path and its label.
pub fn message(
    status: StatusCode,
    title: &str,
    text: &str,
    link: Option<(&str, &str)>,
) -> Response {
    let mut content = Html::default().raw("<p>").text(text).raw("</p>");
    if let Some((path, label)) = link {
        content = content.link(path, label);
    }
    page(status, title, content)
}

/// Sets a cookie and continues at another address. Unlike a redirect, this also works if another site has sent the
/// browser here: the browser then adds our cookies to the next request.
pub fn go_on(cookie: HeaderValue, url: &str) -> Response {
    let head = Html::default()
        .raw("<meta http-equiv=\"refresh\" content=\"0;url=")
        .text(url)
        .raw("\">");
    let content = Html::default().link(url, "Continue");
    let mut response = render(StatusCode::OK, "One moment", &head, &content);
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

/// Answers a form that has logged a person in: gives the browser the login, and continues at the path `next`.
fn enter(cookies: Cookies, token: &TokenText, next: &str) -> Response {
    if !cookies.has_logins() {
        return hand_over(cookies, token, next);
    }
    let mut response = see_other(next);
    let cookie = cookies.set(token);
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

/// Returns a page whose script stores a login and continues at the path `next`. Pages of other ports cannot read it.
pub fn hand_over(cookies: Cookies, token: &TokenText, next: &str) -> Response {
    let content = Html::default()
        .raw("<p>Without HTTPS, a login needs JavaScript and the storage of this browser.</p>")
        .raw("<a class=\"button\" data-login=\"")
        .text(token.expose())
        .raw("\" href=\"")
        .text(next)
        .raw("\">Continue</a>");
    let mut response = page(StatusCode::OK, "One moment", content);
    // An older release may have put a login into the cookie.
    response.headers_mut().append(SET_COOKIE, cookies.clear());
    response
}

/// Returns the page that a browser gets when it comes back from a provider, unless it has proved that it has begun the visit
/// with this `state`.
///
/// With HTTPS, a cookie proves that. Otherwise, every port of the host can set the cookie. So our script notes the `state`
/// in the storage of this port, and repeats the request with it in a header, which no other page can send.
pub fn demand_proof(cookies: Cookies, headers: &HeaderMap, state: &str) -> Option<Response> {
    if cookies.has_logins() {
        return None;
    }
    let Some(begun) = headers.get(BEGUN) else {
        let content = Html::default().raw(
            "<p data-repeat>Without HTTPS, this needs JavaScript and the storage of this browser.</p>",
        );
        return Some(page(StatusCode::OK, "One moment", content));
    };
    let text = "Somebody has begun this in another browser, or this browser has begun something else since. \
                Nothing has changed. Close this page, and begin again if you want to.";
    let is_other = begun.as_bytes() != state.as_bytes();
    is_other.then(|| message(StatusCode::FORBIDDEN, "This did not work", text, None))
}

/// The paths to which a login can lead, with everything below them. Flows answer under other paths of the same host, and
/// could ask people for their passwords there.
const PAGES: [&str; 7] = [
    "/answer",
    "/console",
    "/executions",
    "/flows",
    "/login",
    "/oauth/start",
    "/v1",
];

/// Returns the path, or `/` if it does not lead to a page of this server.
pub fn own_path(path: &str) -> &str {
    let place = path.split(['?', '#']).next().unwrap_or_default();
    let is_page = place == "/"
        || PAGES.iter().any(|page| {
            let below = place.strip_prefix(page);
            below.is_some_and(|below| below.is_empty() || below.starts_with('/'))
        });
    // Browsers treat `%2e` like a dot, and a backslash like a slash.
    let has_dots = place
        .split('/')
        .any(|part| [".", ".."].contains(&&*part.to_ascii_lowercase().replace("%2e", ".")));
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
    if is_page && !has_dots && path.bytes().all(is_plain) {
        path
    } else {
        "/"
    }
}

/// Sends the browser to another page.
pub fn see_other(path: &str) -> Response {
    let path = HeaderValue::try_from(path).expect("paths are ASCII");
    (StatusCode::SEE_OTHER, [(LOCATION, path)]).into_response()
}

/// Encodes a text for a parameter in a query.
fn encoded(text: &str) -> String {
    url_encoded(text, "/")
}

/// Writes an error as a sentence.
fn sentence(error: &str) -> String {
    let mut letters = error.chars();
    let first = letters
        .next()
        .map(|letter| letter.to_uppercase().to_string());
    format!("{}{}.", first.unwrap_or_default(), letters.as_str())
}

/// A page that explains why a request has failed.
pub(super) struct Failed(Status);

impl From<Status> for Failed {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<AskError> for Failed {
    fn from(error: AskError) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        let text = match self.0.code() {
            // The status speaks of headers, which only programs can set.
            Code::Unauthenticated => "You are not logged in any more.".to_owned(),
            _ => sentence(self.0.message()),
        };
        let status = HttpError::from(self.0).status();
        let link = Some(("/login", "Back to the login"));
        message(status, "This did not work", &text, link)
    }
}

type Answer = Result<Response, Failed>;

/// Returns what a node needs to answer. Fails while the node is starting.
fn gateway(rest: &Rest) -> Result<&Arc<GatewayState>, Failed> {
    Ok(rest.callers.gateway.get().ok_or_else(starting)?)
}

/// Reads the fields of a form.
async fn form(content: Body) -> Result<Query, Failed> {
    let bytes = timeout(
        FORM_TIMEOUT,
        crate::received::whole(content, LOGIN_BYTES_MAX),
    )
    .await;
    let wrong = || invalid("form", "is incomplete, too large or not UTF-8");
    let bytes = bytes.ok().flatten().ok_or_else(wrong)?;
    let text = str::from_utf8(&bytes).map_err(|_| wrong())?;
    Ok(Query::parse(text).map_err(|_| wrong())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_others_cannot_become_a_part_of_a_page() {
        let html = Html::default()
            .raw("<b title=\"")
            .text("\"><script>'&")
            .raw("\">");
        assert_eq!(html.0, "<b title=\"&quot;&gt;&lt;script&gt;&#39;&amp;\">");
    }

    #[test]
    fn login_leads_only_to_pages_of_this_server() {
        for path in ["/", "/login/code?code=A-B&c=%2F", "/console/flows#a"] {
            assert_eq!(own_path(path), path);
        }
        for other in [
            "",
            "console",
            "//page.example",
            "/\\page.example",
            "https://page.example",
            "/a\r\nset-cookie: b=c",
            "/é",
            "/hook/login",
            "/consoles",
            "/console/../hook/login",
            "/console/.%2E/hook/login",
            "/console/%2e%2e/hook/login",
        ] {
            assert_eq!(own_path(other), "/", "{other}");
        }
    }

    #[test]
    fn path_is_unchanged_after_encoding_and_decoding() {
        let path = "/login/code?code=A-B&c=d e+%é";
        let query = format!("next={}", encoded(path));
        let query = Query::parse(&query).expect("a query");
        assert_eq!(query.get("next"), Some(path));
    }

    #[tokio::test]
    async fn large_form_is_rejected() {
        let of_size = |bytes| form(Body::from(vec![b'a'; bytes]));
        assert!(of_size(LOGIN_BYTES_MAX).await.is_ok());
        assert!(of_size(LOGIN_BYTES_MAX + 1).await.is_err());
    }

    #[test]
    fn pages_run_only_our_script_and_cannot_be_framed() {
        let response = message(StatusCode::OK, "Title", "Text", None);
        let policy = response.headers()[CONTENT_SECURITY_POLICY].to_str();
        let policy = policy.expect("ASCII");
        for part in [
            "default-src 'none'",
            "script-src 'self';",
            "frame-ancestors 'none'",
        ] {
            assert!(policy.contains(part), "{policy}");
        }
        assert_eq!(response.headers()[CACHE_CONTROL], "no-store");
    }

    #[tokio::test]
    async fn only_browsers_are_sent_to_the_console() {
        let program = home(HeaderMap::new()).await;
        assert_eq!(program.headers()[LOCATION], "/login");
        let accept = "text/html,application/xhtml+xml,*/*;q=0.8";
        let browser = HeaderMap::from_iter([(ACCEPT, accept.parse().expect("ASCII"))]);
        let expected = console().map_or("/login", |(path, _)| path);
        assert_eq!(home(browser).await.headers()[LOCATION], expected);
    }

    #[test]
    fn error_becomes_a_sentence() {
        assert_eq!(sentence("the code is wrong"), "The code is wrong.");
        assert_eq!(sentence(""), ".");
    }
}
