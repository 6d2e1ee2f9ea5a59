//! Keeps each entry of a log on one line.

use std::{
    borrow::Cow,
    io::{self, Write},
};

/// A writer that applies [`one_line`]. Each line must arrive in a single call.
pub struct OneLine<W>(pub W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(&one_line(bytes))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Escapes the line breaks before the end of a line. Libraries put texts of strangers into their messages, and these could
/// otherwise forge whole lines.
#[must_use]
pub fn one_line(bytes: &[u8]) -> Cow<'_, [u8]> {
    let text = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    if !text.contains(&b'\n') && !text.contains(&b'\r') {
        return bytes.into();
    }
    let mut line = Vec::with_capacity(bytes.len());
    for &byte in text {
        match byte {
            b'\n' | b'\r' => line.extend(byte.escape_ascii()),
            _ => line.push(byte),
        }
    }
    line.push(b'\n');
    line.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_with_line_breaks_stays_one_line() {
        let mut log = OneLine(Vec::<u8>::new());
        log.write_all(b"a\r\nINFO forged\n").expect("written");
        log.write_all(b"b\n").expect("written");
        assert_eq!(log.0, b"a\\r\\nINFO forged\nb\n");
    }
}
