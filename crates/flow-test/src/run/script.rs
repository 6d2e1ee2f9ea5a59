//! Hands out the results or the answers that a test has prepared.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    Difference, Test,
    flows::{Flows, NodeKey},
    pattern::shown,
    suite::{Entry, Prepared},
};

pub(super) struct Script<'a> {
    flows: &'a Flows,
    test: &'a Test,
    /// The key of the test that has the entries.
    key: &'static str,
    entries: &'a BTreeMap<NodeKey, Entry>,
    /// How often a result was used, by its node and its index.
    uses: BTreeMap<(NodeKey, usize), u32>,
}

impl<'a> Script<'a> {
    pub fn of_nodes(flows: &'a Flows, test: &'a Test) -> Self {
        Self {
            flows,
            test,
            key: "nodes",
            entries: &test.entries,
            uses: BTreeMap::new(),
        }
    }

    pub fn of_answers(flows: &'a Flows, test: &'a Test) -> Self {
        Self {
            key: "answers",
            entries: &test.answers,
            ..Self::of_nodes(flows, test)
        }
    }

    fn uses(&self, node: NodeKey, index: usize) -> u32 {
        self.uses.get(&(node, index)).copied().unwrap_or_default()
    }

    /// Returns the first result that is left for a step with this data, and its index.
    pub fn next(&self, node: NodeKey, data: &Value) -> Option<(usize, &'a Prepared)> {
        let entry = self.entries.get(&node)?;
        let results = entry.results.iter().enumerate();
        let mut left =
            results.filter(|(index, one)| one.times.is_none_or(|n| self.uses(node, *index) < n));
        let any = left.clone().next().filter(|_| !entry.is_strict);
        left.find(|(_, one)| one.when.as_ref().is_none_or(|when| when.matches(data)))
            .or(any)
    }

    pub fn count_use(&mut self, node: NodeKey, index: usize) {
        *self.uses.entry((node, index)).or_default() += 1;
    }

    /// Describes a step for which [`next`](Self::next) has nothing. `what` is the request, or else the data.
    pub fn lacks(&self, node: NodeKey, what: &Value) -> Difference {
        let expected = if self.entries.contains_key(&node) {
            "no further attempt, because no result of this node is left or fits: add one"
        } else {
            "no step, because the node reaches the outside and has no result: add one"
        };
        let actual = format!("an attempt with {}", shown(what));
        Difference::new(self.place(node), expected, actual)
    }

    /// Describes the results that were used less often than the test says.
    pub fn left_over(&self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (node, entry) in self.entries {
            for (index, result) in entry.results.iter().enumerate() {
                let uses = self.uses(*node, index);
                if let Some(times) = result.times.filter(|n| entry.must_be_used && uses < *n) {
                    differences.push(Difference::new(
                        format!("{}[{index}]", self.place(*node)),
                        format!("{} with this result", attempts(times)),
                        attempts(uses),
                    ));
                }
            }
        }
        differences
    }

    pub fn place(&self, node: NodeKey) -> String {
        format!("{}.{}", self.key, self.flows.name(self.test.flow, node))
    }
}

fn attempts(count: u32) -> String {
    match count {
        0 => "no attempt".to_owned(),
        1 => "1 attempt".to_owned(),
        _ => format!("{count} attempts"),
    }
}
