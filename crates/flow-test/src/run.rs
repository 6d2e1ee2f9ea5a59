//! Runs one test: starts the execution, answers for the outside, and lets the virtual time pass until all has ended.

mod answers;
mod api;
mod calls;
pub(crate) mod engine;
mod script;
pub(crate) mod setup;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tidemill_core::command::{
    AnswerStep, CompleteTask, NotifyEnd, PartitionCommand, PartitionEffect, PartitionReply,
    RenewLease, StartExecution, TaskGrant,
};
use tidemill_flow::{Builtin, joined_message};
use tidemill_http::Stage;
use tidemill_rows::table::{CallMessage, ExecutionTrigger};
use tidemill_types::{
    Scope, StepId, TaskId, TenantId, Timestamp,
    duration::FlowDuration,
    limits::{FLOW_TEST_MS_MAX, FLOW_TEST_STEPS_MAX, LEASE_MS_MAX},
};

pub(crate) use self::api::query;
use self::{
    engine::{Engine, bug},
    script::Script,
};
use crate::{
    Difference, Report, Test,
    facts::{Seen, data},
    flows::{Flows, NodeKey},
    suite::{ApiResult, Content},
};

/// Virtual time between two renewals of the leases.
const RENEW_MS: u64 = LEASE_MS_MAX as u64 / 2;

pub(crate) async fn run(flows: &Flows, test: &Test, time_max: Duration) -> Report {
    let begun = Instant::now();
    let (differences, steps) = match Engine::new(test.at) {
        Err(difference) => (vec![difference], Vec::new()),
        Ok(engine) => {
            let mut run = Run {
                flows,
                test,
                engine,
                script: Script::of_nodes(flows, test),
                answer_script: Script::of_answers(flows, test),
                answers: BTreeMap::new(),
                seen: Seen::default(),
                calls: VecDeque::new(),
                stand_ins: Vec::new(),
                grants: VecDeque::new(),
                results: BTreeMap::new(),
                attempts: 0,
                renewed_at: test.at,
                begun,
                time_max,
            };
            let differences = run.differences().await.unwrap_or_else(|stop| vec![stop]);
            (differences, run.seen.lines(flows, test))
        }
    };
    Report::new(test.name.clone(), differences, steps, begun.elapsed())
}

struct Run<'a> {
    flows: &'a Flows,
    test: &'a Test,
    engine: Engine,
    script: Script<'a>,
    answer_script: Script<'a>,
    seen: Seen,
    /// The messages about calls that the partition has sent to itself.
    calls: VecDeque<Box<CallMessage>>,
    /// For each stand-in, the `subflow` node that calls it.
    stand_ins: Vec<NodeKey>,
    /// The tasks that have not begun yet.
    grants: VecDeque<Box<TaskGrant>>,
    /// The results that are on their way, by the time of their arrival and the number of their attempt in this test.
    results: BTreeMap<(Timestamp, u64), CompleteTask>,
    /// The same for answers.
    answers: BTreeMap<(Timestamp, u64), (StepId, AnswerStep)>,
    attempts: u64,
    renewed_at: Timestamp,
    begun: Instant,
    time_max: Duration,
}

impl Run<'_> {
    /// Runs the test. An error is a difference after which the execution cannot continue.
    async fn differences(&mut self) -> Result<Vec<Difference>, Difference> {
        let test = self.test;
        setup::prepare(&mut self.engine, self.flows)?;
        let facts = match self.engine.ask(start(test))? {
            Ok(PartitionReply::Started { execution, .. }) => {
                while self.advance().await? {}
                self.seen.of_execution(&self.engine, execution)?
            }
            Ok(other) => return Err(bug(format!("the start was answered with {other:?}"))),
            Err(rejection) => json!({ "state": "rejected", "reason": rejection.to_string() }),
        };
        let mut differences = Vec::new();
        test.expected.compare(&facts, "", &mut differences);
        if let Some(state) = differences.first_mut().filter(|one| one.place == "state")
            && let Some(reason) = facts["reason"].as_str().filter(|text| !text.is_empty())
        {
            state.actual = format!("{}: {reason}", state.actual);
        }
        for (node, expected) in &test.expected_of_nodes {
            let facts = self.seen.of_node(&self.engine, self.flows, *node)?;
            let place = self.flows.name(test.flow, *node);
            expected.compare(&facts, &place, &mut differences);
        }
        differences.extend(self.script.left_over());
        differences.extend(self.answer_script.left_over());
        Ok(differences)
    }

    /// Does the next thing. Returns false when all executions have ended.
    ///
    /// Results come last. So all steps that can run at the same time do so, and a test sees if a limit is missing.
    async fn advance(&mut self) -> Result<bool, Difference> {
        self.take_effects()?;
        self.prepare_answers()?;
        self.check_bounds()?;
        let now = self.engine.now;
        let due = self.engine.next_due()?;
        if let Some(message) = self.calls.pop_front() {
            self.deliver(message)?;
        } else if let Some(grant) = self.grants.pop_front() {
            self.begin(&grant).await?;
        } else if due.is_some_and(|due| due <= now) {
            self.engine.tick()?;
        } else if let Some(first) = self.results.first_entry().filter(|one| one.key().0 <= now) {
            // If the attempt has timed out meanwhile, the partition ignores its result.
            let command = PartitionCommand::Complete(first.remove());
            self.engine.send(command)?;
        } else if let Some(first) = self.answers.first_entry().filter(|one| one.key().0 <= now) {
            let (id, answer) = first.remove();
            self.answer(id, answer)?;
        } else if self.seen.has_running() {
            self.pass_time(due)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn take_effects(&mut self) -> Result<(), Difference> {
        let mut changes = Vec::new();
        for effect in std::mem::take(&mut self.engine.effects) {
            match effect {
                PartitionEffect::Call(message) => self.calls.push_back(message),
                PartitionEffect::Grant(grant) => self.grants.push_back(grant),
                PartitionEffect::Changed {
                    execution, steps, ..
                } => changes.push((execution, steps)),
                PartitionEffect::SetAside { reason, .. } => return Err(bug(reason)),
                PartitionEffect::RowsContradict { .. } => {
                    return Err(bug("the rows of a step contradict each other"));
                }
                _ => {}
            }
        }
        self.seen.note_batch(&self.engine, changes)
    }

    fn check_bounds(&self) -> Result<(), Difference> {
        if self.seen.steps.len() > FLOW_TEST_STEPS_MAX {
            let expected = format!("at most {FLOW_TEST_STEPS_MAX} steps");
            let actual = "more: look for an endless loop, or use less data";
            return Err(Difference::new("steps", expected, actual));
        }
        if self.begun.elapsed() >= self.time_max {
            let expected = format!("an end within {:?} of real time", self.time_max);
            let actual = "no end: look for an endless loop, or raise --timeout";
            return Err(Difference::new("time", expected, actual));
        }
        Ok(())
    }

    /// Begins an attempt, and sends its result on its way.
    async fn begin(&mut self, grant: &TaskGrant) -> Result<(), Difference> {
        let node = self.node_with_results(self.seen.node_of(grant.task.step)?);
        let input = input_data(grant);
        let next = self.script.next(node, &input);
        let now = self.engine.now;
        let (outcome, request, after_ms) = match next.map(|(_, one)| (&one.content, one.after_ms)) {
            Some((Content::Worker(outcome), after_ms)) => (outcome.clone(), None, Some(after_ms)),
            None if self.flows.node(node).builtin != Some(Builtin::Http) => {
                return Err(self.script.lacks(node, &input));
            }
            result => {
                // Without a result, the attempt still runs. It shows the request, or fails before it has one.
                let result = match result {
                    Some((Content::Api(result), after_ms)) => (result.clone(), after_ms),
                    _ => (ApiResult::Failure(Stage::Connect), 0),
                };
                let attempted = api::attempt(grant, &self.test.connections, result, now).await;
                let after_ms = attempted.sent.as_ref().map(|(_, ms)| *ms);
                if let Some((sent, _)) = attempted.sent {
                    if next.is_none() {
                        return Err(self.script.lacks(node, &brief(sent)));
                    }
                    self.seen.sent.insert((grant.task.step, 0), sent);
                }
                (attempted.outcome, attempted.stored, after_ms)
            }
        };
        if let (Some((index, _)), Some(_)) = (next, after_ms) {
            self.script.count_use(node, index);
        }
        self.attempts += 1;
        let completion = CompleteTask {
            tenant: TenantId::DEFAULT,
            account: Arc::default(),
            task: grant.task,
            outcome,
            request,
            session: grant.session,
            log: String::new(),
            state_revision: None,
        };
        let arrives_at = now.plus_millis(after_ms.unwrap_or_default());
        self.results.insert((arrives_at, self.attempts), completion);
        Ok(())
    }

    /// Jumps to the next moment at which something happens. `due` is that of the partition.
    fn pass_time(&mut self, due: Option<Timestamp>) -> Result<(), Difference> {
        let renewal = self.renewed_at.plus_millis(RENEW_MS);
        let arrival = self.results.keys().next().map(|(at, _)| renewal.min(*at));
        let end = self.test.at.plus_millis(FLOW_TEST_MS_MAX);
        let answer = self.answers.keys().next().map(|(at, _)| *at);
        let next = [due, arrival, answer].into_iter().flatten().min();
        let Some(next) = next.filter(|next| *next <= end) else {
            let most = FlowDuration::from_ms(FLOW_TEST_MS_MAX);
            let expected = format!("an end within {most} of virtual time");
            return Err(Difference::new("time", expected, "steps that still wait"));
        };
        self.engine.now = self.engine.now.max(next);
        if self.engine.now >= renewal {
            self.renewed_at = self.engine.now;
            let tasks = self.results.iter().map(|(key, one)| (*key, one.task));
            for (key, task) in tasks.collect::<Vec<_>>() {
                if self.engine.send(renew(task))? != (PartitionReply::Renewed { held: true }) {
                    self.results.remove(&key);
                }
            }
        }
        Ok(())
    }
}

fn start(test: &Test) -> PartitionCommand {
    PartitionCommand::Start(StartExecution {
        scope: Scope::open(),
        flow: setup::flow_id(test.flow),
        message: test.message.clone(),
        request_id: "test".to_owned(),
        traceparent: String::new(),
        tracestate: String::new(),
        entropy: 1,
        request_id_only: false,
        webhook_guard: String::new(),
        trigger: ExecutionTrigger::Request,
        notify_end: NotifyEnd::No,
    })
}

fn renew(task: TaskId) -> PartitionCommand {
    PartitionCommand::Renew(RenewLease {
        tenant: TenantId::DEFAULT,
        account: Arc::default(),
        token: 0,
        task,
        progress: String::new(),
    })
}

/// Returns the data that the step of a task has received.
fn input_data(grant: &TaskGrant) -> Value {
    let mut messages = grant.inputs.iter().map(|(message, _)| message.clone());
    let message = if grant.is_joined {
        joined_message(messages)
    } else {
        messages.next().unwrap_or_default()
    };
    data(&message.data)
}

/// Returns the parts of a request by which people recognise it.
fn brief(mut request: Value) -> Value {
    if let Some(parts) = request.as_object_mut() {
        parts.retain(|key, _| ["method", "url", "body"].contains(&key.as_str()));
    }
    request
}
