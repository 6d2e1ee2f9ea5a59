//! Makes one attempt: sends a request, follows its redirects and reads the answer.

use std::{borrow::Cow, sync::Arc};

use bytes::{Bytes, BytesMut};
use http::{
    HeaderMap, HeaderValue, Method, Response, Uri,
    header::{ACCEPT_ENCODING, CONTENT_LENGTH},
};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use tidemill_types::{
    credential::is_credential_header,
    limits::{
        HTTP_ANSWER_HEADERS_BYTES_MAX, HTTP_ERROR_BODY_BYTES_MAX, HTTP_REDIRECTS_MAX,
        HTTP_SMALL_ANSWER_BYTES,
    },
};
use tokio::time::{Instant, timeout_at};
use url::{Position, Url};

use crate::{
    Client, Credentials, Failure, Request, Stage,
    address::AddressError,
    decompression::{Decompressed, decompressed},
    progress::Progress,
    redirect::{self, Next},
    room::Place,
    transport::BoxError,
};

/// The answer of a server.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The headers. `content-encoding` is missing if the body was decompressed.
    pub headers: HeaderMap,
    /// The body. It is decompressed, unless it is not compressed as its headers say.
    pub body: Bytes,
    /// The URL that gave the answer, after redirects and without credentials.
    pub url: Url,
    /// Headers or a part of the body are missing, because the answer was too large or broke off. This happens only if
    /// the status alone decides: it is not 2xx, or the request needs no answer.
    pub is_cut: bool,
    /// The place of a large answer in this node's memory. It becomes free when the last copy is dropped.
    pub(crate) _place: Option<Arc<Place>>,
}

impl Answer {
    /// Creates the answer that another machine has received.
    #[must_use]
    pub fn relayed(status: u16, headers: HeaderMap, body: Bytes, url: Url, is_cut: bool) -> Self {
        Self {
            status,
            headers,
            body,
            url,
            is_cut,
            _place: None,
        }
    }

    /// Returns true if the status is 2xx.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self.status, 200..=299)
    }

    /// Returns the headers without cookies and other credentials.
    pub fn shown_headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let headers = self.headers.iter();
        headers
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .filter(|(name, _)| !is_credential_header(name))
    }
}

impl Client {
    /// Sends a request and returns the answer, whatever its status is.
    ///
    /// The request is sent once, even if it fails, unless it is repeatable and an idle connection turns out to be
    /// closed. Dropping the future aborts the request, which may have taken effect by then.
    ///
    /// # Errors
    /// [`Failure`] if there is no complete answer. It says whether the request was sent.
    pub async fn exchange(
        &self,
        request: &Request,
        credentials: &Credentials,
    ) -> Result<Answer, Failure> {
        self.perform(request, credentials, false).await
    }

    /// Does the same as [`exchange`](Self::exchange). If `fetches_answer` is true and the server redirects a `POST` to its
    /// answer, this also gets the answer. A login has its cookies in the first one.
    ///
    /// # Errors
    /// [`Failure`] if there is no complete answer. It says whether the request was sent.
    pub async fn perform(
        &self,
        request: &Request,
        credentials: &Credentials,
        fetches_answer: bool,
    ) -> Result<Answer, Failure> {
        let deadline = Instant::now() + request.timeout;
        let api = self.api(&request.url);
        let place = self.place_before(request, &api, deadline).await?;
        let mut sending = Sending {
            request: Cow::Borrowed(request),
            credentials: Some(credentials),
            deadline,
            fetches_answer,
            effect: None,
        };
        let answer = self.follow(&mut sending, &api, place).await;
        let answer = match sending.effect {
            Some(status) => redirect::after_effect(status, answer),
            None => answer,
        }?;
        if answer.is_success() {
            let is_large = answer.body.len() > HTTP_SMALL_ANSWER_BYTES;
            self.room.remember(&api, is_large);
        }
        Ok(answer)
    }

    /// Names the API that a request calls. Connections have clients of their own, so their names are a part of it.
    fn api(&self, url: &Url) -> String {
        let host = &url[Position::BeforeHost..Position::AfterPort];
        format!("{} {host}", self.id)
    }

    /// Takes a place for a large answer, if the request must not be repeated and probably needs one.
    async fn place_before(
        &self,
        request: &Request,
        api: &str,
        deadline: Instant,
    ) -> Result<Option<Place>, Failure> {
        if request.is_repeatable()
            || request.answer_bytes_max <= HTTP_SMALL_ANSWER_BYTES
            || !self.room.expects_large(api)
        {
            return Ok(None);
        }
        // The rest of the time is for the request.
        let half = deadline - request.timeout / 2;
        let place = self.room.take(api, half).await;
        let reason = "it has no memory for another large answer";
        let place = place.ok_or_else(|| Failure::new(Stage::Busy, reason))?;
        Ok(Some(place))
    }

    /// Sends a request, and follows its redirects.
    async fn follow(
        &self,
        sending: &mut Sending<'_>,
        api: &str,
        place: Option<Place>,
    ) -> Result<Answer, Failure> {
        let headers = sending.request.header_map();
        let mut headers = headers.map_err(|reason| Failure::new(Stage::Request, reason))?;
        let mut url = sending.request.url.clone();
        let mut redirects = 0;
        loop {
            let (credentials, deadline) = (sending.credentials, sending.deadline);
            let mut response = self
                .send_once(&sending.request, &url, &headers, credentials, deadline)
                .await?;
            let status = response.status().as_u16();
            let status =
                redirect::meant_status(&sending.request, &url, status, response.headers())?;
            let next = redirect::next(&sending.request, &url, status, response.headers());
            let is_followed = |next: &Next| sending.fetches_answer || matches!(next, Next::Same(_));
            let reveals = |own| redirect::has_secret_host(&url, response.headers(), own);
            let next = next.filter(|next| is_followed(next) && !credentials.is_some_and(reveals));
            let Some(next) = next.filter(|_| redirects < HTTP_REDIRECTS_MAX) else {
                if sending.fetches_answer {
                    redirect::check_unfollowed(&sending.request, &url, status, response.headers())?;
                }
                let (mut headers, is_cut) = bounded(std::mem::take(response.headers_mut()));
                if let Some(credentials) = credentials {
                    credentials.hide_in(&mut headers);
                }
                let answer = Answer {
                    status,
                    headers,
                    body: Bytes::new(),
                    url,
                    is_cut,
                    _place: place.map(Arc::new),
                };
                let mut answer = self.read(answer, response, sending, api).await?;
                if !answer.is_success()
                    && let Some(credentials) = credentials
                {
                    credentials.hide_in_error_headers(&mut answer.headers);
                }
                return Ok(answer);
            };
            let (Next::Same(mut target) | Next::Get(mut target)) = next.clone();
            if let Some(credentials) = credentials {
                credentials.remove_from(&mut target);
            }
            if matches!(next, Next::Get(_)) {
                headers = redirect::without_body(headers, &sending.request);
                sending.request = Cow::Owned(redirect::get(&sending.request));
                sending.effect = Some(status);
            }
            if !redirect::is_home(&url, &target) {
                // They stay away even if the other host redirects back: it has chosen that URL.
                sending.credentials = None;
                headers = redirect::harmless(&headers);
            }
            url = target;
            redirects += 1;
        }
    }

    /// Sends the request to one URL, and returns when the headers of the answer have arrived. Without `credentials`, the
    /// server does not get the client certificate either.
    async fn send_once(
        &self,
        request: &Request,
        url: &Url,
        headers: &HeaderMap,
        credentials: Option<&Credentials>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, Failure> {
        let refused = |error: AddressError| Failure::new(Stage::Address, error.to_string());
        self.guard.check_url(url).map_err(refused)?;
        let peer = self.proxy.as_ref().unwrap_or(url);
        self.guard.check_url(peer).map_err(refused)?;

        let body = request.body.as_ref().map(|body| body.bytes.clone());
        let (mut url, mut headers) = (url.clone(), headers.clone());
        if let Some(credentials) = credentials {
            let bytes = body.as_deref().unwrap_or_default();
            credentials
                .apply(&request.method, &mut url, &mut headers, bytes)
                .map_err(|reason| Failure::new(Stage::Request, reason))?;
        }
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        if body.is_none() && [Method::POST, Method::PUT, Method::PATCH].contains(&request.method) {
            // Many servers reject such a request without a length (411).
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        // Some URLs are valid for browsers, but not for HTTP.
        let Ok(uri) = url.as_str().parse::<Uri>() else {
            let reason = "its URL is too long or has characters that HTTP does not allow";
            return Err(Failure::new(Stage::Request, reason));
        };
        let mut message = http::Request::new(body.unwrap_or_default());
        *message.method_mut() = request.method.clone();
        *message.uri_mut() = uri;
        *message.headers_mut() = headers;

        let is_repeatable = request.is_repeatable();
        let progress = Progress::new(peer.port_or_known_default().unwrap_or_default());
        let transport = match (credentials, &self.anonymous) {
            (None, Some(anonymous)) => anonymous,
            _ => &self.transport,
        };
        let sending = progress.watch(transport.send(message, is_repeatable));
        let done = timeout_at(deadline, sending).await;
        // An idle connection takes a request without telling the progress.
        let may_be_sent = is_repeatable || progress.is_connected();
        match done {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(Failure::without_answer(&*error, may_be_sent)),
            Err(_) if may_be_sent => Err(Failure::timed_out(Stage::Sent, request.timeout)),
            Err(_) => Err(Failure::timed_out(Stage::Connect, request.timeout)),
        }
    }

    /// Reads the body of an answer, and checks its size after decompression. Hides the secrets in the body of an error.
    async fn read(
        &self,
        mut answer: Answer,
        mut response: Response<Incoming>,
        sending: &Sending<'_>,
        api: &str,
    ) -> Result<Answer, Failure> {
        let (request, deadline) = (&*sending.request, sending.deadline);
        let status = answer.status;
        let is_needed = answer.is_success() && request.answer_bytes_max > 0;
        if is_needed && answer.is_cut {
            let reason =
                format!("its headers have more than {HTTP_ANSWER_HEADERS_BYTES_MAX} bytes");
            return Err(Failure::new(Stage::TooLarge { status }, reason));
        }
        let bytes_max = if is_needed {
            request.answer_bytes_max
        } else {
            HTTP_ERROR_BODY_BYTES_MAX
        };
        let mut body = BytesMut::new();
        let failure = loop {
            match timeout_at(deadline, chunk(&mut response)).await {
                Ok(Ok(None)) => {
                    let body = body.split().freeze();
                    match decompressed(&mut answer.headers, body, bytes_max).await {
                        Decompressed::Whole(body) | Decompressed::Unchanged(body) => {
                            // A small body may have become large.
                            if body.len() > HTTP_SMALL_ANSWER_BYTES && answer._place.is_none() {
                                answer._place = self.room.take(api, deadline).await.map(Arc::new);
                            }
                            answer.body = body;
                            if !answer.is_success()
                                && let Some(credentials) = sending.credentials
                            {
                                credentials.hide_in_body(&mut answer.body);
                            }
                            return Ok(answer);
                        }
                        Decompressed::Broken => {
                            let reason = "its compressed body is cut or damaged";
                            break Failure::new(Stage::Body { status }, reason);
                        }
                        Decompressed::TooLarge => {
                            let reason = format!("its body has more than {bytes_max} bytes");
                            break Failure::new(Stage::TooLarge { status }, reason);
                        }
                    }
                }
                Ok(Ok(Some(chunk))) => {
                    let room = bytes_max - body.len();
                    body.extend_from_slice(&chunk[..room.min(chunk.len())]);
                    if chunk.len() > room {
                        let reason = format!("its body has more than {bytes_max} bytes");
                        break Failure::new(Stage::TooLarge { status }, reason);
                    }
                    if body.len() > HTTP_SMALL_ANSWER_BYTES && answer._place.is_none() {
                        let Some(taken) = self.room.take(api, deadline).await else {
                            self.room.remember(api, true);
                            let reason = "this node had no memory for another large answer in time";
                            let stage = if request.is_repeatable() {
                                Stage::Body { status }
                            } else {
                                Stage::TooLarge { status }
                            };
                            break Failure::new(stage, reason);
                        };
                        answer._place = Some(Arc::new(taken));
                    }
                }
                Ok(Err(error)) => break Failure::in_body(&*error, status),
                Err(_) => break Failure::timed_out(Stage::Body { status }, request.timeout),
            }
        };
        if is_needed {
            return Err(failure);
        }
        answer.body = body.freeze();
        answer.is_cut = true;
        if let Some(credentials) = sending.credentials {
            credentials.hide_in_cut(&mut answer.body);
        }
        Ok(answer)
    }
}

/// A request on its way through redirects.
struct Sending<'a> {
    request: Cow<'a, Request>,
    /// `None` after a redirect to another host.
    credentials: Option<&'a Credentials>,
    deadline: Instant,
    /// Whether a `POST` may lead to a `GET`.
    fetches_answer: bool,
    /// The status with which the server has redirected a `POST` to its answer. The `POST` has taken effect then.
    effect: Option<u16>,
}

/// Returns the next part of a body, or `None` at its end.
pub(crate) async fn chunk(response: &mut Response<Incoming>) -> Result<Option<Bytes>, BoxError> {
    let frame = match response.body_mut().frame().await.transpose() {
        // RFC 9113, section 8.1, allows a reset with NO_ERROR after a complete answer.
        Err(error) if is_stopped(&error) && response.body().size_hint().exact() == Some(0) => None,
        frame => frame?,
    };
    // Trailers have no data.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

fn is_stopped(error: &hyper::Error) -> bool {
    let reason = crate::failure::find::<h2::Error>(error).and_then(h2::Error::reason);
    reason == Some(h2::Reason::NO_ERROR)
}

/// Returns the headers that fit the limit, and whether some did not.
fn bounded(headers: HeaderMap) -> (HeaderMap, bool) {
    let size = |name: &str, value: &[u8]| name.len() + value.len();
    let total: usize = headers
        .iter()
        .map(|(name, value)| size(name.as_str(), value.as_bytes()))
        .sum();
    let bytes_max = HTTP_ANSWER_HEADERS_BYTES_MAX as usize;
    if total <= bytes_max {
        return (headers, false);
    }
    let mut room = bytes_max;
    let fitting = headers.iter().filter(|(name, value)| {
        let rest = room.checked_sub(size(name.as_str(), value.as_bytes()));
        room = rest.unwrap_or(room);
        rest.is_some()
    });
    let fitting = fitting.map(|(name, value)| (name.clone(), value.clone()));
    (fitting.collect(), true)
}
