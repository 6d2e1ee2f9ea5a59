//! Converts what nodes and agents send each other: credentials, completions, and requests that belong to no step.

use std::time::Duration;

use http::{HeaderName, HeaderValue};
use secrecy::ExposeSecret as _;
use tidemill_http::{
    Answer, AwsKeys, Body, Credentials as Authentication, Failure, Request, Rules, Stage, Url,
};
use tidemill_proto::{
    peer::v1::{ServedOutcome, SessionCompletion},
    v1::{AgentAnswer, AgentCompletion, AgentCredentials, AgentHeader, AgentRequest},
};
use tidemill_types::{Timestamp, limits::HTTP_ERROR_BODY_BYTES_MAX};

/// Converts credentials for an agent.
#[must_use]
pub fn credentials(authentication: &Authentication) -> AgentCredentials {
    let (kind, name, secret) = match authentication {
        Authentication::None => return AgentCredentials::default(),
        Authentication::Header { name, value } => ("header", name, value),
        Authentication::Query { name, value } => ("query", name, value),
        Authentication::Basic { user, password } => ("basic", user, password),
        Authentication::Aws(keys) => ("awsSigV4", &keys.access_key_id, &keys.secret_access_key),
    };
    let mut sent = AgentCredentials {
        r#type: kind.to_owned(),
        name: name.clone(),
        secret: secret.expose_secret().to_owned(),
        ..AgentCredentials::default()
    };
    if let Authentication::Aws(keys) = authentication {
        sent.session_token = keys
            .session_token
            .as_ref()
            .map(|token| token.expose_secret().to_owned());
        sent.region.clone_from(&keys.region);
        sent.service.clone_from(&keys.service);
    }
    sent
}

/// Reverses [`credentials`]. `clock` dates their signatures. Returns `None` if they come from a newer release.
#[must_use]
pub fn authentication(sent: AgentCredentials, clock: fn() -> Timestamp) -> Option<Authentication> {
    let (name, value) = (sent.name, sent.secret.into());
    Some(match sent.r#type.as_str() {
        "" => Authentication::None,
        "header" => Authentication::Header { name, value },
        "query" => Authentication::Query { name, value },
        "basic" => Authentication::Basic {
            user: name,
            password: value,
        },
        "awsSigV4" => Authentication::Aws(AwsKeys {
            access_key_id: name,
            secret_access_key: value,
            session_token: sent.session_token.map(Into::into),
            region: sent.region,
            service: sent.service,
            clock,
        }),
        _ => return None,
    })
}

/// Converts the completion of an agent's attempt for its node.
#[must_use]
pub fn agent_completion(completion: SessionCompletion) -> AgentCompletion {
    let not_begun = completion.served() == ServedOutcome::NotBegun;
    let request = completion.request.unwrap_or_default();
    AgentCompletion {
        completion: completion.completion,
        not_begun,
        pause_ms: completion.pause_ms,
        reason: completion.reason,
        place: completion.place,
        request: request.shown,
        protection: request.protection,
        ..AgentCompletion::default()
    }
}

/// Converts a request that is sent once, and whose answer is small. The caller adds the connection.
#[must_use]
pub fn agent_request(request: &Request) -> AgentRequest {
    let header = |(name, value): &(String, String)| AgentHeader {
        name: name.clone(),
        value: value.clone().into(),
    };
    let body = request.body.clone();
    let (content_type, body) = body
        .map(|body| (body.content_type, body.bytes))
        .unwrap_or_default();
    AgentRequest {
        id: 0,
        connection: None,
        upgrade: String::new(),
        method: request.method.to_string(),
        url: request.url.to_string(),
        shown_path: request.shown_path.clone(),
        headers: request.headers.iter().map(header).collect(),
        content_type,
        body,
        timeout_ms: u64::try_from(request.timeout.as_millis()).unwrap_or(u64::MAX),
    }
}

/// Reverses [`agent_request`]. Returns `None` if the method or the URL is invalid.
#[must_use]
pub fn request(sent: AgentRequest) -> Option<Request> {
    let header = |header: AgentHeader| {
        (
            header.name,
            String::from_utf8_lossy(&header.value).into_owned(),
        )
    };
    Some(Request {
        method: sent.method.parse().ok()?,
        url: sent.url.parse().ok()?,
        shown_path: sent.shown_path,
        headers: sent.headers.into_iter().map(header).collect(),
        body: (!sent.content_type.is_empty()).then_some(Body {
            content_type: sent.content_type,
            bytes: sent.body,
        }),
        idempotency: None,
        is_idempotent: false,
        rules: Rules::default(),
        timeout: Duration::from_millis(sent.timeout_ms),
        answer_bytes_max: HTTP_ERROR_BODY_BYTES_MAX,
    })
}

/// Returns the stages of a failure with their names.
const fn stages(status: u16) -> [(&'static str, Stage); 10] {
    [
        ("request", Stage::Request),
        ("address", Stage::Address),
        ("name", Stage::Name),
        ("busy", Stage::Busy),
        ("connect", Stage::Connect),
        ("certificate", Stage::Certificate),
        ("sent", Stage::Sent),
        ("body", Stage::Body { status }),
        ("tooLarge", Stage::TooLarge { status }),
        ("unreadable", Stage::Unreadable { status }),
    ]
}

/// Converts what has become of such a request. The caller adds its id.
#[must_use]
pub fn agent_answer(result: Result<Answer, Failure>) -> AgentAnswer {
    match result {
        Ok(answer) => {
            let header = |(name, value): (&HeaderName, &HeaderValue)| AgentHeader {
                name: name.to_string(),
                value: value.as_bytes().to_vec().into(),
            };
            AgentAnswer {
                status: answer.status.into(),
                headers: answer.headers.iter().map(header).collect(),
                body: answer.body,
                is_cut: answer.is_cut,
                ..AgentAnswer::default()
            }
        }
        Err(Failure { stage, reason }) => {
            let status = match stage {
                Stage::Body { status }
                | Stage::TooLarge { status }
                | Stage::Unreadable { status } => status,
                _ => 0,
            };
            let found = stages(status)
                .into_iter()
                .find(|(_, known)| *known == stage);
            AgentAnswer {
                status: status.into(),
                failed_at: found.map_or("sent", |(name, _)| name).to_owned(),
                reason,
                ..AgentAnswer::default()
            }
        }
    }
}

/// Reverses [`agent_answer`]. `url` is that of the request.
///
/// # Errors
/// The request has got no complete answer.
pub fn answer(sent: AgentAnswer, url: Url) -> Result<Answer, Failure> {
    let status = u16::try_from(sent.status).unwrap_or_default();
    if !sent.failed_at.is_empty() {
        let found = stages(status)
            .into_iter()
            .find(|(name, _)| *name == sent.failed_at);
        return Err(Failure {
            stage: found.map_or(Stage::Sent, |(_, stage)| stage),
            reason: sent.reason,
        });
    }
    let mut headers = tidemill_http::HeaderMap::new();
    for header in sent.headers {
        if let (Ok(name), Ok(value)) = (
            HeaderName::try_from(header.name),
            HeaderValue::from_bytes(&header.value),
        ) {
            // Only a machine that lies sends more headers than a map can hold.
            let _ = headers.try_append(name, value);
        }
    }
    Ok(Answer::relayed(
        status,
        headers,
        sent.body,
        url,
        sent.is_cut,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_of_credentials_reach_an_agent() {
        for kind in ["header", "query", "basic", "awsSigV4"] {
            let mut sent = AgentCredentials {
                r#type: kind.into(),
                name: "n".into(),
                secret: "s".into(),
                ..AgentCredentials::default()
            };
            if kind == "awsSigV4" {
                (sent.session_token, sent.region, sent.service) =
                    (Some("t".into()), "r".into(), "v".into());
            }
            assert_eq!(
                credentials(&authentication(sent.clone(), Timestamp::default).expect("known")),
                sent
            );
        }
        let newer = AgentCredentials {
            r#type: "kerberos".into(),
            ..AgentCredentials::default()
        };
        assert!(authentication(newer, Timestamp::default).is_none());
    }

    #[test]
    fn node_learns_whether_a_failed_request_was_sent() {
        let url = Url::parse("https://erp.local").expect("a URL");
        for (_, stage) in stages(200) {
            let failure = Failure {
                stage,
                reason: "why".into(),
            };
            assert_eq!(
                answer(agent_answer(Err(failure.clone())), url.clone()).err(),
                Some(failure)
            );
        }
        let newer = AgentAnswer {
            failed_at: "other".into(),
            ..AgentAnswer::default()
        };
        assert_eq!(
            answer(newer, url).err().map(|failure| failure.stage),
            Some(Stage::Sent)
        );
    }
}
