//! The parts that the streams of workers and of agents have in common.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use tidemill_leader::{actor::AskError, checks::invalid, status::status};
use tidemill_proto::stream::Inbound;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::Stream;
use tonic::Status;

use super::{hub::Hub, window::OnWay};
use crate::Node;

/// Number of messages that wait to be written. Everything that arrives in the meantime goes into the next message
/// together.
const QUEUE: usize = 2;
/// Maximum time until the first message of a new stream.
const HELLO_WAIT: Duration = Duration::from_secs(10);
/// How long a worker may leave a message unread while tasks of other workers wait for room.
const UNREAD_WAIT: Duration = Duration::from_secs(30);
/// How long a client may take for each of the last messages of a stream that has ended.
const LAST_WAIT: Duration = Duration::from_secs(15);

/// A message for a worker. Its tasks count as on their way until it is written.
pub(super) type Message<M> = Result<(M, Vec<OnWay>), Status>;

/// The messages of a stream. When one has been written, the next one is polled.
pub(super) struct Delivery<M>(Arc<Mutex<Queue<M>>>);

struct Queue<M> {
    receiver: mpsc::Receiver<Message<M>>,
    on_way: Vec<OnWay>,
}

/// The messages that a client has not read. Nobody polls the [`Delivery`] of a client that reads nothing.
pub(super) struct Unread<M>(Weak<Mutex<Queue<M>>>);

impl<M> Unread<M> {
    /// Ends the stream. Drops the messages that the client does not take in time, so that their tasks free their room.
    pub async fn end(self, sender: mpsc::Sender<Message<M>>, ended: Result<(), Status>) {
        if let Err(status) = &ended {
            let _ = timeout(LAST_WAIT, sender.send(Err(status.clone()))).await;
        }
        // Completes when the client has read everything.
        drop(timeout(LAST_WAIT, sender.reserve_many(QUEUE)).await);
        if let Some(queue) = self.0.upgrade() {
            let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
            queue.on_way.clear();
            while queue.receiver.try_recv().is_ok() {}
            if let Err(status) = ended {
                let _ = sender.try_send(Err(status));
            }
        }
    }
}

impl<M> Delivery<M> {
    pub fn new() -> (mpsc::Sender<Message<M>>, Self) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let on_way = Vec::new();
        (
            sender,
            Self(Arc::new(Mutex::new(Queue { receiver, on_way }))),
        )
    }

    pub fn unread(&self) -> Unread<M> {
        Unread(Arc::downgrade(&self.0))
    }
}

impl<M> Stream for Delivery<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.on_way.clear();
        let next = ready!(queue.receiver.poll_recv(cx));
        Poll::Ready(next.map(|message| {
            message.map(|(answer, on_way)| {
                queue.on_way = on_way;
                answer
            })
        }))
    }
}

/// Waits for the first message of a new stream. Rejects the stream while the node stops.
pub(super) async fn first_message<M: prost::Name + Default>(
    node: &Node,
    inbound: &mut Inbound<M>,
) -> Result<M, Status> {
    if node.shutdown.is_cancelled() {
        return Err(status(AskError::Unavailable("the node is draining".into())));
    }
    let late = |_| {
        status(invalid(
            "hello",
            "must come in the first message, without delay",
        ))
    };
    let first = timeout(HELLO_WAIT, inbound.message())
        .await
        .map_err(late)??;
    Ok(first.unwrap_or_default())
}

/// Waits for room for the next message. A worker that has read nothing for a long time is disconnected if its tasks take
/// room from other workers.
pub(super) async fn reserve<'a, M>(
    hub: &Hub,
    sender: &'a mpsc::Sender<Message<M>>,
) -> Result<mpsc::Permit<'a, Message<M>>, Status> {
    loop {
        match timeout(UNREAD_WAIT, sender.reserve()).await {
            Ok(permit) => return permit.map_err(|_| Status::cancelled("the worker has gone")),
            Err(_) if hub.is_pressed() => {
                let seconds = UNREAD_WAIT.as_secs();
                return Err(Status::resource_exhausted(format!(
                    "the worker has read nothing for {seconds} s, and its tasks take room from other workers"
                )));
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::{super::window::Window, *};

    #[tokio::test]
    async fn tasks_are_on_their_way_until_their_message_is_written() {
        let window = Window::new(100, Arc::default());
        let (sender, mut delivery) = Delivery::new();
        let task = window.arrive(tidemill_types::TenantId::DEFAULT, 60);
        assert!(sender.try_send(Ok(((), vec![task]))).is_ok());
        assert!(delivery.next().await.is_some());
        assert!(window.is_pressed(), "the client may not have read it");
        drop(sender);
        assert!(delivery.next().await.is_none());
        assert!(!window.is_pressed());
    }

    #[tokio::test(start_paused = true)]
    async fn ended_stream_frees_its_room_although_nobody_reads_it() {
        for ended in [Ok(()), Err(Status::aborted("ended"))] {
            let window = Window::new(100, Arc::default());
            let (sender, mut delivery) = Delivery::new();
            let task = window.arrive(tidemill_types::TenantId::DEFAULT, 60);
            assert!(sender.try_send(Ok(((), vec![task]))).is_ok());
            delivery.unread().end(sender, ended.clone()).await;
            assert!(!window.is_pressed());
            assert_eq!(delivery.next().await.is_some(), ended.is_err());
        }
    }
}
