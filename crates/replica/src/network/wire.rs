//! Converts openraft's requests and answers to and from protobuf messages.

use openraft::{
    alias::VoteOf,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tidemill_proto::peer::v1::{
    self as peer, append_response::Result as Appended, transfer_leader_response::Result as Transfer,
};
use tidemill_types::PartitionId;

use crate::{
    codec::{
        CodecError, acknowledged_from_wire, acknowledged_to_wire, entry_from_wire, entry_to_wire,
        log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire,
    },
    history::Report,
    raft::{LogId, Types},
};

/// Encodes an append request, with what the leader reports about its data.
pub(super) fn append_to_wire(
    request: AppendEntriesRequest<Types>,
    report: Report,
) -> peer::AppendRequest {
    peer::AppendRequest {
        vote: Some(vote_to_wire(&request.vote)),
        prev: request.prev_log_id.map(log_id_to_wire),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
        commit: request.leader_commit.map(log_id_to_wire),
        last: report.last,
        applied: report.applied,
        journal: report.journal,
        acknowledged: acknowledged_to_wire(report.acknowledged),
        process: report.process,
    }
}

/// Returns what the leader reports about its data in an append request.
pub(super) fn report_from_wire(request: &peer::AppendRequest) -> Report {
    // The other entries of a term cannot contradict the applied ones if its first one does not.
    let terms = request.entries.chunk_by(|one, next| one.term == next.term);
    let firsts = terms.map(|entries| {
        Some(peer::LogId {
            term: entries[0].term,
            index: entries[0].index,
        })
    });
    Report {
        last: request.last,
        applied: request.applied,
        journal: request.journal,
        acknowledged: acknowledged_from_wire(&request.acknowledged),
        named: [request.prev, request.commit]
            .into_iter()
            .chain(firsts)
            .flatten()
            .map(log_id_from_wire)
            .collect(),
        process: request.process,
    }
}

pub(super) fn append_from_wire(
    request: peer::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, CodecError> {
    let entries = request.entries.into_iter().map(entry_from_wire);
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(request.vote)?,
        prev_log_id: request.prev.map(log_id_from_wire),
        entries: entries.collect::<Result<_, _>>()?,
        leader_commit: request.commit.map(log_id_from_wire),
    })
}

fn matching_to_wire(log_id: Option<LogId>) -> peer::Matching {
    peer::Matching {
        log_id: log_id.map(log_id_to_wire),
    }
}

pub(super) fn appended_to_wire(result: AppendResult<Types>) -> peer::AppendResponse {
    peer::AppendResponse {
        result: Some(match result {
            Ok(log_id) => Appended::Matching(matching_to_wire(log_id)),
            // Without the hint, the leader only needs a few more messages to find the common entries.
            Err(AppendError::Conflict { log_id, hint: _ }) => {
                Appended::Conflict(log_id_to_wire(log_id))
            }
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote_to_wire(&vote)),
        }),
    }
}

pub(super) fn appended_from_wire(
    response: peer::AppendResponse,
) -> Result<AppendResult<Types>, CodecError> {
    Ok(
        match response
            .result
            .ok_or(CodecError::Malformed("append response"))?
        {
            Appended::Matching(matching) => Ok(matching.log_id.map(log_id_from_wire)),
            Appended::Conflict(log_id) => Err(AppendError::Conflict {
                log_id: log_id_from_wire(log_id),
                hint: None,
            }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote))?)),
        },
    )
}

/// Encodes a request for a vote. `acknowledged` is how much of the log the receiver has acknowledged, as far as this node
/// knows.
pub(super) fn vote_request_to_wire(
    group: PartitionId,
    request: VoteRequest<Types>,
    pre_vote: bool,
    acknowledged: u64,
) -> peer::VoteRequest {
    peer::VoteRequest {
        group: group.0.into(),
        vote: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.map(log_id_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        pre_vote,
        acknowledged,
        ..Default::default()
    }
}

/// Decodes a request for a vote. `own` is the present vote of the receiver.
pub(super) fn vote_request_from_wire(
    request: &peer::VoteRequest,
    own: VoteOf<Types>,
) -> Result<VoteRequest<Types>, CodecError> {
    let mut vote = VoteRequest::<Types>::new(
        vote_from_wire(request.vote)?,
        request.last.map(log_id_from_wire),
    );
    // A successor asks for the term after that of its leader, and each term has one leader. A late request of an earlier
    // transfer must not end the lease of another leader.
    let is_next = own.leader_id.term.checked_add(1) == Some(vote.vote.leader_id.term);
    vote.leadership_transfer_from =
        (request.leadership_transfer && own.committed && is_next).then_some(own);
    Ok(vote)
}

pub(super) fn vote_response_to_wire(response: &VoteResponse<Types>) -> peer::VoteResponse {
    peer::VoteResponse {
        vote: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.map(log_id_to_wire),
    }
}

pub(super) fn vote_response_from_wire(
    response: peer::VoteResponse,
) -> Result<VoteResponse<Types>, CodecError> {
    let vote: VoteOf<Types> = vote_from_wire(response.vote)?;
    Ok(VoteResponse::new(
        vote,
        response.last.map(log_id_from_wire),
        response.granted,
    ))
}

pub(super) fn transfer_to_wire(
    group: PartitionId,
    request: &TransferLeaderRequest<Types>,
) -> peer::TransferLeaderRequest {
    peer::TransferLeaderRequest {
        group: group.0.into(),
        from: Some(vote_to_wire(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().copied().map(log_id_to_wire),
        ..Default::default()
    }
}

pub(super) fn transfer_from_wire(
    request: peer::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Types>, CodecError> {
    Ok(TransferLeaderRequest::new(
        vote_from_wire(request.from)?,
        request.to,
        request.last.map(log_id_from_wire),
    ))
}

pub(super) fn transferred_to_wire(
    response: TransferLeaderResponse<Types>,
) -> peer::TransferLeaderResponse {
    peer::TransferLeaderResponse {
        result: Some(match response {
            Ok(()) => Transfer::Accepted(true),
            Err(TransferLeaderError::VoteChanged { actual, .. }) => {
                Transfer::VoteChanged(vote_to_wire(&actual))
            }
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
                Transfer::NotFlushed(matching_to_wire(actual))
            }
        }),
    }
}

/// Decodes the answer to a transfer request. `expected_vote` and `expected_log` are the values from that request.
pub(super) fn transferred_from_wire(
    response: peer::TransferLeaderResponse,
    expected_vote: VoteOf<Types>,
    expected_log: Option<LogId>,
) -> Result<TransferLeaderResponse<Types>, CodecError> {
    Ok(
        match response
            .result
            .ok_or(CodecError::Malformed("transfer response"))?
        {
            Transfer::Accepted(_) => Ok(()),
            Transfer::VoteChanged(vote) => Err(TransferLeaderError::VoteChanged {
                expected: expected_vote,
                actual: vote_from_wire(Some(vote))?,
            }),
            Transfer::NotFlushed(matching) => Err(TransferLeaderError::LogNotFlushed {
                expected: expected_log,
                actual: matching.log_id.map(log_id_from_wire),
            }),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Vote;

    #[test]
    fn transfer_counts_only_for_the_leader_of_the_term_before() {
        let leader = Vote::new_committed(4, 1);
        let mut request = VoteRequest::new(Vote::new(5, 2), None);
        request.leadership_transfer_from = Some(leader);
        let request = vote_request_to_wire(PartitionId(1), request, false, 0);
        for (own, expected) in [
            (leader, Some(leader)),
            (Vote::new(4, 3), None),
            (Vote::new_committed(3, 3), None),
            (Vote::new_committed(5, 3), None),
        ] {
            let decoded = vote_request_from_wire(&request, own).expect("valid");
            assert_eq!(decoded.leadership_transfer_from, expected, "{own}");
        }
    }
}
