//! `tidemill flow list`

use clap::{Args, ValueEnum};
use tidemill_sdk::{
    Pages,
    api::{Flow, FlowStatus, ListFlowsRequest},
};

use crate::{
    context::Context,
    failure::Failure,
    table::Table,
    views::{self, cell, flow_status, short_time},
};

/// List flows by name.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow list --status active
  tidemill flow list --hidden                  private flows of others; needs the permission access.write
  tidemill flow list --output json | jq -r '.[].id'")]
pub struct List {
    /// Only flows with this status.
    #[arg(long, value_enum)]
    status: Option<Status>,
    /// Only flows whose name contains this text; ignores case.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    name_contains: String,
    /// List the private flows of others instead. You can take them over with `tidemill flow owners`.
    #[arg(long)]
    hidden: bool,
    /// Maximum number of flows to list; 0 lists all.
    #[arg(long, default_value_t = 1000, value_name = "COUNT")]
    limit: usize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Status {
    Inactive,
    Starting,
    Active,
    Stopping,
}

impl From<Status> for FlowStatus {
    fn from(status: Status) -> Self {
        match status {
            Status::Inactive => Self::Inactive,
            Status::Starting => Self::Starting,
            Status::Active => Self::Active,
            Status::Stopping => Self::Stopping,
        }
    }
}

impl List {
    /// Lists all flows that the caller sees.
    pub const fn all() -> Self {
        Self {
            status: None,
            name_contains: String::new(),
            hidden: false,
            limit: 0,
        }
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let status = self
            .status
            .map_or(FlowStatus::Unspecified, FlowStatus::from);
        let mut flows = Pages::new(self.limit);
        while let Some(page) = flows.next_page() {
            let request = ListFlowsRequest {
                page: Some(page),
                status: status as i32,
                name_contains: self.name_contains.clone(),
                with_documents: false,
                hidden: self.hidden,
                environment: String::new(),
            };
            let answer = client.send(request).await?;
            flows.add(answer.flows, answer.next_token);
        }
        context.output.either(
            || flows.entries.iter().map(views::flow).collect(),
            || table(&flows.entries),
        )?;
        if flows.has_more() {
            context
                .output
                .note("There are more flows: --limit 0 lists all.");
        }
        Ok(())
    }
}

pub fn table(flows: &[Flow]) -> Table {
    let header = [
        "NAME", "ID", "STATUS", "VERSION", "OWNERS", "UPDATED", "REASON",
    ];
    let mut table = Table::new(&header, "No flows.");
    for flow in flows {
        let version = match (flow.active_version, flow.latest_version) {
            (0, 0) => "draft".to_owned(),
            (0, latest) => latest.to_string(),
            (active, latest) if active == latest => latest.to_string(),
            (active, latest) => format!("{active} (newest {latest})"),
        };
        table.row(vec![
            flow.name.as_str().into(),
            flow.id.as_str().into(),
            cell(flow_status(flow.status())),
            version.into(),
            views::owners(&flow.owners).join(", ").into(),
            short_time(flow.updated_at.as_ref()).into(),
            flow.status_reason.as_str().into(),
        ]);
    }
    table
}
