//! Finds the problems that only the rows show. The search must not keep the node from reporting a disk that hangs.

use std::sync::Arc;

use tidemill_core::{Culprit, Decider, Rows};
use tidemill_leader::{actor::PartitionHandle, rows::prefix_range};
use tidemill_node::{build_id::build_id, engine::Turns};
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::QuarantineRow,
};
use tidemill_types::PartitionId;

use super::{Found, Health, kinds::Kind};
use crate::GatewayState;

impl Health {
    /// Adds the work that is set aside, and the schedules that a restore has paused. Adds nothing while the disk hangs: the
    /// other replicas report the same problems.
    pub(super) async fn add_rows(&self, found: &mut Found, gateway: &GatewayState) {
        let (node, paused) = (Arc::clone(&gateway.node), Arc::clone(&self.paused));
        let search = move || {
            let mut aside = Vec::new();
            aside.extend(set_aside_in(&node.catalog));
            for partition in &node.partitions {
                aside.extend(set_aside_in(partition));
            }
            (aside, paused.texts(&node))
        };
        let texts = run_until(self.replica.until_disk_hangs(), &self.row_turns, search).await;
        let (aside, paused) = texts.unwrap_or_default();
        for text in aside {
            found.everywhere(Kind::WorkSetAside, text);
        }
        for text in paused {
            found.everywhere(Kind::SchedulesPaused, text);
        }
    }
}

/// Runs `search` on a thread that may block, and gives up when `hang` completes. A timeout would hide problems on a busy node.
pub(super) async fn run_until<T: Send + 'static>(
    hang: impl Future<Output = ()>,
    turns: &Turns,
    search: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::select! {
        biased;
        () = hang => None,
        found = turns.run(search) => found.ok(),
    }
}

fn set_aside_in<D: Decider>(actor: &PartitionHandle<D>) -> Option<String> {
    set_aside(actor.partition(), &actor.system().stale())
}

/// Names the executions and schedules that the leader of a partition leaves alone, because it has failed on them.
pub(super) fn set_aside(id: PartitionId, rows: &dyn Rows) -> Option<String> {
    const NAMED_MAX: usize = 5;
    let (from, to) = prefix_range(&key::prefix(id, Table::Quarantine));
    // If the rows cannot be read, the partition stops, and that is reported.
    let found = rows.scan(&from, &to, usize::MAX, false).ok()?;
    let found = found.into_iter().filter_map(|(_, row)| {
        let row = QuarantineRow::from_bytes(row).ok()?;
        Culprit::of(&row).filter(|_| row.build == build_id())
    });
    let found: Vec<String> = found.map(|culprit| culprit.to_string()).collect();
    if found.is_empty() {
        return None;
    }
    let more = match found.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let named = found[..found.len().min(NAMED_MAX)].join(", ");
    Some(format!(
        "Tidemill has failed while it worked on {named}{more}, and leaves that alone; everything else in partition {id} continues"
    ))
}
