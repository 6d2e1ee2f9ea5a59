//! State that the parts of one partition share on this node.

// Long because: `crates/simulation` also compiles this file, so its tests cannot be in a separate file.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_rows::journal::JournalHead;
use tidemill_types::PartitionId;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use crate::{
    acknowledged::Acknowledged,
    catching_up::CatchingUp,
    history::{self, Led, Report},
    limits::{APPEND_TIMEOUT, COMPARE_TIMEOUT},
    plan::Plan,
    progress::Progress,
    raft::{LogId, SnapshotMeta, Vote},
    tasks::Turns,
};

/// An election takes less time, unless `[raft]` has longer times than usual: with the default settings, less than 2 s.
pub(crate) const ELECTION_MAX: Duration = Duration::from_secs(5);
/// Help text in each log message about a stopped partition.
pub(crate) const WHAT_TO_DO: &str = "docs/operations.md, \"A damaged store\"";

/// The last leader that sent a message to this node since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub term: u64,
    pub node: u64,
    pub at: Instant,
}

/// The last entry that is applied here, and the end of the journal after it.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    id: Option<LogId>,
    journal: JournalHead,
}

/// This node's knowledge about copies of data directories from different moments.
#[derive(Clone, Copy, Debug, Default)]
enum Copies {
    /// The partition has had no leader since the start, so this node may still turn out to have an old copy.
    #[default]
    Unconfirmed,
    /// Another node knows that this one has an old copy. It votes for nobody, until a leader accepts it.
    Old,
    /// The cluster does not start from such copies.
    None,
    /// The newest copy is not known yet, so there must be no election.
    Unknown,
    /// The newest copy ends with this entry. Only nodes that have it may lead.
    NewestEndsWith(Option<LogId>),
}

/// State that the parts of one partition share on this node. No lock is held during an await.
pub(crate) struct Shared {
    group: PartitionId,
    fault: OnceLock<String>,
    applied_to: Mutex<Position>,
    plan: Mutex<Option<Arc<Plan>>>,
    applied: watch::Sender<u64>,
    /// The last entry in the log at the start.
    started_with: OnceLock<Option<LogId>>,
    copies: Mutex<Copies>,
    /// Whether this node has yet to ask the others if its copy is old. The simulation has no old copies, and never sets it.
    awaits_check: AtomicBool,
    /// Index of the last entry that was in the log at the start or was appended later.
    appended: AtomicU64,
    /// Highest term of all votes that were written to the log.
    voted_term: AtomicU64,
    /// The last of these votes that named a leader.
    voted_leader: Mutex<Option<Vote>>,
    /// Wakes replication sessions in the order in which they began to wait. The simulation depends on this order, and
    /// `watch` does not guarantee one.
    progress: Notify,
    durable: Mutex<Option<SnapshotMeta>>,
    heard: Mutex<Option<Heard>>,
    /// Until when messages of a leader wait for the comparison of the journals. A deadline that is long past belongs to an earlier return.
    compares_until: Mutex<Option<Instant>>,
    settled: AtomicBool,
    severed: AtomicBool,
    /// Since when all messages of a leader say that its log ends before the last entry applied here.
    ends_early_since: Mutex<Option<Instant>>,
    /// Why a member with an old copy of its data must not vote. `None` after the partition has a leader.
    outdated: Mutex<Option<String>>,
    /// Whether the partition has had no leader for longer than an election takes.
    pub is_leaderless: AtomicBool,
    /// Random number of this process.
    process: AtomicU64,
    /// The last leader that this node has followed, and what is stored about it.
    led: Mutex<(Led, Led)>,
    pub acknowledged: Acknowledged,
    pub catching_up: CatchingUp,
    /// The committed position that the log has stored last.
    committed_id: Mutex<Option<LogId>>,
    /// Highest index that a session wanted to read after it had been purged, plus 1.
    purged_reads: AtomicU64,
    /// Wakes the keeper, because another leader has sent a message, a snapshot is due or the partition has stopped.
    pub wake: Notify,
    snapshot_bytes: u64,
    bytes_since_snapshot: AtomicU64,
    /// Size of all batches that this process has applied.
    pub applied_bytes: AtomicU64,
    /// Tracks whether a leader on this node commits its work.
    pub work: Progress,
    pub proposed: AtomicU64,
    pub committed: AtomicU64,
    pub fenced: AtomicU64,
    pub snapshots_sent: AtomicU64,
    missed_snapshots: Mutex<BTreeMap<u64, MissedSnapshots>>,
    pub snapshots_installed: AtomicU64,
    /// For the reads that compare the log or the journal with those of another node.
    pub comparing: Turns,
    /// For checkpoints. The store makes only one at a time, so further threads would only wait there.
    pub copying: Turns,
    /// For storing the files of a snapshot that arrives.
    pub receiving: Turns,
}

/// The snapshots that did not reach one member since the last one that did.
#[derive(Debug, Default)]
pub(crate) struct MissedSnapshots {
    pub count: u32,
    /// Set if the member answers but keeps missing them: the term of the last attempt, and why it has failed.
    pub fault: Option<(u64, String)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The data behind these locks is valid even if a holder panicked.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// Creates the shared state. A snapshot is due after `snapshot_bytes` of batches.
    pub fn new(group: PartitionId, snapshot_bytes: u64) -> Self {
        Self {
            group,
            work: Progress::default(),
            fault: OnceLock::new(),
            applied_to: Mutex::default(),
            plan: Mutex::default(),
            applied: watch::Sender::new(0),
            started_with: OnceLock::new(),
            copies: Mutex::default(),
            awaits_check: AtomicBool::new(false),
            appended: AtomicU64::new(0),
            voted_term: AtomicU64::new(0),
            voted_leader: Mutex::default(),
            progress: Notify::new(),
            durable: Mutex::new(None),
            heard: Mutex::new(None),
            compares_until: Mutex::new(None),
            settled: AtomicBool::new(true),
            severed: AtomicBool::new(false),
            ends_early_since: Mutex::new(None),
            outdated: Mutex::new(None),
            is_leaderless: AtomicBool::new(false),
            process: AtomicU64::new(0),
            led: Mutex::default(),
            acknowledged: Acknowledged::default(),
            catching_up: CatchingUp::default(),
            committed_id: Mutex::new(None),
            purged_reads: AtomicU64::new(0),
            wake: Notify::new(),
            snapshot_bytes,
            bytes_since_snapshot: AtomicU64::new(0),
            applied_bytes: AtomicU64::new(0),
            proposed: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
            snapshots_sent: AtomicU64::new(0),
            missed_snapshots: Mutex::default(),
            snapshots_installed: AtomicU64::new(0),
            comparing: Turns::default(),
            copying: Turns::default(),
            receiving: Turns::default(),
        }
    }

    /// Stops the partition on this node. Only the first reason is kept and logged as an error.
    pub fn set_fault(&self, why: String) {
        let partition = self.group;
        if let Err(why) = self.fault.set(why) {
            tracing::debug!(%partition, why, "partition had already stopped");
        } else {
            let why = self.fault.get();
            tracing::error!(%partition, why, help = WHAT_TO_DO, "partition stopped on this node");
            self.wake.notify_one();
        }
    }

    pub fn fault(&self) -> Option<&String> {
        self.fault.get()
    }

    /// Reads or changes the record of the snapshots that a member has missed.
    pub fn missed_snapshots<T>(
        &self,
        member: u64,
        change: impl FnOnce(&mut MissedSnapshots) -> T,
    ) -> T {
        change(lock(&self.missed_snapshots).entry(member).or_default())
    }

    pub fn set_applied(&self, id: Option<LogId>, journal: JournalHead) {
        *lock(&self.applied_to) = Position { id, journal };
        let index = id.map_or(0, |id| id.index());
        self.applied.send_if_modified(|applied| {
            let modified = *applied != index;
            *applied = index;
            modified
        });
    }

    /// Returns the last plan that is applied here. Only the catalog can have one.
    pub fn plan(&self) -> Option<Arc<Plan>> {
        lock(&self.plan).clone()
    }

    pub fn set_plan(&self, plan: Option<Arc<Plan>>) {
        *lock(&self.plan) = plan;
    }

    /// Returns the last entry that is applied here, and the end of the journal after it.
    pub fn applied_position(&self) -> Option<(LogId, JournalHead)> {
        let Position { id, journal } = *lock(&self.applied_to);
        Some((id?, journal))
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Records the last entry in the log at the start. Later calls have no effect.
    pub fn set_started_with(&self, last: Option<LogId>) {
        let _ = self.started_with.set(last);
    }

    pub fn started_with(&self) -> Option<LogId> {
        self.started_with.get().copied().flatten()
    }

    /// Prevents elections until [`Self::set_newest_copy`] is called, or until there is a leader.
    pub fn await_copies(&self) {
        *lock(&self.copies) = Copies::Unknown;
    }

    pub fn awaits_copies(&self) -> bool {
        matches!(*lock(&self.copies), Copies::Unknown)
    }

    pub fn set_awaits_check(&self, awaits: bool) {
        self.awaits_check.store(awaits, Relaxed);
    }

    /// Returns whether a restarted replica must hear about the copies of the other nodes before its first election.
    pub fn awaits_others(&self) -> bool {
        self.awaits_check.load(Relaxed) || self.awaits_copies()
    }

    /// Sets the last entry of the newest copy, and forgets why the replica has waited for it.
    pub fn set_newest_copy(&self, last: Option<LogId>) {
        *lock(&self.copies) = Copies::NewestEndsWith(last);
        *lock(&self.outdated) = None;
        self.wake.notify_one();
    }

    /// Returns whether a candidate whose log ends with this entry can have everything that any copy has.
    pub fn has_newest_copy(&self, last: Option<LogId>) -> bool {
        match *lock(&self.copies) {
            Copies::Unconfirmed | Copies::None => true,
            Copies::Old | Copies::Unknown => false,
            Copies::NewestEndsWith(newest) => last >= newest,
        }
    }

    pub fn set_appended(&self, index: u64) {
        self.appended.store(index, Relaxed);
        self.wake_sessions();
    }

    /// Returns whether openraft has appended an entry after `index`.
    pub fn has_appended_beyond(&self, index: u64) -> bool {
        self.appended.load(Relaxed) > index
    }

    /// Returns the index of the last log entry, or of a later entry that was truncated.
    pub fn last_index(&self) -> u64 {
        // A snapshot can contain entries that were never appended here.
        self.appended.load(Relaxed).max(self.applied_index())
    }

    pub fn set_vote(&self, vote: &Vote) {
        self.voted_term.fetch_max(vote.leader_id.term, Relaxed);
        if vote.committed {
            *lock(&self.voted_leader) = Some(*vote);
        }
    }

    /// Returns what a leader on this node reports to its followers.
    pub fn report(&self) -> Report {
        let Position { id, journal } = *lock(&self.applied_to);
        Report {
            last: self.last_index(),
            applied: id.map_or(0, |id| id.index()),
            journal: history::mark(journal),
            acknowledged: self.acknowledged.known(),
            named: Vec::new(),
            process: self.process.load(Relaxed),
        }
    }

    /// The log of a former leader may well be shorter, so its messages do not count.
    fn is_current(&self, leader: &Vote) -> bool {
        leader.committed && leader.leader_id.term >= self.voted_term.load(Relaxed)
    }

    /// If this replica has been away and the leader is ahead, returns the index of the last applied entry, the end of the
    /// journal, and until when the leader may be asked about it.
    pub fn journal_to_compare(
        &self,
        leader: &Vote,
        report: &Report,
    ) -> Option<(u64, JournalHead, Instant)> {
        if self
            .heard()
            .is_some_and(|it| it.at.elapsed() < ELECTION_MAX)
            || self.is_severed()
        {
            return None;
        }
        let Position { id, journal } = *lock(&self.applied_to);
        let applied = id?.index();
        (report.applied > applied && self.is_current(leader)).then(|| {
            // All messages share one deadline, because a heartbeat gives up much earlier.
            let mut until = lock(&self.compares_until);
            until.take_if(|until| until.elapsed() > COMPARE_TIMEOUT);
            (
                applied,
                journal,
                *until.get_or_insert(Instant::now() + COMPARE_TIMEOUT),
            )
        })
    }

    /// Compares this replica's data with that of the leader. Returns an explanation if they cannot have the same history.
    /// `node` is the id of this node.
    fn contradiction(&self, node: u64, leader: &Vote, report: &Report) -> Option<String> {
        // Read the applied entry first and the voted term second. A vote reaches the log before its entries are
        // applied, so the voted term is then at least as new as this entry.
        let Position { id, journal } = *lock(&self.applied_to);
        if !self.is_current(leader) {
            return None;
        }
        // This also works if this node was the leader of that term itself.
        let is_other = |own: Vote| own.leader_id.term == leader.leader_id.term && own != *leader;
        if lock(&self.voted_leader).is_some_and(is_other) {
            return Some(history::led_twice(leader.leader_id.term));
        }
        if let Some(why) = self.led_by_another(leader.leader_id.term, report.process) {
            return Some(why);
        }
        let last = self.last_index();
        if let Some(acknowledged) = report.acknowledged.get(&node)
            && *acknowledged > last
        {
            return Some(history::forgotten(node, *acknowledged, last));
        }
        let applied = id?;
        // openraft relies on the order of the entries. It would panic, or replace entries that are applied.
        let mut named = report.named.iter();
        if let Some(why) = named.find_map(|named| history::out_of_order(applied, *named)) {
            return Some(why);
        }
        if report.applied == applied.index()
            && report.applied != 0
            && report.journal != history::mark(journal)
        {
            return Some(history::journals_differ_at(report.applied));
        }
        // Every applied entry is committed, so this leader must have it too.
        let mut since = lock(&self.ends_early_since);
        if report.last == 0 || report.last >= applied.index() {
            *since = None;
            return None;
        }
        // The leader may have sent this message before it had the entry. But then it soon sends another one.
        let lasts = since.get_or_insert_with(Instant::now).elapsed();
        let is_later = leader.leader_id.term > applied.committed_leader_id().term;
        (is_later || lasts >= APPEND_TIMEOUT)
            .then(|| history::log_ends_early(applied.index(), report.last))
    }

    /// Remembers which process leads a term. Returns an explanation if it was another one before.
    fn led_by_another(&self, term: u64, by: u64) -> Option<String> {
        let (known, _) = &mut *lock(&self.led);
        // Older releases do not report it.
        if by == 0 {
            return None;
        }
        if term > known.term {
            *known = Led { term, by };
        }
        (known.term == term && known.by != by).then(|| history::led_twice(term))
    }

    pub fn set_process(&self, process: u64) {
        self.process.store(process, Relaxed);
    }

    /// Sets what this node had stored about the last leader before its start.
    pub fn recover_led(&self, stored: Led) {
        *lock(&self.led) = (stored, stored);
    }

    pub fn is_led_saved(&self) -> bool {
        let (known, saved) = *lock(&self.led);
        known == saved
    }

    /// Returns what the caller stores now.
    pub fn save_led(&self) -> Led {
        let (known, saved) = &mut *lock(&self.led);
        *saved = *known;
        *known
    }

    /// Wakes the replication sessions, so that they check their conditions again.
    pub fn wake_sessions(&self) {
        self.progress.notify_waiters();
    }

    /// Waits until `is_so` returns true. Checks it again after each [`Self::wake_sessions`].
    pub async fn until(&self, is_so: impl Fn() -> bool) {
        loop {
            // Create the notification first, so that it also covers events between the check and the await.
            let progress = self.progress.notified();
            if is_so() {
                return;
            }
            progress.await;
        }
    }

    pub fn count_applied(&self, bytes: u64, fenced: u64, committed: u64) {
        self.fenced.fetch_add(fenced, Relaxed);
        self.committed.fetch_add(committed, Relaxed);
        self.applied_bytes.fetch_add(bytes, Relaxed);
        let since = self.bytes_since_snapshot.fetch_add(bytes, Relaxed) + bytes;
        if since >= self.snapshot_bytes {
            self.wake.notify_one();
        }
    }

    /// Returns true once each time that enough bytes were applied.
    pub fn take_snapshot_due(&self) -> bool {
        // Only the keeper resets the counter, so nothing is lost between these two steps.
        self.bytes_since_snapshot.load(Relaxed) >= self.snapshot_bytes
            && self.bytes_since_snapshot.swap(0, Relaxed) >= self.snapshot_bytes
    }

    pub fn count_installed(&self) {
        self.snapshots_installed.fetch_add(1, Relaxed);
    }

    pub fn set_durable(&self, meta: SnapshotMeta) {
        let mut durable = lock(&self.durable);
        if durable
            .as_ref()
            .is_none_or(|d| d.last_log_id <= meta.last_log_id)
        {
            *durable = Some(meta);
        }
    }

    pub fn durable(&self) -> Option<SnapshotMeta> {
        lock(&self.durable).clone()
    }

    /// Returns whether this node may vote. A node that follows a leader promises for a limited time to vote for no
    /// other node. After a restart, it has forgotten this promise. So it does not vote until the promise must have
    /// expired. Until then, the leader may still serve reads under its lease.
    pub fn is_settled(&self) -> bool {
        self.settled.load(Relaxed)
    }

    /// Returns whether the leader can have the same history as this replica, and this replica still has everything that
    /// it has acknowledged. Otherwise, stops the replica permanently, because its answers would count as if it had the
    /// same data as the others. `node` is the id of this node.
    pub fn agrees_with(&self, node: u64, leader: &Vote, report: &Report) -> bool {
        if !self.is_severed()
            && let Some(why) = self.contradiction(node, leader, report)
        {
            self.sever(why);
        }
        // Acknowledgements of another history would make the right disks look like old copies. Older releases report none.
        if !self.is_severed() && self.is_current(leader) && !report.acknowledged.is_empty() {
            self.acknowledged.learn(&report.acknowledged);
        }
        !self.is_severed()
    }

    /// Stops the replica permanently, because its history differs.
    pub fn sever(&self, why: String) {
        self.severed.store(true, Relaxed);
        self.set_fault(why);
    }

    /// Returns the last record of the journal here, if there is one, and a snapshot up to this entry would replace it.
    pub fn journal_before(&self, last: Option<LogId>) -> Option<JournalHead> {
        let Position { id, journal } = *lock(&self.applied_to);
        (journal.seq > 0 && id < last).then_some(journal)
    }

    /// Returns whether this node may vote for a candidate. If one of them has an old copy of its data directory, the new
    /// leader could lack committed entries. `node` is the id of this node, and `acknowledged` is how much it has
    /// acknowledged, as far as the candidate knows. `last` is the last entry in the candidate's log.
    ///
    /// This does not stop the replica. The candidate may be the one with a wrong history, and only a leader speaks for
    /// the majority.
    pub fn allows_vote(&self, node: u64, acknowledged: u64, candidate: u64, last: u64) -> bool {
        let of_candidate = self.acknowledged.by(candidate);
        // After a cut of the network, a request may arrive after newer acknowledgements of its sender. If there is a
        // leader, it finds out whether the copy is really old.
        if of_candidate > last && !self.is_leaderless.load(Relaxed) {
            return false;
        }
        self.is_complete(node, acknowledged, self.last_index())
            && self.is_complete(candidate, of_candidate, last)
    }

    /// Returns whether a member's log still has everything that the member has acknowledged.
    fn is_complete(&self, member: u64, acknowledged: u64, last: u64) -> bool {
        if acknowledged <= last {
            return true;
        }
        if self.outdated().is_none() {
            self.prevent_election(history::forgotten(member, acknowledged, last));
        }
        false
    }

    /// Compares this node's log with how much it has acknowledged, as another node remembers it. Otherwise, two old copies
    /// could elect each other while that node runs. After the first leader, the other node may be the one that is wrong.
    pub fn check_own_copy(&self, node: u64, acknowledged: u64) {
        let mut copies = lock(&self.copies);
        if matches!(*copies, Copies::Unconfirmed)
            && !self.is_complete(node, acknowledged, self.last_index())
        {
            *copies = Copies::Old;
        }
    }

    /// Returns why this replica counts as an old copy, or has stopped because its history differs.
    pub fn why_old(&self) -> Option<String> {
        if self.is_severed() {
            return self.fault().cloned();
        }
        let is_old = matches!(*lock(&self.copies), Copies::Old);
        is_old.then(|| self.outdated()).flatten()
    }

    /// Votes for nobody until the first leader, because another replica on this node has an old copy.
    pub fn suspect_copy(&self, why: &str) {
        let mut copies = lock(&self.copies);
        if matches!(*copies, Copies::Unconfirmed) {
            *copies = Copies::Old;
            self.prevent_election(why.to_owned());
        }
    }

    /// Records why a member cannot take part in elections. Logs only news.
    pub fn prevent_election(&self, why: String) {
        let mut outdated = lock(&self.outdated);
        if outdated.as_ref() != Some(&why) {
            tracing::error!(partition = %self.group, why, "a member with an old copy of its data cannot take part in elections");
            *outdated = Some(why);
        }
    }

    /// Returns why a member could not take part in the last elections. `None` if the partition has had a leader since.
    pub fn outdated(&self) -> Option<String> {
        lock(&self.outdated).clone()
    }

    pub fn forget_outdated(&self) {
        let mut copies = lock(&self.copies);
        if matches!(*copies, Copies::Unconfirmed | Copies::Old) {
            *copies = Copies::None;
        }
        *lock(&self.outdated) = None;
    }

    /// Returns the committed position that the log has stored last. The log holds the lock while it stores a new one, so
    /// that an older position never replaces a newer one.
    pub fn committed_id(&self) -> MutexGuard<'_, Option<LogId>> {
        lock(&self.committed_id)
    }

    /// Returns whether this replica has stopped permanently because its history differs.
    pub fn is_severed(&self) -> bool {
        self.severed.load(Relaxed)
    }

    pub fn set_settled(&self, settled: bool) {
        self.settled.store(settled, Relaxed);
    }

    /// Records that a session wanted to read entries from `index` on, but they were purged.
    pub fn note_purged_read(&self, index: u64) {
        self.purged_reads
            .fetch_max(index.saturating_add(1), Relaxed);
    }

    /// Returns whether a session that continues at `index` can never read its next entry, because it was purged.
    pub fn is_overtaken(&self, index: u64) -> bool {
        index < self.purged_reads.load(Relaxed)
    }

    /// Records that a message from this leader has arrived.
    pub fn hear(&self, vote: &Vote) {
        if !vote.committed {
            return;
        }
        let (term, node) = (vote.leader_id.term, vote.leader_id.voted_for);
        let mut heard = lock(&self.heard);
        let changed = heard.is_none_or(|h| (h.term, h.node) != (term, node));
        if heard.is_some_and(|h| h.term > term) {
            return;
        }
        *heard = Some(Heard {
            term,
            node,
            at: Instant::now(),
        });
        drop(heard);
        if changed {
            self.wake.notify_one();
        }
    }

    pub fn heard(&self) -> Option<Heard> {
        *lock(&self.heard)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::{acknowledged::Indexes, raft::log_id};

    /// Id of the node in these tests.
    const NODE: u64 = 2;

    fn head(number: u8) -> JournalHead {
        let mut head = JournalHead::default();
        head.hash.0 = [number; 32];
        head
    }

    /// Returns the shared state of a replica that has applied entry 1,000 of term 5.
    fn replica() -> Shared {
        let shared = Shared::new(PartitionId(1), u64::MAX);
        shared.set_vote(&Vote::new(5, 1));
        shared.set_appended(1_000);
        shared.set_applied(Some(log_id(5, 1_000)), head(7));
        shared
    }

    /// Returns the report of a leader whose log ends with this entry.
    fn ends_with(last: u64) -> Report {
        Report {
            last,
            ..Report::default()
        }
    }

    #[test]
    fn leader_that_names_impossible_entries_has_another_history() {
        let shared = replica();
        for (term, index, is_possible) in [
            (5, 1_000, true),
            (4, 900, true),
            (5, 900, true),
            (5, 1_001, true),
            (6, 1_001, true),
            // A cluster that was restored from an older backup has reached a later term with fewer entries.
            (6, 4, false),
            (6, 1_000, false),
            (4, 1_000, false),
            (4, 1_001, false),
        ] {
            let report = Report {
                last: 2_000,
                named: vec![log_id(term, index)],
                ..Report::default()
            };
            let why = contradiction(&shared, 7, &report);
            assert_eq!(why.is_none(), is_possible, "{term} {index}: {why:?}");
        }
    }

    #[test]
    fn second_leader_of_a_term_has_another_history() {
        let shared = replica();
        let report = |process| Report {
            last: 2_000,
            process,
            ..Report::default()
        };
        for (term, process, fits) in [
            (5, 77, true),
            (5, 0, true),
            (5, 77, true),
            // The backup is older than term 5, so the restored cluster uses the same term again.
            (5, 78, false),
            (6, 78, true),
        ] {
            let why = contradiction(&shared, term, &report(process));
            assert_eq!(why.is_none(), fits, "{term} {process}: {why:?}");
        }
        assert!(!shared.is_led_saved());
        let led = shared.save_led();
        assert!(shared.is_led_saved());
        let restarted = replica();
        restarted.recover_led(led);
        assert!(contradiction(&restarted, 6, &report(79)).is_some());
        let former_leader = replica();
        former_leader.set_vote(&Vote::new_committed(5, NODE));
        assert!(contradiction(&former_leader, 5, &report(77)).is_some());
        assert_eq!(contradiction(&former_leader, 6, &report(77)), None);
    }

    #[test]
    fn only_a_candidate_with_the_newest_copy_gets_votes() {
        let shared = replica();
        assert!(shared.has_newest_copy(None));
        shared.await_copies();
        assert!(shared.awaits_copies() && !shared.has_newest_copy(Some(log_id(9, 9_000))));
        shared.prevent_election("no answer from node 2".to_owned());
        shared.set_newest_copy(Some(log_id(5, 1_000)));
        assert_eq!(shared.outdated(), None, "all nodes have answered");
        for (term, index, may_lead) in [(5, 999, false), (5, 1_000, true), (6, 4, true)] {
            let last = Some(log_id(term, index));
            assert_eq!(shared.has_newest_copy(last), may_lead, "{term} {index}");
        }
    }

    #[test]
    fn replica_waits_for_both_the_check_and_the_comparison_of_copies() {
        let shared = replica();
        shared.set_awaits_check(true);
        assert!(shared.awaits_others());
        shared.await_copies();
        shared.set_awaits_check(false);
        assert!(shared.awaits_others());
        shared.set_newest_copy(None);
        assert!(!shared.awaits_others());
    }

    #[test]
    fn replica_that_learns_of_its_old_copy_before_any_leader_does_not_vote() {
        let shared = replica();
        let last = shared.last_index();
        shared.check_own_copy(NODE, last);
        assert!(shared.has_newest_copy(None));
        shared.check_own_copy(NODE, last + 1);
        assert!(!shared.has_newest_copy(Some(log_id(9, 9_000))));
        shared.forget_outdated();
        shared.check_own_copy(NODE, last + 1);
        shared.suspect_copy("late");
        assert!(shared.has_newest_copy(None) && shared.outdated().is_none());
        let beside = replica();
        beside.suspect_copy("early");
        assert!(!beside.has_newest_copy(None));
    }

    fn contradiction(shared: &Shared, term: u64, report: &Report) -> Option<String> {
        shared.contradiction(NODE, &Vote::new_committed(term, 1), report)
    }

    #[test]
    fn later_leader_without_applied_entries_has_another_history() {
        let empty = Shared::new(PartitionId(1), u64::MAX);
        assert_eq!(contradiction(&empty, 9, &ends_with(1)), None);
        let shared = replica();
        let later = contradiction(&shared, 6, &ends_with(999)).expect("it lacks an entry");
        assert!(later.contains("entry 1000 is applied here"), "{later}");
        // It has all applied entries, or did not report its last entry.
        for last in [1_000, 0] {
            assert_eq!(contradiction(&shared, 6, &ends_with(last)), None);
        }
        // This is a former leader. Its successor has committed an entry of an earlier term.
        shared.set_vote(&Vote::new(7, 1));
        assert_eq!(contradiction(&shared, 6, &ends_with(700)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn leader_of_the_same_term_has_another_history_if_it_never_gets_the_applied_entries() {
        let shared = replica();
        // This message was already on its way when the leader's later entries were applied here.
        assert_eq!(contradiction(&shared, 5, &ends_with(700)), None);
        advance(APPEND_TIMEOUT * 2).await;
        assert_eq!(contradiction(&shared, 5, &ends_with(1_000)), None);
        for _ in 0..2 {
            assert_eq!(contradiction(&shared, 5, &ends_with(700)), None);
            advance(APPEND_TIMEOUT / 2).await;
        }
        assert!(contradiction(&shared, 5, &ends_with(701)).is_some());
    }

    #[test]
    fn replicas_with_the_same_entries_must_have_the_same_journal() {
        let shared = replica();
        let report = |applied, number| Report {
            last: 1_000,
            applied,
            journal: history::mark(head(number)),
            ..Report::default()
        };
        assert_eq!(contradiction(&shared, 5, &report(1_000, 7)), None);
        // The journals after different entries cannot be compared.
        assert_eq!(contradiction(&shared, 5, &report(999, 8)), None);
        let other = contradiction(&shared, 5, &report(1_000, 8)).expect("the journals differ");
        assert!(other.contains("the journal after entry 1000"), "{other}");
    }

    #[test]
    fn replica_stops_when_its_log_ends_before_what_it_has_acknowledged() {
        let shared = replica();
        let report = |acknowledged| Report {
            last: 2_000,
            acknowledged: Indexes::from([(NODE, acknowledged), (3, 1_900)]),
            ..Report::default()
        };
        let leader = Vote::new_committed(6, 1);
        assert!(shared.agrees_with(NODE, &leader, &report(1_000)));
        assert_eq!(shared.acknowledged.by(3), 1_900, "remembers the others");
        assert!(!shared.agrees_with(NODE, &leader, &report(1_001)));
        let fault = shared.fault().expect("it has stopped");
        assert!(fault.contains("tidemill cluster remove 2"), "{fault}");
        assert!(
            !shared.agrees_with(NODE, &leader, &report(1_000)),
            "for ever"
        );
    }

    #[test]
    fn member_with_an_old_copy_cannot_vote_but_does_not_stop() {
        let shared = replica();
        shared.acknowledged.learn(&Indexes::from([(3, 900)]));
        assert!(shared.allows_vote(NODE, 1_000, 3, 900));
        assert!(!shared.allows_vote(NODE, 0, 3, 899));
        assert_eq!(shared.outdated(), None, "the request may be late");
        shared.is_leaderless.store(true, Relaxed);
        for (acknowledged, last, says) in [
            (1_001, 1_001, "node 2 has acknowledged entry 1001"),
            (0, 899, "node 3 has acknowledged entry 900"),
        ] {
            assert!(!shared.allows_vote(NODE, acknowledged, 3, last));
            let why = shared.outdated().expect("a reason");
            assert!(why.contains(says), "{why}");
            shared.forget_outdated();
        }
        assert!(shared.fault().is_none());
    }
}
