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
