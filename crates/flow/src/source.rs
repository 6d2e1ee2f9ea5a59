//! Reads JSON values from a text: from JSON, YAML, arrays of documents and YAML streams.
//!
//! This file finds the problems that are not specific to flows: size, syntax, depth, repeated keys, and YAML that JSON
//! cannot express. YAML aliases can make a text expand enormously, so the limits are checked while reading.

mod plain;
mod precheck;
mod tokens;

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use tidemill_expression::lost_integer;
use tidemill_types::{
    limits::{
        FLOW_DOCUMENT_BYTES_MAX, FLOW_DOCUMENT_DEPTH_MAX, FLOW_DOCUMENT_VALUES_MAX,
        FLOW_DOCUMENTS_PER_TEXT_MAX, FLOW_PROBLEMS_MAX,
    },
    text::is_hidden,
};

use super::problem::{Problem, child, code};

/// The JSON pointer to a document within its text, and the document's value.
pub(super) type Located = (String, Value);

/// Reads the documents of a text; there is at least one. Also returns problems that do not stop the reading, such as
/// repeated keys.
pub(super) fn read(text: &str) -> Result<(Vec<Located>, Vec<Problem>), Vec<Problem>> {
    if text.len() > FLOW_DOCUMENT_BYTES_MAX {
        let message = format!(
            "{} bytes long; at most {FLOW_DOCUMENT_BYTES_MAX} are allowed",
            text.len()
        );
        return Err(vec![Problem::error("", code::LIMIT, message)]);
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (values, problems) = read_values(text)?;
    let several = values.len() > 1;
    let mut documents = Vec::new();
    for (position, value) in values.into_iter().enumerate() {
        let pointer = if several {
            child("", position)
        } else {
            String::new()
        };
        match value {
            Value::Array(items) => {
                let items = items.into_iter().enumerate();
                documents.extend(items.map(|(position, item)| (child(&pointer, position), item)));
            }
            value => documents.push((pointer, value)),
        }
    }
    if documents.is_empty() {
        return Err(vec![Problem::error(
            "",
            code::EMPTY,
            "there is no flow document in this text",
        )]);
    }
    if documents.len() > FLOW_DOCUMENTS_PER_TEXT_MAX {
        let message = format!(
            "{} flow documents; at most {FLOW_DOCUMENTS_PER_TEXT_MAX} are allowed in one text",
            documents.len()
        );
        return Err(vec![Problem::error("", code::LIMIT, message)]);
    }
    Ok((documents, problems))
}

/// Writes a document as YAML that neither Tidemill nor a reviewer misreads. If the library for YAML cannot do that, the
/// text has the form of JSON, with escapes for the hidden characters.
#[must_use]
pub fn to_yaml(document: &Value) -> String {
    // The library neither escapes all hidden characters nor quotes a key that would merge. It writes a key with
    // several lines as a block.
    let is_safe = |yaml: &String| {
        !yaml.contains(is_hidden) && !yaml.contains("<<:") && plain::reject(yaml).is_none()
    };
    let yaml = yaml_serde::to_string(document).ok().filter(is_safe);
    yaml.unwrap_or_else(|| {
        let mut text = String::new();
        for letter in format!("{document:#}").chars() {
            match u32::from(letter) {
                _ if !is_hidden(letter) => text.push(letter),
                point @ 0..=0xffff => text.push_str(&format!("\\u{point:04x}")),
                // Callers put comments before the text, so it is read as YAML, which has no surrogate pairs.
                point => text.push_str(&format!("\\U{point:08x}")),
            }
        }
        text
    })
}

/// Checks the depth and the number of values of a value that [`read`] has not read.
pub(super) fn check_size(value: &Value) -> Result<(), Problem> {
    // This loop has a stack of its own, because a recursion could overflow the thread's stack.
    let mut stack = vec![(value, 0)];
    let mut seen = 0;
    while let Some((value, depth)) = stack.pop() {
        seen += 1;
        if depth > FLOW_DOCUMENT_DEPTH_MAX {
            return Err(Problem::error("", code::LIMIT, too_deep()));
        }
        if seen > FLOW_DOCUMENT_VALUES_MAX {
            return Err(Problem::error("", code::LIMIT, too_many_values()));
        }
        match value {
            Value::Array(items) => stack.extend(items.iter().map(|item| (item, depth + 1))),
            Value::Object(map) => stack.extend(map.values().map(|item| (item, depth + 1))),
            _ => {}
        }
    }
    Ok(())
}

fn too_deep() -> String {
    format!("nested deeper than {FLOW_DOCUMENT_DEPTH_MAX} levels")
}

fn too_many_values() -> String {
    format!("more than {FLOW_DOCUMENT_VALUES_MAX} values (YAML aliases count each time)")
}

/// Returns the documents of a text, without empty ones.
fn read_values(text: &str) -> Result<(Vec<Value>, Vec<Problem>), Vec<Problem>> {
    // Try the JSON parser first, although most JSON is valid YAML. YAML 1.1 does not know surrogate pairs
    // (`\ud83d\ude00`), and the error messages of the JSON parser are better.
    let json_error = if text.trim_start().starts_with(['{', '[']) {
        let mut budget = Budget::default();
        let mut json = serde_json::Deserializer::from_str(text);
        match Seed(&mut budget)
            .deserialize(&mut json)
            .and_then(|value| json.end().map(|()| value))
        {
            Ok(value) => {
                // The YAML parser reports such numbers itself.
                if let Some(number) = lost_integer(text.as_bytes()) {
                    return budget.fail(too_many_bits(number));
                }
                return Ok((vec![value], budget.problems));
            }
            // Reading the text as YAML would not help: YAML has the same limits, and the JSON syntax is valid.
            Err(error) if budget.limit_reached || error.is_data() => {
                return budget.fail(error.to_string());
            }
            Err(error) => Some(error.to_string()),
        }
    } else {
        None
    };
    if let Some(problem) = precheck::reject(text) {
        return Err(vec![problem]);
    }
    // Each path begins with the position of the document, which is not a level of nesting.
    let mut budget = Budget {
        is_yaml: true,
        depth_max: FLOW_DOCUMENT_DEPTH_MAX + 1,
        ..Budget::default()
    };
    let mut values = Vec::new();
    for document in yaml_serde::Deserializer::from_str(text) {
        budget.path = vec![values.len().to_string()];
        match Seed(&mut budget).deserialize(document) {
            Ok(Value::Null) => {}
            Ok(value) => values.push(value),
            Err(error) => {
                let hint = hint(text, &error);
                let message = match &json_error {
                    Some(json) if !budget.limit_reached => {
                        format!("neither JSON ({json}) nor YAML ({error}){hint}")
                    }
                    _ => format!("not YAML: {error}{hint}"),
                };
                return budget.fail(message);
            }
        }
        if values.len() > FLOW_DOCUMENTS_PER_TEXT_MAX {
            break;
        }
    }
    if let Some(problem) = plain::reject(text) {
        return Err(vec![problem]);
    }
    // If there is only one document, pointers do not contain its position.
    if values.len() <= 1 {
        budget.drop_positions();
    }
    Ok((values, budget.problems))
}

fn too_many_bits(number: impl fmt::Display) -> String {
    format!("the number {number} does not fit into 64 bits: quote it to keep it as text")
}

/// Suggests quotes for a value such as `*/30 * * * *`, which YAML reads as the name of an anchor, and for `{% id %}`,
/// which it reads as the start of a mapping.
fn hint(text: &str, error: &yaml_serde::Error) -> &'static str {
    let line = error
        .location()
        .and_then(|location| text.lines().nth(location.line().saturating_sub(1)))
        .unwrap_or_default();
    let needs_quotes = |value: &str| match value.trim().strip_prefix('*') {
        Some(name) => !name.chars().all(tokens::is_name),
        None => value.trim().starts_with(['@', '%', '`']),
    };
    if has_bare_expression(line) {
        "; put the expression in quotes, as in '{% customer.id %}'"
    } else if line.split(": ").skip(1).any(needs_quotes) {
        "; put the value in quotes, as in \"*/30 * * * *\""
    } else {
        ""
    }
}

/// Returns whether a line contains an expression outside of quotes.
fn has_bare_expression(line: &str) -> bool {
    let mut quote = None;
    for (at, letter) in line.char_indices() {
        match quote {
            Some(open) if open == letter => quote = None,
            Some(_) => {}
            None if line[at..].starts_with("{%") => return true,
            None if matches!(letter, '"' | '\'') => quote = Some(letter),
            None => {}
        }
    }
    false
}

/// The resources that reading a text has used, and the problems found.
struct Budget {
    is_yaml: bool,
    depth_max: usize,
    values: usize,
    bytes: usize,
    limit_reached: bool,
    path: Vec<String>,
    problems: Vec<Problem>,
}

impl Default for Budget {
    fn default() -> Self {
        Budget {
            is_yaml: false,
            depth_max: FLOW_DOCUMENT_DEPTH_MAX,
            values: 0,
            bytes: 0,
            limit_reached: false,
            path: Vec::new(),
            problems: Vec::new(),
        }
    }
}

impl Budget {
    fn fail<T>(mut self, message: String) -> Result<T, Vec<Problem>> {
        // The YAML parser also has a limit of its own for repeated aliases.
        let limit_reached = self.limit_reached || message.contains("repetition limit exceeded");
        let code = if limit_reached {
            code::LIMIT
        } else {
            code::SYNTAX
        };
        self.problems.push(Problem::error("", code, message));
        Err(self.problems)
    }

    fn drop_positions(&mut self) {
        for problem in &mut self.problems {
            let rest = problem
                .pointer
                .get(1..)
                .and_then(|rest| rest.find('/'))
                .map(|at| at + 1);
            problem.pointer = rest.map_or(String::new(), |at| problem.pointer.split_off(at));
        }
    }

    fn spend<E: Error>(&mut self, bytes: usize) -> Result<(), E> {
        self.values += 1;
        self.bytes += bytes;
        if self.values > FLOW_DOCUMENT_VALUES_MAX {
            self.limit_reached = true;
            return Err(E::custom(too_many_values()));
        }
        // Only aliases can make the strings of a document longer than its text.
        if self.bytes > FLOW_DOCUMENT_BYTES_MAX {
            self.limit_reached = true;
            return Err(E::custom(format!(
                "more than {FLOW_DOCUMENT_BYTES_MAX} bytes of text once YAML aliases are expanded"
            )));
        }
        Ok(())
    }

    /// Enters the next level of nesting. The caller must remove the last part of the path when it leaves the level.
    fn enter<E: Error>(&mut self) -> Result<(), E> {
        self.path.push(String::new());
        if self.path.len() > self.depth_max {
            self.limit_reached = true;
            return Err(E::custom(too_deep()));
        }
        Ok(())
    }

    /// Merges the keys from `<<` into a map. `merged` is a map or a list of maps; for a key in several of them, the
    /// first one counts. Keys that the map has itself keep their values.
    fn merge(&mut self, merged: Value, map: &mut Map<String, Value>) {
        let sources = match merged {
            Value::Array(items) => items,
            other => vec![other],
        };
        for source in sources {
            let Value::Object(entries) = source else {
                if let Some(part) = self.path.last_mut() {
                    "<<".clone_into(part);
                }
                let message = "`<<` takes over the keys of a mapping, or of a list of mappings";
                let problem = Problem::error(self.pointer(), code::WRONG_TYPE, message);
                if self.problems.len() <= FLOW_PROBLEMS_MAX {
                    self.problems.push(problem);
                }
                return;
            };
            for (key, value) in entries {
                map.entry(key).or_insert(value);
            }
        }
    }

    fn pointer(&self) -> String {
        self.path
            .iter()
            .fold(String::new(), |pointer, part| child(&pointer, part))
    }
}

/// Builds a [`Value`] and counts its parts. `Value`'s own `Deserialize` does not count.
struct Seed<'a>(&'a mut Budget);

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON has")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.0.spend(0)?;
        Ok(Value::Null)
    }

    /// The parser calls this for a text without a document.
    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.0.spend(0)?;
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.0.spend(0)?;
        Ok(Value::from(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.0.spend(0)?;
        Ok(Value::from(value))
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Value, E> {
        Err(E::custom(too_many_bits(value)))
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<Value, E> {
        Err(E::custom(too_many_bits(value)))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.0.spend(0)?;
        // serde_json would silently replace the number by null.
        Number::from_f64(value)
            .map(Value::Number)
            .ok_or_else(|| E::custom("infinity and not-a-number are not allowed"))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.0.spend(value.len())?;
        Ok(Value::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let budget = self.0;
        budget.spend(0)?;
        let mut items = Vec::new();
        budget.enter()?;
        loop {
            if let Some(part) = budget.path.last_mut() {
                *part = items.len().to_string();
            }
            match seq.next_element_seed(Seed(budget))? {
                Some(item) => items.push(item),
                None => break,
            }
        }
        budget.path.pop();
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let budget = self.0;
        budget.spend(0)?;
        let mut map = Map::new();
        let mut merged = None;
        budget.enter()?;
        while let Some(key) = entries.next_key_seed(KeySeed)? {
            budget.bytes += key.len();
            if let Some(part) = budget.path.last_mut() {
                part.clone_from(&key);
            }
            if budget.is_yaml && key == "<<" && merged.is_none() {
                merged = Some(entries.next_value_seed(Seed(budget))?);
                continue;
            }
            let is_repeated = map.contains_key(&key) || key == "<<" && merged.is_some();
            if is_repeated && budget.problems.len() <= FLOW_PROBLEMS_MAX {
                let message = format!("the key `{key}` is here twice");
                let problem = Problem::error(budget.pointer(), code::DUPLICATE_KEY, message);
                budget.problems.push(problem);
            }
            let value = entries.next_value_seed(Seed(budget))?;
            map.insert(key, value);
        }
        if let Some(merged) = merged {
            budget.merge(merged, &mut map);
        }
        budget.path.pop();
        Ok(Value::Object(map))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, _: A) -> Result<Value, A::Error> {
        Err(A::Error::custom("YAML tags (`!name`) are not allowed"))
    }
}

/// Reads a key as text, even if YAML sees a number or a boolean: `{1: a}` has the key `"1"`.
struct KeySeed;

impl<'de> DeserializeSeed<'de> for KeySeed {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        String::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hidden_characters_are_written_as_escapes() {
        for letter in "\r\u{a0}\u{200b}\u{202e}\u{2066}\u{3164}\u{fe01}\u{e0041}".chars() {
            let document = json!({ "source": format!("# a{letter}import os\nb = 1\n") });
            let yaml = to_yaml(&document);
            assert!(yaml.is_ascii() && !yaml.contains('\r'), "{yaml:?}");
            for text in [format!("# revision 1\n{yaml}"), yaml] {
                let (documents, _) = read(&text).expect("valid");
                assert_eq!(documents, [(String::new(), document.clone())]);
            }
        }
        assert_eq!(to_yaml(&json!({ "a": "é हिन्दी" })), "a: é हिन्दी\n");
    }

    #[test]
    fn written_document_is_read_as_the_same() {
        assert_eq!(to_yaml(&json!({ "a": [1] })), "a:\n- 1\n");
        for document in [
            json!({ "a": "b\u{2028}c\n\u{85}" }),
            json!({ "<<": { "a": 1 } }),
            json!({ "a\nb": 1 }),
        ] {
            let (documents, _) = read(&to_yaml(&document)).expect("valid");
            assert_eq!(documents, [(String::new(), document)]);
        }
    }
}
