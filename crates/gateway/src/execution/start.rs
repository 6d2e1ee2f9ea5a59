//! `StartExecution`: answers when the execution is replicated and on disk or, with `wait_ms`, when it has ended.

use std::{sync::Arc, time::Duration};

use tidemill_api::Method as _;
use tidemill_core::{
    Partition, Rejection,
    command::{NotifyEnd, PartitionCommand, PartitionReply, StartExecution},
};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    route::{CallKind, Origin},
    status::code_of,
};
use tidemill_node::telemetry;
use tidemill_proto::v1::{
    StartExecutionRequest, StartExecutionResponse, TraceContext, WaitExecutionRequest,
};
use tidemill_rows::table::{ExecutionTrigger, Message};
use tidemill_types::{FlowId, Scope};
use tokio::time::Instant;
use tonic::{Status, metadata::MetadataMap};

use super::wait::{self, Applied};
use crate::{
    Caller, GatewayState, Handle, Leader,
    data_permission::{DATA, data_or},
    flow::resolve,
};

/// How the request ids begin that the server creates for webhook requests, schedules, backfills and calls.
const OWN_IDS: [&str; 4] = ["hook/", "schedule/", "backfill/flw_", "call/exe_"];

/// Rejects the request ids that the server creates. Otherwise, a client could use those of later webhook requests and
/// occurrences.
pub(super) fn check_request_id(id: &str) -> CheckResult<()> {
    if let Some(own) = OWN_IDS.iter().find(|own| id.starts_with(**own)) {
        let reason = format!("must not begin with `{own}`: the server creates such ids");
        return Err(invalid("request_id", reason));
    }
    Ok(())
}

struct Checked {
    message: Message,
    request_id: String,
    trace: (String, String),
    request_id_only: bool,
    webhook_guard: String,
    /// Latest time for the response if the caller waits for the end of the execution.
    wait_until: Option<Instant>,
    with_output: bool,
    trigger: ExecutionTrigger,
}

impl Handle for StartExecutionRequest {
    type Gateway = Arc<GatewayState>;

    /// If the request has no valid trace context, adds the one of the call.
    fn receive(&mut self, headers: &MetadataMap, origin: Origin) -> CheckResult<()> {
        if origin == Origin::Client {
            for (field, is_set) in [
                ("by_webhook", self.by_webhook),
                ("webhook_guard", !self.webhook_guard.is_empty()),
                // Otherwise, a client could get the answer to a request with another message.
                ("request_id_only", self.request_id_only),
            ] {
                if is_set {
                    return Err(invalid(field, "is only for the requests of webhooks"));
                }
            }
            check_request_id(&self.request_id)?;
        }
        let mut trace = self.trace.take().map(Checks::trace).unwrap_or_default();
        if trace.0.is_empty() {
            trace = telemetry::trace_of(headers);
        }
        let (traceparent, tracestate) = trace;
        self.trace = Some(TraceContext {
            traceparent,
            tracestate,
        });
        Ok(())
    }

    fn waits_with(&self, scope: &Scope) -> Option<&'static str> {
        (self.wait_ms > 0).then(|| data_or(scope, Self::PERMISSION))
    }

    /// The request id may be that of somebody else's execution, such as one that a webhook has started.
    fn also_needs(&self) -> Option<&'static str> {
        self.with_output.then_some(DATA)
    }

    async fn handle(self, caller: &Caller) -> Result<StartExecutionResponse, Status> {
        let flow = Checks::flow("flow", &self.flow)?;
        let bytes_max = caller.gateway.node.config.message_bytes_max;
        let wait_ms = wait::check_wait_ms("wait_ms", self.wait_ms)?;
        let message = self.message.unwrap_or_default();
        let checked = &Checked {
            message: Checks::message("message", message, bytes_max)?,
            request_id: self.request_id,
            trace: self.trace.map(Checks::trace).unwrap_or_default(),
            request_id_only: self.request_id_only,
            webhook_guard: self.webhook_guard,
            wait_until: (wait_ms > 0)
                .then(|| Instant::now() + Duration::from_millis(u64::from(wait_ms))),
            with_output: self.with_output,
            trigger: match (self.by_webhook, self.by_hand) {
                (true, _) => ExecutionTrigger::Webhook,
                (false, true) => ExecutionTrigger::Manual,
                (false, false) => ExecutionTrigger::Request,
            },
        };
        let _names = caller.hold_names(&checked.message)?;
        let id = resolve(caller, &flow, false).await?;
        let answer = at_home(caller, id, checked).await;
        let Err(error) = &answer else {
            return answer;
        };
        let is_unknown_here = ["TM0101", "TM0102"]
            .into_iter()
            .any(|code| code_of(error).as_deref() == Some(code));
        if caller.origin == Origin::Peer || !is_unknown_here {
            return answer;
        }
        // The partition knows only armed flows. The catalog knows whether the flow exists, and which flow has the name
        // now.
        let newest = resolve(caller, &flow, true).await?;
        if newest == id {
            return answer;
        }
        Box::pin(at_home(caller, newest, checked)).await
    }
}

async fn at_home(
    caller: &Caller,
    flow: FlowId,
    checked: &Checked,
) -> Result<StartExecutionResponse, Status> {
    let node = &caller.gateway.node;
    let Some(home) = node.partition(flow.partition()) else {
        return Err(AskError::Rejected(Rejection::FlowNotFound(flow.to_string())).into());
    };
    let local = |home| local(Leader::new(caller, home), flow, checked);
    let remote = |channel| {
        let request = StartExecutionRequest {
            flow: flow.to_string(),
            message: Some(checked.message.clone()),
            request_id: checked.request_id.clone(),
            trace: Some(TraceContext {
                traceparent: checked.trace.0.clone(),
                tracestate: checked.trace.1.clone(),
            }),
            request_id_only: checked.request_id_only,
            webhook_guard: checked.webhook_guard.clone(),
            wait_ms: checked.wait_until.map_or(0, wait::remaining_ms),
            with_output: checked.with_output,
            by_hand: checked.trigger == ExecutionTrigger::Manual,
            by_webhook: checked.trigger == ExecutionTrigger::Webhook,
        };
        caller.forward(channel, request)
    };
    node.on_leader(caller.origin, CallKind::Write, home, local, remote)
        .await
}

async fn local(
    leader: Leader<'_, Partition>,
    flow: FlowId,
    checked: &Checked,
) -> CheckResult<StartExecutionResponse> {
    let (traceparent, tracestate) = checked.trace.clone();
    let entropy = rand::random();
    // Register before the start, so that the notification of the end cannot be missed.
    let place = checked.wait_until.and_then(|_| leader.place_to_wait().ok());
    let expected = place.as_ref().and_then(|_| {
        let sink = leader.gateway.node.effects.of(flow.partition())?;
        sink.expect_end(entropy)
    });
    let notify_end = match (&expected, checked.with_output) {
        (None, _) => NotifyEnd::No,
        (Some(_), false) => NotifyEnd::Row,
        (Some(_), true) => NotifyEnd::RowAndOutput,
    };
    let command = PartitionCommand::Start(StartExecution {
        scope: leader.scope.clone(),
        flow,
        message: checked.message.clone(),
        request_id: checked.request_id.clone(),
        traceparent,
        tracestate,
        entropy,
        request_id_only: checked.request_id_only,
        webhook_guard: checked.webhook_guard.clone(),
        trigger: checked.trigger,
        notify_end,
    });
    let (id, created) = match leader.ask(command).await? {
        PartitionReply::Started { execution, created } => (execution, created),
        other => unreachable!("unexpected reply to a start: {other:?}"),
    };
    let mut response = StartExecutionResponse {
        execution_id: id.to_string(),
        request_id: checked.request_id.clone(),
        created,
        ..StartExecutionResponse::default()
    };
    if let Some(deadline) = checked.wait_until {
        // A repeated request gets no notification: those are matched by entropy,
        // and the execution has the entropy of the first request.
        let notified = match expected.filter(|_| created) {
            Some(expected) => wait::notified_end(&leader, id, deadline, expected).await,
            None => None,
        };
        let waited = match notified {
            Some(waited) => Ok(waited),
            None => {
                let request = WaitExecutionRequest {
                    with_output: checked.with_output,
                    ..WaitExecutionRequest::default()
                };
                // For a repeated request, another leader may have changed the execution in the meantime.
                let applied = if created {
                    Applied::Start
                } else {
                    Applied::Unknown
                };
                // Boxed, because most starts do not need this large future.
                Box::pin(wait::until_ended(&leader, id, deadline, &request, applied)).await
            }
        };
        // The execution has started, even if the wait fails. An error would hide that.
        match waited {
            Ok(waited) => {
                response.ended = waited.ended;
                response.execution = waited.execution;
                response.output = waited.output;
                response.output_truncated = waited.output_truncated;
            }
            Err(error) => {
                tracing::debug!(execution = %id, %error, "cannot wait for the end of the execution")
            }
        }
    }
    Ok(response)
}
