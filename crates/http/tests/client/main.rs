//! Sends requests to servers on real sockets that misbehave in exactly one way.

mod addresses;
mod answers;
mod certificates;
mod outcomes;
mod redirects;
mod server;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tidemill_http::{
    Body, Client, Clients, Credentials, Method, Outcome, Problem, Request, Rules, Target, Tls, Url,
};

/// Longer than any test takes. Servers that do not answer stop the clock, so that nobody waits for it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a client that may reach the servers of these tests.
async fn client_with(tls: Tls) -> Arc<Client> {
    let target = Target {
        only_networks: false,
        networks: vec!["127.0.0.0/8".parse().expect("a network")],
        tls,
        proxy: None,
    };
    let clients = Clients::new("tidemill-test");
    let client = clients.client("test", 1, || target).await;
    client.expect("the target is valid")
}

async fn client() -> Arc<Client> {
    client_with(Tls::default()).await
}

fn get(url: &str) -> Request {
    Request {
        method: Method::GET,
        url: Url::parse(url).expect("a URL"),
        shown_path: "/shown".into(),
        headers: Vec::new(),
        body: None,
        idempotency: None,
        is_idempotent: false,
        rules: Rules::default(),
        timeout: TIMEOUT,
        answer_bytes_max: 64 * 1024,
    }
}

fn post(url: &str) -> Request {
    Request {
        method: Method::POST,
        body: Some(Body {
            content_type: "application/json".into(),
            bytes: Bytes::from_static(b"{\"pay\":1}"),
        }),
        ..get(url)
    }
}

async fn send(request: &Request) -> Outcome {
    client().await.send(request, &Credentials::None).await
}

/// Returns the outcome in one word, and the code of its problem.
fn summary(outcome: &Outcome) -> (&'static str, &'static str) {
    match outcome {
        Outcome::Answered(_) => ("answered", ""),
        Outcome::Expired(problem) => ("expired", problem.code),
        Outcome::Retry { problem, .. } => ("retry", problem.code),
        Outcome::Failed(problem) => ("failed", problem.code),
        Outcome::Unknown(problem) => ("unknown", problem.code),
    }
}

fn problem(outcome: Outcome) -> Problem {
    match outcome {
        Outcome::Answered(answer) => panic!("succeeded with {}", answer.status),
        Outcome::Expired(problem)
        | Outcome::Retry { problem, .. }
        | Outcome::Failed(problem)
        | Outcome::Unknown(problem) => problem,
    }
}
