//! Adds its connection to a task, just before a machine receives it. So the secrets are in no row, and each attempt gets
//! the current ones.

use std::time::Duration;

use prost::Message as _;
use tidemill_access::secrets::{CredentialsError, UNREADABLE};
use tidemill_core::resource::refusal_of_code;
use tidemill_flow::{Builtin, python};
use tidemill_http_step::{ServedStep, wire};
use tidemill_proto::{
    convert,
    v1::{AgentConnection, AgentTask, Task},
};
use tokio::time::sleep;

use super::Line;
use crate::{
    agents::{AT_AGENT, MOVED_PAUSE, apart, for_machine},
    authentication::{authentication, unusable},
    work::{
        added::added_bytes,
        credentials::{add_settings, fail},
        session::ReceivedTask,
        window::OnWay,
    },
};

pub(super) enum Prepared {
    Task(Box<AgentTask>, OnWay),
    /// The task with this id must go back to its leader.
    ForOthers(String),
    /// The task has failed, and its leader knows it.
    Failed,
}

impl Line {
    /// Returns true if this node knows the connection as one of the machine's agent.
    pub(super) fn is_own(&self, connection: &str) -> bool {
        let table = self.node.access.table();
        table
            .agents
            .routes
            .agent_of(self.machine.scope.tenant, connection)
            == Some(&self.machine.agent)
    }

    /// Takes no further tasks on this stream, because this node lacks the key for the secrets of this one.
    fn leave_to_others(&self, task: String) -> Prepared {
        self.keyless.cancel();
        for session in self.sessions() {
            self.hub.send_limits(session, session.set_credits(0));
        }
        Prepared::ForOthers(task)
    }

    /// Returns when the machine should try its next endpoint, because this node lacks a key.
    pub(super) async fn lacks_key(&self) {
        /// Lets the tasks on their way go back. Also keeps a machine that knows no other node from filling the journal.
        const PAUSE: Duration = Duration::from_secs(5);
        self.keyless.cancelled().await;
        sleep(PAUSE).await;
    }

    /// Adds its secrets to a task. Returns it to its leader if the machine has no memory left for them.
    pub(super) async fn prepare(&self, received: ReceivedTask) -> Prepared {
        /// The leader may send the task again at once, so it stays here for this time.
        const MEMORY_PAUSE: Duration = Duration::from_secs(1);
        let id = match self.add_secrets(received).await {
            Prepared::Task(task, mut on_way) => {
                let connections = task.connection.iter().chain(&task.second);
                let bytes = connections.map(AgentConnection::encoded_len).sum::<usize>()
                    + task.task.as_ref().map_or(0, added_bytes);
                // Both sessions have the same account.
                if self
                    .hub
                    .added
                    .hold(&self.connected[0].session, bytes, &mut on_way)
                {
                    return Prepared::Task(task, on_way);
                }
                task.task.map(|task| task.id).unwrap_or_default()
            }
            other => return other,
        };
        sleep(MEMORY_PAUSE).await;
        Prepared::ForOthers(id)
    }

    async fn add_secrets(&self, received: ReceivedTask) -> Prepared {
        let ReceivedTask {
            task,
            connection: name,
            served,
            on_way,
            ..
        } = received;
        let mut task = *task;
        if task.component == python::COMPONENT {
            return self.prepare_code(task, &name, on_way).await;
        }
        let is_connector = task.component != Builtin::Http.component();
        if is_connector && !self.runs_connectors {
            let reason = format!(
                "the machine {:?} cannot run `{}`: upgrade it",
                self.machine.name, task.component
            );
            let (code, message) = match task.may_have_run {
                true => (
                    "OUTCOME_UNKNOWN",
                    format!("an earlier attempt may have taken effect, and {reason}"),
                ),
                false => ("CONNECTOR_MISSING", reason),
            };
            // Another machine of the agent may be newer.
            let error = CredentialsError {
                code,
                message,
                is_retryable: !task.may_have_run,
            };
            fail(
                &self.node,
                &self.hub,
                self.session_of(&task.id),
                task,
                error,
            )
            .await;
            return Prepared::Failed;
        }
        let (connection, mut error) = match self.connection(&name).await {
            Ok(Some(connection)) => (connection, None),
            Err(error) if self.is_for_others(&error, task.may_have_run) => {
                return self.leave_to_others(task.id);
            }
            Err(error) if self.is_own(&name) => (
                AgentConnection {
                    name,
                    ..AgentConnection::default()
                },
                Some(convert::step_error(unusable(error))),
            ),
            Ok(None) | Err(_) => {
                sleep(MOVED_PAUSE).await;
                return Prepared::ForOthers(task.id);
            }
        };
        let mut second = None;
        if is_connector && let Some(name) = ServedStep::second_connection(&task) {
            match self.connection(&name).await {
                Ok(Some(found)) => second = Some(found),
                // It has changed just now.
                Ok(None) if self.is_own(&name) => {
                    sleep(MOVED_PAUSE).await;
                    return Prepared::ForOthers(task.id);
                }
                Err(error) if self.is_for_others(&error, task.may_have_run) => {
                    return self.leave_to_others(task.id);
                }
                other => {
                    let reason = other.err().unwrap_or_else(|| apart(&name));
                    error = error.or(Some(convert::step_error(unusable(reason))));
                }
            }
        }
        // Only `new` of a connector reads the state.
        if !is_connector {
            task.node_state.clear();
        }
        task.node_settings.clear();
        let (served, config) = (served.unwrap_or_default(), &self.node.config);
        let table = self.node.access.table();
        let agent = table
            .agents
            .routes
            .get(self.machine.scope.tenant, &self.machine.agent);
        let task = AgentTask {
            task: Some(task),
            connection: Some(connection),
            unusable: error,
            second,
            created_at_us: served.created_at_us,
            timeout_ms: served.timeout_ms,
            place: served.place,
            is_joined: served.is_joined,
            protection: served.protection,
            unsettled_since_us: served.unsettled_since_us,
            // With a seed, a request would get another key at a machine with this release than at an older one.
            key_seed: if is_connector {
                served.key_seed
            } else {
                Default::default()
            },
            unread_files: served.unread_files,
            now_us: (self.node.clock)().0,
            message_bytes_max: config.message_bytes_max as u64,
            pause_ms_max: self.pause_ms_max(),
            machines: agent.map_or(1, |agent| {
                u32::try_from(agent.machines.len()).unwrap_or(u32::MAX)
            }),
        };
        Prepared::Task(Box::new(task), on_way)
    }

    /// Adds its settings to a task with Python code. It gets nothing of its connection, which only names the place: using a
    /// connection does not include reading its secrets.
    async fn prepare_code(&self, mut task: Task, connection: &str, on_way: OnWay) -> Prepared {
        let (node, tenant) = (&self.node, self.machine.scope.tenant);
        let added = match node.credentials(tenant, connection) {
            Ok(found) if found.connection.agent == self.machine.agent => {
                match refusal_of_code(&self.machine.agent, &task.environment) {
                    None => add_settings(node, tenant, &mut task).await,
                    Some(message) => Err(CredentialsError {
                        code: AT_AGENT,
                        message,
                        is_retryable: false,
                    }),
                }
            }
            Err(error) if self.is_own(connection) => Err(error),
            _ => {
                sleep(MOVED_PAUSE).await;
                return Prepared::ForOthers(task.id);
            }
        };
        if let Err(error) = added {
            fail(node, &self.hub, self.session_of(&task.id), task, error).await;
            return Prepared::Failed;
        }
        let task = AgentTask {
            task: Some(task),
            ..AgentTask::default()
        };
        Prepared::Task(Box::new(task), on_way)
    }

    pub(super) fn pause_ms_max(&self) -> u64 {
        u64::try_from(self.node.config.http_pause.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns a connection with its secrets, or `None` if it does not use the machine's agent. The leader has checked that
    /// too, but the connection may have moved since then.
    async fn connection(&self, name: &str) -> Result<Option<AgentConnection>, CredentialsError> {
        let tenant = self.machine.scope.tenant;
        let found = self.node.credentials(tenant, name)?;
        if found.connection.agent != self.machine.agent {
            return Ok(None);
        }
        let token = authentication(&self.node, tenant, name, &found, 0).await?;
        // The wait for a token may have been long, and the token belongs to the connection as it is now.
        let now = self.node.credentials(tenant, name)?;
        let is_current = (now.revision, now.changed_at) == (found.revision, found.changed_at);
        Ok(is_current.then(|| AgentConnection {
            credentials: Some(wire::credentials(&token.authentication)),
            token: token.number,
            ..for_machine(name, &found)
        }))
    }

    /// Returns true if a step must wait for another node or for the key, because this node lacks the key for its secrets.
    fn is_for_others(&self, error: &CredentialsError, may_have_run: bool) -> bool {
        error.code == UNREADABLE
            && self.node.secrets.lacks_key()
            && (!self.node.is_alone() || may_have_run)
    }
}
