//! `tidemill connection pause`

use clap::Args;
use serde_json::json;
use tidemill_flow::schedule::instant_ms;
use tidemill_node::clock;
use tidemill_proto::convert::timestamp;
use tidemill_sdk::api::{self, ApplyResourceRequest, DeleteResourceRequest, Resource};
use tidemill_types::{Timestamp, duration::FlowDuration, limits::CONNECTION_PAUSE_MS_MAX};

use super::Named;
use crate::{
    commands::flow::RequestId, context::Context, failure::Failure, table::printable,
    views::short_time,
};

/// The kind of pauses among the resources.
pub const KIND: &str = "pause";

const REQUEST_ID_REUSED: &str = "TM0103";
const USE_UNTIL: &str = "with --for, each call has another end: see the pause with `tidemill connection list`, and use --until in scripts";

/// Let the steps of a connection wait, because the other system is down. None of them fails or uses up an attempt.
///
/// This holds for `http`, `sql`, `file`, `table` and `mail`, not for workers. Attempts that have begun go on, and so does the
/// `timeout` of a flow.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill connection pause erp --for 2h --reason maintenance
  tidemill connection resume erp")]
pub struct Pause {
    /// Name of the connection.
    name: String,
    /// After this time, the steps continue by themselves; at most 30d.
    #[arg(
        long = "for",
        value_name = "DURATION",
        value_parser = length,
        required_unless_present = "until"
    )]
    time: Option<FlowDuration>,
    /// Instead of --for: the end of the pause, such as 2027-03-27T06:00:00Z. Only this form can be repeated with --request-id.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with = "time")]
    until: Option<Timestamp>,
    /// Reason for the pause; `connection list` shows it.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    reason: String,
    #[command(flatten)]
    request: RequestId,
}

impl Pause {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let name = context.resource_name(KIND, self.name);
        let after = || clock::now().plus_millis(self.time.map_or(0, |time| time.ms));
        let end = self.until.unwrap_or_else(after);
        let pause = api::Pause {
            until: Some(timestamp(end)),
            reason: self.reason,
        };
        let text = format!(
            "{}: paused until {}",
            printable(&name),
            short_time(pause.until.as_ref())
        );
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: name.clone(),
                spec: Some(pause.into()),
                ..Resource::default()
            }),
            request_id: self.request.request_id,
            ..ApplyResourceRequest::default()
        };
        let sent = context.client().await?.send(request).await;
        sent.map_err(|error| Failure::hinted(error, REQUEST_ID_REUSED, USE_UNTIL))?;
        context
            .output
            .answer(json!({ "name": name, "until": end.to_string() }), text)
    }
}

/// Checks `--for` here, because the error of the server names only the end.
fn length(text: &str) -> Result<FlowDuration, String> {
    let time = text
        .parse::<FlowDuration>()
        .map_err(|error| error.to_string())?;
    match time.ms {
        1_000..=CONNECTION_PAUSE_MS_MAX => Ok(time),
        _ => Err("must be between 1s and 30d".to_owned()),
    }
}

fn moment(text: &str) -> Result<Timestamp, &'static str> {
    let ms = instant_ms(text).map_err(|_| "must be a moment such as 2027-03-27T06:00:00Z")?;
    Ok(Timestamp::from_millis(ms))
}

pub async fn resume(context: &Context, Named { name }: Named) -> Result<(), Failure> {
    let name = context.resource_name(KIND, name);
    let request = DeleteResourceRequest {
        kind: KIND.to_owned(),
        name: name.clone(),
        ..DeleteResourceRequest::default()
    };
    let changed = context.send(request).await?.changed;
    let text = format!(
        "{}: {}",
        printable(&name),
        if changed {
            "its steps continue"
        } else {
            "was not paused"
        }
    );
    context
        .output
        .answer(json!({ "name": name, "changed": changed }), text)
}

#[cfg(test)]
mod tests {
    #[test]
    fn pause_lasts_from_a_second_to_thirty_days() {
        let allowed = ["0s", "1s", "30d", "31d"].map(|text| super::length(text).is_ok());
        assert_eq!(allowed, [false, true, true, false]);
    }
}
