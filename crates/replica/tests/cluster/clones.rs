//! Two processes with the id and the data of one node.

use std::time::Duration;

use tidemill_proto::peer::v1::{VoteRequest, peer_service_client::PeerServiceClient};
use tidemill_replica::{PeerIdentity, SnapshotPolicy};
use tokio::time::{sleep, timeout};
use tonic::{Code, transport::Endpoint};

use crate::{
    identity::write,
    node::{CLUSTER, Node, PATIENCE, cluster, stop},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_learns_what_it_is_and_the_original_keeps_working() {
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    write(&nodes, 1).await;
    let mut clone = Node::new(2, SnapshotPolicy::default()).await;
    clone.stop().await;
    nodes[1].stop().await;
    clone.restore(nodes[1].back_up().await);
    nodes[1].start().await;
    clone.start().await;
    let why = timeout(PATIENCE, clone.replica().excluded()).await;
    let why = why.expect("the clone is rejected");
    assert!(why.contains("is a clone of node 2"), "{why}");

    // Now a majority needs the original.
    nodes[0].stop().await;
    write(&nodes, 2).await;
    assert_eq!(nodes[1].replica().exclusion(), None);
    nodes.push(clone);
    stop(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn candidate_is_rejected_only_after_its_address_has_answered_as_another_process() {
    const CLONE: u64 = u64::MAX;
    let mut nodes = cluster(1, SnapshotPolicy::default()).await;
    let identity = PeerIdentity::new(CLUSTER, nodes[1].id, nodes[1].replica().directory_id());
    let identity = identity.expect("ASCII");
    let voter = Endpoint::from_shared(format!("http://{}", nodes[0].member().peer));
    let voter = voter.expect("an address").connect_lazy();
    // The request is empty, so a candidate that is admitted gets `InvalidArgument`.
    let vote = async |process| {
        let identity = identity.clone().in_process(process);
        let mut client = PeerServiceClient::with_interceptor(voter.clone(), identity);
        let answer = client.vote(VoteRequest::default()).await;
        answer.expect_err("no vote").code()
    };
    let rejected = async {
        while vote(CLONE).await != Code::FailedPrecondition {
            sleep(Duration::from_millis(5)).await; // between two checks
        }
    };
    timeout(PATIENCE, rejected).await.expect("in time");
    assert_eq!(vote(0).await, Code::InvalidArgument, "an older release");
    nodes[1].stop().await;
    assert_eq!(vote(CLONE).await, Code::FailedPrecondition);
    assert_eq!(vote(CLONE - 1).await, Code::InvalidArgument, "it has moved");
    stop(&mut nodes).await;
}
