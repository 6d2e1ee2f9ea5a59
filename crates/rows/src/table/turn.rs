//! Table 0x40: the running executions of flows with `concurrency`, in the order of their turns. Key: flow id, hash of the
//! key (32 bytes), number (8 bytes, big-endian), execution id. Value: a copy of the execution's [`TurnRow`].

use bytes::Buf;
use tidemill_types::{ExecutionId, FlowId, TenantId};

use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored},
};

stored! {
    /// The place of an execution among those with the same key.
    pub struct TurnRow {
        /// SHA-256 of the key, or zeros if the flow has none.
        key: Hash = 1,
        /// Higher than the numbers of all executions that had not ended when this one asked for its turn.
        number: u64 = 2,
        /// Whether the execution waits for its turn. It has no live steps then.
        waits: bool = 3,
        /// The turn begins when fewer executions than this have theirs.
        max: u32 = 4,
        /// Whether the execution cancels earlier ones that wait.
        cancels_waiting: bool = 5,
        /// Whether the execution cancels earlier ones that have their turn.
        cancels_running: bool = 6,
        /// The tenant of the flow.
        tenant: TenantId = 7,
    }
}

/// Returns the common prefix of the rows of all executions with this key.
#[must_use]
pub fn turns_prefix(flow: FlowId, of: Hash) -> Key {
    let mut key = key::start(flow.partition(), Table::Turn);
    key.put_slice(&flow.0);
    key.put_slice(&of.0);
    key.freeze()
}

/// Returns the key of an execution's row.
#[must_use]
pub fn turn_key(flow: FlowId, turn: &TurnRow, id: ExecutionId) -> Key {
    let mut key = KeyWriter::after(turns_prefix(flow, turn.key));
    key.put_u64(turn.number);
    key.put_slice(&id.0);
    key.freeze()
}

/// Returns the parts of a key of this table: the flow, the hash, the number and the execution.
#[must_use]
pub fn turn_of_key(key: &[u8]) -> Option<(FlowId, Hash, u64, ExecutionId)> {
    let (flow, rest) = key.get(key::PREFIX_LEN..)?.split_first_chunk()?;
    let (hash, rest) = rest.split_first_chunk()?;
    let (mut number, id) = rest.split_at_checked(8)?;
    let id = ExecutionId(id.try_into().ok()?);
    Some((FlowId(*flow), Hash(*hash), number.get_u64(), id))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Stored as _;

    proptest! {
        #[test]
        fn turn_keys_contain_their_parts_and_sort_by_number(flow: [u8; 16], hash: [u8; 32], a: (u64, [u8; 16]), b: (u64, [u8; 16])) {
            let (flow, key) = (FlowId(flow), Hash(hash));
            let row = |number| TurnRow { key, number, waits: true, max: 3, ..TurnRow::default() };
            let of = |(number, id)| turn_key(flow, &row(number), ExecutionId(id));
            prop_assert_eq!(turn_of_key(&of(a)), Some((flow, key, a.0, ExecutionId(a.1))));
            prop_assert_eq!(of(a).cmp(&of(b)), a.cmp(&b));
            prop_assert_eq!(TurnRow::from_bytes(row(a.0).to_bytes()), Ok(row(a.0)));
        }
    }
}
