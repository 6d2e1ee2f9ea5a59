//! This machine as the place where an attempt runs. A task brings everything that it needs, so it runs without the line.

use std::{
    panic::AssertUnwindSafe,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::FutureExt as _;
use tidemill_api::Method;
use tidemill_http::{Client, Clients, Failure, Network, Stage, Target};
use tidemill_http_step::{
    Attempts, ConnectorSite, Ended, Reach, ServedStep, Settings, Site, Token, completion,
    error_row, fatal, send_test, target, test_connector, wire,
};
use tidemill_proto::{
    convert,
    peer::v1::ServedTask,
    v1::{AgentAnswer, AgentCompletion, AgentConnection, AgentRequest, AgentTask, Connection},
};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{TaskId, Timestamp, token::TokenText};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

use crate::{
    RELEASE,
    code::Code,
    freezes::Freezes,
    line::{call_within, signed},
    rotated::Rotated,
};

/// Maximum time for a call with a large answer, on a slow line.
const DOWNLOAD_MAX: Duration = Duration::from_secs(120);

/// The state that all steps on this machine share.
pub(crate) struct Machine {
    attempts: Attempts,
    clients: Clients,
    rotated: Rotated,
    pub freezes: Freezes,
    allow: Vec<Network>,
    /// The folders that connections with `file:///` may use.
    pub folders: Arc<[PathBuf]>,
    /// Empty while the machine runs no code.
    pub code: OnceLock<Code>,
    /// The connection to a node and the token, while a stream is open.
    pub line: watch::Sender<Option<(Channel, TokenText)>>,
    /// See [`Site::finishing`] and [`Site::shutdown`].
    pub finishing: CancellationToken,
    pub shutdown: CancellationToken,
}

/// A connection, and when it was changed.
type Found = (Connection, Timestamp);

/// The site of one attempt.
struct Here<'a> {
    machine: &'a Machine,
    connection: Result<AgentConnection, ErrorRow>,
    second: Option<AgentConnection>,
    settings: Settings,
    /// Number of the token that the API has refused, or 0.
    refused: AtomicU64,
}

impl Machine {
    pub fn new(allow: Vec<Network>) -> Self {
        Self {
            attempts: Attempts::default(),
            clients: Clients::new(&format!("tidemill-agent/{RELEASE}")),
            allow,
            folders: Arc::default(),
            code: OnceLock::new(),
            rotated: Rotated::default(),
            freezes: Freezes::new(),
            line: watch::Sender::new(None),
            finishing: CancellationToken::new(),
            shutdown: CancellationToken::new(),
        }
    }

    /// Waits until the machine is connected, and calls its node.
    pub async fn call<M: Method>(&self, message: M) -> Result<M::Answer, Status> {
        let mut line = self.line.subscribe();
        let open = line
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|open| open.clone());
        let (channel, token) = open.expect("the machine has the sender");
        call_within(DOWNLOAD_MAX, &channel, signed(&token, message)).await
    }

    /// Runs an attempt, and returns its completion.
    pub async fn run(&self, id: TaskId, sent: AgentTask) -> AgentCompletion {
        if let (None, Some(code)) = (&sent.connection, self.code.get()) {
            return code.run(self, sent.task.unwrap_or_default()).await;
        }
        let connection = sent.connection.unwrap_or_default();
        let name = connection.name.clone();
        // The key of an earlier attempt has aged while the task was waiting for this process.
        let frozen_us = i64::try_from(self.freezes.recent().as_micros()).unwrap_or(i64::MAX);
        let unsettled_since_us = match sent.unsettled_since_us {
            0 => 0,
            since => since.saturating_sub(frozen_us).max(1),
        };
        let mut step = ServedStep {
            id,
            task: sent.task.unwrap_or_default(),
            connection: name.clone(),
            served: ServedTask {
                created_at_us: sent.created_at_us,
                timeout_ms: sent.timeout_ms,
                place: sent.place,
                is_joined: sent.is_joined,
                protection: sent.protection,
                unsettled_since_us,
                key_seed: sent.key_seed,
                unread_files: sent.unread_files,
                // A machine serves one tenant, and need not know its number.
                ..ServedTask::default()
            },
            lease_in_doubt: CancellationToken::new(),
        };
        let here = Here {
            machine: self,
            connection: sent
                .unusable
                .map(convert::step_error_row)
                .map_or(Ok(connection), Err),
            second: sent.second,
            settings: Settings {
                message_bytes_max: usize::try_from(sent.message_bytes_max).unwrap_or(usize::MAX),
                pause_max: Duration::from_millis(sent.pause_ms_max),
                senders: sent.machines,
                rank: None,
                now: Timestamp(sent.now_us),
            },
            refused: AtomicU64::new(0),
        };
        let ended = AssertUnwindSafe(self.attempts.run_any(&here, &mut step))
            .catch_unwind()
            .await;
        let (ended, request) = ended.unwrap_or_else(|_| (Ended::panicked(), None));
        if let Ended::Failed(error) = &ended {
            // Only the code, because the message may contain data.
            tracing::warn!(
                task_id = step.task.id,
                connection = name,
                code = error.code,
                "a step has failed"
            );
        }
        AgentCompletion {
            connection: name,
            refused_token: here.refused.load(Relaxed),
            ..wire::agent_completion(completion(step, ended, request))
        }
    }

    /// Sends a request that belongs to no step, once.
    pub async fn answer(&self, sent: AgentRequest) -> AgentAnswer {
        self.rotated.answer(sent.clone(), self.send(sent)).await
    }

    async fn send(&self, mut sent: AgentRequest) -> AgentAnswer {
        let (id, connection) = (sent.id, sent.connection.take().unwrap_or_default());
        let unsent = |reason: String| Failure {
            stage: Stage::Request,
            reason,
        };
        // The only request for a database or another such server is its test.
        if !sent.url.starts_with("http") {
            let answer = match self.test(connection).await {
                Ok(sentence) => AgentAnswer {
                    status: 200,
                    body: sentence.into(),
                    ..AgentAnswer::default()
                },
                Err(reason) => wire::agent_answer(Err(unsent(reason))),
            };
            return AgentAnswer { id, ..answer };
        }
        let exchange = async {
            let settings = connection.settings.clone().unwrap_or_default();
            let reach = self
                .reach(connection)
                .await
                .map_err(|error| unsent(error.message))?;
            let request = wire::request(sent)
                .ok_or_else(|| unsent("the method or the URL is invalid".to_owned()))?;
            let authentication = &reach.token.authentication;
            // Logins and requests for tokens always have a body, and a test never has one.
            if request.body.is_none() {
                return send_test(&reach.client, &settings, &request, authentication).await;
            }
            reach.client.exchange(&request, authentication).await
        };
        AgentAnswer {
            id,
            ..wire::agent_answer(exchange.await)
        }
    }

    async fn test(&self, sent: AgentConnection) -> Result<String, String> {
        let connection = sent.settings.clone().unwrap_or_default();
        let reach = self.reach(sent).await.map_err(|error| error.message)?;
        test_connector(
            &connection,
            reach.client,
            &reach.token.authentication,
            Arc::clone(&self.folders),
        )
        .await
    }

    async fn reach(&self, sent: AgentConnection) -> Result<Reach<Found>, ErrorRow> {
        let mut connection = sent.settings.unwrap_or_default();
        let key = connection.tls.as_mut().and_then(|tls| tls.key.take());
        // The owner of this machine decides what it reaches, whatever the cluster sends.
        let target = Target {
            networks: self.allow.clone(),
            only_networks: true,
            ..target(&connection, key.map(Into::into))?
        };
        let (id, revision) = (
            format!("0/connection/{}", sent.name),
            u64::try_from(sent.changed_at_us).unwrap_or_default(),
        );
        let client = self.clients.client(&id, revision, || target).await;
        let authentication = wire::authentication(sent.credentials.unwrap_or_default(), crate::now).ok_or_else(|| {
            fatal("CONNECTION_AUTH_NOT_SUPPORTED", format!("the agent has the release {RELEASE}, which cannot use this `auth.type`: upgrade it"))
        })?;
        Ok(Reach {
            client: client.map_err(|problem| error_row(problem, true))?,
            found: Some(Arc::new((connection, Timestamp(sent.changed_at_us)))),
            token: Token {
                authentication,
                number: sent.token,
            },
        })
    }
}

impl Site for Here<'_> {
    type Found = Found;
    type Transport = Client;

    fn connection((connection, changed_at): &Found) -> (&Connection, Timestamp) {
        (connection, *changed_at)
    }

    fn settings(&self) -> Settings {
        self.settings
    }

    fn finishing(&self) -> &CancellationToken {
        &self.machine.finishing
    }

    fn shutdown(&self) -> &CancellationToken {
        &self.machine.shutdown
    }

    async fn reach(&self, _: &ServedStep) -> Result<Reach<Found>, ErrorRow> {
        self.machine.reach(self.connection.clone()?).await
    }

    /// Only the cluster has the secrets for another token. It gets one when the completion reports the refusal, and the step
    /// runs again.
    async fn renew(
        &self,
        _: &ServedStep,
        _: &Found,
        refused: u64,
    ) -> Result<Option<Token>, ErrorRow> {
        self.refused.store(refused, Relaxed);
        Ok(None)
    }
}

impl ConnectorSite for Here<'_> {
    fn folders(&self) -> Arc<[PathBuf]> {
        Arc::clone(&self.machine.folders)
    }

    async fn reach_second(&self, _: &ServedStep, _: &str) -> Result<Reach<Found>, ErrorRow> {
        self.machine
            .reach(self.second.clone().unwrap_or_default())
            .await
    }
}
