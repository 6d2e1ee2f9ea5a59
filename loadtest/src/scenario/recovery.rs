//! Kills the leader under load with SIGKILL. Measures the outage and the time until the load is back to normal, and
//! checks that nothing is lost.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use tidemill_sdk::api::ExecutionState;
use tidemill_tests::within;
use tidemill_types::ExecutionId;
use tokio::time::{Instant, sleep, sleep_until};

use super::{SMALL, message, starts};
use crate::{
    account::Expected,
    figures::{self, Figures, rounded},
    harness::{FlowSpec, Measured, Progress, Stage},
    operation::{Failure, Operation, Start, failure},
    options::{Mode, Options},
    usage::Usage,
};

/// Time before the kill over which the normal rate is measured.
const BEFORE: Duration = Duration::from_secs(5);
/// The rate at a moment is measured over this time after it.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// Share of the normal rate that counts as recovered.
const FULL_SHARE: f64 = 0.9;
/// Resolution with which the time of recovery is determined.
const STEP: Duration = Duration::from_millis(50);
/// Maximum duration of an execution.
const END_PATIENCE: Duration = Duration::from_secs(60);
/// Maximum time by which an outage extends the run.
const OUTAGE_PATIENCE: Duration = Duration::from_secs(30);
/// Interval between two points of the rate over time.
const COURSE_STEP: Duration = Duration::from_millis(200);

/// Runs the scenario. With one node, the killed process restarts at once. With several nodes, the others continue, and
/// the killed one returns at the end.
///
/// # Errors
/// Fails if anything goes wrong, or an acknowledged start is lost.
pub async fn run(name: &str, options: &Options, progress: Progress) -> Result<Vec<Figures>> {
    options.needs_own_servers(name)?;
    ensure!(
        options.search_p99.is_none() && options.mode == Mode::Finish,
        "recovery needs --clients or --rate, without --search-p99 and --mode accept"
    );
    ensure!(
        options.duration >= 2 * RATE_WINDOW,
        "--duration: at least 2s, to measure the rate after the kill"
    );
    let mut stage = Stage::set(options, &FlowSpec::chain(1, true), progress).await?;
    let answers = Arc::new(Answers::default());
    let operation = StartAndWait {
        start: starts(&stage, options, Mode::Accept, message(SMALL)).await?,
        answers: Arc::clone(&answers),
    };
    let running = stage.begin(operation, options.shape());
    sleep(options.warm_up).await;
    let before = Usage::of(&stage.servers).await?;
    running.meter.open();
    let begun = Instant::now();
    sleep(BEFORE).await;
    let until_kill = Usage::of(&stage.servers).await?;
    let home = stage.home();
    let cluster = stage.servers.own()?;
    let leader = cluster.leader_of(home).await?;
    cluster.node_mut(leader).kill()?;
    let killed = Instant::now();
    stage.progress.say(&format!(
        "killed node {leader}, {:.1} s after the start of the window",
        (killed - begun).as_secs_f64()
    ));
    let mut restart_ms = None;
    if options.nodes == 1 {
        stage.servers.own()?.restart(leader).await?;
        restart_ms = Some(elapsed_ms(killed, Instant::now()));
    }
    sleep_until(killed + options.duration).await;
    // An election may need several rounds. A run that ended before them would not show the length of the outage.
    sleep_until(answers.ack_since(killed).await? + RATE_WINDOW).await;
    running.meter.close();
    let ended = Instant::now();
    // Evaluate before waiting for pending requests: those of the killed node's clients may take long.
    let recovery = answers.recovery(begun, killed, ended);
    let counts = running.end(&stage).await?;
    let mut rejoin_ms = None;
    if options.nodes > 1 {
        let begun = Instant::now();
        stage.servers.own()?.restart(leader).await?;
        rejoin_ms = Some(elapsed_ms(begun, Instant::now()));
    }
    let account = stage.settle(Expected::Succeeded { steps: 1 }).await?;
    let measured = Measured {
        shape: options.shape(),
        seconds: (ended - begun).as_secs_f64(),
        latencies_us: counts.latencies_us,
        errors: counts.errors,
        overflow: counts.overflow,
        first_error: counts.first_error,
        used: (before, until_kill),
        worker_cpu_seconds: 0.0,
        samples: Vec::new(),
    }
    .answered()?;
    let mut figures = figures::of_load(name, &stage, options, &measured, 1);
    figures::add_usage(
        &mut figures,
        &before,
        &until_kill,
        (killed - begun).as_secs_f64(),
        recovery.ends_before,
        1,
    );
    figures.remove("worker_cpu_us_per_execution");
    let mut set = |key: &str, value: Value| {
        figures.insert(key.to_owned(), value);
    };
    set("rate_before_per_s", rounded(recovery.rate_before));
    set("rate_after_per_s", rounded(recovery.rate_after));
    set("gap_ms", rounded(recovery.gap_ms));
    set("first_ack_ms", json!(recovery.first_ack_ms));
    set("back_to_90_percent_ms", json!(recovery.full_ms));
    set("restart_ms", json!(restart_ms));
    set("rejoin_ms", json!(rejoin_ms));
    // Lost executions would have failed the run above.
    set("lost", json!(0));
    set("accounted", json!(account.executions));
    set("course", recovery.course);
    Ok(vec![figures])
}

#[allow(clippy::cast_precision_loss)] // far below 2^53
fn elapsed_ms(from: Instant, to: Instant) -> f64 {
    to.saturating_duration_since(from).as_millis() as f64
}

/// Starts an execution and then waits for its end, in two calls, to get the time of the acknowledgement.
#[derive(Clone, Debug)]
struct StartAndWait {
    start: Start,
    answers: Arc<Answers>,
}

impl Operation for StartAndWait {
    async fn repeat(&self, slot: usize, request_id: &str) -> Result<ExecutionId, Failure> {
        self.start.repeat(slot, request_id).await
    }

    async fn call(&self, slot: usize, request_id: &str) -> Result<ExecutionId, Failure> {
        let sent = Instant::now();
        let execution = self.start.repeat(slot, request_id).await?;
        self.answers.times().acks.push((sent, Instant::now()));
        let client = &self.start.clients[slot % self.start.clients.len()];
        let ended = client.wait(&execution.to_string(), END_PATIENCE).await;
        let ended = ended.map_err(|error| match failure(error) {
            // The execution was started, so the journals must be checked for it.
            Failure::Rejected(why) | Failure::Unknown(why) => Failure::Unknown(why),
        })?;
        let state = ended.execution.unwrap_or_default().state();
        if state != ExecutionState::Succeeded {
            return Err(Failure::Unknown(format!("{execution} is {state:?}")));
        }
        self.answers.times().ends.push(Instant::now());
        Ok(execution)
    }
}

/// The times of all answers.
#[derive(Debug, Default)]
struct Answers(Mutex<AnswerTimes>);

#[derive(Debug, Default)]
struct AnswerTimes {
    /// Time of the request and time of its acknowledgement.
    acks: Vec<(Instant, Instant)>,
    ends: Vec<Instant>,
}

impl AnswerTimes {
    /// Ignores requests that were sent before the kill: the leader may have answered them just before it died.
    fn first_ack_since(&self, killed: Instant) -> Option<Instant> {
        let of_new = self.acks.iter().filter(|(sent, _)| *sent >= killed);
        of_new.map(|(_, at)| *at).min()
    }
}

/// The load after the kill.
#[derive(Debug)]
struct Recovery {
    ends_before: f64,
    rate_before: f64,
    rate_after: f64,
    gap_ms: f64,
    first_ack_ms: Option<f64>,
    full_ms: Option<f64>,
    course: Value,
}

impl Answers {
    fn times(&self) -> MutexGuard<'_, AnswerTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a start that was sent after the kill is acknowledged, and returns that time.
    async fn ack_since(&self, killed: Instant) -> Result<Instant> {
        let first = || async { self.times().first_ack_since(killed) };
        let first = within(OUTAGE_PATIENCE, "a start is accepted", first).await;
        first.map_err(|_| {
            let seconds = killed.elapsed().as_secs();
            anyhow!("no start was accepted within {seconds} s of the kill")
        })
    }

    #[allow(clippy::cast_precision_loss)] // far below 2^53
    fn recovery(&self, begun: Instant, killed: Instant, until: Instant) -> Recovery {
        let times = self.times();
        let ends_in = |from: Instant, to: Instant| {
            times
                .ends
                .iter()
                .filter(|at| **at >= from && **at < to)
                .count() as f64
        };
        let rate_in = |from: Instant, to: Instant| ends_in(from, to) / (to - from).as_secs_f64();
        let rate_before = rate_in(begun, killed);
        let mut acks: Vec<Instant> = times.acks.iter().map(|(_, at)| *at).collect();
        acks.retain(|at| *at >= killed && *at < until);
        acks.sort_unstable();
        acks.insert(0, killed);
        acks.push(until);
        let pauses = acks.windows(2).map(|pair| elapsed_ms(pair[0], pair[1]));
        let gap_ms = pauses.fold(0.0, f64::max);
        let first_ack = times.first_ack_since(killed);
        let mut full_ms = None;
        // Start at the first acknowledgement. Work that piled up during the outage ends in a burst, and a window with
        // half an outage and half a burst would look like a normal rate.
        let mut at = first_ack.unwrap_or(until);
        while at + RATE_WINDOW <= until {
            if rate_in(at, at + RATE_WINDOW) >= rate_before * FULL_SHARE {
                full_ms = Some(elapsed_ms(killed, at));
                break;
            }
            at += STEP;
        }
        let mut course = Vec::new();
        let mut at = begun;
        while at + COURSE_STEP <= until {
            course.push(json!({
                "at_s": rounded((at - begun).as_secs_f64()),
                "rate_per_s": rounded(rate_in(at, at + COURSE_STEP)),
            }));
            at += COURSE_STEP;
        }
        Recovery {
            ends_before: ends_in(begun, killed).max(1.0),
            rate_before,
            rate_after: rate_in(until - RATE_WINDOW, until),
            gap_ms,
            first_ack_ms: first_ack.map(|at| elapsed_ms(killed, at)),
            full_ms,
            course: Value::Array(course),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn outage_that_never_ends_fails_the_run() {
        let error = Answers::default().ack_since(Instant::now()).await;
        let error = error.expect_err("nothing is acknowledged");
        assert!(error.to_string().contains("within 30 s"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn recovery_counts_from_the_return_of_the_normal_rate() {
        let begun = Instant::now();
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let answers = Answers::default();
        // 100 answers per second, but only 50 from the kill at 5 s until 13 s.
        for n in 0..1_500_u64 {
            let ms = n * 10;
            if (5_000..13_000).contains(&ms) && n % 2 == 0 {
                continue;
            }
            answers.times().acks.push((at(ms), at(ms)));
            answers.times().ends.push(at(ms));
        }
        let recovery = answers.recovery(begun, at(5_000), at(15_000));
        let full_ms = recovery.full_ms.expect("the rate recovers");
        assert!((7_700.0..=8_000.0).contains(&full_ms), "{full_ms}");
        assert_eq!(answers.recovery(begun, at(5_000), at(12_000)).full_ms, None);
    }

    #[tokio::test(start_paused = true)]
    async fn recovery_times_come_from_the_answers() {
        let begun = Instant::now();
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let answers = Answers::default();
        // 100 answers per second, with an outage of 1.5 s after the kill at 5 s.
        for n in 0..1_500_u64 {
            let ms = n * 10;
            if (5_000..6_500).contains(&ms) {
                continue;
            }
            answers
                .times()
                .acks
                .push((at(ms.saturating_sub(5)), at(ms)));
            answers.times().ends.push(at(ms));
        }
        // This request was sent before the kill and answered after it.
        answers.times().acks.push((at(4_999), at(5_010)));
        let recovery = answers.recovery(begun, at(5_000), at(15_000));
        assert!((recovery.rate_before - 100.0).abs() < 1.0);
        assert!((recovery.rate_after - 100.0).abs() < 1.0);
        assert_eq!(recovery.gap_ms, 1_490.0);
        assert_eq!(recovery.first_ack_ms, Some(1_500.0));
        assert_eq!(recovery.full_ms, Some(1_500.0));
    }
}
