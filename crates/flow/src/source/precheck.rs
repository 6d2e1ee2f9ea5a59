//! Rejects YAML that `yaml_serde` would read slowly or incorrectly, or differently from a person.
//!
//! That library parses a whole document before it returns the first value, and it hides anchors and the text of
//! numbers. So these checks cannot wait for the values.

use std::collections::BTreeMap;

use serde_json::Number;
use tidemill_types::limits::{
    FLOW_DOCUMENT_DEPTH_MAX, FLOW_YAML_BRACKETS_MAX, FLOW_YAML_NUMBER_BYTES_MAX,
};

use super::tokens::{HIDDEN_LINE_BREAKS, Kind, Tokens};
use super::too_deep;
use crate::problem::{Problem, code};

/// Returns the first reason not to parse the text. Ignores all problems that the parser will find.
pub(super) fn reject(text: &str) -> Option<Problem> {
    // This limit holds even if a later version of libyaml splits a text differently from `Tokens`.
    let opened = text.matches(['[', '{']).count();
    if opened > FLOW_YAML_BRACKETS_MAX {
        let message = format!(
            "{opened} opening brackets; at most {FLOW_YAML_BRACKETS_MAX} are allowed in YAML: \
             write it as JSON"
        );
        return Some(Problem::error("", code::LIMIT, message));
    }
    if let Some(problem) = hidden_line_break(text) {
        return Some(problem);
    }
    let mut definitions = BTreeMap::<&str, usize>::new();
    let mut tag = None;
    for token in Tokens::new(text) {
        let problem = |code, reason: &str| {
            let message = format!("line {}: {reason}", token.line);
            Some(Problem::error("", code, message))
        };
        // For each token, libyaml looks at every open bracket.
        if token.depth > FLOW_DOCUMENT_DEPTH_MAX {
            return problem(code::LIMIT, &too_deep());
        }
        match token.kind {
            // The parser copies the prefix into each tag. A megabyte can become 30 GB.
            Kind::Directive if token.text.starts_with("%TAG") => {
                return problem(code::SYNTAX, "the YAML directive `%TAG` is not allowed");
            }
            // The parser confuses a repeated anchor with the next one: `[&x 1, &x 2, &y 3, *x]` would end in 3.
            Kind::Alias if definitions.get(&token.text[1..]) > Some(&1) => {
                let reason = "several anchors have the name of this alias: give each its own name";
                return problem(code::SYNTAX, reason);
            }
            // The parser converts a number again for each alias, and the budget sees only the result.
            Kind::Scalar
                if token.text.len() > FLOW_YAML_NUMBER_BYTES_MAX && is_number(tag, token.text) =>
            {
                let reason = format!(
                    "a number is longer than {FLOW_YAML_NUMBER_BYTES_MAX} bytes: quote it to keep it as text"
                );
                return problem(code::LIMIT, &reason);
            }
            Kind::DocumentMarker => (definitions, tag) = (BTreeMap::new(), None),
            Kind::Anchor => *definitions.entry(&token.text[1..]).or_default() += 1,
            Kind::Tag => tag = Some(token.text),
            _ => tag = None,
        }
    }
    None
}

fn hidden_line_break(text: &str) -> Option<Problem> {
    text.lines().zip(1..).find_map(|(line, number)| {
        let code = u32::from(line.chars().find(|letter| HIDDEN_LINE_BREAKS.contains(letter))?);
        let message = format!(
            "line {number}: YAML takes the invisible character U+{code:04X} for a line break: remove it, or write \\u{code:04X} in double quotes"
        );
        Some(Problem::error("", code::SYNTAX, message))
    })
}

fn is_number(tag: Option<&str>, scalar: &str) -> bool {
    let parses = |text: &str| yaml_serde::from_str::<Number>(text).is_ok();
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    // `!!int` and `!!float` have many spellings. No other tag prevents the conversion for sure: it may belong to the
    // mapping whose first key this scalar is.
    tag.is_some_and(|tag| parses(&format!("{tag} '1'")))
        || scalar.bytes().all(is_word) && parses(scalar)
}

#[cfg(test)]
mod tests {
    use serde::de::{Deserialize, IgnoredAny};

    use super::*;

    #[test]
    fn tag_directive_is_rejected_before_parsing() {
        for before in ["", "#\r", "#\r\n", "#\u{2028}", "a: b\n...\n"] {
            let text = format!("{before}%TAG ! prefix\n---\n[!a b]");
            assert!(reject(&text).is_some(), "{text:?}");
        }
        assert_eq!(reject("%YAML 1.1\n---\na: |\n  %TAG ! text\n"), None);
    }

    #[test]
    fn invisible_line_break_cannot_end_a_comment() {
        for hidden in ['\r', '\u{85}', '\u{2028}', '\u{2029}'] {
            let problem = reject(&format!("a: 1\r\n# not any more: {hidden}b: 2\n"));
            assert!(problem.expect("rejected").message.starts_with("line 2: "));
        }
        assert_eq!(reject("a: \"\\u2028\"\r\n# b\r\n"), None);
    }

    #[test]
    fn alias_of_a_repeated_anchor_is_rejected() {
        assert!(reject("[&x 1, &x 2, &y 3, *x]").is_some());
        assert_eq!(reject("[&x 1, *x, &x 2]\n---\n[&x 3, *x]"), None);
    }

    #[test]
    fn wrong_value_does_not_hide_deep_nesting() {
        let text = format!("- !!int x\n- {}", "[".repeat(FLOW_YAML_BRACKETS_MAX));
        assert!(reject(&text).is_some());
    }

    #[test]
    fn length_of_yaml_numbers_is_limited() {
        let zeros = "0".repeat(FLOW_YAML_NUMBER_BYTES_MAX - 2);
        for (form, is_rejected) in [
            ("1.@", false),
            ("1.@0", true),
            ("0x@1", true),
            ("!!float &a \"1.\\\n  @\"", true),
            ("!<tag:yaml.org,2002:%69nt> |-\n  0x@1", true),
            ("'1.@0'", false),
            ("!!map\n  &a 1.@0: b", true),
            ("1@ab", false),
        ] {
            let text = format!("- {}\n", form.replace('@', &zeros));
            assert_eq!(reject(&text).is_some(), is_rejected, "{form}");
        }
    }

    /// The parser fails at `*x` only if it sees an alias there, so it shows where its scalars and comments end.
    #[test]
    fn tokens_agree_with_the_parser() {
        let parts = [
            "\n", "\r\n ", "\n  ", "- ", "? ", "a: ", "ü ", "|\n ", ">1\n  ", "'", "\"", "\\", "#",
            "[", "]", ",", "!!str ", "&a ", "\n--- ",
        ];
        for number in 0..parts.len().pow(4) {
            let part = |place| parts[number / parts.len().pow(place) % parts.len()];
            let text: String = (0..4).map(part).chain(["*x"]).collect();
            let error = yaml_serde::Deserializer::from_str(&text)
                .find_map(|document| IgnoredAny::deserialize(document).err());
            let has_alias = Tokens::new(&text).any(|token| matches!(token.kind, Kind::Alias));
            match error {
                Some(error) => assert!(
                    has_alias || !error.to_string().contains("unknown anchor"),
                    "{text:?}"
                ),
                None => assert!(!has_alias, "{text:?}"),
            }
        }
    }
}
