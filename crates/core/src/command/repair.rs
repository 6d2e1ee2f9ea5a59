//! Changes that a redrive makes to its step.

use bytes::Bytes;

/// The decision of a person about one dead step.
#[derive(Clone, Debug)]
pub enum Repair {
    /// The step runs again, and its message has this data.
    Data(Bytes),
    /// The step does not run again.
    Skip {
        /// The data of the message that the step returns, if any.
        result: Option<Bytes>,
        /// Whether the person accepts that later pages are never read, or that the remaining items of `each` never run.
        later_pages: bool,
    },
}

impl Repair {
    /// Skips one step, and nothing else.
    #[must_use]
    pub fn skip(result: Option<Bytes>) -> Self {
        Self::Skip {
            result,
            later_pages: false,
        }
    }
}
