//! The settings of Python code: what people have configured, and what runs have changed since then.
//!
//! A run may write its settings, and the next run finds them. They are stored as the state of the flow node. A value that
//! a run has written counts until somebody sets the same setting; changes of other settings do not matter.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// The settings that runs have written: the state of a flow node with the component `python`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Written {
    #[serde(default)]
    settings: BTreeMap<String, WrittenValue>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct WrittenValue {
    /// The last change of the setting by people, as the run has found it: `CodeSetting.change`. 0 if it was not configured.
    change: u64,
    /// `None` if the run has removed the setting. JSON's `null` is a value like others.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    value: Option<Value>,
    #[serde(default, skip_serializing_if = "is_false")]
    removed: bool,
}

/// Reads a value that is there. Without this, `null` would count as missing.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

fn is_false(flag: &bool) -> bool {
    !flag
}

fn change_of(name: &str, changes: &BTreeMap<String, u64>) -> u64 {
    changes.get(name).copied().unwrap_or_default()
}

impl Written {
    /// Reads the state of a flow node. Returns no settings if the state has another form.
    pub fn read(node_state: &[u8]) -> Self {
        serde_json::from_slice(node_state).unwrap_or_default()
    }

    /// Returns whether a run has set or removed a setting since people have changed it. `changes` has the number of the
    /// last change of each configured setting.
    pub fn is_set_by_run(&self, name: &str, changes: &BTreeMap<String, u64>) -> bool {
        let written = self.settings.get(name);
        written.is_some_and(|written| written.change == change_of(name, changes))
    }

    /// Returns whether a run has seen a later change than those in `changes`. That also happens after somebody has removed a setting.
    pub fn is_newer_than(&self, changes: &BTreeMap<String, u64>) -> bool {
        let mut settings = self.settings.iter();
        settings.any(|(name, written)| written.change > change_of(name, changes))
    }

    /// Returns the settings for the next run.
    pub fn effective(
        &self,
        configured: Map<String, Value>,
        changes: &BTreeMap<String, u64>,
    ) -> Map<String, Value> {
        let mut settings = configured;
        for (name, written) in &self.settings {
            if !self.is_set_by_run(name, changes) {
                continue;
            }
            match &written.value {
                Some(value) => drop(settings.insert(name.clone(), value.clone())),
                None => drop(settings.shift_remove(name)),
            }
        }
        settings
    }

    /// Lets the values count that runs have written after a change which the catalog has lost. `last` is the highest number that it has
    /// given to a change. Returns whether there were any.
    pub fn forget_changes_after(&mut self, last: u64, changes: &BTreeMap<String, u64>) -> bool {
        let later = self
            .settings
            .iter_mut()
            .filter(|(_, written)| written.change > last);
        let moved = later.map(|(name, written)| written.change = change_of(name, changes));
        moved.count() > 0
    }

    /// Returns the state after a run that has changed these settings. Leaves out what has no effect any more.
    pub fn after(
        mut self,
        changed: BTreeMap<String, Option<Value>>,
        changes: &BTreeMap<String, u64>,
    ) -> Self {
        for (name, value) in changed {
            let written = WrittenValue {
                change: change_of(&name, changes),
                removed: value.is_none(),
                value,
            };
            self.settings.insert(name, written);
        }
        self.settings.retain(|name, written| {
            let is_current = written.change == change_of(name, changes);
            // A removed setting that nobody has configured is simply not there.
            is_current && (written.value.is_some() || changes.contains_key(name))
        });
        self
    }
}

/// Returns the settings that a source reads in the form `settings["name"]`, and does not write itself.
pub fn settings_read(source: &str) -> BTreeSet<&str> {
    let (mut read, mut written) = (BTreeSet::new(), BTreeSet::new());
    let is_code = |line: &&str| !line.trim_start().starts_with('#');
    for line in source.lines().filter(is_code) {
        for part in line.split("settings[").skip(1) {
            let Some(quote) = part.chars().next().filter(|one| "\"'".contains(*one)) else {
                continue;
            };
            let Some((name, after)) = part[1..].split_once(quote) else {
                continue;
            };
            let Some(after) = after.strip_prefix(']').map(str::trim_start) else {
                continue;
            };
            let is_written = after.starts_with('=') && !after.starts_with("==");
            let names = if is_written { &mut written } else { &mut read };
            names.insert(name);
        }
    }
    &read - &written
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(value: Value) -> Map<String, Value> {
        match value {
            Value::Object(map) => map,
            other => panic!("{other} is no object"),
        }
    }

    fn changes(changes: &[(&str, u64)]) -> BTreeMap<String, u64> {
        let changes = changes.iter();
        changes
            .map(|(name, at)| ((*name).to_owned(), *at))
            .collect()
    }

    #[test]
    fn written_setting_counts_until_people_change_the_same_one() {
        let configured = || map(json!({"cursor": 0, "region": "eu", "old": true}));
        let before = changes(&[("cursor", 3), ("region", 4), ("old", 5)]);
        let changed = [
            ("cursor", Some(json!(5))),
            ("old", None),
            ("new", Some(Value::Null)),
        ];
        let changed = changed.map(|(name, value)| (name.to_owned(), value));
        let written = Written::default().after(changed.into(), &before);
        let state = serde_json::to_vec(&written).unwrap();
        let written = Written::read(&state);
        let effective = written.effective(configured(), &before);
        assert_eq!(
            Value::Object(effective),
            json!({"cursor": 5, "region": "eu", "new": null})
        );
        assert!(written.is_set_by_run("old", &before) && !written.is_set_by_run("region", &before));

        assert!(!written.is_newer_than(&before));
        assert!(written.is_newer_than(&changes(&[("cursor", 1), ("old", 5)])));

        // Somebody changes `region`, which no run has written, and then `cursor`.
        let region = changes(&[("cursor", 3), ("region", 6), ("old", 5)]);
        assert_eq!(written.effective(configured(), &region)["cursor"], 5);
        let cursor = changes(&[("cursor", 7), ("region", 6), ("old", 5)]);
        let effective = written.effective(configured(), &cursor);
        assert_eq!(
            Value::Object(effective),
            json!({"cursor": 0, "region": "eu", "new": null})
        );
    }

    #[test]
    fn state_has_its_documented_form_and_keeps_nothing_without_effect() {
        let configured = changes(&[("old", 2), ("edited", 9)]);
        let state = json!({"settings": {
            "cursor": {"change": 0, "value": 4},
            "edited": {"change": 1, "value": 4},
            "gone": {"change": 0, "value": 4},
        }});
        let changed = [
            ("cursor".to_owned(), Some(json!(5))),
            ("old".to_owned(), None),
            ("gone".to_owned(), None),
        ];
        let written =
            Written::read(state.to_string().as_bytes()).after(changed.into(), &configured);
        assert_eq!(
            serde_json::to_value(written).unwrap(),
            json!({"settings": {
                "cursor": {"change": 0, "value": 5},
                "old": {"change": 2, "removed": true},
            }})
        );
    }

    #[test]
    fn state_of_another_form_has_no_settings() {
        for state in ["", "null", "5", "{\"count\": 5}", "{\"settings\": 5}"] {
            assert_eq!(
                Written::read(state.as_bytes()),
                Written::default(),
                "{state}"
            );
        }
    }

    #[test]
    fn missing_settings_are_those_that_the_source_reads_and_never_writes() {
        let source = "\
def workflow(_request, settings):
    # settings[\"comment\"]
    settings['cursor'] = settings['cursor'] + 1
    if settings[\"region\"] == \"eu\" and settings[\"is_on\"]:
        return settings.get(\"optional\"), settings[name]
";
        let read: Vec<&str> = settings_read(source).into_iter().collect();
        assert_eq!(read, ["is_on", "region"]);
    }
}
