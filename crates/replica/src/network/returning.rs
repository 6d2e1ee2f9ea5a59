//! Compares the journal of a replica that returns with that of its leader, before it accepts any entry.
//!
//! If the other nodes went back to old copies meanwhile, their entries can have the same positions as those here. The
//! state machine would notice that too late: the log would already contain entries that it can never apply.

use std::time::Duration;

use tidemill_proto::peer::v1::{BatchChecksum, CompareJournalRequest};
use tidemill_rows::{
    Hash,
    journal::{JournalHead, journal_key},
};
use tidemill_types::NodeId;
use tokio::time::{sleep, timeout_at};
use tonic::{Code, Status};

use crate::{
    codec::log_id_to_wire,
    directory::Directory,
    group::Group,
    history::{self, Report},
    platform::run_blocking,
    raft::{Command, Payload, Vote},
    replica_id::node_of,
};

const PAUSE: Duration = Duration::from_millis(20);

/// Returns whether the replica may accept a message of this leader. Stops it if their histories differ.
pub(super) async fn agrees(
    directory: &Directory,
    group: &Group,
    leader: &Vote,
    report: &Report,
) -> bool {
    let shared = group.shared();
    if let Some((applied, own, deadline)) = shared.journal_to_compare(leader, report) {
        let request = CompareJournalRequest {
            group: group.id().0.into(),
            applied,
            seq: own.seq,
            hash: own.hash.0.to_vec().into(),
            batches: batches_after(group, applied).await,
        };
        let answer = Box::pin(ask(directory, node_of(leader.leader_id.voted_for), request));
        // Without an answer, the replica follows, because a majority may need it.
        if timeout_at(deadline, answer).await == Ok(true) {
            shared.sever(history::leader_lacks(own));
        }
    }
    shared.agrees_with(group.replica(), leader, report)
}

/// Asks the leader whether the journals differ, until it answers.
async fn ask(directory: &Directory, leader: NodeId, request: CompareJournalRequest) -> bool {
    loop {
        // The first messages after a start arrive before the catalog tells its members.
        if let Some(peer) = directory.peer(leader) {
            let mut client = directory.peers().link(leader.0, &peer).client();
            match client.compare_journal(request.clone()).await {
                Ok(answer) => return answer.get_ref().differs,
                // The leader has an older release.
                Err(status) if status.code() == Code::Unimplemented => return false,
                Err(_) => {}
            }
        }
        sleep(PAUSE).await;
    }
}

/// Returns whether the caller's journal is certainly not the beginning of the one here.
pub(super) async fn differs(group: &Group, request: CompareJournalRequest) -> Result<bool, Status> {
    let hash = request.hash[..].try_into();
    let other = JournalHead {
        seq: request.seq,
        hash: Hash(hash.map_err(|_| Status::invalid_argument("a hash has 32 bytes"))?),
    };
    if !request.batches.is_empty() {
        for own in batches_after(group, request.applied).await {
            if request
                .batches
                .iter()
                .any(|other| other.id == own.id && other.crc32c != own.crc32c)
            {
                return Ok(true);
            }
        }
    }
    // This node may have restarted since its message.
    if other.seq == 0 || group.applied() < request.applied {
        return Ok(false);
    }
    let state = group.state();
    let [from, to] = [other.seq, u64::MAX].map(|seq| journal_key(group.id(), seq));
    match run_blocking(move || state.scan(&from, &to, 1, false)).await {
        Ok(Ok(mut first)) => Ok(!history::continues(other, first.pop())),
        _ => Err(Status::unavailable("the journal cannot be read")),
    }
}

/// Returns the checksums of the next batches in the log, or none if they are purged.
async fn batches_after(group: &Group, index: u64) -> Vec<BatchChecksum> {
    let entries = group.log().after(index).await.unwrap_or_default();
    let batches = entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Normal(Command::Batch(bytes)) => Some(BatchChecksum {
            id: Some(log_id_to_wire(entry.log_id)),
            crc32c: crc32c::crc32c(bytes),
        }),
        _ => None,
    });
    batches.collect()
}
