//! Sends the requests of `object_store` through the client of the connection, and judges the answers.
//!
//! The library never sees the body of a refusal. It would put it into errors and logs, and S3 repeats tokens there.

use std::{error::Error, fmt, sync::Arc};

use futures::future::BoxFuture;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use serde_json::json;
use tidemill_connector::{Endpoint, Fault, Login, Verdict};
use tidemill_http::{
    AwsKeys, BadListing, Client, Failure, Stage, Unreachable, check_listing, check_range,
};
use tidemill_types::limits::FILE_PART_BYTES_MAX;

use super::{odd_keys, parsers::take_turn};
use crate::faults;

/// Maximum number of tags in an answer that the library parses. A page of 1,000 files has under 100,000.
const TAGS_MAX: usize = 200_000;
/// The library's time grows with the square of the attributes. Honest stores send a few hundred bytes of them.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a continuation token, and of an answer with the id of an upload. The library puts them into addresses, where
/// they may grow threefold, and panics above 64 KiB.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of Azure's answer to a deletion, which has under 1 KiB. The library's time grows with the length of the answer
/// times that of its boundary.
const BATCH_ANSWER_BYTES_MAX: usize = 16 * 1024;

#[derive(Clone)]
pub struct Transport {
    client: Arc<Client>,
    has_token: bool,
    /// The keys that sign the requests to S3. The library would sign with the machine's clock, which may be wrong.
    aws: Option<Arc<AwsKeys>>,
    /// Whether a request that changes a file may be sent again after its answer is lost.
    is_idempotent: bool,
}

/// A request that has failed.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub fault: Fault,
}

impl Transport {
    pub fn new(endpoint: &Endpoint, is_idempotent: bool) -> Self {
        Self {
            client: Arc::clone(&endpoint.client),
            has_token: matches!(endpoint.login, Login::Token { .. }),
            aws: None,
            is_idempotent,
        }
    }

    /// Returns a transport that signs its requests for S3.
    pub fn signing_with(self, keys: &AwsKeys) -> Self {
        let keys = AwsKeys {
            service: "s3".into(),
            ..keys.clone()
        };
        let aws = Some(Arc::new(keys));
        Self { aws, ..self }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Refusal> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.contains("list-type=") || query.contains("comp=list");
        let begins_upload = matches!(query, "uploads" | "uploads=");
        let is_parsed = is_listing || request.method() != "GET";
        let is_change = !request.method().is_safe();
        let is_batch = query.split('&').any(|pair| pair == "comp=batch");
        let answer = self
            .client
            .send_signed(request, self.aws.as_deref(), FILE_PART_BYTES_MAX)
            .await
            .map_err(unanswered)?;
        if answer.status().is_success() {
            // The library checks the answer to a batch of Azure.
            if is_change && !is_batch && !confirms_change(answer.body()) {
                let reason = "its answer to a change is no confirmation, and perhaps from a proxy";
                return Err(faults::store(Verdict::Retry, reason).into());
            }
            check_range(answer.headers())
                .map_err(|bad| faults::store(Verdict::Failed, bad.to_string()))?;
            if begins_upload {
                check_size("id of an upload", answer.body().len(), TOKEN_BYTES_MAX)?;
            }
            if is_batch {
                check_size("answer", answer.body().len(), BATCH_ANSWER_BYTES_MAX)?;
            }
            if is_parsed {
                take_turn(answer.body().len()).await?;
            }
            let mut tags = answer.body().iter().filter(|byte| **byte == b'<');
            if is_parsed && tags.nth(TAGS_MAX).is_some() {
                let reason = format!("its answer has more than {TAGS_MAX} tags");
                return Err(faults::store(Verdict::Failed, reason).into());
            }
            if is_listing {
                let listing = odd_keys::encode(&String::from_utf8_lossy(answer.body()));
                check_attributes(&listing)?;
                check_listing(&listing).map_err(unlisted)?;
                return Ok(answer.map(|_| listing.into()));
            }
            if is_parsed {
                check_attributes(&String::from_utf8_lossy(answer.body()))?;
            }
            return Ok(answer.map(Into::into));
        }
        let status = answer.status().as_u16();
        let header = answer.headers().get("x-ms-error-code");
        let code = error_code(header.and_then(|code| code.to_str().ok()), answer.body());
        let answered = format!("the store has answered {status} {code}");
        let answered = answered.trim_end();
        let fault = match (status, code.as_str()) {
            (404, "NoSuchBucket" | "ContainerNotFound") => faults::no_folder(""),
            (404, _) => faults::failed(faults::NOT_FOUND, answered),
            (401, _) if self.has_token => Fault::new(Verdict::Expired, "LOGIN_REFUSED", answered),
            (403, "RequestTimeTooSkewed") => faults::failed(
                faults::DENIED,
                format!("{answered}; check the clocks of the store and of the nodes or the agent"),
            ),
            (401 | 403, _) => faults::failed(
                faults::DENIED,
                format!("{answered}; check `auth` and its permissions"),
            ),
            (300..=399, _) => faults::store(
                Verdict::Failed,
                format!(
                    "{answered}; redirects are not followed, so check the region and `endpoint`"
                ),
            ),
            (501, _) => faults::store(Verdict::Failed, answered),
            (408 | 429 | 500.., _)
            | (_, "RequestTimeout" | "ConditionalRequestConflict" | "OperationAborted") => {
                faults::store(Verdict::Retry, answered)
            }
            _ => faults::store(Verdict::Failed, answered),
        };
        let fault = fault.with_details(json!({"status": status, "code": code}));
        Err(fault.into())
    }
}

/// Returns whether a store answers a successful change with such a body: none, or a result in XML. The type cannot
/// tell, because some stores call each answer `text/html`.
fn confirms_change(body: &[u8]) -> bool {
    let body = body
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(body)
        .trim_ascii_start();
    let start = String::from_utf8_lossy(&body[..body.len().min(4096)]);
    let after_declaration = start.split_once("?>").map_or(&*start, |(_, rest)| rest);
    let root = after_declaration.trim_start().strip_prefix('<');
    let root = root.and_then(|rest| rest.split([' ', '\t', '\r', '\n', '/', '>']).next());
    body.is_empty()
        || root.is_some_and(|name| name.ends_with("Result") || name.ends_with("Response"))
}

pub fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Fault> {
    if bytes > bytes_max {
        let reason = format!("its {what} has more than {bytes_max} bytes");
        return Err(faults::store(Verdict::Failed, reason));
    }
    Ok(())
}

fn check_attributes(xml: &str) -> Result<(), Fault> {
    use quick_xml::events::Event;
    let (mut reader, mut bytes) = (quick_xml::Reader::from_str(xml), 0);
    let bytes = loop {
        match reader.read_event() {
            Ok(Event::Start(tag) | Event::Empty(tag)) => bytes += tag.attributes_raw().len(),
            Ok(Event::Eof) => break bytes,
            Ok(_) => {}
            // The library's parser has another version, and might read on.
            Err(_) => break xml.len(),
        }
    };
    if bytes > ATTRIBUTE_BYTES_MAX {
        let reason = format!(
            "its answer is no XML, or has more than {ATTRIBUTE_BYTES_MAX} bytes of attributes"
        );
        return Err(faults::store(Verdict::Failed, reason));
    }
    Ok(())
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    // The signature that the macro `async_trait` gives this method.
    fn call<'this, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        let is_repeatable = self.is_idempotent || changes_no_file(&request);
        Box::pin(async move {
            self.send(request)
                .await
                .map_err(|refusal| match refusal.fault.verdict {
                    // The library repeats requests with this kind of error.
                    Verdict::Retry if is_repeatable || refusal.is_throttled() => {
                        HttpError::new(HttpErrorKind::Request, refusal)
                    }
                    _ => HttpError::new(HttpErrorKind::Unknown, refusal),
                })
        })
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Transport")
    }
}

impl Refusal {
    /// Finds the refusal in an error of the library.
    pub fn of(error: &object_store::Error) -> Self {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        if let Some(refusal) = causes.find_map(|cause| cause.downcast_ref::<Self>()) {
            return refusal.clone();
        }
        Self::from(match error {
            // Azure reports this inside a successful answer when it deletes.
            object_store::Error::NotFound { .. } => {
                faults::failed(faults::NOT_FOUND, "the file does not exist")
            }
            object_store::Error::InvalidPath { source } => faults::store(
                Verdict::Failed,
                format!(
                    "the bucket has a key that is no path; rename it: {}",
                    faults::short(format!("{source:?}"))
                ),
            ),
            _ => faults::store(
                Verdict::Retry,
                "the answer of the store is not valid, or reports an error",
            ),
        })
    }

    /// Returns the HTTP status, or 0 if the store has not refused the request itself.
    pub fn status(&self) -> u64 {
        self.fault.details["status"].as_u64().unwrap_or_default()
    }

    /// Returns true if a conditional request has found a file.
    pub fn says_exists(&self) -> bool {
        matches!(self.status(), 304 | 412) || self.fault.details["code"] == "BlobAlreadyExists"
    }

    /// Returns true if the store says that it was too busy to begin the request.
    fn is_throttled(&self) -> bool {
        self.status() == 429
            || matches!(
                self.fault.details["code"].as_str(),
                Some("SlowDown" | "ServerBusy")
            )
    }

    pub fn about(self, path: &str) -> Fault {
        if self.fault.code == faults::NOT_FOUND {
            return faults::not_found(path);
        }
        let message = format!("cannot use {path:?}: {}", self.fault.message);
        Fault {
            message,
            ..self.fault
        }
    }
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Self { fault }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.fault.message)
    }
}

impl Error for Refusal {}

/// Returns true for reads, and for the parts of an upload, which nobody sees before its end.
fn changes_no_file(request: &HttpRequest) -> bool {
    let mut query = request.uri().query().unwrap_or_default().split('&');
    request.method().is_safe()
        || query.any(|pair| pair.starts_with("partNumber=") || pair == "comp=block")
}

fn unanswered(Failure { stage, reason }: Failure) -> Fault {
    match stage {
        Stage::Address => Unreachable::NotAllowed(reason).into(),
        Stage::Request | Stage::Certificate => Fault::connection(reason),
        Stage::TooLarge { .. } | Stage::Unreadable { .. } => {
            faults::store(Verdict::Failed, format!("the store is broken: {reason}"))
        }
        Stage::Name | Stage::Busy | Stage::Connect | Stage::Sent | Stage::Body { .. } => {
            faults::lost(reason)
        }
    }
}

/// Returns the fault for a rejected list. With such a list, `new` would forget the files that are missing, and return these again later.
fn unlisted(bad: BadListing) -> Fault {
    let verdict = match bad {
        BadListing::NoList => Verdict::Retry,
        BadListing::Incomplete => Verdict::Failed,
    };
    faults::store(verdict, bad.to_string())
}

/// Returns the word with which a store names its error, such as `AccessDenied`, or an empty text.
fn error_code(header: Option<&str>, body: &[u8]) -> String {
    let body = String::from_utf8_lossy(&body[..body.len().min(4096)]);
    let code = header.or_else(|| Some(body.split_once("<Code>")?.1.split_once('<')?.0));
    let is_word =
        |code: &&str| code.len() <= 64 && code.chars().all(|one| one.is_ascii_alphabetic());
    code.filter(is_word).unwrap_or_default().to_owned()
}
