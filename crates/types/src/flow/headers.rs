//! The headers that a flow can set in an answer to a webhook request.
//!
//! Webhooks may share their host name with the web console. Some headers change how a browser treats all pages of a
//! host, for months: cookies, `nel`, `clear-site-data` and others. New ones appear every year. So this is a list of
//! the headers that concern only the answer itself, and all others are forbidden.

/// Headers that no flow can set in an answer to a webhook request, because they control how the server sends it.
pub const RESERVED_HEADERS: [&str; 11] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "proxy-authenticate",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-tidemill-execution-id",
];

/// The headers that a flow can set, besides those that begin with one of [`ANSWER_PREFIXES`]. In alphabetical order.
pub const ANSWER_HEADERS: [&str; 50] = [
    "accept-patch",
    "accept-post",
    "accept-ranges",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "access-control-expose-headers",
    "access-control-max-age",
    "age",
    "allow",
    "cache-control",
    "content-digest",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-location",
    "content-md5",
    "content-range",
    "content-security-policy",
    "content-type",
    "cross-origin-embedder-policy",
    "cross-origin-opener-policy",
    "cross-origin-resource-policy",
    "deprecation",
    "digest",
    "etag",
    "expires",
    "idempotency-key",
    "last-modified",
    "link",
    "location",
    "permissions-policy",
    "pragma",
    "preference-applied",
    "ratelimit",
    "ratelimit-limit",
    "ratelimit-policy",
    "ratelimit-remaining",
    "ratelimit-reset",
    "referrer-policy",
    "repr-digest",
    "request-id",
    "retry-after",
    "server-timing",
    "signature",
    "signature-input",
    "sunset",
    "timing-allow-origin",
    "traceparent",
    "vary",
];

/// The headers of applications begin like this. Browsers give them no meaning for other pages. `webhook-` is for Standard
/// Webhooks and CloudEvents, `ce-` for the attributes of CloudEvents.
pub const ANSWER_PREFIXES: [&str; 3] = ["ce-", "webhook-", "x-"];

/// Proxies such as nginx obey headers that begin like this: they would send a file of their machine instead of the
/// answer, or take the node for unhealthy. `x-tidemill-` belongs to the server itself.
const PROXY_PREFIXES: [&str; 7] = [
    "x-accel-",
    "x-envoy-",
    "x-lighttpd-",
    "x-litespeed-",
    "x-reproxy-",
    "x-sendfile",
    "x-tidemill-",
];

/// Returns whether a flow can set the header with this lower-case name in an answer to a webhook request.
#[must_use]
pub fn is_answer_header(name: &str) -> bool {
    let begins = |prefix: &&str| name.starts_with(*prefix);
    ANSWER_HEADERS.binary_search(&name).is_ok()
        || (ANSWER_PREFIXES.iter().any(begins) && !PROXY_PREFIXES.iter().any(begins))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_headers_are_found_in_their_order() {
        assert!(ANSWER_HEADERS.is_sorted());
        assert!(ANSWER_HEADERS.iter().all(|name| is_answer_header(name)));
    }

    #[test]
    fn server_and_proxies_keep_their_own_headers() {
        for name in RESERVED_HEADERS
            .iter()
            .chain(&["x-accel-redirect", "x-sendfile"])
        {
            assert!(!is_answer_header(name), "{name}");
        }
    }
}
