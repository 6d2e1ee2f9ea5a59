//! The problems of flow documents.

use std::fmt;

use tidemill_types::limits::FLOW_PROBLEMS_MAX;

/// An error or a warning about a flow document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// JSON pointer (RFC 6901) to the invalid value, such as `/graph/nodes/2/id`. In a text with several documents, it
    /// starts with the position of the document. An empty pointer means the whole text.
    pub pointer: String,
    /// Kind of the problem: one of the constants in [`code`], which never change.
    pub code: &'static str,
    /// The problem and the allowed values, for people.
    pub message: String,
    /// Whether the problem is an error or a warning.
    pub severity: Severity,
}

/// How serious a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The document is rejected.
    Error,
    /// The document is accepted.
    Warning,
}

/// The kinds of problems.
pub mod code {
    /// The function, the connection or a field of a node with `sql`, `file`, `table` or `mail` is not allowed.
    pub const CONNECTOR: &str = "connector";
    /// The text is neither JSON nor YAML.
    pub const SYNTAX: &str = "syntax";
    /// The document exceeds a limit on size, length, depth or number.
    pub const LIMIT: &str = "limit";
    /// A required key is missing.
    pub const MISSING: &str = "missing";
    /// A value is empty but must not be.
    pub const EMPTY: &str = "empty";
    /// An object has a key that is not allowed there.
    pub const UNKNOWN_KEY: &str = "unknown_key";
    /// An object has the same key twice.
    pub const DUPLICATE_KEY: &str = "duplicate_key";
    /// A value has the wrong type.
    pub const WRONG_TYPE: &str = "wrong_type";
    /// A number or duration is out of range.
    pub const OUT_OF_RANGE: &str = "out_of_range";
    /// A text is malformed, or not one of the allowed values.
    pub const INVALID_VALUE: &str = "invalid_value";
    /// The document sets a value that only the server may set.
    pub const SERVER_MANAGED: &str = "server_managed";
    /// Two keys exclude each other.
    pub const CONFLICT: &str = "conflict";
    /// Two nodes have the same id.
    pub const DUPLICATE_NODE: &str = "duplicate_node";
    /// Two edges have the same effect (a warning).
    pub const DUPLICATE_EDGE: &str = "duplicate_edge";
    /// An edge refers to a node that does not exist.
    pub const UNKNOWN_NODE: &str = "unknown_node";
    /// Every node has an edge from another one, so an execution cannot start.
    pub const NO_ROOT: &str = "no_root";
    /// There are several roots, but `multiRoot: true` is missing.
    pub const SEVERAL_ROOTS: &str = "several_roots";
    /// No root leads to this node.
    pub const UNREACHABLE_NODE: &str = "unreachable_node";
    /// A cycle has no node with `loop`, so it might never end.
    pub const CYCLE: &str = "cycle";
    /// A node in a cycle has `join: all`.
    pub const JOIN_IN_CYCLE: &str = "join_in_cycle";
    /// A node has `loop` but is in no cycle (a warning).
    pub const LOOP_WITHOUT_CYCLE: &str = "loop_without_cycle";
    /// A built-in component does not have this function.
    pub const UNKNOWN_FUNCTION: &str = "unknown_function";
    /// An expression cannot be parsed.
    pub const EXPRESSION: &str = "expression";
    /// An expression reads a variable that does not exist, or calls a function that does not exist.
    pub const UNKNOWN_VARIABLE: &str = "unknown_variable";
    /// A flow must not set this header in its answer to a webhook request.
    pub const HEADER_NOT_ALLOWED: &str = "header_not_allowed";
    /// A schedule is invalid or never fires.
    pub const SCHEDULE: &str = "schedule";
    /// There are more problems than the report contains.
    pub const MORE: &str = "more";
    /// A date without a time, which JSONata would read as a subtraction.
    pub const BARE_DATE: &str = "bare_date";
}

impl Problem {
    /// Creates an error: the document is rejected.
    pub fn error(
        pointer: impl Into<String>,
        code: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Problem {
            pointer: pointer.into(),
            code,
            message: message.into(),
            severity: Severity::Error,
        }
    }

    /// Creates a warning: the document is accepted.
    pub fn warning(
        pointer: impl Into<String>,
        code: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Problem {
            pointer: pointer.into(),
            code,
            message: message.into(),
            severity: Severity::Warning,
        }
    }

    /// Returns whether the document is rejected because of this problem.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Returns whether a published document with this problem cannot run. Earlier releases have published documents
    /// with unknown variables and with headers that are no longer allowed. Their flows still run: such a variable has no
    /// value, and the server drops such a header. The names of connectors were free for workers: such a step fails.
    /// So does a wait until a date without a time.
    pub fn prevents_compiling(&self) -> bool {
        let is_harmless = [
            code::UNKNOWN_VARIABLE,
            code::HEADER_NOT_ALLOWED,
            code::CONNECTOR,
            code::BARE_DATE,
        ]
        .contains(&self.code);
        self.is_error() && !is_harmless
    }
}

impl fmt::Display for Problem {
    /// Writes one line, such as `error /graph/nodes: a flow needs at least one node (empty)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let pointer = if self.pointer.is_empty() {
            "/"
        } else {
            &self.pointer
        };
        write!(f, "{severity} {pointer}: {} ({})", self.message, self.code)
    }
}

/// Appends a part to a JSON pointer, escaped as RFC 6901 requires.
///
/// Each problem has a copy of its pointer. So a part ends after 256 characters, and a pointer of 1 KiB gets no more parts.
pub fn child(pointer: &str, part: impl fmt::Display) -> String {
    if pointer.len() >= 1024 {
        return pointer.to_owned();
    }
    let part = format!("{part:.256}");
    if part.contains(['~', '/']) {
        format!("{pointer}/{}", part.replace('~', "~0").replace('/', "~1"))
    } else {
        format!("{pointer}/{part}")
    }
}

/// Limits a report to [`FLOW_PROBLEMS_MAX`] problems. Removes warnings before errors.
pub(super) fn at_most(mut problems: Vec<Problem>) -> Vec<Problem> {
    if problems.len() > FLOW_PROBLEMS_MAX {
        problems.sort_by_key(|problem| problem.severity);
        problems.truncate(FLOW_PROBLEMS_MAX - 1);
        problems.push(Problem::error(
            "",
            code::MORE,
            "there are more problems than these",
        ));
    }
    problems
}
