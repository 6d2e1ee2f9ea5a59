//! `tidemill cert create`

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf};

use clap::Args;
use tidemill_node::{config::ClusterStart, tls::Authority};
use tidemill_server::Config;
use tidemill_types::NodeId;

use super::folder::{self, CA, CA_KEY, CERTIFICATE, KEY, SECRETS_KEY};
use crate::{context::Context, failure::Failure};

/// Create a certificate authority for a new cluster, and a folder with a certificate for each node. Each folder also
/// gets the key that protects the secrets of connections.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill cert create --config node.toml --out certs

The configuration of any node will do: the nodes are those in its `bootstrap` list. Copy each folder
to its node. docs/operations.md shows the steps.")]
pub struct Create {
    /// Configuration file of a node of the cluster.
    #[arg(long, env = "TIDEMILL_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Folder to create.
    #[arg(long, value_name = "FOLDER", default_value = "certs")]
    out: PathBuf,
}

impl Create {
    pub fn run(self, context: &Context) -> Result<(), Failure> {
        let overrides = tidemill_server::Overrides::from_env();
        let config = Config::load(Some(&self.config), &overrides)
            .map_err(|error| Failure::failed("CONFIG", error.to_string()))?;
        let authority = Authority::create(&config.cluster_name)?;
        if folder::exists(&self.out.join(CA_KEY))? {
            let message = format!("{} has an authority already", self.out.display());
            return Err(Failure::failed("FILE", message).hint(
                "use `tidemill cert node ID` for a new node, and `tidemill cert renew` for old certificates",
            ));
        }
        let has_key = folder::exists(&self.out.join(SECRETS_KEY))?;
        folder::create(&self.out, &authority)?;
        let mut created = Vec::new();
        for (id, hosts) in hosts(&config) {
            let issued = authority.node(id, &hosts)?;
            created.push(folder::add_node(&self.out, id, &authority, &issued)?);
        }
        folder::print(context, &created)?;
        context.output.note(format!(
            "\n\
             Copy the files of each folder to its node. Every node.toml needs these lines:\n\n\
             [tls]\n\
             ca = \"/etc/tidemill/tls/{CA}\"\n\
             certificate = \"/etc/tidemill/tls/{CERTIFICATE}\"\n\
             key = \"/etc/tidemill/tls/{KEY}\"\n\n\
             [secrets]\n\
             key_file = \"/etc/tidemill/tls/{SECRETS_KEY}\"\n\n\
             Keep {} secret and away from the nodes: with it, anyone can create a node.",
            self.out.join(CA_KEY).display()
        ));
        if !has_key {
            context.output.note(format!(
                "{SECRETS_KEY} is new. An existing cluster and its backups need their own: do not replace it."
            ));
        }
        Ok(())
    }
}

/// Returns the names and addresses of each node, as the configuration tells them to clients.
fn hosts(config: &Config) -> BTreeMap<NodeId, Vec<String>> {
    let own = [config.grpc, config.http].map(|address| address.to_string());
    let nodes = match &config.cluster {
        ClusterStart::Bootstrap(members) => members
            .iter()
            .map(|member| {
                let addresses = [&member.grpc, &member.http, &member.peer];
                (member.id, addresses.map(|address| host(address)).to_vec())
            })
            .collect(),
        ClusterStart::Alone | ClusterStart::Join(_) => {
            vec![(config.node_id, own.map(|address| host(&address)).to_vec())]
        }
    };
    let nodes = nodes.into_iter().map(|(id, hosts)| {
        let names = config.http_hosts.iter().chain(&config.webhook_host);
        let hosts = hosts.into_iter().chain(names.cloned());
        (id, hosts.filter(|host| is_usable(host)).collect())
    });
    nodes.collect()
}

/// Returns an address without its port, and an IPv6 address without its brackets.
fn host(address: &str) -> String {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

/// Returns false for `0.0.0.0` and `::`, where a node listens but nobody connects.
fn is_usable(host: &str) -> bool {
    let is_any = |address: IpAddr| address.is_unspecified();
    !host.is_empty() && !host.parse().is_ok_and(is_any)
}
