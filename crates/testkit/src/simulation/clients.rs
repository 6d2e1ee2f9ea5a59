//! Simulated clients. They define, publish, start and stop flows, and start, cancel, redrive and read executions. They
//! also send the requests of [`people`](super::people). They repeat a request with the same request id until they get
//! an answer.
//!
//! The clients belong to two tenants, which use the same names and the same request ids.

use std::collections::BTreeMap;

use serde_json::json;
use tidemill_api::v1::{
    ApplyResourceRequest, ChangeFlowOwnersRequest, DeleteResourceRequest, FlowOwner,
};
use tidemill_core::Rejection;
use tidemill_core::command::{
    AnswerStep, ApplyFlow, Backfill, CancelExecution, CatalogCommand, CatalogReply, ChangeSchedule,
    PartitionCommand, PartitionReply, RedriveExecution, Repair, StartExecution,
};
use tidemill_rows::table::{ExecutionTrigger, Message, ScheduleChange};
use tidemill_types::{ExecutionId, FlowId, Scope, StepId, TenantId, Timestamp, flow::FlowDocument};

use super::{
    env::{Answer, Command, Env, Envelope, Event, Origin, Reply},
    flows::{self, NAMES},
    options::Planted,
    random::Random,
    resources,
};
use crate::invariant::{Acknowledged, ends};

/// The operation of a request.
#[derive(Clone, Debug)]
pub enum Op {
    /// Define a flow with this name.
    Apply(String, Box<FlowDocument>),
    /// Publish the draft of a flow.
    Publish(String),
    /// Start a flow. The flag is `without_workers`.
    StartFlow(String, bool),
    /// Stop a flow. The flag is `cancel_running`.
    StopFlow(String, bool),
    /// Delete a flow.
    DeleteFlow(String),
    /// Add owners to a flow, and remove others.
    ChangeOwners(String, Vec<FlowOwner>, Vec<FlowOwner>),
    /// Start an execution whose message has this number. The flag means that a person does it.
    Start(FlowId, u64, bool),
    /// Start an execution with a message of this size. `wait` nodes of the flow can wait until `at_ms`.
    StartLarge {
        flow: FlowId,
        bytes: usize,
        at_ms: i64,
    },
    /// Pause or resume the schedule of a flow.
    ChangeSchedule(FlowId, ScheduleChange),
    /// Backfill the occurrences between two times. The flag is `only_missed`.
    Backfill(FlowId, Timestamp, Timestamp, bool),
    /// Cancel an execution.
    Cancel(ExecutionId),
    /// Redrive an execution.
    Redrive(ExecutionId),
    /// Redrive one step with other data, or skip it.
    Repair(StepId, Repair),
    /// Answer a step with a message that has this number.
    Answer(StepId, u64),
    /// Create or change a resource. The request has no id yet.
    ApplyResource(Box<ApplyResourceRequest>),
    /// Delete a resource. The request has no id yet.
    DeleteResource(DeleteResourceRequest),
}

/// A request of a client. It is repeated until it has a definite answer.
#[derive(Clone, Debug)]
pub struct Request {
    /// The client that sends its next request after this one. `None` for requests of the simulator.
    pub client: Option<usize>,
    pub tenant: TenantId,
    pub op: Op,
    /// The request id. All attempts use the same one. The other tenant uses it for another request.
    pub id: String,
    /// Number of attempts so far.
    pub attempt: u32,
    /// True after a definite answer.
    pub done: bool,
}

/// All clients, with what they know.
#[derive(Debug, Default)]
pub struct Clients {
    /// All requests so far, including those that are done.
    pub requests: Vec<Request>,
    /// The flows that clients know, by tenant and name.
    pub flows: BTreeMap<(TenantId, String), FlowId>,
    /// The executions that clients know, with their tenant.
    pub executions: Vec<(TenantId, ExecutionId)>,
    /// Number of requests of each tenant so far.
    counts: [usize; TENANTS],
}

/// Number of clients.
pub const CLIENTS: usize = 5;
/// Number of tenants. Each has clients and workers.
pub const TENANTS: usize = 2;
const TIMEOUT_MS: (u64, u64) = (1_000, 9_000);

impl Clients {
    /// Chooses the next request of a client. `None` means that the client only reads.
    pub fn next(&mut self, env: &mut Env, client: usize) -> Option<usize> {
        let tenant = TenantId((client % TENANTS) as u32);
        let name = NAMES[env.random.index(NAMES.len())].to_owned();
        let Some(flow) = self.flow(&mut env.random, tenant, &name) else {
            let document = flows::document(&mut env.random, &name);
            return Some(self.ask(client, tenant, Op::Apply(name, document)));
        };
        let recent = self.recent(&mut env.random, tenant);
        let op = match env.random.below(100) {
            0..=3 => {
                let document = flows::document(&mut env.random, &name);
                Op::Apply(name, document)
            }
            4..=10 => Op::Publish(name),
            11..=24 => Op::StartFlow(name, env.random.chance(700)),
            25..=27 => Op::StopFlow(name, env.random.chance(300)),
            28 => Op::DeleteFlow(name),
            29..=34 => Op::Cancel(*env.random.pick(&recent)?),
            35..=48 => Op::Redrive(*env.random.pick(&recent)?),
            49..=51 => return None,
            52..=54 => resources::request(&mut env.random),
            55 => {
                let [add, remove] = resources::owners(&mut env.random);
                Op::ChangeOwners(name, add, remove)
            }
            56..=58 => Op::ChangeSchedule(flow, ScheduleChange::Pause),
            59..=62 => Op::ChangeSchedule(flow, ScheduleChange::Resume),
            63..=65 => {
                // The client takes the time from node 0, whose clock may be ahead.
                let now = env.clock(0);
                let ago_ms = env.random.between(0, 40_000) as i64;
                let to = Timestamp::from_millis(now.as_millis() - ago_ms);
                let long_ms = env.random.between(1, 40_000) as i64;
                let from = Timestamp::from_millis(to.as_millis() - long_ms);
                Op::Backfill(flow, from, to, env.random.chance(400))
            }
            _ => {
                let n = env.random.between(0, 4);
                Op::Start(flow, n, env.random.chance(300))
            }
        };
        Some(self.ask(client, tenant, op))
    }

    fn ask(&mut self, client: usize, tenant: TenantId, op: Op) -> usize {
        let request = self.add_request(tenant, op);
        self.requests[request].client = Some(client);
        request
    }

    /// Returns the tenant's flow with this name, or `None` if the tenant has none. Sometimes returns the flow that the
    /// other tenant has by this name.
    fn flow(&self, random: &mut Random, tenant: TenantId, name: &str) -> Option<FlowId> {
        let named = |tenant| self.flows.get(&(tenant, name.to_owned())).copied();
        let own = named(tenant)?;
        named(sometimes_other(random, tenant)).or(Some(own))
    }

    /// Returns the newest executions of the tenant, or sometimes those of the other one.
    fn recent(&self, random: &mut Random, tenant: TenantId) -> Vec<ExecutionId> {
        let tenant = sometimes_other(random, tenant);
        let newest = self.executions.iter().rev();
        let of_tenant = newest.filter(|(owner, _)| *owner == tenant);
        of_tenant.map(|(_, id)| *id).take(12).collect()
    }

    /// Returns the command for the next attempt of a request, and the number of its partition.
    pub fn command(&mut self, env: &mut Env, request: usize) -> (usize, Envelope) {
        let wanted = &mut self.requests[request];
        wanted.attempt += 1;
        if wanted.attempt > 1 {
            env.count("requests repeated");
        }
        let (attempt, request_id) = (wanted.attempt, wanted.id.clone());
        let scope = Scope {
            tenant: wanted.tenant,
            ..Scope::open()
        };
        let (least, most) = TIMEOUT_MS;
        let ms = env.random.between(least, most);
        env.after(ms, Event::ClientTimeout { request, attempt });
        let (group, command) = match wanted.op.clone() {
            Op::Apply(_, document) => (
                0,
                Command::Catalog(CatalogCommand::Apply(ApplyFlow {
                    scope,
                    document,
                    document_bytes: 0,
                    source: String::new(),
                    flow: None,
                    expected_revision: 0,
                    create_only: false,
                    request_id,
                    entropy: env.random.draw(),
                    partitions: env.options.partitions,
                    owners: Vec::new(),
                })),
            ),
            Op::Publish(flow) => (
                0,
                Command::Catalog(CatalogCommand::Publish {
                    scope,
                    flow,
                    expected_revision: 0,
                    request_id,
                }),
            ),
            Op::StartFlow(flow, without_workers) => (
                0,
                Command::Catalog(CatalogCommand::Start {
                    scope,
                    flow,
                    // Some clients want the first version. It replaces the active one.
                    version: u32::from(request.is_multiple_of(4)),
                    without_workers,
                    request_id,
                }),
            ),
            Op::StopFlow(flow, cancel_running) => (
                0,
                Command::Catalog(CatalogCommand::Stop {
                    scope,
                    flow,
                    cancel_running,
                    request_id,
                }),
            ),
            Op::DeleteFlow(flow) => (
                0,
                Command::Catalog(CatalogCommand::Delete {
                    scope,
                    flow,
                    request_id,
                }),
            ),
            Op::ChangeOwners(flow, add, remove) => (
                0,
                Command::Catalog(CatalogCommand::ChangeOwners {
                    scope,
                    request: ChangeFlowOwnersRequest {
                        flow,
                        add,
                        remove,
                        request_id,
                    },
                }),
            ),
            Op::ApplyResource(request) => (
                0,
                Command::Catalog(CatalogCommand::ApplyResource {
                    scope,
                    request: ApplyResourceRequest {
                        request_id,
                        ..*request
                    },
                }),
            ),
            Op::DeleteResource(request) => (
                0,
                Command::Catalog(CatalogCommand::DeleteResource {
                    scope,
                    request: DeleteResourceRequest {
                        request_id,
                        ..request
                    },
                }),
            ),
            Op::ChangeSchedule(flow, change) => (
                usize::from(flow.partition().0),
                Command::Partition(PartitionCommand::ChangeSchedule(ChangeSchedule {
                    scope,
                    flow,
                    change,
                    reason: String::new(),
                    request_id,
                })),
            ),
            Op::Backfill(flow, from, to, only_missed) => (
                usize::from(flow.partition().0),
                Command::Partition(PartitionCommand::Backfill(Backfill {
                    scope,
                    flow,
                    from,
                    to,
                    only_missed,
                    dry_run: false,
                    request_id,
                })),
            ),
            Op::Start(flow, n, by_hand) => {
                let data = json!({ "n": n, "again": n == 4 }).to_string();
                start(env, scope, flow, data, request_id, by_hand)
            }
            Op::StartLarge { flow, bytes, at_ms } => {
                let text = "x".repeat(bytes);
                let data = json!({ "at": at_ms, "text": text }).to_string();
                start(env, scope, flow, data, request_id, false)
            }
            Op::Cancel(execution) => (
                usize::from(execution.partition().0),
                Command::Partition(PartitionCommand::Cancel(CancelExecution {
                    scope,
                    execution,
                    reason: "a client wanted it".into(),
                    request_id,
                })),
            ),
            Op::Redrive(execution) => (
                usize::from(execution.partition().0),
                Command::Partition(PartitionCommand::Redrive(RedriveExecution {
                    scope,
                    execution,
                    steps: Vec::new(),
                    request_id,
                    expected_ended_at: None,
                })),
            ),
            Op::Repair(StepId { execution, step }, repair) => {
                let redrive = RedriveExecution {
                    scope,
                    execution,
                    steps: vec![step],
                    request_id,
                    expected_ended_at: None,
                };
                let command = Command::Partition(PartitionCommand::Repair(redrive, repair));
                (usize::from(execution.partition().0), command)
            }
            Op::Answer(step, n) => {
                let data = json!({ "n": n }).to_string().into();
                let answer = AnswerStep {
                    scope,
                    ..AnswerStep::open(step, data, request_id)
                };
                let command = Command::Partition(PartitionCommand::Answer(answer));
                (usize::from(step.execution.partition().0), command)
            }
        };
        let origin = Origin::Client { request, attempt };
        (group, Envelope { command, origin })
    }

    /// Processes an answer. Returns true if the request is now done.
    pub fn answered(&mut self, env: &mut Env, request: usize, answer: Answer) -> bool {
        let wanted = &mut self.requests[request];
        if wanted.done {
            return false;
        }
        match answer {
            Answer::Unavailable => return false,
            Answer::Unknown => {
                env.count("unknown outcomes");
                return false;
            }
            Answer::Rejected(Rejection::NotWaiting(step))
                if env.planted(Planted::LateAnswerAccepted) =>
            {
                wanted.done = true;
                let what = Acknowledged::Answered {
                    step,
                    changed: true,
                };
                let result = env.checks.on_acknowledged(wanted.tenant, &wanted.id, &what);
                env.check(result);
            }
            Answer::Rejected(rejection) => {
                wanted.done = true;
                env.count("requests rejected");
                let (tenant, id) = (wanted.tenant, wanted.id.clone());
                let op = format!("{:?}", wanted.op);
                env.describe(|| format!("{tenant}/{id} rejected: {rejection}"));
                let result = env.checks.on_rejected(tenant, &id, &op, &rejection);
                env.check(result);
            }
            Answer::Done(reply) => {
                wanted.done = true;
                env.count("requests acknowledged");
                let wanted = wanted.clone();
                env.describe(|| format!("{}/{} acknowledged: {reply:?}", wanted.tenant, wanted.id));
                self.acknowledged(env, &wanted, &reply);
            }
        }
        true
    }

    fn acknowledged(&mut self, env: &mut Env, request: &Request, reply: &Reply) {
        let tenant = request.tenant;
        let what = match (&request.op, reply) {
            (Op::ChangeSchedule(flow, _), Reply::Partition(PartitionReply::Done { changed })) => {
                Acknowledged::Schedule {
                    flow: *flow,
                    changed: *changed,
                }
            }
            (
                Op::Backfill(flow, ..),
                Reply::Partition(PartitionReply::Backfill { created, .. }),
            ) => {
                env.count("backfills");
                Acknowledged::Schedule {
                    flow: *flow,
                    changed: *created,
                }
            }
            (
                Op::Start(flow, ..) | Op::StartLarge { flow, .. },
                Reply::Partition(PartitionReply::Started { execution, .. }),
            ) => {
                self.executions.push((tenant, *execution));
                env.count("executions started");
                Acknowledged::Started {
                    execution: *execution,
                    flow: *flow,
                }
            }
            (Op::Cancel(execution), Reply::Partition(PartitionReply::Cancelled { changed })) => {
                env.count("cancels");
                Acknowledged::Cancelled {
                    execution: *execution,
                    changed: *changed,
                }
            }
            (Op::Answer(step, _), Reply::Partition(PartitionReply::Question(question))) => {
                Acknowledged::Answered {
                    step: *step,
                    changed: question.changed,
                }
            }
            (
                Op::Redrive(execution) | Op::Repair(StepId { execution, .. }, _),
                Reply::Partition(PartitionReply::Redriven { .. }),
            ) => {
                env.count("redrives");
                Acknowledged::Redriven {
                    execution: *execution,
                }
            }
            (op, Reply::Catalog(reply)) => {
                let CatalogReply { flow, changed, .. } = *reply;
                match op {
                    Op::Apply(name, _) => {
                        self.flows.insert((tenant, name.clone()), flow);
                    }
                    Op::DeleteFlow(name) => {
                        env.count("flows deleted");
                        self.flows.remove(&(tenant, name.clone()));
                    }
                    Op::ChangeOwners(..) if changed => env.count("owners changed"),
                    Op::ApplyResource(_) if changed => env.count("resources applied"),
                    Op::DeleteResource(_) if changed => env.count("resources deleted"),
                    _ => {}
                }
                Acknowledged::Catalog { flow, changed }
            }
            (op, reply) => panic!("{op:?} received the wrong kind of reply: {reply:?}"),
        };
        let result = env.checks.on_acknowledged(tenant, &request.id, &what);
        env.check(result);
    }

    /// Adds a request that belongs to no client, and returns its index.
    pub fn add_request(&mut self, tenant: TenantId, op: Op) -> usize {
        let count = &mut self.counts[tenant.0 as usize];
        *count += 1;
        self.requests.push(Request {
            client: None,
            tenant,
            op,
            id: format!("q{count}"),
            attempt: 0,
            done: false,
        });
        self.requests.len() - 1
    }

    /// Returns true if every request is done.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.requests.iter().all(|request| request.done)
    }
}

/// Returns the tenant, or the other one in a tenth of all cases.
pub fn sometimes_other(random: &mut Random, tenant: TenantId) -> TenantId {
    if random.chance(100) {
        TenantId(1 - tenant.0)
    } else {
        tenant
    }
}

fn start(
    env: &mut Env,
    scope: Scope,
    flow: FlowId,
    data: String,
    request_id: String,
    by_hand: bool,
) -> (usize, Command) {
    let entropy = env.random.draw();
    let command = PartitionCommand::Start(StartExecution {
        scope,
        flow,
        message: Message {
            data: data.into(),
            ..Message::default()
        },
        request_id,
        traceparent: String::new(),
        tracestate: String::new(),
        entropy,
        request_id_only: false,
        webhook_guard: String::new(),
        trigger: if by_hand {
            ExecutionTrigger::Manual
        } else {
            ExecutionTrigger::Request
        },
        notify_end: ends::requested(entropy),
    });
    (usize::from(flow.partition().0), Command::Partition(command))
}
