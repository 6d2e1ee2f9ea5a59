//! The nodes of a campaign. If this machine supports it, each node has its own host and its own disk.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::process::Signal;
use tidemill_sdk::{Client, api::GetStatusRequest};
use tokio::time::Instant;

use super::{
    Campaign,
    disk::Disk,
    network::{CLIENTS, Network, address},
    security::{Authority, Credentials},
    tools::{Switches, Sync, Tools},
};
use crate::{Node, binary::tidemill_binary, node::Launcher, within};

/// Number of hosts for nodes that join.
pub const SPARE_HOSTS: u64 = 1;
/// Number of partitions besides the catalog.
pub const PARTITIONS: u32 = 2;
/// Settings for a snapshot every few seconds, so that a node gets one after a short outage. The log must keep more
/// entries than are written during the transfer of a snapshot. Otherwise the node would need another snapshot at once.
const SNAPSHOTS: [(&str, &str); 2] = [
    ("TIDEMILL_RAFT_SNAPSHOT_ENTRIES", "200"),
    ("TIDEMILL_RAFT_SNAPSHOT_KEEP", "400"),
];
const PORTS: [u16; 3] = [7_450, 7_480, 7_470];
/// Number of nodes that keep the old release until the end of a campaign with two releases. If all members had the new
/// one, the cluster would reach a new level, and no node could go back. One node is not enough, because it may lose its
/// disk and be removed for a while.
const OLD_NODES_MIN: usize = 2;
/// Maximum time until the cluster has reached the new level after all nodes have the new release.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(30);

/// What this machine supports. Campaigns leave out the faults that need more.
#[derive(Debug)]
pub struct Machine {
    /// Hosts for the nodes. Without them, the nodes share the loopback interface, and links cannot be cut.
    pub network: Option<Network>,
    /// True if each node can have its own disk.
    pub has_disks: bool,
    /// The compiled C programs.
    pub tools: Option<Tools>,
    /// What this machine does not support, with the reasons, as text for people.
    pub missing: Vec<String>,
}

impl Machine {
    /// Finds out by trying what this machine supports.
    ///
    /// # Errors
    /// Never. The result lists what is not supported.
    pub fn prepare(folder: &Path, nodes: u64) -> Result<Self> {
        let mut missing = Vec::new();
        let mut or_missing = |what: &str, error: anyhow::Error| {
            missing.push(format!("{what}: {error:#}"));
        };
        let network = Network::create(nodes + SPARE_HOSTS)
            .map_err(|error| {
                or_missing(
                    "network faults (the nodes share the loopback interface)",
                    error,
                )
            })
            .ok();
        if network.as_ref().is_some_and(|network| !network.can_lose()) {
            or_missing(
                "lossy links",
                anyhow::anyhow!("nft is missing, or the kernel does not support it"),
            );
        }
        let tools = Tools::build(folder)
            .map_err(|error| or_missing("clock skew, fsync errors, power cuts", error))
            .ok();
        let probe = Disk::create(&folder.join("probe"));
        let has_disks = probe
            .map_err(|error| or_missing("full disks and power cuts", error))
            .is_ok();
        Ok(Self {
            network,
            has_disks,
            tools,
            missing,
        })
    }
}

/// A node of the campaign.
#[derive(Debug)]
pub struct Member {
    /// Process, ports and files of the node.
    pub node: Node,
    /// The node's own disk, if this machine supports it.
    pub disk: Option<Disk>,
    /// Controls the node's clock and disk, if this machine supports it.
    pub switches: Option<Switches>,
    /// Number of the host on which the node runs.
    pub host: u64,
    /// True while the process is paused with SIGSTOP.
    pub is_paused: bool,
    /// True if the process should be running. If it is not, it has ended by itself.
    pub should_run: bool,
    /// True if the current fault may end the process.
    pub may_end: bool,
    /// When the disk got space again after it was full.
    pub freed_at: Option<Instant>,
    /// True if the node has the old release.
    pub is_old: bool,
}

/// All nodes of a campaign.
#[derive(Debug)]
pub struct Fleet {
    /// The nodes by id.
    pub members: BTreeMap<u64, Member>,
    /// What this machine supports.
    pub machine: Machine,
    /// The settings with which clients and workers connect.
    pub credentials: Credentials,
    /// Signs the nodes' certificates. `None` if the campaign runs without access control.
    pub authority: Option<Authority>,
    folder: PathBuf,
    binary: PathBuf,
    /// The binary of the old release, in a campaign with two releases.
    old: Option<PathBuf>,
    /// Number of starts at which a node changed its release.
    pub changes: u64,
    initial: u64,
    /// Behaviour of fsync when no fault changes it.
    pub(super) sync: Sync,
}

impl Fleet {
    /// Writes the configurations of the nodes, but starts none of them. In a campaign with two releases, all nodes begin
    /// with the old one.
    ///
    /// # Errors
    /// If there is no binary, or if a file or disk cannot be created.
    pub fn prepare(folder: &Path, machine: Machine, campaign: &Campaign) -> Result<Self> {
        let mut fleet = Self {
            members: BTreeMap::new(),
            machine,
            credentials: Credentials::default(),
            authority: None,
            folder: folder.to_path_buf(),
            binary: tidemill_binary()?,
            old: campaign.old.clone(),
            changes: 0,
            initial: campaign.nodes,
            sync: if campaign.lying_disks {
                Sync::Lies
            } else {
                Sync::Works
            },
        };
        for id in 1..=campaign.nodes {
            let member = fleet.place(id, id)?;
            fleet.members.insert(id, member);
        }
        let mut list = "bootstrap = [\n".to_owned();
        for (id, Member { node, .. }) in &fleet.members {
            let (peer, grpc, http) = (&node.peer, &node.grpc, &node.http);
            let _ = writeln!(
                list,
                "  {{ id = {id}, peer = \"{peer}\", grpc = \"{grpc}\", http = \"{http}\" }},"
            );
        }
        list.push(']');
        if !campaign.is_plain {
            // The configuration lists the nodes that need a certificate.
            let first = &fleet.members.values().next().context("a node")?.node;
            write_config(first, &list, None)?;
            let (authority, credentials) = Authority::create(&fleet.binary, folder, &first.config)?;
            fleet.authority = Some(authority);
            fleet.credentials = credentials;
        }
        for member in fleet.members.values_mut() {
            member.node.client = fleet.credentials.http.clone();
            write_config(&member.node, &list, fleet.authority.as_ref())?;
        }
        Ok(fleet)
    }

    fn place(&self, id: u64, host: u64) -> Result<Member> {
        let folder = self.folder.join(format!("node-{id}"));
        std::fs::create_dir_all(&folder)?;
        let disk = match self.machine.has_disks {
            true => Some(Disk::create(&folder)?),
            false => None,
        };
        let mut launcher = Launcher {
            // Use environment variables, because the old release may reject unknown keys in its configuration
            // file.
            variables: SNAPSHOTS
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .to_vec(),
            ..Launcher::default()
        };
        let addresses: Vec<String> = match &self.machine.network {
            Some(network) => {
                let namespace_file = network.namespace_file(host).display().to_string();
                launcher.before = vec!["nsenter".to_owned(), format!("--net={namespace_file}")];
                PORTS
                    .map(|port| format!("{}:{port}", address(host)))
                    .to_vec()
            }
            None => PORTS
                .map(|_| tidemill_test_servers::free_address().to_string())
                .to_vec(),
        };
        let switches = match &self.machine.tools {
            Some(tools) => {
                let switches = Switches::create(folder.join("switches"))?;
                switches.sync(self.sync)?;
                launcher.variables.extend(tools.variables(&switches));
                Some(switches)
            }
            None => None,
        };
        let root = disk.as_ref().map_or(&*folder, Disk::path);
        Ok(Member {
            node: Node {
                id,
                grpc: addresses[0].clone(),
                http: addresses[1].clone(),
                peer: addresses[2].clone(),
                data_dir: root.join("data"),
                config: folder.join("node.toml"),
                log: folder.join("log"),
                client: self.credentials.http.clone(),
                binary: self.old.as_ref().unwrap_or(&self.binary).clone(),
                launcher,
                process: None,
                creates_cluster: true,
            },
            disk,
            switches,
            host,
            is_paused: false,
            should_run: false,
            may_end: false,
            freed_at: None,
            is_old: self.old.is_some(),
        })
    }

    /// Returns the binary of the new release.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Returns the ids of the initial nodes.
    #[must_use]
    pub fn initial_ids(&self) -> Vec<u64> {
        (1..=self.initial).collect()
    }

    /// Returns the gRPC endpoints of the initial nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        let initial = self.members.range(1..=self.initial);
        initial.map(|(_, member)| member.node.endpoint()).collect()
    }

    /// Returns the IP address of the host on which clients and workers run.
    #[must_use]
    pub fn clients_address(&self) -> String {
        match &self.machine.network {
            Some(_) => address(CLIENTS),
            None => "127.0.0.1".to_owned(),
        }
    }

    /// Returns the HTTP addresses of the initial nodes.
    #[must_use]
    pub fn http(&self) -> Vec<String> {
        let initial = self.members.range(1..=self.initial);
        initial
            .map(|(_, member)| member.node.http.clone())
            .collect()
    }

    /// Returns the node with this id.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn member(&mut self, id: u64) -> Result<&mut Member> {
        self.members
            .get_mut(&id)
            .with_context(|| format!("no node {id}"))
    }

    /// Starts another node with a new id and an empty disk. It is not a member yet.
    ///
    /// # Errors
    /// If the node cannot be started.
    pub fn launch_joining(&mut self, id: u64) -> Result<()> {
        let host = self.initial + 1;
        let member = self.place(id, host)?;
        let by = self.members.values().next().context("a node")?;
        let join = format!("join = \"{}\"", by.node.peer);
        if let Some(authority) = &self.authority {
            authority.add(id, &member.node.http)?;
        }
        write_config(&member.node, &join, self.authority.as_ref())?;
        self.members.insert(id, member);
        self.member(id)?.launch()
    }

    /// Restarts a node with an empty disk and a new id. It is not a member yet. Returns the old id.
    ///
    /// # Errors
    /// If the node cannot be restarted.
    pub fn replace(&mut self, n: u64, id: u64) -> Result<u64> {
        let mut others = self.members.iter().filter(|(other, _)| **other != n);
        let by = others.next().context("another node")?.1.node.peer.clone();
        let authority = self.authority.clone();
        let member = self.member(n)?;
        member.lose_data()?;
        let lost = std::mem::replace(&mut member.node.id, id);
        if let Some(authority) = &authority {
            authority.add(id, &member.node.http)?;
        }
        write_config(
            &member.node,
            &format!("join = \"{by}\""),
            authority.as_ref(),
        )?;
        member.launch()?;
        Ok(lost)
    }

    /// In a campaign with two releases, changes the release for a node's next start. The node keeps the old one if too few
    /// others have it.
    pub fn change_release(&mut self, id: u64) {
        let Some(old) = &self.old else {
            return;
        };
        let initial = self.members.range(1..=self.initial);
        let others_old = initial.filter(|(other, member)| **other != id && member.is_old);
        let may_be_new = others_old.count() >= OLD_NODES_MIN;
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        let is_old = !(member.is_old && may_be_new);
        self.changes += u64::from(is_old != member.is_old);
        member.is_old = is_old;
        member.node.binary = if is_old { old } else { &self.binary }.clone();
    }

    /// Returns true in a campaign with two releases.
    #[must_use]
    pub fn has_two_releases(&self) -> bool {
        self.old.is_some()
    }

    /// Installs the new release on all nodes, one after the other, and waits until the cluster has reached the new level.
    ///
    /// # Errors
    /// If a node does not become ready, or if the level does not rise.
    pub async fn finish_upgrade(&mut self, client: &Client) -> Result<()> {
        for member in self.members.values_mut().filter(|member| member.is_old) {
            if member.node.pid().is_some() {
                member.node.terminate().await?;
            }
            member.is_old = false;
            member.node.binary = self.binary.clone();
            self.changes += 1;
            member.launch()?;
            member.node.await_ready().await?;
        }
        within(LEVEL_TIMEOUT, "the cluster has the new level", async || {
            let status = client.send(GetStatusRequest {}).await.ok()?;
            (status.level == status.level_max).then_some(())
        })
        .await
    }

    /// Returns the nodes whose process has ended by itself, with the exit status.
    ///
    /// # Errors
    /// If the system cannot report the status of a process.
    pub fn ended(&mut self) -> Result<Vec<(u64, ExitStatus)>> {
        let mut ended = Vec::new();
        for (id, member) in &mut self.members {
            if member.should_run
                && let Some(status) = member.node.ended()?
            {
                member.node.process = None;
                ended.push((*id, status));
            }
        }
        Ok(ended)
    }
}

impl Member {
    /// Starts the process if it is not running.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn launch(&mut self) -> Result<()> {
        self.should_run = true;
        if self.node.ended()?.is_some() {
            self.node.process = None;
        }
        match self.node.pid() {
            Some(_) => Ok(()),
            None => self.node.launch(),
        }
    }

    /// Changes the clock or the disk. Returns false if this machine does not support it.
    ///
    /// # Errors
    /// If the file that controls them cannot be written.
    pub fn switch(&self, change: impl FnOnce(&Switches) -> Result<()>) -> Result<bool> {
        self.switches.as_ref().map_or(Ok(false), |switches| {
            change(switches)?;
            Ok(true)
        })
    }

    /// Kills the process, calls `end_fault`, and starts the process again.
    ///
    /// # Errors
    /// If one of these steps fails.
    pub fn restart(&mut self, end_fault: impl FnOnce(&Switches) -> Result<()>) -> Result<()> {
        self.kill()?;
        self.switch(end_fault)?;
        self.may_end = false;
        self.launch()
    }

    /// Kills the process with SIGKILL if it is running.
    ///
    /// # Errors
    /// If the process cannot be killed.
    pub fn kill(&mut self) -> Result<()> {
        self.should_run = false;
        self.is_paused = false;
        match self.node.pid() {
            Some(_) => self.node.kill(),
            None => Ok(()),
        }
    }

    /// Kills the process and deletes all its data.
    ///
    /// # Errors
    /// If the process cannot be killed, or if the data cannot be deleted.
    pub fn lose_data(&mut self) -> Result<()> {
        self.kill()?;
        match std::fs::remove_dir_all(&self.node.data_dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        // Otherwise, a power cut brings the data back.
        if let Some(disk) = self.node.data_dir.parent() {
            std::fs::File::open(disk)?.sync_all()?;
        }
        Ok(())
    }

    /// Pauses the process with SIGSTOP, or continues it with SIGCONT. Sends no signal if it is not running.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn pause(&mut self, is_paused: bool) -> Result<()> {
        if self.node.pid().is_some() {
            self.node.signal(if is_paused {
                Signal::STOP
            } else {
                Signal::CONT
            })?;
        }
        self.is_paused = is_paused;
        Ok(())
    }
}

/// Writes the configuration of a node. Without an authority, everybody may use the node.
fn write_config(node: &Node, cluster: &str, authority: Option<&Authority>) -> Result<()> {
    let (id, grpc, http, peer) = (node.id, &node.grpc, &node.http, &node.peer);
    let security = authority.map_or_else(String::new, |authority| authority.settings(id));
    let text = format!(
        "cluster_name = \"campaign\"\nnode_id = {id}\ndata_dir = \"{}\"\npartitions = {PARTITIONS}\n\
         insecure_no_auth = {}\n\n[listen]\ngrpc = \"{grpc}\"\nhttp = \"{http}\"\npeer = \"{peer}\"\n\n\
         [cluster]\n{cluster}\n\n[storage]\nreserve = \"32MiB\"\n\n[drain]\ndeadline = \"15s\"\n{security}",
        node.data_dir.display(),
        authority.is_none(),
    );
    std::fs::write(&node.config, text)?;
    Ok(())
}
