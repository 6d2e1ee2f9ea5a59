//! A log in memory, and an actor that uses it.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, OnceLock, RwLock,
        atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use tidemill_core::memory::MemoryRows;
use tidemill_replica::{Committed, ProposeError};
use tidemill_rows::{
    Batch, EncodedBatch, Epoch, Fence, Mutation,
    key::{self, Table},
};
use tidemill_types::Timestamp;
use tokio::{sync::Notify, time::Instant};

use super::{
    super::*,
    counters::{Add, Counters, PARTITION, State},
};

/// Waits until the condition is true.
pub(super) async fn settled(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await; // between two checks of the condition
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait)
        .await
        .expect("the condition becomes true in time");
}

#[derive(Default)]
struct Gate {
    /// Number of batches that may still be applied. `None` means no limit.
    open: Option<usize>,
    failures: VecDeque<ProposeError>,
}

/// A log in memory that rejects the same batches as the real fence.
pub(super) struct FakeLog {
    rows: RwLock<MemoryRows>,
    fence: Mutex<Fence>,
    leadership: watch::Sender<Leadership>,
    gate: Mutex<Gate>,
    epochs: Mutex<(bool, Option<ProposeError>)>,
    changed: Notify,
    proposed: AtomicUsize,
    barriers: AtomicUsize,
    index: AtomicU64,
    /// Number of the batch that may be applied next.
    turn: AtomicUsize,
    /// Another node begins an epoch as soon as it has committed the next batch.
    has_successor: AtomicBool,
    pub(super) clock_may_be_behind: AtomicBool,
    pub(super) awaits_space_check: AtomicBool,
    pub(super) is_near_reserve: AtomicBool,
    /// The reasons for which the actor has stopped the partition.
    pub(super) retired: Mutex<Vec<String>>,
}

struct LogRows(Arc<FakeLog>);

impl Rows for LogRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        self.0.rows.read().expect("not poisoned").get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError> {
        self.0
            .rows
            .read()
            .expect("not poisoned")
            .scan(from, to, limit, reverse)
    }
}

impl FakeLog {
    pub(super) fn lead(&self, is_self: bool, leader: Option<NodeId>) {
        self.leadership.send_modify(|l| {
            *l = Leadership {
                leader,
                is_self,
                term: l.term + 1,
            };
        });
    }

    /// Begins an epoch on another node without notifying this one.
    pub(super) fn usurp(&self) {
        let mut fence = self.fence.lock().expect("not poisoned");
        let epoch = Epoch {
            term: self.leadership.borrow().term + 1,
            index: self.index.fetch_add(1, SeqCst),
        };
        *fence = fence.begin(epoch);
        write_fence(&mut self.rows.write().expect("not poisoned"), *fence);
    }

    /// Lets another node commit the batches that are held, and then lead, without notifying this one.
    pub(super) fn release_to_successor(&self) {
        self.has_successor.store(true, SeqCst);
        self.release_all();
    }

    /// Writes rows, as an earlier leader could have done.
    pub(super) fn write(&self, mutations: &[Mutation]) {
        self.rows.write().expect("not poisoned").apply(mutations);
    }

    pub(super) fn hold(&self) {
        self.gate.lock().expect("not poisoned").open = Some(0);
    }

    pub(super) fn release(&self, n: usize) {
        *self
            .gate
            .lock()
            .expect("not poisoned")
            .open
            .as_mut()
            .expect("held") += n;
        self.changed.notify_waiters();
    }

    pub(super) fn release_all(&self) {
        self.gate.lock().expect("not poisoned").open = None;
        self.changed.notify_waiters();
    }

    pub(super) fn fail(&self, error: ProposeError) {
        self.gate
            .lock()
            .expect("not poisoned")
            .failures
            .push_back(error);
        self.changed.notify_waiters();
    }

    pub(super) fn hold_epochs(&self) {
        self.epochs.lock().expect("not poisoned").0 = true;
    }

    pub(super) fn release_epochs(&self) {
        self.epochs.lock().expect("not poisoned").0 = false;
        self.changed.notify_waiters();
    }

    pub(super) fn reject_epochs(&self, error: Option<ProposeError>) {
        self.epochs.lock().expect("not poisoned").1 = error;
    }

    pub(super) fn proposed(&self) -> usize {
        self.proposed.load(SeqCst)
    }

    /// Returns the time of the last batch.
    pub(super) fn time(&self) -> Timestamp {
        self.fence.lock().expect("not poisoned").time
    }

    pub(super) fn barriers(&self) -> usize {
        self.barriers.load(SeqCst)
    }

    pub(super) async fn proposals(&self, n: usize) {
        settled(|| self.proposed() >= n).await;
    }

    /// Waits for the turn of this batch. Returns an error if the batch must fail.
    async fn pass(&self, number: usize) -> Result<(), ProposeError> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.turn.load(SeqCst) == number {
                let mut gate = self.gate.lock().expect("not poisoned");
                let open = match &mut gate.open {
                    None => true,
                    Some(0) => false,
                    Some(n) => {
                        *n -= 1;
                        true
                    }
                };
                let outcome = if open {
                    Some(Ok(()))
                } else {
                    gate.failures.pop_front().map(Err)
                };
                if let Some(outcome) = outcome {
                    return outcome;
                }
            }
            changed.await;
        }
    }

    fn apply(&self, bytes: Bytes) -> Result<Committed, ProposeError> {
        let batch = Batch::decode(bytes).expect("a valid batch");
        let mut fence = self.fence.lock().expect("not poisoned");
        *fence = fence
            .admit(batch.epoch, batch.seq, batch.time)
            .map_err(ProposeError::Fenced)?;
        let mut rows = self.rows.write().expect("not poisoned");
        rows.apply(&batch.mutations);
        write_fence(&mut rows, *fence);
        Ok(Committed {
            index: self.index.fetch_add(1, SeqCst),
        })
    }
}

fn write_fence(rows: &mut MemoryRows, fence: Fence) {
    let key = key::start(PARTITION, Table::Fence).freeze();
    rows.apply(&[Mutation::Put {
        key,
        value: fence.encode(),
    }]);
}

/// Lets the next batch continue when this one is finished or dropped.
struct Turn(Arc<FakeLog>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.turn.fetch_add(1, SeqCst);
        self.0.changed.notify_waiters();
    }
}

/// The log as the actor sees it.
struct Handle(Arc<FakeLog>);

impl PartitionLog for Handle {
    fn id(&self) -> PartitionId {
        PARTITION
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    fn start_epoch(&self) -> BoxFuture<'static, Result<Epoch, ProposeError>> {
        let log = Arc::clone(&self.0);
        Box::pin(async move {
            loop {
                let changed = log.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                {
                    let epochs = log.epochs.lock().expect("not poisoned");
                    if let Some(error) = &epochs.1 {
                        return Err(error.clone());
                    }
                    if !epochs.0 {
                        break;
                    }
                }
                changed.await;
            }
            let mut fence = log.fence.lock().expect("not poisoned");
            // If another node has led in a later term without notifying this one, continue with that term.
            let term = log.leadership.borrow().term.max(fence.epoch.term);
            let epoch = Epoch {
                term,
                index: log.index.fetch_add(1, SeqCst),
            };
            *fence = fence.begin(epoch);
            write_fence(&mut log.rows.write().expect("not poisoned"), *fence);
            Ok(epoch)
        })
    }

    fn propose(&self, batch: EncodedBatch) -> BoxFuture<'static, Result<Committed, ProposeError>> {
        let log = Arc::clone(&self.0);
        let number = log.proposed.fetch_add(1, SeqCst);
        let turn = Turn(Arc::clone(&log));
        Box::pin(async move {
            let passed = log.pass(number).await;
            let outcome = passed.and_then(|()| log.apply(batch.into_bytes()));
            if log.has_successor.swap(false, SeqCst) {
                log.usurp();
            }
            drop(turn);
            outcome
        })
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<(), ReadError>> {
        self.0.barriers.fetch_add(1, SeqCst);
        Box::pin(std::future::ready(Ok(())))
    }

    fn awaits_space_check(&self) -> bool {
        self.0.awaits_space_check.load(SeqCst)
    }

    fn is_near_reserve(&self) -> bool {
        self.0.is_near_reserve.load(SeqCst)
    }

    fn clock_may_be_behind(&self) -> bool {
        self.0.clock_may_be_behind.load(SeqCst)
    }

    fn applied(&self) -> u64 {
        self.0.index.load(SeqCst)
    }

    fn rows(&self) -> SharedRows {
        Arc::new(LogRows(Arc::clone(&self.0)))
    }

    fn snapshot(&self) -> SharedRows {
        let rows = self.0.rows.read().expect("not poisoned").clone();
        Arc::new(rows)
    }

    fn fault(&self) -> Option<String> {
        None
    }

    fn retire(&self, reason: &str) {
        let mut retired = self.0.retired.lock().expect("not poisoned");
        retired.push(reason.to_owned());
    }
}

#[derive(Default)]
struct Sink {
    effects: Mutex<Vec<String>>,
    began: AtomicUsize,
    ended: AtomicUsize,
}

impl EffectSink<String> for Sink {
    fn deliver(&self, effects: Vec<String>) {
        self.effects.lock().expect("not poisoned").extend(effects);
    }

    fn epoch_ended(&self) {
        self.ended.fetch_add(1, SeqCst);
    }

    fn epoch_began(&self) {
        self.began.fetch_add(1, SeqCst);
    }
}

/// An actor with everything that it needs.
pub(super) struct Fixture {
    pub(super) handle: PartitionHandle<Counters>,
    pub(super) log: Arc<FakeLog>,
    pub(super) state: Arc<State>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) disk: Arc<DiskSpace>,
    pub(super) stop: CancellationToken,
    pub(super) task: Option<JoinHandle<()>>,
    sink: Arc<Sink>,
    time: Arc<AtomicI64>,
    clock_runs_since: Arc<OnceLock<Instant>>,
}

impl Fixture {
    pub(super) fn leader() -> Self {
        Self::new(Leadership {
            leader: Some(NodeId(1)),
            is_self: true,
            term: 1,
        })
    }

    pub(super) fn follower(leader: u64) -> Self {
        Self::new(Leadership {
            leader: Some(NodeId(leader)),
            is_self: false,
            term: 1,
        })
    }

    fn new(leadership: Leadership) -> Self {
        let log = Arc::new(FakeLog {
            rows: RwLock::default(),
            fence: Mutex::default(),
            leadership: watch::Sender::new(leadership),
            gate: Mutex::default(),
            epochs: Mutex::default(),
            changed: Notify::new(),
            proposed: AtomicUsize::new(0),
            barriers: AtomicUsize::new(0),
            clock_may_be_behind: AtomicBool::new(false),
            awaits_space_check: AtomicBool::new(false),
            is_near_reserve: AtomicBool::new(false),
            has_successor: AtomicBool::new(false),
            index: AtomicU64::new(1),
            turn: AtomicUsize::new(0),
            retired: Mutex::default(),
        });
        let (state, sink) = (Arc::new(State::default()), Arc::new(Sink::default()));
        let metrics = Arc::new(Metrics::new());
        let disk = Arc::<DiskSpace>::default();
        let stop = CancellationToken::new();
        let time = Arc::new(AtomicI64::new(1_000_000));
        let clock_runs_since = Arc::<OnceLock<Instant>>::default();
        let (base, since) = (Arc::clone(&time), Arc::clone(&clock_runs_since));
        let clock = move || {
            let passed = since.get().map_or(Duration::ZERO, Instant::elapsed);
            Timestamp(base.load(SeqCst) + passed.as_micros() as i64)
        };
        let options = ActorOptions {
            config: Arc::clone(&state),
            sink: Arc::clone(&sink) as Arc<dyn EffectSink<String>>,
            metrics: Arc::clone(&metrics),
            clock: Arc::new(clock),
            disk: Arc::clone(&disk),
            stop: stop.clone(),
        };
        let (handle, task) = spawn(
            Arc::new(Handle(Arc::clone(&log))),
            options,
            &tokio::runtime::Handle::current(),
        );
        Self {
            handle,
            log,
            state,
            metrics,
            disk,
            stop,
            task: Some(task),
            sink,
            time,
            clock_runs_since,
        }
    }

    pub(super) fn ask(&self, name: &str) -> JoinHandle<Result<u64, AskError>> {
        let (handle, command) = (self.handle.clone(), Add::one(name));
        tokio::spawn(async move { handle.ask(command).await })
    }

    pub(super) fn decided(&self) -> usize {
        self.state.decided.load(SeqCst)
    }

    pub(super) fn effects(&self) -> Vec<String> {
        self.sink.effects.lock().expect("not poisoned").clone()
    }

    pub(super) fn epochs_began(&self) -> usize {
        self.sink.began.load(SeqCst)
    }

    pub(super) fn epochs_ended(&self) -> usize {
        self.sink.ended.load(SeqCst)
    }

    /// Lets the node's time run with Tokio's clock from now on. Until then, it stands still.
    pub(super) fn run_clock(&self) {
        self.clock_runs_since.get_or_init(Instant::now);
    }

    pub(super) fn advance(&self, by: Duration) {
        self.time.fetch_add(by.as_micros() as i64, SeqCst);
    }

    pub(super) fn set_back(&self, by: Duration) {
        self.time.fetch_sub(by.as_micros() as i64, SeqCst);
    }
}
