//! Tests the limits on the data that waits in a gateway for a partition's leader.

use std::pin::pin;

use futures::poll;
use tidemill_proto::v1::{ComponentFunction, Hello};
use tidemill_replica::Leadership;
use tidemill_types::{Scope, limits::REPORTS_IN_FLIGHT_MAX};

use super::*;

const MIB: usize = 1024 * 1024;
const TENANT: TenantId = TenantId::DEFAULT;

fn link() -> Link {
    Link::new(PartitionId(1), MIB, MIB as u64)
}

fn session(id: u64) -> Session {
    Session::new(id, &Scope::open(), Hello::default(), 1, 0, Arc::default())
}

fn task(number: u64) -> String {
    let step = StepId {
        execution: ExecutionId::new(0, PartitionId(1), number),
        step: 0,
    };
    TaskId { step, attempt: 1 }.to_string()
}

fn failure(number: u64) -> Completion {
    Completion {
        task_id: task(number),
        outcome: Some(completion::Outcome::Error(StepError::default())),
        ..Completion::default()
    }
}

/// Queues the completion of a task that the session had.
async fn send(link: &Link, tenant: TenantId, session: u64, completion: Completion) {
    let task = completion.task_id.parse().expect("an id");
    let sent = SessionCompletion {
        session,
        completion: Some(completion),
        tenant: tenant.0,
        ..SessionCompletion::default()
    };
    link.complete(task, sent, true).await;
}

/// Returns all completions and the tenants of all renewals that the link may send now.
fn send_all(link: &Link) -> (Vec<SessionCompletion>, Vec<u32>) {
    let (mut completions, mut renewals) = (Vec::new(), Vec::new());
    while let Some(request) = link.next_request() {
        completions.extend(request.completions);
        renewals.extend(request.renewals.iter().map(|sent| sent.tenant));
    }
    (completions, renewals)
}

fn renewal(number: u64, progress: &str) -> Renewal {
    Renewal {
        task_id: task(number),
        progress: progress.into(),
    }
}

#[tokio::test]
async fn waiting_completions_are_limited_by_their_total_size() {
    let link = link();
    let complete = |number| {
        let error = StepError {
            // With the other fields, the completion counts as exactly 1 MiB.
            message: "m".repeat(MIB - ROOM_UNIT_BYTES),
            ..StepError::default()
        };
        let completion = Completion {
            task_id: task(number),
            outcome: Some(completion::Outcome::Error(error)),
            ..Completion::default()
        };
        send(&link, TENANT, 1, completion)
    };
    // One account gets nine sixteenths.
    let most = (COMPLETION_QUEUE_BYTES_MAX / MIB / 16 * 9) as u64;
    for number in 0..most {
        assert!(poll!(pin!(complete(number))).is_ready(), "{number}");
    }
    let mut late = pin!(complete(most));
    assert!(poll!(&mut late).is_pending());
    let request = link.next_request().expect("a request");
    assert_eq!(request.completions.len(), 1);
    assert!(poll!(&mut late).is_pending(), "it is not answered yet");
    link.note_answer(1, &task(0));
    assert!(poll!(&mut late).is_ready());
    assert!(poll!(pin!(complete(most + 1))).is_pending());
}

#[tokio::test]
async fn tenant_with_large_completions_leaves_room_for_others() {
    let link = link();
    let complete = |tenant: u32, account: &str| {
        let completion = Completion {
            task_id: task(1),
            outcome: Some(completion::Outcome::Error(StepError {
                message: "m".repeat(MIB - ROOM_UNIT_BYTES),
                ..StepError::default()
            })),
            ..Completion::default()
        };
        let sent = SessionCompletion {
            session: 1,
            completion: Some(completion),
            tenant,
            account: account.into(),
            ..SessionCompletion::default()
        };
        link.complete(task(1).parse().expect("an id"), sent, true)
    };
    // The leader reads nothing, and all workers of a tenant want to send.
    for account in 0..100 {
        let account = format!("service:{account}");
        while poll!(pin!(complete(1, &account))).is_ready() {}
    }
    let queued = link.lock().queue_of(TenantId(1)).completions.len();
    assert!(queued > COMPLETION_QUEUE_BYTES_MAX / MIB / 2, "{queued}");
    assert!(poll!(pin!(complete(2, "service:other"))).is_ready());
}

#[tokio::test]
async fn completions_of_other_tenants_overtake_a_flood() {
    let (link, most) = (link(), REPORTS_IN_FLIGHT_MAX);
    for number in 0..4 * most as u64 {
        send(&link, TENANT, 1, failure(number)).await;
    }
    assert_eq!(send_all(&link).0.len(), most);
    send(&link, TenantId(9), 2, failure(0)).await;
    let (sent, _) = send_all(&link);
    assert_eq!((sent.len(), sent[0].tenant), (1, 9));

    link.news.notified().await;
    link.note_answer(1, &task(0));
    assert!(poll!(pin!(link.news.notified())).is_ready());
    assert_eq!(send_all(&link).0.len(), 1, "one follows each answer");
    while link.lock().tick() {}
    assert_eq!(send_all(&link).0.len(), most, "some get no answer");
    link.lock().end_stream();
    assert_eq!(send_all(&link).0.len(), most, "the stream is new");
}

#[tokio::test]
async fn renewals_of_other_tenants_overtake_a_flood() {
    let (link, [own, other]) = (link(), [1, 2].map(session));
    for number in 0..2 * REPORTS_IN_FLIGHT_MAX as u64 {
        link.renew(TENANT, &own, renewal(number, "")).await;
    }
    let (markers, sent) = send_all(&link);
    assert_eq!(sent.len(), REPORTS_IN_FLIGHT_MAX);
    link.renew(TenantId(9), &other, renewal(0, "")).await;
    assert_eq!(send_all(&link).1, [9]);
    let marker = markers[0].completion.as_ref().expect("a marker");
    link.note_answer(round::NO_SESSION, &marker.task_id);
    assert_eq!(send_all(&link).1.len(), round::RENEWALS_PER_MARKER);
}

#[tokio::test]
async fn worker_must_wait_sooner_when_it_completes_tasks_that_it_never_had() {
    let (link, session) = (link(), session(1));
    let complete = |number| {
        let (_, was_held) = session.complete(&task(number));
        let sent = SessionCompletion {
            completion: Some(failure(number)),
            ..SessionCompletion::default()
        };
        link.complete(task(number).parse().expect("an id"), sent, was_held)
    };
    let most = (COMPLETION_QUEUE_BYTES_MAX / UNKNOWN_TASK_BYTES / 16 * 9) as u64;
    for number in 0..most {
        assert!(poll!(pin!(complete(number))).is_ready(), "{number}");
    }
    assert!(poll!(pin!(complete(most))).is_pending());
}

#[tokio::test]
async fn sessions_that_keep_changing_hold_back_no_reports() {
    // Many sessions fill a request. A large completion needs one for itself.
    for (sessions, bytes) in [(crate::work::batch::ITEMS as u64 + 1, 1), (1, 2 * MIB)] {
        let link = Link::new(PartitionId(1), 4 * MIB, MIB as u64);
        (1..=sessions).for_each(|id| link.open(&Arc::new(session(id))));
        let completion = Completion {
            task_id: task(1),
            outcome: Some(completion::Outcome::Error(StepError {
                message: "m".repeat(bytes),
                ..StepError::default()
            })),
            ..Completion::default()
        };
        send(&link, TENANT, sessions, completion).await;
        link.renew(TENANT, &session(sessions), renewal(2, "")).await;
        let (mut is_known, mut completions, mut renewals) = (false, 0, 0);
        for _ in 0..3 {
            (1..=sessions).for_each(|id| link.send_limits(id));
            let request = link.next_request().expect("a request");
            is_known |= request.sessions.iter().any(|sent| sent.id == sessions);
            completions += request.completions.len();
            renewals += request.renewals.len();
            assert!(is_known || completions + renewals == 0);
        }
        assert_eq!((completions, renewals), (1, 1), "{sessions} sessions");
    }
}

#[tokio::test]
async fn renewals_wait_for_room_in_the_queue() {
    let (link, session) = (link(), session(1));
    let most = (COMPLETION_QUEUE_BYTES_MAX / ROOM_UNIT_BYTES / 16 * 9) as u64;
    for number in 0..most {
        link.renew(TENANT, &session, renewal(number, "")).await;
    }
    // Tokio makes a task wait after it has taken many permits in a row.
    tokio::task::yield_now().await;
    let mut late = pin!(link.renew(TENANT, &session, renewal(most, "")));
    assert!(poll!(&mut late).is_pending());
    let request = link.next_request().expect("a request");
    assert!(!request.renewals.is_empty());
    assert!(poll!(&mut late).is_ready());
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_room_while_the_partition_is_down() {
    let (link, session) = (link(), Arc::new(session(1)));
    link.open(&session);
    let _all = link
        .room
        .take_many((TenantId(9), "other".into()), usize::MAX)
        .await;
    let (elect, mut leadership) = watch::channel(Leadership::default());
    let worker = async {
        link.renew(TENANT, &session, renewal(1, "")).await;
        let marker = link.send_marker(&session).await;
        assert!(link.is_down() && session.take().is_none());
        elect.send_modify(|now| now.is_self = true);
        marker
    };
    let (_, marker) = tokio::join!(link.await_leader(&mut leadership), worker);
    let results = session.take().expect("an answer").results;
    assert_eq!(results.len(), 1);
    assert_eq!(
        (&results[0].task_id, results[0].status()),
        (&marker, CompletionStatus::Retry)
    );
    assert!(!link.is_down());
}

#[tokio::test]
async fn only_the_latest_renewal_of_a_task_is_sent_for_each_session() {
    let link = link();
    let [own, other] = [1, 2].map(session);
    for (number, progress) in [(7, "half"), (8, ""), (7, "")] {
        link.renew(TENANT, &own, renewal(number, progress)).await;
    }
    // This worker names a task of another one. That must not replace the renewal of the worker that has it.
    link.renew(TENANT, &other, renewal(7, "")).await;
    let request = link.next_request().expect("a request");
    let sent = request.renewals.into_iter();
    let sent: Vec<_> = sent
        .map(|sent| (sent.session, sent.renewal.unwrap_or_default()))
        .collect();
    let expected = [
        (1, renewal(7, "half")),
        (1, renewal(8, "")),
        (2, renewal(7, "")),
    ];
    assert_eq!(sent, expected);
    assert!(link.next_request().is_none());
}

#[tokio::test]
async fn long_progress_text_is_truncated() {
    let link = link();
    let long = "p".repeat(PROGRESS_BYTES_MAX + 1);
    link.renew(TENANT, &session(1), renewal(1, &long)).await;
    let mut request = link.next_request().expect("a request");
    let sent = request.renewals.remove(0).renewal.expect("a renewal");
    assert_eq!(sent.progress, long[..PROGRESS_BYTES_MAX]);
}

#[test]
fn sessions_that_no_leader_knows_are_not_reported() {
    let link = link();
    for id in 0..10 {
        link.open(&Arc::new(session(id)));
        link.close(id);
    }
    assert!(link.next_request().is_none());
}

#[tokio::test]
async fn leader_frees_the_leases_of_a_worker_that_has_received_nothing() {
    let link = link();
    let hello = Hello {
        serves: vec![ComponentFunction::default(); 3],
        ..Hello::default()
    };
    let of_poll = |id| {
        let scope = Scope::open();
        Arc::new(Session::new(
            id,
            &scope,
            hello.clone(),
            1,
            0,
            Arc::default(),
        ))
    };
    let [known, unknown] = [1, 2].map(of_poll);
    link.open(&known);
    let opened = link.next_request().expect("a request").sessions;
    link.open(&unknown);
    for session in [&known, &unknown] {
        link.give_back(session, Vec::new());
        link.close(session.id);
    }
    let sessions = link.next_request().expect("a request").sessions;
    let [gone, again, gone_again] = &sessions[..] else {
        panic!("{sessions:?}");
    };
    assert!(gone.gone && gone_again.gone && !again.gone);
    assert!(sessions.iter().all(|session| session.id == known.id));
    assert_eq!(
        (again.instance, again.number),
        (opened[0].instance, opened[0].number)
    );
    assert!(again.holds.is_empty() && again.limit == 0);
    assert_eq!(again.serves.len(), 1);
    assert!(link.next_request().is_none());
}

#[test]
fn tasks_are_given_back_on_each_stream_until_the_leader_answers() {
    for breaks_first in [false, true] {
        let (link, session) = (link(), Arc::new(session(1)));
        link.open(&session);
        link.next_request().expect("its description");
        if breaks_first {
            link.lock().end_stream();
        }
        link.give_back(&session, vec![task(7)]);
        link.close(session.id);
        let mut marker = String::new();
        for _ in 0..2 {
            link.lock().end_stream();
            let mut request = link.next_request().expect("a request");
            let [last, end] = &request.sessions[..] else {
                panic!("{request:?}");
            };
            assert!(last.holds == [task(7)] && end.gone);
            marker = request
                .completions
                .remove(0)
                .completion
                .expect("a marker")
                .task_id;
        }
        // `take` does this when the answer arrives.
        link.note_answer(session.id, &marker);
        link.lock().end_stream();
        assert!(link.next_request().is_none());
        assert!(link.lock().known_before.is_empty());
    }
}

#[tokio::test]
async fn empty_messages_count_for_the_size_of_waiting_completions() {
    use tidemill_proto::v1::{OutputMessage, Success};
    let link = link();
    let success = Success {
        messages: vec![OutputMessage::default(); 4 * MIB / tidemill_api::ITEM_BYTES],
        ..Success::default()
    };
    let completion = Completion {
        task_id: task(1),
        outcome: Some(completion::Outcome::Success(success)),
        ..Completion::default()
    };
    let mut queued = 0;
    while poll!(pin!(send(&link, TENANT, 1, completion.clone()))).is_ready() {
        queued += 1;
        assert!(queued < COMPLETION_QUEUE_BYTES_MAX / (4 * MIB));
    }
}

#[tokio::test]
async fn completion_with_many_items_keeps_its_room_while_the_leader_works_on_it() {
    use tidemill_proto::v1::{Message, OutputMessage, Success};
    let output = OutputMessage {
        message: Some(Message {
            headers: [("a".to_owned(), String::new())].into(),
            ..Message::default()
        }),
        ..OutputMessage::default()
    };
    let completion = Completion {
        task_id: task(1),
        outcome: Some(completion::Outcome::Success(Success {
            // They count as about 30 MiB, and one account gets 36 MiB.
            messages: vec![output; 40_000],
            ..Success::default()
        })),
        ..Completion::default()
    };
    let ends: [fn(&Link); 3] = [
        |link| drop(link.note_answer(1, &task(1))),
        |link| drop(link.lock().end_stream()),
        |link| while link.lock().tick() {},
    ];
    let link = link();
    send(&link, TENANT, 1, completion.clone()).await;
    for end in ends {
        while link.next_request().is_some() {}
        let mut next = pin!(send(&link, TENANT, 1, completion.clone()));
        assert!(poll!(&mut next).is_pending());
        let of_other = send(&link, TenantId(9), 2, failure(2));
        assert!(poll!(pin!(of_other)).is_ready());
        end(&link);
        assert!(poll!(&mut next).is_ready());
    }
}

#[tokio::test]
async fn worker_that_names_the_task_of_another_does_not_take_its_retry() {
    let link = link();
    for session in [1, 2] {
        send(&link, TENANT, session, failure(7)).await;
    }
    link.next_request().expect("a request");
    link.note_answer(2, &task(7));
    let unanswered = link.lock().end_stream();
    assert_eq!(unanswered, [(1, task(7).parse::<TaskId>().expect("an id"))]);
}

#[tokio::test(start_paused = true)]
async fn link_wakes_only_while_a_completion_has_room() {
    let link = link();
    link.open(&Arc::new(session(1)));
    let mut expire = pin!(link.expire_in_flight());
    let minute = Duration::from_secs(60);
    assert!(tokio::time::timeout(minute, &mut expire).await.is_err());
    assert_eq!(link.lock().in_flight.ticks(), 0);
    for session in [1, 2] {
        send(&link, TENANT, session, failure(7)).await;
    }
    link.next_request().expect("a request");
    assert!(tokio::time::timeout(minute, &mut expire).await.is_err());
    assert_eq!(link.lock().in_flight.ticks(), in_flight::TICKS_MAX);
    assert_eq!(
        link.lock().end_stream().len(),
        1,
        "only one session is open"
    );
}

#[tokio::test(start_paused = true)]
async fn expiry_wakes_the_writer_only_if_a_report_waits() {
    for (count, wakes) in [(1, false), (REPORTS_IN_FLIGHT_MAX + 1, true)] {
        let link = link();
        for number in 0..count as u64 {
            send(&link, TENANT, 1, failure(number)).await;
        }
        send_all(&link);
        link.news.notified().await;
        let expire = tokio::time::timeout(Duration::from_secs(60), link.expire_in_flight());
        assert!(expire.await.is_err());
        assert_eq!(poll!(pin!(link.news.notified())).is_ready(), wakes);
    }
}
