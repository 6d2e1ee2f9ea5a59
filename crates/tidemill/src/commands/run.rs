//! `tidemill run`

use std::{
    fs,
    future::pending,
    io::Write as _,
    iter,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value, json};
use tidemill_flow::webhook::{self, ATTACHMENT, Method, Request};
use tidemill_python::{Answer, Call, Kind, Payload, Report};
use tidemill_types::{duration::FlowDuration, flow::WebhookTrigger, limits::MESSAGE_BYTES_MAX};
use tokio::time::sleep;

use self::steps::Steps;
use super::flow::trigger::request_file;
use crate::{
    context::Context,
    failure::Failure,
    input,
    local_python::{LocalPython, Ready},
    output::Output,
    settings::{assignment, read_file},
    views,
};

mod steps;
#[cfg(test)]
mod tests;

/// Interval at which `--watch` looks for changed files.
const WATCH_INTERVAL: Duration = Duration::from_millis(300);

/// Run a Python, JavaScript or TypeScript file once on this machine, as a server would run it. Needs no server.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill run signup.py --request request.json
  tidemill run signup.ts region=eu limit=100        settings: each value is JSON, or else a text
  tidemill run signup.py --settings dev.toml --watch

The file has a function `workflow(_request, settings)`, which handles requests, or `workflow(settings)`. JavaScript
and TypeScript export it. Its result goes to stdout, everything that it prints to stderr. REQUEST is the body in JSON, or
a whole HTTP request as text, as in `tidemill flow trigger --help`. `tidemill code push` publishes the file.")]
pub struct Run {
    /// File with a function `workflow`: .py, .js, .mjs, .cjs or .ts.
    file: PathBuf,
    /// Settings for the function, which take precedence over those in the file.
    #[arg(value_name = "NAME=VALUE", value_parser = assignment)]
    settings: Vec<(String, Value)>,
    /// File with the request, or - for stdin.
    #[arg(long, value_name = "REQUEST")]
    request: Option<String>,
    /// File with settings, in TOML or JSON, or - for stdin.
    #[arg(long = "settings", value_name = "FILE")]
    settings_file: Option<String>,
    /// Run it again whenever one of the files changes.
    #[arg(long)]
    watch: bool,
}

impl Run {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let inputs = [&self.request, &self.settings_file];
        let from_stdin = inputs.iter().filter(|file| file.as_deref() == Some("-"));
        let most = if self.watch { 0 } else { 1 };
        if from_stdin.count() > most {
            let message = "stdin can be read only once: use files for --request and --settings";
            return Err(Failure::usage(message));
        }
        let python = LocalPython::new()?;
        if !self.watch {
            return self.once(&python, context).await;
        }
        loop {
            let seen = self.modified();
            let run = async {
                if let Err(failure) = self.once(&python, context).await {
                    failure.report(&context.output);
                }
                context
                    .output
                    .note("Waiting for a change; Ctrl-C ends the command.");
                pending::<()>().await;
            };
            // A change during a run ends that run.
            tokio::select! {
                () = run => {}
                () = self.changed_since(&seen) => {}
            }
        }
    }

    /// Returns the times at which the files were changed.
    fn modified(&self) -> Vec<Option<SystemTime>> {
        let inputs = [&self.request, &self.settings_file].into_iter().flatten();
        let files = iter::once(self.file.as_path()).chain(inputs.map(Path::new));
        let time = |file: &Path| fs::metadata(file).and_then(|found| found.modified()).ok();
        files.map(time).collect()
    }

    async fn changed_since(&self, seen: &[Option<SystemTime>]) {
        while self.modified() == seen {
            sleep(WATCH_INTERVAL).await;
        }
    }

    async fn once(&self, python: &LocalPython, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let (settings, request) = (self.settings()?, self.request()?);
        let ready = python.load(&self.file, output).await?;
        let is_json = output.is_json();
        let print = |text: &str| {
            if !is_json {
                // Nobody may be reading, and the result matters more.
                drop(std::io::stderr().write_all(text.as_bytes()));
            }
        };
        let steps = Steps::default();
        let mut log = String::new();
        let report = loop {
            let call = Call {
                request: request.clone(),
                settings: settings.clone(),
                secrets: Vec::new(),
                declared: Vec::new(),
                time: ready.script.time,
                memory_mib: ready.script.memory_mib,
                durable: steps.durable(),
            };
            let mut report = python
                .host
                .call(&ready.environment, &ready.code, call, &print)
                .await;
            log.push_str(&report.log);
            if let Some(sleep) = report.sleep.take() {
                let duration = FlowDuration::from_ms(sleep.ms);
                print(&format!(
                    "skipping the sleep {:?} of {duration}; the code runs again from its beginning\n",
                    sleep.name
                ));
                report.result = report
                    .result
                    .and_then(|answer| steps.add(sleep.name, "null".into()).map(|()| answer));
                if report.result.is_ok() {
                    continue;
                }
            }
            break Report { log, ..report };
        };
        if is_json {
            output.document(&document(&ready, &report))?;
        } else {
            show(&ready, &report, output)?;
        }
        match report.result {
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::failed(error.code, error.message)),
        }
    }

    fn settings(&self) -> Result<Map<String, Value>, Failure> {
        let mut settings = match &self.settings_file {
            Some(file) => read_file(file)?,
            None => Map::new(),
        };
        settings.extend(self.settings.iter().cloned());
        Ok(settings)
    }

    /// Returns the message that a webhook would make of the request.
    fn request(&self) -> Result<Payload, Failure> {
        let request = match &self.request {
            Some(file) => read_request(file)?,
            None => posted(Bytes::new(), &[]),
        };
        let message = webhook::message(&request, &WebhookTrigger::default(), MESSAGE_BYTES_MAX);
        let message = message.map_err(|error| {
            let refused = format!("a server would answer {}: {error}", error.status());
            Failure::failed("INVALID_REQUEST", refused)
        })?;
        Ok(Payload {
            data: message.data,
            headers: message.headers,
            attachments: message.attachments,
        })
    }
}

fn posted(body: Bytes, headers: &[(&str, &str)]) -> Request {
    Request {
        method: Method::Post,
        suffix: String::new(),
        query: String::new(),
        headers: headers.iter().copied().collect(),
        body,
    }
}

fn read_request(file: &str) -> Result<Request, Failure> {
    let bytes = Bytes::from(input::read(file, request_file::BYTES_MAX)?);
    if bytes.starts_with(b"POST ") || bytes.starts_with(b"GET ") {
        let request = request_file::parse(bytes);
        return request.map_err(|reason| Failure::usage(format!("{file}: {reason}")));
    }
    Ok(posted(bytes, &[("content-type", "application/json")]))
}

/// Returns the body that the caller of a webhook would get.
fn body(answer: &Answer) -> Bytes {
    let Payload {
        data,
        headers,
        attachments,
    } = &answer.payload;
    let attachment = attachments.get(ATTACHMENT).cloned();
    let content_type = headers.get("content-type").map(String::as_str);
    webhook::answer_body(data.clone(), attachment, content_type).0
}

/// Prints the result on stdout, and the rest on stderr.
fn show(ready: &Ready, report: &Report, output: &Output) -> Result<(), Failure> {
    let loaded = &ready.loaded;
    let end = match &report.result {
        Ok(answer) => {
            let body = body(answer);
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(&body)?;
            if output.terminal && !body.is_empty() && !body.ends_with(b"\n") {
                stdout.write_all(b"\n")?;
            }
            stdout.flush()?;
            match loaded.kind {
                Kind::Catch => format!("Answered {} after", answer.status),
                Kind::Pull => "Done after".to_owned(),
            }
        }
        Err(error) => {
            if !error.traceback.is_empty() {
                output.note(error.traceback.trim_end());
            }
            "Failed after".to_owned()
        }
    };
    let (took, cpu) = (report.took.as_millis(), report.cpu.as_millis());
    output.note(format!(
        "{end} {took} ms, CPU {cpu} ms, {} MiB, {} {}",
        report.memory_mib,
        ready.environment.language.runtime(),
        loaded.version
    ));
    for (name, value) in &report.changed {
        output.note(match value {
            Some(value) => {
                format!("The next run on a server would get the setting {name} = {value}")
            }
            None => format!("The next run on a server would not get the setting {name}"),
        });
    }
    if let Some(reason) = loaded.sandbox.strip_prefix("none: ") {
        output.note(format!("The code was not in a sandbox: {reason}"));
    }
    Ok(())
}

fn document(ready: &Ready, report: &Report) -> Value {
    let loaded = &ready.loaded;
    let mut document = json!({
        "kind": match loaded.kind { Kind::Catch => "catch", Kind::Pull => "pull" },
        "status": null,
        "headers": {},
        "body": null,
        "error": null,
        "log": report.log,
        "changed": report.changed,
        "took_ms": ms(report.took),
        "cpu_ms": ms(report.cpu),
        "memory_mib": report.memory_mib,
        ready.program(): loaded.version,
        "sandbox": loaded.sandbox,
    });
    match &report.result {
        Ok(answer) => {
            if loaded.kind == Kind::Catch {
                document["status"] = answer.status.into();
            }
            document["headers"] = json!(answer.payload.headers);
            document["body"] = match answer.payload.attachments.get(ATTACHMENT) {
                Some(bytes) => match str::from_utf8(bytes) {
                    Ok(text) => text.into(),
                    Err(_) => BASE64.encode(bytes).into(),
                },
                None => views::bytes_as_json(&answer.payload.data),
            };
        }
        Err(error) => {
            document["error"] = json!({
                "code": error.code,
                "message": error.message,
                "traceback": error.traceback,
                "line": error.line,
            });
        }
    }
    document
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
