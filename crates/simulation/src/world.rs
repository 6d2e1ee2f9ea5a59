//! The simulated cluster with its network, disks, clients, workers and faults, and the checks of its behaviour.
//!
//! Everything runs in one thread. Each step of the simulation takes one millisecond of simulated time: first it handles
//! the events that are due, and delivers the messages that arrive. Then each node runs until it has nothing left to do,
//! its applied entries are checked, and its reports are handled. Each node has its own tokio runtime, whose clock
//! advances only in this step. Dropping the runtime ends the process of the node.

mod actors;
mod catalog;
mod clients;
mod events;
mod faults;
mod group_log;
mod members;
mod moves;
mod node;
mod placement;
mod truth;
mod workers;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, Once, PoisonError, atomic::Ordering::SeqCst},
};

use tidemill_core::command::{PartitionCommand, PartitionEffect, PartitionReply};
use tidemill_leader::actor::AskError;
use tidemill_node::metrics::Metrics;
pub use tidemill_testkit::Outcome;
use tidemill_testkit::invariant::Checks;
use tidemill_types::PartitionId;

pub(crate) use self::actors::Actors;
use self::{
    catalog::Activators,
    clients::Clients,
    events::{Event, Reply, Report},
    faults::Faults,
    members::Members,
    node::Node,
    truth::Truth,
    workers::Workers,
};
use crate::{Options, Violation, network::Links, run};

/// Reports of nodes that the world has not handled yet: the node, the number of its process, the partition, and the
/// report.
type Outbox = Arc<Mutex<Vec<(u64, u64, PartitionId, Report)>>>;

/// A simulated cluster.
pub struct World {
    options: Options,
    now_ms: u64,
    agenda: BTreeMap<(u64, u64), Event>,
    events: u64,
    links: Arc<Links>,
    nodes: Vec<Node>,
    truths: BTreeMap<PartitionId, Truth>,
    checks: Checks,
    clients: Clients,
    workers: Workers,
    faults: Faults,
    members: Members,
    activators: Activators,
    outbox: Outbox,
    metrics: Arc<Metrics>,
}

/// Time at which a simulation starts, in milliseconds since the Unix epoch.
const BEGIN_MS: i64 = 1_800_000_000_000;
/// Source positions of openraft's debug assertions that fail in correct runs; `tests/src/campaign.rs` explains them.
/// Such a failure ends the node's process like a crash.
const KNOWN_ASSERTIONS: [&str; 1] = ["io_progress.rs:131"];
/// Time without faults at the start, in milliseconds.
const QUIET_MS: u64 = 1_000;

thread_local! {
    /// Messages of the panics on this thread. `None` if no run is active.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Collects the panics of this thread until the run ends, instead of printing them.
fn watch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_noted = PANICS.with_borrow_mut(|panics| {
                let noted = panics.as_mut().map(|noted| noted.push(info.to_string()));
                noted.is_some()
            });
            if !is_noted {
                before(info);
            }
        }));
    });
    PANICS.set(Some(Vec::new()));
}

fn take_panics() -> Vec<String> {
    PANICS.with_borrow_mut(|panics| panics.as_mut().map(std::mem::take).unwrap_or_default())
}

impl World {
    /// Runs a seed to its end, or to the first violation.
    #[must_use]
    pub fn run(seed: u64, options: &Options) -> Outcome {
        watch_panics();
        run::begin(seed, options.planted, options.verbose);
        let mut world = Self::new(options);
        let went = panic::catch_unwind(AssertUnwindSafe(|| {
            world.begin();
            world.run_until(options.faults_ms);
            world.end_faults();
            world.finish_work();
        }));
        if went.is_err() {
            // The panic was in the world, or in code that it calls outside of a node's tasks.
            let detail = take_panics().join("; ");
            run::violate(Violation::new("nothing panics", detail));
        }
        let simulated_ms = world.now_ms;
        // End the processes first, because they may still record events in the run.
        for node in &mut world.nodes {
            node.drop_process();
        }
        drop(world);
        let ended = run::end();
        PANICS.set(None);
        Outcome {
            seed,
            violation: ended.violation,
            trace_hash: ended.trace_hash,
            trace: ended.trace,
            counts: ended.counts,
            simulated_ms,
        }
    }

    fn new(options: &Options) -> Self {
        let links = Arc::new(Links::default());
        let outbox = Outbox::default();
        let groups: Vec<_> = (1..=options.groups).map(PartitionId).collect();
        Self {
            options: options.clone(),
            now_ms: 0,
            agenda: BTreeMap::new(),
            events: 0,
            nodes: (1..=options.nodes).map(Node::new).collect(),
            truths: (0..=options.groups)
                .map(|id| (PartitionId(id), Truth::new(PartitionId(id))))
                .collect(),
            checks: Checks::default(),
            clients: Clients::new(&groups),
            workers: Workers::new(),
            faults: Faults::default(),
            members: Members::new(options.nodes),
            activators: Activators::default(),
            links,
            outbox,
            metrics: Arc::new(Metrics::new()),
        }
    }

    fn begin(&mut self) {
        for node in 1..=self.options.nodes {
            self.start(node);
        }
        self.clients.arm_all();
        for request in 0..self.clients.requests.len() {
            self.after(500, Event::Send(request));
        }
        // Work costs most of the CPU, and moves need little of it.
        let clients = if self.options.moves {
            1
        } else {
            clients::CLIENTS
        };
        for client in 0..clients {
            let ms = run::between(700, 1_500);
            self.after(ms, Event::ClientNext(client));
        }
        self.after(QUIET_MS, Event::Fault);
        self.members_later();
        if self.options.moves {
            self.after(moves::FIRST_MS.0, Event::Move);
        }
    }

    fn after(&mut self, ms: u64, event: Event) {
        self.events += 1;
        self.agenda.insert((self.now_ms + ms, self.events), event);
    }

    fn run_until(&mut self, until_ms: u64) {
        while self.now_ms < until_ms && !run::is_violated() {
            self.now_ms += 1;
            run::set_now(self.now_ms);
            self.tick();
        }
    }

    fn tick(&mut self) {
        while let Some(first) = self.agenda.first_entry()
            && first.key().0 <= self.now_ms
        {
            let event = first.remove();
            self.handle_event(event);
        }
        for (from, to, body) in self.links.arriving() {
            self.nodes[to as usize - 1].receive(from, body);
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].run(self.now_ms);
            self.check_node(node);
            for notice in run::take_notices() {
                self.handle_notice(node as u64 + 1, notice);
            }
            let reports = std::mem::take(&mut *lock(&self.outbox));
            for (node, process, group, report) in reports {
                if self.nodes[node as usize - 1].process == process {
                    self.handle_report(node, process, group, report);
                }
            }
        }
    }

    /// Checks a node after it has run. Ends its process if necessary.
    fn check_node(&mut self, index: usize) {
        match self.nodes[index].has_opened() {
            Ok(false) => {}
            Ok(true) => {
                let id = self.nodes[index].id;
                self.links.set_up(id);
                if self.nodes[index].process == 1 && id == 1 {
                    let first = self.nodes.iter().take(self.options.nodes as usize);
                    let members = first.map(|node| (node.id, node.peer())).collect();
                    self.nodes[index].bootstrap(&members);
                }
            }
            Err(error) => self.not_started(index, &error),
        }
        for panic in take_panics() {
            if KNOWN_ASSERTIONS.iter().any(|place| panic.contains(place)) {
                run::count("known assertions of openraft");
                self.nodes[index].must_end = true;
            } else {
                run::violate(Violation::new("nothing panics", panic));
            }
        }
        let node = &mut self.nodes[index];
        if node.is_running() {
            for truth in self.truths.values_mut() {
                truth.check_node(node, &mut self.checks);
            }
            if let Some(fault) = node.fault() {
                run::violate(Violation::new("no Raft group stops", fault));
            }
        }
        if node.must_end() {
            run::count("processes that ended by themselves");
            let id = node.id;
            let ms = run::between(50, 1_000);
            self.crash(id, crate::store::Crash::Killed, ms);
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::ClientNext(client) => self.client_next(client),
            Event::Send(request) => self.send(request),
            Event::Arrive {
                request,
                attempt,
                node,
            } => self.arrive(request, attempt, node),
            Event::TimeOut { request, attempt } => {
                let wanted = &self.clients.requests[request];
                if !wanted.is_done && wanted.attempt == attempt {
                    run::count("requests timed out");
                    self.send(request);
                }
            }
            Event::Complete(completion) => self.complete(completion),
            Event::Granted(grant) => self.granted(&grant),
            Event::Attach {
                node,
                group,
                process,
            } => self.attach(node, group, process),
            Event::Fault => self.fault(),
            Event::Restart(node) => {
                let at = &self.nodes[node as usize - 1];
                if !at.is_running() && !at.is_gone {
                    self.start(node);
                }
            }
            Event::Pause(node) => self.pause_and_deafen(node, faults::LONG_MS),
            Event::Resume(node) => self.resume(node),
            Event::ReadAt(node) => self.read_at(node),
            Event::Deafen(node, is_deaf) => {
                self.links.set_deaf(node, is_deaf && !self.faults.are_over)
            }
            Event::Heal => {
                run::note("heal", &[]);
                self.links.heal();
            }
            Event::Mend(node) => {
                let disk = &self.nodes[node as usize - 1].disk;
                disk.set_slow(false);
                disk.set_full(false);
            }
            Event::HandOver {
                node,
                process,
                flow,
            } => self.hand_over(node, process, flow),
            Event::Members => self.members_next(),
            Event::ChangeAgain(asked) => self.change_again(asked),
            Event::Retire(node) => self.retire(node),
            Event::Move => self.move_next(),
            Event::Late(group, change) => self.deliver_late(group, change),
            Event::Interrupt(node) => self.interrupt(node),
            Event::LoseTarget(node) => self.lose_target(node),
            Event::IsolateLeader(group) => self.isolate_leader(group),
        }
    }

    fn handle_report(&mut self, node: u64, process: u64, group: PartitionId, report: Report) {
        match report {
            Report::EpochBegan => {
                run::count("epochs");
                run::note("epoch", &[node, u64::from(group.0)]);
                self.clients.leaders.insert(group, node);
                if let Some(own) = self.nodes[node as usize - 1].group(group)
                    && let now = *own.leadership().borrow()
                    && now.is_self
                {
                    self.links.announce(group, now.term, node);
                }
                if group.is_catalog() {
                    return self.catalog_led(node, process);
                }
                let ms = run::between(1, 10);
                self.after(
                    ms,
                    Event::Attach {
                        node,
                        group,
                        process,
                    },
                );
            }
            Report::Effects(effects) => {
                for effect in effects {
                    if let PartitionEffect::Grant(grant) = effect {
                        run::count("grants");
                        let ms = run::between(0, 5);
                        self.after(ms, Event::Granted(grant));
                    }
                }
            }
            Report::Nothing => {}
            Report::EpochEnded => self.catalog_left(node, process),
            Report::HandOver(flow) => self.hand_over_soon(node, process, flow),
            Report::HandedOver { hand_over, answer } => self.handed_over(hand_over, &answer),
            Report::Answer {
                request,
                attempt,
                answer,
            } => self.answered(request, attempt, answer),
            Report::Completed { completion, answer } => self.completed(completion, answer),
            Report::Changed { asked, answer } => self.changed(asked, answer),
            Report::Found { request, is_there } => {
                run::count("reads");
                if !is_there {
                    run::violate(Violation::new(
                        "I1 acknowledged commands stay",
                        format!("a read on the leader did not find request {request}'s execution"),
                    ));
                }
            }
        }
    }

    fn start(&mut self, node: u64) {
        run::note("start", &[node]);
        let (links, outbox) = (Arc::clone(&self.links), Arc::clone(&self.outbox));
        let (options, metrics) = (self.options.clone(), Arc::clone(&self.metrics));
        let now_ms = self.now_ms;
        let started = self.nodes[node as usize - 1].start(now_ms, &options, links, outbox, metrics);
        if let Err(error) = started {
            self.not_started(node as usize - 1, &error);
        }
    }

    fn not_started(&self, index: usize, error: &str) {
        run::violate(Violation::new(
            "a node starts with what its disk holds",
            format!("node {}: {error}", index + 1),
        ));
    }

    /// Ends the process of a node. It starts again after `down_ms`.
    fn crash(&mut self, node: u64, crash: crate::store::Crash, down_ms: u64) {
        let at = &mut self.nodes[node as usize - 1];
        if !at.is_running() {
            return;
        }
        run::note("crash", &[node, crash as u64]);
        at.end(crash);
        self.links
            .set_down(node, crash == crate::store::Crash::PowerCut);
        self.after(down_ms, Event::Restart(node));
    }

    /// Stops all faults, repairs all nodes, and disarms the flows so that no new work begins.
    fn end_faults(&mut self) {
        run::note("faults end", &[]);
        self.faults.are_over = true;
        self.links.heal();
        for node in 0..self.nodes.len() {
            self.nodes[node].resume();
            self.links.set_deaf(node as u64 + 1, false);
            self.nodes[node].faults_are_over.store(true, SeqCst);
            self.nodes[node].disk.set_slow(false);
            self.nodes[node].disk.set_full(false);
        }
        self.remove_lost();
        self.clients.disarm_all();
        for request in 0..self.clients.requests.len() {
            if self.clients.requests[request].attempt == 0 {
                self.after(1, Event::Send(request));
            }
        }
    }

    /// Waits until all work is finished, and checks the final state.
    fn finish_work(&mut self) {
        const LOOK_MS: u64 = 200;
        let until = self.now_ms + self.options.rest_ms_max;
        while !run::is_violated() {
            self.run_until(self.now_ms + LOOK_MS);
            self.check_members();
            let Some(unfinished) = self.unfinished() else {
                break;
            };
            if self.now_ms >= until {
                run::violate(Violation::new(
                    "I11 everything runnable finishes",
                    unfinished,
                ));
            }
        }
        let mut checks = std::mem::take(&mut self.checks);
        for (group, truth) in &self.truths {
            if let Err(violation) = truth.at_rest(&self.holders(*group), &mut checks) {
                run::violate(violation);
            }
        }
        match self.compare_catalog() {
            Ok(0) => {}
            Ok(active) => run::count_more("flows active at the end", active),
            Err(violation) => run::violate(violation),
        }
    }

    /// Returns what is not finished yet, if anything.
    fn unfinished(&self) -> Option<String> {
        if let Some(request) = self.clients.requests.iter().find(|r| !r.is_done) {
            return Some(format!("a request is not settled: {request:?}"));
        }
        let nodes = self.member_nodes();
        nodes
            .iter()
            .find(|node| !node.is_serving())
            .map(|node| format!("node {} is down", node.id))
            .or_else(|| self.moves_unfinished())
            .or_else(|| self.members_unfinished())
            .or_else(|| {
                self.truths
                    .iter()
                    .find_map(|(group, truth)| truth.unfinished(&self.holders(*group)))
            })
    }

    /// Sends a command to the partition's actor on a node. The answer arrives as a report.
    fn ask(
        &mut self,
        node: u64,
        group: PartitionId,
        command: PartitionCommand,
        report: impl FnOnce(Result<PartitionReply, AskError>) -> Report + Send + 'static,
    ) {
        self.nodes[node as usize - 1].ask(group, command, &self.outbox, report);
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
