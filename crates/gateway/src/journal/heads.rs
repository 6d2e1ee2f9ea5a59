//! `GetHeads`: returns the number and the hash of the last journal record of each partition.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_core::Rows;
use tidemill_leader::{
    actor::AskError,
    rows::{damaged, prefix_range, scan, stored},
};
use tidemill_node::config::JournalArchive;
use tidemill_proto::{
    convert::timestamp,
    v1::{GetHeadsRequest, GetHeadsResponse, Head, JournalCut},
};
use tidemill_rows::{
    Hash, Stored,
    journal::JournalEntry,
    key::{self, Table},
    table::{JournalCutRow, journal_cut_key},
};
use tidemill_steps::Node;
use tidemill_types::{PartitionId, TenantId};
use tonic::Status;

use super::rows;
use crate::{Caller, GatewayState, Handle, SMALL_REQUEST_BYTES_MAX};

impl Handle for GetHeadsRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<GetHeadsResponse, Status> {
        let node = &caller.gateway.node;
        let heads =
            (0..=node.partition_count()).map(|partition| head(node, PartitionId(partition)));
        let mut heads = heads.collect::<Result<Vec<_>, _>>()?;
        for cut in heads.iter_mut().filter_map(|head| head.cut.as_mut()) {
            cut.archive = archive_seen_by(node, caller.scope.tenant).unwrap_or_default();
        }
        Ok(GetHeadsResponse {
            node_id: node.replica.node().0,
            heads,
            cluster: node.config.cluster_name.clone(),
        })
    }
}

/// Returns the place of the archive if these callers may know it. The archive has the records of all tenants, so only
/// the operators of the cluster can read it.
pub(super) fn archive_seen_by(node: &Node, tenant: TenantId) -> Option<String> {
    match &node.config.journal.archive {
        JournalArchive::At(place) if tenant == TenantId::DEFAULT => Some(place.clone()),
        _ => None,
    }
}

/// Reads where a journal begins.
pub fn cut(rows: &dyn Rows, partition: PartitionId) -> Result<JournalCutRow, AskError> {
    let row = stored(rows, &journal_cut_key(partition))?;
    Ok(row.unwrap_or_default())
}

fn wire(cut: JournalCutRow) -> JournalCut {
    JournalCut {
        removed_seq: cut.removed,
        removed_hash: Bytes::copy_from_slice(&cut.removed_hash.0),
        removed_at: (cut.removed > 0).then(|| timestamp(cut.removed_at)),
        lost_seq: cut.lost,
        archived_seq: cut.archived,
        archived_hash: Bytes::copy_from_slice(&cut.archived_hash.0),
        archive: String::new(),
    }
}

/// Returns the end of a partition's journal, as this node has applied it.
pub fn head(node: &Node, partition: PartitionId) -> Result<Head, AskError> {
    let mut head = Head {
        partition: partition.0.into(),
        seq: 0,
        hash: Bytes::copy_from_slice(&Hash::default().0),
        cut: None,
    };
    let Some(rows) = rows(node, partition) else {
        return Ok(head);
    };
    let cut = cut(&*rows, partition)?;
    head.cut = (cut != JournalCutRow::default()).then(|| wire(cut));
    let (from, to) = prefix_range(&key::prefix(partition, Table::Journal));
    if let Some((key, value)) = scan(&*rows, &from, &to, 1, true)?.pop() {
        let seq = key
            .get(key::PREFIX_LEN..)
            .and_then(|seq| seq.try_into().ok());
        let seq = seq.ok_or_else(|| damaged("a key of the journal is damaged"))?;
        head.seq = u64::from_be_bytes(seq);
        let entry = JournalEntry::from_bytes(value).map_err(damaged)?;
        head.hash = Bytes::copy_from_slice(&entry.hash.0);
    }
    Ok(head)
}
