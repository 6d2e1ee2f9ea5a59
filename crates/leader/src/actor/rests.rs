//! Gives slow commands at most half of a leader's time.
//!
//! The queue counts commands, and not their time. But one tiny command may read an execution with 100,000 steps, or parse 4 MB.
//! With turns alone, each commit would wait for several such commands. So the flow or the execution of a slow command counts as
//! slow for a while, and after each slow command, all slow ones rest for the same time.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tidemill_core::CommandQueue;
use tidemill_types::{TenantId, limits::MAILBOX_COMMANDS_MAX};
use tokio::time::Instant;

/// For this time, a subject counts as slow, and a partition as shared between tenants.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Maximum duration of a rest, because leases must be renewed.
const REST_MAX: Duration = Duration::from_secs(2);
/// With this many slow subjects, the whole tenant counts as slow. Otherwise, it could delay other tenants once with each.
const SUBJECTS_MAX: usize = 4;

/// A tenant, and the id of the flow or the execution that a command is about.
pub(super) type Subject = (TenantId, [u8; 16]);
/// `None` stands for all other subjects of the tenant.
type Key = (TenantId, Option<[u8; 16]>);

struct Slow<T> {
    /// When its last slow command has ended.
    at: Instant,
    /// Its commands that have left the queue during a rest.
    commands: VecDeque<T>,
}

/// The slow subjects, with their waiting commands.
pub(super) struct Rests<T> {
    slow: BTreeMap<Key, Slow<T>>,
    rest_until: Instant,
    last_sender: Option<TenantId>,
    shared_until: Instant,
    /// Those who have rested go first in every other turn, so that neither they nor the others can be shut out.
    rested_go_first: bool,
}

impl<T> Rests<T> {
    pub fn new(now: Instant) -> Self {
        Self {
            slow: BTreeMap::new(),
            rest_until: now,
            last_sender: None,
            shared_until: now,
            rested_go_first: false,
        }
    }

    /// Notes that a command of this tenant has arrived.
    pub fn arrived(&mut self, tenant: TenantId, at: Instant) {
        if self
            .last_sender
            .replace(tenant)
            .is_some_and(|last| last != tenant)
        {
            self.shared_until = at + REMEMBERED;
        }
    }

    /// Begins a rest after a slow command.
    pub fn begin(&mut self, (tenant, id): Subject, took: Duration, now: Instant) {
        self.rest_until = now + took.min(REST_MAX);
        // Only a new subject counts against the tenant, or its other commands would always be the last.
        let is_new = !self.slow.contains_key(&(tenant, Some(id)));
        self.note((tenant, Some(id)), now);
        let of_tenant = self
            .slow
            .range((tenant, Some([0; 16]))..=(tenant, Some([u8::MAX; 16])));
        if is_new && now < self.shared_until && of_tenant.count() >= SUBJECTS_MAX {
            self.note((tenant, None), now);
        }
    }

    fn note(&mut self, key: Key, at: Instant) {
        let commands = VecDeque::new();
        self.slow.entry(key).or_insert(Slow { at, commands }).at = at;
    }

    /// Notes the end of a turn.
    pub fn pass_turn(&mut self, now: Instant) {
        self.rested_go_first = !self.rested_go_first;
        self.slow
            .retain(|_, slow| now < slow.at + REMEMBERED || !slow.commands.is_empty());
    }

    /// Removes and returns the command to decide next. The commands of one subject keep their order.
    pub fn pop(
        &mut self,
        queue: &mut CommandQueue<T>,
        subject_of: impl Fn(&T) -> Option<Subject>,
        now: Instant,
    ) -> Option<T> {
        if self.slow.is_empty() {
            return queue.pop();
        }
        if self.rested_go_first
            && let Some(command) = self.pop_rested(now)
        {
            return Some(command);
        }
        while let Some(command) = queue.pop() {
            let key = subject_of(&command).map(|(tenant, id)| {
                match self.slow.contains_key(&(tenant, Some(id))) {
                    true => (tenant, Some(id)),
                    false => (tenant, None),
                }
            });
            let slow = key.and_then(|key| self.slow.get_mut(&key));
            let Some(slow) = slow.filter(|slow| now < self.rest_until || !slow.commands.is_empty())
            else {
                return Some(command);
            };
            slow.commands.push_back(command);
            // Only the mailbox slows some senders down, so it must not be emptied into an endless list.
            if slow.commands.len() > MAILBOX_COMMANDS_MAX {
                return slow.commands.pop_front();
            }
        }
        self.pop_rested(now)
    }

    fn pop_rested(&mut self, now: Instant) -> Option<T> {
        if now < self.rest_until {
            return None;
        }
        let waiting = self
            .slow
            .values_mut()
            .filter(|slow| !slow.commands.is_empty());
        waiting.min_by_key(|slow| slow.at)?.commands.pop_front()
    }

    /// Returns when the rest ends, if commands wait for that.
    pub fn next_end(&self) -> Option<Instant> {
        let waits = self.slow.values().any(|slow| !slow.commands.is_empty());
        waits.then_some(self.rest_until)
    }

    /// Removes all commands.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.slow)
            .into_values()
            .flat_map(|slow| slow.commands)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::Lane;

    use super::*;

    const SLOW: Duration = Duration::from_millis(300);

    /// Letters are slow commands of tenant 1, each for another execution. A digit is a fast command of that tenant.
    fn subject(command: &char) -> Subject {
        (
            TenantId(command.to_digit(10).unwrap_or(1)),
            [*command as u8; 16],
        )
    }

    /// Returns the order of the commands, with `.` for a pause of the leader. One of `later` arrives in each turn.
    fn order(first: &str, later: &str) -> String {
        let mut now = Instant::now();
        let (mut rests, mut queue) = (Rests::new(now), CommandQueue::default());
        let (mut arrivals, mut later) = (first.to_owned(), later.chars());
        let mut order = String::new();
        loop {
            for command in arrivals.chars() {
                rests.arrived(subject(&command).0, now);
                queue.push(Lane::Progress(subject(&command).0), command);
            }
            arrivals = later.next().into_iter().collect();
            let command = rests.pop(&mut queue, |command| Some(subject(command)), now);
            match (command, rests.next_end()) {
                (Some('0'..='9'), _) => now += SLOW / 3,
                (Some(slow), _) => {
                    now += SLOW;
                    rests.begin(subject(&slow), SLOW, now);
                }
                (None, Some(end)) => now = end,
                (None, None) => return order,
            }
            order.push(command.unwrap_or('.'));
            queue.pass_turn();
            rests.pass_turn(now);
        }
    }

    #[test]
    fn others_get_as_much_time_as_a_slow_command_has_taken() {
        assert_eq!(order("aaa1", "111"), "a1111a.a", "also in the same tenant");
    }

    #[test]
    fn fast_commands_of_a_slow_tenant_wait_for_one_round_at_most() {
        let order = order("abcdabcdabcdabcd1", "2").replace(['.', '2'], "");
        assert_eq!(order, "abcdabc1dabcdabcd");
    }

    #[test]
    fn tenant_with_many_slow_executions_rests_only_for_other_tenants() {
        assert_eq!(order("abcdef", ""), "abcdef");
        assert_eq!(order("abcdef", "2").replace('2', ""), "abcd.e.f");
    }
}
