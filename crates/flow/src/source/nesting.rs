//! Rejects deeply nested YAML before the YAML parser has read all of it.
//!
//! For each token, libyaml looks at every open bracket. In addition, `yaml_serde` reads a whole document before it
//! returns the first value. So parsing a megabyte of `{a: {a: {a:` would take minutes.
//!
//! To avoid that, this file first parses the beginning of a long text, then a longer beginning, and so on. Each part
//! has only a few more brackets than the part before, which was not nested deeply. So no part takes long. The limit for
//! brackets also limits the number of parts. Texts of normal size are parsed only once.

use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use tidemill_types::limits::{
    FLOW_DOCUMENT_DEPTH_MAX, FLOW_DOCUMENT_VALUES_MAX, FLOW_YAML_BRACKETS_MAX,
};

use super::{too_deep, too_many_values};

/// A part has at most this many more opening brackets than the part before.
const PART_BRACKETS: usize = 4_096;
/// The first part has at most this many bytes. Each further part is at most twice as long as the part before: without
/// brackets, the time to parse a text grows only with its length.
const PART_BYTES: usize = 128 * 1024;

/// Returns the reason if the text is nested too deeply or has too many values or brackets. Ignores all other problems,
/// because the parser will find them.
pub(super) fn reject(text: &str) -> Option<String> {
    let opened = text.bytes().filter(|byte| is_opening(*byte)).count();
    if opened > FLOW_YAML_BRACKETS_MAX {
        return Some(format!(
            "{opened} opening brackets; at most {FLOW_YAML_BRACKETS_MAX} are allowed in YAML: \
             write it as JSON"
        ));
    }
    parts(text).find_map(reject_part)
}

/// Returns the parts of a text, each longer than the one before.
fn parts(text: &str) -> impl Iterator<Item = &str> {
    let (mut longest, mut brackets) = (PART_BYTES, 0);
    text.bytes().enumerate().filter_map(move |(at, byte)| {
        brackets += usize::from(is_opening(byte));
        if brackets < PART_BRACKETS && at < longest {
            return None;
        }
        (longest, brackets) = (PART_BYTES.max(at * 2), 0);
        Some(tidemill_types::text::truncated(text, at))
    })
}

fn is_opening(byte: u8) -> bool {
    matches!(byte, b'[' | b'{')
}

fn reject_part(part: &str) -> Option<String> {
    let mut seen = Seen {
        values: 0,
        rejected: None,
    };
    for document in yaml_serde::Deserializer::from_str(part) {
        // An error ends the stream. Either the part ends there, or the text has a mistake that the parser will report
        // later.
        if (Walk {
            seen: &mut seen,
            depth: 0,
        })
        .deserialize(document)
        .is_err()
        {
            break;
        }
    }
    seen.rejected
}

struct Seen {
    values: usize,
    rejected: Option<String>,
}

/// Visits all values without building them. Checks only their depth and number.
struct Walk<'a> {
    seen: &'a mut Seen,
    depth: usize,
}

impl Walk<'_> {
    fn count<E: Error>(&mut self) -> Result<(), E> {
        self.seen.values += 1;
        if self.seen.values > FLOW_DOCUMENT_VALUES_MAX {
            return Err(self.reject(too_many_values()));
        }
        Ok(())
    }

    fn reject<E: Error>(&mut self, reason: String) -> E {
        let error = E::custom(&reason);
        self.seen.rejected = Some(reason);
        error
    }

    fn deeper<E: Error>(&mut self) -> Result<Walk<'_>, E> {
        self.count()?;
        if self.depth == FLOW_DOCUMENT_DEPTH_MAX {
            return Err(self.reject(too_deep()));
        }
        Ok(Walk {
            seen: self.seen,
            depth: self.depth + 1,
        })
    }

    fn again(&mut self) -> Walk<'_> {
        Walk {
            seen: self.seen,
            depth: self.depth,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: Error>(mut self) -> Result<(), E> {
        self.count()
    }

    fn visit_none<E: Error>(mut self) -> Result<(), E> {
        self.count()
    }

    fn visit_bool<E: Error>(mut self, _: bool) -> Result<(), E> {
        self.count()
    }

    fn visit_i64<E: Error>(mut self, _: i64) -> Result<(), E> {
        self.count()
    }

    fn visit_u64<E: Error>(mut self, _: u64) -> Result<(), E> {
        self.count()
    }

    fn visit_i128<E: Error>(mut self, _: i128) -> Result<(), E> {
        self.count()
    }

    fn visit_u128<E: Error>(mut self, _: u128) -> Result<(), E> {
        self.count()
    }

    fn visit_f64<E: Error>(mut self, _: f64) -> Result<(), E> {
        self.count()
    }

    fn visit_str<E: Error>(mut self, _: &str) -> Result<(), E> {
        self.count()
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut seq: A) -> Result<(), A::Error> {
        let mut inner = self.deeper()?;
        while seq.next_element_seed(inner.again())?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let mut inner = self.deeper()?;
        while map.next_key_seed(inner.again())?.is_some() {
            map.next_value_seed(inner.again())?;
        }
        Ok(())
    }

    /// The parser calls this for a value with a tag.
    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        let (_, variant) = access.variant::<String>()?;
        variant.newtype_variant_seed(self)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::limits::FLOW_DOCUMENT_BYTES_MAX;

    use super::*;

    #[test]
    fn parts_of_a_text_are_at_most_a_few_times_as_long_as_the_text() {
        let filler = "- a\n".repeat(FLOW_DOCUMENT_BYTES_MAX / 4);
        let brackets = "- {a: b}\n".repeat(FLOW_YAML_BRACKETS_MAX);
        // The brackets are at the end, so that all parts are long.
        let at_the_end = format!("{}{brackets}", &filler[brackets.len()..]);
        for text in [filler, at_the_end] {
            assert_eq!(text.len(), FLOW_DOCUMENT_BYTES_MAX);
            let parsed: usize = parts(&text).map(str::len).sum();
            assert!(parsed < 5 * text.len(), "{parsed} bytes");
        }
        assert_eq!(parts(&"- {a: b}\n".repeat(4_000)).count(), 0);
    }
}
