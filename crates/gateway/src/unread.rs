//! Counts the memory of messages that wait for the client of a stream. Nobody polls a stream whose client reads nothing, and a
//! caller may open thousands of them.

use futures::{Stream, StreamExt as _};
use prost::Message;
use tidemill_leader::{
    checks::CheckResult,
    turns::{Party, no_place, party},
};
use tidemill_shares::{Share, Shares};
use tidemill_types::Scope;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Maximum total size of the messages that wait for the clients of streams.
pub const BYTES_MAX: usize = 256 * 1024 * 1024;
/// A smaller message needs less memory than its call, so it does not count.
const BYTES_FREE: usize = 4 * 1024;

/// The memory of one message, unless it is small.
pub type Held = Option<Share<Party>>;

/// Takes the memory for a message with this size, or rejects it.
pub fn hold(memory: &Shares<Party>, scope: &Scope, bytes: usize) -> CheckResult<Held> {
    if bytes <= BYTES_FREE {
        return Ok(None);
    }
    let share = memory.try_take_many(party(scope), bytes);
    share.map(Some).ok_or_else(no_place)
}

/// Sends the messages of one stream.
pub struct Sender<M> {
    queue: mpsc::Sender<(Result<M, Status>, Held)>,
    memory: Shares<Party>,
    scope: Scope,
}

/// Creates a stream in which at most `capacity` messages wait.
pub fn channel<M: Message + 'static>(
    memory: &Shares<Party>,
    scope: &Scope,
    capacity: usize,
) -> (Sender<M>, impl Stream<Item = Result<M, Status>> + use<M>) {
    let (queue, receiver) = mpsc::channel(capacity);
    let (memory, scope) = (memory.clone(), scope.clone());
    let messages = ReceiverStream::new(receiver).map(|(message, _)| message);
    (
        Sender {
            queue,
            memory,
            scope,
        },
        messages,
    )
}

impl<M: Message> Sender<M> {
    /// Waits for room in the queue. Returns false if the client has gone, and fails if the caller has used up its memory.
    pub async fn send(&self, message: M) -> CheckResult<bool> {
        let held = hold(&self.memory, &self.scope, message.encoded_len())?;
        Ok(self.queue.send((Ok(message), held)).await.is_ok())
    }

    /// Ends the stream with an error.
    pub async fn fail(self, status: Status) {
        let _ = self.queue.send((Err(status), None)).await;
    }

    /// Waits until the client has gone.
    pub async fn closed(&self) {
        self.queue.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_of_one_caller_share_the_memory_until_their_messages_are_read() {
        let memory = tidemill_leader::turns::places(20 * BYTES_FREE);
        let open = || channel(&memory, &Scope::open(), 100);
        let ((first, mut unread), (second, _unread)) = (open(), open());
        let large = || "x".repeat(2 * BYTES_FREE);
        let mut sent = 0;
        while first.send(large()).await.is_ok() {
            sent += 1;
        }
        assert!((1..10).contains(&sent), "{sent}");
        assert!(second.send(large()).await.is_err());
        assert_eq!(second.send("small".to_owned()).await, Ok(true));
        assert!(unread.next().await.is_some());
        assert_eq!(second.send(large()).await, Ok(true));
    }
}
