use super::*;

const THREE: &str = "a: {messages: [{data: 1}, {data: 2}, {data: 3}]}";

#[tokio::test]
async fn differences_name_the_innermost_place() {
    let flow = chain(&[LOG]);
    for (data, expected, found) in [
        ("{a: [1, {b: 2}]}", "{a: [1.0, {b: 2}]}", &[][..]),
        (
            "{a: [1, {b: 2}]}",
            "{a: [1, {b: 3}]}",
            &["output.a[1].b: 3 | 2"],
        ),
        (
            "{a: 1}",
            "{b: 1}",
            &["output.b: 1 | nothing", "output.a: nothing | 1"],
        ),
        ("{a: null}", "{}", &["output.a: nothing | null"]),
        ("'1'", "1", &[r#"output: 1 | "1""#]),
        ("1", "null", &["output: null | 1"]),
        (
            "9007199254740993",
            "9007199254740992",
            &["output: 9007199254740992 | 9007199254740993"],
        ),
        ("[1, 2]", "[1]", &["output[1]: nothing | 2"]),
        ("[1]", "[1, 2]", &["output: also 2 | no further item"]),
        ("{a: {b: 1, c: 2}, d: 3}", "{$contains: {a: {b: 1}}}", &[]),
        ("{a: 1, d: 3}", "{$contains: {a: 2}}", &["output.a: 2 | 1"]),
        ("abc", "{$contains: b}", &[]),
        (
            "abc",
            "{$contains: x}",
            &[r#"output: {"$contains":"x"} | "abc""#],
        ),
        ("[1, 2]", "{$contains: [2]}", &[]),
        (
            "[1, 2]",
            "{$contains: [2, 2]}",
            &[r#"output: {"$contains":[2,2]} | [1,2]"#],
        ),
        ("[1, 2]", "{$anyOrder: [2, 1]}", &[]),
        ("[1, 2]", "{$anyOrder: [2, 3]}", &["output[0]: 3 | 1"]),
        ("[1, 2]", "{$anyOrder: [2]}", &["output[0]: nothing | 1"]),
    ] {
        let test = format!("data: {data}, expect: {{output: {expected}}}");
        assert_eq!(differences(&flow, &test).await, found, "{test}");
    }
}

#[tokio::test]
async fn failed_execution_fails_the_test_unless_it_is_expected() {
    let flow = chain(&[WORKER]);
    let broken = "nodes: {a: {error: {code: BROKEN, message: it broke}}}";
    let report = report(&flow, broken).await;
    assert_eq!(report.differences[0].place, "state");
    assert_eq!(report.steps, ["+0s a: dead in attempt 3, BROKEN: it broke"]);
    passes(&flow, &format!("{broken}, expect: {{error: BROKEN}}")).await;
    let other = differences(&flow, &format!("{broken}, expect: {{error: X}}")).await;
    assert_eq!(other, [r#"error: "X" | "BROKEN""#]);
}

#[tokio::test]
async fn each_fact_of_a_node_is_checked() {
    let test = "data: 1, nodes: {a: {data: 2}}, expect: {took: 1s, \
        f/a: {runs: 0, attempts: 2, atOnce: 2, error: X, received: {data: 3}, returned: [{data: 4}]}}";
    let expected = [
        r#"took: "1s" | "0s""#,
        "a.runs: 0 | 1",
        "a.attempts: 2 | 1",
        "a.atOnce: 2 | 1",
        r#"a.error: "X" | nothing"#,
        "a.received.data: 3 | 1",
        "a.returned[0].data: 4 | 2",
    ];
    assert_eq!(differences(&chain(&[WORKER]), test).await, expected);
}

#[tokio::test]
async fn description_of_all_messages_needs_at_least_one() {
    let flow = chain(&[WORKER, LOG]);
    let test = "nodes: {a: {data: 1, targets: []}}, expect: {b: {received: {data: 1}}}";
    let found = differences(&flow, test).await;
    assert_eq!(found, [r#"b.received: {"data":1} | nothing"#]);
    let test = format!(
        "nodes: {{{THREE}}}, expect: {{output: 1, outputs: [1, 2, 3], b: {{received: {{data: 1}}}}}}"
    );
    let expected = [
        "output: one message: 1 | 3 messages: [1,2,3]",
        "b.received[1].data: 1 | 2",
        "b.received[2].data: 1 | 3",
    ];
    assert_eq!(differences(&flow, &test).await, expected);
}

#[tokio::test]
async fn node_without_a_fitting_result_fails_the_test_even_if_it_has_an_error_edge() {
    let flow = chain(&[WORKER, LOG]).replace("target: b", "target: b, on: error");
    for (nodes, reason) in [
        ("{}", "has no result"),
        ("{a: [{error: BUSY}]}", "is left or fits"),
        ("{a: {when: {id: 8}, data: 1}}", "is left or fits"),
    ] {
        let found = differences(&flow, &format!("data: {{id: 7}}, nodes: {nodes}")).await;
        assert!(found[0].starts_with("nodes.a: "), "{found:?}");
        assert!(found[0].contains(reason), "{found:?}");
        assert!(found[0].ends_with(r#"{"id":7}"#), "{found:?}");
    }
}

#[tokio::test]
async fn result_that_is_left_over_fails_the_test() {
    let found = differences(&chain(&[WORKER]), "nodes: {a: [{data: 1}, {data: 2}]}").await;
    assert_eq!(
        found,
        ["nodes.a[1]: 1 attempt with this result | no attempt"]
    );
}

#[tokio::test]
async fn limit_of_a_node_shows_in_the_steps_that_run_at_once() {
    for (limit, at_once, took) in [("", 3, "2h"), (", concurrency: 1", 1, "6h")] {
        let flow = chain(&[WORKER, &format!("{WORKER}{limit}")]);
        // That is longer than a lease, so the attempts would be repeated without renewals.
        let test = format!(
            "nodes: {{{THREE}, b: {{data: 0, after: 2h}}}}, \
             expect: {{took: {took}, b: {{atOnce: {at_once}, attempts: 3}}}}"
        );
        passes(&flow, &test).await;
    }
}

#[tokio::test]
async fn late_result_exceeds_the_timeouts() {
    let node = format!("{WORKER}, timeout: 30s, retry: {{jitter: 0}}");
    let nodes = "nodes: {a: [{data: 1, after: 1d}, {data: 2}]}";
    let test = format!("{nodes}, expect: {{output: 2, took: 31s}}");
    passes(&chain(&[&node]), &test).await;
    let test = "nodes: {a: {data: 1, after: 1d}}, expect: {state: timed_out, took: 1h}";
    passes(&(chain(&[WORKER]) + "timeout: 1h"), test).await;
}

#[tokio::test]
async fn time_is_virtual_and_neither_schedule_nor_retention_disturbs() {
    let wait = "componentId: wait, function: delay, fields: {duration: 3000d}";
    let now = "componentId: transform, function: jsonata, fields: {expression: $now()}";
    let flow = chain(&[wait, now]) + "retention: 1ms\ntrigger: {schedule: {every: 1h}}";
    let test = "expect: {output: '2035-03-23T09:00:00.000Z', a: {runs: 1}}";
    passes(&flow, test).await;
    let test = "at: '2000-01-01T01:00:00+01:00', expect: {output: '2008-03-19T00:00:00.000Z'}";
    passes(&flow, test).await;
}

#[tokio::test]
async fn python_code_gets_its_result_also_with_a_connection() {
    let code = "componentId: python, function: workflow, fields: {file: a.py, source: pass}";
    let flow = chain(&[code, &format!("{code}, connection: erp")]);
    let test = "nodes: {a: {data: 1}, b: {data: 2}}, expect: {output: 2}";
    passes(&flow, test).await;
}

fn endless(node: &str) -> String {
    let flow = chain(&[&format!("{node}, loop: {{maxIterations: 100000}}"), LOG]);
    let flow = flow.replace(
        "edges: [",
        "edges: [{source: b, target: a}, {source: first, target: a}, ",
    );
    flow.replace("nodes: [", &format!("nodes: [{{id: first, {LOG}}}, "))
}

#[tokio::test]
async fn flow_with_too_many_steps_fails_its_test() {
    let report = report(&endless(LOG), "data: 1").await;
    assert_eq!(report.differences[0].expected, "at most 20000 steps");
    assert!(report.explanation().len() < 30);
}

#[tokio::test]
async fn flow_that_waits_for_decades_fails_its_test() {
    let flow = endless("componentId: wait, function: delay, fields: {duration: 365d}");
    let found = differences(&flow, "data: 1").await;
    assert!(found[0].contains("of virtual time"), "{found:?}");
}

#[tokio::test]
async fn test_fails_when_its_real_time_is_up() {
    let suite = read_test(&chain(&[LOG]), "data: 1").expect("a valid file");
    let report = suite.run(&suite.tests()[0], Duration::ZERO).await;
    assert!(report.differences[0].expected.contains("of real time"));
}
