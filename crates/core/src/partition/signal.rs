//! Handles `Signal`: answers the steps of a flow that wait for its name and key.
//!
//! All executions of a flow are in one partition. So a signal either finds a step, or a later step finds the signal, and each of
//! these is one decision. Timers of the kind `ForgetRequest` name the rows that must be looked at again.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tidemill_rows::{
    Hash, Key, Stored as _,
    journal::{NewRecord, kind},
    key::{after, after_prefix},
    table::{
        KEPT_REQUEST_BYTES, KeptSignalsRow, RequestRow, SignalKind, SignalPlace, SignalRow, Timer,
        TimerKind, signal_key, signal_of_key, signal_request_key, signals_prefix, waiter_key,
        waiter_of_key,
    },
};
use tidemill_types::{
    ExecutionId, StepId,
    limits::{SIGNALS_KEPT_MAX, STEP_ANSWER_BYTES_MAX},
};

use super::{
    Partition, SYSTEM,
    budget::{fuel_of_bytes, fuel_of_rows},
    disk_use::owner_of,
    steps::error,
    timers::SLICE_PAUSE_MS,
    wait_for::awaits_answer,
};
use crate::{
    Culprit, DecideError, Owner, Rejection,
    command::{Deleted, PartitionReply, SendSignal},
    write_buffer::{Damage, Rows},
};

impl Partition {
    pub(super) fn send_signal(
        &mut self,
        command: SendSignal,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let SendSignal {
            scope,
            flow,
            name,
            key,
            data,
            keep_ms,
            request_id,
        } = command;
        let owner = Owner::of(&scope, flow);
        // The executions of a stopped flow go on, so it still gets signals.
        let known = self.flow_seen_by(&scope, flow, rows)?;
        let known = known.filter(|known| known.row.version > 0 && known.row.deleted_at.is_none());
        let version = known.ok_or(Rejection::FlowNotActive(flow))?.row.version;
        if data.len() > STEP_ANSWER_BYTES_MAX {
            let reason = format!(
                "has {} bytes, at most {STEP_ANSWER_BYTES_MAX} are allowed",
                data.len()
            );
            return Err(Rejection::invalid("data", reason).into());
        }
        self.spend(fuel_of_bytes(3 * data.len()));
        // The check of the gateway accepts what no value can hold, such as 1e999 or half of an emoji.
        if let Err(reason) = serde_json::from_slice::<serde_json::Value>(&data) {
            return Err(Rejection::invalid("data", format!("is not JSON: {reason}")).into());
        }
        let place = SignalPlace {
            topic: topic(&name, &key),
            number: self.writes.head().seq + 1,
        };
        let fingerprint = Hash(
            Sha256::new()
                .chain_update(place.topic.0)
                .chain_update(&data)
                .finalize()
                .into(),
        );
        // Nobody can use up the request ids of another account.
        let request_key = signal_request_key(flow, &format!("{request_id}\0{}", scope.account()));
        match self.writes.read::<RequestRow>(rows, &request_key)? {
            Some(earlier) if earlier.fingerprint != fingerprint => {
                return Err(Rejection::RequestIdReused(request_id).into());
            }
            Some(earlier) => {
                let (is_delivered, changed) = (earlier.number > 0, false);
                return Ok(PartitionReply::Signalled {
                    is_delivered,
                    changed,
                });
            }
            None => {}
        }
        let from = self.first_free(owner, &place, rows)?;
        let is_delivered = self.next_waiter(owner, from, &place, rows)?.is_some();
        if !is_delivered {
            self.check_signal((owner, version), [&name, &key], keep_ms, rows)?;
        } else if self.held.contains(owner) {
            // However small the signal is, `output` or an error edge can copy the input of its step.
            return Err(Rejection::DiskFull(flow).into());
        }
        // The record has no hash of the data: without the secret of an execution, its readers could guess the data.
        self.writes.record(&NewRecord {
            tenant: scope.tenant,
            flow: Some(flow),
            request_id: &request_id,
            detail: &name,
            ..NewRecord::of(kind::SIGNAL_SENT, &scope.actor)
        });
        let request = RequestRow {
            fingerprint,
            execution: self.look_again(owner, &request_key, self.config.start_request_kept_ms),
            number: is_delivered.into(),
            flow: Some(flow),
            ..RequestRow::default()
        };
        self.writes.put(request_key, request.to_bytes());
        self.flow_sizes.change(owner, 0, KEPT_REQUEST_BYTES);
        let signal = SignalRow {
            data,
            by: scope.actor.to_string(),
        };
        if is_delivered {
            self.deliver_signal(owner, &place, &signal, rows)?;
        } else if keep_ms > 0 {
            let key = signal_key(flow, SignalKind::Kept, &place);
            self.look_again(owner, &key, keep_ms);
            self.writes.put(key, signal.to_bytes());
            self.count_kept(owner, &signal, true, rows)?;
        }
        Ok(PartitionReply::Signalled {
            is_delivered,
            changed: true,
        })
    }

    /// Rejects a signal for which no step waits, if no later one can wait for it either, or if too many are kept.
    fn check_signal(
        &mut self,
        (owner, version): (Owner, u32),
        [name, key]: [&str; 2],
        keep_ms: u64,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let plan = self.plan(owner.flow, version, rows)?;
        let signals = plan
            .nodes
            .iter()
            .filter_map(|node| node.wait_for.as_ref()?.signal.as_ref());
        let names: Vec<&str> = signals.clone().map(|signal| &*signal.name).collect();
        if !names.contains(&name) {
            let reason = format!(
                "no node of the flow waits for {name:?}; its signals are: {}",
                names.join(", ")
            );
            return Err(Rejection::invalid("name", reason).into());
        }
        if !signals
            .filter(|signal| signal.name == name)
            .any(|signal| signal.has_key() != key.is_empty())
        {
            let reason = match key.is_empty() {
                true => format!("is missing: the steps that wait for {name:?} have a key"),
                false => format!("must be left out: the steps that wait for {name:?} have no key"),
            };
            return Err(Rejection::invalid("key", reason).into());
        }
        if keep_ms > 0 && self.kept_signals(owner, rows)? >= SIGNALS_KEPT_MAX {
            let (what, limit) = (
                "the number of signals that the flow keeps for later steps (`tidemill signal drop FLOW` drops them)",
                SIGNALS_KEPT_MAX.into(),
            );
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        Ok(())
    }

    /// Returns the oldest rows of this kind and topic, from the number `from` until before `place`.
    fn rows_of_topic(
        &mut self,
        (owner, kind): (Owner, SignalKind),
        (from, place): (u64, &SignalPlace),
        most: usize,
        rows: &dyn Rows,
    ) -> Result<Vec<(Key, Bytes)>, Damage> {
        let first = SignalPlace {
            number: from,
            ..*place
        };
        let [from, to] = [&first, place].map(|place| signal_key(owner.flow, kind, place));
        let found = self.writes.scan(rows, &from, &to, most)?;
        self.spend(fuel_of_rows(1 + found.len()));
        Ok(found)
    }

    /// Returns the number from which steps belong to no earlier signal that is still on its way.
    fn first_free(
        &mut self,
        owner: Owner,
        place: &SignalPlace,
        rows: &dyn Rows,
    ) -> Result<u64, Damage> {
        let mut from = 0;
        while let Some((key, _)) = self
            .rows_of_topic((owner, SignalKind::OnWay), (from, place), 1, rows)?
            .pop()
        {
            from = signal_of_key(&key).map_or(place.number, |(_, earlier)| earlier.number + 1);
        }
        Ok(from)
    }

    /// Returns the next step that can take a signal, with its number. Steps that are being cancelled or are set aside cannot.
    fn next_waiter(
        &mut self,
        owner: Owner,
        mut from: u64,
        place: &SignalPlace,
        rows: &dyn Rows,
    ) -> Result<Option<(u64, StepId)>, Damage> {
        while let Some((key, _)) = self
            .rows_of_topic((owner, SignalKind::Waiter), (from, place), 1, rows)?
            .pop()
        {
            let (number, id) =
                waiter_of_key(&key).ok_or_else(|| Damage::Missing("a signal's step".into()))?;
            if self.is_readable(id.execution, rows)?
                && self.read_step(id, rows)?.is_some()
                && awaits_answer(self.executions.step(id).1)
                && !self.is_ending(id.execution)
            {
                return Ok(Some((number, id)));
            }
            from = number + 1;
        }
        Ok(None)
    }

    /// Answers the steps that were waiting when a signal came, until the batch is full. A timer continues with the rest.
    fn deliver_signal(
        &mut self,
        owner: Owner,
        place: &SignalPlace,
        signal: &SignalRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (mut from, mut is_first) = (self.first_free(owner, place, rows)?, true);
        while let Some((number, id)) = self.next_waiter(owner, from, place, rows)? {
            if !std::mem::take(&mut is_first) && !self.has_room() {
                let key = signal_key(owner.flow, SignalKind::OnWay, place);
                self.look_again(owner, &key, SLICE_PAUSE_MS);
                self.writes.put(key, signal.to_bytes());
                break;
            }
            self.work_on(Culprit::Execution(id.execution), |partition| {
                partition.answer_with_signal(id, signal, rows)
            })?;
            from = number + 1;
        }
        Ok(())
    }

    /// Lets a step that has begun to wait take a kept signal, or wait for the next one. Does nothing without `waitFor.signal`.
    pub(super) fn ask_for_signal(&mut self, id: StepId, rows: &dyn Rows) -> Result<(), Damage> {
        let (execution, step) = self.executions.step(id);
        let (owner, wait_for) = (
            owner_of(&execution.row),
            execution.node(step.node).wait_for.clone(),
        );
        // A trial must not take the signals of real executions. It can be answered by hand.
        let is_real = !execution.row.is_trial();
        let Some(signal) = wait_for
            .as_ref()
            .and_then(|wait| wait.signal.as_ref())
            .filter(|_| is_real)
        else {
            return Ok(());
        };
        let (now, mut fuel) = (self.writes.now(), 0);
        let key = self.builtin_input(id, rows)?.and_then(|input| {
            fuel += fuel_of_bytes(input.row.data.len());
            signal
                .key(&input.row, now, &mut fuel)
                .map_err(|reason| error("EXPRESSION_FAILED", reason, true))
        });
        self.spend(fuel);
        let key = match key {
            Ok(key) => key,
            Err(reason) => {
                self.take_out(id);
                self.fail(id, reason, SYSTEM);
                return Ok(());
            }
        };
        let place = SignalPlace {
            topic: topic(&signal.name, &key),
            // The last record is the step's own `step.waiting`, so no other row has this number.
            number: self.writes.head().seq,
        };
        if let Some((key, value)) = self
            .rows_of_topic((owner, SignalKind::Kept), (0, &place), 1, rows)?
            .pop()
        {
            let signal = SignalRow::from_bytes(value)?;
            // Its timer stays, and will find nothing.
            self.writes.delete(key);
            self.count_kept(owner, &signal, false, rows)?;
            return self.answer_with_signal(id, &signal, rows);
        }
        self.writes
            .put(waiter_key(owner.flow, &place, id), Bytes::new());
        self.change_step(id, |step| step.signal = Some(Box::new(place)));
        Ok(())
    }

    /// Ends the wait of a step for a signal, if it has one.
    pub(super) fn stop_asking_for_signal(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        if let Some(place) = &step.signal {
            self.writes
                .delete(waiter_key(execution.row.flow, place, id));
            self.change_step(id, |step| step.signal = None);
        }
    }

    /// Lets a kept signal expire, or continues to deliver one. Returns false if the row is no signal.
    pub(super) fn look_at_signal(
        &mut self,
        owner: Owner,
        key: &Key,
        (actor, request_id): (&str, &str),
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Some((kind, place)) = signal_of_key(key) else {
            return Ok(false);
        };
        let Some(signal) = self.writes.read::<SignalRow>(rows, key)? else {
            return Ok(true);
        };
        self.writes.delete(key.clone());
        if kind == SignalKind::OnWay {
            self.deliver_signal(owner, &place, &signal, rows)?;
            return Ok(true);
        }
        self.count_kept(owner, &signal, false, rows)?;
        self.writes.record(&NewRecord {
            tenant: owner.tenant,
            flow: Some(owner.flow),
            number: place.number,
            request_id,
            ..NewRecord::of(kind::SIGNAL_EXPIRED, actor)
        });
        Ok(true)
    }

    /// Lets the kept signals of a flow expire now, until the batch is full. `by` is the actor and the request id for the journal.
    pub(super) fn drop_kept_signals(
        &mut self,
        owner: Owner,
        by: (&str, &str),
        rows: &dyn Rows,
    ) -> Result<Deleted, Damage> {
        let mut dropped = Deleted::default();
        let prefix = signals_prefix(owner.flow, SignalKind::Kept);
        let (mut from, to) = (prefix.to_vec(), after_prefix(&prefix));
        // Read one at a time: a signal may have 1 MiB.
        while let Some((key, value)) = self.writes.scan(rows, &from, &to, 1)?.pop() {
            self.spend(fuel_of_rows(2) + fuel_of_bytes(2 * value.len()));
            // Its timer stays, and will find nothing.
            self.look_at_signal(owner, &key, by, rows)?;
            dropped.count += 1;
            if !self.has_room() {
                dropped.has_more_signals = true;
                break;
            }
            from = after(&key);
        }
        Ok(dropped)
    }

    /// Adds a timer for a row. Returns the id that stands for an execution in the timer's key.
    fn look_again(&mut self, owner: Owner, key: &Key, after_ms: u64) -> ExecutionId {
        let now = self.writes.now();
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = Sha256::digest(key).into();
        let entropy = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let id = ExecutionId::new(now.as_millis(), self.writes.partition(), entropy);
        let timer = Timer::of_execution(TimerKind::ForgetRequest, id, now.plus_millis(after_ms));
        self.add_request_timer(timer, owner, key);
        id
    }

    fn kept_signals(&self, owner: Owner, rows: &dyn Rows) -> Result<u32, Damage> {
        let row: Option<KeptSignalsRow> = self
            .writes
            .read(rows, &signals_prefix(owner.flow, SignalKind::Count))?;
        Ok(row.unwrap_or_default().count)
    }

    fn count_kept(
        &mut self,
        owner: Owner,
        signal: &SignalRow,
        is_added: bool,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (key, count) = (
            signals_prefix(owner.flow, SignalKind::Count),
            self.kept_signals(owner, rows)?,
        );
        let bytes = KEPT_REQUEST_BYTES + signal.data.len() as u64;
        let (count, before, after) = match is_added {
            true => (count + 1, 0, bytes),
            false => (count.saturating_sub(1), bytes, 0),
        };
        self.flow_sizes.change(owner, before, after);
        match count {
            0 => self.writes.delete(key),
            count => self.writes.put(key, KeptSignalsRow { count }.to_bytes()),
        }
        Ok(())
    }
}

fn topic(name: &str, key: &str) -> Hash {
    // Names contain no control characters.
    Hash(Sha256::digest(format!("{name}\0{key}")).into())
}
