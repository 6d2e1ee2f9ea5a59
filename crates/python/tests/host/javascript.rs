//! JavaScript with the `node` of this machine, in the sandbox.

mod attacks;

use std::fs;

use serde_json::json;
use tidemill_python::{EnvironmentOptions, Environments, Script};

use super::*;

/// Returns a workshop for Node.js.
async fn node() -> Workshop {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let sandbox = Sandbox {
        launcher: Some(env!("CARGO_BIN_EXE_python-launcher").into()),
        is_optional: true,
    };
    let options = EnvironmentOptions::from_variables(folder.path().to_owned(), sandbox.clone());
    let environments = Environments::new(options);
    let environment = environments.get(Language::JavaScript, "", "", "").await;
    Workshop {
        host: Host::new(HostOptions {
            folder: folder.path().to_owned(),
            sandbox,
            keep_free: 0,
            is_strict: true,
        }),
        environment: environment.expect("Node.js 26 or later"),
        _folder: folder,
    }
}

fn file(name: &str, source: &str) -> Code {
    Code {
        file: name.into(),
        ..code(source)
    }
}

/// Returns a file whose workflow has this body, in line 2.
fn workflow(body: &str) -> Code {
    let source = format!(
        "import fs from 'node:fs'; import {{ spawn, execSync }} from 'node:child_process'\n\
         export default async function (request, settings, ctx) {{ {body} }}"
    );
    file("signup.js", &source)
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_gets_request_and_settings_and_shares_nothing_with_the_next_run() {
    let workshop = node().await;
    let code = workflow(
        "console.log('hello', request.name); console.error('é'.repeat(100_000))
         settings.count += 1; delete settings.old
         const found = [globalThis.seen ?? null, fs.readdirSync('.'), process.memoryUsage().rss > 0]
         globalThis.seen = true; fs.writeFileSync('seen', '')
         setInterval(() => {}, 1000)
         const body = { found, type: request['Content-Type'], file: `${request.body}`, at: new Date(0) }
         return { statusCode: 201, headers: { 'X-Count': settings.count, 'Content-Length': 1 }, body }",
    );
    for _ in 0..2 {
        let mut call = request(json!({"name": "ada"}));
        call.request
            .headers
            .insert("content-type".into(), "a/b".into());
        call.request
            .attachments
            .insert("payload".into(), "bytes".into());
        // JavaScript rounds the large number, but that is no change.
        let settings = json!({"count": 1, "old": true, "large": u64::MAX});
        call.settings = settings.as_object().expect("an object").clone();
        let report = workshop.call(&code, call).await;
        let expected = json!({"found": [null, [], true], "type": "a/b", "file": "bytes", "at": "1970-01-01T00:00:00.000Z"});
        assert_eq!(data(&report), expected);
        let answer = report.result.expect("an answer");
        assert_eq!(
            (answer.status, json!(answer.payload.headers)),
            (201, json!({"x-count": "2"}))
        );
        assert_eq!(json!(report.changed), json!({"count": 2, "old": null}));
        assert!(report.log == format!("hello ada\n{}\n", "é".repeat(100_000)));
    }
    let report = workshop
        .run(&workflow("return new Uint8Array([0, 255])"), Value::Null)
        .await;
    assert_eq!(
        report.result.expect("bytes").payload.attachments["payload"],
        [0, 255][..]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn first_parameter_tells_whether_a_workflow_takes_a_request() {
    let workshop = node().await;
    for (name, source, kind) in [
        ("a.js", "export default ({ settings }) => 1", Kind::Catch),
        (
            "a.js",
            "exports.workflow = (request = {}, settings) => 1",
            Kind::Catch,
        ),
        (
            "a.mjs",
            "export default (function (a) {}).bind(null)",
            Kind::Catch,
        ),
        (
            "a.mjs",
            "await 1; export async function workflow(/* ( */ settings, ctx) {}",
            Kind::Pull,
        ),
        (
            "a.cjs",
            "module.exports = async settings => f(1)",
            Kind::Pull,
        ),
        ("a.js", "export default function () {}", Kind::Pull),
    ] {
        let code = file(name, source);
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        assert_eq!(loaded.expect(source).kind, kind, "{source}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_fail_has_its_code() {
    let workshop = node().await;
    for (body, code, message) in [
        ("throw 'text'", "EXCEPTION", "the code has thrown 'text'"),
        (
            "Promise.reject(new Error('late')); await new Promise((go) => setTimeout(go, 1e6))",
            "EXCEPTION",
            "Error: late",
        ),
        (
            "const book = async () => { throw new Error('no total') }; book(); return 1",
            "EXCEPTION",
            "Error: no total",
        ),
        (
            "await new Promise(() => {})",
            "EXCEPTION",
            "a promise that nothing will settle",
        ),
        ("process.exit(3)", "EXIT", "process.exit(3)"),
        ("process.abort()", "SIGNAL", "has crashed"),
        (
            "return { items: [{}, { at: new Set() }] }",
            "RESULT",
            "$.items[1].at: a Set is no JSON",
        ),
        (
            "const a = { b: {} }; a.b.c = a; return a",
            "RESULT",
            "$.b.c: contains itself",
        ),
        (
            "return 'x'.repeat(65 << 20)",
            "RESULT",
            "the result has 68,157,442 bytes",
        ),
        (
            "return { statusCode: 200, body: { ok: true }, ok: false }",
            "RESULT",
            "$.ok: would be lost",
        ),
        ("settings.a = NaN", "SETTINGS", "setting a: NaN is no JSON"),
        (
            "delete settings.token",
            "SETTINGS",
            "setting token: is a secret",
        ),
    ] {
        let mut call = request(Value::Null);
        call.settings.insert("token".into(), "s3cret".into());
        call.secrets.push("token".into());
        let report = workshop.call(&workflow(body), call).await;
        let found = failure(&report);
        assert!(
            found.0 == format!("JAVASCRIPT_{code}") && found.1.contains(message),
            "{body}: {found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_is_rejected_only_if_its_json_would_be_empty() {
    let workshop = node().await;
    let run = async |body: &str| {
        let code = workflow(&format!(
            "class Receipt {{ #id = 1; get id() {{ return this.#id }} }}
             class Paid extends Receipt {{ total = 2 }}
             class Shown extends Receipt {{ toJSON() {{ return this.id }} }}
             const ids = new WeakMap()
             class Compiled {{ constructor() {{ ids.set(this, 1) }} get id() {{ return ids.get(this) }} }}
             class Open {{ a = 1; color = '#fff'; #twice() {{ return 2 * this.a }} get b() {{ return this.#twice() }} }}
             {body}"
        ));
        let mut call = request(Value::Null);
        call.durable.save = Some(std::sync::Arc::new(|_, _| Box::pin(async { Ok(()) })));
        workshop.call(&code, call).await
    };
    for (body, message) in [
        ("return [new Receipt()]", "$[0]: an instance of Receipt"),
        ("return new Compiled()", "$: an instance of Compiled"),
        ("return { at: new Date('x') }", "$.at: an invalid Date"),
        (
            "await ctx.step('a', () => new Receipt())",
            "the result of 'a': an instance of Receipt",
        ),
    ] {
        let report = run(body).await;
        let found = failure(&report);
        assert!(
            found.0 == "JAVASCRIPT_RESULT" && found.1.contains(message),
            "{body}: {found:?}"
        );
    }
    let report = run("return [new Shown(), new Open(), new Paid(), {}, null]").await;
    let expected = json!([1, {"a": 1, "color": "#fff"}, {"total": 2}, {}, null]);
    assert_eq!(data(&report), expected);
}

/// Half a letter beside the marker would keep the mask from finding a secret that was cut.
#[tokio::test(flavor = "multi_thread")]
async fn long_error_is_cut_between_letters() {
    let workshop = node().await;
    for shift in 0..3 {
        let code = workflow(&format!(
            "const dots = '.'.repeat({shift}); throw new Error(dots + '€'.repeat(100_000) + dots)"
        ));
        let report = workshop.run(&code, Value::Null).await;
        let message = failure(&report).1;
        assert!(
            message.contains("€\n… ") && message.contains(" bytes left out …\n€"),
            "{shift}: {message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stack_trace_has_only_the_lines_of_the_author() {
    let workshop = node().await;
    let source = "function check() {\n  throw new RangeError('no', { cause: new Error('why') })\n}\n\
                  export default async function signup(request) {\n  await 1; check()\n}";
    let report = workshop.run(&file("signup.js", source), Value::Null).await;
    let failure = report.result.expect_err("it throws");
    assert_eq!(
        (&*failure.message, failure.line),
        ("RangeError: no: why", Some(2))
    );
    let expected = "RangeError: no\n    at check (signup.js:2:9)\n    at signup (signup.js:5:12)\n\
                    Caused by: Error: why\n    at check (signup.js:2:39)\n    at signup (signup.js:5:12)";
    assert_eq!(failure.traceback, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_of_a_file_name_their_line() {
    let workshop = node().await;
    for (name, source, message) in [
        ("a.js", "export default 1\nlet = = 2", "a.js:2: SyntaxError"),
        ("a.cjs", "\n\nnull.a", "a.cjs:3: TypeError"),
        (
            "a.js",
            "\nimport z from 'zod'",
            "a.js:2: imports zod, which no dependency provides",
        ),
        (
            "a.js",
            "\nrequire('./helpers.js')",
            "a.js:2: imports ./helpers.js, but a workflow is a single file",
        ),
        (
            "a.js",
            "\nimport { no } from 'node:fs'",
            "a.js:2: SyntaxError: The requested module",
        ),
        ("a.js", "export const a = 1", "a.js: exports no function"),
        (
            "a.js",
            "export default (ctx, request) => 1",
            "a.js: the parameters must be",
        ),
        (
            "a.js",
            "export default (...all) => 1",
            "a.js: the parameters must be",
        ),
    ] {
        let code = file(name, source);
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        let failure = loaded.expect_err(source);
        assert!(
            failure.code == "JAVASCRIPT_LOAD" && failure.is_fatal(),
            "{failure:?}"
        );
        assert!(failure.message.starts_with(message), "{failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn process_that_ends_while_it_loads_gives_its_last_words() {
    let workshop = node().await;
    let code = file(
        "a.js",
        "console.error('no openssl.cnf'); process.reallyExit(13)",
    );
    let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
    let message = loaded.expect_err("it has ended").message;
    assert!(
        message.ends_with("It has printed: no openssl.cnf"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_keeps_its_lines() {
    let workshop = node().await;
    let source = "interface Order {\n  total: number\n}\n\
                  export default function (order: Order): number {\n  if (!order.total) throw new Error('none')\n  \
                  return order.total * 2\n}";
    let code = file("order.ts", source);
    let report = workshop.run(&code, json!({"total": 2})).await;
    assert_eq!((data(&report), &*report.log), (json!(4), ""));
    let report = workshop.run(&code, json!({})).await;
    assert_eq!(report.result.expect_err("it throws").line, Some(5));
    let report = workshop
        .run(&file("a.ts", "\nenum A { B }"), Value::Null)
        .await;
    let (code, message) = failure(&report);
    assert!(
        code == "JAVASCRIPT_LOAD" && message.contains("enum"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sleep_waits_for_running_steps_and_recorded_ones_are_skipped() {
    let workshop = node().await;
    let saved = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let call = || {
        let (mut call, saved) = (request(Value::Null), saved.clone());
        call.durable.idempotency_key = "key".into();
        call.durable.checkpoints = saved.lock().expect("no panic").clone();
        call.durable.save = Some(std::sync::Arc::new(move |name, value| {
            saved.lock().expect("no panic").push((name, value));
            Box::pin(async { Ok(()) })
        }));
        call
    };
    let code = workflow(
        "const slow = ({ idempotencyKey }) => new Promise((go) => setTimeout(go, 50, idempotencyKey))
         const [key] = await Promise.all([ctx.step('a', (step) => (console.log('ran'), slow(step))), ctx.sleep('a', { hours: 1 })])
         const nested = await ctx.step('outer', () => ctx.sleep('inner', { ms: 1 })).catch((error) => error.code)
         return [key, await ctx.step('a', () => new Date(0)).then((at) => typeof at), nested]",
    );
    let first = workshop.call(&code, call()).await;
    let sleep = first.sleep.expect("a sleep");
    assert_eq!(
        (&*sleep.name, sleep.ms, &*first.log),
        ("a#2", 3_600_000, "ran\n")
    );
    saved
        .lock()
        .expect("no panic")
        .push((sleep.name, "null".into()));
    let second = workshop.call(&code, call()).await;
    assert_eq!(
        data(&second),
        json!(["key:ca978112ca1bbdca", "string", "CHECKPOINT_NESTED"])
    );
    assert_eq!(second.log, "");
    assert_eq!(saved.lock().expect("no panic")[2].0, "a#3");
}

#[tokio::test]
async fn steps_have_their_own_keys_and_their_errors_are_not_lost() {
    let workshop = node().await;
    for (body, text) in [
        (
            "return [await ctx.step('a', () => ctx.idempotencyKey), ctx.idempotencyKey].join()",
            "key:ca978112ca1bbdca,key",
        ),
        ("ctx.step('a', fail)", "declined"),
    ] {
        let code = workflow(&format!(
            "const slow = () => new Promise((go) => setTimeout(go, 10))
             const fail = () => slow().then(() => Promise.reject(new Error('declined')))
             {body}"
        ));
        let mut call = request(Value::Null);
        call.durable.idempotency_key = "key".into();
        call.durable.save = Some(std::sync::Arc::new(|_, _| Box::pin(async { Ok(()) })));
        let report = workshop.call(&code, call).await;
        let found = match &report.result {
            Ok(_) => data(&report).to_string(),
            Err(failure) => failure.message.clone(),
        };
        assert!(found.contains(text), "{body}: {found}");
    }
}

#[tokio::test]
async fn running_step_is_saved_when_another_one_fails_before_it_is_awaited() {
    let code = workflow(
        "const charge = ctx.step('charge', () => new Promise((go) => setTimeout(go, 50)))
         const mail = ctx.step('mail', () => Promise.reject(new Error('declined')))
         await charge; await mail",
    );
    let (sender, saved) = std::sync::mpsc::sync_channel(2);
    let mut call = request(Value::Null);
    call.durable.save = Some(std::sync::Arc::new(move |name, _| {
        sender.send(name).expect("the test waits");
        Box::pin(async { Ok(()) })
    }));
    let report = node().await.call(&code, call).await;
    assert!(failure(&report).1.contains("declined"));
    assert_eq!(saved.try_iter().collect::<Vec<_>>(), ["charge"]);
}

#[tokio::test]
async fn no_step_or_sleep_begins_if_nothing_can_be_stored() {
    let workshop = node().await;
    for body in [
        "ctx.step('a', () => console.log('effect'))",
        "ctx.retry().step('a', () => console.log('effect'))",
        "ctx.sleep('a', { seconds: 1 })",
    ] {
        let code = workflow(&format!("await {body}"));
        let report = workshop.call(&code, request(Value::Null)).await;
        assert_eq!(failure(&report).0, "CHECKPOINT_REJECTED", "{body}");
        assert!(!report.log.lines().any(|line| line == "effect"), "{body}");
    }
}

#[tokio::test]
async fn failed_step_that_nobody_awaits_is_tried_again() {
    let code = workflow("ctx.retry().step('a', () => Promise.reject(new Error('busy'))); return 1");
    let mut call = request(Value::Null);
    call.durable.save = Some(std::sync::Arc::new(|_, _| Box::pin(async { Ok(()) })));
    let sleep = node().await.call(&code, call).await.sleep;
    assert_eq!(sleep.expect("a pause").name, "a (retry 1)");
}

#[tokio::test]
async fn parallel_retries_share_the_longest_pause_and_count_each_try() {
    let code = workflow(
        "const fail = () => new Promise((_, reject) => setTimeout(reject, 1, console.log('ran')))
         await Promise.allSettled([1, 3, 2].map((n) => ctx.retry({ attempts: 2, delay: { seconds: n } }).step(`${n}`, fail)))",
    );
    durable::assert_shared_pause(durable::until_done_in(&node().await, code).await);
}

#[tokio::test]
async fn name_is_rejected_if_a_replay_could_swap_its_steps() {
    let workshop = node().await;
    for (body, is_rejected) in [
        ("await Promise.all([1, 2].map(two))", true),
        ("await Promise.all([1, 2].map(one))", false),
        ("for (const n of [1, 2]) await two(n)", false),
    ] {
        let code = workflow(&format!(
            "const one = (n) => ctx.step('b', () => n)
             const two = async (n) => (await ctx.step('a' + n, () => n), one(n))
             {body}
             await ctx.sleep('pause', {{ ms: 1 }})"
        ));
        let done = durable::until_done_in(&workshop, code).await;
        durable::assert_shared_name(done, is_rejected, body);
    }
}

#[tokio::test]
async fn log_warns_of_steps_that_may_be_dropped_repeated_or_forgotten() {
    let workshop = node().await;
    for (body, text) in [
        ("await pay((step) => step.idempotencyKey)", ""),
        ("await pay(() => key)", "outside of steps"),
        (
            "await pay(() => missing).catch(() => ctx.sleep('b', { ms: 1 }))",
            "'a' has failed, and runs again",
        ),
        (
            "pay(() => new Promise((go) => setImmediate(go)))",
            "before 'c' was done",
        ),
    ] {
        let code = workflow(&format!(
            "const key = ctx.idempotencyKey
             const pay = async (work) => [await ctx.step('a', work), await ctx.step('c', work)]
             {body}"
        ));
        durable::assert_warning(durable::until_done_in(&workshop, code).await, text);
    }
}

#[tokio::test]
async fn step_without_a_function_ends_the_run_and_a_number_counts_the_tries() {
    let run = async |step: &str| {
        let code = workflow(&format!("return ctx.{step}.catch(String)"));
        let mut call = request(Value::Null);
        call.durable.save = Some(std::sync::Arc::new(|_, _| Box::pin(async { Ok(()) })));
        node().await.call(&code, call).await
    };
    let report = run("retry().step('a', 5)").await;
    assert!(failure(&report).1.contains("needs a function"));
    let report = run("retry(1).step('a', () => { throw 'busy' })").await;
    assert_eq!(data(&report), json!("busy"));
}

#[tokio::test]
async fn child_process_does_not_get_the_socket_of_the_host() {
    let code =
        workflow("return execSync('cat; echo end', { stdio: ['inherit', 'pipe'] }).toString()");
    let report = node().await.call(&code, request(Value::Null)).await;
    assert_eq!(data(&report), json!("end\n"));
}

#[tokio::test]
async fn step_cannot_have_the_name_of_a_pause() {
    let code = workflow("return ctx.step('a (retry 1)', () => 1).catch((error) => error.code)");
    let report = node().await.call(&code, request(Value::Null)).await;
    assert_eq!(data(&report), json!("CHECKPOINT_REJECTED"));
}

#[tokio::test]
async fn end_of_node_is_temporary_only_before_the_file_has_begun() {
    let mut workshop = node().await;
    let code = file("signup.js", "process.reallyExit(1)");
    let report = workshop.run(&code, Value::Null).await;
    let begun = report.result.expect_err("the file ends its process");
    assert!(begun.is_fatal() && !begun.is_temporary, "{begun:?}");
    // This stands for a Node.js that gets no threads. The kernel would not refuse them to root.
    workshop.environment.program = "/bin/false".into();
    let report = workshop.run(&code, Value::Null).await;
    let early = report.result.expect_err("nothing loads the file");
    assert!(early.is_temporary, "{early:?}");
}

#[test]
fn declarations_are_read_from_a_comment_of_javascript() {
    let source = "// /// script\n// dependencies = [\n//   \"zod@^4\",\n// ]\n//\n// [tool.tidemill]\n\
                  // timeout = \"2m\"\n// ///\n";
    let script = Script::parse("a.ts", source.to_owned()).expect("valid");
    assert_eq!(
        (script.dependencies, script.time.as_secs()),
        (vec!["zod@^4".to_owned()], 120)
    );
    let failure = Script::parse("a.ts", source.replace("^4", "github:a/b")).expect_err("git");
    assert_eq!((failure.code, failure.line), ("JAVASCRIPT_LOAD", Some(3)));
}
