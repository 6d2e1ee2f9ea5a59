//! `ChangeOwners`: says who sees a flow. The home partition of the flow stores the owners too, because it decides about
//! executions. The catalog notifies it until it has answered.

mod confirm;

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use tidemill_api::v1::{ChangeFlowOwnersRequest, FlowOwner, Resource};
use tidemill_rows::{
    journal::{NewRecord, kind},
    key::after_prefix,
    table::{FlowOwners, FlowRow, owners_change_key, private_flow_key, private_flows_prefix},
};
use tidemill_types::{
    FlowId, Scope, TenantId, Timestamp, account, account_name,
    limits::{ENTRY_BYTES_MAX, FLOW_OWNERS_MAX, PRIVATE_FLOWS_MAX},
};

use super::{Catalog, FlowIn, fingerprint};
use crate::{
    DecideError, Rejection,
    command::{CatalogEffect, CatalogReply},
    owners::{CONTROL, may_take_over, require_in},
    resource::{Resources, micros},
    write_buffer::{Damage, Rows},
};

/// The type and the text of the owner that stands for the whole tenant.
const TENANT: &str = "tenant";

/// Returns the name in the journal of a resource that is an account.
fn account_in_journal(resource: &Resource) -> Option<String> {
    account_name(resource.spec.as_ref()?.kind().name, &resource.name)
}

impl Catalog {
    pub(super) fn change_owners(
        &mut self,
        scope: &Scope,
        request: &ChangeFlowOwnersRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let ChangeFlowOwnersRequest {
            flow,
            add,
            remove,
            request_id,
        } = request;
        let parts: [&[u8]; 3] = [flow.as_bytes(), &meaning(add), &meaning(remove)];
        let fingerprint = fingerprint("change owners", &parts);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let FlowIn { flow: id, row, .. } = if may_take_over(scope) {
            let is_own = |row: &FlowRow| row.tenant == scope.tenant;
            self.find_any(scope.tenant, is_own, flow, rows)?
        } else {
            self.find(scope, flow, rows)?
        };
        let before = self.existing_owners(&row, rows)?;
        let change = (("add", &**add), &**remove);
        let owners = self.owners_after(scope.tenant, &row.creator, &before, change, rows)?;
        self.check_removal(scope, (id, &row), &before, &owners, rows)?;
        self.check_opening(scope, (id, &row), &before, &owners, rows)?;
        if owners.is_private && !before.is_private {
            require_named(scope, &owners, add)?;
        }
        self.require_confirmed(scope, ("add", &**add), [&before, &owners], rows)?;
        let changed = owners != row.owners;
        if changed {
            self.set_owners(scope, id, row, owners, request_id, rows)?;
        }
        let reply = CatalogReply {
            flow: id,
            ..CatalogReply::changed(changed)
        };
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Returns the owners of a flow after a request that names all of them.
    pub(super) fn replaced_owners(
        &self,
        scope: &Scope,
        (id, row): (FlowId, &FlowRow),
        given: &[FlowOwner],
        rows: &dyn Rows,
    ) -> Result<FlowOwners, DecideError> {
        let before = self.existing_owners(row, rows)?;
        let tenant = (!before.is_private).then_some((TENANT, ""));
        let accounts = before.accounts.iter().filter_map(|owner| account(owner));
        let removed = accounts.chain(tenant).map(|(kind, name)| FlowOwner {
            r#type: kind.to_owned(),
            name: name.to_owned(),
            confirmation: String::new(),
        });
        let removed: Vec<FlowOwner> = removed.filter(|owner| !given.contains(owner)).collect();
        let after = (("owners", given), removed.as_slice());
        let owners = self.owners_after(scope.tenant, &row.creator, &before, after, rows)?;
        self.check_removal(scope, (id, row), &before, &owners, rows)?;
        self.check_opening(scope, (id, row), &before, &owners, rows)?;
        self.require_confirmed(scope, ("owners", given), [&before, &owners], rows)?;
        Ok(owners)
    }

    /// Checks that the caller takes the flow away from nobody: without the permission `access.write`, only the creator of a
    /// flow may remove the tenant and other accounts from its owners. Otherwise, everybody could add themselves, and then remove
    /// all others.
    fn check_removal(
        &self,
        scope: &Scope,
        (id, row): (FlowId, &FlowRow),
        before: &FlowOwners,
        after: &FlowOwners,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let actor: &str = &scope.actor;
        let mut others = before.accounts.iter().filter(|owner| *owner != actor);
        let removes_others = after.is_private && !before.is_private
            || others.any(|owner| !after.accounts.contains(owner));
        if !removes_others || may_take_over(scope) {
            return Ok(());
        }
        // A new account can have the name of a deleted creator.
        if actor != row.creator || !before.accounts.iter().any(|owner| owner == actor) {
            return Err(Rejection::PermissionMissing {
                actor: actor.to_owned(),
                what: "remove others from the owners of a flow that somebody else has created",
                permission: "access.write",
            }
            .into());
        }
        // Those who run the flow in another environment could neither see nor stop it any more.
        self.require_control_where_it_ran(scope, (id, row), rows)
    }

    /// Checks that the caller shows a private flow to others only with the right to start it wherever it has run. They would
    /// see its executions there too.
    fn check_opening(
        &self,
        scope: &Scope,
        flow: (FlowId, &FlowRow),
        before: &FlowOwners,
        after: &FlowOwners,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let is_new = |owner| !before.accounts.contains(owner);
        let opens = before.is_private && (!after.is_private || after.accounts.iter().any(is_new));
        if !opens || may_take_over(scope) {
            return Ok(());
        }
        self.require_control_where_it_ran(scope, flow, rows)
    }

    /// Checks a caller whose grants name environments. `flows.write` would not do, because it counts in all of them.
    fn require_control_where_it_ran(
        &self,
        scope: &Scope,
        (id, row): (FlowId, &FlowRow),
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        for id in row.deployment_ids(id) {
            let deployment = self.deployment(id, rows)?;
            if deployment.activation > 0 {
                require_in(scope, CONTROL, &deployment.environment)?;
            }
        }
        Ok(())
    }

    /// Returns the owners of a new flow. By default, these are the caller and the tenant.
    pub(super) fn first_owners(
        &self,
        scope: &Scope,
        given: &[FlowOwner],
        rows: &dyn Rows,
    ) -> Result<FlowOwners, DecideError> {
        if given.is_empty() {
            let mut owners = FlowOwners::default();
            let caller = self.created_at(scope.tenant, &scope.actor, rows)?;
            if caller.is_some() {
                owners.accounts.push(scope.actor.to_string());
            }
            return Ok(owners);
        }
        let nobody = FlowOwners {
            is_private: true,
            ..FlowOwners::default()
        };
        let change = (("owners", given), &[][..]);
        let owners = self.owners_after(scope.tenant, &scope.actor, &nobody, change, rows)?;
        let is_caller = |owner: &String| **owner == *scope.actor;
        if owners.is_private && scope.is_account() && !owners.accounts.iter().any(is_caller) {
            let reason = "must include you or the tenant";
            return Err(Rejection::invalid("owners", reason).into());
        }
        self.require_confirmed(scope, ("owners", given), [&nobody, &owners], rows)?;
        Ok(owners)
    }

    /// Rejects a request that names the owners for a new flow, if the flow exists with others. The caller would take it for private.
    pub(super) fn require_owners(
        &self,
        scope: &Scope,
        row: &FlowRow,
        given: &[FlowOwner],
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        if given.is_empty() {
            return Ok(());
        }
        let named = given.iter().map(|owner| account_of("owners", owner));
        let named = named.collect::<Result<BTreeSet<_>, _>>()?;
        let owners = self.existing_owners(row, rows)?;
        // Somebody may have prepared the flow and given it away, while code of theirs still waits for its secrets.
        if owners.is_private && row.creator.is_empty() && scope.is_account() {
            let reason = format!(
                "the flow {:?} exists, and was created by somebody who has left its owners: choose another name, or check \
                 its versions and running executions, and then name no owners",
                row.name
            );
            return Err(Rejection::invalid("owners", reason).into());
        }
        let tenant = (!owners.is_private).then_some(None);
        if named
            == owners
                .accounts
                .into_iter()
                .map(Some)
                .chain(tenant)
                .collect()
        {
            // A namesake may have created the flow first.
            return self.require_confirmed(scope, ("owners", given), [&row.owners; 2], rows);
        }
        let reason = format!(
            "the flow {:?} exists with other owners: show or change them with `tidemill flow owners`, name none to keep them, or \
             choose another name",
            row.name
        );
        Err(Rejection::invalid("owners", reason).into())
    }

    /// Returns the owners of a flow without deleted accounts. Private flows have none, because the deletion removes them.
    fn existing_owners(&self, row: &FlowRow, rows: &dyn Rows) -> Result<FlowOwners, Damage> {
        let mut owners = row.owners.clone();
        // Older rows do not say when the owners have changed.
        let owners_at = row.owners_at.max(row.created_at);
        if !owners.is_private {
            for account in std::mem::take(&mut owners.accounts) {
                // A new account can have the name of a deleted one.
                let created_at = self.created_at(row.tenant, &account, rows)?;
                if created_at.is_some_and(|created_at| created_at <= owners_at) {
                    owners.accounts.push(account);
                }
            }
        }
        Ok(owners)
    }

    /// Returns the owners of a flow after a change: those to add, with the name of their field, and those to remove.
    fn owners_after(
        &self,
        tenant: TenantId,
        creator: &str,
        old: &FlowOwners,
        ((field, add), remove): ((&str, &[FlowOwner]), &[FlowOwner]),
        rows: &dyn Rows,
    ) -> Result<FlowOwners, DecideError> {
        let mut accounts: BTreeSet<String> = old.accounts.iter().cloned().collect();
        let mut is_private = old.is_private;
        for owner in remove {
            match account_of("remove", owner)? {
                Some(account) => {
                    accounts.remove(&account);
                }
                None => is_private = true,
            }
        }
        for owner in add {
            let Some(account) = account_of(field, owner)? else {
                is_private = false;
                continue;
            };
            if accounts.contains(&account) {
                continue;
            }
            // Checked before each read, so that a long list cannot keep the catalog busy.
            if accounts.len() >= FLOW_OWNERS_MAX {
                return Err(Rejection::LimitReached {
                    what: "the number of the flow's owners",
                    limit: FLOW_OWNERS_MAX as u64,
                }
                .into());
            }
            if self.created_at(tenant, &account, rows)?.is_none() {
                let (kind, name) = (&owner.r#type, &owner.name);
                let reason = format!("there is no {kind} {name:?}");
                return Err(Rejection::invalid(field, reason).into());
            }
            accounts.insert(account);
        }
        let mut owners = FlowOwners {
            accounts: accounts.into_iter().collect(),
            is_private,
            revision: old.revision,
        };
        if is_private {
            self.check_private(tenant, creator, old, &owners, rows)?;
        }
        if owners != *old {
            owners.revision += 1;
        }
        Ok(owners)
    }

    /// Checks the owners of a private flow. What an account has created and what others share with it have a limit each.
    /// Otherwise, everybody could use up the places of a colleague.
    fn check_private(
        &self,
        tenant: TenantId,
        creator: &str,
        old: &FlowOwners,
        owners: &FlowOwners,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let is_new = |account: &&String| !old.is_private || !old.accounts.contains(account);
        for account in owners.accounts.iter().filter(is_new) {
            let prefix = private_flows_prefix(tenant, account);
            let to = after_prefix(&prefix);
            let kind = private_flow_value(creator, account);
            let flows = self
                .writes
                .scan(rows, &prefix, &to, 2 * PRIVATE_FLOWS_MAX)?;
            let of_kind = flows.iter().filter(|(_, value)| *value == kind);
            if of_kind.count() >= PRIVATE_FLOWS_MAX {
                let what = if creator == account {
                    "the number of private flows that one account has created"
                } else {
                    "the number of private flows that others share with one account"
                };
                let limit = PRIVATE_FLOWS_MAX as u64;
                return Err(Rejection::LimitReached { what, limit }.into());
            }
        }
        if owners.accounts.is_empty() {
            let reason = "a flow needs an owner: add another one in the same request";
            return Err(Rejection::invalid("remove", reason).into());
        }
        Ok(())
    }

    /// Writes the owners of a flow, and notifies its home partition.
    pub(super) fn set_owners(
        &mut self,
        scope: &Scope,
        id: FlowId,
        mut row: FlowRow,
        mut owners: FlowOwners,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        owners.revision = row.owners.revision + 1;
        // A new account with the name of a deleted creator may have added itself.
        let since = self.created_at(row.tenant, &row.creator, rows)?;
        if !owners.accounts.contains(&row.creator)
            || since.is_some_and(|since| since > row.created_at)
        {
            row.creator.clear();
        }
        for id in row.deployment_ids(id) {
            if self.deployment(id, rows)?.activation > 0 {
                self.notify_home(id);
            }
        }
        self.index_owners(row.tenant, id, &row.creator, &row.owners, &owners);
        self.record_owners(scope, id, &owners, request_id);
        let now = self.writes.now();
        row.owners = owners;
        (row.owners_at, row.updated_at) = (now, now);
        self.put_flow(id, &row);
        Ok(())
    }

    /// Sends the owners and the name of a flow to the home partition of a deployment, until it has answered.
    pub(super) fn notify_home(&mut self, deployment: FlowId) {
        self.writes.put(owners_change_key(deployment), Bytes::new());
        self.effects.push(CatalogEffect::HandOver(deployment));
    }

    /// Completes a change of owners, because the home partition knows them.
    pub(super) fn owners_known(
        &mut self,
        id: FlowId,
        revision: u64,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let found = self.flow_of(id, rows)?;
        let newest = found.filter(|found| found.row.owners.revision == revision);
        let key = owners_change_key(id);
        let changed = newest.is_some() && self.writes.get(rows, &key)?.is_some();
        if let (Some(found), true) = (newest, changed) {
            self.writes.delete(key);
            // Callers wait for all deployments of a flow at once.
            self.effects.push(CatalogEffect::StatusChanged(found.flow));
        }
        Ok(CatalogReply {
            flow: id,
            ..CatalogReply::changed(changed)
        })
    }

    fn owned_flows(
        &self,
        tenant: TenantId,
        account: &str,
        rows: &dyn Rows,
    ) -> Result<Vec<(FlowId, FlowRow)>, Damage> {
        let missing = || Damage::Missing(format!("a private flow of {account}"));
        let read = |id| Ok((id, self.flow(id, rows)?.ok_or_else(missing)?));
        self.private_flows(tenant, account, rows)?
            .into_iter()
            .map(read)
            .collect()
    }

    /// Returns the private flows of an account that is being deleted. Checks that [`leave_flows`](Self::leave_flows) fits
    /// into the log: it writes the owners of each flow twice.
    pub(super) fn check_leaving(
        &self,
        scope: &Scope,
        deleted: &Resource,
        rows: &dyn Rows,
    ) -> Result<Vec<(FlowId, FlowRow)>, DecideError> {
        let Some(account) = account_in_journal(deleted) else {
            return Ok(Vec::new());
        };
        let flows = self.owned_flows(scope.tenant, &account, rows)?;
        let owners = flows.iter().flat_map(|(_, row)| &row.owners.accounts);
        if owners.map(String::len).sum::<usize>() > ENTRY_BYTES_MAX / 8 {
            let reason = "shares too many private flows to leave them at once: disable it, and remove it from the owners of some first";
            return Err(Rejection::invalid("name", reason).into());
        }
        Ok(flows)
    }

    /// Removes a deleted account from the owners of its private flows. Those that have no other owner stay private, so
    /// no account sees them until an administrator takes them over.
    pub(super) fn leave_flows(
        &mut self,
        scope: &Scope,
        deleted: &Resource,
        flows: Vec<(FlowId, FlowRow)>,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(account) = account_in_journal(deleted) else {
            return Ok(());
        };
        for (id, row) in flows {
            let mut owners = row.owners.clone();
            owners.accounts.retain(|owner| *owner != account);
            self.set_owners(scope, id, row, owners, request_id, rows)?;
        }
        Ok(())
    }

    /// Updates the index of private flows after a change of owners.
    pub(super) fn index_owners(
        &mut self,
        tenant: TenantId,
        id: FlowId,
        creator: &str,
        old: &FlowOwners,
        new: &FlowOwners,
    ) {
        let [old, new] = [old, new].map(|owners| {
            let accounts = owners.accounts.iter().filter(|_| owners.is_private);
            accounts.collect::<BTreeSet<_>>()
        });
        for account in old.difference(&new) {
            self.writes.delete(private_flow_key(tenant, account, id));
        }
        for account in new.difference(&old) {
            let key = private_flow_key(tenant, account, id);
            self.writes.put(key, private_flow_value(creator, account));
        }
    }

    pub(super) fn record_owners(
        &mut self,
        scope: &Scope,
        id: FlowId,
        owners: &FlowOwners,
        request_id: &str,
    ) {
        let accounts = owners.accounts.iter().map(String::as_str);
        let tenant = (!owners.is_private).then_some(TENANT);
        let nobody = (owners.is_private && owners.accounts.is_empty()).then_some("nobody");
        let all: Vec<&str> = accounts.chain(tenant).chain(nobody).collect();
        self.record(
            scope.tenant,
            id,
            NewRecord {
                request_id,
                detail: &all.join(", "),
                ..NewRecord::of(kind::FLOW_OWNERS_CHANGED, &scope.actor)
            },
        );
    }

    /// Returns when an account was created, or `None` if it does not exist. `name` is its name in the journal.
    pub(super) fn created_at(
        &self,
        tenant: TenantId,
        name: &str,
        rows: &dyn Rows,
    ) -> Result<Option<Timestamp>, Damage> {
        let Some(id) = crate::resource::account_id(name) else {
            return Ok(None);
        };
        let resources = Resources::new(tenant, &self.writes, rows);
        let stored = resources.stored(&id)?;
        Ok(stored.map(|account| account.created_at.as_ref().map(micros).unwrap_or_default()))
    }
}

/// Rejects a request that makes a flow private, if another account stays an owner that the request does not name. Everybody can
/// add themselves to a public flow, also a moment before this request.
fn require_named(scope: &Scope, owners: &FlowOwners, add: &[FlowOwner]) -> Result<(), Rejection> {
    let mut unnamed: BTreeSet<&str> = owners.accounts.iter().map(String::as_str).collect();
    unnamed.remove(&*scope.actor);
    for owner in add {
        if let Some(account) = account_of("add", owner)? {
            unnamed.remove(account.as_str());
        }
    }
    if unnamed.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "these owners would still see the private flow, and may have added themselves: {}. Add or remove each of them in the \
         same request",
        unnamed.into_iter().collect::<Vec<_>>().join(", ")
    );
    Err(Rejection::invalid("remove", reason))
}

/// Returns the value of an owner's row in the index of private flows. It tells whether this account has created the flow. Rows
/// of older releases do not, and count like flows that others share.
fn private_flow_value(creator: &str, owner: &str) -> Bytes {
    Bytes::from_static(if creator == owner { b"c" } else { b"" })
}

/// Returns the name of an owner in the journal, or `None` for the tenant. Rejects unknown types.
fn account_of(field: &str, owner: &FlowOwner) -> Result<Option<String>, Rejection> {
    if owner.r#type == TENANT {
        return Ok(None);
    }
    let account = account_name(&owner.r#type, &owner.name);
    account.map(Some).ok_or_else(|| {
        let reason = "the type must be user, service_account or tenant";
        Rejection::invalid(field, reason)
    })
}

/// Returns the bytes that tell whether two requests name the same owners.
pub(super) fn meaning(owners: &[FlowOwner]) -> Vec<u8> {
    let owners = owners.iter();
    owners
        .flat_map(FlowOwner::encode_length_delimited_to_vec)
        .collect()
}
