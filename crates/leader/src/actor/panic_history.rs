//! Remembers which commands made the partition's logic panic, and delays the next restart.

use std::{collections::BTreeMap, time::Duration};

use tidemill_core::{Culprit, Owner};
use tidemill_rows::Hash;
use tidemill_types::{
    FlowId,
    limits::{PANICKED_COMMANDS_MAX, PANICS_BEFORE_QUARANTINE, QUARANTINE_MS},
};
use tokio::time::Instant;

/// A caught panic, with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Panic {
    /// Digest of the culprit or of the command. `None` if the panic did not happen in a command, but in a tick or while a
    /// batch was built.
    pub(super) digest: Option<Hash>,
    pub(super) command: &'static str,
    pub(super) reason: String,
    /// The execution or flow on which the decider has failed, if it knows that.
    pub(super) culprit: Option<Culprit>,
    /// The owner of the command, if it was new work. Otherwise, the owner of the culprit.
    pub(super) owner: Option<Owner>,
}

impl Panic {
    /// Returns the flow of the owner. Redrives and the commands of the catalog only have a tenant.
    pub(super) fn flow(&self) -> Option<FlowId> {
        let flow = self.owner.map(|owner| owner.flow);
        flow.filter(|flow| *flow != FlowId::default())
    }

    /// Names the work that has caused the panic. Omits the reason, which may quote the data of a tenant.
    pub(super) fn source(&self) -> String {
        let work = match (self.flow(), self.culprit) {
            (Some(flow), _) => format!("flow {flow}"),
            (None, Some(culprit)) => culprit.to_string(),
            (None, None) => format!("`{}`", self.command),
        };
        match self.owner {
            Some(owner) => format!("{work} of tenant {}", owner.tenant),
            None => work,
        }
    }
}

/// The panics that an actor remembers across epochs.
///
/// The partition's rows store the commands in quarantine for the next leader. The number of panics of other commands is
/// lost with the process. This costs at most one more restart.
#[derive(Debug, Default)]
pub(super) struct PanicHistory {
    /// Number of panics of each command that is not in quarantine.
    panics: BTreeMap<Hash, u32>,
    /// Commands in quarantine, by name. A digest is computed only for commands with one of these names.
    quarantined: BTreeMap<String, Vec<Quarantined>>,
    /// Number of panics in the work of each flow, and the time of the last one. Each request is another command and each
    /// execution another culprit, so no quarantine stops a caller who has found a bug.
    owners: BTreeMap<Owner, (u32, Instant)>,
    in_a_row: u32,
    last: Option<Instant>,
}

#[derive(Debug)]
struct Quarantined {
    digest: Hash,
    reason: String,
    until: Instant,
}

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// After this time without a panic, the next restart has no delay.
const CALM: Duration = Duration::from_secs(60);
/// After this number of panics, each further one bars the new work of their flow for [`CALM`].
const PANICS_BEFORE_BAR: u32 = 3;

impl PanicHistory {
    /// Counts a panic. Returns true if its command is in quarantine from now on.
    pub(super) fn note(&mut self, panic: &Panic, now: Instant) -> bool {
        if self.last.is_some_and(|last| now - last > CALM) {
            self.in_a_row = 0;
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = Some(now);
        if let Some(owner) = panic.owner {
            self.note_owner(owner, now);
        }
        let Some(digest) = panic.digest else {
            return false;
        };
        let panics = self.panics.remove(&digest).unwrap_or(0) + 1;
        if panics >= PANICS_BEFORE_QUARANTINE {
            if panic.culprit.is_some() {
                // The decider leaves it alone from now on, so the next epoch need not wait.
                self.in_a_row = 0;
                return true;
            }
            let until = now + Duration::from_millis(QUARANTINE_MS);
            self.quarantine(panic.command, digest, panic.reason.clone(), until);
            return true;
        }
        if self.panics.len() >= PANICKED_COMMANDS_MAX {
            // It does not matter which one is removed. With so many panics, the commands are not the cause.
            self.panics.pop_first();
        }
        self.panics.insert(digest, panics);
        false
    }

    fn note_owner(&mut self, owner: Owner, now: Instant) {
        let remembered = Duration::from_millis(QUARANTINE_MS);
        self.owners.retain(|_, (_, last)| now - *last < remembered);
        let panics = self.owners.remove(&owner).map_or(0, |(panics, _)| panics) + 1;
        if self.owners.len() >= PANICKED_COMMANDS_MAX {
            self.owners.pop_first();
        }
        self.owners.insert(owner, (panics, now));
        if panics >= PANICS_BEFORE_BAR {
            // The cause is barred now, so the other flows need not wait.
            self.in_a_row = 0;
        }
    }

    /// Returns whether the new work of a flow must be rejected for now. Calls `owner` only if the work of a flow has panicked.
    pub(super) fn is_barred(&self, owner: impl FnOnce() -> Option<Owner>, now: Instant) -> bool {
        if self.owners.is_empty() {
            return false;
        }
        let found = owner().and_then(|owner| self.owners.get(&owner));
        found.is_some_and(|(panics, last)| *panics >= PANICS_BEFORE_BAR && now - *last < CALM)
    }

    /// Puts a command into quarantine until the given time.
    pub(super) fn quarantine(
        &mut self,
        command: &str,
        digest: Hash,
        reason: String,
        until: Instant,
    ) {
        let quarantined = self.quarantined.entry(command.to_owned()).or_default();
        quarantined.retain(|other| other.digest != digest);
        if quarantined.len() >= PANICKED_COMMANDS_MAX {
            quarantined.remove(0);
        }
        quarantined.push(Quarantined {
            digest,
            reason,
            until,
        });
    }

    /// Returns why a command is in quarantine, if it is. Calls `digest` only if a command with the same name is in
    /// quarantine.
    pub(super) fn quarantine_reason(
        &mut self,
        command: &str,
        digest: impl FnOnce() -> Hash,
    ) -> Option<&str> {
        if self.quarantined.is_empty() {
            return None;
        }
        let quarantined = self.quarantined.get_mut(command)?;
        let now = Instant::now();
        quarantined.retain(|quarantined| quarantined.until > now);
        if quarantined.is_empty() {
            self.quarantined.remove(command);
            return None;
        }
        let digest = digest();
        let quarantined = self.quarantined.get(command)?;
        let found = quarantined
            .iter()
            .find(|quarantined| quarantined.digest == digest)?;
        Some(&found.reason)
    }

    /// Returns the delay before the next restart.
    pub(super) fn pause(&self) -> Duration {
        // The first restart has no delay, because most panics are caused by a command that is sent only once.
        match self.in_a_row {
            0 | 1 => Duration::ZERO,
            n => (PAUSE_MIN * 2_u32.saturating_pow((n - 2).min(16))).min(PAUSE_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panic(digest: u8) -> Panic {
        Panic {
            digest: Some(Hash([digest; 32])),
            command: "start",
            reason: "why".into(),
            culprit: None,
            owner: None,
        }
    }

    fn quarantine_reason(panics: &mut PanicHistory, digest: u8) -> Option<String> {
        let quarantine_reason = panics.quarantine_reason("start", || Hash([digest; 32]));
        quarantine_reason.map(ToOwned::to_owned)
    }

    fn no_digest() -> Hash {
        panic!("no digest is needed here")
    }

    #[tokio::test(start_paused = true)]
    async fn command_is_quarantined_for_a_while_after_two_panics() {
        let mut panics = PanicHistory::default();
        assert!(!panics.note(&panic(1), Instant::now()));
        assert!(!panics.note(&panic(2), Instant::now()));
        assert_eq!(
            panics.quarantine_reason("start", no_digest),
            None,
            "no command is in quarantine"
        );
        assert!(panics.note(&panic(1), Instant::now()));
        assert_eq!(quarantine_reason(&mut panics, 1).as_deref(), Some("why"));
        assert_eq!(quarantine_reason(&mut panics, 2), None);
        assert_eq!(panics.quarantine_reason("complete", no_digest), None);
        tokio::time::advance(Duration::from_millis(QUARANTINE_MS)).await;
        assert_eq!(
            panics.quarantine_reason("start", no_digest),
            None,
            "the quarantine has ended"
        );
        assert!(
            !panics.note(&panic(1), Instant::now()),
            "counting starts again"
        );
    }

    #[test]
    fn flow_is_barred_for_a_while_after_panics_in_different_commands() {
        let (mut panics, now) = (PanicHistory::default(), Instant::now());
        let owner = Some(Owner::default());
        let of_flow = |digest| Panic {
            owner,
            ..panic(digest)
        };
        for digest in 1..=3 {
            assert!(!panics.is_barred(|| owner, now));
            panics.note(&of_flow(digest), now);
        }
        assert!(panics.is_barred(|| owner, now));
        assert_eq!(panics.pause(), Duration::ZERO);
        let later = now + CALM;
        assert!(!panics.is_barred(|| owner, later));
        panics.note(&of_flow(4), later);
        assert!(panics.is_barred(|| owner, later), "one more is enough");
    }

    #[test]
    fn restart_delay_grows_and_resets_after_a_calm_time() {
        let (mut panics, mut now) = (PanicHistory::default(), Instant::now());
        panics.note(&panic(1), now);
        assert_eq!(panics.pause(), Duration::ZERO);
        for _ in 0..40 {
            panics.note(&panic(1), now);
        }
        assert_eq!(panics.pause(), PAUSE_MAX);
        now += CALM + Duration::from_secs(1);
        panics.note(&panic(1), now);
        assert_eq!(panics.pause(), Duration::ZERO);
    }

    #[test]
    fn remembered_commands_are_limited() {
        let (mut panics, now) = (PanicHistory::default(), Instant::now());
        for n in 0..PANICKED_COMMANDS_MAX as u32 + 10 {
            let mut digest = [0; 32];
            digest[..4].copy_from_slice(&n.to_be_bytes());
            let digest = Hash(digest);
            let once = Panic {
                digest: Some(digest),
                ..panic(0)
            };
            panics.note(&once, now);
            panics.quarantine("start", digest, String::new(), now);
        }
        assert_eq!(panics.panics.len(), PANICKED_COMMANDS_MAX);
        assert_eq!(panics.quarantined["start"].len(), PANICKED_COMMANDS_MAX);
    }
}
