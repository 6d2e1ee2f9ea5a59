//! Functions for texts: maximum sizes, invisible characters, and the encodings of URLs and shells.

use std::fmt::Write as _;

/// Truncates a text to at most `bytes_max` bytes, at a character boundary. Frees the memory of the rest, because
/// callers count only the length.
pub fn truncate(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        *text = truncated(text, bytes_max).to_owned();
    }
}

/// Returns at most `bytes_max` bytes of a text, up to a character boundary.
#[must_use]
pub fn truncated(text: &str, bytes_max: usize) -> &str {
    let mut ends = (0..=bytes_max.min(text.len())).rev();
    &text[..ends.find(|at| text.is_char_boundary(*at)).unwrap_or(0)]
}

/// Returns a text as one word of a shell command. Other people choose names, and a shell must not run a part of them.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_.:/,@-".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Encodes a text for a URL. Only unreserved characters (RFC 3986) and those in `kept` stay as they are.
#[must_use]
pub fn url_encoded(text: &str, kept: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        let is_unreserved = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_unreserved || kept.as_bytes().contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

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

/// Returns whether a character is a control or has no form. The rules for the names of accounts depend on it.
#[must_use]
pub fn is_invisible(letter: char) -> bool {
    letter.is_control()
        || INVISIBLE
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&letter))
}

/// Returns whether a reviewer can overlook a character, or take it for a plain space or line break.
#[must_use]
pub fn is_hidden(letter: char) -> bool {
    // These are the variation selectors, and the other blanks and marks that `is_invisible` lacks.
    let is_blank = matches!(
        letter,
        '\u{2800}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffc}'
            | '\u{fffe}'..='\u{ffff}'
            | '\u{13430}'..='\u{1343f}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d159}'
            | '\u{1d173}'..='\u{1d17a}'
    );
    !matches!(letter, ' ' | '\t' | '\n')
        && (is_blank || letter.is_whitespace() || is_invisible(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_frees_its_memory() {
        let mut text = "x".repeat(1_000_000);
        truncate(&mut text, 100);
        assert!(text.capacity() < 1_000, "{}", text.capacity());
    }

    #[test]
    fn long_text_ends_before_a_character_that_has_no_room() {
        for (whole, bytes_max, expected) in [
            ("xxxxx", 4, "xxxx"),
            ("xxxx", 4, "xxxx"),
            ("€€", 4, "€"),
            ("aüb", 2, "a"),
            ("€", 0, ""),
        ] {
            let mut text = whole.to_owned();
            truncate(&mut text, bytes_max);
            assert_eq!(text, expected, "{whole}");
        }
    }

    #[test]
    fn blank_symbols_and_controls_of_hieroglyphs_are_hidden() {
        for letter in "\u{fffc}\u{13430}\u{1343f}\u{1d159}".chars() {
            assert!(is_hidden(letter), "{letter:?}");
        }
        assert!(!is_hidden('\u{fffd}'));
    }

    #[test]
    fn only_plain_words_stay_without_quotes() {
        assert_eq!(shell_word("shop@staging"), "shop@staging");
        assert_eq!(shell_word("it's $(id)"), r"'it'\''s $(id)'");
        assert_eq!(shell_word(""), "''");
    }

    #[test]
    fn only_unreserved_and_kept_characters_stay_in_urls() {
        assert_eq!(url_encoded("sign-up 2/ü", ""), "sign-up%202%2F%C3%BC");
        assert_eq!(url_encoded("/a?b~c", "/"), "/a%3Fb~c");
    }
}
