//! Converts cells to the types that `columns` names.

use chrono::NaiveDate;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{dates::DateFormat, numbers};
use crate::{
    faults::shown,
    format::{Decimal, text_of},
};

const TRUE: [&str; 7] = ["true", "yes", "1", "wahr", "ja", "vrai", "oui"];
const FALSE: [&str; 7] = ["false", "no", "0", "falsch", "nein", "faux", "non"];

/// A cell as its file has it. The names are short because an unpacked sheet repeats them for each cell.
#[derive(Deserialize, Serialize)]
pub enum Cell {
    #[serde(rename = "v")]
    Value(Value),
    /// A date, time or duration of Excel, as an ISO text.
    #[serde(rename = "d")]
    Date(String),
    /// An error of Excel, such as `#DIV/0!`.
    #[serde(rename = "e")]
    Error(String),
}

impl Cell {
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Value(value) if value.is_null() || value == "")
    }

    pub fn into_text(self) -> String {
        match self {
            Self::Value(Value::String(text)) | Self::Date(text) | Self::Error(text) => text,
            Self::Value(Value::Number(number)) => text_of(&number),
            Self::Value(other) => other.to_string(),
        }
    }

    /// Returns the value for a row, or the reason why the cell has none.
    pub fn convert(self, to: Option<&Type>, decimal: Option<Decimal>) -> Result<Value, String> {
        match (self, to) {
            (Self::Value(Value::Null), _) => Ok(Value::Null),
            (cell, Some(Type::Text)) => Ok(cell.into_text().into()),
            (Self::Error(error), _) => Err(format!(
                "has the error {}: correct the cell and save the file in Excel, or give the column the type `text`",
                shown(&error)
            )),
            (Self::Date(text), None) => Ok(text.into()),
            // A time is no date. A formula that reads an empty cell returns the time 00:00.
            (Self::Date(text), Some(Type::Date(_)))
                if NaiveDate::parse_and_remainder(&text, "%F").is_ok() =>
            {
                Ok(text.into())
            }
            (Self::Value(value), None)
            | (Self::Value(value @ Value::Number(_)), Some(Type::Number)) => Ok(value),
            (cell, Some(to)) => {
                let text = cell.into_text();
                let parsed = to.parse(text.trim(), decimal);
                parsed.map_err(|reason| format!("has {}, which {reason}", shown(&text)))
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub enum Type {
    Text,
    Number,
    Boolean,
    Date(DateFormat),
}

impl Type {
    fn parse(&self, text: &str, decimal: Option<Decimal>) -> Result<Value, String> {
        let is_among = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        match self {
            Self::Text => Ok(text.into()),
            _ if text.is_empty() => Ok(Value::Null),
            Self::Number => numbers::parse(text, decimal).map_err(str::to_owned),
            Self::Boolean if is_among(&TRUE) => Ok(true.into()),
            Self::Boolean if is_among(&FALSE) => Ok(false.into()),
            Self::Boolean => Err(format!(
                "is none of {}, {}",
                TRUE.join(", "),
                FALSE.join(", ")
            )),
            Self::Date(format) => format.parse(text).map(Value::from),
        }
    }
}

impl TryFrom<Value> for Type {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let (name, format) = match value.as_object().map(serde_json::Map::len) {
            Some(1) => (&value["type"], None),
            Some(2) if value["format"].is_string() => (&value["type"], value["format"].as_str()),
            _ => (&value, None),
        };
        match (name.as_str(), format) {
            (Some("text"), None) => Ok(Self::Text),
            (Some("number"), None) => Ok(Self::Number),
            (Some("boolean"), None) => Ok(Self::Boolean),
            (Some("date"), format) => DateFormat::new(format).map(Self::Date),
            _ => Err(
                "must be text, number, boolean, date, or such as {type: date, format: DD.MM.YYYY}",
            ),
        }
    }
}
