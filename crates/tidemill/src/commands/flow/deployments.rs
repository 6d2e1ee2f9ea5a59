//! `tidemill flow deployments`

use clap::Args;
use serde_json::{Value, json};
use tidemill_sdk::api::{Deployment, Flow, GetFlowRequest};

use crate::{
    commands::deploy::{all_flows, plain_name},
    context::Context,
    failure::Failure,
    table::Table,
    views::{cell, flow_status, short_time, time},
};

/// Show which version runs in which environment, and which versions were taken back.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow deployments           all flows
  tidemill flow deployments orders")]
pub struct Deployments {
    /// Id or name of the flow; default: all.
    flow: Option<String>,
}

impl Deployments {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let flows = match self.flow {
            Some(flow) => Vec::from_iter(client.send(GetFlowRequest { flow }).await?.flow),
            None => all_flows(&client, "").await?,
        };
        let all = || {
            flows
                .iter()
                .flat_map(|flow| flow.deployments.iter().map(move |one| (flow, one)))
        };
        context
            .output
            .either(|| all().map(json).collect(), || table(all()))
    }
}

fn json((flow, deployment): (&Flow, &Deployment)) -> Value {
    let taken_back = deployment.taken_back.iter().map(|back| {
        json!({ "version": back.version, "by": back.by, "reason": back.reason, "at": time(back.at.as_ref()) })
    });
    json!({
        "flow": plain_name(flow),
        "environment": deployment.environment,
        "id": deployment.id,
        "status": flow_status(deployment.status()).0,
        "status_reason": deployment.status_reason,
        "version": deployment.version,
        "version_before": deployment.version_before,
        "taken_back": taken_back.collect::<Value>(),
        "group": deployment.group,
        "started_by": deployment.started_by,
        "updated_at": time(deployment.updated_at.as_ref()),
    })
}

fn table<'a>(all: impl Iterator<Item = (&'a Flow, &'a Deployment)>) -> Table {
    let header = [
        "FLOW",
        "ENVIRONMENT",
        "STATUS",
        "VERSION",
        "BEFORE",
        "CHANGED",
        "NOTE",
    ];
    let mut table = Table::new(&header, "No flows.");
    let number = |version: u32| {
        if version == 0 {
            "-".to_owned()
        } else {
            version.to_string()
        }
    };
    for (flow, deployment) in all {
        // Once a newer version runs, nobody wonders about the older ones.
        let taken_back = deployment
            .taken_back
            .iter()
            .filter(|back| back.version >= deployment.version);
        let notes = taken_back.map(|back| match back.reason.as_str() {
            "" => format!("{} was taken back by {}", back.version, back.by),
            reason => format!("{} was taken back by {}: {reason}", back.version, back.by),
        });
        let failure = Some(deployment.status_reason.clone()).filter(|reason| !reason.is_empty());
        table.row(vec![
            plain_name(flow).into(),
            deployment.environment.as_str().into(),
            cell(flow_status(deployment.status())),
            number(deployment.version).into(),
            number(deployment.version_before).into(),
            short_time(deployment.updated_at.as_ref()).into(),
            failure
                .into_iter()
                .chain(notes)
                .collect::<Vec<_>>()
                .join("; ")
                .into(),
        ]);
    }
    table
}
