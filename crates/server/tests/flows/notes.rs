//! Tests the notes about names that may be misspelt.

use tidemill_proto::v1::resource_service_client::ResourceServiceClient;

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

#[tokio::test(flavor = "multi_thread")]
async fn alert_gets_a_note_if_no_flow_has_its_labels() {
    let cluster = Cluster::start(1).await;
    let graph = "{nodes: [{id: a, componentId: log, function: write}]}";
    cluster
        .apply(&format!(
            "{{name: orders, labels: {{team: sales}}, graph: {graph}}}"
        ))
        .await;
    for (team, notes) in [("sales", 0), ("sails", 1)] {
        let alert = Alert {
            flows: [("team".to_owned(), team.to_owned())].into(),
            start: "orders".into(),
            ..Alert::default()
        };
        let resource = Resource {
            name: team.into(),
            spec: Some(alert.into()),
            ..Resource::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(resource),
            ..ApplyResourceRequest::default()
        };
        let mut client = ResourceServiceClient::new(cluster.channel.clone());
        let answer = client.apply_resource(request).await.expect("applied");
        assert_eq!(answer.into_inner().notes.len(), notes, "{team}");
    }
    cluster.running.drain().await;
}
