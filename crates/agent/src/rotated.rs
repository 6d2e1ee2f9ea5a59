//! Remembers the answers in which a provider has replaced a refresh token.
//!
//! If the line breaks before such an answer has reached the cluster, the cluster sends the old token again. The provider would
//! refuse it, and a person would have to authorize the connection. So this machine repeats the answer instead.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use serde_json::Value;
use tidemill_proto::v1::{AgentAnswer, AgentRequest};
use url::form_urlencoded;

/// Maximum number of connections whose answer is remembered.
const CONNECTIONS_MAX: usize = 1_024;
const FIELD: &str = "refresh_token";

/// The last such request of a connection, and its answer. It is locked while the provider is asked.
type Last = Arc<tokio::sync::Mutex<Option<(AgentRequest, AgentAnswer)>>>;

#[derive(Default)]
pub(crate) struct Rotated(Mutex<BTreeMap<String, Last>>);

impl Rotated {
    /// Returns the remembered answer to a request, or that of `send`.
    pub async fn answer(
        &self,
        request: AgentRequest,
        send: impl Future<Output = AgentAnswer>,
    ) -> AgentAnswer {
        // A login with a form may have a field of this name too, but the cluster never replaces its value.
        let is_renewal = request.body.starts_with(b"grant_type=refresh_token&");
        let (Some(old), Some(connection)) = (
            in_form(&request.body).filter(|_| is_renewal),
            &request.connection,
        ) else {
            return send.await;
        };
        let mut last = self.of(&connection.name).lock_owned().await;
        if let Some((known, answer)) = &*last
            && (&known.url, &known.body) == (&request.url, &request.body)
        {
            return AgentAnswer {
                id: request.id,
                ..answer.clone()
            };
        }
        let answer = send.await;
        let new = match serde_json::from_slice::<Value>(&answer.body) {
            Ok(json) => json[FIELD].as_str().map(str::to_owned),
            Err(_) => in_form(&answer.body),
        };
        if (200..300).contains(&answer.status)
            && new.is_some_and(|new| !new.is_empty() && new != old)
        {
            *last = Some((request, answer.clone()));
        }
        answer
    }

    fn of(&self, connection: &str) -> Last {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= CONNECTIONS_MAX && !all.contains_key(connection) {
            all.pop_first();
        }
        Arc::clone(all.entry(connection.to_owned()).or_default())
    }
}

fn in_form(form: &[u8]) -> Option<String> {
    let (_, token) = form_urlencoded::parse(form).find(|(name, _)| name == FIELD)?;
    Some(token.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replaced_token_never_reaches_the_provider_again() {
        let rotated = Rotated::default();
        let body = |token| format!(r#"{{"refresh_token":"{token}"}}"#);
        // A provider that keeps the token is asked each time.
        for (sent, issued, expected) in [(1, 1, 1), (1, 2, 2), (1, 9, 2), (2, 3, 3)] {
            let request = AgentRequest {
                id: issued,
                connection: Some(Default::default()),
                body: format!("grant_type=refresh_token&refresh_token={sent}").into(),
                ..AgentRequest::default()
            };
            let answer = AgentAnswer {
                id: issued,
                status: 200,
                body: body(issued).into(),
                ..AgentAnswer::default()
            };
            let answer = rotated.answer(request, async { answer }).await;
            assert_eq!((answer.id, answer.body), (issued, body(expected).into()));
        }
    }
}
