//! The basic types of Tidemill: ids, timestamps, limits, flow documents and schedules.
//!
//! Every other crate depends on this one. It therefore has no runtime, no clock, no randomness and no wire format.

pub mod address;
pub mod agent;
pub mod credential;
pub mod duration;
pub mod environment;
pub mod error;
pub mod file_id;
pub mod flow;
pub mod id;
pub mod language;
pub mod level;
pub mod limits;
pub mod log;
pub mod schedule;
pub mod scope;
pub mod sharing;
pub mod text;
pub mod time;
pub mod token;

pub use error::ErrorClass;
pub use id::{
    DirectoryId, ExecutionId, FlowId, IdError, NodeId, PartitionId, SHORT_ID_BYTES, StepId, TaskId,
    short_id,
};
pub use scope::{Permissions, Scope, TenantId, account, account_name};
pub use time::Timestamp;
