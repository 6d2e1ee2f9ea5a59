//! `PrepareTrial`: checks whether the caller may run a draft, and makes its home partition know the flow.
//!
//! A trial runs what nobody has published, so it needs the same checks of connections as `Publish`.

use bytes::Bytes;
use tidemill_flow::{Builtin, python};
use tidemill_rows::{
    Stored as _,
    table::{deployment_key, owners_change_key},
};
use tidemill_types::flow::FlowNode;

use super::{Catalog, publish::parse_draft};
use crate::{
    DecideError, Rejection,
    command::{CatalogEffect, CatalogReply, PrepareTrial},
    owners::{CONTROL, require_in},
    write_buffer::Rows,
};

impl Catalog {
    pub(super) fn prepare_trial(
        &mut self,
        command: &PrepareTrial,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let scope = &command.scope;
        self.check_caller(scope, rows)?;
        let found = self.find(scope, &command.flow, rows)?;
        let (id, row) = (found.flow, &found.row);
        for permission in ["executions.start", CONTROL] {
            require_in(scope, permission, &found.environment)?;
        }
        // A single node runs without the conditions and approvals before it. That is as much as changing the flow.
        if !command.node.is_empty() && !scope.has("flows.write") {
            return Err(Rejection::PermissionMissing {
                actor: scope.actor.to_string(),
                what: "try a single node",
                permission: "flows.write",
            }
            .into());
        }
        self.require_not_archived(id, row, rows)?;
        let (expected, current) = (command.revision, row.revision);
        if expected != current {
            return Err(Rejection::RevisionMismatch { expected, current }.into());
        }
        let document = parse_draft(id, &self.draft(id, rows)?)?;
        let runs = |node: &FlowNode| command.node.is_empty() || command.node == node.id;
        self.check_connections(scope, &document, Some(&found.environment), runs, rows)?;
        let mut nodes = document.graph.nodes.iter().filter(|node| runs(node));
        self.check_code_at_agents(scope.tenant, nodes.clone(), &found.environment, rows)?;
        let calls_api = |node: &&FlowNode| {
            let has_connection = node.connection_name().is_some();
            Builtin::from_component(&node.component_id)
                .is_some_and(|own| own.calls_others(has_connection))
                || python::runs_code(node)
        };
        if !command.calls_apis
            && let Some(FlowNode { id, .. }) = nodes.find(calls_api)
        {
            let reason = format!(
                "must be true: this trial can send real requests to APIs, for example at the node {id:?}"
            );
            return Err(Rejection::invalid("call_apis", reason).into());
        }
        let (id, mut deployment) = self.deployment_or_new(&found, rows)?;
        let changed = deployment.activation == 0;
        if changed {
            // The flow was never started. From now on, its home partition gets changes of its owners, and hears if it is
            // deleted.
            deployment.activation = 1;
            self.add_deployment(scope, &found, id, "");
            self.update_uses(id, rows, |catalog| {
                catalog
                    .writes
                    .put(deployment_key(id), deployment.to_bytes())
            })?;
            self.writes.put(owners_change_key(id), Bytes::new());
            self.effects.push(CatalogEffect::HandOver(id));
        }
        Ok(CatalogReply {
            flow: id,
            ..CatalogReply::changed(changed)
        })
    }
}
