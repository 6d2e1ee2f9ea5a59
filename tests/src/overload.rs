//! Starts executions at a given rate, and records the results. Does not judge them.
//!
//! An open loop sends each start when it is due, even if many responses are missing. A slow server therefore gets no
//! relief. A closed loop waits for each response, and so measures the maximum rate of the server.

mod flood;
mod streams;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use tidemill_checker::{
    Recorder,
    history::{Answer, Call, Outcome},
};
use tidemill_sdk::api::{
    Message, StartExecutionRequest, StartExecutionResponse,
    execution_service_client::ExecutionServiceClient,
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};
use tonic_types::StatusExt as _;

use self::{flood::Flood, streams::Stream};

/// Number of connections. With this many, no connection is the bottleneck.
const CONNECTIONS: usize = 16;
/// Maximum number of calls without a response in an open loop. Further calls are only counted, not sent.
const OPEN_CALLS_MAX: usize = 30_000;
/// Default timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of starts in one message of a stream.
const PER_MESSAGE: usize = 256;
/// Interval at which an open loop sends the starts that are due.
const TICK: Duration = Duration::from_millis(2);

/// Maximum memory of a node under these loads, in MiB, with one partition and the default configuration:
///
/// - for the store, 64 for caches, 64 for write buffers, and 64 for write buffers that RocksDB is flushing
/// - for the leader, 64 for its queue and 64 for cached payloads
/// - 25 for 100,000 pending steps, and 60 for 20,000 executions in memory
/// - 100 for calls and their connections, and 128 for the log
/// - the rest for the allocator and the overhead of debug builds
pub const MEMORY_MIB_MAX: u64 = 1_024;

/// Counts and latencies of calls, by their results.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    /// Number of calls that were sent.
    pub sent: u64,
    /// Number of calls that were due but not sent, because too many responses were missing.
    pub not_sent: u64,
    /// Latencies of acknowledged calls, in microseconds.
    pub ok_us: Vec<u32>,
    /// Number of calls that were acknowledged before the end of the load.
    pub in_time: u64,
    /// Latencies of calls that were rejected as overloaded with a retry delay, in microseconds.
    pub shed_us: Vec<u32>,
    /// Number of calls that were rejected as overloaded without a retry delay.
    pub without_hint: u64,
    /// Number of other errors, by code.
    pub other: BTreeMap<String, u64>,
    /// Duration of the load.
    pub elapsed: Duration,
    /// When an open loop sent its last call.
    pub ended: Option<Instant>,
}

impl Outcomes {
    /// Returns the number of acknowledged calls per second.
    #[must_use]
    pub fn goodput(&self) -> f64 {
        self.in_time as f64 / self.elapsed.as_secs_f64()
    }

    fn take(&mut self, result: &Result<StartExecutionResponse, Status>, took: Duration) {
        let call_result = result
            .as_ref()
            .map_or_else(CallResult::of, |_| CallResult::Acknowledged);
        self.count(
            &call_result,
            u32::try_from(took.as_micros()).unwrap_or(u32::MAX),
        );
    }

    fn count(&mut self, call_result: &CallResult, took_us: u32) {
        match call_result {
            CallResult::Acknowledged => self.ok_us.push(took_us),
            CallResult::Rejected => self.shed_us.push(took_us),
            CallResult::RejectedWithoutDelay => self.without_hint += 1,
            CallResult::Other(code) => *self.other.entry(code.clone()).or_default() += 1,
        }
    }

    fn add(&mut self, other: Self) {
        self.sent += other.sent;
        self.not_sent += other.not_sent;
        self.in_time += other.in_time;
        self.ok_us.extend(other.ok_us);
        self.shed_us.extend(other.shed_us);
        self.without_hint += other.without_hint;
        for (code, count) in other.other {
            *self.other.entry(code).or_default() += count;
        }
    }
}

/// The result of one call.
enum CallResult {
    Acknowledged,
    /// Rejected as overloaded, with a retry delay.
    Rejected,
    RejectedWithoutDelay,
    Other(String),
}

impl CallResult {
    fn of(status: &Status) -> Self {
        if status.code() != Code::ResourceExhausted {
            return Self::Other(format!("{:?}", status.code()));
        }
        let hint = status
            .get_details_retry_info()
            .and_then(|info| info.retry_delay);
        match hint.is_some_and(|delay| !delay.is_zero()) {
            true => Self::Rejected,
            false => Self::RejectedWithoutDelay,
        }
    }
}

/// Returns a quantile of latencies in milliseconds, or 0 if there are none. `per_mille` is 990 for the 99th percentile.
#[must_use]
pub fn quantile_ms(values: &[u32], per_mille: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let at = (sorted.len() * per_mille / 1_000).min(sorted.len().saturating_sub(1));
    sorted.get(at).map_or(0.0, |us| f64::from(*us) / 1_000.0)
}

/// Clients that start executions of one flow.
#[derive(Clone, Debug)]
pub struct Callers {
    clients: Vec<ExecutionServiceClient<Channel>>,
    /// One stream for each client. Empty if each start is a separate call.
    streams: Arc<Vec<Stream>>,
    flow: String,
    prefix: String,
    next: Arc<AtomicU64>,
    wait: Duration,
    call_timeout: Duration,
    recorder: Option<Arc<Recorder>>,
}

impl Callers {
    /// Creates clients for the flow with this id. Their request ids start with `prefix`.
    ///
    /// # Errors
    /// If the endpoint is invalid.
    pub fn new(endpoint: &str, flow: &str, prefix: &str) -> Result<Self> {
        let connect = |_| {
            let endpoint = Endpoint::from_shared(endpoint.to_owned())?;
            anyhow::Ok(ExecutionServiceClient::new(endpoint.connect_lazy()))
        };
        Ok(Self {
            clients: (0..CONNECTIONS).map(connect).collect::<Result<_>>()?,
            streams: Arc::default(),
            flow: flow.to_owned(),
            prefix: prefix.to_owned(),
            next: Arc::default(),
            wait: Duration::ZERO,
            call_timeout: CALL_TIMEOUT,
            recorder: None,
        })
    }

    /// Sends the starts in one stream for each connection, like the SDK does. By default, each start is a separate
    /// call. Call this method within a Tokio runtime, because the streams run as tasks.
    #[must_use]
    pub fn streaming(mut self) -> Self {
        self.streams = Arc::new(self.clients.iter().cloned().map(Stream::open).collect());
        self
    }

    /// Makes each start wait for the end of the execution, for at most `wait`.
    #[must_use]
    pub fn waiting(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets how long a start waits for its response. An open loop of streams ignores this.
    #[must_use]
    pub fn call_timeout(mut self, call_timeout: Duration) -> Self {
        self.call_timeout = call_timeout;
        self
    }

    /// Records all calls and responses with `recorder`.
    #[must_use]
    pub fn recording(mut self, recorder: Arc<Recorder>) -> Self {
        self.recorder = Some(recorder);
        self
    }

    /// Starts one execution. Returns the response and its latency.
    async fn start(&self) -> (Result<StartExecutionResponse, Status>, Duration) {
        let number = self.next.fetch_add(1, Relaxed);
        let request_id = format!("{}-{number}", self.prefix);
        let request = request(&self.flow, request_id.clone(), self.wait.as_millis() as u32);
        let recorded = self.recorder.as_ref().map(|recorder| {
            let flow = self.flow.clone();
            (
                recorder,
                recorder.call(&self.prefix, Call::Start { flow, request_id }),
            )
        });
        let at = number as usize % self.clients.len();
        let begun = Instant::now();
        let call = async {
            match self.streams.get(at) {
                Some(stream) => stream.start(request).await,
                None => {
                    let answer = self.clients[at].clone().start_execution(request).await;
                    answer.map(tonic::Response::into_inner)
                }
            }
        };
        let result = timeout(self.call_timeout, call)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        let took = begun.elapsed();
        if let Some((recorder, id)) = recorded {
            recorder.answer(id, outcome(&result));
        }
        (result, took)
    }

    /// Runs this number of callers for the duration `length`. Each caller sends one start after the other, and at least
    /// one.
    ///
    /// # Panics
    /// If a caller panics.
    pub async fn closed_loop(&self, callers: usize, length: Duration) -> Outcomes {
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..callers {
            let callers = self.clone();
            tasks.spawn(async move {
                let mut outcomes = Outcomes::default();
                loop {
                    outcomes.sent += 1;
                    let (result, took) = callers.start().await;
                    outcomes.take(&result, took);
                    if begun.elapsed() >= length {
                        return outcomes;
                    }
                }
            });
        }
        let mut all = Outcomes::default();
        while let Some(one) = tasks.join_next().await {
            all.add(one.expect("a caller does not panic"));
        }
        all.in_time = all.ok_us.len() as u64;
        all.elapsed = begun.elapsed();
        all
    }

    /// Sends this number of starts per second, whether or not the server responds. Responses after the end are counted,
    /// but not included in the rate.
    ///
    /// # Panics
    /// If a caller panics.
    pub async fn open_loop(&self, per_second: f64, length: Duration) -> Outcomes {
        if !self.streams.is_empty() {
            let flood = Flood {
                flow: self.flow.clone(),
                prefix: format!("{}-open", self.prefix),
                wait_ms: self.wait.as_millis() as u32,
                per_second,
                length,
                open: AtomicUsize::new(0),
            };
            return flood.run(self.clients.clone()).await;
        }
        let begun = Instant::now();
        let outcomes = Arc::new(Mutex::new(Outcomes::default()));
        let open = Arc::new(Semaphore::new(OPEN_CALLS_MAX));
        let mut tasks = JoinSet::new();
        let mut due = 0_u64;
        while begun.elapsed() < length {
            let until_now = (begun.elapsed().as_secs_f64() * per_second) as u64;
            while due < until_now {
                due += 1;
                let Ok(permit) = Arc::clone(&open).try_acquire_owned() else {
                    lock(&outcomes).not_sent += 1;
                    continue;
                };
                lock(&outcomes).sent += 1;
                let (callers, outcomes) = (self.clone(), Arc::clone(&outcomes));
                tasks.spawn(async move {
                    let (result, took) = callers.start().await;
                    lock(&outcomes).take(&result, took);
                    drop(permit);
                });
            }
            while tasks.try_join_next().is_some() {}
            sleep_until(Instant::now() + TICK).await;
        }
        let elapsed = begun.elapsed();
        let ended = Instant::now();
        let in_time = lock(&outcomes).ok_us.len();
        while tasks.join_next().await.is_some() {}
        let mut all = lock(&outcomes).clone();
        all.ended = Some(ended);
        // Only responses before the end count for the rate. Later ones are still included in the latencies.
        all.in_time = in_time as u64;
        all.elapsed = elapsed;
        all
    }
}

fn request(flow: &str, request_id: String, wait_ms: u32) -> StartExecutionRequest {
    StartExecutionRequest {
        flow: flow.to_owned(),
        message: Some(Message {
            data: "{}".into(),
            ..Message::default()
        }),
        request_id,
        wait_ms,
        ..StartExecutionRequest::default()
    }
}

fn lock<T>(of: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a response for the history that the checker reads.
fn outcome(result: &Result<StartExecutionResponse, Status>) -> Outcome {
    match result {
        Ok(started) => Outcome::Ok {
            answer: Answer::Started {
                execution: started.execution_id.clone(),
                created: Some(started.created),
            },
        },
        Err(status) => match status.code() {
            Code::ResourceExhausted | Code::InvalidArgument | Code::FailedPrecondition => {
                Outcome::Refused {
                    code: format!("{:?}", status.code()),
                }
            }
            _ => Outcome::Unknown,
        },
    }
}

/// Returns the current and the maximum memory of a process, in MiB.
///
/// # Errors
/// If the process is not running.
pub fn memory_mib(pid: u32) -> Result<(u64, u64)> {
    let text = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("status"))?;
    let read = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    let now = read("VmRSS:").context("no memory in /proc/PID/status")?;
    let most = read("VmHWM:").context("no memory in /proc/PID/status")?;
    Ok((now >> 10, most >> 10))
}

/// Returns the CPU time that a process has used, in seconds.
///
/// # Errors
/// If the process is not running.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    /// The kernel's `USER_HZ`. It is the same on every Linux that Rust supports.
    const TICKS_PER_SECOND: f64 = 100.0;
    let text = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"))?;
    // The process name may contain spaces. User and system time are the 12th and 13th field after it.
    let (_, rest) = text
        .rsplit_once(')')
        .context("unexpected format of /proc/PID/stat")?;
    let fields = rest.split_whitespace().skip(11).take(2);
    let ticks: f64 = fields.filter_map(|field| field.parse::<f64>().ok()).sum();
    Ok(ticks / TICKS_PER_SECOND)
}
