//! Lists the workers of a tenant, and the functions that they serve or that steps wait for.
//!
//! This runs on the leader's thread, so the lists are limited.

use std::{collections::BTreeMap, sync::Arc};

use tidemill_types::{
    FlowId, Scope, TenantId,
    environment::ALL,
    limits::{FUNCTIONS_LISTED_MAX, WORKERS_LISTED_MAX},
};

use super::{Function, Name, Work};
use crate::{
    command::{Components, ConnectedWorker, ServedFunction},
    owners::Owned as _,
    partition::Partition,
    write_buffer::{Damage, Rows},
};

/// Maximum number of waiting flows that are looked up for one function.
const FLOWS_EXAMINED_MAX: usize = 100;
/// Maximum number of waiting flows that one call looks up. Functions that are only known by further flows are not listed.
const FLOWS_EXAMINED_IN_ALL_MAX: usize = 2_000;

impl Partition {
    pub(in crate::partition) fn list_components(
        &mut self,
        scope: &Scope,
        environment: &Arc<str>,
        rows: &dyn Rows,
    ) -> Result<Components, Damage> {
        let mut functions = Vec::new();
        let mut left = FLOWS_EXAMINED_IN_ALL_MAX;
        for (function, served) in self.work.functions(scope.tenant, environment) {
            // Without a worker, only the waiting steps tell that the function exists. They may belong to private flows.
            let mut is_seen = served.workers > 0 || function.is_built_in();
            let mut flows = self.work.flows_waiting_for(&function).into_iter();
            while !is_seen
                && left > 0
                && let Some(flow) = flows.next()
            {
                left -= 1;
                let flow = self.known_flow(flow, rows)?;
                is_seen = flow.is_some_and(|flow| flow.row.is_seen_by(scope));
            }
            if is_seen {
                let name = function.function();
                functions.push(((function.component, name), served));
            }
        }
        Ok(Components {
            functions,
            workers: self.work.workers(scope.tenant, environment),
        })
    }
}

impl Work {
    /// Returns true if a worker of the tenant serves the function or did so recently.
    pub fn is_served(&self, function: &Function) -> bool {
        function.served_as().any(|key| {
            let sessions = self.served_by.get(&key);
            sessions.is_some_and(|sessions| !sessions.is_empty())
                || self.last_served.contains(&key, self.now)
        })
    }

    /// Returns the functions that workers of the tenant serve or that its steps wait for. The latter include built-in
    /// ones, which the workers inside the nodes serve.
    fn functions(
        &self,
        tenant: TenantId,
        environment: &Arc<str>,
    ) -> BTreeMap<Function, ServedFunction> {
        let first = Function::first_of(tenant);
        let listed = |key: &Function| {
            Function::new(
                tenant,
                key.component.clone(),
                key.function(),
                environment.clone(),
            )
        };
        let is_own = |function: &Function| function.tenant == tenant;
        let mut functions: BTreeMap<Function, ServedFunction> = BTreeMap::new();
        let served = self.served_by.range::<Function, _>(&first..);
        let served = served.take_while(|&(function, _)| is_own(function));
        let served = served.filter(|(function, _)| serves(function, environment));
        for (key, sessions) in served.take(FUNCTIONS_LISTED_MAX) {
            functions.entry(listed(key)).or_default().workers += sessions.len();
        }
        let queues = self.queues.range::<Function, _>(&first..);
        let queues = queues.take_while(|&(function, _)| is_own(function));
        // The queues of built-in components have no environment in their key.
        let queues = queues.filter(|(_, queue)| {
            let first = queue.fronts().next();
            first.is_some_and(|(_, row)| row.environment == *environment)
        });
        for (key, queue) in queues.take(FUNCTIONS_LISTED_MAX) {
            functions.entry(listed(key)).or_default().pending += queue.len();
        }
        functions
    }

    /// Returns flows with steps that wait for this function.
    fn flows_waiting_for(&self, function: &Function) -> Vec<FlowId> {
        let queue = self.queues.get(function).into_iter();
        let first_steps = queue.flat_map(|queue| queue.fronts());
        let flows = first_steps.map(|(_, row)| row.flow);
        flows.take(FLOWS_EXAMINED_MAX).collect()
    }

    /// Returns the connected workers of the tenant in an environment.
    fn workers(&self, tenant: TenantId, environment: &str) -> Vec<ConnectedWorker> {
        let mut functions = 0;
        let sessions = self.sessions.values().filter(|session| {
            let first = session.serves.first();
            first.is_some_and(|function| function.tenant == tenant && serves(function, environment))
        });
        let listed = sessions.take(WORKERS_LISTED_MAX).take_while(|session| {
            functions += session.serves.len();
            functions <= FUNCTIONS_LISTED_MAX
        });
        let worker = |session: &super::Session| ConnectedWorker {
            name: session.worker.clone(),
            instance: session.instance,
            serves: session
                .serves
                .iter()
                .map(|served| (served.component.clone(), served.function()))
                .collect(),
            tasks: self.instances.leases_of(session.instance),
        };
        listed.map(worker).collect()
    }
}

/// Returns true if a function of a worker includes this environment.
fn serves(function: &Function, environment: &str) -> bool {
    [environment, ALL].contains(&&*function.environment) && !matches!(function.name, Name::Agent(_))
}
