//! Parses forms and queries. `a[b]=1` creates an object. `a=1&a=2`, `a[]=1` and `a[0]=1` create arrays.
//!
//! The rules are those of the library `qs`, which callers know from OIH, with two differences. `qs` silently drops fields
//! that exceed its limits, whereas this parser rejects the whole form. `qs` turns long lists into objects.

use encoding_rs::{Encoding, UTF_8};
use serde_json::{Map, Value};
use tidemill_types::limits::{
    WEBHOOK_DEPTH_MAX, WEBHOOK_FORM_BRACKETS_MAX, WEBHOOK_FORM_FIELDS_MAX, WEBHOOK_FORM_INDEX_MAX,
};

use super::WebhookError;

/// Parses a form into an object. Error messages call the text `part`, such as "query".
pub(super) fn parse(text: &str, part: &str) -> Result<Value, WebhookError> {
    parse_in(text, part, UTF_8)
}

/// Parses a body with a form in this character set.
pub(super) fn parse_body(body: &[u8], encoding: &'static Encoding) -> Result<Value, WebhookError> {
    let text = std::str::from_utf8(body).ok();
    // A form encodes all characters that are not ASCII. Only in UTF-8, other characters have just one meaning.
    let text = text.filter(|text| encoding == UTF_8 || text.is_ascii());
    let text = text.ok_or_else(|| {
        WebhookError::Bad("the body is not a form: it has characters that are not encoded".into())
    })?;
    parse_in(
        text.strip_prefix('\u{feff}').unwrap_or(text),
        "body",
        encoding,
    )
}

/// Returns the character set that the form itself names. PayPal adds such a field, and browsers can do so too.
pub(super) fn charset_field(body: &[u8]) -> Option<&str> {
    let named = body.split(|byte| *byte == b'&').find_map(|field| {
        let own = field.strip_prefix(b"charset=");
        own.or_else(|| field.strip_prefix(b"_charset_="))
    });
    std::str::from_utf8(named?).ok()
}

/// Returns the value of the first field with this name. Brackets in the name have no meaning here.
pub(super) fn value_of(text: &str, name: &str) -> Option<String> {
    let mut fields = text.split('&').filter_map(|field| field.split_once('='));
    let (_, value) = fields.find(|(key, _)| decoded(key, UTF_8).is_ok_and(|key| key == name))?;
    decoded(value, UTF_8).ok()
}

fn parse_in(text: &str, part: &str, encoding: &'static Encoding) -> Result<Value, WebhookError> {
    let bad = |reason: String| WebhookError::Bad(format!("the {part} is not a form: {reason}"));
    let mut object = Fields::default();
    let fields = text.split('&').filter(|field| !field.is_empty());
    for (count, field) in fields.enumerate() {
        if count >= WEBHOOK_FORM_FIELDS_MAX {
            return Err(bad(format!(
                "it has more than {WEBHOOK_FORM_FIELDS_MAX} fields"
            )));
        }
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        let key = decoded(key, encoding).map_err(bad)?;
        let value = decoded(value, encoding).map_err(bad)?;
        object.add(&key, value).map_err(bad)?;
    }
    Ok(object.into_value())
}

/// Fields that become an object.
#[derive(Debug, Default)]
pub(super) struct Fields {
    root: Map<String, Value>,
    brackets: usize,
}

impl Fields {
    /// Adds a field. Brackets in its key create objects and arrays.
    pub fn add(&mut self, key: &str, value: String) -> Result<(), String> {
        let (first, rest) = path_of(key);
        if rest.len() >= WEBHOOK_DEPTH_MAX {
            return Err(format!("a key is deeper than {WEBHOOK_DEPTH_MAX} levels"));
        }
        self.brackets += rest.len();
        if self.brackets > WEBHOOK_FORM_BRACKETS_MAX {
            return Err(format!(
                "its keys have more than {WEBHOOK_FORM_BRACKETS_MAX} pairs of brackets"
            ));
        }
        insert(self.root.entry(first).or_insert(Value::Null), &rest, value);
        Ok(())
    }

    /// Returns the object with all fields.
    pub fn into_value(mut self) -> Value {
        self.root.values_mut().for_each(make_arrays);
        Value::Object(self.root)
    }
}

/// Splits a key such as `a[b][c]` into `a` and the parts in brackets. A key with unmatched brackets stays whole.
fn path_of(key: &str) -> (&str, Vec<&str>) {
    let whole = (key, Vec::new());
    let Some((mut first, mut rest)) = key
        .split_once('[')
        .map(|(first, _)| key.split_at(first.len()))
    else {
        return whole;
    };
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let Some((part, after)) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'))
        else {
            return whole;
        };
        parts.push(part);
        rest = after;
    }
    if first.is_empty() {
        first = parts.remove(0);
    }
    (first, parts)
}

/// Adds a text at `path` below `place`. Null means that there is no value yet, because forms have no nulls.
fn insert(place: &mut Value, path: &[&str], text: String) {
    let Some((part, rest)) = path.split_first() else {
        match place {
            Value::Null => *place = Value::String(text),
            taken => list_of(taken).push(Value::String(text)),
        }
        return;
    };
    if place.is_null() && !part.is_empty() {
        *place = Value::Object(Map::new());
    }
    let place = match place {
        Value::Object(members) if !part.is_empty() => members.entry(*part).or_insert(Value::Null),
        // The key is `a[]`, or it continues below an existing text or array (`a=1&a[b]=2`). Both add an item.
        other => {
            let items = list_of(other);
            let item = match part.parse::<usize>() {
                _ if part.is_empty() => Value::Null,
                Ok(_) => Value::Null,
                Err(_) => Value::Object(Map::from_iter([((*part).to_owned(), Value::Null)])),
            };
            items.push(item);
            let item = items.last_mut().expect("just pushed");
            match item {
                Value::Object(members) => members.get_mut(*part).expect("just made"),
                empty => empty,
            }
        }
    };
    insert(place, rest, text);
}

/// Turns the value into an array if it is not one yet. The old value becomes its first item.
fn list_of(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        let first = value.take();
        *value = Value::Array(if first.is_null() {
            Vec::new()
        } else {
            vec![first]
        });
    }
    value.as_array_mut().expect("made an array above")
}

/// Turns objects whose keys are the indices of a list into arrays, in the order of these indices.
fn make_arrays(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.values_mut().for_each(make_arrays);
            let indices: Option<Vec<usize>> = members.keys().map(|key| index(key)).collect();
            if let Some(indices) = indices.filter(|indices| is_list(indices)) {
                let members = std::mem::take(members);
                let mut items: Vec<(usize, Value)> = indices
                    .into_iter()
                    .zip(members.into_iter().map(|(_, item)| item))
                    .collect();
                items.sort_by_key(|(index, _)| *index);
                *value = items.into_iter().map(|(_, item)| item).collect();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(make_arrays),
        _ => {}
    }
}

/// Returns whether numbers are the indices of a list, in any order. Large numbers with gaps are ids, such as those of
/// products, and must not get lost. The array has no gaps, so its size does not depend on the numbers.
fn is_list(indices: &[usize]) -> bool {
    let mut sorted = indices.to_vec();
    sorted.sort_unstable();
    let has_gap = |pair: &[usize]| pair[1] - pair[0] > 1 && pair[1] > WEBHOOK_FORM_INDEX_MAX;
    sorted
        .first()
        .is_some_and(|first| *first <= WEBHOOK_FORM_INDEX_MAX)
        && !sorted.windows(2).any(has_gap)
}

fn index(key: &str) -> Option<usize> {
    let is_plain = key == "0" || !key.starts_with('0') && key.bytes().all(|b| b.is_ascii_digit());
    key.parse().ok().filter(|_| is_plain)
}

/// Decodes `+` to a space and `%xx` to a byte. A `%` without two hex digits stays unchanged, as in browsers.
pub(super) fn decoded(text: &str, encoding: &'static Encoding) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        let escaped = || {
            let [high, low, ..] = after else { return None };
            let digit = |byte: &u8| char::from(*byte).to_digit(16);
            u8::try_from(digit(high)? * 16 + digit(low)?).ok()
        };
        match byte {
            b'+' => bytes.push(b' '),
            b'%' => match escaped() {
                Some(byte) => {
                    bytes.push(byte);
                    rest = &after[2..];
                }
                None => bytes.push(b'%'),
            },
            other => bytes.push(*other),
        }
    }
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes);
    let text = text.map(std::borrow::Cow::into_owned);
    text.ok_or_else(|| format!("it is not {}", encoding.name()))
}
