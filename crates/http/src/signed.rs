//! Sends requests that another library has built, with the same rules for addresses and certificates.

use bytes::Bytes;
use http::{Uri, header::HOST};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use url::Url;

use crate::{
    AwsKeys, Client, Failure, Stage, address::AddressError, credentials::aws, exchange::chunk,
    progress::Progress, transport::BoxError,
};

impl Client {
    /// Sends a request, and returns the answer, whatever its status is. It follows no redirect. The request is signed
    /// already, or is signed here with the keys of `aws`.
    ///
    /// The request must be repeatable, because it may use an idle connection. The caller limits the time.
    ///
    /// # Errors
    /// [`Failure`] if there is no complete answer, or if its body has more than `bytes_max` bytes.
    pub async fn send_signed<B>(
        &self,
        request: http::Request<B>,
        aws: Option<&AwsKeys>,
        bytes_max: usize,
    ) -> Result<http::Response<Bytes>, Failure>
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: Into<BoxError>,
    {
        let (mut head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string());
        let mut url = url.map_err(|error| Failure::new(Stage::Request, error.to_string()))?;
        let refused = |error: AddressError| Failure::new(Stage::Address, error.to_string());
        self.guard.check_url(&url).map_err(refused)?;
        let peer = self.proxy.as_ref().unwrap_or(&url);
        self.guard.check_url(peer).map_err(refused)?;
        let progress = Progress::new(peer.port_or_known_default().unwrap_or_default());

        // The client names the host itself, in the way of the negotiated version of HTTP.
        head.headers.remove(HOST);
        let invalid = |error: BoxError| Failure::new(Stage::Request, error.to_string());
        let body = body.collect().await;
        let body = body.map_err(|error| invalid(error.into()))?.to_bytes();
        if let Some(keys) = aws {
            aws::sign(keys, &head.method, &mut url, &mut head.headers, &body)
                .map_err(|reason| invalid(reason.into()))?;
        }
        // The address that was checked is the one that is used.
        head.uri = url
            .as_str()
            .parse::<Uri>()
            .map_err(|error| invalid(error.into()))?;
        let message = http::Request::from_parts(head, body);
        let sent = progress.watch(self.transport.send(message, true)).await;
        let mut response = sent.map_err(|error| Failure::without_answer(&*error, true))?;

        let status = response.status().as_u16();
        let broken = |error: BoxError| Failure::in_body(&*error, status);
        let announced = usize::try_from(response.body().size_hint().lower());
        let mut body = Vec::with_capacity(announced.unwrap_or_default().min(bytes_max));
        while let Some(chunk) = chunk(&mut response).await.map_err(broken)? {
            if chunk.len() > bytes_max - body.len() {
                let reason = format!("its answer has more than {bytes_max} bytes");
                return Err(Failure::new(Stage::TooLarge { status }, reason));
            }
            body.extend_from_slice(&chunk);
        }
        let mut answer = http::Response::new(Bytes::from(body));
        *answer.status_mut() = response.status();
        *answer.headers_mut() = std::mem::take(response.headers_mut());
        Ok(answer)
    }
}
