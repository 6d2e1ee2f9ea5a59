//! Finds idle processes that keep files of unknown size: the files are deleted, and only mapped or sent into a socket.
//!
//! The size can only be estimated, so it never ends a run. An idle process is cheap to end, because the next run loads its file
//! again.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use crate::watch::{
    Entry,
    descriptors::has_hidden_files,
    machine::{Machine, shown_by, written},
    present,
};

/// Follows the name of a process that is ended for such files.
pub(super) const EXCESS: &str = "kept files of unknown size, while the disk had little room";

/// Returns how many bytes an idle entry may hide, or 0 if it runs code. The kernel's count includes the ended runs of a
/// loaded file, which could have written to its files.
pub(super) fn estimate(index: usize, machine: &Machine) -> u64 {
    idle_members(index, machine).map(written).sum()
}

/// Returns whether an entry is idle and keeps files of unknown size.
pub(super) fn is_kept_by(index: usize, machine: &Machine) -> bool {
    let entry = &machine.entries[index];
    let Some(place) = &entry.place else {
        return false;
    };
    let hides = || idle_members(index, machine).any(|id| has_hidden_files(id, place));
    if !hides() {
        return false;
    }
    // A request for a run sends descriptors through a socket too. So the result counts only if none is on its way.
    let requests = entry.requests.load(Relaxed);
    let is_requested = |other: &Arc<Entry>| {
        entry.process.get() == Some(&other.parent) && other.process.get().is_none()
    };
    !present().iter().any(is_requested) && hides() && entry.requests.load(Relaxed) == requests
}

/// Returns whether running code would end with this entry. The runs of a runner are children of its loaded files.
pub(super) fn has_runs(entry: &Entry) -> bool {
    let entries = present();
    let mut parents: Vec<u32> = entry.process.get().copied().into_iter().collect();
    for other in &entries {
        // Each entry comes after that of its parent.
        if parents.contains(&other.parent) {
            if !other.is_idle() {
                return true;
            }
            parents.extend(other.process.get().copied());
        }
    }
    false
}

fn idle_members(index: usize, machine: &Machine) -> impl Iterator<Item = u32> {
    let is_idle = machine.entries[index].is_idle();
    let members = machine.members[index].iter().filter(move |_| is_idle);
    members.map(move |id| shown_by(*id, &machine.seen[id]).0)
}
