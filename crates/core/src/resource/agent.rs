//! Agents: places behind a firewall from which connections send their requests. `catalog/resource/agent.rs` changes their
//! machines.

use tidemill_api::{Kind as _, v1::Agent};
use tidemill_flow::code;
use tidemill_rows::table::resources_prefix;
use tidemill_types::{duration::FlowDuration, environment, limits::AGENTS_MAX};

use super::{Change, Problems, Resource};
use crate::{DecideError, Rejection};

impl Resource for Agent {
    const READ: &'static str = "flows.read";

    fn copy_server_fields(&mut self, from: &Self) {
        self.machines.clone_from(&from.machines);
        self.invitations.clone_from(&from.invitations);
    }

    fn hide_secrets(&mut self) {
        self.invitations.clear();
        for token in self
            .machines
            .iter_mut()
            .filter_map(|machine| machine.token.as_mut())
        {
            token.hash.clear();
            token.previous_hash.clear();
        }
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/agent/description", &self.description);
        if !self.fail_after.is_empty() && fail_after_ms(self).is_none() {
            let message =
                "must be a duration such as 30m or 1h: for how long steps wait for an absent agent";
            problems.error("/agent/failAfter", code::INVALID_VALUE, message);
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if change.before.is_some() {
            return Ok(());
        }
        if let Some((plain, "")) = environment::split(change.name) {
            let reason = format!("must not end with @default: write {plain:?}");
            return Err(Rejection::invalid("/name", reason).into());
        }
        let prefix = resources_prefix(change.scope.tenant, Self::INFO.number);
        if change.resources.scan(&prefix, AGENTS_MAX)?.len() >= AGENTS_MAX {
            return Err(Rejection::LimitReached {
                what: "the number of agents",
                limit: AGENTS_MAX as u64,
            }
            .into());
        }
        Ok(())
    }
}

/// Returns for how many milliseconds steps wait for an absent agent. `None` means until it returns.
#[must_use]
pub fn fail_after_ms(agent: &Agent) -> Option<u64> {
    let time = agent.fail_after.parse::<FlowDuration>().ok()?;
    Some(time.ms).filter(|ms| *ms > 0)
}

/// Returns why an agent runs no code of an environment, if that is so. Its `allow` does not limit code, so a connection for
/// tests would open all systems behind the agent of production.
#[must_use]
pub fn refusal_of_code(agent: &str, environment: &str) -> Option<String> {
    let is_own =
        tidemill_types::environment::split(agent).is_some_and(|(_, own)| own == environment);
    (!environment.is_empty() && !is_own).then(|| {
        format!("the agent {agent:?} runs no code of the environment {environment}: use an agent such as `lab@{environment}`")
    })
}
