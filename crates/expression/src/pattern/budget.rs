//! Limits the regular expressions of many sources together, such as those of one flow. A few bytes of text can take
//! milliseconds to compile and a hundred kilobytes to keep.

use std::cell::Cell;

thread_local! {
    /// The bytes that are used, and their maximum. `None` outside of [`with_regex_budget`].
    static BUDGET: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
}

/// Restores the former budget, also after a panic.
struct Former(Option<(usize, usize)>);

impl Drop for Former {
    fn drop(&mut self) {
        BUDGET.set(self.0);
    }
}

/// Runs `work`, in which all regular expressions together may weigh `bytes_max` once compiled. Further ones are errors of
/// their sources. Returns the result and their weight.
pub fn with_regex_budget<T>(bytes_max: usize, work: impl FnOnce() -> T) -> (T, usize) {
    let _former = Former(BUDGET.replace(Some((0, bytes_max))));
    let result = work();
    (result, BUDGET.get().map_or(0, |(used, _)| used))
}

/// Counts bytes. Returns the maximum as the error if it is exceeded.
pub(super) fn spend(bytes: usize) -> Result<(), usize> {
    let Some((used, max)) = BUDGET.get() else {
        return Ok(());
    };
    let used = used.saturating_add(bytes);
    BUDGET.set(Some((used, max)));
    if used > max { Err(max) } else { Ok(()) }
}
