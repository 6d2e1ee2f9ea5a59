//! Finds secrets in texts that people see. Some servers repeat them, for example when they reject a request.

use std::collections::BTreeSet;

use memchr::memmem;

/// Stands for a secret.
const HIDDEN: &[u8] = b"***";
/// Shorter secrets are not searched, because many harmless texts contain them too.
const BYTES_MIN: usize = 8;

/// Replaces all secrets in a text, also if they are encoded for a URL, JSON or HTML, or listed as hex bytes. Returns `None`
/// if it contains none.
///
/// The time is linear for each secret: one user may choose both the secret and the text.
#[must_use]
pub fn hidden(text: &[u8], secrets: &[String]) -> Option<Vec<u8>> {
    let found = replaced(text, secrets);
    let rest = found.as_deref().unwrap_or(text);
    if !rest.contains(&0) {
        return found;
    }
    // In UTF-16, the zeros also divide escapes such as `%2B`.
    let narrow: Vec<u8> = rest.iter().copied().filter(|byte| *byte != 0).collect();
    replaced(&narrow, secrets).or(found)
}

fn replaced(text: &[u8], secrets: &[String]) -> Option<Vec<u8>> {
    // A secret may itself look like an encoded text. The text contains it as it is, or encoded once more.
    let secrets: BTreeSet<Vec<u8>> = secrets
        .iter()
        .flat_map(|secret| {
            in_latin_1(secret)
                .chain(in_hex(secret))
                .chain([secret.clone().into_bytes()])
        })
        .flat_map(|secret| {
            let unchanged = secret.iter().copied().filter(|byte| !is_filler(*byte));
            [compared(&secret), unchanged.map(without_plus).collect()]
        })
        .filter(|secret| secret.len() >= BYTES_MIN)
        .flat_map(|secret| [after_digits(&secret).to_vec(), secret])
        .collect();
    if secrets.is_empty() {
        return None;
    }
    let bytes = compared(text);
    // For each byte, the length of the longest secret that begins there.
    let mut lengths: Vec<u32> = Vec::new();
    for secret in &secrets {
        let length = u32::try_from(secret.len()).unwrap_or(u32::MAX);
        for at in memmem::find_iter(&bytes, secret) {
            lengths.resize(bytes.len(), 0);
            lengths[at] = lengths[at].max(length);
        }
    }
    if lengths.is_empty() {
        return None;
    }
    let mut hidden = Vec::new();
    // This many bytes still belong to a secret.
    let mut left = 0_u32;
    let mut lengths = lengths.into_iter();
    for (byte, encoded) in decoded(text) {
        if is_filler(byte) {
            hidden.extend_from_slice(if left == 0 { encoded } else { b"" });
            continue;
        }
        let length = lengths.next().unwrap_or_default();
        if left == 0 {
            hidden.extend_from_slice(if length == 0 { encoded } else { HIDDEN });
        }
        left = left.max(length).saturating_sub(1);
    }
    Some(hidden)
}

/// Returns a secret without its first hex digits. After a `%` or a `\u` of the text, they would be decoded with it.
fn after_digits(secret: &[u8]) -> &[u8] {
    const DIGITS_MAX: usize = 4;
    let first = secret.iter().take(DIGITS_MAX.min(secret.len() - BYTES_MIN));
    &secret[first.take_while(|byte| byte.is_ascii_hexdigit()).count()..]
}

/// Returns a text in the form in which texts are compared.
fn compared(text: &[u8]) -> Vec<u8> {
    let bytes = decoded(text).map(|(byte, _)| without_plus(byte));
    bytes.filter(|byte| !is_filler(*byte)).collect()
}

/// Returns true for bytes that do not count. JSON inside JSON gets more backslashes at each level, and UTF-16 has zeros.
const fn is_filler(byte: u8) -> bool {
    matches!(byte, b'\\' | 0)
}

/// Forms encode a space as `+`, so both count as the same.
const fn without_plus(byte: u8) -> u8 {
    if byte == b'+' { b' ' } else { byte }
}

/// Returns a secret as servers with the character set Latin-1 repeat it: read as Latin-1, and written as Latin-1.
fn in_latin_1(secret: &str) -> impl Iterator<Item = Vec<u8>> {
    let forms = (!secret.is_ascii()).then(|| {
        let misread: String = secret.bytes().map(char::from).collect();
        let written = secret.chars().map(|one| u8::try_from(one).unwrap_or(b'?'));
        [misread.into_bytes(), written.collect()]
    });
    // Only question marks remain of a secret in Cyrillic letters. They reveal nothing, and harmless texts contain them.
    let reveals = |form: &Vec<u8>| form.iter().any(|byte| *byte != b'?');
    forms.into_iter().flatten().filter(reveals)
}

/// Returns a secret as `5a 71 39`. In this form, the error `SignatureDoesNotMatch` of S3 repeats the signed headers, which
/// include the session token.
fn in_hex(secret: &str) -> Option<Vec<u8>> {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |value: u8| DIGITS[usize::from(value)];
    let spaced = |byte: u8| [b' ', digit(byte / 16), digit(byte % 16)];
    (secret.len() >= BYTES_MIN).then(|| secret.bytes().flat_map(spaced).skip(1).collect())
}

/// Decodes `%2F`, JSON's `\/` and `\u002f`, and HTML's `&amp;` and `&#47;`. Returns each byte with its encoded form. If a
/// letter has several bytes, its first one has the whole form.
fn decoded(mut text: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let (mut letter, mut left) = ([0; 4], 0..0);
    std::iter::from_fn(move || {
        if let Some(at) = left.next() {
            return Some((letter[at], &b""[..]));
        }
        let first = *text.first()?;
        let escaped = match (first, text.get(1).copied()) {
            (b'\\', next) => json_escape(text).or(match next {
                Some(next @ (b'"' | b'\\' | b'/')) => Some((char::from(next), 2)),
                _ => None,
            }),
            (b'&', _) => reference(text),
            _ => None,
        };
        let (byte, length) = if let Some((one, length)) = escaped {
            left = 1..one.encode_utf8(&mut letter).len();
            (letter[0], length)
        } else {
            percent_escape(text).unwrap_or((first, 1))
        };
        let (encoded, rest) = text.split_at(length);
        text = rest;
        Some((byte, encoded))
    })
}

/// Returns the byte and the length of the `%2F` at the beginning of a text.
fn percent_escape(text: &[u8]) -> Option<(u8, usize)> {
    let after = |prefix: &[u8]| {
        let digits = text.strip_prefix(prefix)?.get(..2)?;
        Some((number(digits, 16)?.try_into().ok()?, prefix.len() + 2))
    };
    // A URL inside a URL is encoded twice.
    after(b"%25").or_else(|| after(b"%"))
}

/// Returns the letter and the length of the `\u00fc` or the surrogate pair at the beginning of a text (RFC 8259, section 7).
fn json_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit_at = |at: usize| {
        // JSON inside JSON has a second backslash.
        let rest = text.get(at..)?;
        let rest = rest.strip_prefix(br"\u").or(rest.strip_prefix(br"\\u"))?;
        let unit = u16::try_from(number(rest.get(..4)?, 16)?).ok()?;
        Some((unit, text.len() - rest.len() + 4))
    };
    let (first, end) = unit_at(0)?;
    if let Some(one) = char::from_u32(first.into()) {
        return Some((one, end));
    }
    let (second, end) = unit_at(end)?;
    Some((char::decode_utf16([first, second]).next()?.ok()?, end))
}

/// Returns the letter and the length of the character reference at the beginning of a text.
fn reference(text: &[u8]) -> Option<(char, usize)> {
    let end = text
        .iter()
        .take("&#x10ffff;".len())
        .position(|byte| *byte == b';')?;
    let letter = match &text[1..end] {
        b"amp" => '&',
        b"lt" => '<',
        b"gt" => '>',
        b"quot" => '"',
        b"apos" => '\'',
        [b'#', b'x' | b'X', digits @ ..] => char::from_u32(number(digits, 16)?)?,
        [b'#', digits @ ..] => char::from_u32(number(digits, 10)?)?,
        _ => return None,
    };
    Some((letter, end + 1))
}

fn number(digits: &[u8], radix: u32) -> Option<u32> {
    digits.iter().try_fold(0_u32, |value, digit| {
        let digit = char::from(*digit).to_digit(radix)?;
        value.checked_mul(radix)?.checked_add(digit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_with_other_letters_than_ascii_is_hidden() {
        let secrets = ["grün-€-😀-12".to_owned(), "Grüße, 12".to_owned()];
        for form in [
            r"gr\u00fcn-\u20AC-\ud83d\ude00-12".as_bytes(),
            br"gr\\u00fcn-\\u20ac-\\ud83d\\ude00-12",
            b"gr&#252;n-&#x20ac;-&#128512;-12",
            b"gr%C3%BCn-%E2%82%AC-%F0%9F%98%80-12",
            br"Gr\u00c3\u00bc\u00c3\u009fe, 12",
            b"Gr\xfc\xdfe, 12",
        ] {
            let found = hidden(&[br"\u00e4", form, br"\ud83d&#228;"].concat(), &secrets);
            assert_eq!(found.as_deref(), Some(&br"\u00e4***\ud83d&#228;"[..]));
        }
    }

    #[test]
    fn begun_escape_before_a_secret_does_not_reveal_it() {
        let secrets = ["00ab9/secret-key".to_owned()];
        for (text, expected) in [
            ("%00ab9/secret-key", "%00ab***"),
            ("%2500ab9%2Fsecret-key", "%2500ab***"),
            (r"\u00ab9\/secret-key", r"\u00ab***"),
            ("=00ab9/secret-key", "=***"),
        ] {
            let found = hidden(text.as_bytes(), &secrets).expect(text);
            assert_eq!(String::from_utf8_lossy(&found), expected);
        }
    }

    #[test]
    fn secret_is_hidden_in_the_hex_bytes_of_an_error_of_s3() {
        let text = b"<CanonicalRequestBytes>6e 3a 5a 71 39 2f 2b 61 62 3d 0a 0a";
        let found = hidden(text, &["Zq9/+ab=".to_owned()]).expect("a secret");
        assert_eq!(
            String::from_utf8_lossy(&found),
            "<CanonicalRequestBytes>6e 3a *** 0a 0a"
        );
        assert_eq!(hidden(text, &["Zq9/+ab".to_owned()]), None);
    }

    #[test]
    fn question_marks_are_no_secret() {
        assert_eq!(hidden(b"????????????", &["секретслово".to_owned()]), None);
    }

    #[test]
    fn secret_is_hidden_in_json_inside_json_and_in_utf_16() {
        let secrets = ["abc/def&ghi".to_owned()];
        let wide: String = secrets[0].chars().flat_map(|one| [one, '\0']).collect();
        for (text, expected) in [
            (
                r#"{\"key\":\"abc\\/def\\u0026ghi\"}"#,
                r#"{\"key\":\"***\"}"#,
            ),
            (r"C:\\abc\\\\\\\/def&ghi\\", r"C:\\***\\"),
            (&wide, "***\0"),
        ] {
            let found = hidden(text.as_bytes(), &secrets).expect(text);
            assert_eq!(String::from_utf8_lossy(&found), expected);
        }
    }
}
