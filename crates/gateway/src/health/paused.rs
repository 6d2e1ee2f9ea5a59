//! Finds the schedules that a restore has paused. Only their tenants can see and resume them, and these may not know of it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemill_core::Rows;
use tidemill_leader::rows::prefix_range;
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::{ArmedFlowRow, ScheduleControlRow, armed_flow_key, schedule_key},
};
use tidemill_steps::Node;
use tidemill_types::{FlowId, PartitionId, TenantId};
use tokio::time::Instant;

/// The reason of such a pause.
pub const PAUSED_BY_RESTORE: &str = "restored from a backup";
/// A search reads a row of each schedule that was ever paused, so its result is used for this long.
const KEPT: Duration = Duration::from_secs(5);
/// Maximum number of environments that are named for one partition.
const NAMED_MAX: usize = 10;

/// The time and the result of the last search.
#[derive(Default)]
pub struct PausedSchedules(Mutex<Option<(Instant, Vec<String>)>>);

impl PausedSchedules {
    /// Returns a text for each partition that has such schedules. May wait for the disk.
    pub(super) fn texts(&self, node: &Node) -> Vec<String> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(at, _)| at.elapsed() >= KEPT);
        let (_, texts) = last.get_or_insert_with(|| (Instant::now(), search(node)));
        texts.clone()
    }
}

fn search(node: &Node) -> Vec<String> {
    let table = node.access.table();
    let texts = node.partitions.iter().filter_map(|partition| {
        let id = partition.partition();
        let counts = count(id, &partition.system().stale());
        let named = counts
            .iter()
            .take(NAMED_MAX)
            .map(|((tenant, environment), count)| {
                let environment = if environment.is_empty() {
                    "default"
                } else {
                    environment
                };
                format!(
                    "{count} of the tenant {} in the environment {environment}",
                    table.tenant_name(*tenant)
                )
            });
        let named = named.collect::<Vec<_>>().join(", ");
        let more = if counts.len() > NAMED_MAX {
            ", and more"
        } else {
            ""
        };
        (!counts.is_empty()).then(|| {
            format!("schedules in partition {id} are still paused after a restore ({named}{more})")
        })
    });
    texts.collect()
}

/// Counts those of active flows, by tenant and environment. Rows that cannot be read are reported by their partition.
fn count(id: PartitionId, rows: &dyn Rows) -> BTreeMap<(TenantId, Arc<str>), usize> {
    let (from, to) = prefix_range(&key::prefix(id, Table::ScheduleControl));
    let controls = rows.scan(&from, &to, usize::MAX, false).unwrap_or_default();
    let flows = controls.into_iter().filter_map(|(key, row)| {
        ScheduleControlRow::from_bytes(row)
            .ok()
            .filter(|row| row.reason == PAUSED_BY_RESTORE)?;
        let flow = FlowId(*key.last_chunk()?);
        rows.get(&schedule_key(flow)).ok()??;
        ArmedFlowRow::from_bytes(rows.get(&armed_flow_key(flow)).ok()??).ok()
    });
    let mut counts = BTreeMap::new();
    for flow in flows.filter(|flow| flow.armed) {
        *counts.entry((flow.tenant, flow.environment)).or_default() += 1;
    }
    counts
}
