//! Tests of steps that remove a file after its pages.

use super::{served::page, *};

/// Starts a flow that reads a file, has an error edge at the read, and removes the file. Returns the task for the second page.
fn read_and_remove(bench: &mut Bench, removal: &str) -> (ExecutionId, TaskId) {
    let flow = bench.arm(&format!(
        "name: h
graph:
  nodes:
    - {{id: a, componentId: table, function: read, connection: f, fields: {{path: a.csv}}}}
    - {{id: remove, componentId: file, function: delete, connection: f, fields: {{path: a.csv}}, {removal}}}
    - {{id: tell, componentId: log, function: write}}
  edges: [{{source: a, target: remove}}, {{source: a, target: tell, on: error}}]
"
    ));
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.served(first, page(&[1], "two"));
    assert_eq!(bench.granted_nodes(), ["a"], "{removal}");
    (id, bench.take().task)
}

#[test]
fn file_is_removed_after_its_last_page_also_by_a_new_leader() {
    // The order of a node must not make the pages and the removal wait for each other.
    for removal in ["", "concurrency: 1"] {
        let mut bench = Bench::new();
        let (id, second) = read_and_remove(&mut bench, removal);
        bench.served(second, page(&[], "three"));
        let third = bench.take().task;
        bench.fail_over();
        bench.node_worker(2, 2, 9, &[third]);
        bench.advance(1);
        assert!(bench.grants.is_empty(), "{removal}");
        bench.succeed(third, &[]);
        assert_eq!(bench.granted_nodes(), ["remove"], "{removal}");
        let remove = bench.take().task;
        bench.succeed(remove, &[]);
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
}

#[test]
fn file_stays_while_a_later_page_is_dead_despite_an_error_edge() {
    for removal in ["", "join: all"] {
        let mut bench = Bench::new();
        let (id, second) = read_and_remove(&mut bench, removal);
        bench.fail(second, true);
        assert!(bench.grants.is_empty(), "{removal}");
        let row = bench.execution(id);
        assert_eq!(
            (row.state, &*row.failed_node),
            (ExecutionState::Failed, "a")
        );
        bench.redrive(id, "again");
        for node in ["a", "remove"] {
            assert_eq!(bench.granted_nodes(), [node], "{removal}");
            let task = bench.take().task;
            bench.succeed(task, &[]);
        }
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
}

#[test]
fn dead_page_of_one_file_keeps_no_other_file() {
    let mut bench = Bench::new();
    let flow = bench.arm(
        "name: h
graph:
  nodes:
    - {id: files, componentId: transform, function: jsonata, fields: {expression: '[1, 2]', items: true}}
    - {id: a, componentId: table, function: read, connection: f, fields: {path: a.csv}}
    - {id: remove, componentId: file, function: delete, connection: f, fields: {path: a.csv}}
  edges: [{source: files, target: a}, {source: a, target: remove}]
",
    );
    bench.node_worker(2, 1, 9, &[]);
    bench.start(flow, json!(1));
    let [bad, good] = [bench.take().task, bench.take().task];
    bench.fail(bad, true);
    bench.succeed(good, &[json!(1)]);
    assert_eq!(bench.granted_nodes(), ["remove"]);
}

/// A flow that stores the pages of a file and deletes it. Errors of the read, of the store and of the removal move it away.
fn drop_folder(removal: &str) -> String {
    format!(
        "name: h
graph:
  nodes:
    - {{id: a, componentId: table, function: read, connection: f, fields: {{path: a.csv}}}}
    - {{id: store, componentId: w, function: f}}
    - {{id: remove, componentId: file, function: delete, connection: f, fields: {{path: a.csv}}, {removal}}}
    - {{id: bad, componentId: file, function: move, connection: f, fields: {{path: a.csv, to: {{path: b.csv}}}}}}
  edges: [{{source: a, target: store}}, {{source: store, target: remove}}, {{source: a, target: bad, on: error}},
          {{source: store, target: bad, on: error}}, {{source: remove, target: bad, on: error}}]
"
    )
}

impl Bench {
    /// Takes the task of a node, after checking that exactly these nodes have one.
    fn take_of(&mut self, node: &str, granted: &[&str]) -> TaskId {
        self.grants.sort_by_key(|grant| grant.node.clone());
        assert_eq!(self.granted_nodes(), granted);
        let at = self.grants.iter().position(|grant| &*grant.node == node);
        self.grants.remove(at.expect("a task")).task
    }

    /// Starts a [`drop_folder`], and reads the first page.
    fn with_first_page(removal: &str) -> (Self, ExecutionId) {
        let mut bench = Self::with_worker(9);
        let flow = bench.arm(&drop_folder(removal));
        bench.node_worker(2, 1, 9, &[]);
        let id = bench.start(flow, json!(1));
        let first = bench.take().task;
        bench.served(first, page(&[1], "two"));
        (bench, id)
    }
}

#[test]
fn removals_wait_for_the_steps_on_their_way_and_run_one_by_one() {
    let (mut bench, id) = Bench::with_first_page("");
    let second = bench.take_of("a", &["a", "store"]);
    bench.succeed(second, &[json!(2)]);
    for (node, granted) in [
        ("store", &["store", "store"][..]),
        ("store", &["store"]),
        ("remove", &["remove"]),
        ("remove", &["remove"]),
    ] {
        let task = bench.take_of(node, granted);
        bench.succeed(task, &[json!(1)]);
    }
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn removals_of_all_pages_have_the_same_time() {
    let (mut bench, _) = Bench::with_first_page("");
    let second = bench.take_of("a", &["a", "store"]);
    bench.succeed(second, &[json!(2)]);
    for granted in [&["store", "store"][..], &["store"]] {
        bench.advance(1_000);
        let store = bench.take_of("store", granted);
        bench.succeed(store, &[json!(1)]);
    }
    let [first, second] = [(); 2].map(|()| {
        let grant = bench.take();
        bench.succeed(grant.task, &[]);
        grant.served.expect("a task for a node").created_at
    });
    assert_eq!(first, second);
}

#[test]
fn removal_waits_for_the_pages_of_an_attachment_wherever_it_comes_from() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(
        "name: h
graph:
  nodes:
    - {id: fetch, componentId: w, function: f}
    - {id: a, componentId: table, function: read}
    - {id: remove, componentId: file, function: delete, connection: f, fields: {path: a.csv}}
  edges: [{source: fetch, target: a}, {source: a, target: remove}]
",
    );
    bench.node_worker(2, 1, 9, &[]);
    bench.start(flow, json!(1));
    let fetch = bench.take_of("fetch", &["fetch"]);
    bench.succeed(fetch, &[json!(1)]);
    let first = bench.take_of("a", &["a"]);
    bench.served(first, page(&[1], "two"));
    let second = bench.take_of("a", &["a"]);
    bench.succeed(second, &[json!(2)]);
    assert_eq!(bench.granted_nodes(), ["remove"]);
}

#[test]
fn good_pages_do_not_delete_a_file_that_goes_to_the_bad_ones() {
    for removal in ["", "join: all"] {
        let (mut bench, id) = Bench::with_first_page(removal);
        let second = bench.take_of("a", &["a", "store"]);
        bench.fail(second, true);
        // The first page arrives late, and at another leader.
        let store = bench.take().task;
        bench.fail_over();
        bench.worker(1, 0);
        bench.node_worker(2, 2, 9, &[]);
        bench.succeed(store, &[json!(1)]);
        bench.advance(1);
        let bad = bench.take_of("bad", &["bad"]);
        bench.succeed(bad, &[]);
        assert!(bench.grants.is_empty(), "{removal}");
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
}

#[test]
fn removal_after_an_error_edge_waits_for_the_read() {
    let (mut bench, _) = Bench::with_first_page("");
    let store = bench.take_of("store", &["a", "store"]);
    bench.fail(store, true);
    let second = bench.take_of("a", &["a"]);
    bench.succeed(second, &[]);
    assert_eq!(bench.granted_nodes(), ["bad"]);
}

#[test]
fn join_keeps_a_workbook_whose_other_sheet_was_never_read() {
    let mut bench = Bench::new();
    let flow = bench.arm(
        "name: h
multiRoot: true
graph:
  nodes:
    - {id: a, componentId: table, function: read, connection: f, fields: {path: a.xlsx}}
    - {id: b, componentId: table, function: read, connection: f, fields: {path: a.xlsx}}
    - {id: remove, componentId: file, function: delete, connection: f, fields: {path: a.xlsx}, join: all}
    - {id: tell, componentId: log, function: write}
  edges: [{source: a, target: remove}, {source: b, target: remove}, {source: b, target: tell, on: error}]
",
    );
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let good = bench.take_of("a", &["a", "b"]);
    bench.succeed(good, &[json!(1)]);
    let bad = bench.take().task;
    bench.fail(bad, true);
    assert!(bench.grants.is_empty());
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

/// Like [`drop_folder`], but reads one file after the other.
const LOOP: &str = "name: h
graph:
  nodes:
    - {id: s, componentId: log, function: write}
    - {id: a, componentId: table, function: read, connection: f, fields: {path: a.csv}, loop: {maxIterations: 9}}
    - {id: store, componentId: w, function: f}
    - {id: remove, componentId: file, function: delete, connection: f, fields: {path: a.csv}}
    - {id: bad, componentId: file, function: move, connection: f, fields: {path: a.csv, to: {path: b.csv}}}
  edges: [{source: s, target: a}, {source: a, target: store}, {source: store, target: remove}, {source: remove, target: a},
          {source: a, target: bad, on: error}, {source: bad, target: a}]
";

impl Bench {
    /// Starts a [`LOOP`], and reads the first page.
    fn in_loop() -> (Self, ExecutionId) {
        let mut bench = Self::with_worker(9);
        let flow = bench.arm(LOOP);
        bench.node_worker(2, 1, 9, &[]);
        let id = bench.start(flow, json!(1));
        let first = bench.take().task;
        bench.served(first, page(&[1], r#"{"file": 77}"#));
        (bench, id)
    }
}

#[test]
fn file_stays_in_a_loop_if_a_page_is_dead_on_its_way() {
    let (mut bench, id) = Bench::in_loop();
    let second = bench.take_of("a", &["a", "store"]);
    bench.succeed(second, &[json!(2)]);
    let late = bench.take_of("store", &["store", "store"]);
    let early = bench.take().task;
    bench.succeed(early, &[json!(1)]);
    assert!(bench.grants.is_empty());
    bench.fail(late, true);
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn bad_file_keeps_no_later_file_of_its_loop() {
    let (mut bench, _) = Bench::in_loop();
    let second = bench.take_of("a", &["a", "store"]);
    bench.fail(second, true);
    for node in ["store", "bad"] {
        let at = bench.grants.iter().position(|grant| &*grant.node == node);
        let task = bench.grants.remove(at.expect(node)).task;
        bench.succeed(task, &[json!(1)]);
    }
    // The removal for the first page of the bad file is skipped.
    for node in ["a", "store", "remove"] {
        let task = bench.take_of(node, &[node]);
        bench.succeed(task, &[json!(1)]);
    }
}

#[test]
fn second_removal_waits_for_the_pages_at_the_first_one() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(
        "name: h
graph:
  nodes:
    - {id: a, componentId: table, function: read, connection: f, fields: {path: a.csv}}
    - {id: mark, componentId: file, function: delete, connection: f, fields: {path: a.ready}}
    - {id: remove, componentId: file, function: delete, connection: f, fields: {path: a.csv}}
  edges: [{source: a, target: mark}, {source: mark, target: remove}]
",
    );
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.served(first, page(&[1], "two"));
    for node in ["a", "mark", "mark", "remove", "remove"] {
        let task = bench.take_of(node, &[node]);
        bench.succeed(task, &[json!(1)]);
    }
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}
