//! Limits the memory of many sources together, such as those of one flow. A regular expression of a few bytes can take
//! milliseconds to compile and a hundred kilobytes to keep, and a syntax tree is up to 220 times as large as its source.

use std::cell::Cell;

use crate::ast::Node;

/// How much all sources together may contain.
#[derive(Clone, Copy, Debug, Default)]
pub struct Budget {
    /// The size of the regular expressions once they are compiled, in bytes.
    pub regex_bytes: usize,
    /// The number of names, literals, operators and brackets.
    pub tokens: usize,
}

impl Budget {
    /// A budget that only counts.
    pub const UNLIMITED: Self = Self {
        regex_bytes: usize::MAX,
        tokens: usize::MAX,
    };
}

thread_local! {
    /// The used part of the budget, and the whole budget. `None` outside of [`with_budget`].
    static BUDGET: Cell<Option<(Budget, Budget)>> = const { Cell::new(None) };
}

/// Restores the former budget, also after a panic.
struct Former(Option<(Budget, Budget)>);

impl Drop for Former {
    fn drop(&mut self) {
        BUDGET.set(self.0);
    }
}

/// Runs `work`, in which all sources together may use `max`. Further ones have errors. Returns the result, and about how many
/// bytes of memory the parsed sources need.
pub fn with_budget<T>(max: Budget, work: impl FnOnce() -> T) -> (T, usize) {
    let _former = Former(BUDGET.replace(Some((Budget::default(), max))));
    let result = work();
    let (used, _) = BUDGET.get().unwrap_or_default();
    (result, used.regex_bytes + used.tokens * size_of::<Node>())
}

/// Counts the bytes of a regular expression. Returns the maximum as the error if it is exceeded.
pub(crate) fn spend_regex(bytes: usize) -> Result<(), usize> {
    spend(|budget| &mut budget.regex_bytes, bytes)
}

/// Does the same for a token.
pub(crate) fn spend_token() -> Result<(), usize> {
    spend(|budget| &mut budget.tokens, 1)
}

fn spend(part: fn(&mut Budget) -> &mut usize, amount: usize) -> Result<(), usize> {
    let Some((mut used, mut max)) = BUDGET.get() else {
        return Ok(());
    };
    let sum = part(&mut used).saturating_add(amount);
    *part(&mut used) = sum;
    BUDGET.set(Some((used, max)));
    let max = *part(&mut max);
    if sum > max { Err(max) } else { Ok(()) }
}
