//! `tidemill schedule backfill`

use clap::Args;
use serde_json::json;
use tidemill_proto::convert::timestamp;
use tidemill_sdk::api::{Backfill as Progress, BackfillScheduleRequest, BackfillState};
use tidemill_types::Timestamp;

use super::preview::instant;
use crate::{
    commands::flow::RequestId,
    context::Context,
    failure::Failure,
    table::Table,
    views::{short_time, time},
};

/// Run the occurrences of a past time range. Repeating the command runs none of them twice.
///
/// Backfilled executions run beside the regular ones: concurrently if the schedule's overlap is `allow`, otherwise one
/// after the other. `schedule next` shows the progress, `schedule ledger` the outcome of each occurrence.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill schedule backfill orders --from 2027-03-27T00:00:00Z --to 2027-03-28T00:00:00Z --dry-run
  tidemill schedule backfill orders --from 2027-03-27T00:00:00Z --to 2027-03-28T00:00:00Z --missed")]
pub struct Backfill {
    /// Id or name of an active flow.
    flow: String,
    /// Start of the range, inclusive, such as 2027-03-27T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = instant)]
    from: Timestamp,
    /// End of the range, exclusive; not in the future.
    #[arg(long, value_name = "TIME", value_parser = instant)]
    to: Timestamp,
    /// Skip occurrences that started an execution when they were due.
    #[arg(long)]
    missed: bool,
    /// Show the occurrences that would run, without running them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: RequestId,
}

impl Backfill {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let answer = context
            .send(BackfillScheduleRequest {
                flow: self.flow,
                from: Some(timestamp(self.from)),
                to: Some(timestamp(self.to)),
                only_missed: self.missed,
                dry_run: self.dry_run,
                request_id: self.request.request_id,
            })
            .await?;
        let backfill = answer.backfill.unwrap_or_default();
        let output = &context.output;
        if output.is_json() {
            let mut document = view(&backfill);
            document["created"] = answer.created.into();
            if self.dry_run {
                let occurrences = answer.occurrences.iter().map(|occurrence| {
                    json!({"nominal": occurrence.nominal, "at": time(occurrence.at.as_ref())})
                });
                document["occurrences"] = occurrences.collect();
            }
            return output.document(&document);
        }
        if self.dry_run {
            let mut table = Table::new(&["LOCAL TIME", "UTC"], "No occurrence would run.");
            for occurrence in &answer.occurrences {
                table.row(vec![
                    occurrence.nominal.replace('T', " ").into(),
                    short_time(occurrence.at.as_ref()).into(),
                ]);
            }
            output.table(&table)?;
            // An older server does not say how many it has examined, and returns all of them.
            let examined = backfill.decided.max(answer.occurrences.len() as u64);
            if backfill.total > examined {
                let more = backfill.total - examined;
                output.note(format!("… and {more} more in the range, not examined"));
            }
            return Ok(());
        }
        if !answer.created {
            output.note(
                "An earlier request with this id started the backfill; no new one was started.",
            );
        }
        output.line(format!(
            "backfill {}: {}",
            backfill.request_id,
            progress(&backfill)
        ))
    }
}

/// Returns the progress of a backfill as JSON.
pub(super) fn view(backfill: &Progress) -> serde_json::Value {
    json!({
        "request_id": backfill.request_id,
        "from": time(backfill.from.as_ref()),
        "to": time(backfill.to.as_ref()),
        "only_missed": backfill.only_missed,
        "total": backfill.total,
        "decided": backfill.decided,
        "started": backfill.started,
        "state": state(backfill.state()),
        "requested_at": time(backfill.requested_at.as_ref()),
    })
}

/// Describes the progress of a backfill.
pub(super) fn progress(backfill: &Progress) -> String {
    format!(
        "{}, {} of {} occurrences decided, {} executions started",
        state(backfill.state()),
        backfill.decided,
        backfill.total,
        backfill.started
    )
}

fn state(state: BackfillState) -> &'static str {
    match state {
        BackfillState::Unspecified => "unknown",
        BackfillState::Running => "running",
        BackfillState::Done => "done",
        BackfillState::Stopped => "stopped",
    }
}
