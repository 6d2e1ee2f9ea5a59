//! Errors of parsing and evaluation. Codes such as `S0201` and `T2001` are those of the reference implementation,
//! jsonata-js. Codes that start with `TX` are our own.

use thiserror::Error;

/// The source text is not a valid expression, or uses a feature that is not supported.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message} (at character {position})")]
pub struct ParseError {
    /// Description of the problem. It starts with the error code.
    pub message: String,
    /// Position of the problem in the source, in characters.
    pub position: usize,
}

impl ParseError {
    pub(crate) fn new(position: usize, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            position,
        }
    }
}

/// The evaluation ended without a result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EvaluateError {
    /// The expression failed, for example because of a wrong type, `$error()` or a missing function.
    #[error("{code}: {message}")]
    Failed {
        /// Error code of JSONata, or a `TX` code.
        code: &'static str,
        /// Description of the problem, for people.
        message: String,
    },
    /// The evaluation used all of its fuel, for example because of an endless recursion or too much data.
    #[error("the expression took more than {limit} steps")]
    StepLimit {
        /// The fuel limit, [`Limits::steps`](crate::Limits::steps).
        limit: u64,
    },
    /// Calls or values were nested too deeply.
    #[error("the expression, or a value that it reads or builds, is nested too deeply")]
    DepthLimit,
    /// The evaluation built more data than allowed.
    #[error("the values built by the expression weigh more than {limit} bytes")]
    MemoryLimit {
        /// The limit, [`Limits::memory_bytes`](crate::Limits::memory_bytes).
        limit: usize,
    },
    /// The result is larger than allowed.
    #[error("the result of the expression is larger than {limit} bytes")]
    OutputLimit {
        /// The limit, [`Limits::output_bytes`](crate::Limits::output_bytes).
        limit: usize,
    },
    /// The result of a condition was not true or false.
    #[error("the condition must give true or false, it gave {got}")]
    NotBoolean {
        /// Type of the result: `nothing`, `null`, `number`, `string`, `array`, `object` or `function`.
        got: &'static str,
    },
}

impl EvaluateError {
    pub(crate) fn out_of_range() -> Self {
        Self::failed("D1001", "number out of range")
    }

    pub(crate) fn failed(code: &'static str, message: impl Into<String>) -> Self {
        Self::Failed {
            code,
            message: message.into(),
        }
    }

    /// Returns whether a limit stopped the evaluation. Otherwise the expression itself failed.
    #[must_use]
    pub fn is_limit(&self) -> bool {
        match self {
            Self::StepLimit { .. }
            | Self::DepthLimit
            | Self::MemoryLimit { .. }
            | Self::OutputLimit { .. } => true,
            Self::Failed { .. } | Self::NotBoolean { .. } => false,
        }
    }
}

pub(crate) type Result<T> = std::result::Result<T, EvaluateError>;
