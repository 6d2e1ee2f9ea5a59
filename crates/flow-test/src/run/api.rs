//! Runs the attempts of `http` steps with the code of the nodes. Only the request goes nowhere.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use serde_json::{Map, Value, json};
use tidemill_core::command::{
    ADDRESS_KEY_PREFIX, Outcome, OutputMessage, SentRequest, ServedOutcome, Targets, TaskGrant,
};
use tidemill_flow::webhook::{Headers, read_answer};
use tidemill_http::{self as http, Answer, Credentials, Failure, Request, Stage, Url};
use tidemill_http_step::{Attempts, Ended, Reach, ServedStep, Settings, Site, Token, Transport};
use tidemill_proto::{
    peer::v1::ServedTask,
    v1::{Connection, Task},
};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{StepId, Timestamp, limits::MESSAGE_BYTES_DEFAULT};
use tokio_util::sync::CancellationToken;

use crate::{facts::data, suite::ApiResult};

/// The base URL of a connection that the test does not know.
const BASE_URL: &str = "https://api.example";
/// The default of `limits.http_pause`.
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

/// An attempt that has ended.
pub(super) struct Attempted {
    pub outcome: Outcome,
    pub stored: Option<SentRequest>,
    /// The request as `expect` sees it, and the virtual time that it has taken. `None` if there was no request.
    pub sent: Option<(Value, u64)>,
}

/// Runs an attempt whose request gets this result after `after_ms`.
pub(super) async fn attempt(
    grant: &TaskGrant,
    connections: &BTreeMap<String, Connection>,
    (result, after_ms): (ApiResult, u64),
    now: Timestamp,
) -> Attempted {
    let connection = (!grant.connection.is_empty()).then(|| {
        let known = connections.get(&*grant.connection);
        let mut connection = known.cloned().unwrap_or_default();
        if connection.base_url.is_empty() {
            BASE_URL.clone_into(&mut connection.base_url);
        }
        Arc::new(connection)
    });
    let site = TestSite {
        api: Arc::new(Api {
            result,
            after: Duration::from_millis(after_ms),
            request: OnceLock::new(),
        }),
        connection,
        now,
        never: CancellationToken::new(),
    };
    // `Attempts` remembers pauses by the real clock, so each attempt gets a new one. The partition pauses connections too.
    let (ended, stored) = Attempts::default().run(&site, &mut step(grant)).await;
    let stored = stored.map(|sent| sent.into_peer());
    Attempted {
        outcome: outcome(ended),
        stored: stored.map(|sent| SentRequest {
            shown: sent.shown.unwrap_or_default(),
            protection: sent.protection,
        }),
        sent: site.api.request.get().map(|request| {
            let facts = request_facts(request, site.connection.as_deref());
            (facts, after_ms.min(ms(request.timeout)))
        }),
    }
}

fn step(grant: &TaskGrant) -> ServedStep {
    let served = grant.served.clone().unwrap_or_default();
    ServedStep {
        id: grant.task,
        task: Task {
            input: grant.inputs.iter().map(|(one, _)| one.clone()).collect(),
            fields: grant.fields.clone(),
            attempt: grant.task.attempt,
            idempotency_key: grant.idempotency_key.clone(),
            rebounds: grant.rebounds,
            may_have_run: grant.may_have_run,
            callback_url: grant
                .address_since
                .map(|_| address(grant.task.step))
                .unwrap_or_default(),
            ..Task::default()
        },
        connection: grant.connection.to_string(),
        served: ServedTask {
            tenant: served.tenant.0,
            created_at_us: served.created_at.0,
            timeout_ms: served.timeout_ms.unwrap_or_default(),
            place: served.place,
            is_joined: grant.is_joined,
            protection: served.protection,
            unsettled_since_us: served.unsettled_since.map_or(0, |since| since.0),
            key_seed: served.key_seed,
            unread_files: served.unread_files,
        },
        lease_in_doubt: CancellationToken::new(),
    }
}

/// Returns the value of `$callbackUrl`.
fn address(StepId { execution, step }: StepId) -> String {
    format!("https://tidemill.example/answer/{execution}/{step}/{ADDRESS_KEY_PREFIX}test")
}

fn outcome(ended: Ended) -> Outcome {
    match ended {
        Ended::Succeeded {
            messages, place, ..
        } => {
            let output = |message| OutputMessage {
                message,
                targets: Targets::All,
            };
            let messages = messages.into_iter().map(output).collect();
            match place {
                Some(place) => Outcome::Served(ServedOutcome::Page {
                    messages,
                    place,
                    node_state: None,
                }),
                None => Outcome::Success {
                    messages,
                    node_state: None,
                },
            }
        }
        Ended::Failed(error) => Outcome::Failure(error),
        Ended::Throttled {
            after,
            pause,
            reason,
        } => Outcome::Served(ServedOutcome::Throttled {
            after_ms: ms(after),
            pause_ms: ms(pause),
            reason,
        }),
        Ended::NotBegun(pause) => Outcome::Served(ServedOutcome::NotBegun {
            pause_ms: ms(pause),
        }),
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a request as `expect` sees it. The path is the part below the base URL of the connection.
fn request_facts(request: &Request, connection: Option<&Connection>) -> Value {
    let base = connection.and_then(|connection| Url::parse(&connection.base_url).ok());
    let folder = base.as_ref().map_or("", |base| base.path());
    let path = request.url.path();
    let all = request.header_map().unwrap_or_default();
    let pairs = || {
        all.iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
    };
    let texts = pairs().map(|(name, value)| (name.to_owned(), String::from_utf8_lossy(value)));
    let mut facts = json!({
        "method": request.method.as_str(),
        "url": request.url.as_str(),
        "path": path.strip_prefix(folder.trim_end_matches('/')).unwrap_or(path),
        "query": query(&request.url),
        "headers": texts.collect::<Value>(),
    });
    if let Some(body) = &request.body {
        // JSON, forms and XML become values, as in answers.
        let content = read_answer(&pairs().collect::<Headers>(), &body.bytes);
        facts["body"] = if content.is_attached {
            String::from_utf8_lossy(&body.bytes).into()
        } else {
            data(&content.data)
        };
    }
    facts
}

/// Returns the query of a URL as an object. A name that is repeated has a list.
pub(crate) fn query(url: &Url) -> Map<String, Value> {
    let mut query = Map::new();
    for (name, value) in url.query_pairs() {
        match query.get_mut(&*name) {
            None => drop(query.insert(name.into_owned(), value.into())),
            Some(Value::Array(values)) => values.push(value.into()),
            Some(first) => *first = json!([first.take(), value]),
        }
    }
    query
}

/// Stands for the API in one attempt.
struct Api {
    result: ApiResult,
    after: Duration,
    request: OnceLock<Request>,
}

impl Api {
    fn exchange(&self, request: &Request) -> Result<Answer, Failure> {
        let failure = |stage, reason: String| Failure { stage, reason };
        let headers = request.header_map();
        headers.map_err(|reason| failure(Stage::Request, reason))?;
        self.request.get_or_init(|| request.clone());
        match self.result.clone() {
            ApiResult::Failure(stage) => Err(failure(stage, "a failure from the test".to_owned())),
            ApiResult::Answer { .. } if self.after >= request.timeout => {
                Err(Failure::timed_out(Stage::Sent, request.timeout))
            }
            ApiResult::Answer {
                status,
                headers,
                body,
            } => {
                let url = request.url.clone();
                http::check_unfollowed(request, &url, status, &headers)?;
                Ok(Answer::relayed(status, headers, body, url, false))
            }
        }
    }
}

impl Transport for Api {
    async fn send(&self, request: &Request, _: &Credentials) -> http::Outcome {
        http::Outcome::of(request, self.exchange(request))
    }
}

struct TestSite {
    api: Arc<Api>,
    connection: Option<Arc<Connection>>,
    now: Timestamp,
    never: CancellationToken,
}

impl Site for TestSite {
    type Found = Connection;
    type Transport = Api;

    fn connection(found: &Connection) -> (&Connection, Timestamp) {
        (found, Timestamp::default())
    }

    fn settings(&self) -> Settings {
        Settings {
            message_bytes_max: MESSAGE_BYTES_DEFAULT,
            pause_max: PAUSE_MAX,
            senders: 1,
            rank: None,
            now: self.now,
        }
    }

    fn finishing(&self) -> &CancellationToken {
        &self.never
    }

    fn shutdown(&self) -> &CancellationToken {
        &self.never
    }

    async fn reach(&self, _: &ServedStep) -> Result<Reach<Connection, Api>, ErrorRow> {
        Ok(Reach {
            client: Arc::clone(&self.api),
            found: self.connection.clone(),
            token: Token::default(),
        })
    }

    async fn renew(
        &self,
        _: &ServedStep,
        _: &Connection,
        _: u64,
    ) -> Result<Option<Token>, ErrorRow> {
        Ok(None)
    }

    /// A test has the same result each time.
    fn jitter(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}
