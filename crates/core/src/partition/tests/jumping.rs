//! Tests of forward jumps of the clock, which happen after a wrong time or a long outage.
//! A jump must not delete data too early, and must not take tasks away from workers.

use super::*;

const HOUR_MS: u64 = 60 * 60 * 1_000;
const JUMP_MS: u64 = 8 * 24 * HOUR_MS;

impl Bench {
    fn jump(&mut self, by_ms: u64) {
        self.now = self.now.plus_millis(by_ms);
        self.send(PartitionCommand::ClockJumped { by_ms });
        self.advance(0);
    }

    fn is_kept(&self, id: ExecutionId) -> bool {
        self.rows.get(&execution_key(id)).expect("rows").is_some()
    }
}

#[test]
fn clock_jump_does_not_shorten_retention() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&format!("{}retention: 2h\n", chain(1)));
    let before = bench.start(flow, json!(1));
    bench.echo_all();
    bench.advance(HOUR_MS);
    bench.jump(JUMP_MS);
    let after = bench.start(flow, json!(2));
    bench.echo_all();
    // A new leader takes the jump into account too.
    bench.fail_over();
    bench.worker(1, 1);
    bench.advance(HOUR_MS - 1);
    assert!(bench.is_kept(before));
    bench.advance(1);
    assert!(
        !bench.is_kept(before),
        "its retention of two hours has ended"
    );
    assert!(bench.is_kept(after));
    bench.advance(HOUR_MS);
    assert!(
        !bench.is_kept(after),
        "the jump was before this execution and does not extend its retention"
    );
    // The request ids stay for a day after the starts.
    bench.advance(24 * HOUR_MS);
    assert_eq!(bench.count(Table::Timer), 0);
}

#[test]
fn execution_with_extended_retention_can_be_redriven() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&format!("{}retention: 2h\n", chain(1)));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.fail(task, true);
    bench.jump(JUMP_MS);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    bench.send(PartitionCommand::Redrive(RedriveExecution {
        scope: Scope::open(),
        execution: id,
        steps: Vec::new(),
        request_id: "r".into(),
        expected_ended_at: None,
    }));
    assert_eq!(
        bench.count(Table::Timer),
        0,
        "a running execution has no retention timer"
    );
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn clock_jump_does_not_expire_leases() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1).replace("function: f", "function: f, timeout: 1m"));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.advance(20_000);
    bench.jump(HOUR_MS);
    bench.advance(9_999);
    assert_eq!(bench.step_states(id), [StepState::Running]);
    let renewed = bench.ask(PartitionCommand::Renew(RenewLease {
        tenant: TenantId::DEFAULT,
        account: "".into(),
        token: 0,
        task,
        progress: String::new(),
    }));
    assert_eq!(renewed, Ok(PartitionReply::Renewed { held: true }));
    bench.advance(29_999);
    bench.succeed(task, &[json!(1)]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}
