//! `tidemill-loadtest`: measures rates, latencies and the cost of an execution.
//!
//! It starts its own nodes and worker, or uses running servers. A run fails if an execution is missing in the journals.
//! Server CPU is the user and system time of the server processes within the measuring window. It is easier to compare
//! across machines than a rate. docs/loadtest.md describes the method.

mod account;
mod bench;
mod check;
mod figures;
mod harness;
mod meter;
mod operation;
mod options;
mod report;
mod requests;
mod scenario;
mod search;
mod servers;
mod shape;
mod spread;
mod usage;
mod worker;

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};

use crate::{figures::Figures, options::Options, scenario::Scenario};

/// Measure a Tidemill cluster. By default this command starts its own cluster with empty data.
#[derive(Debug, Parser)]
#[command(
    name = "tidemill-loadtest",
    version,
    after_help = "\
Examples:
  tidemill-loadtest run steps1 --clients 64 --duration 10s          closed loop: 64 clients, one request each
  tidemill-loadtest run steps3 --nodes 3 --rate 2000                open loop: 2,000 starts per second
  tidemill-loadtest run steps1 --nodes 3 --search-p99 20            highest rate whose p99 stays below 20 ms
  tidemill-loadtest run steps9 --mode accept                        start executions as fast as possible, then wait for them
  tidemill-loadtest run steps1 --endpoint http://10.0.0.1:7450      use a running cluster
  tidemill-loadtest bench --repeat 3                                the standard table, medians of three runs
  tidemill-loadtest run steps1 --output json --compare old.json --fail-over 10

The run fails (exit code 1) if an execution is lost, duplicated or wrong.
docs/loadtest.md describes the method, the scenarios and the results."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one scenario.
    Run(Run),
    /// Run the standard table in less than 15 minutes, and save the results in a file.
    Bench {
        #[command(flatten)]
        bench: bench::TableOptions,
        #[command(flatten)]
        report: Report,
    },
    /// List the scenarios.
    List,
    /// Check recorded histories and exported journals for broken promises.
    Check(check::Check),
    /// Run the worker process. `run` starts this command.
    #[command(hide = true)]
    Worker {
        /// Addresses of the cluster, separated by commas.
        #[arg(long, value_delimiter = ',')]
        endpoints: Vec<String>,
        /// Maximum number of tasks at once.
        #[arg(long)]
        concurrency: u32,
    },
}

/// Options of `run`.
#[derive(Debug, clap::Args)]
struct Run {
    /// Name of the scenario; `list` describes all of them.
    scenario: Scenario,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    report: Report,
}

/// Options for the output.
#[derive(Debug, clap::Args)]
struct Report {
    /// Print a table, or one JSON object per line.
    #[arg(long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Compare with the results in this file, which --output json has written. Prints new/old ratios.
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
    /// With --compare: exit with code 1 if a value is worse by more than this percentage.
    #[arg(long, value_name = "PERCENT", requires = "compare")]
    fail_over: Option<f64>,
    /// Write SVG plots into this folder: latency by percentile, and the load over time.
    #[arg(long, value_name = "DIR")]
    plot: Option<PathBuf>,
}

/// Format of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// A table for people.
    Table,
    /// One JSON object per line.
    Json,
}

impl Report {
    /// Prints the results, and compares and plots them if requested.
    fn print(&self, results: &[Figures]) -> Result<()> {
        match self.output {
            Output::Table => print!("{}", report::table(results)),
            Output::Json => print!("{}", report::json_lines(results)?),
        }
        if let Some(folder) = &self.plot {
            let files = report::plot::write(folder, results)?;
            eprintln!("{files} plots in {}", folder.display());
        }
        if let Some(old) = &self.compare {
            let text = report::compare::against(old, results, self.fail_over)?;
            match self.output {
                Output::Table => print!("\n{text}"),
                // Stdout carries only JSON in this case.
                Output::Json => eprint!("{text}"),
            }
        }
        Ok(())
    }
}

/// Runs a scenario repeatedly. Returns the median of each value, and the method.
async fn repeated(scenario: Scenario, options: &Options) -> Result<Vec<Figures>> {
    options.check()?;
    let mut runs: Vec<Vec<Figures>> = Vec::new();
    for _ in 0..options.repeat {
        let results = scenario.run(options).await;
        runs.push(results.with_context(|| format!("{} failed", scenario.name()))?);
    }
    let method = report::method::describe(options).await?;
    let count = runs.iter().map(Vec::len).min().unwrap_or(0);
    Ok((0..count)
        .map(|at| {
            let same = runs.iter().map(|run| run[at].clone()).collect();
            let mut result = report::median::median(same);
            result.insert("method".to_owned(), method.clone());
            result
        })
        .collect())
}

async fn execute(command: Command) -> Result<()> {
    match command {
        Command::Run(run) => run
            .report
            .print(&repeated(run.scenario, &run.options).await?),
        Command::Bench { bench, report } => report.print(&bench::run(&bench).await?),
        Command::List => {
            for scenario in Scenario::value_variants() {
                println!("{:<10} {}", scenario.name(), scenario.explain());
            }
            Ok(())
        }
        Command::Check(check) => check.run(),
        Command::Worker {
            endpoints,
            concurrency,
        } => worker::serve(endpoints, concurrency).await,
    }
}

/// Returns an error when the user or the system interrupts this program.
async fn interrupted() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    bail!("interrupted")
}

#[tokio::main]
async fn main() -> ExitCode {
    let command = Cli::parse().command;
    // After an interruption this future is dropped, which also ends the servers and the worker.
    let ended = tokio::select! {
        ended = execute(command) => ended,
        ended = interrupted() => ended,
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tidemill-loadtest: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
