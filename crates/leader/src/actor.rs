//! The actor of a partition. It is one task on each node. While the node leads the partition, the actor runs the
//! partition's decider. All other code talks to the actor through a [`PartitionHandle`].
//!
//! The actor owns the mailbox, the decider and the batches in flight. `core` decides what a command does, and `replica`
//! makes batches durable. The actor must not answer a command before its batch is applied. It must not make decisions
//! that depend on a failed proposal, and it must not wait for anything slow.

mod actor_metrics;
mod admission;
mod batch_size;
mod disk_space;
mod epoch;
mod epoch_end;
mod epoch_io;
mod leader_gauges;
mod log;
mod need;
mod overload_log;
mod panic_history;
mod rests;
mod run;
mod supervised;
#[cfg(test)]
mod tests;
mod tiers;
pub(crate) mod weight;

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use tidemill_core::{Decider, Lane, Owner, Rejection, Rows, RowsError};
use tidemill_node::{clock::Clock, metrics::Metrics};
use tidemill_replica::{Leadership, ReadError};
use tidemill_rows::Key;
use tidemill_types::{
    ErrorClass, FlowId, NodeId, PartitionId,
    limits::{MAILBOX_BYTES_MAX, MAILBOX_COMMANDS_MAX},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    admission::{Admission, Permit},
    tiers::Tiers,
};
pub use self::{
    disk_space::DiskSpace,
    log::{PartitionLog, SharedRows, StoreRows, snapshot_of},
    need::{Need, OWN_SERVICE},
    supervised::{Sequences, Supervised, digest_of},
};

/// Why a command or a read failed.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum AskError {
    /// This node does not lead the partition.
    #[error(
        "the partition has no leader that answers this node; nothing has happened, so repeat the request"
    )]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The decider has rejected the command. Nothing has changed.
    #[error(transparent)]
    Rejected(Rejection),
    /// The command was not proposed. Nothing has changed.
    #[error("not possible now, nothing has happened: {0}")]
    Unavailable(String),
    /// The command was rejected because of overload. Nothing has changed.
    #[error("too many requests are under way; retry in {retry_after_ms} ms")]
    Overloaded {
        /// The caller should wait this long before it retries, in milliseconds.
        retry_after_ms: u64,
    },
    /// The command was proposed, but its outcome is not known.
    #[error("the outcome is not known; retry with the same request id")]
    Unknown,
    /// The partition has stopped on this node.
    #[error("the partition has stopped on this node: {0}")]
    Corrupt(String),
}

impl From<RowsError> for AskError {
    fn from(error: RowsError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

impl AskError {
    /// Returns the error for a request whose command is committed already. It must not say that nothing has happened.
    /// `NotLeader` stays, because the request is then repeated at the next leader.
    #[must_use]
    pub fn after_commit(self) -> Self {
        match self {
            Self::Unavailable(_) | Self::Overloaded { .. } => Self::Unknown,
            other => other,
        }
    }

    /// Returns the class of the error, which tells a caller what to do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotLeader { .. } | Self::Unavailable(_) => ErrorClass::Unavailable,
            Self::Rejected(rejection) => rejection.class(),
            Self::Overloaded { .. } => ErrorClass::Overloaded,
            Self::Unknown => ErrorClass::Unknown,
            Self::Corrupt(_) => ErrorClass::Corrupt,
        }
    }
}

impl From<ReadError> for AskError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { leader } => Self::NotLeader { leader },
            ReadError::NoQuorum => Self::Unavailable(error.to_string()),
            ReadError::Stopped { reason } => Self::Corrupt(reason),
        }
    }
}

/// Receives the effects of a leader, in the order of its commits. The methods run on the actor's thread, so they must
/// not block.
pub trait EffectSink<E>: Send + Sync + 'static {
    /// Carries out the effects of an applied batch.
    fn deliver(&self, effects: Vec<E>);
    /// Called when the epoch has ended. The leader has lost its memory, for example of all sessions.
    fn epoch_ended(&self);
    /// Called when this node leads and its decider is ready. Information that the former leader had from others, such
    /// as sessions, must now be sent again.
    fn epoch_began(&self);
}

/// What an actor needs besides its log.
pub struct ActorOptions<D: Supervised> {
    /// The configuration of the decider.
    pub config: D::Config,
    /// Receives the decider's effects.
    pub sink: Arc<dyn EffectSink<D::Effect>>,
    /// The metrics of the node.
    pub metrics: Arc<Metrics>,
    /// Returns the node's time.
    pub clock: Clock,
    /// How full the disk is.
    pub disk: Arc<DiskSpace>,
    /// Stops the actor after it has answered everything in flight.
    pub stop: CancellationToken,
}

/// A command on its way to the decider, with the sender for its reply.
struct Envelope<D: Decider> {
    /// Boxed, because the mailbox and the queues move an envelope about thirty times.
    command: Box<D::Command>,
    lane: Lane,
    /// The command's [weight](Supervised::weight).
    bytes: usize,
    reply: Option<oneshot::Sender<Result<D::Reply, AskError>>>,
    /// The share of the mailbox's byte limit that a large command uses.
    _room: Option<OwnedSemaphorePermit>,
    /// The place of a command from [`PartitionHandle::tell`], until it leaves the mailbox.
    place: Option<OwnedSemaphorePermit>,
    /// When the command arrived.
    at: Instant,
    /// The permit of the command, if it belongs to a tenant.
    permit: Option<Permit>,
}

impl<D: Supervised> Envelope<D> {
    /// Wraps a command that nobody expects a reply to.
    fn without_reply(command: D::Command) -> Self {
        Self {
            lane: D::lane(&command),
            bytes: D::weight(&command),
            command: Box::new(command),
            reply: None,
            _room: None,
            place: None,
            at: Instant::now(),
            permit: None,
        }
    }

    fn answer(self, answer: Result<D::Reply, AskError>) {
        if let Some(reply) = self.reply {
            // The caller may have stopped waiting.
            let _ = reply.send(answer);
        }
    }
}

struct Shared<D: Decider> {
    log: Arc<dyn PartitionLog>,
    leadership: watch::Receiver<Leadership>,
    mailbox: mpsc::Sender<Envelope<D>>,
    /// Requests to [step aside](PartitionHandle::step_aside), each with the sender for its answer.
    aside: mpsc::Sender<oneshot::Sender<()>>,
    room: Arc<Semaphore>,
    /// The places for commands that wait for room. Without a limit, they would take each free place, and all others were rejected.
    told: Arc<Semaphore>,
    admission: Arc<Admission>,
    /// Counts progress separately, so that a flood of starts leaves places for it.
    progress: Arc<Admission>,
    tiers: Tiers,
    /// Why the partition has stopped on this node, if it has.
    fault: watch::Receiver<Option<String>>,
    last_panic: watch::Receiver<Option<(Instant, String)>>,
    disk: Arc<DiskSpace>,
    stop: CancellationToken,
    metrics: Arc<Metrics>,
}

/// Access to a partition's actor. It is cheap to clone, and works on the leader and on followers.
pub struct PartitionHandle<D: Decider> {
    shared: Arc<Shared<D>>,
}

impl<D: Decider> Clone for PartitionHandle<D> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

/// Smaller commands do not count towards the mailbox's byte limit. The limit on the number of commands is enough for
/// them.
const SMALL_BYTES: usize = MAILBOX_BYTES_MAX / MAILBOX_COMMANDS_MAX;
/// Number of bytes for which a command needs one permit of the semaphore.
const ROOM_UNIT_BYTES: usize = 1024;
/// All tests of a tenant wait in the queue of this flow, so together they get as many turns as one flow of production.
const ALL_TESTS: FlowId = FlowId([u8::MAX; 16]);
const RETRY_AFTER_MS_MIN: u64 = 20;
const RETRY_AFTER_MS_MAX: u64 = 5_000;

/// Starts the actor of a partition on the given runtime.
pub fn spawn<D: Supervised>(
    log: Arc<dyn PartitionLog>,
    options: ActorOptions<D>,
    runtime: &tokio::runtime::Handle,
) -> (PartitionHandle<D>, JoinHandle<()>) {
    // A leader decides this many commands in about 0.2 s. It would be useless to let callers wait longer.
    let (mailbox, receiver) = mpsc::channel(MAILBOX_COMMANDS_MAX);
    let (fault_sender, fault) = watch::channel(None);
    let (panic_sender, last_panic) = watch::channel(None);
    let (aside, asked_aside) = mpsc::channel(1);
    let admission = Admission::new();
    let handle = PartitionHandle {
        shared: Arc::new(Shared {
            leadership: log.leadership(),
            log: Arc::clone(&log),
            mailbox,
            aside,
            room: Arc::new(Semaphore::new(MAILBOX_BYTES_MAX / ROOM_UNIT_BYTES)),
            told: Arc::new(Semaphore::new(
                MAILBOX_COMMANDS_MAX - admission::NEW_WORK_MAX,
            )),
            fault,
            last_panic,
            admission: Arc::clone(&admission),
            progress: Admission::new(),
            tiers: Tiers::default(),
            disk: Arc::clone(&options.disk),
            stop: options.stop.clone(),
            metrics: Arc::clone(&options.metrics),
        }),
    };
    let actor = run::Actor::new(
        log,
        options,
        receiver,
        asked_aside,
        fault_sender,
        panic_sender,
        admission,
    );
    (handle, runtime.spawn(actor.run()))
}

impl<D: Decider> PartitionHandle<D> {
    /// Returns the id of the partition.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.shared.log.id()
    }

    /// Returns the present leadership. The value is updated as soon as the leadership changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Returns why the partition has stopped on this node, if it has.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let fault = self.shared.fault.borrow().clone();
        fault.or_else(|| self.shared.log.fault())
    }

    /// Names the work in which the partition's logic has last panicked on this node, if that was within the given time.
    #[must_use]
    pub fn recent_panic(&self, within: std::time::Duration) -> Option<String> {
        let (at, source) = self.shared.last_panic.borrow().clone()?;
        (at.elapsed() < within).then_some(source)
    }

    /// Returns the index of the last log entry that this node has applied. While it stays the same, so do the rows.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.shared.log.applied()
    }

    /// Returns the index of the last log entry that this node has applied. Everything that was acknowledged before the
    /// call is in the entries up to it. Works only on the leader.
    ///
    /// # Errors
    /// [`AskError`] if this node does not lead, has no quorum, or has stopped the partition.
    pub async fn position(&self) -> Result<u64, AskError> {
        self.check_leader()?;
        self.shared.log.read_barrier().await?;
        Ok(self.applied())
    }

    /// Returns access to the rows of all tenants. Handlers of requests must not use it: their `Leader` gives them the
    /// rows of the caller's tenant. The test `tests/tests/imports.rs` lists the files that may call this method.
    #[must_use]
    pub fn system(&self) -> SystemRows<'_, D> {
        SystemRows(self)
    }

    /// Prepares a transfer of the leadership: the actor answers everything in flight, and then decides nothing for a short
    /// time. So no caller gets an unknown outcome. If this node still leads after that time, it continues.
    ///
    /// Returns false if this node has lost the leadership meanwhile. Waits for as long as it does not lead.
    pub async fn step_aside(&self) -> bool {
        let (done, answer) = oneshot::channel();
        self.shared.aside.send(done).await.is_ok() && answer.await.is_ok()
    }

    fn check_leader(&self) -> Result<(), AskError> {
        if let Some(fault) = self.fault() {
            return Err(AskError::Corrupt(fault));
        }
        let leadership = *self.shared.leadership.borrow();
        if leadership.is_self {
            Ok(())
        } else {
            Err(AskError::NotLeader {
                leader: leadership.leader,
            })
        }
    }

    fn check(&self) -> Result<(), AskError> {
        self.check_leader()?;
        if self.shared.stop.is_cancelled() {
            return Err(stopped());
        }
        Ok(())
    }

    fn overloaded(&self, reason: &str) -> AskError {
        self.shared.metrics.commands_shed.with(&[reason]).add(1);
        // The commands that wait now will probably be done after the same time again.
        let waited = self.shared.admission.waited(Instant::now()).as_millis() as u64;
        AskError::Overloaded {
            retry_after_ms: waited.clamp(RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX),
        }
    }
}

impl<D: Supervised> PartitionHandle<D> {
    /// Sends a command to the decider. Returns the reply when the batch with the command's changes is applied.
    ///
    /// # Errors
    /// [`AskError`]. After [`AskError::Unknown`], the caller may repeat the command if it has a request id.
    pub async fn ask(&self, command: D::Command) -> Result<D::Reply, AskError> {
        self.check()?;
        let need = D::need(&command);
        // The ration is taken first, so that a caller cannot escape it by hanging up.
        let deposit = need
            .ration
            .clone()
            .filter(|ration| ration.counts_only_unchanged);
        if let Some(reason) = self.lacks_space(need) {
            self.shared.metrics.commands_shed.with(&["disk"]).add(1);
            return Err(AskError::Unavailable(reason));
        }
        let (reply, answer) = oneshot::channel();
        let admitted = self.admit(command, Some(reply));
        let answer = match admitted {
            // The actor has dropped the command without a reply, so the outcome is not known.
            Ok(()) => answer.await.unwrap_or(Err(AskError::Unknown)),
            Err(error) => Err(error),
        };
        if let Some(deposit) = deposit
            && !answer.as_ref().is_ok_and(D::is_unchanged)
        {
            self.shared.disk.refund(deposit);
        }
        answer
    }

    /// Returns why the disk has no space for a command, if that is so.
    fn lacks_space(&self, Need { room, ration }: Need) -> Option<String> {
        let disk = &self.shared.disk;
        let rejected = room.and_then(|owner| disk.rejects(self.partition(), owner));
        rejected.or_else(|| disk.ration(ration?))
    }

    /// Sends a command that its sender repeats until it has an effect. Drops it if its owner has used up its share of the queue,
    /// so that the copies cannot pile up.
    ///
    /// # Errors
    /// [`AskError`] if this node does not lead the partition.
    pub fn offer(&self, command: D::Command) -> Result<(), AskError> {
        self.check()?;
        match self.admit(command, None) {
            Err(AskError::Overloaded { .. }) => Ok(()),
            sent => sent,
        }
    }

    /// Puts a command into the mailbox, if its owner has a place there.
    fn admit(
        &self,
        command: D::Command,
        reply: Option<epoch_io::Caller<D>>,
    ) -> Result<(), AskError> {
        let at = Instant::now();
        let mut permit = None;
        let admission = &self.shared.admission;
        let (mut lane, bytes) = (D::lane(&command), D::weight(&command));
        let is_test = |owner| {
            D::is_test(&command, || {
                self.shared.tiers.is_test(owner, &*self.shared.log)
            })
        };
        let admitted = match lane {
            Lane::NewWork(owner) if is_test(owner) => {
                lane = Lane::NewWork(Owner {
                    flow: ALL_TESTS,
                    ..owner
                });
                Some(admission.admit_test(owner, at))
            }
            Lane::NewWork(owner) => Some(admission.admit(owner, at)),
            Lane::Progress(tenant) => Some(self.shared.progress.admit_progress(tenant)),
            Lane::Shared => None,
        };
        if let Some(admitted) = admitted {
            permit = Some(admitted.map_err(|reason| self.overloaded(reason.label()))?);
        }
        let room = match room_units(bytes) {
            None => None,
            Some(units) => {
                let room = &self.shared.room;
                let free = room.available_permits();
                let is_fair = permit.as_mut().is_none_or(|of| of.add_room(units, free));
                let room = is_fair.then(|| Arc::clone(room).try_acquire_many_owned(units));
                let room = room.and_then(Result::ok);
                Some(room.ok_or_else(|| self.overloaded("bytes"))?)
            }
        };
        let envelope = Envelope {
            command: Box::new(command),
            lane,
            bytes,
            reply,
            _room: room,
            place: None,
            at,
            permit,
        };
        match self.shared.mailbox.try_send(envelope) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(self.overloaded("queue")),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(stopped()),
        }
    }

    /// Sends a command that needs no reply. Waits only for room in the mailbox.
    ///
    /// # Errors
    /// [`AskError`] if the command was not sent. A command that was sent can still get lost when the leader changes.
    pub async fn tell(&self, command: D::Command) -> Result<(), AskError> {
        self.check()?;
        let envelope = Envelope::without_reply(command);
        let room = match room_units(envelope.bytes) {
            None => None,
            Some(units) => {
                let room = Arc::clone(&self.shared.room).acquire_many_owned(units);
                Some(room.await.map_err(|_| stopped())?)
            }
        };
        let place = Arc::clone(&self.shared.told).acquire_owned().await;
        let envelope = Envelope {
            _room: room,
            place: Some(place.map_err(|_| stopped())?),
            ..envelope
        };
        let sent = self.shared.mailbox.send(envelope).await;
        sent.map_err(|_| stopped())
    }
}

/// Access to the rows of a partition, whichever tenant they belong to.
pub struct SystemRows<'a, D: Decider>(&'a PartitionHandle<D>);

impl<D: Decider> SystemRows<'_, D> {
    /// Returns the rows that this node has applied. They may be older than the leader's rows.
    #[must_use]
    pub fn stale(&self) -> PartitionReader {
        PartitionReader {
            rows: self.0.shared.log.snapshot(),
        }
    }

    /// Returns rows that include everything that was acknowledged before this call. Works only on the leader.
    ///
    /// # Errors
    /// [`AskError`] if this node does not lead, has no quorum, or has stopped the partition.
    pub async fn read(&self) -> Result<PartitionReader, AskError> {
        self.0.check_leader()?;
        self.0.shared.log.read_barrier().await?;
        Ok(self.stale())
    }

    /// Returns the rows that this node has applied, if it believes that it leads. In contrast to [`read`](Self::read),
    /// it does not ask the other nodes.
    ///
    /// Use it only if this node has already applied everything that was committed before the request began, for example
    /// after a call of `read` for the same request. Later changes happen during the request, so the response may
    /// include them.
    ///
    /// # Errors
    /// [`AskError`] if this node does not lead, or has stopped the partition.
    pub fn read_on(&self) -> Result<PartitionReader, AskError> {
        self.0.check_leader()?;
        Ok(self.stale())
    }
}

/// Returns the error for a command that arrives when the node stops. Another node will lead the partition, and with this
/// error the gateways of all nodes wait for it.
fn stopped() -> AskError {
    AskError::NotLeader { leader: None }
}

fn room_units(bytes: usize) -> Option<u32> {
    (bytes > SMALL_BYTES).then(|| {
        let units = bytes.min(MAILBOX_BYTES_MAX) / ROOM_UNIT_BYTES;
        u32::try_from(units).expect("64 MiB in units of 1 KiB fit 32 bits")
    })
}

/// The rows of a partition at one moment.
#[derive(Clone)]
pub struct PartitionReader {
    rows: SharedRows,
}

impl Rows for PartitionReader {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError> {
        self.rows.scan(from, to, limit, reverse)
    }
}
