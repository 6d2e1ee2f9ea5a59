//! Adds the credentials of a connection, and the settings of Python code, to the tasks for a user's worker, just before
//! it receives them. So they are in no row, and each attempt gets the current ones.

use std::{sync::Arc, time::Duration};

use tidemill_access::secrets::{CredentialsError, FLOW_UNKNOWN, UNREADABLE};
use tidemill_flow::python::{self, Written};
use tidemill_node::config::Config;
use tidemill_proto::v1::{
    Completion, Rebound, StepError, Task, TaskCredentials, WorkResponse, completion::Outcome,
};
use tidemill_types::{TenantId, limits::REBOUNDS_MAX};
use tokio::time::timeout;

use super::{
    added::added_bytes,
    batch::Batch,
    hub::Hub,
    session::{News, ReceivedTask, Session},
    window::OnWay,
};
use crate::{
    Node,
    authentication::{authentication_now, for_worker},
    copies::catch_up,
    oauth,
};

/// Pause before a step gets its worker if its connection has no valid token yet, or if this node does not know its flow.
const TOKEN_PAUSE_MS: u64 = 2_000;
/// Maximum number of such pauses. After them, the `retry` policy of the flow node decides.
const TOKEN_PAUSES_MAX: u32 = 5;
/// Code of the error for a connection that does not exist.
const NOT_FOUND: &str = "CONNECTION_NOT_FOUND";
/// Code of the error for a node that may lack the newest settings of a flow.
const SETTINGS_OUTDATED: &str = "SETTINGS_OUTDATED";
/// Maximum time to get them. The other tasks of the worker wait meanwhile.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);

/// The next message for a user's worker.
pub(super) struct Next {
    pub message: WorkResponse,
    /// The tasks count as on their way until these values are dropped.
    pub on_way: Vec<OnWay>,
    /// Size of the credentials and settings in the message.
    pub added_bytes: usize,
    /// Further tasks wait in the session, because the account has no memory for their credentials or settings.
    pub lacks_memory: bool,
}

/// Returns the next message for a user's worker.
pub(super) async fn next_message(node: &Arc<Node>, hub: &Hub, session: &Session) -> Option<Next> {
    let News {
        tasks,
        results,
        lost_leases,
    } = session.take()?;
    let mut message = WorkResponse {
        tasks: Vec::with_capacity(tasks.len()),
        results,
        lost_leases,
        ..WorkResponse::default()
    };
    let mut all_on_way = Vec::with_capacity(tasks.len());
    let (mut tasks, mut batch) = (tasks.into_iter(), Batch::default());
    let (mut all_added, mut refused) = (0, None);
    for mut received in tasks.by_ref() {
        let ReceivedTask {
            task, connection, ..
        } = &mut received;
        if let Err(error) = add_secrets(node, session.tenant, connection, task).await {
            Box::pin(fail(node, hub, session, *received.task, error)).await;
            continue;
        }
        let added = added_bytes(&received.task);
        if !hub.added.hold(session, added, &mut received.on_way) {
            received.task.credentials = None;
            received.task.settings = None;
            refused = Some(received);
            break;
        }
        all_added += added;
        message.tasks.push(*received.task);
        all_on_way.push(received.on_way);
        if batch.is_full_with(added) {
            break;
        }
    }
    session.put_back(tasks);
    let lacks_memory = refused.is_some();
    if let Some(refused) = refused {
        session.postpone(refused);
    }
    Some(Next {
        message,
        on_way: all_on_way,
        added_bytes: all_added,
        lacks_memory,
    })
}

/// Adds its credentials and its settings to a task. `connection` is empty if it has none.
async fn add_secrets(
    node: &Arc<Node>,
    tenant: TenantId,
    connection: &str,
    task: &mut Task,
) -> Result<(), CredentialsError> {
    if !connection.is_empty() {
        task.credentials = credentials(node, tenant, connection, task)?;
    }
    add_settings(node, tenant, task).await
}

/// Returns what a worker needs to use a connection. Returns `None` if there is no such connection: flows from the Open
/// Integration Hub may name one that only their own server knows.
fn credentials(
    node: &Node,
    tenant: TenantId,
    name: &str,
    task: &Task,
) -> Result<Option<TaskCredentials>, CredentialsError> {
    let found = match node.credentials(tenant, name) {
        Ok(found) => found,
        Err(error) if error.code == NOT_FOUND => return Ok(None),
        Err(error) => return Err(error),
    };
    if !found.connection.agent.is_empty() {
        return Err(CredentialsError {
            code: crate::agents::AT_AGENT,
            message: format!(
                "the connection {name:?} has an agent, so only `http` steps and Python code can use it"
            ),
            is_retryable: false,
        });
    }
    require_protection(
        &node.config,
        "CONNECTION_NOT_PROTECTED",
        &format!("the connection {name:?}"),
    )?;
    let mut credentials = for_worker(&authentication_now(node, tenant, name, &found)?);
    // A durable sleep also ends an attempt, and leaves a checkpoint.
    let is_retry = task.attempt > task.rebounds + task.checkpoints + 1;
    if is_retry
        && let Some(wait) = oauth::renew_if_in_doubt(node, tenant, name, &found)
        // The old token may be valid, so the wait must not cost an attempt.
        && task.rebounds < TOKEN_PAUSES_MAX
    {
        return Err(wait);
    }
    credentials.connection = name.to_owned();
    credentials.base_url.clone_from(&found.connection.base_url);
    for (name, value) in &found.connection.headers {
        let header = credentials.headers.entry(name.to_ascii_lowercase());
        header.or_insert_with(|| value.clone());
    }
    Ok(Some(credentials))
}

/// Adds the settings of its flow to a task with Python code.
pub(super) async fn add_settings(
    node: &Arc<Node>,
    tenant: TenantId,
    task: &mut Task,
) -> Result<(), CredentialsError> {
    let messages = task.input.iter().map(|message| &message.headers);
    // A task that only loads the code needs no settings. The catalog may not have its flow yet.
    if task.component != python::COMPONENT || python::only_loads(task.flow_version, messages) {
        return Ok(());
    }
    let flow = task.flow_id.parse().unwrap_or_default();
    let mut settings = node.task_settings(tenant, flow)?;
    // With older settings, the run would ignore the cursor, and overwrite it with its first value.
    if Written::read(&task.node_state).is_newer_than(&settings.changes) {
        let caught_up = Box::pin(timeout(CATCH_UP_MAX, catch_up(node))).await;
        if !matches!(caught_up, Ok(Ok(()))) {
            return Err(CredentialsError {
                code: SETTINGS_OUTDATED,
                message: "this node may have missed a change of the settings, and does not reach the leader of the catalog".to_owned(),
                is_retryable: true,
            });
        }
        settings = node.task_settings(tenant, flow)?;
    }
    if !settings.secrets.is_empty() {
        let what = "the secrets in the flow's settings";
        require_protection(&node.config, "CODE_NOT_PROTECTED", what)?;
    }
    task.settings = Some(settings);
    Ok(())
}

/// Returns the error with this code if others could read the secrets on their way to the worker.
pub(super) fn require_protection(
    config: &Config,
    code: &'static str,
    what: &str,
) -> Result<(), CredentialsError> {
    if is_protected(config) {
        return Ok(());
    }
    Err(CredentialsError {
        code,
        message: format!(
            "the worker cannot get {what}, because others could read it on the way: create certificates for the nodes \
             (`tidemill cert create`), or let the gRPC port listen only on 127.0.0.1"
        ),
        is_retryable: false,
    })
}

/// Returns true if nobody else can read what the node sends to its workers, and only callers with a token get it. A
/// port that only this machine can reach counts as protected.
fn is_protected(config: &Config) -> bool {
    config.grpc.ip().is_loopback() || (config.tls.is_some() && config.needs_token())
}

/// Fails or postpones a task that the worker cannot get.
pub(super) async fn fail(
    node: &Node,
    hub: &Hub,
    session: &Session,
    task: Task,
    error: CredentialsError,
) {
    let Ok(id) = task.id.parse() else {
        return;
    };
    // The node gets a token, or the newest rows of the catalog, in the background.
    let is_late = [oauth::MISSING, FLOW_UNKNOWN].contains(&error.code);
    // The connection has just got its agent, and the leader will send the code there.
    let has_moved = error.code == crate::agents::AT_AGENT && task.component == python::COMPONENT;
    // Workers of other nodes soon get the step.
    let is_for_others = error.code == SETTINGS_OUTDATED
        || (error.code == UNREADABLE && node.secrets.lacks_key() && !node.is_alone());
    let pauses_max = match is_for_others {
        true => REBOUNDS_MAX - 1,
        false => TOKEN_PAUSES_MAX,
    };
    let outcome = if (is_late || has_moved || is_for_others) && task.rebounds < pauses_max {
        // The step uses up no attempt meanwhile.
        Outcome::Rebound(Rebound {
            after_ms: TOKEN_PAUSE_MS,
            ..Rebound::default()
        })
    } else {
        Outcome::Error(StepError {
            code: error.code.to_owned(),
            message: error.message,
            fatal: !error.is_retryable,
            ..StepError::default()
        })
    };
    let completion = Completion {
        task_id: task.id,
        outcome: Some(outcome),
        ..Completion::default()
    };
    hub.complete(session, id, completion).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_only_sent_over_a_protected_port() {
        let local = Config::dev("unused");
        assert!(is_protected(&local));
        let mut open = local.clone();
        open.grpc.set_ip([0, 0, 0, 0].into());
        open.insecure_no_auth = true;
        assert!(!is_protected(&open));
        let with_certificates = Config {
            tls: Some(tidemill_node::config::TlsFiles {
                ca: "ca.pem".into(),
                certificate: "node.pem".into(),
                key: "node.key".into(),
            }),
            ..open.clone()
        };
        assert!(
            !is_protected(&with_certificates),
            "everyone gets tasks without a token"
        );
        let with_tokens = Config {
            insecure_no_auth: false,
            ..with_certificates
        };
        assert!(is_protected(&with_tokens));
    }
}
