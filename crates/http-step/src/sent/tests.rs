use serde_json::json;
use tidemill_http::{Body, Method, Rules};

use super::*;

/// Returns a `POST` with this query and body, and two headers: one of the connection `shop` and one of the flow.
fn request(query: &str, body: &[u8]) -> Request {
    let url = format!("https://shop.example/v2/orders{query}");
    Request {
        method: Method::POST,
        url: Url::parse(&url).expect("a URL"),
        shown_path: "/orders".into(),
        headers: vec![
            ("X-Shop".into(), "canary".into()),
            ("x-source".into(), "crm".into()),
        ],
        body: Some(Body {
            content_type: "text/plain".into(),
            bytes: Bytes::copy_from_slice(body),
        }),
        idempotency: Some(("Idempotency-Key".into(), "step-1".into())),
        is_idempotent: false,
        rules: Rules::default(),
        timeout: Duration::from_secs(1),
        answer_bytes_max: 1,
    }
}

fn shop() -> Connection {
    Connection {
        base_url: "https://shop.example/v2".into(),
        headers: [("X-Shop".to_owned(), "canary".to_owned())].into(),
        idempotency_header: "Idempotency-Key".into(),
        ..Connection::default()
    }
}

/// Returns the message that an execution shows, and its metadata.
fn shown(request: &Request, authentication: &Authentication) -> (Message, Value) {
    let sent = Sent::new(request, Some(&shop()), authentication, 2);
    let message = sent.into_peer().shown.expect("a message");
    let metadata = serde_json::from_slice(&message.metadata).expect("JSON");
    (message, metadata)
}

#[test]
fn request_is_shown_without_secrets() {
    let header = |name: &str| Authentication::Header {
        name: name.into(),
        value: "canary".into(),
    };
    let query = Authentication::Query {
        name: "key".into(),
        value: "canary".into(),
    };
    for (query, authentication, url, hidden) in [
        ("?a=1", header("X-Token"), "?a=1", Some("x-token")),
        (
            "?a=1&sig=canary",
            header("Authorization"),
            "?a=1&sig=***",
            Some("authorization"),
        ),
        ("", query.clone(), "?key=***", None),
        ("?key=canary&a=1", query, "?key=***&a=1", None),
    ] {
        let (message, metadata) = shown(&request(query, b"{\"n\": 1.10}"), &authentication);
        let expected = json!({
            "method": "POST",
            "url": format!("https://shop.example/…/orders{url}"),
            "attempt": 2,
        });
        assert_eq!(metadata, expected);
        assert_eq!(message.data, "{\"n\": 1.10}");
        let mut headers: BTreeMap<_, _> = message.headers.into_iter().collect();
        assert_eq!(
            hidden.and_then(|name| headers.remove(name)).is_some(),
            hidden.is_some()
        );
        let expected = [
            ("content-type", "text/plain"),
            ("idempotency-key", "step-1"),
            ("x-shop", "***"),
            ("x-source", "crm"),
        ];
        assert!(
            headers
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .eq(expected),
            "{headers:?}"
        );
    }
}

#[test]
fn secret_that_the_api_has_given_to_the_flow_is_hidden_everywhere() {
    let key = Authentication::Query {
        name: "key".into(),
        value: "canary/1".into(),
    };
    let mut request = request("?KEY=canary%2F1&a=1", b"{\"next\": \"canary\\/1\"}");
    request.headers[1].1 = "canary/1".into();
    let own = ("X-Api-Key".to_owned(), "of the flow".to_owned());
    request.headers.push(own);
    let (message, metadata) = shown(&request, &key);
    assert_eq!(
        metadata["url"],
        "https://shop.example/…/orders?KEY=***&a=1&key=***"
    );
    assert_eq!(message.data, "{\"next\": \"***\"}");
    assert_eq!(message.headers["x-source"], "***");
    assert_eq!(message.headers["x-api-key"], "***");
    // A number that is equal to the secret leaves no JSON.
    request.body.as_mut().expect("a body").bytes = Bytes::from_static(b"[12345678]");
    let (message, _) = shown(&request, &Authentication::token("", &"12345678".into()));
    assert_eq!(message.data, "\"[***]\"");
}

#[test]
fn long_requests_are_shown_in_part() {
    let most = HTTP_KEPT_BYTES;
    let text = "x".repeat(most);
    // The limit divides the last character.
    let long = format!("{}éé", &text[1..]);
    for (body, expected, is_whole) in [
        (text.as_bytes(), text.as_str(), true),
        (long.as_bytes(), &text[1..], false),
        (&b"\xff\xfe\x00"[..], "", false),
    ] {
        let (message, metadata) = shown(&request("", body), &Authentication::None);
        assert_eq!(message.data, json!(expected).to_string());
        let bytes = metadata["bodyBytes"].as_u64();
        assert_eq!(bytes, (!is_whole).then_some(body.len() as u64));
    }
    let mut large = request(&format!("?a={text}"), b"");
    large.headers.push(("x-large".into(), text));
    let (message, metadata) = shown(&large, &Authentication::None);
    assert_eq!(
        metadata["url"].as_str().map(|url| url.chars().count()),
        Some(most + 1)
    );
    assert!(!message.headers.contains_key("x-large"));
    assert!(message.headers.contains_key("x-source"));
}

#[test]
fn key_protects_a_request_only_at_the_same_address_and_in_the_same_header() {
    let known = protection(&shop());
    let changed = |change: fn(&mut Connection)| {
        let mut shop = shop();
        change(&mut shop);
        protection(&shop)
    };
    assert_eq!(changed(|shop| shop.description = "Shop".into()), known);
    assert_eq!(
        changed(|shop| shop.idempotency_header = "idempotency-key".into()),
        known
    );
    assert_ne!(
        changed(|shop| shop.idempotency_header = "X-Request-Id".into()),
        known
    );
    assert_ne!(
        changed(|shop| shop.base_url = "https://other.example/v2".into()),
        known
    );
    assert_eq!(changed(|shop| shop.idempotency_header.clear()), 0);
}

#[test]
fn repeated_or_long_secret_leaves_no_part_in_the_beginning() {
    for (length, copies) in [(1_000, 30), (9_000, 1)] {
        let secret = format!("canary{}", "x".repeat(length));
        let key = Authentication::token("", &secret.as_str().into());
        let body = Bytes::from(format!("{secret} ").repeat(copies));
        let (json, _) = super::beginning(&body, &key);
        assert_eq!(json, format!("\"{}\"", "*** ".repeat(copies)));
    }
}
