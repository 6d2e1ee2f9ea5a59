//! Searches with regular expressions. Each search charges fuel for the text that it may scan.

use indexmap::IndexMap;

use super::{Evaluator, Function};
use crate::error::{EvaluateError, Result};
use crate::pattern::{Match, Pattern};
use crate::value::{Text, Value};

impl<'a> Evaluator<'a> {
    /// Returns the first match at or after the byte offset `from`.
    pub(crate) fn find(
        &mut self,
        pattern: &Pattern,
        text: &str,
        from: usize,
    ) -> Result<Option<Match>> {
        pattern.find(text, from, &mut |steps| self.charge(steps))
    }

    /// Returns at most `limit` matches. An empty match after the first one is an error, because the search would never
    /// progress.
    pub(crate) fn find_all(
        &mut self,
        pattern: &Pattern,
        text: &str,
        limit: Option<usize>,
    ) -> Result<Vec<Match>> {
        let mut found = Vec::new();
        let mut next = if limit == Some(0) {
            None
        } else {
            self.find(pattern, text, 0)?
        };
        while let Some(one) = next {
            self.charge_elements(1 + one.groups.len())?;
            let end = one.end;
            found.push(one);
            if limit.is_some_and(|limit| found.len() >= limit) {
                break;
            }
            next = self.find_next(pattern, text, end)?;
        }
        Ok(found)
    }

    fn find_next(&mut self, pattern: &Pattern, text: &str, from: usize) -> Result<Option<Match>> {
        if from >= text.len() {
            return Ok(None);
        }
        match self.find(pattern, text, from)? {
            Some(found) if found.start == found.end => {
                let message =
                    "the regular expression matches the empty string, so it never comes to an end";
                Err(EvaluateError::failed("D1004", message))
            }
            found => Ok(found),
        }
    }

    /// Calls a regular expression as a function. Returns its first match.
    pub(super) fn first_match(
        &mut self,
        pattern: &'a Pattern,
        arguments: &[Value<'a>],
    ) -> Result<Value<'a>> {
        let text = match arguments.first() {
            Some(Value::String(text)) => text.clone(),
            Some(value @ (Value::Number(_) | Value::Exact(_) | Value::Bool(_))) => {
                let text = self.stringify(value, false)?.unwrap_or_default();
                Text::Owned(text.into())
            }
            // In `items[name ~> /b/]`, an item without a name does not match.
            None | Some(Value::Undefined | Value::Null) => return Ok(Value::Undefined),
            Some(other) => {
                let message = format!(
                    "a regular expression is applied to a string, this is {}",
                    other.described()
                );
                return Err(EvaluateError::failed("T0410", message));
            }
        };
        let found = self.find(pattern, text.uncounted(), 0)?;
        self.match_object(pattern, &text, found)
    }

    pub(super) fn next_match(
        &mut self,
        pattern: &'a Pattern,
        text: &Text<'a>,
        from: usize,
    ) -> Result<Value<'a>> {
        let found = self.find_next(pattern, text.uncounted(), from)?;
        self.match_object(pattern, text, found)
    }

    fn match_object(
        &mut self,
        pattern: &'a Pattern,
        text: &Text<'a>,
        found: Option<Match>,
    ) -> Result<Value<'a>> {
        let Some(found) = found else {
            return Ok(Value::Undefined);
        };
        self.charge_reading(found.end)?;
        let read = &text.uncounted()[..found.end];
        let start = read[..found.start].encode_utf16().count();
        let whole = self.text(read[found.start..].to_owned())?;
        let length = read[found.start..].encode_utf16().count();
        let groups = self.match_groups(read, &found)?;
        let next = self.function(Function::NextMatch {
            pattern,
            text: text.clone(),
            from: found.end,
        })?;
        let mut entries = IndexMap::new();
        entries.insert(Text::Borrowed("match"), whole);
        entries.insert(Text::Borrowed("start"), Value::Number(start as f64));
        entries.insert(
            Text::Borrowed("end"),
            Value::Number((start + length) as f64),
        );
        entries.insert(Text::Borrowed("groups"), groups);
        entries.insert(Text::Borrowed("next"), next);
        self.object(entries)
    }

    pub(crate) fn match_groups(&mut self, text: &str, found: &Match) -> Result<Value<'a>> {
        let mut groups = Vec::with_capacity(found.groups.len());
        for group in &found.groups {
            groups.push(match group {
                Some((start, end)) => self.text(text[*start..*end].to_owned())?,
                None => Value::Undefined,
            });
        }
        self.array(groups)
    }
}
