//! Tests of lists of executions.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    Key, Mutation, Stored,
    table::{
        ActivityRow, ArmedFlowRow, FlowOwners, RequestRow, UnsuccessfulRow, activity_key,
        armed_flow_key, execution_by_flow_key, execution_key, minute_of, start_request_key,
        unsuccessful_key,
    },
};
use tidemill_types::{Scope, TenantId, limits::LISTED_ROWS_MAX, scope::Permissions};

use super::*;

/// The rows of a partition's executions. They are written as the core writes them.
pub struct Executions {
    partition: PartitionId,
    rows: MemoryRows,
    counts: BTreeMap<(TenantId, u32, FlowId), ActivityRow>,
}

impl Executions {
    pub fn new(partition: u16) -> Self {
        Self {
            partition: PartitionId(partition),
            rows: MemoryRows::default(),
            counts: BTreeMap::new(),
        }
    }

    fn put(&mut self, key: Key, value: Bytes) {
        self.rows.apply(&[Mutation::Put { key, value }]);
    }

    /// Adds a flow. If it has an owner, it is private.
    pub fn flow(&mut self, tenant: TenantId, number: u64, owner: Option<&str>) -> FlowId {
        let flow = FlowId::new(0, self.partition, number);
        let row = ArmedFlowRow {
            tenant,
            name: format!("flow {number}"),
            owners: FlowOwners {
                accounts: owner.into_iter().map(str::to_owned).collect(),
                is_private: owner.is_some(),
                revision: 1,
            },
            ..ArmedFlowRow::default()
        };
        self.put(armed_flow_key(flow), row.to_bytes());
        flow
    }

    /// Adds an execution that has started at this time.
    pub fn add(
        &mut self,
        tenant: TenantId,
        flow: FlowId,
        at_ms: i64,
        state: ExecutionState,
        error_code: &str,
    ) -> ExecutionId {
        let id = ExecutionId::new(at_ms, self.partition, flow.entropy());
        let row = ExecutionRow {
            flow,
            tenant,
            state,
            started_at: Timestamp::from_millis(at_ms),
            request_id: format!("r{at_ms}"),
            label: format!("Order {at_ms}."),
            error_code: error_code.to_owned(),
            awaiting_answer: (error_code == UNCONFIRMED).into(),
            unconfirmed: (error_code == UNCONFIRMED).into(),
            failed_node: if error_code.is_empty() { "" } else { "push" }.to_owned(),
            ..ExecutionRow::default()
        };
        if state.is_unsuccessful() {
            let listed = UnsuccessfulRow::from(&row);
            self.put(unsuccessful_key(tenant, id), listed.to_bytes());
        }
        let request = RequestRow {
            execution: id,
            ..RequestRow::default()
        };
        let request_key = start_request_key(self.partition, tenant, &row.request_id);
        self.put(request_key, request.to_bytes());
        self.put(execution_key(id), row.to_bytes());
        self.put(
            execution_by_flow_key(flow, id),
            Bytes::from(vec![state as u32 as u8]),
        );
        let slot = (tenant, minute_of(id), flow);
        let count = self.counts.entry(slot).or_default();
        *count.number_mut(state) += 1;
        let count = count.to_bytes();
        self.put(activity_key(slot.0, slot.1, slot.2), count);
        id
    }

    /// Returns the rows as this account of a tenant sees them.
    pub fn seen_by(&self, tenant: TenantId, actor: &str) -> Scoped<MemoryRows> {
        let scope = Scope {
            tenant,
            actor: actor.into(),
            ..Scope::open()
        };
        Scoped::new(self.rows.clone(), &scope)
    }
}

const TENANT: TenantId = TenantId::DEFAULT;
const OTHER: TenantId = TenantId(7);
const MINUTE_MS: i64 = 60_000;

fn page(size: u32, token: String) -> Option<PageRequest> {
    Some(PageRequest { size, token })
}

/// Returns the start of each execution in a list, in milliseconds, and the number of its pages.
fn all(partitions: &[Scoped<MemoryRows>], request: &ListExecutionsRequest) -> (Vec<i64>, usize) {
    let mut request = request.clone();
    let (mut found, mut pages) = (Vec::new(), 0);
    loop {
        let answers = (1..).zip(partitions).map(|(partition, rows)| {
            let filter = Filter::check(&request, PartitionId(partition)).expect("a valid filter");
            list(rows, &filter).expect("no damage")
        });
        let answer = merge(answers.collect(), 7).expect("valid answers");
        assert!(answer.executions.len() <= 7);
        let ids = answer.executions.iter();
        found.extend(ids.map(|execution| {
            let id: ExecutionId = execution.id.parse().expect("an id");
            id.created_ms()
        }));
        pages += 1;
        if answer.next_token.is_empty() {
            return (found, pages);
        }
        request.page = page(7, answer.next_token);
    }
}

fn request() -> ListExecutionsRequest {
    ListExecutionsRequest {
        page: page(7, String::new()),
        ..ListExecutionsRequest::default()
    }
}

/// Returns the state of an execution by the time of its start.
fn state_at(at: i64) -> ExecutionState {
    match at % 5 {
        0 => ExecutionState::Failed,
        1 => ExecutionState::Running,
        2 => ExecutionState::Cancelled,
        _ => ExecutionState::Succeeded,
    }
}

#[test]
fn pages_contain_the_executions_of_all_partitions_once_newest_first() {
    let mut partitions = [Executions::new(1), Executions::new(2), Executions::new(3)];
    let mut flows = Vec::new();
    for partition in &mut partitions[..2] {
        flows.push([1, 2].map(|number| partition.flow(TENANT, number, None)));
    }
    for at in 0..100_i64 {
        // The executions of four flows in two partitions take turns. There are about four in a minute.
        let (partition, flow) = ((at % 2) as usize, (at / 2 % 2) as usize);
        let at_ms = at * MINUTE_MS / 4 + at;
        let flow = flows[partition][flow];
        partitions[partition].add(TENANT, flow, at_ms, state_at(at), "");
    }
    let rows = partitions
        .each_ref()
        .map(|rows| rows.seen_by(TENANT, "client"));
    let starts = |is_wanted: &dyn Fn(i64) -> bool| -> Vec<i64> {
        let wanted = (0..100_i64).rev().filter(|at| is_wanted(*at));
        wanted.map(|at| at * MINUTE_MS / 4 + at).collect()
    };
    assert_eq!(all(&rows, &request()).0, starts(&|_| true));
    for states in [
        vec![ExecutionState::Failed],
        vec![ExecutionState::Running],
        vec![ExecutionState::Cancelled, ExecutionState::Succeeded],
    ] {
        let wanted = ListExecutionsRequest {
            states: states
                .iter()
                .map(|state| convert::execution_state(*state).into())
                .collect(),
            ..request()
        };
        let expected = starts(&|at| states.contains(&state_at(at)));
        assert_eq!(all(&rows, &wanted).0, expected, "{states:?}");
    }
    let at = |ms| Some(timestamp(Timestamp::from_millis(ms)));
    let times = starts(&|_| true);
    let wanted = ListExecutionsRequest {
        from: at(times[60]),
        to: at(times[20]),
        ..request()
    };
    assert_eq!(all(&rows, &wanted).0, times[21..=60]);
    let wanted = ListExecutionsRequest {
        flow: flows[0][0].to_string(),
        ..request()
    };
    assert_eq!(all(&rows[..1], &wanted).0, starts(&|at| at % 4 == 0));
}

#[test]
fn error_and_request_id_find_their_executions() {
    let mut partition = Executions::new(1);
    let flow = partition.flow(TENANT, 1, None);
    for at in 0..30 {
        let code = if at % 10 == 0 { "TIMEOUT" } else { "BROKEN" };
        partition.add(TENANT, flow, at, ExecutionState::Failed, code);
    }
    partition.add(TENANT, flow, 30, ExecutionState::Succeeded, "");
    let rows = [partition.seen_by(TENANT, "client")];
    let find = |error_code: &str, failed_node: &str, request_id: &str| {
        let wanted = ListExecutionsRequest {
            error_code: error_code.to_owned(),
            failed_node: failed_node.to_owned(),
            request_id: request_id.to_owned(),
            ..request()
        };
        all(&rows, &wanted).0
    };
    assert_eq!(find("TIMEOUT", "", ""), [20, 10, 0]);
    assert!(find("TIMEOUT", "pull", "").is_empty());
    assert_eq!(find("", "push", "").len(), 30);
    assert_eq!(find("", "", "r30"), [30]);
    assert!(find("", "push", "r30").is_empty(), "all filters must match");
    assert!(find("", "", "unknown").is_empty());
}

#[test]
fn executions_of_other_tenants_and_private_flows_are_not_listed() {
    let mut partition = Executions::new(1);
    let open = partition.flow(TENANT, 1, None);
    let private = partition.flow(TENANT, 2, Some("user:ada"));
    let other = partition.flow(OTHER, 3, None);
    for at in 0..9 {
        let flows = [(TENANT, open), (TENANT, private), (OTHER, other)];
        let (tenant, flow) = flows[at as usize % 3];
        partition.add(tenant, flow, at, ExecutionState::Failed, "BROKEN");
    }
    let failed = ListExecutionsRequest {
        error_code: "BROKEN".to_owned(),
        ..request()
    };
    for (tenant, actor, expected) in [
        (TENANT, "user:bob", vec![6, 3, 0]),
        (TENANT, "user:ada", vec![7, 6, 4, 3, 1, 0]),
        (OTHER, "user:ada", vec![8, 5, 2]),
    ] {
        let rows = [partition.seen_by(tenant, actor)];
        for request in [request(), failed.clone()] {
            assert_eq!(all(&rows, &request).0, expected, "{tenant} {actor}");
        }
        let of_private = ListExecutionsRequest {
            request_id: "r1".to_owned(),
            ..request()
        };
        let is_seen = expected.contains(&1);
        assert_eq!(!all(&rows, &of_private).0.is_empty(), is_seen);
    }
}

#[test]
fn filtered_page_reads_a_limited_number_of_executions() {
    let mut partition = Executions::new(1);
    let flow = partition.flow(TENANT, 1, None);
    // The oldest execution still runs. The list examines it last.
    let most = LISTED_ROWS_MAX as i64;
    for at in 0..=most {
        let state = match at {
            0 => ExecutionState::Running,
            _ => ExecutionState::Succeeded,
        };
        partition.add(TENANT, flow, at, state, "");
    }
    let rows = [partition.seen_by(TENANT, "client")];
    let running = ListExecutionsRequest {
        states: vec![convert::execution_state(ExecutionState::Running).into()],
        ..request()
    };
    assert_eq!(all(&rows, &running), (vec![0], 2));
    let filter = Filter::check(&running, PartitionId(1)).expect("a valid filter");
    let first = list(&rows[0], &filter).expect("no damage");
    assert!(first.executions.is_empty() && !first.next_token.is_empty());
    let examined_to = first.examined_to.as_ref().map(timestamp_from);
    let examined_ms = examined_to.map(Timestamp::as_millis);
    assert!(examined_ms.is_some_and(|ms| ms > 0 && ms < 10));
    // Failed executions have a table of their own.
    let failed = ListExecutionsRequest {
        states: vec![convert::execution_state(ExecutionState::Failed).into()],
        ..request()
    };
    assert_eq!(all(&rows, &failed), (vec![], 1));
}

#[test]
fn unknown_state_is_rejected() {
    let wrong = ListExecutionsRequest {
        states: vec![99],
        ..request()
    };
    let error = Filter::check(&wrong, PartitionId(1)).err();
    let error = error.expect("99 is not a state").to_string();
    assert!(error.starts_with("states: 99"), "{error}");
}

#[test]
fn label_finds_executions_over_many_pages_but_only_for_callers_who_see_data() {
    let mut rows = Executions::new(1);
    let flow = rows.flow(TENANT, 1, None);
    for at in 1..LISTED_ROWS_MAX as i64 + 200 {
        match at % 2 {
            0 => rows.add(TENANT, flow, at, ExecutionState::Succeeded, ""),
            _ => rows.add(TENANT, flow, at, ExecutionState::Failed, "E"),
        };
    }
    let with = |label: &str, error_code: &str| ListExecutionsRequest {
        label_contains: label.to_owned(),
        error_code: error_code.to_owned(),
        ..request()
    };
    let seen = [rows.seen_by(TENANT, "")];
    assert_eq!(all(&seen, &with("oRDER 12.", "")), (vec![12], 2));
    assert_eq!(all(&seen, &with("order 12.", "E")).0, [0; 0]);
    assert_eq!(all(&seen, &with("order 13.", "E")).0, [13]);
    assert_eq!(all(&seen, &with("777.", "")).0.len(), 10);
    let viewer = Scope {
        permissions: Permissions::named("executions.read").expect("a permission"),
        ..Scope::open()
    };
    let hidden = [Scoped::new(rows.rows.clone(), &viewer)];
    assert_eq!(all(&hidden, &with("order", "")).0, [0; 0]);
    let filter = Filter::check(&request(), PartitionId(1)).expect("a valid filter");
    let listed = list(&hidden[0], &filter).expect("no damage").executions;
    assert_eq!((listed.len(), listed[0].label.as_str()), (7, ""));
}

#[test]
fn filter_with_thousands_of_states_is_rejected() {
    let request = ListExecutionsRequest {
        states: vec![1; 10_000],
        ..ListExecutionsRequest::default()
    };
    assert!(Filter::check(&request, PartitionId::CATALOG).is_err());
}

#[test]
fn code_of_an_unconfirmed_request_finds_running_executions() {
    let mut partition = Executions::new(1);
    let flow = partition.flow(TENANT, 1, None);
    for (at_ms, code) in [(1, ""), (2, UNCONFIRMED)] {
        partition.add(TENANT, flow, at_ms, ExecutionState::Running, code);
    }
    let request = ListExecutionsRequest {
        error_code: UNCONFIRMED.into(),
        ..request()
    };
    assert_eq!(all(&[partition.seen_by(TENANT, "ada")], &request).0, [2]);
    let at_node = ListExecutionsRequest {
        failed_node: "ask".into(),
        ..request
    };
    assert!(Filter::check(&at_node, PartitionId(1)).is_err());
}
