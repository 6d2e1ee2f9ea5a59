//! The I/O of a leader in one epoch: its queue of commands, its log and its callers.

use std::time::Duration;

use futures::future::BoxFuture;
use tidemill_core::{
    CommandQueue, Lane, NEAR_RESERVE_BYTES_MAX, Rejection, Rows,
    partition::{Forecast, Subject},
    proposer::{Decided, Failure, InFlight, LeaderIo, ReadyBatch, guarded, handle},
};
use tidemill_node::clock::thread_time;
use tidemill_replica::{Committed, ProposeError, ReadError};
use tidemill_types::{ErrorClass, TenantId, Timestamp, limits::COMMANDS_PER_TURN_MAX};
use tokio::{sync::oneshot, time::Instant};

use super::{
    AskError, Envelope, SharedRows,
    batch_size::{BatchSize, SentBatch},
    epoch::{BUSY, Event},
    rests::{Command, Rests},
    run::Actor,
    supervised::{Sequences, Supervised, digest},
};

/// Receives the reply to a command.
pub(super) type Caller<D> = oneshot::Sender<Result<<D as tidemill_core::Decider>::Reply, AskError>>;

/// An operation that replies wait for: a batch, or the confirmation that this node still leads.
pub(super) enum Proposal {
    Batch {
        sent: SentBatch,
        done: BoxFuture<'static, Result<Committed, ProposeError>>,
    },
    Barrier(BoxFuture<'static, Result<(), ReadError>>),
}

impl Proposal {
    /// Waits for the outcome.
    pub(super) async fn outcome(&mut self) -> Event {
        match self {
            Self::Batch { done, .. } => match done.await {
                Ok(_) => Event::Succeeded,
                Err(error) => Event::BatchFailed(error),
            },
            Self::Barrier(done) => match done.await {
                Ok(()) => Event::Succeeded,
                Err(error) => Event::BarrierFailed(error),
            },
        }
    }
}

impl<D: Supervised> Command for Envelope<D> {
    fn about(&self) -> Option<(TenantId, Subject)> {
        let tenant = match self.lane {
            Lane::NewWork(owner) => owner.tenant,
            Lane::Progress(tenant) => tenant,
            Lane::Shared => return None,
        };
        Some((tenant, D::subject(&self.command)))
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn may_be_rejected(&self) -> bool {
        self.permit.is_some()
    }
}

pub(super) struct EpochIo<'a, D: Supervised> {
    pub(super) actor: &'a mut Actor<D>,
    pub(super) rows: SharedRows,
    pub(super) queue: CommandQueue<Envelope<D>>,
    pub(super) rests: Rests<Envelope<D>>,
    pub(super) batch_size: BatchSize,
    pub(super) sequences: Sequences,
    /// The epoch ends as soon as nothing is in flight.
    pub(super) stopping: bool,
    /// When the present turn began.
    pub(super) turn_begun: Instant,
    /// The processor time of the thread before the first command of the present turn.
    pub(super) thread_time_before: Duration,
    /// Number of commands decided in the present turn.
    pub(super) decided: usize,
    /// The command that made the decider fail, and its caller.
    pub(super) failed: Option<(Option<Caller<D>>, D::Command)>,
}

impl<D: Supervised> EpochIo<'_, D> {
    /// Rejects large new work while the disk is near its reserve. Changes of the catalog have a ration instead.
    fn check_size(&self, envelope: &Envelope<D>) -> Result<(), String> {
        if envelope.bytes > NEAR_RESERVE_BYTES_MAX
            && !self.actor.partition.is_catalog()
            && self.actor.log.is_near_reserve()
            && D::need(&envelope.command).room.is_some()
        {
            let kib = NEAR_RESERVE_BYTES_MAX / 1024;
            return Err(format!(
                "the disk is nearly full, so a request may store at most {kib} KiB: ask the operator for more space"
            ));
        }
        Ok(())
    }

    /// Passes a command to the decider, unless it is in quarantine.
    pub(super) fn handle(
        &mut self,
        envelope: Envelope<D>,
        decider: &mut D,
        now: Timestamp,
    ) -> Result<Decided<D, Caller<D>>, Failure> {
        let Envelope {
            command,
            reply: caller,
            _room,
            permit: _permit,
            ..
        } = envelope;
        let name = D::name(&command);
        let actor = &mut *self.actor;
        actor.options.metrics.commands.with(&[name]).add(1);
        let quarantine = actor
            .panics
            .quarantine_reason(name, || digest::<D>(&command));
        let answer = if let Some(reason) = quarantine {
            Err(Rejection::Quarantined(reason.to_owned()))
        } else {
            // The original is needed if the decider panics. The copy is cheap, because payloads are shared.
            match handle(name, decider, D::Command::clone(&command), now, &*self.rows) {
                Ok(answer) => answer,
                Err(failure) => {
                    self.failed = Some((caller, *command));
                    return Err(failure);
                }
            }
        };
        if let Err(rejection) = &answer {
            let rejected = &actor.options.metrics.commands_rejected;
            rejected.with(&[rejection.code()]).add(1);
            if rejection.class() == ErrorClass::Overloaded {
                actor
                    .overload
                    .note(actor.partition, rejection, Instant::now());
            }
        }
        Ok(Decided { caller, answer })
    }
}

impl<D: Supervised> LeaderIo<D, Caller<D>, Proposal> for EpochIo<'_, D> {
    fn rows(&self) -> &dyn Rows {
        &*self.rows
    }

    fn decide(
        &mut self,
        decider: &mut D,
        now: Timestamp,
    ) -> Result<Option<Decided<D, Caller<D>>>, Failure> {
        // The batch does not limit commands that only read or are rejected, but they take time too.
        let begun = Instant::now();
        let has_time = self.decided == 0 || begun - self.turn_begun < BUSY;
        if self.stopping || self.decided >= COMMANDS_PER_TURN_MAX || !has_time {
            return Ok(None);
        }
        let (envelope, payer) = loop {
            let forecast = |subject| forecast_of(decider, subject, &*self.rows);
            let Some(envelope) = self.rests.pop(&mut self.queue, forecast, begun) else {
                return Ok(None);
            };
            let options = &self.actor.options;
            let owner = || D::new_work(&envelope.command);
            if self.actor.panics.is_barred(owner, begun) {
                let why = "similar requests have met a bug in Tidemill, so these are rejected for a minute: tell the operator";
                envelope.answer(Err(AskError::Unavailable(why.into())));
                continue;
            }
            let payer = self
                .check_size(&envelope)
                .and_then(|()| options.disk.payer_of_bytes(|| D::need(&envelope.command)));
            match payer {
                Ok(payer) => break (envelope, payer.map(|payer| (payer, decider.batch_bytes()))),
                Err(reason) => {
                    options.metrics.commands_shed.with(&["disk"]).add(1);
                    envelope.answer(Err(AskError::Unavailable(reason)));
                }
            }
        };
        if self.decided == 0 {
            self.thread_time_before = thread_time();
        }
        self.decided += 1;
        let decided = self.handle(envelope, decider, now)?;
        if let Some((payer, before)) = payer {
            let stored = decider.batch_bytes().saturating_sub(before);
            self.actor.options.disk.charge(payer, stored);
        }
        let lasted = begun.elapsed();
        // The wall clock alone would blame a command for a busy machine. The earlier commands of the turn do not count.
        let least = BUSY + (begun - self.turn_begun);
        if lasted >= BUSY && thread_time().saturating_sub(self.thread_time_before) >= least {
            let forecast = |subject| forecast_of(decider, subject, &*self.rows);
            self.rests.begin(lasted, forecast, begun + lasted);
        }
        Ok(Some(decided))
    }

    fn may_propose(&self, in_flight: usize) -> bool {
        // An epoch that stops does not wait for a batch that is not in flight.
        self.batch_size.may_send(in_flight, Instant::now())
            && (self.stopping || !self.actor.log.awaits_space_check())
    }

    fn propose(&mut self, ready: ReadyBatch) -> Proposal {
        let counts = &self.actor.counts;
        counts.proposed.add(1);
        counts.batch_commands.observe(ready.commands as f64);
        counts.batch_rows.observe(ready.batch.rows() as f64);
        counts.batch_bytes.observe(ready.batch.bytes().len() as f64);
        Proposal::Batch {
            sent: self
                .batch_size
                .sent(ready.rows, ready.in_flight, Instant::now()),
            done: self.actor.log.propose(ready.batch),
        }
    }

    fn begin_barrier(&mut self) -> Proposal {
        Proposal::Barrier(self.actor.log.read_barrier())
    }

    fn succeeded(&mut self, done: &InFlight<D, Caller<D>, Proposal>) {
        let actor = &*self.actor;
        if let Some(Proposal::Batch { sent, .. }) = done.proposal {
            actor.counts.committed.add(1);
            let now = Instant::now();
            self.batch_size.applied(sent, now);
            let took = now - sent.at;
            actor.admission.committed(took);
            actor.counts.commit_seconds.observe(took.as_secs_f64());
        }
        let replies = done.replies.iter();
        D::observe(
            actor.partition,
            &mut replies.filter_map(|decided| decided.answer.as_ref().ok()),
            &done.effects,
            &mut self.sequences,
            &actor.options.metrics,
        );
    }

    fn reply(&mut self, decided: Decided<D, Caller<D>>) {
        if let Some(caller) = decided.caller {
            // The caller may have stopped waiting.
            let _ = caller.send(decided.answer.map_err(AskError::Rejected));
        }
    }

    fn deliver(&mut self, effects: Vec<D::Effect>) {
        self.actor.options.sink.deliver(effects);
    }
}

/// Ignores a panic, because a forecast changes nothing. If the command has the same problem, it goes into quarantine.
pub(super) fn forecast_of<D: Supervised>(
    decider: &D,
    subject: Subject,
    rows: &dyn Rows,
) -> Forecast {
    let found = guarded("forecast", || Ok(decider.forecast(subject, rows)));
    found.ok().flatten().unwrap_or_default()
}
