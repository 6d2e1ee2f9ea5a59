//! Tests a connection: sends its test request, and reports how far it came.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tidemill_access::secrets::{Credentials, CredentialsError};
use tidemill_core::resource::is_for_connector;
use tidemill_http::{
    Answer, Credentials as Authentication, Failure, Request, Rules, Stage, Url, location,
};
use tidemill_http_step::{Token, expired_on, send_test, test_connector};
use tidemill_proto::v1::{ConnectionCheck, TestConnectionResponse};
use tidemill_types::{TenantId, limits::HTTP_ERROR_BODY_BYTES_MAX};
use tokio::time::Instant;

use crate::{
    Node,
    agents::{Relay, relays},
    authentication::authentication,
    http_client::Sender,
    oauth::MISSING,
};

/// Maximum duration of the test request.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The checks, in their order.
const CHECKS: [&str; 5] = ["name", "address", "tls", "authentication", "status"];

/// The connection that is tested.
struct Tested<'a> {
    node: &'a Arc<Node>,
    tenant: TenantId,
    name: &'a str,
    found: &'a Credentials,
    token: Token,
}

/// Sends the test request of a connection. The answer ends with the first check that has failed.
///
/// # Errors
/// The connection does not exist or is disabled, or its settings are invalid.
pub async fn test_connection(
    node: &Arc<Node>,
    tenant: TenantId,
    name: &str,
) -> Result<TestConnectionResponse, CredentialsError> {
    let found = node.credentials(tenant, name)?;
    let agent = &found.connection.agent;
    let machines = relays(node, tenant, name, &found).await;
    if !agent.is_empty() && !machines.iter().any(Relay::is_connected) {
        let detail =
            format!("no machine of the agent {agent:?} is connected: see `tidemill agent list`");
        return Ok(TestConnectionResponse {
            checks: vec![agent_check(false, detail)],
        });
    }
    let token = match authentication(node, tenant, name, &found, 0).await {
        Ok(token) => token,
        Err(error) => return Ok(without_token(error)),
    };
    let tested = Tested {
        node,
        tenant,
        name,
        found: &found,
        token,
    };
    if agent.is_empty() {
        let sender = Sender::new(node, tenant, name, &found).await;
        let sender = sender.map_err(|error| invalid(error.message))?;
        if let (Sender::Node(client), true) = (&sender, is_for_connector(&found.connection)) {
            let (client, folders) = (Arc::clone(client), node.config.folders.as_slice().into());
            return Ok(of_connector(
                test_connector(
                    &found.connection,
                    client,
                    &tested.token.authentication,
                    folders,
                )
                .await,
            ));
        }
        return test_from(&sender, &tested).await;
    }
    let tests = machines
        .into_iter()
        .map(|machine| test_machine(machine, &tested));
    let mut checks = Vec::new();
    for of_machine in join_all(tests).await {
        checks.extend(of_machine?);
    }
    Ok(TestConnectionResponse { checks })
}

fn invalid(message: String) -> CredentialsError {
    CredentialsError {
        code: "HTTP_CONNECTION_INVALID",
        message,
        is_retryable: false,
    }
}

fn agent_check(ok: bool, detail: String) -> ConnectionCheck {
    ConnectionCheck {
        name: "agent".to_owned(),
        ok,
        detail,
        machine: String::new(),
    }
}

/// Returns the checks of one machine of the connection's agent.
async fn test_machine(
    relay: Relay,
    tested: &Tested<'_>,
) -> Result<Vec<ConnectionCheck>, CredentialsError> {
    let machine = relay.machine.clone();
    let mut checks = vec![agent_check(
        false,
        "the machine is not connected".to_owned(),
    )];
    if relay.is_connected() {
        checks = test_from(&Sender::Agent(Box::new(relay)), tested)
            .await?
            .checks;
        checks.insert(0, agent_check(true, String::new()));
    }
    for check in &mut checks {
        check.machine.clone_from(&machine);
    }
    Ok(checks)
}

async fn test_from(
    sender: &Sender,
    tested: &Tested<'_>,
) -> Result<TestConnectionResponse, CredentialsError> {
    let (found, token) = (tested.found, &tested.token);
    let test = found.connection.test.clone().unwrap_or_default();
    let base = Url::parse(&found.connection.base_url);
    let base = base.map_err(|error| invalid(format!("`baseUrl` is not a URL: {error}")))?;
    let url = match is_for_connector(&found.connection) {
        true => Ok(base),
        false => location::below(&base, &test.path, &[]),
    };
    let url = url.map_err(|error| invalid(format!("`test.path`: {error}")))?;
    let method = match test.method.as_str() {
        "" => "GET",
        method => method,
    };
    let method = method.parse();
    let headers = found.connection.headers.iter();
    let request = Request {
        method: method.map_err(|_| invalid("`test.method` is not an HTTP method".to_owned()))?,
        url,
        shown_path: test.path,
        headers: headers
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
        body: None,
        idempotency: None,
        is_idempotent: false,
        rules: Rules::default(),
        timeout: TIMEOUT,
        answer_bytes_max: HTTP_ERROR_BODY_BYTES_MAX,
    };
    let mut begun = Instant::now();
    let mut result = send(sender, found, &request, &token.authentication).await;
    if is_for_connector(&found.connection) {
        // The machine has sent no request, but run the test of the connector.
        let sentence = result.map(|answer| String::from_utf8_lossy(&answer.body).into_owned());
        return Ok(of_connector(sentence.map_err(|failure| failure.reason)));
    }
    let expired_on = expired_on(&found.connection);
    let is_expired = |status: u16| {
        matches!(status, 401 | 407) || (status >= 400 && expired_on.contains(&status))
    };
    // A step would renew the token once, and send its request again.
    if token.number > 0
        && result
            .as_ref()
            .is_ok_and(|answer| is_expired(answer.status))
    {
        match authentication(tested.node, tested.tenant, tested.name, found, token.number).await {
            Ok(renewed) => {
                begun = Instant::now();
                result = send(sender, found, &request, &renewed.authentication).await;
            }
            // There is no other token, and the answer of the API says more than this error.
            Err(error) if error.code == MISSING && !error.is_retryable => {}
            Err(error) => return Ok(without_token(error)),
        }
    }
    let is_encrypted = request.url.scheme() == "https";
    let sent = format!("{} {}", request.method, request.url);
    let (failed, mut detail) = judged(result.map(|answer| answer.status), &sent, &expired_on);
    // Many APIs answer nothing at their base URL.
    if found.connection.test.is_none() && failed == Some(CHECKS.len() - 1) {
        detail.push_str(". Set `test.path` to a path that the API answers");
    }
    Ok(report(failed, &detail, begun.elapsed(), is_encrypted))
}

async fn send(
    sender: &Sender,
    found: &Credentials,
    request: &Request,
    authentication: &Authentication,
) -> Result<Answer, Failure> {
    match sender {
        Sender::Node(client) => send_test(client, &found.connection, request, authentication).await,
        // The machine calls `send_test` itself.
        Sender::Agent(relay) => relay.exchange(request, authentication).await,
    }
}

/// Returns the report for the sentence or the error of a connector.
fn of_connector(tested: Result<String, String>) -> TestConnectionResponse {
    let check = ConnectionCheck {
        name: "server".to_owned(),
        ok: tested.is_ok(),
        detail: tested.unwrap_or_else(|reason| reason),
        machine: String::new(),
    };
    TestConnectionResponse {
        checks: vec![check],
    }
}

/// Returns the report if there are no valid credentials to send. It has no other check.
fn without_token(error: CredentialsError) -> TestConnectionResponse {
    let check = ConnectionCheck {
        name: "authentication".to_owned(),
        ok: false,
        detail: error.message,
        machine: String::new(),
    };
    TestConnectionResponse {
        checks: vec![check],
    }
}

/// Returns the index of the check that has failed, if one has, and what was found. `sent` is the method and the URL.
fn judged(result: Result<u16, Failure>, sent: &str, expired_on: &[u16]) -> (Option<usize>, String) {
    match result {
        Ok(status) => {
            let failed = match status {
                401 | 403 | 407 => Some(3),
                status if expired_on.contains(&status) => Some(3),
                200..=299 => None,
                _ => Some(4),
            };
            (failed, format!("{sent}: the server answered {status}"))
        }
        Err(Failure { stage, reason }) => {
            let failed = match stage {
                Stage::Request | Stage::Name => 0,
                Stage::Address | Stage::Busy | Stage::Connect => 1,
                Stage::Certificate => 2,
                // Without a complete answer, nobody knows whether the server accepts the credentials.
                Stage::Sent | Stage::Body { .. } => 3,
                Stage::TooLarge { .. } | Stage::Unreadable { .. } => 4,
            };
            (Some(failed), reason)
        }
    }
}

fn report(
    failed: Option<usize>,
    detail: &str,
    took: Duration,
    is_encrypted: bool,
) -> TestConnectionResponse {
    let last = failed.unwrap_or(CHECKS.len() - 1);
    let checks = CHECKS[..=last].iter().enumerate().map(|(at, name)| {
        let detail = match *name {
            _ if Some(at) == failed => detail.to_owned(),
            "status" => format!("{detail} after {} ms", took.as_millis()),
            "tls" if !is_encrypted => "not used, because `baseUrl` begins with http://".to_owned(),
            _ => String::new(),
        };
        ConnectionCheck {
            name: (*name).to_owned(),
            ok: Some(at) != failed,
            detail,
            machine: String::new(),
        }
    });
    TestConnectionResponse {
        checks: checks.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(result: Result<u16, Failure>) -> Vec<(String, bool)> {
        let (failed, detail) = judged(result, "GET https://api.example/me", &[418]);
        let report = report(failed, &detail, TIMEOUT, false);
        let checks = report.checks.into_iter();
        checks.map(|check| (check.name, check.ok)).collect()
    }

    #[test]
    fn report_ends_with_the_first_check_that_has_failed() {
        let failure = |stage| {
            Err(Failure {
                stage,
                reason: "it broke".into(),
            })
        };
        for (result, last, is_ok) in [
            (Ok(204), "status", true),
            (Ok(302), "status", false),
            (Ok(500), "status", false),
            (Ok(403), "authentication", false),
            (Ok(418), "authentication", false),
            (failure(Stage::Sent), "authentication", false),
            (failure(Stage::Certificate), "tls", false),
            (failure(Stage::Connect), "address", false),
            (failure(Stage::Name), "name", false),
        ] {
            let mut checks = checks(result);
            assert_eq!(checks.pop(), Some((last.to_owned(), is_ok)));
            assert!(checks.iter().all(|(_, ok)| *ok), "{checks:?}");
        }
    }

    #[test]
    fn report_names_the_request_that_was_answered() {
        let (_, detail) = judged(Ok(404), "GET https://api.example/me", &[]);
        assert_eq!(
            detail,
            "GET https://api.example/me: the server answered 404"
        );
    }
}
