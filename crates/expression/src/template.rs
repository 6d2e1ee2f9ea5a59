//! Texts with expressions between `{%` and `%}`.

use std::sync::Arc;

use crate::error::ParseError;
use crate::limits::REGEX_BYTES_TOTAL_MAX;
use crate::tokenizer::Tokenizer;
use crate::{Expression, Parsed, parser};

/// A text with any number of expressions, such as `/orders/{% id %}`.
///
/// The parser of expressions finds the end of each one, so a `%}` inside of a string does not end it.
#[derive(Debug, Clone)]
pub struct Template {
    parts: Vec<Part>,
    /// The result of [`Self::only_expression`]. The search for it reads all white space, so it runs only once.
    only: Option<Expression>,
}

/// A part of a [`Template`].
#[derive(Debug, Clone)]
pub enum Part {
    /// Text without expressions. Never empty.
    Text(String),
    /// An expression. Its value belongs here.
    Expression(Expression),
}

impl Template {
    /// Parses a text.
    ///
    /// # Errors
    /// The same as [`Expression::parse`], for the first invalid expression. Positions count from the start of the text.
    /// The [`limits`](crate::limits) of one source apply to the whole text, unless it has no expression.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut parts = Vec::new();
        if !text.contains("{%") {
            if !text.is_empty() {
                parts.push(Part::Text(text.to_owned()));
            }
            return Ok(Self::of(parts));
        }
        parser::check_length(text)?;
        // One tokenizer reads the whole text. A new one for each expression would copy the rest of the text each time.
        let mut tokenizer = Tokenizer::new(text);
        let mut regex_bytes_left = REGEX_BYTES_TOTAL_MAX;
        loop {
            let (before, has_expression) = tokenizer.text_before_expression();
            if !before.is_empty() {
                parts.push(Part::Text(before));
            }
            if !has_expression {
                return Ok(Self::of(parts));
            }
            let start = tokenizer.position();
            let (tree, after) = parser::parse_embedded(tokenizer, &mut regex_bytes_left)?;
            tokenizer = after;
            let Some(source) = tokenizer.end_expression(start) else {
                let message = "TX0007: the expression has no closing `%}`";
                return Err(ParseError::new(start - 2, message));
            };
            parts.push(Part::Expression(Expression {
                parsed: Arc::new(Parsed {
                    source: source.trim().into(),
                    tree,
                }),
            }));
        }
    }

    /// Returns the parts of the text in their order.
    #[must_use]
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Returns the expressions of the text in their order.
    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.parts.iter().filter_map(|part| match part {
            Part::Text(_) => None,
            Part::Expression(expression) => Some(expression),
        })
    }

    /// Returns the expression of a text that consists of one expression. White space around it does not count, because
    /// a block of YAML ends with a line break.
    #[must_use]
    pub fn only_expression(&self) -> Option<&Expression> {
        self.only.as_ref()
    }

    fn of(parts: Vec<Part>) -> Self {
        let mut filled = parts.iter().filter(|part| match part {
            Part::Text(text) => !text.trim().is_empty(),
            Part::Expression(_) => true,
        });
        let only = match (filled.next(), filled.next()) {
            (Some(Part::Expression(expression)), None) => Some(expression.clone()),
            _ => None,
        };
        Self { parts, only }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parts of a text, separated by `|`. Expressions begin with `=`.
    fn parts(text: &str) -> String {
        let template = Template::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        let show = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Expression(expression) => format!("={}", expression.source()),
        };
        let parts: Vec<String> = template.parts().iter().map(show).collect();
        parts.join("|")
    }

    #[test]
    fn parser_finds_the_end_of_each_expression() {
        for (text, expected) in [
            ("", ""),
            ("no expression %}", "no expression %}"),
            ("{% a %}", "=a"),
            ("{%a%}", "=a"),
            ("/a/{% b %}/{% c.d %}/e", "/a/|=b|/|=c.d|/e"),
            ("{% a %}{% b %}", "=a|=b"),
            ("{% '%}' & \"%}\" %}!", "='%}' & \"%}\"|!"),
            ("{% /* %} */ `%}` %}", "=/* %} */ `%}`"),
            ("{% $match(a, /%\\}/) %}", "=$match(a, /%\\}/)"),
            ("{% {'a': {'b': 1}} %}", "={'a': {'b': 1}}"),
            ("{% a % b %}", "=a % b"),
            ("{% a ? b : c[0] %}", "=a ? b : c[0]"),
            ("{% a[] %}", "=a[]"),
            ("{% function($x){$x} %}", "=function($x){$x}"),
            // Here `%` is the parent of an item, and `}` ends the object.
            ("{% a.b.{'c': %} %}", "=a.b.{'c': %}"),
            ("{% '{%' %} {", "='{%'| {"),
        ] {
            assert_eq!(parts(text), expected, "{text}");
        }
    }

    #[test]
    fn white_space_around_a_single_expression_does_not_count() {
        for (text, expected) in [
            ("{% a %}", Some("a")),
            (" {% a %}\n", Some("a")),
            ("{% a %}.", None),
            ("{% a %}{% b %}", None),
            (" ", None),
        ] {
            let template = Template::parse(text).expect(text);
            let found = template.only_expression().map(Expression::source);
            assert_eq!(found, expected, "{text:?}");
        }
    }

    #[test]
    fn invalid_expression_is_rejected_with_its_position() {
        for (text, message, position) in [
            ("a {% b", "TX0007: the expression has no closing `%}`", 2),
            ("a {% b c %}", "S0201: the name `c` is not expected here", 7),
            ("{% (a %}", "S0203: expected `)` before the end", 6),
            ("{% %}", "S0201: `}` is not expected here", 4),
            ("{% a } %}", "S0201: `}` is not expected here", 5),
        ] {
            let error = Template::parse(text).expect_err(text);
            assert!(error.message.starts_with(message), "{text}: {error}");
            assert_eq!(error.position, position, "{text}: {error}");
        }
        let long = format!("{{% a %}}{}", " ".repeat(crate::limits::SOURCE_BYTES_MAX));
        assert!(Template::parse(&long).is_err());
        assert!(Template::parse(&long[7..]).is_ok());
    }
}
