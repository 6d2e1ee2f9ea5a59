use tidemill_core::memory::MemoryRows;
use tidemill_node::build_id::build_id;
use tidemill_replica::Stall;
use tidemill_rows::{
    Hash, Mutation, Stored as _,
    table::{QuarantineRow, quarantine_key},
};
use tidemill_store::Space;
use tidemill_types::ExecutionId;

use super::{
    stored::{run_until, set_aside},
    *,
};

#[test]
fn wrong_clock_is_reported_once_with_its_cause() {
    let check = |is_wrong, jumped, differs| {
        let (kind, text) = check_clock(is_wrong, jumped, differs).expect("a problem");
        (kind.problem().name, text)
    };
    assert_eq!(check_clock(false, 0.2, -0.9), None);
    let (name, text) = check(false, 7_200.0, 7_200.0);
    assert_eq!(name, "clock_jumped");
    assert!(text.ends_with("has jumped ahead by 2h"), "{text}");
    let (_, text) = check(false, -11.0, -11.0);
    assert!(text.ends_with("has jumped back by 11s"), "{text}");
    let (name, text) = check(false, 0.0, -2.5);
    assert_eq!(name, "clock_differs");
    assert_eq!(text, "its clock differs from the others by -2.5 s");
    assert_eq!(check(true, 60.0, 60.0).0, "clock_wrong");
}

#[test]
fn partition_is_not_called_ahead_of_a_clock_that_was_corrected() {
    let check = |is_wrong, jumped| check_time(PartitionId(1), is_wrong, jumped, 1_800.0);
    let is_ahead_by = |text: Option<String>, by: &str| text.is_some_and(|text| text.contains(by));
    assert!(is_ahead_by(check(false, 0.0), "is 30m ahead"));
    // The node does not follow the correction yet.
    assert_eq!(check(false, 1_830.0), None);
    assert!(is_ahead_by(check(false, 600.0), "is 20m ahead"));
    // A jump back and a clock that most nodes contradict are no corrections.
    assert!(is_ahead_by(check(false, -600.0), "is 30m ahead"));
    assert!(is_ahead_by(check(true, 1_830.0), "is 30m ahead"));
}

#[test]
fn partition_needs_a_leader_that_makes_progress() {
    let mut stats = GroupStats {
        outdated: Some("node 2 has an old copy".to_owned()),
        ..GroupStats::default()
    };
    let (kind, text) = check_leader(&stats).expect("no leader");
    assert_eq!(kind, Kind::OldCopy);
    assert_eq!(text, "partition 0 has no leader: node 2 has an old copy");
    stats.outdated = None;
    for (is_leaderless, expected) in [(false, Kind::Electing), (true, Kind::ElectionsFail)] {
        stats.is_leaderless = is_leaderless;
        let (kind, _) = check_leader(&stats).expect("no leader");
        assert_eq!(kind, expected);
    }
    stats.leader = Some(NodeId(1));
    assert_eq!(check_leader(&stats), None);
    for (lasts, is_problem) in [(STALLED_AFTER / 2, false), (STALLED_AFTER, true)] {
        let reason = "no space".to_owned();
        stats.stall = Some(Stall { lasts, reason });
        let found = check_leader(&stats).map(|(kind, _)| kind);
        assert_eq!(found, is_problem.then_some(Kind::Stalled));
    }
    stats.fault = Some("damaged".to_owned());
    assert_eq!(check_leader(&stats), None, "the caller has reported it");
}

#[test]
fn work_that_is_set_aside_is_named_until_another_build_runs() {
    let id = PartitionId(2);
    let mut rows = MemoryRows::default();
    let row = |build: &str, number: u8| {
        let execution = ExecutionId([number; 16]);
        let row = QuarantineRow {
            build: build.to_owned(),
            execution: (number > 0).then_some(execution),
            ..QuarantineRow::default()
        };
        let key = quarantine_key(id, Hash([number; 32]));
        (
            execution,
            Mutation::Put {
                key,
                value: row.to_bytes(),
            },
        )
    };
    // A quarantined command, and the work of another build.
    rows.apply(&[row(build_id(), 0).1, row("another", 1).1]);
    assert_eq!(set_aside(id, &rows), None);
    for number in 2..9 {
        rows.apply(&[row(build_id(), number).1]);
    }
    let text = set_aside(id, &rows).expect("a problem");
    assert!(text.contains(&row("", 2).0.to_string()), "{text}");
    assert!(text.contains(" and 2 more"), "{text}");
}

#[tokio::test]
async fn search_of_rows_blocks_no_async_thread_and_ends_when_the_disk_hangs() {
    let turns = Turns::default();
    let (begin, begun) = tokio::sync::oneshot::channel::<()>();
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let search = move || {
        drop(begin);
        released.blocking_recv()
    };
    let hang = async { begun.await.unwrap_or_default() };
    assert!(run_until(hang, &turns, search).await.is_none());
    drop(release);
    assert_eq!(
        run_until(std::future::pending(), &turns, || 1).await,
        Some(1)
    );
}

#[test]
fn problem_says_what_to_do_next() {
    let problem = ClusterProblem {
        text: "its certificate has ended".to_owned(),
        ..Kind::CertificateEnds.problem()
    };
    let sentence = sentence(&problem);
    let expected = "its certificate has ended: run `tidemill cert renew`";
    assert!(sentence.starts_with(expected), "{sentence}");
}

#[test]
fn scarce_disk_is_reported_before_it_is_nearly_full() {
    let kind = |scarce, low, rejects_entries| {
        let space = Space {
            free: 1 << 29,
            usable: 1 << 29,
            size: 1 << 34,
            reserve: 1 << 28,
            scarce,
            near_reserve: low,
            low,
            tight: false,
            critical: false,
            scarce_inodes: None,
        };
        disk::check(space, rejects_entries, &[]).map(|(kind, _)| kind)
    };
    assert_eq!(kind(false, false, false), None);
    assert_eq!(kind(true, false, false), Some(Kind::DiskScarce));
    assert_eq!(kind(true, true, false), Some(Kind::DiskLow));
    assert_eq!(kind(true, false, true), Some(Kind::DiskLow));
}

#[test]
fn full_disk_names_the_space_for_unflushed_data() {
    let space = Space {
        free: 40 << 20,
        usable: 30 << 20,
        size: 1 << 34,
        reserve: 32 << 20,
        scarce: true,
        near_reserve: true,
        low: true,
        tight: false,
        critical: false,
        scarce_inodes: None,
    };
    let (_, text) = disk::check(space, false, &[]).expect("a problem");
    assert!(text.contains("10 MiB of them are needed"), "{text}");
}

#[test]
fn two_voters_are_reported_for_the_cluster_or_its_partitions() {
    assert_eq!(membership::two_voters(&[1, 1]), None);
    assert_eq!(membership::two_voters(&[5, 3]), None);
    for (voters, what) in [
        ([2, 2, 2], "the cluster has"),
        ([3, 3, 2], "partition 2 has"),
        ([3, 2, 2], "the partitions 1, 2 have"),
    ] {
        let text = membership::two_voters(&voters).expect("a problem");
        assert!(text.starts_with(what), "{text}");
    }
}

#[test]
fn missing_nodes_and_stopped_replicas_are_named_when_no_majority_is_left() {
    let voters = [1, 2, 3].map(NodeId);
    let lacking = |missing: &[NodeId], stopped: u64| {
        let has_stopped = |node| node == NodeId(stopped);
        election::lacking(PartitionId(1), &voters, missing, has_stopped, |_| false)
    };
    assert_eq!(lacking(&[], 3), None);
    assert_eq!(lacking(&[NodeId(3), NodeId(4)], 3), None);
    let (kind, text) = lacking(&[NodeId(2)], 3).expect("no majority");
    assert_eq!(kind, Kind::TooFewReplicas);
    let why = "(node 2 is missing, the replica on node 3 has stopped)";
    assert!(text.ends_with(why), "{text}");
}

#[test]
fn hanging_disks_are_named_first_and_not_called_stopped_replicas() {
    let voters = [1, 2, 3].map(NodeId);
    let lacking = |id, missing: &[NodeId], hanging: &[u64]| {
        let hangs = |node: NodeId| hanging.contains(&node.0);
        election::lacking(PartitionId(id), &voters, missing, hangs, hangs)
    };
    assert_eq!(lacking(0, &[], &[3]), None);
    let (kind, text) = lacking(0, &[], &[2, 3]).expect("no majority");
    assert_eq!(kind, Kind::DisksBlockElection);
    let cause = "the disks of the nodes 2 and 3 hang, so";
    assert!(text.starts_with(cause), "{text}");
    assert_eq!(lacking(1, &[], &[2, 3]), Some((kind, text)));
    let (_, text) = lacking(0, &[NodeId(2)], &[3]).expect("no majority");
    let cause = "the disk of node 3 hangs, node 2 is missing, so";
    assert!(text.starts_with(cause), "{text}");
}

#[test]
fn stopped_partition_gets_one_advice() {
    let old = "it is an old copy; see \"Start from copies of disks\" in docs/operations.md";
    for (why, end) in [(old, old), ("a file is cut", "\"A damaged store\")")] {
        let mut found = Found {
            node: 1,
            problems: Vec::new(),
        };
        add_fault(&mut found, PartitionId(1), Some(why.to_owned()));
        let text = sentence(&found.problems[0]);
        assert!(text.ends_with(end), "{text}");
    }
}

#[test]
fn node_is_not_ready_when_only_others_can_call_the_leader_of_the_catalog() {
    let problem = |leader: Option<u64>, others_reach| {
        let mut found = Found {
            node: 1,
            problems: Vec::new(),
        };
        add_silent(&mut found, NodeId(3), leader.map(NodeId), others_reach);
        assert_eq!(found.problems.len(), 1);
        found.problems.remove(0)
    };
    let cut_off = problem(Some(3), true);
    assert!(cut_off.not_ready && cut_off.node == 1);
    assert!(cut_off.text.starts_with("this node cannot call node 3"));
    // The leader has died, an election runs, or a follower restarts.
    for (leader, others_reach) in [(Some(3), false), (None, true), (Some(2), true)] {
        let silent = problem(leader, others_reach);
        assert_eq!(silent.name, "node_unreachable");
        assert!(!silent.not_ready);
        // A node that others reach needs no replacement.
        assert_eq!(silent.remedy.contains("replace"), !others_reach);
        assert_eq!(silent.text.contains("cannot call node 3"), others_reach);
        assert_eq!(silent.node, u64::from(others_reach));
    }
}

#[test]
fn restored_node_advises_another_restore_only_while_a_program_answers() {
    assert!(held_text(true).contains("--foreign-address"));
    assert!(held_text(false).ends_with("when the old cluster has ended"));
}

#[test]
fn certificate_is_urgent_only_after_its_end() {
    let is_urgent = |left| check_certificate(left).map(|(kind, _)| kind.problem().urgent);
    assert_eq!(is_urgent(-1), Some(true));
    assert_eq!(is_urgent(0), Some(false));
    assert_eq!(is_urgent((WARNING_DAYS + 1) * DAY_MICROS), None);
}
