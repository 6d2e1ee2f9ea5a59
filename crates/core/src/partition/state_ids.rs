//! Decides under which id each flow node of a version keeps its node state.
//!
//! A renamed node goes on using the row of its former id. With a copy, executions of the former version and a rollback would
//! have a cursor of their own, and items would come twice. See docs/adr/0037-renamed-nodes.md.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_flow::{Plan, keeps_place, python::runs_code, renamed_nodes};
use tidemill_rows::{
    Stored as _,
    table::{PlanVersionRow, node_state_key, plan_version_key},
};
use tidemill_types::{FlowId, flow::FlowDocument, level::Feature, limits::FLOW_NODES_MAX};

use super::{Partition, armed::read_document, budget::fuel_of_bytes};
use crate::write_buffer::{Damage, Rows};

/// See [`PlanVersionRow::state_ids`].
type StateIds = BTreeMap<String, String>;

impl Partition {
    /// Returns the state ids for a version that is armed or tried. `last` is the version that was armed last, or 0. `own` are the ids from
    /// an earlier start of the version. They count for nodes that `last` lacks, and for states that it still uses. Other states are stale.
    /// `start` must differ for each call.
    pub(super) fn state_ids_after(
        &mut self,
        (flow, last): (FlowId, u32),
        (document, own): (&[u8], Option<StateIds>),
        start: (u32, u64),
        rows: &dyn Rows,
    ) -> Result<StateIds, Damage> {
        if self.level < Feature::RenamedNodes.level() {
            return Ok(StateIds::new());
        }
        let Some(before) = self.intact_version(flow, last, rows)? else {
            return Ok(own.unwrap_or_default());
        };
        self.spend(fuel_of_bytes(before.document.len() + document.len()));
        let mut ids = before.state_ids;
        let (Ok(old), Ok(new)) = (read_document(&before.document), read_document(document)) else {
            return Ok(own.unwrap_or(ids));
        };
        let mut kept = BTreeMap::new();
        if let Some(own) = &own {
            let present = node_ids(&old);
            let in_use: BTreeSet<String> = present
                .iter()
                .map(|node| state_id(&ids, node).to_owned())
                .collect();
            for node in node_ids(&new) {
                let id = state_id(own, node);
                if in_use.contains(id) {
                    kept.insert(node, id);
                } else if !present.contains(node) {
                    ids.insert(node.to_owned(), id.to_owned());
                }
            }
        }
        let mut with_state = BTreeSet::new();
        let nodes = new.graph.nodes.iter();
        for node in nodes.filter(|node| runs_code(node) || keeps_place(node)) {
            let key = node_state_key(flow, state_id(&ids, &node.id));
            if let Some(row) = self.writes.get(rows, &key)? {
                self.spend(fuel_of_bytes(row.len()));
                with_state.insert(&*node.id);
            }
        }
        let renamed = renamed_nodes(&old, &new, |node| with_state.contains(node));
        let renamed = renamed
            .into_iter()
            .map(|(to, from)| (to, state_id(&ids, from)));
        let reserved: BTreeSet<&str> = kept.values().copied().collect();
        let renamed = renamed.filter(|(_, id)| !reserved.contains(id));
        Ok(follow(&ids, [kept, renamed.collect()], [&old, &new], start))
    }

    /// Returns the row of a version, unless it is missing or damaged. A start is also the repair of a damaged row.
    pub(super) fn intact_version(
        &self,
        flow: FlowId,
        version: u32,
        rows: &dyn Rows,
    ) -> Result<Option<PlanVersionRow>, Damage> {
        let row = self.writes.get(rows, &plan_version_key(flow, version))?;
        Ok(row.and_then(|row| PlanVersionRow::from_bytes(row).ok()))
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

fn state_id<'a>(ids: &'a StateIds, node: &'a str) -> &'a str {
    ids.get(node).map_or(node, String::as_str)
}

fn node_ids(document: &FlowDocument) -> BTreeSet<&str> {
    document.graph.nodes.iter().map(|node| &*node.id).collect()
}

/// Turns the state ids of the first document into those of the second one. `kept` and `renamed` have the state ids that nodes want.
fn follow(
    known: &StateIds,
    [kept, renamed]: [BTreeMap<&str, &str>; 2],
    documents: [&FlowDocument; 2],
    (version, activation): (u32, u64),
) -> StateIds {
    let [before, present] = documents.map(node_ids);
    // If two nodes want one state, the one with the better claim gets it.
    let mut nodes = Vec::from_iter(present.iter().copied());
    nodes.sort_by_key(|node| {
        (
            !kept.contains_key(node),
            !renamed.contains_key(node),
            !before.contains(node),
        )
    });
    let (mut ids, mut taken) = (known.clone(), BTreeSet::new());
    for node in nodes {
        let wanted = kept.get(node).or_else(|| renamed.get(node)).copied();
        let wanted = wanted.unwrap_or_else(|| state_id(known, node));
        let id = match taken.insert(wanted.to_owned()) {
            true => wanted.to_owned(),
            // No id of a node contains this character.
            false => format!("{node}\0{version}.{activation}"),
        };
        ids.insert(node.to_owned(), id);
    }
    ids.retain(|node, id| node != id);
    // A node that returns in a later version finds its state again, as one that was never renamed does.
    if ids.len() > FLOW_NODES_MAX {
        ids.retain(|node, _| present.contains(&**node));
    }
    ids
}
