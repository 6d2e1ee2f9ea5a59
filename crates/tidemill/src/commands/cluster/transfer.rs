//! `tidemill cluster transfer`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{GetStatusRequest, TransferLeadershipRequest};

use crate::{context::Context, failure::Failure};

/// Move the leadership of all partitions, or of one, to a node.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill cluster transfer --to 2                  before maintenance of the other nodes
  tidemill cluster transfer --to 2 --partition 1

A node can lead only the partitions of which it has a replica.")]
pub struct Transfer {
    /// Id of the new leader.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    /// Only this partition; 0 is the catalog.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<u32>,
}

impl Transfer {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        client
            .send(TransferLeadershipRequest {
                partition: self.partition,
                to: self.to,
            })
            .await?;
        let what = match self.partition {
            Some(partition) => format!("partition {partition}"),
            None => match client.send(GetStatusRequest {}).await {
                Ok(status) if status.replicas == 0 => "all partitions".to_owned(),
                _ => format!("all partitions of node {}", self.to),
            },
        };
        context.output.answer(
            json!({ "to": self.to, "partition": self.partition, "transferred": true }),
            format!("{what}: led by node {}", self.to),
        )
    }
}
