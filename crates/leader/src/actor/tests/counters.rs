//! A decider that counts, and fails on request.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use tidemill_core::{
    Culprit, Damage, DecideError, Owner,
    command::Restarted,
    partition::{Forecast, Subject},
};
use tidemill_rows::{
    BatchWriter, Change, EncodedBatch, Epoch,
    journal::JournalHead,
    key::{self, Table},
};
use tidemill_types::{FlowId, TenantId, Timestamp};

use super::super::*;

pub(super) const PARTITION: PartitionId = PartitionId(1);

/// Adds one to the counter with this name. Some names cause an error or set a timer.
#[derive(Clone, Debug)]
pub(super) enum Add {
    One { name: String, progress: bool },
    Restarted(Restarted),
    ClockJumped(u64),
}

impl Add {
    pub(super) fn one(name: &str) -> Self {
        Self::One {
            name: name.into(),
            progress: false,
        }
    }

    pub(super) fn progress(name: &str) -> Self {
        Self::One {
            name: name.into(),
            progress: true,
        }
    }
}

/// The state that a test shares with the decider.
#[derive(Default)]
pub(super) struct State {
    pub(super) decided: AtomicUsize,
    /// The names of the decided commands, in order.
    pub(super) order: Mutex<Vec<String>>,
    pub(super) ticks: AtomicUsize,
    pub(super) tick_panics: AtomicBool,
    /// Every tick fails on the first of these executions or flows that the decider does not leave alone.
    pub(super) culprits: Mutex<Vec<Culprit>>,
    /// The failure is damaged rows and not a panic.
    pub(super) culprit_is_damaged: AtomicBool,
    /// The size in bytes that the decider reports for each row.
    pub(super) row_bytes: AtomicUsize,
    /// Runs while the decider recovers. If it returns true, the decider reports damaged rows.
    pub(super) recovering: Mutex<Option<Recovering>>,
}

pub(super) type Recovering = Box<dyn FnOnce() -> bool + Send>;

pub(super) struct Counters {
    state: Arc<State>,
    time: Timestamp,
    due: Option<Timestamp>,
    /// Rows in batches that are not applied yet: the number of the batch and the value.
    in_flight: BTreeMap<Key, (u64, u64)>,
    pending: BTreeMap<Key, u64>,
    effects: Vec<String>,
    left_alone: Vec<Culprit>,
}

fn counter_key(name: &str) -> Key {
    let mut key = key::start(PARTITION, Table::NodeState);
    key.put_slice(name.as_bytes());
    key.freeze()
}

impl Counters {
    fn culprit(&self) -> Option<Culprit> {
        let all = self.state.culprits.lock().expect("not poisoned");
        all.iter()
            .copied()
            .find(|one| !self.left_alone.contains(one))
    }
}

impl Decider for Counters {
    type Config = Arc<State>;
    type Command = Add;
    type Reply = u64;
    type Effect = String;

    fn recover(
        state: Arc<State>,
        _: PartitionId,
        time: Timestamp,
        _: &dyn Rows,
    ) -> Result<Self, Damage> {
        let recovering = state.recovering.lock().expect("not poisoned").take();
        if recovering.is_some_and(|recovering| recovering()) {
            return Err(Damage::Missing("a row".into()));
        }
        Ok(Self {
            state,
            time,
            due: None,
            in_flight: BTreeMap::new(),
            pending: BTreeMap::new(),
            effects: Vec::new(),
            left_alone: Vec::new(),
        })
    }

    fn handle(
        &mut self,
        command: Add,
        now: Timestamp,
        rows: &dyn Rows,
    ) -> Result<u64, DecideError> {
        self.time = self.time.max(now);
        self.state.decided.fetch_add(1, SeqCst);
        let name = match command {
            Add::Restarted(panic) => {
                let text = format!("restarted {} {}", panic.command, panic.quarantine);
                self.effects.push(text);
                return Ok(0);
            }
            Add::ClockJumped(by_ms) => {
                self.effects.push(format!("jumped {by_ms}"));
                return Ok(0);
            }
            Add::One { name, .. } => name,
        };
        let mut order = self.state.order.lock().expect("not poisoned");
        order.push(name.clone());
        drop(order);
        match name.as_str() {
            name if name.starts_with("panic") => panic!("on purpose"),
            "reject" => return Err(Rejection::invalid("name", "reject").into()),
            "damage" => return Err(Damage::Missing("a row".into()).into()),
            "due" => self.due = Some(self.time),
            "later" => self.due = Some(self.time.plus_millis(60_000)),
            _ => {}
        }
        let key = counter_key(&name);
        let before = match (self.pending.get(&key), self.in_flight.get(&key)) {
            (Some(value), _) | (None, Some((_, value))) => *value,
            (None, None) => match rows.get(&key)? {
                Some(value) => u64::from_be_bytes(value.as_ref().try_into().expect("8 bytes")),
                None => 0,
            },
        };
        self.pending.insert(key, before + 1);
        self.effects.push(format!("{name}={}", before + 1));
        Ok(before + 1)
    }

    fn new_work(command: &Add) -> Option<Owner> {
        match command {
            Add::One {
                progress: false,
                name,
            } => {
                // The first letter names the flow. A digit behind it is the tenant.
                let tenant = name.get(1..2).and_then(|digit| digit.parse().ok());
                Some(Owner {
                    tenant: TenantId(tenant.unwrap_or_default()),
                    flow: FlowId::new(0, PARTITION, u64::from(name.as_bytes()[0])),
                })
            }
            _ => None,
        }
    }

    fn clock_jumped(by_ms: u64) -> Option<Add> {
        Some(Add::ClockJumped(by_ms))
    }

    fn culprit(&self, _: &dyn Rows) -> Option<Culprit> {
        Counters::culprit(self)
    }

    fn owner_of_culprit(&self, _: Culprit, _: &dyn Rows) -> Option<Owner> {
        Self::new_work(&Add::one("culprit"))
    }

    fn leave_alone(&mut self, culprit: Culprit) {
        self.left_alone.push(culprit);
        self.due = Some(self.time);
    }

    fn tick(&mut self, now: Timestamp, _: &dyn Rows) -> Result<(), Damage> {
        assert!(!self.state.tick_panics.load(SeqCst), "on purpose");
        if self.culprit().is_some() {
            let is_damage = self.state.culprit_is_damaged.load(SeqCst);
            assert!(is_damage, "on purpose");
            return Err(Damage::Missing("a row".into()));
        }
        self.time = self.time.max(now);
        // A leader that records its time ticks too, although nothing is due.
        if self.due.take_if(|due| *due <= now).is_some() {
            self.state.ticks.fetch_add(1, SeqCst);
        }
        Ok(())
    }

    fn next_due(&self) -> Option<Timestamp> {
        // After a restart the timer is due again, as if the decider had recovered it from rows.
        if self.state.tick_panics.load(SeqCst) || self.culprit().is_some() {
            Some(self.time)
        } else {
            self.due
        }
    }

    fn has_batch(&self) -> bool {
        !self.pending.is_empty()
    }

    fn batch_len(&self) -> usize {
        self.pending.len()
    }

    fn batch_bytes(&self) -> usize {
        // The test chooses the size of a row, so that a batch can have any size.
        self.pending.len() * self.state.row_bytes.load(SeqCst)
    }

    fn take_batch(&mut self, epoch: Epoch, seq: u64) -> Result<EncodedBatch, Damage> {
        let mut writer = BatchWriter::new(epoch, seq, self.time, JournalHead::default(), 0, 0);
        for (key, value) in std::mem::take(&mut self.pending) {
            writer.push(Change::Put {
                key: &key,
                value: &value.to_be_bytes(),
            });
            self.in_flight.insert(key, (seq, value));
        }
        Ok(writer.finish())
    }

    fn take_effects(&mut self) -> Vec<String> {
        std::mem::take(&mut self.effects)
    }

    fn applied(&mut self, seq: u64) {
        self.in_flight.retain(|_, (written, _)| *written > seq);
    }

    fn now(&self) -> Timestamp {
        self.time
    }
}

impl Supervised for Counters {
    fn name(_: &Add) -> &'static str {
        "add"
    }

    fn identity(command: &Add) -> Add {
        command.clone()
    }

    /// Names that begin with `change` stand for changes of the catalog.
    fn need(command: &Add) -> Need {
        let room = Self::new_work(command);
        let is_change = matches!(command, Add::One { name, .. } if name.starts_with("change"));
        let ration = room.filter(|_| is_change).map(|owner| need::Ration {
            tenant: owner.tenant,
            kind: "change",
            account: "eve".into(),
            group: Some(need::Group::Others),
            counts_only_unchanged: false,
        });
        Need { room, ration }
    }

    fn weight(command: &Add) -> usize {
        // A name that ends in `MiB` stands for a payload of 1 MiB.
        match command {
            Add::One { name, .. } if name.ends_with("MiB") => 1 << 20,
            _ => 0,
        }
    }

    fn is_test(command: &Add, is_test_flow: impl FnOnce() -> bool) -> bool {
        // Only the flows with capital letters need a row.
        matches!(command, Add::One { name, .. } if name.starts_with(char::is_uppercase))
            && is_test_flow()
    }

    fn forecast(&self, subject: Subject, _: &dyn Rows) -> Option<Forecast> {
        assert!(!matches!(subject, Subject::Execution(_)), "on purpose");
        None
    }

    fn restarted(panic: Restarted) -> Option<Add> {
        Some(Add::Restarted(panic))
    }

    fn set_time_back(_: Timestamp) -> Option<Add> {
        Some(Add::progress("back"))
    }

    fn observe(
        _: PartitionId,
        _: &mut dyn Iterator<Item = &u64>,
        _: &[String],
        _: &mut Sequences,
        _: &Metrics,
    ) {
    }
}
