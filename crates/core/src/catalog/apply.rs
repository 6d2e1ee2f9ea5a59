//! `Apply` and `Delete`: creates flows, replaces their drafts and deletes flows.

use std::mem;

use bytes::Bytes;
use tidemill_flow as flow;
use tidemill_rows::{
    Hash, Stored as _,
    journal::{NewRecord, kind},
    table::{
        DeploymentRow, FlowDeletionRow, FlowOwners, FlowRow, deployment_key, flow_by_name_key,
        flow_deletion_key, flow_draft_key, flow_key, flow_source_key, flow_sources_prefix,
        flow_version_by_hash_prefix, flow_versions_prefix, owners_change_key,
    },
};
use tidemill_types::{FlowId, Scope, Timestamp, environment::qualified, flow::FlowDocument};

use super::{
    Catalog, FlowIn, fingerprint, owners::meaning, resource::check_revision, room::BYTES_OF_ROWS,
};
use crate::{
    DecideError, Rejection,
    command::{ApplyFlow, CatalogEffect, CatalogReply},
    owners::{CONTROL, Owned as _, check_running, require_in},
    write_buffer::{Damage, Rows},
};

impl Catalog {
    pub(super) fn apply(
        &mut self,
        mut command: ApplyFlow,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let tenant = command.scope.tenant;
        let hash = flow::content_hash(&command.document);
        let target = command.flow.map(|id| id.0).unwrap_or_default();
        let revision = command.expected_revision.to_be_bytes();
        let operation = if command.create_only {
            "create"
        } else {
            "apply"
        };
        let owners = meaning(&command.owners);
        let mut parts: Vec<&[u8]> = vec![&target[..], &revision, &hash, &owners];
        if !command.source.is_empty() {
            parts.push(command.source.as_bytes());
        }
        let fingerprint = fingerprint(operation, &parts);
        if let Some(reply) =
            self.repeated(&command.scope, &command.request_id, fingerprint, rows)?
        {
            return Ok(reply);
        }
        let mut draft = Draft::check(&command.document)?;
        draft.source = Bytes::from(mem::take(&mut command.source));
        let scope = &command.scope;
        let named = self.flow_by_name(tenant, &draft.name, rows)?;
        let found = match command.flow.or(named) {
            Some(id) => {
                // The id of a deployment stands for its flow.
                let found = self.flow_of(id, rows)?;
                Some((id, found.filter(|found| found.row.is_seen_by(scope))))
            }
            None => None,
        };
        let is_hidden = command.flow.is_none() && matches!(found, Some((_, None)));
        if let Some(other) = named.filter(|_| command.create_only || is_hidden) {
            return Err(self.name_taken(scope, draft.name, other, rows)?.into());
        }
        let reply = match found {
            None => {
                check_revision(command.expected_revision, 0)?;
                self.require_plain_name(tenant, &draft.name, rows)?;
                let owners = self.first_owners(scope, &command.owners, rows)?;
                let now = self.writes.now();
                let flow = FlowId::anywhere(now, command.partitions, command.entropy);
                let owners = (owners, !command.owners.is_empty());
                self.create(scope, flow, draft, owners, &command.request_id, rows)?;
                CatalogReply {
                    flow,
                    version: 0,
                    created: true,
                    changed: true,
                }
            }
            Some((id, None)) => return Err(Rejection::FlowNotFound(id.to_string()).into()),
            Some((
                _,
                Some(FlowIn {
                    flow: id, mut row, ..
                }),
            )) => {
                check_revision(command.expected_revision, row.revision)?;
                self.require_owners(scope, &row, &command.owners, rows)?;
                // An edit of a copy names its revision. The caller's own document keeps nothing of the earlier draft.
                if command.expected_revision == 0 {
                    row.limited_author.clear();
                }
                let request_id = &command.request_id;
                self.replace_draft(scope, id, row, draft, request_id, rows)?
            }
        };
        self.remember(&command.scope, &command.request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Creates a flow with its deployment in the environment `default`. `are_named` tells whether the caller has named the
    /// owners.
    pub(super) fn create(
        &mut self,
        scope: &Scope,
        id: FlowId,
        draft: Draft,
        (owners, are_named): (FlowOwners, bool),
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let now = self.writes.now();
        let Scope { tenant, actor, .. } = scope;
        let is_owner = owners.accounts.iter().any(|owner| **owner == **actor);
        let mut row = FlowRow {
            tenant: *tenant,
            name: draft.name,
            revision: 1,
            latest_version: 0,
            created_at: now,
            updated_at: now,
            owners,
            owners_at: now,
            deployments: Vec::new(),
            creator: if is_owner {
                actor.to_string()
            } else {
                String::new()
            },
            bytes: 0,
            limited_author: self.as_limited_author(scope, rows)?.unwrap_or_default(),
        };
        let size = BYTES_OF_ROWS + draft.json.len() + draft.source.len();
        self.resize_flow(scope, &mut row, [0, size], true, rows)?;
        let deployment = DeploymentRow {
            flow: id,
            tenant: *tenant,
            updated_at: now,
            ..DeploymentRow::default()
        };
        self.writes.put(
            flow_by_name_key(*tenant, &row.name),
            Bytes::copy_from_slice(&id.0),
        );
        self.writes.put(flow_draft_key(id), draft.json);
        if !draft.source.is_empty() {
            self.writes.put(flow_source_key(id, 0), draft.source);
        }
        self.put_flow(id, &row);
        self.writes.put(deployment_key(id), deployment.to_bytes());
        self.index_owners(
            *tenant,
            id,
            &row.creator,
            &FlowOwners::default(),
            &row.owners,
        );
        self.record(
            *tenant,
            id,
            NewRecord {
                request_id,
                payload_hash: Some(draft.hash),
                detail: &row.name,
                ..NewRecord::of(kind::FLOW_CREATED, actor)
            },
        );
        if are_named {
            self.record_owners(scope, id, &row.owners, request_id);
        }
        Ok(self.add_uses(id, rows)?)
    }

    /// Returns the rejection of a name that this flow has. Identifies the flow only if the caller sees it.
    pub(super) fn name_taken(
        &self,
        scope: &Scope,
        name: String,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<Rejection, Damage> {
        let row = self.flow(flow, rows)?;
        let is_seen = row.is_some_and(|row| row.is_seen_by(scope));
        let owner = is_seen.then_some(flow);
        Ok(Rejection::NameTaken { name, owner })
    }

    /// Replaces the draft of a flow, unless the new draft is the same.
    pub(super) fn replace_draft(
        &mut self,
        scope: &Scope,
        id: FlowId,
        mut row: FlowRow,
        draft: Draft,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let Draft {
            name,
            json,
            hash,
            source,
        } = draft;
        let named = self.flow_by_name(scope.tenant, &name, rows)?;
        if let Some(other) = named.filter(|other| *other != id) {
            return Err(self.name_taken(scope, name, other, rows)?.into());
        }
        // The draft belongs to the deployment in `default`, but the name to all.
        let (mut affected, mut known_at_home) = (vec![id], Vec::new());
        if row.name != name {
            self.require_plain_name(scope.tenant, &name, rows)?;
            self.require_unused_name(scope, id, &row, rows)?;
            affected = row.deployment_ids(id).collect();
            self.require_few_uses(&affected, rows)?;
            for id in &affected {
                // Webhooks find the flow by its new name at once.
                let deployment = self.deployment(*id, rows)?;
                if deployment.activation > 0 {
                    let state = (&*deployment.environment, deployment.status);
                    check_running(scope, state, "rename an active flow")?;
                    known_at_home.push(*id);
                }
            }
        }
        self.check_new_name(id, &row, &name, rows)?;
        let old = self.draft(id, rows)?;
        let is_same = old == json;
        let source_key = flow_source_key(id, 0);
        let known = self.writes.get(rows, &source_key)?;
        // Programs send JSON. If they change nothing, the author's comments stay.
        let keeps_source = if source.is_empty() {
            is_same || known.is_none()
        } else {
            known.as_ref() == Some(&source)
        };
        let changed = !is_same || !keeps_source;
        if changed {
            let earlier = self.limited_author_of_draft(id, &row, rows)?;
            let author = self.as_limited_author(scope, rows)?.or(earlier);
            row.limited_author = author.unwrap_or_default();
            let known = known.map_or(0, |known| known.len());
            let kept = if keeps_source { known } else { source.len() };
            self.resize_flow(
                scope,
                &mut row,
                [old.len() + known, json.len() + kept],
                false,
                rows,
            )?;
        }
        if !keeps_source {
            if source.is_empty() {
                self.writes.delete(source_key);
            } else {
                self.writes.put(source_key, source);
            }
        }
        if changed {
            if row.name != name {
                self.writes
                    .delete(flow_by_name_key(scope.tenant, &row.name));
                self.writes.put(
                    flow_by_name_key(scope.tenant, &name),
                    Bytes::copy_from_slice(&id.0),
                );
            }
            // Home partitions get the name together with the owners, whose revision orders these messages.
            row.owners.revision += u64::from(!known_at_home.is_empty());
            for id in known_at_home {
                self.notify_home(id);
            }
            row.name = name;
            row.revision += 1;
            row.updated_at = self.writes.now();
            self.update_all_uses(&affected, rows, |catalog| {
                catalog.writes.put(flow_draft_key(id), json);
                catalog.put_flow(id, &row);
            })?;
            self.record(
                scope.tenant,
                id,
                NewRecord {
                    request_id,
                    payload_hash: Some(hash),
                    number: row.revision,
                    ..NewRecord::of(kind::FLOW_MODIFIED, &scope.actor)
                },
            );
        }
        Ok(CatalogReply {
            flow: id,
            ..CatalogReply::changed(changed)
        })
    }

    pub(super) fn delete(
        &mut self,
        scope: &Scope,
        flow: &str,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let fingerprint = fingerprint("delete", &[flow.as_bytes()]);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let found = self.find(scope, flow, rows)?;
        let (id, is_whole) = (found.flow, found.environment.is_empty());
        if is_whole && flow.ends_with("@default") && !found.row.deployments.is_empty() {
            let reason = "cannot leave only the environment default: stop it there, or delete it in all without `@default`";
            return Err(Rejection::invalid("flow", reason).into());
        }
        let ids: Vec<FlowId> = match is_whole {
            true => found.row.deployment_ids(id).collect(),
            false => found.deployment_id().into_iter().collect(),
        };
        let mut deployments = Vec::new();
        for id in &ids {
            deployments.push((*id, self.deployment_to_delete(scope, &found, *id, rows)?));
        }
        if is_whole {
            self.require_unused_name(scope, id, &found.row, rows)?;
        }
        self.delete_settings(scope, &found, request_id, rows)?;
        let of_others = self.size_of_other_flows(&found.row, rows)?;
        self.update_all_uses(&ids, rows, |catalog| {
            for (id, deployment) in &deployments {
                catalog.delete_deployment(scope, &found.row.name, *id, deployment, request_id);
            }
            if is_whole {
                catalog.delete_flow(id, &found.row);
                catalog.put_size_of_flows(&found.row, of_others);
            } else {
                let mut row = found.row.clone();
                row.deployments.retain(|other| !ids.contains(&other.id));
                // A new deployment gets another id by it, even in the same moment.
                row.updated_at = catalog.writes.now().max(Timestamp(row.updated_at.0 + 1));
                catalog.put_flow(id, &row);
            }
        })?;
        let reply = CatalogReply {
            flow: id,
            ..CatalogReply::changed(true)
        };
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Returns a deployment of a flow, if the caller can delete it now.
    fn deployment_to_delete(
        &self,
        scope: &Scope,
        found: &FlowIn,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<DeploymentRow, DecideError> {
        let deployment = self.deployment(id, rows)?;
        if deployment.activation > 0 {
            // The deletion cancels the executions, and removes the states of the nodes.
            require_in(scope, CONTROL, &deployment.environment)?;
        }
        found.require_inactive(
            &deployment,
            "only an inactive flow can be deleted: stop it first",
        )?;
        // The executions remain. Their partition must know who sees them.
        if self.writes.get(rows, &owners_change_key(id))?.is_some() {
            let with = "changing its owners or its name";
            return Err(Rejection::FlowBusy { flow: id, with }.into());
        }
        Ok(deployment)
    }

    fn delete_deployment(
        &mut self,
        scope: &Scope,
        name: &str,
        id: FlowId,
        row: &DeploymentRow,
        request_id: &str,
    ) {
        self.writes.delete(deployment_key(id));
        if row.activation > 0 {
            // The flow has been started at least once, so its home partition has rows to delete.
            let deletion = FlowDeletionRow {
                tenant: scope.tenant,
            };
            self.writes.put(flow_deletion_key(id), deletion.to_bytes());
            self.effects.push(CatalogEffect::HandOver(id));
        }
        self.record(
            scope.tenant,
            id,
            NewRecord {
                request_id,
                detail: &qualified(name, &row.environment),
                ..NewRecord::of(kind::FLOW_DELETED, &scope.actor)
            },
        );
    }

    /// Deletes the rows that all environments share.
    fn delete_flow(&mut self, id: FlowId, row: &FlowRow) {
        self.index_owners(row.tenant, id, "", &row.owners, &FlowOwners::default());
        self.writes.delete(flow_by_name_key(row.tenant, &row.name));
        self.writes.delete(flow_draft_key(id));
        self.writes.delete(flow_key(id));
        self.writes.delete_prefix(flow_sources_prefix(id));
        self.writes.delete_prefix(flow_versions_prefix(id));
        self.writes.delete_prefix(flow_version_by_hash_prefix(id));
    }

    /// Completes the deletion of a flow, because its home partition now deletes the remaining rows.
    pub(super) fn forgotten(
        &mut self,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let key = flow_deletion_key(id);
        let changed = self.writes.get(rows, &key)?.is_some();
        if changed {
            self.writes.delete(key);
        }
        Ok(CatalogReply {
            flow: id,
            ..CatalogReply::changed(changed)
        })
    }
}

/// A valid flow document, ready to be stored.
pub(super) struct Draft {
    pub name: String,
    /// The document as canonical JSON.
    json: Bytes,
    hash: Hash,
    /// The document as its author wrote it. Empty if that was JSON.
    source: Bytes,
}

impl Draft {
    pub(super) fn check(document: &FlowDocument) -> Result<Self, Rejection> {
        let errors: Vec<_> = flow::validate(document)
            .into_iter()
            .filter(flow::Problem::is_error)
            .collect();
        if !errors.is_empty() {
            return Err(Rejection::InvalidDocument(errors));
        }
        let name = document.name.clone().filter(|name| !name.is_empty());
        let name =
            name.ok_or_else(|| Rejection::invalid("/name", "a flow needs a name to be stored"))?;
        Ok(Self {
            name,
            json: Bytes::from(flow::canonical_json(document)),
            hash: Hash(flow::content_hash(document)),
            source: Bytes::new(),
        })
    }
}
