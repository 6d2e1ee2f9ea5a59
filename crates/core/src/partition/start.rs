//! Handles `Start`: begins an execution. One batch contains the execution, its first steps and their leases.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tidemill_flow::{Plan, PlanNode, python::COMPONENT};
use tidemill_rows::{
    Hash, Key, Stored,
    journal::{NewRecord, kind, payload_hash},
    table::{
        EXECUTION_BYTES, ExecutionRow, ExecutionState, ExecutionTrigger, InputRow, Message,
        RequestRow, execution_by_flow_key, start_request_key, start_request_of_account_key,
        start_request_of_flow_key,
    },
};
use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp, level::Feature, scope::account};

use super::{
    Partition, activity::Counted, armed::ArmedFlow, budget::fuel_of_bytes, execution::Execution,
};
use crate::{
    DecideError, Owner, Rejection,
    command::{NotifyEnd, PartitionReply, StartExecution},
    write_buffer::{Damage, Rows},
};

impl Partition {
    pub(super) fn start(
        &mut self,
        command: StartExecution,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        self.start_as(command, true, rows)
    }

    /// Like [`start`](Self::start). See [`Begin::is_new`].
    pub(super) fn start_as(
        &mut self,
        command: StartExecution,
        is_new: bool,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let mut identity = Identity::new(&command, b"");
        identity.is_new = is_new;
        let flow = self.flow_seen_by(&command.scope, command.flow, rows)?;
        // The flow's row stays as long as its executions. So without a flow, the caller does not see it.
        let is_seen = flow.is_some();
        let armed = flow.filter(|flow| flow.row.armed);
        let version = armed.map(|flow| (flow.row.version, flow.row.environment.clone()));
        if let Some(reply) = self.started_before(&command, &mut identity, is_seen, rows)? {
            return Ok(reply);
        }
        let Some(version) = version else {
            return Err(Rejection::FlowNotActive(command.flow).into());
        };
        self.check_claim_of_copy(&command, rows)?;
        let inherited = self.check_new_copy(&command, rows)?;
        self.check_start(&command)?;
        let reply = self.start_version(command, version, identity, rows)?;
        if let PartitionReply::Started { execution, .. } = reply
            && inherited != super::copies::Inherited::default()
            && self.read_outline(execution, rows)?
        {
            let row = &mut self.executions[execution].row;
            (row.lacks_caller, row.inherited_files) = (inherited.lacks_caller, inherited.files);
            self.touch(execution);
        }
        Ok(reply)
    }

    /// Returns the answer to an earlier request with the same request id. `is_seen` tells whether the caller sees the
    /// flow.
    pub(super) fn started_before(
        &self,
        command: &StartExecution,
        identity: &mut Identity,
        is_seen: bool,
        rows: &dyn Rows,
    ) -> Result<Option<PartitionReply>, DecideError> {
        let (tenant, request_id) = (command.scope.tenant, &command.request_id);
        let request = if is_seen {
            let (key, request) = self.request_of_caller(command, identity, rows)?;
            identity.request_key = Some(key);
            request
        } else {
            // The answer must not depend on the flow, so the requests of all flows count.
            let key = start_request_key(self.writes.partition(), tenant, request_id);
            self.writes.read::<RequestRow>(rows, &key)?
        };
        match request {
            None => Ok(None),
            Some(request) if is_seen && identity.is_of(&request) => {
                Ok(Some(PartitionReply::Started {
                    execution: request.execution,
                    created: false,
                }))
            }
            Some(_) => Err(Rejection::RequestIdReused(request_id.clone()).into()),
        }
    }

    /// Finds the execution that a flow has started for this caller and request id. Returns the key of its row, or of the row
    /// that a new execution gets.
    ///
    /// Nobody can use up the request ids of another account: the same id with another content is another request. With the
    /// same content, it is the same one, so that work runs once, even if a program gets a new account.
    fn request_of_caller(
        &self,
        command: &StartExecution,
        identity: &Identity,
        rows: &dyn Rows,
    ) -> Result<(Key, Option<RequestRow>), Damage> {
        let (flow, tenant, request_id) = (command.flow, command.scope.tenant, &command.request_id);
        let account = command.scope.account();
        let own_key = start_request_of_account_key(flow, tenant, request_id, &account);
        if !account.is_empty()
            && let Some(own) = self.writes.read(rows, &own_key)?
        {
            return Ok((own_key, Some(own)));
        }
        let (key, first) = self.start_request(flow, tenant, request_id, rows)?;
        let is_of_other = first.as_ref().is_some_and(|first| {
            let are_known = !account.is_empty() && !first.account.is_empty();
            are_known && *first.account != *account && !identity.is_of(first)
        });
        if is_of_other && self.level >= Feature::RequestsOfAccounts.level() {
            return Ok((own_key, None));
        }
        Ok((key, first))
    }

    /// Finds the first execution that a flow has started for a request id. Returns the key of its row, or of the row that a new
    /// execution gets.
    ///
    /// Each flow has its own request ids, because callers take them from their data: two flows may handle the same order.
    /// Older releases have only the first kind of key, so the first flow uses it.
    pub(super) fn start_request(
        &self,
        flow: FlowId,
        tenant: TenantId,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(Key, Option<RequestRow>), Damage> {
        let shared_key = start_request_key(self.writes.partition(), tenant, request_id);
        let first = self.writes.read::<RequestRow>(rows, &shared_key)?;
        if let Some(first) = &first {
            let is_of_flow = match first.flow {
                Some(of) => of == flow,
                None => {
                    let of_flow = execution_by_flow_key(flow, first.execution);
                    self.writes.get(rows, &of_flow)?.is_some()
                }
            };
            if is_of_flow {
                return Ok((shared_key, Some(first.clone())));
            }
        }
        let own_key = start_request_of_flow_key(flow, tenant, request_id);
        let own = self.writes.read::<RequestRow>(rows, &own_key)?;
        let is_shared_free = first.is_none() && own.is_none();
        Ok((if is_shared_free { shared_key } else { own_key }, own))
    }

    /// Rejects the command if its message is too large or too many steps are pending.
    pub(super) fn check_start(&mut self, command: &StartExecution) -> Result<(), Rejection> {
        let limit = self.config.message_bytes_max;
        if let Some(excess) = command.message.excess(limit) {
            return Err(Rejection::invalid("message", format!("has {excess}")));
        }
        let owner = Owner::of(&command.scope, command.flow);
        if command.trigger == ExecutionTrigger::Subflow {
            return self.check_backlog_of(owner, true);
        }
        self.check_calls(owner)?;
        self.check_backlog(owner)
    }

    /// Starts an execution of this version, in the environment of its flow. The caller has checked the command.
    pub(super) fn start_version(
        &mut self,
        mut command: StartExecution,
        (version, environment): (u32, Arc<str>),
        mut identity: Identity,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let plan = self.plan(command.flow, version, rows)?;
        // The request may have been checked a minute ago, or by a node that lags behind.
        if !command.webhook_guard.is_empty()
            && plan
                .webhook
                .as_ref()
                .is_none_or(|webhook| webhook.guard() != command.webhook_guard)
        {
            return Err(Rejection::WebhookChanged.into());
        }
        if self.fill_input(&plan, &mut command.message)? {
            // The fingerprint stays that of the message as it was sent, because a repeated request has no defaults either.
            identity.message = EncodedMessage::new(&command.message);
            // The actor has checked only the size of the request. A call must not be refused: the hold in `begin` delays the next ones.
            let bytes = identity.message.bytes.len();
            if command.trigger != ExecutionTrigger::Subflow
                && self.large_results.hold_flow_if_large(command.flow, bytes)
            {
                return Err(Rejection::DiskFull(command.flow).into());
            }
        }
        let mut key = None;
        if command.trigger != ExecutionTrigger::Trial {
            key = self.key_of(&plan, &command.message)?;
            self.check_key(command.flow, key)?;
        }
        let actor: &str = &command.scope.actor;
        let begin = Begin {
            plan,
            tenant: command.scope.tenant,
            actor,
            flow: command.flow,
            version,
            environment,
            message: command.message,
            request_id: command.request_id,
            request_key: identity.request_key,
            fingerprint: identity.fingerprint,
            webhook: identity.webhook,
            traceparent: command.traceparent,
            tracestate: command.tracestate,
            entropy: command.entropy,
            trigger: command.trigger,
            occurrence_at: None,
            key,
            is_new: identity.is_new,
            notify_end: command.notify_end,
        };
        let is_manual = command.trigger == ExecutionTrigger::Manual;
        let manual = is_manual.then(|| begin.request_id.clone());
        let Some(execution) = self.begin(begin, identity.message, rows)? else {
            // Another execution of the same millisecond has the same 64 random bits. The caller retries with new ones.
            return Err(Rejection::invalid("entropy", "is already in use: retry").into());
        };
        if let Some(request_id) = manual {
            self.note_manual(command.flow, version, execution, actor, &request_id, rows)?;
        }
        Ok(PartitionReply::Started {
            execution,
            created: true,
        })
    }

    /// Returns the account whose share of the places for Python code an execution uses: the one that has started the flow,
    /// or the trial. Nobody can choose another one: everybody may change the flows of their tenant, and name its owners.
    /// The same account must see the flows that the execution calls.
    fn account_of(&mut self, begin: &Begin<'_>, rows: &dyn Rows) -> Result<Acting, Damage> {
        let needs_account =
            |node: &PlanNode| *node.component == *COMPONENT || node.subflow.is_some();
        if !begin.plan.nodes.iter().any(needs_account) {
            return Ok(Acting::default());
        }
        if begin.trigger == ExecutionTrigger::Trial {
            let account = account(begin.actor).map(|_| begin.actor.into());
            return Ok(Acting {
                account: account.unwrap_or_default(),
                ..Acting::default()
            });
        }
        Ok(match self.known_flow(begin.flow, rows)? {
            Some(ArmedFlow { row }) if !row.started_by.is_empty() => Acting {
                account: row.started_by.clone(),
                armed_at: Some(row.armed_at),
                co_starters: row.co_starters.clone(),
            },
            _ => Acting::default(),
        })
    }

    /// Returns the label of a new execution; empty if its flow has none.
    fn label_of(&mut self, begin: &Begin<'_>) -> String {
        let Some(label) = &begin.plan.label else {
            return String::new();
        };
        let mut fuel = fuel_of_bytes(begin.message.data.len());
        let label = label.of(&begin.message, self.writes.now(), &mut fuel);
        self.spend(fuel);
        label
    }

    /// Begins an execution: writes its rows and creates its first steps.
    /// Returns `None` if the execution id is already in use.
    pub(super) fn begin(
        &mut self,
        begin: Begin<'_>,
        message: EncodedMessage,
        rows: &dyn Rows,
    ) -> Result<Option<ExecutionId>, Damage> {
        let partition = self.writes.partition();
        let Begin {
            tenant,
            flow,
            version,
            ..
        } = begin;
        let now = self.writes.now();
        let id = ExecutionId::new(now.as_millis(), partition, begin.entropy);
        if self.executions.contains_key(&id) {
            return Ok(None);
        }
        let knows_starter = self.level >= Feature::RequestsOfAccounts.level();
        let starter = account(begin.actor).filter(|_| knows_starter);
        let starter = starter.map_or("", |_| begin.actor);
        let acting = self.account_of(&begin, rows)?;
        let label = self.label_of(&begin);
        let row = ExecutionRow {
            flow,
            version,
            state: ExecutionState::Running,
            started_at: now,
            request_id: begin.request_id.clone(),
            traceparent: begin.traceparent,
            tracestate: begin.tracestate,
            occurrence_at: begin.occurrence_at,
            tenant,
            trigger: begin.trigger,
            keys_follow_request: self.level >= Feature::RepeatableKeys.level(),
            account: acting.account,
            armed_at: acting.armed_at,
            co_starters: acting.co_starters,
            starter: starter.into(),
            environment: begin.environment,
            bytes: EXECUTION_BYTES + label.len() as u64,
            label,
            journal_secret: Some(self.writes.execution_secret()),
            ..ExecutionRow::default()
        };
        let counted = Counted::new(id, &row);
        self.note_activity(counted, None, Some(ExecutionState::Running));
        self.executions.insert(
            id,
            Box::new(Execution {
                row,
                plan: begin.plan,
                steps: BTreeMap::new(),
                is_outline: false,
                ended_before: 0,
                messages: BTreeMap::new(),
                joins: BTreeMap::new(),
                row_changed: true,
                index_changed: false,
                is_unsuccessful: false,
                steps_changed: BTreeSet::new(),
                live_at: BTreeMap::new(),
                dead_at: BTreeMap::new(),
                lists: Default::default(),
                waiting: 0,
                details_bytes: 0,
                inputs: 0,
                counted_bytes: 0,
                notify_end: begin.notify_end,
            }),
        );
        let request = RequestRow {
            fingerprint: begin.fingerprint,
            execution: id,
            number: 1,
            webhook: begin.webhook,
            account: starter.to_owned(),
            ..RequestRow::default()
        };
        let request_key = match begin.request_key {
            Some(key) => key,
            None => start_request_key(partition, tenant, &begin.request_id),
        };
        self.writes.put_fresh(request_key, request.to_bytes());
        let state = [ExecutionState::Running as u32 as u8];
        self.writes.put_fresh(
            execution_by_flow_key(flow, id),
            Bytes::copy_from_slice(&state),
        );
        self.add_encoded_message(id, message.bytes);
        self.touch(id);
        self.record_execution(
            id,
            NewRecord {
                request_id: &begin.request_id,
                payload_hash: Some(message.hash),
                ..NewRecord::of(kind::EXECUTION_STARTED, begin.actor)
            },
        );
        if self.take_turn(id, begin.key, begin.is_new) {
            self.add_roots(id);
        }
        Ok(Some(id))
    }

    /// Creates the steps that receive the first message of an execution.
    pub(super) fn add_roots(&mut self, id: ExecutionId) {
        let plan = Arc::clone(&self.executions[id].plan);
        for root in &plan.roots {
            self.add_step(id, *root, vec![InputRow::default()], Default::default());
        }
        self.settle(id);
    }
}

/// The row of an execution's first message, with its hash.
pub(super) struct EncodedMessage {
    bytes: Bytes,
    hash: Hash,
}

impl EncodedMessage {
    pub fn new(message: &Message) -> Self {
        let bytes = message.to_bytes();
        let hash = payload_hash(&bytes);
        Self { bytes, hash }
    }
}

/// Tells whether two starts with the same request id are the same request.
pub(super) struct Identity {
    message: EncodedMessage,
    fingerprint: Hash,
    /// See [`webhook_hash`]. `None` if no webhook request causes the start.
    webhook: Option<Hash>,
    /// The key for the row of the request, after [`Partition::started_before`].
    request_key: Option<Key>,
    /// See [`Begin::is_new`].
    is_new: bool,
}

impl Identity {
    /// `extra` are further bytes that must be the same.
    pub fn new(command: &StartExecution, extra: &[u8]) -> Self {
        let message = EncodedMessage::new(&command.message);
        let content: &[u8] = match command.request_id_only {
            true => &[],
            false => &message.hash.0,
        };
        let fingerprint = Hash::of(&[&command.flow.0, content, extra].concat());
        let is_webhook = command.trigger == ExecutionTrigger::Webhook;
        Self {
            message,
            fingerprint,
            webhook: is_webhook.then(|| webhook_hash(command)),
            request_key: None,
            is_new: true,
        }
    }

    /// Returns whether this request repeats an earlier one. Older releases have stored no hash of webhook requests.
    fn is_of(&self, earlier: &RequestRow) -> bool {
        let is_same_webhook = match (self.webhook, earlier.webhook) {
            (Some(webhook), Some(earlier)) => webhook == earlier,
            _ => true,
        };
        self.fingerprint == earlier.fingerprint && is_same_webhook
    }
}

/// The fields of an [`ExecutionRow`] that say for whom the execution acts.
#[derive(Default)]
struct Acting {
    account: Arc<str>,
    armed_at: Option<Timestamp>,
    co_starters: Vec<String>,
}

/// Returns a hash of what a webhook request must repeat to get the answer to an earlier one: the caller's account, the
/// body, and the method, path and query, which the metadata contains.
///
/// Headers do not count. A sender that repeats a request gives it a new date and a new signature.
fn webhook_hash(command: &StartExecution) -> Hash {
    let Message {
        data,
        headers: _,
        attachments,
        metadata,
    } = &command.message;
    let files = attachments
        .iter()
        .flat_map(|(name, content)| [name.as_bytes(), content]);
    let parts = [command.scope.actor.as_bytes(), metadata, data];
    let mut digest = Sha256::new();
    for part in parts.into_iter().chain(files) {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    Hash(digest.finalize().into())
}

/// The values for a new execution.
pub(super) struct Begin<'a> {
    pub tenant: TenantId,
    /// The actor for the journal.
    pub actor: &'a str,
    pub flow: FlowId,
    pub version: u32,
    pub plan: Arc<Plan>,
    pub environment: Arc<str>,
    pub message: Message,
    pub request_id: String,
    /// The key for the row of the request. `None` if no other flow can have this request id.
    pub request_key: Option<Key>,
    pub fingerprint: Hash,
    /// See [`webhook_hash`]. `None` if no webhook request causes the start.
    pub webhook: Option<Hash>,
    pub traceparent: String,
    pub tracestate: String,
    pub entropy: u64,
    pub trigger: ExecutionTrigger,
    pub occurrence_at: Option<Timestamp>,
    /// The key for the flow's `concurrency`. `None` if the execution needs no turn.
    pub key: Option<Hash>,
    /// False if a redrive of the caller starts it. Its data is old then, so it replaces no other execution with its key.
    pub is_new: bool,
    pub notify_end: NotifyEnd,
}
