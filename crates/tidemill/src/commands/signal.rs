//! `tidemill signal …`

use clap::{Args, Subcommand};
use serde_json::json;
use tidemill_sdk::api::{DeleteExecutionsRequest, SendSignalRequest};
use tidemill_types::duration::FlowDuration;

use crate::{
    commands::flow::RequestId, context::Context, failure::Failure, input::read_json,
    table::printable,
};

#[derive(Debug, Subcommand)]
pub enum Signal {
    Send(Send),
    Drop(DropKept),
}

/// Answer the steps of a flow that wait for a signal. If none waits yet, the signal is kept for the first one.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill signal send orders paid --key 4711 --data @paid.json
  tidemill signal send orders paid --key 4711 --keep 2d

A node waits for it with: waitFor: {signal: paid, key: \"{% order.id %}\"}")]
pub struct Send {
    /// Id or name of the flow.
    flow: String,
    /// Name of the signal, as in `waitFor.signal`.
    name: String,
    /// The value of `waitFor.key` in the steps that get the signal.
    #[arg(long, default_value = "", hide_default_value = true)]
    key: String,
    /// The data of the signal: JSON, @FILE, or - for stdin.
    #[arg(long, default_value = "{}", value_name = "JSON|@FILE|-")]
    data: String,
    /// For how long the signal is kept if no step waits; at most 30d.
    #[arg(long, default_value = "1h", value_name = "DURATION")]
    keep: String,
    #[command(flatten)]
    request: RequestId,
}

/// Drop all signals that a flow keeps for later steps. Its executions stay.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill signal drop orders

This drops the signals of all senders, also those that arrive while the command runs. No step gets them. For 24 hours, a sender
needs a new request id to send one of them again. The journal has a record `signal.expired` for each.")]
pub struct DropKept {
    /// Id or name of the flow.
    flow: String,
}

impl DropKept {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let flow = context.flow_as_sent(&self.flow);
        let mut request = DeleteExecutionsRequest {
            kept_signals_of: self.flow,
            ..DeleteExecutionsRequest::default()
        };
        let client = context.client().await?;
        let mut dropped = 0_u64;
        loop {
            let answer = client.send(request.clone()).await.map_err(|error| {
                Failure::from(error).hint(format!(
                    "signals dropped so far: {dropped}; repeat the command to continue"
                ))
            })?;
            dropped += u64::from(answer.deleted);
            if answer.next_token.is_empty() {
                break;
            }
            request.token = answer.next_token;
        }
        let text = format!("{}: signals dropped: {dropped}", printable(&flow));
        context
            .output
            .answer(json!({ "flow": flow, "dropped": dropped }), text)
    }
}

impl Signal {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let send = match self {
            Self::Send(send) => send,
            Self::Drop(command) => return command.run(context).await,
        };
        let request = SendSignalRequest {
            flow: send.flow,
            name: send.name.clone(),
            key: send.key,
            data: read_json(&send.data)?.into(),
            keep: send.keep.clone(),
            request_id: send.request.request_id,
        };
        let sent = context.send(request).await?;
        let outcome = outcome(sent.delivered, &send.keep);
        let repeated = if sent.changed {
            ""
        } else {
            " (this request was sent before)"
        };
        let value = json!({ "delivered": sent.delivered, "changed": sent.changed });
        context.output.answer(
            value,
            printable(&format!("{}: {outcome}{repeated}", send.name)),
        )
    }
}

fn outcome(is_delivered: bool, keep: &str) -> String {
    if is_delivered {
        "delivered".to_owned()
    } else if keep.parse::<FlowDuration>().is_ok_and(|keep| keep.ms == 0) {
        "no step waits for this key, so it is dropped".to_owned()
    } else {
        format!("no step waits for this key, so it is kept for {keep}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_that_is_not_kept_is_reported_as_dropped() {
        assert!(outcome(false, "0s").ends_with("it is dropped"));
        assert!(outcome(false, "2d").ends_with("it is kept for 2d"));
        assert_eq!(outcome(true, "0s"), "delivered");
    }
}
