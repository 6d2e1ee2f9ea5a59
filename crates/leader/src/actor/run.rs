//! The life of an actor: it follows, leads for an epoch, restarts after an error, and stops.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt as _;
use tidemill_core::{
    CommandQueue, Damage,
    command::Restarted,
    proposer::{TICK, guarded, panic_reason, read_fence},
};
use tidemill_node::build_id::build_id;
use tidemill_replica::{Leadership, ProposeError};
use tidemill_rows::{
    Hash, Stored as _,
    key::{self, Table, after_prefix},
    table::QuarantineRow,
};
use tidemill_types::{PartitionId, limits::SET_ASIDE_MAX};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::{
    ActorOptions, AskError, Envelope, PartitionLog,
    actor_metrics::ActorMetrics,
    admission::Admission,
    epoch::EpochRun,
    epoch_end::EpochEnd,
    overload_log::OverloadLog,
    panic_history::{Panic, PanicHistory},
    stopped,
    supervised::{Supervised, digest_of},
};

pub(super) struct Actor<D: Supervised> {
    pub(super) partition: PartitionId,
    pub(super) log: Arc<dyn PartitionLog>,
    pub(super) options: ActorOptions<D>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) mailbox: mpsc::Receiver<Envelope<D>>,
    pub(super) asked_aside: mpsc::Receiver<oneshot::Sender<()>>,
    pub(super) fault: watch::Sender<Option<String>>,
    /// The time and the source of the last panic, for `cluster status`.
    last_panic: watch::Sender<Option<(Instant, String)>>,
    pub(super) admission: Arc<Admission>,
    pub(super) panics: PanicHistory,
    pub(super) overload: OverloadLog,
    pub(super) counts: ActorMetrics,
    /// Timers are paused until then, because a tick has failed. Commands are still decided.
    pub(super) ticks_after: Option<Instant>,
    /// Until then, each batch has a single item, because the log has rejected a batch for its size.
    pub(super) one_item_until: Option<Instant>,
}

/// The note that sets a culprit aside, until its batch is committed. That batch is lost if another culprit ends the epoch.
struct Unrecorded<D: Supervised> {
    note: Restarted,
    reply: Option<oneshot::Receiver<Result<D::Reply, AskError>>>,
}

impl<D: Supervised> Unrecorded<D> {
    fn is_recorded(&mut self) -> bool {
        let reply = self.reply.take();
        reply.is_some_and(|mut reply| matches!(reply.try_recv(), Ok(Ok(_))))
    }
}

/// Delay before the next attempt to begin an epoch, if this node still leads.
const EPOCH_RETRY: Duration = Duration::from_millis(100);
/// How long a leader that has stepped aside waits for the transfer.
pub(super) const ASIDE: Duration = Duration::from_secs(2);
/// How long batches have a single item after one was too large for the log.
const OVERSIZED_PAUSE: Duration = Duration::from_secs(10);

impl<D: Supervised> Actor<D> {
    pub(super) fn new(
        log: Arc<dyn PartitionLog>,
        options: ActorOptions<D>,
        mailbox: mpsc::Receiver<Envelope<D>>,
        asked_aside: mpsc::Receiver<oneshot::Sender<()>>,
        fault: watch::Sender<Option<String>>,
        last_panic: watch::Sender<Option<(Instant, String)>>,
        admission: Arc<Admission>,
    ) -> Self {
        let partition = log.id();
        Self {
            partition,
            counts: ActorMetrics::new(&options.metrics, partition),
            leadership: log.leadership(),
            log,
            options,
            mailbox,
            asked_aside,
            fault,
            last_panic,
            admission,
            panics: PanicHistory::default(),
            overload: OverloadLog::default(),
            ticks_after: None,
            one_item_until: None,
        }
    }

    /// Runs until the actor is stopped, or until the partition's log is gone.
    pub(super) async fn run(mut self) {
        loop {
            if !self.follow().await {
                break;
            }
            if let Some(reason) = self.log.fault() {
                if self.stop_partition(reason).await {
                    continue;
                }
                break;
            }
            if !self.lead().await {
                break;
            }
        }
        self.reject_all().await;
    }

    /// Waits until this node leads. Returns false if the actor must stop.
    async fn follow(&mut self) -> bool {
        loop {
            let leadership = *self.leadership.borrow_and_update();
            if leadership.is_self {
                return !self.options.stop.is_cancelled();
            }
            tokio::select! {
                biased;
                () = self.options.stop.cancelled() => return false,
                changed = self.leadership.changed() => if changed.is_err() { return false },
                // This command arrived while the node led, or seemed to lead.
                envelope = self.mailbox.recv() => match envelope {
                    Some(envelope) => envelope.answer(Err(AskError::NotLeader { leader: leadership.leader })),
                    None => return false,
                },
            }
        }
    }

    /// Leads until the leadership is lost. Returns false if the actor must stop.
    async fn lead(&mut self) -> bool {
        let (mut panic, mut unrecorded) = (None, Vec::new());
        loop {
            if self.options.stop.is_cancelled() {
                return false;
            }
            if !self.leadership.borrow().is_self {
                self.lost_between_epochs();
                return true;
            }
            let end = self.one_epoch(panic.take(), &mut unrecorded).await;
            unrecorded.retain_mut(|culprit| !culprit.is_recorded());
            match end {
                EpochEnd::LostLeadership => return true,
                EpochEnd::Stopping => return false,
                EpochEnd::TimeSetBack => {}
                EpochEnd::SteppedAside(done) => {
                    if done.send(()).is_ok() {
                        self.pause(ASIDE).await;
                    }
                }
                EpochEnd::NotBegun(error) => {
                    tracing::debug!(partition = %self.partition, %error, "cannot begin an epoch yet");
                    if let ProposeError::Stopped { reason } = error {
                        return self.stop_partition(reason).await;
                    }
                    // Waiting would not help these callers, because an operator has to free disk space.
                    if matches!(error, ProposeError::NoSpace) {
                        while let Ok(envelope) = self.mailbox.try_recv() {
                            envelope.answer(Err(AskError::Unavailable(error.to_string())));
                        }
                    }
                    self.pause(EPOCH_RETRY).await;
                }
                EpochEnd::Failed(error) => {
                    self.counts.epoch_failures.add(1);
                    tracing::warn!(partition = %self.partition, %error, "proposal failed, epoch ended");
                    if let ProposeError::Stopped { reason } = error {
                        return self.stop_partition(reason).await;
                    }
                    if let ProposeError::TooLarge { .. } = error {
                        self.split_batches();
                    }
                    // The log may reject the batch of a tick again and again, so wait before the next epoch.
                    self.pause(EPOCH_RETRY / 2).await;
                }
                EpochEnd::Superseded => {
                    self.counts.epoch_failures.add(1);
                    self.pause(EPOCH_RETRY / 2).await;
                }
                EpochEnd::Damaged(damage) => {
                    return self.stop_partition(damage.to_string()).await;
                }
                EpochEnd::Panicked(caught) => {
                    let is_quarantined = self.panics.note(&caught, Instant::now());
                    self.report_panic(&caught, is_quarantined);
                    let pause = self.panics.pause();
                    if caught.command == TICK && caught.culprit.is_none() {
                        // A tick cannot be put into quarantine. But commands may still work without ticks.
                        self.ticks_after = Some(Instant::now() + pause.max(EPOCH_RETRY));
                    } else {
                        self.pause(pause).await;
                    }
                    let note = Restarted {
                        digest: caught.digest.unwrap_or_else(|| digest_of(caught.command)),
                        command: caught.command.into(),
                        reason: caught.reason,
                        quarantine: is_quarantined,
                        build: build_id().into(),
                        culprit: caught.culprit,
                    };
                    if !is_quarantined || note.culprit.is_none() {
                        panic = Some(note);
                    } else if unrecorded.len() < SET_ASIDE_MAX {
                        unrecorded.push(Unrecorded { note, reply: None });
                    } else {
                        // This many failures point to a common cause.
                        return self.stop_partition(note.reason).await;
                    }
                }
            }
        }
    }

    /// Shows a panic to the operator: in the server log, the metrics and `cluster status`.
    fn report_panic(&self, caught: &Panic, is_quarantined: bool) {
        let (command, reason) = (caught.command, caught.reason.as_str());
        self.log.note_failure(reason);
        self.last_panic
            .send_replace(Some((Instant::now(), caught.source())));
        self.counts.panics.add(1);
        let tenant = caught.owner.map(|owner| owner.tenant.0);
        let flow_id = caught.flow().map(|flow| flow.to_string());
        let culprit = caught.culprit.map(|culprit| culprit.to_string());
        tracing::error!(partition = %self.partition, command, tenant, flow_id, culprit, reason, quarantine = is_quarantined, "partition logic panicked, restarting it from rows");
        if is_quarantined {
            self.counts.quarantined.add(1);
        }
    }

    /// Limits the batches of the next epoch to a single item, so that it does not build the same large batch again. If
    /// even a single item is too large, timers are paused for a while. Then commands still get through, and one of them
    /// may cancel the execution that causes the problem.
    fn split_batches(&mut self) {
        let now = Instant::now();
        if self.one_item_until.is_some_and(|until| now < until) {
            tracing::error!(partition = %self.partition, "a single item does not fit into a log entry; cancel the execution that it belongs to");
            self.ticks_after = Some(now + OVERSIZED_PAUSE);
        }
        self.one_item_until = Some(now + OVERSIZED_PAUSE);
    }

    /// Wakes the calls that wait for changes of rows, so that they look for the new leader. When the last epoch ended, this
    /// node still led, and they went on waiting here. That happens when a leadership is transferred under load.
    fn lost_between_epochs(&self) {
        self.options.sink.epoch_ended();
    }

    /// Begins an epoch and runs it to its end.
    async fn one_epoch(
        &mut self,
        panic: Option<Restarted>,
        unrecorded: &mut [Unrecorded<D>],
    ) -> EpochEnd {
        let epoch = tokio::select! {
            biased;
            () = leadership_lost(&mut self.leadership) => {
                self.lost_between_epochs();
                return EpochEnd::LostLeadership;
            }
            epoch = self.log.start_epoch() => match epoch {
                Ok(epoch) => epoch,
                Err(ProposeError::NotLeader { .. }) if !self.leadership.borrow().is_self => {
                    self.lost_between_epochs();
                    return EpochEnd::LostLeadership;
                }
                Err(error) => return EpochEnd::NotBegun(error),
            },
        };
        let rows = self.log.rows();
        let recovered = guarded("recover", || {
            let fence = read_fence(self.partition, &*rows)?;
            let quarantined_commands = quarantined(self.partition, &*rows)?;
            let config = self.options.config.clone();
            let decider = D::recover(config, self.partition, fence.time, &*rows)?;
            // Read the fence again, because another epoch may have begun while the rows were read.
            let fence = read_fence(self.partition, &*rows)?;
            Ok((fence.epoch == epoch, decider, quarantined_commands))
        });
        let is_superseded =
            || read_fence(self.partition, &*rows).is_ok_and(|fence| fence.epoch != epoch);
        let (mut decider, quarantined_commands) = match recovered {
            Ok((true, decider, quarantined_commands)) => (decider, quarantined_commands),
            Ok((false, ..)) => return EpochEnd::Superseded,
            Err(_) if is_superseded() => return EpochEnd::Superseded,
            Err(failure) => return failure.into(),
        };
        let mut first = Vec::from_iter(panic.and_then(D::restarted).map(Envelope::without_reply));
        for Unrecorded { note, reply } in unrecorded {
            // The command stores this, but the first turn may work on the culprit before that.
            if let Some(culprit) = note.culprit {
                decider.leave_alone(culprit);
            }
            let (sender, receiver) = oneshot::channel();
            *reply = Some(receiver);
            first.extend(D::restarted(note.clone()).map(|command| Envelope {
                reply: Some(sender),
                ..Envelope::without_reply(command)
            }));
        }
        for (digest, row) in quarantined_commands {
            if row.is_set_aside() {
                continue;
            }
            let left_ms = row.left_ms(build_id(), (self.options.clock)());
            if left_ms > 0 {
                let until = Instant::now() + Duration::from_millis(left_ms);
                self.panics
                    .quarantine(&row.command, digest, row.reason, until);
            }
        }
        self.counts.epochs.add(1);
        tracing::info!(partition = %self.partition, term = epoch.term, log_index = epoch.index, "this node serves the partition now");
        let sink = Arc::clone(&self.options.sink);
        sink.epoch_began();
        let run = EpochRun::new(self, epoch, decider, rows).run(first);
        // If the actor's own code panics, the pending replies are dropped and callers get an unknown outcome.
        let end = AssertUnwindSafe(run)
            .catch_unwind()
            .await
            .unwrap_or_else(|panic| {
                EpochEnd::Panicked(Panic {
                    digest: None,
                    command: "shell",
                    reason: panic_reason(&*panic),
                    culprit: None,
                    owner: None,
                })
            });
        // For commands that are still in the mailbox, the waiting time starts again.
        self.admission.publish::<D>(&CommandQueue::default());
        sink.epoch_ended();
        tracing::info!(partition = %self.partition, term = epoch.term, log_index = epoch.index, end = end.name(), "this node no longer serves the partition");
        end
    }

    /// Waits for this time, unless the actor is stopped or the leadership is lost earlier. Commands stay in the
    /// mailbox.
    async fn pause(&mut self, pause: Duration) {
        if pause.is_zero() {
            return;
        }
        tokio::select! {
            biased;
            () = self.options.stop.cancelled() => {}
            () = leadership_lost(&mut self.leadership) => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// Stops the partition on this node. Every command gets the reason as its answer, until the replica leaves the node.
    /// Returns false if the actor must stop.
    async fn stop_partition(&mut self, reason: String) -> bool {
        let mut left = self.log.left();
        self.counts.faults.add(1);
        self.fault.send_replace(Some(reason.clone()));
        // The rows may be intact on another node, so it should lead. This call also logs the reason.
        self.log.retire(&reason);
        loop {
            tokio::select! {
                biased;
                () = self.options.stop.cancelled() => return false,
                () = &mut left => {
                    self.fault.send_replace(None);
                    return true;
                }
                envelope = self.mailbox.recv() => match envelope {
                    Some(envelope) => envelope.answer(Err(AskError::Corrupt(reason.clone()))),
                    None => return false,
                },
            }
        }
    }

    async fn reject_all(&mut self) {
        self.mailbox.close();
        while let Some(envelope) = self.mailbox.recv().await {
            envelope.answer(Err(stopped()));
        }
    }
}

/// Returns when this node does not lead any more, or when the partition's log is gone.
pub(super) async fn leadership_lost(leadership: &mut watch::Receiver<Leadership>) {
    // An error means that the log is gone, and the leadership with it.
    let _ = leadership.wait_for(|leadership| !leadership.is_self).await;
}

/// Reads the commands that earlier leaders have put into quarantine.
fn quarantined(
    partition: PartitionId,
    rows: &(dyn tidemill_core::Rows + Send + Sync),
) -> Result<Vec<(Hash, QuarantineRow)>, Damage> {
    let from = key::prefix(partition, Table::Quarantine);
    let to = after_prefix(&from);
    rows.scan(&from, &to, usize::MAX, false)?
        .into_iter()
        .map(|(key, row)| {
            let digest = key.get(key::PREFIX_LEN..).and_then(|d| d.try_into().ok());
            let digest = digest.ok_or_else(|| Damage::Missing("a command's digest".into()))?;
            Ok((Hash(digest), QuarantineRow::from_bytes(row)?))
        })
        .collect()
}
