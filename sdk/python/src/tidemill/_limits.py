"""Limits and timeouts. Those that the server also has are in `crates/types/src/limits.rs`."""

# All messages of a task together. The server would end the stream of a worker that sends 64 MiB.
RESULT_BYTES_MAX = 32 * 1024 * 1024
LOG_BYTES_MAX = 256 * 1024
# A progress text, or the code or the message of an error. The host hides secrets in them, and then cuts them to the
# server's lower limits.
TEXT_BYTES_MAX = 16 * 1024
CHECKPOINTS_MAX = 1000
CHECKPOINT_NAME_BYTES_MAX = 256
CHECKPOINT_BYTES_MAX = 4 * 1024 * 1024
# The part of the checkpoints that the messages of durable steps may take. The rest stays free for results.
SAVED_MESSAGES_BYTES_MAX = 1024 * 1024
PAUSE_SECONDS_MAX = 30 * 24 * 3600
REBOUNDS_MAX = 20
# The average number of occupied slots that a key of a dict may meet. Random keys meet 1, and multiples of a large power
# of two about 12.
KEY_COLLISIONS_MAX = 32
# A path in an error leaves out a longer key, and the parts that would make it longer.
PATH_KEY_CHARS_MAX = 256
PATH_CHARS_MAX = 1000
# Time for cancelled functions to clean up when the worker ends.
CLEANUP_SECONDS = 5.0
# An unused thread or connection ends after this time.
IDLE_SECONDS = 10.0

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
TOKEN_BYTES_MAX = 8 * 1024
ANSWER_BYTES_MAX = 64 * 1024 * 1024
ANSWER_HEADERS_MAX = 100
CONNECT_SECONDS = 3.0
ATTEMPT_SECONDS = 10.0
# The server holds one call of `result` for at most this time.
WAIT_SECONDS = 10.0
BACKOFF_SECONDS_MIN = 0.02
BACKOFF_SECONDS_MAX = 1.0
# A client has at most this number of calls under way, and as many again that wait for results. Further calls queue. A
# node takes 288 calls from one account on its HTTP port.
CALLS_MAX = 64
