//! Plants one bug at a time. An invariant must find it within a few seeds. This proves that the invariants can fail.

use tidemill_testkit::{Options, Planted, Simulation};

/// Each bug must be found within this number of seeds.
const SEEDS_MAX: u64 = 100;

/// Returns the first seed that finds a bug, and the violation.
fn find(planted: Planted) -> (u64, tidemill_testkit::Violation) {
    let options = Options {
        planted: Some(planted),
        ..Options::default()
    };
    (0..SEEDS_MAX)
        .find_map(|seed| Some((seed, Simulation::run(seed, &options).violation?)))
        .unwrap_or_else(|| panic!("{planted:?} was not found in {SEEDS_MAX} seeds"))
}

fn check(planted: Planted, invariants: &[&str]) {
    let (seed, violation) = find(planted);
    println!("{planted:?}: seed {seed}, {violation}");
    println!(
        "  cargo run -p tidemill-testkit --bin simulate -- --seed {seed} --trace --planted {planted:?}"
    );
    // `I1` does not stand for `I16`.
    let is_expected = |name: &&str| {
        let rest = violation.invariant.strip_prefix(*name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    assert!(
        invariants.iter().any(is_expected),
        "{planted:?} was found by {violation}, expected one of {invariants:?}"
    );
}

#[test]
fn skipped_fence_check_is_found() {
    check(Planted::SkipFence, &["I6"]);
}

#[test]
fn completion_of_an_old_attempt_is_found() {
    check(Planted::LeaseNotFenced, &["I4"]);
}

#[test]
fn duplicate_journal_record_is_found() {
    check(Planted::JournalRecordTwice, &["I6"]);
}

#[test]
fn forgotten_request_id_is_found() {
    check(Planted::RequestIdForgotten, &["I2"]);
}

#[test]
fn batch_proposed_again_after_a_rejection_is_found() {
    check(Planted::BatchReproposed, &["I6"]);
}

#[test]
fn snapshot_without_fence_row_is_found() {
    check(Planted::SnapshotWithoutFence, &["I7"]);
}

#[test]
fn answer_before_the_commit_is_found() {
    check(Planted::AnswerBeforeCommit, &["I1"]);
}

#[test]
fn leader_that_recovers_too_early_is_found() {
    check(Planted::RecoverTooEarly, &["I6", "the core does not fail"]);
}

#[test]
fn read_without_a_barrier_is_found() {
    check(Planted::ReadWithoutBarrier, &["I9"]);
}

#[test]
fn missing_retry_timer_is_found() {
    check(Planted::TimerForgotten, &["I5"]);
}

#[test]
fn new_leader_with_an_earlier_time_is_found() {
    check(Planted::TimeGoesBack, &["I6"]);
}

#[test]
fn leader_that_trusts_its_wall_clock_is_found() {
    check(Planted::WallClockBelieved, &["I11", "I13"]);
}

#[test]
fn join_that_ignores_a_dead_step_is_found() {
    check(Planted::JoinWithoutDead, &["I26"]);
}

#[test]
fn freed_lease_of_a_running_task_is_found() {
    check(Planted::HeldLeaseFreed, &["I12"]);
}

#[test]
fn forgotten_loss_of_an_attempt_is_found() {
    check(Planted::LossForgotten, &["I19"]);
}

#[test]
fn missing_ledger_row_after_a_leader_change_is_found() {
    check(Planted::OccurrenceRowForgotten, &["I3"]);
}

#[test]
fn ledger_row_in_a_later_batch_is_found() {
    check(Planted::OccurrenceRowLater, &["I3"]);
}

#[test]
fn request_id_that_expires_early_is_found() {
    check(Planted::RequestIdExpiredEarly, &["I2", "I10"]);
}

#[test]
fn key_without_tenant_is_found() {
    // A tenant gets the stored answer to a request of another one (I1), or a rejection because of it (I16).
    check(Planted::TenantNotInKey, &["I1", "I16"]);
}

#[test]
fn journal_hash_of_other_bytes_is_found() {
    check(Planted::JournalHashOff, &["I6"]);
}

#[test]
fn refresh_token_that_is_sent_twice_is_found() {
    check(Planted::TokenSentTwice, &["I20"]);
}

#[test]
fn wrong_step_counter_is_found() {
    check(Planted::CounterOff, &["I10"]);
}

#[test]
fn result_of_a_call_without_its_row_is_found() {
    check(Planted::ReturnForgotten, &["I22"]);
}

#[test]
fn child_that_starts_after_its_cancellation_is_found() {
    // The removed mark leaves its timer behind, which I5 may see first.
    check(Planted::StartAfterCancel, &["I21", "I5"]);
}

#[test]
fn second_child_after_the_retention_of_the_first_is_found() {
    check(Planted::StartAfterRetention, &["I21"]);
}

#[test]
fn turn_that_is_not_given_back_is_found() {
    check(Planted::TurnLeaks, &["I23"]);
}

#[test]
fn accepted_answer_of_a_step_that_has_ended_is_found() {
    check(Planted::LateAnswerAccepted, &["I24"]);
}

#[test]
fn checkpoint_that_is_acknowledged_but_not_stored_is_found() {
    check(Planted::LateCheckpointAccepted, &["I25"]);
}

#[test]
fn attempt_that_does_not_know_its_checkpoints_is_found() {
    check(Planted::CheckpointsHidden, &["I25"]);
}
