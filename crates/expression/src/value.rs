//! Values during an evaluation. Values of the input are borrowed and never copied, so a condition on one field of a
//! large message costs no more than on a small one. No value outlives the evaluation.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

use indexmap::IndexMap;
use serde_json::{Number, Value as Json};

use crate::functions::Builtin;
use crate::pattern::Pattern;
use crate::work;

/// Integers up to this size fit a double exactly.
pub const EXACT_INTEGER_MAX: u64 = 1 << 53;

/// Integers of the input from this size on may have been rounded when the input was parsed. See
/// [`Limits::input_is_rounded`](crate::Limits::input_is_rounded).
const ROUNDED_MIN: f64 = 9_223_372_036_854_775_808.0;

/// A text that is borrowed from the input or the source, or was built by the evaluation.
#[derive(Debug, Clone)]
pub(crate) enum Text<'a> {
    Borrowed(&'a str),
    Owned(Rc<str>),
}

impl Text<'_> {
    /// Returns the text without counting it as read. This is for searches, which can end early and charge as they scan.
    pub fn uncounted(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Owned(text) => text,
        }
    }

    /// Returns the length in bytes, without counting the text as read.
    pub fn len(&self) -> usize {
        self.uncounted().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Every access counts as reading the whole text, for the check in [`work`].
impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        work::note(self.len());
        self.uncounted()
    }
}

impl PartialEq for Text<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && **self == **other
    }
}

impl Eq for Text<'_> {}

impl Hash for Text<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl std::borrow::Borrow<str> for Text<'_> {
    fn borrow(&self) -> &str {
        self
    }
}

/// Index of a function object in the evaluator. Functions are indexes instead of pointers, so closures that refer to
/// each other cannot leak, and dropping a long chain of them does not recurse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FunctionId(pub u32);

/// An array that the evaluation built, with the flags that JSONata's rules need.
#[derive(Debug, Clone, Default)]
pub(crate) struct Array<'a> {
    pub items: Vec<Value<'a>>,
    /// Levels of nesting, including this one.
    pub depth: u32,
    /// Whether this is a sequence of results. A sequence with one item becomes that item, and an empty one becomes
    /// `Undefined`.
    pub sequence: bool,
    /// Whether a sequence with one item stays an array, because the source has `[]`.
    pub keep_singleton: bool,
    /// Whether a path contains this array as `[…]`. It is then not flattened into the surrounding sequence.
    pub constructed: bool,
    /// Whether this is the wrapper around an input that is an array.
    pub outer_wrapper: bool,
}

impl Array<'_> {
    /// Returns an empty array with the same flags.
    pub fn clone_flags(&self) -> Self {
        Self {
            items: Vec::new(),
            depth: 1,
            sequence: self.sequence,
            keep_singleton: self.keep_singleton,
            constructed: self.constructed,
            outer_wrapper: self.outer_wrapper,
        }
    }
}

/// An object that the evaluation built.
#[derive(Debug, Clone, Default)]
pub(crate) struct Object<'a> {
    pub entries: IndexMap<Text<'a>, Value<'a>>,
    /// Levels of nesting, including this one.
    pub depth: u32,
}

/// An item in a path that binds variables (`@`, `#`, `%`), with these variables.
#[derive(Debug, Clone)]
pub(crate) struct Tuple<'a> {
    pub context: Value<'a>,
    pub names: Vec<(&'a str, Value<'a>)>,
}

impl<'a> Tuple<'a> {
    pub fn set(&mut self, name: &'a str, value: Value<'a>) {
        match self.names.iter_mut().find(|(known, _)| *known == name) {
            Some((_, slot)) => *slot = value,
            None => self.names.push((name, value)),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Value<'a> {
    Undefined,
    Null,
    Bool(bool),
    Number(f64),
    /// A number that may not fit a double, such as an id of 64 bits. It keeps its digits.
    Exact(Number),
    String(Text<'a>),
    JsonArray(&'a Vec<Json>),
    JsonObject(&'a serde_json::Map<String, Json>),
    Array(Rc<Array<'a>>),
    Object(Rc<Object<'a>>),
    Builtin(&'static Builtin),
    Function(FunctionId),
    Pattern(&'a Pattern),
    /// Items with their variables. This exists only between the steps of a path that binds variables.
    Tuples(Rc<Vec<Tuple<'a>>>),
}

impl<'a> Value<'a> {
    pub fn from_json(json: &'a Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(number) => Self::from_number(number),
            Json::String(text) => Self::String(Text::Borrowed(text)),
            Json::Array(items) => Self::JsonArray(items),
            Json::Object(entries) => Self::JsonObject(entries),
        }
    }

    /// Returns an integer of up to 64 bits with all its digits, and `None` for a larger one.
    pub fn from_integer(integer: i128) -> Option<Self> {
        Number::from_i128(integer).map(|number| Self::from_number(&number))
    }

    /// Returns the value of an integer of up to 64 bits that may not fit a double.
    pub fn as_long(&self) -> Option<i128> {
        match self {
            Self::Exact(number) => number.as_i128(),
            _ => None,
        }
    }

    /// Returns the value of any integer whose digits are certain.
    pub fn as_integer(&self) -> Option<i128> {
        match *self {
            Self::Number(number)
                if number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX as f64 =>
            {
                Some(number as i128)
            }
            _ => self.as_long(),
        }
    }

    /// Returns the integer in a text if it has up to 64 bits and may not fit a double.
    pub fn long_of(text: &str) -> Option<Number> {
        let integer: i128 = text.parse().ok()?;
        Number::from_i128(integer).filter(|_| integer.unsigned_abs() > EXACT_INTEGER_MAX.into())
    }

    pub fn from_number(number: &Number) -> Self {
        let exact = match (number.as_i64(), number.as_u64()) {
            (Some(integer), _) => integer.unsigned_abs() <= EXACT_INTEGER_MAX,
            (None, Some(_)) => false,
            (None, None) => number.as_f64().is_some_and(|size| size.abs() < ROUNDED_MIN),
        };
        match number.as_f64() {
            Some(double) if exact => Self::Number(double),
            _ => Self::Exact(number.clone()),
        }
    }

    pub fn text(text: impl Into<Rc<str>>) -> Self {
        Self::String(Text::Owned(text.into()))
    }

    pub fn is_undefined(&self) -> bool {
        matches!(self, Self::Undefined)
    }

    pub fn is_array(&self) -> bool {
        matches!(self, Self::JsonArray(_) | Self::Array(_) | Self::Tuples(_))
    }

    pub fn is_object(&self) -> bool {
        matches!(self, Self::JsonObject(_) | Self::Object(_))
    }

    pub fn is_function(&self) -> bool {
        matches!(
            self,
            Self::Builtin(_) | Self::Function(_) | Self::Pattern(_)
        )
    }

    pub fn is_sequence(&self) -> bool {
        match self {
            Self::Array(array) => array.sequence,
            Self::Tuples(_) => true,
            _ => false,
        }
    }

    pub fn as_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Exact(number) => number.as_f64(),
            _ => None,
        }
    }

    pub fn is_string(&self) -> bool {
        matches!(self, Self::String(_))
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the number of items. A value that is not an array counts as one item.
    pub fn len(&self) -> usize {
        match self {
            Self::JsonArray(items) => items.len(),
            Self::Array(array) => array.items.len(),
            Self::Tuples(tuples) => tuples.len(),
            _ => 1,
        }
    }

    /// Returns the item at `index`, or `Undefined` after the end. A value that is not an array is its own only item.
    pub fn item(&self, index: usize) -> Value<'a> {
        work::note(work::VALUE_BYTES);
        match self {
            Self::JsonArray(items) => items.get(index).map_or(Self::Undefined, Self::from_json),
            Self::Array(array) => array.items.get(index).cloned().unwrap_or(Self::Undefined),
            Self::Tuples(tuples) => tuples
                .get(index)
                .map_or(Self::Undefined, |tuple| tuple.context.clone()),
            other if index == 0 => other.clone(),
            _ => Self::Undefined,
        }
    }

    /// Returns the items. A value that is not an array is its own only item.
    pub fn items(&self) -> impl Iterator<Item = Value<'a>> + '_ {
        (0..self.len()).map(|index| self.item(index))
    }

    /// Returns the member `name` of an object, or `Undefined` if there is none. Hashes the name.
    pub fn member(&self, name: &str) -> Value<'a> {
        work::note(work::VALUE_BYTES + name.len());
        match self {
            Self::JsonObject(entries) => entries.get(name).map_or(Self::Undefined, Self::from_json),
            Self::Object(object) => object.entries.get(name).cloned().unwrap_or(Self::Undefined),
            _ => Self::Undefined,
        }
    }

    /// Returns the number of members of an object, and 0 for any other value.
    pub fn member_count(&self) -> usize {
        match self {
            Self::JsonObject(entries) => entries.len(),
            Self::Object(object) => object.entries.len(),
            _ => 0,
        }
    }

    /// Returns the members of an object in their order, and none for any other value.
    pub fn members(&self) -> impl Iterator<Item = (Text<'a>, Value<'a>)> + '_ {
        work::note(work::VALUE_BYTES * self.member_count());
        let (read, built) = match self {
            Self::JsonObject(entries) => (Some(*entries), None),
            Self::Object(object) => (None, Some(&object.entries)),
            _ => (None, None),
        };
        let read = read.into_iter().flatten();
        let built = built.into_iter().flatten();
        read.map(|(name, value)| (Text::Borrowed(name.as_str()), Self::from_json(value)))
            .chain(built.map(|(name, value)| (name.clone(), value.clone())))
    }

    /// Returns the levels of nesting that the evaluation built. A borrowed array or object counts as one level.
    pub fn depth(&self) -> u32 {
        match self {
            Self::JsonArray(_) | Self::JsonObject(_) => 1,
            Self::Array(array) => array.depth,
            Self::Object(object) => object.depth,
            Self::Tuples(tuples) => {
                tuples
                    .iter()
                    .map(|tuple| tuple.context.depth())
                    .max()
                    .unwrap_or(0)
                    + 1
            }
            _ => 0,
        }
    }

    /// Returns the type with an article for messages, such as "a string".
    pub fn described(&self) -> &'static str {
        match self.kind() {
            "nothing" => "nothing",
            "null" => "null",
            "boolean" => "a boolean",
            "number" => "a number",
            "string" => "a string",
            "array" => "an array",
            "object" => "an object",
            _ => "a function",
        }
    }

    /// Returns the name of the type, as `$type` does.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Undefined => "nothing",
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(_) | Self::Exact(_) => "number",
            Self::String(_) => "string",
            Self::JsonArray(_) | Self::Array(_) | Self::Tuples(_) => "array",
            Self::JsonObject(_) | Self::Object(_) => "object",
            Self::Builtin(_) | Self::Function(_) | Self::Pattern(_) => "function",
        }
    }
}
