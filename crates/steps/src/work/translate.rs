//! Translates between the messages of workers and the commands and effects of `core`.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_core::command::{
    self, CompletionStatus, Outcome, OutputMessage, SessionKey, SessionUpdate, Targets, TaskGrant,
};
use tidemill_leader::checks::{CheckResult, Checks, invalid};
use tidemill_proto::{
    convert,
    peer::v1::{ServedOutcome, ServedTask, Session, SessionTask},
    v1::{self, completion},
};
use tidemill_rows::{
    Hash,
    table::{ErrorRow, published_version},
};
use tidemill_types::{
    TaskId, TenantId,
    limits::{
        CHECKPOINT_NAME_CHARS_MAX, COMPLETION_ITEMS_MAX, ERROR_MESSAGE_BYTES_MAX,
        FLOW_NODE_ID_CHARS_MAX, NODE_STATE_BYTES_MAX,
    },
    text::truncate,
};

/// Error code of a step that failed because its completion is invalid.
pub(super) const INVALID_COMPLETION: &str = "INVALID_COMPLETION";
/// The answer to a result that must wait for disk space. The workers inside other nodes recognise this text, so keep it.
pub(crate) const NO_SPACE: &str = "the disk is nearly full, so this result must wait";

/// Converts a task into the message for its gateway.
pub(super) fn session_task(node: &crate::Node, mut grant: TaskGrant) -> SessionTask {
    let served = grant.served.take().map(|served| ServedTask {
        tenant: served.tenant.0,
        created_at_us: served.created_at.0,
        timeout_ms: served.timeout_ms.unwrap_or_default(),
        place: served.place,
        is_joined: grant.is_joined,
        protection: served.protection,
        unsettled_since_us: served.unsettled_since.map_or(0, |since| since.0),
        key_seed: served.key_seed,
        unread_files: served.unread_files,
    });
    let since = grant.address_since;
    let address = since.and_then(|since| node.answer_url(grant.task.step, since));
    SessionTask {
        session: grant.session.session,
        worker_tenant: grant.worker_tenant.0,
        bytes: grant.bytes,
        connection: String::from(&*grant.connection),
        served,
        task: Some(Box::new(task(grant, address.unwrap_or_default()))),
    }
}

/// Converts a task into its message.
fn task(grant: TaskGrant, callback_url: String) -> v1::Task {
    let has_trace = !grant.traceparent.is_empty();
    let mut input = Vec::with_capacity(grant.inputs.len());
    let mut input_nodes = Vec::with_capacity(grant.inputs.len());
    for (message, node) in grant.inputs {
        input.push(message);
        // Workers recognise `join: all` by these names.
        if grant.is_joined {
            input_nodes.push(node.to_string());
        }
    }
    v1::Task {
        id: grant.task.to_string(),
        component: String::from(&*grant.component),
        function: String::from(&*grant.function),
        flow_id: grant.flow.to_string(),
        environment: String::from(&*grant.environment),
        flow_version: published_version(grant.version),
        node: String::from(&*grant.node),
        input,
        input_nodes,
        fields: grant.fields,
        node_settings: grant.node_settings,
        node_state: grant.node_state,
        attempt: grant.task.attempt,
        idempotency_key: grant.idempotency_key,
        lease_deadline: Some(convert::timestamp(grant.lease_deadline)),
        lease_ms: grant.lease_ms,
        trace: has_trace.then_some(v1::TraceContext {
            traceparent: grant.traceparent,
            tracestate: grant.tracestate,
        }),
        targets: grant.targets.iter().map(ToString::to_string).collect(),
        rebounds: grant.rebounds,
        checkpoints: grant.checkpoints,
        may_have_run: grant.may_have_run,
        callback_url,
        // Added by the worker's gateway when it hands the task out.
        credentials: None,
        settings: None,
        account: String::from(&*grant.account),
    }
}

/// Converts the answer to a completion into its message.
pub(super) fn result(task: TaskId, status: CompletionStatus) -> v1::CompletionResult {
    use v1::CompletionStatus as Wire;
    let (status, message) = match status {
        CompletionStatus::Accepted => (Wire::Accepted, String::new()),
        CompletionStatus::Already => (Wire::Already, String::new()),
        CompletionStatus::LeaseLost => (Wire::LeaseLost, String::new()),
        CompletionStatus::NoSpace => (Wire::Retry, NO_SPACE.to_owned()),
        // The reason may contain long names from the completion.
        CompletionStatus::Invalid(mut reason) => {
            truncate(&mut reason, ERROR_MESSAGE_BYTES_MAX);
            (Wire::Invalid, reason)
        }
    };
    v1::CompletionResult {
        task_id: task.to_string(),
        status: status.into(),
        message,
    }
}

/// Converts a session from a gateway's message into a command.
pub(super) fn session(gateway: u64, session: Session) -> SessionUpdate {
    SessionUpdate {
        key: SessionKey {
            gateway,
            session: session.id,
        },
        tenant: TenantId(session.tenant),
        account: session.account.into(),
        environment: session.environment.into(),
        worker: session.worker.into(),
        serves: session
            .serves
            .into_iter()
            .map(|served| (Arc::from(served.component), Arc::from(served.function)))
            .collect(),
        lease_ms: session.lease_ms,
        limit: session.limit,
        bytes_max: session.bytes_max,
        shares_credits: session.shares_credits,
        gone: session.gone,
        instance: session.instance,
        number: session.number,
        first_number: session.first_number,
        // An id that cannot be parsed does not belong to any of our tasks.
        holds: session
            .holds
            .iter()
            .filter_map(|task| task.parse().ok())
            .collect(),
        token: session.token,
    }
}

/// Returns the hash of the node state that a result depends on. [`outcome`] has checked its length.
pub(super) fn state_revision(outcome: Option<&completion::Outcome>) -> Option<Hash> {
    match outcome {
        Some(completion::Outcome::Success(success)) => {
            let revision = <[u8; 32]>::try_from(&success.node_state_revision[..]);
            revision.ok().map(Hash)
        }
        _ => None,
    }
}

/// Checks the outcome of an attempt completely, at the worker's gateway. If it is invalid, the step fails with the returned reason.
pub(super) fn check_outcome(
    sent: Option<&completion::Outcome>,
    message_bytes_max: usize,
) -> Result<(), String> {
    if let Some(completion::Outcome::Success(success)) = sent {
        check_items(success)?;
    }
    match outcome(sent.cloned(), message_bytes_max)? {
        Outcome::Success {
            messages,
            node_state,
        } => check_json(&messages, node_state).map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

/// Checks the number of items without reading a header or an attachment. Even an empty item is copied, measured and encoded
/// several times, on threads that all tenants share.
fn check_items(success: &v1::Success) -> Result<(), String> {
    let of_output = |output: &v1::OutputMessage| {
        let message = output.message.as_ref();
        1 + output.targets.len() + message.map_or(0, |it| it.headers.len() + it.attachments.len())
    };
    let items: usize = success.messages.iter().map(of_output).sum();
    if items <= COMPLETION_ITEMS_MAX {
        return Ok(());
    }
    Err(format!(
        "messages: have {items} messages, headers, attachments and targets in total, at most {COMPLETION_ITEMS_MAX} are allowed; return them in several steps"
    ))
}

fn check_json(messages: &[OutputMessage], node_state: Option<Bytes>) -> CheckResult<()> {
    for (at, output) in messages.iter().enumerate() {
        Checks::message_json(format_args!("messages[{at}]"), &output.message)?;
    }
    // The decider rejects a state that is too large, so it would be a waste to parse it here.
    let state = node_state.filter(|state| state.len() <= NODE_STATE_BYTES_MAX);
    state.map_or(Ok(()), |state| Checks::json("node_state", &state))
}

/// Converts the outcome of an attempt. If it is invalid, the step fails with the returned reason.
///
/// It must not parse JSON, as [`check_outcome`] does. A leader calls it while all other workers of the gateway wait.
pub(super) fn outcome(
    outcome: Option<completion::Outcome>,
    message_bytes_max: usize,
) -> Result<Outcome, String> {
    match outcome {
        None => Err("outcome: must be one of success, error and rebound".into()),
        Some(completion::Outcome::Error(error)) => {
            Ok(Outcome::Failure(convert::step_error_row(error)))
        }
        Some(completion::Outcome::Rebound(v1::Rebound {
            after_ms,
            checkpoint: name,
        })) => {
            Checks::text("rebound.checkpoint", &name, CHECKPOINT_NAME_CHARS_MAX)
                .map_err(|error| error.to_string())?;
            Ok(match name.is_empty() {
                true => Outcome::Rebound { after_ms },
                false => Outcome::Sleep { name, after_ms },
            })
        }
        Some(completion::Outcome::Success(success)) => {
            success_of(success, message_bytes_max).map_err(|error| error.to_string())
        }
    }
}

fn success_of(success: v1::Success, message_bytes_max: usize) -> CheckResult<Outcome> {
    let mut messages = Vec::with_capacity(success.messages.len());
    for (at, output) in success.messages.into_iter().enumerate() {
        let field = format_args!("messages[{at}]");
        let message = output.message.unwrap_or_default();
        messages.push(OutputMessage {
            message: Checks::message_size(field, message, message_bytes_max)?,
            targets: if output.no_target {
                Targets::None
            } else if output.targets.is_empty() {
                Targets::All
            } else {
                let field = format!("{field}.targets");
                for name in &output.targets {
                    Checks::text(&field, name, FLOW_NODE_ID_CHARS_MAX)?;
                }
                Targets::Named(output.targets)
            },
        });
    }
    let revision = &success.node_state_revision;
    if !revision.is_empty() && revision.len() != size_of::<Hash>() {
        let reason = format!("has {} bytes, a SHA-256 hash has 32", revision.len());
        return Err(invalid("node_state_revision", reason));
    }
    Ok(Outcome::Success {
        messages,
        node_state: success.node_state,
    })
}

/// Adds what only the worker inside a node reports to the outcome of an attempt.
pub(super) fn served(
    outcome: Outcome,
    served: ServedOutcome,
    place: Bytes,
    pause_ms: u64,
    reason: String,
) -> Outcome {
    Outcome::Served(match (served, outcome) {
        (ServedOutcome::Throttled, Outcome::Rebound { after_ms }) => {
            command::ServedOutcome::Throttled {
                after_ms,
                pause_ms,
                reason,
            }
        }
        (ServedOutcome::NotBegun, Outcome::Rebound { after_ms }) => {
            command::ServedOutcome::NotBegun { pause_ms: after_ms }
        }
        (
            ServedOutcome::Page,
            Outcome::Success {
                messages,
                node_state,
            },
        ) => command::ServedOutcome::Page {
            messages,
            place,
            node_state,
        },
        (_, outcome) => return outcome,
    })
}

/// Returns the failure of a step whose completion is invalid.
pub(super) fn invalid_completion(reason: &str) -> Outcome {
    Outcome::Failure(ErrorRow {
        code: INVALID_COMPLETION.into(),
        message: reason.into(),
        fatal: true,
        ..ErrorRow::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn success(data: &'static str, targets: &[&str], no_target: bool) -> completion::Outcome {
        completion::Outcome::Success(v1::Success {
            messages: vec![v1::OutputMessage {
                message: Some(v1::Message {
                    data: Bytes::from_static(data.as_bytes()),
                    ..v1::Message::default()
                }),
                targets: targets.iter().map(ToString::to_string).collect(),
                no_target,
            }],
            ..v1::Success::default()
        })
    }

    #[test]
    fn long_name_of_a_target_does_not_reach_the_leader() {
        let named = |chars| outcome(Some(success("1", &[&"a".repeat(chars)], false)), 100);
        assert!(named(FLOW_NODE_ID_CHARS_MAX).is_ok());
        let error = named(FLOW_NODE_ID_CHARS_MAX + 1).expect_err("too long");
        assert!(
            error.starts_with("messages[0].targets: is too long"),
            "{error}"
        );
    }

    #[test]
    fn completion_with_too_many_items_fails_at_the_gateway() {
        let message = v1::Message {
            headers: [("a".to_owned(), String::new())].into(),
            attachments: [("a".to_owned(), Bytes::new())].into(),
            ..v1::Message::default()
        };
        let four_items = v1::OutputMessage {
            message: Some(message),
            targets: vec!["a".to_owned()],
            no_target: false,
        };
        let check = |further: usize| {
            let mut messages = vec![four_items.clone(); COMPLETION_ITEMS_MAX / 4];
            messages.extend(vec![v1::OutputMessage::default(); further]);
            let sent = completion::Outcome::Success(v1::Success {
                messages,
                ..v1::Success::default()
            });
            check_outcome(Some(&sent), 100)
        };
        assert_eq!(check(0), Ok(()));
        let error = check(1).expect_err("too many");
        assert!(error.starts_with("messages: have 100001 "), "{error}");
    }

    #[test]
    fn output_targets_are_translated() {
        let targets = |wire| match outcome(Some(wire), 100) {
            Ok(Outcome::Success { mut messages, .. }) => messages.remove(0).targets,
            other => panic!("{other:?}"),
        };
        assert_eq!(targets(success("1", &[], false)), Targets::All);
        assert_eq!(targets(success("1", &[], true)), Targets::None);
        assert_eq!(targets(success("1", &["a"], true)), Targets::None);
        let named = Targets::Named(vec!["a".into()]);
        assert_eq!(targets(success("1", &["a"], false)), named);
    }

    #[test]
    fn only_the_gateway_parses_the_messages_of_a_completion() {
        let broken = || Some(success("{", &[], false));
        assert!(check_outcome(broken().as_ref(), 9).is_err());
        assert!(outcome(broken(), 9).is_ok());
    }

    #[test]
    fn invalid_outcome_is_rejected_with_a_reason() {
        let reason = |wire: Option<completion::Outcome>, max| {
            check_outcome(wire.as_ref(), max).expect_err("a reason")
        };
        assert!(reason(None, 1).starts_with("outcome: "));
        assert!(reason(Some(success("{", &[], false)), 9).starts_with("messages[0].data: "));
        assert!(reason(Some(success("12345", &[], false)), 4).contains("at most 4"));
        let state = completion::Outcome::Success(v1::Success {
            node_state: Some(Bytes::from_static(b"no")),
            ..v1::Success::default()
        });
        assert!(reason(Some(state), 1).starts_with("node_state: "));
        let revision = |bytes: &'static [u8]| {
            completion::Outcome::Success(v1::Success {
                node_state_revision: Bytes::from_static(bytes),
                ..v1::Success::default()
            })
        };
        assert!(reason(Some(revision(b"abc")), 1).starts_with("node_state_revision: "));
        let valid = revision(&[7; 32]);
        assert_eq!(state_revision(Some(&valid)), Some(Hash([7; 32])));
        assert!(outcome(Some(valid), 1).is_ok());
    }
}
