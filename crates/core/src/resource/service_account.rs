//! Service accounts: programs with roles.

use tidemill_api::v1::ServiceAccount;
use tidemill_flow::code;
use tidemill_types::{
    Scope, account,
    limits::{FLOW_REFERENCE_CHARS_MAX, WORKER_FUNCTIONS_MAX},
};

use super::{Change, Problems, Reference, Resource, Resources, account_name, grant};
use crate::{DecideError, Rejection};

impl Resource for ServiceAccount {
    fn validate(&self, problems: &mut Problems) {
        problems.text("/serviceAccount/description", &self.description);
        grant::validate("/serviceAccount/grants", &self.grants, problems);
        let pointer = "/serviceAccount/components";
        if self.components.len() > WORKER_FUNCTIONS_MAX {
            let message = format!("at most {WORKER_FUNCTIONS_MAX} components are allowed");
            return problems.error(pointer, code::LIMIT, message);
        }
        for (position, component) in self.components.iter().enumerate() {
            let pointer = format!("{pointer}/{position}");
            problems.length(&pointer, component, FLOW_REFERENCE_CHARS_MAX);
            if component.is_empty() {
                problems.error(pointer, code::MISSING, "must be the name of a component");
            }
        }
    }

    fn references(&self) -> Vec<Reference> {
        grant::references("/serviceAccount/grants", &self.grants)
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if change.before.is_none() {
            account_name::check(change.name)?;
        }
        require_all_components(change.scope, change.resources)?;
        let grants =
            |account: Option<&Self>| account.map_or_else(Vec::new, |own| own.grants.clone());
        let (before, after) = (grants(change.before), grants(change.after));
        grant::require(change.scope, &before, &after, change.resources)
    }
}

/// Checks that the components of the caller's workers are not limited. Otherwise it could lift this limit, or create an account
/// without one.
pub(crate) fn require_all_components(
    caller: &Scope,
    resources: Resources<'_>,
) -> Result<(), DecideError> {
    let Some(("service_account", name)) = account(&caller.actor) else {
        return Ok(());
    };
    let own = resources.get::<ServiceAccount>(name)?;
    if own.is_some_and(|own| !own.components.is_empty()) {
        let reason =
            "of your account are limited, so it cannot change accounts or tokens of others";
        return Err(Rejection::invalid("components", reason).into());
    }
    Ok(())
}
