//! Habits of real components that would lose data or show secrets.

use tidemill_sdk::api::TaskCredentials;

use super::*;

#[tokio::test]
async fn step_waits_for_work_that_the_function_has_not_awaited() {
    // Node does not list the work of zlib among its active resources.
    let late = "setTimeout(() => require('zlib').gzip('x'.repeat(1e7), () => this.emit('data', {data: 2})), 50);";
    assert_eq!(data(&once(late, json!({})).await), json!([2]));
    let after_end = "this.emit('data', {data: 1}); this.emit('end'); setTimeout(() => this.emit('data', {data: 2}), 50);";
    assert_eq!(data(&once(after_end, json!({})).await), json!([1, 2]));
}

#[tokio::test]
async fn step_waits_for_a_slow_request_after_its_first_message() {
    let body = "const http = require('http'); this.emit('data', {data: 1});
        const api = http.createServer((_, answer) => setTimeout(() => answer.end(), 1500));
        api.listen(0, '127.0.0.1', () => http.get(`http://127.0.0.1:${api.address().port}`, {agent: false},
            (answer) => answer.resume().on('end', () => this.emit('data', {data: 2}))));
        await require('events').once(api, 'request'); api.unref();";
    assert_eq!(data(&once(body, json!({})).await), json!([1, 2]));
}

#[tokio::test]
async fn forgotten_timer_delays_a_step_and_its_messages_are_reported_as_lost() {
    let body = "if (global.go) go(); else setInterval(() => {}, 1e6);
        new Promise((go) => global.go = go).then(() => this.emit('data', {data: 'late'})); this.emit('data', {data: 1});";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    let result = run(&host, "f", json!({})).await;
    assert!(log(&result).contains("left timers"), "{result}");
    let result = run(&host, "f", json!({})).await;
    assert_eq!(data(&result), json!([1]));
    assert!(
        log(&result).contains("after its end; this is lost"),
        "{result}"
    );
}

#[tokio::test]
async fn step_waits_for_work_in_a_pool_that_an_earlier_step_has_opened() {
    // Like a socket, the interval gives no sign of the work that waits for it.
    let body = "global.queue ??= (setInterval(() => queue.shift()?.(), 60), []);
        this.emit('data', {data: 0});
        for (const data of [1, 2, 3]) queue.push(require('async_hooks').AsyncResource.bind(() => this.emit('data', {data})));";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    for _ in 0..2 {
        assert_eq!(data(&run(&host, "f", json!({})).await), json!([0, 1, 2, 3]));
    }
}

#[tokio::test]
async fn promise_that_never_settles_fails_the_step_unless_it_has_emitted_end() {
    let body = "this.emit('data', {data: 1}); if (cfg.ends) this.emit('end'); await new Promise(() => {});";
    assert_eq!(
        data(&once(body, json!({ "fields": { "ends": true } })).await),
        json!([1])
    );
    assert_eq!(
        once(body, json!({})).await["error"]["code"],
        "COMPONENT_ERROR"
    );
}

#[tokio::test]
async fn message_is_copied_when_it_is_emitted() {
    let body = "const metadata = {}; for (const n of [1, 2]) { metadata.recordUid = n; this.emit('data', {data: n, metadata}); }";
    let expected = [1, 2].map(|n| json!({ "data": n, "metadata": { "recordUid": n } }));
    assert_eq!(once(body, json!({})).await["messages"], json!(expected));
}

#[tokio::test]
async fn message_without_data_is_its_body_or_the_whole_object() {
    let body = "this.emit('data', {body: {old: msg.body.n}}); this.emit('data', {name: 'Ada'});
                this.emit('data', {metadata: {}}); msg.body = 5; this.emit('data', msg); return {data: 'returned'};";
    let result = once(body, json!({ "data": { "n": 1 } })).await;
    assert_eq!(
        data(&result),
        json!([{ "old": 1 }, { "name": "Ada" }, null, 5, "returned"])
    );
}

#[tokio::test]
async fn step_that_prints_an_error_and_gives_nothing_is_marked() {
    let result = once("console.log('ERROR: no access');", json!({})).await;
    assert_eq!(data(&result), json!([]));
    assert!(
        log(&result).starts_with("ERROR: no access\nTidemill: the function has printed ERROR"),
        "{result}"
    );
}

#[tokio::test]
async fn error_after_data_fails_the_whole_step() {
    let body = "this.emit('data', {data: 1}); this.emit('snapshot', {n: 2}); this.emit('error', new Error('no'));";
    let result = once(body, json!({ "state": { "n": 1 } })).await;
    assert_eq!(
        result["error"],
        json!({ "code": "COMPONENT_ERROR", "message": "no", "fatal": false })
    );
    assert_eq!(
        (&result["messages"], &result["state"]),
        (&json!([]), &json!({ "n": 1 }))
    );
}

#[tokio::test]
async fn too_many_or_too_large_messages_fail_the_step_for_good() {
    let site = Site::new(&[(
        "f",
        "for (let n = 0; n < cfg.count; n++) this.emit('data', {data: 'x'.repeat(cfg.size)});",
    )]);
    let host = site.host().await;
    let input = |count: u32, size: u32| json!({ "fields": { "count": count, "size": size } });
    let most = run(&host, "f", input(10_000, 1)).await;
    assert_eq!(data(&most).as_array().map(Vec::len), Some(10_000));
    for input in [input(10_001, 1), input(17, 1 << 20)] {
        let error = &run(&host, "f", input).await["error"];
        assert_eq!(
            (&error["code"], &error["fatal"]),
            (&json!("TOO_MANY_MESSAGES"), &json!(true))
        );
    }
}

#[tokio::test]
async fn too_large_snapshot_fails_the_step_for_good() {
    let body = "this.emit('snapshot', {all: Array(100000).fill({})});";
    let error = &once(body, json!({})).await["error"];
    assert_eq!(
        (&error["code"], &error["fatal"]),
        (&json!("COMPONENT_LIMIT"), &json!(true))
    );
}

fn connected(function: &str, flow: &str, connection: &str, token: &str) -> Task {
    let credentials = TaskCredentials {
        connection: connection.to_owned(),
        headers: [
            ("accept", "text/plain".to_owned()),
            ("authorization", format!("Bearer {token}")),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into(),
        ..TaskCredentials::default()
    };
    Task {
        credentials: Some(credentials),
        ..task("a", function, flow)
    }
}

#[tokio::test]
async fn log_and_error_hide_the_secrets_of_connection_and_fields() {
    let site = Site::new(&[(
        "f",
        "console.log(cfg); throw new Error(`refused ${cfg.accessToken}`);",
    )]);
    let mut task = connected("f", "flow", "shop", "hidden-token");
    task.fields = json!({ "shop": "visible-name", "login": { "apiKey": "hidden-field" } })
        .to_string()
        .into();
    let shown = format!("{:?}", complete(site.host().await, task).await);
    assert!(!shown.contains("hidden"), "{shown}");
    for part in [
        "visible-name",
        "accessToken: '***'",
        "message: \"refused ***\"",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
}

#[tokio::test]
async fn fields_cannot_confirm_a_part_of_the_secret_of_a_connection() {
    let site = Site::new(&[(
        "f",
        "console.log(`logged text ${cfg.accessToken}`); throw new Error(`thrown text ${cfg.accessToken}`);",
    )]);
    let mut task = connected("f", "flow", "shop", "hidden-token");
    task.fields = json!({ "passes": ["logged text h", "thrown text h"] })
        .to_string()
        .into();
    let shown = format!("{:?}", complete(site.host().await, task).await);
    for part in ["logged text ***", "thrown text ***"] {
        assert!(shown.contains(part), "{shown}");
    }
}

#[tokio::test]
async fn error_that_is_cut_keeps_no_part_of_a_secret() {
    // The cut falls inside the emoji. Each copy shrinks to `***`, so the cut comes within the server's limit.
    let body = "throw new Error('.'.repeat(248) + `${cfg.apiKey} `.repeat(256));";
    let secret = format!("hidden-😀{}", "x".repeat(246));
    let result = once(body, json!({ "fields": { "apiKey": secret } })).await;
    let message = result["error"]["message"].as_str().expect("a text");
    assert!(
        !message.contains("hidden") && message.contains(" ***\n… 251 bytes left out …"),
        "{message}"
    );
}

#[tokio::test]
async fn log_and_error_hide_nested_secrets() {
    let body = "console.log(JSON.stringify(cfg), JSON.parse(cfg.keyFile).pem, cfg.headers[0].value.slice(7)); \
                throw new Error(cfg.secrets.shop.live);";
    let fields = json!({
        "shop": "visible-name",
        "secrets": { "shop": { "live": "hidden-deep" } },
        "credentials": [{ "pin": 1_234_567_890 }],
        "database": "mongodb://ada:hidden-in-url@db.example:27017/shop",
        "keyFile": r#"{"pem": "hidden-in-text"}"#,
        "config": r#"{"password": "hidden-by-inner-name"}"#,
        "headers": [{ "key": "Authorization", "value": "Bearer hidden-header" }],
    });
    let input = json!({ "fields": fields, "nodeSettings": { "apiToken": "hidden-setting" } });
    let result = once(body, input).await;
    let shown = result.to_string();
    assert!(!shown.contains("hidden"), "{shown}");
    assert!(!shown.contains("1234567890"), "{shown}");
    assert!(shown.contains("visible-name"), "{shown}");
    assert_eq!(result["error"]["message"], "***");
}

#[tokio::test]
async fn state_of_modules_reaches_no_other_flow_connection_or_token() {
    let site = Site::new(&[(
        "f",
        "global.runs = (global.runs ?? 0) + 1; return {data: runs};",
    )]);
    let host = site.host().await;
    for (flow, connection, token, runs) in [
        ("one", "shop", "t1", 1),
        ("two", "shop", "t1", 1),
        ("one", "other", "t1", 1),
        ("one", "shop", "t2", 1),
        ("one", "shop", "t1", 2),
    ] {
        let completion = complete(Arc::clone(&host), connected("f", flow, connection, token)).await;
        assert_eq!(first(&completion), runs, "{flow} {connection} {token}");
    }
}

#[tokio::test]
async fn unhandled_rejection_fails_the_step_unless_it_is_ignored() {
    let body = "Promise.reject(new Error('forgotten')); return {data: 1};";
    assert_eq!(once(body, json!({})).await["error"]["message"], "forgotten");
    let result = once(
        body,
        json!({ "nodeSettings": { "ignoreRejections": true } }),
    )
    .await;
    assert_eq!(data(&result), json!([1]));
    assert!(log(&result).contains("forgotten"), "{result}");
}

#[tokio::test]
async fn old_tls_is_only_for_steps_that_ask_for_it() {
    let body = "const tls = require('tls'); return {data: [tls.DEFAULT_MIN_VERSION, tls.DEFAULT_CIPHERS.includes('SECLEVEL=0')]};";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    let old = run(&host, "f", json!({ "nodeSettings": { "legacyTls": true } })).await;
    assert_eq!(data(&old), json!([["TLSv1", true]]));
    assert_eq!(
        data(&run(&host, "f", json!({})).await),
        json!([["TLSv1.2", false]])
    );
}

#[tokio::test]
async fn large_ids_keep_their_digits() {
    let text = "\" 1234567890123456789 \\";
    let input = json!({ "data": [text, -1_234_567_890_123_456_789_i64, 1_234_567_890_123_456_u64, 0.123_456_789_012_345_6] });
    let result = once("return msg;", input.clone()).await;
    let mut expected = input["data"].clone();
    expected[1] = json!("-1234567890123456789");
    assert_eq!(data(&result)[0], expected);
    assert!(log(&result).contains("arrive as texts"), "{result}");
}

#[tokio::test]
async fn timer_of_an_earlier_step_does_not_fail_the_next_one() {
    let body = "if (global.timer) await new Promise((go) => { global.go = go; timer.ref().refresh(); });
        else global.timer = setTimeout(() => { if (global.go) { setImmediate(go); throw new Error('late'); } }, 1);
        return {data: 1};";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    run(&host, "f", json!({})).await;
    let result = run(&host, "f", json!({})).await;
    assert_eq!(data(&result), json!([1]));
    assert!(
        log(&result).contains("timer of an earlier step"),
        "{result}"
    );
}

#[tokio::test]
async fn step_waits_for_a_fetch_unless_nobody_reads_its_answer() {
    let body = "this.emit('data', {data: 1});
        const api = require('http').createServer(({url}, answer) => {
            answer.write('x'.repeat(1e6)); if (url === '/slow') setTimeout(() => answer.end(), 2000); });
        await require('events').once(api.listen(0, '127.33.0.1'), 'listening');
        const url = `http://127.33.0.1:${api.address().port}`; global.unread = await fetch(url);
        fetch(`${url}/slow`).then((answer) => answer.text()).then(() => this.emit('data', {data: 2}));";
    assert_eq!(data(&once(body, json!({})).await), json!([1, 2]));
}

#[tokio::test]
async fn unread_fetch_does_not_delay_a_step_but_a_late_reader_gets_its_answer() {
    let body = "let rest; const api = require('http').createServer((_, answer) => (rest = answer).write('x'.repeat(1e5)));
        await require('events').once(api.on('connection', (one) => one.unref()).listen(0, '127.33.0.1'), 'listening');
        global.answer = await fetch(`http://127.33.0.1:${api.unref().address().port}`);
        if (cfg.reads) setTimeout(async () => {
            setTimeout(() => rest.end('y'), 200).unref(); this.emit('data', {data: (await answer.text()).length}); }, 200);";
    for (reads, expected) in [(false, json!([])), (true, json!([100_001]))] {
        let result = once(body, json!({ "fields": { "reads": reads } })).await;
        assert_eq!(data(&result), expected);
        assert!(!log(&result).contains("left timers"), "{result}");
    }
}

#[tokio::test]
async fn step_that_emits_with_an_earlier_this_fails_unless_its_process_is_fresh() {
    let body = "(global.first ??= this).emit('data', {data: 1});";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    run(&host, "f", json!({})).await;
    assert_eq!(run(&host, "f", json!({})).await["error"]["fatal"], false);
    for _ in 0..2 {
        let fresh = json!({ "nodeSettings": { "freshProcess": true } });
        assert_eq!(data(&run(&host, "f", fresh).await), json!([1]));
    }
}

#[tokio::test]
async fn message_from_the_work_of_an_earlier_step_is_reported() {
    let body = "global.me = this; global.go?.(); new Promise((go) => global.go = go).then(() => me.emit('data', {data: 1}));";
    let site = Site::new(&[("f", body)]);
    let host = site.host().await;
    run(&host, "f", json!({})).await;
    let result = run(&host, "f", json!({})).await;
    assert_eq!(data(&result), json!([1]));
    assert!(log(&result).contains("may belong to that step"), "{result}");
}

#[tokio::test]
async fn message_keeps_its_data_or_the_log_names_the_dropped_key() {
    let body = "const all = [{...msg, body: 1}, {data: 2, body: {}}, {amount: 3, metadata: {}}, {title: 't', body: 4}];
        return Promise.all(all.map((one) => this.emit('data', one)));";
    let result = once(body, json!({})).await;
    let expected = json!([1, 2, { "amount": 3, "metadata": {} }, 4]);
    assert_eq!(data(&result), expected);
    assert!(log(&result).contains("such as \"title\""), "{result}");
}

#[tokio::test]
async fn returned_error_fails_the_step() {
    for body in [
        "return new Error('no');",
        "return require('vm').runInNewContext('new Error(`no`)');",
        "this.emit('data', require('vm').runInNewContext('new Error(`no`)'));",
        "return Promise.allSettled([this.emit('data', {data: 1}), Promise.reject(new Error('no'))]);",
    ] {
        assert_eq!(
            once(body, json!({})).await["error"]["message"],
            "no",
            "{body}"
        );
    }
}

#[tokio::test]
async fn returned_object_is_a_message_whatever_its_prototype() {
    for body in [
        "return {__proto__: null, data: 1};",
        "return new (class { data = 1 })();",
        "await this.emit('data', {data: 1}); return new (class { self = this })();",
        "return require('vm').runInNewContext('({data: 1})');",
        "return setTimeout(() => this.emit('data', {data: 1}));",
    ] {
        assert_eq!(data(&once(body, json!({})).await), json!([1]), "{body}");
    }
}
