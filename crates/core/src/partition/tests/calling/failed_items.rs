//! Tests of how a step with `each` reports the items that have not succeeded.

use super::{super::repairing::repair, *};

const EACH: &str = r#"flow: child, each: "{% customers %}""#;
/// The expression of docs/subflows.md that returns the failed items.
const FAILED_ITEMS: &str = "[$zip($response.status, $response.body)[$[0] = null].error.($at := [firstItem..lastItem]; $$.customers[$at])]";

fn customers() -> Value {
    json!({"customers": ["a", "b", "c", "d", "e"]})
}

/// Runs the calls one after the other. Those with a number in `failing` fail.
fn run_calls(pair: &mut Pair, calls: usize, failing: &[usize]) {
    for call in 0..calls {
        match failing.contains(&call) {
            true => pair.fail(),
            false => pair.finish(&[json!({})]),
        }
    }
}

#[test]
fn documented_expression_returns_the_failed_items_with_and_without_batch() {
    for (batch, calls, failing, expected) in [
        ("", 5, vec![1, 4], json!(["b", "e"])),
        (", batch: 2", 3, vec![], json!([])),
        (", batch: 2", 3, vec![1], json!(["c", "d"])),
        (", batch: 2", 3, vec![0, 2], json!(["a", "b", "e"])),
    ] {
        let fields =
            format!(r#"{EACH}{batch}, maxFailures: 100%, output: "{{% {FAILED_ITEMS} %}}""#);
        let mut pair = Pair::new(&calling(&fields, "concurrency: 1"), CHILD);
        let id = pair.start(customers());
        run_calls(&mut pair, calls, &failing);
        assert_eq!(
            pair.caller.outputs(id, 0),
            [expected],
            "{batch} {failing:?}"
        );
    }
}

#[test]
fn error_names_the_items_of_a_short_last_batch() {
    let fields = format!("{EACH}, batch: 3");
    let mut pair = Pair::new(&calling(&fields, "concurrency: 1"), CHILD);
    let id = pair.start(customers());
    run_calls(&mut pair, 2, &[1]);
    let error = pair.error(id);
    assert!(error.message.contains("Items 3 to 4:"), "{error:?}");
    let details: Value = serde_json::from_slice(&error.details).expect("JSON");
    let failure = &details["failures"][0];
    assert_eq!(
        ["item", "firstItem", "lastItem"].map(|key| failure[key].as_u64()),
        [Some(1), Some(3), Some(4)]
    );
}

#[test]
fn list_is_skipped_only_if_the_person_gives_up_the_items_that_have_not_begun() {
    let mut pair = Pair::new(&calling(EACH, "concurrency: 1"), CHILD);
    let id = pair.start(customers());
    run_calls(&mut pair, 2, &[1]);
    let error = pair.error(id);
    assert!(error.message.contains("3 have not begun"), "{error:?}");
    for result in [None, Some("7".into())] {
        let reply = pair.caller.ask(repair(id, 0, Repair::skip(result)));
        let reason = reply.expect_err("a rejection").to_string();
        assert!(
            reason.contains("not begun (3)") && reason.contains("--later-pages"),
            "{reason}"
        );
    }
    let confirmed = Repair::Skip {
        result: None,
        later_pages: true,
    };
    pair.caller.send(repair(id, 0, confirmed));
    assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
}

#[test]
fn skip_needs_no_confirmation_when_all_calls_have_begun() {
    for (fields, more, calls) in [(EACH, "concurrency: 1", 5), ("flow: child", "", 1)] {
        let mut pair = Pair::new(&calling(fields, more), CHILD);
        let id = pair.start(customers());
        run_calls(&mut pair, calls, &[calls - 1]);
        pair.caller.send(repair(id, 0, Repair::skip(None)));
        assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
    }
}
