//! Tests of the crate. Most of them run a small test file, and check which differences it reports.

mod answering;
mod calling;
mod reading;
mod recording;
mod requests;
mod running;

use std::{io, path::Path, time::Duration};

use crate::{FileProblem, Report, Suite};

/// Far more than any test needs, also on a machine that stalls.
const TIME_MAX: Duration = Duration::from_secs(300);

/// Reads a test file whose flows are in `flow.yaml`.
fn read(flows: &str, file: &str) -> Result<Suite, Vec<FileProblem>> {
    let source = |path: &Path| match path.to_str() {
        Some("flow.yaml") => Ok(flows.to_owned()),
        Some("a.test.yaml") => Ok(file.to_owned()),
        _ => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    Suite::read(Path::new("a.test.yaml"), &source)
}

/// Reads a file with one test, which has these members.
fn read_test(flows: &str, test: &str) -> Result<Suite, Vec<FileProblem>> {
    let file = format!("flow: flow.yaml\ntests: [{{name: t, {test}}}]");
    read(flows, &file)
}

async fn report(flows: &str, test: &str) -> Report {
    let suite = read_test(flows, test).unwrap_or_else(|problems| panic!("{problems:#?}"));
    suite.run(&suite.tests()[0], TIME_MAX).await
}

/// Returns the differences of a test, each as `place: expected | actual`.
async fn differences(flows: &str, test: &str) -> Vec<String> {
    let differences = report(flows, test).await.differences.into_iter();
    differences
        .map(|one| format!("{}: {} | {}", one.place, one.expected, one.actual))
        .collect()
}

async fn passes(flows: &str, test: &str) {
    let report = report(flows, test).await;
    let why = report.explanation().join("\n");
    assert!(report.has_passed(), "{test}\n{why}");
}

/// Returns a flow whose nodes `a`, `b`, … form a chain. Each text has the other members of a node.
fn chain(nodes: &[&str]) -> String {
    let ids: Vec<char> = ('a'..).take(nodes.len()).collect();
    let node = |(id, members)| format!("{{id: {id}, {members}}}");
    let nodes: Vec<String> = ids.iter().zip(nodes).map(node).collect();
    let edge = |pair: &[char]| format!("{{source: {}, target: {}}}", pair[0], pair[1]);
    let edges: Vec<String> = ids.windows(2).map(edge).collect();
    let (nodes, edges) = (nodes.join(", "), edges.join(", "));
    format!("name: f\ngraph: {{nodes: [{nodes}], edges: [{edges}]}}\n")
}

const WORKER: &str = "componentId: w, function: f";
const HTTP: &str = "componentId: http, function: request, connection: api";
const LOG: &str = "componentId: log, function: write";
