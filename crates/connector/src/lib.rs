//! The interface between a step and a connector: a built-in component that reaches databases, files or mail servers.
//!
//! A connector gets fields whose expressions are evaluated, and returns a [`Reply`] or a [`Fault`]. It knows nothing of
//! flows, leases or the cluster, so nodes and agents run the same code. It never reports a failure as harmless if its
//! effect may have happened: see [`Verdict`].

mod endpoint;
mod fault;
mod unread;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidemill_types::{FlowId, Timestamp, sharing::Tier};

pub use self::{
    endpoint::{Endpoint, Login},
    fault::{Fault, Verdict},
    unread::file_id,
};

/// Runs the functions of one component. One value serves all steps of a node or of an agent.
pub trait Connector: Send + Sync {
    /// Runs one attempt. Returns soon after `call.timeout` at the latest. The caller may drop the future at any time.
    fn run(&self, call: &Call) -> impl Future<Output = Result<Reply, Fault>> + Send;

    /// Connects and logs in, but changes nothing. Returns a sentence about the server, for `connection test`.
    fn test(&self, endpoint: &Endpoint) -> impl Future<Output = Result<String, Fault>> + Send;
}

/// One attempt of a step.
#[derive(Clone, Default)]
pub struct Call {
    /// The attempt uses the places and threads of this tier.
    pub tier: Tier,
    /// The flows of a tier share the places that an attempt holds while it waits for its server.
    pub flow: FlowId,
    /// The node's `function`, such as `query`.
    pub function: String,
    /// The node's `fields` with their values. Without `items`, `output`, `failWhen` and `idempotent`, which the step handles.
    pub fields: Value,
    /// The attachments of the step's message.
    pub attachments: BTreeMap<String, Bytes>,
    /// The node's connection.
    pub endpoint: Option<Endpoint>,
    /// The connection that `to.connection` in the fields names.
    pub second: Option<Endpoint>,
    /// [`Reply::next`] of the previous page of this step.
    pub page: Option<Value>,
    /// The last [`Reply::place`] that this flow node has stored, in any execution.
    pub place: Option<Value>,
    /// The same text in all attempts of a step, and another one for each other step.
    pub key: String,
    /// Like `key`, but also the same if a repeated run gives the step another input, as after a restore. `None` if it is unknown.
    pub key_without_input: Option<String>,
    /// The [`file_id`] of each file that a calling flow has not read to its end.
    pub unread_files: Vec<u64>,
    /// An earlier attempt of this step may have taken effect.
    pub may_have_run: bool,
    /// The author of the flow says that a repetition does no harm.
    pub is_idempotent: bool,
    pub timeout: Duration,
    /// Maximum size of the reply: its body as JSON, and its attachments.
    pub bytes_max: usize,
    /// The time of the cluster.
    pub now: Timestamp,
    /// True while the attempt certainly has no effect if it is dropped, as in a transaction before its `COMMIT`, or in a mail before its
    /// last line.
    pub can_roll_back: Arc<AtomicBool>,
}

impl Call {
    /// Reads the fields.
    ///
    /// # Errors
    /// `FIELD_INVALID`, with the name of the field.
    pub fn fields<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        serde_path_to_error::deserialize(&self.fields).map_err(|error| {
            match error.path().to_string().as_str() {
                "." => Fault::field("fields", error.inner()),
                path => Fault::field(path, error.inner()),
            }
        })
    }

    /// Returns the node's connection.
    ///
    /// # Errors
    /// `FIELD_INVALID` if the node has none.
    pub fn endpoint(&self) -> Result<&Endpoint, Fault> {
        let missing = || Fault::field("connection", "is missing");
        self.endpoint.as_ref().ok_or_else(missing)
    }
}

/// The result of an attempt, or of one of its pages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reply {
    /// Expressions read it as `$response.body`.
    pub body: Value,
    /// The body as JSON text, instead of `body`. Use it for JSON from other systems: its values can need 65 times the memory
    /// of the text, and many replies may wait for a thread at once.
    pub text: Option<String>,
    pub attachments: BTreeMap<String, Bytes>,
    /// Set if there are more pages. The step stores it with the messages of this page, and calls again.
    pub next: Option<Value>,
    /// The [`file_id`] of the file that this page is from.
    pub file: Option<u64>,
    /// Set if the place of `new` has moved. It is stored in the same batch as the messages, for all later executions.
    pub place: Option<Value>,
    /// What a person who looks at the step must know. It is not part of the messages, on which later idempotency keys depend.
    pub remark: Option<&'static str>,
}

impl Reply {
    /// Returns the reply with its `text` in `body`.
    ///
    /// # Errors
    /// The text is nested too deeply, or has a number that is out of range.
    pub fn parsed(mut self) -> Result<Self, serde_json::Error> {
        if let Some(text) = self.text.take() {
            self.body = serde_json::from_str(&text)?;
        }
        Ok(self)
    }
}

impl From<Value> for Reply {
    fn from(body: Value) -> Self {
        Self {
            body,
            ..Self::default()
        }
    }
}

/// Reads parts of files. With it, `table` reads the files that `file` can reach.
pub trait Pieces: Send + Sync {
    /// Returns `bytes_max` bytes from `offset`, or fewer at the end of the file. Returns soon after `timeout` at the latest.
    fn piece(
        &self,
        endpoint: &Endpoint,
        path: &str,
        offset: u64,
        bytes_max: usize,
        timeout: Duration,
    ) -> impl Future<Output = Result<Piece, Fault>> + Send;
}

/// A part of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub bytes: Bytes,
    /// Size of the whole file.
    pub size: u64,
    /// Changes when the file changes.
    pub fingerprint: String,
    /// The value for `ifUnchanged`.
    pub version: String,
}
