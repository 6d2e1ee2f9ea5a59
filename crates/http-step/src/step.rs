//! Runs one attempt of an `http` step: builds the request, waits for its turn, sends it, and turns the answer into
//! messages.
//!
//! A request that may have taken effect is never repeated silently. `tidemill_http` judges what happened to a request
//! of this attempt. If an earlier attempt was lost with its node, this file decides whether there may be another
//! request.

// Long because: it is one attempt, from its request to its messages, and all of its parts share what happened so far.

mod connector;
mod key;
#[cfg(test)]
mod tests;
pub(crate) mod unstored;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_flow::{
    HTTP_ANSWER_INVALID as ANSWER_INVALID, HttpAddress, HttpCall, HttpInput, HttpPlan,
    joined_message, parsed_json_bytes,
};
use tidemill_http::{
    Answer, Body, Credentials as Authentication, Event, Method, Outcome, Problem, Request, Rules,
    Url, Verdict, for_flow, location,
};
use tidemill_proto::v1::Connection;
use tidemill_rows::table::{ErrorRow, Message, REQUEST_SUCCEEDED};
use tidemill_types::{
    Timestamp,
    duration::FlowDuration,
    flow::RESERVED_HEADERS,
    limits::{
        HTTP_TIMEOUT_MS_DEFAULT, IDEMPOTENCY_TIME_MS_DEFAULT, REBOUND_DELAY_MS_MAX, REBOUNDS_MAX,
    },
    sharing::Tier,
};
use tokio::time::{Instant, sleep_until};

use crate::{
    ServedStep, Site, Transport as _,
    answer::{details, response},
    connectors::Connectors,
    errors::{OUTCOME_UNKNOWN, error_row, fatal, unknown_because},
    memory::{self, Memory, Reserved},
    plans::{Compiled, Plans, Purpose},
    rates::Rates,
    sent::Sent,
    site::url,
};

/// Shortest and longest pause of a step whose API is busy. The pause doubles each time, even if the API asks for a
/// shorter one: many steps may wait for it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Number of pauses after which a step fails if the API refuses each new token. They take 2 minutes, and the connection
/// gets another token meanwhile.
const REFUSALS_MAX: u32 = 7;

/// How an attempt has ended.
pub enum Ended {
    Succeeded {
        messages: Vec<Message>,
        /// Where the next page continues, if there is one.
        place: Option<Bytes>,
        /// Set if the result depends on the state of the flow node.
        state: Option<NodeState>,
    },
    Failed(ErrorRow),
    /// The API has asked for a pause. The step runs again, and uses up no attempt.
    Throttled {
        /// Time until the step runs again.
        after: Duration,
        /// Time for which the other steps of its connection wait.
        pause: Duration,
        /// The answer of the API, for people.
        reason: String,
    },
    /// Nothing was sent. The connection has to wait for this time, or the node stops.
    NotBegun(Duration),
}

/// The state of a flow node that an attempt has read, and what becomes of it.
#[derive(Default)]
pub struct NodeState {
    /// SHA-256 of the state that the attempt has read. If another step has changed it since, this one runs again.
    pub revision: Bytes,
    /// `None` keeps the state.
    pub next: Option<Bytes>,
}

impl Ended {
    /// Returns the outcome of an attempt that has panicked. Nobody knows how far it came.
    pub fn panicked() -> Self {
        let message = "the step panicked, which is a bug in Tidemill: please report it with the server log. Its request may \
                       have taken effect";
        Self::Failed(fatal(OUTCOME_UNKNOWN, message))
    }
}

/// The data that the expressions of a step read.
struct Input {
    message: Message,
    created_at: Timestamp,
    place: Option<Value>,
    /// The URL of the previous page.
    from: Option<Url>,
    callback_url: String,
}

impl Input {
    /// Takes the messages out of the step.
    fn of(step: &mut ServedStep) -> Self {
        let messages = std::mem::take(&mut step.task.input);
        let mut messages = messages.into_iter();
        let message = if step.served.is_joined {
            joined_message(messages)
        } else {
            messages.next().unwrap_or_default()
        };
        let mut place: Value = serde_json::from_slice(&step.served.place).unwrap_or_default();
        let from = place["from"].as_str().and_then(|url| Url::parse(url).ok());
        // An unreadable place must not count as none, because the step would repeat the first request.
        let next = place.get_mut("next").map(Value::take).unwrap_or_default();
        Self {
            message,
            created_at: Timestamp(step.served.created_at_us),
            place: (!step.served.place.is_empty()).then_some(next),
            from,
            callback_url: step.task.callback_url.clone(),
        }
    }

    fn http(&self) -> HttpInput<'_> {
        HttpInput {
            message: &self.message,
            created_at: self.created_at,
            place: self.place.as_ref(),
            callback_url: &self.callback_url,
        }
    }
}

/// The memory of an attempt: for its plan and its place, and for its request.
type Reservations = [Reserved; 2];

/// A request that is ready to be sent.
struct Prepared<S: Site> {
    compiled: Arc<Compiled>,
    input: Arc<Input>,
    request: Request,
    client: Arc<S::Transport>,
    connection: Option<Arc<S::Found>>,
    authentication: Authentication,
    /// Number of the token. 0 if the authentication cannot be renewed.
    token: u64,
}

impl<S: Site> Prepared<S> {
    fn connection(&self) -> Option<&Connection> {
        self.connection
            .as_deref()
            .map(|found| S::connection(found).0)
    }

    /// Returns true if nobody has changed the connection since the step was created.
    fn is_unchanged(&self, step: &ServedStep) -> bool {
        let created_at = Timestamp(step.served.created_at_us);
        let found = self.connection.as_ref();
        found.is_none_or(|found| S::connection(found).1 <= created_at)
    }

    fn shown(&self, step: &ServedStep) -> Sent {
        let (connection, attempt) = (self.connection(), step.task.attempt);
        let sent = Sent::new(&self.request, connection, &self.authentication, attempt);
        sent.protected_by(connection.map_or(0, |connection| key::protection(step, connection)))
    }
}

/// The state that all attempts of a node or of an agent share.
pub struct Attempts {
    plans: Plans,
    rates: Rates,
    memory: Memory,
    connectors: Connectors,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            plans: Plans::new(),
            rates: Rates::default(),
            memory: Memory::new(),
            connectors: Connectors::default(),
        }
    }
}

/// One attempt at its site.
struct Attempt<'a, S> {
    site: &'a S,
    plans: &'a Plans,
    rates: &'a Rates,
    memory: &'a Memory,
}

impl Attempts {
    const fn at<'a, S>(&'a self, site: &'a S) -> Attempt<'a, S> {
        Attempt {
            site,
            plans: &self.plans,
            rates: &self.rates,
            memory: &self.memory,
        }
    }

    /// Runs one attempt of an `http` step. Also returns the request that this attempt has sent, or an earlier one may have sent.
    pub async fn run(&self, site: &impl Site, step: &mut ServedStep) -> (Ended, Option<Sent>) {
        let mut sent = None;
        let ended = for_flow(step.flow(), self.at(site).attempt(step, &mut sent)).await;
        (ended.unwrap_or_else(Ended::Failed), sent)
    }
}

/// Sleeps. Returns false if that took much longer: the process was frozen, so the lease of its step may have ended, and
/// somebody may have sent the request again.
async fn sleeps_punctually(time: Duration) -> bool {
    const LATE: Duration = Duration::from_secs(5);
    let due = Instant::now() + time;
    sleep_until(due).await;
    due.elapsed() < LATE
}

impl<S: Site> Attempt<'_, S> {
    async fn attempt(
        &self,
        step: &mut ServedStep,
        sent: &mut Option<Sent>,
    ) -> Result<Ended, ErrorRow> {
        let prepared = tokio::select! {
            biased;
            // The connection may wait for a token. Nothing was sent.
            () = self.site.finishing().cancelled() => return Ok(Ended::NotBegun(Duration::ZERO)),
            prepared = self.prepare(step) => prepared,
        };
        if prepared.is_err() && self.site.gives_back(step).await {
            return Ok(Ended::NotBegun(Duration::ZERO));
        }
        let Some((mut prepared, _memory)) = prepared? else {
            return Ok(Ended::NotBegun(memory::PAUSE));
        };
        let refused = repeat_refused(
            step,
            &prepared.request,
            prepared.connection(),
            prepared.is_unchanged(step),
            self.site.settings().now,
        );
        if let Some(error) = refused {
            // The execution already shows the request of an earlier attempt, unless the attempt was lost with its node.
            // That attempt sent the same request, if the connection has not changed since then.
            if step.task.may_have_run && prepared.is_unchanged(step) {
                *sent = Some(prepared.shown(step));
            }
            return Err(error);
        }
        if let Some(pause) = self.turn(step, prepared.connection()).await {
            return Ok(Ended::NotBegun(pause));
        }
        // While the step waited for its turn, somebody may have changed or revoked the connection. Nothing was sent, so
        // prepare the request again.
        if let Some(found) = &prepared.connection
            && !self.site.is_current(step, found)
        {
            return Ok(Ended::NotBegun(Duration::ZERO));
        }
        let sent = sent.insert(prepared.shown(step));
        let mut outcome = self.send(step, &prepared, sent).await?;
        // The API has refused the request, so it had no effect and may be sent again.
        if matches!(outcome, Some(Outcome::Expired(_))) {
            let is_renewed = tokio::select! {
                biased;
                () = self.site.finishing().cancelled() => return Ok(Ended::NotBegun(Duration::ZERO)),
                is_renewed = self.renew(step, &mut prepared) => is_renewed,
            };
            if is_renewed.map_err(|error| not_renewed(step, &prepared.request, error))? {
                // The parsed body of the refusal can need megabytes, and the API may be slow.
                drop(outcome);
                outcome = self.send(step, &prepared, sent).await?;
            }
        }
        match outcome {
            // Another node repeats the request at once.
            None => Ok(Ended::NotBegun(Duration::ZERO)),
            Some(Outcome::Answered(answer)) => {
                self.rates.accepted(step.tenant(), &step.connection);
                self.answered(step.tier(), prepared, answer, sent).await
            }
            Some(Outcome::Retry {
                problem,
                after,
                needs_key,
                is_foreign,
            }) => self.retry(
                step,
                &prepared.request,
                problem,
                after,
                needs_key,
                is_foreign,
            ),
            // The token was issued a moment ago, so there is no newer one. Perhaps some servers of the API do not know
            // it yet.
            Some(Outcome::Expired(problem))
                if prepared.token > 0 && step.task.rebounds < REFUSALS_MAX =>
            {
                Ok(Ended::Throttled {
                    after: backoff(step.task.rebounds),
                    pause: Duration::ZERO,
                    reason: problem.message,
                })
            }
            Some(Outcome::Expired(problem) | Outcome::Failed(problem)) => {
                Err(failed(step, &prepared.request, problem))
            }
            Some(Outcome::Unknown(problem)) => {
                // The redirect may have led to the login page. This request must not be repeated, but later ones need a session.
                let is_redirected = matches!(problem.details["status"].as_u64(), Some(302 | 303));
                if is_redirected && prepared.request.rules.login.is_some() {
                    let renewal = self.renew(step, &mut prepared);
                    // A failed login must not hide that the outcome is unknown.
                    let _ = self.site.finishing().run_until_cancelled(renewal).await;
                }
                Err(error_row(problem, true))
            }
        }
    }

    /// Sends the request once. Returns `None` if the node stops before there is an answer, and the request may be
    /// repeated.
    async fn send(
        &self,
        step: &ServedStep,
        prepared: &Prepared<S>,
        sent: &mut Sent,
    ) -> Result<Option<Outcome>, ErrorRow> {
        let begun = Instant::now();
        let request = &prepared.request;
        let sending = prepared.client.send(request, &prepared.authentication);
        let outcome = tokio::select! {
            // On a busy machine, the answer and the stop can both be there. The answer must win.
            biased;
            outcome = sending => outcome,
            // A node that is stopped has waited before, as long as its configuration allows.
            () = self.site.shutdown().cancelled() => {
                if request.judge(Event::Abandoned) == Verdict::Unknown {
                    return Err(error_row(request.abandoned(), true));
                }
                if !request.is_harmless() {
                    sent.abandoned();
                }
                return Ok(None);
            }
        };
        let took = begun.elapsed();
        self.site.observe(took);
        sent.ended(&outcome, took);
        // The attempt that was lost with its node could not report that later ones need its key.
        let may_continue = matches!(outcome, Outcome::Retry { .. } | Outcome::Expired(_));
        if may_continue && step.task.may_have_run && !request.is_harmless() {
            sent.abandoned();
        }
        Ok(Some(outcome))
    }

    /// Gets a new token after the API has refused the present one. Returns false if there is none.
    async fn renew(&self, step: &ServedStep, prepared: &mut Prepared<S>) -> Result<bool, ErrorRow> {
        let (Some(found), refused @ 1..) = (&prepared.connection, prepared.token) else {
            return Ok(false);
        };
        let Some(token) = self.site.renew(step, found, refused).await? else {
            return Ok(false);
        };
        prepared.authentication = token.authentication;
        prepared.token = token.number;
        Ok(true)
    }

    /// Returns `None` if there is no memory for the request now.
    async fn prepare(
        &self,
        step: &mut ServedStep,
    ) -> Result<Option<(Prepared<S>, Reservations)>, ErrorRow> {
        let compiled = self.plans.compiled(step.tier(), &step.task.fields).await?;
        let (tier, flow) = (step.tier(), step.flow());
        // The attempt keeps its plan and its parsed place while it waits for a thread and for its API.
        let bytes = memory::of_plan(compiled.bytes) + parsed_json_bytes(&step.served.place);
        let Some(for_plan) = self.memory.reserve(tier, flow, &step.connection, bytes) else {
            return Ok(None);
        };
        let input = Arc::new(Input::of(step));
        let bytes = input.message.payload_len();
        let of_call = Arc::clone(&input);
        let call = move |plan: &HttpPlan| plan.call(&of_call.http());
        let turn = (step.tier(), Purpose::Request);
        let call = self.plans.evaluate(turn, &compiled, bytes, call).await?;
        let bytes = call.body.as_ref().map_or(0, |body| body.bytes.len());
        let Some(memory) = self.memory.reserve(tier, flow, &step.connection, bytes) else {
            return Ok(None);
        };
        let is_harmless = compiled.plan.is_harmless();
        let prepared = self.connect(step, compiled, call, input).await;
        let prepared = prepared.map(|prepared| Some((prepared, [for_plan, memory])));
        prepared.map_err(|error| {
            // The connection may have changed since an earlier attempt, which may have sent its request. If that
            // request had a key, a later attempt may still repeat it.
            let is_last = step.task.may_have_run || (step.served.protection != 0 && error.fatal);
            if is_last && !is_harmless && step.served.protection == REQUEST_SUCCEEDED {
                succeeded_before()
            } else if is_last && !is_harmless {
                unknown_because(&error.message)
            } else {
                error
            }
        })
    }

    /// Finds the connection of a step, and completes the request with it.
    async fn connect(
        &self,
        step: &ServedStep,
        compiled: Arc<Compiled>,
        call: HttpCall,
        input: Arc<Input>,
    ) -> Result<Prepared<S>, ErrorRow> {
        let reach = self.site.reach(step).await?;
        let connection = reach.found.as_deref().map(|found| S::connection(found).0);
        let header = connection.map_or("", |found| found.idempotency_header.as_str());
        let mut idempotency = None;
        if !header.is_empty() {
            let key = match key::of_node(header, &compiled.plan, &call, &input) {
                Some(key) => key.to_owned(),
                None => key::of_request(self.plans, step, &compiled, &call, &input).await,
            };
            idempotency = Some((header.to_owned(), key));
        }
        Ok(Prepared {
            request: Request {
                idempotency,
                ..self.request(step, &compiled.plan, call, &input, connection)?
            },
            client: reach.client,
            authentication: reach.token.authentication,
            token: reach.token.number,
            connection: reach.found,
            compiled,
            input,
        })
    }

    fn request(
        &self,
        step: &ServedStep,
        plan: &HttpPlan,
        call: HttpCall,
        input: &Input,
        connection: Option<&Connection>,
    ) -> Result<Request, ErrorRow> {
        let base = connection.map(|connection| connection.base_url.as_str());
        let base = base.map(|base| url(base, "the connection's `baseUrl`"));
        let base = base.transpose()?;
        let url = match (&call.address, &base) {
            (HttpAddress::Path(path), Some(base)) => location::below(base, path, &call.query),
            (HttpAddress::Path(_), None) => {
                return Err(fatal("HTTP_FIELD_INVALID", "`path` needs a connection"));
            }
            (HttpAddress::Url(url), base) => {
                location::joined(base.as_ref(), input.from.as_ref(), url, &call.query)
            }
        };
        let url = url.map_err(|error| {
            let message = format!("{}: {error}", call.shown_address);
            fatal("HTTP_FIELD_INVALID", message)
        })?;
        let shown_path = match &base {
            Some(base) => shown_below(base, call.shown_address),
            None => call.shown_address,
        };
        let of_connection = connection.into_iter().flat_map(|found| &found.headers);
        let of_connection = of_connection.map(|(name, value)| (name.clone(), value.clone()));
        let timeout_ms = match step.served.timeout_ms {
            0 => HTTP_TIMEOUT_MS_DEFAULT,
            ms => ms,
        };
        Ok(Request {
            method: call.method.parse().map_err(|_| {
                let message = format!("{:?} is not an HTTP method", call.method);
                fatal("HTTP_FIELD_INVALID", message)
            })?,
            url,
            shown_path,
            headers: of_connection.chain(call.headers).collect(),
            body: call.body.map(|body| Body {
                content_type: body.content_type,
                bytes: body.bytes,
            }),
            idempotency: None,
            is_idempotent: plan.is_idempotent(),
            rules: Rules {
                retry_on: plan.retry_on().to_vec(),
                fail_on: plan.fail_on().to_vec(),
                expired_on: connection.map_or_else(Vec::new, expired_on),
                login: connection.and_then(login_url),
            },
            timeout: Duration::from_millis(timeout_ms),
            answer_bytes_max: if plan.needs_answer() {
                self.site.settings().message_bytes_max
            } else {
                0
            },
        })
    }

    /// Waits until the connection may send a request. Returns the time to wait if it is too long for that.
    async fn turn(&self, step: &ServedStep, connection: Option<&Connection>) -> Option<Duration> {
        let connection = connection?;
        let (tenant, name) = (step.tenant(), step.connection.as_str());
        let settings = self.site.settings();
        let interval = interval(connection, settings.senders, settings.rank);
        let turn = self.rates.reserve(tenant, name, interval, Instant::now());
        match turn {
            Ok(Duration::ZERO) => None,
            Err(wait) => Some(wait),
            Ok(wait) => {
                let is_punctual = self
                    .site
                    .finishing()
                    .run_until_cancelled(sleeps_punctually(wait));
                if is_punctual.await != Some(true) {
                    return Some(Duration::ZERO);
                }
                // The API may have asked for a pause in the meantime.
                let left = self.rates.pause_left(tenant, name, Instant::now());
                (left > Duration::ZERO).then_some(left)
            }
        }
    }

    /// Handles a request that may be sent again. `asked` is the pause that the API wants. It uses up no attempt of the
    /// step.
    fn retry(
        &self,
        step: &ServedStep,
        request: &Request,
        problem: Problem,
        asked: Option<Duration>,
        may_have_acted: bool,
        is_foreign: bool,
    ) -> Result<Ended, ErrorRow> {
        if asked.is_none() && problem.details["status"] != 429 {
            return Err(error_row(problem, false));
        }
        let [after, pause] = pauses(asked, step.task.rebounds);
        let pause_max = self.site.settings().pause_max;
        if pause > pause_max || step.task.rebounds >= REBOUNDS_MAX {
            let reason = if pause > pause_max {
                let [pause, most] = [pause, pause_max].map(shown);
                format!(
                    "It asks for a pause of {pause}, but `limits.http_pause` allows only {most}"
                )
            } else {
                format!("It has asked for a pause {REBOUNDS_MAX} times in a row")
            };
            let message = format!("{}. {reason}", problem.message);
            let code = if may_have_acted {
                OUTCOME_UNKNOWN
            } else {
                problem.code
            };
            return Err(failed(
                step,
                request,
                Problem {
                    code,
                    message,
                    ..problem
                },
            ));
        }
        let jitter = self.site.jitter(after);
        let most = Duration::from_millis(REBOUND_DELAY_MS_MAX);
        let (tenant, name) = (step.tenant(), step.connection.as_str());
        // Steps without a connection call different APIs, so the others need not wait. And anybody may own the server behind
        // a redirect.
        let is_alone =
            name.is_empty() || is_foreign || (asked.is_none() && self.rates.refused(tenant, name));
        let pause = if is_alone {
            Duration::ZERO
        } else {
            self.rates.pause(tenant, name, pause, Instant::now());
            pause
        };
        Ok(Ended::Throttled {
            after: (after + jitter).min(most),
            pause,
            reason: problem.message,
        })
    }

    async fn answered(
        &self,
        tier: Tier,
        prepared: Prepared<S>,
        answer: Answer,
        sent: &mut Sent,
    ) -> Result<Ended, ErrorRow> {
        let Prepared {
            compiled,
            input,
            request,
            authentication,
            ..
        } = prepared;
        if !compiled.plan.returns_answer() {
            sent.add_answer(&answer.body, &authentication);
        }
        let status = answer.status;
        let (response, omitted) = response(&answer, self.site.settings().message_bytes_max);
        // A `GET` has no other purpose than its answer, and the next step would take this one for an answer without items.
        let is_read = request.method == Method::GET && status == 200;
        if omitted.is_broken_json && is_read && compiled.plan.returns_answer() {
            let reason = "its type is JSON, but it is invalid or incomplete, or is not UTF-8, or has a compression other than gzip";
            return Err(unreadable(&request, answer, &authentication, reason));
        }
        let from = answer.url.clone();
        let bytes = input.message.payload_len() + response.payload_len();
        let response = Arc::new(response);
        let of_answer = Arc::clone(&response);
        let result = move |plan: &HttpPlan| plan.answer(&input.http(), &of_answer, &omitted);
        let turn = (tier, Purpose::Answer);
        let evaluated = self.plans.evaluate(turn, &compiled, bytes, result);
        let mut result = evaluated.await?;
        // With `HEAD`, the headers are all that the answer has.
        if request.method != Method::HEAD {
            for message in &mut result.messages {
                remove_own_headers(message);
            }
        }
        if result.is_failure {
            let message = format!("{}: `failWhen` is true for the answer", request.name());
            let hidden = authentication.hide(&response.data).map(Bytes::from);
            return Err(ErrorRow {
                details: details(status, hidden.as_ref().unwrap_or(&response.data)),
                ..fatal("HTTP_FAIL_WHEN", message)
            });
        }
        let limit = self.site.settings().message_bytes_max;
        if let Some(excess) = result.messages.iter().find_map(|one| one.excess(limit)) {
            let reason = format!("the message for the next step has {excess}");
            return Err(unreadable(&request, answer, &authentication, &reason));
        }
        // Only here is the whole URL known, so the plan cannot see that a link leads to this page again.
        let is_this_page = |place: &Value| {
            let url = place["next"].as_str().and_then(|url| from.join(url).ok());
            url.is_some_and(|url| url == request.url || url == from)
        };
        let place = result.next.filter(|next| !is_this_page(next)).map(|next| {
            let place = json!({ "next": next, "from": from.as_str() });
            Bytes::from(place.to_string())
        });
        Ok(Ended::Succeeded {
            messages: result.messages,
            place,
            state: None,
        })
    }
}

/// Returns the error for a successful answer that cannot go on. Its details show the body, which may repeat a secret.
fn unreadable(
    request: &Request,
    mut answer: Answer,
    authentication: &Authentication,
    reason: &str,
) -> ErrorRow {
    if let Some(hidden) = authentication.hide(&answer.body) {
        answer.body = hidden.into();
    }
    error_row(request.unreadable(&answer, reason), true)
}

/// Removes the headers that concern only the answer of the API itself, such as `date` and `transfer-encoding`. A flow may
/// pass the others on to its caller, and must not set these.
fn remove_own_headers(message: &mut Message) {
    let headers = &mut message.headers;
    headers.retain(|name, _| !RESERVED_HEADERS.contains(&name.as_str()));
}

/// Returns the path of a request for messages. `…` stands for the path of the base URL, which may contain a secret, such
/// as that of a chat's webhook.
fn shown_below(base: &Url, path: String) -> String {
    match base.path() {
        "/" => path,
        _ => format!("/…{path}"),
    }
}

/// Returns the error of a step if an earlier attempt may have sent its request, and another request could do harm.
/// `is_unchanged` is true if nobody has changed the connection since the step was created.
fn repeat_refused(
    step: &ServedStep,
    request: &Request,
    connection: Option<&Connection>,
    is_unchanged: bool,
    now: Timestamp,
) -> Option<ErrorRow> {
    if request.is_harmless() {
        return None;
    }
    // If an attempt was lost with its node, it had the same key only if the connection has not changed since then.
    let has_same_key = request.idempotency.is_some() && is_unchanged;
    let known = step.served.protection;
    let remembers = connection.map_or(0, idempotency_time);
    let is_forgotten = match step.served.unsettled_since_us {
        0 => false,
        since => now.millis_since(Timestamp(since)) > remembers,
    };
    if known == REQUEST_SUCCEEDED {
        return (!has_same_key || is_forgotten).then(succeeded_before);
    }
    if step.task.may_have_run && !has_same_key {
        return Some(error_row(request.abandoned(), true));
    }
    if request.idempotency.is_some() && is_forgotten {
        let time = FlowDuration::from_ms(remembers);
        return Some(unknown_because(&format!(
            "the API may have forgotten its idempotency key: `idempotencyTime` of the connection is {time}"
        )));
    }
    let protection = connection.map(|connection| key::protection(step, connection));
    (known != 0 && protection != Some(known)).then(|| {
        unknown_because(
            "`baseUrl`, `agent` or `idempotencyHeader` of the connection has changed since then",
        )
    })
}

/// Returns the error of a request that has failed for good. An earlier attempt may still have taken effect, unless the API
/// has judged the request itself: it rejects credentials or a path before it looks at the idempotency key.
fn failed(step: &ServedStep, request: &Request, mut problem: Problem) -> ErrorRow {
    const OF_REQUEST: [u16; 3] = [400, 402, 422];
    let is_judged = OF_REQUEST
        .iter()
        .any(|status| problem.details["status"] == *status);
    if is_in_doubt(step, request) && !is_judged {
        problem.code = OUTCOME_UNKNOWN;
        problem.message.insert_str(
            0,
            "the request of an earlier attempt may have taken effect. Its repetition failed: ",
        );
    }
    error_row(problem, true)
}

/// Returns the error of a step whose connection got no new token. The connection's own error would say that nothing was sent.
fn not_renewed(step: &ServedStep, request: &Request, error: ErrorRow) -> ErrorRow {
    if error.fatal && is_in_doubt(step, request) {
        return unknown_because(&error.message);
    }
    error
}

/// Returns true if nobody knows whether an earlier attempt has taken effect, and a second effect would do harm.
fn is_in_doubt(step: &ServedStep, request: &Request) -> bool {
    let is_unconfirmed = match step.served.protection {
        0 => step.task.may_have_run,
        known => known != REQUEST_SUCCEEDED,
    };
    is_unconfirmed && !request.is_harmless()
}

/// Returns the error of a step whose request has succeeded already, although the step has failed after it.
fn succeeded_before() -> ErrorRow {
    fatal(
        ANSWER_INVALID,
        "the request was not sent again, because it has succeeded in an earlier attempt. Only what came after it has failed, \
         such as the use of its answer or the condition of an edge. To send it again, start another execution",
    )
}

/// Returns for how many milliseconds the API of a connection remembers idempotency keys.
fn idempotency_time(connection: &Connection) -> u64 {
    let time = connection.idempotency_time.parse::<FlowDuration>();
    time.map_or(IDEMPOTENCY_TIME_MS_DEFAULT, |time| time.ms)
}

/// Returns the time between two requests of this node, so that all nodes together keep the rate limit.
///
/// Each node gets a whole number of requests. Its first request goes out at once, so it would round a fraction up.
fn interval(connection: &Connection, nodes: u32, rank: Option<u32>) -> Duration {
    let Some(limit) = &connection.rate_limit else {
        return Duration::ZERO;
    };
    let per = limit.per.parse::<FlowDuration>();
    let per = Duration::from_millis(per.map_or(1_000, |per| per.ms));
    let (nodes, requests) = (nodes.max(1), limit.requests.max(1));
    if requests < nodes {
        // Each node must get turns, so the limit holds only on average.
        return per * nodes / requests;
    }
    let has_extra = rank.is_some_and(|rank| rank < requests % nodes);
    per / (requests / nodes + u32::from(has_extra))
}

/// Returns the page where a connection logs in, if it has a valid one.
pub fn login_url(connection: &Connection) -> Option<Url> {
    let login = connection.auth.as_ref()?.login.as_ref()?;
    location::below(&Url::parse(&connection.base_url).ok()?, &login.path, &[]).ok()
}

/// Returns the statuses besides 401 which mean that the token of a connection has expired.
pub fn expired_on(connection: &Connection) -> Vec<u16> {
    let statuses = connection.expired_status.iter();
    statuses
        .filter_map(|status| u16::try_from(*status).ok())
        .collect()
}

/// Returns how long a step waits if its API is busy, and how long the other steps of its connection wait. `asked` is the
/// pause that the API wants. Without it, perhaps only one path is busy, so the others soon continue.
fn pauses(asked: Option<Duration>, rebounds: u32) -> [Duration; 2] {
    let asked = asked.unwrap_or_default().max(PAUSE_MIN);
    [asked.max(backoff(rebounds)), asked]
}

fn backoff(rebounds: u32) -> Duration {
    let doubled = 1_u32.checked_shl(rebounds).unwrap_or(u32::MAX);
    PAUSE_MIN.saturating_mul(doubled).min(PAUSE_MAX)
}

fn shown(duration: Duration) -> FlowDuration {
    FlowDuration::from_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
