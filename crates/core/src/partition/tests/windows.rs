//! Tests of the size limits for the tasks of workers and gateways.

use super::*;

const MESSAGE_BYTES: usize = 1_000;

impl Bench {
    fn worker_of(&mut self, gateway: u64, session: u64, bytes_max: u64) {
        self.send(PartitionCommand::Session(SessionUpdate {
            bytes_max,
            ..new_session(gateway, session, 10_000)
        }));
    }

    fn start_large(&mut self, count: usize) {
        let flow = self.arm(&chain(1));
        for _ in 0..count {
            self.start(flow, json!("x".repeat(MESSAGE_BYTES)));
        }
    }
}

#[test]
fn worker_exceeds_its_size_limit_by_at_most_one_task() {
    let mut bench = Bench::new();
    bench.worker_of(1, 1, 3 * MESSAGE_BYTES as u64);
    bench.start_large(10);
    let held: u64 = bench.grants.iter().map(|grant| grant.bytes).sum();
    assert!(held >= 3 * MESSAGE_BYTES as u64, "{held}");
    assert_eq!(bench.grants.len(), 3);
    let first = bench.take().task;
    bench.succeed(first, &[]);
    assert_eq!(bench.grants.len(), 3, "the worker gets another task");
    bench.worker_of(1, 1, 1);
    for _ in 0..2 {
        let task = bench.take().task;
        bench.succeed(task, &[]);
    }
    assert_eq!(
        bench.grants.len(),
        1,
        "the worker has reached its size limit"
    );
    let task = bench.take().task;
    bench.succeed(task, &[]);
    assert_eq!(bench.grants.len(), 1, "one task is always allowed");
}

#[test]
fn expired_lease_no_longer_counts_for_the_size_limit() {
    let mut bench = Bench::new();
    bench.worker_of(1, 1, 1);
    bench.start_large(1);
    let first = bench.take().task;
    bench.advance(30_000);
    assert_eq!(
        bench.take().task.step,
        first.step,
        "the same worker gets the step again"
    );
}

#[test]
fn full_gateway_does_not_block_other_gateways() {
    let mut bench = Bench::new();
    let room = |gateway, bytes: usize| PartitionCommand::GatewayRoom {
        gateway,
        room: bytes as u64,
        read: None,
    };
    bench.send(room(1, 2 * MESSAGE_BYTES));
    bench.worker_of(1, 1, 0);
    bench.worker_of(1, 2, 0);
    bench.start_large(5);
    assert_eq!(bench.grants.len(), 2);
    // A completion does not mean that the gateway has room for more tasks.
    let task = bench.take().task;
    bench.succeed(task, &[]);
    assert_eq!(bench.grants.len(), 1);
    bench.send(room(1, 3 * MESSAGE_BYTES));
    assert_eq!(bench.grants.len(), 2);
    bench.worker_of(2, 1, 0);
    assert_eq!(bench.grants.len(), 4);
    assert_eq!(bench.grants[3].session.gateway, 2);
}

#[test]
fn all_workers_of_a_tenant_wait_until_they_have_read_their_share() {
    let mut bench = Bench::new();
    let room = |room, read| PartitionCommand::GatewayRoom {
        gateway: 1,
        room,
        read: Some(vec![(TenantId::DEFAULT, read)]),
    };
    const SIZE: u64 = 4 * MESSAGE_BYTES as u64;
    bench.send(room(SIZE, 0));
    for session in 1..=5 {
        bench.worker_of(1, session, 0);
    }
    bench.start_large(5);
    assert_eq!(bench.grants.len(), 2);
    let read = bench.grants[0].bytes;
    bench.send(room(SIZE + read, read));
    assert_eq!(bench.grants.len(), 3);
}
