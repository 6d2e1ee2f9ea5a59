//! `tidemill worker host`: the worker behind the Python package.
//!
//! The host keeps the worker's promises: streams, leases, completions. The parent process only runs the functions. So a
//! function that blocks its whole process keeps its lease. `sdk/python/src/tidemill/_host.py` is the other side.

use std::{
    os::{fd::AsFd as _, unix},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use serde::Deserialize;
use tidemill_sdk::Worker;
use tokio::{io::BufReader, net::UnixStream, sync::Notify, time::sleep};

use super::{log_to_stderr, stop_signal};
use crate::{context::Context, failure::Failure};

mod frame;
mod relay;

use relay::Relay;

/// Version of the frames. Raise it with every change that an older package or host would misread.
const PROTOCOL: u32 = 1;
/// Interval at which the host checks that its parent lives.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Pass tasks on to the program that has started this one. Only for the Python package `tidemill`.
#[derive(Args, Debug)]
pub struct Host {
    /// Version of the frames on standard input, which is a socket.
    #[arg(long)]
    protocol: u32,
}

/// The head of the parent's first frame.
#[derive(Deserialize)]
struct Hello {
    name: String,
    /// Pairs of component and function.
    functions: Vec<(String, String)>,
    concurrency: u32,
    lease_ms: u64,
    drain_ms: u64,
    confirm_deliveries: bool,
    keep_running: bool,
}

impl Host {
    pub fn run(self, context: &Context) -> Result<(), Failure> {
        if self.protocol != PROTOCOL {
            return Err(Failure::usage(format!(
                "the package does not fit this program, which is version {}: install the same version of both",
                crate::version()
            )));
        }
        log_to_stderr(true)?;
        // The host only passes bytes on. With one thread, no task wakes another thread.
        tokio::task::block_in_place(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let result = runtime.block_on(serve(context));
            runtime.shutdown_background();
            result
        })
    }
}

async fn serve(context: &Context) -> Result<(), Failure> {
    let parent = unix::process::parent_id();
    let signal = stop_signal()?;
    let socket = unix::net::UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    socket
        .local_addr()
        .map_err(|_| Failure::usage("standard input must be a Unix socket"))?;
    socket.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(socket)?.into_split();
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let (hello, _) = frame::read::<Hello>(&mut reader).await.map_err(broken)?;
    let (relay, outgoing) = Relay::new();
    let worker = worker(context, hello, &relay)?;
    let asked = Notify::new();
    let stop = async {
        // A service manager may send its signal to the host too.
        tokio::select! {
            () = signal => {}
            () = asked.notified() => {}
        }
    };
    // Without the parent, nobody knows how far its tasks came. So the host completes none: their leases expire.
    tokio::select! {
        _ = worker.run_until(stop) => Ok(()),
        error = relay.receive(&mut reader, &asked) => Err(broken(error)),
        error = frame::write_all(outgoing, writer) => Err(broken(error)),
        () = ended(parent) => Err(broken(std::io::ErrorKind::UnexpectedEof.into())),
    }
}

fn worker(context: &Context, hello: Hello, relay: &Arc<Relay>) -> Result<Worker, Failure> {
    let mut worker = Worker::builder(&context.endpoints)
        .name(hello.name)
        .token(context.token()?)
        .ca_file(context.ca()?)
        .environment(&context.environment)
        .concurrency(hello.concurrency)
        .lease(Duration::from_millis(hello.lease_ms))
        .drain_timeout(Duration::from_millis(hello.drain_ms))
        .confirm_deliveries(hello.confirm_deliveries)
        .keep_running(hello.keep_running);
    for (component, function) in hello.functions {
        let relay = Arc::clone(relay);
        worker = worker.function(component, function, move |task| {
            Arc::clone(&relay).run(task)
        });
    }
    worker
        .build()
        .map_err(|error| Failure::usage(error.to_string()))
}

/// Completes when the parent has ended. The socket does not always show this: a fork of the parent may keep it open.
async fn ended(parent: u32) {
    while unix::process::parent_id() == parent {
        sleep(PARENT_CHECK_INTERVAL).await;
    }
}

fn broken(error: std::io::Error) -> Failure {
    let message = match error.kind() {
        std::io::ErrorKind::InvalidData => format!("the worker sent an invalid frame: {error}"),
        _ => "the process of the worker has ended".to_owned(),
    };
    Failure::failed("WORKER", message)
}
