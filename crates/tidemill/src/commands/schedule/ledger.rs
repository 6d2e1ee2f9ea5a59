//! `tidemill schedule ledger`

use clap::Args;
use serde_json::{Value, json};
use tidemill_proto::convert::timestamp;
use tidemill_sdk::{
    Client, Pages,
    api::{ListOccurrencesRequest, Occurrence, OccurrenceKind, OccurrenceOutcome},
};
use tidemill_types::Timestamp;

use super::preview::instant;
use crate::{
    context::Context,
    failure::Failure,
    table::{Style, Table},
    views::{cell, short_time, time},
};

/// List the past occurrences of a schedule, oldest first: fired, late, skipped or queued.
#[derive(Args, Debug)]
pub struct Ledger {
    /// Id or name of the flow.
    flow: String,
    /// Only occurrences at or after this time, such as 2027-03-27T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = instant)]
    from: Option<Timestamp>,
    /// Only occurrences before this time.
    #[arg(long, value_name = "TIME", value_parser = instant)]
    to: Option<Timestamp>,
    /// Number of latest occurrences to list; 0 lists all.
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    last: usize,
}

impl Ledger {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let occurrences = self.read(&client).await?;
        context.output.either(
            || {
                let occurrences = occurrences.iter().map(|occurrence| {
                    json!({
                        "nominal": occurrence.nominal,
                        "at": time(occurrence.at.as_ref()),
                        "first_at": time(occurrence.first_at.as_ref()),
                        "kind": kind(occurrence.kind()),
                        "outcome": outcome(occurrence.outcome()).0,
                        "reason": occurrence.reason,
                        "execution_id": occurrence.execution_id,
                        "decided_at": time(occurrence.decided_at.as_ref()),
                    })
                });
                Value::Array(occurrences.collect())
            },
            || {
                let header = [
                    "LOCAL TIME",
                    "UTC",
                    "KIND",
                    "OUTCOME",
                    "EXECUTION",
                    "REASON",
                ];
                let mut table = Table::new(&header, "No occurrences.");
                for occurrence in &occurrences {
                    table.row(vec![
                        occurrence.nominal.replace('T', " ").into(),
                        short_time(occurrence.at.as_ref()).into(),
                        kind(occurrence.kind()).into(),
                        cell(outcome(occurrence.outcome())),
                        occurrence.execution_id.as_str().into(),
                        occurrence.reason.as_str().into(),
                    ]);
                }
                table
            },
        )?;
        if self.last > 0 && occurrences.len() == self.last {
            let text = "There may be earlier occurrences: --last 0 lists all.";
            context.output.note(text);
        }
        Ok(())
    }
}

impl Ledger {
    /// Returns the latest occurrences, oldest first.
    async fn read(&self, client: &Client) -> Result<Vec<Occurrence>, Failure> {
        let mut pages = Pages::new(self.last);
        let mut newest_first = self.last > 0;
        while let Some(page) = pages.next_page() {
            let request = ListOccurrencesRequest {
                flow: self.flow.clone(),
                page_size: page.size,
                page_token: page.token,
                from: self.from.map(timestamp),
                to: self.to.map(timestamp),
                newest_first,
            };
            let answer = client.send(request).await?;
            if newest_first && !answer.newest_first {
                // The server has an older release, which only lists all occurrences in order.
                newest_first = false;
                pages = Pages::new(0);
                continue;
            }
            pages.add(answer.occurrences, answer.next_token);
        }
        let mut occurrences = pages.entries;
        if newest_first {
            occurrences.reverse();
        } else if self.last > 0 {
            occurrences.drain(..occurrences.len().saturating_sub(self.last));
        }
        Ok(occurrences)
    }
}

fn kind(kind: OccurrenceKind) -> &'static str {
    match kind {
        OccurrenceKind::Manual => "manual",
        OccurrenceKind::Backfill => "backfill",
        OccurrenceKind::Unspecified | OccurrenceKind::Regular => "regular",
    }
}

fn outcome(outcome: OccurrenceOutcome) -> (&'static str, Style) {
    match outcome {
        OccurrenceOutcome::Unspecified => ("unknown", Style::Plain),
        OccurrenceOutcome::Fired => ("fired", Style::Green),
        OccurrenceOutcome::Late => ("late", Style::Yellow),
        OccurrenceOutcome::Skipped => ("skipped", Style::Grey),
        OccurrenceOutcome::Queued => ("queued", Style::Yellow),
    }
}
