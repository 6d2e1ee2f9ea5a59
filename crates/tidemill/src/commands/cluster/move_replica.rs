//! `tidemill cluster move`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::MoveReplicaRequest;

use super::moves;
use crate::{context::Context, failure::Failure};

/// Move the replica of a partition from one node to another, while the partition works.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill cluster move 7 --from 3 --to 4      node 4 gets a copy, and then node 3 deletes its own
  tidemill cluster move 7 --from 4 --to 3      cancel that move

Before the first move, run `tidemill cluster replicas`. `tidemill cluster status` then shows the
nodes of each partition. To change only the leader, use `tidemill cluster transfer`.

The command waits for the move, for one hour unless you set --timeout. The move goes on if you
end it.")]
pub struct Move {
    /// Number of the partition. The catalog, 0, stays on all nodes.
    partition: u32,
    /// Id of the node that loses its replica. The node may be down.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    from: u64,
    /// Id of the node that gets the replica.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    /// Return as soon as the move is planned.
    #[arg(long)]
    no_wait: bool,
}

impl Move {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self {
            partition,
            from,
            to,
            no_wait,
        } = self;
        let request = MoveReplicaRequest {
            partition,
            from,
            to,
        };
        let plan_version = context.send(request).await?.plan_version;
        if !no_wait {
            let status = moves::wait(context, plan_version, |seen| seen.id == partition).await?;
            let seen = status.partitions.iter().find(|seen| seen.id == partition);
            if !seen.is_some_and(|seen| seen.nodes.contains(&to) && !seen.nodes.contains(&from)) {
                let text = format!(
                    "another command has cancelled or changed the move of partition {partition}"
                );
                return Err(Failure::failed("PLAN_CHANGED", text));
            }
        }
        // This names the result, because nothing has moved if the replicas were already there.
        let verb = if no_wait { "will be" } else { "is" };
        context.output.answer(
            json!({
                "partition": partition,
                "from": from,
                "to": to,
                "plan_version": plan_version,
                "moved": !no_wait,
            }),
            format!("partition {partition} {verb} on node {to}, and not on node {from}"),
        )
    }
}
