//! `tidemill flow get`

use clap::Args;
use serde_json::Value;
use tidemill_sdk::api::{Flow, GetFlowRequest, GetFlowVersionRequest};

use super::start::reference;
use crate::{
    context::Context,
    failure::Failure,
    table::details,
    views::{self, cell, flow_status, short_time},
};

/// Show a flow: its status and its draft, or the document of a published version.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow get orders
  tidemill flow get orders --document > orders.json        save the draft for `flow apply`
  tidemill flow get orders --document --flow-version 3     show a published version")]
pub struct Get {
    /// Id or name of the flow.
    flow: String,
    /// Print only the document, as JSON.
    #[arg(long)]
    document: bool,
    /// Print this published version instead of the draft; 0 is the newest.
    #[arg(long, requires = "document", value_name = "NUMBER")]
    flow_version: Option<u32>,
}

impl Get {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let answer = client.send(GetFlowRequest { flow: self.flow }).await?;
        let flow = answer.flow.unwrap_or_default();
        if let Some(version) = self.flow_version {
            // Somebody could give the name to another flow with the same version numbers before the start.
            let id = reference(&flow);
            let request = GetFlowVersionRequest {
                flow: id.clone(),
                version,
            };
            let found = client.send(request).await?.version.unwrap_or_default();
            context.output.document(&document(&found.document)?)?;
            let version = found.version;
            context.output.note(format!(
                "To start exactly this version: tidemill flow start {id} --flow-version {version}"
            ));
            return Ok(());
        }
        if self.document {
            return context.output.document(&document(&flow.document)?);
        }
        if context.output.is_json() {
            return context.output.document(&views::flow(&flow));
        }
        let color = context.output.color;
        context.output.line(describe(&flow, color))?;
        context
            .output
            .json_text(format!("\n{:#}", document(&flow.document)?))
    }
}

fn document(text: &str) -> Result<Value, Failure> {
    serde_json::from_str(text).map_err(|error| {
        Failure::failed(
            "DOCUMENT",
            format!("the server's document is not JSON: {error}"),
        )
    })
}

fn number(number: u32) -> String {
    match number {
        0 => "none".to_owned(),
        number => number.to_string(),
    }
}

/// Returns the active version. While another one is starting, the previous one still runs.
fn active_version(flow: &Flow) -> String {
    match flow.previous_version {
        0 => number(flow.active_version),
        previous => format!("{previous}, {} is starting", flow.active_version),
    }
}

fn describe(flow: &Flow, color: bool) -> String {
    let labels: Vec<String> = flow
        .labels
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    details(
        &[
            ("id", flow.id.as_str().into()),
            ("name", flow.name.as_str().into()),
            ("description", flow.description.as_str().into()),
            ("labels", labels.join(", ").into()),
            ("owners", views::owners(&flow.owners).join(", ").into()),
            ("status", cell(flow_status(flow.status()))),
            ("reason", flow.status_reason.as_str().into()),
            ("draft", format!("revision {}", flow.draft_revision).into()),
            ("newest version", number(flow.latest_version).into()),
            ("active version", active_version(flow).into()),
            ("partition", flow.partition.to_string().into()),
            ("created", short_time(flow.created_at.as_ref()).into()),
            ("updated", short_time(flow.updated_at.as_ref()).into()),
        ],
        color,
    )
}
