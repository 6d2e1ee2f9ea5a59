//! Collects the text that a run prints.

use tidemill_types::{
    limits::{PYTHON_TRACEBACK_BYTES_MAX, STEP_LOG_BYTES_MAX},
    text::truncated,
};

/// Maximum size of each half of a log. The worker adds the traceback and a line with the duration, so there must be room
/// for them.
const HALF_BYTES_MAX: usize = (STEP_LOG_BYTES_MAX - 2 * PYTHON_TRACEBACK_BYTES_MAX) / 2;

/// Receives everything that a run prints. Passes it on at once, and keeps the beginning and the end.
pub(crate) struct Log<'a> {
    output: &'a (dyn Fn(&str) + Send + Sync),
    beginning: String,
    end: String,
    left_out: usize,
    /// The bytes of a character that has not arrived completely.
    unfinished: Vec<u8>,
}

impl<'a> Log<'a> {
    pub(crate) fn new(output: &'a (dyn Fn(&str) + Send + Sync)) -> Self {
        Self {
            output,
            beginning: String::new(),
            end: String::new(),
            left_out: 0,
            unfinished: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, printed: &[u8]) {
        self.unfinished.extend_from_slice(printed);
        let mut bytes = std::mem::take(&mut self.unfinished);
        self.unfinished = bytes.split_off(bytes.len() - unfinished(&bytes));
        self.keep(&String::from_utf8_lossy(&bytes));
    }

    fn keep(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }
        (self.output)(text);
        let mut rest = text;
        if self.end.is_empty() {
            let room = HALF_BYTES_MAX - self.beginning.len();
            let (first, second) = text.split_at(truncated(text, room).len());
            self.beginning.push_str(first);
            rest = second;
        }
        self.end.push_str(rest);
        // Removing text moves what follows it, so this waits until there is much to remove.
        if self.end.len() > 2 * HALF_BYTES_MAX {
            self.cut();
        }
    }

    fn cut(&mut self) {
        let surplus = truncated(&self.end, self.end.len().saturating_sub(HALF_BYTES_MAX)).len();
        self.end.drain(..surplus);
        self.left_out += surplus;
    }

    /// Returns the end of what was printed, for the message of an error.
    pub(crate) fn last_words(&self) -> Option<String> {
        const BYTES: usize = 1_000;
        let all = [self.beginning.as_str(), &self.end].concat();
        let before = truncated(&all, all.len().saturating_sub(BYTES));
        Some(all[before.len()..].trim().to_owned()).filter(|words| !words.is_empty())
    }

    /// Returns the log. If it is too long, a line says how much is left out in the middle.
    pub(crate) fn finish(mut self) -> String {
        let rest = std::mem::take(&mut self.unfinished);
        self.keep(&String::from_utf8_lossy(&rest));
        self.cut();
        if self.left_out > 0 {
            let left_out = grouped(self.left_out);
            self.beginning += &format!("\n… {left_out} bytes left out …\n");
        }
        self.beginning + &self.end
    }
}

/// Returns the number of bytes at the end that begin a character and do not finish it.
fn unfinished(bytes: &[u8]) -> usize {
    let last = bytes.iter().rev().take(3);
    for (index, byte) in last.enumerate() {
        let length = match byte {
            0x80..=0xbf => continue,
            0xc0..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf7 => 4,
            _ => 1,
        };
        return if length > index + 1 { index + 1 } else { 0 };
    }
    0
}

/// Returns a number with a comma between thousands.
fn grouped(number: usize) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    fn log_of(parts: &[&[u8]]) -> (String, String) {
        let seen = Mutex::new(String::new());
        let output = |text: &str| seen.lock().expect("no panic").push_str(text);
        let mut log = Log::new(&output);
        for part in parts {
            log.add(part);
        }
        let log = log.finish();
        (log, seen.into_inner().expect("no panic"))
    }

    #[test]
    fn character_in_two_parts_stays_whole() {
        let euro = "€".as_bytes();
        for parts in [
            vec![euro],
            vec![&euro[..1], &euro[1..]],
            vec![&euro[..2], &euro[2..]],
            vec![&euro[..1], &euro[1..2], &euro[2..]],
        ] {
            assert_eq!(log_of(&parts), ("€".to_owned(), "€".to_owned()));
        }
        assert_eq!(log_of(&[&euro[..2]]).0, "\u{fffd}");
        assert_eq!(log_of(&[b"a\xff\x80b"]).0, "a\u{fffd}\u{fffd}b");
    }

    #[test]
    fn long_log_keeps_its_beginning_and_its_end() {
        let line = "é".repeat(499) + "\n";
        let mut parts = vec![b"first\n".as_slice()];
        parts.extend(std::iter::repeat_n(line.as_bytes(), 1_000));
        parts.push(b"last");
        let (log, seen) = log_of(&parts);
        assert_eq!(seen.len(), 6 + 999 * 1_000 + 4);
        assert!(log.len() < STEP_LOG_BYTES_MAX - PYTHON_TRACEBACK_BYTES_MAX);
        assert!(log.starts_with("first\n") && log.ends_with("é\nlast"));
        let marker = log.lines().find(|line| line.starts_with('…'));
        let marker = marker.expect("a line with the number of bytes");
        let left_out: String = marker.chars().filter(char::is_ascii_digit).collect();
        let left_out: usize = left_out.parse().expect("a number");
        assert_eq!(log.len() - marker.len() - 2 + left_out, seen.len());
    }

    #[test]
    fn numbers_have_commas_between_thousands() {
        assert_eq!(
            [0, 999, 1_000, 99_734_016].map(grouped),
            ["0", "999", "1,000", "99,734,016"]
        );
    }
}
