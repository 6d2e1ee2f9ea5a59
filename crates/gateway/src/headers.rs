//! Measures the headers of requests, on all ports.

use axum::http::HeaderMap;
use tidemill_types::limits::REQUEST_HEADERS_MAX;

/// Returns the size of the names and values of headers.
pub(crate) fn bytes_of(headers: &HeaderMap) -> usize {
    let sizes = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len());
    sizes.sum()
}

/// Returns an error if there are too many headers. In HTTP/2, a header may cost its sender one byte, and the node a hundred.
pub(crate) fn too_many(headers: &HeaderMap) -> Option<String> {
    let count = headers.len();
    (count > REQUEST_HEADERS_MAX).then(|| {
        format!("the request has {count} headers, at most {REQUEST_HEADERS_MAX} are allowed")
    })
}
