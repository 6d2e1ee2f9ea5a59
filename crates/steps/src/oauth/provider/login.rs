//! Logs in to an API that has sessions, and finds the token or the cookies in the answer.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use secrecy::{ExposeSecret as _, SecretString, zeroize::Zeroizing};
use serde_json::{Map, Value, json};
use tidemill_flow::{
    HttpInput, HttpOmitted, HttpPlan,
    webhook::{self, Headers},
};
use tidemill_http::{Answer, Body, Credentials as Authentication};
use tidemill_http_step::login_url;
use tidemill_proto::v1::{ConnectionAuth, ConnectionLogin};
use tidemill_rows::table::Message;
use tidemill_shares::Shares;
use tidemill_types::{Timestamp, sharing::Tier};

use super::{Asked, Provider, answer::pause, form_body, request, without_answer};
use crate::oauth::held::Held;

/// The pauses after answers that may mean maintenance or a wrong password. They are few, because servers lock accounts.
const UNCLEAR_PAUSES: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(30 * 60)];

impl Provider {
    /// Sends the login request of a session, once. `count` counts the unclear answers since the last successful login, if there was one.
    pub(super) async fn log_in(&self, auth: &ConnectionAuth, count: Option<&mut u32>) -> Asked {
        let login = auth.login.clone().unwrap_or_default();
        let Some(url) = login_url(&self.found.connection) else {
            return Asked::Refused("`login.path` must be a path below `baseUrl`".to_owned());
        };
        let headers = self.found.connection.headers.iter();
        let headers = headers.map(|(name, value)| (name.clone(), value.clone()));
        let body = self.login_body(auth, &login);
        let request = request(url, headers.collect(), body);
        let answer = self.client.exchange(&request, &Authentication::None).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => return without_answer(&failure),
        };
        let status = answer.status;
        let problem = format!("the login was answered with the status {status}");
        match status {
            // After a login with a form, many servers redirect to a page.
            200..=399 => match session(&login, answer, &self.threads, self.tier).await {
                Ok(tokens) => Asked::Issued { tokens, life_ms: 0 },
                Err(problem) => unclear(problem, count),
            },
            403 => unclear(problem, count),
            400 | 401 | 422 => Asked::Refused(problem),
            _ => Asked::Later(problem, pause(&request, answer)),
        }
    }

    fn login_body(&self, auth: &ConnectionAuth, login: &ConnectionLogin) -> Body {
        let key = |own: &str, default: &'static str| match own {
            "" => default.to_owned(),
            own => own.to_owned(),
        };
        let user = key(&login.username_field, "username");
        let password = key(&login.password_field, "password");
        let secret = self.secret("auth.password");
        if login.form {
            let form = [
                (user.as_str(), SecretString::from(auth.username.as_str())),
                (password.as_str(), secret),
            ];
            return form_body(&form);
        }
        let mut fields = Map::new();
        fields.insert(user, auth.username.as_str().into());
        fields.insert(password, secret.expose_secret().into());
        Body {
            content_type: "application/json".to_owned(),
            bytes: Value::Object(fields).to_string().into(),
        }
    }
}

/// Counts and judges an answer that may come from a maintenance page or a gateway.
fn unclear(problem: String, count: Option<&mut u32>) -> Asked {
    let Some(count) = count else {
        return Asked::Refused(problem);
    };
    let next = UNCLEAR_PAUSES.get(*count as usize);
    *count = count.saturating_add(1);
    match next {
        Some(pause) => Asked::Later(problem, Some(*pause)),
        None => Asked::Refused(problem),
    }
}

/// Finds the token or the cookies of a new session. The error says what is missing, for people.
async fn session(
    login: &ConnectionLogin,
    answer: Answer,
    threads: &Shares<Tier>,
    tier: Tier,
) -> Result<Held, String> {
    if login.token.is_empty() {
        return match cookies(&answer) {
            cookies if cookies.is_empty() => Err(
                "the answer to the login has no cookies; set `login.token` if it has a token"
                    .to_owned(),
            ),
            cookies => Ok(Held {
                cookies: cookies.as_str().into(),
                ..Held::default()
            }),
        };
    }
    let expression = login.token.clone();
    // An expression may take a while.
    let token = threads
        .on_thread(tier, move || token(&expression, &answer))
        .await;
    let access = token.map_err(|_| "`login.token` panicked".to_owned())??;
    Ok(Held {
        access,
        ..Held::default()
    })
}

/// Returns the cookies that an answer sets, as the header `Cookie` contains them.
fn cookies(answer: &Answer) -> Zeroizing<String> {
    let set = answer.headers.get_all("set-cookie").iter();
    let pairs = set.filter_map(|value| {
        let pair = value.as_bytes().split(|byte| *byte == b';').next()?;
        let pair = str::from_utf8(pair.trim_ascii()).ok()?;
        // An empty value deletes the cookie.
        let (name, value) = pair.split_once('=')?;
        (!name.is_empty() && !value.is_empty()).then_some(pair)
    });
    Zeroizing::new(pairs.collect::<Vec<_>>().join("; "))
}

/// Evaluates the expression for the token over the whole answer.
fn token(expression: &str, answer: &Answer) -> Result<SecretString, String> {
    let fields = json!({ "method": "POST", "output": expression }).to_string();
    let plan = HttpPlan::compile(fields.as_bytes());
    let plan = plan.map_err(|error| format!("`login.token`: {}", error.message))?;
    let message = Message {
        data: Bytes::from_static(b"{}"),
        ..Message::default()
    };
    let input = HttpInput {
        message: &message,
        created_at: Timestamp::default(),
        place: None,
        callback_url: "",
    };
    let found = plan.answer(&input, &response(answer), &HttpOmitted::default());
    // The error could contain a part of the answer.
    let found = found.map_err(|_| "`login.token` has found nothing in the answer".to_owned())?;
    let data = found.messages.first().map(|message| &message.data);
    let token: Option<String> = data.and_then(|data| serde_json::from_slice(data).ok());
    match token {
        Some(token) if !token.is_empty() => Ok(token.into()),
        _ => Err("`login.token` must return a text, and has not".to_owned()),
    }
}

/// Returns an answer with all of its headers: one of them may contain the token.
fn response(answer: &Answer) -> Message {
    let headers = answer.headers.iter();
    let headers: Headers = headers
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect();
    let data = webhook::read_answer(&headers, &answer.body).data;
    let shown = answer.headers.iter().map(|(name, value)| {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        (name.as_str().to_owned(), value)
    });
    Message {
        data,
        headers: shown.collect::<BTreeMap<_, _>>(),
        metadata: Bytes::from(json!({ "status": answer.status }).to_string()),
        ..Message::default()
    }
}

#[cfg(test)]
mod tests {
    use tidemill_http::{HeaderMap, Url};
    use tidemill_types::TenantId;

    use super::*;

    #[test]
    fn unclear_login_is_repeated_twice_if_it_has_worked_before() {
        assert!(matches!(unclear(String::new(), None), Asked::Refused(_)));
        let mut count = 0;
        for is_repeated in [true, true, false] {
            let asked = unclear(String::new(), Some(&mut count));
            assert_eq!(matches!(asked, Asked::Later(..)), is_repeated);
        }
    }

    #[test]
    fn cookies_may_have_characters_beyond_ascii() {
        let mut headers = HeaderMap::new();
        for cookie in [
            "user=Jörg; Secure".as_bytes(),
            b"id=7; Path=/k\xf6ln",
            b"old=",
        ] {
            headers.append("set-cookie", cookie.try_into().expect("a header"));
        }
        let url = Url::parse("https://example.com/login").expect("a URL");
        let answer = Answer::relayed(200, headers, Bytes::new(), url, false);
        assert_eq!(*cookies(&answer), "user=Jörg; id=7");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_token_expressions_delay_only_their_own_tenant() {
        let threads = Shares::of_tiers(3);
        let [eve, ada] = [1, 2].map(|tenant| Tier::production(TenantId(tenant)));
        let _busy: Vec<_> = std::iter::from_fn(|| threads.try_take(eve)).collect();
        let login = ConnectionLogin {
            token: "{% 'abc' %}".into(),
            ..ConnectionLogin::default()
        };
        let log_in = |tier| {
            let url = Url::parse("https://example.com/login").expect("a URL");
            let answer = Answer::relayed(200, HeaderMap::new(), "{}".into(), url, false);
            // The paused clock advances only while no expression runs.
            let found = session(&login, answer, &threads, tier);
            tokio::time::timeout(Duration::from_secs(1), found)
        };
        assert!(log_in(eve).await.is_err());
        assert!(log_in(ada).await.is_ok());
    }
}
