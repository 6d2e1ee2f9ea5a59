//! The fields that `read` and `write` have in common.

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};

/// The delimiters that `read` finds by itself.
pub const USUAL_DELIMITERS: [u8; 4] = *b",;\t|";
/// Expressions compute with doubles, which hold all whole numbers up to this one.
pub const WHOLE_MAX: f64 = 9_007_199_254_740_991.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Csv,
    Xlsx,
    Jsonl,
}

impl Format {
    pub fn of_name(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let (_, ending) = name.trim_end_matches(".gz").rsplit_once('.')?;
        match ending {
            "csv" | "tsv" => Some(Self::Csv),
            "xlsx" | "xlsm" => Some(Self::Xlsx),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Decimal {
    #[serde(rename = ".")]
    Point,
    #[serde(rename = ",")]
    Comma,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Delimiter(pub u8);

impl TryFrom<String> for Delimiter {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match *text.as_bytes() {
            [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n\0".contains(&byte) => {
                Ok(Self(byte))
            }
            _ => Err(
                r#"must be one ASCII character, such as ";" or "\t", but no letter, digit, quote or line break"#,
            ),
        }
    }
}

impl From<Delimiter> for String {
    fn from(delimiter: Delimiter) -> Self {
        char::from(delimiter.0).into()
    }
}

/// Returns a whole number as an integer, so that it is written as `5` and not as `5.0`.
pub fn number(value: f64) -> Value {
    if value.fract() == 0.0 && value.abs() <= WHOLE_MAX {
        Value::from(value as i64)
    } else {
        Value::from(value)
    }
}

/// Returns a number as a text. As in JavaScript, a whole number with up to 21 digits has neither a fraction nor an exponent.
pub fn text_of(number: &Number) -> String {
    match number.as_f64() {
        Some(0.0) => "0".to_owned(),
        Some(float) if number.is_f64() && float.fract() == 0.0 && float.abs() < 1e21 => {
            float.to_string()
        }
        _ => number.to_string(),
    }
}
