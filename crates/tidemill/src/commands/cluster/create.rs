//! `tidemill cluster create`

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidemill_access::creation;
use tidemill_node::config::ClusterStart;
use tidemill_server::Config;

use crate::{commands::server::LocalNode, context::Context, failure::Failure};

/// Time until the cluster usually exists, if all nodes run.
const CREATED_MAX: Duration = Duration::from_secs(10);

/// Create a new cluster from nodes that have no data yet. Run it once, on the first node.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill cluster create --config /etc/tidemill/node.toml

Run it on the node with the lowest id, as root or as the node's system user, while the node runs. Never
run it for a cluster that exists already: if its nodes wait, their disks are not mounted.")]
pub struct Create {
    #[command(flatten)]
    node: LocalNode,
}

impl Create {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        // The service of the node may set values that are missing here. Then nobody checks the id.
        if let Some(file) = &self.node.config
            && let Ok(config) = Config::load(Some(file), &tidemill_server::Overrides::from_env())
        {
            check_first(&config)?;
        }
        let data_dir = self.node.data_dir()?;
        if creation::exists(&data_dir) {
            let text = "this node already belongs to a cluster, so nothing has changed";
            return context
                .output
                .answer(json!({ "exists": true }), text.to_owned());
        }
        let asked = creation::ask(&data_dir, CREATED_MAX).await;
        let exists = asked.map_err(|error| Failure::failed("CREATE", format!("{error:#}")))?;
        let text = if exists {
            "the cluster exists now; its nodes need a few seconds to elect leaders"
        } else {
            "the node creates the cluster as soon as all nodes of its `bootstrap` list run; its log names the missing ones; \
             a restart of this node takes the request back"
        };
        context
            .output
            .answer(json!({ "exists": exists }), text.to_owned())
    }
}

/// Only the node with the lowest id creates the cluster. A node with `join` would ignore the request.
fn check_first(config: &Config) -> Result<(), Failure> {
    let members = match &config.cluster {
        ClusterStart::Alone => return Ok(()),
        ClusterStart::Bootstrap(members) => members,
        ClusterStart::Join(via) => {
            let text = format!(
                "node {} cannot create a cluster, because its configuration has `join = {via:?}`",
                config.node_id
            );
            return Err(Failure::usage(text).hint(
                "to add this node to the existing cluster, run `tidemill cluster add`; for a new cluster, replace `join` with \
                 the list `bootstrap`, and restart the node",
            ));
        }
    };
    let first = members.iter().map(|member| member.id).min();
    match first.filter(|first| *first < config.node_id) {
        None => Ok(()),
        Some(first) => Err(Failure::usage(format!(
            "this is node {}: run this command on node {first}",
            config.node_id
        ))),
    }
}
