//! Tests of steps that wait for an answer.

mod model;

use tidemill_api::v1::Grant;
use tidemill_rows::{journal::kind, table::FlowOwners};
use tidemill_types::{
    Permissions,
    limits::{STEP_ANSWER_BYTES_MAX, WAIT_MS_DEFAULT},
};

use super::*;

const ONLY_WAIT: &str = "componentId: wait, function: message";
const WORKER: &str = "componentId: w, function: f";
const HTTP: &str = "componentId: http, function: request, connection: c, fields: {method: POST}";
const FORM: &str = "form: {ok: boolean, note: {type: string, default: none}}";

fn flow(node: &str, wait_for: &str) -> String {
    format!("{{name: q, graph: {{nodes: [{{id: a, {node}, waitFor: {{{wait_for}}}}}]}}}}")
}

fn account(name: &str, permissions: &[&str]) -> Scope {
    let named = permissions
        .iter()
        .filter_map(|name| Permissions::named(name));
    Scope {
        actor: name.into(),
        permissions: named.fold(Permissions::default(), Permissions::and),
        ..Scope::open()
    }
}

impl Bench {
    /// Starts a flow whose only node waits, and returns its step.
    fn asking(&mut self, node: &str, wait_for: &str) -> StepId {
        let flow = self.arm(&flow(node, wait_for));
        let execution = self.start(flow, json!({"sum": 7}));
        StepId { execution, step: 0 }
    }

    fn answer_command(&mut self, step: StepId, data: &Value) -> AnswerStep {
        self.entropy += 1;
        AnswerStep::open(step, data.to_string().into(), format!("a{}", self.entropy))
    }

    /// Returns whether the answer has changed the step.
    fn give(&mut self, command: AnswerStep) -> Result<bool, Rejection> {
        match self.ask(PartitionCommand::Answer(command))? {
            PartitionReply::Question(question) => Ok(question.changed),
            other => panic!("no question: {other:?}"),
        }
    }

    fn answer(&mut self, step: StepId, data: Value) -> Result<bool, Rejection> {
        let command = self.answer_command(step, &data);
        self.give(command)
    }

    fn address_of(&self, step: StepId) -> ChosenStep {
        ChosenStep::Address {
            number: step.step,
            created_at: self.steps(step.execution)[&step.step].created_at,
        }
    }

    pub(super) fn serve_http(&mut self) {
        self.send(PartitionCommand::Session(SessionUpdate {
            tenant: TenantId::ALL,
            serves: vec![("http".into(), "".into())],
            ..new_session(2, 1, 10)
        }));
    }
}

fn redrive(execution: ExecutionId, request_id: String) -> PartitionCommand {
    PartitionCommand::Redrive(RedriveExecution {
        scope: Scope::open(),
        execution,
        steps: Vec::new(),
        request_id,
        expected_ended_at: None,
    })
}

fn cancel(execution: ExecutionId) -> PartitionCommand {
    PartitionCommand::Cancel(CancelExecution {
        scope: Scope::open(),
        execution,
        reason: String::new(),
        request_id: "cancel".into(),
    })
}

#[test]
fn step_waits_outside_of_memory_and_returns_its_output() {
    let mut bench = Bench::with_worker(1);
    let output = "output: \"{% $merge([$, $response.body, {'by': $response.by}]) %}\"";
    let step = bench.asking(WORKER, &format!("{FORM}, {output}"));
    let id = step.execution;
    let grant = bench.take();
    assert_eq!(grant.address_since, Some(bench.now));
    bench.succeed(grant.task, &[json!("dropped")]);
    assert_eq!(bench.execution(id).awaiting_answer, 1);
    assert!(bench.partition.executions.is_empty());
    let again = Outcome::Rebound { after_ms: 1 };
    assert_eq!(bench.complete(grant.task, again), CompletionStatus::Already);

    bench.fail_over();
    let records = bench.journal().len();
    let show = AnswerStep {
        data: None,
        ..bench.answer_command(step, &json!(0))
    };
    assert_eq!(bench.give(show), Ok(false));
    let missing = Rejection::invalid("data.ok", "is missing: send true or false");
    assert_eq!(bench.answer(step, json!({})), Err(missing));
    assert_eq!(bench.journal().len(), records);

    assert_eq!(bench.answer(step, json!({"ok": true})), Ok(true));
    let expected = json!({"sum": 7, "ok": true, "note": "none", "by": "client"});
    assert_eq!(bench.outputs(id, 0), [expected]);
    assert_eq!(bench.execution(id).awaiting_answer, 0);
    assert_eq!(
        bench.kinds_of(id)[2..],
        [
            kind::STEP_STARTED,
            kind::STEP_WAITING,
            kind::STEP_ANSWERED,
            kind::STEP_SUCCEEDED,
            kind::EXECUTION_SUCCEEDED
        ]
    );

    let same = json!({"note": "none", "ok": true});
    assert_eq!(bench.answer(step, same), Ok(false));
    let (by, at) = ("client".to_owned(), bench.now);
    let other = bench.answer(step, json!({"ok": false}));
    assert_eq!(other, Err(Rejection::AlreadyAnswered { step, by, at }));
}

#[test]
fn answer_ends_a_step_whose_attempt_still_runs() {
    let mut bench = Bench::with_worker(1);
    let step = bench.asking(WORKER, "");
    let task = bench.take().task;
    assert_eq!(bench.answer(step, json!([1])), Ok(true));
    assert_eq!(bench.count(Table::Lease), 0);
    let late = Outcome::Failure(ErrorRow::default());
    assert_eq!(bench.complete(task, late), CompletionStatus::LeaseLost);
    assert_eq!(bench.outputs(step.execution, 0), [json!([1])]);
}

#[test]
fn step_without_a_form_takes_any_json_up_to_the_limit() {
    let mut bench = Bench::new();
    let step = bench.asking(ONLY_WAIT, "");
    let text = |bytes: usize| json!("x".repeat(bytes - 2));
    let broken = AnswerStep::open(step, "{".into(), "broken".into());
    for wrong in [
        bench.answer(step, text(STEP_ANSWER_BYTES_MAX + 1)),
        bench.give(broken),
    ] {
        assert!(matches!(wrong, Err(Rejection::Invalid { field, .. }) if field == "data"));
    }
    assert_eq!(bench.answer(step, text(STEP_ANSWER_BYTES_MAX)), Ok(true));
}

#[test]
fn step_without_an_answer_times_out_and_waits_again_after_a_redrive() {
    let mut bench = Bench::with_worker(1);
    let step = bench.asking(WORKER, "");
    let (id, address) = (step.execution, bench.address_of(step));
    bench.echo_all();
    bench.advance(WAIT_MS_DEFAULT - 1);
    assert_eq!(bench.state(id), ExecutionState::Running);
    bench.advance(1);
    assert_eq!(bench.execution(id).error_code, "WAIT_TIMEOUT");
    let late = bench.answer(step, json!(1));
    assert_eq!(late, Err(Rejection::NotWaiting(step)));

    bench.send(redrive(id, "again".into()));
    assert!(bench.grants.is_empty(), "the worker has done its work");
    assert_eq!(bench.execution(id).awaiting_answer, 1);
    let command = AnswerStep {
        step: address,
        ..bench.answer_command(step, &json!(1))
    };
    assert_eq!(bench.give(command), Ok(true));
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn failed_request_is_retried_and_one_with_an_unknown_outcome_waits() {
    let mut bench = Bench::new();
    bench.serve_http();
    let id = bench.asking(HTTP, "within: 1h").execution;
    let first = bench.take();
    bench.fail(first.task, false);
    bench.advance(1_000);
    let second = bench.take();
    assert_eq!(second.address_since, first.address_since);
    let unknown = error_with("HTTP_OUTCOME_UNKNOWN", "");
    bench.complete(second.task, Outcome::Failure(unknown));
    assert_eq!(bench.execution(id).awaiting_answer, 1);

    bench.advance(3_600_000);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.code, "WAIT_OUTCOME_UNKNOWN");
    bench.send(redrive(id, "again".into()));
    assert_eq!(bench.grants.len(), 1, "a person has decided to ask again");
    let rejected = bench.take().task;
    bench.complete(rejected, Outcome::Failure(error_with("HTTP_STATUS", "409")));
    assert_eq!(bench.execution(id).unconfirmed, 1);
}

#[test]
fn waiting_step_can_be_redriven_only_while_its_request_is_unconfirmed() {
    let mut bench = Bench::new();
    bench.serve_http();
    let step = bench.asking(HTTP, "within: 1h");
    let again = |request_id: &str| {
        PartitionCommand::Redrive(RedriveExecution {
            scope: Scope::open(),
            execution: step.execution,
            steps: vec![0],
            request_id: request_id.into(),
            expected_ended_at: None,
        })
    };
    let first = bench.take();
    let unknown = error_with("HTTP_OUTCOME_UNKNOWN", "");
    bench.complete(first.task, Outcome::Failure(unknown));
    assert!(bench.ask(redrive(step.execution, "all".into())).is_err());
    bench.advance(1_800_000);
    bench.send(again("0"));
    let rejected = bench.take().task;
    bench.complete(rejected, Outcome::Failure(error_with("HTTP_STATUS", "409")));
    assert_eq!(bench.execution(step.execution).unconfirmed, 1);
    bench.send(again("1"));
    let second = bench.take();
    assert_eq!(second.address_since, first.address_since);
    bench.succeed(second.task, &[]);
    assert!(bench.ask(again("2")).is_err());
    assert_eq!(bench.execution(step.execution).unconfirmed, 0);
    // The time of the first wait no longer counts.
    bench.advance(1_800_000);
    assert_eq!(bench.execution(step.execution).awaiting_answer, 1);
}

#[test]
fn step_waits_if_no_attempt_is_left_to_find_out_whether_its_request_has_arrived() {
    let mut bench = Bench::new();
    bench.node_worker(1, 1, 9, &[]);
    let id = bench
        .asking(&format!("{HTTP}, retry: {{maxAttempts: 2}}"), "")
        .execution;
    for _ in 0..2 {
        let task = bench.take().task;
        bench.fail_after(task, json!(1), 7, false);
        bench.advance(2_000);
    }
    assert_eq!(bench.execution(id).awaiting_answer, 1);
}

#[test]
fn question_with_other_data_is_sent_although_the_first_one_needed_a_retry() {
    let mut bench = Bench::new();
    bench.node_worker(1, 1, 9, &[]);
    let id = bench.asking(HTTP, "").execution;
    let first = bench.take().task;
    bench.fail_after(first, json!(1), 7, false);
    bench.advance(1_000);
    let second = bench.take().task;
    bench.succeed(second, &[]);
    bench.advance(WAIT_MS_DEFAULT);
    bench.send(repairing::repair(id, 0, Repair::Data("2".into())));
    let served = bench.take().served.expect("a task for a node");
    assert_eq!((served.protection, served.unsettled_since), (0, None));
}

fn error_with(code: &str, text: &str) -> ErrorRow {
    ErrorRow {
        code: code.into(),
        message: text.into(),
        details: json!({ "body": text }).to_string().into(),
        fatal: true,
    }
}

#[test]
fn no_row_contains_the_key_of_an_address() {
    let mut bench = Bench::new();
    bench.serve_http();
    let id = bench.asking(HTTP, "").execution;
    let url = "https%3A%2F%2Fhost%2Ftmq_00c0ffee&next";
    let shown = Message {
        headers: [("x-callback".to_owned(), url.to_owned())].into(),
        metadata: json!({ "url": url }).to_string().into(),
        ..message(json!(url))
    };
    let task = bench.take().task;
    bench.send(PartitionCommand::Complete(CompleteTask {
        tenant: TenantId::DEFAULT,
        account: "".into(),
        task,
        outcome: Outcome::Failure(error_with("HTTP_400", url)),
        request: Some(SentRequest {
            shown,
            protection: 0,
        }),
        session: new_session(2, 1, 1).key,
        log: url.to_owned(),
        state_revision: None,
    }));
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.message, "https%3A%2F%2Fhost%2F***&next");
    for (_, row) in bench.rows.iter() {
        assert!(!String::from_utf8_lossy(row).contains("c0ffee"));
    }
}

#[test]
fn only_the_named_roles_may_answer_and_otherwise_the_address_is_enough() {
    const ROLE: &str = "from: [{role: accounting}]";
    let grant = |role: &str, environment: &str| Grant {
        role: role.into(),
        environments: environment.split_whitespace().map(Into::into).collect(),
    };
    let (ada, anonymous) = (account("user:ada", &[]), account(ANONYMOUS, &[]));
    let operator = account("user:ada", &["executions.control"]);
    let foreign = Scope {
        tenant: TenantId(7),
        ..operator.clone()
    };
    // The last values are the actor in the journal, or the code of the rejection.
    for (wait_for, scope, grant, has_address, is_private, expected) in [
        ("", &anonymous, None, true, true, ANONYMOUS),
        ("", &foreign, None, true, false, ANONYMOUS),
        ("", &foreign, None, false, false, "TM0104"),
        ("", &ada, None, false, false, "TM0118"),
        ("", &operator, None, false, false, "user:ada"),
        ("", &operator, None, false, true, "TM0104"),
        (ROLE, &anonymous, None, true, false, "TM0124"),
        (
            ROLE,
            &operator,
            Some(grant("admin", "")),
            true,
            false,
            "TM0124",
        ),
        (ROLE, &operator, None, false, true, "TM0104"),
        (
            ROLE,
            &foreign,
            Some(grant("accounting", "")),
            true,
            false,
            "TM0124",
        ),
        (
            ROLE,
            &ada,
            Some(grant("accounting", "staging")),
            true,
            false,
            "TM0124",
        ),
        (
            ROLE,
            &ada,
            Some(grant("accounting", "default")),
            true,
            false,
            "user:ada",
        ),
        (
            ROLE,
            &ada,
            Some(grant("accounting", "")),
            false,
            true,
            "user:ada",
        ),
    ] {
        let mut bench = Bench::new();
        let step = bench.asking(ONLY_WAIT, wait_for);
        bench.send(PartitionCommand::ChangeOwners {
            flow: bench.execution(step.execution).flow,
            tenant: TenantId::DEFAULT,
            name: "q".into(),
            owners: FlowOwners {
                accounts: vec!["user:owner".into()],
                is_private,
                revision: 1,
            },
            environment: Default::default(),
        });
        let mut command = bench.answer_command(step, &json!(1));
        (command.scope, command.grants) = (scope.clone(), grant.into_iter().collect());
        if has_address {
            command.step = bench.address_of(step);
        }
        let shown = bench.give(AnswerStep {
            data: None,
            ..command.clone()
        });
        let given = bench.give(command.clone());
        assert_eq!(shown.err(), given.clone().err(), "{command:?}");
        let mut journal = bench.journal().into_iter();
        let found = match (given, journal.find(|one| one.kind == kind::STEP_ANSWERED)) {
            (Ok(true), Some(record)) => record.actor,
            (Err(rejection), None) => rejection.code().to_owned(),
            other => panic!("{command:?}: {other:?}"),
        };
        assert_eq!(found, expected, "{command:?}");
    }
}

#[test]
fn address_of_a_step_that_a_restore_has_lost_fits_no_other_step() {
    let mut bench = Bench::new();
    let step = bench.asking(ONLY_WAIT, "");
    let command = AnswerStep {
        step: ChosenStep::Address {
            number: 0,
            created_at: bench.now.plus_millis(1),
        },
        ..bench.answer_command(step, &json!(1))
    };
    let expected = Rejection::ExecutionNotFound(step.execution);
    assert_eq!(bench.give(command), Err(expected));
}

#[test]
fn repeated_request_does_not_answer_the_next_question() {
    let mut bench = Bench::new();
    let node = |id| format!("{{id: {id}, {ONLY_WAIT}, waitFor: {{}}}}");
    let nodes = ["a", "b", "c"].map(node).join(", ");
    let edges = "{source: a, target: b}, {source: a, target: c}";
    let flow = bench.arm(&format!("graph: {{nodes: [{nodes}], edges: [{edges}]}}"));
    let execution = bench.start(flow, json!({}));
    let of_node = |node: &str, request_id: &str| AnswerStep {
        step: ChosenStep::OfNode(node.into()),
        ..AnswerStep::open(StepId { execution, step: 0 }, "1".into(), request_id.into())
    };
    for _ in 0..2 {
        assert_eq!(bench.give(of_node("", "first")), Ok(true));
        assert_eq!(bench.execution(execution).awaiting_answer, 2);
    }
    for node in ["", "unknown"] {
        let unclear = bench.give(of_node(node, "second"));
        assert!(matches!(unclear, Err(Rejection::Invalid { field, .. }) if field == "step"));
    }
    let reused = Rejection::RequestIdReused("first".into());
    assert_eq!(bench.give(of_node("c", "first")), Err(reused));
    assert_eq!(bench.give(of_node("c", "second")), Ok(true));
    let (done, waits) = (StepState::Succeeded, StepState::Running);
    assert_eq!(bench.step_states(execution), [done, waits, done]);

    bench.send(cancel(execution));
    let closed = Rejection::NotWaiting(StepId { execution, step: 1 });
    assert_eq!(bench.give(of_node("b", "third")), Err(closed));
}

#[test]
fn repeated_request_that_changed_nothing_does_not_answer_the_next_question() {
    let mut bench = Bench::with_worker(1);
    let node = |id| format!("{{id: {id}, {ONLY_WAIT}, waitFor: {{}}}}");
    let nodes = format!("{}, {{id: w, {WORKER}}}, {}", node("a"), node("b"));
    let edges = "{source: a, target: w}, {source: w, target: b}";
    let flow = bench.arm(&format!("graph: {{nodes: [{nodes}], edges: [{edges}]}}"));
    let execution = bench.start(flow, json!({}));
    let first = StepId { execution, step: 0 };
    assert_eq!(bench.answer(first, json!(1)), Ok(true));
    let late = AnswerStep {
        step: ChosenStep::OfNode(String::new()),
        ..AnswerStep::open(first, "1".into(), "late".into())
    };
    assert_eq!(bench.give(late.clone()), Ok(false));
    let work = bench.take();
    bench.succeed(work.task, &[json!(2)]);
    bench.give(late.clone()).expect("a repeat");
    // Somebody else has read the first question too.
    let request_id = "other".to_owned();
    let unclear = bench.give(AnswerStep { request_id, ..late });
    assert!(matches!(unclear, Err(Rejection::Invalid { field, .. }) if field == "step"));
    assert_eq!(bench.execution(execution).awaiting_answer, 1);
}

#[test]
fn late_answer_needs_the_step_after_a_question_has_ended_without_an_answer() {
    let (then, on_error) = (
        "{source: a, target: b}",
        "{source: a, target: b, on: error}",
    );
    for (edge, repair, waiting) in [
        (on_error, None, 1),
        (then, Some(Repair::skip(Some("1".into()))), 1),
        (then, Some(Repair::Data("2".into())), 0),
    ] {
        let mut bench = Bench::new();
        let node = |id| format!("{{id: {id}, {ONLY_WAIT}, waitFor: {{within: 1s}}}}");
        let nodes = ["a", "b"].map(node).join(", ");
        let flow = bench.arm(&format!("graph: {{nodes: [{nodes}], edges: [{edge}]}}"));
        let execution = bench.start(flow, json!({}));
        bench.advance(1_000);
        if let Some(repair) = repair {
            bench.send(repairing::repair(execution, 0, repair));
        }
        let step = StepId {
            execution,
            step: waiting,
        };
        let late = AnswerStep {
            step: ChosenStep::OfNode(String::new()),
            ..bench.answer_command(step, &json!(true))
        };
        let unclear = bench.give(late);
        assert!(matches!(unclear, Err(Rejection::Invalid { field, .. }) if field == "step"));
        assert_eq!(bench.answer(step, json!(true)), Ok(true));
    }
}

#[test]
fn step_whose_output_fails_takes_another_answer_after_a_redrive() {
    let mut bench = Bench::new();
    let step = bench.asking(ONLY_WAIT, "output: '{% $response.body.id %}'");
    let first = bench.answer_command(step, &json!({}));
    assert_eq!(bench.give(first.clone()), Ok(true));
    let id = step.execution;
    assert_eq!(bench.execution(id).error_code, "WAIT_ANSWER_USED");
    bench.send(redrive(id, "again".into()));
    assert_eq!(bench.give(first), Ok(true));
    assert_eq!(bench.step_states(id), [StepState::Running]);
    assert_eq!(bench.answer(step, json!({"id": 5})), Ok(true));
    assert_eq!(bench.outputs(id, 0), [json!(5)]);
}

#[test]
fn repair_neither_forges_an_approval_nor_keeps_the_old_address() {
    let mut bench = Bench::new();
    let step = bench.asking(ONLY_WAIT, "from: [{role: accounting}], within: 1s");
    let old = bench.address_of(step);
    bench.advance(1_000);
    let repair = |repair| {
        let redrive = RedriveExecution {
            scope: Scope::open(),
            execution: step.execution,
            steps: vec![0],
            request_id: "repair".into(),
            expected_ended_at: None,
        };
        PartitionCommand::Repair(redrive, repair)
    };
    let forged = bench.ask(repair(Repair::skip(Some("true".into()))));
    assert!(forged.is_err_and(|rejection| rejection.to_string().contains("needs a role")));
    bench.send(repair(Repair::Data("10000".into())));
    for (address, counts) in [(old, false), (bench.address_of(step), true)] {
        let command = AnswerStep {
            step: address,
            ..bench.answer_command(step, &json!(true))
        };
        assert_eq!(bench.give(command).is_ok(), counts);
    }
}

#[test]
fn flow_that_waits_for_disk_space_takes_only_small_answers() {
    let mut bench = Bench::with_worker(1);
    let step = bench.asking(ONLY_WAIT, FORM);
    bench.partition.hold_steps(crate::HeldSteps::all());
    let large = bench.answer(step, json!({"ok": true, "note": "x".repeat(5_000)}));
    assert!(matches!(large, Err(Rejection::DiskFull(_))), "{large:?}");
    assert_eq!(bench.answer(step, json!({"ok": true})), Ok(true));
}

#[test]
fn flow_that_waits_for_disk_space_computes_no_output_of_an_answer() {
    let mut bench = Bench::with_worker(1);
    let step = bench.asking(ONLY_WAIT, "output: '{% [$, 1] %}'");
    bench.partition.hold_steps(crate::HeldSteps::all());
    let small = bench.answer(step, json!(1));
    assert!(matches!(small, Err(Rejection::DiskFull(_))), "{small:?}");
}
