//! Commands that wait for moves of replicas.

use std::sync::{Arc, Mutex};

use tidemill_sdk::api::*;

use crate::{
    ends, err, out, parse,
    server::{Methods, Server},
    tidemill,
};

const MOVE: [&str; 7] = ["cluster", "move", "1", "--from", "3", "--to", "4"];

/// The next answers to `GetStatus`. The last one repeats.
type Script = Arc<Mutex<Vec<GetStatusResponse>>>;

fn settled(plan_version: u64, third: u64) -> GetStatusResponse {
    GetStatusResponse {
        node_id: 1,
        replicas: 3,
        plan_version,
        partitions: vec![PartitionStatus {
            id: 1,
            nodes: vec![1, 2, third],
            ..PartitionStatus::default()
        }],
        ..GetStatusResponse::default()
    }
}

fn moving() -> GetStatusResponse {
    let mut status = settled(2, 4);
    let partition = &mut status.partitions[0];
    (partition.leaving, partition.joining, partition.moving) = (vec![3], vec![4], true);
    status
}

fn node(mut script: Vec<GetStatusResponse>) -> Server {
    // The client asks once when it connects.
    script.insert(0, settled(1, 3));
    let methods = Methods::new(Script::new(Mutex::new(script)))
        .on(|script: Script, _: GetStatusRequest| async move {
            let mut script = script.lock().unwrap();
            Ok(match script.len() {
                1 => script[0].clone(),
                _ => script.remove(0),
            })
        })
        .on(|_: Script, _: AddMemberRequest| async { Ok(AddMemberResponse {}) })
        .on(|_: Script, _: SetReplicasRequest| async {
            Ok(SetReplicasResponse { plan_version: 2 })
        })
        .on(|_: Script, _: MoveReplicaRequest| async {
            Ok(MoveReplicaResponse { plan_version: 2 })
        });
    Server::start(methods)
}

#[test]
fn move_ignores_an_older_plan_and_waits_for_its_end() {
    let node = node(vec![settled(1, 3), moving(), settled(3, 4)]);
    let output = tidemill(&node.endpoint(), &MOVE);
    ends(&output, 0);
    assert_eq!(
        err(&output),
        "partition 1: moving from node 3 to node 4\npartition 1: on nodes 1, 2, 4\n"
    );
    assert_eq!(
        out(&output),
        "partition 1 is on node 4, and not on node 3\n"
    );
}

#[test]
fn add_names_the_next_step_only_if_the_cluster_has_a_plan() {
    for (status, has_plan) in [(settled(1, 3), true), (GetStatusResponse::default(), false)] {
        let node = node(vec![status]);
        let add = ["cluster", "add", "4", "--peer=a:1", "--grpc=a:2"];
        let output = tidemill(&node.endpoint(), &add);
        ends(&output, 0);
        assert_eq!(err(&output).contains("cluster replicas"), has_plan);
    }
}

#[test]
fn move_fails_when_it_is_cancelled() {
    let node = node(vec![settled(4, 3)]);
    let output = tidemill(&node.endpoint(), &MOVE);
    ends(&output, 1);
    assert!(err(&output).contains("PLAN_CHANGED"), "{}", err(&output));
}

#[test]
fn replicas_waits_only_as_long_as_the_user_wants() {
    let node = node(vec![moving()]);
    let replicas = |option| {
        tidemill(
            &node.endpoint(),
            &["cluster", "replicas", "3", "--output=json", option],
        )
    };
    assert_eq!(parse(&replicas("--no-wait"))["moved"], false);
    let output = replicas("--timeout=3s");
    ends(&output, 1);
    assert!(err(&output).contains("STILL_MOVING"), "{}", err(&output));
}
