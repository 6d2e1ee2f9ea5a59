use super::*;

/// Returns the flow `f`, whose node `a` calls `g`.
fn caller(fields: &str) -> String {
    chain(&[&format!(
        "componentId: subflow, function: run, fields: {{flow: g, {fields}}}"
    )])
}

/// Returns the flow `g`, as a further document.
fn called(nodes: &[&str]) -> String {
    format!("---\n{}", chain(nodes).replace("name: f", "name: g"))
}

const EACH: &str = "each: [1, 2, 3], output: '{% $response.body %}'";

#[tokio::test]
async fn called_flow_really_runs_with_results_for_its_nodes() {
    let flows = caller("data: '{% id %}'") + &called(&[WORKER]);
    let test = "data: {id: 7}, nodes: {g/a: {data: 8, after: 30d}}, \
        expect: {output: 8, took: 30d, a: {sent: {data: 7}}, g/a: {received: {data: 7}}}";
    passes(&flows, test).await;
    let found = differences(&flows, "data: {id: 7}").await;
    assert!(found[0].starts_with("nodes.g/a: "), "{found:?}");
    passes(
        &flows,
        "flow: g, nodes: {a: {data: 1}}, expect: {output: 1, f/a: {runs: 0}}",
    )
    .await;
}

#[tokio::test]
async fn result_of_a_node_replaces_the_called_flow() {
    let nodes = "nodes: {a: [{when: 3, data: c}, {data: x, times: 2}]}";
    let test = format!(
        "{nodes}, expect: {{output: [x, x, c], a: {{sent: [{{data: 1}}, {{data: 2}}, {{data: 3}}]}}}}"
    );
    passes(&caller(EACH), &test).await;
    passes(&(caller(EACH) + &called(&[WORKER])), &test).await;

    let report = report(
        &caller(""),
        "nodes: {a: [{error: BROKEN}]}, expect: {error: SUBFLOW_FAILED}",
    )
    .await;
    assert_eq!(report.differences, []);
    assert!(
        report.steps.len() == 1 && report.steps[0].contains("with BROKEN"),
        "{report:?}"
    );
}

#[tokio::test]
async fn call_without_a_result_or_a_flow_fails_the_test() {
    let found = differences(&caller(""), "data: 1").await;
    assert!(
        found[0].ends_with(r#"in `uses` | a call of "g""#),
        "{found:?}"
    );
}

#[tokio::test]
async fn input_is_checked_also_if_the_called_flow_is_replaced() {
    let flows = caller("") + &called(&[WORKER]) + "input: {id: string}";
    let test = "data: {id: 7}, nodes: {a: {data: 1}}, expect: {error: SUBFLOW_REJECTED}";
    passes(&flows, test).await;
    passes(&flows, "flow: g, data: {id: 7}, expect: {state: rejected}").await;
    let found = differences(&flows, "flow: g, data: {id: 7}").await;
    assert!(
        found[0].starts_with(r#"state: "succeeded" | "rejected": "#),
        "{found:?}"
    );
}

#[tokio::test]
async fn test_waits_for_flows_that_their_caller_does_not_wait_for() {
    let flows = caller("wait: false") + &called(&[WORKER, LOG]);
    let test = "nodes: {g/a: {data: 1, after: 1h}}, expect: {took: 0s, g/b: {runs: 1}}";
    passes(&flows, test).await;
}

#[tokio::test]
async fn flow_that_calls_itself_ends() {
    let flow = caller("").replace("flow: g", "flow: f");
    passes(&flow, "expect: {error: SUBFLOW_FAILED, a: {runs: 17}}").await;
}
