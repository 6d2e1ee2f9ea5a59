//! The hash chain: `hash = SHA-256(previous hash ‖ SHA-256(record))`, with sequence numbers from 1 without gaps.
//!
//! So a chain can be verified without its records, if their hashes are known. An auditor of one tenant gets the records
//! of other tenants in that form.

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tidemill_sdk::api::JournalRecord;

use super::restore::Restore;

/// A record's number and its hash in the chain. Number 0 and 32 zero bytes stand for the time before the first record.
pub type Place = (u64, [u8; 32]);

/// A partition's chain, verified up to its last record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    partition: u32,
    start: Place,
    seq: u64,
    hash: [u8; 32],
    at_us: i64,
    times: Option<(i64, i64)>,
    restores: Vec<Restore>,
    lost: u64,
}

/// The chain is broken at a record. The records after it prove nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Break {
    pub partition: u32,
    /// The expected sequence number.
    pub seq: u64,
    pub reason: String,
}

impl std::fmt::Display for Break {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "partition {}, record {}: {}",
            self.partition, self.seq, self.reason
        )
    }
}

impl Chain {
    /// Creates an empty chain.
    pub fn new(partition: u32) -> Self {
        Self::after(partition, (0, [0; 32]))
    }

    /// Creates a chain that continues after a record.
    pub fn after(partition: u32, start: Place) -> Self {
        let (seq, hash) = start;
        Self {
            partition,
            start,
            seq,
            hash,
            at_us: i64::MIN,
            times: None,
            restores: Vec::new(),
            lost: 0,
        }
    }

    /// Returns the record before the first one of this chain.
    pub fn start(&self) -> Place {
        self.start
    }

    /// Returns the last record.
    pub fn end(&self) -> Place {
        (self.seq, self.hash)
    }

    /// Returns the number of verified records.
    pub fn records(&self) -> u64 {
        self.seq - self.start.0
    }

    /// Returns the last record's sequence number, or 0 if the chain is empty.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Returns the last record's hash, or zeros if the chain is empty.
    pub fn hash(&self) -> &[u8; 32] {
        &self.hash
    }

    /// Returns the earliest and the latest time of the records that are not hidden, in microseconds.
    pub fn times(&self) -> Option<(i64, i64)> {
        self.times
    }

    /// Returns the restores that the records report.
    pub fn restores(&self) -> &[Restore] {
        &self.restores
    }

    /// Returns the number of the last record whose loss the records report, or 0.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// Verifies the next record and appends it.
    pub fn append(&mut self, record: &[u8], hash: &[u8]) -> Result<JournalRecord, Break> {
        let expected = self.seq + 1;
        let broken = |reason: String| Break {
            partition: self.partition,
            seq: expected,
            reason,
        };
        let decoded = JournalRecord::decode(record)
            .map_err(|error| broken(format!("the record's bytes cannot be read: {error}")))?;
        if decoded.partition != self.partition {
            let other = decoded.partition;
            return Err(broken(format!("the record belongs to partition {other}")));
        }
        if decoded.seq != expected {
            let found = decoded.seq;
            let kind = if found > expected {
                "records are missing"
            } else {
                "a record is repeated or out of order"
            };
            return Err(broken(format!("{kind}: found sequence number {found}")));
        }
        let computed = next_hash(&self.hash, record);
        if computed != hash {
            return Err(broken(
                "the hash does not match the record and the previous hash: one of them was changed"
                    .to_owned(),
            ));
        }
        if decoded.at_us < self.at_us && decoded.kind != "partition.time_set_back" {
            return Err(broken(
                "the record is older than the previous one".to_owned(),
            ));
        }
        self.seq = expected;
        self.hash = computed;
        self.at_us = decoded.at_us;
        let (first, last) = self.times.unwrap_or((self.at_us, self.at_us));
        self.times = Some((first.min(self.at_us), last.max(self.at_us)));
        self.restores.extend(Restore::of(&decoded));
        if reports_loss(&decoded) {
            self.lost = self.lost.max(decoded.number);
        }
        Ok(decoded)
    }

    /// Verifies the next record from the SHA-256 of its bytes, and appends it.
    pub fn append_hash(&mut self, record_hash: &[u8], hash: &[u8]) -> Result<(), Break> {
        let computed = link(&self.hash, record_hash);
        if computed != hash {
            return Err(Break {
                partition: self.partition,
                seq: self.seq + 1,
                reason: "the hash does not match the record's hash and the previous hash: one of them was changed"
                    .to_owned(),
            });
        }
        self.seq += 1;
        self.hash = computed;
        // The unknown record may have set the time back.
        self.at_us = 0;
        Ok(())
    }
}

/// Returns whether a record says that no archive has the records that end with its `number`.
fn reports_loss(record: &JournalRecord) -> bool {
    match record.kind.as_str() {
        "journal.archive_lost" => true,
        // The removal of archived records has no detail.
        "journal.removed" => !record.detail.is_empty(),
        _ => false,
    }
}

/// Returns the hash of the chain after a record.
#[must_use]
pub fn next_hash(before: &[u8; 32], record: &[u8]) -> [u8; 32] {
    link(before, &Sha256::digest(record))
}

fn link(before: &[u8; 32], record_hash: &[u8]) -> [u8; 32] {
    let link = Sha256::new().chain_update(before).chain_update(record_hash);
    link.finalize().into()
}

/// Returns a valid chain of records, as a server would write it.
#[cfg(test)]
pub fn sample(partition: u32, count: u64) -> Vec<(Vec<u8>, [u8; 32])> {
    let mut hash = [0_u8; 32];
    (1..=count)
        .map(|seq| {
            let record = JournalRecord {
                seq,
                at_us: 1_795_229_999_000_000 + seq as i64,
                partition,
                kind: "step.succeeded".to_owned(),
                actor: "worker:w".to_owned(),
                node: format!("n{seq}"),
                execution_id: vec![7; 16].into(),
                step: 1,
                ..JournalRecord::default()
            }
            .encode_to_vec();
            hash = next_hash(&hash, &record);
            (record, hash)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify(partition: u32, entries: &[(Vec<u8>, [u8; 32])]) -> Result<Chain, Break> {
        let mut chain = Chain::new(partition);
        for (record, hash) in entries {
            chain.append(record, hash)?;
        }
        Ok(chain)
    }

    #[test]
    fn valid_chain_ends_in_its_last_hash() {
        let entries = sample(1, 5);
        let chain = verify(1, &entries).expect("a valid chain");
        assert_eq!((chain.seq(), chain.hash()), (5, &entries[4].1));
    }

    #[test]
    fn chain_is_verified_although_only_the_hash_of_a_record_is_known() {
        let entries = sample(1, 3);
        let mut chain = Chain::new(1);
        chain.append(&entries[0].0, &entries[0].1).expect("valid");
        let record_hash = Sha256::digest(&entries[1].0);
        let wrong = chain.append_hash(&[0; 32], &entries[1].1);
        assert_eq!(wrong.expect_err("another record").seq, 2);
        chain
            .append_hash(&record_hash, &entries[1].1)
            .expect("valid");
        chain.append(&entries[2].0, &entries[2].1).expect("valid");
        assert_eq!(Ok(chain), verify(1, &entries));
    }

    #[test]
    fn time_goes_back_only_in_the_record_that_says_so() {
        for (kind, is_valid) in [("partition.time_set_back", true), ("step.started", false)] {
            let mut entries = sample(1, 2);
            let mut record = JournalRecord::decode(&*entries[1].0).expect("a record");
            (record.at_us, record.kind) = (1, kind.to_owned());
            let record = record.encode_to_vec();
            entries[1] = (record.clone(), next_hash(&entries[0].1, &record));
            assert_eq!(verify(1, &entries).is_ok(), is_valid, "{kind}");
        }
    }

    #[test]
    fn damage_is_reported_at_the_damaged_record() {
        let sound = sample(1, 5);
        let mut tampered = sound.clone();
        *tampered[2].0.last_mut().unwrap() ^= 1;
        let mut rehashed = tampered.clone();
        // A changed record with a recomputed hash breaks the chain at the next record.
        rehashed[2].1 = next_hash(&sound[1].1, &rehashed[2].0);
        let mut gap = sound.clone();
        gap.remove(2);
        let mut swapped = sound.clone();
        swapped.swap(2, 3);
        let mut headless = sound.clone();
        headless.remove(0);
        let mut repeated = sound.clone();
        repeated.insert(2, sound[1].clone());
        let mut garbage = sound.clone();
        garbage[2].0 = vec![0xff; 9];
        for (name, entries, seq, word) in [
            ("tampered", tampered, 3, ""),
            ("rehashed", rehashed, 4, "hash"),
            ("gap", gap, 3, "missing"),
            ("swapped", swapped, 3, "missing"),
            ("headless", headless, 1, "missing"),
            ("repeated", repeated, 3, "repeated"),
            ("garbage", garbage, 3, "cannot be read"),
        ] {
            let broken = verify(1, &entries).expect_err(name);
            assert_eq!(broken.seq, seq, "{name}: {broken}");
            assert!(broken.reason.contains(word), "{name}: {broken}");
        }
        let other = verify(2, &sound).expect_err("wrong partition");
        assert!(other.reason.contains("partition 1"), "{other}");
    }
}
