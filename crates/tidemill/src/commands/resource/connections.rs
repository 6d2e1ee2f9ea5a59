//! Texts from files and environment variables, in documents of connections and of settings for Python code. Documents
//! of connections can also have a short form.

use std::{fs::File, io::Read as _, path::Path};

use serde_json::{Map, Value};
use tidemill_flow::{child, code};
use tidemill_types::limits::CONNECTION_BYTES_MAX;

/// The kind of connections, which is their key in a document.
const KIND: &str = "connection";
/// Only connections have these keys. So a document with one of them needs no key for the kind.
const SHORT_KEYS: [&str; 2] = ["baseUrl", "auth"];
/// The keys that belong to the resource in the short form. All others belong to the connection.
const OF_RESOURCE: [&str; 2] = ["name", "labels"];
/// The parts of a connection whose keys people choose. So `env` and `file` are names there.
const MAPS: [&str; 2] = ["headers", "parameters"];

/// A problem: JSON pointer, code and message.
pub type Found = (String, &'static str, String);

/// Replaces the short form of a connection with the usual one. Returns false if the document has another form.
pub fn lengthen(document: &mut Value) -> bool {
    let Value::Object(short) = document else {
        return false;
    };
    let is_short = SHORT_KEYS.iter().any(|key| short.contains_key(*key));
    if short.contains_key(KIND) || !is_short {
        return false;
    }
    let (resource, connection): (Map<_, _>, Map<_, _>) = std::mem::take(short)
        .into_iter()
        .partition(|(key, _)| OF_RESOURCE.contains(&key.as_str()));
    *short = resource;
    short.insert(KIND.to_owned(), Value::Object(connection));
    true
}

/// Replaces `{env: NAME}` and `{file: PATH}` with the texts that they stand for. Paths begin in `folder`.
pub fn read_sources(document: &mut Value, folder: &Path) -> Result<(), Vec<Found>> {
    let mut problems = Vec::new();
    for pointer in [&format!("/{KIND}"), "/code/settings"] {
        if let Some(part) = document.pointer_mut(pointer) {
            replace_below(part, pointer, folder, &mut problems);
        }
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems)
    }
}

/// Replaces the sources in all parts of a value, which has this JSON pointer.
fn replace_below(value: &mut Value, pointer: &str, folder: &Path, problems: &mut Vec<Found>) {
    let parts: Vec<(String, &mut Value)> = match value {
        Value::Object(fields) => fields
            .iter_mut()
            .map(|(key, part)| (key.clone(), part))
            .collect(),
        Value::Array(items) => (0..).map(|at: usize| at.to_string()).zip(items).collect(),
        _ => return,
    };
    for (key, part) in parts {
        let pointer = child(pointer, &key);
        let source = source(part).filter(|_| !MAPS.contains(&key.as_str()));
        match source.map(|(kind, name)| text(kind, name, folder)) {
            None => replace_below(part, &pointer, folder, problems),
            Some(Ok(text)) => *part = Value::String(text),
            Some(Err(message)) => problems.push((pointer, code::INVALID_VALUE, message)),
        }
    }
}

/// Returns the key and the value of `{env: NAME}` or `{file: PATH}`.
fn source(value: &Value) -> Option<(&str, &str)> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    let (kind, name) = object.iter().next()?;
    let is_source = ["env", "file", "agent"].contains(&kind.as_str());
    is_source.then_some((kind.as_str(), name.as_str()?))
}

fn text(kind: &str, name: &str, folder: &Path) -> Result<String, String> {
    if kind == "agent" {
        return Err(
            "this release reads no secrets at agents: write {env: NAME} or {file: PATH}".to_owned(),
        );
    }
    let text = if kind == "env" {
        // The error itself could contain the value.
        let missing = |_| format!("the environment variable {name} is not set, or is not text");
        std::env::var(name).map_err(missing)?
    } else {
        let file = folder.join(name);
        let read = || {
            let mut text = String::new();
            let most = CONNECTION_BYTES_MAX as u64 + 1;
            File::open(&file)?.take(most).read_to_string(&mut text)?;
            Ok::<_, std::io::Error>(text)
        };
        read().map_err(|error| format!("file {}: {error}", file.display()))?
    };
    // Most editors and commands add a line feed at the end. It is not part of the secret.
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{kind} {name} is empty")),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn short_form_is_the_same_connection() {
        let mut short = json!({ "name": "shop", "baseUrl": "https://a", "auth": {} });
        assert!(lengthen(&mut short));
        let long = json!({ "name": "shop", "connection": { "baseUrl": "https://a", "auth": {} } });
        assert_eq!(short, long);
        assert!(!lengthen(&mut short));
        // Only workers can use a connection without an address.
        let mut without_url = json!({ "name": "shop", "auth": { "type": "none" } });
        assert!(lengthen(&mut without_url));
        assert_eq!(without_url["connection"]["auth"]["type"], "none");
        assert!(!lengthen(&mut json!({ "name": "a", "role": {} })));
    }

    #[test]
    fn secrets_are_read_from_files_and_problems_name_field_and_file() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a.secret"), "s3cret\r\n").unwrap();
        std::fs::write(folder.path().join("empty"), "\n").unwrap();
        let mut document = json!({ "connection": {
            "auth": { "token": { "file": "a.secret" }, "parameters": { "env": "stays" } },
            "headers": { "file": "stays" },
        }});
        read_sources(&mut document, folder.path()).unwrap();
        let expected = json!({ "connection": {
            "auth": { "token": "s3cret", "parameters": { "env": "stays" } },
            "headers": { "file": "stays" },
        }});
        assert_eq!(document, expected);
        let mut code =
            json!({ "code": { "settings": { "crm": { "secret": { "file": "a.secret" } } } } });
        read_sources(&mut code, folder.path()).unwrap();
        assert_eq!(code["code"]["settings"]["crm"]["secret"], "s3cret");
        let mut wrong = json!({ "connection": {
            "auth": { "token": { "file": "empty" }, "key": { "env": "TIDEMILL_NOT_SET" } },
            "tls": { "key": { "file": "missing" } },
        }});
        let problems = read_sources(&mut wrong, folder.path()).unwrap_err();
        let shown: Vec<_> = problems
            .iter()
            .map(|(pointer, _, message)| (pointer.as_str(), message.as_str()))
            .collect();
        for (position, pointer, part) in [
            (0, "/connection/auth/token", "file empty is empty"),
            (1, "/connection/auth/key", "TIDEMILL_NOT_SET"),
            (2, "/connection/tls/key", "missing"),
        ] {
            let (found, message) = shown[position];
            assert_eq!(found, pointer);
            assert!(message.contains(part), "{message}");
        }
    }
}
