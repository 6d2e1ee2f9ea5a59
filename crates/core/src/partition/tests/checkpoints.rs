//! Tests of durable steps in code.

use tidemill_api::v1::Checkpoint;
use tidemill_rows::{
    journal::kind,
    table::{CheckpointIndex, checkpoint_of},
};
use tidemill_types::{
    level::Feature,
    limits::{
        CHECKPOINT_NAME_CHARS_MAX, CHECKPOINTS_BYTES_MAX, CHECKPOINTS_MAX, LEASES_LOST_MAX,
        REBOUND_DELAY_MS_MAX, REBOUNDS_MAX,
    },
};

use super::*;
use crate::command::{ADDRESS_KEY_PREFIX, SaveCheckpoint};

fn command(task: TaskId, name: &str, value: &str) -> SaveCheckpoint {
    let (name, value) = (name.to_owned(), value.to_owned().into());
    SaveCheckpoint {
        scope: Scope::open(),
        task,
        checkpoint: Checkpoint { name, value },
    }
}

fn sleep(name: &str, after_ms: u64) -> Outcome {
    let name = name.to_owned();
    Outcome::Sleep { name, after_ms }
}

impl Bench {
    /// Returns a bench with a worker, and the task that it has.
    fn with_task() -> (Self, TaskId) {
        let mut bench = Self::with_worker(1);
        let flow = bench.arm(&chain(1));
        bench.start(flow, json!(1));
        let task = bench.take().task;
        (bench, task)
    }

    /// Returns whether the worker still has the task.
    fn save(&mut self, command: SaveCheckpoint) -> Result<bool, String> {
        match self.ask(PartitionCommand::Checkpoint(command)) {
            Ok(reply) => Ok(reply == PartitionReply::Checkpointed { is_held: true }),
            Err(rejection) => Err(rejection.to_string()),
        }
    }

    /// Returns the stored checkpoints as `name=value`.
    fn checkpoints(&self, task: TaskId) -> Vec<String> {
        let id = task.step.execution;
        let read = |number| {
            let row = self.rows.get(&message_key(id, number)).expect("rows");
            Message::from_bytes(row.expect("a message")).expect("a row")
        };
        let Some(row) = self.steps(id)[&task.step.step].checkpoints.clone() else {
            return Vec::new();
        };
        let index = CheckpointIndex::of(read(row.index));
        let checkpoints = index.numbers().map(|number| checkpoint_of(read(number)));
        checkpoints
            .map(|one| format!("{}={}", one.name, String::from_utf8_lossy(&one.value)))
            .collect()
    }
}

#[test]
fn checkpoint_keeps_its_first_value_and_ends_with_its_execution() {
    let (mut bench, task) = Bench::with_task();
    for (name, value) in [("charge", "1"), ("ship", "2"), ("charge", "3")] {
        assert_eq!(bench.save(command(task, name, value)), Ok(true));
        bench.fail_over();
    }
    assert_eq!(bench.checkpoints(task), ["charge=1", "ship=2"]);
    let mut records = bench.journal();
    records.retain(|record| record.kind == kind::STEP_CHECKPOINTED);
    assert_eq!(records.len(), 2);
    assert!(
        !format!("{records:?}").contains("charge"),
        "names may contain data"
    );
    bench.succeed(task, &[json!("done")]);
    assert_eq!(bench.outputs(task.step.execution, 0), [json!("done")]);
    assert_eq!(bench.save(command(task, "late", "4")), Ok(false));
    bench.advance(bench.config.retention_ms);
    assert_eq!(bench.count(Table::Message), 0);
    assert!(bench.save(command(task, "later", "5")).is_err());
}

/// The work is done. If its checkpoint had to wait, the step would time out, and a redrive would repeat the work.
#[test]
fn flow_that_waits_for_disk_space_still_stores_checkpoints() {
    let (mut bench, task) = Bench::with_task();
    bench.partition.hold_steps(crate::HeldSteps::all());
    assert_eq!(bench.save(command(task, "a", "1")), Ok(true));
    assert_eq!(bench.checkpoints(task).len(), 1);
}

/// Each partition has a ration, and together they can be larger than the free space.
#[test]
fn tenant_that_has_grown_too_much_in_other_partitions_has_no_ration() {
    for held in [crate::HeldSteps::Of, crate::HeldSteps::All] {
        let (mut bench, task) = Bench::with_task();
        let mut over = crate::OverShare::default();
        over.add_grown([bench.scope.tenant].into(), true);
        bench.partition.hold_steps(held(over.into()));
        assert!(bench.save(command(task, "a", "1")).is_err());
        bench.succeed(task, &[json!("done")]);
    }
}

#[test]
fn ration_ends_when_the_tenant_grows_while_all_steps_are_held() {
    let (mut bench, task) = Bench::with_task();
    for (tenant, name, is_saved) in [
        (tidemill_types::TenantId(99), "a", true),
        (bench.scope.tenant, "b", false),
    ] {
        let mut over = crate::OverShare::default();
        over.add_grown([tenant].into(), false);
        bench
            .partition
            .hold_steps(crate::HeldSteps::All(over.into()));
        assert_eq!(bench.save(command(task, name, "1")).is_ok(), is_saved);
    }
}

#[test]
fn tenant_that_waits_for_disk_space_stores_only_a_limited_amount() {
    let mut bench = Bench::with_worker(2);
    let flow = bench.arm(&chain(1));
    let [large, small] = [1, 2].map(|number| {
        bench.start(flow, json!(number));
        bench.take().task
    });
    bench.partition.hold_steps(crate::HeldSteps::all());
    let value = "1".repeat(1 << 20);
    let saved = (0..20).filter(|_| bench.save(command(large, "a", &value)).is_ok());
    assert_eq!(saved.count(), 16);
    let result = || Outcome::Success {
        messages: vec![output(json!("x".repeat(5_000)))],
        node_state: None,
    };
    bench.succeed(small, &[json!("done")]);
    assert_eq!(bench.complete(large, result()), CompletionStatus::NoSpace);
    bench.partition.hold_steps(crate::HeldSteps::None);
    assert_eq!(bench.save(command(large, "b", "1")), Ok(true));
    assert_eq!(bench.complete(large, result()), CompletionStatus::Accepted);
}

#[test]
fn large_results_of_any_flow_wait_near_the_reserve() {
    let mut bench = Bench::with_worker(2);
    let flow = bench.arm(&chain(1));
    let [large, small] = [1, 2].map(|number| {
        bench.start(flow, json!(number));
        bench.take().task
    });
    bench.partition.hold_large_results(true);
    let value = "1".repeat(100_000);
    assert!(bench.save(command(large, "a", &value)).is_err());
    assert_eq!(bench.save(command(large, "a", "1")), Ok(true));
    let result = |bytes| Outcome::Success {
        messages: vec![output(json!("x".repeat(bytes)))],
        node_state: None,
    };
    assert_eq!(
        bench.complete(small, result(5_000)),
        CompletionStatus::Accepted
    );
    assert_eq!(
        bench.complete(large, result(100_000)),
        CompletionStatus::NoSpace
    );
    bench.partition.hold_large_results(false);
    assert_eq!(
        bench.complete(large, result(100_000)),
        CompletionStatus::Accepted
    );
}

#[test]
fn flow_whose_large_result_waits_begins_no_steps() {
    let mut bench = Bench::with_worker(3);
    let [large, other] = [1, 2].map(|length| bench.arm(&chain(length)));
    bench.start(large, json!(1));
    let task = bench.take().task;
    bench.partition.hold_large_results(true);
    let result = Outcome::Success {
        messages: vec![output(json!("x".repeat(100_000)))],
        node_state: None,
    };
    assert_eq!(bench.complete(task, result), CompletionStatus::NoSpace);
    bench.partition.hold_steps(crate::HeldSteps::None);
    let [held, free] = [large, other].map(|flow| bench.start(flow, json!(2)));
    assert_eq!(bench.step_states(held), [StepState::Pending]);
    assert_eq!(bench.step_states(free), [StepState::Running]);
    bench.partition.hold_large_results(false);
    bench.partition.hold_steps(crate::HeldSteps::None);
    bench.advance(crate::partition::HOLD_MS);
    assert_eq!(bench.step_states(held), [StepState::Running]);
}

#[test]
fn only_the_worker_of_the_present_attempt_stores_checkpoints() {
    let (mut bench, first) = Bench::with_task();
    assert_eq!(bench.save(command(first, "a", "1")), Ok(true));
    bench.complete(first, Outcome::Rebound { after_ms: 5 });
    assert_eq!(bench.save(command(first, "b", "1")), Ok(false));
    bench.advance(5);
    let grant = bench.take();
    assert_eq!(grant.checkpoints, 1);
    let own = command(grant.task, "b", "2");
    let step = StepId {
        step: 7,
        ..first.step
    };
    for other in [
        command(first, "b", "1"),
        command(TaskId { step, ..grant.task }, "b", "1"),
        SaveCheckpoint {
            scope: Scope {
                actor: "service:other".into(),
                ..Scope::open()
            },
            ..own.clone()
        },
    ] {
        assert_eq!(bench.save(other.clone()), Ok(false), "{other:?}");
    }
    let scope = Scope {
        tenant: TenantId(1),
        ..Scope::open()
    };
    let hidden = Rejection::ExecutionNotFound(first.step.execution).to_string();
    assert_eq!(
        bench.save(SaveCheckpoint {
            scope,
            ..own.clone()
        }),
        Err(hidden)
    );
    assert_eq!(bench.checkpoints(first), ["a=1"]);
    assert_eq!(bench.save(own), Ok(true));
}

#[test]
fn checkpoint_counts_after_a_broken_line_if_nobody_else_has_the_step() {
    let mut bench = Bench::new();
    let task = bench.expired_task(&chain(1));
    assert_eq!(bench.save(command(task, "a", "1")), Ok(true));
    bench.worker(2, 1);
    assert_eq!(bench.take().checkpoints, 1);
    assert_eq!(bench.save(command(task, "b", "2")), Ok(false));
}

#[test]
fn step_that_gets_on_may_lose_any_number_of_leases() {
    let (mut bench, mut task) = Bench::with_task();
    for number in 0..2 * LEASES_LOST_MAX {
        assert_eq!(
            bench.save(command(task, &number.to_string(), "0")),
            Ok(true)
        );
        bench.advance(60_000);
        bench.worker(u64::from(number) + 2, 1);
        task = bench.take().task;
    }
    assert_eq!(task.attempt, 2 * LEASES_LOST_MAX + 1);
}

#[test]
fn sleep_is_stored_with_its_timer_and_is_no_rebound() {
    let (mut bench, mut task) = Bench::with_task();
    for number in 0..=REBOUNDS_MAX {
        let status = bench.complete(task, sleep(&number.to_string(), 1_000));
        assert_eq!(status, CompletionStatus::Accepted);
        bench.advance(999);
        assert!(bench.grants.is_empty());
        bench.advance(1);
        let grant = bench.take();
        assert_eq!((grant.checkpoints, grant.rebounds), (number + 1, 0));
        task = grant.task;
    }
    bench.complete(task, sleep("0", 1));
    bench.advance(1);
    let grant = bench.take();
    assert_eq!(grant.rebounds, 1, "a repeated name would sleep for ever");
    let status = bench.complete(grant.task, sleep("long", REBOUND_DELAY_MS_MAX + 1));
    assert!(matches!(status, CompletionStatus::Invalid(_)), "{status:?}");
    assert!(!bench.checkpoints(task).contains(&"long=null".to_owned()));
}

#[test]
fn checkpoints_are_limited_in_number_and_size() {
    let (mut bench, task) = Bench::with_task();
    let half = "1".repeat(CHECKPOINTS_BYTES_MAX / 2);
    for name in ["a", "b"] {
        assert_eq!(bench.save(command(task, name, &half)), Ok(true));
    }
    let error = bench.save(command(task, "c", "1")).expect_err("too large");
    assert!(error.contains("have 4194305 bytes"), "{error}");
    let (mut bench, task) = Bench::with_task();
    for number in 0..CHECKPOINTS_MAX {
        assert_eq!(
            bench.save(command(task, &number.to_string(), "1")),
            Ok(true)
        );
    }
    let error = bench
        .save(command(task, "more", "1"))
        .expect_err("too many");
    assert!(error.contains("one too many"), "{error}");
    assert_eq!(
        bench.save(command(task, "999", "1")),
        Ok(true),
        "a repeated request"
    );
    let status = bench.complete(task, sleep("more", 1));
    assert!(matches!(status, CompletionStatus::Invalid(_)), "{status:?}");
}

#[test]
fn checkpoint_needs_a_short_and_printable_name() {
    let (mut bench, task) = Bench::with_task();
    let longest = "€".repeat(CHECKPOINT_NAME_CHARS_MAX);
    for name in ["", "a\nb", &format!("{longest}x")] {
        let error = bench.save(command(task, name, "1")).expect_err(name);
        assert!(error.contains("1 to 256 printable"), "{error}");
    }
    assert_eq!(bench.save(command(task, &longest, "1")), Ok(true));
}

#[test]
fn cluster_with_an_older_release_stores_no_checkpoints() {
    let (mut bench, task) = Bench::with_task();
    bench.partition.level = Feature::Data.level();
    let error = bench.save(command(task, "a", "1")).expect_err("too early");
    assert!(error.contains("older release"), "{error}");
}

#[test]
fn name_of_a_sleep_shows_no_address_for_answers() {
    let (mut bench, task) = Bench::with_task();
    bench.complete(task, sleep(&format!("poll {ADDRESS_KEY_PREFIX}abc"), 1));
    let step = &bench.steps(task.step.execution)[&0];
    assert_eq!(step.attempts[0].message, "sleeps: poll ***");
}
