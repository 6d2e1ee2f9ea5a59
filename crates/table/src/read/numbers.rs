//! Reads numbers without rounding them.

use serde_json::Value;

use crate::format::{Decimal, WHOLE_MAX, number};

const INVALID: &str = "is no number: check `decimal`";
const AMBIGUOUS: &str = "may have a thousands separator or decimals: set `decimal`";
const ROUNDED: &str = "would be rounded as a number: read the column as text";
/// French Excel separates thousands with spaces that do not break, and Swiss Excel with apostrophes.
const THOUSANDS: [char; 7] = ['.', ',', ' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// Reads a number as people write it. The error continues a sentence about the text.
pub fn parse(text: &str, decimal: Option<Decimal>) -> Result<Value, &'static str> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) =
        unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let mark = if decimal == Some(Decimal::Comma) {
        ','
    } else {
        '.'
    };
    let (whole, fraction) = mantissa.split_once(mark).unwrap_or((mantissa, ""));
    let separator = whole.chars().find(|one| THOUSANDS.contains(one));
    let is_whole_valid =
        separator.map_or(are_digits(whole), |separator| is_grouped(whole, separator));
    // Nobody groups the digits before an exponent, so the separator is the decimal mark of another language.
    let is_misread = separator.is_some() && !exponent.is_empty();
    if !is_whole_valid || !are_digits(fraction) || is_misread {
        return Err(INVALID);
    }
    let is_ambiguous = |mark| mantissa.matches(mark).count() == 1 && is_grouped(mantissa, mark);
    if decimal.is_none() && exponent.is_empty() && (is_ambiguous('.') || is_ambiguous(',')) {
        return Err(AMBIGUOUS);
    }
    let plain = format!("{}.{fraction}{exponent}", whole.replace(THOUSANDS, ""));
    let value: f64 = plain.parse().map_err(|_| INVALID)?;
    if digits(&plain) != digits(&format!("{value:e}"))
        || !value.is_finite()
        || (exponent.is_empty() && value > WHOLE_MAX)
    {
        return Err(ROUNDED);
    }
    Ok(number(if text.starts_with('-') { -value } else { value }))
}

/// Returns the first number of a valid JSON text that loses digits when it is parsed.
pub fn rounded_in_json(json: &str) -> Option<&str> {
    let bytes = json.as_bytes();
    let (mut at, mut is_in_text) = (0, false);
    while let Some(&byte) = bytes.get(at) {
        let mut length = 1;
        match byte {
            b'\\' => length = 2,
            b'"' => is_in_text = !is_in_text,
            b'-' | b'0'..=b'9' if !is_in_text => {
                length = bytes[at..]
                    .iter()
                    .take_while(|one| b"0123456789+-.eE".contains(one))
                    .count();
                let token = &json[at..at + length];
                if !survives(token) {
                    return Some(token);
                }
            }
            _ => {}
        }
        at += length;
    }
    None
}

fn survives(token: &str) -> bool {
    let is_double = |value: f64| {
        // Many programs print a double with 17 digits, although fewer would name it.
        [format!("{value:e}"), format!("{value:.16e}")]
            .iter()
            .any(|printed| digits(printed) == digits(token))
    };
    token.parse::<i64>().is_ok()
        || token.parse::<u64>().is_ok()
        || token.parse().is_ok_and(is_double)
}

/// Returns the significant digits of a number.
fn digits(number: &str) -> String {
    let mantissa = number.chars().take_while(|one| !matches!(one, 'e' | 'E'));
    let all: String = mantissa.filter(char::is_ascii_digit).collect();
    all.trim_matches('0').to_owned()
}

fn are_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_grouped(text: &str, separator: char) -> bool {
    let mut groups = text.split(separator);
    let first = groups.next().unwrap_or_default();
    let is_first_valid =
        (1..=3).contains(&first.len()) && are_digits(first) && !first.starts_with('0');
    is_first_valid && groups.all(|group| group.len() == 3 && are_digits(group))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        Decimal::{Comma, Point},
        *,
    };

    #[test]
    fn numbers_are_exact_or_rejected() {
        for (text, decimal, expected) in [
            ("0049", None, Ok(json!(49))),
            ("-12.50", None, Ok(json!(-12.5))),
            ("0.125", None, Ok(json!(0.125))),
            ("1,234.5", None, Ok(json!(1234.5))),
            ("1,234,567", None, Ok(json!(1_234_567))),
            ("1.234", None, Err(AMBIGUOUS)),
            ("1,234", None, Err(AMBIGUOUS)),
            ("1,5", None, Err(INVALID)),
            ("1.234", Some(Point), Ok(json!(1.234))),
            ("1.234", Some(Comma), Ok(json!(1234))),
            ("1'234.50", Some(Point), Ok(json!(1234.5))),
            ("1,5E+03", Some(Comma), Ok(json!(1500))),
            ("1,234E+03", None, Err(INVALID)),
            ("1.234E+03", Some(Comma), Err(INVALID)),
            ("1.5", Some(Comma), Err(INVALID)),
            ("0.125", Some(Comma), Err(INVALID)),
            ("1,234.5", Some(Comma), Err(INVALID)),
            ("1.234,5", Some(Point), Err(INVALID)),
            (
                "9007199254740991",
                None,
                Ok(json!(9_007_199_254_740_991_u64)),
            ),
            ("9007199254740992", None, Err(ROUNDED)),
            ("70368744177664.09", None, Err(ROUNDED)),
            ("1e999", None, Err(ROUNDED)),
            ("1e-999", None, Err(ROUNDED)),
        ] {
            assert_eq!(parse(text, decimal), expected, "{text}");
        }
        for text in [
            "-", ".", "e5", "1e", "--1", "NaN", "inf", "12 €", "5%", "1-", "0x10",
        ] {
            assert_eq!(parse(text, None), Err(INVALID), "{text}");
        }
    }

    #[test]
    fn json_numbers_that_lose_digits_are_found() {
        let exact = r#"{"a\"123456789012345678901": [18446744073709551615, -0.0, 0.10000000000000001, 1E+2]}"#;
        assert_eq!(rounded_in_json(exact), None);
        let long = r#"{"a\\": 123456789012345678901}"#;
        assert_eq!(rounded_in_json(long), Some("123456789012345678901"));
    }
}
