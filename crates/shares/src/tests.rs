use std::{pin::pin, task::Poll};

use proptest::prelude::*;

use super::*;

/// Takes places for a party until it gets no more.
fn take_all(shares: &Shares<&'static str>, party: &'static str) -> Vec<Share<&'static str>> {
    std::iter::from_fn(|| shares.try_take(party)).collect()
}

#[test]
fn greedy_parties_leave_places_for_newcomers() {
    let shares = Shares::new(32);
    let first = take_all(&shares, "first");
    let second = take_all(&shares, "second");
    let third = take_all(&shares, "third");
    assert_eq!((first.len(), second.len(), third.len()), (24, 6, 1));
    assert!(shares.try_take("fourth").is_some());
}

/// Returns shares of parties whose groups are the first parts of their names.
fn grouped(places: usize) -> Shares<&'static str> {
    Shares::grouped(places, |party| party.split('/').next().unwrap_or_default())
}

#[test]
fn group_with_many_parties_gets_no_more_than_group_with_one() {
    let shares = grouped(64);
    let of_group = |parties: &[&'static str]| -> Vec<_> {
        let held = parties.iter().flat_map(|party| take_all(&shares, party));
        held.collect()
    };
    let many = [
        "a/1", "a/2", "a/3", "a/4", "a/5", "a/6", "a/7", "a/8", "a/9",
    ];
    let many = of_group(&many);
    assert_eq!(many.len(), 48);
    assert_eq!(of_group(&["b/1", "b/2", "b/3"]).len(), 12);
    assert!(shares.try_take("c/1").is_some());
    drop(many);
    assert!(shares.lock().groups.is_empty());
}

#[test]
fn party_leaves_places_for_others_of_its_group() {
    let shares = grouped(64);
    let first = take_all(&shares, "a/1");
    let second = take_all(&shares, "a/2");
    assert_eq!((first.len(), second.len()), (36, 9));
    assert!(shares.try_take("a/3").is_some());
}

#[tokio::test]
async fn free_place_goes_to_the_group_with_the_fewest() {
    let shares = grouped(4);
    let held = ["a/1", "b/1", "c/1"].map(|party| take_all(&shares, party));
    assert_eq!(held.each_ref().map(Vec::len), [2, 1, 1]);
    let mut colleague = pin!(shares.take("a/2"));
    let mut newcomer = pin!(shares.take("d/1"));
    assert!(poll_once(&mut colleague).await.is_none());
    assert!(poll_once(&mut newcomer).await.is_none());
    let [_a, _b, c] = held;
    drop(c);
    assert!(poll_once(&mut colleague).await.is_none());
    assert!(poll_once(&mut newcomer).await.is_some());
}

#[test]
fn merged_share_returns_the_places_of_both() {
    let shares = Shares::new(8);
    let mut share = shares.try_take("first").expect("a free place");
    share.merge(shares.try_take_many("first", 2).expect("free places"));
    assert_eq!(shares.lock().free, 5);
    drop(share);
    assert_eq!(shares.lock().free, 8);
}

#[test]
fn single_place_goes_to_one_party_after_the_other() {
    let shares = Shares::new(1);
    let place = shares.try_take("first").expect("a free place");
    assert!(shares.try_take("first").is_none());
    assert!(shares.try_take("second").is_none());
    drop(place);
    assert!(shares.try_take("second").is_some());
}

#[tokio::test]
async fn free_place_goes_to_the_party_with_the_fewest() {
    let shares = Shares::new(4);
    let mut busy = take_all(&shares, "busy");
    let other = shares.try_take("other").expect("a free place");
    let mut more = pin!(shares.take("busy"));
    let mut newcomer = pin!(shares.take("newcomer"));
    poll_once(&mut more).await;
    poll_once(&mut newcomer).await;
    busy.pop();
    let _newcomer = newcomer.await;
    assert!(poll_once(&mut more).await.is_none());
    drop((busy, other));
    more.await;
}

#[tokio::test]
async fn withdrawn_request_keeps_nothing() {
    let shares = Shares::new(1);
    let place = shares.take("first").await;
    {
        let mut withdrawn = pin!(shares.take("second"));
        poll_once(&mut withdrawn).await;
        // The answer is on its way when the request is withdrawn.
        drop(place);
    }
    assert!(shares.try_take("third").is_some());
    assert!(shares.lock().parties.is_empty());
}

#[tokio::test]
async fn large_request_is_not_overtaken_for_ever() {
    let shares = Shares::new(10);
    let small = shares.take_many("small", 1).await;
    let mut large = pin!(shares.take_many("large", 100));
    poll_once(&mut large).await;
    assert!(shares.try_take("newcomer").is_none());
    drop(small);
    assert_eq!(large.await.places, 10);
}

async fn poll_once<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    std::future::poll_fn(|context| {
        Poll::Ready(match std::pin::Pin::new(&mut *future).poll(context) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        })
    })
    .await
}

proptest! {
    #[test]
    fn places_are_neither_lost_nor_given_twice(
        all in 1_usize..20,
        steps in prop::collection::vec((0_u8..4, 1_usize..6, any::<bool>()), 0..200),
    ) {
        let shares = Shares::new(all);
        let mut held = Vec::new();
        for (party, places, takes) in steps {
            if takes {
                held.extend(shares.try_take_many(party, places));
            } else if !held.is_empty() {
                held.swap_remove(places % held.len());
            }
            let sum: usize = held.iter().map(|share| share.places).sum();
            prop_assert_eq!(shares.lock().free, all - sum);
        }
        drop(held);
        let state = shares.lock();
        prop_assert_eq!(state.free, all);
        prop_assert!(state.parties.is_empty());
    }
}

#[test]
fn free_places_are_never_refused_because_another_thread_takes_some_too() {
    let shares = Shares::new(1_000);
    std::thread::scope(|threads| {
        for party in 0..8 {
            let shares = &shares;
            threads.spawn(move || {
                for _ in 0..20_000 {
                    assert!(shares.try_take(party).is_some());
                }
            });
        }
    });
}

/// Returns shares of one group, in which all parties but 0 are tests.
fn tiered(places: usize) -> Shares<usize> {
    Shares::tiered(places, |_| 0, |party| *party > 0)
}

#[test]
fn any_number_of_tests_leaves_places_for_production() {
    for places in 3..200 {
        let shares = tiered(places);
        let tests: Vec<_> = (1..=places).filter_map(|n| shares.try_take(n)).collect();
        assert!(
            !tests.is_empty() && shares.try_take(0).is_some(),
            "{places}"
        );
        drop(tests);
        assert!(shares.lock().groups.is_empty());
    }
}

#[test]
fn production_alone_gets_the_whole_share_of_its_tenant() {
    for places in 1..50 {
        let shares = Shares::of_tiers(places);
        let held: Vec<_> = std::iter::from_fn(|| shares.try_take(Tier::default())).collect();
        assert_eq!(held.len(), take_all(&Shares::new(places), "a").len());
    }
}

#[tokio::test]
async fn only_place_goes_to_production_before_tests_that_came_earlier() {
    let shares = tiered(1);
    let held = shares.take(1).await;
    let (mut test, mut production) = (pin!(shares.take(2)), pin!(shares.take(0)));
    assert!(futures::poll!(&mut test).is_pending());
    assert!(futures::poll!(&mut production).is_pending());
    drop(held);
    assert!(futures::poll!(&mut production).is_ready());
    assert!(futures::poll!(&mut test).is_ready());
}

#[tokio::test]
async fn free_place_goes_to_the_flow_with_the_fewest() {
    let shares = Shares::new(16).per_flow(|(flow, _)| (*flow, 0));
    let take = |flow, count| {
        (0..count)
            .map(move |host| (flow, host))
            .filter_map(|party| shares.try_take(party))
    };
    let mut held: Vec<_> = take("busy", 3)
        .chain(take("flood", 16))
        .chain(take("last", 16))
        .collect();
    let (mut busy, mut modest) = (
        pin!(shares.take(("busy", 3))),
        pin!(shares.take(("last", 1))),
    );
    assert!(futures::poll!(&mut busy).is_pending());
    assert!(futures::poll!(&mut modest).is_pending());
    held.remove(3);
    assert!(futures::poll!(&mut busy).is_pending());
    assert!(futures::poll!(&mut modest).is_ready());
}
