//! `GetSchedule`: returns the state of an active flow's schedule. The leader of the flow's home partition answers.

use tidemill_core::{Partition, Rejection};
use tidemill_leader::{
    actor::AskError,
    checks::CheckResult,
    rows::{damaged, prefix_range, scan, stored},
    scoped::Scoped,
};
use tidemill_proto::{
    convert::timestamp,
    v1::{GetScheduleRequest, GetScheduleResponse},
};
use tidemill_rows::{
    Stored as _,
    journal::hashed_request_id,
    table::{
        BackfillRow, ScheduleControlRow, ScheduleRow, backfills_prefix, request_of_backfill_key,
        schedule_control_key, schedule_key,
    },
};
use tidemill_types::{FlowId, limits::BACKFILLS_KEPT_MAX};
use tonic::{Code, Status};

use crate::{
    Call, Caller, Found, Leader,
    data_permission::DATA,
    flow::{HomeFlow, find_home, resolve},
};

impl Call for GetScheduleRequest {
    type Decider = Partition;
    type Checked = HomeFlow;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        find_home(caller, &mut self.flow, false).await
    }

    async fn serve(
        &self,
        flow: &HomeFlow,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<GetScheduleResponse> {
        let found = read(&leader.read().await?, flow.id)?;
        let not_found = Rejection::FlowNotFound(self.flow.clone());
        found.ok_or(AskError::Rejected(not_found))
    }

    async fn finish(
        &self,
        flow: &HomeFlow,
        caller: &Caller,
        answer: Result<GetScheduleResponse, Status>,
    ) -> Result<GetScheduleResponse, Status> {
        match answer {
            Err(error) if error.code() == Code::NotFound => {
                // If the flow does not exist, this lookup returns the error.
                resolve(caller, &flow.given, true).await?;
                let flow = &flow.given;
                let message = format!("flow {flow} is not active, or has no schedule");
                Err(Status::not_found(message))
            }
            answer => answer,
        }
    }
}

/// Reads the schedule of a flow. Returns `None` if the flow is not armed or has no schedule.
fn read(rows: &Scoped, flow: FlowId) -> CheckResult<Option<GetScheduleResponse>> {
    let Some((armed, own)) = rows.armed_flow(flow)? else {
        return Ok(None);
    };
    let Some(row) = stored::<ScheduleRow>(&own, &schedule_key(flow))? else {
        return Ok(None);
    };
    let control: Option<ScheduleControlRow> = stored(&own, &schedule_control_key(flow))?;
    let control = control.unwrap_or_default();
    let (from, to) = prefix_range(&backfills_prefix(armed.tenant, flow));
    let mut backfills = Vec::new();
    for (key, value) in scan(&own, &from, &to, BACKFILLS_KEPT_MAX, false)? {
        let request_id = request_of_backfill_key(&key)
            .ok_or_else(|| damaged(format!("a backfill's key of {flow} is damaged")))?;
        // Clients need different ids for different backfills.
        let request_id = if rows.scope().has_in(DATA, &armed.environment) {
            request_id
        } else {
            hashed_request_id(&request_id)
        };
        let row = BackfillRow::from_bytes(value).map_err(damaged)?;
        backfills.push((row.requested_at, super::backfill::message(request_id, row)));
    }
    backfills.sort_by_key(|(requested_at, _)| *requested_at);
    Ok(Some(GetScheduleResponse {
        next_at: row.upcoming().map(timestamp),
        fired: row.fired,
        last_execution_id: row
            .last_execution
            .map(|execution| execution.to_string())
            .unwrap_or_default(),
        paused_at: control.paused_at.map(timestamp),
        paused_reason: control.reason,
        backfills: backfills.into_iter().map(|(_, message)| message).collect(),
    }))
}
