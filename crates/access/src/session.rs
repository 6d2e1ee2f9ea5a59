//! Logins of people with a browser. Such a login is an ordinary temporary token, which the browser keeps in a cookie.
//!
//! A browser adds the cookie to all requests to this host, also to those that a page of another site sends. So a cookie
//! counts only if one of our own pages has sent the request. Requests of programs that use the API also need a content
//! type that no form has. The gRPC port and webhooks ignore cookies.
//!
//! Without HTTPS, a browser also shares its cookies with all other ports of the host, where the code of flows can listen.
//! Then no cookie is a login: our pages store the token for their own port, and send it in the header `authorization`.

use std::net::SocketAddr;

use axum::{
    extract::{Request, State},
    http::{
        HeaderMap, HeaderValue,
        header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, ORIGIN},
    },
    middleware::Next,
    response::Response,
};
use tidemill_leader::status::grpc_code;
use tidemill_node::config::Config;
use tidemill_types::{
    ErrorClass,
    token::{TokenKind, TokenText},
};
use tonic::Status;
use url::Url;

use super::log_in::Lifetime;
use crate::Node;

/// A cookie of this server.
#[derive(Clone, Copy)]
pub struct Cookie {
    /// Its name over TLS. Browsers accept a name with this beginning only over TLS and only from this host. So nobody else
    /// can log a person in as somebody else.
    pub name: &'static str,
    /// Whether browsers send it when a person comes from another site: `Strict` or `Lax`.
    pub same_site: &'static str,
}

/// The cookie with a browser's login.
const LOGIN: Cookie = Cookie {
    name: "__Host-tidemill",
    same_site: "Strict",
};

/// Reads and writes the cookies of browsers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cookies {
    /// Whether browsers reach the HTTP port over TLS.
    is_secure: bool,
}

impl Cookies {
    pub fn new(config: &Config) -> Self {
        Self {
            is_secure: config.has_https(),
        }
    }

    /// Returns whether a browser keeps its login in a cookie. Otherwise, the scripts of our pages keep it.
    pub fn has_logins(self) -> bool {
        self.is_secure
    }

    /// Returns the name of a cookie as the browser knows it.
    fn name(self, cookie: Cookie) -> &'static str {
        if self.is_secure {
            cookie.name
        } else {
            cookie.name.trim_start_matches("__Host-")
        }
    }

    /// Returns the value of `Set-Cookie` that gives a browser this token. Use it only if [`Self::has_logins`] is true.
    pub fn set(self, token: &TokenText) -> HeaderValue {
        self.header(LOGIN, token.expose(), Lifetime::BROWSER.seconds())
    }

    /// Returns the value of `Set-Cookie` that removes the token.
    pub fn clear(self) -> HeaderValue {
        self.header(LOGIN, "", 0)
    }

    /// Returns the value of `Set-Cookie` that gives a browser a cookie for this time. The value must be ASCII.
    pub fn header(self, cookie: Cookie, value: &str, seconds: u64) -> HeaderValue {
        let (name, same_site) = (self.name(cookie), cookie.same_site);
        let secure = if self.is_secure { "; Secure" } else { "" };
        let text = format!(
            "{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite={same_site}{secure}"
        );
        let mut header = HeaderValue::try_from(text).expect("the value is ASCII");
        header.set_sensitive(true);
        header
    }

    /// Returns the value of a cookie in the headers of a request.
    pub fn find(self, cookie: Cookie, headers: &HeaderMap) -> Option<&str> {
        self.find_all(cookie, headers).next()
    }

    /// Returns the values of all cookies with this name. Without HTTPS, another port of the host can set one for a longer
    /// path. Browsers send that one first, and our own cookie does not replace it.
    pub fn find_all(self, cookie: Cookie, headers: &HeaderMap) -> impl Iterator<Item = &str> {
        let wanted = self.name(cookie);
        let cookies = headers.get_all(COOKIE).into_iter();
        // Cookies of other applications share the header, and may contain any bytes.
        cookies
            .flat_map(|cookies| cookies.as_bytes().split(|byte| *byte == b';'))
            .filter(|cookie| cookie.is_ascii())
            .filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().split_once('='))
            .filter_map(move |(name, value)| (name == wanted).then_some(value))
    }

    /// Returns the token in a browser's cookie, as a value of the header `authorization`.
    pub fn token(self, headers: &HeaderMap) -> Option<HeaderValue> {
        let token = self.find(LOGIN, headers).filter(|_| self.has_logins())?;
        as_login(token)
    }

    /// Returns the login with which a browser requests a page, as a value of the header `authorization`.
    pub fn login(self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.has_logins() {
            return self.token(headers);
        }
        let sent = headers.get(AUTHORIZATION)?.to_str().ok()?;
        as_login(sent.strip_prefix("Bearer ")?)
    }

    /// Rejects a request that none of our own pages has sent.
    pub fn require_own_page(self, headers: &HeaderMap) -> Result<(), Status> {
        let is_own = match headers.get("sec-fetch-site") {
            Some(site) => site == "same-origin",
            // Browsers send that header only over TLS and to their own machine. `http/hosts.rs` has compared the origin
            // with the host. Anybody on the network can forge a page of this host without TLS.
            None => headers.get(ORIGIN).is_some_and(|origin| {
                !self.is_secure || origin.as_bytes().starts_with(b"https://")
            }),
        };
        if is_own {
            return Ok(());
        }
        let message = "only pages of this server may send this request: open the page again";
        Err(Status::new(grpc_code(ErrorClass::NotAllowed), message))
    }

    /// Adds the token in the cookie to the headers of a request, if one of our own pages has sent it.
    fn authorize(self, headers: &mut HeaderMap) {
        if !headers.contains_key(AUTHORIZATION)
            && has_type_of_api(headers)
            && self.require_own_page(headers).is_ok()
            && let Some(token) = self.token(headers)
        {
            headers.insert(AUTHORIZATION, token);
        }
    }
}

/// Returns the value of the header `authorization` for a token, if it is the login of a person.
fn as_login(token: &str) -> Option<HeaderValue> {
    // Somebody who has stolen another token must not get a longer one on the pages for people.
    if !token.starts_with(TokenKind::Login.prefix()) {
        return None;
    }
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// Lets our own pages use the API with the cookie.
pub async fn accept_cookies(
    State(cookies): State<Cookies>,
    mut request: Request,
    next: Next,
) -> Response {
    cookies.authorize(request.headers_mut());
    next.run(request).await
}

/// Returns whether a request has a content type that a form cannot have. For such a request, a page of another site
/// needs our permission, which it never gets.
fn has_type_of_api(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    let kind = kind.to_ascii_lowercase();
    kind == "application/json" || kind.starts_with("application/grpc-web")
}

/// Returns the address under which people reach this node with a browser, without a slash at the end.
pub fn public_url(node: &Node) -> String {
    if let Some(url) = &node.config.public_url {
        return url.clone();
    }
    let scheme = match node.config.tls {
        Some(_) => "https",
        None => "http",
    };
    let own = node.replica.member(node.replica.node());
    let own = own.map(|member| member.http).filter(|own| !own.is_empty());
    let own = own.unwrap_or_else(|| node.config.http.to_string());
    match own.parse::<SocketAddr>() {
        // The port accepts connections to all addresses of the machine.
        Ok(address) if address.ip().is_unspecified() => {
            format!("{scheme}://localhost:{}", address.port())
        }
        _ => format!("{scheme}://{own}"),
    }
}

/// Returns the address of webhooks if they have a host name of their own, without a slash at the end.
pub fn webhook_url(node: &Node) -> Option<String> {
    let host = node.config.webhook_host.as_deref()?;
    let mut url = Url::parse(&public_url(node)).ok()?;
    url.set_host(Some(host)).ok()?;
    Some(url.as_str().trim_end_matches('/').to_owned())
}

/// Returns the address of the page where the user with this invitation chooses a password.
pub fn invitation_url(node: &Node, token: &str) -> String {
    format!("{}/login/invitation?token={token}", public_url(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVER_TLS: Cookies = Cookies { is_secure: true };
    const LOCAL: Cookies = Cookies { is_secure: false };

    fn token() -> TokenText {
        TokenText::new(TokenKind::Login, [7; 32])
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| {
            let value = value.parse().expect("ASCII");
            (name.parse().expect("a name"), value)
        });
        pairs.collect()
    }

    #[test]
    fn cookie_is_protected_as_far_as_the_port_allows() {
        let text = token().expose().to_owned();
        let set = OVER_TLS.set(&token());
        assert_eq!(
            set.to_str().expect("ASCII"),
            format!(
                "__Host-tidemill={text}; Path=/; Max-Age=604800; HttpOnly; SameSite=Strict; Secure"
            )
        );
        assert!(set.is_sensitive());
        assert_eq!(
            LOCAL.clear().to_str().expect("ASCII"),
            "tidemill=; Path=/; Max-Age=0; HttpOnly; SameSite=Strict"
        );
    }

    #[test]
    fn cookies_that_are_not_ascii_are_skipped() {
        // With a Unicode space before the name, a browser does not enforce the rules of `__Host-`.
        let sent = b"city=K\xf6ln; \xc2\xa0__Host-tidemill=forged; __Host-tidemill=own";
        let sent = HeaderValue::from_bytes(sent).expect("a header");
        let headers = HeaderMap::from_iter([(COOKIE, sent)]);
        assert_eq!(OVER_TLS.find(LOGIN, &headers), Some("own"));
    }

    #[test]
    fn cookie_has_only_the_login_of_a_person_under_its_own_name() {
        let login = format!("a=b; __Host-tidemill={}; c", token().expose());
        let found = OVER_TLS.token(&headers(&[("cookie", &login)]));
        let expected = format!("Bearer {}", token().expose());
        assert_eq!(found.expect("a token").to_str().ok(), Some(&*expected));
        assert_eq!(LOCAL.token(&headers(&[("cookie", &login)])), None);
        let other = TokenText::new(TokenKind::CommandLine, [7; 32]);
        let other = format!("__Host-tidemill={}", other.expose());
        assert_eq!(OVER_TLS.token(&headers(&[("cookie", &other)])), None);
    }

    #[test]
    fn cookie_counts_only_for_requests_of_our_own_pages() {
        let cookie = format!("__Host-tidemill={}", token().expose());
        let counts = |more: &[(&'static str, &str)]| {
            let mut headers = headers(more);
            headers.insert(COOKIE, cookie.parse().expect("ASCII"));
            OVER_TLS.authorize(&mut headers);
            headers.contains_key(AUTHORIZATION)
        };
        let json = ("content-type", "application/json; charset=utf-8");
        let same = ("sec-fetch-site", "same-origin");
        let origin = ("origin", "https://127.0.0.1:7480");
        assert!(counts(&[json, same]));
        assert!(counts(&[json, origin]));
        assert!(counts(&[
            ("content-type", "application/grpc-web+proto"),
            same
        ]));
        for forged in [
            &[json][..],
            &[same],
            &[same, ("content-type", "text/plain")],
            &[same, ("content-type", "application/x-www-form-urlencoded")],
            &[json, ("sec-fetch-site", "same-site"), origin],
            &[json, ("sec-fetch-site", "cross-site")],
            &[json, ("sec-fetch-site", "none")],
        ] {
            assert!(!counts(forged), "{forged:?}");
        }
    }

    #[test]
    fn cookie_is_no_login_without_tls() {
        let cookie = format!("tidemill={}", token().expose());
        let mut planted = headers(&[
            ("cookie", &cookie),
            ("content-type", "application/json"),
            ("sec-fetch-site", "same-origin"),
        ]);
        LOCAL.authorize(&mut planted);
        assert!(!planted.contains_key(AUTHORIZATION));
        assert_eq!(LOCAL.login(&planted), None);
    }

    #[test]
    fn pages_accept_a_login_in_the_header_only_without_tls() {
        let sent = |kind| {
            let value = format!("Bearer {}", TokenText::new(kind, [7; 32]).expose());
            headers(&[("authorization", &value)])
        };
        let login = sent(TokenKind::Login);
        assert_eq!(LOCAL.login(&login).as_ref(), login.get(AUTHORIZATION));
        assert_eq!(OVER_TLS.login(&login), None);
        assert_eq!(LOCAL.login(&sent(TokenKind::CommandLine)), None);
    }

    #[test]
    fn page_without_tls_is_not_our_own_if_we_have_tls() {
        let is_own = |origin| {
            OVER_TLS
                .require_own_page(&headers(&[("origin", origin)]))
                .is_ok()
        };
        assert!(is_own("https://flows.example") && !is_own("http://flows.example"));
    }

    #[test]
    fn token_in_the_headers_wins_over_the_cookie() {
        let cookie = format!("__Host-tidemill={}", token().expose());
        let mut headers = headers(&[
            ("cookie", &cookie),
            ("authorization", "Bearer x"),
            ("content-type", "application/json"),
            ("sec-fetch-site", "same-origin"),
        ]);
        OVER_TLS.authorize(&mut headers);
        assert_eq!(headers[AUTHORIZATION], "Bearer x");
    }
}
