//! `tidemill worker …`

use std::io::IsTerminal as _;

use clap::Subcommand;
use serde_json::json;
use tidemill_node::config::parse_log_level;
use tidemill_sdk::WorkerReport;
use tidemill_types::log::OneLine;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::{context::Context, failure::Failure};

mod example;
mod host;
mod list;
mod node;
mod python;

#[derive(Debug, Subcommand)]
pub enum Worker {
    List(list::List),
    Example(example::Example),
    Python(python::Python),
    #[command(hide = true)]
    Host(host::Host),
    Node(node::Node),
}

impl Worker {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::List(command) => command.run(context).await,
            Self::Example(command) => command.run(context).await,
            Self::Python(command) => command.run(context).await,
            Self::Host(command) => command.run(context),
            Self::Node(command) => command.run(context).await,
        }
    }
}

/// Writes the log of a worker to stderr. `with_time` is false if the reader adds the time itself.
fn log_to_stderr(with_time: bool) -> Result<(), Failure> {
    let log = tracing_subscriber::fmt()
        .with_env_filter(log_filter()?)
        .with_writer(|| OneLine(std::io::stderr()))
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    if with_time {
        log.init();
    } else {
        log.without_time().init();
    }
    Ok(())
}

fn log_filter() -> Result<EnvFilter, Failure> {
    const VARIABLE: &str = "TIDEMILL_LOG_LEVEL";
    let level = std::env::var(VARIABLE).ok();
    let level = level.filter(|level| !level.is_empty());
    let level = level.unwrap_or_else(|| "info".to_owned());
    let filter = parse_log_level(&level)
        .map_err(|error| Failure::usage(format!("{VARIABLE}: {level:?} is {error}")))?;
    Ok(EnvFilter::new(filter))
}

/// Returns a future that completes when somebody asks the command to stop. Call this before any work begins: an early signal
/// must not kill the process.
pub(super) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        tokio::spawn(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            // The second signal exits at once; the leases expire on their own.
            std::process::exit(1);
        });
    })
}

/// Prints what a worker has done.
fn show(context: &Context, report: &WorkerReport) -> Result<(), Failure> {
    context.output.answer(
        json!({
            "taken": report.taken,
            "accepted": report.accepted,
            "already": report.already,
            "lost": report.lost,
            "invalid": report.invalid,
            "panics": report.panics,
            "unanswered": report.unanswered,
            "abandoned": report.abandoned,
            "connections": report.connections,
        }),
        format!(
            "{} tasks received, {} completions accepted, {} duplicates, {} leases lost, {} not completed",
            report.taken,
            report.accepted,
            report.already,
            report.lost,
            report.unanswered + report.abandoned,
        ),
    )
}
