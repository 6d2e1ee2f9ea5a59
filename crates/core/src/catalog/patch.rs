//! `Patch`: changes some keys in the draft of an inactive flow, and its owners.
//!
//! The client sends only the changes, and the catalog merges them into the draft. So a repeated request has the same
//! content as the first one, and the catalog recognises it although the draft has changed.

use serde_json::{Map, Value};
use tidemill_flow as flow;
use tidemill_types::flow::FlowDocument;

use super::{Catalog, apply::Draft, fingerprint, owners::meaning};
use crate::{
    DecideError, Rejection,
    command::{CatalogReply, PatchFlow},
    write_buffer::{Damage, Rows},
};

impl Catalog {
    pub(super) fn patch(
        &mut self,
        command: PatchFlow,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let PatchFlow {
            scope,
            flow,
            changes,
            owners,
            request_id,
        } = command;
        let given = meaning(&owners);
        let mut parts: Vec<&[u8]> = vec![flow.as_bytes(), &changes];
        if !owners.is_empty() {
            parts.push(&given);
        }
        let fingerprint = fingerprint("patch", &parts);
        if let Some(reply) = self.repeated(&scope, &request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let found = self.find(&scope, &flow, rows)?;
        let needed = "only an inactive flow can be patched: stop it first";
        found.require_inactive(&self.deployment(found.flow, rows)?, needed)?;
        let (id, row) = (found.flow, found.row);
        let draft = serde_json::from_slice(&self.draft(id, rows)?)
            .map_err(|e| Damage::Missing(format!("the draft of {id}: {e}")))?;
        let draft = Draft::check(&merge(draft, &changes)?)?;
        // Checked first, so that a rejected request changes nothing.
        let owners = match owners.as_slice() {
            [] => None,
            given => Some(self.replaced_owners(&scope, (id, &row), given, rows)?),
        };
        // Compared first, because a new name changes the revision of the owners.
        let owners = owners.filter(|owners| *owners != row.owners);
        let mut reply = self.replace_draft(&scope, id, row, draft, &request_id, rows)?;
        if let (Some(owners), Some(row)) = (owners, self.flow(id, rows)?) {
            self.set_owners(&scope, id, row, owners, &request_id, rows)?;
            reply.changed = true;
        }
        self.remember(&scope, &request_id, fingerprint, &reply);
        Ok(reply)
    }
}

fn merge(mut draft: Map<String, Value>, changes: &[u8]) -> Result<FlowDocument, Rejection> {
    let changes: Map<String, Value> = serde_json::from_slice(changes).map_err(|error| {
        Rejection::invalid("changes", format!("must be a JSON object: {error}"))
    })?;
    for (key, value) in changes {
        if value.is_null() {
            draft.remove(&key);
        } else {
            draft.insert(key, value);
        }
    }
    flow::parse_value(&Value::Object(draft)).map_err(Rejection::InvalidDocument)
}
