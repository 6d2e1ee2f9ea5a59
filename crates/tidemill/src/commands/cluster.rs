//! `tidemill cluster …`

use clap::Subcommand;

use crate::{context::Context, failure::Failure};

mod add;
mod create;
mod move_replica;
mod moves;
mod plan;
mod remove;
mod replicas;
mod status;
mod transfer;

#[derive(Debug, Subcommand)]
pub enum Cluster {
    Create(create::Create),
    Status(status::Status),
    Add(add::Add),
    Remove(remove::Remove),
    Replicas(replicas::Replicas),
    Move(move_replica::Move),
    Transfer(transfer::Transfer),
}

impl Cluster {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Create(command) => command.run(context).await,
            Self::Status(command) => command.run(context).await,
            Self::Add(command) => command.run(context).await,
            Self::Remove(command) => command.run(context).await,
            Self::Replicas(command) => command.run(context).await,
            Self::Move(command) => command.run(context).await,
            Self::Transfer(command) => command.run(context).await,
        }
    }
}
