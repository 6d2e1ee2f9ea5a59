//! Components get what the hub gives them.

use tidemill_sdk::api::TaskCredentials;

use super::*;

#[tokio::test]
async fn function_gets_message_fields_and_snapshot_and_may_change_the_snapshot() {
    let body = "this.logger.child({}).info('run %d', snapshot.n); this.logger.debug('not shown');
                await this.emit('snapshot', {n: snapshot.n + 1}); await this.emit('updateSnapshot', {more: true});
                this.emit('raw-record', {}); return {data: [msg.data, msg.metadata.oihUid, cfg.x, cfg.nodeSettings]};";
    let input = json!({ "fields": { "x": "ü" }, "data": 1, "metadata": { "oihUid": "u" }, "state": { "n": 7 } });
    let expected = json!({
        "messages": [{ "data": [1, "u", "ü", {}], "metadata": {} }],
        "state": { "n": 8, "more": true },
        "error": null,
        "log": "INFO run 7\nTidemill: the event \"raw-record\" has no effect\n",
    });
    assert_eq!(once(body, input).await, expected);
}

#[tokio::test]
async fn connection_has_the_names_of_the_secrets_of_the_hub() {
    let site = Site::new(&[("f", "delete cfg.nodeSettings; return {data: cfg};")]);
    let host = site.host().await;
    let basic = TaskCredentials {
        username: "ada".into(),
        password: "p".into(),
        ..TaskCredentials::default()
    };
    let key = TaskCredentials {
        headers: [("accept".into(), "a".into()), ("x-key".into(), "k".into())].into(),
        secrets: vec!["k".into()],
        ..TaskCredentials::default()
    };
    for (credentials, expected) in [
        (
            basic,
            json!({ "username": "ada", "passphrase": "p", "password": "p" }),
        ),
        (key, json!({ "key": "k", "headerName": "x-key" })),
    ] {
        let mut task = task("a", "f", "flow");
        task.credentials = Some(credentials);
        assert_eq!(first(&complete(Arc::clone(&host), task).await), expected);
    }
}

#[tokio::test]
async fn component_gets_no_secret_that_is_bound_to_an_address() {
    let site = Site::new(&[("f", "return {data: cfg};")]);
    let mut task = task("a", "f", "flow");
    task.credentials = Some(TaskCredentials {
        base_url: "https://api.shop.example".into(),
        headers: [("authorization".into(), "Bearer t".into())].into(),
        ..TaskCredentials::default()
    });
    let outcome = complete(site.host().await, task).await.outcome;
    assert!(
        format!("{outcome:?}").contains("CONNECTION_HAS_BASE_URL"),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn connection_without_auth_does_not_replace_the_field_key() {
    let site = Site::new(&[("f", "delete cfg.nodeSettings; return {data: cfg};")]);
    let host = site.host().await;
    let fields = json!({ "key": "ORDER-7" });
    let mut task = task("a", "f", "flow");
    task.fields = fields.to_string().into();
    task.credentials = Some(TaskCredentials {
        base_url: "https://api.shop.example".into(),
        headers: [
            ("accept".into(), "a".into()),
            ("x-shop-key".into(), "b".into()),
        ]
        .into(),
        ..TaskCredentials::default()
    });
    assert_eq!(first(&complete(Arc::clone(&host), task).await), fields);
}

#[tokio::test]
async fn pause_of_a_rebound_doubles_up_to_ten_minutes() {
    let site = Site::new(&[("f", "this.emit('rebound', '429'); this.emit('end');")]);
    let host = site.host().await;
    for (rebounds, after_ms) in [(0, 15_000), (2, 60_000), (19, 600_000)] {
        let mut task = task("a", "f", "flow");
        task.rebounds = rebounds;
        let outcome = complete(Arc::clone(&host), task).await.outcome;
        assert!(
            matches!(&outcome, Some(Outcome::Rebound(rebound)) if rebound.after_ms == after_ms),
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn gateway_reads_earlier_steps_from_the_snapshot_service_and_chooses_targets() {
    let body = "const url = `${process.env.ELASTICIO_SNAPSHOTS_SERVICE_BASE_URL}/snapshots/flows/f/steps?flowExecId=1`;
        const get = (key) => new Promise((got) => require('http').get(url, {headers: {authorization: `Bearer ${key}`}}, got));
        if ((await get('wrong')).resume().statusCode !== 401) throw new Error('open to all');
        const {data} = await require('stream/consumers').json(await get(token.apiKey));
        this.emit('data', data.find((step) => step.stepId === cfg.rule.stepId).snapshot.action);";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    let input = |command: &str, step: &str| {
        let earlier = json!({ "data": { "action": { "command": command, "parameters": [step] } } });
        json!({ "fields": { "rule": { "stepId": "s" } }, "data": 1, "metadata": { "passthrough": { "s": earlier } },
                "targets": ["yes", "no"], "nodeSettings": { "logicGateway": true } })
    };
    for (command, targets) in [
        ("run-next-steps", json!(["yes"])),
        ("void", json!([])),
        ("run-next", Value::Null),
    ] {
        let result = run(&host, "f", input(command, "flow:yes")).await;
        assert_eq!(
            (data(&result), &result["messages"][0]["targets"]),
            (json!([1]), &targets)
        );
    }
    assert_eq!(
        run(&host, "f", input("run-next-steps", "other")).await["error"]["code"],
        "NO_SUCH_TARGET"
    );
}

#[tokio::test]
async fn node_settings_transform_with_the_ferryman_of_the_component_and_pass_messages_through() {
    let site = Site::new(&[("f", "return {data: msg.data + 'f'};")]);
    let ferryman =
        "exports.transform = (message, cfg) => ({data: message.data + cfg.customMapping});";
    site.write(
        "all/a/node_modules/@openintegrationhub/ferryman/index.js",
        ferryman,
    );
    let settings = json!({ "applyTransform": "both", "transformFunction": "1", "secondTransformFunction": "2", "passthrough": true });
    let result = run(
        &site.host().await,
        "f",
        json!({ "data": "d", "nodeSettings": settings }),
    )
    .await;
    assert_eq!(data(&result), json!(["d1f2"]));
    assert_eq!(
        result["messages"][0]["metadata"]["passthrough"]["try"]["data"],
        "d1f2"
    );
}

#[tokio::test]
async fn transform_that_fails_passes_no_message_on() {
    let site = Site::new(&[("f", "return {data: msg.data};")]);
    // Like the real one, this ferryman returns the message after an error. Its only valid expression is `$`.
    let ferryman = r#"exports.transform = (message, cfg) => /^\(\$; "(.*)"\)$/.exec(cfg.customMapping)?.[1] ?? message;"#;
    site.write(
        "all/a/node_modules/@openintegrationhub/ferryman/index.js",
        ferryman,
    );
    let host = site.host().await;
    for when in ["before", "after"] {
        let input = |mapping: &str| json!({ "data": "d", "nodeSettings": { "applyTransform": when, "transformFunction": mapping } });
        assert_eq!(data(&run(&host, "f", input("$")).await), json!(["d"]));
        let failed = run(&host, "f", input("$error()")).await;
        assert_eq!(failed["error"]["code"], "TRANSFORM_FAILED", "{failed:#}");
    }
}

#[tokio::test]
async fn damaged_function_is_reported_and_leaves_the_others_alone() {
    let site = Site::new(&[("good", "return {data: 1};"), ("gone", "")]);
    fs::remove_file(site.path("all/a/lib/gone.js")).expect("it exists");
    site.write("all/b/component.json", "{\"actions\": {},}");
    let [a, b] = &find(&[site.path("all")]).expect("both")[..] else {
        panic!("two components");
    };
    assert_eq!(
        a.problems(),
        ["the file \"./lib/gone.js\" of the function \"gone\" does not exist"]
    );
    assert!(b.problems()[0].contains("no valid JSON: trailing comma at line 1"));
    let host = site.host().await;
    assert_eq!(
        run(&host, "gone", json!({})).await["error"]["code"],
        "COMPONENT_NOT_LOADED"
    );
    assert_eq!(
        run(&host, "toString", json!({})).await["error"]["code"],
        "NO_SUCH_FUNCTION"
    );
    assert_eq!(data(&run(&host, "good", json!({})).await), json!([1]));
}

#[test]
fn component_has_the_name_of_its_folder_or_link_unless_that_is_taken() {
    let site = Site::new(&[]);
    std::os::unix::fs::symlink("a", site.path("all/5ca5c44c187c040010a9bb8b")).expect("a link");
    let names: Vec<String> = find(&[site.path("all")])
        .expect("found")
        .into_iter()
        .map(|one| one.name)
        .collect();
    assert_eq!(names, ["5ca5c44c187c040010a9bb8b", "a"]);
    assert!(find(&[site.path("all"), site.path("all/a")]).is_err());
    assert!(find(&[site.path("")]).is_err());
    site.add("http", &[]);
    assert!(
        find(&[site.path("all")])
            .expect_err("built in")
            .contains("rename")
    );
}

#[tokio::test]
async fn data_that_looks_like_a_command_chooses_no_targets() {
    let echo = async |data: Value| once("return msg.data;", json!({ "data": data })).await;
    for command in ["void", "run-next-steps"] {
        let result = echo(json!({ "command": command })).await;
        assert_eq!(result["error"]["code"], "NO_LOGIC_GATEWAY");
    }
    let order = json!({ "command": "open", "parameters": [1] });
    assert_eq!(data(&echo(order.clone()).await), json!([order]));
}

#[tokio::test]
async fn gateway_keeps_the_attachments_of_its_message() {
    let site = Site::new(&[("f", "")]);
    let manifest =
        json!({ "title": "Logic Gateway Component", "actions": { "f": { "main": "g.js" } } });
    site.write("all/a/component.json", &manifest.to_string());
    site.write(
        "all/a/g.js",
        "exports.process = () => ({command: 'run-next'});",
    );
    let mut message = tidemill_sdk::api::Message::from_json(&json!(1));
    message.attachments.insert("payload".into(), "file".into());
    let task = Task {
        input: vec![message.clone()],
        ..task("a", "f", "flow")
    };
    let completion = complete(site.host().await, task).await;
    let Some(Outcome::Success(success)) = &completion.outcome else {
        panic!("{completion:?}");
    };
    assert_eq!(success.messages[0].message.as_ref(), Some(&message));
}
