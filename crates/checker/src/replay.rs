//! Replays a journal: derives the state of executions and schedules from the documented meaning of its records. Checks
//! that each record is a valid transition.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
};

use tidemill_proto::v1::JournalRecord;
use tidemill_types::{ExecutionId, PartitionId, error::is_wait_timeout};

use crate::{Rule, Verdict};

/// The end of an attempt of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptEnd {
    /// Number of the attempt.
    pub attempt: u32,
    /// Kind of the record, such as `step.succeeded`.
    pub kind: String,
    /// Actor of the record: `worker:NAME` or `system`.
    pub actor: String,
    /// Detail of the record.
    pub detail: String,
}

/// The state of a step after replaying the journal.
#[derive(Clone, Debug)]
pub struct ReplayedStep {
    /// Id of its node in the flow.
    pub node: String,
    /// `pending`, `running`, `retry_wait`, `succeeded`, `failed`, `dead`, `skipped` or `cancelled`.
    pub state: &'static str,
    /// Number of its latest attempt.
    pub attempt: u32,
    /// The ends of its attempts, oldest first.
    pub ends: Vec<AttemptEnd>,
    /// The hashes of the request ids of its answers, oldest first.
    pub answers: Vec<String>,
    /// Whether it has got an answer since it was created or redriven.
    is_answered: bool,
}

impl ReplayedStep {
    fn is_live(&self) -> bool {
        matches!(self.state, "pending" | "running" | "retry_wait")
    }

    /// Follows a record about the wait for an answer, or the first one after the answer. Only `step.waiting` ends an attempt.
    fn on_wait(&mut self, record: &JournalRecord) -> Result<(), String> {
        if !self.is_live() || self.attempt != record.attempt {
            return Err(format!("was {} at attempt {}", self.state, self.attempt));
        }
        self.state = match (record.kind.as_str(), self.is_answered) {
            ("step.waiting", false) if self.state == "running" => {
                self.ends.push(AttemptEnd {
                    attempt: record.attempt,
                    kind: record.kind.clone(),
                    actor: record.actor.clone(),
                    detail: record.detail.clone(),
                });
                "running"
            }
            ("step.answered", false) => {
                self.is_answered = true;
                self.answers.push(record.request_id.clone());
                "running"
            }
            (_, false) => return Err(format!("was {}", self.state)),
            ("step.succeeded", true) => "succeeded",
            ("step.failed", true) if !is_wait_timeout(&record.detail) => "failed",
            ("step.dead", true) if !is_wait_timeout(&record.detail) => "dead",
            (_, true) => return Err("was already answered".to_owned()),
        };
        Ok(())
    }
}

/// The call of a sub-flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayedCall {
    /// The calling execution.
    pub execution: ExecutionId,
    /// Number of the calling step.
    pub step: u32,
    /// Position of the item in its list; 0 without a list.
    pub item: u32,
}

impl ReplayedCall {
    /// Reads the request id of a called execution: `call/EXECUTION/STEP/…/ITEM`.
    fn of(request_id: &str) -> Option<Self> {
        let mut parts = request_id.strip_prefix("call/")?.split('/');
        Some(Self {
            execution: parts.next()?.parse().ok()?,
            step: parts.next()?.parse().ok()?,
            item: parts.next_back()?.parse().ok()?,
        })
    }
}

impl fmt::Display for ReplayedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "item {} of {}/{}", self.item, self.execution, self.step)
    }
}

/// The state of an execution after replaying the journal.
#[derive(Clone, Debug)]
pub struct ReplayedExecution {
    /// Id of the flow, as 16 bytes.
    pub flow: Vec<u8>,
    /// `running`, `succeeded`, `failed`, `cancelled` or `timed_out`.
    pub state: &'static str,
    /// Request id of its start.
    pub request_id: String,
    /// Whether a schedule started it.
    pub by_system: bool,
    /// The call that started it, if one did.
    pub call: Option<ReplayedCall>,
    /// The numbers of the records during which it ran, and did not wait for its turn.
    pub turns: Vec<Range<u64>>,
    /// Whether it has ever waited for its turn.
    pub has_queued: bool,
    /// Its steps by number.
    pub steps: Vec<ReplayedStep>,
    /// Whether the execution was deleted at the end of its retention time.
    pub retired: bool,
    /// Whether its steps are being cancelled, which can take several records.
    ending: bool,
    /// Whether it waits for its turn.
    queued: bool,
}

impl ReplayedExecution {
    /// Returns the number of dead steps.
    #[must_use]
    pub fn dead(&self) -> u32 {
        self.steps.iter().filter(|s| s.state == "dead").count() as u32
    }
}

/// The state of everything in a journal.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// Executions by id.
    pub executions: BTreeMap<ExecutionId, ReplayedExecution>,
    /// When flows were armed (true) and disarmed (false), in microseconds, by the flow's 16-byte id.
    pub armings: BTreeMap<Vec<u8>, Vec<(bool, i64)>>,
    /// Number of records.
    pub records: u64,
    /// Executions with records whose start is not in the journals, because the nodes have removed it.
    pub unknown: BTreeSet<ExecutionId>,
    /// The time of the first record in milliseconds, by partition. Only for partitions whose first records were removed.
    cuts: BTreeMap<u32, i64>,
    /// The partitions with records.
    begun: BTreeSet<u32>,
}

impl Replay {
    /// Applies the next record. Reports a violation if it is not a valid transition.
    pub(crate) fn apply(&mut self, record: &JournalRecord, verdict: &mut Verdict) {
        self.records += 1;
        if self.begun.insert(record.partition) && record.seq > 1 {
            self.cuts.insert(record.partition, record.at_us / 1_000);
        }
        if let Err(why) = self.transition(record) {
            verdict.violation(
                Rule::Story,
                format!(
                    "record {}/{} {}: {why}",
                    record.partition, record.seq, record.kind
                ),
            );
        }
    }

    fn transition(&mut self, record: &JournalRecord) -> Result<(), String> {
        match record.kind.as_str() {
            "flow.armed" | "flow.disarmed" => {
                let armings = self.armings.entry(record.flow_id.to_vec()).or_default();
                armings.push((record.kind == "flow.armed", record.at_us));
            }
            "partition.restarted" | "partition.command_quarantined" => {
                return Err(format!("the partition's logic panicked: {}", record.detail));
            }
            "partition.work_set_aside" => {
                return Err(format!("the partition's logic failed: {}", record.detail));
            }
            _ => {}
        }
        let is_about_one =
            record.kind.starts_with("execution.") || record.kind.starts_with("step.");
        if !is_about_one {
            return Ok(());
        }
        let id = <[u8; 16]>::try_from(&record.execution_id[..]).map(ExecutionId);
        let id = id.map_err(|_| "the record names no execution")?;
        if record.kind == "execution.started" {
            if u32::from(id.partition().0) != record.partition {
                return Err(format!("{id} belongs to partition {}", id.partition()));
            }
            let by_system = record.actor == "system";
            let call = ReplayedCall::of(&record.request_id).filter(|_| by_system);
            let mut fresh = ReplayedExecution {
                flow: record.flow_id.to_vec(),
                state: "running",
                request_id: record.request_id.clone(),
                by_system: by_system && call.is_none(),
                call,
                turns: Vec::new(),
                has_queued: false,
                steps: Vec::new(),
                retired: false,
                ending: false,
                queued: false,
            };
            fresh.begin_turn(record);
            return match self.executions.insert(id, fresh) {
                None => Ok(()),
                Some(_) => Err(format!("{id} was already started")),
            };
        }
        if !self.executions.contains_key(&id) && self.may_be_removed(id) {
            self.unknown.insert(id);
            return Ok(());
        }
        let Some(execution) = self.executions.get_mut(&id) else {
            return Err(format!("{id} was never started"));
        };
        let followed = if execution.retired {
            Err("the execution was already retired".to_owned())
        } else if record.step > 0 {
            execution.on_step(record)
        } else {
            execution.on_execution(record)
        };
        followed.map_err(|why| format!("{id}: {why}"))
    }

    /// Returns whether the journals may lack the start of an execution, because the nodes have removed old records.
    #[must_use]
    pub fn may_be_removed(&self, id: ExecutionId) -> bool {
        let cut = self.cuts.get(&u32::from(id.partition().0));
        cut.is_some_and(|first_ms| id.created_ms() <= *first_ms)
    }

    /// Returns whether the nodes have removed old records of this partition.
    #[must_use]
    pub fn is_cut(&self, partition: PartitionId) -> bool {
        self.cuts.contains_key(&u32::from(partition.0))
    }

    /// Returns whether the nodes have removed old records of any partition.
    #[must_use]
    pub fn is_any_cut(&self) -> bool {
        !self.cuts.is_empty()
    }

    /// Returns the flows of all executions.
    #[must_use]
    pub fn flows(&self) -> BTreeSet<&[u8]> {
        self.executions.values().map(|e| &e.flow[..]).collect()
    }
}

impl ReplayedExecution {
    fn begin_turn(&mut self, record: &JournalRecord) {
        self.turns.push(record.seq..u64::MAX);
    }

    fn on_execution(&mut self, record: &JournalRecord) -> Result<(), String> {
        let live = self.steps.iter().filter(|step| step.is_live()).count();
        let was = self.state;
        let state = match record.kind.as_str() {
            "execution.ending" => {
                if was != "running" || self.ending || live == 0 {
                    return Err(format!("the execution was {was} with {live} live steps"));
                }
                self.ending = true;
                return Ok(());
            }
            "execution.queued" | "execution.dequeued" => {
                let queued = record.kind == "execution.queued";
                if was != "running" || live > 0 || self.queued == queued {
                    let waited = if self.queued {
                        "waited"
                    } else {
                        "did not wait"
                    };
                    return Err(format!(
                        "the execution was {was} with {live} live steps, and {waited} for its turn"
                    ));
                }
                self.queued = queued;
                if queued {
                    // The start or the redrive just before this record did not begin a turn.
                    self.turns.pop();
                    self.has_queued = true;
                } else {
                    self.begin_turn(record);
                }
                return Ok(());
            }
            // It keeps its turn. The records of the steps must show that they were dead.
            "execution.redriven" if was == "running" => return Ok(()),
            "execution.redriven" => {
                if was != "failed" {
                    return Err(format!("the execution was {was}"));
                }
                self.state = "running";
                self.begin_turn(record);
                return Ok(());
            }
            "execution.retired" | "execution.deleted" => {
                if was == "running" {
                    return Err("the execution is still running".to_owned());
                }
                self.retired = true;
                self.steps = Vec::new();
                return Ok(());
            }
            "execution.succeeded" => "succeeded",
            "execution.failed" => "failed",
            "execution.cancelled" => "cancelled",
            "execution.timed_out" => "timed_out",
            _ => return Err("unknown kind of execution record".to_owned()),
        };
        if was != "running" || live > 0 {
            return Err(format!("the execution was {was} with {live} live steps"));
        }
        if std::mem::take(&mut self.queued) && state != "cancelled" {
            return Err("the execution waited for its turn".to_owned());
        }
        let dead = self.dead();
        if (state == "succeeded" && dead > 0) || (state == "failed" && dead == 0) {
            return Err(format!("the execution has {dead} dead steps"));
        }
        self.state = state;
        self.ending = false;
        if let Some(turn) = self.turns.last_mut() {
            turn.end = turn.end.min(record.seq);
        }
        Ok(())
    }

    fn on_step(&mut self, record: &JournalRecord) -> Result<(), String> {
        let number = record.step as usize - 1;
        let kind = record.kind.as_str();
        if self.state != "running" {
            return Err(format!("the execution was {}", self.state));
        }
        if self.ending && kind != "step.cancelled" {
            return Err("the execution was already ending".to_owned());
        }
        if self.queued {
            return Err("the execution waited for its turn".to_owned());
        }
        if kind == "step.scheduled" {
            if number != self.steps.len() {
                return Err(format!(
                    "step {number} was scheduled, expected step {}",
                    self.steps.len()
                ));
            }
            self.steps.push(ReplayedStep {
                node: record.node.clone(),
                state: "pending",
                attempt: record.attempt,
                ends: Vec::new(),
                answers: Vec::new(),
                is_answered: false,
            });
            return Ok(());
        }
        let Some(step) = self.steps.get_mut(number) else {
            return Err(format!("step {number} was never scheduled"));
        };
        if step.node != record.node {
            return Err(format!("step {number} belongs to node {}", step.node));
        }
        if step.state == "dead" {
            step.is_answered = false;
        }
        if step.is_answered || matches!(kind, "step.waiting" | "step.answered") {
            return step
                .on_wait(record)
                .map_err(|why| format!("step {number} {why}"));
        }
        if kind == "step.checkpointed" {
            // A lease that has expired is enough, as long as no later attempt has begun.
            let is_open = ["running", "pending"].contains(&step.state);
            return match is_open && step.attempt == record.attempt {
                true => Ok(()),
                false => Err(format!(
                    "step {number} was not in attempt {}",
                    record.attempt
                )),
            };
        }
        if kind == "step.lease_restored" {
            let expired = step
                .ends
                .last()
                .filter(|end| end.kind == "step.lease_expired" && end.attempt == record.attempt);
            if step.state != "pending" || step.attempt != record.attempt || expired.is_none() {
                return Err(format!(
                    "step {number} did not wait after the expired lease of attempt {}",
                    record.attempt
                ));
            }
            // The attempt continues, so it will end again.
            step.ends.pop();
            step.state = "running";
            return Ok(());
        }
        // A built-in step may start and end at once, without a record of its start.
        let (from, to): (&[&str], &'static str) = match kind {
            "step.started" => (&["pending"], "running"),
            "step.succeeded" => (&["running", "pending"], "succeeded"),
            "step.retry_scheduled" => (&["running", "pending"], "retry_wait"),
            "step.rebound" => (&["running"], "retry_wait"),
            "step.lease_expired" | "step.lease_freed" => (&["running"], "pending"),
            "step.failed" => (&["running", "pending"], "failed"),
            "step.dead" => (&["running", "pending"], "dead"),
            "step.cancelled" => (&["pending", "running", "retry_wait"], "cancelled"),
            "step.redriven" => (&["dead"], "pending"),
            "step.input_replaced" => (&["dead"], "dead"),
            "step.skipped" => (&["dead"], "skipped"),
            "step.resumed" => (&["retry_wait"], "pending"),
            _ => return Err("unknown kind of step record".to_owned()),
        };
        if !from.contains(&step.state) {
            return Err(format!("step {number} was {}", step.state));
        }
        let begins = kind == "step.started"
            || (step.state == "pending" && matches!(to, "succeeded" | "retry_wait" | "failed"));
        let may_begin = begins || (step.state == "pending" && to == "dead");
        let expected = step.attempt + u32::from(begins);
        if record.attempt != expected && !(may_begin && record.attempt == step.attempt + 1) {
            return Err(format!(
                "attempt {} of step {number}, expected {expected}",
                record.attempt
            ));
        }
        // The attempt of a step with `waitFor` has ended before its wait.
        let has_waited =
            |end: &AttemptEnd| end.kind == "step.waiting" && end.attempt == record.attempt;
        let ends_wait = is_wait_timeout(&record.detail) && step.ends.last().is_some_and(has_waited);
        let ends_attempt = kind != "step.started"
            && !ends_wait
            && step.state != "dead"
            && !matches!(kind, "step.resumed" | "step.cancelled");
        // Attempt 0: the loop limit ended the step before any worker got it.
        if ends_attempt && record.attempt > 0 {
            if let Some(before) = step.ends.iter().find(|e| e.attempt == record.attempt) {
                return Err(format!(
                    "attempt {} of step {number} already ended with {}",
                    record.attempt, before.kind
                ));
            }
            step.ends.push(AttemptEnd {
                attempt: record.attempt,
                kind: record.kind.clone(),
                actor: record.actor.clone(),
                detail: record.detail.clone(),
            });
        }
        step.attempt = record.attempt;
        step.state = to;
        Ok(())
    }
}
