//! `Publish`: stores the draft as an immutable version. Publishing the same content again returns the same version.

use bytes::Bytes;
use tidemill_flow as flow;
use tidemill_rows::{
    Hash, Stored,
    journal::{NewRecord, kind},
    table::{FlowRow, FlowVersionRow, flow_source_key, flow_version_by_hash_key, flow_version_key},
};
use tidemill_types::{FlowId, Scope, flow::FlowDocument};

use super::{Catalog, fingerprint, resource::check_revision, room::BYTES_OF_ROWS};
use crate::{
    DecideError, Rejection,
    command::CatalogReply,
    write_buffer::{Damage, Rows},
};

impl Catalog {
    pub(super) fn publish(
        &mut self,
        scope: &Scope,
        flow: &str,
        expected_revision: u64,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let fingerprint = fingerprint("publish", &[flow.as_bytes()]);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let found = self.find(scope, flow, rows)?;
        check_revision(expected_revision, found.row.revision)?;
        if expected_revision == 0 {
            self.check_unnamed_draft(scope, &found, rows)?;
        }
        let reply = self.publish_draft(scope, found.flow, found.row, request_id, rows)?;
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Publishes the draft of a flow that the caller sees.
    pub(super) fn publish_draft(
        &mut self,
        scope: &Scope,
        id: FlowId,
        mut row: FlowRow,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        self.require_not_archived(id, &row, rows)?;
        let draft = self.draft(id, rows)?;
        let document = parse_draft(id, &draft)?;
        let mut problems = flow::validate(&document);
        problems.retain(flow::Problem::is_error);
        if !problems.is_empty() {
            return Err(Rejection::InvalidDocument(problems).into());
        }
        self.check_connections(scope, &document, None, |_| true, rows)?;
        let hash = Hash(flow::content_hash(&document));
        let by_hash = flow_version_by_hash_key(id, hash);
        let known = self.writes.get(rows, &by_hash)?;
        let (version, created) = match known.as_deref().map(<[u8; 4]>::try_from) {
            Some(Ok(version)) => (u32::from_be_bytes(version), false),
            Some(Err(_)) => {
                return Err(
                    Damage::Missing(format!("the version of {id} with hash {hash}")).into(),
                );
            }
            None => {
                let source = self.writes.get(rows, &flow_source_key(id, 0))?;
                let size = BYTES_OF_ROWS + draft.len() + source.as_ref().map_or(0, Bytes::len);
                self.resize_flow(scope, &mut row, [0, size], false, rows)?;
                row.latest_version += 1;
                row.updated_at = self.writes.now();
                let version = FlowVersionRow {
                    document: draft,
                    content_hash: hash,
                    published_at: self.writes.now(),
                    limited_author: row.limited_author.clone(),
                };
                self.writes
                    .put(flow_version_key(id, row.latest_version), version.to_bytes());
                if let Some(source) = source {
                    self.writes
                        .put(flow_source_key(id, row.latest_version), source);
                }
                self.writes.put(
                    by_hash,
                    Bytes::copy_from_slice(&row.latest_version.to_be_bytes()),
                );
                self.put_flow(id, &row);
                let number = row.latest_version;
                self.record(
                    scope.tenant,
                    id,
                    NewRecord {
                        request_id,
                        version: number,
                        payload_hash: Some(hash),
                        ..NewRecord::of(kind::FLOW_PUBLISHED, &scope.actor)
                    },
                );
                (row.latest_version, true)
            }
        };
        Ok(CatalogReply {
            flow: id,
            version,
            created,
            changed: created,
        })
    }
}

/// Returns the draft of a flow as a document. It was valid when it was applied, but a newer release may check more.
pub(super) fn parse_draft(id: FlowId, draft: &[u8]) -> Result<FlowDocument, DecideError> {
    let document = serde_json::from_slice(draft)
        .map_err(|e| Damage::Missing(format!("the draft of {id}: {e}")))?;
    Ok(flow::parse_value(&document).map_err(Rejection::InvalidDocument)?)
}
