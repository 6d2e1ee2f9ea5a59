mod flow;
mod session;

use tidemill_proto::{peer::v1::ServedTask, v1::ConnectionRateLimit};
use tidemill_types::{ExecutionId, StepId, TaskId};

use super::*;
use crate::sent::protection;

#[test]
fn message_shows_where_a_base_url_has_a_path_but_not_the_path() {
    for (base, expected) in [
        ("https://api.example", "/orders"),
        ("https://chat.example/hooks/s3cret", "/…/orders"),
        ("https://api.example/v2/", "/…/orders"),
    ] {
        let base = Url::parse(base).expect("a URL");
        assert_eq!(shown_below(&base, "/orders".to_owned()), expected);
    }
}

#[test]
fn error_for_a_successful_answer_hides_the_secret_that_it_repeats() {
    let request = request_of(Method::GET, "");
    let body = Bytes::from_static(b"{\"key\": \"s3cret-token\"");
    let answer = Answer::relayed(200, Default::default(), body, request.url.clone(), false);
    let token = Authentication::token("Bearer", &"s3cret-token".into());
    let error = unreadable(&request, answer, &token, "it is cut");
    let details = String::from_utf8_lossy(&error.details);
    assert!(
        details.contains("***") && !details.contains("s3cret"),
        "{details}"
    );
}

#[test]
fn next_step_gets_only_headers_that_it_can_pass_on() {
    let headers = ["content-type", "date", "transfer-encoding", "x-total"];
    let mut message = Message {
        headers: headers.map(|name| (name.to_owned(), "1".to_owned())).into(),
        ..Message::default()
    };
    remove_own_headers(&mut message);
    let left: Vec<_> = message.headers.into_keys().collect();
    assert_eq!(left, ["content-type", "x-total"]);
}

#[test]
fn step_waits_longer_than_its_connection_if_the_api_names_no_time() {
    for (asked, rebounds, expected) in [
        (None, 0, [1, 1]),
        (None, 3, [8, 1]),
        (None, 19, [60, 1]),
        (Some(0), 0, [1, 1]),
        (Some(5), 1, [5, 5]),
        (Some(5), 4, [16, 5]),
        (Some(600), 4, [600, 600]),
    ] {
        let asked = asked.map(Duration::from_secs);
        let expected = expected.map(Duration::from_secs);
        assert_eq!(pauses(asked, rebounds), expected, "{asked:?} {rebounds}");
    }
}

fn step_of(served: ServedTask) -> ServedStep {
    ServedStep {
        id: TaskId {
            step: StepId {
                execution: ExecutionId([0; 16]),
                step: 0,
            },
            attempt: 1,
        },
        task: tidemill_proto::v1::Task::default(),
        connection: "shop".into(),
        served,
        lease_in_doubt: tokio_util::sync::CancellationToken::new(),
    }
}

fn request_of(method: Method, header: &str) -> Request {
    Request {
        method,
        url: Url::parse("https://api.example/orders").expect("a URL"),
        shown_path: "/orders".into(),
        headers: Vec::new(),
        body: None,
        idempotency: (!header.is_empty()).then(|| (header.to_owned(), "ste_1".to_owned())),
        is_idempotent: false,
        rules: Rules::default(),
        timeout: Duration::from_secs(1),
        answer_bytes_max: 1,
    }
}

/// Returns the code of the error with which a request is not sent again.
fn refused(method: Method, header: &str, served: ServedTask, now: Timestamp) -> Option<String> {
    let connection = Connection {
        base_url: "https://api.example".into(),
        idempotency_header: header.into(),
        ..Connection::default()
    };
    let request = request_of(method, header);
    let step = step_of(served);
    let error = repeat_refused(&step, &request, Some(&connection), true, now);
    error.map(|error| error.code)
}

#[test]
fn key_protects_a_request_only_as_long_as_its_api_remembers_it() {
    let sent = Timestamp::from_millis(1_800_000_000_000);
    let known = |header: &str| {
        protection(&Connection {
            base_url: "https://api.example".into(),
            idempotency_header: header.into(),
            ..Connection::default()
        })
    };
    let served = |protection| ServedTask {
        protection,
        unsettled_since_us: sent.0,
        ..Default::default()
    };
    const KEY: &str = "Idempotency-Key";
    let day = sent.plus_millis(IDEMPOTENCY_TIME_MS_DEFAULT);
    let later = day.plus_millis(1);
    let unknown = Some(OUTCOME_UNKNOWN.to_owned());
    assert_eq!(refused(Method::POST, KEY, served(known(KEY)), day), None);
    assert_eq!(
        refused(Method::POST, KEY, served(known(KEY)), later),
        unknown
    );
    assert_eq!(refused(Method::PUT, KEY, served(known(KEY)), later), None);
    // The attempt was lost, so nobody has stored what protected its request.
    assert_eq!(refused(Method::POST, KEY, served(0), later), unknown);
    // An agent has sent the request, and a node would send it with another key.
    let at_node = ServedTask {
        key_seed: "seed".into(),
        ..served(known(KEY))
    };
    assert_eq!(refused(Method::POST, KEY, at_node, day), unknown);
    // A person has decided about the last request.
    let decided = ServedTask::default();
    assert_eq!(refused(Method::POST, KEY, decided, later), None);
}

#[test]
fn request_that_has_succeeded_is_not_sent_again() {
    let sent = Timestamp::from_millis(1_800_000_000_000);
    let served = || ServedTask {
        protection: REQUEST_SUCCEEDED,
        unsettled_since_us: sent.0,
        ..Default::default()
    };
    let later = sent.plus_millis(2 * IDEMPOTENCY_TIME_MS_DEFAULT);
    let answered = Some(ANSWER_INVALID.to_owned());
    for now in [sent, later] {
        assert_eq!(refused(Method::POST, "", served(), now), answered);
        assert_eq!(refused(Method::GET, "", served(), now), None);
    }
    // The API returns its first answer again.
    assert_eq!(refused(Method::POST, "X-Key", served(), sent), None);
    assert_eq!(refused(Method::POST, "X-Key", served(), later), answered);
}

#[tokio::test(start_paused = true)]
async fn step_notices_that_its_process_was_frozen_while_it_waited() {
    let time = Duration::from_secs(2);
    assert!(sleeps_punctually(time).await);
    let frozen = tokio::time::advance(Duration::from_secs(60));
    assert!(
        !futures::future::join(sleeps_punctually(time), frozen)
            .await
            .0
    );
}

#[test]
fn all_nodes_together_keep_the_rate_limit_from_their_first_request() {
    // A minute can be divided by each share without a rest.
    for (requests, nodes) in [(3, 3), (4, 3), (5, 3), (9, 5), (5, 1)] {
        let connection = Connection {
            rate_limit: Some(ConnectionRateLimit {
                requests,
                per: "1m".into(),
            }),
            ..Connection::default()
        };
        let in_first_minute = |rank: Option<u32>| {
            let interval = interval(&connection, nodes, rank).as_millis();
            60_000_u128.div_ceil(interval)
        };
        let of_nodes: u128 = (0..nodes).map(Some).map(in_first_minute).sum();
        assert_eq!(of_nodes, u128::from(requests));
        let of_machines = in_first_minute(None) * u128::from(nodes);
        assert!(of_machines <= u128::from(requests));
    }
}
