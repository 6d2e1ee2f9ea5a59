//! The place of `new`: the files that were returned, and the files that are not still yet.
//!
//! A mark is a hash of 64 bits. It is stored in base64, and for a waiting file with its time in 48 bits.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidemill_connector::Fault;
use tidemill_types::limits::FILES_LISTED_MAX;

use crate::{faults, store::State};

/// Stands for one version of one file.
pub type Mark = [u8; 8];

const WAITING_BYTES: usize = 14;
/// These times among the waiting marks stand for [`Place::earlier`] and [`Place::pattern`]. Older releases reject further members, but
/// just drop such marks.
const EARLIER: u64 = 0;
const PATTERN: u64 = 1;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Place {
    pub returned: BTreeSet<Mark>,
    /// When each version was first listed, in milliseconds since 1970.
    pub waiting: BTreeMap<Mark, u64>,
    /// The mark of the `baseUrl` and the `path` that were listed. `None` if an older release has listed them.
    pub pattern: Option<Mark>,
    /// Files that were returned for another `baseUrl` or `path`. They must not come again after a rollback.
    pub earlier: BTreeSet<Mark>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    returned: String,
    waiting: String,
}

pub fn mark(path: &str, state: &State) -> Mark {
    mark_of(&format!("{path}\0{}", state.fingerprint()))
}

pub fn mark_of(text: &str) -> Mark {
    let hash = Sha256::digest(text);
    std::array::from_fn(|index| hash[index])
}

impl Place {
    /// Takes over the files that this listing cannot know about, as far as they fit beside its own.
    pub fn keep_earlier(&mut self, before: &Self) {
        let has_changed = before.pattern.is_some() && before.pattern != self.pattern;
        let returned = before.returned.iter().filter(|_| has_changed);
        let unseen = returned
            .chain(&before.earlier)
            .filter(|mark| !self.returned.contains(*mark));
        let room = FILES_LISTED_MAX.saturating_sub(self.returned.len() + self.waiting.len());
        self.earlier = unseen.take(room).copied().collect();
    }

    pub fn from_json(value: &Value) -> Result<Self, Fault> {
        Self::decode(value).ok_or_else(|| {
            let message =
                "the place of this node is not one of `file, list`; set it to `start` or `now`";
            faults::failed("PLACE_INVALID", message)
        })
    }

    fn decode(value: &Value) -> Option<Self> {
        let stored = Stored::deserialize(value).ok()?;
        let returned = BASE64_STANDARD.decode(stored.returned).ok()?;
        let waiting = BASE64_STANDARD.decode(stored.waiting).ok()?;
        let ((returned, []), (waiting, [])) =
            (returned.as_chunks(), waiting.as_chunks::<WAITING_BYTES>())
        else {
            return None;
        };
        let mut place = Self {
            returned: returned.iter().copied().collect(),
            ..Self::default()
        };
        for &[mark @ .., a, b, c, d, e, f] in waiting {
            match u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) {
                EARLIER => _ = place.earlier.insert(mark),
                PATTERN => place.pattern = Some(mark),
                since => _ = place.waiting.insert(mark, since),
            }
        }
        Some(place)
    }

    pub fn to_json(&self) -> Value {
        let returned: Vec<u8> = self.returned.iter().flatten().copied().collect();
        let mut waiting = Vec::new();
        let earlier = self.earlier.iter().map(|mark| (mark, &EARLIER));
        let pattern = self.pattern.iter().map(|mark| (mark, &PATTERN));
        for (mark, since) in self.waiting.iter().chain(earlier).chain(pattern) {
            waiting.extend(
                mark.iter()
                    .copied()
                    .chain(since.to_le_bytes())
                    .take(WAITING_BYTES),
            );
        }
        json!({"returned": BASE64_STANDARD.encode(returned), "waiting": BASE64_STANDARD.encode(waiting)})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_place_fits_and_round_trips() {
        let waiting =
            (0..FILES_LISTED_MAX as u64).map(|n| (n.to_be_bytes(), 1_800_000_000_000 + n));
        let place = Place {
            returned: BTreeSet::from([[7; 8]]),
            waiting: waiting.collect(),
            pattern: Some([8; 8]),
            earlier: BTreeSet::from([[9; 8]]),
        };
        assert!(place.to_json().to_string().len() < 250 * 1024);
        assert_eq!(Place::from_json(&place.to_json()), Ok(place));
    }

    #[test]
    fn foreign_place_is_rejected() {
        for value in [
            json!("2026-12-01"),
            json!({}),
            json!({"returned": "AAAA", "waiting": ""}),
        ] {
            assert_eq!(Place::from_json(&value).unwrap_err().code, "PLACE_INVALID");
        }
    }
}
