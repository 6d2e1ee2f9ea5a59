//! The life of an actor in simulated time: it begins an epoch, takes turns, and ends the epoch.

use tidemill_core::{
    Rejection,
    proposer::{Failure, Proposer, Turn},
};
use tidemill_rows::Epoch;
use tidemill_types::Timestamp;

use super::{
    actor::{Actor, Run, Simulated, State},
    env::{Answer, Env, Envelope, Event, Proposed},
    group::Group,
    leader_io::SimulatedIo,
    options::Planted,
    replica::Payload,
};
use crate::invariant::Violation;

/// Range of the timeout of a proposal.
const PROPOSAL_MS: (u64, u64) = (1_500, 6_000);
/// An actor checks its timers at least this often, because time may jump.
const TIMER_LOOK_MS: u64 = 1_000;
/// Pause before the next epoch after the log rejected a batch because of its size.
const TOO_LARGE_PAUSE_MS: u64 = 50;
/// After such a rejection, each batch has a single item for this time.
const OVERSIZED_MS: u64 = 10_000;

impl<D: Simulated> Group<D> {
    /// Delivers a command to the actor of a node.
    pub fn deliver(&mut self, env: &mut Env, node: usize, envelope: Envelope) {
        if !self.up[node] {
            return;
        }
        if !self.is_leading(node) {
            env.answer(envelope.origin, Answer::Unavailable);
            return;
        }
        let lane = envelope.command.lane();
        self.actors[node].mailbox.push(lane, envelope);
        // Any tenant may have the turn at any moment.
        self.actors[node].mailbox.pass_turn();
        let ms = env.random.between(0, 2);
        self.wake(env, node, ms);
    }

    fn wake(&mut self, env: &mut Env, node: usize, ms: u64) {
        let at = env.now_ms + ms;
        let actor = &mut self.actors[node];
        if actor.wake_ms.is_none_or(|wake| at < wake) {
            actor.wake_ms = Some(at);
            let group = self.number;
            env.after(ms, Event::Turn { group, node });
        }
    }

    /// Lets an actor check whether its node leads. The actor then begins or ends its epoch.
    pub fn check_leadership(&mut self, env: &mut Env, node: usize) {
        if !self.up[node] {
            return;
        }
        let is_leader = self.leader == Some(node);
        match &self.actors[node].state {
            State::Idle if is_leader => self.begin(env, node),
            State::Beginning { .. } | State::Leading(_) if !is_leader => {
                env.count("lost leaderships noticed");
                self.end(env, node, Answer::Unknown);
            }
            // The node lost and regained leadership between two checks, so its actor cannot notice it.
            State::Leading(run) if run.term != self.term => {
                env.count("lost leaderships not noticed");
            }
            _ => {}
        }
    }

    fn begin(&mut self, env: &mut Env, node: usize) {
        let ticket = env.ticket();
        let replica = &self.replicas[node];
        let early = if env.planted(Planted::RecoverTooEarly) {
            let time = replica.fence(self.partition).time;
            Actor::recover(&env.options, self.partition, time, &replica.rows).ok()
        } else {
            None
        };
        let (group, term) = (self.number, self.term);
        self.actors[node].state = State::Beginning {
            ticket,
            term,
            early: early.map(Box::new),
        };
        env.note("begin", &[group as u64, node as u64, ticket]);
        self.propose_entry(env, node, ticket, term, Payload::EpochStart);
    }

    pub fn propose_entry(
        &mut self,
        env: &mut Env,
        node: usize,
        ticket: u64,
        term: u64,
        payload: Payload,
    ) {
        let group = self.number;
        let ms = if env.fault(15) {
            env.count("proposals delayed");
            env.random.between(50, 4_000)
        } else {
            env.random.between(0, 2)
        };
        env.after(
            ms,
            Event::Append {
                group,
                node,
                ticket,
                term,
                payload,
            },
        );
        let (least, most) = PROPOSAL_MS;
        let ms = env.random.between(least, most);
        let result = Proposed::Unknown;
        env.after(
            ms,
            Event::ProposalEnded {
                group,
                node,
                ticket,
                result,
            },
        );
    }

    /// Ends the epoch and drops everything in memory. Commands that were proposed get the answer `proposed`. All others get
    /// `Unavailable`, because nothing happened.
    fn end(&mut self, env: &mut Env, node: usize, proposed: Answer) {
        let actor = &mut self.actors[node];
        while let Some(envelope) = actor.mailbox.pop() {
            env.answer(envelope.origin, Answer::Unavailable);
        }
        actor.without_commands = 0;
        let State::Leading(mut run) = std::mem::replace(&mut actor.state, State::Idle) else {
            return;
        };
        env.count("epochs ended");
        env.note("end", &[self.number as u64, node as u64]);
        for proposal in run.proposer.proposals() {
            actor.late.append(&mut proposal.mutations);
        }
        for (origin, is_proposed) in run.proposer.end() {
            let answer = match is_proposed {
                true => proposed.clone(),
                false => Answer::Unavailable,
            };
            env.answer(origin, answer);
        }
    }

    /// Ends the epoch although the node may still lead. If it does, a new epoch begins.
    fn restart_epoch(&mut self, env: &mut Env, node: usize) {
        self.end(env, node, Answer::Unknown);
        let group = self.number;
        let ms = env.random.between(0, 30);
        env.after(ms, Event::CheckLeadership { group, node });
    }

    /// Delivers the outcome of a proposal to the actor.
    pub fn proposal_ended(&mut self, env: &mut Env, node: usize, ticket: u64, result: Proposed) {
        if !self.up[node] {
            return;
        }
        match &mut self.actors[node].state {
            State::Beginning {
                ticket: own,
                term,
                early,
            } if *own == ticket => {
                let (term, early) = (*term, early.take());
                if let Proposed::Applied(epoch) = result {
                    self.lead(env, node, term, epoch, early);
                } else {
                    self.restart_epoch(env, node);
                }
            }
            State::Leading(run) => {
                let mut proposals = run.proposer.proposals();
                if let Some(proposal) = proposals.find(|proposal| proposal.ticket == ticket) {
                    proposal.outcome.get_or_insert(result);
                    drop(proposals);
                    self.settle(env, node);
                }
            }
            State::Idle | State::Beginning { .. } => {}
        }
    }

    fn lead(&mut self, env: &mut Env, node: usize, term: u64, epoch: Epoch, early: Option<Box<D>>) {
        let replica = &self.replicas[node];
        let time = if env.planted(Planted::TimeGoesBack) {
            env.clock(node)
        } else {
            replica.fence(self.partition).time
        };
        let recovered = match early {
            Some(early) => Ok(*early),
            None => Actor::recover(&env.options, self.partition, time, &replica.rows),
        };
        let mut decider = match recovered {
            Ok(decider) => decider,
            Err(failure) => return self.core_failed(env, node, epoch, &failure),
        };
        if env.planted(Planted::JoinWithoutDead) {
            decider.set_level(tidemill_types::level::Feature::WholeJoins.level() - 1);
        }
        env.note("lead", &[self.number as u64, node as u64, epoch.index]);
        self.actors[node].state = State::Leading(Box::new(Run {
            epoch,
            term,
            proposer: Proposer::new(self.partition, epoch, decider, env.steady()),
        }));
        let group = self.number;
        env.after(0, Event::EpochBegan { group, node });
        self.wake(env, node, 0);
    }

    /// Handles a batch that the log rejected because of its size. Nothing of it took effect, so commands may be retried,
    /// unless one was alone in the batch.
    fn too_large(&mut self, env: &mut Env, node: usize) {
        if let State::Leading(run) = &mut self.actors[node].state
            && let Some(origin) = run.proposer.take_single_caller()
        {
            let reason = "its changes do not fit into one batch";
            let rejection = Rejection::invalid("message", reason);
            env.answer(origin, Answer::Rejected(rejection));
        }
        self.end(env, node, Answer::Unavailable);
        if !env.planted(Planted::BatchMadeAgain) {
            let actor = &mut self.actors[node];
            if env.now_ms < actor.one_item_until_ms {
                env.count("single items too large");
                actor.ticks_after_ms = env.now_ms + OVERSIZED_MS;
            }
            actor.one_item_until_ms = env.now_ms + OVERSIZED_MS;
        }
        let group = self.number;
        env.after(TOO_LARGE_PAUSE_MS, Event::CheckLeadership { group, node });
    }

    /// Handles a failure of the decider. This is a violation, unless the epoch is over: until a former leader notices that
    /// it was replaced, it may read rows of its successor, which contradict its memory.
    fn core_failed(&mut self, env: &mut Env, node: usize, epoch: Epoch, failure: &Failure) {
        if self.replicas[node].fence(self.partition).epoch == epoch {
            let partition = self.partition;
            env.check(Err(Violation::new(
                "the core does not fail",
                format!("partition {partition}: the core failed: {failure:?}"),
            )));
        } else {
            env.count("errors of former leaders that read rows of their successor");
            env.describe(|| format!("{failure:?}"));
        }
        self.restart_epoch(env, node);
    }

    /// Lets a leader act, if the node's actor leads. The leader's state is not in the group meanwhile.
    fn with_leader<T>(
        &mut self,
        env: &mut Env,
        node: usize,
        act: impl FnOnce(&mut Run<D>, &mut SimulatedIo<'_, D>) -> T,
    ) -> Option<T> {
        let state = std::mem::replace(&mut self.actors[node].state, State::Idle);
        let (state, result) = match state {
            State::Leading(mut run) => {
                let mut io = SimulatedIo {
                    env,
                    group: self,
                    node,
                    term: run.term,
                    commands_left: 0,
                };
                let result = act(&mut run, &mut io);
                (State::Leading(run), Some(result))
            }
            state => (state, None),
        };
        self.actors[node].state = state;
        result
    }

    /// Decides queued commands and due work, then proposes a batch.
    pub fn turn(&mut self, env: &mut Env, node: usize) {
        let actor = &mut self.actors[node];
        if actor.wake_ms != Some(env.now_ms) || !self.up[node] {
            return;
        }
        actor.wake_ms = None;
        let turn = self.with_leader(env, node, |run, io| (run.epoch, run.turn(io)));
        match turn {
            None => {}
            Some((_, Ok(()))) => self.wake_when_due(env, node),
            Some((epoch, Err(failure))) => self.core_failed(env, node, epoch, &failure),
        }
    }

    fn wake_when_due(&mut self, env: &mut Env, node: usize) {
        let actor = &mut self.actors[node];
        let State::Leading(run) = &mut actor.state else {
            return;
        };
        let busy = run.proposer.proposals().count() >= env.in_flight_max;
        let ms = if !run.proposer.decider.has_room() {
            5
        } else if !actor.mailbox.is_empty() {
            1
        } else {
            let now = run.now(env, node);
            let Some(due) = run.proposer.decider.next_due() else {
                return;
            };
            let wait = due.millis_since(now);
            // While the maximum number of batches is in flight, an earlier turn could not propose anything.
            wait.clamp(if busy { 5 } else { 1 }, TIMER_LOOK_MS)
                .max(actor.ticks_after_ms.saturating_sub(env.now_ms))
        };
        self.wake(env, node, ms);
    }

    /// Completes a barrier. It succeeds if this node leads and has applied everything that was committed before the
    /// barrier.
    pub fn barrier(&mut self, env: &mut Env, node: usize, ticket: u64, floor: usize) {
        let State::Leading(run) = &mut self.actors[node].state else {
            return;
        };
        let mut proposals = run.proposer.proposals();
        if !self.up[node] || proposals.all(|proposal| proposal.ticket != ticket) {
            return;
        }
        drop(proposals);
        let epoch = run.epoch;
        if self.leader != Some(node) {
            return self.proposal_ended(env, node, ticket, Proposed::NotConfirmed);
        }
        let has_own = self.log.last().is_some_and(|last| last.term == self.term);
        if self.replicas[node].applied < floor || !has_own {
            let event = Event::Barrier {
                group: self.number,
                node,
                ticket,
                floor: floor.max(self.log.len()),
            };
            return env.after(5, event);
        }
        self.proposal_ended(env, node, ticket, Proposed::Applied(epoch));
    }

    /// Processes the outcomes of proposals.
    fn settle(&mut self, env: &mut Env, node: usize) {
        match self.with_leader(env, node, Run::settle).flatten() {
            None => self.wake(env, node, 0),
            Some(Proposed::TooLarge) => self.too_large(env, node),
            Some(_) => self.restart_epoch(env, node),
        }
    }
}

impl<D: Simulated> Run<D> {
    fn turn(&mut self, io: &mut SimulatedIo<'_, D>) -> Result<(), Failure> {
        let (env, replica) = (&mut *io.env, &io.group.replicas[io.node]);
        let actor = &io.group.actors[io.node];
        let node_time = env.clock(io.node);
        if !env.planted(Planted::WallClockBelieved) {
            let (steady, rows) = (env.steady(), &replica.rows);
            self.proposer.follow_clock(node_time, steady, rows)?;
        }
        let now = self.now(env, io.node);
        self.cut_journal(io.group.partition, now, &replica.rows)?;
        let is_limited = env.now_ms < actor.one_item_until_ms;
        self.proposer.decider.limit_to_one_item(is_limited);
        let turn = Turn {
            now,
            rows_max: usize::MAX,
            may_tick: env.now_ms >= actor.ticks_after_ms,
        };
        io.commands_left = env.random.between(1, 12);
        self.proposer.decide(turn, io)?;
        self.proposer.propose(io)
    }

    /// Processes the outcomes of proposals, oldest first. Returns the outcome that ends the epoch, if there is one.
    fn settle(&mut self, io: &mut SimulatedIo<'_, D>) -> Option<Proposed> {
        while let Some(outcome) = self.proposer.oldest()?.outcome {
            match outcome {
                Proposed::Applied(_) => {
                    if self.proposer.succeeded(io).is_err() {
                        io.env.count("barriers with another epoch");
                        return Some(outcome);
                    }
                }
                Proposed::NotConfirmed => {
                    let replies = self.proposer.barrier_failed(io);
                    for origin in replies.into_iter().filter_map(|decided| decided.caller) {
                        io.env.answer(origin, Answer::Unavailable);
                    }
                }
                Proposed::Rejected => {
                    io.env.count("epochs ended by the fence");
                    return Some(outcome);
                }
                Proposed::TooLarge | Proposed::Unknown => return Some(outcome),
            }
        }
        None
    }

    /// Returns the current time of the partition.
    fn now(&self, env: &mut Env, node: usize) -> Timestamp {
        if env.planted(Planted::WallClockBelieved) {
            // The decider's time never goes back, even if the clock does.
            return env.clock(node).max(self.proposer.decider.now());
        }
        self.proposer.clock.now(env.steady())
    }
}
