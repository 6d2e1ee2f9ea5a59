//! `tidemill dev`

use clap::Args;
use tidemill_agent::{Folder, Invitation};
use tidemill_node::config::KeySource;
use tidemill_sdk::Client;
use tidemill_server::{Config, Running};
use tidemill_types::text::shell_word;

use super::{
    agent,
    server::{Overrides, serve},
};
use crate::{cli::ENDPOINT_DEFAULT, context::Context, failure::Failure};

/// The log of a development server has what needs attention, and the texts of `log` steps.
const QUIET: &str = "warn,tidemill::flow=info";
/// Name of the agent of `--agent`.
const AGENT: &str = "local";
/// Pause before that agent looks again whether the server runs.
const AGENT_WAITS: std::time::Duration = std::time::Duration::from_millis(100);

/// Run a development server: one node with one partition, no configuration needed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill dev                          data in ./tidemill-data, kept between runs
  tidemill dev --data-dir /tmp/try      data in another folder; delete it to start afresh
  tidemill dev --agent                  with an agent, to try docs/agents.md on one machine
  tidemill dev --login                  then run `tidemill admin create ada` to get a token")]
pub struct Dev {
    /// Need a token for every request, like a cluster with certificates.
    #[arg(long)]
    login: bool,
    /// Also run the agent `local` in this process, for connections with `agent: local`.
    #[arg(long, conflicts_with = "login")]
    agent: bool,
    /// Let connections with `file:///` use this folder. May be repeated.
    #[arg(long, value_name = "PATH")]
    folder: Vec<std::path::PathBuf>,
    /// Run the components of the Open Integration Hub in this folder.
    #[arg(long, value_name = "FOLDER")]
    components: Option<std::path::PathBuf>,
    /// Log everything that a server of a cluster logs, such as its configuration.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    pub overrides: Overrides,
}

impl Dev {
    pub async fn run(self, _context: &Context) -> Result<(), Failure> {
        let mut overrides = self.overrides.resolve();
        overrides.set("cluster_name", "dev");
        overrides.set("partitions", "1");
        if self.login {
            overrides.set("access.required", "true");
        }
        if self.overrides.node_id.is_none() {
            overrides.set("node_id", "1");
        }
        // Whoever draws flows here has also started the server.
        overrides.set_default("webhook.secret_env", "*");
        if !self.verbose {
            overrides.set_default("log.level", QUIET);
        }
        if can_run_code() {
            overrides.set_default("python.enabled", "true");
            // It runs the code of the person who has started it.
            overrides.set_default("python.insecure_no_sandbox", "true");
        }
        if let Some(folder) = &self.components {
            tidemill_oih_components::find(std::slice::from_ref(folder)).map_err(Failure::usage)?;
            let folder = std::path::absolute(folder)?;
            overrides.set("components.folder", folder.display().to_string());
            overrides.set_default("components.insecure_no_sandbox", "true");
        }
        let mut config = Config::load(None, &overrides)
            .map_err(|error| Failure::failed("CONFIG", error.to_string()))?;
        // An existing data folder keeps its number of partitions.
        config.partitions_chosen = false;
        config.creates_cluster = true;
        for folder in &self.folder {
            let unusable =
                |error| Failure::usage(format!("--folder {}: {error}", folder.display()));
            config
                .folders
                .push(folder.canonicalize().map_err(unusable)?);
        }
        // A single node can have a key of its own, which it creates in its data folder.
        config.secrets.get_or_insert(KeySource::Own);
        if !self.agent {
            return serve(config, greeting).await;
        }
        let (folder, grpc) = (config.data_dir.join("agent"), config.grpc);
        if grpc.port() == 0 || config.needs_token() {
            return Err(Failure::usage(
                "--agent needs a fixed gRPC port, and a server that needs no tokens",
            ));
        }
        let agent = async {
            if let Err(failure) = run_agent(Folder::new(folder), format!("http://{grpc}")).await {
                eprintln!("The agent `{AGENT}` does not run: {}", failure.message());
            }
            std::future::pending().await
        };
        tokio::select! {
            ended = serve(config, greeting) => ended,
            ended = agent => ended,
        }
    }
}

/// Runs an agent like one on another machine. It joins when the server first starts.
async fn run_agent(folder: Folder, endpoint: String) -> Result<(), Failure> {
    let stop = tidemill_agent::stop_signal().map_err(agent::failure)?;
    let endpoints = vec![endpoint];
    let client = loop {
        match Client::connect(&endpoints).await {
            Ok(client) => break client,
            Err(_) => tokio::time::sleep(AGENT_WAITS).await,
        }
    };
    if folder.has_joined() {
        // The server may have another port than the last time.
        folder.set_endpoints(&endpoints).map_err(agent::failure)?;
    } else {
        let (invited, _) = agent::invite::invitation(&client, AGENT).await?;
        let invitation = Invitation {
            endpoints,
            text: invited.invitation,
            ca_hash: None,
            machine: Some("dev".to_owned()),
        };
        tidemill_agent::join(&folder, invitation)
            .await
            .map_err(agent::failure)?;
    }
    if can_run_code() {
        // It runs the code of the person who has started it.
        for key in ["code", "code_insecure_no_sandbox"] {
            folder.switch_on(key).map_err(agent::failure)?;
        }
    }
    println!(
        "The agent `{AGENT}` runs too. A connection with `agent: {AGENT}` reaches this machine and its private networks."
    );
    tidemill_agent::run(&folder, stop)
        .await
        .map_err(agent::failure)
}

/// Returns whether the shell finds Python or Node.js.
fn can_run_code() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has = |name| std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
    has("python3") || has("node")
}

/// Tells people where everything is, and what to try next.
fn greeting(running: &Running) -> String {
    let config = &running.node.config;
    let (url, grpc) = (running.url(), running.grpc);
    let data = config.data_dir.display();
    let console = if running.has_console() {
        format!("{url}/console/")
    } else {
        "not in this binary: run `make console`, then build again".to_owned()
    };
    let next = if config.needs_token() {
        format!(
            "Create your account in another terminal. This prints a link for your browser:

    tidemill admin create ada --link --data-dir {}",
            shell_word(&data.to_string())
        )
    } else {
        let endpoint = match grpc.to_string() {
            default if default == ENDPOINT_DEFAULT => String::new(),
            other => format!(" --endpoint {other}"),
        };
        format!(
            "Open the console and play a sample flow. To try a worker too, run this in another terminal:

    tidemill worker example{endpoint}"
        )
    };
    format!(
        "Tidemill is running. It keeps its data in {data}.

    Console     {console}
    Webhooks    {url}/hook/FLOW
    gRPC        {grpc}

{next}
"
    )
}
