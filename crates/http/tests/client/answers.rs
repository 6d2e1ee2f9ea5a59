//! Bodies and headers of answers, and the headers of requests.

use std::{io::Write as _, sync::Arc, time::Duration};

use flate2::{Compression, write::GzEncoder};
use secrecy::SecretString;
use tidemill_http::{Answer, Credentials, Failure, Outcome, Request, Stage};

use crate::{
    client, get, post, problem, send,
    server::{Server, Then, answer, settle, stop_clock},
    summary,
};

fn gzip(parts: usize, part: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for _ in 0..parts {
        encoder.write_all(part).expect("compressed");
    }
    encoder.finish().expect("compressed")
}

async fn exchange(then: Then) -> Result<Answer, Failure> {
    let server = Server::start([then]).await;
    let request = get(&server.url("/orders"));
    client().await.exchange(&request, &Credentials::None).await
}

#[tokio::test]
async fn compressed_answer_is_decompressed() {
    let body = gzip(1, b"{\"id\": 7}");
    let answer = exchange(answer(200, &["content-encoding: gzip"], body)).await;
    let answer = answer.expect("an answer");
    assert_eq!(answer.body, "{\"id\": 7}");
    assert!(!answer.headers.contains_key("content-encoding"));
}

#[tokio::test]
async fn compressed_answer_that_breaks_off_is_incomplete() {
    let body = gzip(100, b"id,name\n");
    for length in 2..body.len() {
        let cut = answer(200, &["content-encoding: gzip"], &body[..length]);
        let failure = exchange(cut).await.expect_err("a part is missing");
        assert_eq!(failure.stage, Stage::Body { status: 200 }, "{length}");
    }
}

#[tokio::test]
async fn answer_is_limited_after_decompression() {
    // 256 MiB in 256 KB.
    let bomb = gzip(256, &vec![0; 1024 * 1024]);
    let failure = exchange(answer(200, &["content-encoding: gzip"], bomb)).await;
    let failure = failure.expect_err("the answer is too large");
    assert_eq!(failure.stage, Stage::TooLarge { status: 200 });
}

#[tokio::test]
async fn large_answer_to_a_post_says_that_the_request_succeeded() {
    let server = Server::start([answer(201, &[], vec![b'x'; 65])]).await;
    let mut request = post(&server.url("/orders"));
    request.answer_bytes_max = 65;
    assert_eq!(summary(&send(&request).await).0, "answered");
    request.answer_bytes_max = 64;
    let outcome = send(&request).await;
    assert_eq!(summary(&outcome), ("failed", "HTTP_ANSWER_TOO_LARGE"));
    let message = problem(outcome).message;
    assert!(
        message.contains("has succeeded with status 201"),
        "{message}"
    );
    assert!(message.contains("more than 64 bytes"), "{message}");
}

#[tokio::test]
async fn large_answers_wait_for_each_other() {
    let (small, large) = (64 * 1024, 64 * 1024 + 1);
    let server = Server::start([answer(200, &[], vec![b'x'; large])]).await;
    let client = client().await;
    let request = Request {
        answer_bytes_max: large,
        ..get(&server.url("/orders"))
    };
    let mut held = Vec::new();
    for _ in 0..24 {
        let answer = client.exchange(&request, &Credentials::None).await;
        held.push(answer.expect("a large answer"));
    }
    let next = tokio::spawn({
        let (client, request) = (Arc::clone(&client), request.clone());
        async move { client.exchange(&request, &Credentials::None).await }
    });
    while server.requests().len() < 25 {
        tokio::task::yield_now().await;
    }
    settle().await;
    assert!(!next.is_finished());
    server.then([answer(200, &[], vec![b'x'; small])]);
    let other = client.exchange(&request, &Credentials::None).await;
    assert_eq!(other.expect("a small answer").body.len(), small);
    held.pop();
    let next = next.await.expect("no panic").expect("a large answer");
    assert_eq!(next.body.len(), large);
}

#[tokio::test]
async fn slow_api_leaves_memory_for_the_answers_of_others() {
    let large = 64 * 1024 + 1;
    let [slow, other] = [
        Server::start([answer(200, &[], vec![b'x'; large])]).await,
        Server::start([answer(200, &[], vec![b'x'; large])]).await,
    ];
    let client = client().await;
    let held = tokio::task::JoinSet::from_iter((0..40).map(|_| {
        let (client, mut request) = (Arc::clone(&client), get(&slow.url("/")));
        request.answer_bytes_max = large;
        async move {
            let answer = client.exchange(&request, &Credentials::None).await;
            std::future::pending::<()>().await;
            drop(answer);
        }
    }));
    while slow.requests().len() < 40 {
        tokio::task::yield_now().await;
    }
    settle().await;
    let mut request = post(&other.url("/"));
    request.answer_bytes_max = large;
    // The second request knows that the answer will be large, and gets its place first.
    for _ in 0..2 {
        let outcome = client.send(&request, &Credentials::None).await;
        assert_eq!(summary(&outcome).0, "answered");
    }
    drop(held);
}

#[tokio::test]
async fn post_is_not_sent_while_there_is_no_memory_for_its_answer() {
    let large = 64 * 1024 + 1;
    let server = Server::start([answer(200, &[], vec![b'x'; large])]).await;
    let client = client().await;
    let request = Request {
        answer_bytes_max: large,
        ..post(&server.url("/"))
    };
    let mut held = Vec::new();
    for _ in 0..24 {
        let answer = client.exchange(&request, &Credentials::None).await;
        held.push(answer.expect("a large answer"));
    }
    stop_clock().await;
    let outcome = client.send(&request, &Credentials::None).await;
    assert_eq!(summary(&outcome), ("retry", "HTTP_NOT_CONNECTED"));
    let Outcome::Retry {
        after, needs_key, ..
    } = outcome
    else {
        panic!("{outcome:?}");
    };
    assert_eq!((after, needs_key), (Some(Duration::from_secs(1)), false));
    assert_eq!(server.requests().len(), 24);
}

#[tokio::test]
async fn answer_that_is_not_compressed_as_its_headers_say_stays_unchanged() {
    for coding in ["gzip", "deflate", "br", "utf-8"] {
        let header = format!("content-encoding: {coding}");
        let answer = exchange(answer(200, &[&header], "{\"id\": 7}")).await;
        let answer = answer.expect("an answer");
        assert_eq!(answer.body, "{\"id\": 7}", "{coding}");
        assert_eq!(answer.headers["content-encoding"], coding);
    }
}

#[tokio::test]
async fn answer_with_cut_deflate_is_incomplete() {
    use std::io::Read as _;

    use flate2::{Compression, read};

    let text: String = (0..1_000).map(|row| format!("{row},name\n")).collect();
    let (text, level) = (text.as_bytes(), Compression::default());
    let (mut zlib, mut raw) = (Vec::new(), Vec::new());
    let compressed = read::ZlibEncoder::new(text, level).read_to_end(&mut zlib);
    compressed.expect("compressed");
    let compressed = read::DeflateEncoder::new(text, level).read_to_end(&mut raw);
    compressed.expect("compressed");
    for mut body in [zlib, raw] {
        body.truncate(body.len() / 2);
        let server = Server::start([answer(200, &["content-encoding: deflate"], body)]).await;
        let mut request = get(&server.url("/"));
        request.answer_bytes_max = 2 * text.len();
        assert_eq!(summary(&send(&request).await), ("retry", "HTTP_NO_ANSWER"));
    }
}

#[tokio::test]
async fn status_is_enough_when_nobody_needs_the_answer() {
    let half = b"HTTP/1.1 201 Created\r\ncontent-length: 100\r\n\r\n{\"id\":";
    for then in [
        Then::Close(half.to_vec()),
        answer(201, &[], vec![b'x'; 100_000]),
    ] {
        let server = Server::start([then]).await;
        let mut request = post(&server.url("/orders"));
        request.answer_bytes_max = 0;
        match send(&request).await {
            Outcome::Answered(answer) => assert!(answer.is_cut && answer.status == 201),
            outcome => panic!("{outcome:?}"),
        }
    }
}

#[tokio::test]
async fn post_without_a_body_has_a_length() {
    let server = Server::start([answer(200, &[], "")]).await;
    let request = Request {
        body: None,
        ..post(&server.url("/orders"))
    };
    assert_eq!(summary(&send(&request).await).0, "answered");
    assert_eq!(summary(&send(&get(&server.url("/"))).await).0, "answered");
    let has_length = |text: &String| text.contains("\r\ncontent-length: 0\r\n");
    let requests = server.requests();
    assert!(has_length(&requests[0]), "{requests:?}");
    assert!(!has_length(&requests[1]), "{requests:?}");
}

#[tokio::test]
async fn answer_with_too_many_headers_says_that_the_request_succeeded() {
    let lines: Vec<String> = (0..9)
        .map(|number| format!("x-{number}: {}", "v".repeat(8 * 1024)))
        .collect();
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    let failure = exchange(answer(200, &lines, "")).await;
    let failure = failure.expect_err("the headers are too large");
    assert_eq!(failure.stage, Stage::TooLarge { status: 200 });
    let error = exchange(answer(404, &lines, "")).await.expect("an answer");
    assert!(error.is_cut);
    assert_eq!(error.status, 404);
}

#[tokio::test]
async fn long_error_body_is_cut() {
    let answer = exchange(answer(500, &[], vec![b'x'; 100_000])).await;
    let answer = answer.expect("the status decides");
    assert!(answer.is_cut);
    assert_eq!(answer.body.len(), 64 * 1024);
}

#[tokio::test]
async fn cut_error_body_shows_no_part_of_a_secret() {
    let secret = format!("canary{}", "x".repeat(994));
    let credentials = Credentials::token("", &SecretString::from(secret.as_str()));
    let broken = "HTTP/1.1 400 Status\r\ncontent-length: 2000\r\n\r\nbad key canaryxxxx";
    // Hiding shortens the first body so much that its end comes into view.
    for then in [
        answer(400, &[], secret.repeat(70)),
        Then::Close(broken.into()),
    ] {
        let server = Server::start([then]).await;
        let request = get(&server.url("/orders"));
        let answer = client().await.exchange(&request, &credentials).await;
        let answer = answer.expect("the status decides");
        let body = String::from_utf8_lossy(&answer.body);
        assert!(answer.is_cut && !body.contains("canary"), "{body}");
    }
}

#[tokio::test]
async fn error_with_too_many_headers_keeps_its_whole_body() {
    let line = format!("x-long: {}", "v".repeat(8 * 1024));
    let server = Server::start([answer(404, &[line.as_str(); 9], "no such order")]).await;
    let credentials = Credentials::token("", &SecretString::from("canary-token"));
    let request = get(&server.url("/orders"));
    let answer = client().await.exchange(&request, &credentials).await;
    let answer = answer.expect("the status decides");
    assert!(answer.is_cut);
    assert_eq!(answer.body, "no such order");
}

#[tokio::test]
async fn error_has_status_headers_and_body_without_cookies() {
    let headers = [
        "content-type: application/problem+json",
        "x-request-id: 17",
        "set-cookie: session=secret",
        "x-subject-token: secret",
    ];
    let server = Server::start([answer(422, &headers, "{\"field\": \"price\"}")]).await;
    let problem = problem(send(&post(&server.url("/orders?key=secret"))).await);
    assert_eq!(problem.code, "HTTP_STATUS");
    assert_eq!(problem.details["status"], 422);
    assert_eq!(problem.details["headers"]["x-request-id"], "17");
    assert_eq!(problem.details["body"]["field"], "price");
    let text = format!("{problem:?}");
    assert!(!text.contains("secret"), "{text}");
}

#[tokio::test]
async fn request_has_its_headers_key_credentials_and_body() {
    let server = Server::start([answer(200, &[], "")]).await;
    let request = Request {
        headers: vec![
            ("x-version".into(), "1".into()),
            ("X-Version".into(), "2".into()),
            ("authorization".into(), "from the flow".into()),
        ],
        idempotency: Some(("Idempotency-Key".into(), "ste_1".into())),
        ..post(&server.url("/orders?page=1"))
    };
    let token = Credentials::token("Bearer", &SecretString::from("t0ken"));
    let outcome = client().await.send(&request, &token).await;
    assert_eq!(summary(&outcome).0, "answered");
    let requests = server.requests();
    let text = requests[0].as_str();
    assert!(
        text.starts_with("POST /orders?page=1 HTTP/1.1\r\n"),
        "{text}"
    );
    assert!(text.ends_with("\r\n\r\n{\"pay\":1}"), "{text}");
    for line in [
        "x-version: 2",
        "authorization: Bearer t0ken",
        "idempotency-key: ste_1",
        "content-type: application/json",
        "content-length: 9",
        "user-agent: tidemill-test",
        "accept-encoding: gzip",
    ] {
        assert_eq!(
            text.matches(&format!("\r\n{line}\r\n")).count(),
            1,
            "{line}: {text}"
        );
    }
    assert!(!text.contains("from the flow"), "{text}");
}

#[tokio::test]
async fn request_with_a_url_that_http_does_not_allow_fails() {
    for url in [
        format!("http://127.0.0.1:1/{}", "x".repeat(70_000)),
        "http://a{b}.example/".to_owned(),
    ] {
        let outcome = send(&get(&url)).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_REQUEST_INVALID"));
    }
}

#[tokio::test]
async fn request_with_an_invalid_header_fails_without_its_value() {
    for (name, value) in [
        ("x", "secret\r\nx-admin: 1"),
        ("two words", "secret"),
        ("Content-Length", "secret"),
        ("host", "secret.example"),
    ] {
        let request = Request {
            headers: vec![(name.into(), value.into())],
            ..get("http://127.0.0.1:1/")
        };
        let outcome = send(&request).await;
        assert_eq!(summary(&outcome), ("failed", "HTTP_REQUEST_INVALID"));
        let message = problem(outcome).message;
        assert!(message.contains(name), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

#[tokio::test]
async fn error_does_not_contain_the_token_that_the_server_has_rejected() {
    let header = "www-authenticate: Bearer error_description=\"unknown token t0p-s3cret\"";
    let rejected = answer(401, &[header], "{\"unknown\": \"t0p-s3cret\"}");
    let server = Server::start([rejected]).await;
    let token = Credentials::token("Bearer", &SecretString::from("t0p-s3cret"));
    let request = get(&server.url("/orders"));
    let outcome = client().await.send(&request, &token).await;
    let details = problem(outcome).details;
    assert_eq!(details["body"]["unknown"], "***");
    assert!(!details.to_string().contains("t0p"), "{details}");
}

#[tokio::test]
async fn error_omits_a_header_with_the_token_in_its_name() {
    let server = Server::start([answer(401, &["x-T0p-S3cret: 1", "x-trace: 2"], "")]).await;
    let token = Credentials::token("Bearer", &SecretString::from("T0p-S3cret"));
    let outcome = client().await.send(&get(&server.url("/")), &token).await;
    let details = problem(outcome).details;
    assert_eq!(details["headers"]["x-trace"], "2");
    assert!(!details.to_string().contains("t0p"), "{details}");
}
