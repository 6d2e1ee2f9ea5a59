//! Decides for the catalog: flows with their versions, owners and deployments, and resources.
//!
//! To start or stop a flow, the catalog marks it `starting` or `stopping`. The server then asks the flow's home
//! partition to arm or disarm it, repeats the request until the partition answers, and sends the answer to the catalog
//! as a command. Repeated requests are harmless on both sides. A deadline ends a start that gets no answer.

mod acting;
mod apply;
mod aside;
mod authors;
mod config;
mod connections;
mod deploy;
mod event;
mod find;
mod lifecycle;
mod owners;
mod patch;
mod publish;
mod push;
mod resource;
mod room;
mod settings;
mod tokens;
mod trial;

use std::collections::{BTreeMap, BTreeSet};

use self::aside::concerns_one;
pub use self::{
    config::CatalogConfig,
    find::FlowIn,
    push::{push_base, pushed_code},
};

use tidemill_rows::{
    EncodedBatch, Epoch, Hash, Stored,
    journal::NewRecord,
    key::{self, Table},
    table::{
        CatalogRequestRow, DeploymentRow, FlowRow, FlowTransitionRow, catalog_request_expiry_key,
        catalog_request_expiry_of_key, catalog_request_key, deployment_key, flow_draft_key,
        flow_key, flow_of_key,
    },
};
use tidemill_types::{
    FlowId, PartitionId, Scope, TenantId, Timestamp,
    level::{Feature, Levels},
    limits::KEPT_ANSWER_BYTES_MAX,
};

use crate::{
    Culprit, DecideError, Decider, Lane, Owner, Rejection,
    command::{AgentChange, ApplyFlow, CatalogCommand, CatalogEffect, CatalogReply, PatchFlow},
    journal::{self, ChangeJournal},
    jumps::Jumps,
    quarantine::{Aside, contain},
    resource::{Resources, has_lost_access},
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// Interval between two searches for expired request ids.
const SWEEP_MS: u64 = 60_000;
/// Maximum number of request ids that one turn deletes.
const SWEPT_MAX: usize = 1_000;

/// The decider of the catalog.
#[derive(Debug)]
pub struct Catalog {
    config: CatalogConfig,
    /// The level of the cluster, see [`Levels`].
    level: u32,
    writes: WriteBuffer,
    /// The deployments that are starting or stopping. Only starting ones have a deadline.
    transitions: BTreeMap<FlowId, Option<Timestamp>>,
    /// The same deadlines, ordered by time. There may be a million, because so many flows may start at once.
    deadlines: BTreeSet<(Timestamp, FlowId)>,
    next_sweep: Timestamp,
    /// Requests that expire before this key are forgotten. The next search begins here, not at their deleted rows.
    swept_to: Option<Vec<u8>>,
    /// The size in bytes of each tenant's tokens, as its limit counts them.
    token_bytes: BTreeMap<TenantId, u64>,
    jumps: Jumps,
    aside: Aside,
    effects: Vec<CatalogEffect>,
}

impl Decider for Catalog {
    type Config = CatalogConfig;
    type Command = CatalogCommand;
    type Reply = CatalogReply;
    type Effect = CatalogEffect;

    fn recover(
        config: CatalogConfig,
        partition: PartitionId,
        time: Timestamp,
        rows: &dyn Rows,
    ) -> Result<Self, Damage> {
        let mut catalog = Self {
            writes: WriteBuffer::recover(partition, time, config.journal_salts, rows)?,
            config,
            level: Levels::KNOWN.max,
            transitions: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_sweep: time,
            swept_to: None,
            token_bytes: BTreeMap::new(),
            jumps: Jumps::default(),
            aside: Aside::default(),
            effects: Vec::new(),
        };
        catalog.aside = Aside::recover(&catalog.writes, &catalog.config.build, rows)?;
        let prefix = key::prefix(partition, Table::FlowTransition);
        for (key, value) in catalog.writes.scan_prefix(rows, &prefix)? {
            let id =
                flow_of_key(&key).ok_or_else(|| Damage::Missing("a transition's flow".into()))?;
            // Without its deadline, the flow still gets the answer of its home partition.
            let deadline = FlowTransitionRow::from_bytes(value).map_or(None, |row| row.deadline);
            // The catalog's time may have been set back since then.
            let last = catalog.writes.now();
            let last = last.plus_millis(catalog.config.start_deadline_ms);
            let deadline = deadline.map(|at| at.min(last));
            catalog.transitions.insert(id, deadline);
            catalog.deadlines.extend(deadline.map(|at| (at, id)));
            catalog.effects.push(CatalogEffect::HandOver(id));
        }
        catalog.jumps = Jumps::recover(&catalog.writes, rows)?;
        catalog.recover_tokens(rows)?;
        for table in [Table::FlowDeletion, Table::OwnersChange] {
            let prefix = key::prefix(partition, table);
            for (key, _) in catalog.writes.scan_prefix(rows, &prefix)? {
                let id = flow_of_key(&key)
                    .ok_or_else(|| Damage::Missing(format!("a flow in the table {table:?}")))?;
                catalog.effects.push(CatalogEffect::HandOver(id));
            }
        }
        Ok(catalog)
    }

    fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    fn set_node_time(&mut self, time: Timestamp) {
        self.writes.set_node_time(time);
    }

    fn handle(
        &mut self,
        command: CatalogCommand,
        now: Timestamp,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        self.writes.advance(now);
        let is_of_one = concerns_one(&command);
        let before = (self.batch_len(), self.batch_bytes());
        let reply = self.carry_out(command, rows);
        if !is_of_one || reply.is_ok() {
            return reply;
        }
        let after = (self.batch_len(), self.batch_bytes());
        contain(reply, after == before)
    }

    fn lane(command: &CatalogCommand) -> Lane {
        let scope = match command {
            // Clients can send any number of these, so their tenants must take turns.
            CatalogCommand::Stop { scope, .. }
            | CatalogCommand::Delete { scope, .. }
            | CatalogCommand::DeleteResource { scope, .. }
            | CatalogCommand::SetPassword { scope, .. }
            | CatalogCommand::ChangeOwners { scope, .. } => scope,
            CatalogCommand::PrepareTrial(trial) => &trial.scope,
            CatalogCommand::AnswerLogin(answer) => &answer.scope,
            CatalogCommand::ChangeAgent(agent)
                if matches!(
                    agent.change,
                    AgentChange::Invite(_) | AgentChange::Remove(_)
                ) =>
            {
                &agent.scope
            }
            _ => return Self::new_work(command).map_or(Lane::Shared, Lane::NewWork),
        };
        Lane::Progress(scope.tenant)
    }

    fn new_work(command: &CatalogCommand) -> Option<Owner> {
        match command {
            CatalogCommand::Apply(ApplyFlow { scope, .. })
            | CatalogCommand::Patch(PatchFlow { scope, .. })
            | CatalogCommand::Publish { scope, .. }
            | CatalogCommand::Start { scope, .. }
            | CatalogCommand::Deploy { scope, .. }
            | CatalogCommand::PushCode { scope, .. }
            | CatalogCommand::ChangeCodeSettings { scope, .. }
            | CatalogCommand::ApplyResource { scope, .. }
            | CatalogCommand::RecordEvent { scope, .. } => Some(Owner::of(scope, FlowId::default())),
            CatalogCommand::Stop { .. }
            | CatalogCommand::Delete { .. }
            // Revoking a token must not wait behind a flood.
            | CatalogCommand::DeleteResource { .. }
            | CatalogCommand::SetPassword { .. }
            | CatalogCommand::LoginsFailed { .. }
            | CatalogCommand::BeginLogin { .. }
            | CatalogCommand::AnswerLogin(_)
            | CatalogCommand::TokensUsed(_)
            | CatalogCommand::ChangeAgent(_)
            | CatalogCommand::RecoverAdmin(_)
            | CatalogCommand::AdmitPerson(_)
            | CatalogCommand::AddSeal { .. }
            | CatalogCommand::Reseal { .. }
            // A provider may have issued tokens that nobody can get a second time.
            | CatalogCommand::ChangeTokens(_)
            | CatalogCommand::Armed { .. }
            | CatalogCommand::ArmRefused { .. }
            | CatalogCommand::Forgotten { .. }
            | CatalogCommand::ChangeOwners { .. }
            | CatalogCommand::PrepareTrial(_)
            | CatalogCommand::OwnersKnown { .. }
            | CatalogCommand::Disarmed { .. }
            | CatalogCommand::HomeIsNewer { .. }
            | CatalogCommand::ChangeJournal(_)
            | CatalogCommand::ClockJumped { .. }
            | CatalogCommand::SetTimeBack { .. }
            | CatalogCommand::Restarted(_) => None,
        }
    }

    fn clock_jumped(by_ms: u64) -> Option<CatalogCommand> {
        Some(CatalogCommand::ClockJumped { by_ms })
    }

    fn change_journal(change: ChangeJournal) -> Option<CatalogCommand> {
        Some(CatalogCommand::ChangeJournal(change))
    }

    fn culprit(&self, _rows: &dyn Rows) -> Option<Culprit> {
        self.aside.works_on
    }

    fn leave_alone(&mut self, culprit: Culprit) {
        self.aside.culprits.insert(culprit);
    }

    fn tick(&mut self, now: Timestamp, rows: &dyn Rows) -> Result<(), Damage> {
        self.writes.advance(now);
        self.end_late_starts(rows)?;
        if self.writes.now() >= self.next_sweep {
            self.forget_old_logins(rows)?;
            self.forget_requests(rows)?;
        }
        Ok(())
    }

    fn next_due(&self) -> Option<Timestamp> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        deadline.into_iter().chain([self.next_sweep]).min()
    }

    fn has_batch(&self) -> bool {
        self.writes.has_changes()
    }

    fn batch_len(&self) -> usize {
        self.writes.pending_len()
    }

    fn batch_bytes(&self) -> usize {
        self.writes.pending_bytes()
    }

    fn has_room(&self) -> bool {
        let limits = &self.config.batch;
        self.batch_bytes() < limits.bytes && self.batch_len() < limits.rows
    }

    fn take_batch(&mut self, epoch: Epoch, seq: u64) -> Result<EncodedBatch, Damage> {
        Ok(self.writes.take(epoch, seq))
    }

    fn take_effects(&mut self) -> Vec<CatalogEffect> {
        std::mem::take(&mut self.effects)
    }

    fn applied(&mut self, seq: u64) {
        self.writes.applied(seq);
    }

    fn now(&self) -> Timestamp {
        self.writes.now()
    }
}

impl Catalog {
    fn carry_out(
        &mut self,
        command: CatalogCommand,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        match command {
            CatalogCommand::Apply(command) => self.apply(command, rows),
            CatalogCommand::Patch(command) => self.patch(command, rows),
            CatalogCommand::Publish {
                scope,
                flow,
                expected_revision,
                request_id,
            } => self.publish(&scope, &flow, expected_revision, &request_id, rows),
            CatalogCommand::Start {
                scope,
                flow,
                version,
                without_workers,
                request_id,
            } => self.start(&scope, &flow, version, without_workers, &request_id, rows),
            CatalogCommand::Deploy { scope, request } => self.deploy(&scope, &request, rows),
            CatalogCommand::Stop {
                scope,
                flow,
                cancel_running,
                request_id,
            } => self.stop(&scope, &flow, cancel_running, &request_id, rows),
            CatalogCommand::Delete {
                scope,
                flow,
                request_id,
            } => self.delete(&scope, &flow, &request_id, rows),
            CatalogCommand::ChangeOwners { scope, request } => {
                self.change_owners(&scope, &request, rows)
            }
            CatalogCommand::PushCode { scope, request } => self.push_code(&scope, &request, rows),
            CatalogCommand::ChangeCodeSettings { scope, request } => {
                self.change_code_settings(&scope, &request, rows)
            }
            CatalogCommand::PrepareTrial(command) => self.prepare_trial(&command, rows),
            CatalogCommand::ApplyResource { scope, request } => {
                self.apply_resource(&scope, request, rows)
            }
            CatalogCommand::DeleteResource { scope, request } => {
                self.delete_resource(&scope, &request, rows)
            }
            CatalogCommand::SetPassword { scope, request } => {
                self.set_password(&scope, request, rows)
            }
            CatalogCommand::LoginsFailed {
                tenant,
                user,
                count,
            } => {
                self.logins_failed(tenant, &user, count);
                Ok(CatalogReply::default())
            }
            CatalogCommand::RecordEvent { scope, request } => {
                self.record_event(&scope, &request, rows)
            }
            CatalogCommand::BeginLogin { token_hash, login } => {
                self.begin_login(&token_hash, login, rows)
            }
            CatalogCommand::AnswerLogin(command) => self.answer_login(command, rows),
            CatalogCommand::TokensUsed(uses) => self.tokens_used(uses, rows),
            CatalogCommand::ChangeAgent(command) => self.change_agent(command, rows),
            CatalogCommand::RecoverAdmin(command) => self.recover_admin(command, rows),
            CatalogCommand::AdmitPerson(command) => self.admit_person(command, rows),
            CatalogCommand::AddSeal { tenant, seal } => self.add_seal(tenant, seal, rows),
            CatalogCommand::Reseal { tenant, resource } => self.reseal(tenant, resource, rows),
            CatalogCommand::ChangeTokens(command) => self.change_tokens(command, rows),
            CatalogCommand::Armed { flow, activation } => self.armed(flow, activation, rows),
            CatalogCommand::ArmRefused {
                flow,
                activation,
                reason,
            } => self.arm_refused(flow, activation, reason, rows),
            CatalogCommand::Forgotten { flow } => self.forgotten(flow, rows),
            CatalogCommand::OwnersKnown { flow, revision } => {
                self.owners_known(flow, revision, rows)
            }
            CatalogCommand::Disarmed { flow, activation } => self.disarmed(flow, activation, rows),
            CatalogCommand::HomeIsNewer { flow, activation } => {
                self.overtake_home(flow, activation, rows)
            }
            CatalogCommand::ChangeJournal(change) => {
                journal::change(&mut self.writes, change, rows)?;
                Ok(CatalogReply::default())
            }
            CatalogCommand::ClockJumped { by_ms } => {
                self.jumps.note(&mut self.writes, by_ms);
                Ok(CatalogReply::default())
            }
            CatalogCommand::SetTimeBack { to } => {
                self.jumps.set_back(&mut self.writes, to);
                Ok(CatalogReply::default())
            }
            CatalogCommand::Restarted(panic) => {
                self.note_restart(panic, rows)?;
                Ok(CatalogReply::default())
            }
        }
    }

    fn flow(&self, id: FlowId, rows: &dyn Rows) -> Result<Option<FlowRow>, Damage> {
        self.writes.read(rows, &flow_key(id))
    }

    /// Returns a deployment. In the environment `default`, it has the id of the flow, and exists as long as the flow.
    fn deployment(&self, id: FlowId, rows: &dyn Rows) -> Result<DeploymentRow, Damage> {
        self.writes
            .read(rows, &deployment_key(id))?
            .ok_or_else(|| Damage::Missing(format!("the deployment {id}")))
    }

    /// Returns the draft of a flow, as canonical JSON.
    fn draft(&self, id: FlowId, rows: &dyn Rows) -> Result<bytes::Bytes, Damage> {
        self.writes
            .get(rows, &flow_draft_key(id))?
            .ok_or_else(|| Damage::Missing(format!("the draft of {id}")))
    }

    fn put_flow(&mut self, id: FlowId, row: &FlowRow) {
        self.writes.put(flow_key(id), row.to_bytes());
    }

    /// Adds a journal record about a flow of this tenant.
    fn record(&mut self, tenant: TenantId, id: FlowId, record: NewRecord<'_>) {
        self.writes.record(&NewRecord {
            tenant,
            flow: Some(id),
            ..record
        });
    }

    /// Returns the first answer if the caller has used this request id before. Rejects the id if it was used for a different
    /// request. For a new request, [checks the caller](Self::check_caller).
    fn repeated(
        &self,
        scope: &Scope,
        request_id: &str,
        fingerprint: Hash,
        rows: &dyn Rows,
    ) -> Result<Option<CatalogReply>, DecideError> {
        // Accounts of a tenant share the ids that they used before all nodes had this release.
        for id in [of_account(scope, request_id), request_id.to_owned()] {
            let key = catalog_request_key(scope.tenant, &id);
            match self.writes.read::<CatalogRequestRow>(rows, &key)? {
                None => {}
                Some(row) if row.fingerprint == fingerprint => {
                    return Ok(Some(CatalogReply::from_bytes(row.answer)?));
                }
                Some(_) => return Err(Rejection::RequestIdReused(request_id.into()).into()),
            }
        }
        // Only now, because the first request may itself have taken the caller's permissions.
        self.check_caller(scope, rows)?;
        Ok(None)
    }

    /// Rejects a command whose caller has lost access while it was on its way. Otherwise, an administrator who asks for
    /// the own role again and again would get it back right after a demotion.
    fn check_caller(&self, scope: &Scope, rows: &dyn Rows) -> Result<(), DecideError> {
        if has_lost_access(scope, Resources::new(scope.tenant, &self.writes, rows))? {
            return Err(Rejection::AccessChanged.into());
        }
        Ok(())
    }

    /// Stores the answer to a request, for later requests of the same caller with the same id.
    fn remember(
        &mut self,
        scope: &Scope,
        request_id: &str,
        fingerprint: Hash,
        reply: &CatalogReply,
    ) {
        let expires_at = self
            .writes
            .now()
            .plus_millis(self.config.request_retention_ms);
        let answer = reply.to_bytes();
        assert!(answer.len() <= KEPT_ANSWER_BYTES_MAX, "replies are small");
        let row = CatalogRequestRow {
            fingerprint,
            answer,
            expires_at,
        };
        let id = if self.level >= Feature::RequestsOfAccounts.level() {
            of_account(scope, request_id)
        } else {
            request_id.to_owned()
        };
        self.writes
            .put(catalog_request_key(scope.tenant, &id), row.to_bytes());
        self.writes.put(
            catalog_request_expiry_key(expires_at, scope.tenant, &id),
            bytes::Bytes::new(),
        );
    }

    fn forget_requests(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        let first = || key::prefix(PartitionId::CATALOG, Table::RequestExpiry).to_vec();
        let from = self.swept_to.take().unwrap_or_else(first);
        let kept_ms = self.config.request_retention_ms;
        let expired_at = self.jumps.ago(now, kept_ms).plus_millis(kept_ms);
        let to = catalog_request_expiry_key(expired_at, TenantId::default(), "");
        let due = self.writes.scan(rows, &from, &to, SWEPT_MAX)?;
        let has_more = due.len() == SWEPT_MAX;
        self.swept_to = Some(match due.last() {
            Some((last, _)) => key::after(last),
            None => from,
        });
        for (key, _) in due {
            if let Some((_, tenant, request_id)) = catalog_request_expiry_of_key(&key) {
                self.writes.delete(catalog_request_key(tenant, &request_id));
            }
            self.writes.delete(key);
        }
        self.next_sweep = if has_more {
            now
        } else {
            now.plus_millis(SWEEP_MS)
        };
        Ok(())
    }
}

/// Returns the id under which a request is stored. Each account has its own ids, so that nobody can use up those of others.
fn of_account(scope: &Scope, request_id: &str) -> String {
    if scope.is_account() {
        // Request ids contain no control characters.
        format!("{request_id}\0{}", scope.actor)
    } else {
        request_id.to_owned()
    }
}

/// Returns a hash of what a request asks for. A repeated request has the same hash.
fn fingerprint(verb: &str, parts: &[&[u8]]) -> Hash {
    use sha2::{Digest, Sha256};
    let mut digest = Sha256::new().chain_update(verb).chain_update([0]);
    for part in parts {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    Hash(digest.finalize().into())
}

/// The `actor` of journal records about changes that no client requested.
pub(crate) const SYSTEM: &str = "system";

#[cfg(test)]
mod tests;
