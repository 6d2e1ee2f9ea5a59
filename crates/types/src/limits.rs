//! All limits of Tidemill, each defined once.
//!
//! Units come last in the names: `_MS` are milliseconds, `_BYTES` bytes and `_CHARS` Unicode characters. A limit
//! without a unit is a count. Code that rejects a value names the limit in its message. docs/limits.md names the test
//! that reaches each limit.
// Long because: it lists all limits in one place.

// Flow documents.

/// Maximum size of a text with flow documents, and of one document in canonical form.
pub const FLOW_DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of documents in one text (a YAML stream or an array).
pub const FLOW_DOCUMENTS_PER_TEXT_MAX: usize = 1_000;
/// Maximum nesting of arrays and objects in a document.
pub const FLOW_DOCUMENT_DEPTH_MAX: usize = 64;
/// Maximum number of scalars, arrays and objects in one text, counted after expanding YAML aliases.
pub const FLOW_DOCUMENT_VALUES_MAX: usize = 500_000;
/// Maximum number of opening brackets and braces in one YAML text, including those in strings and comments.
pub const FLOW_YAML_BRACKETS_MAX: usize = 16_384;
/// Maximum length of a number in YAML.
pub const FLOW_YAML_NUMBER_BYTES_MAX: usize = 128;
/// Maximum number of problems reported for one text. The last one then says that there are more.
pub const FLOW_PROBLEMS_MAX: usize = 1_000;
/// Maximum length of the name of a flow or a flow node.
pub const FLOW_NAME_CHARS_MAX: usize = 256;
/// Maximum length of the description of a flow or a flow node.
pub const FLOW_DESCRIPTION_CHARS_MAX: usize = 8_192;
/// Maximum number of labels on a flow.
pub const FLOW_LABELS_MAX: usize = 64;
/// Maximum length of a label's key.
pub const FLOW_LABEL_KEY_CHARS_MAX: usize = 64;
/// Maximum length of a label's value.
pub const FLOW_LABEL_VALUE_CHARS_MAX: usize = 256;
/// Maximum length of the label of an execution. A longer one is cut.
pub const EXECUTION_LABEL_CHARS_MAX: usize = 100;
/// Maximum number of fields in a form.
pub const FORM_FIELDS_MAX: usize = 64;
/// Maximum length of the name of a form's field.
pub const FORM_NAME_CHARS_MAX: usize = 64;
/// Maximum number of roles in `waitFor.from`.
pub const WAIT_ROLES_MAX: usize = 16;
/// How long a step waits for its answer without `waitFor.within`: 7 days.
pub const WAIT_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Maximum length of the name of a signal, and of its key.
pub const SIGNAL_TEXT_CHARS_MAX: usize = 256;
/// For how long a signal is kept without `keep`, if no step waits for it: 1 hour.
pub const SIGNAL_KEPT_MS_DEFAULT: u64 = 60 * 60 * 1_000;
/// Maximum of `keep`: 30 days.
pub const SIGNAL_KEPT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Maximum number of signals that are kept for one flow.
pub const SIGNALS_KEPT_MAX: u32 = 10_000;
/// Maximum size of the answer for a step with `waitFor`.
pub const STEP_ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of flow nodes in a flow.
pub const FLOW_NODES_MAX: usize = 1_000;
/// Maximum number of edges in a flow.
pub const FLOW_EDGES_MAX: usize = 5_000;
/// Maximum length of the id of a flow node or an edge. OIH allows 30 characters for a node and 10 for an edge.
pub const FLOW_NODE_ID_CHARS_MAX: usize = 64;
/// Maximum length of a component's name or id, a function's name, a connection's id and a flow's type.
pub const FLOW_REFERENCE_CHARS_MAX: usize = 128;
/// Maximum size of an expression.
pub const FLOW_EXPRESSION_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of all regular expressions of a flow or a connection, once they are compiled. A simple one has a few
/// kilobytes.
pub const DOCUMENT_REGEX_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of names, values, operators and brackets in all expressions of a flow or a connection.
pub const DOCUMENT_TOKENS_MAX: usize = 100_000;
/// Maximum number of attempts of a step, including the first one.
pub const RETRY_ATTEMPTS_MAX: u32 = 1_000;
/// Maximum delay between two attempts: 7 days.
pub const RETRY_DELAY_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Maximum factor between one retry delay and the next.
pub const RETRY_MULTIPLIER_MAX: u32 = 100;
/// Maximum timeout of a step or an execution, maximum duration of a wait, and maximum retention: 3,660 days.
pub const FLOW_DURATION_MS_MAX: u64 = 3_660 * 24 * 60 * 60 * 1_000;
/// Maximum `concurrency` of a flow node.
pub const FLOW_NODE_CONCURRENCY_MAX: u32 = 10_000;
/// Maximum `concurrency.max` of a flow.
pub const FLOW_CONCURRENCY_MAX: u32 = 10_000;
/// Maximum number of executions that wait for their turn with the same key. Occurrences of schedules may exceed it.
pub const KEY_WAITING_MAX: usize = 10_000;
/// Maximum `loop.maxIterations` of a flow node. The same as the maximum number of steps in an execution.
pub const FLOW_NODE_ITERATIONS_MAX: u32 = 100_000;

// Schedules.

/// Maximum size of a cron expression.
pub const CRON_EXPRESSION_BYTES_MAX: usize = 512;
/// Minimum `every`. Each occurrence writes a row and starts an execution, so a shorter interval would be a busy
/// loop.
pub const SCHEDULE_EVERY_MS_MIN: u64 = 100;
/// Maximum `every`: 3,660 days.
pub const SCHEDULE_EVERY_MS_MAX: u64 = 3_660 * 24 * 60 * 60 * 1_000;
/// Maximum `jitter`: 1 day.
pub const SCHEDULE_JITTER_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Maximum `catchUp.window`: 3,660 days.
pub const SCHEDULE_CATCH_UP_WINDOW_MS_MAX: u64 = 3_660 * 24 * 60 * 60 * 1_000;
/// Maximum number of occurrences in one backfill.
pub const BACKFILL_OCCURRENCES_MAX: usize = 10_000;
/// Maximum number of backfills of one flow that run at the same time.
pub const BACKFILLS_RUNNING_MAX: usize = 4;
/// Number of backfills that are kept for each flow. Older ones are deleted after they have ended.
pub const BACKFILLS_KEPT_MAX: usize = 64;
/// Number of pause and resume requests that are remembered for each schedule, to recognise repeated ones.
pub const SCHEDULE_REQUESTS_KEPT_MAX: usize = 16;
/// A change of the wall clock counts as a jump if it is larger than this.
pub const CLOCK_JUMP_MS_MAX: u64 = 10_000;
/// A node follows a jump of its wall clock only after this time. A jump that is reversed earlier has no effect.
pub const CLOCK_JUMP_LASTING_MS: u64 = 10_000;
/// A jump ahead by more than this is probably an error, not a correction: a minute.
pub const CLOCK_FAR_JUMP_MS: u64 = 60 * 1_000;
/// A node follows such a jump only after this time. So there is time to notice and correct the clock.
pub const CLOCK_FAR_JUMP_LASTING_MS: u64 = 10 * 60 * 1_000;
/// If the time of a partition is ahead of the clocks by more than this, it is set back. Otherwise it runs slower until
/// they have caught up.
pub const TIME_AHEAD_MS_MAX: u64 = 60 * 60 * 1_000;
/// The time of a partition is set back after it has been ahead for this time.
pub const TIME_AHEAD_LASTING_MS: u64 = 10 * 60 * 1_000;
/// How long a node compares its clock with the times that it has received from other nodes.
pub const CLOCK_HEARD_MS_MAX: u64 = 10_000;
/// If the last batch is older than this, a new leader treats the time since then as a jump of the clock. It cannot
/// distinguish a jump from a long outage.
pub const OUTAGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// A leader that has proposed nothing for this time proposes an empty batch, which records its time: 2 hours.
pub const WITHOUT_BATCH_MS_MAX: u64 = 2 * 60 * 60 * 1_000;
/// Number of clock jumps that a partition remembers. It extends retention times by them. With more jumps, the two
/// oldest are combined.
pub const CLOCK_JUMPS_KEPT_MAX: usize = 16;
/// Maximum number of occurrences in one preview.
pub const SCHEDULE_PREVIEW_MAX: usize = 10_000;

// Resources.

/// Maximum length of the name of a resource.
pub const RESOURCE_NAME_CHARS_MAX: usize = 100;
/// Maximum number of labels on a resource.
pub const RESOURCE_LABELS_MAX: usize = 32;
/// Maximum length of the key of a resource's label.
pub const RESOURCE_LABEL_KEY_CHARS_MAX: usize = 100;
/// Maximum length of the value of a resource's label.
pub const RESOURCE_LABEL_VALUE_CHARS_MAX: usize = 200;
/// Maximum length of the description of a resource, and of the display name of a user.
pub const RESOURCE_TEXT_CHARS_MAX: usize = 1_000;
/// Maximum number of roles that one account has.
pub const GRANTS_MAX: usize = 100;
/// Maximum number of items in all lists and maps of one resource.
pub const RESOURCE_ITEMS_MAX: usize = 10_000;
/// Maximum number of environments that a tenant has besides `default`.
pub const ENVIRONMENTS_MAX: usize = 20;
/// Maximum length of the name of an environment.
pub const ENVIRONMENT_NAME_CHARS_MAX: usize = 32;
/// Maximum number of earlier versions to which a deployment can go back, and of those that it remembers as taken back.
pub const VERSIONS_REMEMBERED_MAX: usize = 10;
/// Maximum number of accounts that own one flow.
pub const FLOW_OWNERS_MAX: usize = 32;
/// Maximum number of private flows that one account has created, and of those that others share with it.
pub const PRIVATE_FLOWS_MAX: usize = 1_000;
/// Maximum number of resources that are deleted together: an account with all the tokens that it can have.
pub const RESOURCES_DELETED_MAX: usize = 1 + ACCOUNT_TOKENS_MAX + 3 * TEMPORARY_TOKENS_MAX;
/// Maximum size of all resources of a tenant, such as accounts, tokens and connections: about 40,000 small ones. Logins and
/// changes of existing resources may use as much again.
pub const TENANT_RESOURCE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Maximum number of tokens of one account. Logins still get one.
pub const ACCOUNT_TOKENS_MAX: usize = 1_000;
/// Maximum number of temporary tokens that one account has from its logins, from its limited logins, and from other
/// accounts. In each of these groups, a new one replaces the one that ends first.
pub const TEMPORARY_TOKENS_MAX: usize = 100;
/// Maximum number of settings of a flow's Python code.
pub const CODE_SETTINGS_MAX: usize = 100;
/// Maximum total size of the settings of a flow's Python code.
pub const CODE_SETTINGS_BYTES_MAX: usize = 128 * 1024;

/// Maximum size of a connection, with everything that it contains.
pub const CONNECTION_BYTES_MAX: usize = 256 * 1024;
/// Maximum `rateLimit.per` of a connection: 1 day.
pub const CONNECTION_RATE_PERIOD_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of connections whose decrypted secrets a node keeps in memory, and of flows whose settings it keeps.
pub const CONNECTIONS_KEPT_MAX: usize = 1_000;
/// Maximum life of a connection's tokens: 1 year. A longer one counts as 1 year.
pub const CONNECTION_TOKEN_LIFE_MS_MAX: u64 = 365 * 24 * 60 * 60 * 1_000;
/// Maximum size of the tokens or cookies of one connection. Larger ones count as a refusal by the provider.
pub const CONNECTION_TOKEN_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of the stored tokens of a tenant's connections: about 10,000 usual ones. Renewals may use as much again.
pub const TENANT_TOKEN_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Maximum length of a provider's explanation why it issues no tokens.
pub const CONNECTION_PROBLEM_CHARS_MAX: usize = 500;
/// Maximum time for a provider's answer to a request for tokens.
pub const CONNECTION_TOKEN_REQUEST_MS_MAX: u64 = 10_000;
/// Maximum time from the beginning of such a request until its result is stored. Only then may the next leader repeat
/// it.
pub const CONNECTION_TOKEN_ATTEMPT_MS_MAX: u64 = 20_000;
/// Maximum time in which a person must confirm the authorization of a connection: 10 minutes.
pub const CONNECTION_AUTHORIZATION_MS_MAX: u64 = 10 * 60 * 1_000;
/// Maximum number of connections whose tokens the catalog's leader renews at the same time. Further ones wait.
pub const CONNECTION_RENEWALS_MAX: usize = 256;
/// Maximum number of these connections that belong to the same tenant.
pub const CONNECTION_RENEWALS_PER_TENANT_MAX: usize = 32;

// Passwords.

/// Minimum length of a password.
pub const PASSWORD_CHARS_MIN: usize = 12;
/// Maximum length of a password.
pub const PASSWORD_CHARS_MAX: usize = 256;
/// Maximum number of passwords of strangers that a node hashes at the same time. Each one needs 19 MiB. People who have
/// logged in before have the same number for themselves.
pub const PASSWORDS_HASHED_MAX: usize = 2;
/// Maximum number of requests of strangers on a node that wait to hash a password. For people who have logged in before,
/// it is the same number.
pub const PASSWORDS_WAITING_MAX: usize = 256;
/// Maximum number of accounts and addresses whose failed logins a node remembers.
pub const FAILED_LOGINS_KEPT_MAX: usize = 100_000;

// Single sign-on.

/// Maximum size of an answer from the provider of single sign-on.
pub const PROVIDER_ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of logins on a node that wait for the provider of single sign-on at the same time.
pub const PROVIDER_LOGINS_MAX: usize = 64;
/// Number of answers of the provider that a node remembers, so that each login is good for one request to the provider.
pub const PROVIDER_ANSWERS_KEPT_MAX: usize = 10_000;

// Logins of command lines.

/// How long a person can confirm the login of a command line: 10 minutes.
pub const PENDING_LOGIN_MS_MAX: u64 = 10 * 60 * 1_000;
/// Maximum number of logins of command lines that wait for a person. A new one replaces the oldest one of the site with the
/// most.
pub const PENDING_LOGINS_MAX: usize = 1_000;
/// Maximum number of logins of the command lines at one address that wait for a person. A new one replaces the oldest. The
/// address can begin this number at once at a node, and then one in each second.
pub const LOGINS_BEGUN_PER_ADDRESS_MAX: usize = 100;
/// Maximum number of tokens whose last use a node reports at once. Each node sends one report in 5 minutes.
pub const TOKENS_REPORTED_MAX: usize = 1_000;

// Requests.

/// Maximum length of a request id.
pub const REQUEST_ID_CHARS_MAX: usize = 128;
/// Maximum size of an answer that the catalog keeps for repeated requests.
pub const KEPT_ANSWER_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of the reason of a cancellation.
pub const REASON_CHARS_MAX: usize = 1_024;
/// Maximum page size of a list.
pub const PAGE_SIZE_MAX: u32 = 1_000;
/// Default page size of a list.
pub const PAGE_SIZE_DEFAULT: u32 = 50;

// Executions.

/// Default for the maximum size of a message.
pub const MESSAGE_BYTES_DEFAULT: usize = 4 * 1024 * 1024;
/// Largest value that can be configured for the maximum size of a message.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a message without its data and attachments: headers, names and metadata.
pub const MESSAGE_HEAD_BYTES_MAX: usize = 128 * 1024;
/// Maximum total size of the messages of one completion. The same as for one message of the maximum size.
pub const COMPLETION_BYTES_MAX: usize = MESSAGE_BYTES_MAX + MESSAGE_HEAD_BYTES_MAX;
/// Maximum total number of the messages, headers, attachments and targets of one completion. More fail the step.
pub const COMPLETION_ITEMS_MAX: usize = 100_000;
/// Maximum total size of the messages that a `join: all` flow node of a worker component receives. Built-in
/// components combine the messages into one, so the limit of a message applies there.
pub const JOIN_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// Maximum number of messages that wait at all `join: all` flow nodes of an execution.
pub const JOIN_MESSAGES_MAX: usize = 100_000;
/// Maximum number of messages that all steps of an execution receive. Each page of a step counts them again.
pub const EXECUTION_INPUTS_MAX: usize = 1_000_000;
/// Maximum number of steps in an execution.
pub const EXECUTION_STEPS_MAX: u32 = 100_000;
/// Maximum number of messages that one step may return, and of new steps that these messages may create.
pub const STEP_FAN_OUT_MAX: usize = 10_000;
/// Maximum size of the place at which the next page of an `http` step continues.
pub const STEP_PLACE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the state of a flow node.
pub const NODE_STATE_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of the log of an attempt. The rest is cut off.
pub const STEP_LOG_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of times in a row that a step may ask to run again later. The same as in OIH.
pub const REBOUNDS_MAX: u32 = 20;
/// Maximum delay of a rebound: 30 days.
pub const REBOUND_DELAY_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// A step fails after this number of expired leases, because it probably crashes its workers.
pub const LEASES_LOST_MAX: u32 = 10;
/// Maximum length of a worker's instance id.
pub const WORKER_INSTANCE_CHARS_MAX: usize = 64;
/// Maximum number of tasks that a worker may report as still held when it opens a session.
pub const WORKER_HOLDS_MAX: usize = 20_000;
/// Maximum size of the message of a step's error. Longer messages are truncated.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of the code of a step's error. Longer codes are truncated.
pub const ERROR_CODE_BYTES_MAX: usize = 128;
/// Maximum size of the details of a step's error. Larger details are dropped.
pub const ERROR_DETAILS_BYTES_MAX: usize = 64 * 1024;
/// Maximum total size of the details of all errors in an execution. Further details are dropped.
pub const EXECUTION_DETAILS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Number of attempts that a step remembers with their errors. These are the last ones.
pub const ATTEMPTS_KEPT_MAX: usize = 20;
/// Maximum size of the message that a step remembers of an earlier attempt. Longer messages are truncated.
pub const ATTEMPT_MESSAGE_BYTES_MAX: usize = 256;

// Workers.

/// Minimum duration of a lease.
pub const LEASE_MS_MIN: u32 = 1_000;
/// Maximum duration of a lease.
pub const LEASE_MS_MAX: u32 = 60 * 60 * 1_000;
/// Default duration of a lease.
pub const LEASE_MS_DEFAULT: u32 = 30_000;
/// Maximum number of tasks that one worker may hold.
pub const WORKER_CREDITS_MAX: u32 = 10_000;
/// Maximum total size of the tasks that one worker may hold. Each partition has an equal share, and may exceed it
/// by one task. At the workers of nodes and for pushed code, an owner without a large task gets 20 MiB more.
pub const WORKER_TASKS_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Maximum total size of the tasks that one `PollTasks` returns, because the response is one message. Each
/// partition has an equal share, and may exceed it by one task.
pub const POLL_TASKS_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum total size of the tasks that wait in one gateway until its workers read them. Each partition has an
/// equal share, and each tenant may exceed it by one task.
pub const GATEWAY_TASKS_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Maximum length of a worker's name.
pub const WORKER_NAME_CHARS_MAX: usize = 128;
/// Maximum number of component functions that one worker may serve.
pub const WORKER_FUNCTIONS_MAX: usize = 1_000;
/// Maximum number of workers that one call lists.
pub const WORKERS_LISTED_MAX: usize = 1_000;
/// Maximum number of component functions that one call lists. Those of the listed workers together are limited too.
pub const FUNCTIONS_LISTED_MAX: usize = 10_000;
/// Maximum size of a progress text. Longer texts are truncated.
pub const PROGRESS_BYTES_MAX: usize = 1_024;

// Gateways.

/// Maximum size of a gRPC request, except for those of workers. It has room for one message of the maximum size and
/// 1 MiB of other fields.
pub const GRPC_REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX + 1024 * 1024;
/// Maximum total size of the large messages, over 64 KiB, that a node receives by gRPC at the same time.
pub const GRPC_LARGE_MESSAGES_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of starts in one message of a stream of starts.
pub const STARTS_PER_MESSAGE_MAX: usize = 1_000;
/// Maximum number of pending starts of one stream. The server reads the next message when there are fewer.
pub const STARTS_UNDER_WAY_MAX: usize = 4_096;
/// Maximum total size of the pending starts of one stream. The server reads the next message when it is smaller.
pub const STARTS_UNDER_WAY_BYTES: usize = 8 * 1024 * 1024;
/// A response on a stream of starts accepts no further result when it has reached this size.
pub const STARTS_ANSWER_BYTES: usize = 1024 * 1024;
/// Maximum number of items in all lists and maps of one gRPC request, or of one message on a stream of requests.
pub const GRPC_REQUEST_ITEMS_MAX: usize = 500_000;
/// Maximum size of one message on a worker's stream. A completion may contain several flow messages.
pub const WORK_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of a response that a node accepts from another node.
pub const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A page of a list with payloads ends when it has reached this size.
pub const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of rows that a filtered list reads for one page.
pub const LISTED_ROWS_MAX: usize = 10_000;
/// Maximum number of counts of executions that one call reads in a partition. There is one for each flow and minute.
pub const ACTIVITY_ROWS_MAX: usize = 100_000;
/// Maximum number of intervals for which one call counts executions.
pub const ACTIVITY_INTERVALS_MAX: i64 = 1_440;
/// Maximum number of flows for which one call counts executions. These are the ones with the most executions.
pub const ACTIVITY_FLOWS_MAX: usize = 1_000;
/// Maximum number of causes for which one call counts failures. These are the most frequent ones.
pub const ACTIVITY_CAUSES_MAX: usize = 100;
/// Maximum number of lists that a node reads for clients at the same time. The same limit applies to lists for
/// other nodes. Further lists wait. Tenants share these places, and so do the accounts of a tenant.
pub const LISTS_READ_AT_ONCE_MAX: usize = 4;
/// Maximum number of expressions, documents and schedules that a node examines for clients at the same time. The same
/// limit applies to calls of other nodes. Further ones wait. Tenants and accounts share these places as with lists.
pub const COMPUTED_AT_ONCE_MAX: usize = 3;
/// Maximum time in milliseconds that a list, an expression, a document or a password waits for its turn. Then the caller gets the
/// error of an overloaded server.
pub const TURN_WAIT_MS_MAX: u64 = 10_000;
/// Maximum size of each header of a W3C trace context.
pub const TRACE_BYTES_MAX: usize = 512;
/// Number of flow versions for which a gateway keeps the ids of the flow nodes in memory.
pub const NODE_NAMES_CACHED_MAX: usize = 256;
/// Maximum memory of the ids and waits of flow nodes that a gateway keeps, by estimate.
pub const NODE_NAMES_CACHED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of journal records in one message.
pub const JOURNAL_ENTRIES_PER_MESSAGE_MAX: usize = 500;
/// A message with journal records accepts no further record when it has reached this size.
pub const JOURNAL_BYTES_PER_MESSAGE: usize = 1024 * 1024;
/// Maximum number of journal records in a file of the archive. The nodes also remove at most this number at once.
pub const JOURNAL_FILE_RECORDS_MAX: u64 = 100_000;
/// A file of the archive accepts no further record when its records have reached this size.
pub const JOURNAL_FILE_BYTES: usize = 32 * 1024 * 1024;
/// Maximum size of the payload of an event that a client adds to the journal.
pub const EVENT_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of the name and the service of such an event.
pub const EVENT_NAME_CHARS_MAX: usize = 128;
/// Default waiting time of `WaitExecution`.
pub const EXECUTION_WAIT_MS_DEFAULT: u32 = 30_000;
/// Maximum waiting time of `WaitExecution`.
pub const EXECUTION_WAIT_MS_MAX: u32 = 300_000;
/// Maximum number of calls that wait for the end of an execution in one partition. The same limit applies to calls
/// that watch an execution, and to calls that wait for a flow.
pub const WATCHERS_MAX: usize = 20_000;
/// Maximum number of calls that wait for executions on one node, in all partitions that it leads. Tenants share these
/// places, and then their accounts: a single one gets nine sixteenths.
pub const WAITING_CALLS_MAX: usize = 20_000;
/// Maximum number of changed steps that a partition's leader remembers for one call that watches an execution.
/// After more changes, the call reads all steps again.
pub const CHANGED_STEPS_MAX: usize = 10_000;
/// Maximum number of steps whose progress a partition's leader remembers.
pub const PROGRESS_STEPS_MAX: usize = 10_000;
/// Maximum number of tasks that one `PollTasks` returns.
pub const POLL_TASKS_MAX: u32 = 1_000;
/// Maximum waiting time of `PollTasks`.
pub const POLL_WAIT_MS_MAX: u32 = 60_000;
/// Maximum number of completions and renewals in one message of a worker.
pub const WORK_ITEMS_PER_MESSAGE_MAX: usize = 20_000;
/// Maximum number of worker sessions on one gateway. Tenants share them, and then their accounts: a single one gets nine
/// sixteenths.
pub const WORKER_SESSIONS_MAX: usize = 20_000;
/// Maximum number of tasks, results and lost leases that wait in a partition's leader for one gateway: twice the
/// number of tasks that ten workers may hold. A gateway that does not read them is disconnected.
pub const GATEWAY_QUEUE_MAX: usize = 200_000;
/// Maximum total size of the completions and renewals that wait in a gateway for one partition's leader.
pub const COMPLETION_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of completions of one tenant that a gateway has sent to a partition's leader without an answer.
/// The same number applies to renewals. Further ones wait in the gateway, and those of other tenants overtake them.
pub const REPORTS_IN_FLIGHT_MAX: usize = 2_048;
/// Maximum number of results and lost leases that wait for one worker. With more, the server stops reading the
/// worker's stream.
pub const WORKER_RESULTS_MAX: usize = 10_000;
/// Maximum number of flow starts that the catalog ends in one turn because they took too long. The others follow in
/// the next turns.
pub const LATE_STARTS_PER_TURN_MAX: usize = 500;
/// Maximum number of flows that the catalog arms or disarms at the same time. Each of them waits for two commits,
/// so a few hundred are enough to keep the catalog's leader busy.
pub const HAND_OVERS_MAX: usize = 256;

// A partition's leader.

/// Maximum fuel of one `transform` or `respond`. 10,000 take about 1 ms.
pub const TRANSFORM_FUEL_MAX: u64 = 1_000_000;
/// Maximum fuel to find the edges for all messages of one step. Each edge costs 1 plus the fuel of its condition.
pub const ROUTING_FUEL_MAX: u64 = 2_000_000;
/// Maximum number of steps in one redrive request. A request without steps redrives all dead steps.
pub const REDRIVE_STEPS_MAX: usize = 1_000;
/// Maximum number of copies of an execution that are examined before it is redriven or started anew.
pub const COPIES_EXAMINED_MAX: usize = 100;
/// Maximum number of executions in memory. All executions are also in rows.
pub const EXECUTIONS_HYDRATED_MAX: usize = 20_000;
/// Number of steps whose rows a partition's leader keeps in memory. It may have twice as many for a while.
pub const STEPS_KEPT_MAX: usize = 50_000;
/// Maximum total size of the messages that a partition's leader keeps in memory for later steps. All messages are
/// also in rows.
pub const MESSAGES_KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Default for the maximum number of pending steps of one flow in a partition. At this number, starts and redrives
/// of the flow are rejected.
pub const FLOW_BACKLOG_DEFAULT: usize = 100_000;
/// Default for the maximum number of pending steps of all flows in a partition. From half of it, each flow may have
/// only an equal share of that half.
pub const BACKLOG_DEFAULT: usize = 400_000;
/// Largest value that can be configured for the two limits of pending steps. Each pending step needs about 250
/// bytes of memory.
pub const BACKLOG_MAX: usize = 10_000_000;
/// For how long a partition remembers the id of a request that has started an execution, even if the execution is removed
/// earlier: 24 hours, as Stripe does.
pub const START_REQUEST_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of timers that a partition's leader reads into memory at once.
pub const TIMERS_LOADED_MAX: usize = 10_000;
/// Maximum number of compiled plans in memory.
pub const PLANS_CACHED_MAX: usize = 10_000;
/// Maximum memory of the plans that a leader has cached, by estimate. Running executions may keep as much again.
pub const PLANS_CACHED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Number of counts of executions that a partition's leader keeps in memory. There is one for each flow and minute.
pub const ACTIVITY_COUNTS_CACHED_MAX: usize = 10_000;
/// Maximum number of flow names that a node keeps in memory.
pub const FLOW_NAMES_KNOWN_MAX: usize = 10_000;
/// Maximum number of flow nodes for which a leader remembers that they have no state.
pub const NODES_WITHOUT_STATE_MAX: usize = 10_000;
/// Default retention of the rows in a schedule's ledger: 400 days, so that the ledger still shows the same day of
/// the previous year.
pub const LEDGER_KEPT_MS_DEFAULT: u64 = 400 * 24 * 60 * 60 * 1_000;
/// Maximum number of expired ledger rows of one flow that are deleted in one turn.
pub const LEDGER_ROWS_TRIMMED_PER_TURN_MAX: usize = 256;

// The queue and the batches of a leader.

/// Maximum number of commands in a leader's queue. This is about 0.2 s of work. Further commands are rejected.
pub const MAILBOX_COMMANDS_MAX: usize = 4_096;
/// If new work has waited longer than this in the queue, flows with an equal share or more of the queue may not add
/// to it. If three commits take longer, their duration is the limit.
pub const MAILBOX_WAIT_MS_MAX: u64 = 100;
/// With fewer waiting starts than this, none is rejected because of the wait. Its cause is then a stall of the machine,
/// and one batch decides them all.
pub const MAILBOX_OVERLOAD_COMMANDS_MIN: usize = 64;
/// Maximum total size of the large commands in one queue.
pub const MAILBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of commands that a leader decides before it checks its log and its clock again.
pub const COMMANDS_PER_TURN_MAX: usize = 256;
/// Maximum number of batches of a partition that are proposed but not applied yet. More were not faster in
/// measurements.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// A batch accepts no further item when it has this number of rows.
pub const BATCH_ROWS_MAX: usize = 4_096;
/// A batch has room for at least this number of rows, even if commits are slow.
pub const BATCH_ROWS_MIN: usize = 128;
/// Maximum number of log lines that wait to be written. Further lines are dropped and counted.
pub const LOG_LINES_WAITING_MAX: usize = 8_192;
/// Maximum number of bytes that one log statement writes in a burst. Further lines are dropped and counted.
pub const LOG_STATEMENT_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Number of bytes that one log statement may write each second after a burst.
pub const LOG_STATEMENT_BYTES_PER_SECOND: u32 = 1024;
/// Maximum number of flows for which a node counts failures in its metrics. It counts those of further flows together. The
/// metric of stored bytes shows only this number of flows.
pub const FLOWS_MEASURED_MAX: usize = 200;
/// A batch accepts no further item when it has reached this size.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// A batch accepts no further item after this amount of fuel. This is about 10 ms of the leader's thread.
pub const BATCH_FUEL_MAX: u64 = 100_000;
/// Maximum size of a log entry. A batch has at most [`BATCH_BYTES_MAX`] plus one item. The largest item is a
/// completion with [`COMPLETION_BYTES_MAX`] of messages for [`STEP_FAN_OUT_MAX`] new steps.
pub const ENTRY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A command is quarantined after it has caused this number of panics. The leader then rejects it.
pub const PANICS_BEFORE_QUARANTINE: u32 = 2;
/// How long a command stays in quarantine: 1 hour. Servers of another build accept it.
pub const QUARANTINE_MS: u64 = 60 * 60 * 1_000;
/// Maximum number of executions and flows of a partition that are set aside because their rows are damaged. With more, the
/// partition stops on the node.
pub const SET_ASIDE_MAX: usize = 10_000;
/// Maximum number of commands whose panics a leader remembers.
pub const PANICKED_COMMANDS_MAX: usize = 1_000;
/// Maximum size of a stored panic message. Longer messages are truncated.
pub const PANIC_REASON_BYTES_MAX: usize = 1_024;

// A node's public ports.

/// Maximum number of connections to the gRPC port.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of open gRPC streams of a port, such as those of workers. Tenants share them, and then their accounts.
pub const OPEN_STREAMS_MAX: usize = 40_000;
/// Maximum number of requests on one connection at the same time.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1_000;
/// Maximum memory of a node for answers whose readers do not take them as fast as they could get them. Over this, the slowest
/// readers of the addresses with the most lose their answers.
pub const ANSWERS_WAITING_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A reader that takes nothing of an answer for this time loses the rest of it.
pub const ANSWER_STALLED_MS_MAX: u64 = 30_000;
/// Time for which a node keeps the copy for a backup whose caller reads nothing: 1 hour.
pub const BACKUP_STALLED_MS_MAX: u64 = 60 * 60 * 1000;
/// Maximum total size of the headers of one request.
pub const REQUEST_HEADERS_BYTES_MAX: u32 = 64 * 1024;
/// Maximum number of headers of one request in HTTP/2, where each cookie may be one. HTTP/1.1 allows 100.
pub const REQUEST_HEADERS_MAX: usize = 256;
/// Maximum number of members in a bootstrap list.
pub const BOOTSTRAP_MEMBERS_MAX: usize = 64;
/// Maximum number of partitions in a cluster.
pub const PARTITIONS_MAX: u16 = 1_024;
/// Largest value that can be configured for the number of log entries between two snapshots, and for the number
/// that is kept after a snapshot.
pub const SNAPSHOT_ENTRIES_MAX: u64 = 10_000_000;
/// Maximum length of a cluster's name.
pub const CLUSTER_NAME_CHARS_MAX: usize = 255;

// Sub-flows.

/// Maximum number of calls between an execution that nobody has called and one that results from it.
pub const CALL_DEPTH_MAX: u32 = 16;
/// Maximum number of items in the list of `each`.
pub const EACH_ITEMS_MAX: usize = 100_000;
/// Default for the number of calls of a step with `each` that run at the same time.
pub const EACH_CONCURRENCY_DEFAULT: u32 = 20;
/// Maximum `concurrency` of a node with `each`.
pub const EACH_CONCURRENCY_MAX: u32 = 1_000;
/// Maximum `batch` of a node with `each`.
pub const EACH_BATCH_ITEMS_MAX: u32 = 1_000;
/// Maximum number of messages about calls that a partition has sent to another one without an answer.
pub const CALLS_UNANSWERED_MAX: usize = 128;
/// At this total size of these messages, it sends no further one.
pub const CALLS_UNANSWERED_BYTES_MAX: usize = 4 * 1024 * 1024;

// Webhooks.

/// Maximum nesting of arrays, objects, elements and form keys in the body or query of a webhook request.
pub const WEBHOOK_DEPTH_MAX: usize = 64;
/// Maximum number of fields in a form or a query.
pub const WEBHOOK_FORM_FIELDS_MAX: usize = 10_000;
/// Maximum number of pairs of brackets in all keys of a form. Each may need an object of about 600 bytes.
pub const WEBHOOK_FORM_BRACKETS_MAX: usize = 60_000;
/// Maximum index in a form key that creates an array even if the index before it is missing (`a[20]=x`). The same as in
/// the library qs.
pub const WEBHOOK_FORM_INDEX_MAX: usize = 20;
/// Maximum number of fields and files in a `multipart/form-data` body.
pub const WEBHOOK_PARTS_MAX: usize = 1_000;
/// Maximum size of the headers of one field or file in a `multipart/form-data` body.
pub const WEBHOOK_PART_HEAD_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of compressed parts, one after the other, in a body with `content-encoding: gzip`.
pub const WEBHOOK_GZIP_PARTS_MAX: usize = 100;
/// Maximum number of attributes of one XML element.
pub const WEBHOOK_XML_ATTRIBUTES_MAX: usize = 1_000;
/// Maximum number of objects in the JSON of an XML document. Each needs far more memory than its text.
pub const WEBHOOK_XML_OBJECTS_MAX: usize = 250_000;
/// Default for the maximum difference between a signature's timestamp and the current time.
pub const WEBHOOK_TOLERANCE_MS_DEFAULT: u64 = 5 * 60 * 1_000;
/// Maximum `tolerance` of a signature: 1 day.
pub const WEBHOOK_TOLERANCE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Maximum length of the names in the options of a webhook: of headers, secrets, variables and query parameters.
pub const WEBHOOK_NAME_CHARS_MAX: usize = 128;
/// Maximum number of origins whose pages may call a webhook.
pub const WEBHOOK_ORIGINS_MAX: usize = 64;
/// Maximum number of signatures that are checked in one request.
pub const WEBHOOK_SIGNATURES_MAX: usize = 16;
/// Maximum number of webhook requests for which a node starts executions at the same time.
pub const WEBHOOKS_PER_NODE_MAX: usize = 1_024;
/// Maximum number of webhook requests whose flow a node looks up at the same time.
pub const WEBHOOK_LOOKUPS_MAX: usize = 1_024;
/// Maximum total size of the webhook requests that a node has in memory. Each one counts 16 KiB besides its headers and body.
pub const WEBHOOK_BODIES_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of connections to the HTTP port. Many of them are idle and cost little.
pub const HTTP_CONNECTIONS_MAX: usize = 20_000;
/// Maximum number of requests on one HTTP/2 connection to the HTTP port at the same time.
pub const HTTP_STREAMS_PER_CONNECTION_MAX: u32 = 100;
/// Default time that a webhook request with `reply: wait` waits for its response.
pub const WEBHOOK_REPLY_MS_DEFAULT: u64 = 30_000;
/// Minimum `trigger.webhook.timeout`.
pub const WEBHOOK_REPLY_MS_MIN: u64 = 100;
/// Maximum `trigger.webhook.timeout`.
pub const WEBHOOK_REPLY_MS_MAX: u64 = 300_000;
/// Maximum number of webhook requests on one node that wait for their response.
pub const WEBHOOKS_HELD_MAX: usize = 4_096;
/// Maximum `requests` and `burst` of a rate limit.
pub const WEBHOOK_RATE_MAX: u32 = 1_000_000;
/// Maximum `per` of a rate limit: 1 day.
pub const WEBHOOK_RATE_PER_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of flows whose request rate a node remembers. Flows that have their full burst available again
/// are removed first.
pub const WEBHOOK_RATES_MAX: usize = 100_000;
/// Maximum number of headers that a `respond` step may set.
pub const RESPOND_HEADERS_MAX: usize = 64;
/// Maximum length of the value of a header that a `respond` step sets.
pub const RESPOND_HEADER_CHARS_MAX: usize = 8 * 1024;

// Requests to APIs.

/// Maximum time to connect to an API: to look up its name, open a connection and verify certificates.
pub const HTTP_CONNECT_MS_MAX: u64 = 10_000;
/// Maximum time to look up the addresses of a host's name.
pub const HTTP_LOOKUP_MS_MAX: u64 = 5_000;
/// Maximum number of names that a node looks up at the same time. Each one may block a thread.
pub const HTTP_LOOKUPS_MAX: usize = 64;
/// Maximum number of addresses of one host. Further ones are ignored.
pub const HTTP_ADDRESSES_MAX: usize = 16;
/// Number of connections whose HTTP clients a node keeps in memory. Each one needs up to 150 KB.
pub const HTTP_CLIENTS_MAX: usize = 256;
/// Maximum number of idle connections that a client keeps open for each host.
pub const HTTP_IDLE_PER_HOST_MAX: usize = 32;
/// Maximum time for which a client keeps an idle connection open.
pub const HTTP_IDLE_MS_MAX: u64 = 30_000;
/// Maximum number of redirects that one request follows.
pub const HTTP_REDIRECTS_MAX: usize = 5;
/// Maximum total size of the headers of an API's answer.
pub const HTTP_ANSWER_HEADERS_BYTES_MAX: u32 = 64 * 1024;
/// Maximum number of answers over [`HTTP_SMALL_ANSWER_BYTES`] that a node has in memory. One API gets at most 24 of these
/// places. Further answers wait.
pub const HTTP_LARGE_ANSWERS_MAX: usize = 43;
/// Answers up to this size need no place among the large ones.
pub const HTTP_SMALL_ANSWER_BYTES: usize = 64 * 1024;
/// Maximum size of the body of an answer whose status is not 2xx. The rest is not read.
pub const HTTP_ERROR_BODY_BYTES_MAX: usize = 64 * 1024;
/// Size of the beginning of a body that the details of a step's error show. A complete JSON body may be larger.
pub const HTTP_SHOWN_BODY_BYTES: usize = 8 * 1024;
/// Maximum total size of the headers that the details of a step's error show, and of those that a step shows of its last
/// request.
pub const HTTP_SHOWN_HEADERS_BYTES: usize = 4 * 1024;

// The `http` component.

/// Default maximum duration of one attempt of an `http` step.
pub const HTTP_TIMEOUT_MS_DEFAULT: u64 = 60_000;
/// Default time for which the API of a connection remembers an idempotency key: 24 hours, as Stripe does.
pub const IDEMPOTENCY_TIME_MS_DEFAULT: u64 = 24 * 60 * 60 * 1_000;
/// Maximum fuel of the expressions for the request of an `http` step, and of those for its answer. 10,000 take about
/// 1 ms.
pub const HTTP_FUEL_MAX: u64 = 1_000_000;
/// Maximum size of the path or URL of an `http` step with its query.
pub const HTTP_URL_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of headers that an `http` step may send.
pub const HTTP_HEADERS_MAX: usize = 64;
/// Maximum length of the value of a header that an `http` step sends.
pub const HTTP_HEADER_CHARS_MAX: usize = 8 * 1024;
/// Maximum size of the body that an `http` step sends.
pub const HTTP_BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum estimated memory for the requests of all running `http` steps and connectors of a node or of an agent.
pub const ATTEMPTS_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Size of the beginning of a body that an `http` step shows of its last request. The same applies to the URL and to the
/// answer.
pub const HTTP_KEPT_BYTES: usize = 4 * 1024;
/// Default for the maximum number of pages that an `http` node requests for one message.
pub const HTTP_PAGES_DEFAULT: u32 = 100;
/// Maximum `pages.max` of an `http` node.
pub const HTTP_PAGES_MAX: u32 = 10_000;
/// Number of connections whose rate limits and pauses a node remembers.
pub const HTTP_RATES_MAX: usize = 10_000;
/// Number of `http` nodes whose compiled fields a node keeps in memory.
pub const HTTP_PLANS_KEPT_MAX: usize = 1_000;
/// Maximum size of the fields of an `http` node that are kept in compiled form. Larger ones are compiled for each step.
pub const HTTP_PLAN_BYTES_MAX: usize = 64 * 1024;

// Agents.

/// Number of agents of a tenant.
pub const AGENTS_MAX: usize = 1_000;
/// Number of machines of an agent.
pub const AGENT_MACHINES_MAX: usize = 10;
/// Number of invitations that an agent remembers. A new one replaces the oldest.
pub const AGENT_INVITATIONS_MAX: usize = 10;
/// Time for which a machine can join an agent with an invitation: 1 hour.
pub const AGENT_INVITATION_MS: u64 = 60 * 60 * 1_000;
/// Length of the name of a machine of an agent.
pub const MACHINE_NAME_CHARS_MAX: usize = 63;
/// Length of the host name, the release and the last error of a machine. The rest is cut off.
pub const MACHINE_TEXT_CHARS_MAX: usize = 200;
/// Number of steps that a machine runs at once.
pub const MACHINE_STEPS_MAX: u32 = 100;
/// Number of tests, logins and requests for tokens that a machine sends at once.
pub const MACHINE_REQUESTS_MAX: usize = 16;
/// Duration of the leases of a machine: 15 minutes. They last longer while no machine of the agent is connected.
pub const MACHINE_LEASE_MS: u32 = 15 * 60 * 1_000;
/// A step fails when its task has not reached a machine this number of times, because the line has broken.
pub const MACHINE_TASK_LOST_MAX: u32 = 100;
/// Size of the program that a machine downloads for an upgrade.
pub const MACHINE_PROGRAM_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Time in which the new program of a machine must connect. After it, the former one returns: 2 minutes.
pub const MACHINE_UPGRADE_TRIAL_MS: u64 = 2 * 60 * 1_000;
/// Time for which an upgrade waits for the running steps of a machine: 10 minutes.
pub const MACHINE_UPGRADE_DRAIN_MS: u64 = 10 * 60 * 1_000;
/// Minimum time between two renewals of the token of a machine.
pub const MACHINE_TOKEN_AGE_MS_MIN: u64 = 5_000;

// Python code.

/// Maximum size of a file with Python code.
pub const PYTHON_SOURCE_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of the locked requirements of Python code.
pub const PYTHON_REQUIREMENTS_BYTES_MAX: usize = 512 * 1024;
/// Default for the maximum duration of a run of Python code.
pub const PYTHON_TIME_MS_DEFAULT: u64 = 60_000;
/// Largest value that can be set for the maximum duration of a run: 1 hour.
pub const PYTHON_TIME_MS_MAX: u64 = 3_600_000;
/// Default for the maximum memory of a run in MiB.
pub const PYTHON_MEMORY_MIB_DEFAULT: u64 = 512;
/// Largest value in MiB that can be set for the maximum memory of a run.
pub const PYTHON_MEMORY_MIB_MAX: u64 = 65_536;
/// Maximum number of processes and threads of a run at the same time. The same holds for loading a file and for
/// installing packages.
pub const PYTHON_PROCESSES_MAX: u64 = 512;
/// Maximum number of files and connections that one process of a run has open.
pub const PYTHON_PROCESS_FILES_MAX: u64 = 256;
/// Maximum number of files and connections that all processes of a run have open together.
pub const PYTHON_FILES_MAX: u64 = 1_024;
/// Maximum number of bytes that a run writes to the disk, and maximum size of each file.
pub const PYTHON_WRITTEN_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// After the code of a file has written this number of bytes, a worker loads the file again. So deleted files that a
/// thread of the loaded file keeps open do not fill the disk.
pub const PYTHON_WORKFLOW_WRITTEN_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;
/// Maximum time for which the threads and programs that the top of a file has started may use the processor between runs,
/// besides 1 % of the time: 1 second. Then a worker ends them, and loads the file again for the next run.
pub const PYTHON_REST_CPU_MS_MAX: u64 = 1_000;
/// Maximum number of files and folders in the folder of a run.
pub const PYTHON_FOLDER_FILES_MAX: u64 = 50_000;
/// Maximum number of bytes that a run prints.
pub const PYTHON_PRINTED_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum memory in MiB of the programs that install packages.
pub const PYTHON_BUILD_MEMORY_MIB_MAX: u64 = 8_192;
/// Maximum number of bytes that such a program writes to the disk.
pub const PYTHON_BUILD_WRITTEN_BYTES_MAX: u64 = 32 * 1024 * 1024 * 1024;
/// Maximum number of files and folders that are added to a disk while such a program writes to it.
pub const PYTHON_BUILD_FILES_MAX: u64 = 500_000;
/// Free space on the disk that Python code and its packages leave to others, besides `storage.reserve` of the node: 1 GiB.
pub const PYTHON_FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// However full the disk is, a run may write this number of bytes, unless all code together has too much.
pub const PYTHON_WRITTEN_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// However full the disk is, all runs and loaded files of a worker together may keep this number of bytes.
pub const PYTHON_ALL_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// However full the disk is, all runs and loaded files of a worker together may keep this number of files and folders.
pub const PYTHON_ALL_FILES_MIN: u64 = 5_000;
/// Maximum number of files and folders of all runs and loaded files of a worker together.
pub const PYTHON_ALL_FILES_MAX: u64 = 1_000_000;
/// Maximum time to load a file with Python code, including its imports.
pub const PYTHON_LOAD_MS_MAX: u64 = 60_000;
/// Maximum duration of each call of uv, which creates the environments: 10 minutes.
pub const PYTHON_BUILD_MS_MAX: u64 = 600_000;
/// A step whose code could not begin for a temporary reason runs again until it has this number of rebounds.
pub const PYTHON_REBOUNDS_MAX: u32 = 15;
/// A worker unloads Python code that it has not run for this time: 10 minutes.
pub const PYTHON_IDLE_MS: u64 = 600_000;
/// Maximum number of files with Python code that a worker has loaded. It then unloads the one with the oldest last run.
pub const PYTHON_WORKFLOWS_MAX: usize = 500;
/// Maximum size of the traceback of a run that has failed. The rest is cut off.
pub const PYTHON_TRACEBACK_BYTES_MAX: usize = 16 * 1024;

// Tests of flows.

/// Maximum number of steps in one test of a flow, with those of the flows that it calls.
pub const FLOW_TEST_STEPS_MAX: usize = 20_000;
/// Maximum virtual time of one test of a flow, in milliseconds.
pub const FLOW_TEST_MS_MAX: u64 = 7_300 * 24 * 60 * 60 * 1_000;

// REST.

/// Maximum number of REST requests that a node processes at the same time.
pub const REST_REQUESTS_MAX: usize = 128;
/// Maximum number of further REST requests that a node processes at the same time without a valid token, such as
/// logins.
pub const REST_STRANGERS_MAX: usize = 1_024;
/// Maximum number of REST requests without a valid token whose bodies a node receives at the same time. Each one needs up to
/// 16 KiB.
pub const REST_STRANGERS_RECEIVED_MAX: usize = 4_096;
/// Maximum size of the body of a login.
pub const LOGIN_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of calls of browsers that a node processes at the same time. Open streams do not count.
pub const BROWSER_CALLS_MAX: usize = 512;
/// Maximum size of the body of a REST request.
pub const REST_BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of JSON values in the body of a REST request. Each needs about 100 bytes of memory.
pub const REST_BODY_VALUES_MAX: usize = 100_000;
/// Maximum number of parameters in the query of a REST request, or in the form of a page.
pub const REST_PARAMETERS_MAX: usize = 1_000;
/// Maximum number of flows that a REST list may match. The server sorts and counts all of them.
pub const REST_FLOWS_LISTED_MAX: usize = 100_000;
/// Maximum number of executions of a flow that REST lists and counts. These are the newest ones.
pub const REST_EXECUTIONS_LISTED_MAX: usize = 10_000;
/// Maximum number of flows that one REST request can start or stop.
pub const REST_FLOWS_SWITCHED_MAX: usize = 1_000;
/// Maximum number of users, roles, tenants or tokens that one REST request lists.
pub const REST_ACCOUNTS_LISTED_MAX: usize = 10_000;
/// Number of journal records that `GET /logs` searches. These are the newest ones of all tenants together.
pub const REST_LOGS_SEARCHED_MAX: u64 = 10_000;

// Connectors.

/// Maximum duration of a connector's attempt if its node has no `timeout`: 5 minutes.
pub const CONNECTOR_TIMEOUT_MS_DEFAULT: u64 = 5 * 60 * 1_000;
/// Number of sockets of a connection without `maxConnections`, for all nodes together.
pub const CONNECTION_SOCKETS_DEFAULT: u32 = 5;
/// Maximum duration of the pause of a connection: 30 days.
pub const CONNECTION_PAUSE_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Maximum of `maxConnections`.
pub const CONNECTION_SOCKETS_MAX: u32 = 100;
/// Maximum number of rows or files on one page of a connector.
pub const CONNECTOR_PAGE_ITEMS_MAX: usize = 1_000;
/// Maximum number of items that `new` returns in one execution. The next execution continues.
pub const NEW_ITEMS_MAX: usize = 10_000;

/// The next page of a step is requested only while its execution has fewer steps to do.
pub const PAGE_WAITS_AT_STEPS: u32 = 100;

// Alerts.

/// Maximum number of alerts of a tenant.
pub const ALERTS_MAX: usize = 100;
/// Number of alerts that an environment can always have, even if the others have used up the limit of their tenant.
pub const ENVIRONMENT_ALERTS_MIN: usize = 10;
/// Maximum number of causes that an alert tells apart for one flow. Further ones count as one cause.
pub const ALERT_CAUSES_MAX: usize = 10;
/// Minimum of `silent` and `repeat` of an alert: 1 minute.
pub const ALERT_PERIOD_MS_MIN: u64 = 60_000;
/// For how long a notice waits for the flow that gets it: 24 hours.
pub const NOTICE_WAITS_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of notices of one environment that wait in a partition. Further ones are dropped; those for inactive flows from half of it on.
pub const NOTICES_WAITING_MAX: usize = 2_000;

// Databases.

/// Maximum size of one SQL statement.
pub const SQL_STATEMENT_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of statements of one `execute`.
pub const SQL_STATEMENTS_MAX: usize = 100;
/// Maximum number of rows that one `sql` step receives in `rows`, or returns without `new`.
pub const SQL_ROWS_MAX: usize = 10_000;
/// Maximum number of elements and fields in all arrays and JSON documents of one result or page.
pub const SQL_ELEMENTS_MAX: usize = 250_000;
/// Maximum number of columns in `key` and in `new.by`.
pub const SQL_KEY_COLUMNS_MAX: usize = 16;
/// Maximum size of the values of `new.by` in a place. MySQL sorts only by the beginning of a text.
pub const SQL_PLACE_BYTES_MAX: usize = 1024;
/// Maximum size of one message from a database, such as a row, and of one message to MySQL.
pub const SQL_MESSAGE_BYTES_MAX: usize = 15 * 1024 * 1024;
/// Maximum size of the names of all columns of a result. Each name counts at least 8 bytes.
pub const SQL_COLUMN_NAMES_BYTES_MAX: usize = 64 * 1024;
/// Time after which an unused socket to a database is closed.
pub const SQL_IDLE_MS_MAX: u64 = 30_000;
/// Maximum number of unused sockets to databases that a node or an agent keeps. The oldest one is closed first.
pub const SQL_IDLE_SOCKETS_MAX: usize = 256;

// Mail.

/// Maximum number of addresses in `to`, `cc` and `bcc` of a mail together, and in its `replyTo`.
pub const MAIL_RECIPIENTS_MAX: usize = 50;
/// Maximum size of a subject, of an address with its name, of a file name and of a content type.
pub const MAIL_HEADER_BYTES_MAX: usize = 900;
/// Maximum number of attachments of a mail.
pub const MAIL_ATTACHMENTS_MAX: usize = 100;
/// Maximum size of the texts and attachments of a mail together, before they are encoded.
pub const MAIL_BYTES_MAX: usize = 20 * 1024 * 1024;
/// Maximum size of one answer of a mail server, with all its lines.
pub const MAIL_ANSWER_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of characters of a mail server's answer that a reply or an error repeats.
pub const MAIL_QUOTE_CHARS_MAX: usize = 500;

// Tables.

/// Maximum size of one row in a file that `table` reads.
pub const TABLE_ROW_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the names of a table's columns, as JSON. Each page passes them to the next one.
pub const TABLE_HEADER_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of an Excel, gzip or zip file: packed, unpacked, and as rows in memory.
pub const TABLE_UNPACKED_BYTES_MAX: usize = 100 * 1000 * 1000;
/// Maximum size of all rows that `table` reads from a file, as a multiple of the file's size before unpacking.
pub const TABLE_GROWTH_MAX: u64 = 200;
/// Size that the rows of a table may always have together, however small its file is.
pub const TABLE_GROWTH_FREE_BYTES: u64 = 10 * 1000 * 1000;
/// Size that each row of a table counts in addition to its JSON, because it may become a message and a step.
pub const TABLE_ROW_OVERHEAD_BYTES: u64 = 200;
/// Maximum number of entries in an Excel or zip file.
pub const TABLE_ZIP_ENTRIES_MAX: usize = 10_000;
/// Maximum number of bytes that are read to find and list the entries of an Excel or zip file.
pub const TABLE_ZIP_DIRECTORY_BYTES_MAX: usize = 2 * 1000 * 1000;
/// Maximum number of Excel, gzip or zip files that a node or an agent fetches and unpacks at the same time. Tenants
/// share them.
pub const TABLE_UNPACKING_MAX: usize = 4;
/// Maximum size of the unpacked tables that a node or an agent keeps for their next pages.
pub const TABLE_KEPT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum time for which an unpacked table is kept after its latest page, in milliseconds.
pub const TABLE_KEPT_MS_MAX: u64 = 5 * 60 * 1000;

// Durable steps in code.

/// Maximum number of checkpoints of one step.
pub const CHECKPOINTS_MAX: u32 = 1_000;
/// Maximum size of the values of all checkpoints of one step.
pub const CHECKPOINTS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum length of the name of a checkpoint.
pub const CHECKPOINT_NAME_CHARS_MAX: usize = 256;

// Files.

/// Maximum size of the path of a file.
pub const FILE_PATH_BYTES_MAX: usize = 1024;
/// Maximum number of files in a folder that match the pattern of `file, list`.
pub const FILES_LISTED_MAX: usize = 10_000;
/// Maximum number of entries of a folder that `file, list` looks at, whether they match or not.
pub const FOLDER_ENTRIES_MAX: usize = 100_000;
/// Maximum size of the part of a file that a copy holds in memory, and of one answer of a bucket.
/// A bucket for backups or for the journal's archive may exceed it only with the content of a file.
pub const FILE_PART_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of one list of the files of backups or of the journal's archive in a bucket. Each file counts with its
/// name and 40 bytes, so about 9 million files fit.
pub const BACKUP_LIST_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Maximum number of threads of one process that wait for a folder with backups or with the journal's archive. An open file
/// counts as one. Further calls wait without a thread.
pub const BACKUP_FOLDER_THREADS_MAX: usize = 16;
/// Maximum number of parts of a file that is copied to a bucket. S3 accepts no more.
pub const FILE_PARTS_MAX: u64 = 10_000;
/// Maximum number of connections to file stores that a node or an agent uses at the same time.
pub const FILE_CONNECTIONS_MAX: usize = 1_024;
/// Maximum time for which an unused SFTP session stays open, in milliseconds.
pub const FILE_IDLE_MS_MAX: u64 = 30_000;
/// Maximum time for which a step waits for a free socket to a file store, in milliseconds.
pub const FILE_SOCKET_WAIT_MS_MAX: u64 = 1_000;
