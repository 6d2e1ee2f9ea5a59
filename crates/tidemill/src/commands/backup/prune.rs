//! `tidemill backup prune`

use clap::Args;
use serde_json::json;
use tidemill_node::clock;

use super::Location;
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
        let pruned = backups.keep(|_| true, self.keep.into(), clock::now());
        let deleted = pruned.await?.deleted;
        let text = match deleted.as_slice() {
            [] => "No backup is old enough.".to_owned(),
            names => format!("deleted: {}", names.join(", ")),
        };
        context.output.answer(json!({ "deleted": deleted }), text)
    }
}
