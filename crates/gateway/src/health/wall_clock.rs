//! Finds out whether the wall clock of this node is wrong, or the time of a partition is ahead of it.

use std::time::Duration;

use tidemill_types::{PartitionId, limits::CLOCK_JUMP_MS_MAX};

use super::{Kind, duration};

/// A clock that differs from the others by more than this is a problem. NTP keeps clocks a hundred times closer.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(1);
/// The time of a partition may be ahead of the clocks by this.
const TIME_AHEAD_MAX: Duration = Duration::from_secs(60);

/// Returns what is wrong with the wall clock. `jumped` is how far it is ahead of the time that this node uses, and `differs`
/// how far it is ahead of the other nodes, both in seconds. `is_wrong` means that most nodes contradict it.
pub(super) fn check_clock(is_wrong: bool, jumped: f64, differs: f64) -> Option<(Kind, String)> {
    let difference = format!("its clock differs from the others by {differs:+.1} s");
    if is_wrong {
        let text = format!("{difference}: most nodes contradict this node's wall clock");
        return Some((Kind::ClockWrong, text));
    }
    #[allow(clippy::cast_precision_loss)] // a few seconds
    if jumped.abs() > CLOCK_JUMP_MS_MAX as f64 / 1e3 {
        let side = if jumped > 0.0 { "ahead" } else { "back" };
        let text = format!("its wall clock has jumped {side} by {}", duration(jumped));
        return Some((Kind::ClockJumped, text));
    }
    let is_large = differs.abs() > CLOCK_DIFFERENCE_MAX.as_secs_f64();
    is_large.then_some((Kind::ClockDiffers, difference))
}

/// Returns a text if the time of a partition is ahead of the clocks. `ahead` is how far it is ahead of the time that this node
/// uses, in seconds. See [`check_clock`] for `is_wrong` and `jumped`.
pub(super) fn check_time(
    id: PartitionId,
    is_wrong: bool,
    jumped: f64,
    ahead: f64,
) -> Option<String> {
    // After a clock that was behind is corrected, the node's time stays behind for a while. The partition is not early then.
    let unfollowed = if is_wrong { 0.0 } else { jumped.max(0.0) };
    let ahead = ahead - unfollowed;
    (ahead >= TIME_AHEAD_MAX.as_secs_f64()).then(|| {
        format!(
            "the time of partition {id} is {} ahead of the clocks: they are behind now, or were ahead earlier",
            duration(ahead)
        )
    })
}
