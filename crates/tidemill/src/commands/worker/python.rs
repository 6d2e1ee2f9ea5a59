//! `tidemill worker python`

use std::{
    io::IoSliceMut, mem::MaybeUninit, os::fd::OwnedFd, path::PathBuf, sync::Arc, time::Duration,
};

use bytes::Bytes;
use clap::Args;
use rustix::{
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{Signal, getpgrp, getpid, kill_current_process_group},
};
use tidemill_flow::python::{COMPONENT, FUNCTION};
use tidemill_python::{EnvironmentOptions, Sandbox, allow_files};
use tidemill_python_step::{NoCode, Runner};
use tidemill_sdk::{Client, ErrorKind, TaskContext, Worker, api::GetTaskFieldsRequest};
use tidemill_types::limits::WORKER_NAME_CHARS_MAX;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{log_to_stderr, show, stop_signal};
use crate::{context::Context, failure::Failure, local_python::default_folder};

/// This program. The link is right even after an upgrade has replaced the file.
pub(super) const PROGRAM: &str = "/proc/self/exe";
/// Time to give the steps back.
const GIVE_BACK: Duration = Duration::from_secs(1);
/// If memory runs out, the system ends the processes with the highest number first, and the server last. Child processes
/// inherit the number.
const FIRST_TO_END: &str = "500";
/// Maximum number of sessions of a worker, before the server starts the next one.
pub(super) const SESSIONS_MAX: u64 = 1 << 32;

/// Run the Python and JavaScript code of flows: the component `python`. Servers with `[python] enabled = true` start this worker
/// themselves. Ctrl-C or SIGTERM stops it after its running tasks.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill worker python
  tidemill worker python --endpoint https://tidemill.example.com:7450 --token-file worker.token

docs/operations.md describes when you need a worker of your own.")]
pub struct Python {
    /// Folder for packages and temporary files [default: ~/.cache/tidemill/python].
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// The program that installs packages, from https://docs.astral.sh/uv.
    #[arg(
        long,
        env = "TIDEMILL_PYTHON_UV",
        value_name = "FILE",
        default_value = "uv"
    )]
    uv: PathBuf,
    /// Maximum number of runs at once.
    #[arg(long, default_value_t = 64, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    concurrency: u32,
    /// Let uv download versions of Python that this machine does not have.
    #[arg(long, env = "TIDEMILL_PYTHON_DOWNLOADS")]
    downloads: bool,
    /// Also install packages that exist only as source code. Their authors' code then runs, confined like uv itself.
    #[arg(long, env = "TIDEMILL_PYTHON_SOURCE_PACKAGES")]
    source_packages: bool,
    /// Run code even if the kernel cannot confine it. The code can then do whatever this worker can.
    #[arg(long, env = "TIDEMILL_PYTHON_INSECURE_NO_SANDBOX")]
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
    /// The node that has started this worker.
    #[arg(long, hide = true)]
    node_id: Option<u64>,
    /// Number of this start.
    #[arg(long, hide = true, default_value_t = 0)]
    start: u32,
    /// Number of seconds for which a stopping worker waits for its runs. Then it gives their steps back, so that they run
    /// elsewhere. A server closes its ports some seconds later.
    #[arg(long, hide = true, default_value_t = 30)]
    drain: u64,
    /// Number of bytes that must stay free on the disk, because the server needs them.
    #[arg(long, hide = true, default_value_t = 0)]
    keep_free: u64,
}

impl Python {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let belongs_to_server = self.stop_at_eof;
        if belongs_to_server {
            end_with_server();
        }
        log_to_stderr(!belongs_to_server)?;
        allow_files(self.concurrency);
        let folder = match self.folder {
            Some(folder) => std::path::absolute(folder)?,
            None => default_folder()?,
        };
        std::fs::create_dir_all(&folder)
            .map_err(|error| Failure::failed("FOLDER", format!("{}: {error}", folder.display())))?;
        let sandbox = Sandbox {
            launcher: Some(PROGRAM.into()),
            is_optional: self.insecure_no_sandbox,
        };
        let options = EnvironmentOptions {
            folder,
            uv: self.uv,
            downloads: self.downloads,
            source_packages: self.source_packages,
            sandbox,
            keep_free: self.keep_free,
        };
        let leaving = CancellationToken::new();
        let started = Runner::start(options, leaving.clone()).await;
        let (runner, about) =
            started.map_err(|failure| Failure::failed(failure.code, failure.message))?;
        let (token, ca) = (context.token()?, context.ca()?);
        let ca = ca.map(|ca| ca.server_name(self.server_name.clone()));
        let client = Client::builder(&context.endpoints)
            .token(token.clone())
            .ca_file(ca.clone())
            .discover(!self.only_endpoint)
            .lazy()
            .map_err(|error| Failure::usage(error.to_string()))?;
        let runner = Arc::new(runner);
        let drain = Duration::from_secs(self.drain);
        let mut worker = Worker::builder(&context.endpoints);
        if let Some(instance) = self.instance {
            worker = worker.instance(instance, u64::from(self.start) * SESSIONS_MAX);
        }
        let worker = worker
            .name(name(self.node_id, &about))
            .token(token)
            .ca_file(ca)
            .discover(!self.only_endpoint)
            .environment(&context.environment)
            .concurrency(self.concurrency)
            .drain_timeout(drain + GIVE_BACK)
            .function(COMPONENT, FUNCTION, move |task: TaskContext| {
                let (runner, client) = (Arc::clone(&runner), client.clone());
                async move { runner.run(&task, whole_fields(&client, &task)).await }
            })
            .build()
            .map_err(|error| Failure::usage(error.to_string()))?;
        let stop = stop_signal()?;
        let stopped = async move {
            stop.await;
            tokio::spawn(async move {
                sleep(drain).await;
                leaving.cancel();
            });
        };
        let report = worker.run_until(stopped).await;
        show(context, &report)
    }
}

/// Ends this process as soon as its standard input ends. Only the server has the other end of this socket, so it closes
/// however the server ends. A thread of its own notices it even if the runtime is busy.
pub(super) fn end_with_server() {
    // Ignore errors: the order in which processes end is only a preference.
    let _ = std::fs::write("/proc/self/oom_score_adj", FIRST_TO_END);
    let ports = receive_ports();
    std::thread::spawn(move || {
        let _open = ports;
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        // Programs that install packages are in the same process group. Processes with users' code end by themselves.
        if getpgrp() == getpid() {
            let _ = kill_current_process_group(Signal::KILL);
        }
        std::process::exit(1);
    });
}

/// Returns the ports of the server, which it has sent to the standard input before it started this process.
///
/// Child processes inherit them on purpose: the keepers of the sandbox hold them until all code has ended. The sandbox closes
/// them before code runs.
fn receive_ports() -> Vec<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut parts = [IoSliceMut::new(&mut byte)];
    // An error means that no server has started this process.
    let _ = recvmsg(
        std::io::stdin(),
        &mut parts,
        &mut control,
        RecvFlags::DONTWAIT,
    );
    let mut ports = Vec::new();
    for part in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = part {
            ports.extend(descriptors);
        }
    }
    ports
}

/// Asks the server for the code of a task.
async fn whole_fields(client: &Client, task: &TaskContext) -> Result<Bytes, NoCode> {
    let task_id = task.id().to_owned();
    match client.send(GetTaskFieldsRequest { task_id }).await {
        Ok(answer) => Ok(answer.fields),
        Err(error) => Err(match error.kind {
            ErrorKind::Invalid { .. } | ErrorKind::NotFound | ErrorKind::Rejected => {
                NoCode::Rejected(error.to_string())
            }
            _ => NoCode::Unavailable,
        }),
    }
}

/// Returns the name of this worker for people, such as `python-web1 on node 2 (Python 3.11.7; sandbox: files, signals)`.
fn name(node_id: Option<u64>, about: &str) -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    // Several nodes can have the same host name, and operators know nodes by their ids.
    let node = node_id.map_or_else(String::new, |id| format!(" on node {id}"));
    let name = format!("python-{host}{node} ({about})");
    let letters = name.chars().filter(|letter| !letter.is_control());
    letters.take(WORKER_NAME_CHARS_MAX).collect()
}
