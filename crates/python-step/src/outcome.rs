//! Converts a task into the input of a run, and the result of the run into that of the task.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use aho_corasick::AhoCorasick;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use tidemill_flow::{joined_attachments, python::Written};
use tidemill_python::{Answer, Failure, Language, Payload, Report, Sleep};
use tidemill_sdk::{
    Outcome, TaskContext, TaskError,
    api::{Message, Task},
    mask::{Mask, escaped, finder_of, is_hidden},
};
use tidemill_types::limits::NODE_STATE_BYTES_MAX;

use super::durable;

/// Number of names that the last line of a log shows.
const NAMES_MAX: usize = 20;
/// Maximum length of such a name.
const NAME_CHARS_MAX: usize = 100;

/// Returns the message of a task as the request for the code. With `join: all`, its data is a list with the data of all
/// messages.
pub fn request(task: &Task) -> Payload {
    let null = || Bytes::from_static(b"null");
    let data = |message: &Message| {
        if message.data.is_empty() {
            null()
        } else {
            message.data.clone()
        }
    };
    let is_joined = !task.input_nodes.is_empty();
    let mut request = Payload {
        data: if is_joined {
            let all: Vec<Bytes> = task.input.iter().map(data).collect();
            [&b"["[..], &all.join(&b','), b"]"].concat().into()
        } else {
            task.input.first().map_or_else(null, data)
        },
        headers: BTreeMap::new(),
        attachments: joined_attachments(
            task.input.iter().map(|message| message.attachments.clone()),
        ),
    };
    // If several messages have the same header, the first one counts.
    for message in task.input.iter().rev() {
        request.headers.extend(message.headers.clone());
    }
    request
}

/// The secret settings that must not be stored.
#[derive(Clone)]
pub struct Secrets {
    /// Their names, and their values as they look in JSON.
    all: Vec<(String, String)>,
    /// Most runs store nothing, so it is built when it is needed.
    finder: OnceLock<AhoCorasick>,
}

impl Secrets {
    /// Returns the name of a secret that this JSON contains.
    pub fn in_json(&self, json: &str) -> Option<&str> {
        if self.all.is_empty() {
            return None;
        }
        let secrets = self.all.iter().map(|(_, secret)| secret);
        let found = self.finder.get_or_init(|| finder_of(secrets)).find(json)?;
        Some(&self.all[found.pattern().as_usize()].0)
    }
}

/// The settings of a task.
pub struct Settings {
    /// The values for the run: those that people have configured, and those that earlier runs have written.
    pub values: Map<String, Value>,
    /// Names of the secrets among them.
    pub secrets: Vec<String>,
    pub mask: Mask,
    pub hidden: Secrets,
    changes: BTreeMap<String, u64>,
    written: Written,
}

impl Settings {
    pub fn of(task: &Task) -> Result<Self, TaskError> {
        let settings = task.settings.clone().unwrap_or_default();
        let configured: Map<String, Value> = if settings.values.is_empty() {
            Map::new()
        } else {
            // The error itself could contain a secret.
            let wrong = |_| TaskError::fatal("INVALID_TASK", "the settings are no JSON object");
            serde_json::from_slice(&settings.values).map_err(wrong)?
        };
        let (secrets, changes) = (settings.secrets, settings.changes);
        let written = Written::read(&task.node_state);
        let texts = secrets
            .iter()
            .filter_map(|name| configured.get(name)?.as_str());
        let hidden = secrets.iter().filter_map(|name| {
            let secret = configured
                .get(name)?
                .as_str()
                .filter(|text| is_hidden(text))?;
            // Code often removes the line break at the end of a secret from a file.
            let trimmed = Some(secret.trim()).filter(|text| is_hidden(text));
            Some((name.clone(), escaped(trimmed.unwrap_or(secret))))
        });
        Ok(Self {
            mask: Mask::new(texts),
            hidden: Secrets {
                all: hidden.collect(),
                finder: OnceLock::new(),
            },
            values: written.effective(configured, &changes),
            secrets,
            changes,
            written,
        })
    }

    /// Returns the settings whose values come from earlier runs.
    pub fn set_by_runs(&self) -> impl Iterator<Item = (&String, &Value)> {
        let values = self.values.iter();
        values.filter(|(name, _)| self.written.is_set_by_run(name, &self.changes))
    }

    /// Returns names for the log. Masks them before they are shortened, because a part of a secret would not be found.
    fn masked_names<'a>(&self, all: impl Iterator<Item = &'a String>) -> String {
        let masked: Vec<String> = all.map(|name| self.mask.text(name)).collect();
        names(masked.iter())
    }

    /// Returns the node's state after a run that has changed these settings.
    fn after(&mut self, changed: BTreeMap<String, Option<Value>>) -> Result<Value, Failure> {
        let fail = |reason: String| Err(Failure::new("PYTHON_SETTINGS", reason));
        for (name, value) in &changed {
            // The runner checks this too, but the code can answer in its place.
            if self.secrets.contains(name) {
                return fail(format!(
                    "the run has changed the secret setting {name:?}: only people can"
                ));
            }
            // The name of an existing setting is stored already, and runs must be able to remove it.
            if !self.values.contains_key(name)
                && let Some(secret) = self.hidden.in_json(&escaped(name))
            {
                return fail(format!(
                    "the run has written the value of the secret setting {secret:?} into the name of a setting: names are not encrypted, so choose another one"
                ));
            }
            if let Some(secret) = value
                .as_ref()
                .and_then(|value| self.hidden.in_json(&value.to_string()))
            {
                return fail(format!(
                    "the run has written the value of the secret setting {secret:?} into {name:?}: written settings are not encrypted, so combine them when you need them"
                ));
            }
        }
        let written = std::mem::take(&mut self.written);
        let state = json!(written.after(changed, &self.changes));
        let bytes = state.to_string().len();
        if bytes > NODE_STATE_BYTES_MAX {
            return fail(format!(
                "the settings that runs have written need {bytes} bytes, but at most {NODE_STATE_BYTES_MAX} are allowed"
            ));
        }
        Ok(state)
    }
}

/// Ends a task with the result of a run, and writes its log. `file` and `version` are the name of the code's file and the
/// version of Python or Node.js.
pub fn finish(
    task: &TaskContext,
    mut settings: Settings,
    file: &str,
    version: &str,
    report: Report,
) -> Result<Outcome, TaskError> {
    let log = settings.mask.text(&report.log);
    let changed = settings.masked_names(report.changed.keys());
    // The settings that a run has written count only together with its result.
    let result = report.result.and_then(|answer| {
        if let Some(sleep) = &report.sleep {
            durable::check(&settings.hidden, &sleep.name, &Bytes::new())?;
        }
        let state = if report.changed.is_empty() {
            None
        } else {
            let state = settings.after(report.changed);
            Some(state.map_err(|failure| failure.in_language(Language::of(file)))?)
        };
        Ok((answer, state))
    });
    // A run that has nothing to tell costs no further write.
    if !matches!(result, Ok((_, None))) || !log.is_empty() {
        let mut summary = format!(
            "took {} ms, CPU {} ms, {} MiB, {} {version}",
            report.took.as_millis(),
            report.cpu.as_millis(),
            report.memory_mib,
            Language::of(file).runtime(),
        );
        let used = settings.masked_names(settings.values.keys());
        if !used.is_empty() {
            summary.push_str(&format!(", settings: {used}"));
        }
        if !log.is_empty() {
            task.log(log);
        }
        match &result {
            Ok((_, None)) => {}
            Ok(_) => summary.push_str(&format!("; changed: {changed}")),
            Err(failure) => task.log(settings.mask.text(details(failure))),
        }
        task.log(summary);
    }
    if let (Ok(_), Some(Sleep { name, ms })) = (&result, report.sleep) {
        return Ok(Outcome::sleep(name, Duration::from_millis(ms)));
    }
    match result {
        Ok((answer, None)) => Ok(Outcome::message(message(answer))),
        Ok((answer, Some(state))) => {
            let outcome = Outcome::message(message(answer));
            Ok(outcome.set_state_if_unchanged(&state, task))
        }
        Err(failure) => Err(error(file, &settings.mask, &failure)),
    }
}

/// Ends a task whose code could not run.
pub fn give_up(task: &TaskContext, file: &str, mask: &Mask, failure: &Failure) -> TaskError {
    task.log(mask.text(details(failure)));
    error(file, mask, failure)
}

/// Returns what the log shows of a failure. A traceback ends with the message.
fn details(failure: &Failure) -> &str {
    if failure.traceback.is_empty() {
        &failure.message
    } else {
        &failure.traceback
    }
}

fn error(file: &str, mask: &Mask, failure: &Failure) -> TaskError {
    let message = mask.text(&failure.message);
    let error = if failure.is_fatal() {
        TaskError::fatal(failure.code, message)
    } else {
        TaskError::retryable(failure.code, message)
    };
    error.with_details(json!({
        "file": file,
        "line": failure.line,
        "traceback": mask.text(&failure.traceback),
    }))
}

fn message(answer: Answer) -> Message {
    let Answer { status, payload } = answer;
    Message {
        data: payload.data,
        headers: payload.headers,
        attachments: payload.attachments,
        metadata: json!({ "status": status }).to_string().into(),
    }
}

/// Returns names as a text, such as `crm, token`. Leaves out what would make it long.
pub fn names<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let short = |name: &String| name.chars().take(NAME_CHARS_MAX).collect();
    let mut shown: Vec<String> = names.take(NAMES_MAX).map(short).collect();
    if more > 0 {
        shown.push(format!("and {more} more"));
    }
    shown.join(", ")
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::api::TaskSettings;

    use super::*;

    fn received(data: &'static str, header: &str) -> Message {
        Message {
            data: Bytes::from_static(data.as_bytes()),
            headers: BTreeMap::from([("x".to_owned(), header.to_owned())]),
            ..Message::default()
        }
    }

    #[test]
    fn joined_messages_become_a_list() {
        let mut task = Task {
            input: vec![received("{\"a\": 1}", "first"), received("", "second")],
            ..Task::default()
        };
        assert_eq!(request(&task).data, "{\"a\": 1}");
        task.input_nodes = vec!["a".to_owned(), "b".to_owned()];
        let joined = request(&task);
        assert_eq!(joined.data, "[{\"a\": 1},null]");
        assert_eq!(joined.headers["x"], "first");
        task.input.clear();
        task.input_nodes.clear();
        assert_eq!(request(&task).data, "null");
    }

    fn settings() -> Settings {
        let values = r#"{"token": "s3cret\"token", "cursor": 0}"#;
        let settings = TaskSettings {
            values: Bytes::from_static(values.as_bytes()),
            secrets: vec!["token".to_owned()],
            changes: BTreeMap::from([("token".to_owned(), 7), ("cursor".to_owned(), 8)]),
        };
        let state = r#"{"settings": {"cursor": {"change": 8, "value": 4}}}"#;
        let task = Task {
            settings: Some(settings),
            node_state: Bytes::from_static(state.as_bytes()),
            ..Task::default()
        };
        Settings::of(&task).expect("valid settings")
    }

    fn change(name: &str, value: Value) -> BTreeMap<String, Option<Value>> {
        BTreeMap::from([(name.to_owned(), Some(value))])
    }

    #[test]
    fn written_settings_become_the_state_of_the_node() {
        let mut settings = settings();
        assert_eq!(settings.values["cursor"], 4);
        assert_eq!(settings.mask.text("s3cret\"token"), "***");
        let state = settings.after(change("cursor", json!(5)));
        let expected = json!({"settings": {"cursor": {"change": 8, "value": 5}}});
        assert_eq!(state.ok(), Some(expected));
    }

    #[test]
    fn written_settings_must_be_small_and_contain_no_secret() {
        let header = json!({"authorization": "Bearer s3cret\"token"});
        let large = json!("x".repeat(NODE_STATE_BYTES_MAX));
        for (value, reason) in [(header, "\"token\" into \"new\""), (large, "at most")] {
            let failure = settings().after(change("new", value)).expect_err(reason);
            assert!(failure.message.contains(reason), "{}", failure.message);
            assert!(!failure.message.contains("s3cret"));
        }
    }

    #[test]
    fn run_can_neither_replace_nor_remove_a_secret() {
        for value in [Some(json!("own")), None] {
            let changed = BTreeMap::from([("token".to_owned(), value)]);
            assert!(settings().after(changed).is_err());
        }
    }

    #[test]
    fn secret_in_the_name_of_a_setting_is_neither_stored_nor_logged() {
        let name = "seen s3cret\"token";
        let changed = change(name, json!(1));
        let mut settings = settings();
        assert_eq!(settings.masked_names(changed.keys()), "seen ***");
        let failure = settings.after(changed).expect_err("a secret");
        assert!(!failure.message.contains("s3cret"));
        settings.values.insert(name.to_owned(), json!(1));
        let removed = BTreeMap::from([(name.to_owned(), None)]);
        assert!(settings.after(removed).is_ok());
    }

    #[test]
    fn list_of_names_is_short() {
        let all: Vec<String> = (0..30).map(|number| number.to_string()).collect();
        assert_eq!(names(all[..2].iter()), "0, 1");
        assert!(names(all.iter()).ends_with("18, 19, and 10 more"));
    }
}
