use http::Method;

use super::*;
use crate::request::tests::request;

const USUAL: Rules = Rules {
    retry_on: Vec::new(),
    fail_on: Vec::new(),
    expired_on: Vec::new(),
    login: None,
};

const fn answered(status: u16) -> Event {
    Event::Answered {
        status,
        has_retry_after: false,
    }
}

const fn answered_with_retry_after(status: u16) -> Event {
    Event::Answered {
        status,
        has_retry_after: true,
    }
}

#[test]
fn table_of_outcomes_is_complete() {
    use Verdict::{Expired, Fail, Retry, Success, Unknown};
    // The event, then the consequences for a request that may be repeated, and for one that may not.
    for (event, repeatable, other) in [
        (Event::Failed(Stage::Request), Fail, Fail),
        (Event::Failed(Stage::Address), Fail, Fail),
        (Event::Failed(Stage::Certificate), Fail, Fail),
        (Event::Failed(Stage::Busy), Retry, Retry),
        (Event::Failed(Stage::Name), Retry, Retry),
        (Event::Failed(Stage::Connect), Retry, Retry),
        (Event::Failed(Stage::Sent), Retry, Unknown),
        (Event::Failed(Stage::Body { status: 200 }), Retry, Unknown),
        (Event::Failed(Stage::TooLarge { status: 200 }), Fail, Fail),
        (Event::Failed(Stage::Unreadable { status: 200 }), Fail, Fail),
        (Event::Abandoned, Retry, Unknown),
        (answered(101), Retry, Unknown),
        (answered(200), Success, Success),
        (answered(204), Success, Success),
        (answered(299), Success, Success),
        (answered(300), Fail, Fail),
        (answered(304), Fail, Fail),
        (answered(307), Fail, Fail),
        (answered(400), Fail, Fail),
        (answered(401), Expired, Expired),
        (answered(403), Fail, Fail),
        (answered(407), Expired, Expired),
        (answered(408), Retry, Unknown),
        (answered(409), Fail, Fail),
        (answered(422), Fail, Fail),
        (answered(425), Retry, Retry),
        (answered(429), Retry, Retry),
        (answered_with_retry_after(429), Retry, Retry),
        (answered(500), Retry, Unknown),
        (answered_with_retry_after(500), Retry, Unknown),
        (answered(501), Fail, Fail),
        (answered(502), Retry, Unknown),
        (answered(503), Retry, Unknown),
        (answered_with_retry_after(503), Retry, Retry),
        (answered(504), Retry, Unknown),
        (answered(505), Fail, Fail),
        // Cloudflare: the server did not answer in time.
        (answered(524), Retry, Unknown),
        (answered(999), Fail, Fail),
    ] {
        assert_eq!(judge(event, true, false, &USUAL), repeatable, "{event:?}");
        assert_eq!(judge(event, false, false, &USUAL), other, "{event:?}");
    }
    // The first request with the same key may still run.
    assert_eq!(judge(answered(409), true, true, &USUAL), Retry);
}

#[test]
fn key_is_needed_only_after_a_request_that_may_have_taken_effect() {
    let with_key = |method| Request {
        idempotency: Some(("Idempotency-Key".into(), "step-1".into())),
        ..request(method)
    };
    for (event, expected) in [
        (Event::Failed(Stage::Sent), true),
        (Event::Abandoned, true),
        (answered(409), true),
        (answered(500), true),
        (Event::Failed(Stage::Connect), false),
        (answered(200), false),
        (answered(400), false),
        (answered(429), false),
    ] {
        let needs_key = with_key(Method::POST).needs_key(event);
        assert_eq!(needs_key, expected, "{event:?}");
    }
    let mut with_rule = with_key(Method::POST);
    with_rule.rules.retry_on = vec![404, 504];
    assert!(with_rule.needs_key(answered(504)) && !with_rule.needs_key(answered(404)));
    assert!(!with_key(Method::PUT).needs_key(Event::Abandoned));
    assert!(!request(Method::POST).needs_key(Event::Abandoned));
}

#[test]
fn rules_of_the_flow_change_single_statuses() {
    let rules = Rules {
        retry_on: vec![409, 500, 404],
        fail_on: vec![404, 429, 401],
        expired_on: vec![403, 401, 409],
        login: None,
    };
    for (status, expected) in [
        (409, Verdict::Retry),
        (500, Verdict::Retry),
        (404, Verdict::Fail),
        (429, Verdict::Fail),
        (401, Verdict::Fail),
        (403, Verdict::Expired),
        (502, Verdict::Unknown),
        (200, Verdict::Success),
    ] {
        assert_eq!(
            judge(answered(status), false, false, &rules),
            expected,
            "{status}"
        );
    }
}
