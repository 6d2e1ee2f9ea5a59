//! The measured servers: new ones with empty data, or existing ones at their endpoints.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::{Client, api::GetStatusRequest};
use tidemill_tests::Cluster;

use crate::{options::Options, spread};

/// A server.
#[derive(Clone, Debug)]
pub struct ServerNode {
    /// Id of the node in the cluster.
    pub id: u64,
    /// Address for clients: `http://HOST:PORT`.
    pub endpoint: String,
    /// `HOST:PORT` of the HTTP port.
    pub http: String,
    /// Process id, if this program started the node and it is running.
    pub pid: Option<u32>,
}

/// All servers of a run.
#[derive(Debug)]
pub enum Servers {
    /// Servers that this program started. They stop when this value is dropped.
    Own(Box<Cluster>),
    /// Existing servers. Their data remains after the run.
    Existing {
        /// The members of the cluster.
        nodes: Vec<ServerNode>,
        /// Ids of the catalog and the partitions.
        partitions: Vec<u32>,
    },
}

impl Servers {
    /// Starts the servers, or connects to existing ones. New servers get the given sections in their configuration.
    ///
    /// # Errors
    /// Fails if the servers do not become ready or do not respond.
    pub async fn begin(options: &Options, settings: &str) -> Result<Self> {
        if options.endpoint.is_empty() {
            let nodes = usize::try_from(options.nodes)?;
            let mut builder = Cluster::builder(nodes).name("loadtest").settings(settings);
            if let Some(binary) = &options.binary {
                builder = builder.binary(binary);
            }
            if let Some(partitions) = options.partitions {
                builder = builder.partitions(partitions);
            }
            let cluster = builder.start().await?;
            if let Some(replicas) = options.replicas {
                spread::replicas(&cluster, replicas).await?;
            }
            if options.all_partitions {
                spread::leaders(&cluster).await?;
            }
            return Ok(Self::Own(Box::new(cluster)));
        }
        let client = Client::connect(&options.endpoint).await?;
        let status = client.send(GetStatusRequest {}).await?;
        let nodes: Vec<ServerNode> = status
            .members
            .into_iter()
            .filter(|member| !member.grpc.is_empty())
            .map(|member| ServerNode {
                id: member.id,
                endpoint: format!("http://{}", member.grpc),
                http: member.http,
                pid: None,
            })
            .collect();
        ensure!(
            !nodes.is_empty() && nodes.iter().all(|node| !node.http.is_empty()),
            "the servers do not return the gRPC and HTTP addresses of all members"
        );
        Ok(Self::Existing {
            nodes,
            partitions: status
                .partitions
                .iter()
                .map(|partition| partition.id)
                .collect(),
        })
    }

    /// Returns all servers.
    pub fn nodes(&self) -> Vec<ServerNode> {
        match self {
            Self::Own(cluster) => cluster
                .nodes
                .iter()
                .map(|node| ServerNode {
                    id: node.id,
                    endpoint: node.endpoint(),
                    http: node.http.clone(),
                    pid: node.pid(),
                })
                .collect(),
            Self::Existing { nodes, .. } => nodes.clone(),
        }
    }

    /// Returns whether a node is running. Existing servers are assumed to run.
    pub fn runs(&self, node: &ServerNode) -> bool {
        matches!(self, Self::Existing { .. }) || node.pid.is_some()
    }

    /// Returns the ids of the catalog and the partitions.
    pub fn partitions(&self) -> Vec<u32> {
        match self {
            Self::Own(cluster) => cluster.groups(),
            Self::Existing { partitions, .. } => partitions.clone(),
        }
    }

    /// Returns the addresses of all nodes. Each client starts with a different one.
    pub fn endpoints_for(&self, client: usize) -> Vec<String> {
        let mut endpoints: Vec<String> =
            self.nodes().into_iter().map(|node| node.endpoint).collect();
        let count = endpoints.len().max(1);
        endpoints.rotate_left(client % count);
        endpoints
    }

    /// Connects a client that starts with the first node.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn client(&self) -> Result<Client> {
        self.client_number(0).await
    }

    /// Connects one of many clients, each with its own connection.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn client_number(&self, client: usize) -> Result<Client> {
        Ok(Client::connect(self.endpoints_for(client)).await?)
    }

    /// Connects a client to this node only.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn client_of(&self, node: &ServerNode) -> Result<Client> {
        let client = Client::builder([&node.endpoint]).discover(false);
        Ok(client.connect().await?)
    }

    /// Returns the cluster that this program started, whose nodes may be killed and restarted.
    ///
    /// # Errors
    /// Fails for existing servers.
    pub fn own(&mut self) -> Result<&mut Cluster> {
        match self {
            Self::Own(cluster) => Ok(cluster),
            Self::Existing { .. } => anyhow::bail!("the servers at --endpoint must not be changed"),
        }
    }

    /// Returns the size of all data folders, without the reserve for a full disk.
    ///
    /// # Errors
    /// Fails for existing servers, or if a folder cannot be read.
    pub fn disk_bytes(&self) -> Result<u64> {
        match self {
            Self::Own(cluster) => cluster
                .nodes
                .iter()
                .map(|node| folder_bytes(&node.data_dir))
                .sum(),
            Self::Existing { .. } => {
                anyhow::bail!("the data folders of the servers at --endpoint are unknown")
            }
        }
    }
}

/// Returns the size of a folder. Ignores files that disappear meanwhile.
///
/// # Errors
/// Fails if the folder cannot be read.
fn folder_bytes(folder: &Path) -> Result<u64> {
    let mut bytes = 0;
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error).with_context(|| folder.display().to_string()),
    };
    for entry in entries {
        let entry = entry?;
        // The reserve for a full disk does not depend on the stored data.
        if entry.file_name() == "BALLAST" {
            continue;
        }
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path())?,
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(bytes)
}

/// Returns the path of the server's binary.
///
/// # Errors
/// Fails if there is none.
pub fn binary(options: &Options) -> Result<PathBuf> {
    match &options.binary {
        Some(binary) => Ok(binary.clone()),
        None => tidemill_tests::tidemill_binary(),
    }
}
