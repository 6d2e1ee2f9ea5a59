//! Finds the due timers of other flows behind a mass that does not fit into memory.
//!
//! Rows are sorted by due time, so a million overdue timers of one flow stand before all later ones. Reading a row costs far
//! less than firing its timer. So while overdue timers wait in rows, the leader reads on. It takes the timers of flows that
//! have few in memory, and notes for each other flow where it has passed the first one. When such a flow has no timer left
//! in memory, the leader reads again from there.
//!
//! The timers of one flow still fire in their order. Otherwise, a timeout could overtake the wait that would have ended
//! its execution in time. Nothing here is needed to fire a timer at all: the regular reading finds each one that is left.

use std::collections::{BTreeMap, btree_map::Entry};

use tidemill_rows::table::Timer;
use tidemill_types::{Timestamp, limits::TIMERS_LOADED_MAX};

use super::{Page, Timers, first_of, queue_of};
use crate::{Owner, TenantTurns, write_buffer::Damage};

/// Number of rows that a turn reads again for one flow. They may all belong to others, so this is less than a whole page.
const READ_AGAIN_MAX: usize = TIMERS_LOADED_MAX / 5;
/// Number of flows that a turn looks at, to find one without timers in memory.
const FLOWS_TRIED_MAX: usize = 16;

/// Returns at most this number of stored timers, from the first timer (inclusive) to the second (exclusive).
type Read<'a> = &'a dyn Fn(Timer, Timer, usize) -> Result<Page, Damage>;

/// The leader's knowledge of the rows after the boundary of [`Timers`].
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Each timer before this one is in memory, or its owner is in `passed`. `None` while the leader keeps up.
    read_to: Option<Timer>,
    /// For each owner, the place from which its timers are only in rows.
    passed: BTreeMap<Owner, Timer>,
    /// The keys of `passed`, in the order in which the leader reads for them again.
    turns: TenantTurns<Owner>,
}

impl Ahead {
    /// Records that a timer stays in its row. Does nothing if the reading has not come that far.
    pub fn pass(&mut self, timer: Timer, owner: Owner) {
        if self.read_to.is_none_or(|read_to| timer >= read_to) {
            return;
        }
        match self.passed.entry(owner) {
            Entry::Occupied(mut first) => *first.get_mut() = timer.min(*first.get()),
            Entry::Vacant(first) => {
                first.insert(timer);
                self.turns.push(owner, owner);
            }
        }
    }
}

impl Timers {
    /// Reads a page of the due timers that are only in rows, if there are any. Returns true if there are further pages.
    /// All due timers in `near` must have joined the turns.
    pub(super) fn read_ahead(&mut self, now: Timestamp, read: Read<'_>) -> Result<bool, Damage> {
        if self.ahead.read_to.is_some_and(|to| to <= self.boundary) {
            self.ahead = Ahead::default();
        }
        if !self.has_more || self.boundary.due > now {
            return Ok(false);
        }
        let from = self.ahead.read_to.unwrap_or(self.boundary);
        let end = first_of(Timestamp(now.0.saturating_add(1)));
        let page = read(from, end, TIMERS_LOADED_MAX)?;
        let read_to = page.next.unwrap_or(end);
        self.ahead.read_to = Some(read_to);
        for (timer, owner) in page.timers {
            let owner = queue_of(timer, owner);
            if timer.kind.is_of_flow() {
                // A flow has only a few of them, and their rows do not name the tenant.
                self.near.insert(timer, owner);
            } else if self.ahead.passed.contains_key(&owner) || !self.has_place(owner) {
                self.ahead.pass(timer, owner);
            } else {
                self.join(timer, owner);
            }
        }
        self.read_again(read_to, read)?;
        Ok(page.next.is_some())
    }

    /// Reads passed timers for the next owner that has none in memory.
    fn read_again(&mut self, read_to: Timer, read: Read<'_>) -> Result<(), Damage> {
        let Some((owner, first)) = self.next_without_timers() else {
            return Ok(());
        };
        let page = read(first.max(self.boundary), read_to, READ_AGAIN_MAX)?;
        let mut next = page.next;
        for (timer, of) in page.timers {
            if timer.kind.is_of_flow() || queue_of(timer, of) != owner {
                continue;
            }
            if !self.has_place(owner) {
                next = Some(timer);
                break;
            }
            self.join(timer, owner);
        }
        if let Some(next) = next {
            self.ahead.pass(next, owner);
        }
        Ok(())
    }

    /// Removes the next owner from `passed` that has no timers in memory. Returns it with its first passed timer.
    fn next_without_timers(&mut self) -> Option<(Owner, Timer)> {
        for _ in 0..self.ahead.turns.len().min(FLOWS_TRIED_MAX) {
            let owner = self.ahead.turns.pop()?;
            let flows = self.turns.of(owner.tenant);
            if flows.is_none_or(|flows| flows.len_of(&owner.flow) == 0) {
                return self.ahead.passed.remove_entry(&owner);
            }
            self.ahead.turns.push(owner, owner);
        }
        None
    }

    /// Returns whether an owner may have another due timer in memory. Tenants share the places, and then their flows. Each
    /// flow may have one, so that nobody can take all places.
    fn has_place(&self, owner: Owner) -> bool {
        let Some(flows) = self.turns.of(owner.tenant) else {
            return true;
        };
        let own = flows.len_of(&owner.flow);
        let share = || TIMERS_LOADED_MAX / 2 / self.turns.tenants() / flows.owners();
        own == 0 || (own < share() && self.turns.len() < 2 * TIMERS_LOADED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::TimerKind;
    use tidemill_types::{ExecutionId, FlowId, TenantId};

    use super::*;

    const FIRED_PER_TURN: usize = 600;
    const MASS: usize = 5 * TIMERS_LOADED_MAX;
    /// The number of turns in which the leader reads past the mass.
    const PAGES: usize = MASS / TIMERS_LOADED_MAX;
    const NOW: Timestamp = Timestamp(100);

    /// Timers with their rows, without the executions that they belong to.
    #[derive(Default)]
    struct Bench {
        timers: Timers,
        rows: BTreeMap<Timer, Owner>,
        added: u128,
        /// The last timer that has fired, for each owner.
        last: BTreeMap<Owner, Timer>,
    }

    fn owner(tenant: u32, flow: usize) -> Owner {
        let (tenant, flow) = (TenantId(tenant), FlowId((flow as u128 + 1).to_be_bytes()));
        Owner { tenant, flow }
    }

    impl Bench {
        fn add(&mut self, owner: Owner, due: i64, count: usize) {
            for _ in 0..count {
                self.added += 1;
                let execution = ExecutionId(self.added.to_be_bytes());
                let timer = Timer::of_execution(TimerKind::Wait, execution, Timestamp(due));
                self.rows.insert(timer, owner);
                self.timers.add(timer, owner);
            }
        }

        /// Lets the timers of a turn join, as the partition does.
        fn collect(&mut self, reads_ahead: bool) {
            let read = |from: Timer, to: Timer, limit: usize| {
                let found = self.rows.range(from..to.max(from));
                let mut found = found.map(|(timer, owner)| (*timer, *owner));
                let timers = found.by_ref().take(limit).collect();
                let next = found.next().map(|(timer, _)| timer);
                Ok::<_, Damage>(Page { timers, next })
            };
            if self.timers.must_load(NOW) {
                let end = first_of(Timestamp(i64::MAX));
                let page = read(self.timers.boundary, end, TIMERS_LOADED_MAX);
                self.timers.load(page.expect("rows"), NOW);
            }
            while let Some((timer, owner)) = self.timers.near.pop_first() {
                self.timers.join(timer, owner);
            }
            if reads_ahead {
                self.timers.read_ahead(NOW, &read).expect("rows");
            }
        }

        /// Runs turns until an owner has no timers any more. Returns their number.
        fn turns_until_done(&mut self, awaited: Owner) -> usize {
            let mut left = self.rows.values().filter(|of| **of == awaited).count();
            let mut turns = 0;
            while left > 0 {
                turns += 1;
                assert!(turns < 1_000, "the turns make progress");
                self.collect(true);
                assert!(self.timers.due.len() <= 3 * TIMERS_LOADED_MAX);
                for _ in 0..FIRED_PER_TURN {
                    self.collect(false);
                    let Some(timer) = self.timers.pop() else {
                        break;
                    };
                    let owner = self.rows.remove(&timer).expect("a timer fires once");
                    let before = self.last.insert(owner, timer);
                    assert!(
                        before < Some(timer),
                        "the timers of a flow keep their order"
                    );
                    left -= usize::from(owner == awaited);
                }
            }
            turns
        }
    }

    #[test]
    fn timers_behind_a_mass_fire_as_soon_as_they_are_read() {
        let (mass, neighbour, stranger) = (owner(1, 1), owner(1, 2), owner(2, 1));
        let mut bench = Bench::default();
        bench.add(mass, 1, MASS);
        bench.add(neighbour, 1, 3);
        bench.add(stranger, 2, 3);
        bench.add(mass, 3, 10);
        assert!(bench.turns_until_done(stranger) <= PAGES);
        assert_eq!(bench.turns_until_done(neighbour), 0);
        // The leader has read past this time already.
        bench.add(stranger, NOW.0, 1);
        assert_eq!(bench.turns_until_done(stranger), 1);
        bench.turns_until_done(mass);
        assert!(bench.rows.is_empty());
    }

    #[test]
    fn two_masses_take_turns() {
        let (first, second) = (owner(1, 1), owner(2, 1));
        let mut bench = Bench::default();
        bench.add(first, 1, MASS);
        bench.add(second, 2, TIMERS_LOADED_MAX);
        let half_of_each_turn = TIMERS_LOADED_MAX.div_ceil(FIRED_PER_TURN / 2);
        let turns = bench.turns_until_done(second);
        assert!(turns <= 2 * PAGES + half_of_each_turn, "{turns}");
        let left = bench.rows.len();
        assert!(left <= MASS - TIMERS_LOADED_MAX, "{left}");
        bench.turns_until_done(first);
    }

    #[test]
    fn tenant_with_many_flows_cannot_take_all_places() {
        let mut bench = Bench::default();
        for flow in 0..MASS / 100 {
            bench.add(owner(1, flow), 1, 100);
        }
        bench.add(owner(2, 1), 2, 100);
        assert!(bench.turns_until_done(owner(2, 1)) <= PAGES);
    }
}
