//! The text of a token, with which a program or a person signs in.
//!
//! A token consists of a prefix such as `tdms_`, 43 random characters and a checksum of 6 characters. It contains
//! only letters, digits and `_`, so a double click selects all of it. Secret scanners can search for
//! `\btdm[a-z]_[0-9A-Za-z]{49}\b`; the checksum then shows whether a match is a token.

use std::fmt;

/// The digits of base 62, in order of their values.
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Length of the part that tells the kind, such as `tdms_`.
const PREFIX_LEN: usize = 5;
/// Number of digits that 256 random bits need.
const RANDOM_LEN: usize = 43;
/// Number of digits that a CRC-32 needs.
const CHECKSUM_LEN: usize = 6;
const LEN: usize = PREFIX_LEN + RANDOM_LEN + CHECKSUM_LEN;

/// The kind of a token. The fourth letter of the token shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// A token of a user: `tdmp_`.
    Personal,
    /// A token of a service account: `tdms_`.
    Service,
    /// A token that a user gets for a password or by single sign-on: `tdml_`.
    Login,
    /// A token of a command line whose login a person has confirmed: `tdmc_`.
    CommandLine,
    /// A token with which a user can only choose a password: `tdmi_`.
    Invitation,
    /// The token of a machine of an agent: `tdma_`.
    Machine,
    /// An invitation with which a machine joins an agent: `tdmj_`.
    Join,
}

impl TokenKind {
    /// Returns the beginning of all tokens of this kind.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            TokenKind::Personal => "tdmp_",
            TokenKind::Service => "tdms_",
            TokenKind::Login => "tdml_",
            TokenKind::CommandLine => "tdmc_",
            TokenKind::Invitation => "tdmi_",
            TokenKind::Machine => "tdma_",
            TokenKind::Join => "tdmj_",
        }
    }
}

/// The text of a new token. Debug output does not contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(String);

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl TokenText {
    /// Creates a token from 256 random bits.
    #[must_use]
    pub fn new(kind: TokenKind, random: [u8; 32]) -> Self {
        let mut text = String::with_capacity(LEN);
        text.push_str(kind.prefix());
        push_number(&mut text, random, RANDOM_LEN);
        let checksum = crc32(text.as_bytes());
        push_number(&mut text, checksum.to_be_bytes(), CHECKSUM_LEN);
        Self(text)
    }

    /// Returns the token in a text, or `None` if the text is no token.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        is_well_formed(text).then(|| Self(text.to_owned()))
    }

    /// Returns the token itself. Call this only to hash the token, or to hand it to its owner.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the last four characters, by which people recognise the token. They belong to the checksum.
    #[must_use]
    pub fn last_four(&self) -> &str {
        &self.0[LEN - 4..]
    }
}

/// Returns whether a text has the form of a token and the correct checksum. Such a text need not be a token that
/// exists.
#[must_use]
pub fn is_well_formed(text: &str) -> bool {
    let Some((body, checksum)) = text.as_bytes().split_last_chunk::<CHECKSUM_LEN>() else {
        return false;
    };
    let [b't', b'd', b'm', b'a'..=b'z', b'_', random @ ..] = body else {
        return false;
    };
    let digits = checksum.iter().map(|digit| value_of(*digit));
    let checksum = digits.reduce(|high, low| Some(high? * 62 + low?)).flatten();
    random.len() == RANDOM_LEN
        && random.iter().all(u8::is_ascii_alphanumeric)
        && checksum == Some(crc32(body).into())
}

/// Appends a big-endian number as this many digits, the most significant one first.
fn push_number<const N: usize>(text: &mut String, mut number: [u8; N], digits: usize) {
    let mut reversed = Vec::with_capacity(digits);
    for _ in 0..digits {
        let mut remainder = 0;
        for byte in &mut number {
            let part = remainder * 256 + usize::from(*byte);
            *byte = u8::try_from(part / 62).expect("the remainder is less than 62");
            remainder = part % 62;
        }
        reversed.push(char::from(DIGITS[remainder]));
    }
    text.extend(reversed.into_iter().rev());
}

fn value_of(digit: u8) -> Option<u64> {
    let value = match digit {
        b'0'..=b'9' => digit - b'0',
        b'A'..=b'Z' => digit - b'A' + 10,
        b'a'..=b'z' => digit - b'a' + 36,
        _ => return None,
    };
    Some(value.into())
}

/// The CRC-32 of each single byte.
const CRC_TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            let is_odd = crc & 1 == 1;
            crc >>= 1;
            if is_odd {
                crc ^= 0xedb8_8320;
            }
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// Returns the CRC-32 that zip and PNG use. Every language has a function for it, so scanners can check tokens.
fn crc32(bytes: &[u8]) -> u32 {
    let next = |crc: u32, byte: &u8| (crc >> 8) ^ CRC_TABLE[usize::from(crc as u8 ^ byte)];
    !bytes.iter().fold(!0, next)
}

/// Returns the first bytes of a token's hash, which are enough to tell the tokens of a cluster apart. Never 0.
#[must_use]
pub fn mark(hash: &[u8]) -> u64 {
    let first = hash.first_chunk().copied().unwrap_or_default();
    u64::from_be_bytes(first).max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn checksum_is_the_usual_crc_32() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
    }

    #[test]
    fn text_of_a_token_never_changes_its_format() {
        let random = std::array::from_fn(|at| at as u8);
        let service = TokenText::new(TokenKind::Service, random);
        assert_eq!(
            service.expose(),
            "tdms_003aUlTJC7tjlCTQj2uNU3MFagCXG9LRKRcwGkBIDlf2OJmoe"
        );
        let personal = TokenText::new(TokenKind::Personal, [255; 32]);
        assert_eq!(
            personal.expose(),
            "tdmp_yhjskwdA6OZ1AL1YmHWZWm8LLG7HjnuCA2j5rOw8Xp11636bJ"
        );
        assert_eq!(personal.last_four(), "36bJ");
        let login = TokenText::new(TokenKind::Login, random);
        assert!(login.expose().starts_with("tdml_") && is_well_formed(login.expose()));
    }

    #[test]
    fn debug_output_does_not_contain_the_token() {
        let token = TokenText::new(TokenKind::Service, [7; 32]);
        assert_eq!(format!("{token:?}"), "***");
    }

    #[test]
    fn other_texts_are_not_well_formed() {
        let token = TokenText::new(TokenKind::Service, [7; 32]);
        let text = token.expose();
        for wrong in [
            "",
            "tdms_",
            "täms_",
            &text[1..],
            &text[..LEN - 1],
            &format!("{text}0"),
            &format!(" {text}"),
            &text.replace("tdms", "tdmp"),
            &text.replace("tdms", "tdm7"),
            &text.to_lowercase(),
            &"é".repeat(LEN / 2),
        ] {
            assert!(!is_well_formed(wrong), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn token_with_one_wrong_character_is_not_well_formed(
            random: [u8; 32],
            at in 0..LEN,
            digit in 0..DIGITS.len(),
        ) {
            let token = TokenText::new(TokenKind::Personal, random);
            prop_assert_eq!(token.expose().len(), LEN);
            prop_assert_eq!(TokenText::read(token.expose()), Some(token.clone()));
            let mut wrong = token.expose().as_bytes().to_vec();
            wrong[at] = DIGITS[digit];
            let wrong = String::from_utf8(wrong).expect("ASCII");
            prop_assert_eq!(is_well_formed(&wrong), wrong == token.expose());
        }
    }
}
