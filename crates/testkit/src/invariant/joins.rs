//! I26: a join runs once, and only after all earlier steps have sent it what they ever will.
//!
//! A dead step would send more after its redrive. The graph is read from the document of the flow.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tidemill_core::memory::MemoryRows;
use tidemill_rows::table::{
    ExecutionRow, PlanVersionRow, StepRow, StepState, execution_key, plan_version_key, steps_prefix,
};
use tidemill_types::{ExecutionId, FlowId};

use super::{Checked, Violation, view};

const NAME: &str = "I26 a join runs once, with all messages";

/// The graphs of all versions that have run.
#[derive(Debug, Default)]
pub struct Joins(BTreeMap<(FlowId, u32), Graph>);

#[derive(Debug, Default)]
struct Graph {
    /// The earlier nodes of each join that is in no loop.
    joins: BTreeMap<u32, BTreeSet<u32>>,
    /// The nodes that send their input on before they run.
    detached: BTreeSet<u32>,
}

impl Joins {
    /// Checks the steps of one execution.
    ///
    /// # Errors
    /// If a join has several steps, or has one although an earlier step is live or dead.
    pub fn of_execution(&mut self, id: ExecutionId, rows: &MemoryRows) -> Checked {
        let Some(row) = view::row::<ExecutionRow>(rows, &execution_key(id))? else {
            return Ok(());
        };
        let graph = self.0.entry((row.flow, row.version));
        let graph = graph.or_insert_with(|| Graph::of(&row, rows).unwrap_or_default());
        if graph.joins.is_empty() {
            return Ok(());
        }
        let (mut joined, mut open) = (BTreeSet::new(), BTreeSet::new());
        for (key, value) in view::with_prefix(rows, &steps_prefix(id)) {
            let step: StepRow = view::decode(&key, value)?;
            let is_first_page = graph.joins.contains_key(&step.node) && step.place.is_empty();
            if is_first_page && !joined.insert(step.node) {
                let what = format!("the join {} of {id} has two steps", step.node);
                return Err(Violation::new(NAME, what));
            }
            let has_sent = graph.detached.contains(&step.node) && step.outputs > 0;
            if (step.state.is_live() || step.state == StepState::Dead) && !has_sent {
                open.insert(step.node);
            }
        }
        for join in joined {
            if let Some(node) = graph.joins[&join].intersection(&open).next() {
                let what = format!("the join {join} of {id} has not waited for node {node}");
                return Err(Violation::new(NAME, what));
            }
        }
        Ok(())
    }
}

impl Graph {
    fn of(execution: &ExecutionRow, rows: &MemoryRows) -> Option<Self> {
        let key = plan_version_key(execution.flow, execution.version);
        let plan: PlanVersionRow = view::row(rows, &key).ok()??;
        let document: Value = serde_json::from_slice(&plan.document).ok()?;
        let nodes = document["graph"]["nodes"].as_array()?;
        let number = |id: &Value| Some(nodes.iter().position(|node| node["id"] == *id)? as u32);
        let edges = document["graph"]["edges"].as_array()?.iter();
        let edges = edges.map(|edge| number(&edge["source"]).zip(number(&edge["target"])));
        let edges: Vec<(u32, u32)> = edges.collect::<Option<_>>()?;
        let mut graph = Self::default();
        for (node, at) in nodes.iter().zip(0..) {
            if node["componentId"] == "http" && node["fields"]["wait"] == false {
                graph.detached.insert(at);
            }
            if node["join"] != "all" {
                continue;
            }
            let (mut earlier, mut next) = (BTreeSet::new(), vec![at]);
            while let Some(node) = next.pop() {
                let sources = edges.iter().filter(|edge| edge.1 == node);
                next.extend(sources.map(|edge| edge.0).filter(|at| earlier.insert(*at)));
            }
            if !earlier.contains(&at) {
                graph.joins.insert(at, earlier);
            }
        }
        Some(graph)
    }
}
