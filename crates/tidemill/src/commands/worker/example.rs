//! `tidemill worker example`

use std::time::Duration;

use clap::Args;
use tidemill_sdk::Worker;

use super::{log_to_stderr, show, stop_signal};
use crate::{cli::duration, context::Context, example, failure::Failure};

/// Serve the components of the OIH sample flows, and the component `example` (functions echo, sleep, fail, split,
/// count). Ctrl-C or SIGTERM stops the worker after its running tasks.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill worker example
  tidemill worker example --concurrency 256            for load tests
  tidemill worker example --delay 2s --name slow-1     slow tasks, to watch them run

docs/workers.md describes how to write your own worker.")]
pub struct Example {
    /// Maximum number of tasks at once.
    #[arg(long, default_value_t = 64, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    concurrency: u32,
    /// Delay added to every task.
    #[arg(long, value_parser = duration, default_value = "0ms", value_name = "TIME")]
    delay: Duration,
    /// Lease time: another worker gets the task if this one does not renew its lease in time.
    #[arg(long, value_parser = duration, default_value = "30s", value_name = "TIME")]
    lease: Duration,
    /// Delay that `reboundTrigger` requests before each rerun.
    #[arg(long, value_parser = duration, default_value = "100ms", value_name = "TIME")]
    rebound: Duration,
    /// Name of this worker, shown with the steps that it ran.
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
}

impl Example {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        log_to_stderr(true)?;
        let name = if self.name.is_empty() {
            format!("example-{}", std::process::id())
        } else {
            self.name
        };
        let settings = example::Settings {
            delay: self.delay,
            rebound: self.rebound,
        };
        let builder = Worker::builder(&context.endpoints)
            .name(name)
            .token(context.token()?)
            .ca_file(context.ca()?)
            .environment(&context.environment)
            .concurrency(self.concurrency)
            .lease(self.lease);
        let worker = example::register(builder, settings)
            .build()
            .map_err(|error| Failure::usage(error.to_string()))?;
        let report = worker.run_until(stop_signal()?).await;
        show(context, &report)
    }
}
