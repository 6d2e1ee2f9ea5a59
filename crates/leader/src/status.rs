//! Converts errors to gRPC statuses.

use std::{
    collections::HashMap,
    fmt::{self, Write as _},
    time::Duration,
};

use tidemill_core::Rejection;
use tidemill_types::{ErrorClass, text::truncated};
use tonic::{Code, Status, codegen::http::HeaderMap};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt as _};

use crate::actor::AskError;

/// `ErrorInfo.domain` of all errors that Tidemill creates.
pub const DOMAIN: &str = "tidemill";
/// Key in `ErrorInfo.metadata` if the node is not the leader. The value is the leader's id, or empty if it is unknown.
const NOT_LEADER: &str = "not_leader";
/// Delay before a retry if the server knows no better value.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Delay before a retry if there are too many pending steps. Workers need some time to complete them.
const BACKLOG_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Maximum size of the problems in a status. They travel in a header, as Base64, and Python's gRPC accepts only 8 KiB of headers
/// for certain.
const VIOLATIONS_BYTES_MAX: usize = 5 * 1024;
/// Maximum size of a problem's field, and of its text. Both may repeat the caller's input.
const VIOLATION_TEXT_BYTES_MAX: usize = 2 * 1024;
/// Maximum size of a status as headers. Nodes and clients accept 16 KiB, and more can break a connection with all its calls.
const STATUS_BYTES_MAX: usize = 15 * 1024;
/// A message of this size fits whatever its characters are.
const MESSAGE_BYTES_SAFE: usize = 1024;

/// Converts an error to a status with details.
pub fn status(error: AskError) -> Status {
    let message = shortened(&error, STATUS_BYTES_MAX);
    let code = grpc_code(error.class());
    let mut details = ErrorDetails::new();
    match error {
        AskError::NotLeader { leader } => {
            let leader = leader.map(|node| node.to_string()).unwrap_or_default();
            details.set_error_info("TM0201", DOMAIN, [(NOT_LEADER.to_owned(), leader)]);
            details.set_retry_info(Some(RETRY_AFTER));
        }
        AskError::Rejected(rejection) => {
            let metadata = match &rejection {
                Rejection::PermissionNotHeld { permission, .. }
                | Rejection::PermissionMissing { permission, .. } => {
                    HashMap::from([("permission".to_owned(), (*permission).to_owned())])
                }
                _ => HashMap::new(),
            };
            details.set_error_info(rejection.code(), DOMAIN, metadata);
            match rejection {
                Rejection::Invalid { field, reason } => {
                    details.set_bad_request(vec![violation(&field, &reason)]);
                }
                Rejection::InvalidDocument(problems) => {
                    let all = problems.into_iter().map(|problem| FieldViolation {
                        reason: problem.code.to_owned(),
                        ..violation(&problem.pointer, &problem.message)
                    });
                    details.set_bad_request(that_fit(all));
                }
                Rejection::FlowBusy { .. } | Rejection::SealReplaced | Rejection::AccessChanged => {
                    details.set_retry_info(Some(RETRY_AFTER));
                }
                Rejection::BacklogFull { .. }
                | Rejection::KeyFull { .. }
                | Rejection::DiskFull(_) => {
                    details.set_retry_info(Some(BACKLOG_RETRY_AFTER));
                }
                Rejection::FlowNotFound(_)
                | Rejection::FlowNotActive(_)
                | Rejection::RequestIdReused(_)
                | Rejection::ExecutionNotFound(_)
                | Rejection::NotRedrivable { .. }
                | Rejection::StartedAnew(_)
                | Rejection::StepNotDead { .. }
                | Rejection::AlreadyAnswered { .. }
                | Rejection::NotWaiting(_)
                | Rejection::RoleMissing { .. }
                | Rejection::NotServed(_)
                | Rejection::StaleActivation { .. }
                | Rejection::Quarantined(_)
                | Rejection::Damaged(_)
                | Rejection::NameTaken { .. }
                | Rejection::RevisionMismatch { .. }
                | Rejection::NothingPublished(_)
                | Rejection::VersionNotFound { .. }
                | Rejection::WrongStatus { .. }
                | Rejection::WrongStatusElsewhere { .. }
                | Rejection::NotDeployed(_)
                | Rejection::OtherVersion { .. }
                | Rejection::OtherVersionElsewhere { .. }
                | Rejection::WebhookChanged
                | Rejection::TakenBack { .. }
                | Rejection::PermissionElsewhere { .. }
                | Rejection::ResourceNotFound { .. }
                | Rejection::ResourceInUse { .. }
                | Rejection::ResourceExists { .. }
                | Rejection::LastAdministrator(_)
                | Rejection::PermissionNotHeld { .. }
                | Rejection::PermissionMissing { .. }
                | Rejection::NoSecretsKey(_)
                | Rejection::CodeArchived(_)
                | Rejection::CodeNotLoaded { .. }
                | Rejection::LimitReached { .. } => {}
            }
        }
        AskError::Unavailable(_) => {
            details.set_error_info("TM0201", DOMAIN, HashMap::new());
            details.set_retry_info(Some(RETRY_AFTER));
        }
        AskError::Overloaded { retry_after_ms } => {
            details.set_error_info("TM0202", DOMAIN, HashMap::new());
            details.set_retry_info(Some(Duration::from_millis(retry_after_ms)));
        }
        AskError::Unknown => {
            details.set_error_info("TM0203", DOMAIN, HashMap::new());
        }
        AskError::Corrupt(_) => {
            details.set_error_info("TM0204", DOMAIN, HashMap::new());
        }
    }
    fitting(code, message, details)
}

/// Creates a status, with as much of the message as fits into its headers.
fn fitting(code: Code, mut message: String, details: ErrorDetails) -> Status {
    while message.len() > MESSAGE_BYTES_SAFE {
        let status = Status::with_error_details(code, &message, details.clone());
        if header_bytes(&status) <= STATUS_BYTES_MAX {
            return status;
        }
        message = shortened(&message, message.len() / 4 * 3);
    }
    Status::with_error_details(code, message, details)
}

fn header_bytes(status: &Status) -> usize {
    let mut headers = HeaderMap::new();
    // Cannot fail, because all texts are encoded.
    let _ = status.add_header(&mut headers);
    headers.values().map(|value| value.len()).sum()
}

fn violation(field: &str, text: &str) -> FieldViolation {
    let [field, text] = [field, text].map(|text| shortened(&text, VIOLATION_TEXT_BYTES_MAX));
    FieldViolation::new(field, text)
}

/// Formats a value, but stops after `bytes_max` bytes, and then adds an ellipsis.
fn shortened(value: &dyn fmt::Display, bytes_max: usize) -> String {
    struct Limited(String, usize);
    impl fmt::Write for Limited {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            let fits = truncated(part, self.1 - self.0.len());
            self.0.push_str(fits);
            (fits.len() == part.len()).then_some(()).ok_or(fmt::Error)
        }
    }
    let mut text = Limited(String::new(), bytes_max);
    if write!(text, "{value}").is_err() {
        text.0.push('…');
    }
    text.0
}

/// Returns the problems that fit into a status. If some are left out, the last one says how many.
fn that_fit(all: impl ExactSizeIterator<Item = FieldViolation>) -> Vec<FieldViolation> {
    let count = all.len();
    let (mut shown, mut bytes) = (Vec::new(), 0);
    for violation in all {
        // Tags and lengths need up to 12 bytes.
        bytes += violation.field.len() + violation.description.len() + violation.reason.len() + 12;
        if bytes > VIOLATIONS_BYTES_MAX && !shown.is_empty() {
            let more = count - shown.len();
            let text = format!("{more} more problem(s) are not shown: correct these first");
            shown.push(FieldViolation {
                reason: "limit".to_owned(),
                ..FieldViolation::new("", text)
            });
            break;
        }
        shown.push(violation);
    }
    shown
}

impl From<AskError> for Status {
    fn from(error: AskError) -> Self {
        status(error)
    }
}

/// Returns the error for a flow that could not be started. `reason` is the text from the flow's row.
pub fn start_rejected(reason: &str) -> Status {
    // If the cause has an error code, the activator writes it at the beginning of the reason.
    let code = reason
        .split_once(": ")
        .map(|(code, _)| code)
        .filter(|code| code.len() == 6 && code.starts_with("TM"))
        .unwrap_or("TM0117");
    let details = ErrorDetails::with_error_info(code, DOMAIN, HashMap::new());
    let message = format!("the flow was not started: {reason}");
    fitting(Code::FailedPrecondition, message, details)
}

pub const fn grpc_code(class: ErrorClass) -> Code {
    match class {
        ErrorClass::NotSignedIn => Code::Unauthenticated,
        ErrorClass::NotAllowed => Code::PermissionDenied,
        ErrorClass::Invalid => Code::InvalidArgument,
        ErrorClass::Rejected => Code::FailedPrecondition,
        ErrorClass::NotFound => Code::NotFound,
        ErrorClass::Unavailable => Code::Unavailable,
        ErrorClass::Overloaded => Code::ResourceExhausted,
        ErrorClass::Unknown => Code::Unknown,
        ErrorClass::Corrupt => Code::DataLoss,
    }
}

/// Returns the error code in a status from a Tidemill node. Returns `None` if the transport created the status.
pub fn code_of(status: &Status) -> Option<String> {
    let info = status.get_details_error_info()?;
    (info.domain == DOMAIN).then_some(info.reason)
}

/// Returns whether the call failed because another request has used its request id.
pub fn is_request_id_reused(status: &Status) -> bool {
    code_of(status).as_deref() == Some(Rejection::RequestIdReused(String::new()).code())
}

/// Returns whether the call failed only because the node is not the leader.
pub fn is_not_leader(status: &Status) -> bool {
    status
        .get_details_error_info()
        .is_some_and(|info| info.domain == DOMAIN && info.metadata.contains_key(NOT_LEADER))
}

#[cfg(test)]
mod tests {
    use tidemill_flow::{Problem, Severity, code};
    use tidemill_rows::table::{ExecutionState, FlowStatus};
    use tidemill_types::{ExecutionId, FlowId, NodeId};

    use super::*;

    fn rejected(rejection: Rejection) -> AskError {
        AskError::Rejected(rejection)
    }

    #[test]
    fn status_with_many_problems_fits_into_the_headers_of_every_client() {
        let problem = |n| Problem::error(format!("/graph/nodes/{n}"), code::MISSING, "needs an id");
        let problems = (0..1_000).map(problem).collect();
        let status = status(rejected(Rejection::InvalidDocument(problems)));
        assert!(status.details().len() * 4 / 3 < 7_500);
        let details = status.get_details_bad_request().expect("details");
        let (last, shown) = details.field_violations.split_last().expect("problems");
        let more = format!("{} more", 1_000 - shown.len());
        assert!(
            shown.len() > 50 && last.description.starts_with(&more),
            "{last:?}"
        );
    }

    #[test]
    fn every_error_has_a_grpc_status_and_an_error_code() {
        let flow = FlowId::default();
        let execution = ExecutionId::default();
        let table = [
            (
                AskError::NotLeader { leader: None },
                Code::Unavailable,
                "TM0201",
            ),
            (
                AskError::Unavailable("x".into()),
                Code::Unavailable,
                "TM0201",
            ),
            (
                AskError::Overloaded { retry_after_ms: 7 },
                Code::ResourceExhausted,
                "TM0202",
            ),
            (AskError::Unknown, Code::Unknown, "TM0203"),
            (AskError::Corrupt("x".into()), Code::DataLoss, "TM0204"),
            (
                rejected(Rejection::invalid("f", "r")),
                Code::InvalidArgument,
                "TM0001",
            ),
            (
                rejected(Rejection::InvalidDocument(vec![])),
                Code::InvalidArgument,
                "TM0002",
            ),
            (
                rejected(Rejection::FlowNotFound("f".into())),
                Code::NotFound,
                "TM0101",
            ),
            (
                rejected(Rejection::FlowNotActive(flow)),
                Code::FailedPrecondition,
                "TM0102",
            ),
            (
                rejected(Rejection::RequestIdReused("r".into())),
                Code::FailedPrecondition,
                "TM0103",
            ),
            (
                rejected(Rejection::ExecutionNotFound(execution)),
                Code::NotFound,
                "TM0104",
            ),
            (
                rejected(Rejection::NotRedrivable {
                    execution,
                    state: ExecutionState::Running,
                }),
                Code::FailedPrecondition,
                "TM0105",
            ),
            (
                rejected(Rejection::BacklogFull {
                    scope: "the flow",
                    waiting: 9,
                    limit: "limits.flow_backlog",
                    most: 9,
                }),
                Code::ResourceExhausted,
                "TM0205",
            ),
            (
                rejected(Rejection::VersionNotFound { flow, version: 1 }),
                Code::NotFound,
                "TM0114",
            ),
            (
                rejected(Rejection::WrongStatus {
                    flow,
                    status: FlowStatus::Active,
                    needed: "n",
                }),
                Code::FailedPrecondition,
                "TM0115",
            ),
        ];
        for (error, code, reason) in table {
            let text = error.to_string();
            let status = status(error);
            assert_eq!(status.code(), code, "{text}");
            assert_eq!(code_of(&status).as_deref(), Some(reason), "{text}");
            assert_eq!(status.message(), text);
        }
    }

    #[test]
    fn error_details_contain_violations_and_retry_delay() {
        let problem = Problem {
            pointer: "/graph".into(),
            code: "missing",
            message: "m".into(),
            severity: Severity::Error,
        };
        let invalid = status(rejected(Rejection::InvalidDocument(vec![problem])));
        let violations = invalid
            .get_details_bad_request()
            .expect("violations")
            .field_violations;
        assert_eq!(violations[0].field, "/graph");
        assert_eq!(violations[0].reason, "missing");
        let overloaded = status(AskError::Overloaded { retry_after_ms: 7 });
        let retry = overloaded.get_details_retry_info().expect("retry info");
        assert_eq!(retry.retry_delay, Some(Duration::from_millis(7)));
    }

    #[test]
    fn transport_errors_have_no_tidemill_error_code() {
        assert!(is_not_leader(&status(AskError::NotLeader {
            leader: Some(NodeId(2))
        })));
        assert!(!is_not_leader(&status(AskError::Unavailable("x".into()))));
        assert_eq!(code_of(&Status::unavailable("broken pipe")), None);
    }

    #[test]
    fn rejected_flow_start_has_the_error_code_of_its_reason() {
        let code = |reason| code_of(&start_rejected(reason)).expect("a code");
        assert_eq!(code("TM0107: no worker serves a"), "TM0107");
        assert_eq!(code("its home partition did not answer"), "TM0117");
    }
}
