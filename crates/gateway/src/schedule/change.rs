//! `PauseSchedule` and `ResumeSchedule`. The leader of the flow's home partition decides.

use tidemill_core::{
    Partition,
    command::{ChangeSchedule, PartitionCommand, PartitionReply},
};
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::v1::{
    PauseScheduleRequest, PauseScheduleResponse, ResumeScheduleRequest, ResumeScheduleResponse,
};
use tidemill_rows::table::ScheduleChange;

use crate::{
    Call, Caller, Found, Leader,
    flow::{HomeFlow, find_home},
    health::PAUSED_BY_RESTORE,
};

impl Call for PauseScheduleRequest {
    type Decider = Partition;
    type Checked = HomeFlow;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::reason(&self.reason)?;
        // The operators get an alert for such a pause.
        if self.reason == PAUSED_BY_RESTORE {
            return Err(invalid("reason", "is reserved for restores: use other words").into());
        }
        find_home(caller, &mut self.flow, true).await
    }

    async fn serve(
        &self,
        flow: &HomeFlow,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<PauseScheduleResponse> {
        let command = ChangeSchedule {
            scope: leader.scope.clone(),
            flow: flow.id,
            change: ScheduleChange::Pause,
            reason: self.reason.clone(),
            request_id: self.request_id.clone(),
        };
        Ok(PauseScheduleResponse {
            changed: change(leader, command).await?,
            request_id: self.request_id.clone(),
        })
    }
}

impl Call for ResumeScheduleRequest {
    type Decider = Partition;
    type Checked = HomeFlow;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        find_home(caller, &mut self.flow, true).await
    }

    async fn serve(
        &self,
        flow: &HomeFlow,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<ResumeScheduleResponse> {
        let command = ChangeSchedule {
            scope: leader.scope.clone(),
            flow: flow.id,
            change: ScheduleChange::Resume,
            reason: String::new(),
            request_id: self.request_id.clone(),
        };
        Ok(ResumeScheduleResponse {
            changed: change(leader, command).await?,
            request_id: self.request_id.clone(),
        })
    }
}

async fn change(leader: Leader<'_, Partition>, command: ChangeSchedule) -> CheckResult<bool> {
    let reply = leader
        .ask(PartitionCommand::ChangeSchedule(command))
        .await?;
    let PartitionReply::Done { changed } = reply else {
        unreachable!("unexpected reply to a change of a schedule");
    };
    Ok(changed)
}
