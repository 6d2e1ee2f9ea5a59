//! `$formatInteger` and `$parseInteger`, and the integer pictures of XPath, which date pictures also use.

use super::numerals;
use crate::error::{EvaluateError, Result};
use crate::evaluator::{Arguments, Evaluator};
use crate::value::{EXACT_INTEGER_MAX, Value};

/// Maximum length of a picture in characters, and maximum number of digits that it can request. It limits the loops
/// over pictures.
pub(super) const PICTURE_MAX: usize = 256;

/// The digit zero of every script that a picture can use.
const ZEROS: [char; 37] = [
    '0', '\u{660}', '\u{6f0}', '\u{7c0}', '\u{966}', '\u{9e6}', '\u{a66}', '\u{ae6}', '\u{b66}',
    '\u{be6}', '\u{c66}', '\u{ce6}', '\u{d66}', '\u{de6}', '\u{e50}', '\u{ed0}', '\u{f20}',
    '\u{1040}', '\u{1090}', '\u{17e0}', '\u{1810}', '\u{1946}', '\u{19d0}', '\u{1a80}', '\u{1a90}',
    '\u{1b50}', '\u{1bb0}', '\u{1c40}', '\u{1c50}', '\u{a620}', '\u{a8d0}', '\u{a900}', '\u{a9d0}',
    '\u{a9f0}', '\u{aa50}', '\u{abf0}', '\u{ff10}',
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Case {
    Lower,
    Upper,
    Title,
}

impl Case {
    /// Converts a lower-case text to this case.
    pub fn of(self, text: String) -> String {
        match self {
            Self::Lower => text,
            Self::Upper => text.to_uppercase(),
            Self::Title => {
                let words = text.split_inclusive([' ', '-']).map(|word| {
                    let (first, rest) = word.split_at(word.len().min(1));
                    if word.trim_end() == "and" {
                        word.to_owned()
                    } else {
                        first.to_uppercase() + rest
                    }
                });
                words.collect()
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Style {
    Letters(Case),
    Roman(Case),
    Words(Case),
    Digits(Digits),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Digits {
    zero: char,
    /// Minimum number of digits. Shorter numbers get leading zeros.
    pub mandatory: usize,
    pub optional: usize,
    /// Separators from right to left, each with the number of digits to its right.
    groups: Vec<(usize, char)>,
    /// Distance between separators if it is always the same. Further separators then follow at this distance.
    repeats: Option<usize>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct IntegerPicture {
    pub style: Style,
    ordinal: bool,
}

impl IntegerPicture {
    /// Parses a picture such as `#,##0`, `001`, `I`, `Ww` or `1;o`.
    pub fn parse(picture: &str) -> Result<Self> {
        let (primary, modifier) = picture.rsplit_once(';').unwrap_or((picture, ""));
        Self::with_modifier(primary, modifier.starts_with('o'))
    }

    pub fn with_modifier(primary: &str, ordinal: bool) -> Result<Self> {
        let style = match primary {
            "A" => Style::Letters(Case::Upper),
            "a" => Style::Letters(Case::Lower),
            "I" => Style::Roman(Case::Upper),
            "i" => Style::Roman(Case::Lower),
            "W" => Style::Words(Case::Upper),
            "w" => Style::Words(Case::Lower),
            "Ww" => Style::Words(Case::Title),
            _ => Style::Digits(Digits::parse(primary)?),
        };
        Ok(Self { style, ordinal })
    }

    /// Formats `value`, which must be an integer.
    pub fn format(&self, value: f64) -> String {
        let size = value.abs();
        let text = match &self.style {
            Style::Letters(case) => case.of(numerals::to_letters(size)),
            Style::Roman(case) if *case == Case::Upper => numerals::to_roman(size),
            Style::Roman(_) => numerals::to_roman(size).to_lowercase(),
            Style::Words(case) => case.of(numerals::to_words(size, self.ordinal)),
            Style::Digits(digits) => {
                let text = digits.format(size);
                if self.ordinal {
                    text + ordinal_suffix(size)
                } else {
                    text
                }
            }
        };
        if value < 0.0 {
            format!("-{text}")
        } else {
            text
        }
    }

    /// Returns how many bytes at the start of `text` are an integer in this style. Separators between digits are not
    /// allowed here, and `width` limits the number of digits.
    pub fn length_in(&self, text: &str, width: Option<usize>) -> usize {
        let run = |accept: &dyn Fn(char) -> bool| {
            text.find(|character| !accept(character))
                .unwrap_or(text.len())
        };
        match &self.style {
            Style::Letters(_) => run(&|letter| letter.is_ascii_alphabetic()),
            Style::Roman(_) => run(&|letter| "IVXLCDM".contains(letter.to_ascii_uppercase())),
            Style::Words(_) => numerals::words_length(text),
            Style::Digits(digits) => {
                let length: usize = text
                    .chars()
                    .take(width.unwrap_or(usize::MAX))
                    .take_while(|character| digits.value(*character).is_some())
                    .map(char::len_utf8)
                    .sum();
                let suffix = text.get(length..length + 2).unwrap_or("");
                let has_suffix = ["st", "nd", "rd", "th"]
                    .iter()
                    .any(|known| suffix.eq_ignore_ascii_case(known));
                match (self.ordinal, has_suffix) {
                    (false, _) => length,
                    (true, true) => length + 2,
                    (true, false) => 0,
                }
            }
        }
    }

    /// Reads the integer at the start of `text`. Returns `None` if there is none.
    pub fn read(&self, text: &str) -> Option<f64> {
        if let Some(text) = text.strip_prefix('-') {
            return self.read_size(text).map(|value| -value);
        }
        self.read_size(text)
    }

    fn read_size(&self, text: &str) -> Option<f64> {
        match &self.style {
            Style::Letters(_) => numerals::from_letters(text),
            Style::Roman(_) => numerals::from_roman(text),
            Style::Words(_) => numerals::from_words(text),
            Style::Digits(digits) => digits.read(text),
        }
    }
}

impl Digits {
    fn parse(picture: &str) -> Result<Self> {
        let mut zero = None;
        let (mut mandatory, mut optional) = (0, 0);
        let mut groups = Vec::new();
        for character in picture.chars().rev() {
            if let Some(script_zero) = script_zero(character) {
                if *zero.get_or_insert(script_zero) != script_zero {
                    let message = "the picture mixes digits of different scripts";
                    return Err(EvaluateError::failed("D3131", message));
                }
                mandatory += 1;
            } else if character == '#' {
                optional += 1;
            } else {
                groups.push((mandatory + optional, character));
            }
        }
        let Some(zero) = zero else {
            let message = format!(
                "the picture {picture:?} has no digit and is none of A, a, I, i, W, w and Ww"
            );
            return Err(EvaluateError::failed("D3130", message));
        };
        Ok(Self {
            zero,
            mandatory,
            optional,
            repeats: repeats(&groups),
            groups,
        })
    }

    fn value(&self, digit: char) -> Option<u32> {
        (digit as u32)
            .checked_sub(self.zero as u32)
            .filter(|value| *value < 10)
    }

    fn format(&self, value: f64) -> String {
        let digits = format!("{value:0>width$.0}", width = self.mandatory);
        let mut text = String::new();
        for (index, digit) in digits.chars().enumerate() {
            let to_the_right = digits.len() - index;
            let separator = match self.repeats {
                Some(length) if to_the_right % length == 0 => self.groups.first(),
                Some(_) => None,
                None => self.groups.iter().find(|(at, _)| *at == to_the_right),
            };
            if let Some((_, separator)) = separator.filter(|_| index > 0) {
                text.push(*separator);
            }
            let digit = digit.to_digit(10).expect("a double has decimal digits");
            text.push(
                char::from_u32(self.zero as u32 + digit).expect("every script has ten digits"),
            );
        }
        text
    }

    fn read(&self, text: &str) -> Option<f64> {
        let mut value = None;
        for character in text.chars() {
            match self.value(character) {
                Some(digit) => value = Some(value.unwrap_or(0.0) * 10.0 + f64::from(digit)),
                None if self.groups.iter().any(|(_, group)| *group == character) => {}
                None => break,
            }
        }
        value
    }
}

/// Returns the zero of the script to which a digit belongs, or `None` if the character is not a digit.
fn script_zero(character: char) -> Option<char> {
    ZEROS
        .into_iter()
        .find(|zero| (*zero as u32..*zero as u32 + 10).contains(&(character as u32)))
}

/// Returns the distance between separators if it is always the same and all separators are the same character.
fn repeats(groups: &[(usize, char)]) -> Option<usize> {
    let (length, separator) = *groups.first()?;
    let is_regular = length > 0
        && (1..)
            .zip(groups)
            .all(|(index, group)| *group == (index * length, separator));
    is_regular.then_some(length)
}

fn ordinal_suffix(value: f64) -> &'static str {
    match ((value % 100.0) as u32, (value % 10.0) as u32) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    }
}

/// Rejects a picture that is too long.
pub(super) fn check_length(picture: &str) -> Result<()> {
    if picture.len() > PICTURE_MAX * 4 || picture.chars().count() > PICTURE_MAX {
        let message = format!("a picture can have at most {PICTURE_MAX} characters");
        return Err(EvaluateError::failed("TX1004", message));
    }
    Ok(())
}

/// Rejects a picture that can never work.
pub(super) fn check(picture: &str) -> Result<()> {
    check_length(picture)?;
    IntegerPicture::parse(picture).map(drop)
}

/// Parses the picture in the second argument, and charges for it.
fn picture<'a>(evaluator: &mut Evaluator<'a>, arguments: &Arguments<'a>) -> Result<IntegerPicture> {
    let picture = arguments.get(1);
    let picture = picture.as_str().unwrap_or("");
    evaluator.charge_reading(picture.len())?;
    check_length(picture)?;
    evaluator.charge(2 + picture.len() as u64)?;
    IntegerPicture::parse(picture)
}

pub(super) fn format_integer<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Some(value) = arguments.get(0).as_number() else {
        return Ok(Value::Undefined);
    };
    let picture = picture(evaluator, &arguments)?;
    let value = crate::number::finite(value)?;
    // The digits of a huge double are slow to compute.
    evaluator.charge(2 * value.abs().max(1.0).log10() as u64)?;
    if let Style::Roman(_) = picture.style {
        evaluator.charge_text(numerals::roman_bytes(value.abs()))?;
    }
    evaluator.text(picture.format(value.floor()))
}

pub(super) fn parse_integer<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let Value::String(text) = arguments.get(0) else {
        return Ok(Value::Undefined);
    };
    let picture = picture(evaluator, &arguments)?;
    evaluator.charge(text.len() as u64)?;
    let value = picture.read(&text).filter(|value| value.is_finite());
    let is_long = |value: f64| value.abs() >= EXACT_INTEGER_MAX as f64;
    if matches!(picture.style, Style::Digits(_)) && value.is_some_and(is_long) {
        let message = "an integer from 2^53 on would lose digits: use $number";
        return Err(EvaluateError::failed("TX1006", message));
    }
    value.map(Value::Number).ok_or_else(|| {
        let message = "the string is no integer as the picture has it";
        EvaluateError::failed("TX1005", message)
    })
}
