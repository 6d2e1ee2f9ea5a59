//! `AnswerStep`: answers a step whose flow node has `waitFor`, or describes its form.

use tidemill_core::{
    Partition,
    command::{AnswerStep, ChosenStep, PartitionCommand, PartitionReply},
};
use tidemill_flow::WaitFor;
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::{
    convert::{self, timestamp},
    v1::{AnswerStepRequest, AnswerStepResponse, FormField, Step, StepState, StepWait},
};
use tidemill_rows::table::AnswerRow;
use tidemill_types::{
    ExecutionId, StepId, Timestamp,
    limits::{FLOW_NODE_ID_CHARS_MAX, STEP_ANSWER_BYTES_MAX},
};

use crate::{Call, Caller, Found, Leader};

impl Call for AnswerStepRequest {
    type Decider = Partition;
    type Checked = (ExecutionId, ChosenStep);

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let node = &caller.gateway.node;
        let (home, execution) = Checks::execution(&self.execution_id, node)?;
        Checks::text("node", &self.node, FLOW_NODE_ID_CHARS_MAX)?;
        if self.data.len() > STEP_ANSWER_BYTES_MAX {
            let reason = format!("is too large: at most {STEP_ANSWER_BYTES_MAX} bytes are allowed");
            return Err(invalid("data", reason).into());
        }
        let chosen = match (self.step, self.key.as_str()) {
            (Some(_), _) if !self.node.is_empty() => {
                return Err(invalid("node", "must be empty if `step` is set").into());
            }
            (None, "") => ChosenStep::OfNode(self.node.clone()),
            (Some(number), "") => ChosenStep::Number(number),
            (None, _) => return Err(invalid("step", "is needed with `key`").into()),
            (Some(step), key) => {
                let checked = node.check_address_key(StepId { execution, step }, key)?;
                let wrong = || invalid("key", "is not the end of this step's address");
                ChosenStep::Address {
                    number: step,
                    created_at: checked.ok_or_else(wrong)?,
                }
            }
        };
        Ok((home, (execution, chosen)))
    }

    async fn serve(
        &self,
        (execution, chosen): &Self::Checked,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<AnswerStepResponse> {
        let grants = leader.gateway.node.access.table().grants(leader.scope);
        let command = PartitionCommand::Answer(AnswerStep {
            scope: leader.scope.clone(),
            grants,
            execution: *execution,
            step: chosen.clone(),
            data: (!self.only_show).then(|| self.data.clone()),
            request_id: self.request_id.clone(),
        });
        let PartitionReply::Question(question) = leader.ask(command).await? else {
            unreachable!("unexpected reply to an answer");
        };
        let wait_for = &question.wait_for;
        let fields = wait_for.form.iter().flat_map(|form| &form.fields);
        let fields = fields.map(|field| FormField {
            name: field.name.clone(),
            r#type: field.kind.name().to_owned(),
            default_json: field.default.iter().map(ToString::to_string).collect(),
            optional: field.is_optional,
            description: field.description.clone(),
        });
        Ok(AnswerStepResponse {
            step: question.step,
            node: question.node.to_string(),
            changed: question.changed,
            wait: Some(wait(
                wait_of_node(wait_for),
                question.until,
                question.answer.as_ref(),
            )),
            title: wait_for.title.clone(),
            description: wait_for.description.clone(),
            fields: fields.collect(),
        })
    }
}

/// Describes the part of a wait that all steps of a flow node have in common.
pub(super) fn wait_of_node(wait_for: &WaitFor) -> StepWait {
    StepWait {
        form: wait_for.form.iter().map(ToString::to_string).collect(),
        roles: wait_for.roles.clone(),
        signal: wait_for.signal.iter().map(|signal| &*signal.name).collect(),
        ..StepWait::default()
    }
}

/// Describes the wait of a step for the API, without its address and the content of its answer.
pub(super) fn wait(
    of_node: StepWait,
    until: Option<Timestamp>,
    answer: Option<&AnswerRow>,
) -> StepWait {
    StepWait {
        until: until.map(timestamp),
        answered_by: answer.map(|answer| answer.by.clone()).unwrap_or_default(),
        answered_at: answer.map(|answer| timestamp(answer.at)),
        ..of_node
    }
}

/// Adds their addresses to the steps that take an answer, if the caller may answer without an address anyway.
pub(super) fn add_addresses(
    leader: &Leader<'_, Partition>,
    (execution, environment): (ExecutionId, &str),
    steps: &mut [Step],
) {
    if !leader.scope.has_in("executions.control", environment) {
        return;
    }
    for step in steps {
        let is_live = matches!(
            step.state(),
            StepState::Pending | StepState::Running | StepState::RetryWait
        );
        if let (true, Some(wait), Some(created_at)) = (is_live, &mut step.wait, &step.created_at) {
            let step = step.number;
            let created_at = convert::timestamp_from(created_at);
            let node = &leader.gateway.node;
            let url = node.answer_url(StepId { execution, step }, created_at);
            wait.url = url.unwrap_or_default();
        }
    }
}
