//! Tests of results that depend on the state of their flow node.

use sha2::{Digest, Sha256};

use super::*;

/// Completes a task that adds 1 to the state of its flow node.
fn count(bench: &mut Bench, grant: &TaskGrant) -> CompletionStatus {
    let before: u64 = serde_json::from_slice(&grant.node_state).unwrap_or_default();
    let outcome = Outcome::Success {
        messages: Vec::new(),
        node_state: Some((before + 1).to_string().into()),
    };
    let revision = Hash(Sha256::digest(&grant.node_state).into());
    bench.complete_with(grant.task, outcome, "", Some(revision))
}

#[test]
fn both_changes_of_a_node_state_count_when_they_meet() {
    let mut bench = Bench::with_worker(2);
    let flow = bench.arm(&chain(1));
    for number in 1..=2 {
        bench.start(flow, json!(number));
    }
    let (first, second) = (bench.take(), bench.take());
    assert_eq!(count(&mut bench, &first), CompletionStatus::Accepted);
    assert_eq!(count(&mut bench, &second), CompletionStatus::Accepted);
    assert_eq!(count(&mut bench, &second), CompletionStatus::Already);
    let id = second.task.step.execution;
    let step = &bench.steps(id)[&0];
    assert_eq!((step.state, step.rebounds), (StepState::RetryWait, 1));
    let reason = &step.attempts[0].message;
    assert!(reason.contains("the node state has changed"), "{reason}");
    bench.advance(10);
    let again = bench.take();
    assert_eq!(again.node_state, "1");
    assert!(again.may_have_run);
    assert_eq!(count(&mut bench, &again), CompletionStatus::Accepted);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    bench.start(flow, json!(3));
    assert_eq!(bench.take().node_state, "2");
}

#[test]
fn steps_pause_in_proportion_to_their_duration_when_their_changes_meet() {
    const STEPS: usize = 20;
    let mut bench = Bench::with_worker(STEPS as u32);
    let flow = bench.arm(&chain(1));
    for number in 0..STEPS {
        bench.start(flow, json!(number));
    }
    let grants = std::mem::take(&mut bench.grants);
    assert_eq!(grants.len(), STEPS);
    bench.advance(10_000);
    for grant in &grants {
        assert_eq!(count(&mut bench, grant), CompletionStatus::Accepted);
    }
    // If most of them began again at once, they would meet again after 10 s.
    bench.advance(100);
    assert!(bench.grants.len() < STEPS / 4, "{}", bench.grants.len());
    bench.advance(10_000);
    assert_eq!(bench.grants.len(), STEPS - 1);
}

/// Returns a flow whose nodes do not depend on each other. Each is written as its id and its function.
fn side_by_side(nodes: &[(&str, &str)]) -> String {
    let node =
        |(id, function): &(&str, &str)| json!({"id": id, "componentId": "w", "function": function});
    json!({"name": "counts", "multiRoot": true, "graph": {"nodes": Vec::from_iter(nodes.iter().map(node))}})
        .to_string()
}

impl Bench {
    /// Starts a version and runs it once. Returns the states that its nodes have received, and adds 1 to each.
    fn count_in(&mut self, flow: FlowId, version: u32, nodes: &[(&str, &str)]) -> Vec<Bytes> {
        self.arm_version(flow, version, &side_by_side(nodes));
        self.start(flow, json!(1));
        let mut grants = std::mem::take(&mut self.grants);
        grants.sort_by_key(|grant| grant.node.clone());
        for grant in &grants {
            assert_eq!(count(self, grant), CompletionStatus::Accepted);
        }
        grants.into_iter().map(|grant| grant.node_state).collect()
    }
}

#[test]
fn renamed_node_keeps_its_state_through_all_later_versions() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    assert_eq!(bench.count_in(flow, 1, &[("a", "f")]), [""]);
    assert_eq!(bench.count_in(flow, 2, &[("b", "f")]), ["1"]);
    assert_eq!(bench.count_in(flow, 3, &[("c", "f")]), ["2"]);
    // A rollback repeats nothing.
    assert_eq!(bench.count_in(flow, 1, &[("a", "f")]), ["3"]);
    assert_eq!(bench.count_in(flow, 3, &[("c", "f")]), ["4"]);
    // Another node with the first id has a state of its own.
    assert_eq!(
        bench.count_in(flow, 4, &[("a", "g"), ("c", "f")]),
        ["", "5"]
    );
    assert_eq!(bench.count_in(flow, 5, &[("a", "g")]), ["1"]);
    assert_eq!(
        bench.count_in(flow, 6, &[("a", "g"), ("c", "f")]),
        ["2", "6"]
    );
    // In a rollback, the first node gets its state back, although another one has had its id.
    assert_eq!(bench.count_in(flow, 1, &[("a", "f")]), ["7"]);
    assert_eq!(bench.count_in(flow, 3, &[("c", "f")]), ["8"]);
    // A new leader reads the ids from the row of the version.
    bench.fail_over();
    bench.worker(1, 9);
    bench.start(flow, json!(1));
    assert!(bench.grants.iter().any(|grant| grant.node_state == "9"));
}

#[test]
fn states_follow_their_nodes_when_ids_are_swapped_or_passed_on() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    assert_eq!(bench.count_in(flow, 1, &[("a", "f")]), [""]);
    for (version, nodes, states) in [
        (2, [("a", "f"), ("b", "g")], ["1", ""]),
        (3, [("a", "g"), ("b", "f")], ["1", "2"]),
        (4, [("b", "g"), ("c", "f")], ["2", "3"]),
        (5, [("b", "h"), ("d", "g")], ["", "3"]),
        (4, [("b", "g"), ("c", "f")], ["4", "4"]),
    ] {
        assert_eq!(bench.count_in(flow, version, &nodes), states, "{version}");
    }
}

#[test]
fn renamed_and_edited_node_finds_its_state_after_a_rollback() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    for (version, node, state) in [
        (1, ("a", "f"), ""),
        (2, ("b", "f"), "1"),
        (3, ("b", "broken"), "2"),
        (1, ("a", "f"), "3"),
        (4, ("b", "mended"), "4"),
    ] {
        assert_eq!(bench.count_in(flow, version, &[node]), [state], "{version}");
    }
}

#[test]
fn version_that_starts_again_continues_with_the_state_of_the_last_one() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    for (version, node, state) in [
        (1, ("a", "f"), ""),
        (1, ("a", "f"), "1"),
        // The engineer renames and edits the node, goes back, and does one after the other.
        (2, ("b", "g"), ""),
        (1, ("a", "f"), "2"),
        (3, ("b", "f"), "3"),
        (2, ("b", "g"), "4"),
        // Here, the last step renames the node to an id that it had before.
        (4, ("c", "h"), ""),
        (5, ("c", "f"), "1"),
        (1, ("a", "f"), "2"),
    ] {
        assert_eq!(bench.count_in(flow, version, &[node]), [state], "{version}");
    }
}

#[test]
fn node_keeps_its_own_state_in_a_rollback_if_another_one_gets_that_of_its_twin() {
    let mut bench = Bench::with_worker(9);
    let first = [("a", "g"), ("b", "h")];
    let flow = bench.arm(&side_by_side(&first));
    assert_eq!(bench.count_in(flow, 1, &first), ["", ""]);
    assert_eq!(bench.count_in(flow, 2, &[("b", "h")]), ["1"]);
    assert_eq!(bench.count_in(flow, 3, &[("b", "g")]), ["2"]);
    assert_eq!(bench.count_in(flow, 4, &[("c", "g")]), ["3"]);
    assert_eq!(bench.count_in(flow, 1, &first), ["1", "4"]);
}

#[test]
fn running_step_and_its_renamed_node_share_one_state() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    bench.start(flow, json!(1));
    let running = bench.take();
    assert_eq!(bench.count_in(flow, 2, &[("b", "f")]), [""]);
    count(&mut bench, &running);
    bench.advance(10);
    assert_eq!(bench.take().node_state, "1");
}

#[test]
fn renamed_node_has_no_state_beside_an_older_release() {
    let mut bench = Bench::with_worker(9);
    bench.partition.level = tidemill_types::level::Feature::RenamedNodes.level() - 1;
    let flow = bench.arm(&side_by_side(&[("a", "f")]));
    assert_eq!(bench.count_in(flow, 1, &[("a", "f")]), [""]);
    assert_eq!(bench.count_in(flow, 2, &[("b", "f")]), [""]);
}
