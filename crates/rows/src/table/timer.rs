//! Table 0x26: timers, sorted by due time, so that a leader reads only the next ones. Key: due time (8 bytes,
//! order-preserving), execution id, step number (4 bytes), kind (1 byte). Value: tenant (4 bytes, big-endian) and flow id,
//! so that tenants and flows can take turns. It is empty in rows of older releases, and if the key contains the flow's id.
//! In timers of the kind `ForgetRequest`, the key of the request follows.

use bytes::{Buf, Bytes};
use tidemill_types::{ExecutionId, FlowId, PartitionId, StepId, TenantId, Timestamp};

use crate::key::{self, Key, Table};

/// What happens at the due time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TimerKind {
    /// A step in the state `retry_wait` becomes pending.
    Retry = 1,
    /// A step of the `wait` component succeeds, or the time for the answer to a step is over.
    Wait = 2,
    /// The execution exceeds its timeout.
    ExecutionTimeout = 3,
    /// The execution is removed because its retention is over.
    Retire = 4,
    /// A flow's schedule is due. The key contains the flow's id, which has the same format as an execution id.
    Occurrence = 5,
    /// The next part of an execution with many steps is cancelled or timed out.
    Ending = 6,
    /// The next part of a deleted flow's rows is removed. The key contains the flow's id.
    Forget = 7,
    /// A flow's backfills continue. The key contains the flow's id.
    Backfill = 8,
    /// The next dead steps of an execution are redriven.
    Redrive = 9,
    /// The next running executions of a stopped flow are cancelled. The key contains the flow's id.
    CancelExecutions = 10,
    /// The id of the request that started an execution is forgotten. The execution was removed earlier.
    ForgetRequest = 11,
}

impl TimerKind {
    /// Returns whether the key contains a flow's id instead of an execution id.
    #[must_use]
    pub const fn is_of_flow(self) -> bool {
        matches!(
            self,
            Self::Occurrence | Self::Forget | Self::Backfill | Self::CancelExecutions
        )
    }
}

/// A timer. Timers sort like their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timer {
    /// When it is due.
    pub due: Timestamp,
    /// The step that the timer concerns. Its number is 0 if the kind concerns an execution or a flow.
    pub step: StepId,
    /// What happens at the due time.
    pub kind: TimerKind,
}

impl Timer {
    /// Creates a timer of a whole execution.
    #[must_use]
    pub const fn of_execution(kind: TimerKind, execution: ExecutionId, due: Timestamp) -> Self {
        let step = StepId { execution, step: 0 };
        Self { due, step, kind }
    }

    /// Creates a timer of a flow. Its id stands in the place of an execution id.
    #[must_use]
    pub const fn of_flow(kind: TimerKind, flow: FlowId, due: Timestamp) -> Self {
        Self::of_execution(kind, ExecutionId(flow.0), due)
    }
}

/// Flips the sign bit, so that negative times sort before positive ones.
fn ordered(time: Timestamp) -> u64 {
    (time.0 as u64) ^ (1 << 63)
}

/// Returns the key of a timer.
#[must_use]
pub fn timer_key(timer: &Timer) -> Key {
    timer_key_in(timer.step.execution.partition(), timer)
}

/// Returns the key of a timer in the given partition, whatever partition its execution id names. Used as the start of a
/// scan.
#[must_use]
pub fn timer_key_in(partition: PartitionId, timer: &Timer) -> Key {
    let mut key = key::start(partition, Table::Timer);
    key.put_u64(ordered(timer.due));
    key.put_slice(&timer.step.execution.0);
    key.put_u32(timer.step.step);
    key.put_u8(timer.kind as u8);
    key.freeze()
}

/// Returns the timer from its key.
#[must_use]
pub fn timer_of_key(key: &[u8]) -> Option<Timer> {
    let mut rest = key.get(key::PREFIX_LEN..)?;
    if rest.len() != 29 {
        return None;
    }
    let due = Timestamp((rest.get_u64() ^ (1 << 63)) as i64);
    let mut execution = [0; 16];
    rest.copy_to_slice(&mut execution);
    let step = StepId {
        execution: ExecutionId(execution),
        step: rest.get_u32(),
    };
    let kind = match rest.get_u8() {
        1 => TimerKind::Retry,
        2 => TimerKind::Wait,
        3 => TimerKind::ExecutionTimeout,
        4 => TimerKind::Retire,
        5 => TimerKind::Occurrence,
        6 => TimerKind::Ending,
        7 => TimerKind::Forget,
        8 => TimerKind::Backfill,
        9 => TimerKind::Redrive,
        10 => TimerKind::CancelExecutions,
        11 => TimerKind::ForgetRequest,
        _ => return None,
    };
    Some(Timer { due, step, kind })
}

/// Returns the value of an execution's timer.
#[must_use]
pub fn timer_value(tenant: TenantId, flow: FlowId) -> Bytes {
    Bytes::from([&tenant.0.to_be_bytes()[..], &flow.0].concat())
}

/// Returns the tenant and the flow from the value of a timer, if it names them.
#[must_use]
pub fn owner_of_timer_value(value: &[u8]) -> Option<(TenantId, FlowId)> {
    let (tenant, rest) = value.split_first_chunk()?;
    let (flow, _) = rest.split_first_chunk()?;
    Some((TenantId(u32::from_be_bytes(*tenant)), FlowId(*flow)))
}

/// Returns the value of a timer that removes this request.
#[must_use]
pub fn request_timer_value(tenant: TenantId, flow: FlowId, request: &[u8]) -> Bytes {
    Bytes::from([&timer_value(tenant, flow)[..], request].concat())
}

/// Returns the key of the request from the value of a timer that removes it.
#[must_use]
pub fn request_of_timer_value(value: &[u8]) -> Option<Key> {
    const OWNER_BYTES: usize = 4 + 16;
    let request = value.get(OWNER_BYTES..)?;
    (!request.is_empty()).then(|| request.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn timer() -> impl Strategy<Value = Timer> {
        let kind = prop_oneof![
            Just(TimerKind::Retry),
            Just(TimerKind::Wait),
            Just(TimerKind::ExecutionTimeout),
            Just(TimerKind::Retire),
            Just(TimerKind::Occurrence),
            Just(TimerKind::Ending),
            Just(TimerKind::Forget),
            Just(TimerKind::Backfill),
            Just(TimerKind::Redrive),
            Just(TimerKind::CancelExecutions),
            Just(TimerKind::ForgetRequest)
        ];
        (any::<i64>(), any::<i64>(), any::<u64>(), any::<u32>(), kind).prop_map(
            |(due, at, entropy, step, kind)| Timer {
                due: Timestamp(due),
                step: StepId {
                    execution: ExecutionId::new(at, PartitionId(3), entropy),
                    step,
                },
                kind,
            },
        )
    }

    #[test]
    fn timer_value_contains_tenant_and_flow() {
        let (tenant, flow) = (TenantId(7), FlowId::new(5, PartitionId(3), 9));
        let value = timer_value(tenant, flow);
        assert_eq!(owner_of_timer_value(&value), Some((tenant, flow)));
        assert_eq!(owner_of_timer_value(&value[1..]), None);
        assert_eq!(owner_of_timer_value(b""), None);
    }

    proptest! {
        #[test]
        fn timer_keys_contain_the_timer_and_sort_like_timers(a in timer(), b in timer()) {
            prop_assert_eq!(timer_of_key(&timer_key(&a)), Some(a));
            prop_assert_eq!(timer_key(&a).cmp(&timer_key(&b)), a.cmp(&b));
        }
    }
}
