//! Converts openraft's types to and from network messages, log entries and the replica's own rows.
//!
//! Format of a log entry: format (1 byte, always 1) | kind (1 byte) | term | index (both varints) | body. The store
//! adds its own checksums.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::{EntryPayload, entry::RaftEntry};
use prost::Message;
use thiserror::Error;
use tidemill_proto::peer::v1 as peer;
use tidemill_types::DirectoryId;

use crate::{
    acknowledged::Indexes,
    history::Led,
    plan::Plan,
    raft::{Command, Entry, LogId, Membership, Payload, Peer, StoredMembership, Vote, log_id},
};

const FORMAT: u8 = 1;
const KIND_BLANK: u8 = 0;
const KIND_MEMBERSHIP: u8 = 1;
const KIND_EPOCH_START: u8 = 2;
const KIND_BATCH: u8 = 3;
const KIND_PLAN: u8 = 4;
const HEADER_LEN_MAX: usize = 2 + 2 * 10;

/// Why data could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum CodecError {
    #[error("log entry format {0} is not known to this version")]
    Format(u8),
    #[error("log entry kind {0} is not known to this version")]
    Kind(u8),
    #[error("{0} is malformed")]
    Malformed(&'static str),
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

fn malformed(what: &'static str) -> CodecError {
    CodecError::Malformed(what)
}

/// Encodes a log entry. This copies a batch once, because its log id must directly precede it in memory.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    let (kind, body) = match &entry.payload {
        EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
        EntryPayload::Membership(membership) => (
            KIND_MEMBERSHIP,
            membership_to_wire(membership).encode_to_vec().into(),
        ),
        EntryPayload::Normal(Command::EpochStart) => (KIND_EPOCH_START, Bytes::new()),
        EntryPayload::Normal(Command::Batch(bytes)) => (KIND_BATCH, bytes.clone()),
        EntryPayload::Normal(Command::Plan(bytes)) => (KIND_PLAN, bytes.clone()),
    };
    let mut out = BytesMut::with_capacity(HEADER_LEN_MAX + body.len());
    out.put_u8(FORMAT);
    out.put_u8(kind);
    prost::encoding::encode_varint(entry.log_id.committed_leader_id().term, &mut out);
    prost::encoding::encode_varint(entry.log_id.index(), &mut out);
    out.put_slice(&body);
    out.freeze()
}

/// Decodes a log entry. A batch shares the memory of `bytes`.
pub(crate) fn decode_entry(mut bytes: Bytes) -> Result<Entry, CodecError> {
    const WHAT: &str = "log entry";
    if bytes.remaining() < 2 {
        return Err(malformed(WHAT));
    }
    let format = bytes.get_u8();
    if format != FORMAT {
        return Err(CodecError::Format(format));
    }
    let kind = bytes.get_u8();
    let mut number = || prost::encoding::decode_varint(&mut bytes).map_err(|_| malformed(WHAT));
    let id = log_id(number()?, number()?);
    let payload = match kind {
        KIND_BLANK => Payload::Blank,
        KIND_MEMBERSHIP => {
            let membership =
                peer::Membership::decode(bytes).map_err(|_| malformed("membership"))?;
            Payload::Membership(membership_from_wire(membership)?)
        }
        KIND_EPOCH_START => Payload::Normal(Command::EpochStart),
        KIND_BATCH => Payload::Normal(Command::Batch(bytes)),
        KIND_PLAN => Payload::Normal(Command::Plan(bytes)),
        kind => return Err(CodecError::Kind(kind)),
    };
    Ok(Entry::new(id, payload))
}

pub(crate) fn log_id_to_wire(id: LogId) -> peer::LogId {
    peer::LogId {
        term: id.committed_leader_id().term,
        index: id.index(),
    }
}

pub(crate) fn log_id_from_wire(id: peer::LogId) -> LogId {
    log_id(id.term, id.index)
}

pub(crate) fn encode_log_id(id: LogId) -> Bytes {
    log_id_to_wire(id).encode_to_vec().into()
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<LogId, CodecError> {
    let id = peer::LogId::decode(bytes).map_err(|_| malformed("log id"))?;
    Ok(log_id_from_wire(id))
}

pub(crate) fn acknowledged_to_wire(acknowledged: Indexes) -> Vec<peer::Acknowledged> {
    let members = acknowledged.into_iter();
    members
        .map(|(node, index)| peer::Acknowledged { node, index })
        .collect()
}

pub(crate) fn acknowledged_from_wire(acknowledged: &[peer::Acknowledged]) -> Indexes {
    let members = acknowledged.iter();
    members.map(|member| (member.node, member.index)).collect()
}

/// Encodes the committed position as the log stores it, together with what the members have acknowledged.
pub(crate) fn encode_committed(id: LogId, acknowledged: Indexes, led: Led) -> Bytes {
    let committed = peer::Committed {
        term: id.committed_leader_id().term,
        index: id.index(),
        acknowledged: acknowledged_to_wire(acknowledged),
        led_term: led.term,
        led_by: led.by,
    };
    committed.encode_to_vec().into()
}

pub(crate) fn decode_committed(bytes: &[u8]) -> Result<(LogId, Indexes, Led), CodecError> {
    let committed = peer::Committed::decode(bytes).map_err(|_| malformed("committed position"))?;
    Ok((
        log_id(committed.term, committed.index),
        acknowledged_from_wire(&committed.acknowledged),
        Led {
            term: committed.led_term,
            by: committed.led_by,
        },
    ))
}

pub(crate) fn vote_to_wire(vote: &Vote) -> peer::Vote {
    peer::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_wire(vote: Option<peer::Vote>) -> Result<Vote, CodecError> {
    let vote = vote.ok_or(malformed("vote"))?;
    Ok(if vote.committed {
        Vote::new_committed(vote.term, vote.node)
    } else {
        Vote::new(vote.term, vote.node)
    })
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    vote_to_wire(vote).encode_to_vec().into()
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, CodecError> {
    vote_from_wire(Some(
        peer::Vote::decode(bytes).map_err(|_| malformed("vote"))?,
    ))
}

pub(crate) fn node_to_wire(id: u64, node: &Peer) -> peer::Node {
    peer::Node {
        id,
        peer: node.peer.clone(),
        grpc: node.grpc.clone(),
        http: node.http.clone(),
        partitions: node.partitions.into(),
        directory: node.directory.0,
        removed: node.removed.clone(),
        level: node.level,
        origin: node.origin.0,
        placement: node.placement,
    }
}

pub(crate) fn node_from_wire(node: peer::Node) -> Result<(u64, Peer), CodecError> {
    let partitions = u16::try_from(node.partitions).map_err(|_| malformed("partitions"))?;
    Ok((
        node.id,
        Peer {
            peer: node.peer,
            grpc: node.grpc,
            http: node.http,
            directory: DirectoryId(node.directory),
            partitions,
            removed: node.removed,
            level: node.level,
            origin: DirectoryId(node.origin),
            placement: node.placement,
        },
    ))
}

pub(crate) fn membership_to_wire(membership: &Membership) -> peer::Membership {
    peer::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|config| peer::Voters {
                nodes: config.iter().copied().collect(),
            })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| node_to_wire(*id, node))
            .collect(),
    }
}

pub(crate) fn membership_from_wire(membership: peer::Membership) -> Result<Membership, CodecError> {
    let configs = membership
        .configs
        .into_iter()
        .map(|config| config.nodes.into_iter().collect())
        .collect::<Vec<_>>();
    let nodes = membership
        .nodes
        .into_iter()
        .map(node_from_wire)
        .collect::<Result<BTreeMap<_, _>, _>>()?;
    if configs.is_empty() && nodes.is_empty() {
        // This is the state before the first membership entry. openraft's constructor rejects it.
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|_| malformed("membership"))
}

pub(crate) fn stored_membership_to_wire(stored: &StoredMembership) -> peer::StoredMembership {
    peer::StoredMembership {
        log_id: stored.log_id().map(log_id_to_wire),
        membership: Some(membership_to_wire(stored.membership())),
    }
}

pub(crate) fn stored_membership_from_wire(
    stored: peer::StoredMembership,
) -> Result<StoredMembership, CodecError> {
    Ok(StoredMembership::new(
        stored.log_id.map(log_id_from_wire),
        membership_from_wire(stored.membership.unwrap_or_default())?,
    ))
}

pub(crate) fn encode_stored_membership(stored: &StoredMembership) -> Bytes {
    stored_membership_to_wire(stored).encode_to_vec().into()
}

pub(crate) fn decode_stored_membership(bytes: &[u8]) -> Result<StoredMembership, CodecError> {
    stored_membership_from_wire(
        peer::StoredMembership::decode(bytes).map_err(|_| malformed("membership"))?,
    )
}

pub(crate) fn encode_plan(plan: &Plan) -> Bytes {
    plan.to_wire().encode_to_vec().into()
}

pub(crate) fn decode_plan(bytes: &[u8]) -> Result<Plan, CodecError> {
    let plan = peer::Plan::decode(bytes).map_err(|_| malformed("plan"))?;
    Ok(Plan::from_wire(plan))
}

pub(crate) fn entry_to_wire(entry: Entry) -> peer::Entry {
    use peer::entry::Payload as Wire;
    peer::Entry {
        term: entry.log_id.committed_leader_id().term,
        index: entry.log_id.index(),
        payload: Some(match entry.payload {
            EntryPayload::Blank => Wire::Blank(true),
            EntryPayload::Membership(membership) => {
                Wire::Membership(membership_to_wire(&membership))
            }
            EntryPayload::Normal(Command::EpochStart) => Wire::EpochStart(true),
            EntryPayload::Normal(Command::Batch(bytes)) => Wire::Batch(bytes),
            EntryPayload::Normal(Command::Plan(bytes)) => Wire::Plan(bytes),
        }),
    }
}

pub(crate) fn entry_from_wire(entry: peer::Entry) -> Result<Entry, CodecError> {
    use peer::entry::Payload as Wire;
    let payload = match entry.payload.ok_or(malformed("entry"))? {
        Wire::Blank(_) => Payload::Blank,
        Wire::Membership(membership) => Payload::Membership(membership_from_wire(membership)?),
        Wire::EpochStart(_) => Payload::Normal(Command::EpochStart),
        Wire::Plan(bytes) => Payload::Normal(Command::Plan(bytes)),
        Wire::Batch(bytes) => Payload::Normal(Command::Batch(bytes)),
    };
    Ok(Entry::new(log_id(entry.term, entry.index), payload))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn entries() -> Vec<Entry> {
        let node = |n: u64| Peer {
            peer: format!("127.0.0.1:{n}"),
            partitions: 3,
            directory: DirectoryId(n << 40),
            removed: vec![9, 4],
            level: 2,
            origin: DirectoryId(1 << 40),
            placement: 7,
            ..Peer::default()
        };
        let membership = Membership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([2])],
            BTreeMap::from([(1, node(1)), (2, node(2)), (3, node(3))]),
        )
        .expect("valid");
        [
            Payload::Blank,
            Payload::Membership(membership),
            Payload::Normal(Command::EpochStart),
            Payload::Normal(Command::Batch(Bytes::from_static(b"batch"))),
        ]
        .into_iter()
        .enumerate()
        .map(|(i, payload)| Entry::new(log_id(7, 300 + i as u64), payload))
        .collect()
    }

    #[test]
    fn entries_round_trip() {
        for entry in entries() {
            assert_eq!(decode_entry(encode_entry(&entry)).as_ref(), Ok(&entry));
            assert_eq!(entry_from_wire(entry_to_wire(entry.clone())), Ok(entry));
        }
    }

    #[test]
    fn decoded_batch_is_not_copied() {
        let entry = entries().pop().expect("a batch");
        let bytes = encode_entry(&entry);
        let Payload::Normal(Command::Batch(batch)) =
            decode_entry(bytes.clone()).expect("entry").payload
        else {
            panic!("not a batch");
        };
        assert!(bytes.as_ptr_range().contains(&batch.as_ptr()));
    }

    #[test]
    fn unknown_entries_are_rejected() {
        assert_eq!(
            decode_entry(Bytes::from_static(&[9, 0, 1, 1])),
            Err(CodecError::Format(9))
        );
        assert_eq!(
            decode_entry(Bytes::from_static(&[1, 9, 1, 1])),
            Err(CodecError::Kind(9))
        );
        for cut in 0..4 {
            assert!(decode_entry(Bytes::from_static(&[1, 0, 1, 1]).slice(..cut)).is_err());
        }
    }

    #[test]
    fn committed_positions_of_older_releases_are_read() {
        let id = log_id(7, 300);
        let acknowledged = Indexes::from([(1, 299), (2, 0)]);
        let led = Led { term: 7, by: 8 };
        let bytes = encode_committed(id, acknowledged.clone(), led);
        assert_eq!(decode_committed(&bytes), Ok((id, acknowledged, led)));
        assert_eq!(decode_log_id(&bytes), Ok(id), "older releases read it too");
        let older = decode_committed(&encode_log_id(id));
        assert_eq!(older, Ok((id, Indexes::new(), Led::default())));
    }

    #[test]
    fn votes_and_memberships_round_trip() {
        for vote in [Vote::new(3, 2), Vote::new_committed(4, 1)] {
            assert_eq!(decode_vote(&encode_vote(&vote)), Ok(vote));
        }
        for stored in [
            StoredMembership::default(),
            StoredMembership::new(Some(log_id(1, 2)), Membership::default()),
        ] {
            assert_eq!(
                decode_stored_membership(&encode_stored_membership(&stored)),
                Ok(stored)
            );
        }
    }
}
