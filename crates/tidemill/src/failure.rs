//! Failures of commands: the problem, a hint on what to do next, and the exit code.

use std::{fmt::Write as _, process::ExitCode};

use serde_json::{Value, json};
use tidemill_sdk::{ClientError, ErrorKind};

use crate::{
    output::{Format, Output, escaped},
    table::printable_lines,
};

/// All exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Done = 0,
    /// The server rejected the request, or the command failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The command reached no server.
    Unreachable = 3,
    /// The server does not know who calls.
    NotSignedIn = 4,
    /// The caller lacks a permission.
    NotAllowed = 5,
    /// The node refuses its configuration, so a restart does not help. This is `EX_CONFIG` of sysexits.h.
    Configuration = 78,
    /// The reader of the output has closed the pipe. Shells report this code for a program that SIGPIPE has ended.
    ReaderGone = 141,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// One problem in the user's input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The file that contains the problem, or the thing that could not be applied; empty if there is only one.
    pub file: String,
    /// JSON pointer or name of a field.
    pub pointer: String,
    pub code: String,
    pub message: String,
}

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    exit: Exit,
    code: Box<str>,
    class: &'static str,
    message: String,
    problems: Vec<Problem>,
    request_id: Box<str>,
    hint: Box<str>,
}

impl Failure {
    fn new(exit: Exit, class: &'static str, code: &str, message: impl Into<String>) -> Self {
        Self {
            exit,
            code: code.into(),
            class,
            message: message.into(),
            problems: Vec::new(),
            request_id: Box::default(),
            hint: Box::default(),
        }
    }

    /// Creates the failure of a valid command.
    pub fn failed(code: &str, message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, "failed", code, message)
    }

    /// Creates a failure for a change that has not ended in time, and may still take effect.
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(
            Exit::Failed,
            ErrorKind::Unknown.name(),
            "DEADLINE_EXCEEDED",
            message,
        )
    }

    /// Creates a failure caused by invalid input.
    pub fn invalid(code: &str, message: impl Into<String>, problems: Vec<Problem>) -> Self {
        Self {
            problems,
            ..Self::new(Exit::Failed, "invalid", code, message)
        }
    }

    /// Creates the failure of a command for several things, from the name and the failure of each one.
    pub fn several(message: impl Into<String>, failed: Vec<(String, Self)>) -> Self {
        let mut problems = Vec::new();
        for (name, failure) in failed {
            if failure.problems.is_empty() {
                problems.push(Problem {
                    file: name,
                    pointer: String::new(),
                    code: failure.code.into(),
                    message: failure.message,
                });
                continue;
            }
            problems.extend(failure.problems.into_iter().map(|problem| Problem {
                file: name.clone(),
                ..problem
            }));
        }
        Self {
            problems,
            ..Self::failed("SOME_FAILED", message)
        }
    }

    /// Creates a failure for an invalid command line that clap cannot detect.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, "usage", "USAGE", message)
    }

    /// Creates a failure for a configuration that would be dangerous.
    pub fn dangerous(message: impl Into<String>) -> Self {
        Self::new(Exit::Configuration, "configuration", "OPEN_PORT", message)
    }

    /// The reader of the output closed the pipe. The command then ends without a message.
    pub fn reader_gone() -> Self {
        Self::new(Exit::ReaderGone, "failed", "READER_GONE", "")
    }

    /// Adds a hint on what to do next.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into().into();
        self
    }

    /// Marks the failure of a command that has done a part of its work, and must not simply run again. Other classes
    /// and exit codes would tell a script that nothing has happened.
    pub fn after(self, done: &str, hint: impl Into<String>) -> Self {
        let message = format!("{done}: {}", self.message);
        Self {
            problems: self.problems,
            ..Self::failed(&self.code, message).hint(hint)
        }
    }

    /// Creates the failure of a call, with the hint if the error has this code.
    pub fn hinted(error: ClientError, code: &str, hint: impl Into<String>) -> Self {
        let applies = error.code == code;
        let failure = Self::from(error);
        if applies { failure.hint(hint) } else { failure }
    }

    pub fn code(&self) -> &str {
        &self.code
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// Returns whether the command has done nothing and may succeed soon, because no server was reachable or ready.
    pub fn is_temporary(&self) -> bool {
        matches!(self.class, "unreachable" | "unavailable")
    }

    /// Returns whether the change may have taken effect in spite of the failure.
    pub fn is_unknown(&self) -> bool {
        matches!(self.class, "unknown" | "broken")
    }

    /// Prints the failure on stderr and returns its exit code.
    pub fn report(&self, output: &Output) -> Exit {
        if self.exit != Exit::ReaderGone {
            eprintln!("{}", self.shown(output.format));
        }
        self.exit
    }

    /// Returns the failure without controls: its message may come from a flow or a webhook.
    fn shown(&self, format: Format) -> String {
        match format {
            Format::Json => escaped(&self.json().to_string()),
            Format::Table => printable_lines(&self.text()),
        }
    }

    fn json(&self) -> Value {
        let problems: Vec<Value> = self
            .problems
            .iter()
            .map(|problem| {
                let mut value = json!({
                    "pointer": problem.pointer,
                    "code": problem.code,
                    "message": problem.message,
                });
                if !problem.file.is_empty() {
                    value["file"] = json!(problem.file);
                }
                value
            })
            .collect();
        let mut error = json!({
            "code": self.code,
            "class": self.class,
            "message": self.message,
            "problems": problems,
        });
        if !self.request_id.is_empty() {
            error["request_id"] = json!(self.request_id);
        }
        if !self.hint.is_empty() {
            error["hint"] = json!(self.hint);
        }
        json!({ "error": error })
    }

    fn text(&self) -> String {
        let mut text = format!("error: {}", self.message);
        if !self.code.is_empty() && !matches!(self.class, "usage" | "configuration") {
            let _ = write!(text, " ({})", self.code);
        }
        text.push('\n');
        for problem in &self.problems {
            let mut place = problem.file.clone();
            if !problem.pointer.is_empty() {
                if !place.is_empty() {
                    place.push_str(": ");
                }
                place.push_str(&problem.pointer);
            }
            if !place.is_empty() {
                place.push_str(": ");
            }
            let line = format!("{place}{}", problem.message);
            // The message of the error often contains its only problem.
            if line == self.message && problem.code.is_empty() {
                continue;
            }
            let _ = write!(text, "  {line}");
            if !problem.code.is_empty() {
                let _ = write!(text, " ({})", problem.code);
            }
            text.push('\n');
        }
        if !self.hint.is_empty() {
            let _ = writeln!(text, "hint: {}", self.hint);
        }
        text
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = match error.kind {
            ErrorKind::Unreachable => Exit::Unreachable,
            ErrorKind::NotSignedIn => Exit::NotSignedIn,
            ErrorKind::NotAllowed => Exit::NotAllowed,
            _ => Exit::Failed,
        };
        let hint = hint(&error);
        let class = error.kind.name();
        let problems = match error.kind {
            // Skip a problem that only repeats the error's message.
            ErrorKind::Invalid { problems } => problems
                .into_iter()
                .filter(|problem| problem.message != error.message)
                .map(|problem| Problem {
                    file: String::new(),
                    pointer: problem.field,
                    code: problem.code,
                    message: problem.message,
                })
                .collect(),
            _ => Vec::new(),
        };
        Self {
            exit,
            code: error.code.into(),
            class,
            message: error.message,
            problems,
            request_id: error.request_id.into(),
            hint: hint.into(),
        }
    }
}

fn hint(error: &ClientError) -> String {
    match &error.kind {
        ErrorKind::Unreachable if error.message.contains("certificate expired") => {
            "check the clock of this machine; if that is right, renew the node's certificate (docs/certificates.md, \"Understand an error\")".to_owned()
        }
        ErrorKind::Unreachable if error.message.contains("certificate") => {
            "docs/certificates.md, \"Understand an error\", explains it; --ca or TIDEMILL_CA names the ca.pem of the cluster".to_owned()
        }
        ErrorKind::Unreachable if error.endpoint.contains("//127.0.0.1:") => {
            "start a server with `tidemill dev`, or give a server's address with --endpoint or TIDEMILL_ENDPOINT; if it has certificates, also set --ca or TIDEMILL_CA"
                .to_owned()
        }
        ErrorKind::Unreachable => {
            "check that the node runs (`journalctl -u tidemill` shows its log) and that the address from --endpoint or TIDEMILL_ENDPOINT is right; if it has certificates, also set --ca or TIDEMILL_CA"
                .to_owned()
        }
        ErrorKind::NotSignedIn => {
            "run `tidemill login`, or give a valid token with --token-file, TIDEMILL_TOKEN_FILE or TIDEMILL_TOKEN; if nobody has access, run `tidemill admin create NAME` on a node"
                .to_owned()
        }
        // The message names the command that lists the resources.
        ErrorKind::NotFound if error.code == "TM0141" => String::new(),
        ErrorKind::NotFound => {
            "list what exists with `tidemill flow list` or `tidemill execution list`".to_owned()
        }
        ErrorKind::Unknown if error.request_id.is_empty() => {
            "the outcome is unknown; repeat the command if it has had no effect".to_owned()
        }
        ErrorKind::Unknown => format!(
            "the outcome is unknown; it is safe to repeat the command with --request-id {}",
            error.request_id
        ),
        ErrorKind::Unavailable => {
            "the failed request changed nothing; `tidemill cluster status` shows missing leaders and low disk space"
                .to_owned()
        }
        ErrorKind::Overloaded { retry_after: Some(after) } => {
            format!("the failed request changed nothing; try again in {after:?}")
        }
        ErrorKind::Overloaded { retry_after: None } => {
            "the failed request changed nothing; it exceeds a limit of the server".to_owned()
        }
        ErrorKind::Broken => {
            format!("see the log of node {}; `tidemill cluster status` shows faults", error.endpoint)
        }
        ErrorKind::Rejected if error.code == "UNIMPLEMENTED" => {
            "this server does not know the request; it may be older than this command".to_owned()
        }
        _ => String::new(),
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return Self::reader_gone();
        }
        Self::failed("IO", error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::Violation;

    use super::*;

    fn error(kind: ErrorKind) -> ClientError {
        ClientError {
            kind,
            code: "TM0001".to_owned(),
            message: "it failed".to_owned(),
            request_id: "req_1".to_owned(),
            endpoint: "http://a:1".to_owned(),
        }
    }

    #[test]
    fn exit_code_depends_on_the_kind_of_error() {
        for (kind, exit) in [
            (ErrorKind::Unreachable, Exit::Unreachable),
            (ErrorKind::NotSignedIn, Exit::NotSignedIn),
            (ErrorKind::NotAllowed, Exit::NotAllowed),
            (ErrorKind::Rejected, Exit::Failed),
            (ErrorKind::Unavailable, Exit::Failed),
            (ErrorKind::Unknown, Exit::Failed),
            (ErrorKind::NotFound, Exit::Failed),
            (ErrorKind::Broken, Exit::Failed),
        ] {
            assert_eq!(Failure::from(error(kind)).exit(), exit);
        }
    }

    #[test]
    fn hint_for_an_unreachable_server_depends_on_its_address_and_on_the_cause() {
        let unreachable = |endpoint: &str, message: &str| {
            let failure = Failure::from(ClientError {
                endpoint: endpoint.to_owned(),
                message: message.to_owned(),
                ..error(ErrorKind::Unreachable)
            });
            failure.text()
        };
        for (endpoint, message, hint) in [
            ("http://127.0.0.1:7450", "refused", "`tidemill dev`"),
            (
                "https://10.0.0.1:7450",
                "refused",
                "check that the node runs",
            ),
            (
                "https://10.0.0.1:7450",
                "certificate expired",
                "certificates.md",
            ),
            ("https://10.0.0.1:7450", "certificate expired", "the clock"),
            ("https://10.0.0.1:7450", "invalid peer certificate", "--ca"),
        ] {
            let text = unreachable(endpoint, message);
            assert!(text.contains(hint), "{text}");
        }
    }

    #[test]
    fn failure_after_a_change_is_no_refusal() {
        let failure = Failure::from(error(ErrorKind::Unreachable)).after("one is done", "look");
        assert_eq!(failure.exit(), Exit::Failed);
        assert!(!failure.is_temporary());
        assert_eq!(failure.message(), "one is done: it failed");
    }

    #[test]
    fn unknown_outcome_names_the_request_id_to_repeat() {
        let failure = Failure::from(error(ErrorKind::Unknown));
        assert!(
            failure.text().contains("--request-id req_1"),
            "{}",
            failure.text()
        );
        assert_eq!(failure.json()["error"]["request_id"], "req_1");
    }

    #[test]
    fn problem_is_printed_once_if_the_message_contains_it() {
        let violation = Violation {
            field: "name".to_owned(),
            code: String::new(),
            message: "is empty".to_owned(),
        };
        let failure = Failure::from(ClientError {
            message: "name: is empty".to_owned(),
            ..error(ErrorKind::Invalid {
                problems: vec![violation],
            })
        });
        assert_eq!(failure.text(), "error: name: is empty (TM0001)\n");
        assert_eq!(failure.json()["error"]["problems"][0]["pointer"], "name");
    }

    #[test]
    fn several_failures_show_all_their_problems() {
        let missing = Problem {
            file: String::new(),
            pointer: "/graph/nodes/0/connection".to_owned(),
            code: String::new(),
            message: "there is no connection \"echo\"".to_owned(),
        };
        let invalid = Failure::invalid("TM0107", "the document has 1 problem(s)", vec![missing]);
        let taken = Failure::failed("TM0001", "the name is taken");
        let failed = vec![
            ("f.yaml: a".to_owned(), invalid),
            ("f.yaml: b".to_owned(), taken),
        ];
        assert_eq!(
            Failure::several("2 of 6 flows failed", failed).text(),
            "error: 2 of 6 flows failed (SOME_FAILED)\n  \
             f.yaml: a: /graph/nodes/0/connection: there is no connection \"echo\"\n  \
             f.yaml: b: the name is taken (TM0001)\n"
        );
    }

    #[test]
    fn problems_are_printed_with_file_and_pointer() {
        let problem = |pointer: &str| Problem {
            file: "a.yaml".to_owned(),
            pointer: pointer.to_owned(),
            code: "missing".to_owned(),
            message: "is missing".to_owned(),
        };
        let failure = Failure::invalid(
            "INVALID_FLOW",
            "the flow is invalid",
            vec![problem("/graph"), problem("")],
        );
        assert_eq!(
            failure.text(),
            "error: the flow is invalid (INVALID_FLOW)\n  \
             a.yaml: /graph: is missing (missing)\n  \
             a.yaml: is missing (missing)\n"
        );
        let json = failure.json();
        assert_eq!(json["error"]["class"], "invalid");
        assert_eq!(json["error"]["problems"][0]["pointer"], "/graph");
        assert_eq!(json["error"]["problems"][0]["file"], "a.yaml");
    }

    #[test]
    fn failure_cannot_control_the_terminal() {
        let failure = Failure::failed("X", "a\u{9b}\u{1b}\nb");
        let json = failure.shown(Format::Json);
        assert!(json.contains(r"a\u009b\u001b\nb"), "{json}");
        let text = failure.shown(Format::Table);
        assert_eq!(text, "error: a\u{fffd}\u{fffd}\nb (X)");
    }
}
