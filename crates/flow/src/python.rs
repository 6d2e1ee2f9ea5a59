//! Nodes that run pushed code: those with the component `python` and the function `workflow`. The name of the file tells
//! whether the code is Python or JavaScript.
//!
//! The code is a part of the flow document, so it is versioned with the flow. Tasks have only its hash. A worker asks for
//! the code itself when it does not know the hash yet.

mod pushed;
mod settings;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tidemill_rows::Hash;
use tidemill_types::flow::FlowNode;
use tidemill_types::language::Language;
use tidemill_types::limits::{
    FLOW_REFERENCE_CHARS_MAX, PYTHON_MEMORY_MIB_MAX, PYTHON_REQUIREMENTS_BYTES_MAX,
    PYTHON_SOURCE_BYTES_MAX, PYTHON_TIME_MS_MAX,
};

pub use self::{
    pushed::{PushedCode, code_node, schedule},
    settings::{Written, settings_read},
};
use super::canonical::canonical_value;
use super::problem::{Problem, code};
use super::read::fields::{Object, Reader};

/// The component of these nodes. Workers serve it.
pub const COMPONENT: &str = "python";
/// The function of these nodes.
pub const FUNCTION: &str = "workflow";

const FIELDS: &[&str] = &[
    "file",
    "python",
    "source",
    "requirements",
    "timeMs",
    "memoryMib",
];
/// The fields that tasks do not have.
const CODE: [&str; 2] = ["source", "requirements"];

/// A trial whose message has this header only loads the code.
pub const LOAD_HEADER: &str = "x-tidemill-install";

/// Returns whether a task only asks the worker to install the packages of its code and to load it. Trials alone can ask for
/// this: the messages of other executions may come from strangers. `flow_version` is 0 for trials.
pub fn only_loads<'a>(
    flow_version: u32,
    mut headers: impl Iterator<Item = &'a BTreeMap<String, String>>,
) -> bool {
    flow_version == 0 && headers.any(|headers| headers.contains_key(LOAD_HEADER))
}

/// Returns whether the node runs pushed code.
pub fn runs_code(node: &FlowNode) -> bool {
    node.component_id == COMPONENT && node.function == FUNCTION
}

/// Returns the language of the code in these fields.
pub fn language(fields: &Map<String, Value>) -> Language {
    Language::of(
        fields
            .get("file")
            .and_then(Value::as_str)
            .unwrap_or_default(),
    )
}

/// Returns the fields of a node as its tasks have them: `code` replaces the source and the requirements. `declared` lists
/// the names in the flow's `input`, which the worker must not take from headers or files.
pub(super) fn task_fields(
    fields: &Map<String, Value>,
    input: Option<&Map<String, Value>>,
) -> Value {
    let kept = fields
        .iter()
        .filter(|(key, _)| !CODE.contains(&key.as_str()));
    let mut task: Map<String, Value> = kept
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    task.insert("code".to_owned(), code_hash(fields).into());
    if let Some(input) = input {
        task.insert("declared".to_owned(), input.keys().cloned().collect());
    }
    Value::Object(task)
}

/// Returns the field `code` of a task, which identifies the source, the requirements and the Python version: 64
/// hexadecimal digits.
pub fn code_hash(fields: &Map<String, Value>) -> String {
    let text = |key: &str| fields.get(key).and_then(Value::as_str).unwrap_or_default();
    let code = json!({
        "python": text("python"),
        "requirements": text("requirements"),
        "source": text("source"),
    });
    Hash(Sha256::digest(canonical_value(&code)).into()).to_string()
}

/// Returns the problems of a node's fields. The pointers start with `/fields`.
pub fn check(fields: &Map<String, Value>) -> Vec<Problem> {
    let mut reader = Reader::default();
    let object = Object {
        map: fields,
        pointer: "/fields".to_owned(),
    };
    reader.reject_unknown_keys(&object, FIELDS, &[]);
    for key in ["file", "source"] {
        reader.required(&object, key);
    }
    if let Some(file) = reader.string(&object, "file")
        && !is_file_name(&file)
    {
        let message = format!(
            "must be the name of a file without a folder, at most {FLOW_REFERENCE_CHARS_MAX} characters"
        );
        reader.error(object.at("file"), code::INVALID_VALUE, message);
    }
    for (key, bytes_max) in [
        ("python", FLOW_REFERENCE_CHARS_MAX),
        ("source", PYTHON_SOURCE_BYTES_MAX),
        ("requirements", PYTHON_REQUIREMENTS_BYTES_MAX),
    ] {
        if let Some(text) = reader.string(&object, key)
            && text.len() > bytes_max
        {
            let message = format!("{} bytes long; at most {bytes_max} are allowed", text.len());
            reader.error(object.at(key), code::LIMIT, message);
        }
    }
    for (key, max) in [
        ("timeMs", PYTHON_TIME_MS_MAX),
        ("memoryMib", PYTHON_MEMORY_MIB_MAX),
    ] {
        if let Some(number) = reader.integer(&object, key)
            && !(1..=max).contains(&u64::from(number))
        {
            let message = format!("{number} is out of range: 1 to {max} is allowed");
            reader.error(object.at(key), code::OUT_OF_RANGE, message);
        }
    }
    reader.problems
}

/// Returns whether the text names a file in its own folder.
fn is_file_name(text: &str) -> bool {
    let is_allowed = |character: char| !character.is_control() && !"/\\".contains(character);
    !["", ".", ".."].contains(&text)
        && text.chars().count() <= FLOW_REFERENCE_CHARS_MAX
        && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(value: Value) -> Map<String, Value> {
        let Value::Object(fields) = value else {
            panic!("{value} is no object")
        };
        fields
    }

    fn signup() -> Map<String, Value> {
        fields(json!({
            "file": "signup.py",
            "python": ">=3.11",
            "source": "def workflow(settings): return 1",
            "requirements": "",
            "timeMs": 60_000,
            "memoryMib": 512,
        }))
    }

    #[test]
    fn tasks_have_a_hash_instead_of_the_code() {
        let task = task_fields(&signup(), None);
        let code = task["code"].as_str().expect("a text");
        assert!(code.len() == 64 && code.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let expected = json!({
            "file": "signup.py", "python": ">=3.11", "timeMs": 60_000, "memoryMib": 512, "code": code,
        });
        assert_eq!(task, expected);
    }

    #[test]
    fn hash_of_the_code_changes_only_with_the_code() {
        let hash = code_hash(&signup());
        for (key, value, is_same) in [
            ("file", json!("other.py"), true),
            ("timeMs", json!(1), true),
            ("requirements", Value::Null, true),
            ("python", json!(">=3.12"), false),
            ("source", json!("def workflow(settings): return 2"), false),
            ("requirements", json!("httpx==0.28.1"), false),
        ] {
            let mut changed = signup();
            changed.insert(key.to_owned(), value);
            assert_eq!(code_hash(&changed) == hash, is_same, "{key}");
        }
    }

    #[test]
    fn only_trials_can_ask_to_load_code() {
        let headers = |name: &str| BTreeMap::from([(name.to_owned(), "true".to_owned())]);
        for (flow_version, header, expected) in [
            (0, LOAD_HEADER, true),
            (0, "x-other", false),
            (1, LOAD_HEADER, false),
        ] {
            let found = only_loads(flow_version, [headers(header)].iter());
            assert_eq!(found, expected, "{flow_version} {header}");
        }
    }

    #[test]
    fn invalid_fields_are_reported_with_their_names() {
        assert!(check(&signup()).is_empty());
        let largest = |bytes: usize| Value::from("x".repeat(bytes));
        for (key, value, expected) in [
            ("file", json!("../signup.py"), code::INVALID_VALUE),
            ("file", json!(".."), code::INVALID_VALUE),
            ("file", json!(null), code::MISSING),
            ("source", json!(null), code::MISSING),
            ("source", json!(["x"]), code::WRONG_TYPE),
            ("source", largest(PYTHON_SOURCE_BYTES_MAX + 1), code::LIMIT),
            (
                "requirements",
                largest(PYTHON_REQUIREMENTS_BYTES_MAX + 1),
                code::LIMIT,
            ),
            ("timeMs", json!(0), code::OUT_OF_RANGE),
            ("timeMs", json!(PYTHON_TIME_MS_MAX + 1), code::OUT_OF_RANGE),
            (
                "memoryMib",
                json!(PYTHON_MEMORY_MIB_MAX + 1),
                code::OUT_OF_RANGE,
            ),
            ("code", json!("x"), code::UNKNOWN_KEY),
        ] {
            let mut changed = signup();
            changed.insert(key.to_owned(), value);
            let problems = check(&changed);
            let found: Vec<_> = problems
                .iter()
                .map(|problem| (problem.pointer.as_str(), problem.code))
                .collect();
            assert_eq!(found, [(format!("/fields/{key}").as_str(), expected)]);
        }
        let mut largest_fields = signup();
        largest_fields.insert("source".to_owned(), largest(PYTHON_SOURCE_BYTES_MAX));
        largest_fields.insert("timeMs".to_owned(), json!(PYTHON_TIME_MS_MAX));
        largest_fields.insert("memoryMib".to_owned(), json!(PYTHON_MEMORY_MIB_MAX));
        assert!(check(&largest_fields).is_empty());
    }
}
