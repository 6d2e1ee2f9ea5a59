//! Compares the journal of a replica that returns with that of its leader, before it accepts any entry.
//!
//! If the other nodes went back to old copies meanwhile, their entries can have the same positions as those here. The
//! state machine would notice that too late: the log would already contain entries that it can never apply.
//!
//! The replica that returns can also have the higher term. Raft alone would elect it, and all others would have to stop. So
//! a voter makes the same comparison with a candidate.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tidemill_proto::peer::v1::{BatchChecksum, CompareJournalRequest};
use tidemill_rows::{
    Hash,
    journal::{JournalHead, journal_key},
};
use tidemill_types::NodeId;
use tokio::time::{sleep, timeout, timeout_at};
use tonic::{Code, Status};

use crate::{
    codec::log_id_to_wire,
    directory::Directory,
    group::Group,
    history::{self, Report},
    raft::{Command, LogId, Payload, Vote},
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
            term: 0,
        };
        let answer = Box::pin(ask(directory, node_of(leader.leader_id.voted_for), request));
        // Without an answer, the replica follows, because a majority may need it.
        if timeout_at(deadline, answer).await == Ok(true) {
            shared.sever(history::leader_lacks(own));
        }
    }
    shared.agrees_with(group.replica(), leader, report)
}

/// Returns whether a candidate whose log ends with `last` lacks an entry that is applied here, or has yet to show it.
///
/// Applied entries are committed, so a candidate without them cannot win within one history. This stops no replica: a
/// candidate of the same history can lack them too, if its last entries were never committed.
pub(super) async fn lacks_applied(
    directory: &Directory,
    group: &Group,
    candidate: NodeId,
    last: Option<LogId>,
) -> bool {
    let shared = group.shared();
    let (Some(last), Some((applied, own))) = (last, shared.applied_position()) else {
        return false;
    };
    let term = applied.committed_leader_id().term;
    // Raft itself rejects an earlier term. The same term is the usual case, which must not wait for a call.
    if last.committed_leader_id().term <= term {
        return false;
    }
    if last.index() > applied.index() {
        let request = CompareJournalRequest {
            group: group.id().0.into(),
            applied: applied.index(),
            seq: own.seq,
            hash: own.hash.0.to_vec().into(),
            batches: Vec::new(),
            term,
        };
        let answer = Box::pin(ask(directory, candidate, request));
        match timeout(directory.config().heartbeat, answer).await {
            Ok(true) => {}
            Ok(false) => return false,
            // The candidate asks again. If no other one wins meanwhile, the replica votes, because a majority may need it.
            // A replica that has stopped does not track whether there is a leader.
            Err(_) => return !shared.is_leaderless.load(Relaxed) && shared.fault().is_none(),
        }
    }
    // While the copies are compared, no candidate gets a vote, and the comparison reports why.
    if shared.is_leaderless.load(Relaxed) && !shared.awaits_copies() {
        shared.prevent_election(history::candidate_lacks(candidate.0, applied.index()));
    }
    true
}

/// Returns whether this replica and that of another node both have records that the other one lacks.
pub(crate) async fn journals_differ(
    directory: &Directory,
    group: &Group,
    node: NodeId,
) -> Result<bool, Status> {
    let Some(peer) = directory.peer(node) else {
        return Ok(false);
    };
    let mut client = directory.peers().link(node.0, &peer).client();
    let answer = match client.compare_journal(own_journal(group)).await {
        Ok(answer) => answer.into_inner(),
        // The node has an older release.
        Err(status) if status.code() == Code::Unimplemented => return Ok(false),
        Err(status) => return Err(status),
    };
    // Only the replica that has applied more can tell. If the one here is damaged, it must not hold up the other partitions.
    Ok(match answer.own {
        Some(other) if !answer.differs => differs(group, other).await.unwrap_or(false),
        _ => answer.differs,
    })
}

/// Returns a request that compares only the journal. Logs can also differ within one history, in entries that are not committed.
pub(super) fn own_journal(group: &Group) -> CompareJournalRequest {
    let position = group.shared().applied_position();
    let (applied, own) =
        position.map_or((0, JournalHead::default()), |(id, own)| (id.index(), own));
    CompareJournalRequest {
        group: group.id().0.into(),
        applied,
        seq: own.seq,
        hash: own.hash.0.to_vec().into(),
        batches: Vec::new(),
        term: 0,
    }
}

/// Asks a node whether the journals differ, until it answers.
async fn ask(directory: &Directory, node: NodeId, request: CompareJournalRequest) -> bool {
    loop {
        // The first messages after a start arrive before the catalog tells its members.
        if let Some(peer) = directory.peer(node) {
            let mut client = directory.peers().link(node.0, &peer).client();
            match client.compare_journal(request.clone()).await {
                Ok(answer) => return answer.get_ref().differs,
                // The node has an older release.
                Err(status) if status.code() == Code::Unimplemented => return false,
                Err(_) => {}
            }
        }
        sleep(PAUSE).await;
    }
}

/// Returns whether the caller's journal or log is certainly not the beginning of the one here.
pub(super) async fn differs(group: &Group, request: CompareJournalRequest) -> Result<bool, Status> {
    let hash = request.hash[..].try_into();
    let other = JournalHead {
        seq: request.seq,
        hash: Hash(hash.map_err(|_| Status::invalid_argument("a hash has 32 bytes"))?),
    };
    if request.term != 0 {
        let entries = group.log().after(request.applied.saturating_sub(1)).await;
        let first = entries.unwrap_or_default().first().map(|it| it.log_id);
        if first.is_some_and(|id| {
            id.index() == request.applied && id.committed_leader_id().term != request.term
        }) {
            return Ok(true);
        }
    }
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
    let scan = move || state.scan(&from, &to, 1, false);
    match group.shared().comparing.run(scan).await {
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
