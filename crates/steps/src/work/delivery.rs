//! The parts that the streams of workers and of agents have in common.

use std::{
    pin::Pin,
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
pub(super) const UNREAD_WAIT: Duration = Duration::from_secs(30);

/// A message for a worker. Its tasks count as on their way until it is written.
pub(super) type Message<M> = Result<(M, Vec<OnWay>), Status>;

/// The messages of a stream. When one has been written, the next one is polled.
pub(super) struct Delivery<M> {
    receiver: mpsc::Receiver<Message<M>>,
    on_way: Vec<OnWay>,
}

impl<M> Delivery<M> {
    pub fn new() -> (mpsc::Sender<Message<M>>, Self) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let on_way = Vec::new();
        (sender, Self { receiver, on_way })
    }
}

impl<M> Stream for Delivery<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.on_way.clear();
        let next = ready!(self.receiver.poll_recv(cx));
        Poll::Ready(next.map(|message| {
            message.map(|(answer, on_way)| {
                self.on_way = on_way;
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
    use std::sync::Arc;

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
}
