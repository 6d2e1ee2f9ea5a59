//! The names of users and service accounts. People know accounts in the journal and in lists only by them.

use tidemill_flow::code;

use super::Problems;
use crate::{DecideError, Rejection};

/// Letters without a form of their own: the characters that Unicode calls "default ignorable", without the variation
/// selectors, and its marks for the direction of a text.
const INVISIBLE: [(char, char); 12] = [
    ('\u{ad}', '\u{ad}'),
    ('\u{34f}', '\u{34f}'),
    ('\u{61c}', '\u{61c}'),
    ('\u{115f}', '\u{1160}'),
    ('\u{17b4}', '\u{17b5}'),
    ('\u{180b}', '\u{180f}'),
    ('\u{200b}', '\u{200f}'),
    ('\u{202a}', '\u{202e}'),
    ('\u{2060}', '\u{206f}'),
    ('\u{3164}', '\u{3164}'),
    ('\u{feff}', '\u{feff}'),
    ('\u{e0000}', '\u{e0fff}'),
];

fn is_invisible(letter: char) -> bool {
    letter.is_control()
        || INVISIBLE
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&letter))
}

/// Checks the name of a new account.
pub(super) fn check(name: &str) -> Result<(), DecideError> {
    let message = if visible(name) != name {
        "must have no invisible characters, and no spaces at its ends: it would look like another name"
    } else if matches!(name, "." | "..") {
        "must not be `.` or `..`, because no URL can name such an account: choose another name"
    } else {
        return Ok(());
    };
    let mut problems = Problems::default();
    problems.error("/name", code::INVALID_VALUE, message);
    Err(Rejection::InvalidDocument(problems.0).into())
}

/// Returns the part of a name that people see.
#[must_use]
pub fn visible(name: &str) -> String {
    let letters = name.chars().filter(|letter| !is_invisible(*letter));
    letters.collect::<String>().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_alike_are_rejected() {
        for name in ["ada", "Ada Lovelace", "josé", "山田", "a-b_c@d.e"] {
            assert!(check(name).is_ok(), "{name}");
        }
        for name in ["ada\u{200b}", "ada ", " ada", "\u{202e}ada", "a\u{ad}da"] {
            assert!(check(name).is_err(), "{name:?}");
            assert_eq!(visible(name), "ada");
        }
    }
}
