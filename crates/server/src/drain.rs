//! Stops a node: first its own workers, then the leaderships, then the gateways, then the store.
//!
//! The node's own workers call other people's APIs and run Python code. Nobody can undo that, so they take no more steps
//! and finish those that run, while the node still does everything else. `Config::time_for_steps` limits this.
//! Meanwhile, load balancers find out that the node is no longer ready, and send new requests to other nodes.
//!
//! Then the actors answer what they have accepted, and the node transfers its leaderships. Its ports are still open: it
//! forwards requests to the new leaders, as any node does. Only then do streams end and ask their clients to connect to
//! another node, and the ports close after the pending requests.
//!
//! Nodes that stop at the same time wait for each other after both stages, so that they keep their majority.
//!
//! A node without others cannot transfer anything. Its actors work until all pending requests have their answers, and new
//! HTTP requests get 503.

use std::{sync::Arc, time::Duration};

use futures::future::{join, join_all};
use tidemill_access as access;
use tidemill_node::{build_id::commit, config::Config, telemetry};
use tidemill_replica::Stopping;
use tidemill_steps::oauth;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    boot::{Running, start_unless},
    exit::{exit_at_once, kill_after},
};

/// How long pending requests may take after the streams have been asked to end.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the node waits for renewals of OAuth tokens. A provider has 10 s to answer.
const RENEWALS_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the node waits for other nodes that stop too, while their leaders answer what they have accepted.
const OTHERS_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after the deadline the process kills itself. Sending the last traces and log lines takes up to 6 s.
const KILL_AFTER_DEADLINE: Duration = Duration::from_secs(8);
/// `128 + SIGTERM`, the exit code of a killed process. It means that the drain did not finish.
const EXIT_CUT_SHORT: i32 = 143;

/// Runs a node until SIGTERM or SIGINT, then drains it. Prints `greeting` as soon as the node is ready. The process ends
/// at once on a second signal, or when the drain exceeds its deadline.
///
/// # Errors
/// The node cannot start, or it has stopped without the results of some `http` steps.
pub async fn run(config: Config, greeting: fn(&Running) -> String) -> anyhow::Result<()> {
    config.refuse_open_ports()?;
    let telemetry = telemetry::init(&config)?;
    let mut signals = Signals::new()?;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = commit(),
        "tidemill starts"
    );
    for line in config.to_string().lines() {
        tracing::info!(option = line, "configuration");
    }
    if config.needs_token() {
        tracing::info!("every request needs a token");
    } else if !config.insecure_no_auth {
        tracing::info!(
            "the node has no certificates, so it needs no tokens and accepts only callers on this machine"
        );
    } else {
        tracing::warn!(grpc = %config.grpc, http = %config.http, peer = %config.peer, "insecure_no_auth is set: anyone who can reach these ports has full access");
    }
    let deadline = config.drain_deadline;
    let give_up = CancellationToken::new();
    let start = start_unless(config, &give_up);
    tokio::pin!(start);
    let mut stop_end = None;
    let running = tokio::select! {
        running = &mut start => running?,
        () = signals.next() => {
            tracing::info!("received a stop signal before the node was a member of its cluster");
            give_up.cancel();
            let end = *stop_end.insert(begin_stop(deadline));
            // The node may have joined its cluster at this very moment. Then the code below drains it.
            await_or_exit(start, end, &mut signals, || 0).await?
        }
    };
    let Some(running) = running else {
        telemetry.stop().await;
        return Ok(());
    };
    if !give_up.is_cancelled() {
        tokio::select! {
            () = running.ready() => {
                println!("{}", greeting(&running));
                signals.next().await;
            }
            () = signals.next() => {}
        }
    }
    tracing::info!("draining");
    let unfinished = Arc::clone(&running.unfinished);
    let end = stop_end.unwrap_or_else(|| begin_stop(deadline));
    let drain = Box::pin(running.drain());
    await_or_exit(drain, end, &mut signals, || unfinished.report()).await;
    let lost_steps = unfinished.report();
    if lost_steps == 0 {
        tracing::info!("drained");
    }
    telemetry.stop().await;
    anyhow::ensure!(
        lost_steps == 0,
        "`[drain] deadline` or the disk space ran out before the results of all steps were stored. Steps without a result: {lost_steps}. \
         The log names them: check their executions. If an API or the cluster was slow, set a longer deadline"
    );
    Ok(())
}

/// Returns the time by which the node must have stopped. Also limits the phases that no timer can interrupt: closing the
/// databases, and the exit itself.
fn begin_stop(deadline: Duration) -> Instant {
    kill_after(deadline + KILL_AFTER_DEADLINE);
    Instant::now() + deadline
}

/// Awaits a phase of the stop. At `end` or on a further signal, calls `report_lost_steps` and ends the process.
async fn await_or_exit<T>(
    phase: impl Future<Output = T>,
    end: Instant,
    signals: &mut Signals,
    report_lost_steps: impl Fn() -> usize,
) -> T {
    // The phase must outlive `select!`, because dropping it closes the databases, which can block.
    tokio::pin!(phase);
    tokio::select! {
        output = &mut phase => return output,
        () = sleep_until(end) => {
            let lost_steps = report_lost_steps();
            tracing::error!(lost_steps, "the drain exceeded its deadline");
        }
        () = signals.next() => {
            let lost_steps = report_lost_steps();
            tracing::warn!(lost_steps, "received a second stop signal, exiting at once");
        }
    }
    exit_at_once(EXIT_CUT_SHORT)
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

impl Running {
    /// Returns the address under which people reach this node with a browser, without a slash at the end.
    #[must_use]
    pub fn url(&self) -> String {
        access::public_url(&self.node)
    }

    /// Returns whether the node has the web console. The binary may have been built without it.
    #[must_use]
    pub fn has_console(&self) -> bool {
        tidemill_console::index().is_some()
    }

    /// Stops the node: finishes the steps of its own workers, transfers its leaderships, closes its ports and flushes its
    /// store.
    pub async fn drain(mut self) {
        self.health
            .set_service_status("", tonic_health::ServingStatus::NotServing)
            .await;
        self.node.finishing.cancel();
        self.node.replica.offer_to_lead(false);
        self.node.replica.set_stopping(Stopping::Steps);
        let has_others = self.node.replica.members().len() > 1;
        let for_steps = self.node.config.time_for_steps();
        let notice = match has_others {
            true => self.node.config.drain_notice.min(for_steps),
            // Nobody else could serve the requests.
            false => Duration::ZERO,
        };
        tracing::info!(
            steps_s_max = for_steps.as_secs_f64(),
            notice_s = notice.as_secs_f64(),
            "running steps end, and load balancers notice that the node stops"
        );
        let steps_end = Instant::now() + for_steps;
        let workers = join(&mut self.http_steps, self.supervisor.stop());
        let (ended, ()) = join(timeout_at(steps_end, workers), sleep(notice)).await;
        if ended.is_err() {
            tracing::warn!(
                "most of `[drain] deadline` is over, but steps still run or wait for a leader; the node stops anyway"
            );
        }
        // Only a leader can store the answer, and the provider may not give it a second time.
        let left = steps_end.saturating_duration_since(Instant::now());
        let for_renewals = time_for_renewals(&self.node.config, left);
        let _ = timeout(for_renewals, oauth::renewals_ended(&self.node)).await;
        if has_others {
            let replica = &self.node.replica;
            // After these times, the others give up too.
            let _ = timeout_at(steps_end, replica.stop_together(Stopping::Answers)).await;
            // Until the others have taken over, callers wait for a leader.
            self.resign.cancel();
            join_all(&mut self.deciders).await;
            let others = timeout(OTHERS_ANSWER_TIMEOUT, replica.stop_together(Stopping::Done));
            let _ = join(replica.transfer_all(), others).await;
        }
        self.monitor.shutdown.cancel();
        self.close.cancel();
        let mut ports = self.ports;
        if !self.http_steps.is_finished() {
            // It reports the requests without an answer.
            ports.push(self.http_steps);
        }
        if timeout(REQUESTS_TIMEOUT, join_all(&mut ports))
            .await
            .is_err()
        {
            tracing::warn!("requests were aborted because they took too long");
            for port in ports {
                port.abort();
            }
        }
        if !has_others {
            self.resign.cancel();
            join_all(self.deciders).await;
        }
        self.stop.cancel();
        join_all(self.actors).await;
        let states: Vec<_> = self
            .node
            .replica
            .groups()
            .iter()
            .map(|group| (group.id(), group.state()))
            .collect();
        self.node.replica.drain().await;
        let flushed = tokio::task::spawn_blocking(move || {
            for (partition, state) in states {
                // The log still has all of this data. A flush only makes the next start faster.
                if let Err(error) = state.flush() {
                    tracing::warn!(%partition, %error, "could not flush the state");
                }
            }
        });
        if flushed.await.is_err() {
            tracing::error!("flushing panicked");
        }
        self.engine.stop().await;
    }
}

/// Returns how long the node keeps its leaderships for renewals of tokens, if the steps have `left` this much of their time.
/// Renewals also get a quarter of the time after the steps. That is at most 2 s, so other nodes that stop are still there.
fn time_for_renewals(config: &Config, left: Duration) -> Duration {
    let after_steps = config
        .drain_deadline
        .saturating_sub(config.time_for_steps());
    RENEWALS_TIMEOUT.min(left + after_steps / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_get_time_when_steps_have_used_up_theirs() {
        let mut config = Config::dev("unused");
        config.drain_deadline = Duration::from_secs(30);
        let time = |left| time_for_renewals(&config, left);
        assert_eq!(time(Duration::ZERO), OTHERS_ANSWER_TIMEOUT);
        assert_eq!(time(config.time_for_steps()), RENEWALS_TIMEOUT);
    }
}
