//! Nodes with certificates: all their ports speak only TLS.

use std::{fmt::Write as _, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tidemill_proto::{
    peer::v1::{StatusRequest, peer_service_client::PeerServiceClient},
    unary,
};
use tidemill_sdk::{
    CaFile, Client, Outcome, TaskContext, Worker,
    api::{ExecutionState, GetStatusRequest, ListComponentsRequest, ListFlowsRequest},
};
use tidemill_tests::{Cli, Cluster, Node, http::Http, tidemill_binary, until, within};
use tidemill_types::limits::ANSWER_STALLED_MS_MAX;
use tonic::{
    Code, Request, Status,
    body::Body,
    codegen::{Service as _, http},
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};

const FLOW: &str = "{name: echo, graph: {nodes: [{id: a, componentId: test, function: echo}]}}";
const WAIT: Duration = Duration::from_secs(30);

/// Running nodes with certificates of `tidemill cert create`.
struct Secured {
    cluster: Cluster,
    folder: TempDir,
    ca: Vec<u8>,
}

impl Secured {
    async fn start(nodes: usize) -> Result<Self> {
        let mut secured = Self::prepare(nodes).await?;
        secured.launch().await?;
        Ok(secured)
    }

    /// Creates the certificates, with a new CA. All clusters have the same key for secrets.
    async fn prepare(nodes: usize) -> Result<Self> {
        // These tests are about connections. Without this variable, each request would need a token.
        let cluster = Cluster::builder(nodes).variable("TIDEMILL_INSECURE_NO_AUTH", "true");
        let cluster = cluster.variable("TIDEMILL_SECRETS_KEY", &"5e".repeat(32));
        let cluster = cluster.prepare()?;
        let folder = tempfile::tempdir()?;
        let certs = folder.path().display().to_string();
        let config = cluster.nodes[0].config.display().to_string();
        let create = ["cert", "create", "--config", &config, "--out", &certs];
        cluster.cli().run(&create).await?.success()?;
        for node in &cluster.nodes {
            let own = folder.path().join(format!("node-{}", node.id));
            let mut text = std::fs::read_to_string(&node.config)?;
            text.push_str("\n[tls]\n");
            for (key, file) in [
                ("ca", "ca.pem"),
                ("certificate", "certificate.pem"),
                ("key", "key.pem"),
            ] {
                writeln!(text, "{key} = {:?}", own.join(file).display().to_string())?;
            }
            std::fs::write(&node.config, text)?;
        }
        let ca = std::fs::read(folder.path().join("ca.pem"))?;
        Ok(Self {
            cluster,
            folder,
            ca,
        })
    }

    async fn launch(&mut self) -> Result<()> {
        for node in &mut self.cluster.nodes {
            node.launch()?;
        }
        until("every partition has a leader", async || {
            let client = self.client(1).await.ok()?;
            let partitions = client.send(GetStatusRequest {}).await.ok()?.partitions;
            let are_led = partitions.iter().all(|partition| partition.leader != 0);
            (partitions.len() > 1 && are_led).then_some(())
        })
        .await
    }

    /// Waits until node 1 reports another cluster with this text.
    async fn reports(&self, text: &str) -> Result<()> {
        until(text, async || {
            let client = self.client(1).await.ok()?;
            let mut problems = client.send(GetStatusRequest {}).await.ok()?.problems;
            problems.retain(|problem| problem.name == "other_cluster");
            let is_found = problems.iter().any(|problem| problem.text.contains(text));
            is_found.then_some(())
        })
        .await
    }

    fn endpoints(&self) -> Vec<String> {
        let nodes = self.cluster.nodes.iter();
        nodes.map(|node| format!("https://{}", node.grpc)).collect()
    }

    /// Returns a client that sends all its requests to this node.
    async fn client(&self, id: u64) -> Result<Client> {
        let endpoint = format!("https://{}", self.cluster.node(id).grpc);
        let client = Client::builder([endpoint])
            .discover(false)
            .ca(self.ca.clone());
        Ok(client.connect().await?)
    }

    /// Returns the path of a file in the folder with the certificates.
    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn identity(&self, folder: &str) -> Result<Identity> {
        let read = |file: &str| std::fs::read(self.file(folder).join(file));
        Ok(Identity::from_pem(
            read("certificate.pem")?,
            read("key.pem")?,
        ))
    }

    fn tls(&self) -> ClientTlsConfig {
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&self.ca))
    }

    /// Sends a request to the HTTP port over HTTP/2, and returns the status code.
    async fn get(&self, node: &Node, path: &str) -> Result<u16> {
        let endpoint = Endpoint::from_shared(format!("https://{}", node.http))?;
        let mut channel = endpoint.tls_config(self.tls())?.connect().await?;
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
        let request = http::Request::get(path).body(Body::empty())?;
        Ok(channel.call(request).await?.status().as_u16())
    }

    /// Asks the peer port of node 1 for its status, as the node `claimed` with the certificate in this folder.
    async fn ask_peer_port(&self, certificate: Option<&str>, claimed: u64) -> Result<Status> {
        let mut tls = self.tls().domain_name("node-1.test.tidemill.internal");
        if let Some(folder) = certificate {
            tls = tls.identity(self.identity(folder)?);
        }
        let address = format!("https://{}", self.cluster.node(1).peer);
        let channel = Endpoint::from_shared(address)?
            .tls_config(tls)?
            .connect_lazy();
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(WAIT);
        let metadata = request.metadata_mut();
        metadata.insert("tidemill-cluster", "test".parse()?);
        metadata.insert("tidemill-node", claimed.into());
        metadata.insert("tidemill-directory", 1_u64.into());
        let answer = PeerServiceClient::new(channel).status(request).await;
        answer.err().context("no node has this data directory")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_with_certificates_runs_flows_and_speaks_only_tls() -> Result<()> {
    let secured = Secured::start(3).await?;
    let (stop_worker, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = Worker::builder(secured.endpoints())
        .ca(secured.ca.clone())
        .function("test", "echo", async |task: TaskContext| {
            Ok(Outcome::message(task.message()))
        });
    let worker = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
    secured.client(1).await?.apply_and_start(FLOW).await?;
    for node in &secured.cluster.nodes {
        // Nodes that do not lead the flow's partition forward the start to its leader.
        let client = secured.client(node.id).await?;
        let started = client.start("echo", &json!({ "node": node.id })).await?;
        let ended = client.wait(&started.execution_id, WAIT).await?;
        let state = ended.execution.unwrap_or_default().state();
        ensure!(state == ExecutionState::Succeeded, "{state:?}");
        until("the HTTP port reports that the node is ready", async || {
            let status = secured.get(node, "/ready").await.ok()?;
            (status == 200).then_some(())
        })
        .await?;

        let plain = Client::builder([node.endpoint()]).retry(false);
        ensure!(plain.connect().await.is_err(), "the gRPC port needs TLS");
        let plain = tidemill_tests::http::get(&node.http, "/live").await;
        ensure!(plain.is_err(), "the HTTP port needs TLS: {plain:?}");
    }
    let ca = secured.file("ca.pem").display().to_string();
    let cli = Cli::new(tidemill_binary()?, secured.endpoints());
    let verify = ["--ca", &ca, "journal", "verify"];
    cli.run(&verify).await?.success()?;
    let _ = stop_worker.send(());
    worker.await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_accepts_a_node_only_with_its_own_certificate() -> Result<()> {
    let secured = Secured::start(1).await?;
    let certs = secured.folder.path().display().to_string();
    let cli = secured.cluster.cli();
    for words in [["node", "2"], ["client", "billing"]] {
        let mut args = vec!["cert"];
        args.extend(words);
        args.extend(["--out", &certs]);
        cli.run(&args).await?.success()?;
    }
    for (certificate, claimed, code) in [
        // The certificate is right, but this is not the data directory of node 1.
        (Some("node-1"), 1, Code::FailedPrecondition),
        (Some("node-2"), 1, Code::PermissionDenied),
    ] {
        let status = secured.ask_peer_port(certificate, claimed).await?;
        ensure!(status.code() == code, "{certificate:?}: {status:?}");
    }
    for certificate in [None, Some("client-billing")] {
        let status = secured.ask_peer_port(certificate, 1).await?;
        let is_answer = [Code::FailedPrecondition, Code::PermissionDenied].contains(&status.code());
        ensure!(!is_answer, "the connection must fail: {status:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_certificate_is_used_without_a_restart() -> Result<()> {
    let secured = Secured::start(1).await?;
    let certs = secured.folder.path().display().to_string();
    let renew = ["cert", "renew", &certs];
    secured.cluster.cli().run(&renew).await?.success()?;
    let node = secured.cluster.node(1);
    node.signal(Signal::HUP)?;
    until("the node uses the new certificate", async || {
        let log = node.log_text();
        log.contains("using a new certificate").then_some(())
    })
    .await?;
    secured.client(1).await?.send(GetStatusRequest {}).await?;

    std::fs::write(secured.file("node-1/certificate.pem"), "broken")?;
    node.signal(Signal::HUP)?;
    until("the node refuses the broken file", async || {
        let log = node.log_text();
        log.contains("refusing the new certificate").then_some(())
    })
    .await?;
    secured.client(1).await?.send(GetStatusRequest {}).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_connection_trusts_the_last_valid_content_of_the_ca_file() -> Result<()> {
    let (secured, other) = (Secured::start(1).await?, Secured::prepare(1).await?);
    let path = other.file("ca.pem");
    let builder = Client::builder(secured.endpoints()).ca_file(CaFile::open(&path)?);
    let running = builder.clone().lazy()?;
    std::fs::write(&path, &secured.ca)?;
    running.send(GetStatusRequest {}).await?;
    std::fs::write(&path, "")?;
    builder.clone().lazy()?.send(GetStatusRequest {}).await?;
    std::fs::write(&path, &other.ca)?;
    ensure!(
        builder.connect().await.is_err(),
        "the authority was removed"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_worker_connects_although_the_certificate_lacks_the_address() -> Result<()> {
    let mut secured = Secured::prepare(1).await?;
    let ca = CaFile::open(secured.file("ca.pem"))?;
    let node = secured.cluster.node_mut(1);
    let (_, port) = node.grpc.rsplit_once(':').context("no port")?;
    let moved = format!("127.0.42.42:{port}");
    let text = std::fs::read_to_string(&node.config)?.replace(&node.grpc, &moved);
    std::fs::write(&node.config, text + "\n[python]\nenabled = true\n")?;
    node.launch()?;
    let expecting = |name: &str| {
        let ca = ca.clone().server_name(Some(name.to_owned()));
        let builder = Client::builder([format!("https://{moved}")]);
        builder.discover(false).ca_file(ca)
    };
    let client = expecting("node-1.test.tidemill.internal").lazy()?;
    within(WAIT * 2, "the worker is connected", async || {
        let answer = client.send(ListComponentsRequest::default()).await.ok()?;
        let mut names = answer.workers.iter().map(|worker| &worker.name);
        names.any(|name| name.starts_with("python-")).then_some(())
    })
    .await?;
    let other = expecting("node-2.test.tidemill.internal").connect().await;
    ensure!(other.is_err(), "the certificate is that of node 1");
    Ok(())
}

/// Readers that never let the server send a byte of an answer keep it in memory, but not for long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_answers_are_freed_and_others_are_served() -> Result<()> {
    const ANSWER_BYTES: usize = 1_000_000;
    let secured = Secured::start(1).await?;
    let client = secured.client(1).await?;
    let document = "name: large\ntrigger: {webhook: {reply: wait}}\n\
        graph: {nodes: [{id: a, componentId: respond, function: reply, \
        fields: {expression: '{\"body\": text}'}}]}";
    client.apply_and_start(document).await?;
    let node = secured.cluster.node(1);
    let http = Http::with_ca(&secured.ca)?;
    let metric = async |name: &str, wanted: fn(f64) -> bool| {
        let most = Duration::from_millis(ANSWER_STALLED_MS_MAX) + WAIT;
        within(most, name, async || {
            let metrics = http.metrics(&node.http, &[]).await.ok()?;
            metrics.get(name).copied().filter(|value| wanted(*value))
        })
        .await
    };
    let connect = async |address: &str| {
        let endpoint = Endpoint::from_shared(format!("https://{address}"))?;
        let endpoint = endpoint.initial_stream_window_size(0);
        anyhow::Ok(endpoint.tls_config(secured.tls())?.connect().await?)
    };

    let mut webhooks = connect(&node.http).await?;
    std::future::poll_fn(|cx| webhooks.poll_ready(cx)).await?;
    let body = json!({ "text": "x".repeat(ANSWER_BYTES) }).to_string();
    let request = http::Request::post("/hook/large")
        .header("content-type", "application/json")
        .body(Body::new(body))?;
    let unread = webhooks.call(request).await?;
    ensure!(unread.status() == 200, "{:?}", unread.status());
    let calls = connect(&node.grpc).await?;
    let list = Request::new(ListFlowsRequest::default());
    let list = tokio::spawn(unary::send(calls, list, usize::MAX));
    let waiting = "tidemill_answer_waiting_bytes";
    metric(waiting, |bytes| bytes >= ANSWER_BYTES as f64).await?;

    let flows = client.send(ListFlowsRequest::default()).await?.flows;
    ensure!(flows.len() == 1, "{flows:?}");
    let lost = "tidemill_answer_lost_total{reason=\"time\"}";
    metric(lost, |answers| answers == 2.0).await?;
    metric(waiting, |bytes| bytes == 0.0).await?;
    ensure!(list.await?.is_err(), "the stream was reset");
    let (status, _) = http.get(&node.http, "/ready", &[]).await?;
    ensure!(status == 200, "{status}");
    drop(unread);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_node_and_restored_node_with_another_ca_report_each_other() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let mut old = Secured::start(1).await?;
    until("the cluster has an origin", async || {
        let client = old.client(1).await.ok()?;
        (client.send(GetStatusRequest {}).await.ok()?.origin != 0).then_some(())
    })
    .await?;
    let (cli, ca) = (
        Cli::new(tidemill_binary()?, old.endpoints()),
        old.file("ca.pem"),
    );
    let backup = ["backup", "create", &place, "--ca", &ca.to_string_lossy()];
    cli.run(&backup).await?.success()?;
    old.cluster.node_mut(1).kill()?;

    let mut restored = Secured::prepare(1).await?;
    let config = restored.cluster.node(1).config.display().to_string();
    let ended = "--old-cluster-ended";
    let restore = ["backup", "restore", &place, "--config", &config, ended];
    cli.run(&restore).await?.success()?;
    restored.launch().await?;
    until("the restored node begins its work", async || {
        let log = restored.cluster.node(1).log_text();
        log.contains("node begins its work").then_some(())
    })
    .await?;
    old.launch().await?;
    restored.reports("a program still answers").await?;
    restored
        .reports("it was restored from a backup at 2")
        .await?;
    old.reports("belongs to another cluster").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_another_ca_is_reported_while_the_old_connections_work() -> Result<()> {
    let (secured, other) = (Secured::start(3).await?, Secured::prepare(3).await?);
    for file in ["node-3/ca.pem", "node-3/certificate.pem", "node-3/key.pem"] {
        std::fs::copy(other.file(file), secured.file(file))?;
    }
    secured.cluster.node(3).signal(Signal::HUP)?;
    let client = secured.client(1).await?;
    within(2 * WAIT, "node 1 names node 3", async || {
        let problems = client.send(GetStatusRequest {}).await.ok()?.problems;
        let mut texts = problems.iter().map(|problem| &problem.text);
        texts
            .any(|text| text.contains("the certificate of node 3"))
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_down_does_not_hide_a_rejected_certificate() -> Result<()> {
    let secured = Secured::start(1).await?;
    // Its node never starts, and its authority has not signed the certificate of the other node.
    let down = Secured::prepare(1).await?;
    let endpoints = [secured.endpoints(), down.endpoints()].concat().join(",");
    let ca = down.file("ca.pem").display().to_string();
    for command in [["cluster", "status"], ["flow", "list"]] {
        let mut args = command.to_vec();
        args.extend(["--endpoint", &endpoints, "--ca", &ca, "--timeout", "2s"]);
        let failed = secured.cluster.cli().run(&args).await?;
        let names_cause = failed.stderr.contains("invalid peer certificate");
        ensure!(failed.code == 3 && names_cause, "{failed}");
    }
    Ok(())
}
