//! Tests whole attempts, such as when one asks for a new session. A real node would first let the old one reach the age of a minute.

use std::sync::Mutex;

use tidemill_proto::v1::{ConnectionAuth, ConnectionLogin};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{Reach, Settings, Token, Transport};

/// Leaves the outcome of each request unknown unless the status is 200, 401, 429 or 504, and fails each login.
#[derive(Default)]
struct Api {
    status: u16,
    idempotency_header: &'static str,
    is_login_down: bool,
    answers_at_stop: bool,
    /// The address from which the status 429 comes.
    redirects_to: Option<&'static str>,
    /// The body of an answer with the status 200 and the type of JSON. By default, the answer links to itself.
    body: Option<&'static [u8]>,
    calls: Mutex<Vec<&'static str>>,
    /// The idempotency key of the last request.
    key: Mutex<Option<String>>,
    running: CancellationToken,
}

impl Transport for Api {
    async fn send(&self, request: &Request, _: &Authentication) -> Outcome {
        self.calls.lock().unwrap().push("send");
        *self.key.lock().unwrap() = request.idempotency.clone().map(|(_, key)| key);
        if self.answers_at_stop {
            self.running.cancelled().await;
        }
        let details = json!({ "status": self.status });
        let problem = Problem {
            details,
            ..request.abandoned()
        };
        match self.status {
            200 => {
                let url = request.url.clone();
                let link = json!({ "next": url.as_str() }).to_string().into();
                let body = self.body.map_or(link, Bytes::from_static);
                let kind = (
                    "content-type".parse().unwrap(),
                    "application/json".parse().unwrap(),
                );
                Outcome::Answered(Answer::relayed(
                    200,
                    [kind].into_iter().collect(),
                    body,
                    url,
                    false,
                ))
            }
            401 => Outcome::Expired(problem),
            504 => Outcome::Retry {
                problem: Problem {
                    code: "HTTP_STATUS",
                    ..problem
                },
                after: Some(2 * PAUSE_MAX),
                needs_key: true,
                is_foreign: false,
            },
            429 => {
                let url = self
                    .redirects_to
                    .map_or(request.url.clone(), |url| url.parse().unwrap());
                let asked = ("retry-after".parse().unwrap(), 30.into());
                let answer =
                    Answer::relayed(429, [asked].into_iter().collect(), Bytes::new(), url, false);
                Outcome::of(request, Ok(answer))
            }
            _ => Outcome::Unknown(problem),
        }
    }
}

impl Site for Arc<Api> {
    type Found = Connection;
    type Transport = Api;

    fn connection(found: &Connection) -> (&Connection, Timestamp) {
        (found, Timestamp(0))
    }

    fn settings(&self) -> Settings {
        Settings {
            message_bytes_max: 1000,
            pause_max: PAUSE_MAX,
            senders: 1,
            rank: None,
            now: Timestamp(0),
        }
    }

    fn finishing(&self) -> &CancellationToken {
        &self.running
    }

    fn shutdown(&self) -> &CancellationToken {
        &self.running
    }

    async fn reach(&self, _: &ServedStep) -> Result<Reach<Connection, Api>, ErrorRow> {
        let connection = Connection {
            base_url: "https://api.example/login".into(),
            idempotency_header: self.idempotency_header.into(),
            auth: Some(ConnectionAuth {
                login: Some(ConnectionLogin::default()),
                ..ConnectionAuth::default()
            }),
            ..Connection::default()
        };
        Ok(Reach {
            client: Arc::clone(self),
            found: Some(Arc::new(connection)),
            token: Token {
                number: 1,
                ..Token::default()
            },
        })
    }

    async fn renew(
        &self,
        _: &ServedStep,
        _: &Connection,
        _: u64,
    ) -> Result<Option<Token>, ErrorRow> {
        self.calls.lock().unwrap().push("renew");
        Err(ErrorRow {
            fatal: !self.is_login_down,
            ..fatal("LOGIN", "refused")
        })
    }
}

#[tokio::test]
async fn redirected_post_renews_the_session_and_is_not_repeated() {
    for (status, calls) in [(302, &["send", "renew"][..]), (500, &["send"])] {
        let api = Arc::new(Api {
            status,
            ..Api::default()
        });
        let mut step = step_of(ServedTask::default());
        step.task.fields = r#"{"method": "POST", "path": "/orders", "body": {}}"#.into();
        let (ended, _) = Attempts::default().run(&api, &mut step).await;
        assert!(matches!(ended, Ended::Failed(error) if error.code == OUTCOME_UNKNOWN));
        assert_eq!(*api.calls.lock().unwrap(), calls);
    }
}

#[tokio::test]
async fn failed_login_does_not_hide_that_an_earlier_attempt_may_have_taken_effect() {
    for (method, was_lost, expected) in [
        ("POST", true, OUTCOME_UNKNOWN),
        ("POST", false, "LOGIN"),
        ("PUT", true, "LOGIN"),
    ] {
        let mut step = step_of(ServedTask::default());
        step.task.fields = json!({ "method": method }).to_string().into();
        step.task.may_have_run = was_lost;
        // The first attempt can be retried, and must pass its doubt on to the second.
        for (is_login_down, code) in [(true, "LOGIN"), (false, expected)] {
            let api = Arc::new(Api {
                status: 401,
                idempotency_header: "Idempotency-Key",
                is_login_down,
                ..Api::default()
            });
            let (ended, sent) = Attempts::default().run(&api, &mut step).await;
            assert!(matches!(ended, Ended::Failed(error) if error.code == code));
            assert_eq!(*api.calls.lock().unwrap(), ["send", "renew"]);
            step.served.protection = sent.expect("a request").into_peer().protection;
            step.task.may_have_run = false;
        }
    }
}

#[tokio::test]
async fn pause_that_is_too_long_does_not_hide_that_the_request_may_have_taken_effect() {
    let api = Arc::new(Api {
        status: 504,
        idempotency_header: "Idempotency-Key",
        ..Api::default()
    });
    let mut step = step_of(ServedTask::default());
    step.task.fields = r#"{"method": "POST"}"#.into();
    let (ended, _) = Attempts::default().run(&api, &mut step).await;
    assert!(matches!(ended, Ended::Failed(error) if error.code == OUTCOME_UNKNOWN));
}

#[tokio::test]
async fn key_that_a_node_computes_wins_over_that_of_its_step() {
    let second_page = r#"{"next": {"page": 2, "next": {"query": {"page": 2}}}}"#;
    for (own, place, expected) in [
        ("order-{% 7 %}", "", "order-7"),
        ("order-{% 7 %}", second_page, "of-step"),
        ("pasted", "", "of-step"),
        ("{% ' ' %}", "", "of-step"),
    ] {
        let api = Arc::new(Api {
            status: 200,
            idempotency_header: "Idempotency-Key",
            ..Api::default()
        });
        let mut step = step_of(ServedTask {
            place: place.into(),
            ..ServedTask::default()
        });
        step.task.idempotency_key = "of-step".into();
        let pages = json!({"next": "{% $response.body.more %}"});
        let fields = json!({"method": "POST", "headers": {"idempotency-key": own}, "pages": pages});
        step.task.fields = fields.to_string().into();
        Attempts::default().run(&api, &mut step).await;
        assert_eq!(api.key.lock().unwrap().as_deref(), Some(expected), "{own}");
    }
}

#[tokio::test]
async fn server_behind_a_redirect_pauses_only_its_own_step() {
    for (redirects_to, seconds) in [(None, 30), (Some("https://customer.example/avatar"), 0)] {
        let api = Arc::new(Api {
            status: 429,
            redirects_to,
            ..Api::default()
        });
        let mut step = step_of(ServedTask::default());
        step.task.fields = r#"{"path": "/avatar"}"#.into();
        let (ended, _) = Attempts::default().run(&api, &mut step).await;
        let Ended::Throttled { after, pause, .. } = ended else {
            panic!("the step must wait")
        };
        assert!(after.as_secs() >= 30);
        assert_eq!(pause.as_secs(), seconds);
    }
}

#[tokio::test]
async fn first_page_that_links_to_itself_is_the_last_one() {
    let api = Arc::new(Api {
        status: 200,
        ..Api::default()
    });
    let mut step = step_of(ServedTask::default());
    step.task.fields =
        r#"{"path": "/orders", "pages": {"next": "{% $response.body.next %}"}}"#.into();
    let (ended, _) = Attempts::default().run(&api, &mut step).await;
    assert!(matches!(ended, Ended::Succeeded { place: None, .. }));
}

#[tokio::test]
async fn broken_json_fails_a_get_and_an_expression_but_no_change() {
    for (body, is_broken) in [
        (&b"{\"name\": \"M\xfcller\"}"[..], true),
        (b"{\"orders\": [1, 2", true),
        (b"Warning: no such key\n{\"orders\": []}", true),
        (b"\"a {valid} text\"", false),
        (b"OK", false),
    ] {
        for (fields, needs_answer) in [
            (json!({ "method": "GET" }), true),
            (json!({ "method": "GET", "output": "{% $ %}" }), false),
            (json!({ "method": "POST" }), false),
            (
                json!({ "method": "POST", "output": "{% $response.body %}" }),
                true,
            ),
        ] {
            let api = Arc::new(Api {
                status: 200,
                body: Some(body),
                ..Api::default()
            });
            let mut step = step_of(ServedTask::default());
            step.task.fields = fields.to_string().into();
            let code = match Attempts::default().run(&api, &mut step).await.0 {
                Ended::Succeeded { .. } => String::new(),
                Ended::Failed(error) => error.code,
                _ => "another end".into(),
            };
            let expected = if is_broken && needs_answer {
                ANSWER_INVALID
            } else {
                ""
            };
            assert_eq!(code, expected, "{fields}: {}", body.escape_ascii());
        }
    }
}

/// Sends a `POST` whose answer arrives at the moment when the node stops.
async fn answered_at_stop(attempts: &Attempts, status: u16) -> (Arc<Api>, Ended) {
    let api = Arc::new(Api {
        status,
        answers_at_stop: true,
        ..Api::default()
    });
    let mut step = step_of(ServedTask::default());
    step.task.fields = r#"{"method": "POST"}"#.into();
    let stop = async {
        while api.calls.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        api.running.cancel();
    };
    let ((ended, _), ()) = tokio::join!(attempts.run(&api, &mut step), stop);
    (api, ended)
}

#[tokio::test]
async fn answer_that_arrives_together_with_the_stop_counts() {
    let attempts = Attempts::default();
    // Without an order, `select!` chooses at random.
    for _ in 0..32 {
        let (_, ended) = answered_at_stop(&attempts, 200).await;
        assert!(matches!(ended, Ended::Succeeded { .. }));
    }
}

#[tokio::test]
async fn refused_request_is_given_back_once_the_node_stops() {
    let attempts = Attempts::default();
    for _ in 0..32 {
        let (api, ended) = answered_at_stop(&attempts, 401).await;
        assert!(matches!(ended, Ended::NotBegun(_)));
        assert_eq!(*api.calls.lock().unwrap(), ["send"]);
    }
}
