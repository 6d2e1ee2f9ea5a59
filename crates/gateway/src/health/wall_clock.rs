//! Finds out whether the wall clock of this node is wrong.

use std::time::Duration;

use tidemill_types::limits::CLOCK_JUMP_MS_MAX;

use super::{Kind, duration};

/// A clock that differs from the others by more than this is a problem. NTP keeps clocks a hundred times closer.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(1);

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
