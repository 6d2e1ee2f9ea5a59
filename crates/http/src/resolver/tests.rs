use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;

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
    silent_domains_do_not_delay("", "8/").await;
}

#[tokio::test(start_paused = true)]
async fn many_silent_domains_of_staging_do_not_delay_production() {
    silent_domains_do_not_delay("@staging", "7/").await;
}

/// Floods the lookups in an environment of tenant 7, and then looks up a name for another client.
async fn silent_domains_do_not_delay(environment: &str, other: &str) {
    let lookups = Lookups::with(|host| match host.ends_with(".example") {
        true => ask(host),
        false => Box::pin(std::future::pending()),
    });
    let silent = (0..10 * HTTP_LOOKUPS_MAX).map(|number| format!("dead{number}.test"));
    for name in silent.chain(["api.example".to_owned()]) {
        let lookups = lookups.of_client(&format!("7/{name}{environment}"));
        tokio::spawn(async move { lookups.addresses(name).await });
    }
    tokio::time::sleep(Duration::from_millis(1)).await; // the paused clock passes when all tasks wait
    let other = lookups.of_client(other);
    let found = timeout(
        Duration::from_millis(1),
        other.addresses("api.example".to_owned()),
    );
    assert!(found.await.expect("no delay").is_ok());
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
