//! `RedriveExecution`: runs the dead steps of an execution again.

use tidemill_core::{
    Partition,
    command::{PartitionCommand, PartitionReply, RedriveExecution, Repair},
};
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::convert::timestamp_from;
use tidemill_proto::v1::{RedriveExecutionRequest, RedriveExecutionResponse};
use tidemill_types::{ExecutionId, limits::EXECUTION_STEPS_MAX};

use super::read;
use crate::{Call, Caller, Found, Leader, data_permission::DATA};

impl Call for RedriveExecutionRequest {
    type Decider = Partition;
    type Checked = ExecutionId;

    fn also_needs(&self) -> Option<&'static str> {
        self.repair.as_ref().map(|_| DATA)
    }

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        if self.steps.len() > EXECUTION_STEPS_MAX as usize {
            let reason = format!("at most {EXECUTION_STEPS_MAX} steps are allowed");
            return Err(invalid("steps", reason).into());
        }
        let Some(repair) = &self.repair else {
            return Ok(Checks::execution(&self.execution_id, &caller.gateway.node)?);
        };
        if !self.execution_id.is_empty() || !self.steps.is_empty() {
            let reason =
                "names the execution and the step itself: leave `execution_id` and `steps` empty";
            return Err(invalid("repair", reason).into());
        }
        if !repair.data.is_empty() {
            Checks::json("repair.data", &repair.data)?;
        } else if !repair.skip {
            return Err(invalid("repair", "needs `data` or `skip`").into());
        }
        Ok(Checks::execution(
            &repair.execution_id,
            &caller.gateway.node,
        )?)
    }

    async fn serve(
        &self,
        id: &ExecutionId,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<RedriveExecutionResponse> {
        let mut redrive = RedriveExecution {
            scope: leader.scope.clone(),
            execution: *id,
            steps: self.steps.clone(),
            request_id: self.request_id.clone(),
            expected_ended_at: self.expected_ended_at.as_ref().map(timestamp_from),
        };
        let command = match &self.repair {
            None => PartitionCommand::Redrive(redrive),
            Some(repair) => {
                redrive.steps = vec![repair.step];
                let data = repair.data.clone();
                let repair = match repair.skip {
                    true => Repair::Skip {
                        result: Some(data).filter(|data| !data.is_empty()),
                        later_pages: repair.later_pages,
                    },
                    false => Repair::Data(data),
                };
                PartitionCommand::Repair(redrive, repair)
            }
        };
        let PartitionReply::Redriven { steps } = leader.ask(command).await? else {
            unreachable!("unexpected reply to a redrive command");
        };
        let (row, _) = leader.applied().execution(*id)?;
        Ok(RedriveExecutionResponse {
            execution: Some(read::execution(leader.scope, *id, row)),
            redriven: steps,
        })
    }
}
