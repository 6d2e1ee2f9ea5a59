//! `tidemill-agent`: the commands of `tidemill agent` that run on the agent's machine, without the server.

use std::process::ExitCode;

use clap::Parser;
use tidemill_agent::commands::Command;

/// Sends the requests of Tidemill's flows from this machine, behind a firewall.
#[derive(Parser)]
#[command(name = "tidemill-agent", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

fn main() -> ExitCode {
    // Before there are threads, because only this one would be confined.
    #[cfg(target_os = "linux")]
    if let Some(error) = tidemill_python::sandbox::enter() {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    run()
}

#[tokio::main]
async fn run() -> ExitCode {
    match Cli::parse().command.run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
