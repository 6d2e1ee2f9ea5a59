//! Ends a session whose server answers requests before it has received them.
//!
//! The library queues requests without a bound, and accepts an answer to one that is still in the queue. A server that
//! reads nothing and guesses the ids could so make the queue grow until the memory is full.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::channel::oneshot;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

// Types of packets. The first two have a version in place of an id.
const INIT: u8 = 1;
const VERSION: u8 = 2;
const HANDLE: u8 = 102;
/// The protocol allows 256 bytes for a handle, which each request repeats. Type, id and length precede it.
const HANDLE_PACKET_BYTES: u32 = 9 + 256;

pub struct Guard<S> {
    stream: S,
    sent: Packets,
    received: Packets,
    alive: oneshot::Sender<()>,
}

/// Follows the packets of one direction.
#[derive(Default)]
struct Packets {
    /// The length, the type and the id of the current packet.
    head: [u8; 9],
    /// The bytes of the current packet that have passed.
    passed: u64,
    /// The number of complete packets, and the highest id among them.
    count: u64,
    id_max: u32,
}

impl<S> Guard<S> {
    /// Also returns a channel that closes when this is dropped. Writes fail once that channel is dropped.
    pub fn new(stream: S) -> (Self, oneshot::Receiver<()>) {
        let (alive, ended) = oneshot::channel();
        let guard = Self {
            stream,
            sent: Packets::default(),
            received: Packets::default(),
            alive,
        };
        (guard, ended)
    }

    /// The library would wait for ever for a server that accepts no more bytes, even after its socket is closed.
    fn check_session(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.alive.poll_canceled(context) {
            Poll::Ready(()) => Err(io::ErrorKind::BrokenPipe.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl Packets {
    fn pass(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let [first, rest @ ..] = bytes {
            if self.passed < self.head.len() as u64 {
                self.head[self.passed as usize] = *first;
                (self.passed, bytes) = (self.passed + 1, rest);
                if self.passed < self.head.len() as u64 {
                    continue;
                }
            }
            let [a, b, c, d, kind, id @ ..] = self.head;
            let length = u32::from_be_bytes([a, b, c, d]);
            if length < 5 || (kind == HANDLE && length > HANDLE_PACKET_BYTES) {
                return Err(io::Error::other("a packet has an impossible length"));
            }
            let left = 4 + u64::from(length) - self.passed;
            if left > bytes.len() as u64 {
                self.passed += bytes.len() as u64;
                break;
            }
            (self.passed, bytes) = (0, &bytes[left as usize..]);
            self.count += 1;
            if !matches!(kind, INIT | VERSION) {
                self.id_max = self.id_max.max(u32::from_be_bytes(id));
            }
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.received.pass(&buffer.filled()[before..])?;
        // Requests leave in the order of their ids.
        if self.received.count > self.sent.count || self.received.id_max > self.sent.id_max {
            return Poll::Ready(Err(io::Error::other(
                "the server answers a request that was not sent",
            )));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_session(context)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        Poll::Ready(self.sent.pass(&bytes[..written]).map(|()| written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_session(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn packet(kind: u8, id: u8, body_bytes: u16) -> Vec<u8> {
        let length = (5 + u32::from(body_bytes)).to_be_bytes();
        [
            &length[..],
            &[kind, 0, 0, 0, id],
            &vec![0; body_bytes.into()],
        ]
        .concat()
    }

    async fn accepts(requests: &[u8], answers: &[u8]) -> bool {
        let mut verdicts = Vec::new();
        for chunk_bytes in [1, 7, 1_000] {
            let (mut guard, _session) = Guard::new(tokio::io::join(answers, tokio::io::sink()));
            guard.write_all(requests).await.unwrap();
            let mut chunk = vec![0; chunk_bytes];
            verdicts.push(loop {
                match guard.read(&mut chunk).await {
                    Ok(1..) => {}
                    end => break end.is_ok(),
                }
            });
        }
        assert_eq!(verdicts, [verdicts[0]; 3]);
        verdicts[0]
    }

    #[tokio::test]
    async fn only_requests_that_were_sent_can_be_answered() {
        let requests = [packet(INIT, 3, 0), packet(5, 1, 20), packet(5, 2, 20)].concat();
        let answers = |ids: &[u8]| {
            let mut bytes = packet(VERSION, 3, 0);
            bytes.extend(ids.iter().flat_map(|id| packet(103, *id, 5)));
            bytes
        };
        assert!(accepts(&requests, &answers(&[2, 1])).await);
        assert!(!accepts(&requests, &answers(&[3])).await);
        assert!(!accepts(&requests, &answers(&[1, 1, 1])).await);
        assert!(!accepts(&requests[..requests.len() - 1], &answers(&[2])).await);
    }

    #[tokio::test]
    async fn long_handle_is_rejected() {
        let open = packet(3, 1, 20);
        assert!(accepts(&open, &packet(HANDLE, 1, 4 + 256)).await);
        assert!(!accepts(&open, &packet(HANDLE, 1, 4 + 257)).await);
    }
}
