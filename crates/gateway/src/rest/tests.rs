//! Tests that need no node.

use std::{
    future::pending,
    net::{Ipv4Addr, SocketAddr},
};

use axum::{extract::ConnectInfo, http::StatusCode};
use futures::poll;
use tidemill_access::Access;
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, TenantId, limits::REST_STRANGERS_MAX, short_id,
};

use tonic::codegen::Service as _;

use super::*;
use crate::rest::{ids, query::Query};

#[test]
fn each_key_becomes_a_request_id() {
    let id = |key: &[u8]| {
        let key = key.try_into().expect("a header");
        request_id(&HeaderMap::from_iter([(
            header::HeaderName::from_static("idempotency-key"),
            key,
        )]))
    };
    assert_eq!(id("müller".as_bytes()), "müller");
    assert_ne!(id(b"m\xfcller"), id(b"m\xf6ller"));
    let longest = "k".repeat(REQUEST_ID_CHARS_MAX);
    assert!(part_id(&longest, 1).len() <= REQUEST_ID_CHARS_MAX);
    assert_ne!(part_id(&longest, 1), part_id(&longest, 2));
    assert_eq!([part_id("", 1), part_id("k", 1)], ["", "k/1"]);
}

#[test]
fn ids_in_paths_are_accepted_in_all_formats() {
    let id = FlowId::new(1_800_000_000_000, PartitionId(3), 0x1234_5678_9abc_def0);
    let short = ids::short(&id.0);
    assert_eq!(short.len(), 24);
    assert_eq!(
        short_id(&short).map(|bytes| bytes.to_vec()),
        Some(id.0[..12].to_vec())
    );
    let read = |text: &str| ids::in_path(text, FlowId);
    assert_eq!(read(&short).expect("an id"), Some(short.clone()));
    assert_eq!(read(&id.to_string()).expect("an id"), Some(id.to_string()));
    assert_eq!(
        read(&ids::long(&id.0)).expect("an id"),
        Some(id.to_string())
    );
    // The Open Integration Hub accepts any 12 bytes as an id, but no flow has this one.
    assert_eq!(read("123456789012").expect("possibly an id"), None);
    for bad in ["", "SDSADGSDGH", &short[1..], "exe_x", "é"] {
        assert_eq!(read(bad).expect_err("not an id").status(), 400, "{bad}");
    }
    let execution = ExecutionId(id.0);
    let long = ids::long(&execution.0);
    let read = ids::in_path(&long, ExecutionId).expect("an id");
    assert_eq!(read, Some(execution.to_string()));
}

#[test]
fn query_with_too_many_parameters_is_rejected() {
    let most = tidemill_types::limits::REST_PARAMETERS_MAX;
    assert!(Query::parse(&"a&".repeat(most)).is_ok());
    assert!(Query::parse(&"a&".repeat(most + 1)).is_err());
}

#[test]
fn query_parameters_are_decoded_and_checked() {
    let query = Query::parse("page[size]=5&page%5Bnumber%5D=3&search=A+b%C3%BC&x").expect("valid");
    let page = query.page().expect("a page");
    assert_eq!((page.size, page.number, page.offset()), (5, 3, 10));
    assert_eq!(query.search().expect("short").as_deref(), Some("a bü"));
    assert_eq!(page.meta(11)["totalPages"], 3);
    for bad in ["a=%f", "a=%zz", "a=%ff"] {
        assert!(Query::parse(bad).is_err(), "{bad}");
    }
    for bad in [
        "page[size]=0",
        "page[size]=1001",
        "page[number]=-1",
        "page[number]=x",
    ] {
        assert!(Query::parse(bad).expect("valid").page().is_err(), "{bad}");
    }
    let far = Query::parse("page[number]=4294967295&page[size]=1000").expect("valid");
    assert!(far.page().expect("a page").offset() > 1_000_000);
}

#[tokio::test]
async fn rest_requests_over_the_limit_are_rejected() {
    let routes = Router::new()
        .route("/slow", get(pending::<()>))
        .route("/fast", get(|| async {}));
    let mut router = guarded(Rest::new(HttpCallers::default()), routes);
    let mut addresses = (0..).map(|site| Ipv4Addr::from_bits(site << 8));
    let mut call = |path: &str| {
        let address = SocketAddr::from((addresses.next().expect("endless"), 1));
        let request = Request::builder()
            .uri(path)
            .extension(ConnectInfo(address))
            .body(Body::empty());
        Box::pin(router.call(request.expect("a request")))
    };
    let mut inside = Vec::new();
    // All callers without accounts together are like one tenant, which gets three quarters of the places.
    for _ in 0..REST_REQUESTS_MAX / 4 * 3 {
        let mut slow = call("/slow");
        assert!(poll!(&mut slow).is_pending());
        inside.push(slow);
    }
    let rejected = call("/fast").await.expect("infallible");
    assert_eq!(rejected.status(), StatusCode::TOO_MANY_REQUESTS);
    assert!(rejected.headers().contains_key(header::RETRY_AFTER));
    // One caller disconnects, so the next request is accepted.
    inside.pop();
    let answered = call("/fast").await.expect("infallible");
    assert_eq!(answered.status(), StatusCode::OK);
}

#[tokio::test]
async fn strangers_cannot_use_up_the_permits_of_others() {
    let rest = Rest::new(HttpCallers {
        access: Arc::new(Access::new(true)),
        ..HttpCallers::default()
    });
    let routes = Router::new().route("/login", get(pending::<()>));
    let mut router = guarded(Arc::clone(&rest), routes);
    let mut addresses = (0..).map(|site| Ipv4Addr::from_bits(site << 8));
    let mut call = || {
        let address = SocketAddr::from((addresses.next().expect("endless"), 1));
        let request = Request::builder()
            .uri("/login")
            .extension(ConnectInfo(address))
            .body(Body::empty());
        Box::pin(router.call(request.expect("a request")))
    };
    let mut inside = Vec::new();
    for _ in 0..REST_STRANGERS_MAX {
        let mut slow = call();
        assert!(poll!(&mut slow).is_pending());
        inside.push(slow);
    }
    let rejected = call().await.expect("infallible");
    assert_eq!(rejected.status(), StatusCode::TOO_MANY_REQUESTS);
    let account = (TenantId::DEFAULT, "user:ada".into());
    let all = rest.places.try_take_many(account, REST_REQUESTS_MAX);
    assert!(all.is_some());
}

#[test]
fn account_with_slow_rest_requests_leaves_places_for_others() {
    let rest = Rest::new(HttpCallers::default());
    let take = |name: &str| rest.places.try_take((TenantId::DEFAULT, name.into()));
    let held: Vec<_> = std::iter::from_fn(|| take("user:eve")).collect();
    assert_eq!(held.len(), REST_REQUESTS_MAX / 16 * 9);
    assert!(take("user:bob").is_some());
}

#[tokio::test]
async fn body_with_too_many_values_is_not_parsed() {
    let kind = "application/json".parse().expect("a header");
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
    // Commas and quotes in a text do not count.
    let list = |values: usize| format!(r#"[{}"\",[{{"]"#, "0,".repeat(values - 2));
    let most = body(&headers, list(REST_BODY_VALUES_MAX).into()).await;
    assert!(most.is_ok());
    let over = body(&headers, list(REST_BODY_VALUES_MAX + 1).into()).await;
    let status = over.err().map(|error| error.status());
    assert_eq!(status, Some(StatusCode::PAYLOAD_TOO_LARGE));
}

#[tokio::test]
async fn body_with_many_values_needs_many_places() {
    let kind = "application/json".parse().expect("a header");
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
    let all = places(REST_REQUESTS_MAX);
    let take = |name: &str| Places::take(&all, (TenantId::DEFAULT, name.into())).expect("a place");
    let status = async |name| {
        let large = format!("[{}0]", "0,".repeat(REST_BODY_VALUES_MAX - 2));
        let read = PLACES.scope(take(name), body(&headers, large.into())).await;
        read.err().map(|error| error.status())
    };
    let held = [(); 3].map(|()| take("user:eve"));
    assert!(
        held.iter()
            .all(|places| places.add_values(REST_BODY_VALUES_MAX))
    );
    assert_eq!(
        status("user:eve").await,
        Some(StatusCode::TOO_MANY_REQUESTS)
    );
    assert_eq!(status("user:bob").await, None);
}

#[test]
fn request_that_keeps_much_needs_many_places() {
    let all = places(REST_REQUESTS_MAX);
    let take = |name: &str| Places::take(&all, (TenantId::DEFAULT, name.into())).expect("a place");
    let held = [(); 2].map(|()| take("user:eve"));
    for places in &held {
        // No list is too large on its own.
        assert!((0..1_000).all(|_| places.add_bytes(Places::BYTES / 2)));
    }
    let fits = |name, bytes| PLACES.sync_scope(take(name), || keep(bytes).is_ok());
    assert!(!fits("user:eve", 8 * Places::BYTES));
    assert!(fits("user:eve", Places::BYTES - 1));
    assert!(fits("user:bob", 8 * Places::BYTES));
}
