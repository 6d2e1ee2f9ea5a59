//! Allows only the plain forms of keys, tags and anchors, so that a reviewer reads the same document as the parser.
//!
//! `yaml_serde` hides these forms, so the check reads tokens. It runs after the parser, because the tokens of a text with
//! a mistake mean nothing, and the parser explains the mistake better.

use super::tokens::{Kind, Token, Tokens, ends_word};
use crate::problem::{Problem, code};

/// The tags of the types that JSON has. The parser ignores most others, but other programs obey them.
const TAGS: [&str; 7] = [
    "!!str", "!!int", "!!float", "!!bool", "!!null", "!!map", "!!seq",
];

const KEY_NOT_PLAIN: &str = "write a key as simple text, without a tag, an alias, `|` or `>`";

/// Returns the first place that is not plain. The parser must have accepted the text.
pub(super) fn reject(text: &str) -> Option<Problem> {
    let mut brackets = Vec::new();
    // After `?`, and at the start of an entry in braces, a key needs no `:`.
    let mut expects_key = false;
    let mut tag_line = None;
    let mut tokens = Tokens::new(text).peekable();
    while let Some(token) = tokens.next() {
        let has_colon = tokens.peek().is_some_and(|next| next.text == ":");
        let is_key = expects_key || has_colon;
        let reason = match token.kind {
            Kind::Tag | Kind::Alias if is_key => Some(KEY_NOT_PLAIN),
            // A tag on an earlier line belongs to the mapping.
            Kind::Scalar if is_key && tag_line == Some(token.line) => Some(KEY_NOT_PLAIN),
            Kind::Scalar if is_key => wrong_key(token.text),
            _ => wrong_sign(&token),
        };
        if let Some(reason) = reason {
            let message = format!("line {}: {reason}", token.line);
            return Some(Problem::error("", code::SYNTAX, message));
        }
        match (token.kind, token.text) {
            (Kind::Anchor, _) => continue,
            (Kind::Punctuation, "[" | "{") => brackets.push(token.text),
            (Kind::Punctuation, "]" | "}") => brackets.truncate(brackets.len().saturating_sub(1)),
            _ => {}
        }
        tag_line = matches!(token.kind, Kind::Tag).then_some(token.line);
        expects_key =
            token.text == "?" || matches!(token.text, "{" | ",") && brackets.last() == Some(&"{");
    }
    None
}

fn wrong_key(key: &str) -> Option<&'static str> {
    if key.starts_with(['|', '>']) {
        return Some(KEY_NOT_PLAIN);
    }
    // In YAML, only `<<` without quotes merges. The parser does not tell the difference.
    let has_escapes = key.starts_with('"') && key.contains('\\');
    let merges = matches!(key, "\"<<\"" | "'<<'")
        || has_escapes && yaml_serde::from_str::<String>(key).is_ok_and(|text| text == "<<");
    merges.then_some(
        "a key cannot be called `<<` in YAML: remove the quotes to merge mappings, or write the file as JSON",
    )
}

fn wrong_sign(token: &Token<'_>) -> Option<&'static str> {
    match token.kind {
        Kind::Tag if !TAGS.contains(&token.text) => Some(
            "the only YAML tags allowed are !!str, !!int, !!float, !!bool, !!null, !!map and !!seq",
        ),
        // The parser reads `&a?b c` as the text `?b c`.
        Kind::Anchor if !ends_word(token.after) && !token.after.starts_with([',', ']', '}']) => {
            Some("the name of an anchor can only contain letters, digits, `-` and `_`")
        }
        // The parser reads `[?a]` as `[{a: null}]`.
        Kind::Punctuation if token.text == "?" && !ends_word(token.after) => {
            Some("in brackets, put quotes around a text that begins with `?`")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::source::read;

    fn assert_rejected(texts: &[&str], reason: &str) {
        for text in texts {
            let problems = read(text).expect_err(text);
            assert!(problems[0].message.contains(reason), "{text}: {problems:?}");
        }
    }

    #[test]
    fn key_that_is_not_simple_text_is_rejected() {
        let texts = [
            "!!str a: {b: 1}",
            "!!str &x a: {b: 1}",
            "a: &k <<\n*k : {b: 1}",
            "a: &k b\nc: {d: 1, *k }",
            "a: &k b\n? *k\n: 1",
            "? &x !!str\n  a\n: 1",
            "? |-\n  <<\n: {b: 1}",
        ];
        assert_rejected(&texts, "simple text");
    }

    #[test]
    fn quoted_merge_key_is_rejected() {
        let texts = [
            "'<<': {a: 1}",
            "b: {\"<<\" : {a: 1}}",
            "? '<<'\n: {a: 1}",
            "\"\\x3c<\": {a: 1}",
        ];
        assert_rejected(&texts, "cannot be called");
    }

    #[test]
    fn signs_that_other_parsers_read_differently_are_rejected() {
        let tags = ["!!merge a: {b: 1}", "a: !!binary aGk=", "a: !!%73tr 1"];
        assert_rejected(&tags, "only YAML tags");
        assert_rejected(&["a: &x?y z", "a: &x:y z"], "name of an anchor");
        assert_rejected(&["a: [?x]", "a: {?x: 1}"], "begins with `?`");
    }

    #[test]
    fn plain_yaml_is_accepted() {
        for text in [
            "<<: {a: '<<'}\nb: \"<<\"\nc: ['<<']",
            "a: &x-1_ {b: 1}\nc: {<<: *x-1_, d: [1, *x-1_, !!str 2], e: *x-1_}",
            "a: !!map\n  b: !!str 1\n  c: {d: !!str 1, e: 2}",
            "? a\n: b?c\n&k \"d\\n\": ?e\nf: |\n  !!merge *k : g",
        ] {
            assert!(read(text).is_ok(), "{text}");
        }
    }
}
