//! Simulates calls over a network that loses, delays and repeats messages, while leaders change and people cancel and
//! redrive.

use super::*;

const SEEDS: u64 = 200;
const EVENTS: usize = 400;
const ITEMS: u64 = 5;

struct World {
    pair: Pair,
    random: u64,
    /// Messages on their way.
    network: Vec<CallMessage>,
    /// A copy of each message that was ever sent.
    copies: Vec<CallMessage>,
    /// Each has the items `100 * position + 0..ITEMS`.
    parents: Vec<ExecutionId>,
    /// How often the worker has succeeded for each item.
    successes: BTreeMap<u64, u32>,
    sessions: u64,
}

impl World {
    /// Returns a number below `end`, from SplitMix64.
    fn draw(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % end.max(1) as u64) as usize
    }

    fn happen(&mut self) {
        let at = self.draw(self.parents.len());
        let parent = self.parents.get(at).copied();
        match (self.draw(100), parent) {
            (0..2, _) | (_, None) => {
                let first = 100 * self.parents.len() as u64;
                let items: Vec<u64> = (first..first + ITEMS).collect();
                self.parents
                    .push(self.pair.caller.start(self.pair.parent, json!(items)));
            }
            (2, Some(parent)) => self.pair.cancel(parent),
            (3..9, Some(parent)) if self.pair.caller.state(parent) == ExecutionState::Failed => {
                self.pair.redrive(parent);
            }
            (9, _) => self.pair.caller.fail_over(),
            (10, _) => {
                self.pair.called.fail_over();
                self.sessions += 1;
                self.pair.called.worker(self.sessions, 10_000);
            }
            (11..20, _) => {
                let ms = self.draw(1_500);
                self.pair.advance(ms as u64);
            }
            (20..35, _) => {
                let fails = self.draw(5) == 0;
                self.work(fails);
            }
            (35..40, _) if !self.copies.is_empty() => {
                let at = self.draw(self.copies.len());
                self.pair.deliver(self.copies[at].clone());
            }
            (roll, _) if !self.network.is_empty() => {
                let at = self.draw(self.network.len());
                let message = self.network.swap_remove(at);
                if roll >= 48 {
                    self.pair.deliver(message);
                }
            }
            _ => {}
        }
        let sent = self.pair.sent();
        self.copies.extend(sent.iter().cloned());
        self.network.extend(sent);
    }

    /// Completes a task with the double of its item, or with an error.
    fn work(&mut self, fails: bool) {
        if self.pair.called.grants.is_empty() {
            return;
        }
        let at = self.draw(self.pair.called.grants.len());
        let grant = self.pair.called.grants.swap_remove(at);
        let item = value(&grant.inputs[0].0).as_u64().expect("a number");
        let outcome = match fails {
            true => Outcome::Failure(ErrorRow {
                fatal: true,
                ..ErrorRow::default()
            }),
            false => Outcome::Success {
                messages: vec![output(json!(2 * item))],
                node_state: None,
            },
        };
        if self.pair.called.complete(grant.task, outcome) == CompletionStatus::Accepted && !fails {
            *self.successes.entry(item).or_default() += 1;
        }
    }

    /// Checks that a call never has two executions that run, and returns the calls with one.
    fn running_calls(&self) -> Vec<tidemill_rows::table::CallId> {
        let rows = self
            .pair
            .called
            .rows
            .iter()
            .filter(|(key, _)| key[2] == Table::Execution as u8);
        let rows = rows.map(|(_, row)| ExecutionRow::from_bytes(row.clone()).expect("a row"));
        let running = rows.filter(|row| !row.state.is_ended());
        let calls: Vec<_> = running
            .map(|row| row.parent.expect("called").call)
            .collect();
        assert_eq!(
            calls.len(),
            BTreeSet::from_iter(&calls).len(),
            "a call runs twice"
        );
        calls
    }
}

fn simulate(seed: u64) {
    let (has_timeout, is_kept) = (seed % 2 == 1, seed % 4 < 2);
    let fields = r#"flow: child, each: "{% $ %}", output: "{% $response.body %}""#;
    let options = if has_timeout {
        "concurrency: 2, timeout: 20s"
    } else {
        "concurrency: 3"
    };
    let retention = if is_kept { "1d" } else { "1ms" };
    let mut world = World {
        pair: Pair::new(
            &calling(fields, options),
            &format!("{CHILD}\nretention: {retention}"),
        ),
        random: seed,
        network: Vec::new(),
        copies: Vec::new(),
        parents: Vec::new(),
        successes: BTreeMap::new(),
        sessions: 1,
    };
    for _ in 0..EVENTS {
        world.happen();
        world.running_calls();
    }
    // The network works again, and brings a late copy of everything.
    world.pair.wait();
    for copy in std::mem::take(&mut world.copies) {
        world.pair.deliver(copy);
    }
    world.pair.wait();
    for call in world.running_calls() {
        let state = world.pair.caller.state(call.execution);
        assert_eq!(
            state,
            ExecutionState::Running,
            "an execution runs that nobody waits for"
        );
    }
    for _ in 0..20 {
        for parent in world.parents.clone() {
            if world.pair.caller.state(parent) == ExecutionState::Failed {
                world.pair.redrive(parent);
            }
        }
        world.pair.wait();
        while !world.pair.called.grants.is_empty() {
            world.work(false);
            world.pair.exchange();
        }
    }
    for (first, parent) in (0..).step_by(100).zip(&world.parents) {
        let state = world.pair.caller.state(*parent);
        // If a result came too late for its step and is not kept any more, only a person can go on.
        let may_be_lost = has_timeout && !is_kept && state == ExecutionState::Failed;
        if may_be_lost {
            assert!(
                world
                    .pair
                    .error(*parent)
                    .message
                    .contains("has succeeded, but")
            );
        } else if state != ExecutionState::Cancelled {
            let doubles: Vec<u64> = (first..first + ITEMS).map(|item| 2 * item).collect();
            assert_eq!(
                world.pair.caller.outputs(*parent, 0),
                [json!(doubles)],
                "a step waits for ever"
            );
        }
    }
    assert!(
        world.successes.values().all(|count| *count == 1),
        "an item has run twice"
    );
    world.pair.assert_nothing_is_open();
}

#[test]
fn calls_run_once_and_end_whatever_happens_to_their_messages() {
    for seed in 0..SEEDS {
        let simulated = std::panic::catch_unwind(|| simulate(seed));
        assert!(simulated.is_ok(), "seed {seed}");
    }
}
