//! The memory that the running attempts of a node or of an agent share.
//!
//! A small message can become a large request, and a slow server keeps that in memory until the timeout. The number of
//! attempts alone would allow many gigabytes. An attempt without memory goes back to the leader, so it holds nothing.

use std::time::Duration;

use serde_json::Value;
use tidemill_flow::{Builtin, size_of_value};
use tidemill_rows::table::Message;
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    FlowId,
    limits::{ATTEMPTS_BYTES_MAX, FILE_PART_BYTES_MAX, MAIL_BYTES_MAX, SQL_MESSAGE_BYTES_MAX},
    sharing::Tier,
};

/// Pause of a connection whose step has found no memory.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The size of a place. Smaller attempts need none, because their number is limited.
const PLACE_BYTES: usize = 64 * 1024;
/// Plans up to this size need no place. Many attempts usually share one, and their number is limited.
const SMALL_PLAN_BYTES: usize = 512 * 1024;
/// A connector may hold its data as it got it, encoded, and in the buffer of its socket.
const COPIES: usize = 3;

/// A tier, a flow, and the name of a connection.
type Party = (Tier, FlowId, String);

pub(crate) struct Memory(Shares<Party>);

/// The memory of one attempt. Dropping it frees the memory for others.
pub(crate) struct Reserved {
    _share: Option<Share<Party>>,
}

impl Memory {
    pub fn new() -> Self {
        let places = ATTEMPTS_BYTES_MAX / PLACE_BYTES;
        let tenant_of = |(tier, ..): &Party| {
            (
                Tier::production(tier.tenant),
                FlowId::default(),
                String::new(),
            )
        };
        let shares = Shares::tiered(places, tenant_of, |(tier, ..)| tier.is_test)
            .per_flow(|(tier, flow, _)| (*tier, *flow, String::new()))
            .per_target(|(tier, flow, connection)| match connection.is_empty() {
                // Flows without a connection call different APIs.
                true => (*tier, *flow, String::new()),
                false => (*tier, FlowId::default(), connection.clone()),
            });
        Self(shares)
    }

    /// Returns `None` if the connection, the flow, their tier or their tenant may not have so much now.
    pub fn reserve(
        &self,
        tier: Tier,
        flow: FlowId,
        connection: &str,
        bytes: usize,
    ) -> Option<Reserved> {
        // A party that holds nothing may take all that is free, so one huge attempt could stop all others until its timeout.
        let share = match bytes.min(ATTEMPTS_BYTES_MAX / 2) / PLACE_BYTES {
            0 => None,
            places => Some(
                self.0
                    .try_take_many((tier, flow, connection.to_owned()), places)?,
            ),
        };
        Some(Reserved { _share: share })
    }
}

/// Returns the memory that an attempt must reserve for its compiled fields, which need `bytes`.
pub(crate) const fn of_plan(bytes: usize) -> usize {
    bytes.saturating_sub(SMALL_PLAN_BYTES)
}

/// Estimates the most memory that an attempt of a connector holds while it waits for its server.
pub(crate) fn of_connector(component: Builtin, fields: &Value, message: &Message) -> usize {
    let more = match component {
        Builtin::Mail => {
            // A mail can contain the same attachment many times.
            let largest = message
                .attachments
                .values()
                .map(|content| content.len())
                .max();
            let count = fields["attachments"].as_array().map_or(1, Vec::len);
            COPIES * (count * largest.unwrap_or(0)).min(MAIL_BYTES_MAX)
        }
        Builtin::Sql => SQL_MESSAGE_BYTES_MAX,
        _ => 2 * FILE_PART_BYTES_MAX,
    };
    COPIES * size_of_value(fields) + more
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidemill_types::{PartitionId, TenantId};

    use super::*;

    fn flow(number: usize) -> FlowId {
        FlowId::new(0, PartitionId(1), number as u64)
    }

    #[test]
    fn tenant_with_many_large_attempts_leaves_memory_for_others() {
        let message = Message {
            attachments: [("a".to_owned(), vec![0; 500_000].into())].into(),
            ..Message::default()
        };
        let fields = json!({"attachments": vec!["a"; 40]});
        let bytes = of_connector(Builtin::Mail, &fields, &message);
        assert!(bytes > 60_000_000);
        let (memory, greedy) = (Memory::new(), Tier::production(TenantId(1)));
        let reserve = |n: usize| memory.reserve(greedy, flow(n), &n.to_string(), bytes);
        let held: Vec<Reserved> = (0..1_000).filter_map(reserve).collect();
        assert!(held.len() > 1 && held.len() * bytes < ATTEMPTS_BYTES_MAX);
        assert!(memory.reserve(greedy, flow(0), "0", 1_000).is_some());
        assert!(
            memory
                .reserve(Tier::production(TenantId(2)), flow(0), "0", bytes)
                .is_some()
        );
        assert!(reserve(0).is_none());
        drop(held);
        assert!(reserve(0).is_some());
    }

    #[test]
    fn huge_attempt_leaves_memory_for_other_tenants() {
        let memory = Memory::new();
        let reserve = |tenant, bytes| {
            memory.reserve(Tier::production(TenantId(tenant)), flow(0), "db", bytes)
        };
        let huge = reserve(1, 2 * ATTEMPTS_BYTES_MAX);
        assert!(huge.is_some() && reserve(1, 2 * ATTEMPTS_BYTES_MAX).is_none());
        assert!(reserve(2, SQL_MESSAGE_BYTES_MAX).is_some());
    }

    #[test]
    fn small_objects_count_with_their_memory() {
        // In a trial, each step with these rows kept up to 130 MB.
        let nested = (0..13).fold(json!({}), |inner, _| json!({ "": inner }));
        let fields = json!({"rows": vec![json!({"id": 1, "v": nested}); 10_000]});
        let bytes = of_connector(Builtin::Sql, &fields, &Message::default());
        assert!((130_000_000..200_000_000).contains(&bytes), "{bytes}");
    }

    #[test]
    fn many_connections_of_staging_leave_memory_for_production() {
        let (memory, tenant) = (Memory::new(), TenantId(1));
        let bytes = of_connector(Builtin::Sql, &json!({}), &Message::default());
        let reserve =
            |n: usize| memory.reserve(Tier::of(tenant, "staging"), flow(n), &n.to_string(), bytes);
        let _held: Vec<Reserved> = (0..1_000).filter_map(reserve).collect();
        assert!(
            memory
                .reserve(Tier::production(tenant), flow(1_000), "db", bytes)
                .is_some()
        );
    }

    /// Lets production flood the memory, and checks that flow 0 still gets some for `connection`. `nth` returns the flow and the
    /// connection of each attempt in the flood.
    fn check_flood(nth: fn(usize) -> (FlowId, String), connection: &str) {
        let (memory, bytes) = (Memory::new(), SQL_MESSAGE_BYTES_MAX);
        let reserve =
            |(flow, name): (FlowId, String)| memory.reserve(Tier::default(), flow, &name, bytes);
        let held: Vec<Reserved> = (1..1_000).map(nth).filter_map(reserve).collect();
        assert!(held.len() * bytes > ATTEMPTS_BYTES_MAX / 2);
        assert!(reserve((flow(0), connection.to_owned())).is_some());
    }

    #[test]
    fn flow_with_many_connections_leaves_memory_for_other_flows() {
        check_flood(|n| (flow(1), n.to_string()), "db");
    }

    #[test]
    fn flow_without_a_connection_leaves_memory_for_other_flows() {
        check_flood(|_| (flow(1), String::new()), "");
    }

    #[test]
    fn connection_with_many_flows_leaves_memory_for_other_connections() {
        check_flood(|n| (flow(n), "slow".to_owned()), "db");
    }
}
