//! `reply: wait`: the HTTP response waits until a `respond` node answers or the execution ends.
//!
//! Waits for the flow's answer and converts it to an HTTP response. A wait needs only the execution's id, so after a
//! change of leader it continues at the new leader. It must never start anything, or delay the shutdown of the node by
//! more than a few seconds.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use serde_json::Value;
use tidemill_flow::webhook::{ATTACHMENT, answer_body};
use tidemill_proto::v1::{ExecutionState, Message, WaitExecutionRequest, WaitExecutionResponse};
use tidemill_types::{
    flow::{WebhookTrigger, is_answer_header},
    limits::{WEBHOOK_REPLY_MS_DEFAULT, WEBHOOK_REPLY_MS_MAX},
};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Code;

use super::{answer::ErrorAnswer, triggers::Trigger};
use crate::{Caller, answer};

/// Header with the id of the execution that has answered. The flow cannot change it.
pub(super) const EXECUTION_HEADER: &str = "x-tidemill-execution-id";
/// Browsers then treat a page from a flow like one of another website. Otherwise, its scripts could use the console
/// with the login of everybody who opens the address of the webhook.
const SANDBOX: &str = "sandbox allow-downloads allow-forms allow-modals allow-popups \
                       allow-popups-to-escape-sandbox allow-scripts";
/// How long callers still wait when the ports of the node close. Requests that take longer than 5 s are aborted then.
const LAST_WAIT: Duration = Duration::from_secs(3);
/// Delay before the next attempt if the partition has no leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns how long a caller waits for the answer of the flow.
pub(super) fn timeout_of(trigger: &WebhookTrigger) -> Duration {
    let ms = trigger
        .timeout
        .map_or(WEBHOOK_REPLY_MS_DEFAULT, |timeout| timeout.ms);
    Duration::from_millis(ms.min(WEBHOOK_REPLY_MS_MAX))
}

/// Waits for the answer of the flow, which has this trigger. `flow` is its name or id in the request.
pub(super) async fn wait(
    caller: &Caller,
    trigger: &Trigger,
    flow: &str,
    execution_id: &str,
    deadline: Instant,
) -> Result<Response, ErrorAnswer> {
    let stopping =
        || ErrorAnswer::unavailable("the node is shutting down: repeat the request with this id");
    let mut closed = Box::pin(async {
        caller.gateway.node.shutdown.cancelled().await;
        sleep(LAST_WAIT).await;
    });
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let request = WaitExecutionRequest {
            execution_id: execution_id.to_owned(),
            // At least 1, because 0 means the default.
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
            with_output: true,
            or_reply: true,
        };
        let asked = timeout_at(deadline, answer(caller, request));
        let answer = tokio::select! {
            answer = asked => answer,
            () = &mut closed => return Err(stopping()),
        };
        match answer {
            Err(_) => return Err(ErrorAnswer::no_reply()),
            Ok(Ok(answer)) => {
                let reply = answer.reply.iter();
                let names = reply.flat_map(|reply| reply.headers.keys());
                let forbidden: Vec<_> = names.filter(|name| !is_answer_header(name)).collect();
                if !forbidden.is_empty() && trigger.is_first_warning() {
                    tracing::warn!(
                        flow_id = %trigger.flow,
                        execution_id,
                        headers = ?forbidden,
                        "answers of this flow lack headers that flows may not set (docs/webhooks.md)"
                    );
                }
                return response(answer, execution_id);
            }
            Ok(Err(error)) => match error.code() {
                // The partition has no leader at present, or the leader has failed during the wait.
                Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
                    tracing::debug!(execution_id, %error, "waiting for a flow's answer again");
                    let again = timeout_at(deadline, sleep(PAUSE));
                    if again.await.is_err() {
                        return Err(ErrorAnswer::no_reply());
                    }
                }
                // The partition remembers request ids for longer than a short retention.
                Code::NotFound => {
                    let error = "the execution has ended, and its answer is not kept any more; it does not run again";
                    return Err(ErrorAnswer::ended(StatusCode::CONFLICT, error));
                }
                _ => return Err(ErrorAnswer::of(&error, flow, "")),
            },
        }
    }
}

fn response(answer: WaitExecutionResponse, execution_id: &str) -> Result<Response, ErrorAnswer> {
    if let Some(reply) = answer.reply {
        return Ok(of_reply(reply, execution_id));
    }
    let execution = answer.execution.unwrap_or_default();
    let failed = |status, error| Err(ErrorAnswer::ended(status, error));
    match execution.state() {
        ExecutionState::Succeeded if answer.output_truncated => failed(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the execution has succeeded, but its result is too large for an answer",
        ),
        ExecutionState::Succeeded => Ok(of_output(answer.output, execution_id)),
        ExecutionState::Failed => failed(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the execution has failed",
        ),
        ExecutionState::Cancelled => failed(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the execution was cancelled",
        ),
        ExecutionState::TimedOut => {
            failed(StatusCode::GATEWAY_TIMEOUT, "the execution ran out of time")
        }
        ExecutionState::Running | ExecutionState::Unspecified => Err(ErrorAnswer::no_reply()),
    }
}

/// Converts the message of a `respond` node to a response.
fn of_reply(reply: Message, execution_id: &str) -> Response {
    let metadata: Value = serde_json::from_slice(&reply.metadata).unwrap_or_default();
    let status = metadata["status"]
        .as_u64()
        .and_then(|status| StatusCode::from_u16(u16::try_from(status).ok()?).ok())
        .unwrap_or(StatusCode::OK);
    let mut headers = HeaderMap::new();
    // Sort the headers, so that a repeated request gets the same response byte for byte.
    for (name, value) in reply.headers.into_iter().collect::<BTreeMap<_, _>>() {
        if !is_answer_header(&name) {
            continue;
        }
        // The core has already checked name and value. As a text, the value could have only ASCII.
        let value = HeaderValue::from_bytes(value.as_bytes());
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) {
            headers.insert(name, value);
        }
    }
    let given_type = headers.get(header::CONTENT_TYPE);
    let given_type = given_type.and_then(|value| value.to_str().ok());
    let mut attachments = reply.attachments;
    let (body, kind) = answer_body(reply.data, attachments.remove(ATTACHMENT), given_type);
    finished(status, headers, body, kind, execution_id)
}

/// Converts the output of an execution to a response: the data of a single message, or a list for several.
fn of_output(output: Vec<Message>, execution_id: &str) -> Response {
    let mut output = output;
    let data = match output.len() {
        1 => output.remove(0).data,
        0 => Bytes::from_static(b"null"),
        _ => {
            let mut list = vec![b'['];
            for message in output {
                if list.len() > 1 {
                    list.push(b',');
                }
                list.extend_from_slice(&message.data);
            }
            list.push(b']');
            list.into()
        }
    };
    let kind = "application/json";
    finished(StatusCode::OK, HeaderMap::new(), data, kind, execution_id)
}

fn finished(
    status: StatusCode,
    mut headers: HeaderMap,
    body: Bytes,
    kind: &'static str,
    execution_id: &str,
) -> Response {
    let has_body = !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let body = if has_body { body } else { Bytes::new() };
    if !body.is_empty() && !headers.contains_key(header::CONTENT_TYPE) {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    if let Ok(id) = execution_id.parse() {
        headers.insert(EXECUTION_HEADER, id);
    }
    // The flow may have a policy of its own. Browsers apply both.
    let sandbox = HeaderValue::from_static(SANDBOX);
    headers.append(header::CONTENT_SECURITY_POLICY, sandbox);
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

#[cfg(test)]
mod tests {
    use tidemill_types::{duration::FlowDuration, flow::ANSWER_HEADERS};

    use super::*;

    fn reply(data: &'static str, metadata: &'static str, headers: &[(&str, &str)]) -> Message {
        Message {
            data: data.into(),
            metadata: metadata.into(),
            headers: headers
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            ..Message::default()
        }
    }

    #[test]
    fn header_keeps_letters_beyond_ascii() {
        let response = of_reply(reply("1", "", &[("x-name", "Müller")]), "exe");
        assert_eq!(response.headers()["x-name"], "Müller");
    }

    #[test]
    fn part_of_a_result_is_no_answer() {
        for output_truncated in [false, true] {
            let answer = WaitExecutionResponse {
                execution: Some(tidemill_proto::v1::Execution {
                    state: ExecutionState::Succeeded.into(),
                    ..Default::default()
                }),
                output: vec![reply("1", "", &[])],
                output_truncated,
                ..Default::default()
            };
            assert_eq!(response(answer, "exe_1").is_err(), output_truncated);
        }
    }

    #[test]
    fn webhook_timeout_has_a_default_and_a_maximum() {
        let mut trigger = WebhookTrigger::default();
        assert_eq!(
            timeout_of(&trigger),
            Duration::from_millis(WEBHOOK_REPLY_MS_DEFAULT)
        );
        trigger.timeout = Some(FlowDuration::from_ms(WEBHOOK_REPLY_MS_MAX + 1));
        assert_eq!(
            timeout_of(&trigger),
            Duration::from_millis(WEBHOOK_REPLY_MS_MAX)
        );
    }

    async fn seen(response: Response) -> (u16, Option<String>, String) {
        let status = response.status().as_u16();
        assert_eq!(response.headers()[EXECUTION_HEADER], "exe_1");
        let kind = response.headers().get(header::CONTENT_TYPE);
        let kind = kind.map(|kind| kind.to_str().expect("text").to_owned());
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
        let body = String::from_utf8(body.expect("a body").to_vec()).expect("text");
        (status, kind, body)
    }

    #[test]
    fn page_of_a_flow_cannot_use_or_replace_the_login_of_a_person() {
        let own = ("content-security-policy", "default-src 'self'");
        for cookie in [
            "theme=dark; Path=/",
            "tidemill=tdml_x; Path=/",
            "__Host-tidemill=tdml_x; Path=/; Secure",
            " =tidemill=tdml_x",
        ] {
            let reply = reply("\"<p>\"", "{}", &[own, ("set-cookie", cookie)]);
            let response = of_reply(reply, "exe_1");
            let headers = response.headers();
            let policies = headers.get_all(header::CONTENT_SECURITY_POLICY).iter();
            assert_eq!(policies.collect::<Vec<_>>(), [own.1, SANDBOX]);
            assert!(!headers.contains_key(header::SET_COOKIE), "{cookie}");
        }
    }

    /// The response headers that browsers, proxies and HTTP libraries know and that no flow may set: those of the IANA
    /// registry, of the drafts of the W3C and WICG, and of proxies. Add new ones here.
    const FORBIDDEN: &str = "
        accept-ch accept-ch-lifetime accept-encoding accept-signature access-control-allow-credentials
        access-control-allow-private-network activate-storage-access alt-svc alt-used alternates
        attribution-reporting-register-source attribution-reporting-register-trigger authentication-control
        authentication-info available-dictionary cache-group-invalidation cache-groups cache-status capsule-protocol
        cdn-cache-control cdn-loop clear-site-data close connection content-dpr content-length
        content-security-policy-report-only cookie2 critical-ch cross-origin-embedder-policy-report-only
        cross-origin-opener-policy-report-only date dictionary-id document-policy document-policy-report-only expect-ct
        feature-policy host hobareg im integrity-policy integrity-policy-report-only keep-alive large-allocation
        memento-datetime nel no-vary-search observe-browsing-topics optional-www-authenticate origin-agent-cluster
        origin-isolation p3p permissions-policy-report-only proxy-authenticate proxy-authentication-info
        proxy-connection proxy-status public-key-pins public-key-pins-report-only refresh report-to reporting-endpoints
        sec-session-registration sec-shared-storage-write sec-websocket-accept sec-websocket-extensions
        sec-websocket-protocol secure-session-challenge secure-session-registration secure-session-skipped server
        service-worker-allowed service-worker-navigation-preload set-cookie set-cookie2 set-login sourcemap
        speculation-rules status strict-transport-security supports-loading-mode surrogate-control surrogate-key tcn te
        tk tpcd trailer transfer-encoding upgrade use-as-dictionary variant-vary via warning www-authenticate
        x-accel-buffering x-accel-charset x-accel-expires x-accel-limit-rate x-accel-redirect x-litespeed-cache-control
        x-litespeed-location x-lighttpd-send-file x-reproxy-url x-sendfile x-sendfile2 x-sendfile-temporary
        x-envoy-immediate-health-check-fail x-tidemill-next";

    #[test]
    fn flow_can_set_no_header_that_concerns_other_pages_of_the_server() {
        let given = |name: &str| of_reply(reply("1", "{}", &[(name, "1")]), "exe_1");
        for name in FORBIDDEN.split_whitespace() {
            assert!(!given(name).headers().contains_key(name), "{name}");
        }
        let own = [
            "ce-type",
            "webhook-allowed-origin",
            "x-request-id",
            "x-frame-options",
        ];
        for name in ANSWER_HEADERS.iter().chain(&own) {
            assert_eq!(given(name).headers()[*name], "1", "{name}");
        }
    }

    #[tokio::test]
    async fn response_has_the_content_type_of_its_body() {
        let json = Some("application/json".to_owned());
        let text = Some("text/plain; charset=utf-8".to_owned());
        let own = |kind: &str| Some(kind.to_owned());
        for (given, want) in [
            (
                reply("{\"a\": 1}", "{\"status\":201}", &[]),
                (201, json.clone(), "{\"a\": 1}"),
            ),
            (reply("\"hi\"", "{}", &[]), (200, text, "hi")),
            (
                reply("\"<p>\"", "{}", &[("content-type", "text/html")]),
                (200, own("text/html"), "<p>"),
            ),
            (
                reply("\"hi\"", "{}", &[("content-type", "application/json")]),
                (200, json.clone(), "\"hi\""),
            ),
            (reply("null", "{\"status\":202}", &[]), (202, None, "")),
            (reply("{}", "{\"status\":204}", &[]), (204, None, "")),
        ] {
            let shown = format!("{given:?}");
            let (status, kind, body) = seen(of_reply(given, "exe_1")).await;
            assert_eq!((status, kind, body.as_str()), want, "{shown}");
        }
        let mut file = reply("null", "{}", &[]);
        file.attachments
            .insert(ATTACHMENT.into(), Bytes::from_static(b"PDF"));
        let (_, kind, body) = seen(of_reply(file, "exe_1")).await;
        assert_eq!(
            (kind.as_deref(), body.as_str()),
            (Some("application/octet-stream"), "PDF")
        );
        for (output, want) in [
            (vec![], "null"),
            (vec![reply("1", "", &[])], "1"),
            (vec![reply("1", "", &[]), reply("{}", "", &[])], "[1,{}]"),
        ] {
            assert_eq!(
                seen(of_output(output, "exe_1")).await,
                (200, json.clone(), want.to_owned())
            );
        }
    }
}
