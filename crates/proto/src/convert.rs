//! Converts stored rows to messages of the API and back.
//!
//! The functions convert only the shape. The callers check whether the values are allowed.

mod execution;
mod flow;
mod time;

pub use execution::{
    execution, execution_state, execution_state_filter, step, step_error, step_error_row,
    step_state, step_state_filter,
};
pub use flow::{
    FlowText, flow_owners, flow_status, flow_status_filter, flow_version, flow_without_draft,
    with_draft,
};
pub use time::{timestamp, timestamp_from};
