//! Converts between the values of databases and JSON. No number is rounded without an error.

use std::borrow::Cow;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::Value;
use tidemill_connector::Fault;

use crate::{fault, time};

/// JSON numbers are floats for most readers, which tell whole numbers apart up to this one.
const EXACT_MAX: u128 = (1 << 53) - 1;

/// The type of a column or a parameter, as far as it matters here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Unknown,
    Text,
    /// MySQL's ENUM and SET. They are sorted by number, but compared as text.
    Choice,
    Bool,
    Integer,
    Decimal,
    Float,
    Date,
    /// A time without a zone.
    Local,
    /// A time with a zone.
    Instant,
    /// PostgreSQL's `time`, which has neither a date nor a zone.
    TimeOfDay,
    Bytes,
    Json,
}

impl Kind {
    pub fn is_number(self) -> bool {
        matches!(self, Self::Integer | Self::Decimal | Self::Float)
    }

    pub fn is_time(self) -> bool {
        matches!(self, Self::Date | Self::Local | Self::Instant)
    }
}

/// The field `decimals`.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum Decimals {
    #[default]
    Number,
    Text,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub kind: Kind,
    /// The column is an array of PostgreSQL, and `kind` describes its elements.
    pub is_list: bool,
}

impl Column {
    /// Converts a value in the text form of PostgreSQL. Binary data is `\x` and hexadecimal digits.
    pub fn json(&self, text: &str, decimals: Decimals) -> Result<Value, Fault> {
        if !self.is_list {
            return self.scalar(text, decimals);
        }
        // An array that does not begin at index 1 has its bounds in front.
        let start = text.find('{').ok_or_else(|| self.unreadable())?;
        self.list(&mut text[start + 1..].chars(), decimals, 1)
    }

    fn scalar(&self, text: &str, decimals: Decimals) -> Result<Value, Fault> {
        let exact = |number: Option<Value>| match (number, decimals) {
            (Some(number), _) => Ok(number),
            (None, Decimals::Text) => Ok(text.into()),
            (None, Decimals::Number) => Err(self.rounded()),
        };
        Ok(match self.kind {
            Kind::Unknown | Kind::Text | Kind::Choice | Kind::Date | Kind::TimeOfDay => text.into(),
            Kind::Bool => (text == "t").into(),
            Kind::Integer => exact(integer(text))?,
            Kind::Decimal if decimals == Decimals::Text => text.into(),
            Kind::Decimal | Kind::Float if matches!(text, "NaN" | "Infinity" | "-Infinity") => {
                text.into()
            }
            Kind::Decimal => exact(decimal(text))?,
            Kind::Float => text.parse::<f64>().map_err(|_| self.unreadable())?.into(),
            Kind::Local => {
                time::read(text).map_or(text.into(), |(time, _)| format!("{time:?}").into())
            }
            Kind::Instant => {
                time::read(text).map_or(text.into(), |(time, _)| format!("{time:?}Z").into())
            }
            Kind::Bytes => {
                let digits = text.as_bytes().get(2..).unwrap_or_default();
                let bytes = data_encoding::HEXLOWER
                    .decode(digits)
                    .map_err(|_| self.unreadable())?;
                BASE64_STANDARD.encode(bytes).into()
            }
            Kind::Json => serde_json::from_str(&self.quote_inexact(text, decimals)?)
                .map_err(|_| self.unreadable())?,
        })
    }

    /// Reads the elements of an array up to its closing brace.
    fn list(
        &self,
        rest: &mut std::str::Chars<'_>,
        decimals: Decimals,
        depth: u8,
    ) -> Result<Value, Fault> {
        let (mut items, mut item) = (Vec::new(), String::new());
        let (mut is_inside, mut was_quoted) = (false, false);
        loop {
            match rest.next().ok_or_else(|| self.unreadable())? {
                '\\' => item.extend(rest.next()),
                '"' => (is_inside, was_quoted) = (!is_inside, true),
                other if is_inside => item.push(other),
                // PostgreSQL has at most 6 dimensions.
                '{' if depth == 6 => return Err(self.unreadable()),
                '{' => items.push(self.list(rest, decimals, depth + 1)?),
                end @ (',' | '}') => {
                    match item.as_str() {
                        "" if !was_quoted => {}
                        "NULL" if !was_quoted => items.push(Value::Null),
                        text => items.push(self.scalar(text, decimals)?),
                    }
                    if end == '}' {
                        return Ok(items.into());
                    }
                    item.clear();
                    was_quoted = false;
                }
                other => item.push(other),
            }
        }
    }

    /// Puts quotes around the numbers of a JSON document that would be rounded.
    fn quote_inexact(&self, text: &str, decimals: Decimals) -> Result<String, Fault> {
        let (mut quoted, mut rest, mut is_inside) = (String::new(), text.chars(), false);
        loop {
            let here = rest.as_str();
            match rest.next() {
                None => return Ok(quoted),
                Some('\\') => quoted.extend(Some('\\').into_iter().chain(rest.next())),
                Some('-' | '0'..='9') if !is_inside => {
                    let end =
                        here.find(|one| !matches!(one, '0'..='9' | '-' | '+' | '.' | 'e' | 'E'));
                    let (number, after) = here.split_at(end.unwrap_or(here.len()));
                    match (decimal(number), decimals) {
                        (Some(_), _) => quoted.push_str(number),
                        (None, Decimals::Text) => quoted.extend(["\"", number, "\""]),
                        (None, Decimals::Number) => return Err(self.rounded()),
                    }
                    rest = after.chars();
                }
                Some(other) => {
                    is_inside ^= other == '"';
                    quoted.push(other);
                }
            }
        }
    }

    fn rounded(&self) -> Fault {
        let reason = "has a number that JSON would round. Set `decimals: text` to get it as text";
        fault::in_column("SQL_NUMBER_INEXACT", &self.name, reason)
    }

    pub fn unreadable(&self) -> Fault {
        fault::in_column(
            "SQL_COLUMN_INVALID",
            &self.name,
            "has a value that cannot be read. Cast it to text",
        )
    }
}

fn integer(text: &str) -> Option<Value> {
    let number = text.parse::<i64>().ok()?;
    (u128::from(number.unsigned_abs()) <= EXACT_MAX).then(|| number.into())
}

/// Returns the number if a float prints with the same digits.
fn decimal(text: &str) -> Option<Value> {
    let digits = |text: &str| {
        let digits: String = text
            .chars()
            .take_while(|one| !"eE".contains(*one))
            .filter(char::is_ascii_digit)
            .collect();
        digits.trim_matches('0').to_owned()
    };
    // Such an integer is probably an id. A float may print with its digits by chance, and still has another value.
    if text
        .parse::<i128>()
        .is_ok_and(|whole| whole.unsigned_abs() <= u64::MAX.into())
    {
        return integer(text);
    }
    let number = text
        .parse::<f64>()
        .ok()
        .filter(|number| number.is_finite())?;
    (digits(text) == digits(&format!("{number:e}"))).then(|| number.into())
}

/// Returns a parameter as text. Lists and objects become JSON.
pub fn text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => text.into(),
        // Expressions compute with floats, and an integer column accepts neither `5.0` nor `1e16`.
        Value::Number(number) if number.is_f64() => {
            number.as_f64().unwrap_or_default().to_string().into()
        }
        other => other.to_string().into(),
    }
}

/// Returns a parameter for a binary column.
pub fn bytes(value: &Value) -> Result<Vec<u8>, Fault> {
    let bytes = value
        .as_str()
        .and_then(|text| BASE64_STANDARD.decode(text).ok());
    bytes.ok_or_else(|| {
        Fault::field(
            "fields",
            "the value for a binary column must be a text in base64",
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn column(kind: Kind, is_list: bool) -> Column {
        Column {
            name: "a".into(),
            kind,
            is_list,
        }
    }

    #[test]
    fn numbers_are_exact_or_rejected() {
        let read = |kind, text| column(kind, false).json(text, Decimals::Number).ok();
        assert_eq!(read(Kind::Decimal, "-19.90"), Some(json!(-19.9)));
        assert_eq!(read(Kind::Decimal, "0.000"), Some(json!(0.0)));
        assert_eq!(read(Kind::Decimal, "0.12345678901234567890"), None);
        assert_eq!(
            read(Kind::Integer, "9007199254740991"),
            Some(json!(9_007_199_254_740_991_i64))
        );
        assert_eq!(read(Kind::Integer, "-9007199254740993"), None);
        assert_eq!(read(Kind::Decimal, "1234567890123456800"), None);
        assert_eq!(read(Kind::Json, "[1e-999]"), None);
        let text = r#"{"a\"9007199254740993": [9007199254740993, 1.5e3, true]}"#;
        let read = column(Kind::Json, false).json(text, Decimals::Text);
        assert_eq!(
            read,
            Ok(json!({"a\"9007199254740993": ["9007199254740993", 1500.0, true]}))
        );
    }

    #[test]
    fn arrays_become_lists() {
        let read = |text: &str| column(Kind::Text, true).json(text, Decimals::Number).ok();
        let list = json!([["a", null], ["NULL", ""], ["\"},", "b"]]);
        assert_eq!(
            read(r#"[0:2][1:2]={{a,NULL},{"NULL",""},{"\"},",b}}"#),
            Some(list)
        );
        assert_eq!(read("{}"), Some(json!([])));
        assert_eq!(read(&"{".repeat(100_000)), None);
    }
}
