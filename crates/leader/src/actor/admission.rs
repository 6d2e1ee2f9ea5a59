//! Limits the new work that waits for a leader.
//!
//! The limits are fair between the owners of the work, which are flows. Each owner gets a part of the free permits and
//! a queue of its own, and the queues take turns (see [`CommandQueue`]). So a flood fills only its own queue, and its
//! commands are rejected when that queue is too old. The start of another flow is decided in the next turn. The same
//! rules apply to tenants, and they come first: a tenant with many flows gets no more than a tenant with one. Tenants
//! also share the bytes of the queue, but only large commands count.
//!
//! The tests of a tenant get at most half of its permits and bytes. They wait in one queue, but each flow has its own permits.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64, AtomicUsize,
            Ordering::{AcqRel, Relaxed},
        },
    },
    time::Duration,
};

use tidemill_core::{CommandQueue, Decider, Owner};
use tidemill_types::{
    FlowId, TenantId,
    limits::{MAILBOX_COMMANDS_MAX, MAILBOX_OVERLOAD_COMMANDS_MIN, MAILBOX_WAIT_MS_MAX},
};
use tokio::time::Instant;

use super::Envelope;

/// This part of the mailbox (one quarter) is reserved for commands that are not new work.
const RESERVED_DIVISOR: usize = 4;
/// Maximum number of commands with new work that wait for one leader.
pub(super) const NEW_WORK_MAX: usize =
    MAILBOX_COMMANDS_MAX - MAILBOX_COMMANDS_MAX / RESERVED_DIVISOR;
/// Number of counters for the owners' waiting commands. The last bits of an owner's id, which are random, select its
/// counter. One counter for each owner would need a table with a lock. Owners with the same counter share their
/// permits.
const OWNER_COUNTERS: usize = 1 << 12;
/// Number of counters for the tenants' waiting commands. The last bits of a tenant's number select its counter.
const TENANT_COUNTERS: usize = 1 << 8;
/// New work may always wait as long as this number of commits takes. On a slow disk, such a wait does not mean that the
/// queue is stuck.
const COMMITS_WAITED: u32 = 3;

/// The state of the queue. The actor and the callers update it together.
pub(super) struct Admission {
    /// The waiting commands with new work, shared by tenants.
    all: Waiting,
    /// Those of each tenant, shared by flows.
    by_tenant: Box<[Waiting]>,
    /// Those of the tests of each tenant.
    tests: Box<[Waiting]>,
    /// Number of those of each flow.
    by_owner: Box<[AtomicU32]>,
    /// Set by the first command of another tenant than `default`. Until then, a single tenant may get all permits.
    has_tenants: AtomicBool,
    /// When the oldest waiting new work arrived, in microseconds after `begun`. 0 means that none is waiting.
    oldest_us: AtomicU64,
    /// If the oldest new work waits longer than this, an owner with an equal share or more of the queue gets no more
    /// permits.
    wait_us_max: AtomicU64,
    begun: Instant,
}

/// Waiting commands with new work.
#[derive(Default)]
struct Waiting {
    commands: AtomicUsize,
    /// Number of tenants or flows that had some of them at the end of the actor's last turn.
    owners: AtomicUsize,
    /// The room that the large ones use. Only tenants and their tests count it.
    room: AtomicU32,
}

impl Waiting {
    fn commands(&self) -> usize {
        self.commands.load(Relaxed)
    }

    /// Returns the number of commands for each owner if all have the same number.
    fn share(&self) -> usize {
        self.commands() / self.owners.load(Relaxed).max(1)
    }
}

/// The permit of one waiting command with new work. Dropping it makes room for another command.
pub(super) struct Permit {
    admission: Arc<Admission>,
    /// The command's counters.
    tenant: usize,
    owner: usize,
    is_test: bool,
    /// The room of a large command.
    room: u32,
}

/// Why new work is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejectReason {
    /// There are no free permits, or too few for this owner.
    NoPermit,
    /// The owner's commands are already waiting for too long.
    Wait,
}

impl RejectReason {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::NoPermit => "queue",
            Self::Wait => "wait",
        }
    }
}

impl Admission {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            all: Waiting::default(),
            by_tenant: (0..TENANT_COUNTERS).map(|_| Waiting::default()).collect(),
            tests: (0..TENANT_COUNTERS).map(|_| Waiting::default()).collect(),
            by_owner: (0..OWNER_COUNTERS).map(|_| AtomicU32::new(0)).collect(),
            has_tenants: AtomicBool::new(false),
            oldest_us: AtomicU64::new(0),
            wait_us_max: AtomicU64::new(MAILBOX_WAIT_MS_MAX * 1_000),
            begun: Instant::now(),
        })
    }

    /// Admits new work of an owner. No owner may hold more permits than are free. So a single owner gets at most half
    /// of them, and any further owner still finds free ones. The same applies to tenants, if there are several.
    pub(super) fn admit(
        self: &Arc<Self>,
        owner: Owner,
        now: Instant,
    ) -> Result<Permit, RejectReason> {
        self.admit_in_tier(owner, false, now)
    }

    /// Admits new work of a test. The rule applies once more, to all tests of the tenant together.
    pub(super) fn admit_test(
        self: &Arc<Self>,
        owner: Owner,
        now: Instant,
    ) -> Result<Permit, RejectReason> {
        self.admit_in_tier(owner, true, now)
    }

    fn admit_in_tier(
        self: &Arc<Self>,
        owner: Owner,
        is_test: bool,
        now: Instant,
    ) -> Result<Permit, RejectReason> {
        if owner.tenant != TenantId::DEFAULT && !self.has_tenants.load(Relaxed) {
            self.has_tenants.store(true, Relaxed);
        }
        let (tenant, counter) = (tenant_counter_of(owner.tenant), counter_of(owner));
        let of_tenant = &self.by_tenant[tenant];
        let held = self.by_owner[counter].load(Relaxed) as usize;
        let free = NEW_WORK_MAX.saturating_sub(self.all.commands());
        let for_tenant = self.left_for_tenant(of_tenant.commands(), free);
        let (for_owner, in_its_queue) = if is_test {
            let of_tests = self.tests[tenant].commands();
            (left_for(of_tests, for_tenant), of_tests)
        } else {
            (free, held)
        };
        if held >= for_owner || for_tenant == 0 {
            return Err(RejectReason::NoPermit);
        }
        let oldest = self.oldest_us.load(Relaxed);
        let now_us = self.micros(now);
        if oldest == 0 {
            self.oldest_us.store(now_us, Relaxed);
        } else if held > 0
            && self.all.commands() >= MAILBOX_OVERLOAD_COMMANDS_MIN
            && now_us.saturating_sub(oldest) > self.wait_us_max.load(Relaxed)
            && of_tenant.commands() >= self.all.share()
            && in_its_queue >= of_tenant.share()
        {
            return Err(RejectReason::Wait);
        }
        // Other threads may admit commands at the same moment, so the limits can be exceeded by the number of threads.
        self.by_owner[counter].fetch_add(1, AcqRel);
        for group in self.groups(tenant, is_test) {
            group.commands.fetch_add(1, AcqRel);
        }
        self.all.commands.fetch_add(1, AcqRel);
        Ok(Permit {
            admission: Arc::clone(self),
            tenant,
            owner: counter,
            is_test,
            room: 0,
        })
    }

    fn left_for_tenant(&self, held: usize, free: usize) -> usize {
        match self.has_tenants.load(Relaxed) {
            true => left_for(held, free),
            false => free,
        }
    }

    /// Returns the counters of a tenant in which a command counts.
    fn groups(&self, tenant: usize, is_test: bool) -> impl Iterator<Item = &Waiting> {
        std::iter::once(&self.by_tenant[tenant]).chain(is_test.then(|| &self.tests[tenant]))
    }

    /// Admits progress of a tenant by the same rules, except that its time stands still: it is never rejected for its wait.
    pub(super) fn admit_progress(
        self: &Arc<Self>,
        tenant: TenantId,
    ) -> Result<Permit, RejectReason> {
        let flow = FlowId::default();
        self.admit(Owner { tenant, flow }, self.begun)
    }

    /// Returns how long the oldest new work has been waiting.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        match self.oldest_us.load(Relaxed) {
            0 => Duration::ZERO,
            oldest => Duration::from_micros(self.micros(now).saturating_sub(oldest)),
        }
    }

    fn micros(&self, at: Instant) -> u64 {
        // Plus 1, because 0 means that nothing is waiting.
        at.saturating_duration_since(self.begun).as_micros() as u64 + 1
    }

    /// Shows the state of the queue to new callers.
    pub(super) fn publish<D: Decider>(&self, queue: &CommandQueue<Envelope<D>>) {
        let mut oldest = None;
        for (tenant, flows) in queue.new_work().queues() {
            self.note_flows(tenant, flows.owners());
            let arrived = flows.fronts().map(|envelope| envelope.at);
            oldest = arrived.chain(oldest).min();
        }
        self.note(oldest, queue.new_work().tenants());
    }

    /// Stores the state of the queue after a turn of the actor.
    fn note(&self, oldest: Option<Instant>, tenants: usize) {
        let oldest = oldest.map_or(0, |at| self.micros(at));
        self.oldest_us.store(oldest, Relaxed);
        self.all.owners.store(tenants, Relaxed);
    }

    /// Stores how many flows of a tenant have waiting commands.
    fn note_flows(&self, tenant: TenantId, flows: usize) {
        let of_tenant = &self.by_tenant[tenant_counter_of(tenant)];
        of_tenant.owners.store(flows, Relaxed);
    }

    /// Adapts the maximum waiting time to the duration of a commit. Only the actor calls this.
    pub(super) fn committed(&self, took: Duration) {
        let wait = (took * COMMITS_WAITED).as_micros() as u64;
        let average = (self.wait_us_max.load(Relaxed) * 7 + wait) / 8;
        let wait_us_max = average.max(MAILBOX_WAIT_MS_MAX * 1_000);
        self.wait_us_max.store(wait_us_max, Relaxed);
    }
}

impl Permit {
    /// Counts the room that a large command needs. Returns false if its tenant has too much of it already: a tenant may
    /// not hold more room than is then free. `free` is the free room without this command.
    ///
    /// Small commands skip this, so it costs them nothing.
    pub(super) fn add_room(&mut self, room: u32, free: usize) -> bool {
        let held = self.admission.by_tenant[self.tenant].room.load(Relaxed);
        let left = free.saturating_sub(room as usize);
        let is_fair = held == 0 || (held + room) as usize <= left;
        if self.admission.has_tenants.load(Relaxed) && !is_fair {
            return false;
        }
        let of_tests = self.admission.tests[self.tenant].room.load(Relaxed);
        let for_tenant = self.admission.left_for_tenant((held + room) as usize, left);
        if self.is_test && of_tests > 0 && (of_tests + room) as usize > for_tenant {
            return false;
        }
        for group in self.admission.groups(self.tenant, self.is_test) {
            group.room.fetch_add(room, AcqRel);
        }
        self.room += room;
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let admission = &self.admission;
        // In this order, a single tenant never seems to have less than its share, which is everything.
        admission.by_owner[self.owner].fetch_sub(1, AcqRel);
        admission.all.commands.fetch_sub(1, AcqRel);
        for group in admission.groups(self.tenant, self.is_test) {
            group.commands.fetch_sub(1, AcqRel);
            if self.room > 0 {
                group.room.fetch_sub(self.room, AcqRel);
            }
        }
    }
}

/// Returns how much more a group can take until it holds as much as is free.
const fn left_for(held: usize, free: usize) -> usize {
    free.saturating_sub(held).div_ceil(2)
}

fn counter_of(owner: Owner) -> usize {
    let [.., high, low] = owner.flow.0;
    // Commands without a flow have the same id in all tenants, so the tenant selects the counter too.
    (usize::from(u16::from_be_bytes([high, low])) + owner.tenant.0 as usize) % OWNER_COUNTERS
}

const fn tenant_counter_of(tenant: TenantId) -> usize {
    tenant.0 as usize % TENANT_COUNTERS
}

#[cfg(test)]
mod tests {
    use tidemill_types::{FlowId, PartitionId};

    use super::*;

    fn flow(number: u64) -> Owner {
        flow_of(0, number)
    }

    fn flow_of(tenant: u32, number: u64) -> Owner {
        Owner {
            tenant: TenantId(tenant),
            flow: FlowId::new(0, PartitionId(1), number),
        }
    }

    /// Stores the state of a queue with commands of one tenant.
    fn note(admission: &Admission, oldest: Instant, flows: usize) {
        admission.note(Some(oldest), 1);
        admission.note_flows(TenantId::DEFAULT, flows);
    }

    fn admit_all(
        admission: &Arc<Admission>,
        owner: Owner,
        now: Instant,
    ) -> (Vec<Permit>, RejectReason) {
        let mut permits = Vec::new();
        loop {
            match admission.admit(owner, now) {
                Ok(permit) => permits.push(permit),
                Err(reason) => return (permits, reason),
            }
        }
    }

    #[test]
    fn owner_cannot_hold_more_permits_than_are_free() {
        let (admission, now) = (Admission::new(), Instant::now());
        let (first, reason) = admit_all(&admission, flow(1), now);
        assert_eq!(
            (first.len(), reason),
            (NEW_WORK_MAX / 2, RejectReason::NoPermit)
        );
        let (second, _) = admit_all(&admission, flow(2), now);
        assert_eq!(second.len(), NEW_WORK_MAX / 4);
        // Even with many owners, the next one still gets permits.
        let many: Vec<_> = (3..12)
            .map(|n| admit_all(&admission, flow(n), now).0)
            .collect();
        assert!(many.iter().all(|permits| !permits.is_empty()));
        drop((first, second, many));
        assert_eq!(
            admit_all(&admission, flow(1), now).0.len(),
            NEW_WORK_MAX / 2
        );
    }

    #[test]
    fn old_queue_rejects_only_the_owners_that_filled_it() {
        let (admission, now) = (Admission::new(), Instant::now());
        let limit = Duration::from_millis(MAILBOX_WAIT_MS_MAX);
        let flood: Vec<_> = (0..70).map(|_| admission.admit(flow(1), now)).collect();
        assert!(flood.iter().all(Result::is_ok));
        note(&admission, now, 1);
        assert!(
            admission.admit(flow(1), now + limit).is_ok(),
            "the queue is not too old yet"
        );
        let late = now + limit + Duration::from_millis(1);
        assert_eq!(
            admission.admit(flow(1), late).err(),
            Some(RejectReason::Wait)
        );
        assert!(admission.waited(late) > limit);
        // The other flow has not caused the wait, so it gets an equal share.
        note(&admission, now, 2);
        let (other, reason) = admit_all(&admission, flow(2), late);
        assert_eq!(reason, RejectReason::Wait);
        assert!((35..=71).contains(&other.len()), "{}", other.len());
        // When the oldest command has been decided, the first flow gets permits again.
        note(&admission, late, 2);
        assert!(admission.admit(flow(1), late).is_ok());
        admission.note(None, 0);
        assert_eq!(admission.waited(late), Duration::ZERO);
    }

    #[test]
    fn few_callers_are_not_rejected_when_the_machine_stalls() {
        let (admission, now) = (Admission::new(), Instant::now());
        let _first = admission.admit(flow(1), now);
        note(&admission, now, 1);
        let (others, reason) = admit_all(&admission, flow(1), now + Duration::from_secs(1));
        assert_eq!(
            (1 + others.len(), reason),
            (MAILBOX_OVERLOAD_COMMANDS_MIN, RejectReason::Wait)
        );
    }

    #[test]
    fn tenant_with_many_flows_gets_no_more_permits_than_tenant_with_one() {
        let (admission, now) = (Admission::new(), Instant::now());
        let of_flows = |tenant: u32, count: u64| {
            let flows = (0..count).map(|n| admit_all(&admission, flow_of(tenant, n), now).0);
            flows.flatten().collect::<Vec<_>>()
        };
        let of_one = of_flows(0, 100);
        assert!(of_one.len() > NEW_WORK_MAX * 9 / 10, "there is no other");
        drop(of_one);
        let (one, _) = admit_all(&admission, flow_of(1, 0), now);
        assert_eq!(one.len(), NEW_WORK_MAX / 2);
        assert_eq!(of_flows(2, 100).len(), NEW_WORK_MAX / 4);
        drop(one);
        assert_eq!(of_flows(2, 100).len(), NEW_WORK_MAX / 2);
    }

    #[test]
    fn tenant_with_large_commands_leaves_room_for_others() {
        let (admission, now) = (Admission::new(), Instant::now());
        let all = 64;
        // Returns the commands with 1 unit each that a tenant gets when this number of units are taken.
        let fill = |tenant: u32, taken: usize| {
            let mut permits = Vec::new();
            loop {
                let mut permit = admission.admit(flow_of(tenant, 0), now).expect("a permit");
                let free = all - taken - permits.len();
                if free == 0 || !permit.add_room(1, free) {
                    return permits;
                }
                permits.push(permit);
            }
        };
        assert_eq!(fill(0, 0).len(), all, "there is no other tenant");
        let first = fill(1, 0);
        assert_eq!(first.len(), all / 2);
        let second = fill(2, first.len());
        assert_eq!(second.len(), all / 4);
        drop(first);
        assert_eq!(fill(1, second.len()).len(), (all - second.len()) / 2);
    }

    #[test]
    fn old_queue_rejects_only_the_tenants_that_filled_it() {
        let (admission, now) = (Admission::new(), Instant::now());
        let late = now + Duration::from_millis(MAILBOX_WAIT_MS_MAX + 1);
        let mut waiting = Vec::new();
        for number in 0..100 {
            waiting.extend((0..10).map(|_| admission.admit(flow_of(1, number), now)));
        }
        waiting.extend((0..20).map(|_| admission.admit(flow_of(2, 0), now)));
        assert!(waiting.iter().all(Result::is_ok));
        admission.note(Some(now), 2);
        admission.note_flows(TenantId(1), 100);
        admission.note_flows(TenantId(2), 1);
        let of_one = admission.admit(flow_of(1, 0), late);
        assert_eq!(of_one.err(), Some(RejectReason::Wait));
        // This flow has more commands than each of the others, but its tenant has fewer.
        assert!(admission.admit(flow_of(2, 0), late).is_ok());
    }

    #[test]
    fn slow_commits_allow_longer_waits() {
        let (admission, now) = (Admission::new(), Instant::now());
        (0..100).for_each(|_| admission.committed(Duration::from_secs(1)));
        let _held: Vec<_> = (0..70).map(|_| admission.admit(flow(1), now)).collect();
        note(&admission, now, 1);
        assert!(
            admission
                .admit(flow(1), now + Duration::from_secs(2))
                .is_ok()
        );
        assert!(
            admission
                .admit(flow(1), now + Duration::from_secs(4))
                .is_err()
        );
        (0..100).for_each(|_| admission.committed(Duration::from_millis(1)));
        assert!(
            admission
                .admit(flow(1), now + Duration::from_secs(1))
                .is_err()
        );
    }

    #[test]
    fn old_queue_rejects_many_small_tests_but_not_production() {
        let (admission, now) = (Admission::new(), Instant::now());
        let late = now + Duration::from_millis(MAILBOX_WAIT_MS_MAX + 1);
        let _tests: Vec<_> = (1..100)
            .map(|n| admission.admit_test(flow(n), now))
            .collect();
        let _production: Vec<_> = (0..20).map(|_| admission.admit(flow(0), now)).collect();
        note(&admission, now, 2);
        assert_eq!(
            admission.admit_test(flow(1), late).err(),
            Some(RejectReason::Wait)
        );
        assert!(admission.admit(flow(0), late).is_ok());
    }
}
