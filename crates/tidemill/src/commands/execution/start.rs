//! `tidemill execution start`

use clap::Args;
use tidemill_sdk::api::{GetExecutionRequest, Message, StartExecutionRequest, TraceContext};

use super::{repeated, show_ended, show_started, start_many::StartMany};
use crate::{commands::flow::RequestId, context::Context, failure::Failure, input::read_json};

/// Start an execution of an active flow. When the command returns, a majority of nodes has it on disk.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution start orders --data '{\"customer\": 7}'
  tidemill execution start orders --data @order.json --wait --timeout 2m
  tidemill execution start orders --like exe_01k…
  tidemill execution start orders --count 1000 --parallel 32 --wait
  tidemill execution start orders --count 1000 --rate 200 --parallel 500 --wait
  jq .order today.json | tidemill execution start orders --data - --request-id order-4711

With --wait the exit code is 0 only if the execution succeeded.")]
pub struct Start {
    /// Id or name of the flow.
    flow: String,
    /// Data of the first message: JSON, @FILE, or - for stdin.
    #[arg(long, default_value = "{}", value_name = "JSON|@FILE|-")]
    data: String,
    /// Start with the first message of this execution, including its headers and attachments.
    #[arg(long, value_name = "EXECUTION", conflicts_with_all = ["data", "count"])]
    like: Option<String>,
    /// With --like: start even if that execution may have acted on other systems.
    #[arg(long, requires = "like")]
    repeat_steps: bool,
    /// Wait until the execution ends, at most --timeout, and print its output.
    #[arg(long)]
    wait: bool,
    /// Number of executions to start. Prints progress on stderr and their latency at the end.
    #[arg(long, default_value_t = 1, hide_default_value = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000), conflicts_with = "trace")]
    count: u64,
    /// With --count: maximum number of executions at once.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000), requires = "count")]
    parallel: u64,
    /// With --count: executions to start per second, however slow the responses are. Latency then counts from the
    /// planned start, so that an outage shows. The rate drops when --parallel executions are running at once.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000), requires = "count")]
    rate: Option<u32>,
    /// W3C traceparent, passed to every worker.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TRACEPARENT"
    )]
    trace: String,
    #[command(flatten)]
    request: RequestId,
}

impl Start {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let data = read_json(&self.data)?;
        // The server links a copy to the execution that it replaces only if the copy was started by hand.
        let is_copy = self.request.request_id.starts_with("anew-exe_");
        if self.count > 1 {
            if is_copy {
                return Err(Failure::usage(
                    "a request id `anew-EXECUTION-VERSION` starts one copy: remove --count",
                ));
            }
            let many = StartMany {
                flow: self.flow,
                data,
                count: self.count,
                parallel: self.parallel,
                rate: self.rate,
                wait: self.wait,
                request_id: self.request.request_id,
            };
            return many.run(context).await;
        }
        let message = match self.like {
            Some(execution) => first_message(context, execution, self.repeat_steps).await?,
            None => Message {
                data: data.into(),
                ..Message::default()
            },
        };
        let request = StartExecutionRequest {
            flow: self.flow,
            message: Some(message),
            request_id: self.request.request_id,
            by_hand: is_copy,
            trace: (!self.trace.is_empty()).then(|| TraceContext {
                traceparent: self.trace,
                tracestate: String::new(),
            }),
            ..StartExecutionRequest::default()
        };
        if !self.wait {
            return show_started(context, context.send(request).await?);
        }
        let client = context.client().await?;
        let ended = client.run(request, context.timeout).await?;
        show_ended(context, ended)
    }
}

async fn first_message(
    context: &Context,
    execution_id: String,
    may_repeat: bool,
) -> Result<Message, Failure> {
    let request = GetExecutionRequest {
        execution_id,
        with_message: true,
        ..GetExecutionRequest::default()
    };
    let client = context.client().await?;
    let answer = client.send(request).await?;
    if !may_repeat {
        repeated::check(&client, &answer.execution.unwrap_or_default()).await?;
    }
    answer.message.ok_or_else(|| {
        Failure::usage("--like needs a newer server: upgrade all nodes, or use --data")
    })
}
