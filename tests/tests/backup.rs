//! Backs up a cluster that works, with the command line, like an operator does. A new cluster at other addresses must
//! continue with everything that was acknowledged before the backup, and must do nothing twice. A damaged or incomplete
//! backup must be rejected.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::{
    fs::{CWD, Mode, mkfifoat},
    process::{Pid, Signal, kill_process},
};
use serde_json::Value;
use tidemill_sdk::{
    Client,
    api::{
        AddMemberRequest, ExecutionState, Member, Message, OccurrenceOutcome,
        StartExecutionRequest, StopFlowRequest,
    },
};
use tidemill_tests::{Cli, Cluster, Load, Tmpfs, damage, http, ledger, until, within};
use tidemill_types::FlowId;

const STARTERS: usize = 4;
const END_TIMEOUT: Duration = Duration::from_secs(60);
/// The steps are the same as those of [`Load`], which has the worker.
const EVERY_SECOND: &str = "name: every-second\ntrigger: {schedule: {every: 1s}}\ngraph:\n  nodes:\n    - {id: a, componentId: test, function: echo}\n    - {id: b, componentId: test, function: echo}\n    - {id: c, componentId: test, function: echo}\n  edges: [{source: a, target: b}, {source: b, target: c}]\n";

/// Returns how often a schedule has fired in time.
async fn firings(client: &Client, flow: &str) -> Option<usize> {
    let rows = ledger::occurrences(client, flow).await.ok()?;
    let fired = rows
        .iter()
        .filter(|row| row.outcome() == OccurrenceOutcome::Fired);
    Some(fired.count())
}

/// Waits until a schedule has fired `times` more times.
async fn fires(client: &Client, flow: &str, times: usize) -> Result<()> {
    let before = until("the ledger", async || firings(client, flow).await).await?;
    until("the schedule fires", async || {
        let fired = firings(client, flow).await?;
        (fired >= before + times).then_some(())
    })
    .await
}

/// Stops a flow with a schedule, and waits until its executions have ended.
async fn stop(client: &Client, flow: &str) -> Result<()> {
    let request = StopFlowRequest {
        flow: flow.to_owned(),
        ..StopFlowRequest::default()
    };
    client.send(request).await?;
    for row in ledger::occurrences(client, flow).await? {
        if !row.execution_id.is_empty() {
            let waited = client.wait(&row.execution_id, END_TIMEOUT).await?;
            ensure!(waited.ended, "{} still runs", row.execution_id);
        }
    }
    Ok(())
}

/// Starts another node with an empty data directory, and adds it to the cluster.
async fn add_node(cluster: &mut Cluster) -> Result<()> {
    let id = cluster.launch_joining()?;
    let cli = cluster.cli();
    let node = cluster.node_mut(id);
    let name = id.to_string();
    let args = [
        "cluster", "add", &name, "--peer", &node.peer, "--grpc", &node.grpc, "--http", &node.http,
    ];
    cli.run(&args).await?.success()?;
    node.await_ready().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_continues_with_everything_that_was_acknowledged() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("backups").display().to_string();
    let old = Cluster::start(3).await?;
    let client = old.client().await?;
    let load = Load::start(&old, STARTERS).await?;
    let flow = client.apply_and_start(EVERY_SECOND).await?.id;
    fires(&client, &flow, 1).await?;
    load.goes_on().await?;
    let before = load.started();
    old.cli().json(&["backup", "create", &place]).await?;
    // The old cluster does more work than the backup has. The new one must not miss what it needs for its own.
    fires(&client, &flow, 4).await?;
    let during = load.started();
    stop(&client, &flow).await?;
    load.finish(&old).await?;
    drop((client, old));

    let mut new = Cluster::builder(1)
        .partitions(2)
        .name("restored")
        .prepare()?;
    let config = new.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config];
    new.cli().run(&restore).await?.success()?;
    new.restart(1).await?;
    let client = new.client().await?;
    for (request_id, execution) in &before {
        let request = StartExecutionRequest {
            flow: "chain".into(),
            message: Some(Message {
                data: "{}".into(),
                ..Message::default()
            }),
            request_id: request_id.clone(),
            ..StartExecutionRequest::default()
        };
        let again = client.start_execution(request).await?;
        ensure!(
            !again.created && again.execution_id == *execution,
            "{request_id} was acknowledged before the backup, but is missing: {again:?}"
        );
    }
    for _ in 0..2 {
        add_node(&mut new).await?;
    }
    // The load begins with the same request ids as the first one. So it also waits for the executions that ran during
    // the backup.
    let load = Load::start(&new, STARTERS).await?;
    within(END_TIMEOUT, "all old starts are repeated", async || {
        let started = load.started();
        during
            .keys()
            .all(|request| started.contains_key(request))
            .then_some(())
    })
    .await?;
    fires(&client, &flow, 1).await?;
    stop(&client, &flow).await?;
    load.finish(&new).await?;

    let chains = new.verified_journal().await?;
    let records = || chains.iter().flat_map(|chain| &chain.records);
    ensure!(
        records().any(|record| record.detail.contains("backup.started")),
        "the journal does not name the backup"
    );
    let restores = records().filter(|record| record.detail.contains("backup.restored"));
    ensure!(
        restores.count() == 1,
        "the journal must name the restore once"
    );
    // By default, a schedule makes up for only one of the occurrences that it missed.
    let flow: FlowId = flow.parse()?;
    let ledgers = ledger::verified_seconds(&client, &[flow], &chains).await?;
    ensure!(ledgers.skipped > 0, "{ledgers:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_beside_its_cluster_does_nothing_by_itself() -> Result<()> {
    const NAP: &str = "name: nap\ntrigger: {schedule: {cron: '0 0 1 1 *', overlap: skip}}\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1h}}]\n  edges: []\n";
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let old = Cluster::start(1).await?;
    let client = old.client().await?;
    client.apply_and_start(NAP).await?;
    let start = StartExecutionRequest {
        flow: "nap".into(),
        ..StartExecutionRequest::default()
    };
    let execution = client.start_execution(start).await?.execution_id;
    let alert = folder.path().join("alert.yaml");
    fs::write(&alert, "name: tell\nalert: {silent: 1m, start: notify}\n")?;
    let apply = ["apply", "-f", &alert.display().to_string()];
    old.cli().run(&apply).await?.success()?;
    // Its second occurrence waits for the end of the first one, which the copy cancels.
    let range = ["--from=2020-01-01T00:00:00Z", "--to=2022-01-01T00:00:00Z"];
    let backfill = [&["schedule", "backfill", "nap"][..], &range].concat();
    old.cli().run(&backfill).await?.success()?;
    let place = format!("{place}/backups");
    old.cli().json(&["backup", "create", &place]).await?;

    let config = old.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config, "--copy"];
    let error = old.cli().run(&restore).await?.stderr;
    ensure!(error.contains("a copy needs another name"), "{error}");

    let mut copy = Cluster::builder(1).name("copy").prepare()?;
    let config = copy.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config, "--copy"];
    copy.cli().run(&restore).await?.success()?;
    copy.restart(1).await?;
    let waited = copy.client().await?.wait(&execution, END_TIMEOUT).await?;
    let ended = waited.execution.context("an execution")?;
    let found = (ended.state(), ended.reason.as_str());
    ensure!(
        found
            == (
                ExecutionState::Cancelled,
                "was running when the backup was taken"
            ),
        "{ended:?}"
    );
    let original = client.wait(&execution, Duration::ZERO).await?;
    ensure!(!original.ended, "{original:?}");
    for (cluster, backfill, has_alert) in [(&old, "running", true), (&copy, "stopped", false)] {
        let schedule = cluster.cli().json(&["schedule", "get", "nap"]).await?;
        let shown = schedule.to_string().to_lowercase();
        ensure!(shown.contains(&format!("{backfill}\"")), "{schedule}");
        let alerts = cluster.cli().json(&["get", "alert"]).await?.to_string();
        ensure!(alerts.contains("notify") == has_alert, "{alerts}");
    }
    // The next start cancels nothing.
    until("the copy is ready for steps", async || {
        let file = copy.node(1).data_dir.join("CANCEL_RUNNING");
        (!file.exists()).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_does_no_work_while_the_old_cluster_runs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    client.apply_and_start(EVERY_SECOND).await?;
    let cli = cluster.cli();
    cli.json(&["backup", "create", &place]).await?;

    // The first node is restored under its old name and address. The others still run.
    cluster.node_mut(1).kill()?;
    let node = cluster.node(1);
    let (http, data_dir) = (node.http.clone(), &node.data_dir);
    fs::rename(data_dir, data_dir.with_file_name("old"))?;
    let config = node.config.display().to_string();
    // The node would otherwise wait for 5 minutes after the end of the old cluster.
    let ended = "--old-cluster-ended";
    let restore = ["backup", "restore", &place, "--config", &config, ended];
    cli.run(&restore).await?.success()?;
    cluster.node_mut(1).launch()?;
    until("the old nodes report the restored one", async || {
        let problems = cluster.status_of(2).await.ok()?.problems;
        let mut texts = problems.iter().map(|problem| &problem.text);
        let is_found =
            texts.any(|text| text.starts_with("node 1 at ") && text.contains("another cluster"));
        is_found.then_some(())
    })
    .await?;
    let status = cli.json(&["cluster", "status"]).await?;
    ensure!(status["members"][0]["answers"] == false, "{status}");
    until("the restored node waits for the old ones", async || {
        let (code, body) = http::get(&http, "/ready").await.ok()?;
        let waits = code == 503 && body.contains("when the old cluster has ended");
        (waits && body.contains("node 3 at ")).then_some(())
    })
    .await?;
    let hook = http::send(&http, "POST /hook/every-second", &[], b"{}").await?;
    ensure!(hook.status == 503, "{hook:?}");
    let restored = Client::builder([cluster.node(1).endpoint()]);
    let restored = restored.discover(false).retry(false).connect().await?;
    let member = Member {
        id: 4,
        peer: "127.0.0.1:1".into(),
        grpc: "127.0.0.1:2".into(),
        http: "127.0.0.1:3".into(),
        ..Member::default()
    };
    let add = AddMemberRequest {
        member: Some(member),
    };
    let added = format!("{:?}", restored.send(add).await);
    ensure!(added.contains("end of the old cluster"), "{added}");

    for id in 2..=3 {
        cluster.node_mut(id).kill()?;
    }
    cluster.node_mut(1).await_ready().await?;
    let log = cluster.node(1).log_text();
    ensure!(log.contains("the restored node begins its work"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_waits_only_for_addresses_that_are_not_foreign() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    client.apply_and_start(EVERY_SECOND).await?;
    let cli = cluster.cli();
    cli.json(&["backup", "create", &place]).await?;

    // A thief runs node 2, which answers and calls. The operator has forgotten to stop node 3.
    cluster.node_mut(1).kill()?;
    let node = cluster.node(1);
    let (http, data_dir) = (node.http.clone(), &node.data_dir);
    fs::rename(data_dir, data_dir.with_file_name("old"))?;
    let (config, stolen) = (
        node.config.display().to_string(),
        cluster.node(2).peer.clone(),
    );
    let (ended, foreign) = ("--old-cluster-ended", "--foreign-address");
    let mut restore = vec!["backup", "restore", &place, "--config", &config, ended];
    restore.extend([foreign, "127.0.0.1:1"]);
    let mistyped = cli.run(&restore).await?;
    ensure!(
        mistyped.stderr.contains("is no peer address"),
        "{}",
        mistyped.stderr
    );
    restore.pop();
    restore.push(&stolen);
    cli.run(&restore).await?.success()?;
    cluster.node_mut(1).launch()?;
    until("the restored node waits for node 3", async || {
        let (code, body) = http::get(&http, "/ready").await.ok()?;
        (code == 503 && body.contains(foreign) && body.contains("node 3 at ")).then_some(())
    })
    .await?;

    cluster.node_mut(3).kill()?;
    until("the restored node begins beside node 2", async || {
        let log = cluster.node(1).log_text();
        log.contains("the restored node begins its work")
            .then_some(())
    })
    .await
}

async fn interrupted_drill_deletes_its_copy(cli: &Cli, backups: &Path) -> Result<()> {
    let node = damage::files(&backups.join("tables"), "", "")?.remove(0);
    let tables = damage::files(&node.join("1"), "", ".sst")?;
    // The drill waits when it reads a pipe that has a writer, so it cannot end before the signal.
    let mut writers = Vec::new();
    for table in &tables {
        fs::rename(table, table.with_extension("aside"))?;
        mkfifoat(CWD, table.as_path(), Mode::RUSR | Mode::WUSR)?;
        writers.push(fs::File::options().read(true).write(true).open(table)?);
    }
    let folder = tempfile::tempdir()?;
    let copies = || fs::read_dir(folder.path()).map_or(0, Iterator::count);
    let mut command = cli.command(&["backup", "drill", "--dir"]);
    let drill = command.arg(folder.path()).arg(backups).spawn()?;
    until("the copy exists", async || (copies() > 0).then_some(())).await?;
    let pid = i32::try_from(drill.id().context("it runs")?)?;
    kill_process(Pid::from_raw(pid).context("a process id")?, Signal::TERM)?;
    let run = drill.wait_with_output().await?;
    ensure!(run.status.code() == Some(1) && copies() == 0, "{run:?}");
    drop(writers);
    for table in &tables {
        fs::rename(table.with_extension("aside"), table)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_or_incomplete_backup_is_rejected() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let cluster = Cluster::start(1).await?;
    let cli = cluster.cli();
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    let first = cli.json(&["backup", "create", &place]).await?;
    load.goes_on().await?;
    let acknowledged = load.acknowledged();
    let second = cli.json(&["backup", "create", &place]).await?;
    load.finish(&cluster).await?;
    let number = |value: &Value| value.as_u64().context("a number");
    ensure!(
        number(&second["new_bytes"])? < number(&second["bytes"])?,
        "the second backup shares no file with the first one: {second}"
    );

    let new = Cluster::builder(1).name("restored").prepare()?;
    let (config, data) = (&new.node(1).config, &new.node(1).data_dir);
    let config = config.display().to_string();
    let verify = ["backup", "verify", &place];
    let drill = ["backup", "drill", &place];
    let restore = ["backup", "restore", &place, "--config", &config];
    let flip = || -> Result<()> {
        let node = damage::files(&folder.path().join("tables"), "", "")?.remove(0);
        for table in damage::files(&node.join("1"), "", ".sst")? {
            damage::flip_middle(&table)?;
        }
        Ok(())
    };
    flip()?;
    let prune = ["backup", "prune", &place, "--keep=1"];
    for args in [&verify[..], &drill[..], &restore[..], &prune[..]] {
        let run = cli.run(args).await?;
        ensure!(run.code == 1 && run.stderr.contains("damaged"), "{run}");
        let left = fs::read_dir(data).map_or(0, Iterator::count);
        ensure!(left == 0, "{run}\nleaves files in the data directory");
    }
    // The same flips again repair the files.
    flip()?;
    cli.json(&verify).await?;
    let drilled = cli.json(&drill).await?;
    ensure!(
        drilled["flows"] == 1 && number(&drilled["executions"])? >= acknowledged as u64,
        "{acknowledged} starts were acknowledged before the backup: {drilled}"
    );
    interrupted_drill_deletes_its_copy(&cli, folder.path()).await?;

    let own = cluster.node(1).config.display().to_string();
    let run = cli
        .run(&["backup", "restore", &place, "--config", &own])
        .await?;
    ensure!(
        run.code == 1 && run.stderr.contains("is not empty"),
        "{run}"
    );

    // Tear the manifest of the newer backup, then remove it. The backup must not count as complete.
    let manifests = folder.path().join("backups");
    let name = second["backup"].as_str().context("a name")?;
    let manifest = manifests.join(format!("{name}.json"));
    let whole = fs::read(&manifest)?;
    fs::write(&manifest, &whole[..whole.len() / 2])?;
    let run = cli.run(&restore).await?;
    ensure!(run.code == 1 && run.stderr.contains("damaged"), "{run}");
    fs::remove_file(&manifest)?;
    let listed = cli.json(&["backup", "list", &place]).await?;
    ensure!(
        listed.as_array().is_some_and(|all| all.len() == 1)
            && listed[0]["backup"] == first["backup"],
        "{listed}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_warns_only_if_the_node_lacks_the_key_for_the_secrets() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let with_key = |pair: &str| {
        Cluster::builder(1).settings(&format!("[secrets]\nkey = \"{}\"", pair.repeat(32)))
    };
    let cluster = with_key("ab").start().await?;
    let (cli, own) = (cluster.cli(), cluster.node(1).config.display().to_string());
    until("the cluster uses its key", async || {
        let check = ["server", "--config", &own, "--check-config"];
        let run = cli.run(&check).await.ok()?.success().ok()?;
        (!run.to_string().contains("Not checked")).then_some(())
    })
    .await?;
    cli.json(&["backup", "create", &place]).await?;
    for (key, warns) in [("ab", false), ("cd", true)] {
        let new = with_key(key).name("restored").prepare()?;
        let config = new.node(1).config.display().to_string();
        let restore = ["backup", "restore", &place, "--config", &config];
        let run = cli.run(&restore).await?.success()?;
        ensure!(
            run.stderr.contains("unable to read secrets") == warns,
            "{run}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_keeps_the_backups_of_a_smaller_namesake() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let mut newest = Vec::new();
    // Each backup adds a record to the journal.
    for count in [1, 3] {
        let cluster = Cluster::builder(1).name("orders").start().await?;
        let (cli, mut made) = (cluster.cli(), Value::Null);
        for _ in 0..count {
            made = cli.json(&["backup", "create", &place, "--keep=1"]).await?;
        }
        newest.insert(0, made["backup"].take());
        cli.json(&["backup", "prune", &place, "--keep=1"]).await?;
        let listed = cli.json(&["backup", "list", &place]).await?;
        let all = listed.as_array().context("a list")?.iter();
        ensure!(all.map(|one| &one["backup"]).eq(&newest), "{listed}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_on_an_old_copy_of_its_disk_keeps_the_backup_of_the_lost_work() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [place, elsewhere] = ["a", "b"].map(|name| folder.path().join(name).display().to_string());
    let mut cluster = Cluster::start(1).await?;
    let (cli, data) = (cluster.cli(), cluster.node(1).data_dir.clone());
    let create = async |place| cli.json(&["backup", "create", place, "--keep=1"]).await;
    cluster.node_mut(1).kill()?;
    damage::copy_folder(&data, &data.with_file_name("old"))?;
    cluster.restart(1).await?;
    // Each backup adds a record to the journal.
    create(&place).await?;
    let real = create(&place).await?;
    cluster.node_mut(1).kill()?;
    fs::remove_dir_all(&data)?;
    fs::rename(data.with_file_name("old"), &data)?;
    cluster.restart(1).await?;
    for place in [&elsewhere, &elsewhere, &place, &place] {
        create(place).await?;
    }
    cli.json(&["backup", "prune", &place, "--keep=1"]).await?;
    let listed = cli.json(&["backup", "list", &place]).await?;
    ensure!(listed[1]["backup"] == real["backup"], "{listed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_uses_the_next_endpoint_when_the_first_node_has_no_data() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let mut cluster = Cluster::start(3).await?;
    cluster.node_mut(1).kill()?;
    fs::remove_dir_all(&cluster.node(1).data_dir)?;
    cluster.node_mut(1).launch()?;
    until("node 1 answers", async || cluster.status_of(1).await.ok()).await?;
    cluster.cli().json(&["backup", "create", &place]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_is_free_again_after_a_backup_did_not_fit() -> Result<()> {
    const DISK_BYTES: usize = 16 << 10;
    let disk = Tmpfs::mount(DISK_BYTES as u64)?;
    let place = disk.path().display().to_string();
    let cluster = Cluster::start(1).await?;
    let run = cluster.cli().run(&["backup", "create", &place]).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("No space left"),
        "{run}"
    );
    Ok(fs::write(disk.path().join("other"), vec![1; DISK_BYTES])?)
}
