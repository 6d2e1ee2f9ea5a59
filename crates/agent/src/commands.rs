//! The commands that run on the agent's machine.

use std::{io::IsTerminal as _, path::PathBuf};

use clap::{Args, Subcommand};
use tidemill_types::log::OneLine;
use tokio_util::sync::CancellationToken;

use crate::{
    AgentError, Folder, Invitation,
    check::check,
    join, stop_signal,
    upgrade::{is_child, launch},
};

/// A command for the agent's machine.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Join an agent with an invitation, and run its steps on this machine.
    Join(Join),
    /// Run the steps of the agent that this machine has joined.
    Run(Place),
    /// Check each part of the way from this machine to the cluster.
    Check(Place),
}

/// The arguments of `join`.
#[derive(Args)]
#[command(after_help = "\
`tidemill agent invite NAME` prints this command. It continues like `run`, also if you repeat it.")]
pub struct Join {
    /// Addresses of the nodes' gRPC ports or of their load balancer, separated by commas.
    #[arg(value_name = "URL")]
    addresses: String,
    /// The invitation (`tdmj_…`).
    invitation: String,
    /// Trust the cluster's own authority, if its certificate has this SHA-256.
    #[arg(long, value_name = "HASH")]
    ca_hash: Option<String>,
    /// Name of this machine [default: its host name].
    #[arg(long)]
    name: Option<String>,
    /// Let flows run Python code on this machine. The code can reach all addresses that the machine reaches.
    #[arg(long)]
    allow_code: bool,
    /// Let `tidemill agent upgrade` replace the program on this machine by that of the cluster.
    #[arg(long)]
    allow_upgrades: bool,
    /// Only join, such as before you set up a service.
    #[arg(long)]
    no_run: bool,
    #[command(flatten)]
    place: Place,
}

impl std::fmt::Debug for Join {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Join")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

/// Where the machine keeps its files.
#[derive(Args, Debug)]
pub struct Place {
    /// Folder with agent.toml and the token of this machine.
    #[arg(
        long,
        env = "TIDEMILL_AGENT_FOLDER",
        default_value = "tidemill-agent-data"
    )]
    folder: PathBuf,
}

impl Command {
    /// Runs the command. The agent runs until it gets a stop signal.
    ///
    /// # Errors
    /// The command has failed, or the machine was removed.
    pub async fn run(self) -> Result<(), AgentError> {
        let (folder, _lock) = match self {
            Self::Check(place) => return check(&Folder::new(place.folder)).await,
            Self::Run(place) => {
                let folder = Folder::new(place.folder);
                // Before the lock, which would create a mistyped folder.
                folder.joined()?;
                let lock = (!is_child()).then(|| folder.lock()).transpose()?;
                (folder, lock)
            }
            Self::Join(asked) => {
                let folder = Folder::new(asked.place.folder);
                let lock = folder.lock()?;
                let invitation = Invitation {
                    endpoints: asked.addresses.split(',').map(str::to_owned).collect(),
                    text: asked.invitation,
                    ca_hash: asked.ca_hash,
                    machine: asked.name,
                };
                if let Some(joined) = join(&folder, invitation).await? {
                    println!("{joined}");
                }
                let settings = folder.settings()?;
                for (key, is_on, was_on) in [
                    ("code", asked.allow_code, settings.code.is_some()),
                    ("upgrades", asked.allow_upgrades, settings.upgrades),
                ] {
                    if is_on {
                        folder.switch_on(key)?;
                    } else if was_on {
                        eprintln!(
                            "agent.toml has `{key} = true`, so this agent gets that permission too."
                        );
                    }
                }
                if asked.no_run {
                    return Ok(());
                }
                (folder, Some(lock))
            }
        };
        let stop = stop_signal()?;
        // People start the agent in a terminal, and close that later. If this fails, that ends the agent as usual.
        #[cfg(unix)]
        let _ = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
        let filter = tracing_subscriber::EnvFilter::new("warn,russh=off,tidemill_agent=info");
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(|| OneLine(std::io::stderr()));
        // Fails only if the program has a log already.
        let _ = log
            .with_ansi(std::io::stderr().is_terminal())
            .with_target(false)
            // Without its terminal, this would panic.
            .log_internal_errors(false)
            .try_init();
        let stopping = CancellationToken::new();
        let signal = async {
            stop.await;
            stopping.cancel();
            std::future::pending().await
        };
        tokio::select! {
            ended = launch(&folder, &stopping) => ended,
            ended = signal => ended,
        }
    }
}
