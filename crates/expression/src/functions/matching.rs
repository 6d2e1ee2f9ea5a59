//! `$contains`, `$match`, `$replace` and `$split`, which search for a text or a regular expression.

use indexmap::IndexMap;

use crate::error::{EvaluateError, Result};
use crate::evaluator::{Arguments, Evaluator};
use crate::pattern::{Match, Pattern};
use crate::value::{Text, Value};

/// Returns the regular expression, or fails for any other value. Functions that act as patterns are not supported.
fn pattern<'a>(value: &Value<'a>) -> Result<&'a Pattern> {
    match value {
        Value::Pattern(pattern) => Ok(pattern),
        other => {
            let message = format!(
                "a string or a regular expression is wanted here, this is {}",
                other.described()
            );
            Err(EvaluateError::failed("T1010", message))
        }
    }
}

/// Returns the maximum number of matches, if there is one.
fn limit(value: &Value<'_>, code: &'static str) -> Result<Option<usize>> {
    match value.as_number() {
        None => Ok(None),
        Some(number) if number < 0.0 => Err(EvaluateError::failed(
            code,
            "the limit must not be negative",
        )),
        // A fraction is rounded up, because the reference implementation continues while the count is below the limit.
        Some(number) => Ok(Some(number.ceil() as usize)),
    }
}

pub(super) fn contains<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    Ok(match arguments.get(1) {
        Value::Undefined => Value::Undefined,
        Value::String(part) => {
            evaluator.charge_reading(text.len() + part.len())?;
            Value::Bool(text.contains(&*part))
        }
        other => {
            let pattern = pattern(&other)?;
            Value::Bool(evaluator.find(pattern, text.uncounted(), 0)?.is_some())
        }
    })
}

pub(super) fn find_matches<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    let limit = limit(&arguments.get(2), "D3040")?;
    let text: &str = &text;
    let found = evaluator.find_all(pattern(&arguments.get(1))?, text, limit)?;
    evaluator.charge_reading(text.len())?;
    // Positions count UTF-16 code units, as in JavaScript.
    let (mut bytes, mut units) = (0, 0);
    let mut results = Vec::with_capacity(found.len());
    for one in found {
        units += text[bytes..one.start].encode_utf16().count();
        bytes = one.start;
        let whole = evaluator.text(text[one.start..one.end].to_owned())?;
        let groups = evaluator.match_groups(text, &one)?;
        results.push(evaluator.object(IndexMap::from([
            (Text::Borrowed("match"), whole),
            (Text::Borrowed("index"), Value::Number(units as f64)),
            (Text::Borrowed("groups"), groups),
        ]))?);
    }
    evaluator.sequence(results)
}

pub(super) fn replace<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    let (wanted, replacement) = (arguments.get(1), arguments.get(2));
    if wanted.as_str() == Some("") {
        return Err(EvaluateError::failed(
            "D3010",
            "the second argument of $replace() must not be empty",
        ));
    }
    let limit = limit(&arguments.get(3), "D3011")?;
    if let Value::String(wanted) = &wanted {
        return replace_text(evaluator, &text, wanted, &replacement, limit);
    }
    let found = evaluator.find_all(pattern(&wanted)?, &text, limit)?;
    evaluator.charge_text(text.len())?;
    let text: &str = &text;
    let mut result = String::new();
    // Positions count UTF-16 code units, as in JavaScript.
    let (mut position, mut units) = (0, 0);
    for one in found {
        let between = &text[position..one.start];
        units += between.encode_utf16().count();
        let length = text[one.start..one.end].encode_utf16().count();
        result.push_str(between);
        position = one.end;
        match &replacement {
            Value::String(template) => substitute(evaluator, template, text, &one, &mut result)?,
            function => {
                let found = match_for_function(evaluator, text, &one, units, length)?;
                let replaced = evaluator.apply(function, vec![found], &Value::Null)?;
                let Some(replaced) = replaced.as_str() else {
                    let message = format!(
                        "the function gave {} as a replacement, not a string",
                        replaced.described()
                    );
                    return Err(EvaluateError::failed("D3012", message));
                };
                evaluator.charge_text(replaced.len())?;
                result.push_str(replaced);
            }
        }
        units += length;
    }
    result.push_str(&text[position..]);
    Ok(Value::text(result))
}

fn replace_text<'a>(
    evaluator: &mut Evaluator<'a>,
    text: &str,
    wanted: &str,
    replacement: &Value<'a>,
    limit: Option<usize>,
) -> Result<Value<'a>> {
    evaluator.charge_text(text.len() + wanted.len())?;
    let mut result = String::new();
    let mut position = 0;
    for (start, _) in text.match_indices(wanted).take(limit.unwrap_or(usize::MAX)) {
        evaluator.charge(1)?;
        let Some(replacement) = replacement.as_str() else {
            let message = format!(
                "the replacement must be a string, it is {}",
                replacement.described()
            );
            return Err(EvaluateError::failed("D3012", message));
        };
        evaluator.charge_text(replacement.len())?;
        result.push_str(&text[position..start]);
        result.push_str(replacement);
        position = start + wanted.len();
    }
    result.push_str(&text[position..]);
    Ok(Value::text(result))
}

/// Returns the match object that a replacement function receives.
fn match_for_function<'a>(
    evaluator: &mut Evaluator<'a>,
    text: &str,
    found: &Match,
    start: usize,
    length: usize,
) -> Result<Value<'a>> {
    let whole = evaluator.text(text[found.start..found.end].to_owned())?;
    let groups = evaluator.match_groups(text, found)?;
    evaluator.object(IndexMap::from([
        (Text::Borrowed("match"), whole),
        (Text::Borrowed("start"), Value::Number(start as f64)),
        (
            Text::Borrowed("end"),
            Value::Number((start + length) as f64),
        ),
        (Text::Borrowed("groups"), groups),
    ]))
}

/// Appends the replacement text to `result`, after replacing `$0`, `$1`, … and `$$` in it.
fn substitute(
    evaluator: &mut Evaluator<'_>,
    template: &str,
    text: &str,
    found: &Match,
    result: &mut String,
) -> Result<()> {
    let count = found.groups.len();
    let digits_max = if count == 0 {
        1
    } else {
        count.ilog10() as usize + 1
    };
    let mut rest = template;
    evaluator.charge_text(template.len())?;
    while let Some(at) = rest.find('$') {
        result.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            result.push('$');
            rest = after;
            continue;
        }
        if let Some(after) = rest.strip_prefix('0') {
            evaluator.charge_text(found.end - found.start)?;
            result.push_str(&text[found.start..found.end]);
            rest = after;
            continue;
        }
        let mut digits = rest
            .bytes()
            .take(digits_max)
            .take_while(u8::is_ascii_digit)
            .count();
        let mut index = rest[..digits].parse::<usize>().unwrap_or(0);
        if digits == digits_max && digits_max > 1 && index > count {
            digits -= 1;
            index = rest[..digits].parse().unwrap_or(0);
        }
        if digits == 0 {
            result.push('$');
            continue;
        }
        if let Some(Some((start, end))) = found.groups.get(index.wrapping_sub(1)) {
            evaluator.charge_text(end - start)?;
            result.push_str(&text[*start..*end]);
        }
        rest = &rest[digits..];
    }
    result.push_str(rest);
    Ok(())
}

pub(super) fn split<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    let limit = limit(&arguments.get(2), "D3020")?;
    evaluator.charge_reading(text.len())?;
    let mut parts = Vec::new();
    match arguments.get(1) {
        Value::String(separator) => {
            evaluator.charge_reading(separator.len())?;
            // For plain text a fraction is rounded down, as in JavaScript's `split`.
            let most = arguments
                .get(2)
                .as_number()
                .map_or(usize::MAX, |number| number.trunc() as usize);
            if separator.is_empty() {
                for character in text.chars().take(most) {
                    evaluator.charge_elements(1)?;
                    parts.push(evaluator.text(character.to_string())?);
                }
            } else {
                for part in text.split(&*separator).take(most) {
                    evaluator.charge_elements(1)?;
                    parts.push(evaluator.text(part.to_owned())?);
                }
            }
        }
        Value::Undefined if limit != Some(0) => parts.push(Value::String(text)),
        Value::Undefined => {}
        other => {
            let pattern = pattern(&other)?;
            let text: &str = &text;
            let found = evaluator.find_all(pattern, text, limit)?;
            let mut position = 0;
            let full = limit.is_some_and(|limit| found.len() >= limit);
            for one in found {
                parts.push(evaluator.text(text[position..one.start].to_owned())?);
                position = one.end;
            }
            if !full {
                parts.push(evaluator.text(text[position..].to_owned())?);
            }
        }
    }
    evaluator.array(parts)
}
