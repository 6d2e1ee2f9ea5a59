//! Finds the tier of new work before it enters a leader's queue. Commands name only their flow, and its row has the environment.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use tidemill_core::{Owner, command::PartitionCommand as Command};
use tidemill_rows::{
    Stored as _,
    table::{ArmedFlowRow, armed_flow_key},
};
use tidemill_types::{FlowId, sharing::Tier};

use super::PartitionLog;

/// Maximum number of flows whose tier is remembered. Each of the others costs one read.
const REMEMBERED_MAX: usize = 4_096;

/// The tiers of the flows that have recently had new work.
#[derive(Default)]
pub(super) struct Tiers(RwLock<BTreeMap<FlowId, Tier>>);

impl Tiers {
    /// Returns false only for a flow in the production of this tenant, because anybody can invent ids.
    pub fn is_test(&self, owner: Owner, log: &dyn PartitionLog) -> bool {
        self.of(owner.flow, log) != Some(Tier::production(owner.tenant))
    }

    fn of(&self, flow: FlowId, log: &dyn PartitionLog) -> Option<Tier> {
        if let Some(tier) = self
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&flow)
        {
            return Some(*tier);
        }
        // The command itself reports a damaged row.
        let key = (flow.partition() == log.id()).then(|| armed_flow_key(flow))?;
        let row = ArmedFlowRow::from_bytes(log.rows().get(&key).ok()??).ok()?;
        let tier = Tier::of(row.tenant, &row.environment);
        // A flow that has only been tried may still get another environment.
        if row.armed {
            let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
            if known.len() >= REMEMBERED_MAX {
                known.clear();
            }
            known.insert(flow, tier);
        }
        Some(tier)
    }
}

/// Returns whether new work counts as a test. It always does if its caller lacks the permission in production: the decider
/// checks that only after the command has waited.
pub(super) fn is_test(command: &Command, is_test_flow: impl FnOnce() -> bool) -> bool {
    let (scope, names_flow) = match command {
        Command::Start(start) => (&start.scope, true),
        Command::StartTrial(trial) => (&trial.start.scope, true),
        Command::Signal(signal) => (&signal.scope, true),
        Command::Backfill(backfill) => (&backfill.scope, true),
        Command::Redrive(redrive) | Command::Repair(redrive, _) => (&redrive.scope, false),
        _ => return is_test_flow(),
    };
    !scope.permissions_in("").contains(scope.needed) || (names_flow && is_test_flow())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidemill_core::command::RedriveExecution;
    use tidemill_types::{ExecutionId, Permissions, Scope};

    use super::*;

    #[test]
    fn work_of_a_caller_without_the_permission_in_production_is_a_test() {
        let with_grant_in = |environment: &str| {
            let redrive = RedriveExecution {
                scope: Scope {
                    permissions: Permissions::default(),
                    environments: Some(Arc::new([(environment.into(), Permissions::ALL)].into())),
                    needed: Permissions::ALL,
                    ..Scope::open()
                },
                execution: ExecutionId([1; 16]),
                steps: Vec::new(),
                request_id: String::new(),
                expected_ended_at: None,
            };
            is_test(&Command::Redrive(redrive), || true)
        };
        assert_eq!(["", "staging"].map(with_grant_in), [false, true]);
    }
}
