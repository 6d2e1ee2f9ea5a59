//! `tidemill schedule list`

use clap::Args;
use serde_json::{Value, json};
use tidemill_sdk::{
    Pages,
    api::{ListSchedulesRequest, ListedSchedule},
};

use crate::{
    context::Context,
    failure::Failure,
    table::{Cell, Style, Table},
    views::{short_time, time},
};

/// List the schedules of all active flows, the next one first.
#[derive(Args, Debug)]
pub struct List {
    /// Only flows whose name contains this text; ignores case.
    #[arg(long, value_name = "TEXT")]
    name_contains: Option<String>,
}

impl List {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let mut pages = Pages::new(0);
        while let Some(page) = pages.next_page() {
            let request = ListSchedulesRequest {
                page: Some(page),
                name_contains: self.name_contains.clone().unwrap_or_default(),
                ..ListSchedulesRequest::default()
            };
            let answer = client.send(request).await?;
            pages.add(answer.schedules, answer.next_token);
        }
        let mut schedules: Vec<ListedSchedule> = pages.entries;
        // Schedules that have ended come last.
        schedules.sort_by_key(|schedule| {
            let next = schedule.next_at.as_ref();
            (next.is_none(), next.map(|next| (next.seconds, next.nanos)))
        });
        context.output.either(
            || schedules.iter().map(view).collect(),
            || table(&schedules),
        )
    }
}

/// Returns the schedule as JSON.
fn rule(schedule: &ListedSchedule) -> Value {
    serde_json::from_str(&schedule.schedule).unwrap_or_default()
}

fn view(schedule: &ListedSchedule) -> Value {
    json!({
        "flow_id": schedule.flow_id,
        "flow_name": schedule.flow_name,
        "schedule": rule(schedule),
        "next_at": schedule.next_at.as_ref().map(|at| time(Some(at))),
        "fired": schedule.fired,
        "last_execution_id": schedule.last_execution_id,
        "paused_at": schedule.paused_at.as_ref().map(|at| time(Some(at))),
        "paused_reason": schedule.paused_reason,
    })
}

fn table(schedules: &[ListedSchedule]) -> Table {
    let header = ["FLOW", "RULE", "NEXT (UTC)", "FIRED", "LAST EXECUTION"];
    let mut table = Table::new(&header, "No schedules.");
    for schedule in schedules {
        let rule = rule(schedule);
        let text = |name: &str| rule[name].as_str().unwrap_or_default().to_owned();
        let text = match text("cron") {
            cron if cron.is_empty() => format!("every {}", text("every")),
            cron => cron,
        };
        let next = if schedule.paused_at.is_some() {
            let text = match schedule.paused_reason.as_str() {
                "" => "paused".to_owned(),
                reason => format!("paused: {reason}"),
            };
            Cell::styled(text, Style::Yellow)
        } else {
            short_time(schedule.next_at.as_ref()).into()
        };
        table.row(vec![
            schedule.flow_name.as_str().into(),
            text.into(),
            next,
            schedule.fired.to_string().into(),
            schedule.last_execution_id.as_str().into(),
        ]);
    }
    table
}
