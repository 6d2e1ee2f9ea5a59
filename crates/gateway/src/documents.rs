//! Reads the flow documents that the catalog has stored.

use tidemill_core::Rejection;
use tidemill_flow::parse_value;
use tidemill_leader::{actor::AskError, checks::CheckResult, rows::damaged};
use tidemill_types::flow::FlowDocument;

/// Reads a draft or a version.
pub fn parse(text: &str) -> CheckResult<FlowDocument> {
    let value = serde_json::from_str(text).map_err(damaged)?;
    parse_value(&value).map_err(|problems| AskError::Rejected(Rejection::InvalidDocument(problems)))
}
