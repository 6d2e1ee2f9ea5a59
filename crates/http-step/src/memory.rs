//! The memory that the running attempts of a node or of an agent share.
//!
//! A small message can become a large request, and a slow server keeps that in memory until the timeout. The number of
//! attempts alone would allow many gigabytes. An attempt without memory goes back to the leader, so it holds nothing.

use std::time::Duration;

use serde_json::Value;
use tidemill_flow::Builtin;
use tidemill_rows::table::Message;
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    limits::{ATTEMPTS_BYTES_MAX, FILE_PART_BYTES_MAX, MAIL_BYTES_MAX, SQL_MESSAGE_BYTES_MAX},
    sharing::Tier,
};

/// Pause of a connection whose step has found no memory.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The size of a place. Smaller attempts need none, because their number is limited.
const PLACE_BYTES: usize = 64 * 1024;
/// A connector may hold its data as it got it, encoded, and in the buffer of its socket.
const COPIES: usize = 3;

/// A tier and the name of a connection.
type Party = (Tier, String);

pub(crate) struct Memory(Shares<Party>);

/// The memory of one attempt. Dropping it frees the memory for others.
pub(crate) struct Reserved {
    _share: Option<Share<Party>>,
}

impl Memory {
    pub fn new() -> Self {
        let places = ATTEMPTS_BYTES_MAX / PLACE_BYTES;
        Self(Shares::tiered(
            places,
            |(tier, _)| (Tier::production(tier.tenant), String::new()),
            |(tier, _)| tier.is_test,
        ))
    }

    /// Returns `None` if the connection, its tier or its tenant may not have so much now.
    pub fn reserve(&self, tier: Tier, connection: &str, bytes: usize) -> Option<Reserved> {
        let share = match bytes / PLACE_BYTES {
            0 => None,
            places => Some(
                self.0
                    .try_take_many((tier, connection.to_owned()), places)?,
            ),
        };
        Some(Reserved { _share: share })
    }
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

fn size_of_value(value: &Value) -> usize {
    let (mut size, mut rest) = (0, vec![value]);
    while let Some(value) = rest.pop() {
        size += size_of::<Value>();
        match value {
            Value::String(text) => size += text.len(),
            Value::Array(items) => rest.extend(items),
            Value::Object(members) => {
                size += members.keys().map(String::len).sum::<usize>();
                rest.extend(members.values());
            }
            _ => {}
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidemill_types::TenantId;

    use super::*;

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
        let reserve = |n: usize| memory.reserve(greedy, &n.to_string(), bytes);
        let held: Vec<Reserved> = (0..1_000).filter_map(reserve).collect();
        assert!(held.len() > 1 && held.len() * bytes < ATTEMPTS_BYTES_MAX);
        assert!(memory.reserve(greedy, "0", 1_000).is_some());
        assert!(
            memory
                .reserve(Tier::production(TenantId(2)), "0", bytes)
                .is_some()
        );
        assert!(reserve(0).is_none());
        drop(held);
        assert!(reserve(0).is_some());
    }

    #[test]
    fn many_connections_of_staging_leave_memory_for_production() {
        let (memory, tenant) = (Memory::new(), TenantId(1));
        let bytes = of_connector(Builtin::Sql, &json!({}), &Message::default());
        let reserve = |n: usize| memory.reserve(Tier::of(tenant, "staging"), &n.to_string(), bytes);
        let _held: Vec<Reserved> = (0..1_000).filter_map(reserve).collect();
        assert!(
            memory
                .reserve(Tier::production(tenant), "db", bytes)
                .is_some()
        );
    }
}
