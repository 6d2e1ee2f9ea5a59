//! Checks what a configuration refers to, without starting the node.

use std::{
    net::{SocketAddr, TcpListener},
    path::Path,
};

use anyhow::{Context as _, ensure};
use tidemill_access::secrets::RootKeys;
use tidemill_gateway as gateway;
use tidemill_node::{config::Config, tls::Certificates};
use tidemill_store::StoreIdentity;

/// Reads and checks the files that the configuration names: certificates, keys, and those of single sign-on. Runs
/// `secrets.key_command`, if there is one. Also checks the addresses of the ports, and whether the data directory belongs
/// to this node and has the configured number of partitions and the configured key for secrets. Changes nothing, and also
/// works while the node runs. Returns a sentence if something could not be checked.
///
/// # Errors
/// The first problem.
pub async fn check_files(config: &Config) -> anyhow::Result<Option<String>> {
    check_addresses([
        ("listen.grpc", config.grpc),
        ("listen.http", config.http),
        ("listen.peer", config.peer),
    ])?;
    StoreIdentity::new(config.cluster_name.clone(), config.node_id).check(&config.data_dir)?;
    config.check_partitions(StoreIdentity::partitions(&config.data_dir))?;
    Certificates::load(config).await?;
    gateway::oidc::prepare(config).await?;
    check_secrets_key(config).await
}

/// Checks that the configuration has the key for the secrets in the data directory. Returns a sentence if that is unknown.
///
/// # Errors
/// The keys cannot be read, or the needed one is missing.
pub async fn check_secrets_key(config: &Config) -> anyhow::Result<Option<String>> {
    let keys = RootKeys::load(config.secrets.as_ref(), &config.data_dir).await?;
    check_keys(&keys.ids(), &config.data_dir)
}

/// Checks that the keys with these ids open all secrets of the cluster. Returns a sentence if that is unknown.
fn check_keys(ids: &[String], dir: &Path) -> anyhow::Result<Option<String>> {
    let Some(needed) = StoreIdentity::key(dir)? else {
        let dir = dir.display();
        let unknown = format!(
            "Not checked: whether [secrets] has the key of the cluster, because the node has not recorded one in {dir} \
             yet. After its start, `tidemill cluster status` reports a wrong key."
        );
        return Ok((!ids.is_empty()).then_some(unknown));
    };
    let found = match ids {
        [] => "no key".to_owned(),
        ids => format!("only {}", ids.join(", ")),
    };
    for needed in needed.split_whitespace() {
        ensure!(
            ids.iter().any(|id| id == needed),
            "[secrets]: the secrets of this cluster need the key with the id {needed}, but the configuration has {found}; \
             copy the key from another node, or keep the old key until `tidemill secrets rotate` has ended"
        );
    }
    Ok(None)
}

/// Checks that this machine has the addresses, and that no two ports are the same.
fn check_addresses(ports: [(&str, SocketAddr); 3]) -> anyhow::Result<()> {
    for (at, (key, address)) in ports.iter().enumerate() {
        let ip = address.ip();
        // The node may be running and use its port. Any other one shows whether the address belongs to this machine.
        TcpListener::bind((ip, 0))
            .with_context(|| format!("{key}: this machine cannot listen on {ip}"))?;
        for (other, taken) in &ports[..at] {
            let any = ip.is_unspecified() || taken.ip().is_unspecified();
            let is_taken = address.port() == taken.port() && (any || ip == taken.ip());
            ensure!(
                !is_taken || address.port() == 0,
                "{key}: {address} is also the address of {other}"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tidemill_store::{NodeStore, StoreOptions};
    use tidemill_types::PartitionId;

    use super::*;

    #[tokio::test]
    async fn number_of_partitions_is_that_of_the_data() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut config = Config {
            grpc: "127.0.0.1:0".parse().expect("an address"),
            http: "127.0.0.1:0".parse().expect("an address"),
            peer: "127.0.0.1:0".parse().expect("an address"),
            partitions: 3,
            partitions_chosen: true,
            ..Config::dev(dir.path())
        };
        check_files(&config).await.expect("a new node");
        let identity = StoreIdentity::new(config.cluster_name.clone(), config.node_id);
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        let store = NodeStore::open(dir.path(), &identity, options).expect("a new store");
        // The node is being added: the cluster has two partitions, and only one has arrived.
        for partition in (0..=1).map(PartitionId) {
            store.state(partition).expect("an empty state");
        }
        check_files(&config).await.expect("a node without all data");
        StoreIdentity::note_partitions(dir.path(), 2).expect("a file");
        // The store is still open, as while the node runs.
        let error = check_files(&config).await.expect_err("two partitions");
        assert_eq!(
            error.to_string(),
            "partitions: the data directory has 2, the configuration says 3; their number cannot be changed"
        );
        config.partitions = 2;
        check_files(&config).await.expect("the right number");
        (config.partitions, config.partitions_chosen) = (1, false);
        check_files(&config).await.expect("no number is configured");
    }

    #[test]
    fn key_is_compared_or_reported_as_not_checked() {
        let dir = tempfile::tempdir().expect("a folder");
        let check = |ids: &[&str]| {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            check_keys(&ids, dir.path()).map_err(|error| error.to_string())
        };
        assert_eq!(check(&[]), Ok(None));
        let note = check(&["a1"]).expect("a new node").expect("a note");
        assert!(note.starts_with("Not checked"), "{note}");
        for damaged in ["", "a\0%1"] {
            StoreIdentity::note_key(dir.path(), damaged).expect("a file");
            assert_eq!(check(&["a1"]), Ok(Some(note.clone())));
        }
        StoreIdentity::note_key(dir.path(), "a1").expect("a file");
        assert_eq!(check(&["b2", "a1"]), Ok(None));
        for (ids, found) in [(&["b2"][..], "has only b2"), (&[], "has no key")] {
            let error = check(ids).expect_err(found);
            assert!(error.contains("id a1") && error.contains(found), "{error}");
        }
        // A rotation has not ended.
        StoreIdentity::note_key(dir.path(), "a1 b2").expect("a file");
        assert_eq!(check(&["b2", "a1"]), Ok(None));
        let error = check(&["b2"]).expect_err("the old key is missing");
        assert!(error.contains("id a1,"), "{error}");
    }

    #[test]
    fn ports_need_different_addresses_of_this_machine() {
        let check = |grpc: &str, http: &str| {
            let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
            let checked = check_addresses([
                ("listen.grpc", address(grpc)),
                ("listen.http", address(http)),
                ("listen.peer", address("127.0.0.1:3")),
            ]);
            checked.map_err(|error| format!("{error:#}"))
        };
        assert_eq!(check("127.0.0.1:1", "127.0.0.1:2"), Ok(()));
        assert_eq!(check("127.0.0.1:0", "127.0.0.1:0"), Ok(()));
        for (grpc, http, problem) in [
            ("127.0.0.1:1", "127.0.0.1:1", "address of listen.grpc"),
            ("0.0.0.0:1", "127.0.0.1:1", "address of listen.grpc"),
            ("127.0.0.1:3", "127.0.0.1:2", "listen.peer"),
            // This network is only for documentation, so no machine has such an address.
            ("127.0.0.1:1", "192.0.2.1:2", "listen.http: this machine"),
        ] {
            let error = check(grpc, http).expect_err(problem);
            assert!(error.contains(problem), "{error}");
        }
    }
}
