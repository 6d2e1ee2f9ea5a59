//! `EvaluateExpression`: shows the author of a flow what an expression returns. Any node answers, because this needs no
//! stored state.

use std::sync::Arc;

use serde_json::Value;
use tidemill_core::partition::try_expression;
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::v1::{EvaluateExpressionRequest, EvaluateExpressionResponse};
use tidemill_types::limits::FLOW_DOCUMENT_BYTES_MAX;
use tonic::Status;

use crate::{Caller, GatewayState, Handle};

impl Handle for EvaluateExpressionRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<EvaluateExpressionResponse, Status> {
        let node = &caller.gateway.node;
        let message = self.message.unwrap_or_default();
        let message = Checks::message("message", message, node.config.message_bytes_max)?;
        let _names = caller.hold_names(&message)?;
        let now = (node.clock)();
        // An expression can need 0.1 s and 64 MiB, so only a few run at the same time.
        let evaluate = || {
            // Parsed JSON can be 50 times as large as its text, so calls must not wait with it.
            let fields = fields(&self.fields)?;
            Ok(try_expression(&self.expression, &message, &fields, now))
        };
        Ok(match caller.compute(evaluate).await? {
            Ok(result) => EvaluateExpressionResponse {
                result: result
                    .map_or_else(String::new, |result| result.to_string())
                    .into(),
                ..EvaluateExpressionResponse::default()
            },
            Err(problem) => EvaluateExpressionResponse {
                error: problem.message,
                position: problem
                    .position
                    .and_then(|position| position.try_into().ok()),
                ..EvaluateExpressionResponse::default()
            },
        })
    }
}

/// Parses the fields of a flow node. They cannot be larger than its document.
fn fields(text: &[u8]) -> CheckResult<Value> {
    if text.is_empty() {
        return Ok(serde_json::json!({}));
    }
    if text.len() > FLOW_DOCUMENT_BYTES_MAX {
        let reason = format!("is too large: at most {FLOW_DOCUMENT_BYTES_MAX} bytes are allowed");
        return Err(invalid("fields", reason));
    }
    serde_json::from_slice(text).map_err(|error| invalid("fields", format!("is not JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_not_parsed_when_larger_than_a_document() {
        let of_bytes = |bytes: usize| fields(format!("\"{}\"", "x".repeat(bytes - 2)).as_bytes());
        assert!(of_bytes(FLOW_DOCUMENT_BYTES_MAX).is_ok());
        assert!(of_bytes(FLOW_DOCUMENT_BYTES_MAX + 1).is_err());
    }
}
