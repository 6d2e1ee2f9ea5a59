//! `tidemill flow trigger`

mod dry_run;
pub mod request_file;

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{Message, StartExecutionRequest};

use self::dry_run::DryRun;
use super::RequestId;
use crate::{
    commands::execution::show_started, context::Context, failure::Failure, input::read_json,
};

/// Start an active flow manually, or preview how it would handle a webhook request.
///
/// If the flow has a schedule, this adds a manual occurrence to `schedule ledger`. The regular occurrences do not
/// change.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow trigger orders --now
  tidemill flow trigger orders --data '{\"customer\": 7}'
  tidemill flow trigger --dry-run --request request.http
  tidemill flow trigger orders --dry-run --path /new --header 'content-type: text/csv' --body new.csv
  tidemill flow trigger --dry-run --request request.http --scheme github --secret-env SECRET

REQUEST is an HTTP request as text: request line, headers, an empty line, body. A dry run starts
nothing. Without a flow it needs no server and shows the message. With a flow it also shows how the
server would respond, and the result of the signature check.")]
pub struct Trigger {
    /// Id or name of the flow.
    #[arg(required_unless_present = "dry_run")]
    flow: Option<String>,
    /// Start the flow now. This is the default.
    #[arg(long, conflicts_with = "DryRun")]
    now: bool,
    /// Data of the first message: JSON, @FILE, or - for stdin.
    #[arg(
        long,
        default_value = "{}",
        value_name = "JSON|@FILE|-",
        conflicts_with = "DryRun"
    )]
    data: String,
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    request: RequestId,
}

impl Trigger {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.dry_run.dry_run {
            return self.dry_run.run(self.flow.as_deref(), context).await;
        }
        let metadata = json!({"source": {"name": "cli", "type": "manual"}});
        let request = StartExecutionRequest {
            flow: self.flow.unwrap_or_default(),
            message: Some(Message {
                data: read_json(&self.data)?.into(),
                metadata: metadata.to_string().into(),
                ..Message::default()
            }),
            request_id: self.request.request_id,
            by_hand: true,
            ..StartExecutionRequest::default()
        };
        show_started(context, context.send(request).await?)
    }
}
