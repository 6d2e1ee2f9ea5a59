//! A node without a replica of a partition does everything that the others do, also while replicas move.
//!
//! All cases share one cluster with access control, because four nodes take long to start.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemill_proto::v1::journal_service_client::JournalServiceClient;
use tidemill_sdk::{
    Client, Outcome, TaskContext, Token, Worker,
    api::{
        ApplyResourceRequest, CreateAdminRequest, ExecutionState, GetHeadsRequest,
        GetStatusRequest, JournalEntry, JournalRecord, ListExecutionsRequest, ReadJournalRequest,
        ReadJournalResponse, Resource, StartExecutionRequest, Tenant, TransferLeadershipRequest,
        read_backup_response::Part, resource::Spec,
    },
};
use tidemill_tests::{Chain, Cli, Cluster, http, tidemill_binary, until};
use tidemill_types::ExecutionId;
use tokio::time::timeout;
use tonic::{Request, Streaming, transport::Endpoint};

/// The node without the home partition of the flow. It has the other partition.
const OUTSIDER: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

fn flow(authentication: &str) -> String {
    let node = json!({ "id": "a", "componentId": "test", "function": "echo" });
    let trigger = json!({ "webhook": { "authentication": authentication } });
    json!({ "name": "orders", "trigger": trigger, "graph": { "nodes": [node] } }).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_partition_does_everything() -> Result<()> {
    let mut placed = Placed::start().await?;
    placed.archive_begins().await.context("archive")?;
    let worker = Worker::builder([placed.cluster.node(OUTSIDER).endpoint()])
        .discover(false)
        .token(Token::new(&placed.token)?)
        .function("test", "echo", async |task: TaskContext| {
            Ok(Outcome::message(task.message()))
        });
    let worker = tokio::spawn(worker.run_until(std::future::pending()));
    placed
        .webhooks_run_and_are_checked()
        .await
        .context("webhooks")?;
    placed
        .journal_is_read_and_verified()
        .await
        .context("journal")?;
    placed
        .other_tenant_sees_only_its_own()
        .await
        .context("tenant")?;
    placed.streams_outlast_moves().await.context("moves")?;
    placed
        .backups_are_incremental_and_survive_a_lost_node()
        .await
        .context("backups")?;
    worker.abort();
    Ok(())
}

/// Four nodes and two partitions with three replicas each.
struct Placed {
    cluster: Cluster,
    folder: TempDir,
    /// The token of the administrator.
    token: String,
    /// Calls only [`OUTSIDER`].
    client: Client,
    home: u32,
}

impl Placed {
    async fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let archive = folder.path().join("archive").display().to_string();
        let cluster = Cluster::builder(4)
            .variable("TIDEMILL_TEST_JOURNAL_FILE_RECORDS", "10")
            .settings(&format!(
                "[access]\nrequired = true\n[journal]\narchive = {archive:?}\n"
            ))
            .start()
            .await?;
        let config = cluster.node(1).config.display().to_string();
        let created = cluster
            .cli()
            .run(&["admin", "create", "ada", "--config", &config])
            .await?;
        let token = created.success()?.stdout.trim().to_owned();
        let client = client_of(&cluster, OUTSIDER, &token).await?;
        let home = client.apply_and_start(&flow("open")).await?.partition;
        let placed = Self {
            cluster,
            folder,
            token,
            client,
            home,
        };
        placed.cli(&["cluster", "replicas", "3"]).await?;
        placed.move_away(home, OUTSIDER).await?;
        placed.move_away(placed.other(), 3).await?;
        Ok(placed)
    }

    /// Returns the partition that is not the flow's home.
    fn other(&self) -> u32 {
        3 - self.home
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    async fn cli(&self, args: &[&str]) -> Result<Value> {
        self.cli_with(&self.token, args).await
    }

    async fn cli_with(&self, token: &str, args: &[&str]) -> Result<Value> {
        let cli = Cli::new(
            tidemill_binary()?,
            vec![self.cluster.node(OUTSIDER).endpoint()],
        );
        let mut command = cli.command(&[args, &["--output", "json"]].concat());
        let output = command.env("TIDEMILL_TOKEN", token).output().await?;
        ensure!(output.status.success(), "{args:?}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Moves a node's replica, if it has one, to the only free node. Waits until its files are deleted.
    async fn move_away(&self, partition: u32, from: u64) -> Result<()> {
        let status = self.client.send(GetStatusRequest {}).await?;
        let nodes = &status.partitions[partition as usize].nodes;
        let free = (1..=4)
            .find(|id| !nodes.contains(id))
            .context("no free node")?;
        if free != from {
            let [partition, from, to] = [partition.into(), from, free].map(|id| id.to_string());
            self.cli(&["cluster", "move", &partition, "--from", &from, "--to", &to])
                .await?;
        }
        let node = self.cluster.node(from);
        let state = format!("state/{partition}");
        ensure!(self.cluster.node(2).data_dir.join(&state).exists());
        until("the replica's files are deleted", async || {
            (!node.data_dir.join(&state).exists()).then_some(())
        })
        .await
    }

    async fn succeeds(&self, execution: &str) -> Result<()> {
        let ended = self
            .client
            .wait(execution, TIMEOUT)
            .await?
            .execution
            .unwrap_or_default();
        ensure!(ended.state() == ExecutionState::Succeeded, "{ended:?}");
        Ok(())
    }

    /// Runs the flow, and returns the id of the execution.
    async fn run(&self) -> Result<String> {
        let request = StartExecutionRequest {
            flow: "orders".into(),
            ..StartExecutionRequest::default()
        };
        let execution = self.client.start_execution(request).await?.execution_id;
        self.succeeds(&execution).await?;
        Ok(execution)
    }

    async fn hook(&self, flow: &str, token: Option<&str>) -> Result<http::Answer> {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
        let line = format!("POST /hook/{flow}");
        http::send(&self.cluster.node(OUTSIDER).http, &line, &headers, b"{}").await
    }

    /// Returns whether [`OUTSIDER`] has metrics of a replica of the home partition.
    async fn has_metrics(&self) -> Result<bool> {
        let bearer = format!("Bearer {}", self.token);
        let address = &self.cluster.node(OUTSIDER).http;
        let metrics = http::Http::default()
            .metrics(address, &[("authorization", &bearer)])
            .await?;
        let name = format!("tidemill_raft_applied_index{{partition=\"{}\"}}", self.home);
        Ok(metrics.contains_key(&name))
    }

    fn journal(&self) -> ReadJournalRequest {
        ReadJournalRequest {
            partition: self.home,
            ..ReadJournalRequest::default()
        }
    }

    /// Before a restarted leader writes to an archive without a README, it looks for the last files of all partitions.
    async fn archive_begins(&mut self) -> Result<()> {
        let readme = self.path("archive/journal/README.txt");
        let is_written = async || Path::new(&readme).exists().then_some(());
        until("the archive exists", &is_written).await?;
        self.cluster.node_mut(OUTSIDER).kill()?;
        self.cluster.restart(OUTSIDER).await?;
        fs::remove_file(&readme)?;
        let transfer = TransferLeadershipRequest {
            partition: Some(self.other()),
            to: OUTSIDER,
        };
        self.client.send(transfer).await?;
        until("the new leader writes to the archive", &is_written).await
    }

    async fn webhooks_run_and_are_checked(&self) -> Result<()> {
        let answer = self.hook("orders", None).await?.json();
        let execution = answer["data"]["executionId"].as_str();
        self.succeeds(execution.with_context(|| answer.to_string())?)
            .await?;
        self.client.apply_and_start(&flow("token")).await?;
        let answer = self.hook("orders", None).await?;
        ensure!(answer.status != 200, "{answer:?}");
        until("the node asks for a token", async || {
            (self.hook("orders", None).await.ok()?.status == 401).then_some(())
        })
        .await?;
        let answer = self.hook("orders", Some(&self.token)).await?;
        ensure!(answer.status == 200, "{answer:?}");
        let listed = self.client.send(ListExecutionsRequest::default()).await?;
        ensure!(listed.executions.len() == 2, "{listed:?}");
        Ok(())
    }

    async fn journal_is_read_and_verified(&self) -> Result<()> {
        let execution_id = self.run().await?;
        let id: ExecutionId = execution_id.parse()?;
        let mut records = Chain::read(&self.client, self.home).await?.records;
        records.retain(|record| record.execution_id == id.0[..]);
        let filtered = ReadJournalRequest {
            execution_id,
            limit: 2,
            ..self.journal()
        };
        let filtered = entries(&self.client, filtered).await?.into_iter();
        let filtered: Result<Vec<_>, _> = filtered
            .map(|entry| JournalRecord::decode(entry.record))
            .collect();
        ensure!(filtered? == records[..2]);

        let own = ReadJournalRequest {
            own_replica: true,
            ..self.journal()
        };
        let error = entries(&self.client, own).await.err().context("no error")?;
        ensure!(error.to_string().contains("no complete replica"), "{error}");
        let verified = self.cli(&["journal", "verify"]).await?;
        ensure!(
            verified_nodes(&verified, self.home) == json!([1, 2, 3]),
            "{verified}"
        );

        let file = self.path("journal.jsonl");
        self.cli(&["journal", "export", "--out", &file]).await?;
        ensure!(fs::read_to_string(&file)?.contains(&id.to_string()));
        self.cli(&["journal", "verify", &file]).await.map(drop)
    }

    async fn other_tenant_sees_only_its_own(&self) -> Result<()> {
        let tenant = Resource {
            name: "acme".into(),
            spec: Some(Spec::Tenant(Tenant::default())),
            ..Resource::default()
        };
        let apply = ApplyResourceRequest {
            resource: Some(tenant),
            ..ApplyResourceRequest::default()
        };
        self.client.send(apply).await?;
        let admin = CreateAdminRequest {
            tenant: "acme".into(),
            name: "bob".into(),
        };
        let token = self.client.send(admin).await?.text;
        let client = client_of(&self.cluster, OUTSIDER, &token).await?;
        let hidden = entries(&client, self.journal()).await?;
        ensure!(!hidden.is_empty() && hidden.iter().all(|entry| entry.record.is_empty()));
        let heads = client.send(GetHeadsRequest::default()).await?;
        ensure!(
            heads.absent == [self.home] && heads.heads.len() == 3,
            "{heads:?}"
        );
        ensure!(!format!("{heads:?}").contains(&self.path("archive")));
        // This caller may not list the nodes, so the answer of another node is all that it can verify.
        let verified = self.cli_with(&token, &["journal", "verify"]).await?;
        ensure!(
            verified_nodes(&verified, self.home) == json!([null]),
            "{verified}"
        );

        for number in 0..40 {
            let document = flow("open").replace("orders", &format!("own-{number}"));
            let own = client.apply_and_start(&document).await?;
            if own.partition == self.home {
                ensure!(self.hook(&own.id, None).await?.status == 200);
                ensure!(self.hook(&own.name, None).await?.status == 404);
                return Ok(());
            }
        }
        anyhow::bail!("no flow of the tenant has this home")
    }

    /// Node 1 loses its replica to [`OUTSIDER`] and gets it back. Both have readers meanwhile.
    async fn streams_outlast_moves(&self) -> Result<()> {
        let mut followers = Vec::new();
        for id in [1, OUTSIDER] {
            followers.push(Follower::at(self, id).await?);
        }
        // The caller of this backup never asks for its files.
        let mut backup = client_of(&self.cluster, 1, &self.token)
            .await?
            .read_backup()
            .await?;
        ensure!(matches!(backup.next().await?, Some(Part::Backup(_))));
        for from in [None, Some(1), Some(OUTSIDER)] {
            if let Some(from) = from {
                self.move_away(self.home, from).await?;
            }
            ensure!(self.hook("orders", Some(&self.token)).await?.status == 200);
            let execution = self.run().await?.parse()?;
            for follower in &mut followers {
                timeout(TIMEOUT, follower.reaches(execution)).await??;
            }
            ensure!(self.has_metrics().await? == (from == Some(1)), "{from:?}");
        }
        Ok(())
    }

    async fn copies_are_deleted(&self) -> Result<()> {
        until("all copies are deleted", async || {
            self.nodes_with_copies().is_empty().then_some(())
        })
        .await
    }

    fn nodes_with_copies(&self) -> Vec<u64> {
        let mut nodes = self.cluster.running();
        nodes.retain(|id| {
            let copies = fs::read_dir(self.cluster.node(*id).data_dir.join("snapshots"));
            copies.is_ok_and(|copies| copies.count() > 0)
        });
        nodes
    }

    async fn backups_are_incremental_and_survive_a_lost_node(&mut self) -> Result<()> {
        let place = self.path("backups");
        let mut sources = Vec::new();
        for _ in 0..2 {
            self.copies_are_deleted().await?;
            let mut backup = self.client.read_backup().await?;
            backup.next().await?;
            sources.push(self.nodes_with_copies());
        }
        ensure!(
            sources[0] == sources[1] && sources[0].len() == 2,
            "{sources:?}"
        );
        self.cli(&["backup", "create", &place]).await?;
        self.cli(&["backup", "drill", &place]).await?;

        let execution = self.run().await?;
        self.cluster.node_mut(sources[0][0]).kill()?;
        let made = self.cli(&["backup", "create", &place]).await?;
        ensure!(
            made["new_bytes"].as_u64() < made["bytes"].as_u64(),
            "{made}"
        );
        self.copies_are_deleted().await?;
        ensure!(!entries(&self.client, self.journal()).await?.is_empty());
        for id in self.cluster.running() {
            self.cluster.node_mut(id).kill()?;
        }

        let new = Cluster::builder(1).partitions(2).name("restored");
        let mut new = new.settings("[access]\nrequired = true").prepare()?;
        let config = new.node(1).config.display().to_string();
        let restore = ["backup", "restore", &place, "--config", &config];
        new.cli().run(&restore).await?.success()?;
        new.restart(1).await?;
        self.client = client_of(&new, 1, &self.token).await?;
        let admin = CreateAdminRequest {
            tenant: "acme".into(),
            name: "auditor".into(),
        };
        let auditor = client_of(&new, 1, &self.client.send(admin).await?.text).await?;
        until(
            "the journal of another tenant names the restore",
            async || {
                let entries = entries(&auditor, ReadJournalRequest::default())
                    .await
                    .ok()?;
                let mut texts = entries
                    .iter()
                    .map(|entry| String::from_utf8_lossy(&entry.record));
                texts
                    .any(|text| text.contains("backup.restored"))
                    .then_some(())
            },
        )
        .await?;
        self.succeeds(&execution).await
    }
}

/// Follows the journal of the home partition. It does not use the SDK, which would hide a broken stream.
struct Follower {
    stream: Streaming<ReadJournalResponse>,
    /// Number of the last record.
    seq: u64,
}

impl Follower {
    async fn at(placed: &Placed, node: u64) -> Result<Self> {
        let mut request = Request::new(ReadJournalRequest {
            follow: true,
            ..placed.journal()
        });
        let bearer = format!("Bearer {}", placed.token).parse()?;
        request.metadata_mut().insert("authorization", bearer);
        let channel = Endpoint::from_shared(placed.cluster.node(node).endpoint())?.connect_lazy();
        let stream = JournalServiceClient::new(channel)
            .read_journal(request)
            .await?
            .into_inner();
        Ok(Self { stream, seq: 0 })
    }

    /// Reads until a record of this execution arrives. No record may be missing or come twice.
    async fn reaches(&mut self, execution: ExecutionId) -> Result<()> {
        let mut is_found = false;
        while !is_found {
            for entry in self
                .stream
                .message()
                .await?
                .context("the stream has ended")?
                .entries
            {
                self.seq += 1;
                let record = JournalRecord::decode(entry.record.clone())?;
                ensure!(
                    entry.record.is_empty() || record.seq == self.seq,
                    "{record:?}"
                );
                is_found |= record.execution_id == execution.0[..];
            }
        }
        Ok(())
    }
}

async fn client_of(cluster: &Cluster, node: u64, token: &str) -> Result<Client> {
    let client = Client::builder([cluster.node(node).endpoint()]).discover(false);
    Ok(client.token(Token::new(token)?).connect().await?)
}

async fn entries(client: &Client, request: ReadJournalRequest) -> Result<Vec<JournalEntry>> {
    let (mut reader, mut all) = (client.read_journal(request), Vec::new());
    while let Some(entries) = reader.next().await? {
        all.extend(entries);
    }
    Ok(all)
}

/// Returns the nodes that the output of `journal verify` names for a partition.
fn verified_nodes(verified: &Value, partition: u32) -> Value {
    let chains = verified["chains"].as_array().into_iter().flatten();
    let chains = chains.filter(|chain| chain["partition"] == partition);
    chains.map(|chain| chain["node"].clone()).collect()
}
