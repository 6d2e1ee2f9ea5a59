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
    // The lines that `tidemill agent invite` prints, and the start after an upgrade, have this word first.
    let args = std::env::args_os()
        .enumerate()
        .filter(|(at, word)| *at != 1 || word != "agent");
    match Cli::parse_from(args.map(|(_, word)| word))
        .command
        .run()
        .await
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
