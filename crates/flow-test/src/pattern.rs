//! Describes expected values, and finds where a value differs from its description.

use std::collections::VecDeque;

use serde_json::{Number, Value, json};

/// The only key of an object that asks for a part of a value.
pub(crate) const CONTAINS: &str = "$contains";
/// The only key of an object that asks for the items of a list in any order.
pub(crate) const ANY_ORDER: &str = "$anyOrder";
/// Maximum number of characters of a value in a difference.
const SHOWN_CHARS_MAX: usize = 300;
const NOTHING: &str = "nothing";

/// One thing that is not as the test says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Where, such as `push.sent[0].body.total`.
    pub place: String,
    pub expected: String,
    pub actual: String,
}

impl Difference {
    pub(crate) fn new(
        place: impl Into<String>,
        expected: impl Into<String>,
        actual: impl Into<String>,
    ) -> Self {
        Self {
            place: place.into(),
            expected: expected.into(),
            actual: actual.into(),
        }
    }
}

/// Describes the values that a test accepts.
#[derive(Clone, Debug)]
pub(crate) enum Pattern {
    /// This text, number, boolean or null.
    Is(Value),
    /// An object with these members. An open one may have others too.
    Object {
        members: Vec<(String, Self)>,
        is_open: bool,
    },
    List(Vec<Self>),
    AnyOrder(Vec<Self>),
    /// A text with this part.
    Part(String),
    /// A list with these items, among others.
    Among(Vec<Self>),
    /// A list that is not empty, and has only such items.
    Every(Box<Self>),
    /// A list with exactly one item, which people think of as that item.
    Only(Box<Self>),
}

impl Pattern {
    /// Creates the pattern that a value of a test file stands for. `is_open` lets all its objects have further members.
    pub fn of(value: &Value, is_open: bool) -> Self {
        let all = |items: &[Value], is_open| {
            let items = items.iter();
            items.map(|item| Self::of(item, is_open)).collect()
        };
        match (operator(value), value) {
            (Some((CONTAINS, Value::String(part))), _) => Self::Part(part.clone()),
            (Some((CONTAINS, Value::Array(items))), _) => Self::Among(all(items, true)),
            (Some((CONTAINS, inner)), _) => Self::of(inner, true),
            (Some((ANY_ORDER, Value::Array(items))), _) => Self::AnyOrder(all(items, is_open)),
            (_, Value::Array(items)) => Self::List(all(items, is_open)),
            (_, Value::Object(members)) => Self::Object {
                members: members
                    .iter()
                    .map(|(key, member)| (key.clone(), Self::of(member, is_open)))
                    .collect(),
                is_open,
            },
            _ => Self::Is(value.clone()),
        }
    }

    /// Creates the pattern of an object with these members and any others.
    pub const fn open(members: Vec<(String, Self)>) -> Self {
        Self::Object {
            members,
            is_open: true,
        }
    }

    pub fn matches(&self, actual: &Value) -> bool {
        match (self, actual) {
            (Self::Is(Value::Number(one)), Value::Number(other)) => is_same_number(one, other),
            (Self::Is(expected), _) => expected == actual,
            (Self::Object { members, is_open }, Value::Object(found)) => {
                (*is_open || members.len() == found.len())
                    && members
                        .iter()
                        .all(|(key, member)| found.get(key).is_some_and(|one| member.matches(one)))
            }
            (Self::List(items), Value::Array(found)) => {
                items.len() == found.len()
                    && items.iter().zip(found).all(|(item, one)| item.matches(one))
            }
            (Self::AnyOrder(items), Value::Array(found)) => {
                items.len() == found.len() && unpaired(items, found).0.is_empty()
            }
            (Self::Among(items), Value::Array(found)) => unpaired(items, found).0.is_empty(),
            (Self::Part(part), Value::String(text)) => text.contains(part),
            (Self::Every(item), Value::Array(found)) => {
                !found.is_empty() && found.iter().all(|one| item.matches(one))
            }
            (Self::Only(item), Value::Array(found)) => {
                matches!(&found[..], [one] if item.matches(one))
            }
            _ => false,
        }
    }

    /// Adds the innermost differences between this pattern and the value at `place`.
    pub fn compare(&self, actual: &Value, place: &str, differences: &mut Vec<Difference>) {
        if self.matches(actual) {
            return;
        }
        let item_at = |index: usize| format!("{place}[{index}]");
        match (self, actual) {
            (Self::Object { members, is_open }, Value::Object(found)) => {
                for (key, member) in members {
                    let place = below(place, key);
                    match found.get(key) {
                        Some(one) => member.compare(one, &place, differences),
                        None => differences.push(member.missing(place)),
                    }
                }
                for (key, one) in found.iter().filter(|_| !is_open) {
                    if members.iter().all(|(known, _)| known != key) {
                        differences.push(Difference::new(below(place, key), NOTHING, shown(one)));
                    }
                }
            }
            (Self::List(items), Value::Array(found)) => {
                let items: Vec<_> = items.iter().collect();
                let found: Vec<_> = found.iter().enumerate().collect();
                compare_items(&items, &found, place, differences);
            }
            (Self::AnyOrder(items), Value::Array(found)) => {
                let (items, found) = unpaired(items, found);
                compare_items(&items, &found, place, differences);
            }
            (Self::Every(item), Value::Array(found)) if found.len() > 1 => {
                for (index, one) in found.iter().enumerate() {
                    item.compare(one, &item_at(index), differences);
                }
            }
            (Self::Every(item) | Self::Only(item), Value::Array(found)) => match &found[..] {
                [] => differences.push(item.missing(place.to_owned())),
                [one] => item.compare(one, place, differences),
                _ => differences.push(Difference::new(
                    place,
                    format!("one message: {}", shown(&item.written())),
                    format!("{} messages: {}", found.len(), shown(actual)),
                )),
            },
            _ => differences.push(Difference::new(
                place,
                shown(&self.written()),
                shown(actual),
            )),
        }
    }

    fn missing(&self, place: String) -> Difference {
        Difference::new(place, shown(&self.written()), NOTHING)
    }

    /// Returns the pattern as people write it.
    pub fn written(&self) -> Value {
        let all = |items: &[Self]| items.iter().map(Self::written).collect::<Value>();
        match self {
            Self::Is(value) => value.clone(),
            Self::Object { members, .. } => members
                .iter()
                .map(|(key, member)| (key.clone(), member.written()))
                .collect(),
            Self::List(items) => all(items),
            Self::AnyOrder(items) => json!({ ANY_ORDER: all(items) }),
            Self::Part(part) => json!({ CONTAINS: part }),
            Self::Among(items) => json!({ CONTAINS: all(items) }),
            Self::Every(item) | Self::Only(item) => item.written(),
        }
    }
}

/// Returns the key and the value of an object with one member.
pub(crate) fn operator(value: &Value) -> Option<(&str, &Value)> {
    let members = value.as_object().filter(|members| members.len() == 1)?;
    let (key, inner) = members.iter().next()?;
    Some((key, inner))
}

/// Compares items one by one. Each value has its index in the list at `place`.
fn compare_items(
    items: &[&Pattern],
    found: &[(usize, &Value)],
    place: &str,
    differences: &mut Vec<Difference>,
) {
    for (item, (index, one)) in items.iter().zip(found) {
        item.compare(one, &format!("{place}[{index}]"), differences);
    }
    for item in items.iter().skip(found.len()) {
        let expected = format!("also {}", shown(&item.written()));
        differences.push(Difference::new(place, expected, "no further item"));
    }
    for (index, one) in found.iter().skip(items.len()) {
        let place = format!("{place}[{index}]");
        differences.push(Difference::new(place, NOTHING, shown(one)));
    }
}

/// Gives each pattern the first free value that it matches. Returns the remaining patterns, and the remaining values with
/// their indices.
fn unpaired<'a>(
    items: &'a [Pattern],
    found: &'a [Value],
) -> (Vec<&'a Pattern>, Vec<(usize, &'a Value)>) {
    let mut free: VecDeque<_> = found.iter().enumerate().collect();
    let mut left = Vec::new();
    for item in items {
        match free.iter().position(|(_, one)| item.matches(one)) {
            Some(at) => drop(free.remove(at)),
            None => left.push(item),
        }
    }
    (left, free.into())
}

/// Returns true for 2 and 2.0. Two integers must be equal in all digits, which floats cannot tell.
fn is_same_number(one: &Number, other: &Number) -> bool {
    one == other || ((one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64())
}

fn below(place: &str, key: &str) -> String {
    if place.is_empty() {
        key.to_owned()
    } else {
        format!("{place}.{key}")
    }
}

/// Returns a value as JSON on one line, or its beginning.
pub(crate) fn shown(value: &Value) -> String {
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS_MAX) {
        text.truncate(end);
        text.push('…');
    }
    text
}
