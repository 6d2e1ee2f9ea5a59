//! The flows of a test file, and the connections that their files define.

use std::{collections::BTreeMap, path::Path};

use serde_json::{Map, Value};
use tidemill_flow::{self as flow, Plan, PlanNode, Problem, code};
use tidemill_http::Url;
use tidemill_proto::{json::from_json, v1::Connection};
use tidemill_types::flow::FlowDocument;

use crate::{FileProblem, suite::Source};

/// The settings of a connection that change what a step sends, or what follows from the answer. Tests read no others, so
/// they need no secrets.
pub(crate) const CONNECTION_KEYS: &[&str] = &[
    "baseUrl",
    "idempotencyHeader",
    "idempotencyTime",
    "expiredStatus",
];

pub(crate) struct Flow {
    pub document: FlowDocument,
    pub plan: Plan,
}

/// Identifies a node among those of all flows, by two indices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeKey {
    pub flow: usize,
    pub node: usize,
}

#[derive(Default)]
pub(crate) struct Flows {
    pub all: Vec<Flow>,
    pub connections: BTreeMap<String, Connection>,
}

impl Flows {
    /// Adds the flows and the connections of a file. Ignores other resources.
    pub fn add_file(&mut self, path: &Path, source: Source<'_>) -> Vec<FileProblem> {
        let values = match values_of(path, source) {
            Ok(values) => values,
            Err(problems) => return problems,
        };
        let mut problems = Vec::new();
        for (place, value) in values {
            if value.get("graph").is_none() {
                self.add_connection(&value);
            } else if let Err(found) = self.add_flow(&value) {
                problems.extend(found.into_iter().map(|problem| Problem {
                    pointer: format!("{place}{}", problem.pointer),
                    ..problem
                }));
            }
        }
        FileProblem::all(path, problems)
    }

    fn add_flow(&mut self, value: &Value) -> Result<(), Vec<Problem>> {
        let document = flow::parse_value(value)?;
        // Compiling alone tolerates the errors that earlier releases have published.
        let problems = flow::validate(&document);
        if problems.iter().any(Problem::is_error) {
            return Err(problems);
        }
        let plan = flow::compile(&document)?;
        if self.by_name(&plan.name).is_some() {
            let message = format!("the test has two flows with the name {:?}", plan.name);
            return Err(vec![Problem::error("/name", code::CONFLICT, message)]);
        }
        self.all.push(Flow { document, plan });
        Ok(())
    }

    fn add_connection(&mut self, document: &Value) {
        // The short form of a connection has its settings beside its name.
        let settings = document.get("connection").unwrap_or(document);
        // A value from the environment or from a file is an object. Tests must not depend on those.
        let usable = CONNECTION_KEYS.iter().filter_map(|key| {
            let value = settings.get(key).filter(|value| !value.is_object())?;
            Some(((*key).to_owned(), value.clone()))
        });
        let usable: Map<String, Value> = usable.collect();
        if let Some(name) = document["name"].as_str().filter(|_| !usable.is_empty())
            && let Ok(mut connection) = from_json::<Connection>(&Value::Object(usable))
        {
            if Url::parse(&connection.base_url).is_err() {
                connection.base_url.clear();
            }
            self.connections.insert(name.to_owned(), connection);
        }
    }

    pub fn by_name(&self, name: &str) -> Option<usize> {
        self.all.iter().position(|flow| &*flow.plan.name == name)
    }

    pub fn node(&self, key: NodeKey) -> &PlanNode {
        &self.all[key.flow].plan.nodes[key.node]
    }

    /// Returns the nodes of all flows.
    pub fn keys(&self) -> impl Iterator<Item = NodeKey> {
        let flows = self.all.iter().enumerate();
        flows.flat_map(|(flow, one)| {
            (0..one.plan.nodes.len()).map(move |node| NodeKey { flow, node })
        })
    }

    /// Finds a node by its id in the flow `tested`, or by `FLOW/NODE`.
    pub fn find(&self, tested: usize, name: &str) -> Option<NodeKey> {
        let in_flow = |flow: usize, id: &str| {
            let node = self.all[flow].plan.node(id)?.index();
            Some(NodeKey { flow, node })
        };
        in_flow(tested, name).or_else(|| {
            (0..self.all.len()).find_map(|flow| {
                let rest = name.strip_prefix(&*self.all[flow].plan.name)?;
                in_flow(flow, rest.strip_prefix('/')?)
            })
        })
    }

    /// Returns the name that a node has in the tests of the flow `tested`.
    pub fn name(&self, tested: usize, key: NodeKey) -> String {
        let id = &self.node(key).id;
        if key.flow == tested {
            id.to_string()
        } else {
            format!("{}/{id}", self.all[key.flow].plan.name)
        }
    }
}

/// Returns the documents of a file, each with its JSON pointer.
pub(crate) fn values_of(
    path: &Path,
    source: Source<'_>,
) -> Result<Vec<(String, Value)>, Vec<FileProblem>> {
    let text = source(path).map_err(|error| {
        let message = format!("the file cannot be read: {error}");
        vec![Problem::error("", code::MISSING, message)]
    });
    let values = text.and_then(|text| flow::read_values(&text));
    values.map_err(|problems| FileProblem::all(path, problems))
}
