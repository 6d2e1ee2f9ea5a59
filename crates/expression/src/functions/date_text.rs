//! Reads dates and times from text, with the help of a picture such as `[Y]-[M]-[D]`.

use super::calendar::{DAY_MS, Moment, days_from_civil, days_in_month};
use super::date_picture::{DAYS, DatePicture, Field, FieldStyle, MONTHS, Part};
use super::integer_picture::{IntegerPicture, Style};
use crate::error::{EvaluateError, Result};

/// The components of an instant, the most significant first. `D` is the day of the month and `d` the day of the year.
/// `H` is an hour from 0 to 23. `h` is an hour from 1 to 12, with `P` for am or pm.
const BY_DAY_OF_MONTH: &str = "YMD";
const BY_DAY_OF_YEAR: &str = "Yd";
const BY_HOURS: &str = "Hmsf";
const BY_HALF_DAYS: &str = "Phmsf";

/// Reads texts with one picture.
pub(super) struct DateReader<'p> {
    picture: &'p DatePicture,
    /// The components that define the instant, the most significant first.
    order: String,
}

impl<'p> DateReader<'p> {
    /// # Errors
    /// Fails if the picture omits a component between two others, such as the month between a year and a day.
    pub fn new(picture: &'p DatePicture) -> Result<Self> {
        let has = |component: char| picture.fields().any(|field| field.component == component);
        if let Some(field) = picture
            .fields()
            .find(|field| matches!(field.component, 'C' | 'E'))
        {
            let message = format!("the component {} cannot be read", field.component);
            return Err(EvaluateError::failed("D3133", message));
        }
        if ['X', 'x', 'W', 'w'].into_iter().any(has) && !['M', 'D', 'd'].into_iter().any(has) {
            let message = "dates cannot be read by their week";
            return Err(EvaluateError::failed("D3136", message));
        }
        let date = if has('d') && !has('M') && !has('D') {
            BY_DAY_OF_YEAR
        } else {
            BY_DAY_OF_MONTH
        };
        let time = if !has('H') && (has('h') || has('P')) {
            BY_HALF_DAYS
        } else {
            BY_HOURS
        };
        let order = format!("{date}{time}");
        // The picture may omit am or pm. The time is then in the morning.
        let given: Vec<bool> = order
            .chars()
            .map(|part| has(part) || (part == 'P' && has('D')))
            .collect();
        let first = given.iter().position(|given| *given).unwrap_or(0);
        let last = given.iter().rposition(|given| *given).unwrap_or(0);
        if given[first..=last].contains(&false) && last > first {
            let message = "the picture leaves out a component between two others";
            return Err(EvaluateError::failed("D3136", message));
        }
        Ok(Self { picture, order })
    }

    /// Returns the instant in `text`, in milliseconds since 1970, or `None` if `text` does not match the picture. If
    /// the picture starts with a less significant component, such as the hour, the more significant ones come from
    /// `now`.
    ///
    /// # Errors
    /// Fails if the date or the time does not exist, such as 31 February.
    pub fn read(&self, text: &str, now: &mut dyn FnMut() -> Result<i64>) -> Result<Option<i64>> {
        let Some(mut found) = self.find(text) else {
            return Ok(None);
        };
        let offset = found.remove_zone();
        if found.values.is_empty() {
            return Ok(None);
        }
        let mut later = false;
        for component in self.order.chars() {
            if found.get(component).is_some() {
                later = true;
            } else if later || component == 'P' {
                found
                    .values
                    .push((component, i64::from("MDd".contains(component))));
            } else {
                let moment = Moment::from_millis(now()?);
                let value = match component {
                    'Y' => moment.year,
                    'M' => moment.month,
                    'D' => moment.day,
                    'd' => moment.day_of_year(),
                    'H' => moment.hour(),
                    'h' => moment.hour() % 12,
                    'm' => moment.minute(),
                    _ => moment.second(),
                };
                found.values.push((component, value));
            }
        }
        let message = "the argument of $toMillis() is a date or time that does not exist";
        let millis = found.millis(offset).map(Some);
        millis.ok_or_else(|| EvaluateError::failed("D3110", message))
    }

    fn find(&self, text: &str) -> Option<Found> {
        let mut rest = text;
        let mut found = Found { values: Vec::new() };
        for (index, part) in self.picture.parts.iter().enumerate() {
            match part {
                Part::Literal(literal) => {
                    let (head, tail) = rest.split_at_checked(literal.len())?;
                    if head.to_lowercase() != literal.to_lowercase() {
                        return None;
                    }
                    rest = tail;
                }
                Part::Field(field) => {
                    // If the next component is also a number, without a separator, this one has a fixed number of
                    // digits.
                    let next = self.picture.parts.get(index + 1);
                    let is_fixed = matches!(next, Some(Part::Field(next))
                        if next.integer().is_some() || matches!(next.style, FieldStyle::Fraction(..)));
                    let (value, length) = field.find(rest, is_fixed)?;
                    // As in JavaScript, a year of one or two digits means 1900 to 1999.
                    let is_short = field.component == 'Y' && length <= 2 && value < 100;
                    let value = if is_short { value + 1900 } else { value };
                    found.values.push((field.component, value));
                    rest = &rest[length..];
                }
            }
        }
        rest.is_empty().then_some(found)
    }
}

struct Found {
    values: Vec<(char, i64)>,
}

impl Found {
    fn get(&self, component: char) -> Option<i64> {
        let found = self
            .values
            .iter()
            .rev()
            .find(|(known, _)| *known == component);
        found.map(|(_, value)| *value)
    }

    /// Removes the time zone. Returns its offset in minutes east of UTC.
    fn remove_zone(&mut self) -> i64 {
        let offset = self.get('Z').or(self.get('z')).unwrap_or(0);
        self.values
            .retain(|(component, _)| !matches!(component, 'Z' | 'z'));
        offset
    }

    /// Returns `None` if a component is outside its range.
    fn millis(&self, offset: i64) -> Option<i64> {
        let within = |component, least, most| {
            self.get(component)
                .filter(|value| (least..=most).contains(value))
        };
        if offset.abs() >= 24 * 60 {
            return None;
        }
        let year = self.get('Y')?;
        let days = match self.get('d') {
            Some(_) if self.get('D').is_none() => {
                let length = days_from_civil(year + 1, 1, 1) - days_from_civil(year, 1, 1);
                days_from_civil(year, 1, within('d', 1, length)?)
            }
            _ => {
                let month = within('M', 1, 12)?;
                days_from_civil(year, month, within('D', 1, days_in_month(year, month))?)
            }
        };
        let hour = match (self.get('H'), self.get('P')) {
            (Some(hour @ 1..=12), Some(half)) => hour % 12 + 12 * half,
            (Some(hour), _) => hour,
            (None, half) => within('h', 0, 12)? % 12 + 12 * half?,
        };
        let minutes = hour * 60 + within('m', 0, 59)?;
        let time = (minutes * 60 + within('s', 0, 59)?) * 1_000 + self.get('f')?;
        // 24:00 is the end of the day.
        (time <= DAY_MS).then_some(days * DAY_MS + time - offset * 60_000)
    }
}

impl Field {
    fn integer(&self) -> Option<&IntegerPicture> {
        match &self.style {
            FieldStyle::Integer(picture) | FieldStyle::Year(picture, _) => Some(picture),
            _ => None,
        }
    }

    /// Returns the value at the start of `text`, and its length in bytes.
    fn find(&self, text: &str, is_fixed: bool) -> Option<(i64, usize)> {
        if let Some(picture) = self.integer() {
            let width = match &picture.style {
                Style::Digits(digits) if is_fixed => Some(digits.mandatory),
                _ => None,
            };
            let length = picture.length_in(text, width);
            let value = picture.read(text.get(..length).filter(|text| !text.is_empty())?)?;
            // Larger values are outside the range of dates, and would overflow the sums in `millis`: there, 2^63 ms are 292
            // million years.
            return (0.0..1e8)
                .contains(&value)
                .then_some((value as i64, length));
        }
        match &self.style {
            FieldStyle::Fraction(..) => {
                let length = text.bytes().take_while(u8::is_ascii_digit).count();
                let digits = text.get(..length.min(3)).filter(|text| !text.is_empty())?;
                Some((format!("{digits:0<3}").parse().ok()?, length))
            }
            FieldStyle::Name(_) => {
                let length = text.bytes().take_while(u8::is_ascii_alphabetic).count();
                Some((self.find_name(&text[..length])?, length))
            }
            _ => find_zone(text, self.component),
        }
    }

    fn find_name(&self, text: &str) -> Option<i64> {
        let names: &[&str] = match self.component {
            'M' => &MONTHS,
            'F' => &DAYS,
            _ => &["am", "pm"],
        };
        let position = names.iter().position(|name| {
            let length = self.name_max.unwrap_or(name.len()).min(name.len());
            name[..length].eq_ignore_ascii_case(text)
        })?;
        Some(position as i64 + i64::from(self.component != 'P'))
    }
}

/// Reads an offset from UTC at the start of `text`: `Z`, or a sign, hours, and minutes with or without a colon. Returns
/// the offset in minutes, and its length in bytes.
fn find_zone(text: &str, component: char) -> Option<(i64, usize)> {
    let rest = match component {
        'z' => text.strip_prefix("GMT")?,
        _ => text,
    };
    if let Some(rest) = rest.strip_prefix(['Z', 'z']) {
        return Some((0, text.len() - rest.len()));
    }
    let sign = match rest.chars().next()? {
        '-' => -1,
        '+' => 1,
        _ => return None,
    };
    let rest = &rest[1..];
    let count = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (digits, rest) = rest.split_at(count);
    let (hours, minutes, rest) = match (count, rest.strip_prefix(':')) {
        (1 | 2, Some(after)) => {
            let (minutes, rest) = after.split_at_checked(2)?;
            (digits, minutes, rest)
        }
        (1 | 2, None) => (digits, "0", rest),
        (3 | 4, _) => (&digits[..count - 2], &digits[count - 2..], rest),
        _ => return None,
    };
    let offset = hours.parse::<i64>().ok()? * 60 + i64::from(minutes.parse::<u8>().ok()?);
    Some((sign * offset, text.len() - rest.len()))
}

/// Returns the time zone argument of a function as an offset in minutes. It is written as `+0200`, `-05:30` or `Z`.
pub(super) fn zone_offset(text: &str) -> Result<i64> {
    // The sign may be missing, as in `0200`.
    let signed = format!("+{text}");
    let known = [text, &signed].into_iter().find_map(|text| {
        let (offset, length) = find_zone(text, 'Z')?;
        (length == text.len() && offset.abs() < 24 * 60).then_some(offset)
    });
    known.ok_or_else(|| {
        let shown: String = text.chars().take(40).collect();
        let message = format!(
            "{shown:?} is no time zone here: allowed are offsets from UTC such as +0200, and Z"
        );
        EvaluateError::failed("TX1003", message)
    })
}
