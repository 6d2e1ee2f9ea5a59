//! `tidemill flow apply`

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use tidemill_flow::canonical_json;
use tidemill_sdk::{
    Client,
    api::{
        ApplyFlowRequest, FlowOwner, FlowStatus, GetFlowRequest, PublishFlowRequest,
        StartFlowRequest,
    },
};
use tidemill_types::text::shell_word;

use super::{
    owners::owner,
    read::{FlowFile, read},
};
use crate::{
    commands::deploy::TAKEN_BACK,
    context::Context,
    failure::{Exit, Failure},
    table::{Table, printable},
    views::{cell, flow_status, owners},
};

/// Create flows from files, or replace the drafts of existing flows.
///
/// Applies nothing unless every flow in every file is valid. Flows are identified by name. OIH allows different flows
/// with the same name: if one call contains such flows, the later ones get a number.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow apply orders.yaml                       stores a draft; active flows do not change
  tidemill flow apply orders.yaml --publish             … publishes it as a version
  tidemill flow apply flows/*.yaml --publish --start    … and starts it")]
pub struct Apply {
    /// YAML or JSON files with one or more flows each; `-` reads stdin.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<String>,
    /// Publish each flow.
    #[arg(long)]
    publish: bool,
    /// Start each flow after publishing it. The new version replaces an active one without a gap.
    #[arg(long, requires = "publish")]
    start: bool,
    /// Start even if no worker serves the flow's components.
    #[arg(long, requires = "start")]
    without_workers: bool,
    /// Owner of flows that do not exist yet, instead of you and the tenant: user:NAME, service:NAME or tenant. An existing flow must
    /// have exactly these owners.
    #[arg(long = "owner", value_parser = owner, value_name = "OWNER")]
    owners: Vec<FlowOwner>,
}

#[derive(Debug)]
struct Applied {
    file: String,
    name: String,
    id: String,
    result: &'static str,
    version: u32,
    status: FlowStatus,
}

/// Makes flow names unique, which Tidemill requires and OIH does not. Documents of one call with the same name but
/// different content are different flows, so the later ones get a number. Repeated calls assign the same names.
fn number_duplicate_names(files: &mut [FlowFile]) -> Vec<String> {
    let mut seen: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut notes = Vec::new();
    for file in files {
        let at = file.name.clone();
        file.documents.retain_mut(|document| {
            let Some(name) = document.name.clone() else {
                return true;
            };
            let content = canonical_json(document);
            let same_name = seen.entry(name.clone()).or_default();
            if same_name.contains(&content) {
                notes.push(format!("{at}: {name}: the same flow again; applied once"));
                return false;
            }
            same_name.push(content);
            if same_name.len() > 1 {
                let numbered = format!("{name} ({})", same_name.len());
                notes.push(format!(
                    "{at}: another flow is named {name:?} too; this one is applied as {numbered:?}"
                ));
                document.name = Some(numbered);
                file.text = None;
            }
            true
        });
    }
    notes
}

impl Apply {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut files = Vec::new();
        let mut errors = Vec::new();
        for name in &self.files {
            let file = read(name)?;
            if file.resources > 0 {
                let message = format!(
                    "{name} does not only contain flows, but also resources, such as connections"
                );
                let hint = format!(
                    "`tidemill apply -f {}` applies all of them",
                    shell_word(name)
                );
                return Err(Failure::failed("NOT_A_FLOW", message).hint(hint));
            }
            errors.extend(file.errors.iter().cloned());
            for warning in &file.warnings {
                context.output.note(format!(
                    "warning: {name}: {}: {} ({})",
                    warning.pointer, warning.message, warning.code
                ));
            }
            files.push(file);
        }
        if !errors.is_empty() {
            return Err(Failure::invalid(
                "INVALID_FLOW",
                "nothing was applied, because not all flows are valid",
                errors,
            ));
        }
        for note in number_duplicate_names(&mut files) {
            context.output.note(note);
        }
        let client = context.client().await?;
        let mut applied = Vec::new();
        let mut failed = Vec::new();
        for file in &files {
            for document in &file.documents {
                let mut done = Applied {
                    file: file.name.clone(),
                    name: document.name.clone().unwrap_or_default(),
                    id: String::new(),
                    result: "failed",
                    version: 0,
                    status: FlowStatus::Unspecified,
                };
                let text = file.text.clone();
                let text = text.unwrap_or_else(|| canonical_json(document));
                let result = self.apply(&client, context, text, &mut done).await;
                if let Err(failure) = result {
                    let name = if done.name.is_empty() {
                        "(no name)"
                    } else {
                        &done.name
                    };
                    // Without a server or a valid token, the remaining flows would fail in the same way.
                    if matches!(failure.exit(), Exit::Unreachable | Exit::NotSignedIn) {
                        // The draft may have changed before a later request failed.
                        applied.push(done);
                        if applied.iter().any(|flow| !flow.id.is_empty()) {
                            // A closed pipe must not hide the failure.
                            let _ = context.output.either(|| json(&applied), || table(&applied));
                        }
                        return Err(failure);
                    }
                    failed.push((format!("{}: {name}", file.name), failure));
                }
                applied.push(done);
            }
        }
        context
            .output
            .either(|| json(&applied), || table(&applied))?;
        if failed.len() > 1 {
            let message = format!("{} of {} flows failed", failed.len(), applied.len());
            return Err(Failure::several(message, failed));
        }
        let Some((name, failure)) = failed.pop() else {
            return Ok(());
        };
        let message = failure.message();
        context.output.note(format!("{name}: {message}"));
        Err(failure)
    }

    async fn apply(
        &self,
        client: &Client,
        context: &Context,
        document: String,
        done: &mut Applied,
    ) -> Result<(), Failure> {
        let request = ApplyFlowRequest {
            document,
            owners: self.owners.clone(),
            ..ApplyFlowRequest::default()
        };
        let answer = client.send(request).await?;
        let flow = answer.flow.unwrap_or_default();
        // Somebody may have created the flow first, to hide it from the operators and their alerts.
        let is_private = flow.owners.iter().all(|one| one.r#type != "tenant");
        if self.start && is_private && self.owners.is_empty() {
            context.output.note(printable(&format!(
                "{}: the flow is private, so only {} and their alerts see it",
                flow.name,
                owners(&flow.owners).join(", ")
            )));
        }
        done.status = flow.status();
        done.version = flow.latest_version;
        done.name = flow.name;
        done.id = flow.id;
        done.result = match (answer.created, answer.changed) {
            (true, _) => "created",
            (false, true) => "changed",
            (false, false) => "unchanged",
        };
        if self.publish {
            let request = PublishFlowRequest {
                flow: done.id.clone(),
                expected_revision: flow.draft_revision,
                ..PublishFlowRequest::default()
            };
            let answer = client.send(request).await?;
            done.version = answer.version.unwrap_or_default().version;
        }
        if self.start {
            let request = StartFlowRequest {
                flow: context.flow_name(&done.id),
                // Another version may be active. The new one replaces it without a gap.
                version: done.version,
                without_workers: self.without_workers,
                ..StartFlowRequest::default()
            };
            let flow = match client.send(request).await {
                Err(error) if error.code == TAKEN_BACK => {
                    context.output.note(printable(&format!(
                        "{}: skipped: {}",
                        done.name, error.message
                    )));
                    let request = GetFlowRequest {
                        flow: context.flow_name(&done.id),
                    };
                    let flow = client.send(request).await?.flow.unwrap_or_default();
                    (done.status, done.version) = (flow.status(), flow.active_version);
                    return Ok(());
                }
                answer => answer?.flow.unwrap_or_default(),
            };
            done.status = flow.status();
            if done.status != FlowStatus::Active {
                return Err(super::start::not_started(&flow));
            }
            if !flow.environment.is_empty() {
                (done.name, done.id) = (flow.name, flow.id);
            }
        }
        Ok(())
    }
}

fn json(applied: &[Applied]) -> Value {
    applied
        .iter()
        .map(|done| {
            json!({
                "file": done.file,
                "name": done.name,
                "id": done.id,
                "result": done.result,
                "version": done.version,
                "status": flow_status(done.status).0,
            })
        })
        .collect()
}

fn table(applied: &[Applied]) -> Table {
    let header = ["NAME", "ID", "DRAFT", "VERSION", "STATUS"];
    let mut table = Table::new(&header, "No flows in these files.");
    for done in applied {
        let version = if done.version == 0 {
            "-".to_owned()
        } else {
            done.version.to_string()
        };
        table.row(vec![
            done.name.as_str().into(),
            done.id.as_str().into(),
            done.result.into(),
            version.into(),
            cell(flow_status(done.status)),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(names: &[(&str, &str)]) -> FlowFile {
        let documents = names
            .iter()
            .map(|(name, function)| {
                let text = format!(
                    "name: {name}\ngraph: {{nodes: [{{id: a, componentId: w, function: {function}}}], edges: []}}"
                );
                tidemill_flow::parse(&text).expect("valid").remove(0)
            })
            .collect();
        FlowFile {
            name: "f.yaml".into(),
            documents,
            text: None,
            errors: Vec::new(),
            warnings: Vec::new(),
            resources: 0,
        }
    }

    #[test]
    fn flows_with_the_same_name_get_numbers() {
        let mut files = [
            file(&[("a", "f"), ("a", "f"), ("b", "f")]),
            file(&[("a", "g"), ("a", "h"), ("a", "g")]),
        ];
        let notes = number_duplicate_names(&mut files);
        let names: Vec<&str> = files
            .iter()
            .flat_map(|file| &file.documents)
            .filter_map(|document| document.name.as_deref())
            .collect();
        assert_eq!(names, ["a", "b", "a (2)", "a (3)"]);
        assert_eq!(notes.len(), 4, "{notes:?}");
    }
}
