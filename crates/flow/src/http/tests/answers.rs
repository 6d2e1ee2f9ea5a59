//! Tests of the answers of `http` nodes, and of their pages.

use tidemill_types::limits::HTTP_PAGES_DEFAULT;

use super::*;

fn response(status: u16, body: &Value) -> Message {
    Message {
        headers: [("x-total".to_owned(), "3".to_owned())].into(),
        metadata: json!({"status": status}).to_string().into(),
        ..message(body)
    }
}

fn answer(fields: &Value, data: &Value, body: &Value) -> Result<HttpResult, String> {
    let message = message(data);
    let result = plan(fields).answer(
        &input(&message),
        &response(201, body),
        &HttpOmitted::default(),
    );
    result.map_err(|error| error.message)
}

fn data_of(result: &HttpResult) -> Vec<Value> {
    let messages = result.messages.iter();
    messages
        .map(|message| serde_json::from_slice(&message.data).expect("JSON"))
        .collect()
}

#[test]
fn answer_becomes_the_message() {
    let body = json!({"id": 9});
    let result = answer(&json!({}), &json!({"n": 1}), &body).expect("a result");
    assert_eq!(result.messages, [response(201, &body)]);
    assert_eq!((result.is_failure, result.next), (false, None));
    let output =
        "{% $merge([$, {'order': $response.body.id, 'total': $response.headers.`x-total`}]) %}";
    let result = answer(&json!({"output": output}), &json!({"n": 1}), &body).expect("a result");
    assert_eq!(
        data_of(&result),
        [json!({"n": 1, "order": 9, "total": "3"})]
    );
    assert_eq!(result.messages[0].metadata, response(201, &body).metadata);
}

#[test]
fn condition_can_call_an_answer_a_failure() {
    let fields = json!({"failWhen": "{% $response.body.ok = false %}"});
    for (body, is_failure) in [
        (json!({"ok": false}), true),
        (json!({"ok": true}), false),
        (json!(null), false),
    ] {
        let result = answer(&fields, &json!({}), &body).expect("a result");
        assert_eq!(result.is_failure, is_failure, "{body}");
        assert_eq!(result.messages.is_empty(), is_failure, "{body}");
    }
}

#[test]
fn error_about_an_answer_says_that_the_request_was_answered() {
    let fields = json!({"failWhen": "{% $response.body.error %}"});
    assert_eq!(
        answer(&fields, &json!({}), &json!({})),
        Err("the request was answered with status 201, but /fields/failWhen: must return true or false".into())
    );
    let fields = json!({"output": {"a": ["{% $response.body.error %}"]}});
    assert_eq!(
        answer(&fields, &json!({}), &json!({})),
        Err("the request was answered with status 201, but /fields/output/a/0: the expression returned nothing".into())
    );
}

#[test]
fn each_item_of_a_page_becomes_a_message() {
    let fields = json!({
        "pages": {"next": "{% $response.body.next %}", "items": "{% $response.body.orders[id > 0] %}"},
    });
    for (orders, expected) in [
        (
            json!([{"id": 1}, {"id": 2}]),
            vec![json!({"id": 1}), json!({"id": 2})],
        ),
        // JSONata returns a computed list with one item as the item.
        (json!([{"id": 1}]), vec![json!({"id": 1})]),
        (json!([]), vec![]),
        (json!(null), vec![]),
    ] {
        let result = answer(&fields, &json!({}), &json!({"orders": orders})).expect("a result");
        assert_eq!(data_of(&result), expected, "{orders}");
        assert_eq!(result.next, None);
    }
    let mut fields = fields;
    fields["output"] = json!({"order": "{% $response.body.id %}", "shop": "{% shop %}"});
    let body = json!({"orders": [{"id": 1}, {"id": 2}]});
    let result = answer(&fields, &json!({"shop": "a"}), &body).expect("a result");
    let expected = [
        json!({"order": 1, "shop": "a"}),
        json!({"order": 2, "shop": "a"}),
    ];
    assert_eq!(data_of(&result), expected);
}

#[test]
fn unreadable_body_is_neither_a_last_page_nor_a_success() {
    const JSON: &str = "application/json; charset=utf-8";
    let pages = json!({"pages": {"next": "{% $response.body.next %}"}});
    let lines =
        json!({"pages": {"next": "{% null %}", "items": "{% $split($response.body, ',') %}"}});
    let fail_when = json!({"failWhen": "{% $response.body.ok = false %}"});
    let unrelated = json!({"output": "{% $response.status %}"});
    let items = |items: &str| json!({"pages": {"next": "{% null %}", "items": items}});
    let (all, some) = (
        items("{% $response.body %}"),
        items("{% $response.body[open].id %}"),
    );
    let (cut, file) = (json!("{\"ok\": fal"), json!({}));
    for (fields, kind, body, is_read) in [
        (&pages, JSON, &cut, false),
        (&pages, JSON, &file, false),
        (&pages, "text/html", &json!("<h1>Maintenance"), false),
        (&all, "text/html", &json!("<h1>Maintenance"), false),
        (&some, "text/html", &json!("<h1>Maintenance"), false),
        (&lines, "text/csv", &json!("a,b"), true),
        (&fail_when, JSON, &cut, false),
        (&fail_when, JSON, &file, false),
        (&fail_when, JSON, &json!("OK"), true),
        (&unrelated, JSON, &cut, true),
    ] {
        let mut response = response(200, body);
        response
            .headers
            .insert("content-type".to_owned(), kind.to_owned());
        if *body == file {
            response
                .attachments
                .insert("payload".to_owned(), "?".into());
        }
        let result = plan(fields).answer(
            &input(&message(&json!({}))),
            &response,
            &HttpOmitted::default(),
        );
        assert_eq!(result.is_ok(), is_read, "{fields} with {body} as {kind}");
    }
}

#[test]
fn next_page_is_a_url_or_has_changed_fields() {
    let message = message(&json!({}));
    let fields = json!({
        "method": "POST",
        "path": "/orders",
        "query": {"limit": 5, "cursor": "first"},
        "headers": {"X-Page": 1},
        "body": {"cursor": null},
        "pages": {"next": "{% $response.body.next %}"},
    });
    let plan = plan(&fields);
    let first = plan.call(&input(&message)).expect("a request");
    let next = |next: Value| {
        let answered = plan.answer(
            &input(&message),
            &response(200, &json!({"next": next})),
            &HttpOmitted::default(),
        );
        let place = answered.expect("a result").next?;
        let input = HttpInput {
            place: Some(&place),
            ..input(&message)
        };
        Some(plan.call(&input).expect("a request"))
    };
    let url = next(json!("https://api.example/orders?page=2")).expect("a next page");
    assert_eq!(
        url.address,
        HttpAddress::Url("https://api.example/orders?page=2".into())
    );
    assert_eq!((url.query, url.headers), (vec![], first.headers.clone()));
    let changes =
        json!({"query": {"cursor": "b"}, "headers": {"x-page": 2}, "body": {"cursor": "b"}});
    let changed = next(changes).expect("a next page");
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    assert_eq!(changed.address, first.address);
    assert_eq!(changed.query, [pair("limit", "5"), pair("cursor", "b")]);
    assert_eq!(changed.headers, [pair("x-page", "2")]);
    assert_eq!(changed.body.expect("a body").bytes, r#"{"cursor":"b"}"#);
    for last in [json!(null), json!(""), json!(false)] {
        assert_eq!(next(last), None);
    }
    // The same request would have the same answer, for ever.
    assert_eq!(next(json!({"query": {"cursor": "first"}})), None);
}

#[test]
fn request_that_changes_something_keeps_its_filter_on_each_page() {
    let message = message(&json!({"ids": []}));
    let later = json!({"page": 2, "next": {"query": {"id": []}}});
    for (ids, place) in [("ids", None), ("[1]", Some(&later))] {
        for (method, is_sent) in [("GET", true), ("DELETE", false)] {
            let (query, pages) = (
                json!({"id": format!("{{% {ids} %}}")}),
                json!({"next": "{% $response.body.next %}"}),
            );
            let plan = plan(&json!({"method": method, "query": query, "pages": pages}));
            let call = plan.call(&HttpInput {
                place,
                ..input(&message)
            });
            assert_eq!(call.is_ok(), is_sent, "{method} {ids}");
        }
    }
}

#[test]
fn place_chooses_only_the_parts_that_next_can_return() {
    let message = message(&json!({}));
    let cursor = "($at := $response.body.at; $at ? {'query': {'at': $at, 'sort': 'id'}})";
    let link = "$response.body.at ? '/orders?at=' & $response.body.at : null";
    for (source, page, next, is_sent) in [
        (cursor, 2, json!({"query": {"at": 7, "sort": "id"}}), true),
        (cursor, 0, json!({"query": {"at": 7, "sort": "id"}}), false),
        (cursor, 2, json!({"query": {"at": 7, "sort": "x"}}), false),
        (cursor, 2, json!({"query": {"role": "admin"}}), false),
        (cursor, 2, json!({"body": {"admin": true}}), false),
        (cursor, 2, json!("/users"), false),
        (link, 2, json!("/orders?at=7"), true),
        (link, 2, json!("/users"), false),
        (link, 2, json!({"body": 1}), false),
        (link, 2, json!(null), false),
        ("$response.body.next", 2, json!("/users"), true),
    ] {
        let plan = plan(&json!({"method": "POST", "pages": {"next": format!("{{% {source} %}}")}}));
        let place = json!({"page": page, "next": next});
        let call = plan.call(&HttpInput {
            place: Some(&place),
            ..input(&message)
        });
        assert_eq!(call.is_ok(), is_sent, "{source}: {place}");
    }
}

#[test]
fn missing_cursor_does_not_lead_back_to_the_first_page() {
    let (message, omitted) = (message(&json!({})), HttpOmitted::default());
    let plan = plan(&json!({"pages": {"next": "{% {'query': {'at': $response.body.at}} %}"}}));
    let first = plan.answer(
        &input(&message),
        &response(200, &json!({"at": 2})),
        &omitted,
    );
    let place = first.expect("a result").next.expect("a next page");
    let input = HttpInput {
        place: Some(&place),
        ..input(&message)
    };
    let last = plan.answer(&input, &response(200, &json!({})), &omitted);
    assert_eq!(last.expect("a result").next, None);
}

#[test]
fn same_fields_after_a_page_with_items_are_no_end() {
    let (message, omitted) = (message(&json!({})), HttpOmitted::default());
    let third = |next: &str, second: Value| {
        let plan = plan(
            &json!({"pages": {"next": format!("{{% {next} %}}"), "items": "{% $response.body %}"}}),
        );
        let first = plan.answer(&input(&message), &response(200, &json!([1])), &omitted);
        let place = first.expect("a result").next.expect("a next page");
        let input = HttpInput {
            place: Some(&place),
            ..input(&message)
        };
        let place = plan
            .answer(&input, &response(200, &second), &omitted)
            .map_err(|error| error.code)?
            .next;
        Ok::<_, String>(place.map(|place| {
            plan.call(&HttpInput {
                place: Some(&place),
                ..input
            })
            .expect("a request")
            .query
        }))
    };
    let scroll = "{'query': {'id': 'a'}}";
    assert_eq!(third(scroll, json!([2])), Err(ANSWER_INVALID.into()));
    assert_eq!(third(scroll, json!([])), Ok(None));
    let query = |name: &str, value: &str| Ok(Some(vec![(name.to_owned(), value.to_owned())]));
    assert_eq!(
        third(
            "{'query': {'id': 'a'}, 'headers': {'x-page': $page}}",
            json!([2])
        ),
        query("id", "a")
    );
    assert_eq!(
        third("{'query': {'page': $page + 1}}", json!([2])),
        query("page", "3")
    );
}

#[test]
fn body_that_was_too_large_is_not_an_empty_object() {
    let omitted = HttpOmitted {
        data: true,
        ..HttpOmitted::default()
    };
    let plan = plan(&json!({"output": "{% {'order': $response.body} %}"}));
    let result = plan.answer(
        &input(&message(&json!({}))),
        &response(200, &json!({})),
        &omitted,
    );
    assert_eq!(result.expect_err("no body").code, ANSWER_INVALID);
}

#[test]
fn missing_page_is_an_error_when_the_limit_is_reached() {
    let message = message(&json!({}));
    let plan = plan(&json!({"pages": {"next": "{% {'query': {'page': $response.body.next}} %}"}}));
    let mut place = None;
    for page in 1..=HTTP_PAGES_DEFAULT {
        let input = HttpInput {
            place: place.as_ref(),
            ..input(&message)
        };
        assert!(plan.call(&input).is_ok(), "page {page}");
        let answer = response(200, &json!({"next": page + 1}));
        let result = plan
            .answer(&input, &answer, &HttpOmitted::default())
            .expect("a result");
        assert_eq!(result.messages.len(), 1);
        place = Some(result.next.expect("a next page"));
    }
    let input = HttpInput {
        place: place.as_ref(),
        ..input(&message)
    };
    let error = plan.call(&input).expect_err("one page too many");
    assert_eq!((&*error.code, error.fatal), (PAGES_LIMIT, true));
}

#[test]
fn answer_is_returned_unless_the_node_changes_it_or_does_not_wait() {
    for (fields, expected) in [
        (json!({"failWhen": "{% $response.status = 201 %}"}), true),
        (json!({"pages": {"next": "{% null %}"}}), true),
        (
            json!({"pages": {"next": "{% null %}", "items": "{% [] %}"}}),
            false,
        ),
        (json!({"output": "{% 1 %}"}), false),
        (json!({"wait": false}), false),
    ] {
        assert_eq!(plan(&fields).returns_answer(), expected, "{fields}");
    }
}

#[test]
fn body_of_the_next_page_has_the_format_of_the_first() {
    let form = json!({"content-type": "application/x-www-form-urlencoded"});
    let as_json = json!({"content-type": "application/json"});
    let (one, two) = (json!({"page": 1}), json!({"page": 2}));
    for (key, first, headers, next, expected) in [
        ("form", &one, None, &two, &two),
        ("form", &one, None, &json!("page=2"), &two),
        ("xml", &one, None, &two, &two),
        ("multipart", &one, None, &two, &two),
        ("body", &one, Some(&form), &two, &two),
        ("body", &json!("a"), None, &json!("b"), &json!("b")),
        ("body", &json!("a=1"), Some(&form), &two, &json!("page=2")),
        ("body", &json!("{}"), Some(&as_json), &two, &two),
    ] {
        let pages = json!({"next": "{% $response.body.next %}"});
        let fields =
            |body: &Value| json!({"method": "POST", "headers": headers, "pages": pages, key: body});
        let message = message(&json!({}));
        let place = json!({"page": 2, "next": {"body": next}});
        let second = plan(&fields(first)).call(&HttpInput {
            place: Some(&place),
            ..input(&message)
        });
        let expected = call(fields(expected), &json!({})).expect("a request");
        assert_eq!(second.expect("a request"), expected, "{key}: {first}");
    }
}

#[test]
fn expression_fails_when_it_reads_a_removed_header() {
    let (message, response) = (message(&json!({})), response(200, &json!({})));
    let removed = HttpOmitted {
        headers: ["token", "x-scroll-token"].map(str::to_owned).into(),
        ..HttpOmitted::default()
    };
    for (next, fails) in [
        ("$response.headers.token", true),
        ("$response.headers.`X-Scroll-Token`", true),
        ("$lookup($response.headers, 'x-scroll-token')", true),
        ("$response.headers.`x-absent-token`", false),
        ("$response.headers.`token-type`", false),
        ("$response.headers.link ?? $response.body.token", false),
        ("{'body': {'all': $response.headers, 'token': 1}}", false),
    ] {
        let plan = plan(&json!({"pages": {"next": format!("{{% {next} %}}")}}));
        let result = plan.answer(&input(&message), &response, &removed);
        assert_eq!(result.is_err(), fails, "{next}");
    }
}

/// A search of the source for each item and each removed header would take hours.
#[test]
fn long_output_is_not_searched_for_each_item_and_removed_header() {
    let (message, response) = (message(&json!({})), response(200, &json!({})));
    let removed = HttpOmitted {
        headers: (0..1_000).map(|n| format!("x{n}-token")).collect(),
        ..HttpOmitted::default()
    };
    let output = format!("{{% 1 /* {} */ %}}", "$response.headers.a ".repeat(3_000));
    let pages = json!({"next": "{% null %}", "items": "{% [1..10000] %}"});
    let plan = plan(&json!({"pages": pages, "output": output}));
    let result = plan.answer(&input(&message), &response, &removed);
    assert_eq!(result.expect("a result").messages.len(), 10_000);
}

#[test]
fn headers_of_the_answer_are_found_in_any_case() {
    let (data, body) = (json!({}), json!({"id": 9}));
    for (source, expected) in [
        ("$response.headers.`X-Total`", json!("3")),
        ("$lookup($response.headers, 'X-' & 'TOTAL')", json!("3")),
        ("($all := $response.headers; $all.`X-Total`)", json!("3")),
        ("$response.headers", json!({"x-total": "3"})),
        ("$exists($response.body.Id)", json!(false)),
        ("$merge([$response.headers]).`X-Total`", json!("3")),
        (
            "$merge([{'x-total': '0'}, $response.headers]).`X-Total`",
            json!("3"),
        ),
        (
            "$merge([$response.headers, {'X-Total': 1}]).`X-Total`",
            json!(1),
        ),
        (
            "$sift($response.headers, function($v) { true }).`X-Total`",
            json!("3"),
        ),
        ("$exists({'x-total': '4'}.`X-Total`)", json!(false)),
        ("{'X-Total': '3'} = $response.headers", json!(false)),
    ] {
        let fields = json!({"output": format!("{{% {source} %}}")});
        let result = answer(&fields, &data, &body).expect(source);
        assert_eq!(data_of(&result), [expected], "{source}");
    }
}
