//! Tests `tidemill cert`, and that a node refuses to start without certificates. No test needs a running server.

use std::{
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;
use tempfile::TempDir;

const CONFIG: &str = r#"
cluster_name = "orders"
node_id = 1
[listen]
grpc = "10.0.0.1:7450"
http_hosts = "tidemill.example.com"
[cluster]
bootstrap = [
  { id = 1, peer = "10.0.0.1:7470", grpc = "10.0.0.1:7450" },
  { id = 2, peer = "10.0.0.2:7470", grpc = "node2.example.com:7450" },
]
"#;

/// Runs a command in this folder, without variables of the test's own environment.
fn tidemill(folder: &Path, words: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidemill"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("TIDEMILL_") {
            command.env_remove(name);
        }
    }
    let command = command.current_dir(folder).args(words.split(' '));
    command.output().expect("the binary runs")
}

#[track_caller]
fn json(folder: &Path, words: &str) -> Vec<Value> {
    let output = tidemill(folder, &format!("--output json {words}"));
    assert!(output.status.success(), "{words}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("a JSON array")
}

fn names(certificate: &Value) -> Vec<&str> {
    let names = certificate["names"].as_array().expect("names");
    names.iter().filter_map(Value::as_str).collect()
}

fn folder() -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("node.toml"), CONFIG).expect("written");
    folder
}

#[test]
fn create_makes_a_folder_for_each_node_of_the_configuration() {
    let folder = folder();
    let created = json(folder.path(), "cert create --config node.toml");
    assert_eq!(created.len(), 2);
    let second = names(&created[1]);
    for name in [
        "node-2.orders.tidemill.internal",
        "10.0.0.2",
        "node2.example.com",
        "tidemill.example.com",
        "localhost",
    ] {
        assert!(second.contains(&name), "{name}: {second:?}");
    }
    assert!(!second.contains(&"10.0.0.1"), "{second:?}");
    for (file, mode) in [
        ("ca-key.pem", 0o600),
        ("node-1/key.pem", 0o600),
        ("node-1/certificate.pem", 0o644),
        ("node-1/ca.pem", 0o644),
    ] {
        let file = folder.path().join("certs").join(file);
        let found = std::fs::metadata(&file).expect("a file").permissions();
        // The process may hide files from others by its own setting.
        assert_eq!(found.mode() & 0o777 & !mode, 0, "{}", file.display());
    }
    let again = tidemill(folder.path(), "cert create --config node.toml");
    assert_eq!(again.status.code(), Some(1), "{again:?}");
}

#[test]
fn create_keeps_the_key_for_secrets_that_a_restored_cluster_needs() {
    let folder = folder();
    let certs = folder.path().join("certs");
    std::fs::create_dir(&certs).expect("a folder");
    std::fs::write(certs.join("secrets.key"), "old").expect("written");
    json(folder.path(), "cert create --config node.toml");
    let own = std::fs::read_to_string(certs.join("node-1/secrets.key"));
    assert_eq!(own.expect("a key"), "old");
}

#[test]
fn certificates_can_be_added_shown_and_renewed() {
    let folder = folder();
    let without = tidemill(folder.path(), "cert node 3");
    let problem = String::from_utf8_lossy(&without.stderr).into_owned();
    assert!(problem.contains("tidemill cert create"), "{problem}");
    json(folder.path(), "cert create --config node.toml");
    let added = json(folder.path(), "cert node 3 --host 10.0.0.3");
    let again = tidemill(folder.path(), "cert node 3 --host 10.0.0.4");
    let problem = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(
        problem.contains("certs/node-3 has a certificate already"),
        "{problem}"
    );
    assert!(problem.contains("tidemill cert renew"), "{problem}");
    assert!(names(&added[0]).contains(&"node-3.orders.tidemill.internal"));
    assert!(names(&added[0]).contains(&"10.0.0.3"));
    let client = json(folder.path(), "cert client billing");
    assert_eq!(
        names(&client[0]),
        ["billing.client.orders.tidemill.internal"]
    );

    let read = |file: &str| {
        let file = folder.path().join("certs/node-1").join(file);
        std::fs::read_to_string(file).expect("a file")
    };
    let (certificate, key) = (read("certificate.pem"), read("key.pem"));
    let interrupted = folder.path().join("certs/node-1/certificate.new");
    std::fs::write(interrupted, "half").expect("written");
    let renewed = json(folder.path(), "cert renew");
    assert_eq!(renewed.len(), 4);
    assert_ne!(read("certificate.pem"), certificate);
    assert_eq!(read("key.pem"), key);
    let shown = json(folder.path(), "cert show");
    assert_eq!(shown[1..], renewed);
    assert!(shown[0]["days_left"].as_i64() > Some(3_600), "{shown:?}");
    assert_eq!(json(folder.path(), "cert show certs/node-1").len(), 2);
}

#[test]
fn show_counts_the_earliest_end_in_a_chain() {
    let folder = folder();
    let created = json(folder.path(), "cert create --config node.toml");
    let own = folder.path().join("certs/node-1");
    // The command checks no signatures, so any two certificates will do if the second one ends first.
    let chain =
        ["ca.pem", "certificate.pem"].map(|file| std::fs::read(own.join(file)).expect("a file"));
    std::fs::write(own.join("certificate.pem"), chain.concat()).expect("written");
    let shown = json(folder.path(), "cert show certs/node-1");
    assert_ne!(shown[0]["ends"], created[0]["ends"]);
    assert_eq!(shown[1]["ends"], created[0]["ends"]);
}

#[test]
fn node_without_certificates_does_not_listen_for_other_machines() {
    let folder = folder();
    let output = tidemill(folder.path(), "server --config node.toml");
    assert_eq!(output.status.code(), Some(78), "{output:?}");
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "error: This node would be open to everyone who can reach 10.0.0.1:7450.\n\
         Create certificates for all nodes:                     tidemill cert create --config node.toml\n\
         Or, if a proxy of yours protects it, set:              insecure_no_auth = true\n"
    );
}
