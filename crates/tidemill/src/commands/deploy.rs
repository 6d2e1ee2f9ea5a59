//! `tidemill deploy`, and the part that `tidemill apply --start` shares with it.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args};
use serde_json::json;
use tidemill_sdk::{
    Client, Pages,
    api::{
        DeployFlowRequest, DeployFlowResponse, Flow, FlowStatus, ListFlowsRequest, StopFlowRequest,
    },
};
use tidemill_types::{FlowId, environment};

use crate::{
    context::Context,
    failure::{Exit, Failure},
    table::printable,
};

/// Code of the error for a version that somebody has taken back.
pub const TAKEN_BACK: &str = "TM0170";

/// Promote the versions that run in another environment, or take a version back.
///
/// Checks all flows first, and changes nothing unless all of them can start. Each new version replaces the active one
/// without a gap; running executions finish with their version. Versions that were taken back are skipped.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("source").required(true), after_help = "\
Examples:
  tidemill deploy --from staging --dry-run                       shows what would change in default
  tidemill deploy --from staging                                 all flows that run in staging
  tidemill deploy orders --from test --to staging
  tidemill deploy orders --back --reason \"doubles invoices\"      starts the version that ran before

`tidemill flow deployments` shows what runs where.")]
pub struct Deploy {
    /// Ids or names of the flows. With --from, the default is all flows that run there.
    #[arg(value_name = "FLOW", required_unless_present = "from")]
    flows: Vec<String>,
    /// Start the versions that are active in this environment.
    #[arg(long, group = "source", value_name = "ENVIRONMENT", value_parser = crate::cli::environment_name)]
    from: Option<String>,
    /// Start the version that ran before, and keep pipelines from starting the present one again.
    #[arg(long, group = "source")]
    back: bool,
    /// Start this version.
    #[arg(long, group = "source", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    flow_version: Option<u32>,
    /// The environment in which the versions start; default: that of --environment, or else default.
    #[arg(long, value_name = "ENVIRONMENT", value_parser = crate::cli::environment_name)]
    to: Option<String>,
    /// With --back: why. Everybody sees it whose pipeline skips the version.
    #[arg(long, conflicts_with_all = ["from", "flow_version"], value_name = "TEXT")]
    reason: Option<String>,
    /// Start versions even if they were taken back. With --back: even if the version gains calls of private flows.
    #[arg(long)]
    force: bool,
    /// Start even if no worker serves a flow's components.
    #[arg(long)]
    without_workers: bool,
    /// With --from: promote only the flows of this GROUP, and stop those that no longer run there. See `tidemill apply --prune`.
    #[arg(
        long,
        requires = "from",
        conflicts_with = "flows",
        value_name = "GROUP"
    )]
    prune: Option<String>,
    /// Only check, and show what would change.
    #[arg(long)]
    dry_run: bool,
}

impl Deploy {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let to = environment::shown(self.to.as_deref().unwrap_or(&context.environment));
        let client = context.client_in(to).await?;
        let from = self.from.clone().unwrap_or_default();
        let mut names = Vec::new();
        for flow in &self.flows {
            names.push(self.target(flow, context)?);
        }
        let source = match &self.from {
            Some(from) => all_flows(&client, from).await?,
            None => Vec::new(),
        };
        if self.flows.is_empty() {
            let is_chosen = |flow: &Flow| {
                self.prune
                    .as_ref()
                    .is_none_or(|group| group == group_of(flow))
            };
            let running = source
                .iter()
                .filter(|flow| flow.active_version != 0 && is_chosen(flow));
            names.extend(running.map(|flow| format!("{}@{to}", plain_name(flow))));
        }
        if names.is_empty() {
            let hint = format!(
                "start them there first: `tidemill apply -f FILE --start --environment {from}`"
            );
            let message = match &self.prune {
                Some(group) => format!("no flow of the group {group} runs in {from}"),
                None => format!("no flow runs in {from}"),
            };
            return Err(Failure::failed("NOTHING_RUNS", message).hint(hint));
        }
        // Others may choose the group in the source. So only `--prune` moves a flow out of the group that it has here.
        let target = match &self.from {
            Some(_) => all_flows(&client, "").await?,
            None => Vec::new(),
        };
        let grouped = target.iter().filter(|flow| !group_of(flow).is_empty());
        let grouped: BTreeSet<_> = grouped.map(plain_name).collect();
        let brings_group = |flow: &&Flow| {
            !grouped.contains(plain_name(flow)) || self.prune.as_deref() == Some(group_of(flow))
        };
        let groups: BTreeMap<_, _> = (source.iter().filter(brings_group))
            .map(|flow| (environment::qualified(plain_name(flow), to), group_of(flow)))
            .collect();
        let request = |flow: String| DeployFlowRequest {
            group: groups
                .get(shown(&flow))
                .copied()
                .unwrap_or_default()
                .to_owned(),
            flow,
            version: self.flow_version.unwrap_or_default(),
            from: from.clone(),
            back: self.back,
            reason: self.reason.clone().unwrap_or_default(),
            force: self.force,
            without_workers: self.without_workers,
            ..DeployFlowRequest::default()
        };
        let manner = Manner {
            is_dry_run: self.dry_run,
            skips_taken_back: self.from.is_some(),
        };
        let requests = names.into_iter().map(|name| (name.clone(), request(name)));
        deploy_all(&client, context, requests.collect(), manner).await?;
        if self.flows.is_empty() {
            self.stop_gone(&client, context, &source).await?;
        }
        Ok(())
    }

    /// Stops the flows of the group that were stopped in the other environment, and names those of other groups.
    async fn stop_gone(
        &self,
        client: &Client,
        context: &Context,
        source: &[Flow],
    ) -> Result<(), Failure> {
        let from = self.from.as_deref().unwrap_or_default();
        let running = source
            .iter()
            .filter(|flow| flow.status() != FlowStatus::Inactive);
        let running: BTreeSet<_> = running.map(plain_name).collect();
        for flow in all_flows(client, "").await? {
            let group = group_of(&flow);
            if flow.active_version == 0 || group.is_empty() || running.contains(plain_name(&flow)) {
                continue;
            }
            let why = format!("it does not run in {from}");
            if self.prune.as_deref() != Some(group) {
                let note = format!(
                    "{}: keeps running, but {why}; --prune {} stops it",
                    flow.name,
                    tidemill_types::text::shell_word(group)
                );
                context.output.note(printable(&note));
            } else {
                prune(client, context, flow, self.dry_run, &why).await?;
            }
        }
        Ok(())
    }

    /// Returns the name of a flow in the environment of `--to`.
    fn target(&self, flow: &str, context: &Context) -> Result<String, Failure> {
        let named = environment::split(flow).map(|(_, end)| environment::shown(end));
        match (&self.to, named) {
            (Some(to), Some(named)) if to != named => Err(Failure::usage(format!(
                "{flow} names another environment than --to {to}"
            ))),
            // Also `@default`, which `--environment` must not replace.
            (Some(to), None) => Ok(format!("{flow}@{to}")),
            _ if flow.parse::<FlowId>().is_ok() => Ok(flow.to_owned()),
            _ => Ok(environment::by_default(flow, &context.environment)),
        }
    }
}

/// Stops a flow that has left its group, and says why.
pub async fn prune(
    client: &Client,
    context: &Context,
    flow: Flow,
    is_dry_run: bool,
    why: &str,
) -> Result<(), Failure> {
    let result = if is_dry_run {
        "would be stopped"
    } else {
        "stopped"
    };
    if !is_dry_run {
        let request = StopFlowRequest {
            flow: flow.id,
            ..StopFlowRequest::default()
        };
        client.send(request).await?;
    }
    if context.output.is_json() {
        let line = json!({ "kind": "deployment", "name": flow.name, "result": result });
        return context.output.stream(&line);
    }
    context.output.line(printable(&format!(
        "{}: {result}, because {why}",
        flow.name
    )))
}

/// Returns the group that a flow has in the environment for which it was listed. Empty if it has none.
pub fn group_of(flow: &Flow) -> &str {
    let own = flow.deployments.iter().find(|one| one.id == flow.id);
    own.map_or("", |one| &one.group)
}

/// How [`deploy_all`] works.
pub struct Manner {
    pub is_dry_run: bool,
    /// Whether a version that was taken back is skipped. Otherwise it is a failure.
    pub skips_taken_back: bool,
}

/// Checks all requests. If none fails, sends one after the other, each for exactly the version that was checked. Each request
/// comes with the name of its flow for messages, because the request itself may have only an id.
pub async fn deploy_all(
    client: &Client,
    context: &Context,
    requests: Vec<(String, DeployFlowRequest)>,
    Manner {
        is_dry_run,
        skips_taken_back,
    }: Manner,
) -> Result<(), Failure> {
    let count = requests.len();
    let hint = match requests.iter().any(|(_, request)| request.back) {
        // Each repetition would take one more version back.
        true => "see what runs now: `tidemill flow deployments`",
        false => "run the same command again to continue",
    };
    let mut checked = Vec::new();
    let mut failed = Vec::new();
    for (name, request) in requests {
        let check = DeployFlowRequest {
            check_only: true,
            ..request.clone()
        };
        match client.send(check).await {
            Ok(plan) => checked.push((name, request, plan)),
            Err(error) if error.code == TAKEN_BACK && skips_taken_back => {
                show_skipped(context, shown(&name), &error.message)?;
            }
            Err(error) => note_failure(&mut failed, &name, error.into())?,
        }
    }
    if is_dry_run {
        for (_, _, plan) in &checked {
            show(context, plan, "would start")?;
        }
    }
    if !failed.is_empty() {
        let message = format!(
            "nothing was started, because {} of {count} flows cannot start",
            failed.len()
        );
        return Err(together(message, failed));
    }
    let mut has_gone_back = false;
    for (name, mut request, plan) in checked.into_iter().filter(|_| !is_dry_run) {
        request.expected_version = plan.flow.as_ref().map_or(0, |flow| flow.active_version);
        if !request.back {
            // `from` stays. Without it, the version would count as the caller's choice, and get the caller's private flows.
            request.version = plan.version;
        }
        match client.send(request.clone()).await {
            Ok(DeployFlowResponse { changed, .. }) => {
                has_gone_back |= request.back;
                show(context, &DeployFlowResponse { changed, ..plan }, "started")?
            }
            Err(error) => {
                has_gone_back |= request.back && !error.kind.is_refusal();
                match note_failure(&mut failed, &name, error.into()) {
                    Err(failure) if has_gone_back => {
                        return Err(failure.after("some flows may already have gone back", hint));
                    }
                    noted => noted?,
                }
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    let outcome = if failed.iter().any(|(_, failure)| failure.is_unknown()) {
        "may not have started"
    } else {
        "did not start; their old versions stay"
    };
    let message = format!("{} of {count} flows {outcome}", failed.len());
    Err(together(message, failed).hint(hint))
}

fn note_failure(
    failed: &mut Vec<(String, Failure)>,
    name: &str,
    failure: Failure,
) -> Result<(), Failure> {
    // Without a server or a valid token, the remaining flows would fail in the same way.
    if matches!(failure.exit(), Exit::Unreachable | Exit::NotSignedIn) {
        return Err(failure);
    }
    failed.push((shown(name).to_owned(), failure));
    Ok(())
}

/// Returns one failure for all. A missing permission keeps its exit code.
pub fn together(message: String, mut failed: Vec<(String, Failure)>) -> Failure {
    if failed
        .iter()
        .all(|(_, failure)| failure.exit() == Exit::NotAllowed)
    {
        return failed.swap_remove(0).1;
    }
    Failure::several(message, failed)
}

fn shown(name: &str) -> &str {
    name.strip_suffix("@default").unwrap_or(name)
}

/// Prints what has happened to a flow, or would happen. `plan` is the answer to the check.
fn show(context: &Context, plan: &DeployFlowResponse, result: &str) -> Result<(), Failure> {
    let flow = plan.flow.clone().unwrap_or_default();
    let (before, version, output) = (flow.active_version, plan.version, &context.output);
    if output.is_json() {
        return output.stream(&json!({
            "kind": "deployment",
            "name": flow.name,
            "result": if plan.changed { result } else { "unchanged" },
            "version_before": before,
            "version": version,
            "notes": plan.notes,
        }));
    }
    let change = match before {
        _ if !plan.changed => format!("version {version} runs already"),
        _ if before == 0 || before == version => format!("{result} version {version}"),
        _ => format!("{result} version {version} instead of {before}"),
    };
    output.line(format!("{}: {change}", printable(&flow.name)))?;
    plan.notes
        .iter()
        .try_for_each(|note| output.line(format!("  {}", printable(note))))
}

/// Prints that a version stays out, because somebody has taken it back.
fn show_skipped(context: &Context, name: &str, why: &str) -> Result<(), Failure> {
    if context.output.is_json() {
        let line =
            json!({ "kind": "deployment", "name": name, "result": "skipped", "notes": [why] });
        return context.output.stream(&line);
    }
    context
        .output
        .line(printable(&format!("{name}: skipped: {why}")))
}

/// Returns all flows with their status in an environment. An empty name means the client's environment.
pub async fn all_flows(client: &Client, environment: &str) -> Result<Vec<Flow>, Failure> {
    let mut flows = Pages::new(0);
    while let Some(page) = flows.next_page() {
        let request = ListFlowsRequest {
            page: Some(page),
            environment: environment.to_owned(),
            ..ListFlowsRequest::default()
        };
        let answer = client.send(request).await?;
        flows.add(answer.flows, answer.next_token);
    }
    Ok(flows.entries)
}

/// Returns the name of a flow without its environment.
pub fn plain_name(flow: &Flow) -> &str {
    let plain = environment::split(&flow.name).filter(|_| !flow.environment.is_empty());
    plain.map_or(&flow.name, |(name, _)| name)
}
