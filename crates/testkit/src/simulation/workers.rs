//! Simulated workers. They complete tasks, fail, ask for a rebound or renew a lease. They also become silent, crash,
//! lose their stream, and complete tasks twice, late or with a wrong id. Each tenant has at least one worker.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_core::command::{
    CompleteTask, CompletionStatus, Outcome, OutputMessage, PartitionCommand, PartitionReply,
    RenewLease, ServedOutcome, SessionKey, SessionUpdate, Targets, TaskGrant,
};
use tidemill_rows::{
    Epoch,
    table::{ErrorRow, Message},
};
use tidemill_types::{PartitionId, TaskId, TenantId};

use super::{
    clients::TENANTS,
    durable,
    env::{Answer, Command, Env, Envelope, Event, Origin, Reply},
    options::Planted,
    storms::Storms,
};

/// The completion of a task. The worker sends it until the server answers.
#[derive(Clone, Debug)]
pub struct Completion {
    /// The tenant of the worker.
    tenant: TenantId,
    pub task: TaskId,
    pub outcome: Outcome,
    /// The session on which the worker received the task.
    pub session: SessionKey,
    /// Number of times that the worker has sent the completion.
    pub tries: u32,
    /// True after the server has answered.
    pub done: bool,
    /// True if the worker invented the id of the task.
    is_forged: bool,
}

/// A worker process.
#[derive(Clone, Debug)]
pub struct Worker {
    pub name: Arc<str>,
    pub tenant: TenantId,
    /// True while the worker has a stream to a gateway.
    pub is_connected: bool,
    /// Maximum number of tasks at once.
    pub limit: u32,
    /// The lease that the worker asks for.
    pub lease_ms: u32,
    /// The component that the worker serves.
    serves: &'static str,
    /// Id of the worker instance. It changes when the process restarts.
    instance: u64,
    /// Number of the worker's current stream.
    number: u64,
    /// Number of the first stream of its process.
    first_number: u64,
    /// The worker's session with the leader of each partition.
    streams: BTreeMap<PartitionId, SessionKey>,
    /// Tasks that the worker received and whose completion has no answer yet.
    holds: BTreeSet<TaskId>,
}

/// All simulated workers.
#[derive(Debug, Default)]
pub struct Workers {
    pub all: Vec<Worker>,
    /// All completions so far, including those that are answered.
    pub completions: Vec<Completion>,
    streams: u64,
    instances: u64,
    /// The latest epoch of each partition to which the gateways are attached.
    epochs: BTreeMap<PartitionId, Epoch>,
}

/// A worker never completes a task if its random `mood` is from 70 to this number.
const SILENT: u64 = 75;
const TRIES_MAX: u32 = 40;
/// Number of tasks that the hoarder takes at once. Only runs with storms have this worker.
const HOARD: u32 = 5_000;

impl Workers {
    /// Creates two to four workers that are not connected yet.
    #[must_use]
    pub fn new(env: &mut Env) -> Self {
        let count = env.random.between(2, 4);
        let mut all: Vec<Worker> = (0..count)
            .map(|n| Worker {
                name: format!("w{n}").into(),
                tenant: TenantId((n % TENANTS as u64) as u32),
                is_connected: false,
                limit: env.random.between(1, 6) as u32,
                lease_ms: env.random.between(1_000, 8_000) as u32,
                serves: "w",
                instance: n + 1,
                number: 0,
                first_number: 1,
                streams: BTreeMap::new(),
                holds: BTreeSet::new(),
            })
            .collect();
        if env.options.storms != Storms::None {
            // The hoarder accepts every task of its component. Storms concern only the tenant of the first worker.
            all.push(Worker {
                name: "hoarder".into(),
                limit: HOARD,
                serves: "hoard",
                instance: count + 1,
                ..all[0].clone()
            });
        }
        // The worker inside the nodes. It serves all tenants.
        all.push(Worker {
            name: "node".into(),
            tenant: TenantId::ALL,
            serves: "http",
            instance: all.len() as u64 + 1,
            ..all[0].clone()
        });
        Self {
            instances: all.len() as u64,
            all,
            ..Self::default()
        }
    }

    /// Opens a new stream for a worker.
    pub fn connect(&mut self, worker: usize) {
        let worker = &mut self.all[worker];
        worker.is_connected = true;
        worker.number += 1;
        worker.streams.clear();
    }

    /// Returns the command with which a gateway opens a session for a worker at a partition's leader. Tasks of the
    /// worker's previous session no longer arrive. Returns `None` while the worker is disconnected.
    pub fn attach(
        &mut self,
        env: &Env,
        worker: usize,
        partition: PartitionId,
    ) -> Option<PartitionCommand> {
        let worker = &mut self.all[worker];
        if !worker.is_connected {
            return None;
        }
        self.streams += 1;
        let key = SessionKey {
            gateway: self.streams,
            session: 1,
        };
        worker.streams.insert(partition, key);
        let is_here = |task: &TaskId| task.step.execution.partition() == partition;
        let holds = if env.planted(Planted::HeldLeaseFreed) {
            Vec::new()
        } else {
            worker.holds.iter().copied().filter(is_here).collect()
        };
        Some(PartitionCommand::Session(SessionUpdate {
            key,
            tenant: worker.tenant,
            account: "".into(),
            worker: worker.name.clone(),
            serves: vec![(Arc::from(worker.serves), Arc::from(""))],
            lease_ms: worker.lease_ms,
            limit: worker.limit,
            bytes_max: 0,
            gone: false,
            instance: worker.instance,
            number: worker.number,
            shares_credits: false,
            // The second worker has an older release.
            first_number: if &*worker.name == "w1" {
                0
            } else {
                worker.first_number
            },
            holds,
            token: 0,
            environment: Default::default(),
        }))
    }

    /// Returns true if the gateways attach to the leader of this epoch. They ignore epochs that are over.
    pub fn follow(&mut self, partition: PartitionId, epoch: Epoch) -> bool {
        let known = self.epochs.entry(partition).or_insert(epoch);
        let is_new = *known <= epoch;
        *known = epoch.max(*known);
        is_new
    }

    /// Breaks the stream of a worker. Returns the commands with which its gateways report this to the leaders.
    pub fn disconnect(&mut self, worker: usize) -> Vec<(PartitionId, PartitionCommand)> {
        let worker = &mut self.all[worker];
        worker.is_connected = false;
        let streams = std::mem::take(&mut worker.streams).into_iter();
        streams
            .map(|(partition, key)| {
                let gateway = key.gateway;
                (partition, PartitionCommand::GatewayGone { gateway })
            })
            .collect()
    }

    /// Replaces a worker's process with a new one that has no tasks.
    pub fn kill(&mut self, env: &mut Env, worker: usize) {
        self.instances += 1;
        let worker = &mut self.all[worker];
        for task in std::mem::take(&mut worker.holds) {
            env.checks.leases.on_released(task);
        }
        // A node keeps its instance when it restarts. Its sessions then have higher numbers.
        if worker.tenant != TenantId::ALL {
            (worker.instance, worker.number) = (self.instances, 0);
        }
        worker.first_number = worker.number + 1;
    }

    /// Returns the command with which an outdated gateway opens a session. This gateway does not know yet that its
    /// worker has left.
    pub fn attach_outdated(
        &mut self,
        env: &Env,
        worker: usize,
        partition: PartitionId,
    ) -> Option<PartitionCommand> {
        let stream = self.all[worker].streams.get(&partition).copied();
        let session = self.attach(env, worker, partition);
        if let Some(stream) = stream {
            // The worker keeps its real session.
            self.all[worker].streams.insert(partition, stream);
        }
        session
    }

    /// Delivers a task to its worker, if the session still exists, and decides what the worker does with it.
    pub fn granted(&mut self, env: &mut Env, grant: &TaskGrant) {
        let partition = grant.task.step.execution.partition();
        let holder = self
            .all
            .iter()
            .position(|w| w.streams.get(&partition) == Some(&grant.session));
        let Some(worker) = holder else {
            env.count("grants to disconnected workers");
            return;
        };
        let served = grant.served.as_ref();
        let tenant = served.map_or(self.all[worker].tenant, |served| served.tenant);
        let result = env.checks.tenants.on_granted(tenant, grant);
        env.check(result);
        let may_have_run = grant.may_have_run && !env.planted(Planted::LossForgotten);
        let result = env.checks.lost.on_received(grant.task, may_have_run);
        env.check(result);
        durable::granted(env, tenant, grant);
        self.all[worker].holds.insert(grant.task);
        env.checks.leases.on_received(grant.task);
        let lease = u64::from(grant.lease_ms);
        let soon = env.random.between(5, 900);
        let instructions = Instructions::of(grant);
        let mood = match instructions.silent && grant.task.attempt == 1 {
            true => SILENT,
            false if env.faults => env.random.below(100),
            false => 0,
        };
        let outcome = match instructions.messages {
            0 => self.outcome(env, grant),
            _ => instructions.outcome(),
        };
        let first = self.add(tenant, grant, outcome);
        match mood {
            0..=69 => env.after(soon, Event::Complete { completion: first }),
            70..=SILENT => env.count("workers silent"),
            76..=82 => {
                env.count("completions late");
                let ms = lease + env.random.between(0, 3_000);
                env.after(ms, Event::Complete { completion: first });
            }
            83..=89 => {
                env.count("completions repeated");
                let again = self.add(tenant, grant, self.completions[first].outcome.clone());
                env.after(soon, Event::Complete { completion: first });
                let ms = soon + env.random.between(0, 2_000);
                env.after(ms, Event::Complete { completion: again });
            }
            90..=94 => {
                let task = grant.task;
                let left = env.random.between(1, 4) as u32;
                let every = lease / 2;
                env.after(every, Event::Renew { worker, task, left });
                let ms = every * u64::from(left) + env.random.between(0, lease);
                env.after(ms, Event::Complete { completion: first });
            }
            _ => {
                env.count("completions forged");
                let mut forged = self.completions[first].clone();
                forged.is_forged = true;
                match env.random.below(3) {
                    0 => forged.task.attempt += 1,
                    1 => forged.task.attempt = forged.task.attempt.wrapping_sub(1),
                    _ => forged.task.step.step = env.random.below(6) as u32,
                }
                self.completions.push(forged);
                let forged = self.completions.len() - 1;
                env.after(soon, Event::Complete { completion: forged });
                env.after(soon + 400, Event::Complete { completion: first });
            }
        }
    }

    fn add(&mut self, tenant: TenantId, grant: &TaskGrant, outcome: Outcome) -> usize {
        self.completions.push(Completion {
            tenant,
            task: grant.task,
            outcome,
            session: grant.session,
            tries: 0,
            done: false,
            is_forged: false,
        });
        self.completions.len() - 1
    }

    fn outcome(&self, env: &mut Env, grant: &TaskGrant) -> Outcome {
        let mood = if env.faults {
            env.random.below(100)
        } else {
            env.random.below(70)
        };
        let failure = |fatal| {
            Outcome::Failure(ErrorRow {
                code: "BROKEN".into(),
                message: "it broke".into(),
                fatal,
                ..ErrorRow::default()
            })
        };
        if env.faults
            && grant.served.is_some()
            && let Some(outcome) = served_outcome(env, grant)
        {
            return Outcome::Served(outcome);
        }
        match mood {
            0..=69 => {
                let count = [1, 1, 1, 1, 0, 2, 3][env.random.index(7)];
                let messages = (0..count).map(|_| message(env, grant)).collect();
                let node_state = env
                    .random
                    .chance(150)
                    .then(|| Bytes::from(json!({ "at": env.now_ms }).to_string()));
                Outcome::Success {
                    messages,
                    node_state,
                }
            }
            70..=83 => failure(false),
            84..=88 => failure(true),
            89..=91 if grant.served.is_none() => durable::sleep(env),
            89..=95 => {
                env.count("rebounds");
                Outcome::Rebound {
                    after_ms: env.random.between(0, 5_000),
                }
            }
            _ => {
                env.count("completions invalid");
                Outcome::Success {
                    messages: vec![OutputMessage {
                        message: Message::default(),
                        targets: Targets::Named(vec!["nowhere".into()]),
                    }],
                    node_state: None,
                }
            }
        }
    }

    /// Returns the command that sends a completion, for the first time or again. Returns `None` if the server has
    /// answered it, or after `TRIES_MAX` attempts.
    pub fn send(&mut self, env: &mut Env, completion: usize) -> Option<Envelope> {
        let sent = &mut self.completions[completion];
        if sent.done || sent.tries >= TRIES_MAX {
            return None;
        }
        sent.tries += 1;
        let ms = env.random.between(500, 4_000);
        env.after(ms, Event::Complete { completion });
        env.checks.completions.on_sent(sent.task);
        let has_log = sent.task.step.step % 3 == 1;
        Some(Envelope {
            command: Command::Partition(PartitionCommand::Complete(CompleteTask {
                tenant: sent.tenant,
                account: "".into(),
                task: sent.task,
                outcome: sent.outcome.clone(),
                request: None,
                session: sent.session,
                log: if has_log { "printed" } else { "" }.to_owned(),
                state_revision: None,
            })),
            origin: Origin::Worker { completion },
        })
    }

    /// Returns the command that renews the lease of a task.
    #[must_use]
    pub fn renewal(&self, worker: usize, task: TaskId) -> Envelope {
        let mut tenant = self.all[worker].tenant;
        if tenant == TenantId::ALL
            && let Some(completion) = self.completions.iter().rfind(|one| one.task == task)
        {
            tenant = completion.tenant;
        }
        Envelope {
            command: Command::Partition(PartitionCommand::Renew(RenewLease {
                tenant,
                account: "".into(),
                token: 0,
                task,
                progress: String::new(),
            })),
            origin: Origin::Nobody,
        }
    }

    /// Processes the server's answer to a completion.
    pub fn answered(&mut self, env: &mut Env, completion: usize, answer: Answer) {
        let sent = &mut self.completions[completion];
        let Answer::Done(Reply::Partition(PartitionReply::Completed(status))) = answer else {
            return;
        };
        if sent.done {
            return;
        }
        sent.done = true;
        let task = sent.task;
        // A forged completion may be older than the task that it names. Its rejection then says nothing about this task.
        if !sent.is_forged || status != CompletionStatus::LeaseLost {
            for worker in &mut self.all {
                worker.holds.remove(&task);
            }
            env.checks.leases.on_released(task);
        }
        env.count(match &status {
            CompletionStatus::Accepted => "completions accepted",
            CompletionStatus::Already => "completions already delivered",
            CompletionStatus::LeaseLost => "completions stale",
            CompletionStatus::NoSpace => "completions without space",
            CompletionStatus::Invalid(_) => "completions rejected as invalid",
        });
        env.describe(|| format!("completion of {task}: {status:?}"));
        let result = env.checks.on_completed(task, &status);
        env.check(result);
    }
}

/// Instructions for the worker in the `fields` of a flow node.
#[derive(Default)]
struct Instructions {
    /// Do not complete the first attempt.
    silent: bool,
    /// Number of messages to return. 0 means a random outcome.
    messages: usize,
    /// Size of the text in each message.
    bytes: usize,
}

impl Instructions {
    fn of(grant: &TaskGrant) -> Self {
        if grant.fields.len() <= "{}".len() {
            return Self::default();
        }
        let fields: Value = serde_json::from_slice(&grant.fields).unwrap_or_default();
        let number = |name: &str| fields[name].as_u64().unwrap_or_default() as usize;
        Self {
            silent: fields["silent"] == true,
            messages: number("messages"),
            bytes: number("bytes"),
        }
    }

    fn outcome(&self) -> Outcome {
        let message = OutputMessage {
            message: Message {
                data: json!({ "text": "x".repeat(self.bytes) }).to_string().into(),
                ..Message::default()
            },
            targets: Targets::All,
        };
        Outcome::Success {
            messages: vec![message; self.messages],
            node_state: None,
        }
    }
}

/// Returns one of the outcomes that only the worker inside the nodes reports, or `None` for a usual one.
fn served_outcome(env: &mut Env, grant: &TaskGrant) -> Option<ServedOutcome> {
    match env.random.below(100) {
        0..=9 => {
            env.count("connections throttled");
            let after_ms = env.random.between(0, 5_000);
            Some(ServedOutcome::Throttled {
                after_ms,
                pause_ms: after_ms,
                reason: String::new(),
            })
        }
        10..=19 => {
            env.count("steps returned");
            let pause_ms = env.random.between(0, 2_000);
            Some(ServedOutcome::NotBegun { pause_ms })
        }
        20..=34 => {
            env.count("pages");
            let count = env.random.between(0, 2);
            let messages = (0..count).map(|_| message(env, grant)).collect();
            let place = Bytes::from_static(b"next");
            Some(ServedOutcome::Page {
                messages,
                place,
                node_state: None,
            })
        }
        _ => None,
    }
}

fn message(env: &mut Env, grant: &TaskGrant) -> OutputMessage {
    let n = env.random.between(0, 5);
    let targets = match env.random.below(10) {
        0 => Targets::None,
        1 => {
            let names = grant.targets.first().map(ToString::to_string);
            Targets::Named(names.into_iter().collect())
        }
        _ => Targets::All,
    };
    let data = json!({ "n": n, "again": env.random.chance(500) });
    OutputMessage {
        message: Message {
            data: data.to_string().into(),
            ..Message::default()
        },
        targets,
    }
}
