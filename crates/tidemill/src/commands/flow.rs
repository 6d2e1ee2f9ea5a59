//! `tidemill flow …`

use clap::{Args, Subcommand};

use crate::{context::Context, failure::Failure};

mod apply;
pub mod delete;
mod deployments;
mod get;
pub mod list;
pub mod owners;
mod place;
mod publish;
mod read;
pub mod start;
mod stop;
mod test;
mod trial;
pub mod trigger;
mod validate;
mod versions;

#[derive(Debug, Subcommand)]
pub enum Flow {
    Apply(apply::Apply),
    Validate(validate::Validate),
    Test(test::Test),
    List(list::List),
    Get(get::Get),
    Deployments(deployments::Deployments),
    Owners(owners::Owners),
    Versions(versions::Versions),
    Publish(publish::Publish),
    Start(start::Start),
    Stop(stop::Stop),
    Trigger(trigger::Trigger),
    Try(trial::Try),
    Place(place::Place),
    Delete(delete::Delete),
}

#[derive(Args, Debug)]
pub struct RequestId {
    /// Makes the command safe to repeat: the server acts only once per id.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "ID")]
    pub request_id: String,
}

impl Flow {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Apply(command) => command.run(context).await,
            Self::Validate(command) => command.run(context),
            Self::Test(command) => command.run(context).await,
            Self::List(command) => command.run(context).await,
            Self::Get(command) => command.run(context).await,
            Self::Deployments(command) => command.run(context).await,
            Self::Owners(command) => command.run(context).await,
            Self::Versions(command) => command.run(context).await,
            Self::Publish(command) => command.run(context).await,
            Self::Start(command) => command.run(context).await,
            Self::Stop(command) => command.run(context).await,
            Self::Trigger(command) => command.run(context).await,
            Self::Try(command) => command.run(context).await,
            Self::Place(command) => command.run(context).await,
            Self::Delete(command) => command.run(context).await,
        }
    }
}
