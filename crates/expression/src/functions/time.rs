//! The current time, and the conversion between text and milliseconds since 1970.

use super::calendar::{DAY_MS, days_from_civil, days_in_month};
use super::date_picture::DatePicture;
use super::date_text::{DateReader, zone_offset};
use crate::error::{EvaluateError, Result};
use crate::evaluator::{Arguments, Evaluator};
use crate::value::Value;

/// Limit of JavaScript's dates: 100 million days before and after 1970.
const MILLIS_MAX: f64 = 8.64e15;
/// The default picture for writing times.
const ISO: &str = "[Y0001]-[M01]-[D01]T[H01]:[m01]:[s01].[f001][Z01:01t]";

pub(super) fn now<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let now = current(evaluator)?;
    write(evaluator, now, &arguments.get(0), &arguments.get(1))
}

pub(super) fn millis<'a>(
    evaluator: &mut Evaluator<'a>,
    _arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    Ok(Value::Number(current(evaluator)? as f64))
}

fn current(evaluator: &Evaluator<'_>) -> Result<i64> {
    evaluator
        .now_ms()
        .ok_or_else(|| EvaluateError::failed("TX1002", "the current time is not available here"))
}

pub(super) fn from_millis<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Some(millis) = arguments.get(0).as_number() else {
        return Ok(Value::Undefined);
    };
    let millis = in_range(millis)?;
    write(evaluator, millis, &arguments.get(1), &arguments.get(2))
}

fn in_range(millis: f64) -> Result<i64> {
    if millis.is_nan() || millis.abs() > MILLIS_MAX {
        let message = "the number of milliseconds is out of the range of dates";
        return Err(EvaluateError::failed("D3110", message));
    }
    Ok(millis.trunc() as i64)
}

fn write<'a>(
    evaluator: &mut Evaluator<'a>,
    millis: i64,
    picture: &Value<'a>,
    zone: &Value<'a>,
) -> Result<Value<'a>> {
    let picture = picture.as_str().unwrap_or(ISO);
    let picture = read_picture(evaluator, picture)?;
    let zone = zone.as_str();
    evaluator.charge_reading(zone.map_or(0, str::len))?;
    let offset = zone.map_or(Ok(0), zone_offset)?;
    evaluator.text(picture.format(millis, offset))
}

/// Parses a picture, and charges for parsing it and using it once.
fn read_picture(evaluator: &mut Evaluator<'_>, picture: &str) -> Result<DatePicture> {
    evaluator.charge(picture.len() as u64)?;
    DatePicture::parse(picture)
}

pub(super) fn to_millis<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    evaluator.charge_reading(text.len())?;
    let Value::String(picture) = arguments.get(1) else {
        let millis = parse_iso(&text).ok_or_else(|| {
            let message = "the argument of $toMillis() must be an ISO 8601 timestamp";
            EvaluateError::failed("D3110", message)
        })?;
        return Ok(Value::Number(millis as f64));
    };
    let picture = read_picture(evaluator, &picture)?;
    let reader = DateReader::new(&picture)?;
    match reader.read(&text, &mut || current(evaluator))? {
        Some(millis) => Ok(Value::Number(in_range(millis as f64)? as f64)),
        None => Ok(Value::Undefined),
    }
}

/// Rejects a picture that cannot format a time.
pub(super) fn check_picture(picture: &str) -> Result<()> {
    DatePicture::parse(picture).map(drop)
}

/// Rejects a picture that cannot parse a time.
pub(super) fn check_reading(picture: &str) -> Result<()> {
    DateReader::new(&DatePicture::parse(picture)?).map(drop)
}

pub(super) fn check_zone(zone: &str) -> Result<()> {
    zone_offset(zone).map(drop)
}

/// Parses `YYYY[-MM[-DD]][Thh:mm:ss[.fff]][Z|±hh[:]mm]`. A time without a zone is in UTC.
fn parse_iso(text: &str) -> Option<i64> {
    let mut rest = text;
    let digits = |rest: &mut &str, count: usize| -> Option<i64> {
        let (head, tail) = rest.split_at_checked(count)?;
        if !head.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        *rest = tail;
        head.parse().ok()
    };
    let year = digits(&mut rest, 4)?;
    let (mut month, mut day) = (1, 1);
    if let Some(after) = rest.strip_prefix('-') {
        rest = after;
        month = digits(&mut rest, 2)?;
        if let Some(after) = rest.strip_prefix('-') {
            rest = after;
            day = digits(&mut rest, 2)?;
        }
    }
    let (mut time, mut offset) = (0, 0);
    if let Some(after) = rest.strip_prefix('T') {
        rest = after;
        let hour = digits(&mut rest, 2)?;
        rest = rest.strip_prefix(':')?;
        let minute = digits(&mut rest, 2)?;
        rest = rest.strip_prefix(':')?;
        let second = digits(&mut rest, 2)?;
        if hour > 23 || minute > 59 || second > 59 {
            return None;
        }
        time = ((hour * 60 + minute) * 60 + second) * 1_000;
        if let Some(after) = rest.strip_prefix('.') {
            let count = after.bytes().take_while(u8::is_ascii_digit).count();
            let fraction = &after[..count];
            let kept: i64 = format!("{:0<3}", fraction.get(..3).unwrap_or(fraction))
                .parse()
                .ok()?;
            if count == 0 {
                return None;
            }
            time += kept;
            rest = &after[count..];
        }
        if let Some(after) = rest.strip_prefix('Z') {
            rest = after;
        } else if let Some(after) = rest.strip_prefix(['+', '-']) {
            let sign = if rest.starts_with('-') { -1 } else { 1 };
            rest = after;
            let hours = digits(&mut rest, 2)?;
            rest = rest.strip_prefix(':').unwrap_or(rest);
            let minutes = digits(&mut rest, 2)?;
            if hours > 23 || minutes > 59 {
                return None;
            }
            offset = sign * (hours * 60 + minutes) * 60_000;
        }
    }
    if !rest.is_empty()
        || !(1..=12).contains(&month)
        || !(1..=days_in_month(year, month)).contains(&day)
    {
        return None;
    }
    Some(days_from_civil(year, month, day) * DAY_MS + time - offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_iso(millis: i64) -> String {
        DatePicture::parse(ISO)
            .expect("a valid picture")
            .format(millis, 0)
    }

    #[test]
    fn iso_timestamps_are_unchanged_after_writing_and_reading() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_123, "2000-02-29T00:00:00.123Z"),
            (-1, "1969-12-31T23:59:59.999Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(format_iso(millis), text);
            assert_eq!(parse_iso(text), Some(millis), "{text}");
        }
        assert_eq!(
            parse_iso("2000-01-01T02:00:00+02:00"),
            Some(946_684_800_000)
        );
        assert_eq!(parse_iso("2000"), Some(946_684_800_000));
        for text in [
            "",
            "20",
            "2000-13",
            "2001-02-29",
            "2000-01-01T24:00:00Z",
            "2000-01-01T00:00",
            "2000-01-01x",
            "２０００",
        ] {
            assert_eq!(parse_iso(text), None, "{text}");
        }
    }
}
