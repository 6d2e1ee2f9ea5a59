//! Reads the bodies of APIs' answers.
//!
//! Requests must be what they claim to be, because their sender can correct them. An answer comes after the request has
//! taken effect, so nothing may get lost here, whatever its headers say.

use bytes::{BufMut as _, Bytes, BytesMut};
use encoding_rs::{Encoding, UTF_8};
use serde_json::Value;

use super::{
    Content, Headers, NO_DATA,
    body::{Kind, check_json, kind_of},
    charset, content, to_json,
};

/// Types whose body has one JSON value in each line. The last part of the type counts.
const LINES: [&str; 6] = [
    "x-ndjson",
    "ndjson",
    "jsonl",
    "x-jsonlines",
    "json-lines",
    "json-seq",
];
/// Types of texts that do not begin with `text/`.
const TEXTS: [&str; 3] = ["javascript", "x-javascript", "ecmascript"];
/// Compressions that Tidemill neither asks for nor reads.
const UNREAD_CODINGS: [&str; 3] = ["br", "zstd", "compress"];

/// The content of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnswerContent {
    /// JSON. `{}` if only the attachment has the content.
    pub data: Bytes,
    /// Whether the body should also be an attachment, unchanged.
    pub is_attached: bool,
    /// Whether the body should be JSON by its type, and has become a text or an attachment. A plain word such as `OK` does not
    /// count, because many APIs send one with this type.
    pub is_broken_json: bool,
}

/// Reads the body of an answer: as its type says, or else as JSON, or else as a text. Anything else becomes an
/// attachment. Texts of types such as `text/html` and `text/csv` are both, because some steps need them as files.
#[must_use]
pub fn read_answer(headers: &Headers, body: &Bytes) -> AnswerContent {
    let data = |data| AnswerContent {
        data,
        is_attached: false,
        is_broken_json: false,
    };
    let essence = headers.get("content-type").unwrap_or_default();
    let essence = essence.split(';').next().unwrap_or_default();
    let essence = essence.trim().to_ascii_lowercase();
    let (family, subtype) = essence.split_once('/').unwrap_or(("", essence.as_str()));
    let has_lines = LINES.contains(&subtype);
    // Some servers name something here that is no compression, such as `utf-8`.
    let plain = headers.without(&["content-encoding"]);
    // In a character set such as Latin-1, all bytes are a text.
    let is_packed = is_packed(headers, body);
    if !has_lines
        && !is_packed
        && let Ok(Content::Data(found)) = content(&plain, body)
    {
        return data(found);
    }
    let content_type = headers.get("content-type").unwrap_or_default();
    let (kind, declared) = kind_of(content_type).unwrap_or((Kind::Other, None));
    let is_known = kind != Kind::Other || has_lines;
    let is_text = is_known || family.is_empty() || family == "text" || TEXTS.contains(&subtype);
    let texts = if is_packed {
        Vec::new()
    } else {
        texts(body, declared)
    };
    for text in &texts {
        let text = text.trim_ascii();
        let found = if has_lines { None } else { json(text) };
        let Some(found) = found.or_else(|| lines(text, has_lines)) else {
            continue;
        };
        return AnswerContent {
            data: found,
            // A file with JSON stays a file.
            is_attached: !is_text,
            is_broken_json: false,
        };
    }
    // Only files have the byte 0, such as compressed ones.
    let is_cut = !body.contains(&0) && body.iter().any(|byte| b"{[<".contains(byte));
    let is_broken_json = (kind == Kind::Json || has_lines) && (is_cut || is_packed);
    match texts.last() {
        Some(text) if is_text => AnswerContent {
            data: to_json(&Value::from(String::from_utf8_lossy(text).as_ref())),
            is_attached: !is_known,
            is_broken_json,
        },
        _ => AnswerContent {
            data: Bytes::from_static(NO_DATA),
            is_attached: true,
            is_broken_json,
        },
    }
}

/// Returns whether a body is still compressed. A proxy may have unpacked it and left the header.
fn is_packed(headers: &Headers, body: &[u8]) -> bool {
    let mut codings = headers
        .get("content-encoding")
        .unwrap_or_default()
        .split(',');
    let is_unread = |coding: &str| {
        UNREAD_CODINGS
            .iter()
            .any(|known| coding.trim().eq_ignore_ascii_case(known))
    };
    codings.any(is_unread) && str::from_utf8(body).is_err()
}

/// Returns the body in UTF-8, as it may be meant. JSON is UTF-8 whatever the header says, if it can be read like this.
/// Other texts have the character set of their header, which is the last one here. The result is empty if the body is no
/// text.
fn texts(body: &Bytes, declared: Option<&str>) -> Vec<Bytes> {
    let marked = Encoding::for_bom(body).map(|(encoding, _)| encoding);
    let declared = declared.and_then(|label| charset::by_label(label).ok());
    let mut encodings = vec![marked.unwrap_or(UTF_8)];
    encodings.extend(declared.filter(|_| marked.is_none()));
    let read = |encoding: &'static Encoding| {
        let converted = charset::to_utf8(body, encoding).ok()?;
        let text = converted.unwrap_or_else(|| body.clone());
        let valid = std::str::from_utf8(&text).ok()?;
        let valid = valid.strip_prefix('\u{feff}').unwrap_or(valid);
        let is_text = !valid.contains('\0');
        is_text.then(|| text.slice_ref(valid.as_bytes()))
    };
    encodings.into_iter().filter_map(read).collect()
}

/// Returns an object or an array. A single number or word may be a text as well, and [`content`] has decided about it.
fn json(text: &[u8]) -> Option<Bytes> {
    let text = std::str::from_utf8(text)
        .ok()
        .filter(|text| text.starts_with(['{', '[']))?;
    let text = with_whole_characters(text);
    check_json(&text).is_ok().then(|| text.into())
}

/// Replaces each half of a surrogate pair in JSON by U+FFFD. JavaScript writes one if it has cut a text inside an emoji.
fn with_whole_characters(mut json: &str) -> String {
    const ESCAPE_BYTES: usize = r"\ud83d".len();
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix(r"\u")?.get(..4)?, 16).ok();
    let mut whole = String::with_capacity(json.len());
    while let Some(at) = json.find('\\') {
        whole.push_str(&json[..at]);
        json = &json[at..];
        let (length, is_half) = match (unit(json), json.get(ESCAPE_BYTES..).and_then(unit)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => (2 * ESCAPE_BYTES, false),
            (Some(0xd800..=0xdfff), _) => (ESCAPE_BYTES, true),
            _ => (if json.starts_with(r"\\") { 2 } else { 1 }, false),
        };
        whole.push_str(if is_half { r"\ufffd" } else { &json[..length] });
        json = &json[length..];
    }
    whole + json
}

/// Returns lines of JSON as an array. Without the right type, there must be at least two, and all must be objects or
/// arrays.
fn lines(text: &[u8], is_declared: bool) -> Option<Bytes> {
    let text = std::str::from_utf8(text).ok()?;
    let lines = text
        .lines()
        // The type `json-seq` has this character before each value.
        .map(|line| line.trim_start_matches('\u{1e}').trim())
        .filter(|line| !line.is_empty());
    let mut array = BytesMut::new();
    let mut count = 0;
    for line in lines {
        let is_value = is_declared || line.starts_with(['{', '[']);
        if !is_value || check_json(line).is_err() {
            return None;
        }
        array.put_u8(if count == 0 { b'[' } else { b',' });
        array.put_slice(line.as_bytes());
        count += 1;
    }
    if count == 0 {
        array.put_u8(b'[');
    }
    array.put_u8(b']');
    (is_declared || count > 1).then(|| array.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content_type: &str, body: &[u8]) -> (String, bool) {
        let headers = Headers::from_iter([("content-type", content_type)]);
        let AnswerContent {
            data, is_attached, ..
        } = read_answer(&headers, &Bytes::copy_from_slice(body));
        let data = String::from_utf8(data.to_vec()).expect("UTF-8");
        assert!(check_json(&data).is_ok(), "{data}");
        (data, is_attached)
    }

    #[test]
    fn answer_is_read_whatever_its_type_says() {
        const JSON: &str = "application/json";
        const LATIN: &[u8] = b"{\"name\": \"M\xfcller\"}";
        const UMLAUT: &str = "{\"name\": \"Müller\"}";
        for (kind, body, data, is_attached) in [
            (JSON, &b"{\"id\": 1.50}"[..], "{\"id\": 1.50}", false),
            (JSON, b"", "{}", false),
            (JSON, b" \r\n", "{}", false),
            (JSON, b"OK", "\"OK\"", false),
            (JSON, b"{\"id\": 7", "\"{\\\"id\\\": 7\"", false),
            ("json", b"{\"id\": 7}", "{\"id\": 7}", false),
            (
                JSON,
                br#"["\ud83d\ud83d\ude00\\ud83d"]"#,
                r#"["\ufffd\ud83d\ude00\\ud83d"]"#,
                false,
            ),
            // Character sets.
            ("application/json; charset=iso-8859-1", LATIN, UMLAUT, false),
            (
                "application/json; charset=latin1",
                UMLAUT.as_bytes(),
                UMLAUT,
                false,
            ),
            ("application/json; charset=utf-16le", b"{\0}\0", "{}", false),
            (JSON, b"\xff\xfe[\x001\0]\0", "[1]", false),
            (JSON, LATIN, "{}", true),
            (
                "text/html; charset=latin1",
                b"M\xfcller",
                "\"Müller\"",
                true,
            ),
            (
                "text/plain; charset=unknown",
                b"M\xc3\xbcller",
                "\"Müller\"",
                false,
            ),
            // JSON under another name.
            (
                "text/html; charset=UTF-8",
                b"{\"id\": 7}",
                "{\"id\": 7}",
                false,
            ),
            ("text/javascript", b"[1, 2]\n", "[1, 2]", false),
            ("application/javascript", b"{}", "{}", false),
            (
                "application/octet-stream",
                b"{\"id\": 7}",
                "{\"id\": 7}",
                true,
            ),
            // Lines of JSON.
            (
                "application/x-ndjson",
                b"{\"a\":1}\n{\"a\":2}\n",
                "[{\"a\":1},{\"a\":2}]",
                false,
            ),
            ("application/x-ndjson", b"{\"a\":1}", "[{\"a\":1}]", false),
            ("application/jsonl", b"", "[]", false),
            ("application/json-seq", b"\x1e1\n\x1e2\n", "[1,2]", false),
            (
                JSON,
                b"{\"a\":1}\r\n{\"a\":2}",
                "[{\"a\":1},{\"a\":2}]",
                false,
            ),
            ("text/plain", b"one\ntwo", "\"one\\ntwo\"", false),
            // Texts and files.
            ("text/html", b"<p>", "\"<p>\"", true),
            ("text/csv", b"a,b\n1,2", "\"a,b\\n1,2\"", true),
            ("", b"OK", "\"OK\"", true),
            ("application/xml", b"not XML", "\"not XML\"", false),
            ("application/pdf", b"%PDF-1.7", "{}", true),
            ("image/png", b"\x89PNG\0", "{}", true),
            (JSON, b"\x1f\x8b\x08\0", "{}", true),
        ] {
            let text = String::from_utf8_lossy(body);
            assert_eq!(
                read(kind, body),
                (data.to_owned(), is_attached),
                "{kind}: {text}"
            );
        }
    }

    #[test]
    fn answer_with_another_compression_is_no_text() {
        for (kind, is_broken_json) in [
            ("text/plain; charset=latin1", false),
            ("application/json; charset=latin1", true),
        ] {
            let headers = Headers::from_iter([("content-type", kind), ("content-encoding", "BR")]);
            let packed = read_answer(&headers, &Bytes::from_static(b"\x1b\x2e\xf8\x8d\x94"));
            let data = Bytes::from_static(NO_DATA);
            assert_eq!(
                packed,
                AnswerContent {
                    data,
                    is_attached: true,
                    is_broken_json
                }
            );
            assert_eq!(
                read_answer(&headers, &Bytes::from_static(b"[1]")).data,
                "[1]"
            );
        }
    }

    #[test]
    fn answer_is_read_although_its_encoding_is_unknown() {
        let headers = Headers::from_iter([
            ("content-type", "application/json"),
            ("content-encoding", "utf-8"),
        ]);
        let found = read_answer(&headers, &Bytes::from_static(b"{\"id\": 7}"));
        assert_eq!(
            (&found.data[..], found.is_attached),
            (&b"{\"id\": 7}"[..], false)
        );
    }
}
