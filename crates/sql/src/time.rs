//! Reads times, and computes up to which time `new` may read.

use chrono::{NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone as _, Timelike as _};
use chrono_tz::Tz;

/// Reads a date with an optional time and offset. With an offset, returns the time in UTC and `true`.
pub fn read(text: &str) -> Option<(NaiveDateTime, bool)> {
    let (date, rest) = text.split_at_checked(10)?;
    let date: NaiveDate = date.parse().ok()?;
    if rest.is_empty() {
        return Some((date.and_time(NaiveTime::MIN), false));
    }
    let rest = rest.strip_prefix(['T', ' '])?;
    let (time, offset) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let time = date.and_time(time.parse().ok()?);
    if offset.is_empty() || offset == "Z" {
        return Some((time, offset == "Z"));
    }
    let mut seconds = 0;
    let parts = match offset[1..].split_at_checked(2) {
        Some((hours, minutes)) if minutes.len() == 2 && !offset.contains(':') => {
            vec![hours, minutes]
        }
        _ => offset[1..].splitn(3, ':').collect(),
    };
    for (part, unit) in parts.into_iter().zip([3_600, 60, 1]) {
        seconds += i64::from(part.parse::<u8>().ok().filter(|part| *part < 60)?) * unit;
    }
    let sign = if offset.starts_with('-') { -1 } else { 1 };
    Some((
        time.checked_sub_signed(TimeDelta::seconds(sign * seconds))?,
        true,
    ))
}

/// Returns whether an offset or a zone other than UTC follows the time of day in a text of any format.
pub fn has_other_zone(text: &str) -> bool {
    let compact = text
        .split_once('T')
        .filter(|(date, _)| date.ends_with(char::is_numeric));
    let rest = compact
        .or_else(|| text.split_once(':'))
        .map_or("", |(_, rest)| rest);
    let offset = rest.split_once(['+', '-']).map_or("", |(_, offset)| offset);
    let is_neutral = |word: &str| {
        let neutral = ["", "Z", "UTC", "GMT", "AM", "PM", "AD", "BC"];
        neutral.iter().any(|it| it.eq_ignore_ascii_case(word))
    };
    offset.contains(|one| matches!(one, '1'..='9'))
        || !rest.split(|one: char| !one.is_alphabetic()).all(is_neutral)
}

/// Returns the earliest time that the clocks of a zone show from a moment on.
///
/// That is their time at this moment, except before they are set back. Then the same hour comes again, and its rows
/// would sort before rows that were read already. So the bound stays at the hour's beginning until its second pass.
pub fn earliest_local(utc: NaiveDateTime, zone: Tz) -> NaiveDateTime {
    let local = |utc| zone.from_utc_datetime(&utc).naive_local();
    // Clocks change at whole minutes, and by less than a day.
    let minute = whole_seconds(utc) - TimeDelta::seconds(utc.second().into());
    let later = (1..=24 * 60).map(|minutes| local(minute + TimeDelta::minutes(minutes)));
    later.fold(local(utc), NaiveDateTime::min)
}

pub fn whole_seconds(time: NaiveDateTime) -> NaiveDateTime {
    time.with_nanosecond(0).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> NaiveDateTime {
        read(text).unwrap().0
    }

    #[test]
    fn offsets_become_utc() {
        assert_eq!(
            read("2026-01-01 00:30:00.000001+01"),
            Some((at("2025-12-31T23:30:00.000001"), true))
        );
        assert_eq!(
            read("1890-01-01 00:00:00-00:53:28"),
            Some((at("1890-01-01T00:53:28"), true))
        );
        for text in [
            "infinity",
            "0044-03-15 00:00:00+00 BC",
            "0000-00-00",
            "2026-01-01T10:00:00+",
            "2026-01-0ä",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn bound_waits_at_the_beginning_of_an_hour_that_comes_twice() {
        for (utc, local) in [
            ("2026-10-24T23:59:59", "2026-10-25T01:59:59"),
            ("2026-10-25T00:00:01", "2026-10-25T02:00:00"),
            ("2026-10-25T00:59:59", "2026-10-25T02:00:00"),
            ("2026-10-25T01:00:01", "2026-10-25T02:00:01"),
            ("2026-03-29T00:59:59", "2026-03-29T01:59:59"),
            ("2026-03-29T01:00:00", "2026-03-29T03:00:00"),
        ] {
            assert_eq!(
                earliest_local(at(utc), Tz::Europe__Berlin),
                at(local),
                "{utc}"
            );
        }
        // This island sets its clocks back by 30 minutes.
        assert_eq!(
            earliest_local(at("2026-04-04T14:50:00"), Tz::Australia__Lord_Howe),
            at("2026-04-05T01:30:00")
        );
    }
}
