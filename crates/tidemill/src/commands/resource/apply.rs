//! `tidemill apply`

use clap::Args;
use serde_json::json;
use tidemill_flow::canonical_json;
use tidemill_sdk::{
    Client,
    api::{
        ApplyFlowRequest, ApplyResourceRequest, GetFlowRequest, GetResourceRequest, Resource,
        resource::Spec,
    },
};

use super::{
    documents::{Document, read_for},
    starting::{Revisions, Starting},
};
use crate::{
    commands::deploy::together,
    context::Context,
    failure::{Exit, Failure},
    table::printable,
};

/// Create or change everything in files, such as connections, roles, accounts and the drafts of flows.
///
/// Applies nothing unless all documents are valid. What others need comes first, whatever the order in the files is.
/// Resources that are missing in the files stay as they are. With --environment, connections and settings of code belong to
/// that environment, and those of others are left out.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill apply -f things.yaml            one file, also with several documents
  tidemill apply -f setup/                 all .yaml, .yml and .json files in a folder
  tidemill apply -f . --start --environment staging --prune shop        in a pipeline
  tidemill describe role deployer | sed s/deployer/tester/ | tidemill apply -f -")]
pub struct Apply {
    /// Files or folders; `-` reads stdin.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE")]
    files: Vec<String>,
    #[command(flatten)]
    starting: Starting,
}

impl Apply {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let documents = read_for(context, &self.files, self.starting.prune.is_some())?;
        self.starting.check(&documents)?;
        let client = context.client().await?;
        require_environment(&client, context, &documents).await?;
        let (mut failed, mut revisions) = (Vec::new(), Revisions::new());
        for document in &documents {
            let mut notes = document.warnings();
            let result = match apply(&client, document, &mut notes, &mut revisions).await {
                Ok((true, _)) => "created",
                Ok((false, true)) => "changed",
                Ok((false, false)) => "unchanged",
                // Without a server or a valid token, the remaining documents would fail in the same way.
                Err(failure) if matches!(failure.exit(), Exit::Unreachable | Exit::NotSignedIn) => {
                    return Err(failure);
                }
                Err(failure) => {
                    failed.push((document.name().to_owned(), failure));
                    "failed"
                }
            };
            let (kind, name) = (document.kind(), document.name());
            if context.output.is_json() {
                let mut line = json!({ "kind": kind, "name": name, "result": result });
                if !notes.is_empty() {
                    line["notes"] = json!(notes);
                }
                context.output.stream(&line)?;
            } else {
                let line = format!("{}: {result}", printable(name));
                context.output.line(line)?;
                for note in &notes {
                    context.output.note(printable(note));
                }
            }
        }
        warn_of_missing_flows(&client, context, &documents).await;
        if failed.len() > 1 {
            let message = format!("{} of {} documents failed", failed.len(), documents.len());
            return Err(together(message, failed));
        }
        match failed.pop() {
            Some((_, only)) => Err(only),
            None if self.starting.start => {
                self.starting
                    .run(&client, context, &documents, revisions)
                    .await
            }
            None => Ok(()),
        }
    }
}

/// Warns of alerts whose flow does not exist: they would tell nobody. It is no error, because the flow may come later.
async fn warn_of_missing_flows(client: &Client, context: &Context, documents: &[Document]) {
    for document in documents {
        if let Document::Resource(Resource {
            name,
            spec: Some(Spec::Alert(alert)),
            ..
        }) = document
            && let Err(error) = client
                .send(GetFlowRequest {
                    flow: alert.start.clone(),
                })
                .await
        {
            let warning = format!(
                "warning: the alert {name} tells nobody until the flow {} is active: {error}",
                alert.start
            );
            context.output.note(printable(&warning));
        }
    }
}

/// Fails if neither the server nor the documents have the chosen environment. Its name would become part of plain names.
pub(super) async fn require_environment(
    client: &Client,
    context: &Context,
    documents: &[Document],
) -> Result<(), Failure> {
    let (kind, name) = ("environment", &context.environment);
    let is_applied = |one: &Document| one.kind() == kind && one.name() == name;
    if !name.is_empty() && !documents.iter().any(is_applied) {
        let (kind, name) = (kind.to_owned(), name.clone());
        client.send(GetResourceRequest { kind, name }).await?;
    }
    Ok(())
}

/// Returns whether the document was created, and whether it was changed. Adds what else the server says to `notes`, and the
/// id of a flow with the revision of its draft to `revisions`.
async fn apply(
    client: &Client,
    document: &Document,
    notes: &mut Vec<String>,
    revisions: &mut Revisions,
) -> Result<(bool, bool), Failure> {
    match document {
        Document::Resource(resource) => {
            let request = ApplyResourceRequest {
                resource: Some(resource.clone()),
                ..ApplyResourceRequest::default()
            };
            let answer = client.send(request).await?;
            *notes = answer.notes;
            Ok((answer.created, answer.changed))
        }
        Document::Flow(flow) => {
            let request = ApplyFlowRequest {
                document: canonical_json(flow),
                ..ApplyFlowRequest::default()
            };
            let answer = client.send(request).await?;
            let stored = answer.flow.unwrap_or_default();
            revisions.insert(
                document.name().to_owned(),
                (stored.id, stored.draft_revision),
            );
            Ok((answer.created, answer.changed))
        }
    }
}
