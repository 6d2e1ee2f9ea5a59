//! `tidemill worker node`

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use tidemill_oih_components::{Component, Host, Options, find, try_function};
use tidemill_python::{Sandbox, allow_files};
use tidemill_sdk::{Worker, worker::WorkerReport};
use tidemill_types::{environment::ALL, limits::MESSAGE_BYTES_MAX};

use super::{
    log_to_stderr,
    python::{PROGRAM, SESSIONS_MAX, end_with_server},
    show, stop_signal,
};
use crate::{
    cli::duration, context::Context, failure::Failure, input, local_python::default_folder,
};

/// A process ends after this time without a step.
const IDLE: Duration = Duration::from_secs(60);
/// The worker takes more tasks than it has processes, so that those of a slow component do not keep all others out.
/// Flows share these tasks, because the waiting steps of one flow would otherwise take all of them.
const TASKS_PER_PROCESS: u32 = 4;

/// Run components of the Open Integration Hub in Node. Servers with `[components] folder` start this worker themselves.
/// Ctrl-C or SIGTERM stops it after its running tasks.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill worker node ./components
  echo '{\"fields\": {\"accessToken\": \"…\"}}' | tidemill worker node ./crm-adapter --try getObjects

docs/oih-components.md describes what components get, and their limits.")]
pub struct Node {
    /// The folder of a component, or a folder with such folders. Flows use a folder's name as componentId.
    #[arg(required = true, value_name = "FOLDER")]
    components: Vec<PathBuf>,
    /// Run this function once, without a server. Reads {fields, data, state} from stdin, and prints {messages, state,
    /// error, log}.
    #[arg(long = "try", value_name = "FUNCTION")]
    function: Option<String>,
    /// Folder for packages and temporary files [default: ~/.cache/tidemill/components].
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// The program that runs the components: Node 20 or later, with npm.
    #[arg(
        long,
        env = "TIDEMILL_COMPONENTS_NODE",
        value_name = "FILE",
        default_value = "node"
    )]
    node: PathBuf,
    /// Maximum number of processes of all components together. Each runs one step at a time.
    #[arg(long, default_value_t = 16, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    processes: u32,
    /// Maximum memory of each process, in MiB.
    #[arg(long, default_value_t = 512, value_name = "MIB", value_parser = clap::value_parser!(u64).range(64..=65_536))]
    memory: u64,
    /// Maximum time of a step.
    #[arg(long, default_value = "15m", value_name = "TIME", value_parser = duration)]
    time_limit: Duration,
    /// Run components even if the kernel cannot confine them. They can then do whatever this worker can.
    #[arg(long, env = "TIDEMILL_COMPONENTS_INSECURE_NO_SANDBOX")]
    insecure_no_sandbox: bool,
    /// Connect only to the given endpoint, not to the other nodes of its cluster.
    #[arg(long)]
    only_endpoint: bool,
    /// End when standard input ends. Servers start the worker like this, so that it ends with them.
    #[arg(long, hide = true)]
    stop_at_eof: bool,
    /// The name that the certificate of the server must contain, instead of the host of the endpoint.
    #[arg(long, hide = true)]
    server_name: Option<String>,
    /// Identifies all workers that a server starts one after the other.
    #[arg(long, hide = true)]
    instance: Option<String>,
    /// Number of this start.
    #[arg(long, hide = true, default_value_t = 0)]
    start: u32,
    /// Number of seconds for which a stopping worker waits for its steps.
    #[arg(long, hide = true, default_value_t = 30)]
    drain: u64,
    /// Number of bytes that must stay free on the disk, because the server needs them.
    #[arg(long, hide = true, default_value_t = 0)]
    keep_free: u64,
}

impl Node {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let components = find(&self.components).map_err(Failure::usage)?;
        match &self.function {
            Some(function) => self.try_once(components, function, context).await,
            None => self.serve(components, context).await,
        }
    }

    async fn try_once(
        &self,
        components: Vec<Component>,
        function: &str,
        context: &Context,
    ) -> Result<(), Failure> {
        let [Component { name, .. }] = &components[..] else {
            return Err(Failure::usage(
                "--try needs the folder of a single component",
            ));
        };
        let (name, input) = (name.clone(), input::read("-", MESSAGE_BYTES_MAX)?);
        let host = self.host(components).await?;
        let result = try_function(&host, &name, function, &input).await;
        host.close().await;
        context.output.document(&result.map_err(Failure::usage)?)
    }

    async fn serve(&self, components: Vec<Component>, context: &Context) -> Result<(), Failure> {
        if self.stop_at_eof {
            end_with_server();
        }
        log_to_stderr(!self.stop_at_eof)?;
        allow_files(self.processes);
        let host = self.host(components.clone()).await?;
        let (token, ca) = (context.token()?, context.ca()?);
        let ca = ca.map(|ca| ca.server_name(self.server_name.clone()));
        let system = rustix::system::uname();
        let machine = system.nodename().to_string_lossy();
        let version = host.node_version();
        let build = |environment: &str, suffix: &str, tasks: u32| {
            let mut worker = Worker::builder(&context.endpoints);
            if let Some(instance) = &self.instance {
                let sessions = u64::from(self.start) * SESSIONS_MAX;
                worker = worker.instance(format!("{instance}{suffix}"), sessions);
            }
            for component in &components {
                let (name, host) = (component.name.clone(), Arc::clone(&host));
                worker = worker.component(name, move |task| Arc::clone(&host).run(task));
            }
            worker
                .name(format!("components-{machine}{suffix} (Node {version})"))
                .token(token.clone())
                .ca_file(ca.clone())
                .discover(!self.only_endpoint)
                .environment(environment)
                .concurrency(tasks)
                .share_concurrency(true)
                .drain_timeout(Duration::from_secs(self.drain))
                .build()
                .map_err(|error| Failure::usage(error.to_string()))
        };
        // Steps of tests that wait for a process could use up most credits. So half of the credits belong to a second
        // session, which serves only production.
        let mut tasks = self.processes * TASKS_PER_PROCESS;
        let production = if context.environment == ALL {
            tasks /= 2;
            Some(build("", "-production", tasks)?)
        } else {
            None
        };
        let worker = build(&context.environment, "", tasks)?;
        let stop = stop_signal()?;
        let stopped = futures::FutureExt::shared(async {
            stop.await;
            host.leave();
        });
        let serve_production = async {
            match production {
                Some(production) => production.run_until(stopped.clone()).await,
                None => WorkerReport::default(),
            }
        };
        let (first, second) = tokio::join!(worker.run_until(stopped.clone()), serve_production);
        host.close().await;
        show(context, &sum(&first, &second))
    }

    async fn host(&self, components: Vec<Component>) -> Result<Arc<Host>, Failure> {
        let folder = match &self.folder {
            Some(folder) => folder.clone(),
            None => default_folder()?.with_file_name("components"),
        };
        let options = Options {
            folder,
            node: self.node.clone(),
            sandbox: Sandbox {
                launcher: Some(PROGRAM.into()),
                // With `--try`, people run their own code, as they could without us.
                is_optional: self.insecure_no_sandbox || self.function.is_some(),
            },
            processes: self.processes as usize,
            memory_mib: self.memory,
            time_limit: self.time_limit,
            idle: IDLE,
            keep_free: self.keep_free,
        };
        let host = Host::new(components, options).await;
        host.map_err(|problem| Failure::failed("COMPONENTS", problem))
    }
}

fn sum(first: &WorkerReport, second: &WorkerReport) -> WorkerReport {
    WorkerReport {
        taken: first.taken + second.taken,
        accepted: first.accepted + second.accepted,
        already: first.already + second.already,
        lost: first.lost + second.lost,
        invalid: first.invalid + second.invalid,
        panics: first.panics + second.panics,
        unanswered: first.unanswered + second.unanswered,
        abandoned: first.abandoned + second.abandoned,
        connections: first.connections + second.connections,
    }
}
