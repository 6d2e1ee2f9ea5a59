//! Checks the answers of a bucket before `object_store` reads them. With an incomplete list of files, an old backup would
//! count as the newest one, and stored files as deleted. An endless answer would use up the memory.

use std::fmt::Display;

use bytes::Bytes;
use futures::future::BoxFuture;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService, ReqwestConnector,
    },
};
use tidemill_http::{check_listing, check_range, limit_body};
use tidemill_types::limits::FILE_PART_BYTES_MAX;

/// Creates the library's usual client, and adds the checks to it.
#[derive(Debug)]
pub struct CheckedAnswers;

#[derive(Debug)]
struct CheckingClient(HttpClient);

impl HttpConnector for CheckedAnswers {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(CheckingClient(client)))
    }
}

impl CheckingClient {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.contains("list-type=");
        let asks_for_content = request.method() == "GET" && query.is_empty();
        let mut answer = self.0.execute(request).await?;
        if !(asks_for_content && answer.status().is_success()) {
            answer = answer.map(limited);
        }
        if !answer.status().is_success() {
            return Ok(answer);
        }
        // The library asks for a range when it resumes an interrupted download.
        check_range(answer.headers()).map_err(unusable)?;
        if is_listing {
            let (head, body) = answer.into_parts();
            let body = body.bytes().await?;
            check_listing(&String::from_utf8_lossy(&body)).map_err(unusable)?;
            return Ok(HttpResponse::from_parts(head, body.into()));
        }
        let length = answer.headers().get("content-length");
        if length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok()) == Some(0) {
            // If the body of an empty file breaks off, the library computes the position of its last byte, and panics.
            return Ok(answer.map(|_| Bytes::new().into()));
        }
        Ok(answer)
    }
}

/// Limits a body that the library may read into memory as a whole. The body is not read here, because the library repeats
/// a request after a 503 even if its body breaks off.
fn limited(body: HttpResponseBody) -> HttpResponseBody {
    HttpResponseBody::new(limit_body(body, FILE_PART_BYTES_MAX, || {
        unusable(format!(
            "its answer has more than {FILE_PART_BYTES_MAX} bytes"
        ))
    }))
}

/// Returns an error after which the library does not repeat the request.
fn unusable(bad: impl Display) -> HttpError {
    let reason = format!("the store cannot be used: {bad}");
    HttpError::new_boxed(HttpErrorKind::Decode, reason.into())
}

impl HttpService for CheckingClient {
    // The trait is declared with `async_trait`, which gives it this signature.
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(self.send(request))
    }
}
