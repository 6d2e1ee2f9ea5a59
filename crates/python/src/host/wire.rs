//! The heads of the frames that the host exchanges with `runner/main.py` and `runner/main.cjs`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidemill_types::flow::RESERVED_HEADERS;
use tidemill_types::limits::{
    ERROR_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, MESSAGE_HEAD_BYTES_MAX, NODE_STATE_BYTES_MAX,
    PYTHON_PROCESS_FILES_MAX, PYTHON_TRACEBACK_BYTES_MAX, RESPOND_HEADER_CHARS_MAX,
    RESPOND_HEADERS_MAX, WEBHOOK_NAME_CHARS_MAX,
};

use super::{Failure, Sleep};
use crate::process::Frame;

/// Asks a new process to load a file, which is the body.
#[derive(Serialize)]
pub(super) struct Load<'a> {
    pub(super) file: &'a str,
    pub(super) memory_mib: u64,
    pub(super) is_strict: bool,
    pub(super) limits: Limits,
}

/// Limits for the result of a run. The messages of the runner name these limits.
#[derive(Serialize)]
pub(super) struct Limits {
    result_bytes: usize,
    settings_bytes: usize,
    message_bytes: usize,
    traceback_bytes: usize,
    headers: usize,
    headers_bytes: usize,
    header_chars: usize,
    name_chars: usize,
    /// Open files of each process of a run.
    files: u64,
    /// A `respond` node rejects these headers, but answers of other servers, which workflows pass on, often have them. So
    /// the runner drops them.
    reserved_headers: [&'static str; RESERVED_HEADERS.len()],
}

pub(super) const LIMITS: Limits = Limits {
    result_bytes: MESSAGE_BYTES_MAX,
    settings_bytes: NODE_STATE_BYTES_MAX,
    message_bytes: ERROR_MESSAGE_BYTES_MAX,
    traceback_bytes: PYTHON_TRACEBACK_BYTES_MAX,
    headers: RESPOND_HEADERS_MAX,
    // The head of a message also contains names and metadata.
    headers_bytes: MESSAGE_HEAD_BYTES_MAX / 2,
    header_chars: RESPOND_HEADER_CHARS_MAX,
    name_chars: WEBHOOK_NAME_CHARS_MAX,
    files: PYTHON_PROCESS_FILES_MAX,
    reserved_headers: RESERVED_HEADERS,
};

/// The answer to [`Load`]. After an error, everything else is missing.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FileLoaded {
    pub(super) error: Option<Reported>,
    pub(super) takes_request: bool,
    pub(super) version: String,
    pub(super) sandbox: String,
}

/// Asks a new process for a run. The body has the data, the attachments, and then the checkpoints.
#[derive(Serialize)]
pub(super) struct Run<'a> {
    pub(super) settings: &'a Map<String, Value>,
    pub(super) secrets: &'a [String],
    pub(super) declared: &'a [String],
    pub(super) headers: &'a BTreeMap<String, String>,
    pub(super) data: usize,
    pub(super) attachments: Vec<(&'a str, usize)>,
    pub(super) idempotency_key: &'a str,
    /// Whether the results of steps can be stored.
    pub(super) can_store: bool,
    pub(super) checkpoints: Vec<(&'a str, usize)>,
    pub(super) memory_mib: u64,
}

/// The answer to [`Run`], with a body of the same form. After an error, only `cpu_ms` and `memory_mib` are there.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Done {
    /// Set if this is not the answer yet: the name of a step, whose result is the body.
    checkpoint: Option<String>,
    pub(super) sleep: Option<Sleep>,
    pub(super) error: Option<Reported>,
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) data: usize,
    pub(super) attachments: Vec<(String, usize)>,
    pub(super) changed: BTreeMap<String, Value>,
    pub(super) removed: Vec<String>,
    pub(super) cpu_ms: u64,
    pub(super) memory_mib: u64,
}

impl Frame for Done {
    fn checkpoint(&mut self) -> Option<String> {
        self.checkpoint.take()
    }
}

impl Frame for FileLoaded {}

/// A failure as the runner reports it.
#[derive(Deserialize)]
pub(super) struct Reported {
    code: String,
    message: String,
    traceback: String,
    line: Option<u32>,
    module: Option<String>,
}

impl From<Reported> for Failure {
    fn from(reported: Reported) -> Self {
        const CODES: [&str; 9] = [
            "CHECKPOINT_NESTED",
            "CHECKPOINT_REJECTED",
            "PYTHON_EXCEPTION",
            "PYTHON_EXIT",
            "PYTHON_LOAD",
            // Code gains nothing if it forges this: it gets the same by sending SIGTERM to itself.
            "PYTHON_LOST",
            "PYTHON_MEMORY",
            "PYTHON_RESULT",
            "PYTHON_SETTINGS",
        ];
        let code = CODES.into_iter().find(|code| *code == reported.code);
        Self {
            code: code.unwrap_or("PYTHON_EXCEPTION"),
            message: reported.message,
            traceback: reported.traceback,
            is_of_machine: false,
            is_temporary: false,
            line: reported.line,
            module: reported.module,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runner_can_report_that_the_code_is_not_at_fault() {
        let json = r#"{"code": "PYTHON_LOST", "message": "ENOSPC", "traceback": ""}"#;
        let reported: Reported = serde_json::from_str(json).expect("a failure");
        assert!(Failure::from(reported).is_lost());
    }

    #[test]
    fn code_cannot_blame_its_machine() {
        let json = r#"{"code": "PYTHON_ENVIRONMENT", "message": "", "traceback": ""}"#;
        let reported: Reported = serde_json::from_str(json).expect("a failure");
        let failure = Failure::from(reported);
        assert_eq!(
            (failure.code, failure.is_of_machine),
            ("PYTHON_EXCEPTION", false)
        );
    }
}
