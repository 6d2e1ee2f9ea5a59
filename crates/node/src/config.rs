//! The configuration of a node. Flags override environment variables, which override the configuration file.
//!
//! All values are read first and then checked together, so that one error reports every problem with the allowed
//! values. Unknown keys are rejected, because most of them are typing mistakes. `table.rs` has all options, and
//! `cluster/node.toml` documents the file.

mod check;
mod components;
mod journal;
mod log_level;
mod options;
mod python;
mod rate;
mod read;
mod secret;
mod single_sign_on;
mod table;
#[cfg(test)]
mod tests;
mod units;
mod values;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt,
    fs::File,
    io::Read as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use thiserror::Error;
use tidemill_core::{catalog::CatalogConfig, partition::PartitionConfig};
use tidemill_replica::{Member, ReplicaConfig, SnapshotPolicy};
use tidemill_rows::journal::SaltSeed;

use self::options::is_unknown_variable;
pub use self::single_sign_on::is_encrypted_or_local;
pub use self::{
    components::ComponentOptions,
    journal::{JournalArchive, JournalOptions},
    log_level::parse as parse_log_level,
    options::{OptionSpec, help, options},
    python::PythonOptions,
    rate::Rate,
    secret::{KeySource, SecretText},
    single_sign_on::SingleSignOn,
    table::Config,
};

/// The part of `[drain] deadline` that is left for everything after the steps. Usually, 1 s is enough. The descriptions of
/// the option name this time.
const AFTER_STEPS: Duration = Duration::from_secs(8);

/// Maximum size of the configuration file. A longer one is probably the wrong file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The files of `[tls]`, all in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the authorities that sign those of the nodes. Usually one.
    pub ca: PathBuf,
    /// The certificate of this node.
    pub certificate: PathBuf,
    /// The private key of this certificate.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Writes the section in the format of the file.
    fn write(f: &mut fmt::Formatter<'_>, files: &Option<Self>) -> fmt::Result {
        let Some(files) = files else {
            return writeln!(f, "# tls.ca, tls.certificate and tls.key are not set");
        };
        let text = |path: &Path| path.display().to_string();
        writeln!(f, "tls.ca = {:?}", text(&files.ca))?;
        writeln!(f, "tls.certificate = {:?}", text(&files.certificate))?;
        writeln!(f, "tls.key = {:?}", text(&files.key))
    }
}

/// How a node with an empty data directory becomes a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterStart {
    /// The node forms a new cluster alone.
    Alone,
    /// The node forms a new cluster together with these members.
    Bootstrap(Vec<Member>),
    /// The node joins a cluster through the member with this peer address.
    Join(String),
}

impl ClusterStart {
    /// Writes the option in the format of the file.
    fn write(f: &mut fmt::Formatter<'_>, start: &Self) -> fmt::Result {
        let members = match start {
            Self::Alone => {
                return writeln!(f, "# neither cluster.bootstrap nor cluster.join is set");
            }
            Self::Join(via) => return writeln!(f, "cluster.join = {via:?}"),
            Self::Bootstrap(members) => members,
        };
        let member = |Member {
                          id,
                          peer,
                          grpc,
                          http,
                          ..
                      }: &Member| {
            let http = match http.as_str() {
                "" => String::new(),
                http => format!(", http = {http:?}"),
            };
            format!("{{ id = {id}, peer = {peer:?}, grpc = {grpc:?}{http} }}")
        };
        let members: Vec<String> = members.iter().map(member).collect();
        writeln!(f, "cluster.bootstrap = [{}]", members.join(", "))
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// An invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {file}: {reason}")]
    File {
        /// Path of the file.
        file: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The file is not TOML.
    #[error("{file} is not TOML: {reason}")]
    Syntax {
        /// Path of the file.
        file: String,
        /// The line and what is wrong with it.
        reason: String,
    },
    /// Some keys or values are invalid. The list contains every problem.
    #[error("the configuration has {} problem(s):\n  {}", .0.len(), .0.join("\n  "))]
    Problems(Vec<String>),
}

/// The configuration would let others use the node as they like.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenPort {
    /// The node would listen beyond loopback without certificates.
    #[error(
        "This node would be open to everyone who can reach {0}.\n\
         Create certificates for all nodes:                     tidemill cert create --config node.toml\n\
         Or, if a proxy of yours protects it, set:              insecure_no_auth = true"
    )]
    Public(SocketAddr),
    /// The nodes would ask clients for tokens, but could not recognise each other.
    #[error(
        "Everyone who can reach {0} could act as any user, because the nodes cannot recognise each other.\n\
         Create certificates for all nodes:                     tidemill cert create --config node.toml\n\
         Or give all nodes the same key in [secrets], from:     tidemill secrets key"
    )]
    Peer(SocketAddr),
}

/// Values from flags and environment variables. They override the values of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The value of each key, and the flag or variable that has set it.
    values: BTreeMap<String, (String, String)>,
    /// Names of variables that look as if they should set an option, but set none.
    unknown_variables: Vec<String>,
    /// The keys and the names of the variables of options that are empty.
    empty_variables: Vec<(&'static str, String)>,
}

impl Overrides {
    /// Reads the environment variables of all options. Empty variables set nothing.
    #[must_use]
    pub fn from_env() -> Self {
        let text = |text: OsString| text.into_string().ok();
        let variables = std::env::vars_os();
        Self::from_variables(
            variables.filter_map(|(name, value)| Some((text(name)?, text(value)?))),
        )
    }

    fn from_variables(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut overrides = Self::default();
        for (name, value) in variables {
            match options().find(|option| option.variable() == name) {
                Some(option) if value.is_empty() => {
                    overrides.empty_variables.push((option.key, name))
                }
                Some(option) => overrides.put(option.key, value, name),
                None if !value.is_empty() && is_unknown_variable(&name) => {
                    overrides.unknown_variables.push(name)
                }
                None => {}
            }
        }
        overrides
    }

    /// Adds the value of a flag. `key` is the key in the file, such as `listen.grpc`.
    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        let flag = match key.strip_prefix("listen.") {
            Some(port) => format!("--{port}"),
            None => format!("--{}", key.replace(['_', '.'], "-")),
        };
        self.put(key, value.into(), flag);
    }

    /// Adds a value unless a flag or a variable has set one.
    pub fn set_default(&mut self, key: &str, value: &str) {
        if !self.values.contains_key(key) {
            self.set(key, value);
        }
    }

    fn put(&mut self, key: &str, value: String, from: String) {
        self.values.insert(key.to_owned(), (value, from));
    }
}

impl Config {
    /// Reads the file, if there is one, applies the overrides and checks all values.
    ///
    /// # Errors
    /// [`ConfigError`] with every problem.
    pub fn load(file: Option<&Path>, overrides: &Overrides) -> Result<Self, ConfigError> {
        let (text, name) = match file {
            None => (String::new(), "(no file)".to_owned()),
            Some(path) => (Self::text_of(path)?, path.display().to_string()),
        };
        let config = Self::parse(&text, &name, overrides)?;
        config.check_folders(file)?;
        Ok(config)
    }

    /// Fails if flows could reach the node's own files, or the programs with which it runs code.
    fn check_folders(&self, file: Option<&Path>) -> Result<(), ConfigError> {
        let real = |path: &Path| {
            path.canonicalize()
                .or_else(|_| std::path::absolute(path))
                .ok()
        };
        let secrets = match &self.secrets {
            Some(KeySource::File(path)) => Some(&**path),
            _ => None,
        };
        let tls = self.tls.as_ref();
        let archive = match &self.journal.archive {
            // The other places are buckets.
            JournalArchive::At(place) => Some(Path::new(place)).filter(|path| path.is_absolute()),
            JournalArchive::NotChosen | JournalArchive::None => None,
        };
        let provider = self.single_sign_on.as_ref();
        let program = std::env::current_exe().ok();
        let own = [
            Some(&*self.data_dir),
            // `agent upgrade` sends the programs beside this one to the machines of all tenants.
            program.as_deref(),
            file,
            secrets,
            tls.map(|tls| &*tls.key),
            tls.map(|tls| &*tls.certificate),
            // A flow that adds an authority to this file lets its author act as a node.
            tls.map(|tls| &*tls.ca),
            provider.and_then(|provider| provider.ca_file.as_deref()),
            provider.and_then(|provider| provider.client_secret.file()),
            self.first_admin_token_file.as_deref(),
            archive,
            self.components.as_ref().map(|options| &*options.folder),
        ];
        let of_webhooks = self.webhook_secrets.values().map(SecretText::file);
        let own = own.into_iter().chain(of_webhooks).flatten();
        let mut own: Vec<PathBuf> = own.filter_map(real).collect();
        let uv = self.python.iter().map(|options| &options.uv);
        let node = self.components.iter().map(|options| &options.node);
        let programs: Vec<PathBuf> = uv.chain(node).cloned().collect();
        if !programs.is_empty() && !self.folders.is_empty() {
            // These programs run the code of all tenants.
            own.extend(tidemill_mounts::program_places(programs));
        }
        for folder in self.folders.iter().filter_map(|folder| real(folder)) {
            if let Some(own) = own
                .iter()
                .find(|own| own.starts_with(&folder) || folder.starts_with(own))
            {
                let (folder, own) = (folder.display(), own.display());
                let problem = format!(
                    "files.folders: {folder} would let flows read and change {own}: move one of them"
                );
                return Err(ConfigError::Problems(vec![problem]));
            }
        }
        Ok(())
    }

    /// Returns the data directory that a file names. Does not check the other values, because the node may get some of
    /// them from the environment of its service.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or has no `data_dir`.
    pub fn data_dir_of(file: &Path, overrides: &Overrides) -> Result<PathBuf, ConfigError> {
        let name = file.display().to_string();
        read::data_dir(&Self::table(&Self::text_of(file)?, &name)?, overrides)
    }

    fn text_of(path: &Path) -> Result<String, ConfigError> {
        let failed = |reason: String| ConfigError::File {
            file: path.display().to_string(),
            reason,
        };
        let mut text = String::new();
        let read = File::open(path).and_then(|file| {
            let mut limited = file.take(FILE_BYTES_MAX + 1);
            limited.read_to_string(&mut text)
        });
        read.map_err(|error| failed(error.to_string()))?;
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(failed(format!("it has more than {FILE_BYTES_MAX} bytes")));
        }
        Ok(text)
    }

    fn parse(text: &str, name: &str, overrides: &Overrides) -> Result<Self, ConfigError> {
        read::config(&Self::table(text, name)?, overrides)
    }

    fn table(text: &str, name: &str) -> Result<toml::Table, ConfigError> {
        text.parse().map_err(|error: toml::de::Error| {
            // The parser's own text shows the place on several lines. Here one line is enough.
            let place = error.span().map_or(0, |span| {
                text[..span.start.min(text.len())].lines().count().max(1)
            });
            ConfigError::Syntax {
                file: name.to_owned(),
                reason: format!("line {place}: {}", error.message()),
            }
        })
    }

    /// Returns whether flows may read this environment variable as the secret of their webhooks. Otherwise, they could
    /// find out what the variables of the node contain.
    #[must_use]
    pub fn allows_secret_env(&self, variable: &str) -> bool {
        let mut allowed = self.webhook_secret_env.split(',').map(str::trim);
        allowed.any(|allowed| match allowed.strip_suffix('*') {
            Some(beginning) => variable.starts_with(beginning),
            None => variable == allowed,
        })
    }

    /// Returns the configuration of a single node for development: loopback addresses, the default ports and one
    /// partition.
    #[must_use]
    pub fn dev(data_dir: impl Into<PathBuf>) -> Self {
        let mut overrides = Overrides::default();
        for (key, value) in [
            ("cluster_name", "dev"),
            ("node_id", "1"),
            ("partitions", "1"),
            ("webhook.secret_env", "*"),
            ("drain.notice", "0s"),
        ] {
            overrides.set(key, value);
        }
        let mut config =
            Self::parse("", "", &overrides).expect("the defaults and these values are valid");
        config.data_dir = data_dir.into();
        config.partitions_chosen = false;
        config.creates_cluster = true;
        config
    }

    /// Compares the configured number of partitions with that in the data directory, which is 0 for a new node.
    pub fn check_partitions(&self, stored: u16) -> anyhow::Result<()> {
        anyhow::ensure!(
            stored == 0 || !self.partitions_chosen || stored == self.partitions,
            "partitions: the data directory has {stored}, the configuration says {}; their number cannot be changed",
            self.partitions
        );
        Ok(())
    }

    /// Returns whether requests from clients need a token.
    #[must_use]
    pub fn needs_token(&self) -> bool {
        self.access_required || (self.tls.is_some() && !self.insecure_no_auth)
    }

    /// Returns whether browsers reach the node by HTTPS, directly or through a proxy.
    #[must_use]
    pub fn has_https(&self) -> bool {
        let public_url = self.public_url.as_deref();
        self.tls.is_some() || public_url.is_some_and(|url| url.starts_with("https://"))
    }

    /// Refuses ports that other machines can reach, unless there are certificates or `insecure_no_auth` is set. Also
    /// refuses access control in a cluster whose nodes have nothing by which they recognise each other.
    ///
    /// # Errors
    /// [`OpenPort`] with the first such port.
    pub fn refuse_open_ports(&self) -> Result<(), OpenPort> {
        let has_proof = self.tls.is_some() || self.secrets.is_some();
        if self.needs_token() && !has_proof && self.cluster != ClusterStart::Alone {
            return Err(OpenPort::Peer(self.peer));
        }
        if self.tls.is_some() || self.insecure_no_auth {
            return Ok(());
        }
        let mut ports = [self.grpc, self.http, self.peer].into_iter();
        match ports.find(|port| !port.ip().is_loopback()) {
            Some(port) => Err(OpenPort::Public(port)),
            None => Ok(()),
        }
    }

    /// Returns the configuration of the replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaConfig {
        ReplicaConfig {
            grpc_port: self.grpc.port(),
            http_port: self.http.port(),
            heartbeat: self.heartbeat,
            election_min: self.election_min,
            election_max: self.election_max,
            snapshot: SnapshotPolicy {
                entries: self.snapshot_entries,
                keep_entries: self.snapshot_keep,
                ..SnapshotPolicy::default()
            },
            accept_old_copies: self.accept_old_copies.clone(),
            settings: self.of_cluster(),
            neighbours: match &self.cluster {
                ClusterStart::Alone => Vec::new(),
                ClusterStart::Bootstrap(members) => {
                    members.iter().map(|member| member.peer.clone()).collect()
                }
                ClusterStart::Join(via) => vec![via.clone()],
            },
            moved: match &self.cluster {
                ClusterStart::Bootstrap(members) if self.cluster_moved => {
                    let moved = members.iter();
                    moved
                        .map(|member| (member.id.0, member.peer.clone()))
                        .collect()
                }
                _ => BTreeMap::new(),
            },
            ..ReplicaConfig::new(self.node_id, self.cluster_name.clone(), self.peer)
        }
    }

    /// Returns the configuration of a partition's decider. Each one has another secret for the journal.
    #[must_use]
    pub fn partition(&self) -> PartitionConfig {
        PartitionConfig {
            message_bytes_max: self.message_bytes_max,
            retention_ms: u64::try_from(self.retention.as_millis()).unwrap_or(u64::MAX),
            ledger_kept_ms: u64::try_from(self.ledger_retention.as_millis()).unwrap_or(u64::MAX),
            flow_backlog_max: self.flow_backlog,
            backlog_max: self.backlog,
            journal_salts: SaltSeed(rand::random()),
            build: crate::build_id::build_id().to_owned(),
            may_be_old: self.accept_old_copies.is_some(),
            ..PartitionConfig::default()
        }
    }

    /// Returns the configuration of the catalog's decider.
    #[must_use]
    pub fn catalog(&self) -> CatalogConfig {
        CatalogConfig {
            flow_bytes_max: self.flow_bytes_max,
            journal_salts: SaltSeed(rand::random()),
            build: crate::build_id::build_id().to_owned(),
            ..CatalogConfig::default()
        }
    }

    /// Returns how long the steps of the node's own workers may continue when the node stops: until 8 s before the end of
    /// `[drain] deadline`, or for half of it if that is longer. A worker must know this time, and end by itself when it
    /// is over.
    #[must_use]
    pub fn time_for_steps(&self) -> Duration {
        let deadline = self.drain_deadline;
        deadline.saturating_sub(AFTER_STEPS).max(deadline / 2)
    }
}
