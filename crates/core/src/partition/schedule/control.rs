//! Pauses and resumes schedules.
//!
//! Occurrences that were due before a pause are decided as if there were no pause, if they fit into one batch. Otherwise
//! they belong to the pause: a schedule that cannot keep up must be able to pause at once. During the pause, nothing is
//! written: the timer of the schedule stays where it is. When the schedule resumes, or when its flow stops, all occurrences that
//! became due meanwhile are skipped together, see [`Missed`](super::missed::Missed). So there is nothing to catch up with.

use tidemill_rows::{
    Stored,
    journal::{NewRecord, kind},
    table::{ScheduleChange, ScheduleRequest, ScheduleRow, schedule_control_key, schedule_key},
};
use tidemill_types::{FlowId, limits::SCHEDULE_REQUESTS_KEPT_MAX};

use crate::{
    DecideError, Rejection,
    command::{ChangeSchedule, PartitionReply},
    partition::Partition,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Returns whether the schedule of a flow is paused.
    pub(in crate::partition) fn is_paused(
        &self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let row: Option<ScheduleRow> = self.writes.read(rows, &schedule_key(flow))?;
        Ok(row.is_some_and(|row| row.paused_at.is_some()))
    }

    pub(in crate::partition) fn change_schedule(
        &mut self,
        command: ChangeSchedule,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let (tenant, flow) = (command.scope.tenant, command.flow);
        // Check this before the earlier requests: the caller may not see the flow.
        if self.flow_seen_by(&command.scope, flow, rows)?.is_none() {
            return Err(Rejection::FlowNotActive(flow).into());
        }
        let control = self.schedule_control(flow, rows)?;
        let known = control
            .requests
            .iter()
            .find(|request| request.request_id == command.request_id);
        if let Some(known) = known {
            if (known.change, &known.reason) != (command.change, &command.reason) {
                return Err(Rejection::RequestIdReused(command.request_id).into());
            }
            return Ok(PartitionReply::Done {
                changed: known.changed,
            });
        }
        self.require_schedule(flow, rows)?;
        self.settle_schedule(flow, rows)?;
        // That may have trimmed the ledger, which changes this row.
        let mut control = self.schedule_control(flow, rows)?;
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Err(Damage::Missing(format!("the schedule of {flow}")).into());
        };
        let now = self.writes.now();
        let changed = match command.change {
            ScheduleChange::Pause => control.paused_at.is_none(),
            ScheduleChange::Resume => control.paused_at.is_some(),
        };
        if changed {
            let (paused_at, kind) = match command.change {
                ScheduleChange::Pause => (Some(now), kind::SCHEDULE_PAUSED),
                ScheduleChange::Resume => (None, kind::SCHEDULE_RESUMED),
            };
            control.paused_at = paused_at;
            control.reason = match paused_at {
                Some(_) => command.reason.clone(),
                None => String::new(),
            };
            row.paused_at = paused_at;
            self.writes.put(schedule_key(flow), row.to_bytes());
            self.writes.record(&NewRecord {
                kind,
                actor: &command.scope.actor,
                tenant,
                request_id: &command.request_id,
                flow: Some(flow),
                detail: &command.reason,
                ..NewRecord::default()
            });
        }
        control.requests.push(ScheduleRequest {
            request_id: command.request_id,
            change: command.change,
            changed,
            reason: command.reason,
        });
        if control.requests.len() > SCHEDULE_REQUESTS_KEPT_MAX {
            control.requests.remove(0);
        }
        self.writes
            .put(schedule_control_key(flow), control.to_bytes());
        Ok(PartitionReply::Done { changed })
    }
}
