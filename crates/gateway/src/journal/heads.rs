//! `GetHeads`: returns the number and the hash of the last journal record of each partition.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tidemill_core::Rows;
use tidemill_leader::{
    actor::{AskError, snapshot_of},
    checks::CheckResult,
    peer::{PeerCall, send},
    rows::{damaged, prefix_range, scan, stored},
};
use tidemill_node::config::JournalArchive;
use tidemill_proto::{
    convert::timestamp,
    peer::v1::{GetHeadRequest, GetHeadResponse},
    v1::{GetHeadsRequest, GetHeadsResponse, Head, JournalCut},
};
use tidemill_replica::Group;
use tidemill_rows::{
    Hash, Stored,
    journal::JournalEntry,
    key::{self, Table},
    table::{JournalCutRow, journal_cut_key},
};
use tidemill_steps::Node;
use tidemill_types::{PartitionId, Scope, TenantId};
use tonic::{Request, Status};

use super::{replicas, rows_of_all_tenants};
use crate::{Caller, GatewayState, Handle, SMALL_REQUEST_BYTES_MAX, health};

impl Handle for GetHeadsRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<GetHeadsResponse, Status> {
        let node = &caller.gateway.node;
        let is_wanted = |id: &u16| self.partition.is_none_or(|only| only == u32::from(*id));
        let (mut heads, mut absent, mut groups) = (Vec::new(), Vec::new(), Vec::new());
        for partition in (0..=node.partition_count())
            .filter(is_wanted)
            .map(PartitionId)
        {
            match replicas::own(node, partition) {
                Ok(Some(group)) => groups.push((partition, group)),
                Ok(None) => absent.push(partition),
                // The rows of a stopped partition may still be readable.
                Err(_) => heads.push(head(node, partition)?),
            }
        }
        // A replica may catch up during this wait, so its head is read afterwards.
        let lags = join_all(groups.iter().map(|(_, group)| health::lag(group))).await;
        let mut behind = Vec::new();
        for ((partition, group), lag) in groups.into_iter().zip(lags) {
            heads.push(head_of(&group)?);
            // A replica whose disk hangs may not know how much a new leader has committed.
            if lag.is_some() || node.replica.disk_hangs() {
                behind.push(u32::from(partition.0));
            }
        }
        if !self.own_replicas {
            let others = try_join_all(absent.iter().map(|id| head_elsewhere(node, *id))).await?;
            heads.extend(others.into_iter().filter_map(|answer| answer.head));
        }
        heads.sort_by_key(|head| head.partition);
        for cut in heads.iter_mut().filter_map(|head| head.cut.as_mut()) {
            cut.archive = archive_seen_by(node, caller.scope.tenant).unwrap_or_default();
        }
        let wanted = (0..=node.partition_count()).filter(is_wanted);
        let leaderless = wanted.filter(|id| replicas::leader(node, PartitionId(*id)).is_none());
        Ok(GetHeadsResponse {
            leaderless: leaderless.map(u32::from).collect(),
            behind,
            node_id: node.replica.node().0,
            heads,
            cluster: node.config.cluster_name.clone(),
            absent: absent.iter().map(|id| id.0.into()).collect(),
        })
    }
}

impl PeerCall<GatewayState> for GetHeadRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<GetHeadResponse> {
        let partition = replicas::named(&gateway.node, self.partition)?;
        let group = replicas::own(&gateway.node, partition)?;
        let rows = snapshot_of(&group.ok_or_else(replicas::not_open)?);
        Ok(GetHeadResponse {
            head: Some(head_in(&*rows, partition)?),
            archived_file: cut(&*rows, partition)?.file,
        })
    }
}

async fn head_elsewhere(node: &Node, partition: PartitionId) -> Result<GetHeadResponse, Status> {
    let request = GetHeadRequest {
        partition: partition.0.into(),
    };
    let ask = |channel| send(channel, Request::new(request));
    replicas::ask_others(node, partition, ask).await
}

/// Returns the name of a partition's last file in the archive, or an empty text. Asks another node if necessary.
pub async fn archived_file(node: &Node, partition: PartitionId) -> Result<String, Status> {
    if let Some(group) = node.replica.settled_group(partition) {
        return Ok(cut(&*snapshot_of(&group), partition)?.file);
    }
    Ok(head_elsewhere(node, partition).await?.archived_file)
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
        before_loss_seq: cut.before_loss,
        archived_seq: cut.archived,
        archived_hash: Bytes::copy_from_slice(&cut.archived_hash.0),
        archive: String::new(),
    }
}

/// Returns the end of a partition's journal, as this node has applied it.
pub fn head(node: &Node, partition: PartitionId) -> Result<Head, AskError> {
    let rows = rows_of_all_tenants(node, partition).ok_or_else(replicas::not_open)?;
    head_in(&*rows, partition)
}

/// Returns the end of the journal of a replica.
pub fn head_of(group: &Group) -> Result<Head, AskError> {
    head_in(&*snapshot_of(group), group.id())
}

fn head_in(rows: &dyn Rows, partition: PartitionId) -> Result<Head, AskError> {
    let mut head = Head {
        partition: partition.0.into(),
        seq: 0,
        hash: Bytes::copy_from_slice(&Hash::default().0),
        cut: None,
    };
    let cut = cut(rows, partition)?;
    head.cut = (cut != JournalCutRow::default()).then(|| wire(cut));
    let (from, to) = prefix_range(&key::prefix(partition, Table::Journal));
    if let Some((key, value)) = scan(rows, &from, &to, 1, true)?.pop() {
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
