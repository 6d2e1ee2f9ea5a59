//! Splits YAML into tokens, in linear time and at the same places as libyaml.
//!
//! `yaml_serde` does not show its tokens, and other parsers accept other texts. This file builds no values and finds no
//! mistakes. After a mistake its tokens mean nothing, but libyaml stops there.

/// Characters that end a line for libyaml, but not in editors or diffs. After one, a comment could hide a node or a role.
pub(super) const HIDDEN_LINE_BREAKS: [char; 4] = ['\r', '\u{85}', '\u{2028}', '\u{2029}'];

pub(super) struct Token<'t> {
    pub kind: Kind,
    /// The token as written, including signs and quotes.
    pub text: &'t str,
    /// The rest of the text. After a scalar, spaces may be missing at its start.
    pub after: &'t str,
    /// The line on which the token begins, counted from 1.
    pub line: usize,
    /// The number of brackets and indented blocks that are open after the token.
    pub depth: usize,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Directive,
    DocumentMarker,
    Anchor,
    Alias,
    Tag,
    Scalar,
    Punctuation,
}

#[derive(Default)]
pub(super) struct Tokens<'t> {
    rest: &'t str,
    line: usize,
    column: usize,
    brackets: usize,
    /// The columns of the open blocks. They decide where a scalar without quotes ends.
    blocks: Vec<usize>,
    /// The column of the value on this line that a `:` would turn into a key.
    key: Option<usize>,
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        let first = self.skip_to_token()?;
        let (start, line) = (self.rest, self.line);
        while self.brackets == 0 && self.blocks.last() > Some(&self.column) {
            self.blocks.pop();
        }
        let kind = self.skip_token(first);
        Some(Token {
            kind,
            text: start[..start.len() - self.rest.len()].trim_end_matches(is_space),
            after: self.rest,
            line,
            depth: self.brackets + self.blocks.len(),
        })
    }
}

impl<'t> Tokens<'t> {
    pub fn new(text: &'t str) -> Self {
        Tokens {
            rest: text,
            line: 1,
            ..Tokens::default()
        }
    }

    /// Returns the first character of the next token.
    fn skip_to_token(&mut self) -> Option<char> {
        loop {
            match self.peek()? {
                '#' => self.skip_until(is_break),
                '\u{feff}' if self.column == 0 => self.skip(),
                letter if is_space(letter) => self.skip(),
                letter => return Some(letter),
            }
        }
    }

    fn skip_token(&mut self, first: char) -> Kind {
        if self.is_at_document_marker() {
            self.blocks.clear();
            self.skip_until(is_space);
            return Kind::DocumentMarker;
        }
        let column = self.column;
        let key = *self.key.get_or_insert(column);
        self.skip();
        let is_alone = ends_word(self.rest);
        match first {
            '%' if column == 0 => {
                self.skip_until(is_break);
                return Kind::Directive;
            }
            '[' | '{' => self.brackets += 1,
            ']' | '}' => self.brackets = self.brackets.saturating_sub(1),
            ',' | '?' | ':' if self.brackets > 0 => {}
            ',' => self.key = None,
            '-' | '?' | ':' if is_alone => {
                self.key = None;
                if self.blocks.last() < Some(&key) {
                    self.blocks.push(key);
                }
            }
            _ => return self.skip_value(first),
        }
        Kind::Punctuation
    }

    /// Skips the rest of a scalar, an anchor, an alias or a tag.
    fn skip_value(&mut self, first: char) -> Kind {
        match first {
            '&' | '*' => self.skip_until(|letter| !is_name(letter)),
            '!' if self.peek() == Some('<') => {
                self.skip_until(|letter| letter == '>');
                self.skip();
            }
            '!' => self.skip_until(|letter| is_space(letter) || letter == ','),
            '\'' | '"' => self.skip_quoted(first),
            '|' | '>' => self.skip_block_scalar(),
            _ => self.skip_plain(),
        }
        match first {
            '&' => Kind::Anchor,
            '*' => Kind::Alias,
            '!' => Kind::Tag,
            _ => Kind::Scalar,
        }
    }

    fn skip_quoted(&mut self, quote: char) {
        while let Some(letter) = self.peek() {
            self.skip();
            match (quote, letter, self.peek()) {
                ('"', '\\', _) | ('\'', '\'', Some('\'')) => self.skip(),
                _ if letter == quote => return,
                _ => {}
            }
        }
    }

    fn skip_block_scalar(&mut self) {
        let parent = self.blocks.last().copied().unwrap_or(0);
        let header = self.rest.trim_start_matches(['+', '-']);
        let digit = header.bytes().next().filter(u8::is_ascii_digit);
        let mut indent = digit.map(|digit| parent + usize::from(digit - b'0'));
        // Without a digit, the first line of text and the empty lines before it decide the indentation.
        let mut widest = parent + 1;
        while !self.rest.is_empty() {
            self.skip_until(is_break);
            self.skip();
            self.skip_until(|letter| letter != ' ');
            widest = widest.max(self.column);
            if !self.rest.starts_with(is_break) && self.column < *indent.get_or_insert(widest) {
                return;
            }
        }
    }

    fn skip_plain(&mut self) {
        while let Some(letter) = self.peek() {
            match letter {
                ':' if ends_word(&self.rest[1..]) => return,
                ',' | '[' | ']' | '{' | '}' if self.brackets > 0 => return,
                _ if is_space(letter) => {
                    self.skip_until(|letter| !is_space(letter));
                    let is_outside = self.brackets == 0 && self.blocks.last() >= Some(&self.column);
                    if is_outside || self.peek() == Some('#') || self.is_at_document_marker() {
                        return;
                    }
                }
                _ => self.skip(),
            }
        }
    }

    fn is_at_document_marker(&self) -> bool {
        let is_at = |marker| self.rest.strip_prefix(marker).is_some_and(ends_word);
        self.column == 0 && (is_at("---") || is_at("..."))
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn skip_until(&mut self, is_end: impl Fn(char) -> bool) {
        while self.peek().is_some_and(|letter| !is_end(letter)) {
            self.skip();
        }
    }

    fn skip(&mut self) {
        let Some(letter) = self.peek() else { return };
        let after = &self.rest[letter.len_utf8()..];
        self.rest = self.rest.strip_prefix("\r\n").unwrap_or(after);
        self.column += 1;
        if is_break(letter) {
            (self.line, self.column, self.key) = (self.line + 1, 0, None);
        }
    }
}

/// Returns whether the name of an anchor can contain the character.
pub(super) fn is_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-')
}

pub(super) fn ends_word(rest: &str) -> bool {
    rest.chars().next().is_none_or(is_space)
}

fn is_space(letter: char) -> bool {
    matches!(letter, ' ' | '\t') || is_break(letter)
}

fn is_break(letter: char) -> bool {
    letter == '\n' || HIDDEN_LINE_BREAKS.contains(&letter)
}
