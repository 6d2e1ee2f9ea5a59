//! Checks the first message of an execution against the `input` of its flow.

use tidemill_flow::OtherMembers;
use tidemill_rows::table::Message;
use tidemill_types::FlowId;

use super::{Partition, budget::fuel_of_bytes};
use crate::{
    Rejection,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Checks the data of a first message, and adds the defaults of its missing fields. Returns whether the message has
    /// changed.
    pub(super) fn fill_input(
        &mut self,
        (flow, version): (FlowId, u32),
        message: &mut Message,
        rows: &dyn Rows,
    ) -> Result<Result<bool, Rejection>, Damage> {
        let plan = self.plan(flow, version, rows)?;
        let Some(form) = &plan.input else {
            return Ok(Ok(false));
        };
        self.spend(fuel_of_bytes(message.data.len()));
        // Senders of webhooks add members without notice, so those are no error.
        let data = match form.fill(&message.data, OtherMembers::Keep) {
            Ok(data) if data == message.data => return Ok(Ok(false)),
            Ok(data) => data,
            Err(error) => {
                let field = error.below("message.data");
                return Ok(Err(Rejection::invalid(field, error.reason)));
            }
        };
        let filled = Message {
            data,
            ..message.clone()
        };
        if let Some(excess) = filled.excess(self.config.message_bytes_max) {
            let reason = format!("has {excess}, with the defaults of the flow's input");
            return Ok(Err(Rejection::invalid("message", reason)));
        }
        *message = filled;
        Ok(Ok(true))
    }
}
