//! Tests of steps that return their result in pages.

use std::collections::BTreeSet;

use tidemill_types::limits::STEP_PLACE_BYTES_MAX;

use super::{
    served::{flow, page},
    *,
};

#[test]
fn each_page_is_a_step_of_its_own() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&flow(""));
    bench.node_worker(2, 1, 1, &[]);
    let id = bench.start(flow, json!("input"));
    let first = bench.take();
    let status = bench.served(first.task, page(&[1, 2], "two"));
    assert_eq!(status, CompletionStatus::Accepted);
    assert_eq!(bench.outputs(id, 0), [json!(1), json!(2)]);
    let (messages, next): (Vec<TaskGrant>, Vec<TaskGrant>) = std::mem::take(&mut bench.grants)
        .into_iter()
        .partition(|grant| grant.served.is_none());
    assert_eq!((messages.len(), next.len()), (2, 1));
    let served = next[0].served.clone().expect("a task for a node");
    assert_eq!(&served.place[..], b"two");
    assert_eq!(value(&next[0].inputs[0].0), json!("input"));
    // The second page fails. A redrive continues there.
    bench.fail(next[0].task, true);
    for grant in messages {
        bench.succeed(grant.task, &[]);
    }
    assert_eq!(bench.state(id), ExecutionState::Failed);
    bench.redrive(id, "again");
    let again = bench.take();
    assert_eq!(again.served.expect("a task for a node").place, "two");
    bench.succeed(again.task, &[]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn page_fails_when_its_place_is_too_large() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow(""));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    let largest = "x".repeat(STEP_PLACE_BYTES_MAX);
    let status = bench.served(first.task, page(&[], &largest));
    assert_eq!(status, CompletionStatus::Accepted);
    let second = bench.take();
    let status = bench.served(second.task, page(&[], &format!("{largest}x")));
    assert!(matches!(status, CompletionStatus::Invalid(_)), "{status:?}");
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn equal_items_of_different_pages_have_different_idempotency_keys() {
    let mut bench = Bench::with_worker(9);
    // The pages of a first node differ anyway, by the numbers of their steps.
    let before = "    - {id: s, componentId: transform, function: jsonata, fields: {expression: $}}\n  edges: [{source: s, target: a}, ";
    let flow = bench.arm(&flow("").replace("  edges: [", before));
    bench.node_worker(2, 1, 1, &[]);
    bench.start(flow, json!(1));
    for place in ["two", "three", "four"] {
        let reading = bench.grants.iter().position(|grant| grant.served.is_some());
        let task = bench.grants.remove(reading.expect("a page")).task;
        bench.served(task, page(&[7, 7], place));
    }
    let items = bench.grants.iter().filter(|grant| grant.served.is_none());
    let keys: BTreeSet<_> = items.map(|grant| &grant.idempotency_key).collect();
    assert_eq!(keys.len(), 6);
}

/// A flow whose pages reach the node `c` through a step of a worker. `d` is on another path.
fn flow_to(c: &str) -> String {
    format!(
        "name: h
graph:
  nodes:
    - {{id: a, componentId: table, function: read}}
    - {{id: b, componentId: w, function: f}}
    - {{id: c, {c}}}
    - {{id: d, componentId: nobody, function: f}}
  edges: [{{source: a, target: b}}, {{source: b, target: c}}, {{source: a, target: d}}]
"
    )
}

const UPSERT: &str =
    "componentId: sql, function: write, connection: db, fields: {table: t, rows: [], key: [id]}";

impl Bench {
    pub(super) fn granted_nodes(&self) -> Vec<&str> {
        self.grants.iter().map(|grant| &*grant.node).collect()
    }
}

#[test]
fn next_page_waits_until_the_page_before_is_written() {
    let one_file = "componentId: file, function: write, connection: f, fields: {path: a, overwrite: true, json: 1}";
    for c in [
        UPSERT,
        one_file,
        &one_file.replace("path: a", "path: '{% name %}'"),
        "componentId: w, function: f, concurrency: 1",
    ] {
        let mut bench = Bench::with_worker(9);
        let flow = bench.arm(&flow_to(c));
        bench.node_worker(2, 1, 9, &[]);
        bench.start(flow, json!(1));
        let first = bench.take().task;
        bench.served(first, page(&[1], "two"));
        assert_eq!(bench.granted_nodes(), ["b"], "{c}");
        let b = bench.take().task;
        bench.succeed(b, &[json!(1)]);
        // Neither a retry nor a new leader lets the page pass.
        let write = bench.take().task;
        bench.fail(write, false);
        bench.fail_over();
        bench.worker(1, 9);
        bench.node_worker(2, 2, 9, &[]);
        bench.advance(5_000);
        assert_eq!(bench.granted_nodes(), ["c"], "{c}");
        let write = bench.take().task;
        bench.succeed(write, &[]);
        assert_eq!(bench.granted_nodes(), ["a"], "{c}");
        // A page that nothing holds any more survives a change of leader.
        let second = bench.take().task;
        bench.node_worker(2, 2, 0, &[second]);
        bench.served(second, page(&[], "three"));
        bench.fail_over();
        bench.node_worker(2, 3, 9, &[]);
        bench.advance(1);
        assert_eq!(bench.granted_nodes(), ["a"], "{c}");
    }
}

#[test]
fn next_page_does_not_wait_where_order_does_not_matter() {
    let insert = UPSERT.replace(", key: [id]", "");
    let items = flow_to(UPSERT).replace("function: read", "function: read, fields: {items: true}");
    let each = flow_to("componentId: subflow, function: run, fields: {flow: x, each: [1]}");
    for c in [flow_to(&insert), items, each] {
        let mut bench = Bench::new();
        let flow = bench.arm(&c);
        bench.node_worker(2, 1, 9, &[]);
        bench.start(flow, json!(1));
        let first = bench.take().task;
        bench.served(first, page(&[1], "two"));
        assert_eq!(bench.granted_nodes(), ["a"], "{c}");
    }
}

#[test]
fn page_of_a_folder_does_not_block_the_pages_of_its_files() {
    let mut bench = Bench::new();
    let reads = flow_to(UPSERT).replace(
        "componentId: w, function: f",
        "componentId: table, function: read",
    );
    let lists = reads.replacen(
        "table, function: read",
        "file, function: list, connection: f",
        1,
    );
    let flow = bench.arm(&lists);
    bench.node_worker(2, 1, 9, &[]);
    bench.start(flow, json!(1));
    for (node, place) in [
        ("a", Some("files")),
        ("b", Some("rows")),
        ("c", None),
        ("b", None),
    ] {
        assert_eq!(bench.granted_nodes(), [node]);
        let task = bench.take().task;
        match place {
            Some(place) => drop(bench.served(task, page(&[1], place))),
            None => bench.succeed(task, &[]),
        }
    }
    assert_eq!(bench.granted_nodes(), ["a"]);
}

#[test]
fn pages_keep_their_order_in_a_loop_also_if_it_has_two_nodes_with_pages() {
    let mut bench = Bench::new();
    // The order of the nodes in the file must not decide which one waits.
    let flow = bench.arm(&format!(
        "name: h
graph:
  nodes:
    - {{id: c, {UPSERT}}}
    - {{id: b, componentId: table, function: read}}
    - {{id: a, componentId: file, function: list, connection: f, loop: {{maxIterations: 2}}}}
    - {{id: s, componentId: log, function: write}}
  edges: [{{source: s, target: a}}, {{source: a, target: b}}, {{source: b, target: c}}, {{source: c, target: a, on: error}}]
"
    ));
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    for (node, place) in [
        ("a", "files"),
        ("b", "rows"),
        ("c", ""),
        ("b", ""),
        ("a", ""),
    ] {
        assert_eq!(bench.granted_nodes(), [node]);
        let task = bench.take().task;
        match place {
            "" => bench.succeed(task, &[]),
            place => drop(bench.served(task, page(&[1], place))),
        }
    }
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn pages_keep_their_order_on_the_way_to_a_join_or_a_sub_flow() {
    let call = "componentId: subflow, function: run, fields: {flow: x}";
    for c in ["componentId: w, function: f, join: all", call] {
        let mut bench = Bench::with_worker(9);
        let flow = bench.arm(&flow_to(c));
        bench.node_worker(2, 1, 9, &[]);
        bench.start(flow, json!(1));
        let first = bench.take().task;
        bench.served(first, page(&[1], "two"));
        assert_eq!(bench.granted_nodes(), ["b"], "{c}");
        let b = bench.take().task;
        bench.succeed(b, &[]);
        assert_eq!(bench.granted_nodes(), ["a"], "{c}");
    }
}

#[test]
fn dead_page_stops_the_later_ones_until_it_is_redriven() {
    let mut bench = Bench::with_worker(9);
    // An error edge must not take the stop for the end of the list.
    let flow = bench.arm(&flow_to(UPSERT).replace("target: d}", "target: d, on: error}"));
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.served(first, page(&[1], "two"));
    for request_id in ["first", "second"] {
        assert_eq!(bench.granted_nodes(), ["b"]);
        let b = bench.take().task;
        bench.fail(b, true);
        assert!(bench.grants.is_empty());
        let row = bench.execution(id);
        assert_eq!((row.state, row.dead), (ExecutionState::Failed, 2));
        assert_eq!(row.failed_node, "b");
        bench.redrive(id, request_id);
    }
    for (node, result) in [("b", &[json!(1)][..]), ("c", &[]), ("a", &[])] {
        assert_eq!(bench.granted_nodes(), [node]);
        let task = bench.take().task;
        bench.succeed(task, result);
    }
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn bad_page_of_one_file_holds_up_no_other_file() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&format!(
        "name: h
graph:
  nodes:
    - {{id: files, componentId: transform, function: jsonata, fields: {{expression: '[1, 2]', items: true}}}}
    - {{id: a, componentId: table, function: read}}
    - {{id: map, componentId: w, function: f}}
    - {{id: c, {UPSERT}}}
  edges: [{{source: files, target: a}}, {{source: a, target: map}}, {{source: map, target: c}}]
"
    ));
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let [bad, good] = [bench.take().task, bench.take().task];
    bench.served(bad, page(&[1], "two"));
    let map = bench.take().task;
    bench.succeed(map, &[json!(1)]);
    let write = bench.take().task;
    bench.served(good, page(&[], "two"));
    let second = bench.take().task;
    bench.fail(write, true);
    bench.served(second, page(&[], "three"));
    let third = bench.take().task;
    bench.succeed(third, &[]);
    let row = bench.execution(id);
    assert_eq!((row.state, row.dead), (ExecutionState::Failed, 2));
    assert_eq!(row.failed_node, "c");
}
