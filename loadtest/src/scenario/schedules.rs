//! Many active schedules, most of them not due. Measures their cost in memory, disk space and idle CPU, how fast flows
//! start through the public API, and the delay of a burst of due schedules.
//!
//! Each schedule belongs to its own flow, which is applied, published and started through the public API.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tidemill_sdk::{
    Client,
    api::{
        ApplyFlowRequest, ListOccurrencesRequest, Occurrence, OccurrenceOutcome,
        PublishFlowRequest, StartFlowRequest,
    },
};
use tidemill_types::Timestamp;

use crate::{figures::Figures, options::Options, servers::Servers, usage::Usage};

/// Default number of schedules.
const COUNT_DEFAULT: u64 = 100_000;
/// Period over which the occurrences of the burst are spread evenly.
const BURST: Duration = Duration::from_secs(5);
/// Period without any load, to measure the idle CPU.
const IDLE: Duration = Duration::from_secs(20);
/// Time for earlier work, such as compactions, to settle.
const SETTLE: Duration = Duration::from_secs(10);
/// Time between the last start of a flow and the burst.
const LEAD: Duration = Duration::from_secs(10);
/// Maximum time after the burst until every occurrence has its ledger row.
const BURST_PATIENCE: Duration = Duration::from_secs(120);

/// Returns the wall-clock time, which schedules depend on.
#[allow(clippy::disallowed_methods)]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

/// Returns a flow that is due once, at `at`. Its execution has one built-in step.
fn document(number: u64, at: SystemTime) -> String {
    let at = at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let at = Timestamp::from_millis(i64::try_from(at.as_millis()).unwrap_or(i64::MAX));
    format!(
        "name: s{number}\n\
         trigger: {{schedule: {{every: 3650d, anchor: \"{at}\"}}}}\n\
         graph: {{nodes: [{{id: t, componentId: transform, function: jsonata, fields: {{expression: \"$\"}}}}], edges: []}}\n"
    )
}

/// Runs the scenario: starts the flows, measures, kills and restarts the node, measures again, and waits for the burst.
///
/// # Errors
/// Fails if anything goes wrong, or if an occurrence of the burst does not have exactly one row and one execution.
pub async fn run(name: &str, options: &Options) -> Result<Vec<Figures>> {
    options.needs_own_servers(name)?;
    let count = options.count.unwrap_or(COUNT_DEFAULT);
    ensure!(count > 0, "--count: at least 1");
    let mut servers = Servers::begin(options, "").await?;
    let clients = clients(&servers, options.clients).await?;
    let empty = Usage::of(&servers).await?;
    let burst = options.burst.min(count);
    let idle = count - burst;
    let far = wall_clock() + Duration::from_secs(1_000 * 24 * 3_600);
    let begun = Instant::now();
    arm(&clients, 0, idle, move |_| far).await?;
    let took = begun.elapsed();
    let armed = Usage::of(&servers).await?;
    // Plan the burst so that all its flows have started before. Assumes half the measured rate.
    let per_flow = took
        .checked_div(u32::try_from(idle.max(1))?)
        .unwrap_or_default();
    let per_flow = per_flow.clamp(Duration::from_micros(500), Duration::from_millis(20));
    let arming = per_flow * 2 * u32::try_from(burst)?;
    let due = wall_clock() + arming + SETTLE + IDLE + LEAD * 2;
    let spread = move |number: u64| {
        let nanos = BURST.as_nanos() as u64 * (number - idle) / burst.max(1);
        due + Duration::from_nanos(nanos)
    };
    arm(&clients, idle, burst, spread).await?;
    let took = begun.elapsed();
    tokio::time::sleep(SETTLE).await;
    let before = Usage::of(&servers).await?;
    let looked = Instant::now();
    tokio::time::sleep(IDLE).await;
    let after = Usage::of(&servers).await?;
    let idle_cpu = (after.cpu_seconds - before.cpu_seconds) / looked.elapsed().as_secs_f64();
    let disk = servers.disk_bytes()?;
    let mut restart_ms = 0;
    let mut restarted = after;
    if options.nodes == 1 {
        let cluster = servers.own()?;
        cluster.node_mut(1).kill()?;
        let begun = Instant::now();
        cluster.restart(1).await?;
        restart_ms = begun.elapsed().as_millis() as u64;
        restarted = Usage::of(&servers).await?;
    }
    let left = due.duration_since(wall_clock());
    let left = left.context("starting the flows took too long: the burst is already over")?;
    tokio::time::sleep(left).await;
    let before = Usage::of(&servers).await?;
    let clients = self::clients(&servers, options.clients).await?;
    // When the last occurrence has fired, the others have too, so their rows can be read without time pressure.
    await_fired(&clients[0], count - 1).await?;
    let rows = ledger(&clients, idle, burst).await?;
    let fired = Usage::of(&servers).await?;
    let figures = lateness(&rows)?;
    let cpu_us = (fired.cpu_seconds - before.cpu_seconds) * 1e6;
    let mut result = json!({
        "scenario": name,
        "nodes": options.nodes,
        "clients": options.clients,
        "count": count,
        "executions": burst,
        "armed": count,
        "armed_per_s": (count as f64 / took.as_secs_f64()).round(),
        "server_cpu_us_per_arming": ((armed.cpu_seconds - empty.cpu_seconds) * 1e6 / idle.max(1) as f64).round(),
        "rss_bytes_empty": empty.rss_bytes,
        "rss_bytes": after.rss_bytes,
        "rss_bytes_after_restart": restarted.rss_bytes,
        "rss_bytes_after_burst": fired.rss_bytes,
        "disk_bytes_per_schedule": (disk as f64 / count as f64).round(),
        "restart_after_kill_ms": restart_ms,
        "idle_cpu_percent": (idle_cpu * 1_000.0).round() / 10.0,
        "burst": burst,
        "server_cpu_us_per_firing_and_look": (cpu_us / burst.max(1) as f64).round(),
        "errors": 0,
    });
    for (key, value) in figures {
        result[key] = value;
    }
    Ok(vec![result.as_object().cloned().unwrap_or_default()])
}

async fn clients(servers: &Servers, count: u64) -> Result<Vec<Client>> {
    let count = usize::try_from(count)?;
    let mut clients = Vec::new();
    // 16 clients share a connection.
    for number in 0..count.div_ceil(16) {
        clients.push(servers.client_number(number).await?);
    }
    Ok((0..count).map(|at| clients[at / 16].clone()).collect())
}

/// Applies, publishes and starts flows, one at a time for each client.
async fn arm(
    clients: &[Client],
    first: u64,
    count: u64,
    at: impl Fn(u64) -> SystemTime + Clone + Send + 'static,
) -> Result<()> {
    let next = Arc::new(AtomicU64::new(first));
    let begun = Instant::now();
    let mut tasks = Vec::new();
    for client in clients {
        let client = client.clone();
        let (next, at) = (Arc::clone(&next), at.clone());
        tasks.push(tokio::spawn(async move {
            loop {
                let number = next.fetch_add(1, Relaxed);
                if number >= first + count {
                    return Ok::<_, anyhow::Error>(());
                }
                if number % 10_000 == 0 {
                    eprintln!(
                        "{number} flows started, {:.0} s",
                        begun.elapsed().as_secs_f64()
                    );
                }
                let name = format!("s{number}");
                client
                    .send(ApplyFlowRequest {
                        document: document(number, at(number)),
                        request_id: format!("apply-{number}"),
                        ..ApplyFlowRequest::default()
                    })
                    .await?;
                client
                    .send(PublishFlowRequest {
                        flow: name.clone(),
                        request_id: format!("publish-{number}"),
                        ..PublishFlowRequest::default()
                    })
                    .await?;
                client
                    .send(StartFlowRequest {
                        flow: name,
                        request_id: format!("start-{number}"),
                        ..StartFlowRequest::default()
                    })
                    .await?;
            }
        }));
    }
    for task in tasks {
        task.await??;
    }
    Ok(())
}

async fn occurrences(client: &Client, number: u64) -> Result<Vec<Occurrence>> {
    let request = ListOccurrencesRequest {
        flow: format!("s{number}"),
        ..ListOccurrencesRequest::default()
    };
    Ok(client.send(request).await?.occurrences)
}

async fn await_fired(client: &Client, number: u64) -> Result<()> {
    let deadline = Instant::now() + BURST + BURST_PATIENCE;
    while occurrences(client, number).await?.is_empty() {
        ensure!(Instant::now() < deadline, "s{number} did not fire");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Returns the ledger row of each flow in the burst.
async fn ledger(clients: &[Client], first: u64, count: u64) -> Result<Vec<Occurrence>> {
    let next = Arc::new(AtomicU64::new(first));
    let mut tasks = Vec::new();
    for client in clients {
        let client = client.clone();
        let next = Arc::clone(&next);
        tasks.push(tokio::spawn(async move {
            let mut rows = Vec::new();
            loop {
                let number = next.fetch_add(1, Relaxed);
                if number >= first + count {
                    return Ok::<_, anyhow::Error>(rows);
                }
                let mut found = occurrences(&client, number).await?;
                ensure!(found.len() == 1, "s{number} has {} rows", found.len());
                rows.append(&mut found);
            }
        }));
    }
    let mut rows = Vec::new();
    for task in tasks {
        rows.append(&mut task.await??);
    }
    Ok(rows)
}

/// Returns the delays of the decisions and the total duration of the burst.
fn lateness(rows: &[Occurrence]) -> Result<Vec<(&'static str, Value)>> {
    let mut late_us = Histogram::<u64>::new(3)?;
    let (mut first, mut last) = (i64::MAX, i64::MIN);
    let mut executions = std::collections::BTreeSet::new();
    let mut late_outcomes = 0;
    for row in rows {
        let at = row.at.as_ref().context("a row has its instant")?;
        let decided = row.decided_at.as_ref().context("a row has its decision")?;
        let micros = |seconds: i64, nanos: i32| seconds * 1_000_000 + i64::from(nanos) / 1_000;
        let (at, decided) = (
            micros(at.seconds, at.nanos),
            micros(decided.seconds, decided.nanos),
        );
        late_us.record(u64::try_from((decided - at).max(1))?)?;
        (first, last) = (first.min(at), last.max(decided));
        let is_late = row.outcome() == OccurrenceOutcome::Late;
        late_outcomes += u64::from(is_late);
        ensure!(
            is_late || row.outcome() == OccurrenceOutcome::Fired,
            "an occurrence did not fire: {row:?}"
        );
        ensure!(
            executions.insert(row.execution_id.clone()),
            "{} belongs to two occurrences",
            row.execution_id
        );
    }
    let ms = |quantile: f64| json!(late_us.value_at_quantile(quantile) as f64 / 1_000.0);
    let seconds = (last - first).max(1) as f64 / 1e6;
    Ok(vec![
        ("late_p50_ms", ms(0.5)),
        ("late_p99_ms", ms(0.99)),
        ("late_max_ms", json!(late_us.max() as f64 / 1_000.0)),
        ("late_outcomes", json!(late_outcomes)),
        ("burst_seconds", json!((seconds * 100.0).round() / 100.0)),
        ("fired_per_s", json!((rows.len() as f64 / seconds).round())),
    ])
}
