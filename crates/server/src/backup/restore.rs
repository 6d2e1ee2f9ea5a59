//! Fills the data directory of a new node with the copies of a backup.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::json;
use tidemill_access::secrets::NeededKeys;
use tidemill_core::resource;
use tidemill_leader::actor::StoreRows;
use tidemill_node::{
    clock,
    config::{ClusterStart, Config},
};
use tidemill_proto::v1::resource::Spec;
use tidemill_replica::{Member, NewCluster, remember_former_members, restore_partition};
use tidemill_rows::{key::Table, table::resource_of_key};
use tidemill_store::{
    FORMAT, NodeStore, StateStore, StoreIdentity, StoreOptions, UnfinishedDirectory,
};
use tidemill_types::{PartitionId, TenantId, duration::FlowDuration, level::Levels};
use tokio::task::spawn_blocking;

use super::{ahead::follow_catalog, quiet};
use crate::boot::{copied::cancel_at_start, restored::record_at_start};

/// The requirements of a backup for the node that restores it.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// Format of the files.
    pub format: u32,
    /// Level of the cluster that was backed up. The new cluster keeps it.
    pub level: u32,
    /// Number of partitions without the catalog.
    pub partitions: u32,
}

/// A data directory that is being filled. No node can start on it before [`Self::finish`]. If this value is dropped
/// earlier, the directory is empty again.
///
/// The node becomes the first member of a new cluster. That cluster has the name in the node's configuration.
pub struct Restoration {
    directory: UnfinishedDirectory,
    identity: StoreIdentity,
    options: StoreOptions,
    cluster: NewCluster,
    pauses_schedules: bool,
    cancels_running: bool,
    is_copy: bool,
    awaits_old_cluster: bool,
    old_cluster_ended: bool,
    foreign_addresses: Vec<String>,
    /// The age of the backup, if APIs must still know the idempotency keys from that time.
    keys_age_ms: Option<u64>,
    /// The name of the backup for the journal.
    backup: Option<String>,
}

impl Restoration {
    /// Begins to fill the data directory of a node, which must be missing or empty.
    ///
    /// # Errors
    /// The directory has other files, or the backup does not fit this release or the configuration. Or another node is the
    /// first one of the cluster: two restored nodes would be two clusters with one name.
    pub fn begin(config: &Config, needs: Needs) -> anyhow::Result<Self> {
        let Needs {
            format,
            level,
            partitions,
        } = needs;
        ensure!(
            format == FORMAT,
            "the backup has format {format}, but this version reads format {FORMAT}: use the version that wrote the backup"
        );
        if let Some(why) = Levels::KNOWN.refusal("this node", level) {
            bail!("the backup cannot be restored here: {why}");
        }
        ensure!(
            !config.partitions_chosen || u32::from(config.partitions) == partitions,
            "partitions: the backup has {partitions}, the configuration says {}; their number cannot be changed",
            config.partitions
        );
        if let ClusterStart::Bootstrap(members) = &config.cluster
            && let Some(first) = members.iter().map(|member| member.id).min()
            && first != config.node_id
        {
            bail!(
                "restore the backup only on node {first}, the first one in cluster.bootstrap: start this node with an empty \
                 data_dir and add it with `tidemill cluster add`, and it gets the data from node {first}; if you want to \
                 begin here, remove the nodes with lower ids from the list"
            );
        }
        Ok(Self {
            directory: UnfinishedDirectory::begin(&config.data_dir)?,
            identity: StoreIdentity::new(config.cluster_name.clone(), config.node_id),
            options: StoreOptions {
                reserve_bytes: config.reserve_bytes,
                ..StoreOptions::default()
            },
            cluster: NewCluster {
                member: member(config),
                partitions: u16::try_from(partitions)
                    .context("the backup has too many partitions")?,
                // Without certificates, a node can claim any id.
                keeps_removed: config.tls.is_some(),
            },
            pauses_schedules: false,
            cancels_running: false,
            is_copy: false,
            awaits_old_cluster: false,
            old_cluster_ended: false,
            foreign_addresses: Vec::new(),
            keys_age_ms: None,
            backup: None,
        })
    }

    /// Lets the node wait with its work until the old cluster has ended, if the new one has its name. With another name, both
    /// may run: this is how people say that they want two.
    #[must_use]
    pub fn replace(self, old_cluster: &str) -> Self {
        Self {
            awaits_old_cluster: self.identity.cluster == old_cluster,
            ..self
        }
    }

    /// Lets the node record in the journal that it comes from this backup.
    #[must_use]
    pub fn record(self, backup: &str) -> Self {
        Self {
            backup: Some(backup.to_owned()),
            ..self
        }
    }

    /// Lets the node begin as soon as no node of the old cluster answers. Otherwise, they must be silent for 5 minutes.
    #[must_use]
    pub fn old_cluster_ended(self) -> Self {
        Self {
            old_cluster_ended: true,
            ..self
        }
    }

    /// Lets the node begin although a program answers at these peer addresses of the old cluster, or old nodes call it.
    /// [`Self::finish`] fails if the backup does not name one of the addresses.
    #[must_use]
    pub fn foreign_addresses(self, addresses: &[String]) -> Self {
        Self {
            foreign_addresses: addresses.to_vec(),
            ..self
        }
    }

    /// Lets the new cluster use the ids of removed nodes again. Their certificates are worthless with a new authority.
    #[must_use]
    pub fn new_authority(mut self) -> Self {
        self.cluster.keeps_removed = false;
        self
    }

    /// Lets [`Self::finish`] fail if a connection has a shorter `idempotencyTime` than this age of the backup.
    #[must_use]
    pub fn rely_on_keys(self, age_ms: u64) -> Self {
        Self {
            keys_age_ms: Some(age_ms),
            ..self
        }
    }

    /// Pauses all schedules in the copy, so that the new cluster does not make up for what they missed.
    #[must_use]
    pub fn pause_schedules(self) -> Self {
        Self {
            pauses_schedules: true,
            ..self
        }
    }

    /// Cancels all running executions and backfills in the copy, so that it does not do the work of the old cluster a second time.
    #[must_use]
    pub fn cancel_running(self) -> Self {
        Self {
            cancels_running: true,
            ..self
        }
    }

    /// Lets the new cluster do nothing by itself, so that it can run beside the old one. Besides schedules, executions and
    /// backfills, this concerns alerts and the tokens of connections.
    #[must_use]
    pub fn copy(self) -> Self {
        Self {
            is_copy: true,
            ..self.pause_schedules().cancel_running()
        }
    }

    /// Returns the folder for the files of a partition. Create it, and put all of them there before [`Self::finish`].
    #[must_use]
    pub fn folder(&self, partition: u32) -> PathBuf {
        self.directory.folder().join(format!("copy-{partition}"))
    }

    /// Completes the data directory. Then the node can start.
    ///
    /// # Errors
    /// A file is missing or damaged, the directory cannot be written, or this node has the id of a removed one.
    pub async fn finish(self) -> anyhow::Result<()> {
        let finished = spawn_blocking(move || self.fill()).await;
        finished.context("the restoration panicked")?
    }

    fn fill(self) -> anyhow::Result<()> {
        let store = self
            .directory
            .create_store(&self.identity, self.options.clone())?;
        for partition in (0..=self.cluster.partitions).map(PartitionId) {
            let folder = self.folder(partition.0.into());
            let former = restore_partition(&store, partition, &folder, &self.cluster)?;
            let id = self.cluster.member.id;
            ensure!(
                !(self.cluster.keeps_removed && former.removed.contains(&id.0)),
                "node_id: node {id} was removed from the old cluster, and its certificate must stay invalid. Give this node \
                 another id; or add --new-authority if the certificates are from a new authority"
            );
            if partition.is_catalog() && self.awaits_old_cluster {
                let foreign = &self.foreign_addresses;
                for address in foreign {
                    ensure!(
                        former.peers.contains(address),
                        "--foreign-address: {address} is no peer address of the old cluster, which had {}",
                        former.peers.join(", ")
                    );
                }
                remember_former_members(
                    store.dir(),
                    &former.peers,
                    foreign,
                    self.old_cluster_ended,
                )?;
            }
            let (catalog, state) = (store.state(PartitionId::CATALOG)?, store.state(partition)?);
            if !partition.is_catalog() {
                follow_catalog(&catalog, &state)?;
            }
            if let Some(age_ms) = self.keys_age_ms.filter(|_| partition.is_catalog()) {
                check_idempotency_times(&state, age_ms)?;
            }
            if self.pauses_schedules {
                quiet::pause_schedules(&catalog, &state, self.is_copy)?;
            }
            if self.cancels_running {
                quiet::stop_backfills(&state, partition)?;
            }
            if self.is_copy {
                quiet::delete_alerts(&state, partition)?;
                quiet::forget_tokens(&state, partition)?;
            }
            state.flush()?;
        }
        note_needed_keys(&store)?;
        if self.cancels_running {
            cancel_at_start(store.dir())?;
        }
        if let Some(backup) = &self.backup {
            let payload = json!({
                "backup": backup,
                "at": clock::now().to_string(),
                "copy": self.is_copy,
                "pausedSchedules": self.pauses_schedules,
                "cancelledRunning": self.cancels_running,
            });
            record_at_start(store.dir(), &payload)?;
        }
        drop(store);
        self.directory.finish()?;
        Ok(())
    }
}

/// Records the ids of the keys that the secrets need. A backup that was made during a rotation needs the old key too.
fn note_needed_keys(store: &NodeStore) -> anyhow::Result<()> {
    let catalog = StoreRows(store.state(PartitionId::CATALOG)?);
    // One damaged row must not prevent the restore. `--check-config` then says that it has not checked the keys.
    let ids = NeededKeys::default().find(&catalog).unwrap_or_default();
    if !ids.is_empty() {
        StoreIdentity::note_key(store.dir(), &ids.join(" "))?;
    }
    Ok(())
}

/// Checks that the APIs of all connections remember their idempotency keys for this time.
///
/// A connection counts even if no flow refers to it, because executions of an earlier version may still use it.
fn check_idempotency_times(catalog: &StateStore, age_ms: u64) -> anyhow::Result<()> {
    /// Maximum number of connections that are named for one tenant.
    const NAMED_MAX: usize = 5;
    let mut names = BTreeMap::from([(TenantId::DEFAULT, TenantId::DEFAULT_NAME.to_owned())]);
    let mut expired = BTreeMap::<TenantId, Vec<String>>::new();
    for (key, value) in quiet::rows(catalog, PartitionId::CATALOG, Table::Resource)? {
        let found = resource::from_row(value)?;
        if let Some(Spec::Tenant(tenant)) = &found.spec {
            names
                .entry(TenantId(tenant.number))
                .or_insert_with(|| found.name.clone());
        }
        if let Some(Spec::Connection(connection)) = &found.spec
            && let Ok(time) = connection.idempotency_time.parse::<FlowDuration>()
            && time.ms < age_ms
        {
            let (tenant, _) =
                resource_of_key(&key).context("the key of a connection is damaged")?;
            let connection = format!("{:?} ({time})", found.name);
            expired.entry(tenant).or_default().push(connection);
        }
    }
    let mut lines = Vec::new();
    for (tenant, mut connections) in expired {
        if connections.len() > NAMED_MAX {
            let more = connections.split_off(NAMED_MAX).len();
            connections.push(format!("and {more} more"));
        }
        let name = names.remove(&tenant).unwrap_or_else(|| tenant.to_string());
        lines.push(format!("- tenant {name:?}: {}", connections.join(", ")));
    }
    ensure!(
        lines.is_empty(),
        "APIs may carry out repeated requests twice: the backup is older than the idempotencyTime of these connections:\n{}\n\
         If they were not used since the backup, or duplicates there are acceptable, add --accept-duplicates. Otherwise, add \
         --cancel-running --pause-schedules, which drops the running work of all tenants, and compare with the APIs by hand",
        lines.join("\n")
    );
    Ok(())
}

/// Returns the node as the first member of its new cluster.
fn member(config: &Config) -> Member {
    if let ClusterStart::Bootstrap(members) = &config.cluster
        && let Some(own) = members.iter().find(|member| member.id == config.node_id)
    {
        return own.clone();
    }
    Member {
        id: config.node_id,
        peer: config.peer.to_string(),
        grpc: config.grpc.to_string(),
        http: config.http.to_string(),
        voter: true,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{Connection, Resource, Tenant};
    use tidemill_rows::{
        Mutation, Stored as _,
        table::{
            ConnectionTokenRow, ResourceId, Seal, SealsRow, connection_token_key, resource_key,
            seals_key,
        },
    };
    use tidemill_types::NodeId;

    use super::*;

    #[test]
    fn backup_during_a_rotation_needs_both_keys() {
        let folder = tempfile::tempdir().expect("a folder");
        let config = Config::dev(folder.path());
        let identity = StoreIdentity::new(config.cluster_name.clone(), config.node_id);
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let store = NodeStore::open(folder.path(), &identity, options).expect("a new store");
        let seals = [(1, "old"), (2, "new")].map(|(number, root)| Seal {
            number,
            root: root.to_owned(),
            ..Seal::default()
        });
        let seals = SealsRow {
            seals: seals.into(),
        };
        let tokens = ConnectionTokenRow {
            tokens: "sealed:1:aaaa".to_owned(),
            ..ConnectionTokenRow::default()
        };
        let rows = [
            (seals_key(TenantId::DEFAULT), seals.to_bytes()),
            (
                connection_token_key(TenantId::DEFAULT, "shop"),
                tokens.to_bytes(),
            ),
        ];
        let rows = rows.map(|(key, value)| Mutation::Put { key, value });
        let catalog = store.state(PartitionId::CATALOG).expect("an empty state");
        catalog.write(&rows).expect("written");
        note_needed_keys(&store).expect("recorded");
        let ids = StoreIdentity::key(store.dir()).expect("a file");
        assert_eq!(ids.as_deref(), Some("new old"));
    }

    #[test]
    fn refusal_names_the_expired_connections_of_all_tenants() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let identity = StoreIdentity::new("c", NodeId(1));
        let store = NodeStore::open(folder.path(), &identity, options).expect("a new store");
        let put = |tenant: TenantId, name: &str, spec: Spec| {
            let id = ResourceId {
                kind: spec.kind().number,
                name: name.to_owned(),
            };
            let value = resource::to_row(&Resource {
                name: name.to_owned(),
                spec: Some(spec),
                ..Resource::default()
            });
            let key = resource_key(tenant, &id);
            Mutation::Put { key, value }
        };
        let connection = |time: &str| {
            Spec::from(Connection {
                idempotency_time: time.to_owned(),
                ..Connection::default()
            })
        };
        let acme = Tenant {
            number: 7,
            ..Tenant::default()
        };
        let rows = [
            put(TenantId::DEFAULT, "acme", Spec::from(acme)),
            put(TenantId::DEFAULT, "bank", connection("2s")),
            put(TenantId::DEFAULT, "patient", connection("1h")),
            put(TenantId(7), "shop", connection("1s")),
        ];
        let catalog = store.state(PartitionId::CATALOG).expect("an empty state");
        catalog.write(&rows).expect("written");
        check_idempotency_times(&catalog, 1_000).expect("a young backup");
        let error = check_idempotency_times(&catalog, 3_000).expect_err("an old backup");
        let named = "- tenant \"default\": \"bank\" (2s)\n- tenant \"acme\": \"shop\" (1s)\n";
        assert!(error.to_string().contains(named), "{error}");
    }

    #[test]
    fn restored_node_has_the_addresses_of_the_bootstrap_list() {
        let mut config = Config::dev("data");
        assert_eq!(member(&config).peer, "127.0.0.1:7470");
        let listed = |id| Member {
            id: NodeId(id),
            peer: format!("10.0.0.{id}:7470"),
            ..Member::default()
        };
        config.cluster = ClusterStart::Bootstrap(vec![listed(2), listed(1)]);
        assert_eq!(member(&config), listed(1));
    }

    #[test]
    fn backup_that_does_not_fit_is_rejected_before_anything_is_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path().join("data");
        let mut config = Config::dev(&dir);
        config.partitions_chosen = true;
        let needs = Needs {
            format: FORMAT,
            level: Levels::KNOWN.max,
            partitions: 1,
        };
        let format = Needs {
            format: FORMAT + 1,
            ..needs
        };
        let level = Needs {
            level: needs.level + 1,
            ..needs
        };
        let partitions = Needs {
            partitions: 2,
            ..needs
        };
        for (wrong, part) in [
            (format, "use the version that wrote the backup"),
            (level, "the release on this node is too old"),
            (partitions, "the backup has 2, the configuration says 1"),
        ] {
            let error = Restoration::begin(&config, wrong);
            let error = error.err().expect("it does not fit").to_string();
            assert!(error.contains(part), "{error}");
            assert!(!dir.exists());
        }
        let member = |id| Member {
            id: NodeId(id),
            peer: format!("10.0.0.{id}:7470"),
            ..Member::default()
        };
        let second = Config {
            node_id: NodeId(2),
            cluster: ClusterStart::Bootstrap(vec![member(1), member(2)]),
            ..config.clone()
        };
        let error = Restoration::begin(&second, needs);
        let error = error.err().expect("node 1 is the first one").to_string();
        assert!(error.contains("only on node 1"), "{error}");
        assert!(!dir.exists());

        std::fs::create_dir(&dir).expect("a folder");
        std::fs::write(dir.join("thesis.txt"), "precious").expect("a file");
        let error = Restoration::begin(&config, needs);
        let error = error.err().expect("other files").to_string();
        assert!(error.contains("is not empty"), "{error}");
    }
}
