//! Finds the next queue with a step for a free worker.
//!
//! The leader looks for such a queue after each command. Thousands of queues may wait for workers that are busy or do not
//! run, and searching all of them each time would slow down everybody else. So the leader searches only the open queues.
//! A queue opens when it gets a step, and when its worker can accept a task again. It closes when a search finds that none
//! of its steps can be leased.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use tidemill_types::{TenantId, Timestamp, environment};

use super::{Function, Name, Work, agents::agent_for, shares::is_shared};
use crate::command::{AgentRoutes, SessionKey};

/// The queues that may have a step for a free worker.
#[derive(Debug, Default)]
pub(super) struct OpenQueues {
    queues: BTreeSet<Function>,
    /// Open queues of built-in components. All of them wait for the same few workers, so they stay open while these are
    /// busy, and no search looks at them.
    built_in: BTreeSet<Function>,
    /// Closed queues of built-in components whose connection or flows have used up their share of the workers. They open
    /// when a worker accepts more. The other closed ones open when a step or a pause of their connection ends.
    crowded: BTreeSet<Function>,
    /// The queues of agents wait for workers of their own, like those of other components.
    routes: Arc<AgentRoutes>,
}

impl OpenQueues {
    pub fn open(&mut self, queue: Function) {
        if self.is_for_nodes(&queue) {
            self.built_in.insert(queue);
        } else {
            self.queues.insert(queue);
        }
    }

    /// Returns whether the workers inside the nodes serve a queue.
    pub fn is_for_nodes(&self, queue: &Function) -> bool {
        queue.is_built_in() && agent_for(&self.routes, queue).is_none()
    }

    /// Uses new routes, and opens these queues again if other workers may serve them now.
    pub fn route<'a>(
        &mut self,
        routes: Arc<AgentRoutes>,
        queues: impl Iterator<Item = &'a Function>,
    ) {
        self.routes = routes;
        self.built_in.clear();
        self.crowded.clear();
        self.queues.retain(|queue| !queue.is_built_in());
        for queue in queues.filter(|queue| !matches!(queue.name, Name::Function(_))) {
            self.open(queue.clone());
        }
    }

    /// Closes a queue. It opens again when something changes for its steps.
    pub fn close(&mut self, queue: &Function) {
        if self.is_for_nodes(queue) {
            self.built_in.remove(queue);
        } else {
            self.queues.remove(queue);
        }
    }

    /// Closes a queue of a built-in component until the workers inside the nodes accept more steps.
    pub fn close_crowded(&mut self, queue: &Function) {
        self.crowded.extend(self.built_in.take(queue));
    }

    /// Opens the queues of built-in components that wait until the workers inside the nodes accept more steps.
    pub fn open_crowded(&mut self) {
        // `append` would be slower, because it rebuilds the whole set.
        self.built_in.extend(std::mem::take(&mut self.crowded));
    }
}

impl Work {
    /// Opens a queue if it has steps.
    pub(super) fn open_again(&mut self, queue: Function) {
        if self.queues.contains_key(&queue) {
            self.open.open(queue);
        }
    }

    /// Opens the queues that a session serves, because it can accept tasks now.
    pub(super) fn open_queues_of(&mut self, key: SessionKey) {
        let Some(session) = self.sessions.get(&key) else {
            return;
        };
        for served in &session.serves {
            let is_everywhere = *served.environment == *environment::ALL;
            let function = served.function();
            if let Name::Agent(_) = &served.name {
                let queues = self.queues_of_agent(served);
                self.open.queues.extend(queues);
            } else if served.is_built_in() {
                self.open.open_crowded();
            } else if function.is_empty() || is_everywhere || is_shared(served) {
                // Python code with connections has further queues, after those of all functions.
                let first = Function {
                    environment: Arc::default(),
                    ..served.clone()
                };
                let is_of_function = |queue: &&Function| {
                    (queue.tenant, &queue.component) == (served.tenant, &served.component)
                        && (function.is_empty() || is_shared(served) || queue.name == served.name)
                };
                let later = self.queues.range(first..).map(|(queue, _)| queue);
                let queues = later.take_while(is_of_function);
                let queues =
                    queues.filter(|queue| is_everywhere || queue.environment == served.environment);
                self.open.queues.extend(queues.cloned());
            } else if self.queues.contains_key(served) {
                self.open.open(served.clone());
            }
        }
    }

    /// Opens all queues, because other steps may begin than before. `is_holding` is true if some still may not.
    pub fn hold_others(&mut self, is_holding: bool) {
        self.is_holding = is_holding;
        for queue in self.queues.keys() {
            self.open.open(queue.clone());
        }
    }

    /// Returns the next queue with a step that can be leased now. Queues take turns: the search begins after the one that
    /// was served last.
    pub(super) fn next_open(&mut self, now: Timestamp) -> Option<Function> {
        loop {
            let next = self.first_open()?.clone();
            // All steps of a queue have the same tier.
            let first = self.queues.get(&next).map(|queue| queue.fronts().next());
            let tier = first.map(|step| step.map(|(_, row)| super::tier(row)).unwrap_or_default());
            if tier.is_some_and(|tier| self.can_lease(&next, tier, now)) {
                return Some(next);
            }
            if !self.open.queues.remove(&next) {
                self.open.built_in.remove(&next);
                if tier.is_some_and(|tier| self.paces.admits(&next, tier, usize::MAX, now)) {
                    self.open.crowded.insert(next);
                }
            }
        }
    }

    /// Returns the open queue whose turn it is.
    fn first_open(&self) -> Option<&Function> {
        let OpenQueues {
            queues, built_in, ..
        } = &self.open;
        let built_in = Some(built_in).filter(|set| !set.is_empty() && self.is_node_free());
        let sets = [Some(queues), built_in];
        let sets = || sets.into_iter().flatten();
        let later = self.last_function.as_ref().and_then(|last| {
            let later = (Bound::Excluded(last), Bound::Unbounded);
            sets()
                .filter_map(|set| set.range::<Function, _>(later).next())
                .min()
        });
        later.or_else(|| sets().filter_map(BTreeSet::first).min())
    }

    /// Returns true if a worker inside a node can accept a step.
    fn is_node_free(&self) -> bool {
        // This is the highest tenant, so all later entries belong to workers inside nodes.
        let first = Function::first_of(TenantId::ALL);
        let inside_nodes = self.served_by.range::<Function, _>(&first..);
        let mut sessions = inside_nodes.flat_map(|(_, sessions)| sessions.iter());
        sessions.any(|session| self.free.contains(session))
    }

    #[cfg(test)]
    pub(in crate::partition) fn open_queues(&self) -> usize {
        self.open.queues.len() + self.open.built_in.len()
    }
}
