//! Tests that need no node.

use axum::{
    body::{Body as HttpBody, to_bytes},
    http::{StatusCode, header},
};
use bytes::Bytes;
use futures::FutureExt as _;
use tidemill_core::Rejection;
use tidemill_leader::{actor::AskError, status::status};
use tidemill_types::PartitionId;
use tokio::time::Instant;

use super::*;

/// The reason of a damage, as the store gives it.
const DAMAGE: &str = "/var/lib/tidemill/000012.sst";

#[test]
fn request_ids_of_different_flows_are_distinct_and_within_the_limit() {
    let flow = |number| FlowId::new(0, PartitionId(1), number);
    assert_ne!(namespaced(flow(1), "a"), namespaced(flow(2), "a"));
    assert!(namespaced(flow(1), "a").ends_with("/a"));
    let long = |last: &str| "ü".repeat(REQUEST_ID_CHARS_MAX - 1) + last;
    assert_ne!(
        namespaced(flow(1), &long("a")),
        namespaced(flow(1), &long("b"))
    );
    assert!(namespaced(flow(1), &long("a")).chars().count() <= REQUEST_ID_CHARS_MAX);
}

#[test]
fn every_start_error_has_an_http_status() {
    let flow = FlowId::default();
    for (error, code, retry) in [
        (
            AskError::Rejected(Rejection::FlowNotFound("f".into())),
            404,
            false,
        ),
        (
            AskError::Rejected(Rejection::FlowNotActive(flow)),
            404,
            false,
        ),
        (
            AskError::Rejected(Rejection::invalid("message", "too large")),
            400,
            false,
        ),
        (
            AskError::Rejected(Rejection::Quarantined("x".into())),
            409,
            false,
        ),
        (
            AskError::Rejected(Rejection::RequestIdReused("r".into())),
            422,
            false,
        ),
        (AskError::NotLeader { leader: None }, 503, true),
        (AskError::Unavailable("x".into()), 503, true),
        (AskError::Unknown, 503, true),
        (
            AskError::Overloaded {
                retry_after_ms: 1_001,
            },
            429,
            true,
        ),
        (AskError::Corrupt(DAMAGE.into()), 500, false),
    ] {
        let text = error.to_string();
        let response = ErrorAnswer::of(&status(error), "f", "r").into_response();
        assert_eq!(response.status().as_u16(), code, "{text}");
        assert_eq!(
            response.headers().contains_key(header::RETRY_AFTER),
            retry,
            "{text}"
        );
        let body = to_bytes(response.into_body(), usize::MAX);
        let body = body.now_or_never().expect("complete").expect("a body");
        let body = String::from_utf8_lossy(&body);
        assert!(!body.contains(DAMAGE), "only the log names files: {body}");
    }
    let overloaded = status(AskError::Overloaded {
        retry_after_ms: 1_001,
    });
    let response = ErrorAnswer::of(&overloaded, "f", "r").into_response();
    assert_eq!(response.headers()[header::RETRY_AFTER], "2");
}

fn status_of(body: Result<Body, ErrorAnswer>) -> StatusCode {
    let error = body.err().expect("must be rejected");
    error.into_response().status()
}

fn sender() -> permits::Sender {
    (Party::default(), permits::ANY_SITE)
}

#[tokio::test(start_paused = true)]
async fn slow_body_is_rejected_after_the_timeout() {
    let permits = Permits::new(&Metrics::new());
    let begun = Instant::now();
    let never = futures::stream::pending::<Result<Bytes, std::io::Error>>();
    let body = Body::read(sender(), HttpBody::from_stream(never), 100, &permits).await;
    assert_eq!(status_of(body), StatusCode::REQUEST_TIMEOUT);
    assert_eq!(begun.elapsed().as_secs(), 10);
    let drops = futures::stream::unfold((), |()| async {
        tokio::time::sleep(Duration::from_secs(9)).await;
        Some((Ok::<_, std::io::Error>(Bytes::from_static(b"x")), ()))
    });
    let begun = Instant::now();
    let body = Body::read(sender(), HttpBody::from_stream(drops), 100, &permits).await;
    assert_eq!(status_of(body), StatusCode::REQUEST_TIMEOUT);
    assert_eq!(begun.elapsed().as_secs(), 60);
}

#[tokio::test]
async fn body_is_rejected_when_too_large_or_incomplete() {
    let permits = Permits::new(&Metrics::new());
    let body = Body::read(sender(), HttpBody::from(vec![7; 100]), 100, &permits).await;
    assert_eq!(body.expect("read").bytes, vec![7; 100]);
    let body = Body::read(sender(), HttpBody::from(vec![7; 101]), 100, &permits).await;
    assert_eq!(status_of(body), StatusCode::PAYLOAD_TOO_LARGE);
    let endless =
        futures::stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(b"x")));
    let body = Body::read(sender(), HttpBody::from_stream(endless), 100, &permits).await;
    assert_eq!(status_of(body), StatusCode::PAYLOAD_TOO_LARGE);
    let broken = futures::stream::iter([Err::<Bytes, _>(std::io::Error::other("gone"))]);
    let body = Body::read(sender(), HttpBody::from_stream(broken), 100, &permits).await;
    assert_eq!(status_of(body), StatusCode::BAD_REQUEST);
}

#[tokio::test(start_paused = true)]
async fn lookup_without_an_answer_ends_with_503() {
    let lookup = std::future::pending::<Result<(), ErrorAnswer>>();
    let response = in_time(lookup).await.expect_err("late").into_response();
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(response.headers().contains_key(header::RETRY_AFTER));
}
