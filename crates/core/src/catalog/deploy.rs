//! `Deploy`: chooses the version to start in an environment, and remembers which versions were taken back there.

use prost::Message as _;
use tidemill_api::v1::DeployFlowRequest;
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    table::{DeploymentRow, FlowStatus, TakenBack, deployment_key},
};
use tidemill_types::{
    Permissions, Scope, environment,
    limits::{RESOURCE_TEXT_CHARS_MAX, VERSIONS_REMEMBERED_MAX},
};

use super::{Catalog, FlowIn, fingerprint, lifecycle::Wish};
use crate::{
    DecideError, Rejection,
    command::CatalogReply,
    owners::{CONTROL, require_in},
    resource::{Resources, permissions_of_account},
    write_buffer::Rows,
};

impl Catalog {
    pub(super) fn deploy(
        &mut self,
        scope: &Scope,
        request: &DeployFlowRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        check(request)?;
        let request_id = &request.request_id;
        let fingerprint = fingerprint("deploy", &[&request.encode_to_vec()]);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        self.require_environments("flow")?;
        let found = self.find(scope, &request.flow, rows)?;
        require_in(scope, CONTROL, &found.environment)?;
        let (id, mut row) = self.deployment_or_new(&found, rows)?;
        let (expected, last) = (request.expected_version, row.last_active());
        if expected != 0 && expected != last {
            return Err(Rejection::OtherVersion {
                expected,
                current: last,
            }
            .into());
        }
        let version = self.chosen_version(&found, &row, request, rows)?;
        let stored = row.clone();
        if request.force {
            row.taken_back.retain(|back| back.version != version);
        }
        let changed = self.check_start(scope, &found, id, &row, version, rows)?;
        if changed {
            self.check_first_start(scope, &found, &row, rows)?;
        }
        let co_starters = match changed {
            true => self.co_starters_of_choice(scope, &found, &row, request, version, rows)?,
            false => Vec::new(),
        };
        let reply = CatalogReply {
            flow: id,
            version,
            created: false,
            changed,
        };
        if request.check_only {
            return Ok(reply);
        }
        self.add_deployment(scope, &found, id, request_id);
        let record = |kind| NewRecord {
            request_id,
            ..NewRecord::of(kind, &scope.actor)
        };
        if request.back && row.taken_back(last).is_none() {
            row.taken_back.push(TakenBack {
                version: last,
                by: scope.actor.to_string(),
                reason: request.reason.clone(),
                at: self.writes.now(),
            });
            keep_last(&mut row.taken_back, VERSIONS_REMEMBERED_MAX);
            let (version, detail) = (last, request.reason.as_str());
            self.record(
                scope.tenant,
                id,
                NewRecord {
                    version,
                    detail,
                    ..record(kind::FLOW_TAKEN_BACK)
                },
            );
        }
        if !request.group.is_empty() && request.group != row.group {
            row.group.clone_from(&request.group);
            let detail = request.group.as_str();
            self.record(
                scope.tenant,
                id,
                NewRecord {
                    detail,
                    ..record(kind::FLOW_GROUPED)
                },
            );
        }
        if changed {
            let wish = Wish {
                version,
                without_workers: request.without_workers,
                co_starters,
            };
            self.begin_start(scope, id, row, wish, request_id, rows)?;
        } else if row != stored {
            self.writes.put(deployment_key(id), row.to_bytes());
        }
        // Also if nothing has changed: the other environment may have another version when the request is repeated.
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Rejects the first start of a private flow in an environment in which its creator could not start it. A developer in
    /// `staging` may have created it ahead of a pipeline, so that the operators of production and their alerts do not see it.
    /// `Start` does not check this, because it is the way to consent.
    pub(super) fn check_first_start(
        &self,
        scope: &Scope,
        found: &FlowIn,
        row: &DeploymentRow,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        // The creator is empty after leaving the owners, and then has no permissions.
        let creator = found.row.creator.as_str();
        let is_foreign = scope.is_account() && creator != &*scope.actor;
        if !found.row.owners.is_private || !is_foreign || row.last_active() > 0 {
            return Ok(());
        }
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let granted = permissions_of_account(creator, &found.environment, resources)?;
        if Permissions::named(CONTROL).is_some_and(|needed| granted.contains(needed)) {
            return Ok(());
        }
        let (name, word) = (found.name(), found.argument());
        let reason = format!(
            "{name} has never run, is private, and was not created by an owner who may start it there. Only {} and their alerts \
             would see it. Share it with `tidemill flow owners {word} --add tenant`, or start it once with \
             `tidemill flow start {word} --flow-version N`",
            found.row.owners.accounts.join(", ")
        );
        Err(Rejection::invalid("flow", reason).into())
    }

    /// Returns the accounts that limit the calls of a version that others have chosen. Rejects a promotion or a rollback whose
    /// calls need more rights.
    fn co_starters_of_choice(
        &self,
        scope: &Scope,
        found: &FlowIn,
        row: &DeploymentRow,
        request: &DeployFlowRequest,
        version: u32,
        rows: &dyn Rows,
    ) -> Result<Vec<String>, DecideError> {
        let (field, carried, remedy) = if !request.from.is_empty() {
            // `force` is no consent here, because clients set it for versions that were taken back.
            let from = environment::stored(&request.from);
            let id = found.row.deployment_in(found.flow, from);
            let source = Resources::new(found.row.tenant, &self.writes, rows).deployment(id)?;
            let carried = self.carry_over(scope, version, &source, rows)?;
            ("from", carried, format!("--flow-version {version}"))
        } else if request.back && !request.force {
            let carried = self.carry_over(scope, version, row, rows)?;
            ("back", carried, "--back --force".to_owned())
        } else {
            return Ok(Vec::new());
        };
        let Some(call) = carried.objection else {
            return Ok(carried.co_starters);
        };
        let word = found.argument();
        let reason = format!(
            "{call}: check it with `tidemill flow get {word} --document --flow-version {version}`, and start it with \
             `tidemill deploy {word} {remedy}`"
        );
        Err(Rejection::invalid(field, reason).into())
    }

    /// Returns the version that a request means.
    fn chosen_version(
        &self,
        found: &FlowIn,
        row: &DeploymentRow,
        request: &DeployFlowRequest,
        rows: &dyn Rows,
    ) -> Result<u32, DecideError> {
        if request.back {
            let reason = format!(
                "{} has no earlier version to go back to; stop it, or start a version by its number",
                found.name()
            );
            let before = Some(row.version_before()).filter(|version| *version > 0);
            return Ok(before.ok_or_else(|| Rejection::invalid("back", reason))?);
        }
        if request.from.is_empty() {
            return match request.version {
                0 => self.newest_to_start(found, rows),
                given => Ok(given),
            };
        }
        let from = environment::stored(&request.from);
        if from == found.environment {
            let reason = "must be another environment than the one in which the version is to run";
            return Err(Rejection::invalid("from", reason).into());
        }
        let flow = environment::qualified(&found.row.name, from);
        let Some(id) = found.row.deployment_in(found.flow, from) else {
            return Err(Rejection::NotDeployed(flow).into());
        };
        let source = Resources::new(found.row.tenant, &self.writes, rows).deployment(Some(id))?;
        if source.status != FlowStatus::Active {
            let (status, needed) = (source.status, "only an active version can be promoted");
            return Err(Rejection::WrongStatusElsewhere {
                flow,
                status,
                needed,
            }
            .into());
        }
        if request.version != 0 && request.version != source.version {
            return Err(Rejection::OtherVersionElsewhere {
                flow,
                expected: request.version,
                current: source.version,
            }
            .into());
        }
        Ok(source.version)
    }
}

/// Checks everything that depends only on the request.
fn check(request: &DeployFlowRequest) -> Result<(), Rejection> {
    if request.back && (request.version > 0 || !request.from.is_empty()) {
        return Err(Rejection::invalid(
            "version",
            "neither `version` nor `from` may be set together with `back`",
        ));
    }
    for (field, name) in [("from", &request.from), ("group", &request.group)] {
        if !name.is_empty() && !environment::is_name(name) {
            return Err(Rejection::invalid(field, environment::NAME_RULE));
        }
    }
    let reason = &request.reason;
    if !reason.is_empty() && !request.back {
        return Err(Rejection::invalid(
            "reason",
            "is only allowed together with `back`",
        ));
    }
    if reason.chars().count() > RESOURCE_TEXT_CHARS_MAX || reason.chars().any(char::is_control) {
        let allowed = format!("must be one line of at most {RESOURCE_TEXT_CHARS_MAX} characters");
        return Err(Rejection::invalid("reason", allowed));
    }
    Ok(())
}

/// Notes the version of an active deployment in its history.
pub(super) fn note_active(row: &mut DeploymentRow) {
    if row.status == FlowStatus::Active {
        let active = row.version;
        row.history.retain(|version| *version != active);
        row.history.push(active);
        keep_last(&mut row.history, VERSIONS_REMEMBERED_MAX + 1);
    }
}

fn keep_last<T>(list: &mut Vec<T>, count: usize) {
    list.drain(..list.len().saturating_sub(count));
}
