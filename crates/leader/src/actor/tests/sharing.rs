//! How an overloaded leader divides its capacity between flows. The clock is paused, so that the results do not depend
//! on the speed of the machine.

use tidemill_rows::table::{ArmedFlowRow, armed_flow_key};
use tidemill_types::limits::{
    BATCH_ROWS_MAX, BATCHES_IN_FLIGHT_MAX, COMMANDS_PER_TURN_MAX, MAILBOX_BYTES_MAX,
    MAILBOX_WAIT_MS_MAX,
};

use super::{super::admission::NEW_WORK_MAX, *};

/// Returns a leader that decides nothing until its epochs are released. Until then, all commands wait.
async fn busy() -> Fixture {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("z")).await, Ok(1));
    fixture.log.hold_epochs();
    fixture.log.lead(false, None);
    settled(|| fixture.epochs_ended() == 1).await;
    fixture.log.lead(true, None);
    fixture.state.order.lock().expect("not poisoned").clear();
    fixture
}

type Asked = JoinHandle<Result<u64, AskError>>;

/// Sends commands until one is rejected. Returns the waiting commands and the error of the rejected one.
async fn flood(fixture: &Fixture, name: &str) -> (Vec<Asked>, AskError) {
    let mut waiting = Vec::new();
    while waiting.len() <= MAILBOX_COMMANDS_MAX {
        let ask = fixture.ask(name);
        tokio::task::yield_now().await;
        if ask.is_finished() {
            let rejection = ask.await.expect("no panic").expect_err("a rejection");
            return (waiting, rejection);
        }
        waiting.push(ask);
    }
    panic!("no command was rejected");
}

async fn wait_for(fixture: &Fixture, name: &str, count: usize) -> Vec<Asked> {
    let mut waiting = Vec::new();
    for _ in 0..count {
        waiting.push(fixture.ask(name));
        tokio::task::yield_now().await;
    }
    waiting
}

async fn all_done(asked: Vec<Asked>) {
    for ask in asked {
        assert!(ask.await.expect("no panic").is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn new_work_is_rejected_before_the_mailbox_is_full() {
    let fixture = busy().await;
    let (mut asks, rejection) = flood(&fixture, "a").await;
    assert!(matches!(rejection, AskError::Overloaded { retry_after_ms } if retry_after_ms > 0));
    assert_eq!(
        asks.len(),
        NEW_WORK_MAX / 2,
        "the other half is for other flows"
    );
    // Even if many flows send commands, a part of the mailbox stays free for commands that are not new work.
    for name in ["b", "c", "d", "e", "f", "g", "h", "i", "j", "k"] {
        let (more, _) = flood(&fixture, name).await;
        assert!(!more.is_empty(), "{name} got no permit");
        asks.extend(more);
    }
    assert!(asks.len() <= NEW_WORK_MAX && asks.len() > NEW_WORK_MAX * 9 / 10);
    assert_eq!(
        fixture.handle.tell(Add::progress("z")).await,
        Ok(()),
        "progress is still accepted"
    );
    fixture.log.release_epochs();
    all_done(asks).await;
    assert_eq!(fixture.handle.ask(Add::one("z")).await, Ok(3));
    assert_eq!(fixture.metrics.commands_shed.with(&["queue"]).get(), 11);
}

#[tokio::test(start_paused = true)]
async fn flows_take_turns_when_one_of_them_floods() {
    let fixture = busy().await;
    let mut asks = wait_for(&fixture, "a", 1_000).await;
    asks.extend(wait_for(&fixture, "b", 2).await);
    asks.extend(wait_for(&fixture, "c", 1).await);
    fixture.log.release_epochs();
    all_done(asks).await;
    let order = fixture.state.order.lock().expect("not poisoned").clone();
    assert_eq!(order[..6], ["a", "b", "c", "a", "b", "a"]);
    assert_eq!(order.len(), 1_003);
}

#[tokio::test(start_paused = true)]
async fn tenants_take_turns_before_their_flows() {
    let fixture = busy().await;
    let mut asks = Vec::new();
    for name in ["a1", "b1", "c1"] {
        asks.extend(wait_for(&fixture, name, 10).await);
    }
    asks.extend(wait_for(&fixture, "a2", 3).await);
    fixture.log.release_epochs();
    all_done(asks).await;
    let order = fixture.state.order.lock().expect("not poisoned").clone();
    assert_eq!(order[..6], ["a1", "a2", "b1", "a2", "c1", "a2"]);
}

#[tokio::test(start_paused = true)]
async fn repeated_offers_do_not_pile_up() {
    let fixture = busy().await;
    for _ in 0..100 {
        for _ in 0..128 {
            fixture.handle.offer(Add::one("a1")).expect("a leader");
        }
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    let asks = wait_for(&fixture, "b2", 1).await;
    fixture.log.release_epochs();
    all_done(asks).await;
    assert_eq!(fixture.state.order.lock().expect("not poisoned")[1], "b2");
    assert_eq!(
        fixture.metrics.commands_shed.with(&["wait"]).get(),
        99 * 128
    );
}

#[tokio::test(start_paused = true)]
async fn flood_of_completions_leaves_the_places_for_new_work() {
    let fixture = busy().await;
    let handle = fixture.handle.clone();
    let flood = tokio::spawn(async move {
        for _ in 0..3 * MAILBOX_COMMANDS_MAX {
            handle.tell(Add::progress("p")).await.expect("it waits");
        }
    });
    // The paused clock advances only when the flood has to wait.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let asks = wait_for(&fixture, "n", 3).await;
    fixture.log.release_epochs();
    all_done(asks).await;
    flood.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn progress_goes_first_but_does_not_block_new_work() {
    let fixture = busy().await;
    let asks = wait_for(&fixture, "n", 3).await;
    for _ in 0..8 {
        fixture.handle.tell(Add::progress("p")).await.expect("room");
    }
    fixture.log.release_epochs();
    all_done(asks).await;
    let order = fixture.state.order.lock().expect("not poisoned").join("");
    assert_eq!(order, "ppppnppppnn");
}

#[tokio::test(start_paused = true)]
async fn flow_gets_no_more_permits_when_its_commands_wait_too_long() {
    let fixture = busy().await;
    let mut asks = wait_for(&fixture, "a", 70).await;
    let limit = Duration::from_millis(MAILBOX_WAIT_MS_MAX);
    tokio::time::advance(limit / 2).await;
    asks.extend(wait_for(&fixture, "a", 1).await);
    tokio::time::advance(limit).await;
    let (none, rejection) = flood(&fixture, "a").await;
    assert!(none.is_empty());
    // The caller should retry when the commands that wait now are done.
    assert!(
        matches!(rejection, AskError::Overloaded { retry_after_ms } if retry_after_ms > MAILBOX_WAIT_MS_MAX),
        "{rejection:?}"
    );
    assert_eq!(fixture.metrics.commands_shed.with(&["wait"]).get(), 1);
    // Another flow has not caused the wait.
    asks.extend(wait_for(&fixture, "b", 1).await);
    fixture.log.release_epochs();
    all_done(asks).await;
    // The flow gets permits again as soon as the queue is empty.
    all_done(wait_for(&fixture, "a", 1).await).await;
}

#[tokio::test(start_paused = true)]
async fn large_commands_are_limited_by_their_total_size() {
    let fixture = busy().await;
    let fitting = MAILBOX_BYTES_MAX >> 20;
    let mut asks = wait_for(&fixture, "1MiB", fitting).await;
    let rejection = fixture.ask("1MiB").await.expect("no panic");
    assert!(
        matches!(rejection, Err(AskError::Overloaded { .. })),
        "{rejection:?}"
    );
    assert_eq!(fixture.metrics.commands_shed.with(&["bytes"]).get(), 1);
    asks.extend(wait_for(&fixture, "small", 1).await);
    fixture.log.release_epochs();
    all_done(asks).await;
    all_done(wait_for(&fixture, "1MiB", 1).await).await;
}

#[tokio::test(start_paused = true)]
async fn tenant_with_many_large_commands_leaves_room_for_others() {
    let fixture = busy().await;
    let (mut asks, rejection) = flood(&fixture, "a1MiB").await;
    assert!(matches!(
        rejection,
        AskError::Overloaded {
            retry_after_ms: 1..
        }
    ));
    assert_eq!(asks.len(), (MAILBOX_BYTES_MAX >> 20) / 2);
    let (of_other, _) = flood(&fixture, "b2MiB").await;
    assert_eq!(of_other.len(), (MAILBOX_BYTES_MAX >> 20) / 4);
    asks.extend(of_other);
    fixture.log.release_epochs();
    all_done(asks).await;
}

#[tokio::test(start_paused = true)]
async fn commands_of_a_turn_and_rows_of_a_batch_are_limited() {
    let fixture = busy().await;
    fixture.log.hold();
    // Each turn sends one batch until the maximum number is in flight. Then one more batch is filled, and the leader
    // stops deciding.
    let fitting = BATCHES_IN_FLIGHT_MAX * COMMANDS_PER_TURN_MAX + BATCH_ROWS_MAX;
    let sending = {
        let handle = fixture.handle.clone();
        tokio::spawn(async move {
            for number in 0..fitting + 500 {
                let command = Add::progress(&format!("row {number}"));
                handle.tell(command).await.expect("it waits for room");
            }
        })
    };
    settled(|| fixture.handle.shared.told.available_permits() == 0).await;
    let proposed = fixture.log.proposed();
    let decided = fixture.decided();
    fixture.log.release_epochs();
    settled(|| fixture.decided() >= decided + fitting).await;
    sending.await.expect("no panic");
    assert_eq!(fixture.decided(), decided + fitting, "the batch is full");
    assert_eq!(fixture.log.proposed(), proposed + BATCHES_IN_FLIGHT_MAX);
    fixture.log.release_all();
    settled(|| fixture.decided() == decided + fitting + 500).await;
}

/// Stores the row of the flow that commands with this name belong to.
fn arm(fixture: &Fixture, name: &str, environment: &str) {
    let owner = Counters::new_work(&Add::one(name)).expect("new work");
    let row = ArmedFlowRow {
        armed: true,
        tenant: owner.tenant,
        environment: environment.into(),
        ..ArmedFlowRow::default()
    };
    let put = Mutation::Put {
        key: armed_flow_key(owner.flow),
        value: row.to_bytes(),
    };
    fixture.log.write(&[put]);
}

#[tokio::test(start_paused = true)]
async fn many_flows_of_tests_leave_permits_bytes_and_turns_for_production() {
    let large = MAILBOX_BYTES_MAX >> 20;
    for (end, of_tenant) in [
        ("0", NEW_WORK_MAX),
        ("1", NEW_WORK_MAX / 2),
        ("0MiB", large),
        ("1MiB", large / 2),
    ] {
        let fixture = busy().await;
        let name = |flow: char| format!("{flow}{end}");
        arm(&fixture, &name('P'), "");
        arm(&fixture, &name('A'), "staging");
        // Neither the flows of other tenants nor those without a row count as production.
        arm(&fixture, "B7", "");
        let mut asks = Vec::new();
        for flow in 'A'..'P' {
            asks.extend(flood(&fixture, &name(flow)).await.0);
        }
        assert_eq!(asks.len(), of_tenant / 2, "{end}");
        asks.extend(wait_for(&fixture, &name('P'), 10).await);
        fixture.log.release_epochs();
        all_done(asks).await;
        let order = fixture.state.order.lock().expect("not poisoned").clone();
        assert_eq!(order[..4], ['A', 'P', 'A', 'P'].map(name));
        all_done(wait_for(&fixture, &name('A'), 10).await).await;
    }
}
