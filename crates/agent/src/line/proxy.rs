//! The proxy of the site, through which the agent reaches the cluster. Requests of steps do not use it.

use std::io;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use url::{Url, form_urlencoded};

use super::host_and_port;
use crate::AgentError;

/// Returns the proxy for a node: the one of `agent.toml`, or else that of the environment. An empty text means none.
pub(super) fn of(endpoint: &Url, configured: Option<&str>) -> Result<Option<Url>, AgentError> {
    let variable = |name: &str| {
        std::env::var(name)
            .or_else(|_| std::env::var(name.to_lowercase()))
            .unwrap_or_default()
    };
    let text = match configured {
        // Only this machine has such an address, and the proxy would see the secrets.
        _ if endpoint.scheme() != "https" => String::new(),
        Some(text) => text.to_owned(),
        None if is_excepted(host_and_port(endpoint).0, &variable("NO_PROXY")) => String::new(),
        None => variable("HTTPS_PROXY"),
    };
    if text.is_empty() {
        return Ok(None);
    }
    let text = if text.contains("://") {
        text
    } else {
        format!("http://{text}")
    };
    let url = Url::parse(&text).ok().filter(|url| url.scheme() == "http");
    // The text may contain a password.
    let invalid = || {
        AgentError("proxy: `proxy` in agent.toml or HTTPS_PROXY must be like http://USER:PASSWORD@HOST:PORT".to_owned())
    };
    url.map(Some).ok_or_else(invalid)
}

/// Returns true if a list like that of `NO_PROXY` contains a host, or a domain above it.
fn is_excepted(host: &str, list: &str) -> bool {
    list.split(',').map(str::trim).any(|entry| {
        let domain = entry.trim_start_matches(['*', '.']).to_ascii_lowercase();
        entry == "*"
            || host == domain
            || (!domain.is_empty() && host.ends_with(&format!(".{domain}")))
    })
}

/// Asks the proxy for a tunnel to a node.
pub(super) async fn connect(stream: &mut TcpStream, proxy: &Url, endpoint: &Url) -> io::Result<()> {
    let target = format!(
        "{}:{}",
        endpoint.host_str().unwrap_or_default(),
        host_and_port(endpoint).1
    );
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
    if !proxy.username().is_empty() {
        let pair = format!(
            "{}:{}",
            decoded(proxy.username()),
            decoded(proxy.password().unwrap_or_default())
        );
        request.push_str(&format!(
            "Proxy-Authorization: Basic {}\r\n",
            STANDARD.encode(pair)
        ));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    match tidemill_tunnel::read_status(stream).await? {
        200..=299 => Ok(()),
        407 => Err(io::Error::other(
            "it wants a password (407): write http://USER:PASSWORD@HOST:PORT. The agent knows only the method Basic",
        )),
        status => Err(io::Error::other(format!(
            "it answers {status} to CONNECT {target}: allow this host and port there"
        ))),
    }
}

/// Decodes the user or the password of a URL.
fn decoded(text: &str) -> String {
    // The decoder is one for forms, where these two have a meaning.
    let field = format!("={}", text.replace('+', "%2B").replace('&', "%26"));
    form_urlencoded::parse(field.as_bytes())
        .map(|(_, value)| value)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_match_whole_parts_of_a_name() {
        for (list, expected) in [
            ("", false),
            ("*", true),
            ("a, .example.com", true),
            ("Tide.example.com", true),
            ("ample.com", false),
        ] {
            assert_eq!(is_excepted("tide.example.com", list), expected, "{list}");
        }
    }

    #[test]
    fn password_is_decoded() {
        assert_eq!(decoded("a%40b+c&d%3D"), "a@b+c&d=");
    }
}
