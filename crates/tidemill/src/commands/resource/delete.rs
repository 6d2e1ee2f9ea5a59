//! `tidemill delete`

use clap::Args;
use serde_json::json;
use tidemill_sdk::{
    ErrorKind,
    api::{DeleteFlowRequest, DeleteResourceRequest},
};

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
        context.output.answer(
            json!({ "kind": kind, "name": name, "deleted": deleted }),
            format!("{}: {result}", printable(&name)),
        )
    }
}
