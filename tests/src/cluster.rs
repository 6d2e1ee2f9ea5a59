//! A cluster of real processes.

use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, GetStatusRequest, GetStatusResponse},
};

use crate::{
    Cli, Node,
    binary::tidemill_binary,
    http::Http,
    journal::Chain,
    node::Launcher,
    wait::{until, within},
};

/// Maximum time until a partition has a leader, even while a build runs on the same machine.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// Settings for a new [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    nodes: usize,
    partitions: u32,
    settings: String,
    data_roots: BTreeMap<u64, PathBuf>,
    binary: Option<PathBuf>,
    name: String,
    launcher: Launcher,
}

impl ClusterBuilder {
    /// Runs the nodes on these cores. `cores` has the format of `taskset -c`.
    #[must_use]
    pub fn on_cores(mut self, cores: &str) -> Self {
        self.launcher.before = ["taskset", "-c", cores].map(str::to_owned).to_vec();
        self
    }

    /// Sets an environment variable for all nodes.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        let variable = (name.to_owned(), value.to_owned());
        self.launcher.variables.push(variable);
        self
    }

    /// Sets the number of partitions besides the catalog. Default: 1 for one node, otherwise 2.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Appends TOML sections, such as `[storage]`, to each node's configuration.
    #[must_use]
    pub fn settings(mut self, toml: &str) -> Self {
        toml.clone_into(&mut self.settings);
        self
    }

    /// Stores a node's data in this folder instead of the cluster's temporary folder.
    #[must_use]
    pub fn data_root(mut self, id: u64, folder: impl Into<PathBuf>) -> Self {
        self.data_roots.insert(id, folder.into());
        self
    }

    /// Sets the binary. Default: see [`tidemill_binary`].
    #[must_use]
    pub fn binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.binary = Some(binary.into());
        self
    }

    /// Sets the cluster's name. Default: `test`.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Writes the nodes' configurations, but starts no node.
    ///
    /// # Errors
    /// If there is no binary or no free port, or if a file cannot be written.
    pub fn prepare(self) -> Result<Cluster> {
        let binary = match &self.binary {
            Some(binary) => binary.clone(),
            None => tidemill_binary()?,
        };
        let folder = tempfile::Builder::new()
            .prefix("tidemill-test-")
            .tempdir()?;
        let mut cluster = Cluster {
            nodes: Vec::new(),
            folder: Some(folder),
            binary,
            options: self.clone(),
        };
        for id in 1..=self.nodes as u64 {
            let node = cluster.place(id)?;
            cluster.nodes.push(node);
        }
        let mut members = "bootstrap = [\n".to_owned();
        for node in &cluster.nodes {
            let _ = writeln!(
                members,
                "  {{ id = {}, peer = \"{}\", grpc = \"{}\", http = \"{}\" }},",
                node.id, node.peer, node.grpc, node.http
            );
        }
        members.push(']');
        for node in &cluster.nodes {
            cluster.write_config(node, &members)?;
        }
        Ok(cluster)
    }

    /// Starts the nodes and waits until all are ready.
    ///
    /// # Errors
    /// If a node does not become ready.
    pub async fn start(self) -> Result<Cluster> {
        let mut cluster = self.prepare()?;
        for node in &mut cluster.nodes {
            node.launch()?;
        }
        for node in &mut cluster.nodes {
            node.await_ready().await?;
        }
        Ok(cluster)
    }
}

/// A cluster of local nodes. Dropping it kills their processes.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, sorted by id. Ids start at 1.
    pub nodes: Vec<Node>,
    folder: Option<TempDir>,
    binary: PathBuf,
    options: ClusterBuilder,
}

impl Cluster {
    /// Returns the default settings for a cluster with this number of nodes.
    #[must_use]
    pub fn builder(nodes: usize) -> ClusterBuilder {
        ClusterBuilder {
            nodes,
            partitions: if nodes == 1 { 1 } else { 2 },
            settings: String::new(),
            data_roots: BTreeMap::new(),
            binary: None,
            name: "test".to_owned(),
            launcher: Launcher::default(),
        }
        // Most tests look for a leader and then do something to it.
        .variable("TIDEMILL_CLUSTER_BALANCE_LEADERS", "false")
    }

    /// Starts a cluster with default settings, and waits until all nodes are ready.
    ///
    /// # Errors
    /// See [`ClusterBuilder::start`].
    pub async fn start(nodes: usize) -> Result<Self> {
        Self::builder(nodes).start().await
    }

    fn root(&self) -> PathBuf {
        self.folder
            .as_ref()
            .expect("the folder exists until the cluster is dropped")
            .path()
            .to_path_buf()
    }

    fn place(&self, id: u64) -> Result<Node> {
        let folder = self.root().join(format!("node-{id}"));
        std::fs::create_dir_all(&folder)?;
        let address = || tidemill_test_servers::free_address().to_string();
        let data_root = self
            .options
            .data_roots
            .get(&id)
            .cloned()
            .unwrap_or_else(|| folder.clone());
        Ok(Node {
            id,
            grpc: address(),
            http: address(),
            peer: address(),
            data_dir: data_root.join("data"),
            config: folder.join("node.toml"),
            log: folder.join("log"),
            client: Http::default(),
            binary: self.binary.clone(),
            launcher: self.options.launcher.clone(),
            process: None,
            creates_cluster: true,
        })
    }

    fn write_config(&self, node: &Node, cluster: &str) -> Result<()> {
        let settings = &self.options.settings;
        // Nodes with access control but without certificates recognise each other by this key.
        let needs_key = settings.contains("required = true") && !settings.contains("[secrets]");
        let key = format!("\n[secrets]\nkey = \"{}\"", "ab".repeat(32));
        let text = format!(
            "cluster_name = \"{}\"\nnode_id = {}\ndata_dir = \"{}\"\npartitions = {}\n\n\
             [listen]\ngrpc = \"{}\"\nhttp = \"{}\"\npeer = \"{}\"\n\n[cluster]\n{cluster}\n\n{settings}{}\n",
            self.options.name,
            node.id,
            node.data_dir.display(),
            self.options.partitions,
            node.grpc,
            node.http,
            node.peer,
            if needs_key { &key } else { "" }
        );
        std::fs::write(&node.config, text)?;
        Ok(())
    }

    /// Returns the node with this id.
    ///
    /// # Panics
    /// If there is no such node.
    #[must_use]
    pub fn node(&self, id: u64) -> &Node {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .expect("the test uses only ids of existing nodes")
    }

    /// Returns the node with this id.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes
            .iter_mut()
            .find(|node| node.id == id)
            .expect("the test uses only ids of existing nodes")
    }

    /// Returns the gRPC endpoints of all nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(Node::endpoint).collect()
    }

    /// Returns a client that knows all nodes.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.endpoints()).await?)
    }

    /// Returns a client that sends all its requests to this node.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn client_of(&self, id: u64) -> Result<Client> {
        let client = Client::builder([self.node(id).endpoint()])
            .discover(false)
            .connect()
            .await?;
        Ok(client)
    }

    /// Returns the command line client with this cluster's endpoints.
    #[must_use]
    pub fn cli(&self) -> Cli {
        Cli::new(self.binary.clone(), self.endpoints())
    }

    /// Returns the status of the cluster as this node reports it.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn status_of(&self, id: u64) -> Result<GetStatusResponse> {
        Ok(self.client_of(id).await?.send(GetStatusRequest {}).await?)
    }

    /// Returns the ids of the running nodes.
    #[must_use]
    pub fn running(&self) -> Vec<u64> {
        self.nodes
            .iter()
            .filter(|node| node.pid().is_some())
            .map(|node| node.id)
            .collect()
    }

    /// Waits until a partition has a leader, and returns the leader's id. A running node must name the leader, and the
    /// leader must confirm it.
    ///
    /// # Errors
    /// If there is no leader within the time limit.
    pub async fn leader_of(&self, partition: u32) -> Result<u64> {
        within(
            LEADER_TIMEOUT,
            &format!("a leader of partition {partition}"),
            async || {
                for id in self.running() {
                    let named = self.leader_by(id, partition).await;
                    let Some(leader) = named.filter(|leader| self.running().contains(leader))
                    else {
                        continue;
                    };
                    if leader == id || self.leader_by(leader, partition).await == Some(leader) {
                        return Some(leader);
                    }
                }
                None
            },
        )
        .await
    }

    async fn leader_by(&self, id: u64, partition: u32) -> Option<u64> {
        let status = self.status_of(id).await.ok()?;
        let mut partitions = status.partitions.iter();
        let found = partitions.find(|status| status.id == partition)?;
        (found.leader != 0).then_some(found.leader)
    }

    /// Starts a stopped node and waits until it is ready.
    ///
    /// # Errors
    /// If the node does not become ready.
    pub async fn restart(&mut self, id: u64) -> Result<()> {
        let node = self.node_mut(id);
        node.launch()?;
        node.await_ready().await
    }

    /// Starts another node, which contacts a running one. It is not a member until `tidemill cluster add` adds it.
    /// Returns its id.
    ///
    /// # Errors
    /// If the node cannot be started.
    pub fn launch_joining(&mut self) -> Result<u64> {
        let id = self.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
        let mut node = self.place(id)?;
        let by = self
            .nodes
            .iter()
            .find(|node| node.pid().is_some())
            .context("no node is running")?
            .peer
            .clone();
        self.write_config(&node, &format!("join = \"{by}\""))?;
        node.launch()?;
        self.nodes.push(node);
        Ok(id)
    }

    /// Returns the ids of all partitions, including the catalog.
    #[must_use]
    pub fn groups(&self) -> Vec<u32> {
        (0..=self.options.partitions).collect()
    }

    /// Waits until all running nodes have the same journal heads. Then reads every journal from every node and verifies
    /// it. Returns the journals, sorted by partition.
    ///
    /// # Errors
    /// If a chain is broken, or if the nodes have different journals.
    pub async fn verified_journal(&self) -> Result<Vec<Chain>> {
        let nodes = self.running();
        // A journal may grow meanwhile, for example when it is archived. So all nodes are read up to these heads.
        let heads = until("equal journal heads on all nodes", async || {
            let mut all = Vec::new();
            for id in &nodes {
                let client = self.client_of(*id).await.ok()?;
                all.push(client.send(GetHeadsRequest::default()).await.ok()?.heads);
            }
            all.dedup();
            (all.len() <= 1).then(|| all.concat())
        })
        .await?;
        let mut chains = Vec::new();
        for id in &nodes {
            let client = self.client_of(*id).await?;
            chains.clear();
            for partition in self.groups() {
                let head = heads.iter().find(|head| head.partition == partition);
                let head = head.with_context(|| format!("no head of partition {partition}"))?;
                let chain = Chain::read_to(&client, head.clone()).await;
                chains.push(chain.with_context(|| format!("node {id}"))?);
            }
        }
        Ok(chains)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        // nextest shows this output only if the test fails. A test that fails with an error does not panic, so always
        // print it under nextest.
        let show = failed || std::env::var_os("NEXTEST").is_some();
        for node in &mut self.nodes {
            if show {
                eprintln!(
                    "--- the end of node {}'s log ---\n{}",
                    node.id,
                    node.log_tail()
                );
            }
            if node.process.is_some() {
                let _ = node.kill();
            }
        }
        if let Some(folder) = self.folder.take()
            && failed
        {
            eprintln!(
                "--- logs and data are kept in {} ---",
                folder.keep().display()
            );
        }
    }
}
