//! Checks the environment whose steps a worker asks for.

use tidemill_core::owners::require_in;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
    scoped::Scoped,
};
use tidemill_types::{Scope, environment, level::Feature};

use crate::Node;

const FIELD: &str = "hello.environment";
const WORK: &str = "tasks.work";

/// Checks that the environment exists, and that the worker may run its steps.
pub(super) fn check_environment(node: &Node, scope: &Scope, name: &str) -> CheckResult<()> {
    if name == environment::ALL {
        if scope.environments.is_some() && !scope.has(WORK) {
            let reason = format!(
                "must be one environment, because {} may work only in some",
                scope.actor
            );
            return Err(invalid(FIELD, reason));
        }
        return Ok(());
    }
    let name = environment::stored(name);
    if !name.is_empty() {
        if !environment::is_name(name) {
            return Err(invalid(FIELD, environment::NAME_RULE));
        }
        // An older leader would send the steps of `default` to this worker.
        if !node.replica.has(Feature::Environments) {
            let reason = "a node of the cluster has an older release, which knows no environments";
            return Err(AskError::Unavailable(reason.into()));
        }
        let known = Scoped::new(node.catalog.system().stale(), scope).environment(FIELD, name);
        // This node may not have heard of the environment yet, and a worker does not return after an invalid request.
        known.map_err(|error| AskError::Unavailable(error.to_string()))?;
    }
    require_in(scope, WORK, name).map_err(AskError::Rejected)
}
