//! `DeleteExecutions`: deletes finished executions before their retention ends, or the kept signals of a flow.

use tidemill_core::{
    Partition,
    command::{ChosenExecutions, DeleteExecutions, Deleted, PartitionCommand, PartitionReply},
};
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::{
    convert::timestamp_from,
    v1::{DeleteExecutionsRequest, DeleteExecutionsResponse},
};
use tidemill_types::FlowId;

use crate::{Call, Caller, Found, Leader, flow::find_home};

impl Call for DeleteExecutionsRequest {
    type Decider = Partition;
    type Checked = ChosenExecutions;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        if !self.kept_signals_of.is_empty() {
            if !self.execution_id.is_empty()
                || !self.flow.is_empty()
                || self.started_before.is_some()
            {
                let reason = "must be empty if `execution_id`, `flow` or `started_before` is set";
                return Err(invalid("kept_signals_of", reason).into());
            }
            let is_name = self.kept_signals_of.parse::<FlowId>().is_err();
            let (home, flow) = find_home(caller, &mut self.kept_signals_of, is_name).await?;
            return Ok((home, ChosenExecutions::KeptSignals(flow.id)));
        }
        match (self.execution_id.as_str(), self.flow.as_str()) {
            ("", "") => {
                let reason = "name an execution, or a flow whose finished executions to delete";
                Err(invalid("execution_id", reason).into())
            }
            (id, "") => {
                let (home, id) = Checks::execution(id, &caller.gateway.node)?;
                Ok((home, ChosenExecutions::One(id)))
            }
            ("", _) => {
                let from = Checks::optional_id("token", &self.token)?;
                let started_before = self.started_before.as_ref().map(timestamp_from);
                // The catalog does not know a deleted flow, but its home still has its executions.
                let is_name = self.flow.parse::<FlowId>().is_err();
                let (home, flow) = find_home(caller, &mut self.flow, is_name).await?;
                let chosen = ChosenExecutions::OfFlow {
                    flow: flow.id,
                    from,
                    started_before,
                };
                Ok((home, chosen))
            }
            _ => Err(invalid("flow", "must be empty if `execution_id` is set").into()),
        }
    }

    async fn serve(
        &self,
        chosen: &ChosenExecutions,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<DeleteExecutionsResponse> {
        let command = PartitionCommand::Delete(DeleteExecutions {
            scope: leader.scope.clone(),
            executions: chosen.clone(),
            request_id: self.request_id.clone(),
        });
        let PartitionReply::Deleted(deleted) = leader.ask(command).await? else {
            unreachable!("unexpected reply to a delete command");
        };
        let Deleted {
            count,
            running,
            next,
            has_more_signals,
        } = deleted;
        let next_token = match next {
            Some(next) => next.to_string(),
            // Each call begins at the first signal that is left.
            None if has_more_signals => "more".to_owned(),
            None => String::new(),
        };
        Ok(DeleteExecutionsResponse {
            deleted: count,
            running,
            next_token,
        })
    }
}
