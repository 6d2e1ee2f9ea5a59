//! Redrives many failed executions: all of their dead steps, or only those that died of one error or at one flow node.
//!
//! A step whose outcome is unknown may have taken effect. Unless the other side recognises a repetition, it runs again only if the
//! command names its error. So does a step that has done its work, and whose messages could not continue.
//! Trials are left out, because their drafts and test data may act on real systems. So are called executions whose
//! callers no longer want their work.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, json};
use tidemill_proto::convert::timestamp;
use tidemill_sdk::{
    Client, ClientError, ErrorKind, Pages,
    api::{
        Execution, ExecutionState, ExecutionTrigger, GetFlowVersionRequest, ListExecutionsRequest,
        ListStepsRequest, PageRequest, RedriveExecutionRequest, Step, StepState,
    },
};
use tidemill_types::{
    Timestamp,
    error::{is_outcome_unknown, may_have_acted},
    limits::REDRIVE_STEPS_MAX,
    text::shell_word,
};
use tokio::task::{JoinError, JoinSet};

use super::{
    callers::{Unwanted, unwanted},
    oldest_first::OldestFirst,
};
use crate::{
    context::Context,
    failure::{Failure, Problem},
    table::printable,
};

/// Maximum number of executions that are redriven at the same time.
const PARALLEL: usize = 16;
/// Number of executions that are searched at once.
const PAGE: u32 = 200;

/// Chooses what is redriven. `None` means any.
#[derive(Default)]
pub(super) struct Choice {
    /// Id or name of the flow. Empty means all flows.
    pub flow: String,
    pub since: Option<Timestamp>,
    /// Only steps that died of this error. The execution may have failed because of another one.
    pub error: Option<String>,
    /// Only steps of this flow node.
    pub node: Option<String>,
    /// A repeated command with the same id redrives no execution twice. May be empty.
    pub request_id: String,
}

impl Choice {
    fn has_step(&self, step: &Step) -> bool {
        let code = step.error.as_ref().map(|error| &error.code);
        (self.error.is_none() || self.error.as_ref() == code)
            && self.node.as_ref().is_none_or(|node| *node == step.node)
    }
}

pub(super) async fn redrive(context: &Context, choice: Choice) -> Result<(), Failure> {
    let client = context.client().await?;
    let mut total = Total::default();
    let redriven = redrive_all(&client, &Arc::new(choice), &mut total).await;
    redriven.map_err(|failure| match total.executions {
        0 => failure,
        done => failure.hint(format!(
            "{} redriven so far; repeat the command to continue",
            counted(done, "execution")
        )),
    })?;
    total.show(context)
}

/// Searches page by page and redrives what it finds. Neither search returns to an execution that fails again.
async fn redrive_all(
    client: &Client,
    choice: &Arc<Choice>,
    total: &mut Total,
) -> Result<(), Failure> {
    let request = |token: String| ListExecutionsRequest {
        flow: choice.flow.clone(),
        states: vec![ExecutionState::Failed as i32],
        from: choice.since.map(timestamp),
        page: Some(PageRequest { size: PAGE, token }),
        ..ListExecutionsRequest::default()
    };
    let mut versions = Versions::default();
    // Executions take turns in the order of their redrives, and the API does not show their keys. They come before
    // the others, because callers that are redriven side by side would redrive them in any order.
    let mut search = OldestFirst::new(request(String::new()));
    while let Some(next) = search.next_request() {
        for execution in search.add(client.send(next).await?) {
            if versions.takes_turns(client, &execution).await {
                total.add(Ok(redrive_one(client, choice, execution).await))?;
            }
        }
    }
    let mut token = String::new();
    loop {
        let answer = client.send(request(token)).await?;
        let mut others = Vec::new();
        for execution in answer.executions {
            if !versions.takes_turns(client, &execution).await {
                others.push(execution);
            }
        }
        redrive_each(client, choice, others, total).await?;
        token = answer.next_token;
        if token.is_empty() {
            return Ok(());
        }
    }
}

/// Remembers whether a version has `concurrency`, by the id of its flow and its number.
#[derive(Default)]
struct Versions(BTreeMap<(String, u32), bool>);

impl Versions {
    /// Also returns true if the version cannot be read, for example without `flows.read`: the order costs only time.
    async fn takes_turns(&mut self, client: &Client, execution: &Execution) -> bool {
        if execution.trigger() == ExecutionTrigger::Trial {
            return false;
        }
        let key = (execution.flow_id.clone(), execution.flow_version);
        if let Some(known) = self.0.get(&key) {
            return *known;
        }
        let request = GetFlowVersionRequest {
            flow: execution.flow_id.clone(),
            version: execution.flow_version,
        };
        let answer = client.send(request).await.ok();
        let takes_turns = answer
            .and_then(|answer| answer.version)
            .and_then(|version| serde_json::from_str::<Value>(&version.document).ok())
            .is_none_or(|document| !document["concurrency"].is_null());
        self.0.insert(key, takes_turns);
        takes_turns
    }
}

async fn redrive_each(
    client: &Client,
    choice: &Arc<Choice>,
    executions: Vec<Execution>,
    total: &mut Total,
) -> Result<(), Failure> {
    let mut running = JoinSet::new();
    for execution in executions {
        if running.len() >= PARALLEL
            && let Some(ended) = running.join_next().await
        {
            total.add(ended)?;
        }
        let (client, choice) = (client.clone(), Arc::clone(choice));
        running.spawn(async move { redrive_one(&client, &choice, execution).await });
    }
    while let Some(ended) = running.join_next().await {
        total.add(ended)?;
    }
    Ok(())
}

/// The outcome for an execution that the search has found.
enum Redriven {
    Steps {
        redriven: u32,
        /// The error codes of the steps that stay dead because they may have taken effect.
        unknown: Vec<String>,
    },
    /// Somebody else has redriven or deleted it after the search.
    Changed,
    /// It is a trial with a chosen step.
    Trial,
    /// Its message was started anew in the console.
    Replaced,
    /// One of its callers no longer wants its work.
    Unwanted(Unwanted),
    /// The server has refused it for another reason.
    Refused(Problem),
}

async fn redrive_one(
    client: &Client,
    choice: &Choice,
    execution: Execution,
) -> Result<Redriven, Failure> {
    let is_trial = execution.trigger() == ExecutionTrigger::Trial;
    let id = execution.id.clone();
    let (mut steps, mut unknown) = (Vec::new(), Vec::new());
    let may_be_unknown = execution.steps_dead > 1 || may_have_acted(&execution.error_code);
    if choice.error.is_some() || choice.node.is_some() || may_be_unknown || is_trial {
        let chosen = match chosen_steps(client, choice, &id).await {
            Ok(steps) => steps,
            Err(error) => return refusal(id, error),
        };
        if is_trial && !chosen.is_empty() {
            return Ok(Redriven::Trial);
        }
        for (number, doubt) in chosen {
            match doubt.filter(|_| choice.error.is_none()) {
                Some(code) => unknown.push(code),
                None => steps.push(number),
            }
        }
        if steps.is_empty() {
            return Ok(Redriven::Steps {
                redriven: 0,
                unknown,
            });
        }
        if steps.len() == execution.steps_dead as usize {
            // This means all dead steps. A request can name a limited number of them.
            steps.clear();
        }
        if let Some(refused) = too_many_steps(&id, &steps, &unknown) {
            return Ok(refused);
        }
    }
    match unwanted(client, &execution).await {
        Ok(None) => {}
        Ok(Some(reason)) => return Ok(Redriven::Unwanted(reason)),
        Err(error) => return refusal(id, error),
    }
    let request_id = match choice.request_id.as_str() {
        "" => String::new(),
        request_id => format!("{request_id}-{id}"),
    };
    let request = RedriveExecutionRequest {
        execution_id: id.clone(),
        steps,
        request_id,
        expected_ended_at: execution.ended_at,
        repair: None,
    };
    match client.send(request).await {
        Ok(answer) => Ok(Redriven::Steps {
            redriven: answer.redriven,
            unknown,
        }),
        Err(error) => refusal(id, error),
    }
}

/// Refuses an execution if one request cannot name all of its chosen steps. The search continues with the others.
fn too_many_steps(id: &str, steps: &[u32], unknown: &[String]) -> Option<Redriven> {
    (steps.len() > REDRIVE_STEPS_MAX).then(|| {
        let message = format!(
            "more than {REDRIVE_STEPS_MAX} dead steps match, and others do not, such as {} that may have taken effect: \
             name them in groups with `tidemill execution redrive {id} --step N`",
            unknown.len()
        );
        Redriven::Refused(Problem {
            file: id.to_owned(),
            pointer: String::new(),
            code: "REDRIVE_STEPS".to_owned(),
            message,
        })
    })
}

/// Returns the numbers of the dead steps that are chosen, each with its error code if a redrive could do its work twice.
pub(super) async fn chosen_steps(
    client: &Client,
    choice: &Choice,
    execution_id: &str,
) -> Result<Vec<(u32, Option<String>)>, ClientError> {
    let mut found = Pages::new(0);
    while let Some(page) = found.next_page() {
        let request = ListStepsRequest {
            execution_id: execution_id.to_owned(),
            page: Some(page),
            states: vec![StepState::Dead as i32],
            ..ListStepsRequest::default()
        };
        let answer = client.send(request).await?;
        let steps = answer
            .steps
            .into_iter()
            .filter(|step| choice.has_step(step));
        let steps = steps.map(|step| {
            let code = step.error.map(|error| error.code);
            (
                step.number,
                code.filter(|code| may_have_acted(code) && !step.is_protected),
            )
        });
        found.add(steps.collect(), answer.next_token);
    }
    Ok(found.entries)
}

/// Returns the outcome for an execution after an error, unless that would hit the others too.
fn refusal(id: String, error: ClientError) -> Result<Redriven, Failure> {
    // The flow or the execution is deleted, this request id has redriven it, or somebody else has.
    const CHANGED: [&str; 5] = ["TM0101", "TM0103", "TM0104", "TM0105", "TM0106"];
    match &error.kind {
        _ if CHANGED.contains(&error.code.as_str()) => Ok(Redriven::Changed),
        _ if error.code == "TM0126" => Ok(Redriven::Replaced),
        ErrorKind::Invalid { problems }
            if problems.iter().any(|one| one.field == "expected_ended_at") =>
        {
            Ok(Redriven::Changed)
        }
        ErrorKind::Rejected | ErrorKind::NotFound => Ok(Redriven::Refused(Problem {
            file: id,
            pointer: String::new(),
            code: error.code,
            message: error.message,
        })),
        _ => Err(error.into()),
    }
}

/// The progress of the command.
#[derive(Default)]
struct Total {
    executions: u64,
    steps: u64,
    /// Number of executions that had changed after the search.
    skipped: u64,
    /// Number of executions that stay failed because their message was started anew.
    replaced: u64,
    /// Number of trials that were left out.
    trials: u64,
    /// Number of called executions that were left out because of a caller.
    unwanted: BTreeMap<Unwanted, u64>,
    /// Number of steps that stay dead because they may have taken effect, by error code.
    unknown: BTreeMap<String, u64>,
    /// Number of executions that the server has refused.
    refused: u64,
    /// The first refusal with each error code.
    refusals: BTreeMap<String, Problem>,
}

impl Total {
    fn add(&mut self, ended: Result<Result<Redriven, Failure>, JoinError>) -> Result<(), Failure> {
        let redriven = ended.map_err(|error| Failure::failed("REDRIVE", error.to_string()))?;
        match redriven? {
            Redriven::Steps { redriven, unknown } => {
                self.executions += u64::from(redriven > 0);
                self.steps += u64::from(redriven);
                for code in unknown {
                    *self.unknown.entry(code).or_default() += 1;
                }
            }
            Redriven::Changed => self.skipped += 1,
            Redriven::Trial => self.trials += 1,
            Redriven::Replaced => self.replaced += 1,
            Redriven::Unwanted(reason) => *self.unwanted.entry(reason).or_default() += 1,
            Redriven::Refused(problem) => {
                self.refused += 1;
                self.refusals.entry(problem.code.clone()).or_insert(problem);
            }
        }
        Ok(())
    }

    fn show(&self, context: &Context) -> Result<(), Failure> {
        let mut value = json!({
            "executions": self.executions,
            "redriven": self.steps,
            "skipped": self.skipped,
        });
        if self.trials > 0 {
            value["trials"] = json!(self.trials);
            let trials = counted(self.trials, "trial");
            context.output.note(format!(
                "Left out {trials}. To redrive a trial, name its id."
            ));
        }
        if self.replaced > 0 {
            value["started_anew"] = json!(self.replaced);
            let executions = counted(self.replaced, "execution");
            context.output.note(format!(
                "Left out {executions} whose message was started anew."
            ));
        }
        for (reason, count) in &self.unwanted {
            let (key, words) = reason.words();
            value["caller"][key] = json!(count);
            let executions = counted(*count, "execution");
            context.output.note(format!(
                "Left out {executions} whose caller {words}. To redrive such an execution, name its id."
            ));
        }
        for (code, count) in &self.unknown {
            let (key, advice) = match is_outcome_unknown(code) {
                true => (
                    "outcome_unknown",
                    "may have taken effect. Ask the other system first, then",
                ),
                false => (
                    "work_done",
                    "failed after the work was done. If that work may be repeated,",
                ),
            };
            value[key][code] = json!(count);
            let (steps, code) = (counted(*count, "step"), printable(&shell_word(code)));
            context.output.note(format!(
                "Left out {steps} that {advice} add --error {code}. Use --flow and --node to choose among them."
            ));
        }
        let (executions, steps) = (
            counted(self.executions, "execution"),
            counted(self.steps, "step"),
        );
        let skipped = match self.skipped {
            0 => String::new(),
            skipped => format!("; {skipped} had changed in the meantime"),
        };
        let text = format!("{executions} with {steps} redriven{skipped}");
        context.output.answer(value, text)?;
        if self.refused == 0 {
            return Ok(());
        }
        let message = format!(
            "{} cannot be redriven, such as",
            counted(self.refused, "execution")
        );
        let problems = self.refusals.values().cloned().collect();
        Err(Failure::invalid("NOT_REDRIVEN", message, problems))
    }
}

/// Returns a number with its noun, such as `2 steps`.
pub(in crate::commands::execution) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::api::StepError;

    use super::*;

    #[test]
    fn only_a_change_by_somebody_else_is_no_failure() {
        let outcome = |code: &str| {
            let error = ClientError {
                kind: ErrorKind::Rejected,
                code: code.to_owned(),
                message: String::new(),
                request_id: String::new(),
                endpoint: String::new(),
            };
            refusal("exe_1".to_owned(), error)
        };
        assert!(matches!(outcome("TM0105"), Ok(Redriven::Changed)));
        assert!(matches!(outcome("TM0126"), Ok(Redriven::Replaced)));
        assert!(matches!(outcome("TM0149"), Ok(Redriven::Refused(_))));
    }

    #[test]
    fn execution_with_too_many_chosen_steps_does_not_end_the_search() {
        let steps = vec![0; REDRIVE_STEPS_MAX + 1];
        assert!(too_many_steps("exe_1", &steps[1..], &[]).is_none());
        let refused = too_many_steps("exe_1", &steps, &[]).expect("too many");
        let mut total = Total::default();
        assert!(total.add(Ok(Ok(refused))).is_ok());
        // Without `--step`, the advised command would repeat unknown outcomes.
        let advice = &total.refusals["REDRIVE_STEPS"].message;
        assert!(advice.contains("redrive exe_1 --step"), "{advice}");
    }

    #[test]
    fn steps_are_chosen_by_error_and_node() {
        let chosen = |error: Option<&str>, node: Option<&str>| {
            let choice = Choice {
                flow: String::new(),
                since: None,
                error: error.map(str::to_owned),
                node: node.map(str::to_owned),
                request_id: String::new(),
            };
            choice.has_step(&Step {
                node: "push".into(),
                error: Some(StepError {
                    code: "HTTP_500".into(),
                    ..StepError::default()
                }),
                ..Step::default()
            })
        };
        assert!(chosen(None, None) && chosen(Some("HTTP_500"), Some("push")));
        assert!(!chosen(Some("HTTP_503"), None) && !chosen(Some("HTTP_500"), Some("pull")));
    }
}
