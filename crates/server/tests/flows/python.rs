//! Tests what a worker for Python code needs: the code itself, logs and node states.

use tidemill_proto::v1::code_service_client::CodeServiceClient;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn worker_fetches_python_code_and_returns_its_log_and_state() {
    let cluster = Cluster::start(1).await;
    let mut worker = cluster.worker(1, 0).await;
    let fields = "{file: a.py, source: pass}";
    let node = format!("{{id: a, componentId: python, function: workflow, fields: {fields}}}");
    let flow = format!("{{name: code, graph: {{nodes: [{node}]}}}}");
    cluster.activate(&flow).await;
    let started = cluster.run("code", "").await;
    let task = worker.task().await;
    assert!(task.fields.starts_with(b"{\"code\":\""), "{task:?}");
    let fetch = GetTaskFieldsRequest {
        task_id: task.id.clone(),
    };
    let mut client = WorkerServiceClient::new(cluster.channel.clone());
    let answer = client.get_task_fields(fetch.clone()).await;
    let fields = answer.expect("the task runs").into_inner().fields;
    assert_eq!(fields, r#"{"file":"a.py","source":"pass"}"#);

    let state = Bytes::from_static(br#"{"n":1}"#);
    let completion = Completion {
        task_id: task.id,
        outcome: Some(completion::Outcome::Success(Success {
            node_state: Some(state.clone()),
            ..Success::default()
        })),
        log: "hello".into(),
    };
    let result = worker.complete(completion).await;
    assert_eq!(result.status(), CompletionStatus::Accepted);
    let late = client.get_task_fields(fetch).await.expect_err("it is done");
    assert!(late.message().starts_with("task_id: "), "{late:?}");

    let list = ListStepsRequest {
        execution_id: started.execution_id.clone(),
        with_logs: true,
        ..ListStepsRequest::default()
    };
    let answer = cluster.executions().list_steps(list).await;
    let steps = answer.expect("listed").into_inner().steps;
    assert_eq!(steps[0].attempts[0].log, "hello");
    let get = GetNodeStateRequest {
        flow: "code".into(),
        node: "a".into(),
    };
    let answer = cluster.flows().get_node_state(get).await;
    let found = answer.expect("read").into_inner();
    assert_eq!(
        (found.state, found.execution_id),
        (state, started.execution_id)
    );
    cluster.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn push_starts_only_code_that_the_worker_can_load_and_otherwise_leaves_nothing() {
    let cluster = Cluster::start(1).await;
    let mut worker = cluster.worker(4, 0).await;
    let client = CodeServiceClient::new(cluster.channel.clone());
    let request = PushCodeRequest {
        flow: "signup".into(),
        request_id: "push".into(),
        file: "signup.py".into(),
        source: "def workflow(_request, settings):\n    return settings[\"region\"]".into(),
        ..PushCodeRequest::default()
    };
    let get = GetFlowRequest {
        flow: "signup".into(),
    };
    let broken = StepError {
        code: "PYTHON_LOAD".into(),
        message: "no module httpx".into(),
        fatal: true,
        ..StepError::default()
    };
    for outcome in [
        completion::Outcome::Error(broken),
        completion::Outcome::Success(Success::default()),
    ] {
        let is_loaded = matches!(outcome, completion::Outcome::Success(_));
        let mut sender = client.clone();
        let push = sender.push_code(request.clone());
        let load = async {
            let task = worker.task().await;
            assert!(task.input[0].headers.contains_key("x-tidemill-install"));
            assert_eq!((task.flow_version, &task.settings), (0, &None));
            let found = cluster.flows().get_flow(get.clone()).await;
            assert_eq!(found.expect_err("not created yet").code(), Code::NotFound);
            let completion = Completion {
                task_id: task.id,
                outcome: Some(outcome),
                ..Completion::default()
            };
            worker.complete(completion).await
        };
        let (pushed, _) = tokio::join!(push, load);
        if !is_loaded {
            let error = pushed.expect_err("not loaded");
            assert!(error.message().contains("no module httpx"), "{error:?}");
            let found = cluster.flows().get_flow(get.clone()).await;
            assert_eq!(found.expect_err("nothing is left").code(), Code::NotFound);
            continue;
        }
        let pushed = pushed.expect("pushed").into_inner();
        let flow = pushed.flow.clone().expect("a flow");
        assert_eq!(
            (flow.status(), flow.active_version),
            (FlowStatus::Active, 1)
        );
        assert!(pushed.address.ends_with("/hook/signup"), "{pushed:?}");
        assert_eq!(pushed.missing_settings, ["region"]);
    }
    // The same request again needs no worker.
    let again = client.clone().push_code(request.clone()).await;
    assert_eq!(again.expect("pushed").into_inner().version, 1);
    let other = PushCodeRequest {
        source: "def workflow(): ...".into(),
        ..request
    };
    let error = client.clone().push_code(other).await.expect_err("reused");
    assert!(error.message().contains("request id"), "{error:?}");
    cluster.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_push_does_not_undo_a_stop() {
    let cluster = Cluster::start(1).await;
    let mut worker = cluster.worker(4, 0).await;
    let mut client = CodeServiceClient::new(cluster.channel.clone());
    for (number, is_stopped) in [(1, false), (2, true), (2, true), (2, false)] {
        let push = client.push_code(PushCodeRequest {
            flow: "signup".into(),
            file: "signup.py".into(),
            source: format!("def workflow(settings): return {number}"),
            ..PushCodeRequest::default()
        });
        let load = async {
            let task = worker.task().await;
            if is_stopped {
                // The second time, the flow is inactive before and after this.
                let start = StartFlowRequest {
                    flow: "signup".into(),
                    ..StartFlowRequest::default()
                };
                cluster.flows().start_flow(start).await.expect("started");
                let stop = StopFlowRequest {
                    flow: "signup".into(),
                    ..StopFlowRequest::default()
                };
                cluster.flows().stop_flow(stop).await.expect("stopped");
            }
            let completion = Completion {
                task_id: task.id,
                outcome: Some(completion::Outcome::Success(Success::default())),
                ..Completion::default()
            };
            worker.complete(completion).await
        };
        match tokio::join!(push, load).0 {
            Ok(pushed) => assert_eq!((pushed.get_ref().version, is_stopped), (number, false)),
            Err(error) => assert!(
                is_stopped && error.message().contains("stopped or deleted the flow"),
                "{error:?}"
            ),
        }
    }
    cluster.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn push_without_a_worker_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let mut client = CodeServiceClient::new(cluster.channel.clone());
    let request = PushCodeRequest {
        flow: "signup".into(),
        file: "signup.py".into(),
        source: "def workflow(_request, settings): ...".into(),
        ..PushCodeRequest::default()
    };
    let error = client.push_code(request).await.expect_err("no worker");
    assert!(error.message().contains("python/workflow"), "{error:?}");
    let list = cluster
        .flows()
        .list_flows(ListFlowsRequest::default())
        .await;
    assert_eq!(list.expect("listed").into_inner().flows, []);
    cluster.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_of_a_deployment_names_the_settings_that_nobody_has_set() {
    let cluster = Cluster::start(1).await;
    let region = CodeSetting {
        value: "1".into(),
        ..CodeSetting::default()
    };
    for (settings, missing) in [(None, "key, region"), (Some(region), "key")] {
        let push = PushCodeRequest {
            flow: "signup".into(),
            file: "signup.py".into(),
            source: "def workflow(settings): return settings['region'] + settings['key']".into(),
            settings: settings
                .into_iter()
                .map(|one| ("region".into(), one))
                .collect(),
            no_start: true,
            ..PushCodeRequest::default()
        };
        let mut client = CodeServiceClient::new(cluster.channel.clone());
        client.push_code(push).await.expect("pushed");
        let check = DeployFlowRequest {
            flow: "signup".into(),
            version: 1,
            without_workers: true,
            check_only: true,
            ..DeployFlowRequest::default()
        };
        let plan = cluster.flows().deploy_flow(check).await.expect("checked");
        let note = format!("the code reads settings that nobody has set in default: {missing}");
        assert_eq!(plan.into_inner().notes, [note]);
    }
    cluster.running.drain().await;
}
