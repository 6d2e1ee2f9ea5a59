//! Cache for the ids of flow nodes. A step's row contains only the index of its flow node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use prost::Message as _;
use tidemill_core::Rows;
use tidemill_flow as flow;
use tidemill_leader::{
    actor::AskError,
    rows::{damaged, stored},
};
use tidemill_proto::v1::StepWait;
use tidemill_rows::table::{PlanVersionRow, plan_version_key};
use tidemill_types::{
    FlowId,
    limits::{NODE_NAMES_CACHED_BYTES_MAX, NODE_NAMES_CACHED_MAX},
};

/// The ids of the flow nodes of one version, by index, each with a description of the answer for which its steps wait.
/// The compiled `waitFor` is not kept, because it can be 80 times as large as its text.
pub type Names = Arc<[(Arc<str>, Option<Box<StepWait>>)]>;

/// A flow and one of its versions.
type Version = (FlowId, u32);

/// The cache. Its entries stay valid, because versions never change.
#[derive(Default)]
pub struct NodeNames {
    /// The names of each version, and their approximate memory in bytes.
    known: Mutex<BTreeMap<Version, (Names, usize)>>,
}

impl NodeNames {
    /// Returns the ids of a version's flow nodes. `rows` are the rows of the flow's home partition.
    pub fn of(&self, rows: &dyn Rows, flow: FlowId, version: u32) -> Result<Names, AskError> {
        let lock = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((names, _)) = lock().get(&(flow, version)) {
            return Ok(Arc::clone(names));
        }
        let row: PlanVersionRow = stored(rows, &plan_version_key(flow, version))?
            .ok_or_else(|| damaged(format!("version {version} of {flow} is missing")))?;
        let document = serde_json::from_slice(&row.document).map_err(damaged)?;
        let does_not_compile = |problems: Vec<flow::Problem>| {
            let first = problems.first().map(|problem| &problem.message);
            damaged(format!(
                "version {version} of {flow} does not compile: {first:?}"
            ))
        };
        let document = flow::parse_value(&document).map_err(does_not_compile)?;
        let plan = flow::compile(&document).map_err(does_not_compile)?;
        let describe = |wait_for: &flow::WaitFor| Box::new(super::answer::wait_of_node(wait_for));
        let nodes = plan.nodes.into_iter();
        let names: Names = nodes
            .map(|node| (node.id, node.wait_for.as_deref().map(describe)))
            .collect();
        let bytes = memory_of(&names);
        let mut known = lock();
        let mut total = bytes + known.values().map(|(_, bytes)| bytes).sum::<usize>();
        while (known.len() >= NODE_NAMES_CACHED_MAX || total > NODE_NAMES_CACHED_BYTES_MAX)
            && let Some((_, (_, freed))) = known.pop_first()
        {
            total -= freed;
        }
        known.insert((flow, version), (Arc::clone(&names), bytes));
        Ok(names)
    }
}

/// Estimates the memory of the names of one version.
fn memory_of(names: &Names) -> usize {
    /// Approximate memory of a text without its content.
    const TEXT_BYTES: usize = 64;
    let of_wait = |wait: &StepWait| {
        size_of::<StepWait>() + wait.encoded_len() + wait.roles.len() * TEXT_BYTES
    };
    names
        .iter()
        .map(|(id, wait)| TEXT_BYTES + id.len() + wait.as_deref().map_or(0, of_wait))
        .sum()
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{Mutation, Stored as _};
    use tidemill_types::PartitionId;

    use super::*;

    #[test]
    fn node_name_cache_is_bounded() {
        let flow = FlowId::new(0, PartitionId(1), 1);
        let mut rows = MemoryRows::default();
        let most = u32::try_from(NODE_NAMES_CACHED_MAX).expect("a few hundred");
        for version in 1..=most + 1 {
            let document = format!(
                r#"{{"name": "x", "graph": {{"nodes": [{{"id": "n{version}", "componentId": "c", "function": "f"}}], "edges": []}}}}"#
            );
            let row = PlanVersionRow {
                document: document.into(),
                ..PlanVersionRow::default()
            };
            rows.apply(&[Mutation::Put {
                key: plan_version_key(flow, version),
                value: row.to_bytes(),
            }]);
        }
        let names = NodeNames::default();
        let kept = || names.known.lock().expect("not poisoned").len();
        for version in 1..=most + 1 {
            let found = names.of(&rows, flow, version).expect("a version");
            assert_eq!(*found[0].0, *format!("n{version}"));
            assert_eq!(kept(), most.min(version) as usize);
        }
        // Version 1 was removed to make room for the last version. It is read again.
        let found = names.of(&rows, flow, 1).expect("a version");
        assert_eq!((&*found[0].0, kept()), ("n1", NODE_NAMES_CACHED_MAX));
    }

    #[test]
    fn node_name_cache_is_bounded_in_bytes() {
        let flow = FlowId::new(0, PartitionId(1), 1);
        let node =
            r#"{"id": "a", "componentId": "c", "function": "f", "waitFor": {"signal": "paid"}}"#;
        let document = format!(r#"{{"name": "x", "graph": {{"nodes": [{node}], "edges": []}}}}"#);
        let row = PlanVersionRow {
            document: document.into(),
            ..PlanVersionRow::default()
        };
        let mut rows = MemoryRows::default();
        rows.apply(&[Mutation::Put {
            key: plan_version_key(flow, 3),
            value: row.to_bytes(),
        }]);
        let names = NodeNames::default();
        let known = || names.known.lock().expect("not poisoned");
        for version in [1, 2] {
            let large = (Names::from(Vec::new()), NODE_NAMES_CACHED_BYTES_MAX / 2);
            known().insert((flow, version), large);
        }
        let found = names.of(&rows, flow, 3).expect("a version");
        assert_eq!(found[0].1.as_ref().expect("it waits").signal, "paid");
        let versions: Vec<u32> = known().keys().map(|(_, version)| *version).collect();
        assert_eq!(versions, [2, 3]);
    }
}
