//! Finds secrets in settings that people can read. A file with settings often has some, but nothing marks them there.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use tidemill_sdk::api::CodeSetting;
use tidemill_types::text::shell_word;

use super::is_secret;
use crate::output::Output;

/// Settings whose names look like those of secrets.
#[derive(Debug, Default, PartialEq, Eq)]
struct Readable {
    /// Settings that can become secrets.
    texts: Vec<String>,
    /// Texts within other settings, such as `crm.token`.
    parts: Vec<String>,
}

/// Names the settings of a file that look like secrets, although everybody who sees the flow can read them. `stored` has
/// all settings of the flow as they are now.
pub fn note_readable(
    output: &Output,
    flow: &str,
    given: &Map<String, Value>,
    stored: &BTreeMap<String, CodeSetting>,
) {
    let Readable { texts, parts } = readable(given, stored);
    if texts.is_empty() && parts.is_empty() {
        return;
    }
    let all = [&texts[..], &parts[..]].concat().join(", ");
    output.note(format!(
        "Everybody who sees this flow can read these settings: {all}"
    ));
    if !texts.is_empty() {
        let words: Vec<String> = texts.iter().map(|name| shell_word(name)).collect();
        let (flow, secrets) = (shell_word(flow), words.join(" --secret "));
        let command = format!("tidemill code settings {flow} --secret {secrets}");
        output.note(format!("Make them secret with: {command}"));
    }
    if !parts.is_empty() {
        let parts = parts.join(", ");
        output.note(format!(
            "Parts of a setting cannot be secret. Make settings of their own: {parts}"
        ));
    }
}

fn readable(given: &Map<String, Value>, stored: &BTreeMap<String, CodeSetting>) -> Readable {
    let mut found = Readable::default();
    for (name, value) in given {
        if stored.get(name).is_none_or(is_secret) {
            continue;
        }
        match value {
            Value::Object(fields) => find_in(name, fields, &mut found.parts),
            value if is_like_secret(name, value) => found.texts.push(name.clone()),
            _ => {}
        }
    }
    found
}

fn find_in(path: &str, fields: &Map<String, Value>, found: &mut Vec<String>) {
    for (name, value) in fields {
        let path = format!("{path}.{name}");
        match value {
            Value::Object(fields) => find_in(&path, fields, found),
            value if is_like_secret(name, value) => found.push(path),
            _ => {}
        }
    }
}

/// Returns whether a value is probably a secret, judging by its name.
fn is_like_secret(name: &str, value: &Value) -> bool {
    let name = name.to_lowercase();
    let mut words = name.split(|letter: char| !letter.is_alphanumeric());
    let is_like_key = |word: &str| {
        let parts = ["token", "password", "secret", "credential"];
        // `keywords` are no secrets.
        word.ends_with("key") || parts.iter().any(|part| word.contains(part))
    };
    value.as_str().is_some_and(|text| !text.is_empty()) && words.any(is_like_key)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn readable_secrets_are_found_by_their_names() {
        let given = json!({
            "region": "eu",
            "max_tokens": 100,
            "keywords": "a, b",
            "apiKey": "k",
            "SMTP_PASSWORD": "p",
            "empty_secret": "",
            "sealed_token": "t",
            "crm": {"host": "crm.example.com", "auth": {"access-token": "t"}},
        });
        let Value::Object(given) = given else {
            panic!("an object")
        };
        let stored = given.iter().map(|(name, value)| {
            let is_sealed = name == "sealed_token";
            let value = if is_sealed {
                String::new()
            } else {
                value.to_string()
            };
            let setting = CodeSetting {
                value,
                ..CodeSetting::default()
            };
            (name.clone(), setting)
        });
        let stored = stored.collect();
        let expected = Readable {
            texts: vec!["apiKey".to_owned(), "SMTP_PASSWORD".to_owned()],
            parts: vec!["crm.auth.access-token".to_owned()],
        };
        assert_eq!(readable(&given, &stored), expected);
    }
}
