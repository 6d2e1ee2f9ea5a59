//! `tidemill code push`

use std::{path::PathBuf, pin::pin, time::Duration};

use clap::Args;
use serde_json::{Map, Value, json};
use tidemill_flow::python;
use tidemill_python::{Kind, Language};
use tidemill_sdk::{
    ErrorKind,
    api::{FlowOwner, PushCodeRequest},
};
use tidemill_types::text::shell_word;
use tokio::time::timeout;

use super::{secrets::note_readable, setting};
use crate::{
    commands::flow::owners::owner,
    context::Context,
    failure::Failure,
    local_python::LocalPython,
    settings::read_file,
    table::details,
    views::{cell, flow_status},
};

/// The error of a start without a worker for Python code.
const NO_WORKER: &str = "TM0107";
/// The server's advice in that error. A push has no such option, because a worker must load the code first.
const ADVICE_FOR_STARTS: &str = "; start one, or start the flow with `--without-workers`";
const WORKER_HINT: &str = "if the node has just started, push again in a few seconds. Otherwise, set `enabled = true` in \
                           [python] of the node's configuration, or run `tidemill worker python`";

/// A push that takes longer installs packages.
const SHORT: Duration = Duration::from_secs(2);

/// Publish a Python, JavaScript or TypeScript file as a flow, and start it. Running executions finish with the code that
/// they have.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill code push signup.py                             prints the address that calls the code
  tidemill code push signup.ts --settings production.toml
  tidemill code push report.py --schedule '0 6 * * 1-5'    cron, in UTC
  tidemill code push stock.py --connection erp             runs at the agent of this connection

The file has a function `workflow(_request, settings)`, which handles requests, or `workflow(settings)`. JavaScript
and TypeScript export it. The command loads the file on this machine before it sends anything. The same file again changes
nothing.")]
pub struct Push {
    /// File with a function `workflow`: .py, .js, .mjs, .cjs or .ts.
    file: PathBuf,
    /// Name of the flow; default: the name of the file without its ending.
    #[arg(long)]
    name: Option<String>,
    /// Run the code at an interval such as 5m, or at the times of a cron expression in UTC, but never twice at once.
    #[arg(long, value_parser = schedule, value_name = "INTERVAL|CRON")]
    schedule: Option<String>,
    /// Run at most N executions at once; the others wait. Later pushes keep the limit, and 0 removes it.
    #[arg(long, value_name = "N")]
    concurrency: Option<u32>,
    /// File with settings, in TOML or JSON. Settings that it does not name stay as they are.
    #[arg(long, value_name = "FILE")]
    settings: Option<String>,
    /// Owner of a new flow, instead of you and the tenant: user:NAME, service:NAME or tenant. An existing flow must
    /// have exactly these owners.
    #[arg(long = "owner", value_parser = owner, value_name = "OWNER")]
    owners: Vec<FlowOwner>,
    /// Id of the flow node that gets the code, if several run code.
    #[arg(long, value_name = "ID")]
    node: Option<String>,
    /// Run the code at the agent of this connection. Later pushes keep the place; '' lets the nodes run the code again.
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// Publish the code, but do not start it. --settings apply at once, also to the version that runs.
    #[arg(long)]
    no_start: bool,
}

/// Checks an interval or a cron expression.
fn schedule(text: &str) -> Result<String, String> {
    python::schedule(text).map(|_| text.to_owned())
}

impl Push {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let settings = match &self.settings {
            Some(file) => read_file(file)?,
            None => Map::new(),
        };
        let file = self.file.file_name().unwrap_or_default().to_string_lossy();
        let name = self.name.as_deref();
        let name = name.unwrap_or_else(|| Language::stem(&file));
        let client = context.client().await?;
        // Locking and loading can take minutes, and the push must not undo what others do meanwhile.
        let probe = PushCodeRequest {
            flow: name.to_owned(),
            file: file.to_string(),
            source: "0".to_owned(),
            without_request: true,
            node: self.node.clone().unwrap_or_default(),
            no_start: true,
            check_only: true,
            ..PushCodeRequest::default()
        };
        let base = match client.send(probe).await {
            Ok(checked) => checked.base,
            // This may be about the placeholder. The push itself reports what is wrong with the real code.
            Err(error) if matches!(error.kind, ErrorKind::Invalid { .. } | ErrorKind::Rejected) => {
                None
            }
            Err(error) => return Err(error.into()),
        };
        let ready = LocalPython::new()?
            .load(&self.file, &context.output)
            .await?;
        let (script, kind) = (&ready.script, ready.loaded.kind);
        if kind == Kind::Catch && self.schedule.is_some() {
            let message = "this code needs a request, so it cannot have a schedule";
            let failure = Failure::usage(message);
            return Err(failure.hint(match ready.environment.language {
                Language::Python => "write `def workflow(settings):` without a first parameter",
                Language::JavaScript => {
                    "name the first parameter `settings`: `function (settings, ctx)`"
                }
            }));
        }
        let request = PushCodeRequest {
            flow: name.to_owned(),
            file: script.file.clone(),
            source: script.source.clone(),
            python: script.python.clone(),
            requirements: ready.requirements.clone(),
            time_ms: u64::try_from(script.time.as_millis()).unwrap_or(u64::MAX),
            memory_mib: script.memory_mib,
            without_request: kind == Kind::Pull,
            schedule: self.schedule.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            settings: settings.iter().map(setting).collect(),
            owners: self.owners,
            no_start: self.no_start,
            connection: self.connection,
            concurrency: self.concurrency,
            base,
            ..PushCodeRequest::default()
        };

        let mut push = pin!(client.send(request));
        let pushed = match timeout(SHORT, &mut push).await {
            Ok(pushed) => pushed,
            Err(_) => {
                if !ready.requirements.is_empty() {
                    let note = "Installing the packages on the workers…";
                    context.output.note(note);
                }
                push.await
            }
        };
        let pushed = pushed.map_err(|mut error| {
            error.message = error.message.replace(ADVICE_FOR_STARTS, "");
            Failure::hinted(error, NO_WORKER, WORKER_HINT)
        })?;
        for note in &pushed.notes {
            context.output.note(note);
        }
        let flow = pushed.flow.unwrap_or_default();
        let (version, address, missing) = (pushed.version, pushed.address, pushed.missing_settings);
        let packages = match ready.environment.language {
            Language::Python => packages(&ready.requirements),
            Language::JavaScript => packages_of_npm(&ready.requirements),
        };
        let (program, release) = (ready.program(), &ready.loaded.version);
        if context.output.is_json() {
            return context.output.document(&json!({
                "name": flow.name,
                "id": flow.id,
                "version": version,
                "kind": if kind == Kind::Catch { "catch" } else { "pull" },
                "address": (!address.is_empty()).then_some(address),
                "status": flow_status(flow.status()).0,
                program: release,
                "packages": packages,
                "missing": missing,
            }));
        }
        let packages = match packages.len() {
            0 => String::new(),
            1 => ", 1 package".to_owned(),
            count => format!(", {count} packages"),
        };
        let lines = [
            ("flow", flow.name.as_str().into()),
            ("version", version.to_string().into()),
            ("status", cell(flow_status(flow.status()))),
            ("address", address.into()),
            (program, format!("{release}{packages}").into()),
            ("missing settings", missing.join(", ").into()),
        ];
        context.output.line(details(&lines, context.output.color))?;
        if self.no_start && flow.active_version != version {
            // The status above is that of another version.
            let name = shell_word(&flow.name);
            context.output.note(format!(
                "Version {version} does not run yet. Start it with: tidemill flow start {name} --flow-version {version}"
            ));
            if !settings.is_empty() && flow.active_version != 0 {
                let running = flow.active_version;
                context.output.note(format!(
                    "The settings apply already, also to version {running}."
                ));
            }
        }
        if let Some(first) = missing.first() {
            let (name, first) = (shell_word(&flow.name), shell_word(first));
            let command = format!("tidemill code settings {name} {first}=VALUE");
            context.output.note(format!("Set them with: {command}"));
        }
        note_readable(&context.output, &flow.name, &settings, &pushed.settings);
        Ok(())
    }
}

/// Returns the packages in a list of requirements, such as `httpx==0.28.1`.
fn packages(requirements: &str) -> Vec<String> {
    let lines = requirements.lines();
    let packages = lines.filter(|line| line.starts_with(|first: char| first.is_alphanumeric()));
    let end = [' ', ';', '\\'];
    packages
        .filter_map(|line| Some(line.split(end).next()?.to_owned()))
        .collect()
}

/// Returns the packages in a lock of npm, such as `zod@4.1.0`.
fn packages_of_npm(lock: &str) -> Vec<String> {
    let lock: Value = serde_json::from_str(lock).unwrap_or_default();
    let packages = lock["packages"].as_object().into_iter().flatten();
    let named = packages.filter_map(|(place, package)| {
        let (_, name) = place.rsplit_once("node_modules/")?;
        Some(format!("{name}@{}", package["version"].as_str()?))
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_listed_without_hashes_and_comments() {
        let requirements = "\
# from uv
certifi==2025.1.1 \\
    --hash=sha256:00
    # via httpx
colorama==0.4.6 ; sys_platform == 'win32'
";
        let expected = ["certifi==2025.1.1", "colorama==0.4.6"];
        assert_eq!(packages(requirements), expected);
        assert!(packages("").is_empty());
    }
}
