//! `tidemill server`

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;
use serde_json::json;
use tidemill_node::config::help;
use tidemill_server::{Config, OpenPort, Running};

use crate::{context::Context, failure::Failure};

/// Run a node of a cluster with the given configuration.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill server --config /etc/tidemill/node.toml
  tidemill server --config node.toml --node-id 2 --data-dir /var/lib/tidemill
  tidemill server --config node.toml --check-config      before you restart the node
  tidemill server --config node.toml --create-cluster    only the first time

Flags override environment variables, which override the file. cluster/node.toml documents every
key. On SIGTERM the node hands over its leaderships and then stops.")]
pub struct Server {
    /// Configuration file of the node.
    #[arg(long, env = "TIDEMILL_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Check the configuration and the files that it names, but start nothing.
    #[arg(long)]
    pub check_config: bool,
    /// Create a new cluster if no node has any data. Without this, the nodes wait for `tidemill cluster create`, because
    /// a disk that is not mounted looks like a new node.
    #[arg(long, env = "TIDEMILL_CREATE_CLUSTER")]
    pub create_cluster: bool,
    #[command(flatten)]
    pub overrides: Overrides,
}

/// Settings that override the configuration file. The server crate itself reads the environment variables.
#[derive(Args, Debug)]
pub struct Overrides {
    #[arg(long, value_name = "ID", help = help("node_id"))]
    pub node_id: Option<u64>,
    #[arg(long, value_name = "FOLDER", help = help("data_dir"))]
    pub data_dir: Option<PathBuf>,
    #[arg(long, value_name = "HOST:PORT", help = help("listen.grpc"))]
    pub grpc: Option<SocketAddr>,
    #[arg(long, value_name = "HOST:PORT", help = help("listen.http"))]
    pub http: Option<SocketAddr>,
    #[arg(long, value_name = "HOST:PORT", help = help("listen.peer"))]
    pub peer: Option<SocketAddr>,
}

/// Finds the data folder of a node on this machine.
#[derive(Args, Debug)]
pub struct LocalNode {
    /// Configuration file of the node.
    #[arg(long, env = "TIDEMILL_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data folder of the node. By default, that of the configuration file, or ./tidemill-data.
    #[arg(long, env = "TIDEMILL_DATA_DIR", value_name = "FOLDER")]
    data_dir: Option<PathBuf>,
}

impl LocalNode {
    /// Returns the folder. As for `tidemill server`, the flag wins over the file.
    pub fn data_dir(&self) -> Result<PathBuf, Failure> {
        match (&self.data_dir, &self.config) {
            (Some(folder), _) => Ok(folder.clone()),
            (None, Some(file)) => {
                Config::data_dir_of(file, &tidemill_server::Overrides::from_env())
                    .map_err(|error| Failure::failed("CONFIG", error.to_string()))
            }
            (None, None) => Ok("./tidemill-data".into()),
        }
    }
}

impl Overrides {
    /// Merges the environment variables and the flags; flags win.
    pub fn resolve(&self) -> tidemill_server::Overrides {
        let mut overrides = tidemill_server::Overrides::from_env();
        let flags = [
            ("node_id", self.node_id.map(|id| id.to_string())),
            (
                "data_dir",
                self.data_dir.as_ref().map(|dir| dir.display().to_string()),
            ),
            ("listen.grpc", self.grpc.map(|address| address.to_string())),
            ("listen.http", self.http.map(|address| address.to_string())),
            ("listen.peer", self.peer.map(|address| address.to_string())),
        ];
        for (key, value) in flags {
            if let Some(value) = value {
                overrides.set(key, value);
            }
        }
        overrides
    }
}

impl Server {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut config = Config::load(self.config.as_deref(), &self.overrides.resolve())
            .map_err(|error| Failure::failed("CONFIG", error.to_string()))?;
        config.creates_cluster = self.create_cluster;
        if self.check_config {
            config.refuse_open_ports().map_err(open_port)?;
            let checked = tidemill_server::check_files(&config).await;
            let unchecked =
                checked.map_err(|error| Failure::failed("CONFIG", format!("{error:#}")))?;
            if let Some(note) = unchecked {
                context.output.note(note);
            }
            for name in &config.unknown_variables {
                let note = format!("The environment variable {name} sets no option.");
                context.output.note(note);
            }
            let (id, cluster) = (config.node_id, &config.cluster_name);
            return context.output.answer(
                json!({ "valid": true, "node_id": id.0, "cluster": cluster }),
                format!("node {id} of the cluster {cluster}: the configuration is valid"),
            );
        }
        // SIGHUP reloads certificates, and must not end a node that has none. The handler stays after this line.
        // `tidemill dev` does not install it, so that it ends with its terminal.
        let _ = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
        serve(config, greeting).await
    }
}

/// Returns one line, because the output of a server is read by programs.
fn greeting(running: &Running) -> String {
    let Running {
        grpc, http, peer, ..
    } = running;
    let node = running.node.config.node_id;
    format!("tidemill {node} ready: grpc {grpc} http {http} peers {peer}")
}

/// Runs a node until it receives a stop signal. Prints the greeting when the node is ready.
pub async fn serve(config: Config, greeting: fn(&Running) -> String) -> Result<(), Failure> {
    tidemill_server::run(config, greeting)
        .await
        .map_err(|error| match error.downcast_ref::<OpenPort>() {
            Some(open) => open_port(*open),
            None => Failure::failed("SERVER", format!("{error:#}")),
        })
}

fn open_port(open: OpenPort) -> Failure {
    Failure::dangerous(open.to_string())
}
