//! `ListSteps`: lists the steps of an execution in the order of their creation or the failed ones first, optionally
//! with their messages.

use std::collections::BTreeMap;

use tidemill_core::{Partition, Rows, partition::attempt_log};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    scoped::Scoped,
};
use tidemill_proto::{
    convert,
    v1::{self, ListStepsRequest, ListStepsResponse},
};
use tidemill_rows::table::{StepRow, StepState};
use tidemill_types::{
    ExecutionId, StepId,
    limits::{PAGE_BYTES_MAX, STEP_FAN_OUT_MAX},
};
use tonic::Status;

use super::{NodeNames, answer::add_addresses, nodes::Names, read};
use crate::{
    Call, Caller, Found, Leader,
    data_permission::{DATA, hide_data},
    page::{self, Page},
};

/// The selection of a valid request.
pub struct Checked {
    page: Page,
    /// Empty means any state.
    states: Vec<StepState>,
}

impl Call for ListStepsRequest {
    type Decider = Partition;
    type Checked = (ExecutionId, Checked);

    fn also_needs(&self) -> Option<&'static str> {
        (self.with_messages || self.with_logs).then_some(DATA)
    }

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let (home, id) = Checks::execution(&self.execution_id, &caller.gateway.node)?;
        Checks::short_list("states", &self.states)?;
        let mut states = Vec::new();
        for number in &self.states {
            let state = convert::step_state_filter(*number)
                .map_err(|number| invalid("states", format!("{number} is not a state")))?;
            // No state means any state.
            states.extend(state);
        }
        let page = Page::check(self.page.clone())?;
        Ok((home, (id, Checked { page, states })))
    }

    async fn serve(
        &self,
        (id, checked): &Self::Checked,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<ListStepsResponse> {
        let (gateway, execution) = (leader.gateway, *id);
        let rows = leader.read().await?;
        let read = || answer(&gateway.nodes, &rows, execution, self, checked);
        let mut answer = leader.list(read).await?;
        let progress = gateway.node.effects.of(execution.partition());
        for step in &mut answer.steps {
            let id = StepId {
                execution,
                step: step.number,
            };
            if let Some(text) = progress.and_then(|sink| sink.progress(id)) {
                step.progress = text;
            }
        }
        crate::agent::note_delays(&leader, &rows, execution, &mut answer.steps).await?;
        if answer.steps.iter().any(|step| step.wait.is_some()) {
            let (row, _) = rows.execution(execution)?;
            add_addresses(&leader, (execution, &row.environment), &mut answer.steps);
        }
        if !leader.scope.has(DATA) {
            let (row, _) = rows.execution(execution)?;
            hide_data(leader.scope, &row.environment, &mut answer.steps);
        }
        Ok(answer)
    }

    async fn finish(
        &self,
        _: &Self::Checked,
        caller: &Caller,
        answer: Result<ListStepsResponse, Status>,
    ) -> Result<ListStepsResponse, Status> {
        let mut answer = answer?;
        // During an upgrade, the leader may have an older release, which does not hide anything.
        if !caller.scope.has_somewhere(DATA) {
            hide_data(&caller.scope, "", &mut answer.steps);
        }
        Ok(answer)
    }
}

/// With `failed_first`, the steps are listed in three groups.
const GROUPS: u8 = 3;

/// Returns the group of a step: dead ones are in the first, failed ones in the second.
const fn group_of(state: StepState) -> u8 {
    match state {
        StepState::Dead => 0,
        StepState::Failed => 1,
        _ => GROUPS - 1,
    }
}

fn answer(
    nodes: &NodeNames,
    rows: &Scoped<impl Rows + Sync>,
    id: ExecutionId,
    request: &ListStepsRequest,
    Checked { page, states }: &Checked,
) -> CheckResult<ListStepsResponse> {
    let (execution, own) = rows.execution(id)?;
    let names = read::names(nodes, &own, &execution)?;
    if let Some(number) = request.number {
        let found = read::stored_steps(&own, id, number, 1)?;
        let found = found.into_iter().find(|(other, _)| *other == number);
        let Some((_, value)) = found else {
            let count = execution.steps;
            let reason = format!("execution {id} has no step {number}, only {count}");
            return Err(invalid("number", reason));
        };
        let row = read::step_row(value)?;
        return Ok(ListStepsResponse {
            steps: vec![step(&own, id, number, row, request, &names, &mut 0)?],
            next_token: String::new(),
        });
    }
    // The token names the group and the number of the next step.
    let (first, start) = match page.after_key::<5>()? {
        Some([group, number @ ..]) => (group, u32::from_be_bytes(number)),
        None => (0, 0),
    };
    let mut answer = ListStepsResponse::default();
    // Counts everything that is read, also the rows of steps that the request does not want.
    let mut bytes = 0;
    let groups = if request.failed_first { GROUPS } else { 1 };
    for group in first..groups {
        // The row of the execution shows whether a search for dead steps is useful.
        if request.failed_first && group == 0 && execution.dead == 0 {
            continue;
        }
        let mut from = if group == first { start } else { 0 };
        let is_wanted = |row: &StepRow| {
            let is_in_group = !request.failed_first || group_of(row.state) == group;
            is_in_group && (states.is_empty() || states.contains(&row.state))
        };
        loop {
            let part = read::stored_steps(&own, id, from, read::STEPS_PER_SCAN.min(page.size + 1))?;
            let Some((last, _)) = part.last() else {
                break;
            };
            from = last + 1;
            for (number, value) in part {
                let is_full = bytes >= PAGE_BYTES_MAX;
                bytes += value.len();
                let row = read::step_row(value)?;
                if is_full || (answer.steps.len() == page.size && is_wanted(&row)) {
                    let start = [&[group][..], &number.to_be_bytes()].concat();
                    answer.next_token = page::token(&start);
                    return Ok(answer);
                }
                if is_wanted(&row) {
                    let step = step(&own, id, number, row, request, &names, &mut bytes)?;
                    answer.steps.push(step);
                }
            }
        }
    }
    Ok(answer)
}

/// Converts a step to the API, with its messages if the request wants them.
fn step_with_messages(
    rows: &dyn Rows,
    id: ExecutionId,
    number: u32,
    row: StepRow,
    request: &ListStepsRequest,
    names: &Names,
    bytes: &mut usize,
) -> CheckResult<v1::Step> {
    if !request.with_messages {
        return read::step(number, row, names);
    }
    let (input, output) = read_messages(rows, id, &row, bytes)?;
    let sent = match row.request.checked_sub(1) {
        Some(number) => {
            let message = read::message(rows, id, number)?;
            *bytes += message.memory_len();
            Some(message)
        }
        None => None,
    };
    Ok(v1::Step {
        input,
        output,
        request: sent,
        ..read::step(number, row, names)?
    })
}

/// Converts a step to the API, with its messages and logs if the request wants them.
fn step(
    rows: &dyn Rows,
    id: ExecutionId,
    number: u32,
    row: StepRow,
    request: &ListStepsRequest,
    names: &Names,
    bytes: &mut usize,
) -> CheckResult<v1::Step> {
    let logs = if request.with_logs {
        read_logs(rows, id, &row, bytes)?
    } else {
        BTreeMap::new()
    };
    let answer = row.answer.as_ref().map(|answer| answer.message);
    let mut step = step_with_messages(rows, id, number, row, request, names, bytes)?;
    if let Some(wait) = &mut step.wait {
        if let Some(number) = answer.filter(|_| request.with_messages) {
            wait.answer = read::message(rows, id, number)?.data;
        }
        *bytes += wait.form.len() + wait.answer.len();
    }
    for attempt in &mut step.attempts {
        attempt.log = logs.get(&attempt.number).cloned().unwrap_or_default();
    }
    Ok(step)
}

/// Returns the logs of a step by the numbers of their attempts.
fn read_logs(
    rows: &dyn Rows,
    id: ExecutionId,
    row: &StepRow,
    bytes: &mut usize,
) -> CheckResult<BTreeMap<u32, String>> {
    let earlier = row.attempts.iter();
    let earlier = earlier.map(|attempt| (attempt.number, attempt.log));
    let mut logs = BTreeMap::new();
    for (attempt, log) in earlier.chain([(row.attempt, row.log)]) {
        if let Some(number) = log.checked_sub(1) {
            let log = attempt_log(&read::message(rows, id, number)?);
            *bytes += log.len();
            logs.insert(attempt, log);
        }
    }
    Ok(logs)
}

/// Reads the input and output messages of a step until they reach [`PAGE_BYTES_MAX`].
fn read_messages(
    rows: &dyn Rows,
    id: ExecutionId,
    row: &StepRow,
    bytes: &mut usize,
) -> CheckResult<(Vec<v1::Message>, Vec<v1::Message>)> {
    let own = *bytes;
    let mut take = |numbers: &mut dyn Iterator<Item = u32>| -> CheckResult<Vec<v1::Message>> {
        let mut messages = Vec::new();
        for number in numbers.take(STEP_FAN_OUT_MAX) {
            if *bytes - own >= PAGE_BYTES_MAX {
                break;
            }
            let message = read::message(rows, id, number)?;
            *bytes += message.memory_len();
            messages.push(message);
        }
        Ok(messages)
    };
    let input = take(&mut row.inputs.iter().map(|input| row.message_of(input)))?;
    let outputs = row.first_output..row.first_output.saturating_add(row.outputs);
    let output = take(&mut outputs.into_iter())?;
    Ok((input, output))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidemill_core::memory::MemoryRows;
    use tidemill_proto::v1::PageRequest;
    use tidemill_rows::{
        Mutation, Stored,
        table::{
            ArmedFlowRow, AttemptRow, ExecutionRow, Message, PlanVersionRow, armed_flow_key,
            execution_key, message_key, plan_version_key, step_key,
        },
    };
    use tidemill_types::{FlowId, PartitionId, Scope, Timestamp};

    use super::*;

    const MESSAGE_BYTES: usize = 1024 * 1024;
    /// Number of messages that fill a page.
    const MESSAGES_PER_PAGE: u32 = (PAGE_BYTES_MAX / MESSAGE_BYTES) as u32;

    fn execution() -> ExecutionId {
        ExecutionId::new(0, PartitionId(1), 1)
    }

    fn put(rows: &mut MemoryRows, key: tidemill_rows::Key, value: &impl Stored) {
        rows.apply(&[Mutation::Put {
            key,
            value: value.to_bytes(),
        }]);
    }

    /// Returns the rows of an execution. Each item of `outputs` is the number of messages that one step returned.
    fn rows(outputs: &[u32]) -> MemoryRows {
        let mut rows = MemoryRows::default();
        let flow = FlowId::new(0, PartitionId(1), 1);
        let document = r#"{"name": "x", "graph": {"nodes": [{"id": "a", "componentId": "c", "function": "f"}], "edges": []}}"#;
        let version = PlanVersionRow {
            document: Bytes::from_static(document.as_bytes()),
            ..PlanVersionRow::default()
        };
        put(&mut rows, plan_version_key(flow, 1), &version);
        put(&mut rows, armed_flow_key(flow), &ArmedFlowRow::default());
        let row = ExecutionRow {
            flow,
            version: 1,
            ..ExecutionRow::default()
        };
        put(&mut rows, execution_key(execution()), &row);
        let mut first_output = 0;
        for (step, outputs) in (0..).zip(outputs.iter().copied()) {
            let row = StepRow {
                first_output,
                outputs,
                ..StepRow::default()
            };
            let execution = execution();
            put(&mut rows, step_key(StepId { execution, step }), &row);
            for number in first_output..first_output + outputs {
                let row = Message {
                    data: vec![b'1'; MESSAGE_BYTES].into(),
                    ..Message::default()
                };
                put(&mut rows, message_key(execution, number), &row);
            }
            first_output += outputs;
        }
        rows
    }

    /// Returns the number of output messages of each step, page by page.
    fn pages(rows: &MemoryRows, with_messages: bool) -> Vec<Vec<usize>> {
        let request = ListStepsRequest {
            with_messages,
            ..ListStepsRequest::default()
        };
        let rows = Scoped::new(rows.clone(), &Scope::open());
        let names = NodeNames::default();
        let mut found = Vec::new();
        let mut token = String::new();
        loop {
            let page = Page::check(Some(PageRequest { size: 50, token })).expect("a page");
            let states = Vec::new();
            let checked = Checked { page, states };
            let answer = answer(&names, &rows, execution(), &request, &checked);
            let answer = answer.expect("no damage");
            found.push(answer.steps.iter().map(|step| step.output.len()).collect());
            token = answer.next_token;
            if token.is_empty() {
                return found;
            }
        }
    }

    #[test]
    fn failed_steps_are_listed_first_or_alone() {
        let mut stored = rows(&[0; 10]);
        let row = |state| StepRow {
            state,
            ..StepRow::default()
        };
        for (step, state) in [
            (2, StepState::Failed),
            (4, StepState::Dead),
            (5, StepState::Running),
            (7, StepState::Dead),
        ] {
            let execution = execution();
            put(
                &mut stored,
                step_key(StepId { execution, step }),
                &row(state),
            );
        }
        let rows = Scoped::new(stored.clone(), &Scope::open());
        let (mut execution_row, _) = rows.execution(execution()).expect("an execution");
        execution_row.dead = 2;
        put(&mut stored, execution_key(execution()), &execution_row);
        let rows = Scoped::new(stored, &Scope::open());
        let names = NodeNames::default();
        let find = |states: &[StepState], failed_first| {
            let request = ListStepsRequest {
                failed_first,
                ..ListStepsRequest::default()
            };
            let (mut found, mut token) = (Vec::new(), String::new());
            loop {
                let page = Page::check(Some(PageRequest { size: 3, token }));
                let checked = Checked {
                    page: page.expect("a page"),
                    states: states.to_vec(),
                };
                let answer = answer(&names, &rows, execution(), &request, &checked);
                let answer = answer.expect("no damage");
                found.extend(answer.steps.iter().map(|step| step.number));
                token = answer.next_token;
                if token.is_empty() {
                    return found;
                }
            }
        };
        assert_eq!(find(&[], true), [4, 7, 2, 0, 1, 3, 5, 6, 8, 9]);
        assert_eq!(
            find(&[StepState::Dead, StepState::Running], false),
            [4, 5, 7]
        );
        assert_eq!(
            find(&[StepState::Running, StepState::Dead], true),
            [4, 7, 5]
        );
    }

    #[test]
    fn page_of_steps_ends_at_the_size_limit() {
        let most = MESSAGES_PER_PAGE as usize;
        let rows = rows(&[1; MESSAGES_PER_PAGE as usize + 1]);
        assert_eq!(pages(&rows, false), [vec![0; most + 1]]);
        assert_eq!(pages(&rows, true), [vec![1; most], vec![1]]);
        // No step received these messages, so they are also the output of the execution.
        // It has no pages, only a size limit.
        let output = read::output(&rows, execution()).expect("no damage");
        assert_eq!((output.messages.len(), output.is_truncated), (most, true));
    }

    #[test]
    fn step_shows_only_its_first_messages_when_they_exceed_a_page() {
        let rows = rows(&[0, MESSAGES_PER_PAGE + 1, 1]);
        assert_eq!(
            pages(&rows, true),
            [vec![0, MESSAGES_PER_PAGE as usize], vec![1]]
        );
    }

    #[test]
    fn each_attempt_has_its_log_if_the_request_wants_logs() {
        let mut stored = rows(&[0]);
        let attempt = |number, log| AttemptRow {
            number,
            log,
            ..AttemptRow::default()
        };
        let row = StepRow {
            attempt: 3,
            started_at: Some(Timestamp::default()),
            attempts: vec![attempt(1, 1), attempt(2, 0)],
            log: 2,
            ..StepRow::default()
        };
        let execution = execution();
        put(&mut stored, step_key(StepId { execution, step: 0 }), &row);
        for (number, text) in [(0, "first"), (1, "third")] {
            let log = Message {
                attachments: [("log".to_owned(), Bytes::from_static(text.as_bytes()))].into(),
                ..Message::default()
            };
            put(&mut stored, message_key(execution, number), &log);
        }
        let rows = Scoped::new(stored, &Scope::open());
        for (with_logs, expected) in [(true, ["first", "", "third"]), (false, [""; 3])] {
            let request = ListStepsRequest {
                with_logs,
                ..ListStepsRequest::default()
            };
            let checked = Checked {
                page: Page::check(None).expect("a page"),
                states: Vec::new(),
            };
            let answer = answer(&NodeNames::default(), &rows, execution, &request, &checked);
            let answer = answer.expect("no damage");
            let attempts = answer.steps[0].attempts.iter();
            let logs: Vec<_> = attempts.map(|attempt| attempt.log.as_str()).collect();
            assert_eq!(logs, expected);
        }
    }
}
