//! Fills disks to the last byte, like another program might do. A node with a full disk must reject new work and give
//! the reason, but still serve reads. It must lose nothing that was acknowledged, and must continue without a restart
//! when there is space again. In a cluster, a leader with a full disk must transfer its leadership.

use std::{sync::Mutex, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tidemill_proto::v1::{
    PauseScheduleRequest, SetPlaceRequest, flow_service_client::FlowServiceClient,
    schedule_service_client::ScheduleServiceClient,
};
use tidemill_rows::Change;
use tidemill_sdk::{
    ErrorKind,
    api::{
        ApplyFlowRequest, ComponentFunction, GetStatusRequest, Hello, Message, PollTasksRequest,
        StartExecutionRequest, StartTrialRequest,
    },
};
use tidemill_store::{NodeStore, StoreError, StoreIdentity, StoreOptions};
use tidemill_tests::{Cluster, Load, Tmpfs, http, until};
use tidemill_types::{NodeId, PartitionId};

/// Size of a disk. It must have room for RocksDB's preallocated log files, of which there are several.
const DISK_BYTES: u64 = 160 << 20;
const SETTINGS: &str = "[storage]\nreserve = \"32MiB\"\n";
const STARTERS: usize = 4;
/// A flow with three steps, because `Load::finish` expects three for every execution. The first step is due while the
/// disk is full, so it cannot end then.
const WAIT: &str = "name: wait
graph:
  nodes:
    - {id: a, componentId: wait, function: delay, fields: {duration: 2s}}
    - {id: b, componentId: log, function: write}
    - {id: c, componentId: log, function: write}
  edges: [{source: a, target: b}, {source: b, target: c}]
";
const END_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn mounted_full_disk_is_overcome_after_many_failed_flushes() -> Result<()> {
    let disk = Tmpfs::mount(DISK_BYTES)?;
    let identity = StoreIdentity::new("test", NodeId(1));
    let options = StoreOptions::with_reserve(32 << 20);
    let store = NodeStore::open(&disk.path().join("data"), &identity, options)?;
    let state = store.state(PartitionId(1))?;
    let (key, value) = (b"key", b"value");
    state.write(&[Change::Put { key, value }])?;
    disk.fill()?;
    // A node tries this often in less than a minute.
    for _ in 0..100 {
        ensure!(matches!(state.flush(), Err(StoreError::NoSpace { .. })));
    }
    disk.free()?;
    let flush = async || match state.flush() {
        Err(StoreError::NoSpace { .. }) => None,
        flushed => Some(flushed),
    };
    until("the state is flushed", flush).await??;
    ensure!(state.durable(key)?.is_some_and(|row| row == value[..]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_full_disk_blocks_writes_until_it_has_space_again() -> Result<()> {
    let disk = Tmpfs::mount(DISK_BYTES)?;
    let mut cluster = Cluster::builder(1)
        .settings(SETTINGS)
        .data_root(1, disk.path())
        .start()
        .await?;
    let pid = cluster.node(1).pid();
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    let client = cluster.client_of(1).await?;
    client.apply_and_start(WAIT).await?;
    let request = StartExecutionRequest {
        flow: "wait".into(),
        ..StartExecutionRequest::default()
    };
    let waiting = client.start_execution(request).await?.execution_id;
    // Steps wait for space without trying to write. But the removal of this execution tries it.
    let brief = WAIT
        .replace("2s", "1ms")
        .replace("name: wait", "name: brief\nretention: 2s");
    let request = StartExecutionRequest {
        flow: client.apply_and_start(&brief).await?.id,
        wait_ms: 30_000,
        ..StartExecutionRequest::default()
    };
    client.start_execution(request).await?;
    disk.fill()?;
    until("the node reports that its disk is full", async || {
        let status = client.send(GetStatusRequest {}).await.ok()?;
        status.disk_low.then_some(())
    })
    .await?;

    // Every client must get the reason for the rejection. A node checks its disk only twice a second, so it may still
    // accept some starts. These must not be lost.
    let without_retries = tidemill_sdk::Client::builder([cluster.node(1).endpoint()])
        .retry(false)
        .connect()
        .await?;
    let accepted = Mutex::new(Vec::new());
    let rejected = until("a start is rejected", async || {
        let request = StartExecutionRequest {
            flow: "chain".into(),
            ..StartExecutionRequest::default()
        };
        match without_retries.start_execution(request).await {
            Ok(started) => {
                accepted.lock().ok()?.push(started.execution_id);
                None
            }
            Err(rejected) => Some(rejected),
        }
    })
    .await?;
    ensure!(
        rejected.kind == ErrorKind::Unavailable && rejected.code == "TM0201",
        "{rejected:?}"
    );
    ensure!(
        rejected.message.contains("the disk is nearly full"),
        "{rejected}"
    );
    let cli = cluster.cli();
    for args in [
        ["execution", "start", "chain", "--timeout", "1s"].as_slice(),
        &["flow", "publish", "chain", "--timeout", "1s"],
    ] {
        let run = cli.run(args).await?;
        ensure!(
            run.code == 1 && run.stderr.contains("the disk is nearly full"),
            "{run}"
        );
    }
    // Reads must continue, including those that must return everything that was acknowledged.
    let execution = load.any().context("no execution was started")?;
    for args in [
        ["execution", "get", &execution].as_slice(),
        &["execution", "list", "chain"],
        &["flow", "get", "chain"],
        &["journal", "verify"],
    ] {
        cli.run(args).await?.success()?;
    }
    let status = cli.run(&["cluster", "status"]).await?.success()?;
    ensure!(status.stdout.contains("disk is nearly full"), "{status}");

    // Running executions cannot end now. The node must report this and the reason.
    let http = cluster.node(1).http.clone();
    until("the node reports that it commits nothing", async || {
        let (code, body) = http::get(&http, "/ready").await.ok()?;
        let says = |text| body.contains(text);
        let has_reason = says("committed nothing for") && says("the disk is nearly full");
        (code == 503 && has_reason).then_some(())
    })
    .await?;
    let metrics = http::metrics(&http).await?;
    let stalled = metrics.get("tidemill_raft_stalled_seconds");
    ensure!(
        stalled.is_some_and(|seconds| *seconds >= 5.0),
        "{stalled:?}"
    );

    let before = load.acknowledged();
    disk.free()?;
    load.goes_on().await?;
    cluster.node_mut(1).await_ready().await?;
    ensure!(load.acknowledged() > before);
    let node = cluster.node_mut(1);
    ensure!(
        node.ended()?.is_none() && node.pid() == pid,
        "the node must continue in the same process:\n{}",
        node.log_tail()
    );
    for execution in accepted
        .into_inner()
        .unwrap_or_default()
        .into_iter()
        .chain([waiting])
    {
        client.wait(&execution, END_TIMEOUT).await?;
    }
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_that_one_flow_fills_serves_all_others() -> Result<()> {
    const MESSAGE_BYTES: usize = 256 << 10;
    /// A node looks at its disk twice a second. Meanwhile, the flow must not fill the rest of it.
    const PAUSE: Duration = Duration::from_millis(5);
    let disk = Tmpfs::mount(768 << 20)?;
    let cluster = Cluster::builder(1)
        .settings("[storage]\nreserve = \"64MiB\"\n")
        .data_root(1, disk.path())
        .start()
        .await?;
    let client = tidemill_sdk::Client::builder([cluster.node(1).endpoint()])
        .retry(false)
        .connect()
        .await?;
    for name in ["large", "small"] {
        let flow = format!(
            "{{name: {name}, graph: {{nodes: [{{id: a, componentId: log, function: write}}]}}}}"
        );
        client.apply_and_start(&flow).await?;
    }
    let start = |flow: &str, bytes: usize, seed: u64| {
        client.start_execution(StartExecutionRequest {
            flow: flow.into(),
            message: Some(Message {
                data: format!("\"{}\"", letters(bytes, seed)).into(),
                ..Message::default()
            }),
            ..StartExecutionRequest::default()
        })
    };
    let mut pace = tokio::time::interval(PAUSE);
    let mut seed = 0;
    let rejected = loop {
        pace.tick().await;
        seed += 1;
        if let Err(rejected) = start("large", MESSAGE_BYTES, seed).await {
            break rejected;
        }
    };
    ensure!(
        rejected.code == "TM0201" && rejected.message.contains("this flow stores more"),
        "{rejected:?}"
    );
    let other = start("small", 1, 0).await?.execution_id;
    client.wait(&other, END_TIMEOUT).await?;

    let metrics = http::metrics(&cluster.node(1).http).await?;
    let of_flows = metrics
        .iter()
        .filter(|(name, _)| name.starts_with("tidemill_flow_stored_bytes"));
    let largest = of_flows.map(|(_, bytes)| *bytes).fold(0.0, f64::max);
    ensure!(largest > MESSAGE_BYTES as f64, "{largest}");
    let cli = cluster.cli();
    let deleted = cli.run(&["execution", "delete", "--flow", "large"]).await?;
    deleted.success()?;
    until("the flow has space again", async || {
        start("large", 1, 0).await.ok()
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_that_the_drafts_of_trials_fill_serves_all_others() -> Result<()> {
    let disk = Tmpfs::mount(768 << 20)?;
    let cluster = Cluster::builder(1)
        .settings("[storage]\nreserve = \"64MiB\"\n")
        .data_root(1, disk.path())
        .start()
        .await?;
    let client = tidemill_sdk::Client::builder([cluster.node(1).endpoint()])
        .retry(false)
        .connect()
        .await?;
    for (name, bytes) in [("large", 512 << 10), ("small", 1)] {
        let fields = format!("{{text: {}}}", letters(bytes, 1));
        let node = format!("{{id: a, componentId: w, function: f, fields: {fields}}}");
        let flow = format!("{{name: {name}, graph: {{nodes: [{node}]}}}}");
        client
            .send(ApplyFlowRequest {
                document: flow,
                ..ApplyFlowRequest::default()
            })
            .await?;
    }
    let try_out = |flow: &str| {
        client.send(StartTrialRequest {
            flow: flow.into(),
            ..StartTrialRequest::default()
        })
    };
    let rejected = loop {
        if let Err(rejected) = try_out("large").await {
            break rejected;
        }
    };
    ensure!(
        rejected.message.contains("this flow stores more"),
        "{rejected:?}"
    );
    try_out("small").await?;
    Ok(())
}

/// Returns letters that cannot be compressed.
pub(crate) fn letters(count: usize, seed: u64) -> String {
    let random = std::iter::successors(Some(seed + 1), |x| Some(x * 48_271 % 0x7fff_ffff));
    random
        .take(count)
        .map(|x| char::from(b'a' + (x % 26) as u8))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_full_disk_makes_a_leader_transfer_its_leadership() -> Result<()> {
    let disks = [
        Tmpfs::mount(DISK_BYTES)?,
        Tmpfs::mount(DISK_BYTES)?,
        Tmpfs::mount(DISK_BYTES)?,
    ];
    let mut builder = Cluster::builder(3).settings(SETTINGS);
    for (id, disk) in (1..).zip(&disks) {
        builder = builder.data_root(id, disk.path());
    }
    let mut cluster = builder.start().await?;
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    let full = cluster.leader_of(load.home()).await?;
    let disk = &disks[usize::try_from(full)? - 1];
    disk.fill()?;
    until("other nodes lead all partitions", async || {
        let others = cluster.running().into_iter().filter(|id| *id != full);
        for id in others {
            let status = cluster.status_of(id).await.ok()?;
            if status
                .partitions
                .iter()
                .any(|partition| partition.leader == full || partition.leader == 0)
            {
                return None;
            }
        }
        Some(())
    })
    .await?;
    load.goes_on().await?;
    ensure!(
        load.given_up().is_empty(),
        "the SDK's retries must be sufficient: {:?}",
        load.given_up()
    );
    ensure!(
        cluster.node_mut(full).ended()?.is_none(),
        "the node with the full disk must keep running:\n{}",
        cluster.node(full).log_tail()
    );
    ensure!(cluster.status_of(full).await?.disk_low);
    until(
        "the node with the full disk reports that it is behind",
        async || {
            let (code, body) = http::get(&cluster.node(full).http, "/ready").await.ok()?;
            let says_wait = body.contains("if the distance grows");
            (code == 503 && body.contains("is behind its leader") && !says_wait).then_some(())
        },
    )
    .await?;
    disk.free()?;
    // The node must catch up, because `finish` compares the journals of all three nodes.
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_full_disks_of_followers_make_a_leader_with_room_reject_starts() -> Result<()> {
    let disks = [Tmpfs::mount(DISK_BYTES)?, Tmpfs::mount(DISK_BYTES)?];
    let cluster = Cluster::builder(3).partitions(1).settings(SETTINGS);
    let cluster = cluster
        .data_root(2, disks[0].path())
        .data_root(3, disks[1].path());
    let cluster = cluster.start().await?;
    cluster.client().await?.apply_and_start(WAIT).await?;
    let cli = cluster.cli();
    cli.run(&["cluster", "replicas", "3"]).await?.success()?;
    for (id, disk) in [2, 3].into_iter().zip(&disks) {
        disk.fill()?;
        until("the node reports that its disk is full", async || {
            cluster.status_of(id).await.ok()?.disk_low.then_some(())
        })
        .await?;
    }
    let start = ["execution", "start", "wait", "--timeout", "1s"];
    until("a start is rejected with the reason", async || {
        let said = cli.run(&start).await.ok()?.stderr;
        said.contains("the disks of partition 1").then_some(())
    })
    .await?;
    for disk in &disks {
        disk.free()?;
    }
    until("a start is accepted", async || {
        cli.run(&start).await.ok()?.success().ok().map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_tight_disks_of_followers_hold_steps_and_make_the_journal_warn() -> Result<()> {
    let mount = || Tmpfs::mount(4 * DISK_BYTES);
    let disks = [mount()?, mount()?, mount()?];
    let mut cluster = Cluster::builder(3)
        .partitions(1)
        .settings(SETTINGS)
        .variable("TIDEMILL_JOURNAL_KEEP", "48KiB");
    for (id, disk) in (1..).zip(&disks) {
        cluster = cluster.data_root(id, disk.path());
    }
    let cluster = cluster.start().await?;
    let (cli, client) = (cluster.cli(), cluster.client_of(1).await?);
    cli.run(&["cluster", "replicas", "3"]).await?.success()?;
    let flow =
        "name: work\ngraph: {nodes: [{id: a, componentId: test, function: echo}], edges: []}";
    client.apply_and_start(flow).await?;
    for _ in 0..300 {
        let start = StartExecutionRequest {
            flow: "work".into(),
            ..StartExecutionRequest::default()
        };
        client.start_execution(start).await?;
    }
    // Less than half of the reserve, but enough to accept log entries.
    for disk in &disks[1..] {
        disk.leave_free(14 << 20)?;
    }
    let start = ["execution", "start", "work", "--timeout", "1s"];
    until("the leader knows of the full disks", async || {
        let said = cli.run(&start).await.ok()?.stderr;
        said.contains("the disks of partition 1").then_some(())
    })
    .await?;
    let poll = PollTasksRequest {
        hello: Some(Hello {
            serves: vec![ComponentFunction {
                component: "test".into(),
                function: String::new(),
            }],
            ..Hello::default()
        }),
        max_tasks: 1,
        ..PollTasksRequest::default()
    };
    until("the leader warns of the journal", async || {
        let problems = cluster.status_of(1).await.ok()?.problems;
        problems
            .into_iter()
            .find(|problem| problem.name == "journal_archive")
    })
    .await?;
    ensure!(
        client.send(poll.clone()).await?.tasks.is_empty(),
        "a step has begun"
    );
    // Without the only node that has space, each commit would need both full disks.
    let run = cli.run(&["cluster", "remove", "1"]).await?;
    ensure!(run.code == 1 && run.stderr.contains("no majority"), "{run}");
    for disk in &disks[1..] {
        disk.free()?;
    }
    until("a step begins", async || {
        client.send(poll.clone()).await.ok()?.tasks.pop()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_with_little_space_keeps_no_long_log() -> Result<()> {
    const MIB: u64 = 1 << 20;
    let disk = Tmpfs::mount(2_048 * MIB)?;
    let cluster = Cluster::builder(1)
        .partitions(1)
        .settings("[storage]\nreserve = \"410MiB\"\n")
        .data_root(1, disk.path())
        .start()
        .await?;
    let client = cluster.client().await?;
    client
        .apply_and_start("{name: a, graph: {nodes: [{id: a, componentId: w, function: f}]}}")
        .await?;
    let message = Message {
        data: format!("\"{}\"", letters(1 << 20, 1)).into(),
        ..Message::default()
    };
    for _ in 0..100 {
        let request = StartExecutionRequest {
            flow: "a".into(),
            message: Some(message.clone()),
            ..StartExecutionRequest::default()
        };
        client.start_execution(request).await?;
    }
    until("the files of the log are deleted", async || {
        let files = std::fs::read_dir(cluster.node(1).data_dir.join("log"))
            .ok()?
            .flatten();
        let tables = files.filter(|file| file.path().extension().is_some_and(|kind| kind == "sst"));
        let bytes: u64 = tables
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum();
        (bytes < 60 * MIB).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_scarce_disk_rations_pauses_and_keeps_its_reserve_from_places() -> Result<()> {
    const FLOW: &str =
        "{name: a, cron: '0 3 * * *', graph: {nodes: [{id: a, componentId: w, function: f}]}}";
    let disk = Tmpfs::mount(DISK_BYTES)?;
    let cluster = Cluster::builder(1)
        .settings(SETTINGS)
        .data_root(1, disk.path())
        .start()
        .await?;
    let client = cluster.client().await?;
    client.apply_and_start(FLOW).await?;
    let mut once = ScheduleServiceClient::connect(cluster.node(1).endpoint()).await?;
    let mut rejected = String::new();
    for _ in 0..1_000 {
        let pause = PauseScheduleRequest {
            flow: "a".into(),
            ..PauseScheduleRequest::default()
        };
        if let Err(error) = once.pause_schedule(pause).await {
            rejected = error.message().to_owned();
            break;
        }
    }
    ensure!(rejected.contains("only one such change"), "{rejected:?}");

    let free = rustix::fs::statvfs(disk.path())?;
    let filler = (free.f_bavail * free.f_frsize).saturating_sub(24 << 20);
    std::fs::write(disk.path().join("other"), vec![1; usize::try_from(filler)?])?;
    let once = FlowServiceClient::connect(cluster.node(1).endpoint()).await?;
    until("the reserve is kept", async || {
        let set = SetPlaceRequest {
            flow: "a".into(),
            node: "a".into(),
            place: "1".into(),
            ..SetPlaceRequest::default()
        };
        let error = once.clone().set_place(set).await.err()?;
        error
            .message()
            .ends_with("the disk is nearly full")
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_scarce_disk_counts_the_journal_of_a_flow_that_keeps_no_executions() -> Result<()> {
    let disk = Tmpfs::mount(DISK_BYTES)?;
    let cluster = Cluster::builder(1)
        .settings(SETTINGS)
        .data_root(1, disk.path())
        .start()
        .await?;
    let client = tidemill_sdk::Client::builder([cluster.node(1).endpoint()])
        .retry(false)
        .connect()
        .await?;
    let node = |number| {
        let id = letters(60, number);
        format!(
            "{{id: n{id}, componentId: transform, function: jsonata, fields: {{expression: '1'}}}}"
        )
    };
    let nodes = (1..=100).map(node).collect::<Vec<_>>().join(",");
    let flow = format!(
        "{{name: a, multiRoot: true, retention: 1s, graph: {{nodes: [{nodes}], edges: []}}}}"
    );
    client.apply_and_start(&flow).await?;
    // A node looks every 5 s who stores how much. Meanwhile, the flow must not fill the rest of the disk.
    let mut pace = tokio::time::interval(Duration::from_millis(25));
    let rejected = loop {
        pace.tick().await;
        let start = StartExecutionRequest {
            flow: "a".into(),
            ..StartExecutionRequest::default()
        };
        if let Err(rejected) = client.start_execution(start).await {
            break rejected;
        }
    };
    ensure!(
        rejected.message.contains("this flow stores more"),
        "{rejected:?}"
    );
    Ok(())
}
