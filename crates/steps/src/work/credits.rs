//! Divides the credits of a worker between the partitions.
//!
//! A worker reports how many tasks it accepts at once. Each partition's leader must know its own share of them, because
//! leaders do not ask each other. Every partition gets an equal share, but at least 1. If a partition uses its whole
//! share while others do not, it borrows their unused credits. It returns them as soon as the others need them.
//!
//! Together, the partitions may have more credits than the worker, because of the minimum of 1 and while borrowed
//! credits are still in use. So the gateway holds tasks back until the worker has a free credit.
//!
//! Each partition also gets an equal share of the total size that the worker's tasks may have. These shares are not
//! lent.

#[derive(Clone, Copy, Debug, Default)]
struct Part {
    limit: u32,
    /// Tasks that the present leader has leased to the worker.
    held: u32,
    held_bytes: u64,
    /// Tasks that an earlier leader has leased to the worker. The present leader does not count them.
    orphans: u32,
    orphan_bytes: u64,
    /// The limit that was last sent to the leader. It shows whether the limit has changed.
    sent: u32,
}

impl Part {
    fn used(self) -> u32 {
        self.held + self.orphans
    }

    fn is_full(self) -> bool {
        self.used() >= self.limit
    }

    fn limit_for_leader(self) -> u32 {
        self.limit.saturating_sub(self.orphans)
    }
}

/// Partitions, by index, whose leaders must get a new limit.
pub(super) type Changes = Vec<usize>;

/// The credits of one worker, and their use.
#[derive(Debug)]
pub(super) struct Credits {
    total: u32,
    bytes_max: u64,
    parts: Vec<Part>,
    /// The limits were set for certain partitions and do not adapt.
    is_fixed: bool,
}

impl Credits {
    pub fn new(partitions: usize, bytes_max: u64) -> Self {
        Self {
            total: 0,
            bytes_max,
            parts: vec![Part::default(); partitions],
            is_fixed: false,
        }
    }

    /// Returns how many tasks the worker accepts at once.
    pub fn total(&self) -> u32 {
        self.total
    }

    /// Returns how many tasks the partition's leader may lease to the worker.
    pub fn limit(&self, partition: usize) -> u32 {
        self.parts[partition].limit_for_leader()
    }

    /// Returns the maximum total size of these tasks in bytes.
    pub fn limit_bytes(&self, partition: usize) -> u64 {
        // At least 1, because 0 means no limit to a leader.
        let orphan_bytes = self.parts[partition].orphan_bytes;
        self.share_bytes().saturating_sub(orphan_bytes).max(1)
    }

    /// Returns true if the partition's tasks have reached their maximum total size.
    pub fn is_full_of_bytes(&self, partition: usize) -> bool {
        self.parts[partition].held_bytes >= self.limit_bytes(partition)
    }

    /// Sets how many tasks the worker accepts at once.
    pub fn set_total(&mut self, total: u32) -> Changes {
        self.total = total;
        let share = self.share();
        for part in &mut self.parts {
            part.limit = share;
        }
        self.rebalance();
        self.changes()
    }

    /// Divides `credits` equally between these partitions. The others get none.
    pub fn fix(&mut self, partitions: &[usize], credits: u32) -> Changes {
        self.is_fixed = true;
        self.total = credits;
        for part in &mut self.parts {
            part.limit = 0;
        }
        let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX).max(1);
        for (at, partition) in (0..).zip(partitions) {
            let extra = u32::from(at < credits % count);
            self.parts[*partition].limit = credits / count + extra;
        }
        self.changes()
    }

    /// Stops the leaders from leasing more tasks. The worker still accepts tasks that are on their way.
    pub fn end(&mut self) -> Changes {
        self.is_fixed = true;
        for part in &mut self.parts {
            part.limit = 0;
        }
        self.changes()
    }

    /// Returns true after [`end`](Self::end) or [`fix`](Self::fix).
    pub fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Counts a task that the partition's leader has leased.
    pub fn take(&mut self, partition: usize, bytes: u64) -> Changes {
        self.parts[partition].held += 1;
        self.parts[partition].held_bytes += bytes;
        self.rebalance();
        self.changes()
    }

    /// Stops counting a task that is completed or has lost its lease.
    pub fn free(&mut self, partition: usize, is_orphan: bool, task_bytes: u64) -> Changes {
        let part = &mut self.parts[partition];
        let (count, bytes) = if is_orphan {
            (&mut part.orphans, &mut part.orphan_bytes)
        } else {
            (&mut part.held, &mut part.held_bytes)
        };
        *count = count.saturating_sub(1);
        *bytes = bytes.saturating_sub(task_bytes);
        self.rebalance();
        self.changes()
    }

    /// Handles a change of leader. The next leader does not count the tasks that the former one has leased.
    pub fn orphan(&mut self, partition: usize) -> Changes {
        let part = &mut self.parts[partition];
        part.orphans += std::mem::take(&mut part.held);
        part.orphan_bytes += std::mem::take(&mut part.held_bytes);
        self.changes()
    }

    fn share_bytes(&self) -> u64 {
        self.bytes_max / (self.parts.len() as u64).max(1)
    }

    fn share(&self) -> u32 {
        let count = u32::try_from(self.parts.len()).unwrap_or(u32::MAX).max(1);
        // At least 1 unless the total is 0.
        self.total.div_ceil(count)
    }

    fn rebalance(&mut self) {
        if self.is_fixed || self.total == 0 {
            return;
        }
        let full = self.parts.iter().filter(|part| part.is_full()).count();
        if full == 0 {
            return;
        }
        let share = self.share();
        // A partition that does not need its whole share keeps twice as many credits as it uses, so that it can grow
        // without asking. It keeps at least 1, so that it can show a need for more.
        let keep = |part: &Part| {
            (2 * part.used())
                .clamp(1, share.max(1))
                .min(part.limit.max(1))
        };
        let kept: u32 = self
            .parts
            .iter()
            .filter(|part| !part.is_full())
            .map(keep)
            .sum();
        let pool = self.total.saturating_sub(kept);
        let full = u32::try_from(full).unwrap_or(u32::MAX);
        let (each, mut rest) = ((pool / full).max(1), pool % full);
        for part in &mut self.parts {
            if part.is_full() {
                part.limit = each + u32::from(rest > 0);
                rest = rest.saturating_sub(1);
            } else {
                part.limit = keep(part);
            }
        }
    }

    fn changes(&mut self) -> Changes {
        let mut changes = Vec::new();
        for (at, part) in self.parts.iter_mut().enumerate() {
            if part.sent != part.limit_for_leader() {
                part.sent = part.limit_for_leader();
                changes.push(at);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(credits: &Credits) -> Vec<u32> {
        (0..credits.parts.len()).map(|p| credits.limit(p)).collect()
    }

    /// Leases tasks until the leader has reached its limit.
    fn fill(credits: &mut Credits, partition: usize) {
        while credits.parts[partition].held < credits.limit(partition) {
            credits.take(partition, 0);
        }
    }

    #[test]
    fn shares_are_equal_and_at_least_one() {
        let mut credits = Credits::new(4, 0);
        assert_eq!(credits.set_total(10), [0, 1, 2, 3]);
        assert_eq!(limits(&credits), [3, 3, 3, 3]);
        credits.set_total(2);
        assert_eq!(limits(&credits), [1, 1, 1, 1]);
        credits.set_total(0);
        assert_eq!(limits(&credits), [0, 0, 0, 0]);
        assert!(credits.set_total(0).is_empty(), "no limit has changed");
    }

    #[test]
    fn unused_credits_are_lent() {
        let mut credits = Credits::new(2, 0);
        credits.set_total(10);
        fill(&mut credits, 0);
        assert_eq!(limits(&credits), [9, 1]);
        assert_eq!(credits.parts[0].held, 9);
        // Under constant load no limit changes: a free credit is used again at once.
        assert!(credits.free(0, false, 0).is_empty());
        assert!(credits.take(0, 0).is_empty());
    }

    #[test]
    fn lent_credits_return_when_they_are_needed() {
        let mut credits = Credits::new(2, 0);
        credits.set_total(10);
        fill(&mut credits, 0);
        credits.take(1, 0);
        assert_eq!(limits(&credits), [5, 5]);
    }

    #[test]
    fn tasks_of_a_former_leader_still_use_credits() {
        let mut credits = Credits::new(1, 0);
        credits.set_total(10);
        for _ in 0..6 {
            credits.take(0, 0);
        }
        assert_eq!(credits.orphan(0), [0]);
        assert_eq!(credits.limit(0), 4);
        assert_eq!(credits.free(0, true, 0), [0]);
        assert_eq!(credits.limit(0), 5);
        assert!(credits.free(0, false, 0).is_empty(), "nothing to free");
    }

    #[test]
    fn byte_limit_is_shared_equally_and_includes_orphans() {
        let mut credits = Credits::new(2, 200);
        credits.set_total(10);
        assert_eq!(credits.limit_bytes(0), 100);
        credits.take(0, 70);
        assert!(!credits.is_full_of_bytes(0));
        credits.take(0, 40);
        assert!(credits.is_full_of_bytes(0) && !credits.is_full_of_bytes(1));
        credits.free(0, false, 40);
        credits.orphan(0);
        assert_eq!((credits.limit_bytes(0), credits.limit_bytes(1)), (30, 100));
        credits.take(0, 200);
        credits.orphan(0);
        assert_eq!(credits.limit_bytes(0), 1, "0 would mean no limit");
        credits.free(0, true, 200);
        credits.free(0, true, 70);
        assert_eq!(credits.limit_bytes(0), 100);
    }

    #[test]
    fn fixed_limits_do_not_adapt() {
        let mut credits = Credits::new(3, 0);
        credits.fix(&[1, 2], 5);
        assert_eq!(limits(&credits), [0, 3, 2]);
        fill(&mut credits, 1);
        assert_eq!(limits(&credits), [0, 3, 2]);
        credits.fix(&[], 0);
        assert_eq!(limits(&credits), [0, 0, 0]);
    }

    mod properties {
        use proptest::prelude::*;

        use super::*;

        #[derive(Clone, Debug)]
        enum Event {
            Total(u32),
            Fill(usize),
            Free(usize),
            Orphan(usize),
        }

        fn event(partitions: usize) -> impl Strategy<Value = Event> {
            prop_oneof![
                (0_u32..50).prop_map(Event::Total),
                (0..partitions).prop_map(Event::Fill),
                (0..partitions).prop_map(Event::Free),
                (0..partitions).prop_map(Event::Orphan),
            ]
        }

        proptest! {
            #[test]
            fn limits_match_the_total_and_no_partition_is_left_out(
                events in prop::collection::vec(event(3), 0..60),
            ) {
                let mut credits = Credits::new(3, 0);
                for event in events {
                    match event {
                        Event::Total(total) => drop(credits.set_total(total)),
                        Event::Fill(partition) => fill(&mut credits, partition),
                        Event::Free(partition) => drop(credits.free(partition, false, 0)),
                        Event::Orphan(partition) => drop(credits.orphan(partition)),
                    }
                    let sum: u32 = credits.parts.iter().map(|part| part.limit).sum();
                    // The limits may exceed the total by one for each partition, because each has at least 1 and shares
                    // are rounded up.
                    prop_assert!(sum <= credits.total + 3, "{credits:?}");
                    for part in &credits.parts {
                        prop_assert_eq!(part.limit > 0, credits.total > 0, "{:?}", &credits);
                    }
                }
            }
        }
    }
}
