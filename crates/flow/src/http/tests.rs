//! Tests of the requests of `http` nodes.

mod answers;

use serde_json::json;
use tidemill_types::flow::WebhookTrigger;
use tidemill_types::limits::{
    HTTP_BODY_BYTES_MAX, HTTP_HEADER_CHARS_MAX, HTTP_HEADERS_MAX, HTTP_URL_BYTES_MAX,
};

use super::*;
use crate::webhook;

fn plan(fields: &Value) -> HttpPlan {
    let plan = HttpPlan::compile(fields.to_string().as_bytes());
    plan.unwrap_or_else(|error| panic!("{fields}: {error:?}"))
}

fn message(data: &Value) -> Message {
    Message {
        data: data.to_string().into(),
        ..Message::default()
    }
}

fn input(message: &Message) -> HttpInput<'_> {
    HttpInput {
        message,
        created_at: Timestamp::from_millis(1_800_000_000_000),
        place: None,
        callback_url: "",
    }
}

/// Returns the request for a message with this data, or the message of the error.
fn call(fields: Value, data: &Value) -> Result<HttpCall, String> {
    let message = message(data);
    let call = plan(&fields).call(&input(&message));
    call.map_err(|error| {
        assert!(error.fatal && error.code == FIELD_INVALID, "{error:?}");
        error.message
    })
}

/// Returns the type and the text of the body.
fn body(fields: Value, data: &Value) -> Result<(String, String), String> {
    let mut fields = fields;
    fields["method"] = json!("POST");
    let body = call(fields, data)?.body.expect("a body");
    let text = String::from_utf8(body.bytes.to_vec()).expect("UTF-8");
    Ok((body.content_type, text))
}

#[test]
fn empty_list_does_not_take_the_filter_from_a_request_that_changes_something() {
    for (method, ids, is_sent) in [
        ("DELETE", json!([]), false),
        ("DELETE", json!([null]), false),
        ("DELETE", json!([1]), true),
        ("DELETE", json!(null), true),
        ("GET", json!([]), true),
    ] {
        let fields = json!({"method": method, "query": {"id": "{% ids %}"}});
        assert_eq!(
            call(fields, &json!({ "ids": ids })).is_ok(),
            is_sent,
            "{method} {ids}"
        );
    }
}

#[test]
fn sample_node_becomes_a_request() {
    let fields = json!({
        "method": "POST",
        "path": "/customers/{% customer.id %}/orders",
        "query": {"notify": "{% notify ?? null %}", "tag": ["new", "{% tag %}"], "limit": 5},
        "headers": {"X-Source": "shop {% customer.id %}"},
        "body": "{% {'lines': items, 'total': $sum(items.price)} %}",
    });
    let data = json!({"customer": {"id": 7}, "tag": "a&b", "items": [{"price": 2}, {"price": 3}]});
    let expected = HttpCall {
        method: "POST",
        address: HttpAddress::Path("/customers/7/orders".into()),
        shown_address: "/customers/{% customer.id %}/orders".into(),
        query: [("tag", "new"), ("tag", "a&b"), ("limit", "5")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        headers: vec![("x-source".into(), "shop 7".into())],
        body: Some(HttpBody {
            content_type: "application/json".into(),
            bytes: r#"{"lines":[{"price":2},{"price":3}],"total":5}"#.into(),
        }),
    };
    assert_eq!(call(fields, &data), Ok(expected));
}

/// Each row has a value, and what becomes of it in a path, a query, a header and a member of a JSON body.
#[test]
fn each_type_of_value_is_handled_as_documented() {
    const FAILS: &str = "fails";
    for (data, path, query, header, member) in [
        (json!({}), FAILS, FAILS, FAILS, "{}"),
        (json!({"v": null}), FAILS, "", "", r#"{"v":null}"#),
        (
            json!({"v": "a/b"}),
            "/a%2Fb",
            "v=a/b",
            "v=a/b",
            r#"{"v":"a/b"}"#,
        ),
        (json!({"v": 1.5}), "/1.5", "v=1.5", "v=1.5", r#"{"v":1.5}"#),
        (
            json!({"v": true}),
            "/true",
            "v=true",
            "v=true",
            r#"{"v":true}"#,
        ),
        (
            json!({"v": [1, "x"]}),
            FAILS,
            "v=1 v=x",
            FAILS,
            r#"{"v":[1,"x"]}"#,
        ),
        (
            json!({"v": {"a": 1}}),
            FAILS,
            FAILS,
            FAILS,
            r#"{"v":{"a":1}}"#,
        ),
    ] {
        let show = |pairs: Vec<(String, String)>| {
            let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
            pairs.collect::<Vec<_>>().join(" ")
        };
        let fails = |_| FAILS.to_owned();
        let found = call(json!({"path": "/{% v %}"}), &data).map(|call| match call.address {
            HttpAddress::Path(path) => path,
            HttpAddress::Url(url) => panic!("{url}"),
        });
        assert_eq!(found.unwrap_or_else(fails), path, "{data}");
        let found = call(json!({"query": {"v": "{% v %}"}}), &data).map(|call| show(call.query));
        assert_eq!(found.unwrap_or_else(fails), query, "{data}");
        let found =
            call(json!({"headers": {"v": "{% v %}"}}), &data).map(|call| show(call.headers));
        assert_eq!(found.unwrap_or_else(fails), header, "{data}");
        let found = body(json!({"body": {"v": "{% v %}"}}), &data).map(|(_, text)| text);
        assert_eq!(found.unwrap_or_else(fails), member, "{data}");
    }
}

#[test]
fn error_names_the_field_and_the_expression() {
    let data = json!({"list": [1, 2], "object": {}, "nothing": null});
    for (fields, expected) in [
        (
            json!({"path": "/a/{% customer.id %}"}),
            r#"/fields/path: "customer.id" returned nothing, which is not text"#,
        ),
        (
            json!({"path": "/a/{% nothing %}"}),
            r#"/fields/path: "nothing" returned null, which is not text"#,
        ),
        (
            json!({"query": {"q": "{% customer.id %}"}}),
            "/fields/query/q: the expression returned nothing: add `?? null` if the value is optional",
        ),
        (
            json!({"query": "{% list %}"}),
            "/fields/query: must be an object",
        ),
        (
            json!({"headers": "{% {'a b': 1} %}"}),
            "/fields/headers/a b: is no name of a header: letters, digits, `-`, `_` and `.` are allowed",
        ),
        (
            json!({"headers": {"a": "{% 'x\r\ny: z' %}"}}),
            "/fields/headers/a: must be printable ASCII, at most 8192 characters",
        ),
        (
            json!({"headers": "{% {'Authorization': 'x'} %}"}),
            "/fields/headers/Authorization: credentials belong into a connection",
        ),
        (
            json!({"method": "PUT", "body": "{% customer %}"}),
            "/fields/body: the expression returned nothing",
        ),
        (
            json!({"method": "PUT", "body": {"a": ["{% customer %}"]}}),
            "/fields/body/a/0: the expression returned nothing",
        ),
        (
            json!({"method": "PUT", "body": {"a": "{% $error('no') %}"}}),
            r#"/fields/body/a: "$error('no')": D3137: no"#,
        ),
        (
            json!({"url": "{% list[0] %}"}),
            "/fields/url: the value must start with `https://` or `http://`",
        ),
        (
            json!({"method": "PUT", "attachment": "payload"}),
            "/fields/attachment: the message has no attachment \"payload\"",
        ),
    ] {
        assert_eq!(call(fields, &data), Err(expected.to_owned()));
    }
}

#[test]
fn url_without_connection_can_contain_values() {
    let data = json!({"id": "a/b", "callback": " https://c.example/x?token=1 "});
    for (url, expected) in [
        ("https://api.example", "https://api.example"),
        (
            "https://api.example:8443/a/{% id %}",
            "https://api.example:8443/a/a%2Fb",
        ),
        ("{% callback %}", "https://c.example/x?token=1"),
    ] {
        let call = call(json!({"url": url}), &data).expect(url);
        assert_eq!(call.address, HttpAddress::Url(expected.into()));
        assert_eq!(call.shown_address, url);
    }
}

#[test]
fn bodies_are_encoded_by_their_field() {
    let data = json!({"name": "Ü & <b>", "n": 1});
    for (fields, content_type, text) in [
        (
            json!({"body": "Hi {% n %}"}),
            "text/plain; charset=utf-8",
            "Hi 1",
        ),
        (json!({"body": null}), "application/json", "null"),
        (json!({"body": [1, "{% n %}"]}), "application/json", "[1,1]"),
        (
            json!({"body": "{% $string({'a': n}) %}", "headers": {"Content-Type": "application/json"}}),
            "application/json",
            r#"{"a":1}"#,
        ),
        (
            json!({"form": {"name": "{% name %}", "n": [1, 2], "gone": null}}),
            "application/x-www-form-urlencoded",
            "name=%C3%9C%20%26%20%3Cb%3E&n=1&n=2",
        ),
        (
            json!({"xml": {"o:order": {"_attr": {"id": 7}, "name": "{% name %}", "line": ["a", null]}}}),
            "application/xml",
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
             <o:order id=\"7\"><name>Ü &amp; &lt;b&gt;</name><line>a</line><line></line></o:order>",
        ),
    ] {
        let found = body(fields, &data);
        assert_eq!(found, Ok((content_type.to_owned(), text.to_owned())));
    }
    assert_eq!(call(json!({}), &data).expect("a request").body, None);
}

#[test]
fn attachments_are_sent_unchanged() {
    let mut message = message(&json!({"title": "a"}));
    let file = Bytes::from_static(&[0, 255, b'\r', b'\n']);
    message.attachments.insert("payload".into(), file.clone());
    message
        .headers
        .insert("content-type".into(), "image/png".into());
    let send = |fields: Value| {
        let call = plan(&fields).call(&input(&message)).expect("a request");
        call.body.expect("a body")
    };
    let whole = send(json!({"method": "PUT", "attachment": "{% 'payload' %}"}));
    assert_eq!((&*whole.content_type, whole.bytes), ("image/png", file));
    let fields = json!({"method": "POST", "multipart": {
        "title": "{% title %}",
        "file": {"attachment": "payload", "fileName": "a\"b.png"},
    }});
    let parts = send(fields.clone());
    let boundary = parts
        .content_type
        .strip_prefix("multipart/form-data; boundary=")
        .expect("a boundary");
    let expected = [
        format!("--{boundary}\r\ncontent-disposition: form-data; name=\"title\"\r\n\r\na\r\n"),
        format!("--{boundary}\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a%22b.png\"\r\n"),
        "content-type: image/png\r\n\r\n".to_owned(),
    ]
    .concat();
    let expected = [expected.as_bytes(), &[0, 255, b'\r', b'\n']].concat();
    let expected = [expected, format!("\r\n--{boundary}--\r\n").into_bytes()].concat();
    assert_eq!(parts.bytes, expected);
    assert_eq!(parts, send(fields), "each attempt sends the same");
}

#[test]
fn written_xml_is_read_as_the_same_value() {
    let value = json!({"order": {
        "_attr": {"id": "7", "note": "a \"b\"\n<c>"},
        "_": "text & more",
        "line": [{"n": "1"}, {"n": "2", "x": ""}],
        "name": "Ü\r\t]]>",
    }});
    let xml = xml::write(&value).expect("XML");
    let request = webhook::Request {
        method: webhook::Method::Post,
        suffix: String::new(),
        query: String::new(),
        headers: [("content-type", "application/xml")].into_iter().collect(),
        body: xml.clone().into(),
    };
    let trigger = WebhookTrigger::default();
    let message = webhook::message(&request, &trigger, 1_000_000).expect(&xml);
    let read: Value = serde_json::from_slice(&message.data).expect("JSON");
    assert_eq!(read, value, "{xml}");
    for invalid in [
        json!("a"),
        json!({}),
        json!({"a": 1, "b": 1}),
        json!({"a": [1, 2]}),
        json!({"a b": 1}),
        json!({"a": "\u{1}"}),
        json!({"a": {"_attr": {"b": [1]}}}),
    ] {
        assert!(xml::write(&invalid).is_err(), "{invalid}");
    }
}

#[test]
fn time_is_that_of_the_step() {
    let call = call(json!({"query": {"at": "{% $now() %}"}}), &json!({}));
    let (_, at) = &call.expect("a request").query[0];
    assert_eq!(at, "2027-01-15T08:00:00.000Z");
}

#[test]
fn request_can_use_the_whole_message() {
    let mut message = message(&json!({}));
    message.headers.insert("x-id".into(), "5".into());
    message.metadata = Bytes::from_static(br#"{"query": {"page": "2"}}"#);
    let plan = plan(&json!({"path": "/{% $headers.`x-id` %}", "query": "{% $query %}"}));
    let call = plan.call(&input(&message)).expect("a request");
    assert_eq!(call.address, HttpAddress::Path("/5".into()));
    assert_eq!(call.query, [("page".to_owned(), "2".to_owned())]);
}

#[test]
fn long_name_of_a_long_list_is_rejected_before_it_is_repeated() {
    // 100 GB, if each item gets the name.
    let data = json!({"r": {"x".repeat(1_000_000): vec![1; 100_000]}});
    for (key, value) in [
        ("query", "r"),
        ("form", "r"),
        ("multipart", "r"),
        ("xml", "$"),
    ] {
        let fields = json!({"method": "POST", key: format!("{{% {value} %}}")});
        let error = call(fields, &data).expect_err(key);
        assert!(
            error.contains("would have more than") && error.len() < 1_000,
            "{key}"
        );
    }
}

#[test]
fn size_of_each_part_of_a_request_is_limited() {
    let text = |length: usize| json!("x".repeat(length));
    let many = |count: usize| -> Value {
        let headers = (0..count).map(|n| (format!("x-{n}"), json!(1)));
        Value::Object(headers.collect())
    };
    for (fields, most, over) in [
        (
            json!({"path": "/{% v %}"}),
            text(HTTP_URL_BYTES_MAX - 1),
            text(HTTP_URL_BYTES_MAX),
        ),
        (
            json!({"headers": {"v": "{% v %}"}}),
            text(HTTP_HEADER_CHARS_MAX),
            text(HTTP_HEADER_CHARS_MAX + 1),
        ),
        (
            json!({"headers": "{% v %}"}),
            many(HTTP_HEADERS_MAX),
            many(HTTP_HEADERS_MAX + 1),
        ),
    ] {
        assert!(
            call(fields.clone(), &json!({"v": most})).is_ok(),
            "{fields}"
        );
        assert!(
            call(fields.clone(), &json!({"v": over})).is_err(),
            "{fields}"
        );
    }
    let mut message = message(&json!({}));
    let half = Bytes::from(vec![b'x'; HTTP_BODY_BYTES_MAX / 2]);
    message.attachments.insert("half".into(), half);
    let send = |parts: usize| {
        let parts = (0..parts).map(|n| (format!("f{n}"), json!({"attachment": "half"})));
        let parts = Value::Object(parts.collect());
        let plan = plan(&json!({"method": "POST", "multipart": parts}));
        plan.call(&input(&message)).map(drop)
    };
    assert!(send(1).is_ok());
    assert!(send(2).is_err());
}

#[test]
fn work_of_all_expressions_together_is_limited() {
    let heavy = "{% $sum([1..50000]) %}";
    let fields = |count: usize| json!({"method": "POST", "body": vec![heavy; count]});
    assert!(call(fields(1), &json!({})).is_ok());
    let error = call(fields(100), &json!({})).expect_err("too much work");
    assert!(error.contains("units of fuel together"), "{error}");
}
