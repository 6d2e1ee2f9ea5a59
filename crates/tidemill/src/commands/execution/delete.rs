//! `tidemill execution delete`

use clap::Args;
use serde_json::json;
use tidemill_proto::convert::timestamp;
use tidemill_sdk::api::DeleteExecutionsRequest;
use tidemill_types::Timestamp;

use super::{filter::since, redrive::counted};
use crate::{commands::flow::RequestId, context::Context, failure::Failure, table::printable};

/// Delete finished executions before their retention ends. The journal keeps its records.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution delete exe_01k… exe_01m…          these executions
  tidemill execution delete --flow orders --before 1d  those of this flow that started more than a day ago

Executions that still run stay. The server remembers the request ids of deleted executions for 24 hours after their start: a
caller that repeats its start does not run it again. You can repeat an interrupted command. That also deletes
what has finished since, even with the same --request-id, so give --before a fixed moment.")]
pub struct Delete {
    /// The executions' ids (`exe_…`).
    #[arg(required_unless_present = "flow", conflicts_with = "flow")]
    executions: Vec<String>,
    /// Delete all finished executions of this flow, by id or name.
    #[arg(long, value_name = "FLOW")]
    flow: Option<String>,
    /// Only executions that started longer ago than this, such as 90m, or before a moment such as 2027-03-27T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = since, requires = "flow", conflicts_with = "executions")]
    before: Option<Timestamp>,
    #[command(flatten)]
    request: RequestId,
}

impl Delete {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let request_id = self.request.request_id;
        let mut requests: Vec<DeleteExecutionsRequest> = self
            .executions
            .into_iter()
            .map(|execution_id| DeleteExecutionsRequest {
                execution_id,
                request_id: request_id.clone(),
                ..DeleteExecutionsRequest::default()
            })
            .collect();
        let mut subject = String::new();
        if let Some(flow) = self.flow {
            subject = format!("{}: ", printable(&context.flow_as_sent(&flow)));
            requests.push(DeleteExecutionsRequest {
                flow,
                started_before: self.before.map(timestamp),
                request_id,
                ..DeleteExecutionsRequest::default()
            });
        }
        let client = context.client().await?;
        let (mut deleted, mut running) = (0, 0);
        for mut request in requests {
            loop {
                let answer = client.send(request.clone()).await.map_err(|error| {
                    let done = counted(deleted, "execution");
                    Failure::from(error).hint(format!(
                        "{done} deleted so far; repeat the command to continue"
                    ))
                })?;
                deleted += u64::from(answer.deleted);
                running += u64::from(answer.running);
                if answer.next_token.is_empty() {
                    break;
                }
                request.token = answer.next_token;
            }
        }
        let stay = match running {
            0 => String::new(),
            running => format!(
                "; {} still running: cancel first what you want to delete",
                counted(running, "execution")
            ),
        };
        let text = format!("{subject}{} deleted{stay}", counted(deleted, "execution"));
        let value = json!({ "deleted": deleted, "running": running });
        context.output.answer(value, text)
    }
}
