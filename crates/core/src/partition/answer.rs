//! Handles `Answer`: ends a step whose flow node has `waitFor`. Pages, callbacks and the API all use this command, so
//! this file has the only check of who may answer.
//!
//! A step takes its answer as long as it is live, also while its attempt runs. The answer removes the step's timer in the
//! same batch, so a step is answered or times out, but never both.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_expression::lost_integer;
use tidemill_flow::{OtherMembers, Response, WaitFor};
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{AnswerRow, ErrorRow, Message, SignalRow, StepRow, StepState},
};
use tidemill_types::{Scope, StepId, environment, limits::STEP_ANSWER_BYTES_MAX, scope::account};

use super::{
    Partition, SYSTEM,
    budget::{fuel_of_bytes, fuel_of_rows},
    calls::ROUND_PREFIX,
    cancel::fingerprint,
    steps::error,
    wait_for::awaits_answer,
};
use crate::{
    DecideError, Rejection,
    command::{ANONYMOUS, AnswerStep, ChosenStep, PartitionReply, Question},
    write_buffer::{Damage, Rows},
};

/// The permission to cancel executions. Also to answer a step without its address, if its flow node names no roles.
pub(super) const CONTROL: &str = "executions.control";
/// An answer up to this size is taken even if disk space is scarce. Its step is about as large, and its sender may not retry.
const SMALL_BYTES: usize = 4 * 1024;

impl Partition {
    pub(super) fn answer(
        &mut self,
        command: AnswerStep,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let execution = command.execution;
        let exists = match command.step {
            ChosenStep::Number(step) | ChosenStep::Address { number: step, .. } => {
                self.read_step(StepId { execution, step }, rows)?;
                self.executions.contains_key(&execution)
            }
            ChosenStep::OfNode(_) => self.hydrate(execution, rows)?,
        };
        if !exists || !self.may_exist_for(&command) {
            return Err(Rejection::ExecutionNotFound(execution).into());
        }
        let tenant = self.executions[execution].row.tenant;
        let data = command.data.as_deref();
        let request = [
            format!("answer {:?}", command.step).as_bytes(),
            data.unwrap_or_default(),
        ]
        .concat();
        let fingerprint = fingerprint(&request, &[]);
        self.spend(fuel_of_bytes(request.len()));
        let earlier = match data {
            Some(_) => self.repeated(tenant, execution, &command.request_id, fingerprint, rows),
            None => Ok(None),
        };
        // The flow may have gone on to its next question since the request was first sent.
        let found = match earlier {
            Ok(Some(step)) => self.find_question(&command, &ChosenStep::Number(step)),
            _ => self.find_question(&command, &command.step),
        };
        let roles = found.as_ref().map(|(_, wait_for, _)| &wait_for.roles[..]);
        self.check_answerer(&command, roles.unwrap_or_default(), rows)?;
        // Answers and redrives of an execution share their request ids, so this answer could block a later redrive.
        let is_called = self.executions[execution].row.parent.is_some();
        if is_called && command.request_id.starts_with(ROUND_PREFIX) {
            let reason =
                format!("must not begin with `{ROUND_PREFIX}`: the server creates such ids");
            return Err(Rejection::invalid("request_id", reason).into());
        }
        let is_repeated = earlier?.is_some();
        let (id, wait_for, doubt) = found?;
        if let Some(doubt) = doubt {
            let reason = format!(
                "is needed, because {doubt}: `tidemill execution get {execution}` shows what waits"
            );
            return Err(Rejection::invalid("step", reason).into());
        }
        let (own, step) = self.executions.step(id);
        let is_open = step.state.is_live() && own.row.ending.is_none();
        let given = step.answer.clone().filter(|_| !step.state.is_live());
        if is_repeated {
            return Ok(self.question(id, wait_for, true));
        }
        if !is_open && given.is_none() {
            return Err(Rejection::NotWaiting(id).into());
        }
        let Some(data) = &command.data else {
            return Ok(self.question(id, wait_for, false));
        };
        self.spend(fuel_of_bytes(2 * data.len()));
        let checked = check_answer(&wait_for, data);
        if let Some(AnswerRow { by, at, message }) = given {
            let first = self.message(execution, message, rows)?.data;
            self.spend(fuel_of_bytes(first.len()));
            let first: Option<Value> = serde_json::from_slice(&first).ok();
            if checked.is_ok_and(|(_, value)| Some(value) == first) {
                // Otherwise, a late repeat would answer the next question.
                if matches!(command.step, ChosenStep::OfNode(_)) {
                    self.remember(tenant, execution, &command.request_id, fingerprint, id.step);
                }
                return Ok(self.question(id, wait_for, false));
            }
            return Err(Rejection::AlreadyAnswered { step: id, by, at }.into());
        }
        // `output` can make a large message of a small answer.
        if data.len() > SMALL_BYTES || wait_for.output.is_some() {
            self.check_disk(execution)?;
        }
        if self.error_edge_waits(id, false, rows)? {
            return Err(Rejection::DiskFull(self.executions[execution].row.flow).into());
        }
        // Names of accounts mean something only in their own tenant.
        let is_known = command.scope.tenant == tenant;
        let by = if is_known {
            &*command.scope.actor
        } else {
            ANONYMOUS
        };
        self.take_answer(id, &wait_for, checked?, (by, &command.request_id), rows)?;
        self.remember(tenant, execution, &command.request_id, fingerprint, id.step);
        Ok(self.question(id, wait_for, true))
    }

    /// Returns whether the caller belongs to the tenant of the execution, or has the address of one of its steps.
    fn may_exist_for(&self, command: &AnswerStep) -> bool {
        let execution = &self.executions[command.execution];
        match command.step {
            ChosenStep::Address { number, created_at } => {
                let step = execution.steps.get(&number);
                step.is_some_and(|step| step.created_at == created_at)
            }
            ChosenStep::Number(_) | ChosenStep::OfNode(_) => {
                execution.row.tenant == command.scope.tenant
            }
        }
    }

    /// Checks that the caller may answer a step whose flow node names these roles.
    fn check_answerer(
        &mut self,
        command: &AnswerStep,
        roles: &[String],
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let (scope, row) = (&command.scope, &self.executions[command.execution].row);
        let (flow, place) = (row.flow, row.environment.clone());
        let is_own = scope.tenant == row.tenant && account(&scope.actor).is_some();
        let has_role = command.grants.iter().any(|grant| {
            let mut places = grant.environments.iter();
            roles.contains(&grant.role)
                && (grant.environments.is_empty()
                    || places.any(|name| environment::stored(name) == &*place))
        });
        let has_address = matches!(command.step, ChosenStep::Address { .. });
        // A node without access control has no roles. The author of a private flow has chosen to ask those in `from`.
        if *scope == Scope::open() || (is_own && has_role) || (has_address && roles.is_empty()) {
            return Ok(());
        }
        if !has_address && self.flow_seen_by(scope, flow, rows)?.is_none() {
            return Err(Rejection::ExecutionNotFound(command.execution).into());
        }
        let actor = scope.actor.to_string();
        if !roles.is_empty() {
            let roles = roles.join(" or ");
            return Err(Rejection::RoleMissing { actor, roles }.into());
        }
        if scope.has_in(CONTROL, &place) {
            return Ok(());
        }
        Err(Rejection::PermissionMissing {
            actor,
            what: "answer a step without its address",
            permission: CONTROL,
        }
        .into())
    }

    /// Finds the step that a request means. If no step of its choice takes an answer, that is the last one that did.
    /// Also returns why the caller may mean another step.
    fn find_question(
        &mut self,
        command: &AnswerStep,
        chosen: &ChosenStep,
    ) -> Result<(StepId, Arc<WaitFor>, Option<&'static str>), Rejection> {
        let id = command.execution;
        if matches!(chosen, ChosenStep::OfNode(_)) {
            self.spend(fuel_of_rows(self.executions[id].steps.len()) / 10);
        }
        let execution = &self.executions[id];
        let mut doubt = None;
        let number = match chosen {
            ChosenStep::Number(number) | ChosenStep::Address { number, .. } => Some(*number),
            ChosenStep::OfNode(name) => {
                let asking = execution.steps.iter().filter(|(_, step)| {
                    let node = execution.node(step.node);
                    node.wait_for.is_some() && (name.is_empty() || *node.id == **name)
                });
                let mut live = asking.clone().filter(|(_, step)| step.state.is_live());
                let first = live.next();
                // A redrive with other data asks a new question in the same step. Without, it repeats the old one.
                let has_ended =
                    |step: &StepRow| !step.state.is_live() || step.replaced_input.is_some();
                if live.next().is_some() {
                    doubt = Some("several steps wait");
                } else if first.is_some() && asking.clone().any(|(_, step)| has_ended(step)) {
                    // The caller may have read the earlier question, whichever way it has ended since.
                    doubt = Some("an earlier question has ended, and another one waits now");
                }
                let found = first.or_else(|| asking.clone().next_back());
                found.map(|(number, _)| *number)
            }
        };
        let found = number.and_then(|step| {
            let node = execution.node(execution.steps.get(&step)?.node);
            let id = StepId {
                execution: id,
                step,
            };
            Some((id, node.wait_for.clone()?, doubt))
        });
        found.ok_or_else(|| {
            let reason = format!(
                "must be a step whose node has `waitFor`: `tidemill execution steps {id}` shows the steps so far"
            );
            Rejection::invalid("step", reason)
        })
    }

    /// Ends a step that waits for this signal.
    pub(super) fn answer_with_signal(
        &mut self,
        id: StepId,
        signal: &SignalRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (execution, step) = self.executions.step(id);
        let wait_for = execution.node(step.node).wait_for.clone();
        let wait_for = wait_for.expect("the flow node has `waitFor`");
        self.spend(fuel_of_bytes(2 * signal.data.len()));
        let value = serde_json::from_slice(&signal.data).unwrap_or_default();
        self.take_answer(
            id,
            &wait_for,
            (signal.data.clone(), value),
            (&signal.by, ""),
            rows,
        )
    }

    /// Ends a live step with its answer. The result of an attempt that still runs will be ignored.
    fn take_answer(
        &mut self,
        id: StepId,
        wait_for: &WaitFor,
        (data, value): (Bytes, Value),
        (by, request_id): (&str, &str),
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let at = self.writes.now();
        let answer = Message {
            data,
            ..Message::default()
        };
        let message = self.put_unread_message(id.execution, None, &answer, rows)?;
        self.take_out(id);
        self.change_step(id, |step| {
            step.state = StepState::Running;
            step.due_at = None;
            step.expired_lease = None;
            step.has_asked = true;
            let by = by.to_owned();
            step.answer = Some(AnswerRow { by, at, message });
        });
        self.record_step(
            id,
            NewRecord {
                request_id,
                ..NewRecord::of(kind::STEP_ANSWERED, by)
            },
        );
        let mut response = json!({ "by": by, "at": at.to_string() });
        response["body"] = value;
        match self.output_of(id, wait_for, answer, response, rows)? {
            Ok(message) => self.succeed_with_new(id, message),
            Err(reason) => self.fail(id, reason, SYSTEM),
        }
        Ok(())
    }

    /// Returns the message with which a step ends, or the error with which it fails.
    fn output_of(
        &mut self,
        id: StepId,
        wait_for: &WaitFor,
        answer: Message,
        value: Value,
        rows: &dyn Rows,
    ) -> Result<Result<Message, ErrorRow>, Damage> {
        let Some(output) = &wait_for.output else {
            return Ok(Ok(answer));
        };
        let input = match self.builtin_input(id, rows)? {
            Ok(input) => input.row,
            Err(reason) => return Ok(Err(reason)),
        };
        let is_rounded = lost_integer(&answer.data).is_some();
        let values = (&input, Some(Response { value, is_rounded }));
        let mut fuel = fuel_of_bytes(input.data.len());
        let value = output.value("/waitFor/output", values, self.writes.now(), &mut fuel);
        let nothing = || "/waitFor/output: the expression returned nothing".to_owned();
        let value = value.and_then(|value| value.ok_or_else(nothing));
        let data = value.map(|value| Bytes::from(value.to_string()));
        self.spend(fuel + fuel_of_bytes(data.as_ref().map_or(0, Bytes::len)));
        Ok(match data {
            Ok(data) => Ok(Message { data, ..input }),
            Err(reason) => Err(error("EXPRESSION_FAILED", reason, true)),
        })
    }

    fn question(&self, id: StepId, wait_for: Arc<WaitFor>, changed: bool) -> PartitionReply {
        let (execution, step) = self.executions.step(id);
        PartitionReply::Question(Box::new(Question {
            step: id.step,
            node: execution.node(step.node).id.clone(),
            wait_for,
            until: step.due_at.filter(|_| awaits_answer(step)),
            answer: step.answer.clone().filter(|_| !step.state.is_live()),
            changed,
        }))
    }
}

/// Checks an answer. Returns it with the defaults of its form, as JSON and parsed.
fn check_answer(wait_for: &WaitFor, data: &Bytes) -> Result<(Bytes, Value), Rejection> {
    if data.len() > STEP_ANSWER_BYTES_MAX {
        let bytes = data.len();
        let reason = format!("has {bytes} bytes, at most {STEP_ANSWER_BYTES_MAX} are allowed");
        return Err(Rejection::invalid("data", reason));
    }
    let data = match &wait_for.form {
        Some(form) => form
            .fill(data, OtherMembers::Reject)
            .map_err(|error| Rejection::invalid(error.below("data"), error.reason))?,
        None if data.is_empty() => Bytes::from_static(b"{}"),
        None => data.clone(),
    };
    match serde_json::from_slice(&data) {
        Ok(value) => Ok((data, value)),
        Err(reason) => Err(Rejection::invalid("data", format!("is not JSON: {reason}"))),
    }
}
