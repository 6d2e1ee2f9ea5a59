//! Checks completions: an acknowledged completion took effect, a rejected one did not, and none took effect twice. Only
//! one worker gets an attempt.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_types::ExecutionId;

use super::execution_id;
use crate::{
    AttemptEnd, Evidence, Rule, Verdict,
    history::{Answer, Call, Completed, Outcome},
};

/// What workers observed of an attempt.
#[derive(Default)]
struct Attempt {
    /// Completions that were sent and may have taken effect.
    possible: BTreeSet<Completed>,
    accepted: u32,
    accepted_as: Option<Completed>,
    already: bool,
    invalid: bool,
}

pub(super) fn check(evidence: &Evidence, verdict: &mut Verdict) {
    let mut attempts: BTreeMap<&str, Attempt> = BTreeMap::new();
    for operation in &evidence.history.operations {
        let Call::Complete { task, outcome } = &operation.call else {
            continue;
        };
        let attempt = attempts.entry(task).or_default();
        match &operation.outcome {
            Outcome::Refused { .. } => {}
            Outcome::Unknown => {
                attempt.possible.insert(*outcome);
            }
            Outcome::Ok { answer } => match answer {
                Answer::Accepted => {
                    attempt.accepted += 1;
                    attempt.accepted_as = Some(*outcome);
                    attempt.possible.insert(*outcome);
                }
                // An earlier completion took effect. It may have been this one, sent twice.
                Answer::Already => {
                    attempt.already = true;
                    attempt.possible.insert(*outcome);
                }
                Answer::LeaseLost => {}
                Answer::Invalid => attempt.invalid = true,
                answer => verdict.violation(
                    Rule::History,
                    format!("the completion of {task} was answered with {answer:?}"),
                ),
            },
        }
    }
    for (task, attempt) in &attempts {
        if is_removed(evidence, task) {
            verdict.unchecked(Rule::Completions);
            continue;
        }
        if let Err(why) = check_attempt(evidence, task, attempt) {
            verdict.violation(Rule::Completions, format!("{task}: {why}"));
        }
    }
    check_unsent(evidence, &attempts, verdict);
    check_leases(evidence, verdict);
}

/// Returns how an attempt ended according to the journal.
fn end_of<'a>(evidence: &'a Evidence, task: &str) -> Option<&'a AttemptEnd> {
    let (execution, step, attempt) = parse_task(task)?;
    let replayed = evidence.replay.executions.get(&execution)?;
    let step = replayed.steps.get(step as usize)?;
    step.ends.iter().find(|end| end.attempt == attempt)
}

fn parse_task(task: &str) -> Option<(ExecutionId, u32, u32)> {
    let (rest, attempt) = task.rsplit_once('/')?;
    let (execution, step) = rest.rsplit_once('/')?;
    Some((
        execution_id(execution)?,
        step.parse().ok()?,
        attempt.parse().ok()?,
    ))
}

/// Returns whether the journals lack the start of the execution, because the nodes have removed old records.
fn is_removed(evidence: &Evidence, task: &str) -> bool {
    let id = parse_task(task).map(|(execution, _, _)| execution);
    let is_unknown = |id| !evidence.replay.executions.contains_key(&id);
    id.is_some_and(|id| is_unknown(id) && evidence.replay.may_be_removed(id))
}

fn is_retired(evidence: &Evidence, task: &str) -> bool {
    let id = parse_task(task).map(|(execution, _, _)| execution);
    let replayed = id.and_then(|id| evidence.replay.executions.get(&id));
    replayed.is_some_and(|replayed| replayed.retired)
}

/// Returns the completions that can cause a record.
fn effects(end: &AttemptEnd) -> &'static [Completed] {
    match end.kind.as_str() {
        "step.succeeded" => &[Completed::Success],
        "step.waiting" => &[Completed::Success],
        "step.rebound" => &[Completed::Rebound],
        // An invalid completion fails the attempt, and so can the condition of an outgoing edge.
        "step.retry_scheduled" | "step.failed" | "step.dead" => {
            &[Completed::Error, Completed::Success, Completed::Rebound]
        }
        _ => &[],
    }
}

/// The nodes themselves work as workers with such names: they run `http` steps.
const NODES: &str = "worker:node-";

fn is_by_worker(end: &AttemptEnd) -> bool {
    end.actor.starts_with("worker:")
        && !end.actor.starts_with(NODES)
        // So do the machines of agents, whose names are `AGENT/MACHINE`.
        && !end.actor.contains('/')
        && !matches!(end.kind.as_str(), "step.lease_expired" | "step.lease_freed")
}

fn check_attempt(evidence: &Evidence, task: &str, attempt: &Attempt) -> Result<(), String> {
    if parse_task(task).is_none() {
        return Err("not a task id".to_owned());
    }
    if is_retired(evidence, task) {
        return Ok(());
    }
    if attempt.accepted > 1 {
        return Err(format!("it was accepted {} times", attempt.accepted));
    }
    let end = end_of(evidence, task).filter(|end| is_by_worker(end));
    let Some(end) = end else {
        return if attempt.accepted > 0 || attempt.already || attempt.invalid {
            let how = end_of(evidence, task).map_or("did not end".to_owned(), |end| {
                format!("ended with {}", end.kind)
            });
            Err(format!(
                "the server confirmed a completion, but in the journal the attempt {how}"
            ))
        } else {
            Ok(())
        };
    };
    if attempt.invalid {
        return if end.detail == "INVALID_COMPLETION" {
            Ok(())
        } else {
            Err(format!(
                "the server rejected a completion as invalid, but in the journal the attempt ended with {}",
                end.kind
            ))
        };
    }
    let possible = match attempt.accepted_as {
        Some(accepted) => BTreeSet::from([accepted]),
        None => attempt.possible.clone(),
    };
    if possible.is_empty() {
        return Err(format!(
            "every completion was rejected, but in the journal the attempt ended with {}",
            end.kind
        ));
    }
    if !effects(end).iter().any(|effect| possible.contains(effect)) {
        return Err(format!(
            "the attempt was completed as {possible:?}, but in the journal it ended with {}",
            end.kind
        ));
    }
    Ok(())
}

/// Reports completions in the journal that no worker sent. Applies only if the workers recorded a history.
fn check_unsent(evidence: &Evidence, attempts: &BTreeMap<&str, Attempt>, verdict: &mut Verdict) {
    if attempts.is_empty() {
        return;
    }
    for (id, replayed) in &evidence.replay.executions {
        for (number, step) in replayed.steps.iter().enumerate() {
            for end in step.ends.iter().filter(|end| is_by_worker(end)) {
                let task = format!("{id}/{number}/{}", end.attempt);
                if !attempts.contains_key(task.as_str()) {
                    let message = format!(
                        "{task} ended with {} by {}, but no worker sent this completion",
                        end.kind, end.actor
                    );
                    verdict.violation(Rule::Completions, message);
                }
            }
        }
    }
}

fn check_leases(evidence: &Evidence, verdict: &mut Verdict) {
    let mut holders: BTreeMap<&str, &str> = BTreeMap::new();
    for (worker, task) in &evidence.history.delivered {
        match holders.insert(task, worker) {
            Some(other) if other != worker => verdict.violation(
                Rule::Leases,
                format!("{task} was given to {other} and to {worker}"),
            ),
            _ => {}
        }
    }
}
