//! Random histories of an agent with two machines: lines break with tasks and results on their way, leaders change, time
//! passes, and processes die.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Event {
    Start,
    /// The oldest task on the way to a machine arrives, and it sends the request.
    Deliver(usize),
    /// The oldest result of a machine arrives. The answer may be lost.
    Report(usize, bool),
    Cut(usize),
    Connect(usize),
    NewLeader,
    Minutes(u64),
    Kill(usize),
}

fn event(with_kills: bool) -> impl Strategy<Value = Event> {
    let machine = || 0..2_usize;
    prop_oneof![
        4 => Just(Event::Start),
        5 => machine().prop_map(Event::Deliver),
        3 => (machine(), any::<bool>()).prop_map(|(at, is_answered)| Event::Report(at, is_answered)),
        2 => machine().prop_map(Event::Cut),
        3 => machine().prop_map(Event::Connect),
        1 => Just(Event::NewLeader),
        1 => (1..20_u64).prop_map(Event::Minutes),
        1 => machine().prop_map(move |at| if with_kills { Event::Kill(at) } else { Event::Cut(at) }),
    ]
}

#[derive(Default)]
struct Machine {
    process: u64,
    streams: u64,
    is_connected: bool,
    on_way: Vec<TaskGrant>,
    holds: Vec<TaskId>,
}

struct World {
    bench: Bench,
    flow: FlowId,
    machines: [Machine; 2],
    /// The number of requests that each execution has sent.
    sent: BTreeMap<ExecutionId, u32>,
    /// The number of tasks that have said that an earlier attempt may have run.
    doubts: u32,
}

impl World {
    fn new() -> Self {
        let mut bench = Bench::new();
        bench.route("warehouse", &[1, 2], None);
        Self {
            flow: bench.arm(FLOW),
            bench,
            machines: Default::default(),
            sent: BTreeMap::new(),
            doubts: 0,
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Start => {
                self.sent.insert(self.bench.start(self.flow, json!({})), 0);
            }
            Event::Deliver(at) if !self.machines[at].on_way.is_empty() => {
                let grant = self.machines[at].on_way.remove(0);
                self.machines[at].holds.push(grant.task);
                // A real machine then fails the step with an unknown outcome, and sends nothing.
                self.doubts += u32::from(grant.may_have_run);
                *self.sent.entry(grant.task.step.execution).or_default() +=
                    u32::from(!grant.may_have_run);
            }
            Event::Report(at, is_answered)
                if self.machines[at].is_connected && !self.machines[at].holds.is_empty() =>
            {
                self.bench.report(at as u64 + 1, self.machines[at].holds[0]);
                if is_answered {
                    self.machines[at].holds.remove(0);
                }
            }
            Event::Cut(at) => {
                self.machines[at].is_connected = false;
                self.machines[at].on_way.clear();
                self.bench.cut_machine(at as u64 + 1);
            }
            Event::Connect(at) => {
                self.apply(Event::Cut(at));
                let machine = &mut self.machines[at];
                (machine.streams, machine.is_connected) = (machine.streams + 1, true);
                self.bench.machine(
                    at as u64 + 1,
                    stream(machine.process + 1, machine.streams),
                    &machine.holds,
                );
            }
            Event::NewLeader => {
                (0..2).for_each(|at| self.apply(Event::Cut(at)));
                self.bench.fail_over();
                self.bench.route("warehouse", &[1, 2], None);
            }
            Event::Minutes(minutes) => self.bench.wait_minutes(minutes),
            Event::Kill(at) => {
                self.apply(Event::Cut(at));
                let process = self.machines[at].process + 1;
                self.machines[at] = Machine {
                    process,
                    ..Machine::default()
                };
            }
            Event::Deliver(_) | Event::Report(..) => {}
        }
        for grant in std::mem::take(&mut self.bench.grants) {
            let machine =
                &mut self.machines[usize::try_from(grant.session.gateway).expect("small") - 1];
            assert!(machine.is_connected, "an absent machine has got a task");
            machine.on_way.push(grant);
        }
    }

    fn drain(&mut self) {
        while self
            .machines
            .iter()
            .any(|machine| machine.on_way.len() + machine.holds.len() > 0)
        {
            for at in 0..2 {
                self.apply(Event::Deliver(at));
                self.apply(Event::Report(at, true));
            }
        }
    }

    /// Ends all faults, and checks that every execution ends well.
    fn settle(&mut self) {
        (0..2).for_each(|at| self.apply(Event::Connect(at)));
        self.drain();
        // An attempt whose time is over has a pause before the next one.
        self.apply(Event::Minutes(1));
        self.drain();
        for id in self.sent.keys() {
            // A step fails if its machines have kept it for too long several times, or have often lost it.
            let has_failed = self.bench.steps(*id)[&0]
                .error
                .as_ref()
                .is_some_and(|error| {
                    error.code == "TIMEOUT"
                        || error.message.contains("with TIMEOUT")
                        || error.message.contains("may crash")
                });
            self.doubts += u32::from(has_failed);
            assert!(
                has_failed || self.bench.state(*id) == ExecutionState::Succeeded,
                "{:?}",
                self.bench.steps(*id)
            );
        }
    }
}

proptest! {
    #[test]
    fn no_request_is_sent_twice_whatever_fails(events in prop::collection::vec(event(true), 0..80)) {
        let mut world = World::new();
        events.into_iter().for_each(|event| world.apply(event));
        world.settle();
        prop_assert!(world.sent.values().all(|sent| *sent <= 1), "{:?}", world.sent);
    }

    /// Time passes only while the line of the whole site is cut.
    #[test]
    fn cuts_of_any_length_and_new_leaders_leave_no_doubt(events in prop::collection::vec(event(false), 0..80)) {
        let mut world = World::new();
        for event in events {
            if let Event::Minutes(_) = event {
                (0..2).for_each(|at| world.apply(Event::Cut(at)));
            }
            world.apply(event);
        }
        world.settle();
        prop_assert!(world.doubts == 0 && world.sent.values().all(|sent| *sent == 1), "{:?}", world.sent);
    }
}
