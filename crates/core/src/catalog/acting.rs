//! Decides whether an unchanged alert or active version acts for the account that applies or starts it again.
//!
//! Both see the private flows of one account. The caller replaces that account only if this adds private flows and removes
//! none. Otherwise, a colleague who applies the same files would hide flows from an alert, or break calls.
//!
//! An edit of an alert must not send notices of the caller's private flows to a flow that somebody else has chosen.
//!
//! A push, a promotion and a rollback start a graph that the caller has not named. They must not give it new calls of private flows.
//! Any flow can become private later, so the graph keeps its earlier starters, and each call needs the rights of all of them.

use std::collections::BTreeSet;

use tidemill_api::v1::{Alert, Resource, resource::Spec};
use tidemill_rows::table::{
    DeploymentRow, FlowStatus, FlowVersionRow, flow_version_key, private_flow_of_key,
    private_flows_prefix,
};
use tidemill_types::{FlowId, Scope, TenantId, Timestamp, limits::FLOW_OWNERS_MAX};

use super::{
    Catalog,
    connections::{called_in, json_of},
};
use crate::{
    DecideError, Rejection,
    resource::{Resources, id, micros},
    write_buffer::{Damage, Rows},
};

/// Stands for a co-starter that is not known or no longer exists. No account has this name, so it owns no private flow.
pub(super) const UNKNOWN_ACCOUNT: &str = "";

impl Catalog {
    /// Returns whether a resource is an alert that would see more private flows if it acted for the caller.
    pub(super) fn alert_would_see_more(
        &self,
        scope: &Scope,
        stored: &Resource,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        if !matches!(stored.spec, Some(Spec::Alert(_))) {
            return Ok(false);
        }
        let since = stored.updated_at.as_ref().map(micros).unwrap_or_default();
        let Difference { gained, lost } =
            self.difference(scope, &stored.updated_by, since, rows)?;
        Ok(!gained.is_empty() && lost.is_empty())
    }

    /// Rejects an edit that keeps the `start` of another account's alert, if the alert would gain private flows of the caller.
    ///
    /// An edit begins with a copy of the stored alert, so that account has chosen `start`. Its flow could get the notices, or
    /// `start` could name a private flow that this account may not start. The caller's own document needs no such check,
    /// because nothing of the stored alert stays.
    pub(super) fn check_edited_alert(
        &self,
        scope: &Scope,
        asked: &Resource,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let Some(Spec::Alert(after)) = &asked.spec else {
            return Ok(());
        };
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let Some(stored) = resources.stored(&id::<Alert>(&asked.name))? else {
            return Ok(());
        };
        if !matches!(&stored.spec, Some(Spec::Alert(before)) if before.start == after.start) {
            return Ok(());
        }
        let since = stored.updated_at.as_ref().map(micros).unwrap_or_default();
        let Difference { gained, lost } =
            self.difference(scope, &stored.updated_by, since, rows)?;
        let is_same = stored.labels == asked.labels && stored.spec == asked.spec;
        // An unchanged alert keeps its account if it would lose flows.
        if gained.is_empty() || (is_same && !lost.is_empty()) {
            return Ok(());
        }
        let reason = "was chosen by somebody else, and your change would let this alert watch and start your private flows. \
                      Choose another flow, or create your own alert. If you trust this flow, use `tidemill apply` with a \
                      document without `updatedBy`";
        Err(Rejection::invalid("/alert/start", reason).into())
    }

    /// Returns whether an active version would see more of the flows that it calls if it acted for the caller.
    pub(super) fn version_would_see_more(
        &self,
        scope: &Scope,
        flow: FlowId,
        row: &DeploymentRow,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Difference {
            mut gained,
            mut lost,
        } = self.difference(scope, &row.started_by, row.updated_at, rows)?;
        // The version sees only the private flows that all of its starters own.
        for account in &row.co_starters {
            let other = self.difference(scope, account, row.updated_at, rows)?;
            gained.extend(other.gained);
            lost = &lost & &other.lost;
        }
        if gained.is_empty() || row.status != FlowStatus::Active {
            return Ok(false);
        }
        let mut called = BTreeSet::new();
        for name in self.called_names(flow, row.version, rows)? {
            called.extend(self.flow_by_name(scope.tenant, &name, rows)?);
        }
        Ok(!called.is_disjoint(&gained) && called.is_disjoint(&lost))
    }

    /// Decides with which rights a version calls flows if the caller starts it without having chosen its graph.
    ///
    /// `trusted` is the deployment of the same flow that the caller continues. A missing flow counts like a private one, because
    /// the answer must not reveal the private flows of others.
    pub(super) fn carry_over(
        &self,
        scope: &Scope,
        version: u32,
        trusted: &DeploymentRow,
        rows: &dyn Rows,
    ) -> Result<CarriedOver, Damage> {
        if !scope.is_account() {
            return Ok(CarriedOver::default());
        }
        let names = self.called_names(trusted.flow, version, rows)?;
        if names.is_empty() {
            return Ok(CarriedOver::default());
        }
        // The account of a deployment that is not active may come from a failed start of another version.
        let is_known = trusted.status == FlowStatus::Active
            && (version == trusted.version
                || names.is_subset(&self.called_names(trusted.flow, trusted.version, rows)?));
        let co_starters = match is_known {
            true => self.other_starters(scope, trusted, rows)?,
            false => vec![UNKNOWN_ACCOUNT.to_owned()],
        };
        let mut objection = None;
        for name in names {
            let owners = match self.flow_by_name(scope.tenant, &name, rows)? {
                Some(id) => self.flow(id, rows)?.map(|row| row.owners),
                None => None,
            };
            let is_shared = owners.is_some_and(|owners| {
                owners.admit_all(&co_starters) && owners.admit_all(&[scope.actor.to_string()])
            });
            if !is_shared && !co_starters.is_empty() {
                objection = Some(format!(
                    "the graph would call or signal {name:?} with your rights. That flow is private or does not exist, and \
                     somebody else may have added the node"
                ));
                break;
            }
        }
        Ok(CarriedOver {
            co_starters,
            objection,
        })
    }

    /// Returns the starter and the co-starters of a deployment, except for the caller. Returns only [`UNKNOWN_ACCOUNT`]
    /// if no private flow can belong to all of them and to the caller.
    fn other_starters(
        &self,
        scope: &Scope,
        row: &DeploymentRow,
        rows: &dyn Rows,
    ) -> Result<Vec<String>, Damage> {
        let mut accounts = row.co_starters.clone();
        accounts.push(row.started_by.to_string());
        for account in &accounts {
            if !self.exists_since(scope.tenant, account, row.updated_at, rows)? {
                return Ok(vec![UNKNOWN_ACCOUNT.to_owned()]);
            }
        }
        accounts.retain(|account| account.as_str() != &*scope.actor);
        if accounts.len() >= FLOW_OWNERS_MAX {
            return Ok(vec![UNKNOWN_ACCOUNT.to_owned()]);
        }
        Ok(accounts)
    }

    /// Returns the names of the flows that a version calls or signals.
    fn called_names(
        &self,
        flow: FlowId,
        version: u32,
        rows: &dyn Rows,
    ) -> Result<BTreeSet<String>, Damage> {
        let version: Option<FlowVersionRow> =
            self.writes.read(rows, &flow_version_key(flow, version))?;
        let Some(version) = version else {
            return Ok(BTreeSet::new());
        };
        let document = json_of(&version.document);
        Ok(called_in(&document).map(str::to_owned).collect())
    }

    /// Returns whether an account exists, and has existed at this time. A new account can have the name of a deleted one.
    pub(super) fn exists_since(
        &self,
        tenant: TenantId,
        account: &str,
        since: Timestamp,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let created_at = self.created_at(tenant, account, rows)?;
        Ok(created_at.is_some_and(|at| at <= since))
    }

    /// Compares the private flows of the caller with those of the account that has acted since this time.
    fn difference(
        &self,
        scope: &Scope,
        account: &str,
        since: Timestamp,
        rows: &dyn Rows,
    ) -> Result<Difference, Damage> {
        let exists = self.exists_since(scope.tenant, account, since, rows)?;
        if !scope.is_account() || (exists && *scope.actor == *account) {
            return Ok(Difference::default());
        }
        let before = match exists {
            true => self.private_flows(scope.tenant, account, rows)?,
            false => BTreeSet::new(),
        };
        let after = self.private_flows(scope.tenant, &scope.actor, rows)?;
        Ok(Difference {
            gained: &after - &before,
            lost: &before - &after,
        })
    }

    pub(super) fn private_flows(
        &self,
        tenant: TenantId,
        account: &str,
        rows: &dyn Rows,
    ) -> Result<BTreeSet<FlowId>, Damage> {
        let mut flows = BTreeSet::new();
        for (key, _) in self
            .writes
            .scan_prefix(rows, &private_flows_prefix(tenant, account))?
        {
            flows.extend(private_flow_of_key(&key).map(|(_, _, flow)| flow));
        }
        Ok(flows)
    }
}

/// The rights of a graph that the caller starts without having chosen it.
#[derive(Default)]
pub(super) struct CarriedOver {
    /// See [`DeploymentRow::co_starters`].
    pub co_starters: Vec<String>,
    /// Describes a call that would need more rights already now. A rejection is better than a version whose calls fail.
    pub objection: Option<String>,
}

/// The private flows that only the caller owns, and those that only the present account owns.
#[derive(Default)]
struct Difference {
    gained: BTreeSet<FlowId>,
    lost: BTreeSet<FlowId>,
}
