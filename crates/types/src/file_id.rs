//! The ids with which a flow tells the flows that it calls which files it has not read to their end.

/// Returns the id that lets a called flow move a file away, but not delete it.
#[must_use]
pub const fn only_movable(file: u64) -> u64 {
    !file
}
