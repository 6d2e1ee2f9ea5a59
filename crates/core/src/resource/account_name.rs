//! The names of users and service accounts. People know accounts in the journal and in lists only by them.

use tidemill_flow::code;
use tidemill_types::text::is_invisible;

use super::Problems;
use crate::{DecideError, Rejection};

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
