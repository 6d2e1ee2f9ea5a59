use std::{future::pending, sync::Weak};

use axum::body::{Body, to_bytes};
use tokio::{task::JoinHandle, time::timeout};

use super::*;

const HOUR: Duration = Duration::from_secs(60 * 60);

/// The content of an answer. Exists as long as it needs memory.
struct Memory(
    Vec<u8>,
    #[expect(dead_code, reason = "its references are counted")] Arc<()>,
);

impl AsRef<[u8]> for Memory {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn limited(bytes_max: usize) -> Answers {
    Answers::with_limit(Arc::default(), bytes_max)
}

fn reader(site: u8) -> IpAddr {
    [192, 0, site, 1].into()
}

fn answer_of(body: Body) -> Answer<Body> {
    let buffer = Buffer::new(&limited(usize::MAX), reader(1));
    Answer::new(body, buffer, reader(1), false)
}

/// Polls the body of an answer for its first part, and never again. Hyper does this if the reader takes nothing.
fn send_unread(
    answers: &Answers,
    reader: IpAddr,
    bytes: usize,
    is_stream: bool,
) -> (Weak<()>, JoinHandle<Option<()>>) {
    let alive = Arc::new(());
    let memory = Arc::downgrade(&alive);
    let content = Bytes::from_owner(Memory(vec![1; bytes], alive));
    let buffer = Buffer::new(answers, reader);
    let mut answer = Answer::new(Body::from(content), buffer, reader, is_stream);
    let answers = answers.clone();
    let task = tokio::spawn(async move {
        let send = async {
            let _part = poll_fn(|context| Pin::new(&mut answer).poll_frame(context)).await;
            pending::<()>().await;
        };
        answers.send(send, Sends::OneAnswer).await
    });
    (memory, task)
}

#[tokio::test(start_paused = true)]
async fn memory_of_an_answer_that_nobody_reads_is_freed() {
    for bytes in [10, 5_000_000] {
        let answers = limited(100_000_000);
        let (memory, task) = send_unread(&answers, reader(1), bytes, false);
        tokio::task::yield_now().await;
        assert!(answers.lock().bytes > bytes);
        let ended = timeout(HOUR, task).await.expect("ends").expect("no panic");
        assert_eq!(ended, None);
        assert_eq!((memory.strong_count(), answers.lock().bytes), (0, 0));
        assert!(answers.lock().sites.is_empty());
        let lost = &answers.0.metrics.answers_lost;
        assert_eq!(lost.with(&["time"]).get(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn streams_may_pause_and_idle_connections_stay_open() {
    let answers = limited(100_000_000);
    let (memory, stream) = send_unread(&answers, reader(1), 100_000, true);
    assert!(timeout(HOUR, stream).await.is_err());
    assert_eq!(memory.strong_count(), 1);

    let idle = async {
        let answer = answer_of(Body::from("answer"));
        to_bytes(Body::new(answer), 100).await.expect("complete");
        pending::<()>().await;
    };
    assert!(
        timeout(HOUR, answers.send(idle, Sends::Connection))
            .await
            .is_err()
    );
    let silent = async {
        let never = futures::stream::pending::<Result<Bytes, axum::Error>>();
        let answer = answer_of(Body::from_stream(never));
        to_bytes(Body::new(answer), 100).await.expect("complete");
    };
    assert!(
        timeout(HOUR, answers.send(silent, Sends::OneAnswer))
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn greedy_site_loses_its_slowest_answers_and_others_keep_theirs() {
    let answers = limited(1_000_000);
    let modest = send_unread(&answers, reader(1), 200_000, false);
    let mut greedy = Vec::new();
    for _ in 0..20 {
        greedy.push(send_unread(&answers, reader(2), 200_000, false));
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(answers.lock().bytes <= 1_000_000);
    }
    let kept = |(memory, _): &(Weak<()>, _)| memory.strong_count() == 1;
    assert!(kept(&modest));
    let kept: Vec<_> = greedy.iter().map(kept).collect();
    assert_eq!(kept.iter().filter(|is_kept| **is_kept).count(), 3);
    assert_eq!(kept[17..], [true; 3], "the newest ones are left");
    let lost = &answers.0.metrics.answers_lost;
    assert_eq!(lost.with(&["memory"]).get(), 17);
}

#[tokio::test]
async fn answers_arrive_complete_and_in_small_parts() {
    for size in [0, 1, 1_024, 1_025, 16_384, 17_408, 17_409, 100_000] {
        let content: Vec<_> = (0..size).map(|i| (i % 251) as u8).collect();
        let mut answer = answer_of(Body::from(content.clone()));
        let (mut received, mut last) = (Vec::new(), 0);
        while !answer.is_end_stream() {
            assert_eq!(
                answer.size_hint().exact(),
                Some((size - received.len()) as u64)
            );
            let frame = poll_fn(|context| Pin::new(&mut answer).poll_frame(context)).await;
            let part = frame.expect("a part").expect("no error").into_data();
            let part = part.expect("data");
            assert!(part.len() <= PART_BYTES);
            last = part.len();
            received.extend_from_slice(&part);
        }
        assert_eq!(received, content);
        assert!(last <= LAST_PART_BYTES);
    }
}
