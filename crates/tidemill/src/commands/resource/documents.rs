//! Reads files with resources and flows, for `apply` and `diff`.

use std::{
    collections::{BTreeSet, VecDeque},
    path::{Path, PathBuf},
};

use serde_json::Value;
use tidemill_api::KINDS;
use tidemill_core::resource;
use tidemill_flow as flow;
use tidemill_flow_test::is_test_file;
use tidemill_proto::json::from_json;
use tidemill_sdk::api::{Resource, resource::Spec};
use tidemill_types::{environment, flow::FlowDocument, limits::FLOW_DOCUMENT_BYTES_MAX};

use super::connections::{self, Found};
use crate::{
    context::Context,
    failure::{Failure, Problem},
    input,
    table::printable,
};

/// Endings of the files that are read from a folder.
const ENDINGS: [&str; 3] = ["yaml", "yml", "json"];
/// Maximum number of files and folders that are searched for flows that somebody may have forgotten.
const ENTRIES_SEARCHED_MAX: usize = 5_000;

/// A valid document of a file.
#[derive(Debug)]
pub enum Document {
    Resource(Resource),
    /// A document with a graph.
    Flow(Box<FlowDocument>),
}

impl Document {
    /// Returns the name of the kind, such as `service_account`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Resource(resource) => resource.spec.as_ref().map_or("", |spec| spec.kind().name),
            Self::Flow(_) => "flow",
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Resource(resource) => &resource.name,
            Self::Flow(flow) => flow.name.as_deref().unwrap_or_default(),
        }
    }

    /// Returns the warnings of a flow, one line for each. A valid document has no other problems.
    pub fn warnings(&self) -> Vec<String> {
        let Self::Flow(flow) = self else {
            return Vec::new();
        };
        let line = |one: flow::Problem| {
            let (name, pointer, message, code) = (self.name(), one.pointer, one.message, one.code);
            format!("warning: {name}: {pointer}: {message} ({code})")
        };
        flow::validate(flow).into_iter().map(line).collect()
    }

    /// Returns whether this document needs another one of these, given by kind and name.
    fn needs(&self, others: &BTreeSet<(&'static str, String)>) -> bool {
        let Self::Resource(resource) = self else {
            return false;
        };
        let mut references = resource::references(resource).into_iter();
        references.any(|reference| others.contains(&(reference.kind, reference.to.name)))
    }

    /// Reads a document from a file in `folder`.
    fn read(mut value: Value, folder: &Path) -> Result<Self, Vec<Found>> {
        let is_short = connections::lengthen(&mut value);
        let read = connections::read_sources(&mut value, folder);
        read.and_then(|()| Self::parse(&value))
            .map_err(|mut found| {
                // The problems must name the places in the file.
                for (pointer, ..) in found.iter_mut().filter(|_| is_short) {
                    if let Some(own) = pointer.strip_prefix("/connection") {
                        *pointer = own.to_owned();
                    }
                }
                found
            })
    }

    fn parse(value: &Value) -> Result<Self, Vec<Found>> {
        let problems = |problems: Vec<flow::Problem>| {
            let problems = problems.into_iter().filter(flow::Problem::is_error);
            let parts = problems.map(|problem| (problem.pointer, problem.code, problem.message));
            parts.collect::<Vec<_>>()
        };
        let (document, found) = if value.get("graph").is_some() {
            let document = flow::parse_value(value).map_err(problems)?;
            let mut found = problems(flow::validate(&document));
            if document.name.as_ref().is_none_or(String::is_empty) {
                let message = "a flow needs a name to be stored".to_owned();
                found.push(("/name".to_owned(), flow::code::MISSING, message));
            }
            (Self::Flow(Box::new(document)), found)
        } else {
            let resource: Resource = from_json(value)
                .map_err(|error| vec![(error.pointer, flow::code::INVALID_VALUE, error.reason)])?;
            let found = problems(resource::validate(&resource));
            (Self::Resource(resource), found)
        };
        if found.is_empty() {
            Ok(document)
        } else {
            Err(found)
        }
    }
}

/// Returns whether a document of a file is a resource, such as a connection, and not a flow.
pub fn is_resource(document: &Value) -> bool {
    if document.get("graph").is_some() {
        return false;
    }
    let mut document = document.clone();
    connections::lengthen(&mut document);
    let Value::Object(fields) = document else {
        return false;
    };
    // Files have `serviceAccount`.
    let has = |kind: &str| {
        let mut keys = fields.keys();
        keys.any(|key| key.eq_ignore_ascii_case(&kind.replace('_', "")))
    };
    KINDS.iter().any(|kind| has(kind.name))
}

/// Reads all documents in these files and folders; `-` is stdin. Each one comes after those that it needs. Flows come
/// last, but before the settings of their code. Fails if one of them is invalid, or is there twice.
///
/// Says if a folder below has flows. If `prunes` is true, fails instead: they would count as gone.
pub fn read_for(
    context: &Context,
    paths: &[String],
    prunes: bool,
) -> Result<Vec<Document>, Failure> {
    // For a note, it is not worth searching a large tree.
    let entries_max = if prunes {
        usize::MAX
    } else {
        ENTRIES_SEARCHED_MAX
    };
    if let Some(file) = flow_below(paths, entries_max) {
        let message = format!(
            "{} has a flow, but folders inside a folder are not read",
            printable(&file.display().to_string())
        );
        let hint = "name its folder with -f too";
        if prunes {
            return Err(Failure::failed(
                "FLOW_BELOW",
                format!("{message}, so --prune might stop it"),
            )
            .hint(hint));
        }
        context.output.note(format!("{message}: {hint}"));
    }
    let mut skipped = Vec::new();
    let documents = read(paths, &context.environment, &mut skipped)?;
    for name in skipped {
        let (name, environment) = (printable(&name), &context.environment);
        context.output.note(format!(
            "{name}: left out, because it does not belong to {environment}"
        ));
    }
    Ok(documents)
}

/// Does the same for an environment, if there is one. Adds the names of the documents for others to `skipped`.
fn read(
    paths: &[String],
    environment: &str,
    skipped: &mut Vec<String>,
) -> Result<Vec<Document>, Failure> {
    let mut found = Vec::new();
    let mut problems = Vec::new();
    for file in files(paths)? {
        let bytes = input::read(&file, FLOW_DOCUMENT_BYTES_MAX)?;
        let text = String::from_utf8(bytes).map_err(|error| {
            let reason = error.utf8_error();
            Failure::failed("FILE", format!("{file}: not UTF-8 text: {reason}"))
        })?;
        match flow::read_values(&text) {
            Ok(values) => found.extend(
                values
                    .into_iter()
                    .map(|(place, value)| (file.clone(), place, value)),
            ),
            Err(found) => {
                let found = found.into_iter();
                problems
                    .extend(found.map(|one| problem(&file, (one.pointer, one.code, one.message))));
            }
        }
    }
    let named: BTreeSet<_> = found
        .iter()
        .filter_map(|(_, _, value)| name_in_environment(value))
        .collect();
    let mut documents = Vec::new();
    for (file, place, mut value) in found {
        // Before the secrets are read: a pipeline has only those of its own environment.
        if let Some((kind, name)) = name_in_environment(&value).filter(|_| !environment.is_empty())
        {
            let own = environment::by_default(&name, environment);
            let is_other = environment::split(&name)
                .is_some_and(|(_, end)| end != environment::stored(environment));
            if is_other || (own != name && named.contains(&(kind, own.clone()))) {
                skipped.push(name);
                continue;
            }
            value["name"] = own.into();
        }
        let folder = Path::new(&file).parent().unwrap_or(Path::new(""));
        match Document::read(value, folder) {
            Ok(document) => documents.push(document),
            Err(found) => problems.extend(found.into_iter().map(|(pointer, code, message)| {
                problem(&file, (format!("{place}{pointer}"), code, message))
            })),
        }
    }
    if !problems.is_empty() {
        let message = "nothing was done, because not all documents are valid";
        return Err(Failure::invalid("INVALID_DOCUMENT", message, problems));
    }
    sorted(documents)
}

fn problem(file: &str, (pointer, code, message): Found) -> Problem {
    Problem {
        file: file.to_owned(),
        pointer,
        code: code.to_owned(),
        message,
    }
}

/// Returns the kind and the name of a document, if each environment has its own resources of this kind.
fn name_in_environment(document: &Value) -> Option<(&'static str, String)> {
    let mut document = Some(document)
        .filter(|value| value.get("graph").is_none())?
        .clone();
    connections::lengthen(&mut document);
    let is_own = |kind: &&str| {
        resource::kind(kind).is_ok_and(|spec| resource::declared(&spec).in_environment)
    };
    let mut kinds = KINDS.iter().map(|kind| kind.name).filter(is_own);
    let kind = kinds.find(|kind| document.get(kind).is_some())?;
    Some((kind, document["name"].as_str()?.to_owned()))
}

/// Replaces folders with the files in them, sorted by name.
fn files(paths: &[String]) -> Result<Vec<String>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        if !Path::new(path).is_dir() {
            files.push(path.clone());
            continue;
        }
        let mut found = Vec::new();
        for entry in std::fs::read_dir(path)? {
            let entry = entry?.path();
            // The tests of flows lie beside them.
            if has_ending(&entry) && !is_test_file(&entry) {
                found.push(entry.display().to_string());
            }
        }
        found.sort();
        files.extend(found);
    }
    Ok(files)
}

fn has_ending(file: &Path) -> bool {
    let ending = file.extension().and_then(|ending| ending.to_str());
    ending.is_some_and(|ending| ENDINGS.contains(&ending))
}

/// Returns a file with a flow that is below one of these folders, and is not read. Looks at the nearest folders first.
fn flow_below(paths: &[String], entries_max: usize) -> Option<PathBuf> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let named: BTreeSet<PathBuf> = paths.iter().map(|path| real(Path::new(path))).collect();
    let mut folders: VecDeque<PathBuf> = paths.iter().map(PathBuf::from).collect();
    let mut left = entries_max;
    while let Some(folder) = folders.pop_front() {
        let is_read = named.contains(&real(&folder));
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            left = left.checked_sub(1)?;
            let (path, kind) = (entry.path(), entry.file_type().ok()?);
            if kind.is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
                folders.push_back(path);
            } else if kind.is_file()
                && !is_read
                && has_ending(&path)
                && !named.contains(&real(&path))
                && has_flow(&path)
            {
                return Some(path);
            }
        }
    }
    None
}

fn has_flow(file: &Path) -> bool {
    let bytes =
        input::read(&file.display().to_string(), FLOW_DOCUMENT_BYTES_MAX).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let is_flow = |(_, value): &(String, Value)| value.get("graph").is_some();
    text.contains("graph")
        && flow::read_values(&text).is_ok_and(|values| values.iter().any(is_flow))
}

fn sorted(documents: Vec<Document>) -> Result<Vec<Document>, Failure> {
    let mut waiting = documents;
    let mut sorted = Vec::with_capacity(waiting.len());
    while !waiting.is_empty() {
        let mut names = BTreeSet::new();
        for document in &waiting {
            if !names.insert((document.kind(), document.name().to_owned())) {
                let (kind, name) = (document.kind(), document.name());
                let message = format!("the {kind} {name:?} is in these files twice");
                return Err(Failure::failed("DUPLICATE", message));
            }
        }
        let (later, now): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .partition(|document| document.needs(&names));
        let is_circle = now.is_empty();
        sorted.extend(now);
        if is_circle {
            // The server will say what is missing.
            sorted.extend(later);
            break;
        }
        waiting = later;
    }
    sorted.sort_by_key(|document| match document {
        Document::Flow(_) => 2,
        Document::Resource(resource) => match resource.spec {
            // The names of others may end with it.
            Some(Spec::Environment(_)) => 0,
            Some(Spec::Code(_)) => 3,
            _ => 1,
        },
    });
    Ok(sorted)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "
name: orders
code: {settings: {batch: {value: '100'}}}
---
name: orders
graph: {nodes: [{id: a, componentId: log, function: write}]}
---
name: ada
user: {displayName: Ada, grants: [{role: deployer}, {role: viewer}]}
---
name: deployer
role: {permissions: [flows.read, flows.control]}
---
name: staging
labels: {team: a}
environment: {}
";

    fn read_text(text: &str) -> Result<Vec<Document>, Failure> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("all.yaml"), text).unwrap();
        std::fs::write(folder.path().join("notes.txt"), "not read").unwrap();
        std::fs::write(folder.path().join("all.test.yaml"), "not read").unwrap();
        read(&[folder.path().display().to_string()], "", &mut Vec::new())
    }

    #[test]
    fn documents_come_after_those_that_they_need() {
        let documents = read_text(ALL).unwrap();
        let names: Vec<_> = documents
            .iter()
            .map(|document| (document.kind(), document.name()))
            .collect();
        assert_eq!(
            names,
            [
                ("environment", "staging"),
                ("role", "deployer"),
                ("user", "ada"),
                ("flow", "orders"),
                ("code", "orders")
            ]
        );
    }

    #[test]
    fn every_mistake_is_reported_with_its_place() {
        let text = "{name: a, role: {permisions: []}}\n---\n{name: b, role: {permissions: [x]}}\n---\n{name: c}\n";
        let failure = format!("{:?}", read_text(text).unwrap_err());
        for place in ["\"/0/role\"", "\"/1/role/permissions/0\"", "\"/2\""] {
            assert!(failure.contains(place), "{place} is missing in {failure}");
        }
    }

    #[test]
    fn document_that_is_there_twice_is_rejected() {
        let text = "{name: a, environment: {}}\n---\n{name: a, environment: {}}\n";
        let failure = read_text(text).unwrap_err();
        assert!(failure.message().contains("twice"), "{}", failure.message());
        let other_kind = text.replacen("environment", "role", 1);
        assert_eq!(read_text(&other_kind).unwrap().len(), 2);
    }
}
