//! The ids of Tidemill.
//!
//! The binary form has 16 bytes in big-endian order, so that byte order equals the order of creation: 6 bytes of
//! milliseconds since the Unix epoch, 2 bytes of partition, and 8 bytes of entropy. The text form is a prefix and 26
//! characters of Crockford's base 32, as in ULID. It sorts like the bytes.

use std::{fmt, str::FromStr};

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Timestamp;

/// A partition of the cluster. Partition 0 is the catalog; the others hold executions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// The catalog: partition 0 with the definitions of all flows.
    pub const CATALOG: Self = Self(0);

    /// Returns whether this is the catalog.
    #[must_use]
    pub const fn is_catalog(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Id of a cluster node. The operator chooses it. It is never 0, and never reused for another data directory.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Id of a data directory, chosen at random when the directory is created. The cluster identifies each member by it,
/// because a node that returns without its data has forgotten its votes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct DirectoryId(pub u64);

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Why a text is not an id.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{text:?} is not a valid {kind} id: expected {prefix} followed by 26 characters of 0-9 and a-z without i, l, o, u"
)]
pub struct IdError {
    kind: &'static str,
    prefix: &'static str,
    text: String,
}

/// Maximum number of characters of an invalid id that an error repeats.
const SHOWN_CHARS_MAX: usize = 64;

const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const TEXT_LEN: usize = 26;

/// The value of each character. Characters outside the alphabet have a value above 31.
const DIGITS: [u8; 256] = {
    let mut digits = [0xff; 256];
    let mut value = 0;
    while value < ALPHABET.len() {
        digits[ALPHABET[value] as usize] = value as u8;
        value += 1;
    }
    digits
};
/// Number of characters in each half of the text after its first two characters. The bits of a half fit 64 bits.
const HALF_LEN: usize = 12;
const HALF_BITS: usize = 5 * HALF_LEN;

/// A buffer for a text of limited length. Ids are formatted for every task and start, so they are written in one piece.
struct Text<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> Text<N> {
    fn new() -> Self {
        Self {
            bytes: [0; N],
            len: 0,
        }
    }

    fn put(&mut self, more: &[u8]) {
        self.bytes[self.len..self.len + more.len()].copy_from_slice(more);
        self.len += more.len();
    }

    fn put_number(&mut self, number: u32) {
        self.put(itoa::Buffer::new().format(number).as_bytes());
    }

    fn put_base32(&mut self, bytes: [u8; 16]) {
        let value = u128::from_be_bytes(bytes);
        let mut text = [0_u8; TEXT_LEN];
        // 26 characters can hold 130 bits, so the first one has only the top 3 bits of the value.
        let top = (value >> (2 * HALF_BITS)) as usize;
        text[0] = ALPHABET[top >> 5];
        text[1] = ALPHABET[top & 31];
        let mut halves = [(value >> HALF_BITS) as u64, value as u64].into_iter();
        for half in text[2..].as_chunks_mut::<HALF_LEN>().0 {
            let mut rest = halves.next().unwrap_or_default();
            for c in half.iter_mut().rev() {
                *c = ALPHABET[(rest & 31) as usize];
                rest >>= 5;
            }
        }
        self.put(&text);
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.bytes[..self.len]).map_err(|_| fmt::Error)?)
    }
}

fn read_base32(text: &str) -> Option<[u8; 16]> {
    let text: &[u8; TEXT_LEN] = text.as_bytes().try_into().ok()?;
    // The first character may use only 3 of its 5 bits: the value overflows above '7'.
    if text[0] > b'7' {
        return None;
    }
    let mut seen = 0;
    let mut word = |characters: &[u8]| {
        characters.iter().fold(0_u64, |word, c| {
            let digit = DIGITS[usize::from(*c)];
            seen |= digit;
            word << 5 | u64::from(digit & 31)
        })
    };
    let top = u128::from(word(&text[..2]));
    let high = u128::from(word(&text[2..2 + HALF_LEN]));
    let low = u128::from(word(&text[2 + HALF_LEN..]));
    let value = top << (2 * HALF_BITS) | high << HALF_BITS | low;
    (seen < 32).then_some(value.to_be_bytes())
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $kind:literal, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// Prefix of the text form.
            pub const PREFIX: &'static str = $prefix;

            /// Creates an id that sorts by `at_ms`, belongs to `partition` and is unique through `entropy`.
            #[must_use]
            pub fn new(at_ms: i64, partition: PartitionId, entropy: u64) -> Self {
                let mut bytes = [0; 16];
                bytes[..6].copy_from_slice(&at_ms.max(0).to_be_bytes()[2..]);
                bytes[6..8].copy_from_slice(&partition.0.to_be_bytes());
                bytes[8..].copy_from_slice(&entropy.to_be_bytes());
                Self(bytes)
            }

            /// Returns the partition that holds the object.
            #[must_use]
            pub fn partition(self) -> PartitionId {
                PartitionId(u16::from_be_bytes([self.0[6], self.0[7]]))
            }

            /// Returns the part that makes the id unique within its millisecond.
            #[must_use]
            pub fn entropy(self) -> u64 {
                let [.., a, b, c, d, e, f, g, h] = self.0;
                u64::from_be_bytes([a, b, c, d, e, f, g, h])
            }

            /// Returns the time of creation in milliseconds since the Unix epoch.
            #[must_use]
            pub fn created_ms(self) -> i64 {
                let mut bytes = [0; 8];
                bytes[2..].copy_from_slice(&self.0[..6]);
                i64::from_be_bytes(bytes)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut text = Text::<{ $prefix.len() + TEXT_LEN }>::new();
                text.put($prefix.as_bytes());
                text.put_base32(self.0);
                text.write(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                text.strip_prefix($prefix).and_then(read_base32).map(Self).ok_or_else(|| IdError {
                    kind: $kind,
                    prefix: $prefix,
                    text: text.chars().take(SHOWN_CHARS_MAX).collect(),
                })
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                s.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

id!(
    /// Id of a flow. Its partition is the flow's *home*, which runs the trigger and the executions.
    FlowId,
    "flow",
    "flw_"
);
impl FlowId {
    /// Returns an id for a new flow, with one of this number of partitions as its home. Random homes distribute the flows
    /// evenly without counting them.
    #[must_use]
    pub fn anywhere(now: Timestamp, partitions: u16, entropy: u64) -> Self {
        let home = entropy % u64::from(partitions.max(1));
        Self::new(now.as_millis(), PartitionId(1 + home as u16), entropy)
    }
}
id!(
    /// Id of an execution.
    ExecutionId,
    "execution",
    "exe_"
);

/// Number of bytes in the short form of an id.
pub const SHORT_ID_BYTES: usize = 12;

/// Parses the short form of an id: 24 hex digits, as used by clients of the Open Integration Hub. Returns `None` for
/// any other text.
#[must_use]
pub fn short_id(text: &str) -> Option<[u8; SHORT_ID_BYTES]> {
    from_hex(text)
}

/// Parses exactly `N` pairs of hex digits. Returns `None` for any other text.
#[must_use]
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    HEXLOWER_PERMISSIVE
        .decode_mut(text.as_bytes(), &mut bytes)
        .ok()?;
    Some(bytes)
}

/// Id of a step: one run of a node on a message within an execution.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct StepId {
    /// Id of the execution.
    pub execution: ExecutionId,
    /// Number of the step in the execution, from 0.
    pub step: u32,
}

/// Maximum length of a task id in characters.
const TASK_LEN_MAX: usize = ExecutionId::PREFIX.len() + TEXT_LEN + 2 * (1 + 10);

impl StepId {
    fn text(self) -> Text<TASK_LEN_MAX> {
        let mut text = Text::new();
        text.put(ExecutionId::PREFIX.as_bytes());
        text.put_base32(self.execution.0);
        text.put(b"/");
        text.put_number(self.step);
        text
    }
}

impl fmt::Display for StepId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().write(f)
    }
}

/// Id of a task: one attempt of a step, as a worker gets it.
///
/// The attempt number is the fencing token of the lease. It increases with every lease of the step, and a completion
/// with an older number has no effect.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct TaskId {
    /// Id of the step.
    pub step: StepId,
    /// Number of the attempt, from 1.
    pub attempt: u32,
}

impl TaskId {
    /// Returns the id for a marker: a completion that a gateway sends only to get the leader's answer. No lease has its
    /// attempt.
    #[must_use]
    pub const fn marker(step: StepId) -> Self {
        Self { step, attempt: 0 }
    }

    /// Returns whether this is the id of a [marker](Self::marker), which names no real task.
    #[must_use]
    pub const fn is_marker(self) -> bool {
        self.attempt == 0
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.step.text();
        text.put(b"/");
        text.put_number(self.attempt);
        text.write(f)
    }
}

/// Why a text is not a task id.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid task id: expected <execution id>/<step number>/<attempt>")]
pub struct TaskIdError(String);

/// Parses a number in an id. Rejects leading zeros and signs, so that each id has only one text.
fn read_number(text: &str) -> Option<u32> {
    let is_whole = text == "0" || !text.starts_with(['0', '+']);
    is_whole.then(|| text.parse().ok()).flatten()
}

impl FromStr for TaskId {
    type Err = TaskIdError;

    fn from_str(text: &str) -> Result<Self, TaskIdError> {
        let parse = || {
            let mut parts = text.splitn(3, '/');
            let execution = parts.next()?.parse().ok()?;
            let step = read_number(parts.next()?)?;
            let attempt = read_number(parts.next()?)?;
            Some(Self {
                step: StepId { execution, step },
                attempt,
            })
        };
        parse().ok_or_else(|| TaskIdError(text.chars().take(SHOWN_CHARS_MAX).collect()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn id_contains_its_partition_and_time() {
        let id = ExecutionId::new(1_795_229_999_123, PartitionId(7), 42);
        assert_eq!(id.partition(), PartitionId(7));
        assert_eq!(id.created_ms(), 1_795_229_999_123);
    }

    #[test]
    fn invalid_ids_are_rejected() {
        let good = FlowId::new(1, PartitionId(1), 1).to_string();
        for bad in [
            "",
            "flw_",
            "exe_00000000000000000000000000",
            "flw_0000000000000000000000000",
            "flw_000000000000000000000000000",
            "flw_8zzzzzzzzzzzzzzzzzzzzzzzzz",
            "flw_0000000000000000000000000i",
            &good.to_uppercase(),
        ] {
            let error = bad.parse::<FlowId>().expect_err(bad);
            assert!(error.to_string().contains("flw_"), "{error}");
        }
        assert!("exe_x/1/1".parse::<TaskId>().is_err());
        let execution = ExecutionId::default();
        assert!(format!("{execution}/0/10").parse::<TaskId>().is_ok());
        for bad in ["00/1", "01/1", "1/+1", "1/-1", "1/", "1", "1/1/1", "1/ 1"] {
            let text = format!("{execution}/{bad}");
            assert!(text.parse::<TaskId>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn text_form_round_trips_and_sorts_like_the_bytes(a: [u8; 16], b: [u8; 16]) {
            let (a, b) = (ExecutionId(a), ExecutionId(b));
            prop_assert_eq!(a.to_string().parse::<ExecutionId>(), Ok(a));
            prop_assert_eq!(a.cmp(&b), a.to_string().cmp(&b.to_string()));
        }

        #[test]
        fn text_form_is_the_number_in_base_32(a: [u8; 16]) {
            let value = u128::from_be_bytes(a);
            let digits = (0..TEXT_LEN).rev().map(|place| {
                char::from(ALPHABET[(value >> (5 * place)) as usize & 31])
            });
            prop_assert_eq!(FlowId(a).to_string(), format!("flw_{}", digits.collect::<String>()));
        }

        #[test]
        fn task_ids_round_trip(e: [u8; 16], step: u32, attempt: u32) {
            let id = TaskId { step: StepId { execution: ExecutionId(e), step }, attempt };
            prop_assert_eq!(id.to_string().parse::<TaskId>(), Ok(id));
            prop_assert_eq!(id.to_string(), format!("{}/{step}/{attempt}", id.step.execution));
            prop_assert_eq!(id.step.to_string(), format!("{}/{step}", id.step.execution));
        }

        #[test]
        fn parsing_never_panics(text: String) {
            let _ = text.parse::<TaskId>();
            let _ = text.parse::<FlowId>();
        }
    }
}
