//! Lets a tenant rest after a command that has taken long.
//!
//! The queue counts commands, and not their time. But one tiny command may read an execution with 100,000 steps. With turns
//! alone, each commit of the other tenants would wait for several such commands. So they get the same time for themselves.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tidemill_core::{CommandQueue, Lane};
use tidemill_types::{TenantId, limits::MAILBOX_COMMANDS_MAX};
use tokio::time::Instant;

/// A tenant rests only if another one has sent a command within this time.
const SHARED_FOR: Duration = Duration::from_secs(60);
/// Maximum duration of a rest. The machine may have stood still during the command, and leases must be renewed.
const REST_MAX: Duration = Duration::from_secs(2);

/// A tenant that rests, and its commands that have left the queue meanwhile.
struct Rest<T> {
    until: Instant,
    commands: VecDeque<T>,
}

/// The tenants that rest.
pub(super) struct Rests<T> {
    resting: BTreeMap<TenantId, Rest<T>>,
    last_sender: Option<TenantId>,
    shared_until: Option<Instant>,
    /// Those who have rested go first in every other turn, so that neither they nor the others can be shut out.
    rested_go_first: bool,
}

const fn tenant_of(lane: Lane) -> Option<TenantId> {
    match lane {
        Lane::NewWork(owner) => Some(owner.tenant),
        Lane::Progress(tenant) => Some(tenant),
        Lane::Shared => None,
    }
}

impl<T> Rests<T> {
    pub fn new() -> Self {
        Self {
            resting: BTreeMap::new(),
            last_sender: None,
            shared_until: None,
            rested_go_first: false,
        }
    }

    /// Notes that a command has arrived.
    pub fn arrived(&mut self, lane: Lane, at: Instant) {
        if let Some(tenant) = tenant_of(lane)
            && self
                .last_sender
                .replace(tenant)
                .is_some_and(|last| last != tenant)
        {
            self.shared_until = Some(at + SHARED_FOR);
        }
    }

    /// Begins a rest after a command that has taken this long. All who rest get half of the time together.
    pub fn begin(&mut self, lane: Lane, took: Duration, now: Instant) {
        let is_shared = self.shared_until.is_some_and(|until| now < until);
        let Some(tenant) = tenant_of(lane).filter(|_| is_shared) else {
            return;
        };
        let others = self
            .resting
            .keys()
            .filter(|other| **other != tenant)
            .count();
        let until = now + took.saturating_mul(2 * others as u32 + 1).min(REST_MAX);
        let commands = VecDeque::new();
        let rest = self
            .resting
            .entry(tenant)
            .or_insert(Rest { until, commands });
        rest.until = until;
    }

    /// Notes the end of a turn.
    pub fn pass_turn(&mut self) {
        self.rested_go_first = !self.rested_go_first;
    }

    /// Removes and returns the command to decide next. The commands of one tenant keep their order.
    pub fn pop(
        &mut self,
        queue: &mut CommandQueue<T>,
        lane_of: impl Fn(&T) -> Lane,
        now: Instant,
    ) -> Option<T> {
        if self.resting.is_empty() {
            return queue.pop();
        }
        self.resting
            .retain(|_, rest| now < rest.until || !rest.commands.is_empty());
        if self.rested_go_first
            && let Some(command) = self.pop_rested(now)
        {
            return Some(command);
        }
        while let Some(command) = queue.pop() {
            match tenant_of(lane_of(&command)).and_then(|tenant| self.resting.get_mut(&tenant)) {
                Some(rest) if rest.commands.len() < MAILBOX_COMMANDS_MAX => {
                    rest.commands.push_back(command)
                }
                // Only the mailbox slows some senders down, so it must not be emptied into an endless list.
                Some(rest) => {
                    rest.commands.push_back(command);
                    return rest.commands.pop_front();
                }
                None => return Some(command),
            }
        }
        self.pop_rested(now)
    }

    fn pop_rested(&mut self, now: Instant) -> Option<T> {
        let rested = self
            .resting
            .values_mut()
            .filter(|rest| rest.until <= now && !rest.commands.is_empty());
        rested.min_by_key(|rest| rest.until)?.commands.pop_front()
    }

    /// Returns when the first rest ends for which commands wait.
    pub fn next_end(&self) -> Option<Instant> {
        let waiting = self
            .resting
            .values()
            .filter(|rest| !rest.commands.is_empty());
        waiting.map(|rest| rest.until).min()
    }

    /// Removes all commands.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.resting)
            .into_values()
            .flat_map(|rest| rest.commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_millis(300);

    /// Each digit is a command of that tenant.
    fn lane(command: &char) -> Lane {
        Lane::Progress(TenantId(command.to_digit(10).expect("a digit")))
    }

    /// Returns the order of the commands. All but those of tenant 1 are slow, and `.` is a pause of the leader. A command of
    /// `later` arrives in each turn.
    fn order(first: &str, later: &str) -> String {
        let (mut rests, mut queue, mut now) =
            (Rests::new(), CommandQueue::default(), Instant::now());
        let (mut arrivals, mut later) = (first.to_owned(), later.chars());
        let mut order = String::new();
        loop {
            for command in arrivals.chars() {
                rests.arrived(lane(&command), now);
                queue.push(lane(&command), command);
            }
            arrivals = later.next().into_iter().collect();
            let command = rests.pop(&mut queue, lane, now);
            match (command, rests.next_end()) {
                (Some('1'), _) => now += SLOW / 3,
                (Some(slow), _) => {
                    now += SLOW;
                    rests.begin(lane(&slow), SLOW, now);
                }
                (None, Some(end)) => now = end,
                (None, None) => return order,
            }
            order.push(command.unwrap_or('.'));
            queue.pass_turn();
            rests.pass_turn();
        }
    }

    #[test]
    fn others_get_as_much_time_as_a_slow_command_has_taken() {
        assert_eq!(order("2221", "1111"), "1211121.2");
        assert_eq!(order("222", ""), "222", "nobody else needs the time");
    }

    #[test]
    fn several_slow_tenants_shut_nobody_out() {
        let order = order("2233441", &"1".repeat(40));
        assert!(
            order.ends_with('1') && order.matches(['2', '3', '4']).count() == 6,
            "{order}"
        );
    }
}
