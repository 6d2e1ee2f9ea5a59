use super::*;

const WAIT: &str =
    "componentId: wait, function: message, waitFor: {form: {ok: boolean}, within: 3d}";

#[tokio::test]
async fn step_gets_its_answer_or_times_out() {
    const TIMES_OUT: &str = "error: WAIT_TIMEOUT, took: 3d";
    for (answers, expected) in [
        ("a: {data: {ok: true}}", "output: {ok: true}, took: 0s"),
        (
            "a: {data: {ok: false}, after: 2d}",
            "output: {ok: false}, took: 2d",
        ),
        ("a: {data: {ok: true}, after: 4d}", TIMES_OUT),
        ("a: {none: true}", TIMES_OUT),
        ("", TIMES_OUT),
    ] {
        passes(
            &chain(&[WAIT]),
            &format!("answers: {{{answers}}}, expect: {{{expected}}}"),
        )
        .await;
    }
}

#[tokio::test]
async fn answer_that_does_not_fit_the_form_fails_the_test() {
    let found = differences(&chain(&[WAIT]), "answers: {a: {data: {ok: 1}}}").await;
    assert!(
        found[0].starts_with("answers.a: an answer that the step accepts | "),
        "{found:?}"
    );
}

#[tokio::test]
async fn each_step_gets_its_own_answer_and_none_may_be_left_over() {
    let flow = chain(&[WORKER, WAIT]);
    let test = "nodes: {a: {messages: [{data: 1}, {data: 2}]}}, \
        answers: {b: [{when: 2, data: {ok: true}}, {when: 1, data: {ok: false}, after: 1h}]}, \
        expect: {outputs: [{ok: true}, {ok: false}]}";
    passes(&flow, test).await;
    let found = differences(&flow, &test.replace("1h}", "1h}, {none: true}")).await;
    assert!(found[0].starts_with("answers.b[2]: "), "{found:?}");
}

#[test]
fn answer_needs_data_or_says_that_there_is_none() {
    for test in [
        "answers: {a: {after: 1h}}",
        "answers: {a: {data: 1, none: true}}",
        "nodes: {a: {data: 1}}",
    ] {
        assert!(read_test(&chain(&[WAIT]), test).is_err(), "{test}");
    }
}
