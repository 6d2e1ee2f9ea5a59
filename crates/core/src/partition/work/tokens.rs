//! Knows with which tokens workers have received their tasks. When a token has ended, its leases are freed.
//!
//! The core does not know which tokens are valid. So the leader's node asks for the tokens, checks them, and names those
//! that have ended.

use std::collections::BTreeMap;

use tidemill_rows::table::QueueRow;
use tidemill_types::TaskId;

use super::{Lease, Work};
use crate::command::LimitedToken;

/// The number of leases of each token. Leases without a token do not count.
#[derive(Debug, Default)]
pub(super) struct LeaseTokens(BTreeMap<u64, usize>);

impl LeaseTokens {
    pub fn leases_of(&self, token: u64) -> usize {
        self.0.get(&token).copied().unwrap_or_default()
    }

    pub fn add(&mut self, token: u64) {
        if token != 0 {
            *self.0.entry(token).or_default() += 1;
        }
    }

    pub fn remove(&mut self, token: u64) {
        if let Some(leases) = self.0.get_mut(&token) {
            *leases -= 1;
            if *leases == 0 {
                self.0.remove(&token);
            }
        }
    }

    /// Notes that the worker of a lease now uses this token. 0 means that its gateway is older and does not know.
    pub fn replace(&mut self, lease: &mut Lease, token: u64) {
        if token != 0 && token != lease.row.token {
            self.remove(lease.row.token);
            lease.row.token = token;
            self.add(token);
        }
    }
}

impl Work {
    /// Frees the leases of tokens that have ended, like those of a worker that has died, and the leases that `limited` tokens
    /// may no longer have. Returns the tokens of all other leases.
    pub fn end_tokens(&mut self, ended: &[u64], limited: &[LimitedToken]) -> Vec<u64> {
        let limited: BTreeMap<_, _> = limited.iter().map(|of| (of.token, of)).collect();
        let known = &self.tokens.0;
        // Searching all leases takes long, and tokens rarely end.
        if ended
            .iter()
            .chain(limited.keys())
            .any(|token| known.contains_key(token))
        {
            for (step, lease) in &self.leases {
                let limit = limited.get(&lease.row.token).zip(lease.row.queue.as_ref());
                if ended.contains(&lease.row.token)
                    || limit.is_some_and(|(token, step)| !may_run(token, step))
                {
                    let attempt = lease.row.attempt;
                    let task = TaskId {
                        step: *step,
                        attempt,
                    };
                    self.instances.free(task);
                }
            }
        }
        let others = self.tokens.0.keys().copied();
        others.filter(|token| !ended.contains(token)).collect()
    }
}

fn may_run(token: &LimitedToken, step: &QueueRow) -> bool {
    let components = &token.components;
    token.scope.has_in("tasks.work", &step.environment)
        && (components.is_empty() || components.iter().any(|own| **own == *step.component))
}
