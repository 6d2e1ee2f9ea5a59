//! `tidemill cluster remove`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::RemoveMemberRequest;

use super::moves;
use crate::{context::Context, failure::Failure};

/// Remove a node from every partition, for good. Rejected if the remaining nodes would have no majority.
#[derive(Args, Debug)]
#[command(after_help = "\
If you have set a number of replicas, those of the node first move to other nodes. The command
waits for that, for one hour unless you set --timeout. If it ends earlier, repeat it.")]
pub struct Remove {
    /// Id of the node. It cannot be used again.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
}

impl Remove {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        moves::change_member(context, self.id, RemoveMemberRequest { id: self.id }).await?;
        context.output.answer(
            json!({ "id": self.id, "removed": true }),
            format!("node {}: removed", self.id),
        )
    }
}
