use serde_json::json;

use super::*;

/// Returns an answer's meaning as a short text.
fn read(status: u16, body: &Value) -> String {
    match meaning(status, body, false) {
        Asked::Issued { life_ms, .. } => format!("issued for {life_ms}"),
        Asked::Nothing(problem) => format!("nothing: {problem}"),
        Asked::Later(problem, _) => format!("later: {problem}"),
        Asked::Refused(problem) => format!("refused: {problem}"),
    }
}

#[test]
fn life_is_read_when_it_is_a_number_or_a_text() {
    for (expires_in, life_ms) in [
        (json!(3600), 3_600_000),
        (json!("3600"), 3_600_000),
        (json!(0.5), 500),
        (json!(null), 0),
        (json!(-5), 0),
        (json!("soon"), 0),
    ] {
        let body = json!({ "access_token": "a", "expires_in": expires_in });
        assert_eq!(read(200, &body), format!("issued for {life_ms}"));
    }
}

#[test]
fn error_refuses_the_credentials_when_its_status_is_200() {
    let body = json!({ "error": "bad_refresh_token", "error_description": "It is\nold." });
    let refused = "refused: the provider answered 200, bad_refresh_token: It isold.";
    assert_eq!(read(200, &body), refused);
}

#[test]
fn provider_is_asked_again_when_its_error_passes_by_itself() {
    for (status, body) in [
        (400, json!({ "error": "temporarily_unavailable" })),
        (429, json!({ "error": "slow_down" })),
        (503, json!(null)),
        // A gateway answers these, not the provider.
        (200, json!(null)),
        (400, json!(null)),
        (400, json!({ "message": "bad request" })),
        (400, json!({ "status": 400, "error": "Bad Request" })),
        (403, json!(null)),
        (404, json!({ "status": 404, "error": "Not Found" })),
        (404, json!({ "message": "no route" })),
    ] {
        let meaning = read(status, &body);
        assert!(meaning.starts_with("later: "), "{status}: {meaning}");
    }
    assert!(matches!(meaning(401, &Value::Null, true), Asked::Later(..)));
}

#[test]
fn credentials_are_refused_when_the_provider_says_it() {
    for (status, body) in [
        (400, json!({ "error": "invalid_grant" })),
        (403, json!({ "error": "access_denied" })),
        (401, json!(null)),
    ] {
        let meaning = read(status, &body);
        assert!(meaning.starts_with("refused: "), "{status}: {meaning}");
    }
}

#[test]
fn reason_contains_no_secret_when_the_provider_repeats_the_request() {
    let reason = "client_secret=t0p%3D&code=, or t0p= is wrong";
    let mut body = json!({ "error": "invalid_client", "error_description": reason });
    hide(&mut body, &["t0p=", ""]);
    assert_eq!(
        read(400, &body),
        "refused: the provider answered 400, invalid_client: client_secret=***&code=, or *** is wrong"
    );
    let mut nested = json!({ "error": { "code": "t0p=" } });
    hide(&mut nested, &["t0p="]);
    assert_eq!(nested["error"]["code"], "***");
    for code in ["a", "is the secret 7fa3"] {
        let mut body = json!({ "error": "is the secret 7fa3%2fc9a1b2" });
        hide(&mut body, &[code, "7fa3/c9a1b2"]);
        assert!(!body.to_string().contains("1b2"), "{body}");
    }
    // Providers may answer anything.
    hide(&mut json!([1]), &["t0p="]);
}

#[test]
fn stars_are_not_hidden_again() {
    let mut body = json!({ "error": "a*b" });
    hide(&mut body, &["*"; 9]);
    assert_eq!(body["error"], "a***b");
}

#[test]
fn huge_tokens_count_as_a_refusal() {
    let asked = |bytes: usize| {
        let token = "a".repeat(bytes);
        let body = json!({ "access_token": token, "refresh_token": token });
        meaning(200, &body, false).limited()
    };
    let half = tidemill_types::limits::CONNECTION_TOKEN_BYTES_MAX / 2;
    assert!(matches!(asked(half - 100), Asked::Issued { .. }));
    assert!(matches!(asked(half), Asked::Refused(_)));
}
