//! Limits how many steps of one connection run at the same time.
//!
//! This concerns the built-in components that run in a worker inside each node, such as `http`. Their steps have a queue
//! for each connection. An API that answers slowly must not take the room of all others, so the steps of one connection
//! may use at most as much room as is still free. Even several slow connections leave some of it to others, and all
//! connections of a tenant together leave some to other tenants. So do its tests for its production, and all
//! connections of a flow for other flows.
//!
//! An API may also ask its callers to wait. Then all steps of the connection pause. After the pause, a few of them run at
//! first. Their number grows until the API asks for the next pause.
//!
//! All of this is only in memory. A new leader starts without limits and learns them again from the API's answers.

use std::collections::BTreeMap;

use tidemill_types::{
    FlowId, Timestamp,
    agent::agent_of_account,
    sharing::{HELD_BY_FLOW_PER_FREE, Tier},
};

use super::{Function, large::LargeTasks, shares::give_back, tenant_places::TenantPlaces};

/// Number of steps that must end without a pause before one more step may run at the same time.
const ENDED_FOR_ONE_MORE: u32 = 10;
/// If a connection uses up its limit and none of its steps ends for this time, they may hang. Then one more may run.
const GROWS_EVERY_MS: u64 = 5_000;
/// How long the limit of an idle connection is remembered after its last pause: 10 minutes.
const REMEMBERED_MS: u64 = 10 * 60 * 1_000;

/// How many steps of a connection run and may run.
#[derive(Debug, Default)]
struct Pace {
    running: u32,
    /// Maximum of `running`. `None` until the first pause.
    limit: Option<u32>,
    /// Number of steps that have ended since `limit` was last changed.
    ended: u32,
    /// End of the last pause.
    paused_until: Timestamp,
    /// The last look for steps that hang, and whether a step has ended since then.
    looked_at: Timestamp,
    has_moved: bool,
}

impl Pace {
    /// Allows one more step if the running ones may hang. Returns whether it does.
    fn grow(&mut self, now: Timestamp) -> bool {
        let watched_since = self.paused_until.max(self.looked_at);
        if now < watched_since.plus_millis(GROWS_EVERY_MS) {
            return false;
        }
        let is_full = self.limit.is_some_and(|limit| self.running >= limit);
        let grows = is_full && !self.has_moved;
        (self.looked_at, self.has_moved) = (now, false);
        if grows {
            self.limit = Some(self.running + 1);
        }
        grows
    }

    /// Returns when the pause ends, or else when the limit may grow.
    fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        if self.paused_until > now {
            return Some(self.paused_until);
        }
        self.limit.map(|_| now.plus_millis(GROWS_EVERY_MS))
    }
}

/// The connections with running steps, and those that had to pause.
#[derive(Debug, Default)]
pub(super) struct Paces {
    of: BTreeMap<Function, Pace>,
    by_tenant: TenantPlaces,
    /// Contains no zeros.
    by_flow: BTreeMap<FlowId, usize>,
    bytes_by_flow: LargeTasks<FlowId>,
    bytes_by_queue: LargeTasks<Function>,
    /// When the next pause ends, or a limit may grow.
    resume_at: Option<Timestamp>,
}

impl Paces {
    /// Counts a step that a worker with this account has leased. The steps at agents use no places of the nodes, so they do
    /// not count for their flow and their tenant.
    pub fn started_for(
        &mut self,
        queue: Function,
        tier: Tier,
        flow: FlowId,
        account: &str,
        bytes: u64,
    ) {
        if agent_of_account(account).is_none() {
            self.bytes_by_queue.take(&queue, bytes);
            *self.by_flow.entry(flow).or_default() += 1;
            self.bytes_by_flow.take(&flow, bytes);
            self.by_tenant.take(tier, bytes);
        }
        self.of.entry(queue).or_default().running += 1;
    }

    /// Stops counting a step whose lease has ended.
    pub fn ended_for(
        &mut self,
        queue: &Function,
        tier: Tier,
        flow: FlowId,
        account: &str,
        bytes: u64,
    ) {
        if agent_of_account(account).is_none() {
            self.bytes_by_queue.give_back(queue, bytes);
            give_back(self.by_flow.entry(flow));
            self.bytes_by_flow.give_back(&flow, bytes);
            self.by_tenant.give_back(tier, bytes);
        }
        let Some(pace) = self.of.get_mut(queue) else {
            return;
        };
        pace.running = pace.running.saturating_sub(1);
        let Some(limit) = &mut pace.limit else {
            if pace.running == 0 {
                self.of.remove(queue);
            }
            return;
        };
        pace.has_moved = true;
        pace.ended += 1;
        if pace.ended >= ENDED_FOR_ONE_MORE {
            pace.ended = 0;
            *limit = limit.saturating_add(1);
        }
    }

    /// Returns whether the large tasks of a connection and of its tenant leave enough of the workers' bytes free.
    pub fn admits_bytes(&self, queue: &Function, tier: Tier, free: impl Fn() -> u64) -> bool {
        self.bytes_by_queue.admit(queue, 1, &free) && self.by_tenant.admit_bytes(tier, &free)
    }

    /// Returns whether the steps of a flow leave enough of the workers' places and bytes free.
    pub fn admits_flow(&self, flow: FlowId, free: usize, free_bytes: u64) -> bool {
        let held = self.by_flow.get(&flow).copied().unwrap_or_default();
        held <= free.saturating_mul(HELD_BY_FLOW_PER_FREE)
            && self
                .bytes_by_flow
                .admit(&flow, HELD_BY_FLOW_PER_FREE, || free_bytes)
    }

    /// Starts no steps of the connection until this time, and fewer at once after it.
    pub fn pause(&mut self, queue: Function, until: Timestamp) {
        let pace = self.of.entry(queue).or_default();
        // If many steps ran at once, many of them report the same pause. Each report reduces the limit again, so that
        // only a few steps run first after the pause.
        let limit = pace.limit.unwrap_or(u32::MAX).min(pace.running / 2);
        pace.limit = Some(limit.max(1));
        (pace.ended, pace.has_moved) = (0, false);
        pace.paused_until = pace.paused_until.max(until);
        self.resume_at = Some(self.resume_at.map_or(until, |at| at.min(until)));
    }

    /// Ends the pause of a connection. A few of its steps run first.
    pub fn end_pause(&mut self, queue: &Function, now: Timestamp) {
        if let Some(pace) = self.of.get_mut(queue) {
            pace.paused_until = now;
            self.resume_at = self
                .resume_at
                .into_iter()
                .chain(pace.next_change(now))
                .min();
        }
    }

    /// Ends the pause of a connection, and forgets its limit.
    pub fn lift(&mut self, queue: &Function) {
        if let Some(running) = self
            .of
            .remove(queue)
            .map(|pace| pace.running)
            .filter(|running| *running > 0)
        {
            self.of.insert(
                queue.clone(),
                Pace {
                    running,
                    ..Pace::default()
                },
            );
        }
    }

    /// Returns the number of running steps of a connection.
    pub fn running(&self, queue: &Function) -> u32 {
        self.of.get(queue).map_or(0, |pace| pace.running)
    }

    /// Returns true if another step of the connection may run. `free` is the number of steps that the workers can still
    /// accept, from all connections.
    pub fn admits(&self, queue: &Function, tier: Tier, free: usize, now: Timestamp) -> bool {
        self.by_tenant.admit(tier, free)
            && self.of.get(queue).is_none_or(|pace| {
                pace.paused_until <= now
                    && pace.limit.is_none_or(|limit| pace.running < limit)
                    && pace.running as usize <= free
            })
    }

    /// Ends the pauses that are over, lets limits grow, and returns the queues of their connections. Also forgets the limits of
    /// connections that have been idle for a long time.
    pub fn resume(&mut self, now: Timestamp) -> Vec<Function> {
        let Some(first) = self.resume_at.filter(|at| *at <= now) else {
            return Vec::new();
        };
        let mut resumed = Vec::new();
        for (queue, pace) in &mut self.of {
            if pace.grow(now) || (first..=now).contains(&pace.paused_until) {
                resumed.push(queue.clone());
            }
        }
        self.of.retain(|_, pace| {
            pace.running > 0 || now.millis_since(pace.paused_until) <= REMEMBERED_MS
        });
        let changes = self.of.values().filter_map(|pace| pace.next_change(now));
        self.resume_at = changes.min();
        resumed
    }

    /// Returns when [`resume`](Self::resume) is due next.
    pub const fn next_resume(&self) -> Option<Timestamp> {
        self.resume_at
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::TenantId;

    use super::*;

    const TIER: Tier = Tier::production(TenantId::DEFAULT);
    const ROOM: usize = 1_000;

    fn queue(connection: &str) -> Function {
        Function::of_http(TenantId::DEFAULT, &connection.into())
    }

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_millis(1_800_000_000_000 + ms)
    }

    /// Starts as many steps as the connection may run, and returns their number.
    fn fill(paces: &mut Paces, connection: &str, room: usize, now: Timestamp) -> usize {
        let mut started = 0;
        while started < room && paces.admits(&queue(connection), TIER, room - started, now) {
            paces.started_for(queue(connection), TIER, FlowId::default(), "", 0);
            started += 1;
        }
        started
    }

    #[test]
    fn slow_connections_leave_room_for_others() {
        let mut paces = Paces::default();
        let first = fill(&mut paces, "first", ROOM, at(0));
        let second = fill(&mut paces, "second", ROOM - first, at(0));
        let third = fill(&mut paces, "third", ROOM - first - second, at(0));
        assert_eq!([first, second, third], [501, 250, 125]);
        assert_eq!(
            fill(&mut Paces::default(), "only room for one", 1, at(0)),
            1
        );
    }

    #[test]
    fn tenant_with_many_slow_connections_leaves_room_for_others() {
        let mut paces = Paces::default();
        let mut free = ROOM;
        for number in 0..200 {
            free -= fill(&mut paces, &number.to_string(), free, at(0));
        }
        assert_eq!(free, 62);
        let of_other = Function {
            tenant: TenantId(7),
            ..queue("shop")
        };
        let tier = Tier::production(of_other.tenant);
        assert!(paces.admits(&of_other, tier, free, at(0)));
        paces.started_for(of_other.clone(), tier, FlowId::default(), "", 0);
        paces.ended_for(&of_other, tier, FlowId::default(), "", 0);
        assert_eq!(paces.by_tenant.tenants(), 1);
    }

    #[test]
    fn paused_connection_resumes_with_few_steps_and_then_runs_more() {
        let mut paces = Paces::default();
        for _ in 0..fill(&mut paces, "shop", ROOM, at(0)) {
            paces.ended_for(&queue("shop"), TIER, FlowId::default(), "", 0);
            paces.pause(queue("shop"), at(60_000));
        }
        assert_eq!(paces.next_resume(), Some(at(60_000)));
        paces.resume(at(59_999));
        assert_eq!(fill(&mut paces, "shop", ROOM, at(59_999)), 0);
        assert!(fill(&mut paces, "other", ROOM, at(59_999)) > 1);
        paces.resume(at(60_000));
        assert_eq!(paces.next_resume(), Some(at(65_000)));
        assert_eq!(fill(&mut paces, "shop", ROOM, at(60_000)), 1);
        for _ in 0..ENDED_FOR_ONE_MORE {
            paces.ended_for(&queue("shop"), TIER, FlowId::default(), "", 0);
            fill(&mut paces, "shop", ROOM, at(60_000));
        }
        paces.ended_for(&queue("shop"), TIER, FlowId::default(), "", 0);
        assert_eq!(fill(&mut paces, "shop", ROOM, at(60_000)), 1);
        assert_eq!(paces.of[&queue("shop")].running, 2);
    }

    #[test]
    fn limit_grows_with_time_only_while_no_step_ends() {
        let mut paces = Paces::default();
        fill(&mut paces, "shop", 20, at(0));
        paces.pause(queue("shop"), at(0));
        paces.resume(at(0));
        paces.ended_for(&queue("shop"), TIER, FlowId::default(), "", 0);
        for (ms, started) in [(5_000, 0), (10_000, 1), (14_000, 0), (15_000, 1)] {
            paces.resume(at(ms));
            assert_eq!(fill(&mut paces, "shop", ROOM, at(ms)), started, "{ms}");
        }
    }

    #[test]
    fn idle_connections_are_forgotten() {
        let mut paces = Paces::default();
        paces.started_for(queue("never paused"), TIER, FlowId::default(), "", 0);
        paces.ended_for(&queue("never paused"), TIER, FlowId::default(), "", 0);
        assert!(paces.of.is_empty() && paces.by_flow.is_empty());
        paces.pause(queue("old"), at(0));
        paces.resume(at(0));
        assert_eq!(paces.of.len(), 1);
        let later = 2 * REMEMBERED_MS as i64;
        paces.pause(queue("new"), at(later));
        paces.resume(at(later));
        assert!(paces.of.keys().eq([&queue("new")]));
    }
}
