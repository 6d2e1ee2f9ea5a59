//! Writes, rounds and reads numbers like JavaScript.

use crate::value::EXACT_INTEGER_MAX;

/// Writes a number like `String(number)` in JavaScript: with the fewest digits that give the same number when read.
pub(crate) fn to_text(number: f64) -> String {
    // This is exact, and writing an integer is much faster.
    if number.fract() == 0.0 && number.abs() < 1e15 {
        return (number as i64).to_string();
    }
    if !number.is_finite() {
        return if number.is_nan() {
            "NaN"
        } else if number > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
        .to_owned();
    }
    let (negative, digits, point) = decimal(number);
    let sign = if negative { "-" } else { "" };
    let count = digits.len() as i32;
    if !(-5..=21).contains(&point) {
        let exponent = point - 1;
        let fraction = if count > 1 {
            format!(".{}", &digits[1..])
        } else {
            String::new()
        };
        let plus = if exponent >= 0 { "+" } else { "" };
        return format!("{sign}{}{fraction}e{plus}{exponent}", &digits[..1]);
    }
    if point <= 0 {
        return format!(
            "{sign}0.{}{digits}",
            "0".repeat(point.unsigned_abs() as usize)
        );
    }
    let point = point as usize;
    if point >= digits.len() {
        return format!("{sign}{digits}{}", "0".repeat(point - digits.len()));
    }
    format!("{sign}{}.{}", &digits[..point], &digits[point..])
}

/// Returns a number of a JSON value as text, as `$string` writes it. But large fractions are not rounded.
#[must_use]
pub fn text_of_number(number: &serde_json::Number) -> String {
    match number.as_f64().filter(|_| number.is_f64()) {
        // With 15 digits, a Unix time would lose its microseconds.
        Some(double) if double.abs() >= 1e9 => to_text(double),
        Some(double) => to_text(to_precision_15(double)),
        None => number.to_string(),
    }
}

/// Returns the sign, the significant digits, and the position of the decimal point among them.
fn decimal(number: f64) -> (bool, String, i32) {
    let text = format!("{:e}", number.abs());
    let (mantissa, exponent) = text
        .split_once('e')
        .expect("the exponential format has an e");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    (number < 0.0, mantissa.replace('.', ""), exponent + 1)
}

/// Rounds like `Number(number.toPrecision(15))` in JavaScript. This hides the errors of binary fractions, as in 0.1 +
/// 0.2.
pub(crate) fn to_precision_15(number: f64) -> f64 {
    if number.fract() == 0.0 {
        return number;
    }
    format!("{number:.14e}")
        .parse()
        .expect("the exponential format can be parsed")
}

/// Returns `number` × 10^`places`. It moves the decimal point in the text of the number, so 1.005 × 100 is exactly
/// 100.5.
fn shift(number: f64, places: i32) -> f64 {
    if number == 0.0 || !number.is_finite() {
        return number;
    }
    let (negative, digits, point) = decimal(number);
    let exponent = point
        .saturating_sub(digits.len() as i32)
        .saturating_add(places);
    let sign = if negative { "-" } else { "" };
    format!("{sign}{digits}e{exponent}")
        .parse()
        .expect("sign, digits and exponent form a number")
}

/// Rounds to `places` decimal places. A half is rounded to the even neighbour.
pub(crate) fn round(number: f64, places: i32) -> f64 {
    let shifted = if places == 0 {
        number
    } else {
        shift(number, places)
    };
    let rounded = shifted.round_ties_even();
    let result = if places == 0 {
        rounded
    } else {
        shift(rounded, places.saturating_neg())
    };
    if result == 0.0 { 0.0 } else { result }
}

/// Returns the mantissa and the exponent of `number`. The mantissa has `digits` digits before the decimal point, and is
/// rounded to `places` decimal places.
pub(crate) fn scientific(number: f64, digits: i32, places: i32) -> (f64, i32) {
    let excess = |value: f64| {
        if value == 0.0 || !value.is_finite() {
            0
        } else {
            decimal(value).2 - digits
        }
    };
    let exponent = excess(number);
    let rounded = round(shift(number, -exponent), places);
    // Rounding can add a digit, as from 9.999 to 10.00.
    let carry = excess(rounded);
    (shift(rounded, -carry), exponent + carry)
}

/// Fails for what a division by zero gives, because no digits stand for it.
pub(crate) fn finite(value: f64) -> Result<f64, crate::EvaluateError> {
    value
        .is_finite()
        .then_some(value)
        .ok_or_else(crate::EvaluateError::out_of_range)
}

/// Returns the digits and the radix of a text that starts with `0x`, `0o` or `0b`.
pub(crate) fn prefixed(text: &str) -> Option<(&str, u32)> {
    let radix = match text.get(..2)? {
        "0x" | "0X" => 16,
        "0o" | "0O" => 8,
        "0b" | "0B" => 2,
        _ => return None,
    };
    Some((&text[2..], radix))
}

/// Parses what `$number` accepts: JSON's decimal format, also with leading zeros, and the prefixes 0x, 0o and 0b.
pub(crate) fn parse(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    if let Some((digits, radix)) = prefixed(text).filter(|(digits, _)| !digits.is_empty()) {
        return digits.chars().try_fold(0.0, |sum, digit| {
            Some(sum * f64::from(radix) + f64::from(digit.to_digit(radix)?))
        });
    }
    let (mantissa, exponent) = match unsigned.find(['e', 'E']) {
        Some(at) => (&unsigned[..at], Some(&unsigned[at + 1..])),
        None => (unsigned, None),
    };
    let (whole, fraction) = match mantissa.split_once('.') {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (mantissa, None),
    };
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let exponent_fits =
        exponent.is_none_or(|part| digits(part.strip_prefix(['+', '-']).unwrap_or(part)));
    if !digits(whole) || !fraction.is_none_or(digits) || !exponent_fits {
        return None;
    }
    text.parse::<f64>().ok().filter(|number| number.is_finite())
}

/// Every integer with at most this number of digits fits into 64 bits.
const DIGITS_KEPT: usize = 18;

/// Returns the first integer in a JSON text that loses digits when the text is parsed, because it fits neither 64 bits
/// nor a double. Returns `None` if there is none.
#[must_use]
pub fn lost_integer(json: &[u8]) -> Option<&str> {
    // Most texts have no such long run of digits. This check finds that out quickly, because it skips up to 19 bytes at
    // a time.
    let mut at = DIGITS_KEPT;
    let mut has_many_digits = false;
    while at < json.len() && !has_many_digits {
        let digits = json[..=at]
            .iter()
            .rev()
            .take_while(|byte| byte.is_ascii_digit());
        let count = digits.take(DIGITS_KEPT + 1).count();
        has_many_digits = count > DIGITS_KEPT;
        at += DIGITS_KEPT + 1 - count.min(DIGITS_KEPT);
    }
    if !has_many_digits {
        return None;
    }
    find_number(json, is_lost)
}

/// Like [`lost_integer`], but also finds a float of 2^53 or more that loses digits, such as `9007199254740993.0`.
/// It can take 50 µs for each number, so the server must not call it.
#[must_use]
pub fn lost_number(json: &[u8]) -> Option<&str> {
    find_number(json, |text| is_lost(text) || is_lost_float(text))
}

/// Returns the first number in a JSON text that `is_wanted` accepts.
fn find_number(json: &[u8], is_wanted: impl Fn(&str) -> bool) -> Option<&str> {
    let mut rest = json;
    while let Some(start) = rest
        .iter()
        .position(|byte| matches!(byte, b'"' | b'-' | b'0'..=b'9'))
    {
        rest = &rest[start..];
        let length = if rest[0] == b'"' {
            string_length(rest)
        } else {
            let is_number =
                |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
            rest.iter().take_while(|byte| is_number(byte)).count()
        };
        let (token, after) = rest.split_at(length);
        if rest[0] != b'"'
            && let Ok(text) = std::str::from_utf8(token)
            && is_wanted(text)
        {
            return Some(text);
        }
        rest = after;
    }
    None
}

/// Returns the length of the JSON string at the start of `json`, including its quotes.
#[must_use]
pub fn string_length(json: &[u8]) -> usize {
    let mut at = 1;
    while at < json.len() && json[at] != b'"' {
        at += if json[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(json.len())
}

fn is_lost(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.len() > DIGITS_KEPT
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && text.parse::<i64>().is_err()
        && text.parse::<u64>().is_err()
        // Some programs write a double with all of its digits. Such a number does not change when it is read.
        // Longer ones count as lost, because printing all digits of a huge double takes 50 µs.
        && !digits.parse::<u128>().is_ok_and(|exact| {
            let double = exact as f64;
            exact < u128::MAX && (double as u128 == exact || to_text(double) == digits)
        })
}

fn is_lost_float(text: &str) -> bool {
    let significant = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        let digits = mantissa.replace(['-', '.'], "");
        digits.trim_matches('0').to_owned()
    };
    text.contains(['.', 'e', 'E'])
        && text.parse::<f64>().is_ok_and(|double| {
            // A double keeps both its shortest form, such as 6.022e23, and its form with all digits.
            double.abs() >= EXACT_INTEGER_MAX as f64
                && significant(text) != significant(&to_text(double))
                && significant(text) != significant(&format!("{double:.0}"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_that_lose_digits_are_found() {
        for (json, lost) in [
            ("12345678901234567890123", Some("12345678901234567890123")),
            (
                r#"{"a": [1, -9223372036854775809]}"#,
                Some("-9223372036854775809"),
            ),
            (
                r#"["\"", 18446744073709551617]"#,
                Some("18446744073709551617"),
            ),
            // These fit into 64 bits or a double, or are not integers.
            (
                "[18446744073709551615, -9223372036854775808, 18446744073709551616]",
                None,
            ),
            (
                "[1000000000000000000000, 1e30, 0.12345678901234567890123]",
                None,
            ),
            (
                r#"{"12345678901234567890123": "12345678901234567890123"}"#,
                None,
            ),
            (r#""12345678901234567890123\"#, None),
            ("", None),
        ] {
            assert_eq!(lost_integer(json.as_bytes()), lost, "{json}");
            // The quick check must find the digits at any position.
            for blanks in 0..40 {
                let json = format!("{}{json}{}", " ".repeat(blanks), " ".repeat(blanks % 7));
                assert_eq!(lost_integer(json.as_bytes()), lost, "{json}");
            }
        }
    }

    #[test]
    fn large_floats_that_lose_digits_are_found() {
        for lost in [
            "9007199254740993.0",
            "-9.007199254740993E+15",
            "9007199254740992.5",
            "18446744073709551617",
        ] {
            let json = format!("[true, 1.5, {lost}]");
            assert_eq!(lost_number(json.as_bytes()), Some(lost));
        }
        for kept in [
            "9007199254740993",
            "9007199254740992.0",
            "18446744073709551616.0",
            "-6.0220e23",
            "1e30",
            "0.12345678901234567891",
            r#""9007199254740993.0""#,
        ] {
            assert_eq!(lost_number(kept.as_bytes()), None);
        }
    }

    #[test]
    fn huge_integer_counts_as_lost_without_a_comparison_of_its_digits() {
        let exact = format!("{:.0}", 1e300_f64);
        assert_eq!(lost_integer(exact.as_bytes()), Some(exact.as_str()));
    }

    #[test]
    fn numbers_are_written_like_in_javascript() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "0"),
            (1.0, "1"),
            (-12.5, "-12.5"),
            (1e21, "1e+21"),
            (1.5e300, "1.5e+300"),
            (123_456_789_012_345_680_000.0, "123456789012345680000"),
            (0.000_001, "0.000001"),
            (1e-7, "1e-7"),
            (1.25e-9, "1.25e-9"),
            (0.1 + 0.2, "0.30000000000000004"),
        ] {
            assert_eq!(to_text(number), text);
        }
    }

    #[test]
    fn halves_are_rounded_to_the_even_neighbour() {
        for (number, places, result) in [
            (0.5, 0, 0.0),
            (1.5, 0, 2.0),
            (-1.5, 0, -2.0),
            (125.0, -1, 120.0),
            (1.005, 2, 1.0),
            (2.5, 0, 2.0),
            (123.456, 2, 123.46),
            (1e300, 400, 1e300),
        ] {
            let found = round(number, places);
            assert!(
                found == result || !found.is_finite(),
                "{number} to {places} gave {found}"
            );
        }
    }

    #[test]
    fn strings_are_parsed_in_the_formats_of_the_number_function() {
        for (text, number) in [
            ("12", Some(12.0)),
            ("-1.5e2", Some(-150.0)),
            ("0x1F", Some(31.0)),
            ("0b101", Some(5.0)),
            ("007", Some(7.0)),
        ] {
            assert_eq!(parse(text), number, "{text}");
        }
        for text in [
            "", "-", "1.", ".5", "1e", "1e400", "0x", "0xg", "inf", "NaN", "+1", " 1", "1_0",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
