//! Decides under which id each flow node of a version keeps its node state.
//!
//! A renamed node goes on using the row of its former id. With a copy, executions of the former version and a rollback would
//! have a cursor of their own, and items would come twice. See docs/adr/0037-renamed-nodes.md.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_flow::{Plan, renamed_nodes};
use tidemill_rows::{
    Stored as _,
    table::{PlanVersionRow, plan_version_key},
};
use tidemill_types::{FlowId, flow::FlowDocument, level::Feature, limits::FLOW_NODES_MAX};

use super::{Partition, armed::read_document, budget::fuel_of_bytes};
use crate::write_buffer::{Damage, Rows};

/// See [`PlanVersionRow::state_ids`].
type StateIds = BTreeMap<String, String>;

impl Partition {
    /// Returns the state ids for a version that this partition does not know yet. `last` is the version that was armed last, or 0.
    pub(super) fn state_ids_after(
        &mut self,
        (flow, last): (FlowId, u32),
        (version, document): (u32, &[u8]),
        rows: &dyn Rows,
    ) -> Result<StateIds, Damage> {
        if self.level < Feature::RenamedNodes.level() {
            return Ok(StateIds::new());
        }
        // A damaged row must not prevent the start that repairs the flow.
        let before = self.writes.get(rows, &plan_version_key(flow, last))?;
        let Some(before) = before.and_then(|row| PlanVersionRow::from_bytes(row).ok()) else {
            return Ok(StateIds::new());
        };
        self.spend(fuel_of_bytes(before.document.len() + document.len()));
        Ok(
            match (read_document(&before.document), read_document(document)) {
                (Ok(old), Ok(new)) => follow(before.state_ids, &old, &new, version),
                _ => before.state_ids,
            },
        )
    }
}

/// Gives the nodes of a plan their state ids.
pub(super) fn with_state_ids(mut plan: Plan, ids: &StateIds) -> Plan {
    for node in &mut plan.nodes {
        if let Some(id) = ids.get(&*node.id) {
            node.state_id = id.as_str().into();
        }
    }
    plan
}

/// Turns the state ids of `old` into those of `new`.
fn follow(mut ids: StateIds, old: &FlowDocument, new: &FlowDocument, version: u32) -> StateIds {
    let state_id = |ids: &StateIds, node: &str| ids.get(node).map_or(node, |id| id).to_owned();
    let renamed = renamed_nodes(old, new);
    for (to, from) in &renamed {
        ids.insert((*to).to_owned(), state_id(&ids, from));
    }
    let [before, present]: [BTreeSet<&str>; 2] =
        [old, new].map(|document| document.graph.nodes.iter().map(|node| &*node.id).collect());
    let continues = |node: &&str| before.contains(node) || renamed.contains_key(node);
    let (continuing, added): (Vec<&str>, Vec<&str>) = present.iter().copied().partition(continues);
    let mut taken: BTreeSet<String> = continuing.iter().map(|node| state_id(&ids, node)).collect();
    for node in added {
        // It has the former id of a renamed node. No id of a node contains this character.
        if !taken.insert(state_id(&ids, node)) {
            ids.insert(node.to_owned(), format!("{node}\0{version}"));
        }
    }
    // A node that returns in a later version finds its state again, as one that was never renamed does.
    let keeps_absent = ids.len() <= FLOW_NODES_MAX;
    ids.retain(|node, id| node != id && (keeps_absent || present.contains(&**node)));
    ids
}
