//! Tests the notes about names that may be misspelt.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn plan_names_the_roles_that_do_not_exist() {
    let cluster = Cluster::start(1).await;
    let node = "{id: a, componentId: wait, function: message, waitFor: {from: [{role: admin}, {role: acounting}]}}";
    let flow = cluster
        .apply(&format!("{{name: ask, graph: {{nodes: [{node}]}}}}"))
        .await
        .id;
    let publish = PublishFlowRequest {
        flow: flow.clone(),
        ..PublishFlowRequest::default()
    };
    cluster
        .flows()
        .publish_flow(publish)
        .await
        .expect("published");
    let check = DeployFlowRequest {
        flow,
        version: 1,
        check_only: true,
        ..DeployFlowRequest::default()
    };
    let plan = cluster.flows().deploy_flow(check).await.expect("checked");
    let note = "it asks for answers from roles that do not exist: acounting";
    assert_eq!(plan.into_inner().notes, [note]);
    cluster.running.drain().await;
}
