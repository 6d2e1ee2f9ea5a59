//! `tidemill journal …`

use clap::Subcommand;

use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, GetHeadsResponse, Head},
};

use crate::{context::Context, failure::Failure, views::short_time};

mod export;
mod tail;
mod verify;

/// Returns where the journals end, and warns of those that may be incomplete. That is no error: the last replica of a partition
/// is still worth reading.
async fn heads(
    context: &Context,
    client: &Client,
    request: GetHeadsRequest,
) -> Result<GetHeadsResponse, Failure> {
    let answer = client.send(request).await?;
    for partition in &answer.leaderless {
        context.output.note(format!(
            "Warning: node {} knows no leader of partition {partition}, so its newest records may be missing.",
            answer.node_id
        ));
    }
    for partition in answer
        .behind
        .iter()
        .filter(|id| !answer.leaderless.contains(id))
    {
        context.output.note(format!(
            "Warning: node {} is still catching up in partition {partition}, so its newest records are missing.",
            answer.node_id
        ));
    }
    Ok(answer)
}

/// Says which records of a partition the nodes have removed, and where they are. Returns `None` if the nodes have all.
fn removed(head: &Head) -> Option<String> {
    let cut = head.cut.as_ref().filter(|cut| cut.removed_seq > 0)?;
    let archive = match (cut.archived_seq, cut.archive.as_str()) {
        (0, _) => "no archive has them".to_owned(),
        (_, "") => "the operators of the cluster have them in an archive".to_owned(),
        (_, place) => format!("look for them in {place}"),
    };
    Some(format!(
        "the nodes no longer have the records 1 to {} of partition {}, written before {}: {archive}",
        cut.removed_seq,
        head.partition,
        short_time(cut.removed_at.as_ref())
    ))
}

#[derive(Debug, Subcommand)]
pub enum Journal {
    Tail(tail::Tail),
    Export(export::Export),
    Verify(verify::Verify),
}

impl Journal {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Tail(command) => command.run(context).await,
            Self::Export(command) => command.run(context).await,
            Self::Verify(command) => command.run(context).await,
        }
    }
}
