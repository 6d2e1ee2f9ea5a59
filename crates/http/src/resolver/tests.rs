use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;
use crate::{flow::numbered, for_flow};

/// Number of questions to the name server that never answers.
static ASKED: AtomicUsize = AtomicUsize::new(0);

fn ask(host: String) -> Asking {
    Box::pin(async move {
        if host.ends_with(".example") {
            return Ok(vec!["192.0.2.1:0".parse().expect("an address")]);
        }
        ASKED.fetch_add(1, Relaxed);
        std::future::pending().await
    })
}

#[tokio::test(start_paused = true)]
async fn name_server_that_does_not_answer_delays_only_its_own_names() {
    let lookups = Lookups::with(ask);
    let mut waiting = tokio::task::JoinSet::new();
    for number in 0..10 * HTTP_LOOKUPS_MAX {
        // Half of the requests ask for the same name.
        let name = format!("{}.dead.test", number % 2 * number);
        let lookups = lookups.clone();
        waiting.spawn(async move { lookups.addresses(name).await.is_err() });
    }
    tokio::task::yield_now().await;
    let found = timeout(Duration::from_millis(1), async {
        lookups.addresses("api.example".to_owned()).await
    });
    let found = found.await.expect("no delay").expect("an address");
    assert_eq!(found.len(), 1);
    let asked = ASKED.load(Relaxed);
    assert!(asked < HTTP_LOOKUPS_MAX, "{asked} places were taken");

    // The time limit holds for the lookup itself, and the result for all requests that ask for the same name.
    let first = waiting.join_next().await.expect("a request");
    assert!(first.expect("no panic"));
    waiting.abort_all();
    while waiting.join_next().await.is_some() {}
    tokio::time::sleep(Duration::from_secs(1)).await;
    let left = lookups.lock().len();
    assert!(left <= asked, "{left} lookups run for nobody");
}

#[tokio::test(start_paused = true)]
async fn many_silent_domains_of_one_tenant_delay_no_other() {
    check_flood("8/", |n| (n, format!("dead{n}.test"))).await;
}

#[tokio::test(start_paused = true)]
async fn many_silent_domains_of_staging_do_not_delay_production() {
    check_flood("7/@staging", |n| (n, format!("dead{n}.test"))).await;
}

#[tokio::test(start_paused = true)]
async fn many_silent_domains_of_one_flow_delay_no_other_flow() {
    let running = check_flood("7/", |n| (1, format!("dead{n}.test"))).await;
    assert_eq!(running, 42);
}

#[tokio::test(start_paused = true)]
async fn silent_names_of_one_flow_delay_no_other_flow_in_the_same_domain() {
    let running = check_flood("7/", |n| (1, format!("dead{n}.co.example"))).await;
    assert_eq!(running, 36);
}

#[tokio::test(start_paused = true)]
async fn flows_share_the_lookup_of_one_name() {
    assert_eq!(check_flood("7/", |n| (n, "dead.test".into())).await, 1);
}

/// Floods the lookups through a client, and checks that flow 0 in the production of tenant 7 need not wait. `nth` returns
/// the flow and the name of each request in the flood. Returns the number of lookups that still run.
async fn check_flood(client: &str, nth: fn(usize) -> (usize, String)) -> usize {
    const NAME: &str = "api.co.example";
    let lookups = Lookups::with(|host| match host == NAME {
        true => ask(host),
        false => Box::pin(std::future::pending()),
    });
    let silent = (1..10 * HTTP_LOOKUPS_MAX).map(nth);
    // The flood also waits for the name that flow 0 needs.
    for (flow, name) in silent.chain([(1, NAME.to_owned())]) {
        let lookups = lookups.of_client(client);
        let finding = async move { lookups.addresses(name).await };
        tokio::spawn(for_flow(numbered(flow), finding));
    }
    tokio::time::sleep(Duration::from_millis(1)).await; // the paused clock passes when all tasks wait
    let other = lookups.of_client("7/");
    let finding = for_flow(numbered(0), other.addresses(NAME.to_owned()));
    let found = timeout(Duration::from_millis(1), finding).await;
    assert!(found.expect("no delay").is_ok());
    lookups.lock().len()
}

#[test]
fn names_below_one_domain_share_their_places() {
    for (host, expected) in [
        ("a.b.example.com", "example.com"),
        ("Example.com.", "example.com"),
        ("localhost", "localhost"),
    ] {
        assert_eq!(domain(host), expected, "{host}");
    }
}
