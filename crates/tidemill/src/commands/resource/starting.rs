//! The options with which `apply` also starts flows, and `diff` compares the files with what runs.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use tidemill_sdk::{
    Client,
    api::{DeployFlowRequest, Flow, PublishFlowRequest},
};
use tidemill_types::environment;

use super::documents::Document;
use crate::{
    commands::deploy::{Manner, all_flows, deploy_all, group_of, plain_name, prune},
    context::Context,
    failure::Failure,
};

/// Why `--prune` stops a flow.
pub const GONE: &str = "its file is gone";

/// The flow ids and the revisions of the drafts that `apply` has stored, by the names of their flows. Everybody who may write flows
/// can change a draft, or give the name of a new flow to another one, also with access to only one environment. So only these
/// revisions of these flows may be published and started.
pub type Revisions = BTreeMap<String, (String, u64)>;

#[derive(Args, Debug)]
pub struct Starting {
    /// Also publish the flows and start them, in the environment of --environment. Skips versions that were taken back.
    #[arg(long)]
    pub start: bool,
    /// Start versions even if they were taken back.
    #[arg(long, requires = "start")]
    pub force: bool,
    /// Start even if no worker serves a flow's components.
    #[arg(long, requires = "start")]
    without_workers: bool,
    /// Stop the flows that were started with the same GROUP before, and whose files are gone. Deletes nothing.
    #[arg(long, requires = "start", value_name = "GROUP", value_parser = group)]
    pub prune: Option<String>,
}

fn group(text: &str) -> Result<String, &'static str> {
    environment::is_name(text)
        .then(|| text.to_owned())
        .ok_or(environment::NAME_RULE)
}

impl Starting {
    /// Rejects `--prune` for files without flows: an empty checkout must not stop everything.
    pub fn check(&self, documents: &[Document]) -> Result<(), Failure> {
        if self.prune.is_some() && flows_in(documents).is_empty() {
            let message =
                "these files contain no flow, so --prune would stop all flows of the group";
            return Err(Failure::failed("NO_FLOWS", message)
                .hint("to stop the last flow, use `tidemill flow stop`"));
        }
        Ok(())
    }

    /// Publishes and starts the flows of these documents, which have just been applied. Then stops those whose files are gone.
    pub async fn run(
        &self,
        client: &Client,
        context: &Context,
        documents: &[Document],
        revisions: Revisions,
    ) -> Result<(), Failure> {
        let mut requests = Vec::new();
        let mut failed = Vec::new();
        for (name, (id, expected_revision)) in revisions {
            let flow = context.flow_name(&id);
            let publish = PublishFlowRequest {
                flow: flow.clone(),
                expected_revision,
                ..PublishFlowRequest::default()
            };
            match client.send(publish).await {
                Ok(published) => {
                    let request = DeployFlowRequest {
                        flow,
                        version: published.version.unwrap_or_default().version,
                        force: self.force,
                        without_workers: self.without_workers,
                        group: self.prune.clone().unwrap_or_default(),
                        ..DeployFlowRequest::default()
                    };
                    requests.push((context.flow_name(&name), request));
                }
                Err(error) => failed.push((name, error.into())),
            }
        }
        if !failed.is_empty() {
            return Err(Failure::several(
                "nothing was started, because not all flows can be published",
                failed,
            ));
        }
        let manner = Manner {
            is_dry_run: false,
            skips_taken_back: true,
        };
        deploy_all(client, context, requests, manner).await?;
        for flow in self.gone(client, documents).await? {
            prune(client, context, flow, false, GONE).await?;
        }
        Ok(())
    }

    /// Returns the running flows of the group that are missing in these documents.
    pub async fn gone(
        &self,
        client: &Client,
        documents: &[Document],
    ) -> Result<Vec<Flow>, Failure> {
        let Some(group) = &self.prune else {
            return Ok(Vec::new());
        };
        let present = flows_in(documents);
        let mut flows = all_flows(client, "").await?;
        flows.retain(|flow| {
            group_of(flow) == group
                && flow.active_version != 0
                && !present.contains(plain_name(flow))
        });
        Ok(flows)
    }
}

fn flows_in(documents: &[Document]) -> BTreeSet<&str> {
    let flows = documents
        .iter()
        .filter(|document| matches!(document, Document::Flow(_)));
    flows.map(Document::name).collect()
}
