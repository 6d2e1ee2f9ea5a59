//! Limits and timeouts of the client and the worker. The server's limits are in `tidemill-types`.

use std::time::Duration;

/// Default total time for a call, retries included.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Default time for one attempt before the client tries another node.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Default time for connecting to one node.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer timeouts count as this one, because the clock overflows when `Duration::MAX` is added to it.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);
/// Interval of the probes on a connection with pending calls. The client notices a stopped node after this time plus
/// [`KEEP_ALIVE_TIMEOUT`].
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the answer to a probe may take.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// First pause between two attempts. Pauses double up to [`BACKOFF_MAX`] and have full jitter.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Maximum pause between two attempts.
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum pause of a worker that lacks a permission. It tries again because an administrator may grant it.
pub const DENIED_PAUSE_MAX: Duration = Duration::from_secs(30);
/// While a worker has no connection, it logs the reason once in this time.
pub const OUTAGE_LOGGED_EVERY: Duration = Duration::from_secs(60);
/// Extra time for a long poll, beyond the server's waiting time.
pub const LONG_POLL_SLACK: Duration = Duration::from_secs(10);
/// Timeout of `PushCode`: workers may install packages for 10 minutes, and the start comes after that.
pub const CODE_PUSH_TIMEOUT: Duration = Duration::from_secs(12 * 60);
/// Timeout of the test of a connection. The server may wait for a token, and then for the API.
pub const CONNECTION_TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of `RemoveMember`: the node first finishes its running steps. The server waits 10 s for them, and the client
/// repeats the request.
pub const MEMBER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Timeout of one attempt of `RemoveMember`. The server also waits 60 s until the node's replicas have moved.
pub const MEMBER_REMOVAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout of `StartFlow` and `StopFlow`. The server's own deadline is 30 s.
pub const FLOW_SWITCH_TIMEOUT: Duration = Duration::from_secs(40);
/// Minimum time between two refreshes of the member list.
pub const MEMBERS_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of nodes whose addresses a client keeps.
pub const NODES_MAX: usize = 64;
/// Maximum size of a response: a page of steps with their messages.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of a token and of the file that contains it.
pub const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// Number of entries that [`Pages`](crate::Pages) requests at once: the server's maximum.
pub const PAGE_SIZE: u32 = 1_000;

/// Maximum size of a start on the shared stream. A larger start is a separate call, so that no other start waits behind
/// it.
pub const START_SHARED_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of starts in one message. The rest goes into the next message.
pub const STARTS_PER_MESSAGE: usize = 256;
/// Maximum number of pending starts on one node's stream. Further starts are separate calls. The server's own limit is
/// higher.
pub const STARTS_UNDER_WAY_MAX: usize = 1_000;
/// An unused stream of starts ends after this time.
pub const START_STREAM_IDLE: Duration = Duration::from_secs(30);

/// Maximum number of tasks that a worker may hold at once.
pub const CONCURRENCY_MAX: u32 = 10_000;
/// Default number of tasks that a worker holds at once.
pub const CONCURRENCY_DEFAULT: u32 = 16;
/// Default lease of a task.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(30);
/// Minimum lease.
pub const LEASE_MIN: Duration = Duration::from_secs(1);
/// Maximum lease.
pub const LEASE_MAX: Duration = Duration::from_secs(60 * 60);
/// Maximum length of a worker's name in characters.
pub const WORKER_NAME_CHARS_MAX: usize = 128;
/// Maximum size of a progress text. Longer texts are truncated.
pub const PROGRESS_BYTES_MAX: usize = 1024;
/// Maximum size of the log of a task. The rest is cut off.
pub const LOG_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of completions in one message.
pub const COMPLETIONS_PER_MESSAGE_MAX: usize = 256;
/// A message with this many bytes gets no further completion. This is far below the server's limit for a message, so
/// only a single huge completion can come near that limit.
pub const COMPLETION_BYTES_PER_MESSAGE: usize = 512 * 1024;
/// Maximum size of an error or panic text sent to the server.
pub const ERROR_TEXT_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of renewals in one message: with their progress texts at most 256 KiB.
pub const RENEWALS_PER_MESSAGE_MAX: usize = 256;
/// Time without an answer after which a worker resends a completion on a live stream.
pub const RESEND_AFTER: Duration = Duration::from_secs(15);
/// Pause before a worker resends a completion that the server answered with `RETRY`. A large one waits longer.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of held tasks that a worker can report when it opens a stream.
pub const HOLDS_MAX: usize = 20_000;
/// A worker gets no new tasks once it has this many unanswered completions per unit of its concurrency.
pub const UNANSWERED_PER_PLACE: usize = 4;
/// Interval of the checks for due renewals, progress texts and resends.
pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);
/// Default time that a stopping worker waits for its handlers.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a stopping worker waits for the answers to its last completions.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a stopping worker keeps its stream open after it asked for no more tasks. Tasks that were already on their
/// way then run here instead of waiting for their leases to expire.
pub const STOP_LINGER: Duration = Duration::from_millis(150);
/// Maximum number of flows whose leader a client remembers.
pub const LEADERS_KEPT_MAX: usize = 1_024;
