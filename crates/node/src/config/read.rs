//! Reads the options from a file, from environment variables and from flags, and collects all problems.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use tidemill_replica::Member;
use tidemill_types::{NodeId, limits::BOOTSTRAP_MEMBERS_MAX};
use toml::{Table, Value};

use super::{
    ClusterStart, Config, ConfigError, KeySource, Overrides, SecretText, SingleSignOn, TlsFiles,
    check::check,
    options::{LISTS, MEMBER_KEYS, find, keys, meant_variable, nearest},
    values::path,
};

/// Reads all values and collects every problem.
pub(super) struct Reader<'a> {
    table: &'a Table,
    overrides: &'a Overrides,
    problems: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(table: &'a Table, overrides: &'a Overrides) -> Self {
        Self {
            table,
            overrides,
            problems: Vec::new(),
        }
    }
}

pub(super) fn config(table: &Table, overrides: &Overrides) -> Result<Config, ConfigError> {
    let mut r = Reader::new(table, overrides);
    r.reject_unknown_keys();
    let config = Config::read(&mut r);
    if let (Some(config), true) = (&config, r.problems.is_empty()) {
        check(config, &mut r.problems);
    }
    match config {
        Some(config) if r.problems.is_empty() => Ok(config),
        _ => Err(ConfigError::Problems(r.problems)),
    }
}

pub(super) fn data_dir(table: &Table, overrides: &Overrides) -> Result<PathBuf, ConfigError> {
    let mut r = Reader::new(table, overrides);
    let data_dir = path().read(&mut r, &["data_dir"]);
    data_dir.ok_or(ConfigError::Problems(r.problems))
}

/// A field that several options set, or a list: a function that reads it, and one that writes it in the format of the file.
/// The first one returns `None` if it has reported a problem.
pub(super) struct Several<T>(
    pub fn(&mut Reader<'_>) -> Option<T>,
    pub fn(&mut fmt::Formatter<'_>, &T) -> fmt::Result,
);

impl<T> Several<T> {
    pub(super) fn read(&self, r: &mut Reader<'_>, _: &[&str]) -> Option<T> {
        (self.0)(r)
    }

    pub(super) fn write(&self, f: &mut fmt::Formatter<'_>, value: &T, _: &[&str]) -> fmt::Result {
        (self.1)(f, value)
    }
}

/// A field that no option sets directly.
pub(super) struct Computed<T>(pub fn(&Reader<'_>) -> T);

impl<T> Computed<T> {
    pub(super) fn read(&self, r: &Reader<'_>, _: &[&str]) -> Option<T> {
        Some((self.0)(r))
    }

    pub(super) fn write(&self, _: &mut fmt::Formatter<'_>, _: &T, _: &[&str]) -> fmt::Result {
        Ok(())
    }
}

const DEFAULT: &str = "default";

impl Reader<'_> {
    /// Returns whether somebody has set an option.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.overrides.values.contains_key(key) || self.value(key).is_some()
    }

    /// Reports empty variables of the options whose default loses data or opens the node.
    pub(super) fn reject_empty_variables(&mut self) {
        const GUARDS: [&str; 6] = [
            "access.required",
            "journal.archive",
            "limits.ledger_retention",
            "limits.retention",
            "secrets.",
            "tls.",
        ];
        for (key, name) in &self.overrides.empty_variables {
            if GUARDS.iter().any(|guard| key.starts_with(guard)) && !self.is_set(key) {
                self.problem(
                    key,
                    name,
                    "is empty: give the variable a value, or remove it",
                );
            }
        }
    }

    pub(super) fn unknown_variables(&mut self) -> Option<Vec<String>> {
        Some(self.overrides.unknown_variables.clone())
    }

    pub(super) fn problem(&mut self, key: &str, from: &str, problem: impl std::fmt::Display) {
        let from = if from == key || from == DEFAULT {
            String::new()
        } else {
            format!(" (from {from})")
        };
        self.problems.push(format!("{key}{from}: {problem}"));
    }

    fn reject_unknown_keys(&mut self) {
        let mut found: Vec<String> = Vec::new();
        for (name, value) in self.table {
            match value {
                // In quotes, it is one name and not a key of a section. So nothing would read its value.
                _ if name.contains('.') => self.problems.push(format!(
                    "{name:?}: unknown key; write it without quotes, or in its section"
                )),
                Value::Table(section) if find(name).is_none() => {
                    found.extend(section.keys().map(|key| format!("{name}.{key}")));
                    if section.is_empty() && !keys().any(|key| key.starts_with(&format!("{name}.")))
                    {
                        found.push(name.clone());
                    }
                }
                _ => found.push(name.clone()),
            }
        }
        found.extend(self.overrides.values.keys().cloned());
        for key in found {
            if keys().any(|known| known == key) {
                continue;
            }
            let hint = nearest(&key, keys())
                .map(|near| format!("; did you mean {near:?}?"))
                .unwrap_or_default();
            self.problems.push(format!("{key}: unknown key{hint}"));
        }
        for name in &self.overrides.unknown_variables {
            if let Some(meant) = meant_variable(name) {
                let problem = format!("{name}: unknown variable; did you mean {meant}?");
                self.problems.push(problem);
            }
        }
    }

    fn value(&self, key: &str) -> Option<&Value> {
        match key.split_once('.') {
            None => self.table.get(key),
            Some((section, name)) => self.table.get(section)?.get(name),
        }
    }

    /// Returns a value as text, and the place where it was set.
    pub(super) fn text(&mut self, key: &str) -> Option<(String, String)> {
        if let Some((value, from)) = self.overrides.values.get(key) {
            return Some((value.clone(), from.clone()));
        }
        match self.value(key) {
            Some(Value::String(text)) => return Some((text.clone(), key.to_owned())),
            Some(Value::Integer(number)) => return Some((number.to_string(), key.to_owned())),
            Some(Value::Boolean(flag)) => return Some((flag.to_string(), key.to_owned())),
            Some(other) => {
                let problem = format!("{} where one value is expected", other.type_str());
                self.problem(key, key, problem);
                return None;
            }
            None => {}
        }
        let default = find(key)?.default;
        (!default.is_empty()).then(|| (default.to_owned(), DEFAULT.to_owned()))
    }

    pub(super) fn missing(&mut self, key: &str) {
        // A value of the wrong type has already been reported.
        if self.value(key).is_none() {
            let env = find(key)
                .map(|option| option.variable())
                .unwrap_or_default();
            self.problems
                .push(format!("{key}: is missing; set it in the file or by {env}"));
        }
    }

    pub(super) fn single_sign_on(&mut self) -> Option<Option<SingleSignOn>> {
        let Some(section) = self.value(LISTS[2]) else {
            return Some(None);
        };
        match SingleSignOn::read(section) {
            Ok(single_sign_on) => Some(Some(single_sign_on)),
            Err(problems) => {
                self.problems.extend(problems);
                None
            }
        }
    }

    pub(super) fn tls(&mut self) -> Option<Option<TlsFiles>> {
        let mut file = |key| self.text(key).map(|(path, _)| PathBuf::from(path));
        let files = (file("tls.ca"), file("tls.certificate"), file("tls.key"));
        match files {
            (Some(ca), Some(certificate), Some(key)) => Some(Some(TlsFiles {
                ca,
                certificate,
                key,
            })),
            (None, None, None) => Some(None),
            _ => {
                let problem = "tls: set ca, certificate and key, or none of them";
                self.problems.push(problem.into());
                None
            }
        }
    }

    pub(super) fn secrets_key(&mut self) -> Option<Option<KeySource>> {
        let mut text = |key| self.text(key).map(|(text, _)| text);
        let sources = [
            text("secrets.key").map(|key| KeySource::Text(SecretText::new(key))),
            text("secrets.key_file").map(|file| KeySource::File(PathBuf::from(file))),
            text("secrets.key_command").map(KeySource::Command),
        ];
        let mut sources = sources.into_iter().flatten();
        let source = sources.next();
        if sources.next().is_some() {
            let problem = "secrets: set only one of key, key_file and key_command";
            self.problems.push(problem.into());
        }
        Some(source)
    }

    pub(super) fn secrets(&mut self) -> Option<BTreeMap<String, SecretText>> {
        const KEY: &str = LISTS[1];
        let mut secrets = BTreeMap::new();
        let table = match self.value(KEY) {
            None => return Some(secrets),
            Some(Value::Table(table)) => table.clone(),
            Some(_) => {
                self.problem(
                    KEY,
                    KEY,
                    "must be a table: a name and a secret in each line",
                );
                return None;
            }
        };
        for (name, value) in table {
            match SecretText::read(&name, &value) {
                Ok(secret) => drop(secrets.insert(name, secret)),
                Err(problem) => self.problem(KEY, KEY, problem),
            }
        }
        Some(secrets)
    }

    pub(super) fn cluster(&mut self) -> Option<ClusterStart> {
        const LIST: &str = LISTS[0];
        let join = self.text("cluster.join").map(|(via, _)| via);
        match (join, self.value(LIST).cloned()) {
            (Some(_), Some(_)) => {
                self.problems
                    .push("cluster: set either bootstrap or join, not both".into());
                None
            }
            (Some(via), None) => Some(ClusterStart::Join(via)),
            (None, Some(Value::Array(members))) => {
                if members.is_empty() || members.len() > BOOTSTRAP_MEMBERS_MAX {
                    let problem = format!("must have 1 to {BOOTSTRAP_MEMBERS_MAX} members");
                    self.problem(LIST, LIST, problem);
                }
                let members = members.iter().enumerate();
                let members = members.map(|(at, member)| self.member(at, member));
                Some(ClusterStart::Bootstrap(members.collect()))
            }
            (None, Some(_)) => {
                self.problem(LIST, LIST, "must be a list of { id, peer, grpc }");
                None
            }
            (None, None) => Some(ClusterStart::Alone),
        }
    }

    fn member(&mut self, at: usize, member: &Value) -> Member {
        let place = format!("{}[{at}]", LISTS[0]);
        let Value::Table(member) = member else {
            self.problem(&place, &place, "must be { id, peer, grpc }");
            return Member::default();
        };
        for key in member.keys() {
            if !MEMBER_KEYS.contains(&key.as_str()) {
                let hint = nearest(key, MEMBER_KEYS.iter().copied())
                    .map(|near| format!("; did you mean {near:?}?"))
                    .unwrap_or_default();
                self.problem(&place, &place, format!("{key}: unknown key{hint}"));
            }
        }
        let id = match member
            .get("id")
            .and_then(Value::as_integer)
            .map(u64::try_from)
        {
            Some(Ok(id)) if id > 0 => id,
            _ => {
                self.problem(&place, &place, "id must be a whole number, 1 or more");
                0
            }
        };
        let mut address = |key: &str, required: bool| match member.get(key) {
            None if !required => String::new(),
            Some(Value::String(text)) if is_host_and_port(text) => text.clone(),
            _ => {
                let problem = format!("{key} must be host:port, such as \"10.0.0.1:7470\"");
                self.problem(&place, &place, problem);
                String::new()
            }
        };
        Member {
            id: NodeId(id),
            peer: address("peer", true),
            grpc: address("grpc", true),
            http: address("http", false),
            voter: true,
        }
    }
}

fn is_host_and_port(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p > 0))
}
