//! Tests the binary against small servers in this process: its requests, its output and its exit codes.

use std::process::{Command, Output};

use serde_json::{Value, json};
use tidemill_sdk::api::Member;

mod mock;
mod moves;
#[path = "../../../sdk/tests/sdk/server.rs"]
mod server;
mod stalled;

use mock::{Node, chain};

fn command(endpoint: &str, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidemill"));
    command
        .env_remove("TIDEMILL_TOKEN_FILE")
        .env_remove("TIDEMILL_TOKEN")
        .args(["--endpoint", endpoint])
        .args(args);
    command
}

fn tidemill(endpoint: &str, args: &[&str]) -> Output {
    command(endpoint, args).output().expect("the binary runs")
}

fn out(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("UTF-8")
}

fn err(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("UTF-8")
}

#[track_caller]
fn ends(output: &Output, code: i32) {
    assert_eq!(
        output.status.code(),
        Some(code),
        "stdout: {}\nstderr: {}",
        out(output),
        err(output)
    );
}

#[track_caller]
fn parse(output: &Output) -> Value {
    serde_json::from_str(&out(output)).unwrap_or_else(|error| panic!("{error}: {}", out(output)))
}

#[test]
fn apply_splits_files_publishes_and_starts() {
    let node = Node::start(1);
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("flows.yaml");
    let flow = |name: &str| {
        format!("name: {name}\ngraph:\n  nodes:\n    - {{id: n, componentId: c, function: f}}\n")
    };
    std::fs::write(&path, format!("{}---\n{}", flow("one"), flow("two"))).expect("written");
    let path = path.to_str().expect("UTF-8");

    let args = [
        "flow",
        "apply",
        path,
        "--publish",
        "--start",
        "--output",
        "json",
    ];
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 0);
    let applied = parse(&output);
    assert_eq!(applied.as_array().expect("a list").len(), 2);
    assert_eq!(applied[1]["name"], "two");
    assert_eq!(applied[1]["result"], "created");
    assert_eq!(applied[1]["version"], 1);
    assert_eq!(applied[1]["status"], "active");
    let documents = node.state().documents.clone();
    assert_eq!(documents.len(), 2, "one call per document");
    assert_eq!(documents[0]["name"], "one");

    let output = tidemill(&node.endpoint(), &["flow", "apply", path]);
    ends(&output, 0);
    let first = out(&output).lines().next().expect("a header").to_owned();
    assert_eq!(
        first.split_whitespace().collect::<Vec<_>>(),
        ["NAME", "ID", "DRAFT", "VERSION", "STATUS"]
    );

    std::fs::write(path, format!("{}---\n{}", flow("one"), flow("too-late"))).expect("written");
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 4);
    assert_eq!(parse(&output)[0]["status"], "active");
}

#[test]
fn many_starts_are_refused_only_if_none_has_started() {
    let node = Node::start(1);
    let start = |flow: &str| {
        let args = [
            "execution",
            "start",
            flow,
            "--count=3",
            "--parallel=1",
            "--request-id=mine",
        ];
        tidemill(&node.endpoint(), &args)
    };
    ends(&start("closed"), 5);
    let output = start("closing");
    ends(&output, 1);
    let text = err(&output);
    assert!(text.contains("1 of 3 executions have started"), "{text}");
    assert!(text.ends_with("--request-id mine\n"), "{text}");
}

#[test]
fn failed_execution_exits_with_1_and_the_reason() {
    let node = Node::start(1);
    let args = [
        "execution",
        "start",
        "orders",
        "--data",
        "{\"n\":1}",
        "--wait",
        "--output",
        "json",
    ];
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 1);
    let run = parse(&output);
    assert_eq!(run["state"], "failed");
    assert_eq!(run["output"], json!([{"data": {"done": true}}]));
    let error: Value = serde_json::from_str(&err(&output)).expect("JSON on stderr");
    assert_eq!(error["error"]["code"], "EXECUTION_FAILED");
    assert_eq!(node.state().started, ["orders {\"n\":1}"]);

    let output = tidemill(&node.endpoint(), &["execution", "start", "orders"]);
    ends(&output, 0);
    assert_eq!(
        out(&output),
        "exe_1\n",
        "only the id, because scripts read it"
    );
    let args = ["execution", "start", "orders", "--output", "json"];
    let started = parse(&tidemill(&node.endpoint(), &args));
    assert_eq!(started["id"], run["id"], "the same name as with --wait");
    assert_eq!(started["execution_id"], started["id"]);
}

#[test]
fn watch_prints_one_line_per_change_without_a_terminal() {
    let node = Node::start(1);
    let output = tidemill(&node.endpoint(), &["execution", "watch", "exe_1"]);
    ends(&output, 1);
    let lines = out(&output);
    let changes: Vec<&str> = lines
        .lines()
        .filter_map(|line| {
            line.split_once("step ")
                .or_else(|| line.split_once("execution "))
        })
        .map(|(_, change)| change)
        .collect();
    assert_eq!(
        changes,
        [
            "0 fetch: running",
            "exe_1: running",
            "0 fetch: succeeded",
            "1 push: dead, attempt 3, HTTP_500: no",
            "exe_1: failed",
        ]
    );
    assert!(!lines.contains('\u{1b}'), "no colours: {lines:?}");

    let output = tidemill(
        &node.endpoint(),
        &["execution", "watch", "exe_1", "--output", "json"],
    );
    ends(&output, 1);
    let lines: Vec<Value> = out(&output)
        .lines()
        .map(|line| serde_json::from_str(line).expect("one document per line"))
        .collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[1]["steps"][1]["error"]["code"], "HTTP_500");
}

#[test]
fn watch_ends_when_its_time_is_over() {
    let node = Node::start(1);
    let args = ["execution", "watch", "exe_quiet", "--timeout", "1s"];
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 1);
    let ended = "the execution exe_quiet is still running after 1s";
    assert!(err(&output).contains(ended), "{}", err(&output));
}

#[test]
fn cluster_status_shows_nodes_that_answer_and_nodes_that_do_not() {
    let node = Node::start(1);
    let silent = Member {
        id: 2,
        grpc: "127.0.0.1:1".to_owned(),
        ..Member::default()
    };
    node.state().members = vec![node.member(), silent];
    let args = ["cluster", "status", "--output", "json"];
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 0);
    let status = parse(&output);
    assert_eq!(status["members"][0]["answers"], true);
    assert_eq!(status["members"][1]["reachable"], false);
    let problem = status["problems"][0]["text"].as_str().expect("a text");
    let silent = "node 2 at 127.0.0.1:1 does not answer this command";
    assert!(problem.starts_with(silent), "{problem}");

    let check = ["cluster", "status", "--check"];
    ends(&tidemill(&node.endpoint(), &check), 1);
    node.state().members = vec![node.member()];
    ends(&tidemill(&node.endpoint(), &check), 0);
}

#[test]
fn unknown_execution_is_rejected_with_a_hint() {
    let node = Node::start(1);
    let output = tidemill(&node.endpoint(), &["execution", "get", "exe_2"]);
    ends(&output, 1);
    assert_eq!(
        err(&output),
        "error: there is no execution exe_2 (TM0107)\n\
         hint: list what exists with `tidemill flow list` or `tidemill execution list`\n"
    );
}

#[test]
fn exported_journal_fails_verification_after_a_change() {
    let node = Node::start(1);
    node.state().members = vec![node.member()];
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("journal.jsonl");
    let path = path.to_str().expect("UTF-8");
    let output = tidemill(&node.endpoint(), &["journal", "export", "--out", path]);
    ends(&output, 0);
    assert!(out(&output).contains("7 records"), "{}", out(&output));
    // Verification is offline: no server listens at this endpoint.
    let output = tidemill("http://127.0.0.1:1", &["journal", "verify", path]);
    ends(&output, 0);

    let text = std::fs::read_to_string(path).expect("the export");
    std::fs::write(path, text.replacen("worker:w", "worker:x", 1)).expect("written");
    let output = tidemill(
        "http://127.0.0.1:1",
        &["journal", "verify", path, "--output", "json"],
    );
    ends(&output, 1);
    assert_eq!(parse(&output)["verified"], false);
    let error: Value = serde_json::from_str(&err(&output)).expect("JSON on stderr");
    assert!(
        error["error"]["problems"][0]["message"]
            .as_str()
            .expect("text")
            .contains("`actor`")
    );

    let output = tidemill(&node.endpoint(), &["journal", "tail", "--last", "2"]);
    ends(&output, 0);
    assert_eq!(
        out(&output).lines().count(),
        4,
        "two of each partition: {}",
        out(&output)
    );
}

#[test]
fn live_verification_fails_when_nodes_differ_or_are_unreachable() {
    let (one, two) = (Node::start(1), Node::start(2));
    let members = vec![one.member(), two.member()];
    one.state().members.clone_from(&members);
    two.state().members = members;
    let output = tidemill(&one.endpoint(), &["journal", "verify", "--output", "json"]);
    ends(&output, 0);
    let report = parse(&output);
    assert_eq!(report["verified"], true);
    assert_eq!(report["chains"].as_array().expect("a list").len(), 4);

    // A node that lags behind does not differ.
    two.state()
        .journal
        .get_mut(&1)
        .expect("a chain")
        .truncate(2);
    let output = tidemill(&one.endpoint(), &["journal", "verify"]);
    ends(&output, 0);

    // A valid chain, but different from node 1's.
    two.state().journal.insert(1, chain(1, 4, "other"));
    let output = tidemill(&one.endpoint(), &["journal", "verify"]);
    ends(&output, 1);
    assert!(
        err(&output).contains("partition 1 differs between nodes"),
        "{}",
        err(&output)
    );

    let mut changed = chain(1, 4, "w");
    let mut record = changed[1].record.to_vec();
    *record.last_mut().expect("bytes") ^= 1;
    changed[1].record = record.into();
    two.state().journal.insert(1, changed);
    let output = tidemill(&one.endpoint(), &["journal", "verify"]);
    ends(&output, 1);
    assert!(
        err(&output).contains("node 2: partition 1, record 2"),
        "{}",
        err(&output)
    );

    drop(two);
    let output = tidemill(&one.endpoint(), &["--timeout", "2s", "journal", "verify"]);
    ends(&output, 1);
    assert!(
        err(&output).contains("node 2: cannot connect"),
        "{}",
        err(&output)
    );
    let args = ["--timeout", "2s", "journal", "verify", "--reachable-only"];
    let output = tidemill(&one.endpoint(), &args);
    ends(&output, 0);
}

#[test]
fn token_comes_from_a_file_or_the_environment() {
    let node = Node::start(1);
    "secret".clone_into(&mut node.token.lock().expect("no panic"));
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("token");
    std::fs::write(&file, "secret\n").expect("written");
    let file = file.to_str().expect("UTF-8");
    let get = ["execution", "get", "exe_1"];

    let output = tidemill(&node.endpoint(), &get);
    ends(&output, 4);
    assert!(err(&output).contains("--token-file"), "{}", err(&output));
    let output = tidemill(
        &node.endpoint(),
        &[&get[..], &["--token-file", file]].concat(),
    );
    ends(&output, 0);
    for (variable, value, code) in [
        ("TIDEMILL_TOKEN_FILE", file, 0),
        ("TIDEMILL_TOKEN", "secret", 0),
        ("TIDEMILL_TOKEN", "wrong-one", 4),
        ("TIDEMILL_TOKEN", "not a token", 1),
    ] {
        let mut command = command(&node.endpoint(), &get);
        let output = command.env(variable, value).output().expect("it runs");
        ends(&output, code);
        assert!(!err(&output).contains(value), "{}", err(&output));
    }
}

#[test]
fn missing_permission_exits_with_5_and_names_it() {
    let node = Node::start(1);
    let output = tidemill(&node.endpoint(), &["flow", "stop", "orders"]);
    ends(&output, 5);
    assert!(err(&output).contains("flows.control"), "{}", err(&output));
}

#[test]
fn ledger_reads_only_the_latest_occurrences() {
    let node = Node::start(1);
    let args = [
        "schedule", "ledger", "orders", "--last", "2", "--output", "json",
    ];
    let output = tidemill(&node.endpoint(), &args);
    ends(&output, 0);
    let shown = parse(&output);
    let shown = shown.as_array().expect("a list").iter();
    let shown: Vec<_> = shown.map(|one| &one["nominal"]).collect();
    assert_eq!(shown, ["latest-1", "latest-0"]);
    let table = tidemill(&node.endpoint(), &args[..5]);
    assert!(err(&table).contains("--last 0"), "{}", err(&table));
}
