//! Starts the planned faults at their times, and ends them.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::process::ExitStatusExt as _,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::process::Signal;
use tidemill_checker::{Recorder, history::Event};
use tidemill_sdk::Client;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use super::{
    fleet::Fleet,
    members::{MEMBER_PAUSE, add, api_member, patient, remove_until_gone},
    moves::Moves,
    network::CLIENTS,
    plan::{Fault, Planned},
    tools::{Sync, Write},
};

/// For this time after its disk has space again, a node may still end, as docs/operations.md says.
const AFTER_FULL_DISK: Duration = Duration::from_secs(20);
/// Number of log lines that are shown if a node has ended by itself.
const LOG_LINES_SHOWN: usize = 8;
/// Part of the message that a node logs before it ends because RocksDB did not recover from a full disk.
const STUCK: &str = "does not get over having been full";
/// Interval between two checks for processes that have ended by themselves.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for adding a node. At the end of the campaign, also the maximum time for each pending change of
/// members.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(180);

/// Starts and ends faults.
#[derive(Debug)]
pub struct Faults {
    /// All nodes of the campaign.
    pub fleet: Fleet,
    /// Moves replicas, if the cluster has a plan.
    pub moves: Moves,
    recorder: Arc<Recorder>,
    /// Problems that the checker does not look for, such as a node that ended by itself.
    pub problems: Vec<String>,
    /// Number of faults that this machine could not produce, by name.
    pub left_out: BTreeMap<&'static str, u64>,
    lossy: BTreeMap<u64, u64>,
    /// The active cuts, each with the directions that it affects. They are stored because a node may have joined since.
    cut: Vec<(Fault, Vec<(u64, u64)>)>,
    next_id: u64,
    /// Nodes that joined and were not removed yet. Each has a task that adds or removes it.
    joined: BTreeMap<u64, JoinHandle<()>>,
    /// Nodes that had joined, and have given their host to the next one.
    departed: Vec<u64>,
    /// Whether a node runs without its data, and nobody has begun to replace it.
    has_empty_node: bool,
    /// The task that removes a node that is gone for good, and replaces it if it has lost its disk.
    replacing: Option<JoinHandle<()>>,
    /// The task that replaces the workers' token.
    rotating: Option<JoinHandle<()>>,
    /// Number of nodes that continued during a fault that should have stopped them, by fault.
    pub continued: BTreeMap<&'static str, u64>,
    /// Number of nodes that were restarted because they had ended after a full disk.
    pub stuck: u64,
    /// Number of snapshots that nodes have installed, according to their metrics.
    pub snapshots_installed: u64,
}

impl Faults {
    /// Creates the state for starting faults on the nodes of a running cluster.
    #[must_use]
    pub fn new(fleet: Fleet, recorder: Arc<Recorder>) -> Self {
        let next_id = fleet.initial_ids().len() as u64 + 1;
        Self {
            fleet,
            moves: Moves::default(),
            recorder,
            problems: Vec::new(),
            left_out: BTreeMap::new(),
            lossy: BTreeMap::new(),
            cut: Vec::new(),
            next_id,
            joined: BTreeMap::new(),
            departed: Vec::new(),
            has_empty_node: false,
            replacing: None,
            rotating: None,
            continued: BTreeMap::new(),
            stuck: 0,
            snapshots_installed: 0,
        }
    }

    /// Runs the complete plan.
    ///
    /// # Errors
    /// If a fault cannot be started or ended.
    pub async fn run(&mut self, plan: &[Planned]) -> Result<()> {
        let begun = Instant::now();
        let mut moments: Vec<(u64, bool, usize)> = Vec::new();
        for (number, planned) in plan.iter().enumerate() {
            moments.push((planned.at_ms, true, number));
            moments.push((planned.end_ms, false, number));
        }
        // If one fault ends at the moment when another begins, process the end first.
        moments.sort_unstable();
        let mut active = BTreeSet::new();
        for (at_ms, begins, number) in moments {
            self.watch_until(begun + Duration::from_millis(at_ms))
                .await?;
            let fault = &plan[number].fault;
            if begins {
                if self
                    .start_fault(fault)
                    .with_context(|| format!("{}", plan[number]))?
                {
                    active.insert(number);
                    self.note(fault, true);
                } else {
                    *self.left_out.entry(fault.name()).or_default() += 1;
                }
            } else if active.remove(&number) {
                self.end_fault(fault)
                    .await
                    .with_context(|| format!("the end of {}", plan[number]))?;
                self.note(fault, false);
            }
        }
        Ok(())
    }

    fn note(&self, fault: &Fault, begins: bool) {
        let (fault, target) = (fault.name().to_owned(), fault.target());
        self.recorder.write(if begins {
            Event::Fault { fault, target }
        } else {
            Event::FaultEnd { fault, target }
        });
    }

    /// Waits until this time. Meanwhile, handles processes that have ended by themselves.
    async fn watch_until(&mut self, until: Instant) -> Result<()> {
        loop {
            self.handle_ended()?;
            let now = Instant::now();
            if now >= until {
                return Ok(());
            }
            sleep_until(until.min(now + LOOK_INTERVAL)).await;
        }
    }

    /// Handles processes that have ended by themselves. This is a problem, unless the current fault may end the
    /// process.
    ///
    /// # Errors
    /// If the system cannot report the status of a process.
    pub fn handle_ended(&mut self) -> Result<()> {
        for (id, status) in self.fleet.ended()? {
            let member = self.fleet.member(id)?;
            if member.may_end {
                member.should_run = false;
                continue;
            }
            let freed_at = member.freed_at.take();
            let was_full = freed_at.is_some_and(|at| at.elapsed() < AFTER_FULL_DISK);
            let text = member.node.log_text();
            let mut last = text.lines().rev().take(LOG_LINES_SHOWN);
            // The node kills itself if its exit takes too long.
            let has_stopped = status.code() == Some(70) || status.signal() == Some(9)
                // The disk was filled during its start.
                || last.clone().take(2).any(|line| line.contains("no space left"));
            if (was_full && has_stopped) || last.any(|line| line.contains(STUCK)) {
                // Restart the node, like a process supervisor would.
                member.launch()?;
                self.stuck += 1;
                continue;
            }
            // Do not restart this node now, because it would probably end again. `end_all_faults` tries it once more.
            member.should_run = false;
            let mut last: Vec<&str> = text.lines().rev().take(LOG_LINES_SHOWN).collect();
            last.reverse();
            let last = last.join("\n  ");
            self.problems.push(format!(
                "node {id} ended by itself with {status}; its log ends:\n  {last}"
            ));
        }
        Ok(())
    }

    /// Returns the directions that a fault cuts, each as sender and receiver.
    fn cuts(&self, fault: &Fault) -> Vec<(u64, u64)> {
        let hosts: Vec<u64> = self.fleet.members.values().map(|m| m.host).collect();
        let others = |n: u64| hosts.iter().copied().filter(move |other| *other != n);
        let mut pairs = Vec::new();
        match fault {
            Fault::Isolate(n) => pairs.extend(others(*n).flat_map(|o| [(*n, o), (o, *n)])),
            Fault::Unplug(n) => {
                let all = others(*n).chain([CLIENTS]);
                pairs.extend(all.flat_map(|o| [(*n, o), (o, *n)]));
            }
            Fault::OneWay(from, to) => pairs.push((*from, *to)),
            Fault::Mute(n) => pairs.extend(others(*n).map(|o| (*n, o))),
            Fault::Split(side) => {
                for a in side {
                    let far = hosts.iter().filter(|host| !side.contains(host));
                    pairs.extend(far.flat_map(|b| [(*a, *b), (*b, *a)]));
                }
            }
            _ => {}
        }
        pairs.sort_unstable();
        pairs.dedup();
        pairs
    }

    /// Starts a fault. Returns false if this machine cannot produce it.
    fn start_fault(&mut self, fault: &Fault) -> Result<bool> {
        match fault {
            Fault::Kill(n) => self.fleet.member(*n)?.kill()?,
            Fault::KillAll => {
                for n in self.fleet.initial_ids() {
                    self.fleet.member(n)?.kill()?;
                }
            }
            Fault::Pause(n) => self.fleet.member(*n)?.pause(true)?,
            Fault::Restart(n) => {
                let member = self.fleet.member(*n)?;
                member.should_run = false;
                if member.node.ended()?.is_none() && member.node.pid().is_some() {
                    member.node.signal(rustix::process::Signal::TERM)?;
                }
            }
            Fault::Isolate(_)
            | Fault::Unplug(_)
            | Fault::OneWay(..)
            | Fault::Mute(_)
            | Fault::Split(_) => {
                let pairs = self.cuts(fault);
                let Some(network) = &mut self.fleet.machine.network else {
                    return Ok(false);
                };
                network.cut(&pairs)?;
                self.cut.push((fault.clone(), pairs));
            }
            Fault::Slow(n) => {
                let Some(network) = &self.fleet.machine.network else {
                    return Ok(false);
                };
                network.slow(*n, true)?;
            }
            Fault::Lossy(n, percent) => {
                self.lossy.insert(*n, *percent);
                if !self.apply_loss()? {
                    self.lossy.clear();
                    return Ok(false);
                }
            }
            Fault::Skew(n, ms) => {
                let member = self.fleet.member(*n)?;
                return member.switch(|switches| switches.skew_ms(*ms));
            }
            Fault::SlowDisk(n, ms) => {
                let delay = Duration::from_millis(*ms);
                let member = self.fleet.member(*n)?;
                return member.switch(|switches| switches.sync_delay(delay));
            }
            Fault::DiskFull(n) => {
                let member = self.fleet.member(*n)?;
                let Some(disk) = &member.disk else {
                    return Ok(false);
                };
                disk.fill()?;
                member.may_end = true;
            }
            Fault::SyncError(n) => {
                let member = self.fleet.member(*n)?;
                member.may_end = member.switch(|switches| switches.sync(Sync::Fails))?;
                return Ok(member.may_end);
            }
            Fault::WriteError(n, torn) => {
                let member = self.fleet.member(*n)?;
                let write = if *torn { Write::Tears } else { Write::Fails };
                member.may_end = member.switch(|switches| switches.write(write))?;
                return Ok(member.may_end);
            }
            Fault::PowerCut(n) => return self.cut_power(&[*n]),
            Fault::Blackout => {
                let all = self.fleet.initial_ids();
                return self.cut_power(&all);
            }
            Fault::Member => return self.add_node(),
            Fault::Empty(n) => {
                if self.lacks_node() {
                    return Ok(false);
                }
                self.has_empty_node = true;
                let member = self.fleet.member(*n)?;
                member.lose_data()?;
                member.launch()?;
            }
            Fault::Move(planned) => return self.moves.start(&self.fleet, *planned),
            Fault::Renew => return self.renew_certificates(),
            Fault::Rotate => {
                if self.fleet.authority.is_none() {
                    return Ok(false);
                }
                let credentials = self.fleet.credentials.clone();
                self.rotating = Some(tokio::spawn(credentials.rotate(self.client()?)));
            }
        }
        Ok(true)
    }

    /// Returns a client for changes that should succeed in spite of other faults.
    fn client(&self) -> Result<Client> {
        patient(&self.fleet.credentials, &self.fleet.endpoints())
    }

    /// Renews the certificates of all nodes, and notifies the running ones. The others read the files when they start.
    fn renew_certificates(&self) -> Result<bool> {
        let Some(authority) = &self.fleet.authority else {
            return Ok(false);
        };
        authority.renew()?;
        let members = self.fleet.members.values();
        for node in members.map(|member| &member.node) {
            if node.handles(Signal::HUP) {
                node.signal(Signal::HUP)?;
            }
        }
        Ok(true)
    }

    /// Ends a fault.
    async fn end_fault(&mut self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::Kill(n) => {
                self.fleet.change_release(*n);
                self.fleet.member(*n)?.launch()?;
            }
            Fault::KillAll => {
                for n in self.fleet.initial_ids() {
                    self.fleet.change_release(n);
                    self.fleet.member(n)?.launch()?;
                }
            }
            Fault::Pause(n) => self.fleet.member(*n)?.pause(false)?,
            Fault::Restart(n) => {
                let member = self.fleet.member(*n)?;
                // The drain may take longer than the fault, so the process may still be running.
                member.kill()?;
                self.fleet.change_release(*n);
                self.fleet.member(*n)?.launch()?;
            }
            Fault::Isolate(_)
            | Fault::Unplug(_)
            | Fault::OneWay(..)
            | Fault::Mute(_)
            | Fault::Split(_) => {
                let at = self.cut.iter().position(|(cut, _)| cut == fault);
                let pairs = at.map(|at| self.cut.swap_remove(at).1);
                if let (Some(network), Some(pairs)) = (&mut self.fleet.machine.network, pairs) {
                    network.reconnect(&pairs)?;
                }
            }
            Fault::Slow(n) => {
                if let Some(network) = &self.fleet.machine.network {
                    network.slow(*n, false)?;
                }
            }
            Fault::Lossy(n, _) => {
                self.lossy.remove(n);
                self.apply_loss()?;
            }
            Fault::Skew(n, _) => {
                let member = self.fleet.member(*n)?;
                member.switch(|switches| switches.skew_ms(0))?;
            }
            Fault::DiskFull(n) => {
                let member = self.fleet.member(*n)?;
                if let Some(disk) = &member.disk {
                    disk.free()?;
                }
                member.may_end = false;
                member.freed_at = Some(Instant::now());
                member.launch()?;
            }
            Fault::SlowDisk(n, _) => {
                let member = self.fleet.member(*n)?;
                member.switch(|switches| switches.sync_delay(Duration::ZERO))?;
            }
            Fault::SyncError(n) => {
                let usual = self.fleet.sync;
                let member = self.fleet.member(*n)?;
                let has_continued = member.should_run && member.node.ended()?.is_none();
                let mut has_failed = false;
                member.restart(|switches| {
                    has_failed = switches.take_failed_sync();
                    switches.sync(usual)
                })?;
                // A node that is cut off, or whose partitions have no leader, may have had nothing to write.
                if !has_failed {
                    *self.left_out.entry("sync_error").or_default() += 1;
                } else if has_continued {
                    *self.continued.entry("sync_error").or_default() += 1;
                }
            }
            // Always restart the node. Failed writes stop at least the affected partition, but the process may
            // continue.
            Fault::WriteError(n, _) => {
                let member = self.fleet.member(*n)?;
                member.restart(|switches| switches.write(Write::Works))?;
            }
            Fault::PowerCut(n) => self.restore_power(&[*n])?,
            Fault::Blackout => {
                let all = self.fleet.initial_ids();
                self.restore_power(&all)?;
            }
            Fault::Member => self.remove_joined()?,
            Fault::Empty(n) => self.replace(*n)?,
            Fault::Move(_) => self.moves.end().await,
            Fault::Renew | Fault::Rotate => {}
        }
        Ok(())
    }

    fn cut_power(&mut self, nodes: &[u64]) -> Result<bool> {
        let Some(tools) = self.fleet.machine.tools.clone() else {
            return Ok(false);
        };
        for n in nodes {
            let member = self.fleet.member(*n)?;
            let Some(disk) = &member.disk else {
                return Ok(false);
            };
            disk.cut_power(&tools)?;
            member.may_end = true;
        }
        Ok(true)
    }

    fn restore_power(&mut self, nodes: &[u64]) -> Result<()> {
        // Kill all nodes before restarting the first one, because the power fails for all at once.
        for n in nodes {
            self.fleet.member(*n)?.kill()?;
        }
        for n in nodes {
            let member = self.fleet.member(*n)?;
            if let Some(disk) = &mut member.disk {
                disk.restore_power()?;
            }
            member.may_end = false;
            member.launch()?;
        }
        Ok(())
    }

    fn apply_loss(&self) -> Result<bool> {
        match &self.fleet.machine.network {
            Some(network) if network.can_lose() => network.lose(&self.lossy).map(|()| true),
            _ => Ok(false),
        }
    }

    /// Starts another node, which the cluster adds as soon as it can.
    fn add_node(&mut self) -> Result<bool> {
        // There is only one spare host, and the previous node uses it until it is removed.
        let must_stay = |under_way: &JoinHandle<()>| !under_way.is_finished() || self.lacks_node();
        if self.joined.values().any(must_stay) {
            return Ok(false);
        }
        for id in std::mem::take(&mut self.joined).into_keys() {
            // It may be a voter, if the cluster has added it only after the removal.
            self.replacing = Some(tokio::spawn(remove_until_gone(self.client()?, id)));
            self.departed.push(id);
            if let Some(mut member) = self.fleet.members.remove(&id) {
                member.kill()?;
            }
        }
        let id = self.next_id;
        self.next_id += 1;
        self.fleet.launch_joining(id)?;
        let client = self.client()?;
        let member = api_member(&self.fleet.member(id)?.node);
        let adding = tokio::spawn(async move {
            let until = Instant::now() + MEMBER_TIMEOUT;
            while Instant::now() < until && !add(&client, &member).await {
                sleep(MEMBER_PAUSE).await;
            }
        });
        self.joined.insert(id, adding);
        Ok(true)
    }

    /// Returns whether a voter may be gone for good. The loss of a second one could cost the majority.
    fn lacks_node(&self) -> bool {
        let replacing = self.replacing.as_ref();
        self.has_empty_node || replacing.is_some_and(|replacing| !replacing.is_finished())
    }

    /// Replaces a node that lost its disk, as docs/operations.md says: removes the old id and adds the node with a new
    /// one.
    fn replace(&mut self, n: u64) -> Result<()> {
        self.has_empty_node = false;
        let id = self.next_id;
        self.next_id += 1;
        let lost = self.fleet.replace(n, id)?;
        let member = api_member(&self.fleet.member(n)?.node);
        let client = self.client()?;
        self.replacing = Some(tokio::spawn(async move {
            remove_until_gone(client.clone(), lost).await;
            while !add(&client, &member).await {
                sleep(MEMBER_PAUSE).await;
            }
        }));
        Ok(())
    }

    /// Removes the nodes that joined, as soon as the cluster can do it.
    fn remove_joined(&mut self) -> Result<()> {
        let client = self.client()?;
        for (id, under_way) in &mut self.joined {
            // The pending change may or may not have happened. Removing the node is correct in both cases.
            under_way.abort();
            *under_way = tokio::spawn(remove_until_gone(client.clone(), *id));
        }
        Ok(())
    }

    /// Ends all remaining faults, so that every node runs with a working disk, clock and network.
    ///
    /// # Errors
    /// If a fault cannot be ended.
    pub async fn end_all_faults(&mut self) -> Result<()> {
        self.lossy.clear();
        self.apply_loss()?;
        for n in self.fleet.initial_ids() {
            let member = self.fleet.member(n)?;
            member.may_end = false;
            if member.is_paused {
                member.pause(false)?;
            }
            member.launch()?;
        }
        if let Some(replacing) = self.replacing.take()
            && tokio::time::timeout(MEMBER_TIMEOUT, replacing)
                .await
                .is_err()
        {
            let problem = format!("a lost node could not be replaced within {MEMBER_TIMEOUT:?}");
            self.problems.push(problem);
        }
        if let Some(rotating) = self.rotating.take() {
            let rotated = tokio::time::timeout(MEMBER_TIMEOUT, rotating).await;
            if !matches!(rotated, Ok(Ok(()))) {
                let problem = format!("the workers' token was not replaced in {MEMBER_TIMEOUT:?}");
                self.problems.push(problem);
            }
        }
        self.remove_joined()?;
        for (id, removal) in std::mem::take(&mut self.joined) {
            if tokio::time::timeout(MEMBER_TIMEOUT, removal).await.is_err() {
                self.problems.push(format!(
                    "node {id} could not be removed within {MEMBER_TIMEOUT:?}"
                ));
            }
            if let Some(mut member) = self.fleet.members.remove(&id) {
                member.kill()?;
            }
        }
        // The cluster goes on adding a node after its caller has gone. So that may have ended after the removal.
        for id in std::mem::take(&mut self.departed) {
            let removal = remove_until_gone(self.client()?, id);
            if tokio::time::timeout(MEMBER_TIMEOUT, removal).await.is_err() {
                self.problems.push(format!("node {id} is a member again"));
            }
        }
        Ok(())
    }
}
