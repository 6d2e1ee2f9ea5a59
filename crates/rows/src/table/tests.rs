//! Tests that rows keep their values when encoded, and that keys sort in the order of their ids.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use tidemill_types::{ExecutionId, FlowId, PartitionId, StepId, TenantId, Timestamp};

use super::*;
use crate::wire::Stored;

fn round_trip<T: Stored + PartialEq + std::fmt::Debug>(row: &T) {
    assert_eq!(T::from_bytes(row.to_bytes()).as_ref(), Ok(row));
}

fn input() -> impl Strategy<Value = InputRow> {
    any::<(u32, u32, u32, u64)>().prop_map(|(message, from_step, edge, path)| InputRow {
        path,
        message,
        from_step,
        edge,
    })
}

proptest! {
    #[test]
    fn step_row_is_unchanged_after_encoding_and_decoding(
        numbers: [u32; 8],
        (worker, code) in any::<(String, String)>(),
        times in any::<(i64, Option<i64>, Option<i64>)>(),
        state in 1..=8_u32,
        inputs in vec(input(), 0..4),
        details: Vec<u8>,
    ) {
        round_trip(&StepRow {
            node: numbers[0],
            list: numbers[1],
            state: StepState::from_number(state).expect("a state"),
            attempt: numbers[1],
            failures: numbers[2],
            lost: numbers[3],
            rebounds: numbers[4],
            worker,
            created_at: Timestamp(times.0),
            started_at: times.1.map(Timestamp),
            ended_at: times.2.map(Timestamp),
            due_at: times.1.map(Timestamp),
            error: Some(ErrorRow { code, message: String::new(), details: details.into(), fatal: true }),
            inputs,
            first_output: numbers[5],
            outputs: numbers[6],
            log: numbers[5],
            completed_attempt: numbers[7],
            may_have_run: numbers[0] % 2 == 1,
            place: Bytes::from(numbers[1].to_string()),
            attempts: vec![AttemptRow { number: numbers[1], ended_at: Timestamp(times.0), log: numbers[6], ..AttemptRow::default() }],
            revision: u64::from(numbers[0]),
            request: numbers[2],
            calls: None,
            signal: times.1.map(|_| Box::default()),
            replaced_input: times.1.map(|_| numbers[2]),
            delivered: numbers[5],
            first_page_at: times.1.map(Timestamp),
            unread_file: u64::MAX,
            outer_files: vec![u64::MAX],
            asks_again: true,
            checkpoints: times.1.map(|_| CheckpointsRow { index: numbers[0], count: numbers[1], bytes: numbers[2] }),
            protection: u64::from(numbers[3]),
            unsettled_since: times.2.map(Timestamp),
            has_asked: numbers[1] % 2 == 1,
            answer: times.2.map(|at| AnswerRow { by: "user:ada".into(), at: Timestamp(at), message: numbers[2] }),
            expired_lease: times.1.map(|at| ExpiredLeaseRow { timeout_at: Some(Timestamp(at)), lease_ms: numbers[4], ..ExpiredLeaseRow::default() }),
        });
    }

    #[test]
    fn message_row_is_unchanged_after_encoding_and_decoding(
        data: Vec<u8>,
        headers: BTreeMap<String, String>,
        attachments: BTreeMap<String, Vec<u8>>,
    ) {
        round_trip(&Message {
            data: data.into(),
            headers,
            attachments: attachments.into_iter().map(|(k, v)| (k, Bytes::from(v))).collect(),
            metadata: Bytes::new(),
        });
    }

    #[test]
    fn execution_row_is_unchanged_after_encoding_and_decoding(flow: [u8; 16], loops in vec(any::<(u32, u32)>(), 0..3), request_id: String, n: u64) {
        round_trip(&ExecutionRow {
            flow: FlowId(flow),
            state: ExecutionState::TimedOut,
            request_id,
            revision: n,
            loops: loops.into_iter().map(|(node, count)| LoopCount { node, count }).collect(),
            deadline: Some(Timestamp(0)),
            trigger: ExecutionTrigger::Backfill,
            ..ExecutionRow::default()
        });
        round_trip(&ActivityRow { running: n, trials: 1, ..ActivityRow::default() });
        round_trip(&UnsuccessfulRow { flow: FlowId(flow), state: ExecutionState::Cancelled, is_trial: true, ..UnsuccessfulRow::default() });
    }

    #[test]
    fn rows_of_a_flow_are_unchanged_after_encoding_and_decoding(accounts: Vec<String>, is_private: bool, n: u64) {
        let owners = FlowOwners { accounts, is_private, revision: n };
        round_trip(&FlowRow { revision: n, owners: owners.clone(), ..FlowRow::default() });
        round_trip(&ArmedFlowRow { activation: n, owners, ..ArmedFlowRow::default() });
        round_trip(&DeploymentRow { flow: FlowId([7; 16]), activation: n, ..DeploymentRow::default() });
    }

    #[test]
    fn private_flow_is_read_from_its_key(tenant: u32, account in r"\PC{0,60}", flow: [u8; 16]) {
        let (tenant, flow) = (TenantId(tenant), FlowId(flow));
        let key = private_flow_key(tenant, &account, flow);
        prop_assert!(key.starts_with(&private_flows_prefix(tenant, &account)));
        prop_assert_eq!(private_flow_of_key(&key), Some((tenant, account, flow)));
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(bytes in vec(any::<u8>(), 0..120)) {
        let bytes = Bytes::from(bytes);
        let _ = StepRow::from_bytes(bytes.clone());
        let _ = Message::from_bytes(bytes.clone());
        let _ = ExecutionRow::from_bytes(bytes.clone());
        let _ = FlowRow::from_bytes(bytes.clone());
        let _ = DeploymentRow::from_bytes(bytes.clone());
        let _ = LeaseRow::from_bytes(bytes);
    }

    #[test]
    fn step_keys_sort_in_the_order_of_step_ids(a in any::<([u8; 6], u64, u32)>(), b in any::<([u8; 6], u64, u32)>()) {
        let id = |(time, entropy, step): ([u8; 6], u64, u32)| {
            let mut ms = [0; 8];
            ms[2..].copy_from_slice(&time);
            StepId { execution: ExecutionId::new(i64::from_be_bytes(ms), PartitionId(1), entropy), step }
        };
        let (a, b) = (id(a), id(b));
        prop_assert_eq!(step_key(a).cmp(&step_key(b)), a.cmp(&b));
        prop_assert_eq!(step_of_key(&step_key(a)), Some(a));
        prop_assert_eq!(step_of_key(&queue_key(a)), Some(a));
    }

    #[test]
    fn request_expiry_key_contains_time_tenant_and_request_id(at in 0..i64::MAX, tenant: u32, id: String) {
        let (at, tenant) = (Timestamp(at), TenantId(tenant));
        let key = catalog_request_expiry_key(at, tenant, &id);
        prop_assert_eq!(catalog_request_expiry_of_key(&key), Some((at, tenant, id)));
    }

    #[test]
    fn keys_of_two_tenants_differ_for_the_same_name(tenants: [u32; 2], names: [String; 2]) {
        prop_assume!(tenants[0] != tenants[1]);
        let (flow, execution) = (FlowId([1; 16]), ExecutionId([2; 16]));
        let keys = |at: usize| {
            let (tenant, name) = (TenantId(tenants[at]), &names[at]);
            [
                flow_by_name_key(tenant, name),
                catalog_request_key(tenant, name),
                start_request_key(PartitionId(1), tenant, name),
                execution_request_key(tenant, execution, name),
                backfill_key(tenant, flow, name),
            ]
        };
        for (one, other) in keys(0).iter().zip(&keys(1)) {
            prop_assert_ne!(one, other);
        }
    }
}

#[test]
fn lease_row_with_a_queue_row_is_unchanged_after_decoding() {
    let queue = QueueRow {
        component: "shop".into(),
        function: "get".into(),
        node: 3,
        ..QueueRow::default()
    };
    round_trip(&LeaseRow {
        queue: Some(queue),
        attempt: 2,
        lease_ms: 30_000,
        ..LeaseRow::default()
    });
}

#[test]
fn unknown_fields_are_skipped() {
    // Field 100, first as a varint and then as bytes, like a field of a newer version.
    let mut bytes = StepRow {
        node: 5,
        ..StepRow::default()
    }
    .to_bytes()
    .to_vec();
    bytes.extend([0xa0, 0x06, 0x07, 0xa2, 0x06, 0x02, 1, 2]);
    assert_eq!(StepRow::from_bytes(bytes.into()).expect("row").node, 5);
}
