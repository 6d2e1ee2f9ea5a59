//! The node's time jumps forward or is set back. The leader reports the jump, and timers still fire. Tokio's own clock
//! is paused in these tests and advances automatically.

use tidemill_types::limits::{OUTAGE_MS_MAX, WITHOUT_BATCH_MS_MAX};

use super::*;

/// Lets the time pass after which an idle leader records its time, on the node's clock and on the steady one.
async fn pass_idle_time(fixture: &Fixture) {
    let idle = Duration::from_millis(WITHOUT_BATCH_MS_MAX);
    fixture.run_clock();
    tokio::time::sleep(idle + Duration::from_secs(2)).await; // the paused clock passes this time
}

#[tokio::test(start_paused = true)]
async fn idle_days_are_no_jump_for_the_next_leader() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    let periods = 2 * OUTAGE_MS_MAX / WITHOUT_BATCH_MS_MAX;
    for _ in 0..periods {
        pass_idle_time(&fixture).await;
    }
    assert_eq!(fixture.log.proposed() as u64, 1 + periods);
    fixture.log.lead(false, None);
    settled(|| fixture.epochs_ended() == 1).await;
    fixture.log.lead(true, None);
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
    settled(|| fixture.effects().len() >= 2).await;
    assert_eq!(fixture.effects(), ["a=1", "a=2"]);
}

#[tokio::test(start_paused = true)]
async fn idle_leader_does_not_record_a_clock_that_was_ahead_at_its_start() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.log.lead(false, None);
    settled(|| fixture.epochs_ended() == 1).await;
    let wrong = Duration::from_millis(OUTAGE_MS_MAX / 2);
    fixture.advance(wrong);
    fixture.log.lead(true, None);
    // The leader takes a turn with the wrong time, but changes nothing.
    assert!(fixture.handle.ask(Add::one("reject")).await.is_err());
    fixture.set_back(wrong);
    // Otherwise the leader would set the time back, which needs a batch too.
    fixture.log.clock_may_be_behind.store(true, SeqCst);
    pass_idle_time(&fixture).await;
    assert_eq!(fixture.log.proposed(), 1);
}

#[tokio::test(start_paused = true)]
async fn next_leader_continues_the_time_of_an_idle_one_while_the_clock_is_behind() {
    let minutes = |count: u64| Duration::from_secs(60 * count);
    // The first number is the outage between the last batch and the idle leader. `None` stands for a new partition.
    for (outage, behind) in [(Some(0), 30), (Some(0), 900), (Some(600), 900), (None, 30)] {
        let fixture = Fixture::leader();
        fixture.advance(minutes(1_000));
        if let Some(outage) = outage {
            assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
            fixture.advance(minutes(outage));
            fixture.log.lead(false, None);
            settled(|| fixture.epochs_ended() == 1).await;
            fixture.log.lead(true, None);
        }
        fixture.run_clock();
        tokio::time::sleep(minutes(60)).await; // the paused clock passes an idle hour
        fixture.set_back(minutes(behind));
        tokio::time::sleep(minutes(1)).await; // the partition's time loses 6 seconds
        let ended = fixture.epochs_ended();
        fixture.log.lead(false, None);
        settled(|| fixture.epochs_ended() > ended).await;
        fixture.log.lead(true, None);
        assert_eq!(fixture.handle.ask(Add::one("b")).await, Ok(1));
        let true_time =
            Timestamp::from_millis(1_000).plus_millis((1_000 + outage.unwrap_or(0) + 61) * 60_000);
        let lost_ms = true_time.millis_since(fixture.log.time());
        assert!(lost_ms <= 15_000, "{outage:?}, {behind}: {lost_ms}");

        // After the correction, the leader is quiet again.
        fixture.advance(minutes(behind));
        tokio::time::sleep(Duration::from_secs(2)).await; // the leader takes a turn
        let proposed = fixture.log.proposed();
        tokio::time::sleep(minutes(10)).await; // the paused clock passes this time
        assert_eq!(fixture.log.proposed(), proposed);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_leader_does_not_record_its_time_on_a_full_disk() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.log.is_near_reserve.store(true, SeqCst);
    pass_idle_time(&fixture).await;
    assert_eq!(fixture.log.proposed(), 1);
    fixture.log.is_near_reserve.store(false, SeqCst);
    pass_idle_time(&fixture).await;
    assert!(fixture.log.proposed() > 1);
}

#[tokio::test(start_paused = true)]
async fn timer_fires_after_the_clock_was_set_back() {
    let fixture = Fixture::leader();
    fixture.advance(Duration::from_secs(3600));
    assert_eq!(fixture.handle.ask(Add::one("later")).await, Ok(1));
    fixture.set_back(Duration::from_secs(3600));
    let begun = Instant::now();
    while fixture.state.ticks.load(SeqCst) == 0 {
        tokio::time::sleep(Duration::from_secs(1)).await; // between two checks of the condition
        // The timer fires after 60 s of the partition's time, which runs slower by a tenth until the clock has caught
        // up.
        assert!(begun.elapsed() <= Duration::from_secs(68));
    }
}

#[tokio::test(start_paused = true)]
async fn leader_reports_a_time_jump_only_once() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.advance(Duration::from_secs(9));
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(2));
    fixture.advance(Duration::from_secs(60));
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(3));
    settled(|| fixture.effects().len() == 4).await;
    let effects = fixture.effects();
    assert_eq!(effects[..2], ["a=1", "a=2"]);
    let by_ms = effects[2].strip_prefix("jumped ").map(str::parse::<u64>);
    let by_ms = by_ms.expect("a jump").expect("a number");
    assert!((59_000..=60_000).contains(&by_ms), "{by_ms}");
    // The next leader continues from this time, so it does not report the jump again.
    fixture.log.lead(false, None);
    settled(|| fixture.epochs_ended() == 1).await;
    fixture.log.lead(true, None);
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(4));
    settled(|| fixture.effects().len() == 5).await;
}

#[tokio::test(start_paused = true)]
async fn time_is_not_set_back_while_another_node_contradicts() {
    let fixture = Fixture::leader();
    fixture.log.clock_may_be_behind.store(true, SeqCst);
    fixture.advance(Duration::from_secs(3 * 3600));
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));
    fixture.set_back(Duration::from_secs(3 * 3600));
    for (may_be_behind, minutes, ended) in [(true, 20, 0), (false, 9, 0), (false, 3, 1)] {
        fixture.log.clock_may_be_behind.store(may_be_behind, SeqCst);
        for _ in 0..minutes {
            // The turn that sets the time back ends the epoch, and rejects its command.
            let _ = fixture.handle.ask(Add::one("a")).await;
            tokio::time::sleep(Duration::from_secs(60)).await; // the paused clock passes a minute
        }
        assert_eq!(fixture.epochs_ended(), ended, "{may_be_behind}, {minutes}");
    }
}
