//! Environments: places where flows are deployed.

use tidemill_api::{
    Kind as _,
    v1::{Agent, Alert, Connection, Environment, Pause},
};
use tidemill_rows::{
    key::{after, after_prefix},
    table::{flows_by_name_prefix, resources_prefix},
};
use tidemill_types::{environment, limits::ENVIRONMENTS_MAX};

use super::{Change, Problems, Resource, Resources};
use crate::{DecideError, Rejection, write_buffer::Damage};

/// Number of names that are read at once. The rows of connections are large.
const NAMES_PER_SCAN: usize = 256;

impl Resource for Environment {
    const READ: &'static str = "flows.read";

    fn built_in() -> Vec<(&'static str, Self)> {
        let description = "Flows run here unless you name another environment.".to_owned();
        vec![(environment::DEFAULT, Self { description })]
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/environment/description", &self.description);
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        let Change {
            name, resources, ..
        } = *change;
        let (tenant, end) = (resources.tenant(), format!("@{name}"));
        if change.after.is_none()
            && let Some(agent) = name_with_end(
                resources,
                &resources_prefix(tenant, Agent::INFO.number),
                &end,
            )?
        {
            let reason = format!("has the agent {agent:?}: remove it first");
            return Err(Rejection::invalid("name", reason).into());
        }
        if change.before.is_some() {
            return Ok(());
        }
        if !environment::is_name(name) {
            return Err(Rejection::invalid("/name", environment::NAME_RULE).into());
        }
        if resources.environments()?.len() >= ENVIRONMENTS_MAX {
            let (what, limit) = ("the number of environments", ENVIRONMENTS_MAX as u64);
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        for kind in [Connection::INFO, Agent::INFO, Alert::INFO, Pause::INFO] {
            if let Some(taken) =
                name_with_end(resources, &resources_prefix(tenant, kind.number), &end)?
            {
                let reason = format!(
                    "would change the meaning of the {} {taken:?}: delete it first, and apply it again afterwards",
                    kind.name
                );
                return Err(Rejection::invalid("/name", reason).into());
            }
        }
        // The flow may be private. But this change needs `access.write`, with which the caller can list such flows anyway.
        if let Some(flow) = name_with_end(resources, &flows_by_name_prefix(tenant), &end)? {
            let reason = format!(
                "would change the meaning of the flow {flow:?}: rename or delete it first. If it is private, add yourself with \
                 `tidemill flow owners`"
            );
            return Err(Rejection::invalid("/name", reason).into());
        }
        Ok(())
    }
}

/// Returns a name with this end from keys that consist of a prefix and a name.
fn name_with_end(
    resources: Resources<'_>,
    prefix: &[u8],
    end: &str,
) -> Result<Option<String>, Damage> {
    let (mut from, to) = (prefix.to_vec(), after_prefix(prefix));
    loop {
        let part = resources.scan_between(&from, &to, NAMES_PER_SCAN)?;
        let mut names = part.iter().map(|(key, _)| &key[prefix.len()..]);
        if let Some(name) = names.find(|name| name.ends_with(end.as_bytes())) {
            return Ok(Some(String::from_utf8_lossy(name).into_owned()));
        }
        match part.last() {
            Some((last, _)) if part.len() == NAMES_PER_SCAN => from = after(last),
            _ => return Ok(None),
        }
    }
}
