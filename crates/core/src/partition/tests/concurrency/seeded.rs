//! Random starts, results, cancels, redrives, timeouts and changes of the leader. The checks use only the journal and the
//! steps, and know nothing about the rows of turns.

use std::collections::BTreeSet;

use tidemill_rows::journal::kind;

use super::*;

const SEEDS: u64 = 18;
const EVENTS: usize = 150;

struct Run {
    bench: Bench,
    random: u64,
    seed: u64,
    max: usize,
    keys: BTreeMap<ExecutionId, usize>,
    /// Number of journal records that were checked.
    checked: usize,
    /// The executions that have had a step since they started or were redriven, and have not ended.
    running: BTreeSet<ExecutionId>,
    /// The other executions that have not ended, oldest first.
    waiting: Vec<ExecutionId>,
    failed: BTreeSet<ExecutionId>,
}

impl Run {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn pick(&mut self, ids: Vec<ExecutionId>) -> Option<ExecutionId> {
        ids.get(self.below(ids.len().max(1))).copied()
    }

    fn event(&mut self, flow: FlowId, number: usize) {
        match self.below(20) {
            0..=6 => {
                let key = self.below(2);
                let id = self.bench.start(flow, json!({ "k": key }));
                self.keys.insert(id, key);
            }
            7..=13 if !self.bench.grants.is_empty() => {
                let at = self.below(self.bench.grants.len());
                let task = self.bench.grants.remove(at).task;
                let outcome = match self.below(6) {
                    0 | 1 => Outcome::Failure(ErrorRow {
                        fatal: true,
                        ..ErrorRow::default()
                    }),
                    // With many steps, an execution ends in several batches.
                    which => Outcome::Success {
                        messages: vec![output(json!(1)); [0, 0, 1, 8][which - 2]],
                        node_state: None,
                    },
                };
                self.bench.complete(task, outcome);
            }
            14 => {
                let live = self.running.iter().chain(&self.waiting).copied().collect();
                if let Some(id) = self.pick(live) {
                    self.bench.send(cancel(id));
                }
            }
            15 | 16 => {
                if let Some(id) = self.pick(self.failed.iter().copied().collect()) {
                    self.bench.send(redrive(id, &number.to_string()));
                }
            }
            17 => {
                self.bench.fail_over();
                self.bench.worker(1, 100);
            }
            _ => {
                let ms = self.below(4_000);
                self.bench.advance(ms as u64);
            }
        }
    }

    fn with_key<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a ExecutionId>,
        key: usize,
    ) -> Vec<ExecutionId> {
        let ids = ids.into_iter().copied();
        ids.filter(|id| self.keys[id] == key).collect()
    }

    /// Checks after each new record that at most `max` executions run for a key, and that they begin in order.
    fn check_journal(&mut self) {
        let prefix = key::prefix(HOME, Table::Journal);
        let from = [&prefix[..], &(self.checked as u64 + 1).to_be_bytes()].concat();
        let rows = self
            .bench
            .rows
            .scan(&from, &after_prefix(&prefix), usize::MAX, false);
        for (_, value) in rows.expect("rows") {
            self.checked += 1;
            let entry = JournalEntry::from_bytes(value).expect("an entry");
            let record = JournalRecord::from_bytes(entry.record).expect("a record");
            let Some(id) = record.execution else { continue };
            let (key, seed) = (self.keys[&id], self.seed);
            match record.kind.as_str() {
                kind::EXECUTION_STARTED | kind::EXECUTION_REDRIVEN => {
                    self.failed.remove(&id);
                    self.waiting.push(id);
                }
                kind::STEP_SCHEDULED | kind::STEP_REDRIVEN if self.running.insert(id) => {
                    assert_eq!(
                        self.with_key(&self.waiting, key)[0],
                        id,
                        "seed {seed}: order"
                    );
                    self.waiting.retain(|other| *other != id);
                    let running = self.with_key(&self.running, key).len();
                    assert!(running <= self.max, "seed {seed}: {running} run");
                }
                kind::EXECUTION_CANCELLED => {
                    self.running.remove(&id);
                    self.waiting.retain(|other| *other != id);
                }
                kind::EXECUTION_SUCCEEDED | kind::EXECUTION_FAILED | kind::EXECUTION_TIMED_OUT => {
                    assert!(self.running.remove(&id), "seed {seed}: {id} has not run");
                    if record.kind == kind::EXECUTION_FAILED {
                        self.failed.insert(id);
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks that no execution waits while a place is free. Only for a partition that has no work due.
    fn check_rest(&self) {
        for key in 0..2 {
            let running = self.with_key(&self.running, key).len();
            let waiting = self.with_key(&self.waiting, key).len();
            assert!(
                waiting == 0 || running == self.max,
                "seed {}: {waiting} wait while {running} of {} run",
                self.seed,
                self.max
            );
        }
    }
}

#[test]
fn at_most_max_executions_run_for_a_key_and_none_waits_in_vain() {
    let mut kinds = BTreeSet::new();
    for seed in 0..SEEDS {
        let overlap = ["queue", "queueOne", "cancelPrevious"][seed as usize % 3];
        let max = 1 + seed as usize / 3 % 3;
        let mut config = PartitionConfig::default();
        // A command alone fills the small batches, so a new leader finds turns that have not been passed on.
        config.batch.rows = if seed < SEEDS / 2 { 4 } else { 200 };
        let mut run = Run {
            bench: Bench::with_config(config),
            random: seed,
            seed,
            max,
            keys: BTreeMap::new(),
            checked: 0,
            running: BTreeSet::new(),
            waiting: Vec::new(),
            failed: BTreeSet::new(),
        };
        run.bench.worker(1, 100);
        let flow = run.bench.arm(&format!(
            "concurrency: {{key: '{{% k %}}', max: {max}, overlap: {overlap}}}\ntimeout: 8s\n{}",
            chain(2)
        ));
        for number in 0..EVENTS {
            run.event(flow, number);
            run.check_journal();
            if run.below(3) == 0 {
                rest(&mut run.bench);
                run.check_journal();
                run.check_rest();
            }
        }
        // Without workers, each execution times out after its turn has come.
        for _ in 0..4 * EVENTS {
            run.bench.advance(8_000);
            rest(&mut run.bench);
        }
        run.check_journal();
        assert_eq!(
            (run.running.len(), run.waiting.len()),
            (0, 0),
            "seed {seed}"
        );
        let left = (
            run.bench.count(Table::Turn),
            run.bench.partition.lines.len(),
        );
        assert_eq!(left, (0, 0), "seed {seed}");
        kinds.extend(run.bench.journal().into_iter().map(|record| record.kind));
    }
    for kind in [
        kind::EXECUTION_DEQUEUED,
        kind::EXECUTION_ENDING,
        kind::EXECUTION_REDRIVEN,
        kind::EXECUTION_SUCCEEDED,
        kind::EXECUTION_TIMED_OUT,
    ] {
        assert!(kinds.contains(kind), "no seed has {kind}");
    }
}
