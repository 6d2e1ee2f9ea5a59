//! Reads a test file. After a problem it continues, so that all problems are reported at once.

mod expect;
mod results;

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_flow::{Object, Problem, Reader, child, code, schedule::instant_ms};
use tidemill_http::Url;
use tidemill_proto::{
    json::{from_json, to_json},
    v1::Connection,
};
use tidemill_rows::table::Message;
use tidemill_types::Timestamp;

pub(crate) use self::expect::EXPECT_KEYS;
use self::results::Side;
use crate::{
    FileProblem, Suite, Test,
    flows::{CONNECTION_KEYS, Flows, NodeKey, values_of},
    suite::{Entry, Source},
};

const FILE_KEYS: &[&str] = &["flow", "uses", "connections", "nodes", "answers", "tests"];
const TEST_KEYS: &[&str] = &["name", "flow", "at", "nodes", "answers", "expect"];
const MESSAGE_KEYS: &[&str] = &["data", "headers", "metadata", "attachments"];
/// When a test without `at` starts: Monday, 2027-01-04, at 09:00 UTC.
const START: Timestamp = Timestamp::from_millis(1_799_053_200_000);
/// The first moment of the year 2200. Ids contain the time, and have no room for all moments.
const START_MS_MAX: i64 = 7_258_118_400_000;

pub(crate) fn suite(path: &Path, source: Source<'_>) -> Result<Suite, Vec<FileProblem>> {
    let values = values_of(path, source)?;
    let mistake = match &values[..] {
        [(_, value)] if value.get("graph").is_none() => return suite_of(value, path, source),
        _ => {
            "a test file has one document, with the keys `flow` and `tests`; flows have files of their own"
        }
    };
    let problem = Problem::error("", code::INVALID_VALUE, mistake);
    Err(FileProblem::all(path, vec![problem]))
}

/// Reads the document of the test file at `path`.
fn suite_of(value: &Value, path: &Path, source: Source<'_>) -> Result<Suite, Vec<FileProblem>> {
    let mut reader = Reader::default();
    let Some(file) = reader.object(value, String::new()) else {
        return Err(FileProblem::all(path, reader.problems));
    };
    reader.reject_unknown_keys(&file, FILE_KEYS, &[]);
    let mut flows = Flows::default();
    let mut problems = Vec::new();
    let folder = path.parent().unwrap_or(Path::new(""));
    let first = reader.required(&file, "flow");
    if let Some(name) = first.and_then(|name| reader.text(name, file.at("flow"))) {
        problems = flows.add_file(&folder.join(&name), source);
        if problems.is_empty() && flows.all.is_empty() {
            let message = format!("{name} has no flow: no document has the key `graph`");
            reader.error(file.at("flow"), code::INVALID_VALUE, message);
        }
    }
    for name in texts(&mut reader, &file, "uses") {
        problems.extend(flows.add_file(&folder.join(name), source));
    }
    let mut tests = Vec::new();
    if problems.is_empty() && !flows.all.is_empty() {
        tests = read_tests(&mut reader, &file, &flows);
    }
    problems.extend(FileProblem::all(path, reader.problems));
    if problems.is_empty() {
        Ok(Suite { flows, tests })
    } else {
        Err(problems)
    }
}

/// Reads the document of a test file with one test, whose flows are known. Fails with its first problem.
pub(crate) fn only_test(value: &Value, flows: &Flows) -> Result<Test, String> {
    let mut reader = Reader::default();
    let file = reader.object(value, String::new());
    let test = file.and_then(|file| read_tests(&mut reader, &file, flows).pop());
    match reader.problems.first() {
        Some(problem) => Err(problem.to_string()),
        None => test.ok_or_else(|| "there is no test".to_owned()),
    }
}

fn read_tests(reader: &mut Reader, file: &Object<'_>, flows: &Flows) -> Vec<Test> {
    let connections = connections(reader, file, flows);
    let mut shared =
        [Side::Outside, Side::Answer].map(|side| entries(reader, file, side, flows, 0));
    for entry in shared.iter_mut().flat_map(BTreeMap::values_mut) {
        // Not each test reaches each node.
        entry.must_be_used = false;
    }
    let pointer = file.at("tests");
    let list = reader.required(file, "tests");
    let Some(list) = list.and_then(|list| reader.array(list, &pointer)) else {
        return Vec::new();
    };
    if list.is_empty() {
        reader.error(pointer.clone(), code::EMPTY, "there must be a test");
    }
    let mut tests: Vec<Test> = Vec::new();
    for (index, value) in list.iter().enumerate() {
        let Some(object) = reader.object(value, child(&pointer, index)) else {
            continue;
        };
        reader.reject_unknown_keys(&object, &[TEST_KEYS, MESSAGE_KEYS].concat(), &[]);
        let name = reader.required_string(&object, "name");
        if !name.is_empty() && tests.iter().any(|test| test.name == name) {
            let message = "another test of this file has the same name";
            reader.error(object.at("name"), code::CONFLICT, message);
        }
        let names = flows.all.iter().map(|flow| &*flow.plan.name);
        let choices: Vec<(&str, usize)> = names.zip(0..).collect();
        let flow = reader.choice(&object, "flow", &choices).unwrap_or(0);
        let [mut all, mut answers] = shared.clone();
        all.extend(entries(reader, &object, Side::Outside, flows, flow));
        answers.extend(entries(reader, &object, Side::Answer, flows, flow));
        let (expected, expected_of_nodes) = expect::read(reader, &object, flows, flow);
        tests.push(Test {
            name,
            flow,
            at: start(reader, &object),
            message: message(reader, &object),
            connections: connections.clone(),
            entries: all,
            answers,
            expected,
            expected_of_nodes,
        });
    }
    tests
}

fn start(reader: &mut Reader, test: &Object<'_>) -> Timestamp {
    let Some(text) = reader.string(test, "at") else {
        return START;
    };
    let reason = match instant_ms(&text) {
        Ok(ms @ 0..START_MS_MAX) => return Timestamp::from_millis(ms),
        Ok(_) => "must be in the years 1970 to 2199".to_owned(),
        Err(reason) => reason,
    };
    reader.error(test.at("at"), code::INVALID_VALUE, reason);
    START
}

/// Returns the connections of the flow files, with the settings of the test file.
fn connections(
    reader: &mut Reader,
    file: &Object<'_>,
    flows: &Flows,
) -> BTreeMap<String, Connection> {
    let mut connections = flows.connections.clone();
    let Some(all) = reader.child_object(file, "connections") else {
        return connections;
    };
    let used = flows.keys().map(|key| &flows.node(key).credentials_id);
    let used: Vec<&str> = used.filter_map(Option::as_deref).collect();
    reject_unknown(reader, &all, "connection", &used, |name| {
        used.contains(&name)
    });
    for (name, value) in all.map {
        let Some(object) = reader.object(value, all.at(name)) else {
            continue;
        };
        let known = reader.problems.len();
        reader.reject_unknown_keys(&object, CONNECTION_KEYS, &[]);
        reader.duration(&object, "idempotencyTime");
        if let Some(Err(error)) = reader
            .string(&object, "baseUrl")
            .map(|url| Url::parse(&url))
        {
            let message = format!("must be a URL such as https://api.shop.example: {error}");
            reader.error(object.at("baseUrl"), code::INVALID_VALUE, message);
        }
        // The settings that the test does not name stay as the files have them.
        let mut settings = connections.get(name).map_or_else(|| json!({}), to_json);
        for (key, setting) in object.map {
            settings[key] = setting.clone();
        }
        match from_json::<Connection>(&settings) {
            Ok(connection) => drop(connections.insert(name.clone(), connection)),
            Err(error) if reader.problems.len() == known => {
                let pointer = format!("{}{}", object.pointer, error.pointer);
                reader.error(pointer, code::INVALID_VALUE, error.reason);
            }
            Err(_) => {}
        }
    }
    connections
}

/// Reads the member `nodes` or `answers` of a test or of the file.
fn entries(
    reader: &mut Reader,
    parent: &Object<'_>,
    side: Side,
    flows: &Flows,
    tested: usize,
) -> BTreeMap<NodeKey, Entry> {
    let key = match side {
        Side::Outside => "nodes",
        Side::Answer => "answers",
    };
    let Some(nodes) = reader.child_object(parent, key) else {
        return BTreeMap::new();
    };
    let mut entries = BTreeMap::new();
    for (name, key) in named_nodes(reader, &nodes, &[], flows, tested) {
        let entry = results::entry(
            reader,
            &nodes.map[name],
            nodes.at(name),
            (side, flows.node(key)),
        );
        entries.insert(key, entry);
    }
    entries
}

/// Returns the keys of an object that name nodes. Reports all others, except for those in `own`.
fn named_nodes<'v>(
    reader: &mut Reader,
    object: &Object<'v>,
    own: &[&str],
    flows: &Flows,
    tested: usize,
) -> Vec<(&'v str, NodeKey)> {
    let names: Vec<String> = flows.keys().map(|key| flows.name(tested, key)).collect();
    let mut known = own.to_vec();
    known.extend(names.iter().map(String::as_str));
    let kind = if own.is_empty() {
        "node"
    } else {
        "key or node"
    };
    reject_unknown(reader, object, kind, &known, |name| {
        own.contains(&name) || flows.find(tested, name).is_some()
    });
    let keys = object.map.keys().map(String::as_str);
    keys.filter(|name| !own.contains(name))
        .filter_map(|name| Some((name, flows.find(tested, name)?)))
        .collect()
}

/// Reports the keys of an object that are not the names of things of this kind.
fn reject_unknown(
    reader: &mut Reader,
    object: &Object<'_>,
    kind: &str,
    known: &[&str],
    exists: impl Fn(&str) -> bool,
) {
    for name in object.map.keys().filter(|name| !exists(name)) {
        let message = match known {
            [] => format!("unknown {kind} {name:?}; the flow has none"),
            _ => format!("unknown {kind} {name:?}; known here: {}", known.join(", ")),
        };
        reader.error(object.at(name), code::UNKNOWN_KEY, message);
    }
}

/// Reads the [`MESSAGE_KEYS`] of an object. The data is `{}` if it is missing.
fn message(reader: &mut Reader, object: &Object<'_>) -> Message {
    let data = object.map.get("data");
    let metadata = reader.child_object(object, "metadata");
    let metadata = metadata.map(|metadata| Value::Object(metadata.map.clone()));
    let attachments = named_texts(reader, object, "attachments").into_iter();
    Message {
        data: data.map_or(Bytes::from_static(b"{}"), json_bytes),
        headers: named_texts(reader, object, "headers"),
        metadata: metadata.as_ref().map(json_bytes).unwrap_or_default(),
        attachments: attachments
            .map(|(name, text)| (name, text.into()))
            .collect(),
    }
}

fn json_bytes(value: &Value) -> Bytes {
    Bytes::from(value.to_string())
}

/// Reads an object whose members are texts. Whole numbers count as texts, as in `retry-after: 60`.
fn named_texts(reader: &mut Reader, parent: &Object<'_>, key: &str) -> BTreeMap<String, String> {
    let Some(object) = reader.child_object(parent, key) else {
        return BTreeMap::new();
    };
    let text = |(name, value): (&String, &Value)| {
        let text = match value.as_i64() {
            Some(number) => number.to_string(),
            None => reader.text(value, object.at(name))?,
        };
        Some((name.clone(), text))
    };
    object.map.iter().filter_map(text).collect()
}

/// Reads a list of texts.
fn texts(reader: &mut Reader, parent: &Object<'_>, key: &str) -> Vec<String> {
    let pointer = parent.at(key);
    let list = parent.get(key);
    let list = list.and_then(|list| reader.array(list, &pointer));
    let items = list.into_iter().flatten().enumerate();
    items
        .filter_map(|(index, item)| reader.text(item, child(&pointer, index)))
        .collect()
}
