//! `tidemill backup list`

use clap::Args;
use serde_json::{Value, json};
use tidemill_backup::Found;

use super::{Location, size};
use crate::{
    context::Context,
    failure::Failure,
    table::{Cell, Style, Table},
};

/// List the complete backups in a folder or a bucket, newest first. Needs no server.
#[derive(Args, Debug)]
pub struct List {
    #[command(flatten)]
    location: Location,
}

impl List {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let found = self.location.open()?.list_checked().await?;
        context.output.either(
            || found.iter().map(value).collect(),
            || {
                let header = ["BACKUP", "CLUSTER", "PARTITIONS", "SIZE", "NEW", "ORIGIN"];
                let mut table = Table::new(&header, "No complete backups.");
                for found in &found {
                    table.row(cells(found));
                }
                table
            },
        )
    }
}

fn value(found: &Found) -> Value {
    match &found.backup {
        Ok(backup) => json!({
            "backup": backup.name,
            "cluster": backup.cluster,
            "origin": backup.origin,
            "taken_at": backup.taken_at.to_string(),
            "version": backup.version,
            "partitions": backup.partition_count(),
            "bytes": backup.bytes(),
            "new_bytes": backup.uploaded_bytes,
        }),
        Err(error) => json!({ "backup": found.name, "error": error.to_string() }),
    }
}

fn cells(found: &Found) -> Vec<Cell> {
    match &found.backup {
        Ok(backup) => vec![
            backup.name.as_str().into(),
            backup.cluster.as_str().into(),
            backup.partition_count().to_string().into(),
            size(backup.bytes()).into(),
            size(backup.uploaded_bytes).into(),
            backup.origin.as_deref().unwrap_or_default().into(),
        ],
        Err(error) => {
            let error = Cell::styled(error.to_string(), Style::Red);
            let name = found.name.as_str().into();
            vec![name, error, "".into(), "".into(), "".into(), "".into()]
        }
    }
}
