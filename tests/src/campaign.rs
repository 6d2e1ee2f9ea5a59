//! The fault campaign: runs real servers with every fault that this machine can produce. Meanwhile, clients and workers
//! record what they see. Afterwards, a checker that shares no code with the engine decides whether every promise was
//! kept.
//!
//! The campaign creates hosts, disks, clocks and links for its nodes, and removes all of them at the end. The seed
//! determines which faults happen and when. It does not determine how the operating system schedules the processes, so
//! two runs of the same seed can differ.

mod agent;
mod bursts;
mod calls;
mod disk;
mod faults;
mod fleet;
mod load;
mod members;
mod moves;
mod network;
mod plan;
mod recovery;
mod requests;
pub mod security;
pub mod settle;
pub mod tools;
mod workers;

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use serde_json::json;
use tidemill_checker::{Recorder, Verdict, history::Event};
use tidemill_sdk::{
    Client,
    api::{GetStatusRequest, PublishFlowRequest, StartFlowRequest},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};

use self::{
    agent::Agent,
    bursts::{BURST, HEAVY},
    calls::Calls,
    disk::Disk,
    faults::Faults,
    fleet::{Fleet, Machine},
    load::{Flows, Shared},
    network::Network,
    recovery::Backups,
    requests::{ORDERS, Orders, REPORTS},
};

use crate::until;

pub use self::plan::{Fault, Move, Planned, plan};

/// Debug assertions of openraft that fail in correct runs. Each has its source position and an explanation. Release
/// builds have no such assertions, and behave correctly in these cases. Any other panic is a problem.
const KNOWN_ASSERTIONS: [(&str, &str); 1] = [(
    "io_progress.rs:131",
    "a debug assertion of openraft failed while a snapshot was installed. The cause is unknown; the log is correct",
)];
/// A node logs this when it uses a new certificate.
const RENEWED: &str = "using a new certificate";
/// Beginning of the name of a campaign's folder. The process id follows.
const FOLDER: &str = "tidemill-campaign-";
/// Number of flows with a schedule that is due every second.
const SCHEDULES: usize = 20;
const CHAIN: &str = "name: chain\ngraph:\n  nodes:\n    - {id: a, componentId: torture, function: run, retry: {maxAttempts: 6, initialDelay: 100ms, maxDelay: 500ms}}\n    - {id: b, componentId: torture, function: run, retry: {maxAttempts: 6, initialDelay: 100ms, maxDelay: 500ms}}\n    - {id: c, componentId: torture, function: run, retry: {maxAttempts: 6, initialDelay: 100ms, maxDelay: 500ms}}\n  edges: [{source: a, target: b}, {source: b, target: c}]\n";
const HOOK: &str = "name: hook\ngraph:\n  nodes:\n    - {id: a, componentId: torture, function: run, retry: {maxAttempts: 6, initialDelay: 100ms, maxDelay: 500ms}}\n    - {id: l, componentId: log, function: write}\n  edges: [{source: a, target: l}]\n";

/// Settings of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// Determines the faults, and the behaviour of workers and clients.
    pub seed: u64,
    /// Number of nodes: 3 or 5. With 5, each partition has three replicas, which move.
    pub nodes: u64,
    /// Duration of the faults.
    pub length: Duration,
    /// Makes every fsync do nothing and report success. The campaign must then find a broken promise, for example after
    /// a power cut of all nodes. This shows that it would detect a server that acknowledges writes before they are
    /// synced.
    pub lying_disks: bool,
    /// Runs the nodes without certificates and tokens. See [`security::is_plain`].
    pub is_plain: bool,
    /// The binary of an older release. The nodes begin with it, change between the two releases at restarts, and all have
    /// the new one at the end.
    pub old: Option<PathBuf>,
}

/// Result of a campaign.
#[derive(Debug)]
pub struct Report {
    /// Settings of the campaign.
    pub campaign: Campaign,
    /// Result of the checker.
    pub verdict: Verdict,
    /// Other problems, such as a node that ended by itself.
    pub problems: Vec<String>,
    /// Kinds of faults that this machine cannot produce, with the reason.
    pub missing: Vec<String>,
    /// Observations that are not problems.
    pub notes: Vec<String>,
    /// Folder with the history, journals and logs. It is kept only if there was a problem.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Returns true if every promise was kept and there was no other problem.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.verdict.is_clean() && self.problems.is_empty()
    }

    /// Returns the command that runs this campaign again.
    #[must_use]
    pub fn replay(&self) -> String {
        let Campaign {
            seed,
            nodes,
            length,
            is_plain,
            old,
            ..
        } = &self.campaign;
        let plain = if *is_plain {
            "TIDEMILL_CAMPAIGN_PLAIN=1 "
        } else {
            ""
        };
        let old = old.as_ref().map(|old| format!(" OLD={}", old.display()));
        format!(
            "{plain}make torture SEED={seed} NODES={nodes} SECONDS={}{}",
            length.as_secs(),
            old.unwrap_or_default()
        )
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (seed, nodes) = (self.campaign.seed, self.campaign.nodes);
        writeln!(
            f,
            "== seed {seed}, {nodes} nodes, {:?}",
            self.campaign.length
        )?;
        for missing in &self.missing {
            writeln!(f, "SKIPPED on this machine: {missing}")?;
        }
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        write!(f, "{}", self.verdict)?;
        for problem in &self.problems {
            writeln!(f, "PROBLEM {problem}")?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "history, journals and logs: {}", kept.display())?;
        }
        if !self.is_clean() {
            writeln!(f, "to repeat it: {}", self.replay())?;
        }
        Ok(())
    }
}

/// Waits for SIGINT or SIGTERM, and returns the name of the signal.
async fn interrupted() -> Result<&'static str> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(tokio::select! {
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
    })
}

impl Campaign {
    /// Runs the campaign and returns its report. The campaign has its own thread, which enters the network namespace of
    /// the clients.
    ///
    /// # Errors
    /// If the campaign cannot run. Broken promises are not errors, but part of the report.
    ///
    /// # Panics
    /// If the campaign's thread panics.
    pub fn run(&self) -> Result<Report> {
        Network::sweep();
        Disk::sweep(FOLDER);
        let folder = tempfile::Builder::new()
            .prefix(&format!("{FOLDER}{}-", std::process::id()))
            .tempdir()?;
        let machine = Machine::prepare(folder.path(), self.nodes)?;
        let namespace_file = machine
            .network
            .as_ref()
            .map(|network| network.namespace_file(network::CLIENTS));
        let campaign = self.clone();
        let at = folder.path().to_path_buf();
        let thread = std::thread::spawn(move || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(2).enable_all();
            if let Some(namespace_file) = namespace_file {
                Network::enter(&namespace_file)?;
                builder.on_thread_start(move || {
                    Network::enter(&namespace_file)
                        .expect("the first thread entered the same namespace");
                });
            }
            builder.build()?.block_on(async {
                tokio::select! {
                    report = campaign.run_here(&at, machine) => report,
                    // Dropping the campaign ends its servers, and removes its hosts and disks.
                    name = interrupted() => {
                        bail!("{}: the campaign was stopped, and its servers, hosts and disks were removed", name?)
                    }
                }
            })
        });
        let mut report = thread
            .join()
            .expect("the campaign's thread does not panic")?;
        if !report.is_clean() {
            report.kept = Some(folder.keep());
        }
        Ok(report)
    }

    async fn run_here(self, folder: &Path, machine: Machine) -> Result<Report> {
        let missing = machine.missing.clone();
        let planned = plan(self.seed, self.nodes, self.length.as_millis() as u64);
        let mut text = String::new();
        for planned in &planned {
            let _ = writeln!(text, "{planned}");
        }
        std::fs::write(folder.join("plan.txt"), text)?;
        let note = json!({"seed": self.seed, "nodes": self.nodes});
        let recorder = Arc::new(Recorder::create(&folder.join("history.jsonl"), &note)?);
        let mut fleet = Fleet::prepare(folder, machine, &self)?;
        for member in fleet.members.values_mut() {
            member.launch()?;
        }
        for member in fleet.members.values_mut() {
            member.node.await_ready().await?;
        }
        let mut notes = Vec::new();
        let credentials = fleet.credentials.clone();
        let client = credentials.client(&fleet.endpoints())?.connect().await?;
        credentials.create_accounts(&client).await?;
        let orders = Orders::begin(&fleet.clients_address(), Arc::clone(&recorder)).await?;
        orders.connect(&client).await?;
        let agent = Agent::begin(&fleet, &client, orders.url(), folder).await?;
        if agent.is_none() {
            notes.push(
                "no agent ran: it needs certificates, and a release that knows agents".to_owned(),
            );
        }
        let calls = Calls::create(&client).await?;
        if calls.is_none() {
            notes.push(
                "no sub-flows, answers or keys ran: they need a release that knows them".to_owned(),
            );
        }
        let flows = Flows {
            calls,
            deliveries: agent.as_ref().map(|agent| agent.flow.clone()),
            chain: apply(&client, CHAIN).await?,
            hook: apply(&client, HOOK).await?,
            burst: apply(&client, BURST).await?,
            heavy: apply(&client, HEAVY).await?,
            orders: apply(&client, ORDERS).await?,
        };
        let mut documents = vec![REPORTS.to_owned()];
        for number in 0..SCHEDULES {
            let name = format!("beat-{number}");
            let catch_up = if number.is_multiple_of(2) {
                "one"
            } else {
                "all"
            };
            documents.push(format!(
                "name: {name}\ntrigger: {{schedule: {{every: 1s, catchUp: {catch_up}}}}}\ngraph: {{nodes: [{{id: a, componentId: log, function: write}}], edges: []}}\n"
            ));
        }
        let mut schedules = Vec::new();
        for document in documents {
            let flow = apply(&client, &document).await?;
            recorder.write(Event::Schedule { flow: flow.clone() });
            schedules.push(flow);
        }
        let shared = Arc::new(Shared::new(
            Arc::clone(&recorder),
            self.seed,
            &fleet,
            flows.clone(),
        ));
        let mut workers = JoinSet::new();
        let mut clients = JoinSet::new();
        workers::begin(&shared, &mut workers);
        start_flows(&client, &flows.all()).await?;
        if let Some(calls) = &flows.calls {
            start_flows(&client, &calls.all()).await?;
        }
        start_flows(&client, &schedules).await?;
        load::begin(&shared, &mut clients)?;

        let mut faults = Faults::new(fleet, Arc::clone(&recorder));
        faults.moves.set_replicas(&faults.fleet, &client).await?;
        faults.run(&planned).await?;
        let healing = Instant::now();
        faults.end_all_faults().await?;
        if faults.fleet.has_two_releases() {
            if let Err(error) = faults.fleet.finish_upgrade(&client).await {
                let problem = format!("the upgrade was not completed: {error:#}");
                faults.problems.push(problem);
            }
            let changes = faults.fleet.changes;
            notes.push(format!("{changes} starts changed the release of a node"));
        }
        for (fault, count) in &faults.left_out {
            notes.push(format!("{fault} was skipped {count} times"));
        }
        for (fault, count) in &faults.continued {
            notes.push(format!(
                "{count} times a node continued during {fault}, which should have stopped it"
            ));
        }
        // Callers come first, because they start executions of the other flows until they end.
        let callers = flows.calls.iter().flat_map(Calls::all);
        let all: Vec<String> = callers
            .chain(flows.all())
            .chain(flows.deliveries.clone())
            .chain(schedules.clone())
            .collect();
        shared.calm.store(true, Relaxed);
        let settled = settle(
            &mut faults,
            &shared,
            &client,
            &mut clients,
            &all,
            &schedules,
            folder,
        )
        .await;
        let backups = match settled {
            Ok(backups) => {
                notes.push(format!(
                    "the cluster settled {:.1?} after the last fault",
                    healing.elapsed()
                ));
                Some(backups)
            }
            Err(error) => {
                let problem = format!("the cluster did not settle: {error:#}");
                faults.problems.push(problem);
                None
            }
        };
        if let Some(agent) = agent
            && let Err(error) = agent.finish(&client).await
        {
            faults.problems.push(format!("{error:#}"));
        }
        notes.extend(faults.moves.note());
        if faults.stuck > 0 {
            let stuck = faults.stuck;
            notes.push(format!(
                "{stuck} times a node ended because of a full disk, and was restarted"
            ));
        }
        let installed = faults.snapshots_installed;
        notes.push(format!(
            "{installed} snapshots were installed since the nodes' last starts"
        ));
        shared.stop.store(true, Relaxed);
        shared.quit.store(true, Relaxed);
        while workers.join_next().await.is_some() {}
        while clients.join_next().await.is_some() {}

        let mut files = vec![folder.join("history.jsonl")];
        for client in shared.clients()? {
            match settle::export(&client, folder).await {
                Ok(file) => files.push(file),
                Err(error) => faults
                    .problems
                    .push(format!("a journal cannot be exported: {error:#}")),
            }
        }
        faults.handle_ended()?;
        if let Some(backups) = backups {
            let continued = backups.continue_from(&mut faults.fleet, &orders, &recorder);
            match continued.await {
                Ok(()) => notes.push(format!(
                    "a backup was restored; {} reports arrived more than once",
                    orders.repeated()
                )),
                Err(error) => faults
                    .problems
                    .push(format!("no cluster continued from the backup: {error:#}")),
            }
        }
        recorder.flush()?;
        let mut renewed = 0;
        for member in faults.fleet.members.values() {
            let log = member.node.log_text();
            if credentials.are_in(&log) {
                let problem = format!("the log of node {} contains a token", member.node.id);
                faults.problems.push(problem);
            }
            renewed += usize::from(log.contains(RENEWED));
            let mut lines = log.lines();
            while let Some(line) = lines.find(|line| line.contains("panicked at")) {
                let known = KNOWN_ASSERTIONS
                    .iter()
                    .find(|(place, _)| line.contains(place));
                let id = member.node.id;
                // The message follows in a line of its own.
                let message = lines.next().unwrap_or_default();
                match known {
                    Some((_, why)) => notes.push(format!("node {id}: {why}")),
                    None => faults
                        .problems
                        .push(format!("node {id} panicked: {line} {message}")),
                }
            }
        }
        if !self.is_plain {
            notes.push(format!(
                "{renewed} nodes changed to a new certificate without a restart"
            ));
        }
        let verdict = tokio::task::spawn_blocking(move || tidemill_checker::check(files)).await??;
        Ok(Report {
            campaign: self,
            verdict,
            problems: std::mem::take(&mut faults.problems),
            missing,
            notes,
            kept: None,
        })
    }
}

/// Returns the level of a new cluster, as soon as it has reached the highest one that its nodes know.
async fn level(client: &Client) -> Result<u32> {
    until("the cluster has its level", async || {
        let status = client.send(GetStatusRequest {}).await.ok()?;
        (status.level == status.level_max).then_some(status.level)
    })
    .await
}

/// Applies and publishes a flow, and returns its id.
async fn apply(client: &Client, document: &str) -> Result<String> {
    let flow = client.apply(document).await?.flow.context("no flow")?.id;
    let request = PublishFlowRequest {
        flow: flow.clone(),
        ..PublishFlowRequest::default()
    };
    client.send(request).await?;
    Ok(flow)
}

async fn start_flows(client: &Client, flows: &[String]) -> Result<()> {
    let mut starting = JoinSet::new();
    for flow in flows {
        let request = StartFlowRequest {
            flow: flow.clone(),
            ..StartFlowRequest::default()
        };
        let client = client.clone();
        starting.spawn(async move { client.send(request).await });
    }
    while let Some(started) = starting.join_next().await {
        started??;
    }
    Ok(())
}

/// Waits until the cluster has settled after the faults, restarts all nodes, and records its final state. Returns a
/// backup from before the restarts.
async fn settle(
    faults: &mut Faults,
    shared: &Shared,
    client: &Client,
    clients: &mut JoinSet<()>,
    flows: &[String],
    schedules: &[String],
    folder: &Path,
) -> Result<Backups> {
    let initial = faults.fleet.initial_ids();
    for id in initial {
        let mut ready = faults.fleet.member(id)?.node.await_ready().await;
        if ready.is_err() {
            // The node may have ended because of a full disk. In this case, `handle_ended` restarts it.
            faults.handle_ended()?;
            ready = faults.fleet.member(id)?.node.await_ready().await;
        }
        // Omit the log here. If the node has ended, the report already shows the end of its log.
        ready.map_err(|_| anyhow::anyhow!("node {id} did not become ready"))?;
        faults.handle_ended()?;
        let http = faults.fleet.member(id)?.node.http.clone();
        let credentials = &shared.credentials;
        let installed = credentials.metric(&http, "tidemill_raft_snapshots_installed");
        let installed = installed.await?;
        faults.snapshots_installed += installed as u64;
    }
    // With two releases, the level may allow this only now.
    faults.moves.set_replicas(&faults.fleet, client).await?;
    faults.moves.settle(&faults.fleet).await?;
    shared.recorder.write(Event::Healed);
    // Continue the load meanwhile, because the cluster must also accept new work after the faults.
    let backups = Backups::create(&faults.fleet, folder).await?;
    recovery::restart_all(&mut faults.fleet, &shared.recorder).await?;
    shared.stop.store(true, Relaxed);
    while clients.join_next().await.is_some() {}
    for flow in schedules {
        settle::stop_flow(client, flow).await?;
    }
    settle::all_ended(client, flows).await?;
    settle::read_finals(client, flows, &shared.recorder).await?;
    settle::read_ledgers(client, schedules, &shared.recorder).await?;
    settle::equal_heads(&shared.clients()?).await?;
    Ok(backups)
}
