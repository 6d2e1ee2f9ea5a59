//! Options of a run. All scenarios share them, so that results are comparable.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, bail, ensure};
use clap::{Parser, ValueEnum};
use tidemill_types::duration::FlowDuration;

use crate::shape::Shape;

/// Maximum number of nodes that a run starts, because they share one machine.
const NODES_MAX: u64 = 9;
/// Maximum number of clients, because each may have its own connection.
const CLIENTS_MAX: u64 = 20_000;
/// Maximum rate of an open loop.
pub const RATE_MAX: f64 = 1_000_000.0;

/// Options of all scenarios. A scenario ignores the options that it does not use.
#[derive(Clone, Debug, clap::Args)]
#[allow(clippy::struct_excessive_bools)] // switches of a command line
pub struct Options {
    /// Number of nodes to start on this machine, with empty data.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    pub nodes: u64,
    /// Use these running servers (http://HOST:PORT,...) instead of starting new ones.
    #[arg(long, value_delimiter = ',', conflicts_with = "nodes")]
    pub endpoint: Vec<String>,
    /// Number of partitions of the started servers; default: 1 on one node, otherwise 2.
    #[arg(long, conflicts_with = "endpoint")]
    pub partitions: Option<u32>,
    /// Number of replicas of each partition; default: one on each node.
    #[arg(long, conflicts_with = "endpoint")]
    pub replicas: Option<u32>,
    /// steps1, steps3, steps9: run one flow in each partition, and spread the leaders of the started servers.
    #[arg(long)]
    pub all_partitions: bool,
    /// Closed loop: number of clients with one request each at a time. Open loop: number of connections.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub clients: u64,
    /// Number of clients that share a connection, like callers within one program. Their starts share messages.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub clients_per_connection: u64,
    /// Length of the measuring window, such as 10s or 2h.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub duration: Duration,
    /// Length of the warm-up: the same load, not measured.
    #[arg(long, default_value = "1s", value_parser = duration)]
    pub warm_up: Duration,
    /// Open loop: requests per second, regardless of the servers' speed.
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Open loop: maximum number of pending requests. Further requests that are due count as errors.
    #[arg(long, default_value_t = 10_000)]
    pub max_in_flight: usize,
    /// Search the highest open-loop rate whose p99 stays below this number of milliseconds.
    #[arg(long, value_name = "MS", value_parser = positive)]
    pub search_p99: Option<f64>,
    /// Nodes to which gRPC clients connect first.
    #[arg(long, value_enum, default_value_t = Connect::Spread)]
    pub connect: Connect,
    /// Wait until the execution ends, or only until it is stored.
    #[arg(long, value_enum, default_value_t = Mode::Finish)]
    pub mode: Mode,
    /// Number of timers, waiting executions, schedules or finished executions, depending on the scenario.
    #[arg(long)]
    pub count: Option<u64>,
    /// timers: period within which all timers fall due.
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub within: Duration,
    /// timers: message size in bytes; 0 sends nothing but the due time.
    #[arg(long, default_value_t = 0)]
    pub message_bytes: usize,
    /// timers: sleep this long before any timer is due, and measure memory and disk. http: time until the API answers.
    #[arg(long, value_parser = duration)]
    pub sleep: Option<Duration>,
    /// schedules: number of schedules that fall due within 5 s.
    #[arg(long, default_value_t = 50_000)]
    pub burst: u64,
    /// fanout: number of output messages of the first step.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub fan: u32,
    /// payload: message sizes in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [256, 4_096, 65_536, 1_048_576])]
    pub bytes: Vec<usize>,
    /// endurance: interval between two lines of output.
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub every: Duration,
    /// Number of runs, each on new servers. Prints the median of each value.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=99))]
    pub repeat: u64,
    /// The server's binary; default: TIDEMILL_BIN, or the one beside this program.
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Print no progress on stderr.
    #[arg(long)]
    pub quiet: bool,
}

/// The nodes that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Connect {
    /// All nodes in turn, as behind a load balancer. They forward most calls to the leader.
    Spread,
    /// The leader of the flow's partition, so that no call is forwarded.
    Leader,
    /// The first node, even if it does not lead.
    First,
}

impl Connect {
    /// Returns the value's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Leader => "leader",
            Self::First => "first",
        }
    }
}

/// The moment at which a client's request is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// When the execution has ended.
    Finish,
    /// When the execution is stored. The run waits for all executions afterwards.
    Accept,
}

impl Mode {
    /// Returns the value's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Finish => "finish",
            Self::Accept => "accept",
        }
    }
}

impl Default for Options {
    /// Returns the defaults of the command line.
    fn default() -> Self {
        Defaults::parse_from(["defaults"]).options
    }
}

/// Parses only the options, so that the defaults are defined in one place.
#[derive(Parser)]
struct Defaults {
    #[command(flatten)]
    options: Options,
}

impl Options {
    /// Returns the shape of the load without a search.
    pub fn shape(&self) -> Shape {
        match self.rate {
            Some(rate) => Shape::Open {
                rate,
                max_in_flight: self.max_in_flight,
            },
            None => Shape::Closed {
                clients: self.clients as usize,
            },
        }
    }

    /// Rejects options that exclude each other.
    ///
    /// # Errors
    /// Names the options.
    pub fn check(&self) -> Result<()> {
        ensure!(
            self.rate.is_none() || self.search_p99.is_none(),
            "--rate and --search-p99 exclude each other: a search chooses its rates"
        );
        ensure!(
            self.duration >= Duration::from_millis(100),
            "--duration: at least 100ms"
        );
        ensure!(self.max_in_flight >= 1, "--max-in-flight: at least 1");
        Ok(())
    }

    /// Rejects --endpoint for scenarios that inspect or kill the servers' processes.
    ///
    /// # Errors
    /// Fails if --endpoint is set.
    pub fn needs_own_servers(&self, scenario: &str) -> Result<()> {
        if !self.endpoint.is_empty() {
            bail!("{scenario} starts its own servers: leave out --endpoint");
        }
        Ok(())
    }
}

/// Parses a duration as in flow documents: 250ms, 10s, 5m, 2h.
///
/// # Errors
/// Describes the allowed values.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed: FlowDuration = text
        .parse()
        .map_err(|error| format!("{error}; such as 250ms, 10s, 5m, 2h"))?;
    Ok(Duration::from_millis(parsed.ms))
}

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() && number > 0.0 => Ok(number),
        _ => Err("must be a number above 0".to_owned()),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    positive(text)
        .ok()
        .filter(|rate| *rate <= RATE_MAX)
        .ok_or_else(|| format!("must be a number above 0 and at most {RATE_MAX}"))
}
