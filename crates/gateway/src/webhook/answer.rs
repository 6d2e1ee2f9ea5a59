//! Responses to webhook requests: `{"data": …}` or `{"error": …}`.

use std::time::Duration;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};
use tidemill_flow::webhook::{SignatureError, WebhookError};
use tidemill_leader::status::{code_of, is_request_id_reused};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::json::Json;

/// Value of `Retry-After` if the error contains no delay.
const RETRY_AFTER_SECONDS: u64 = 1;

/// Returns the response for a committed execution.
pub(super) fn accepted(request_id: &str, execution_id: &str) -> Response {
    let data = json!({
        "requestId": request_id,
        "executionId": execution_id,
        "message": "thank you",
    });
    Json(json!({ "data": data })).into_response()
}

/// Returns the response to a `HEAD` request.
pub(super) fn empty() -> Response {
    StatusCode::OK.into_response()
}

/// Returns a response with a text that the caller has sent. Browsers must not take it for a page.
pub(super) fn plain(text: String) -> Response {
    let no_sniffing = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (no_sniffing, text).into_response()
}

pub(super) fn method_not_allowed() -> Response {
    let allow = [(header::ALLOW, "GET, HEAD, POST")];
    let body = error_body("only GET, HEAD and POST are allowed here", (None, None));
    (StatusCode::METHOD_NOT_ALLOWED, allow, Json(body)).into_response()
}

fn error_body(error: &str, (request_id, execution_id): (Option<&str>, Option<&str>)) -> Value {
    let mut body = json!({ "error": error });
    for (key, id) in [("requestId", request_id), ("executionId", execution_id)] {
        if let Some(id) = id {
            body[key] = id.into();
        }
    }
    body
}

/// An error response.
#[derive(Debug)]
pub(super) struct ErrorAnswer {
    status: StatusCode,
    error: String,
    /// The request id for a repeated request. Set only if the request may have started an execution.
    request_id: Option<String>,
    /// The execution that the request has started, if it is known.
    execution_id: Option<String>,
    retry_after_seconds: Option<u64>,
    /// The name of the exceeded limit, as a metric label.
    overload_reason: Option<&'static str>,
    /// Whether to close the connection, because the rest of the body is not read.
    close: bool,
}

impl ErrorAnswer {
    fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self {
            status,
            error: error.into(),
            request_id: None,
            execution_id: None,
            retry_after_seconds: None,
            overload_reason: None,
            close: false,
        }
    }

    fn retryable(status: StatusCode, error: impl Into<String>) -> Self {
        Self {
            retry_after_seconds: Some(RETRY_AFTER_SECONDS),
            ..Self::new(status, error)
        }
    }

    pub fn bad(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    pub fn forbidden(error: &SignatureError) -> Self {
        Self::new(StatusCode::FORBIDDEN, error.to_string())
    }

    pub fn not_found(flow: &str) -> Self {
        let error = format!("Flow {flow} either does not exist or is inactive.");
        Self::new(StatusCode::NOT_FOUND, error)
    }

    pub fn no_webhook() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "the flow takes no webhook requests: its trigger says so, or it has a schedule",
        )
    }

    pub fn too_large(bytes_max: usize) -> Self {
        let error = format!("the body is too large: at most {bytes_max} bytes are allowed");
        Self {
            close: true,
            ..Self::new(StatusCode::PAYLOAD_TOO_LARGE, error)
        }
    }

    pub fn too_slow() -> Self {
        Self {
            close: true,
            ..Self::new(
                StatusCode::REQUEST_TIMEOUT,
                "the body did not arrive in time",
            )
        }
    }

    /// Returns the error for a request that exceeds a limit. `reason` is the name of the limit for the metric.
    pub fn overloaded(reason: &'static str, error: &str) -> Self {
        Self {
            overload_reason: Some(reason),
            ..Self::retryable(StatusCode::TOO_MANY_REQUESTS, error)
        }
    }

    /// Sets `Retry-After`. Rounds up to whole seconds, because a retry that comes too early is rejected again.
    pub fn retry_after(self, wait: Duration) -> Self {
        Self {
            retry_after_seconds: Some(wait.as_secs() + u64::from(wait.subsec_nanos() > 0)),
            ..self
        }
    }

    /// Returns the error for a flow that did not answer in time. Its execution continues.
    pub fn no_reply() -> Self {
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "the flow did not answer in time; its execution continues",
        )
    }

    /// Returns the error for an execution that ended without success and without an answer.
    pub fn ended(status: StatusCode, error: &str) -> Self {
        Self::new(status, error)
    }

    /// Adds the ids of the request and of the execution that it has started.
    pub fn started(self, request_id: &str, execution_id: &str) -> Self {
        Self {
            request_id: Some(request_id.to_owned()),
            execution_id: Some(execution_id.to_owned()),
            ..self
        }
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        self.status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&self.status)
    }

    /// Returns the name of the exceeded limit, if that is the reason for the error.
    pub const fn overload_reason(&self) -> Option<&'static str> {
        self.overload_reason
    }

    pub fn unavailable(error: &str) -> Self {
        Self::retryable(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Returns the error for an unknown outcome. The caller can safely repeat the request with the same request id.
    pub fn unknown(request_id: &str) -> Self {
        Self {
            request_id: Some(request_id.to_owned()),
            ..Self::unavailable(
                "the outcome is not known: repeat the request with this x-request-id",
            )
        }
    }

    /// Converts the error of a start.
    pub fn of(status: &Status, flow: &str, request_id: &str) -> Self {
        let error = status.message();
        let retry = status
            .get_details_retry_info()
            .and_then(|info| info.retry_delay);
        match status.code() {
            Code::NotFound => Self::not_found(flow),
            Code::FailedPrecondition if code_of(status).as_deref() == Some("TM0102") => {
                Self::not_found(flow)
            }
            // Senders would not repeat a request after 409.
            Code::FailedPrecondition if code_of(status).as_deref() == Some("TM0112") => {
                Self::unavailable(error)
            }
            // The status that the IETF's draft for the header `Idempotency-Key` demands.
            Code::FailedPrecondition if is_request_id_reused(status) => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "another request had the same idempotency key or request id: repeat a request with the same method, \
                 path, query, body and account, and send a new request with a new key",
            ),
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => {
                Self::new(StatusCode::CONFLICT, error)
            }
            Code::InvalidArgument | Code::OutOfRange => Self::bad(error),
            Code::Unauthenticated => Self::new(StatusCode::UNAUTHORIZED, error),
            Code::PermissionDenied => Self::new(StatusCode::FORBIDDEN, error),
            Code::ResourceExhausted => {
                let default = Duration::from_secs(RETRY_AFTER_SECONDS);
                Self::overloaded("partition", error).retry_after(retry.unwrap_or(default))
            }
            Code::Unavailable => Self::unavailable(error),
            Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => Self::unknown(request_id),
            Code::Ok | Code::Unimplemented | Code::Internal | Code::DataLoss => {
                tracing::error!(error, "webhook request failed");
                // Strangers may read the answer, and the error can name files of this machine.
                let error = "this node cannot answer; the reason is in its log";
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
            }
        }
    }

    pub fn into_response(self) -> Response {
        tracing::debug!(
            status = self.status.as_u16(),
            reason = self.error,
            "webhook request rejected"
        );
        let ids = (self.request_id.as_deref(), self.execution_id.as_deref());
        let body = error_body(&self.error, ids);
        let mut response = (self.status, Json(body)).into_response();
        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(seconds) = self.retry_after_seconds {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.close {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl From<WebhookError> for ErrorAnswer {
    fn from(error: WebhookError) -> Self {
        let status = match &error {
            WebhookError::Bad(_) => StatusCode::BAD_REQUEST,
            WebhookError::TooLarge(_) | WebhookError::TooLargeDecompressed { .. } => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            WebhookError::UnsupportedType(_) => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        };
        Self::new(status, error.to_string())
    }
}
