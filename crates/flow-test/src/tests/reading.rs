use super::*;
use crate::{FileReport, junit};

fn problems(read: Result<Suite, Vec<FileProblem>>) -> Vec<String> {
    let problems = read.err().expect("problems");
    problems.iter().map(ToString::to_string).collect()
}

#[test]
fn mistakes_name_their_place_and_what_is_allowed() {
    let flow = chain(&[WORKER, HTTP, LOG]);
    for (test, place, text) in [
        ("exepct: {}", "exepct", "did you mean `expect`?"),
        ("expect: {error: null}", "expect/error", "has no value"),
        ("at: today", "at", "RFC 3339"),
        ("at: '2999-01-01T00:00:00Z'", "at", "1970 to 2199"),
        ("flow: g", "flow", "is none of `f`"),
        ("headers: {a: [1]}", "headers/a", "must be a string"),
        ("nodes: {x: {data: 1}}", "nodes/x", "known here: a, b, c"),
        (
            "nodes: {a: {id: 7}}",
            "nodes/a",
            "one of `data`, `messages`",
        ),
        ("nodes: {a: {data: 1, error: X}}", "nodes/a", "exactly one"),
        (
            "nodes: {a: {data: 1, status: 1}}",
            "nodes/a/status",
            "known here: data",
        ),
        (
            "nodes: {a: [{data: 1, times: 0}]}",
            "nodes/a/0/times",
            "`always`",
        ),
        (
            "nodes: {a: {data: 1, after: 5}}",
            "nodes/a/after",
            "a duration",
        ),
        (
            "nodes: {a: {messages: [{id: 1}]}}",
            "nodes/a/messages/0/id",
            "known here",
        ),
        (
            "nodes: {a: {error: {fatal: true}}}",
            "nodes/a/error/code",
            "is missing",
        ),
        (
            "nodes: {b: {data: 1}}",
            "nodes/b/data",
            "known here: status",
        ),
        ("nodes: {b: {status: 99}}", "nodes/b/status", "200 to 599"),
        ("nodes: {b: {failure: x}}", "nodes/b/failure", "`noAnswer`"),
        (
            "nodes: {b: {failure: noAnswer, body: 1}}",
            "nodes/b/body",
            "no answer",
        ),
        (
            "nodes: {b: {headers: {a b: c}}}",
            "nodes/b/headers/a b",
            "not allow",
        ),
        ("nodes: {c: {data: 1}}", "nodes/c", "really runs"),
        ("answers: {a: {data: 1}}", "answers/a", "`waitFor`"),
        ("expect: {x: {runs: 0}}", "expect/x", "took, a, b, c"),
        ("expect: {state: done}", "expect/state", "`succeeded`"),
        ("expect: {outputs: 1}", "expect/outputs", "must be an array"),
        (
            "expect: {a: {run: 1}}",
            "expect/a/run",
            "did you mean `runs`?",
        ),
        (
            "expect: {a: {runs: one}}",
            "expect/a/runs",
            "a whole number",
        ),
        ("expect: {a: {sent: {}}}", "expect/a/sent", "only `http`"),
        (
            "expect: {a: {received: {id: 1}}}",
            "expect/a/received/id",
            "known here: data",
        ),
        (
            "expect: {b: {sent: [{pth: /}]}}",
            "expect/b/sent/0/pth",
            "`path`",
        ),
    ] {
        let found = problems(read_test(&flow, test));
        let begins = format!("a.test.yaml: error /tests/0/{place}: ");
        let is_right = found.len() == 1 && found[0].starts_with(&begins) && found[0].contains(text);
        assert!(is_right, "{test}: {found:#?}");
    }
}

#[test]
fn mistakes_of_whole_files_name_the_file() {
    let good = chain(&[HTTP]);
    let one = "flow: flow.yaml\ntests: [{name: t}]";
    let with = |more: &str| format!("{one}\n{more}");
    for (flows, file, begins) in [
        (&*good, &*good, "a.test.yaml: error /: a test file has"),
        (&good, "tests: [{name: t}]", "a.test.yaml: error /flow: "),
        (
            &good,
            "{flow: flow.yaml, tests: []}",
            "a.test.yaml: error /tests: ",
        ),
        (
            &good,
            "{flow: flow.yaml, tests: [{name: t}, {name: t}]}",
            "a.test.yaml: error /tests/1/name: ",
        ),
        (
            &good,
            &with("uses: [gone.yaml]"),
            "gone.yaml: error /: the file cannot be read",
        ),
        (
            &good,
            &with("uses: [flow.yaml]"),
            "flow.yaml: error /name: ",
        ),
        (
            &good,
            &with("connections: {apl: {}}"),
            "a.test.yaml: error /connections/apl: ",
        ),
        (
            &good,
            &with("connections: {api: {baseUrl: x}}"),
            "a.test.yaml: error /connections/api/baseUrl: ",
        ),
        (
            "name: f",
            one,
            "a.test.yaml: error /flow: flow.yaml has no flow",
        ),
        (
            &chain(&["componentId: w"]),
            one,
            "flow.yaml: error /graph/nodes/0/function: ",
        ),
    ] {
        let found = problems(read(flows, file));
        assert!(found[0].starts_with(begins), "{file}: {found:#?}");
    }
}

#[tokio::test]
async fn junit_has_failures_and_errors_and_escapes_their_texts() {
    let flow = chain(&[LOG]);
    let mut failed = report(&flow, "data: '<a>', expect: {output: '&'}").await;
    failed.name = "bell\u{7}".to_owned();
    let xml = junit(&[
        FileReport {
            file: "a".to_owned(),
            problems: Vec::new(),
            tests: vec![report(&flow, "data: 1").await, failed],
            skipped: vec![("exe".to_owned(), "why".to_owned())],
        },
        FileReport {
            file: "b".to_owned(),
            problems: read(&flow, "{}").err().expect("problems"),
            ..FileReport::default()
        },
    ]);
    for part in [
        r#"<testsuite name="a" tests="3" failures="1" errors="0">"#,
        r#"name="exe"><skipped message="why"/>"#,
        "name=\"bell\u{fffd}\"",
        r#"<failure message="output: expected &quot;&amp;&quot;, got &quot;&lt;a&gt;&quot;">"#,
        r#"<testsuite name="b" tests="1" failures="0" errors="1">"#,
    ] {
        assert!(xml.contains(part), "{part} in {xml}");
    }
}
