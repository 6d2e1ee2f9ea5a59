//! Finds secrets in texts that people see. Some servers repeat them, for example when they reject a request.

/// Stands for a secret.
const HIDDEN: &[u8] = b"***";
/// Shorter secrets are not searched, because many harmless texts contain them too.
const BYTES_MIN: usize = 8;

/// A byte of a decoded text, and the place of its encoded form.
struct Decoded {
    byte: u8,
    begin: usize,
    end: usize,
}

/// Replaces all secrets in a text, also if they are encoded for a URL, JSON or HTML. Returns `None` if it contains none.
pub(super) fn hidden(text: &[u8], secrets: &[String]) -> Option<Vec<u8>> {
    let secrets = secrets.iter().map(String::as_bytes);
    // A secret may itself look like an encoded text. The text contains it as it is, or encoded once more.
    let secrets: Vec<Vec<u8>> = secrets
        .flat_map(|secret| {
            let bytes: Vec<u8> = decoded(secret).iter().map(|one| one.byte).collect();
            let unchanged = (bytes != secret).then(|| secret.to_vec());
            [Some(bytes), unchanged]
        })
        .flatten()
        .filter(|secret| secret.len() >= BYTES_MIN)
        .collect();
    if secrets.is_empty() {
        return None;
    }
    let bytes = decoded(text);
    let mut hidden = Vec::new();
    // Everything before this place is in `hidden`.
    let mut copied = 0;
    let mut at = 0;
    while at < bytes.len() {
        let found = secrets
            .iter()
            .filter(|secret| begins_with(&bytes[at..], secret));
        let Some(length) = found.map(Vec::len).max() else {
            at += 1;
            continue;
        };
        hidden.extend_from_slice(&text[copied..bytes[at].begin]);
        hidden.extend_from_slice(HIDDEN);
        at += length;
        copied = bytes[at - 1].end;
    }
    if copied == 0 {
        return None;
    }
    hidden.extend_from_slice(&text[copied..]);
    Some(hidden)
}

fn begins_with(text: &[Decoded], secret: &[u8]) -> bool {
    text.len() >= secret.len()
        && text.iter().zip(secret).all(|(found, expected)| {
            // Forms encode a space as `+`.
            found.byte == *expected || (found.byte == b'+' && *expected == b' ')
        })
}

/// Decodes `%2F`, JSON's `\/` and `\u002f`, and HTML's `&amp;` and `&#47;`.
fn decoded(text: &[u8]) -> Vec<Decoded> {
    let mut all = Vec::with_capacity(text.len());
    let mut begin = 0;
    while let Some(byte) = text.get(begin).copied() {
        let encoded = match (byte, text.get(begin + 1).copied()) {
            (b'%', _) => hexadecimal(text.get(begin + 1..begin + 3)).map(|byte| (byte, 3)),
            (b'\\', Some(b'u')) => hexadecimal(text.get(begin + 2..begin + 6))
                .filter(u8::is_ascii)
                .map(|byte| (byte, 6)),
            (b'\\', Some(next @ (b'"' | b'\\' | b'/'))) => Some((next, 2)),
            (b'&', _) => reference(&text[begin..]),
            _ => None,
        };
        let (byte, length) = encoded.unwrap_or((byte, 1));
        let end = begin + length;
        all.push(Decoded { byte, begin, end });
        begin = end;
    }
    all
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
