//! Compares the histories of replicas. They differ if nodes were restored from different backups. Raft cannot detect it,
//! because it compares the positions of log entries and not their content.

use bytes::Bytes;
use tidemill_rows::journal::JournalHead;

use crate::{acknowledged::Indexes, raft::LogId, replica_id::node_of, standing};

/// The process that has led a term. Each term has one leader, and a leader cannot continue after a restart. So a second
/// process in the same term belongs to another history, although its log entries have the same positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Led {
    pub term: u64,
    /// Random number of the process. 0 if it is not known.
    pub by: u64,
}

/// Returns the text for a second leader of a term.
pub(crate) fn led_twice(term: u64) -> String {
    format!("term {term} had another leader before; {REMEDY}")
}

/// A leader's report about its own data. Each message contains it, so that a follower can compare it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Index of the last entry in the leader's log. 0 if not reported.
    pub last: u64,
    /// Index of the last entry that the leader has applied. 0 if not reported.
    pub applied: u64,
    /// The end of the leader's journal after that entry, see [`mark`].
    pub journal: u64,
    /// How much of the log the members have acknowledged, as far as the leader knows.
    pub acknowledged: Indexes,
    /// The entries that the message itself names: the one before its own entries, the first of each term among these,
    /// and the last committed one.
    pub named: Vec<LogId>,
    /// Random number of the leader's process. 0 if not reported.
    pub process: u64,
}

/// Returns the text if the same log cannot have both entries. The terms in a log never fall, and an index has one entry.
pub(crate) fn out_of_order(applied: LogId, named: LogId) -> Option<String> {
    let term = |id: LogId| id.committed_leader_id().term;
    let by_index = named.index().cmp(&applied.index());
    let by_term = term(named).cmp(&term(applied));
    let fits = by_term == by_index || (by_term.is_eq() && by_index.is_ne());
    (!fits).then(|| {
        format!(
            "entry {} of term {} is applied here, and the leader's log has entry {} of term {}; {REMEDY}",
            applied.index(),
            term(applied),
            named.index(),
            term(named)
        )
    })
}

/// Returns the text for a leader that wants to replace entries that are applied here.
pub(crate) fn replaces_applied(from: u64, applied: u64) -> String {
    format!(
        "the leader replaces the entries from {from} on, but entry {applied} is applied here; {REMEDY}"
    )
}

/// Returns the beginning of the hash at the end of a journal. That is enough to detect a difference.
pub(crate) fn mark(journal: JournalHead) -> u64 {
    let (first, _) = journal.hash.0.split_at(8);
    u64::from_be_bytes(first.try_into().expect("8 bytes"))
}

const REMEDY: &str = "the data on this node is of another history. It may have work that the leader lacks, so copy its data \
                      directory before you replace it. If most replicas of the partition report this, replace none of them, \
                      but stop the node of the remaining replica and restart the others: \
                      see \"Start from copies of disks\" in docs/operations.md";

/// Returns the text for a batch that does not continue the journal of this replica.
pub(crate) fn journals_differ(own: JournalHead, leaders: JournalHead) -> String {
    format!(
        "the journal here ends with record {} ({}), and the leader's with record {} ({}); {REMEDY}",
        own.seq, own.hash, leaders.seq, leaders.hash
    )
}

/// Returns the text for a leader that has applied the same entries but has another journal.
pub(crate) fn journals_differ_at(applied: u64) -> String {
    format!("the journal after entry {applied} differs from the leader's; {REMEDY}")
}

/// Returns whether a journal contains the record `end`, or has been trimmed beyond it. `first` is its first row with this
/// or a higher number.
pub(crate) fn continues(end: JournalHead, first: Option<(impl AsRef<[u8]>, Bytes)>) -> bool {
    let first = first.and_then(|(key, value)| JournalHead::of_row(key.as_ref(), value));
    first.is_some_and(|first| first.seq > end.seq || first == end)
}

/// Returns the text for a leader that does not continue the journal of this replica.
pub(crate) fn leader_lacks(own: JournalHead) -> String {
    format!(
        "the leader lacks record {} ({}) of the journal here, or a later entry; {REMEDY}",
        own.seq, own.hash
    )
}

/// Returns the text for a candidate that lacks an entry that is applied here. Both histories can say this of each
/// other, so the text must not assume that the candidate has the wrong one.
pub(crate) fn candidate_lacks(node: u64, applied: u64) -> String {
    format!(
        "node {node} gets no vote, because it lacks entry {applied}, which is applied here; first start all nodes that are \
         down; if there is still no leader, and most nodes went back to old copies, stop the nodes that did not, keep their \
         data, and then restart the others: see \"Start from copies of disks\" in docs/operations.md"
    )
}

/// Returns the text for a member whose log ends before an entry that it has acknowledged.
pub(crate) fn forgotten(member: u64, acknowledged: u64, last: u64) -> String {
    let member = node_of(member).0;
    format!(
        "node {member} has acknowledged entry {acknowledged}, but its log ends with entry {last}, so its data directory \
         is an old copy; if most replicas have one, see \"Start from copies of disks\" in docs/operations.md, or else \
         replace the node: {}",
        standing::replacement(member)
    )
}

/// Returns the text for a leader whose log ends before an entry that is applied here. Applied entries are committed, so
/// a leader with the same history would have them.
pub(crate) fn log_ends_early(applied: u64, last: u64) -> String {
    format!(
        "entry {applied} is applied here, and the leader's log ends with entry {last}; {REMEDY}"
    )
}

#[cfg(test)]
mod tests {
    use tidemill_rows::journal::NewRecord;
    use tidemill_types::{PartitionId, Timestamp};

    use super::*;

    #[test]
    fn advice_for_a_rejected_candidate_does_not_take_sides() {
        let text = candidate_lacks(2, 874);
        assert!(text.contains("first start all nodes"), "{text}");
        assert!(!text.contains("stop node 2"), "{text}");
    }

    #[test]
    fn journal_continues_if_it_has_the_record_or_is_trimmed_beyond_it() {
        let after = |end: JournalHead, kind| {
            let (key, row, end) =
                end.append(&NewRecord::of(kind, ""), Timestamp(1), PartitionId(1));
            (Some((key, row)), end)
        };
        let (same, end) = after(JournalHead::default(), "own");
        assert!(continues(end, same));
        assert!(continues(end, after(end, "later").0));
        assert!(!continues(end, after(JournalHead::default(), "other").0));
        assert!(!continues(end, None::<(Bytes, _)>));
    }
}
