//! `tidemill schedule preview`

use clap::Args;
use serde_json::json;
use tidemill_flow::schedule::{Schedule, ScheduleError, instant_ms};
use tidemill_proto::convert::timestamp;
use tidemill_sdk::api::{Occurrence, PreviewScheduleRequest};
use tidemill_types::{
    Timestamp,
    schedule::{ScheduleSpec, TIMEZONE_DEFAULT},
};

use crate::{
    context::Context,
    failure::{Failure, Problem},
    table::{Cell, Style, Table},
    views::{short_time, time},
};

/// Show the next occurrences of a flow's schedule, or of a schedule given here, with the effect of clock changes.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill schedule preview orders
  tidemill schedule preview --cron '30 2 * * *' --timezone Europe/Berlin --from 2027-03-27T00:00:00Z
  tidemill schedule preview --schedule '{\"every\": \"90m\", \"timezone\": \"Asia/Kolkata\"}' --output json

With --schedule or --cron the command needs no server.")]
pub struct Preview {
    /// Id or name of the flow; shows the schedule of its draft.
    #[arg(required_unless_present_any = ["schedule", "cron"])]
    flow: Option<String>,
    /// Schedule as JSON, as in a flow document.
    #[arg(long, conflicts_with_all = ["flow", "cron"], value_name = "JSON")]
    schedule: Option<String>,
    /// Cron expression: five fields, six fields with seconds first, or a name such as @daily.
    #[arg(long, conflicts_with = "flow", value_name = "EXPRESSION")]
    cron: Option<String>,
    /// With --cron: IANA name of the time zone.
    #[arg(long, requires = "cron", conflicts_with_all = ["flow", "schedule"], default_value = TIMEZONE_DEFAULT, value_name = "ZONE")]
    timezone: String,
    /// Show occurrences after this time, such as 2027-03-27T00:00:00Z; default: now.
    #[arg(long, value_name = "TIME", value_parser = instant)]
    from: Option<Timestamp>,
    /// Number of occurrences to show.
    #[arg(long, default_value_t = 10, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    count: u32,
}

/// Parses a time such as 2027-03-27T00:00:00Z.
pub(super) fn instant(text: &str) -> Result<Timestamp, String> {
    instant_ms(text).map(Timestamp::from_millis)
}

impl Preview {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let occurrences = match self.given()? {
            Some(schedule) => self.preview(&schedule),
            None => {
                let request = PreviewScheduleRequest {
                    flow: self.flow.unwrap_or_default(),
                    schedule: String::new(),
                    from: self.from.map(timestamp),
                    count: self.count,
                };
                context.send(request).await?.occurrences
            }
        };
        let output = &context.output;
        if output.is_json() {
            // One document per line, which line tools can process.
            for occurrence in &occurrences {
                output.stream(&json!({
                    "nominal": occurrence.nominal,
                    "at": time(occurrence.at.as_ref()),
                    "note": occurrence.note,
                    "fires": occurrence.fires,
                }))?;
            }
            return Ok(());
        }
        let header = ["LOCAL TIME", "UTC", "FIRES", "NOTE"];
        let mut table = Table::new(&header, "No further occurrences.");
        for occurrence in &occurrences {
            let fires = if occurrence.fires {
                Cell::styled("yes", Style::Green)
            } else {
                Cell::styled("no", Style::Grey)
            };
            table.row(vec![
                occurrence.nominal.replace('T', " ").into(),
                short_time(occurrence.at.as_ref()).into(),
                fires,
                occurrence.note.as_str().into(),
            ]);
        }
        output.table(&table)
    }

    /// Returns the schedule given by --cron or --schedule, if any.
    fn given(&self) -> Result<Option<Schedule>, Failure> {
        let (spec, problem): (_, fn(ScheduleError) -> Problem) = if let Some(cron) = &self.cron {
            let spec = ScheduleSpec::from_cron(cron.as_str()).in_timezone(self.timezone.as_str());
            // Name the option instead of a JSON pointer, because each part of the schedule has its own option here.
            (spec, |error| {
                problem(
                    format!("--{}", error.pointer.trim_start_matches('/')),
                    error.message,
                )
            })
        } else if let Some(text) = &self.schedule {
            let spec = serde_json::from_str(text)
                .map_err(|error| Failure::usage(format!("--schedule: {error}")))?;
            (spec, |error| problem(error.pointer, error.message))
        } else {
            return Ok(None);
        };
        Schedule::compile(&spec).map(Some).map_err(|errors| {
            let problems = errors.into_iter().map(problem).collect();
            Failure::invalid("INVALID_SCHEDULE", "the schedule is invalid", problems)
        })
    }

    fn preview(&self, schedule: &Schedule) -> Vec<Occurrence> {
        let now = || {
            let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
            i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
        };
        let from_ms = self.from.map_or_else(now, Timestamp::as_millis);
        let count = usize::try_from(self.count).expect("32 bits fit");
        schedule
            .preview(from_ms, count)
            .into_iter()
            .map(|occurrence| Occurrence {
                nominal: occurrence.nominal_text(),
                at: Some(timestamp(Timestamp::from_millis(occurrence.at_ms))),
                note: occurrence.note_text(),
                fires: occurrence.fires,
                ..Occurrence::default()
            })
            .collect()
    }
}

fn problem(pointer: String, message: String) -> Problem {
    Problem {
        file: String::new(),
        pointer,
        code: "schedule".to_owned(),
        message,
    }
}
