//! `tidemill delete`

use clap::Args;
use serde_json::json;
use tidemill_sdk::{
    Client, ErrorKind, Pages,
    api::{
        DeleteFlowRequest, DeleteResourceRequest, ListFlowsRequest, ListResourcesRequest, Resource,
    },
};
use tidemill_types::{scope::account_name, text::shell_word};

use super::{FLOW, kind};
use crate::{
    commands::flow::{
        RequestId,
        delete::{name_to_delete, not_deleted},
    },
    context::Context,
    failure::Failure,
    table::printable,
};

/// The end of the warning about an alert whose account was deleted.
const SILENT: &str = "no longer reaches private flows, and tells nobody if its `start` flow is private. An owner must apply it again.";

/// Delete an inactive flow, or a resource that no other one uses. An account is deleted with its tokens.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill delete token ci        revokes the token
  tidemill delete role deployer")]
pub struct Delete {
    /// The kind of resource.
    #[arg(value_parser = kind())]
    kind: String,
    /// Name of the resource.
    name: String,
    #[command(flatten)]
    request: RequestId,
}

impl Delete {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self {
            kind,
            name,
            request,
        } = self;
        let name = if kind == FLOW {
            name_to_delete(&name, context)?
        } else {
            context.resource_name(&kind, name)
        };
        let request_id = request.request_id;
        let client = context.client().await?;
        let deleted = if kind == FLOW {
            let flow = name.clone();
            match client.send(DeleteFlowRequest { flow, request_id }).await {
                Ok(_) => true,
                Err(error) if matches!(error.kind, ErrorKind::NotFound) => false,
                Err(error) => return Err(not_deleted(error, &name)),
            }
        } else {
            let request = DeleteResourceRequest {
                kind: kind.clone(),
                name: name.clone(),
                request_id,
                expected_revision: 0,
            };
            client.send(request).await?.changed
        };
        let result = if deleted { "deleted" } else { "did not exist" };
        let mut value = json!({ "kind": kind, "name": name, "deleted": deleted });
        let mut notes = Vec::new();
        if let Some(account) = account_name(&kind, &name).filter(|_| deleted) {
            let alerts = alerts_of(&client, |alert| alert.updated_by == account).await;
            notes.extend(match &alerts {
                Ok(alerts) => alerts
                    .iter()
                    .map(|alert| format!("Warning: the alert {alert} {SILENT}"))
                    .collect(),
                Err(_) => vec![format!(
                    "Each alert that this account has changed last {SILENT}"
                )],
            });
            value["alerts_of_account"] = json!(alerts.ok());
            // The account is gone, so a failure of this search must not fail the command.
            match flows_without_owner(&client).await {
                Ok(flows) => {
                    notes.extend(flows.iter().map(|flow| {
                        format!(
                            "Warning: a private flow has no owner, so other flows cannot call it. Take it over: tidemill flow \
                             owners {} --add user:NAME",
                            shell_word(flow)
                        )
                    }));
                    value["flows_without_owner"] = flows.into();
                }
                Err(failure) => notes.push(format!(
                    "Private flows may have lost their last owner. `tidemill flow list --hidden` shows them, but has failed: {}",
                    failure.message()
                )),
            }
        }
        let text = format!("{}: {result}", printable(&name));
        context.output.answer(value, text)?;
        for note in notes {
            context.output.note(printable(&note));
        }
        Ok(())
    }
}

/// Returns the names of the alerts that match.
pub async fn alerts_of(
    client: &Client,
    matches: impl Fn(&Resource) -> bool,
) -> Result<Vec<String>, Failure> {
    let mut names = Pages::new(0);
    while let Some(page) = names.next_page() {
        let (kind, page) = ("alert".to_owned(), Some(page));
        let mut answer = client.send(ListResourcesRequest { kind, page }).await?;
        answer.resources.retain(&matches);
        let found = answer.resources.into_iter().map(|alert| alert.name);
        names.add(found.collect(), answer.next_token);
    }
    Ok(names.entries)
}

/// Returns the names of the private flows whose owners are all deleted.
async fn flows_without_owner(client: &Client) -> Result<Vec<String>, Failure> {
    let mut names = Pages::new(0);
    while let Some(page) = names.next_page() {
        let request = ListFlowsRequest {
            page: Some(page),
            hidden: true,
            ..ListFlowsRequest::default()
        };
        let mut answer = client.send(request).await?;
        answer.flows.retain(|flow| flow.owners.is_empty());
        let found = answer.flows.into_iter().map(|flow| flow.name);
        names.add(found.collect(), answer.next_token);
    }
    Ok(names.entries)
}
