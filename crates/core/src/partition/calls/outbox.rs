//! Decides when the rows of calls are sent. This is only in memory: a new leader sends all of them again.
//!
//! Each receiving partition has a window of unanswered messages, so one that has no leader delays no other, and a million
//! waiting steps do not flood a new leader. Tenants and their flows take turns within a window.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_rows::table::CallId;
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, StepId, Timestamp,
    limits::{CALLS_UNANSWERED_BYTES_MAX, CALLS_UNANSWERED_MAX},
};

use crate::{Owner, TenantTurns};

/// A message without an answer after this time counts as lost.
const ANSWER_MS: u64 = 1_000;
/// The pause before a message is sent again. It doubles each time, up to the maximum.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 5_000;

/// A row that is sent until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Call(CallId),
    /// The result of this called execution.
    Result(ExecutionId),
}

impl Item {
    /// Returns the execution in this partition that the row belongs to.
    pub const fn execution(self) -> ExecutionId {
        self.step().execution
    }

    pub const fn step(self) -> StepId {
        match self {
            Self::Call(call) => call.step_id(),
            Self::Result(execution) => StepId { execution, step: 0 },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It waits for room in the window.
    Ready,
    /// It is in the window until it is answered, or until this time.
    Sent { until: Timestamp, bytes: usize },
    /// It becomes ready at this time.
    Paused { until: Timestamp },
}

/// Whose turns the messages of a row use, and where they go.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub owner: Owner,
    pub to: PartitionId,
    /// The depth of the called execution; 0 for results.
    pub depth: u32,
}

#[derive(Debug)]
struct Entry {
    route: Route,
    state: State,
    pauses: u32,
    /// How often the called flow was not active.
    refusals: u32,
    /// Whether it is paused only because an earlier item of its list has not started.
    is_behind: bool,
}

/// The messages for one partition.
#[derive(Debug, Default)]
struct Window {
    /// Some of these may have been answered since they were added.
    ready: TenantTurns<Item>,
    sent: usize,
    bytes: usize,
}

impl Window {
    fn can_send(&self) -> bool {
        !self.ready.is_empty()
            && self.sent < CALLS_UNANSWERED_MAX
            && self.bytes < CALLS_UNANSWERED_BYTES_MAX
    }
}

/// The rows that must be sent.
#[derive(Debug, Default)]
pub(in crate::partition) struct Outbox {
    entries: BTreeMap<Item, Entry>,
    windows: BTreeMap<PartitionId, Window>,
    /// The entries that are sent or paused, by their time.
    timed: BTreeSet<(Timestamp, Item)>,
    /// Number of entries by flow and depth.
    of_flow: BTreeMap<(FlowId, u32), usize>,
    /// The partition that has got the last message.
    last: Option<PartitionId>,
    /// Ranges of keys whose rows must be added.
    pub(super) unread: VecDeque<(Vec<u8>, Vec<u8>)>,
    /// Whether a new leader has not yet read all calls of its predecessor.
    pub(super) lacks_calls: bool,
}

impl Outbox {
    /// Returns when there is something to do.
    pub fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        if !self.unread.is_empty() || self.windows.values().any(Window::can_send) {
            return Some(now);
        }
        self.timed.first().map(|(at, _)| *at)
    }

    /// Returns the number of unanswered rows of a flow.
    pub fn len_of(&self, flow: FlowId) -> usize {
        let counts = self.of_flow.range((flow, 0)..=(flow, u32::MAX));
        counts.map(|(_, count)| count).sum()
    }

    /// Returns whether a flow has an unanswered call that is deeper than this.
    pub(super) fn has_deeper(&self, flow: FlowId, depth: u32) -> bool {
        let deepest = self.of_flow.range((flow, 0)..=(flow, u32::MAX)).next_back();
        deepest.is_some_and(|((_, deepest), _)| *deepest > depth)
    }

    /// Lets a row be sent as soon as possible, because it is new or says something else now.
    pub(super) fn add(&mut self, item: Item, route: Route) {
        self.forget(item);
        let entry = Entry {
            route,
            state: State::Ready,
            pauses: 0,
            refusals: 0,
            is_behind: false,
        };
        self.entries.insert(item, entry);
        *self
            .of_flow
            .entry((route.owner.flow, route.depth))
            .or_default() += 1;
        self.set(item, State::Ready);
    }

    /// Stops sending a row. The starts that have waited behind it are sent again at once, in the order of their list.
    pub(super) fn remove(&mut self, item: Item) {
        self.forget(item);
        let Item::Call(call) = item else {
            return;
        };
        let last = Item::Call(CallId {
            item: u32::MAX,
            ..call
        });
        let later = self.entries.range(item..=last);
        let behind = later.take_while(|(_, entry)| entry.is_behind);
        let behind: Vec<Item> = behind.map(|(next, _)| *next).collect();
        for next in behind {
            self.set(next, State::Ready);
        }
    }

    /// Returns the nearest earlier item of the same list whose start may not have arrived.
    pub(super) fn item_before(&self, call: CallId) -> Option<u32> {
        if self.lacks_calls {
            return call.item.checked_sub(1);
        }
        let first = Item::Call(CallId { item: 0, ..call });
        match self.entries.range(first..Item::Call(call)).next_back()? {
            (Item::Call(earlier), _) => Some(earlier.item),
            (Item::Result(_), _) => None,
        }
    }

    /// Lets a start wait until the item before it is answered. The pause still ends by itself, because the called flow may
    /// have accepted that item, or may have been stopped.
    pub(super) fn wait_behind(&mut self, call: CallId, now: Timestamp) {
        let item = Item::Call(call);
        let state = self.entries.get(&item).map(|entry| entry.state);
        // A repeated answer must not shorten another pause.
        if !matches!(state, Some(State::Sent { .. })) {
            return;
        }
        if self.item_before(call).is_none() {
            self.set(item, State::Ready);
            return;
        }
        self.pause(item, now);
        if let Some(entry) = self.entries.get_mut(&item) {
            entry.is_behind = true;
        }
    }

    fn forget(&mut self, item: Item) {
        self.leave_state(item);
        if let Some(entry) = self.entries.remove(&item)
            && let Some(count) = self
                .of_flow
                .get_mut(&(entry.route.owner.flow, entry.route.depth))
        {
            *count -= 1;
            if *count == 0 {
                self.of_flow
                    .remove(&(entry.route.owner.flow, entry.route.depth));
            }
        }
    }

    /// Returns the next row to send, and counts it as sent. The partitions take turns.
    pub(super) fn pop(&mut self, now: Timestamp) -> Option<Item> {
        loop {
            let open = self.windows.iter().filter(|(_, window)| window.can_send());
            let open = open.map(|(to, _)| *to);
            let to = open.min_by_key(|to| (Some(*to) <= self.last, *to))?;
            self.last = Some(to);
            let item = self.windows.get_mut(&to)?.ready.pop()?;
            let entry = self.entries.get(&item);
            if entry.is_some_and(|entry| entry.state == State::Ready && entry.route.to == to) {
                let until = now.plus_millis(ANSWER_MS);
                self.set(item, State::Sent { until, bytes: 0 });
                return Some(item);
            }
        }
    }

    /// Notes the size of the message for a row that [`pop`](Self::pop) has returned.
    pub(super) fn note_size(&mut self, item: Item, bytes: usize) {
        if let Some(State::Sent { until, .. }) = self.entries.get(&item).map(|entry| entry.state) {
            self.set(item, State::Sent { until, bytes });
        }
    }

    /// Sends a row again after a pause that grows.
    pub(super) fn pause(&mut self, item: Item, now: Timestamp) {
        let Some(entry) = self.entries.get_mut(&item) else {
            return;
        };
        let ms = (PAUSE_MS_MIN << entry.pauses.min(16)).min(PAUSE_MS_MAX);
        entry.pauses = entry.pauses.saturating_add(1);
        self.pause_until(item, now.plus_millis(ms));
    }

    pub(super) fn pause_until(&mut self, item: Item, until: Timestamp) {
        self.set(item, State::Paused { until });
    }

    /// Counts that the called flow was not active, and returns how often that has happened. Returns `None` if no answer is
    /// expected, so that repeated answers do not use up the attempts.
    pub(super) fn count_refusal(&mut self, item: Item) -> Option<u32> {
        let entry = self.entries.get_mut(&item)?;
        matches!(entry.state, State::Sent { .. }).then(|| {
            entry.refusals += 1;
            entry.refusals
        })
    }

    /// Ends the waits that are over.
    pub(super) fn wake(&mut self, now: Timestamp) {
        while let Some((_, item)) = self.timed.first().copied().filter(|(at, _)| *at <= now) {
            match self.entries[&item].state {
                State::Sent { .. } => self.pause(item, now),
                State::Paused { .. } | State::Ready => self.set(item, State::Ready),
            }
        }
    }

    fn set(&mut self, item: Item, state: State) {
        self.leave_state(item);
        let Some(entry) = self.entries.get_mut(&item) else {
            return;
        };
        entry.state = state;
        entry.is_behind = false;
        let window = self.windows.entry(entry.route.to).or_default();
        match state {
            State::Ready => window.ready.push(entry.route.owner, item),
            State::Sent { until, bytes } => {
                window.sent += 1;
                window.bytes += bytes;
                self.timed.insert((until, item));
            }
            State::Paused { until } => {
                self.timed.insert((until, item));
            }
        }
    }

    fn leave_state(&mut self, item: Item) {
        let Some(entry) = self.entries.get(&item) else {
            return;
        };
        if let State::Sent { until, .. } | State::Paused { until } = entry.state {
            self.timed.remove(&(until, item));
        }
        if let (State::Sent { bytes, .. }, Some(window)) =
            (entry.state, self.windows.get_mut(&entry.route.to))
        {
            window.sent -= 1;
            window.bytes -= bytes;
        }
    }
}
