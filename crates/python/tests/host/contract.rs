//! Tests the input of workflows, and the conversion of their results.

use std::collections::BTreeMap;

use serde_json::json;
use tidemill_types::limits::{
    ERROR_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, NODE_STATE_BYTES_MAX, PYTHON_TRACEBACK_BYTES_MAX,
};

use super::*;

/// Returns the value of an expression in the request.
const EVALUATE: &str = r#"
import dataclasses, datetime, decimal, enum, uuid

class Color(enum.Enum):
    RED = "red"

@dataclasses.dataclass
class Order:
    id: int
    total: object

class Model:
    def model_dump(self, mode):
        return {"mode": mode}

class Missing(datetime.datetime):
    def __eq__(self, other):
        return False

    def isoformat(self):
        return "NaT"

class Nanoseconds:
    """Times as an array of numpy has them."""
    dtype = type("dtype", (), {"kind": "M"})

    def __init__(self, values=(1767323045000000000, None)):
        self.values = values

    def astype(self, unit):
        assert unit == "M8[us]"
        return Nanoseconds([datetime.datetime(2026, 1, 2, 3, 4, 5), None])

    def tolist(self):
        return list(self.values)

    def ravel(self):
        return self

Nanoseconds.__module__ = "numpy"

def endless():
    values = []
    values.append(values)
    return values

def workflow(_request, settings):
    return eval(_request["return"], globals(), {"_request": _request, "settings": settings})
"#;

fn texts(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let pairs = pairs.iter();
    let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    pairs.collect()
}

async fn evaluate(workshop: &Workshop, expression: &str) -> Report {
    let request = json!({"return": expression});
    workshop.run(&code(EVALUATE), request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn request_has_headers_files_and_body() {
    let workshop = Workshop::new();
    let code = code("def workflow(_request, settings): return repr(_request)");
    let mut call = request(json!({"host": "b", "Host": "c"}));
    call.request.headers = texts(&[
        ("content-type", "a"),
        ("host", "a"),
        ("x-github-event", "push"),
    ]);
    let files = &mut call.request.attachments;
    files.insert("file".into(), "d".into());
    let report = workshop.call(&code, call).await;
    let expected =
        "{'Content-Type': 'a', 'Host': 'c', 'X-GitHub-Event': 'push', 'file': b'd', 'host': 'b'}";
    assert_eq!(data(&report), expected);
    for (body, attachment, expected) in [
        (json!([1, 2]), None, "{'body': [1, 2]}"),
        (json!("text"), None, "{'body': 'text'}"),
        (json!(null), None, "{}"),
        (json!({}), Some("raw"), "{'body': b'raw'}"),
        // The data of other nodes may be a list, and come with a file.
        (json!([1]), Some("raw"), "{'payload': b'raw', 'body': [1]}"),
    ] {
        let mut call = request(body);
        if let Some(content) = attachment {
            let files = &mut call.request.attachments;
            files.insert("payload".into(), content.into());
        }
        assert_eq!(data(&workshop.call(&code, call).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn results_become_answers() {
    let workshop = Workshop::new();
    for (expression, status, expected) in [
        ("None", 200, "null"),
        (
            "{'a': 'é', 'b': [1.5, True]}",
            200,
            r#"{"a":"é","b":[1.5,true]}"#,
        ),
        ("{'status_code': 201, 'body': 'text'}", 201, r#""text""#),
        ("{'statusCode': 404}", 404, "null"),
        ("{'statusCode': '404'}", 404, "null"),
        ("{'status_code': 200, 'body': {'a': 1}}", 200, r#"{"a":1}"#),
        // Nothing on the way may round it.
        (
            "2 ** 200",
            200,
            "1606938044258990275541962092341162602522202993782792835301376",
        ),
        (
            "Order(1, decimal.Decimal('1.10'))",
            200,
            r#"{"id":1,"total":"1.10"}"#,
        ),
        (
            "{Color.RED: Color.RED, 3: (1, 2)}",
            200,
            r#"{"red":"red","3":[1,2]}"#,
        ),
        (
            "[datetime.date(2024, 2, 1), b'x']",
            200,
            r#"["2024-02-01","x"]"#,
        ),
        (
            "{'id': uuid.UUID(int=1)}",
            200,
            r#"{"id":"00000000-0000-0000-0000-000000000001"}"#,
        ),
        ("[Model()]", 200, r#"[{"mode":"json"}]"#),
        // A missing date of pandas, and nanoseconds of numpy, which are numbers to Python.
        ("[Missing(1, 1, 1)]", 200, "[null]"),
        ("Nanoseconds()", 200, r#"["2026-01-02T03:04:05",null]"#),
    ] {
        let report = evaluate(&workshop, expression).await;
        let answer = report.result.expect(expression);
        assert_eq!(
            (answer.status, &answer.payload.data[..]),
            (status, expected.as_bytes())
        );
        assert!(answer.payload.headers.is_empty() && answer.payload.attachments.is_empty());
    }
    let headers = "{'Content-Type': 'image/png', 'X-Count': 3, 'Date': 'x'}";
    let image = format!("{{'status_code': 200, 'headers': {headers}, 'body': b'\\xff'}}");
    let report = evaluate(&workshop, &image).await;
    let payload = report.result.expect("bytes are allowed").payload;
    assert_eq!(&payload.data[..], b"null");
    assert_eq!(payload.attachments.len(), 1);
    assert_eq!(&payload.attachments["payload"][..], b"\xff");
    let headers = texts(&[("content-type", "image/png"), ("x-count", "3")]);
    assert_eq!(payload.headers, headers);
    // A text that is JSON already must not get quotation marks on its way.
    let json =
        "{'status_code': 200, 'headers': {'Content-Type': 'Application/JSON'}, 'body': '[\"é\"]'}";
    let report = evaluate(&workshop, json).await;
    let payload = report.result.expect("a text is allowed").payload;
    assert_eq!(payload.attachments["payload"], "[\"é\"]");
    for body in ["'/wA='", "'_wA='", "b'/w A='"] {
        let encoded = format!("{{'statusCode': 200, 'isBase64Encoded': True, 'body': {body}}}");
        let payload = evaluate(&workshop, &encoded).await.result;
        let payload = payload.expect("Lambda returns bytes like this").payload;
        assert_eq!(&payload.attachments["payload"][..], b"\xff\0");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_results_name_their_place() {
    let workshop = Workshop::new();
    let too_large = format!("'x' * {MESSAGE_BYTES_MAX}");
    for (expression, message) in [
        (
            "{'items': [1, {'at': {1}}]}",
            "$.items[1].at: a set is no JSON",
        ),
        ("{'a b': [float('nan')]}", "$['a b'][0]: nan is no JSON"),
        ("[b'\\xff']", "$[0]: bytes must be text in UTF-8 here"),
        ("['\\ud800']", "$[0]: the text contains a lone surrogate"),
        ("{(1, 2): 3}", "$: the key (1, 2) must be a text"),
        ("{1: 'a', '1': 'b'}", "$.1: two keys are the same in JSON"),
        ("[{'true': 1, True: 2}]", "$[0].true: two keys are the same"),
        ("{Color.RED: 1, b'red': 2}", "$.red: two keys are the same"),
        ("endless()", "$: contains itself, or is nested too deeply"),
        ("workflow", "$: a function is no JSON"),
        (
            "{'status_code': 'ok'}",
            "$.status_code: must be a whole number from 200 to 599",
        ),
        ("{'status_code': 99}", "$.status_code: must be"),
        (
            "{'status_code': 200, 'items': [1]}",
            "$.items: would be lost",
        ),
        (
            "{'status_code': 200, 'body': {'ok': True}, 'ok': False}",
            "$.ok: would be lost",
        ),
        (
            "{'statusCode': 200, 'isBase64Encoded': True, 'body': 'a'}",
            "$.body: must be Base64",
        ),
        (
            "{'status_code': 200, 'headers': {'a b': 1}}",
            "$.headers['a b']: is no name",
        ),
        (
            "{'status_code': 200, 'headers': {'a': 'é'}}",
            "$.headers.a: must be printable",
        ),
        (
            "{'status_code': 200, 'headers': ['a']}",
            "$.headers: must be a dict",
        ),
        (
            too_large.as_str(),
            "the result has 16,777,218 bytes, at most 16,777,216 are allowed",
        ),
    ] {
        let report = evaluate(&workshop, expression).await;
        let (code, text) = failure(&report);
        assert_eq!(code, "PYTHON_RESULT", "{expression}: {text}");
        assert!(text.starts_with(message), "{expression}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn written_settings_are_reported() {
    let workshop = Workshop::new();
    let code = code("def workflow(_request, settings): exec(_request['do'])");
    let call = |action: &str| {
        let mut call = request(json!({"do": action}));
        let settings = json!({"cursor": 18_446_744_073_709_551_615_u64, "old": {"b": 1, "a": 2}, "token": "x"});
        call.settings = settings.as_object().expect("an object").clone();
        call.secrets = vec!["token".into()];
        call
    };
    let action = "assert settings['cursor'] == 2 ** 64 - 1; settings.update(cursor=None, old={'a': 2, 'b': 1}, new=[1])";
    let report = workshop.call(&code, call(action)).await;
    assert_eq!(data(&report), Value::Null);
    let changed: Vec<_> = report.changed.into_iter().collect();
    assert_eq!(
        changed,
        [
            ("cursor".to_owned(), Some(Value::Null)),
            ("new".to_owned(), Some(json!([1]))),
        ]
    );
    let report = workshop.call(&code, call("del settings['old']")).await;
    let changed: Vec<_> = report.changed.into_iter().collect();
    assert_eq!(changed, [("old".to_owned(), None)]);
    let too_large = format!("settings['a'] = 'x' * {NODE_STATE_BYTES_MAX}");
    for (action, message) in [
        ("settings['token'] = 'y'", "setting token: is a secret"),
        ("settings.clear()", "setting token: is a secret"),
        ("settings['a'] = [{1}]", "setting a[0]: a set is no JSON"),
        (
            "settings['a'] = 2 ** 64",
            "setting a: an integer in settings may have 64 bits",
        ),
        (
            "settings[1] = 1",
            "the name of a setting must be a text, not 1",
        ),
        (too_large.as_str(), "the run has written settings of"),
    ] {
        let report = workshop.call(&code, call(action)).await;
        let (code, text) = failure(&report);
        assert_eq!(code, "PYTHON_SETTINGS", "{action}: {text}");
        assert!(text.starts_with(message), "{action}: {text}");
        assert!(report.changed.is_empty());
    }
    // Nothing is stored of a run that fails.
    let report = workshop.call(&code, call("settings['a'] = 1; 1 / 0")).await;
    assert_eq!(failure(&report).0, "PYTHON_EXCEPTION");
    assert!(report.changed.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn signature_tells_how_a_workflow_is_called() {
    let workshop = Workshop::new();
    for (function, kind, expected) in [
        (
            "def workflow(settings): return settings",
            Kind::Pull,
            json!({}),
        ),
        (
            "def workflow(settings, limit=5): return limit",
            Kind::Pull,
            json!(5),
        ),
        (
            "def workflow(settings): return {'status_code': 404}",
            Kind::Pull,
            json!({"status_code": 404}),
        ),
        (
            "def workflow(request, settings): return request",
            Kind::Catch,
            json!({"a": 1}),
        ),
        (
            "def workflow(request, settings, x=1): return x",
            Kind::Catch,
            json!(1),
        ),
        (
            "def workflow(request): return request",
            Kind::Catch,
            json!({"a": 1}),
        ),
        (
            "def workflow(_request, settings=None): return [_request, settings]",
            Kind::Catch,
            json!([{"a": 1}, {}]),
        ),
        (
            "def workflow(ctx, _settings): return _settings",
            Kind::Pull,
            json!({}),
        ),
        (
            "def workflow(settings, ctx): return settings",
            Kind::Pull,
            json!({}),
        ),
        (
            "def workflow(ctx, settings, _request): return [_request, settings]",
            Kind::Catch,
            json!([{"a": 1}, {}]),
        ),
        (
            "def workflow(order, settings=None): return order",
            Kind::Catch,
            json!({"a": 1}),
        ),
        (
            "def workflow(*arguments): return len(arguments)",
            Kind::Catch,
            json!(2),
        ),
        (
            "async def workflow(request, settings): return 7",
            Kind::Catch,
            json!(7),
        ),
    ] {
        let code = code(function);
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        let loaded = loaded.expect(function);
        assert_eq!(loaded.kind, kind, "{function}");
        assert!(loaded.version.starts_with("3."), "{}", loaded.version);
        assert_eq!(loaded.sandbox, "none: it is switched off");
        let report = workshop.run(&code, json!({"a": 1})).await;
        assert_eq!(data(&report), expected, "{function}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_authors_are_told_that_a_parameter_is_unclear() {
    for is_strict in [true, false] {
        let workshop = Workshop::with_checks(is_strict);
        let code = code("def workflow(event): return event");
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        let is_told = loaded.is_err_and(|failure| failure.message.contains("`event`"));
        assert_eq!(is_told, is_strict);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_module_of_a_function_is_found_before_it_runs() {
    let workshop = Workshop::with_checks(true);
    let load = async |body: &str| {
        let code = code(&format!("import sys\ndef workflow(settings):\n{body}"));
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        loaded.map_err(|failure| (failure.code, failure.line, failure.module))
    };
    for (body, line, module) in [
        (" import helpers", 3, Some("helpers")),
        (
            " if settings:\n  from helpers.a import b",
            4,
            Some("helpers"),
        ),
        (" import json, helpers", 3, Some("helpers")),
        (
            " try: import json\n except ImportError: import helpers",
            4,
            Some("helpers"),
        ),
        (
            " try: import helpers\n except KeyError: pass",
            3,
            Some("helpers"),
        ),
        (" from . import helpers", 3, None),
    ] {
        let expected = ("PYTHON_LOAD", Some(line), module.map(str::to_owned));
        assert_eq!(load(body).await.expect_err(body), expected, "{body}");
    }
    for body in [
        " import json, xml.etree",
        " try: import helpers\n except ImportError: pass",
        " try: import helpers\n except (KeyError, ModuleNotFoundError): pass",
        " if sys.platform == 'none': import helpers",
    ] {
        load(body).await.expect(body);
    }
    // A node may have run such a file for years.
    let node = Workshop::new();
    let code = code("def workflow(settings): import helpers");
    let loaded = node.host.load(&node.environment, &code, 512).await;
    loaded.expect("a file that can be loaded");
}

#[tokio::test(flavor = "multi_thread")]
async fn traceback_shows_only_lines_of_the_user() {
    let workshop = Workshop::new();
    let code = code(
        "def load(order):\n    return order['id']\n\nasync def workflow(_request, settings):\n    return load({})\n",
    );
    let report = workshop.run(&code, json!({})).await;
    let failure = report.result.expect_err("a KeyError");
    assert_eq!(
        (failure.message.as_str(), failure.line),
        ("KeyError: 'id'", Some(2))
    );
    let lines: Vec<&str> = failure.traceback.lines().collect();
    // Later versions of Python also mark the place in a line.
    let lines: Vec<&str> = lines
        .into_iter()
        .filter(|line| !line.contains('^'))
        .collect();
    assert_eq!(
        lines,
        [
            "Traceback (most recent call last):",
            "  File \"signup.py\", line 5, in workflow",
            "    return load({})",
            "  File \"signup.py\", line 2, in load",
            "    return order['id']",
            "KeyError: 'id'",
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_text_of_an_exception_is_cut() {
    let workshop = Workshop::new();
    let code = code("def workflow(settings): raise ValueError('begin' + 'é' * 100000 + 'end')");
    let report = workshop.run(&code, Value::Null).await;
    let failure = report.result.expect_err("a ValueError");
    for (text, limit) in [
        (&failure.message, ERROR_MESSAGE_BYTES_MAX),
        (&failure.traceback, PYTHON_TRACEBACK_BYTES_MAX),
    ] {
        assert!(text.len() > limit / 2 && text.len() <= limit);
        assert!(text.contains("begin") && text.trim_end().ends_with("end"));
    }
}
