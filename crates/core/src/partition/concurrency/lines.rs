//! The executions of flows with `concurrency` that have not ended, by key. A new leader reads them from their rows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_rows::{Hash, table::TurnRow};
use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp, sharing::Tier};

use crate::{Owner, TenantTurns, partition::backlog::TierBacklogs};

/// A flow and the hash of a key.
pub(super) type LineId = (FlowId, Hash);

/// A line pauses for this time after the last cancellation by a caller, and at most for the second one.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 10_000;

/// All lines of a partition.
#[derive(Debug, Default)]
pub(in crate::partition) struct Lines {
    lines: BTreeMap<LineId, Line>,
    /// Lines that may have a [`Move`]. Tenants and their flows take turns.
    due: TenantTurns<LineId>,
    /// The lines that pause, by the end of their pause.
    pauses: BTreeSet<(Timestamp, LineId)>,
    len: usize,
    len_by_flow: BTreeMap<FlowId, usize>,
    /// Lines do not know their environments, so all are under production here.
    pub by_tier: TierBacklogs,
}

/// The executions with the same key, in the order of their numbers. Never empty.
#[derive(Debug, Default)]
struct Line {
    tenant: TenantId,
    places: VecDeque<Place>,
    /// The first executions have their turn. This is their number.
    running: usize,
    /// Number of waiting executions, from the first one on, that are known to have a version that lets no successor cancel
    /// them. The rows of turns do not say this, so a new leader finds it out again.
    spared: usize,
    /// The newest waiting execution that cancels earlier ones.
    successor: Option<Place>,
    /// Whether the line is in [`Lines::due`].
    is_due: bool,
    /// The beginning and the end of a pause, in which the line makes no move.
    pause: Option<(Timestamp, Timestamp)>,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    id: ExecutionId,
    number: u64,
    max: u32,
    cancels_running: bool,
    /// Whether a successor has cancelled the execution. A large one ends some batches later.
    is_cancelled: bool,
    /// Whether the execution runs, and is known to have a version that lets no successor cancel it.
    is_spared: bool,
}

/// The next thing to do for a line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    pub line: LineId,
    pub id: ExecutionId,
    pub number: u64,
    /// The execution that cancels this one. `None` if the turn of this one begins.
    pub successor: Option<ExecutionId>,
}

impl Line {
    fn position(&self, number: u64) -> Option<usize> {
        let found = self
            .places
            .binary_search_by_key(&number, |place| place.number);
        found.ok()
    }

    /// Returns the next execution to begin, or to cancel for the sake of the second one.
    fn next(&self) -> Option<(&Place, Option<ExecutionId>)> {
        let first = self
            .places
            .get(self.running)
            .filter(|_| self.pause.is_none())?;
        let Some(excess) = self.running.checked_sub(first.max as usize) else {
            return Some((first, None));
        };
        let successor = self.successor?;
        let waiting = self.places.get(self.running + self.spared)?;
        let cancelled = if successor.number != waiting.number {
            Some(waiting).filter(|waiting| !waiting.is_cancelled)
        } else if successor.cancels_running && self.spared == 0 {
            // Behind a spared execution, the successor would not get the place that becomes free.
            let mut oldest = self
                .places
                .range(..=excess.min(self.running.checked_sub(1)?));
            oldest.find(|place| !place.is_cancelled && !place.is_spared)
        } else {
            None
        };
        Some((cancelled?, Some(successor.id)))
    }
}

impl Lines {
    /// Returns the number of executions in all lines.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of executions in the lines of a flow.
    pub fn len_of(&self, flow: FlowId) -> usize {
        self.len_by_flow.get(&flow).copied().unwrap_or(0)
    }

    /// Returns true if an execution may have to begin or to be cancelled.
    pub fn has_due(&self) -> bool {
        self.due.tenants() > 0
    }

    /// Pauses a line, because a caller cancels one of its executions. The cancellations of the caller's other items follow
    /// one by one. Without the pause, each of them would get its turn, and run its first step.
    pub fn pause(&mut self, flow: FlowId, turn: &TurnRow, now: Timestamp) {
        let id = (flow, turn.key);
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        let since = match line.pause {
            Some((since, until)) => {
                self.pauses.remove(&(until, id));
                since
            }
            None if turn.waits || line.places.len() == line.running => return,
            None => now,
        };
        let until = now
            .plus_millis(PAUSE_MS)
            .min(since.plus_millis(PAUSE_MS_MAX));
        line.pause = Some((since, until));
        self.pauses.insert((until, id));
    }

    /// Returns when the next pause ends.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.pauses.first().map(|(until, _)| *until)
    }

    pub(super) fn end_pauses(&mut self, now: Timestamp) {
        while let Some((_, id)) = self
            .pauses
            .first()
            .copied()
            .filter(|(until, _)| *until <= now)
        {
            self.pauses.pop_first();
            if let Some(line) = self.lines.get_mut(&id) {
                line.pause.take_if(|(_, until)| *until <= now);
            }
            self.wake(id);
        }
    }

    /// Returns how many executions of a line have their turn, how many wait, and the number for the next one.
    pub(super) fn state(&self, id: LineId) -> (usize, usize, u64) {
        self.lines.get(&id).map_or((0, 0, 0), |line| {
            let next = line.places.back().map_or(0, |last| last.number + 1);
            (line.running, line.places.len() - line.running, next)
        })
    }

    /// Adds an execution to the end of its line.
    pub(super) fn push(&mut self, flow: FlowId, id: ExecutionId, turn: &TurnRow) {
        let line = self.lines.entry((flow, turn.key)).or_insert_with(|| Line {
            tenant: turn.tenant,
            // Most keys never have a second execution.
            places: VecDeque::with_capacity(1),
            ..Line::default()
        });
        let place = Place {
            id,
            number: turn.number,
            max: turn.max,
            cancels_running: turn.cancels_running,
            is_cancelled: false,
            is_spared: false,
        };
        line.places.push_back(place);
        if !turn.waits {
            line.running = line.places.len();
        } else if turn.cancels_waiting {
            line.successor = Some(place);
        }
        let of_flow = self.len_by_flow.entry(flow).or_default();
        self.by_tier
            .add(Tier::production(line.tenant), *of_flow == 0);
        *of_flow += 1;
        self.len += 1;
        self.wake((flow, turn.key));
    }

    /// Removes an execution from its line.
    pub(super) fn remove(&mut self, id: LineId, number: u64) {
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        let Some(at) = line.position(number) else {
            return;
        };
        line.places.remove(at);
        line.spared -= usize::from((line.running..line.running + line.spared).contains(&at));
        line.running -= usize::from(at < line.running);
        line.successor.take_if(|place| place.number == number);
        let (flow, _) = id;
        let of_flow = self.len_by_flow.entry(flow).or_default();
        *of_flow -= 1;
        self.len -= 1;
        self.by_tier
            .remove(Tier::production(line.tenant), *of_flow == 0);
        if *of_flow == 0 {
            self.len_by_flow.remove(&flow);
        }
        if line.places.is_empty() {
            self.lines.remove(&id);
        }
        self.wake(id);
    }

    /// Returns the next move of the line whose turn it is. The line rests until it changes, or until [`note`](Self::note).
    pub(super) fn pop_move(&mut self) -> Option<Move> {
        loop {
            let id = self.due.pop()?;
            let Some(line) = self.lines.get_mut(&id) else {
                continue;
            };
            line.is_due = false;
            if let Some((place, successor)) = line.next() {
                return Some(Move {
                    line: id,
                    id: place.id,
                    number: place.number,
                    successor,
                });
            }
        }
    }

    /// Notes a move that the caller is about to make.
    pub(super) fn note(&mut self, made: Move) {
        let Some(line) = self.lines.get_mut(&made.line) else {
            return;
        };
        if made.successor.is_none() {
            line.running += 1;
            line.spared = line.spared.saturating_sub(1);
            line.successor.take_if(|place| place.number == made.number);
        } else if let Some(at) = line.position(made.number) {
            line.places[at].is_cancelled = true;
        }
        self.wake(made.line);
    }

    /// Notes that the caller does not make a move, because the successor must not cancel this execution.
    pub(super) fn spare(&mut self, refused: Move) {
        let Some(line) = self.lines.get_mut(&refused.line) else {
            return;
        };
        match line.position(refused.number) {
            Some(at) if at < line.running => line.places[at].is_spared = true,
            Some(at) => line.spared = at + 1 - line.running,
            None => {}
        }
        self.wake(refused.line);
    }

    fn wake(&mut self, id: LineId) {
        if let Some(line) = self.lines.get_mut(&id)
            && !line.is_due
            && line.next().is_some()
        {
            line.is_due = true;
            let (tenant, flow) = (line.tenant, id.0);
            self.due.push(Owner { tenant, flow }, id);
        }
    }
}
