//! Tests of `new`: the place of a connector is stored in the same batch as its messages.

use sha2::{Digest as _, Sha256};
use tidemill_rows::Hash;

use super::*;

pub(super) const FLOW: &str = "name: changed
graph:
  nodes:
    - {id: rows, componentId: sql, function: query, connection: db, fields: {sql: s, new: {by: [id], from: start}, items: true}}
    - {id: push, componentId: w, function: f}
  edges: [{source: rows, target: push}]
";

fn bench() -> (Bench, FlowId) {
    let mut bench = Bench::new();
    let flow = bench.arm(FLOW);
    bench.node_worker(1, 1, 9, &[]);
    (bench, flow)
}

fn place_of(grant: &TaskGrant) -> u32 {
    serde_json::from_slice(&grant.node_state).unwrap_or_default()
}

impl Bench {
    /// Answers like a table with the rows 1 to `last`, in pages of 3.
    pub(super) fn query(&mut self, grant: &TaskGrant, last: u32) {
        let (from, to) = (place_of(grant), last.min(place_of(grant) + 3));
        let messages = (from + 1..=to).map(|row| output(json!(row))).collect();
        let node_state = (to > from).then(|| Bytes::from(to.to_string()));
        let outcome = match to < last {
            true => Outcome::Served(ServedOutcome::Page {
                messages,
                place: Bytes::from(to.to_string()),
                node_state,
            }),
            false => Outcome::Success {
                messages,
                node_state,
            },
        };
        self.send(PartitionCommand::Complete(CompleteTask {
            tenant: TenantId::DEFAULT,
            account: "".into(),
            task: grant.task,
            outcome,
            request: None,
            session: grant.session,
            log: String::new(),
            state_revision: Some(Hash(Sha256::digest(&grant.node_state).into())),
        }));
    }

    /// Returns the rows that these executions have passed on.
    fn passed_on(&self, executions: &[ExecutionId]) -> Vec<u64> {
        let mut rows = Vec::new();
        for id in executions {
            let pages = self
                .steps(*id)
                .into_iter()
                .filter(|(_, step)| step.node == 0);
            rows.extend(
                pages
                    .flat_map(|(number, _)| self.outputs(*id, number))
                    .filter_map(|row| row.as_u64()),
            );
        }
        rows.sort_unstable();
        rows
    }

    fn set_place(
        &mut self,
        flow: FlowId,
        node: &str,
        place: &'static str,
        request_id: &str,
    ) -> Result<bool, Rejection> {
        let reply = self.ask(PartitionCommand::SetPlace(SetPlace {
            scope: self.scope.clone(),
            flow,
            node: node.to_owned(),
            place: place.into(),
            request_id: request_id.to_owned(),
        }))?;
        Ok(reply == PartitionReply::Done { changed: true })
    }
}

#[test]
fn each_row_comes_once_although_executions_meet_and_leaders_change() {
    for seed in 1..=30_u64 {
        let (mut bench, flow) = bench();
        let (mut executions, mut held, mut last, mut sessions) = (Vec::new(), Vec::new(), 0, 1);
        for turn in 0..100_u64 {
            let drawn = Sha256::digest((seed << 32 | turn).to_be_bytes());
            held.extend(std::mem::take(&mut bench.grants));
            match drawn[0] % 8 {
                0 => executions.push(bench.start(flow, json!(turn))),
                1 => last += u32::from(drawn[1] % 9),
                2 => bench.advance(u64::from(drawn[1]) * 100),
                3 => {
                    bench.fail_over();
                    sessions += 1;
                    bench.node_worker(sessions, sessions, 9, &[]);
                }
                _ if held.is_empty() => {}
                // The task stays, so its result also comes twice and late.
                _ => bench.query(&held[usize::from(drawn[1]) % held.len()].clone(), last),
            }
            held.drain(..held.len().saturating_sub(6));
        }
        executions.push(bench.start(flow, json!("last")));
        for _ in 0..200 {
            for grant in std::mem::take(&mut bench.grants) {
                bench.query(&grant, last);
            }
            bench.advance(1_000);
        }
        let all: Vec<u64> = (1..=last.into()).collect();
        assert_eq!(bench.passed_on(&executions), all, "seed {seed}");
    }
}

#[test]
fn person_sets_the_place_and_a_repeated_request_does_not_set_it_back() {
    let (mut bench, flow) = bench();
    let id = bench.start(flow, json!(1));
    let early = bench.take();
    assert_eq!(bench.set_place(flow, "rows", "4", "a"), Ok(true));
    bench.query(&early, 6);
    bench.advance(5_000);
    let again = bench.take();
    bench.query(&again, 6);
    assert_eq!(bench.passed_on(&[id]), [5, 6]);
    bench.fail_over();
    assert_eq!(bench.set_place(flow, "rows", "4", "a"), Ok(false));
    assert!(matches!(
        bench.set_place(flow, "rows", "1", "a"),
        Err(Rejection::RequestIdReused(_))
    ));
    bench.node_worker(2, 2, 9, &[]);
    bench.start(flow, json!(2));
    assert_eq!(place_of(&bench.take()), 6);
    assert_eq!(bench.set_place(flow, "rows", "", "b"), Ok(true));
    bench.start(flow, json!(3));
    assert_eq!(place_of(&bench.take()), 0);
}

#[test]
fn only_nodes_with_new_have_a_place() {
    let (mut bench, flow) = bench();
    let error = bench
        .set_place(flow, "push", "1", "a")
        .expect_err("the state of a worker");
    assert!(error.to_string().ends_with("has these: rows"), "{error}");
    bench.scope.tenant = TenantId(3);
    assert_eq!(
        bench.set_place(flow, "rows", "1", "a"),
        Err(Rejection::FlowNotActive(flow))
    );
}

#[test]
fn execution_of_another_version_does_not_use_a_place_that_is_set_later() {
    let (mut bench, flow) = bench();
    let old = bench.start(flow, json!(1));
    let grant = bench.take();
    bench.arm_version(flow, 2, &FLOW.replace("sql: s", "sql: other"));
    assert_eq!(bench.set_place(flow, "rows", "", "a"), Ok(true));
    bench.query(&grant, 9);
    assert_eq!(bench.state(old), ExecutionState::Succeeded);
    assert_eq!(bench.passed_on(&[old]), [0; 0]);
    // Somebody goes back to the old version.
    bench.advance(1);
    bench.arm_again(flow, FLOW);
    let again = bench.start(flow, json!(2));
    let grant = bench.take();
    bench.query(&grant, 2);
    assert_eq!(bench.passed_on(&[again]), [1, 2]);
}

#[test]
fn execution_of_an_old_version_does_not_move_a_place_that_was_reset_before_the_new_one() {
    let (mut bench, flow) = bench();
    let old = bench.start(flow, json!(1));
    let grant = bench.take();
    assert_eq!(bench.set_place(flow, "rows", "", "a").map(drop), Ok(()));
    bench.arm_version(flow, 2, &FLOW.replace("sql: s", "sql: other"));
    bench.query(&grant, 9);
    assert_eq!(bench.passed_on(&[old]), [0; 0]);
}

#[test]
fn called_flows_that_wait_do_not_hold_the_next_page_back() {
    let mut bench = Bench::new();
    let call = "componentId: subflow, function: run, fields: {flow: ask}";
    let flow = bench.arm(&FLOW.replace("componentId: w, function: f", call));
    bench.node_worker(1, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    for _ in 0..100 {
        let grant = bench.take();
        bench.query(&grant, 300);
    }
    assert_eq!(bench.passed_on(&[id]).len(), 300);
}

#[test]
fn place_of_a_renamed_node_is_set_by_its_new_id() {
    let (mut bench, flow) = bench();
    assert_eq!(bench.set_place(flow, "rows", "4", "first"), Ok(true));
    bench.arm_version(flow, 2, &FLOW.replace("rows", "orders"));
    bench.advance(1);
    bench.start(flow, json!(1));
    let first = bench.take();
    assert_eq!(place_of(&first), 4);
    bench.query(&first, 4);
    assert_eq!(bench.set_place(flow, "orders", "2", "second"), Ok(true));
    bench.advance(1);
    bench.start(flow, json!(2));
    assert_eq!(place_of(&bench.take()), 2);
}
