//! Durable steps: `ctx.step`, `ctx.sleep` and `ctx.retry`.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_json::json;
use tidemill_python::Durable;

use super::*;

/// Runs a workflow again after each sleep, as the server does. Returns the last report, everything that the runs have
/// printed, and their checkpoints and sleeps.
async fn until_done(source: &str) -> (Report, String, Vec<String>) {
    until_done_in(&Workshop::new(), code(source)).await
}

pub async fn until_done_in(workshop: &Workshop, code: Code) -> (Report, String, Vec<String>) {
    let stored = Arc::new(Mutex::new(Vec::<(String, Bytes)>::new()));
    let mut printed = String::new();
    loop {
        let checkpoints = stored.lock().expect("no panic").clone();
        assert!(checkpoints.len() < 20, "{checkpoints:?}");
        let store = Arc::clone(&stored);
        let durable = Durable {
            idempotency_key: "key".into(),
            checkpoints,
            save: Some(Arc::new(move |name, value| {
                store.lock().expect("no panic").push((name, value));
                Box::pin(async { Ok(()) })
            })),
        };
        let report = workshop
            .call(
                &code,
                Call {
                    durable,
                    ..request(json!({"total": 7}))
                },
            )
            .await;
        printed.push_str(&report.log);
        let mut stored = stored.lock().expect("no panic");
        let Some(sleep) = report.sleep.clone() else {
            let stored = stored
                .iter()
                .map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(value)));
            return (report, printed, stored.collect());
        };
        stored.push((sleep.name, sleep.ms.to_string().into()));
    }
}

#[tokio::test]
async fn finished_steps_do_not_run_again_after_a_sleep() {
    let source = "
import datetime
def workflow(ctx, order):
    def charge(total):
        print('charge', ctx.idempotency_key)
        return (total, datetime.date(2026, 1, 2))
    first = ctx.step('charge', charge, order['total'])
    try:
        ctx.sleep('cool down', hours=1)
    except BaseException:
        print('caught')
    return [first, ctx.step('charge', charge, total=1), ctx.idempotency_key]
";
    let (report, printed, stored) = until_done(source).await;
    assert_eq!(
        data(&report),
        json!([[7, "2026-01-02"], [1, "2026-01-02"], "key"])
    );
    assert_eq!(
        printed,
        "charge key:97488fbab3282166\ncharge key:5c6842e135c4003e\n"
    );
    assert_eq!(
        stored,
        [
            r#"charge=[7,"2026-01-02"]"#,
            "cool down=3600000",
            r#"charge#2=[1,"2026-01-02"]"#
        ]
    );
}

#[tokio::test]
async fn sleep_waits_for_the_steps_that_run_and_lets_no_others_begin() {
    let source = "
import asyncio
async def work(name):
    print(name)
    await asyncio.sleep(0.01)
    return name
async def workflow(ctx):
    return await asyncio.gather(ctx.step('a', work, 'a'), ctx.sleep('pause', 2), ctx.step('b', work, 'b'))
";
    let (report, printed, stored) = until_done(source).await;
    assert_eq!(
        (data(&report), printed.as_str()),
        (json!(["a", null, "b"]), "a\nb\n")
    );
    assert_eq!(stored, [r#"a="a""#, "pause=2000", r#"b="b""#]);
}

#[tokio::test]
async fn failure_of_a_step_that_nobody_awaits_fails_the_run() {
    let source = "
import asyncio
async def workflow(ctx):
    await asyncio.wait([asyncio.create_task(ctx.step('a', int, 'x'))])
";
    let (report, ..) = until_done(source).await;
    let failure = report.result.expect_err("it fails");
    assert!(failure.message.contains("invalid literal"), "{failure:?}");
}

#[tokio::test]
async fn step_that_runs_is_stored_although_another_one_fails() {
    let source = "
import asyncio
async def workflow(ctx):
    await asyncio.gather(ctx.step('slow', asyncio.sleep, 0.05, 1), ctx.step('bad', lambda: 1 / 0))
";
    let (report, _, stored) = until_done(source).await;
    assert_eq!(failure(&report).0, "PYTHON_EXCEPTION");
    assert_eq!(stored, ["slow=1"]);
}

#[tokio::test]
async fn retries_pause_longer_each_time_and_end_with_the_last_exception() {
    let source = "
def workflow(ctx, _request, settings):
    ctx.retry(attempts=4, delay=2, max_delay=5).step('ship', lambda: 1 / 0)
";
    let (report, printed, stored) = until_done(source).await;
    assert_eq!(
        failure(&report),
        ("PYTHON_EXCEPTION", "ZeroDivisionError: division by zero")
    );
    assert_eq!(
        stored,
        [
            "ship (retry 1)=2000",
            "ship (retry 2)=4000",
            "ship (retry 3)=5000"
        ]
    );
    assert!(
        printed.contains("ship: try 3 of 4 has failed: ZeroDivisionError"),
        "{printed}"
    );
}

#[tokio::test]
async fn parallel_retries_share_the_longest_pause_and_count_each_try() {
    let source = "
import asyncio
async def workflow(ctx):
    steps = [ctx.retry(attempts=2, delay=n).step(str(n), lambda: print('ran') / 0) for n in (1, 3, 2)]
    await asyncio.gather(*steps, return_exceptions=True)";
    assert_shared_pause(until_done(source).await);
}

pub fn assert_shared_pause((_, printed, stored): (Report, String, Vec<String>)) {
    assert_eq!(printed.matches("ran\n").count(), 6, "{printed}");
    assert_eq!(
        stored,
        [
            r#"3 (retry 1)=["3 (retry 1)","2 (retry 1)"]"#,
            "1 (retry 1)=3000"
        ]
    );
}

#[tokio::test]
async fn wrong_steps_fail_for_good_and_store_nothing() {
    for (call, code, text) in [
        (
            "step('a', lambda: ctx.sleep('b', 1))",
            "CHECKPOINT_NESTED",
            "'b' is inside the step 'a'",
        ),
        (
            "retry().step('a', lambda: {1})",
            "PYTHON_RESULT",
            "the result of 'a': a set is no JSON",
        ),
        (
            "step('a', lambda: 'x' * 2**25)",
            "CHECKPOINT_REJECTED",
            "at most",
        ),
        (
            "retry().step('a', 5)",
            "CHECKPOINT_REJECTED",
            "needs a function",
        ),
        ("step(print, 1)", "CHECKPOINT_REJECTED", "its name"),
        ("step('a' * 201, exit)", "CHECKPOINT_REJECTED", "its name"),
        ("step('a (retry 1)', exit)", "CHECKPOINT_REJECTED", "pauses"),
    ] {
        let (report, _, stored) = until_done(&format!("def workflow(ctx):\n    ctx.{call}")).await;
        let (found, message) = failure(&report);
        assert!(
            found == code && message.contains(text),
            "{call}: {found} {message}"
        );
        assert!(stored.is_empty() && report.result.is_err_and(|failure| failure.is_fatal()));
    }
}

#[tokio::test]
async fn code_does_not_go_on_without_its_checkpoint() {
    let code = code("def workflow(ctx):\n    ctx.step('a', print, 'effect')\n    print('next')");
    for (can_store, printed) in [(false, ""), (true, "effect\n")] {
        let mut call = request(json!(null));
        call.durable.idempotency_key = "key".into();
        if can_store {
            let rejected = || Err(tidemill_python::Failure::new("CHECKPOINT_REJECTED", "no"));
            call.durable.save = Some(Arc::new(move |_, _| Box::pin(async move { rejected() })));
        }
        let report = Workshop::new().call(&code, call).await;
        assert_eq!(
            (failure(&report).0, report.log.as_str()),
            ("CHECKPOINT_REJECTED", printed)
        );
    }
}

#[tokio::test]
async fn code_may_give_up_steps_and_pass_the_key_to_different_functions() {
    let source = "
import asyncio
async def workflow(ctx):
    await ctx.step('a', str, ctx.idempotency_key)
    await ctx.step('b', len, ctx.idempotency_key)
    try:
        for call in [ctx.step('c', int, text) for text in 'x1']: await call
    except ValueError: return {'handled': True}";
    let (report, ..) = until_done(source).await;
    assert_eq!(data(&report), json!({"handled": true}));
}

#[tokio::test]
async fn branch_that_is_given_up_after_an_error_may_fail_or_reach_another_step() {
    let source = "
import asyncio
async def workflow(ctx):
    released = asyncio.Event()
    async def late():
        await released.wait()
        raise OSError
    async def both():
        await ctx.step('slow', released.wait)
        await ctx.step('given up', int, '1')
    try: await asyncio.gather(both(), ctx.step('late', late), ctx.step('wrong', int, 'x'))
    except ValueError: released.set()";
    let done = until_done(source).await;
    assert_eq!(done.2, ["slow=true"]);
    assert_warning(done, "");
}

#[tokio::test]
async fn steps_that_would_share_a_key_or_never_run_fail() {
    for (body, text) in [
        (
            "await ctx.step('a', asyncio.get_running_loop().run_in_executor, None, key)",
            "which step",
        ),
        (
            "await ctx.step('a', lambda: Pool(1).apply(key))",
            "which step",
        ),
        ("Pool(1).apply(pay)", "another process"),
        (
            "[await ctx.step('a', str, key()) for _ in 'ab']",
            "same idempotency key",
        ),
        ("pay()", "before 'pay' was done"),
        ("asyncio.create_task(pay())", "before 'pay' was done"),
        ("ctx.sleep('a', 1)", "before 'a' was done"),
        ("await catch(); pay()", "before 'pay' was done"),
        (
            "await catch(); asyncio.create_task(pay())",
            "before 'pay' was done",
        ),
        (
            "asyncio.create_task(ctx.step('a', late)); await asyncio.sleep(0)",
            "before 'a' was done",
        ),
    ] {
        let source = format!(
            "
import asyncio
from multiprocessing import Pool
def key(): return shared.idempotency_key
def pay(): return shared.step('pay', key)
async def catch():
    try: await shared.step('optional', int, 'x')
    except ValueError: pass
async def late():
    await asyncio.sleep(0)
    raise OSError
async def workflow(ctx):
    global shared
    shared = ctx
    assert await ctx.step('thread', asyncio.to_thread, key) != key()
    asyncio.create_task(ctx.step('cancelled', key)).cancel()
    {body}"
        );
        let (report, ..) = until_done(&source).await;
        let (code, message) = failure(&report);
        assert!(
            code == "CHECKPOINT_REJECTED" && message.contains(text),
            "{body}: {message}"
        );
    }
}

#[tokio::test]
async fn log_warns_of_steps_that_may_be_dropped_repeated_or_forgotten() {
    for (body, text) in [
        ("await pay(lambda: ctx.idempotency_key)", ""),
        ("await pay(lambda: key)", "outside of steps"),
        (
            "try: await ctx.step('a', int, 'x')\n    except ValueError: await ctx.sleep('b')",
            "'a' has failed, and runs again",
        ),
        ("pay(str)", "never awaited"),
        ("asyncio.create_task(pay(str, 60))", "before 'pay' was done"),
        (
            "try: await ctx.step('a', int, 'x')\n    except ValueError: asyncio.create_task(pay(str, 60))",
            "before 'pay' was done",
        ),
    ] {
        let source = format!(
            "
import asyncio
async def workflow(ctx):
    key = ctx.idempotency_key
    async def pay(work, after=0):
        await asyncio.sleep(after)
        await ctx.step('a', work)
        await ctx.sleep('b')
        await ctx.step('c', work)
    {body}"
        );
        assert_warning(until_done(&source).await, text);
    }
}

/// An empty text expects no warning.
pub fn assert_warning((report, printed, _): (Report, String, Vec<String>), text: &str) {
    assert!(report.result.is_ok(), "{:?}", failure(&report));
    assert!(
        printed.contains(text) && printed.is_empty() == text.is_empty(),
        "{text}: {printed}"
    );
}

#[tokio::test]
async fn name_is_rejected_if_a_replay_could_swap_its_steps() {
    for (body, is_rejected) in [
        ("await asyncio.gather(two(1), two(2))", true),
        ("await asyncio.gather(late(1), late(2))", true),
        ("[*ThreadPoolExecutor(2).map(meet, [1, 2])]", true),
        ("await asyncio.gather(one(1), one(2))", false),
        ("await asyncio.gather(two(1)); await two(2)", false),
    ] {
        let source = format!(
            "
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
both = threading.Barrier(2)
async def workflow(ctx):
    def meet(n):
        both.wait()
        return ctx.step('b', int, n)
    async def one(n):
        await ctx.step('b', int, n)
    async def two(n):
        await ctx.step(f'a{{n}}', asyncio.sleep, 0)
        await one(n)
    async def late(n):
        await asyncio.sleep(0)
        await one(n)
    {body}
    await ctx.sleep('pause')"
        );
        assert_shared_name(until_done(&source).await, is_rejected, body);
    }
}

pub fn assert_shared_name(done: (Report, String, Vec<String>), is_rejected: bool, body: &str) {
    if is_rejected {
        let (code, message) = failure(&done.0);
        assert!(
            code == "CHECKPOINT_REJECTED" && message.contains("distinct names"),
            "{body}: {message}"
        );
    } else {
        assert_warning(done, "");
    }
}
