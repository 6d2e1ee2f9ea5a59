//! `tidemill flow try`

use clap::Args;
use tidemill_sdk::{
    ClientError, ErrorKind,
    api::{Message, StartExecutionResponse, StartTrialRequest},
};

use super::RequestId;
use crate::{
    commands::execution::{show_ended, show_started},
    context::Context,
    failure::Failure,
    input::read_json,
};

/// Run the draft of a flow once, without publishing it. Its schedule and its webhook stay as they are.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow try orders --data '{\"customer\": 7}' --wait
  tidemill flow try orders --node push --data @order.json --wait     only this node

The trial calls the real workers, and with --call-apis also the real APIs. It reads the node states of the flow, but does
not change them.")]
pub struct Try {
    /// Id or name of the flow.
    flow: String,
    /// Data of the first message: JSON, @FILE, or - for stdin.
    #[arg(long, default_value = "{}", value_name = "JSON|@FILE|-")]
    data: String,
    /// Run only this node of the draft.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Run the draft only if it has this revision.
    #[arg(long, value_name = "NUMBER")]
    revision: Option<u64>,
    /// Let code, `http` nodes and connectors reach other systems. Without this, a draft that has such nodes is rejected.
    #[arg(long)]
    call_apis: bool,
    /// Wait until the execution ends, at most --timeout, and print its output.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    request: RequestId,
}

impl Try {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let trial = client
            .send(StartTrialRequest {
                flow: self.flow,
                message: Some(Message {
                    data: read_json(&self.data)?.into(),
                    ..Message::default()
                }),
                request_id: self.request.request_id,
                expected_revision: self.revision.unwrap_or_default(),
                node: self.node.unwrap_or_default(),
                call_apis: self.call_apis,
            })
            .await
            .map_err(rejected)?;
        let started = StartExecutionResponse {
            execution_id: trial.execution_id,
            request_id: trial.request_id,
            created: trial.created,
            ..StartExecutionResponse::default()
        };
        if !self.wait {
            return show_started(context, started);
        }
        let waited = client.wait(&started.execution_id, context.timeout).await?;
        show_ended(
            context,
            StartExecutionResponse {
                execution: waited.execution,
                output: waited.output,
                output_truncated: waited.output_truncated,
                ..started
            },
        )
    }
}

/// Names the missing option if the trial would send requests to APIs.
fn rejected(error: ClientError) -> Failure {
    let would_call = match &error.kind {
        ErrorKind::Invalid { problems } => problems.iter().any(|one| one.field == "call_apis"),
        _ => false,
    };
    let failure = Failure::from(error);
    if would_call {
        failure.hint("add --call-apis to send them, or run another node with --node")
    } else {
        failure
    }
}
