//! The order in which a leader decides waiting commands.

use std::collections::{BTreeMap, VecDeque};

use tidemill_types::TenantId;

use crate::{Owner, TenantTurns};

/// If both kinds are waiting, this many progress commands are decided for each command with new work.
const PROGRESS_PER_NEW_WORK: u32 = 4;

/// With more queues than this, those that become empty are removed.
const QUEUES_KEPT_MAX: usize = 16;

/// Where a command waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// It starts new work.
    NewWork(Owner),
    /// It continues or ends the work of a tenant. The commands of one tenant keep their order.
    Progress(TenantId),
    /// It concerns all tenants, so no later progress overtakes it. It may overtake earlier progress.
    Shared,
}

/// The commands that wait for a decider.
///
/// Commands that continue or end existing work go before new work, because they free resources. But they never block new
/// work completely. The owners of new work take turns. So do the tenants with progress, because a single completion can cost
/// as much as a whole batch.
#[derive(Debug)]
pub struct CommandQueue<T> {
    /// Each command has the number of its arrival. `None` is the key of [`Lane::Shared`].
    progress: BTreeMap<Option<TenantId>, VecDeque<(u64, T)>>,
    /// The first queue from this key on that has commands has the turn.
    turn: Option<TenantId>,
    arrivals: u64,
    len: usize,
    new_work: TenantTurns<T>,
    /// Number of progress commands decided since the last command with new work.
    progress_in_a_row: u32,
}

impl<T> Default for CommandQueue<T> {
    fn default() -> Self {
        Self {
            progress: BTreeMap::new(),
            turn: None,
            arrivals: 0,
            len: 0,
            new_work: TenantTurns::default(),
            progress_in_a_row: 0,
        }
    }
}

impl<T> CommandQueue<T> {
    /// Adds a command. `lane` is the result of [`Decider::lane`](crate::Decider::lane).
    pub fn push(&mut self, lane: Lane, command: T) {
        self.len += 1;
        self.arrivals += 1;
        let queue = match lane {
            Lane::NewWork(owner) => return self.new_work.push(owner, command),
            Lane::Progress(tenant) => self.progress.entry(Some(tenant)).or_default(),
            Lane::Shared => self.progress.entry(None).or_default(),
        };
        queue.push_back((self.arrivals, command));
    }

    /// Gives the turn for progress to the next tenant. The leader does this after each slice of its time, so that a tenant with
    /// cheap commands gets many of them decided for each expensive one.
    pub fn pass_turn(&mut self) {
        self.turn = self
            .turn
            .map_or(Some(0), |tenant| tenant.0.checked_add(1))
            .map(TenantId);
    }

    /// Adds a command in front of all others.
    pub fn push_front(&mut self, command: T) {
        self.len += 1;
        self.progress
            .entry(None)
            .or_default()
            .push_front((0, command));
        self.progress_in_a_row = 0;
    }

    /// Removes and returns the command to decide next.
    pub fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let may_progress =
            self.progress_in_a_row < PROGRESS_PER_NEW_WORK || self.new_work.is_empty();
        if may_progress && let Some(command) = self.pop_progress() {
            self.progress_in_a_row += 1;
            return Some(command);
        }
        self.progress_in_a_row = 0;
        self.new_work.pop()
    }

    fn pop_progress(&mut self) -> Option<T> {
        let from = |key: Option<TenantId>| {
            let queues = self.progress.range(key..);
            queues.filter_map(|(key, queue)| Some((*key, queue.front()?.0)))
        };
        let first = from(None).next()?;
        let (turn, arrival) = from(self.turn).next().unwrap_or(first);
        self.turn = turn;
        let key = match first {
            (None, shared) if shared < arrival => None,
            _ => turn,
        };
        let queue = self.progress.get_mut(&key)?;
        let (_, command) = queue.pop_front()?;
        if queue.is_empty() && self.progress.len() > QUEUES_KEPT_MAX {
            self.progress.remove(&key);
        }
        Some(command)
    }

    /// Returns the number of commands.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if no command is waiting.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the commands with new work.
    #[must_use]
    pub fn new_work(&self) -> &TenantTurns<T> {
        &self.new_work
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the order in which commands are decided. Each `x` is of one tenant and uses up a turn, and each `a` is of another.
    fn order(arrivals: &str) -> String {
        let mut queue = CommandQueue::default();
        for command in arrivals.chars() {
            let lane = match command {
                'x' => Lane::Progress(TenantId(1)),
                'a' => Lane::Progress(TenantId(2)),
                _ => Lane::Shared,
            };
            queue.push(lane, command);
        }
        queue.pass_turn();
        let mut order = String::new();
        while let Some(command) = queue.pop() {
            order.push(command);
            if command == 'x' {
                queue.pass_turn();
            }
        }
        order
    }

    #[test]
    fn expensive_progress_of_one_tenant_does_not_hold_up_others() {
        assert_eq!(order("xxxxaaa"), "xaaaxxx");
        assert_eq!(order("xxxxS"), "xSxxx");
    }

    #[test]
    fn commands_for_all_tenants_keep_their_order() {
        assert_eq!(order("xxxaSa"), "xaSaxx");
        assert_eq!(order("SaSSa"), "SaSSa");
    }
}
