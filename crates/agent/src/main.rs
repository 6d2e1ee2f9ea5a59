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

#[tokio::main]
async fn main() -> ExitCode {
    match Cli::parse().command.run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
