//! Random flow documents. They use chains, fan-out, conditions, joins, loops, error edges, retries, timeouts, waits,
//! concurrency limits, transforms, sub-flows, answers and keys. Their retention is short enough to end within a run.

use serde_json::{Map, Value, json};
use tidemill_flow as flow;
use tidemill_types::flow::FlowDocument;

use super::random::Random;

/// The names of the flows. A flow calls only those after it, so that no execution waits for its own key.
pub const NAMES: [&str; 4] = ["alpha", "beta", "gamma", "delta"];
/// Prefix of the ids of flow nodes with `waitFor`.
pub const ASKS: &str = "ask";
/// Prefix of the ids of flow nodes that call a flow.
pub const CALLS: &str = "call";

/// Returns a random valid document with this name.
///
/// # Panics
/// If the document is invalid, which is a bug in this generator.
#[must_use]
pub fn document(random: &mut Random, name: &str) -> Box<FlowDocument> {
    let value = make(random, name);
    match flow::parse_value(&value) {
        Ok(document) => Box::new(document),
        Err(problems) => panic!("the generator created an invalid document {value}: {problems:?}"),
    }
}

fn make(random: &mut Random, name: &str) -> Value {
    let count = random.between(1, 6) as usize;
    let has_key = random.chance(250);
    // Hundreds of executions may wait for one key, and all must end within the run.
    let wait_ms_max = if has_key { 2_000 } else { 20_000 };
    let later = NAMES
        .rsplit(|other| *other == name)
        .next()
        .unwrap_or_default();
    let mut ids: Vec<String> = Vec::new();
    let mut nodes = Vec::new();
    let mut edges = Vec::new();
    for at in 0..count {
        let (prefix, mut node) = match (random.below(100), random.pick(later)) {
            (0..=15, Some(flow)) => (CALLS, call(random, flow, has_key)),
            (16..=23, _) => (ASKS, question(random, wait_ms_max)),
            _ => ("n", component(random, wait_ms_max)),
        };
        ids.push(format!("{prefix}{at}"));
        let id = |at: usize| ids[at].as_str();
        node.insert("id".into(), id(at).into());
        if at > 0 {
            // Each node has at least one incoming edge, so that the first node reaches all others.
            let mut sources = vec![random.index(at)];
            for source in 0..at {
                if !sources.contains(&source) && random.chance(250) {
                    sources.push(source);
                }
            }
            let joins = random.chance(if sources.len() > 1 { 600 } else { 150 });
            if joins {
                node.insert("join".into(), "all".into());
            }
            for source in sources {
                edges.push(edge(random, id(source), id(at)));
            }
        }
        if node["componentId"] == "w" && random.chance(120) && !node.contains_key("join") {
            let most = random.between(2, 4);
            node.insert("loop".into(), json!({ "maxIterations": most }));
            edges.push(json!({
                "source": id(at), "target": id(at),
                "config": { "condition": "again = true" },
            }));
        }
        nodes.push(Value::Object(node));
    }
    let mut document = json!({ "name": name, "graph": { "nodes": nodes, "edges": edges } });
    if random.chance(400) {
        document["trigger"] = json!({ "schedule": schedule(random) });
    }
    if has_key {
        document["concurrency"] = concurrency(random);
        // A schedule must not have an `overlap` of its own then.
        if let Some(overlap) = document.pointer_mut("/trigger/schedule/overlap") {
            *overlap = "allow".into();
        }
    }
    if random.chance(250) {
        let seconds = random.between(10, 60);
        document["timeout"] = format!("{seconds}s").into();
    }
    if random.chance(700) {
        let seconds = random.between(5, 60);
        document["retention"] = format!("{seconds}s").into();
    }
    document
}

/// Returns a schedule with an interval in whole seconds. The checker can compute its occurrences without using the
/// core.
fn schedule(random: &mut Random) -> Value {
    let pick = |random: &mut Random, of: &[&str]| of[random.index(of.len())].to_owned();
    let every = pick(random, &["2s", "3s", "5s", "8s", "13s"]);
    let overlap = pick(random, &["allow", "skip", "queueOne", "cancelPrevious"]);
    let policy = pick(random, &["one", "all", "none"]);
    let window = pick(random, &["2s", "5s", "1h"]);
    let mut schedule = json!({
        "every": every, "overlap": overlap, "catchUp": { "policy": policy, "window": window },
    });
    if random.chance(200) {
        schedule["jitter"] = pick(random, &["500ms", "4s"]).into();
    }
    schedule
}

fn concurrency(random: &mut Random) -> Value {
    let overlap = ["queue", "queue", "queueOne", "cancelPrevious"][random.index(4)];
    let mut concurrency = json!({ "max": random.between(1, 2), "overlap": overlap });
    match random.below(4) {
        0 => {}
        // Messages without `n` have no key, so their start is rejected.
        1 => concurrency["key"] = "{% n %}".into(),
        _ => concurrency["key"] = "{% $exists(n[$ > 2]) %}".into(),
    }
    concurrency
}

fn of(component: &str, function: &str, fields: Value) -> Map<String, Value> {
    let mut node = Map::new();
    node.insert("componentId".into(), component.into());
    node.insert("function".into(), function.into());
    node.insert("fields".into(), fields);
    node
}

/// Returns a node that calls a flow once, or for each item of a short list.
fn call(random: &mut Random, flow: &str, has_key: bool) -> Map<String, Value> {
    let mut fields = json!({ "flow": flow });
    match random.below(10) {
        0..=1 => fields["wait"] = false.into(),
        2..=5 => fields["output"] = "{% {'n': $count([$response.body])} %}".into(),
        _ => {}
    }
    let is_list = random.chance(450);
    if is_list {
        fields["each"] = (0..random.below(5)).map(|n| json!({ "n": n })).collect();
        if random.chance(300) {
            fields["batch"] = 2.into();
        }
        if random.chance(500) {
            fields["maxFailures"] =
                [json!(1), json!("50%"), json!("100%")][random.index(3)].clone();
        }
    } else if random.chance(300) {
        fields["data"] = "{% {'n': 3} %}".into();
    }
    let mut node = of("subflow", "run", fields);
    if is_list && random.chance(600) {
        node.insert("concurrency".into(), random.between(1, 2).into());
    }
    // The called flow may be slow, and its caller keeps its turn meanwhile.
    if has_key || random.chance(300) {
        let ms = random.between(20, 4_000);
        node.insert("timeout".into(), format!("{ms}ms").into());
    }
    let retry =
        json!({ "maxAttempts": random.between(1, 3), "initialDelay": "300ms", "jitter": 0 });
    node.insert("retry".into(), retry);
    node
}

/// Returns a node that waits for an answer.
fn question(random: &mut Random, wait_ms_max: u64) -> Map<String, Value> {
    let mut node = match random.below(4) {
        0 => of("wait", "message", json!({})),
        1 => {
            let mut node = of("http", "request", json!({ "path": "/" }));
            node.insert("credentials_id".into(), "a".repeat(24).into());
            node
        }
        _ => of("w", "f", json!({})),
    };
    let ms = random.between(100, wait_ms_max / 2);
    let mut wait_for = json!({ "within": format!("{ms}ms") });
    if random.chance(300) {
        // The step fails if the answer is 2, and takes a new one after a redrive.
        wait_for["output"] = "{% $response.body[n = 3] %}".into();
    }
    node.insert("waitFor".into(), wait_for);
    node
}

fn component(random: &mut Random, wait_ms_max: u64) -> Map<String, Value> {
    match random.below(100) {
        0..=2 => {
            let fields = json!({ "expression": "[{\"n\": 1}, {\"n\": 3}]", "items": true });
            of("transform", "jsonata", fields)
        }
        3..=14 => {
            let expressions = ["{\"n\": 1}", "$", "{\"n\": $sum([n, 1])}", "n"];
            let expression = expressions[random.index(expressions.len())];
            of("transform", "jsonata", json!({ "expression": expression }))
        }
        15..=26 => {
            let ms = random.between(1, wait_ms_max);
            of("wait", "delay", json!({ "duration": format!("{ms}ms") }))
        }
        27..=30 => of("log", "write", json!({ "message": "here" })),
        31..=33 => {
            let fields = json!({
                "status": random.between(200, 299),
                "expression": "{\"headers\": {\"x-n\": $string(n)}, \"body\": n}",
            });
            of("respond", "reply", fields)
        }
        34..=43 => {
            let wait = random.chance(700);
            let mut fields = json!({ "path": "/", "wait": wait });
            if wait {
                // The pages then wait for later nodes with `concurrency: 1`.
                fields["pages"] = json!({ "next": "{% $response.body.next %}" });
            }
            let mut node = of("http", "request", fields);
            // Ids from the Open Integration Hub. Flows can be published without these connections.
            let connection = if random.chance(500) { "a" } else { "b" };
            node.insert("credentials_id".into(), connection.repeat(24).into());
            node
        }
        _ => {
            let function = if random.chance(300) { "g" } else { "f" };
            let mut node = of("w", function, json!({}));
            if random.chance(600) {
                let retry = json!({
                    "maxAttempts": random.between(1, 4),
                    "initialDelay": format!("{}ms", random.between(10, 3_000)),
                    "jitter": 0,
                });
                node.insert("retry".into(), retry);
            }
            if random.chance(200) {
                let ms = random.between(500, 8_000);
                node.insert("timeout".into(), format!("{ms}ms").into());
            }
            if random.chance(200) {
                node.insert("concurrency".into(), random.between(1, 2).into());
            }
            node
        }
    }
}

fn edge(random: &mut Random, source: &str, target: &str) -> Value {
    let mut edge = json!({ "source": source, "target": target });
    match random.below(10) {
        0 => edge["on"] = "error".into(),
        1 => edge["config"] = json!({ "condition": "n > 2" }),
        2 => edge["config"] = json!({ "condition": "$exists(n)" }),
        _ => {}
    }
    edge
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_documents_are_valid() {
        let mut random = Random::new(1);
        for name in NAMES.iter().cycle().take(2_000) {
            let document = document(&mut random, name);
            flow::compile(&document).expect("the generated document compiles");
        }
    }
}
