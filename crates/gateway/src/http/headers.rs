//! Limits the headers of requests to the HTTP port.

use axum::{
    extract::Request,
    http::{HeaderMap, StatusCode, header::CONTENT_TYPE},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use serde_json::json;
use tidemill_types::limits::REQUEST_HEADERS_BYTES_MAX;
use tonic::Status;

use super::grpc_web::GRPC_WEB;
use crate::{
    headers::{bytes_of, too_many},
    json::Json,
};

/// Rejects requests whose headers are too large, in the form that all callers of this port can read.
pub(super) async fn limit(request: Request, next: Next) -> Response {
    match refusal(request.headers()) {
        None => next.run(request).await,
        Some(response) => response,
    }
}

/// Returns the answer to a request with too many or too large headers.
fn refusal(headers: &HeaderMap) -> Option<Response> {
    let error = too_many(headers).or_else(|| {
        let (bytes, bytes_max) = (bytes_of(headers), REQUEST_HEADERS_BYTES_MAX as usize);
        (bytes > bytes_max)
            .then(|| format!("the headers have {bytes} bytes, at most {bytes_max} are allowed"))
    })?;
    let code = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    // `error` is for callers of webhooks, and the rest for those of REST.
    let errors = [json!({ "message": error, "code": code.as_u16() })];
    let body = json!({ "error": error, "errors": errors, "message": error });
    let mut response = (code, Json(body)).into_response();
    let kind = headers.get(CONTENT_TYPE);
    if kind.is_some_and(|kind| kind.as_bytes().starts_with(GRPC_WEB)) {
        // Clients of gRPC-web take the text from a header.
        let status = Status::out_of_range(error);
        let added = status.add_header(response.headers_mut());
        added.expect("a text and a code are valid headers");
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};
    use tidemill_types::limits::REQUEST_HEADERS_MAX;
    use tonic::Code;

    use super::*;

    #[test]
    fn request_with_too_many_headers_gets_431() {
        let mut headers = HeaderMap::new();
        for _ in 0..=REQUEST_HEADERS_MAX {
            assert!(refusal(&headers).is_none());
            headers.append("a", HeaderValue::from_static(""));
        }
        assert_eq!(refusal(&headers).expect("too many").status().as_u16(), 431);
    }

    #[test]
    fn request_with_too_large_headers_gets_431_with_the_limit() {
        let headers = |bytes: usize, kind: &'static str| {
            let cookie = vec![b'x'; bytes - "x-a".len() - "content-type".len() - kind.len()];
            HeaderMap::from_iter([
                (CONTENT_TYPE, HeaderValue::from_static(kind)),
                (
                    HeaderName::from_static("x-a"),
                    HeaderValue::from_bytes(&cookie).expect("ASCII"),
                ),
            ])
        };
        let most = REQUEST_HEADERS_BYTES_MAX as usize;
        for kind in ["application/json", "application/grpc-web+proto"] {
            assert!(refusal(&headers(most, kind)).is_none());
            let response = refusal(&headers(most + 1, kind)).expect("too large");
            assert_eq!(response.status().as_u16(), 431);
            let status = Status::from_header_map(response.headers());
            let text = status.map(|status| (status.code(), status.message().to_owned()));
            let expected = "the headers have 65537 bytes, at most 65536 are allowed";
            let expected = (Code::OutOfRange, expected.to_owned());
            assert_eq!(text, kind.contains("grpc").then_some(expected));
        }
    }
}
