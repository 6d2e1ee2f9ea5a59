//! Gives slow commands at most half of a leader's time.
//!
//! The queue counts commands, and not their time. But one tiny command may read an execution with 100,000 steps, or parse 4 MB.
//! With turns alone, each commit would wait for several such commands. So after each slow command, all that may be slow too rest
//! for the same time.
//!
//! Anybody can create many flows and executions, so the leader cannot afford to learn of each that it is slow. After one slow
//! command, it sorts the commands of that tenant into four classes by their [`Forecast`]. Tenants take turns, then their
//! classes, and then the subjects of a class.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tidemill_core::{
    CommandQueue,
    partition::{Forecast, Subject},
};
use tidemill_types::{TenantId, limits::MAILBOX_COMMANDS_MAX};
use tokio::time::Instant;

/// For this time, a subject counts as slow, and a partition as shared between tenants.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Time between two searches for slow commands to forget. A leader may take thousands of turns in a second.
const FORGET_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum duration of a rest, because leases must be renewed.
pub(super) const REST_MAX: Duration = Duration::from_secs(2);
/// With this many slow subjects that no forecast has found, all production of a tenant rests. Otherwise, it could delay other
/// tenants once with each.
const SURPRISES_MAX: usize = 4;
/// A smaller command is never expected to be slow because of its size.
const LARGE_BYTES: usize = 64 * 1024;
/// A class whose commands have waited for longer than [`REST_MAX`] keeps only this many. They hold places and bytes of the
/// mailbox, which the other classes need too.
const KEPT_MAX: usize = 256;
/// For that limit, a command counts once more for each time that it has this size.
const KEPT_UNIT_BYTES: usize = 32 * 1024;
/// The class of the commands of production that are expected to be fast.
const ORDINARY: Forecast = Forecast {
    is_test: false,
    is_slow: false,
};

/// A command in the queue of a leader.
pub(super) trait Command {
    /// Returns `None` if it concerns all tenants.
    fn about(&self) -> Option<(TenantId, Subject)>;
    fn bytes(&self) -> usize;
    /// Returns whether its sender expects that it may be rejected for overload.
    fn may_be_rejected(&self) -> bool;
}

/// The tenants with slow commands, and their commands that have left the queue during a rest.
pub(super) struct Rests<T> {
    /// In the order of their turns.
    tenants: Vec<Tenant<T>>,
    rest_until: Instant,
    /// The last command that `pop` has returned, unless it concerns all tenants.
    last: Option<Taken>,
    last_bytes: usize,
    /// The last command of this turn that has rested.
    last_rested: Option<Taken>,
    last_sender: Option<TenantId>,
    shared_until: Instant,
    forget_at: Instant,
    /// Rested commands go first in every other turn, so that neither they nor the others can be shut out.
    rested_go_first: bool,
    has_taken: bool,
}

#[derive(Clone, Copy)]
struct Taken {
    tenant: TenantId,
    class: Forecast,
    subject: Subject,
}

struct Tenant<T> {
    id: TenantId,
    /// When the last slow command of each subject has ended.
    slow: BTreeMap<Subject, Instant>,
    /// When its last slow commands of the class [`ORDINARY`] have ended.
    surprises: VecDeque<Instant>,
    /// For production and for tests: half the size of each large command that was slow, and when it has ended.
    slow_from_bytes: [BTreeMap<usize, Instant>; 2],
    /// The classes with commands, in the order of their turns.
    classes: Vec<Class<T>>,
    /// Number of commands in all classes.
    len: usize,
}

struct Class<T> {
    forecast: Forecast,
    /// Contains no empty queues.
    commands: BTreeMap<Subject, VecDeque<T>>,
    /// The subjects in the order of their turns.
    order: VecDeque<Subject>,
    /// When to reject the commands over [`KEPT_MAX`], if some have come since the last time.
    shed_from: Instant,
    has_grown: bool,
}

impl<T: Command> Rests<T> {
    pub fn new(now: Instant) -> Self {
        Self {
            tenants: Vec::new(),
            rest_until: now,
            last: None,
            last_bytes: 0,
            last_rested: None,
            last_sender: None,
            shared_until: now,
            forget_at: now,
            rested_go_first: false,
            has_taken: false,
        }
    }

    /// Removes and returns the command to decide next. The commands of one subject keep the order that the queue gives them.
    pub fn pop(
        &mut self,
        queue: &mut CommandQueue<T>,
        forecast: impl Fn(Subject) -> Forecast,
        now: Instant,
    ) -> Option<T> {
        let first = self.rested_go_first.then(|| self.pop_rested(now));
        let (taken, command) = first
            .flatten()
            .or_else(|| self.pop_queued(queue, forecast, now))
            .or_else(|| self.pop_rested(now))?;
        (self.last, self.has_taken) = (taken, true);
        self.last_bytes = command.bytes();
        Some(command)
    }

    /// Begins a rest, because the command that `pop` has just returned was slow.
    pub fn begin(&mut self, took: Duration, forecast: impl Fn(Subject) -> Forecast, now: Instant) {
        let Some(taken) = self.last else { return };
        self.rest_until = now + took.min(REST_MAX);
        let known = self.tenants.iter().position(|one| one.id == taken.tenant);
        let mut tenant =
            known.map_or_else(|| Tenant::new(taken.tenant), |at| self.tenants.remove(at));
        // The first slow command of a tenant has had no forecast.
        let is_test = taken.class.is_test || forecast(taken.subject).is_test;
        if self.last_bytes > LARGE_BYTES {
            let slow_from = &mut tenant.slow_from_bytes[usize::from(is_test)];
            slow_from.insert((self.last_bytes / 2).max(LARGE_BYTES), now);
        }
        if tenant.slow.insert(taken.subject, now).is_none() && taken.class == ORDINARY && !is_test {
            tenant.surprises.push_front(now);
            tenant.surprises.truncate(SURPRISES_MAX);
        }
        self.tenants.push(tenant);
    }

    /// Passes the turn on. Returns the commands that the caller must reject for overload.
    pub fn end_turn(&mut self, now: Instant) -> Vec<T> {
        self.rested_go_first ^= std::mem::take(&mut self.has_taken);
        if let Some(taken) = self.last_rested.take()
            && let Some(tenant) = move_to_end(&mut self.tenants, |one| one.id == taken.tenant)
            && let Some(class) = move_to_end(&mut tenant.classes, |one| one.forecast == taken.class)
            && class.order.front() == Some(&taken.subject)
        {
            class.order.rotate_left(1);
        }
        let mut rejected = Vec::new();
        if now >= self.forget_at {
            self.forget_at = now + FORGET_INTERVAL;
            self.tenants
                .iter_mut()
                .for_each(|tenant| tenant.forget(now));
        }
        self.tenants.retain_mut(|tenant| {
            for class in &mut tenant.classes {
                let excess = class.shed(now);
                tenant.len -= excess.len();
                rejected.extend(excess);
            }
            tenant.len > 0 || !tenant.slow.is_empty()
        });
        rejected
    }

    /// Returns when the rest ends, if commands wait for that.
    pub fn next_end(&self) -> Option<Instant> {
        let waits = self.tenants.iter().any(|tenant| tenant.len > 0);
        waits.then_some(self.rest_until)
    }

    /// Removes all commands.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        let tenants = std::mem::take(&mut self.tenants).into_iter();
        let classes = tenants.flat_map(|tenant| tenant.classes);
        classes.flat_map(|class| class.commands.into_values().flatten())
    }

    /// Returns the first command of the queue that need not rest. Those before it go to their classes.
    fn pop_queued(
        &mut self,
        queue: &mut CommandQueue<T>,
        forecast: impl Fn(Subject) -> Forecast,
        now: Instant,
    ) -> Option<(Option<Taken>, T)> {
        loop {
            let command = queue.pop()?;
            let Some((id, subject)) = command.about() else {
                return Some((None, command));
            };
            if self.last_sender.replace(id).is_some_and(|last| last != id) {
                self.shared_until = now + REMEMBERED;
            }
            let taken = |class| {
                Some(Taken {
                    tenant: id,
                    class,
                    subject,
                })
            };
            let Some(tenant) = self.tenants.iter_mut().find(|tenant| tenant.id == id) else {
                return Some((taken(ORDINARY), command));
            };
            let earlier = tenant
                .classes
                .iter()
                .find(|class| class.commands.contains_key(&subject));
            let class = if let Some(earlier) = earlier {
                earlier.forecast
            } else {
                let mut class = forecast(subject);
                let slow_from = &tenant.slow_from_bytes[usize::from(class.is_test)];
                class.is_slow |= slow_from.range(..command.bytes()).next().is_some()
                    || tenant.slow.contains_key(&subject);
                let is_suspect = class != ORDINARY
                    || (tenant.surprises.len() == SURPRISES_MAX && now < self.shared_until);
                if !is_suspect || (now >= self.rest_until && tenant.len == 0) {
                    return Some((taken(class), command));
                }
                class
            };
            tenant.push(class, subject, command, now);
            // Only the mailbox slows some senders down, so it must not be emptied into an endless list.
            if tenant.len > MAILBOX_COMMANDS_MAX {
                return tenant.pop().inspect(|(taken, _)| self.last_rested = *taken);
            }
        }
    }

    fn pop_rested(&mut self, now: Instant) -> Option<(Option<Taken>, T)> {
        if now < self.rest_until {
            return None;
        }
        let next = self.tenants.iter_mut().find_map(Tenant::pop);
        next.inspect(|(taken, _)| self.last_rested = *taken)
    }
}

impl<T> Tenant<T> {
    const fn new(id: TenantId) -> Self {
        Self {
            id,
            slow: BTreeMap::new(),
            surprises: VecDeque::new(),
            slow_from_bytes: [BTreeMap::new(), BTreeMap::new()],
            classes: Vec::new(),
            len: 0,
        }
    }

    /// Forgets the slow commands that are older than [`REMEMBERED`].
    fn forget(&mut self, now: Instant) {
        let is_recent = |at: &Instant| now < *at + REMEMBERED;
        self.slow.retain(|_, at| is_recent(at));
        self.surprises.retain(is_recent);
        for sizes in &mut self.slow_from_bytes {
            sizes.retain(|_, at| is_recent(at));
        }
    }

    fn push(&mut self, forecast: Forecast, subject: Subject, command: T, now: Instant) {
        let known = self.classes.iter().position(|one| one.forecast == forecast);
        let at = known.unwrap_or_else(|| {
            self.classes.push(Class {
                forecast,
                commands: BTreeMap::new(),
                order: VecDeque::new(),
                shed_from: now + REST_MAX,
                has_grown: false,
            });
            self.classes.len() - 1
        });
        let class = &mut self.classes[at];
        let commands = class.commands.entry(subject).or_default();
        if commands.is_empty() {
            class.order.push_back(subject);
        }
        commands.push_back(command);
        class.has_grown = true;
        self.len += 1;
    }

    /// A subject keeps its turn until the leader's turn ends. So it gets many fast commands for each slow one of another.
    fn pop(&mut self) -> Option<(Option<Taken>, T)> {
        let class = self.classes.first_mut()?;
        let subject = *class.order.front()?;
        let taken = Taken {
            tenant: self.id,
            class: class.forecast,
            subject,
        };
        let commands = class.commands.get_mut(&subject)?;
        let command = commands.pop_front()?;
        self.len -= 1;
        if commands.is_empty() {
            class.commands.remove(&subject);
            class.order.pop_front();
        }
        if class.order.is_empty() {
            self.classes.remove(0);
        }
        Some((Some(taken), command))
    }
}

impl<T: Command> Class<T> {
    /// Removes the commands over the limit. The oldest ones of each subject stay, and the class never becomes empty.
    fn shed(&mut self, now: Instant) -> Vec<T> {
        let mut rejected = Vec::new();
        if self.forecast == ORDINARY || now < self.shed_from || !std::mem::take(&mut self.has_grown)
        {
            return rejected;
        }
        let mut left = KEPT_MAX;
        let share = (KEPT_MAX / self.order.len()).max(1);
        self.order.retain(|subject| {
            let commands = self.commands.remove(subject).unwrap_or_default();
            let stop_at = left.saturating_sub(share);
            for command in commands {
                if command.may_be_rejected() {
                    if left <= stop_at {
                        rejected.push(command);
                        continue;
                    }
                    left = left.saturating_sub(1 + command.bytes() / KEPT_UNIT_BYTES);
                }
                self.commands
                    .entry(*subject)
                    .or_default()
                    .push_back(command);
            }
            self.commands.contains_key(subject)
        });
        rejected
    }
}

/// Moves the first matching item behind all others, and returns it.
fn move_to_end<I>(items: &mut [I], matches: impl Fn(&I) -> bool) -> Option<&mut I> {
    let at = items.iter().position(matches)?;
    items[at..].rotate_left(1);
    items.last_mut()
}
