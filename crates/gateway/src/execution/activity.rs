//! `GetActivity`: counts executions by minute and state, and failures by cause.
//!
//! The partitions count executions when their state changes, so a chart reads one row for each flow and minute. They do
//! not count causes: workers choose the codes of their errors, so there could be any number of counts. Instead, each
//! leader reads its newest failures, which have a table of their own.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use tidemill_core::{Partition, Rows};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    scoped::{Scoped, Slot, Span, first_of},
};
use tidemill_node::clock;
use tidemill_proto::{
    convert::{self, timestamp, timestamp_from},
    v1::{ActivityInterval, FailureCause, FlowActivity, GetActivityRequest, GetActivityResponse},
};
use tidemill_rows::table::{ActivityRow, ExecutionState, MINUTE_MS};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, Timestamp,
    limits::{ACTIVITY_CAUSES_MAX, ACTIVITY_FLOWS_MAX, ACTIVITY_INTERVALS_MAX, LISTED_ROWS_MAX},
};
use tonic::Status;

use crate::{
    Caller, GatewayState, Handle, Leader,
    flow::{check_filter, find_home},
    gather::{OfPartition, ask_all, ask_leader},
};

/// The range if the request has no start: 1 hour.
const RANGE_MS_DEFAULT: i64 = 60 * MINUTE_MS;
/// Maximum length of an interval: 1 day.
const INTERVAL_MINUTES_MAX: u32 = 24 * 60;
/// The end of the year 9999. The answer repeats times of the range, and protobuf has no later ones.
const TO_MS_MAX: i64 = 253_402_300_800_000;

impl Handle for GetActivityRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(mut self, caller: &Caller) -> Result<GetActivityResponse, Status> {
        if !self.flow.is_empty() {
            let (_, flow) = find_home(caller, &mut self.flow, false).await?;
            self.partition = Some(flow.id.partition().0.into());
        }
        check_filter(caller, !self.flow.is_empty(), &mut self.environment)?;
        if self.to.is_none() {
            // All partitions must count the same range.
            self.to = Some(timestamp(clock::now()));
        }
        Range::check(&self)?;
        if let Some(partition) = self.partition {
            return ask_leader(caller, partition, &self).await;
        }
        let of = |request: &Self, partition| Self {
            partition: Some(partition),
            ..request.clone()
        };
        let answers = ask_all(caller, of, &self).await;
        let answers: Result<Vec<_>, Status> = answers.into_iter().collect();
        Ok(merge(answers?))
    }
}

impl OfPartition for GetActivityRequest {
    async fn serve(&self, leader: Leader<'_, Partition>) -> CheckResult<GetActivityResponse> {
        let range = Range::check(self)?;
        let partition = leader.partition_id();
        let rows = leader.read().await?.only_in(&self.environment);
        leader.list(|| read(&rows, partition, self, &range)).await
    }
}

/// A valid range, in full minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    from_ms: i64,
    to_ms: i64,
    interval_ms: i64,
}

impl Range {
    fn check(request: &GetActivityRequest) -> CheckResult<Self> {
        let minutes = match request.interval_minutes {
            0 => 1,
            minutes @ 1..=INTERVAL_MINUTES_MAX => minutes,
            _ => {
                let reason = format!("must be at most {INTERVAL_MINUTES_MAX}");
                return Err(invalid("interval_minutes", reason));
            }
        };
        let interval_ms = i64::from(minutes) * MINUTE_MS;
        let ms = |at: &Option<_>| at.as_ref().map(|at| timestamp_from(at).as_millis());
        // The end is set before the partitions get the request.
        let to_ms = ms(&request.to).unwrap_or_default();
        let to_ms = to_ms.saturating_add(MINUTE_MS - 1).div_euclid(MINUTE_MS) * MINUTE_MS;
        if to_ms > TO_MS_MAX {
            return Err(invalid("to", "must be before the year 10000"));
        }
        let from_ms = ms(&request.from).unwrap_or(to_ms.saturating_sub(RANGE_MS_DEFAULT));
        let from_ms = from_ms.div_euclid(MINUTE_MS) * MINUTE_MS;
        if from_ms < 0 || from_ms >= to_ms {
            return Err(invalid("from", "must be before the end of the range"));
        }
        if (to_ms - from_ms - 1) / interval_ms >= ACTIVITY_INTERVALS_MAX {
            let reason = format!(
                "the range has more than {ACTIVITY_INTERVALS_MAX} intervals: choose longer ones"
            );
            return Err(invalid("interval_minutes", reason));
        }
        Ok(Self {
            from_ms,
            to_ms,
            interval_ms,
        })
    }

    /// Returns the start of the interval that contains this minute.
    fn interval_of(&self, minute: u32) -> i64 {
        let since = i64::from(minute) * MINUTE_MS - self.from_ms;
        self.from_ms + since.div_euclid(self.interval_ms) * self.interval_ms
    }
}

/// Counts by the start of their interval in milliseconds.
type Counts = BTreeMap<i64, ActivityRow>;

fn read(
    rows: &Scoped<impl Rows + Sync>,
    partition: PartitionId,
    request: &GetActivityRequest,
    range: &Range,
) -> CheckResult<GetActivityResponse> {
    let flow: Option<FlowId> = Checks::optional_id("flow", &request.flow)?;
    let span = Span {
        partition,
        from: first_of(range.from_ms),
        before: first_of(range.to_ms),
    };
    let mut all = Counts::new();
    let mut flows: BTreeMap<FlowId, (Arc<str>, Counts)> = BTreeMap::new();
    let counted_from = rows.counts(span, flow, |slot, name| {
        let Slot { minute, flow, row } = slot;
        let at = range.interval_of(minute);
        add(all.entry(at).or_default(), &row);
        if request.by_flow {
            let new = || (Arc::clone(name), Counts::new());
            let (_, counts) = flows.entry(flow).or_insert_with(new);
            add(counts.entry(at).or_default(), &row);
        }
    })?;
    let flows = flows.into_iter().map(|(id, (name, counts))| FlowActivity {
        flow_id: id.to_string(),
        flow_name: name.to_string(),
        intervals: intervals(counts),
    });
    let (causes, causes_from) = if request.without_causes {
        (Vec::new(), range.from_ms)
    } else {
        causes(rows, span, flow)?
    };
    let at = |ms: i64| Some(timestamp(Timestamp::from_millis(ms.max(range.from_ms))));
    Ok(GetActivityResponse {
        intervals: intervals(all),
        flows: busiest(flows.collect()),
        causes: most_frequent(causes),
        counted_from: at(i64::from(counted_from) * MINUTE_MS),
        causes_from: at(causes_from),
    })
}

fn add(sum: &mut ActivityRow, row: &ActivityRow) {
    sum.running += row.running;
    sum.succeeded += row.succeeded;
    sum.failed += row.failed;
    sum.cancelled += row.cancelled;
    sum.timed_out += row.timed_out;
}

/// Converts counts to the API. Leaves out intervals that have only trials.
fn intervals(counts: Counts) -> Vec<ActivityInterval> {
    let counts = counts.into_iter();
    let with_executions = counts.filter(|(_, row)| *row != ActivityRow::default());
    with_executions
        .map(|(at, row)| ActivityInterval {
            at: Some(timestamp(Timestamp::from_millis(at))),
            running: row.running,
            succeeded: row.succeeded,
            failed: row.failed,
            cancelled: row.cancelled,
            timed_out: row.timed_out,
        })
        .collect()
}

/// Counts the newest failures by cause. Also returns the time in milliseconds from which on all of them were counted.
fn causes(
    rows: &Scoped<impl Rows + Sync>,
    span: Span,
    flow: Option<FlowId>,
) -> CheckResult<(Vec<FailureCause>, i64)> {
    let part = rows.unsuccessful(span, LISTED_ROWS_MAX, |row| {
        let is_failure = matches!(row.state, ExecutionState::Failed | ExecutionState::TimedOut);
        is_failure && !row.is_trial && flow.is_none_or(|flow| flow == row.flow)
    })?;
    let mut causes = BTreeMap::new();
    for failure in part.found {
        let row = failure.row;
        let (flow, state) = (row.flow, row.state);
        // The list begins with the newest one.
        let newest = || FailureCause {
            flow_id: flow.to_string(),
            flow_name: failure.flow_name.to_string(),
            state: convert::execution_state(state).into(),
            failed_node: row.failed_node.clone(),
            error_code: row.error_code.clone(),
            executions: 0,
            last_execution_id: failure.id.to_string(),
            last_started_at: Some(timestamp(Timestamp::from_millis(failure.id.created_ms()))),
        };
        let key = (flow, state, row.failed_node.clone(), row.error_code.clone());
        let cause: &mut FailureCause = causes.entry(key).or_insert_with(newest);
        cause.executions += 1;
    }
    let complete_from = part.rest.map_or(0, ExecutionId::created_ms);
    Ok((causes.into_values().collect(), complete_from))
}

/// Merges the answers of all partitions. Each flow is in only one of them, and so are the causes of its failures.
fn merge(answers: Vec<GetActivityResponse>) -> GetActivityResponse {
    let mut merged = GetActivityResponse::default();
    let mut intervals: BTreeMap<i64, ActivityInterval> = BTreeMap::new();
    for answer in answers {
        for interval in answer.intervals {
            let at = interval.at.as_ref().map_or(0, |at| at.seconds);
            let sum = intervals.entry(at).or_default();
            sum.at = interval.at;
            sum.running += interval.running;
            sum.succeeded += interval.succeeded;
            sum.failed += interval.failed;
            sum.cancelled += interval.cancelled;
            sum.timed_out += interval.timed_out;
        }
        merged.flows.extend(answer.flows);
        merged.causes.extend(answer.causes);
        merged.counted_from = later(merged.counted_from, answer.counted_from);
        merged.causes_from = later(merged.causes_from, answer.causes_from);
    }
    merged.intervals = intervals.into_values().collect();
    merged.flows = busiest(merged.flows);
    merged.causes = most_frequent(merged.causes);
    merged
}

type Time = Option<prost_types::Timestamp>;

fn later(one: Time, other: Time) -> Time {
    let micros = |at: &Time| at.as_ref().map(timestamp_from);
    if micros(&one) > micros(&other) {
        one
    } else {
        other
    }
}

fn busiest(mut flows: Vec<FlowActivity>) -> Vec<FlowActivity> {
    let executions = |flow: &FlowActivity| -> u64 {
        let intervals = flow.intervals.iter();
        let count = |at: &ActivityInterval| {
            at.running + at.succeeded + at.failed + at.cancelled + at.timed_out
        };
        intervals.map(count).sum()
    };
    flows.retain(|flow| !flow.intervals.is_empty());
    flows.sort_by_cached_key(|flow| Reverse(executions(flow)));
    flows.truncate(ACTIVITY_FLOWS_MAX);
    flows
}

fn most_frequent(mut causes: Vec<FailureCause>) -> Vec<FailureCause> {
    causes.sort_by_key(|cause| Reverse(cause.executions));
    causes.truncate(ACTIVITY_CAUSES_MAX);
    causes
}

#[cfg(test)]
mod tests {
    use tidemill_types::TenantId;

    use super::{super::list::tests::Executions, *};

    const TENANT: TenantId = TenantId::DEFAULT;

    fn at(ms: i64) -> Time {
        Some(timestamp(Timestamp::from_millis(ms)))
    }

    /// Returns the activity of the first two hours, with intervals of this length.
    fn request(interval_minutes: u32) -> GetActivityRequest {
        GetActivityRequest {
            from: at(0),
            to: at(120 * MINUTE_MS),
            interval_minutes,
            by_flow: true,
            ..GetActivityRequest::default()
        }
    }

    fn answer(
        partitions: &[(u16, &Executions)],
        request: &GetActivityRequest,
    ) -> GetActivityResponse {
        let range = Range::check(request).expect("a valid range");
        let answers = partitions.iter().map(|(partition, rows)| {
            let rows = rows.seen_by(TENANT, "user:bob");
            read(&rows, PartitionId(*partition), request, &range).expect("no damage")
        });
        merge(answers.collect())
    }

    /// Returns the minute of each interval, and its numbers of executions that run, have succeeded and have failed.
    fn counts(intervals: &[ActivityInterval]) -> Vec<(i64, u64, u64, u64)> {
        let minute = |at: &Time| at.as_ref().map_or(0, |at| at.seconds / 60);
        let counts = intervals.iter();
        counts
            .map(|row| (minute(&row.at), row.running, row.succeeded, row.failed))
            .collect()
    }

    #[test]
    fn executions_of_all_partitions_are_counted_by_interval_flow_and_cause() {
        let (mut one, mut two) = (Executions::new(1), Executions::new(2));
        let (busy, quiet) = (one.flow(TENANT, 1, None), two.flow(TENANT, 2, None));
        let hidden = two.flow(TENANT, 3, Some("user:ada"));
        for (ms, minute) in (0..).zip([0, 1, 1, 61]) {
            let at_ms = minute * MINUTE_MS + ms;
            one.add(TENANT, busy, at_ms, ExecutionState::Succeeded, "");
        }
        let broken = two.add(TENANT, quiet, MINUTE_MS, ExecutionState::Failed, "BROKEN");
        two.add(TENANT, quiet, 3, ExecutionState::Failed, "BROKEN");
        two.add(TENANT, quiet, 4, ExecutionState::Failed, "TIMEOUT");
        two.add(TENANT, quiet, 5, ExecutionState::Running, "");
        two.add(TENANT, hidden, 6, ExecutionState::Failed, "BROKEN");
        let partitions = [(1, &one), (2, &two)];
        let by_minute = answer(&partitions, &request(1));
        assert_eq!(
            counts(&by_minute.intervals),
            [(0, 1, 1, 2), (1, 0, 2, 1), (61, 0, 1, 0)]
        );
        let by_hour = answer(&partitions, &request(60));
        assert_eq!(counts(&by_hour.intervals), [(0, 1, 3, 3), (60, 0, 1, 0)]);
        let flows: Vec<_> = by_hour.flows.iter().map(|flow| &*flow.flow_name).collect();
        assert_eq!(flows, ["flow 1", "flow 2"]);
        assert_eq!(counts(&by_hour.flows[1].intervals), [(0, 1, 0, 3)]);
        let causes = by_hour.causes.iter();
        let causes: Vec<_> = causes
            .map(|cause| (&*cause.error_code, cause.executions))
            .collect();
        assert_eq!(causes, [("BROKEN", 2), ("TIMEOUT", 1)]);
        assert_eq!(by_hour.causes[0].last_execution_id, broken.to_string());
        assert_eq!(by_hour.counted_from, at(0));
        let of_flow = GetActivityRequest {
            flow: quiet.to_string(),
            ..request(60)
        };
        let of_flow = answer(&partitions[1..], &of_flow);
        assert_eq!(counts(&of_flow.intervals), [(0, 1, 0, 3)]);
    }

    #[test]
    fn range_is_limited_and_rounded_to_minutes() {
        let check = |from, to, interval_minutes| {
            Range::check(&GetActivityRequest {
                from,
                to,
                interval_minutes,
                ..GetActivityRequest::default()
            })
        };
        let range = check(at(61_000), at(121_000), 0).expect("a valid range");
        assert_eq!((range.from_ms, range.to_ms), (60_000, 180_000));
        let range = check(None, at(100 * MINUTE_MS), 5).expect("a valid range");
        assert_eq!(range.from_ms, 40 * MINUTE_MS);
        assert_eq!(range.interval_of(49), 45 * MINUTE_MS);
        let day = at(24 * 60 * MINUTE_MS);
        assert!(check(at(0), day, 1).is_ok());
        assert!(check(at(0), at((24 * 60 + 1) * MINUTE_MS), 1).is_err());
        assert!(check(at(0), day, INTERVAL_MINUTES_MAX + 1).is_err());
        assert!(check(day, at(0), 1).is_err());
        assert!(check(None, at(TO_MS_MAX - 1), 1).is_ok());
        assert!(check(None, at(TO_MS_MAX + 1), 1).is_err());
    }
}
