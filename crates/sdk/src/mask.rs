//! Hides secrets in everything that a task prints or reports. Its code itself can use and send them as it likes.

use std::{collections::BTreeSet, ops::Range};

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD, HEXLOWER_PERMISSIVE};
use tidemill_types::text::url_encoded;

/// Secrets with fewer characters are not hidden. Otherwise, a secret such as `1` would make every text unreadable.
const SECRET_CHARS_MIN: usize = 8;
/// Longer secrets are searched in parts. A user chooses both the secrets and the text, and the work for each byte of the
/// text can grow with the length of what is searched.
const SEARCHED_CHARS_MAX: usize = 64;
const STARS: &str = "***";

/// Replaces secrets by `***`.
pub struct Mask {
    /// Finds the texts to hide, each with 8 to 64 characters, in a single pass. `None` if there are none.
    finder: Option<AhoCorasick>,
}

impl Mask {
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let mut found = BTreeSet::<String>::new();
        for secret in secrets {
            // Programs print the lines of a key one after the other.
            let lines = secret.lines().map(str::trim);
            let texts = lines
                .chain([secret, secret.trim()])
                .filter(|text| is_hidden(text));
            for text in texts {
                for form in encodings(text).chain([text.to_owned()]) {
                    found.extend(parts(&form).map(str::to_owned));
                }
            }
        }
        let finder = (!found.is_empty()).then(|| finder_of(&found));
        Self { finder }
    }

    /// Returns a text without secrets. If there are any, it also hides 64 characters on both sides of each place where the
    /// text was cut, because a part of a secret may be left there.
    #[must_use]
    pub fn text(&self, text: &str) -> String {
        let Some(finder) = &self.finder else {
            return text.to_owned();
        };
        let mut masked = String::with_capacity(text.len());
        let (mut begin, mut end) = (0, 0);
        for line in text.split_inclusive('\n') {
            if is_cut_marker(line) {
                masked.push_str(&piece(finder, &text[begin..end], (begin > 0, true)));
                masked.push_str(line);
                begin = end + line.len();
            }
            end += line.len();
        }
        masked.push_str(&piece(finder, &text[begin..], (begin > 0, false)));
        masked
    }
}

/// Masks a piece of a text. `is_cut` tells whether its beginning and its end are missing.
///
/// The characters beside a cut are not compared with the secrets. Whoever chooses them could guess a secret letter by letter.
fn piece(finder: &AhoCorasick, text: &str, is_cut: (bool, bool)) -> String {
    // The line break belongs to the marker.
    let kept = text.strip_suffix('\n').filter(|_| is_cut.1).unwrap_or(text);
    let begins = || kept.char_indices().map(|(at, _)| at);
    let mut hidden = Vec::new();
    for found in finder.find_overlapping_iter(text) {
        join(&mut hidden, found.range());
    }
    if text.contains('%') {
        hidden.extend(in_urls(finder, text));
    }
    if is_cut.0 {
        hidden.push(0..begins().nth(SEARCHED_CHARS_MAX).unwrap_or(kept.len()));
    }
    if is_cut.1 {
        hidden.push(begins().nth_back(SEARCHED_CHARS_MAX - 1).unwrap_or(0)..kept.len());
    }
    hidden.sort_unstable_by_key(|range| range.end);
    let mut joined = Vec::new();
    for range in hidden {
        join(&mut joined, range);
    }
    let mut masked = String::with_capacity(text.len());
    let mut copied = 0;
    for range in joined {
        masked.extend([&text[copied..range.start], STARS]);
        copied = range.end;
    }
    masked + &text[copied..]
}

/// Returns what finds all of these secrets in a single pass over a text.
pub fn finder_of<'a>(secrets: impl IntoIterator<Item = &'a String>) -> AhoCorasick {
    let mut builder = AhoCorasick::builder();
    // The default for few texts is a DFA, which takes much longer to build.
    builder.kind(Some(AhoCorasickKind::NoncontiguousNFA));
    let finder = builder.build(secrets);
    finder.expect("the secrets of a task are small")
}

/// Returns where a text has secrets of which any bytes are written as `%2F`. Each part of a URL, and each library, encodes others.
fn in_urls(finder: &AhoCorasick, text: &str) -> Vec<Range<usize>> {
    let mut decoded = Vec::with_capacity(text.len());
    // Where the decoded text has a byte that was encoded.
    let mut escapes = Vec::new();
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let digits = after.get(..2).filter(|_| *first == b'%');
        let byte = digits.and_then(|digits| HEXLOWER_PERMISSIVE.decode(digits).ok());
        if let Some(byte) = byte {
            escapes.push(decoded.len());
            decoded.extend(byte);
            rest = &after[2..];
        } else {
            decoded.push(*first);
            rest = after;
        }
    }
    let place = |at: usize| at + 2 * escapes.partition_point(|escape| *escape < at);
    let mut ranges = Vec::new();
    for found in finder.find_overlapping_iter(&decoded) {
        join(&mut ranges, place(found.start())..place(found.end()));
    }
    ranges
}

/// Adds a range to ranges in ascending order, and joins it with those that it overlaps.
fn join(ranges: &mut Vec<Range<usize>>, mut new: Range<usize>) {
    if new.is_empty() {
        return;
    }
    while let Some(last) = ranges.pop_if(|last| last.end > new.start) {
        new = last.start.min(new.start)..last.end.max(new.end);
    }
    ranges.push(new);
}

/// Divides a long text into parts of [`SEARCHED_CHARS_MAX`] characters. They overlap, so they are hidden as one.
fn parts(text: &str) -> impl Iterator<Item = &str> {
    let begins = text.char_indices().map(|(at, _)| at);
    let bounds: Vec<usize> = begins.chain([text.len()]).collect();
    let chars = SEARCHED_CHARS_MAX.min(bounds.len() - 1);
    let last = bounds.len() - 1 - chars;
    let firsts = (0..last).step_by(SEARCHED_CHARS_MAX - 1).chain([last]);
    firsts.map(move |first| &text[bounds[first]..bounds[first + chars]])
}

/// Returns whether a secret is long enough to be hidden.
#[must_use]
pub fn is_hidden(secret: &str) -> bool {
    secret.chars().count() >= SECRET_CHARS_MIN
}

/// Returns a text as it appears in JSON, without quotation marks.
#[must_use]
pub fn escaped(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

/// Returns a text as it appears in JSON, in printed objects, in URLs and in the headers of HTTP Basic. Errors of HTTP clients
/// contain the URL.
fn encodings(text: &str) -> impl Iterator<Item = String> {
    // Python's `quote` keeps the first, and JavaScript's `encodeURIComponent` the second.
    let in_urls = ["/", "!'()*", ""].map(|kept| url_encoded(text, kept));
    let in_forms = in_urls.clone().map(|text| text.replace("%20", "+"));
    let once = quoted(text);
    // A printed error of an HTTP client has the JSON of the request as a string, which escapes the text again.
    let [in_json, in_ascii_json, ..] = &once;
    let twice = [quoted(in_json), quoted(in_ascii_json)];
    let as_bytes = text.as_bytes().escape_ascii().to_string();
    let as_bytes = as_bytes.replace("\\\"", "\"");
    let as_bytes = [as_bytes.replace("\\'", "'"), as_bytes];
    let in_base64 = (0..3).flat_map(|before| in_base64(text, before));
    once.into_iter()
        .chain(twice.into_iter().flatten())
        .chain(as_bytes)
        .chain(in_urls)
        .chain(in_forms)
        .chain(in_base64)
}

/// Returns a text as it appears between quotation marks: first in two forms of JSON, then in two forms of printed objects.
fn quoted(text: &str) -> [String; 4] {
    let json = escaped(text);
    let ascii_json = in_ascii(&json);
    // Python's `repr` and Node's `inspect` prefer single quotation marks.
    let printed = json.replace("\\\"", "\"");
    [json, ascii_json, printed.replace('\'', "\\'"), printed]
}

/// Returns JSON with escaped letters, as Python's `json.dumps` writes it.
fn in_ascii(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for letter in json.chars() {
        if letter.is_ascii() {
            ascii.push(letter);
        } else {
            let units = letter.encode_utf16(&mut [0; 2]).to_vec();
            ascii.extend(units.iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    ascii
}

/// Returns the part of a base64 text that depends only on this text, if this number of bytes (modulo 3) stand before it.
fn in_base64(text: &str, before: usize) -> [String; 2] {
    let bytes = [&[0; 2][..before], text.as_bytes()].concat();
    // Each character has 6 bits. The first and the last ones may contain bits of the neighbours.
    let (first, last) = ((before * 8).div_ceil(6), bytes.len() * 8 / 6);
    [BASE64_NOPAD, BASE64URL_NOPAD].map(|base64| base64.encode(&bytes)[first..last].to_owned())
}

/// Returns whether a line says how many bytes are missing here, such as `… 99,734,016 bytes left out …`.
fn is_cut_marker(line: &str) -> bool {
    let number = line.strip_prefix("… ");
    let number = number.and_then(|rest| rest.trim_end().strip_suffix(" bytes left out …"));
    number.is_some_and(|number| {
        number
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b',')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "-----BEGIN KEY-----\nMIIEvQIBADAN\nBgkqhkiG9w0B\n-----END KEY-----\n";

    #[test]
    fn secrets_are_hidden_wherever_they_are() {
        let mask = Mask::new([
            "s3cret-token",
            "s3cret-token-2",
            "pass\"word\\1",
            KEY,
            "short",
        ]);
        for (text, expected) in [
            ("GET /?key=s3cret-token&a=1", "GET /?key=***&a=1"),
            ("s3cret-token-2s3cret-token", "******"),
            ("pass\"word\\1", "***"),
            (r#"{"password": "pass\"word\\1"}"#, r#"{"password": "***"}"#),
            ("the key is BgkqhkiG9w0B", "the key is ***"),
            ("short s3cret", "short s3cret"),
        ] {
            assert_eq!(mask.text(text), expected);
        }
        assert_eq!(mask.text(KEY), "***");
    }

    #[test]
    fn cut_counts_after_any_number_of_others() {
        let cut = "\n… 9 bytes left out …\n";
        let text = format!("{}{}s3cret-to{cut}end", cut.repeat(9), ".".repeat(200));
        let masked = Mask::new(["s3cret-token"]).text(&text);
        assert!(masked.ends_with(&format!(".***{cut}***")), "{masked}");
    }

    #[test]
    fn secrets_are_hidden_in_printed_objects() {
        let mask = Mask::new([r#"pass"word\1"#, r#"it's "secret""#]);
        let printed = r#"{'a': 'pass"word\\1', 'b': 'it\'s "secret"'}"#;
        assert_eq!(mask.text(printed), "{'a': '***', 'b': '***'}");
    }

    #[test]
    fn secrets_are_hidden_in_json_that_is_escaped_again() {
        let mask = Mask::new([r#"Pa'ss"wörd\1"#]);
        for printed in [
            r#"<Pa'ss\\\"wörd\\\\1>"#,
            r#"<Pa\'ss\\"wörd\\\\1>"#,
            r#"<Pa\'ss\\"w\\u00f6rd\\\\1>"#,
        ] {
            assert_eq!(mask.text(printed), "<***>");
        }
    }

    #[test]
    fn secrets_are_hidden_in_bytes_of_python_and_in_urls_of_javascript() {
        let mask = Mask::new(["it's grün/1"]);
        let printed = r#"b"it's gr\xc3\xbcn/1" it's%20gr%C3%BCn%2F1"#;
        assert_eq!(mask.text(printed), r#"b"***" ***"#);
    }

    #[test]
    fn secrets_are_hidden_whichever_of_their_bytes_a_url_encodes() {
        let mask = Mask::new(["Xk9/q+Zr=7@Lü!2w"]);
        let printed =
            "ä%20 a:Xk9%2Fq+Zr%3d7%40L%C3%BC!2w@b %58k9/q+Zr=7@Lü!2%77 Xk9/q+Zr=7@Lü!2w%2";
        assert_eq!(mask.text(printed), "ä%20 a:***@b *** ***%2");
    }

    #[test]
    fn secrets_are_hidden_in_every_encoding() {
        let mask = Mask::new(["Zm9v+YmFy/ ü=="]);
        for (text, expected) in [
            (
                "401 for url: /x?k=Zm9v%2BYmFy%2F+%C3%BC%3D%3D&b=2",
                "401 for url: /x?k=***&b=2",
            ),
            ("/Zm9v%2BYmFy/%20%C3%BC%3D%3D/b", "/***/b"),
            (r#"{"k": "Zm9v+YmFy/ \u00fc=="}"#, r#"{"k": "***"}"#),
        ] {
            assert_eq!(mask.text(text), expected);
        }
        // HTTP Basic. The characters at both ends also contain bits of the neighbours.
        for user in ["", "a", "ad", "ada"] {
            let header = BASE64_NOPAD.encode(format!("{user}:Zm9v+YmFy/ ü==").as_bytes());
            let masked = mask.text(&header);
            assert!(masked.contains(STARS) && masked.len() < 16, "{masked}");
        }
    }

    #[test]
    fn cut_hides_parts_of_secrets_and_confirms_no_guess() {
        let mask = Mask::new(["s3cret-token"]);
        let cut = "… 1,234 bytes left out …\n";
        for (before, after) in [("s3cret-t", "oken"), ("s3cret-x", "xken"), ("s3", "en")] {
            let masked = mask.text(&format!("a{before:>64}\n{cut}{after:<64}b"));
            assert_eq!(masked, format!("a***\n{cut}***b"));
        }
        // These texts are complete, so their ends are no parts of secrets.
        for text in ["token: s3cret", "token\n… some bytes left out …\ntoken"] {
            assert_eq!(mask.text(text), text);
        }
    }

    #[test]
    fn long_secret_is_hidden_wherever_it_was_cut() {
        let secret: String = ('Ā'..).take(200).collect();
        let mask = Mask::new([&*secret]);
        assert_eq!(mask.text(&format!("<{secret}>")), "<***>");
        let cut = "… 1 bytes left out …\n";
        for (at, _) in secret.char_indices().skip(2).take(196) {
            let (before, after) = secret.split_at(at);
            let masked = mask.text(&format!("{before}\n{cut}{after}"));
            assert_eq!(masked, format!("***\n{cut}***"), "{at}");
        }
    }

    #[test]
    fn secrets_that_overlap_are_both_hidden() {
        let mask = Mask::new(["0123456789", "6789abcdef"]);
        assert_eq!(mask.text("<0123456789abcdef>"), "<***>");
    }

    /// Would run for hours if the time grew with the product of the lengths.
    #[test]
    fn secret_that_matches_everywhere_is_hidden() {
        let mask = Mask::new([&*"a".repeat(100_000), "aaaaaaaa"]);
        assert_eq!(mask.text(&"a".repeat(1_000_000)), "***");
    }

    #[test]
    fn text_stays_the_same_without_secrets() {
        let mask = Mask::new([]);
        assert_eq!(
            mask.text("a\n… 5 bytes left out …\nb"),
            "a\n… 5 bytes left out …\nb"
        );
    }
}
