//! Table 0x32: forward jumps of a partition's time. Key: the time after the jump (8 bytes, order-preserving). The last
//! row says when the time was last set back.

use bytes::Buf;
use tidemill_types::{PartitionId, Timestamp};

use crate::{
    key::{self, Key, Table},
    wire::stored,
};

stored! {
    /// One jump, or several combined ones.
    pub struct ClockJumpRow {
        /// Size of the jump in milliseconds.
        by_ms: u64 = 1,
    }
}

stored! {
    /// How a partition's time was last set back. Its fence still has the former time.
    pub struct TimeSetBackRow {
        /// The latest time before this set-back, or before an earlier one.
        from: Timestamp = 1,
        /// Whether the timers that were set until then are corrected.
        is_corrected: bool = 2,
    }
}

/// Returns the key of the [`TimeSetBackRow`]. No jump leads to this time.
#[must_use]
pub fn time_set_back_key(partition: PartitionId) -> Key {
    clock_jump_key(partition, Timestamp::MAX)
}

/// Returns the key of a jump.
#[must_use]
pub fn clock_jump_key(partition: PartitionId, to: Timestamp) -> Key {
    let mut key = key::start(partition, Table::ClockJump);
    key.put_u64((to.0 as u64) ^ (1 << 63));
    key.freeze()
}

/// Returns the time after the jump from its key.
#[must_use]
pub fn clock_jump_of_key(key: &[u8]) -> Option<Timestamp> {
    let mut rest = key.get(key::PREFIX_LEN..).filter(|rest| rest.len() == 8)?;
    Some(Timestamp((rest.get_u64() ^ (1 << 63)) as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jump_keys_sort_by_time() {
        let times = [
            Timestamp(i64::MIN),
            Timestamp(-1),
            Timestamp(0),
            Timestamp::MAX,
        ];
        let keys = times.map(|time| clock_jump_key(PartitionId(1), time));
        assert!(keys.is_sorted());
        assert_eq!(keys.map(|key| clock_jump_of_key(&key)), times.map(Some));
    }
}
