//! Checks each page of a bucket's list of files before `object_store` reads it. With an incomplete list, an old backup would
//! count as the newest one, and stored files as deleted.

use futures::future::BoxFuture;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpService, ReqwestConnector,
    },
};
use tidemill_http::check_listing;

/// Creates the library's usual client, and adds the check to it.
#[derive(Debug)]
pub struct CheckedListings;

#[derive(Debug)]
struct CheckingClient(HttpClient);

impl HttpConnector for CheckedListings {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(CheckingClient(client)))
    }
}

impl CheckingClient {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.contains("list-type=");
        let answer = self.0.execute(request).await?;
        if !is_listing || !answer.status().is_success() {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = body.bytes().await?;
        if let Err(bad) = check_listing(&String::from_utf8_lossy(&body)) {
            let reason = format!("the store cannot be used: {bad}");
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, reason.into()));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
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
