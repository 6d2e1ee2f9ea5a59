//! Which redirects are followed, and what the next server sees.

use secrecy::SecretString;
use tidemill_http::{Body, Credentials, Method, Outcome, Request};

use crate::{
    client, get, post, problem,
    server::{Server, Then, answer},
    summary,
};

fn key() -> Credentials {
    Credentials::Header {
        name: "x-api-key".into(),
        value: SecretString::from("t0p"),
    }
}

async fn send(request: &Request) -> Outcome {
    client().await.send(request, &key()).await
}

#[tokio::test]
async fn redirect_within_a_server_keeps_credentials_and_body() {
    for status in [307, 308] {
        let server = Server::start([
            answer(status, &["location: /v2/orders"], ""),
            answer(200, &[], ""),
        ])
        .await;
        let outcome = send(&post(&server.url("/orders"))).await;
        assert_eq!(summary(&outcome).0, "answered");
        let second = &server.requests()[1];
        assert!(second.starts_with("POST /v2/orders "), "{second}");
        assert!(second.contains("x-api-key: t0p"), "{second}");
        assert!(second.ends_with("{\"pay\":1}"), "{second}");
        assert!(!second.contains("referer"), "{second}");
    }
}

#[tokio::test]
async fn redirect_to_another_server_takes_nothing_along() {
    let other = Server::start([answer(200, &[], "there")]).await;
    let location = format!("location: {}", other.url("/there"));
    let server = Server::start([answer(302, &[&location], "")]).await;
    let request = Request {
        headers: vec![
            ("accept".into(), "text/csv".into()),
            ("x-tenant".into(), "t0p".into()),
        ],
        ..get(&server.url("/orders?token=t0p"))
    };
    match send(&request).await {
        Outcome::Answered(answer) => {
            assert_eq!(answer.body, "there");
            assert_eq!(answer.url.as_str(), other.url("/there"));
        }
        outcome => panic!("{outcome:?}"),
    }
    let seen = &other.requests()[0];
    assert!(seen.contains("accept: text/csv"), "{seen}");
    assert!(!seen.contains("t0p"), "{seen}");
    assert!(!seen.contains("referer"), "{seen}");
}

#[tokio::test]
async fn secret_in_the_query_is_removed_when_the_server_repeats_it() {
    let key = Credentials::Query {
        name: "key".into(),
        value: SecretString::from("t0p="),
    };
    let link = "link: </orders?key=t0p%3D&page=2>; rel=\"next\"";
    let home = Server::start([
        answer(302, &["location: /orders/?key=t0p%3D&page=1"], ""),
        answer(200, &[link], ""),
    ])
    .await;
    let outcome = client()
        .await
        .send(&get(&home.url("/orders?page=1")), &key)
        .await;
    let found = match outcome {
        Outcome::Answered(found) => found,
        outcome => panic!("{outcome:?}"),
    };
    assert_eq!(found.url.as_str(), home.url("/orders/?page=1"));
    assert_eq!(
        found.headers["link"],
        "</orders?key=***&page=2>; rel=\"next\""
    );
    let second = &home.requests()[1];
    assert!(
        second.starts_with("GET /orders/?page=1&key=t0p%3D "),
        "{second}"
    );

    let other = Server::start([answer(200, &[], "there")]).await;
    let away = format!("location: {}", other.url("/there?key=t0p%3D&page=1"));
    let home = Server::start([answer(302, &[&away], "")]).await;
    let outcome = client().await.send(&get(&home.url("/orders")), &key).await;
    assert_eq!(summary(&outcome).0, "answered");
    let seen = &other.requests()[0];
    assert!(seen.starts_with("GET /there?page=1 "), "{seen}");

    // This redirect of a POST is not followed, so the details of the error contain it.
    home.then([answer(301, &[&away], "")]);
    let outcome = client().await.send(&post(&home.url("/orders")), &key).await;
    let details = problem(outcome).details.to_string();
    assert!(details.contains("key=***&page=1"), "{details}");
    assert!(!details.contains("t0p"), "{details}");
}

#[tokio::test]
async fn credentials_do_not_return_after_a_detour() {
    let home = Server::start([]).await;
    let back = format!("location: {}", home.url("/chosen-by-the-other"));
    let other = Server::start([answer(302, &[&back], "")]).await;
    let away = format!("location: {}", other.url("/"));
    home.then([answer(302, &[&away], ""), answer(200, &[], "home")]);
    let outcome = send(&get(&home.url("/orders"))).await;
    assert_eq!(summary(&outcome).0, "answered");
    let seen = home.requests();
    assert!(seen[0].contains("t0p"), "{seen:?}");
    assert!(!seen[1].contains("t0p"), "{seen:?}");
}

#[tokio::test]
async fn body_is_never_sent_to_another_server() {
    let other = Server::start([answer(200, &[], "")]).await;
    let location = format!("location: {}", other.url("/"));
    for status in [301, 307, 308] {
        let server = Server::start([answer(status, &[&location], "")]).await;
        let outcome = send(&post(&server.url("/orders"))).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_STATUS"), "{status}");
    }
    assert_eq!(other.connections(), 0);
}

#[tokio::test]
async fn post_that_was_not_accepted_does_not_become_a_get() {
    for (status, location) in [(301, "/done"), (302, "/orders/")] {
        let location = format!("location: {location}");
        let server = Server::start([answer(status, &[&location], "")]).await;
        let outcome = send(&post(&server.url("/orders"))).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_STATUS"), "{status}");
        assert_eq!(server.requests().len(), 1);
    }
}

#[tokio::test]
async fn answer_to_a_post_is_fetched_where_the_server_says_but_without_secrets() {
    let other = Server::start([answer(200, &[], "{\"row\": 7}")]).await;
    let away = format!("location: {}", other.url("/answer?id=7"));
    for status in [302, 303] {
        let home = Server::start([answer(status, &[&away], "")]).await;
        match send(&post(&home.url("/macros/exec"))).await {
            Outcome::Answered(answer) => assert_eq!(answer.body, "{\"row\": 7}"),
            outcome => panic!("{outcome:?}"),
        }
        assert_eq!(home.requests().len(), 1);
    }
    for seen in other.requests() {
        assert!(seen.starts_with("GET /answer?id=7 "), "{seen}");
        for secret in ["t0p", "pay", "content-type", "content-length"] {
            assert!(!seen.contains(secret), "{seen}");
        }
    }
    // On the same server, the next request has the credentials too.
    let home = Server::start([
        answer(303, &["location: /answers/7"], ""),
        answer(200, &[], ""),
    ])
    .await;
    let outcome = send(&post(&home.url("/orders"))).await;
    assert_eq!(summary(&outcome).0, "answered");
    let seen = &home.requests()[1];
    assert!(seen.starts_with("GET /answers/7 "), "{seen}");
    assert!(seen.contains("x-api-key: t0p"), "{seen}");
    assert!(!seen.contains("pay"), "{seen}");
}

#[tokio::test]
async fn web_page_behind_a_redirect_is_no_answer_unless_the_request_may_expect_one() {
    let page = || answer(200, &["content-type: text/html"], "Please sign in");
    let other = Server::start([page()]).await;
    let away = other.url("/signin").to_string();
    for (method, status, location, kind, expected) in [
        (Method::POST, 302, &*away, "application/json", "unknown"),
        (Method::POST, 302, "/signin", "application/json", "unknown"),
        (Method::PUT, 307, "/signin", "application/json", "retry"),
        (Method::GET, 302, &away, "", "retry"),
        (Method::GET, 302, "/report", "", "answered"),
        (
            Method::POST,
            303,
            "/thanks",
            "application/x-www-form-urlencoded",
            "answered",
        ),
        (Method::POST, 302, &away, "multipart/form-data", "unknown"),
    ] {
        for (accept, expected) in [("application/json", expected), ("text/html", "answered")] {
            let server = Server::start([
                answer(status, &[&format!("location: {location}")], ""),
                page(),
            ])
            .await;
            let mut request = post(&server.url("/orders"));
            request.method = method.clone();
            request.headers = vec![("Accept".into(), accept.into())];
            request.body = request.body.filter(|_| !kind.is_empty()).map(|body| Body {
                content_type: kind.into(),
                ..body
            });
            assert_eq!(
                summary(&send(&request).await).0,
                expected,
                "{method} {location} {accept}"
            );
        }
    }
}

#[tokio::test]
async fn login_gets_the_cookies_of_the_first_answer() {
    let cookie = "set-cookie: session=1";
    let server = Server::start([answer(302, &["location: /home", cookie], "")]).await;
    let login = post(&server.url("/login"));
    let answer = client().await.exchange(&login, &Credentials::None).await;
    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 302);
    assert_eq!(answer.headers["set-cookie"], "session=1");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn post_is_not_repeated_when_the_url_of_its_answer_fails() {
    for then in [
        answer(401, &[], ""),
        answer(404, &[], ""),
        answer(429, &[], ""),
        answer(503, &["retry-after: 1"], ""),
        Then::Close(Vec::new()),
    ] {
        let server = Server::start([answer(303, &["location: /answer"], ""), then]).await;
        let outcome = send(&post(&server.url("/orders"))).await;
        assert_eq!(summary(&outcome), ("unknown", "HTTP_OUTCOME_UNKNOWN"));
    }
    let nobody = "location: http://127.0.0.1:1/answer";
    let server = Server::start([answer(303, &[nobody], "")]).await;
    let outcome = send(&post(&server.url("/orders"))).await;
    assert_eq!(summary(&outcome), ("unknown", "HTTP_OUTCOME_UNKNOWN"));
}

#[tokio::test]
async fn outcome_is_unknown_when_the_redirect_after_an_effect_is_not_followed() {
    for (method, status, location, expected) in [
        (Method::POST, 302, "/orders", "unknown"),
        (Method::POST, 302, "/orders?created=7", "unknown"),
        (Method::POST, 302, "/orders/?created=7", "unknown"),
        (Method::POST, 303, "app://orders/7", "unknown"),
        (Method::PATCH, 303, "/orders/7", "unknown"),
        (Method::PATCH, 302, "https://127.0.0.1/orders", "failed"),
        (Method::PUT, 303, "/orders/7", "failed"),
    ] {
        let location = format!("location: {location}");
        let server = Server::start([answer(status, &[&location], "")]).await;
        let mut request = Request {
            method,
            ..post(&server.url("/orders"))
        };
        assert_eq!(summary(&send(&request).await).0, expected, "{location}");
        assert_eq!(server.requests().len(), 1);
        request.rules.fail_on = vec![status];
        assert_eq!(summary(&send(&request).await), ("failed", "HTTP_STATUS"));
    }
}

#[tokio::test]
async fn redirect_is_not_followed_if_the_node_says_what_its_status_means() {
    let server =
        Server::start([answer(302, &["location: /error"], ""), answer(200, &[], "")]).await;
    let mut request = post(&server.url("/orders"));
    request.rules.fail_on = vec![302];
    assert_eq!(summary(&send(&request).await), ("failed", "HTTP_STATUS"));
}

#[tokio::test]
async fn redirects_are_followed_at_most_five_times() {
    let server = Server::start([answer(302, &["location: /again"], "")]).await;
    let outcome = send(&get(&server.url("/orders"))).await;
    assert_eq!(summary(&outcome), ("failed", "HTTP_STATUS"));
    assert_eq!(server.requests().len(), 6);
}

#[tokio::test]
async fn redirect_to_a_forbidden_address_is_refused() {
    for location in [
        "http://169.254.169.254/latest/meta-data/",
        "http://[::ffff:10.0.0.1]/",
        "http://0xa9fea9fe/",
    ] {
        let location = format!("location: {location}");
        let server = Server::start([answer(302, &[&location], "")]).await;
        let outcome = send(&get(&server.url("/"))).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_ADDRESS_NOT_ALLOWED"));
    }
}

#[tokio::test]
async fn redirect_to_a_host_with_a_secret_is_not_followed() {
    for secret in ["T0p-S3cret", "T0p-S3cret/More", "T0p-Grün-S3cret"] {
        let location = format!("location: http://{secret}.invalid/");
        let server = Server::start([answer(302, &[&location], "")]).await;
        let token = Credentials::token("Bearer", &SecretString::from(secret));
        let outcome = client().await.send(&get(&server.url("/")), &token).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_STATUS"), "{secret}");
        let details = problem(outcome).details;
        assert_eq!(details["headers"]["location"], "http://***.invalid/");
    }
}
