//! `tidemill get`, `describe`, `apply`, `diff` and `delete`: the same commands for flows and resources of all kinds.

use clap::builder::PossibleValuesParser;
use serde_json::json;
use tidemill_api::KINDS;
use tidemill_sdk::{
    Client, Pages,
    api::{DeleteResourceRequest, ListResourcesRequest, Resource},
};

use crate::{context::Context, failure::Failure};

pub mod apply;
mod connections;
pub mod delete;
pub mod describe;
pub mod diff;
pub mod documents;
pub mod get;
mod starting;

/// Flows have a service of their own, but the same commands.
const FLOW: &str = "flow";

/// Returns all resources of a kind.
pub async fn all(client: &Client, kind: &str) -> Result<Vec<Resource>, Failure> {
    let mut resources = Pages::new(0);
    while let Some(page) = resources.next_page() {
        let request = ListResourcesRequest {
            kind: kind.to_owned(),
            page: Some(page),
        };
        let answer = client.send(request).await?;
        resources.add(answer.resources, answer.next_token);
    }
    Ok(resources.entries)
}

/// Deletes a resource, for kinds with a command of their own.
pub async fn delete_one(context: &Context, kind: &str, name: String) -> Result<(), Failure> {
    let name = context.resource_name(kind, name);
    let request = DeleteResourceRequest {
        kind: kind.to_owned(),
        name: name.clone(),
        ..DeleteResourceRequest::default()
    };
    let changed = context.send(request).await?.changed;
    let outcome = if changed { "deleted" } else { "does not exist" };
    context.output.answer(
        json!({ "name": name, "changed": changed }),
        format!("{kind} {name}: {outcome}"),
    )
}

/// Accepts the names of all kinds, and `flow`.
fn kind() -> PossibleValuesParser {
    let kinds = KINDS.iter().map(|kind| kind.name);
    PossibleValuesParser::new(kinds.chain([FLOW]))
}
