//! Tests of calls for the pages of a file.

use super::{
    super::{copies::start_anew, served::page},
    *,
};

const IMPORT: &str = "name: parent
graph:
  nodes:
    - {id: read, componentId: table, function: read, connection: f, fields: {path: a.csv}}
    - {id: map, componentId: transform, function: jsonata, fields: {expression: $}}
    - {id: call, componentId: subflow, function: run, fields: {flow: child}}
  edges: [{source: read, target: map}, {source: map, target: call}]
";
const PLACE: &str = r#"{"next": 2, "file": 77}"#;
const REMOVE: &str = "name: child\ngraph: {nodes: [{id: remove, componentId: file, function: delete, connection: f, fields: {path: a.csv}}]}";

impl Pair {
    /// Starts a flow that reads a file, and answers with the first of several pages.
    fn with_first_page(parent: &str, child: &str) -> Self {
        let mut pair = Self::new(parent, child);
        pair.caller.node_worker(2, 1, 9, &[]);
        pair.called.node_worker(2, 1, 9, &[]);
        pair.caller.start(pair.parent, json!(1));
        let first = pair.caller.take().task;
        pair.caller.served(first, page(&[1], PLACE));
        pair
    }

    /// Completes the step that removes a file. Returns the files that it had to keep.
    fn remove(&mut self) -> Vec<u64> {
        self.exchange();
        let grant = self.called.take();
        self.called.succeed(grant.task, &[]);
        self.exchange();
        grant.served.expect("a task for a node").unread_files
    }

    fn read_last_page(&mut self) {
        let last = self.caller.take().task;
        self.caller.succeed(last, &[json!(2)]);
    }
}

#[test]
fn only_the_call_for_the_last_page_may_remove_the_file() {
    let mut pair = Pair::with_first_page(IMPORT, REMOVE);
    assert_eq!(pair.remove(), [77]);
    pair.read_last_page();
    assert!(pair.remove().is_empty());
}

#[test]
fn last_page_may_remove_the_file_after_a_redrive_of_the_first_one() {
    let checked = IMPORT.replace(
        "target: map}",
        "target: map, config: {condition: '1 / $ > 0'}}",
    );
    let mut pair = Pair::new(&checked, REMOVE);
    pair.caller.node_worker(2, 1, 9, &[]);
    pair.called.node_worker(2, 1, 9, &[]);
    let id = pair.caller.start(pair.parent, json!(1));
    let first = pair.caller.take().task;
    let mut broken = page(&[], PLACE);
    if let ServedOutcome::Page { messages, .. } = &mut broken {
        messages.push(output(json!("text")));
    }
    pair.caller.served(first, broken);
    assert_eq!(pair.caller.state(id), ExecutionState::Failed);
    pair.caller.redrive(id, "again");
    let again = pair.caller.take().task;
    pair.caller.served(again, page(&[1], PLACE));
    assert_eq!(pair.remove(), [77]);
    pair.read_last_page();
    assert!(pair.remove().is_empty());
}

#[test]
fn call_after_a_join_may_remove_the_file() {
    let joined = IMPORT.replace("{flow: child}", "{flow: child}, join: all");
    let mut pair = Pair::with_first_page(&joined, REMOVE);
    pair.read_last_page();
    assert!(pair.remove().is_empty());
}

#[test]
fn call_after_a_join_must_keep_a_file_whose_page_has_followed_an_error_edge() {
    let handled = IMPORT
        .replace("{flow: child}", "{flow: child}, join: all")
        .replace("  edges: [", "    - {id: note, componentId: log, function: write}\n  edges: [{source: read, target: note, on: error}, ");
    let mut pair = Pair::with_first_page(&handled, REMOVE);
    let second = pair.caller.take().task;
    pair.caller.fail(second, true);
    assert_eq!(pair.remove(), [77]);
}

#[test]
fn file_stays_unread_for_the_flows_that_the_called_one_calls() {
    let between = calling("flow: inner", "").replace("parent", "child");
    let mut pair = Pair::with_first_page(IMPORT, &between);
    let inner = pair.called.arm(REMOVE);
    pair.names.insert("inner", inner);
    assert_eq!(pair.remove(), [77]);
}

#[test]
fn call_on_the_error_edge_of_a_later_page_may_only_move_the_file() {
    let handled = IMPORT.replace(
        "{source: map, target: call}",
        "{source: read, target: call, on: error}",
    );
    let mut pair = Pair::with_first_page(&handled, REMOVE);
    let second = pair.caller.take().task;
    pair.caller.fail(second, true);
    assert_eq!(pair.remove(), [tidemill_types::file_id::only_movable(77)]);
}

#[test]
fn file_stays_unread_while_a_later_node_reads_another_one() {
    let lookup = IMPORT.replace(
        "transform, function: jsonata, fields: {expression: $}",
        "table, function: read, connection: f, fields: {path: b.csv}",
    );
    let mut pair = Pair::with_first_page(&lookup, REMOVE);
    let mut grants = pair.caller.grants.iter();
    let inner = grants
        .find(|grant| &*grant.node == "map")
        .expect("a task")
        .task;
    pair.caller
        .served(inner, page(&[1], r#"{"next": 2, "file": 88}"#));
    assert_eq!(pair.remove(), [88, 77]);
}

#[test]
fn copies_of_a_sub_flow_keep_the_files_of_its_caller() {
    let mut pair = Pair::with_first_page(IMPORT, REMOVE);
    pair.exchange();
    let (flow, original) = (pair.names["child"], pair.children()[0]);
    let mut task = pair.called.take().task;
    for version in ["1", "2"] {
        pair.called.fail(task, true);
        start_anew(&mut pair.called, flow, original, version).expect("a copy");
        let grant = pair.called.take();
        task = grant.task;
        assert_eq!(grant.served.expect("a task for a node").unread_files, [77]);
    }
}
