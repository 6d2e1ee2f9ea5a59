//! Tests the actor with a log and a decider in memory.

mod clocks;
mod counters;
mod fake;
mod later_steps;
mod sharing;
mod superseded;

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use tidemill_core::{Culprit, DiskUse, OverShare, Rejection};
use tidemill_node::build_id::build_id;
use tidemill_replica::ProposeError;
use tidemill_rows::{
    Mutation, Stored as _,
    table::{QuarantineRow, quarantine_key},
};
use tidemill_types::{
    ExecutionId, Timestamp,
    limits::{BATCHES_IN_FLIGHT_MAX, QUARANTINE_MS},
};

use self::{
    counters::{Add, Counters, PARTITION},
    fake::{Fixture, settled},
};
use super::*;

#[tokio::test]
async fn follower_names_the_leader() {
    let fixture = Fixture::follower(7);
    let error = fixture.handle.ask(Add::one("a")).await;
    assert_eq!(
        error,
        Err(AskError::NotLeader {
            leader: Some(NodeId(7))
        })
    );
    let error = fixture.handle.system().read().await.err();
    assert_eq!(
        error,
        Some(AskError::NotLeader {
            leader: Some(NodeId(7))
        })
    );
}

#[tokio::test]
async fn command_is_answered_when_its_batch_is_applied() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let ask = fixture.ask("a");
    fixture.log.proposals(1).await;
    assert!(!ask.is_finished(), "nothing is applied yet");
    fixture.log.release_all();
    assert_eq!(ask.await.expect("no panic"), Ok(1));
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
    settled(|| fixture.effects() == ["a=1", "a=2"]).await;
}

#[tokio::test]
async fn waiting_commands_go_into_the_next_batch_together() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let mut asks = Vec::new();
    for n in 0..BATCHES_IN_FLIGHT_MAX {
        asks.push(fixture.ask("a"));
        fixture.log.proposals(n + 1).await;
    }
    for _ in 0..100 {
        asks.push(fixture.ask("a"));
    }
    settled(|| fixture.decided() == 100 + BATCHES_IN_FLIGHT_MAX).await;
    assert_eq!(
        fixture.log.proposed(),
        BATCHES_IN_FLIGHT_MAX,
        "no more in flight"
    );
    fixture.log.release(1);
    fixture.log.proposals(BATCHES_IN_FLIGHT_MAX + 1).await;
    fixture.log.release_all();
    for (at, ask) in asks.into_iter().enumerate() {
        assert_eq!(ask.await.expect("no panic"), Ok(at as u64 + 1));
    }
    assert_eq!(
        fixture.log.proposed(),
        BATCHES_IN_FLIGHT_MAX + 1,
        "the hundred commands are in one batch"
    );
}

#[tokio::test]
async fn batch_is_full_when_it_reaches_its_size_limit() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    // From now on two rows fill a batch, although the commands are small.
    fixture
        .state
        .row_bytes
        .store(tidemill_types::limits::BATCH_BYTES_MAX / 2, SeqCst);
    fixture.log.hold();
    let mut asks = Vec::new();
    for n in 0..BATCHES_IN_FLIGHT_MAX {
        asks.push(fixture.ask("a"));
        fixture.log.proposals(n + 2).await;
    }
    asks.extend(["b", "c", "d", "e"].map(|name| fixture.ask(name)));
    settled(|| fixture.decided() == BATCHES_IN_FLIGHT_MAX + 3).await;
    fixture.log.release_all();
    for ask in asks {
        assert!(ask.await.expect("no panic").is_ok());
    }
    assert_eq!(
        fixture.log.proposed(),
        1 + BATCHES_IN_FLIGHT_MAX + 2,
        "the four commands are in two batches"
    );
}

#[tokio::test]
async fn unknown_outcome_discards_all_later_decisions() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.log.hold();
    let mut proposed = Vec::new();
    for n in 0..BATCHES_IN_FLIGHT_MAX {
        proposed.push(fixture.ask("a"));
        fixture.log.proposals(n + 2).await;
    }
    let decided = fixture.ask("a");
    settled(|| fixture.decided() == BATCHES_IN_FLIGHT_MAX + 2).await;
    fixture.log.fail(ProposeError::Unknown);
    for ask in proposed {
        assert_eq!(ask.await.expect("no panic"), Err(AskError::Unknown));
    }
    let error = decided
        .await
        .expect("no panic")
        .expect_err("never proposed");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    // The next epoch starts from the applied rows only.
    fixture.log.release_all();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
    assert_eq!(fixture.epochs_ended(), 1);
    settled(|| fixture.effects() == ["a=1", "a=2"]).await;
}

#[tokio::test]
async fn all_commands_learn_why_the_log_rejects_a_batch() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let mut asks = Vec::new();
    for n in 0..BATCHES_IN_FLIGHT_MAX {
        asks.push(fixture.ask("a"));
        fixture.log.proposals(n + 1).await;
    }
    asks.push(fixture.ask("a"));
    settled(|| fixture.decided() == BATCHES_IN_FLIGHT_MAX + 1).await;
    fixture.log.fail(ProposeError::NoSpace);
    let reason = AskError::Unavailable("the disk is nearly full".into());
    for ask in asks {
        assert_eq!(ask.await.expect("no panic"), Err(reason.clone()));
    }
}

#[tokio::test]
async fn command_too_large_for_a_batch_is_rejected() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let ask = fixture.ask("a");
    fixture.log.proposals(1).await;
    fixture.log.fail(ProposeError::TooLarge { got: 2, max: 1 });
    let error = ask.await.expect("no panic").expect_err("a rejection");
    assert_eq!(error.class(), ErrorClass::Invalid);
}

#[tokio::test]
async fn proposed_command_is_unknown_when_leadership_is_lost() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let ask = fixture.ask("a");
    fixture.log.proposals(1).await;
    fixture.log.lead(false, Some(NodeId(3)));
    assert_eq!(ask.await.expect("no panic"), Err(AskError::Unknown));
    let error = fixture.handle.ask(Add::one("a")).await;
    assert_eq!(
        error,
        Err(AskError::NotLeader {
            leader: Some(NodeId(3))
        })
    );
    settled(|| fixture.epochs_ended() == 1).await;
    fixture.log.release_all();
    fixture.log.lead(true, None);
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
}

#[tokio::test]
async fn rejection_waits_for_the_batches_in_flight() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let first = fixture.ask("a");
    fixture.log.proposals(1).await;
    let rejected = fixture.ask("reject");
    settled(|| fixture.decided() == 2).await;
    assert!(!rejected.is_finished());
    fixture.log.release_all();
    assert_eq!(first.await.expect("no panic"), Ok(1));
    let rejection = Rejection::invalid("name", "reject");
    assert_eq!(
        rejected.await.expect("no panic"),
        Err(AskError::Rejected(rejection.clone()))
    );
    // If nothing is in flight, a read barrier confirms that this node still leads.
    let barriers = fixture.log.barriers();
    let error = fixture.handle.ask(Add::one("reject")).await;
    assert_eq!(error, Err(AskError::Rejected(rejection)));
    assert_eq!(fixture.log.barriers(), barriers + 1);
    assert_eq!(fixture.log.proposed(), 1, "a rejection needs no batch");
}

#[tokio::test]
async fn first_panic_restarts_the_decider_and_second_quarantines_the_command() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    let error = fixture
        .handle
        .ask(Add::one("panic"))
        .await
        .expect_err("it panicked");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    assert_eq!(
        fixture.handle.ask(Add::one("a")).await,
        Ok(2),
        "the rows are still there"
    );
    let error = fixture
        .handle
        .ask(Add::one("panic"))
        .await
        .expect_err("it panicked");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    let error = fixture.handle.ask(Add::one("panic")).await;
    assert_eq!(
        error,
        Err(AskError::Rejected(Rejection::Quarantined(
            "on purpose".into()
        )))
    );
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(3));
    settled(|| {
        fixture
            .effects()
            .last()
            .is_some_and(|effect| effect == "a=3")
    })
    .await;
    let restarts = fixture.effects();
    let restarts: Vec<_> = restarts
        .iter()
        .filter(|e| e.starts_with("restarted"))
        .collect();
    assert_eq!(restarts, ["restarted add false", "restarted add true"]);
    assert_eq!(fixture.metrics.panics.with(&["1"]).get(), 2);
    assert_eq!(fixture.metrics.quarantined.with(&["1"]).get(), 1);
}

#[tokio::test]
async fn caller_cannot_restart_the_decider_again_and_again_with_new_requests() {
    let fixture = Fixture::leader();
    for request in 1..=10 {
        let asked = fixture.handle.ask(Add::one(&format!("panic {request}")));
        let error = asked.await.expect_err("it panics, or is barred");
        assert_eq!(error.class(), ErrorClass::Unavailable);
        assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(request));
    }
    assert_eq!(fixture.metrics.panics.with(&["1"]).get(), 3);
}

#[tokio::test]
async fn new_leader_keeps_a_recent_quarantine_of_the_same_build() {
    let fixture = Fixture::follower(7);
    let now = Timestamp(1_000_000);
    let long_ago = Timestamp(now.0 - 1_000 * QUARANTINE_MS as i64);
    let this = build_id();
    let rows = [
        ("fresh", this, now, Err("why")),
        ("old", this, long_ago, Ok(1)),
        ("of another build", "1.0", now, Ok(1)),
    ];
    for (name, build, at, _) in rows {
        let row = QuarantineRow {
            at,
            command: "add".into(),
            reason: "why".into(),
            build: build.into(),
            ..QuarantineRow::default()
        };
        let digest = supervised::digest::<Counters>(&Add::one(name));
        fixture.log.write(&[Mutation::Put {
            key: quarantine_key(PARTITION, digest),
            value: row.to_bytes(),
        }]);
    }
    fixture.log.lead(true, None);
    for (name, .., answer) in rows {
        let quarantined = |why: &str| AskError::Rejected(Rejection::Quarantined(why.into()));
        let asked = fixture.handle.ask(Add::one(name)).await;
        assert_eq!(asked, answer.map_err(quarantined), "{name}");
    }
}

#[tokio::test]
async fn command_proposed_before_a_panic_is_answered() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let first = fixture.ask("a");
    fixture.log.proposals(1).await;
    let panics = fixture.ask("panic");
    assert!(panics.await.expect("no panic").is_err());
    assert!(!first.is_finished());
    fixture.log.release_all();
    assert_eq!(first.await.expect("no panic"), Ok(1));
}

#[tokio::test]
async fn commands_still_work_when_ticks_panic() {
    let fixture = Fixture::leader();
    fixture.state.tick_panics.store(true, SeqCst);
    assert_eq!(fixture.handle.ask(Add::one("due")).await, Ok(1));
    settled(|| fixture.metrics.panics.with(&["1"]).get() >= 2).await;
    // Commands still work in the meantime. One of them may fail because of a restart.
    loop {
        match fixture.handle.ask(Add::one("a")).await {
            Ok(_) => break,
            Err(error) => assert_ne!(error.class(), ErrorClass::Corrupt),
        }
    }
    fixture.state.tick_panics.store(false, SeqCst);
    assert!(fixture.handle.ask(Add::one("due")).await.is_ok());
    settled(|| fixture.state.ticks.load(SeqCst) > 0).await;
}

#[tokio::test]
async fn due_work_that_fails_is_left_alone_and_all_other_work_continues() {
    for (is_damage, count) in [(false, 1), (true, 1), (false, 3)] {
        let fixture = Fixture::leader();
        fixture.state.culprit_is_damaged.store(is_damage, SeqCst);
        let culprits = (0..count).map(|n| Culprit::Execution(ExecutionId([n; 16])));
        *fixture.state.culprits.lock().expect("not poisoned") = culprits.collect();
        assert_eq!(fixture.handle.ask(Add::one("due")).await, Ok(1));
        settled(|| fixture.state.ticks.load(SeqCst) > 0).await;
        assert_eq!(
            fixture.metrics.panics.with(&["1"]).get(),
            2 * u64::from(count)
        );
        assert_eq!(
            fixture.metrics.quarantined.with(&["1"]).get(),
            u64::from(count)
        );
        assert_eq!(fixture.handle.fault(), None);
        let effects = fixture.effects();
        let recorded = effects
            .iter()
            .filter(|effect| *effect == "restarted tick true");
        assert_eq!(recorded.count(), usize::from(count));
    }
}

#[tokio::test]
async fn damaged_rows_stop_the_partition() {
    let fixture = Fixture::leader();
    let error = fixture
        .handle
        .ask(Add::one("damage"))
        .await
        .expect_err("damage");
    assert_eq!(error.class(), ErrorClass::Corrupt);
    settled(|| fixture.handle.fault().is_some()).await;
    let error = fixture
        .handle
        .ask(Add::one("a"))
        .await
        .expect_err("stopped");
    assert_eq!(error.class(), ErrorClass::Corrupt);
    let error = fixture.handle.system().read().await.err().expect("stopped");
    assert_eq!(error.class(), ErrorClass::Corrupt);
    assert_eq!(fixture.metrics.faults.with(&["1"]).get(), 1);
    let retired = fixture.log.retired.lock().expect("not poisoned").clone();
    assert_eq!(retired.len(), 1, "another node must lead: {retired:?}");
}

#[tokio::test]
async fn low_disk_rejects_only_new_work() {
    let fixture = Fixture::leader();
    fixture.disk.is_low.store(true, SeqCst);
    let error = fixture
        .handle
        .ask(Add::one("a"))
        .await
        .expect_err("new work is rejected");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    assert_eq!(fixture.handle.ask(Add::progress("a")).await, Ok(1));
    fixture.disk.is_low.store(false, SeqCst);
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
}

#[tokio::test]
async fn restored_cluster_rejects_new_work_while_it_cancels_the_old() {
    let fixture = Fixture::leader();
    fixture.disk.is_copy.store(true, SeqCst);
    let rejected = fixture.handle.ask(Add::one("a")).await;
    assert_eq!(rejected.expect_err("new").class(), ErrorClass::Unavailable);
    assert_eq!(fixture.handle.ask(Add::progress("a")).await, Ok(1));
}

#[tokio::test]
async fn scarce_disk_rejects_only_new_work_of_those_who_store_too_much() {
    let fixture = Fixture::leader();
    let (large, small) = (Add::one("a"), Add::one("b"));
    let [owner, other] = [&large, &small].map(|add| Counters::new_work(add).expect("new work"));
    let stored = DiskUse::from_iter([(owner, 100), (other, 10)]);
    fixture.disk.limit(stored.over_share(0, false), false);
    let error = fixture.handle.ask(large.clone()).await.expect_err("over");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    assert!(
        error
            .to_string()
            .contains("this flow stores more than its share")
    );
    assert_eq!(fixture.handle.ask(small).await, Ok(1));
    assert_eq!(fixture.handle.ask(Add::progress("a")).await, Ok(1));
    fixture.disk.limit(OverShare::default(), false);
    assert_eq!(fixture.handle.ask(large).await, Ok(2));
}

#[tokio::test]
async fn scarce_disk_rations_the_bytes_that_changes_store() {
    let fixture = Fixture::leader();
    fixture.disk.is_rationed.store(true, SeqCst);
    fixture.state.row_bytes.store(1 << 20, SeqCst);
    // All of them are in the queue before the first one is decided.
    let changes = (0..40).map(|number| fixture.handle.ask(Add::one(&format!("change {number}"))));
    let answers = futures::future::join_all(changes).await;
    assert_eq!(answers.iter().flatten().count(), 16);
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.disk.is_rationed.store(false, SeqCst);
    assert_eq!(fixture.handle.ask(Add::one("change")).await, Ok(1));
}

#[tokio::test]
async fn batch_waits_for_the_next_check_of_the_disk() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    let (proposed, decided) = (fixture.log.proposed(), fixture.decided());
    fixture.log.awaits_space_check.store(true, SeqCst);
    let ask = fixture.ask("a");
    settled(|| fixture.decided() > decided).await;
    assert_eq!(fixture.log.proposed(), proposed);
    fixture.log.awaits_space_check.store(false, SeqCst);
    assert_eq!(ask.await.expect("no panic"), Ok(2));
}

#[tokio::test]
async fn disk_near_its_reserve_rejects_only_large_new_work() {
    let fixture = Fixture::leader();
    fixture.log.is_near_reserve.store(true, SeqCst);
    let error = fixture
        .handle
        .ask(Add::one("1 MiB"))
        .await
        .expect_err("large");
    assert!(error.to_string().contains("at most 64 KiB"), "{error}");
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    assert_eq!(fixture.handle.ask(Add::progress("1 MiB")).await, Ok(1));
}

#[tokio::test]
async fn full_disk_rejects_commands_instead_of_delaying_them() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.log.reject_epochs(Some(ProposeError::NoSpace));
    fixture.log.lead(false, None);
    settled(|| fixture.epochs_ended() == 1).await;
    fixture.log.lead(true, None);
    let error = fixture
        .handle
        .ask(Add::one("a"))
        .await
        .expect_err("no epoch begins");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    fixture.log.reject_epochs(None);
    settled(|| fixture.epochs_began() == 2).await;
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
}

#[tokio::test]
async fn tick_runs_when_a_timer_is_due() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("later")).await, Ok(1));
    let ticks = fixture.state.ticks.load(SeqCst);
    fixture.advance(Duration::from_secs(3600));
    settled(|| fixture.state.ticks.load(SeqCst) > ticks).await;
}

#[tokio::test]
async fn actor_stops_after_it_has_answered_everything_in_flight() {
    let mut fixture = Fixture::leader();
    fixture.log.hold();
    let ask = fixture.ask("a");
    fixture.log.proposals(1).await;
    fixture.stop.cancel();
    let error = fixture
        .handle
        .ask(Add::one("a"))
        .await
        .expect_err("stopping");
    assert_eq!(error.class(), ErrorClass::Unavailable);
    assert!(!ask.is_finished());
    fixture.log.release_all();
    assert_eq!(ask.await.expect("no panic"), Ok(1));
    fixture
        .task
        .take()
        .expect("spawned")
        .await
        .expect("the actor does not panic");
}

#[tokio::test(start_paused = true)]
async fn leader_steps_aside_when_nothing_is_in_flight_and_continues_if_nobody_takes_over() {
    let fixture = Fixture::leader();
    fixture.log.hold();
    let ask = fixture.ask("a");
    fixture.log.proposals(1).await;
    let handle = fixture.handle.clone();
    let aside = tokio::spawn(async move { handle.step_aside().await });
    tokio::time::sleep(run::ASIDE * 2).await;
    assert!(!aside.is_finished());
    fixture.log.release_all();
    assert_eq!(ask.await.expect("no panic"), Ok(1));
    assert!(aside.await.expect("no panic"));
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));

    assert!(fixture.handle.step_aside().await);
    let ask = fixture.ask("a");
    tokio::time::sleep(run::ASIDE / 2).await;
    let leader = Some(NodeId(7));
    fixture.log.lead(false, leader);
    let answer = ask.await.expect("no panic");
    assert_eq!(answer, Err(AskError::NotLeader { leader }));
}

#[test]
fn panic_in_a_forecast_does_not_end_the_epoch() {
    use tidemill_core::{
        memory::MemoryRows,
        partition::{Forecast, Subject},
    };

    let rows = MemoryRows::default();
    let decider = Counters::recover(Arc::default(), PARTITION, Timestamp(0), &rows);
    let subject = Subject::Execution(ExecutionId([1; 16]));
    let forecast = epoch_io::forecast_of(&decider.expect("no damage"), subject, &rows);
    assert_eq!(forecast, Forecast::default());
}

#[test]
fn error_after_a_commit_does_not_say_that_nothing_has_happened() {
    let overloaded = AskError::Overloaded { retry_after_ms: 1 };
    for error in [AskError::Unavailable("it stops".into()), overloaded] {
        assert_eq!(error.after_commit(), AskError::Unknown);
    }
    // The gateway repeats this request at the next leader.
    let moved = || AskError::NotLeader { leader: None };
    assert_eq!(moved().after_commit(), moved());
}
