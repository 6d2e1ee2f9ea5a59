//! Tests of the report.

use tidemill_sdk::api::GetStatusResponse as Status;

use super::{super::notes::line, *};

fn member(id: u64, reachable: bool) -> Member {
    Member {
        id,
        voter: true,
        grpc: format!("host{id}:7450"),
        reachable,
        ..Member::default()
    }
}

fn seen(id: u32, leader: u64, applied: u64, committed: u64) -> PartitionStatus {
    PartitionStatus {
        id,
        leader,
        term: 7,
        applied_index: applied,
        committed_index: committed,
        ..PartitionStatus::default()
    }
}

fn of(node: u64, text: &str, remedy: &str) -> ClusterProblem {
    ClusterProblem {
        node,
        text: text.to_owned(),
        remedy: remedy.to_owned(),
        ..ClusterProblem::default()
    }
}

/// Two of three nodes answer. Node 2 leads both partitions, and node 1 is behind.
fn answers() -> Vec<Status> {
    let status = |node_id, partitions, own| Status {
        cluster: "c".to_owned(),
        origin: 5,
        node_id,
        version: "1.2.3".to_owned(),
        members: vec![member(1, true), member(2, true), member(3, false)],
        partitions,
        disk_free_bytes: 5 << 30,
        disk_bytes: 10 << 30,
        problems: vec![
            own,
            of(0, "node 3 does not answer the other nodes", "start it"),
        ],
        ..Status::default()
    };
    let behind = of(1, "partition 1 is behind", "wait");
    let full = ClusterProblem {
        urgent: true,
        ..of(2, "the disk is nearly full", "")
    };
    vec![
        status(1, vec![seen(0, 2, 5, 5), seen(1, 2, 100, 5_100)], behind),
        status(2, vec![seen(0, 2, 5, 5), seen(1, 2, 5_100, 5_100)], full),
    ]
}

fn silent() -> BTreeMap<String, String> {
    [("host3:7450".to_owned(), "refused".to_owned())].into()
}

fn report(answers: &Answers) -> Report<'_> {
    Report::new(answers, Timestamp(0)).expect("an answer")
}

#[test]
fn report_shows_all_nodes_and_leaders() {
    let answers = Answers::new(answers(), silent());
    let report = report(&answers);
    assert_eq!(report.title(), "cluster c: 2 of 3 nodes answer, level 0");
    assert_eq!(
        report.nodes().render(false),
        "\
NODE  ROLE   STATE        VERSION  DISK FREE        LAG   CLOCK     CERTIFICATE  ADDRESS
1     voter  answers      1.2.3    5.0 of 10.0 GiB  5000  +0.000 s               host1:7450
2     voter  answers      1.2.3    5.0 of 10.0 GiB  0     +0.000 s               host2:7450
3     voter  unreachable                                                         host3:7450
"
    );
    assert_eq!(
        report.partitions().render(false),
        "\
PARTITION    LEADER  TERM  COMMITTED
0 (catalog)  node 2  7     5
1            node 2  7     5100
"
    );
    let json = report.json();
    assert_eq!(json["partitions"][1]["leader"], 2);
    assert_eq!(json["partitions"][1]["replicas"][0]["lag"], 5_000);
    assert_eq!(json["members"][2]["reachable"], false);
    assert_eq!(json["problems"][0]["node"], 2);
}

#[test]
fn problems_of_all_nodes_are_listed_once_with_the_urgent_ones_first() {
    let answers = Answers::new(answers(), silent());
    let problems = report(&answers).problems();
    assert_eq!(
        problems.iter().map(line).collect::<Vec<_>>(),
        [
            "node 2: the disk is nearly full",
            "node 1: partition 1 is behind: wait",
            "node 3 does not answer the other nodes: start it",
            "node 3 at host3:7450 does not answer this command: refused",
        ]
    );
}

#[test]
fn node_that_contradicts_all_others_speaks_only_for_itself() {
    let mut all = answers();
    all.push(Status {
        node_id: 3,
        problems: vec![of(0, "partition 0 has no leader", "wait")],
        ..all[0].clone()
    });
    for status in &mut all[..2] {
        status.problems.clear();
    }
    let answers = Answers::new(all, BTreeMap::new());
    let problems = report(&answers).problems();
    assert_eq!(
        problems.iter().map(line).collect::<Vec<_>>(),
        ["node 3: partition 0 has no leader: wait"]
    );
}

#[test]
fn failing_elections_are_not_listed_if_an_old_copy_explains_them() {
    let named = |name: &str, text: &str| ClusterProblem {
        name: name.to_owned(),
        ..of(0, text, "")
    };
    let explained = named("elections_fail", "partition 1 has no leader: they fail");
    let other = named("elections_fail", "partition 12 has no leader: they fail");
    let cause = named("old_copy", "partition 1 has no leader: histories differ");
    let mut all = answers();
    all[0].problems = vec![explained, other.clone()];
    all[1].problems = vec![cause.clone()];
    let answers = Answers::new(all, BTreeMap::new());
    assert_eq!(report(&answers).problems(), [other, cause]);
}

#[test]
fn node_that_answers_late_needs_no_replacement() {
    let mut all = answers();
    for status in &mut all {
        let late = of(0, "node 2 does not answer the other nodes", "replace it");
        status.problems = vec![late];
    }
    let answers = Answers::new(all, BTreeMap::new());
    let problems = report(&answers).problems();
    assert_eq!(
        problems.iter().map(line).collect::<Vec<_>>(),
        [
            "node 2 answers the other nodes late, or not at all: look at its CPU and disk, and at the network between \
                 the nodes"
        ]
    );
}

#[test]
fn node_of_another_cluster_with_the_same_name_is_no_member() {
    let mut all = answers();
    all[0].node_id = 3;
    all.push(Status {
        cluster: "c".to_owned(),
        origin: 6,
        node_id: 1,
        members: vec![member(1, true)],
        // It has restored all partitions, and leads them.
        partitions: vec![seen(0, 1, 9_000, 9_000), seen(1, 1, 9_000, 9_000)],
        ..Status::default()
    });
    let answers = Answers::new(all, BTreeMap::new());
    let report = report(&answers);
    let nodes = report.nodes().render(false);
    assert!(nodes.contains("1     voter  another cluster"), "{nodes}");
    assert_eq!(report.leader(1), Some((2, 7)));
}

#[test]
fn restored_node_of_the_other_cluster_is_named() {
    let other_cluster = |node, text| ClusterProblem {
        name: "other_cluster".to_owned(),
        ..of(node, text, "")
    };
    let mut all = answers();
    all.push(Status {
        origin: 6,
        node_id: 1,
        problems: vec![
            other_cluster(1, "it was restored"),
            other_cluster(0, "node 2 belongs to another cluster"),
            of(1, "its disk is full", ""),
        ],
        ..Status::default()
    });
    let answers = Answers::new(all, BTreeMap::new());
    let mut lines: Vec<_> = report(&answers).problems().iter().map(line).collect();
    lines.retain(|text| text.contains("other cluster"));
    let expected = "node 1 of the other cluster, which is not shown here: it was restored";
    assert_eq!(lines, [expected]);
}

#[test]
fn node_that_was_removed_is_shown_as_no_member() {
    let mut all = answers();
    let removed = Status {
        node_id: 4,
        excluded: "it was removed".to_owned(),
        ..all[0].clone()
    };
    all.push(removed);
    let answers = Answers::new(all, silent());
    let nodes = report(&answers).nodes().render(false);
    assert!(nodes.contains("4     no member  answers"), "{nodes}");
    assert!(Report::new(&Answers::default(), Timestamp(0)).is_none());
}

#[test]
fn node_that_has_moved_is_not_shown_as_answering_at_its_old_address() {
    let silent = [("host2:7450".to_owned(), "refused".to_owned())].into();
    let answers = Answers::new(answers(), silent);
    let report = report(&answers);
    let nodes = report.nodes().render(false);
    assert!(nodes.contains("2     voter  answers elsewhere"), "{nodes}");
    let problem = report.problems().pop().expect("a problem");
    assert!(problem.remedy.contains("cluster add"), "{problem:?}");
}

#[test]
fn election_hides_no_commits() {
    let mut statuses = answers();
    for status in &mut statuses {
        status.partitions[1].committed_index = 0;
    }
    let answers = Answers::new(statuses, silent());
    assert_eq!(report(&answers).committed(1), 5_100);
}

#[test]
fn plan_shows_replicas_and_moves_which_are_no_lag() {
    let mut statuses = answers();
    for status in &mut statuses {
        (status.replicas, status.plan_version) = (3, 4);
        let moving = &mut status.partitions[1];
        moving.nodes = vec![1, 2, 4];
        (moving.joining, moving.leaving, moving.moving) = (vec![1], vec![3], true);
        status.partitions.push(PartitionStatus {
            nodes: vec![2, 3, 4],
            ..seen(2, 2, 9, 9)
        });
    }
    statuses[0].partitions[2] = PartitionStatus {
        absent: true,
        ..seen(2, 0, 0, 0)
    };
    statuses[1].partitions[1].move_waits_for = "node 1 is behind".to_owned();
    let answers = Answers::new(statuses, silent());
    let report = report(&answers);
    assert_eq!(
        report.nodes().render(false),
        "\
NODE  ROLE   STATE        REPLICAS  LEADS  VERSION  DISK FREE        LAG  CLOCK     CERTIFICATE  ADDRESS
1     voter  answers      1         0      1.2.3    5.0 of 10.0 GiB  0    +0.000 s               host1:7450
2     voter  answers      2         2      1.2.3    5.0 of 10.0 GiB  0    +0.000 s               host2:7450
3     voter  unreachable  1         0                                                            host3:7450
"
    );
    assert_eq!(
        report.partitions().render(false),
        "\
PARTITION    NODES      LEADER  TERM  COMMITTED  MOVE
0 (catalog)  all        node 2  7     5
1            2, 4, 3→1  node 2  7     5100       moving from node 3 to node 1: node 1 is behind
2            2, 3, 4    node 2  7     9
"
    );
    let json = report.json();
    assert_eq!(json["replicas"], 3);
    assert_eq!(json["partitions"][1]["leaving"], json!([3]));
    assert_eq!(json["partitions"][2]["replicas"][0]["node"], 2);
}

#[test]
fn cut_link_is_reported_once_with_both_nodes() {
    let mut all = answers();
    all.push(Status {
        node_id: 3,
        problems: Vec::new(),
        ..all[0].clone()
    });
    all[0].problems = vec![of(0, &unreachable_text(2), "start it")];
    all[1].problems = vec![of(0, &unreachable_text(1), "start it")];
    let answers = Answers::new(all, BTreeMap::new());
    let lines: Vec<_> = report(&answers).problems().iter().map(line).collect();
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(
        lines[0].starts_with("nodes 1 and 2 do not reach each other"),
        "{lines:?}"
    );
}

#[test]
fn network_is_not_blamed_when_hanging_disks_explain_the_silence() {
    let named = |name: &str, node, text: &str| ClusterProblem {
        name: name.to_owned(),
        ..of(node, text, "")
    };
    let names_with = |hanging: &[u64]| {
        let all = (1..=3).map(|node_id| {
            let mut problems = vec![match node_id {
                1 => named("no_leader", 1, "too few nodes answer"),
                _ => named("node_unreachable", 0, &unreachable_text(5 - node_id)),
            }];
            if hanging.contains(&node_id) {
                problems.push(named("disk_hangs", node_id, "the disk hangs"));
            }
            Status {
                node_id,
                problems,
                ..answers().remove(0)
            }
        });
        let all: Vec<_> = all.collect();
        let all = Answers::new(all, BTreeMap::new());
        let problems = report(&all).problems();
        let names = problems.into_iter().map(|problem| problem.name);
        names.collect::<Vec<_>>()
    };
    assert_eq!(names_with(&[2, 3]), ["disk_hangs", "disk_hangs"]);
    // One disk does not explain the loss of the majority.
    assert_eq!(
        names_with(&[3]),
        ["no_leader", "node_unreachable", "disk_hangs"]
    );
}

#[test]
fn little_free_space_is_shown_in_mib() {
    let status = Status {
        disk_free_bytes: 40 << 20,
        disk_bytes: 2 << 30,
        ..Status::default()
    };
    assert_eq!(disk(&status), "40 MiB of 2.0 GiB");
}

#[test]
fn clock_is_named_when_a_node_takes_valid_certificates_for_expired() {
    let named = |name: &str, text: &str| ClusterProblem {
        name: name.to_owned(),
        ..of(1, text, "renew")
    };
    let rejected = |why: &str| {
        let text = format!("it does not accept the certificate of node 2 ({why})");
        named("certificate_rejected", &text)
    };
    let reported = vec![
        named("certificate_ended", "its certificate has ended"),
        rejected("certificate expired"),
        rejected("UnknownIssuer"),
    ];
    let mut all = answers();
    all[0].problems.clone_from(&reported);
    all[1].problems.clear();
    for (status, days) in all.iter_mut().zip([300, 200]) {
        status.certificate_ends_at.get_or_insert_default().seconds = days * 24 * 60 * 60;
    }
    let answers = Answers::new(all, BTreeMap::new());
    let problems = report(&answers).problems();
    for (problem, evidence) in problems.iter().zip(["300 days left", "200 days left"]) {
        let ClusterProblem { text, remedy, .. } = problem;
        assert!(text.starts_with("its clock may be ahead: "), "{text}");
        assert!(text.contains(evidence), "{text}");
        assert!(remedy.starts_with("check both clocks"), "{remedy}");
    }
    assert_eq!(problems[2], reported[2]);

    let later = Report::new(&answers, Timestamp(301 * DAY_MICROS)).expect("an answer");
    assert_eq!(later.problems(), reported, "they have really expired");
}
