//! Compares the journal of a replica that returns with that of its leader, before it accepts any entry.
//!
//! If the other nodes went back to old copies meanwhile, their entries can have the same positions as those here. The
//! state machine would notice that too late: the log would already contain entries that it can never apply.

use tidemill_proto::peer::v1::CompareJournalRequest;
use tidemill_rows::{
    Hash,
    journal::{JournalHead, journal_key},
};
use tokio::time::timeout_at;
use tonic::Status;

use crate::{
    directory::Directory,
    group::Group,
    history::{self, Report},
    platform::run_blocking,
    raft::Vote,
    replica_id::node_of,
};

/// Returns whether the replica may accept a message of this leader. Stops it if their histories differ.
pub(super) async fn agrees(
    directory: &Directory,
    group: &Group,
    leader: &Vote,
    report: &Report,
) -> bool {
    let shared = group.shared();
    let node = node_of(leader.leader_id.voted_for);
    if let Some((applied, own, deadline)) = shared.journal_to_compare(leader, report)
        && let Some(peer) = directory.peer(node)
    {
        let request = CompareJournalRequest {
            group: group.id().0.into(),
            applied,
            seq: own.seq,
            hash: own.hash.0.to_vec().into(),
        };
        let mut client = directory.peers().link(node.0, &peer).client();
        // Without an answer, the replica follows: older releases give none, and a majority may need it.
        if let Ok(Ok(answer)) =
            timeout_at(deadline, Box::pin(client.compare_journal(request))).await
            && answer.get_ref().differs
        {
            shared.sever(history::leader_lacks(own));
        }
    }
    shared.agrees_with(group.replica(), leader, report)
}

/// Returns whether the caller's journal is certainly not the beginning of the one here.
pub(super) async fn differs(group: &Group, request: CompareJournalRequest) -> Result<bool, Status> {
    let hash = request.hash[..].try_into();
    let other = JournalHead {
        seq: request.seq,
        hash: Hash(hash.map_err(|_| Status::invalid_argument("a hash has 32 bytes"))?),
    };
    // This node may have restarted since its message.
    if group.applied() < request.applied {
        return Ok(false);
    }
    let state = group.state();
    let [from, to] = [other.seq, u64::MAX].map(|seq| journal_key(group.id(), seq));
    match run_blocking(move || state.scan(&from, &to, 1, false)).await {
        Ok(Ok(mut first)) => Ok(!history::continues(other, first.pop())),
        _ => Err(Status::unavailable("the journal cannot be read")),
    }
}
