//! Keeps the log entries that members need after a snapshot.
//!
//! While a member receives and installs a snapshot, new entries arrive, which the member needs afterwards. If the log is
//! purged beyond them, it needs another snapshot. With a short log and many writes, this could go on for ever. openraft
//! purges the log only up to the last snapshot that this node has made. So this node makes no new one while a member
//! installs a snapshot, or catches up after it.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tokio::time::Instant;

use crate::limits::{CATCH_UP_PAUSE_MAX, CATCH_UP_TIMEOUT, CAUGHT_UP_LAG_MAX};

/// The members that install a snapshot of this node, or catch up after it.
#[derive(Default)]
pub(crate) struct CatchingUp(Mutex<BTreeMap<u64, Member>>);

struct Member {
    is_installing: bool,
    begun: Instant,
    /// Index of the last log entry that the member has.
    matched: u64,
    /// When `matched` last grew.
    progressed: Instant,
}

/// A snapshot on its way to a member. Drop this when the transfer has ended, successfully or not.
pub(crate) struct Installing<'a> {
    of: &'a CatchingUp,
    member: u64,
}

impl CatchingUp {
    fn members(&self) -> MutexGuard<'_, BTreeMap<u64, Member>> {
        // The data behind this lock is valid even if a holder panicked.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a member still needs the entries since its snapshot.
    pub fn is_any(&self) -> bool {
        !self.members().is_empty()
    }

    /// Notes that a snapshot is being sent to a member.
    pub fn install(&self, member: u64) -> Installing<'_> {
        let now = Instant::now();
        let mut members = self.members();
        let entry = members.entry(member).or_insert(Member {
            is_installing: true,
            begun: now,
            matched: 0,
            progressed: now,
        });
        entry.is_installing = true;
        drop(members);
        Installing { of: self, member }
    }

    /// Forgets the members that have caught up, and those that make no progress. `matched` has the last log entry of each
    /// member, and is empty if this node is not the leader. `last` is the leader's last log entry.
    pub fn update(&self, matched: &BTreeMap<u64, u64>, last: u64) {
        let now = Instant::now();
        self.members().retain(|id, member| {
            if now - member.begun >= CATCH_UP_TIMEOUT {
                return false;
            }
            if member.is_installing {
                return true;
            }
            let Some(matched) = matched.get(id).copied() else {
                return false;
            };
            if matched > member.matched {
                (member.matched, member.progressed) = (matched, now);
            }
            matched.saturating_add(CAUGHT_UP_LAG_MAX) < last
                && now - member.progressed < CATCH_UP_PAUSE_MAX
        });
    }

    /// Forgets all members, because the log must be purged.
    pub fn give_up(&self) {
        self.members().clear();
    }
}

impl Installing<'_> {
    /// Forgets the member. It needs another snapshot, and none of the entries before that.
    pub fn fail(self) {
        self.of.members().remove(&self.member);
    }
}

impl Drop for Installing<'_> {
    fn drop(&mut self) {
        if let Some(member) = self.of.members().get_mut(&self.member) {
            member.is_installing = false;
            member.progressed = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    /// The leader's last log entry.
    const LAST: u64 = 100_000;

    #[tokio::test(start_paused = true)]
    async fn entries_are_kept_until_the_member_has_caught_up() {
        let catching_up = CatchingUp::default();
        let update = |matched| catching_up.update(&BTreeMap::from([(4, matched)]), LAST);
        assert!(!catching_up.is_any());
        let installing = catching_up.install(4);
        advance(CATCH_UP_PAUSE_MAX * 3).await;
        // openraft does not know yet that the member is ahead of its former log.
        update(0);
        assert!(catching_up.is_any());
        drop(installing);
        for matched in [10, 20, 30] {
            update(matched);
            assert!(catching_up.is_any(), "{matched}");
            advance(CATCH_UP_PAUSE_MAX - Duration::from_secs(1)).await;
        }
        update(LAST - CAUGHT_UP_LAG_MAX);
        assert!(!catching_up.is_any());
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_kept_for_a_limited_time() {
        let catching_up = CatchingUp::default();
        let matched = BTreeMap::from([(4, 10)]);
        // The member stops to answer.
        drop(catching_up.install(4));
        catching_up.update(&matched, LAST);
        advance(CATCH_UP_PAUSE_MAX).await;
        assert!(catching_up.is_any());
        catching_up.update(&matched, LAST);
        assert!(!catching_up.is_any());
        // This node is not the leader any more.
        drop(catching_up.install(4));
        catching_up.update(&BTreeMap::new(), LAST);
        assert!(!catching_up.is_any());
        // The transfer does not end.
        let installing = catching_up.install(4);
        advance(CATCH_UP_TIMEOUT).await;
        catching_up.update(&matched, LAST);
        assert!(!catching_up.is_any());
        drop(installing);
        assert!(!catching_up.is_any());
    }
}
