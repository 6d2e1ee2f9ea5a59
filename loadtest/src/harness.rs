//! Runs and measures one load: warm-up, measuring window, the end of pending requests, and resource usage.

use std::{
    io::{IsTerminal as _, Write as _},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use hdrhistogram::Histogram;
use tidemill_sdk::{
    Client,
    api::{GetStatusRequest, PublishFlowRequest, StartFlowRequest, StopFlowRequest},
};
use tidemill_types::{FlowId, limits::BACKLOG_MAX};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval_at, sleep},
};

use crate::{
    account::{self, Account, Expected, Marks},
    meter::{Counts, Meter, Sample},
    operation::{Failure, Operation},
    options::{Connect, Options},
    requests::RequestLog,
    servers::Servers,
    shape::{Load, Shape},
    spread,
    usage::Usage,
    worker::{COMPONENT, WorkerProcess},
};

/// Maximum time to repeat a request with an unknown outcome.
const REPEAT_PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two repetitions of a request.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of requests that are repeated at once.
const REPEATS_AT_ONCE: usize = 64;
/// Largest value of `limits.http_calls`.
const HTTP_CALLS_MAX: u32 = 10_000;
/// Number of progress updates between two lines if stderr is not a terminal.
const PLAIN_PROGRESS_INTERVAL: u32 = 10;
/// Minimum length of the last sample. A shorter one is dropped.
const LAST_SAMPLE_MIN: Duration = Duration::from_millis(200);
/// Interval between two samples of a load.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Servers with flows to start, and the log of the requests.
#[derive(Debug)]
pub struct Stage {
    /// The measured servers.
    pub servers: Servers,
    /// The worker, if the flow has steps for one.
    pub worker: Option<WorkerProcess>,
    /// The outcomes that clients got.
    pub requests: Arc<RequestLog>,
    /// Names of the flows. There is only one, except with `--all-partitions`.
    pub flows: Vec<String>,
    flow_ids: Vec<FlowId>,
    /// Prints the progress.
    pub progress: Progress,
    marks: Marks,
}

/// The results of a load.
#[derive(Clone, Debug)]
pub struct Measured {
    /// How the requests were sent.
    pub shape: Shape,
    /// Length of the measuring window.
    pub seconds: f64,
    /// Latencies of the answered requests in microseconds.
    pub latencies_us: Histogram<u64>,
    /// Number of failed requests, including the overflow.
    pub errors: u64,
    /// Number of requests that were due but not sent.
    pub overflow: u64,
    /// Text of the first error.
    pub first_error: Option<String>,
    /// Total resource usage at the start and at the end of the window.
    pub used: (Usage, Usage),
    /// CPU seconds of the worker within the window.
    pub worker_cpu_seconds: f64,
    /// Samples of the load over time.
    pub samples: Vec<Sample>,
}

impl Measured {
    /// Rejects a measurement without any answer, because it has no rates or latencies.
    ///
    /// # Errors
    /// Contains the first error.
    pub fn answered(self) -> Result<Self> {
        ensure!(
            !self.latencies_us.is_empty(),
            "nothing was answered within the measurement; {} errors, the first: {}",
            self.errors,
            self.first_error.as_deref().unwrap_or("none")
        );
        Ok(self)
    }

    /// Number of requests that were answered within the window.
    pub fn executions(&self) -> u64 {
        self.latencies_us.len()
    }

    /// Returns the answers per second.
    #[allow(clippy::cast_precision_loss)] // far below 2^53
    pub fn rate(&self) -> f64 {
        self.executions() as f64 / self.seconds
    }
}

/// A running load.
#[derive(Debug)]
pub struct Running<O> {
    /// Counts the requests.
    pub meter: Arc<Meter>,
    load: Arc<Load<O>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<()>>,
}

impl<O: Operation> Running<O> {
    /// Stops sending, waits for pending requests, and determines the unknown outcomes.
    ///
    /// # Errors
    /// Fails if a client panicked, or an outcome cannot be determined.
    pub async fn end(self, stage: &Stage) -> Result<Counts> {
        // The send fails only if the load has already ended, which the next line checks.
        let _ = self.stop.send(true);
        self.task.await.context("the load panicked")??;
        stage.progress.end();
        stage.ask_again(&self.load.operation).await?;
        Ok(self.meter.read())
    }
}

/// Prints progress on stderr.
#[derive(Clone, Debug)]
pub struct Progress {
    name: String,
    quiet: bool,
}

impl Progress {
    /// Creates the progress output of a run.
    pub fn new(name: impl Into<String>, quiet: bool) -> Self {
        Self {
            name: name.into(),
            quiet,
        }
    }

    /// Prints a permanent line.
    pub fn say(&self, text: &str) {
        if !self.quiet {
            eprintln!("{}: {text}", self.name);
        }
    }

    /// Prints a progress line. On a terminal, the next one overwrites it; otherwise only every tenth one is printed.
    pub fn tick(&self, tick: u32, text: &str) {
        if self.quiet {
            return;
        }
        if std::io::stderr().is_terminal() {
            eprint!("\r\x1b[K{}: {text}", self.name);
            // Ignore write errors: progress is not essential.
            let _ = std::io::stderr().flush();
        } else if tick.is_multiple_of(PLAIN_PROGRESS_INTERVAL) {
            eprintln!("{}: {text}", self.name);
        }
    }

    /// Clears the progress line.
    pub fn end(&self) {
        if !self.quiet && std::io::stderr().is_terminal() {
            eprint!("\r\x1b[K");
        }
    }
}

/// Definition of a flow.
#[derive(Clone, Debug)]
pub struct FlowSpec {
    /// The document's `graph`, in YAML's flow style.
    pub graph: String,
    /// Whether a worker process runs its steps. Otherwise steps for workers wait for ever.
    pub served: bool,
}

impl FlowSpec {
    /// Returns the server settings for this flow. Without a worker, pending steps accumulate until the servers reject
    /// starts. The load test does not measure that limit, so it is raised.
    fn settings(&self) -> String {
        if self.served {
            return String::new();
        }
        // One connection uses at most half of the calls to APIs.
        format!(
            "[limits]\nflow_backlog = {BACKLOG_MAX}\nbacklog = {BACKLOG_MAX}\nhttp_calls = {HTTP_CALLS_MAX}\n"
        )
    }

    /// Returns a flow with several worker steps in a row.
    pub fn chain(steps: u32, served: bool) -> Self {
        let nodes: Vec<String> = (0..steps)
            .map(|n| format!("{{id: s{n}, componentId: {COMPONENT}, function: echo}}"))
            .collect();
        let edges: Vec<String> = (1..steps)
            .map(|n| format!("{{source: s{}, target: s{n}}}", n - 1))
            .collect();
        Self {
            graph: format!(
                "{{nodes: [{}], edges: [{}]}}",
                nodes.join(", "),
                edges.join(", ")
            ),
            served,
        }
    }
}

impl Stage {
    /// Starts the servers, the worker and the flow.
    ///
    /// # Errors
    /// Fails if one of them does not start.
    pub async fn set(options: &Options, spec: &FlowSpec, progress: Progress) -> Result<Self> {
        Self::set_after(options, spec, progress, async |_| Ok(())).await
    }

    /// Like [`set`](Self::set), but first calls `prepare`, which creates what the flow needs.
    ///
    /// # Errors
    /// Fails if something does not start, or if `prepare` fails.
    pub async fn set_after(
        options: &Options,
        spec: &FlowSpec,
        progress: Progress,
        prepare: impl AsyncFnOnce(&Client) -> Result<()>,
    ) -> Result<Self> {
        let servers = Servers::begin(options, &spec.settings()).await?;
        let client = servers.client().await?;
        prepare(&client).await?;
        let marks = account::marks(&servers).await?;
        let worker = match spec.served {
            true => Some(WorkerProcess::start(&servers)?),
            false => None,
        };
        let count = match options.all_partitions {
            true => servers.partitions().len() - 1,
            false => 1,
        };
        let flows = spread::flows(&client, &spec.graph, count).await?;
        let (flows, flow_ids): (Vec<_>, Vec<_>) = flows.into_iter().unzip();
        for flow in &flows {
            let request = PublishFlowRequest {
                flow: flow.clone(),
                ..PublishFlowRequest::default()
            };
            client.send(request).await?;
            let request = StartFlowRequest {
                flow: flow.clone(),
                without_workers: !spec.served,
                ..StartFlowRequest::default()
            };
            client.send(request).await?;
        }
        Ok(Self {
            servers,
            worker,
            requests: Arc::new(RequestLog::new(&flows[0])),
            flows,
            flow_ids,
            progress,
            marks,
        })
    }

    /// Returns the first flow's partition.
    pub fn home(&self) -> u32 {
        u32::from(self.flow_ids[0].partition().0)
    }

    /// Returns the index of the node that leads the flow's partition.
    ///
    /// # Errors
    /// Fails if the partition has no leader.
    pub async fn leader(&self) -> Result<usize> {
        let status = self.client().await?.send(GetStatusRequest {}).await?;
        let partition = status
            .partitions
            .iter()
            .find(|partition| partition.id == self.home());
        let leader = partition.map_or(0, |partition| partition.leader);
        let nodes = self.servers.nodes();
        nodes
            .iter()
            .position(|node| node.id == leader)
            .context("the flow's partition has no leader")
    }

    /// Connects the number of clients that the options require.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn clients(&self, options: &Options) -> Result<Vec<Client>> {
        let leader = match options.connect {
            Connect::Leader => self.leader().await?,
            Connect::Spread | Connect::First => 0,
        };
        let shared = usize::try_from(options.clients_per_connection)?;
        let mut clients: Vec<Client> = Vec::new();
        for number in 0..usize::try_from(options.clients)? {
            if let Some(last) = clients.last()
                && number % shared != 0
            {
                clients.push(last.clone());
                continue;
            }
            let node = match options.connect {
                Connect::Spread => number / shared,
                Connect::Leader => leader,
                Connect::First => 0,
            };
            clients.push(self.servers.client_number(node).await?);
        }
        Ok(clients)
    }

    /// Runs a load for the duration in the options.
    ///
    /// # Errors
    /// Fails if the servers do not respond or a client panics.
    pub async fn measure<O: Operation>(
        &self,
        operation: O,
        shape: Shape,
        options: &Options,
    ) -> Result<Measured> {
        let (warm_up, duration) = (options.warm_up, options.duration);
        self.measure_until(operation, shape, warm_up, async move |_: &Meter| {
            sleep(duration).await;
            Ok(())
        })
        .await
    }

    /// Starts a load. It runs until the caller ends it.
    pub fn begin<O: Operation>(&self, operation: O, shape: Shape) -> Running<O> {
        let meter = Arc::new(Meter::default());
        let load = Arc::new(Load {
            operation,
            meter: Arc::clone(&meter),
            requests: Arc::clone(&self.requests),
        });
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(Arc::clone(&load).run(shape, stopped));
        Running {
            meter,
            load,
            stop,
            task,
        }
    }

    /// Runs a load. The measuring window ends when `window_ends` returns.
    ///
    /// # Errors
    /// See [`Self::measure`]. Also returns errors of `window_ends`.
    pub async fn measure_until<O: Operation>(
        &self,
        operation: O,
        shape: Shape,
        warm_up: Duration,
        window_ends: impl AsyncFnOnce(&Meter) -> Result<()>,
    ) -> Result<Measured> {
        let mut running = self.begin(operation, shape);
        let meter = Arc::clone(&running.meter);
        sleep(warm_up).await;
        let before = Usage::of(&self.servers).await?;
        let worker_before = self.worker_cpu_seconds()?;
        meter.open();
        let begun = Instant::now();
        let mut samples = Vec::new();
        let course = self.watch(&meter, begun, &mut samples);
        tokio::select! {
            ended = window_ends(&meter) => ended?,
            () = course => {}
            ended = &mut running.task => {
                ended.context("the load panicked")??;
                anyhow::bail!("the load ended too early");
            }
        }
        meter.close();
        let seconds = begun.elapsed().as_secs_f64();
        // The rest of the last second, if it is long enough to be useful.
        let since = seconds - samples.last().map_or(0.0, |sample: &Sample| sample.at_s);
        if since >= LAST_SAMPLE_MIN.as_secs_f64() {
            samples.push(meter.sample(
                Duration::from_secs_f64(seconds),
                Duration::from_secs_f64(since),
            ));
        }
        let after = Usage::of(&self.servers).await?;
        let worker_cpu_seconds = self.worker_cpu_seconds()? - worker_before;
        let counts = running.end(self).await?;
        Ok(Measured {
            shape,
            seconds,
            latencies_us: counts.latencies_us,
            errors: counts.errors,
            overflow: counts.overflow,
            first_error: counts.first_error,
            used: (before, after),
            worker_cpu_seconds,
            samples,
        })
    }

    fn worker_cpu_seconds(&self) -> Result<f64> {
        self.worker
            .as_ref()
            .map_or(Ok(0.0), WorkerProcess::cpu_seconds)
    }

    /// Takes and prints a sample every second. Never returns.
    async fn watch(&self, meter: &Meter, begun: Instant, samples: &mut Vec<Sample>) {
        let mut ticks = interval_at(begun + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = begun;
        for tick in 1..u32::MAX {
            ticks.tick().await;
            let sample = meter.sample(begun.elapsed(), last.elapsed());
            last = Instant::now();
            self.progress.tick(
                tick,
                &format!(
                    "{:.0} s, {:.0}/s, p50 {:.1} ms, p99 {:.1} ms, {} pending, {} errors",
                    sample.at_s,
                    sample.rate_per_s,
                    sample.p50_ms,
                    sample.p99_ms,
                    meter.in_flight(),
                    sample.errors
                ),
            );
            samples.push(sample);
        }
    }

    /// Determines unknown outcomes by repeating the requests with their request ids.
    async fn ask_again<O: Operation>(&self, operation: &O) -> Result<()> {
        let unknown = self.requests.take_unknown();
        if unknown.is_empty() {
            return Ok(());
        }
        self.progress.say(&format!(
            "repeating {} requests with an unknown outcome",
            unknown.len()
        ));
        for part in unknown.chunks(REPEATS_AT_ONCE) {
            let asked = part
                .iter()
                .enumerate()
                .map(|(slot, id)| ask(operation, slot, id));
            for execution in join_all(asked).await {
                self.requests.acknowledge(execution?);
            }
        }
        Ok(())
    }

    /// Checks all executions of this stage against the journals.
    ///
    /// # Errors
    /// Fails if an execution is missing, duplicated or wrong.
    pub async fn settle(&self, expected: Expected) -> Result<Account> {
        let executions = self.requests.executions();
        self.progress.say(&format!(
            "checking {} executions against the journals of all nodes",
            executions.len()
        ));
        account::settle(
            &self.servers,
            &self.marks,
            &self.flow_ids,
            &executions,
            expected,
        )
        .await
        .context("the journals do not match the clients' answers")
    }

    /// Stops the flows if the servers existed before this run. Finished executions remain.
    ///
    /// # Errors
    /// Fails if the servers do not respond.
    pub async fn leave(&self) -> Result<()> {
        if let Servers::Existing { .. } = self.servers {
            let client = self.client().await?;
            for flow in &self.flows {
                let request = StopFlowRequest {
                    flow: flow.clone(),
                    ..StopFlowRequest::default()
                };
                client.send(request).await?;
            }
        }
        Ok(())
    }

    /// Connects to the servers.
    ///
    /// # Errors
    /// Fails if no server responds.
    pub async fn client(&self) -> Result<Client> {
        self.servers.client().await
    }
}

async fn ask<O: Operation>(
    operation: &O,
    slot: usize,
    request_id: &str,
) -> Result<tidemill_types::ExecutionId> {
    let deadline = Instant::now() + REPEAT_PATIENCE;
    loop {
        match operation.repeat(slot, request_id).await {
            Ok(execution) => return Ok(execution),
            Err(Failure::Rejected(why) | Failure::Unknown(why)) => ensure!(
                Instant::now() < deadline,
                "cannot determine the outcome of request {request_id}: {why}"
            ),
        }
        sleep(REPEAT_PAUSE).await;
    }
}
