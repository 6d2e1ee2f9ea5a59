//! Controls the requests of a replication session: how many are in flight, and when to stop.
//!
//! This file does not depend on how requests are sent, because the simulation of whole nodes (`crates/simulation`)
//! compiles it too.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    history::Report,
    limits::{APPENDS_IN_FLIGHT_BYTES_MAX, APPENDS_IN_FLIGHT_MAX, COMMIT_WAIT},
    raft::{Command, Payload, Types},
    shared::Shared,
};

/// Requests that were sent and whose answers openraft has not processed yet.
pub(super) struct InFlight {
    shared: Arc<Shared>,
    room: Semaphore,
    /// When each request was sent, and how many permits of `room` it holds.
    sent_at: Mutex<VecDeque<(Instant, usize)>>,
    is_given: AtomicBool,
    is_overtaken: AtomicBool,
}

impl InFlight {
    pub fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            room: Semaphore::new(APPENDS_IN_FLIGHT_MAX),
            sent_at: Mutex::default(),
            is_given: AtomicBool::new(false),
            is_overtaken: AtomicBool::new(false),
        }
    }

    fn sent_at(&self) -> MutexGuard<'_, VecDeque<(Instant, usize)>> {
        self.sent_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until another request may be in flight, then records it.
    async fn sent(&self, request: &AppendEntriesRequest<Types>) {
        let sizes = request.entries.iter().map(|entry| match &entry.payload {
            Payload::Normal(Command::Batch(bytes)) => bytes.len(),
            _ => 0,
        });
        let permits = sizes
            .sum::<usize>()
            .div_ceil(APPENDS_IN_FLIGHT_BYTES_MAX / APPENDS_IN_FLIGHT_MAX);
        let permits = permits.clamp(1, APPENDS_IN_FLIGHT_MAX);
        if let Ok(permit) = self.room.acquire_many(permits as u32).await {
            permit.forget();
        }
        self.sent_at().push_back((Instant::now(), permits));
    }

    /// Records that openraft has received an answer.
    pub fn given(&self) {
        self.is_given.store(true, Relaxed);
    }

    /// Records that openraft asks for the next answer. This means that it has processed the previous one.
    pub fn asked(&self) {
        if self.is_given.swap(false, Relaxed) {
            let answered = self.sent_at().pop_front();
            self.room
                .add_permits(answered.map_or(0, |(_, permits)| permits));
            self.shared.wake_sessions();
        }
    }

    pub fn oldest(&self) -> Option<Duration> {
        self.sent_at().front().map(|(at, _)| at.elapsed())
    }

    fn is_empty(&self) -> bool {
        self.sent_at().is_empty()
    }

    /// Returns whether the requests have ended because the follower needs entries that were purged.
    pub fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Relaxed)
    }

    /// Waits until there are entries after `sent`, the last index that was sent. If all requests are answered, waits
    /// for entries at most for `COMMIT_WAIT`.
    async fn wait_for_entries(&self, sent: u64) {
        let shared = &self.shared;
        let has_entries = || shared.has_appended_beyond(sent);
        shared.until(|| has_entries() || self.is_empty()).await;
        // Continue in both cases: without new entries, the next request reports a commit.
        let _ = timeout(COMMIT_WAIT, shared.until(has_entries)).await;
    }
}

/// Forwards each request when there is room for it, until the session ends. That also ends the wait for room: `input` reads the
/// log, which cannot be deleted while it has a reader.
pub(super) fn while_open<S>(
    input: S,
    in_flight: Arc<InFlight>,
    session: &CancellationToken,
) -> impl Stream<Item = (S::Item, Report)> + Send + use<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let sent = input.then(move |request| {
        let in_flight = Arc::clone(&in_flight);
        // After the wait, this node may follow another leader, and its data would contradict the request.
        let report = in_flight.shared.report();
        async move {
            in_flight.sent(&request).await;
            (request, report)
        }
    });
    sent.take_until(session.clone().cancelled_owned())
}

/// Forwards the requests until there is one whose entries were purged. openraft would send such a request without
/// entries again and again, and the follower would not catch up as long as this leader leads.
pub(super) fn while_readable<S>(
    input: S,
    in_flight: Arc<InFlight>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    input.take_while(move |request| {
        let next = request.prev_log_id.map_or(0, |prev| prev.index() + 1);
        let is_overtaken = request.entries.is_empty() && in_flight.shared.is_overtaken(next);
        in_flight.is_overtaken.fetch_or(is_overtaken, Relaxed);
        std::future::ready(!is_overtaken)
    })
}

/// Forwards the requests. Asks openraft for the next one only when there are entries for it, or when all earlier ones
/// are answered.
///
/// A leader reports a commit together with new entries, or in a request without entries if there are none. With a
/// single client, that would double the number of messages. So a commit first waits a short time for entries.
pub(super) fn with_entries<S>(
    input: S,
    in_flight: Arc<InFlight>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let state = (input, in_flight, None);
    stream::unfold(state, |(mut input, in_flight, sent)| async move {
        if let Some(sent) = sent {
            in_flight.wait_for_entries(sent).await;
        }
        let request = input.next().await?;
        let last = request.entries.last().map(|last| &last.log_id);
        let last = last.or(request.prev_log_id.as_ref());
        let sent = Some(last.map_or(0, |last| last.index()));
        Some((request, (input, in_flight, sent)))
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::entry::RaftEntry as _;
    use tidemill_types::PartitionId;

    use super::*;
    use crate::raft::{Entry, Vote, log_id};

    #[tokio::test]
    async fn no_request_is_created_after_the_session_ends() {
        let asked = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let input = stream::iter(0..).map({
            let asked = Arc::clone(&asked);
            move |n: u64| {
                asked.fetch_add(1, Relaxed);
                request(n, vec![])
            }
        });
        let session = CancellationToken::new();
        let mut requests = Box::pin(while_open(input, nothing_in_flight(), &session));
        assert!(requests.next().await.is_some());
        drop(session.drop_guard());
        assert!(matches!(requests.next().now_or_never(), Some(None)));
        assert_eq!(asked.load(Relaxed), 1);
    }

    #[tokio::test]
    async fn large_requests_wait_for_room_until_the_session_ends() {
        for (bytes, at_once) in [
            (APPENDS_IN_FLIGHT_BYTES_MAX / 2, 2),
            (APPENDS_IN_FLIGHT_BYTES_MAX * 2, 1),
        ] {
            let input = stream::iter(0..).map(move |n| {
                let batch = Payload::Normal(Command::Batch(vec![0; bytes].into()));
                request(n, vec![Entry::new(log_id(1, n + 1), batch)])
            });
            let (in_flight, session) = (nothing_in_flight(), CancellationToken::new());
            let mut requests = Box::pin(while_open(input, Arc::clone(&in_flight), &session));
            let mut sent =
                || std::iter::from_fn(|| requests.next().now_or_never().flatten()).count();
            assert_eq!(sent(), at_once);
            take_answer(&in_flight);
            assert_eq!(sent(), 1);
            session.cancel();
            assert!(matches!(requests.next().now_or_never(), Some(None)));
        }
    }

    fn nothing_in_flight() -> Arc<InFlight> {
        let shared = Arc::new(Shared::new(PartitionId(1), u64::MAX));
        Arc::new(InFlight::new(&shared))
    }

    fn request(prev: u64, entries: Vec<Entry>) -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, prev)),
            entries,
            leader_commit: None,
        }
    }

    /// Applies `with_entries` to these requests. The log has entries up to `appended`. Returns the requests that are
    /// sent.
    fn fixture(
        requests: Vec<AppendEntriesRequest<Types>>,
        appended: u64,
    ) -> (
        impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
        Arc<InFlight>,
        Arc<Shared>,
    ) {
        let shared = Arc::new(Shared::new(PartitionId(1), u64::MAX));
        shared.set_appended(appended);
        let in_flight = Arc::new(InFlight::new(&shared));
        let sent = with_entries(stream::iter(requests), Arc::clone(&in_flight));
        let sent = while_open(
            Box::pin(sent),
            Arc::clone(&in_flight),
            &CancellationToken::new(),
        );
        (
            Box::pin(sent.map(|(request, _)| request)),
            in_flight,
            shared,
        )
    }

    fn entry(index: u64) -> Entry {
        Entry::new(log_id(1, index), Payload::Blank)
    }

    fn take_answer(in_flight: &InFlight) {
        in_flight.given();
        in_flight.asked();
    }

    #[tokio::test(start_paused = true)]
    async fn request_without_entries_waits_until_all_others_are_answered() {
        let requests = vec![
            request(3, vec![entry(4)]),
            request(4, vec![entry(5)]),
            request(5, vec![]),
            request(5, vec![]),
            request(5, vec![entry(6)]),
        ];
        let (mut sent, in_flight, shared) = fixture(requests, 5);
        for _ in 0..2 {
            assert!(sent.next().now_or_never().flatten().is_some());
        }
        let long = Duration::from_secs(5);
        assert!(timeout(long, sent.next()).await.is_err());
        take_answer(&in_flight);
        assert!(
            timeout(long, sent.next()).await.is_err(),
            "one is still in flight"
        );
        // openraft has received the answer but not processed it yet.
        in_flight.given();
        assert!(timeout(long, sent.next()).await.is_err());
        in_flight.asked();
        for _ in 0..2 {
            let commit = sent.next().await.expect("a request");
            assert!(commit.entries.is_empty());
            assert!(timeout(long, sent.next()).await.is_err());
            take_answer(&in_flight);
        }
        shared.set_appended(6);
        assert!(sent.next().now_or_never().flatten().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn commit_waits_only_briefly_for_entries() {
        let requests = vec![
            request(3, vec![entry(4)]),
            request(4, vec![entry(5)]),
            request(5, vec![]),
        ];
        let (mut sent, in_flight, shared) = fixture(requests, 4);
        assert!(sent.next().await.is_some());
        take_answer(&in_flight);
        assert!(sent.next().now_or_never().is_none());
        shared.set_appended(5);
        assert!(sent.next().now_or_never().flatten().is_some());
        take_answer(&in_flight);
        let start = Instant::now();
        assert!(sent.next().await.is_some());
        assert!(start.elapsed() >= COMMIT_WAIT);
    }

    #[tokio::test]
    async fn session_ends_when_its_next_entry_is_purged() {
        let shared = Arc::new(Shared::new(PartitionId(1), u64::MAX));
        let in_flight = Arc::new(InFlight::new(&shared));
        shared.note_purged_read(7);
        // The first two requests are sent: the first has entries that were read before the purge, and the second
        // reports a commit at a later position.
        let read = vec![Entry::new(log_id(1, 4), Payload::Blank)];
        let input = vec![
            request(3, read),
            request(7, vec![]),
            request(6, vec![]),
            request(9, vec![]),
        ];
        let input = stream::iter(input);
        let sent: Vec<_> = while_readable(input, Arc::clone(&in_flight))
            .collect()
            .await;
        assert_eq!(sent.len(), 2);
        assert!(in_flight.is_overtaken());
    }
}
