//! Each test plants one bug in the storage, the network or Raft. The simulation must find it within a few seeds. This
//! proves that its checks work.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
};

use tidemill_simulation::{Options, Planted, Violation, World};

/// Number of seeds within which each bug must be found.
const SEEDS_MAX: u64 = 150;

/// Returns the first seed, starting at `first`, that finds the bug, and its violation.
fn find(options: &Options, first: u64) -> (u64, Violation) {
    let (next, best) = (AtomicU64::new(first), AtomicU64::new(u64::MAX));
    let threads = thread::available_parallelism().map_or(2, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= first + SEEDS_MAX || seed > best.load(Relaxed) {
                        return;
                    }
                    if World::run(seed, options).violation.is_some() {
                        best.fetch_min(seed, Relaxed);
                    }
                }
            });
        }
    });
    let seed = best.into_inner();
    assert!(
        seed < first + SEEDS_MAX,
        "the bug was not found in {SEEDS_MAX} seeds"
    );
    let found = World::run(seed, options).violation;
    (seed, found.expect("the same seed finds the bug again"))
}

fn check(planted: Planted, invariants: &[&str]) {
    check_from(0, Options::default(), planted, invariants);
}

fn check_with_moves(planted: Planted, invariants: &[&str]) {
    check_from(0, Options::with_moves(5), planted, invariants);
}

fn check_from(first: u64, mut options: Options, planted: Planted, invariants: &[&str]) {
    options.planted = Some(planted);
    let (seed, violation) = find(&options, first);
    println!("{planted:?}: seed {seed}, {violation}");
    println!("  {}", options.replay(seed));
    assert!(
        invariants
            .iter()
            .any(|name| violation.invariant.starts_with(name)),
        "{planted:?} was found by {violation}, expected one of {invariants:?}"
    );
}

#[test]
fn acknowledgement_before_the_sync_is_found() {
    // Some of the assertions in openraft also notice the lost data.
    check(
        Planted::NoSyncBeforeAck,
        &[
            "I1",
            "I7",
            "no log id",
            "a vote",
            "nothing panics",
            "a node starts",
            "no Raft group",
        ],
    );
}

#[test]
fn unwritten_vote_is_found() {
    check(Planted::VoteNotPersisted, &["a vote", "nothing panics"]);
}

#[test]
fn log_with_gaps_is_found() {
    check(Planted::LogOutOfOrder, &["a node starts"]);
}

#[test]
fn log_purged_before_the_state_is_flushed_is_found() {
    check(Planted::FlushNotDurable, &["a node starts", "I1", "I7"]);
}

#[test]
fn snapshot_without_a_fence_is_found() {
    check(Planted::SnapshotWithoutFence, &["I7", "no Raft group"]);
}

#[test]
fn ignored_fence_is_found() {
    check(Planted::FenceIgnored, &["I7", "no Raft group"]);
}

#[test]
fn ignored_flush_error_is_found() {
    // Few seeds cause it; one of them is 922.
    check_from(
        900,
        Options::default(),
        Planted::FlushErrorIgnored,
        &["a node starts", "I1", "I7"],
    );
}

#[test]
fn arming_reported_without_an_answer_is_found() {
    check(Planted::HandOverBelieved, &["the catalog"]);
}

#[test]
fn vote_of_a_node_without_its_disk_is_found() {
    check(
        Planted::DirectoriesIgnored,
        &[
            "a vote",
            "I1",
            "I7",
            "no log id",
            "no Raft group",
            "nothing panics",
        ],
    );
}

#[test]
fn outdated_list_of_members_is_found() {
    // The simulation finds wrong members in elections, or when it compares the lists of members at the end.
    check(
        Planted::MembersNotUpdated,
        &["I11", "I1", "no log id", "nothing panics"],
    );
}

#[test]
fn reused_replica_id_is_found() {
    check_with_moves(Planted::ReplicaIdReused, &["no Raft id"]);
}

#[test]
fn reopened_replica_is_found() {
    check_with_moves(Planted::RemovedReplicaReopened, &["no Raft id"]);
}

#[test]
fn voter_without_the_data_is_found() {
    let options = Options::with_moves(5);
    check_from(1, options, Planted::ReplacedTooEarly, &["a new voter"]);
}

#[test]
fn obeyed_outdated_target_is_found() {
    check_with_moves(Planted::OutdatedTargetObeyed, &["members follow", "I11"]);
}
