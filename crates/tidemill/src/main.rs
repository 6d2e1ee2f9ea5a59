//! `tidemill`: the server and the command line in one binary.
//!
//! The command line calls a server through the public API, or reads files. It decides nothing about flows. Every
//! command ends with one of the exit codes in [`failure::Exit`].

use std::{process::ExitCode, sync::LazyLock};

mod browser;
mod cli;
mod commands;
mod context;
mod example;
mod failure;
mod input;
mod local_python;
mod logins;
mod output;
mod settings;
mod targets;

use tidemill::{journal, table, views};

use cli::Cli;
use context::Context;
use failure::{Exit, Failure};
use output::Output;

/// With glibc's malloc, a partition's thread spent a third of its time on many small allocations of different ages
/// (plans, rows). See docs/performance.md.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A busy tokio runtime checks its sockets only once per this many tasks. With tokio's default of 61, a busy server
/// took up to 20 ms to notice a new request.
const TASKS_PER_EVENTS: u32 = 8;

/// The commit that this binary was built from. `make release` sets it.
const COMMIT: Option<&str> = option_env!("TIDEMILL_COMMIT");

/// Returns the version, with the commit if it is known.
fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let version = env!("CARGO_PKG_VERSION");
        match COMMIT {
            None | Some("") => version.to_owned(),
            Some(commit) => format!("{version} ({commit})"),
        }
    });
    &VERSION
}

fn main() -> ExitCode {
    // Before there are threads, because only this one would be confined.
    if let Some(error) = tidemill_python::sandbox::enter() {
        eprintln!("{error}");
        return Exit::Failed.into();
    }
    tidemill_server::set_commit(COMMIT.unwrap_or_default());
    let cli = match Cli::read() {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    let output = Output {
        // They print between their changes, and must not stop halfway.
        outlives_reader: matches!(
            cli.command,
            cli::Command::Apply(_) | cli::Command::Deploy(_) | cli::Command::Secrets(_)
        ),
        ..Output::new(cli.global.output)
    };
    let context = Context::new(&cli.global, output);
    let result = tokio::runtime::Builder::new_multi_thread()
        .event_interval(TASKS_PER_EVENTS)
        .enable_all()
        .build()
        .map_err(|error| Failure::failed("RUNTIME", format!("cannot start: {error}")))
        .and_then(|runtime| {
            let result = runtime.block_on(commands::run(cli.command, &cli.targets, &context));
            // Do not wait for background tasks that the command left behind.
            runtime.shutdown_background();
            result
        });
    match result {
        Ok(()) => Exit::Done.into(),
        Err(failure) => failure.report(&context.output).into(),
    }
}

/// Reports clap's errors, which include `--help` and `--version`.
fn usage(error: &clap::Error) -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    let json = args.iter().any(|arg| arg == "--output=json")
        || args.windows(2).any(|pair| pair == ["--output", "json"]);
    if error.use_stderr() && json {
        return Failure::usage(error.to_string().trim().to_owned())
            .report(&Output::new(output::Format::Json))
            .into();
    }
    // Ignore write errors: the reader may have closed the pipe.
    let _ = error.print();
    if error.use_stderr() {
        Exit::Usage.into()
    } else {
        Exit::Done.into()
    }
}
