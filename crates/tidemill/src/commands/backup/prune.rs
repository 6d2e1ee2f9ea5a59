//! `tidemill backup prune`

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use tidemill_node::clock;

use super::{Location, readable};
use crate::{context::Context, failure::Failure};

/// Delete old backups, for example because their disk is full. Needs no server.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill backup prune /mnt/backups --keep 7

Do not run it while a backup is made. Files of an interrupted backup are deleted after a day: until then,
the next backup can use them.")]
pub struct Prune {
    #[command(flatten)]
    location: Location,
    /// Number of backups to keep: the newest ones of each cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: u16,
}

impl Prune {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let backups = self.location.open()?;
        let all = readable(&backups).await?.into_iter();
        let clusters: BTreeSet<String> = all.map(|backup| backup.cluster).collect();
        let mut deleted = Vec::new();
        for cluster in clusters {
            let kept = self.keep.into();
            deleted.extend(backups.keep(&cluster, kept, clock::now()).await?);
        }
        let text = match deleted.as_slice() {
            [] => "No backup is old enough.".to_owned(),
            names => format!("deleted: {}", names.join(", ")),
        };
        context.output.answer(json!({ "deleted": deleted }), text)
    }
}
