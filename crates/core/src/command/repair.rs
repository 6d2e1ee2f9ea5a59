//! What a redrive changes about its step.

use bytes::Bytes;

/// What a person has decided about one dead step.
#[derive(Clone, Debug)]
pub enum Repair {
    /// The step runs again, and its message has this data.
    Data(Bytes),
    /// The step does not run again. It returns a message with this data, or no message.
    Skip(Option<Bytes>),
}
