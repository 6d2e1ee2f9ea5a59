//! The settings of a flow's Python code. They have the name of the flow, and each environment has its own. Only accounts
//! that see the flow see them.
//!
//! Runs can store values of their own in the state of their flow node. Such a value replaces the setting until somebody
//! sets it here. Therefore each change of a setting has a number that is never used again. `tidemill_flow::python::Written`
//! compares these numbers.

use prost::Message as _;
use serde_json::Value;
use tidemill_api::v1::{CodeSetting, CodeSettings};
use tidemill_flow::{child, code};
use tidemill_types::{
    Scope,
    limits::{CODE_SETTINGS_BYTES_MAX, CODE_SETTINGS_MAX, RESOURCE_NAME_CHARS_MAX},
};

use super::{Change, Problems, Resource, Resources};
use crate::{
    DecideError, Rejection,
    catalog::FlowIn,
    owners::{CONTROL, Owned as _, check_running, require_in},
};

/// The `change` of a setting that gets a new number even if its value is the same. Clients cannot choose it.
pub(crate) const SET_AGAIN: u64 = u64::MAX;

impl Resource for CodeSettings {
    const READ: &'static str = "flows.read";
    const WRITE: &'static str = "flows.write";
    const IN_ENVIRONMENT: bool = true;

    fn copy_server_fields(&mut self, from: &Self) {
        self.changes = from.changes;
        for (name, setting) in &mut self.settings {
            let known = from.settings.get(name);
            let is_same =
                |known: &&CodeSetting| setting.change != SET_AGAIN && is_same(setting, known);
            setting.change = match known.filter(is_same) {
                Some(known) => known.change,
                None => {
                    self.changes += 1;
                    self.changes
                }
            };
        }
    }

    fn uses_secret(&self, field: &str) -> bool {
        let name = field.strip_prefix("settings.");
        let name = name.and_then(|rest| rest.strip_suffix(".secret"));
        let setting = name.and_then(|name| self.settings.get(name));
        setting.is_some_and(|setting| setting.value.is_empty())
    }

    fn validate(&self, problems: &mut Problems) {
        let pointer = "/code/settings";
        if self.settings.len() > CODE_SETTINGS_MAX {
            let message = format!("at most {CODE_SETTINGS_MAX} settings are allowed");
            return problems.error(pointer, code::LIMIT, message);
        }
        if self.encoded_len() > CODE_SETTINGS_BYTES_MAX {
            let message = format!("at most {CODE_SETTINGS_BYTES_MAX} bytes are allowed");
            return problems.error(pointer, code::LIMIT, message);
        }
        if self.archived && !self.settings.is_empty() {
            let message = "must be empty, because an archived flow has no settings";
            problems.error(pointer, code::CONFLICT, message);
        }
        for (name, setting) in &self.settings {
            check_setting(name, setting, problems);
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        let found = change.resources.flow(change.name)?;
        let Some(found) = found.filter(|found| found.row.is_seen_by(change.scope)) else {
            return Err(Rejection::FlowNotFound(change.name.to_owned()).into());
        };
        if change.before.is_some_and(|before| before.archived) {
            return Err(Rejection::CodeArchived(found.flow).into());
        }
        if change.after.is_some_and(|after| after.archived) {
            check_archiving(change, &found)?;
        }
        // The code may send its secrets to an address that is another setting.
        let [before, after] = [change.before, change.after]
            .map(|code| code.map(|code| &code.settings).filter(|it| !it.is_empty()));
        if before != after {
            check_may_change(change.scope, change.resources, &found)?;
        }
        let mut problems = Problems::default();
        let settings = change.after.map(|after| after.settings.iter());
        for (name, setting) in settings.into_iter().flatten() {
            if setting.value.is_empty() && setting.secret.is_none() {
                let message = "needs a value, which is JSON, or a secret, which is a text";
                problems.error(pointer_to(name), code::MISSING, message);
            }
        }
        if problems.0.is_empty() {
            Ok(())
        } else {
            Err(Rejection::InvalidDocument(problems.0).into())
        }
    }
}

/// Rejects settings that contain a secret, unless the caller may change the settings of this flow. Call it before they are
/// compared with the stored ones: the answer that nothing has changed would confirm a guess of the secret.
pub(crate) fn check_given_secrets(
    scope: &Scope,
    resources: Resources<'_>,
    name: &str,
    code: &CodeSettings,
) -> Result<(), DecideError> {
    let is_given = |setting: &CodeSetting| setting.secret.as_ref().is_some_and(|it| !it.is_empty());
    if code.settings.values().any(is_given)
        && let Some(found) = resources.flow(name)?
    {
        check_may_change(scope, resources, &found)?;
    }
    Ok(())
}

/// Checks that the caller may change the settings of a flow in its environment. `flows.write` counts in all of them.
fn check_may_change(
    scope: &Scope,
    resources: Resources<'_>,
    found: &FlowIn,
) -> Result<(), DecideError> {
    let status = resources.deployment(found.deployment_id())?.status;
    let what = "change the settings of an active flow";
    Ok(check_running(scope, (&found.environment, status), what)?)
}

/// Checks that a flow can be archived, which concerns all environments.
fn check_archiving(change: &Change<'_, CodeSettings>, found: &FlowIn) -> Result<(), DecideError> {
    if !found.environment.is_empty() {
        let reason = "concerns all environments: use the name of the flow without an environment";
        return Err(Rejection::invalid("/code/archived", reason).into());
    }
    for id in found.row.deployment_ids(found.flow) {
        let deployment = change.resources.deployment(Some(id))?;
        require_in(change.scope, CONTROL, &deployment.environment)?;
        let needed = "only an inactive flow can be archived: stop it first";
        found.require_inactive(&deployment, needed)?;
    }
    Ok(())
}

/// Returns whether a setting stays as it was. A secret that is left out is kept, and an empty one is removed.
fn is_same(new: &CodeSetting, old: &CodeSetting) -> bool {
    let has_same_secret = match new.secret.as_deref() {
        None => true,
        Some("") => old.secret.is_none(),
        given => given == old.secret.as_deref(),
    };
    new.value == old.value && has_same_secret
}

fn check_setting(name: &str, setting: &CodeSetting, problems: &mut Problems) {
    let pointer = pointer_to(name);
    if name.is_empty() || name.chars().any(char::is_control) {
        let message = "needs a name without control characters";
        problems.error(pointer.as_str(), code::INVALID_VALUE, message);
    }
    problems.length(&pointer, name, RESOURCE_NAME_CHARS_MAX);
    if setting.value.is_empty() {
        return;
    }
    if setting.secret.as_ref().is_some_and(|text| !text.is_empty()) {
        let message = "has a value and a secret: only one of them is allowed";
        problems.error(pointer.as_str(), code::CONFLICT, message);
    }
    // The error of the parser could contain a part of the value.
    if serde_json::from_str::<Value>(&setting.value).is_err() {
        let message = r#"must be JSON, such as 100 or "eu": a text needs quotation marks"#;
        problems.error(format!("{pointer}/value"), code::INVALID_VALUE, message);
    }
}

/// Returns the JSON pointer to a setting.
fn pointer_to(name: &str) -> String {
    child("/code/settings", name)
}

#[cfg(test)]
mod tests;
