//! Tests which tasks a session holds, and when its worker receives them.

use super::{super::window::Window, *};

fn session(partitions: usize) -> Session {
    Session::new(
        1,
        &Scope::open(),
        Hello::default(),
        partitions,
        1_000,
        Arc::default(),
    )
}

fn task(id: &str) -> ReceivedTask {
    let task = Task {
        id: id.into(),
        ..Task::default()
    };
    ReceivedTask {
        task: Box::new(task),
        connection: String::new(),
        served: None,
        bytes: 10,
        on_way: Window::new(1_000, Arc::default()).arrive(TenantId::DEFAULT, 10),
    }
}

fn taken(session: &Session) -> Vec<String> {
    let tasks = session.take().unwrap_or_default().tasks;
    tasks.into_iter().map(|received| received.task.id).collect()
}

fn id(partition: u16, number: u64) -> String {
    let execution =
        tidemill_types::ExecutionId::new(0, tidemill_types::PartitionId(partition), number);
    let step = tidemill_types::StepId { execution, step: 0 };
    TaskId { step, attempt: 1 }.to_string()
}

fn held(session: &Session, partition: usize) -> Vec<String> {
    let mut holds = session.to_peer(partition, true).holds;
    holds.sort();
    holds
}

fn answer(session: &Session, task: &str, status: CompletionStatus) {
    session.result(CompletionResult {
        task_id: task.into(),
        status: status.into(),
        ..CompletionResult::default()
    });
}

#[test]
fn leader_learns_that_a_worker_shares_its_credits() {
    let hello = Hello {
        shares_credits: true,
        ..Hello::default()
    };
    let session = Session::new(1, &Scope::open(), hello, 1, 1_000, Arc::default());
    let update = crate::work::translate::session(1, session.to_peer(0, true));
    assert!(update.shares_credits);
}

#[test]
fn task_is_held_until_its_completion_has_a_final_answer() {
    let (brought, given, waits) = (id(1, 1), id(1, 2), id(1, 3));
    let hello = Hello {
        holds: vec![brought.clone(), id(2, 9)],
        ..Hello::default()
    };
    let session = Session::new(1, &Scope::open(), hello, 2, 1_000, Arc::default());
    session.set_credits(2);
    session.task(0, task(&given));
    session.task(0, task(&waits));
    assert_eq!(held(&session, 0), [&*brought, &given, &waits]);
    assert_eq!(held(&session, 1), [id(2, 9)]);
    let limits = peer::Session {
        id: 1,
        limit: session.to_peer(0, true).limit,
        bytes_max: session.to_peer(0, true).bytes_max,
        ..peer::Session::default()
    };
    assert_eq!(
        session.to_peer(0, false),
        limits,
        "only a new leader gets the description and the tasks"
    );
    session.complete(&brought);
    session.complete(&given);
    assert_eq!(held(&session, 0), [&*brought, &given, &waits]);
    answer(&session, &brought, CompletionStatus::Accepted);
    answer(&session, &given, CompletionStatus::Retry);
    assert_eq!(held(&session, 0), [&*given, &waits]);
    session.lose(waits);
    answer(&session, &given, CompletionStatus::LeaseLost);
    assert!(held(&session, 0).is_empty());
}

#[test]
fn instance_number_is_unique_and_stays_the_same() {
    let sent_by = |tenant, actor: &str, name: &str, number| {
        let scope = Scope {
            tenant,
            actor: actor.into(),
            ..Scope::open()
        };
        let hello = Hello {
            instance: name.into(),
            session: number,
            ..Hello::default()
        };
        let session = Session::new(1, &scope, hello, 1, 1_000, Arc::default());
        let sent = session.to_peer(0, true);
        (sent.instance, sent.number)
    };
    let own = TenantId::DEFAULT;
    let sent = |name: &str, number| sent_by(own, "user:ada", name, number);
    assert_eq!(sent("a", 3), (sent("a", 4).0, 3));
    assert_ne!(sent("a", 1).0, sent("b", 1).0);
    assert_ne!(sent("a", 1), sent_by(TenantId(1), "user:ada", "a", 1));
    assert_ne!(sent("a", 1), sent_by(own, "user:bob", "a", 1));
    assert_ne!(
        sent("", 0).0,
        sent("", 0).0,
        "workers without an instance id differ too"
    );
    assert_eq!(sent("", 0).1, 1);
}

#[test]
fn task_waits_until_the_worker_has_a_free_credit() {
    let session = session(2);
    session.set_credits(1);
    session.task(0, task("a"));
    session.task(1, task("b"));
    assert_eq!(taken(&session), ["a"]);
    session.free("a");
    assert_eq!(taken(&session), ["b"]);
}

#[test]
fn waiting_task_is_not_delivered_when_its_lease_is_lost() {
    let session = session(2);
    session.set_credits(1);
    session.task(0, task("a"));
    session.task(1, task("b"));
    session.lose("b".into());
    let news = session.take().expect("something");
    assert_eq!(news.lost_leases, ["b"]);
    session.free("a");
    assert!(session.take().is_none());
}

#[test]
fn unread_task_is_not_delivered_when_its_lease_is_lost() {
    let session = session(1);
    session.set_credits(2);
    session.task(0, task("a"));
    session.task(0, task("b"));
    session.lose("a".into());
    let news = session.take().expect("something");
    assert_eq!(news.lost_leases, ["a"]);
    let tasks: Vec<_> = news.tasks.iter().map(|one| &one.task.id).collect();
    assert_eq!(tasks, ["b"]);
}

#[test]
fn reduced_credits_only_stop_new_tasks() {
    let session = session(1);
    session.set_credits(2);
    session.task(0, task("a"));
    session.task(0, task("b"));
    assert_eq!(taken(&session), ["a", "b"]);
    session.set_credits(0);
    session.free("a");
    session.task(0, task("c"));
    assert!(session.take().is_none(), "no free credit");
    session.set_credits(2);
    assert_eq!(taken(&session), ["c"]);
}

#[test]
fn task_of_an_earlier_stream_uses_no_credit() {
    let session = session(1);
    session.set_credits(1);
    assert!(session.free("old").is_empty());
    session.task(0, task("a"));
    assert_eq!(taken(&session), ["a"]);
}

#[tokio::test]
async fn worker_must_wait_when_it_reads_no_results() {
    let session = session(1);
    for _ in 0..WORKER_RESULTS_MAX {
        session.result(CompletionResult::default());
    }
    let mut room = std::pin::pin!(session.has_room());
    assert!(futures::poll!(&mut room).is_pending());
    assert!(session.take().is_some());
    room.await;
}

#[test]
fn worker_inside_the_node_receives_its_steps_without_credits() {
    let scope = Scope {
        tenant: TenantId::ALL,
        ..Scope::open()
    };
    let session = Session::new(1, &scope, Hello::default(), 2, 1_000, Arc::default());
    session.set_credits(1);
    session.task(0, task("a"));
    session.task(1, task("b"));
    // The leaders hear of this only after they have granted another step.
    session.set_credits(0);
    session.task(0, task("c"));
    assert_eq!(taken(&session), ["a", "b", "c"]);
    for task in ["a", "b", "c"] {
        assert!(session.has_tasks());
        session.complete(task);
    }
    assert!(!session.has_tasks());
}

#[test]
fn tasks_wait_for_a_pong_if_the_worker_confirms_deliveries() {
    let hello = Hello {
        confirms_deliveries: true,
        ..Hello::default()
    };
    let session = Session::new(1, &Scope::open(), hello, 1, 1_000, Arc::default());
    session.set_credits(2);
    let (first, second) = (id(1, 1), id(1, 2));
    session.task(0, task(&first));
    assert!(session.take().is_none());
    session.answered();
    session.task(0, task(&second));
    assert!(session.sent_tasks(0).is_empty());
    assert_eq!(taken(&session), [&*first]);
    assert_eq!(session.sent_tasks(0), [first]);
    assert_eq!(session.take_unsent(), [second]);
}

#[test]
fn silent_worker_has_no_credits_until_it_answers() {
    let session = session(1);
    let limit = || session.to_peer(0, false).limit;
    session.set_credits(2);
    assert_eq!(session.fall_silent(), [0]);
    session.set_credits(3);
    session.task(0, task("a"));
    assert!(limit() == 0 && session.take().is_none());
    assert_eq!(session.answered(), [0]);
    assert_eq!((limit(), taken(&session)), (3, vec!["a".to_owned()]));
    // The node stops meanwhile.
    session.fall_silent();
    session.end_credits();
    session.answered();
    assert_eq!(limit(), 0);
}

#[test]
fn worker_gets_no_tasks_while_its_node_is_behind() {
    let session = session(1);
    let limit = || session.to_peer(0, false).limit;
    session.set_credits(2);
    assert_eq!(session.fall_behind(), [0]);
    session.set_credits(3);
    session.task(0, task("a"));
    session.fall_silent();
    session.answered();
    assert!(limit() == 0 && session.take().is_none());
    session.fall_silent();
    session.caught_up();
    assert!(limit() == 0 && session.take().is_none());
    session.answered();
    session.fall_behind();
    assert_eq!(session.caught_up(), [0]);
    assert_eq!((limit(), taken(&session)), (3, vec!["a".to_owned()]));
}

#[test]
fn idle_session_keeps_no_memory_of_a_burst() {
    let session = session(1);
    let tasks: Vec<_> = (0..5_000).map(|number| id(1, number)).collect();
    for task in &tasks {
        session.complete(task);
    }
    for task in tasks {
        answer(&session, &task, CompletionStatus::Accepted);
        session.lose(task);
    }
    while session.take().is_some() {}
    let state = session.lock();
    let room = [
        state.kept.capacity(),
        state.results.capacity(),
        state.lost.capacity(),
    ];
    assert!(room.iter().all(|room| *room < 200), "{room:?}");
}

#[test]
fn postponed_tasks_keep_their_order_and_are_returned_when_overdue() {
    let session = session(1);
    let (first, second) = (id(1, 1), id(1, 2));
    let postpone = || {
        let mut tasks = session.take().expect("tasks").tasks.into_iter();
        let refused = tasks.next().expect("a task");
        session.put_back(tasks);
        session.postpone(refused);
    };
    session.set_credits(2);
    session.task(0, task(&first));
    session.task(0, task(&second));
    postpone();
    assert!(session.take().is_none() && session.sent_tasks(0).is_empty());
    session.resume();
    postpone();
    assert_eq!(session.take_overdue(1), [first, second]);
}
