//! All metrics of the server, with their names, help texts and labels. No label has an unlimited number of values.
//!
//! The store and the replica have counters of their own. Those are read only when somebody requests the metrics
//! (`metrics/scrape.rs`).

mod failures;
mod registry;
mod scrape;

use std::sync::Arc;

use tidemill_proto::code_name;
use tokio::time::Instant;
use tonic::Code;

pub use failures::FlowFailures;
pub use registry::{Age, Counter, Family, Gauge, Histogram, Registry};
pub use scrape::Sources;

const SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
const COUNTS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0, 2_048.0, 4_096.0, 8_192.0,
];
const BYTES: &[f64] = &[
    256.0,
    1_024.0,
    4_096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
];
const LATENESS_SECONDS: &[f64] = &[0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 600.0, 3_600.0, 86_400.0];
const SEQUENCE: &[f64] = &[
    1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 50.0, 100.0, 1_000.0, 10_000.0,
];

/// All metrics of a node.
#[allow(missing_docs)] // `new` has a help text for each metric
pub struct Metrics {
    registry: Registry,
    pub batches_proposed: Arc<Family<Counter>>,
    pub batches_committed: Arc<Family<Counter>>,
    pub batch_commands: Arc<Family<Histogram>>,
    pub batch_rows: Arc<Family<Histogram>>,
    pub batch_bytes: Arc<Family<Histogram>>,
    pub commit_seconds: Arc<Family<Histogram>>,
    pub mailbox_commands: Arc<Family<Gauge>>,
    pub time_ahead: Arc<Family<Gauge>>,
    pub clock_ahead: Arc<Gauge>,
    pub clock_difference: Arc<Gauge>,
    pub backlog_steps: Arc<Family<Gauge>>,
    pub backlog_oldest: Arc<Family<Age>>,
    pub commands: Arc<Family<Counter>>,
    pub commands_rejected: Arc<Family<Counter>>,
    pub commands_shed: Arc<Family<Counter>>,
    pub epochs: Arc<Family<Counter>>,
    pub epoch_failures: Arc<Family<Counter>>,
    pub panics: Arc<Family<Counter>>,
    pub quarantined: Arc<Family<Counter>>,
    pub faults: Arc<Family<Counter>>,
    pub executions_started: Arc<Family<Counter>>,
    pub executions_ended: Arc<Family<Counter>>,
    pub commits_in_sequence: Arc<Histogram>,
    pub failures: FlowFailures,
    pub stored: Arc<Family<Gauge>>,
    pub schedules_late: Arc<Histogram>,
    pub tasks_leased: Arc<Counter>,
    pub tasks_completed: Arc<Family<Counter>>,
    pub leases_expired: Arc<Counter>,
    pub leases_freed: Arc<Counter>,
    pub sessions_superseded: Arc<Counter>,
    pub worker_sessions: Arc<Gauge>,
    pub worker_sessions_opened: Arc<Counter>,
    pub worker_sessions_closed: Arc<Counter>,
    pub worker_tasks_delivered: Arc<Counter>,
    pub worker_tasks_in_hand: Arc<Gauge>,
    pub http_steps_in_hand: Arc<Gauge>,
    pub http_steps: Arc<Family<Counter>>,
    pub http_seconds: Arc<Histogram>,
    pub connection_tokens: Arc<Family<Counter>>,
    pub forwards: Arc<Family<Counter>>,
    pub requests: Arc<Family<Counter>>,
    pub request_seconds: Arc<Family<Histogram>>,
    pub webhooks: Arc<Family<Counter>>,
    pub webhook_seconds: Arc<Family<Histogram>>,
    pub webhooks_shed: Arc<Family<Counter>>,
    pub webhooks_held: Arc<Gauge>,
    pub answers_waiting: Arc<Gauge>,
    pub answers_lost: Arc<Family<Counter>>,
    pub certificate_days_left: Arc<Family<Gauge>>,
    pub secrets_fault: Arc<Gauge>,
    pub journal_fault: Arc<Gauge>,
    pub journal_bytes: Arc<Family<Gauge>>,
    pub problems: Arc<Family<Gauge>>,
    pub backups_sent: Arc<Counter>,
    pub tokens_expiring: Arc<Gauge>,
    pub agents_absent: Arc<Gauge>,
    pub sources: Sources,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Counts a request on the gRPC port, or one start on a stream of starts.
    pub fn requested(&self, rpc: &str, code: Code, begun: Instant) {
        self.requested_alike(rpc, code, begun, 1);
    }

    /// Counts `times` requests that were answered together and with the same status.
    pub fn requested_alike(&self, rpc: &str, code: Code, begun: Instant, times: u64) {
        self.requests.with(&[rpc, code_name(code)]).add(times);
        let seconds = begun.elapsed().as_secs_f64();
        let family = self.request_seconds.with(&[rpc]);
        family.observe_many(seconds, times);
    }

    /// Declares all metrics.
    #[must_use]
    pub fn new() -> Self {
        let mut r = Registry::default();
        Self {
            batches_proposed: r.counters(
                "tidemill_raft_batches_proposed_total",
                "Batches that this node's leaders proposed.",
                &["partition"],
            ),
            batches_committed: r.counters(
                "tidemill_raft_batches_committed_total",
                "Batches that this node's leaders proposed and that were applied.",
                &["partition"],
            ),
            batch_commands: r.histograms(
                "tidemill_raft_batch_size_commands",
                "Commands decided in one batch.",
                &["partition"],
                COUNTS,
            ),
            batch_rows: r.histograms(
                "tidemill_raft_batch_size_rows",
                "Rows and journal records in one batch.",
                &["partition"],
                COUNTS,
            ),
            batch_bytes: r.histograms(
                "tidemill_raft_batch_size_bytes",
                "Bytes of one batch.",
                &["partition"],
                BYTES,
            ),
            commit_seconds: r.histograms(
                "tidemill_raft_commit_duration_seconds",
                "Time from the proposal of a batch until it is applied on the leader.",
                &["partition"],
                SECONDS,
            ),
            mailbox_commands: r.gauges(
                "tidemill_actor_mailbox_commands",
                "Commands that wait for the partition's leader.",
                &["partition"],
            ),
            time_ahead: r.gauges(
                "tidemill_clock_partition_ahead_seconds",
                "How far the time of a partition that this node leads is ahead of the node's time. The partition's schedules fire early by this. It shrinks by a tenth of the time that passes.",
                &["partition"],
            ),
            clock_ahead: r.gauge(
                "tidemill_clock_wall_ahead_seconds",
                "How far this node's wall clock is ahead of the time that the node uses (negative: behind). If it is not 0, the clock has just jumped, or most nodes have another time.",
            ),
            clock_difference: r.gauge(
                "tidemill_clock_difference_seconds",
                "How far this node's wall clock is ahead of the median of all nodes' clocks (negative: behind).",
            ),
            backlog_steps: r.gauges(
                "tidemill_backlog_steps",
                "Pending steps of a partition that this node leads.",
                &["partition"],
            ),
            backlog_oldest: r.ages(
                "tidemill_backlog_oldest_seconds",
                "For how long the oldest pending step of a partition that this node leads has waited for a worker. A new leader counts from its start.",
                &["partition"],
            ),
            commands: r.counters(
                "tidemill_actor_commands_total",
                "Commands decided, by name.",
                &["command"],
            ),
            commands_rejected: r.counters(
                "tidemill_actor_commands_rejected_total",
                "Commands rejected because the state does not allow them, by error code.",
                &["code"],
            ),
            commands_shed: r.counters(
                "tidemill_actor_commands_shed_total",
                "Commands rejected before they were decided, by reason: too many commands (queue), too long a wait (wait), too many bytes (bytes), the same error as an earlier start on the stream (again), or a disk that is nearly full (disk).",
                &["reason"],
            ),
            epochs: r.counters(
                "tidemill_actor_epochs_total",
                "Epochs that began on this node.",
                &["partition"],
            ),
            epoch_failures: r.counters(
                "tidemill_actor_epoch_failures_total",
                "Epochs that ended because a proposal failed or had an unknown outcome.",
                &["partition"],
            ),
            panics: r.counters(
                "tidemill_actor_panics_total",
                "Panics in a partition's logic. Each one is a bug; please report it with the server log.",
                &["partition"],
            ),
            quarantined: r.counters(
                "tidemill_actor_quarantined_total",
                "Commands put into quarantine because they caused repeated panics.",
                &["partition"],
            ),
            faults: r.counters(
                "tidemill_actor_faults_total",
                "How often a partition stopped on this node because its data is damaged.",
                &["partition"],
            ),
            executions_started: r.counters(
                "tidemill_execution_started_total",
                "Executions started.",
                &["partition"],
            ),
            executions_ended: r.counters(
                "tidemill_execution_ended_total",
                "Executions ended, by state.",
                &["state"],
            ),
            commits_in_sequence: r.histogram(
                "tidemill_execution_commits_in_sequence",
                "Batches that changed an execution, from its start to its end. Each one waited for the one before.",
                SEQUENCE,
            ),
            failures: FlowFailures::declare(&mut r),
            stored: r.gauges(
                "tidemill_flow_stored_bytes",
                "Approximate size of the stored executions of the flows that store the most. While disk space is scarce, also of their node states, plans and ledgers.",
                failures::LABELS,
            ),
            schedules_late: r.histogram(
                "tidemill_schedule_late_seconds",
                "How late the occurrences of schedules were decided. The time begins when an occurrence is due, its jitter included.",
                LATENESS_SECONDS,
            ),
            tasks_leased: r.counter("tidemill_task_leased_total", "Tasks leased to workers."),
            tasks_completed: r.counters(
                "tidemill_task_completed_total",
                "Completions sent by workers, by result.",
                &["status"],
            ),
            leases_expired: r.counter(
                "tidemill_task_leases_expired_total",
                "Leases that expired before their task was completed.",
            ),
            leases_freed: r.counter(
                "tidemill_task_leases_freed_total",
                "Leases that ended early because the worker reconnected without the task, which was lost with a node.",
            ),
            sessions_superseded: r.counter(
                "tidemill_worker_sessions_superseded_total",
                "Worker sessions that a partition's leader rejected or ended because the same worker has a newer one.",
            ),
            worker_sessions: r.gauge(
                "tidemill_worker_sessions",
                "Open worker sessions on this node: streams, and running PollTasks calls.",
            ),
            worker_sessions_opened: r.counter(
                "tidemill_worker_sessions_opened_total",
                "Worker sessions opened on this node.",
            ),
            worker_sessions_closed: r.counter(
                "tidemill_worker_sessions_closed_total",
                "Worker sessions closed on this node.",
            ),
            worker_tasks_delivered: r.counter(
                "tidemill_worker_tasks_delivered_total",
                "Tasks that this node delivered to its workers, from the leaders of all partitions.",
            ),
            worker_tasks_in_hand: r.gauge(
                "tidemill_worker_tasks_in_hand",
                "Tasks leased to the workers of this node and neither completed nor lost.",
            ),
            http_steps_in_hand: r.gauge(
                "tidemill_http_steps_in_hand",
                "`http` steps leased to this node and neither completed nor lost.",
            ),
            http_steps: r.counters(
                "tidemill_http_step_total",
                "Attempts of `http` steps that this node has ended, by outcome: succeeded, failed (the step may be retried), unknown \
                 (the request may have taken effect), throttled (the API asked to wait), or not_begun (the connection is too busy, \
                 or the node stops).",
                &["outcome"],
            ),
            http_seconds: r.histogram(
                "tidemill_http_request_duration_seconds",
                "Time from sending a request of an `http` step until its answer is complete or the request has failed.",
                SECONDS,
            ),
            connection_tokens: r.counters(
                "tidemill_connection_token_requests_total",
                "Requests for tokens of connections that this node has sent, by outcome: issued, no_answer, later (the provider \
                 cannot answer now), or refused (somebody must authorize the connection again).",
                &["outcome"],
            ),
            forwards: r.counters(
                "tidemill_forward_total",
                "Calls that this node forwarded to a partition's leader on another node, by outcome: answered, refused \
                 (an error that concerns the caller), not_leader, or failed (no answer).",
                &["partition", "outcome"],
            ),
            requests: r.counters(
                "tidemill_request_total",
                "Requests on the gRPC port, by method and gRPC status. For streams, this is the status at their start.",
                &["rpc", "status"],
            ),
            request_seconds: r.histograms(
                "tidemill_request_duration_seconds",
                "Time until the first part of the response, by method.",
                &["rpc"],
                SECONDS,
            ),
            webhooks: r.counters(
                "tidemill_webhook_request_total",
                "Webhook requests answered, by HTTP method and status.",
                &["method", "status"],
            ),
            webhook_seconds: r.histograms(
                "tidemill_webhook_duration_seconds",
                "Time from the headers of a webhook request to its response, by kind: async, wait or refused.",
                &["kind"],
                SECONDS,
            ),
            webhooks_shed: r.counters(
                "tidemill_webhook_shed_total",
                "Webhook requests answered with status 429, by the limit that was exceeded.",
                &["reason"],
            ),
            webhooks_held: r.gauge(
                "tidemill_webhook_held_requests",
                "Webhook requests that wait for the response of their execution.",
            ),
            answers_waiting: r.gauge(
                "tidemill_answer_waiting_bytes",
                "Memory of answers that wait for slow readers, on all public ports.",
            ),
            answers_lost: r.counters(
                "tidemill_answer_lost_total",
                "Answers that slow readers have lost: the reader took nothing for too long (time), or too many answers waited (memory).",
                &["reason"],
            ),
            certificate_days_left: r.gauges(
                "tidemill_tls_certificate_left_days",
                "Days until this node's certificate ends. Without certificates, this metric is missing.",
                &["file"],
            ),
            problems: r.gauges(
                "tidemill_problem_count",
                "Problems that `tidemill cluster status` shows, by kind, as this node sees them.",
                &["problem"],
            ),
            secrets_fault: r.gauge(
                "tidemill_secrets_fault_state",
                "1 if this node cannot read the stored secrets, because its key is missing or wrong.",
            ),
            journal_fault: r.gauge(
                "tidemill_journal_fault_state",
                "1 if old records of the journal cannot be archived or will be lost. `tidemill cluster status` says why.",
            ),
            journal_bytes: r.gauges(
                "tidemill_journal_size_bytes",
                "Approximate size of the journal of a partition that this node leads, on each node and without compression.",
                &["partition"],
            ),
            backups_sent: r.counter(
                "tidemill_backup_sent_total",
                "Backups that this node has sent completely.",
            ),
            tokens_expiring: r.gauge(
                "tidemill_access_tokens_expiring",
                "Tokens of accounts that expire within 14 days, without those of logins. Counted each hour.",
            ),
            agents_absent: r.gauge(
                "tidemill_agents_absent",
                "Agents with machines of which none is connected. Only the leader of partition 1 counts them, every 10 seconds.",
            ),
            sources: Sources::declare(&mut r),
            registry: r,
        }
    }

    /// Returns all metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self) -> String {
        self.registry.render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_have_a_prefix_and_only_counters_end_in_total() {
        let metrics = Metrics::new();
        for line in metrics
            .render()
            .lines()
            .filter(|line| line.starts_with("# TYPE"))
        {
            let mut words = line.split(' ').skip(2);
            let (name, kind) = (words.next().expect("name"), words.next().expect("kind"));
            assert!(
                name.starts_with("tidemill_") || name.starts_with("process_"),
                "{name}"
            );
            assert_eq!(
                name.ends_with("_total"),
                kind == "counter",
                "{name} is a {kind}"
            );
        }
    }
}
