//! This node as the place where an attempt runs.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemill_access::secrets::{Credentials, UNREADABLE};
use tidemill_http::{Client, Target};
use tidemill_http_step::{ConnectorSite, Reach, ServedStep, Settings, Site, Token, error_row};
use tidemill_proto::v1::Connection;
use tidemill_rows::table::ErrorRow;
use tidemill_types::{TenantId, Timestamp, environment::qualified};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::HttpSteps;
use crate::{
    agents::{MOVED_PAUSE, apart},
    authentication::{authentication, unusable},
    http_client::client,
    oauth::MISSING,
};

impl Site for HttpSteps {
    type Found = Credentials;
    type Transport = Client;

    fn connection(found: &Credentials) -> (&Connection, Timestamp) {
        (&found.connection, found.changed_at)
    }

    fn settings(&self) -> Settings {
        Settings {
            message_bytes_max: self.node.config.message_bytes_max,
            pause_max: self.node.config.http_pause,
            senders: self.nodes.load(Relaxed),
            rank: Some(self.rank.load(Relaxed)),
            now: (self.node.clock)(),
        }
    }

    fn finishing(&self) -> &CancellationToken {
        &self.node.finishing
    }

    fn shutdown(&self) -> &CancellationToken {
        &self.node.shutdown
    }

    async fn reach(&self, step: &ServedStep) -> Result<Reach<Credentials>, ErrorRow> {
        let (tenant, name) = (step.tenant(), step.connection.as_str());
        if name.is_empty() {
            let id = qualified(&format!("{tenant}/"), &step.task.environment);
            let client = self.node.http.client(&id, 0, Target::default).await;
            return Ok(Reach {
                client: client.map_err(|problem| error_row(problem, true))?,
                found: None,
                token: Token::default(),
            });
        }
        let found = self.node.credentials(tenant, name).map_err(unusable)?;
        self.reach_found(tenant, name, found).await
    }

    async fn renew(
        &self,
        step: &ServedStep,
        found: &Credentials,
        refused: u64,
    ) -> Result<Option<Token>, ErrorRow> {
        match authentication(&self.node, step.tenant(), &step.connection, found, refused).await {
            Ok(token) => Ok(Some(token)),
            // There is no other token, and the answer of the API says more than this error.
            Err(error) if error.code == MISSING && !error.is_retryable => Ok(None),
            Err(error) => Err(unusable(error)),
        }
    }

    fn is_current(&self, step: &ServedStep, found: &Credentials) -> bool {
        self.node.is_current(step.tenant(), &step.connection, found)
    }

    async fn gives_back(&self, step: &ServedStep) -> bool {
        let found = self.node.credentials(step.tenant(), &step.connection);
        if found.is_ok_and(|found| !found.connection.agent.is_empty()) {
            sleep(MOVED_PAUSE).await;
            return true;
        }
        self.lacks_key_for(step)
    }

    fn observe(&self, took: Duration) {
        self.node.metrics.http_seconds.observe(took.as_secs_f64());
    }
}

impl ConnectorSite for HttpSteps {
    fn folders(&self) -> Arc<[PathBuf]> {
        self.node.config.folders.as_slice().into()
    }

    fn keep_free(&self) -> Option<(PathBuf, u64)> {
        let config = &self.node.config;
        // With less, running executions begin to wait.
        let bytes = config.reserve_bytes.saturating_mul(2);
        Some((config.data_dir.clone(), bytes))
    }

    async fn reach_second(
        &self,
        step: &ServedStep,
        name: &str,
    ) -> Result<Reach<Credentials>, ErrorRow> {
        let found = self
            .node
            .credentials(step.tenant(), name)
            .map_err(unusable)?;
        if !found.connection.agent.is_empty() {
            return Err(unusable(apart(name)));
        }
        self.reach_found(step.tenant(), name, found).await
    }
}

impl HttpSteps {
    async fn reach_found(
        &self,
        tenant: TenantId,
        name: &str,
        found: Arc<Credentials>,
    ) -> Result<Reach<Credentials>, ErrorRow> {
        // First, because it rejects the connections of agents.
        let client = client(&self.node, tenant, name, &found).await?;
        let token = authentication(&self.node, tenant, name, &found, 0).await;
        Ok(Reach {
            client,
            token: token.map_err(unusable)?,
            found: Some(found),
        })
    }

    /// Returns true if the step must wait for another node or for the key, because this node lacks the key for its secrets. It
    /// then accepts no steps for a while.
    ///
    /// On a node without others, a new step fails with the reason. But one whose request may have taken effect waits: otherwise,
    /// its outcome would stay unknown, also when the key is there.
    fn lacks_key_for(&self, step: &ServedStep) -> bool {
        let found = self.node.credentials(step.tenant(), &step.connection);
        let lacks_key = found.is_err_and(|error| error.code == UNREADABLE)
            && self.node.secrets.lacks_key()
            && (!self.node.is_alone() || step.task.may_have_run);
        if lacks_key {
            self.keyless.notify_one();
        }
        lacks_key
    }
}
