//! Lets a flow with `concurrency` accept the items of a list in their order, although starts are lost and repeated.
//!
//! A start names the nearest earlier item that the caller has no answer for, and is refused until that item has started. So
//! the caller need not wait for each answer. The called partition cannot simply look for the previous item: it may have
//! rejected that one, or forgotten it.
//!
//! Only new work may wait here. The repetition of a start must get its answer while its request id is remembered.

use tidemill_rows::table::{CallId, CallKind, CallMessage};
use tidemill_types::FlowId;

use super::called::is_mark;
use crate::{
    partition::Partition,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Answers `Busy` and returns true if a start would take its turn before an earlier item of its list.
    pub(super) fn refuse_if_early(
        &mut self,
        flow: FlowId,
        start: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Some(item) = start.after_item else {
            return Ok(false);
        };
        // A start that fails anyway gets its answer at once. Otherwise, the items would use up their attempts one after
        // another. The start itself reports the errors that are ignored here.
        let version = match self.flow_seen_by_call(start, flow, rows) {
            Ok(Some(called)) if called.armed => called.version,
            _ => return Ok(false),
        };
        let plan = match self.plan(flow, version, rows) {
            Ok(plan) if plan.concurrency.is_some() => plan,
            _ => return Ok(false),
        };
        let earlier = CallId {
            item,
            ..start.parent.call
        };
        let (_, request) = self.start_request(flow, start.tenant, &earlier.request_id(), rows)?;
        // A mark says nothing about the items before it.
        if request.is_some_and(|request| request.number >= start.parent.round && !is_mark(&request))
        {
            return Ok(false);
        }
        let mut message = start.message.clone().unwrap_or_default();
        if self.fill_input(&plan, &mut message).is_err() || self.key_of(&plan, &message).is_err() {
            return Ok(false);
        }
        self.send(CallMessage {
            after_item: Some(item),
            ..start.answer(CallKind::Busy)
        });
        Ok(true)
    }
}
