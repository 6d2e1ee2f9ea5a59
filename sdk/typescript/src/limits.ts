// Limits and timeouts. Those that crates/sdk/src/limits.rs also has mean the same there.

export const CALL_TIMEOUT_MS = 30_000
/** Time for one attempt, before the client tries another node. */
export const ATTEMPT_TIMEOUT_MS = 10_000
/** Longer than `PING_TIMEOUT_MS`, because a connection that was idle is first checked with a ping. */
export const CONNECT_TIMEOUT_MS = 4_000
export const PING_INTERVAL_MS = 5_000
export const PING_TIMEOUT_MS = 3_000
export const BACKOFF_MIN_MS = 20
export const BACKOFF_MAX_MS = 1_000
/** Maximum pause of a worker that lacks a permission. It tries again because an administrator may grant it. */
export const DENIED_PAUSE_MAX_MS = 30_000
export const OUTAGE_LOGGED_EVERY_MS = 60_000
/** Length of one poll for a result: short enough to notice a lost node, long enough to be cheap. */
export const WAIT_POLL_MS = 20_000
export const MEMBERS_REFRESH_INTERVAL_MS = 5_000
export const NODES_MAX = 64
export const ANSWER_BYTES_MAX = 64 * 1024 * 1024
export const TOKEN_BYTES_MAX = 8 * 1024
/** Deeper values are refused before they exhaust the stack. The server's own limit is lower. */
export const JSON_DEPTH_MAX = 500

export const CONCURRENCY_DEFAULT = 16
export const CONCURRENCY_MAX = 10_000
export const LEASE_DEFAULT_MS = 30_000
export const LEASE_MIN_MS = 1_000
export const LEASE_MAX_MS = 3_600_000
export const WORKER_NAME_CHARS_MAX = 128
export const PROGRESS_BYTES_MAX = 1024
export const LOG_BYTES_MAX = 256 * 1024
export const ERROR_TEXT_BYTES_MAX = 4 * 1024
/** Shorter secrets are not hidden, because many harmless texts contain them too. */
export const SECRET_CHARS_MIN = 8
/** A larger completion could end the stream each time it is sent. The server's limit for a result is lower. */
export const COMPLETION_BYTES_MAX = 32 * 1024 * 1024
/** The server ends a stream with 500,000 items in one request. This leaves room for the rest of it. */
export const COMPLETION_ITEMS_MAX = 400_000
export const COMPLETIONS_PER_MESSAGE_MAX = 256
/** A message with this many bytes gets no further completion. */
export const COMPLETION_BYTES_PER_MESSAGE = 512 * 1024
export const RENEWALS_PER_MESSAGE_MAX = 256
/** Time without an answer after which a completion is sent again on a live stream. */
export const RESEND_AFTER_MS = 15_000
export const RETRY_PAUSE_MS = 50
/** Each byte of a completion adds this time to that pause. */
export const RETRY_PAUSE_MS_PER_BYTE = 0.002
export const RETRY_PAUSE_MS_MAX = 5_000
export const HOLDS_MAX = 20_000
/** A worker takes no tasks while it has this many unanswered completions per unit of its concurrency. */
export const UNANSWERED_PER_PLACE = 4
export const HOUSEKEEPING_INTERVAL_MS = 100
export const DRAIN_TIMEOUT_MS = 30_000
/** Time that a stopping worker waits for the answers to its last completions. */
export const FLUSH_TIMEOUT_MS = 10_000
/** Time that a stopping worker waits for tasks that were already on their way. */
export const STOP_LINGER_MS = 150

export const STEP_NAME_BYTES_MAX = 256
/** For the checkpoints of a step, together. */
export const CHECKPOINT_BYTES_MAX = 4 * 1024 * 1024
/** The part of the checkpoints that the messages of durable steps may take. The rest stays free for results. */
export const SAVED_MESSAGES_BYTES_MAX = 1024 * 1024
export const CHECKPOINTS_MAX = 1_000
export const SLEEP_MAX_MS = 30 * 24 * 3_600_000

/** Number of unknown options that a process warns of. */
export const WARNED_OPTIONS_MAX = 100

/** Throws unless a setting is a whole number within its limits. */
export function within(setting: string, value: number, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value
  throw new RangeError(`${setting} is ${value}: whole numbers from ${min} to ${max} are allowed`)
}
