//! Executions with timers: measures their delay if all fall due within a short time, or their cost while they sleep for
//! a long time.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use hdrhistogram::Histogram;
use prost::Message as _;
use serde_json::json;
use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, JournalRecord, ReadJournalRequest},
};
use tidemill_types::ExecutionId;
use tokio::time::{Instant, sleep, timeout};

use super::{
    message, payload, starts,
    waiting::{sleeping, start_all},
};
use crate::{
    account::Expected,
    figures::{self, Figures, rounded, whole},
    harness::{FlowSpec, Progress, Stage},
    meter::{histogram, ms},
    operation::{Failure, Operation, Start},
    options::{Mode, Options},
    shape::Shape,
    usage::Usage,
};

/// Default number of timers that fall due.
const DUE_DEFAULT: u64 = 50_000;
/// Default number of sleeping executions.
const SLEEPING_DEFAULT: u64 = 1_000_000;
/// Duration of the measurement that estimates the rate of starts.
const ESTIMATE: Duration = Duration::from_secs(1);
/// Time between the planned end of the starts and the first due timer.
const LEAD: Duration = Duration::from_secs(3);
/// Factors for the estimated time of the starts. The next factor applies if the starts took too long.
const CAUTION: &[f64] = &[1.5, 3.0, 6.0];
/// Maximum time without any fired timer while others are left.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs the scenario.
///
/// # Errors
/// Fails if anything goes wrong, or an execution is missing in the journals.
pub async fn run(name: &str, options: &Options, progress: Progress) -> Result<Vec<Figures>> {
    if options.sleep.is_some() {
        let many = Options {
            count: options.count.or(Some(SLEEPING_DEFAULT)),
            ..options.clone()
        };
        return Ok(vec![sleeping(name, &many, progress, options.sleep).await?]);
    }
    for caution in CAUTION {
        let figures = fire(name, options, progress.clone(), *caution).await?;
        if let Some(figures) = figures {
            return Ok(vec![figures]);
        }
        progress.say("the first timer fell due before all executions had started: trying again");
    }
    bail!("starting the executions takes longer than estimated each time: the machine is too busy")
}

/// Starts the executions and waits until they fire. Returns `None` if the starts took too long.
#[allow(clippy::cast_precision_loss)] // far below 2^53
async fn fire(
    name: &str,
    options: &Options,
    progress: Progress,
    caution: f64,
) -> Result<Option<Figures>> {
    let count = options.count.unwrap_or(DUE_DEFAULT);
    ensure!(count > 0, "--count: at least 1");
    let spec = FlowSpec {
        graph:
            "{nodes: [{id: w, componentId: wait, function: delay, fields: {until: at}}], edges: []}"
                .to_owned(),
        served: false,
    };
    let stage = Stage::set(options, &spec, progress).await?;
    let start = starts(&stage, options, Mode::Accept, message("")).await?;
    let rate = estimate(&stage, options, &start).await?;
    let arming = Duration::from_secs_f64(count as f64 / rate * caution);
    let first_due_us = now_us() + micros(arming + LEAD);
    let timers = Arc::new(Timers {
        start,
        first_number: stage.requests.given(),
        first_due_us,
        within_us: micros(options.within),
        count,
        message_bytes: options.message_bytes,
        due_us: Mutex::default(),
    });
    let begun = Instant::now();
    let before_arming = Usage::of(&stage.servers).await?;
    start_all(&stage, Arc::clone(&timers), options.clients, count).await?;
    let armed_in = begun.elapsed();
    let armed = Usage::of(&stage.servers).await?;
    // Read the journal's head before checking that no timer is due yet, so that all timers fire after this record.
    let (leader, from_seq) = leader(&stage).await?;
    let left_us = first_due_us - now_us();
    if left_us <= 0 {
        // The started executions are checked anyway.
        stage.settle(Expected::Succeeded { steps: 1 }).await?;
        stage.leave().await?;
        return Ok(None);
    }
    let due_us = std::mem::take(&mut *timers.due());
    sleep(Duration::from_micros(u64::try_from(left_us)?)).await;
    let before = Usage::of(&stage.servers).await?;
    let fired = watch(&stage, &leader, from_seq, &due_us).await?;
    let after = Usage::of(&stage.servers).await?;
    stage.settle(Expected::Succeeded { steps: 1 }).await?;
    stage.leave().await?;
    let seconds = (fired.last_us - first_due_us).max(1) as f64 / 1e6;
    let mut figures = figures::identity(name, &stage, options);
    let mut set = |key: &str, value| {
        figures.insert(key.to_owned(), value);
    };
    set("count", json!(count));
    set("executions", json!(count));
    set("errors", json!(0));
    set("within_s", rounded(options.within.as_secs_f64()));
    if options.message_bytes > 0 {
        set("payload_bytes", json!(options.message_bytes));
    }
    set("rate_per_s", rounded(count as f64 / seconds));
    figures::add_latencies(&mut figures, &fired.late_us);
    figures::add_usage(&mut figures, &before, &after, seconds, count as f64, 1);
    let mut set = |key: &str, value| {
        figures.insert(key.to_owned(), value);
    };
    let decided = |quantile| rounded(ms(fired.decided_late_us.value_at_quantile(quantile)));
    set(
        "late_p50_ms",
        rounded(ms(fired.late_us.value_at_quantile(0.5))),
    );
    set(
        "late_p99_ms",
        rounded(ms(fired.late_us.value_at_quantile(0.99))),
    );
    set("late_max_ms", rounded(ms(fired.late_us.max())));
    set("decided_late_p50_ms", decided(0.5));
    set("decided_late_p99_ms", decided(0.99));
    set("burst_seconds", rounded(seconds));
    set(
        "armed_per_s",
        rounded(count as f64 / armed_in.as_secs_f64()),
    );
    set(
        "server_cpu_us_per_arming",
        rounded((armed.cpu_seconds - before_arming.cpu_seconds) * 1e6 / count as f64),
    );
    set("rss_bytes_armed", whole(armed.rss_bytes));
    Ok(Some(figures))
}

/// Estimates how many starts per second this machine accepts, with timers that are due at once.
async fn estimate(stage: &Stage, options: &Options, start: &Start) -> Result<f64> {
    let due = Start {
        message: message(data(0, options.message_bytes)),
        ..start.clone()
    };
    let short = Options {
        duration: ESTIMATE,
        ..options.clone()
    };
    let shape = Shape::Closed {
        clients: usize::try_from(options.clients)?,
    };
    let measured = stage.measure(due, shape, &short).await?.answered()?;
    Ok(measured.rate())
}

/// Returns the data of a message: the due time, and text of about this size.
fn data(due_ms: i64, bytes: usize) -> String {
    if bytes == 0 {
        return format!(r#"{{"at":{due_ms}}}"#);
    }
    let payload = payload::data(bytes);
    format!(r#"{{"at":{due_ms},{}"#, &payload[1..])
}

/// Starts with a different due time each. The number in the request id determines the time.
struct Timers {
    start: Start,
    first_number: u64,
    first_due_us: i64,
    within_us: i64,
    count: u64,
    message_bytes: usize,
    due_us: Mutex<HashMap<[u8; 16], i64>>,
}

impl Timers {
    fn due(&self) -> std::sync::MutexGuard<'_, HashMap<[u8; 16], i64>> {
        self.due_us.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spreads the due times evenly, in whole milliseconds like the servers.
    fn due_ms(&self, request_id: &str) -> Option<i64> {
        let number: u64 = request_id.rsplit('-').next()?.parse().ok()?;
        let at = i64::try_from(number.checked_sub(self.first_number)?).ok()?;
        let count = i64::try_from(self.count).ok()?;
        Some((self.first_due_us + at.checked_mul(self.within_us)? / count) / 1_000)
    }
}

impl Operation for Timers {
    async fn call(&self, slot: usize, request_id: &str) -> Result<ExecutionId, Failure> {
        let Some(due_ms) = self.due_ms(request_id) else {
            return Err(Failure::Rejected(format!("{request_id} has no number")));
        };
        let start = Start {
            message: message(data(due_ms, self.message_bytes)),
            ..self.start.clone()
        };
        let execution = start.call(slot, request_id).await?;
        self.due().insert(execution.0, due_ms * 1_000);
        Ok(execution)
    }
}

/// The delays of the fired timers.
struct Fired {
    /// From the due time until the leader's journal contains the end of the execution, replicated and on disk.
    late_us: Histogram<u64>,
    /// From the due time until the leader's decision.
    decided_late_us: Histogram<u64>,
    last_us: i64,
}

/// Returns a client of the leader of the flow's partition, and the last sequence number of its journal.
async fn leader(stage: &Stage) -> Result<(Client, u64)> {
    let node = &stage.servers.nodes()[stage.leader().await?];
    let client = stage.servers.client_of(node).await?;
    let heads = client.send(GetHeadsRequest::default()).await?.heads;
    let head = heads.iter().find(|head| head.partition == stage.home());
    Ok((client, head.map_or(0, |head| head.seq)))
}

/// Follows the journal until all timers have fired.
async fn watch(
    stage: &Stage,
    leader: &Client,
    from_seq: u64,
    due_us: &HashMap<[u8; 16], i64>,
) -> Result<Fired> {
    let mut fired = Fired {
        late_us: histogram(),
        decided_late_us: histogram(),
        last_us: 0,
    };
    let mut reader = leader.read_journal(ReadJournalRequest {
        partition: stage.home(),
        from_seq: from_seq + 1,
        follow: true,
        ..ReadJournalRequest::default()
    });
    let mut open = due_us.len();
    while open > 0 {
        let entries = timeout(PATIENCE, reader.next())
            .await
            .with_context(|| {
                format!("{open} timers are left, and none has fired for {PATIENCE:?}")
            })??
            .context("the stream of the journal must not end")?;
        let now_us = now_us();
        for entry in entries {
            let record = JournalRecord::decode(entry.record)?;
            if record.kind != "execution.succeeded" {
                continue;
            }
            let id = <[u8; 16]>::try_from(&record.execution_id[..]).unwrap_or_default();
            let Some(due) = due_us.get(&id) else {
                continue;
            };
            let late = |at_us: i64| u64::try_from(at_us - due).unwrap_or(0).max(1);
            ensure!(
                record.at_us >= *due,
                "{} fired {} us too early",
                ExecutionId(id),
                due - record.at_us
            );
            fired.late_us.saturating_record(late(now_us));
            fired.decided_late_us.saturating_record(late(record.at_us));
            fired.last_us = now_us;
            open -= 1;
        }
        stage.progress.tick(1, &format!("{open} left"));
    }
    stage.progress.end();
    Ok(fired)
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX / 4)
}

/// Returns the wall-clock time, which timers depend on.
#[allow(clippy::disallowed_methods)]
fn now_us() -> i64 {
    micros(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
    )
}
