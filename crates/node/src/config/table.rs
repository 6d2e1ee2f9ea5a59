//! The table of all options. The type [`Config`], the keys of the file, the environment variables, the defaults, the checks
//! of single values, the printed configuration and the texts of `--help` follow from it.
//!
//! A line of the table has the field of [`Config`], its type, how it is read and printed, and its keys in the file with
//! their defaults. The comment above it explains the option to operators. Options that belong together share a field, and
//! then have an explanation each. Rules that concern several fields are in `check.rs`.

use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, time::Duration};

use tidemill_http::Network;
use tidemill_replica::OldCopies;
use tidemill_types::{
    NodeId,
    limits::{
        BACKLOG_MAX, FLOW_DURATION_MS_MAX, MESSAGE_BYTES_MAX, PARTITIONS_MAX, REBOUND_DELAY_MS_MAX,
        SNAPSHOT_ENTRIES_MAX, WORKER_CREDITS_MAX,
    },
};

use super::{
    ClusterStart, ComponentOptions, JournalOptions, KeySource, LogFormat, PythonOptions, Rate,
    SecretText, SingleSignOn, TlsFiles,
    options::OptionSpec,
    read::{Computed, Reader, Several},
    values::*,
};

const MIB: usize = 1 << 20;

macro_rules! options {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $type:ty = $how:expr $(, $key:literal $default:literal $($own_help:literal)?)*;
    )+) => {
        /// The checked configuration of a node.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $help])+ pub $field: $type,)+
        }

        /// The options of each field, with the help for those that have none of their own.
        pub(super) const FIELDS: &[(&str, &[OptionSpec])] = &[
            $((
                concat!($($help),+),
                &[$(OptionSpec { key: $key, default: $default, own_help: concat!($($own_help)?) }),*],
            ),)+
        ];

        impl Config {
            /// Reads all fields. Returns `None` if there is a problem.
            pub(super) fn read(r: &mut Reader<'_>) -> Option<Self> {
                r.reject_empty_variables();
                $(let $field = $how.read(r, &[$($key),*]);)+
                Some(Self { $($field: $field?,)+ })
            }
        }

        impl fmt::Display for Config {
            /// Writes the configuration in the format of the file, with masked secrets.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $($how.write(f, &self.$field, &[$($key),*])?;)+
                Ok(())
            }
        }
    };
}

options! {
    /// Names of environment variables that begin with `TIDEMILL_` and set no option. They may belong to something else.
    unknown_variables: Vec<String> = Several(|r| r.unknown_variables(), |f, names| {
        names.iter().try_for_each(|name| writeln!(f, "# the variable {name} sets no option"))
    });
    /// Name of the cluster. The node rejects nodes and data directories of other clusters.
    cluster_name: String = cluster_name(), "cluster_name" "";
    /// Id of this node, 1 or more. Never reuse the id of a former node of the cluster.
    node_id: NodeId = number(1..=u64::MAX).map(NodeId, |id| id.0), "node_id" "";
    /// Folder for all data of this node.
    data_dir: PathBuf = path(), "data_dir" "./tidemill-data";
    /// Number of partitions besides the catalog. Fixed when the cluster is created.
    partitions: u16 = number(1..=PARTITIONS_MAX), "partitions" "3";
    /// True if `partitions` was configured. Then a different number in the data directory is an error.
    partitions_chosen: bool = Computed(|r| r.is_set("partitions"));
    /// Allows ports beyond loopback without certificates. With certificates, requests then need no tokens.
    insecure_no_auth: bool = flag(), "insecure_no_auth" "false";
    /// Requests need a token even if the node has no certificates.
    access_required: bool = flag(), "access.required" "false";
    /// File with the token of the first administrator, from `tidemill admin token`. Read only while there is no
    /// administrator.
    first_admin_token_file: Option<PathBuf> = optional(path()), "access.first_admin_token_file" "";
    /// The provider at which people can log in. `None` means that they need a password or a token.
    single_sign_on: Option<SingleSignOn> = Several(|r| r.single_sign_on(), |f, all| match all {
        None => writeln!(f, "# access.single_sign_on is not set"),
        Some(single_sign_on) => write!(f, "{single_sign_on}"),
    });
    /// Where the keys for the secrets of connections come from. `None` means that secrets cannot be stored.
    secrets: Option<KeySource> = Several(|r| r.secrets_key(), KeySource::write),
        "secrets.key_file" "" "File with the key that protects the secrets of connections, as `tidemill secrets key` prints it. Must be the same on all nodes.",
        "secrets.key" "" "The key itself, instead of the file. Several keys are separated by commas: the first one encrypts, the others only decrypt.",
        "secrets.key_command" "" "Shell command that prints the key, instead of the file. The node runs it once, at start, for at most 30 s.";
    /// The node's certificate. `None` means that no port is encrypted.
    tls: Option<TlsFiles> = Several(|r| r.tls(), TlsFiles::write),
        "tls.ca" "" "File with the certificate of the cluster's authority, as `tidemill cert create` writes it.",
        "tls.certificate" "" "File with the certificate of this node.",
        "tls.key" "" "File with the private key of the certificate.";
    /// Address for clients and workers.
    grpc: SocketAddr = address(), "listen.grpc" "127.0.0.1:7450";
    /// Address for webhooks, REST, health checks and metrics.
    http: SocketAddr = address(), "listen.http" "127.0.0.1:7480";
    /// Further host names of this node, separated by commas. The HTTP port rejects requests to unknown names, except
    /// webhooks.
    http_hosts: Vec<String> = hosts(), "listen.http_hosts" "";
    /// Address under which browsers reach the HTTP port of the cluster, such as `https://tidemill.example.com`. Links for
    /// people begin with it, and OAuth providers send people back to it.
    public_url: Option<String> = optional(site()), "listen.public_url" "";
    /// A host name only for webhooks, such as hooks.example.com. Browsers then treat the pages of flows and the console as
    /// two sites.
    webhook_host: Option<String> = optional(host()), "listen.webhook_host" "";
    /// Networks of your load balancers, separated by commas, such as 10.0.9.0/28. Only they may name the address of a
    /// caller, in the header X-Forwarded-For.
    trusted_proxies: Vec<Network> = networks(), "listen.trusted_proxies" "";
    /// The load balancers in trusted_proxies begin each connection with a header of the PROXY protocol. Use it if they pass
    /// on encrypted connections.
    proxy_protocol: bool = flag(), "listen.proxy_protocol" "false";
    /// Address for the other nodes.
    peer: SocketAddr = address(), "listen.peer" "127.0.0.1:7470";
    /// How the node becomes a member of a cluster if its data directory is empty.
    cluster: ClusterStart = Several(|r| r.cluster(), ClusterStart::write),
        "cluster.join" "" "Peer address of any member. Set it on a node that is added to an existing cluster.";
    /// Creates the cluster if no node has any data. The file cannot set this: a disk that is not mounted looks like a new
    /// node.
    creates_cluster: bool = Computed(|_| false);
    /// All machines have new addresses: use those in cluster.bootstrap instead of the stored ones.
    cluster_moved: bool = flag(), "cluster.moved" "false";
    /// Take part in spreading the leaders of partitions over the nodes.
    balances_leaders: bool = flag(), "cluster.balance_leaders" "true";
    /// Maximum time between two messages from a leader to its followers.
    heartbeat: Duration = duration(0..=u64::MAX), "raft.heartbeat" "125ms";
    /// Minimum time without a message from the leader before a follower starts an election.
    election_min: Duration = duration(0..=u64::MAX), "raft.election_min" "400ms";
    /// Maximum time without a message from the leader before a follower starts an election.
    election_max: Duration = duration(0..=u64::MAX), "raft.election_max" "800ms";
    /// Number of log entries after which a partition's state is saved and its log truncated.
    snapshot_entries: u64 = number(1..=SNAPSHOT_ENTRIES_MAX), "raft.snapshot_entries" "50000";
    /// Number of entries that stay in the log. A node that missed more entries gets a snapshot.
    snapshot_keep: u64 = number(0..=SNAPSHOT_ENTRIES_MAX), "raft.snapshot_keep" "10000";
    /// Start although the data directories are copies of different moments: true, or the ids of the nodes that have one.
    /// Only to restore a whole cluster.
    accept_old_copies: Option<OldCopies> = old_copies(), "raft.accept_old_copies" "false";
    /// With less free disk space than this, the node rejects new work.
    reserve_bytes: u64 = size(0..=u64::MAX), "storage.reserve" "256MiB";
    /// Cache for file blocks, shared by all partitions.
    block_cache_bytes: usize = size(MIB..=usize::MAX), "storage.block_cache" "64MiB";
    /// State in memory before it is written to files, for all partitions.
    state_memory_bytes: usize = size(MIB..=usize::MAX), "storage.state_memory" "128MiB";
    /// Where old records of the journal go, and how many stay on the nodes.
    journal: JournalOptions = Several(JournalOptions::read, JournalOptions::write),
        "journal.archive" "" "Where old records of the journal go before the nodes remove them: a folder that all nodes share, s3://BUCKET/FOLDER, or none.",
        "journal.keep" "10GiB" "Size of the newest records that stay on the nodes, but at most a quarter of the disk.",
        "journal.lost_until" "" "A day, such as 2027-01-31: the files of the archive up to this day are lost for good, so the nodes begin a new one.";
    /// Maximum size of a message. Must be the same on all nodes.
    message_bytes_max: usize = size(1024..=MESSAGE_BYTES_MAX), "limits.message" "4MiB";
    /// How long finished executions are kept, unless the flow sets its own retention. A change applies only to
    /// executions that end after it.
    retention: Duration = duration(0..=FLOW_DURATION_MS_MAX), "limits.retention" "7d";
    /// How long the ledgers of schedules keep an occurrence. The journal keeps its record.
    ledger_retention: Duration = duration(0..=FLOW_DURATION_MS_MAX),
        "limits.ledger_retention" "400d";
    /// Maximum size of the flows of one tenant, with all their versions.
    flow_bytes_max: u64 = size(1024..=u64::MAX), "limits.flows" "2GiB";
    /// Maximum number of pending steps of one flow in a partition. At this number, new starts of the flow are rejected.
    flow_backlog: usize = number(1..=BACKLOG_MAX), "limits.flow_backlog" "100000";
    /// The same limit for all flows of a partition together. Above half of it, the flows share the other half equally.
    backlog: usize = number(1..=BACKLOG_MAX), "limits.backlog" "400000";
    /// Maximum number of `http` steps that this node runs at the same time.
    http_calls: u32 = number(1..=WORKER_CREDITS_MAX), "limits.http_calls" "1000";
    /// Longest pause that an API may ask for with Retry-After. If it asks for more, the `http` step fails.
    http_pause: Duration = duration(0..=REBOUND_DELAY_MS_MAX), "limits.http_pause" "1h";
    /// Folders that connections with `file:///` may use, separated by commas. Each node must have the same files there.
    folders: Vec<PathBuf> = folders(), "files.folders" "";
    /// Maximum rate of webhook requests on this node, for all flows of a tenant together: none, or a rate such as 500/s or
    /// 100/m.
    webhook_tenant_rate: Option<Rate> = rate(), "webhook.tenant_rate" "none";
    /// Maximum rate of webhook requests for each flow without its own rateLimit.
    webhook_flow_rate: Option<Rate> = rate(), "webhook.flow_rate" "none";
    /// Environment variables that flows may name as secretEnv, separated by commas. A `*` at the end stands for any rest.
    webhook_secret_env: String = text(), "webhook.secret_env" "TIDEMILL_WEBHOOK_SECRET*";
    /// The secrets that flows refer to by name. Each can be limited to some tenants.
    webhook_secrets: BTreeMap<String, SecretText> = Several(|r| r.secrets(), |f, secrets| {
        secrets.iter().try_for_each(|(name, secret)| secret.write(f, name))
    });
    /// How this node runs the Python code of flows. `None` means that it runs none.
    python: Option<PythonOptions> = Several(PythonOptions::read, PythonOptions::write),
        "python.enabled" "false" "This node runs the Python code of flows, in processes of their own. Needs Python 3.9 or later.",
        "python.uv" "uv" "The program that installs packages for the code, from https://docs.astral.sh/uv.",
        "python.concurrency" "64" "Maximum number of runs at the same time.",
        "python.downloads" "false" "uv may download versions of Python that this machine does not have.",
        "python.source_packages" "false" "Also installs packages that exist only as source code. Their authors' code then runs, confined like uv itself.",
        "python.insecure_no_sandbox" "false" "Runs code even if the kernel cannot confine it. The code can then read the keys of this node.";
    /// How this node runs components of the Open Integration Hub. `None` means that it runs none.
    components: Option<ComponentOptions> = Several(ComponentOptions::read, ComponentOptions::write),
        "components.folder" "" "Folder with components of the Open Integration Hub, each in a folder with the name that flows use as componentId.",
        "components.node" "node" "The program that runs them: Node 20 or later, with npm.",
        "components.processes" "16" "Maximum number of processes of all components together. Each runs one step at a time.",
        "components.memory" "512MiB" "Maximum memory of each process.",
        "components.time_limit" "15m" "Maximum time of a step.",
        "components.insecure_no_sandbox" "false" "Runs components even if the kernel cannot confine them. They can then read the keys of this node.";
    /// Maximum time from SIGTERM to the end of the process. The last 8 s of it are for the node itself. Before that, running
    /// `http` steps and Python code can finish.
    drain_deadline: Duration = duration(1_000..=3_600_000), "drain.deadline" "30s";
    /// Minimum time for which a stopping node serves requests after `/ready` has begun to fail, so that load balancers
    /// choose another node. No effect on a single node.
    drain_notice: Duration = duration(0..=u64::MAX), "drain.notice" "5s";
    /// The log level: error, warn, info, debug, trace, or a filter such as `info,tidemill_replica=debug`.
    log_level: String = log_level(), "log.level" "info";
    /// The format of log lines: text for people, or json for log collectors.
    log_format: LogFormat = log_format(), "log.format" "text";
    /// gRPC address for OTLP traces. Without it, the node sends no traces.
    otlp_endpoint: Option<String> = optional(collector()), "telemetry.otlp_endpoint" "";
}
