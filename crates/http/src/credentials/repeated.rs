//! Finds secrets in texts that people see. Some servers repeat them, for example when they reject a request.

use std::collections::BTreeSet;

use memchr::memmem;

/// Stands for a secret.
const HIDDEN: &[u8] = b"***";
/// Shorter secrets are not searched, because many harmless texts contain them too.
const BYTES_MIN: usize = 8;

/// Replaces all secrets in a text, also if they are encoded for a URL, JSON or HTML. Returns `None` if it contains none.
///
/// The time is linear for each secret: one user may choose both the secret and the text.
pub(super) fn hidden(text: &[u8], secrets: &[String]) -> Option<Vec<u8>> {
    // A secret may itself look like an encoded text. The text contains it as it is, or encoded once more.
    let secrets: BTreeSet<Vec<u8>> = secrets
        .iter()
        .flat_map(|secret| {
            let unchanged = secret.bytes().filter(|byte| !is_filler(*byte));
            let unchanged = unchanged.map(without_plus).collect();
            [compared(secret.as_bytes()), unchanged]
        })
        .filter(|secret| secret.len() >= BYTES_MIN)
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

/// Decodes `%2F`, JSON's `\/` and `\u002f`, and HTML's `&amp;` and `&#47;`. Returns each byte with its encoded form.
fn decoded(mut text: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let byte = *text.first()?;
        let escaped = match (byte, text.get(1).copied()) {
            // A URL inside a URL is encoded twice.
            (b'%', _) if text.starts_with(b"%25") && hexadecimal(text.get(3..5)).is_some() => {
                hexadecimal(text.get(3..5)).map(|byte| (byte, 5))
            }
            (b'%', _) => hexadecimal(text.get(1..3)).map(|byte| (byte, 3)),
            (b'\\', Some(b'\\'))
                if text.starts_with(br"\\u00")
                    && hexadecimal(text.get(3..7)).is_some_and(|byte| byte.is_ascii()) =>
            {
                hexadecimal(text.get(3..7)).map(|byte| (byte, 7))
            }
            (b'\\', Some(b'u')) => hexadecimal(text.get(2..6))
                .filter(u8::is_ascii)
                .map(|byte| (byte, 6)),
            (b'\\', Some(next @ (b'"' | b'\\' | b'/'))) => Some((next, 2)),
            (b'&', _) => reference(text),
            _ => None,
        };
        let (byte, length) = escaped.unwrap_or((byte, 1));
        let (encoded, rest) = text.split_at(length);
        text = rest;
        Some((byte, encoded))
    })
}

/// Returns the byte and the length of the character reference at the beginning of a text.
fn reference(text: &[u8]) -> Option<(u8, usize)> {
    let end = text
        .iter()
        .take("&#x002f;".len())
        .position(|byte| *byte == b';')?;
    let byte = match &text[1..end] {
        b"amp" => b'&',
        b"lt" => b'<',
        b"gt" => b'>',
        b"quot" => b'"',
        b"apos" => b'\'',
        [b'#', b'x' | b'X', digits @ ..] => hexadecimal(Some(digits))?,
        [b'#', digits @ ..] => str::from_utf8(digits).ok()?.parse().ok()?,
        _ => return None,
    };
    Some((byte, end + 1))
}

/// Returns the value of a number with these digits if it fits into a byte.
fn hexadecimal(digits: Option<&[u8]>) -> Option<u8> {
    digits?.iter().try_fold(0_u8, |value, digit| {
        let digit = char::from(*digit).to_digit(16)?;
        value
            .checked_mul(16)?
            .checked_add(u8::try_from(digit).ok()?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
