//! Random histories of steps that wait: answers, completions, timeouts, cancellations and new leaders come in any order,
//! also within one batch.

use std::collections::BTreeSet;

use super::*;

/// The path `yes` follows an answer, and `late` a timeout.
const FLOW: &str = "name: race
graph:
  nodes:
    - {id: ask, componentId: w, function: f, retry: {maxAttempts: 1000, maxDelay: 2s}, waitFor: {within: 20s}}
    - {id: 'yes', componentId: log, function: write}
    - {id: late, componentId: log, function: write}
  edges: [{source: ask, target: 'yes'}, {source: ask, target: late, on: error}]";

struct World {
    bench: Bench,
    random: u64,
    steps: Vec<StepId>,
    /// The answers that the current batch has accepted. A new leader loses them.
    proposed: Vec<(StepId, u64)>,
    acknowledged: BTreeMap<StepId, u64>,
}

impl World {
    fn below(&mut self, end: usize) -> usize {
        // The generator of Knuth's MMIX.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = self.random.wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % end
    }

    /// Decides a command, but leaves the batch open.
    fn handle(&mut self, command: PartitionCommand) -> Option<PartitionReply> {
        let bench = &mut self.bench;
        match bench.partition.handle(command, bench.now, &bench.rows) {
            Ok(reply) => Some(reply),
            Err(error) => error.rejection().map(|_| None).expect("no damage"),
        }
    }

    fn commit(&mut self) {
        self.bench.commit();
        for (step, answer) in self.proposed.drain(..) {
            assert_eq!(self.acknowledged.insert(step, answer), None, "{step}");
        }
    }

    fn event(&mut self) {
        let chosen = self.below(self.steps.len());
        let step = self.steps[chosen];
        match self.below(20) {
            0..=2 => {
                let answer = self.below(2) as u64;
                let command = self.bench.answer_command(step, &json!(answer));
                if let Some(PartitionReply::Question(question)) =
                    self.handle(PartitionCommand::Answer(command))
                    && question.changed
                {
                    self.proposed.push((step, answer));
                }
            }
            3..=9 if !self.bench.grants.is_empty() => {
                let chosen = self.below(self.bench.grants.len());
                let task = self.bench.grants.swap_remove(chosen).task;
                let outcome = match self.below(3) {
                    0 => Outcome::Failure(ErrorRow::default()),
                    _ => Outcome::Success {
                        messages: vec![output(json!("dropped"))],
                        node_state: None,
                    },
                };
                self.handle(PartitionCommand::Complete(CompleteTask {
                    tenant: TenantId::DEFAULT,
                    account: "".into(),
                    task,
                    outcome,
                    request: None,
                    session: new_session(1, 1, 1).key,
                    log: String::new(),
                    state_revision: None,
                }));
            }
            10..=12 => {
                // Answers may come first, although the time is over.
                let seconds = self.below(12) as u64;
                self.bench.now = self.bench.now.plus_millis(seconds * 1_000);
            }
            13..=15 => {
                let bench = &mut self.bench;
                let ticked = bench.partition.tick(bench.now, &bench.rows);
                ticked.expect("no damage");
            }
            16 => {
                self.handle(cancel(step.execution));
            }
            17 => {
                self.proposed.clear();
                self.bench.fail_over();
                self.bench.worker(1, 100);
            }
            _ => self.commit(),
        }
    }

    /// Checks the end of a step. Returns the kinds of the record that has decided it, and of the one before.
    fn check(&self, step: StepId, journal: &[JournalRecord]) -> (String, String) {
        let id = step.execution;
        let records: Vec<_> = journal
            .iter()
            .filter(|one| one.execution == Some(id))
            .collect();
        let is_end = |record: &JournalRecord| {
            [kind::STEP_ANSWERED, kind::STEP_FAILED, kind::STEP_CANCELLED].contains(&&*record.kind)
        };
        let own: Vec<_> = records.iter().filter(|one| one.step == 1).collect();
        assert_eq!(own.iter().filter(|one| is_end(one)).count(), 1, "{own:?}");
        let at = own.iter().position(|one| is_end(one)).expect("an end");
        let scheduled = records
            .iter()
            .filter(|one| one.kind == kind::STEP_SCHEDULED);
        let path: Vec<&str> = scheduled.map(|one| &*one.node).collect();
        let answer = self.acknowledged.get(&step);
        match (&*own[at].kind, &*own[at].detail) {
            (kind::STEP_ANSWERED, _) => {
                assert_eq!(path, ["ask", "yes"]);
                assert_eq!(
                    self.bench.outputs(id, 0),
                    [json!(answer.expect("its caller knows"))]
                );
            }
            (kind::STEP_FAILED, code) => {
                assert_eq!(
                    (path, code, answer),
                    (vec!["ask", "late"], "WAIT_TIMEOUT", None)
                );
            }
            _ => assert_eq!((path, answer), (vec!["ask"], None)),
        }
        let row = self.bench.execution(id);
        assert!(row.state.is_ended() && row.awaiting_answer == 0, "{row:?}");
        (own[at - 1].kind.clone(), own[at].kind.clone())
    }
}

#[test]
fn step_is_answered_or_times_out_but_never_both() {
    let mut seen = BTreeSet::new();
    for seed in 0..100 {
        println!("seed {seed}");
        let mut bench = Bench::with_worker(100);
        let flow = bench.arm(FLOW);
        let start = |_| StepId {
            execution: bench.start(flow, json!({})),
            step: 0,
        };
        let mut world = World {
            steps: (0..6).map(start).collect(),
            bench,
            random: seed,
            proposed: Vec::new(),
            acknowledged: BTreeMap::new(),
        };
        for _ in 0..80 {
            world.event();
        }
        world.commit();
        // Nobody answers any more, so all other steps must time out.
        for _ in 0..5 {
            for grant in std::mem::take(&mut world.bench.grants) {
                let (messages, node_state) = (Vec::new(), None);
                let outcome = Outcome::Success {
                    messages,
                    node_state,
                };
                world.bench.complete(grant.task, outcome);
            }
            world.bench.advance(31_000);
        }
        let journal = world.bench.journal();
        seen.extend(world.steps.iter().map(|step| world.check(*step, &journal)));
        let left = [Table::Queue, Table::Lease, Table::Timer].map(|table| world.bench.count(table));
        assert_eq!(
            left,
            [0, 0, world.steps.len()],
            "only the retention is left"
        );
    }
    for (before, end) in [
        (kind::STEP_STARTED, kind::STEP_ANSWERED),
        (kind::STEP_RETRY_SCHEDULED, kind::STEP_ANSWERED),
        (kind::STEP_WAITING, kind::STEP_ANSWERED),
        (kind::STEP_WAITING, kind::STEP_FAILED),
        (kind::STEP_WAITING, kind::STEP_CANCELLED),
    ] {
        let case = (before.to_owned(), end.to_owned());
        assert!(seen.contains(&case), "no history had {case:?}");
    }
}
