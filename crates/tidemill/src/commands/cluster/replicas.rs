//! `tidemill cluster replicas`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::SetReplicasRequest;

use super::moves;
use crate::{context::Context, failure::Failure};

/// Set how many nodes store each partition, and spread the replicas evenly over all nodes.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill cluster replicas 3      each partition survives the loss of one of its nodes
  tidemill cluster replicas 5      each partition survives the loss of two

Until you run this command, each node stores each partition. Run it again after you have added
nodes, so that they get their share. All nodes must answer. The cluster works while replicas
move.

The command waits for the moves, for one hour unless you set --timeout. They go on if you end it.
docs/scaling.md explains more.")]
pub struct Replicas {
    /// Number of replicas of each partition: at least 3, and at most the number of nodes.
    #[arg(value_name = "NUMBER")]
    replicas: u32,
    /// Return as soon as the moves are planned.
    #[arg(long)]
    no_wait: bool,
}

impl Replicas {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { replicas, no_wait } = self;
        let plan_version = context
            .send(SetReplicasRequest { replicas })
            .await?
            .plan_version;
        let text = if no_wait {
            format!(
                "each partition will have {replicas} replicas; `tidemill cluster status` shows the moves"
            )
        } else {
            let now = moves::wait(context, plan_version, |_| true).await?.replicas;
            if now != replicas {
                let text = format!("another command has set the number of replicas to {now}");
                return Err(Failure::failed("PLAN_CHANGED", text));
            }
            format!("each partition has {replicas} replicas")
        };
        context.output.answer(
            json!({ "replicas": replicas, "plan_version": plan_version, "moved": !no_wait }),
            text,
        )
    }
}
