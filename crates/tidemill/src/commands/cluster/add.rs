//! `tidemill cluster add`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{AddMemberRequest, GetStatusRequest, Member};

use super::moves;
use crate::{context::Context, failure::Failure};

/// Add a running node that sets `cluster.join` in its configuration. Returns when the node votes in all its partitions.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill cluster add 4 --peer 10.0.0.4:7470 --grpc 10.0.0.4:7450 --http 10.0.0.4:7480 --timeout 10m

If you have set a number of replicas, the node gets only the catalog and partitions that have
too few. Run `tidemill cluster replicas` again to give it its share.")]
pub struct Add {
    /// Id of the new node. No node of this cluster may ever have had it.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Address for the other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Address for clients and workers.
    #[arg(long, value_name = "HOST:PORT")]
    grpc: String,
    /// Address for health checks and metrics.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "HOST:PORT"
    )]
    http: String,
}

impl Add {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let member = Member {
            id: self.id,
            peer: self.peer,
            grpc: self.grpc,
            http: self.http,
            voter: true,
            ..Member::default()
        };
        let request = AddMemberRequest {
            member: Some(member),
        };
        moves::change_member(context, self.id, request).await?;
        context.output.answer(
            json!({ "id": self.id, "added": true }),
            format!("node {}: added", self.id),
        )?;
        // The node is added, so a failure here costs only the hint.
        if let Ok(status) = context.send(GetStatusRequest::default()).await
            && status.replicas > 0
        {
            context.output.note(format!(
                "After the last new node, run `tidemill cluster replicas {}` to give each its share of the partitions.",
                status.replicas
            ));
        }
        Ok(())
    }
}
