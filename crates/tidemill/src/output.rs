//! Output on stdout: tables for people, JSON for programs.

use std::io::{ErrorKind, IsTerminal as _, Write as _};

use clap::ValueEnum;
use serde_json::Value;
use tidemill_types::text::is_hidden;

use crate::{
    failure::Failure,
    table::{Table, is_hidden_control},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}

#[derive(Clone, Copy, Debug)]
pub struct Output {
    pub format: Format,
    /// Whether stdout is a terminal that can redraw lines.
    pub terminal: bool,
    /// Whether to use colours: on a terminal, unless NO_COLOR is set (<https://no-color.org>).
    pub color: bool,
    /// Whether the command goes on when nobody reads its output any more.
    pub outlives_reader: bool,
}

impl Output {
    pub fn new(format: Format) -> Self {
        let terminal = std::io::stdout().is_terminal();
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self {
            format,
            terminal: terminal && !dumb,
            color: terminal && !no_color && !dumb,
            outlives_reader: false,
        }
    }

    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Prints one or more lines.
    pub fn line(&self, text: impl AsRef<str>) -> Result<(), Failure> {
        let mut stdout = std::io::stdout().lock();
        let written = if self.terminal {
            writeln!(stdout, "{}", escaped_if(text.as_ref(), is_hidden_control))
        } else {
            writeln!(stdout, "{}", text.as_ref())
        };
        match written.and_then(|()| stdout.flush()) {
            Err(error) if self.outlives_reader && error.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => Ok(written?),
        }
    }

    /// Prints text with JSON in it. Escapes hidden characters also for a pipe, which often ends at a terminal. Other text
    /// stays unchanged there, because an escape would change its meaning.
    pub fn json_text(&self, text: impl AsRef<str>) -> Result<(), Failure> {
        self.line(escaped(text.as_ref()))
    }

    /// Prints one JSON document: indented on a terminal, otherwise on one line, which suits line tools such as grep.
    pub fn document(&self, value: &Value) -> Result<(), Failure> {
        if self.terminal {
            return self.json_text(format!("{value:#}"));
        }
        self.stream(value)
    }

    /// Prints one JSON document of a stream, on one line.
    pub fn stream(&self, value: &Value) -> Result<(), Failure> {
        self.json_text(value.to_string())
    }

    pub fn table(&self, table: &Table) -> Result<(), Failure> {
        self.line(table.render(self.color).trim_end())
    }

    /// Prints the JSON value or the table, depending on --output.
    pub fn either(
        &self,
        value: impl FnOnce() -> Value,
        table: impl FnOnce() -> Table,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Json => self.document(&value()),
            Format::Table => self.table(&table()),
        }
    }

    /// Prints the JSON value or the line of text, depending on --output.
    pub fn answer(&self, value: Value, text: String) -> Result<(), Failure> {
        match self.format {
            Format::Json => self.document(&value),
            Format::Table => self.line(text),
        }
    }

    /// Prints a remark for people on stderr. JSON output omits it.
    pub fn note(&self, text: impl AsRef<str>) {
        if self.format == Format::Table {
            eprintln!("{}", text.as_ref());
        }
    }
}

/// Writes hidden characters as JSON would, so that a document keeps its meaning. The author of a flow then cannot hide
/// code from a reviewer, and the sender of a webhook cannot control the terminal.
pub fn escaped(text: &str) -> String {
    escaped_if(text, is_hidden)
}

fn escaped_if(text: &str, needs_escape: fn(char) -> bool) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut units = [0_u16; 2];
    for c in text.chars() {
        if needs_escape(c) {
            for unit in c.encode_utf16(&mut units) {
                shown.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            shown.push(c);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_has_the_same_value_without_invisible_characters() {
        let value = Value::from("a\u{200b}\u{3164}\u{e0041} b");
        let shown = escaped(&value.to_string());
        assert_eq!(shown, r#""a\u200b\u3164\udb40\udc41 b""#);
        assert_eq!(serde_json::from_str(&shown).ok(), Some(value));
    }

    #[test]
    fn document_on_a_terminal_has_the_same_value_without_hidden_controls() {
        let value = Value::from("a\u{9b}2J\u{202e}ü");
        let shown = escaped(&value.to_string());
        assert_eq!(shown, r#""a\u009b2J\u202eü""#);
        assert_eq!(serde_json::from_str(&shown).ok(), Some(value));
    }
}
